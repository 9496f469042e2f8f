use super::*;
use crate::event::Event;
use crate::hooks::Exit;
use crate::tenure::{Farewell, SessionEvent, SessionId};
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::orders::Order;
use crate::testing::worker::{Action, Input};
use crate::testing::{START, Script, ms, s};
use crate::time::Duration;
use alloc::boxed::Box;

use crate::lease::{Kind, Verdict};
use crate::originals::input::OriginalInput;

mod candidate;
mod moves;
mod nodes;

fn beats(cluster: &Cluster, node: &str) -> Vec<(Duration, State, Option<Kind>)> {
    let beat = |(at, said)| match said {
        Said::Beat { state, ask, .. } => Some((at, state, ask.map(|ask: Ask| ask.kind))),
        _ => None,
    };
    cluster.said(node).into_iter().filter_map(beat).collect()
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

fn standing(here: &str, inside: &str, up: &[&str], prepare: impl Fn(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(Role::Secondary, &[], here, inside);
    prepare(&mut cluster);
    for node in up {
        cluster.peer(node).is_up = true;
    }
    cluster.wait(s(1));
    cluster.take();
    cluster.order(Order::Stand { highest: 0, released: false, given_back: None });
    cluster
}

fn is_release(action: &Action) -> bool {
    matches!(action, Action::Release(_))
}

fn fences(cluster: &Cluster) -> usize {
    cluster.count(|action| matches!(action, Action::FenceMyself))
}

#[test]
fn a_primary_starts_with_the_lease_and_renews_it_at_every_heartbeat() {
    let mut cluster = holder();
    assert!(cluster.told().iter().any(|event| matches!(event, Event::LeaseWon { epoch: 1, of: 3, .. })));
    let won = cluster.log.iter().position(|(_, action)| matches!(action, Action::Event(Event::LeaseWon { .. })));
    let start =
        cluster.log.iter().position(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Start));
    assert!(won < start, "started before the lease was won");
    cluster.take();
    cluster.wait(s(3));
    let renewals = vec_of(beats(&cluster, "b"), |(at, _, kind)| (at.as_secs(), kind));
    assert_eq!(renewals, [(1, Some(Kind::Renew)), (2, Some(Kind::Renew)), (3, Some(Kind::Renew))]);
    assert_eq!(cluster.asked(Kind::Renew).len(), 3, "of the voter here, too");
}

#[test]
fn who_hears_a_primary_beats_at_every_third_heartbeat_until_there_is_something_to_say() {
    for role in [Role::Secondary, Role::Watchdog] {
        let mut cluster = Cluster::new(role, &["b", "c"], "", "");
        let told = |on: bool| match role {
            Role::Watchdog if on => Order::PrimaryRuns,
            Role::Watchdog => Order::Complain { released: false },
            _ => Order::ServedBy(on.then(|| "b".to_string())),
        };
        let count = |cluster: &mut Cluster, on: bool| {
            cluster.take();
            cluster.order(told(on));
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
        let pause = crate::pause::Pause { version: 1, node: "a".to_string(), paused: None };
        cluster.order(Order::Pause(pause));
        assert_eq!(count(&mut cluster, true), 12, "{role}: they do not say that they know");
    }
}

fn vec_of<T, U>(list: Vec<T>, f: impl Fn(T) -> U) -> Vec<U> {
    list.into_iter().map(f).collect()
}

#[test]
fn that_a_start_has_worked_is_said_at_once() {
    let cluster = holder();
    let is_run = |action: &Action| matches!(action, Action::Event(Event::StateChanged { new: State::Run, .. }));
    let runs_at = cluster.log.iter().find(|(_, action)| is_run(action)).map(|(at, _)| *at);
    let said_at = beats(&cluster, "b").iter().find(|(_, state, _)| *state == State::Run).map(|(at, ..)| *at);
    assert!(runs_at.is_some());
    assert_eq!(said_at, runs_at);
}

#[test]
fn a_change_of_the_state_is_said_at_once() {
    let mut cluster = holder();
    cluster.take();
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster.bench.script.as_mut().unwrap().start_works = false;
    cluster.wait(ms(600));
    let states = vec_of(beats(&cluster, "b"), |(at, state, _)| (at.as_millis(), state));
    assert!(states.iter().any(|(at, state)| *at == 1_000 && *state != State::Run), "{states:?}");
    assert!(beats(&cluster, "b").iter().all(|(_, _, kind)| *kind == Some(Kind::Renew)), "a beat of a holder renews");
}

#[test]
fn two_remotes_that_say_they_are_one_node_are_one() {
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
            .told()
            .iter()
            .any(|event| matches!(event, Event::Unreachable { why, .. } if why.contains("as another remote does")))
    );
    assert_eq!(cluster.lease().in_reach(), 2);
    assert_eq!(cluster.peers[0].link, Some(other));
}

#[test]
fn a_node_that_is_none_of_the_resource_or_this_one_is_refused() {
    for name in ["x", "a"] {
        let mut cluster = Cluster::new(Role::Secondary, &[], "", "");
        cluster.peer("c").is_up = true;
        cluster.peer("c").node = name.to_string();
        cluster.wait(s(2));
        assert_eq!(cluster.lease().in_reach(), 1);
        let told =
            |event: &&Event| matches!(event, Event::Unreachable { why, .. } if why.contains("it says that it is"));
        assert_eq!(cluster.told().iter().filter(told).count(), 1, "said once");
    }
}

#[test]
fn an_answer_to_a_beat_that_was_never_sent_ends_the_connection() {
    let mut cluster = Cluster::new(Role::Secondary, &["b"], "", "");
    let link = cluster.peer("b").link.unwrap();
    let heard = cluster.peer("b").answer(u64::MAX, None);
    cluster.give(Input::Link(link, SessionEvent::Heard(Box::new(heard))));
    assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 1);
    assert_eq!(cluster.lease().in_reach(), 1);
    cluster.wait(s(1));
    assert_eq!(cluster.lease().in_reach(), 2, "it is called again");
}

