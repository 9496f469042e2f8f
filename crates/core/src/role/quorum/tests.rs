use super::*;
use crate::event::Event;
use crate::hooks::Exit;
use crate::lease::VoteRequest;
use crate::role::{ExitReason, SessionEvent, SessionId};
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{START, Script, ms, s};
use crate::time::Duration;
use alloc::boxed::Box;

use crate::lease::{VoteKind, VoteReply};
use crate::legacy::input::LegacyInput;

mod election;
mod handover;
mod membership;

fn beats(cluster: &Cluster, node: &str) -> Vec<(Duration, State, Option<VoteKind>)> {
    let beat = |(at, message)| match message {
        PeerMessage::Heartbeat { state, vote_request: request, .. } => {
            Some((at, state, request.map(|request: VoteRequest| request.kind)))
        }
        _ => None,
    };
    cluster.sent_to(node).into_iter().filter_map(beat).collect()
}

fn bound(holder: &str, left: Duration) -> Option<Refusal> {
    Some(Refusal::Bound { holder: holder.to_string(), left })
}

/// A refusal for a vote that is not bound, but reserved for a successor.
fn reserved(successor: &str, left: Duration) -> Option<Refusal> {
    Some(Refusal::Reserved { successor: successor.to_string(), left })
}

fn holder() -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(ms(500));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster
}

fn campaigning(here: &str, inside: &str, up: &[&str], prepare: impl Fn(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(Role::Secondary, &[], here, inside);
    prepare(&mut cluster);
    for node in up {
        cluster.peer(node).is_up = true;
    }
    cluster.wait(s(1));
    cluster.take();
    cluster.order(RoleCall::Campaign { highest: 0, released: false, given_back: None });
    cluster
}

fn is_release(action: &Action) -> bool {
    matches!(action, Action::Release(_))
}

fn fences(cluster: &Cluster) -> usize {
    cluster.count(|action| matches!(action, Action::FenceMyself))
}

#[test]
fn primary_starts_with_the_lease_and_renews_it_at_every_heartbeat() {
    let mut cluster = holder();
    assert!(cluster.events().iter().any(|event| matches!(event, Event::LeaseWon { epoch: 1, of: 3, .. })));
    let won = cluster.log.iter().position(|(_, action)| matches!(action, Action::Event(Event::LeaseWon { .. })));
    let start =
        cluster.log.iter().position(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Start));
    assert!(won < start, "started before the lease was won");
    cluster.take();
    cluster.wait(s(3));
    let renewals = vec_of(beats(&cluster, "b"), |(at, _, kind)| (at.as_secs(), kind));
    assert_eq!(renewals, [(1, Some(VoteKind::Renew)), (2, Some(VoteKind::Renew)), (3, Some(VoteKind::Renew))]);
    assert_eq!(cluster.vote_requests(VoteKind::Renew).len(), 3, "of the voter here, too");
}

#[test]
fn idle_node_that_hears_a_primary_sends_every_third_heartbeat() {
    for role in [Role::Secondary, Role::Witness] {
        let mut cluster = Cluster::new(role, &["b", "c"], "", "");
        let order_for = |on: bool| match role {
            Role::Witness if on => RoleCall::PrimaryRuns,
            Role::Witness => RoleCall::Complain { released: false },
            _ => RoleCall::ServedBy(on.then(|| "b".to_string())),
        };
        let count = |cluster: &mut Cluster, on: bool| {
            cluster.take();
            cluster.order(order_for(on));
            cluster.wait(s(12));
            beats(cluster, "c").len()
        };
        cluster.wait(s(1));
        assert_eq!(count(&mut cluster, false), 12, "{role}: it hears none");
        // Discard the first period, in which the state of a witness changes.
        count(&mut cluster, true);
        assert_eq!(count(&mut cluster, true), 4, "{role}");
        assert!((11..=13).contains(&count(&mut cluster, false)), "{role}: it hears none any more");
        // The peers must learn of a pause at once.
        count(&mut cluster, true);
        let pause = crate::pause::Pause { version: 1, node: "a".to_string(), paused: None, ..Default::default() };
        cluster.order(RoleCall::Pause(pause));
        assert_eq!(count(&mut cluster, true), 12, "{role}: they do not say that they know");
    }
}

fn vec_of<T, U>(list: Vec<T>, f: impl Fn(T) -> U) -> Vec<U> {
    list.into_iter().map(f).collect()
}

