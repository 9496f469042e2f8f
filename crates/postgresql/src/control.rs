//! Reads the server's control file, and keeps the ID of the copy.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_part::names::file_name;
use hastmon_replica::{CopyId, Position};

use super::files;
use super::instance::{Instance, output};
use super::records::Records;
use super::wal::parse_lsn;

/// The values of `DBState` in PostgreSQL's `pg_control.h`.
const SHUT_DOWN: u32 = 1;
const SHUT_DOWN_IN_RECOVERY: u32 = 2;
const SHUTTING_DOWN: u32 = 3;
const IN_CRASH_RECOVERY: u32 = 4;
const IN_ARCHIVE_RECOVERY: u32 = 5;
const IN_PRODUCTION: u32 = 6;

/// The checksum of the control file follows its fields, whose size depends on the version. They fit into one sector.
const CHECKSUM_AT: std::ops::Range<usize> = 200..512;

/// The settings that must be at least as high on a standby as on its primary, with their labels in `pg_controldata`.
pub(super) const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections setting"),
    ("max_worker_processes", "max_worker_processes setting"),
    ("max_wal_senders", "max_wal_senders setting"),
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
];

/// The first fields of `pg_control`. They are needed too often to run a program, and their layout is the same in all
/// supported versions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Control {
    /// The system identifier.
    pub(super) database: u64,
    state: u32,
    pub(super) checkpoint: Position,
}

impl Control {
    /// `None` also if the file cannot be read.
    pub(super) fn read(instance: &Instance) -> Option<Self> {
        Self::load(instance).ok().flatten()
    }

    /// `None` if the file is missing or incomplete.
    pub(super) fn load(instance: &Instance) -> Result<Option<Self>, String> {
        Ok(files::read(&control_file(instance))?.and_then(|bytes| Self::parse(&bytes)))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let long = |at: usize| Some(u64::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        let short = |at: usize| Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
        let checkpoint = Position { generation: short(48)?.into(), offset: long(32)? };
        Some(Self { database: long(0)?, state: short(16)?, checkpoint })
    }

    /// The timeline of the last checkpoint.
    pub(super) const fn timeline(self) -> u64 {
        self.checkpoint.generation
    }

    pub(super) const fn is_in_production(self) -> bool {
        self.state == IN_PRODUCTION
    }

    /// Whether a primary was the last to write the file.
    pub(super) const fn was_writable(self) -> bool {
        matches!(self.state, SHUT_DOWN | SHUTTING_DOWN | IN_PRODUCTION)
    }

    pub(super) const fn is_in_crash_recovery(self) -> bool {
        self.state == IN_CRASH_RECOVERY
    }

    pub(super) const fn is_in_archive_recovery(self) -> bool {
        self.state == IN_ARCHIVE_RECOVERY
    }

    pub(super) const fn is_clean(self) -> bool {
        matches!(self.state, SHUT_DOWN | SHUT_DOWN_IN_RECOVERY)
    }

    /// A position in the last record of a primary that was shut down cleanly.
    pub(super) fn final_position(self) -> Option<Position> {
        let offset = self.checkpoint.offset.saturating_add(1);
        (self.state == SHUT_DOWN).then_some(Position { offset, ..self.checkpoint })
    }

    /// The position that the data has reached at least, for a server that cannot be asked.
    pub(super) fn least_position(self, instance: &Instance) -> Position {
        let recovered = describe(instance).ok().and_then(|text| {
            let generation = field(&text, "Min recovery ending loc's timeline")?.parse().ok()?;
            Some(Position { generation, offset: parse_lsn(field(&text, "Minimum recovery ending location")?)? })
        });
        recovered.unwrap_or_default().max(self.final_position().unwrap_or(self.checkpoint))
    }
}

fn control_file(instance: &Instance) -> PathBuf {
    instance.data.join("global/pg_control")
}

/// Fails unless the control file has a correct checksum.
pub(super) fn verify(instance: &Instance) -> Result<(), String> {
    let path = control_file(instance);
    let (bytes, crc, mut sum) = (files::read(&path)?.unwrap_or_default(), Records::new(0, 0), u32::MAX);
    for (at, word) in (0..CHECKSUM_AT.end).step_by(4).zip(bytes.as_chunks::<4>().0) {
        if CHECKSUM_AT.contains(&at) && *word == (!sum).to_ne_bytes() {
            return Ok(());
        }
        sum = crc.checksum(sum, word);
    }
    Err(format!("{} has an incorrect checksum", path.display()))
}

fn describe(instance: &Instance) -> Result<String, String> {
    output(instance.tool("pg_controldata")?.arg(&instance.data))
}

fn field<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(':')).map(str::trim)
}

