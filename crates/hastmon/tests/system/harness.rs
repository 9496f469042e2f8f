//! Tests of the test support itself, on which all other system tests rely.

use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4, UdpSocket};
use std::process::Command;
use std::time::Duration;

use hastmon_harness::command::run;
use hastmon_harness::events::{overlaps, parse};
use hastmon_harness::peer::{self, Key, LegacyNode, PORT, RUN, SECONDARY, STOPPED, Session, decode, encode};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::recorded;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, now_ns, wait_for};

const RECORDINGS: [&str; 5] = ["nokey.json", "key-MD5.json", "key-SHA1.json", "key-SHA256.json", "key-RIPEMD160.json"];

/// Runs a node's exec script as a daemon would, and returns its exit code.
fn call(lab: &hastmon_harness::lab::Lab, node: &str, arguments: &[&str]) -> i32 {
    let mark = lab.node_dir(node);
    run(Command::new(lab.script(node)).args(arguments).env(process::MARK, mark)).code
}

#[test]
fn mock_resource_starts_stops_and_dies() {
    let lab = Plan::new(&["a", "b"]).loopback();
    assert_eq!(call(&lab, "a", &["status", "res"]), 1);
    assert_eq!(call(&lab, "a", &["start", "res"]), 0);
    assert_eq!(call(&lab, "a", &["start", "res"]), 0);
    assert_eq!(call(&lab, "a", &["status", "res"]), 0);
    assert_eq!((lab.running("a"), lab.running("b")), (1, 0));
    lab.kill_service("a", "res");
    assert_eq!((lab.running("a"), call(&lab, "a", &["status", "res"])), (0, 1));
    assert_eq!(call(&lab, "a", &["start", "res"]), 0);
    assert_eq!(call(&lab, "a", &["stop", "res"]), 0);
    assert_eq!(call(&lab, "a", &["role", "res", "init", "primary"]), 0);
    let expected = [
        "status res",
        "start res",
        "up res",
        "start res",
        "status res",
        "died res",
        "status res",
        "start res",
        "up res",
        "stop res",
        "down res",
        "role res init primary",
    ];
    assert_eq!(lab.calls("a"), expected);
}

#[test]
fn service_that_dies_with_its_start_is_recorded_as_down_by_stop() {
    let lab = Plan::new(&["a", "b"]).loopback();
    assert_eq!(call(&lab, "a", &["start", "res"]), 0);
    process::kill_all(|| lab.all_processes("a"));
    assert_eq!(call(&lab, "a", &["stop", "res"]), 0);
    assert_eq!(call(&lab, "b", &["start", "res"]), 0);
    lab.assert_no_overlap();
}

#[test]
fn shell_text_before_a_hook_runs_and_can_be_removed() {
    let lab = Plan::new(&["a"]).loopback();
    lab.before_hook("a", "status", "echo $event $name; exit 7");
    assert_eq!(call(&lab, "a", &["status", "res"]), 7);
    lab.clear_before("a", "status");
    assert_eq!(call(&lab, "a", &["status", "res"]), 1);
}

#[test]
fn dropped_lab_leaves_nothing_behind() {
    let lab = Plan::new(&["a", "b"]).loopback();
    assert_eq!(call(&lab, "a", &["start", "res"]), 0);
    let (dir, mark) = (lab.dir().to_owned(), lab.dir().display().to_string());
    // The kernel shows no environment for a process that is in the middle of exec.
    wait_for("the service is seen", || process::marked(&mark).len() == 1);
    drop(lab);
    assert!(process::marked(&mark).is_empty());
    assert!(!dir.exists());
}

#[test]
fn labs_have_separate_networks() {
    let labs = [Plan::new(&["a"]).loopback(), Plan::new(&["a"]).loopback()];
    assert_ne!(labs[0].ip("a"), labs[1].ip("a"));
}

#[test]
#[should_panic(expected = "two at once: res ran on a and b")]
fn overlap_fails_the_test() {
    let lab = Plan::new(&["a", "b"]).loopback();
    call(&lab, "a", &["start", "res"]);
    call(&lab, "b", &["start", "res"]);
}

#[test]
fn resource_on_a_powered_off_node_is_not_an_overlap() {
    let lab = Plan::new(&["a", "b"]).loopback();
    call(&lab, "a", &["start", "res"]);
    lab.power_off("a");
    assert_eq!(lab.running("a"), 0);
    call(&lab, "b", &["start", "res"]);
    lab.assert_no_overlap();
}

#[test]
fn overlaps_are_found_with_their_duration() {
    let log = "1000000000 a up res pid=1\n\
               1500000000 b up other pid=1\n\
               2000000000 b up res pid=1\n\
               4500000000 a down res pid=1\n\
               5000000000 a up res pid=1\n\
               6000000000 b frozen pid=1\n\
               7000000000 c up res pid=1\n\
               8000000000 c up res pi";
    let found: Vec<String> = overlaps(&parse(log)).iter().map(ToString::to_string).collect();
    let expected = [
        "res ran on a and b at 2.00 s, for 2.50 s",
        "res ran on a and b at 5.00 s, for 1.00 s",
        "res ran on a and c at 7.00 s, until the end of the test",
    ];
    assert_eq!(found, expected);
}

