//! Tests in which many resources are affected at the same moment. Lease renewals come first, and hooks are throttled.

use alloc::string::String;
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::node::{Action, Input};
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::wire::bundle::Bundle;
use crate::wire::reply::SwitchoverReply;
use crate::wire::request::Request;

const MANY: usize = 100;

/// Returns a cluster with many steady resources, and its configuration text.
fn many() -> (Net, String) {
    steady_cluster(MANY)
}

fn steady_cluster(count: usize) -> (Net, String) {
    let names: Vec<_> = (0..count).map(|number| alloc::format!("r{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut net = Net::steady(&names);
    net.wait(s(5));
    net.clear_logs();
    (net, file(&names))
}

/// Runs for ten seconds and returns the largest increase of `count` within a tenth of a second.
fn max_increase(net: &mut Net, count: impl Fn(&Net) -> usize) -> usize {
    let mut last = 0;
    (0..100)
        .map(|_| {
            net.wait(ms(100));
            count(net) - core::mem::replace(&mut last, count(net))
        })
        .max()
        .unwrap()
}

#[test]
fn loss_of_the_witness_is_processed_gradually_and_leases_are_kept() {
    let (mut net, _) = many();
    let disconnects =
        |net: &Net| net.events(A).iter().filter(|event| matches!(event, Event::Disconnected { .. })).count();
    net.kill(C);
    net.wait(ms(1));
    assert_eq!(net.detail(A, "r99").reachable, Some(2), "status knows at once");
    assert!(max_increase(&mut net, disconnects) <= 11);
    assert_eq!(disconnects(&net), MANY);
    net.assert_undisturbed();
}

#[test]
fn next_daemon_renews_all_leases_before_it_runs_a_hook() {
    let (mut net, file) = many();
    net.kill(A);
    net.wait(ms(100));
    net.start(A, &file);
    net.wait(s(2));
    assert_eq!((net.nodes[A].host.hooks.len(), net.count(A, |action| matches!(action, Action::RunStatus(..)))), (0, 0));
    assert_eq!(net.detail(B, "r99").runs_on.as_deref(), Some("a"));
    assert!(max_increase(&mut net, |net| net.calls(A, Hook::Connect)) <= 11);
    assert_eq!(
        [net.calls(A, Hook::Connect), net.calls(B, Hook::Disconnect), net.calls(C, Hook::Complain)],
        [MANY, 0, 0]
    );
    net.assert_undisturbed();
}

#[test]
fn resource_that_died_without_a_daemon_is_restarted_after_the_delay() {
    let (mut net, file) = many();
    net.kill(A);
    net.nodes[A].host.running.remove("r99");
    net.start(A, &file);
    net.until(s(5), |net| net.runs(A, "r99"));
}

#[test]
fn stop_is_never_throttled() {
    let (mut net, file) = many();
    net.kill(A);
    net.start(A, &file);
    net.wait(ms(100));
    net.give(A, Input::Stop);
    net.until(ms(500), |net| !net.is_up(A));
    assert_eq!(net.calls(A, Hook::Stop), MANY);
}

#[test]
fn reset_links_are_restored_before_the_hooks_run() {
    let (mut net, _) = many();
    net.reset(A);
    assert!(max_increase(&mut net, |net| net.calls(A, Hook::Disconnect)) <= 11);
    assert_eq!(net.calls(A, Hook::Connect), MANY);
    net.assert_undisturbed();
}

#[test]
fn change_on_all_voters_at_once_loses_no_vote_and_is_fetched_gradually() {
    let (mut net, _) = many();
    [B, C].into_iter().for_each(|at| net.give(at, Input::StateDirWritable(Err("no space left".into()))));
    let know = |net: &Net| {
        (0..MANY).filter(|number| !net.detail(A, &alloc::format!("r{number}")).node_problems.is_empty()).count()
    };
    assert!(max_increase(&mut net, know) <= 11);
    assert_eq!(know(&net), MANY);
    net.assert_undisturbed();
}

#[test]
fn leaving_daemon_renews_all_leases_with_one_short_message_per_peer() {
    let (mut net, _) = many();
    net.wait(ms(7));
    net.clear_logs();
    let asked = net.now;
    net.control(A, &Request::Leave);
    net.until(ms(1), |net| !net.is_up(A));
    let bundle =
        |action: &Action| if let Action::SendOnLink(_, sent) = action { Bundle::decode(sent).ok() } else { None };
    let sent = net.nodes[A].log.iter().filter_map(bundle).map(|bundle| (bundle.repeated.len(), bundle.items.len()));
    assert_eq!(sent.collect::<Vec<_>>(), [(MANY, 0); 2]);
    assert!((0..MANY).all(|number| net.permit_ends(&alloc::format!("r{number}")) == asked + s(3)));
}

#[test]
fn exit_seen_by_the_worker_without_a_daemon_is_handled_at_once() {
    let (mut net, file) = many();
    net.kill(A);
    net.nodes[A].host.running.remove("r99");
    net.send_to_worker(A, "r99", crate::worker::Input::ChangeDetected);
    net.start(A, &file);
    net.until(ms(500), |net| net.runs(A, "r99"));
}

fn switch_over(net: &mut Net, at: usize, resource: &str) -> Option<Result<(), String>> {
    net.control(at, &Request::Switchover { resource: resource.into(), to: Some("b".into()) });
    net.wait(s(2));
    let reply = |action: &Action| {
        if let Action::Reply { message, .. } = action { SwitchoverReply::decode(message).ok() } else { None }
    };
    net.nodes[at].log.iter().find_map(reply).map(|reply| reply.outcome)
}

#[test]
fn a_switchover_before_the_first_answers_says_to_try_again() {
    let (mut net, file) = steady_cluster(1);
    net.kill(A);
    net.start(A, &file);
    assert!(switch_over(&mut net, A, "r0").unwrap().unwrap_err().ends_with("try again in a moment"));
}

#[test]
fn switchover_right_after_a_restart_succeeds() {
    for (restarted, asked, down) in [(A, A, 100), (A, B, 100), (B, A, 4000), (B, B, 100), (B, B, 4000)] {
        let (mut net, file) = steady_cluster(40);
        net.kill(restarted);
        net.wait(ms(down));
        net.start(restarted, &file);
        net.wait(ms(1));

        let outcome = switch_over(&mut net, asked, "r39");
        assert_eq!(outcome, Some(Ok(())), "{restarted} was down for {down} ms, {asked} is asked");
    }
}

#[test]
fn idle_standbys_send_on_the_same_heartbeats() {
    let (mut net, _) = many();
    net.wait(s(12));
    let sent = net.count(B, |action| matches!(action, Action::SendOnLink(..)));
    assert_eq!(sent, 4 * 8 * 2, "at every third heartbeat, for each group and node");
}
