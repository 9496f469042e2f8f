//! The demo service, which answers every connection with one line and needs nothing else.
//!
//! - `serve PORT NAME`: listens on 127.0.0.1:PORT and sends NAME to each client
//! - `ask PORT`: prints the service's reply, and exits with 1 if there is none
//! - `clock`: prints the milliseconds of a monotonic clock, for scripts that measure time

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The timeout of one request. A reply from this host comes at once or never.
const TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum length of the one-line greeting.
const MAX_GREETING: u64 = 200;

fn serve(port: u16, name: &str) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    let greeting = format!("{name}\n");
    for client in listener.incoming() {
        // A client that disconnects is no reason to stop the service.
        let _ = client.and_then(|mut client| client.write_all(greeting.as_bytes()));
    }
    Ok(())
}

fn ask(port: u16) -> io::Result<String> {
    let service = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let stream = TcpStream::connect_timeout(&service, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut greeting = String::new();
    stream.take(MAX_GREETING).read_to_string(&mut greeting)?;
    if greeting.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(greeting)
}

fn clock_ms() -> String {
    let now = clock_gettime(ClockId::Monotonic);
    format!("{}\n", now.tv_sec.saturating_mul(1000).saturating_add(now.tv_nsec / 1_000_000))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let port = args.get(1).and_then(|word| word.parse().ok()).unwrap_or(0);
    let answer = match args.as_slice() {
        ["serve", _, name] => serve(port, name).map(|()| String::new()),
        ["ask", _] => ask(port),
        ["clock"] => Ok(clock_ms()),
        _ => Err(io::Error::other("usage: serve PORT NAME | ask PORT | clock")),
    };
    match answer {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
