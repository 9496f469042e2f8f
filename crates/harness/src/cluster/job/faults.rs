//! The steps of the faults in `FAULTS` that belong to job. Each begins in a healthy cluster, and is over when its function
//! returns. The cluster may need more time to recover.
//!
//! They strike alone, because docs/limits.md allows two instances after some combinations, such as a `stop` that hangs
//! on a host that is cut off. For the same reason, no fault kills both the daemon and the worker of the primary, and no
//! `stop` fails more than once.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::faults::{Target, servers};
use crate::cluster::job::{OTHER_SCRIPT, SCRIPT};
use crate::cluster::machine::Machine;
use crate::cluster::report::{Check, seconds};
use crate::cluster::{CONFIG, Cluster};
use crate::process;
use crate::time::{pause, wait_some};
use crate::waiting::within;

/// Shell commands for the beginning of a hook.
pub(crate) const HANG: &str = "exec sleep 1000";
pub(crate) const FAIL: &str = "exit 1";
pub(crate) const DIE: &str = "kill -9 $$";

const HOOKS: [&str; 6] = ["status", "start", "stop", "role", "connect", "disconnect"];
/// From less than a lease to more than a takeover.
const SPANS_MS: &[u64] = &[500, 2000, 4000, 8000];
/// The delays of slow hooks are below all their time limits.
const DELAYS_MS: &[u64] = &[100, 400, 800, 1200, 1500];
/// Without a gap, the kernel would merge two signals into one.
const SIGNAL_GAP: Duration = Duration::from_millis(200);

fn marker(hook: &str) -> String {
    format!("/run/job-before-{hook}")
}

/// Makes each run of a hook begin with these commands, until `clear` is called.
fn before_each(host: &Machine, hook: &str, commands: &str) {
    host.save("/run/job-new", commands);
    fs::rename(host.path("/run/job-new"), host.path(&marker(hook))).unwrap();
}

fn before_next(host: &Machine, hook: &str, commands: &str) {
    before_each(host, hook, &format!("rm -f {}\n{commands}\n", marker(hook)));
}

/// The files are emptied, because a hook would fail if one vanished just before it was read.
fn clear(cluster: &Cluster) {
    for host in cluster.site.members() {
        HOOKS.iter().for_each(|hook| before_each(host, hook, ""));
    }
}

fn primary(cluster: &Cluster) -> &Machine {
    wait_some("job runs", || cluster.site.holder("job"))
}

fn worker(host: &Machine) -> i32 {
    wait_some("job has a worker", || host.titled(|title| title.starts_with("hastmon: job (")).pop()).1
}

fn daemon(cluster: &Cluster, host: &Machine) -> i32 {
    wait_some("the daemon runs", || cluster.daemon(host.name))
}

fn require(cluster: &Cluster, what: &str, condition: impl FnMut() -> bool) {
    if !within(cluster.settings.limits.recovery, condition) {
        cluster.watch.add(Check::NoRecovery, format!("expected that {what}: {}", cluster.summary()));
    }
}

/// Gives hastmon a reason to call a hook. It calls `status` without one.
fn provoke(cluster: &Cluster, primary: &Machine, hook: &str) {
    match hook {
        "start" => servers(primary, "job").into_iter().for_each(|(_, pid)| process::signal(pid, Signal::KILL)),
        "stop" => _ = cluster.order(primary.name, "role secondary job"),
        _ => {}
    }
}

/// The next run of a hook begins with these commands.
pub(crate) fn spoil_hook(at: &Target, hook: &str, commands: &str) -> Option<String> {
    let (cluster, primary) = (at.cluster, primary(at.cluster));
    // After its fifth exit, the service is started on another node.
    let hosts: Vec<_> = cluster.site.nodes().filter(|node| hook == "start" || node.name == primary.name).collect();
    hosts.iter().for_each(|host| before_next(host, hook, commands));
    provoke(cluster, primary, hook);
    require(cluster, &format!("{hook} is called"), || hosts.iter().any(|host| !host.path(&marker(hook)).exists()));
    clear(cluster);
    Some(primary.name.to_owned())
}

/// Each start fails, until the primary gives up.
pub(crate) fn fail_starts(at: &Target) -> Option<String> {
    let (cluster, primary) = (at.cluster, primary(at.cluster));
    before_each(primary, "start", FAIL);
    provoke(cluster, primary, "start");
    require(cluster, "job moves", || cluster.site.holder("job").is_some_and(|node| node.name != primary.name));
    clear(cluster);
    Some(primary.name.to_owned())
}

