//! The server's configuration. hastmon's main file sets defaults, includes the administrator's postgresql.conf, and
//! then includes the `pg_setting` lines and the replication settings, which change at run time.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::cluster::ROLE;
use super::instance::{Instance, output};
use super::processes::Postmaster;
use super::side::Entry;
use super::slots::room;
use super::{files, permissions};

/// A value of `synchronous_standby_names` that no standby matches, so that no commit is acknowledged.
pub(super) const BLOCKED: &str = "hastmon_blocks_commits";

/// Settings for the command line, where nothing can override them.
pub(super) const FORCED: [&str; 9] = [
    "--hot_standby=on",
    // pg_rewind needs this.
    "--wal_log_hints=on",
    // A crashed primary must return as a standby.
    "--restart_after_crash=off",
    "--recovery_target_timeline=latest",
    // A target left by a restore would discard acknowledged rows, or promote the server without a lease.
    "--recovery_target=",
    "--recovery_target_lsn=",
    "--recovery_target_name=",
    "--recovery_target_time=",
    "--recovery_target_xid=",
];

/// The settings in replication.conf, in the order of [`Replication::write`].
const MANAGED: [&str; 5] = [
    "synchronous_standby_names",
    "primary_conninfo",
    "primary_slot_name",
    "wal_retrieve_retry_interval",
    "wal_receiver_status_interval",
];

/// The default of `wal_keep_size`. A rewind needs some WAL from before the slots' positions.
const KEPT_WAL_MB: u64 = 128;

/// The primary that a standby streams from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) conninfo: String,
    pub(super) slot: String,
}

impl Source {
    /// The source in the server's files.
    pub(super) fn read(instance: &Instance) -> Result<Self, String> {
        let text = files::read_text(&instance.path(Entry::ReplicationConfig))?;
        let value = |name: &str| {
            let quoted =
                text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = '")?.strip_suffix('\''));
            quoted.unwrap_or_default().replace("''", "'").replace(r"\\", r"\")
        };
        Ok(Self { conninfo: value("primary_conninfo"), slot: value("primary_slot_name") })
    }
}

/// The settings that change at run time.
pub(super) struct Replication<'a> {
    names: &'a str,
    source: Source,
    retries_slowly: bool,
}

impl<'a> Replication<'a> {
    /// A standby always has commits blocked, so that they are blocked from the moment of any promotion.
    pub(super) const fn standby(source: Source, retries_slowly: bool) -> Self {
        Self { names: BLOCKED, source, retries_slowly }
    }

    pub(super) fn primary(names: &'a str) -> Self {
        Self { names, source: Source::default(), retries_slowly: false }
    }

    /// Writes the settings and removes any overrides of them. Returns whether a file has changed.
    pub(super) fn write(&self, instance: &Instance) -> Result<bool, String> {
        let retry = if self.retries_slowly { "2s" } else { "100ms" };
        let values = [self.names, &self.source.conninfo, &self.source.slot, retry, "1s"];
        let lines: Vec<_> =
            MANAGED.iter().zip(values).map(|(name, value)| format!("{name} = {}\n", quote(value))).collect();
        let has_changed = files::replace_unsynced(&instance.path(Entry::ReplicationConfig), &lines.concat())?;
        Ok(remove_overrides(instance)? || has_changed)
    }

    /// Writes the settings, and reloads the server if they have changed or are not `in_effect`.
    pub(super) fn apply(&self, instance: &Instance, postmaster: &Postmaster, in_effect: bool) -> Result<(), String> {
        if self.write(instance)? || !in_effect {
            postmaster.reload();
        }
        Ok(())
    }
}

/// Removes the managed settings from the file of ALTER SYSTEM, which takes precedence over all others.
fn remove_overrides(instance: &Instance) -> Result<bool, String> {
    let path = instance.data.join("postgresql.auto.conf");
    let Ok(Some(old)) = files::read(&path) else { return Ok(false) };
    let is_managed = |line: &[u8]| MANAGED.iter().any(|name| sets(line, name));
    let kept = old.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_managed(line)).collect::<Vec<_>>().concat();
    if kept == old { Ok(false) } else { files::replace_with_backup(&path, kept) }
}

fn sets(line: &[u8], name: &str) -> bool {
    let first = line.trim_ascii_start().split(|byte| b" \t=".contains(byte)).next();
    first.is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()))
}

