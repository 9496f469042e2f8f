//! The TCP connections of floating addresses: listed on the node that has an address, and reset by the next one.
//!
//! A client that waits for an answer sends nothing, so it never learns that the server is gone. The new holder therefore
//! sends it a "tickle": an empty ACK with wrong sequence numbers. The client answers with the right ones, and the
//! holder's kernel resets the connection, which it does not know. A tickle does not harm a live connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

#[cfg(target_os = "linux")]
use super::linux::{sockets::visit, tickle::send};

/// The connections of one address, as nodes exchange them. Each is the local port, the client's port and the client's
/// address, in network byte order.
pub type ConnectionList = Vec<u8>;

/// Lists at most `limit` connections of these addresses. Also returns how many there are.
///
/// # Errors
/// Fails if the kernel does not list its sockets.
pub fn list(addresses: &[IpAddr], limit: usize) -> io::Result<(BTreeMap<IpAddr, ConnectionList>, usize)> {
    let mut lists: BTreeMap<_, _> = addresses.iter().map(|address| (*address, Vec::new())).collect();
    let mut count = 0;
    visit(&mut |local, client| {
        // A client on this host is lost together with the server.
        let Some(list) = lists.get_mut(&local.ip()).filter(|_| client.ip() != local.ip()) else { return };
        count += 1;
        if count <= limit {
            push(list, local.port(), client);
        }
    })?;
    Ok((lists, count))
}

/// Sends a tickle for each connection. The address must be on this host.
///
/// # Errors
/// Fails if no raw socket can be opened for the address.
pub fn wake(address: IpAddr, list: &[u8]) -> io::Result<()> {
    send(address, entries(address, list))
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
fn send(_: IpAddr, _: impl Iterator<Item = (u16, SocketAddr)>) -> io::Result<()> {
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
        let _open = [(); 3].map(|()| (std::net::TcpStream::connect(server).unwrap(), listener.accept().unwrap()));
        let (lists, count) = list(&[server.ip()], 2).unwrap();
        let ports: Vec<_> = entries(server.ip(), &lists[&server.ip()]).map(|(port, _)| port).collect();
        assert_eq!((ports, count), (vec![server.port(); 2], 3));
    }
}
