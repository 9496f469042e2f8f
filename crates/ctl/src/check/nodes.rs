//! Checks based on the local daemon's view of the nodes: how many may fail right now, the progress of a change to the
//! node list, and the next step.

use std::collections::BTreeSet;

use hastmon_core::lease::Voters;
use hastmon_core::lease::membership_change::{MembershipChange, ONE_BY_ONE_HINT};
use hastmon_core::wire::detail::StatusDetail;

/// The name of the shared setting that holds the node list.
const NODES: &str = "nodes";

/// Describes which nodes have the same node list, and the next step if not all do. `listed`: the nodes in the file.
pub(super) fn progress(listed: &[String], detail: &StatusDetail) -> String {
    let wanted: BTreeSet<&str> = listed.iter().map(String::as_str).collect();
    let current: BTreeSet<&str> = detail.nodes.iter().map(|node| node.node.as_str()).collect();
    if wanted != current {
        let next = match why_not_reload(listed, detail) {
            Some(_) => "fix the errors before you run hastmonctl reload",
            None => "hastmonctl reload",
        };
        let names = current.into_iter().collect::<Vec<_>>().join(" ");
        return format!("none yet: hastmon still runs here with {names}. Next: {next}");
    }
    // A node that contacts no peer because of a severe problem, such as a replaced host, must not recommend its file.
    if let Some(problem) = detail.findings.iter().find(|problem| problem.is_severe() && detail.reachable.is_none()) {
        return format!("unknown: {}", problem.text());
    }
    let others = detail.differences.iter().filter(|other| other.setting == NODES).map(|other| other.node.as_str());
    // A removed node does not need the file.
    let (others, gone): (Vec<&str>, Vec<&str>) = others.partition(|node| wanted.contains(node));
    let is_here = |node: &str| node == detail.node || Some(node) == detail.node.split('.').next();
    let silent: Vec<&str> = detail
        .nodes
        .iter()
        .filter(|node| node.role.is_none() && !is_here(&node.node))
        .map(|node| node.node.as_str())
        .filter(|node| !others.contains(node))
        .collect();
    let have: Vec<&str> = wanted.into_iter().filter(|node| !others.contains(node) && !silent.contains(node)).collect();
    let mut text = have.join(" ");
    if !others.is_empty() {
        let others = others.join(" and ");
        text += &format!(". Next: copy the configuration to {others}, and run hastmonctl reload there");
    }
    if !gone.is_empty() {
        text += &format!(". Removed from the configuration but still running: {}; stop hastmon there", gone.join(" "));
    }
    if !silent.is_empty() && detail.reachable == u32::try_from(listed.len()).ok() {
        text += &format!(
            ". Reachable, but not connecting to this node: {}; if this lasts, check the firewall of this host",
            silent.join(" ")
        );
    } else if !silent.is_empty() {
        text += &format!(". Not connected: {}; each needs this configuration and a running hastmon", silent.join(" "));
    }
    if others.is_empty()
        && silent.is_empty()
        && usize::try_from(detail.voters).is_ok_and(|voters| voters != listed.len())
    {
        text += &format!(". Votes are still counted among {}; this changes automatically", detail.voters);
    }
    text
}

/// Why a reload of this file would certainly be refused, with what to do instead. `listed`: the nodes of the file.
pub(super) fn why_not_reload(listed: &[String], detail: &StatusDetail) -> Option<String> {
    // Legacy nodes do not vote, so any change is accepted among them.
    let current: Vec<String> = detail.nodes.iter().map(|node| node.node.clone()).collect();
    let (wanted, current) = (Voters::new(listed.iter().cloned()), Voters::new(current));
    if current == wanted || detail.voters == 0 {
        return None;
    }
    let change = MembershipChange { active: &current, new: &wanted };
    if let Some(other) = change.removed_from_pair() {
        // Only the daemon knows whether the other node was seen to shut down.
        return (detail.reachable == Some(2))
            .then(|| format!("{other} runs hastmon and could also continue alone. Next: stop hastmon on {other}"));
    }
    if let Some(why) =
        change.why_not_while_pinned(detail.pinned_votes.as_ref().map(|(holder, votes)| (holder.as_str(), *votes)))
    {
        return Some(why);
    }
    if let Some(in_reach) = detail.reachable.filter(|in_reach| *in_reach < detail.needed) {
        return Some(format!(
            "the node list cannot change while {in_reach} of {} nodes are reachable and {} are needed. Next: start \
             hastmon on the others. If too many are permanently lost, see hastmon(8), the end of \"Changing the \
             nodes\"",
            current.len(),
            detail.needed
        ));
    }
    change.why_not_in_one_step().map(|why| format!("{why}. Next: {ONE_BY_ONE_HINT}"))
}

