//! Measures needless stops on a bad network, the return after a blackout, and the profiles of `docs/lease.md`.

use std::time::Duration;

use crate::cluster::plan;
use crate::failover::cluster_of;
use crate::figure::{Figure, Measurement, Peer};
use crate::keepalived;
use crate::postgresql::{HASTMON, Manager, PATRONI, checked_gap, create, lose_standby, sql};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::DatabaseDisk;
use hastmon_harness::hosts::Hosts;
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};

const BLACKOUTS: usize = 10;
/// The longest blackout that `hastmonctl check` promises to tolerate by default.
const SHORT: Duration = Duration::from_millis(1800);
/// Longer than the default lease and the votes.
const LONG: Duration = Duration::from_secs(5);
/// The time between two blackouts. With their length, it spreads them over the heartbeat.
const CALM: Duration = Duration::from_millis(4330);
/// Longer than Patroni's default `ttl`.
const WITHOUT_QUORUM: Duration = Duration::from_secs(40);

const LAN: &str = "heartbeat_interval 150ms";
const FAR: &str = "lease 10s";

const fn stops(name: &'static str) -> Figure {
    Figure { name, unit: "", goal: Some(0.0) }
}

const fn time(name: &'static str, goal: Option<f64>) -> Figure {
    Figure { name, unit: "s", goal }
}

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            stops("network: stops and moves in 10 blackouts of 1.8 s"),
            time("network: running again after a blackout of 5 s", Some(0.5)),
        ],
        measure: |_| script(&cluster_of(plan()), "res"),
        peer: Some((Peer::Keepalived, |_| script(&keepalived::running(1, "1"), "r0"))),
    },
    Measurement {
        figures: &[
            stops("network, PostgreSQL: stops in 10 blackouts of 1.8 s"),
            time("network, PostgreSQL: writable again after a blackout of 5 s", Some(0.5)),
            stops("network, PostgreSQL: stops when the standby, then the witness is lost"),
        ],
        measure: |_| database(&HASTMON),
        peer: Some((Peer::Patroni, |_| database(&PATRONI))),
    },
    Measurement {
        figures: &[time("1 GB of WAL: writable after a blackout, on the standby", None)],
        measure: |_| vec![with_wal("")],
        peer: None,
    },
    Measurement {
        figures: &[time("1 GB of WAL: writable after a blackout, by crash recovery", None)],
        measure: |_| vec![with_wal("replica_only b")],
        peer: None,
    },
    Measurement {
        figures: &[stops("LAN profile: stops in 10 blackouts of 0.25 s"), time("LAN profile: power loss", Some(0.7))],
        measure: |_| profile(LAN, Duration::from_millis(250)),
        peer: None,
    },
    Measurement {
        figures: &[stops("far profile: stops in 10 blackouts of 8.8 s"), time("far profile: power loss", None)],
        measure: |_| profile(FAR, Duration::from_millis(8800)),
        peer: None,
    },
];

fn count(items: usize) -> f64 {
    f64::from(u32::try_from(items).unwrap())
}

/// Returns when the blackout ended.
fn black_out(hosts: &Hosts, length: Duration) -> u64 {
    hosts.set_switch(false);
    pause(length);
    hosts.set_switch(true);
    now_ns()
}

fn script(lab: &Lab, resource: &str) -> Vec<f64> {
    lab.allow_overlap();
    let starts = || ["a", "b"].map(|node| lab.count(node, &format!("up {resource}"))).iter().sum::<usize>();
    let is_disturbed = |_: &usize| {
        let before = starts();
        black_out(lab.hosts(), SHORT);
        pause(CALM);
        starts() > before
    };
    let disturbed = (0..BLACKOUTS).filter(is_disturbed).count();
    let ended = black_out(lab.hosts(), LONG);
    let runs = |node: &str| lab.node_dir(node).join("run").join(resource).exists();
    wait_for("one node runs the resource", || runs("a") != runs("b"));
    vec![count(disturbed), seconds(now_ns() - ended)]
}

fn start(manager: &Manager, globals: &str, lines: &str) -> Cluster {
    (manager.start)(create(DatabaseDisk::Small, globals, lines))
}

/// Whether a fault ends the primary's server.
fn is_stopped_by(db: &Cluster, fault: impl FnOnce()) -> bool {
    let postmaster = db.postmaster(db.await_write(|_| true));
    fault();
    !process::alive(postmaster)
}

fn stops_in_blackouts(db: &Cluster, length: Duration) -> f64 {
    let blackout = || {
        black_out(&db.site.hosts, length);
        pause(CALM);
    };
    count((0..BLACKOUTS).filter(|_| is_stopped_by(db, blackout)).count())
}

fn writable_after_blackout(db: &Cluster) -> f64 {
    let ended = black_out(&db.site.hosts, LONG);
    db.await_write(|_| true);
    seconds(now_ns() - ended)
}

fn database(manager: &Manager) -> Vec<f64> {
    let db = start(manager, "", "only_copy_needs_quorum off");
    let stops = stops_in_blackouts(&db, SHORT);
    let back = writable_after_blackout(&db);
    pause(CALM * 2);
    lose_standby(&db, db.await_write(|_| true));
    let is_stopped = is_stopped_by(&db, || {
        pause(CALM);
        db.switch_off("w");
        pause(WITHOUT_QUORUM);
    });
    vec![stops, back, f64::from(u8::from(is_stopped))]
}

/// Compares the two ways back for a database that a blackout has killed long after its last checkpoint.
fn with_wal(line: &str) -> f64 {
    let lines = format!("pg_setting max_wal_size 3GB\npg_setting checkpoint_timeout 1h\n{line}");
    let mut db = create(DatabaseDisk::Real, "", &lines);
    db.start_daemons();
    db.start_clients();
    let primary = db.await_write(|_| true);
    let senders = |filter: &str| sql(&db, primary, &format!("SELECT 1 FROM pg_stat_replication WHERE {filter}"));
    wait_for("the standby streams", || !senders("replay_lsn IS NOT NULL").is_empty());
    sql(&db, primary, "CREATE TABLE pages (pad text)");
    for _ in 0..100 {
        sql(&db, primary, "INSERT INTO pages SELECT repeat('x', 150) FROM generate_series(1, 50000)");
    }
    wait_for("the standby has replayed it", || !senders("sent_lsn - replay_lsn < 1000000").is_empty());
    pause(CALM);
    writable_after_blackout(&db)
}

fn profile(line: &str, tolerated: Duration) -> Vec<f64> {
    let db = start(&HASTMON, line, "");
    let stops = stops_in_blackouts(&db, tolerated);
    let primary = db.settle();
    [vec![stops], checked_gap(&db, || db.switch_off(primary))].concat()
}
