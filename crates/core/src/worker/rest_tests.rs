//! A worker that rests: when it offers to, and what wakes it.

use super::*;
use crate::hooks::{Exit, Outcome};
use crate::lease::Kind;
use crate::rest::Carried;
use crate::rest::REST_BEATS;
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::{Script, ms, s};
use crate::wire::peer::Said;

/// Nodes whose daemons take trunks, and a worker there for which nothing has happened for a while.
fn calm(role: Role, up: &[&str], inside: &str) -> Cluster {
    let mut cluster = Cluster::new(role, &[], "", inside);
    for (node, session) in [("b", 7), ("c", 8)] {
        cluster.peer(node).session = Some(session);
        cluster.peer(node).is_up = up.contains(&node);
    }
    cluster.wait(s(2));
    match role {
        Role::Secondary => cluster.order(Order::ServedBy(Some("b".to_string()))),
        Role::Watchdog => cluster.order(Order::PrimaryRuns),
        Role::Primary | Role::Init => {}
    }
    cluster.wait(s(12));
    cluster
}

fn offered(cluster: &mut Cluster) -> Option<Duties> {
    let offer = |(_, action)| match action {
        Action::Tell(ToDaemon::MayRest(duties)) => Some(duties),
        _ => None,
    };
    cluster.take().into_iter().filter_map(offer).next_back()
}

/// One that has been told to rest when it offered it, and has said that it does.
fn resting(role: Role, up: &[&str]) -> Cluster {
    rest(calm(role, up, ""))
}

fn rest(mut cluster: Cluster) -> Cluster {
    while offered(&mut cluster).is_none() {
        cluster.wait(ms(100));
    }
    cluster.order(Order::Rest { lease: None });
    assert!(cluster.take().iter().any(|(_, action)| *action == Action::Tell(ToDaemon::Alive)));
    cluster
}

/// What has been renewed for it, for so long from now on.
fn lease(cluster: &Cluster, left: Duration) -> Option<Carried> {
    Some(Carried { epoch: 1, until: cluster.bench.now + left })
}

fn is_awake(cluster: &mut Cluster) -> bool {
    !cluster.take().is_empty()
}

#[test]
fn who_has_had_nothing_to_tell_for_some_heartbeats_offers_what_it_does_at_each() {
    let mut cluster = calm(Role::Primary, &["b", "c"], "");
    let duties = offered(&mut cluster).unwrap();
    assert_eq!((duties.status, duties.beats), (Some(0), 1));
    let sessions: Vec<u64> = duties.sessions.iter().map(|session| session.number).collect();
    assert_eq!(sessions, [7, 8]);
    let held = duties.lease.unwrap();
    assert_eq!((held.majority, held.lease, held.ask.kind, held.ask.epoch), (2, s(3), Kind::Renew, 1));
    for (role, status) in [(Role::Secondary, Some(1)), (Role::Watchdog, None)] {
        let mut cluster = calm(role, &["b", "c"], "");
        let duties = (0..8).find_map(|_| {
            cluster.wait(s(1));
            offered(&mut cluster)
        });
        let duties = duties.unwrap();
        assert_eq!((duties.status, duties.beats, duties.lease), (status, REST_BEATS, None), "{role}");
    }
}

#[test]
fn a_watchdog_rests_though_the_worker_before_it_was_killed() {
    let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
    let part = LeasePart { must_stop: true, ..Cluster::part(None) };
    let mut cluster = Cluster::with_part(Role::Watchdog, resource, &[], part, Script::GOOD);
    for (node, session) in [("b", 7), ("c", 8)] {
        cluster.peer(node).session = Some(session);
        cluster.peer(node).is_up = true;
    }
    cluster.wait(s(2));
    cluster.order(Order::PrimaryRuns);
    cluster.wait(s(12));
    assert!(offered(&mut cluster).is_some());
}

#[test]
fn who_has_other_voters_rests_when_the_others_were_asked_by_them() {
    let mut cluster = calm(Role::Primary, &["b"], "");
    let new = lease_config(&["b"], "", "").resources.remove(0);
    let voters = crate::lease::Voters::of(&new).digest();
    cluster.order(Order::Reconfigure(Box::new(new)));
    cluster.wait(s(5));
    // It has read the new file as well, and answers the next question, which still goes by those of before.
    cluster.peer("b").voters = voters;
    cluster.take();
    cluster.wait(s(10));
    let (mut asked_by, mut offers) = (None, 0);
    for (at, action) in cluster.take() {
        match action {
            Action::Say(_, Said::Beat { ask: Some(ask), .. }) => asked_by = Some(ask.voters),
            Action::Tell(ToDaemon::MayRest(_)) => {
                assert_eq!(asked_by, Some(voters), "after {at:?}");
                offers += 1;
            }
            _ => {}
        }
    }
    assert!(offers > 0);
}