#[test]
fn a_silent_node_is_dropped_after_the_timeout() {
    // With many resources, a silent peer is more likely to be slow, so the timeout is longer.
    for (is_one_of_many, timeout) in [(false, s(2)), (true, s(6))] {
        let mut cluster = Cluster::new(Role::Secondary, &["b"], "", "");
        cluster.order(Order::OneOfMany(is_one_of_many));
        cluster.wait(ms(500));
        cluster.peer("b").is_mute = true;
        let link = cluster.peer("b").link.unwrap();
        cluster.wait(timeout + ms(400));
        assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 0);
        cluster.wait(ms(200));
        assert_eq!(cluster.count(|action| *action == Action::Disconnect(link)), 1);
        assert!(cluster.told().iter().any(|event| matches!(event, Event::Disconnected { .. })));
    }
}

#[test]
fn a_friend_that_is_no_node_is_called_only_while_a_node_is_missing_and_silently() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "friends 10.0.0.9", "");
    cluster.wait(ms(16_500));
    let called = |action: &Action| matches!(action, Action::Connect(_, address) if address.text.contains("10.0.0.9"));
    assert!((1..=2).contains(&cluster.count(called)), "{}", cluster.count(called));
    assert!(!cluster.told().iter().any(|event| matches!(event, Event::Unreachable { .. })), "{:?}", cluster.told());
    assert_eq!(cluster.bench.tenure().remotes(cluster.bench.now).len(), 2);
}

#[test]
fn a_lease_that_nobody_renews_ends_with_stop_and_is_given_back() {
    let mut cluster = holder();
    cluster.wait(ms(600));
    cluster.take();
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    // The last renewal was at 1 s.
    cluster.wait(ms(2_899));
    assert!(cluster.hooks().iter().all(|(_, hook)| *hook == Hook::Status));
    cluster.wait(ms(2));
    assert!(matches!(cluster.bench.farewell, Some(Farewell::GaveUp(crate::event::GiveUp::LeaseLost { .. }))));
    let stop =
        cluster.log.iter().position(|(_, action)| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let release = cluster.log.iter().position(|(_, action)| is_release(action));
    assert!(stop.is_some() && stop < release);
}

#[test]
fn one_of_two_others_is_enough_to_hold() {
    let mut cluster = holder();
    cluster.peer("b").is_up = false;
    cluster.peer("b").is_mute = true;
    cluster.wait(s(20));
    assert_eq!(cluster.bench.farewell, None);
    assert_eq!((cluster.lease().votes(), cluster.bench.state()), (2, State::Run));
}

#[test]
fn the_end_of_a_primary_gives_the_lease_to_its_successor() {
    let mut cluster = holder();
    cluster.take();
    cluster.order(Order::End { reason: "over".to_string(), successor: Some("b".to_string()) });
    let release = cluster.log.iter().find_map(|(_, action)| match action {
        Action::Release(release) => Some(release.clone()),
        _ => None,
    });
    let release = release.unwrap();
    assert_eq!((release.successor.as_deref(), release.was_held, release.reserve), (Some("b"), true, s(2)));
    let told = cluster.count(|action| matches!(action, Action::Say(_, Said::Release(said)) if *said == release));
    assert_eq!(told, 2, "every node is told");
    assert_eq!(cluster.bench.farewell, Some(Farewell::AsOrdered));
}

#[test]
fn a_primary_that_could_not_stop_keeps_its_votes_bound_and_does_what_is_configured() {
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
        assert!(cluster.told().contains(&Event::MayStillRun));
        if fences(&cluster) > 0 {
            assert_eq!(cluster.bench.farewell, None, "the script runs");
            cluster.give(Input::FenceExited(Exit::Code(1), Vec::new()));
            cluster.wait(s(10));
        }
        assert!(cluster.bench.farewell.is_some());
    }
}

