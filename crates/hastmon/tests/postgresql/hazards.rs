//! The commands name a standby's expiring certificate, and ask before they drop unlogged rows.

use std::time::Duration;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::time::{pause, wait_some};

const UNLOGGED: &str = "unlogged tables in database postgres have rows";

fn issue(db: &Cluster, node: &str, days: u32) {
    db.shell(
        node,
        &format!("cd data; {}; chown postgres server.*", hastmon_testing::certificate::issue("server", days)),
    );
}

#[test]
fn expiring_certificate_and_unlogged_rows_are_named_and_planned_work_asks_first() {
    let Some(db) = postgresql::create(&TWO_COPIES, "remote_apply on", "") else { return };
    issue(&db, "a", 90);
    db.shell("a", "echo 'ssl = on' >>data/postgresql.conf");
    let db = db.start_and_settle();
    db.sql("a", "CREATE UNLOGGED TABLE cache AS SELECT 1");
    issue(&db, "b", 2);
    db.sql("b", "SELECT pg_reload_conf()");
    let shown = wait_some("cluster names both", || {
        pause(Duration::from_millis(300));
        let shown = db.ctl("w", &["cluster"]).stdout;
        (shown.contains("a TLS certificate expires soon on b") && shown.contains(UNLOGGED)).then_some(shown)
    });
    assert!(!shown.starts_with("OK") && !shown.contains("problem: unlogged"), "{shown}");

    db.await_status("a", UNLOGGED);
    let forecast = db.ctl("a", &["apply", "--dry-run", "--restart", "db"]);
    assert!(forecast.stderr.contains(UNLOGGED), "{forecast:?}");
    for order in ["switchover db b", "restart db", "stop db", "drain a", "role standby db"] {
        let refused = db.ctl("a", &Vec::from_iter(order.split(' ')));
        assert!(refused.code != 0 && format!("{refused:?}").contains(UNLOGGED), "{refused:?}");
    }
    assert_eq!(db.sql("a", "SELECT count(*) FROM cache"), ["1"]);
    let moved = db.ctl("a", &["switchover", "--yes", "db", "b"]);
    assert!(moved.code == 0 && moved.stderr.contains(UNLOGGED), "{moved:?}");
}
