//! The same figures for keepalived, which moves an address between two hosts (VRRP) and is the usual choice without a
//! cluster manager.
//!
//! Its notify scripts start and stop the resource, and its check tests a service that runs on both hosts, as keepalived
//! is meant to be used. It runs only in the lab's network namespaces, so its VRRP messages reach no other host.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{await_moment, host_memory_kb, hosts, plan, pss_kb, with_cheap_script};
use crate::idle::{SETTLE_TIME, START_TIMEOUT, idle};
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::process::{signal, title};
use hastmon_harness::time::{now_ns, pause, seconds, wait_for, wait_some_within};

/// The maximum number of virtual routers on one network.
const MAX_ROUTERS: usize = 255;

/// For how long the master is cut off from the other host.
const CUT: Duration = Duration::from_secs(10);

/// The time for the backup to pass its first check and to hear the master.
const BACKUP_READY_TIME: Duration = Duration::from_secs(2);

/// The checked service. It runs on both hosts, like a server that listens on a floating address.
const SERVICE: &str = "service";

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("r{number}"))
}

/// The configuration of one of the two hosts.
fn config(lab: &Lab, node: &str, count: usize, interval: &str) -> String {
    let (script, other) = (lab.script(node).display().to_string(), if node == "a" { "b" } else { "a" });
    let (state, priority) = if node == "a" { ("MASTER", 150) } else { ("BACKUP", 100) };
    let mut text = "global_defs {\n vrrp_version 3\n script_user root\n}\n".to_owned();
    for (number, name) in names(count).enumerate() {
        write!(
            text,
            "vrrp_script check_{name} {{\n script \"{script} status {SERVICE}\"\n interval 1\n fall 1\n rise 1\n}}\n\
             vrrp_instance {name} {{\n state {state}\n interface eth0\n virtual_router_id {}\n priority {priority}\n advert_int {interval}\n\
             unicast_src_ip {}\n unicast_peer {{\n {}\n }}\n virtual_ipaddress {{\n 10.77.1.{}/32\n }}\n track_script {{\n check_{name}\n }}\n\
             notify_master \"{script} start {name}\"\n",
            number + 1,
            lab.ip(node),
            lab.ip(other),
            number + 1,
        )
        .unwrap();
        for change in ["backup", "fault", "stop"] {
            writeln!(text, " notify_{change} \"{script} stop {name}\"").unwrap();
        }
        text += "}\n";
    }
    text
}

/// Starts keepalived with the file `keepalived.conf` in the node's directory.
pub(crate) fn spawn(lab: &Lab, node: &str) {
    let pidfile = |name: &str| lab.node_dir(node).join(name);
    let mut command = lab.hosts().command(node, "keepalived");
    command
        .args(["--vrrp", "--dont-fork", "--log-console", "--use-file"])
        .arg(lab.node_dir(node).join("keepalived.conf"));
    command.arg("--pid").arg(pidfile("pid")).arg("--vrrp_pid").arg(pidfile("vrrp.pid"));
    let log = File::create(lab.log_path(node)).unwrap();
    #[expect(clippy::zombie_processes, reason = "it runs until the laboratory ends all processes of its hosts")]
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
}

/// Starts two hosts with keepalived, where `a` is the master of all instances.
pub(crate) fn running(count: usize, interval: &str) -> Lab {
    assert!(count <= MAX_ROUTERS, "keepalived has {MAX_ROUTERS} routers on a network at most");
    let lab = with_cheap_script(hosts(plan()));
    for node in ["a", "b"] {
        File::create(lab.node_dir(node).join("run").join(SERVICE)).unwrap();
        // keepalived resolves a link and runs the target under its own name, which does not identify the lab. So use a
        // copy.
        let program = lab.script(node).canonicalize().unwrap();
        fs::remove_file(lab.script(node)).unwrap();
        fs::copy(program, lab.script(node)).unwrap();
        let file = lab.node_dir(node).join("keepalived.conf");
        fs::write(&file, config(&lab, node, count, interval)).unwrap();
        spawn(&lab, node);
    }
    wait_some_within(START_TIMEOUT, "all have their master", || {
        (runs(&lab, "a") == count && runs(&lab, "b") == 0).then_some(())
    });
    pause(BACKUP_READY_TIME);
    await_moment(Duration::from_secs_f64(interval.parse().unwrap()));
    lab
}

