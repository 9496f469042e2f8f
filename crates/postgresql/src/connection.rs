//! A superuser's connection to the local server, over its Unix socket. Every wait has a time limit, and a connection
//! stays usable after a timeout, so that a slow server is not burdened with new connections.

mod abandoned;
mod home;
mod locks;
mod overrides;
mod routine;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use hastmon_sys::program::{last_lines, now};
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use self::abandoned::PendingLogin;
pub(super) use self::home::Home;
pub(super) use self::locks::DatabaseLock;
use self::overrides::Purpose;
use super::instance::Instance;
use super::password::Password;
use super::processes::Postmaster;

/// The time limit of a query that needs no disk. A step of the replica should not take much longer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// The database of hastmon's sessions, and their first choice while that one is locked, closed or missing.
pub(super) const USUAL_DATABASE: &str = "postgres";
const OTHER_DATABASE: &str = "template1";
/// No login begins while the server still has this many abandoned ones for the same database. A check also counts those
/// for other databases, and never adds a second one, so it cannot use up the logins that a failover needs.
const MAX_ABANDONED: usize = 2;

/// Takes queries out of the classes that pgaudit records, if it is loaded.
const OMIT_READS: &str = "SELECT set_config('pgaudit.log', classes || ',-read,-function,-misc', false)
    FROM current_setting('pgaudit.log', true) classes WHERE classes <> ''";
const RELOADED_AT: &str = "SELECT pg_conf_load_time()";

/// The SQLSTATEs of a login to a database that is missing, or that admits nobody.
const UNUSABLE_DATABASE: [&str; 2] = ["3D000", "55000"];
/// The SQLSTATE of a server without a free connection, and the class of a refused login.
pub(super) const TOO_MANY_CONNECTIONS: &str = "53300";
const NOT_AUTHORIZED: &str = "28";
/// The SQLSTATE of a role that may not make the settings of [`overrides`].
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

/// The parameters of a superuser's login.
struct Login {
    instance: Instance,
    postmaster: Postmaster,
    database: String,
    /// Another database would do as well.
    may_move: bool,
    is_sender: bool,
    purpose: Purpose,
}

impl Login {
    /// Without a `database`, the login goes to the present [`Home`].
    fn new(instance: &Instance, postmaster: &Postmaster, database: Option<&str>) -> Self {
        Self {
            instance: instance.clone(),
            postmaster: postmaster.clone(),
            database: database.map_or_else(|| Home::database(postmaster.pid), str::to_owned),
            may_move: database.is_none(),
            is_sender: false,
            purpose: Purpose::Work,
        }
    }

    fn begin(self) -> Result<Connection, QueryError> {
        let (instance, postmaster, database) = (&self.instance, &self.postmaster, self.database.as_str());
        if abandoned::targets(postmaster.pid).iter().filter(|target| *target == database).count() >= MAX_ABANDONED {
            return Err(QueryError::Timeout);
        }
        let mut parameters: Vec<(&str, &str)> = overrides::of(self.purpose, instance.major());
        parameters.extend([("user", instance.superuser()), ("database", database)]);
        if self.is_sender {
            parameters.extend([("replication", "database"), ("wal_sender_timeout", "60s")]);
        }
        let mut message = BytesMut::new();
        frontend::startup_message(parameters, &mut message)?;
        let password = Password::new(instance, postmaster, database);
        let connection = Connection::begin(dial(postmaster)?, &message, password)?.counted(postmaster, database)?;
        Ok(Connection { login: Some(self), ..connection })
    }

    /// Changes the login so that it avoids an error. Returns whether that is possible.
    fn avoid(&mut self, code: &str) -> bool {
        if code == TOO_MANY_CONNECTIONS && !self.is_sender && self.purpose != Purpose::Client {
            // WAL senders have a limit of their own.
            self.is_sender = true;
        } else if UNUSABLE_DATABASE.contains(&code) && self.may_move {
            (self.database, self.may_move) = (other_database(&self.database).to_owned(), false);
        } else {
            return false;
        }
        true
    }
}

/// The database to try in place of `database`, if the server cannot be asked.
pub(super) fn other_database(database: &str) -> &'static str {
    if database == USUAL_DATABASE { OTHER_DATABASE } else { USUAL_DATABASE }
}

/// Whether a check may log in to a database or an address; see [`MAX_ABANDONED`].
pub(super) fn may_try(postmaster: &Postmaster, target: &str) -> bool {
    let waiting = abandoned::targets(postmaster.pid);
    waiting.len() < MAX_ABANDONED && !waiting.iter().any(|other| other == target)
}

/// Whether the server has left a login of this process unanswered.
pub(super) fn has_abandoned_login(postmaster: &Postmaster) -> bool {
    !abandoned::targets(postmaster.pid).is_empty()
}

