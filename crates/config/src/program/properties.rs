//! The properties of each kind of part. Other code asks for a property instead of naming kinds.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use super::super::directory::{self, DirectoryOptions};
use super::super::drbd::{self, DEVICE_PREFIX, DrbdLine, DrbdOptions};
use super::super::limits::{CLEAN_STOP_TIMEOUT, DATABASE_STOP_TIMEOUT};
use super::super::params::ReplicatedKind;
use super::super::postgresql;
use super::super::replication_mode::ReplicationMode::{self, Async, Strict, Sync};
use super::super::words::{PathAndOptions, path_and_options};
use super::{Part, Program};
use crate::time::Duration;

/// The properties of one kind of part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Properties {
    /// The supported modes, with the default first. Empty if the part does not replicate.
    pub replication_modes: &'static [ReplicationMode],
    /// Whether it can be ended at once, without its cooperation. A busy file system cannot, and for a script or an
    /// agent it is unknown.
    pub is_killable: bool,
    /// The default time limit of a planned stop.
    pub stop_timeout: Duration,
    /// Whether its data is sure to outlast a restart. Redis may have its data only in memory.
    pub survives_restart: bool,
    /// Whether it cannot work without a password that is derived from the cluster's secret.
    pub needs_secret: bool,
    /// Whether a stop must succeed before the part counts as stopped, because its status checks less than its stop.
    pub needs_journal: bool,
    /// Whether hastmon keeps others from starting it, which takes a call at each role change.
    pub takes_control: bool,
    /// Whether its server also runs on a standby, read-only, and so needs no other part to start.
    pub start_only_promotes: bool,
}

const ALL_MODES: &[ReplicationMode] = &[Sync, Strict, Async];
const SCRIPT: Properties = Properties {
    replication_modes: &[],
    is_killable: false,
    stop_timeout: CLEAN_STOP_TIMEOUT,
    survives_restart: true,
    needs_secret: false,
    needs_journal: true,
    takes_control: false,
    start_only_promotes: false,
};
const UNIT: Properties = Properties { is_killable: true, takes_control: true, ..SCRIPT };
const DATABASE: Properties = Properties { stop_timeout: DATABASE_STOP_TIMEOUT, start_only_promotes: true, ..UNIT };

/// Returns what only one resource may own, for a path and its options: a description, and its identity.
type ExclusiveKey = fn(&str, &[(String, String)]) -> (&'static str, String);

/// The rules of the configuration for one kind of replicated part.
#[derive(Clone, Copy)]
pub(in super::super) struct Row {
    /// The syntax of the line, for hints.
    pub(super) usage: &'static str,
    /// Parses the first word after the keyword, and the others.
    pub(super) parse: for<'t> fn(&'t str, &'t [Cow<'t, str>]) -> PathAndOptions<'t>,
    /// The key of the path in JSON. A new kind uses `path`.
    pub(super) json_key: &'static str,
    /// Whether another path means other data. That is not so for a configuration file.
    path_holds_data: bool,
    /// Whether the resource may have `pg_setting` and `pg_hba` lines.
    pub(in super::super) takes_server_lines: bool,
    pub(in super::super) exclusive_key: ExclusiveKey,
    /// The error and its hint for a mode that the properties lack.
    pub(in super::super) unsupported_mode: Option<(&'static str, Option<&'static str>)>,
    properties: Properties,
}

const DIRECTORY: Row = Row {
    usage: "directory PATH [NAME=VALUE ...]",
    parse: directory::parse,
    json_key: "path",
    path_holds_data: true,
    takes_server_lines: false,
    exclusive_key: directory::exclusive_key,
    unsupported_mode: Some((
        "a directory replicates only asynchronously",
        Some("remove this line, or use `drbd` if a failover must lose no write"),
    )),
    properties: Properties {
        replication_modes: &[Async],
        is_killable: true,
        needs_secret: true,
        needs_journal: false,
        ..SCRIPT
    },
};

