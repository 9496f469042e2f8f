//! Tests for resources that a worker left running, under this daemon or the previous one.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::succession::Found;
use crate::supervisor::WorkerExit;
use crate::testing::lease::lease_config;
use crate::testing::supervised::of;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::types::Role;

fn noted(script: &str) -> crate::succession::Left {
    crate::succession::Left { runs: script.into(), is_in_hand: false }
}

#[test]
fn who_only_stops_what_was_left_running_knows_that_a_lease_is_running_out() {
    let mut bench = of(Role::Primary, "", "");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    bench.set_role(Role::Init);
    let [(_, cleaner)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert!(cleaner.only_stops && cleaner.in_haste, "an orphaned call that ignores TERM must not outlast the votes");
}

/// Starts a daemon with the script `/new` that finds the script `left` possibly running. `stop` hangs until the test
/// releases it.
fn finds(left: &str, role_on_start: &str) -> DaemonBench {
    let config = lease_config(&["b", "c"], "", &alloc::format!("exec /new role_on_start {role_on_start}"));
    let mut bench = DaemonBench::with_lease("", "").running().hanging(Hook::Stop);
    let found = Found { left: [(RESOURCE.to_string(), noted(left))].into(), ..Found::default() };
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
fn what_another_script_has_left_is_stopped_by_that_one_before_anything_else() {
    for role in [Role::Primary, Role::Secondary, Role::Watchdog, Role::Init] {
        let mut bench = finds("/old", role.as_str());
        assert!(bench.told().contains(&Event::LeftOver { runs: "/old".into() }));
        bench.go_on();
        assert!(!bench.runs(), "{role}");
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
        bench.worker_ends();
        assert_eq!(workers(&mut bench), [(role, "/new".into())]);
    }
}

#[test]
fn a_script_of_before_is_called_with_kill_only_if_its_own_file_has_said_that_it_knows_that() {
    let config = |lines: &str| lease_config(&["b", "c"], "", &alloc::format!("role_on_start secondary {lines}"));
    let knows_kill = |bench: &DaemonBench| bench.started().last().unwrap().1.resource.kill_timeout.is_some();
    let mut bench = DaemonBench::without_record(config("exec /new"));
    for name in [RESOURCE, "removed"] {
        let found = Found { left: [(name.to_string(), noted("/old"))].into(), ..Found::default() };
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
fn what_has_left_the_file_is_not_stopped_beside_what_has_run_on_and_may_be_the_same() {
    let config = lease_config(&["b", "c"], "", "exec /r");
    let mut bench = of(Role::Primary, "", "");
    bench.restart(config, Found { left: [("renamed".to_string(), noted("/r"))].into(), ..Found::default() });
    assert!(bench.told().iter().any(|event| matches!(event, Event::LeftBehind { .. })));
    assert_eq!((bench.role(), bench.calls(Hook::Stop), workers(&mut bench)), (Role::Primary, 0, Vec::new()));
}

#[test]
fn a_standby_takes_the_new_script_as_soon_as_the_old_one_has_stopped_what_it_could_not() {
    let mut bench = finds("/old", "secondary");
    bench.fails(Hook::Stop);
    bench.go_on();
    bench.worker_ends_soon();
    bench.wait(s(1));
    bench.take();
    bench.host.answers.clear();
    bench.wait(s(1));
    bench.worker_ends();
    assert_eq!(workers(&mut bench), [(Role::Secondary, "/new".into())]);
}

#[test]
fn what_the_same_script_has_left_is_left_to_the_worker_that_finds_it() {
    assert_eq!(workers(&mut finds("/new", "primary")), [(Role::Primary, "/new".into())]);
    assert_eq!(workers(&mut finds("/new", "init")), [(Role::Secondary, "/new".into())], "there is none");
}

#[test]
fn what_another_script_has_left_and_cannot_stop_stays_in_its_care() {
    for role in [Role::Secondary, Role::Init] {
        let mut bench = finds("/old", role.as_str());
        bench.take();
        bench.fails(Hook::Stop);
        bench.go_on();
        bench.worker_ends_soon();
        bench.wait(s(2));
        assert_eq!(workers(&mut bench), [(Role::Secondary, "/old".into())], "{role}");
    }
}

#[test]
fn the_worker_after_one_that_has_died_is_told_what_end_the_voters_were_promised() {
    let mut bench = of(Role::Primary, "", "kill_timeout 300ms");
    bench.wait(s(2));
    bench.lose("b c", "no answer");
    bench.reload(lease_config(&["b", "c"], "", ""));
    let promised = Some(crate::lease::Budget { span: ms(300), kills: true });
    bench.take();
    bench.worker_exits(WorkerExit::Signal(9));
    let [(_, next)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
    assert_eq!(next.first.permit.map(|permit| permit.budget), promised);
}

#[test]
fn the_pause_after_a_worker_that_has_died_at_once_ends_with_the_lease() {
    let mut bench = of(Role::Primary, "", "");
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
