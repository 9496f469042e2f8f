use super::*;
use crate::testing::lease::lease_config;
use crate::testing::{ms, s};
use alloc::vec;

const START: Instant = Instant::from_nanos(1_000_000_000_000);

pub(super) fn named(name: &str) -> Resource {
    Resource { name: name.to_string(), ..FenceHarness::new(&["b"]).settings }
}

/// Node `a` in a cluster, with heartbeat 1 s and lease 3 s.
struct FenceHarness {
    settings: Resource,
    voters: Voters,
    fence: Fence,
    now: Instant,
    reports: MissReports,
    may_fence: bool,
    is_holder: bool,
    rank: u32,
    shared: SharedFence,
}

impl FenceHarness {
    fn new(others: &[&str]) -> Self {
        let settings = lease_config(others, "", "fence /off fence_shared on").resources.remove(0);
        let voters = Voters::of(&settings);
        let mut fence = Fence::default();
        fence.listen_for(START, "a", &settings);
        let reports = MissReports::default();
        Self {
            settings,
            voters,
            fence,
            now: START,
            reports,
            may_fence: true,
            is_holder: false,
            rank: 0,
            shared: SharedFence::default(),
        }
    }

    /// Creates the node at the moment when the holder `b` is heard for the last time.
    fn with_holder_b(others: &[&str]) -> Self {
        let mut node = Self::new(others);
        node.fence.on_voted("b", 4, s(4));
        node.fence.on_heard(node.now, "b", false);
        node
    }

    fn decide(&mut self) -> FenceDecision {
        let view = FenceView {
            me: "a",
            settings: &self.settings,
            voters: &self.voters,
            reports: Some(&self.reports),
            may_fence: self.may_fence,
            is_holder: self.is_holder,
            rank: self.rank,
            left: None,
            shared: &self.shared,
        };
        self.fence.decide(self.now, &view)
    }

    /// Advances time and decides at each deadline, as the daemon does. Returns the fence runs with their time since the
    /// start.
    fn wait(&mut self, span: Duration) -> Vec<(Duration, String)> {
        let until = self.now + span;
        let mut calls = Vec::new();
        while let Some(at) = self.fence.deadline(&self.settings).filter(|at| *at <= until) {
            self.now = at.max(self.now);
            calls.extend(self.decide().to_fence.into_iter().map(|node| (self.now.since(START), node)));
        }
        self.now = until;
        calls.extend(self.decide().to_fence.into_iter().map(|node| (self.now.since(START), node)));
        calls
    }

    /// Simulates another resource fencing `b` with `script`.
    fn fenced_by(&mut self, script: &str) {
        let other = Resource { name: "db".to_string(), fence: Some(script.to_string()), ..self.settings.clone() };
        self.shared.begin_run(self.now, &other, "b");
        assert!(self.shared.end_run(self.now, "db", "b", true));
    }

    /// Sets the peers' reports: `missing` peers miss `b`, and `hearing` peers hear it.
    fn set_reports(&mut self, missing: usize, hearing: usize) {
        let others = self.voters.iter().filter(|node| !["a", "b"].contains(node)).map(ToString::to_string);
        let reporters: Vec<String> = others.take(missing + hearing).collect();
        let nodes = reporters[..missing].to_vec();
        let by = MissedBy { epoch: 4, reliable: nodes.clone(), nodes, is_being_fenced: false };
        let missed = (missing > 0).then(|| ("b".to_string(), by)).into_iter().collect();
        let answered = reporters.iter().map(|node| (node.clone(), crate::lease::FOREVER)).collect();
        self.reports = MissReports { answered, reporters, missed };
    }
}

#[test]
fn report_from_before_our_silence_limit_does_not_count_for_the_quorum() {
    let mut node = FenceHarness::with_holder_b(&["b", "c"]);
    node.set_reports(1, 0);
    node.reports.answered = vec![("c".to_string(), START + s(3))];
    assert_eq!(node.wait(s(4)), []);
    node.reports.answered = vec![("c".to_string(), node.now)];
    assert_eq!(node.wait(s(1)).len(), 1);
}