/// The text after the configured number of nodes that may fail, for when fewer may fail right now.
pub(super) fn may_fail_suffix(may_fail: usize, now: Option<u32>) -> String {
    match now {
        _ if may_fail == 0 => String::new(),
        None => " when all of them work".to_string(),
        Some(now) if usize::try_from(now).is_ok_and(|now| now >= may_fail) => String::new(),
        Some(0) => " when all of them work, and none now".to_string(),
        Some(now) => format!(" when all of them work, and {now} now"),
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::types::{Role, State};
    use hastmon_core::wire::detail::ConfigDifference;
    use hastmon_core::wire::detail::NodeDetail;

    use super::*;

    fn detail(connected: &[&str], silent: &[&str], others: &[&str]) -> StatusDetail {
        let node = |role| move |name: &&str| NodeDetail { node: (*name).into(), role, ..NodeDetail::default() };
        let differs = |name: &&str| ConfigDifference {
            node: (*name).into(),
            setting: NODES.into(),
            here: String::new(),
            there: String::new(),
        };
        let nodes = connected.iter().map(node(Some(Role::Secondary))).chain(silent.iter().map(node(None)));
        StatusDetail {
            node: "a.lab".into(),
            nodes: nodes.collect(),
            voters: u32::try_from(connected.len() + silent.len()).unwrap(),
            differences: others.iter().map(differs).collect(),
            ..StatusDetail::default()
        }
    }

    fn listed(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_string()).collect()
    }

    #[test]
    fn current_redundancy_is_reported_separately_from_configured() {
        assert_eq!(may_fail_suffix(1, Some(1)), "");
        assert_eq!(may_fail_suffix(1, Some(0)), " when all of them work, and none now");
        assert_eq!(may_fail_suffix(1, None), " when all of them work", "there is no daemon to ask");
    }

    #[test]
    fn witness_without_inbound_connections_is_pointed_to_its_firewall() {
        let mut detail = StatusDetail { reachable: Some(3), may_fail: Some(0), ..detail(&["a"], &["b", "c"], &[]) };
        (detail.nodes[0].role, detail.nodes[0].state) = (Some(Role::Witness), Some(State::Run));
        assert!(
            progress(&listed(&["a", "b", "c"]), &detail)
                .ends_with("b c; if this lasts, check the firewall of this host")
        );
    }

    #[test]
    fn reload_that_would_be_refused_is_not_suggested() {
        let now = StatusDetail { reachable: Some(3), needed: 2, ..detail(&["a", "b", "w"], &[], &[]) };
        assert_eq!(why_not_reload(&listed(&["a", "b", "w"]), &now), None);
        assert_eq!(why_not_reload(&listed(&["a", "w"]), &now), None);
        let other = listed(&["a", "c", "w"]);
        let why = why_not_reload(&other, &now).unwrap();
        assert!(why.contains("add or remove one node") && why.contains("b, c change"), "{why}");
        assert!(progress(&other, &now).ends_with("Next: fix the errors before you run hastmonctl reload"));
        // Two of three nodes are permanently gone.
        let alone = StatusDetail { reachable: Some(1), ..now };
        let why = why_not_reload(&listed(&["a", "w"]), &alone).unwrap();
        assert!(why.contains("1 of 3 nodes are reachable") && why.contains("hastmon(8)"), "{why}");
        let legacy = StatusDetail { voters: 0, ..alone };
        assert_eq!(why_not_reload(&other, &legacy), None);
    }

    #[test]
    fn node_cannot_be_removed_while_it_could_continue_alone() {
        let pair = |in_reach| StatusDetail { reachable: Some(in_reach), needed: 2, ..detail(&["a", "b"], &[], &[]) };
        assert!(why_not_reload(&listed(&["a"]), &pair(2)).unwrap().ends_with("Next: stop hastmon on b"));
        assert_eq!(why_not_reload(&listed(&["a"]), &pair(1)), None);
        let paused = StatusDetail { pinned_votes: Some(("b".into(), 3)), ..detail(&["a", "b", "w"], &[], &[]) };
        assert!(why_not_reload(&listed(&["a", "w"]), &paused).unwrap().contains("paused on b"));
        assert_eq!(why_not_reload(&listed(&["a", "b"]), &paused), None);
    }

    #[test]
    fn each_step_of_adding_a_node_suggests_the_next() {
        let four = listed(&["a", "b", "c", "w"]);
        let text = progress(&four, &detail(&["a", "b", "w"], &[], &[]));
        assert_eq!(text, "none yet: hastmon still runs here with a b w. Next: hastmonctl reload");
        let text = progress(&four, &detail(&["a", "b", "w"], &["c"], &["b"]));
        assert!(text.starts_with("a w. Next: copy the configuration to b, and run hastmonctl reload there"), "{text}");
        assert!(text.contains("Not connected: c;"), "{text}");
        assert_eq!(progress(&four, &detail(&["b", "c", "w"], &["a"], &[])), "a b c w", "this node itself is there");
        let without_w = progress(&listed(&["a", "b"]), &detail(&["a", "b"], &[], &["w"]));
        assert_eq!(without_w, "a b. Removed from the configuration but still running: w; stop hastmon there");
        let late = StatusDetail { voters: 3, ..detail(&["a", "b", "c", "w"], &[], &[]) };
        assert!(progress(&four, &late).contains("counted among 3"));
    }
}
