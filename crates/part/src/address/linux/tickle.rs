//! Sends empty TCP acknowledgements through a raw socket. Such a *tickle* makes a client find out that its connection
//! is gone.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::time::Duration;

use hastmon_sys::program::sleep;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, bind, ipproto, sendto, socket_with};

/// At most 50,000 packets per second, so that neither they nor the answers crowd out heartbeats.
const BURST: usize = 100;
const BURST_PAUSE: Duration = Duration::from_millis(2);

/// The sequence and acknowledgement numbers. A NAT gateway forwards only a packet whose numbers are not ahead of the
/// connection's, and one of two numbers that are 2^31 apart is always behind.
const NUMBERS: [[u32; 2]; 4] = [[0, 0], [0, 1 << 31], [1 << 31, 0], [1 << 31, 1 << 31]];

/// Sends packets from `address` for each pair of a local port and a client.
pub(in crate::address) fn send(
    address: IpAddr,
    connections: impl Iterator<Item = (u16, SocketAddr)> + Clone,
) -> io::Result<()> {
    let mut socket = open(address)?;
    let all = NUMBERS.into_iter().flat_map(|numbers| connections.clone().map(move |connection| (numbers, connection)));
    for (count, (numbers, (port, client))) in (1..).zip(all) {
        let (packet, to) = (segment(SocketAddr::new(address, port), client, numbers), SocketAddr::new(client.ip(), 0));
        // Packets for a host that is down fill the socket's buffer. Any other error concerns only this client.
        if let Err(Errno::AGAIN | Errno::NOBUFS) = sendto(&socket, &packet, SendFlags::DONTWAIT, &to) {
            socket = open(address)?;
            let _ = sendto(&socket, &packet, SendFlags::DONTWAIT, &to);
        }
        if count % BURST == 0 {
            sleep(BURST_PAUSE);
        }
    }
    Ok(())
}

fn open(address: IpAddr) -> io::Result<OwnedFd> {
    let local = match address {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            let mut links = super::links(address)?.into_iter();
            let link = links.find(|link| link.addresses.iter().any(|assigned| assigned.ip == address));
            SocketAddrV6::new(ip, 0, 0, link.ok_or(Errno::ADDRNOTAVAIL)?.index).into()
        }
        _ => SocketAddr::new(address, 0),
    };
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::TCP))?;
    bind(&socket, &local)?;
    Ok(socket)
}

/// A TCP header with only the ACK flag.
fn segment(from: SocketAddr, to: SocketAddr, numbers: [u32; 2]) -> Vec<u8> {
    const OFFSET_AND_ACK: u16 = 0x5010;
    const WINDOW: u16 = 1024;
    /// The protocol number and the length, which complete the pseudo-header of both IP versions.
    const PSEUDO_HEADER: [u16; 2] = [6, 20];
    let [sequence, acknowledged] = numbers.map(|number| u16::try_from(number >> 16).unwrap_or_default());
    let header = |checksum| [from.port(), to.port(), sequence, 0, acknowledged, 0, OFFSET_AND_ACK, WINDOW, checksum, 0];
    let addresses = [from.ip(), to.ip()].into_iter().flat_map(|ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_compatible().segments(),
        IpAddr::V6(ip) => ip.segments(),
    });
    let sum = addresses.chain(PSEUDO_HEADER).chain(header(0)).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    header(!sum).into_iter().flat_map(u16::to_be_bytes).collect()
}
