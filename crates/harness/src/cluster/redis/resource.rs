//! A cluster with one replicated resource of any kind, whose daemons the test starts and stops one by one.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::cluster::settings::Settings;
use crate::command::Output;
use crate::time::{pause, wait_for, wait_some};
use crate::{process, web};

pub const NAME: &str = "data";
const METRICS_PORT: u16 = 9458;
/// Exit code of hastmonctl when it cannot reach the daemon.
const UNREACHABLE: i32 = 71;
/// The arguments of hastmonctl whose output has the copies.
pub const STATUS: &[&str] = &["status", "--json"];

/// Hosts without control groups, where hastmon can suspend a server only by a signal. The contract has them.
pub fn hosts(members: &'static [&'static str]) -> Settings {
    Settings { has_groups: false, ..Settings::new(members, &["cache"]) }
}

/// Writes a configuration whose resource has these lines.
pub fn configure(cluster: &Cluster, lines: &str) {
    cluster.configure(&format!("metrics {METRICS_PORT}\nresource {NAME} {{\n{lines}\n}}\n"));
}

/// The names of the data nodes.
pub fn nodes(cluster: &Cluster) -> impl Iterator<Item = &'static str> {
    cluster.site.nodes().map(|node| node.name)
}

/// The first data node other than `node`.
pub fn other(cluster: &Cluster, node: &str) -> &'static str {
    nodes(cluster).find(|other| *other != node).unwrap()
}

/// Runs hastmonctl with the resource's name as its last argument, and expects success.
#[track_caller]
pub fn order(cluster: &Cluster, node: &str, arguments: &[&str]) -> String {
    let output = cluster.ctl(node, &[arguments, &[NAME]].concat());
    assert_eq!(output.code, 0, "{arguments:?} on {node}: {output:?}");
    output.stdout
}

/// The output of a node's daemons and of its init, from all boots.
pub fn log(cluster: &Cluster, node: &str) -> String {
    fs::read_to_string(cluster.site.logs().join(node).join("console.log")).unwrap()
}

/// A node's metrics; empty if it does not answer.
pub fn metrics(cluster: &Cluster, node: &str) -> String {
    let scrape = || web::get(([127, 0, 0, 1], METRICS_PORT).into(), "/metrics", Duration::from_secs(10));
    cluster.site.hosts.inside(node, scrape).unwrap_or_default()
}

// Hosts and processes

/// Boots a host that is off, without starting its daemon.
pub fn boot(cluster: &Cluster, node: &str) {
    crate::cluster::boot(cluster.site.machine(node), &cluster.settings);
}

pub fn power_off(cluster: &Cluster, node: &str) {
    cluster.site.machine(node).power_off();
}

/// Starts a node's daemon and waits until it answers. A host that is off boots first.
#[track_caller]
pub fn start(cluster: &Cluster, node: &str) {
    let machine = cluster.site.machine(node);
    if !machine.is_on() {
        boot(cluster, node);
    }
    let _ = fs::remove_file(machine.path("/run/no-restarts"));
    machine.start_service();
    wait_for(&format!("the daemon of {node} answers"), || cluster.ctl(node, &["status"]).code != UNREACHABLE);
}

pub fn start_all(cluster: &Cluster) {
    cluster.site.members().for_each(|member| start(cluster, member.name));
}

/// Stops a node's daemon with SIGTERM. It must exit with 0, and stays down until `start`.
#[track_caller]
pub fn stop(cluster: &Cluster, node: &str) {
    cluster.site.machine(node).disable_restarts();
    end_daemon(cluster, node, || process::signal(cluster.daemon(node).unwrap(), Signal::TERM));
}

/// Replaces a node's daemon through `hastmonctl leave`, and waits until the next one answers.
#[track_caller]
pub fn replace_daemon(cluster: &Cluster, node: &str) {
    end_daemon(cluster, node, || {
        let output = cluster.ctl(node, &["leave"]);
        assert_eq!(output.code, 0, "leave on {node}: {output:?}");
    });
    start(cluster, node);
}

#[track_caller]
fn end_daemon(cluster: &Cluster, node: &str, end: impl FnOnce()) {
    let earlier = log(cluster, node).len();
    end();
    let code = wait_some(&format!("the daemon of {node} has ended"), || {
        let text = log(cluster, node);
        Some(text[earlier..].split_once("init: the service ended with ")?.1.split_once('\n')?.0.to_owned())
    });
    assert_eq!(code, "0", "the exit code of the daemon of {node}");
}

/// The replica helper of a node's current daemon.
#[track_caller]
pub fn helper(cluster: &Cluster, node: &str) -> i32 {
    let is_helper = |pid: &i32| process::title(*pid).is_some_and(|title| title.starts_with("hastmon replica"));
    wait_some("the helper runs", || process::children(cluster.daemon(node)?).into_iter().find(is_helper))
}

/// The resource's worker on the primary.
#[track_caller]
pub fn worker(cluster: &Cluster, primary: &str) -> i32 {
    let wanted = format!("hastmon: {NAME} (primary)");
    let found = cluster.site.machine(primary).titled(|title| title == wanted);
    // A child has the worker's title until it has loaded its program.
    let is_child = |pid: i32| process::stat(pid).is_none_or(|stat| found.iter().any(|(_, pid)| *pid == stat.parent));
    found.iter().map(|(_, pid)| *pid).find(|pid| !is_child(*pid)).expect("the worker runs")
}

// Copies

/// The entry for the copy on `node`, as `observer` shows it.
pub fn copy(cluster: &Cluster, observer: &str, node: &str) -> Value {
    copy_in(&cluster.ctl(observer, STATUS), node)
}

/// The entry for the copy on `node` in an output of [`STATUS`]; null if there is none.
pub fn copy_in(status: &Output, node: &str) -> Value {
    let status: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
    let mut copies = status["resources"][0]["replication"]["copies"].as_array().into_iter().flatten();
    copies.find(|copy| copy["node"] == node).cloned().unwrap_or_default()
}

/// Waits until all data nodes with a daemon see each other in sync, with one primary. Returns that primary.
#[track_caller]
pub fn wait_in_sync(cluster: &Cluster) -> &'static str {
    let up: Vec<_> = nodes(cluster).filter(|node| cluster.daemon(node).is_some()).collect();
    wait_in_sync_among(&up, |node| cluster.ctl(node, STATUS))
}

/// Like `wait_in_sync`, for any rig. `status` runs [`STATUS`] on one of the `nodes`.
#[track_caller]
pub fn wait_in_sync_among<'a>(nodes: &[&'a str], status: impl Fn(&str) -> Output) -> &'a str {
    let primary_for = |observer: &&str| {
        // Frequent calls of hastmonctl would take the processor from the servers.
        pause(Duration::from_millis(50));
        let status = status(observer);
        let is = |node: &str, state: &str| {
            let copy = copy_in(&status, node);
            copy["state"] == state && copy["in_sync"] == true
        };
        let primary = nodes.iter().copied().find(|node| is(node, "writable"))?;
        nodes.iter().all(|node| *node == primary || is(node, "streaming")).then_some(primary)
    };
    wait_some("all copies are in sync", || {
        let seen: Vec<&str> = nodes.iter().map(primary_for).collect::<Option<_>>()?;
        seen.iter().all(|primary| *primary == seen[0]).then_some(seen[0])
    })
}
