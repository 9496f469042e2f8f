//! Looks for another host that answers for a resource's addresses. A primary that is cut off from the other nodes may
//! still be on the clients' network.

use hastmon_cluster::takeover::{Effect, Plan};
use hastmon_core::config::{Config, Part, Program, Resource};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_part::address::Address;

/// A probe can be lost, and waits only 20 ms. The addresses of a resource share this number of probes. They move
/// together, so a resource with more addresses needs no more.
const PROBES: usize = 24;

/// Probes the addresses before a takeover. Returns a line for the question if silence proves nothing, or if the resource
/// may be on two hosts. `config` is `None` if it cannot be loaded.
///
/// # Errors
/// The refusal, if another host answers.
pub(super) fn check(
    config: Option<&Config>,
    name: &str,
    detail: &StatusDetail,
    plan: &Plan,
) -> Result<Option<String>, String> {
    // A reachable primary has the addresses, and stops before this node starts.
    let is_handed_over = detail.runs_on.iter().any(|node| *node != detail.node && !plan.missing.contains(node));
    if plan.effect == Effect::Nothing || is_handed_over {
        return Ok(None);
    }
    let unchecked = |why: &str| format!("It is unknown whether another host answers for its address: {why}.");
    let Some(resource) = config.and_then(|config| config.resources.iter().find(|it| it.name == name)) else {
        return Ok(Some(unchecked("the resource cannot be read from the configuration")));
    };
    let (addresses, mut remark) = (addresses(resource), None);
    for (ip, address) in addresses.iter().cycle().take(PROBES) {
        let host = match address.other_holder() {
            Ok(Some(host)) => host,
            Ok(None) => continue,
            Err(why) => {
                remark = Some(unchecked(&why));
                continue;
            }
        };
        let found = format!("the host with the hardware address {host} answers for {ip}");
        if detail.may_be_on_both {
            return Ok(Some(format!("It will be on two hosts, as allow_address_on_both permits: {found}.")));
        }
        let resume = if plan.is_paused { format!("hastmonctl resume {name}, then ") } else { String::new() };
        return Err(format!(
            "{found}, so the service is probably STILL RUNNING there. Repair the network between the nodes, or switch \
             that host off and repeat the command. Only if it is no node of this cluster, but for example a router with \
             proxy ARP, run: {resume}hastmonctl role --force primary {name}"
        ));
    }
    Ok(remark)
}

/// The addresses that no `route` line moves. A provider may answer for such an address while its host is off.
fn addresses(resource: &Resource) -> Vec<(String, Address)> {
    let Program::Parts(parts) = &resource.exec else { return Vec::new() };
    let mut found = Vec::new();
    for part in parts {
        let Part::Address { address, prefix, interface, .. } = part.plain() else { continue };
        let is_target = |target: &str| target.split('/').next().is_some_and(|ip| ip.parse() == Ok(*address));
        if !resource.routes.iter().any(|route| is_target(&route.target)) {
            found.push((address.to_string(), Address::new(*address, *prefix, interface.clone())));
        }
    }
    found
}
