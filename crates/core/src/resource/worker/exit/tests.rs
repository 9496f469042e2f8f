//! Tests for resources that a worker left running, under this daemon or the previous one.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::resource::WorkerExit;
use crate::resource::recovery::RecoveredState;
use crate::testing::lease::lease_config;
use crate::testing::supervised::daemon_in_role;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::types::Role;

fn leftover(script: &str) -> crate::resource::recovery::LeftoverResource {
    crate::resource::recovery::LeftoverResource { started_by: script.into(), is_being_stopped: false }
}

#[test]
fn cleanup_worker_knows_that_a_lease_is_running_out() {
    let mut bench = daemon_in_role(Role::Primary, "", "");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.set_role(Role::Init);
    let [(_, cleaner)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert!(
        cleaner.is_stop_only && cleaner.uses_lease,
        "an orphaned call that ignores TERM must not outlast the votes"
    );
}

/// Starts a daemon with the script `/new` that finds the script `left` possibly running. `stop` hangs until the test
/// releases it.
fn start_with_leftover(left: &str, role_on_start: &str) -> DaemonBench {
    let config = lease_config(&["b", "c"], "", &alloc::format!("exec /new role_on_start {role_on_start}"));
    let mut bench = DaemonBench::with_lease("", "").running().hanging(Hook::Stop);
    let found =
        RecoveredState { leftovers: [(RESOURCE.to_string(), leftover(left))].into(), ..RecoveredState::default() };
    bench.restart(config, found);
    bench
}

/// The role and script of each worker started since the last call.
fn workers(bench: &mut DaemonBench) -> Vec<(Role, String)> {
    let started = bench.started().into_iter().map(|(_, of)| (of.role, of.resource.exec.to_string())).collect();
    bench.take();
    started
}

#[test]
fn leftover_of_another_script_is_stopped_first_by_that_script() {
    for role in [Role::Primary, Role::Secondary, Role::Witness, Role::Init] {
        let mut bench = start_with_leftover("/old", role.as_str());
        assert!(bench.events().contains(&Event::LeftOver { runs: "/old".into() }));
        bench.release_hooks();
        assert!(!bench.runs(), "{role}");
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
        bench.worker_ends();
        assert_eq!(workers(&mut bench), [(role, "/new".into())]);
    }
}

#[test]
fn old_script_gets_kill_only_if_its_own_configuration_allowed_it() {
    let config = |lines: &str| lease_config(&["b", "c"], "", &alloc::format!("role_on_start secondary {lines}"));
    let knows_kill = |bench: &DaemonBench| bench.started().last().unwrap().1.resource.kill_timeout.is_some();
    let mut bench = DaemonBench::without_record(config("exec /new"));
    for name in [RESOURCE, "removed"] {
        let found =
            RecoveredState { leftovers: [(name.to_string(), leftover("/old"))].into(), ..RecoveredState::default() };
        bench.restart(config("exec /new kill_timeout 1"), found);
        let old = bench.started().into_iter().find(|(_, of)| of.resource.exec == "/old".into()).unwrap();
        assert_eq!(old.1.resource.kill_timeout, None, "{name}");
    }
    for (before, after, knows) in [("kill_timeout 1", "", true), ("", "kill_timeout 1", false)] {
        let mut bench = DaemonBench::without_record(config(&alloc::format!("exec /old {before}")));
        bench = bench.running().hanging(Hook::Stop);
        bench.wait(s(1));
        bench.reload(config(&alloc::format!("exec /new {after}")));
        bench.worker_exits(WorkerExit::Signal(9));
        bench.wait(s(2));
        assert_eq!(knows_kill(&bench), knows);
    }
}

#[test]
fn removed_resource_is_not_stopped_if_a_running_one_may_be_the_same() {
    let config = lease_config(&["b", "c"], "", "exec /r");
    let mut bench = daemon_in_role(Role::Primary, "", "");
    bench.restart(
        config,
        RecoveredState { leftovers: [("renamed".to_string(), leftover("/r"))].into(), ..RecoveredState::default() },
    );
    assert!(bench.events().iter().any(|event| matches!(event, Event::LeftBehind { .. })));
    assert_eq!((bench.role(), bench.calls(Hook::Stop), workers(&mut bench)), (Role::Primary, 0, Vec::new()));
}

#[test]
fn standby_switches_to_the_new_script_once_the_old_one_has_stopped() {
    let mut bench = start_with_leftover("/old", "secondary");
    bench.fails(Hook::Stop);
    bench.release_hooks();
    bench.worker_ends_soon();
    bench.wait(s(1));
    bench.take();
    bench.host.answers.clear();
    bench.wait(s(1));
    bench.worker_ends();
    assert_eq!(workers(&mut bench), [(Role::Secondary, "/new".into())]);
}

#[test]
fn leftover_of_the_same_script_is_left_to_the_normal_worker() {
    assert_eq!(workers(&mut start_with_leftover("/new", "primary")), [(Role::Primary, "/new".into())]);
    assert_eq!(workers(&mut start_with_leftover("/new", "init")), [(Role::Secondary, "/new".into())], "there is none");
}

#[test]
fn leftover_that_cannot_be_stopped_keeps_its_old_script() {
    for role in [Role::Secondary, Role::Init] {
        let mut bench = start_with_leftover("/old", role.as_str());
        bench.take();
        bench.fails(Hook::Stop);
        bench.release_hooks();
        bench.worker_ends_soon();
        bench.wait(s(2));
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
    }
}

#[test]
fn replacement_worker_gets_the_stop_budget_promised_to_the_voters() {
    let mut bench = daemon_in_role(Role::Primary, "", "kill_timeout 300ms");
    bench.wait(s(2));
    bench.lose("b c", "no answer");
    bench.reload(lease_config(&["b", "c"], "", ""));
    let promised = Some(crate::lease::StopBudget { span: ms(300), uses_kill: true });
    bench.take();
    bench.worker_exits(WorkerExit::Signal(9));
    let [(_, next)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert_eq!(next.first_request.permit.map(|permit| permit.budget), promised);
}

#[test]
fn restart_delay_ends_no_later_than_the_lease() {
    let mut bench = daemon_in_role(Role::Primary, "", "");
    bench = bench.without("b c").late();
    bench.wait(ms(2_900));
    bench.worker_exits(WorkerExit::Signal(9));
    // The three cases: the lease is valid, it has expired, and workers keep dying.
    for pause in [100, 0, 500].map(ms) {
        bench.take();
        let died = bench.now;
        bench.worker_exits(WorkerExit::Signal(9));
        while bench.started().is_empty() && bench.now < died + s(1) {
            bench.wait(ms(10));
        }
        assert_eq!(bench.now.since(died), pause);
    }
}
