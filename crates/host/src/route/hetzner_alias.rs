//! Alias IPs in a private network of Hetzner Cloud. A move takes the address from one server, and then gives it to
//! another. Each step is asynchronous, has no condition, and replaces the server's whole list.

use std::fs::File;
use std::time::Duration;

use hastmon_core::route::{Call, Fault, Reading};
use rustix::fs::{FlockOperation, flock};
use serde_json::{Value, json};

use super::Api;
use super::hetzner::{API, Hetzner, find, server};
use super::local::is_in_range;
use super::rest::{escape, items, text};

/// The pauses before the reads that wait for one step. Both steps fit into the time limit of a call.
const PAUSES_MS: [u64; 5] = [300, 500, 1000, 2000, 3000];

pub(super) struct HetznerAlias;

/// The ID of the network: that of the line, or else the only one of this node's server.
fn network_of(call: &Call, own: &Value) -> Result<String, Fault> {
    let attached: Vec<String> = items(own, "/private_net").iter().map(|it| text(it, "/network")).collect();
    match (call.route.option("network"), attached.as_slice()) {
        (Some(id), _) if attached.iter().any(|known| known == id) => Ok(id.to_owned()),
        (Some(id), _) => Err(Fault::denied(format!("this server is not attached to the network {id}"))),
        (None, [only]) => Ok(only.clone()),
        (None, []) => Err(Fault::denied("this server is not attached to a private network")),
        (None, all) => Err(Fault::denied(format!("this server is in the networks {}: add network=ID", all.join(", ")))),
    }
}

fn aliases(server: &Value, network: &str) -> Vec<String> {
    let attachments = items(server, "/private_net").iter().filter(|it| text(it, "/network") == network);
    attachments.flat_map(|it| items(it, "/alias_ips")).map(|ip| text(ip, "")).collect()
}

/// Adds the address to a server's list, or removes it. Returns whether that has taken effect.
#[expect(clippy::disallowed_methods, reason = "the helper process has no event loop to block")]
fn change(call: &Call, id: &str, network: &str, is_wanted: bool) -> Result<bool, Fault> {
    let (target, mut list) = (&call.route.target, aliases(&server(call, id)?, network));
    if list.contains(target) == is_wanted {
        return Ok(true);
    }
    list.retain(|ip| ip != target);
    list.extend(is_wanted.then(|| target.clone()));
    let body = json!({ "network": network.parse::<u64>().ok(), "alias_ips": list });
    API.send(call, "POST", &format!("/servers/{}/actions/change_alias_ips", escape(id)), &body)?;
    for pause in PAUSES_MS {
        std::thread::sleep(Duration::from_millis(pause));
        if aliases(&server(call, id)?, network).contains(target) == is_wanted {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Api for HetznerAlias {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Hetzner.own_id(call)
    }

    fn current(&self, call: &Call, own_id: &str) -> Result<Reading, Fault> {
        let own = server(call, own_id)?;
        let network = network_of(call, &own)?;
        let has_alias = |server: &Value| aliases(server, &network).contains(&call.route.target);
        let holder = if has_alias(&own) { Some(own) } else { find(call, "servers", has_alias)? };
        Ok(Reading { holder: text(&holder.unwrap_or_default(), "/id"), handle: network, ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        // Routes that move here together take turns, so that none writes an outdated list. If one does so despite
        // that, the next read of the other route repairs it.
        let turn = File::open(call.route.token_file().unwrap_or_default());
        let _ = turn.as_ref().map(|file| flock(file, FlockOperation::LockExclusive));
        if !seen.holder.is_empty() && !change(call, &seen.holder, &seen.handle, false)? {
            return Err(Fault::unavailable(format!("the server {} still has the address", seen.holder)));
        }
        change(call, own_id, &seen.handle, true).map(drop)
    }

    fn compare(&self, call: &Call, own_id: &str, nodes: &[String]) -> Result<Vec<String>, Fault> {
        let network = network_of(call, &server(call, own_id)?)?;
        let found = API.get(call, &format!("/networks/{}", escape(&network)))?;
        let ranges: Vec<String> = items(&found, "/network/subnets").iter().map(|it| text(it, "/ip_range")).collect();
        if !ranges.is_empty() && ranges.iter().all(|range| is_in_range(&call.route, range) == Some(false)) {
            return Err(Fault::denied(format!("the address is outside the network's subnets ({})", ranges.join(", "))));
        }
        Hetzner.compare(call, own_id, nodes)
    }
}
