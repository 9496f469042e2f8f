use alloc::vec::Vec;

use super::*;
use crate::hooks::Hook;
use crate::testing::lease::Cluster;
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input};
use crate::testing::{ms, s};
use crate::types::{Role, State};

/// A node whose resource is monitored, just after a heartbeat.
fn monitored(role: Role) -> Cluster {
    let mut cluster = Cluster::new(role, &["b", "c"], "", "pidfile /run/r.pid");
    cluster.wait(s(3));
    let runs = role == Role::Primary;
    assert!(cluster.take().iter().any(|(_, action)| *action == Action::Watch { runs }), "{role}");
    cluster.give(Input::Monitoring(s(60)));
    cluster.wait(ms(100));
    cluster.take();
    cluster
}

fn hooks_run(cluster: &Cluster) -> Vec<Hook> {
    cluster.hooks().into_iter().map(|(_, hook)| hook).collect()
}

#[test]
fn monitored_resource_skips_status_for_as_long_as_the_monitor_allows() {
    for role in [Role::Primary, Role::Secondary] {
        let mut cluster = monitored(role);
        cluster.wait(s(58));
        assert_eq!(hooks_run(&cluster), [], "{role}");
        cluster.wait(s(3));
        assert!(hooks_run(&cluster).contains(&Hook::Status), "{role}");
    }
}

#[test]
fn detected_failure_is_fixed_without_waiting_for_a_heartbeat() {
    let mut cluster = monitored(Role::Primary);
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster.give(Input::ChangeDetected);
    assert_eq!(hooks_run(&cluster), [Hook::Status, Hook::Start, Hook::Status]);
    assert_eq!(cluster.bench.state(), State::Run);
    // Until the worker reports that it monitors the new instance, `status` runs at every heartbeat.
    cluster.take();
    cluster.wait(s(3));
    assert!(hooks_run(&cluster).len() >= 2);
}

#[test]
fn change_detected_after_shutdown_does_not_restart_the_resource() {
    let mut cluster = monitored(Role::Primary);
    cluster.order(RoleCall::End { reason: "a test".into(), successor: None });
    cluster.give(Input::ChangeDetected);
    assert!(!hooks_run(&cluster).contains(&Hook::Start));
}

#[test]
fn monitor_duration_is_converted_to_heartbeats() {
    let mut monitor = Monitor::default();
    assert_eq!(monitor.status_beats(s(1)), 1);
    monitor.begin(crate::time::Instant::default(), s(60));
    assert_eq!([ms(100), s(10), s(100)].map(|heartbeat| monitor.status_beats(heartbeat)), [600, 6, 1]);
    monitor.end();
    assert_eq!(monitor.status_beats(s(1)), 1);
}
