//! Checks of a membership change that do not depend on the state of other nodes. `hastmonctl check` uses them to
//! predict whether a reload would be refused.

use alloc::format;
use alloc::string::String;

use super::Voters;

/// A change from the active voter set to a newly configured one.
#[derive(Clone, Copy, Debug)]
pub struct MembershipChange<'a> {
    /// The active voter set.
    pub active: &'a Voters,
    /// The newly configured voter set.
    pub new: &'a Voters,
}

impl<'a> MembershipChange<'a> {
    /// The node that is removed, if the change is from two nodes to one. That node must be down first, because each of
    /// the two could continue alone.
    pub fn removed_from_pair(self) -> Option<&'a str> {
        let is_halved = (self.active.len(), self.new.len()) == (2, 1) && self.active.difference(self.new).len() == 1;
        self.active.iter().find(|node| is_halved && !self.new.contains(node))
    }

    /// The reason to refuse the change if it removes the node to which votes are pinned. `pinned` is that node
    /// and the number of its pinned votes.
    pub fn why_not_while_pinned(self, pinned: Option<(&str, u32)>) -> Option<String> {
        let (holder, _) = pinned.filter(|(holder, votes)| *votes > 0 && !self.new.contains(holder))?;
        Some(format!(
            "the resource is paused on {holder}, or has its only in-sync copy there. {holder} is not in the new \
             configuration, so the votes would be kept for {holder} forever. Next: hastmonctl resume if it is paused, then \
             move it away (hastmonctl switchover), and try again"
        ))
    }

    /// The reason to refuse the change if it adds or removes more than one node. Quorums of sets that are two steps
    /// apart need not share a voter.
    pub fn why_not_in_one_step(self) -> Option<String> {
        let Self { active, new } = self;
        let difference = active.difference(new);
        (difference.len() > 1).then(|| {
            let nodes = difference.join(", ");
            format!(
                "its nodes are {active} and would be {new}: one reload may add or remove one node (here {nodes} change)"
            )
        })
    }
}

/// The advice that accompanies [`MembershipChange::why_not_in_one_step`].
pub const ONE_BY_ONE_HINT: &str = "make one of these changes and reload on all nodes; then make the next";