/// Whether recovery may end at this offset.
pub(super) fn is_consistent_at(instance: &Instance, end: u64) -> bool {
    let text = describe(instance).unwrap_or_default();
    let offset = |label| field(&text, label).and_then(parse_lsn);
    offset("Backup start location") == Some(0) && offset("Minimum recovery ending location").is_some_and(|at| at <= end)
}

/// Whether the last primary ran with `wal_level = minimal`. The data then cannot start as a standby.
pub(super) fn has_minimal_wal(instance: &Instance) -> bool {
    describe(instance).is_ok_and(|text| field(&text, "wal_level setting") == Some("minimal"))
}

/// The settings whose `current` value is too low to replay the primary's log, with the values that they need.
pub(super) fn limits_to_raise(
    instance: &Instance,
    mut current: impl FnMut(&str) -> Option<String>,
) -> Vec<(&'static str, u32)> {
    let text = describe(instance).unwrap_or_default();
    let too_low = |(setting, label)| {
        let needed: u32 = field(&text, label)?.parse().ok()?;
        (current(setting)?.parse::<u32>().ok()? < needed).then_some((setting, needed))
    };
    LIMITS.into_iter().filter_map(too_low).collect()
}

/// The file with the copy's ID.
pub(super) fn copy_file(instance: &Instance) -> PathBuf {
    instance.data.join("hastmon.copy")
}

/// The ID of the copy. It is valid only for this node and this very control file, so data that was copied or restored
/// file by file gets a new one, if `may_assign`.
pub(super) fn copy_id(instance: &Instance, node: &str, may_assign: bool) -> Result<Option<CopyId>, String> {
    let (path, owner) = (copy_file(instance), format!(" {} {}\n", file_name(node), file_identity(instance)?));
    let text = String::from_utf8_lossy(&files::read(&path)?.unwrap_or_default()).into_owned();
    let stored = text.strip_suffix(&owner).and_then(|id| u64::from_str_radix(id, 16).ok()).map(CopyId);
    if stored.is_some() || !may_assign {
        return Ok(stored);
    }
    let id = CopyId(hastmon_sys::random::number()?);
    files::replace(&path, format!("{id}{owner}"))?;
    Ok(Some(id))
}

/// The ID that this node has last given to the data, whatever has happened to the control file since.
pub(super) fn last_copy_id(instance: &Instance, node: &str) -> Option<CopyId> {
    let text = files::text(&copy_file(instance));
    let (id, _) = text.split_once(&format!(" {} ", file_name(node)))?;
    u64::from_str_radix(id, 16).ok().map(CopyId)
}

/// Tells this control file from a copy of it.
pub(super) fn file_identity(instance: &Instance) -> Result<String, String> {
    let control = control_file(instance);
    let inode = fs::metadata(&control).map_err(files::cannot("read", &control))?.ino();
    Ok(format!("{inode} {}", birth_time(&control).unwrap_or_default().0))
}

/// Whether the data was copied with its times, as by `cp -a`, and no server has run on it since.
pub(super) fn is_unused_copy(instance: &Instance) -> bool {
    let control = control_file(instance);
    fs::metadata(&control).is_ok_and(|file| Some((file.mtime(), file.mtime_nsec())) < birth_time(&control))
}

/// When a file was created, in seconds and nanoseconds. `Metadata::created` differs between glibc and musl.
#[cfg(target_os = "linux")]
pub(super) fn birth_time(path: &Path) -> Option<(i64, i64)> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let time = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?.stx_btime;
    Some((time.tv_sec, time.tv_nsec.into()))
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn birth_time(_: &Path) -> Option<(i64, i64)> {
    None
}
