//! Measures how long Redis takes no writes, under hastmon and under Sentinel. The client tries both servers all the
//! time, so its search for the new primary is not included.

use std::time::Duration;

use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::redis::resource::{order, other, power_off, start_all, wait_in_sync};
use hastmon_harness::cluster::redis::{self, PASSWORD, call, start_writer};
use hastmon_harness::cluster::site::{CLIENT_HOST, address};
use hastmon_harness::time::{pause, seconds, wait_for};

/// The interval of Sentinel's pings and of a replica's acknowledgements. It is a multiple of hastmon's heartbeat.
const INTERVAL: Duration = Duration::from_secs(1);

type Fault = fn(&Cluster, &str);

const POWER_LOSS: Fault = |cluster, node| {
    // The host falls silent at the chosen moment, however long the power loss takes.
    cluster.site.hosts.isolate(node);
    power_off(cluster, node);
};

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
        measure: |_| with_hastmon("", |cluster, node| drop(order(cluster, node, &["switchover"]))),
        peer: None,
    },
];

fn cluster(settings: &str, lines: &str) -> Cluster {
    redis::create(&["a", "b", "w"], settings, lines).expect("figures need hosts of their own")
}

pub(crate) fn start_hastmon(lines: &str) -> Cluster {
    let cluster = cluster("", lines);
    start_all(&cluster);
    cluster
}

fn with_hastmon(lines: &str, fault: Fault) -> Vec<f64> {
    let cluster = start_hastmon(lines);
    time_without_writes(&cluster, wait_in_sync(&cluster), fault)
}

fn with_sentinel(settings: &str) -> Vec<f64> {
    time_without_writes(&start_sentinel(settings), "a", POWER_LOSS)
}

/// Starts a primary on `a`, its replica, and a sentinel on each host.
pub(crate) fn start_sentinel(settings: &str) -> Cluster {
    let cluster = cluster(&format!("masterauth {PASSWORD}"), "");
    let primary = address("a").to_string();
    redis::start_by_hand(&cluster, "a", &[]);
    redis::start_by_hand(&cluster, "b", &["--replicaof", &primary, "6379"]);
    wait_for("b replicates", || call(&cluster, "a", "INFO").contains("state=online"));
    for member in cluster.site.members() {
        let config = "/var/lib/sentinel.conf";
        let monitor = format!("sentinel monitor data {primary} 6379 2\nsentinel auth-pass data {PASSWORD}\n{settings}");
        member.save(config, &format!("daemonize yes\ndir /var/lib\npidfile sentinel.pid\n{monitor}\n"));
        assert_eq!(member.output(&[&redis::program(), config, "--sentinel"]).code, 0);
    }
    for sentinel in cluster.site.members().map(|member| (address(member.name), 26379)) {
        let info = || cluster.site.hosts.inside(CLIENT_HOST, || redis::exchange(sentinel, "INFO"));
        wait_for("the sentinels know each other", || info().contains("slaves=1,sentinels=3"));
    }
    cluster
}

fn time_without_writes(cluster: &Cluster, primary: &str, fault: Fault) -> Vec<f64> {
    let writer = start_writer(cluster);
    writer.wait_writes(primary);
    pause(INTERVAL * 2);
    await_moment(INTERVAL);
    fault(cluster, primary);
    writer.wait_writes(other(cluster, primary));
    vec![seconds(writer.acknowledged().windows(2).map(|pair| pair[1].at_ns - pair[0].at_ns).max().unwrap())]
}

pub(crate) fn idle_with_hastmon(watch: std::time::Duration) -> Vec<f64> {
    let cluster = start_hastmon("");
    idle(&cluster, wait_in_sync(&cluster), watch)
}

pub(crate) fn idle_with_sentinel(watch: std::time::Duration) -> Vec<f64> {
    idle(&start_sentinel(""), "a", watch)
}

fn idle(cluster: &Cluster, primary: &str, watch: std::time::Duration) -> Vec<f64> {
    let figures = crate::idle_host::observe(&cluster.site.hosts, [primary, other(cluster, primary), "w"], watch);
    assert!(call(cluster, primary, "INFO").contains("state=online"), "{primary} has lost its replica");
    figures
}
