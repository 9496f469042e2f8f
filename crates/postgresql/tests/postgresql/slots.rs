//! Users' replication slots, with real consumers.

use hastmon_part::Part as _;
use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::node::{LIMIT, Node, until};
use crate::{ROWS, begin_until, fails};

const SLOTS: &str = "SELECT string_agg(slot_name, ',' ORDER BY slot_name) FROM pg_replication_slots
    WHERE slot_name !~ '^hastmon_'";

/// Follows until a query has this result on the standby, which may restart meanwhile.
#[track_caller]
fn await_answer(standby: &mut Node, primary: &mut Node, sql: &str, answer: &str) {
    standby.follow_until(primary, Rebuild::IfNeeded, |node| {
        node.report.state == CopyState::Streaming
            && node.begin(sql).wait_with_output().unwrap().stdout.trim_ascii() == answer.as_bytes()
    });
}

/// Follows until the logical mirror has reached the primary's present position.
#[track_caller]
fn await_mirror(standby: &mut Node, primary: &mut Node) {
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()");
    await_answer(
        standby,
        primary,
        &format!("SELECT max(confirmed_flush_lsn) >= '{end}' FROM pg_replication_slots"),
        "t",
    );
}

/// A primary, its standby, and a subscriber with the slot `feed`.
fn subscribed(options: &str) -> [Node; 3] {
    let (mut a, mut b, mut c) = (Node::with_database("a"), Node::empty("b"), Node::with_database("c"));
    a.configure("wal_level = logical\nwal_keep_size = 3MB\nwal_sender_timeout = 0");
    a.lead_alone();
    c.lead_alone();
    b.follow(&mut a, Rebuild::IfNeeded);
    a.sql("CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t");
    c.sql("CREATE TABLE t (n int)");
    let source = format!("host=/tmp,/tmp port={},{} dbname=postgres target_session_attrs=primary", a.port, b.port);
    c.sql(&format!("CREATE SUBSCRIPTION feed CONNECTION '{source}' PUBLICATION p WITH (copy_data = false{options})"));
    [a, b, c]
}

/// Runs `pg_receivewal` up to the present. It resumes from its files, and fails if the server lacks any WAL.
fn receive_wal(consumer: &Node, primary: &Node) {
    let end = primary.sql("SELECT pg_switch_wal()");
    primary.sql("CHECKPOINT");
    consumer.shell(&format!(
        "mkdir -p wal; timeout 60 pg_receivewal -n --synchronous -D wal -S backup -p {} -E {end}",
        primary.port
    ));
}

mod slow {
    use super::*;

    #[test]
    fn consumers_miss_nothing_after_a_switchover_and_a_crash() {
        let [mut a, mut b, mut c] = subscribed("");
        a.sql("SELECT pg_create_physical_replication_slot('backup', true)");
        b.sql("SELECT pg_create_physical_replication_slot('own')");
        await_answer(&mut b, &mut a, SLOTS, "backup,feed,own");
        receive_wal(&c, &a);
        a.sql("INSERT INTO t VALUES (1)");
        await_mirror(&mut b, &mut a);

        // The subscriber stalls, and only the slots keep the WAL.
        let worker = c.sql("SELECT pid FROM pg_stat_subscription");
        c.shell(&format!("kill -STOP {worker}"));
        for row in 2..8 {
            a.sql(&format!("INSERT INTO t VALUES ({row}); SELECT pg_switch_wal(); CHECKPOINT"));
        }
        b.follow(&mut a, Rebuild::Forbidden);
        b.sql("CHECKPOINT");
        a.part.stop(LIMIT).unwrap();
        c.shell(&format!("kill {worker}; kill -CONT {worker}"));
        a.reach(Goal::Observe, CopyState::Down);
        assert!(a.report.position.is_some(), "the shutdown was not clean");
        b.lead_alone();
        until(&mut [&mut c, &mut b], |c| c.sql(ROWS) == "1,2,3,4,5,6,7");
        receive_wal(&c, &b);
        a.follow(&mut b, Rebuild::Forbidden);
        // From PostgreSQL 16 on, the old slot is invalid if b has pruned the catalog meanwhile. It is then copied again.
        await_mirror(&mut a, &mut b);
        await_answer(&mut a, &mut b, SLOTS, "backup,feed,own");

        // The subscriber gets a row that no standby has.
        a.reach(Goal::Stop, CopyState::Down);
        b.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 200000)); INSERT INTO t VALUES (8)");
        until(&mut [&mut c], |c| c.sql(ROWS).ends_with('8'));
        b.part.kill(LIMIT).unwrap();
        a.lead_alone();
        a.sql("INSERT INTO t VALUES (9)");
        until(&mut [&mut c, &mut a], |c| c.sql(ROWS) == "1,2,3,4,5,6,7,8,9");
        receive_wal(&c, &a);

        // A rewound copy gets its mirrors again, and they end with their source.
        b.restart_helper();
        await_answer(&mut b, &mut a, SLOTS, "backup,feed,own");
        c.sql("DROP SUBSCRIPTION feed");
        await_answer(&mut b, &mut a, SLOTS, "backup,own");
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL 17 or later"]
    fn failover_slot_sends_only_what_the_standby_has() {
        let [mut a, mut b, mut c] = subscribed(", failover");
        await_answer(&mut b, &mut a, SLOTS, "feed");
        a.wait_for(&[b.member()]);
        a.sql("INSERT INTO t VALUES (1)");
        until(&mut [&mut c], |c| c.sql(ROWS) == "1");
        b.reach(Goal::Stop, CopyState::Down);
        let client = begin_until(&mut a, "INSERT INTO t VALUES (2)", "wait_event = 'SyncRep'");
        until(&mut [&mut a], |a| {
            a.sql("SELECT wait_event FROM pg_stat_activity").contains("WaitForStandbyConfirmation")
        });
        a.part.kill(LIMIT).unwrap();
        assert!(fails(client));
        b.lead_alone();
        b.sql("INSERT INTO t VALUES (3)");
        until(&mut [&mut c, &mut b], |c| c.sql(ROWS) == "1,3");
    }
}
