//! A client of PgBouncer's admin console. Calls block until a deadline.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use hastmon_sys::program::{last_lines, now};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{ErrorResponseBody, Header, Message};
use postgres_protocol::message::frontend;

/// The console's messages are far shorter. Another service's greeting may read as a length of gigabytes.
const MAX_MESSAGE_LEN: i32 = 1 << 20;
/// The value of `server_login_retry` after a start, in seconds. With the default, PgBouncer refuses clients for 15 s
/// after it has failed to reach the old primary.
const QUICK_RETRY_S: f64 = 0.01;

/// The database name that stands for all databases, including those that a wildcard adds later.
const ALL_DATABASES: &str = "*";
/// The logins that look for other processes with `so_reuseport`. The kernel picks a process at random for each, so a
/// second process is missed once in a million times.
const SHARED_PORT_SAMPLES: usize = 20;
/// The same without `so_reuseport`. They find a load balancer that takes turns.
const SAMPLES: usize = 2;
/// The logins that end a pause in all processes of one address. One of 16 is missed once in 15 million times.
const SWEEP_LOGINS: usize = 256;

/// How to log in to the admin console.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// One of PgBouncer's `admin_users`.
    pub user: &'a str,
    /// That user's password.
    pub password: Option<&'a str>,
    /// The time limit of each session.
    pub within: Duration,
}

/// A session in the admin console. Every method fails if PgBouncer reports an error or misses the deadline.
pub struct Console<'a> {
    login: Login<'a>,
    addresses: Vec<SocketAddr>,
    /// The `application_name` by which other sessions recognize this one.
    name: String,
    stream: TcpStream,
    input: BytesMut,
    deadline: Duration,
}

/// Selects one value of a result: the `value` column of the row whose `key` column is `wanted`.
#[derive(Clone, Copy)]
struct Cell<'a> {
    key: &'a str,
    wanted: &'a dyn Fn(&[u8]) -> bool,
    value: &'a str,
}

/// PgBouncer's complete answer to a command: the selected value, or its error message.
type Reply = Result<Option<String>, String>;

impl<'a> Console<'a> {
    /// Logs in at the first address that accepts a connection.
    pub fn open(addresses: &[SocketAddr], login: Login<'a>) -> io::Result<Self> {
        let deadline = now() + login.within;
        let share = login.within / u32::try_from(addresses.len()).unwrap_or(1).max(1);
        let mut stream = Err(ErrorKind::AddrNotAvailable.into());
        for address in addresses {
            stream = stream.or_else(|_: io::Error| TcpStream::connect_timeout(address, share));
        }
        let stream = stream?;
        // Otherwise the kernel could deliver a PAUSE long after the session has ended, and so after the RESUME.
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
        stream.set_write_timeout(Some(login.within))?;
        let name = format!("hastmon-{:016x}", hastmon_sys::random::number().map_err(io::Error::other)?);
        let mut console = Self { login, addresses: addresses.to_vec(), name, stream, input: BytesMut::new(), deadline };
        console.log_in()?;
        Ok(console)
    }

