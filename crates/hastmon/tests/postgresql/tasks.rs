//! `hastmonctl postgresql`: restores, upgrades and detaches under writing clients.

use std::path::Path;

use hastmon_harness::cluster::clients::TABLE;
use hastmon_harness::cluster::machine::{DATABASE_HOME, postgresql_bin};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::settings::Limits;
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::command::Output;
use hastmon_harness::time::{wait_for, wait_some};
use hastmon_harness::waiting::now;

/// The record of a task that has not ended.
pub(crate) const RECORD: &str = "/var/lib/hastmon/task-db.json";
const NEW_DATA: &str = "/var/lib/postgresql/new";

pub(crate) fn task(db: &Cluster, node: &str, arguments: &[impl AsRef<str>]) -> Output {
    let command = ["hastmonctl", "-c", CONFIG, "postgresql", "--yes"];
    let words: Vec<&str> = command.into_iter().chain(arguments.iter().map(AsRef::as_ref)).collect();
    let output = db.host(node).output_within(&words, Limits::PATIENT.command);
    println!("{}{}", output.stdout, output.stderr);
    output
}

/// A cluster that accepts `apply`, and whose hosts share a directory for backups.
pub(crate) fn create(globals: &str, lines: &str) -> Option<Cluster> {
    let db = postgresql::create(&TWO_COPIES, &format!("remote_apply on\n{globals}"), lines)?;
    db.shell("a", &format!("install -d -o postgres {}", backup(&db, "")));
    Some(db)
}

pub(crate) fn backup(db: &Cluster, name: &str) -> String {
    db.site.shared(&format!("backups/{name}"))
}

fn start_on_a(db: Cluster) -> Cluster {
    let db = db.start_and_settle();
    assert_eq!(db.await_write(|_| true), "a");
    db
}

/// The last step of an upgrade without SSH, which gives the witness the new line.
pub(crate) fn apply(db: &Cluster) {
    let output = db.ctl("a", &["apply", "--yes"]);
    assert_eq!(output.code, 0, "{output:?}");
}

fn new_postmaster(db: &Cluster) -> i32 {
    db.host("a").process_in(&format!("{NEW_DATA}/postmaster.pid")).unwrap()
}

/// The table of the clients was created in single-user mode.
fn copy_table(db: &Cluster) {
    db.sql("a", "ALTER TABLE written RENAME TO old; CREATE TABLE written AS TABLE old; DROP TABLE old");
}

pub(crate) fn prepare_for_upgrade(db: Cluster) -> Cluster {
    let db = start_on_a(db);
    copy_table(&db);
    db
}

/// The programs of the new version: `HASTMON_NEWEST_PG_BIN`, or else the same ones.
fn newest() -> String {
    std::env::var("HASTMON_NEWEST_PG_BIN").unwrap_or_else(|_| postgresql_bin().display().to_string())
}

/// Copies the server on `a` into the directory `backups`.
pub(crate) fn back_up(db: &Cluster, name: &str) {
    let (tool, target) = (format!("{}/pg_basebackup", newest()), backup(db, name));
    db.shell("a", &format!("runuser -u postgres -- {tool} -c fast --no-sync -h /run/postgresql -D {target}"));
}

fn upgrade(db: &Cluster, node: &str, option: &str) -> Output {
    let programs = format!("bin={}", newest());
    let words = ["upgrade", "db", NEW_DATA, &programs, option];
    task(db, node, &words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>())
}

