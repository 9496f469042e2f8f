//! Finds faults in a probe without running it.

use std::net::Ipv6Addr;

use crate::context::without_brackets;
use crate::probe::{Probe, Target};
use crate::{command, http};

/// Bytes in the name of an interface: `IFNAMSIZ` without the terminator.
const MAX_LINK_NAME: usize = 15;

/// Checks local facts only: syntax, the CA file, the program, and support for HTTPS. May block on files.
///
/// # Errors
/// The probe can never pass on this host. The text does not quote the URL.
pub fn validate(probe: &Probe) -> Result<(), String> {
    for (name, time) in [("interval", probe.interval), ("timeout", probe.timeout)] {
        if time.is_zero() {
            return Err(format!("the {name} must be greater than 0"));
        }
    }
    match &probe.target {
        Target::Http(options) => http::validate(options),
        Target::Tcp { port: 0, .. } => Err("the port must be 1 to 65535".into()),
        Target::Tcp { host, .. } => check_host(host),
        Target::Ping(hosts) if hosts.is_empty() => Err("ping needs at least one host".into()),
        Target::Ping(hosts) => hosts.iter().try_for_each(|host| check_host(host)),
        Target::Command(words) => command::locate(words, &probe.environment).map(drop),
        Target::Unit(name) => check_unit(name),
        Target::Process(name) if name.is_empty() => Err("the process name is empty".into()),
        Target::Link(name) if !is_name(name, "_.-+@#=") || name.len() > MAX_LINK_NAME => {
            Err(format!("{name:?} is not a valid interface name"))
        }
        Target::Process(_) | Target::Link(_) => Ok(()),
    }
}

/// Also rejects patterns, which `systemctl` would expand.
pub(crate) fn check_unit(name: &str) -> Result<(), String> {
    if is_name(name, ":-_.\\@") { Ok(()) } else { Err(format!("{name:?} is not a valid unit name")) }
}

fn check_host(host: &str) -> Result<(), String> {
    let without_zone = without_brackets(host).split('%').next().unwrap_or_default();
    if is_name(host, "-_.") || without_zone.parse::<Ipv6Addr>().is_ok() {
        Ok(())
    } else {
        Err("the host is neither a valid name nor an address".into())
    }
}

fn is_name(name: &str, punctuation: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('-')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}
