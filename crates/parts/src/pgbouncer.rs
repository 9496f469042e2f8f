//! A client of PgBouncer's admin console. Calls block until a deadline.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{Header, Message};
use postgres_protocol::message::frontend;

use crate::program::{last_lines, now};

/// The console's messages are far shorter. Another service's greeting may read as a length of gigabytes.
const MAX_MESSAGE_LEN: i32 = 1 << 20;
/// The value of `server_login_retry` after a start, in seconds. With the default, PgBouncer refuses clients for 15 s
/// after it has failed to reach the old primary.
const QUICK_RETRY_S: f64 = 0.01;

/// A session in the admin console. Every method fails if PgBouncer reports an error or misses the deadline.
pub struct Console {
    stream: TcpStream,
    input: BytesMut,
    deadline: Duration,
}

impl Console {
    /// Logs in at the first address that accepts a connection. The whole session must end `within` the limit.
    pub fn open(addresses: &[SocketAddr], user: &str, password: Option<&str>, within: Duration) -> io::Result<Self> {
        let deadline = now() + within;
        let share = within / u32::try_from(addresses.len()).unwrap_or(1).max(1);
        let mut stream = Err(ErrorKind::AddrNotAvailable.into());
        for address in addresses {
            stream = stream.or_else(|_: io::Error| TcpStream::connect_timeout(address, share));
        }
        let stream = stream?;
        // Otherwise the kernel could deliver a PAUSE long after the session has ended, and so after the RESUME.
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
        stream.set_write_timeout(Some(within))?;
        let mut console = Self { stream, input: BytesMut::new(), deadline };
        console.log_in(user, password)?;
        Ok(console)
    }

    fn log_in(&mut self, user: &str, password: Option<&str>) -> io::Result<()> {
        self.send(|out| frontend::startup_message([("user", user), ("database", "pgbouncer")], out))?;
        let missing = || io::Error::other(format!("the user {user} needs a password: set password_file"));
        let (password, mut scram) = (|| password.map(str::as_bytes).ok_or_else(missing), None::<ScramSha256>);
        loop {
            match (self.receive()?, &mut scram) {
                (Message::ReadyForQuery(_), _) => return Ok(()),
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

    /// Whether a database is paused. `None` if it is not listed, as with an idle database of a `*` entry.
    pub fn is_paused(&mut self, database: &str) -> io::Result<Option<bool>> {
        Ok(self.query("SHOW DATABASES", Some((database, "paused")))?.map(|paused| paused != "0"))
    }

    /// The value of a setting.
    pub fn setting(&mut self, name: &str) -> io::Result<String> {
        Ok(self.query("SHOW CONFIG", Some((name, "value")))?.unwrap_or_default())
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

    /// Ends a pause, if there is one.
    pub fn resume(&mut self, database: &str) -> io::Result<()> {
        if self.is_paused(database)? != Some(true) {
            return Ok(());
        }
        let Err(error) = self.command("RESUME", database) else { return Ok(()) };
        // Another node may have been faster.
        while !matches!(self.receive()?, Message::ReadyForQuery(_)) {}
        if self.is_paused(database)? == Some(true) { Err(error) } else { Ok(()) }
    }

    /// Replaces the server connections of a database, without disturbing an open transaction.
    pub fn reconnect(&mut self, database: &str) -> io::Result<()> {
        self.command("RECONNECT", database)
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
        self.query(&format!("{verb} \"{}\"", database.replace('"', "\"\"")), None).map(drop)
    }

    /// Runs a command. `cell` selects a value of the result by the first value of its row, and the name of its column.
    fn query(&mut self, command: &str, cell: Option<(&str, &str)>) -> io::Result<Option<String>> {
        self.send(|out| frontend::query(command, out))?;
        let (mut column, mut found) = (None, None);
        loop {
            match (self.receive()?, cell) {
                (Message::ReadyForQuery(_), _) => return Ok(found),
                (Message::RowDescription(body), Some((_, name))) => {
                    column = body.fields().position(|field| Ok(field.name() == name))?;
                }
                (Message::DataRow(row), Some((key, _))) => {
                    let value = |at| row.buffer().get(row.ranges().nth(at).ok()???);
                    if value(0) == Some(key.as_bytes()) {
                        found = column.and_then(value).map(|bytes| String::from_utf8_lossy(bytes).into_owned());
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
            match Message::parse(&mut self.input)? {
                Some(Message::ErrorResponse(error)) => {
                    let field = error.fields().find(|field| Ok(field.type_() == b'M'))?;
                    let text = field.map(|field| last_lines(&String::from_utf8_lossy(field.value_bytes())));
                    return Err(io::Error::other(text.unwrap_or_default()));
                }
                Some(message) => return Ok(message),
                None => {}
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

impl Drop for Console {
    fn drop(&mut self) {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        let _ = self.stream.write_all(&message);
    }
}
