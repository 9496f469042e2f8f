//! The upgrade of a cluster that the latest release has set up.

use std::fs;
use std::path::Path;

use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::{Cluster, install_programs};
use hastmon_harness::released::{Orders, latest, program_of};
use hastmon_harness::time::wait_for;
use hastmon_harness::{process, programs};

#[test]
fn upgraded_cluster_keeps_its_rows_and_orders_then_fails_over_and_rejoins() {
    let Some(release) = latest() else { return };
    // The lease must outlast the replacement of a daemon on a busy machine.
    let Some(mut db) = postgresql::create(&TWO_COPIES, "", "lease 8\nkill_timeout 2") else { return };
    let install = |db: &Cluster, from: &Path| db.site.members().for_each(|member| install_programs(member, from));
    install(&db, program_of(release, "hastmon").parent().unwrap());
    db.start_clients();
    // All hosts share the script of the resource that `Orders` adds to this file.
    let addition = db.site.shared("job.conf");
    fs::write(&addition, "").unwrap();
    let orders = Orders::new(Path::new(&addition), |node, arguments| db.ctl(node, arguments));
    db.edit_config(|text| text + &fs::read_to_string(&addition).unwrap());
    db.start_daemons();
    let primary = db.settle();
    let standby = db.standby_of(primary);
    orders.give(standby);
    let servers = || [primary, standby].map(|node| db.postmaster(node));
    let (before, mut session) = (servers(), db.session(primary).unwrap());

    install(&db, &programs::directory());
    for node in ["w", standby, primary] {
        let daemon = db.daemon(node).unwrap();
        let output = db.ctl(node, &["leave"]);
        assert_eq!(output.code, 0, "{output:?}");
        wait_for("the daemon is gone", || !process::alive(daemon));
        assert_eq!((db.settle(), servers()), (primary, before), "after the upgrade of {node}");
        // A session from before the upgrade can still commit. The clients' IDs are not negative.
        session.query("INSERT INTO written SELECT least(min(id), 0) - 1 FROM written").unwrap();
        orders.assert_in_force("db", standby);
    }
    orders.lift(standby);

    // The client on the isolated host keeps writing, so this copy diverges and cannot simply follow.
    db.site.hosts.isolate(primary);
    db.await_write(|server| server == standby);
    db.site.hosts.heal();
    assert_eq!(db.settle(), standby);
    db.assert_safe(0);
}
