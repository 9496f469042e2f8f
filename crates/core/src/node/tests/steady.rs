//! Tests for steady resources: what is repeated for them, and what ends the steady state.

use alloc::vec;
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::node::Action;
use crate::resource::WorkerExit;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::time::Duration;
use crate::types::Role;
use crate::wire::bundle::Bundle;
use crate::wire::request::Request;
use crate::worker;

fn checks(net: &Net, at: usize) -> usize {
    net.count(at, |action| matches!(action, Action::RunStatus(..)))
}

fn sent_bundles(net: &Net, at: usize) -> Vec<Bundle> {
    let bundle =
        |action: &Action| if let Action::SendOnLink(_, message) = action { Bundle::decode(message).ok() } else { None };
    net.nodes[at].log.iter().filter_map(bundle).collect()
}

/// Whether a node only repeats its messages during the next three heartbeats.
fn is_steady(net: &mut Net, at: usize) -> bool {
    net.clear_logs();
    net.wait(s(3));
    net.nodes[at].host.hooks.is_empty() && sent_bundles(net, at).iter().all(|bundle| bundle.items.is_empty())
}

/// Returns a cluster in which the daemon of `a` has just started a `status` run that lasts for `takes`.
fn checking(takes: Duration) -> Net {
    let mut net = Net::steady(&["r"]);
    net.nodes[A].host.slow = Some((Hook::Status, takes));
    net.until(s(1), |net| checks(net, A) == 1);
    net
}

#[test]
fn lease_is_renewed_and_status_runs_each_heartbeat_while_the_worker_sleeps() {
    let mut net = Net::steady(&["r"]);
    net.wait(s(60));
    assert_eq!(net.count(A, |action| matches!(action, Action::Deadline(..))), 60);
    assert_eq!([A, B, C].map(|at| (checks(&net, at), sent_bundles(&net, at).len() / 2)), [(60, 60), (60, 20), (0, 20)]);
    for at in [A, B, C] {
        assert_eq!((net.events(at), net.nodes[at].host.hooks.len()), (vec![], 0));
        assert_eq!(net.count(at, |action| matches!(action, Action::SendToWorker(..))), 3, "signs of life");
        assert!(net.now + net.resource(at, "r").inbound().bound(net.now).unwrap().left > net.permit_ends("r") + s(1));
    }
}

#[test]
fn lease_counts_from_the_request() {
    let mut net = Net::steady(&["r"]);
    net.delay = ms(300);
    net.until(s(1), |net| !sent_bundles(net, A).is_empty());
    let asked = net.now;
    net.wait(ms(299));
    assert_eq!(net.permit_ends("r"), asked + s(2));
    net.wait(ms(1));
    assert_eq!(net.permit_ends("r"), asked + s(3));
}

#[test]
fn without_a_quorum_the_resource_runs_exactly_until_the_lease_expires() {
    let mut net = Net::steady(&["r"]);
    let until = net.permit_ends("r");
    net.cut_off(A);
    net.until(s(3), |net| !net.runs(A, "r"));
    assert_eq!(net.now, until);
    net.until(ms(1_500), |net| net.runs(B, "r"));
}

#[test]
fn changed_status_is_handled_at_once_and_logged_once() {
    let mut net = Net::steady(&["q", "r"]);
    net.nodes[A].host.running.remove("r");
    net.until(s(1), |net| net.runs(A, "r"));
    assert_eq!(
        net.events(A).iter().filter(|event| matches!(event, Event::HookEnded { hook: Hook::Status, .. })).count(),
        1
    );
    net.nodes[B].host.running.insert("q".into());
    net.until(s(1), |net| !net.runs(B, "q"));
}

#[test]
fn standby_reports_when_it_is_no_longer_ready() {
    let mut net = Net::steady(&["r"]);
    net.nodes[B].host.output = vec!["not ready: 20 s behind".into()];
    net.until(s(1), |net| net.detail(B, "r").takeover_outlook.unwrap().contains("not ready"));
}

#[test]
fn any_change_ends_the_steady_state_and_it_returns_later() {
    let changes: [fn(&mut Net); 6] = [
        |net| net.set_role(B, Role::Witness),
        |net| net.reload(A, &file(&["r attempts 7"])),
        |net| net.send_to_worker(A, "r", worker::Input::ChangeDetected),
        |net| net.reset(B),
        |net| net.exits(A, "r", WorkerExit::Signal(9)),
        |net| [A, C].into_iter().for_each(|at| net.exits(at, "r", WorkerExit::Signal(9))),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut net = Net::steady(&["r"]);
        change(&mut net);
        assert!(!is_steady(&mut net, A), "{number}");
        net.wait(s(15));
        net.assert_undisturbed();
        assert_eq!([A, B, C].map(|at| is_steady(&mut net, at)), [true; 3], "{number}");
    }
}

#[test]
fn complaining_witness_is_not_steady() {
    let mut net = Net::steady(&["r auto_takeover off"]);
    net.set_role(A, Role::Init);
    net.wait(s(30));
    assert!(!is_steady(&mut net, C));
}

#[test]
fn unrenewed_long_lease_ends_the_steady_state_when_its_renewal_is_overdue() {
    let mut net = Net::steady(&["r lease 12 timeout 20"]);
    net.cut_off(A);
    net.until(s(12), |net| net.calls(A, Hook::Status) > 0);
    assert_eq!(net.permit_ends("r").since(net.now), s(10));
}

