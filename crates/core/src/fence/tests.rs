use super::*;
use crate::testing::lease::lease_config;
use crate::testing::{ms, s};
use alloc::vec;

const START: Instant = Instant::from_nanos(1_000_000_000_000);

pub(super) fn named(name: &str) -> Resource {
    Resource { name: name.to_string(), ..Node::new(&["b"]).settings }
}

/// Node `a` in a cluster, with heartbeat 1 s and lease 3 s.
struct Node {
    settings: Resource,
    voters: Voters,
    fence: Fence,
    now: Instant,
    testimony: Testimony,
    wants: bool,
    is_holder: bool,
    rank: u32,
    rivals: Rivals,
}

impl Node {
    fn new(others: &[&str]) -> Self {
        let settings = lease_config(others, "", "fence /off fence_shared on").resources.remove(0);
        let voters = Voters::of(&settings);
        let mut fence = Fence::default();
        fence.listen_for(START, "a", &settings);
        let testimony = Testimony::default();
        Self {
            settings,
            voters,
            fence,
            now: START,
            testimony,
            wants: true,
            is_holder: false,
            rank: 0,
            rivals: Rivals::default(),
        }
    }

    /// Creates the node at the moment when the holder `b` is heard for the last time.
    fn of(others: &[&str]) -> Self {
        let mut node = Self::new(others);
        node.fence.voted("b", 4, s(4));
        node.fence.heard(node.now, "b", false);
        node
    }

    fn decide(&mut self) -> Decision {
        let view = View {
            me: "a",
            settings: &self.settings,
            voters: &self.voters,
            testimony: Some(&self.testimony),
            wants: self.wants,
            is_holder: self.is_holder,
            rank: self.rank,
            rivals: &self.rivals,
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
            calls.extend(self.decide().calls.into_iter().map(|node| (self.now.since(START), node)));
        }
        self.now = until;
        calls.extend(self.decide().calls.into_iter().map(|node| (self.now.since(START), node)));
        calls
    }

    /// Simulates another resource fencing `b` with `script`.
    fn turned_off_by(&mut self, script: &str) {
        let other = Resource { name: "db".to_string(), fence: Some(script.to_string()), ..self.settings.clone() };
        self.rivals.note_call(self.now, &other, "b");
        assert!(self.rivals.end_call(self.now, "db", "b", true));
    }

    /// Sets the peers' reports: `missing` peers miss `b`, and `hearing` peers hear it.
    fn told(&mut self, missing: usize, hearing: usize) {
        let others = self.voters.iter().filter(|node| !["a", "b"].contains(node)).map(ToString::to_string);
        let witnesses: Vec<String> = others.take(missing + hearing).collect();
        let nodes = witnesses[..missing].to_vec();
        let by = MissedBy { epoch: 4, sure: nodes.clone(), nodes, is_fenced: false };
        let missed = (missing > 0).then(|| ("b".to_string(), by)).into_iter().collect();
        let answered = witnesses.iter().map(|node| (node.clone(), crate::lease::FOR_EVER)).collect();
        self.testimony = Testimony { answered, witnesses, missed };
    }
}

#[test]
fn a_witness_that_has_missed_the_holder_at_another_time_than_this_node_makes_no_majority() {
    let mut node = Node::of(&["b", "c"]);
    node.told(1, 0);
    node.testimony.answered = vec![("c".to_string(), START + s(3))];
    assert_eq!(node.wait(s(4)), []);
    node.testimony.answered = vec![("c".to_string(), node.now)];
    assert_eq!(node.wait(s(1)).len(), 1);
}

#[test]
fn a_holder_is_fenced_when_a_majority_has_missed_it_for_a_whole_lease() {
    let mut node = Node::of(&["b", "c"]);
    assert_eq!(node.wait(ms(3_029)), []);
    assert_eq!(node.fence.missed(node.now, &node.settings), []);
    node.told(1, 0);
    assert_eq!(node.wait(ms(1)), [(ms(3_030), "b".to_string())]);
    assert_eq!(node.wait(s(600)), [], "once");
    let missed = Missed { node: "b".to_string(), epoch: 4, is_fenced: true };
    assert_eq!(node.fence.missed(node.now, &node.settings), [missed]);
    assert_eq!(node.fence.on_exit(node.now, "b", true), Some(4));
    assert!(node.fence.freed("b", 4) && node.fence.missed(node.now, &node.settings).is_empty());
    assert_eq!(node.wait(s(600)), []);
}

