//! Tests of nodes that connect from an address that is not in the configuration, and of unknown clients that try to
//! pass as such nodes.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::time::Duration;

use hastmon_core::config::{Algorithm, Key, Secret};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::peer::Hello;
use hastmon_core::wire::tag;

use super::client::{framed, hello_of_b};
use super::gateway::{FirstMessage, Gateway, read_message};
use super::{
    MAX_CONNECTIONS, address, assert_undisturbed, closes, connect_from, history, log_lines, wait_line, wait_steady,
};
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{PORT, encode, poll_of};
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, assert_stays, wait_for};

const NODES: [&str; 3] = ["a", "b", "w"];
const SECRET: &str = "secret \"of the laboratory alone\"\n";
const UNKNOWN_ADDRESS_REASON: &str = "not listed in `friends` or `remote`";
/// Longer than the lease in these tests, and than the wait for a second connection attempt.
const LONG_ENOUGH: Duration = Duration::from_secs(6);
/// The maximum number of unauthenticated connections that may wait for their first message.
const MAX_WAITING: usize = 64;
/// Address offsets of the two networks in which the gateways accept connections, and of the network in which the nodes
/// listen.
const FIRST: u8 = 0;
const SECOND: u8 = 20;
const INSIDE: u8 = 40;

fn socket_address(lab: &Lab, node: &str, network: u8) -> SocketAddrV4 {
    SocketAddrV4::new(address(lab, lab.ip(node).octets()[3] + network), PORT)
}

