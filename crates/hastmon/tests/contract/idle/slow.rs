//! Counts the programs that idle hosts start, and their logins. One host is the primary of every kind of data.
//!
//! A busy machine can cause further checks. So each count has several periods in which to keep its limit once.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use hastmon_harness::cluster::machine::{Machine, postgresql_bin};
use hastmon_harness::cluster::settings::{Limits, Settings};
use hastmon_harness::cluster::{ASK_INTERVAL, Cluster, DATA, shop};
use hastmon_harness::time::pause;
use hastmon_harness::waiting::{now, within};

use crate::WITH_WITNESS;

/// Work that is done once a minute leaves some periods free. Work that is done every 10 s leaves none.
const PERIOD: Duration = Duration::from_secs(25);
const PERIODS: usize = 8;

/// For each server: a script that prints its count of logins, and the most logins in a minute on a primary and on a standby.
/// Redis also counts the other node's test of its port.
const LOGINS: [(&str, &str, [u64; 2]); 3] = [
    ("PostgreSQL", "psql -h /run/postgresql -U postgres -Atc 'SELECT sum(sessions) FROM pg_stat_database'", [6, 6]),
    ("Redis", "redis-cli -s /run/redis/socket INFO stats | sed -n s/total_connections_received://p", [24, 24]),
    ("MariaDB", "mariadb -Ne \"SHOW GLOBAL STATUS LIKE 'Connections'\" | cut -f2", [25, 13]),
];

/// Faults that leave all open sessions working: a script that causes one, a script that ends it, and words of its report.
const REFUSALS: [(&str, &str, &str); 4] = [
    ("mv /run/redis/socket /run/redis/away", "mv /run/redis/away /run/redis/socket", "cannot reach the server"),
    ("mv /run/mysqld/mysqld.sock /run/mysqld/away", "mv /run/mysqld/away /run/mysqld/mysqld.sock", "cannot be tested"),
    (
        "mariadb -e 'SET sql_log_bin = 0; ALTER USER hastmon@localhost ACCOUNT LOCK'",
        "mariadb -e 'SET sql_log_bin = 0; ALTER USER hastmon@localhost ACCOUNT UNLOCK'",
        "account is locked",
    ),
    (
        "mariadb -e 'SET GLOBAL max_connections = 10'; : >/run/fill
         for n in $(seq 10); do
             while [ -e /run/fill ]; do mariadb -u app -e 'DO SLEEP(600)' || sleep 1; done >/dev/null 2>&1 &
         done",
        "rm /run/fill; until mariadb -e 'SET GLOBAL max_connections = DEFAULT; KILL USER app'; do sleep 1; done",
        "Too many connections",
    ),
];

/// The resources have no address, because a new one is announced by a program during its first minute.
fn start() -> Option<Cluster> {
    let cluster = Cluster::create(&Settings::new(WITH_WITNESS, &["db", "cache", "shop"]))?;
    cluster.site.nodes().for_each(|node| _ = node.shell("mkdir /var/lib/files"));
    cluster.configure(&format!(
        "resource db {{\npostgresql {DATA} bin={}\n}}\nresource cache {{\nredis /var/lib/redis/redis.conf\n}}\n\
         resource shop {{\n{}\n}}\nresource files {{\ndirectory /var/lib/files\n}}\n",
        postgresql_bin().display(),
        shop::line("")
    ));
    cluster.site.members().for_each(Machine::start_service);
    await_summary(&cluster, |summary| summary == "ok");
    Some(cluster)
}

#[track_caller]
fn await_summary(cluster: &Cluster, is_wanted: impl Fn(&str) -> bool) {
    let is_reached = within(Limits::PATIENT.recovery, || {
        pause(ASK_INTERVAL);
        is_wanted(&cluster.summary())
    });
    assert!(is_reached, "{}", cluster.summary());
}

/// A value that rises whenever a child of the process has ended: the page faults of such children.
fn child_faults(pid: i32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit_once(')').unwrap().1.split_whitespace().nth(8).unwrap().parse().unwrap()
}

/// Each counter by its name, with the rise in a minute that is allowed.
fn counters(cluster: &Cluster) -> BTreeMap<String, (u64, u64)> {
    let mut all = BTreeMap::new();
    for node in cluster.site.nodes() {
        let is_observed = |title: &str| title.starts_with("hastmon: ") || title.starts_with("hastmon replica ");
        let processes = node.titled(is_observed);
        assert_eq!(processes.len(), 8, "a worker and a replica helper for each resource: {processes:?}");
        for (title, pid) in &processes {
            all.insert(format!("{}: programs of {title}", node.name), (child_faults(*pid), 0));
        }
        for ((server, script, [primary, standby]), resource) in LOGINS.into_iter().zip(["db", "cache", "shop"]) {
            let is_primary = processes.iter().any(|(title, _)| *title == format!("hastmon: {resource} (primary)"));
            let count = node.shell(script).trim().parse().unwrap();
            all.insert(
                format!("{}: logins to {server}", node.name),
                (count, if is_primary { primary } else { standby }),
            );
        }
    }
    all
}

#[test]
fn idle_hosts_start_no_programs_and_make_few_logins() {
    let Some(cluster) = start() else { return };
    let (mut began, mut before) = (now(), counters(&cluster));
    let mut exceeded: Vec<String> = before.keys().cloned().collect();
    for _ in 0..PERIODS {
        pause(PERIOD);
        let (next_began, after) = (now(), counters(&cluster));
        let seconds = (now() - began).as_secs();
        for (name, (count, per_minute)) in &after {
            let Some((earlier, _)) = before.get(name) else { continue };
            // The test's own login counts too.
            let limit = if *per_minute == 0 { 0 } else { (per_minute * seconds).div_ceil(60) + 1 };
            println!("{name}: {} in {seconds} s, of {limit}", count - earlier);
            if count - earlier <= limit {
                exceeded.retain(|other| other != name);
            }
        }
        if exceeded.is_empty() {
            return;
        }
        (began, before) = (next_began, after);
    }
    panic!("too many in each period: {exceeded:?}");
}

#[test]
fn idle_server_that_refuses_only_new_logins_is_not_ok() {
    let Some(cluster) = start() else { return };
    let primary = cluster.site.machine("a");
    for (begin, undo, report) in REFUSALS {
        // MariaDB's checks need a round to get the clients that they keep.
        pause(PERIOD / 2);
        let began = now();
        primary.shell(begin);
        await_summary(&cluster, |summary| summary.contains(report));
        println!("{report}: noticed after {:.1?}", now() - began);
        primary.shell(undo);
        await_summary(&cluster, |summary| summary == "ok");
    }
}

#[test]
fn idle_postgresql_that_cannot_fork_is_not_ok() {
    let Some(cluster) = start() else { return };
    let primary = cluster.site.machine("a");
    primary.shell(
        "psql -h /run/postgresql -U postgres -c 'ALTER SYSTEM SET autovacuum = off' -c 'SELECT pg_reload_conf()'",
    );
    // The upkeep stops logging in after some rounds without a write.
    pause(PERIOD * 2);
    let began = now();
    primary.shell(&format!(
        "setpriv --reuid postgres --regid postgres --clear-groups prlimit --nproc=1: --pid $(head -1 {DATA}/postmaster.pid)"
    ));
    await_summary(&cluster, |summary| summary.contains("the connection to the local server failed"));
    println!("noticed after {:.1?}", now() - began);
}
