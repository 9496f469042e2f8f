//! A change of the nodes, and what speaks against it whatever the other nodes know: `hastmonctl check` says before what a reload would.

use alloc::format;
use alloc::string::String;

use super::Voters;

/// From the nodes in force to those of a file.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    /// In force.
    pub now: &'a Voters,
    /// Of the file.
    pub new: &'a Voters,
}

impl<'a> Change<'a> {
    /// The one of two nodes that goes. It has to have ended first: each of the two could go on alone.
    pub fn left_out_of_two(self) -> Option<&'a str> {
        let is_halved = (self.now.len(), self.new.len()) == (2, 1) && self.now.difference(self.new).len() == 1;
        self.now.iter().find(|node| is_halved && !self.new.contains(node))
    }

    /// Why not while a pause keeps so many votes for a node.
    pub fn why_not_while_kept(self, kept: Option<(&str, u32)>) -> Option<String> {
        let (holder, _) = kept.filter(|(holder, votes)| *votes > 0 && !self.new.contains(holder))?;
        Some(format!(
            "it is paused on {holder}, which the file does not have, and the votes would be kept for {holder} for ever. Next: hastmonctl resume, then \
             move it away (hastmonctl switchover), and try again"
        ))
    }

    /// Why not in one step: majorities of sets that are two steps apart need have no node in common.
    pub fn why_not_at_once(self) -> Option<String> {
        let Self { now, new } = self;
        let difference = now.difference(new);
        (difference.len() > 1).then(|| {
            let nodes = difference.join(", ");
            format!(
                "its nodes are {now} and would be {new}: one reload may add or remove one node (here {nodes} change)"
            )
        })
    }
}

/// What to do about [`Change::why_not_at_once`].
pub const ONE_BY_ONE: &str = "a file with one of these changes alone, reloaded on all nodes; then the other";
