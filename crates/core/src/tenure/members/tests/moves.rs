//! Tests of moving the resource: by an operator's command, by priority, and to a forced primary.

use super::*;
use crate::testing::lease::Peer;

#[test]
fn an_operator_moves_the_resource_to_the_best_or_to_the_named_node() {
    for (to, expected) in [(None, "c"), (Some("b"), "b")] {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
        cluster.peer("c").priority = 1;
        cluster.wait(ms(1_500));
        cluster.take();
        cluster.order(Order::HandOver(to.map(String::from)));
        assert_eq!(cluster.bench.farewell, Some(Farewell::HandedOver(expected.to_string())));
        let to_it = |action: &Action| matches!(action, Action::Release(release) if release.successor.as_deref() == Some(expected));
        assert_eq!(cluster.count(to_it), 1);
    }
}

#[test]
fn who_names_no_node_gets_the_best_of_those_that_are_ready() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    let b = cluster.peer("b");
    (b.priority, b.state) = (1, State::Failed);
    cluster.wait(ms(1_500));
    cluster.order(Order::HandOver(None));
    assert_eq!(cluster.bench.farewell, Some(Farewell::HandedOver("c".to_string())));
}

#[test]
fn friends_that_are_no_nodes_keep_nobody_from_handing_over() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "friends 10.0.0.8 10.0.0.9", "");
    cluster.wait(ms(1_500));
    cluster.order(Order::HandOver(Some("b".to_string())));
    assert_eq!(cluster.bench.farewell, Some(Farewell::HandedOver("b".to_string())));
}

const NO_ANSWER: &str = "b does not answer: nothing was stopped for it. If it is up, try again in a few seconds";

/// The errors that the operator gets when a standby requests a handover from `b`. The two functions change `b` before
/// and after the request.
fn fetched(before: fn(&mut Peer), after: fn(&mut Peer)) -> Vec<String> {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    (cluster.peer("b").role, cluster.peer("b").state) = (Role::Primary, State::Run);
    cluster.wait(ms(2_500));
    before(cluster.peer("b"));
    cluster.order(Order::HandOver(Some("a".to_string())));
    cluster.wait(s(1));
    after(cluster.peer("b"));
    cluster.wait(s(6));
    refusals(&cluster)
}

#[test]
fn the_operator_hears_when_the_question_for_the_resource_was_lost_with_its_connection() {
    let (nothing, dies) = (|_: &mut Peer| {}, |b: &mut Peer| b.link = None);
    assert_eq!(fetched(dies, nothing), ["the connection to b was lost, and is back: it still runs there. Try again"]);
    assert!(fetched(nothing, dies).is_empty(), "it has arrived");
    assert!(fetched(dies, |b| b.state = State::Stopping).is_empty(), "only the answer was lost");
}

/// The target may have lost power a moment ago, which is detected only later.
#[test]
fn nothing_is_stopped_for_a_node_that_does_not_answer() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(1_500));
    cluster.peer("b").is_mute = true;
    cluster.take();
    cluster.order(Order::HandOver(Some("b".to_string())));
    cluster.wait(ms(1_100));
    let refused = Action::NoHandOver(NO_ANSWER.to_string());
    assert_eq!(cluster.count(|action| *action == refused), 1);
    assert_eq!((cluster.bench.farewell.take(), cluster.bench.state()), (None, State::Run));
}

/// A primary that is ordered to hand over to `b`, which has only just become secondary.
fn too_early() -> Cluster {
    let mut cluster = holder();
    cluster.peer("b").state = State::Unknown;
    cluster.wait(s(1));
    cluster.take();
    cluster.order(Order::HandOver(Some("b".to_string())));
    cluster.wait(s(2));
    assert_eq!((cluster.bench.farewell.take(), refusals(&cluster)), (None, Vec::new()));
    cluster
}

fn refusals(cluster: &Cluster) -> Vec<String> {
    let why = |(_, action): &(_, Action)| match action {
        Action::NoHandOver(why) => Some(why.clone()),
        _ => None,
    };
    cluster.log.iter().filter_map(why).collect()
}

#[test]
fn a_node_that_still_looks_at_the_resource_gets_it_as_soon_as_it_knows() {
    let mut cluster = too_early();
    cluster.peer("b").state = State::Stopped;
    cluster.wait(ms(100));
    assert_eq!(cluster.bench.farewell, Some(Farewell::HandedOver("b".to_string())));
}

#[test]
fn a_node_that_still_looks_is_waited_for_as_long_as_status_may_take_and_it_answers() {
    let mut cluster = too_early();
    cluster.wait(ms(3_100));
    assert_eq!(refusals(&cluster), ["b does not know yet whether the resource runs there: try again in a moment"]);
    let mut cluster = too_early();
    cluster.peer("b").is_mute = true;
    cluster.wait(ms(1_100));
    assert_eq!(refusals(&cluster), [NO_ANSWER]);
    assert_eq!((cluster.bench.farewell.take(), cluster.bench.state()), (None, State::Run));
}

