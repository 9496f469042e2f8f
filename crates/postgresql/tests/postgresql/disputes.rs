//! A former primary whose every write may have been acknowledged, as after a takeover.

use std::time::SystemTime;

use hastmon_part::Part as _;
use hastmon_replica::{ClientWrites, CopyState, Goal, Position, Rebuild, Refusal};

use crate::node::{LIMIT, Node, until};
use crate::{ROWS, pair};

/// Promotes b while a goes on, then stops a once `on_a` has run there.
fn diverge(prepare: &str, on_a: impl FnOnce(&mut Node)) -> (Node, Node) {
    let (mut a, mut b) = pair();
    a.sql(prepare);
    b.follow(&mut a, Rebuild::IfNeeded);
    b.lead_alone();
    on_a(&mut a);
    a.part.stop(LIMIT).unwrap();
    a.acknowledged = Some(Position::END);
    (a, b)
}

fn await_refusal(a: &mut Node, b: &mut Node) -> ClientWrites {
    a.follow_until(b, Rebuild::IfNeeded, |node| {
        assert_eq!(node.report.approved, None);
        node.report.refused.is_some()
    });
    assert_eq!(a.report.refused, Some(Refusal::Acknowledged));
    a.report.client_writes.unwrap()
}

fn time_of_day() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[test]
fn copy_without_writes_of_clients_rejoins_and_is_never_refused() {
    let (mut a, mut b) = diverge("CREATE TABLE u AS SELECT md5(n::text) FROM generate_series(1, 999) n", |a| {
        for sql in ["CHECKPOINT", "ANALYZE u", "BEGIN; INSERT INTO t VALUES (2); ROLLBACK", "SELECT pg_switch_wal()"] {
            a.sql(sql);
        }
        // Another promotion sets up the replication role again, and makes hastmon's test commits.
        a.part.stop(LIMIT).unwrap();
        a.lead_alone();
        let role = "SELECT rolpassword FROM pg_authid WHERE rolreplication AND NOT rolsuper";
        let before = a.sql(role);
        a.restart_helper();
        until(&mut [a], |node| node.sql(role) != before);
    });
    b.sql("INSERT INTO t VALUES (3)");
    let copy = a.report.copy;
    a.follow_until(&mut b, Rebuild::IfNeeded, |node| {
        assert_eq!(node.report.refused, None, "{:?}", node.report.client_writes);
        node.report.state == CopyState::Streaming
    });
    a.follow(&mut b, Rebuild::IfNeeded);
    assert!(a.report.copy != copy && a.sql(ROWS) == "1,3");
}

#[test]
fn both_sides_count_the_transactions_of_clients() {
    let began = time_of_day();
    let (mut a, mut b) = diverge("CREATE UNLOGGED TABLE u (n int)", |a| {
        for sql in [
            "INSERT INTO t SELECT generate_series(2, 50000)",
            "BEGIN; SAVEPOINT s; DELETE FROM t WHERE n > 2; RELEASE s; ANALYZE t; COMMIT",
            "BEGIN; ANALYZE t; INSERT INTO t VALUES (4); COMMIT",
            "INSERT INTO u VALUES (1)",
            "CREATE ROLE somebody",
        ] {
            a.sql(sql);
        }
    });
    let writes = await_refusal(&mut a, &mut b);
    let (first, last) = writes.times.unwrap();
    assert!(writes.count == 5 && writes.is_complete && began <= first && last <= time_of_day(), "{writes:?}");
    assert_eq!((a.sql(ROWS).as_str(), b.report.client_writes), ("1,2,4", None));

    b.disputed_after = Some(writes.after);
    for count in 0..2 {
        until(&mut [&mut b], |node| node.report.client_writes.is_some_and(|it| it.is_complete && it.count == count));
        b.sql("INSERT INTO t VALUES (3)");
    }
}

#[test]
fn change_without_a_commit_keeps_the_copy() {
    let (mut a, mut b) = diverge("CREATE SEQUENCE s", |a| _ = a.sql("BEGIN; SELECT setval('s', 500); ROLLBACK"));
    assert_eq!(await_refusal(&mut a, &mut b).count, 1);
}

#[test]
fn prepared_transaction_keeps_the_copy() {
    let (mut a, mut b) = diverge("ALTER SYSTEM SET max_prepared_transactions = 2", |a| {
        a.part.stop(LIMIT).unwrap();
        a.lead_alone();
        a.sql("BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'order'");
    });
    assert_eq!(await_refusal(&mut a, &mut b).count, 1);
}

#[test]
fn missing_wal_proves_nothing() {
    let mut segment = String::new();
    let (mut a, mut b) = diverge("SELECT", |a| {
        a.sql("SELECT pg_switch_wal()");
        a.sql("INSERT INTO t VALUES (2)");
        segment = a.sql("SELECT pg_walfile_name(pg_switch_wal())");
    });
    a.reach(Goal::Standby, CopyState::Standby);
    a.shell(&format!("rm \"$PGDATA/pg_wal/{segment}\""));
    let writes = await_refusal(&mut a, &mut b);
    assert_eq!((writes.count, writes.is_complete), (0, false));
}