#[test]
fn nobody_is_fenced_who_is_heard_or_has_said_goodbye_or_never_had_a_vote() {
    let cases: [fn(&mut Node); 6] = [
        |node| node.told(0, 1),
        |node| _ = node.fence.freed("b", 4),
        |node| node.fence.heard(node.now, "b", true),
        |node| node.wants = false,
        |node| {
            let b = Witness { node: "b", since: START, answered: node.now + s(9), heard: None };
            node.fence.note_answers(node.now, &node.settings, [b].into_iter());
        },
        |node| node.testimony.missed.clear(),
    ];
    for (number, case) in cases.iter().enumerate() {
        let mut node = Node::of(&["b", "c"]);
        node.told(1, 0);
        case(&mut node);
        if number == 1 || number == 2 {
            node.testimony.missed.clear();
        }
        assert_eq!(node.wait(s(9)), [], "{number}");
    }
}

#[test]
fn a_new_node_that_does_not_vote_yet_makes_no_majority_that_misses_the_holder() {
    let mut node = Node::of(&["b", "c", "d"]);
    node.told(1, 1);
    node.voters = Node::new(&["b", "d"]).voters;
    assert_eq!(node.wait(s(9)), [], "c misses it, and d hears it");
}

#[test]
fn who_was_asleep_has_heard_nobody_meanwhile_and_begins_anew() {
    let mut node = Node::of(&["b", "c"]);
    node.told(1, 0);
    node.now = START + s(100);
    assert_eq!(node.fence.missed(node.now, &node.settings), []);
    assert_eq!(node.decide(), Decision::default());
    assert_eq!(node.wait(ms(3_029)), []);
    assert_eq!(node.wait(ms(1)).len(), 1);
}

#[test]
fn a_call_that_fails_is_made_again_with_longer_and_longer_pauses_while_its_reasons_hold() {
    let mut node = Node::of(&["b", "c"]);
    node.told(1, 0);
    let mut calls = Vec::new();
    for _ in 0..400 {
        calls.extend(node.wait(s(1)).into_iter().map(|(at, _)| at.as_secs()));
        node.fence.on_exit(node.now, "b", false);
    }
    assert_eq!(calls, [3, 9, 19, 39, 79, 139, 199, 259, 319, 379]);
    // A peer hears `b` again.
    node.told(0, 1);
    assert_eq!(node.wait(s(300)), []);
}

#[test]
fn one_node_fences_and_the_others_leave_it_to_that() {
    let mut node = Node::of(&["b", "c", "d"]);
    node.rank = 1;
    node.told(2, 0);
    assert_eq!(node.wait(ms(5_000)), []);
    node.testimony.missed.get_mut("b").unwrap().is_fenced = true;
    assert_eq!(node.wait(s(60)), []);
    node.testimony.missed.get_mut("b").unwrap().is_fenced = false;
    assert_eq!(node.wait(s(2)).len(), 1, "it has failed there");
}

#[test]
fn who_has_missed_the_word_that_a_node_is_off_hears_it_again() {
    let mut node = Node::of(&["b", "c", "d"]);
    node.told(2, 0);
    assert_eq!(node.wait(s(4)).len(), 1);
    assert_eq!(node.fence.on_exit(node.now, "b", true), Some(4));
    let again = |node: &mut Node| node.fence.tell_again(node.now, &node.settings, &node.testimony);
    assert_eq!(again(&mut node), []);
    node.now = node.now + s(1);
    assert_eq!(again(&mut node), [("b".to_string(), 4)]);
    assert_eq!(again(&mut node), []);
    node.now = node.now + s(1);
    node.told(0, 2);
    assert_eq!(again(&mut node), []);
}

