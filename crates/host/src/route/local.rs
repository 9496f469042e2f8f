//! Finds the addresses of this host at which the clients of a route arrive.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hastmon_core::config::Route;
use hastmon_part::address::connections::interface_addresses;

use crate::net::source_to;

/// A documentation address outside all of a host's networks, to find the default route. Nothing is sent to it.
const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 254));

/// All addresses of this host, except loopback.
pub fn addresses() -> Vec<IpAddr> {
    let families = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
    families.into_iter().flat_map(interface_addresses).flatten().filter(|ip| !ip.is_loopback()).collect()
}

/// The addresses at which clients of the route arrive while it points here. `own_id` is this node's ID.
pub fn arrivals(route: &Route, own_id: Option<&str>) -> Vec<IpAddr> {
    let (all, named) = (addresses(), addresses_in(own_id.unwrap_or_default()));
    let covered: Vec<IpAddr> = all.iter().copied().filter(|ip| route.covers(*ip)).collect();
    if !covered.is_empty() {
        return covered;
    }
    if route.is_name() && !named.is_empty() && named.iter().all(|ip| all.contains(ip)) {
        return named;
    }
    if route.is_translated()
        && let Ok(source) = source_to(FAR)
        && let Some(outer) = interface_addresses(FAR).into_iter().find(|interface| interface.contains(&source))
    {
        return outer;
    }
    all
}

/// The addresses at which clients of the route would arrive if it pointed here. The host may not have them yet.
pub fn possible_arrivals(route: &Route, own_id: Option<&str>) -> Vec<IpAddr> {
    if route.is_translated() {
        return arrivals(route, own_id);
    }
    let mut found = addresses_in(own_id.unwrap_or_default());
    found.extend(addresses().into_iter().filter(|ip| route.covers(*ip)).chain(route.address()));
    found
}

/// The IP addresses in an ID or a holder.
pub(super) fn addresses_in(list: &str) -> Vec<IpAddr> {
    list.split(',').filter_map(|word| word.parse().ok()).collect()
}

/// Whether an address is outside all ranges for private networks.
pub fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10 (RFC 6598) is not routed on the internet. Tailscale uses it.
            let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
            !(ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_shared)
        }
        IpAddr::V6(ip) => !(ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local()),
    }
}

/// Whether an IPv4 range such as `10.0.0.0/16` contains the route's address. `None` if the text is no such range.
pub(super) fn is_in_range(route: &Route, range: &str) -> Option<bool> {
    let (network, prefix) = range.split_once('/')?;
    let difference = network.parse::<Ipv4Addr>().ok()?.to_bits() ^ route.target.parse::<Ipv4Addr>().ok()?.to_bits();
    Some(difference.leading_zeros() >= prefix.parse::<u32>().ok()?)
}
