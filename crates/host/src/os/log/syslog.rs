//! Sends log lines to the local syslog socket, with facility daemon, without blocking. Lines that syslogd does not
//! accept at once are queued and retried. Beyond a limit they are dropped and counted.
//!
//! Lines carry no timestamp, because every syslogd stamps local messages, which also avoids a time zone lookup. A
//! delayed line says how long it waited.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use hastmon_core::time::{Duration, Instant};
use log::Level;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::syslog_socket::SyslogSocket;
use crate::os::clock;

/// Where syslogd listens; the first that answers is used.
#[cfg(target_os = "linux")]
pub(super) const PATHS: &[&str] = &["/dev/log"];

/// Where syslogd listens; the first that answers is used. FreeBSD keeps one for root that others cannot flood.
#[cfg(not(target_os = "linux"))]
pub(super) const PATHS: &[&str] = &["/var/run/logpriv", "/var/run/log"];

/// The backlog size in bytes. A Linux socket queue may hold only ten datagrams, which one page of hook output fills.
pub(super) const BACKLOG_BYTES_MAX: usize = 16 << 10;

/// A line that waited at least this long says so.
const LATE: Duration = Duration::from_secs(1);

/// `LOG_DAEMON` of syslog(3), shifted into its position in the priority.
const FACILITY_DAEMON: u8 = 3 << 3;

/// The connection to syslog, which may currently be down.
pub(super) struct Syslog {
    paths: Vec<PathBuf>,
    socket: Option<SyslogSocket>,
    backlog: VecDeque<PendingLine>,
    backlog_bytes: usize,
    lost: u64,
}

struct PendingLine {
    level: Level,
    text: String,
    since: Instant,
}

impl Syslog {
    /// Connects to syslog. Also returns the error if it is unreachable now; each line then retries.
    pub(super) fn open(paths: &[&str]) -> (Self, Option<io::Error>) {
        let paths = paths.iter().map(PathBuf::from).collect();
        let mut syslog = Self { paths, socket: None, backlog: VecDeque::new(), backlog_bytes: 0, lost: 0 };
        let trouble = syslog.connect().err();
        (syslog, trouble)
    }

    /// Sends a text, or keeps it for later, or counts it as lost.
    pub(super) fn push(&mut self, level: Level, text: String) {
        if self.backlog_bytes + text.len() > BACKLOG_BYTES_MAX {
            self.drain();
        }
        if self.backlog_bytes + text.len() > BACKLOG_BYTES_MAX {
            self.lost += 1;
            return;
        }
        self.backlog_bytes += text.len();
        self.backlog.push_back(PendingLine { level, text, since: clock::now() });
        self.drain();
    }

    /// Sends as much of the backlog as syslogd accepts now.
    pub(super) fn drain(&mut self) {
        if self.socket.as_mut().is_some_and(|socket| socket.flush_rest().is_ok_and(|has_rest| has_rest)) {
            return;
        }
        while let Some(line) = self.backlog.front() {
            let message = message(line.level, line.since, &line.text);
            if !self.send(&message) {
                return;
            }
            if let Some(sent) = self.backlog.pop_front() {
                self.backlog_bytes -= sent.text.len();
            }
        }
        if self.lost > 0 {
            let note = format!("{} log lines were lost: the system's log did not take them.", self.lost);
            if self.send(&message(Level::Warn, clock::now(), &note)) {
                self.lost = 0;
            }
        }
    }

    /// Sends the backlog, waiting until `deadline` at most.
    pub(super) fn flush(&mut self, deadline: Instant) {
        loop {
            self.drain();
            let left = deadline.since(clock::now());
            let Some(socket) = &mut self.socket else { return };
            let is_done = self.backlog.is_empty() && !socket.flush_rest().unwrap_or_default();
            if is_done || left.is_zero() {
                return;
            }
            // FreeBSD may report a full socket as writable. This is then a busy loop, but a short one at process exit.
            let limit = Timespec::try_from(left).ok();
            if poll(&mut [PollFd::new(&*socket, PollFlags::OUT)], limit.as_ref()).is_err() {
                return;
            }
        }
    }

