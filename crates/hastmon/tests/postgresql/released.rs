//! The upgrade of a cluster that an earlier release has set up.

use crate::{TWO_COPIES, assert_safe};
use hastmon_harness::database::Database;
use hastmon_harness::process;
use hastmon_harness::released::{Orders, program_of, test_releases};
use hastmon_harness::time::wait_for;

test_releases!(upgraded_cluster_keeps_its_rows_and_orders_then_fails_over_and_rejoins: release_9fd4a59, release_03cf0667, latest);
fn upgraded_cluster_keeps_its_rows_and_orders_then_fails_over_and_rejoins(release: &str) {
    // The lease must outlast the replacement of a daemon on a busy machine.
    let Some(db) = Database::create(&TWO_COPIES, "", "lease 8\nkill_timeout 2") else { return };
    for program in ["hastmon", "hastmonctl"] {
        db.shell("", &format!("cp --remove-destination '{}' .", program_of(release, program).display()));
    }
    let orders = Orders::new(&db.path("", "hastmon.conf"), |node, arguments| db.ctl(node, arguments));
    db.nodes.iter().for_each(|node| db.start_daemon(node));
    db.start_clients();
    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    orders.give(standby);
    let servers = || [primary, standby].map(|node| db.pid(node, "disk/data/postmaster.pid"));
    let (before, mut session) = (servers(), db.session(primary).unwrap());

    db.install();
    for node in ["w", standby, primary] {
        let daemon = db.pid(node, "run/pid");
        let output = db.ctl(node, &["leave"]);
        assert_eq!(output.code, 0, "{output:?}");
        wait_for("the daemon is gone", || !process::alive(daemon));
        db.start_daemon(node);
        assert_eq!((db.settle(), servers()), (primary, before), "after the upgrade of {node}");
        // A session from before the upgrade can still commit. The clients' IDs are not negative.
        session.query("INSERT INTO written SELECT least(min(id), 0) - 1 FROM written").unwrap();
        orders.assert_in_force("db", standby);
    }
    orders.lift(standby);

    // The client on the isolated host keeps writing, so this copy diverges and cannot simply follow.
    db.hosts.isolate(primary);
    db.await_write(|server| server == standby);
    db.hosts.heal();
    assert_eq!(db.settle(), standby);
    assert_safe(&db, 0);
}
