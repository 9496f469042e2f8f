//! Tests for steady resources: what is repeated for them, and what ends the steady state.

use alloc::vec;
use alloc::vec::Vec;

use crate::daemon::Action;
use crate::event::Event;
use crate::guardian;
use crate::hooks::Hook;
use crate::supervisor::WorkerExit;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::time::Duration;
use crate::types::Role;
use crate::wire::bundle::Bundle;
use crate::wire::request::Request;

fn checks(net: &Net, at: usize) -> usize {
    net.count(at, |action| matches!(action, Action::Check(..)))
}

fn said(net: &Net, at: usize) -> Vec<Bundle> {
    let bundle =
        |action: &Action| if let Action::SayOnLink(_, said) = action { Bundle::decode(said).ok() } else { None };
    net.nodes[at].log.iter().filter_map(bundle).collect()
}

/// Whether a node only repeats its messages during the next three heartbeats.
fn is_calm(net: &mut Net, at: usize) -> bool {
    net.forget();
    net.wait(s(3));
    net.nodes[at].host.hooks.is_empty() && said(net, at).iter().all(|bundle| bundle.items.is_empty())
}

/// Returns a cluster in which the daemon of `a` has just started a `status` run that lasts for `takes`.
fn checking(takes: Duration) -> Net {
    let mut net = Net::calm(&["r"]);
    net.nodes[A].host.slow = Some((Hook::Status, takes));
    net.until(s(1), |net| checks(net, A) == 1);
    net
}

#[test]
fn the_lease_is_renewed_and_status_called_at_each_heartbeat_while_the_guardian_sleeps() {
    let mut net = Net::calm(&["r"]);
    net.wait(s(60));
    assert_eq!(net.count(A, |action| matches!(action, Action::Deadline(..))), 60);
    assert_eq!([A, B, C].map(|at| (checks(&net, at), said(&net, at).len() / 2)), [(60, 60), (60, 20), (0, 20)]);
    for at in [A, B, C] {
        assert_eq!((net.told(at), net.nodes[at].host.hooks.len()), (vec![], 0));
        assert_eq!(net.count(at, |action| matches!(action, Action::Brief(..))), 3, "signs of life");
        assert!(net.now + net.resource(at, "r").peers().bound(net.now).unwrap().left > net.permit_ends("r") + s(1));
    }
}

#[test]
fn the_lease_counts_from_the_question() {
    let mut net = Net::calm(&["r"]);
    net.delay = ms(300);
    net.until(s(1), |net| !said(net, A).is_empty());
    let asked = net.now;
    net.wait(ms(299));
    assert_eq!(net.permit_ends("r"), asked + s(2));
    net.wait(ms(1));
    assert_eq!(net.permit_ends("r"), asked + s(3));
}

#[test]
fn without_a_majority_it_runs_for_as_long_as_was_renewed_and_no_longer() {
    let mut net = Net::calm(&["r"]);
    let until = net.permit_ends("r");
    net.cut_off(A);
    net.until(s(3), |net| !net.runs(A, "r"));
    assert_eq!(net.now, until);
    net.until(ms(1_500), |net| net.runs(B, "r"));
}

#[test]
fn a_status_that_says_something_new_is_acted_on_at_once_and_told_once() {
    let mut net = Net::calm(&["q", "r"]);
    net.nodes[A].host.running.remove("r");
    net.until(s(1), |net| net.runs(A, "r"));
    assert_eq!(
        net.told(A).iter().filter(|event| matches!(event, Event::HookEnded { hook: Hook::Status, .. })).count(),
        1
    );
    net.nodes[B].host.running.insert("q".into());
    net.until(s(1), |net| !net.runs(B, "q"));
}

#[test]
fn a_standby_that_is_not_ready_any_more_says_so() {
    let mut net = Net::calm(&["r"]);
    net.nodes[B].host.output = vec!["not ready: 20 s behind".into()];
    net.until(s(1), |net| net.detail(B, "r").standby_told.unwrap().contains("not ready"));
}

#[test]
fn any_change_ends_the_calm_and_it_comes_back() {
    let changes: [fn(&mut Net); 6] = [
        |net| net.set_role(B, Role::Watchdog),
        |net| net.reload(A, &file(&["r attempts 7"])),
        |net| net.tell(A, "r", guardian::Input::Noticed),
        |net| net.reset(B),
        |net| net.exits(A, "r", WorkerExit::Signal(9)),
        |net| [A, C].into_iter().for_each(|at| net.exits(at, "r", WorkerExit::Signal(9))),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut net = Net::calm(&["r"]);
        change(&mut net);
        assert!(!is_calm(&mut net, A), "{number}");
        net.wait(s(15));
        net.assert_undisturbed();
        assert_eq!([A, B, C].map(|at| is_calm(&mut net, at)), [true; 3], "{number}");
    }
}

#[test]
fn a_watchdog_that_complains_is_not_calm() {
    let mut net = Net::calm(&["r auto_takeover off"]);
    net.set_role(A, Role::Init);
    net.wait(s(30));
    assert!(!is_calm(&mut net, C));
}

#[test]
fn a_long_lease_that_is_not_renewed_ends_the_calm_well_before_its_end() {
    let mut net = Net::calm(&["r lease 12 timeout 20"]);
    net.cut_off(A);
    net.until(s(12), |net| net.calls(A, Hook::Status) > 0);
    assert_eq!(net.permit_ends("r").since(net.now), s(2));
}

