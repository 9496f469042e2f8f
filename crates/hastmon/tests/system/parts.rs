//! Tests of a resource made of parts. It moves as a whole, and clients reach it on its current host.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::PORT;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};

const FLOATING: &str = "10.77.0.100";

/// Hosts whose resource consists of `parts` followed by a script. The script dispatches to each node's own script by
/// node name.
fn cluster(parts: &str) -> Option<Lab> {
    let lab = Plan::new(&["a", "b", "w"]).hosts()?;
    let script = lab.dir().join("res.sh");
    let text = format!("#!/bin/sh\nexec {}/\"${{HASTMON_NODE%%.*}}\"/res.sh \"$@\"\n", lab.dir().display());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let mut text = "secret \"of the laboratory alone\"\n".to_owned();
    for (token, node) in [("node", "a"), ("node", "b"), ("witness", "w")] {
        text += &format!(
            "{token} {node} {}\non {node} {{ control {} }}\n",
            lab.ip(node),
            lab.control_socket(node).display()
        );
    }
    lab.write_config(&format!("{text}resource res {{\n{parts}\nexec {}\n}}\n", script.display()));
    Some(lab)
}

/// The addresses of a host, without their prefixes.
fn addresses(lab: &Lab, node: &str) -> Vec<String> {
    let output = run(lab.hosts().command(node, "ip").args(["-o", "addr", "show", "dev", "eth0"])).stdout;
    let words: Vec<&str> = output.split_whitespace().collect();
    let address =
        |pair: &[&str]| pair.first().is_some_and(|token| token.starts_with("inet")).then(|| pair[1].to_owned());
    words.windows(2).filter_map(address).filter_map(|found| Some(found.split('/').next()?.to_owned())).collect()
}

fn has_floating_address(lab: &Lab, node: &str) -> bool {
    addresses(lab, node).iter().any(|address| address == FLOATING)
}

/// The witness's neighbour table entry for the floating address.
fn known_to_clients(lab: &Lab) -> String {
    run(lab.hosts().command("w", "ip").args(["neigh", "show", FLOATING])).stdout
}

fn hardware_address(lab: &Lab, node: &str) -> String {
    let text = run(lab.hosts().command(node, "cat").arg("/sys/class/net/eth0/address")).stdout;
    text.trim().to_owned()
}

#[test]
fn address_moves_with_the_service_and_clients_learn_the_new_host_at_once() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    lab.start_all();
    let first = wait_some("it runs", || {
        ["a", "b"].into_iter().find(|node| lab.running(node) > 0 && has_floating_address(&lab, node))
    });
    let other = if first == "a" { "b" } else { "a" };
    // Connect to the daemon's port, because it is known to have a listener.
    let place = SocketAddr::from((FLOATING.parse::<Ipv4Addr>().unwrap(), PORT));
    let reach = || lab.hosts().inside("w", || TcpStream::connect_timeout(&place, WAIT_TIMEOUT)).map(drop);
    reach().unwrap();
    assert!(known_to_clients(&lab).contains(&hardware_address(&lab, first)));
    lab.power_off(first);
    lab.wait_runs(other);
    // The address starts before the script, so it has already been announced.
    assert!(has_floating_address(&lab, other));
    assert!(known_to_clients(&lab).contains(&hardware_address(&lab, other)), "{}", known_to_clients(&lab));
    reach().unwrap();
}

#[test]
fn lost_part_is_restarted_alone_and_a_switchover_moves_all_parts() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    lab.start_all();
    lab.wait_runs("a");
    lab.wait_status("a", "primary", "run");
    let service = lab.services("a");
    let shown = lab.ctl("a", &["status"]).stdout;
    assert!(shown.contains(&format!("  exec: address {FLOATING}/24; exec /")), "{shown}");
    // Remove the address, as a restarted network manager would.
    let removed = run(lab.hosts().command("a", "ip").args(["addr", "del", &format!("{FLOATING}/32"), "dev", "eth0"]));
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    wait_for("the address is back", || has_floating_address(&lab, "a"));
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.services("a"), service, "the service went on");
    let moved = lab.ctl("a", &["switchover", "res", "b"]);
    assert_eq!(moved.code, 0, "{moved:?}");
    lab.wait_runs("b");
    assert_eq!((has_floating_address(&lab, "a"), has_floating_address(&lab, "b")), (false, true));
    assert!(addresses(&lab, "a").contains(&lab.ip("a").to_string()), "the host keeps its own address");
    assert!(lab.log_text("a").contains("does not run"), "the log names the part that was lost");
}

