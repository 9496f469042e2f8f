//! Lists the TCP connections of this host: its sockets, as ss(8) does, and those that it forwards to containers.
//! Also closes sockets.

use std::fs::read_to_string;
use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use rustix::net::netlink::{NETFILTER, SOCK_DIAG};

use super::super::ip_from;
use super::netlink::exchange;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const TCP: u8 = 6;
/// The states in which a client may still be waiting: `ESTABLISHED`, `FIN_WAIT1`, `CLOSE_WAIT` and `LAST_ACK`.
const OPEN_STATES: u32 = 1 << 1 | 1 << 4 | 1 << 8 | 1 << 9;
/// `LISTEN`, and the states in which a socket can still send: those above, and `SYN_RECV`.
const LISTENING: u32 = 1 << 10;
const UNCLOSED_STATES: u32 = OPEN_STATES | 1 << 3;
/// The size of `inet_diag_sockid`.
const SOCKET_ID_LEN: usize = 48;
const ANY_SOCKET: &[u8] = &[0; SOCKET_ID_LEN];
/// The offset of `idiag_rqueue`. For a listener, it counts the connections that await `accept`.
const QUEUE_OFFSET: usize = 56;

/// `IPCTNL_MSG_CT_GET` of the conntrack subsystem.
const LIST_TRACKED: u16 = 0x101;
const CTA_STATUS: u16 = 3;
/// `IPS_DST_NAT`.
const IS_FORWARDED: u32 = 1 << 5;
/// The path `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP`, `CTA_PROTOINFO_TCP_STATE`.
const TRACKED_STATE: [u16; 3] = [4, 1, 1];
/// Conntrack's states from `ESTABLISHED` to `LAST_ACK`.
const TRACKED_OPEN: std::ops::RangeInclusive<u8> = 3..=6;

/// Calls `found` with the local and the remote end of each connection.
pub(in crate::address) fn visit(found: &mut dyn FnMut(SocketAddr, SocketAddr)) -> io::Result<()> {
    let mut dump = |protocol, kind, request: &[u8], parse: fn(&[u8]) -> Option<(SocketAddr, SocketAddr)>| {
        exchange(Some(protocol), kind, NLM_F_DUMP, request, &mut |_, message| {
            parse(message).into_iter().for_each(|(local, remote)| found(local, remote));
        })
    };
    // An IPv6 socket may have an IPv4 client.
    for family in [AF_INET, AF_INET6] {
        dump(SOCK_DIAG, SOCK_DIAG_BY_FAMILY, &request(family, OPEN_STATES, ANY_SOCKET), socket)?;
    }
    // A request would load conntrack on a host that does not use it.
    if tracks_connections() {
        let request =
            [&[0; 4][..], &8_u16.to_ne_bytes(), &CTA_STATUS.to_ne_bytes(), &IS_FORWARDED.to_be_bytes()].concat();
        // The kernel may lack this interface, and the sockets are useful without it.
        let _ = dump(NETFILTER, LIST_TRACKED, &request, forwarded);
    }
    Ok(())
}

fn tracks_connections() -> bool {
    std::fs::read("/proc/sys/net/netfilter/nf_conntrack_count").is_ok_and(|count| count != b"0\n")
}

/// The kernel's counts of opened and open connections. `None` if they may not cover all that [`visit`] finds.
#[must_use]
pub fn counters() -> Option<Vec<String>> {
    if tracks_connections() {
        return None;
    }
    let text = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = text.lines().filter(|line| line.starts_with("Tcp:")).map(|line| line.split(' '));
    let fields = lines.next()?.zip(lines.next()?);
    let wanted = fields.filter(|(name, _)| ["ActiveOpens", "PassiveOpens", "CurrEstab"].contains(name));
    Some(wanted.map(|(_, value)| value.to_owned()).collect())
}

/// Calls `found` with the address of each listening socket, and the number of connections that it has yet to accept.
pub(in crate::address) fn visit_listeners(found: &mut dyn FnMut(SocketAddr, u32)) -> io::Result<()> {
    // Some kernels lack sock_diag. The tables in /proc are slower to read.
    ask_for_listeners(found).or_else(|_| read_listeners(found))
}

fn read_listeners(found: &mut dyn FnMut(SocketAddr, u32)) -> io::Result<()> {
    // A host without IPv6 has no second table.
    let tables = read_to_string("/proc/net/tcp")? + &read_to_string("/proc/net/tcp6").unwrap_or_default();
    tables.lines().filter_map(listener_in).for_each(|(local, waiting)| found(local, waiting));
    Ok(())
}

/// Reads a line such as `0: 0100007F:1538 00000000:0000 0A 00000000:00000002`. An address has words in the host's order.
fn listener_in(line: &str) -> Option<(SocketAddr, u32)> {
    let fields: Vec<&str> = line.split([' ', ':']).filter(|field| !field.is_empty()).collect();
    let [_, ip, port, _, _, "0A", _, waiting, ..] = fields[..] else { return None };
    let number = |digits: &str| u32::from_str_radix(digits, 16).ok();
    let words = (0..ip.len()).step_by(8).map(|at| Some(number(ip.get(at..at + 8)?)?.to_ne_bytes()));
    let port = u16::from_str_radix(port, 16).ok()?.to_be_bytes();
    end(&words.collect::<Option<Vec<_>>>()?.concat(), &port).zip(number(waiting))
}

