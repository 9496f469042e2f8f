//! A node's report to its peers about a node that it misses.

use alloc::string::String;

/// A node that got the reporter's vote, has not released it, and has not been heard by the reporter for a full lease
/// time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissedNode {
    /// The name of the missed node.
    pub node: String,
    /// The epoch for which the node had the vote.
    pub epoch: u64,
    /// The reporter is running the fence script for this node.
    pub is_being_fenced: bool,
}
