//! Measures how long Redis takes no writes, under hastmon and under Sentinel. The client tries both servers all the
//! time, so its search for the new primary is not included.

use std::fs;
use std::time::Duration;

use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use hastmon_harness::command::run;
use hastmon_harness::redis::{self, PASSWORD};
use hastmon_harness::replicated::{Replicated, Writer};
use hastmon_harness::time::{pause, seconds, wait_for};

/// The interval of Sentinel's pings and of a replica's acknowledgements. It is a multiple of hastmon's heartbeat.
const INTERVAL: Duration = Duration::from_secs(1);

type Fault = fn(&Replicated, &str);

const POWER_LOSS: Fault = |cluster, node| cluster.lab.power_off(node);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[Figure { name: "Redis: power loss", unit: "s", goal: Some(4.0) }],
        measure: |_| with_hastmon("", POWER_LOSS),
        peer: Some((Peer::Sentinel, |_| with_sentinel(""))),
    },
    Measurement {
        figures: &[Figure { name: "Redis: power loss, both tuned", unit: "s", goal: None }],
        // Both take a primary for dead after 450 ms.
        measure: |_| with_hastmon("heartbeat_interval 150ms", POWER_LOSS),
        peer: Some((Peer::Sentinel, |_| {
            with_sentinel("sentinel down-after-milliseconds data 450\nsentinel failover-timeout data 5000")
        })),
    },
    Measurement {
        figures: &[Figure { name: "Redis: planned move", unit: "s", goal: None }],
        measure: |_| with_hastmon("", |cluster, node| drop(cluster.ctl(node, &["switchover"]))),
        peer: None,
    },
];

fn cluster(settings: &str, lines: &str) -> Replicated {
    redis::cluster(&["a", "b", "w"], settings, lines).expect("figures need hosts of their own")
}

pub(crate) fn start_hastmon(lines: &str) -> Replicated {
    let cluster = cluster("", lines);
    cluster.lab.start_all();
    cluster
}

fn with_hastmon(lines: &str, fault: Fault) -> Vec<f64> {
    let cluster = start_hastmon(lines);
    time_without_writes(&cluster, cluster.wait_in_sync(), fault)
}

fn with_sentinel(settings: &str) -> Vec<f64> {
    time_without_writes(&start_sentinel(settings), "a", POWER_LOSS)
}

/// Starts a primary on `a`, its replica, and a sentinel on each host.
pub(crate) fn start_sentinel(settings: &str) -> Replicated {
    let cluster = cluster(&format!("masterauth {PASSWORD}"), "");
    let (lab, primary) = (&cluster.lab, cluster.lab.ip("a").to_string());
    redis::start_by_hand(&cluster, "a", &[]);
    redis::start_by_hand(&cluster, "b", &["--replicaof", &primary, "6379"]);
    wait_for("b replicates", || redis::call(&cluster, "a", "INFO").contains("state=online"));
    for node in lab.nodes() {
        let (dir, config) = (lab.node_dir(node), lab.node_dir(node).join("sentinel.conf"));
        let monitor = format!("sentinel monitor data {primary} 6379 2\nsentinel auth-pass data {PASSWORD}\n{settings}");
        fs::write(&config, format!("daemonize yes\ndir {}\npidfile sentinel.pid\n{monitor}\n", dir.display())).unwrap();
        assert_eq!(run(lab.hosts().command(node, &redis::program()).arg(config).arg("--sentinel")).code, 0);
    }
    for address in lab.nodes().map(|node| (lab.ip(node), 26379)) {
        let info = || lab.hosts().inside("w", || redis::exchange(address, "INFO"));
        wait_for("the sentinels know each other", || info().contains("slaves=1,sentinels=3"));
    }
    cluster
}

fn time_without_writes(cluster: &Replicated, primary: &str, fault: Fault) -> Vec<f64> {
    let writer = Writer::start(cluster, redis::write);
    writer.wait_writes(primary);
    pause(INTERVAL * 2);
    await_moment(INTERVAL);
    fault(cluster, primary);
    writer.wait_writes(cluster.other(primary));
    vec![seconds(writer.acknowledged().windows(2).map(|pair| pair[1].at_ns - pair[0].at_ns).max().unwrap())]
}

pub(crate) fn idle_with_hastmon(watch: std::time::Duration) -> Vec<f64> {
    let cluster = start_hastmon("");
    idle(&cluster, cluster.wait_in_sync(), watch)
}

pub(crate) fn idle_with_sentinel(watch: std::time::Duration) -> Vec<f64> {
    idle(&start_sentinel(""), "a", watch)
}

fn idle(cluster: &Replicated, primary: &str, watch: std::time::Duration) -> Vec<f64> {
    let figures = crate::idle_host::observe(cluster.lab.hosts(), [primary, cluster.other(primary), "w"], watch);
    assert!(redis::call(cluster, primary, "INFO").contains("state=online"), "{primary} has lost its replica");
    figures
}