/// Takes a backup, drops a table that was created after it, and gets the table back from the archive.
fn recover_to_a_point_in_time(db: &Cluster, name: &str) {
    back_up(db, name);
    db.sql("a", &format!("CREATE TABLE {name} AS SELECT 'saved'"));
    db.sql("a", &format!("SELECT pg_create_restore_point('{name}')"));
    db.sql("a", &format!("DROP TABLE {name}"));
    let file = db.sql("a", "SELECT pg_walfile_name(pg_switch_wal())").remove(0);
    wait_some("the archive has the WAL", || Path::new(&backup(db, &format!("wal/{file}"))).exists().then_some(()));
    assert_eq!(db.sql("a", "SELECT failed_count FROM pg_stat_archiver"), ["0"]);
    let command = format!(
        "cp -a {}/. $PGDATA && cd $PGDATA && touch recovery.signal && echo \"recovery_target_name = '{name}'\" >>postgresql.auto.conf",
        backup(db, name)
    );
    assert_eq!(task(db, "a", &["restore", "db", &command]).code, 0);
    db.settle();
    assert_eq!(db.sql("b", &format!("TABLE {name}")), ["saved"]);
    db.data_nodes().for_each(|node| _ = db.shell(node, "rm -rf *.hastmon/kept"));
}

/// The command that restores the backup `old`, and leaves the file `fetched` beside it.
fn fetch_old(db: &Cluster) -> String {
    format!("cd {} && touch fetched && cp -a old/. $PGDATA", backup(db, ""))
}

mod slow {
    use super::*;

    #[test]
    fn plain_archive_works_after_a_restore_and_after_an_upgrade() {
        let Some(db) = create("", "") else { return };
        let wal = backup(&db, "wal");
        db.shell("a", &format!("install -d -o postgres {wal}"));
        let archive =
            format!("archive_command = 'test ! -f {wal}/%f && cp %p {wal}/%f'\nrestore_command = 'cp {wal}/%f %p'");
        db.shell("a", &format!("echo \"archive_mode = on\n{archive}\" >>data/postgresql.conf"));
        let db = prepare_for_upgrade(db);
        back_up(&db, "old");
        // These take the timelines that follow the backup's.
        for node in ["b", "a"] {
            assert_eq!(db.ctl("a", &["switchover", "db", node]).code, 0);
            db.settle();
        }
        let copy = format!("cp -a {}/. $PGDATA", backup(&db, "old"));
        assert_eq!(task(&db, "a", &["restore", "db", &copy]).code, 0);
        db.settle();
        recover_to_a_point_in_time(&db, "restored");
        assert_eq!([upgrade(&db, "a", "").code, upgrade(&db, "b", "").code], [0, 0]);
        db.settle();
        apply(&db);
        recover_to_a_point_in_time(&db, "upgraded");
    }

    #[test]
    fn backup_of_another_database_replaces_only_an_unused_one() {
        let Some(db) = create("", "").map(prepare_for_upgrade) else { return };
        let other = backup(&db, "other");
        db.shell(
            "a",
            &format!(
                "runuser -u postgres -- initdb --no-sync --wal-segsize=1 --locale=C --auth=trust {other}
                 echo '{TABLE}' | runuser -u postgres -- postgres --single -D {other} postgres"
            ),
        );
        let restore = ["restore", "db", &format!("cp -a {other}/. $PGDATA")];
        assert!(task(&db, "a", &restore).stderr.contains("the backup is of another database"));
        db.sql("a", "DROP TABLE written");
        assert_eq!(task(&db, "a", &restore).code, 0);
        let since = db.clients.rows.count();
        db.settle();
        db.switch_off("a");
        db.assert_safe(since);
    }

