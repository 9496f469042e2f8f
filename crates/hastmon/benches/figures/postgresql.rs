//! Measures how long PostgreSQL takes no writes after a fault, under hastmon and under Patroni. Both run the same
//! synchronous pair with the same clients.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::await_moment;
use crate::database::Database;
use crate::figure::{Figure, Measurement, Peer};
use crate::patroni;
use crate::support::process;
use crate::support::time::{now_ns, pause, seconds, wait_for};

/// The operations that differ between the two products.
struct Manager {
    /// Starts a cluster, and waits until the standby is synchronous.
    start: fn(&[&'static str]) -> Option<Database>,
    boot: fn(&Database, &str),
    switch_from: fn(&Database, &str),
}

const HASTMON: Manager = Manager {
    start: |nodes| Database::start(nodes, "", ""),
    boot: Database::start_daemon,
    switch_from: |db, node| assert_eq!(db.ctl(node, &["switchover", "db"]).code, 0),
};
const PATRONI: Manager = Manager { start: patroni::start, boot: patroni::boot, switch_from: patroni::switch_from };

/// Patroni's shortest loop. It is a multiple of hastmon's heartbeat.
const INTERVAL: Duration = Duration::from_secs(1);
/// Writes are observed for this long after they resume, in case they stop again.
const AFTERMATH: Duration = Duration::from_secs(3);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "PostgreSQL: power loss", unit: "s", goal: Some(4.5) },
            Figure { name: "PostgreSQL: acknowledged rows lost in it", unit: "rows", goal: Some(0.0) },
            Figure { name: "PostgreSQL: old primary streams again", unit: "s", goal: Some(5.0) },
        ],
        measure: |_| power_loss(&HASTMON),
        peer: Some((Peer::Patroni, |_| power_loss(&PATRONI))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: postmaster killed", unit: "s", goal: Some(1.0) }],
        measure: |_| outage(&HASTMON, kill_postmaster),
        peer: Some((Peer::Patroni, |_| outage(&PATRONI, kill_postmaster))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: switchover under load", unit: "s", goal: Some(0.7) }],
        measure: |_| outage(&HASTMON, HASTMON.switch_from),
        peer: Some((Peer::Patroni, |_| outage(&PATRONI, PATRONI.switch_from))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: standby lost", unit: "s", goal: Some(3.0) }],
        measure: |_| outage(&HASTMON, lose_standby),
        peer: Some((Peer::Patroni, |_| outage(&PATRONI, lose_standby))),
    },
];

fn kill_postmaster(db: &Database, primary: &str) {
    process::signal(db.pid(primary, "disk/data/postmaster.pid"), Signal::KILL);
}

fn lose_standby(db: &Database, primary: &str) {
    db.power_off(db.data_nodes().find(|node| *node != primary).unwrap());
}

/// Injects a fault into a new cluster. Returns the cluster, its first primary, and the longest time without writes.
fn inject(manager: &Manager, fault: fn(&Database, &str)) -> (Database, &'static str, f64) {
    let db = (manager.start)(&["a", "b", "w"]).expect("figures need hosts of their own");
    let primary = db.await_write(|_| true);
    pause(INTERVAL * 2);
    await_moment(INTERVAL);
    let began = now_ns();
    fault(&db, primary);
    db.await_write(|_| true);
    pause(AFTERMATH);
    db.await_write(|_| true);
    let gap = db.clients.longest_gap(began);
    (db, primary, gap)
}

fn outage(manager: &Manager, fault: fn(&Database, &str)) -> Vec<f64> {
    let (db, _, gap) = inject(manager, fault);
    assert_eq!(db.lost(0).len(), 0, "acknowledged rows are lost");
    vec![gap]
}

fn power_loss(manager: &Manager) -> Vec<f64> {
    let (db, old, gap) = inject(manager, Database::power_off);
    let lost = f64::from(u32::try_from(db.lost(0).len()).unwrap());
    let mut session = db.session(db.await_write(|_| true)).unwrap();
    db.hosts.heal();
    let began = now_ns();
    (manager.boot)(&db, old);
    let query = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL";
    wait_for("the old primary streams", || !session.query(query).unwrap().is_empty());
    vec![gap, lost, seconds(now_ns() - began)]
}
