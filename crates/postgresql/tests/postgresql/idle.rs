//! A sound server needs few steps and no pings, and its standby does not query it.

use std::net::TcpStream;

use hastmon_part::Part as _;
use hastmon_replica::{CopyState, Goal, Rebuild};

use super::node::{LIMIT, Node, until};
use super::pair;

#[test]
fn copies_are_idle_despite_commits_until_a_slot_or_the_loss_of_a_standby() {
    let ((mut a, mut b), mut c) = (pair(), Node::empty("c"));
    c.follow(&mut a, Rebuild::IfNeeded);
    a.wait_for(&[b.member(), c.member()]);
    until(&mut [&mut a], |a| a.was_idle && a.report.has_no_slots);
    until(&mut [&mut b], |b| b.was_idle);
    if nix::unistd::geteuid().is_root() {
        assert!(!a.part.watch(true).check_interval.is_zero() && !b.part.watch(false).check_interval.is_zero());
    }
    // The end of a server check also calls for a step, so not every commit finds the copies idle.
    let stays_idle = (0..20).any(|_| {
        until(&mut [&mut a], |a| a.was_idle);
        until(&mut [&mut b], |b| b.was_idle);
        a.sql("INSERT INTO t VALUES (2)");
        a.is_idle() && b.is_idle()
    });
    assert!(stays_idle);

    a.sql("SELECT pg_create_physical_replication_slot('hastmon_of_a_user')");
    until(&mut [&mut a], |a| a.was_idle && !a.report.has_no_slots);

    c.reach(Goal::Stop, CopyState::Down);
    until(&mut [&mut a], |a| a.report.leader.as_ref().is_some_and(|leader| leader.followers.len() == 1));
    assert!(!a.is_idle() && !c.is_idle());
}

#[test]
fn asynchronous_primary_takes_a_step_after_each_commit() {
    let (mut a, mut b) = pair();
    let mut c = Node::empty("c");
    c.follow(&mut a, Rebuild::IfNeeded);
    a.is_synchronous = false;
    a.restart_helper();
    until(&mut [&mut a, &mut b], |a| a.was_idle);
    a.sql("INSERT INTO t VALUES (2)");
    assert!(!a.is_idle());
}

#[test]
fn postmaster_that_waits_for_connections_but_can_get_none_has_failed() {
    let [mut a, mut b] = ["a", "b"].map(Node::with_database);
    for node in [&mut a, &mut b] {
        node.lead_alone();
        until(&mut [node], |node| node.report.audit.scheme != 0 && !node.report.audit.is_pending);
    }
    a.shell("prlimit --pid $(head -n 1 \"$PGDATA/postmaster.pid\") --nofile=3");
    let _client = TcpStream::connect(("127.0.0.1", a.port)).unwrap();
    b.shell("rm \"$PGHOST/.s.PGSQL.$PGPORT\"");
    let hangs = |node: &Node| node.report.state == CopyState::Failed && super::detail(node).contains("hangs");
    until(&mut [&mut a, &mut b], hangs);
    until(&mut [&mut b], hangs);
    [a, b].iter().for_each(|node| node.part.kill(LIMIT).unwrap());
}

/// A sound server that logs its connections.
fn logging_server() -> Node {
    let mut a = Node::with_database("a");
    a.configure("log_connections = on");
    a.lead_alone();
    until(&mut [&mut a], |a| a.report.audit.scheme != 0 && !a.report.audit.is_pending);
    a
}

/// A ping ends before the login.
fn pings(node: &Node) -> usize {
    let log = node.side_file("server.log");
    log.matches("connection received").count().saturating_sub(log.matches("connection authorized").count())
}

#[test]
fn postmaster_is_pinged_while_its_newest_backend_has_not_started() {
    let mut a = logging_server();
    let before = pings(&a);
    // From outside, the backend of a silent client looks like one that waits for a blocked log.
    let _client = TcpStream::connect(("127.0.0.1", a.port)).unwrap();
    until(&mut [&mut a], |a| pings(a) >= before + 5);
}

#[test]
fn postmaster_is_pinged_while_it_wakes_as_often_as_one_whose_accept_fails() {
    let mut a = logging_server();
    let before = pings(&a);
    until(&mut [&mut a], |a| {
        // The postmaster finds no request behind this signal, and sleeps again.
        a.shell("for _ in 1 2 3; do kill -USR1 $(head -n 1 \"$PGDATA/postmaster.pid\"); sleep 0.01; done");
        pings(a) >= before + 5
    });
}
