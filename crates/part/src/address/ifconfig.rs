//! Interfaces and addresses on FreeBSD, through `ifconfig`. The kernel announces a new address itself. It does not
//! report an address's age, and only the kernel can probe for duplicates; it reports them in its log and, for IPv6, in
//! the interface list.

use std::io;
use std::net::IpAddr;
use std::process::Command;

use rustix::event::{Timespec, poll};

use super::link::{AssignedAddress, Link};
use super::listing::{self, Inet};

/// How many times to poll for the end of duplicate address detection of a new IPv6 address. Detection takes one second,
/// and up to one more before it begins.
const MAX_POLLS: usize = 30;
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// All interfaces, with their addresses of the family of `ip`.
pub(super) fn links(ip: IpAddr) -> io::Result<Vec<Link>> {
    let interfaces = listing::read(&ifconfig(&["-a"])?);
    let links = interfaces.into_iter().map(|interface| Link {
        is_up: interface.has_flag("UP"),
        has_carrier: interface.has_carrier,
        is_loopback: interface.has_flag("LOOPBACK"),
        is_point_to_point: interface.has_flag("POINTOPOINT"),
        addresses: interface
            .addresses
            .iter()
            .filter(|inet| inet.ip.is_ipv4() == ip.is_ipv4())
            .map(assigned_address)
            .collect(),
        name: interface.name,
    });
    Ok(links.collect())
}

/// Finds an interface by its name.
pub(super) fn find<'a>(links: &'a [Link], name: &str) -> Option<&'a Link> {
    links.iter().find(|link| link.name == name)
}

fn assigned_address(inet: &Inet) -> AssignedAddress {
    AssignedAddress {
        ip: inet.ip,
        prefix: inet.prefix,
        is_duplicate: inet.has_word("duplicated"),
        is_tentative: inet.has_word("tentative"),
        is_leased: inet.has_word("autoconf"),
        is_floating: None,
        age: None,
    }
}

/// Adds an address, and waits a limited time until the kernel uses it.
pub(super) fn add(link: &Link, ip: IpAddr, prefix: u8, _label: Option<&str>) -> io::Result<()> {
    let address = scoped(link, ip);
    let with_prefix = format!("{address}/{prefix}");
    let mut arguments = vec![link.name.as_str(), family(ip), with_prefix.as_str()];
    if link.is_point_to_point && ip.is_ipv4() {
        // The kernel requires a destination address on such an interface.
        arguments.push(&address);
    }
    arguments.push("alias");
    ifconfig(&arguments)?;
    for _ in 0..MAX_POLLS {
        let is_tentative = links(ip)?
            .iter()
            .flat_map(|link| &link.addresses)
            .any(|assigned| assigned.ip == ip && assigned.is_tentative);
        if !is_tentative {
            break;
        }
        poll(&mut [], Some(&POLL_INTERVAL))?;
    }
    Ok(())
}

/// Removes this address and no other.
pub(super) fn remove(link: &Link, assigned: &AssignedAddress) -> io::Result<()> {
    ifconfig(&[&link.name, family(assigned.ip), &scoped(link, assigned.ip), "-alias"]).map(drop)
}

/// Does nothing: the kernel has already announced the address.
pub(super) fn announce(_link: &Link, _ip: IpAddr) -> io::Result<()> {
    Ok(())
}

/// Always `None`: only the kernel can probe for duplicates.
pub(super) fn other_holder(_links: &[Link], _link: &Link, _ip: IpAddr) -> io::Result<Option<String>> {
    Ok(None)
}

/// Does nothing: `ifconfig` reports missing permissions itself.
pub(super) fn check_permission() -> Result<(), String> {
    Ok(())
}

pub(super) fn explain(error: &io::Error) -> String {
    error.to_string()
}

fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "inet" } else { "inet6" }
}

/// Formats an address, with the interface as its scope if it is link-local.
fn scoped(link: &Link, ip: IpAddr) -> String {
    match ip {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => format!("{ip}%{}", link.name),
        _ => ip.to_string(),
    }
}

fn ifconfig(arguments: &[&str]) -> io::Result<String> {
    // This variable would change the output format.
    let output = Command::new("/sbin/ifconfig").args(arguments).env_remove("IFCONFIG_FORMAT").output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ifconfig {}: {}", arguments.join(" "), error.trim())))
}

/// Announces several addresses.
pub(super) fn announce_all(all: &[(&Link, IpAddr)]) -> io::Result<()> {
    all.iter().try_for_each(|(link, ip)| announce(link, *ip))
}
