//! Tests for the shutdown of the daemon.

use super::*;
use crate::hooks::Hook;

#[test]
fn daemon_exits_when_every_worker_has_exited() {
    let text = "resource r { exec /x role_on_start primary on a { remote 10.0.0.2 } }\n\
        resource q { exec /x role_on_start secondary on a { remote 10.0.0.2 } }\n\
        resource p { exec /x on a { remote 10.0.0.2 } }";
    let mut bench = DaemonBench::of(config_of(text));
    let workers: Vec<_> = bench.started().into_iter().map(|(id, _)| id).collect();
    bench.take();
    bench.give(Input::Stop);
    assert_eq!((bench.exited_workers().len(), bench.exits()), (2, false));
    for worker in workers {
        assert!(!bench.exits());
        bench.ends(worker);
    }
    assert!(bench.exits());
    assert!(matches!(bench.take().last(), Some(Action::Exit)));
}

#[test]
fn daemon_exits_at_once_if_nothing_runs() {
    let mut bench = DaemonBench::new("");
    bench.give(Input::Stop);
    assert!(bench.exits());
}

#[test]
fn pending_worker_restart_of_a_secondary_is_cancelled() {
    let mut bench = DaemonBench::new("role_on_start secondary");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.give(Input::Stop);
    assert_eq!((bench.started().len(), bench.exits()), (0, true));
}

#[test]
fn dead_secondary_worker_is_replaced_to_stop_a_possibly_running_resource() {
    let mut bench = DaemonBench::new("").hanging(Hook::Status).in_role(Role::Secondary);
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.give(Input::Stop);
    assert_eq!((bench.started().len(), bench.started()[0].1.role, bench.exits()), (1, Role::Secondary, false));
    bench.release_hooks();
    assert_eq!(bench.calls(Hook::Stop), 1);
    bench.worker_ends();
    assert!(bench.exits());
}

#[test]
fn worker_that_does_not_exit_is_killed() {
    let mut bench = DaemonBench::new("role_on_start watchdog");
    bench.give(Input::Stop);
    bench.wait(s(600));
    assert!(bench.take().iter().any(|action| matches!(action, Action::KillWorker(_))));
}

#[test]
fn nothing_starts_during_shutdown() {
    let mut bench = DaemonBench::new("role_on_start secondary");
    bench.give(Input::Stop);
    bench.take();
    bench.set_role(Role::Primary);
    for _ in 0..9 {
        bench.complain(WITNESS);
    }
    bench.reload(config("role_on_start primary | heartbeat_interval 2"));
    let conn = bench.handshake(B, 0);
    assert_eq!(bench.refusal(conn), Some((HandshakeRefusal::Busy.to_string(), None)));
    assert_eq!((bench.role(), bench.started().len()), (Role::Secondary, 0));
    bench.worker_ends();
    assert!(bench.exits());
}

#[test]
fn pending_handshakes_are_closed() {
    let mut bench = DaemonBench::new("role_on_start secondary");
    let conn = bench.handshake(B, 0);
    bench.give(Input::Stop);
    assert!(bench.is_closed(conn));
}
