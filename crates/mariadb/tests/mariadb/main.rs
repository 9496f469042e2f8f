//! Tests of the `mariadb` part with real servers, without daemons. They need root, loop devices, mariadb-server and
//! mariadb-backup. `HASTMON_TEST_MARIADB_BIN` names a directory with the programs of another version.
#![cfg(test)]
#![cfg(target_os = "linux")]

mod cluster;
mod commits;
mod disputes;
mod equal_copies;

use std::collections::BTreeSet;
use std::process::Child;

use hastmon_part::PartState;
use hastmon_replica::{Act, CopyId, CopyState, DiskFault, Member, Rebuild, Refusal};

use self::cluster::{Cluster, Node};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const SHOP: &str = "CREATE DATABASE shop; CREATE TABLE shop.orders (id CHAR(36) PRIMARY KEY DEFAULT UUID(), note LONGBLOB); \
    CREATE USER app@localhost; GRANT ALL ON shop.* TO app@localhost;";
const ORDER: &str = "INSERT INTO shop.orders () VALUES ();";

fn orders(node: &Node) -> BTreeSet<String> {
    node.sql("SELECT id FROM shop.orders").lines().map(str::to_owned).collect()
}

/// Starts clients that print each acknowledged order, and waits until they have written some.
fn start_load(cluster: &mut Cluster) -> Vec<Child> {
    let primary = cluster.primary.unwrap();
    let script = "SET @i=UUID(); INSERT shop.orders SET id=@i; SELECT @i; DO SLEEP(0.02);\n".repeat(800);
    let before = orders(&cluster.nodes[primary]).len();
    let clients = (0..3).map(|_| cluster.nodes[primary].begin("app", &script)).collect();
    cluster.until(primary, |node| orders(node).len() > before + 100);
    clients
}

#[track_caller]
fn assert_no_loss(clients: Vec<Child>, node: &Node) {
    let printed: Vec<u8> = clients.into_iter().flat_map(|client| client.wait_with_output().unwrap().stdout).collect();
    let acknowledged: BTreeSet<String> = String::from_utf8(printed).unwrap().lines().map(str::to_owned).collect();
    println!("{} acknowledged commits", acknowledged.len());
    assert!(acknowledged.len() > 90);
    assert_eq!(acknowledged.difference(&orders(node)).count(), 0);
}

