//! Interfaces and addresses on Linux.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol,
};
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use rustix::event::{Timespec, poll};
use rustix::time::{ClockId, clock_gettime};

use super::link::{AssignedAddress, Link};
pub(super) use changes::{changes, changes_of_links, may_concern};
pub(super) use neighbours::{announce, announce_all, other_holder};
use netlink::Change;

mod changes;
mod neighbours;
mod netlink;
mod promotion;
pub(super) mod sockets;
pub(super) mod tickle;

/// The mark on addresses that hastmon has added, shown as "proto" by `ip address`. Linux keeps it since 5.18, and
/// nothing else uses this value.
const MARK: AddressProtocol = AddressProtocol::Other(0x68);

/// An infinite address lifetime.
const FOREVER: u32 = u32::MAX;

/// How many times to poll until a new IPv6 address is usable. The kernel needs under 1 ms, or longer during other
/// network changes. After 100 ms the address is announced anyway, because waiting longer would cost clients more than a
/// retry.
const MAX_POLLS: usize = 100;
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 1_000_000 };

/// All interfaces, with their addresses of the family of `ip`.
pub(super) fn links(ip: IpAddr) -> io::Result<Vec<Link>> {
    let addresses = netlink::addresses(family(ip))?;
    let keeps_marks = keeps_marks(&rustix::system::uname().release().to_string_lossy());
    let mut links = Vec::new();
    for entry in nix::ifaddrs::getifaddrs()? {
        // Each interface has one entry with its hardware address, or with no address if it has none. The other entries
        // are IP addresses.
        let hardware = entry.address.and_then(|address| address.as_link_addr().copied());
        let index = match (hardware, entry.address) {
            (Some(hardware), _) => u32::try_from(hardware.ifindex()).ok(),
            (None, None) => index_of(&entry.interface_name)?,
            (None, Some(_)) => None,
        };
        let Some(index) = index else { continue };
        let own = addresses.iter().filter(|message| message.header.index == index);
        links.push(Link {
            name: entry.interface_name,
            is_up: entry.flags.contains(InterfaceFlags::IFF_UP),
            // The first flag is set at once. The second also reflects a switch port that does not admit traffic yet.
            has_carrier: entry.flags.contains(InterfaceFlags::IFF_LOWER_UP | InterfaceFlags::IFF_RUNNING),
            is_loopback: entry.flags.contains(InterfaceFlags::IFF_LOOPBACK),
            addresses: own.filter_map(|message| assigned_address(message, keeps_marks)).collect(),
            is_point_to_point: entry.flags.contains(InterfaceFlags::IFF_POINTOPOINT),
            index,
            hardware,
            uses_arp: !entry.flags.contains(InterfaceFlags::IFF_NOARP),
        });
    }
    Ok(links)
}

/// Whether a kernel of this release stores the mark of an address.
fn keeps_marks(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(5), Some(18))
}

fn family(ip: IpAddr) -> AddressFamily {
    if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// The index of an interface, or `None` if there is no such interface.
fn index_of(name: &str) -> io::Result<Option<u32>> {
    match if_nametoindex(name) {
        Ok(index) => Ok(Some(index)),
        Err(nix::errno::Errno::ENODEV) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Removes a virtual interface, if there is one of this name. The kernel refuses to remove any other kind.
pub fn remove_link(name: &str) {
    const REMOVE_LINK: u16 = 17;
    /// `IFLA_ALT_IFNAME`, which also takes the main name.
    const ANY_NAME: u16 = 53;
    change_link(REMOVE_LINK, 0, &[(ANY_NAME, &[name.as_bytes(), &[0]].concat())]);
}

/// Moves an interface into another network namespace, under this name. It arrives down, and without addresses.
pub(super) fn move_link(link: &Link, namespace: &std::fs::File, name: &str) {
    const SET_LINK: u16 = 19;
    /// `IFLA_IFNAME` and `IFLA_NET_NS_FD`.
    const ATTRIBUTES: (u16, u16) = (3, 28);
    let (name, namespace) = ([name.as_bytes(), &[0]].concat(), std::os::fd::AsRawFd::as_raw_fd(namespace));
    change_link(SET_LINK, link.index, &[(ATTRIBUTES.0, &name), (ATTRIBUTES.1, &namespace.to_ne_bytes())]);
}

/// Sends a link message that has only an index and these attributes.
fn change_link(kind: u16, index: u32, attributes: &[(u16, &[u8])]) {
    let mut body = [&[0; 4][..], &index.to_ne_bytes(), &[0; 8]].concat();
    for (attribute, value) in attributes {
        let Ok(length) = u16::try_from(value.len() + 4) else { return };
        body.extend([&length.to_ne_bytes()[..], &attribute.to_ne_bytes(), value].concat());
        body.resize(body.len().next_multiple_of(4), 0);
    }
    let _ = netlink::exchange(None, kind, netlink_packet_core::NLM_F_ACK, &body, &mut |_, _| {});
}

/// Finds an interface by any name that the kernel accepts, including alternative names.
pub(super) fn find<'a>(links: &'a [Link], name: &str) -> Option<&'a Link> {
    links.iter().find(|link| link.name == name).or_else(|| {
        let index = index_of(name).ok()??;
        links.iter().find(|link| link.index == index)
    })
}

fn mark(message: &AddressMessage) -> Option<AddressProtocol> {
    message.attributes.iter().find_map(|a| if let AddressAttribute::Protocol(mark) = a { Some(*mark) } else { None })
}

fn assigned_address(message: &AddressMessage, keeps_marks: bool) -> Option<AssignedAddress> {
    let attributes = &message.attributes;
    // On a point-to-point link, "address" is the remote end.
    let local = attributes.iter().find_map(|a| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None });
    let address =
        || attributes.iter().find_map(|a| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None });
    let flags = message.header.flags;
    let created =
        attributes.iter().find_map(|a| if let AddressAttribute::CacheInfo(c) = a { Some(c.cstamp) } else { None });
    Some(AssignedAddress {
        ip: local.or_else(address)?,
        prefix: message.header.prefix_len,
        is_duplicate: flags.contains(AddressHeaderFlags::DadFailed),
        // An optimistic address is usable during duplicate address detection.
        is_tentative: flags.contains(AddressHeaderFlags::Tentative) && !flags.contains(AddressHeaderFlags::Optimistic),
        is_leased: !flags.contains(AddressHeaderFlags::Permanent),
        is_floating: keeps_marks.then(|| mark(message) == Some(MARK)),
        age: created.map(age),
        handle: message.clone(),
    })
}

