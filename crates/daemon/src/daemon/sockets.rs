//! Opens the daemon's listening sockets, at startup and, when their addresses change, beside those in use.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Address, Config, Host};
use hastmon_core::transport::dns_cache::DnsCache;
use hastmon_host::net::{is_of_family, limit_segments};
use hastmon_host::os::{sysexits, thread};
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_reuseport};
use tokio::net::{TcpListener, TcpSocket};

use super::control_socket::{ControlError, ControlSocket};

/// The listen backlog, the same as the usual default.
pub(super) const BACKLOG: u32 = 1024;
/// A working name service replies within this time.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// The daemon's listening sockets.
#[derive(Clone, Debug)]
pub(super) struct Sockets {
    pub(super) network: Rc<TcpListener>,
    pub(super) control: Rc<ControlSocket>,
    /// The socket for metrics, if any.
    pub(super) metrics: Option<Rc<TcpListener>>,
}

/// Why a socket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum SocketError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(
        "Cannot listen on {address}: {source}. Does the address belong to this host, and is the port free? See \
         `listen` in hastmon.conf(5)."
    )]
    Listen { address: String, source: io::Error },
}

impl SocketError {
    /// The daemon's exit code for this error.
    pub(super) const fn exit_code(&self) -> u8 {
        match self {
            Self::Control(error) => error.exit_code(),
            Self::Listen { .. } => sysexits::UNAVAILABLE,
        }
    }
}

/// The candidate addresses for `listen`; the first that can be bound is used. Blocks while it resolves a name.
///
/// # Errors
/// Fails if the name has no address of the requested family.
pub(super) fn listen_addresses(listen: &Address) -> Result<Vec<SocketAddr>, SocketError> {
    let found = match &listen.host {
        // A host may have no IPv6 at all.
        Host::Ip(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => {
            Ok(vec![(Ipv6Addr::UNSPECIFIED, listen.port).into(), (Ipv4Addr::UNSPECIFIED, listen.port).into()])
        }
        Host::Ip(ip) => Ok(vec![SocketAddr::new(*ip, listen.port)]),
        Host::Name(name) => (name.as_str(), listen.port).to_socket_addrs().map(Iterator::collect),
    };
    let none =
        || Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no address of the required family"));
    let found = found.and_then(|mut found: Vec<SocketAddr>| {
        found.retain(|address| is_of_family(listen.family, &address.ip()));
        if found.is_empty() { none() } else { Ok(found) }
    });
    found.map_err(|source| SocketError::Listen { address: listen.to_string(), source })
}

/// Like `listen_addresses`, but for startup, while leases run out. Unless the name service replies at once, the cached
/// address is used if this host still has it.
pub(super) async fn listen_addresses_cached(
    listen: &Address,
    names: &DnsCache,
) -> Result<Vec<SocketAddr>, SocketError> {
    let Host::Name(name) = &listen.host else { return listen_addresses(listen) };
    let is_here = |ip: &&IpAddr| is_of_family(listen.family, ip) && UdpSocket::bind((**ip, 0)).is_ok();
    let Some(known) = names.get(name).unwrap_or_default().iter().find(is_here) else { return listen_addresses(listen) };
    let wanted = listen.clone();
    match tokio::time::timeout(LOOKUP_TIMEOUT, thread::run("look-up", move || listen_addresses(&wanted))).await {
        Ok(Ok(Ok(found))) => Ok(found),
        _ => Ok(vec![SocketAddr::new(*known, listen.port)]),
    }
}

impl Sockets {
    /// Opens the sockets for a configuration. Unchanged sockets in use are reused.
    ///
    /// # Errors
    /// Fails if the control or network socket cannot be opened. The sockets in use are not affected.
    pub(super) fn open(config: &Config, listen: &[SocketAddr], in_use: Option<&Self>) -> Result<Self, SocketError> {
        let control = match in_use {
            Some(in_use) if in_use.control.is_at(&config.control) => Rc::clone(&in_use.control),
            _ => Rc::new(ControlSocket::bind(&config.control)?),
        };
        let network = bind_first(listen, in_use.map(|in_use| &in_use.network));
        let network = network.map_err(|source| SocketError::Listen { address: config.listen.to_string(), source })?;
        let metrics = config.metrics.as_ref().and_then(|address| open_metrics(address, in_use));
        Ok(Self { network, control, metrics })
    }

    /// Returns these sockets with a new control socket if the file of the current one is gone.
    ///
    /// # Errors
    /// Fails if the control socket cannot be created. The sockets in use are not affected.
    pub(super) fn rebind_if_missing(self) -> Result<Option<Self>, ControlError> {
        let control = self.control.rebind_if_missing()?;
        Ok(control.map(|control| Self { control: Rc::new(control), ..self }))
    }

    /// The source address of outgoing connections, if the daemon listens on a specific address.
    pub(super) fn source(&self) -> Option<IpAddr> {
        let ip = self.network.local_addr().ok()?.ip();
        (!ip.is_unspecified()).then_some(ip)
    }
}

/// Opens the metrics socket. A failure is only logged, because a port in use must not keep a resource from running.
fn open_metrics(address: &Address, in_use: Option<&Sockets>) -> Option<Rc<TcpListener>> {
    // The configuration allows no host name here.
    let Host::Ip(ip) = address.host else { return None };
    let wanted = [SocketAddr::new(ip, address.port)];
    bind_first(&wanted, in_use.and_then(|in_use| in_use.metrics.as_ref()))
        .inspect_err(|error| {
            log::error!("no metrics: cannot listen on {address}: {error}; fix that, then run: hastmonctl reload")
        })
        .ok()
}

fn bind_first(addresses: &[SocketAddr], in_use: Option<&Rc<TcpListener>>) -> io::Result<Rc<TcpListener>> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for wanted in addresses {
        if let Some(in_use) = in_use.filter(|in_use| in_use.local_addr().is_ok_and(|address| address == *wanted)) {
            return Ok(Rc::clone(in_use));
        }
        match bind(*wanted, in_use) {
            Ok(listener) => return Ok(Rc::new(listener)),
            // Do not fall back: the next address is only for hosts that lack this address family.
            Err(error) if wanted.ip().is_unspecified() && error.kind() == io::ErrorKind::AddrInUse => {
                return Err(error);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Binds a listener. Its port may be that of the socket in use, with one of the two on all addresses. The kernel allows
/// that while both have `SO_REUSEPORT`, which is cleared afterwards so that no other process can join.
pub(super) fn bind(address: SocketAddr, in_use: Option<&Rc<TcpListener>>) -> io::Result<TcpListener> {
    let share = |yes: bool| in_use.map_or(Ok(()), |in_use| set_socket_reuseport(in_use, yes));
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        // Otherwise FreeBSD, and Linux depending on a sysctl, would not accept IPv4 on `[::]`.
        set_ipv6_v6only(&socket, false)?;
    }
    limit_segments(&socket);
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(in_use.is_some())?;
    share(true)?;
    let listener = socket.bind(address).and_then(|()| socket.listen(BACKLOG));
    share(false)?;
    let listener = listener?;
    set_socket_reuseport(&listener, false)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_address_falls_back_to_ipv4_unless_ipv6_is_required() {
        let tried = |listen: &str| format!("{:?}", listen_addresses(&listen.parse().unwrap()).unwrap());
        assert_eq!(tried("tcp://[::]:7"), "[[::]:7, 0.0.0.0:7]");
        assert_eq!(tried("tcp6://[::]:7"), "[[::]:7]");
    }
}