const MARIADB: Row = Row {
    usage: "mariadb DIRECTORY [NAME=VALUE ...]",
    parse: super::super::mariadb::parse,
    json_key: "path",
    path_holds_data: true,
    takes_server_lines: false,
    exclusive_key: database_key,
    unsupported_mode: Some(("MariaDB supports only `replication sync` and `strict`", None)),
    properties: Properties { replication_modes: &[Sync, Strict], needs_secret: true, needs_journal: false, ..DATABASE },
};

impl ReplicatedKind {
    pub(in super::super) const fn row(self) -> Row {
        match self {
            Self::Postgresql => Row {
                usage: "postgresql DIRECTORY [NAME=VALUE ...]",
                parse: postgresql::parse,
                json_key: "directory",
                path_holds_data: true,
                takes_server_lines: true,
                exclusive_key: database_key,
                unsupported_mode: None,
                properties: Properties { replication_modes: ALL_MODES, needs_secret: true, ..DATABASE },
            },
            Self::Mariadb => MARIADB,
            Self::Redis => Row {
                usage: "redis CONFIG_FILE [NAME=VALUE ...]",
                parse: path_and_options,
                json_key: "config",
                path_holds_data: false,
                takes_server_lines: false,
                exclusive_key: database_key,
                unsupported_mode: Some((
                    "Redis replicates only asynchronously",
                    Some("remove this line; a failover of Redis can lose the last writes"),
                )),
                properties: Properties {
                    replication_modes: &[Async],
                    survives_restart: false,
                    needs_journal: false,
                    ..DATABASE
                },
            },
            Self::Directory => DIRECTORY,
            Self::Drbd => Row {
                usage: "drbd DEVICE [NAME=VALUE ...], or drbd NAME",
                parse: drbd::parse,
                json_key: "disk",
                path_holds_data: true,
                takes_server_lines: false,
                exclusive_key: drbd::exclusive_key,
                unsupported_mode: Some(("DRBD supports only `replication sync`: remove this line", None)),
                properties: Properties {
                    replication_modes: &[Sync],
                    needs_secret: true,
                    needs_journal: false,
                    ..SCRIPT
                },
            },
        }
    }
}

fn database_key(path: &str, _: &[(String, String)]) -> (&'static str, String) {
    ("this database", path.into())
}

impl Program {
    /// The `directory` parts. Together they form one copy.
    pub fn file_parts(&self) -> impl Iterator<Item = &Part> {
        let parts: &[Part] = if let Self::Parts(parts) = self { parts } else { &[] };
        parts.iter().filter(|part| part.has_files())
    }

    /// Whether the database lets only one replica be in sync.
    pub fn has_one_synchronous_replica(&self) -> bool {
        matches!(self.database(), Some(Part::Replicated { kind: ReplicatedKind::Mariadb, .. }))
    }

    /// Whether the offsets of the database count transactions instead of bytes.
    pub fn counts_transactions(&self) -> bool {
        matches!(self.database(), Some(Part::Replicated { kind: ReplicatedKind::Mariadb, .. }))
    }

    /// Whether any part is a `directory`.
    pub fn has_files(&self) -> bool {
        self.file_parts().next().is_some()
    }

    /// Whether a part is a Compose stack.
    pub fn has_stack(&self) -> bool {
        matches!(self, Self::Parts(parts) if parts.iter().any(|part| matches!(part, Part::Compose(_))))
    }

    /// The units that run a system container, and are not optional.
    pub fn machines(&self) -> impl Iterator<Item = &String> + Clone {
        let parts: &[Part] = if let Self::Parts(parts) = self { parts } else { &[] };
        let units = parts.iter().filter_map(|part| if let Part::Unit(name) = part { Some(name) } else { None });
        units.filter(|name| name.starts_with("systemd-nspawn@") || name.starts_with("lxc@"))
    }

    /// Whether there are any [`machines`](Self::machines).
    pub fn has_machine(&self) -> bool {
        self.machines().next().is_some()
    }