#[test]
fn what_is_configured_for_a_failed_stop_is_done_when_the_votes_are_about_to_be_free_and_the_stop_is_tried_all_the_same()
{
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure fence fence /off");
    cluster.wait(ms(500));
    cluster.bench.script.as_mut().unwrap().stop_works = false;
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.take();
    // The last renewal was at 0 s. The lease of 3 s expires, and then the stop budget of 1 s.
    cluster.wait(ms(3_499));
    assert!(fences(&cluster) == 0 && !cluster.told().contains(&Event::MayStillRun));
    cluster.wait(ms(1));
    assert_eq!((fences(&cluster), cluster.bench.state()), (1, State::Failed));
    let stops =
        |cluster: &Cluster| cluster.count(|action| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let before = stops(&cluster);
    cluster.give(Input::FenceExited(Exit::Code(1), Vec::new()));
    assert!(cluster.told().iter().any(|event| matches!(event, Event::FenceFailed { node, .. } if node == "a")));
    cluster.bench.script.as_mut().unwrap().stop_works = true;
    cluster.wait(s(10));
    assert!(stops(&cluster) > before);
    assert_eq!(fences(&cluster), 1);
    assert_eq!(cluster.told().iter().filter(|event| **event == Event::MayStillRun).count(), 1);
    assert_eq!(cluster.count(is_release), 1, "stopped in the end, it gives its votes back");
}

#[test]
fn a_primary_that_wakes_after_its_time_has_its_whole_budget_to_stop() {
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
        assert_eq!((reboots(&cluster), cluster.told().contains(&Event::MayStillRun)), (0, false));
        cluster.wait(ms(1));
        assert_eq!(reboots(&cluster), usize::from(!stop_works));
    }
}

#[test]
fn a_secondary_that_is_served_does_not_stand_and_gives_back_what_it_got() {
    let mut cluster = standing("", "", &["b", "c"], |_| {});
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    cluster.take();
    cluster.order(Order::ServedBy(Some("tcp4://10.0.0.2".to_string())));
    assert_eq!(cluster.count(is_release), 1);
    assert_eq!(vec_of(cluster.hooks(), |(_, hook)| hook), [Hook::Connect]);
    cluster.take();
    cluster.order(Order::ServedBy(None));
    assert_eq!(vec_of(cluster.hooks(), |(_, hook)| hook), [Hook::Disconnect]);
}

#[test]
fn a_secondary_that_is_told_to_stand_down_gives_back_what_it_got_and_the_script_hears_nothing() {
    let mut cluster = standing("", "", &["b", "c"], |_| {});
    cluster.take();
    cluster.order(Order::StandDown);
    assert_eq!(cluster.count(is_release), 1);
    assert_eq!(cluster.hooks(), []);
}

#[test]
fn a_secondary_that_has_won_keeps_the_lease_for_the_next_worker() {
    let mut cluster = standing("", "", &["b", "c"], |_| {});
    cluster.take();
    cluster.order(Order::End { reason: "takes over".to_string(), successor: Some("a".to_string()) });
    assert_eq!(cluster.count(is_release), 0);
    assert!(cluster.bench.farewell.is_some());
}