    /// Returns whether syslogd has accepted the message. Reconnects once if the connection is dead, as after a restart
    /// of syslogd.
    fn send(&mut self, message: &str) -> bool {
        match self.socket.as_mut().map(|socket| socket.send(message)) {
            Some(Ok(())) => return true,
            Some(Err(error)) if is_full(&error) => return false,
            Some(Err(_)) | None => {}
        }
        match self.connect() {
            Ok(socket) => socket.send(message).is_ok(),
            Err(_) => false,
        }
    }

    fn connect(&mut self) -> io::Result<&mut SyslogSocket> {
        self.socket = None;
        let mut outcome = Err(io::ErrorKind::NotFound.into());
        for path in &self.paths {
            outcome = SyslogSocket::connect(path);
            if outcome.is_ok() {
                break;
            }
        }
        outcome.map(|socket| self.socket.insert(socket))
    }
}

/// Whether the socket is full: `WOULDBLOCK` on Linux, `NOBUFS` on FreeBSD.
fn is_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(Errno::NOBUFS.raw_os_error())
}

fn message(level: Level, since: Instant, text: &str) -> String {
    let priority = FACILITY_DAEMON + severity(level);
    let pid = std::process::id();
    let waited = clock::now().since(since);
    if waited < LATE {
        format!("<{priority}>hastmon[{pid}]: {text}")
    } else {
        format!("<{priority}>hastmon[{pid}]: ({} s ago) {text}", waited.as_secs())
    }
}