    /// Whether a part is a Compose stack or a unit. Only the host knows whether a unit runs containers.
    pub fn may_have_containers(&self) -> bool {
        matches!(self, Self::Parts(parts) if parts.iter().any(|part| matches!(part.plain(), Part::Compose(_) | Part::Unit(_))))
    }

    /// The `directory` parts as they are copied. Beside a stack, the default is `owners=numbers`, because a container's
    /// user has the same number on all hosts, whatever they call it.
    pub fn copied_directories(&self) -> Vec<Part> {
        let mut directories: Vec<Part> = self.file_parts().cloned().collect();
        for part in &mut directories {
            if self.has_stack()
                && let Part::Replicated { options, .. } = part
                && options.iter().all(|(name, _)| name != "owners")
            {
                options.push(("owners".into(), "numbers".into()));
            }
        }
        directories
    }

    /// The smallest `max_lag` of the `directory` parts.
    pub fn max_file_lag(&self) -> Option<Duration> {
        let max_lag = |part: &Part| match part {
            Part::Replicated { options, .. } => Some(DirectoryOptions::of(options).max_lag),
            _ => None,
        };
        self.file_parts().filter_map(max_lag).min()
    }

    /// The IP addresses of the `address` parts.
    pub fn floating_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let parts: &[Part] = if let Self::Parts(parts) = self { parts } else { &[] };
        parts.iter().filter_map(|part| if let Part::Address { address, .. } = part { Some(*address) } else { None })
    }
}

impl Part {
    /// Whether the part is a `directory`.
    pub const fn has_files(&self) -> bool {
        matches!(self, Self::Replicated { kind: ReplicatedKind::Directory, .. })
    }

    /// Whether the part replicates, and is no `directory`. A resource has one such part at most.
    pub const fn is_database(&self) -> bool {
        self.is_replicated() && !self.has_files()
    }

    /// The options of a `drbd` part, with their defaults.
    pub fn drbd_options(&self) -> Option<DrbdOptions> {
        let Self::Replicated { kind: ReplicatedKind::Drbd, options, .. } = self else { return None };
        Some(DrbdOptions::of(options))
    }

    /// The values of a `drbd` part, with their defaults.
    pub fn drbd(&self) -> Option<DrbdLine<'_>> {
        let Self::Replicated { kind: ReplicatedKind::Drbd, path, options } = self else { return None };
        Some(DrbdLine::of(path, options))
    }

    /// Whether the part mounts a DRBD device.
    pub fn mounts_drbd(&self) -> bool {
        matches!(self, Self::Filesystem { device, .. } if device.starts_with(DEVICE_PREFIX))
    }

    /// The directory or device of a replicated part's data, where its line names one.
    pub fn data_location(&self) -> Option<&str> {
        match self {
            Self::Replicated { kind, path, .. } => kind.row().path_holds_data.then(|| path.trim_end_matches('/')),
            Self::ReplicatedExec(_) | Self::Optional(_) => None,
            Self::Address { .. } | Self::Filesystem { .. } | Self::Unit(_) => None,
            Self::Compose(_) | Self::Ocf { .. } | Self::Process(_) | Self::Exec(_) => None,
        }
    }

    /// Whether the part is a `postgresql` line.
    pub const fn is_postgresql(&self) -> bool {
        matches!(self, Self::Replicated { kind: ReplicatedKind::Postgresql, .. })
    }

    /// The properties of this kind of part.
    pub const fn properties(&self) -> Properties {
        match self {
            Self::Address { .. } | Self::Process(_) => Properties { is_killable: true, needs_journal: false, ..SCRIPT },
            Self::Filesystem { .. } => Properties { takes_control: true, ..SCRIPT },
            Self::Unit(_) => UNIT,
            Self::Compose(_) => Properties { needs_journal: false, ..UNIT },
            Self::Ocf { .. } | Self::Exec(_) => SCRIPT,
            Self::Optional(part) => part.properties(),
            Self::ReplicatedExec(_) => Properties { replication_modes: ALL_MODES, ..SCRIPT },
            Self::Replicated { kind, .. } => kind.row().properties,
        }
    }
}
