//! Tests of moving the resource: by an operator's command, by priority, and to a forced primary.

use super::*;
use crate::testing::lease::ClusterPeer;

#[test]
fn switchover_moves_the_resource_to_the_named_or_the_best_node() {
    for (to, expected) in [(None, "c"), (Some("b"), "b")] {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
        cluster.peer("c").priority = 1;
        cluster.wait(ms(1_500));
        cluster.take();
        cluster.order(RoleCall::HandOver(to.map(String::from)));
        assert_eq!(cluster.bench.exit_reason, Some(ExitReason::HandedOver(expected.to_string())));
        let to_it = |action: &Action| matches!(action, Action::Release(release) if release.successor.as_deref() == Some(expected));
        assert_eq!(cluster.count(to_it), 1);
    }
}

#[test]
fn switchover_without_a_target_picks_the_best_ready_node() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    let b = cluster.peer("b");
    (b.priority, b.state) = (1, State::Failed);
    cluster.wait(ms(1_500));
    cluster.order(RoleCall::HandOver(None));
    assert_eq!(cluster.bench.exit_reason, Some(ExitReason::HandedOver("c".to_string())));
}

#[test]
fn friends_that_are_not_nodes_do_not_block_a_handover() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "friends 10.0.0.8 10.0.0.9", "");
    cluster.wait(ms(1_500));
    cluster.order(RoleCall::HandOver(Some("b".to_string())));
    assert_eq!(cluster.bench.exit_reason, Some(ExitReason::HandedOver("b".to_string())));
}

const NO_ANSWER: &str = "b does not answer: nothing was stopped for it. If it is up, try again in a few seconds";

/// The errors that the operator gets when a standby requests a handover from `b`. The two functions change `b` before
/// and after the request.
fn handover_errors(before: fn(&mut ClusterPeer), after: fn(&mut ClusterPeer)) -> Vec<String> {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    (cluster.peer("b").role, cluster.peer("b").state) = (Role::Primary, State::Run);
    cluster.wait(ms(2_500));
    before(cluster.peer("b"));
    cluster.order(RoleCall::HandOver(Some("a".to_string())));
    cluster.wait(s(1));
    after(cluster.peer("b"));
    cluster.wait(s(6));
    refusals(&cluster)
}

#[test]
fn handover_request_lost_with_its_session_is_reported() {
    let (nothing, dies) = (|_: &mut ClusterPeer| {}, |b: &mut ClusterPeer| b.link = None);
    assert_eq!(
        handover_errors(dies, nothing),
        ["the connection to b was lost and is back: the resource still runs there. Try again"]
    );
    assert!(handover_errors(nothing, dies).is_empty(), "it has arrived");
    assert!(handover_errors(dies, |b| b.state = State::Stopping).is_empty(), "only the answer was lost");
}

/// The target may have lost power a moment ago, which is detected only later.
#[test]
fn resource_is_not_stopped_for_a_target_that_does_not_reply() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(1_500));
    cluster.peer("b").is_mute = true;
    cluster.take();
    cluster.order(RoleCall::HandOver(Some("b".to_string())));
    cluster.wait(ms(1_100));
    let refused = Action::NoHandOver(NO_ANSWER.to_string());
    assert_eq!(cluster.count(|action| *action == refused), 1);
    assert_eq!((cluster.bench.exit_reason.take(), cluster.bench.state()), (None, State::Run));
}

