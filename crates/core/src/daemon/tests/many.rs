//! Tests in which many resources are affected at the same moment. Lease renewals come first, and hooks are throttled.

use alloc::string::String;
use alloc::vec::Vec;

use crate::daemon::{Action, Input};
use crate::event::Event;
use crate::hooks::Hook;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::wire::bundle::Bundle;
use crate::wire::reply::SwitchoverReply;
use crate::wire::request::Request;

const MANY: usize = 100;

/// Returns a cluster with many steady resources, and its configuration text.
fn many() -> (Net, String) {
    calm(MANY)
}

fn calm(count: usize) -> (Net, String) {
    let names: Vec<_> = (0..count).map(|number| alloc::format!("r{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut net = Net::calm(&names);
    net.wait(s(5));
    net.forget();
    (net, file(&names))
}

/// Runs for ten seconds and returns the largest increase of `count` within a tenth of a second.
fn steepest(net: &mut Net, count: impl Fn(&Net) -> usize) -> usize {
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
fn many_resources_hear_of_a_lost_witness_in_turn_and_keep_their_leases() {
    let (mut net, _) = many();
    let have_heard = |net: &Net| net.told(A).iter().filter(|event| matches!(event, Event::Disconnected { .. })).count();
    net.kill(C);
    net.wait(ms(1));
    assert_eq!(net.detail(A, "r99").in_reach, Some(2), "status knows at once");
    assert!(steepest(&mut net, have_heard) <= 11);
    assert_eq!(have_heard(&net), MANY);
    net.assert_undisturbed();
}

#[test]
fn the_next_daemon_renews_all_leases_before_it_calls_a_script() {
    let (mut net, file) = many();
    net.kill(A);
    net.wait(ms(100));
    net.start(A, &file);
    net.wait(s(2));
    assert_eq!((net.nodes[A].host.hooks.len(), net.count(A, |action| matches!(action, Action::Check(..)))), (0, 0));
    assert_eq!(net.detail(B, "r99").runs_on.as_deref(), Some("a"));
    assert!(steepest(&mut net, |net| net.calls(A, Hook::Connect)) <= 11);
    assert_eq!(
        [net.calls(A, Hook::Connect), net.calls(B, Hook::Disconnect), net.calls(C, Hook::Complain)],
        [MANY, 0, 0]
    );
    net.assert_undisturbed();
}

#[test]
fn what_has_died_without_a_daemon_is_started_in_its_turn() {
    let (mut net, file) = many();
    net.kill(A);
    net.nodes[A].host.running.remove("r99");
    net.start(A, &file);
    net.until(s(5), |net| net.runs(A, "r99"));
}

#[test]
fn a_stop_waits_for_no_turn() {
    let (mut net, file) = many();
    net.kill(A);
    net.start(A, &file);
    net.wait(ms(100));
    net.give(A, Input::Stop);
    net.until(ms(500), |net| !net.is_up(A));
    assert_eq!(net.calls(A, Hook::Stop), MANY);
}

#[test]
fn links_that_are_reset_are_back_before_a_script_hears_of_it() {
    let (mut net, _) = many();
    net.reset(A);
    assert!(steepest(&mut net, |net| net.calls(A, Hook::Disconnect)) <= 11);
    assert_eq!(net.calls(A, Hook::Connect), MANY);
    net.assert_undisturbed();
}

#[test]
fn news_of_all_voters_at_once_cost_no_vote_and_are_fetched_in_turn() {
    let (mut net, _) = many();
    [B, C].into_iter().for_each(|at| net.give(at, Input::Room(Err("no space left".into()))));
    let know =
        |net: &Net| (0..MANY).filter(|number| !net.detail(A, &alloc::format!("r{number}")).lacking.is_empty()).count();
    assert!(steepest(&mut net, know) <= 11);
    assert_eq!(know(&net), MANY);
    net.assert_undisturbed();
}

#[test]
fn a_daemon_that_leaves_renews_all_leases_with_one_short_message_to_each_node() {
    let (mut net, _) = many();
    net.wait(ms(7));
    net.forget();
    let asked = net.now;
    net.control(A, &Request::Leave);
    net.until(ms(1), |net| !net.is_up(A));
    let bundle =
        |action: &Action| if let Action::SayOnLink(_, said) = action { Bundle::decode(said).ok() } else { None };
    let said = net.nodes[A].log.iter().filter_map(bundle).map(|bundle| (bundle.again.len(), bundle.items.len()));
    assert_eq!(said.collect::<Vec<_>>(), [(MANY, 0); 2]);
    assert!((0..MANY).all(|number| net.permit_ends(&alloc::format!("r{number}")) == asked + s(3)));
}

#[test]
fn a_death_that_the_guardian_has_seen_without_a_daemon_waits_for_no_turn() {
    let (mut net, file) = many();
    net.kill(A);
    net.nodes[A].host.running.remove("r99");
    net.tell(A, "r99", crate::guardian::Input::Noticed);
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
    let (mut net, file) = calm(1);
    net.kill(A);
    net.start(A, &file);
    assert!(switch_over(&mut net, A, "r0").unwrap().unwrap_err().ends_with("try again in a moment"));
}

#[test]
fn a_switchover_right_after_a_restart_takes_place() {
    for (restarted, asked, down) in [(A, A, 100), (A, B, 100), (B, A, 4000), (B, B, 100), (B, B, 4000)] {
        let (mut net, file) = calm(40);
        net.kill(restarted);
        net.wait(ms(down));
        net.start(restarted, &file);
        net.wait(ms(1));

        let outcome = switch_over(&mut net, asked, "r39");
        assert_eq!(outcome, Some(Ok(())), "{restarted} was down for {down} ms, {asked} is asked");
    }
}

#[test]
fn standbys_that_rest_speak_at_the_same_heartbeats() {
    let (mut net, _) = many();
    net.wait(s(12));
    let said = net.count(B, |action| matches!(action, Action::SayOnLink(..)));
    assert_eq!(said, 4 * 8 * 2, "at every third heartbeat, for each group and node");
}
