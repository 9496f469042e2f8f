//! Tests of nodes that connect from an address that is not in the configuration, and of unknown clients that try to
//! pass as such nodes.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::time::Duration;

use hastmon_core::config::{Algorithm, Key, Secret};
use hastmon_core::lease::Voters;
use hastmon_core::types::Role;
use hastmon_core::wire::frame::{self, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::Hello;
use hastmon_core::wire::tag;

use super::gateway::{First, Gateway, message};
use super::{AT_ONCE, OF_ALL, address, assert_undisturbed, closes_within, history, knock, lines, wait_line};
use crate::support::command::run;
use crate::support::lab::Lab;
use crate::support::peer::{PORT, encode, poll_of};
use crate::support::plan::Plan;
use crate::support::process;
use crate::support::time::{PATIENCE, stays, wait_for};

const NODES: [&str; 3] = ["a", "b", "w"];
const SECRET: &str = "secret \"of the laboratory alone\"\n";
const STRANGER: &str = "it is in no friends and no remote";
/// Longer than the lease in these tests, and than the wait for a second connection attempt.
const LONG_ENOUGH: Duration = Duration::from_secs(6);
/// The maximum number of unauthenticated connections that may wait for their first message.
const MAX_WAITING: usize = 64;
/// Address offsets of the two networks in which the gateways accept connections, and of the network in which the nodes
/// listen.
const FIRST: u8 = 0;
const SECOND: u8 = 20;
const INSIDE: u8 = 40;

fn place(lab: &Lab, node: &str, network: u8) -> SocketAddrV4 {
    SocketAddrV4::new(address(lab, lab.ip(node).octets()[3] + network), PORT)
}

/// A configuration in which the nodes are reached in these networks but listen in another one.
fn config(lab: &Lab, networks: &[u8], resources: &[String]) -> String {
    let mut text = format!("{SECRET}heartbeat_interval 500ms\ntimeout 3\nlease 5\nstop_timeout 3\nfailback on\n");
    for node in NODES {
        let word = if node == "w" { "witness" } else { "node" };
        let called: Vec<String> = networks.iter().map(|network| place(lab, node, *network).ip().to_string()).collect();
        let (control, listens) = (lab.control_socket(node), place(lab, node, INSIDE));
        text += &format!("{word} {node} {}\n", called.join(" "));
        text += &format!("on {node} {{ control {} listen tcp4://{listens} }}\n", control.display());
    }
    let scripts = NODES.map(|node| format!("on {node} {{ exec {} }}\n", lab.script(node).display())).concat();
    resources.iter().fold(text, |text, name| text + &format!("resource {name} {{\n{scripts}}}\n"))
}

fn one_resource(lab: &Lab, networks: &[u8]) -> String {
    config(lab, networks, &["res".to_owned()])
}

/// Starts a gateway for each node in this network. All forwarded connections come from the address of x.
fn gateways(lab: &Lab, network: u8) -> [Gateway; 3] {
    NODES.map(|node| Gateway::new(place(lab, node, network), lab.ip("x"), place(lab, node, INSIDE)))
}

fn wait_well(lab: &Lab) {
    wait_for("it runs on a with all votes, and b could take over", || {
        lab.running("a") == 1
            && lab.res("a").says("lease").contains("3 of 3 votes")
            && lab.res("b").says("standby").starts_with("would")
    });
}

/// A lab in which all nodes are behind NAT gateways and the resource runs on a.
fn translated() -> (Lab, [Gateway; 3]) {
    let lab = Plan::new(&NODES).lease().loopback();
    let gateways = gateways(&lab, FIRST);
    lab.write_config(&one_resource(&lab, &[FIRST]));
    lab.start_all();
    wait_well(&lab);
    (lab, gateways)
}

/// Whether a first message with this field was answered.
fn has_answered(gateway: &Gateway, field: &str) -> bool {
    gateway.firsts().iter().any(|first| first.is_answered && first.list.fields().get(field).is_some())
}

fn is_tagged(first: &First) -> bool {
    first.list.pairs().filter(|(name, _)| *name == "noise").count() == 2
}

fn wait_rest(lab: &Lab) {
    wait_for("the workers rest", || ["a", "b"].iter().all(|node| lab.worker(node, "hastmon status").is_some()));
}

#[test]
fn nodes_behind_a_translator_vote_rest_answer_inquiries_and_take_over() {
    let (lab, [to_a, to_b, _to_w]) = translated();
    wait_rest(&lab);
    wait_for("the links are up", || has_answered(&to_a, "first_session") && has_answered(&to_b, "first_session"));
    let refused = lab.ctl("b", &["test-exec", "res"]);
    assert!(has_answered(&to_a, "inquiry") && refused.stderr.contains("runs on a"), "{refused:?}");
    stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
    assert!(to_a.firsts().iter().all(|first| is_tagged(first) || !first.is_answered));
    let told = format!("b calls from {}, which the file does not have for it: accepted by its key", lab.ip("x"));
    assert_eq!((lines(&lab, "a", &told).len(), lines(&lab, "a", STRANGER).len()), (1, 0));
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_for("w has voted for b", || lab.res("b").says("lease").contains("2 of 3 votes"));
}

#[test]
fn a_node_whose_host_masquerades_its_calls_takes_over() {
    let plan = Plan::new(&NODES).lease().set("lease", "5").set("stop_timeout", "3").in_resource(SECRET);
    let Some(lab) = plan.hosts() else { return };
    let x = lab.ip("x");
    let script = format!(
        "ip addr add {x}/24 dev eth0 && iptables -w -t nat -A POSTROUTING -p tcp --dport {PORT} -j SNAT --to-source {x}"
    );
    let output = run(lab.hosts().command("b", "sh").args(["-c", &script]));
    assert_eq!(output.code, 0, "{}", output.stderr);
    lab.run_standard();
    wait_rest(&lab);
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_line(&lab, "w", &format!("b calls from {x}, which the file does not have"));
    assert_eq!(lines(&lab, "w", "a calls from").len(), 0);
}

#[test]
fn a_node_behind_a_translator_that_is_a_friend_of_another_resource_is_heard() {
    let lab = Plan::new(&NODES).lease().loopback();
    let _gateways = gateways(&lab, FIRST);
    let other = format!("resource other {{\nfriends {}\nrole_on_start init\n", lab.ip("x"));
    let text = config(&lab, &[FIRST], &["res", "other"].map(str::to_owned));
    lab.write_config(&text.replace("resource other {\n", &other));
    lab.start_all();
    wait_well(&lab);
    wait_line(&lab, "a", "accepted by its key");
}

#[test]
fn both_ways_of_a_link_pass_a_translator_and_the_loss_of_one_costs_nothing() {
    let lab = Plan::new(&NODES).lease().loopback();
    let (first, second) = (gateways(&lab, FIRST), gateways(&lab, SECOND));
    lab.write_config(&one_resource(&lab, &[FIRST, SECOND]));
    lab.start_all();
    wait_well(&lab);
    wait_rest(&lab);
    let before = history(&lab);
    let mut both = [Some(first), Some(second)];
    for (at, network) in [FIRST, SECOND].into_iter().enumerate() {
        both[at] = None;
        stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
        let again = both[at].insert(gateways(&lab, network));
        wait_for("the way has joined its links again", || {
            again.iter().all(|gateway| has_answered(gateway, "joins"))
                && NODES.iter().all(|node| !lab.ctl(node, &["status"]).stdout.contains("  network: "))
        });
    }
    assert_undisturbed(&lab, &before);
}

#[test]
fn a_reload_that_interrupts_every_link_costs_no_lease() {
    let (lab, first) = translated();
    let _second = gateways(&lab, SECOND);
    let epoch = lab.res("a").says("epoch").to_owned();
    lab.write_config(&one_resource(&lab, &[SECOND]));
    NODES.iter().for_each(|node| assert_eq!(lab.ctl(node, &["reload"]).code, 0));
    drop(first);
    stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
    wait_well(&lab);
    assert_eq!((lab.res("a").says("epoch"), lab.count("a", "start res")), (epoch.as_str(), 1));
}

fn hello_of_b(resource: &str) -> Hello {
    Hello {
        protocols: (1, 1),
        version: "9.0".to_owned(),
        node: "b".to_owned(),
        resource: resource.to_owned(),
        role: Role::Secondary,
        priority: 1,
        voters: Voters::new(NODES.map(str::to_owned)),
        asks_holder: true,
        life: None,
    }
}

/// The hello that node b sends at its second connection attempt, with a tag.
fn tagged_hello(lab: &Lab, resource: &str) -> Vec<u8> {
    let hello = tag::with_called(hello_of_b(resource).encode(), &[lab.listens("b").to_string().parse().unwrap()]);
    let prologue = [b"hastmon protocol 1".as_slice(), &hello.encode()].concat();
    let builder = snow::Builder::new("Noise_NNpsk2_25519_ChaChaPoly_SHA256".parse().unwrap());
    let mut noise = [0; 48];
    builder.prologue(&prologue).unwrap().build_initiator().unwrap().write_message(&[], &mut noise).unwrap();
    let secret = SECRET.split('"').nth(1).unwrap().to_owned();
    framed(&tag::add(hello.with_u8s(tag::NOISE, &noise), &Key::new(Algorithm::Sha256, Secret::new(secret.into()))))
}

#[test]
fn the_workers_of_more_resources_than_strangers_have_places_are_all_answered_at_once() {
    let names: Vec<String> = (0..3 * MAX_WAITING).map(|number| format!("r{number}")).collect();
    let lab = Plan::new(&NODES).lease().resources(names.clone()).in_resource(SECRET).loopback();
    lab.start("a");
    // Suspend the daemon, so that it accepts all connections in one burst.
    process::freeze(lab.pid("a"));
    let call = |name: &String| {
        let mut stream = knock(lab.ip("x"), lab.listens("a"));
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&tagged_hello(&lab, name)).unwrap();
        stream
    };
    let calls: Vec<TcpStream> = names.iter().map(call).collect();
    lab.signal("a", rustix::process::Signal::CONT);
    assert!(calls.iter().all(|call| message(call).unwrap().1.u8s(tag::NOISE).is_some()));
}