#[test]
fn of_two_nodes_the_holder_goes_first_and_who_never_heard_the_other_does_nothing() {
    let mut holder = Node::new(&["b"]);
    (holder.is_holder, holder.testimony) = (true, Testimony::default());
    assert_eq!(holder.wait(s(60)), [], "it may never have been on");
    holder.fence.heard(holder.now, "b", true);
    assert_eq!(holder.wait(s(60)), [(ms(63_030), "b".to_string())]);
    let mut other = Node::of(&["b"]);
    // The standby waits two heartbeats and 5 s longer.
    assert_eq!(other.wait(s(60)), [(ms(10_030), "b".to_string())]);
    assert_eq!(other.fence.off(), None);
    other.fence.on_exit(other.now, "b", true);
    assert_eq!(other.fence.off(), Some("b"));
    other.wait(s(60));
    assert_eq!(other.fence.off(), Some("b"));
    other.fence.heard(other.now, "b", true);
    other.decide();
    assert_eq!(other.fence.off(), None, "it is back");
}

#[test]
fn of_two_nodes_that_each_hold_something_the_one_with_more_goes_first() {
    for (theirs, at) in [(&["db"][..], 3_030), (&["db", "mail"], 10_030)] {
        let mut node = Node::new(&["b"]);
        node.is_holder = true;
        node.rivals.note(&named("web"), Some(("b", "a")));
        theirs.iter().for_each(|resource| node.rivals.note(&named(resource), Some(("b", "b"))));
        node.fence.heard(node.now, "b", true);
        assert_eq!(node.wait(s(60)), [(ms(at), "b".to_string())], "{theirs:?}");
    }
}

