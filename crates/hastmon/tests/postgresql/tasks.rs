//! `hastmonctl postgresql`: restores, upgrades and detaches under writing clients.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::{TWO_COPIES, assert_safe};
use hastmon_harness::command::Output;
use hastmon_harness::database::{Database, address, bin};
use hastmon_harness::database_clients::TABLE;
use hastmon_harness::time::{now_ns, pause, wait_some, wait_some_within};

/// Covers a clone on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

#[track_caller]
pub(crate) fn await_status(db: &Database, node: &str, text: &str) {
    wait_some_within(PATIENCE, text, || {
        pause(Duration::from_millis(300));
        db.ctl(node, &["status", "db"]).stdout.contains(text).then_some(())
    });
}

pub(crate) fn sql(db: &Database, node: &str, sql: &str) -> Vec<String> {
    wait_some("the server accepts a connection", || db.session(node).ok()).query(sql).unwrap()
}

/// `hastmonctl postgresql` on a host, where it sees that host's servers. `wrapper` comes before it.
pub(crate) fn task_command(db: &Database, node: &str, wrapper: &str) -> Command {
    let mut command = ctl_on_host(db, node, wrapper);
    command.args(["postgresql", "--yes"]);
    command
}

pub(crate) fn ctl_on_host(db: &Database, node: &str, wrapper: &str) -> Command {
    let mut command = db.hosts.command(node, "sh");
    let script = format!("mount --bind run /run && exec {wrapper} ../hastmonctl \"$@\"");
    command.args(["-c", &script, "sh", "-c"]).arg(db.path("", "hastmon.conf")).current_dir(db.path(node, ""));
    command.args(["-n", node]);
    command
}

pub(crate) fn task(db: &Database, node: &str, args: &[impl AsRef<OsStr>]) -> Output {
    let output = task_command(db, node, "").args(args).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    println!("{stdout}{stderr}");
    Output { code: output.status.code().unwrap(), stdout, stderr }
}

/// pg_upgrade needs an absolute path of the socket.
fn boot_with_socket(db: Database) -> Database {
    db.shell("", "install -d -o postgres a/run/pg b/run/pg backups");
    db.shell("a", "echo \"unix_socket_directories = '/run/pg'\" >>disk/data/postgresql.conf");
    let db = db.boot();
    assert_eq!(db.settle(), "a");
    db
}

/// The table of the clients was created in single-user mode.
fn copy_table(db: &Database) {
    sql(db, "a", "ALTER TABLE written RENAME TO old; CREATE TABLE written AS TABLE old; DROP TABLE old");
}

pub(crate) fn prepare_for_upgrade(db: Database) -> Database {
    let db = boot_with_socket(db);
    copy_table(&db);
    db
}

/// The programs of the new version: `HASTMON_NEWEST_PG_BIN`, or else the same ones.
fn newest() -> String {
    std::env::var("HASTMON_NEWEST_PG_BIN").unwrap_or_else(|_| bin().display().to_string())
}

/// Copies the server on `a` into the directory `backups`.
pub(crate) fn back_up(db: &Database, name: &str) {
    let (socket, tool) = (db.path("a", "run/pg"), format!("{}/pg_basebackup", newest()));
    db.shell("backups", &format!("runuser -u postgres -- {tool} -c fast --no-sync -h {} -D {name}", socket.display()));
}

fn upgrade(db: &Database, node: &str, option: &str) -> Output {
    let (directory, programs) = (db.path(node, "disk/new").display().to_string(), format!("bin={}", newest()));
    let words = ["upgrade", "db", &directory, &programs, option];
    task(db, node, &words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>())
}

/// Takes a backup, drops a table that was created after it, and gets the table back from the archive.
fn recover_to_a_point_in_time(db: &Database, name: &str) {
    back_up(db, name);
    sql(db, "a", &format!("CREATE TABLE {name} AS SELECT 'saved'"));
    sql(db, "a", &format!("SELECT pg_create_restore_point('{name}')"));
    sql(db, "a", &format!("DROP TABLE {name}"));
    let file = sql(db, "a", "SELECT pg_walfile_name(pg_switch_wal())").remove(0);
    wait_some("the archive has the WAL", || db.path("backups", &format!("wal/{file}")).exists().then_some(()));
    assert_eq!(sql(db, "a", "SELECT failed_count FROM pg_stat_archiver"), ["0"]);
    let command = format!(
        "cp -a {}/. $PGDATA && cd $PGDATA && touch recovery.signal && echo \"recovery_target_name = '{name}'\" >>postgresql.auto.conf",
        db.path("backups", name).display()
    );
    assert_eq!(task(db, "a", &["restore", "db", &command]).code, 0);
    db.settle();
    assert_eq!(sql(db, "b", &format!("TABLE {name}")), ["saved"]);
    db.shell("", "rm -rf [ab]/disk/*.hastmon/kept");
}

