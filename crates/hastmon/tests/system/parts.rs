//! Tests of a resource made of parts. It moves as a whole, and clients reach it on its current host.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use crate::support::command::run;
use crate::support::lab::Lab;
use crate::support::peer::PORT;
use crate::support::plan::Plan;
use crate::support::time::{PATIENCE, wait_for, wait_some};

const FLOATING: &str = "10.77.0.100";

/// Hosts whose resource consists of `parts` followed by a script. The script dispatches to each node's own script by
/// node name.
fn cluster(parts: &str) -> Option<Lab> {
    let lab = Plan::new(&["a", "b", "w"]).lease().hosts()?;
    let script = lab.dir().join("res.sh");
    let text = format!("#!/bin/sh\nexec {}/\"${{HASTMON_NODE%%.*}}\"/res.sh \"$@\"\n", lab.dir().display());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let mut text = "secret \"of the laboratory alone\"\n".to_owned();
    for (word, node) in [("node", "a"), ("node", "b"), ("witness", "w")] {
        text += &format!(
            "{word} {node} {}\non {node} {{ control {} }}\n",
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
    let address = |pair: &[&str]| pair.first().is_some_and(|word| word.starts_with("inet")).then(|| pair[1].to_owned());
    words.windows(2).filter_map(address).filter_map(|found| Some(found.split('/').next()?.to_owned())).collect()
}

fn has(lab: &Lab, node: &str) -> bool {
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
fn an_address_moves_with_the_service_and_clients_that_knew_the_old_host_know_the_new_one_at_once() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    lab.start_all();
    let first = wait_some("it runs", || ["a", "b"].into_iter().find(|node| lab.running(node) > 0 && has(&lab, node)));
    let other = if first == "a" { "b" } else { "a" };
    // Connect to the daemon's port, because it is known to have a listener.
    let place = SocketAddr::from((FLOATING.parse::<Ipv4Addr>().unwrap(), PORT));
    let reach = || lab.hosts().inside("w", || TcpStream::connect_timeout(&place, PATIENCE)).map(drop);
    reach().unwrap();
    assert!(known_to_clients(&lab).contains(&hardware_address(&lab, first)));
    lab.power_off(first);
    lab.wait_runs(other);
    // The address starts before the script, so it has already been announced.
    assert!(has(&lab, other));
    assert!(known_to_clients(&lab).contains(&hardware_address(&lab, other)), "{}", known_to_clients(&lab));
    reach().unwrap();
}

#[test]
fn a_part_that_is_lost_comes_back_alone_and_a_switchover_takes_all_of_them_away() {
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
    wait_for("the address is back", || has(&lab, "a"));
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.services("a"), service, "the service went on");
    let moved = lab.ctl("a", &["switchover", "res", "b"]);
    assert_eq!(moved.code, 0, "{moved:?}");
    lab.wait_runs("b");
    assert_eq!((has(&lab, "a"), has(&lab, "b")), (false, true));
    assert!(addresses(&lab, "a").contains(&lab.ip("a").to_string()), "the host keeps its own address");
    assert!(lab.log_text("a").contains("does not run"), "the log names the part that was lost");
}

/// Gives a host an address in the service's subnet. Without one, the host has no interface for the floating address.
fn join_subnet(lab: &Lab, node: &str, number: u8) {
    let address = format!("10.88.0.{number}/24");
    let output = run(lab.hosts().command(node, "ip").args(["addr", "add", &address, "dev", "eth0"]));
    assert_eq!(output.code, 0, "{output:?}");
}

#[test]
fn a_standby_that_lacks_what_the_service_needs_promises_nothing_on_any_node() {
    let Some(lab) = cluster("address 10.88.0.100/24") else { return };
    join_subnet(&lab, "a", 1);
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_runs("a");
    lab.start("b");
    let why = "address 10.88.0.100/24: ";
    wait_for("b says so", || lab.res("b").says("standby").starts_with(&format!("cannot take over: {why}")));
    wait_for("a says so", || lab.res("a").says("lacks").starts_with(&format!("b would not take over: {why}")));
    assert!(lab.log_text("b").contains(&format!("[WARNING] [res] the resource cannot run on this node: {why}")));
    let checked = lab.ctl("a", &["check"]).stdout;
    assert!(checked.contains("any 1 may fail when all of them work, and none now"), "{checked}");
    assert!(
        checked.contains(&format!("warning: res: no node may fail now: b would not take over: {why}")),
        "{checked}"
    );
    join_subnet(&lab, "b", 2);
    wait_for("b is ready", || lab.res("b").says("standby").starts_with("would take over in about"));
    wait_for("a knows", || lab.ctl("a", &["check"]).stdout.contains("any 1 may fail\n"));
}

#[test]
fn a_standby_that_has_just_lost_the_link_of_the_address_says_so_and_nothing_is_stopped_for_it() {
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
    wait_for("b is ready", || lab.res("b").says("standby").starts_with("would take over in about"));
    wait_for("a has called b", || lab.res("a").is_connected());
    ip("b", "link set v1 down");
    wait_for("b says so", || lab.res("b").says("standby").contains("v0 has no link"));
    wait_for("a has heard it", || lab.ctl("a", &["status"]).stdout.contains("v0 has no link"));
    let refused = lab.ctl("a", &["switchover", "res", "b"]);
    assert!(refused.code == 1 && refused.stderr.contains("v0 has no link"), "{refused:?}");
    assert_eq!(lab.count("a", "stop res"), 0);
}

#[test]
fn a_standby_whose_own_address_is_named_by_mistake_keeps_it_and_says_that_it_cannot_take_over() {
    let Some(lab) = cluster("address 10.88.0.2/24") else { return };
    join_subnet(&lab, "a", 1);
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_runs("a");
    join_subnet(&lab, "b", 2);
    lab.start("b");
    lab.wait_status("b", "secondary", "stopped");
    let why = "address 10.88.0.2/24: 10.88.0.2 is this host's own: eth0 has no other address in 10.88.0.0/24";
    wait_for("b says so", || lab.res("b").says("standby").starts_with(&format!("cannot take over: {why}")));
    assert!(addresses(&lab, "b").contains(&"10.88.0.2".to_owned()));
    let log = lab.log_text("b");
    assert!(log.contains(&format!("[WARNING] [res] the resource cannot run on this node: {why}")), "{log}");
    assert!(!log.contains("MAY STILL RUN"), "{log}");
    assert!(lab.running("a") > 0);
}

#[test]
fn a_part_that_does_not_run_is_named_in_the_place_of_an_exit_code() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    ["a", "b"].into_iter().for_each(|node| lab.before(node, "start", "exit 1"));
    lab.start_all();
    // The result of the following `status` run is on a separate line.
    let told = |node: &str| {
        lab.ctl(node, &["status"]).stdout.lines().find(|line| line.contains("script: start: ")).map(str::to_owned)
    };
    let script = wait_some("a start has failed", || ["a", "b"].into_iter().find_map(told));
    assert!(script.contains("start: exec /") && !script.contains("exit code"), "{script}");
}

