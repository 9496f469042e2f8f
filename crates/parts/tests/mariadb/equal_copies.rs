//! A copy that counts as in sync has the primary's rows.

use hastmon_replica::{Act, CopyState, WarningKind};

use crate::cluster::{Cluster, Node};
use crate::{A, B, ORDER, orders};

fn rows(node: &Node, table: &str) -> String {
    node.sql(&format!("CHECKSUM TABLE shop.{table} EXTENDED"))
}

/// Waits until the replica is cloned once more, and is in sync again.
fn await_clone(cluster: &mut Cluster, replica: usize) {
    let member = cluster.nodes[replica].member();
    cluster.until(replica, |node| node.report.copy != Some(member.copy));
    cluster.set_waiting(&[]);
    cluster.until(replica, |node| node.acts.contains(&Act::Clone));
    cluster.nodes[replica].acts.clear();
    cluster.join(replica);
}

mod slow {
    use super::*;

    #[test]
    fn change_that_a_differing_table_cannot_take_causes_a_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql(
            "USE shop; CREATE TABLE stock (n INT); INSERT stock VALUES (1), (2); \
             ALTER TABLE stock ADD id UUID PRIMARY KEY DEFAULT UUID(); UPDATE stock SET n = n + 1",
        );
        await_clone(&mut cluster, B);
        assert_eq!(rows(&cluster.nodes[B], "stock"), rows(&cluster.nodes[A], "stock"));
    }

    #[test]
    fn values_that_clients_have_read_are_kept_after_a_failover_before_the_comparison() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql(ORDER);
        cluster.prove();
        cluster.nodes[B].end_helper();
        cluster.nodes[A].sql("ALTER TABLE shop.orders ADD token UUID DEFAULT UUID()");
        cluster.nodes[A].lose_power();
        cluster.promote(B);
        cluster.join(A);
        await_clone(&mut cluster, A);
        assert_eq!(rows(&cluster.nodes[A], "orders"), rows(&cluster.nodes[B], "orders"));
        assert!(cluster.nodes[A].approved_loss);
    }

    /// Cuts the primary's power while an insert and then a change of a table wait for an acknowledgement. The replica has both, so
    /// its table `copy` has the row 2.
    fn crash_during(cluster: &mut Cluster, change: &str) {
        cluster.nodes.iter_mut().for_each(Node::end_helper);
        cluster.nodes[B].sql("STOP SLAVE IO_THREAD; SET GLOBAL rpl_semi_sync_slave_enabled = 0; START SLAVE IO_THREAD");
        let mut clients = vec![cluster.nodes[A].begin("app", ORDER)];
        cluster.until(A, Node::has_waiting_commit);
        clients.push(cluster.nodes[A].begin("app", &format!("USE shop; {change}")));
        cluster.until(B, has_changed_copy);
        cluster.nodes[A].lose_power();
        clients.iter_mut().for_each(|client| assert!(!client.wait().unwrap().success()));
    }

    fn has_changed_copy(node: &Node) -> bool {
        node.begin("app", "SELECT n FROM shop.copy").wait_with_output().unwrap().stdout == b"2\n"
    }

    #[test]
    fn recovery_that_drops_a_change_of_a_table_causes_a_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("CREATE TABLE shop.copy (n INT); INSERT shop.copy SET n = 1");
        crash_during(&mut cluster, "CREATE OR REPLACE TABLE copy SELECT 2 AS n");
        cluster.promote(B);
        cluster.join(A);
        assert_eq!(cluster.nodes[A].acts, [Act::Rewind, Act::Clone]);
        assert!(orders(&cluster.nodes[A]).len() == 1 && has_changed_copy(&cluster.nodes[A]));
    }

    #[test]
    fn recovery_that_refuses_to_truncate_causes_a_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("CREATE TABLE shop.old (n INT); INSERT shop.old SET n = 2");
        crash_during(&mut cluster, "RENAME TABLE old TO copy");
        cluster.promote(B);
        cluster.join(A);
        assert_eq!(cluster.nodes[A].acts, [Act::Rewind, Act::Clone]);
        assert!(has_changed_copy(&cluster.nodes[A]));
    }

    /// Both copies then have the same position, but only one has the table.
    #[test]
    fn recovery_that_keeps_a_change_in_the_log_but_undoes_it_causes_a_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.prove();
        crash_during(&mut cluster, "CREATE OR REPLACE TABLE copy SELECT 2 AS n");
        (cluster.primary, cluster.nodes[A].is_on) = (None, true);
        cluster.until(A, |node| node.report.state == CopyState::Standby);
        assert!(!has_changed_copy(&cluster.nodes[A]));
        cluster.promote(B);
        cluster.join(A);
        assert_eq!(cluster.nodes[A].acts, [Act::Clone]);
        assert!(has_changed_copy(&cluster.nodes[A]));
    }

    #[test]
    fn smaller_row_image_is_not_used() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("SET GLOBAL binlog_row_image = MINIMAL");
        cluster.until(A, |node| node.sql("SELECT @@binlog_row_image") == "FULL");
        cluster.nodes[A].sql("INSERT shop.orders VALUES ('x', 'note'); REPLACE shop.orders SET id = 'x'");
        cluster.catch_up(B);
        assert_eq!(cluster.nodes[B].sql("SELECT note FROM shop.orders"), "NULL");
    }

    #[test]
    fn replica_that_was_started_by_hand_after_an_error_needs_no_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        let member = cluster.nodes[B].member();
        cluster.nodes[B].sql("SET sql_log_bin = 0; RENAME TABLE shop.orders TO shop.hidden");
        cluster.nodes[A].sql(&ORDER.repeat(2));
        cluster.until(B, |node| node.report.state == CopyState::Diverged);
        cluster.nodes[B].end_helper();
        cluster.nodes[B].sql("SET sql_log_bin = 0; RENAME TABLE shop.hidden TO shop.orders; START SLAVE");
        cluster.until(B, |node| orders(node).len() == 2);
        cluster.catch_up(B);
        assert_eq!(cluster.nodes[B].member(), member);
    }

    #[test]
    fn changed_table_is_cloned_only_if_it_differs() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        let member = cluster.nodes[B].member();
        cluster.nodes[A].sql(
            "USE shop; SET NAMES utf8mb4; \
         CREATE TABLE `bü-s` (name VARCHAR(20) CHARSET latin1, id BIGINT UNSIGNED, n INT, at TIMESTAMP, place POINT, \
             chance DOUBLE AS (RAND()) VIRTUAL, PRIMARY KEY (name, id)); \
         INSERT `bü-s` (name, id, n, place) SELECT CONCAT('é', seq % 3), ~seq, 0, POINT(seq, 1) FROM seq_1_to_3000; \
         CREATE TABLE keyless (n INT); INSERT keyless VALUES (1), (NULL); CREATE VIEW moment AS SELECT NOW(6)",
        );
        let busy =
            "SET NAMES utf8mb4;".to_owned() + &"UPDATE shop.`bü-s` SET n = n + 1 WHERE RAND() < 0.01;".repeat(600);
        let mut client = cluster.nodes[A].begin("app", &busy);
        cluster.nodes[B].sql("SET GLOBAL time_zone = '+05:00'");
        cluster.nodes[A].sql("SET NAMES utf8mb4; ALTER TABLE shop.`bü-s` ADD note TEXT DEFAULT 'same'");
        cluster.prove();
        assert_eq!(cluster.nodes[B].member(), member);
        client.kill().unwrap();
        client.wait().unwrap();

        // Only one row in a late range gets another value. The new name has a special form in the file system.
        cluster.nodes[A].sql("SET NAMES utf8mb4; RENAME TABLE shop.`bü-s` TO shop.aux");
        cluster.nodes[A].sql("ALTER TABLE shop.aux ADD token CHAR(36) DEFAULT (IF(id = ~2999, MD5(UUID()), ''))");
        cluster.until(B, |node| node.report.warnings.iter().any(|warning| warning.kind == WarningKind::Comparison));
        await_clone(&mut cluster, B);
        let tokens = |node: &Node| node.sql("SELECT MAX(token) FROM shop.aux");
        assert_eq!(tokens(&cluster.nodes[B]), tokens(&cluster.nodes[A]));
    }
}