/// Fails if ALTER SYSTEM overrides a `pg_setting`.
pub(super) fn check_overrides(instance: &Instance) -> Result<(), String> {
    let text = files::text(&instance.data.join("postgresql.auto.conf"));
    instance
        .settings()
        .find(|(name, _)| text.lines().any(|line| sets(line.as_bytes(), name)))
        .map_or(Ok(()), |(name, _)| {
            Err(format!("pg_setting {name} has no effect on this node: run there ALTER SYSTEM RESET {name}"))
        })
}

/// A warning about the lines of the administrator's postgresql.conf whose value hastmon replaces with another.
pub(super) fn overridden(instance: &Instance) -> Option<String> {
    let path = instance.config_file();
    let text = files::text(&path);
    let forced = FORCED.iter().filter_map(|argument| argument.strip_prefix("--")?.split_once('='));
    let is_other = |(name, own): &(&str, &str)| {
        text.lines().any(|line| sets(line.as_bytes(), name))
            && instance.configured(name).is_ok_and(|value| !value.is_empty() && value != *own)
    };
    let names: Vec<_> = forced.chain(MANAGED.map(|name| (name, ""))).filter(is_other).map(|(name, _)| name).collect();
    names.first().map(|_| format!("hastmon overrides {} in {}: remove that there", names.join(", "), path.display()))
}

/// Lets the server's program check the names and values of the `pg_setting` lines. That needs no data.
pub(super) fn validate(instance: &Instance) -> Result<(), String> {
    if instance.settings().next().is_none() {
        return Ok(());
    }
    let mut command = instance.tool("postgres")?;
    command.args(["-C", "port", "-D", "/", "--config_file=/dev/null", "--log_line_prefix="]);
    for (name, value) in instance.settings() {
        // These may contain passwords, and the program accepts any value for them.
        let is_free = name.contains('.') || name.ends_with("_command");
        command.arg(format!("--{name}={}", if is_free { "" } else { value }));
    }
    output(&mut command)
        .map(drop)
        .map_err(|why| format!("correct the pg_setting lines: {}", why.replace("FATAL:  ", "")))
}

/// Writes the `pg_setting` lines, and returns whether they have changed. If they are invalid, the old ones stay.
pub(super) fn write_cluster(instance: &Instance) -> Result<bool, String> {
    let path = instance.path(Entry::ClusterConfig);
    let text =
        instance.settings().map(|(name, value)| format!("{name} = {}\n", quote(value))).collect::<Vec<_>>().concat();
    if files::text(&path) == text { Ok(false) } else { validate(instance).and_then(|()| files::replace(&path, text)) }
}

/// Writes the main configuration file and returns its path.
pub(super) fn write_main(instance: &Instance) -> Result<PathBuf, String> {
    let text = format!(
        "# Written by hastmon at each start. Make changes in the file that is included by its full path.\n\
         wal_keep_size = {}MB\n\
         include_if_exists 'room.conf'\n\
         include {}\n\
         include_if_exists 'cluster.conf'\n\
         include_if_exists 'slots.conf'\n\
         include_if_exists 'listen.conf'\n\
         include_if_exists 'commit.conf'\n\
         include 'replication.conf'\n",
        (room::for_standby(instance)? >> 20).min(KEPT_WAL_MB),
        quote(&instance.config_file().to_string_lossy()),
    );
    // The server logs each missing file at each reload.
    for entry in [Entry::RoomConfig, Entry::ClusterConfig, Entry::SlotsConfig, Entry::ListenConfig, Entry::CommitConfig]
    {
        files::open(&instance.path(entry))?;
    }
    let path = instance.path(Entry::MainConfig);
    files::replace_unsynced(&path, &text).map(|_| path)
}

/// Writes the password file that the server and the tools use to log in to the primary.
pub(super) fn write_password(instance: &Instance, password: &str) -> Result<(), String> {
    let path = instance.path(Entry::Password);
    // libpq ignores a file that is not private. The replacement keeps this mode.
    let found = files::open(&path)?.metadata().map_err(files::cannot("read", &path))?;
    if found.mode() & 0o077 != 0 {
        permissions::set_mode(&path, &found, 0o600)?;
    }
    let password = password.replace('\\', r"\\").replace(':', r"\:");
    files::replace_unsynced(&path, &format!("*:*:*:{ROLE}:{password}\n")).map(drop)
}

pub(super) fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n"))
}