#[test]
fn successful_start_is_sent_to_peers_at_once() {
    let cluster = holder();
    let is_run = |action: &Action| matches!(action, Action::Event(Event::StateChanged { new: State::Run, .. }));
    let runs_at = cluster.log.iter().find(|(_, action)| is_run(action)).map(|(at, _)| *at);
    let sent_at = beats(&cluster, "b").iter().find(|(_, state, _)| *state == State::Run).map(|(at, ..)| *at);
    assert!(runs_at.is_some());
    assert_eq!(sent_at, runs_at);
}

#[test]
fn state_change_is_sent_to_peers_at_once() {
    let mut cluster = holder();
    cluster.take();
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster.bench.script.as_mut().unwrap().start_works = false;
    cluster.wait(ms(600));
    let states = vec_of(beats(&cluster, "b"), |(at, state, _)| (at.as_millis(), state));
    assert!(states.iter().any(|(at, state)| *at == 1_000 && *state != State::Run), "{states:?}");
    assert!(
        beats(&cluster, "b").iter().all(|(_, _, kind)| *kind == Some(VoteKind::Renew)),
        "a beat of a holder renews"
    );
}

#[test]
fn two_remotes_with_the_same_node_name_count_once() {
    let mut cluster = Cluster::new(Role::Secondary, &["b"], "", "");
    let other = cluster.peer("b").link.unwrap();
    cluster.wait(s(1));
    cluster.take();
    cluster.wait(ms(500));
    cluster.peer("c").is_up = true;
    cluster.peer("c").node = "b".to_string();
    cluster.wait(s(1));
    assert!(
        cluster
            .events()
            .iter()
            .any(|event| matches!(event, Event::Unreachable { why, .. } if why.contains("as another remote does")))
    );
    assert_eq!(cluster.quorum().reachable_voters(), 2);
    assert_eq!(cluster.peers[0].link, Some(other));
}

#[test]
fn peer_with_an_unknown_name_or_this_nodes_name_is_refused() {
    for name in ["x", "a"] {
        let mut cluster = Cluster::new(Role::Secondary, &[], "", "");
        cluster.peer("c").is_up = true;
        cluster.peer("c").node = name.to_string();
        cluster.wait(s(2));
        assert_eq!(cluster.quorum().reachable_voters(), 1);
        let is_logged =
            |event: &&Event| matches!(event, Event::Unreachable { why, .. } if why.contains("it identifies itself as"));
        assert_eq!(cluster.events().iter().filter(is_logged).count(), 1, "said once");
    }
}

#[test]
fn reply_to_an_unsent_heartbeat_closes_the_session() {
    let mut cluster = Cluster::new(Role::Secondary, &["b"], "", "");
    let link = cluster.peer("b").link.unwrap();
    let reply = cluster.peer("b").answer(u64::MAX, None);
    cluster.give(Input::Link(link, SessionEvent::Reply(Box::new(reply))));
    assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 1);
    assert_eq!(cluster.quorum().reachable_voters(), 1);
    cluster.wait(s(1));
    assert_eq!(cluster.quorum().reachable_voters(), 2, "it is called again");
}

#[test]
fn silent_peer_is_dropped_after_the_timeout() {
    // With many resources, a silent peer is more likely to be slow, so the timeout is longer.
    for (sheds_load, timeout) in [(false, s(2)), (true, s(6))] {
        let mut cluster = Cluster::new(Role::Secondary, &["b"], "", "");
        cluster.order(RoleCall::ShedsLoad(sheds_load));
        cluster.wait(ms(500));
        cluster.peer("b").is_mute = true;
        let link = cluster.peer("b").link.unwrap();
        cluster.wait(timeout + ms(400));
        assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 0);
        cluster.wait(ms(200));
        assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 1);
        assert!(cluster.events().iter().any(|event| matches!(event, Event::Disconnected { .. })));
    }
}

#[test]
fn friend_that_is_not_a_node_is_tried_silently_and_only_while_a_node_is_missing() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "friends 10.0.0.9", "");
    cluster.wait(ms(16_500));
    let called = |action: &Action| matches!(action, Action::Connect(_, address) if address.text.contains("10.0.0.9"));
    assert!((1..=2).contains(&cluster.count(called)), "{}", cluster.count(called));
    assert!(!cluster.events().iter().any(|event| matches!(event, Event::Unreachable { .. })), "{:?}", cluster.events());
    assert_eq!(cluster.bench.machine().remotes(cluster.bench.now).len(), 2);
}