#[test]
fn what_a_secondary_has_won_and_nobody_renews_is_given_back_when_it_ends() {
    let mut cluster = standing("", "", &["b", "c"], |_| {});
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    cluster.take();
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.wait(ms(2_999));
    assert_eq!(cluster.count(is_release), 0);
    cluster.wait(s(2));
    assert_eq!((cluster.count(is_release), cluster.lease().epoch()), (1, None));
}

#[test]
fn a_primary_that_begins_after_the_end_of_what_was_won_for_it_asks_again() {
    let mut cluster = Cluster::granted(Duration::ZERO, &["b", "c"]);
    cluster.wait(s(2));
    assert_eq!((cluster.bench.farewell.clone(), cluster.bench.state()), (None, State::Run));
    assert_eq!(cluster.asked(Kind::Vote).first().map(|(_, ask)| ask.epoch), Some(6));
    let mut cluster = Cluster::granted(s(2), &["b", "c"]);
    cluster.wait(s(2));
    assert_eq!((cluster.lease().epoch(), cluster.bench.state()), (Some(5), State::Run));
}

#[test]
fn a_new_address_that_does_not_answer_costs_no_connection() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    let mut new = lease_config(&["b", "c"], "", "").resources.remove(0);
    for address in &mut new.remotes {
        let old = address.clone();
        *address = crate::testing::address(&old.to_string().replace("10.0.0.", "10.0.1."));
        new.others.iter_mut().filter(|(known, _)| *known == old).for_each(|(known, _)| *known = address.clone());
    }
    cluster.order(Order::Reconfigure(Box::new(new)));
    cluster.wait(s(30));
    assert_eq!((cluster.bench.state(), cluster.bench.farewell.clone()), (State::Run, None));
    assert_eq!(cluster.lease().votes(), 3);
}

#[test]
fn a_longer_stop_counts_from_the_lease_on_that_was_won_for_it() {
    let mut cluster = holder();
    let longer = lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0);
    cluster.peers.iter_mut().for_each(|peer| peer.is_mute = true);
    cluster.order(Order::Reconfigure(Box::new(longer)));
    cluster.take();
    cluster.bench.script = None;
    cluster.wait(s(5));
    let at = |cluster: &Cluster, wanted: fn(&Action) -> bool| {
        cluster.log.iter().find(|(_, action)| wanted(action)).map(|(at, _)| *at)
    };
    let stop = at(&cluster, |action| matches!(action, Action::RunHook(call) if call.hook == Hook::Stop));
    let cut = at(&cluster, |action| matches!(action, Action::TerminateHook(_)));
    assert_eq!(stop.map(|at| at + s(1)), cut, "the voters wait no longer");
    assert!(stop.is_some());
}

#[test]
fn a_watchdog_complains_to_the_secondaries_and_to_its_script_as_it_is_told() {
    for released in [true, false] {
        let mut cluster = Cluster::new(Role::Watchdog, &["b", "c"], "", "");
        cluster.peer("b").role = Role::Primary;
        cluster.peer("b").state = State::Run;
        cluster.wait(ms(1_500));
        assert_eq!(cluster.bench.state(), State::Run, "by an answer");
        cluster.take();
        cluster.order(Order::Complain { released });
        let hears = |node| cluster.said(node).iter().any(|(_, said)| *said == Said::Complaint { released });
        assert_eq!((hears("c"), hears("b")), (true, false), "a primary hears no complaints");
        let is_hook = |action: &Action| matches!(action, Action::RunHook(call) if call.hook == Hook::Complain);
        assert_eq!(cluster.count(is_hook), 1);
    }
}

#[test]
fn a_watchdog_says_that_the_resource_runs_until_it_complains() {
    let mut cluster = Cluster::new(Role::Watchdog, &["c"], "", "");
    cluster.order(Order::PrimaryRuns);
    cluster.wait(s(20));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.order(Order::Complain { released: false });
    assert_eq!(cluster.bench.state(), State::Unknown);
}

#[test]
fn a_watchdog_sleeps_while_a_primary_is_heard() {
    let mut cluster = Cluster::new(Role::Watchdog, &["b", "c"], "", "");
    cluster.wait(s(1));
    cluster.order(Order::PrimaryRuns);
    cluster.wait(s(6));
    let wakes = |cluster: &Cluster| cluster.bench.worker.next_deadline().map(|at| at.since(cluster.bench.now));
    let mut longest = ms(0);
    for _ in 0..60 {
        longest = longest.max(wakes(&cluster).unwrap());
        cluster.wait(ms(100));
    }
    assert_eq!(longest, s(2), "then its guardian is asked for a sign of life");
    cluster.order(Order::Complain { released: false });
    assert!(wakes(&cluster).unwrap() <= s(1));
}

