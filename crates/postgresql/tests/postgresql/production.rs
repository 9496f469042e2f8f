//! Logins, cluster-wide settings and workloads that keep a standby closed.

use hastmon_part::{Part as _, PartState};
use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::node::{LIMIT, Node, finish, until};
use crate::{ROWS, begin_until, detail, fails, pair};

#[track_caller]
fn is_left_running(node: &mut Node, obstacle: &str) {
    let why = node.part.check().unwrap_err();
    assert!(why.contains(obstacle), "{why}");
    node.restart_helper();
    until(&mut [node], |node| detail(node).contains(obstacle));
    assert_eq!((node.part.stop(LIMIT), node.part.kill(LIMIT)), (Ok(()), Ok(())));
    node.shell("pg_ctl status; test ! -e \"$PGDATA/standby.signal\"");
}

#[test]
fn server_is_left_running_until_each_obstacle_is_removed() {
    let mut a = Node::with_database("a");
    let passfile = a.data.with_file_name("passfile");
    a.set_options(&[("superuser", "boss"), ("passfile", passfile.to_str().unwrap())]);
    a.shell("pg_ctl -l log -o '--wal_level=minimal --max_wal_senders=0' start");
    a.sql("CREATE USER boss SUPERUSER PASSWORD 'a:b'");
    is_left_running(&mut a, "wal_level = minimal");
    a.shell("pg_ctl stop; sed -i '1i local all boss scram-sha-256' \"$PGDATA/pg_hba.conf\"");
    a.part.stop(LIMIT).unwrap();
    a.restart_helper();
    a.reach(Goal::Standby, CopyState::Failed);
    a.shell("pg_ctl -l log start; install -m 0 /dev/null \"$PGDATA/old.key\"");
    is_left_running(&mut a, "old.key");
    a.shell("chmod 600 \"$PGDATA/old.key\"");
    is_left_running(&mut a, "asks for a password");
    a.shell(r"umask 077; echo 'localhost:*:*:boss:a\:b' >passfile");
    a.take_over();
    a.lead_alone();
    a.shell("! grep map=hastmon \"$PGDATA/pg_hba.conf\"");

    // A managed server that locks hastmon out is repaired.
    a.part.stop(LIMIT).unwrap();
    a.shell("rm passfile");
    a.lead_alone();
    a.shell("grep map=hastmon \"$PGDATA/pg_hba.conf\"");
}

#[test]
fn streaming_standby_serves_its_primary_to_the_end_and_is_not_cloned() {
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    a.configure("synchronous_standby_names = '*'");
    a.shell("pg_ctl -l log start");
    b.shell(&format!("pg_basebackup -p {} -c fast -NR -D \"$PGDATA\"; pg_ctl -l log start", a.port));
    a.sql("CREATE TABLE t AS SELECT 1 n");
    until(&mut [&mut b], |b| detail(b).contains("until its own primary stops"));
    a.sql("INSERT INTO t VALUES (2)");
    a.take_over();
    b.reach(Goal::Standby, CopyState::Standby);
    a.lead_alone();
    b.follow(&mut a, Rebuild::Forbidden);
    assert_eq!(b.sql(ROWS), "1,2");
}

mod slow {
    use super::*;

    #[test]
    fn cluster_settings_are_validated_and_a_limit_is_lowered_by_a_switchover() {
        let (mut a, mut b) = pair();
        for (name, value) in [("wrok_mem", "8MB"), ("work_mem", "much"), ("wal_level", "minimal")] {
            a.set_options(&[(&format!("pg_setting.{name}"), value)]);
            assert!(a.part.check_settings().unwrap_err().contains(name));
        }
        let rules =
            "SELECT string_agg(auth_method, ',') FROM pg_hba_file_rules WHERE user_name = '{app}' OR type IS NULL";
        let limit = ("pg_setting.max_connections", "4");
        a.set_options(&[limit, ("pg_setting.work_mem", "9MB"), ("pg_hba", "local all app peer \"map=a b\"")]);
        a.part.check_settings().unwrap();
        until(&mut [&mut a], |a| {
            a.sql("SHOW work_mem") == "9MB" && detail(a).contains("max_connections needs a restart")
        });
        a.set_options(&[limit, ("pg_hba", "local all app trust \"mpa=x\"")]);
        until(&mut [&mut a], |a| detail(a).contains("mpa"));
        assert_eq!(a.sql(rules), "peer");

        // The other node has the limit in its own files.
        until(&mut [&mut b], |b| !b.side_file("limits").is_empty());
        b.configure("max_connections = 4");
        b.reach(Goal::Stop, CopyState::Down);
        b.follow(&mut a, Rebuild::Forbidden);
        a.part.stop(LIMIT).unwrap();
        b.promote();
        let show = |node: &Node| node.shell("psql -XAtc 'SHOW max_connections' replication=true || true");
        assert_eq!(show(&b), "4");

        // Clients use all connections while the standby attaches and joins.
        b.restart_helper();
        let mut sleepers = Vec::new();
        let count = "psql -XAtc \"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'\" \
        'dbname=postgres replication=database'";
        a.goal = Goal::Observe;
        until(&mut [&mut a], |_| {
            sleepers.push(b.begin("SELECT pg_sleep(300)"));
            b.shell(count) == "4"
        });
        a.follow_until(&mut b, Rebuild::Forbidden, |a| a.report.state == CopyState::Streaming && show(a) == "4");
        b.wait_for(&[a.member()]);
        b.part.kill(LIMIT).unwrap();
        a.goal = Goal::Observe;
        until(&mut [&mut a], |a| {
            sleepers.push(a.begin("SELECT pg_sleep(300)"));
            a.shell(count) == "4"
        });
        a.lead_alone();
        assert_ne!(a.shell(count), "4");
        a.part.kill(LIMIT).unwrap();
        assert!(sleepers.into_iter().all(fails));
    }

    #[test]
    fn standby_that_subtransactions_keep_closed_streams_and_is_promoted() {
        let (mut a, mut b) = pair();
        let job = "DO $$ BEGIN FOR i IN 1..100 LOOP BEGIN INSERT INTO t VALUES (0); EXCEPTION WHEN others THEN END; END LOOP; \
        PERFORM pg_sleep(300); END $$";
        let job = begin_until(&mut a, job, "wait_event = 'PgSleep'");
        a.sql("CHECKPOINT");
        b.follow(&mut a, Rebuild::Forbidden);
        b.reach(Goal::Stop, CopyState::Down);
        a.wait_for(&[b.member()]);
        let client = a.begin(
            "SELECT pg_switch_wal(), pg_logical_emit_message(true, '', repeat('x', 1500000)); INSERT INTO t VALUES (2)",
        );
        b.follow_until(&mut a, Rebuild::Forbidden, |b| b.report.state == CopyState::Streaming);
        finish(client);
        until(&mut [&mut b], |b| {
            a.sql("SELECT pg_current_wal_flush_lsn() - '0/0'") == b.report.position.unwrap().offset.to_string()
        });
        assert!(fails(b.begin("SELECT 1")));
        a.part.kill(LIMIT).unwrap();
        b.lead_alone();
        assert!(fails(job) && b.part.status() == PartState::Running);
        a.follow(&mut b, Rebuild::IfNeeded);
        assert_eq!(a.sql(ROWS), "1,2");
    }
}