#[test]
fn test_codec_round_trips_every_recorded_message() {
    let mut count = 0;
    for name in RECORDINGS {
        let recording = recorded::load(name);
        let connections = recording["network"].as_array().unwrap().iter();
        let all = connections.flat_map(|one| ["from_client", "from_server"].map(|side| one[side].as_array().unwrap()));
        for message in all.flatten() {
            let bytes = recorded::bytes(message);
            let fields = decode(&bytes);
            assert_eq!(fields.len(), message["fields"].as_array().unwrap().len());
            let again = encode(&fields);
            assert_eq!(again.len(), bytes.len());
            assert_eq!(decode(&again), fields);
            count += 1;
        }
    }
    assert!(count > 100, "{count} messages");
}

#[test]
fn test_key_verifies_every_recorded_signature() {
    let mut count = 0;
    for name in RECORDINGS {
        let recording = recorded::load(name);
        let Some((algorithm, secret)) = recording["key"].as_str().and_then(|key| key.split_once(':')) else { continue };
        let key = Key::new(algorithm, secret);
        for connection in recording["network"].as_array().unwrap() {
            let address = |end: &str| -> SocketAddr { connection[end].as_str().unwrap().parse().unwrap() };
            let Some(first) = connection["from_client"].as_array().unwrap().first() else { continue };
            let message = decode(&recorded::bytes(first));
            assert!(key.verifies(&message, &address("client"), &address("server")), "{name}: {message:?}");
            count += 1;
        }
    }
    assert!(count > 40, "{count} signatures");
}

#[test]
fn fake_legacy_nodes_interoperate() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    let key = Key::new("SHA256", "of two stand-ins");
    let (here, there) = (lab.ip("a"), SocketAddrV4::new(lab.ip("b"), PORT));
    let other = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, Some(key.clone()));
    let mut session = Session::open(here, there, "res", 0, Some(&key)).unwrap();
    assert_eq!(session.heartbeat(RUN), Some(peer::heartbeat_answer(STOPPED, 1)));
    peer::complain(lab.ip("w"), there, "res", Some(&key));
    assert!(peer::poll(lab.ip("w"), there, "res", Some(&key)).is_some());
    other.set(peer::PRIMARY, RUN);
    assert!(Session::open(here, there, "res", 0, None).is_err());
    wait_for("all is recorded", || other.received().len() == 6);
    let signed: Vec<bool> = other.received().iter().map(|message| message.signed).collect();
    assert_eq!(signed, [true, true, false, true, true, false]);
}

#[test]
fn command_is_awaited_until_its_output_is_closed() {
    let output = run(Command::new("sh").args(["-c", "(sleep 0.2; echo late) & echo early; kill -9 $$"]));
    assert_eq!((output.code, output.stdout.as_str()), (137, "early\nlate\n"));
}

#[test]
fn links_can_be_cut_in_one_or_both_directions_and_healed() {
    let Some(lab) = Plan::new(&["a", "b", "w"]).hosts() else { return };
    let hosts = lab.hosts();
    let bind_socket = |node: &str| {
        let address = (lab.ip(node), PORT);
        (node.to_owned(), hosts.inside(node, || UdpSocket::bind(address).unwrap()))
    };
    let sockets: BTreeMap<String, UdpSocket> = ["a", "b", "w"].map(bind_socket).into();
    let arrives_within = |span: Duration, from: &str, to: &str| {
        let payload = now_ns().to_le_bytes();
        sockets[to].set_read_timeout(Some(span)).unwrap();
        let _ = sockets[from].send_to(&payload, (lab.ip(to), PORT));
        let mut received = [0; 8];
        sockets[to].recv(&mut received).is_ok() && received == payload
    };
    let delivers = |from: &str, to: &str| arrives_within(WAIT_TIMEOUT, from, to);
    let drops = |from: &str, to: &str| !arrives_within(Duration::from_millis(300), from, to);
    assert!(delivers("a", "b") && delivers("b", "w"));
    hosts.cut("a", "b");
    assert!(drops("a", "b") && drops("b", "a") && delivers("a", "w"));
    hosts.heal();
    hosts.cut_one_way("a", "b");
    assert!(drops("a", "b") && delivers("b", "a"));
    hosts.heal();
    hosts.isolate("w");
    assert!(drops("w", "a") && drops("a", "w") && delivers("a", "b"));
    hosts.heal();
    assert!(delivers("w", "a"));
}

#[test]
fn powered_off_host_has_no_processes() {
    let Some(lab) = Plan::new(&["a", "b"]).hosts() else { return };
    let listener = "exec sleep 1000";
    let mut child = lab.hosts().command("a", "sh").args(["-c", listener]).spawn().unwrap();
    wait_for("it runs", || lab.all_processes("a").len() == 1);
    lab.power_off("a");
    child.wait().unwrap();
    assert!(lab.all_processes("a").is_empty());
}

#[test]
#[should_panic(expected = "it is no longer so that fewer than three checks have run")]
fn assert_stays_checks_its_condition_repeatedly() {
    let mut checks = 0;
    assert_stays(WAIT_TIMEOUT, "fewer than three checks have run", || {
        checks += 1;
        checks < 3
    });
}
