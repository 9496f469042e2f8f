//! Detects that this node alone is cut off from the network of the resource's `address`, while heartbeats still
//! pass over a second network. The other nodes' addresses in that subnet stand in for the clients.
//!
//! "Alone" needs evidence: another node must report that it does reach somebody there. So nothing moves when the
//! network is dead for all, or between two hosts, which cannot tell whose side has failed.

use alloc::format;
use alloc::string::String;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::config::{Address, Host, Part, Program, Resource};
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
        self.cut_off_at.filter(|_| self.fault.is_none())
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

impl Supervisor {
    /// The subnet of the resource's addresses that is reached worst. `None` with a single network: a node that is
    /// cut off there loses its lease.
    fn worst_subnet(&self, common: &NodeShared) -> Option<(Reach, IpAddr, u8)> {
        let Program::Parts(parts) = self.program() else { return None };
        let members = self.quorum().filter(|_| self.settings.addresses().any(|node| !node.alternates.is_empty()))?;
        let of_part = |part: &Part| {
            let Part::Address { address, prefix, .. } = part else { return None };
            let network = network_of(*address, *prefix);
            Some((reach(common, members, network, *prefix)?, network, *prefix))
        };
        parts.iter().filter_map(of_part).min()
    }

    /// A path to another node has failed or is back.
    pub(crate) fn on_path_changed(&mut self, cx: &mut Context<'_>) {
        if self.worst_subnet(cx.common).is_some() {
            self.update_throttled(cx, |_| {});
        }
    }

    /// Updates what the eligibility test knows about the clients' network.
    pub(crate) fn check_network(&mut self, cx: &Context<'_>) {
        let worst = self.worst_subnet(cx.common);
        let others_reach = |members: &Quorum| members.replies().any(|(_, heard)| heard.readiness.reaches_network);
        let doubted = worst.filter(|(reach, ..)| *reach != Reach::Reached && self.quorum().is_some_and(others_reach));
        let lost = doubted.filter(|(reach, ..)| *reach == Reach::Lost);
        let cut_off_at = lost.map(|_| self.carryover.network.cut_off_at.unwrap_or(cx.now + grace(&self.settings)));
        let fault = lost.filter(|_| cut_off_at.is_some_and(|at| cx.now >= at)).map(|(_, network, prefix)| {
            let me = self.inbound.me();
            format!(
                "{me} reaches no other node in {network}/{prefix}, though others do: check its cable and switch port"
            )
        });
        let is_reached = matches!(worst, Some((Reach::Reached, ..)));
        self.carryover.network = ClientNetwork { is_reached, is_in_doubt: doubted.is_some(), cut_off_at, fault };
    }
}

#[cfg(test)]
mod tests;
