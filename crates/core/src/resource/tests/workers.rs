//! Tests of workers that exit, hang or cannot be started.

use super::*;
use crate::hooks::Hook;
use crate::legacy::LegacyInput;
use crate::role::SessionId;
use crate::worker::{WorkerEvent, WorkerReport};

#[test]
fn worker_that_is_killed_or_exits_with_75_is_restarted_after_a_second() {
    for exit in [WorkerExit::Signal(9), WorkerExit::Signal(6), WorkerExit::Code(75), WorkerExit::Code(0)] {
        for role in [Role::Primary, Role::Secondary, Role::Witness] {
            let mut bench = daemon(role);
            bench.worker_exits(exit.clone());
            bench.wait(s(1) - ms(1));
            assert_eq!((bench.role(), bench.started().len()), (role, 0), "{exit:?}");
            bench.wait(ms(1));
            assert_eq!((bench.started()[0].1.role, bench.started()[0].1.changed_from()), (role, None));
        }
    }
}

#[test]
fn crash_looping_worker_does_not_fill_the_log() {
    let ends_within = |role| {
        let mut bench = DaemonBench::with_lease("", "").in_role(role).late();
        let (until, end) = (bench.now + s(3), bench.now + s(600));
        let (mut ends, mut early) = (0, 0);
        let (mut last, mut longest) = (bench.now, Duration::ZERO);
        while bench.now < end {
            if bench.daemon.resources()[0].worker().is_some() {
                bench.worker_exits(WorkerExit::Code(75));
                ends += 1;
                early += u32::from(bench.now < until);
                longest = longest.max(bench.now.since(last));
                last = bench.now;
            }
            bench.wait(ms(50));
        }
        (ends, early, longest)
    };
    let (ends, ..) = ends_within(Role::Secondary);
    assert!((15..40).contains(&ends), "{ends}");
    // While the lease is valid, restarts stay fast, because the resource must be stopped before it ends.
    let (_, early, longest) = ends_within(Role::Primary);
    assert!(early >= 9, "{early}");
    // The delay also stays short afterwards, because another node may be running the resource.
    assert!(longest <= s(1) + ms(50), "{longest:?}");
}

#[test]
fn failed_worker_spawn_is_retried_after_a_second_with_the_role_change() {
    let mut bench = DaemonBench::new("").late().in_role(Role::Primary);
    for (why, logged) in [("no memory", 1), ("no memory", 0), ("no descriptors", 1)] {
        bench.worker_exits(WorkerExit::NotStarted(why.to_string()));
        let events = bench.events();
        assert!(events.iter().all(|event| matches!(event, Event::WorkerNotStarted { .. })));
        assert_eq!(events.len(), logged, "the same reason is logged once: {events:?}");
        bench.take();
        bench.wait(s(1));
        assert_eq!(bench.started()[0].1.changed_from(), Some(Role::Init));
    }
}

#[test]
fn cleanup_worker_that_dies_at_once_is_replaced_after_a_delay() {
    let mut bench = daemon(Role::Primary).hanging(Hook::Stop);
    bench.wait(s(60));
    bench.set_role(Role::Init);
    for _ in 0..5 {
        bench.take();
        bench.worker_exits(WorkerExit::Signal(9));
        assert_eq!(bench.started().len(), 0);
        bench.wait(s(1));
        assert_eq!(bench.started().len(), 1);
    }
}

#[test]
fn other_exit_codes_restore_the_previous_role() {
    for (previous, role) in [(Role::Init, Role::Primary), (Role::Secondary, Role::Primary), (Role::Init, Role::Witness)]
    {
        let mut bench = daemon_after(previous, role);
        bench.worker_exits(WorkerExit::Code(70));
        assert_eq!(bench.role(), previous);
    }
}

#[test]
fn worker_failure_never_makes_a_node_primary() {
    let mut bench = daemon_after(Role::Primary, Role::Witness);
    bench.worker_exits(WorkerExit::Code(70));
    assert_eq!(bench.role(), Role::Secondary);
    let mut bench = daemon_after(Role::Primary, Role::Secondary);
    bench.worker_exits(WorkerExit::Code(70));
    assert_eq!(bench.role(), Role::Secondary);
    bench.take();
    bench.wait(s(1));
    assert_eq!(bench.started()[0].1.role, Role::Secondary);
}

#[test]
fn messages_from_a_former_worker_are_ignored() {
    let mut bench = daemon(Role::Secondary);
    let old = bench.worker();
    bench.worker_exits(WorkerExit::Signal(9));
    bench.wait(s(1));
    bench.take();
    bench.give(Input::WorkerExited(old, WorkerExit::Code(70)));
    bench.give(Input::WorkerStarted(old, 4711));
    let before = bench.detail();
    bench.give(Input::Legacy(old, LegacyInput::PrimaryConnected { link: SessionId(1), from: B.to_string() }));
    bench.give(Input::WorkerReport(old, WorkerReport { events: vec![WorkerEvent::Failed], ..WorkerReport::default() }));
    assert!(bench.take().is_empty());
    assert_eq!(bench.detail(), before);
}

