//! Measures how long PostgreSQL takes no writes after a fault, under hastmon and under Patroni. Both run the same
//! synchronous pair with the same clients.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use hastmon_harness::cluster::machine::{DatabaseDisk, Machine};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES, patroni};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{self, Cluster};
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};
use hastmon_harness::waiting::now;

/// The operations that differ between the two products.
pub(crate) struct Manager {
    /// Starts a cluster, and waits until the standby is synchronous.
    pub(crate) start: fn(Cluster) -> Cluster,
    /// Starts the manager on a host that has booted again.
    start_on: fn(&Cluster, &str),
    switch_from: fn(&Cluster, &str),
}

pub(crate) const HASTMON: Manager = Manager {
    start: Cluster::start_and_settle,
    start_on: |db, node| db.host(node).start_service(),
    switch_from: |db, node| assert_eq!(db.ctl(node, &["switchover", "db"]).code, 0),
};
pub(crate) const PATRONI: Manager =
    Manager { start: patroni::start, start_on: patroni::start_on, switch_from: patroni::switch_from };

/// Patroni's shortest loop. It is a multiple of hastmon's heartbeat.
const INTERVAL: Duration = Duration::from_secs(1);
/// Patroni's default `loop_wait`.
const DEFAULT_LOOP: Duration = Duration::from_secs(10);
/// Writes are observed for this long after they resume, in case they stop again.
const AFTERMATH: Duration = Duration::from_secs(3);

/// /var/log is on the disk of the temporary directory, so the syncs of the votes take real time.
pub(crate) const STATE_ON_DISK: &str = "statedir /var/log/state";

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
    Measurement {
        figures: &[Figure { name: "PostgreSQL: the primary's disk hangs", unit: "s", goal: Some(12.0) }],
        measure: |_| hung_disk(&HASTMON),
        peer: Some((Peer::Patroni, |_| hung_disk(&PATRONI))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: the primary's disk is full", unit: "s", goal: Some(5.0) }],
        measure: |_| full_disk(&HASTMON),
        peer: Some((Peer::Patroni, |_| full_disk(&PATRONI))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: switchover with a replay backlog", unit: "s", goal: Some(1.0) }],
        measure: |_| replay_backlog(&HASTMON),
        peer: Some((Peer::Patroni, |_| replay_backlog(&PATRONI))),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: switchover with 500 MB of dirty buffers", unit: "s", goal: Some(1.0) }],
        measure: |_| dirty_buffers(&HASTMON),
        peer: Some((Peer::Patroni, |_| dirty_buffers(&PATRONI))),
    },
    Measurement {
        figures: &[Figure {
            name: "PostgreSQL: forced checkpoint, and the standby is lost",
            unit: "s",
            goal: Some(5.0),
        }],
        measure: |_| forced_checkpoint(&HASTMON),
        peer: Some((Peer::Patroni, |_| forced_checkpoint(&PATRONI))),
    },
    Measurement {
        figures: &[
            Figure { name: "pgbench: with hastmon", unit: "1/s", goal: None },
            Figure { name: "pgbench: the same pair without hastmon", unit: "1/s", goal: None },
        ],
        measure: |_| throughput(),
        peer: None,
    },
    Measurement {
        figures: &[
            Figure { name: "wal_log_hints: added WAL in pgbench", unit: "%", goal: None },
            Figure { name: "wal_log_hints: added WAL in the first read of a new table", unit: "MB", goal: None },
            Figure { name: "wal_log_hints: size of that table", unit: "MB", goal: None },
        ],
        measure: |_| cost_of_hints(),
        peer: None,
    },
];

/// Compares a plain server with and without the setting that hastmon forces.
fn cost_of_hints() -> Vec<f64> {
    let db = create(DatabaseDisk::Real, "", "");
    let run = |command: &str| db.shell("a", &format!("runuser -u postgres -- {command}"));
    let ask = |sql: &str| run(&format!("psql -XAtq -h{} -c \"{sql}\"", address("a")));
    let number = |sql: &str| ask(&format!("SELECT {sql}")).trim().parse::<f64>().unwrap();
    let pgbench = |arguments: &str| run(&format!("pgbench -h{} {arguments}", address("a")));
    let wal_of = |work: &dyn Fn() -> String| {
        ask("CHECKPOINT");
        let before = number("pg_current_wal_insert_lsn() - '0/0'");
        work();
        number("pg_current_wal_insert_lsn() - '0/0'") - before
    };
    let [without, with] = ["off", "on"].map(|hints| {
        let options = format!("--wal_log_hints={hints} --autovacuum=off --fsync=off --max_wal_size=1GB");
        run(&format!("pg_ctl -D data -l log -o '{options}' start"));
        pgbench("-i -s2");
        let transactions = wal_of(&|| pgbench("-t5000 --random-seed=1"));
        ask(&format!("CREATE TABLE hints_{hints} AS SELECT generate_series(1, 500000)"));
        let reading = wal_of(&|| ask(&format!("SELECT count(*) FROM hints_{hints}")));
        let size = number(&format!("pg_relation_size('hints_{hints}')"));
        run("pg_ctl -D data stop");
        [transactions, reading, size]
    });
    vec![(with[0] / without[0] - 1.0) * 100.0, (with[1] - without[1]) / 1e6, with[2] / 1e6]
}

fn hung_disk(manager: &Manager) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Real);
    checked_gap(&db, || _ = db.while_frozen(primary, || db.await_write(|server| server != primary)))
}

