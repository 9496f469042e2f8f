//! hastmon's sessions give way to users' statements, and work whatever a database or a role has set.

use std::process::Child;
use std::time::{Duration, SystemTime};

use hastmon_part::Part as _;
use hastmon_replica::{Check, CopyState, Rebuild};

use crate::node::{LIMIT, Node, finish, until};
use crate::{begin_until, blocked_insert, fails, pair};

/// A database for the test's own statements.
const SIDE: &str = "side";
/// The start of the last query of the session that the checks keep. The lasting session is older.
const LAST_ROUND: &str =
    "SELECT query_start FROM pg_stat_activity WHERE application_name = 'hastmon' AND state = 'idle'
    AND query_start < now() - interval '2 s' ORDER BY backend_start DESC LIMIT 1";

fn sql(node: &Node, sql: &str) -> String {
    finish(node.begin_in(SIDE, sql))
}

/// Steps the node until the client has succeeded.
#[track_caller]
fn complete(node: &mut Node, mut client: Child) {
    until(&mut [node], |_| client.try_wait().unwrap().is_some());
    finish(client);
}

fn passes_checks(node: &Node) -> bool {
    let audit = &node.report.audit;
    audit.scheme != 0 && !audit.is_pending && audit.findings.is_empty() && audit.error.is_none()
}

/// Waits for the end of two rounds of checks, none of which may fail.
fn pass_two_rounds(node: &mut Node) {
    let mut seen = vec![sql(node, LAST_ROUND)];
    until(&mut [node], |node| {
        assert!(node.report.state == CopyState::Writable && node.report.audit.findings.is_empty(), "{:?}", node.report);
        let last = sql(node, LAST_ROUND);
        if !last.is_empty() && !seen.contains(&last) {
            seen.push(last);
        }
        seen.len() > 2
    });
}

fn primary() -> Node {
    let mut a = Node::with_database("a");
    a.lead_alone();
    a.sql("CREATE DATABASE side");
    until(&mut [&mut a], passes_checks);
    a
}

#[test]
fn databases_of_the_sessions_can_be_copied_renamed_and_dropped() {
    let mut a = primary();
    for statement in [
        "CREATE DATABASE copied TEMPLATE postgres",
        "ALTER DATABASE postgres RENAME TO former",
        "CREATE DATABASE postgres TEMPLATE template1",
        "DROP DATABASE postgres",
        "CREATE DATABASE postgres TEMPLATE template0",
    ] {
        let client = a.begin_in(SIDE, statement);
        complete(&mut a, client);
    }
    let used = "SELECT DISTINCT datname FROM pg_stat_activity WHERE application_name = 'hastmon'";
    until(&mut [&mut a], |a| sql(a, used) == "postgres" && passes_checks(a));
}

