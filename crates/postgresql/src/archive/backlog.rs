//! Archives the WAL that a former primary has left unarchived, on that node and on its successor. As a standby the first
//! would delete those files, and the server of the second archives only its own.
//!
//! The backlog is a directory with the layout of `pg_wal`: `archive_status/NAME.ready` for each file, and a copy of the
//! file if there is room. A hard link would not do, because the server overwrites old segments.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::store::kept::{KeptData, Worth, size_of};
use hastmon_part::unchanged::Unchanged;
use hastmon_sys::files::sync_directory;
use hastmon_sys::program::{now, sleep};
use rustix::fs::{FlockOperation, OFlags, flock};

use super::{restore, shell};
use crate::control::Control;
use crate::files::{self, cannot};
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::side::Entry;
use crate::wal::{segment_start, timeline_of};

const STATUS: &str = "archive_status";
/// A link to the backlog, so that `%p` needs no quotes. `pg_rewind` ignores names with this prefix.
const LINK: &str = "pg_wal/pgsql_tmp.hastmon";
/// The time limit of one call of `archive_command`. It is enough for a segment at 1 Mbit/s. After a call has exceeded it,
/// the next one gets twice the time.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// A stop waits this long at most for the server's archiver, and for each of its files.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
const CATCH_UP_STALL: Duration = Duration::from_secs(4);
const CATCH_UP_POLL: Duration = Duration::from_millis(50);

/// The server's WAL directory and the backlog.
pub(super) fn directories(instance: &Instance) -> (PathBuf, PathBuf) {
    (instance.data.join("pg_wal"), instance.path(Entry::Unarchived))
}

pub(super) fn mark(directory: &Path, name: &str) -> PathBuf {
    directory.join(STATUS).join(format!("{name}.ready"))
}

/// The files that wait for the archive, oldest first. The names become part of a shell command.
pub(super) fn waiting(directory: &Path) -> Result<Vec<String>, String> {
    let marks = files::list(&directory.join(STATUS))?;
    let names = marks.iter().filter_map(|path| files::name(path).strip_suffix(".ready"));
    let is_plain = |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '.');
    let mut names: Vec<_> =
        names.filter(|name| timeline_of(name).is_some() && is_plain(name)).map(String::from).collect();
    names.sort();
    Ok(names)
}

/// Gives the archiver of a primary time to catch up while clients still work. The host may be turned off next.
pub(crate) fn await_archiver(instance: &Instance, within: Duration) {
    let (wal, until) = (directories(instance).0, now() + within.min(CATCH_UP_TIMEOUT));
    let (mut left, mut progress) = (waiting(&wal).unwrap_or_default(), Unchanged::default());
    // The shutdown has time for one file.
    while left.len() > 1 && now() < until && progress.age(left.len()) < CATCH_UP_STALL {
        sleep(CATCH_UP_POLL);
        left.retain(|name| mark(&wal, name).exists());
    }
}

/// Adds the files that a stopped server will not archive after its start as a standby, or after a rebuild.
pub(crate) fn record(instance: &Instance, control: Control, is_rebuild: bool) -> Result<(), String> {
    // On other copies, the marks may have come from the primary with a rewind or a backup.
    let was_primary = control.was_writable() && !instance.data.join("backup_label").exists();
    record_as(instance, was_primary, control.is_clean(), is_rebuild)
}

/// Like [`record`], without the control file.
pub(crate) fn record_as(
    instance: &Instance,
    was_primary: bool,
    is_clean: bool,
    is_rebuild: bool,
) -> Result<(), String> {
    if !was_primary && !is_rebuild {
        return Ok(());
    }
    let (wal, backlog) = directories(instance);
    let mut names = waiting(&wal)?;
    if was_primary && !is_clean {
        names.extend(finished_segments(instance)?);
    }
    names.retain(|name| wal.join(name).exists() && !mark(&wal, name).with_extension("done").exists());
    if names.is_empty() {
        return Ok(());
    }
    match instance.configured("archive_mode").as_deref() {
        Ok("on") if was_primary => {}
        Ok("always") | Err(_) if is_rebuild => {}
        Ok(_) => return Ok(()),
        Err(why) => return Err(why.clone()),
    }
    names.iter().try_for_each(|name| files::open(&mark(&wal, name)).map(drop))?;
    add(&backlog, &names)
}

