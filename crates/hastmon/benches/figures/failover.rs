//! Measures the downtime after each kind of fault and, where it can happen, how long two nodes run the resource.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::{hosts, plan, running, status_is_answered, with_cheap_script};
use crate::figure::{Figure, Measurement, Peer};
use crate::keepalived;
use hastmon_harness::command::run;
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds};

/// Defines a measurement with a single figure.
macro_rules! alone {
    ($name:literal, $goal:literal, $measure:expr, $peer:expr) => {
        Measurement {
            figures: &[Figure { name: $name, unit: "s", goal: Some($goal) }],
            measure: |_| vec![$measure],
            peer: $peer,
        }
    };
}

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    alone!(
        "failover: power loss",
        4.0,
        host_dies(plan()),
        Some((Peer::Keepalived, |_| vec![keepalived::host_dies("1")]))
    ),
    alone!(
        "failover: power loss, fast kill",
        2.9,
        host_dies(plan().in_resource("kill_timeout 333ms")),
        Some((Peer::Keepalived, |_| vec![keepalived::host_dies("1")]))
    ),
    alone!(
        "failover: power loss, 100 ms heartbeat, fast kill",
        0.3,
        host_dies(beats("100ms", "300ms").in_resource("kill_timeout 33ms")),
        Some((Peer::Keepalived, |_| vec![keepalived::host_dies("0.1")]))
    ),
    alone!(
        "failover: power loss, 100 ms heartbeat",
        0.4,
        host_dies(beats("100ms", "300ms")),
        Some((Peer::Keepalived, |_| vec![keepalived::host_dies("0.1")]))
    ),
    // keepalived counts in hundredths of a second.
    alone!(
        "failover: power loss, 25 ms heartbeat",
        0.12,
        host_dies(beats("25ms", "75ms")),
        Some((Peer::Keepalived, |_| vec![keepalived::host_dies("0.02")]))
    ),
    alone!("downtime: primary's daemon killed and restarted", 0.0, restarted(&["a"]), None),
    alone!("downtime: all daemons killed and restarted", 0.0, restarted(&["a", "b", "w"]), None),
    alone!("self-restart: daemon killed, until it answers again", 0.1, daemon_comes_back(), None),
    alone!(
        "failover: daemon stopped",
        0.1,
        daemon_ends(|lab| lab.signal("a", Signal::TERM))[0],
        Some((Peer::Keepalived, |_| keepalived::daemon_ends(Signal::TERM)))
    ),
    alone!("failover: daemon and worker killed", 4.0, both_killed(), None),
    Measurement {
        figures: &[
            Figure { name: "failover: daemon killed and not restarted", unit: "s", goal: Some(4.0) },
            Figure { name: "downtime: daemon killed and not restarted", unit: "s", goal: None },
        ],
        measure: |_| daemon_ends(|lab| lab.kill("a")),
        peer: Some((Peer::Keepalived, |_| keepalived::daemon_ends(Signal::KILL))),
    },
    alone!("switchover: without the time of stop", 0.1, switchover(), None),
    alone!(
        "recovery: service dies",
        1.1,
        resource_dies(plan()),
        Some((Peer::Keepalived, |_| vec![keepalived::resource_dies()]))
    ),
    alone!("recovery: service dies, 100 ms heartbeat", 0.11, resource_dies(beats("100ms", "300ms")), None),
    alone!("overlap: primary isolated", 0.0, isolated(), Some((Peer::Keepalived, |_| vec![keepalived::isolated()]))),
    alone!("overlap: frozen primary resumes", 0.1, frozen(), None),
    alone!("overlap: primary and one standby isolated", 0.0, keeps_one(), None),
    alone!("overlap: primary isolated, slow stop", 0.0, slow_stop(), None),
];

fn beats(heartbeat: &str, timeout: &str) -> Plan {
    plan().set("heartbeat_interval", heartbeat).set("timeout", timeout)
}

pub(crate) fn cluster_of(plan: Plan) -> Lab {
    running(with_cheap_script(hosts(plan)))
}

/// The time from isolating the host until the script starts the resource on another one.
fn host_dies(plan: Plan) -> f64 {
    let lab = cluster_of(plan);
    lab.hosts().isolate("a");
    let start = now_ns();
    lab.power_off("a");
    seconds(lab.wait_after(start, "b", "up res").saturating_sub(start))
}

/// The time until the other node runs the resource, and the part of it in which no node does.
fn daemon_ends(end: fn(&Lab)) -> Vec<f64> {
    let lab = cluster_of(plan());
    let start = now_ns();
    end(&lab);
    let up = lab.wait_after(start, "b", "up res");
    let down = lab.wait_after(start, "a", "down res");
    assert!(down <= up);
    vec![seconds(up.saturating_sub(start)), seconds(up - down)]
}

