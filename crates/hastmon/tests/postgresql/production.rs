//! Replicas outside the in-sync set, and pgBackRest as the source of clones and restores, under writing clients.

use std::fs;

use crate::tasks::task;
use hastmon_harness::cluster::DATA;
use hastmon_harness::cluster::postgresql::{self, THREE_COPIES, TWO_COPIES};
use hastmon_harness::time::{wait_for, wait_some};

mod slow {
    use super::*;

    #[test]
    fn delayed_replica_is_not_waited_for_and_is_promoted_only_by_force() {
        let Some(mut db) = postgresql::create(&THREE_COPIES, "", "replica_only c") else { return };
        db.start_daemons();
        db.start_clients();
        db.await_status("a", "b: streaming, in sync");
        db.await_status("a", "c: streaming, replica only");
        db.sql("c", "ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
        db.sql("c", "SELECT pg_reload_conf()");
        for node in THREE_COPIES {
            wait_some("the probe is OK", || (db.ctl(node, &["status", "--probe", "db"]).code == 0).then_some(()));
        }
        assert_eq!(
            db.sql("a", "SELECT sync_state FROM pg_stat_replication ORDER BY application_name"),
            ["sync", "async"]
        );
        assert_ne!(db.ctl("a", &["switchover", "db", "c"]).code, 0);
        ["a", "b"].into_iter().for_each(|node| db.switch_off(node));
        db.await_status("c", "promoted only with --force");
        // `--force` does nothing while the old primary still counts as running.
        db.await_status("c", "a is not in reach");
        db.await_status("c", "lease: none");
        assert_eq!(db.ctl("c", &["role", "--force", "--yes", "primary", "db"]).code, 0);
        db.await_write(|server| server == "c");
        let since = db.clients.rows.count();
        ["a", "b"].into_iter().for_each(|node| db.switch_on(node));
        // The copy on c was behind, unless no client wrote in the last moment.
        wait_for("a and b follow, after a rebuild if that is advised", || {
            let text = db.ctl("c", &["cluster"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            for node in
                ["a", "b"].into_iter().filter(|node| text.contains(&format!("on {node}: hastmonctl replica rebuild")))
            {
                assert_eq!(db.ctl(node, &["replica", "rebuild", "--yes", "db"]).code, 0);
            }
            text.starts_with("OK")
        });
        db.settle();
        wait_some("the way back", || (db.ctl("c", &["switchover", "db", "a"]).code == 0).then_some(()));
        db.assert_safe(since);
    }

    mod pgbackrest {
        use super::*;

        #[test]
        fn pgbackrest_clones_a_standby_and_restores_the_database() {
            let Some(db) = postgresql::create(&TWO_COPIES, "", "") else { return };
            let root = db.site.shared("backups");
            db.shell("a", &format!("install -d -o postgres {root}"));
            let settings = format!(
                "[global]\nrepo1-path={root}/repo\nlock-path={root}\nspool-path={root}\nlog-level-file=off\nstart-fast=y\ncompress-type=none\nrepo1-bundle=y\n[db]\npg1-socket-path=/run/postgresql\n"
            );
            fs::write(format!("{root}/conf"), settings).unwrap();
            let tool = format!("pgbackrest --config={root}/conf --stanza=db");
            let restore = format!("{tool} --pg1-path=$PGDATA restore");
            db.edit_config(|text| text.replace(" bin=", &format!(" clone=\"{restore}\" bin=")));
            let archive = format!(
                "archive_mode = on\narchive_command = '{tool} --pg1-path=$PWD archive-push %p'\nrestore_command = '{tool} --pg1-path=$PWD archive-get %f %p'"
            );
            db.shell("a", &format!("cat >>data/postgresql.conf <<'END'\n{archive}\nEND"));
            let db = db.start_and_settle();
            assert_eq!(db.settle(), "a");
            assert!(db.host("b").console().contains("so the primary is copied instead"), "there is no backup yet");

            db.sql("a", "CREATE TABLE notes AS SELECT 'saved' AS note");
            db.shell(
            "a",
            &format!(
                "for step in stanza-create backup; do runuser -u postgres -- {tool} --pg1-path=$PWD/data $step; done"
            ),
        );
            assert_eq!(db.ctl("b", &["replica", "--yes", "rebuild", "db"]).code, 0);
            wait_some("the old data is set aside", || {
                db.host("b").path(&format!("{DATA}.hastmon/kept/1")).exists().then_some(())
            });
            db.settle();
            assert!(db.host("b").read(&format!("{DATA}/backup_label.old")).contains("pgBackRest"));
            db.assert_safe(0);

            db.sql("a", "DROP TABLE notes");
            let server = db.postmaster("a");
            let failed = task(&db, "a", &["restore", "db", &format!("{restore} --type=name --target=missing")]);
            assert!(failed.code != 0 && failed.stderr.contains("Nothing was changed"));
            assert_eq!(db.postmaster("a"), server);
            assert_eq!(task(&db, "a", &["restore", "db", &format!("{restore} --type=immediate")]).code, 0);
            let since = db.clients.rows.count();
            db.settle();
            assert_eq!(db.sql("b", "TABLE notes"), ["saved"]);
            db.await_status("a", "kept: a: old data");
            db.assert_safe(since);
        }
    }

    #[test]
    fn status_shows_a_slot_a_pending_restart_and_a_subscription_together() {
        let Some(db) = postgresql::create(&TWO_COPIES, "", "") else { return };
        db.start_daemons();
        db.await_status("a", "b: streaming, in sync");
        for statement in [
            "SELECT pg_create_physical_replication_slot('unread', true)",
            "ALTER SYSTEM SET max_files_per_process = 999",
            "SELECT pg_reload_conf()",
            // hastmon cannot correct a subscription in a database that it cannot open.
            "SET client_min_messages = error;
         CREATE SUBSCRIPTION orders CONNECTION '' PUBLICATION p WITH (connect = false, synchronous_commit = on)",
            "UPDATE pg_subscription SET subsynccommit = 'off', subdbid = (SELECT oid FROM pg_database WHERE datname = 'template0')",
        ] {
            db.sql("a", statement);
        }
        wait_some("the slot holds too much WAL", || {
            db.sql("a", "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal()");
            (db.sql("a", "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'unread'") == ["extended"])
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
}
