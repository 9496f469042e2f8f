//! Tests of a primary that holds the lease. Reports from other nodes and a missing script must not keep the resource
//! down.

use super::*;
use crate::hooks::Exit;
use crate::role::ExitReason;
use crate::testing::lease::Cluster;
use crate::testing::worker::{Action, Input};
use crate::testing::{ms, s};

const NO_FILE: &str = "no such file";

/// A cluster in which the resource runs on this node and then dies, while `b` reports this role and state. For example,
/// a standby that cannot start its worker reports "stopping".
fn dies_beside(role: Role, state: State) -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    assert_eq!(cluster.bench.state(), State::Run);
    (cluster.peer("b").role, cluster.peer("b").state) = (role, state);
    cluster.wait(s(2));
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster
}

#[test]
fn peer_report_delays_a_start_only_for_a_bounded_time() {
    for state in [State::Stopping, State::Starting] {
        let mut cluster = dies_beside(Role::Secondary, state);
        cluster.wait(s(5));
        assert_eq!(cluster.bench.state(), State::Stopped, "its time to stop is waited for");
        // The wait is 1 s for `stop`, 2 s for TERM, 2 s for KILL, and 2 s for the peer's report to arrive.
        cluster.wait(s(4));
        assert_eq!(cluster.bench.state(), State::Run, "{state}");
        cluster.bench.script.as_mut().unwrap().runs = false;
        cluster.wait(s(2));
        assert_eq!(cluster.bench.state(), State::Run, "{state}: it has been waited for");
    }
}

#[test]
fn forced_primary_that_runs_the_resource_is_awaited_indefinitely() {
    let mut cluster = dies_beside(Role::Primary, State::Run);
    cluster.wait(s(600));
    assert_eq!(cluster.bench.state(), State::Stopped);
}

/// A failed start may have left something behind: for example, a database was promoted but its address could not be
/// added.
#[test]
fn remains_of_a_failed_start_are_stopped_if_another_node_runs_the_resource() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "");
    cluster.bench.script.as_mut().unwrap().start_works = false;
    cluster.order(crate::testing::role_commands::RoleCall::Force);
    cluster.wait(s(3));
    let calls = |cluster: &Cluster, hook: Hook| {
        cluster.count(|action| matches!(action, Action::RunHook(call) if call.hook == hook))
    };
    assert!(calls(&cluster, Hook::Start) > 0 && calls(&cluster, Hook::Stop) == 0);
    let b = cluster.peer("b");
    (b.is_up, b.role, b.state) = (true, Role::Primary, State::Run);
    cluster.wait(s(60));
    assert_eq!(calls(&cluster, Hook::Stop), 1);
}

/// A primary whose peers would not take over the resource.
fn alone() -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "attempts 3");
    cluster.peers.iter_mut().for_each(|peer| peer.readiness.takeover = Some("its starts have failed".into()));
    cluster
}

/// Lets the resource run for a while and then exit unexpectedly.
fn crash_once(cluster: &mut Cluster, found: i32) {
    cluster.wait(s(20));
    assert_eq!(cluster.bench.state(), State::Run);
    let script = cluster.bench.script.as_mut().unwrap();
    (script.runs, script.stopped) = (false, found);
    cluster.wait(s(20));
}

#[test]
fn crash_loop_makes_the_primary_give_up() {
    // Exit code 2: some of several parts may still be there, so `status` reports neither running nor stopped.
    for found in [1, 2] {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
        (1..5).for_each(|_| crash_once(&mut cluster, found));
        assert_eq!(cluster.bench.exit_reason, None);
        crash_once(&mut cluster, found);
        let often = GiveUpReason::EndsOften { times: 5, within: CRASH_LOOP_WINDOW };
        assert_eq!(cluster.bench.exit_reason, Some(ExitReason::GaveUp(often)), "{found}");
    }
}

#[test]
fn crash_loop_without_a_standby_is_logged_and_the_resource_restarted() {
    let mut cluster = alone();
    // Each exit and restart takes 40 s.
    for times in 1..=25_u32 {
        crash_once(&mut cluster, 1);
        let logged = cluster.events();
        let is_crash_loop = |event: &&Event| matches!(event, Event::EndsOften { .. }) && event.triggers_notify();
        assert_eq!(
            logged.iter().filter(is_crash_loop).count(),
            if times < 5 {
                0
            } else if times < 20 {
                1
            } else {
                2
            },
            "{times}"
        );
        let ended = cluster.bench.machine().crash_loop_exits().unwrap_or(0);
        assert_eq!(ended, if times < 5 { 0 } else { times.min(15) });
        let failures = cluster.bench.machine().failures().count();
        assert_eq!(failures, usize::from(times >= 5), "with what it said last");
    }
    // The resource stays up from now on.
    cluster.wait(s(120));
    let report = cluster.bench.machine();
    assert_eq!((report.crash_loop_exits().unwrap_or(0), report.failures().count()), (0, 0));
}

