//! Decides from the sockets of a running service whether it serves its floating addresses, also after a move.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::PathBuf;

use hastmon_config::Part;
use hastmon_part::footprint::Footprint;
use hastmon_part::store::exclude::copies;

use super::entry::Entry;
use super::places::head_of;
use crate::sockets::{Listener, listeners};

/// The UDP ports of DNS, TFTP, Kerberos, NTP, SNMP, QUIC, IKE, OpenVPN, RADIUS, STUN and SIP. Their clients wait for an
/// answer. A server on another port may only receive, as those for logs and metrics do.
const ANSWERING_PORTS: [u16; 11] = [53, 69, 88, 123, 161, 443, 500, 1194, 1812, 3478, 5060];
/// The UDP ports of DHCP, NetBIOS, syslog, SSDP, mDNS and StatsD, whose clients expect no answer from one address.
const ONE_WAY_PORTS: [u16; 10] = [67, 68, 137, 138, 514, 546, 547, 1900, 5353, 8125];

/// Whether a running service has bound single addresses. Such a service needs its floating address at its start.
pub fn binds_addresses(footprint: &Footprint) -> bool {
    listeners(&footprint.processes).iter().any(is_on_one_address)
}

fn is_on_one_address(socket: &Listener) -> bool {
    let ip = socket.address.ip();
    !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast()
}

/// A socket on `::` usually accepts IPv4 too.
fn serves(socket: &Listener, floating: IpAddr) -> bool {
    let ip = socket.address.ip();
    ip == floating || ip == Ipv6Addr::UNSPECIFIED || (ip.is_unspecified() && floating.is_ipv4())
}

/// Whether the kernel chooses the floating address as the source for its neighbours. Sends nothing.
fn is_default_source(floating: IpAddr) -> bool {
    let (any, neighbour): (IpAddr, IpAddr) = match floating {
        IpAddr::V4(ip) => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::from_bits(ip.to_bits() ^ 1).into()),
        IpAddr::V6(ip) => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::from_bits(ip.to_bits() ^ 1).into()),
    };
    let source = UdpSocket::bind((any, 0)).and_then(|it| it.connect((neighbour, 1)).and_then(|()| it.local_addr()));
    source.is_ok_and(|source| source.ip() == floating)
}

/// The findings about the programs of a resource. `local` are the paths of its `local_path` lines.
pub(super) fn findings(footprint: &Footprint, parts: &[Part], local: &[PathBuf]) -> Vec<Entry> {
    // The floating addresses that this host has now, each with the position of its line.
    let mut floating = Vec::new();
    for (position, part) in parts.iter().enumerate() {
        if let Part::Address { address, .. } = part
            && UdpSocket::bind((*address, 0)).is_ok()
        {
            floating.push((position, *address));
        }
    }
    if floating.is_empty() || footprint.processes.is_empty() {
        return Vec::new();
    }
    let all = listeners(&footprint.processes);
    // The sockets of databases, scripts, agents and the proxies of containers are not known.
    let is_known = |part: &Part| matches!(part.plain(), Part::Unit(_) | Part::Process(_) | Part::Filesystem { .. });
    let is_only_local = parts.iter().all(|part| is_known(part) || part.is_address() || part.has_files())
        && footprint.container_settings.is_empty()
        && all.iter().all(|socket| socket.address.ip().is_loopback());
    let mut programs = BTreeMap::<PathBuf, Vec<Listener>>::new();
    for socket in all {
        let Some(program) = hastmon_sys::proc::program(socket.process) else { continue };
        programs.entry(program.into()).or_default().push(socket);
    }
    let mut found = Vec::new();
    for (program, sockets) in programs.iter().filter(|(program, _)| !local.iter().any(|top| program.starts_with(top))) {
        for socket in sockets {
            let position = footprint.positions.get(&socket.process.as_raw_nonzero().get()).copied();
            let fault = unserved(socket, sockets, &floating, is_only_local)
                .or_else(|| late_address(socket, sockets, &floating, position?))
                .or_else(|| wrong_source(socket, sockets, &floating));
            let subject = format!("port {} of {}", socket.address.port(), program.display());
            found.extend(fault.map(|(text, is_certain)| {
                Entry::finding(subject, &format!("{} {text}", program.display()), program, is_certain)
            }));
        }
    }
    found.sort_by_key(|entry| !entry.is_used);
    found
}

/// The findings about replicated files of the `configuration` that name an address of this host on which the service
/// listens. They are not certain, because some programs skip an address that their host lacks.
pub(super) fn host_addresses(
    footprint: &Footprint,
    parts: &[Part],
    local: &[PathBuf],
    configuration: &[PathBuf],
) -> Vec<Entry> {
    let is_floating =
        |ip: IpAddr| parts.iter().any(|part| matches!(part, Part::Address { address, .. } if *address == ip));
    let mut sockets = listeners(&footprint.processes);
    sockets.retain(|it| is_on_one_address(it) && !is_floating(it.address.ip()));
    let own: BTreeSet<IpAddr> = sockets.iter().map(|socket| socket.address.ip()).collect();
    if own.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for file in configuration.iter().filter(|file| !local.iter().any(|top| file.starts_with(top))) {
        if parts.iter().any(|part| copies(part, file))
            && let Ok(bytes) = head_of(file)
            && let Some(ip) = first_named(&String::from_utf8_lossy(&bytes), &own)
            && sockets.iter().find(|socket| socket.address.ip() == ip).is_some_and(|socket| !socket.binds_freely())
        {
            let name = file.display();
            let text = format!(
                "{name} moves with the service, but names this host's address {ip}, on which the service listens. Its \
                 start may fail on another host: name the floating address instead"
            );
            found.push(Entry::finding(format!("{ip} in {name}"), &text, file, false));
        }
    }
    found
}

