//! How many connections callers may have at once. Counts them, and says when there is no place; knows no socket.

use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;

/// Connections of one address at once, besides [`PER_RESOURCE`]: enough for a host that starts many things at once, too few to be a burden.
const PER_ADDRESS: usize = 32;
/// Connections of one address at once for each resource: both of a handshake, a poll and a complaint.
const PER_RESOURCE: usize = 4;
/// Connections of all addresses at once, besides [`ALL_PER_RESOURCE`]: more than a cluster needs.
const ALL_ADDRESSES: usize = 256;
/// Connections of all addresses at once for each resource: of four other nodes, over two networks, and those that these replace.
const ALL_PER_RESOURCE: usize = 16;
/// Whatever the numbers above come to, this part of the process's descriptors is not for callers on the network: workers need them, and
/// the administrator at the control socket.
const KEPT_PART: u64 = 2;
/// Connections to the control socket at once.
const MAX_CONTROL: usize = 64;
/// Collectors of metrics at once: more than anybody has, and what each is answered takes memory.
const MAX_COLLECTORS: usize = 8;

/// Who share their places.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Whose {
    /// All at the control socket.
    Control,
    /// All at an address of the configuration.
    Address(IpAddr),
    /// A node that has shown its key at another address. Several may be behind one translator.
    Node(IpAddr, String),
}

impl Whose {
    /// Where on the network they are.
    pub(super) const fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Control => None,
            Self::Address(address) | Self::Node(address, _) => Some(*address),
        }
    }
}

/// Counts a connection for as long as it lives.
#[derive(Debug)]
pub(super) struct Slot {
    _count: Rc<()>,
    pub(super) address: Option<IpAddr>,
}

/// Those that are taken.
#[derive(Debug)]
pub(super) struct Places {
    /// A copy of it goes with each connection.
    counts: HashMap<Whose, Rc<()>>,
    /// As many connections on the network as the descriptors allow.
    most: usize,
    /// A copy of it goes with each collector of metrics.
    collectors: Rc<()>,
}

impl Places {
    /// `descriptors`: how many this process may have; `None`: any number.
    pub(super) fn new(descriptors: Option<u64>) -> Self {
        let most = descriptors.and_then(|all| usize::try_from(all / KEPT_PART).ok()).unwrap_or(usize::MAX);
        Self { counts: HashMap::new(), most, collectors: Rc::default() }
    }

    /// A place in a daemon with so many resources, or why there is none.
    pub(super) fn take(&mut self, whose: &Whose, resources: usize) -> Result<Slot, String> {
        self.counts.retain(|_, count| Rc::strong_count(count) > 1);
        let address = whose.address();
        let limit = if address.is_some() { PER_ADDRESS + PER_RESOURCE * resources } else { MAX_CONTROL };
        let all = self.most.min(ALL_ADDRESSES + ALL_PER_RESOURCE * resources);
        // The control socket has its own limit: the administrator gets in when the network is full.
        let is_full = address.is_some() && self.on_network() >= all;
        let count = self.counts.entry(whose.clone()).or_default();
        if is_full || Rc::strong_count(count) > limit {
            return Err(format!("more than {limit} connections of it, or {all} of all"));
        }
        Ok(Slot { _count: Rc::clone(count), address })
    }

    /// A place for a collector of metrics.
    pub(super) fn for_collector(&self) -> Option<Slot> {
        let is_free = Rc::strong_count(&self.collectors) <= MAX_COLLECTORS;
        is_free.then(|| Slot { _count: Rc::clone(&self.collectors), address: None })
    }

    /// Descriptors that callers on the network could have, and do not use.
    pub(super) fn spare(&self) -> usize {
        self.most.saturating_sub(self.on_network())
    }

    fn on_network(&self) -> usize {
        let counts = self.counts.iter().filter(|(whose, _)| whose.address().is_some());
        counts.map(|(_, count)| Rc::strong_count(count) - 1).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_behind_one_address_has_places_for_all_its_resources() {
        let mut places = Places::new(Some(20_000));
        let gateway = IpAddr::from([192, 0, 2, 1]);
        let mut taken = Vec::new();
        for node in ["b", "c"].map(|node| Whose::Node(gateway, node.to_string())) {
            taken.extend((0..5000).map_while(|_| places.take(&node, 1000).ok()));
        }
        assert_eq!(taken.len(), 2 * (PER_ADDRESS + PER_RESOURCE * 1000));
        assert_eq!(places.spare(), 10_000 - taken.len());
        drop(taken);
        assert_eq!(places.spare(), 10_000);
    }
}
