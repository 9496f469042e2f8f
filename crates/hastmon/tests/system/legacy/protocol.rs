//! Tests of the daemon among legacy nodes. A fake peer, written only from the protocol description, acts as the legacy
//! node. The daemon's messages are compared byte for byte with recordings of real legacy nodes.

use std::net::SocketAddrV4;
use std::time::Duration;

use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{
    self, Fields, INIT, Key, LegacyNode, PRIMARY, RUN, Received, SECONDARY, STOPPED, Session, Value, ask, ask_signed,
    decode, encode, fields, get, heartbeat_answer, poll_of, time_of_day,
};
use hastmon_harness::plan::Plan;
use hastmon_harness::recorded;
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

const ALGORITHMS: [&str; 4] = ["MD5", "SHA1", "SHA256", "RIPEMD160"];
const SECRET: &str = "s3cret";

/// More than the 3 s after which complaints would have had an effect.
const LONG_ENOUGH: Duration = Duration::from_secs(5);

fn plan() -> Plan {
    Plan::new(&["a", "b", "w"]).legacy()
}

fn key_plan(plan: Plan, algorithm: &str) -> Plan {
    plan.set("key", &format!("{{ algorithm {algorithm} secret {SECRET} }}"))
}

/// The messages that one side of a recorded connection sent.
fn recorded_messages(client: &str, server: &str, nth: usize, side: &str) -> Vec<Vec<u8>> {
    let recording = recorded::load("nokey.json");
    let messages = recorded::sent(&recording, client, server, nth)[side].as_array().unwrap().clone();
    messages.iter().map(recorded::bytes).collect()
}

fn number(fields: &Fields, name: &str) -> u64 {
    match get(fields, name) {
        Some(Value::U8(number)) => u64::from(*number),
        Some(Value::U64(number)) => *number,
        other => panic!("{name} is {other:?} in {fields:?}"),
    }
}

/// Waits for the first message that matches a predicate.
fn wait_message(legacy: &LegacyNode, what: &str, predicate: impl Fn(&Received) -> bool) -> Received {
    wait_some(what, || legacy.received_matching(&predicate).into_iter().next())
}

fn token_of(message: &Fields) -> Vec<u8> {
    match get(message, "token") {
        Some(Value::Bytes(token)) => token.clone(),
        other => panic!("the token is {other:?}"),
    }
}

/// A lab in which only the daemon of a runs, for use as the primary of a legacy node b.
fn our_primary(plan: Plan) -> Lab {
    let lab = plan.set("complaint_count", "30").loopback();
    lab.start("a");
    lab
}

#[test]
fn primary_greets_a_legacy_secondary_with_the_recorded_bytes() {
    let lab = our_primary(plan());
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, None);
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let greeting = wait_message(&b, "a greets b", Received::is_greeting);
    assert_eq!(greeting.raw, recorded_messages("a", "b", 0, "from_client")[0]);
    let proof = wait_message(&b, "a comes again", Received::is_proof);
    let model = recorded_messages("a", "b", 1, "from_client")[0].clone();
    let old = token_of(&decode(&model));
    let at = model.windows(old.len()).position(|bytes| bytes == old).unwrap();
    let expected = [&model[..at], &token_of(&proof.fields), &model[at + old.len()..]].concat();
    assert_eq!(proof.raw, expected);
    assert!(proof.connection > greeting.connection, "the second step has a connection of its own");
    wait_for("four heartbeats", || b.received_matching(Received::is_heartbeat).len() >= 4);
    for (heartbeat, seq) in b.received_matching(Received::is_heartbeat).into_iter().zip(1..) {
        let state = u8::try_from(number(&heartbeat.fields, "state")).unwrap();
        assert_eq!(heartbeat.raw, peer::heartbeat(state, seq));
    }
    assert_eq!(lab.res("a").remotes[0].1.as_deref(), Some("connected"));
}

