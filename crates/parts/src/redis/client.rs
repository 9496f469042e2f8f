//! A client for the few administrative commands that hastmon sends. None of them returns an array.

use std::fmt::{self, Write as _};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

use crate::program::now;

/// The longest reply that is read. That of `INFO` has a few kilobytes.
const MAX_REPLY: u64 = 1 << 20;

/// Why a command failed.
#[derive(Debug)]
pub(super) enum Error {
    /// The connection failed or timed out, and must not be used again.
    Io(io::Error),
    /// The server replied with this error.
    Refused(String),
}

impl Error {
    /// Whether the server works, but accepts no further client.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("ERR max number of clients"))
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) if error.kind() == ErrorKind::WouldBlock => f.write_str("the server does not answer"),
            Self::Io(error) => write!(f, "cannot reach the server: {error}"),
            Self::Refused(reply) => write!(f, "the server replies: {}", reply.trim_end_matches('.')),
        }
    }
}

/// A connection to the local server.
pub(super) struct Client {
    stream: BufReader<UnixStream>,
    /// Commands time out at this time.
    pub(super) deadline: Duration,
}

impl Client {
    pub(super) fn connect(path: &str, deadline: Duration) -> io::Result<Self> {
        // A blocking connect would wait for ever once the queue of a hung server is full.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let stream = UnixStream::from(socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?);
        connect(&stream, &SocketAddrUnix::new(path)?)?;
        stream.set_nonblocking(false)?;
        Ok(Self { stream: BufReader::new(stream), deadline })
    }

    pub(super) fn call(&mut self, words: &[&str]) -> Result<String, Error> {
        let left = self.deadline.saturating_sub(now());
        if left.is_zero() {
            return Err(Error::Io(ErrorKind::WouldBlock.into()));
        }
        self.stream.get_ref().set_read_timeout(Some(left))?;
        let mut request = format!("*{}\r\n", words.len());
        words.iter().for_each(|word| _ = write!(request, "${}\r\n{word}\r\n", word.len()));
        // A server that has closed the connection may have sent its reason, so the read decides.
        let _ = self.stream.get_mut().write_all(request.as_bytes());
        let mut line = String::new();
        self.stream.by_ref().take(MAX_REPLY).read_line(&mut line)?;
        match line.trim_end().split_at_checked(1) {
            Some(("+" | ":", reply)) => Ok(reply.to_owned()),
            // The error for an unknown command repeats its arguments, which may be a password.
            Some(("-", reply)) => Err(Error::Refused(reply.split(", with args").next().unwrap_or_default().to_owned())),
            Some(("$", length)) => Ok(self.read_string(length)?),
            _ => Err(Error::Io(ErrorKind::ConnectionAborted.into())),
        }
    }

    fn read_string(&mut self, length: &str) -> io::Result<String> {
        let length = length.parse::<usize>().ok().filter(|length| *length as u64 <= MAX_REPLY);
        let mut bytes = vec![0; length.ok_or(ErrorKind::InvalidData)? + "\r\n".len()];
        self.stream.read_exact(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(super) fn info(&mut self) -> Result<Info, Error> {
        self.call(&["INFO"]).map(Info)
    }

    /// Makes the server a replica of an address at which nothing can listen.
    pub(super) fn detach(&mut self) -> Result<(), Error> {
        self.call(&["REPLICAOF", "127.0.0.1", "0"]).map(drop)
    }

    /// Delays writes for this time, or until [`resume_writes`](Self::resume_writes).
    pub(super) fn pause_writes(&mut self, time: Duration) -> Result<(), Error> {
        self.call(&["CLIENT", "PAUSE", &time.as_millis().to_string(), "WRITE"]).map(drop)
    }

    pub(super) fn resume_writes(&mut self) -> Result<(), Error> {
        self.call(&["CLIENT", "UNPAUSE"]).map(drop)
    }

    /// Sends a command that an administrator may have disabled.
    pub(super) fn call_if_allowed(&mut self, words: &[&str]) -> Result<(), Error> {
        match self.call(words) {
            Ok(_) | Err(Error::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// The reply to `INFO`.
pub(super) struct Info(pub(super) String);

impl Info {
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or_default()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.text("role") == "master"
    }

    pub(super) fn is_linked(&self) -> bool {
        self.text("master_link_status") == "up"
    }

    pub(super) fn cannot_save(&self) -> bool {
        ["rdb_last_bgsave_status", "aof_last_write_status"].iter().any(|name| self.text(name) == "err")
    }

    /// The length of the replication stream that the data reflects.
    pub(super) fn offset(&self) -> u64 {
        self.number(if self.is_writable() { "master_repl_offset" } else { "slave_repl_offset" })
    }

    pub(super) fn keys(&self) -> u64 {
        self.0.lines().filter(|line| line.starts_with("db")).filter_map(|line| field(line, "keys=")).sum()
    }

    /// The acknowledged offsets of the replicas that were heard within `seconds`.
    pub(super) fn replica_offsets(&self, seconds: u64) -> impl Iterator<Item = u64> {
        let online = self.0.lines().filter(|line| line.contains(",state=online,"));
        online.filter(move |line| field(line, "lag=") <= Some(seconds)).filter_map(|line| field(line, "offset="))
    }
}

fn field(line: &str, prefix: &str) -> Option<u64> {
    line.split([':', ',']).find_map(|field| field.strip_prefix(prefix))?.parse().ok()
}
