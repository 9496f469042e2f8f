//! Commits that hang, that the binary log lacks, or that the replica has not synced.

use hastmon_replica::{Act, CopyState};

use crate::cluster::{Cluster, LIMIT, Node};
use crate::{A, B, ORDER, orders};

/// Leaves the data directory read-only for the server.
fn close_log(node: &Node) {
    node.shell("chmod a-w data; mariadb --no-defaults -S socket -e 'FLUSH LOCAL BINARY LOGS' && exit 1 || true");
}

#[test]
fn replica_without_synced_relay_log_is_another_copy_after_a_crash() {
    let Some(mut cluster) = Cluster::new(2) else { return };
    cluster.nodes.iter_mut().for_each(|node| node.add_option("sync_relay_log", "0"));
    cluster.start();
    assert_eq!(cluster.nodes[B].sql("SELECT @@sync_relay_log"), "0");
    let member = cluster.nodes[B].member();

    // A clean restart syncs the log.
    cluster.nodes[B].shell("kill $(cat pid); while [ -e pid ]; do sleep 0.2; done");
    cluster.join(B);
    assert_eq!(cluster.nodes[B].member(), member);

    cluster.nodes[B].end_helper();
    cluster.nodes[B].sql("STOP SLAVE SQL_THREAD");
    cluster.nodes[A].sql(&ORDER.repeat(50));
    cluster.nodes[B].lose_power();
    cluster.nodes[A].lose_power();
    (cluster.primary, cluster.nodes[B].is_on) = (None, true);
    cluster.until(B, |node| node.report.state == CopyState::Standby && node.says("may lack the last commits"));
    assert_ne!(cluster.nodes[B].member(), member);
    println!("the replica has {} of 50 acknowledged rows", orders(&cluster.nodes[B]).len());

    cluster.promote(A);
    cluster.join(B);
    assert_eq!((orders(&cluster.nodes[B]).len(), &cluster.nodes[B].acts[..]), (50, &[][..]));
}

mod slow {
    use hastmon_replica::{Origin, Refusal};

    use super::*;

    #[test]
    fn replica_with_an_unreadable_relay_log_is_kept_until_a_primary_replaces_it() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        let member = cluster.nodes[B].member();
        cluster.nodes[B].end_helper();
        cluster.nodes[B].sql("STOP SLAVE SQL_THREAD");
        cluster.nodes[A].sql(&format!("INSERT shop.orders (note) VALUES ('damaged'); {}", ORDER.repeat(5)));
        cluster.nodes[B].lose_power();
        cluster.nodes[A].lose_power();
        cluster.nodes[B].shell("LC_ALL=C sed -i s/damaged/DAMAGED/g data/hastmon-relay.0*");
        (cluster.primary, cluster.nodes[B].is_on) = (None, true);
        cluster.until(B, |node| node.report.state == CopyState::Diverged && node.says("Relay log read failure"));
        assert_ne!(cluster.nodes[B].member(), member);
        cluster.nodes[B].shell("grep -q DAMAGED data/hastmon-relay.0*");