#[test]
fn a_secondary_without_a_primary_rests_as_well_and_speaks_at_each_heartbeat() {
    let mut cluster = calm(Role::Secondary, &["b", "c"], "");
    cluster.order(Order::ServedBy(None));
    cluster.take();
    cluster.wait(s(2));
    assert_eq!(offered(&mut cluster), None, "that was news");
    cluster.wait(s(3));
    let duties = offered(&mut cluster).unwrap();
    assert_eq!((duties.status, duties.beats, duties.lease), (Some(1), 1, None));
}

#[test]
fn who_has_something_to_mind_does_not_offer_to_rest() {
    // In time with what it is late by, anyway.
    assert_eq!(offered(&mut calm(Role::Primary, &["b", "c"], "heartbeat_interval 50ms")), None);
    // Without a majority nothing runs.
    assert_eq!(offered(&mut calm(Role::Primary, &[], "")), None);
    // A daemon of an earlier version takes no trunks.
    let mut old = calm(Role::Primary, &["b", "c"], "");
    old.take();
    old.peer("c").session = None;
    old.peer("c").is_mute = true;
    old.wait(s(5));
    old.peer("c").is_mute = false;
    old.take();
    old.wait(s(10));
    assert_eq!(offered(&mut old), None);
}

#[test]
fn while_it_rests_and_is_told_of_its_lease_it_does_nothing() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    for _ in 0..20 {
        cluster.wait(s(2));
        cluster.order(Order::Rest { lease: lease(&cluster, s(3)) });
        let done = cluster.take();
        assert!(done.iter().all(|(_, action)| *action == Action::Tell(ToDaemon::Alive)) && done.len() == 1, "{done:?}");
    }
}

#[test]
fn a_holder_that_hears_nothing_renews_its_lease_by_itself_before_its_end() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    let until = cluster.bench.now + s(3);
    cluster.order(Order::Rest { lease: lease(&cluster, s(3)) });
    cluster.take();
    cluster.wait(ms(2400));
    assert!(!is_awake(&mut cluster), "a heartbeat is soon enough");
    cluster.wait(ms(110));
    assert!(cluster.log.iter().any(|(_, action)| *action == Action::Tell(ToDaemon::Woke)));
    assert_eq!((cluster.asked(Kind::Renew).len(), cluster.said("b").len()), (1, 1));
    assert!(cluster.hooks().is_empty(), "the main daemon may be running the script");
    assert!(cluster.lease().until.unwrap() > until + s(2));
    cluster.wait(ms(130));
    assert_eq!(cluster.hooks().len(), 1);
    cluster.wait(s(20));
    assert_eq!((cluster.bench.state(), cluster.lease().epoch), (State::Run, Some(1)));
}

#[test]
fn an_order_wakes_it_and_the_script_is_called_at_once() {
    for role in [Role::Primary, Role::Secondary] {
        let mut cluster = resting(role, &["b", "c"]);
        cluster.wait(ms(700));
        assert!(!is_awake(&mut cluster));
        cluster.order(Order::Wake { lease: None, status: None });
        assert_eq!((cluster.hooks().len(), cluster.said("b").len()), (1, 1), "{role}");
        assert!(
            !cluster.log.iter().any(|(_, action)| *action == Action::Tell(ToDaemon::Woke)),
            "{role}: that is known"
        );
    }
}

#[test]
fn of_a_connection_that_breaks_it_tells_when_it_wakes_which_a_thousand_must_not_do_at_once() {
    let is_told = |cluster: &Cluster| {
        cluster.told().iter().any(|event| matches!(event, Event::Disconnected { why, .. } if why == "gone"))
    };
    for role in [Role::Primary, Role::Secondary] {
        let mut cluster = resting(role, &["b", "c"]);
        let link = cluster.peer("b").link.unwrap();
        cluster.give(Input::Link(link, LinkEvent::Failed("gone".to_string())));
        assert!(!is_awake(&mut cluster), "{role}");
        cluster.order(Order::Wake { lease: None, status: None });
        assert!(is_told(&cluster), "{role}");
    }
    let mut cluster = resting(Role::Secondary, &["b", "c"]);
    let link = cluster.peer("b").link.unwrap();
    cluster.give(Input::Link(link, LinkEvent::Failed("gone".to_string())));
    cluster.wait(s(70));
    assert!(is_told(&cluster), "nobody has woken it");
}

#[test]
fn without_its_daemon_a_holder_that_rests_renews_its_lease_at_once() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    cluster.give(Input::DaemonGone);
    assert!(cluster.said("b").iter().any(|(_, said)| matches!(said, Said::Beat { ask: Some(_), .. })));
    assert_eq!(
        (cluster.hooks().iter().any(|(_, hook)| *hook == Hook::Stop), cluster.bench.farewell.clone()),
        (false, None)
    );
}

