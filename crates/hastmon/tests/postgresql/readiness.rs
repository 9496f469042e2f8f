//! The verdict on a server that lets the application down, or would do so after a failover or a restart.

use std::fs;
use std::time::Duration;

use crate::{TWO_COPIES, number};
use hastmon_harness::command::run;
use hastmon_harness::database::{Database, address};
use hastmon_harness::database_clients::Clients;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for};

const ADDRESS: &str = "address 10.78.0.100/24";
/// Installs a library on one node. Each host has its own /run.
const INSTALL_LIBRARY: &str = "cp \"$(pg_config --pkglibdir)/plpgsql.so\" run/own.so";

/// Runs statements in a new session, and returns the rows of the last.
#[track_caller]
fn sql(db: &Database, node: &str, statements: &[&str]) -> Vec<String> {
    let mut session = db.session(node).unwrap();
    statements.iter().fold(Vec::new(), |_, statement| session.query(statement).unwrap())
}

#[track_caller]
fn set(db: &Database, node: &str, name: &str, value: &str) {
    sql(db, node, &[&format!("ALTER SYSTEM SET {name} = {value}"), "SELECT pg_reload_conf()"]);
}

/// Waits until the witness reports each of the `present` texts and none of the `absent`. Prints how long each took.
#[track_caller]
fn await_report(db: &Database, present: &[&str], absent: &[&str]) {
    let (began, mut missing) = (now_ns(), present.to_vec());
    wait_for(&format!("the report has {present:?}, and not {absent:?}"), || {
        let report = db.ctl("w", &["cluster", "--json"]).stdout;
        for text in missing.extract_if(.., |text| report.contains(*text)) {
            println!("reported after {:.1} s: {text}", seconds(now_ns() - began));
        }
        missing.is_empty() && !absent.iter().any(|text| report.contains(text))
    });
}

#[track_caller]
fn await_ok(db: &Database) {
    wait_for("the cluster is OK", || db.ctl("w", &["cluster"]).stdout.starts_with("OK"));
}

/// Waits until the checks have logged in to a database this many more times.
fn await_visits(db: &Database, node: &str, database: &str, count: u64) {
    let query = format!("SELECT sessions FROM pg_stat_database WHERE datname = '{database}'");
    let visits = || sql(db, node, &[&query])[0].parse::<u64>().unwrap();
    let before = visits();
    wait_for("the checks have logged in", || visits() >= before + count);
}

#[test]
fn checks_leave_no_trace_and_find_the_faults_of_a_primary() {
    let Some(db) = Database::create(&TWO_COPIES, "", ADDRESS) else { return };
    db.shell(
        "a",
        "printf 'autovacuum = off\\narchive_mode = on\\narchive_command = true\\n' >>disk/data/postgresql.conf",
    );
    let mut db = db.boot();
    let primary = db.settle();
    db.clients = Clients::default();
    let db = &db;
    sql(db, primary, &["CREATE DATABASE brief"]);
    await_visits(db, primary, "brief", 1);
    sql(db, primary, &["DROP DATABASE brief"]);
    // The server itself writes a little after the last change.
    wait_for("a whole round of checks has written no WAL and no log", || {
        let logs = || ["a", "b"].map(|node| fs::read(db.path(node, "disk/data.hastmon/server.log")).unwrap());
        let traces = || (sql(db, primary, &["SELECT pg_current_wal_insert_lsn()"]), logs());
        let before = traces();
        // An idle server gets few logins. The directory's new change time makes the next round try every database.
        db.shell(primary, "touch disk/data/global");
        await_visits(db, primary, "template1", 1);
        db.shell(primary, "touch disk/data/global");
        await_visits(db, primary, "template1", 1);
        traces() == before
    });

    let [library, archive, start] = ["needs the library /run/own.so", "does not advance", "would not start again"];
    let close_segment = ["SELECT pg_logical_emit_message(false, 'test', '')", "SELECT pg_switch_wal()"];
    db.shell(primary, INSTALL_LIBRARY);
    sql(
        db,
        primary,
        &["CREATE FUNCTION f() RETURNS language_handler AS '/run/own.so', 'plpgsql_call_handler' LANGUAGE c"],
    );
    db.shell(primary, "rm run/own.so");
    set(db, primary, "shared_preload_libraries", "mistake");
    set(db, primary, "archive_command", "'false'");
    sql(db, primary, &close_segment);
    await_report(db, &[&format!("{primary} fail: database postgres {library}"), archive, start], &[]);

    sql(db, primary, &["DROP FUNCTION f", "ALTER SYSTEM RESET shared_preload_libraries"]);
    set(db, primary, "archive_command", "'true'");
    await_ok(db);
    // A missing program ends the archiver, and is not counted as a failure.
    set(db, primary, "archive_command", "'/usr/local/bin/mistake'");
    set(db, primary, "default_transaction_read_only", "on");
    sql(db, primary, &close_segment);
    await_report(db, &["in a read-only transaction", archive], &[]);
    assert_eq!(sql(db, primary, &["SELECT pg_is_in_recovery()"]), ["f"], "a check has caused a failover");
}