        cluster.promote(A);
        cluster.join(B);
        assert_eq!(cluster.nodes[B].acts, [Act::Clone]);
        assert_eq!(orders(&cluster.nodes[B]), orders(&cluster.nodes[A]));
    }

    #[test]
    fn primary_with_a_closed_log_is_restarted_when_it_is_alone_and_could_start() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        close_log(&cluster.nodes[A]);
        cluster.nodes[A].sql(ORDER);
        cluster.until(A, |node| node.report.has_unlogged_writes && node.report.unproven.is_some());
        cluster.set_waiting(&[]);
        cluster.until(A, |node| node.report.disk.is_some_and(|fault| fault.is_failure()));
        assert_eq!(cluster.nodes[A].report.state, CopyState::Writable);
        cluster.nodes[A].shell("chmod u+w data");
        cluster.until(A, |node| node.report.state == CopyState::Failed);
        let member = cluster.nodes[A].member();
        cluster.nodes[A].part.stop(LIMIT).unwrap();
        cluster.promote(A);
        cluster.join(B);
        assert_eq!((cluster.nodes[A].member(), orders(&cluster.nodes[B]).len()), (member, 1));
    }

    #[test]
    fn unlogged_commits_are_kept_if_the_power_fails_before_anybody_has_noticed() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].end_helper();
        close_log(&cluster.nodes[A]);
        cluster.nodes[A].shell("chmod u+w data; sync data");
        cluster.nodes[A].sql(ORDER);
        cluster.nodes[A].lose_power();
        cluster.promote(B);
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| matches!(node.report.refused, Some(Refusal::OwnWrites(_))));
        assert_eq!((orders(&cluster.nodes[A]).len(), &cluster.nodes[A].acts[..]), (1, &[][..]));
        assert_eq!(cluster.nodes[A].report.ancestry.origin, Origin::OutsidePrimary);
    }

    #[test]
    fn server_starts_after_a_crash_with_a_closed_log_and_a_waiting_commit() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes.iter_mut().for_each(Node::end_helper);
        cluster.nodes[B].sql("STOP SLAVE IO_THREAD");
        let mut client = cluster.nodes[A].begin("app", ORDER);
        cluster.until(A, Node::has_waiting_commit);
        cluster.nodes[A].shell("chmod a-w data");
        let mut rotation = cluster.nodes[A].begin("root", "FLUSH LOCAL BINARY LOGS");
        cluster.until(A, |node| !node.begin("root", "DO BINLOG_GTID_POS(NULL, 0)").wait().unwrap().success());
        cluster.nodes[A].shell("chmod u+w data; sync -f data");
        cluster.nodes[A].lose_power();
        assert!(!client.wait().unwrap().success() && !rotation.wait().unwrap().success());
        cluster.promote(A);
        assert_eq!(orders(&cluster.nodes[A]).len(), 1);
    }

    #[test]
    fn replica_with_a_closed_log_is_restarted_and_repeats_no_change() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        let member = cluster.nodes[B].member();
        cluster.nodes[A].sql("CREATE TABLE shop.keyless (n INT)");
        cluster.catch_up(B);
        cluster.nodes[B].end_helper();
        close_log(&cluster.nodes[B]);
        cluster.nodes[B].shell("chmod u+w data");
        cluster.nodes[A].sql("INSERT shop.keyless SET n = 1");
        cluster.until(B, |node| node.sql("SELECT n FROM shop.keyless") == "1");
        assert!(cluster.nodes[B].part.start().unwrap_err().contains("binary log"));
        cluster.join(B);
        cluster.prove();
        assert_eq!((cluster.nodes[B].member(), &cluster.nodes[B].acts[..]), (member, &[] as &[Act]));
        assert_eq!(cluster.nodes[B].sql("SELECT n FROM shop.keyless"), "1");
    }

    #[test]
    fn lock_is_reported_and_a_hung_log_fails_the_copy() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.prove();
        cluster.has_spare = true;
        let mut backup = cluster.nodes[A].begin("root", "BACKUP STAGE START; BACKUP STAGE BLOCK_COMMIT; DO SLEEP(600)");
        let sessions =
            |node: &Node| node.sql("SELECT id FROM information_schema.processlist WHERE info LIKE 'UPDATE hastmon%'");
        let mut seen = std::collections::BTreeSet::new();
        cluster.until(A, |node| {
            seen.extend(sessions(node).lines().map(str::to_owned));
            node.says("commits wait for a lock")
        });
        assert_eq!(seen.len(), 1, "a lock has ended the session of the test commits");
        assert_eq!(cluster.nodes[A].report.state, CopyState::Writable);
        cluster.nodes[A].sql("KILL USER root");
        backup.wait().unwrap();
        cluster.until(A, |node| node.report.audit.findings.is_empty() && node.report.unproven.is_none());

        // The server repeats a write to its log only a minute after it has found the disk full.
        cluster.nodes[A].shell(
            "for size in 32M 1M 64K 4K; do while fallocate -l $size $(mktemp data/fillerXXXXXX); do :; done; done",
        );
        let mut client = cluster.nodes[A].begin("app", "INSERT shop.orders SET note = REPEAT('x', 7000)");
        cluster.until(A, |node| node.sql("SHOW PROCESSLIST").contains("free space"));
        cluster.nodes[A].shell("rm data/filler*");
        cluster.until(A, |node| node.report.state == CopyState::Failed && node.says("commits hang"));
        assert_eq!(cluster.nodes[A].report.leader, None);
        cluster.switch_over(B);
        assert!(!client.wait().unwrap().success());
    }
}
