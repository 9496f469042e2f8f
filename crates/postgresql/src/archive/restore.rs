//! Wraps `restore_command` in `restore.sh`. On its own, a standby follows the newest timeline in the archive, even that
//! of a restore test, and a call that hangs blocks its promotion.

use std::cell::LazyCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use hastmon_config::shell::single_quoted;
use hastmon_sys::proc;
use hastmon_sys::program::now;
use rustix::process::Signal;

use super::shell;
use crate::connection::Connection;
use crate::control::Control;
use crate::instance::Instance;
use crate::local_wal::LocalWal;
use crate::side::Entry;
use crate::wal::{segment_start, timeline_of};
use crate::{files, processes};

/// A history file without ancestors. A promotion skips its number, and no running standby follows it.
const RESERVED: &str = "# hastmon has found this timeline in the archive.\n";
/// How long a promotion searches the archive for timelines. Clients are waiting.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Receives a history file. The server uses names of its own meanwhile.
const FETCHED: &str = "pg_wal/RECOVERYHISTORY.hastmon";
/// Receives a segment for a comparison, and the time that this may take.
const COMPARED: &str = "pg_wal/pgsql_tmp.hastmon-compared";
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(60);
/// The value of `%r` that allows nothing to be removed from the archive.
const NO_RESTARTPOINT: &str = "000000000000000000000000";
/// A standby notices a new history file within this time, even if it retries slowly.
const NOTICE_TIME: Duration = Duration::from_secs(5);

fn history_file(instance: &Instance, timeline: u64) -> PathBuf {
    instance.data.join(format!("pg_wal/{timeline:08X}.history"))
}

pub(crate) fn newest_timeline(instance: &Instance) -> u64 {
    LocalWal::find(instance).newest_timeline().max(Control::read(instance).map(Control::timeline)).unwrap_or(1)
}

fn store(instance: &Instance, command: &str) -> Result<(), String> {
    let path = instance.path(Entry::RestoreCommand);
    if command.is_empty() {
        files::remove(&path)
    } else {
        files::replace_unsynced(&path, &shell::script(command)).map(drop)
    }
}

/// The start of the wrapped `restore_command`.
fn wrapper(instance: &Instance) -> String {
    format!("/bin/sh {}", single_quoted(&instance.path(Entry::RestoreWrapper).to_string_lossy()).replace('%', "%%"))
}

/// Renames the history files of later timelines of which this copy has no WAL. They come from the archive, an abandoned
/// primary or an interrupted promotion. The server would leave its own WAL for such a timeline, or refuse to start.
/// The server fetches the present primary's files again.
fn hide_unused_timelines(instance: &Instance) -> Result<(), String> {
    let paths = files::list(&instance.data.join("pg_wal"))?;
    let segments = paths.iter().map(|path| files::name(path)).filter(|name| segment_start(name, 1).is_some());
    let with_wal = segments.filter_map(timeline_of).max();
    let reached = LazyCell::new(|| Control::read(instance).map(|control| control.least_position(instance).generation));
    for path in &paths {
        let timeline = files::name(path).strip_suffix(".history").and_then(timeline_of);
        if timeline > with_wal && reached.is_some() && timeline > *reached {
            fs::rename(path, path.with_extension("history.hastmon-old")).map_err(files::cannot("rename", path))?;
        }
    }
    Ok(())
}

/// Prepares a start of the server, and returns its `restore_command`.
pub(crate) fn prepare(instance: &Instance) -> Result<String, String> {
    hide_unused_timelines(instance)?;
    // Commits may be waiting for a former primary. `refresh` has seen its settings, which saves running a program.
    if instance.path(Entry::Promoted).exists() && !instance.path(Entry::RestoreCommand).exists() {
        return Ok(String::new());
    }
    // The start itself reports an invalid configuration.
    let command = instance.configured("restore_command").unwrap_or_default();
    store(instance, &command)?;
    if command.is_empty() {
        return Ok(command);
    }
    files::replace_unsynced(&instance.path(Entry::RestoreWrapper), include_str!("restore.sh"))?;
    let bin = single_quoted(&instance.bin(instance.major())?.to_string_lossy()).replace('%', "%%");
    Ok(format!("{} {bin} {} %f %p %r", wrapper(instance), newest_timeline(instance)))
}

/// Ends a running call and suspends further ones. All WAL that the standby has acknowledged is in its own `pg_wal`.
pub(crate) fn interrupt(instance: &Instance) -> Result<(), String> {
    let mut calls = processes::of_server(instance)?;
    calls.retain(|pid| {
        let line = proc::text(pid, "cmdline");
        line.starts_with("timeout\0") && line.contains(&*instance.path(Entry::RestoreCommand).to_string_lossy())
    });
    if !calls.is_empty() {
        let since = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        files::replace_unsynced(&instance.path(Entry::RestoreSuspended), &format!("{since}\n"))?;
        // timeout(1) takes this signal for the end of its time.
        processes::signal(&calls, Signal::ALARM);
    }
    Ok(())
}

