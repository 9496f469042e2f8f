//! The state file that identifies a program's process. The process writes it itself before `exec`, so the program never
//! runs unrecorded. If the file is missing, the program is searched for and recorded again.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

#[cfg(target_os = "linux")]
use hastmon_sys::control_group;
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
#[cfg(target_os = "linux")]
use rustix::process::{PidfdFlags, pidfd_open};

use super::mark::{self, MARK_VARIABLE};
use super::{Owner, ProcessEntry, numbered, table, unrecorded};
use crate::names::{file_name, resource_directory, run_directory};

/// The file contents when the program was stopped, or searched for and not found. An empty file means unknown, like a
/// missing one.
const STOPPED: &str = "stopped\n";

/// The path of a program's record, and the name of its control group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordFile {
    pub(super) record: PathBuf,
    group: String,
}

/// The contents of a program's record file.
enum RecordContents {
    Started(ProcessRecord),
    Stopped,
    Nothing,
}

/// A program that was started and not stopped since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProcessRecord {
    pub(super) main: Pid,
    start_time: String,
    /// The size of the log file when the program started.
    pub(super) printed_before: u64,
    group: Option<PathBuf>,
}

impl RecordFile {
    pub(super) fn of(owner: Owner<'_>) -> Self {
        let name = numbered(&format!("process@{}", file_name(owner.node)), owner.number);
        let directory = resource_directory(run_directory(), owner.resource);
        let group = format!("{}-{name}", directory.file_name().unwrap_or_default().display());
        Self { record: directory.join(name), group }
    }

    /// The record path and group name as command-line arguments.
    pub(super) fn to_args(&self) -> [String; 2] {
        [self.record.display().to_string(), self.group.clone()]
    }

    /// Parses the record path and group name from command-line arguments.
    pub(super) fn from_args(words: &mut impl Iterator<Item = String>) -> Option<Self> {
        Some(Self { record: words.next()?.into(), group: words.next()? })
    }

    /// Reads the record without searching for the program. Use it when the file is known to exist.
    pub(super) fn read(&self) -> Result<Option<ProcessRecord>, String> {
        Ok(if let RecordContents::Started(record) = self.contents()? { Some(record) } else { None })
    }

    fn contents(&self) -> Result<RecordContents, String> {
        match fs::read_to_string(&self.record) {
            Ok(text) if text.starts_with(STOPPED) => Ok(RecordContents::Stopped),
            Ok(text) => Ok(ProcessRecord::parse(&text).map_or(RecordContents::Nothing, RecordContents::Started)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(RecordContents::Nothing),
            Err(error) => Err(format!(
                "{} cannot be read, so the state of the process is unknown: {error}",
                self.record.display()
            )),
        }
    }

    /// The record of the started program, found by a search if the file is missing; `None` if nothing of it runs. The
    /// result of a search is recorded.
    ///
    /// # Errors
    /// If the file is unreadable or the search fails.
    pub(super) fn find(&self) -> Result<Option<ProcessRecord>, String> {
        match self.contents()? {
            RecordContents::Started(record) => return Ok(Some(record)),
            RecordContents::Stopped => return Ok(None),
            RecordContents::Nothing => {}
        }
        let members = unrecorded::members(&self.record, &self.group).map_err(|error| {
            format!("{} is missing, and the search for its processes failed: {error}", self.record.display())
        })?;
        let found = self.record_of(&members);
        // If the file cannot be written, the next check searches again.
        let _ = self.restore(found.as_ref().map_or_else(|| STOPPED.to_owned(), ProcessRecord::text).as_bytes());
        Ok(found)
    }

    /// Reconstructs the record of a program from its live processes.
    fn record_of(&self, members: &[ProcessEntry]) -> Option<ProcessRecord> {
        // The main process may have exited, but the mark on its descendants identifies it.
        let marked = members.iter().find_map(|entry| {
            let mark = table::variable(entry.process, MARK_VARIABLE)?;
            let (main, start_time) = mark.split_once('-')?;
            Some((Pid::from_raw(main.parse().ok()?)?, start_time.to_owned()))
        });
        // Programs may clear their environment. The main process is then found as the session leader.
        let leader = || members.iter().find(|entry| entry.session == entry.process.as_raw_pid()).or(members.first());
        let (main, start_time) = marked.or_else(|| leader().map(|entry| (entry.process, entry.start_time.clone())))?;
        let group = members.iter().find_map(|entry| self.group_of(entry.process));
        Some(ProcessRecord { main, start_time, printed_before: 0, group })
    }

    /// Restores the record, unless an interrupted start that has continued is writing it right now.
    fn restore(&self, text: &[u8]) -> io::Result<()> {
        self.record.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().create(true).truncate(false).write(true).open(&self.record)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        if matches!(self.contents(), Ok(RecordContents::Nothing)) { file.write_all(text) } else { Ok(()) }
    }

    /// Records this process and moves it into its own control group, if possible. Its descendants then belong to it.
    /// Keep the returned file open until `exec`: its lock excludes other launchers, such as one left from an
    /// interrupted start.
    ///
    /// # Errors
    /// If the file cannot be written, or another recorded process is running.
    pub(super) fn enter(&self, printed_before: u64) -> io::Result<(ProcessRecord, File)> {
        self.record.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().create(true).truncate(false).write(true).open(&self.record)?;
        let is_other = flock(&file, FlockOperation::NonBlockingLockExclusive).is_err()
            || self.read().ok().flatten().is_some_and(|record| record.runs());
        if is_other {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "the program has just been started by another call"));
        }
        let Some(ProcessEntry { process, start_time, .. }) = table::find(rustix::process::getpid()) else {
            return Err(io::Error::other("the process is missing from the process table"));
        };
        let record = ProcessRecord { main: process, start_time, printed_before, group: self.join_group() };
        // Overwrite in place, so that the file is never empty.
        file.write_all(record.text().as_bytes())?;
        Ok((record, file))
    }

    #[cfg(target_os = "linux")]
    fn join_group(&self) -> Option<PathBuf> {
        let group = control_group::create_below_own(&self.group)?;
        // The group may be left from a server that was killed while it was suspended.
        set_frozen(&group, false);
        fs::write(group.join("cgroup.procs"), "0").ok().map(|()| group)
    }

    #[cfg(not(target_os = "linux"))]
    fn join_group(&self) -> Option<PathBuf> {
        let _ = &self.group;
        None
    }

    #[cfg(target_os = "linux")]
    fn group_of(&self, process: Pid) -> Option<PathBuf> {
        control_group::find_ancestor(process, &self.group)
    }

    #[cfg(not(target_os = "linux"))]
    fn group_of(&self, _: Pid) -> Option<PathBuf> {
        let _ = &self.group;
        None
    }

    /// Records that the program has stopped, and removes its control group.
    pub(super) fn mark_stopped(&self, record: &ProcessRecord) -> Result<(), String> {
        record.remove_group();
        // The file is not removed, because another process may be about to write to it.
        let written = File::options().write(true).open(&self.record).and_then(|mut file| {
            file.write_all(STOPPED.as_bytes())?;
            file.set_len(u64::try_from(STOPPED.len()).unwrap_or_default())
        });
        match written {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("{} cannot be written: {error}", self.record.display()))
            }
            _ => Ok(()),
        }
    }
}

