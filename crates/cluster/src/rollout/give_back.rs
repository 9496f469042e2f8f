//! Decides when a service that an undone or rolled-back `apply` had adopted may run on its own again.

use hastmon_core::time::Duration;

use super::terms::{GRACE, PATIENCE, Phase, Standing, Standings, Terms};
use crate::verdict::Verdict;

/// How long replies like these must have lasted until no node runs the parts that the trial added to `resource`.
/// `None` while one may still run or start them.
pub fn delay(terms: &Terms, all: &Standings, resource: &str, lease: Duration) -> Option<Duration> {
    let was_added = terms.added.contains(resource);
    let has_undone = |of: &Standing| (of.id, of.phase) == (terms.id, Phase::Undone);
    let may_run = |of: &Standing| of.has_new || of.is_stopping || (was_added && of.conditions.contains_key(resource));
    if all.len() * 2 <= terms.nodes.len() || all.values().any(|of| may_run(of) || !has_undone(of)) {
        return None;
    }
    // A silent node must first lose its lease, and a resource that stays does not report the stop of a single part.
    let is_certain = was_added && all.len() == terms.nodes.len();
    Some(if is_certain { Duration::ZERO } else { lease + GRACE })
}

/// Whether all `nodes` have stopped the parts that a rollback has taken out of `resource`.
pub fn has_stopped(resource: &str, nodes: usize, all: &Standings) -> Verdict {
    let may_run = |of: &Standing| of.is_stopping || of.conditions.get(resource).is_some_and(|it| it.is_busy);
    if all.len() < nodes || all.values().any(may_run) {
        return Verdict::Pending(PATIENCE, "a node has not confirmed its stop".into());
    }
    Verdict::Passed
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    #[test]
    fn service_returns_only_when_no_other_node_can_run_it() {
        let nodes = ["a", "b", "w"].map(String::from).to_vec();
        let terms = Terms { nodes, added: ["web".into()].into(), ..Terms::default() };
        let lease = Duration::from_secs(3);
        let with = |replies: &[Standing]| {
            let all: Standings = terms.nodes.iter().cloned().zip(replies.iter().cloned()).collect();
            delay(&terms, &all, "web", lease)
        };
        let done = || Standing { phase: Phase::Undone, ..Standing::default() };
        assert_eq!(with(&[done(), done(), done()]), Some(Duration::ZERO));
        assert_eq!(with(&[done(), done()]), Some(lease + GRACE));
        assert_eq!(with(&[done()]), None);
        assert_eq!(with(&[done(), done(), Standing { is_stopping: true, ..done() }]), None);
        assert_eq!(with(&[done(), done(), Standing { has_new: true, ..done() }]), None);
        assert_eq!(with(&[done(), done(), Standing { id: 1, ..done() }]), None);
    }
}