#[test]
fn plain_archive_works_after_a_restore_and_after_an_upgrade() {
    let Some(db) = Database::create(&TWO_COPIES, "", "") else { return };
    let wal = db.path("backups", "wal").display().to_string();
    db.shell("", &format!("install -d -o postgres {wal}"));
    let archive =
        format!("archive_command = 'test ! -f {wal}/%f && cp %p {wal}/%f'\nrestore_command = 'cp {wal}/%f %p'");
    db.shell("a", &format!("echo \"archive_mode = on\n{archive}\" >>disk/data/postgresql.conf"));
    let db = prepare_for_upgrade(db);
    back_up(&db, "old");
    // These take the timelines that follow the backup's.
    for node in ["b", "a"] {
        assert_eq!(db.ctl("a", &["switchover", "db", node]).code, 0);
        db.settle();
    }
    let copy = format!("cp -a {}/. $PGDATA", db.path("backups", "old").display());
    assert_eq!(task(&db, "a", &["restore", "db", &copy]).code, 0);
    db.settle();
    recover_to_a_point_in_time(&db, "restored");
    assert_eq!([upgrade(&db, "a", "").code, upgrade(&db, "b", "").code], [0, 0]);
    db.settle();
    recover_to_a_point_in_time(&db, "upgraded");
}

#[test]
fn backup_of_another_database_replaces_only_an_unused_one() {
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(prepare_for_upgrade) else { return };
    db.shell(
        "backups",
        &format!(
            "runuser -u postgres -- initdb --no-sync --wal-segsize=1 --locale=C --auth=trust other
             echo '{TABLE}' | runuser -u postgres -- postgres --single -D other postgres"
        ),
    );
    let restore = ["restore", "db", &format!("cp -a {}/. $PGDATA", db.path("backups", "other").display())];
    assert!(task(&db, "a", &restore).stderr.contains("the backup is of another database"));
    sql(&db, "a", "DROP TABLE written");
    assert_eq!(task(&db, "a", &restore).code, 0);
    let since = db.clients.count();
    db.settle();
    db.power_off("a");
    assert_safe(&db, since);
}

#[test]
fn major_upgrade_and_detaching_lose_no_row() {
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(boot_with_socket) else { return };
    assert!(upgrade(&db, "b", "").stderr.contains("on the primary first"));
    let server = db.pid("a", "disk/data/postmaster.pid");
    assert!(upgrade(&db, "a", "").stderr.contains("single-user mode"));
    copy_table(&db);
    sql(&db, "a", "CREATE UNLOGGED TABLE cache AS SELECT 1; CREATE TABLE obstacle (name regproc)");
    let failed = upgrade(&db, "a", "");
    assert!(failed.stderr.contains("public.obstacle.name") && failed.stderr.contains("Nothing was changed"));
    sql(&db, "a", "DROP TABLE obstacle; CREATE EXTENSION hstore");
    sql(&db, "a", "SELECT pg_create_physical_replication_slot('reader', true)");
    let named = upgrade(&db, "a", "--dry-run").stdout;
    assert!(named.contains("reader (") && named.contains("hstore"));
    assert_eq!(db.pid("a", "disk/data/postmaster.pid"), server);
    assert_eq!([upgrade(&db, "a", "").code, upgrade(&db, "b", "").code], [0, 0]);
    db.settle();
    assert!(sql(&db, "b", "SHOW data_directory")[0].ends_with("/new"));
    assert_eq!(sql(&db, "b", "SELECT 'a=>1'::hstore -> 'a'"), ["1"]);
    assert_safe(&db, 0);

    assert_eq!(task(&db, "a", &["detach", "db"]).code, 0);
    let server = db.pid("a", "disk/new/postmaster.pid");
    assert_ne!(db.ctl("b", &["start", "db"]).code, 0);
    await_status(&db, "b", "detached");
    ["b", "w"].into_iter().for_each(|node| db.power_off(node));
    assert_safe(&db, 0);
    assert_eq!(db.pid("a", "disk/new/postmaster.pid"), server);
    assert_eq!(sql(&db, "a", "SELECT count(*) FROM pg_replication_slots"), ["0"]);
}

/// The command that restores the backup `old`, and leaves the file `fetched` beside it.
fn fetch_old(db: &Database) -> String {
    format!("cd {} && touch fetched && cp -a old/. $PGDATA", db.path("", "backups").display())
}

