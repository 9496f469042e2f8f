//! Limits the number of simultaneous inbound connections. Only counts them, and handles no sockets.

use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

/// The base limit per address, to which [`PER_RESOURCE`] is added. Enough for a host that starts many things at once,
/// but too few to be a burden.
const PER_ADDRESS: usize = 32;
/// The additional connections per address for each resource: two for a handshake, a poll and a complaint.
const PER_RESOURCE: usize = 4;
/// The base limit for all addresses together, to which [`ALL_PER_RESOURCE`] is added. More than a cluster needs.
const ALL_ADDRESSES: usize = 256;
/// The additional connections of all addresses for each resource: four peers, two networks, and the connections that
/// they replace.
const ALL_PER_RESOURCE: usize = 16;
/// Network clients may use at most the descriptor limit divided by this value. Workers and the control socket need the
/// rest.
const NETWORK_SHARE_DIVISOR: u64 = 2;
/// The maximum number of connections to the control socket.
const MAX_CONTROL: usize = 64;
/// The maximum number of simultaneous metrics collectors. Each reply takes memory.
const MAX_COLLECTORS: usize = 8;

/// A group of clients that share one connection limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum ClientGroup {
    /// The clients of the control socket that may send any request.
    Control,
    /// The members of `control_group`, who must not be able to lock out root.
    Readers,
    /// All clients at one configured address.
    Address(IpAddr),
    /// A node that has proved its key from another address. Several nodes may be behind one NAT.
    Node(IpAddr, String),
}

impl ClientGroup {
    /// The group's network address.
    pub(super) const fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Control | Self::Readers => None,
            Self::Address(address) | Self::Node(address, _) => Some(*address),
        }
    }
}

/// Counts a connection for as long as it lives.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    _count: Rc<()>,
    pub(super) address: Option<IpAddr>,
    /// The client may send only requests that change nothing.
    pub(super) is_reader: bool,
}

/// Counts the open connections of each group of clients, so that none exceeds its limit.
#[derive(Debug)]
pub(super) struct ConnectionLimits {
    /// Each connection holds a clone of its group's counter.
    counts: HashMap<ClientGroup, Rc<()>>,
    /// The number of network connections that the descriptor limit allows.
    max_network: usize,
    /// Each metrics collector holds a clone of this counter.
    collectors: Rc<()>,
}

impl ConnectionLimits {
    /// `descriptors` is the process's descriptor limit; `None` means unlimited.
    pub(super) fn new(descriptors: Option<u64>) -> Self {
        let max_network =
            descriptors.and_then(|all| usize::try_from(all / NETWORK_SHARE_DIVISOR).ok()).unwrap_or(usize::MAX);
        Self { counts: HashMap::new(), max_network, collectors: Rc::default() }
    }

    /// Takes a slot for a connection, or says why there is none. The limits grow with `resources`.
    pub(super) fn take(&mut self, group: &ClientGroup, resources: usize) -> Result<ConnectionSlot, String> {
        self.counts.retain(|_, count| Rc::strong_count(count) > 1);
        let address = group.address();
        let limit = if address.is_some() { PER_ADDRESS + PER_RESOURCE * resources } else { MAX_CONTROL };
        let all = self.max_network.min(ALL_ADDRESSES + ALL_PER_RESOURCE * resources);
        // The control socket has its own limit, so the administrator can connect when the network slots are full.
        let is_full = address.is_some() && self.on_network() >= all;
        let count = self.counts.entry(group.clone()).or_default();
        if is_full || Rc::strong_count(count) > limit {
            return Err(format!("more than {limit} connections from this address, or {all} in total"));
        }
        Ok(ConnectionSlot { _count: Rc::clone(count), address, is_reader: *group == ClientGroup::Readers })
    }

    /// Takes a slot for a metrics collector.
    pub(super) fn for_collector(&self) -> Option<ConnectionSlot> {
        let is_free = Rc::strong_count(&self.collectors) <= MAX_COLLECTORS;
        is_free.then(|| ConnectionSlot { _count: Rc::clone(&self.collectors), address: None, is_reader: true })
    }

    /// The number of descriptors available to network clients that are unused.
    pub(super) fn spare(&self) -> usize {
        self.max_network.saturating_sub(self.on_network())
    }

    fn on_network(&self) -> usize {
        let counts = self.counts.iter().filter(|(group, _)| group.address().is_some());
        counts.map(|(_, count)| Rc::strong_count(count) - 1).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_behind_one_address_has_slots_for_all_its_resources() {
        let mut limits = ConnectionLimits::new(Some(20_000));
        let gateway = IpAddr::from([192, 0, 2, 1]);
        let mut taken = Vec::new();
        for node in ["b", "c"].map(|node| ClientGroup::Node(gateway, node.to_string())) {
            taken.extend((0..5000).map_while(|_| limits.take(&node, 1000).ok()));
        }
        assert_eq!(taken.len(), 2 * (PER_ADDRESS + PER_RESOURCE * 1000));
        assert_eq!(limits.spare(), 10_000 - taken.len());
        drop(taken);
        assert_eq!(limits.spare(), 10_000);
    }
}