#[test]
fn without_a_standby_start_is_retried_until_it_works_or_one_is_ready() {
    for helps in ["this node", "another one"] {
        let mut cluster = alone();
        let script = cluster.bench.script.as_mut().unwrap();
        (script.start_works, script.runs) = (false, false);
        cluster.wait(s(60));
        let starts = cluster.hooks().iter().filter(|(_, hook)| *hook == Hook::Start).count();
        assert!((12..=17).contains(&starts), "three, and then one in five seconds: {starts}");
        let logged = cluster.events();
        let logged: Vec<_> =
            logged.iter().filter(|event| matches!(event, Event::StartsInVain { attempts: 3 })).collect();
        assert!(logged.len() == 1 && logged[0].triggers_notify());
        if helps == "this node" {
            cluster.bench.script.as_mut().unwrap().start_works = true;
            cluster.wait(s(6));
            assert_eq!(cluster.bench.state(), State::Run);
        } else {
            cluster.peer("b").readiness.takeover = None;
            cluster.wait(s(2));
            assert_eq!(cluster.bench.exit_reason, Some(ExitReason::GaveUp(GiveUpReason::StartsFailed(3))));
        }
    }
}

/// Makes every hook fail to start, for the duration `span`.
fn without_script(cluster: &mut Cluster, span: Duration) {
    cluster.bench.script = None;
    let end = cluster.bench.now + span;
    while cluster.bench.now < end && cluster.bench.exit_reason.is_none() {
        while let Some(call) = cluster.bench.running.pop() {
            let exit = Exit::NotStarted(NO_FILE.to_string());
            cluster.give(Input::HookExited { id: call.id, exit, output: Vec::new() });
        }
        cluster.wait(ms(100));
    }
}

#[test]
fn primary_gives_up_after_a_bounded_time_if_its_script_cannot_be_started() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure reboot");
    cluster.wait(s(2));
    without_script(&mut cluster, s(9));
    assert!(cluster.events().contains(&Event::LeftAlone), "for a moment that is no news of the resource");
    assert!(!cluster.events().iter().any(|event| matches!(event, Event::GivingUp(_))));
    without_script(&mut cluster, s(20));
    let gives_up = |event: &Event| matches!(event, Event::GivingUp(GiveUpReason::ScriptFails(span)) if *span >= s(10));
    assert!(cluster.events().iter().any(gives_up));
    assert_eq!(cluster.bench.exit_reason, None, "the lease is kept until the host is off");
    assert_eq!(cluster.count(|action| matches!(action, Action::Reboot)), 1, "it could not be stopped, either");
}

#[test]
fn primary_with_a_missing_script_does_not_give_up_without_a_standby() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure reboot");
    cluster.wait(s(2));
    for peer in ["b", "c"] {
        cluster.peer(peer).readiness.takeover = Some("its starts have failed".into());
    }
    cluster.wait(s(2));
    without_script(&mut cluster, s(60));
    assert_eq!(cluster.bench.exit_reason, None);
    // Once the script works again, the primary continues, even if a peer reports first that the script is back there.
    cluster.peer("b").readiness.takeover = None;
    cluster.wait(s(1));
    assert!(!cluster.events().iter().any(|event| matches!(event, Event::GivingUp(_))));
    cluster.bench.ends(Hook::Status, 0);
    cluster.bench.script = Some(crate::testing::Script { runs: true, ..crate::testing::Script::GOOD });
    cluster.wait(s(2));
    assert_eq!((cluster.bench.state(), cluster.bench.exit_reason), (State::Run, None));
}

#[test]
fn primary_with_a_missing_script_leaves_the_resource_alone_by_default() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    without_script(&mut cluster, s(60));
    assert!(!cluster.events().iter().any(|event| matches!(event, Event::GivingUp(_))));
}

#[test]
fn briefly_missing_script_has_no_effect() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure reboot");
    cluster.wait(s(2));
    for _ in 0..5 {
        without_script(&mut cluster, s(8));
        cluster.bench.script = Some(crate::testing::Script { runs: true, ..crate::testing::Script::GOOD });
        cluster.wait(s(2));
        assert_eq!((cluster.bench.state(), cluster.bench.exit_reason.clone()), (State::Run, None));
    }
}