/// Replaces a text in the configuration, and reloads all nodes. Returns the output on node a.
fn edit(lab: &Lab, old: &str, new: &str) -> String {
    lab.write_config(&fs::read_to_string(lab.config()).unwrap().replace(old, new));
    let [a, ..] = ["a", "b", "w"].map(|node| lab.ctl(node, &["reload"]));
    assert_eq!(a.code, 0, "{a:?}");
    a.stdout
}

fn wait_for_floating(lab: &Lab, node: &str, wanted: &[&str]) {
    wait_for(&format!("{node} has {wanted:?}"), || {
        addresses(lab, node).iter().filter(|address| address.starts_with("10.77.0.10")).eq(wanted)
    });
}

#[test]
fn one_part_is_restarted_alone_and_its_failure_is_reported() {
    let Some(lab) = cluster("address 10.77.0.100/24") else { return };
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    let calls = || (lab.count("a", "start res"), lab.count("a", "stop res"));
    for (part, code, expected) in [("none", 1, (1, 0)), ("1", 0, (1, 0)), ("res.sh", 0, (2, 1))] {
        let output = lab.ctl("a", &["restart", "res", part]);
        assert_eq!((output.code, calls(), has_floating_address(&lab, "a")), (code, expected, true), "{output:?}");
    }
    lab.before_hook("a", "start", "exit 1");
    assert_eq!(lab.ctl("a", &["restart", "res", "exec"]).code, 1);
    lab.clear_before("a", "start");
    wait_for("it is started again", || lab.running("a") == 1);
}

#[test]
fn reload_changes_addresses_without_touching_the_other_parts() {
    let Some(lab) = cluster("# none") else { return };
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    lab.start("b");
    let (one, two) = ("address 10.77.0.100/24", "address 10.77.0.101/24");
    assert!(!edit(&lab, "# none", one).contains("Restarts"));
    wait_for_floating(&lab, "a", &[FLOATING]);
    edit(&lab, one, &format!("{two}\n{one}"));
    wait_for_floating(&lab, "a", &[FLOATING, "10.77.0.101"]);
    assert_eq!(lab.ctl("a", &["pause", "res"]).code, 0);
    edit(&lab, one, "");
    assert!(has_floating_address(&lab, "a"), "a pause postpones the change");
    assert_eq!(lab.ctl("a", &["resume", "res"]).code, 0);
    wait_for_floating(&lab, "a", &["10.77.0.101"]);
    edit(&lab, two, "# none");
    wait_for_floating(&lab, "a", &[]);
    edit(&lab, "# none", one);
    wait_for_floating(&lab, "a", &[FLOATING]);
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
    wait_for("it has moved", || lab.ctl("a", &["switchover", "res", "b"]).code == 0);
    assert_eq!((has_floating_address(&lab, "a"), has_floating_address(&lab, "b")), (false, true));
}

