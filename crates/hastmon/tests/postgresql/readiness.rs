//! The verdict on a server that lets the application down, or would do so after a failover or a restart.

use hastmon_harness::cluster::postgresql::{self, TWO_COPIES, address_line};
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{CONFIG, Cluster, DATA};
use hastmon_harness::command::run;
use hastmon_harness::time::{now_ns, seconds, wait_for};

/// Installs a library on one node. Each host has its own /run.
const INSTALL_LIBRARY: &str = "cp \"$(pg_config --pkglibdir)/plpgsql.so\" /run/own.so";

/// Runs statements in a new session, and returns the rows of the last.
#[track_caller]
fn sql(db: &Cluster, node: &str, statements: &[&str]) -> Vec<String> {
    let mut session = db.session(node).unwrap();
    statements.iter().fold(Vec::new(), |_, statement| session.query(statement).unwrap())
}

#[track_caller]
fn set(db: &Cluster, node: &str, name: &str, value: &str) {
    sql(db, node, &[&format!("ALTER SYSTEM SET {name} = {value}"), "SELECT pg_reload_conf()"]);
}

/// Waits until the witness reports each of the `present` texts and none of the `absent`. Prints how long each took.
#[track_caller]
fn await_report(db: &Cluster, present: &[&str], absent: &[&str]) {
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
fn await_ok(db: &Cluster) {
    wait_for("the cluster is OK", || db.ctl("w", &["cluster"]).stdout.starts_with("OK"));
}

/// Waits until the checks have logged in to a database this many more times.
fn await_visits(db: &Cluster, node: &str, database: &str, count: u64) {
    let query = format!("SELECT sessions FROM pg_stat_database WHERE datname = '{database}'");
    let visits = || sql(db, node, &[&query])[0].parse::<u64>().unwrap();
    let before = visits();
    wait_for("the checks have logged in", || visits() >= before + count);
}

mod slow {
    use super::*;

    #[test]
    fn checks_leave_no_trace_and_find_the_faults_of_a_primary() {
        let Some(db) = postgresql::create(&TWO_COPIES, "", &address_line()) else { return };
        db.shell(
            "a",
            "printf 'autovacuum = off\\narchive_mode = on\\narchive_command = true\\n' >>data/postgresql.conf",
        );
        let mut db = db.start_and_settle();
        let primary = db.settle();
        db.stop_clients();
        let db = &db;
        sql(db, primary, &["CREATE DATABASE brief"]);
        await_visits(db, primary, "brief", 1);
        sql(db, primary, &["DROP DATABASE brief"]);
        // The server itself writes a little after the last change.
        wait_for("a whole round of checks has written no WAL and no log", || {
            let logs = || {
                ["a", "b"].map(|node| std::fs::read(db.host(node).path(&format!("{DATA}.hastmon/server.log"))).unwrap())
            };
            let traces = || (sql(db, primary, &["SELECT pg_current_wal_insert_lsn()"]), logs());
            let before = traces();
            // An idle server gets few logins. The directory's new change time makes the next round try every database.
            db.shell(primary, "touch data/global");
            await_visits(db, primary, "template1", 1);
            db.shell(primary, "touch data/global");
            await_visits(db, primary, "template1", 1);
            traces() == before
        });

        let [library, archive, start] =
            ["needs the library /run/own.so", "does not archive its WAL", "would not start again"];
        let close_segment = ["SELECT pg_logical_emit_message(false, 'test', '')", "SELECT pg_switch_wal()"];
        db.shell(primary, INSTALL_LIBRARY);
        sql(
            db,
            primary,
            &["CREATE FUNCTION f() RETURNS language_handler AS '/run/own.so', 'plpgsql_call_handler' LANGUAGE c"],
        );
        db.shell(primary, "rm /run/own.so");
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
    fn faults_of_a_standby_are_reported_until_they_are_repaired() {
        let Some(db) = postgresql::start(&TWO_COPIES, "", "") else { return };
        let primary = db.settle();
        let standby = db.standby_of(primary);
        let alter = |node, changes: &[&str]| {
            let mut session = db.session(node).unwrap();
            changes.iter().for_each(|change| _ = session.query(&format!("ALTER SYSTEM {change}")).unwrap());
            session.query("SELECT pg_reload_conf()").unwrap();
        };
        let firewall = |verb| {
            let rule = format!("-w {verb} INPUT -s {} -p tcp --dport 5432 -j REJECT", address(primary));
            assert_eq!(run(db.site.hosts.command(standby, "iptables").args(rule.split(' '))).code, 0);
        };
        let admit = "echo 'host all app samenet trust' >>data/pg_hba.conf";

        db.shell(primary, admit);
        alter(primary, &["SET search_path = public, shop", "SET lock_timeout = '1h'", "SET work_mem = '5MB'"]);
        alter(standby, &["SET recovery_min_apply_delay = '1s'"]);
        firewall("-I");
        let port = format!("cannot reach the server on {standby} at {}:5432", address(standby));
        for node in db.settings.members {
            for cause in [" in lock_timeout, pg_hba.conf, search_path: ", "replay is delayed by 1s", &port] {
                wait_for(cause, || db.ctl(node, &["status"]).stdout.contains(cause));
            }
            wait_for("the probe names the cause", || db.ctl(node, &["status", "--probe"]).stdout.contains(&port));
        }

        db.shell(standby, &format!("{admit}; echo 'hastmon.may_differ = lock_timeout' >>data/postgresql.conf"));
        alter(standby, &["SET search_path = public, shop", "RESET recovery_min_apply_delay"]);
        firewall("-D");
        wait_for("the warnings end", || {
            db.settings.members.iter().all(|node| db.ctl(node, &["status", "--probe"]).code == 0)
        });
    }

    #[test]
    fn commands_fail_if_clients_would() {
        let Some(db) = postgresql::create(&TWO_COPIES, "remote_apply on", &address_line()) else { return };
        let db = &db.start_and_settle();
        let primary = db.settle();
        let standby = db.standby_of(primary);
        await_ok(db);

        db.shell(primary, &format!("sed -i '/^address/a pg_setting session_preload_libraries mistake' {CONFIG}"));
        let apply = db.ctl(primary, &["apply", "--yes"]);
        assert!(apply.code == 1 && apply.stderr.contains("could not access file \"mistake\""), "{apply:?}");
        for node in TWO_COPIES {
            assert!(!db.host(node).read(CONFIG).contains("mistake"));
        }
        wait_for("clients can log in again", || db.data_nodes().all(|node| db.session(node).is_ok()));
        await_ok(db);

        db.shell(primary, INSTALL_LIBRARY);
        sql(
            db,
            primary,
            &["CREATE DATABASE shop", "ALTER DATABASE shop SET session_preload_libraries = '/run/own.so'"],
        );
        await_report(db, &[&format!("{standby} would fail: database shop")], &[]);
        let switchover = db.ctl(primary, &["switchover", "db", standby]);
        assert!(switchover.code != 0 && switchover.stderr.contains("database shop"), "{switchover:?}");

        let primary = db.settle();
        let standby = db.standby_of(primary);
        sql(db, primary, &["DROP DATABASE shop"]);
        set(db, standby, "listen_addresses", &format!("'{}'", address(standby)));
        assert_eq!(db.ctl(standby, &["replica", "restart", "db"]).code, 0);
        await_report(db, &[&format!("nothing listens on {}", address("db"))], &["database shop"]);
    }
}