/// This must hold however often the script fails, and however long it takes.
#[test]
fn two_nodes_that_miss_each_other_never_call_at_the_same_time() {
    let calls = |theirs: &[&str], takes: u64| {
        let mut node = Node::new(&["b"]);
        node.is_holder = true;
        node.rivals.note(&named("web"), Some(("b", "a")));
        theirs.iter().for_each(|resource| node.rivals.note(&named(resource), Some(("b", "b"))));
        node.fence.heard(node.now, "b", true);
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
fn a_call_for_one_of_two_nodes_ends_when_that_is_heard_again() {
    let mut node = Node::of(&["b"]);
    assert_eq!(node.wait(s(20)).len(), 1);
    assert_eq!(node.fence.heard_since(&node.settings), [""; 0]);
    node.now = node.now + s(1);
    node.fence.heard(node.now, "b", false);
    assert_eq!(node.fence.heard_since(&node.settings), ["b"]);
    assert_eq!(node.fence.heard_since(&node.settings), [""; 0], "once");
    node.fence.on_exit(node.now, "b", false);
    assert_eq!(node.wait(s(2)), []);
}

/// A later run would hit a host that is rebooting, and a power switch accepts few clients at a time.
#[test]
fn a_node_is_turned_off_once_for_all_resources() {
    let mut node = Node::of(&["b"]);
    node.rivals.note_call(node.now + s(9), &node.settings, "b");
    assert_eq!(node.wait(s(25)), []);
    node.rivals.end_call(node.now, &node.settings.name, "b", false);
    assert_eq!(node.wait(s(60)).len(), 1, "for the other one it has come to nothing");
}

#[test]
fn a_node_that_has_just_been_turned_off_for_another_resource_is_off_for_this_one() {
    let mut node = Node::of(&["b"]);
    assert_eq!(node.wait(s(5)), []);
    node.turned_off_by("/off");
    assert_eq!(node.decide(), Decision { calls: Vec::new(), off: Vec::from([("b".to_string(), 4)]) });
    assert_eq!(node.wait(s(60)), []);
    assert_eq!(node.fence.off(), Some("b"));
    let mut node = Node::of(&["b"]);
    node.turned_off_by("/off");
    node.fence.heard(node.now + ms(1), "b", false);
    assert_eq!(node.wait(s(9)), [], "it is back");
}

#[test]
fn after_an_outage_a_witness_counts_when_it_has_been_heard_for_a_whole_lease() {
    let settings = lease_config(&["b", "c"], "", "fence /off").resources.remove(0);
    let mut peer = crate::testing::lease::Cluster::new(crate::types::Role::Secondary, &[], "", "").peers.remove(1);
    peer.misses = vec![Missed { node: "b".to_string(), epoch: 4, is_fenced: false }];
    let heard = peer.answer(1, None);
    let of = |heard: &Heard, after| {
        let witness = Witness { node: "c", since: START, answered: START + after, heard: Some(heard) };
        let testimony = Testimony::of(START + after, &settings, Voters::of(&settings).digest(), [witness].into_iter());
        testimony.missed.get("b").map(|by| (by.nodes.len(), by.sure.len()))
    };
    assert_eq!((of(&heard, ms(2_999)), of(&heard, s(3))), (Some((1, 0)), Some((1, 1))));
    let old = Witness { node: "c", since: START, answered: START + s(10), heard: Some(&heard) };
    let told = Testimony::of(START + ms(11_501), &settings, Voters::of(&settings).digest(), [old].into_iter());
    assert!(told.missed.is_empty(), "what was said long ago may not be so any more");
    assert_eq!(of(&Heard { voters: 77, ..heard.clone() }, s(3)), None, "it counts other nodes");
    // An older version reports only how long its vote stays bound.
    let older = |left| Heard { misses: None, bound: Some("b".to_string()), bound_for: left, epoch: 4, ..heard.clone() };
    assert_eq!((of(&older(ms(1_001)), s(9)), of(&older(s(1)), s(9))), (None, Some((1, 1))));
}

#[test]
fn what_has_waited_while_this_process_stood_still_is_no_testimony_until_a_heartbeat_later() {
    let node = Node::of(&["b", "c"]);
    let (mut fence, settings) = (node.fence, node.settings);
    let is_told = |fence: &Fence, at: u64| fence.is_told(START + ms(at), &settings);
    for (report, expected) in [(0, false), (900, false), (1_800, true), (3_800, true), (9_000, false), (9_900, false)] {
        fence.note_answers(START + ms(report), &settings, core::iter::empty());
        assert_eq!(is_told(&fence, report), expected, "{report}");
    }
    assert!(is_told(&fence, 10_000) && !is_told(&fence, 11_901), "and none is for ever");
}

#[test]
fn of_two_nodes_the_holder_goes_first_also_when_its_file_has_a_longer_lease() {
    let called = |longer: Duration, holds: bool| {
        let mut node = Node::new(&["b"]);
        node.fence.voted("b", 4, crate::timing::terms(&node.settings).hold() + longer);
        node.fence.heard(node.now, "b", !holds);
        node.wait(s(600))[0].0
    };
    assert_eq!(called(s(10), true) - called(s(0), true), with_drift(s(10)));
    assert_eq!(called(s(10), false), called(s(0), false));
}

#[test]
fn what_another_script_has_done_does_not_count() {
    let mut node = Node::of(&["b"]);
    node.wait(s(5));
    node.turned_off_by("/cut-off-its-disk");
    assert_eq!(node.wait(s(60)).len(), 1);
}

#[test]
fn a_call_for_another_resource_does_not_count_for_a_lease_that_may_have_been_won_since() {
    for (later, calls) in [(s(1), 0), (s(3600), 1)] {
        let mut node = Node::of(&["b", "c"]);
        node.wait(s(5));
        node.turned_off_by("/off");
        node.wait(later);
        node.told(1, 0);
        let decision = node.decide();
        assert_eq!((decision.calls.len(), decision.off.len()), (calls, 1 - calls));
    }
}

#[test]
fn a_holder_of_three_nodes_has_its_head_start_where_it_holds_a_resource_of_two() {
    let mut node = Node::of(&["b", "c"]);
    node.rivals.note(&Resource { lease: s(10), ..named("db") }, Some(("b", "b")));
    node.told(1, 0);
    assert_eq!(node.wait(s(60)), [(ms(17_100), "b".to_string())]);
}
