//! Finds two nodes that are both up, but have no connection to each other.

use core::time::Duration;

use super::NodeView;
use super::report::NodeReport;

/// The others notice a dead host at slightly different times. A node therefore counts as alive only if one end of the
/// link has missed it for this many times as long as some other node.
const SILENCE_RATIO: u32 = 3;

/// Returns `None` if a node is down, because that explains more.
pub(super) fn find<'a>(nodes: &'a [NodeView], reports: &[&NodeReport]) -> Option<[&'a str; 2]> {
    let report_of = |node: &NodeView| reports.iter().find(|report| report.facts.name == node.name);
    let is_alive = |node: &NodeView, other_end: &NodeView| {
        let silence = |report: &&NodeReport| report.facts.heard.get(&node.name).copied();
        let shortest = reports.iter().filter_map(silence).min().unwrap_or(Duration::MAX);
        let longest = report_of(other_end).and_then(silence);
        report_of(node).is_some() || longest.is_none_or(|longest| shortest < longest / SILENCE_RATIO)
    };
    let hears = |one: &NodeView, other: &NodeView| one.links.iter().find(|link| link.to == other.name).map(|it| it.up);
    let is_cut = |&(one, other): &(&NodeView, &NodeView)| {
        let ways = [hears(one, other), hears(other, one)];
        // Witnesses do not connect to each other, and nodes with different files may refuse each other.
        [one, other].iter().any(|end| end.witness == Some(false))
            && [one, other].iter().all(|end| end.same_configuration != Some(false))
            && ways.contains(&Some(false))
            && !ways.contains(&Some(true))
            && is_alive(one, other)
            && is_alive(other, one)
    };
    let mut pairs = nodes.iter().enumerate().flat_map(|(at, one)| nodes.iter().skip(at + 1).map(move |it| (one, it)));
    let (one, other) = pairs.find(is_cut).filter(|_| nodes.iter().all(|node| node.up))?;
    Some([&one.name, &other.name])
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::super::report::NodeFacts;
    use super::*;
    use crate::view::LinkView;

    /// Node a cannot be asked. Node b has missed it for 3 s, while w still counts it as connected.
    fn is_cut_if_witness_heard_a(ago: Duration) -> bool {
        let node = |name: &str, links: &[(&str, bool)]| NodeView {
            name: name.into(),
            up: true,
            witness: Some(name == "w"),
            links: links.iter().map(|&(to, up)| LinkView { to: to.into(), up, ..LinkView::default() }).collect(),
            ..NodeView::default()
        };
        let report = |name: &str, silence| NodeReport {
            facts: NodeFacts { name: name.into(), heard: [("a".into(), silence)].into(), ..NodeFacts::default() },
            statuses: Vec::new(),
        };
        let nodes = [node("a", &[]), node("b", &[("a", false), ("w", true)]), node("w", &[("a", true), ("b", true)])];
        find(&nodes, &[&report("b", Duration::from_secs(3)), &report("w", ago)]) == Some(["a", "b"])
    }

    #[test]
    fn host_that_has_just_died_is_no_cut_link() {
        assert!(!is_cut_if_witness_heard_a(Duration::from_millis(2500)));
        assert!(is_cut_if_witness_heard_a(Duration::from_millis(500)));
    }
}
