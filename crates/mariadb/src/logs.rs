//! The disk space of the binary log: limits its size, and finds out whether it has room. A replica that needs a purged
//! log is cloned again.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hastmon_part::store::kept::bound::Disk;
use hastmon_replica::human_bytes;
use hastmon_sys::files::{self, Replace, replace_file};
use rustix::fs::{OFlags, statvfs};

use super::client::{Error, Row, Session, quote};
use super::instance::{OWN_DIRECTORY, data_entries, log_files, names};
use super::log_end::INDEX;
use super::settings::Line;

/// Logs that only hastmon needs may take this part of their file system, and no more than they leave free.
const SHARE_DIVISOR: u64 = 10;
/// A disk is about to fill when less than this part of it is free, and less than that many bytes.
const RESERVE_DIVISOR: u64 = 20;
const MAX_RESERVE: u64 = 4 << 30;
/// The age at which logs expire by default, in Debian and under hastmon.
const DEFAULT_EXPIRY_SECONDS: u64 = 10 * 86_400;
/// The least room for the log of one transaction. An ordinary import needs that much, even while all tables are small.
const MIN_CACHE_BYTES: u64 = 128 << 20;

/// The newest file of the log, and its size.
pub(super) fn newest(data: &Path) -> io::Result<Option<(String, u64)>> {
    let Some(name) = log_files(data, "hastmon-bin")?.pop() else { return Ok(None) };
    Ok(Some((name.clone(), data.join(name).metadata()?.len())))
}

/// Fails unless a server could begin a new file of the log. It would not start then.
pub(super) fn check_writable(data: &Path) -> io::Result<()> {
    files::open(&data.join(INDEX), OFlags::WRONLY)?;
    let test = data.join(".hastmon-log-test");
    replace_file(&test, [0; 4096], Replace::DURABLE)?;
    files::remove(&test)
}

/// Describes a `tmpdir` that cannot hold the log of a change of the largest table, if the data's disk could. A plain
/// server needs no room for that. `variables` has the server's `version` and `tmpdir`.
pub(super) fn cache_fault(line: &Line, variables: &Row) -> Option<String> {
    let series: Vec<u32> = variables.text("version").split('.').take(2).filter_map(|part| part.parse().ok()).collect();
    // Later versions hold the log of an open transaction in the data directory.
    if series >= vec![11, 7] {
        return None;
    }
    line.act(|data| lack_of_cache_space(data, variables.text("tmpdir"))).ok()?
}

fn lack_of_cache_space(data: &Path, tmpdir: &str) -> io::Result<Option<String>> {
    let free = |path: &Path| statvfs(path).map(|disk| Disk::from(&disk).free);
    let device = data.metadata()?.dev();
    let is_apart = |path: &&Path| path.metadata().is_ok_and(|found| found.dev() != device);
    let apart = tmpdir.split(':').map(Path::new).filter(is_apart);
    let Some((room, path)) = apart.filter_map(|path| Some((free(path).ok()?, path))).min() else { return Ok(None) };
    let mut needed = MIN_CACHE_BYTES;
    for database in data_entries(data)?.iter().map(|name| data.join(name)).filter(|path| path.is_dir()) {
        for name in names(&database)? {
            needed = needed.max(database.join(name).metadata().map_or(0, |file| file.len()));
        }
    }
    if room >= needed || free(data)? < needed {
        return Ok(None);
    }
    Ok(Some(format!(
        "a statement that changes over {} of rows fails, because its log must fit into {}: set tmpdir in MariaDB's option files \
         to a directory with at least {} free, and restart it",
        human_bytes(room >> 20 << 20),
        path.display(),
        human_bytes(needed)
    )))
}

/// Whether the administrator has turned the log on, or has chosen its expiry. Recovery may then depend on it.
pub(super) fn is_wanted(line: &Line, session: &mut Session) -> Result<bool, Error> {
    let expiry = session.row("SELECT @@binlog_expire_logs_seconds AS expiry")?.number("expiry");
    Ok(expiry != DEFAULT_EXPIRY_SECONDS || line.load().map_or(true, |settings| settings.get("log_bin").is_some()))
}

/// The server keeps any log that a connected replica still reads.
pub(super) fn purge(line: &Line, session: &mut Session) -> Result<(), Error> {
    let (logs, sizes, disk) = line.act(|data| {
        let logs = log_files(data, "hastmon-bin")?;
        let sizes: Vec<u64> = logs.iter().map(|name| data.join(name).metadata().map_or(0, |file| file.len())).collect();
        Ok((logs, sizes, Disk::from(&statvfs(data)?)))
    })?;
    if disk.size == 0 || surplus(&sizes, disk, false) == 0 {
        return Ok(());
    }
    let is_wanted = is_wanted(line, session)?;
    let count = surplus(&sizes, disk, is_wanted);
    let Some(name) = logs.get(count).filter(|_| count > 0) else { return Ok(()) };
    if is_wanted {
        eprintln!("the disk has only {} free, so the binary logs before {name} are removed", human_bytes(disk.free));
    }
    session.run(&format!("PURGE BINARY LOGS TO {}", quote(name)))
}

/// How many of the oldest logs must go. The last two stay, because a replica may be reconnecting.
fn surplus(sizes: &[u64], Disk { size, free }: Disk, is_wanted: bool) -> usize {
    let mut total: u64 = sizes.iter().sum();
    let room = free.saturating_add(total);
    let mut limit = room.saturating_sub((size / RESERVE_DIVISOR).min(MAX_RESERVE));
    if !is_wanted {
        limit = limit.min(size / SHARE_DIVISOR).min(room / 2);
    }
    let mut count = 0;
    for size in sizes.iter().take(sizes.len().saturating_sub(2)) {
        if total > limit {
            (total, count) = (total - size, count + 1);
        }
    }
    count
}

/// Moves the files of a closed log into hastmon's own directory.
pub(super) fn set_aside(data: &Path) -> io::Result<()> {
    let place = data.join(OWN_DIRECTORY);
    std::fs::create_dir_all(&place)?;
    log_files(data, "hastmon-bin")?.iter().try_for_each(|name| std::fs::rename(data.join(name), place.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(is_wanted: bool) -> [usize; 4] {
        [(1000, 500), (700, 500), (1000, 20), (10, 0)]
            .map(|(size, free)| surplus(&[10; 10], Disk { size, free }, is_wanted))
    }

    #[test]
    fn own_logs_take_a_tenth_of_the_disk_and_give_way_when_it_fills() {
        assert_eq!(counts(false), [0, 3, 4, 8]);
    }

    #[test]
    fn wanted_logs_go_only_when_the_disk_is_about_to_fill() {
        assert_eq!(counts(true), [0, 0, 3, 0]);
    }
}