#[test]
fn a_node_that_is_not_ready_gets_nothing() {
    let refusal = |prepare: fn(&mut Cluster), to: Option<&str>| {
        let mut cluster = holder();
        prepare(&mut cluster);
        cluster.wait(s(1));
        cluster.take();
        cluster.order(Order::HandOver(to.map(String::from)));
        assert_eq!(cluster.bench.farewell, None);
        refusals(&cluster).remove(0)
    };
    assert_eq!(refusal(|cluster| cluster.peer("b").state = State::Failed, Some("b")), "the resource is failed on b");
    assert_eq!(
        refusal(|cluster| cluster.peer("b").role = Role::Watchdog, Some("b")),
        "b is watchdog and not secondary"
    );
    assert_eq!(refusal(|_| {}, Some("d")), "d is not connected");
    let lags = |cluster: &mut Cluster| {
        cluster.peer("b").unfit.takeover = Some(crate::reason::Reason::new(crate::fitness::NoTakeover::NotReady, ""))
    };
    assert_eq!(refusal(lags, Some("b")), "b is not to have it: its script says that it is not ready");
    let other_file = refusal(|cluster| cluster.peer("b").voters += 1, Some("b"));
    assert!(other_file.starts_with("b would not get the votes: its file has other nodes"), "{other_file}");
    let none = refusal(|cluster| cluster.peers.iter_mut().for_each(|peer| peer.role = Role::Init), None);
    assert_eq!(none, "no secondary is connected");
}

/// A primary without the lease, while `b` holds the lease and runs the resource.
fn beside_a_primary(here: &str) -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &[], here, "");
    for node in ["b", "c"] {
        let peer = cluster.peer(node);
        (peer.is_up, peer.refuses) = (true, bound("b", s(60)));
    }
    let b = cluster.peer("b");
    (b.role, b.state) = (Role::Primary, State::Run);
    cluster
}

#[test]
fn a_primary_without_the_lease_yields_to_a_better_one() {
    let mut cluster = beside_a_primary("priority 50");
    cluster.peer("b").priority = 1;
    cluster.wait(s(2));
    assert!(matches!(
        cluster.bench.farewell,
        Some(Farewell::GaveUp(crate::event::GiveUp::Outranked { theirs: 1, ours: 50, .. }))
    ));
}

#[test]
fn a_forced_primary_starts_alone() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "");
    cluster.wait(s(3));
    assert_ne!(cluster.bench.state(), State::Run);
    cluster.order(Order::Force);
    cluster.wait(s(10));
    assert_eq!(cluster.bench.state(), State::Run);
    assert!(cluster.lease().is_forced());
    assert_eq!(cluster.lease().lease_ends(), Some(crate::lease::FOR_EVER));
}

/// Otherwise the forced node would start a second instance as soon as the two nodes lose contact.
#[test]
fn a_word_of_an_operator_that_starts_nothing_is_soon_worth_nothing() {
    let mut cluster = beside_a_primary("");
    cluster.wait(s(1));
    cluster.order(Order::Force);
    cluster.wait(s(3));
    assert!(!cluster.lease().is_forced());
    ["b", "c"].into_iter().for_each(|node| cluster.peer(node).is_mute = true);
    cluster.wait(s(60));
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn a_primary_that_runs_nothing_leaves_the_votes_to_one_that_was_forced() {
    for (state, is_forced, gives_way) in
        [(State::Run, false, false), (State::Run, true, true), (State::Stopped, true, false)]
    {
        let mut cluster = Cluster::new(Role::Primary, &[], "", "");
        cluster.peer("c").is_up = true;
        let b = cluster.peer("b");
        b.is_up = true;
        (b.role, b.state, b.is_forced) = (Role::Primary, state, is_forced);
        cluster.wait(s(3));
        let remote = cluster.bench.farewell.take();
        match gives_way {
            true => {
                assert!(matches!(remote, Some(Farewell::GaveUp(crate::event::GiveUp::Forced { .. }))), "{remote:?}")
            }
            false => assert_eq!(remote, None, "it may be about to stop what it has, or waits itself"),
        }
    }
}

#[test]
fn a_standby_counts_on_no_vote_of_a_node_whose_file_has_other_nodes() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    cluster.peer("c").voters += 1;
    cluster.wait(s(4));
    let unfit: Vec<_> = cluster.lease().unfit().filter(|(_, unfit)| unfit.vote.is_some()).collect();
    let [(node, unfit)] = unfit.as_slice() else { panic!("{unfit:?}") };
    assert!(*node == "c" && unfit.vote.as_ref().unwrap().detail.starts_with("its file has other nodes"), "{unfit:?}");
}