fn full_disk(manager: &Manager) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Real);
    // Each row needs a new page, so writes fail at once.
    sql(&db, primary, "ALTER TABLE written ADD pad text DEFAULT repeat('x', 7000)");
    sql(&db, primary, "ALTER TABLE written ALTER pad SET STORAGE plain");
    checked_gap(&db, || {
        db.shell(primary, "! fallocate -l 4G filler");
        db.await_write(|server| server != primary);
    })
}

fn replay_backlog(manager: &Manager) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Real);
    slow_down(&db, db.standby_of(primary), "startup", "pread64");
    sql(&db, primary, "SELECT pg_logical_emit_message(true, '', repeat('x', 100000)) FROM generate_series(1, 500)");
    checked_gap(&db, || (manager.switch_from)(&db, primary))
}

fn dirty_buffers(manager: &Manager) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Real);
    change_buffers(&db, primary, 500);
    checked_gap(&db, || (manager.switch_from)(&db, primary))
}

fn forced_checkpoint(manager: &Manager) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Real);
    change_buffers(&db, primary, 50);
    slow_down(&db, primary, "checkpointer", "pwrite64,pwritev");
    let mut session = db.session(primary).unwrap();
    std::thread::spawn(move || session.query("CHECKPOINT"));
    checked_gap(&db, || lose_standby(&db, primary))
}

fn throughput() -> Vec<f64> {
    let (mut db, primary) = start(&HASTMON, DatabaseDisk::Small);
    db.stop_clients();
    let pgbench = |arguments: &str| {
        db.host("w").shell(&format!("pgbench -h{} -Upostgres {arguments} postgres", address(primary)))
    };
    let measure = || {
        pgbench("-i");
        let output = pgbench("-N -c4 -T10");
        assert_eq!(sql(&db, primary, "SELECT sync_state FROM pg_stat_replication"), "sync");
        output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse::<f64>().ok()).unwrap()
    };
    let with = measure();
    let name = sql(&db, primary, "SELECT application_name FROM pg_stat_replication");
    db.site.members().for_each(Machine::disable_restarts);
    let is_hastmon = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it.ends_with("hastmon"));
    process::kill_all(|| db.site.members().flat_map(Machine::processes).filter(is_hastmon).collect());
    // The tunnel has ended with hastmon, so the standby connects directly, without encryption.
    let (standby, hba) = (db.standby_of(primary), sql(&db, primary, "SHOW hba_file"));
    db.shell(primary, &format!("sed -i '1i host replication postgres all trust' {hba}"));
    let direct = format!("host={} user=postgres application_name={name}", address(primary));
    sql(&db, standby, &format!("ALTER SYSTEM SET primary_conninfo = '{direct}'"));
    [primary, standby].into_iter().for_each(|node| _ = sql(&db, node, "SELECT pg_reload_conf()"));
    let state = "SELECT sync_state FROM pg_stat_replication WHERE usename = 'postgres'";
    wait_for("the standby streams directly", || sql(&db, primary, state) == "sync");
    vec![with, measure()]
}

