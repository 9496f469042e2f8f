//! Injects faults into a PostgreSQL cluster with real daemons and servers. No acknowledged row may be lost, and two
//! servers must never acknowledge writes at once. With `--nocapture` it prints the seconds without writes.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `HASTMON_TEST_ROUNDS` | how often `every_fault` runs each fault (1) |
//! | `HASTMON_TEST_MINUTES` | how long `random_mix` runs (5) |
//! | `HASTMON_TEST_FAULTS` | the names of the faults for these two, separated by commas (all) |
//! | `HASTMON_TEST_BUSY_MINUTES`, `HASTMON_TEST_RATE` | how long `busy_disk` runs (30), and its transactions per second (no limit) |
//! | `HASTMON_TEST_COPIES` | 3 for three data nodes, instead of two and a witness |
//! | `HASTMON_TEST_DATABASES` | how many databases `cost_of_the_checks` creates |
//! | `HASTMON_TEST_SEED` | the seed of all random choices |
//! | `HASTMON_TEST_PG_BIN`, `HASTMON_TEST_PROGRAMS` | the directories of PostgreSQL's and hastmon's programs |
//! | `HASTMON_TEST_KEEP` | keeps the logs of a test that passes |

#![cfg(test)]
#![cfg(target_os = "linux")]

mod client_hold;
mod directory;
mod disks;
mod documented_clients;
mod faults;
mod from_patroni;
mod haproxy;
mod hazards;
mod interruptions;
mod mistakes;
mod outages;
mod pair;
mod production;
mod readiness;
mod recovery;
mod released;
mod tasks;
mod tls;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use faults::{Fault, Scene};
use hastmon_harness::command::run;
use hastmon_harness::database::Database;
use hastmon_harness::random::Random;
use hastmon_harness::time::{assert_stays, now_ns, seconds, wait_for};

const TWO_COPIES: [&str; 3] = ["a", "b", "w"];
const THREE_COPIES: [&str; 3] = ["a", "b", "c"];

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |value| value.parse().expect(variable))
}

fn named(names: &str) -> Vec<Fault> {
    names.split(',').map(|name| *faults::ALL.iter().find(|fault| fault.0 == name).expect(name)).collect()
}

/// The nodes and faults that the variables select.
fn selected() -> ([&'static str; 3], Vec<Fault>) {
    let nodes = if number("HASTMON_TEST_COPIES", 2) == 3 { THREE_COPIES } else { TWO_COPIES };
    (nodes, std::env::var("HASTMON_TEST_FAULTS").map_or(faults::ALL.to_vec(), |names| named(&names)))
}

fn scene<'a>(db: &'a Database, random: &mut Random) -> Scene<'a> {
    let primary = db.await_write(|_| true);
    let standbys: Vec<_> = db.data_nodes().filter(|node| *node != primary).collect();
    Scene { db, primary, standby: random.pick(&standbys), delay: random.ms(0, 4000) }
}