/// A primary that is ordered to hand over to `b`, which has only just become secondary.
fn too_early() -> Cluster {
    let mut cluster = holder();
    cluster.peer("b").state = State::Unknown;
    cluster.wait(s(1));
    cluster.take();
    cluster.order(RoleCall::HandOver(Some("b".to_string())));
    cluster.wait(s(2));
    assert_eq!((cluster.bench.exit_reason.take(), refusals(&cluster)), (None, Vec::new()));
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
fn target_that_is_still_checking_gets_the_resource_once_it_is_ready() {
    let mut cluster = too_early();
    cluster.peer("b").state = State::Stopped;
    cluster.wait(ms(100));
    assert_eq!(cluster.bench.exit_reason, Some(ExitReason::HandedOver("b".to_string())));
}

#[test]
fn checking_target_is_awaited_up_to_status_timeout_while_it_replies() {
    let mut cluster = too_early();
    cluster.wait(ms(3_100));
    assert_eq!(refusals(&cluster), ["b does not know yet whether the resource runs there: try again in a moment"]);
    let mut cluster = too_early();
    cluster.peer("b").is_mute = true;
    cluster.wait(ms(1_100));
    assert_eq!(refusals(&cluster), [NO_ANSWER]);
    assert_eq!((cluster.bench.exit_reason.take(), cluster.bench.state()), (None, State::Run));
}

#[test]
fn handover_to_a_node_that_is_not_ready_is_refused() {
    let refusal = |prepare: fn(&mut Cluster), to: Option<&str>| {
        let mut cluster = holder();
        prepare(&mut cluster);
        cluster.wait(s(1));
        cluster.take();
        cluster.order(RoleCall::HandOver(to.map(String::from)));
        assert_eq!(cluster.bench.exit_reason, None);
        refusals(&cluster).remove(0)
    };
    assert_eq!(refusal(|cluster| cluster.peer("b").state = State::Failed, Some("b")), "the resource is failed on b");
    assert_eq!(
        refusal(|cluster| cluster.peer("b").role = Role::Witness, Some("b")),
        "b is a witness and not secondary"
    );
    assert_eq!(refusal(|_| {}, Some("d")), "d is not connected");
    let lags = |cluster: &mut Cluster| {
        cluster.peer("b").readiness.takeover =
            Some(crate::reason::Reason::new(crate::readiness::NoFailover::NotReady, ""))
    };
    assert_eq!(refusal(lags, Some("b")), "b is not to have it: its script says that it is not ready");
    let other_voters = refusal(|cluster| cluster.peer("b").voters += 1, Some("b"));
    assert!(other_voters.starts_with("b would not get the votes: its configuration has other nodes"), "{other_voters}");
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
fn primary_without_the_lease_yields_to_a_better_one() {
    let mut cluster = beside_a_primary("priority 50");
    cluster.peer("b").priority = 1;
    cluster.wait(s(2));
    assert!(matches!(
        cluster.bench.exit_reason,
        Some(ExitReason::GaveUp(crate::event::GiveUpReason::Outranked { theirs: 1, ours: 50, .. }))
    ));
}

#[test]
fn forced_primary_starts_without_a_quorum() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "");
    cluster.wait(s(3));
    assert_ne!(cluster.bench.state(), State::Run);
    cluster.order(RoleCall::Force);
    cluster.wait(s(10));
    assert_eq!(cluster.bench.state(), State::Run);
    assert!(cluster.quorum().is_forced());
    assert_eq!(cluster.quorum().lease_end(), Some(crate::lease::FOREVER));
}

/// Otherwise the forced node would start a second instance as soon as the two nodes lose contact.
#[test]
fn force_is_cancelled_if_another_node_already_runs_the_resource() {
    let mut cluster = beside_a_primary("");
    cluster.wait(s(1));
    cluster.order(RoleCall::Force);
    cluster.wait(s(3));
    assert!(!cluster.quorum().is_forced());
    ["b", "c"].into_iter().for_each(|node| cluster.peer(node).is_mute = true);
    cluster.wait(s(60));
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn idle_primary_gives_way_to_a_forced_one_that_runs_the_resource() {
    for (state, is_forced, gives_way) in
        [(State::Run, false, false), (State::Run, true, true), (State::Stopped, true, false)]
    {
        let mut cluster = Cluster::new(Role::Primary, &[], "", "");
        cluster.peer("c").is_up = true;
        let b = cluster.peer("b");
        b.is_up = true;
        (b.role, b.state, b.is_forced) = (Role::Primary, state, is_forced);
        cluster.wait(s(3));
        let remote = cluster.bench.exit_reason.take();
        match gives_way {
            true => {
                assert!(
                    matches!(remote, Some(ExitReason::GaveUp(crate::event::GiveUpReason::Forced { .. }))),
                    "{remote:?}"
                )
            }
            false => assert_eq!(remote, None, "it may be about to stop what it has, or waits itself"),
        }
    }
}

#[test]
fn standby_does_not_count_on_a_peer_with_another_voter_set() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    cluster.peer("c").voters += 1;
    cluster.wait(s(4));
    let readiness: Vec<_> = cluster.quorum().readiness().filter(|(_, readiness)| readiness.vote.is_some()).collect();
    let [(node, readiness)] = readiness.as_slice() else { panic!("{readiness:?}") };
    assert!(
        *node == "c" && readiness.vote.as_ref().unwrap().detail.starts_with("its configuration has other nodes"),
        "{readiness:?}"
    );
}