pub(super) struct Connection {
    stream: UnixStream,
    input: BytesMut,
    password: Password,
    /// `None` for an ordinary role.
    login: Option<Login>,
    pending: PendingLogin,
    /// The time until which [`database_locks`](Self::database_locks) avoids reading all locks.
    locks_due: Duration,
    /// The statements that run each [`routine`](Self::routine) query.
    prepared: BTreeMap<String, String>,
    /// The server's time of its last reload before [`begin_rounds`](Self::begin_rounds).
    reloaded_at: String,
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
        Login::new(instance, postmaster, None).begin()
    }

    /// Like [`open`](Self::open), for a session that also accepts replication commands.
    pub(super) fn open_replication(instance: &Instance, postmaster: &Postmaster) -> Result<Self, QueryError> {
        Login { is_sender: true, ..Login::new(instance, postmaster, None) }.begin()
    }

    /// Like [`open`](Self::open), for another database.
    pub(super) fn open_database(instance: &Instance, postmaster: &Postmaster, name: &str) -> Result<Self, QueryError> {
        Login::new(instance, postmaster, Some(name)).begin()
    }

    /// Begins to log in for routine queries, which are not audited. Without a `database`, any will do.
    pub(super) fn open_to_watch(
        (instance, postmaster): (&Instance, &Postmaster),
        database: Option<&str>,
        is_sender: bool,
    ) -> Result<Self, QueryError> {
        Login { is_sender, purpose: Purpose::Watch, ..Login::new(instance, postmaster, database) }.begin()
    }

    /// Like [`open_database`](Self::open_database), with the defaults that a client would get.
    pub(super) fn open_as_client(instance: &Instance, postmaster: &Postmaster, name: &str) -> Result<Self, QueryError> {
        Login { purpose: Purpose::Client, ..Login::new(instance, postmaster, Some(name)) }.begin()
    }

    /// Begins to log in as an ordinary role, on a non-blocking socket.
    pub(super) fn open_as(stream: UnixStream, role: &str, password: &str) -> Result<Self, QueryError> {
        let mut login = BytesMut::new();
        frontend::startup_message([("user", role), ("database", USUAL_DATABASE), overrides::NAME], &mut login)?;
        Self::begin(stream, &login, Password::known(role, password))
    }

    fn begin(mut stream: UnixStream, login: &[u8], password: Password) -> Result<Self, QueryError> {
        stream.write_all(login)?;
        Ok(Self {
            stream,
            input: BytesMut::new(),
            password,
            login: None,
            pending: PendingLogin::default(),
            locks_due: Duration::ZERO,
            prepared: BTreeMap::new(),
            reloaded_at: String::new(),
            is_denied: false,
            error_code: String::new(),
            is_busy: true,
            timeout: QUERY_TIMEOUT,
            backend: 0,
        })
    }

    /// Makes [`may_try`] count this login if it is abandoned.
    pub(super) fn counted(self, postmaster: &Postmaster, target: &str) -> Result<Self, QueryError> {
        Ok(Self { pending: PendingLogin::new(postmaster.pid, target, &self.stream)?, ..self })
    }

    pub(super) fn database(&self) -> &str {
        self.login.as_ref().map_or(USUAL_DATABASE, |login| login.database.as_str())
    }

    /// Readies the session for the server checks and the upkeep. Their queries stay out of the audit log, but changes of
    /// rows, objects and roles are still recorded.
    pub(super) fn begin_rounds(&mut self) -> Result<(), QueryError> {
        [self.reloaded_at] = self.row(&format!("{OMIT_READS}; {RELOADED_AT}"))?;
        Ok(())
    }

    /// The statements that make an ordinary role independent of a database's settings and login triggers.
    pub(super) fn role_settings(&self, role: &str) -> String {
        let settings = overrides::basic(self.login.as_ref().and_then(|login| login.instance.major()));
        let statements: Vec<_> =
            settings.iter().map(|(name, value)| format!("ALTER ROLE {role} SET {name} = '{value}'")).collect();
        statements.join("; ")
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
        only_row(self.query(sql)?, sql)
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
                Some(Message::ReadyForQuery(_)) => {
                    self.is_busy = false;
                    self.pending.note_answer();
                }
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
        self.pending.note_answer();
        let is_login = self.backend == 0;
        match self.login.take_if(|login| is_login && login.avoid(&code)) {
            Some(login) => {
                *self = login.begin().map_err(String::from)?.with_timeout(self.timeout);
                Ok(())
            }
            _ if code.starts_with(NOT_AUTHORIZED) => Err(self.deny(&text)),
            _ if is_login && code == NOT_PRIVILEGED => {
                Err(format!("hastmon's role is no superuser ({text}): set superuser=NAME").into())
            }
            _ => Err(format!("the server reports: {text}").into()),
        }
    }

    fn deny(&mut self, why: &str) -> QueryError {
        self.is_denied = true;
        self.pending.note_answer();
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

/// A test of whether the postmaster still accepts connections. It makes the postmaster fork, and ends before the login.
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
    Ok(hastmon_sys::files::connect(path)?)
}

fn only_row<const N: usize>(mut rows: Vec<Row>, sql: &str) -> Result<[String; N], QueryError> {
    let row = rows.pop().and_then(|row| row.try_into().ok());
    Ok(row.ok_or_else(|| format!("unexpected result of the query {sql}"))?)
}

fn values(row: &DataRowBody) -> io::Result<Row> {
    let bytes = |range: Option<std::ops::Range<usize>>| range.and_then(|at| row.buffer().get(at)).unwrap_or_default();
    row.ranges().map(|range| Ok(String::from_utf8_lossy(bytes(range)).into_owned())).collect()
}

fn error_field(error: &ErrorResponseBody, kind: u8) -> io::Result<String> {
    let found = error.fields().find(|field| Ok(field.type_() == kind))?;
    Ok(found.map(|field| last_lines(&String::from_utf8_lossy(field.value_bytes()))).unwrap_or_default())
}
