//! Tests of replaced and removed hosts that return.

use alloc::format;
use alloc::string::{String, ToString};

use crate::hooks::Hook;
use crate::node::{Action, Input};
use crate::testing::net::{A, B, C, Net, X, Y};
use crate::testing::{RESOURCE, ms, s};
use crate::types::Role;
use crate::wire::request::Request;

const OLD: &str = "a1 b2 c3";
const NEW: &str = "a4 b2 c5";

/// A file with these hosts: each a node name and the last digit of its address. The first starts as primary.
fn file(hosts: &str) -> String {
    let lines = hosts.split(' ').map(|host| format!("node {} 10.0.0.{}\n", &host[..1], &host[1..]));
    lines.collect::<String>()
        + &format!("timeout 2\nlease 3\nstop_timeout 1\nfailback on\nresource {RESOURCE} {{ exec /r }}\n")
}

fn start(net: &mut Net, hosts: &[usize], listed: &str) {
    hosts.iter().for_each(|at| net.start(*at, &file(listed)));
    net.wait(s(20));
}

fn reload(net: &mut Net, hosts: &[usize], listed: &str) {
    hosts.iter().for_each(|at| net.reload(*at, &file(listed)));
    net.wait(s(20));
}

fn lose(net: &mut Net, hosts: &[usize]) {
    hosts.iter().for_each(|at| net.kill(*at));
    net.wait(s(20));
    net.clear_logs();
}

fn force(net: &mut Net, at: usize) {
    net.control(at, &Request::SetRole { role: Role::Primary, resources: [RESOURCE.to_string()].into(), force: true });
    net.wait(s(20));
}

fn running() -> Net {
    let mut net = Net::of([]);
    start(&mut net, &[A, B, C], OLD);
    assert!(net.runs(A, RESOURCE));
    net.clear_logs();
    net
}

/// A cluster that has lost a and c, and has new hosts for them.
fn replaced() -> Net {
    let mut net = running();
    lose(&mut net, &[A, C]);
    force(&mut net, B);
    reload(&mut net, &[B], NEW);
    start(&mut net, &[X, Y], NEW);
    net.clear_logs();
    net
}

#[track_caller]
fn assert_dismissed(net: &Net, hosts: &[usize]) {
    for at in [A, B, C, X, Y].into_iter().filter(|at| net.is_up(*at)) {
        let found = (net.daemon(at).dismissal(RESOURCE).is_some(), net.resource(at, RESOURCE).role() == Role::Init);
        assert_eq!(found, (hosts.contains(&at), hosts.contains(&at)), "host {at}: {:?}", net.events(at));
        assert!(!hosts.contains(&at) || !net.runs(at, RESOURCE));
    }
}

/// An old host may run `stop`, because it does not know the state of the resource yet.
#[track_caller]
fn assert_service_stayed(net: &Net) {
    assert_eq!([A, B, C, X, Y].map(|at| net.calls(at, Hook::Start)), [0; 5]);
    assert_eq!([B, X, Y].map(|at| net.calls(at, Hook::Stop)), [0; 3]);
}

#[test]
fn replaced_hosts_start_nothing_also_after_a_reboot_out_of_reach() {
    let mut net = replaced();
    start(&mut net, &[A, C], OLD);
    assert_dismissed(&net, &[A, C]);
    assert_service_stayed(&net);
    lose(&mut net, &[A, B, C]);
    start(&mut net, &[A, C], OLD);
    net.set_role(A, Role::Primary);
    net.wait(s(20));
    assert_dismissed(&net, &[A, C]);
    assert_eq!(net.calls(A, Hook::Start), 0);
}

#[test]
fn first_election_waits_for_the_notice_of_a_distant_node() {
    let mut net = replaced();
    net.nodes[B].reply_delay = ms(500);
    start(&mut net, &[C, A], OLD);
    assert_dismissed(&net, &[A, C]);
    assert_eq!(net.calls(A, Hook::Start), 0);
}

#[test]
fn dismissed_host_gives_no_vote_to_one_that_has_no_notice() {
    let mut net = replaced();
    start(&mut net, &[C], OLD);
    lose(&mut net, &[B]);
    start(&mut net, &[A], OLD);
    assert_dismissed(&net, &[C]);
    assert_eq!(net.calls(A, Hook::Start), 0);
}

#[test]
fn old_primary_on_pinned_votes_stops_when_a_rebooted_survivor_answers() {
    let mut net = replaced();
    lose(&mut net, &[B, X, Y]);
    start(&mut net, &[A, C], OLD);
    net.control(A, &Request::Pause { resources: [RESOURCE.to_string()].into(), by: "root".into(), span: None });
    net.wait(s(5));
    lose(&mut net, &[C]);
    assert!(net.runs(A, RESOURCE) && net.resource(A, RESOURCE).is_lease_pinned());
    start(&mut net, &[B], NEW);
    assert_dismissed(&net, &[A]);
}