#[test]
fn leftover_of_a_dead_primary_is_stopped_if_no_other_worker_would() {
    for role in [Role::Init, Role::Witness] {
        let mut bench = daemon(Role::Primary);
        bench.worker_exits(WorkerExit::Signal(9));
        bench.take();
        bench.set_role(role);
        let [(_, cleaner)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
        // A secondary never starts the resource, and stops it on exit unless it is known to be stopped.
        assert_eq!((cleaner.role, cleaner.changed_from()), (Role::Secondary, None));
        assert!(bench.has_worker_exited() && !bench.runs());
        bench.take();
        bench.worker_ends();
        assert_eq!((bench.started()[0].1.role, bench.started()[0].1.changed_from()), (role, Some(Role::Primary)));
    }
}

#[test]
fn leftover_of_a_dead_primary_is_stopped_before_the_daemon_exits() {
    let mut bench = daemon(Role::Primary);
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.give(Input::Stop);
    assert_eq!((bench.started().len(), bench.exits()), (1, false));
    bench.worker_ends();
    assert!(bench.exits());
}

#[test]
fn worker_dying_during_stop_is_replaced_until_the_limit_then_logged() {
    let mut bench = daemon(Role::Primary).hanging(Hook::Stop);
    bench.give(Input::Stop);
    for _ in 0..MAX_CLEANUP_WORKERS {
        bench.take();
        bench.worker_exits(WorkerExit::Signal(9));
        assert!(matches!(bench.events()[..], [Event::WorkerDied { then: WorkerRecovery::Restart, .. }]));
        bench.wait(RESTART_DELAY - ms(1));
        assert_eq!((bench.started().len(), bench.exits()), (0, false));
        bench.wait(ms(1));
        let [(_, follower)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
        assert_eq!((follower.role, follower.changed_from()), (Role::Secondary, None));
        assert_eq!(bench.calls(Hook::Stop), 1);
        assert!(!bench.exits());
    }
    bench.take();
    bench.worker_exits(WorkerExit::Signal(9));
    bench.wait(RESTART_DELAY);
    assert_eq!((bench.started().len(), bench.exits()), (0, true));
    assert!(matches!(bench.events()[..], [Event::WorkerDied { .. }, Event::MayStillRun]));
    assert_eq!(bench.daemon.unstopped_resources(), [RESOURCE]);
}

#[test]
fn resource_that_a_reload_could_not_stop_is_not_reported_again_at_exit() {
    let mut bench = daemon(Role::Primary).hanging(Hook::Stop);
    bench.reload(config_of("resource other { exec /x on a { remote 10.0.0.2 } }"));
    while let Some(worker) = bench.daemon.resources().iter().find_map(Supervisor::worker) {
        bench.exit_of(worker, WorkerExit::Signal(9));
        bench.wait(RESTART_DELAY);
    }
    assert!(bench.events().contains(&Event::MayStillRun));
    bench.give(Input::Stop);
    assert!(bench.exits() && bench.daemon.unstopped_resources().is_empty());
}

#[test]
fn cleanup_worker_limit_applies_only_while_the_resource_is_leaving() {
    let mut bench = daemon(Role::Primary).hanging(Hook::Stop);
    bench.set_role(Role::Init);
    for _ in 0..10 {
        bench.take();
        bench.worker_exits(WorkerExit::Signal(9));
        bench.wait(RESTART_DELAY);
        assert_eq!((bench.started().len(), bench.started()[0].1.role), (1, Role::Secondary));
    }
    bench.release_hooks();
    bench.worker_ends();
    assert_eq!(bench.started().last().unwrap().1.role, Role::Init);
}

/// A former primary whose last `stop` attempt has failed, now in a role that does not supervise the resource.
fn not_stopped(role: Role) -> DaemonBench {
    let mut bench = daemon(Role::Primary);
    bench.fails(Hook::Stop);
    bench.set_role(role);
    bench.take();
    bench.worker_ends_soon();
    bench
}

#[test]
fn failed_stop_is_retried_with_backoff_until_it_succeeds() {
    for role in [Role::Init, Role::Witness] {
        let mut bench = not_stopped(role);
        for pause in [1, 2, 4, 8, 8, 8] {
            bench.wait(s(pause) - ms(1));
            assert_eq!(bench.started().len(), 0);
            bench.take();
            bench.wait(ms(1));
            let [(_, follower)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
            assert_eq!((follower.role, follower.changed_from(), follower.is_stop_retry), (Role::Secondary, None, true));
            assert_eq!(bench.calls(Hook::Stop), 1);
            bench.take();
            bench.worker_ends_soon();
        }
        bench.host.answers.clear();
        bench.wait(s(8));
        bench.take();
        bench.worker_ends();
        assert_eq!((bench.started()[0].1.role, bench.started()[0].1.changed_from()), (role, Some(Role::Primary)));
    }
}

#[test]
fn unstopped_resource_is_left_to_the_worker_of_a_supervising_role() {
    for role in [Role::Primary, Role::Secondary] {
        let mut bench = not_stopped(Role::Init);
        bench.take();
        bench.set_role(role);
        let [(_, started)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
        assert_eq!(started.role, role);
        assert!(!bench.within(s(30), DaemonBench::has_worker_exited));
    }
}

#[test]
fn failed_stop_gets_one_more_worker_at_daemon_shutdown() {
    let mut bench = not_stopped(Role::Init);
    bench.take();
    bench.give(Input::Stop);
    assert_eq!((bench.started().len(), bench.exits()), (1, false));
    bench.worker_ends_soon();
    assert!(bench.exits());
}

#[test]
fn no_cleanup_worker_is_needed_once_the_resource_was_seen_stopped() {
    let mut bench = daemon(Role::Primary);
    bench.worker_exits(WorkerExit::Signal(9));
    bench.set_role(Role::Secondary);
    bench.take();
    bench.set_role(Role::Init);
    bench.worker_ends();
    assert_eq!(bench.started()[0].1.role, Role::Init);
}
