//! Decides whether a node that does not answer may still be serving replicated data. An ordinary lease expires, but one
//! that rests on pinned votes does not, so no wait makes such a node safe. Every command and warning uses this decision.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::in_sync::InSyncSet;

/// The state of a voter that answers, which may be this node.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'a> {
    /// The node that has answered.
    pub node: &'a str,
    /// The node to which its vote is pinned.
    pub pinned_to: Option<&'a str>,
    /// A voter without a set may have lost its record, and a pin with it.
    pub set: Option<&'a InSyncSet>,
    /// Its copy is writable.
    pub leads: bool,
}

/// All that one node knows about the pins of a resource.
#[derive(Clone, Debug)]
pub struct Poll<'a> {
    /// The answers that this node has.
    pub answers: Vec<Answer<'a>>,
    /// The nodes that may have a copy.
    pub data_nodes: Vec<&'a str>,
    /// The number of voters.
    pub voters: usize,
    /// The votes that another node needs for a lease, including its own.
    pub needed: usize,
    /// The resource has `only_copy_needs_quorum off` or `primary_needs_peer off`.
    pub pins_only_copy: bool,
}

/// The data nodes that do not answer, and may still be serving.
pub fn unseen_primaries<'a>(poll: &Poll<'a>) -> Vec<&'a str> {
    let answers = || poll.answers.iter();
    let with_record = || answers().filter(|answer| answer.set.is_some());
    // Only a member is promoted, and only a primary adds members. A forced node's set proves nothing about the others.
    let newest =
        answers().filter_map(|answer| answer.set).filter(|set| !set.is_provisional()).max_by_key(|set| set.id());
    let are_members_heard =
        newest.is_some_and(|set| set.members.iter().all(|member| with_record().any(|of| of.node == member.node)));
    let unknown_votes = poll.voters.saturating_sub(with_record().count());
    let may_miss_pins = poll.pins_only_copy
        && unknown_votes >= poll.needed
        && !are_members_heard
        && !answers().any(|answer| answer.leads);
    let silent = poll.data_nodes.iter().copied().filter(|node| answers().all(|answer| answer.node != *node));
    silent.filter(|node| may_miss_pins || answers().any(|answer| answer.pinned_to == Some(node))).collect()
}

/// Refuses a command that could lead to a second primary, unless the operator has stated that each `unseen` one is `off`.
///
/// # Errors
/// The refusal, with both ways out.
pub fn require_off(resource: &str, unseen: &[String], off: &[String]) -> Result<(), String> {
    match unseen.iter().find(|node| !off.contains(node)) {
        None => Ok(()),
        Some(node) => Err(format!(
            "{node} is unreachable and MAY STILL BE SERVING {resource}, so two servers could take writes. Bring {node} back \
             into contact. If it is lost, switch it off, keep it off, and add: --host-is-off {node}"
        )),
    }
}

/// The refusal to remove an unseen primary. No statement helps, because the votes would stay pinned to it.
pub fn cannot_remove(resource: &str, node: &str) -> String {
    format!(
        "node {node} would be removed, but is unreachable and MAY STILL BE SERVING {resource}. Bring it back and drain it. If it \
         is lost, switch it off, and first run on the node with the best data: hastmonctl takeover {resource}"
    )
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{CopyId, Member};

    use super::*;

    fn set(version: u64, nodes: &[&str]) -> InSyncSet {
        let members = nodes.iter().map(|node| Member { node: (*node).into(), copy: CopyId(1) }).collect();
        InSyncSet { version, members, ..InSyncSet::default() }
    }

    fn poll<'a>(answers: &[Answer<'a>]) -> Poll<'a> {
        Poll { answers: answers.into(), data_nodes: ["a", "b"].into(), voters: 3, needed: 2, pins_only_copy: true }
    }

    #[test]
    fn forcing_that_has_ended_does_not_hide_the_primary() {
        let forced = InSyncSet { overrides: Some((0, 1)), ..set(2, &["b"]) };
        let answer = Answer { node: "b", pinned_to: None, set: Some(&forced), leads: false };
        assert_eq!(unseen_primaries(&poll(&[answer])), ["a"]);
    }

    fn free<'a>(node: &'a str, set: &'a InSyncSet) -> Answer<'a> {
        Answer { node, pinned_to: None, set: Some(set), leads: false }
    }

    #[test]
    fn pin_of_any_voter_counts_until_its_holder_answers() {
        let only_a = set(2, &["a"]);
        let [a, b, w] = ["a", "b", "w"].map(|node| free(node, &only_a));
        let pinned = |answer| Answer { pinned_to: Some("a"), ..answer };
        for pins_only_copy in [true, false] {
            for answers in [[pinned(b), w], [b, pinned(w)], [Answer { leads: true, ..b }, pinned(w)]] {
                assert_eq!(unseen_primaries(&Poll { pins_only_copy, ..poll(&answers) }), ["a"]);
            }
        }
        assert!(unseen_primaries(&poll(&[a, pinned(b), pinned(w)])).is_empty());
        // An orderly shutdown has released the votes.
        assert!(unseen_primaries(&poll(&[b, w])).is_empty());
    }

    #[test]
    fn silent_or_reinstalled_voters_may_hide_a_quorum_of_pins() {
        let (both, only_b) = (set(1, &["a", "b"]), set(2, &["b"]));
        let (b, new) = (free("b", &both), |node| Answer { set: None, ..free(node, &both) });
        for answers in [&[b][..], &[b, new("w")], &[new("b"), new("w")]] {
            assert_eq!(unseen_primaries(&poll(answers)), ["a"]);
            assert!(unseen_primaries(&Poll { pins_only_copy: false, ..poll(answers) }).is_empty());
        }
        assert!(unseen_primaries(&poll(&[free("b", &only_b)])).is_empty());
        assert!(unseen_primaries(&poll(&[Answer { leads: true, ..b }])).is_empty());
        let of_five = poll(&[b, free("v", &both), free("w", &both)]);
        assert!(unseen_primaries(&Poll { voters: 5, needed: 3, ..of_five }).is_empty());
    }

    #[test]
    fn each_unseen_primary_must_be_named() {
        let both = ["a", "c"].map(String::from);
        assert!(require_off("db", &both, &both[..1]).unwrap_err().ends_with("--host-is-off c"));
        assert_eq!(require_off("db", &both, &both), Ok(()));
    }
}