fn ask_for_listeners(found: &mut dyn FnMut(SocketAddr, u32)) -> io::Result<()> {
    for family in [AF_INET, AF_INET6] {
        dump_sockets(family, LISTENING, &mut |_, message| {
            let queue = message.get(QUEUE_OFFSET..).and_then(<[u8]>::first_chunk);
            if let (Some((local, _)), Some(queue)) = (socket(message), queue) {
                found(local, u32::from_ne_bytes(*queue));
            }
        })?;
    }
    Ok(())
}

fn request(family: u8, states: u32, id: &[u8]) -> Vec<u8> {
    [&[family, TCP, 0, 0][..], &states.to_ne_bytes(), id].concat()
}

fn dump_sockets(family: u8, states: u32, visit: &mut dyn FnMut(u16, &[u8])) -> io::Result<bool> {
    exchange(Some(SOCK_DIAG), SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, &request(family, states, ANY_SOCKET), visit)
}

/// Closes all TCP sockets with this local port, whoever owns them, and returns their number. Listeners go first.
pub fn close_sockets(port: u16) -> io::Result<usize> {
    let mut has_port = |local: SocketAddr, _: SocketAddr| local.port() == port;
    Ok(close(LISTENING, &mut has_port)? + close(UNCLOSED_STATES, &mut has_port)?)
}

/// Resets the connections that `is_chosen` selects by their local and remote ends, and returns their number.
pub(in crate::address) fn close_connections(
    is_chosen: &mut dyn FnMut(SocketAddr, SocketAddr) -> bool,
) -> io::Result<usize> {
    close(OPEN_STATES, is_chosen)
}

fn close(states: u32, is_chosen: &mut dyn FnMut(SocketAddr, SocketAddr) -> bool) -> io::Result<usize> {
    let mut count = 0;
    for family in [AF_INET, AF_INET6] {
        let mut ids = Vec::new();
        dump_sockets(family, states, &mut |_, message| {
            if socket(message).is_some_and(|(local, remote)| is_chosen(local, remote)) {
                ids.extend(message.get(4..4 + SOCKET_ID_LEN).map(<[u8]>::to_vec));
            }
        })?;
        for id in ids {
            match exchange(Some(SOCK_DIAG), SOCK_DESTROY, NLM_F_ACK, &request(family, states, &id), &mut |_, _| {}) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => count += 1,
            }
        }
    }
    Ok(count)
}

fn end(ip: &[u8], port: &[u8]) -> Option<SocketAddr> {
    Some(SocketAddr::new(ip_from(ip)?.to_canonical(), u16::from_be_bytes(*port.first_chunk()?)))
}

/// Reads an `inet_diag_msg`, which has the ports at offsets 4 and 6, and the addresses at 8 and 24.
fn socket(message: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let length = if *message.first()? == AF_INET { 4 } else { 16 };
    let end_at = |ip: usize, port: usize| end(message.get(ip..ip + length)?, message.get(port..)?);
    end_at(8, 4).zip(end_at(24, 6))
}

/// Reads a conntrack entry. Older kernels ignore the filter of the request.
fn forwarded(message: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    let at = |path: &[u16]| path.iter().try_fold(message.get(4..)?, |bytes, kind| attribute(bytes, *kind));
    let is_forwarded = u32::from_be_bytes(*at(&[CTA_STATUS])?.first_chunk()?) & IS_FORWARDED != 0;
    if !is_forwarded || !TRACKED_OPEN.contains(at(&TRACKED_STATE)?.first()?) {
        return None;
    }
    // The original tuple (1) has addresses (1) and ports (2). Each destination follows its source.
    let (source_ip, source_port): (u16, u16) = (if *message.first()? == AF_INET { 1 } else { 3 }, 2);
    let end_of = |side: u16| end(at(&[1, 1, source_ip + side])?, at(&[1, 2, source_port + side])?);
    end_of(1).zip(end_of(0))
}

/// The value of the netlink attribute of this kind.
fn attribute(mut bytes: &[u8], kind: u16) -> Option<&[u8]> {
    const KIND_MASK: u16 = 0x3fff;
    loop {
        let &[a, b, c, d] = bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        if u16::from_ne_bytes([c, d]) & KIND_MASK == kind {
            return Some(value);
        }
        bytes = bytes.get(length.next_multiple_of(4)..)?;
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listeners_are_found_without_sock_diag() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _client = TcpStream::connect(address).unwrap();
        let mut found = Vec::new();
        read_listeners(&mut |local, waiting| found.extend((local == address).then_some(waiting))).unwrap();
        assert_eq!(found, [1]);
        let any =
            "0: 00000000000000000000000000000000:1538 00000000000000000000000000000000:0000 0A 00000000:00000000 00";
        assert_eq!(listener_in(any), Some(("[::]:5432".parse().unwrap(), 0)));
    }
}
