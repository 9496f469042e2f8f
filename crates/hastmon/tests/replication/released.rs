//! The upgrade of a Redis cluster that the latest release has set up.

use std::fs;

use hastmon_harness::cluster::install_programs;
use hastmon_harness::cluster::machine::PROGRAMS;
use hastmon_harness::cluster::redis::resource::{NAME, nodes, order, other, replace_daemon, start_all, wait_in_sync};
use hastmon_harness::cluster::redis::writer::assert_stored;
use hastmon_harness::cluster::redis::{self, call, info, start_writer};
use hastmon_harness::programs;
use hastmon_harness::released::{Orders, latest, program_of};
use hastmon_harness::time::wait_for;

use crate::PAIR;

mod directory;

#[test]
fn upgraded_redis_cluster_keeps_its_keys_and_orders_then_fails_over_and_rejoins() {
    let Some(release) = latest() else { return };
    // The lease must outlast the replacement of a daemon on a busy machine.
    let Some(cluster) = &redis::create(PAIR, "", "lease 8\nkill_timeout 2") else { return };
    // All hosts see the directory of the logs, where this puts the script of the extra resource.
    let job = cluster.site.logs().join("job.conf");
    fs::write(&job, "").unwrap();
    let orders = Orders::new(&job, |node, arguments| cluster.ctl(node, arguments));
    cluster.edit_config(|config| config + &fs::read_to_string(&job).unwrap());
    // Only the daemon is of the release.
    let old = program_of(release, "hastmon");
    cluster.site.members().for_each(|member| _ = fs::copy(&old, member.path(PROGRAMS).join("hastmon")).unwrap());
    start_all(cluster);
    let (primary, writer) = (wait_in_sync(cluster), start_writer(cluster));
    let running = fs::read(format!("/proc/{}/exe", cluster.daemon(primary).unwrap())).unwrap();
    assert!(running == fs::read(old).unwrap(), "the daemon is not that of the release");
    let replica = other(cluster, primary);
    orders.give(replica);
    let run_id = |node| info(cluster, node, "run_id");
    let servers = [primary, replica].map(run_id);

    // The primary goes first here, and last in the test of PostgreSQL.
    for node in [primary, "w", replica] {
        install_programs(cluster.site.machine(node), &programs::directory());
        replace_daemon(cluster, node);
        assert_eq!(wait_in_sync(cluster), primary);
        wait_for("all nodes vote", || {
            order(cluster, primary, &["status"])
                .lines()
                .any(|line| line.starts_with("  lease: ") && line.contains("3 of 3 votes"))
        });
        writer.wait_writes(primary);
        assert_eq!([primary, replica].map(run_id), servers, "after the upgrade of {node}");
        orders.assert_in_force(NAME, replica);
    }
    orders.lift(replica);
    let (writes, numbers) = (writer.acknowledged(), |node| redis::numbers(cluster, node));
    assert!(writes.is_sorted_by(|one, next| one.number + 1 == next.number), "a write was refused during the upgrade");
    wait_for("the replica has the writes", || numbers(replica).contains(&writes.last().unwrap().number.to_string()));

    // The isolated server keeps its keys, and one more, so it cannot simply follow.
    cluster.site.hosts.isolate(primary);
    call(cluster, primary, "SET diverged 1");
    writer.wait_writes(replica);
    cluster.site.hosts.heal();
    assert_eq!(wait_in_sync(cluster), replica);
    nodes(cluster).for_each(|node| assert_stored(&writes, &numbers(node)));
}
