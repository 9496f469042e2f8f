//! A database that is already in use: unlogged tables, subscriptions, and the administrator's slots and files.

use hastmon_part::{Part as _, PartState};
use hastmon_replica::{Act, CopyState, Goal, Ground, Rebuild, Refusal};

use crate::node::{LIMIT, Node, until};
use crate::{ROWS, detail, pair};

const REFUSED: Option<Refusal> = Some(Refusal::OnlyCopy(Act::DropUnreplicated));

#[test]
fn unlogged_tables_delay_the_takeover_until_an_operator_confirms() {
    let mut a = Node::with_database("a");
    a.shell("pg_ctl -l log start");
    a.sql("CREATE UNLOGGED TABLE t AS SELECT 1 n");
    assert!(a.part.warning().unwrap().contains("unlogged"));
    a.reach(Goal::Standby, CopyState::Failed);
    assert!(a.report.refused == REFUSED && detail(&a).contains("replica confirm db"));
    assert_eq!((a.part.status(), a.part.stop(LIMIT), a.part.kill(LIMIT)), (PartState::Stopped, Ok(()), Ok(())));
    a.sql("INSERT INTO t VALUES (2)");

    a.shell("pg_ctl stop");
    a.part.stop(LIMIT).unwrap();
    a.reach(Goal::Standby, CopyState::Failed);
    assert_eq!((a.report.refused, a.report.position), (REFUSED, None));
    a.shell("pg_ctl -l log start");
    assert_eq!(a.sql(ROWS), "1,2");

    a.confirmed = Some(Act::DropUnreplicated);
    until(&mut [&mut a], |a| a.part.status() == PartState::Running);
    a.part.stop(LIMIT).unwrap();
    until(&mut [&mut a], |a| a.report.approved == Some((Act::DropUnreplicated, Ground::Ordered)));
    a.confirmed = None;
    a.lead_alone();
    assert_eq!(a.sql(ROWS), "");

    // Later starts need no operator.
    a.sql("INSERT INTO t VALUES (3)");
    a.part.stop(LIMIT).unwrap();
    a.lead_alone();
}

#[test]
fn server_with_unlogged_tables_does_not_stay_writable_beside_a_primary() {
    let (mut a, mut b) = (Node::with_database("a"), Node::with_database("b"));
    a.lead_alone();
    b.shell("pg_ctl -l log start");
    b.sql("CREATE UNLOGGED TABLE t AS SELECT 1 n");
    b.follow_until(&mut a, Rebuild::IfNeeded, |b| b.part.status() == PartState::Running);
    b.part.stop(LIMIT).unwrap();
    b.reach(Goal::Standby, CopyState::Failed);
    assert_eq!(b.report.refused, REFUSED);
}

#[test]
fn new_subscription_waits_for_standbys_or_is_reported() {
    let (mut a, b) = pair();
    a.shell("cd \"$PGDATA\"; test -s pg_hba.conf.hastmon-old; ! grep hastmon pg_hba.conf.hastmon-old");
    a.sql("SELECT pg_create_physical_replication_slot('hastmon_backup')");
    a.restart_helper();
    a.wait_for(&[b.member()]);
    a.sql("CREATE DATABASE shop");
    let subscribe = r#"CREATE SUBSCRIPTION "it""s" CONNECTION $$host=/none$$ PUBLICATION p WITH (connect = false)"#;
    a.shell(&format!("psql -X shop -c '{subscribe}'; psql -X template1 -c '{subscribe}'"));
    a.sql("ALTER DATABASE shop ALLOW_CONNECTIONS false");
    assert!(a.part.planned_changes().concat().contains("subscription it\"s in database template1"));
    until(&mut [&mut a], |a| detail(a).contains("subscription it\"s in database shop"));
    assert_eq!(a.sql("SELECT subsynccommit FROM pg_subscription ORDER BY subdbid"), "on\noff");
    assert_eq!(a.sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'hastmon_backup'"), "1");
}
