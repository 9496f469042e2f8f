//! Hears of changes to links and addresses of this host.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};

use super::netlink::{LONGEST_ANSWER, NEW_ADDRESS, messages};

/// Links, and the addresses of each family, as groups of that socket.
const LINKS: u32 = 0x1;
const ADDRESSES_V4: u32 = 0x10;
const ADDRESSES_V6: u32 = 0x100;

/// A socket that becomes readable at each change.
pub(in super::super) fn changes(ip: IpAddr) -> io::Result<OwnedFd> {
    hear(LINKS | if ip.is_ipv4() { ADDRESSES_V4 } else { ADDRESSES_V6 })
}

/// The same for links alone.
pub(in super::super) fn changes_of_links() -> io::Result<OwnedFd> {
    hear(LINKS)
}

fn hear(groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(rustix::net::AddressFamily::NETLINK, SocketType::RAW, flags, None)?;
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Reads all that has changed: whether it may concern this address. A failover brings hundreds of new ones, which do not.
pub(in super::super) fn may_concern(socket: &OwnedFd, ip: IpAddr) -> bool {
    let octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let mut buffer = vec![0; LONGEST_ANSWER];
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
            // There was more than it has room for.
            Err(Errno::NOBUFS) => concerns = true,
            Err(_) => return true,
        }
    }
}