pub(crate) fn slow_down_hooks(at: &Target) -> Option<String> {
    let (delay, provoked) = (at.span(DELAYS_MS), HOOKS[at.lot % 3]);
    HOOKS.iter().for_each(|hook| before_each(at.host, hook, &format!("sleep {}", delay.as_secs_f64())));
    provoke(at.cluster, primary(at.cluster), provoked);
    pause(at.span(SPANS_MS) + delay);
    clear(at.cluster);
    Some(format!("{} by {}, with a {provoked}", at.host.name, seconds(delay)))
}

pub(crate) fn freeze_daemon(at: &Target) -> Option<String> {
    freeze(at, daemon(at.cluster, at.host))
}

pub(crate) fn freeze_worker(at: &Target) -> Option<String> {
    freeze(at, worker(at.host))
}

fn freeze(at: &Target, pid: i32) -> Option<String> {
    let span = at.span(SPANS_MS);
    process::signal(pid, Signal::STOP);
    pause(span);
    process::signal(pid, Signal::CONT);
    Some(format!("{} for {}", at.host.name, seconds(span)))
}

/// Ends the daemon with `end`, and delays its restart.
fn keep_down(at: &Target, end: impl FnOnce()) -> Option<String> {
    let span = at.span(SPANS_MS);
    at.host.disable_restarts();
    end();
    pause(span);
    fs::remove_file(at.host.path("/run/no-restarts")).unwrap();
    clear(at.cluster);
    Some(format!("{} for {}", at.host.name, seconds(span)))
}

pub(crate) fn lose_daemon(at: &Target) -> Option<String> {
    keep_down(at, || process::signal(daemon(at.cluster, at.host), Signal::KILL))
}

/// Spares the primary, where no process would be left to stop the service.
pub(crate) fn lose_daemon_and_worker(at: &Target) -> Option<String> {
    let is_primary = at.host.name == primary(at.cluster).name;
    let host = if is_primary { at.cluster.site.machine(at.other) } else { at.host };
    keep_down(&Target { host, ..*at }, || {
        // The worker must not react to the death of its daemon.
        let worker = worker(host);
        process::signal(worker, Signal::STOP);
        process::signal(daemon(at.cluster, host), Signal::KILL);
        process::signal(worker, Signal::KILL);
    })
}

/// Sends these signals to the daemon, whose `stop` is slow.
pub(crate) fn terminate(at: &Target, signals: &[Signal]) -> Option<String> {
    before_next(at.host, "stop", "sleep 2");
    keep_down(at, || expect_clean_exit(at.cluster, at.host, signals))
}

/// Signals the daemon, and reports it to the watch unless it exits with 0.
pub fn expect_clean_exit(cluster: &Cluster, host: &Machine, signals: &[Signal]) {
    let codes = || -> Vec<String> {
        let console = host.read("/var/log/console.log");
        console.lines().filter_map(|line| Some(line.split_once("init: the service ended with ")?.1.into())).collect()
    };
    let (daemon, earlier) = (daemon(cluster, host), codes().len());
    for signal in signals {
        process::signal(daemon, *signal);
        pause(SIGNAL_GAP);
    }
    within(cluster.settings.limits.command, || codes().len() > earlier);
    let code = codes().into_iter().nth(earlier);
    if code.as_deref() != Some("0") {
        cluster.watch.add(Check::UncleanExit, format!("the daemon of {} has the exit code {code:?}", host.name));
    }
}

/// Reloads good and faulty files on one host, and then the original.
pub(crate) fn reload_files(at: &Target) -> Option<String> {
    let original = at.host.read(CONFIG);
    let mut files = [
        (original.replace("hook_timeout 2", "hook_timeout 3"), true),
        (original.replacen('{', "", 1), false),
        // This change restarts a running service.
        (original.replace(SCRIPT, OTHER_SCRIPT), true),
        // The host does not have this address.
        (format!("listen 192.0.2.77\n{original}"), false),
    ];
    files.rotate_left(at.lot % 4);
    for (text, is_good) in files.iter().chain([&(original, true)]) {
        at.host.save(CONFIG, text);
        if at.lot.is_multiple_of(3) {
            process::signal(daemon(at.cluster, at.host), Signal::HUP);
        }
        expect_reload(at.cluster, at.host, *is_good);
    }
    Some(at.host.name.to_owned())
}

/// Reloads a host, and reports it to the watch if a good file is refused or a faulty one is accepted.
pub fn expect_reload(cluster: &Cluster, host: &Machine, is_good: bool) {
    // A faulty file cannot name the socket.
    let code = cluster.order(host.name, "reload --control /var/run/hastmonctl");
    if code.is_none_or(|code| (code == 0) != is_good) {
        let file = if is_good { "good" } else { "faulty" };
        cluster.watch.add(Check::WrongReload, format!("a reload of a {file} file on {} ends with {code:?}", host.name));
    }
}