#[test]
fn one_that_was_frozen_past_its_lease_stops_unless_that_was_renewed_meanwhile() {
    for (renewed, stops) in [(s(8), true), (s(12), false)] {
        let mut cluster = resting(Role::Primary, &["b", "c"]);
        let lease = lease(&cluster, renewed);
        cluster.bench.freeze(s(10));
        cluster.order(Order::Rest { lease });
        assert_eq!(cluster.hooks().iter().any(|(_, hook)| *hook == Hook::Stop), stops, "{renewed:?}");
    }
}

#[test]
fn what_was_renewed_for_it_counts_though_nobody_answers_when_it_wakes() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    cluster.wait(s(2));
    for node in ["b", "c"] {
        cluster.peer(node).is_mute = true;
    }
    let lease = lease(&cluster, s(3));
    cluster.order(Order::Wake { lease, status: None });
    cluster.wait(ms(2900));
    assert!(!cluster.hooks().iter().any(|(_, hook)| *hook == Hook::Stop));
    cluster.wait(ms(200));
    assert!(cluster.hooks().iter().any(|(_, hook)| *hook == Hook::Stop));
}

#[test]
fn a_lease_of_another_epoch_that_was_renewed_is_not_this_one() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    let until = cluster.lease().until;
    let lease = Some(Carried { epoch: 2, until: cluster.bench.now + s(100) });
    cluster.order(Order::Wake { lease, status: None });
    assert!(cluster.lease().until < until.map(|until| until + s(10)));
}

#[test]
fn the_same_trouble_with_status_is_told_once_whoever_has_called_it() {
    let mut cluster = resting(Role::Primary, &["b", "c"]);
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster.order(Order::Wake { lease: None, status: Some(Exit::Code(1)) });
    let is_status = |event: &Event| matches!(event, Event::HookEnded { hook: Hook::Status, .. });
    let told: Vec<Event> = cluster.told().into_iter().filter(is_status).collect();
    assert!(matches!(&told[..], [Event::HookEnded { outcome: Outcome::Ended(Exit::Code(0)), .. }]), "{told:?}");
    assert_eq!(cluster.bench.state(), State::Run, "it was started again at once");
}

#[test]
fn who_misses_a_node_rests_as_well_and_calls_it_now_and_then() {
    let mut cluster = resting(Role::Secondary, &["b"]);
    cluster.wait(s(7));
    assert!(!is_awake(&mut cluster), "soon while that is new");
    cluster.wait(s(2));
    assert!(cluster.log.iter().any(|(_, action)| matches!(action, Action::Connect(..))));
}

#[test]
fn whoever_is_told_to_rest_and_has_something_to_do_says_so() {
    let mut cluster = calm(Role::Primary, &["b", "c"], "");
    cluster.peer("c").is_mute = true;
    cluster.wait(s(1));
    cluster.take();
    cluster.order(Order::Rest { lease: None });
    assert!(cluster.log.iter().any(|(_, action)| *action == Action::Tell(ToDaemon::Woke)));
    cluster.wait(s(1));
    assert!(is_awake(&mut cluster));
}

#[test]
fn it_does_not_rest_when_other_duties_have_come_since_the_offer() {
    let mut cluster = calm(Role::Secondary, &["b"], "");
    while offered(&mut cluster).is_none() {
        cluster.wait(ms(100));
    }
    cluster.peer("c").is_up = true;
    cluster.wait(s(2));
    cluster.take();
    cluster.order(Order::Rest { lease: None });
    assert!(
        cluster.log.iter().any(|(_, action)| *action == Action::Tell(ToDaemon::Woke)),
        "the other node would hear nothing"
    );
}

#[test]
fn what_is_told_of_the_votes_while_it_rests_is_so() {
    let mut cluster = calm(Role::Primary, &["b", "c"], "lease 20");
    cluster.peer("c").is_up = false;
    let link = cluster.peer("c").link.unwrap();
    cluster.give(Input::Link(link, LinkEvent::Failed("gone".to_string())));
    cluster.take();
    cluster.wait(s(15));
    assert_eq!((offered(&mut cluster), cluster.lease().votes), (None, 3), "its vote has not run out");
    cluster.wait(s(10));
    assert_eq!((offered(&mut cluster).is_some(), cluster.lease().votes), (true, 2));
}

#[test]
fn a_long_lease_leaves_its_holder_time_to_call_the_others_again_when_its_daemon_is_silent() {
    let cluster = rest(calm(Role::Primary, &["b", "c"], "lease 12"));
    let (lease, wakes) = cluster.bench.worker.sleep().unwrap().lease.unwrap();
    assert_eq!(lease.until.since(wakes), s(2));
}
