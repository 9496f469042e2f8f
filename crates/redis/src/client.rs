//! A client for the few administrative commands that hastmon sends. An array is returned as lines.

use std::fmt::{self, Write as _};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use hastmon_sys::program::now;

/// The longest reply that is read. That of `INFO` has a few kilobytes.
const MAX_REPLY: u64 = 1 << 20;
/// A link that has been silent for more seconds than this is not streaming. The primary sends a ping each second.
const MAX_SILENT_PRIMARY: u64 = 3;
/// A replica that has been silent for more seconds than this is not streaming. It acknowledges once a second.
const MAX_SILENT_REPLICA: u64 = 2;
/// Makes the server a replica of an address at which nothing can listen.
pub(super) const DETACH: &[&str] = &["REPLICAOF", "127.0.0.1", "0"];

/// Why a command failed.
#[derive(Debug)]
pub(super) enum Error {
    /// The connection failed or timed out, and must not be used again unless [a reply is due](Client::is_reply_due).
    Io(io::Error),
    /// The server replied with this error.
    Refused(String),
}

impl Error {
    /// Whether the server is running a slow script or function.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("BUSY"))
    }

    /// Whether the server is busy or frozen, as opposed to gone or refusing hastmon.
    pub(super) fn is_stall(&self) -> bool {
        self.is_busy() || matches!(self, Self::Io(error) if error.kind() == ErrorKind::WouldBlock)
    }

    /// Whether the server is reading its data files.
    pub(super) fn is_loading(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("LOADING"))
    }

    /// Whether the server refuses writes because it cannot save.
    pub(super) fn is_unsaved(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("MISCONF"))
    }

    /// Whether the server is a replica without a link, and has `replica-serve-stale-data no`.
    pub(super) fn is_stale(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("MASTERDOWN"))
    }

    /// Whether the server's protected mode admits only clients on the loopback address.
    pub(super) fn is_protected(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("DENIED"))
    }

    /// Whether the command is renamed, or forbidden by an ACL.
    pub(super) fn is_disabled(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("ERR unknown command") || reply.starts_with("NOPERM"))
    }

    /// Whether the server works, but does not let hastmon in.
    pub(super) fn is_locked_out(&self) -> bool {
        self.is_full() || self.is_wrong_password()
    }

    pub(super) fn is_wrong_password(&self) -> bool {
        matches!(self, Self::Refused(reply) if reply.starts_with("WRONGPASS"))
    }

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
            // The server's own text suggests SHUTDOWN NOSAVE.
            Self::Refused(_) if self.is_busy() => f.write_str("the server is busy with a script"),
            Self::Refused(_) if self.is_wrong_password() => f.write_str(
                "the server rejects hastmon's password; with an aclfile, that is masterauth in its configuration",
            ),
            Self::Refused(reply) => write!(f, "the server replies: {}", reply.trim_end_matches('.')),
        }
    }
}

/// A connection to the local server.
pub(super) struct Client {
    stream: BufReader<UnixStream>,
    /// Commands time out at this time.
    pub(super) deadline: Duration,
    is_reply_due: bool,
    /// The server was a replica with modules at the last `INFO`.
    needs_all_sections: bool,
}