#[test]
fn forced_node_dismisses_before_the_new_hosts_exist_and_after_an_edit_without_a_daemon() {
    for listed in [NEW, "b2"] {
        let mut net = running();
        lose(&mut net, &[A, B, C]);
        start(&mut net, &[B], listed);
        force(&mut net, B);
        start(&mut net, &[A, C], OLD);
        assert_dismissed(&net, &[A, C]);
        assert!(net.runs(B, RESOURCE));
    }
}

#[test]
fn removed_hosts_do_not_form_a_quorum_of_their_old_file() {
    let mut net = running();
    (net.nodes[X].name, net.nodes[Y].name) = (Some("x"), Some("y"));
    start(&mut net, &[X], "a1 b2 c3 x4");
    assert_dismissed(&net, &[]);
    reload(&mut net, &[A, B, C], "a1 b2 c3 x4");
    start(&mut net, &[Y], "a1 b2 c3 x4 y5");
    reload(&mut net, &[A, B, C, X], "a1 b2 c3 x4 y5");
    lose(&mut net, &[A, C]);
    reload(&mut net, &[B, X, Y], "b2 c3 x4 y5");
    reload(&mut net, &[B, X, Y], "b2 x4 y5");
    net.clear_logs();
    start(&mut net, &[A, C], OLD);
    assert_dismissed(&net, &[A, C]);
    assert_service_stayed(&net);
}

#[test]
fn running_host_learns_of_its_removal_and_returns_when_it_is_listed_again() {
    let mut net = running();
    reload(&mut net, &[A, B], "a1 b2");
    assert_dismissed(&net, &[C]);
    reload(&mut net, &[A, B], OLD);
    assert_dismissed(&net, &[]);
    net.assert_undisturbed();
    lose(&mut net, &[A]);
    assert!(net.runs(B, RESOURCE));
}

#[test]
fn mistake_in_one_file_dismisses_nobody() {
    for (at, listed) in [(A, "a1 b2 c5"), (B, "a4 b2 c3"), (B, NEW), (B, "b2"), (B, "b2 c3"), (C, "a1 b2 c5")] {
        let mut net = running();
        lose(&mut net, &[A, B, C]);
        [A, B, C].into_iter().for_each(|host| net.start(host, &file(if host == at { listed } else { OLD })));
        net.wait(s(30));
        assert_dismissed(&net, &[]);
        assert!(net.runs(A, RESOURCE), "{listed} on {at}");
    }
}

#[test]
fn old_quorum_cannot_dismiss_a_new_host() {
    let mut net = running();
    lose(&mut net, &[B]);
    net.nodes[X].name = Some("b");
    start(&mut net, &[X], "a1 b4 c3");
    assert_dismissed(&net, &[]);
}

#[test]
fn node_that_has_missed_the_return_of_the_primary_cannot_dismiss_it() {
    let mut net = running();
    lose(&mut net, &[A]);
    reload(&mut net, &[B, C], "a4 b2 c3");
    start(&mut net, &[A], OLD);
    assert_dismissed(&net, &[A]);
    lose(&mut net, &[C]);
    reload(&mut net, &[B], OLD);
    assert!(net.runs(A, RESOURCE));
    net.clear_logs();
    start(&mut net, &[C], "a4 b2 c3");
    // After a restart of the daemon, the notice arrives before the answer that refutes it.
    net.nodes[B].reply_delay = ms(100);
    net.kill(A);
    start(&mut net, &[A], OLD);
    assert_dismissed(&net, &[]);
    net.assert_undisturbed();
}

#[test]
fn forcing_takes_the_old_hosts_back_when_the_cluster_is_gone() {
    let mut net = replaced();
    start(&mut net, &[A, C], OLD);
    lose(&mut net, &[B, X, Y]);
    force(&mut net, A);
    net.set_role(C, Role::Witness);
    net.wait(s(20));
    assert_dismissed(&net, &[]);
    assert!(net.runs(A, RESOURCE) && !net.resource(A, RESOURCE).runs_by_force());
}

#[test]
fn failed_write_of_the_record_is_repeated() {
    let mut net = running();
    net.give(A, Input::HostsSaved(Err("the disk is full".into())));
    net.wait(s(20));
    assert_eq!(net.count(A, |action| matches!(action, Action::SaveHosts(_))), 1);
}
