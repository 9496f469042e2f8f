//! Tests of how new settings affect one resource.

use super::*;
use crate::hooks::Hook;

fn changed() -> Event {
    Event::Reloaded { changes: "1 changed (r), 0 as before".to_string() }
}

#[test]
fn the_same_settings_change_nothing() {
    for role in Role::ALL {
        let mut bench = daemon(role);
        bench.reload(config(""));
        let told = bench.told();
        assert!(matches!(bench.take()[..], [Action::Adopt, Action::Event(None, _)]));
        assert_eq!(told, [Event::Reloaded { changes: "1 as before".to_string() }]);
    }
}

#[test]
fn new_settings_go_to_the_worker_which_goes_on() {
    let mut bench = daemon(Role::Primary);
    let worker = bench.worker();
    bench.reload(config("timeout 3"));
    assert_eq!(bench.told(), [Event::Reconfigured { restart: false, after_pause: false }, changed()]);
    assert_eq!(bench.guardian().resource().timeout, s(3));
    assert_eq!(bench.worker(), worker);
}

#[test]
fn one_that_had_a_longer_heartbeat_is_not_taken_for_stuck() {
    for (role, limit) in [(Role::Primary, s(3)), (Role::Secondary, s(3)), (Role::Watchdog, s(6))] {
        let mut bench = daemon_with(role, "heartbeat_interval 600");
        bench.on("b", |b| b.is(Role::Primary, State::Run));
        bench.wait(s(500));
        bench.take();
        bench.reload(config("heartbeat_interval 1"));
        bench.wait(limit - ms(1));
        assert!(bench.told().contains(&changed()));
        assert!(
            !bench.told().iter().any(|event| matches!(event, Event::WorkerStuck { .. } | Event::WorkerKilled(_))),
            "{role}"
        );
    }
}

#[test]
fn a_new_script_ends_the_worker_with_the_old_one_and_starts_it_with_the_new_one() {
    for role in [Role::Primary, Role::Secondary, Role::Watchdog] {
        let mut bench = DaemonBench::new("").hanging(Hook::Status).in_role(role);
        bench.reload(config("exec /other"));
        assert_eq!(bench.decided(), [Event::Reconfigured { restart: true, after_pause: false }, changed()]);
        // The next worker has another script, which would not detect what this one leaves running.
        bench.go_on();
        assert_eq!(bench.calls(Hook::Stop), usize::from(role != Role::Watchdog));
        bench.worker_ends();
        let started = &bench.started()[0].1;
        assert_eq!((started.role, started.changed_from(), &started.resource.exec), (role, None, &"/other".into()));
    }
}

#[test]
fn who_asks_is_told_what_it_stops_here() {
    let other_name = "resource q { exec /x on a { remote 10.0.0.2 } }";
    for (next, told) in [
        (config("exec /other"), "1 changed (r), 0 as before. Stops here and starts anew: r"),
        (config_of(other_name), "1 added (q), 1 removed (r), 0 as before. Stops here: r"),
        (config("timeout 3"), "1 changed (r), 0 as before"),
    ] {
        let mut bench = daemon(Role::Primary);
        bench.take();
        bench.reload(next);
        assert_eq!(bench.decided().last(), Some(&Event::Reloaded { changes: told.to_string() }));
    }
}

#[test]
fn a_worker_is_told_neither_friends_nor_key() {
    use crate::testing::net::{A, Net, file};
    let inside = "r friends 10.0.0.7 key { algorithm SHA256 secret \"a long secret of a test\" }";
    let mut net = Net::among_originals(&file(&[inside]));
    net.reload(A, &file(&[&alloc::format!("{inside} timeout 3")]));
    let told = net.nodes[A].log.iter().filter_map(|action| match action {
        Action::StartWorker { charge, .. } => Some(&charge.resource),
        Action::Brief(_, brief) => match &brief.commands[..] {
            [crate::guardian::Command::Reconfigure(resource)] => Some(resource),
            _ => None,
        },
        _ => None,
    });
    assert_eq!(told.map(|told| told.friends.is_empty() && told.key.is_none()).collect::<Vec<_>>(), [true; 2]);
}

#[test]
fn settings_that_change_while_a_worker_ends_are_those_of_the_next_one() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Secondary);
    bench.reload(config("timeout 3"));
    bench.worker_ends();
    assert_eq!(bench.started()[0].1.resource.timeout, s(3));
}

#[test]
fn new_counts_hold_for_the_next_complaint() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 2);
    bench.reload(config("complaint_count 1"));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}
