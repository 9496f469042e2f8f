//! Minimal clients for PostgreSQL, Redis and HTTP, so that no request has to start a program.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use socket2::{SockAddr, Socket, Type};

use crate::cluster::machine::Machine;
use crate::cluster::settings::variable;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
pub const REDIS_SOCKET: &str = "/run/redis/socket";

/// The database that has the clients' table.
pub fn client_database() -> &'static str {
    if variable("HASTMON_SOAK_DROP_POSTGRES") == Some(1) { "app" } else { "postgres" }
}

pub fn tcp(address: Ipv4Addr, port: u16) -> SockAddr {
    SocketAddrV4::new(address, port).into()
}

/// A connection on which each read waits for at most `timeout`.
fn connect(to: &SockAddr, timeout: Duration) -> io::Result<BufReader<Socket>> {
    let socket = Socket::new(to.domain(), Type::STREAM, None)?;
    socket.connect_timeout(to, CONNECT_TIMEOUT)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(BufReader::new(socket))
}

fn read_line(stream: &mut BufReader<Socket>) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    Ok(line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
}

/// A session without a password.
pub struct Postgresql(BufReader<Socket>);

impl Postgresql {
    pub fn open(to: &SockAddr, user: &str, database: &str, timeout: Duration) -> io::Result<Self> {
        let mut session = Self(connect(to, timeout)?);
        session.exchange("", &format!("\0\x03\0\0user\0{user}\0database\0{database}\0"))?;
        Ok(session)
    }

    /// Connects to the socket of a host's server, which needs no network.
    pub fn on(machine: &Machine, timeout: Duration) -> io::Result<Self> {
        let socket = SockAddr::unix(machine.path("/run/postgresql/.s.PGSQL.5432"))?;
        Self::open(&socket, "postgres", client_database(), timeout)
    }

    /// Returns the rows, with `|` between their columns. A warning, such as that of a cancelled wait, is an error.
    pub fn query(&mut self, sql: &str) -> io::Result<Vec<String>> {
        self.exchange("Q", sql)
    }

    fn exchange(&mut self, tag: &str, body: &str) -> io::Result<Vec<String>> {
        let length = u32::try_from(body.len() + 5).unwrap().to_be_bytes();
        self.0.get_mut().write_all(&[tag.as_bytes(), &length, body.as_bytes(), b"\0"].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let mut body = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap() - 4];
            self.0.read_exact(&mut body)?;
            match tag {
                b'Z' => return Ok(rows),
                b'D' => rows.push(columns(&body[2..]).join("|")),
                b'E' | b'N' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
                _ => {}
            }
        }
    }
}

fn columns(mut row: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    while let Some((length, rest)) = row.split_first_chunk() {
        // A null value has the length -1.
        let (value, rest) = rest.split_at(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0));
        all.push(String::from_utf8_lossy(value).into_owned());
        row = rest;
    }
    all
}

pub struct Redis(BufReader<Socket>);

impl Redis {
    pub fn open(to: &SockAddr, timeout: Duration) -> io::Result<Self> {
        connect(to, timeout).map(Self)
    }

    /// Connects to the socket of a host's server, which needs no network.
    pub fn on(machine: &Machine, timeout: Duration) -> io::Result<Self> {
        Self::open(&SockAddr::unix(machine.path(REDIS_SOCKET))?, timeout)
    }

    /// Runs a command that returns a status, a number, or a list of one-line strings. Returns that list.
    pub fn call(&mut self, command: &str) -> io::Result<Vec<String>> {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        let reply = read_line(&mut self.0)?;
        match reply.split_at_checked(1) {
            Some(("+" | ":", _)) => Ok(Vec::new()),
            Some(("*", count)) => {
                let item = |_| read_line(&mut self.0).and_then(|_length| read_line(&mut self.0));
                (0..count.parse::<usize>().unwrap()).map(item).collect()
            }
            _ => Err(io::Error::other(reply)),
        }
    }

    /// One field of `INFO server`. The session is of no use afterwards.
    pub fn info(mut self, field: &str) -> io::Result<String> {
        self.0.get_mut().write_all(b"INFO server\r\nQUIT\r\n")?;
        loop {
            if let Some((_, value)) = read_line(&mut self.0)?.split_once(':').filter(|(name, _)| *name == field) {
                return Ok(value.to_owned());
            }
        }
    }
}

/// Succeeds if a host has the address, which it shows by refusing a connection to an unused port.
pub fn reach(address: Ipv4Addr) -> io::Result<()> {
    match connect(&tcp(address, 1), CONNECT_TIMEOUT) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => Err(error),
        _ => Ok(()),
    }
}

/// Requests a page, and succeeds if its status is 200.
pub fn get_page(to: &SockAddr, timeout: Duration) -> io::Result<()> {
    let mut stream = connect(to, timeout)?;
    stream.get_mut().write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let status = read_line(&mut stream)?;
    if status.contains(" 200 ") { Ok(()) } else { Err(io::Error::other(status)) }
}