#[test]
fn optional_part_is_added_reported_and_restarted_without_the_others() {
    let Some(lab) = cluster("address 10.77.0.100/24") else { return };
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    lab.start("b");
    let [go, done] = ["go", "done"].map(|name| lab.dir().join(name));
    let worker = format!("mv {} {} && exec sleep 1000", go.display(), done.display());
    assert!(
        !edit(&lab, "res.sh\n", &format!("res.sh\noptional process /bin/sh -c \"{worker}\"\n")).contains("Restarts")
    );
    wait_for("the witness warns", || {
        let probe = lab.ctl("w", &["status", "--probe"]).stdout;
        probe.contains("WARNING") && probe.contains("optional process")
    });
    fs::write(go, "").unwrap();
    wait_for("the part is started again", || done.exists());
    let asked = [("a", "res"), ("b", "res"), ("a", "none")];
    assert_eq!(asked.map(|(node, name)| lab.ctl(node, &["is-primary", name]).code), [0, 1, 66]);
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn check_is_repeated_after_the_addresses_have_changed() {
    let check = format!("check command /bin/sh -c \"ip address | grep -q {FLOATING}/\" interval 600");
    let Some(lab) = cluster(&format!("address {FLOATING}/24\n{check}")) else { return };
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    edit(&lab, &format!("address {FLOATING}/24"), "address 10.77.0.101/24");
    wait_for("the check has failed", || lab.ctl("a", &["status"]).stdout.contains("has not passed on a yet"));
}

#[test]
fn worker_killed_while_it_changes_addresses_leaves_none_behind() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    let worker = lab.res("a").worker.unwrap();
    hastmon_harness::process::freeze(worker);
    edit(&lab, FLOATING, "10.77.0.101");
    hastmon_harness::process::signal(worker, Signal::KILL);
    wait_for_floating(&lab, "a", &["10.77.0.101"]);
    lab.wait_status("a", "primary", "run");
}

/// Gives a host an address in the service's subnet. Without one, the host has no interface for the floating address.
fn join_subnet(lab: &Lab, node: &str, number: u8) {
    let address = format!("10.88.0.{number}/24");
    let output = run(lab.hosts().command(node, "ip").args(["addr", "add", &address, "dev", "eth0"]));
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn standby_that_cannot_run_a_part_is_reported_as_unready_on_all_nodes() {
    let Some(lab) = cluster("address 10.88.0.100/24") else { return };
    join_subnet(&lab, "a", 1);
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_runs("a");
    lab.start("b");
    let why = "address 10.88.0.100/24: ";
    wait_for("b says so", || lab.res("b").field("standby").starts_with(&format!("cannot take over: {why}")));
    wait_for("a says so", || lab.res("a").field("lacks").starts_with(&format!("b would not take over: {why}")));
    assert!(lab.log_text("b").contains(&format!("[WARNING] [res] the resource cannot run on this node: {why}")));
    let checked = lab.ctl("a", &["check"]).stdout;
    assert!(checked.contains("any 1 may fail when all of them work, and none now"), "{checked}");
    assert!(checked.contains("! res: address 10.88.0.100/24 cannot run on b [standby-not-ready]"), "{checked}");
    let unwrapped = checked.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(unwrapped.contains(&format!("b would take over only as a last resort: {why}")), "{checked}");
    join_subnet(&lab, "b", 2);
    wait_for("b is ready", || lab.res("b").field("standby").starts_with("would take over in about"));
    wait_for("a knows", || lab.ctl("a", &["check"]).stdout.contains("any 1 may fail\n"));
}

#[test]
fn standby_without_link_for_the_address_reports_it_and_refuses_switchover() {
    let Some(lab) = cluster("address 10.88.0.100/24") else { return };
    let ip = |node: &str, words: &str| {
        let output = run(lab.hosts().command(node, "ip").args(words.split(' ')));
        assert_eq!(output.code, 0, "{output:?}");
    };
    join_subnet(&lab, "a", 1);
    for words in ["link add v0 up type veth peer name v1", "link set v1 up", "addr add 10.88.0.2/24 dev v0"] {
        ip("b", words);
    }
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_runs("a");
    lab.start("b");
    wait_for("b is ready", || lab.res("b").field("standby").starts_with("would take over in about"));
    wait_for("a has called b", || lab.res("a").is_connected());
    ip("b", "link set v1 down");
    wait_for("b says so", || lab.res("b").field("standby").contains("v0 has no link"));
    wait_for("a has heard it", || lab.ctl("a", &["status"]).stdout.contains("v0 has no link"));
    let refused = lab.ctl("a", &["switchover", "res", "b"]);
    assert!(refused.code == 1 && refused.stderr.contains("v0 has no link"), "{refused:?}");
    assert_eq!(lab.count("a", "stop res"), 0);
}

#[test]
fn standby_keeps_its_own_address_if_that_is_configured_as_floating() {
    let Some(lab) = cluster("address 10.88.0.2/24") else { return };
    join_subnet(&lab, "a", 1);
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_runs("a");
    join_subnet(&lab, "b", 2);
    lab.start("b");
    lab.wait_status("b", "secondary", "stopped");
    let why = "address 10.88.0.2/24: 10.88.0.2 is this host's own address: eth0 has no other address in 10.88.0.0/24";
    wait_for("b says so", || lab.res("b").field("standby").starts_with(&format!("cannot take over: {why}")));
    assert!(addresses(&lab, "b").contains(&"10.88.0.2".to_owned()));
    let log = lab.log_text("b");
    assert!(log.contains(&format!("[WARNING] [res] the resource cannot run on this node: {why}")), "{log}");
    assert!(!log.contains("MAY STILL RUN"), "{log}");
    assert!(lab.running("a") > 0);
}

#[test]
fn failed_part_is_named_instead_of_an_exit_code() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    ["a", "b"].into_iter().for_each(|node| lab.before_hook(node, "start", "exit 1"));
    lab.start_all();
    // The result of the following `status` run is on a separate line.
    let reported = |node: &str| {
        lab.ctl(node, &["status"]).stdout.lines().find(|line| line.contains("script: start: ")).map(str::to_owned)
    };
    let script = wait_some("a start has failed", || ["a", "b"].into_iter().find_map(reported));
    assert!(script.contains("start: exec /") && !script.contains("exit code"), "{script}");
}

