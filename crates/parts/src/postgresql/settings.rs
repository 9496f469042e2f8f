//! The server's configuration. hastmon's main file sets defaults, includes the administrator's postgresql.conf, and
//! then includes the replication settings, which change at run time.

use std::path::PathBuf;

use super::cluster::ROLE;
use super::files;
use super::instance::Instance;
use super::processes::Postmaster;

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

/// By default, slots may keep the size of the WAL's file system divided by this.
const SLOT_SHARE_DIVISOR: u64 = 10;
/// The default of `wal_keep_size`. A rewind needs some WAL from before the slots' positions.
const KEPT_WAL_MB: u64 = 128;

/// The primary that a standby streams from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) conninfo: String,
    pub(super) slot: String,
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
        let has_changed = files::replace_unsynced(&instance.side.join("replication.conf"), &lines.concat())?;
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
    let is_managed = |line: &[u8]| {
        let name = line.trim_ascii_start().split(|byte| b" \t=".contains(byte)).next().unwrap_or_default();
        MANAGED.iter().any(|managed| name.eq_ignore_ascii_case(managed.as_bytes()))
    };
    let kept = old.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_managed(line)).collect::<Vec<_>>().concat();
    if kept == old { Ok(false) } else { files::replace_with_backup(&path, kept) }
}

/// Writes the main configuration file and returns its path.
pub(super) fn write_main(instance: &Instance) -> Result<PathBuf, String> {
    let wal = instance.data.join("pg_wal");
    let disk = rustix::fs::statvfs(&wal).map_err(|error| files::cannot("read", &wal)(error.into()))?;
    let slot_mb = (disk.f_blocks.saturating_mul(disk.f_frsize) >> 20) / SLOT_SHARE_DIVISOR;
    let text = format!(
        "# Written by hastmon at each start. Make changes in the first included file, which overrides these defaults.\n\
         listen_addresses = '*'\n\
         max_slot_wal_keep_size = {slot_mb}MB\n\
         wal_keep_size = {}MB\n\
         include {}\n\
         include 'replication.conf'\n",
        slot_mb.min(KEPT_WAL_MB),
        quote(&instance.config_file().to_string_lossy()),
    );
    let path = instance.side.join("postgresql.conf");
    files::replace_unsynced(&path, &text).map(|_| path)
}

/// Writes the password file that the server and the tools use to log in to the primary.
pub(super) fn write_password(instance: &Instance, password: &str) -> Result<(), String> {
    let path = instance.side.join("pgpass");
    // libpq ignores a file that is not private. The replacement keeps this mode.
    files::open(&path)?;
    let password = password.replace('\\', r"\\").replace(':', r"\:");
    files::replace_unsynced(&path, &format!("*:*:*:{ROLE}:{password}\n")).map(drop)
}

fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n"))
}
