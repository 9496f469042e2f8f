//! What a single server keeps under its default settings is also kept by a cluster.

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::{DatabaseDisk, Machine};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::time::wait_for;

fn write_megabytes(db: &Cluster, megabytes: u32) {
    for _ in 0..megabytes / 5 {
        db.sql("a", "SELECT pg_logical_emit_message(true, '', repeat('x', 5000000))");
        db.sql("a", "CHECKPOINT");
    }
}

#[test]
fn commits_that_were_durable_on_one_host_wait_for_the_standby() {
    let Some(db) = postgresql::create(&TWO_COPIES, "", "") else { return };
    db.shell("a", "echo 'synchronous_commit = local' >>data/postgresql.conf");
    let db = db.start_and_settle();
    let value = || db.session("a").and_then(|mut session| session.query("SHOW synchronous_commit")).unwrap_or_default();
    wait_for("the server's setting is raised", || value() == ["on"]);
    for change in ["ALTER SYSTEM", "ALTER ROLE postgres", "ALTER DATABASE postgres"] {
        db.sql("a", &format!("{change} SET synchronous_commit = remote_write"));
        db.sql("a", "SELECT pg_reload_conf()");
        let mut early = db.session("a").unwrap();
        wait_for(change, || {
            value() == ["on"] && early.query("SHOW synchronous_commit").ok().is_none_or(|it| it == ["on"])
        });
    }
    db.sql("a", "ALTER SYSTEM SET synchronous_commit = off");
    db.sql("a", "ALTER DATABASE postgres RESET synchronous_commit; ALTER ROLE postgres RESET synchronous_commit");
    db.sql("a", "SELECT pg_reload_conf()");
    wait_for("asynchronous commits stay so", || value() == ["off"]);
}

mod slow {
    use super::*;

    #[test]
    fn slot_of_a_paused_consumer_is_kept_until_the_disk_is_about_to_fill() {
        let settings = Settings { database_disk: Some(DatabaseDisk::Small), ..postgresql::settings(&TWO_COPIES) };
        let Some(db) = postgresql::create_with(&settings, "", "").map(Cluster::start_and_settle) else { return };
        let state = || db.sql("a", "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'backup'");
        db.sql("a", "SELECT pg_create_physical_replication_slot('backup', true)");
        write_megabytes(&db, 100);
        assert_eq!(state(), ["extended"]);
        // This is more than the disk holds.
        write_megabytes(&db, 160);
        assert_eq!(state(), ["lost"]);
        assert_eq!(db.settle(), "a");
    }

    #[test]
    fn new_primary_archives_what_the_old_one_has_not_and_skips_what_it_has() {
        let Some(db) = postgresql::create(&TWO_COPIES, "", "") else { return };
        let archive = db.site.shared("archive");
        db.shell(
            "a",
            &format!(
                "install -d -o postgres {archive}; cat >>data/postgresql.conf <<EOF
archive_mode = on
archive_command = 'test ! -f {archive}/%f && cp %p {archive}/%f && test ! -e ../broken'
restore_command = 'cp {archive}/%f %p'
EOF"
            ),
        );
        let db = db.start_and_settle();
        // The first of these segments reaches the archive, but the server does not learn that.
        db.shell("a", "touch broken");
        let close_segment = |_| {
            db.await_write(|_| true);
            db.sql("a", "SELECT pg_walfile_name(pg_switch_wal())").concat()
        };
        let segments: Vec<String> = (0..4).map(close_segment).collect();
        let is_archived = |name: &String| std::fs::exists(format!("{archive}/{name}")).unwrap();
        db.await_write(|_| true);
        // These would remove the standby's segments.
        for node in ["a", "b", "a", "b"] {
            db.sql(node, "CHECKPOINT");
        }
        assert!(!is_archived(&segments[3]));
        db.site.nodes().for_each(Machine::sync);
        db.switch_off("a");
        db.await_write(|server| server == "b");
        wait_for("the archive is complete", || segments.iter().all(is_archived));
        wait_for("no backlog is left", || !db.host("b").path("/var/lib/postgresql/data.hastmon/unarchived").exists());
    }
}
