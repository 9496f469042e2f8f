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
        let reported = bench.events();
        assert!(matches!(bench.take()[..], [Action::CommitConfig, Action::Event(None, _)]));
        assert_eq!(reported, [Event::Reloaded { changes: "1 as before".to_string() }]);
    }
}

#[test]
fn new_settings_reach_the_worker_without_a_restart() {
    let mut bench = daemon(Role::Primary);
    let worker = bench.worker();
    bench.reload(config("timeout 3"));
    assert_eq!(bench.events(), [Event::Reconfigured { restart: false, after_pause: false }, changed()]);
    assert_eq!(bench.worker_machine().resource().timeout, s(3));
    assert_eq!(bench.worker(), worker);
}

#[test]
fn worker_is_not_considered_stuck_after_the_heartbeat_is_shortened() {
    for (role, limit) in [(Role::Primary, s(3)), (Role::Secondary, s(3)), (Role::Witness, s(6))] {
        let mut bench = daemon_with(role, "heartbeat_interval 600");
        bench.on("b", |b| b.set_status(Role::Primary, State::Run));
        bench.wait(s(500));
        bench.take();
        bench.reload(config("heartbeat_interval 1"));
        bench.wait(limit - ms(1));
        assert!(bench.events().contains(&changed()));
        assert!(
            !bench.events().iter().any(|event| matches!(event, Event::WorkerStuck { .. } | Event::WorkerKilled(_))),
            "{role}"
        );
    }
}

#[test]
fn new_script_replaces_the_worker() {
    for role in [Role::Primary, Role::Secondary, Role::Witness] {
        let mut bench = DaemonBench::new("").hanging(Hook::Status).in_role(role);
        bench.reload(config("exec /other"));
        assert_eq!(bench.decided(), [Event::Reconfigured { restart: true, after_pause: false }, changed()]);
        // The next worker has another script, which would not detect what this one leaves running.
        bench.release_hooks();
        assert_eq!(bench.calls(Hook::Stop), usize::from(role != Role::Witness));
        bench.worker_ends();
        let started = &bench.started()[0].1;
        assert_eq!((started.role, started.changed_from(), &started.resource.exec), (role, None, &"/other".into()));
    }
}

#[test]
fn reload_reply_lists_the_resources_that_it_stops() {
    let other_name = "resource q { exec /x on a { remote 10.0.0.2 } }";
    for (next, reported) in [
        (config("exec /other"), "1 changed (r), 0 as before. Restarts here: r"),
        (config_of(other_name), "1 added (q), 1 removed (r), 0 as before. Stops here: r"),
        (config("timeout 3"), "1 changed (r), 0 as before"),
    ] {
        let mut bench = daemon(Role::Primary);
        bench.take();
        bench.reload(next);
        assert_eq!(bench.decided().last(), Some(&Event::Reloaded { changes: reported.to_string() }));
    }
}

#[test]
fn restart_of_a_starting_resource_is_announced() {
    let bench = DaemonBench::new("").hanging(Hook::Start).in_role(Role::Primary);
    let preview = bench.daemon.preview(bench.now, &config("exec /other"), 0).unwrap();
    assert_eq!(preview.effects["r"], crate::preview::Effect::Restarted);
}

#[test]
fn worker_receives_neither_friends_nor_key() {
    use crate::testing::net::{A, Net, file};
    let inside = "r friends 10.0.0.7 key { algorithm SHA256 secret \"a long secret of a test\" }";
    let mut net = Net::legacy(&file(&[inside]));
    net.reload(A, &file(&[&alloc::format!("{inside} timeout 3")]));
    let reported = net.nodes[A].log.iter().filter_map(|action| match action {
        Action::StartWorker { setup, .. } => Some(&setup.resource),
        Action::SendToWorker(_, request) => match &request.commands[..] {
            [crate::worker::WorkerCommand::Reconfigure(resource)] => Some(resource),
            _ => None,
        },
        _ => None,
    });
    assert_eq!(
        reported.map(|reported| reported.friends.is_empty() && reported.key.is_none()).collect::<Vec<_>>(),
        [true; 2]
    );
}

#[test]
fn settings_changed_while_a_worker_exits_apply_to_the_next_one() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Secondary);
    bench.reload(config("timeout 3"));
    bench.worker_ends();
    assert_eq!(bench.started()[0].1.resource.timeout, s(3));
}

#[test]
fn new_complaint_count_applies_to_the_next_complaint() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 2);
    bench.reload(config("complaint_count 1"));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}
