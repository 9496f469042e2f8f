//! Which process a program is, noted in a file by that process itself before it becomes the program: no moment is left at which it would run unnoticed.
//! Where the file is gone, the program is looked for, and what is found is noted again.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
#[cfg(target_os = "linux")]
use rustix::process::{PidfdFlags, pidfd_open};

#[cfg(target_os = "linux")]
use crate::control_group;
use crate::names::{directory_of, file_name, run_directory};

use super::mark::{self, MARK};
use super::{Entry, Owner, lost, numbered, table};

/// In the place of a record: it was stopped, or looked for and not found. An empty file says nothing, as one that is missing.
const STOPPED: &str = "stopped\n";

/// Where a program is on record, and the name of its control group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) record: PathBuf,
    group: String,
}

/// What the file of a program says.
enum Noted {
    Started(Record),
    Stopped,
    Nothing,
}

/// A program that was started and not stopped since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) main: Pid,
    began: String,
    /// So much stood in the file with its output before.
    pub(super) printed_before: u64,
    group: Option<PathBuf>,
}

impl Place {
    pub(super) fn of(owner: Owner<'_>) -> Self {
        let name = numbered(&format!("process@{}", file_name(owner.node)), owner.number);
        let directory = directory_of(run_directory(), owner.resource);
        let group = format!("{}-{name}", directory.file_name().unwrap_or_default().display());
        Self { record: directory.join(name), group }
    }

    /// As words of a command.
    pub(super) fn words(&self) -> [String; 2] {
        [self.record.display().to_string(), self.group.clone()]
    }

    /// From those.
    pub(super) fn from_words(words: &mut impl Iterator<Item = String>) -> Option<Self> {
        Some(Self { record: words.next()?.into(), group: words.next()? })
    }

    /// What is on record. Quick, and for who knows that it is there.
    pub(super) fn read(&self) -> Result<Option<Record>, String> {
        Ok(if let Noted::Started(record) = self.noted()? { Some(record) } else { None })
    }

    fn noted(&self) -> Result<Noted, String> {
        match fs::read_to_string(&self.record) {
            Ok(text) if text.starts_with(STOPPED) => Ok(Noted::Stopped),
            Ok(text) => Ok(Record::parse(&text).map_or(Noted::Nothing, Noted::Started)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Noted::Nothing),
            Err(error) => {
                Err(format!("{} cannot be read, so nobody can tell what runs: {error}", self.record.display()))
            }
        }
    }

    /// What was started and not stopped since, whether that is on record or not; `None`: nothing of it runs. Afterwards it is on record.
    ///
    /// # Errors
    /// Nobody can tell.
    pub(super) fn find(&self) -> Result<Option<Record>, String> {
        match self.noted()? {
            Noted::Started(record) => return Ok(Some(record)),
            Noted::Stopped => return Ok(None),
            Noted::Nothing => {}
        }
        let members = lost::members(&self.record, &self.group).map_err(|error| {
            format!("{} is gone, and nobody can tell what runs without it: {error}", self.record.display())
        })?;
        let found = self.record_of(&members);
        // Where it cannot be written, the next look searches again.
        let _ = self.note_again(found.as_ref().map_or_else(|| STOPPED.to_owned(), Record::text).as_bytes());
        Ok(found)
    }

    /// The record of a program of which these live.
    fn record_of(&self, members: &[Entry]) -> Option<Record> {
        // The first process may have ended: those that it has left know which it was.
        let marked = members.iter().find_map(|entry| {
            let mark = table::variable(entry.process, MARK)?;
            let (main, began) = mark.split_once('-')?;
            Some((Pid::from_raw(main.parse().ok()?)?, began.to_owned()))
        });
        // Programs may clear their environment. The first process has begun a session.
        let leader = || members.iter().find(|entry| entry.session == entry.process.as_raw_pid()).or(members.first());
        let (main, began) = marked.or_else(|| leader().map(|entry| (entry.process, entry.began.clone())))?;
        let group = members.iter().find_map(|entry| self.group_of(entry.process));
        Some(Record { main, began, printed_before: 0, group })
    }

    /// Not over what a start that was cut short, and has gone on, notes at this moment.
    fn note_again(&self, text: &[u8]) -> io::Result<()> {
        self.record.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().create(true).truncate(false).write(true).open(&self.record)?;
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        if matches!(self.noted(), Ok(Noted::Nothing)) { file.write_all(text) } else { Ok(()) }
    }