#[test]
fn resource_with_a_very_short_heartbeat_is_never_steady() {
    assert!(!is_steady(&mut Net::steady(&["r heartbeat_interval 50ms"]), A));
}

#[test]
fn secondary_without_a_primary_is_steady_and_sends_every_heartbeat() {
    let mut net = Net::steady(&["r auto_takeover off"]);
    [C, A].into_iter().for_each(|at| net.set_role(at, Role::Init));
    net.wait(s(30));
    assert!(is_steady(&mut net, B));
    assert_eq!(sent_bundles(&net, B).len(), 2 * 3);
}

#[test]
fn standby_with_a_missing_peer_becomes_steady_and_reconnects_occasionally() {
    let mut net = Net::steady(&["r lease 20"]);
    net.kill(C);
    net.wait(s(15));
    assert_eq!(checks(&net, A), 0);
    net.wait(s(85));
    assert_eq!(net.detail(A, "r").votes.unwrap(), 2);
    net.clear_logs();
    net.wait(s(100));
    let calls = |at| net.count(at, |action| matches!(action, Action::OpenLink(..)));
    assert!(checks(&net, B) > 80 && (1..20).contains(&calls(B)), "{} checks, {} calls", checks(&net, B), calls(B));
    assert_eq!((checks(&net, A), calls(A)), (0, 100), "a holder with no voter to spare calls at every heartbeat");
}

#[test]
fn no_hook_runs_concurrently_with_a_status_check() {
    let mut net = checking(ms(900));
    net.set_role(A, Role::Secondary);
    assert_eq!(net.until(s(1), |net| net.calls(A, Hook::Stop) == 1), ms(20), "when that has died");
}

#[test]
fn status_check_is_killed_before_the_next_worker_starts() {
    let mut net = checking(ms(900));
    net.exits(A, "r", WorkerExit::Signal(9));
    net.until(s(1), |net| net.count(A, |action| matches!(action, Action::StartWorker { .. })) == 1);
    let mut before = net.nodes[A].log.iter().take_while(|action| !matches!(action, Action::StartWorker { .. }));
    assert!(before.any(|action| matches!(action, Action::CancelStatus(_))));
}

#[test]
fn unkillable_status_check_delays_a_hook_only_briefly() {
    let mut net = checking(s(100));
    net.nodes[A].host.checks.clear();
    net.set_role(A, Role::Secondary);
    assert_eq!(net.until(s(1), |net| net.calls(A, Hook::Stop) == 1), ms(250));
}

#[test]
fn slow_status_check_is_handed_back_to_the_worker() {
    let mut net = checking(s(100));
    assert_eq!(net.until(s(4), |net| net.calls(A, Hook::Status) == 1), ms(3_020));
    assert_eq!((checks(&net, A), net.runs(A, "r")), (1, true));
}

#[test]
fn watched_resource_is_checked_rarely_and_a_pending_watch_is_retried() {
    for (enough_for, looks, is_asked) in [(s(10), 6..7, false), (s(0), 60..61, false), (ms(1), 50..60, true)] {
        let file = file(&["r pidfile /run/r.pid"]);
        let mut net = Net::of([&file, &file, &file]);
        net.nodes[A].host.watches = enough_for;
        net.wait(s(15));
        net.clear_logs();
        net.wait(s(60));
        assert!(looks.contains(&checks(&net, A)), "{enough_for:?}: {}", checks(&net, A));
        assert_eq!(net.calls(A, Hook::Status) > 0, is_asked, "{enough_for:?}");
        net.nodes[A].host.running.clear();
        net.send_to_worker(A, "r", worker::Input::ChangeDetected);
        net.until(s(0), |net| net.runs(A, "r"));
    }
}

#[test]
fn shortened_permit_reaches_the_worker_before_the_request_is_sent() {
    for span in [None, Some(s(3_600))] {
        let mut net = Net::steady(&["r"]);
        net.control(A, &Request::Pause { resources: vec!["r".into()], by: "root".into(), span });
        net.wait(s(5));
        assert!(net.permit_ends("r") > net.now + s(60));
        net.clear_logs();
        net.control(A, &Request::Resume { resources: vec!["r".into()] });
        net.until(s(1), |net| !sent_bundles(net, A).is_empty());
        let mut before = net.nodes[A].log.iter().take_while(|action| !matches!(action, Action::SendOnLink(..)));
        let is_short = |request: &worker::WorkerRequest| request.permit.unwrap().until <= net.now + s(3);
        assert!(
            before.any(|action| matches!(action, Action::SendToWorker(_, request) if is_short(request))),
            "{span:?}"
        );
        assert!(net.permit_ends("r") <= net.now + s(3), "{span:?}: an earlier deadline does not count");
    }
}

#[test]
fn the_votes_outlast_the_permit_at_every_step_while_a_reload_shortens_the_lease() {
    let mut net = Net::steady(&["r lease 20"]);
    [A, B, C].into_iter().for_each(|at| net.reload(at, &file(&["r"])));
    net.until(s(30), |net| {
        let bound_until = net.now + net.resource(B, "r").inbound().bound(net.now).unwrap().left;
        assert!(net.permit_ends("r") + s(1) <= bound_until);
        bound_until < net.now + s(5)
    });
    net.assert_undisturbed();
}