#[test]
fn primary_sends_a_heartbeat_at_every_interval() {
    let lab = our_primary(plan());
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, None);
    lab.role("a", "primary");
    wait_for("six heartbeats", || b.received_matching(Received::is_heartbeat).len() >= 6);
    let times: Vec<u64> = b.received_matching(Received::is_heartbeat).iter().map(|heartbeat| heartbeat.at_ns).collect();
    let span = times[5] - times[0];
    assert!(span >= 4_500_000_000, "five intervals of 1 s took {span} ns");
}

#[test]
fn primary_does_not_start_while_a_legacy_node_runs_the_resource() {
    let lab = our_primary(plan());
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, RUN, 1, None);
    lab.role("a", "primary");
    wait_for("a is connected", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    lab.wait_call("a", "status res", 4);
    assert_eq!((lab.count("a", "start res"), lab.running("a")), (0, 0));
    b.set(SECONDARY, STOPPED);
    lab.wait_status("a", "primary", "run");
}

#[test]
fn primary_yields_to_a_legacy_primary_of_higher_priority() {
    let lab = our_primary(plan().priority("a", 5).priority("b", 3));
    let _b = LegacyNode::listen(lab.ip("b"), PRIMARY, RUN, 3, None);
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    lab.role("a", "primary");
    lab.wait_call("a", "role res primary secondary", 1);
    lab.wait_status("a", "secondary", "stopped");
    let session = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 3, None);
    assert!(session.is_ok(), "as secondary it serves the other: {session:?}");
}

#[test]
fn secondary_serves_a_legacy_primary_with_the_recorded_replies() {
    let lab = plan().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    lab.wait_status("b", "secondary", "stopped");
    let mut session = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    let models = recorded_messages("a", "b", 0, "from_server");
    let mut token_model = decode(&models[0]);
    token_model[0].1 = Value::Bytes(token_of(&decode(&session.answers[0])));
    assert_eq!(session.answers, [encode(&token_model), recorded::normalize(&models[1], &[])]);
    assert_eq!(token_of(&decode(&session.answers[0])).len(), 16);
    for seq in 1..4 {
        assert_eq!(session.heartbeat(RUN), Some(heartbeat_answer(STOPPED, seq)));
    }
    lab.wait_call("b", "connect res", 1);
    assert_eq!(lab.res("b").remotes[0], (lab.address("a"), Some("connected".to_owned())));
    drop(session);
    lab.wait_call("b", "disconnect res", 1);
    wait_for("b knows it", || lab.res("b").remotes[0].1.as_deref() == Some("disconnected"));
}

#[test]
fn secondary_drops_a_primary_that_is_silent_for_two_heartbeats() {
    let lab = plan().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let mut session = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(session.heartbeat(STOPPED).is_some());
    assert!(session.wait_closed_by_peer());
    lab.wait_call("b", "disconnect res", 1);
}

#[test]
fn secondary_drops_its_current_primary_for_a_new_one() {
    let lab = plan().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let mut old = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(old.heartbeat(STOPPED).is_some());
    let mut new = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(old.wait_closed_by_peer());
    assert!(new.heartbeat(STOPPED).is_some());
    assert!(new.heartbeat(RUN).is_some());
}

#[test]
fn secondary_takes_over_when_legacy_complaints_exceed_complaint_count() {
    let lab = plan().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    let complain = |times: u32| {
        let before = lab.res("b").complaints;
        (0..times).for_each(|_| peer::complain(lab.ip("w"), lab.listen_address("b"), "res", None));
        wait_for("complaints are counted", || lab.res("b").complaints == before + times);
    };
    complain(3);
    assert_stays(LONG_ENOUGH, "three complaints change nothing", || lab.res("b").role == "secondary");
    let mut session = Session::open(lab.ip("a"), lab.listen_address("b"), "res", 0, None).unwrap();
    assert!(session.heartbeat(RUN).is_some());
    wait_for("a connection clears the complaints", || lab.res("b").complaints == 0);
    drop(session);
    wait_for("it is away", || lab.res("b").remotes[0].1.as_deref() != Some("connected"));
    complain(3);
    assert_eq!(lab.res("b").role, "secondary");
    peer::complain(lab.ip("w"), lab.listen_address("b"), "res", None);
    lab.wait_call("b", "role res secondary primary", 1);
    // One hook run may cover several complaints that arrive together.
    lab.wait_call("b", "complain res", 2);
    lab.wait_call("b", "up res", 1);
}