#[test]
fn holder_is_fenced_after_a_quorum_misses_it_for_a_full_lease() {
    let mut node = FenceHarness::with_holder_b(&["b", "c"]);
    assert_eq!(node.wait(ms(3_029)), []);
    assert_eq!(node.fence.missed(node.now, &node.settings), []);
    node.set_reports(1, 0);
    assert_eq!(node.wait(ms(1)), [(ms(3_030), "b".to_string())]);
    assert_eq!(node.wait(s(600)), [], "once");
    let missed = MissedNode { node: "b".to_string(), epoch: 4, is_being_fenced: true };
    assert_eq!(node.fence.missed(node.now, &node.settings), [missed]);
    assert_eq!(node.fence.on_exit(node.now, "b", true), Some(4));
    assert!(node.fence.on_freed("b", 4) && node.fence.missed(node.now, &node.settings).is_empty());
    assert_eq!(node.wait(s(600)), []);
}

#[test]
fn node_is_not_fenced_if_heard_released_or_never_voted_for() {
    let cases: [fn(&mut FenceHarness); 6] = [
        |node| node.set_reports(0, 1),
        |node| _ = node.fence.on_freed("b", 4),
        |node| node.fence.on_heard(node.now, "b", true),
        |node| node.may_fence = false,
        |node| {
            let b = PeerObservation {
                node: "b",
                connected_at: START,
                answered: node.now + s(9),
                reply: None,
                confirmed_lease: None,
            };
            node.fence.note_replies(node.now, &node.settings, [b].into_iter());
        },
        |node| node.reports.missed.clear(),
    ];
    for (number, case) in cases.iter().enumerate() {
        let mut node = FenceHarness::with_holder_b(&["b", "c"]);
        node.set_reports(1, 0);
        case(&mut node);
        if number == 1 || number == 2 {
            node.reports.missed.clear();
        }
        assert_eq!(node.wait(s(9)), [], "{number}");
    }
}

#[test]
fn report_of_a_node_that_is_not_yet_a_voter_does_not_count() {
    let mut node = FenceHarness::with_holder_b(&["b", "c", "d"]);
    node.set_reports(1, 1);
    node.voters = FenceHarness::new(&["b", "d"]).voters;
    assert_eq!(node.wait(s(9)), [], "c misses it, and d hears it");
}

#[test]
fn silence_timer_restarts_after_the_process_was_stalled() {
    let mut node = FenceHarness::with_holder_b(&["b", "c"]);
    node.set_reports(1, 0);
    node.now = START + s(100);
    assert_eq!(node.fence.missed(node.now, &node.settings), []);
    assert_eq!(node.decide(), FenceDecision::default());
    assert_eq!(node.wait(ms(3_029)), []);
    assert_eq!(node.wait(ms(1)).len(), 1);
}

#[test]
fn failed_fencing_is_retried_with_backoff_while_still_needed() {
    let mut node = FenceHarness::with_holder_b(&["b", "c"]);
    node.set_reports(1, 0);
    let mut calls = Vec::new();
    for _ in 0..400 {
        calls.extend(node.wait(s(1)).into_iter().map(|(at, _)| at.as_secs()));
        node.fence.on_exit(node.now, "b", false);
    }
    assert_eq!(calls, [3, 9, 19, 39, 79, 139, 199, 259, 319, 379]);
    // A peer hears `b` again.
    node.set_reports(0, 1);
    assert_eq!(node.wait(s(300)), []);
}

#[test]
fn node_waits_while_another_node_is_fencing() {
    let mut node = FenceHarness::with_holder_b(&["b", "c", "d"]);
    node.rank = 1;
    node.set_reports(2, 0);
    assert_eq!(node.wait(ms(5_000)), []);
    node.reports.missed.get_mut("b").unwrap().is_being_fenced = true;
    assert_eq!(node.wait(s(60)), []);
    node.reports.missed.get_mut("b").unwrap().is_being_fenced = false;
    assert_eq!(node.wait(s(2)).len(), 1, "it has failed there");
}

#[test]
fn fenced_node_is_announced_again_while_peers_still_miss_it() {
    let mut node = FenceHarness::with_holder_b(&["b", "c", "d"]);
    node.set_reports(2, 0);
    assert_eq!(node.wait(s(4)).len(), 1);
    assert_eq!(node.fence.on_exit(node.now, "b", true), Some(4));
    let again = |node: &mut FenceHarness| node.fence.due_announcements(node.now, &node.settings, &node.reports);
    assert_eq!(again(&mut node), []);
    node.now = node.now + s(1);
    assert_eq!(again(&mut node), [("b".to_string(), 4)]);
    assert_eq!(again(&mut node), []);
    node.now = node.now + s(1);
    node.set_reports(0, 2);
    assert_eq!(again(&mut node), []);
}

