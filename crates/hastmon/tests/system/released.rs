//! The upgrade of a Redis cluster that an earlier release has set up.

use crate::support::redis::{self, call};
use crate::support::released::{Orders, WITH_DATABASES, program_of};
use crate::support::replicated::{Writer, assert_stored};
use crate::support::time::wait_for;

#[test]
#[ignore = "needs the programs of the releases, which tests/run builds"]
fn upgraded_redis_cluster_keeps_its_keys_and_orders_then_fails_over_and_rejoins() {
    // The lease must outlast the replacement of a daemon on a busy machine.
    let Some(cluster) = &redis::cluster(&["a", "b", "w"], "", "lease 8\nkill_timeout 2") else { return };
    let (lab, old) = (&cluster.lab, program_of(WITH_DATABASES, "hastmon"));
    let orders = Orders::new(&lab.config(), |node, arguments| lab.ctl(node, arguments));
    lab.nodes().for_each(|node| lab.start_program(node, &old));
    let (primary, writer) = (cluster.wait_in_sync(), Writer::start(cluster, redis::write));
    assert_eq!(std::fs::read_link(format!("/proc/{}/exe", lab.pid(primary))).unwrap(), old.canonicalize().unwrap());
    let replica = cluster.other(primary);
    orders.give(replica);
    let run_id =
        |node| call(cluster, node, "INFO").lines().find(|line| line.starts_with("run_id:")).unwrap().to_owned();
    let servers = [primary, replica].map(run_id);

    // The primary goes first here, and last in the test of PostgreSQL.
    for node in [primary, "w", replica] {
        let output = lab.ctl(node, &["leave"]);
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(lab.wait_exit(node), 0);
        lab.start(node);
        assert_eq!(cluster.wait_in_sync(), primary);
        wait_for("all nodes vote", || lab.res(primary).field("lease").contains("3 of 3 votes"));
        writer.wait_writes(primary);
        assert_eq!([primary, replica].map(run_id), servers, "after the upgrade of {node}");
        orders.assert_in_force(cluster.name(), replica);
    }
    orders.lift(replica);
    let (writes, numbers) = (writer.acknowledged(), |node| call(cluster, node, "SMEMBERS numbers"));
    assert!(writes.is_sorted_by(|one, next| one.number + 1 == next.number), "a write was refused during the upgrade");
    wait_for("the replica has the writes", || numbers(replica).contains(&writes.last().unwrap().number.to_string()));

    // The isolated server keeps its keys, and one more, so it cannot simply follow.
    lab.hosts().isolate(primary);
    call(cluster, primary, "SET diverged 1");
    writer.wait_writes(replica);
    lab.hosts().heal();
    assert_eq!(cluster.wait_in_sync(), replica);
    cluster.data_nodes().for_each(|node| assert_stored(&writes, &numbers(node)));
}
