//! Tests that a reload changes the handshakes, polls, complaints and signatures of protocol 0.

use std::net::TcpListener;

use rustix::process::Signal;

use crate::reload::Scope::{Resource, ResourceOnNode, Top};
use crate::reload::parameters::{FAST, ReloadCase, SLOW, case, run_cases};
use crate::reload::{config_text, reload_ok};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{
    self, Key, LegacyNode, Received, SECONDARY, STOPPED, Session, Value, complain, decode, get,
};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

/// The cases for parameters of connections to other nodes.
fn connection_cases() -> Vec<ReloadCase> {
    vec![
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            let [b, c] = ["b", "c"].map(|node| LegacyNode::listen(lab.ip(node), SECONDARY, STOPPED, 1, None));
            lab.role("a", "primary");
            wait_for("a is connected to b", || !b.received_matching(Received::is_heartbeat).is_empty());
            reload();
            wait_for("a is connected to c", || !c.received_matching(Received::is_heartbeat).is_empty());
            lab.wait_call("a", "disconnect res", 1);
            let remotes = [(lab.address("c"), Some("connected".to_owned()))];
            wait_for("status shows c alone", || lab.res("a").remotes == remotes);
            assert_eq!(lab.running("a"), 1);
        }),
        case("remote", "remote @b", "remote @c", "", |lab, reload| {
            lab.role("a", "secondary");
            let mut session = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, None).unwrap();
            assert!(session.heartbeat(peer::RUN).is_some());
            reload();
            assert!(session.wait_closed_by_peer(), "who is no remote any more is not served");
            assert!(Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, None).is_err());
            assert!(Session::open(lab.ip("c"), lab.listen_address("a"), "res", 0, None).is_ok());
        }),
        case("remote", "remote none", "remote @b", "", |lab, reload| {
            // No remote was configured before, so the silence is counted from the reload.
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            let calls = lab.count("a", "status res");
            lab.wait_call("a", "status res", calls + 5);
            let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, None);
            reload();
            wait_for("a is connected to b", || b.received_matching(Received::is_heartbeat).len() > 5);
        }),
        case("priority", "priority 10", "priority 20", "remote @b", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            let refusal = || {
                let refused = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 500, None);
                get(&decode(&refused.err().unwrap()), "priority").cloned()
            };
            assert_eq!(refusal(), Some(Value::I32(10)));
            reload();
            assert_eq!(refusal(), Some(Value::I32(20)));
        }),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| {
            let silent = TcpListener::bind(lab.listen_address("b")).unwrap();
            lab.role("a", "primary");
            let held = silent.accept().unwrap();
            reload();
            wait_for("a waits no longer than that", || lab.log_text("a").contains("no answer within 1s"));
            drop(held);
        }),
        case("timeout", "timeout 600", "timeout 1", "remote @b", |lab, reload| {
            let silent = TcpListener::bind(lab.listen_address("b")).unwrap();
            lab.role("a", "watchdog");
            let held = silent.accept().unwrap();
            reload();
            wait_for("a waits no longer than that", || lab.log_text("a").contains("no answer within 1s"));
            drop(held);
        }),
    ]
}

/// The cases for parameters of polls and complaints.
fn complaint_cases() -> Vec<ReloadCase> {
    vec![
        case("heartbeat_interval", SLOW, FAST, "remote @b", |lab, reload| {
            let b = LegacyNode::listen(lab.ip("b"), peer::PRIMARY, peer::RUN, 1, None);
            lab.role("a", "watchdog");
            wait_for("the first poll", || b.received_matching(Received::is_poll).len() == 1);
            reload();
            wait_for("more polls", || b.received_matching(Received::is_poll).len() > 15);
        }),
        case("complaint_count", "complaint_count 1000", "complaint_count 2", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            (0..5).for_each(|_| complain(lab.ip("w"), lab.listen_address("a"), "res", None));
            wait_for("five are heard", || lab.res("a").complaints == 5);
            assert_eq!(lab.res("a").role, "secondary");
            reload();
            complain_until(lab, "role res secondary primary");
        }),
        case("complaint_count", "complaint_count 1000", "complaint_count 2", "remote @b", |lab, reload| {
            lab.role("a", "primary");
            lab.wait_status("a", "primary", "run");
            reload();
            wait_for("a gives up, heard by nobody", || lab.res("a").role == "secondary");
            lab.wait_stopped("a");
        }),
        case("complaint_interval", "complaint_interval 600", "complaint_interval 1", "friends @w", |lab, reload| {
            lab.role("a", "secondary");
            (0..3).for_each(|_| complain(lab.ip("w"), lab.listen_address("a"), "res", None));
            wait_for("three are heard", || lab.res("a").complaints == 3);
            reload();
            wait_for("they are forgotten", || lab.res("a").complaints == 0);
        }),
    ]
}