/// The first of these addresses that a text has outside its comments.
fn first_named(text: &str, addresses: &BTreeSet<IpAddr>) -> Option<IpAddr> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_ascii_hexdigit() && c != '.' && c != ':'));
    // A colon also separates an IPv4 address from its port.
    let words = words.flat_map(|word| word.split(':').chain([word]));
    words.filter_map(|word| word.parse::<IpAddr>().ok()).find(|ip| addresses.contains(ip))
}

/// The text of a finding after the program's name, and whether it is certain.
type Fault = (String, bool);

/// No floating address leads to this port. If one leads to another port of the program, this one may be meant for the
/// host, as for monitoring. A program on localhost may be behind a proxy that runs on each host.
fn unserved(socket: &Listener, own: &[Listener], floating: &[(usize, IpAddr)], is_only_local: bool) -> Option<Fault> {
    let is_served = |other: &Listener| floating.iter().any(|(_, ip)| serves(other, *ip));
    let (address, (_, first)) = (socket.address, floating.first()?);
    let is_internal = (address.ip().is_loopback() && !is_only_local) || address.ip().is_multicast();
    if is_internal || own.iter().any(|other| other.address.port() == address.port() && is_served(other)) {
        return None;
    }
    let text = format!(
        "listens on {address}, and refuses the clients of the floating address {first}: let it listen on all \
         addresses, or on {first} with the `address` line before its own"
    );
    Some((text, !address.ip().is_loopback() && !own.iter().any(is_served)))
}

/// The program has bound a floating address that a move adds only after its start. A program that binds each address of
/// the host may also bind those that come later.
fn late_address(socket: &Listener, own: &[Listener], floating: &[(usize, IpAddr)], position: usize) -> Option<Fault> {
    let is_floating = |other: &Listener| floating.iter().any(|(_, ip)| other.address.ip() == *ip);
    let is_late = floating.iter().any(|(line, ip)| socket.address.ip() == *ip && *line > position);
    if !is_late || socket.binds_freely() {
        return None;
    }
    let text = format!(
        "listens on the floating address {}, which a move adds only after the program has started: put the `address` \
         line before the service's",
        socket.address
    );
    Some((text, !own.iter().any(|other| is_on_one_address(other) && !is_floating(other))))
}

/// A UDP socket on all addresses answers from the host's own, unless the program chooses the source.
fn wrong_source(socket: &Listener, own: &[Listener], floating: &[(usize, IpAddr)]) -> Option<Fault> {
    let (address, port) = (socket.address, socket.address.port());
    if !socket.is_udp || !address.ip().is_unspecified() || ONE_WAY_PORTS.contains(&port) {
        return None;
    }
    let has_own_socket = |ip: IpAddr| own.iter().any(|other| other.is_udp && other.address == (ip, port).into());
    let is_affected = |ip: &IpAddr| serves(socket, *ip) && !has_own_socket(*ip) && !is_default_source(*ip);
    let ip = floating.iter().map(|(_, ip)| *ip).find(is_affected)?;
    let is_answered = ANSWERING_PORTS.contains(&port) || own.iter().any(|it| !it.is_udp && it.address.port() == port);
    let is_certain = match socket.learns_destination() {
        Some(true) => return None,
        Some(false) => is_answered,
        None => false,
    };
    let text = format!(
        "{} UDP on {address} from the host's own address, and clients of {ip} drop such answers: let it listen on {ip} \
         with the `address` line before its own, or use an option such as Unbound's interface-automatic",
        if is_certain { "answers" } else { "may answer" }
    );
    Some((text, is_certain))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sockets(addresses: &[&str]) -> Vec<Listener> {
        let process = rustix::process::getpid();
        addresses
            .iter()
            .map(|it| Listener { process, descriptor: 0, is_udp: false, address: it.parse().unwrap() })
            .collect()
    }

    #[test]
    fn address_counts_only_as_a_whole_word_outside_comments() {
        let own = BTreeSet::from(["192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap()));
        for text in ["interface: 192.0.2.1@53", "listen 192.0.2.1:80;", "Listen [2001:db8::1]:80"] {
            assert!(first_named(text, &own).is_some(), "{text}");
        }
        for text in ["interface: 192.0.2.10", "# interface: 192.0.2.1", "Listen [2001:db8::10]:80"] {
            assert_eq!(first_named(text, &own), None, "{text}");
        }
    }

    #[test]
    fn program_that_no_floating_address_leads_to_is_certainly_at_fault() {
        let floating = [(0, "192.0.2.10".parse().unwrap())];
        for (addresses, is_only_local, expected) in [
            (&["192.0.2.1:53", "127.0.0.1:8081"][..], false, Some(true)),
            (&["192.0.2.1:9100", "0.0.0.0:80"], false, Some(false)),
            (&["192.0.2.1:53", "192.0.2.10:53"], false, None),
            (&["[::]:80"], false, None),
            (&["127.0.0.1:9000"], false, None),
            (&["127.0.0.1:53"], true, Some(false)),
        ] {
            let own = sockets(addresses);
            assert_eq!(unserved(&own[0], &own, &floating, is_only_local).map(|it| it.1), expected, "{addresses:?}");
        }
    }
}