#[test]
fn a_very_short_heartbeat_is_never_calm() {
    assert!(!is_calm(&mut Net::calm(&["r heartbeat_interval 50ms"]), A));
}

#[test]
fn a_secondary_without_a_primary_is_calm_as_well_and_speaks_at_each_heartbeat() {
    let mut net = Net::calm(&["r auto_takeover off"]);
    [C, A].into_iter().for_each(|at| net.set_role(at, Role::Init));
    net.wait(s(30));
    assert!(is_calm(&mut net, B));
    assert_eq!(said(&net, B).len(), 2 * 3);
}

#[test]
fn who_misses_a_node_is_calm_when_its_vote_has_run_out_and_calls_it_now_and_then() {
    let mut net = Net::calm(&["r lease 20"]);
    net.kill(C);
    net.wait(s(15));
    assert_eq!(checks(&net, A), 0);
    net.wait(s(85));
    assert_eq!(net.detail(A, "r").votes.unwrap(), 2);
    net.forget();
    net.wait(s(100));
    let calls = net.count(A, |action| matches!(action, Action::OpenLink(..)));
    assert!(checks(&net, A) > 80 && (1..20).contains(&calls), "{} checks, {calls} calls", checks(&net, A));
}

#[test]
fn no_hook_runs_beside_a_check() {
    let mut net = checking(ms(900));
    net.set_role(A, Role::Secondary);
    assert_eq!(net.until(s(1), |net| net.calls(A, Hook::Stop) == 1), ms(20), "when that has died");
}

#[test]
fn a_check_is_killed_before_the_next_guardian_is_started() {
    let mut net = checking(ms(900));
    net.exits(A, "r", WorkerExit::Signal(9));
    net.until(s(1), |net| net.count(A, |action| matches!(action, Action::StartWorker { .. })) == 1);
    let mut before = net.nodes[A].log.iter().take_while(|action| !matches!(action, Action::StartWorker { .. }));
    assert!(before.any(|action| matches!(action, Action::EndCheck(_))));
}

#[test]
fn a_check_that_does_not_die_holds_a_hook_up_for_a_moment_alone() {
    let mut net = checking(s(100));
    net.nodes[A].host.checks.clear();
    net.set_role(A, Role::Secondary);
    assert_eq!(net.until(s(1), |net| net.calls(A, Hook::Stop) == 1), ms(250));
}

#[test]
fn a_status_that_takes_too_long_is_left_to_the_guardian() {
    let mut net = checking(s(100));
    assert_eq!(net.until(s(4), |net| net.calls(A, Hook::Status) == 1), ms(3_020));
    assert_eq!((checks(&net, A), net.runs(A, "r")), (1, true));
}

#[test]
fn what_is_watched_is_looked_at_now_and_then_and_what_could_not_be_yet_is_asked_for_again() {
    for (enough_for, looks, is_asked) in [(s(10), 6..7, false), (s(0), 60..61, false), (ms(1), 50..60, true)] {
        let file = file(&["r pidfile /run/r.pid"]);
        let mut net = Net::of([&file, &file, &file]);
        net.nodes[A].host.watches = enough_for;
        net.wait(s(15));
        net.forget();
        net.wait(s(60));
        assert!(looks.contains(&checks(&net, A)), "{enough_for:?}: {}", checks(&net, A));
        assert_eq!(net.calls(A, Hook::Status) > 0, is_asked, "{enough_for:?}");
        net.nodes[A].host.running.clear();
        net.tell(A, "r", guardian::Input::Noticed);
        net.until(s(0), |net| net.runs(A, "r"));
    }
}

#[test]
fn a_shortened_permit_reaches_the_guardian_before_the_question_leaves() {
    for span in [None, Some(s(3_600))] {
        let mut net = Net::calm(&["r"]);
        net.control(A, &Request::Pause { resources: vec!["r".into()], by: "root".into(), span });
        net.wait(s(5));
        assert!(net.permit_ends("r") > net.now + s(60));
        net.forget();
        net.control(A, &Request::Resume { resources: vec!["r".into()] });
        net.until(s(1), |net| !said(net, A).is_empty());
        let mut before = net.nodes[A].log.iter().take_while(|action| !matches!(action, Action::SayOnLink(..)));
        let is_short = |brief: &guardian::Brief| brief.permit.unwrap().until <= net.now + s(3);
        assert!(before.any(|action| matches!(action, Action::Brief(_, brief) if is_short(brief))), "{span:?}");
        assert!(net.permit_ends("r") <= net.now + s(3), "{span:?}: and no deadline of before counts");
    }
}

#[test]
fn the_votes_outlast_the_permit_at_every_step_while_a_reload_shortens_the_lease() {
    let mut net = Net::calm(&["r lease 20"]);
    [A, B, C].into_iter().for_each(|at| net.reload(at, &file(&["r"])));
    net.until(s(30), |net| {
        let bound_until = net.now + net.resource(B, "r").peers().bound(net.now).unwrap().left;
        assert!(net.permit_ends("r") + s(1) <= bound_until);
        bound_until < net.now + s(5)
    });
    net.assert_undisturbed();
}