/// Complains repeatedly until an event has occurred on node a, because a complaint may be lost on a busy machine.
fn complain_until(lab: &Lab, call: &str) {
    wait_for(&format!("`{call}` on a"), || {
        complain(lab.ip("w"), lab.listen_address("a"), "res", None);
        lab.count("a", call) > 0
    });
}

#[test]
fn parameters_of_connections_take_effect_and_restart_no_worker() {
    run_cases(&Plan::new(&["a"]).legacy(), &connection_cases());
}

#[test]
fn parameters_of_complaints_take_effect_and_restart_no_worker() {
    run_cases(&Plan::new(&["a"]).legacy(), &complaint_cases());
}

#[test]
fn key_can_be_set_changed_and_removed_without_losing_a_connection() {
    let lab = Plan::new(&["a", "b"]).legacy().loopback();
    // The test sends no heartbeat while it reloads.
    let remote = (ResourceOnNode, "remote @b\nheartbeat_interval 30");
    lab.write_config(&config_text(&lab, &[remote]));
    lab.start("a");
    lab.role("a", "secondary");
    let open = |key: Option<&Key>| {
        Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, key).map_err(|error| decode(&error))
    };
    let [first, second] = ["a first secret", "a second secret"].map(|secret| Key::new("SHA256", secret));
    let other = Key::new("MD5", "a second secret");
    let keys = [None, Some(&first), Some(&second), Some(&other), None];
    let line = |key: &Key| format!("key {{ algorithm {} secret \"{}\" }}", key.algorithm, key.secret);
    let mut session = open(None).unwrap();
    for (at, step) in keys.windows(2).enumerate() {
        let &[old, new] = step else { unreachable!() };
        let place = if at % 2 == 0 { Resource } else { Top };
        lab.write_config(&config_text(&lab, &[remote, (place, &new.map_or(String::new(), line))]));
        reload_ok(&lab, "a");
        assert!(session.heartbeat(peer::RUN).is_some(), "a connection that was proved stays: {old:?} -> {new:?}");
        if new.is_some() {
            assert!(open(old).is_err(), "{old:?} -> {new:?}");
        }
        session = open(new).unwrap();
    }
}

#[test]
fn messages_are_signed_with_the_key_in_effect() {
    let lab = Plan::new(&["a", "b"]).legacy().loopback();
    let key = Key::new("SHA256", "a secret of some length");
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, Some(key));
    let remote = (ResourceOnNode, "remote @b");
    lab.write_config(&config_text(&lab, &[remote]));
    lab.start("a");
    lab.role("a", "watchdog");
    let signed = |is: bool| {
        let polls = b.received_matching(Received::is_poll).len();
        wait_for(&format!("polls that are signed: {is}"), || {
            b.received_matching(Received::is_poll).iter().skip(polls).any(|poll| poll.signed == is)
        });
    };
    signed(false);
    lab.write_config(&config_text(
        &lab,
        &[remote, (Top, "key { algorithm SHA256 secret \"a secret of some length\" }")],
    ));
    reload_ok(&lab, "a");
    signed(true);
    lab.write_config(&config_text(&lab, &[remote]));
    reload_ok(&lab, "a");
    signed(false);
}

#[test]
fn stuck_worker_gets_the_new_settings_despite_a_flood_of_polls() {
    let lab = Plan::new(&["a", "w"]).legacy().loopback();
    let lines = |count: &'static str| [(ResourceOnNode, "friends @w"), (ResourceOnNode, count)];
    lab.write_config(&config_text(&lab, &lines("attempts 1000")));
    lab.before_hook("a", "start", "exit 1");
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_call("a", "start res", 3);
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    process::signal(worker, Signal::STOP);
    // Send more polls than the daemon and the kernel could queue for the worker.
    for _ in 0..800 {
        assert!(peer::poll(lab.ip("w"), lab.listen_address("a"), "res", None).is_some());
    }
    lab.write_config(&config_text(&lab, &lines("attempts 2")));
    reload_ok(&lab, "a");
    process::signal(worker, Signal::CONT);
    wait_for("a gives up", || lab.res("a").role == "secondary");
    let log = lab.log_text("a");
    assert!(log.contains("giving up the primary role: the resource does not run after"), "by its new settings: {log}");
}