#[test]
fn every_input_in_every_stage_of_every_role_has_a_defined_result() {
    let stages: [fn(&mut Cluster); 6] = [
        |_| {},
        |cluster| cluster.wait(s(1)),
        |cluster| cluster.order(Order::Stand { highest: 0, released: false, given_back: None }),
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
            cluster.order(Order::End { reason: String::new(), successor: None });
        },
    ];
    for role in Role::ALL {
        for stage in stages {
            for number in 0.. {
                let mut cluster = Cluster::new(role, &[], "", "fence /off");
                stage(&mut cluster);
                let link = cluster.peers[0].link.unwrap_or(SessionId(2));
                let Some(input) = some_input(number, link, &cluster) else { break };
                if cluster.bench.farewell.is_none() {
                    cluster.give(input);
                    cluster.wait(s(3));
                }
            }
        }
    }
}

/// One of all the inputs that a role machine can get, with extreme values. `None` if `number` is past the last one.
fn some_input(number: usize, link: SessionId, cluster: &Cluster) -> Option<Input> {
    let verdict = |round, refused| Order::Verdict(Verdict { round, highest: u64::MAX, refused, kept: false });
    let longest = Duration::from_micros(u64::MAX);
    let heard = |seq, refuses| {
        let ask = Ask {
            node: "a".into(),
            kind: Kind::Vote,
            epoch: u64::MAX,
            hold: longest,
            round: 1,
            voters: 0,
            kept: false,
            kept_for: None,
            carried: None,
        };
        let mut peer = cluster.peers[0].clone();
        (peer.refuses, peer.epoch) = (refuses, u64::MAX);
        SessionEvent::Heard(Box::new(peer.answer(seq, Some(&ask))))
    };
    let order = [
        verdict(1, None),
        verdict(u64::MAX, Some(Refusal::Stale)),
        verdict(1, bound("b", longest)),
        verdict(1, Some(Refusal::Waits { left: longest })),
        Order::Polled,
        Order::Complaint,
        Order::Reconfigure(Box::new(lease_config(&["b"], "", "heartbeat_interval 7").resources.remove(0))),
        Order::Stand { highest: 0, released: false, given_back: None },
        Order::ServedBy(Some(String::new())),
        Order::StandDown,
        Order::ServedBy(None),
        Order::PrimaryRuns,
        Order::Complain { released: false },
        Order::Complain { released: true },
        Order::HandOver(None),
        Order::HandOver(Some("a".to_string())),
        Order::Force,
        Order::Bridge,
        Order::Fenced { node: "b".to_string(), epoch: u64::MAX },
        Order::Leave { reason: String::new(), goes_on: false },
        Order::End { reason: String::new(), successor: Some("x".to_string()) },
    ];
    let link_event = [
        SessionEvent::Up,
        SessionEvent::Welcome("b".to_string()),
        heard(1, None),
        heard(1, bound("c", longest)),
        heard(1, Some(Refusal::Voters { ours: Voters::default() })),
        heard(u64::MAX, None),
        SessionEvent::Refused { message: String::new(), priority: Some(i32::MIN) },
        SessionEvent::Answer { seq: u64::MAX, state: Ok(State::Run) },
        SessionEvent::Failed(String::new()),
        SessionEvent::Silent(String::new()),
    ];
    let rest = [
        Input::Timer,
        Input::DaemonGone,
        Input::Dismissed,
        Input::FenceExited(Exit::Code(0), Vec::new()),
        Input::HookExited { id: 999, exit: Exit::Code(0), output: Vec::new() },
        Input::Original(OriginalInput::PrimaryConnected { link: SessionId(999), from: String::new() }),
        Input::Original(OriginalInput::Heartbeat { link, seq: u64::MAX }),
        Input::Original(OriginalInput::PrimaryLost { link, why: String::new() }),
        Input::Original(OriginalInput::Polled { link, answer: Ok((Role::Primary, State::Run)) }),
    ];
    let all = order.into_iter().map(Input::Order);
    let all = all.chain(link_event.into_iter().map(|event| Input::Link(link, event))).chain(rest);
    all.into_iter().nth(number)
}