#[test]
fn unrenewed_lease_leads_to_stop_and_then_release() {
    let mut cluster = holder();
    cluster.wait(ms(600));
    cluster.take();
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    // The last renewal was at 1 s.
    cluster.wait(ms(2_899));
    assert!(cluster.hooks().iter().all(|(_, hook)| *hook == Hook::Status));
    cluster.wait(ms(2));
    assert!(matches!(
        cluster.bench.exit_reason,
        Some(ExitReason::GaveUp(crate::event::GiveUpReason::LeaseLost { .. }))
    ));
    let stop =
        cluster.log.iter().position(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let release = cluster.log.iter().position(|(_, action)| is_release(action));
    assert!(stop.is_some() && stop < release);
}

#[test]
fn one_of_two_peers_is_enough_to_hold_the_lease() {
    let mut cluster = holder();
    cluster.peer("b").is_up = false;
    cluster.peer("b").is_mute = true;
    cluster.wait(s(20));
    assert_eq!(cluster.bench.exit_reason, None);
    assert_eq!((cluster.quorum().votes(), cluster.bench.state()), (2, State::Run));
}

#[test]
fn primary_shutdown_releases_the_lease_to_its_successor() {
    let mut cluster = holder();
    cluster.take();
    cluster.order(RoleCall::End { reason: "over".to_string(), successor: Some("b".to_string()) });
    let release = cluster.log.iter().find_map(|(_, action)| match action {
        Action::Release(release) => Some(release.clone()),
        _ => None,
    });
    let release = release.unwrap();
    assert_eq!((release.successor.as_deref(), release.was_held, release.reserve), (Some("b"), true, s(2)));
    let sent =
        cluster.count(|action| matches!(action, Action::Send(_, PeerMessage::Release(message)) if *message == release));
    assert_eq!(sent, 2, "every node is notified");
    assert_eq!(cluster.bench.exit_reason, Some(ExitReason::Requested));
}

#[test]
fn failed_stop_keeps_the_votes_bound_and_applies_on_stop_failure() {
    type Wanted = fn(&Action) -> bool;
    let cases: [(&str, Wanted); 3] = [
        ("", |_| false),
        ("on_stop_failure fence fence /off", |action| matches!(action, Action::FenceMyself)),
        ("on_stop_failure reboot", |action| matches!(action, Action::Reboot)),
    ];
    for (inside, wanted) in cases {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", inside);
        cluster.wait(ms(500));
        cluster.bench.script.as_mut().unwrap().stop_works = false;
        cluster.bench.end();
        cluster.settle();
        cluster.wait(s(10));
        assert_eq!(cluster.count(is_release), 0, "{inside}");
        assert_eq!(cluster.count(wanted), usize::from(!inside.is_empty()), "{inside}");
        let others = |action: &Action| matches!(action, Action::FenceMyself | Action::Reboot) && !wanted(action);
        assert_eq!(cluster.count(others), 0, "{inside}");
        assert!(cluster.events().contains(&Event::MayStillRun));
        if fences(&cluster) > 0 {
            assert_eq!(cluster.bench.exit_reason, None, "the script runs");
            cluster.give(Input::FenceExited(Exit::Code(1), Vec::new()));
            cluster.wait(s(10));
        }
        assert_eq!(cluster.bench.exit_reason, None, "the lease is kept");
        cluster.bench.script.as_mut().unwrap().stop_works = true;
        cluster.wait(s(10));
        assert!(cluster.bench.exit_reason.is_some() && cluster.count(is_release) > 0);
    }
}

#[test]
fn node_that_has_fenced_itself_does_not_keep_the_lease() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure fence fence /off");
    cluster.wait(ms(500));
    cluster.bench.script.as_mut().unwrap().stop_works = false;
    cluster.bench.end();
    cluster.settle();
    cluster.wait(s(10));
    cluster.give(Input::FenceExited(Exit::Code(0), Vec::new()));
    cluster.wait(s(10));
    assert!(cluster.bench.exit_reason.is_some());
}

