//! The properties of each kind of part. Other code asks for a property instead of naming kinds.

use core::net::IpAddr;

use super::super::drbd::{DEVICE_PREFIX, DrbdLine, DrbdOptions};
use super::super::limits::{CLEAN_STOP_TIMEOUT, DATABASE_STOP_TIMEOUT};
use super::super::replication::ReplicationMode::{self, Async, Strict, Sync};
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

impl Program {
    /// The IP addresses of the `address` parts.
    pub fn floating_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let parts: &[Part] = if let Self::Parts(parts) = self { parts } else { &[] };
        parts.iter().filter_map(|part| if let Part::Address { address, .. } = part { Some(*address) } else { None })
    }
}

impl Part {
    /// The options of a `drbd` part, with their defaults.
    pub fn drbd_options(&self) -> Option<DrbdOptions> {
        let Self::Drbd { options, .. } = self else { return None };
        Some(DrbdOptions::of(options))
    }

    /// The values of a `drbd` part, with their defaults.
    pub fn drbd(&self) -> Option<DrbdLine<'_>> {
        let Self::Drbd { disk, options } = self else { return None };
        Some(DrbdLine::of(disk, options))
    }

    /// Whether the part mounts a DRBD device.
    pub fn mounts_drbd(&self) -> bool {
        matches!(self, Self::Filesystem { device, .. } if device.starts_with(DEVICE_PREFIX))
    }

    /// The directory or device of a replicated part's data, where its line names one.
    pub fn data_location(&self) -> Option<&str> {
        match self {
            Self::Postgresql { directory: location, .. } | Self::Drbd { disk: location, .. } => {
                Some(location.trim_end_matches('/'))
            }
            // Their own files say where the data is.
            Self::Redis { .. } | Self::ReplicatedExec(_) => None,
            Self::Address { .. } | Self::Filesystem { .. } | Self::Unit(_) => None,
            Self::Ocf { .. } | Self::Process(_) | Self::Exec(_) => None,
        }
    }

    /// The properties of this kind of part.
    pub const fn properties(&self) -> Properties {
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
        const DATABASE: Properties =
            Properties { stop_timeout: DATABASE_STOP_TIMEOUT, start_only_promotes: true, ..UNIT };
        match self {
            Self::Address { .. } | Self::Process(_) => Properties { is_killable: true, needs_journal: false, ..SCRIPT },
            Self::Filesystem { .. } => Properties { takes_control: true, ..SCRIPT },
            Self::Unit(_) => UNIT,
            Self::Ocf { .. } | Self::Exec(_) => SCRIPT,
            Self::ReplicatedExec(_) => Properties { replication_modes: ALL_MODES, ..SCRIPT },
            Self::Postgresql { .. } => Properties { replication_modes: ALL_MODES, needs_secret: true, ..DATABASE },
            Self::Drbd { .. } => {
                Properties { replication_modes: &[Sync], needs_secret: true, needs_journal: false, ..SCRIPT }
            }
            Self::Redis { .. } => {
                Properties { replication_modes: &[Async], survives_restart: false, needs_journal: false, ..DATABASE }
            }
        }
    }
}
