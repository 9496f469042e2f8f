//! Replicas outside the in-sync set, clones from a backup, and `hastmonctl postgresql`, all under writing clients.

use std::fs;
use std::time::Duration;

use crate::database::{Database, bin};
use crate::support::command::Output;
use crate::support::time::{pause, wait_some, wait_some_within};
use crate::{THREE_COPIES, TWO_COPIES, assert_safe};

/// Covers a clone on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

#[track_caller]
fn await_status(db: &Database, node: &str, text: &str) {
    wait_some_within(PATIENCE, text, || {
        pause(Duration::from_millis(300));
        db.ctl(node, &["status", "db"]).stdout.contains(text).then_some(())
    });
}

fn sql(db: &Database, node: &str, sql: &str) -> Vec<String> {
    wait_some("the server accepts a connection", || db.session(node).ok()).query(sql).unwrap()
}

/// Runs `hastmonctl postgresql` on a host, where it sees that host's servers.
fn task(db: &Database, node: &str, args: &[&str]) -> Output {
    let mut command = db.hosts.command(node, "sh");
    command.args(["-c", "mount --bind run /run && exec ../hastmonctl \"$@\"", "sh"]).current_dir(db.path(node, ""));
    let output = command
        .arg("-c")
        .arg(db.path("", "hastmon.conf"))
        .args(["-n", node, "postgresql", "--yes"])
        .args(args)
        .output()
        .unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    println!("{stdout}{stderr}");
    Output { code: output.status.code().unwrap(), stdout, stderr }
}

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

/// The new version is `HASTMON_NEWEST_PG_BIN`, or else the same one.
#[test]
fn major_upgrade_and_detaching_lose_no_row() {
    let Some(db) = Database::create(&TWO_COPIES, "", "") else { return };
    // pg_upgrade needs an absolute path of the socket.
    db.shell("", "install -d -o postgres a/run/pg b/run/pg; echo \"unix_socket_directories = '/run/pg'\" >>a/disk/data/postgresql.conf");
    start(&db);
    assert_eq!(db.settle(), "a");
    let programs = std::env::var("HASTMON_NEWEST_PG_BIN").unwrap_or_else(|_| bin().display().to_string());
    let upgrade = |node| {
        task(&db, node, &["upgrade", "db", db.path(node, "disk/new").to_str().unwrap(), &format!("bin={programs}")])
    };
    assert!(upgrade("b").stderr.contains("on the primary first"));
    let server = db.pid("a", "disk/data/postmaster.pid");
    assert!(upgrade("a").stderr.contains("single-user mode"));
    sql(&db, "a", "ALTER TABLE written RENAME TO old; CREATE TABLE written AS TABLE old; DROP TABLE old");
    sql(&db, "a", "CREATE UNLOGGED TABLE cache AS SELECT 1");
    sql(&db, "a", "CREATE TABLE obstacle (name regproc)");
    let failed = upgrade("a");
    assert!(failed.stderr.contains("public.obstacle.name") && failed.stderr.contains("Nothing was changed"));
    assert_eq!(db.pid("a", "disk/data/postmaster.pid"), server);
    sql(&db, "a", "DROP TABLE obstacle");
    assert_eq!([upgrade("a").code, upgrade("b").code], [0, 0]);
    db.settle();
    assert!(sql(&db, "b", "SHOW data_directory")[0].ends_with("/new"));
    assert_safe(&db, 0);

    assert_eq!(task(&db, "a", &["detach", "db"]).code, 0);
    let server = db.pid("a", "disk/new/postmaster.pid");
    assert_eq!(db.ctl("a", &["role", "secondary", "db"]).code, 0);
    await_status(&db, "a", "the server is detached");
    ["b", "w"].into_iter().for_each(|node| db.power_off(node));
    assert_safe(&db, 0);
    assert_eq!(db.pid("a", "disk/new/postmaster.pid"), server);
    assert_eq!(sql(&db, "a", "SELECT count(*) FROM pg_replication_slots"), ["0"]);
}
