//! The server on this node, and the files through which the hooks and the replica helper share it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_part::process::{Launcher, Owner, Server};
use hastmon_part::server::marks::{self, failed};
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::program::last_lines;
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::process::{FlockType, Pid, fcntl_getlk};

use super::client::{Error, Session};
use super::record::{RECORD, Record};
use super::settings::Line;

/// `STOP SLAVE` may have to roll a large transaction back, and a table without a key is compared in one query.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time limit of an ordinary statement.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for polling while clients may be waiting.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// hastmon's own directory in the data directory. Data that is set aside there stays on its file system.
pub(super) const OWN_DIRECTORY: &str = ".hastmon";

/// A file under /run. It describes the latest launch.
#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// Holds the server's process ID, for the script of its unit.
    Process,
    /// Holds the path of the server's socket.
    Socket,
    /// Holds the path of the server's error log, if it has one.
    ErrorLog,
    /// The administrator's settings turn the event scheduler on.
    RunsEvents,
    /// Holds the configured `slave_parallel_mode`.
    ParallelMode,
    /// The server was launched with `sync_relay_log=0`.
    UnsyncedRelayLog,
    /// The server has gone on without its binary log.
    LogClosed,
    /// The server knows its history, and has hastmon's accounts.
    Prepared,
    /// The relay log has nothing beyond the position that the server reports.
    Replayed,
    /// Holds the position at which the last replay has failed.
    ReplayFailed,
    /// Holds the server ID of the primary with which the copy was compared.
    Upstream,
    /// Exists from before a promotion until the server can commit nothing more.
    Promoted,
    /// The promotion is complete.
    Writable,
    /// Holds the counts of changed rows at their last reading.
    Counters,
    /// The server was told to exit.
    Ending,
    /// The primary is read-only until it has a replica. This mark outlasts a launch.
    AwaitsClone,
}

#[derive(Clone)]
pub(super) struct Instance {
    pub(super) line: Line,
    pub(super) resource: String,
    pub(super) node: String,
    pub(super) directory: PathBuf,
    launcher: Launcher,
}

impl Instance {
    pub(super) fn new(line: Line, resource: &str, node: &str, launcher: Launcher) -> Self {
        let directory = marks::directory("mariadb", resource, node);
        Self { line, resource: resource.to_owned(), node: node.to_owned(), directory, launcher }
    }

    pub(super) fn server(&self) -> Server {
        Server::new(Owner { resource: &self.resource, node: &self.node, number: 1 }, self.launcher)
    }

    pub(super) fn path(&self, mark: Mark) -> PathBuf {
        self.directory.join(match mark {
            Mark::Process => "process",
            Mark::Socket => "socket",
            Mark::ErrorLog => "error-log",
            Mark::RunsEvents => "runs-events",
            Mark::ParallelMode => "parallel-mode",
            Mark::UnsyncedRelayLog => "unsynced-relay-log",
            Mark::LogClosed => "log-closed",
            Mark::Prepared => "prepared",
            Mark::Replayed => "replayed",
            Mark::ReplayFailed => "replay-failed",
            Mark::Upstream => "upstream",
            Mark::Promoted => "promoted",
            Mark::Writable => "writable",
            Mark::Counters => "counters",
            Mark::Ending => "ending",
            Mark::AwaitsClone => return files::sibling(&self.directory, "", ".awaits-clone"),
        })
    }

    pub(super) fn has(&self, mark: Mark) -> bool {
        self.path(mark).exists()
    }

    pub(super) fn read(&self, mark: Mark) -> String {
        files::read_text(&self.path(mark)).unwrap_or_default()
    }

    pub(super) fn write(&self, mark: Mark, text: &str) -> Result<(), String> {
        fs::write(self.path(mark), text).map_err(failed(&self.directory))
    }

    pub(super) fn remove(&self, mark: Mark) -> Result<(), String> {
        files::remove(&self.path(mark)).map_err(failed(&self.directory))
    }

    pub(super) fn remove_marks(&self) -> Result<(), String> {
        remove_files(&self.directory, "").map_err(failed(&self.directory))
    }

    /// Keeps a promotion and the replica's actions apart, until the file is closed.
    pub(super) fn lock(&self) -> Result<File, String> {
        fs::create_dir_all(&self.directory).map_err(failed(&self.directory))?;
        marks::lock(&self.directory)
    }