fn add(directory: &Path, names: &[String]) -> Result<(), String> {
    let status = directory.join(STATUS);
    fs::create_dir_all(&status).map_err(cannot("create", &status))?;
    names.iter().try_for_each(|name| files::open(&mark(directory, name)).map(drop))?;
    status.ancestors().take(3).try_for_each(sync_directory).map_err(cannot("sync", &status))
}

/// Adds segments that a promoted server has received. A command that rejects one of them would block the server's own
/// archiver for good, so that gets them only if it has an `archive_library`, which hastmon cannot call.
pub(super) fn add_inherited(instance: &Instance, names: &[String]) -> Result<(), String> {
    let (wal, backlog) = directories(instance);
    let names: Vec<_> = names.iter().filter(|name| !mark(&wal, name).exists()).cloned().collect();
    if names.is_empty() {
        return Ok(());
    }
    if archive_script(instance).is_ok() {
        return add(&backlog, &names);
    }
    names.iter().try_for_each(|name| files::remove(&mark(&wal, name).with_extension("done")))?;
    add(&wal, &names)
}

/// The files that wait for the server's archiver or in the backlog.
pub(super) fn all_waiting(instance: &Instance) -> Result<Vec<String>, String> {
    let (wal, backlog) = directories(instance);
    Ok([waiting(&wal)?, waiting(&backlog)?].concat())
}

/// The segments of the newest timeline, except the last. The server does not sync their marks, so a crash can lose them.
fn finished_segments(instance: &Instance) -> Result<Vec<String>, String> {
    let paths = LocalWal::find(instance).files_since(0)?;
    let mut names: Vec<_> =
        paths.iter().map(|path| files::name(path)).filter(|name| segment_start(name, 1).is_some()).collect();
    names.sort_unstable();
    let timeline = names.pop().and_then(timeline_of);
    Ok(names.into_iter().filter(|name| timeline_of(name) == timeline).map(String::from).collect())
}

/// Leaves the files that the server still has to its own archiver, which starts with the promotion.
pub(crate) fn hand_back(instance: &Instance) -> Result<(), String> {
    let (wal, backlog) = directories(instance);
    let is_known = |name: &&String| mark(&wal, name).exists() && wal.join(name).exists();
    waiting(&backlog)?.iter().filter(is_known).try_for_each(|name| files::remove(&mark(&backlog, name)))
}

/// Keeps a stopped copy's files of earlier timelines out of the archive, which may have other files under their names.
pub(crate) fn skip_before(instance: &Instance, timeline: u64) -> Result<(), String> {
    let wal = directories(instance).0;
    for name in waiting(&wal)?.iter().filter(|name| timeline_of(name) < Some(timeline)) {
        let ready = mark(&wal, name);
        fs::rename(&ready, ready.with_extension("done")).map_err(cannot("rename", &ready))?;
    }
    sync_directory(&wal.join(STATUS)).map_err(cannot("sync", &wal))
}

/// Turns the backlog into kept data. WAL of a foreign history could replace the cluster's own files in the archive.
pub(crate) fn abandon(instance: &Instance) -> Result<(), String> {
    let backlog = directories(instance).1;
    if !backlog.exists() {
        return Ok(());
    }
    let entry = instance.kept().create(Worth::MaybeUnique, "unarchived WAL of a replaced copy", 0)?;
    fs::rename(&backlog, entry).map_err(cannot("move", &backlog))
}

/// Copies the files out of the reach of a rebuild, and archives those for which there is no room. Blocks.
pub(crate) fn rescue(instance: &Instance, goes_on: impl Fn() -> Result<(), String>) -> Result<(), String> {
    for name in copy_all(instance)? {
        goes_on()?;
        archive(instance, &archive_script(instance)?, &name, COMMAND_TIMEOUT)?;
    }
    Ok(())
}