fn wait_for_success(cluster: &mut Cluster, mut client: Child) {
    cluster.until(A, |_| client.try_wait().unwrap().is_some());
    let output = client.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn power_losses_of_one_node_and_of_both_lose_no_commit() {
    let Some(mut cluster) = Cluster::running(2) else { return };
    // The primary is cut off first, so it has commits that it must drop.
    let clients = start_load(&mut cluster);
    cluster.nodes[B].end_helper();
    cluster.nodes[B].sql("STOP SLAVE IO_THREAD");
    cluster.until(A, Node::has_waiting_commit);
    cluster.nodes[A].lose_power();
    cluster.promote(B);
    assert_no_loss(clients, &cluster.nodes[B]);
    cluster.join(A);
    assert_eq!(cluster.nodes[A].acts, [Act::Rewind]);
    assert_eq!(orders(&cluster.nodes[A]), orders(&cluster.nodes[B]));

    // The replica has commits of every kind only in its relay logs, of which the last is torn.
    cluster.nodes[A].end_helper();
    cluster.nodes[A].sql("STOP SLAVE SQL_THREAD; SET GLOBAL max_relay_log_size = 65536");
    cluster.nodes[B].sql(&format!(
        "USE shop; CREATE TABLE aria (n INT) ENGINE=Aria; INSERT aria SET n = 7; XA START 'x'; {ORDER} XA END 'x'; XA PREPARE 'x'; \
         XA COMMIT 'x'; INSERT orders (note) SELECT REPEAT('x', 100000) FROM seq_1_to_9"
    ));
    let clients = start_load(&mut cluster);
    cluster.nodes[A].lose_power();
    cluster.nodes[B].lose_power();
    cluster.nodes[A].shell("head -c 300 /dev/zero >>$(ls data/hastmon-relay.0* | tail -n 1)");
    cluster.promote(A);
    assert_no_loss(clients, &cluster.nodes[A]);
    assert_eq!(cluster.nodes[A].sql("SELECT n FROM shop.aria; SELECT COUNT(note) FROM shop.orders"), "7\n9");

    // A primary that has run alone is not truncated.
    let clients = start_load(&mut cluster);
    cluster.nodes[A].lose_power();
    cluster.promote(A);
    assert_no_loss(clients, &cluster.nodes[A]);
    cluster.join(B);
    assert_eq!(orders(&cluster.nodes[A]), orders(&cluster.nodes[B]));
    // A hung primary must not repeat old offsets of its replica.
    cluster.nodes[A].shell("kill -STOP $(cat pid)");
    cluster.until(A, |node| node.says("does not answer"));
    assert_eq!(cluster.nodes[A].report.leader, None);
    cluster.nodes[B].part.cut_off(true);
    cluster.nodes[A].part.cut_off(false);
    cluster.until(A, |node| node.part.status() == PartState::Stopped);
    assert_eq!(cluster.nodes[B].sql("SELECT @@read_only"), "1");
}

#[test]
fn last_transaction_that_changes_nothing_prevents_no_failover() {
    // The primary logs this, because it cannot undo the temporary table. The replica executes it without logging it.
    const EMPTY: &str =
        "BEGIN; INSERT INTO shop.orders () VALUES (); CREATE TEMPORARY TABLE shop.scratch (n INT); ROLLBACK";
    let Some(mut cluster) = Cluster::running(2) else {
        return;
    };
    let end = |node: &Node| node.sql("SELECT @@gtid_binlog_state");
    cluster.end_proofs();
    cluster.nodes[A].sql(EMPTY);
    let acknowledged = end(&cluster.nodes[A]);
    cluster.catch_up(B);
    assert_ne!(end(&cluster.nodes[B]), acknowledged);
    cluster.nodes[A].part.stop(cluster::LIMIT).unwrap();
    cluster.nodes[A].is_on = false;
    cluster.promote(B);
    assert_eq!(end(&cluster.nodes[B]), acknowledged);
    cluster.join(A);
    assert!(!cluster.nodes[A].acts.contains(&Act::Clone));

    cluster.end_proofs();
    cluster.nodes[B].sql(&format!("{ORDER} {EMPTY}"));
    let position = cluster.nodes[B].sql("SELECT @@gtid_binlog_pos");
    cluster.nodes.iter_mut().for_each(Node::lose_power);
    cluster.promote(A);
    assert_eq!(cluster.nodes[A].sql("SELECT @@gtid_binlog_pos"), position);
}

#[test]
fn replica_that_cannot_apply_a_commit_is_not_promoted_and_cannot_skip_it() {
    let Some(mut cluster) = Cluster::running(2) else {
        return;
    };
    // The error comes after the last report.
    cluster.nodes[B].end_helper();
    cluster.nodes[B].sql("SET sql_log_bin = 0; RENAME TABLE shop.orders TO shop.hidden");
    cluster.nodes[A].sql(&format!("{ORDER} CREATE TABLE shop.later (n INT)"));
    cluster.until(B, |node| node.sql("SHOW SLAVE STATUS").contains("\tYes\tNo\t"));
    assert!(cluster.nodes[B].part.start().unwrap_err().contains("shop.orders"));
    assert_eq!(cluster.nodes[B].sql("SELECT @@read_only"), "1");

    cluster.nodes[B].sql("STOP SLAVE; SET GLOBAL sql_slave_skip_counter = 1; START SLAVE SQL_THREAD");
    cluster.until(B, |node| node.sql("SHOW TABLES FROM shop").contains("later"));
    cluster.nodes[B].is_on = true;
    cluster.until(B, |node| node.report.state == CopyState::Diverged && node.says("skipped"));
}

#[test]
fn cold_copy_laid_over_the_data_is_another_database() {
    const STOP: &str = "kill $(cat pid); while [ -e pid ]; do sleep 0.2; done";
    let Some(mut cluster) = Cluster::new(1) else { return };
    cluster.nodes[A].install();
    cluster.nodes[A].start_by_hand();
    cluster.nodes[A].sql(SHOP);
    cluster.nodes[A].shell(&format!("{STOP}; cp -a data plain"));
    cluster.promote(A);
    for (script, is_same) in
        [("cp -a data managed", true), ("cp -r managed/. data", false), ("cp -a plain/. data", false)]
    {
        let before = cluster.nodes[A].report.clone();
        cluster.nodes[A].sql(ORDER);
        cluster.nodes[A].shell(&format!("{STOP}; {script}; chown -R mysql: data"));
        cluster.promote(A);
        let after = &cluster.nodes[A].report;
        assert_eq!([after.copy == before.copy, after.database == before.database], [is_same; 2], "{script}");
    }
    assert_eq!(cluster.nodes[A].sql("SELECT * FROM shop.orders; SELECT * FROM hastmon.notes"), "");
}

/// The statements of the first remedy.
fn command(warning: &hastmon_replica::Finding) -> &str {
    let Some(hastmon_replica::Remedy::Advice(_, Some(command))) = warning.remedies.first() else {
        panic!("{warning:?}")
    };
    command
}

mod helper_process {
    /// The entry point through which the tests launch a server.
    #[test]
    #[ignore = "other tests start this process"]
    fn becomes_the_program() {
        let mut words = std::env::args().skip_while(|word| word != "--").skip(1).peekable();
        if words.peek().is_some() {
            panic!("{}", hastmon_part::process::launch(words));
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn primary_and_standby_that_listen_against_their_settings_are_named() {
        let Some(mut cluster) = Cluster::new(2) else { return };
        let bind =
            |node: &Node, address: &str| node.shell(&format!("sed -i '/^bind-address=/s/=.*/={address}/' my.cnf"));
        cluster.nodes.iter().for_each(|node| _ = bind(node, "*"));
        cluster.start();
        assert!(!cluster.nodes.iter().any(|node| node.says("against its bind-address")));
        for (index, remedy) in [(A, "hastmonctl restart db"), (B, "hastmonctl replica restart db")] {
            bind(&cluster.nodes[index], "127.0.0.1");
            // A new helper reads the settings at once.
            cluster.nodes[index].replica = None;
            let advice = format!("against its bind-address; run on {}: {remedy}", cluster.nodes[index].member().node);
            cluster.until(index, |node| node.report.warnings.iter().any(|it| it.explanation().ends_with(&advice)));
        }
    }

    #[test]
    fn obstacles_to_a_clone_or_a_failover_are_named() {
        let Some(mut cluster) = Cluster::running(2) else { return };
        cluster.nodes[A].sql(
            "CHANGE MASTER 'feed' TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 3319, MASTER_USER = 'feed'; START SLAVE 'feed'; \
             INSTALL SONAME 'ha_blackhole'; SET GLOBAL time_zone = '+01:00'",
        );
        cluster.until(A, |node| node.says("STOP SLAVE 'feed'"));
        cluster.nodes[A].sql("STOP SLAVE 'feed'");
        cluster.until(A, |node| !node.says("'feed'"));
        let primary = cluster.nodes[A].report.audit.clone();
        cluster.until(B, |node| {
            let names = format!("{:?}", primary.differences(&node.report.audit));
            names.contains("plugins") && names.contains("time_zone")
        });
        cluster.nodes[B].sql("SET sql_log_bin = 0; ALTER USER mysql@localhost ACCOUNT LOCK");
        cluster.until(B, |node| node.says("account is locked"));
        cluster.nodes[B].sql("SET sql_log_bin = 0; ALTER USER mysql@localhost ACCOUNT UNLOCK");

        cluster.set_waiting(&[]);
        cluster.nodes[B].shell("mkdir -m 755 data/volume; mount -t tmpfs none data/volume");
        cluster.nodes[B].rebuild = Rebuild::Replace(cluster.nodes[B].member().copy);
        cluster.until(B, |node| node.says("mount point"));
        cluster.nodes[B].shell("umount data/volume");
        cluster.until(B, |node| node.says("let the user mysql write"));
        assert!(orders(&cluster.nodes[B]).is_empty());
        cluster.nodes[B].shell("chown mysql: data/volume");
        cluster.join(B);
    }

    #[test]
    fn server_in_use_is_adopted_and_survives_ordinary_life() {
        let Some(mut cluster) = Cluster::new(2) else { return };
        cluster.nodes[A].install();
        cluster.nodes[A].shell("rmdir data/lost+found; cp -a data/. ../b/data");
        cluster.nodes.iter().for_each(Node::start_by_hand);
        cluster.nodes[A].sql(&format!("{SHOP} {ORDER} CREATE TABLE shop.old (n INT) ENGINE=MyISAM ROW_FORMAT=FIXED"));
        cluster.nodes[A].sql("CREATE TABLE shop.fixed (n INT) ENGINE=Aria ROW_FORMAT=FIXED");
        cluster.nodes[A].sql("CREATE TABLE shop.apart (n INT) DATA DIRECTORY '/run/a'; INSERT shop.apart SET n = 7");
        cluster.until(A, |node| node.says("left running") && node.says("Aria"));
        cluster.nodes[A].sql(cluster.nodes[A].part.check().unwrap_err().split_once("primary: ").unwrap().1);
        cluster.nodes[A]
            .shell("mariadb-dump --no-defaults -S socket -A --flush-privileges --ignore-table=shop.apart >before.sql");
        cluster.promote(A);
        cluster.join(B);
        assert_eq!((orders(&cluster.nodes[B]).len(), cluster.nodes[B].report.kept.len()), (1, 1));
        assert_eq!(cluster.nodes[A].sql("SHOW DATABASES"), cluster.nodes[B].sql("SHOW DATABASES"));
        // These nodes would share the table's directory when a dump creates it again.
        assert_eq!(cluster.nodes[B].sql("SELECT n FROM shop.apart"), "7");
        cluster.nodes[A].sql("DROP TABLE shop.apart");

        cluster.nodes[A].sql("CREATE TABLE shop.`a b` (n INT) ENGINE=MEMORY");
        cluster.until(A, |node| node.says("MEMORY"));
        for warning in &cluster.nodes[A].report.warnings {
            cluster.nodes[A].sql(command(warning));
        }
        cluster.nodes[A].sql("SET GLOBAL read_only = 1, GLOBAL sync_binlog = 0");
        cluster.nodes[B].shell("echo no_such_option=1 >>my.cnf");
        cluster.until(A, |node| node.says("read-only") && node.sql("SELECT @@sync_binlog") == "1");
        cluster.until(B, |node| node.says("no_such_option"));
        cluster.nodes[B].shell("sed -i /no_such_option/d my.cnf");
        cluster.nodes[A].sql("SET GLOBAL read_only = 0");

        // The second dump lacks hastmon's accounts.
        cluster.nodes[A].shell("mariadb-dump --no-defaults -S socket -A --single-transaction >after.sql; cat after.sql before.sql | mariadb --no-defaults -S socket");
        cluster.nodes[B].sql("STOP SLAVE");
        let event = "ON SCHEDULE EVERY 1 SECOND";
        let client = cluster.nodes[A].begin("app", &format!("CREATE EVENT shop.runs {event} DO INSERT shop.old SET n = 1; CREATE EVENT shop.rests {event} DISABLE DO {ORDER}"));
        wait_for_success(&mut cluster, client);
        cluster.until(A, |node| node.sql("SELECT COUNT(*) FROM hastmon.notes") == "1");
        let is_sound = |node: &Node| {
            node.report.warnings.is_empty()
                && node.report.audit.findings.is_empty()
                && !node.report.audit.is_pending
                && node.report.audit.error.is_none()
        };
        cluster.until(A, is_sound);

        // Readers hold up a change of a table, and use all connections.
        let mut readers = vec![cluster.nodes[B].begin("app", "BEGIN; SELECT 1 FROM shop.orders; DO SLEEP(600)")];
        cluster.until(B, |node| node.sql("SHOW PROCESSLIST").contains("User sleep"));
        cluster.nodes[A].sql("ALTER TABLE shop.orders ADD price INT");
        readers.extend((0..30).map(|_| cluster.nodes[B].begin("app", "DO SLEEP(600)")));
        cluster.until(B, |node| node.report.backlog.is_some() && node.report.state == CopyState::Streaming);
        let clients = start_load(&mut cluster);
        cluster.switch_over(B);
        assert_no_loss(clients, &cluster.nodes[B]);
        readers.iter_mut().for_each(|reader| assert!(!reader.wait().unwrap().success()));
        assert!(!cluster.nodes[A].acts.contains(&Act::Clone));
        assert_eq!(
            cluster.nodes[B].sql("SELECT status, definer FROM mysql.event ORDER BY name"),
            "DISABLED\tapp@localhost\nENABLED\tapp@localhost"
        );
        let runs = cluster.nodes[B].sql("SELECT COUNT(*) FROM shop.old");
        cluster.until(A, |node| node.sql(&format!("SELECT COUNT(*) > {runs} FROM shop.old")) == "1" && is_sound(node));
        assert_eq!(cluster.nodes[A].report.audit.differences(&cluster.nodes[B].report.audit), BTreeSet::new());

        cluster.nodes.iter_mut().for_each(Node::end_helper);
        hastmon_part::adoption::give_back(&*cluster.nodes[B].part).unwrap();
        assert_eq!(
            cluster.nodes[B].sql(&format!("{ORDER} SELECT User FROM mysql.user WHERE User LIKE 'hastmon%'")),
            ""
        );
    }

    #[test]
    fn privileged_accounts_write_only_on_the_primary() {
        const ACCOUNTS: &str =
            "SELECT * FROM mysql.global_priv WHERE User IN ('admin', 'boss', 'legacy') ORDER BY User";
        let Some(mut cluster) = Cluster::running(2) else { return };
        let is_refused = |node: &Node, user, sql| {
            String::from_utf8_lossy(&node.begin(user, sql).wait_with_output().unwrap().stderr).contains("ERROR 1290")
        };
        // This changes nothing if it is allowed.
        let probe = "DELETE FROM shop.orders WHERE id = ''";
        let users = ["admin", "deputy", "legacy"];
        cluster.nodes[B].end_helper();
        cluster.nodes[A].sql(
            r#"CREATE USER admin@localhost, deputy@localhost, legacy@localhost; GRANT ALL ON *.* TO admin@localhost;
            CREATE ROLE boss; GRANT ALL ON *.* TO boss; GRANT boss TO deputy@localhost; SET DEFAULT ROLE boss FOR deputy@localhost;
            UPDATE mysql.global_priv SET Priv = '{"access":32783,"plugin":"mysql_native_password","authentication_string":""}'
            WHERE User = 'legacy'; FLUSH PRIVILEGES"#,
        );
        let mut early = None;
        cluster.until(B, |node| {
            let list = node.sql("SHOW PROCESSLIST");
            if early.is_none() && node.begin("legacy", probe).wait().unwrap().success() {
                early = Some(node.begin("admin", "DO SLEEP(600); DO 1"));
            }
            list.contains("SLEEP(600)")
        });
        cluster.nodes[B].is_on = true;
        cluster.until(B, |node| users.iter().all(|user| is_refused(node, user, probe)));
        assert!(!early.unwrap().wait().unwrap().success());
        cluster.nodes[A].sql("GRANT ALL ON *.* TO boss");
        cluster.catch_up(B);
        cluster.until(B, |node| is_refused(node, "deputy", probe));
        cluster.prove();
        assert_eq!(cluster.nodes[B].sql(ACCOUNTS), cluster.nodes[A].sql(ACCOUNTS));

        let grants = cluster.nodes[A].sql("SHOW GRANTS FOR admin@localhost");
        cluster.nodes[A].part.stop(cluster::LIMIT).unwrap();
        cluster.nodes[A].is_on = false;
        cluster.promote(B);
        assert_eq!(cluster.nodes[B].sql("SHOW GRANTS FOR admin@localhost"), grants);
        // The former primary refuses them from its first connection on.
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| node.report.state == CopyState::Preparing && node.says("starting the server"));
        cluster.nodes[A].is_on = false;
        cluster.until(A, |node| {
            node.begin("root", "DO 1").wait().unwrap().success() && node.sql("SELECT @@read_only") == "1"
        });
        assert!(users.iter().all(|user| is_refused(&cluster.nodes[A], user, ORDER)));
        cluster.join(A);
    }

    #[test]
    fn logs_of_the_administrator_stay_until_the_disk_is_nearly_full() {
        let Some(mut cluster) = Cluster::new(1) else { return };
        cluster.nodes[A].install();
        cluster.nodes[A].shell("echo log_bin=mine >>my.cnf");
        cluster.promote(A);
        cluster.nodes[A]
            .sql(&format!("{SHOP} {ORDER} {}", "UPDATE shop.orders SET note = REPEAT(UUID(), 150000);".repeat(12)));
        // The round that finds this source has looked at the logs first.
        cluster.nodes[A]
            .sql("CHANGE MASTER 'feed' TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 3319, MASTER_USER = 'feed'; START SLAVE 'feed'");
        cluster.until(A, |node| node.says("STOP SLAVE 'feed'"));
        assert!(cluster.nodes[A].sql("SHOW BINARY LOGS").contains("000001"));
        cluster.nodes[A].shell("fallocate -l $(($(df -m --output=avail data | tail -n 1) - 20))M data/filler");
        cluster.until(A, |node| !node.sql("SHOW BINARY LOGS").contains("000001"));
    }

    #[test]
    fn no_standby_is_in_sync_while_another_replica_acknowledges() {
        let Some(mut cluster) = Cluster::running(3) else { return };
        cluster.nodes[A].sql("CREATE USER feed; GRANT REPLICATION SLAVE ON *.* TO feed");
        cluster.catch_up(C);
        cluster.nodes[C].end_helper();
        cluster.nodes[C].sql(
            "STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled = 1; CHANGE MASTER TO MASTER_HOST = '127.0.0.1', \
             MASTER_PORT = 3310, MASTER_USER = 'feed', MASTER_PASSWORD = '', MASTER_USE_GTID = slave_pos; START SLAVE",
        );
        let has_no_follower = |node: &Node| node.report.leader.as_ref().is_some_and(|it| it.followers.is_empty());
        cluster.until(A, |node| node.says("a replica outside hastmon") && has_no_follower(node));
        cluster.set_waiting(&[]);
        assert!(has_no_follower(&cluster.nodes[A]));
        cluster.nodes[C].sql("STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled = 0; START SLAVE");
        cluster.join(B);
    }

    #[test]
    fn only_the_member_acknowledges_among_three_nodes() {
        let Some(mut cluster) = Cluster::running(3) else { return };
        cluster.catch_up(C);
        // The former member keeps acknowledging, because its helper is dead.
        cluster.nodes[B].end_helper();
        cluster.join(C);
        cluster.nodes[C].end_helper();
        cluster.nodes[C].sql("STOP SLAVE IO_THREAD");
        let first = cluster.nodes[A].begin("app", ORDER);
        cluster.until(A, Node::has_waiting_commit);
        cluster.catch_up(B);
        assert!(cluster.nodes[A].has_waiting_commit());
        // The new member has the commit already, so the primary does not ask it for an acknowledgement.
        cluster.set_waiting(&[B]);
        wait_for_success(&mut cluster, first);
        cluster.join(B);
        assert!(!cluster.nodes[A].says("KILL"));

        cluster.nodes[B].end_helper();
        cluster.nodes[B].sql("STOP SLAVE IO_THREAD");
        let mut killed = cluster.nodes[A].begin("app", ORDER);
        cluster.until(A, Node::has_waiting_commit);
        cluster.nodes[A].sql("KILL QUERY USER app");
        killed.wait().unwrap();
        cluster.until(A, |node| node.says("KILL"));
        cluster.join(B);
        cluster.catch_up(C);
        let clients = start_load(&mut cluster);
        cluster.nodes[A].lose_power();
        cluster.promote(B);
        cluster.join(C);
        assert_no_loss(clients, &cluster.nodes[C]);
    }

    #[test]
    fn broken_replica_is_not_in_sync_and_is_replaced_only_through_the_gate() {
        let Some(mut cluster) = Cluster::running(2) else {
            return;
        };
        let member = cluster.nodes[B].report.copy;
        cluster.nodes[B].sql("SET sql_log_bin = 0; RENAME TABLE shop.orders TO shop.hidden");
        cluster.nodes[A].sql(ORDER);
        cluster.until(B, |node| {
            node.report.state == CopyState::Diverged && node.report.copy != member && node.says("shop.orders")
        });
        cluster.nodes[B].sql("SET sql_log_bin = 0; RENAME TABLE shop.hidden TO shop.orders");
        cluster.catch_up(B);
        assert_eq!(cluster.nodes[B].report.copy, member);

        // The primary purges its logs while the replica is away.
        cluster.set_waiting(&[]);
        cluster.nodes[B].lose_power();
        cluster.nodes[A].sql(&format!("{ORDER} {}", "UPDATE shop.orders SET note = REPEAT(UUID(), 150000);".repeat(6)));
        cluster.until(A, |node| !node.sql("SHOW BINARY LOGS").contains("000001"));
        (cluster.nodes[B].is_on, cluster.nodes[B].rebuild) = (true, Rebuild::Forbidden);
        cluster.until(B, |node| node.report.refused == Some(Refusal::Member));
        cluster.nodes[B].rebuild = Rebuild::IfNeeded;
        cluster.catch_up(B);

        cluster.nodes[B].sql(ORDER);
        cluster.until(B, |node| node.report.state == CopyState::Diverged && node.says("replica rebuild"));
        cluster.nodes[B].end_helper();
        cluster.nodes[B].shell("kill $(cat pid); while [ -e pid ]; do sleep 0.2; done");
        cluster.nodes[B].start_by_hand();

        cluster.nodes[B].is_on = true;
        cluster.until(B, |node| node.report.refused == Some(Refusal::Unrelated));
        assert_eq!((orders(&cluster.nodes[B]).len(), &cluster.nodes[B].acts[..]), (3, &[Act::Clone][..]));
        cluster.nodes[B].rebuild = Rebuild::Replace(cluster.nodes[B].member().copy);
        cluster.join(B);
        assert_eq!(orders(&cluster.nodes[A]), orders(&cluster.nodes[B]));

        cluster.nodes[A]
            .shell("for size in 32M 1M 64K; do while fallocate -l $size $(mktemp data/fillerXXXXXX); do :; done; done");
        cluster.nodes[A].shell("cat /dev/zero >data/filler || true");
        cluster.until(A, |node| node.report.disk == Some(DiskFault::Full));
        cluster.nodes[A].part.stop(cluster::LIMIT).unwrap();
        cluster.promote(B);
        cluster.nodes[A].shell("rm data/filler*");
        cluster.join(A);
    }

    #[test]
    fn backups_and_restores_by_hand_do_no_harm() {
        let Some(mut cluster) = Cluster::new(2) else { return };
        cluster.nodes[B].is_on = false;
        cluster.nodes[A].shell("echo innodb_page_size=8k | tee -a my.cnf ../b/my.cnf");
        cluster.nodes[A].install();
        cluster.promote(A);
        cluster.nodes[A].sql(&format!("{SHOP} CREATE TABLE shop.many (n INT) PARTITION BY HASH(n) PARTITIONS 100"));
        // A new helper inherits a limit that is too low for a backup.
        cluster.nodes[A].replica = None;
        cluster::shell(&format!("prlimit --nofile=100: --pid {}", std::process::id()));
        cluster.join(B);
        cluster.nodes[A].shell(
            "mariadb-backup --defaults-file=$PWD/my.cnf --backup -u root -S $PWD/socket --target-dir=$PWD/backup; \
         mariadb-backup --prepare --target-dir=$PWD/backup; chown -R mysql: backup",
        );
        let client =
            cluster.nodes[A].begin("app", "CREATE TRIGGER shop.t BEFORE INSERT ON shop.many FOR EACH ROW DO 1");
        wait_for_success(&mut cluster, client);
        cluster.catch_up(B);

        let mut dump = cluster.nodes[B].begin("root", "FLUSH TABLES WITH READ LOCK; DO SLEEP(600); DO 1");
        cluster.until(B, |node| node.sql("SHOW PROCESSLIST").contains("User sleep"));
        cluster.nodes[A].lose_power();
        cluster.promote(B);
        assert!(!dump.wait().unwrap().success());

        cluster.join(A);
        cluster.nodes[B].sql(ORDER);
        cluster.catch_up(A);
        cluster.nodes[A].end_helper();
        cluster.nodes[A].shell("kill $(cat pid); while [ -e pid ]; do sleep 0.2; done");
        cluster.nodes[A].shell("cp -a backup/. data");
        cluster.nodes[A].is_on = true;
        cluster.until(A, |node| node.report.refused == Some(Refusal::Unrelated));
        assert_eq!(orders(&cluster.nodes[A]).len(), 0);
    }

    #[test]
    fn tables_that_delay_a_failover_or_cannot_be_read_are_named() {
        let Some(mut cluster) = Cluster::new(1) else { return };
        cluster.nodes[A].install();
        cluster.promote(A);
        cluster.nodes[A]
            .sql(&format!("{SHOP} USE shop; CREATE TABLE grows (n INT); CREATE TABLE tiny (n INT) ENGINE=MyISAM"));
        cluster.until(A, |node| node.says("`tiny` ENGINE"));
        assert!(!cluster.nodes[A].says("grows"));
        cluster.nodes[A].sql("USE shop; INSERT grows SELECT seq FROM seq_1_to_20000");
        cluster.until(A, |node| node.says("`grows` ADD PRIMARY KEY"));
        cluster.nodes[A].shell("echo nonsense >data/shop/broken.frm");
        cluster.until(A, |node| node.says("cannot tell") && node.says("broken"));
        let warning = cluster.nodes[A].part.warning().unwrap();
        assert!(["tiny", "grows", "broken"].iter().all(|name| warning.contains(name)), "{warning}");
        cluster.nodes[A]
            .sql("USE shop; DROP TABLE broken; ALTER TABLE grows ADD PRIMARY KEY (n); ALTER TABLE tiny ENGINE=InnoDB");
        cluster.until(A, |node| node.report.warnings.is_empty());
        cluster.nodes[A].sql(
            "USE shop; CREATE TABLE by_time (n INT PRIMARY KEY) WITH SYSTEM VERSIONING; CREATE TABLE by_id (n INT PRIMARY KEY, \
             s BIGINT UNSIGNED AS ROW START, e BIGINT UNSIGNED AS ROW END, PERIOD FOR SYSTEM_TIME (s, e)) WITH SYSTEM VERSIONING",
        );
        cluster.until(A, |node| node.says("transaction IDs") && node.says("by_id"));
        assert!(!cluster.nodes[A].says("by_time"));
    }

    #[test]
    fn test_commits_break_no_restore_of_data_and_no_replay_of_one_database() {
        let Some(mut cluster) = Cluster::new(3) else { return };
        cluster.nodes[C].is_on = false;
        cluster.start();
        cluster.prove();
        cluster.nodes[A].shell(
            "dump() { mariadb-dump --no-defaults -S socket \"$@\"; }; dump --databases shop >shop.sql; \
             dump --no-data --databases hastmon >schema.sql; dump --no-create-info --databases hastmon >rows.sql",
        );
        cluster.nodes[A].shell("mariadb --no-defaults -S socket <schema.sql");
        cluster.prove();
        cluster.nodes[A]
            .shell("mariadb --no-defaults -S socket <rows.sql; mariadb --no-defaults -S socket -e 'FLUSH BINARY LOGS'");
        cluster.prove();
        cluster.nodes[A].sql(ORDER);

        cluster.nodes[C].install();
        cluster.nodes[C].start_by_hand();
        cluster.nodes[C].shell(
            "mariadb-binlog --no-defaults --database=shop ../a/data/$(tail -n 1 ../a/data/hastmon-bin.index) >later.sql; \
             cat ../a/shop.sql later.sql | mariadb --no-defaults -S socket",
        );
        assert_eq!(orders(&cluster.nodes[C]), orders(&cluster.nodes[A]));
    }

    #[test]
    fn foreign_accounts_init_file_events_and_a_small_tmpdir_cause_no_surprise() {
        let Some(mut cluster) = Cluster::new(2) else { return };
        cluster.nodes[A]
            .shell("echo 'SET GLOBAL max_error_count = 77;' >init.sql; echo init_file=$PWD/init.sql >>my.cnf");
        cluster.start();
        assert_eq!(cluster.nodes[A].sql("SELECT @@max_error_count"), "77");
        cluster.nodes[A]
            .sql("SET NAMES latin1 COLLATE latin1_bin; CREATE EVENT shop.work ON SCHEDULE EVERY 1 DAY DO DO 1");
        let collations = |node: &Node| node.sql("SELECT character_set_client, collation_connection FROM mysql.event");

        // A dump from a container lacks the account, which the server notices at the next FLUSH PRIVILEGES or start.
        let has_account = |node: &Node| node.sql("SELECT COUNT(*) FROM mysql.global_priv WHERE User = 'mysql'") == "1";
        let remove = "DELETE FROM mysql.global_priv WHERE User = 'mysql'";
        cluster.nodes[A].sql(&format!("{remove}; FLUSH PRIVILEGES"));
        cluster.until(A, has_account);
        cluster.catch_up(B);
        cluster.until(B, has_account);
        cluster.nodes[A].sql("UPDATE mysql.global_priv SET Priv = '{}' WHERE User = 'mysql'");
        cluster.until(A, |node| node.says("could not log in"));
        let warning = cluster.nodes[A].report.warnings.iter().find(|warning| warning.subject == "login").unwrap();
        cluster.nodes[A].sql(command(warning));
        cluster.until(A, |node| node.report.warnings.is_empty());
        cluster.nodes[A].sql(remove);
        cluster.nodes.iter_mut().for_each(Node::lose_power);
        cluster.promote(B);
        assert_eq!(collations(&cluster.nodes[B]), "latin1\tlatin1_bin");

        cluster.nodes[A]
            .shell("mkdir tmp; mount -t tmpfs -o size=12M,mode=1777 none tmp; echo tmpdir=$PWD/tmp >>my.cnf");
        cluster.join(A);
        let is_reported = cluster.nodes[A].part.warning().is_some_and(|text| text.contains("set tmpdir"));
        cluster.nodes[B].sql("INSERT shop.orders (note) SELECT REPEAT('x', 100000) FROM shop.seq_1_to_200");
        cluster.until(A, |node| {
            let has_rows =
                node.begin("app", "SELECT COUNT(*) FROM shop.orders").wait_with_output().unwrap().stdout == b"200\n";
            if is_reported { node.report.state == CopyState::Diverged && node.says("set tmpdir") } else { has_rows }
        });
    }

    #[test]
    fn strict_primary_is_cloned_although_commits_wait() {
        let Some(mut cluster) = Cluster::new(2) else { return };
        cluster.nodes[B].is_on = false;
        cluster.nodes[A].install();
        cluster.promote(A);
        cluster.nodes[A].sql(&format!("{SHOP} CREATE USER mysql; GRANT ALL ON shop.* TO mysql"));
        cluster.wait_for = Some(vec![Member { node: "nobody".to_owned(), copy: CopyId(0) }]);
        cluster.until(A, |node| node.sql("SELECT @@rpl_semi_sync_master_enabled") == "1");
        let mut waiting = cluster.nodes[A].begin("app", ORDER);
        cluster.until(A, |node| node.says("commits wait"));
        // These commits form a group, which one session would release together.
        let mut group: Vec<Child> = (0..6).map(|_| cluster.nodes[A].begin("app", ORDER)).collect();
        let mut namesake = std::process::Command::new("mariadb");
        group.push(namesake.args(["--no-defaults", "-h127.0.0.1", "-P3310", "-umysql", "-e", ORDER]).spawn().unwrap());
        cluster.until(A, |node| node.sql("SHOW PROCESSLIST").matches("INSERT INTO shop").count() == 8);
        let server = cluster.nodes[A].shell("cat pid");
        cluster.nodes[B].is_on = true;
        cluster.until(A, |_| waiting.try_wait().unwrap().is_some());
        group.iter_mut().chain([&mut waiting]).for_each(|client| assert!(!client.wait().unwrap().success()));
        cluster.join(B);
        cluster.until(A, |node| node.sql("SELECT @@read_only") == "0");
        let client = cluster.nodes[A].begin("app", ORDER);
        wait_for_success(&mut cluster, client);

        // Waiting commits leave no connection for a replica that returns.
        cluster.nodes[B].end_helper();
        cluster.nodes[B].sql("STOP SLAVE IO_THREAD");
        cluster.until(A, |node| node.sql("SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'").ends_with("\t0"));
        let mut crowd: Vec<Child> = (0..12).map(|_| cluster.nodes[A].begin("app", ORDER)).collect();
        cluster.until(A, |node| node.sql("SHOW PROCESSLIST").matches("INSERT INTO shop").count() == 12);
        cluster.nodes[A].sql("SET GLOBAL max_connections = 10");
        cluster.nodes[B].is_on = true;
        cluster.until(A, |_| crowd.iter_mut().all(|client| client.try_wait().unwrap().is_some()));
        crowd.iter_mut().for_each(|client| assert!(!client.wait().unwrap().success()));
        cluster.join(B);
        assert_eq!(
            [cluster.nodes[A].shell("cat pid"), cluster.nodes[A].sql("SELECT @@max_connections")],
            [server, "10".into()]
        );
        assert!(!cluster.nodes[A].says("KILL"));
    }
}
