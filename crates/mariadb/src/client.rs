//! A session with a server, through MariaDB's own client program. Any error ends the session.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_sys::program::last_lines;

/// Follows each answer. No value can look like it, because the client escapes tabs, and no other column is named so.
const END: &str = "hastmon\tend\n";
const OPTIONS: [&str; 4] = ["--batch", "--unbuffered", "--skip-reconnect", "--default-character-set=utf8mb4"];
/// Makes a session independent of the server's defaults.
const DEFAULTS: &str = "SET sql_mode = '', autocommit = 1, max_statement_time = 0, wait_timeout = 86400, \
    sql_select_limit = 1000000, sql_safe_updates = 0, sql_big_selects = 1, lock_wait_timeout = 2, old_passwords = 0";

pub(super) const TOO_MANY_CONNECTIONS: u16 = 1040;
const NO_SUCH_SESSION: u16 = 1094;
pub(super) const LOCK_TIMEOUT: u16 = 1205;
pub(super) const NO_SUCH_TABLE: u16 = 1146;
/// The errors of a login with an unknown account or a wrong password.
pub(super) const DENIED: [u16; 3] = [1045, 1130, 1698];

#[derive(Clone, Debug)]
pub(super) struct Error {
    /// MariaDB's error number. Zero if there was no answer.
    pub(super) code: u16,
    pub(super) text: String,
}

impl Error {
    /// Whether the server itself has sent the error, and so works.
    pub(super) const fn is_answer(&self) -> bool {
        !matches!(self.code, 0 | 2000..3000)
    }

    /// Reads `ERROR 1045 (28000) at line 1: text`. Other lines may repeat a statement with a password.
    fn parse(output: &str) -> Self {
        let parts = output.lines().find_map(|line| line.strip_prefix("ERROR ")?.split_once(": "));
        let Some((head, text)) = parts else { return format!("the client has exited: {}", last_lines(output)).into() };
        // With TLS, the client wraps a refusal that precedes the login in an error of its own.
        let refusal = text.split_once("cannot be verified: ").and_then(|(_, inner)| inner.split_once(" - "));
        let (head, text) = refusal.unwrap_or((head, text));
        let code = head.split(' ').next().and_then(|code| code.parse().ok()).unwrap_or_default();
        Self { code, text: last_lines(text) }
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self { code: 0, text }
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.text
    }
}

/// Values by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Row(pub(super) BTreeMap<String, String>);

impl Row {
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or_default()
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        ["1", "on", "yes", "true"].iter().any(|word| self.text(name).eq_ignore_ascii_case(word))
    }
}

pub(super) struct Session {
    child: Child,
    stream: BufReader<UnixStream>,
    /// The time limit of each query.
    pub(super) timeout: Duration,
}

impl Session {
    /// `command` is the client with its login options.
    pub(super) fn open(mut command: Command, timeout: Duration) -> Result<Self, Error> {
        command.arg("--binary-mode");
        Self::open_renewable(command, timeout)
    }

    /// Opens a session that can [log in again](Self::log_in_again). Its client also obeys its other commands, such as `\!`,
    /// so no statement may contain text that a user has chosen.
    pub(super) fn open_renewable(mut command: Command, timeout: Duration) -> Result<Self, Error> {
        let spawned = UnixStream::pair().and_then(|(near, far)| {
            command.args(OPTIONS).stdin(OwnedFd::from(far.try_clone()?)).stdout(OwnedFd::from(far));
            Ok(Self { child: command.stderr(Stdio::piped()).spawn()?, stream: BufReader::new(near), timeout })
        });
        // The command holds the client's end of the socket open.
        drop(command);
        let mut session = spawned.map_err(|error| format!("cannot run the program mariadb: {error}"))?;
        session.run(DEFAULTS)?;
        Ok(session)
    }

    /// Makes the running client log out, and log in on a new connection. Starting a client costs far more than a login.
    pub(super) fn log_in_again(mut self) -> Result<Self, Error> {
        self.run(&format!("connect;\n{DEFAULTS}"))?;
        Ok(self)
    }

    /// Whether the client's program or one of its libraries has been replaced or removed since it started.
    pub(super) fn is_outdated(&self) -> bool {
        hastmon_part::server::hazards::replaced_file_of(&self.child.id().to_string()).is_some()
    }

    /// Runs statements, of which at most one returns rows.
    pub(super) fn rows(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        let text = self.exchange(sql).map_err(|error| self.end(&error))?;
        let mut lines = text.lines().map(|line| line.split('\t').map(unescape));
        let names: Vec<String> = lines.next().into_iter().flatten().collect();
        Ok(lines.map(|values| Row(names.iter().cloned().zip(values).collect())).collect())
    }