#[test]
fn two_nodes_holder_fences_first_and_a_never_heard_peer_is_not_fenced() {
    let mut holder = FenceHarness::new(&["b"]);
    (holder.is_holder, holder.reports) = (true, MissReports::default());
    assert_eq!(holder.wait(s(60)), [], "it may never have been on");
    holder.fence.on_heard(holder.now, "b", true);
    assert_eq!(holder.wait(s(60)), [(ms(63_030), "b".to_string())]);
    let mut other = FenceHarness::with_holder_b(&["b"]);
    // The standby waits two heartbeats and 5 s longer.
    assert_eq!(other.wait(s(60)), [(ms(10_030), "b".to_string())]);
    assert_eq!(other.fence.fenced_node(), None);
    other.fence.on_exit(other.now, "b", true);
    assert_eq!(other.fence.fenced_node(), Some("b"));
    other.wait(s(60));
    assert_eq!(other.fence.fenced_node(), Some("b"));
    other.fence.on_heard(other.now, "b", true);
    other.decide();
    assert_eq!(other.fence.fenced_node(), None, "it is back");
}

#[test]
fn two_nodes_the_one_holding_more_resources_fences_first() {
    for (theirs, at) in [(&["db"][..], 3_030), (&["db", "mail"], 10_030)] {
        let mut node = FenceHarness::new(&["b"]);
        node.is_holder = true;
        node.shared.set_holder(&named("web"), Some(("b", "a")));
        theirs.iter().for_each(|resource| node.shared.set_holder(&named(resource), Some(("b", "b"))));
        node.fence.on_heard(node.now, "b", true);
        assert_eq!(node.wait(s(60)), [(ms(at), "b".to_string())], "{theirs:?}");
    }
}

/// This must hold however often the script fails, and however long it takes.
#[test]
fn two_partitioned_nodes_never_start_fencing_at_the_same_time() {
    let calls = |theirs: &[&str], takes: u64| {
        let mut node = FenceHarness::new(&["b"]);
        node.is_holder = true;
        node.shared.set_holder(&named("web"), Some(("b", "a")));
        theirs.iter().for_each(|resource| node.shared.set_holder(&named(resource), Some(("b", "b"))));
        node.fence.on_heard(node.now, "b", true);
        let (mut calls, mut ends) = (Vec::new(), 0);
        for second in 0..600 {
            if second == ends {
                node.fence.on_exit(node.now, "b", false);
            }
            if let Some((at, _)) = node.wait(s(1)).first() {
                calls.push(at.as_secs());
                ends = second + takes;
            }
        }
        calls
    };
    for (one, other) in [(1, 1), (1, 20), (30, 3)] {
        let (first, second) = (calls(&["db"], one), calls(&["db", "mail"], other));
        assert!(first.len() > 8 && second.len() > 8, "{first:?} {second:?}");
        let apart = first.iter().flat_map(|at| second.iter().map(|other| at.abs_diff(*other))).min();
        assert!(apart >= Some(6), "{apart:?}: {first:?} {second:?}");
    }
}

#[test]
fn two_nodes_fencing_is_aborted_when_the_peer_is_heard_again() {
    let mut node = FenceHarness::with_holder_b(&["b"]);
    assert_eq!(node.wait(s(20)).len(), 1);
    assert_eq!(node.fence.take_heard_again(&node.settings), [""; 0]);
    node.now = node.now + s(1);
    node.fence.on_heard(node.now, "b", false);
    assert_eq!(node.fence.take_heard_again(&node.settings), ["b"]);
    assert_eq!(node.fence.take_heard_again(&node.settings), [""; 0], "once");
    node.fence.on_exit(node.now, "b", false);
    assert_eq!(node.wait(s(2)), []);
}

/// A later run would hit a host that is rebooting, and a power switch accepts few clients at a time.
#[test]
fn node_is_fenced_once_for_all_resources() {
    let mut node = FenceHarness::with_holder_b(&["b"]);
    node.shared.begin_run(node.now + s(9), &node.settings, "b");
    assert_eq!(node.wait(s(25)), []);
    node.shared.end_run(node.now, &node.settings.name, "b", false);
    assert_eq!(node.wait(s(60)).len(), 1, "for the other one it has come to nothing");
}

