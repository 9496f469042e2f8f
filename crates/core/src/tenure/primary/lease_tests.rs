//! Tests of a primary that holds the lease. Reports from other nodes and a missing script must not keep the resource
//! down.

use super::*;
use crate::hooks::Exit;
use crate::tenure::Farewell;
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
fn what_another_node_reports_delays_a_start_for_a_bounded_time() {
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
fn a_primary_that_runs_it_by_the_word_of_an_operator_is_waited_for_without_end() {
    let mut cluster = dies_beside(Role::Primary, State::Run);
    cluster.wait(s(600));
    assert_eq!(cluster.bench.state(), State::Stopped);
}

/// A failed start may have left something behind: for example, a database was promoted but its address could not be
/// added.
#[test]
fn what_a_failed_start_has_left_is_stopped_when_another_node_runs_it() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "");
    cluster.bench.script.as_mut().unwrap().start_works = false;
    cluster.order(crate::testing::orders::Order::Force);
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
    cluster.peers.iter_mut().for_each(|peer| peer.unfit.takeover = Some("its starts have failed".into()));
    cluster
}

/// Lets the resource run for a while and then exit unexpectedly.
fn ends(cluster: &mut Cluster, found: i32) {
    cluster.wait(s(20));
    assert_eq!(cluster.bench.state(), State::Run);
    let script = cluster.bench.script.as_mut().unwrap();
    (script.runs, script.stopped) = (false, found);
    cluster.wait(s(20));
}

#[test]
fn a_resource_that_ends_again_and_again_is_left_to_another_node() {
    // Exit code 2: some of several parts may still be there, so `status` reports neither running nor stopped.
    for found in [1, 2] {
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
        (1..5).for_each(|_| ends(&mut cluster, found));
        assert_eq!(cluster.bench.farewell, None);
        ends(&mut cluster, found);
        let often = GiveUp::EndsOften { times: 5, within: OFTEN_WITHIN };
        assert_eq!(cluster.bench.farewell, Some(Farewell::GaveUp(often)), "{found}");
    }
}

#[test]
fn where_no_other_node_can_have_it_a_resource_that_ends_again_and_again_is_told_of_and_started_each_time() {
    let mut cluster = alone();
    // Each exit and restart takes 40 s.
    for times in 1..=25_u32 {
        ends(&mut cluster, 1);
        let told = cluster.told();
        let is_told = |event: &&Event| matches!(event, Event::EndsOften { .. }) && event.is_for_notify();
        assert_eq!(
            told.iter().filter(is_told).count(),
            if times < 5 {
                0
            } else if times < 20 {
                1
            } else {
                2
            },
            "{times}"
        );
        let ended = cluster.bench.tenure().ended_often().unwrap_or(0);
        assert_eq!(ended, if times < 5 { 0 } else { times.min(15) });
        let failures = cluster.bench.tenure().failures().count();
        assert_eq!(failures, usize::from(times >= 5), "with what it said last");
    }
    // The resource stays up from now on.
    cluster.wait(s(120));
    let report = cluster.bench.tenure();
    assert_eq!((report.ended_often().unwrap_or(0), report.failures().count()), (0, 0));
}

#[test]
fn where_no_other_node_can_have_it_starting_goes_on_until_it_works_or_one_can() {
    for helps in ["this node", "another one"] {
        let mut cluster = alone();
        let script = cluster.bench.script.as_mut().unwrap();
        (script.start_works, script.runs) = (false, false);
        cluster.wait(s(60));
        let starts = cluster.hooks().iter().filter(|(_, hook)| *hook == Hook::Start).count();
        assert!((12..=17).contains(&starts), "three, and then one in five seconds: {starts}");
        let told = cluster.told();
        let told: Vec<_> = told.iter().filter(|event| matches!(event, Event::StartsInVain { attempts: 3 })).collect();
        assert!(told.len() == 1 && told[0].is_for_notify());
        if helps == "this node" {
            cluster.bench.script.as_mut().unwrap().start_works = true;
            cluster.wait(s(6));
            assert_eq!(cluster.bench.state(), State::Run);
        } else {
            cluster.peer("b").unfit.takeover = None;
            cluster.wait(s(2));
            assert_eq!(cluster.bench.farewell, Some(Farewell::GaveUp(GiveUp::StartsFailed(3))));
        }
    }
}

/// Makes every hook fail to start, for the duration `span`.
fn without_script(cluster: &mut Cluster, span: Duration) {
    cluster.bench.script = None;
    let end = cluster.bench.now + span;
    while cluster.bench.now < end && cluster.bench.farewell.is_none() {
        while let Some(call) = cluster.bench.running.pop() {
            let exit = Exit::NotStarted(NO_FILE.to_string());
            cluster.give(Input::HookExited { id: call.id, exit, output: Vec::new() });
        }
        cluster.wait(ms(100));
    }
}

#[test]
fn a_primary_whose_script_cannot_be_started_gives_the_lease_up_after_a_bounded_time() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "on_stop_failure reboot");
    cluster.wait(s(2));
    without_script(&mut cluster, s(9));
    assert!(cluster.told().contains(&Event::LeftAlone), "for a moment that is no news of the resource");
    assert!(!cluster.told().iter().any(|event| matches!(event, Event::GivingUp(_))));
    without_script(&mut cluster, s(20));
    assert!(matches!(cluster.bench.farewell, Some(Farewell::GaveUp(GiveUp::ScriptFails(span))) if span >= s(10)));
    assert_eq!(cluster.count(|action| matches!(action, Action::Reboot)), 1, "it could not be stopped, either");
}

#[test]
fn a_script_that_cannot_be_started_is_no_reason_to_give_up_what_no_other_node_would_start() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    for peer in ["b", "c"] {
        cluster.peer(peer).unfit.takeover = Some("its starts have failed".into());
    }
    cluster.wait(s(2));
    without_script(&mut cluster, s(60));
    assert_eq!(cluster.bench.farewell, None);
    // Once the script works again, the primary continues, even if a peer reports first that the script is back there.
    cluster.peer("b").unfit.takeover = None;
    cluster.wait(s(1));
    assert!(!cluster.told().iter().any(|event| matches!(event, Event::GivingUp(_))));
    cluster.bench.ends(Hook::Status, 0);
    cluster.bench.script = Some(crate::testing::Script { runs: true, ..crate::testing::Script::GOOD });
    cluster.wait(s(2));
    assert_eq!((cluster.bench.state(), cluster.bench.farewell), (State::Run, None));
}

#[test]
fn a_script_that_is_missing_for_a_moment_costs_nothing() {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "");
    cluster.wait(s(2));
    for _ in 0..5 {
        without_script(&mut cluster, s(8));
        cluster.bench.script = Some(crate::testing::Script { runs: true, ..crate::testing::Script::GOOD });
        cluster.wait(s(2));
        assert_eq!((cluster.bench.state(), cluster.bench.farewell.clone()), (State::Run, None));
    }
}
