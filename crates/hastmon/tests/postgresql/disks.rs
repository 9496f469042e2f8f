//! Disks that are full, hang or are merely busy.

use std::time::Duration;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::DatabaseDisk;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::settings::{Limits, Settings, variable};
use hastmon_harness::time::{pause, wait_for};

fn create_on(disk: DatabaseDisk) -> Option<Cluster> {
    postgresql::create_with(&Settings { database_disk: Some(disk), ..postgresql::settings(&TWO_COPIES) }, "", "")
}

mod slow {
    use super::*;

    #[test]
    fn primary_gives_way_for_a_full_or_frozen_disk_unless_the_standby_is_no_better_off() {
        let Some(db) = create_on(DatabaseDisk::Small) else { return };
        db.data_nodes().for_each(|node| _ = db.shell(node, "mkdir small; mount -t tmpfs -o size=64k none small"));
        let db = db.start_and_settle();
        let primary = db.await_write(|_| true);
        let standby = db.standby_of(primary);
        let probe_says = |text: &str| {
            pause(Duration::from_millis(200));
            db.ctl(primary, &["status", "--probe"]).stdout.contains(text)
        };
        // The servers get no error from these small disks, so only hastmon can notice.
        for (node, text) in [(standby, "data disk is full"), (primary, "cannot write: its data disk is full")] {
            db.shell(node, "ln -s \"$PWD/small\" data/pg_tblspc/9");
            wait_for(text, || db.ctl(primary, &["status"]).stdout.contains(text) || probe_says(text));
        }
        assert!(probe_says("CRITICAL"));
        assert_eq!(db.await_write(|_| true), primary);
        db.shell(standby, "rm data/pg_tblspc/9");
        db.await_write(|server| server == standby);
        db.shell(primary, "rm -f data/pg_tblspc/9");
        assert_eq!(db.settle(), standby);

        db.while_frozen(standby, || db.await_write(|server| server == primary));
        db.assert_safe(0);
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes HASTMON_TEST_BUSY_MINUTES"]
    fn busy_disk_causes_no_failover() {
        let Some(db) = create_on(DatabaseDisk::Real).map(Cluster::start_and_settle) else { return };
        let (primary, minutes) = (db.settle(), variable("HASTMON_TEST_BUSY_MINUTES").unwrap_or(30_u32));
        let start = |line: &str| db.begin_client(primary, &format!("env PGHOST=127.0.0.1 PGUSER=postgres {line}"));
        let run = |line: &str| assert_eq!(db.finish(&start(line), Limits::PATIENT.command * 5), Some(0), "{line}");
        let (before, mut backups) = (db.host(primary).console().len(), 0);
        run("pgbench -iq -s10");
        let rate = variable::<u32>("HASTMON_TEST_RATE").map_or(String::new(), |rate| format!(" -R{rate}"));
        let load = start(&format!("pgbench -c8 -T{}{rate}", minutes * 60));
        while load.wait(Duration::ZERO).is_none() {
            run("pg_basebackup -cfast --no-manifest -D/var/lib/postgresql/backup");
            db.shell(primary, "rm -r backup");
            backups += 1;
            for _ in 0..3 {
                pause(Duration::from_secs(20));
                run("psql -Xc CHECKPOINT");
            }
        }
        let (gap, events) = (db.clients.rows.longest_gap(Duration::ZERO), db.host(primary).console());
        println!("{}{backups} backups; at most {gap:.2?} without writes\n{}", load.output(), &events[before..]);
        // Any restart or failover would have ended the sessions of pgbench.
        assert_eq!(load.wait(Duration::ZERO), Some(0));
        assert_eq!(db.settle(), primary);
        db.assert_safe(0);
    }
}
