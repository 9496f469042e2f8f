//! Tracks which voter set each peer has reliably confirmed. One of two nodes may continue without its peer only if the
//! peer counts the same two voters and is not about to add a third. Otherwise the peer could return and win together
//! with the third node.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};

use crate::wire::peer::Heard;

/// For each peer that has been heard from, the digest of the voter set that both nodes last agreed on. `None` means
/// that they do not agree, and only a heartbeat reply can change that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(BTreeMap<String, Option<u64>>);

impl Counts {
    /// Handles a peer's heartbeat reply. `told` is the digest of this node's voter set, if the peer knew that set when
    /// it replied. A peer that has learned of a third node from here may add it at any time, even if the local
    /// configuration has two nodes again.
    pub(crate) fn on_answer(&mut self, node: &str, told: Option<u64>, heard: &Heard) {
        let is_accepted = told == Some(heard.voters);
        // The peer reports 0 as its voter set while it reads its record. It also reports 0 as its active set if a
        // holder has renewed the vote there without a quorum.
        if heard.voters != 0 && (!is_accepted || heard.in_force != 0) {
            self.note(node, told.filter(|told| is_accepted && *told == heard.in_force));
        }
    }

    /// Handles a renewal of a lease that both of two nodes support. The renewal shows the holder's active set some
    /// heartbeats before a reply would, and also when no role machine sends heartbeats. `told` is the holder's
    /// configured set. A renewal does not show whether the holder knows the local configuration.
    pub(crate) fn on_renewal(&mut self, node: &str, in_force: u64, told: u64) {
        if self.0.get(node) != Some(&None) {
            self.note(node, Some(if told == in_force { in_force } else { 0 }));
        }
    }

    /// Records the voter set that this node and `node` have agreed on.
    pub fn note(&mut self, node: &str, voters: Option<u64>) {
        match self.0.get_mut(node) {
            Some(known) => *known = voters,
            None => _ = self.0.insert(node.to_string(), voters),
        }
    }

    /// Records that this node announces the voter set `told` from now on. Agreements on other sets become invalid, even
    /// if the configuration later returns to them.
    pub(crate) fn tell(&mut self, told: u64) {
        self.0.values_mut().for_each(|voters| _ = voters.take_if(|voters| *voters != told));
    }

    /// Merges what a role machine has learned since, and keeps only the entries of `nodes`.
    pub(crate) fn update(&mut self, later: &Self, nodes: &[String]) {
        later.0.iter().for_each(|(node, voters)| self.note(node, *voters));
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
    use crate::testing::lease::{Cluster, counts_of_b};
    use crate::types::Role;

    const TWO: u64 = 2;
    const THREE: u64 = 3;

    fn answers(counts: &mut Counts, told: Option<u64>, (voters, in_force): (u64, u64)) -> Option<bool> {
        let heard = Cluster::new(Role::Secondary, &[], "", "").peer("b").answer(1, None);
        counts.on_answer("b", told, &Heard { voters, in_force, ..heard });
        counts.agrees("b", TWO)
    }

    #[test]
    fn a_node_that_is_about_to_count_a_third_does_not_agree_and_one_that_does_not_know_yet_changes_nothing() {
        for (said, agrees) in
            [((TWO, TWO), true), ((THREE, TWO), false), ((TWO, THREE), false), ((TWO, 0), true), ((0, 0), true)]
        {
            assert_eq!(answers(&mut counts_of_b(Some(TWO)), Some(TWO), said), Some(agrees), "{said:?}");
        }
    }

    #[test]
    fn after_a_third_node_was_told_of_only_an_answer_to_the_two_counts() {
        let mut counts = counts_of_b(Some(TWO));
        [THREE, TWO].into_iter().for_each(|told| counts.tell(told));
        counts.on_renewal("b", TWO, TWO);
        assert_eq!(counts.agrees("b", TWO), Some(false));
        assert_eq!(answers(&mut counts, None, (TWO, TWO)), Some(false), "it is to a beat of before");
        assert_eq!(answers(&mut counts, Some(TWO), (TWO, TWO)), Some(true));
    }

    #[test]
    fn a_node_without_a_worker_hears_by_renewals_that_a_third_has_gone() {
        let mut counts = counts_of_b(Some(THREE));
        for (in_force, told, agrees) in [(THREE, TWO, false), (TWO, TWO, true), (TWO, THREE, false)] {
            counts.on_renewal("b", in_force, told);
            assert_eq!(counts.agrees("b", TWO), Some(agrees));
        }
    }
}