#[test]
fn primary_that_may_still_serve_is_replaced_only_once_it_is_stated_to_be_off() {
    let created = Database::create(&TWO_COPIES, "remote_apply on", "only_copy_needs_quorum off");
    let Some(db) = created.map(boot_with_socket) else { return };
    back_up(&db, "old");
    // Only the witness has a pin, because b is off while a becomes the only copy.
    db.power_off("b");
    await_status(&db, "a", "votes are kept");
    db.hosts.isolate("a");
    db.shell("b", "install -d -o postgres run/pg");
    db.power_on("b");
    await_status(&db, "b", "b: standby, NOT in sync");
    await_status(&db, "w", "a: not heard");

    let (fetch, config) = (fetch_old(&db), db.path("", "hastmon.conf"));
    let assert_refused =
        |output: Output, why: &str| assert!(output.code != 0 && output.stderr.contains(why), "{output:?}");
    for words in [&["restore", "db", &fetch][..], &["upgrade", "db", "/nonexistent"], &["detach", "db"]] {
        assert_refused(task(&db, "b", words), "add: --host-is-off a");
    }
    assert_refused(task(&db, "b", &["--host-is-off=w", "restore", "db", &fetch]), "it answers");
    assert_refused(task(&db, "b", &["--host-is-off=x", "restore", "db", &fetch]), "not a node");
    assert!(!db.path("backups", "fetched").exists());

    let text = fs::read_to_string(&config).unwrap();
    let line = format!("node a {}", address("a"));
    fs::write(&config, text.replace(&line, &format!("{line}:9"))).unwrap();
    assert_refused(db.ctl("b", &["apply", "--yes"]), "add: --host-is-off a");
    let allowed = db.ctl("b", &["apply", "--dry-run", "--host-is-off=a"]);
    assert!(allowed.stdout.contains("This was a dry run"), "{allowed:?}");
    let others = text.split_inclusive('\n').filter(|line| !line.starts_with("node a") && !line.starts_with("on a"));
    fs::write(&config, others.collect::<String>()).unwrap();
    assert_refused(db.ctl("b", &["apply", "--yes"]), "role --force primary db");
    fs::write(&config, text).unwrap();
    assert_eq!(sql(&db, "a", "SELECT pg_is_in_recovery()"), ["f"]);

    db.power_off("a");
    assert_eq!(task(&db, "b", &["--host-is-off=a", "restore", "db", &fetch]).code, 0);
    db.await_write(|server| server == "b");
}

#[test]
fn leftovers_of_ended_tasks_are_not_used_by_a_later_one() {
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(prepare_for_upgrade) else { return };
    back_up(&db, "old");
    assert_ne!(upgrade(&db, "a", "--before-start=false").code, 0);
    assert_eq!(db.settle(), "a");
    sql(&db, "a", "CREATE TABLE newer AS SELECT 'saved'");
    // A host that is lost during a promotion keeps this record, while the task is undone on another node.
    let leave_record = |kind: &str, words: &[String]| {
        let files = fs::read_to_string(db.path("", "hastmon.conf")).unwrap();
        let record = serde_json::json!({ "task": kind, "stage": "promoting", "words": words, "files": files, "is_other_database": false });
        fs::write(db.path("a", "state/task-db.json"), record.to_string()).unwrap();
    };
    leave_record("restore", &[fetch_old(&db)]);
    let repeated = task(&db, "a", &["restore", "db", &fetch_old(&db)]);
    assert!(repeated.code != 0 && repeated.stderr.contains("no new restore was begun"));
    leave_record("upgrade", &[db.path("a", "disk/new").display().to_string(), format!("bin={}", newest())]);
    assert_eq!(upgrade(&db, "a", "").code, 0);
    assert!(task(&db, "a", &["undo", "db"]).stdout.contains("No task"));
    assert!(sql(&db, "a", "SHOW data_directory")[0].ends_with("/new"));
    assert_eq!(sql(&db, "a", "TABLE newer"), ["saved"]);
    assert_safe(&db, 0);
}

/// pg_upgrade refuses tablespaces unless the version changes.
#[test]
#[ignore = "needs HASTMON_NEWEST_PG_BIN"]
fn linked_upgrade_keeps_tablespaces() {
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(prepare_for_upgrade) else { return };
    db.shell("", "install -d -o postgres a/run/space b/run/space");
    sql(&db, "a", "CREATE TABLESPACE space LOCATION '/run/space'");
    sql(&db, "a", "CREATE TABLE elsewhere TABLESPACE space AS SELECT 'saved'");
    let (old, began) = (sql(&db, "a", "SHOW server_version_num"), now_ns());
    let upgraded = upgrade(&db, "a", "--link");
    assert!(upgraded.code == 0 && upgraded.stdout.contains("/run/space"));
    db.await_write(|_| true);
    println!("{:.1} s without writes", db.clients.longest_gap(began));
    await_status(&db, "b", "hastmonctl postgresql upgrade db");
    // The operator forgets bin= at first.
    assert_eq!(task(&db, "b", &["upgrade", "db", db.path("b", "disk/new").to_str().unwrap()]).code, 0);
    await_status(&db, "b", "install that version, or set bin=");
    assert_eq!(upgrade(&db, "b", "").code, 0);
    db.settle();
    assert_ne!(sql(&db, "b", "SHOW server_version_num"), old);
    assert_eq!(sql(&db, "b", "TABLE elsewhere"), ["saved"]);
    assert_safe(&db, 0);
}
