//! Interfaces and addresses of FreeBSD, by its `ifconfig`. The kernel itself announces an address that is added; it tells nobody how long one has been
//! there, and lets nobody but itself ask for others that have it: it says so in its log, and of IPv6 in the list.

use std::io;
use std::net::IpAddr;
use std::process::Command;

use rustix::event::{Timespec, poll};

use super::link::{Held, Link};
use super::listing::{self, Inet};

/// Looks whether the kernel still asks for other hosts with a new IPv6 address, and the time between them: it takes one second, and up to one more
/// before it begins.
const LOOKS: usize = 30;
const BETWEEN_LOOKS: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// All interfaces, with their addresses of the family of `ip`.
pub(super) fn links(ip: IpAddr) -> io::Result<Vec<Link>> {
    let interfaces = listing::read(&ifconfig(&["-a"])?);
    let links = interfaces.into_iter().map(|interface| Link {
        is_up: interface.has_flag("UP"),
        has_carrier: interface.has_carrier,
        is_loopback: interface.has_flag("LOOPBACK"),
        is_point_to_point: interface.has_flag("POINTOPOINT"),
        held: interface.addresses.iter().filter(|inet| inet.ip.is_ipv4() == ip.is_ipv4()).map(held).collect(),
        name: interface.name,
    });
    Ok(links.collect())
}

/// Finds an interface by its name.
pub(super) fn find<'a>(links: &'a [Link], name: &str) -> Option<&'a Link> {
    links.iter().find(|link| link.name == name)
}

fn held(inet: &Inet) -> Held {
    Held {
        ip: inet.ip,
        prefix: inet.prefix,
        is_duplicate: inet.has_word("duplicated"),
        is_tentative: inet.has_word("tentative"),
        is_leased: inet.has_word("autoconf"),
        is_floating: None,
        age: None,
    }
}

/// Adds an address. Returns when the kernel uses it.
pub(super) fn add(link: &Link, ip: IpAddr, prefix: u8) -> io::Result<()> {
    let address = scoped(link, ip);
    let with_prefix = format!("{address}/{prefix}");
    let mut arguments = vec![link.name.as_str(), family(ip), with_prefix.as_str()];
    if link.is_point_to_point && ip.is_ipv4() {
        // The kernel requires a destination address on such an interface.
        arguments.push(&address);
    }
    arguments.push("alias");
    ifconfig(&arguments)?;
    for _ in 0..LOOKS {
        let is_tentative = links(ip)?.iter().flat_map(|link| &link.held).any(|held| held.ip == ip && held.is_tentative);
        if !is_tentative {
            break;
        }
        poll(&mut [], Some(&BETWEEN_LOOKS))?;
    }
    Ok(())
}

/// Takes an address away, and no other one.
pub(super) fn remove(link: &Link, held: &Held) -> io::Result<()> {
    ifconfig(&[&link.name, family(held.ip), &scoped(link, held.ip), "-alias"]).map(drop)
}

/// The kernel has done it.
pub(super) fn announce(_link: &Link, _ip: IpAddr) -> io::Result<()> {
    Ok(())
}

/// Nobody can ask.
pub(super) fn other_holder(_links: &[Link], _link: &Link, _ip: IpAddr) -> io::Result<Option<String>> {
    Ok(None)
}

/// `ifconfig` says what is not permitted.
pub(super) fn check_permission() -> Result<(), String> {
    Ok(())
}

pub(super) fn explain(error: &io::Error) -> String {
    error.to_string()
}

fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "inet" } else { "inet6" }
}

/// A link-local address is one of its interface.
fn scoped(link: &Link, ip: IpAddr) -> String {
    match ip {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => format!("{ip}%{}", link.name),
        _ => ip.to_string(),
    }
}

fn ifconfig(arguments: &[&str]) -> io::Result<String> {
    // With this variable, users have the list in another form.
    let output = Command::new("/sbin/ifconfig").args(arguments).env_remove("IFCONFIG_FORMAT").output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ifconfig {}: {}", arguments.join(" "), error.trim())))
}