#[test]
fn complaints_from_unknown_addresses_do_not_count() {
    let lab = plan().loopback();
    lab.start("b");
    lab.role("b", "secondary");
    (0..6).for_each(|_| peer::complain(lab.ip("x"), lab.listen_address("b"), "res", None));
    (0..2).for_each(|_| peer::complain(lab.ip("w"), lab.listen_address("b"), "res", None));
    wait_for("the watchdog's are counted", || lab.res("b").complaints == 2);
    assert_stays(Duration::from_secs(2), "the stranger's are not", || lab.res("b").complaints == 2);
}

#[test]
fn witness_polls_legacy_nodes_and_complains_with_the_recorded_bytes() {
    let lab = plan().loopback();
    let a = LegacyNode::listen(lab.ip("a"), PRIMARY, RUN, 0, None);
    let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, None);
    lab.start("w");
    lab.role("w", "watchdog");
    let shows = |states: [&str; 2]| {
        let remotes = lab.res("w").remotes.into_iter().filter_map(|(_, state)| state);
        remotes.eq(states.map(str::to_owned))
    };
    wait_for("w shows both", || shows(["primary/run", "secondary/stopped"]));
    let poll = wait_message(&a, "w polls a", Received::is_poll);
    assert_eq!(poll.raw, recorded_messages("w", "a", 0, "from_client")[0]);
    wait_for("w polls both", || a.received().len() >= 3 && b.received().len() >= 3);
    assert!(b.received_matching(|message| !message.is_poll()).is_empty(), "no complaint while the primary runs");
    a.set(INIT, STOPPED);
    let complaint = wait_message(&b, "w complains to b", Received::is_complaint);
    let recording = recorded::load("nokey.json");
    let is_complaint = |message: &&serde_json::Value| peer::is_complaint(&decode(&recorded::bytes(message)));
    let connections = recording["network"].as_array().unwrap().iter();
    let sent = connections.flat_map(|connection| connection["from_client"].as_array().unwrap());
    assert_eq!(complaint.raw, recorded::bytes(sent.into_iter().find(is_complaint).unwrap()));
    wait_for("w shows that a has no role", || shows(["init/stopped", "secondary/stopped"]));
    lab.wait_call("w", "complain res", 2);
    assert!(a.received_matching(Received::is_complaint).is_empty(), "a is no secondary: nobody complains there");
    wait_for("w has counted its complaints", || lab.res("w").complaints >= 2);
    b.set(PRIMARY, RUN);
    wait_for("w is content", || shows(["init/stopped", "primary/run"]));
}

#[test]
fn primary_signs_for_a_legacy_node_and_secondary_verifies_its_signature() {
    for algorithm in ALGORITHMS {
        let key = Key::new(algorithm, SECRET);
        let lab = our_primary(key_plan(plan(), algorithm));
        let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, Some(key.clone()));
        lab.role("a", "primary");
        let names = |message: &Received| message.fields.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
        let greeting = wait_message(&b, "a greets b", Received::is_greeting);
        assert!(greeting.signed, "{algorithm}: {:?}", greeting.fields);
        assert_eq!(names(&greeting), ["resource", "priority", "now", "auth_hash"]);
        let proof = wait_message(&b, "a comes again", Received::is_proof);
        assert!(proof.signed, "{algorithm}: {:?}", proof.fields);
        assert_eq!(names(&proof), ["now", "auth_hash", "resource", "token", "resuid"]);
        wait_for("heartbeats follow", || b.received_matching(Received::is_heartbeat).len() >= 2);
        assert!(peer::poll(lab.ip("w"), lab.listen_address("a"), "res", Some(&key)).is_some());
        drop(b);

        lab.role("a", "secondary");
        let mut session = Session::open(lab.ip("b"), lab.listen_address("a"), "res", 0, Some(&key)).unwrap();
        assert!(session.heartbeat(RUN).is_some());
    }
}

