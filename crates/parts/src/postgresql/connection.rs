//! A superuser's connection to the local server, over its Unix socket. Every wait has a time limit, and a connection
//! stays usable after a timeout, so that a slow server is not burdened with new connections.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::instance::Instance;
use super::processes::Postmaster;
use crate::program::{last_lines, now};

/// The time limit of a query that needs no disk. A step of the replica should not take much longer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// Makes the session independent of the administrator's defaults, and keeps its queries out of the server's log.
const SESSION: [(&str, &str); 10] = [
    ("database", "postgres"),
    ("application_name", "hastmon"),
    ("search_path", "pg_catalog"),
    ("synchronous_commit", "local"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_isolation", "read committed"),
    ("statement_timeout", "0"),
    ("log_statement", "none"),
    ("log_min_duration_statement", "-1"),
    ("log_replication_commands", "off"),
];

/// The values of one row. NULL is an empty string.
pub(super) type Row = Vec<String>;

/// Why a query has no result.
#[derive(Debug)]
pub(super) enum QueryError {
    /// The server has not answered yet.
    Timeout,
    /// The server has answered with an error, or the connection is lost.
    Failed(String),
}

impl From<io::Error> for QueryError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock => Self::Timeout,
            _ => Self::Failed(format!("the connection to the local server failed: {error}")),
        }
    }
}

impl From<String> for QueryError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<QueryError> for String {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Timeout => "the server does not answer".to_owned(),
            QueryError::Failed(why) => why,
        }
    }
}

pub(super) struct Connection {
    stream: UnixStream,
    input: BytesMut,
    user: String,
    /// The database in the line that is advised for `pg_hba.conf`.
    hba_database: &'static str,
    /// The server has not finished the login or the last query.
    is_busy: bool,
    timeout: Duration,
    /// The backend's PID, once the login has finished.
    pub(super) backend: i32,
}

impl Connection {
    /// Begins to log in.
    pub(super) fn open(instance: &Instance, postmaster: &Postmaster) -> Result<Self, QueryError> {
        Self::open_with(instance, postmaster, None)
    }

    /// Like [`open`](Self::open), for a session that also accepts replication commands.
    pub(super) fn open_replication(instance: &Instance, postmaster: &Postmaster) -> Result<Self, QueryError> {
        Self::open_with(instance, postmaster, Some(("replication", "database")))
    }

    /// Like [`open`](Self::open), for another database. The server uses the last value of a repeated parameter.
    pub(super) fn open_database(instance: &Instance, postmaster: &Postmaster, name: &str) -> Result<Self, QueryError> {
        let connection = Self::open_with(instance, postmaster, Some(("database", name)))?;
        Ok(Self { hba_database: "all", ..connection })
    }

    fn open_with(instance: &Instance, postmaster: &Postmaster, more: Option<(&str, &str)>) -> Result<Self, QueryError> {
        let (mut stream, mut message, user) = (dial(postmaster)?, BytesMut::new(), instance.account.name.clone());
        frontend::startup_message([("user", user.as_str())].into_iter().chain(SESSION).chain(more), &mut message)?;
        stream.write_all(&message)?;
        Ok(Self {
            stream,
            input: BytesMut::new(),
            user,
            hba_database: "postgres",
            is_busy: true,
            timeout: QUERY_TIMEOUT,
            backend: 0,
        })
    }

    /// Gives up the non-blocking socket, for a caller that reads the result of [`send`](Self::send) itself.
    pub(super) fn into_stream(self) -> UnixStream {
        self.stream
    }

    /// Sets the time limit of each query.
    pub(super) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Runs statements and returns the rows of all of them.
    pub(super) fn query(&mut self, sql: &str) -> Result<Vec<Row>, QueryError> {
        self.send(sql)?;
        self.finish(self.timeout)
    }

    /// Runs a query that returns one row of `N` values.
    pub(super) fn row<const N: usize>(&mut self, sql: &str) -> Result<[String; N], QueryError> {
        let row = self.query(sql)?.pop().and_then(|row| row.try_into().ok());
        Ok(row.ok_or_else(|| format!("unexpected result of the query {sql}"))?)
    }

    /// Sends statements without waiting for their result.
    pub(super) fn send(&mut self, sql: &str) -> Result<(), QueryError> {
        self.finish(self.timeout)?;
        let mut message = BytesMut::new();
        frontend::query(sql, &mut message)?;
        self.is_busy = true;
        Ok(self.stream.write_all(&message)?)
    }

    /// Whether the login or the last query has finished. Does not wait.
    pub(super) fn is_idle(&mut self) -> Result<bool, QueryError> {
        match self.finish(Duration::ZERO) {
            Err(QueryError::Timeout) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Waits until the login or the last query has finished.
    pub(super) fn finish(&mut self, within: Duration) -> Result<Vec<Row>, QueryError> {
        let (until, mut rows) = (now() + within, Vec::new());
        while self.is_busy {
            match Message::parse(&mut self.input)? {
                None => self.receive(until)?,
                Some(Message::ReadyForQuery(_)) => self.is_busy = false,
                Some(Message::DataRow(row)) => rows.push(values(&row)?),
                Some(Message::BackendKeyData(key)) => self.backend = key.process_id(),
                Some(Message::ErrorResponse(error)) => return Err(error_text(&error)?.into()),
                Some(
                    Message::AuthenticationSasl(_)
                    | Message::AuthenticationMd5Password(_)
                    | Message::AuthenticationCleartextPassword,
                ) => {
                    let line = format!("local {} {} peer", self.hba_database, self.user);
                    return Err(format!("the server asks for a password: put `{line}` first in pg_hba.conf").into());
                }
                Some(_) => {}
            }
        }
        Ok(rows)
    }

    fn receive(&mut self, until: Duration) -> io::Result<()> {
        let left = Timespec::try_from(until.saturating_sub(now())).unwrap_or_default();
        // If nothing has arrived, the read reports that.
        let _ = poll(&mut [PollFd::new(&self.stream, PollFlags::IN)], Some(&left));
        let mut buffer = [0; 4096];
        let length = self.stream.read(&mut buffer)?;
        self.input.extend_from_slice(buffer.get(..length).unwrap_or_default());
        if length == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

/// A test of whether the postmaster still accepts connections. It ends before the login, so it is cheap and not logged.
pub(super) struct Ping(UnixStream);

impl Ping {
    pub(super) fn send(postmaster: &Postmaster) -> Result<Self, QueryError> {
        let (mut stream, mut message) = (dial(postmaster)?, BytesMut::new());
        frontend::ssl_request(&mut message);
        stream.write_all(&message)?;
        Ok(Self(stream))
    }

    pub(super) fn is_answered(&mut self) -> bool {
        !self.0.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

fn dial(postmaster: &Postmaster) -> Result<UnixStream, QueryError> {
    let missing = || "the server has no Unix socket: set unix_socket_directories".to_owned();
    let path = postmaster.socket.as_ref().ok_or_else(missing)?;
    Ok(crate::files::connect(path)?)
}

fn values(row: &DataRowBody) -> io::Result<Row> {
    let bytes = |range: Option<std::ops::Range<usize>>| range.and_then(|at| row.buffer().get(at)).unwrap_or_default();
    row.ranges().map(|range| Ok(String::from_utf8_lossy(bytes(range)).into_owned())).collect()
}

fn error_text(error: &ErrorResponseBody) -> io::Result<String> {
    let message = error.fields().find(|field| Ok(field.type_() == b'M'))?;
    let text = message.map(|field| last_lines(&String::from_utf8_lossy(field.value_bytes())));
    Ok(format!("the server reports: {}", text.unwrap_or_default()))
}