/// The number of resources running on a host, without the checked service.
fn runs(lab: &Lab, node: &str) -> usize {
    lab.running(node).saturating_sub(1)
}

/// The keepalived processes on a host: the parent, and the child that does the work.
fn processes(lab: &Lab, node: &str) -> Vec<i32> {
    let read = |name: &str| fs::read_to_string(lab.node_dir(node).join(name)).unwrap().trim().parse().unwrap();
    let all = vec![read("pid"), read("vrrp.pid")];
    assert!(
        all.iter().all(|pid| title(*pid).is_some_and(|title| title.contains("keepalived"))),
        "they are keepalived's: {all:?}"
    );
    all
}

/// The time from isolating the host until the other one starts the resource.
pub(crate) fn host_dies(interval: &str) -> f64 {
    let lab = running(1, interval);
    // With a short interval, the backup can take over before the isolated host has been killed.
    lab.allow_overlap();
    lab.hosts().isolate("a");
    let start = now_ns();
    lab.power_off("a");
    seconds(lab.wait_after(start, "b", "up r0").saturating_sub(start))
}

/// The failover time and the downtime after a signal to the parent process only.
pub(crate) fn daemon_ends(by: Signal) -> Vec<f64> {
    let lab = running(1, "1");
    lab.allow_overlap();
    let start = now_ns();
    signal(processes(&lab, "a")[0], by);
    let (up, down) = (lab.wait_after(start, "b", "up r0"), lab.wait_after(start, "a", "down r0"));
    vec![seconds(up.saturating_sub(start)), seconds(up.saturating_sub(down))]
}

/// keepalived does not restart a dead service. The other host gets the address instead.
pub(crate) fn resource_dies() -> f64 {
    let lab = running(1, "1");
    lab.allow_overlap();
    let start = now_ns();
    fs::remove_file(lab.node_dir("a").join("run").join(SERVICE)).unwrap();
    seconds(lab.wait_after(start, "b", "up r0").saturating_sub(start))
}

/// How long both hosts were master while the first was cut off.
pub(crate) fn isolated() -> f64 {
    let lab = running(1, "1");
    lab.allow_overlap();
    lab.hosts().isolate("a");
    pause(CUT);
    lab.hosts().heal();
    wait_for("one of them is master", || runs(&lab, "a") + runs(&lab, "b") == 1);
    let twice = overlaps(&lab.events());
    seconds(twice.iter().filter_map(|overlap| Some(overlap.until_ns? - overlap.from_ns)).sum())
}

/// The figures for one resource. keepalived has no control socket, so the status figures are NaN.
pub(crate) fn one() -> Vec<f64> {
    let lab = running(1, "1");
    pause(SETTLE_TIME);
    let pids = processes(&lab, "a");
    let [own, _, packets, bytes] = idle(&lab, &pids, 1.0);
    vec![own, packets, bytes, pss_kb(pids[0]), pss_kb(pids[1]), host_memory_kb(&pids), f64::NAN, f64::NAN]
}

/// The figures for many resources; empty if keepalived cannot have that many.
pub(crate) fn many(count: usize) -> Vec<f64> {
    if count > MAX_ROUTERS {
        return Vec::new();
    }
    let resources = f64::from(u32::try_from(count).unwrap());
    let start = now_ns();
    let lab = running(count, "1");
    let last = lab.events().iter().filter(|event| event.call().starts_with("up ")).map(|event| event.at_ns).max();
    pause(SETTLE_TIME);
    let pids = processes(&lab, "a");
    let idle = idle(&lab, &pids, resources);
    let memory = [pids.iter().copied().map(pss_kb).sum::<f64>() / resources, pss_kb(pids[0])];
    let died = now_ns();
    lab.power_off("a");
    wait_some_within(START_TIMEOUT, "all run elsewhere", || (runs(&lab, "b") == count).then_some(()));
    let elsewhere = seconds(now_ns() - died);
    let all_run = seconds(last.expect("they run").saturating_sub(start));
    [[all_run].as_slice(), &idle, &memory, &[f64::NAN; 5], &[f64::NAN, elsewhere]].concat()
}