/// Copies the files into the backlog. Returns those that are still only in `pg_wal`.
pub(super) fn copy_all(instance: &Instance) -> Result<Vec<String>, String> {
    let (wal, backlog) = directories(instance);
    let mut names = waiting(&backlog)?;
    if names.is_empty() {
        return Ok(names);
    }
    // A rebuild may begin during a round.
    let lock = files::open(&instance.path(Entry::UnarchivedLock))?;
    flock(&lock, FlockOperation::LockExclusive).map_err(|error| cannot("lock", &backlog)(error.into()))?;
    let (partial, disk) = (instance.path(Entry::UnarchivedPartial), KeptData::new(backlog.join(STATUS)));
    let copy = |from: &Path, to: &Path| {
        let mut file = hastmon_sys::files::open(&partial, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        io::copy(&mut hastmon_sys::files::open(from, OFlags::RDONLY)?, &mut file)?;
        File::sync_all(&file)?;
        // The server renames a segment before it overwrites it.
        fs::metadata(from)?;
        fs::rename(&partial, to).and_then(|()| sync_directory(&backlog))
    };
    names.retain(|name| {
        let (from, to) = (wal.join(name), backlog.join(name));
        let is_needed = !to.exists() && from.exists() && mark(&backlog, name).exists();
        is_needed && (!disk.leaves_reserve(size_of(&from)) || copy(&from, &to).is_err())
    });
    files::remove(&partial).map(|()| names)
}

pub(super) fn archive_script(instance: &Instance) -> Result<String, String> {
    // PostgreSQL 14 has no archive_library.
    let has_library = instance.configured("archive_library").is_ok_and(|library| !library.is_empty());
    let command = instance.configured("archive_command")?;
    if has_library || command.is_empty() || instance.configured("archive_mode")? == "off" {
        return Err("no archive_command is in use, so copy them to the archive yourself".to_owned());
    }
    Ok(shell::script(&command))
}

pub(super) fn archive(instance: &Instance, script: &str, name: &str, limit: Duration) -> Result<(), String> {
    let ((wal, backlog), link) = (directories(instance), instance.data.join(LINK));
    let (has_copy, has_original, own_mark) = (backlog.join(name).exists(), wal.join(name).exists(), mark(&wal, name));
    files::remove(&link)?;
    // Some commands expect the usual place.
    let directory = if has_original && (own_mark.exists() || !has_copy) {
        "pg_wal"
    } else if has_copy {
        symlink(&backlog, &link).map(|()| LINK).map_err(cannot("create", &link))?
    } else {
        return Err(format!("{name} is lost, so take a new base backup"));
    };
    let call = shell::call(instance, script, &[name, &format!("{directory}/{name}"), "%r"], limit);
    let is_stored = call.as_ref().is_ok_and(|call| call.succeeded())
        || restore::finds(instance, name, &instance.data.join(directory).join(name));
    files::remove(&link)?;
    let call = call.map_err(|why| format!("archive_command failed for {name}: {why}"))?;
    if !is_stored {
        // The output may contain secrets, so it goes where the server would write it.
        let line = format!("hastmon: archive_command failed for {name}: {}\n", call.reason());
        let _ = files::open(&instance.log_file()).map(|mut log| io::Write::write_all(&mut log, line.as_bytes()));
        return Err(format!("archive_command failed for {name}: see {}", instance.log_file().display()));
    }
    // A rebuild or a restartpoint may have removed the mark.
    let _ = fs::rename(&own_mark, own_mark.with_extension("done"));
    files::remove(&mark(&backlog, name))
}

/// Removes the copies that no longer wait, and an empty backlog.
pub(super) fn tidy(backlog: &Path) -> Result<(), String> {
    let is_done = |path: &PathBuf| path.is_file() && !mark(backlog, files::name(path)).exists();
    files::list(backlog)?.into_iter().filter(is_done).try_for_each(|path| files::remove(&path))?;
    // Both fail while files are waiting.
    let _ = fs::remove_dir(backlog.join(STATUS));
    let _ = fs::remove_dir(backlog);
    Ok(())
}