impl Client {
    pub(super) fn new(stream: UnixStream, deadline: Duration) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        Ok(Self { stream: BufReader::new(stream), deadline, is_reply_due: false, needs_all_sections: false })
    }

    pub(super) fn call(&mut self, words: &[&str]) -> Result<String, Error> {
        self.request(&encode(words))?;
        self.await_reply()
    }

    /// Whether the last command has timed out before the first byte of its reply.
    pub(super) const fn is_reply_due(&self) -> bool {
        self.is_reply_due
    }

    /// Continues to wait for the reply that is due.
    pub(super) fn receive(&mut self) -> Result<String, Error> {
        self.apply_deadline()?;
        self.await_reply()
    }

    fn await_reply(&mut self) -> Result<String, Error> {
        self.is_reply_due = false;
        if let Err(error) = self.stream.fill_buf()
            && error.kind() != ErrorKind::Interrupted
        {
            self.is_reply_due = error.kind() == ErrorKind::WouldBlock;
            return Err(error.into());
        }
        self.read_reply(true)
    }

    /// Runs a command that the server has refused as [stale](Error::is_stale). The server reads the three commands at once,
    /// so no client gets stale data in between, and the setting is restored even if this process dies.
    pub(super) fn call_while_stale(&mut self, words: &[&str]) -> Result<String, Error> {
        let allow = |value| encode(&["CONFIG", "SET", "replica-serve-stale-data", value]);
        self.request(&[allow("yes"), encode(words), allow("no")].concat())?;
        let mut reply = || match self.read_reply(true) {
            Err(error @ Error::Io(_)) => Err(error),
            reply => Ok(reply),
        };
        let [_, result, _] = [reply()?, reply()?, reply()?];
        result
    }

    fn apply_deadline(&self) -> io::Result<()> {
        let left = self.deadline.saturating_sub(now());
        if left.is_zero() {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.stream.get_ref().set_read_timeout(Some(left))
    }

    fn request(&mut self, commands: &str) -> io::Result<()> {
        self.apply_deadline()?;
        // A server that has closed the connection may have sent its reason, so the read decides.
        let _ = self.stream.get_mut().write_all(commands.as_bytes());
        Ok(())
    }

    fn read_reply(&mut self, may_be_array: bool) -> Result<String, Error> {
        let mut line = String::new();
        self.stream.by_ref().take(MAX_REPLY).read_line(&mut line)?;
        match line.trim_end().split_at_checked(1) {
            Some(("+" | ":", reply)) => Ok(reply.to_owned()),
            // The error for an unknown command repeats its arguments, which may be a password.
            Some(("-", reply)) => Err(Error::Refused(reply.split(", with args").next().unwrap_or_default().to_owned())),
            Some(("*", count)) if may_be_array => {
                let count: u16 = count.parse().map_err(|_| Error::Io(ErrorKind::InvalidData.into()))?;
                (0..count).map(|_| self.read_reply(false)).collect()
            }
            Some(("$", "-1")) => Ok(String::new()),
            Some(("$", length)) => Ok(self.read_string(length)?),
            _ => Err(Error::Io(ErrorKind::ConnectionAborted.into())),
        }
    }

    /// Sends a command without waiting for its reply.
    pub(super) fn send(&mut self, words: &[&str]) -> io::Result<()> {
        self.stream.get_mut().write_all(encode(words).as_bytes())
    }

    fn read_string(&mut self, length: &str) -> io::Result<String> {
        let length = length.parse::<usize>().ok().filter(|length| *length as u64 <= MAX_REPLY);
        let mut bytes = vec![0; length.ok_or(ErrorKind::InvalidData)? + "\r\n".len()];
        self.stream.read_exact(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(super) fn info(&mut self) -> Result<Info, Error> {
        let has_all = self.needs_all_sections;
        let command: &[&str] = if has_all { &["INFO", "all"] } else { &["INFO"] };
        let info = Info::new(self.call(command)?);
        // `failed_module_calls` needs a further section, from the same moment as `rejections`.
        self.needs_all_sections = info.is_attached() && !info.modules().is_empty();
        if self.needs_all_sections && !has_all { self.info() } else { Ok(info) }
    }

    pub(super) fn detach(&mut self) -> Result<(), Error> {
        self.call(DETACH).map(drop)
    }

    /// Delays writes for this time, or until [`resume_writes`](Self::resume_writes).
    pub(super) fn pause_writes(&mut self, time: Duration) -> Result<(), Error> {
        self.call(&["CLIENT", "PAUSE", &time.as_millis().to_string(), "WRITE"]).map(drop)
    }

    pub(super) fn resume_writes(&mut self) -> Result<(), Error> {
        self.call(&["CLIENT", "UNPAUSE"]).map(drop)
    }

    /// Sets the seconds between two pings to the replicas.
    pub(super) fn set_ping_period(&mut self, seconds: &str) -> Result<(), Error> {
        self.call_if_allowed(&["CONFIG", "SET", "repl-ping-replica-period", seconds])
    }

    /// Turns `replica-read-only` on again if somebody has turned it off. Returns whether that was so.
    pub(super) fn restore_read_only(&mut self) -> Result<bool, Error> {
        if self.setting("replica-read-only")?.as_deref() != Some("no") {
            return Ok(false);
        }
        Ok(self.ask_if_allowed(&["CONFIG", "SET", "replica-read-only", "yes"])?.is_some())
    }

    /// The reply to a command; `None` if the administrator has disabled it.
    pub(super) fn ask_if_allowed(&mut self, words: &[&str]) -> Result<Option<String>, Error> {
        self.call(words).map(Some).or_else(|error| if error.is_disabled() { Ok(None) } else { Err(error) })
    }

    /// The value of a setting, if the server tells.
    pub(super) fn setting(&mut self, name: &str) -> Result<Option<String>, Error> {
        Ok(self.ask_if_allowed(&["CONFIG", "GET", name])?.and_then(|reply| reply.lines().nth(1).map(str::to_owned)))
    }

    /// Sends a command that an administrator may have disabled.
    pub(super) fn call_if_allowed(&mut self, words: &[&str]) -> Result<(), Error> {
        match self.call(words) {
            Ok(_) | Err(Error::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn encode(words: &[&str]) -> String {
    let mut request = format!("*{}\r\n", words.len());
    words.iter().for_each(|word| _ = write!(request, "${}\r\n{word}\r\n", word.len()));
    request
}

/// The reply to `INFO`.
pub(super) struct Info {
    reply: String,
    /// The place of each field's name and value in the reply. A step reads dozens of fields.
    fields: Vec<[Range<usize>; 2]>,
}

impl Info {
    pub(super) fn new(reply: String) -> Self {
        let (mut fields, mut start) = (Vec::new(), 0);
        for line in reply.split_inclusive('\n') {
            let end = start + line.trim_end_matches(['\r', '\n']).len();
            fields.extend(line.find(':').map(|colon| [start..start + colon, start + colon + 1..end]));
            start += line.len();
        }
        Self { reply, fields }
    }

    /// The fields whose names have this prefix, with the rest of each name.
    fn group<'a>(&'a self, prefix: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let text = |place: &Range<usize>| self.reply.get(place.clone());
        self.fields.iter().filter_map(move |[name, value]| Some((text(name)?.strip_prefix(prefix)?, text(value)?)))
    }

    pub(super) fn text(&self, name: &str) -> &str {
        let is_named = |place: &Range<usize>| place.len() == name.len() && self.reply.get(place.clone()) == Some(name);
        let found = self.fields.iter().find(|[place, _]| is_named(place));
        found.and_then(|[_, value]| self.reply.get(value.clone())).unwrap_or_default()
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

    pub(super) fn is_receiving(&self) -> bool {
        self.is_linked() && self.number("master_last_io_seconds_ago") <= MAX_SILENT_PRIMARY
    }

    /// Whether the server has the address of a primary.
    pub(super) fn is_attached(&self) -> bool {
        self.number("master_port") != 0
    }

    /// The host and port of the server's primary.
    pub(super) fn upstream(&self) -> Option<(&str, u16)> {
        let port = self.text("master_port").parse().ok().filter(|port| *port != 0)?;
        Some((self.text("master_host"), port))
    }

    pub(super) fn is_copying(&self) -> bool {
        self.number("master_sync_in_progress") == 1
    }

    pub(super) fn is_loading(&self) -> bool {
        self.number("loading") == 1
    }

    pub(super) fn is_saving(&self) -> bool {
        self.number("rdb_bgsave_in_progress") == 1 || self.number("aof_rewrite_in_progress") == 1
    }

    /// Whether the server writes an append-only file.
    pub(super) fn has_log(&self) -> bool {
        self.number("aof_enabled") == 1
    }

    pub(super) fn is_rewriting(&self) -> bool {
        self.number("aof_rewrite_in_progress") == 1 || self.number("aof_rewrite_scheduled") == 1
    }

    /// How many commands from the primary, from a replica or from the log have failed since the statistics were reset.
    pub(super) fn rejections(&self) -> u64 {
        self.number("unexpected_error_replies")
    }

    /// How often the commands of modules have returned an error. By convention, their names have a dot.
    pub(super) fn failed_module_calls(&self) -> u64 {
        let of_modules = self.group("cmdstat_").filter(|(name, _)| name.contains('.'));
        of_modules.filter_map(|(_, counts)| field(counts, "failed_calls=")).fold(0, u64::saturating_add)
    }

    /// The names of the loaded modules, sorted.
    pub(super) fn modules(&self) -> Vec<&str> {
        let mut names: Vec<&str> =
            self.group("module").filter_map(|(_, value)| value.strip_prefix("name=")?.split(',').next()).collect();
        names.sort_unstable();
        names
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.number("repl_backlog_active") == 1
    }

    /// Whether the data has a place in a replication stream. A replica without one shows the offset 0 or 1.
    pub(super) fn has_stream(&self) -> bool {
        self.has_backlog() || self.number("slave_repl_offset") > 1
    }

    /// Whether the data is that of the snapshot. A full synchronization counts no changes, but creates a backlog, which
    /// Redis 6 frees again at the next one.
    pub(super) fn is_as_loaded(&self) -> bool {
        let is_unchanged = self.text("rdb_changes_since_last_save") == "0";
        is_unchanged && !self.has_log() && !self.has_backlog() && self.is_at_least([7, 0])
    }

    /// The first 64 bits of a run ID or a replication ID.
    pub(super) fn id(&self, name: &str) -> u64 {
        self.text(name).get(..16).and_then(|id| u64::from_str_radix(id, 16).ok()).unwrap_or_default()
    }

    pub(super) fn is_at_least(&self, version: [u32; 2]) -> bool {
        self.text("redis_version").split('.').map(|number| number.parse::<u32>().unwrap_or_default()).ge(version)
    }

    pub(super) fn cannot_save(&self) -> bool {
        ["rdb_last_bgsave_status", "aof_last_write_status"].iter().any(|name| self.text(name) == "err")
    }

    /// The length of the replication stream that the data reflects.
    pub(super) fn offset(&self) -> u64 {
        self.number("master_repl_offset")
    }

    pub(super) fn keys(&self) -> u64 {
        self.group("db").filter_map(|(_, value)| field(value, "keys=")).sum()
    }

    pub(super) fn keys_in(&self, database: u64) -> Option<u64> {
        field(self.text(&format!("db{database}")), "keys=")
    }

    /// The acknowledged offsets of the replicas that are streaming.
    pub(super) fn replica_offsets(&self) -> impl Iterator<Item = u64> {
        let online = self.group("slave").map(|(_, value)| value).filter(|value| value.contains(",state=online,"));
        online.filter(|line| field(line, "lag=") <= Some(MAX_SILENT_REPLICA)).filter_map(|line| field(line, "offset="))
    }
}

fn field(line: &str, prefix: &str) -> Option<u64> {
    line.split([':', ',']).find_map(|field| field.strip_prefix(prefix))?.parse().ok()
}
