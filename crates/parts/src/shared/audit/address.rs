//! Tests whether the local server is reached at the resource's floating addresses.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use super::rota::TRY_TIMEOUT;

/// The state of a listening socket in the kernel's table.
const LISTEN: &str = "0A";

/// Connects from the address to itself, so that one access rule admits the test on every node. `None` if this host does
/// not have the address. The clients of the servers use no call that is specific to Unix sockets.
pub(crate) fn connect_through(address: IpAddr, port: u16) -> io::Result<Option<UnixStream>> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket(family, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    set_socket_timeout(&socket, Timeout::Send, Some(TRY_TIMEOUT))?;
    match bind(&socket, &SocketAddr::new(address, 0)).and_then(|()| connect(&socket, &SocketAddr::new(address, port))) {
        Ok(()) => {}
        // With ip_nonlocal_bind, only the connection shows that the address is missing.
        Err(Errno::ADDRNOTAVAIL | Errno::NETUNREACH) => return Ok(None),
        Err(Errno::INPROGRESS) => return Err(io::ErrorKind::TimedOut.into()),
        Err(error) => return Err(error.into()),
    }
    let stream = UnixStream::from(socket);
    stream.set_nonblocking(true).map(|()| Some(stream))
}

/// The addresses at which no socket would accept connections to `port`, if this host had them. Only Linux tells.
pub(crate) fn not_listening(addresses: &[IpAddr], port: u16) -> impl Iterator<Item = IpAddr> {
    let listeners = |table| {
        let lines = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok).skip(1);
        // Listening sockets come first, which spares reading all connections.
        let all = lines.map_while(|line| parse_listener(&line));
        Some(all.filter(|it| it.port() == port).map(|it| it.ip()).collect::<Vec<_>>())
    };
    let tables = [("/proc/net/tcp", true), ("/proc/net/tcp6", false)].map(|(table, is_ipv4)| {
        addresses.iter().any(|address| address.is_ipv4() == is_ipv4).then(|| listeners(table)).flatten()
    });
    // Both servers listen separately for each family.
    addresses.iter().copied().filter(move |address| {
        let [ipv4, ipv6] = &tables;
        let found = if address.is_ipv4() { ipv4 } else { ipv6 };
        found.as_ref().is_some_and(|all| !all.iter().any(|it| it.is_unspecified() || it == address))
    })
}

/// The address in a line of the table. It consists of 32-bit words in the host's byte order.
fn parse_listener(line: &str) -> Option<SocketAddr> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTEN, ..] = fields[..] else { return None };
    let (address, port) = local.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_address_of_a_listener_is_served() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let [served, other] = ["127.0.0.2", "127.0.0.3"].map(|text| text.parse().unwrap());
        assert_eq!(Vec::from_iter(not_listening(&[served, other], port)), [other]);
        assert!(connect_through(served, port).unwrap().is_some());
        assert_eq!(connect_through(other, port).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