    pub(super) fn is_locked(&self) -> bool {
        File::open(&self.directory).is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockShared).is_err())
    }

    pub(super) fn may_be_writable(&self) -> bool {
        self.has(Mark::Promoted) && self.server().main() != Ok(None)
    }

    pub(super) fn connect(&self, timeout: Duration) -> Result<Session, Error> {
        self.line.log_in(&self.read(Mark::Socket), timeout)
    }

    pub(super) fn record(&self) -> Result<Record, String> {
        self.line.act(read_record)?.ok_or_else(|| format!("{} is missing", self.line.data.join(RECORD).display()))
    }

    /// Call this with the lock.
    pub(super) fn save(&self, record: &Record) -> Result<(), String> {
        self.line.act(|data| replace_file(&data.join(RECORD), serde_json::to_vec(record)?, Replace::DURABLE))
    }

    /// The errors of a server that has exited.
    pub(super) fn last_errors(&self) -> String {
        let log = self.read(Mark::ErrorLog);
        let logged = self.line.act(|data| Ok(files::tail(&data.join(log), 0))).unwrap_or_default();
        first_errors(&(self.server().last_text() + &logged))
    }
}

/// The first errors of the last start in a log, or else its last line. Later errors only say that the server gives up.
pub(super) fn first_errors(log: &str) -> String {
    let start = log.rsplit("Starting MariaDB").next().unwrap_or_default();
    let errors: Vec<&str> = start.lines().filter_map(|line| Some(line.split_once("[ERROR] ")?.1)).take(2).collect();
    if errors.is_empty() {
        last_lines(log.lines().last().unwrap_or("no output"))
    } else {
        last_lines(&errors.join("\n"))
    }
}

/// `None` also for a damaged record. The data then counts as coming from outside.
pub(super) fn read_record(data: &Path) -> io::Result<Option<Record>> {
    match files::read(&data.join(RECORD)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The server that uses a data directory, whoever has started it.
pub(super) fn process_in(data: &Path) -> Option<Pid> {
    let file = files::open(&data.join("aria_log_control"), OFlags::RDONLY).ok()?;
    fcntl_getlk(&file, &FlockType::WriteLock.into()).ok()??.pid
}

/// Whether the binary log is closed. The server writes this file then, and removes it when it opens the log.
pub(super) fn has_closed_log(data: &Path) -> bool {
    data.join("hastmon-bin.state").exists()
}

/// The sorted names in a directory, which need not exist.
pub(super) fn names(directory: &Path) -> io::Result<Vec<String>> {
    let mut all = Vec::new();
    if directory.try_exists()? {
        for entry in fs::read_dir(directory)? {
            all.push(entry?.file_name().to_string_lossy().into_owned());
        }
    }
    // The number of a log gains a digit after 999999.
    all.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    Ok(all)
}

/// The files of the log `base`, oldest first.
pub(super) fn log_files(data: &Path, base: &str) -> io::Result<Vec<String>> {
    let mut all = names(data)?;
    all.retain(|name| name.split_once('.').is_some_and(|(stem, number)| stem == base && number.parse::<u32>().is_ok()));
    Ok(all)
}

/// The entries of a data directory that a clone replaces. The others belong to the host.
pub(super) fn data_entries(data: &Path) -> io::Result<Vec<String>> {
    let is_of_host = |name: &str| {
        let is_key = [".flag", ".pem", ".crt", ".key"].iter().any(|end| name.ends_with(end));
        is_key || name.starts_with('.') || [RECORD, "lost+found", "my.cnf"].contains(&name)
    };
    Ok(names(data)?.into_iter().filter(|name| !is_of_host(name)).collect())
}

/// Whether these entries hold no data. A server whose directory was emptied still writes two files when it exits.
pub(super) fn has_no_data(entries: &[String]) -> bool {
    entries.iter().all(|name| name == "ib_buffer_pool" || name == "hastmon-bin.state")
}

pub(super) fn remove_files(directory: &Path, prefix: &str) -> io::Result<()> {
    names(directory)?
        .iter()
        .filter(|name| name.starts_with(prefix))
        .try_for_each(|name| files::remove(&directory.join(name)))
}