#[test]
fn witness_signs_its_polls_and_complaints() {
    for algorithm in ALGORITHMS {
        let key = Key::new(algorithm, SECRET);
        let lab = key_plan(plan(), algorithm).loopback();
        let b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 1, Some(key));
        lab.start("w");
        lab.role("w", "watchdog");
        for message in
            [wait_message(&b, "a poll", Received::is_poll), wait_message(&b, "a complaint", Received::is_complaint)]
        {
            assert!(message.signed, "{algorithm}: {:?}", message.fields);
            let names: Vec<&str> = message.fields.iter().take(2).map(|(name, _)| name.as_str()).collect();
            assert_eq!(names, ["now", "auth_hash"]);
        }
    }
}

/// Whether any reply is a status, which means that the request was granted.
fn is_granted(answers: &[Vec<u8>]) -> bool {
    answers.iter().any(|answer| get(&decode(answer), "role0").is_some())
}

#[test]
fn with_a_key_only_freshly_signed_requests_are_served() {
    let lab = key_plan(plan(), "SHA256").loopback();
    lab.start("a");
    lab.role("a", "secondary");
    let (right, wrong) = (Key::new("SHA256", SECRET), Key::new("SHA256", "another"));
    let (w, a) = (lab.ip("w"), lab.listen_address("a"));
    let polled = |key: &Key, seconds_ago: u64| {
        let sign = |client: &_, server: &_| key.sign_at(time_of_day() - seconds_ago, client, server);
        is_granted(&ask_signed(w, a, poll_of("res"), sign))
    };
    assert!(polled(&right, 0), "signed now");
    assert!(polled(&right, 5), "signed 5 s ago");
    assert!(!polled(&right, 60), "signed a minute ago");
    assert!(!polled(&wrong, 0), "signed with another secret");
    assert!(!is_granted(&ask(w, a, &encode(&poll_of("res")))), "not signed");
    for key in [None, Some(&wrong)] {
        assert!(Session::open(lab.ip("b"), a, "res", 0, key).is_err(), "a primary with {key:?}");
        (0..6).for_each(|_| peer::complain(w, a, "res", key));
    }
    assert!(Session::open(lab.ip("b"), a, "res", 0, Some(&right)).is_ok());
    peer::complain(w, a, "res", Some(&right));
    wait_for("the signed complaint is counted", || lab.res("a").complaints == 1);
    assert_stays(Duration::from_secs(2), "the others are not", || lab.res("a").complaints == 1);
}

/// The reply to a request for `res` that lacks a valid signature.
fn not_signed() -> Vec<u8> {
    encode(&fields([("resource0", Value::Text("res".to_owned())), ("error0", Value::I16(5))]))
}

#[test]
fn fault_12_unsigned_friend_cannot_set_a_role_over_the_network() {
    let lab = plan().loopback();
    lab.start("a");
    for friend in ["w", "b"] {
        let answer = peer::set_role(lab.ip(friend), lab.listen_address("a"), PRIMARY, None);
        assert_eq!(answer, Some(not_signed()), "{friend}");
    }
    assert_eq!(peer::set_role(lab.ip("x"), lab.listen_address("a"), PRIMARY, None), None);
    assert_eq!(lab.res("a").role, "init");
    assert!(lab.events().is_empty());
}

#[test]
fn signed_request_can_set_a_role_over_the_network() {
    let lab = key_plan(plan(), "SHA1").loopback();
    lab.start("a");
    let key = Key::new("SHA1", SECRET);
    let (w, a) = (lab.ip("w"), lab.listen_address("a"));
    for wrong in [None, Some(Key::new("SHA1", "another"))] {
        assert_eq!(peer::set_role(w, a, SECONDARY, wrong.as_ref()), Some(not_signed()));
    }
    assert_eq!(lab.res("a").role, "init");
    let text = |text: &str| Value::Text(text.to_owned());
    let granted = encode(&fields([("resource0", text("res")), ("role0", text("init"))]));
    assert_eq!(peer::set_role(w, a, SECONDARY, Some(&key)), Some(granted));
    assert_eq!(lab.res("a").role, "secondary");
}