/// The age of an address. `created` is in hundredths of a second since boot.
fn age(created: u32) -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    let hundredths = now.tv_sec.wrapping_mul(100).wrapping_add(now.tv_nsec / 10_000_000);
    between(created, u32::try_from(hundredths & i64::from(u32::MAX)).unwrap_or(0))
}

/// The time between two kernel timestamps, which wrap around after 497 days.
fn between(created: u32, now: u32) -> Duration {
    /// The kernel's two clocks differ by less than this. A timestamp that seems to be in the future means age zero.
    const SLACK: u32 = 200;
    let passed = now.wrapping_add(SLACK).wrapping_sub(created).saturating_sub(SLACK);
    Duration::from_millis(u64::from(passed) * 10)
}

/// Adds an address, and waits a limited time until packets to it are accepted.
pub(super) fn add(link: &Link, ip: IpAddr, prefix: u8, label: Option<&str>) -> io::Result<()> {
    let mut message = AddressMessage::default();
    message.header.family = family(ip);
    message.header.prefix_len = prefix;
    message.header.index = link.index;
    message.attributes =
        vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip), AddressAttribute::Protocol(MARK)];
    message.attributes.extend(label.map(|label| AddressAttribute::Label(label.to_owned())));
    if ip.is_ipv6() {
        // Skip duplicate address detection, which would delay clients by over a second.
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
        if prefix == 128 {
            // Deprecate the address, so that the host's outgoing connections use its own address and not one that may
            // move.
            let mut lifetimes = AddressCacheInfo::default();
            (lifetimes.ifa_preferred, lifetimes.ifa_valid) = (0, FOREVER);
            message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
        }
    }
    netlink::change(Change::Add, &message)?;
    if let IpAddr::V6(ip) = ip {
        // The kernel installs the local route a little later. A client that arrived before that would retry only after
        // a second.
        for _ in 0..MAX_POLLS {
            if netlink::is_local(ip)? {
                break;
            }
            poll(&mut [], Some(&POLL_INTERVAL))?;
        }
    }
    Ok(())
}

/// Removes this address and no other. Succeeds if it is already gone.
pub(super) fn remove(link: &Link, assigned: &AssignedAddress) -> io::Result<()> {
    let _promotion = promotion::keep_others(link, assigned)?;
    match netlink::change(Change::Remove, &assigned.handle) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
        result => result,
    }
}

/// Formats an error with a hint about its likely cause.
pub(super) fn explain(error: &io::Error) -> String {
    match error.raw_os_error().map(rustix::io::Errno::from_raw_os_error) {
        Some(rustix::io::Errno::PERM) => format!("{error}: {CAPABILITIES_HINT}"),
        Some(rustix::io::Errno::ACCESS) => {
            format!("{error}: IPv6 is disabled on the interface (sysctl net.ipv6.conf.INTERFACE.disable_ipv6)")
        }
        _ => error.to_string(),
    }
}

const CAPABILITIES_HINT: &str = "hastmon needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW";

/// Checks that root has the needed capabilities, which a unit or a container can drop. Other users pass, so that they
/// can check a configuration that they cannot run.
pub(super) fn check_permission() -> Result<(), String> {
    /// `CAP_NET_ADMIN` and `CAP_NET_RAW`.
    const NEEDED: u64 = 1 << 12 | 1 << 13;
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    match hastmon_sys::proc::bits("thread-self", "CapEff") {
        Some(bits) if bits & NEEDED != NEEDED => Err(format!(
            "{CAPABILITIES_HINT}: root lacks one here; check CapabilityBoundingSet= of hastmon's unit, or the container's settings"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_keep_marks_since_5_18() {
        let keep = ["5.18.0", "6.1.0-13-amd64", "6.18-rc1", "10.0"].map(keeps_marks);
        let lose = ["5.17.9", "4.18.0-553.el8.x86_64", "5.4", "new"].map(keeps_marks);
        assert_eq!((keep, lose), ([true; 4], [false; 4]));
    }

    #[test]
    fn age_handles_wraparound_and_clock_skew() {
        let second = 100;
        for (created, now, expected) in [
            (10 * second, 12 * second, 2),
            (u32::MAX - second + 1, 2 * second, 3),
            (12 * second, 11 * second, 0),
            (0, 1_000_000 * second, 1_000_000),
        ] {
            assert_eq!(between(created, now), Duration::from_secs(expected), "{created} to {now}");
        }
    }
}