#[test]
fn on_stop_failure_applies_when_the_budget_ends_and_stop_is_still_retried() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure fence fence /off");
    cluster.wait(ms(500));
    cluster.bench.script.as_mut().unwrap().stop_works = false;
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.take();
    // The last renewal was at 0 s. The lease of 3 s expires, and then the stop budget of 1 s.
    cluster.wait(ms(3_499));
    assert!(fences(&cluster) == 0 && !cluster.events().contains(&Event::MayStillRun));
    cluster.wait(ms(1));
    assert_eq!((fences(&cluster), cluster.bench.state()), (1, State::Failed));
    let stops =
        |cluster: &Cluster| cluster.count(|action| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let before = stops(&cluster);
    cluster.give(Input::FenceExited(Exit::Code(1), Vec::new()));
    assert!(cluster.events().iter().any(|event| matches!(event, Event::FenceFailed { node, .. } if node == "a")));
    cluster.bench.script.as_mut().unwrap().stop_works = true;
    cluster.wait(s(10));
    assert!(stops(&cluster) > before);
    assert_eq!(fences(&cluster), 1);
    assert_eq!(cluster.events().iter().filter(|event| **event == Event::MayStillRun).count(), 1);
    assert_eq!(cluster.count(is_release), 1, "stopped in the end, it gives its votes back");
}

#[test]
fn primary_that_wakes_after_expiry_gets_a_full_stop_budget() {
    for stop_works in [true, false] {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure reboot");
        cluster.wait(ms(500));
        cluster.bench.script.as_mut().unwrap().stop_works = stop_works;
        cluster.peer("b").is_mute = true;
        cluster.peer("c").is_mute = true;
        let reboots = |cluster: &Cluster| cluster.count(|action| matches!(action, Action::Reboot));
        cluster.bench.now = cluster.bench.now + s(60);
        cluster.give(Input::Timer);
        cluster.wait(ms(999));
        assert_eq!((reboots(&cluster), cluster.events().contains(&Event::MayStillRun)), (0, false));
        cluster.wait(ms(1));
        assert_eq!(reboots(&cluster), usize::from(!stop_works));
    }
}

#[test]
fn secondary_releases_its_votes_when_a_primary_connects() {
    let mut cluster = campaigning("", "", &["b", "c"], |_| {});
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    cluster.take();
    cluster.order(RoleCall::ServedBy(Some("tcp4://10.0.0.2".to_string())));
    assert_eq!(cluster.count(is_release), 1);
    assert_eq!(vec_of(cluster.hooks(), |(_, hook)| hook), [Hook::Connect]);
    cluster.take();
    cluster.order(RoleCall::ServedBy(None));
    assert_eq!(vec_of(cluster.hooks(), |(_, hook)| hook), [Hook::Disconnect]);
}

#[test]
fn secondary_that_stops_campaigning_releases_its_votes_and_runs_no_hook() {
    let mut cluster = campaigning("", "", &["b", "c"], |_| {});
    cluster.take();
    cluster.order(RoleCall::StopCampaign);
    assert_eq!(cluster.count(is_release), 1);
    assert_eq!(cluster.hooks(), []);
}

#[test]
fn secondary_that_has_won_keeps_the_lease_for_the_next_worker() {
    let mut cluster = campaigning("", "", &["b", "c"], |_| {});
    cluster.take();
    cluster.order(RoleCall::End { reason: "takes over".to_string(), successor: Some("a".to_string()) });
    assert_eq!(cluster.count(is_release), 0);
    assert!(cluster.bench.exit_reason.is_some());
}

#[test]
fn lease_won_by_a_secondary_is_released_when_it_expires_unrenewed() {
    let mut cluster = campaigning("", "", &["b", "c"], |_| {});
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    cluster.take();
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.wait(ms(2_999));
    assert_eq!(cluster.count(is_release), 0);
    cluster.wait(s(2));
    assert_eq!((cluster.count(is_release), cluster.quorum().epoch()), (1, None));
}

#[test]
fn primary_whose_grant_has_expired_requests_a_new_lease() {
    let mut cluster = Cluster::granted(Duration::ZERO, &["b", "c"]);
    cluster.wait(s(2));
    assert_eq!((cluster.bench.exit_reason.clone(), cluster.bench.state()), (None, State::Run));
    assert_eq!(cluster.vote_requests(VoteKind::Vote).first().map(|(_, request)| request.epoch), Some(6));
    let mut cluster = Cluster::granted(s(2), &["b", "c"]);
    cluster.wait(s(2));
    assert_eq!((cluster.quorum().epoch(), cluster.bench.state()), (Some(5), State::Run));
}

