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
use super::password::Password;
use super::processes::Postmaster;
use crate::program::{last_lines, now};

/// The time limit of a query that needs no disk. A step of the replica should not take much longer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// Keeps the queries of every superuser's session unambiguous, and out of the server's log.
const COMMON: [(&str, &str); 6] = [
    ("application_name", "hastmon"),
    ("search_path", "pg_catalog"),
    ("default_transaction_isolation", "read committed"),
    ("log_statement", "none"),
    ("log_min_duration_statement", "-1"),
    ("log_replication_commands", "off"),
];
/// Makes the session independent of the administrator's defaults, so that it also works when no client can log in.
const SESSION: [(&str, &str); 5] = [
    ("synchronous_commit", "local"),
    ("default_transaction_read_only", "off"),
    ("statement_timeout", "0"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
];
/// A session that stands for a client keeps those defaults. It must end before a `DROP DATABASE` gives up, after 5 s.
const CLIENT_SESSION: [(&str, &str); 1] = [("statement_timeout", "2s")];

/// The SQLSTATE of a server without a free connection, and the class of a refused login.
pub(super) const TOO_MANY_CONNECTIONS: &str = "53300";
const NOT_AUTHORIZED: &str = "28";
/// The SQLSTATE of a role that may not make the settings of [`COMMON`].
const NOT_PRIVILEGED: &str = "42501";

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
    password: Password,
    /// The login as a WAL sender, for when all ordinary connections are in use. Those have a limit of their own.
    fallback: Option<(Postmaster, BytesMut)>,
    /// The server has refused the role or its password.
    pub(super) is_denied: bool,
    /// The SQLSTATE of the last error.
    pub(super) error_code: String,
    /// The server has not finished the login or the last query.
    is_busy: bool,
    timeout: Duration,
    /// The backend's PID, once the login has finished.
    pub(super) backend: i32,
}

impl Connection {
    /// Begins to log in.
    pub(super) fn open(instance: &Instance, postmaster: &Postmaster) -> Result<Self, QueryError> {
        Self::open_with(instance, postmaster, "postgres", false)
    }

    /// Like [`open`](Self::open), for a session that also accepts replication commands.
    pub(super) fn open_replication(instance: &Instance, postmaster: &Postmaster) -> Result<Self, QueryError> {
        Self::open_with(instance, postmaster, "postgres", true)
    }

    /// Like [`open`](Self::open), for another database.
    pub(super) fn open_database(instance: &Instance, postmaster: &Postmaster, name: &str) -> Result<Self, QueryError> {
        Self::open_with(instance, postmaster, name, false)
    }

    fn open_with(
        instance: &Instance,
        postmaster: &Postmaster,
        database: &str,
        is_sender: bool,
    ) -> Result<Self, QueryError> {
        let login = |is_sender| {
            let (mut message, mode) = (BytesMut::new(), if is_sender { "database" } else { "false" });
            let own = [("user", instance.superuser()), ("database", database), ("replication", mode)];
            frontend::startup_message(own.into_iter().chain(COMMON).chain(SESSION), &mut message).map(|()| message)
        };
        let fallback = if is_sender { None } else { Some((postmaster.clone(), login(true)?)) };
        let password = Password::new(instance, postmaster, database);
        Ok(Self { fallback, ..Self::begin(dial(postmaster)?, &login(is_sender)?, password)? })
    }

    /// Like [`open_database`](Self::open_database), with the defaults that a client would get.
    pub(super) fn open_as_client(instance: &Instance, postmaster: &Postmaster, name: &str) -> Result<Self, QueryError> {
        let (mut login, own) = (BytesMut::new(), [("user", instance.superuser()), ("database", name)]);
        frontend::startup_message(own.into_iter().chain(COMMON).chain(CLIENT_SESSION), &mut login)?;
        Self::begin(dial(postmaster)?, &login, Password::new(instance, postmaster, name))
    }

    /// Begins to log in as an ordinary role, on a non-blocking socket.
    pub(super) fn open_as(stream: UnixStream, role: &str, password: &str) -> Result<Self, QueryError> {
        let mut login = BytesMut::new();
        frontend::startup_message([("user", role), ("database", "postgres"), COMMON[0]], &mut login)?;
        Self::begin(stream, &login, Password::known(role, password))
    }

    fn begin(mut stream: UnixStream, login: &[u8], password: Password) -> Result<Self, QueryError> {
        stream.write_all(login)?;
        Ok(Self {
            stream,
            input: BytesMut::new(),
            password,
            fallback: None,
            is_denied: false,
            error_code: String::new(),
            is_busy: true,
            timeout: QUERY_TIMEOUT,
            backend: 0,
        })
    }

    /// Gives up the non-blocking socket, for a caller that reads the result of [`send`](Self::send) itself.
    pub(super) fn into_stream(self) -> UnixStream {
        self.stream
    }

    /// Ends the session in order, so that the server's statistics do not count it as abandoned.
    pub(super) fn close(mut self) {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        // The server may have closed the connection already.
        let _ = self.stream.write_all(&message);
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
                Some(Message::ReadyForQuery(_)) => (self.is_busy, self.fallback) = (false, None),
                Some(Message::DataRow(row)) => rows.push(values(&row)?),
                Some(Message::BackendKeyData(key)) => self.backend = key.process_id(),
                Some(Message::ErrorResponse(error)) => self.on_error(&error)?,
                Some(other) => match self.password.reply(&other) {
                    Ok(reply) => self.stream.write_all(&reply)?,
                    Err(why) => return Err(self.deny(&why.to_string())),
                },
            }
        }
        Ok(rows)
    }

    fn on_error(&mut self, error: &ErrorResponseBody) -> Result<(), QueryError> {
        let (code, text) = (error_field(error, b'C')?, error_field(error, b'M')?);
        self.error_code.clone_from(&code);
        match self.fallback.take() {
            Some((postmaster, login)) if code == TOO_MANY_CONNECTIONS => {
                (self.stream, self.input) = (dial(&postmaster)?, BytesMut::new());
                Ok(self.stream.write_all(&login)?)
            }
            _ if code.starts_with(NOT_AUTHORIZED) => Err(self.deny(&text)),
            _ if self.backend == 0 && code == NOT_PRIVILEGED => {
                Err(format!("hastmon's role is no superuser ({text}): set superuser=NAME").into())
            }
            _ => Err(format!("the server reports: {text}").into()),
        }
    }

    fn deny(&mut self, why: &str) -> QueryError {
        self.is_denied = true;
        self.password.explain(why).into()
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

fn error_field(error: &ErrorResponseBody, kind: u8) -> io::Result<String> {
    let found = error.fields().find(|field| Ok(field.type_() == kind))?;
    Ok(found.map(|field| last_lines(&String::from_utf8_lossy(field.value_bytes()))).unwrap_or_default())
}
