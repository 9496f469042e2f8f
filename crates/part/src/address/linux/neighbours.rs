//! Announces an address to the neighbours on an Ethernet link, and probes for duplicates: with ARP for IPv4, and
//! neighbour discovery for IPv6.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::MsgFlags;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{set_ipv6_multicast_hops, set_ipv6_multicast_loop};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, bind, eth, ipproto, recv, sendto,
    socket_with,
};
use rustix::time::{ClockId, clock_gettime};

use super::super::link::Link;

type Mac = [u8; 6];

/// How long a probe waits for a reply. A neighbour replies within 1 ms, and a busy one is caught by the next probe.
/// Usually there is no reply, so each probe takes this long.
const PROBE_TIMEOUT_NS: i64 = 20_000_000;
/// The receive buffer size. It holds any relevant reply; longer packets are truncated.
const MAX_REPLY_LEN: usize = 256;

const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const FROM_ROUTER: u8 = 0x80;
const OVERRIDE: u8 = 0x20;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Announces the address to all neighbours. Does nothing on a link without neighbours.
pub(in super::super) fn announce(link: &Link, ip: IpAddr) -> io::Result<()> {
    announce_with(&mut None, link, ip)
}

/// Announces several addresses, even if some fail. They share a packet socket, because closing one takes about 10 ms.
pub(in super::super) fn announce_all(all: &[(&Link, IpAddr)]) -> io::Result<()> {
    let mut socket = None;
    let results: Vec<_> = all.iter().map(|(link, ip)| announce_with(&mut socket, link, *ip)).collect();
    results.into_iter().collect()
}

fn announce_with(shared: &mut Option<OwnedFd>, link: &Link, ip: IpAddr) -> io::Result<()> {
    let Some(mac) = mac_of(link) else { return Ok(()) };
    match ip {
        IpAddr::V4(ip) => {
            // Without a protocol, the socket receives nothing and is created at once.
            let socket = shared.take().map_or_else(|| arp_socket(None), Ok)?;
            // Some devices act only on a request, others only on a reply.
            send_frame(&socket, link, &arp(REQUEST, mac, ip, [0; 6], ip))?;
            send_frame(&socket, link, &arp(REPLY, mac, ip, mac, ip))?;
            *shared = Some(socket);
        }
        IpAddr::V6(ip) => {
            // Set the router flag if we forward: neighbours drop their routes through a known router that advertises
            // without it.
            let forwarding = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{}/forwarding", link.name));
            let router = if forwarding.is_ok_and(|value| value.trim() != "0") { FROM_ROUTER } else { 0 };
            let packet = discovery(ADVERTISEMENT, router | OVERRIDE, ip, mac);
            let socket = discovery_socket(link, ip)?;
            sendto(&socket, &packet, SendFlags::empty(), &SocketAddrV6::new(ALL_NODES, 0, 0, link.index))?;
        }
    }
    Ok(())
}

/// The hardware address of another host that answers for the address. A gateway that does so only routes it.
pub(in super::super) fn other_holder(links: &[Link], link: &Link, ip: IpAddr) -> io::Result<Option<String>> {
    // A host answers for an address on all its interfaces.
    let mut ignored: Vec<Mac> = links.iter().filter_map(|link| link.hardware?.addr()).collect();
    let mut found = ask(link, ip, &ignored)?;
    for gateway in gateways(&link.name, ip).into_iter().filter(|gateway| *gateway != ip) {
        if found.is_some() && ask(link, gateway, &ignored)? == found {
            ignored.extend(found);
            found = ask(link, ip, &ignored)?;
        }
    }
    Ok(found.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":")))
}

/// The next hops of an interface's routes in the family of `ip`.
fn gateways(interface: &str, ip: IpAddr) -> BTreeSet<IpAddr> {
    let table = fs::read_to_string(format!("/proc/thread-self/net/{}route", if ip.is_ipv4() { "" } else { "ipv6_" }));
    let next_hop = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, _, hop, ..] if ip.is_ipv4() && name == interface => {
            Some(IpAddr::from(u32::from_str_radix(hop, 16).ok()?.to_ne_bytes()))
        }
        [_, _, _, _, hop, .., name] if ip.is_ipv6() && name == interface => {
            Some(IpAddr::from(u128::from_str_radix(hop, 16).ok()?.to_be_bytes()))
        }
        _ => None,
    };
    table.unwrap_or_default().lines().filter_map(next_hop).filter(|hop| !hop.is_unspecified()).collect()
}