    #[test]
    fn major_upgrade_and_detaching_lose_no_row() {
        let Some(db) = create("", "").map(start_on_a) else { return };
        assert!(upgrade(&db, "b", "").stderr.contains("on the primary first"));
        let server = db.postmaster("a");
        assert!(upgrade(&db, "a", "").stderr.contains("single-user mode"));
        copy_table(&db);
        db.sql("a", "CREATE UNLOGGED TABLE cache AS SELECT 1; CREATE TABLE obstacle (name regproc)");
        let failed = upgrade(&db, "a", "");
        assert!(failed.stderr.contains("public.obstacle.name") && failed.stderr.contains("Nothing was changed"));
        db.sql("a", "DROP TABLE obstacle; CREATE EXTENSION hstore");
        db.sql("a", "SELECT pg_create_physical_replication_slot('reader', true)");
        let named = upgrade(&db, "a", "--dry-run").stdout;
        assert!(named.contains("reader (") && named.contains("hstore"));
        assert_eq!(db.postmaster("a"), server);
        assert_eq!([upgrade(&db, "a", "").code, upgrade(&db, "b", "").code], [0, 0]);
        db.settle();
        apply(&db);
        assert!(db.sql("b", "SHOW data_directory")[0].ends_with("/new"));
        assert_eq!(db.sql("b", "SELECT 'a=>1'::hstore -> 'a'"), ["1"]);
        db.assert_safe(0);

        assert_eq!(task(&db, "a", &["detach", "db"]).code, 0);
        let server = new_postmaster(&db);
        assert_ne!(db.ctl("b", &["start", "db"]).code, 0);
        db.await_status("b", "detached");
        ["b", "w"].into_iter().for_each(|node| db.switch_off(node));
        db.assert_safe(0);
        assert_eq!(new_postmaster(&db), server);
        assert_eq!(db.sql("a", "SELECT count(*) FROM pg_replication_slots"), ["0"]);
    }

    #[test]
    fn takeover_ends_a_detach_on_this_host_and_on_a_dead_one() {
        let Some(db) = create("", "").map(start_on_a) else { return };
        let take_over = |node: &str, wanted: &str| {
            let output = db
                .host(node)
                .output_within(&["hastmonctl", "-c", CONFIG, "takeover", "--yes", "db"], Limits::PATIENT.command);
            println!("{}{}", output.stdout, output.stderr);
            assert!(output.code == 0 && output.stdout.contains(wanted));
            db.await_write(|server| server == node);
        };
        assert_eq!(task(&db, "a", &["detach", "db"]).code, 0);
        db.await_status("b", "detached");
        let refused = db.ctl("b", &["takeover", "--yes", "db"]);
        assert!(refused.code == 1 && refused.stderr.contains("Run on a: hastmonctl takeover db"), "{refused:?}");
        ["b", "w"].into_iter().for_each(|node| db.switch_off(node));
        wait_for("a misses both", || db.ctl("a", &["takeover", "db"]).stderr.contains("If b and w are off"));
        take_over("a", "This ends the detach");
        ["b", "w"].into_iter().for_each(|node| db.switch_on(node));
        assert_eq!(db.settle(), "a");
        db.assert_safe(0);

        db.await_status("a", "held here");
        assert_eq!(task(&db, "a", &["detach", "db"]).code, 0);
        db.await_status("b", "detached");
        db.switch_off("a");
        wait_for("b misses a", || db.ctl("b", &["takeover", "db"]).stderr.contains("If a is off"));
        take_over("b", "Keep a off for good");
    }

    #[test]
    fn primary_that_may_still_serve_is_replaced_only_once_it_is_stated_to_be_off() {
        let created = create("", "only_copy_needs_quorum off");
        let Some(db) = created.map(start_on_a) else { return };
        back_up(&db, "old");
        // Only the witness has a pin, because b is off while a becomes the only copy.
        db.switch_off("b");
        db.await_status("a", "votes are kept");
        db.site.hosts.isolate("a");
        db.switch_on("b");
        db.await_status("b", "b: standby, NOT in sync");
        db.await_status("w", "a: not heard");

        let fetch = fetch_old(&db);
        let assert_refused =
            |output: Output, why: &str| assert!(output.code != 0 && output.stderr.contains(why), "{output:?}");
        for words in [&["restore", "db", &fetch][..], &["upgrade", "db", "/nonexistent"], &["detach", "db"]] {
            assert_refused(task(&db, "b", words), "add: --host-is-off a");
        }
        assert_refused(task(&db, "b", &["--host-is-off=w", "restore", "db", &fetch]), "it answers");
        assert_refused(task(&db, "b", &["--host-is-off=x", "restore", "db", &fetch]), "not a node");
        assert!(!Path::new(&backup(&db, "fetched")).exists());

        let text = db.host("b").read(CONFIG);
        let line = format!("node a {}", address("a"));
        db.host("b").save(CONFIG, &text.replace(&line, &format!("{line}:9")));
        assert_refused(db.ctl("b", &["apply", "--yes"]), "add: --host-is-off a");
        let allowed = db.ctl("b", &["apply", "--dry-run", "--host-is-off=a"]);
        assert!(allowed.stdout.contains("This was a dry run"), "{allowed:?}");
        let others = text.split_inclusive('\n').filter(|line| !line.starts_with("node a"));
        db.host("b").save(CONFIG, &others.collect::<String>());
        assert_refused(db.ctl("b", &["apply", "--yes"]), "hastmonctl takeover db");
        db.host("b").save(CONFIG, &text);
        assert_eq!(db.sql("a", "SELECT pg_is_in_recovery()"), ["f"]);

        db.switch_off("a");
        assert_eq!(task(&db, "b", &["--host-is-off=a", "restore", "db", &fetch]).code, 0);
        db.await_write(|server| server == "b");
    }

