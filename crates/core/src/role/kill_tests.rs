//! Tests of the two ways to stop a resource: `stop`, which may take longer than a lease, and `kill`, which is used when
//! the lease has expired.

use alloc::string::ToString;

use super::*;
use crate::testing::lease::{Cluster, lease_config};
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::Action;
use crate::testing::{Script, ms, s};

/// A cluster in which the resource runs on this node. From here on, hooks finish only when the test says so.
fn running_primary(settings: &str) -> Cluster {
    let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", settings);
    cluster.wait(s(2));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.bench.script = None;
    cluster.take();
    cluster
}

const WITH_KILL: &str = "stop_timeout 60 kill_timeout 300ms";

fn cut_off(cluster: &mut Cluster) {
    ["b", "c"].into_iter().for_each(|node| cluster.peer(node).is_mute = true);
}

/// The `stop` and `kill` hooks that were run, with their times.
fn stop_hooks(cluster: &Cluster) -> Vec<(Duration, Hook)> {
    let call = |(at, action): &(Duration, Action)| match action {
        Action::RunHook(call) if call.hook.is_stop() => Some((*at, call.hook)),
        _ => None,
    };
    cluster.log.iter().filter_map(call).collect()
}

#[test]
fn lost_lease_runs_kill_if_supported_and_stop_otherwise() {
    for (settings, expected) in [(WITH_KILL, Hook::Kill), ("", Hook::Stop)] {
        let mut cluster = running_primary(settings);
        cut_off(&mut cluster);
        while stop_hooks(&cluster).is_empty() {
            cluster.wait(ms(100));
        }
        let found: Vec<Hook> = stop_hooks(&cluster).into_iter().map(|(_, hook)| hook).collect();
        assert_eq!(found, [expected]);
        cluster.bench.ends(expected, 0);
        cluster.settle();
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

#[test]
fn resource_found_running_is_stopped_cleanly_unless_an_old_lease_may_expire() {
    for (must_stop, expected) in [(false, Hook::Stop), (true, Hook::Kill)] {
        let resource = lease_config(&["b", "c"], "", WITH_KILL).resources.remove(0);
        let part = crate::role::LeaseSetup { must_stop, ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
        cluster.wait(s(2));
        assert_eq!(stop_hooks(&cluster).first().map(|(_, hook)| *hook), Some(expected));
    }
}

#[test]
fn deliberate_stop_may_take_long_while_the_lease_is_renewed() {
    let mut cluster = running_primary(WITH_KILL);
    cluster.order(RoleCall::End { reason: "a test".to_string(), successor: None });
    cluster.wait(s(50));
    assert_eq!(stop_hooks(&cluster).len(), 1, "nothing hurries it");
    assert_eq!(cluster.bench.runs(), Some(Hook::Stop));
    cluster.bench.ends(Hook::Stop, 0);
    cluster.settle();
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn running_stop_is_replaced_by_kill_when_the_lease_expires() {
    let mut cluster = running_primary(WITH_KILL);
    cluster.order(RoleCall::End { reason: "a test".to_string(), successor: None });
    let stop = cluster.bench.running.last().unwrap().id;
    cluster.wait(s(10));
    let since = cluster.bench.since_start();
    cut_off(&mut cluster);
    cluster.wait(s(4));
    let (at, hook) = *stop_hooks(&cluster).last().unwrap();
    assert_eq!(hook, Hook::Kill);
    assert!(at <= since + s(3), "at {at:?}, when the last renewal was before {since:?}");
    assert!(cluster.log.iter().any(|(_, action)| *action == Action::KillHook(stop)));
    // Another node may start the resource now, so a stop that has not finished counts as failed.
    cluster.wait(ms(400));
    assert_eq!(cluster.bench.state(), State::Failed);
}

#[test]
fn failed_stop_is_followed_by_kill() {
    let mut cluster = running_primary(WITH_KILL);
    cluster.order(RoleCall::End { reason: "a test".to_string(), successor: None });
    cluster.bench.ends(Hook::Stop, 1);
    cluster.bench.ends(Hook::Status, 0);
    cluster.wait(s(3));
    assert_eq!(cluster.bench.runs(), Some(Hook::Kill));
}

#[test]
fn hold_includes_kill_timeout_instead_of_stop_timeout() {
    let cluster = running_primary(WITH_KILL);
    let held = cluster.bench.worker.machine.as_ref().unwrap().quorum.as_ref().unwrap().terms();
    assert_eq!(held.hold(), s(3) + ms(300));
}

#[test]
fn failed_stop_is_retried_no_later_than_lease_expiry() {
    let short = "heartbeat_interval 100ms timeout 200ms lease 300ms kill_timeout 50ms stop_timeout 60";
    let mut cluster = running_primary(short);
    cluster.order(RoleCall::End { reason: "a test".to_string(), successor: None });
    cut_off(&mut cluster);
    let since = cluster.bench.since_start();
    cluster.bench.ends(Hook::Stop, 1);
    cluster.bench.ends(Hook::Status, 0);
    cluster.settle();
    cluster.wait(ms(400));
    let (at, hook) = *stop_hooks(&cluster).last().unwrap();
    assert_eq!(hook, Hook::Kill);
    assert!(at <= since + ms(300), "at {at:?}, when the last renewal was before {since:?}");
}

#[test]
fn hung_status_after_a_failed_stop_is_interrupted_at_lease_expiry() {
    for (settings, expected) in [(WITH_KILL, Hook::Kill), ("", Hook::Stop)] {
        let mut cluster = running_primary(settings);
        cluster.order(RoleCall::End { reason: "a test".to_string(), successor: None });
        cluster.bench.ends(Hook::Stop, 1);
        let since = cluster.bench.since_start();
        cut_off(&mut cluster);
        assert_eq!(cluster.bench.runs(), Some(Hook::Status));
        cluster.wait(s(3));
        let (at, hook) = *stop_hooks(&cluster).last().unwrap();
        assert!(hook == expected && at > since && at <= since + s(3), "{hook:?} at {at:?}");
        cluster.bench.ends(expected, 0);
        cluster.settle();
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

#[test]
fn resource_under_an_unrenewed_lease_is_killed_if_supported() {
    for (settings, must_stop, expected) in
        [(WITH_KILL, true, Hook::Kill), (WITH_KILL, false, Hook::Stop), ("", true, Hook::Stop)]
    {
        let resource = lease_config(&["b", "c"], "", settings).resources.remove(0);
        let part = LeaseSetup { must_stop, ..Cluster::part(None) };
        let script = Script { runs: true, ..Script::GOOD };
        let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, script);
        cluster.wait(s(1));
        assert_eq!(stop_hooks(&cluster).iter().map(|(_, hook)| *hook).collect::<Vec<_>>(), [expected]);
        assert_eq!(cluster.bench.state(), State::Stopped);
    }
}

const WITHOUT_KILL: &str = "lease 8 stop_timeout 5";

/// Asserts that these hooks follow the expiry of the lease, finishes them with these exit codes, and checks that the
/// last one stops the resource.
fn assert_stopped_by(cluster: &mut Cluster, expected: &[(Hook, i32)]) {
    while stop_hooks(cluster).is_empty() {
        cluster.wait(ms(100));
    }
    for (hook, code) in expected {
        assert_ne!(cluster.bench.state(), State::Stopped);
        cluster.bench.ends(*hook, *code);
        cluster.settle();
    }
    assert_eq!(cluster.bench.state(), State::Stopped);
}

#[test]
fn removed_kill_timeout_applies_until_votes_cover_the_longer_stop() {
    let is_known = [(Hook::Kill, 0), (Hook::Status, 1)];
    let is_ignored = [(Hook::Kill, 0), (Hook::Status, 0), (Hook::Stop, 0)];
    let is_refused = [(Hook::Kill, 64), (Hook::Stop, 0)];
    let cases = [(false, &is_known[..]), (false, &is_ignored), (false, &is_refused), (true, &[(Hook::Stop, 0)])];
    for (is_renewed, expected) in cases {
        let mut cluster = running_primary(WITH_KILL);
        let next = lease_config(&["b", "c"], "", WITHOUT_KILL).resources.remove(0);
        if !is_renewed {
            cut_off(&mut cluster);
        }
        cluster.order(RoleCall::Reconfigure(next.into()));
        cluster.wait(s(1));
        cut_off(&mut cluster);
        assert_stopped_by(&mut cluster, expected);
    }
}

#[test]
fn next_worker_uses_the_promised_stop_budget_whatever_its_configuration() {
    let before = running_primary(WITH_KILL);
    let promised_budget = before.quorum().permit().map(|permit| permit.budget);
    let resource = lease_config(&["b", "c"], "", WITHOUT_KILL).resources.remove(0);
    let part = LeaseSetup {
        holder: LeaseHolder::recovered(Some(crate::testing::START + s(2)), promised_budget),
        ..Cluster::part(None)
    };
    let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
    cluster.wait(ms(1900));
    cluster.bench.script = None;
    assert_stopped_by(&mut cluster, &[(Hook::Kill, 0), (Hook::Status, 1)]);
}

#[test]
fn stop_is_limited_to_the_budget_promised_before_the_times_changed() {
    let resource = lease_config(&["b", "c"], "", "stop_timeout 3").resources.remove(0);
    let part = LeaseSetup {
        holder: LeaseHolder::recovered(
            Some(crate::testing::START + s(3)),
            Some(crate::lease::StopBudget { span: s(1), uses_kill: false }),
        ),
        ..Cluster::part(None)
    };
    let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script { runs: true, ..Script::GOOD });
    cluster.wait(ms(500));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.bench.script = None;
    cluster.wait(ms(3_499));
    assert_eq!(
        (
            cluster.hooks().iter().filter(|(_, hook)| *hook == Hook::Stop).count(),
            cluster.count(|action| matches!(action, Action::TerminateHook(_)))
        ),
        (1, 0)
    );
    assert!(!cluster.events().contains(&Event::MayStillRun));
    cluster.wait(ms(2));
    assert!(cluster.events().contains(&Event::HookSlow { hook: Hook::Stop, running_for: s(1) }));
    assert!(cluster.events().contains(&Event::MayStillRun), "another node may start it now");
    let terminated = |cluster: &Cluster| cluster.count(|action| matches!(action, Action::TerminateHook(_)));
    assert_eq!(terminated(&cluster), 0);
    cluster.wait(crate::hooks::OVERTIME);
    assert_eq!(terminated(&cluster), 1);
}