#[test]
fn commands_fail_if_clients_would() {
    let Some(db) = Database::create(&TWO_COPIES, "remote_apply on", ADDRESS) else { return };
    db.shell("", "for node in a b w; do cp -p hastmon.conf $node; done");
    let db = &db.boot();
    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    await_ok(db);

    db.shell(primary, "sed -i '/^address/a pg_setting session_preload_libraries mistake' hastmon.conf");
    let apply = db.ctl(primary, &["apply", "--yes"]);
    assert!(apply.code == 1 && apply.stderr.contains("could not access file \"mistake\""), "{apply:?}");
    for node in TWO_COPIES {
        assert!(!fs::read_to_string(db.path(node, "hastmon.conf")).unwrap().contains("mistake"));
    }
    wait_for("clients can log in again", || db.data_nodes().all(|node| db.session(node).is_ok()));
    await_ok(db);

    db.shell(primary, INSTALL_LIBRARY);
    sql(db, primary, &["CREATE DATABASE shop", "ALTER DATABASE shop SET session_preload_libraries = '/run/own.so'"]);
    await_report(db, &[&format!("{standby} would fail: database shop")], &[]);
    let switchover = db.ctl(primary, &["switchover", "db", standby]);
    assert!(switchover.code != 0 && switchover.stderr.contains("database shop"), "{switchover:?}");

    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    sql(db, primary, &["DROP DATABASE shop"]);
    set(db, standby, "listen_addresses", &format!("'{}'", address(standby)));
    assert_eq!(db.ctl(standby, &["replica", "restart", "db"]).code, 0);
    await_report(db, &["nothing listens on 10.78.0.100"], &["database shop"]);
}

/// The clock ticks that a process and its reaped children have used.
fn ticks(pid: i32) -> u32 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = stat.rsplit_once(") ").unwrap_or_default().1.split(' ');
    fields.skip(11).take(4).map(|field| field.parse::<u32>().unwrap()).sum()
}

/// Run this again with the programs of a release without the checks. The difference is their cost.
#[test]
#[ignore = "a measurement that needs an idle machine"]
fn cost_of_the_checks_on_an_idle_server() {
    const SPAN: Duration = Duration::from_secs(100);
    let Some(db) = Database::create(&TWO_COPIES, "", ADDRESS) else { return };
    let count = number("HASTMON_TEST_DATABASES", 20);
    db.data_nodes().for_each(|node| db.shell(node, &format!("mount -o remount,size={}m disk", 256 + count * 10)));
    db.shell(
        "a",
        &format!(
            "echo 'autovacuum = off' >>disk/data/postgresql.conf
             seq -f 'CREATE DATABASE d%g STRATEGY file_copy' {count} | runuser -u postgres -- postgres --single -D disk/data postgres"
        ),
    );
    let mut db = db.boot();
    let primary = db.settle();
    db.clients = Clients::default();
    await_ok(&db);
    pause(SPAN / 5);
    let used = |node| {
        let is_helper = |pid: &i32| process::title(*pid).is_some_and(|title| title.starts_with("hastmon replica"));
        let helper = db.hosts.pids(node).into_iter().find(is_helper).unwrap();
        [ticks(helper), process::tree(db.pid(node, "disk/data/postmaster.pid")).into_iter().map(ticks).sum()]
    };
    let before: Vec<_> = db.data_nodes().map(used).collect();
    pause(SPAN);
    for (node, before) in db.data_nodes().zip(before) {
        // A tick is a hundredth of a second.
        let [helper, server] = [0, 1].map(|at| f64::from(used(node)[at] - before[at]) / SPAN.as_secs_f64());
        let role = if node == primary { "primary" } else { "standby" };
        println!("{count} databases, {role}: replica helper {helper:.2} %, server {server:.2} % of a processor");
    }
}

#[test]
fn faults_of_a_standby_are_reported_until_they_are_repaired() {
    let Some(db) = Database::start(&TWO_COPIES, "", "") else { return };
    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    let alter = |node, changes: &[&str]| {
        let mut session = db.session(node).unwrap();
        changes.iter().for_each(|change| _ = session.query(&format!("ALTER SYSTEM {change}")).unwrap());
        session.query("SELECT pg_reload_conf()").unwrap();
    };
    let firewall = |verb| {
        let rule = format!("-w {verb} INPUT -s {} -p tcp --dport 5432 -j REJECT", address(primary));
        assert_eq!(run(db.hosts.command(standby, "iptables").args(rule.split(' '))).code, 0);
    };
    let admit = "echo 'host all app samenet trust' >>disk/data/pg_hba.conf";

    db.shell(primary, admit);
    alter(primary, &["SET search_path = public, shop", "SET lock_timeout = '1h'", "SET work_mem = '5MB'"]);
    alter(standby, &["SET recovery_min_apply_delay = '1s'"]);
    firewall("-I");
    let port = format!("cannot reach the server on {standby} at {}:5432", address(standby));
    for node in &db.nodes {
        for cause in [" in lock_timeout, pg_hba.conf, search_path: ", "replay is delayed by 1s", &port] {
            wait_for(cause, || db.ctl(node, &["status"]).stdout.contains(cause));
        }
        wait_for("the probe names the cause", || db.ctl(node, &["status", "--probe"]).stdout.contains(&port));
    }

    db.shell(standby, &format!("{admit}; echo 'hastmon.may_differ = lock_timeout' >>disk/data/postgresql.conf"));
    alter(standby, &["SET search_path = public, shop", "RESET recovery_min_apply_delay"]);
    firewall("-D");
    wait_for("the warnings end", || db.nodes.iter().all(|node| db.ctl(node, &["status", "--probe"]).code == 0));
}