#[test]
fn unreachable_new_address_does_not_close_the_old_session() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    let mut new = lease_config(&["b", "c"], "", "").resources.remove(0);
    for address in &mut new.remotes {
        let old = address.clone();
        *address = crate::testing::address(&old.to_string().replace("10.0.0.", "10.0.1."));
        new.peer_names.iter_mut().filter(|(known, _)| *known == old).for_each(|(known, _)| *known = address.clone());
    }
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    cluster.wait(s(30));
    assert_eq!((cluster.bench.state(), cluster.bench.exit_reason.clone()), (State::Run, None));
    assert_eq!(cluster.quorum().votes(), 3);
}

#[test]
fn longer_stop_budget_applies_only_once_a_lease_is_won_with_it() {
    let mut cluster = holder();
    let longer = lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0);
    cluster.peers.iter_mut().for_each(|peer| peer.is_mute = true);
    cluster.order(RoleCall::Reconfigure(Box::new(longer)));
    cluster.take();
    cluster.bench.script = None;
    cluster.wait(s(5));
    let at = |cluster: &Cluster, wanted: fn(&Action) -> bool| {
        cluster.log.iter().find(|(_, action)| wanted(action)).map(|(at, _)| *at)
    };
    let stop = at(&cluster, |action| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let late = at(&cluster, |action| matches!(action, Action::Event(Event::HookSlow { hook: Hook::Stop, .. })));
    assert_eq!(stop.map(|at| at + s(1)), late, "the voters wait no longer");
    assert!(stop.is_some());
}

#[test]
fn witness_complains_to_the_secondaries_and_its_script_when_ordered() {
    for released in [true, false] {
        let mut cluster = Cluster::new(Role::Witness, &["b", "c"], "", "");
        cluster.peer("b").role = Role::Primary;
        cluster.peer("b").state = State::Run;
        cluster.wait(ms(1_500));
        assert_eq!(cluster.bench.state(), State::Run, "by an answer");
        cluster.take();
        cluster.order(RoleCall::Complain { released });
        let hears =
            |node| cluster.sent_to(node).iter().any(|(_, message)| *message == PeerMessage::Complaint { released });
        assert_eq!((hears("c"), hears("b")), (true, false), "a primary hears no complaints");
        let is_hook = |action: &Action| matches!(action, Action::RunHook(call) if call.hook == Hook::Complain);
        assert_eq!(cluster.count(is_hook), 1);
    }
}

#[test]
fn witness_reports_the_resource_as_running_until_it_complains() {
    let mut cluster = Cluster::new(Role::Witness, &["c"], "", "");
    cluster.order(RoleCall::PrimaryRuns);
    cluster.wait(s(20));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.order(RoleCall::Complain { released: false });
    assert_eq!(cluster.bench.state(), State::Unknown);
}

#[test]
fn witness_sleeps_while_it_hears_a_primary() {
    let mut cluster = Cluster::new(Role::Witness, &["b", "c"], "", "");
    cluster.wait(s(1));
    cluster.order(RoleCall::PrimaryRuns);
    cluster.wait(s(6));
    let wakes = |cluster: &Cluster| cluster.bench.worker.next_deadline().map(|at| at.since(cluster.bench.now));
    let mut longest = ms(0);
    for _ in 0..60 {
        longest = longest.max(wakes(&cluster).unwrap());
        cluster.wait(ms(100));
    }
    assert_eq!(longest, s(2), "then the worker's liveness is checked");
    cluster.order(RoleCall::Complain { released: false });
    assert!(wakes(&cluster).unwrap() <= s(1));
}

#[test]
fn every_input_is_handled_in_every_stage_of_every_role() {
    let stages: [fn(&mut Cluster); 6] = [
        |_| {},
        |cluster| cluster.wait(s(1)),
        |cluster| cluster.order(RoleCall::Campaign { highest: 0, released: false, given_back: None }),
        |cluster| {
            cluster.peers.iter_mut().for_each(|peer| (peer.is_up, peer.is_mute) = (true, true));
            cluster.wait(s(1));
        },
        |cluster| {
            cluster.peers.iter_mut().for_each(|peer| peer.is_up = true);
            cluster.wait(s(2));
        },
        |cluster| {
            cluster.bench.script = None;
            cluster.order(RoleCall::End { reason: String::new(), successor: None });
        },
    ];
    for role in Role::ALL {
        for stage in stages {
            for number in 0.. {
                let mut cluster = Cluster::new(role, &[], "", "fence /off");
                stage(&mut cluster);
                let link = cluster.peers[0].link.unwrap_or(SessionId(2));
                let Some(input) = some_input(number, link, &cluster) else { break };
                if cluster.bench.exit_reason.is_none() {
                    cluster.give(input);
                    cluster.wait(s(3));
                }
            }
        }
    }
}

