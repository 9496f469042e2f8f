//! Measures what applications see: an untuned client after a power loss, a switchover with held clients, and the cost of
//! tracking connections.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use crate::postgresql::{STATE_ON_DISK, create, settings};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::DatabaseDisk;
use hastmon_harness::cluster::postgresql::applications::create_with_pgbouncer;
use hastmon_harness::cluster::postgresql::{address_line, patroni};
use hastmon_harness::cluster::site::address;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[Figure { name: "PostgreSQL: untuned client after a power loss", unit: "s", goal: Some(4.0) }],
        measure: |_| untuned_client(&with_address(), &format!("host={}", address("db"))),
        peer: Some((Peer::Patroni, |_| {
            let db = patroni::start(create(DatabaseDisk::Small, "", ""));
            db.start_haproxy(|example| example.replace("8459", "8008").replace("/db", ""));
            untuned_client(&db, "host=127.0.0.1 port=5000")
        })),
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: longest wait in a held switchover", unit: "s", goal: Some(0.5) }],
        measure: |_| {
            let db = create_with_pgbouncer(&settings(DatabaseDisk::Small), STATE_ON_DISK, "", &[])
                .unwrap()
                .start_and_settle();
            vec![db.under_pgbench(|| assert_eq!(db.ctl(db.settle(), &["switchover", "db"]).code, 0))[0]]
        },
        peer: None,
    },
    Measurement {
        figures: &[Figure { name: "PostgreSQL: CPU to track 10,000 connections", unit: "%", goal: Some(1.0) }],
        measure: |_| tracking_cost(),
        peer: None,
    },
];

fn with_address() -> Cluster {
    create(DatabaseDisk::Small, "", &address_line()).start_and_settle()
}

/// psql waits for an answer when the primary loses power. After its error, it tries to write every 0.1 s.
fn untuned_client(db: &Cluster, server: &str) -> Vec<f64> {
    let (primary, settings) = (db.await_write(|_| true), format!("{server} user=postgres"));
    wait_for("clients reach the primary", || db.psql(&settings, "CREATE TABLE orders ()").code == 0);
    let script = r#"psql -X "$0" -c 'SELECT pg_sleep(600)'
        for _ in $(seq 600); do psql -X "$0" -c 'INSERT INTO orders DEFAULT VALUES' && break; sleep 0.1; done"#;
    db.start_client("untuned", &["sh", "-c", script, &settings]);
    pause(Duration::from_secs(5));
    await_moment(Duration::from_secs(1));
    assert_eq!(db.client_log("untuned"), "");
    let began = now_ns();
    db.switch_off(primary);
    wait_for("the client writes", || db.client_log("untuned").contains("INSERT 0 1"));
    vec![seconds(now_ns() - began)]
}

/// All processor time of the primary's daemon, while the list of connections changes every second.
fn tracking_cost() -> Vec<f64> {
    const SECONDS: u32 = 30;
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let db = with_address();
    let primary = db.settle();
    let listener = db.site.hosts.inside(primary, || TcpListener::bind((address("db"), 80)).unwrap());
    let daemon = db.daemon(primary).unwrap();
    db.site.hosts.inside("x", || {
        // A connection stays listed when only its client has closed it, which halves the number of descriptors.
        let connect = || TcpStream::connect((address("db"), 80)).and_then(|_client| listener.accept()).unwrap();
        let mut open: Vec<_> = (0..10_000).map(|_| connect()).collect();
        let before = ticks(daemon);
        for _ in 0..SECONDS {
            open.push(connect());
            pause(Duration::from_secs(1));
        }
        vec![(ticks(daemon) - before) / f64::from(SECONDS)]
    })
}

/// The processor time of a process in hundredths of a second, including threads that have ended.
fn ticks(pid: i32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit(") ").next().unwrap().split(' ').skip(11).take(2).map(|field| field.parse::<f64>().unwrap()).sum()
}