/// A lab with the configuration recorded in `errors.json`: priorities 5 and 7.
fn recorded_errors_lab(complaint_count: &str) -> Lab {
    let plan = plan().priority("a", 5).priority("b", 7);
    let lab = plan.set("complaint_count", complaint_count).loopback();
    lab.start("a");
    lab
}

/// Replays a recorded request from the node that sent it. Returns the actual replies and the recorded ones.
fn replay(lab: &Lab, case: &serde_json::Value) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let hosts = recorded::load("errors.json")["hosts"].clone();
    let addresses: Vec<(String, String)> =
        ["a", "b", "w"].map(|node| (hosts[node].as_str().unwrap().to_owned(), lab.ip(node).to_string())).into();
    let script = lab.script("a").display().to_string();
    let mut replace: Vec<(&str, &str)> = addresses.iter().map(|(old, new)| (old.as_str(), new.as_str())).collect();
    replace.push(("/tmp/lab-err/res.sh", &script));
    let to: SocketAddrV4 = lab.listen_address(case["to"].as_str().unwrap());
    let replies = ask(lab.ip(case["from"].as_str().unwrap()), to, &recorded::bytes(&case["request"]));
    let recorded = case["reply"].as_array().unwrap().iter();
    (replies, recorded.map(|reply| recorded::normalize(&recorded::bytes(reply), &replace)).collect())
}

#[test]
fn refusals_match_the_recordings() {
    let idle = recorded_errors_lab("3");
    let primary = recorded_errors_lab("100");
    let _b = LegacyNode::listen(primary.ip("b"), SECONDARY, STOPPED, 7, None);
    primary.role("a", "primary");
    primary.wait_status("a", "primary", "run");
    let cases = recorded::load("errors.json")["cases"].as_array().unwrap().clone();
    assert_eq!(cases.len(), 14);
    for case in &cases {
        let what = case["what"].as_str().unwrap();
        let lab = if what.contains("to a primary of higher priority") { &primary } else { &idle };
        let (replies, expected) = replay(lab, case);
        match what {
            // Fault 12: a legacy node grants this request.
            "set role over tcp from a friend" => assert_eq!(replies, [not_signed()], "{what}"),
            _ => assert_eq!(replies, expected, "{what}"),
        }
    }
    assert_eq!((idle.res("a").role.as_str(), idle.is_up("a")), ("init", true));
    assert_eq!(primary.res("a").role, "primary");
}

#[test]
fn primary_yields_to_an_equal_or_lower_number_and_replies_as_recorded() {
    let lab = recorded_errors_lab("100");
    let _b = LegacyNode::listen(lab.ip("b"), SECONDARY, STOPPED, 7, None);
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let cases = recorded::load("errors.json")["cases"].as_array().unwrap().clone();
    let case = cases.iter().find(|case| case["what"] == "handshake to a primary of equal or lower priority").unwrap();
    let (replies, expected) = replay(&lab, case);
    assert_eq!(replies, expected);
    lab.wait_stopped("a");
    assert_eq!(lab.res("a").role, "init");
    lab.wait_call("a", "role res primary init", 1);
}

#[test]
fn network_poll_shows_the_same_as_the_control_socket() {
    let lab = plan().loopback();
    lab.run_standard();
    let answer = peer::poll(lab.ip("w"), lab.listen_address("a"), "res", None).unwrap();
    let recording = recorded::load("nokey.json");
    let model = &recorded::sent(&recording, "w", "a", 3)["from_server"][0];
    let script = lab.script("a").display().to_string();
    let addresses = [("10.77.0.2", lab.ip("b").to_string())];
    let replace = [("/tmp/lab-cap/res.sh", script.as_str()), (addresses[0].0, addresses[0].1.as_str())];
    let mut expected = decode(&recorded::normalize(&recorded::bytes(model), &replace));
    for (name, value) in &mut expected {
        match name.as_str() {
            "workerpid0" => *value = Value::I32(lab.res("a").worker.unwrap()),
            "complaints_critical0" => *value = Value::I32(3),
            _ => {}
        }
    }
    assert_eq!(answer, encode(&expected), "{:?}", decode(&answer));
}
