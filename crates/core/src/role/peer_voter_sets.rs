//! Tracks which voter set each peer has reliably confirmed. One of two nodes may continue without its peer only if the
//! peer counts the same two voters and is not about to add a third. Otherwise the peer could return and win together
//! with the third node.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};

use crate::wire::peer::HeartbeatReply;

/// For each peer that has been heard from, the digest of the voter set that both nodes last agreed on. `None` means
/// that they do not agree, and only a heartbeat reply can change that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerVoterSets(BTreeMap<String, Option<u64>>);

impl PeerVoterSets {
    /// Handles a peer's heartbeat reply. `announced` is the digest of this node's voter set, if the peer knew that set
    /// when it replied. A peer that has learned of a third node from here may add it at any time, even if the local
    /// configuration has two nodes again.
    pub(crate) fn on_reply(&mut self, node: &str, announced: Option<u64>, reply: &HeartbeatReply) {
        let is_accepted = announced == Some(reply.voters);
        // The peer reports 0 as its voter set while it reads its record. It also reports 0 as its active set if a
        // holder has renewed the vote there without a quorum.
        if reply.voters != 0 && (!is_accepted || reply.active_voters != 0) {
            self.set(node, announced.filter(|announced| is_accepted && *announced == reply.active_voters));
        }
    }

    /// Handles a renewal of a lease that both of two nodes support. The renewal shows the holder's active set some
    /// heartbeats before a reply would, and also when no role machine sends heartbeats. `announced` is the holder's
    /// configured set. A renewal does not show whether the holder knows the local configuration.
    pub(crate) fn on_renewal(&mut self, node: &str, active: u64, announced: u64) {
        if self.0.get(node) != Some(&None) {
            self.set(node, Some(if announced == active { active } else { 0 }));
        }
    }

    /// Records the voter set that this node and `node` have agreed on.
    pub fn set(&mut self, node: &str, voters: Option<u64>) {
        match self.0.get_mut(node) {
            Some(known) => *known = voters,
            None => _ = self.0.insert(node.to_string(), voters),
        }
    }

    /// Records that this node announces the voter set `announced` from now on. Agreements on other sets become invalid,
    /// even if the configuration later returns to them.
    pub(crate) fn announce(&mut self, announced: u64) {
        self.0.values_mut().for_each(|voters| _ = voters.take_if(|voters| *voters != announced));
    }

    /// Merges what a role machine has learned since, and keeps only the entries of `nodes`.
    pub(crate) fn update(&mut self, later: &Self, nodes: &[String]) {
        later.0.iter().for_each(|(node, voters)| self.set(node, *voters));
        self.0.retain(|node, _| nodes.contains(node));
    }

    /// Whether `node` has agreed on this voter set. `None` if it has never been heard from.
    pub(crate) fn agrees(&self, node: &str, voters: u64) -> Option<bool> {
        self.0.get(node).map(|theirs| *theirs == Some(voters))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::lease::{Cluster, voter_sets_of_b};
    use crate::types::Role;

    const TWO: u64 = 2;
    const THREE: u64 = 3;

    fn answers(counts: &mut PeerVoterSets, announced: Option<u64>, (voters, active): (u64, u64)) -> Option<bool> {
        let reply = Cluster::new(Role::Secondary, &[], "", "").peer("b").answer(1, None);
        counts.on_reply("b", announced, &HeartbeatReply { voters, active_voters: active, ..reply });
        counts.agrees("b", TWO)
    }

    #[test]
    fn peer_about_to_add_a_third_disagrees_and_an_unsure_peer_changes_nothing() {
        for (reported, agrees) in
            [((TWO, TWO), true), ((THREE, TWO), false), ((TWO, THREE), false), ((TWO, 0), true), ((0, 0), true)]
        {
            assert_eq!(answers(&mut voter_sets_of_b(Some(TWO)), Some(TWO), reported), Some(agrees), "{reported:?}");
        }
    }

    #[test]
    fn after_announcing_a_third_node_only_a_reply_to_the_two_restores_agreement() {
        let mut counts = voter_sets_of_b(Some(TWO));
        [THREE, TWO].into_iter().for_each(|announced| counts.announce(announced));
        counts.on_renewal("b", TWO, TWO);
        assert_eq!(counts.agrees("b", TWO), Some(false));
        assert_eq!(answers(&mut counts, None, (TWO, TWO)), Some(false), "the reply is to an earlier heartbeat");
        assert_eq!(answers(&mut counts, Some(TWO), (TWO, TWO)), Some(true));
    }

    #[test]
    fn node_without_a_worker_learns_from_renewals_that_a_third_was_removed() {
        let mut counts = voter_sets_of_b(Some(THREE));
        for (active, announced, agrees) in [(THREE, TWO, false), (TWO, TWO, true), (TWO, THREE, false)] {
            counts.on_renewal("b", active, announced);
            assert_eq!(counts.agrees("b", TWO), Some(agrees));
        }
    }
}
