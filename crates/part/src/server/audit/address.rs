//! Tests whether a server is reached at an address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use hastmon_replica::{Check, FailedCheck, Remedy};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with, sockopt};

use super::rota::{TRY_TIMEOUT, Tried};
use crate::address::connections::listeners;
use crate::server::listening::NonlocalBind;

/// How much of TCP's handshake a test completes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Handshake {
    /// The server accepts the connection.
    Whole,
    /// On Linux, the last ACK is delayed, and closing the socket at once sends a reset instead. The server then accepts
    /// no connection, so it neither forks nor logs.
    Half,
}

/// Opens a non-blocking connection.
pub(super) fn dial(
    from: Option<IpAddr>,
    to: SocketAddr,
    handshake: Handshake,
    limit: Duration,
) -> Result<OwnedFd, Errno> {
    let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if handshake == Handshake::Half {
        // A kernel without these options completes the handshake.
        #[cfg(target_os = "linux")]
        let _ = sockopt::set_tcp_quickack(&socket, false)
            .and_then(|()| sockopt::set_socket_linger(&socket, Some(Duration::ZERO)));
    }
    from.map_or(Ok(()), |from| bind(&socket, &SocketAddr::new(from, 0)))?;
    match connect(&socket, &to) {
        Err(Errno::INPROGRESS) => {}
        result => result?,
    }
    let limit = Timespec::try_from(limit).unwrap_or_default();
    if retry_on_intr(|| poll(&mut [PollFd::new(&socket, PollFlags::OUT)], Some(&limit)))? == 0 {
        return Err(Errno::TIMEDOUT);
    }
    sockopt::socket_error(&socket)?.map(|()| socket)
}

/// Connects from the address to itself, so that one access rule admits the test on every node. `None` if this host does
/// not have the address. The clients of the servers use no call that is specific to Unix sockets.
pub fn connect_through(address: IpAddr, port: u16, handshake: Handshake) -> io::Result<Option<UnixStream>> {
    match dial(Some(address), SocketAddr::new(address, port), handshake, TRY_TIMEOUT) {
        Ok(socket) => Ok(Some(socket.into())),
        // With ip_nonlocal_bind, only the connection shows that the address is missing.
        Err(Errno::ADDRNOTAVAIL | Errno::NETUNREACH) => Ok(None),
        Err(Errno::TIMEDOUT) => Err(io::ErrorKind::TimedOut.into()),
        Err(error) => Err(error.into()),
    }
}

/// Tries an address as a client would. `log_in` gets the connection, and returns `None` if it is too early for a login.
pub fn try_address(
    (address, port, handshake): (&str, u16, Handshake),
    log_in: impl FnOnce(UnixStream) -> Option<Result<(), String>>,
) -> Tried {
    let Ok(parsed) = address.parse() else { return Tried::Done(Vec::new()) };
    let result = match connect_through(parsed, port, handshake) {
        Ok(stream) => stream.and_then(log_in),
        Err(error) => Some(Err(format!("{error}; check the firewall"))),
    };
    let Some(result) = result else { return Tried::TooEarly };
    let finding = |why| FailedCheck::new(Check::Address, address, format!("at {address}, port {port}: {why}"));
    Tried::Done(result.err().map(finding).into_iter().collect())
}

/// The addresses at which no socket would accept connections to `port`, if this host had them. Only Linux tells.
pub fn not_listening(addresses: &[IpAddr], port: u16) -> impl Iterator<Item = IpAddr> {
    let found = if addresses.is_empty() { None } else { listeners(port).ok() };
    addresses.iter().copied().filter(move |address| {
        // The servers listen separately for each family.
        let serves = |own: IpAddr| own == *address || (own.is_unspecified() && own.is_ipv4() == address.is_ipv4());
        found.as_ref().is_some_and(|all| !all.iter().any(|listener| serves(listener.address)))
    })
}

/// The finding for an address on which the server does not listen, usually because it was added after the server's start.
pub fn unheard_address(address: IpAddr, resource: &str) -> FailedCheck {
    let restart = Some(format!("hastmonctl apply --restart {resource}"));
    let (cause, advice) = match NonlocalBind::read_only_setting(address) {
        Some(setting) => {
            (format!(", because {setting} is read-only here"), "Set it to 1 from outside the container, and run:")
        }
        None => (" until the server restarts".to_owned(), "Run on any node:"),
    };
    let failed = FailedCheck::new(Check::Address, address.to_string(), format!("nothing listens on {address}{cause}"));
    FailedCheck { remedies: vec![Remedy::Advice(advice.into(), restart)], ..failed }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use hastmon_testing::apart::{is_isolated, run};

    use super::*;

    #[test]
    fn only_the_address_of_a_listener_is_served() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let [served, other] = ["127.0.0.2", "127.0.0.3"].map(|text| text.parse().unwrap());
        assert_eq!(Vec::from_iter(not_listening(&[served, other], port)), [other]);
        for handshake in [Handshake::Whole, Handshake::Half] {
            assert!(connect_through(served, port, handshake).unwrap().is_some());
            assert_eq!(connect_through(other, port, handshake).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        }
    }

    #[test]
    fn restart_alone_is_not_advised_where_it_cannot_add_the_address() {
        if !is_isolated(&["--mount", "--net"]) {
            return;
        }
        let text = || unheard_address([192, 0, 2, 10].into(), "db").finding("a", false).explanation();
        assert!(
            text().contains("until the server restarts. Run on any node: hastmonctl apply --restart db"),
            "{}",
            text()
        );
        assert!(run("mount", &["--bind", "-o", "ro", "/proc/sys", "/proc/sys"]));
        assert!(text().contains("net.ipv4.ip_nonlocal_bind is read-only here. Set it to 1"), "{}", text());
    }

    #[test]
    fn half_handshake_gives_the_server_nothing_to_accept() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let server = listener.local_addr().unwrap();
        let waiting_after = |handshake| {
            (0..20).for_each(|_| drop(connect_through(server.ip(), server.port(), handshake).unwrap()));
            listeners(server.port()).unwrap().iter().map(|listener| listener.waiting).sum::<u32>()
        };
        // The delayed ACK is sent if this thread pauses for 40 ms at the wrong moment.
        assert!(waiting_after(Handshake::Half) < 10);
        assert!(waiting_after(Handshake::Whole) >= 19);
    }
}