/// Takes over a changed `restore_command`. Returns whether the server needs a restart to use the wrapper.
pub(crate) fn refresh(instance: &Instance, connection: &mut Connection) -> Result<bool, String> {
    let [live, configured] = connection.row(
        "SELECT current_setting('restore_command'),
            (SELECT setting FROM pg_file_settings WHERE lower(name) = 'restore_command' ORDER BY seqno DESC LIMIT 1)",
    )?;
    store(instance, &configured)?;
    Ok(!configured.is_empty() && !live.starts_with(&wrapper(instance)))
}

/// Lets a standby that the primary contains follow the primary's timelines through the archive. `fetch` reads a history
/// file on the primary. Returns whether the standby still needs time to try that.
pub(crate) fn admit_timelines(
    instance: &Instance,
    last: u64,
    fetch: impl Fn(&str) -> Result<String, String>,
) -> Result<bool, String> {
    if !instance.path(Entry::RestoreCommand).exists() {
        return Ok(false);
    }
    let paths = (newest_timeline(instance) + 1..=last).map(|timeline| history_file(instance, timeline));
    let texts: Vec<_> =
        paths.map(|path| fetch(files::name(&path)).map(|text| (path, text))).collect::<Result<_, _>>()?;
    if texts.iter().any(|(_, text)| text.is_empty()) {
        return Ok(false);
    }
    // The server searches upwards, so it sees all of them at once.
    for (path, text) in texts.into_iter().rev() {
        files::replace(&path, text + "\n")?;
    }
    let written = fs::metadata(history_file(instance, last)).and_then(|file| file.modified());
    Ok(written.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < NOTICE_TIME)))
}

/// Gives a stopped copy a history file for each timeline that `real` or the archive has, so that its next promotion chooses
/// a new number. Its recovery must not ask for the latest timeline.
pub(crate) fn reserve_timelines(real: &Instance, copy: &Instance) -> Result<(), String> {
    for timeline in newest_timeline(copy) + 1..=newest_timeline(real) {
        let known = files::read(&history_file(real, timeline))?;
        files::replace(&history_file(copy, timeline), known.unwrap_or_else(|| RESERVED.into()))?;
    }
    let mut reservations = Reservations::default();
    // The restored files may have a command of their own, which leads to the archive too.
    let command = copy.configured("restore_command").unwrap_or_default();
    reservations.search(copy, &if command.is_empty() { command } else { shell::script(&command) })?;
    reservations.settle()
}

/// Whether the archive has the file `name` with the content of `own`. Many commands refuse a file that is there already,
/// and two nodes can offer the same one.
pub(super) fn finds(instance: &Instance, name: &str, own: &Path) -> bool {
    let guarded = instance.configured("archive_command").ok().and_then(|command| shell::fetch_guarded(&command));
    let fetched = instance.data.join(COMPARED);
    let mut commands = guarded.into_iter().chain(instance.configured("restore_command").ok());
    let is_found = commands.any(|command| {
        let arguments = [name, COMPARED, NO_RESTARTPOINT];
        files::remove(&fetched).is_ok()
            && shell::call(instance, &shell::script(&command), &arguments, COMPARISON_TIMEOUT).is_ok()
            && files::read(&fetched).is_ok_and(|theirs| theirs.is_some() && Ok(theirs) == files::read(own))
    });
    files::remove(&fetched).is_ok() && is_found
}

/// The archive's history files for the timeline numbers that a promotion skips.
#[derive(Default)]
pub(crate) struct Reservations(Vec<(PathBuf, Vec<u8>)>);

impl Reservations {
    /// Makes the next promotion choose a number that the archive does not have yet.
    pub(crate) fn make(&mut self, instance: &Instance) -> Result<(), String> {
        self.search(instance, &files::text(&instance.path(Entry::RestoreCommand)))
    }

    fn search(&mut self, instance: &Instance, script: &str) -> Result<(), String> {
        if script.is_empty() {
            return Ok(());
        }
        let (until, fetched) = (now() + SEARCH_TIMEOUT, instance.data.join(FETCHED));
        while now() < until {
            let path = history_file(instance, newest_timeline(instance) + 1);
            files::remove(&fetched)?;
            let call = shell::call(instance, script, &[files::name(&path), FETCHED, NO_RESTARTPOINT], SEARCH_TIMEOUT)?;
            // A pipeline can succeed without a file, and leave an empty one.
            let Some(history) = files::read(&fetched)?.filter(|text| call.succeeded() && !text.is_empty()) else {
                return files::remove(&fetched);
            };
            files::replace(&path, RESERVED)?;
            self.0.push((path, history));
        }
        Err(format!("the search did not finish within {SEARCH_TIMEOUT:?}"))
    }

    /// Puts the real files in place, which are harmless below the new timeline. Standbys fetch every number from the
    /// primary, and archive it again with `archive_mode = always`.
    pub(crate) fn settle(&self) -> Result<(), String> {
        self.0.iter().try_for_each(|(path, history)| files::replace(path, history).map(drop))
    }
}