    /// Puts this process on record, in a control group of its own where that can be had. What it starts from now on belongs to it. The file that
    /// comes with it must be open until this process is the program: it keeps others from doing the same, as a start that was cut short may do.
    ///
    /// # Errors
    /// The file cannot be written, or another process is on record and runs.
    pub(super) fn enter(&self, printed_before: u64) -> io::Result<(Record, File)> {
        self.record.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::options().create(true).truncate(false).write(true).open(&self.record)?;
        let is_other = flock(&file, FlockOperation::NonBlockingLockExclusive).is_err()
            || self.read().ok().flatten().is_some_and(|record| record.runs());
        if is_other {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "it was started a moment ago"));
        }
        let Some(Entry { process, began, .. }) = table::find(rustix::process::getpid()) else {
            return Err(io::Error::other("the system does not show this process"));
        };
        let record = Record { main: process, began, printed_before, group: self.join_group() };
        // Over what stood there: at no moment there is nothing.
        file.write_all(record.text().as_bytes())?;
        Ok((record, file))
    }

    #[cfg(target_os = "linux")]
    fn join_group(&self) -> Option<PathBuf> {
        let group = control_group::below_own(&self.group)?;
        fs::write(group.join("cgroup.procs"), "0").ok().map(|()| group)
    }

    #[cfg(not(target_os = "linux"))]
    fn join_group(&self) -> Option<PathBuf> {
        let _ = &self.group;
        None
    }

    #[cfg(target_os = "linux")]
    fn group_of(&self, process: Pid) -> Option<PathBuf> {
        control_group::around(process, &self.group)
    }

    #[cfg(not(target_os = "linux"))]
    fn group_of(&self, _: Pid) -> Option<PathBuf> {
        let _ = &self.group;
        None
    }

    /// Nothing of it is left.
    pub(super) fn forget(&self, record: &Record) -> Result<(), String> {
        record.remove_group();
        // Not removed: somebody may be about to write to it.
        let noted = File::options().write(true).open(&self.record).and_then(|mut file| {
            file.write_all(STOPPED.as_bytes())?;
            file.set_len(u64::try_from(STOPPED.len()).unwrap_or_default())
        });
        match noted {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(format!("{} cannot be written: {error}", self.record.display()))
            }
            _ => Ok(()),
        }
    }
}

impl Record {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.lines().next()?.splitn(4, ' ');
        let main = Pid::from_raw(words.next()?.parse().ok()?)?;
        let (began, printed_before) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        let group = words.next().filter(|group| !group.is_empty()).map(PathBuf::from);
        Some(Self { main, began, printed_before, group })
    }

    fn text(&self) -> String {
        let group = self.group.as_deref().unwrap_or_else(|| Path::new("")).display();
        format!("{} {} {} {group}\n", self.main, self.began, self.printed_before)
    }

    /// Its first process, which has begun a session.
    pub(super) fn first(&self) -> Entry {
        Entry { process: self.main, session: self.main.as_raw_pid(), began: self.began.clone() }
    }

    /// Whether it is the child of this number.
    pub(super) fn is_of(&self, child: u32) -> bool {
        u32::try_from(self.main.as_raw_pid()) == Ok(child)
    }

    /// Whether its first process lives.
    pub(super) fn runs(&self) -> bool {
        table::find(self.main).is_some_and(|found| found.began == self.began)
    }

    /// A descriptor that becomes readable when its first process ends.
    #[cfg(target_os = "linux")]
    pub(super) fn watch(&self) -> Option<OwnedFd> {
        pidfd_open(self.main, PidfdFlags::NONBLOCK).ok()
    }

    /// All that lives of it.
    ///
    /// # Errors
    /// Nobody can tell.
    pub(super) fn left(&self) -> Result<Vec<Pid>, String> {
        let unclear = |error: io::Error| format!("nobody can tell what is left of process {}: {error}", self.main);
        #[cfg(target_os = "linux")]
        if let Some(group) = &self.group {
            return control_group::all_in(group).map_err(unclear);
        }
        let all = table::all().map_err(unclear)?;
        let main = self.first();
        // The number of a session is nobody else's as long as one of it lives.
        let is_others = all.iter().any(|entry| entry.process == self.main && entry.began != self.began);
        let is_own = |entry: &Entry| (entry.session == main.session && !is_others) || mark::has(entry, &main);
        Ok(all.into_iter().filter(is_own).map(|entry| entry.process).collect())
    }

    #[cfg(target_os = "linux")]
    fn remove_group(&self) {
        self.group.iter().for_each(|group| control_group::remove(group));
    }

    #[cfg(not(target_os = "linux"))]
    const fn remove_group(&self) {}

    /// Kills these, which are all that lives of it.
    pub(super) fn kill(&self, left: &[Pid]) {
        #[cfg(target_os = "linux")]
        if let Some(group) = &self.group {
            return control_group::kill_in(group);
        }
        // Each may just have ended.
        left.iter().for_each(|process| _ = kill_process(*process, Signal::KILL));
    }
}