/// A configuration in which the nodes are reached in these networks but listen in another one.
fn config(lab: &Lab, networks: &[u8], resources: &[String]) -> String {
    let mut text = format!("{SECRET}heartbeat_interval 500ms\ntimeout 3\nlease 5\nstop_timeout 3\nfailback on\n");
    for node in NODES {
        let keyword = if node == "w" { "witness" } else { "node" };
        let called: Vec<String> =
            networks.iter().map(|network| socket_address(lab, node, *network).ip().to_string()).collect();
        let (control, listens) = (lab.control_socket(node), socket_address(lab, node, INSIDE));
        text += &format!("{keyword} {node} {}\n", called.join(" "));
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
    NODES.map(|node| Gateway::new(socket_address(lab, node, network), lab.ip("x"), socket_address(lab, node, INSIDE)))
}

fn wait_healthy(lab: &Lab) {
    wait_for("it runs on a with all votes, and b could take over", || {
        lab.running("a") == 1
            && lab.res("a").field("lease").contains("3 of 3 votes")
            && lab.res("b").field("standby").starts_with("would")
    });
}

/// A lab in which all nodes are behind NAT gateways and the resource runs on a.
fn lab_behind_nat() -> (Lab, [Gateway; 3]) {
    let lab = Plan::new(&NODES).loopback();
    let gateways = gateways(&lab, FIRST);
    lab.write_config(&one_resource(&lab, &[FIRST]));
    lab.start_all();
    wait_healthy(&lab);
    (lab, gateways)
}

/// Whether a first message with this field was answered.
fn has_answered(gateway: &Gateway, field: &str) -> bool {
    gateway.first_messages().iter().any(|first| first.is_answered && first.list.fields().get(field).is_some())
}

fn is_tagged(first: &FirstMessage) -> bool {
    first.list.pairs().filter(|(name, _)| *name == "noise").count() == 2
}

#[test]
fn node_whose_host_masquerades_its_connections_takes_over() {
    let plan = Plan::new(&NODES).set("lease", "5").set("stop_timeout", "3").in_resource(SECRET);
    let Some(lab) = plan.hosts() else { return };
    let x = lab.ip("x");
    let script = format!(
        "ip addr add {x}/24 dev eth0 && iptables -w -t nat -A POSTROUTING -p tcp --dport {PORT} -j SNAT --to-source {x}"
    );
    let output = run(lab.hosts().command("b", "sh").args(["-c", &script]));
    assert_eq!(output.code, 0, "{}", output.stderr);
    lab.run_standard();
    wait_steady(&lab);
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_line(&lab, "w", &format!("b connects from {x}, which is not its configured address"));
    assert_eq!(log_lines(&lab, "w", "a connects from").len(), 0);
}

#[test]
fn node_is_accepted_from_a_nat_address_that_is_a_friend_of_another_resource() {
    let lab = Plan::new(&NODES).loopback();
    let _gateways = gateways(&lab, FIRST);
    let other = format!("resource other {{\nfriends {}\nrole_on_start init\n", lab.ip("x"));
    let text = config(&lab, &[FIRST], &["res", "other"].map(str::to_owned));
    lab.write_config(&text.replace("resource other {\n", &other));
    lab.start_all();
    wait_healthy(&lab);
    wait_line(&lab, "a", "accepted by its key");
}

#[test]
fn reload_that_interrupts_every_link_keeps_the_lease() {
    let (lab, first) = lab_behind_nat();
    let _second = gateways(&lab, SECOND);
    let epoch = lab.res("a").field("epoch").to_owned();
    lab.write_config(&one_resource(&lab, &[SECOND]));
    NODES.iter().for_each(|node| assert_eq!(lab.ctl(node, &["reload"]).code, 0));
    drop(first);
    assert_stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
    wait_healthy(&lab);
    assert_eq!((lab.res("a").field("epoch"), lab.count("a", "start res")), (epoch.as_str(), 1));
}

/// The hello that node b sends at its second connection attempt, with a tag.
fn tagged_hello(lab: &Lab, resource: &str) -> Vec<u8> {
    let hello = tag::with_own_addresses(
        hello_of_b(resource, &NODES).encode(),
        &[lab.listen_address("b").to_string().parse().unwrap()],
    );
    let prologue = [b"hastmon protocol 1".as_slice(), &hello.encode()].concat();
    let builder = snow::Builder::new("Noise_NNpsk2_25519_ChaChaPoly_SHA256".parse().unwrap());
    let mut noise = [0; 48];
    builder.prologue(&prologue).unwrap().build_initiator().unwrap().write_message(&[], &mut noise).unwrap();
    let secret = SECRET.split('"').nth(1).unwrap().to_owned();
    framed(&tag::add(hello.with_u8s(tag::NOISE, &noise), &Key::new(Algorithm::Sha256, Secret::new(secret.into()))))
}

#[test]
fn burst_of_tagged_hellos_above_the_unauthenticated_limit_is_answered() {
    let names: Vec<String> = (0..3 * MAX_WAITING).map(|number| format!("r{number}")).collect();
    let lab = Plan::new(&NODES).resources(names.clone()).in_resource(SECRET).loopback();
    lab.start("a");
    // Suspend the daemon, so that it accepts all connections in one burst.
    process::freeze(lab.pid("a"));
    let call = |name: &String| {
        let mut stream = connect_from(lab.ip("x"), lab.listen_address("a"));
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.write_all(&tagged_hello(&lab, name)).unwrap();
        stream
    };
    let calls: Vec<TcpStream> = names.iter().map(call).collect();
    lab.signal("a", rustix::process::Signal::CONT);
    assert!(calls.iter().all(|call| read_message(call).unwrap().1.u8s(tag::NOISE).is_some()));
}

/// Sends `request` and returns whether the connection is closed without any reply.
fn is_closed_without_reply(mut stream: TcpStream, request: &[u8]) -> bool {
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let _ = stream.write_all(request);
    stream.read(&mut [0]).map_or_else(|error| error.kind() == std::io::ErrorKind::ConnectionReset, |size| size == 0)
}

#[test]
fn unknown_client_without_a_valid_fresh_tag_gets_no_reply_and_has_no_effect() {
    let (lab, [to_a, _to_b, _to_w]) = lab_behind_nat();
    let before = history(&lab);
    let recorded = to_a.first_messages();
    let tagged = recorded.iter().find(|first| first.is_answered).unwrap().bytes.clone();
    let untagged = recorded.iter().find(|first| !is_tagged(first)).unwrap().bytes.clone();
    let mut wrong = tagged.clone();
    *wrong.last_mut().unwrap() ^= 1;
    let large = [&[1][..], &(9u32 << 10).to_le_bytes()].concat();
    let attempts = [tagged.clone(), untagged, wrong, tagged[..40].to_vec(), large, encode(&poll_of("res")), Vec::new()];
    for (last, request) in (100..).zip(attempts) {
        let from = address(&lab, last);
        // Open more connections than one node is allowed.
        let clients: Vec<TcpStream> = (0..5).map(|_| connect_from(from, socket_address(&lab, "a", INSIDE))).collect();
        assert!(clients.into_iter().all(|client| is_closed_without_reply(client, &request)), "{request:?}");
        let logged =
            format!("refused {from}: {UNKNOWN_ADDRESS_REASON}; allowed hosts: {}, {}", lab.ip("b"), lab.ip("w"));
        wait_line(&lab, "a", &logged);
        assert_eq!(log_lines(&lab, "a", &format!("{from}")).len(), 1);
    }
    wait_healthy(&lab);
    assert_undisturbed(&lab, &before);
}

#[test]
fn node_with_wrong_or_no_secret_gets_no_reply_and_both_sides_log_addresses() {
    let lab = Plan::new(&NODES).loopback();
    let [to_a, _to_b, _to_w] = gateways(&lab, FIRST);
    let text = one_resource(&lab, &[FIRST]);
    for (node, secret) in [("a", SECRET), ("b", "secret \"of another laboratory\"\n"), ("w", "")] {
        // Only a file without `node` lines can do without a secret.
        let old_form = format!(
            "control {}\nlisten tcp4://{}\nresource res {{\nexec /bin/false\nrole_on_start watchdog\n\
             on a {{ remote {b} friends {w} }}\non b {{ remote {a} friends {w} }}\non w {{ remote {a} {b} }}\n}}\n",
            lab.control_socket("w").display(),
            socket_address(&lab, "w", INSIDE),
            a = lab.ip("a"),
            b = lab.ip("b"),
            w = lab.ip("w")
        );
        lab.write_config(&if secret.is_empty() { old_form } else { text.replace(SECRET, secret) });
        lab.start(node);
    }
    for (node, advice) in [("b", "has another secret"), ("w", "With a `secret`, it is accepted from any address")] {
        let (from, expected) = (socket_address(&lab, node, INSIDE), lab.ip(node));
        let parts = [
            format!("from {} without an answer", from.ip()),
            format!("lists this node as {expected}"),
            advice.to_owned(),
        ];
        wait_for(&format!("{node} logs {parts:?}"), || {
            lab.log_text(node).lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
        wait_line(
            &lab,
            node,
            &format!("refused {}: {UNKNOWN_ADDRESS_REASON}; allowed hosts: {}", lab.ip("x"), lab.ip("a")),
        );
    }
    wait_for("b has shown its tag", || to_a.first_messages().iter().any(is_tagged));
    assert!(to_a.first_messages().iter().all(|first| !first.is_answered));
    assert_eq!(NODES.map(|node| lab.count(node, "start res")), [0; 3]);
}

#[test]
fn flood_of_unknown_clients_is_limited_and_blocks_no_known_node() {
    let lab = Plan::new(&NODES).loopback();
    let _gateways = gateways(&lab, FIRST);
    let friend = address(&lab, 99);
    lab.write_config(&format!("friends {friend}\n{}", one_resource(&lab, &[FIRST])));
    lab.start("w");
    let to = socket_address(&lab, "w", INSIDE);
    let descriptors = || process::descriptors(lab.pid("w")).len();
    let before = descriptors();
    let mut connections: Vec<TcpStream> = Vec::new();
    let mut flood = || {
        connections =
            (100..150).cycle().take(MAX_CONNECTIONS + 20).map(|last| connect_from(address(&lab, last), to)).collect();
        // This connection is queued behind the others, so its reply proves that all of them were accepted.
        let mut known = connect_from(friend, to);
        known.write_all(&framed(&List::new())).unwrap();
        assert!(read_message(&known).is_ok(), "a known address is answered");
        assert!(closes(&connections[0]), "the oldest has given way");
        assert!(descriptors() < before + 2 * MAX_WAITING, "{} descriptors, {before} before", descriptors());
        assert_eq!(lab.res("w").role, "watchdog");
    };
    flood();
    lab.start("a");
    // Without b, a needs the vote of w.
    wait_for("it runs on a", || {
        flood();
        lab.running("a") == 1
    });
}

#[test]
fn protocol_mismatch_is_logged_on_both_sides() {
    let lab = Plan::new(&NODES).loopback();
    lab.start("a");
    let hello = Hello { protocols: (2, 3), ..hello_of_b("res", &NODES) };
    let mut call = connect_from(lab.ip("b"), lab.listen_address("a"));
    call.write_all(&framed(&hello.encode())).unwrap();
    let (bytes, refusal) = read_message(&call).unwrap();
    let why = refusal.str("errmsg").unwrap();
    assert!(why.starts_with("b (hastmon 9.0) speaks protocol 2 to 3, a (hastmon ") && why.ends_with("1 to 1"), "{why}");
    wait_line(&lab, "a", why);

    // Now give the same refusal to a node that connects.
    let listener = TcpListener::bind(lab.listen_address("b")).unwrap();
    listener.set_nonblocking(true).unwrap();
    lab.start("w");
    lab.role("w", "watchdog");
    wait_for("the caller says why", || {
        if let Ok((mut client, _)) = listener.accept() {
            let _ = read_message(&client).and_then(|_| client.write_all(&bytes));
        }
        !log_lines(&lab, "w", why).is_empty()
    });
}

mod slow {
    use super::*;

    #[test]
    fn both_paths_of_a_link_work_through_nat_and_either_may_fail() {
        let lab = Plan::new(&NODES).loopback();
        let (first, second) = (gateways(&lab, FIRST), gateways(&lab, SECOND));
        lab.write_config(&one_resource(&lab, &[FIRST, SECOND]));
        lab.start_all();
        wait_healthy(&lab);
        wait_steady(&lab);
        let before = history(&lab);
        let mut both = [Some(first), Some(second)];
        for (at, network) in [FIRST, SECOND].into_iter().enumerate() {
            both[at] = None;
            assert_stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
            let again = both[at].insert(gateways(&lab, network));
            wait_for("the way has joined its links again", || {
                again.iter().all(|gateway| has_answered(gateway, "joins"))
                    && NODES.iter().all(|node| !lab.ctl(node, &["status"]).stdout.contains("  network: "))
            });
        }
        assert_undisturbed(&lab, &before);
    }

    #[test]
    fn nodes_behind_nat_vote_become_steady_answer_queries_and_take_over() {
        let (lab, [to_a, to_b, _to_w]) = lab_behind_nat();
        wait_steady(&lab);
        wait_for("the links are up", || has_answered(&to_a, "first_session") && has_answered(&to_b, "first_session"));
        let refused = lab.ctl("b", &["test-exec", "res"]);
        assert!(has_answered(&to_a, "inquiry") && refused.stderr.contains("runs on a"), "{refused:?}");
        assert_stays(LONG_ENOUGH, "it runs on", || lab.running("a") == 1);
        assert!(to_a.first_messages().iter().all(|first| is_tagged(first) || !first.is_answered));
        let logged =
            format!("b connects from {}, which is not its configured address: accepted by its key", lab.ip("x"));
        assert_eq!((log_lines(&lab, "a", &logged).len(), log_lines(&lab, "a", UNKNOWN_ADDRESS_REASON).len()), (1, 0));
        lab.power_off("a");
        lab.wait_status("b", "primary", "run");
        wait_for("w has voted for b", || lab.res("b").field("lease").contains("2 of 3 votes"));
    }
}
