//! Subscribes to changes of this host's links and addresses.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};

use super::netlink::{MAX_DATAGRAM_LEN, NEW_ADDRESS, messages};

/// The netlink multicast groups for links and for the addresses of each family.
const LINKS: u32 = 0x1;
const ADDRESSES_V4: u32 = 0x10;
const ADDRESSES_V6: u32 = 0x100;

/// A socket that becomes readable when a link, or an address of the family of `ip`, changes.
pub(in super::super) fn changes(ip: IpAddr) -> io::Result<OwnedFd> {
    subscribe(LINKS | if ip.is_ipv4() { ADDRESSES_V4 } else { ADDRESSES_V6 })
}

/// A socket that becomes readable when a link changes.
pub(in super::super) fn changes_of_links() -> io::Result<OwnedFd> {
    subscribe(LINKS)
}

fn subscribe(groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(rustix::net::AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Drains the socket and returns whether any change may affect this address. New other addresses are ignored, because a
/// failover adds hundreds.
pub(in super::super) fn may_concern(socket: &OwnedFd, ip: IpAddr) -> bool {
    let octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    let mut concerns = false;
    loop {
        match recv(socket, buffer.as_mut_slice(), RecvFlags::empty()) {
            Ok((length, _)) => {
                let is_others = |message: &(u16, &[u8])| {
                    message.0 == NEW_ADDRESS && !message.1.windows(octets.len()).any(|part| part == octets)
                };
                concerns |= !messages(buffer.get(..length).unwrap_or_default()).iter().all(is_others);
            }
            Err(Errno::AGAIN) => return concerns,
            Err(Errno::INTR) => {}
            // The socket buffer overflowed, so changes were lost.
            Err(Errno::NOBUFS) => concerns = true,
            Err(_) => return true,
        }
    }
}
