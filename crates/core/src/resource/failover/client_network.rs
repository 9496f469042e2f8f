//! Detects that this node alone is cut off from the network of the resource's `address`, while heartbeats still
//! pass over a second network. The other nodes' addresses in that subnet stand in for the clients.
//!
//! "Alone" needs evidence: another node must report that it does reach somebody there. So nothing moves when the
//! network is dead for all, or between two hosts, which cannot tell whose side has failed.

use alloc::format;
use alloc::string::String;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::config::{Address, Host, Part, Program, Resource};
use crate::resource::facts::Facts;
use crate::resource::{Context, NodeShared, Supervisor};
use crate::role::Quorum;
use crate::role::steady_plan::REST_BEATS;
use crate::time::{Duration, Instant};
use crate::transport::multipath::PATH_LAG_TIMEOUT;

/// Nodes notice a dead path this many heartbeats apart: a standby rests between its own, and then has to report.
const SKEW_BEATS: u32 = REST_BEATS + 2;

#[derive(Debug, Default)]
pub(crate) struct ClientNetwork {
    /// This node reaches another node on the network of each address.
    pub(crate) is_reached: bool,
    /// Another node reaches that network, and this one has not done so yet, or no longer does.
    pub(crate) is_in_doubt: bool,
    /// When being cut off starts to count.
    cut_off_at: Option<Instant>,
    /// Set once it counts.
    pub(crate) fault: Option<String>,
}

impl ClientNetwork {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.fault.is_some() { None } else { self.cut_off_at }
    }

    /// The state that follows from the present paths and replies. The eligibility test reads it.
    pub(in crate::resource) fn updated(&self, cx: &Context<'_>, facts: &Facts<'_>) -> Self {
        let Some((reach, network, prefix)) = worst_subnet(cx.common, facts) else { return Self::default() };
        let is_reached = reach == Reach::Reached;
        let is_in_doubt = !is_reached && facts.replies().any(|(_, reply)| reply.readiness.reaches_network);
        let mut next = Self { is_reached, is_in_doubt, cut_off_at: None, fault: None };
        if is_in_doubt && reach == Reach::Lost {
            let at = self.cut_off_at.unwrap_or(cx.now + grace(facts.settings));
            next.cut_off_at = Some(at);
            if cx.now >= at {
                let me = facts.inbound.me();
                next.fault = Some(format!(
                    "{me} reaches no other node in {network}/{prefix}, though others do: check its cable and switch port"
                ));
            }
        }
        next
    }
}

/// The state of one path to another node. The best path into a subnet counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Unreported,
    Lost,
    Reached,
}

/// How long this node must be the only one that is cut off. When a network fails or returns for all, the nodes
/// notice it at different times: a heartbeat has to be late, or a call has to time out and be made again.
fn grace(settings: &Resource) -> Duration {
    settings.heartbeat_interval * SKEW_BEATS + settings.timeout + PATH_LAG_TIMEOUT
}

fn network_of(ip: IpAddr, prefix: u8) -> IpAddr {
    let prefix = u32::from(prefix);
    match ip {
        IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & !u32::MAX.checked_shr(prefix).unwrap_or(0)).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::MAX.checked_shr(prefix).unwrap_or(0)).into(),
    }
}

/// `None`: no connected node has an address in this subnet.
fn reach(common: &NodeShared, members: &Quorum, network: IpAddr, prefix: u8) -> Option<Reach> {
    let is_inside = |ip: &IpAddr| network_of(*ip, prefix) == network;
    let leads_inside = |path: &&Address| match &path.host {
        Host::Ip(ip) => is_inside(ip),
        Host::Name(name) => common.dns.get(name).is_some_and(|ips| ips.iter().any(is_inside)),
    };
    let of_node = |node: &Address| {
        let state = |path: &Address| match common.paths.get(&path.text) {
            // The node is connected, so its only path works.
            _ if node.alternates.is_empty() => Reach::Reached,
            Some(true) => Reach::Reached,
            Some(false) => Reach::Lost,
            None => Reach::Unreported,
        };
        node.paths().filter(leads_inside).map(state).max()
    };
    members.connected_addresses().filter_map(of_node).max()
}

/// The subnet of the resource's addresses that is reached worst. `None` with a single network: a node that is cut off
/// there loses its lease.
fn worst_subnet(common: &NodeShared, facts: &Facts<'_>) -> Option<(Reach, IpAddr, u8)> {
    let Program::Parts(parts) = facts.program else { return None };
    let members = facts.quorum()?;
    if facts.settings.addresses().all(|node| node.alternates.is_empty()) {
        return None;
    }
    let of_part = |part: &Part| {
        let Part::Address { address, prefix, .. } = part else { return None };
        let network = network_of(*address, *prefix);
        Some((reach(common, members, network, *prefix)?, network, *prefix))
    };
    parts.iter().filter_map(of_part).min()
}

impl Supervisor {
    /// A path to another node has failed or is back.
    pub(crate) fn on_path_changed(&mut self, cx: &mut Context<'_>) {
        if worst_subnet(cx.common, &self.facts()).is_some() {
            self.update_throttled(cx, |_| {});
        }
    }
}

#[cfg(test)]
mod tests;