#[test]
fn reload_refuses_an_unusable_part_and_the_resource_keeps_running() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    lab.start_all();
    let first = wait_some("it runs", || {
        ["a", "b"].into_iter().find(|node| lab.running(node) > 0 && has_floating_address(&lab, node))
    });
    let service = lab.services(first);
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&text.replace(&format!("{FLOATING}/24"), &format!("{FLOATING}/24 eth7")));
    let refused = run(lab
        .hosts()
        .command(first, hastmon_harness::programs::hastmonctl().to_str().unwrap())
        .args(["reload", "-n", first, "-c"])
        .arg(lab.config()));
    assert_eq!(refused.code, 78, "{refused:?}");
    assert!(refused.stderr.contains("there is no interface eth7"), "{}", refused.stderr);
    assert!(refused.stderr.contains("keeps its previous configuration"), "{}", refused.stderr);
    assert_eq!(lab.services(first), service);
    assert!(has_floating_address(&lab, first));
    // SIGHUP requests the same reload, but the refusal appears only in the log.
    let reported = || lab.log_text(first).matches("there is no interface eth7").count();
    let before = reported();
    lab.signal(first, Signal::HUP);
    wait_for("the log says why", || reported() > before);
    assert!(has_floating_address(&lab, first));
}

#[test]
fn slow_stopping_service_is_killed_at_lease_expiry_and_delays_no_takeover() {
    let Some(lab) = cluster("stop_timeout 60s\nkill_timeout 500ms") else { return };
    ["a", "b"].into_iter().for_each(|node| lab.before_hook(node, "stop", "sleep 50"));
    lab.start_all();
    let first = wait_some("it runs", || ["a", "b"].into_iter().find(|node| lab.running(node) > 0));
    let other = if first == "a" { "b" } else { "a" };
    lab.wait_status(other, "secondary", "stopped");
    let shown = lab.ctl(first, &["check"]).stdout;
    assert!(shown.contains("power loss: started elsewhere after     3.5"), "{shown}");
    // The host is alive but isolated. A clean stop would take longer than the other nodes wait.
    lab.hosts().isolate(first);
    lab.wait_call(first, "kill res", 1);
    lab.wait_runs(other);
    assert_eq!(lab.count(first, "stop res"), 0);
    lab.hosts().heal();
}