/// One of all the inputs that a role machine can get, with extreme values. `None` if `number` is past the last one.
fn some_input(number: usize, link: SessionId, cluster: &Cluster) -> Option<Input> {
    let vote_reply =
        |round, refused| RoleCall::VoteReply(VoteReply { round, highest_epoch: u64::MAX, refused, pinned: false });
    let longest = Duration::from_micros(u64::MAX);
    let reply = |seq, refuses| {
        let request = VoteRequest {
            node: "a".into(),
            kind: VoteKind::Vote,
            epoch: u64::MAX,
            hold: longest,
            round: 1,
            voters: 0,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_quorum: None,
        };
        let mut peer = cluster.peers[0].clone();
        (peer.refuses, peer.epoch) = (refuses, u64::MAX);
        SessionEvent::Reply(Box::new(peer.answer(seq, Some(&request))))
    };
    let order = [
        vote_reply(1, None),
        vote_reply(u64::MAX, Some(Refusal::Stale)),
        vote_reply(1, bound("b", longest)),
        vote_reply(1, Some(Refusal::UnsureOfRecord { left: longest })),
        RoleCall::Polled,
        RoleCall::Complaint,
        RoleCall::Reconfigure(Box::new(lease_config(&["b"], "", "heartbeat_interval 7").resources.remove(0))),
        RoleCall::Campaign { highest: 0, released: false, given_back: None },
        RoleCall::ServedBy(Some(String::new())),
        RoleCall::StopCampaign,
        RoleCall::ServedBy(None),
        RoleCall::PrimaryRuns,
        RoleCall::Complain { released: false },
        RoleCall::Complain { released: true },
        RoleCall::HandOver(None),
        RoleCall::HandOver(Some("a".to_string())),
        RoleCall::Force,
        RoleCall::ExtendForRestart,
        RoleCall::Fenced { node: "b".to_string(), epoch: u64::MAX },
        RoleCall::Leave { reason: String::new(), goes_on: false },
        RoleCall::End { reason: String::new(), successor: Some("x".to_string()) },
    ];
    let link_event = [
        SessionEvent::Up,
        SessionEvent::Welcome("b".to_string()),
        reply(1, None),
        reply(1, bound("c", longest)),
        reply(1, Some(Refusal::OtherVoters { ours: Voters::default() })),
        reply(u64::MAX, None),
        SessionEvent::Refused { message: String::new(), priority: Some(i32::MIN) },
        SessionEvent::LegacyReply { seq: u64::MAX, state: Ok(State::Run) },
        SessionEvent::Failed(String::new()),
        SessionEvent::Silent(String::new()),
        SessionEvent::HandshakeTimeout(String::new()),
    ];
    let rest = [
        Input::Timer,
        Input::DaemonGone,
        Input::Dismissed,
        Input::FenceExited(Exit::Code(0), Vec::new()),
        Input::HookExited { id: 999, exit: Exit::Code(0), output: Vec::new() },
        Input::Legacy(LegacyInput::PrimaryConnected { link: SessionId(999), from: String::new() }),
        Input::Legacy(LegacyInput::Heartbeat { link, seq: u64::MAX }),
        Input::Legacy(LegacyInput::PrimaryLost { link, why: String::new() }),
        Input::Legacy(LegacyInput::Polled { link, answer: Ok((Role::Primary, State::Run)) }),
    ];
    let all = order.into_iter().map(Input::Call);
    let all = all.chain(link_event.into_iter().map(|event| Input::Link(link, event))).chain(rest);
    all.into_iter().nth(number)
}