/// Sends `said` and returns whether the connection is closed without any reply.
fn is_closed_without_a_word(mut stream: TcpStream, said: &[u8]) -> bool {
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let _ = stream.write_all(said);
    stream.read(&mut [0]).map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |size| size == 0)
}

#[test]
fn without_a_tag_that_is_right_and_new_a_stranger_gets_nothing_and_changes_nothing() {
    let (lab, [to_a, _to_b, _to_w]) = translated();
    let before = history(&lab);
    let recorded = to_a.firsts();
    let tagged = recorded.iter().find(|first| first.is_answered).unwrap().bytes.clone();
    let untagged = recorded.iter().find(|first| !is_tagged(first)).unwrap().bytes.clone();
    let mut wrong = tagged.clone();
    *wrong.last_mut().unwrap() ^= 1;
    let large = [&[1][..], &(9u32 << 10).to_le_bytes()].concat();
    let attempts = [tagged.clone(), untagged, wrong, tagged[..40].to_vec(), large, encode(&poll_of("res")), Vec::new()];
    for (last, said) in (100..).zip(attempts) {
        let from = address(&lab, last);
        // Open more connections than one node is allowed.
        let callers: Vec<TcpStream> = (0..5).map(|_| knock(from, place(&lab, "a", INSIDE))).collect();
        assert!(callers.into_iter().all(|caller| is_closed_without_a_word(caller, &said)), "{said:?}");
        let told = format!("refused {from}: {STRANGER}; expected are {}, {}", lab.ip("b"), lab.ip("w"));
        wait_line(&lab, "a", &told);
        assert_eq!(lines(&lab, "a", &format!("{from}")).len(), 1);
    }
    wait_well(&lab);
    assert_undisturbed(&lab, &before);
}