#[test]
fn a_reload_refuses_a_part_that_cannot_work_and_what_runs_goes_on() {
    let Some(lab) = cluster(&format!("address {FLOATING}/24")) else { return };
    lab.start_all();
    let first = wait_some("it runs", || ["a", "b"].into_iter().find(|node| lab.running(node) > 0 && has(&lab, node)));
    let service = lab.services(first);
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&text.replace(&format!("{FLOATING}/24"), &format!("{FLOATING}/24 eth7")));
    let refused = run(lab
        .hosts()
        .command(first, env!("CARGO_BIN_EXE_hastmonctl"))
        .args(["reload", "-n", first, "-c"])
        .arg(lab.config()));
    assert_eq!(refused.code, 78, "{refused:?}");
    assert!(refused.stderr.contains("there is no interface eth7"), "{}", refused.stderr);
    assert!(refused.stderr.contains("goes on with the configuration that it had"), "{}", refused.stderr);
    assert_eq!(lab.services(first), service);
    assert!(has(&lab, first));
    // SIGHUP requests the same reload, but the refusal appears only in the log.
    let told = || lab.log_text(first).matches("there is no interface eth7").count();
    let before = told();
    lab.signal(first, Signal::HUP);
    wait_for("the log says why", || told() > before);
    assert!(has(&lab, first));
}

#[test]
fn a_service_that_takes_a_minute_to_stop_is_killed_when_its_lease_is_over_and_delays_no_takeover() {
    let Some(lab) = cluster("stop_timeout 60s\nkill_timeout 500ms") else { return };
    ["a", "b"].into_iter().for_each(|node| lab.before(node, "stop", "sleep 50"));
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
