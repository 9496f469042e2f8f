//! A copy that counts as in sync has the primary's rows.

use hastmon_replica::{Act, CopyState, Refusal, Topic};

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

/// The rows that a server has read through indexes.
fn rows_read(node: &Node) -> u64 {
    node.sql("SHOW GLOBAL STATUS LIKE 'Handler_read_next'").split('\t').nth(1).unwrap().parse().unwrap()
}

/// A cluster with the table `history`, which is larger than a sample, and was found equal.
fn with_history(rows: u64) -> Option<Cluster> {
    let mut cluster = Cluster::running(2)?;
    cluster.nodes[A].sql(&format!(
        "USE shop; CREATE TABLE history (n INT PRIMARY KEY, v INT) PARTITION BY RANGE (n) \
         (PARTITION early VALUES LESS THAN (20000), PARTITION late VALUES LESS THAN (9000000)); \
         INSERT history SELECT seq, seq FROM seq_1_to_{rows}"
    ));
    settle(&mut cluster);
    Some(cluster)
}

/// Waits until the replica has compared all that has changed.
fn settle(cluster: &mut Cluster) {
    cluster.prove();
    cluster.until(B, |node| node.shell("cat data/hastmon-tables.json").contains(r#""pending":{}"#));
    cluster.prove();
}

/// Makes changes without the binary log on the primary, one after the other. Each must cause a clone for this reason.
fn assert_cloned_after(cluster: &mut Cluster, changes: &[(&str, &str)]) {
    for (change, reason) in changes {
        settle(cluster);
        cluster.nodes[A].sql(&format!("SET sql_log_bin = 0; USE shop; {change}"));
        cluster.nodes[A].begin("app", ORDER).wait().unwrap();
        cluster.until(B, |node| node.says(reason));
        cluster.set_waiting(&[]);
        cluster.until(B, |node| node.acts.contains(&Act::Clone));
        cluster.nodes[B].acts.clear();
        cluster.join(B);
    }
}

mod slow {
    use super::*;

    #[test]
    fn unlogged_rows_on_the_primary_cause_a_clone() {
        let Some(mut cluster) = with_history(30_000) else { return };
        assert_cloned_after(
            &mut cluster,
            &[
                ("BEGIN; UPDATE history SET v = 0 WHERE n = 29000; DO SLEEP(4); COMMIT", "`history` differs"),
                ("CREATE PROCEDURE tidy() DO 1", "accounts and routines differs"),
            ],
        );
        assert_eq!(rows(&cluster.nodes[B], "history"), rows(&cluster.nodes[A], "history"));
    }

    #[test]
    fn unlogged_definitions_on_the_primary_cause_a_clone() {
        let Some(mut cluster) = with_history(30_000) else { return };
        assert_cloned_after(
            &mut cluster,
            &[
                ("CREATE DATABASE other", "the database `other` differs"),
                ("ALTER TABLE history TRUNCATE PARTITION late", "`history` differs"),
                ("DROP TABLE history", "`history` differs"),
            ],
        );
    }

    #[test]
    fn unlogged_options_of_a_database_cause_a_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        assert_cloned_after(
            &mut cluster,
            &[("ALTER DATABASE shop COLLATE utf8mb4_bin", "the database `shop` differs")],
        );
    }

    #[test]
    fn unlogged_rows_are_found_beside_an_open_transaction() {
        let Some(mut cluster) = with_history(30_000) else { return };
        let mut open = cluster.nodes[A].begin("root", "BEGIN; INSERT shop.orders () VALUES (); DO SLEEP(900)");
        cluster.until(A, |node| node.sql("SHOW PROCESSLIST").contains("SLEEP(900)"));
        settle(&mut cluster);
        cluster.nodes[A].sql("SET sql_log_bin = 0; UPDATE shop.history SET v = 0 WHERE n = 29000");
        cluster.until(B, |node| node.says("`history` differs"));
        open.kill().unwrap();
        open.wait().unwrap();
    }

    #[test]
    fn unlogged_rows_of_a_locked_table_are_found() {
        let Some(mut cluster) = with_history(30_000) else { return };
        let mut client = cluster.nodes[A].begin(
            "root",
            "SET sql_log_bin = 0; USE shop; LOCK TABLES history WRITE; UPDATE history SET v = 0 WHERE n = 29000; DO SLEEP(8)",
        );
        cluster.until(B, |node| node.says("`history` differs"));
        assert!(client.wait().unwrap().success());
    }

    #[test]
    fn writes_that_change_no_table_cause_no_reading_of_a_busy_one() {
        const ROWS: u64 = 60_000;
        const TEMPORARY: &str = "CREATE TEMPORARY TABLE shop.report SELECT 1 AS n";
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql(&format!(
            "USE shop; CREATE TABLE busy (n INT PRIMARY KEY, v INT); INSERT busy SELECT seq, 0 FROM seq_1_to_{ROWS}"
        ));
        settle(&mut cluster);
        // The setup's own void writes are forgotten after that many readings.
        (0..20).for_each(|_| cluster.prove());
        for (node, change, is_read) in [
            (B, TEMPORARY, false),
            (A, TEMPORARY, false),
            (A, "INSERT IGNORE shop.busy VALUES (1, 0)", false),
            (A, &format!("{TEMPORARY}; SET sql_log_bin = 0; UPDATE shop.busy SET v = 1 WHERE n = 59000"), true),
        ] {
            cluster.prove();
            let before = rows_read(&cluster.nodes[A]);
            let update = cluster.nodes[A].begin("app", "UPDATE shop.busy SET v = v + 1 WHERE n = 7");
            assert!(update.wait_with_output().unwrap().status.success());
            cluster.nodes[node].sql(change);
            if is_read {
                cluster.until(B, |node| node.says("`busy` differs"));
            } else {
                settle(&mut cluster);
            }
            let read = rows_read(&cluster.nodes[A]) - before;
            assert_eq!(read >= ROWS / 2, is_read, "{change} on {node}: {read} rows");
        }
    }

    #[test]
    fn unlogged_change_reaches_a_replica_that_was_away() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        settle(&mut cluster);
        cluster.nodes[B].lose_power();
        cluster.set_waiting(&[]);
        cluster.nodes[A].sql("SET sql_log_bin = 0; INSERT shop.orders () VALUES ()");
        cluster.until(A, |node| node.shell("cat data/hastmon-tables.json").contains("AllRows"));
        cluster.nodes[A].replica = None;
        cluster.nodes[B].is_on = true;
        cluster.until(B, |node| node.acts.contains(&Act::Clone));
        cluster.join(B);
        assert_eq!(orders(&cluster.nodes[B]).len(), 1);
    }

    #[test]
    fn unlogged_rows_on_a_replica_wait_for_an_operator() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        settle(&mut cluster);
        cluster.nodes[B].sql("SET sql_log_bin = 0; INSERT shop.orders () VALUES ()");
        cluster.until(B, |node| node.report.refused == Some(Refusal::OwnWrites(None)));
        assert!(["`orders` differs", "sql_log_bin=0", "replica rebuild"].iter().all(|it| cluster.nodes[B].says(it)));
    }

    /// No step reads the server's counts between the change and the end of the server.
    #[test]
    fn unlogged_rows_are_found_after_the_server_has_ended() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        settle(&mut cluster);
        cluster.nodes[B].end_helper();
        cluster.nodes[B].sql("SET sql_log_bin = 0; INSERT shop.orders () VALUES (); SHUTDOWN");
        cluster.nodes[B].is_on = true;
        cluster.until(B, |node| node.says("`orders` differs"));
        cluster.set_waiting(&[]);
        cluster.until(B, |node| node.acts.contains(&Act::Clone));
        cluster.join(B);
        settle(&mut cluster);

        cluster.nodes[A].end_helper();
        cluster.nodes[A].sql("SET sql_log_bin = 0; INSERT shop.orders () VALUES ()");
        cluster.nodes[A].lose_power();
        cluster.promote(B);
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| node.says("`orders` differs"));
    }

    #[test]
    fn unlogged_database_with_rows_on_a_replica_waits_for_an_operator() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        settle(&mut cluster);
        cluster.nodes[B]
            .sql("SET sql_log_bin = 0; CREATE DATABASE own; CREATE TABLE own.t (n INT); INSERT own.t SET n = 1");
        cluster.until(B, |node| node.says("differs"));
        assert!(cluster.nodes[B].says("on this replica"));
        cluster.until(B, |node| node.report.refused == Some(Refusal::OwnWrites(None)));
    }

    #[test]
    fn routine_for_another_definer_causes_no_clone() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("CREATE USER reader@localhost");
        settle(&mut cluster);
        let member = cluster.nodes[B].member();
        cluster.nodes[A].sql("CREATE DEFINER = reader@localhost PROCEDURE shop.tidy() DO 1");
        settle(&mut cluster);
        assert_eq!(cluster.nodes[B].member(), member);
    }

    #[test]
    fn changes_that_keep_the_rows_read_only_a_sample() {
        const ROWS: u64 = 200_000;
        let Some(mut cluster) = with_history(ROWS) else { return };
        let member = cluster.nodes[B].member();
        for (change, is_read) in [
            ("ALTER TABLE history ADD PARTITION (PARTITION next VALUES LESS THAN (9900000))", false),
            ("CREATE INDEX by_value ON history (v)", false),
            ("ALTER TABLE history FORCE", false),
            ("ALTER TABLE history ADD note INT DEFAULT 7", false),
            ("RENAME TABLE history TO past", false),
            ("ALTER TABLE past ADD more INT DEFAULT 7, FORCE", true),
        ] {
            cluster.nodes[A].sql(&format!("USE shop; {change}"));
            let before = rows_read(&cluster.nodes[A]);
            settle(&mut cluster);
            let read = rows_read(&cluster.nodes[A]) - before;
            assert_eq!(read >= ROWS / 2, is_read, "{change}: {read} rows");
        }
        assert_eq!(cluster.nodes[B].member(), member);
    }

    /// Creates the table `wide`, whose comparison takes many rounds.
    fn create_wide(primary: &Node, definition: &str) {
        // Such numbers are slow to turn into text.
        let columns = (0..100).map(|n| format!(", 1e-300 * seq AS v{n}")).collect::<Vec<_>>().concat();
        primary.sql(&format!("USE shop; CREATE TABLE wide ({definition}) SELECT seq {columns} FROM seq_1_to_60000"));
    }

    #[test]
    fn large_table_whose_rows_were_all_logged_does_not_prevent_a_failover() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        create_wide(&cluster.nodes[A], "PRIMARY KEY (seq)");
        // The first round has ended once the catalog shows that the table must be read whole.
        cluster.until(B, |node| node.shell("cat data/hastmon-tables.json").contains(r#""extent":"AllRows""#));
        (cluster.primary, cluster.nodes[A].is_on) = (None, false);
        cluster.until(B, |node| node.report.state == CopyState::Standby);
        assert_eq!(cluster.nodes[B].report.veto, None);
    }

    #[test]
    fn only_a_new_column_with_chosen_values_prevents_a_failover_before_its_comparison() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql(
            "USE shop; CREATE TABLE first (id INT AUTO_INCREMENT PRIMARY KEY, v INT); INSERT first VALUES (), (); \
             CREATE TABLE second LIKE first; INSERT second VALUES (), ()",
        );
        settle(&mut cluster);
        cluster.until(B, |node| node.shell("cat data/hastmon-tables.json").matches(r#"["id NULL"]"#).count() >= 2);
        cluster.end_proofs();
        cluster.nodes[A].sql(
            "USE shop; ALTER TABLE first MODIFY id BIGINT AUTO_INCREMENT, MODIFY v BIGINT; \
             ALTER TABLE second ADD token CHAR(36) DEFAULT uuid(), FORCE",
        );
        cluster.catch_up(B);
        (cluster.primary, cluster.nodes[A].is_on) = (Some(B), false);
        cluster.until(B, |node| node.report.veto.is_some());
        let why = cluster.nodes[B].report.veto.as_ref().unwrap().why.clone();
        assert!(why.contains("`second` may differ"), "{why}");
    }

    #[test]
    fn no_move_begins_before_a_large_table_is_compared() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        create_wide(&cluster.nodes[A], "id INT AUTO_INCREMENT PRIMARY KEY");
        let doubts = |node: &Node| node.report.veto.as_ref().is_some_and(|veto| veto.why.contains("`wide` may differ"));
        cluster.until(B, doubts);
        // The doubt outlasts the primary and the helper.
        (cluster.primary, cluster.nodes[A].is_on, cluster.nodes[B].replica) = (None, false, None);
        cluster.until(B, |node| node.report.state == CopyState::Standby);
        assert!(doubts(&cluster.nodes[B]));
        (cluster.primary, cluster.nodes[A].is_on) = (Some(A), true);
        cluster.prove();
        assert!(cluster.nodes[B].shell("cat data/hastmon-tables.json").contains(r#""pending":{}"#));
        assert_eq!(cluster.nodes[B].report.veto, None);
    }

    #[test]
    fn busy_administrator_causes_no_reading_and_hides_no_restore() {
        const ROWS: u64 = 30_000;
        let Some(mut cluster) = with_history(ROWS) else { return };
        let work = "UPDATE shop.history SET v = v + 1 WHERE n = 7; BEGIN; DELETE FROM shop.history WHERE n = 8; ROLLBACK; \
            DO SLEEP(1);\n";
        let before = rows_read(&cluster.nodes[A]);
        let mut client = cluster.nodes[A].begin("root", &work.repeat(300));
        cluster.until(A, |node| node.sql("SELECT v > 30 FROM shop.history WHERE n = 7") == "1");
        assert!(rows_read(&cluster.nodes[A]) - before < ROWS);
        cluster.nodes[A].sql("SET sql_log_bin = 0; USE shop; INSERT history SELECT seq, 0 FROM seq_40001_to_40100");
        cluster.until(B, |node| node.says("`history` differs"));
        client.kill().unwrap();
        client.wait().unwrap();
    }

    /// The edits stand for changes that a crash has separated from the binary log. hastmon's own account is not watched.
    #[test]
    fn crashed_copy_is_cloned_only_if_aria_has_lost_a_change() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("USE shop; CREATE TABLE visits (n INT PRIMARY KEY) ENGINE=Aria; INSERT visits VALUES (1)");
        for (edit, acts) in
            [("DO 1", &[][..]), ("DELETE FROM shop.visits", &[Act::Clone]), ("DROP USER app@localhost", &[Act::Clone])]
        {
            settle(&mut cluster);
            cluster.nodes[B].shell(&format!(
                "runuser -u mysql -- mariadb --no-defaults -S socket -e 'SET sql_log_bin = 0; {edit}'"
            ));
            cluster.nodes[B].lose_power();
            cluster.set_waiting(&[]);
            cluster.nodes[B].acts.clear();
            cluster.nodes[B].is_on = true;
            cluster.join(B);
            assert_eq!(cluster.nodes[B].acts, acts, "{edit}");
        }
        assert_eq!(
            cluster.nodes[B].begin("app", "SELECT n FROM shop.visits").wait_with_output().unwrap().stdout,
            b"1\n"
        );
    }

    #[test]
    fn commit_that_only_the_log_of_a_crashed_primary_has_is_not_lost() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("CREATE TABLE shop.copy (n INT) ENGINE=Aria");
        settle(&mut cluster);
        cluster.nodes.iter_mut().for_each(Node::end_helper);
        cluster.nodes[B].sql("STOP SLAVE IO_THREAD; SET GLOBAL rpl_semi_sync_slave_enabled = 0; START SLAVE IO_THREAD");
        let mut client = cluster.nodes[A].begin("app", "INSERT shop.copy SET n = 2");
        cluster.until(B, has_changed_copy);
        cluster.nodes[A].lose_power();
        assert!(!client.wait().unwrap().success());
        cluster.promote(B);
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| node.report.state == CopyState::Streaming && has_changed_copy(node));
    }

    #[test]
    fn tables_of_an_earlier_series_are_named_and_upgraded_at_the_next_launch() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[B].shell("printf 10.6.1-MariaDB >data/mysql_upgrade_info; chown mysql data/mysql_upgrade_info");
        cluster.until(B, |node| node.says("mariadb-upgrade --skip-write-binlog"));
        cluster.nodes[B].acts.clear();
        cluster.nodes[B].sql("SHUTDOWN");
        cluster.until(B, |node| node.report.state != CopyState::Streaming);
        cluster.catch_up(B);
        settle(&mut cluster);
        assert!(!cluster.nodes[B].says("mariadb-upgrade") && cluster.nodes[B].acts.is_empty());
    }

    #[test]
    fn unknown_engine_is_named() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql("CREATE TABLE shop.merged (n INT) ENGINE=MRG_MyISAM");
        cluster.until(A, |node| node.says("`shop`.`merged` (MRG_MyISAM)"));
    }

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
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| node.acts.contains(&Act::Clone));
        cluster.join(A);
        assert_eq!(rows(&cluster.nodes[A], "orders"), rows(&cluster.nodes[B], "orders"));
        assert!(cluster.nodes[A].approved_loss);
    }

    /// Cuts the primary's power while an insert and then a change of a table wait for an acknowledgement. The replica has both, so
    /// its table `copy` has the row 2.
    fn crash_during(cluster: &mut Cluster, change: &str) {
        // Only two commits reach the log while the first waits, so no test commit may take one of the places.
        cluster.pause_proofs();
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
        cluster.until(B, |node| node.report.warnings.iter().any(|warning| warning.topic == Topic::Comparison));
        await_clone(&mut cluster, B);
        let tokens = |node: &Node| node.sql("SELECT MAX(token) FROM shop.aux");
        assert_eq!(tokens(&cluster.nodes[B]), tokens(&cluster.nodes[A]));
    }
}