/// Injects faults into one cluster until `next` has no more, and checks the rows after each.
fn prove(nodes: [&'static str; 3], mut next: impl FnMut(&mut Random) -> Option<Fault>) {
    let Some(db) = Database::start(&nodes, "", "") else { return };
    let seed = number("HASTMON_TEST_SEED", now_ns());
    println!("HASTMON_TEST_SEED={seed}");
    let (mut random, mut figures, mut checked) = (Random::new(seed), BTreeMap::<_, [Vec<f64>; 2]>::new(), 0);
    let mut surprises = Vec::new();
    while let Some((name, inject)) = next(&mut random) {
        // Faults strike at any point between two heartbeats.
        hastmon_harness::time::pause(random.ms(0, 1000));
        let (scene, began, count) = (scene(&db, &mut random), now_ns(), db.clients.count());
        print!("{name} (primary {}, delay {:?}): ", scene.primary, scene.delay);
        // Check for lost rows even if the fault's own assertions fail, as they can on an overloaded machine.
        if catch_unwind(AssertUnwindSafe(|| inject(&scene))).is_err() {
            surprises.push(name);
            faults::repair_all(&db);
        }
        let repaired = now_ns();
        let primary = db.settle();
        let (gap, recovery) = (db.clients.longest_gap(began), seconds(now_ns() - repaired));
        println!("{gap:.2} s without writes, in sync {recovery:.1} s after the repair, primary {primary}");
        figures.entry(name).or_default().iter_mut().zip([gap, recovery]).for_each(|(all, one)| all.push(one));
        assert_safe(&db, std::mem::replace(&mut checked, count));
    }
    assert_safe(&db, 0);

    println!("{:28} runs  without writes  until in sync (median and maximum, seconds)", "fault");
    for (name, columns) in figures {
        let runs = columns[0].len();
        let [gap, recovery] = columns.map(|mut all| {
            all.sort_by(f64::total_cmp);
            format!("{:7.2}{:7.2}", all[runs / 2], all[runs - 1])
        });
        println!("{name:28} {runs:4}  {gap} {recovery}");
    }
    println!("{} rows were acknowledged, none was lost, and no two servers wrote at once", db.clients.count());
    assert!(surprises.is_empty(), "these faults did not take the expected course: {surprises:?}");
}

#[track_caller]
fn assert_safe(db: &Database, skipped: usize) {
    let lost = db.lost(skipped);
    assert!(lost.is_empty(), "{} acknowledged rows are LOST, the first is {:?}", lost.len(), lost[0]);
    assert!(db.clients.overlap().is_none(), "two servers were writable: {:?}", db.clients.overlap());
}

#[test]
fn two_copies_lose_no_row() {
    let mut faults = named("switchover,postmaster_killed,standby_cut_then_power_loss").into_iter();
    prove(TWO_COPIES, |_| faults.next());
}

#[test]
fn only_copy_outlasts_its_quorum_and_its_worker_and_can_fail_over_later() {
    let Some(db) = Database::start(&TWO_COPIES, "", "only_copy_needs_quorum off") else { return };
    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    let postmaster = db.pid(primary, "disk/data/postmaster.pid");
    db.power_off(standby);
    wait_for("the votes are pinned", || {
        db.ctl(primary, &["status", "db"]).stdout.contains("held here, 2 of 3 votes are kept")
    });
    db.power_off("w");
    let keeps_serving = || {
        assert_stays(Duration::from_secs(5), "the server runs", || hastmon_harness::process::alive(postmaster));
        db.await_write(|server| server == primary);
    };
    keeps_serving();
    let is_worker =
        |pid: &i32| hastmon_harness::process::title(*pid).is_some_and(|title| title.starts_with("hastmon: db ("));
    let worker = db.hosts.pids(primary).into_iter().find(is_worker).unwrap();
    hastmon_harness::process::signal(worker, rustix::process::Signal::KILL);
    keeps_serving();

    db.power_on("w");
    db.power_on(standby);
    assert_eq!(db.settle(), primary);
    db.power_off(primary);
    db.await_write(|server| server == standby);
    assert_safe(&db, 0);
}

#[test]
fn primary_that_cannot_start_programs_still_ends_its_server() {
    let Some(db) = Database::start(&TWO_COPIES, "", "") else { return };
    let old = db.settle();
    let postmaster = db.pid(old, "disk/data/postmaster.pid");
    let stalled = hastmon_harness::slow_starts::StalledStarts::of_workers(db.hosts.pids(old));
    db.hosts.isolate(old);
    wait_for("the server has ended", || !hastmon_harness::process::alive(postmaster));
    db.await_write(|server| server != old);
    drop(stalled);
    db.hosts.heal();
    db.settle();
    assert_safe(&db, 0);
}

#[test]
fn three_copies_lose_no_row() {
    let mut faults = named("isolation,standby_lost").into_iter();
    prove(THREE_COPIES, |_| faults.next());
}

#[test]
fn checker_finds_lost_rows_with_asynchronous_replication() {
    let Some(db) = Database::start(&TWO_COPIES, "", "replication async") else { return };
    let scene = scene(&db, &mut Random::new(0));
    scene.block_replication();
    db.await_write(|_| true);
    faults::power_loss(&scene);
    let lost = db.lost(0).len();
    println!("replication async: {lost} acknowledged rows were lost");
    assert!(lost > 0);
}

#[test]
fn undoing_a_rename_does_not_revive_the_old_in_sync_set() {
    let Some(db) = Database::start(&TWO_COPIES, "", "") else { return };
    let rename = |name: &str, nodes: &[&str]| {
        db.shell("", &format!("sed -i 's/^resource [a-z]*/resource {name}/' hastmon.conf"));
        nodes.iter().for_each(|node| assert_eq!(db.ctl(node, &["reload"]).code, 0));
    };
    let says = |node, name: &str, text: &str| {
        hastmon_harness::time::pause(Duration::from_millis(200));
        db.ctl(node, &["status", name]).stdout.contains(text)
    };
    rename("shop", &TWO_COPIES);
    wait_for("the new name is in sync", || says("w", "shop", "streaming, in sync"));
    let Scene { primary, standby, .. } = scene(&db, &mut Random::new(0));
    db.power_off(standby);
    db.await_write(|_| true);
    db.power_off(primary);
    rename("db", &["w"]);
    db.power_on(standby);
    let reason = format!("in their configuration; waiting for {primary}");
    wait_for("the outdated copy waits", || says(standby, "db", &reason));
    db.power_on(primary);
    assert_safe(&db, 0);
}

#[test]
fn strict_replication_blocks_writes_without_a_standby() {
    let Some(db) = Database::start(&TWO_COPIES, "", "replication strict") else { return };
    let Scene { standby, .. } = scene(&db, &mut Random::new(0));
    db.power_off(standby);
    let began = now_ns();
    assert_stays(Duration::from_secs(5), "writes wait", || db.clients.latest().unwrap().sent_ns < began);
    db.power_on(standby);
    assert_safe(&db, 0);
}

#[test]
#[ignore = "takes three minutes for each round"]
fn every_fault() {
    let (nodes, faults) = selected();
    let mut faults = (0..number("HASTMON_TEST_ROUNDS", 1)).flat_map(|_| faults.clone());
    prove(nodes, |_| faults.next());
}

#[test]
#[ignore = "takes HASTMON_TEST_MINUTES"]
fn random_mix() {
    let (nodes, faults) = selected();
    let end = now_ns() + number("HASTMON_TEST_MINUTES", 5) * 60_000_000_000;
    prove(nodes, |random| (now_ns() < end).then(|| random.pick(&faults)));
}

#[test]
#[ignore = "a measurement that needs an idle machine"]
fn throughput_with_and_without_hastmon() {
    let Some(mut db) = Database::start(&TWO_COPIES, "", "") else { return };
    let primary = db.settle();
    db.clients = hastmon_harness::database_clients::Clients::default();
    let pgbench = |args: &str| {
        let mut command = db.hosts.command("x", hastmon_harness::database::bin().join("pgbench").to_str().unwrap());
        command.env("PGDATABASE", "postgres");
        let output = run(command
            .arg(format!("-h{}", hastmon_harness::database::address(primary)))
            .arg("-Upostgres")
            .args(args.split(' ')));
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse::<f64>().ok())
    };
    let measure = || {
        pgbench("-i");
        let rate = pgbench("-N -c4 -T10").unwrap();
        assert_eq!(db.session(primary).unwrap().query("SELECT sync_state FROM pg_stat_replication").unwrap(), ["sync"]);
        rate
    };
    let with = measure();
    let is_hastmon = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it.ends_with("hastmon"));
    hastmon_harness::process::kill_all(|| {
        db.nodes.iter().flat_map(|node| db.hosts.pids(node)).filter(is_hastmon).collect()
    });
    let without = measure();
    println!("pgbench: {with:.0} tps with hastmon, {without:.0} without: {:.0} %", with / without * 100.0);
}
