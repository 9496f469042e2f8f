use alloc::vec::Vec;

use super::*;
use crate::hooks::Hook;
use crate::testing::lease::Cluster;
use crate::testing::orders::Order;
use crate::testing::worker::{Action, Input};
use crate::testing::{ms, s};
use crate::types::{Role, State};

/// A node whose resource is monitored, just after a heartbeat.
fn watched(role: Role) -> Cluster {
    let mut cluster = Cluster::new(role, &["b", "c"], "", "pidfile /run/r.pid");
    cluster.wait(s(3));
    let runs = role == Role::Primary;
    assert!(cluster.take().iter().any(|(_, action)| *action == Action::Watch { runs }), "{role}");
    cluster.give(Input::Watched(s(60)));
    cluster.wait(ms(100));
    cluster.take();
    cluster
}

fn calls(cluster: &Cluster) -> Vec<Hook> {
    cluster.hooks().into_iter().map(|(_, hook)| hook).collect()
}

#[test]
fn what_is_watched_is_looked_at_as_seldom_as_that_allows() {
    for role in [Role::Primary, Role::Secondary] {
        let mut cluster = watched(role);
        cluster.wait(s(58));
        assert_eq!(calls(&cluster), [], "{role}");
        cluster.wait(s(3));
        assert!(calls(&cluster).contains(&Hook::Status), "{role}");
    }
}

#[test]
fn a_loss_that_is_noticed_is_mended_in_the_middle_of_a_heartbeat() {
    let mut cluster = watched(Role::Primary);
    cluster.bench.script.as_mut().unwrap().runs = false;
    cluster.give(Input::Noticed);
    assert_eq!(calls(&cluster), [Hook::Status, Hook::Start, Hook::Status]);
    assert_eq!(cluster.bench.state(), State::Run);
    // Until the worker reports that it monitors the new instance, `status` runs at every heartbeat.
    cluster.take();
    cluster.wait(s(3));
    assert!(calls(&cluster).len() >= 2);
}

#[test]
fn one_that_is_stopped_is_looked_at_again_at_once() {
    let mut cluster = watched(Role::Primary);
    cluster.order(Order::End { reason: "a test".into(), successor: None });
    cluster.give(Input::Noticed);
    assert!(!calls(&cluster).contains(&Hook::Start));
}

#[test]
fn the_span_is_told_in_heartbeats() {
    let mut watch = Watch::default();
    assert_eq!(watch.status_beats(s(1)), 1);
    watch.begin(crate::time::Instant::default(), s(60));
    assert_eq!([ms(100), s(10), s(100)].map(|heartbeat| watch.status_beats(heartbeat)), [600, 6, 1]);
    watch.end();
    assert_eq!(watch.status_beats(s(1)), 1);
}
