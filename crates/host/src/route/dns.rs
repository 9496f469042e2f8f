//! Interprets the records of a name, for all DNS providers. A node's ID is its address, or one for each IP version.

use std::net::IpAddr;

use hastmon_core::route::{Call, Fault, Reading};

use super::local::{self, addresses_in, is_public};

/// One record of the name.
pub(super) struct Record {
    pub(super) kind: String,
    pub(super) value: String,
    pub(super) ttl_s: u32,
}

/// The error for a node whose `node` line has a host name.
pub(super) fn needs_address(call: &Call) -> Fault {
    Fault::denied(format!("the name needs an IP address for this node: add {}=IP to the line", call.node))
}

/// The type of the record that points at an address.
pub(super) const fn record_type(address: IpAddr) -> &'static str {
    if address.is_ipv6() { "AAAA" } else { "A" }
}

/// The holder, the TTL and the warning. Fails if a write would hide a public name from its clients.
pub(super) fn reading(call: &Call, own_id: &str, records: &[Record]) -> Result<Reading, Fault> {
    let (own, mut holders, mut reading) = (addresses_in(own_id), Vec::new(), Reading::default());
    for Record { kind, value, ttl_s } in records {
        let replacement = own.iter().find(|own| record_type(**own) == kind.as_str());
        match (kind.as_str(), replacement, value.parse::<IpAddr>()) {
            (_, Some(own), Ok(old)) if is_public(old) && !is_public(*own) && call.route.id_of(&call.node).is_none() => {
                return Err(Fault::denied(format!(
                    "the public address {old} would be replaced by the private {own}: add {}=IP, with the address \
                     for clients",
                    call.node
                )));
            }
            (_, Some(_), Ok(old)) => {
                holders.push(old);
                reading.ttl_s = reading.ttl_s.max(*ttl_s);
            }
            ("A" | "AAAA", None, _) => {
                let advice = "give each node both addresses, as NODE=IPV4,IPV6, or remove the record";
                reading.warning = Some(format!("the {kind} record {value} does not follow the primary: {advice}"));
            }
            ("CNAME", ..) => {
                reading.warning = Some(format!("the name is a CNAME for {value}: use that name, or remove the record"));
            }
            _ => {}
        }
    }
    holders.sort();
    reading.holder = holders.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(",");
    Ok(reading)
}

/// Warns of each address of this node that the host lacks. A host with only private ones is presumably behind NAT.
pub(super) fn foreign_addresses(call: &Call, own_id: &str) -> Vec<String> {
    let local = local::addresses();
    let is_behind_nat = !local.iter().any(|ip| ip.is_ipv4() && is_public(*ip));
    let is_own =
        |ip: IpAddr| local.contains(&ip) || ip.is_loopback() || (is_behind_nat && ip.is_ipv4() && is_public(ip));
    let foreign = addresses_in(own_id).into_iter().filter(|ip| !is_own(*ip));
    foreign.map(|ip| format!("the name would point at {ip}, which this host lacks: correct {}=IP", call.node)).collect()
}