    #[test]
    fn leftovers_of_ended_tasks_are_not_used_by_a_later_one() {
        let Some(db) = create("", "").map(prepare_for_upgrade) else { return };
        back_up(&db, "old");
        assert_ne!(upgrade(&db, "a", "--before-start=false").code, 0);
        assert_eq!(db.settle(), "a");
        db.sql("a", "CREATE TABLE newer AS SELECT 'saved'");
        // A host that is lost during a promotion keeps this record, while the task is undone on another node.
        let leave_record = |kind: &str, words: &[String]| {
            let files = db.host("a").read(CONFIG);
            let record = serde_json::json!({ "task": kind, "stage": "promoting", "words": words, "files": files, "is_other_database": false });
            db.host("a").save(RECORD, &record.to_string());
        };
        leave_record("restore", &[fetch_old(&db)]);
        let repeated = task(&db, "a", &["restore", "db", &fetch_old(&db)]);
        assert!(repeated.code != 0 && repeated.stderr.contains("no new restore was begun"));
        leave_record("upgrade", &[NEW_DATA.to_owned(), format!("bin={}", newest())]);
        assert_eq!(upgrade(&db, "a", "").code, 0);
        assert!(task(&db, "a", &["undo", "db"]).stdout.contains("No task"));
        assert!(db.sql("a", "SHOW data_directory")[0].ends_with("/new"));
        assert_eq!(db.sql("a", "TABLE newer"), ["saved"]);
        db.assert_safe(0);
    }
}

mod extended {
    use super::*;

    /// pg_upgrade refuses tablespaces unless the version changes.
    #[test]
    #[ignore = "needs HASTMON_NEWEST_PG_BIN"]
    fn linked_upgrade_keeps_tablespaces() {
        let Some(db) = create("", "").map(prepare_for_upgrade) else { return };
        db.data_nodes().for_each(|node| _ = db.shell(node, "install -d -o postgres space"));
        db.sql("a", &format!("CREATE TABLESPACE space LOCATION '{DATABASE_HOME}/space'"));
        db.sql("a", "CREATE TABLE elsewhere TABLESPACE space AS SELECT 'saved'");
        let (old, began) = (db.sql("a", "SHOW server_version_num"), now());
        let upgraded = upgrade(&db, "a", "--link");
        assert!(upgraded.code == 0 && upgraded.stdout.contains(&format!("{DATABASE_HOME}/space")));
        db.await_write(|_| true);
        println!("{:.1?} without writes", db.clients.rows.longest_gap(began));
        db.await_status("b", "hastmonctl postgresql upgrade db");
        // The operator forgets bin= at first.
        assert_eq!(task(&db, "b", &["upgrade", "db", NEW_DATA]).code, 0);
        db.await_status("b", "install that version, or set bin=");
        assert_eq!(upgrade(&db, "b", "").code, 0);
        db.settle();
        assert_ne!(db.sql("b", "SHOW server_version_num"), old);
        assert_eq!(db.sql("b", "TABLE elsewhere"), ["saved"]);
        db.assert_safe(0);
    }
}