/// Otherwise the voters that voted for both leases would be free while the resource still runs under the first one.
#[test]
fn candidate_withholds_release_while_an_earlier_workers_resource_runs() {
    let mut cluster = Cluster::left_running(s(3), &[]);
    cluster.wait(ms(100));
    assert_eq!(cluster.bench.state(), State::Run);
    for node in ["b", "c"] {
        cluster.peer(node).is_up = true;
        cluster.peer(node).refuses = reserved("c", s(9));
    }
    cluster.wait(ms(2_800));
    assert!(!cluster.vote_requests(VoteKind::Vote).is_empty());
    assert!(cluster.events().iter().any(|event| matches!(event, Event::VotesRefused { .. })));
    assert_eq!(cluster.count(is_release), 0);
    cluster.take();
    cluster.wait(ms(200));
    let stop =
        cluster.log.iter().position(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let given = cluster.log.iter().position(|(_, action)| match action {
        Action::Release(release) => release.was_held,
        _ => false,
    });
    assert!(stop.is_some() && given > stop, "{stop:?} {given:?}");
}

/// The release is also withheld if this node has lost all records of the earlier lease, because other nodes have pinned
/// their votes to it.
#[test]
fn candidate_that_finds_the_resource_running_withholds_release_until_stopped() {
    let paused = crate::pause::PauseDetails { by: "root".to_string(), since_unix_s: 0, left: None };
    let pause = crate::pause::Pause { version: 1, node: "b".to_string(), paused: Some(paused), ..Default::default() };
    let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
    let part = LeaseSetup { pause: pause.clone(), ..Cluster::part(None) };
    let script = Script { runs: true, ..Script::GOOD };
    let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, script);
    cluster.wait(ms(1_500));
    assert_eq!(cluster.bench.state(), State::Run);
    for node in ["b", "c"] {
        cluster.peer(node).refuses = Some(Refusal::NeverVoted { left: s(3) });
    }
    cluster.order(RoleCall::Pause(pause.next("b", None)));
    cluster.order(RoleCall::Campaign { highest: 7, released: true, given_back: None });
    assert!(!cluster.vote_requests(VoteKind::Vote).is_empty());
    assert_eq!((cluster.bench.state(), cluster.count(is_release)), (State::Run, 0));
    cluster.wait(s(1));
    assert_eq!(cluster.bench.state(), State::Stopped);
    assert!(cluster.count(is_release) > 0);
}

#[test]
fn new_key_keeps_the_old_sessions_until_the_peers_have_it_too() {
    let mut cluster = holder();
    let key = "key { algorithm SHA256 secret \"abcdefghijklmnopqrstuvwxyz\" }";
    cluster.take();
    cluster.peers.iter_mut().for_each(|peer| peer.is_up = false);
    cluster.order(RoleCall::Reconfigure(Box::new(lease_config(&["b", "c"], "", key).resources.remove(0))));
    cluster.wait(s(30));
    let logged = cluster.events();
    let of = |is: fn(&Event) -> bool| logged.iter().filter(|event| is(event)).count();
    assert_eq!(of(|event| matches!(event, Event::Disconnected { .. })), 0);
    assert_eq!(of(|event| matches!(event, Event::Unreachable { .. })), 2, "once for each");
    assert_eq!(
        (cluster.quorum().votes(), cluster.quorum().unreachable(&cluster.bench.machine().base.resource).count()),
        (3, 2)
    );
    cluster.peers.iter_mut().for_each(|peer| peer.is_up = true);
    cluster.take();
    cluster.wait(s(30));
    assert_eq!(
        (cluster.quorum().votes(), cluster.quorum().unreachable(&cluster.bench.machine().base.resource).count()),
        (3, 0)
    );
    assert_eq!(cluster.count(|action| matches!(action, Action::Connect(..))), 2);
    assert_eq!(cluster.count(|action| matches!(action, Action::Disconnect(_))), 2, "the previous peers");
    assert_eq!(cluster.bench.exit_reason, None);
}

#[test]
fn new_session_during_an_epoch_change_resends_the_request_to_all_peers() {
    let mut cluster = Cluster::new(Role::Primary, &["b"], "", "");
    cluster.wait(ms(500));
    cluster.peer("b").is_mute = true;
    cluster.order(RoleCall::Reconfigure(Box::new(lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0))));
    (cluster.peer("c").is_up, cluster.peer("c").is_mute) = (true, true);
    cluster.take();
    cluster.wait(s(1));
    let last_request = |node| {
        cluster.sent_to(node).into_iter().rev().find_map(|(_, message)| {
            if let PeerMessage::Heartbeat { vote_request: request, .. } = message { request } else { None }
        })
    };
    assert_eq!(last_request("b").unwrap(), last_request("c").unwrap(), "their votes count together");
}
