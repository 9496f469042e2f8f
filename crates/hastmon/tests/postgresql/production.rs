//! Replicas outside the in-sync set, and pgBackRest as the source of clones and restores, under writing clients.

use std::fs;

use crate::tasks::{await_status, sql, task};
use crate::{THREE_COPIES, TWO_COPIES, assert_safe};
use hastmon_harness::database::Database;
use hastmon_harness::time::wait_some;

fn start(db: &Database) {
    db.nodes.iter().for_each(|node| db.start_daemon(node));
    db.start_clients();
}

/// Returns a directory of the user postgres that has a link to the socket of the first server.
fn backup_directory(db: &Database) -> String {
    let directory = db.path("", "sockets");
    db.shell("", "install -d -o postgres sockets; ln -s ../a/disk/.s.PGSQL.5432 sockets/");
    directory.display().to_string()
}

#[test]
fn delayed_replica_is_not_waited_for_and_is_promoted_only_by_force() {
    let Some(db) = Database::create(&THREE_COPIES, "", "replica_only c") else { return };
    start(&db);
    await_status(&db, "a", "b: streaming, in sync");
    await_status(&db, "a", "c: streaming, replica only");
    sql(&db, "c", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
    sql(&db, "c", "SELECT pg_reload_conf()");
    for node in THREE_COPIES {
        wait_some("the probe is OK", || (db.ctl(node, &["status", "--probe", "db"]).code == 0).then_some(()));
    }
    assert_eq!(
        sql(&db, "a", "SELECT sync_state FROM pg_stat_replication ORDER BY application_name"),
        ["sync", "async"]
    );
    assert_ne!(db.ctl("a", &["switchover", "db", "c"]).code, 0);
    ["a", "b"].into_iter().for_each(|node| db.power_off(node));
    await_status(&db, "c", "promoted only with --force");
    // `--force` does nothing while the old primary still counts as running.
    await_status(&db, "c", "a is not in reach");
    await_status(&db, "c", "lease: none");
    assert_eq!(db.ctl("c", &["role", "--force", "--yes", "primary", "db"]).code, 0);
    db.await_write(|server| server == "c");
    let since = db.clients.count();
    ["a", "b"].into_iter().for_each(|node| db.power_on(node));
    db.settle();
    wait_some("the way back", || (db.ctl("c", &["switchover", "db", "a"]).code == 0).then_some(()));
    assert_safe(&db, since);
}

#[test]
fn pgbackrest_clones_a_standby_and_restores_the_database() {
    let Some(db) = Database::create(&TWO_COPIES, "", "") else { return };
    let (root, config) = (backup_directory(&db), db.path("", "hastmon.conf"));
    let settings = format!(
        "[global]\nrepo1-path={root}/repo\nlock-path={root}\nspool-path={root}\nlog-level-file=off\nstart-fast=y\ncompress-type=none\nrepo1-bundle=y\n[db]\npg1-socket-path={root}\n"
    );
    fs::write(format!("{root}/conf"), settings).unwrap();
    let tool = format!("pgbackrest --config={root}/conf --stanza=db");
    let restore = format!("{tool} --pg1-path=$PGDATA restore");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace(" bin=", &format!(" clone=\"{restore}\" bin=")))
        .unwrap();
    let archive = format!(
        "archive_mode = on\narchive_command = '{tool} --pg1-path=$PWD archive-push %p'\nrestore_command = '{tool} --pg1-path=$PWD archive-get %f %p'"
    );
    db.shell("a", &format!("cat >>disk/data/postgresql.conf <<'END'\n{archive}\nEND"));
    start(&db);
    assert_eq!(db.settle(), "a");
    let log = |name| fs::read_to_string(db.path("b", name)).unwrap();
    assert!(log("log").contains("so the primary is copied instead"), "there is no backup yet");

    sql(&db, "a", "CREATE TABLE notes AS SELECT 'saved' AS note");
    db.shell(
        "a",
        &format!(
            "for step in stanza-create backup; do runuser -u postgres -- {tool} --pg1-path=$PWD/disk/data $step; done"
        ),
    );
    assert_eq!(db.ctl("b", &["replica", "--yes", "rebuild", "db"]).code, 0);
    wait_some("the old data is set aside", || db.path("b", "disk/data.hastmon/kept/1").exists().then_some(()));
    db.settle();
    assert!(log("disk/data/backup_label.old").contains("pgBackRest"));
    assert_safe(&db, 0);

    sql(&db, "a", "DROP TABLE notes");
    let server = db.pid("a", "disk/data/postmaster.pid");
    let failed = task(&db, "a", &["restore", "db", &format!("{restore} --type=name --target=missing")]);
    assert!(failed.code != 0 && failed.stderr.contains("Nothing was changed"));
    assert_eq!(db.pid("a", "disk/data/postmaster.pid"), server);
    assert_eq!(task(&db, "a", &["restore", "db", &format!("{restore} --type=immediate")]).code, 0);
    let since = db.clients.count();
    db.settle();
    assert_eq!(sql(&db, "b", "TABLE notes"), ["saved"]);
    await_status(&db, "a", "kept: a: old data");
    assert_safe(&db, since);
}

#[test]
fn status_shows_a_slot_a_pending_restart_and_a_subscription_together() {
    let Some(db) = Database::create(&TWO_COPIES, "", "") else { return };
    db.nodes.iter().for_each(|node| db.start_daemon(node));
    await_status(&db, "a", "b: streaming, in sync");
    for statement in [
        "SELECT pg_create_physical_replication_slot('unread', true)",
        "ALTER SYSTEM SET max_files_per_process = 999",
        "SELECT pg_reload_conf()",
        // hastmon cannot correct a subscription in a database that it cannot open.
        "SET client_min_messages = error;
         CREATE SUBSCRIPTION orders CONNECTION '' PUBLICATION p WITH (connect = false, synchronous_commit = on)",
        "UPDATE pg_subscription SET subsynccommit = 'off', subdbid = (SELECT oid FROM pg_database WHERE datname = 'template0')",
    ] {
        sql(&db, "a", statement);
    }
    wait_some("the slot holds too much WAL", || {
        sql(&db, "a", "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()");
        (sql(&db, "a", "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'unread'") == ["extended"])
            .then_some(())
    });
    let warnings = ["slot unread holds more WAL", "max_files_per_process needs a restart", "subscription orders"];
    for (node, command) in [("a", "status"), ("w", "status"), ("b", "cluster")] {
        wait_some(&format!("{command} on {node} shows all warnings"), || {
            let text = db.ctl(node, &[command]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            warnings.iter().all(|warning| text.contains(warning)).then_some(())
        });
    }
}
