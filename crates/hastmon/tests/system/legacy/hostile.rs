//! Tests of a daemon whose peers misuse protocol 0: with unfinished handshakes, floods of complaints, stalled heartbeats
//! and wrong signatures.

use rustix::process::Signal;

use crate::hostile::secrets::{NEW_SECRET, SECRET, assert_hidden, key_line, send_legacy_requests, visible_output};
use crate::hostile::{assert_undisturbed, history, log_lines, wait_line};
use hastmon_harness::peer::{
    self, Key, PRIMARY, RUN, SECONDARY, STOPPED, Session, Value, Wire, decode, encode, fields, get,
};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

#[test]
fn unfinished_handshakes_harm_neither_the_session_nor_other_remotes() {
    // The session outlasts the test, even if its heartbeats are late.
    let lab = Plan::new(&["a", "b", "c"]).set("heartbeat_interval", "60").legacy().loopback();
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    let (b, c, a) = (lab.ip("b"), lab.ip("c"), lab.listen_address("a"));
    let mut session = Session::open(b, a, "res", 0, None).unwrap();
    assert!(session.heartbeat(RUN).is_some());
    let greeting = encode(&fields([("resource", Value::Text("res".into())), ("priority", Value::I32(0))]));
    let mut unfinished: Vec<Wire> = (0..9).map(|_| Wire::connect(b, a).unwrap()).collect();
    let answers: Vec<Vec<u8>> = unfinished
        .iter_mut()
        .map(|wire| {
            wire.send(&greeting);
            wire.receive().expect("an answer")
        })
        .collect();
    let (newest, others) = answers.split_last().unwrap();
    assert!(others.iter().all(|answer| get(&decode(answer), "token").is_some()));
    assert!(get(&decode(newest), "errmsg").is_some(), "the ninth is sent away");
    assert!(session.heartbeat(RUN).is_some(), "the session of the same address goes on");
    // An unfinished handshake is closed after `timeout`.
    for wire in unfinished.iter_mut().take(8) {
        assert_eq!(wire.receive(), None);
        assert!(session.heartbeat(RUN).is_some());
    }
    assert_eq!(log_lines(&lab, "a", "connection to").len(), 0, "the session was never lost");
    assert!(Session::open(c, a, "res", 0, None).unwrap().heartbeat(STOPPED).is_some());
}

#[test]
fn stuck_worker_receives_its_stop_request_despite_a_flood_of_complaints() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.start("a");
    lab.start("b");
    lab.role("b", "secondary");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    wait_for("a and b are connected", || ["a", "b"].iter().all(|node| lab.res(node).is_connected()));
    let worker = lab.worker("b", "hastmon: res (secondary)").unwrap();
    process::signal(worker, Signal::STOP);
    for _ in 0..300 {
        peer::complain(lab.ip("w"), lab.listen_address("b"), "res", None);
    }
    assert_eq!(lab.res("b").role, "secondary", "the primary is connected, as far as b knows");
    lab.role("b", "init");
    wait_for("b has the new role", || lab.res("b").role == "init");
    process::signal(worker, Signal::CONT);
    wait_for("the worker has ended", || !process::alive(worker));
    lab.wait_call("b", "role res secondary init", 1);
    assert_eq!(log_lines(&lab, "b", "would miss messages").len(), 0, "there was a place for it");
    assert!(log_lines(&lab, "b", "complaint").len() < 60, "and the log is no longer for it");
}

#[test]
fn primary_that_stalls_in_the_middle_of_a_heartbeat_times_out() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let mut session = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(session.heartbeat(RUN).is_some());
    session.send_part(RUN, 20);
    assert!(session.wait_closed_by_peer());
    wait_line(&lab, "b", "lost: no heartbeat for 2s");
    assert_eq!(log_lines(&lab, "b", "taking over"), Vec::<String>::new());
    assert_eq!(peer::poll(lab.ip("x"), lab.listen_address("b"), "res", None), None, "an unknown client");
}

#[test]
fn setting_a_role_over_the_network_needs_a_signature_and_refusals_are_logged() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource(&key_line(SECRET)).legacy().loopback();
    lab.run_standard();
    let before = history(&lab);
    let (b, w, a) = (lab.ip("b"), lab.ip("w"), lab.listen_address("a"));
    let right = Key::new("SHA256", SECRET);
    let others = [Key::new("SHA256", &SECRET[..13]), Key::new("SHA256", ""), Key::new("MD5", SECRET)];
    for key in others.iter().map(Some).chain([None]) {
        for from in [b, w] {
            let answer = decode(&peer::set_role(from, a, SECONDARY, key).expect("an answer"));
            assert_eq!(get(&answer, "error0"), Some(&Value::I16(5)), "{from} with {key:?}");
        }
    }
    assert_eq!(peer::set_role(lab.ip("x"), a, SECONDARY, Some(&right)), None, "an unknown client with the right key");
    let refusal = |from: std::net::Ipv4Addr| {
        format!("refused {from}: set role secondary for res: not signed with a configured key")
    };
    wait_for("the refusal of each peer is logged once, and counted from there", || {
        [b, w].iter().all(|from| log_lines(&lab, "a", &refusal(*from)).len() == 1)
    });
    wait_line(&lab, "a", &format!("refused {}: not listed in `friends` or `remote`", lab.ip("x")));
    assert_undisturbed(&lab, &before);
    assert!(peer::set_role(w, a, PRIMARY, Some(&right)).is_some_and(|answer| get(&decode(&answer), "role0").is_some()));
}

#[test]
fn secret_appears_in_no_log_when_signatures_are_wrong() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource(&key_line(SECRET)).legacy().loopback();
    lab.nodes().for_each(|node| lab.spawn_with(node, &["-d", "-d"]));
    wait_for("all answer", || lab.nodes().all(|node| lab.res(node).role == "init"));
    lab.standard_roles();
    lab.wait_status("w", "watchdog", "run");
    send_legacy_requests(&lab);
    // Give b a different secret than its peers, so that signatures fail on both sides.
    lab.write_config(&lab.standard_config().replace(SECRET, NEW_SECRET));
    assert_eq!(lab.ctl("b", &["reload"]).code, 0);
    process::signal(lab.res("b").worker.unwrap(), Signal::KILL);
    wait_line(&lab, "a", "Wrong signature");
    wait_line(&lab, "b", "Wrong signature");
    visible_output(&lab).iter().for_each(|(what, bytes)| assert_hidden(what, bytes));
}