#[test]
fn checks_do_not_wait_for_a_database_that_is_being_copied() {
    let mut a = primary();
    a.sql("CREATE ROLE app");
    // The copy waits for this lock when it records its owner.
    let lock =
        begin_until(&mut a, "BEGIN; LOCK pg_shdepend IN SHARE MODE; SELECT pg_sleep(300)", "wait_event = 'PgSleep'");
    let copy = begin_until(&mut a, "CREATE DATABASE copied OWNER app", "wait_event = 'relation'");
    pass_two_rounds(&mut a);
    // One login may have begun just before the copy.
    assert_eq!(sql(&a, "SELECT count(*) <= 1 FROM pg_locks WHERE NOT granted AND locktype = 'object'"), "t");
    sql(&a, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    assert!(fails(lock));
    complete(&mut a, copy);
}

#[test]
fn standby_is_promoted_although_it_has_replayed_a_lock_on_a_catalog() {
    let (mut a, mut b) = pair();
    a.wait_for(&[b.member()]);
    a.sql("CREATE DATABASE side");
    until(&mut [&mut b], |b| b.sql("SELECT count(*) FROM pg_database WHERE datname = 'side'") == "1");
    let lock = a.begin("BEGIN; LOCK pg_class; SELECT pg_switch_wal(), pg_sleep(300)");
    let locks = "SELECT count(*) FROM pg_locks WHERE relation = 1259 AND mode = 'AccessExclusiveLock' AND granted";
    until(&mut [&mut b], |b| sql(b, locks) == "1");
    a.part.kill(LIMIT).unwrap();
    assert!(fails(lock));
    b.lead_alone();
    b.sql("INSERT INTO t VALUES (2)");
}

#[test]
fn sessions_leave_room_in_a_limited_database_and_restore_the_settings_of_their_role() {
    let mut a = primary();
    let lock = begin_until(&mut a, "BEGIN; LOCK pg_largeobject; SELECT pg_sleep(300)", "wait_event = 'PgSleep'");
    a.sql("ALTER DATABASE postgres CONNECTION LIMIT 2; ALTER ROLE hastmon_replication RESET ALL");
    let settings = "SELECT rolconfig IS NOT NULL FROM pg_roles WHERE rolname = 'hastmon_replication'";
    let sessions = "SELECT datname FROM pg_stat_activity WHERE application_name = 'hastmon'";
    until(&mut [&mut a], |a| sql(a, settings) == "t" && sql(a, sessions) == "postgres");
    a.part.kill(LIMIT).unwrap();
    assert!(fails(lock));
}

#[test]
fn commit_that_waits_for_longer_than_busy_timeout_is_reported() {
    let mut a = Node::with_database("a");
    a.set_options(&[("busy_timeout", "1s")]);
    a.lead_alone();
    a.sql("CREATE TABLE t (n int)");
    // No standby has this name.
    a.wait_for(&[a.member()]);
    let client = blocked_insert(&mut a, 1);
    until(&mut [&mut a], |a| {
        a.report.audit.findings.iter().any(|found| found.check == Check::Write && found.text.ends_with("over 1 s"))
    });
    a.wait_for(&[]);
    finish(client);
}

#[test]
fn failover_and_checks_work_with_every_setting_of_a_database_or_role() {
    let (mut a, mut b) = pair();
    a.wait_for(&[b.member()]);
    a.sql("CREATE DATABASE side");
    a.sql(include_str!("sweep.sql"));
    a.restart_helper();
    until(&mut [&mut a], passes_checks);
    a.part.stop(LIMIT).unwrap();
    b.restart_helper();
    b.lead_alone();
    a.follow_until(&mut b, Rebuild::IfNeeded, |a| a.report.state == CopyState::Streaming && passes_checks(a));
    b.wait_for(&[a.member()]);
    sql(&b, "CREATE TABLE written ()");
    until(&mut [&mut b, &mut a], passes_checks);
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs the package of pgaudit"]
    fn audit_log_has_changes_but_no_routine_checks() {
        let mut a = Node::with_database("a");
        a.configure("shared_preload_libraries = pgaudit\npgaudit.log = 'read, write, role'");
        a.lead_alone();
        a.sql("CREATE DATABASE side");
        a.sql("ALTER DATABASE side SET pgaudit.log = 'none'");
        until(&mut [&mut a], passes_checks);
        let before = a.side_file("server.log");
        assert!(before.contains(",ROLE,CREATE ROLE,"));
        pass_two_rounds(&mut a);
        let log = a.side_file("server.log");
        // Each round of upkeep leaves the one record that turns the others off.
        let is_routine = |line: &&str| line.contains("AUDIT:") && !line.contains("set_config");
        assert_eq!(log[before.len()..].lines().find(is_routine), None);
    }
}

mod slow {
    use super::*;

    #[test]
    fn lock_that_prevents_all_logins_is_reported_after_busy_timeout() {
        let mut a = Node::with_database("a");
        a.set_options(&[("busy_timeout", "2s")]);
        a.lead_alone();
        until(&mut [&mut a], passes_checks);
        let lock = a.begin("BEGIN; LOCK pg_authid; SELECT pg_sleep(300)");
        until(&mut [&mut a], |a| a.report.audit.findings.iter().any(|it| it.text.contains("nobody can log in")));
        a.part.kill(LIMIT).unwrap();
        assert!(fails(lock));
    }

    #[test]
    fn primary_with_a_locked_shared_catalog_fails_only_after_busy_timeout() {
        let mut a = Node::with_database("a");
        a.set_options(&[("busy_timeout", "15s")]);
        a.lead_alone();
        until(&mut [&mut a], passes_checks);
        let began = SystemTime::now();
        // The change of the role makes the session read the catalog again. No step may do that before the lock is taken.
        let lock = a.begin(
            "BEGIN; ALTER ROLE hastmon_replication LOGIN; COMMIT; BEGIN; LOCK pg_authid;
        COPY (SELECT) TO PROGRAM 'cat >locked'; SELECT pg_sleep(300)",
        );
        a.shell("for n in $(seq 600); do [ -e \"$PGDATA/locked\" ] && exit; sleep 0.1; done; false");
        until(&mut [&mut a], |a| {
            a.report.detail.as_ref().is_some_and(|detail| detail.text.contains("catalog is locked"))
        });
        assert_eq!(a.report.state, CopyState::Writable);
        until(&mut [&mut a], |a| a.report.state == CopyState::Failed);
        assert!(began.elapsed().unwrap() >= Duration::from_secs(15));
        a.part.kill(LIMIT).unwrap();
        assert!(fails(lock));
    }
}
