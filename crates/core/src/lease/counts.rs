//! Which voters the other nodes count, as far as can be relied on. Of two nodes one goes on without the other only if that one counts the same two, and is
//! not about to count a third: with that one it could win when it is back.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};

use crate::wire::peer::Heard;

/// For each node that was heard, the digest of the voters on which both have agreed last; `None`: they have not, and only an answer can change that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(BTreeMap<String, Option<u64>>);

impl Counts {
    /// A node has answered. `told`: the voters of this node, if it knew of them by then. One that has heard of a third node from here may take that step
    /// at any time, though the file here has two again.
    pub(crate) fn on_answer(&mut self, node: &str, told: Option<u64>, heard: &Heard) {
        let is_accepted = told == Some(heard.voters);
        // Voters are 0 while its record is being read; those in force also when a holder has renewed its vote there without a majority.
        if heard.voters != 0 && (!is_accepted || heard.in_force != 0) {
            self.note(node, told.filter(|told| is_accepted && *told == heard.in_force));
        }
    }

    /// A lease that both of two nodes carry tells what its holder has in force, some heartbeats before that one is asked, and where no tenure asks.
    /// `told`: the voters of its file. It does not tell whether that node knows the file here.
    pub(crate) fn on_renewal(&mut self, node: &str, in_force: u64, told: u64) {
        if self.0.get(node) != Some(&None) {
            self.note(node, Some(if told == in_force { in_force } else { 0 }));
        }
    }

    /// What both have agreed on.
    pub fn note(&mut self, node: &str, voters: Option<u64>) {
        match self.0.get_mut(node) {
            Some(known) => *known = voters,
            None => _ = self.0.insert(node.to_string(), voters),
        }
    }

    /// The others hear of these voters from now on. What was agreed on others is good no more, also when the file has those again.
    pub(crate) fn tell(&mut self, told: u64) {
        self.0.values_mut().for_each(|voters| _ = voters.take_if(|voters| *voters != told));
    }

    /// What a tenure has heard since, of these nodes.
    pub(crate) fn update(&mut self, later: &Self, nodes: &[String]) {
        later.0.iter().for_each(|(node, voters)| self.note(node, *voters));
        self.0.retain(|node, _| nodes.contains(node));
    }

    /// Whether a node counts these voters; `None`: it was never heard.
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
