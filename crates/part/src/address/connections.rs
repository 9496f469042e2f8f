//! The TCP connections of floating addresses: listed on the node that has an address, and reset by the next one.
//!
//! A client that waits for an answer sends nothing, so it never learns that the server is gone. The new holder therefore
//! sends it a "tickle": an empty ACK with wrong sequence numbers. The client answers with the right ones, and the
//! holder's kernel resets the connection, which it does not know. A tickle does not harm a live connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

#[cfg(target_os = "linux")]
pub use super::linux::sockets::counters;
#[cfg(target_os = "linux")]
use super::linux::{
    sockets::{close_connections, visit, visit_listeners},
    tickle::send,
};

/// The connections of one address, as nodes exchange them. Each is the local port, the client's port and the client's
/// address, in network byte order.
pub type ConnectionList = Vec<u8>;

/// An address of clients, and the place on this host at which their connections arrive.
#[derive(Clone, Debug)]
pub struct Tracked {
    /// The address that clients connect to.
    pub address: IpAddr,
    /// The same address, or the host's own ones if a provider translates it.
    pub local: Vec<IpAddr>,
    /// The local ports. An empty list stands for all.
    pub ports: Vec<u16>,
}

/// Lists at most `limit` connections of these addresses. Also returns how many there are.
///
/// # Errors
/// Fails if the kernel does not list its sockets.
pub fn list(tracked: &[Tracked], limit: usize) -> io::Result<(BTreeMap<IpAddr, ConnectionList>, usize)> {
    let mut lists: BTreeMap<_, _> = tracked.iter().map(|it| (it.address, Vec::new())).collect();
    let mut by_local = BTreeMap::<IpAddr, Vec<&Tracked>>::new();
    for it in tracked {
        it.local.iter().for_each(|ip| by_local.entry(*ip).or_default().push(it));
    }
    let mut count = 0;
    visit(&mut |local, client| {
        // A client on this host is lost together with the server.
        let Some(candidates) = by_local.get(&local.ip()).filter(|_| client.ip() != local.ip()) else { return };
        let found = candidates.iter().find(|it| it.ports.is_empty() || it.ports.contains(&local.port()));
        let Some(list) = found.and_then(|it| lists.get_mut(&it.address)) else { return };
        count += 1;
        if count <= limit {
            push(list, local.port(), client);
        }
    })?;
    Ok((lists, count))
}

/// A listening TCP socket.
pub struct Listener {
    /// The address to which it is bound.
    pub address: IpAddr,
    /// The number of connections that its process has yet to accept.
    pub waiting: u32,
}

/// This host's listeners on a port. Fails if the kernel does not list its sockets.
pub fn listeners(port: u16) -> io::Result<Vec<Listener>> {
    let mut all = Vec::new();
    visit_listeners(&mut |local, waiting| {
        all.extend((local.port() == port).then(|| Listener { address: local.ip(), waiting }));
    })?;
    Ok(all)
}

/// Sends a tickle for each connection. The address must be on this host.
///
/// # Errors
/// Fails if no raw socket can be opened for the address.
pub fn wake(address: IpAddr, list: &[u8]) -> io::Result<()> {
    send(address, entries(address, list))
}

/// Resets this host's connections that `is_chosen` selects by their local and remote ends. Returns their number.
///
/// # Errors
/// Fails if the kernel cannot close the sockets of other processes.
pub fn reset(is_chosen: &mut dyn FnMut(SocketAddr, SocketAddr) -> bool) -> io::Result<usize> {
    close_connections(is_chosen)
}

/// Whether this host has the server's end of a connection between these ports. The addresses may be translated.
#[must_use]
pub fn is_accepted_here(server_port: u16, client_port: u16) -> bool {
    let mut is_found = false;
    let listed = visit(&mut |local, client| is_found |= (local.port(), client.port()) == (server_port, client_port));
    listed.is_ok() && is_found
}

/// The addresses of each interface that have the IP version of `like`.
#[must_use]
pub fn interface_addresses(like: IpAddr) -> Vec<Vec<IpAddr>> {
    let links = super::system::links(like).unwrap_or_default();
    links.iter().map(|link| link.addresses.iter().map(|assigned| assigned.ip).collect()).collect()
}