/// The severities of syslog(3): `LOG_ERR`, `LOG_WARNING`, `LOG_INFO`, `LOG_DEBUG`.
pub(super) const fn severity(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Read as _;
    use std::os::unix::net::{UnixDatagram, UnixListener};
    use tempfile::TempDir;

    struct Receiver {
        directory: TempDir,
        socket: UnixDatagram,
    }

    impl Receiver {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let socket = Self::bind(&directory);
            Self { directory, socket }
        }

        fn bind(directory: &TempDir) -> UnixDatagram {
            let socket = UnixDatagram::bind(directory.path().join("log")).unwrap();
            socket.set_nonblocking(true).unwrap();
            socket
        }

        fn path(&self) -> String {
            self.directory.path().join("log").to_str().unwrap().to_owned()
        }

        /// Like a syslogd that dies and is started again.
        fn restart(&mut self) {
            fs::remove_file(self.path()).unwrap();
            self.socket = Self::bind(&self.directory);
        }

        fn next(&self) -> Option<String> {
            let mut buffer = [0; 4096];
            let count = self.socket.recv(&mut buffer).ok()?;
            Some(String::from_utf8(buffer[..count].to_vec()).unwrap())
        }
    }

    fn expected(priority: u8, text: &str) -> Option<String> {
        Some(format!("<{priority}>hastmon[{}]: {text}", std::process::id()))
    }

    #[test]
    fn a_line_has_the_facility_daemon_the_severity_and_the_pid() {
        let receiver = Receiver::new();
        let (mut syslog, trouble) = Syslog::open(&[&receiver.path()]);
        assert!(trouble.is_none());
        for (level, priority) in [(Level::Error, 27), (Level::Warn, 28), (Level::Info, 30), (Level::Debug, 31)] {
            syslog.push(level, "[web] text".to_owned());
            assert_eq!(receiver.next(), expected(priority, "[web] text"));
        }
    }

    #[test]
    fn the_second_path_is_used_when_the_first_is_not_there() {
        let receiver = Receiver::new();
        let (mut syslog, trouble) = Syslog::open(&["/nonexistent/log", &receiver.path()]);
        assert!(trouble.is_none());
        syslog.push(Level::Info, "text".to_owned());
        assert_eq!(receiver.next(), expected(30, "text"));
    }

    #[test]
    fn a_syslogd_that_listens_for_streams_gets_every_line_whole() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let listener = UnixListener::bind(&path).unwrap();
        let (mut syslog, trouble) = Syslog::open(&[path.to_str().unwrap()]);
        assert!(trouble.is_none(), "{trouble:?}");
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();

        const COUNT: usize = 2000;
        let text = |number: usize| format!("{number:01000}");
        let mut got = Vec::new();
        for number in 0..COUNT {
            syslog.push(Level::Info, text(number));
            if !syslog.backlog.is_empty() {
                // The socket is full, perhaps in the middle of a line.
                assert_eq!(stream.read_to_end(&mut got).unwrap_err().kind(), io::ErrorKind::WouldBlock);
                syslog.drain();
            }
        }
        syslog.flush(clock::now() + Duration::from_secs(10));
        drop(syslog);
        // A process that another test has just forked may have the other end, too, for a moment.
        stream.set_nonblocking(false).unwrap();
        stream.read_to_end(&mut got).unwrap();
        let got = String::from_utf8(got).unwrap();
        let lines: Vec<_> = got.split_terminator('\0').map(|line| Some(line.to_owned())).collect();
        assert_eq!(lines.len(), COUNT);
        assert!(lines.into_iter().enumerate().all(|(number, line)| line == expected(30, &text(number))));
    }

    #[test]
    fn a_restarted_syslogd_gets_the_next_line() {
        let mut receiver = Receiver::new();
        let (mut syslog, _) = Syslog::open(&[&receiver.path()]);
        syslog.push(Level::Info, "one".to_owned());
        receiver.restart();
        syslog.push(Level::Info, "two".to_owned());
        assert_eq!(receiver.next(), expected(30, "two"));
    }

    #[test]
    fn lines_wait_for_a_syslogd_that_starts_late() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log").to_str().unwrap().to_owned();
        let (mut syslog, trouble) = Syslog::open(&[&path]);
        assert_eq!(trouble.unwrap().kind(), io::ErrorKind::NotFound);
        syslog.push(Level::Info, "one".to_owned());
        let socket = Receiver::bind(&directory);
        syslog.push(Level::Info, "two".to_owned());
        let receiver = Receiver { directory, socket };
        assert_eq!(receiver.next(), expected(30, "one"));
        assert_eq!(receiver.next(), expected(30, "two"));
    }

    #[test]
    fn stuck_syslogd_loses_lines_which_are_counted() {
        let receiver = Receiver::new();
        let (mut syslog, _) = Syslog::open(&[&receiver.path()]);
        const COUNT: u64 = 2000;
        for number in 0..COUNT {
            syslog.push(Level::Info, format!("{number:01000}"));
        }
        let lost = syslog.lost;
        assert!(lost > 0, "2 MB fit into no socket and backlog");
        assert!(syslog.backlog_bytes <= BACKLOG_BYTES_MAX);

        let mut got = Vec::new();
        loop {
            syslog.drain();
            let Some(line) = receiver.next() else { break };
            got.push(line);
        }
        assert_eq!(got.len() as u64, COUNT - lost + 1);
        let note = format!("{lost} log lines were lost: the system's log did not take them.");
        assert_eq!(got.pop(), expected(28, &note));
        assert_eq!(got.last().cloned(), expected(30, &format!("{:01000}", COUNT - lost - 1)), "in order, none missing");
        assert_eq!((syslog.lost, syslog.backlog_bytes), (0, 0));
    }

    #[test]
    fn a_line_that_had_to_wait_says_how_long() {
        let since = clock::now() - Duration::from_millis(12_300);
        assert_eq!(Some(message(Level::Info, since, "text")), expected(30, "(12 s ago) text"));
    }

    #[test]
    fn a_flush_gives_up_at_its_deadline() {
        let receiver = Receiver::new();
        let (mut syslog, _) = Syslog::open(&[&receiver.path()]);
        for _ in 0..2000 {
            syslog.push(Level::Info, "x".repeat(1000));
        }
        let start = clock::now();
        syslog.flush(start + Duration::from_millis(30));
        let took = clock::now().since(start);
        assert!(took >= Duration::from_millis(30), "{took:?}");
    }
}