    fn log_in(&mut self) -> io::Result<()> {
        let (Login { user, password, .. }, name) = (self.login, self.name.clone());
        let parameters = [("user", user), ("database", "pgbouncer"), ("application_name", &name)];
        self.send(|out| frontend::startup_message(parameters, out))?;
        let missing = || io::Error::other(format!("the user {user} needs a password: set password_file"));
        let (password, mut scram) = (|| password.map(str::as_bytes).ok_or_else(missing), None::<ScramSha256>);
        loop {
            match (self.receive()?, &mut scram) {
                (Message::ReadyForQuery(_), _) => return Ok(()),
                (Message::ErrorResponse(error), _) => return Err(io::Error::other(message_of(&error)?)),
                (Message::AuthenticationCleartextPassword, _) => {
                    self.send(|out| frontend::password_message(password()?, out))?;
                }
                (Message::AuthenticationMd5Password(body), _) => {
                    let hash = md5_hash(user.as_bytes(), password()?, body.salt());
                    self.send(|out| frontend::password_message(hash.as_bytes(), out))?;
                }
                (Message::AuthenticationSasl(_), scram) => {
                    let scram = scram.insert(ScramSha256::new(password()?, ChannelBinding::unsupported()));
                    self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), out))?;
                }
                (Message::AuthenticationSaslContinue(body), Some(scram)) => {
                    scram.update(body.data())?;
                    self.send(|out| frontend::sasl_response(scram.message(), out))?;
                }
                (Message::AuthenticationSaslFinal(body), Some(scram)) => scram.finish(body.data())?,
                _ => {}
            }
        }
    }

    /// Whether a database is paused in this process. `None` if PgBouncer has no such database.
    pub fn is_paused(&mut self, database: &str) -> io::Result<Option<bool>> {
        if database == ALL_DATABASES {
            return self.is_all_paused().map(Some);
        }
        let cell = Some(Cell { key: "name", wanted: &|name| name == database.as_bytes(), value: "paused" });
        if let Some(paused) = self.query("SHOW DATABASES", cell)? {
            return Ok(Some(paused != "0"));
        }
        // A database of a wildcard leaves the list when it has no connection, even if it is paused. RECONNECT has no
        // connection to replace then, and lists it for a third of a second at most, so both commands are sent at once.
        self.send(|out| {
            frontend::query(&command_for("RECONNECT", database), out)?;
            frontend::query("SHOW DATABASES", out)
        })?;
        let is_refused = self.reply(None)?.is_err();
        match self.reply(cell)?.map_err(io::Error::other)? {
            Some(paused) => Ok(Some(paused != "0")),
            None if is_refused => self.require_admin().map(|()| None),
            None => Err(io::Error::other("SHOW DATABASES does not show whether the database is paused")),
        }
    }

    /// PgBouncer before 1.19 has no `SHOW STATE`. All versions refuse to pause the console, and give one of two reasons.
    fn is_all_paused(&mut self) -> io::Result<bool> {
        match self.ask("PAUSE pgbouncer", None)? {
            Err(why) if why.starts_with("already suspended/paused") => Ok(true),
            Err(why) if why.starts_with("cannot pause admin db") => Ok(false),
            Err(why) => Err(io::Error::other(why)),
            Ok(_) => Err(io::Error::other("PgBouncer does not show whether it is paused")),
        }
    }

    /// Fails unless the user may give commands.
    pub fn require_admin(&mut self) -> io::Result<()> {
        let user = self.login.user;
        if self.setting("admin_users")?.split(',').any(|admin| admin.trim() == user) {
            return Ok(());
        }
        Err(io::Error::other(format!("add {user} to admin_users in pgbouncer.ini")))
    }

    /// The value of a setting.
    pub fn setting(&mut self, name: &str) -> io::Result<String> {
        let cell = Cell { key: "key", wanted: &|key| key == name.as_bytes(), value: "value" };
        Ok(self.query("SHOW CONFIG", Some(cell))?.unwrap_or_default())
    }

    /// Whether other processes may listen at the same address.
    pub fn shares_port(&mut self) -> io::Result<bool> {
        Ok(!matches!(self.setting("so_reuseport")?.as_str(), "" | "0"))
    }

    /// Whether further logins all reach this process, which each shows by listing this session.
    pub fn is_only_process(&mut self) -> io::Result<bool> {
        let shares_port = self.shares_port()?;
        // With application_name_add_host, the name has a suffix.
        let is_this = |name: &[u8]| name.starts_with(self.name.as_bytes());
        let cell = Some(Cell { key: "application_name", wanted: &is_this, value: "state" });
        let mut is_alone = true;
        for number in 0..self.addresses.len().max(if shares_port { SHARED_PORT_SAMPLES } else { SAMPLES }) {
            match self.open_another(number)?.query("SHOW CLIENTS", cell) {
                Ok(Some(_)) => continue,
                Ok(None) => is_alone = false,
                // PgBouncer before 1.18 does not list the names.
                Err(error) if error.kind() == ErrorKind::Unsupported => is_alone = !shares_port,
                Err(error) => return Err(error),
            }
            break;
        }
        self.deadline = now() + self.login.within;
        Ok(is_alone)
    }

    /// Opens one of a series of sessions. The first ones try each address, and the others use this session's.
    fn open_another(&self, number: usize) -> io::Result<Self> {
        let own = self.stream.peer_addr()?;
        Self::open(&Vec::from_iter(self.addresses.get(number).copied().into_iter().chain([own])), self.login)
    }

    /// Holds new transactions, and waits until the open ones have ended. The pause lasts even if this fails.
    pub fn pause(&mut self, database: &str, wait: Duration) -> io::Result<()> {
        self.deadline = now() + wait;
        self.command("PAUSE", database).map_err(|error| match error.kind() {
            ErrorKind::TimedOut => io::Error::other(format!(
                "server connections are still in use after {wait:?}, by a long transaction or with pool_mode = session \
                 (see SHOW SERVERS)"
            )),
            _ => error,
        })
    }

    /// Ends a pause in this process, if there is one. Succeeds only if PgBouncer then shows none.
    pub fn resume(&mut self, database: &str) -> io::Result<()> {
        if self.is_paused(database)? != Some(true) {
            return Ok(());
        }
        // An error does not decide, because another node may have been faster.
        let reply = self.ask(&command_for("RESUME", database), None)?;
        if self.is_paused(database)? != Some(true) {
            return Ok(());
        }
        Err(io::Error::other(reply.err().unwrap_or_else(|| "the database is still paused after RESUME".to_owned())))
    }

    /// Ends a pause in every process at this address. Several are never held, but a second one may have started since.
    pub fn release(&mut self, database: &str) -> io::Result<()> {
        self.resume(database)?;
        if self.is_only_process()? {
            return Ok(());
        }
        (0..SWEEP_LOGINS).try_for_each(|number| self.open_another(number)?.resume(database))
    }

    /// Replaces the server connections of a database, without disturbing an open transaction.
    pub fn reconnect(&mut self, database: &str) -> io::Result<()> {
        self.command("RECONNECT", database)
    }

    /// The time for which PgBouncer keeps using the address that it has looked up for a database's host.
    pub fn cache_time(&mut self, database: &str) -> io::Result<Duration> {
        let cell = Cell { key: "name", wanted: &|name| name == database.as_bytes(), value: "host" };
        let seconds = match self.query("SHOW DATABASES", Some(cell))? {
            Some(host) => {
                let cell = Cell { key: "hostname", wanted: &|name| name == host.as_bytes(), value: "ttl" };
                self.query("SHOW DNS_HOSTS", Some(cell))?
            }
            // The databases of a wildcard are not listed.
            None => Some(self.setting("dns_max_ttl")?),
        };
        // PgBouncer rounds the time down.
        let left = seconds.and_then(|text| Duration::try_from_secs_f64(text.parse::<f64>().ok()? + 1.0).ok());
        Ok(left.unwrap_or_default())
    }

    /// Ends the delay after a failed login to the server. Returns the previous delay, if it was longer.
    pub fn shorten_retry(&mut self) -> io::Result<Option<Duration>> {
        let Some(before) = self.retry_s()?.filter(|before| *before > QUICK_RETRY_S) else { return Ok(None) };
        self.query(&format!("SET server_login_retry = '{QUICK_RETRY_S}'"), None)?;
        Ok(Duration::try_from_secs_f64(before).ok())
    }

    /// Undoes [`shorten_retry`](Self::shorten_retry), unless someone has changed the setting since.
    pub fn restore_retry(&mut self, before: Duration) -> io::Result<()> {
        if self.retry_s()? == Some(QUICK_RETRY_S) {
            self.query(&format!("SET server_login_retry = '{}'", before.as_secs_f64()), None)?;
        }
        Ok(())
    }

    fn retry_s(&mut self) -> io::Result<Option<f64>> {
        Ok(self.setting("server_login_retry")?.parse().ok())
    }

    fn command(&mut self, verb: &str, database: &str) -> io::Result<()> {
        self.query(&command_for(verb, database), None).map(drop)
    }

    fn query(&mut self, command: &str, cell: Option<Cell<'_>>) -> io::Result<Option<String>> {
        self.ask(command, cell)?.map_err(io::Error::other)
    }

    fn ask(&mut self, command: &str, cell: Option<Cell<'_>>) -> io::Result<Reply> {
        self.send(|out| frontend::query(command, out))?;
        self.reply(cell)
    }

    /// Reads the answer to one command. Fails with [`ErrorKind::Unsupported`] if it lacks a column of the `cell`.
    fn reply(&mut self, cell: Option<Cell<'_>>) -> io::Result<Reply> {
        let (mut columns, mut reply): (_, Reply) = (None, Ok(None));
        loop {
            let message = match self.receive() {
                Ok(message) => message,
                // PgBouncer closes the connection after a fatal error.
                Err(error) => return Err(reply.err().map_or(error, io::Error::other)),
            };
            match (message, cell, columns) {
                (Message::ReadyForQuery(_), ..) => return Ok(reply),
                (Message::ErrorResponse(error), ..) => reply = Err(message_of(&error)?),
                (Message::RowDescription(body), Some(cell), _) => {
                    let position = |name: &str| {
                        let missing = || io::Error::new(ErrorKind::Unsupported, format!("PgBouncer shows no {name}"));
                        body.fields().position(|field| Ok(field.name() == name))?.ok_or_else(missing)
                    };
                    columns = Some((position(cell.key)?, position(cell.value)?));
                }
                (Message::DataRow(row), Some(cell), Some((key, value))) => {
                    let at = |column| row.buffer().get(row.ranges().nth(column).ok()???);
                    if at(key).is_some_and(cell.wanted) {
                        reply = Ok(Some(String::from_utf8_lossy(at(value).unwrap_or_default()).into_owned()));
                    }
                }
                _ => {}
            }
        }
    }

    fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> io::Result<()> {
        let mut message = BytesMut::new();
        write(&mut message)?;
        self.stream.write_all(&message)
    }

    fn receive(&mut self) -> io::Result<Message> {
        loop {
            if Header::parse(&self.input)?.is_some_and(|header| header.len() > MAX_MESSAGE_LEN) {
                return Err(io::Error::other("another service answers at this port"));
            }
            if let Some(message) = Message::parse(&mut self.input)? {
                return Ok(message);
            }
            let left = self.deadline.checked_sub(now()).filter(|left| !left.is_zero()).ok_or(ErrorKind::TimedOut)?;
            self.stream.set_read_timeout(Some(left))?;
            let mut buffer = [0; 4096];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::Error::other("the connection was closed")),
                Ok(length) => self.input.extend_from_slice(buffer.get(..length).unwrap_or_default()),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

fn command_for(verb: &str, database: &str) -> String {
    if database == ALL_DATABASES { verb.to_owned() } else { format!("{verb} \"{}\"", database.replace('"', "\"\"")) }
}

fn message_of(error: &ErrorResponseBody) -> io::Result<String> {
    let field = error.fields().find(|field| Ok(field.type_() == b'M'))?;
    Ok(field.map(|field| last_lines(&String::from_utf8_lossy(field.value_bytes()))).unwrap_or_default())
}

impl Drop for Console<'_> {
    fn drop(&mut self) {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        let _ = self.stream.write_all(&message);
    }
}
