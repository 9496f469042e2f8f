//! Preserves the other addresses of a subnet when one is removed. The kernel deletes all secondary IPv4 addresses along
//! with their primary, unless `promote_secondaries` is on. systemd turns it on at boot, but other systems may not.

use std::fs;
use std::io;
use std::path::PathBuf;

use netlink_packet_route::address::AddressHeaderFlags;

use super::super::link::{AssignedAddress, Link};
use super::super::subnet::Subnet;

/// A guard that turns `promote_secondaries` off again when dropped.
pub(super) struct Promotion(PathBuf);

/// Turns on `promote_secondaries` if removing this address would also remove others.
pub(super) fn keep_others(link: &Link, assigned: &AssignedAddress) -> io::Result<Option<Promotion>> {
    let subnet = Subnet { ip: assigned.ip, prefix: assigned.prefix };
    let is_secondary =
        |assigned: &AssignedAddress| assigned.handle.header.flags.contains(AddressHeaderFlags::Secondary);
    let is_dependent =
        |other: &&AssignedAddress| other.prefix == assigned.prefix && subnet.contains(other.ip) && is_secondary(other);
    if assigned.ip.is_ipv6() || is_secondary(assigned) {
        return Ok(None);
    }
    let Some(other) = link.addresses.iter().find(is_dependent) else { return Ok(None) };
    let setting = |of: &str| PathBuf::from(format!("/proc/sys/net/ipv4/conf/{of}/promote_secondaries"));
    let is_on = |of: &str| fs::read_to_string(setting(of)).is_ok_and(|value| value.trim() != "0");
    if is_on("all") || is_on(&link.name) {
        return Ok(None);
    }
    let own = setting(&link.name);
    fs::write(&own, "1").map_err(|error| {
        let (ip, name) = (other.ip, &link.name);
        io::Error::other(format!(
            "the kernel would remove {ip} too, and {} cannot be written: {error}; run: sysctl -w net.ipv4.conf.{name}.promote_secondaries=1",
            own.display()
        ))
    })?;
    Ok(Some(Promotion(own)))
}

impl Drop for Promotion {
    fn drop(&mut self) {
        // A failure is harmless: the setting only preserves addresses.
        let _ = fs::write(&self.0, "0");
    }
}