/// Asks the link who has an address, and returns the first answer that is not `ignored`.
fn ask(link: &Link, ip: IpAddr, ignored: &[Mac]) -> io::Result<Option<Mac>> {
    let Some(mac) = mac_of(link).filter(|_| link.uses_arp) else { return Ok(None) };
    match ip {
        IpAddr::V4(ip) => {
            let socket = arp_socket(Some(eth::ARP))?;
            // The sender address is unspecified, so the probe does not change the neighbours' caches (RFC 5227).
            send_frame(&socket, link, &arp(REQUEST, mac, Ipv4Addr::UNSPECIFIED, [0; 6], ip))?;
            wait_for_reply(&socket, ignored, |frame| arp_sender(frame, mac, ip))
        }
        IpAddr::V6(ip) => {
            // Send from a link-local address, so that replies can only come from this link.
            let local = link.addresses.iter().find_map(|assigned| match assigned.ip {
                IpAddr::V6(own) if own.is_unicast_link_local() && own != ip && !assigned.is_tentative => Some(own),
                _ => None,
            });
            let Some(local) = local else { return Ok(None) };
            let socket = discovery_socket(link, local)?;
            let packet = discovery(SOLICITATION, 0, ip, mac);
            sendto(&socket, &packet, SendFlags::empty(), &SocketAddrV6::new(solicited(ip), 0, 0, link.index))?;
            wait_for_reply(&socket, ignored, |packet| advertiser(packet, ip))
        }
    }
}

fn wait_for_reply(socket: &OwnedFd, ignored: &[Mac], sender: impl Fn(&[u8]) -> Option<Mac>) -> io::Result<Option<Mac>> {
    let now = || {
        let time = clock_gettime(ClockId::Monotonic);
        time.tv_sec.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec)
    };
    let end = now().saturating_add(PROBE_TIMEOUT_NS);
    let mut buffer = [0; MAX_REPLY_LEN];
    loop {
        let left = end.saturating_sub(now());
        let wait = Timespec { tv_sec: 0, tv_nsec: left };
        if left <= 0 || poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&wait))? == 0 {
            return Ok(None);
        }
        let (length, _) = recv(socket, &mut buffer[..], RecvFlags::DONTWAIT)?;
        let found = buffer.get(..length).and_then(&sender);
        if let Some(mac) = found.filter(|mac| !ignored.contains(mac)) {
            return Ok(Some(mac));
        }
    }
}

/// The MAC address of an Ethernet interface; `None` for other kinds.
fn mac_of(link: &Link) -> Option<Mac> {
    /// `ARPHRD_ETHER`.
    const ETHERNET: u16 = 1;
    let hardware = link.hardware.filter(|hardware| hardware.hatype() == ETHERNET && !link.is_loopback)?;
    hardware.addr().filter(|mac| *mac != [0; 6])
}

/// A socket for all interfaces. Binding it to one would take the kernel about 10 ms, during which clients wait.
fn arp_socket(protocol: Option<Protocol>) -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?)
}

fn send_frame(socket: &OwnedFd, link: &Link, frame: &[u8]) -> io::Result<()> {
    let hardware = link.hardware.ok_or(io::ErrorKind::Unsupported)?;
    nix::sys::socket::sendto(socket.as_raw_fd(), frame, &hardware, MsgFlags::empty())?;
    Ok(())
}

/// Builds a broadcast ARP frame.
fn arp(kind: u8, mac: Mac, from: Ipv4Addr, to: Mac, ip: Ipv4Addr) -> Vec<u8> {
    let head = [8, 6, 0, 1, 8, 0, 6, 4, 0, kind];
    [&[0xff; 6][..], &mac, &head, &mac, &from.octets(), &to, &ip.octets()].concat()
}

/// The sender's MAC address, if the frame is an ARP reply to us for `ip`.
fn arp_sender(frame: &[u8], me: Mac, ip: Ipv4Addr) -> Option<Mac> {
    let is_answer = frame.get(..6)? == me && frame.get(12..22)? == [8, 6, 0, 1, 8, 0, 6, 4, 0, REPLY];
    let sender = frame.get(22..)?.first_chunk()?;
    (is_answer && frame.get(28..32)? == ip.octets()).then_some(*sender)
}

fn discovery_socket(link: &Link, from: Ipv6Addr) -> io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::INET6, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMPV6))?;
    // Receivers require a hop limit of 255, which proves that no router was crossed.
    set_ipv6_multicast_hops(&socket, 255)?;
    set_ipv6_multicast_loop(&socket, false)?;
    let scope = if from.is_unicast_link_local() { link.index } else { 0 };
    bind(&socket, &SocketAddrV6::new(from, 0, 0, scope))?;
    Ok(socket)
}

/// Builds a neighbour solicitation or advertisement with our MAC address. The kernel adds the checksum.
fn discovery(kind: u8, flags: u8, ip: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let option = if kind == SOLICITATION { 1 } else { 2 };
    [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &ip.octets(), &[option, 1], &mac].concat()
}

/// The solicited-node multicast group of an address.
fn solicited(ip: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = ip.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

/// The advertised MAC address, if the packet is a neighbour advertisement for `ip`.
fn advertiser(packet: &[u8], ip: Ipv6Addr) -> Option<Mac> {
    let is_answer = packet.first() == Some(&ADVERTISEMENT) && packet.get(8..24)? == ip.octets();
    let option = packet.get(24..26)? == [2, 1];
    packet.get(26..)?.first_chunk().copied().filter(|_| is_answer && option)
}