/// The downtime when daemons are killed and restarted, as by a service manager. Observed for longer than a lease.
fn restarted(nodes: &[&str]) -> f64 {
    let lab = cluster_of(plan());
    let start = now_ns();
    nodes.iter().for_each(|node| lab.kill(node));
    pause(Duration::from_millis(100));
    nodes.iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
    pause(Duration::from_secs(5));
    if lab.count("a", "down res") == 0 {
        return 0.0;
    }
    let down = lab.wait_after(start, "a", "down res");
    let up =
        ["a", "b"].into_iter().filter(|node| lab.running(node) > 0).map(|node| lab.wait_after(down, node, "up res"));
    seconds(up.min().unwrap_or_else(now_ns) - down)
}

/// The time until the next daemon answers `status`, without a service manager.
fn daemon_comes_back() -> f64 {
    let lab = with_cheap_script(hosts(plan()));
    ["b", "w"].iter().for_each(|node| lab.start(node));
    assert_eq!(run(&mut lab.daemon_command("a", &[])).code, 0);
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    // A daemon that dies sooner after its start counts as a crash loop, which can delay the restart.
    pause(Duration::from_secs(11));
    let pid = fs::read_to_string(lab.pidfile("a")).unwrap().parse().unwrap();
    let start = now_ns();
    process::signal(pid, Signal::KILL);
    while process::alive(pid) || !status_is_answered(&lab.control_socket("a")) {
        assert!(seconds(now_ns() - start) < 10.0, "no daemon has come");
        pause(Duration::from_millis(1));
    }
    seconds(now_ns() - start)
}

/// Kills the daemon and the worker, so that nothing stops the resource on that host.
fn both_killed() -> f64 {
    let lab = cluster_of(plan());
    lab.allow_overlap();
    lab.freeze("a");
    let start = now_ns();
    process::kill_all(|| lab.all_processes("a"));
    seconds(lab.wait_after(start, "b", "up res") - start)
}

/// Freezes all processes until the other node runs the resource. Measures from SIGCONT until the resource has stopped.
fn frozen() -> f64 {
    let lab = cluster_of(plan());
    lab.allow_overlap();
    lab.freeze("a");
    lab.wait_runs("b");
    let start = now_ns();
    lab.thaw("a");
    seconds(lab.wait_after(start, "a", "down res") - start)
}

/// The switchover time, excluding `stop`, until `start` logs that the resource is up.
fn switchover() -> f64 {
    let lab = cluster_of(plan());
    // Node a learns of this with the reply to its next heartbeat.
    lab.wait_status("b", "secondary", "stopped");
    pause(Duration::from_millis(1500));
    let start = now_ns();
    let output = lab.ctl("a", &["switchover", "res", "b"]);
    assert_eq!(output.code, 0, "{output:?}");
    let [stop, down] = ["stop res", "down res"].map(|call| lab.wait_after(start, "a", call));
    let up = lab.wait_after(start, "b", "up res");
    seconds(up.saturating_sub(start).saturating_sub(down - stop))
}

fn resource_dies(plan: Plan) -> f64 {
    let lab = cluster_of(plan);
    let start = now_ns();
    let mut record = OpenOptions::new().append(true).open(lab.dir().join("events")).unwrap();
    record.write_all(format!("{start} a died res pid=1\n").as_bytes()).unwrap();
    fs::remove_file(lab.node_dir("a").join("run/res")).unwrap();
    seconds(lab.wait_after(start, "a", "up res").saturating_sub(start))
}

/// How long the resource ran on two nodes, from a fault until it has run on the other node for a while.
fn both_ran(lab: &Lab, starts_on: &str, fault: impl FnOnce()) -> f64 {
    lab.allow_overlap();
    let start = now_ns();
    fault();
    lab.wait_after(start, starts_on, "up res");
    lab.wait_after(start, "a", "down res");
    pause(Duration::from_secs(2));
    let events = lab.events();
    let last = events.last().map_or(0, |event| event.at_ns);
    let twice = overlaps(&events);
    seconds(twice.iter().map(|overlap| overlap.until_ns.unwrap_or(last) - overlap.from_ns).sum())
}

fn isolated() -> f64 {
    let lab = cluster_of(plan());
    both_ran(&lab, "b", || lab.hosts().isolate("a"))
}

/// Partitions a primary and one secondary from the other secondary and the witnesses.
fn keeps_one() -> f64 {
    let lab = cluster_of(Plan::new(&["a", "b", "c", "w", "v"]).files());
    let cut = ["a", "b"].into_iter().flat_map(|here| ["c", "w", "v"].map(|there| [(here, there), (there, here)]));
    both_ran(&lab, "c", || lab.hosts().cut_all(cut.flatten()))
}

/// Uses the tests' shell script, which can be made slow.
fn slow_stop() -> f64 {
    // Nine tenths of a stop budget of a heartbeat, which is the default.
    let lab = running(hosts(Plan::new(&["a", "b", "w", "v"])));
    lab.before_hook("a", "stop", "sleep 0.9");
    both_ran(&lab, "b", || lab.hosts().isolate("a"))
}