    pub(super) fn run(&mut self, sql: &str) -> Result<(), Error> {
        self.rows(sql).map(drop)
    }

    /// The first row, or an empty one.
    pub(super) fn row(&mut self, sql: &str) -> Result<Row, Error> {
        Ok(self.rows(sql)?.into_iter().next().unwrap_or_default())
    }

    /// The values of a query with one column.
    pub(super) fn column(&mut self, sql: &str) -> Result<Vec<String>, Error> {
        Ok(self.rows(sql)?.into_iter().flat_map(|row| row.0.into_values()).collect())
    }

    /// The result of `SHOW STATUS` or `SHOW VARIABLES`.
    pub(super) fn variables(&mut self, sql: &str) -> Result<Row, Error> {
        let pair = |row: &Row| (row.text("Variable_name").to_owned(), row.text("Value").to_owned());
        Ok(Row(self.rows(sql)?.iter().map(pair).collect()))
    }

    /// Whether this session may have the one connection that the server reserves for administrators. It must not stay open.
    pub(super) fn is_beyond_limit(&mut self) -> Result<bool, Error> {
        let query = "SHOW GLOBAL STATUS WHERE Variable_name = 'Threads_connected' AND Value > @@max_connections";
        Ok(!self.rows(query)?.is_empty())
    }

    /// Ends another session, which may have ended already.
    pub(super) fn kill(&mut self, id: u64) -> Result<(), Error> {
        self.fails_with(NO_SUCH_SESSION, &format!("KILL {id}")).map(drop)
    }

    /// Runs one statement without rows. Returns whether it has failed with this error, which leaves the session open.
    pub(super) fn fails_with(&mut self, code: u16, sql: &str) -> Result<bool, Error> {
        Ok(self.row(&format!("{}; SELECT @has_failed AS has_failed", tolerating(code, sql)))?.is_on("has_failed"))
    }

    fn exchange(&mut self, sql: &str) -> io::Result<String> {
        let socket = self.stream.get_mut();
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        socket.write_all(format!("{sql};\nSELECT 'hastmon', 'end';\n").as_bytes())?;
        let (mut answer, header_and_row) = (Vec::new(), END.repeat(2));
        while self.stream.read_until(b'\n', &mut answer)? > 0 {
            if let Some(rows) = answer.strip_suffix(header_and_row.as_bytes()) {
                return Ok(String::from_utf8_lossy(rows).into_owned());
            }
        }
        Err(ErrorKind::UnexpectedEof.into())
    }

    fn end(&mut self, error: &io::Error) -> Error {
        let _ = self.child.kill();
        if error.kind() == ErrorKind::WouldBlock {
            return format!("the server has not answered for {:.0?}", self.timeout).into();
        }
        let mut output = Vec::new();
        if let Some(errors) = &mut self.child.stderr {
            let _ = errors.read_to_end(&mut output);
        }
        Error::parse(&String::from_utf8_lossy(&output))
    }
}

impl Drop for Session {
    /// The client logs out at the end of its input. The server would log a warning about one that is killed.
    fn drop(&mut self) {
        let _ = self.stream.get_ref().shutdown(std::net::Shutdown::Write);
        let _ = self.child.wait();
    }
}

fn unescape(value: &str) -> String {
    let pieces = value.split(r"\\").map(|piece| piece.replace(r"\t", "\t").replace(r"\n", "\n"));
    pieces.collect::<Vec<_>>().join(r"\")
}

/// A statement that runs `sql`, and sets `@has_failed` in place of this error.
pub(super) fn tolerating(code: u16, sql: &str) -> String {
    let block = format!(
        "BEGIN NOT ATOMIC DECLARE EXIT HANDLER FOR {code} SET @has_failed = 1; SET @has_failed = 0; EXECUTE IMMEDIATE {}; END",
        quote(sql)
    );
    format!("EXECUTE IMMEDIATE {}", quote(&block))
}

/// A string literal.
pub(super) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n"))
}

pub(super) fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_before_tls_is_an_answer_of_the_server() {
        let error = Error::parse(
            "ERROR 2002 (HY000): Received error packet before completion of TLS handshake. \
             The authenticity of the following error cannot be verified: 1040 - Too many connections\n",
        );
        assert_eq!((error.code, error.text.as_str()), (TOO_MANY_CONNECTIONS, "Too many connections"));
        assert!(!Error::parse("ERROR 2002 (HY000): Can't connect to server on '192.0.2.1' (115)").is_answer());
    }
}