#[test]
fn a_node_with_another_secret_or_none_is_not_answered_and_both_sides_name_the_addresses() {
    let lab = Plan::new(&NODES).lease().loopback();
    let [to_a, _to_b, _to_w] = gateways(&lab, FIRST);
    let text = one_resource(&lab, &[FIRST]);
    for (node, secret) in [("a", SECRET), ("b", "secret \"of another laboratory\"\n"), ("w", "")] {
        lab.write_config(&text.replace(SECRET, secret));
        lab.start(node);
    }
    for (node, advice) in [("b", "has another secret"), ("w", "With a `secret` it is heard from any address")] {
        let (from, expected) = (place(&lab, node, INSIDE), lab.ip(node));
        let parts = [format!("from {} without an answer", from.ip()), format!(" is {expected}"), advice.to_owned()];
        wait_for(&format!("{node} logs {parts:?}"), || {
            lab.log_text(node).lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
        wait_line(&lab, node, &format!("refused {}: {STRANGER}; expected are {}", lab.ip("x"), lab.ip("a")));
    }
    wait_for("b has shown its tag", || to_a.firsts().iter().any(is_tagged));
    assert!(to_a.firsts().iter().all(|first| !first.is_answered));
    assert_eq!(NODES.map(|node| lab.count(node, "start res")), [0; 3]);
}

#[test]
fn a_crowd_of_strangers_has_few_places_and_keeps_nobody_out() {
    let lab = Plan::new(&NODES).lease().loopback();
    let _gateways = gateways(&lab, FIRST);
    let friend = address(&lab, 99);
    lab.write_config(&format!("friends {friend}\n{}", one_resource(&lab, &[FIRST])));
    lab.start("w");
    let to = place(&lab, "w", INSIDE);
    let descriptors = || process::descriptors(lab.pid("w")).len();
    let before = descriptors();
    let mut crowd: Vec<TcpStream> = Vec::new();
    let mut throng = || {
        crowd = (100..150).cycle().take(OF_ALL + 20).map(|last| knock(address(&lab, last), to)).collect();
        // This connection is queued behind the others, so its reply proves that all of them were accepted.
        let mut known = knock(friend, to);
        known.write_all(&framed(&List::new())).unwrap();
        assert!(message(&known).is_ok(), "a known address is answered");
        assert!(closes_within(&crowd[0], AT_ONCE), "the oldest has given way");
        assert!(descriptors() < before + 2 * MAX_WAITING, "{} descriptors, {before} before", descriptors());
        assert_eq!(lab.res("w").role, "watchdog");
    };
    throng();
    lab.start("a");
    // Without b, a needs the vote of w.
    wait_for("it runs on a", || {
        throng();
        lab.running("a") == 1
    });
}

fn framed(list: &List) -> Vec<u8> {
    frame::encode(Version::V1, list, NETWORK_LIMIT).unwrap()
}

#[test]
fn nodes_without_a_common_protocol_say_so_on_both_sides() {
    let lab = Plan::new(&NODES).lease().loopback();
    lab.start("a");
    let hello = Hello { protocols: (2, 3), ..hello_of_b("res") };
    let mut call = knock(lab.ip("b"), lab.listens("a"));
    call.write_all(&framed(&hello.encode())).unwrap();
    let (bytes, refusal) = message(&call).unwrap();
    let why = refusal.str("errmsg").unwrap();
    assert!(why.starts_with("b (hastmon 9.0) speaks protocol 2 to 3, a (hastmon ") && why.ends_with("1 to 1"), "{why}");
    wait_line(&lab, "a", why);

    // Now give the same refusal to a node that connects.
    let listener = TcpListener::bind(lab.listens("b")).unwrap();
    listener.set_nonblocking(true).unwrap();
    lab.start("w");
    lab.role("w", "watchdog");
    wait_for("the caller says why", || {
        if let Ok((mut caller, _)) = listener.accept() {
            let _ = message(&caller).and_then(|_| caller.write_all(&bytes));
        }
        !lines(&lab, "w", why).is_empty()
    });
}