fn set_frozen(group: &Path, is_frozen: bool) -> bool {
    fs::write(group.join("cgroup.freeze"), if is_frozen { "1" } else { "0" }).is_ok()
}

impl ProcessRecord {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.lines().next()?.splitn(4, ' ');
        let main = Pid::from_raw(words.next()?.parse().ok()?)?;
        let (start_time, printed_before) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        let group = words.next().filter(|group| !group.is_empty()).map(PathBuf::from);
        Some(Self { main, start_time, printed_before, group })
    }

    fn text(&self) -> String {
        let group = self.group.as_deref().unwrap_or_else(|| Path::new("")).display();
        format!("{} {} {} {group}\n", self.main, self.start_time, self.printed_before)
    }

    /// The main process, which is the session leader.
    pub(super) fn main_entry(&self) -> ProcessEntry {
        ProcessEntry { process: self.main, session: self.main.as_raw_pid(), start_time: self.start_time.clone() }
    }

    /// Whether the main process is the child with this PID.
    pub(super) fn is_of(&self, child: u32) -> bool {
        u32::try_from(self.main.as_raw_pid()) == Ok(child)
    }

    /// Whether the main process is alive.
    pub(super) fn runs(&self) -> bool {
        table::find(self.main).is_some_and(|found| found.start_time == self.start_time)
    }

    /// Freezes or thaws the program's control group. Returns whether that was possible.
    pub(super) fn set_frozen(&self, is_frozen: bool) -> bool {
        self.group.as_ref().is_some_and(|group| set_frozen(group, is_frozen))
    }

    /// A descriptor that becomes readable when the main process exits.
    #[cfg(target_os = "linux")]
    pub(super) fn watch(&self) -> Option<OwnedFd> {
        pidfd_open(self.main, PidfdFlags::NONBLOCK).ok()
    }

    /// All live processes of the program.
    ///
    /// # Errors
    /// If the control group or the process table cannot be read.
    pub(super) fn live_processes(&self) -> Result<Vec<Pid>, String> {
        let unclear =
            |error: io::Error| format!("cannot list the remaining children of process {}: {error}", self.main);
        #[cfg(target_os = "linux")]
        if let Some(group) = &self.group {
            return control_group::all_in(group).map_err(unclear);
        }
        let all = table::all().map_err(unclear)?;
        let main = self.main_entry();
        // A session id is not reused while any process of that session is alive.
        let is_others = all.iter().any(|entry| entry.process == self.main && entry.start_time != self.start_time);
        let is_own = |entry: &ProcessEntry| (entry.session == main.session && !is_others) || mark::has(entry, &main);
        Ok(all.into_iter().filter(is_own).map(|entry| entry.process).collect())
    }

    #[cfg(target_os = "linux")]
    fn remove_group(&self) {
        self.group.iter().for_each(|group| control_group::remove(group));
    }

    #[cfg(not(target_os = "linux"))]
    const fn remove_group(&self) {}

    /// Kills the program's processes, which are listed in `live_processes`.
    pub(super) fn kill(&self, left: &[Pid]) {
        #[cfg(target_os = "linux")]
        if let Some(group) = &self.group {
            return control_group::kill_in(group);
        }
        // Ignore errors: a process may just have exited.
        left.iter().for_each(|process| _ = kill_process(*process, Signal::KILL));
    }
}