/// The IPv4 addresses of the interfaces whose names `is_wanted` selects.
pub(crate) fn addresses_of(is_wanted: fn(&str) -> bool) -> Vec<IpAddr> {
    let links = super::system::links(Ipv4Addr::UNSPECIFIED.into()).unwrap_or_default();
    links.iter().filter(|link| is_wanted(&link.name)).flat_map(|link| &link.addresses).map(|it| it.ip).collect()
}

/// The user who has opened the local IPv4 connection `from` one address `to` another.
#[cfg(target_os = "linux")]
pub fn owner(from: SocketAddr, to: SocketAddr) -> io::Result<u32> {
    /// The column with the user, counted from the one after the addresses.
    const USER_COLUMN: usize = 4;
    let (SocketAddr::V4(from), SocketAddr::V4(to)) = (from, to) else { return Err(io::ErrorKind::Unsupported.into()) };
    let [from, to] = [from, to].map(|end| format!("{:08X}:{:04X}", u32::from_ne_bytes(end.ip().octets()), end.port()));
    let table = std::fs::read_to_string("/proc/thread-self/net/tcp")?;
    let (_, columns) = table.split_once(&format!(": {from} {to} ")).ok_or(io::ErrorKind::NotFound)?;
    columns.split_whitespace().nth(USER_COLUMN).unwrap_or_default().parse().map_err(io::Error::other)
}

/// The number of bytes for each connection of an address.
#[must_use]
pub const fn entry_len(address: IpAddr) -> usize {
    if address.is_ipv4() { 8 } else { 20 }
}

fn push(list: &mut ConnectionList, port: u16, client: SocketAddr) {
    list.extend_from_slice([port.to_be_bytes(), client.port().to_be_bytes()].as_flattened());
    match client.ip() {
        IpAddr::V4(ip) => list.extend_from_slice(&ip.octets()),
        IpAddr::V6(ip) => list.extend_from_slice(&ip.octets()),
    }
}

fn entries(address: IpAddr, list: &[u8]) -> impl Iterator<Item = (u16, SocketAddr)> + Clone {
    list.chunks_exact(entry_len(address)).filter_map(|entry| {
        let (&[a, b, c, d], ip) = entry.split_first_chunk()?;
        Some((u16::from_be_bytes([a, b]), SocketAddr::new(super::ip_from(ip)?, u16::from_be_bytes([c, d]))))
    })
}

#[cfg(not(target_os = "linux"))]
fn visit(_: &mut dyn FnMut(SocketAddr, SocketAddr)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn visit_listeners(_: &mut dyn FnMut(SocketAddr, u32)) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Only Linux counts its connections here.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub const fn counters() -> Option<Vec<String>> {
    None
}

#[cfg(not(target_os = "linux"))]
fn send(_: IpAddr, _: impl Iterator<Item = (u16, SocketAddr)>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(target_os = "linux"))]
fn close_connections(_: &mut dyn FnMut(SocketAddr, SocketAddr) -> bool) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_a_fixed_format_and_a_partial_entry_is_ignored() {
        let (client, mut list) = (SocketAddr::from(([192, 0, 2, 7], 258)), Vec::new());
        push(&mut list, 80, client);
        assert_eq!(list, [0, 80, 1, 2, 192, 0, 2, 7]);
        list.push(0);
        assert_eq!(entries(client.ip(), &list).collect::<Vec<_>>(), [(80, client)]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn connections_beyond_the_limit_are_only_counted() {
        let listener = std::net::TcpListener::bind("127.251.252.253:0").unwrap();
        let server = listener.local_addr().unwrap();
        let before = counters();
        let _open = [(); 3].map(|()| (std::net::TcpStream::connect(server).unwrap(), listener.accept().unwrap()));
        assert!(before.is_none() || before != counters(), "the daemon would keep its old list");
        let tracked = Tracked { address: server.ip(), local: vec![server.ip()], ports: Vec::new() };
        let (lists, count) = list(&[tracked], 2).unwrap();
        let ports: Vec<_> = entries(server.ip(), &lists[&server.ip()]).map(|(port, _)| port).collect();
        assert_eq!((ports, count), (vec![server.port(); 2], 3));
    }
}