/// Otherwise the voters that voted for both leases would be free while the resource still runs under the first one.
#[test]
fn a_candidate_gives_back_no_votes_while_what_an_earlier_worker_has_left_still_runs() {
    let mut cluster = Cluster::left_running(s(3), &[]);
    cluster.wait(ms(100));
    assert_eq!(cluster.bench.state(), State::Run);
    for node in ["b", "c"] {
        cluster.peer(node).is_up = true;
        cluster.peer(node).refuses = reserved("c", s(9));
    }
    cluster.wait(ms(2_800));
    assert!(!cluster.asked(Kind::Vote).is_empty());
    assert!(cluster.told().iter().any(|event| matches!(event, Event::VotesRefused { .. })));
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
fn a_candidate_that_has_found_it_running_gives_back_no_votes_before_it_is_stopped() {
    let paused = crate::pause::Paused { by: "root".to_string(), since_unix_s: 0, left: None };
    let pause = crate::pause::Pause { version: 1, node: "b".to_string(), paused: Some(paused) };
    let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
    let part = LeasePart { pause: pause.clone(), ..Cluster::part(None) };
    let script = Script { runs: true, ..Script::GOOD };
    let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, script);
    cluster.wait(ms(1_500));
    assert_eq!(cluster.bench.state(), State::Run);
    for node in ["b", "c"] {
        cluster.peer(node).refuses = Some(Refusal::New { left: s(3) });
    }
    cluster.order(Order::Pause(pause.next("b", None)));
    cluster.order(Order::Stand { highest: 7, released: true, given_back: None });
    assert!(!cluster.asked(Kind::Vote).is_empty());
    assert_eq!((cluster.bench.state(), cluster.count(is_release)), (State::Run, 0));
    cluster.wait(s(1));
    assert_eq!(cluster.bench.state(), State::Stopped);
    assert!(cluster.count(is_release) > 0);
}

#[test]
fn a_new_key_costs_no_connection_before_the_others_have_it_too() {
    let mut cluster = holder();
    let key = "key { algorithm SHA256 secret \"abcdefghijklmnopqrstuvwxyz\" }";
    cluster.take();
    cluster.peers.iter_mut().for_each(|peer| peer.is_up = false);
    cluster.order(Order::Reconfigure(Box::new(lease_config(&["b", "c"], "", key).resources.remove(0))));
    cluster.wait(s(30));
    let told = cluster.told();
    let of = |is: fn(&Event) -> bool| told.iter().filter(|event| is(event)).count();
    assert_eq!(of(|event| matches!(event, Event::Disconnected { .. })), 0);
    assert_eq!(of(|event| matches!(event, Event::Unreachable { .. })), 2, "once for each");
    assert_eq!(
        (cluster.lease().votes(), cluster.lease().unreached(&cluster.bench.tenure().base.resource).count()),
        (3, 2)
    );
    cluster.peers.iter_mut().for_each(|peer| peer.is_up = true);
    cluster.take();
    cluster.wait(s(30));
    assert_eq!(
        (cluster.lease().votes(), cluster.lease().unreached(&cluster.bench.tenure().base.resource).count()),
        (3, 0)
    );
    assert_eq!(cluster.count(|action| matches!(action, Action::Connect(..))), 2);
    assert_eq!(cluster.count(|action| matches!(action, Action::Disconnect(_))), 2, "those of before");
    assert_eq!(cluster.bench.farewell, None);
}

#[test]
fn while_the_epoch_is_raised_a_node_that_connects_has_all_asked_again() {
    let mut cluster = Cluster::new(Role::Primary, &["b"], "", "");
    cluster.wait(ms(500));
    cluster.peer("b").is_mute = true;
    cluster.order(Order::Reconfigure(Box::new(lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0))));
    (cluster.peer("c").is_up, cluster.peer("c").is_mute) = (true, true);
    cluster.take();
    cluster.wait(s(1));
    let last_ask = |node| {
        cluster
            .said(node)
            .into_iter()
            .rev()
            .find_map(|(_, said)| if let Said::Beat { ask, .. } = said { ask } else { None })
    };
    assert_eq!(last_ask("b").unwrap(), last_ask("c").unwrap(), "their votes count together");
}