#[test]
fn fencing_for_another_resource_counts_for_this_one() {
    let mut node = FenceHarness::with_holder_b(&["b"]);
    assert_eq!(node.wait(s(5)), []);
    node.fenced_by("/off");
    assert_eq!(node.decide(), FenceDecision { to_fence: Vec::new(), fenced: Vec::from([("b".to_string(), 4)]) });
    assert_eq!(node.wait(s(60)), []);
    assert_eq!(node.fence.fenced_node(), Some("b"));
    let mut node = FenceHarness::with_holder_b(&["b"]);
    node.fenced_by("/off");
    node.fence.on_heard(node.now + ms(1), "b", false);
    assert_eq!(node.wait(s(9)), [], "it is back");
}

#[test]
fn after_an_outage_a_report_counts_once_the_peer_is_connected_for_a_lease() {
    let settings = lease_config(&["b", "c"], "", "fence /off").resources.remove(0);
    let mut peer = crate::testing::lease::Cluster::new(crate::types::Role::Secondary, &[], "", "").peers.remove(1);
    peer.missing_peers = vec![MissedNode { node: "b".to_string(), epoch: 4, is_being_fenced: false }];
    let heard = peer.answer(1, None);
    let of = |heard: &HeartbeatReply, after| {
        let peer_view = PeerObservation {
            node: "c",
            connected_at: START,
            answered: START + after,
            reply: Some(heard),
            confirmed_lease: None,
        };
        let reports =
            MissReports::collect(START + after, &settings, Voters::of(&settings).digest(), [peer_view].into_iter());
        reports.missed.get("b").map(|by| (by.nodes.len(), by.reliable.len()))
    };
    assert_eq!((of(&heard, ms(2_999)), of(&heard, s(3))), (Some((1, 0)), Some((1, 1))));
    let old = PeerObservation {
        node: "c",
        connected_at: START,
        answered: START + s(10),
        reply: Some(&heard),
        confirmed_lease: None,
    };
    let stale = MissReports::collect(START + ms(11_501), &settings, Voters::of(&settings).digest(), [old].into_iter());
    assert!(stale.missed.is_empty(), "what was said long ago may not be so any more");
    assert_eq!(of(&HeartbeatReply { voters: 77, ..heard.clone() }, s(3)), None, "it counts other nodes");
}

#[test]
fn replies_after_a_stall_count_only_one_heartbeat_later() {
    let node = FenceHarness::with_holder_b(&["b", "c"]);
    let (mut fence, settings) = (node.fence, node.settings);
    let is_fresh = |fence: &Fence, at: u64| fence.has_fresh_reports(START + ms(at), &settings);
    for (report, expected) in [(0, false), (900, false), (1_800, true), (3_800, true), (9_000, false), (9_900, false)] {
        fence.note_replies(START + ms(report), &settings, core::iter::empty());
        assert_eq!(is_fresh(&fence, report), expected, "{report}");
    }
    assert!(is_fresh(&fence, 10_000) && !is_fresh(&fence, 11_901), "and none is for ever");
}

#[test]
fn two_nodes_holder_fences_first_even_with_a_longer_configured_lease() {
    let called = |longer: Duration, holds: bool| {
        let mut node = FenceHarness::new(&["b"]);
        node.fence.on_voted("b", 4, crate::lease::timing::terms(&node.settings).hold() + longer);
        node.fence.on_heard(node.now, "b", !holds);
        node.wait(s(600))[0].0
    };
    assert_eq!(called(s(10), true) - called(s(0), true), with_drift(s(10)));
    assert_eq!(called(s(10), false), called(s(0), false));
}

#[test]
fn fencing_by_a_different_script_does_not_count() {
    let mut node = FenceHarness::with_holder_b(&["b"]);
    node.wait(s(5));
    node.fenced_by("/cut-off-its-disk");
    assert_eq!(node.wait(s(60)).len(), 1);
}

#[test]
fn fencing_for_another_resource_does_not_cover_a_lease_won_since() {
    for (later, calls) in [(s(1), 0), (s(3600), 1)] {
        let mut node = FenceHarness::with_holder_b(&["b", "c"]);
        node.wait(s(5));
        node.fenced_by("/off");
        node.wait(later);
        node.set_reports(1, 0);
        let decision = node.decide();
        assert_eq!((decision.to_fence.len(), decision.fenced.len()), (calls, 1 - calls));
    }
}

#[test]
fn holder_of_a_two_node_resource_gets_its_head_start_among_three_nodes() {
    let mut node = FenceHarness::with_holder_b(&["b", "c"]);
    node.shared.set_holder(&Resource { lease: s(10), ..named("db") }, Some(("b", "b")));
    node.set_reports(1, 0);
    assert_eq!(node.wait(s(60)), [(ms(17_100), "b".to_string())]);
}