pub(crate) fn sql(db: &Cluster, node: &str, sql: &str) -> String {
    db.session(node).unwrap().query(sql).unwrap().concat()
}

/// Each row takes a page of 8 kB.
fn change_buffers(db: &Cluster, primary: &str, megabytes: u32) {
    sql(db, primary, "CREATE TABLE pages (pad text) WITH (fillfactor = 10, autovacuum_enabled = off)");
    for _ in 0..megabytes / 10 {
        sql(db, primary, "INSERT INTO pages SELECT repeat('x', 500) FROM generate_series(1, 1280)");
    }
}

/// Adds 3 ms to these system calls in one process of a server, as a slow disk would.
fn slow_down(db: &Cluster, node: &str, backend: &str, calls: &str) {
    let pid = sql(db, node, &format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{backend}'"));
    let arguments = format!("-p{pid} -etrace={calls} -einject={calls}:delay_exit=3000");
    db.shell(node, &format!("setsid -f strace {arguments} >/dev/null 2>&1"));
    wait_for("strace is attached", || !db.host(node).read(&format!("/proc/{pid}/status")).contains("TracerPid:\t0"));
}

fn kill_postmaster(db: &Cluster, primary: &str) {
    process::signal(db.postmaster(primary), Signal::KILL);
}

pub(crate) fn lose_standby(db: &Cluster, primary: &str) {
    db.switch_off(db.standby_of(primary));
}

/// The hosts have no control groups of their own, so that the idle figures can gather their processes in one.
pub(crate) fn settings(disk: DatabaseDisk) -> Settings {
    Settings { database_disk: Some(disk), has_groups: false, ..postgresql::settings(&TWO_COPIES) }
}

pub(crate) fn create(disk: DatabaseDisk, globals: &str, lines: &str) -> Cluster {
    let globals = format!("{STATE_ON_DISK}\n{globals}");
    postgresql::create_with(&settings(disk), &globals, lines).expect("figures need hosts of their own")
}

/// Returns a new cluster and its primary.
fn start(manager: &Manager, disk: DatabaseDisk) -> (Cluster, &'static str) {
    let db = (manager.start)(create(disk, "", ""));
    let primary = db.await_write(|_| true);
    (db, primary)
}

/// Injects a fault, and returns the longest time without writes.
fn gap(db: &Cluster, fault: impl FnOnce()) -> f64 {
    db.await_write(|_| true);
    pause(INTERVAL * 2);
    await_moment(if patroni::is_tuned() { INTERVAL } else { DEFAULT_LOOP });
    let began = now();
    fault();
    db.await_write(|_| true);
    pause(AFTERMATH);
    db.await_write(|_| true);
    db.clients.rows.longest_gap(began).as_secs_f64()
}

pub(crate) fn checked_gap(db: &Cluster, fault: impl FnOnce()) -> Vec<f64> {
    let gap = gap(db, fault);
    assert_eq!(db.lost_rows(0).len(), 0, "acknowledged rows are lost");
    vec![gap]
}

fn outage(manager: &Manager, fault: fn(&Cluster, &str)) -> Vec<f64> {
    let (db, primary) = start(manager, DatabaseDisk::Small);
    checked_gap(&db, || fault(&db, primary))
}

fn power_loss(manager: &Manager) -> Vec<f64> {
    let (db, old) = start(manager, DatabaseDisk::Small);
    let gap = gap(&db, || db.switch_off(old));
    let lost = f64::from(u32::try_from(db.lost_rows(0).len()).unwrap());
    let mut session = db.session(db.await_write(|_| true)).unwrap();
    cluster::boot(db.host(old), &db.settings);
    let began = now_ns();
    (manager.start_on)(&db, old);
    let query = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL";
    wait_for("the old primary streams", || !session.query(query).unwrap().is_empty());
    vec![gap, lost, seconds(now_ns() - began)]
}
