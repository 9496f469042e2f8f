//! Tests the `postgresql` part against real servers. `HASTMON_TEST_PG_BIN` selects the directory of their programs.

#![cfg(test)]
#![cfg(target_os = "linux")]

mod archive;
mod disputes;
mod hazards;
mod idle;
mod node;
mod production;
mod recovery;
mod sessions;
mod slots;
mod takeover;
mod tls;

use std::process::Child;

use hastmon_part::{Part as _, PartState};
use hastmon_replica::{CopyState, Goal, Origin, Rebuild, Refusal, Relation};
use node::{LIMIT, Node, finish, until};

const ROWS: &str = "SELECT string_agg(n::text, ',' ORDER BY n) FROM t";

/// A primary that does not wait for its standby, and a table with the row 1.
fn pair() -> (Node, Node) {
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    a.lead_alone();
    a.sql("CREATE TABLE t AS SELECT 1 n");
    b.follow(&mut a, Rebuild::IfNeeded);
    (a, b)
}

/// Begins a statement, and returns when its session meets the condition.
fn begin_until(node: &mut Node, sql: &str, condition: &str) -> Child {
    let client = node.begin(sql);
    let count = format!("SELECT count(*) FROM pg_stat_activity WHERE query = $q${sql}$q$ AND {condition}");
    until(&mut [node], |node| node.sql(&count) == "1");
    client
}

fn blocked_insert(node: &mut Node, row: u32) -> Child {
    begin_until(node, &format!("INSERT INTO t VALUES ({row})"), "wait_event = 'SyncRep'")
}

fn fails(client: Child) -> bool {
    !client.wait_with_output().unwrap().status.success()
}

/// The detail and all warnings.
fn detail(node: &Node) -> String {
    let warnings = node.report.warnings.iter().map(|warning| warning.explanation().to_string());
    node.report.detail.iter().map(ToString::to_string).chain(warnings).collect::<Vec<_>>().join("; ")
}

/// The directory of the kept data with this description.
fn kept(node: &mut Node, what: &str) -> String {
    let find = |node: &Node| node.report.kept.iter().find(|kept| kept.what == what).map(|kept| kept.path.clone());
    until(&mut [node], |node| find(node).is_some());
    find(node).unwrap() + "/data"
}

fn relation(own: &Node, other: &Node) -> Relation {
    let end = |node: &Node| node.report.position.unwrap().offset;
    own.report.ancestry.compare(end(own), &other.report.ancestry, end(other))
}

#[test]
fn commits_wait_for_all_members_despite_alter_system() {
    let ((mut a, mut b), mut c) = (pair(), Node::empty("c"));
    c.follow(&mut a, Rebuild::IfNeeded);
    assert_ne!(a.report.copy, b.report.copy);
    a.wait_for(&[b.member()]);
    a.wait_for(&[b.member(), c.member()]);
    a.sql("INSERT INTO t VALUES (2)");
    until(&mut [&mut a], |a| a.report.leader.as_ref().is_some_and(|it| it.followers.len() == 2 && it.floor.is_some()));
    c.reach(Goal::Stop, CopyState::Down);
    a.sql("ALTER SYSTEM SET synchronous_standby_names = ''");
    a.sql("SELECT pg_reload_conf()");
    a.restart_helper();
    a.wait_for(&[b.member(), c.member()]);
    let client = blocked_insert(&mut a, 3);
    a.wait_for(&[b.member()]);
    finish(client);

    // After a clean stop, both others follow the new primary as they are.
    a.part.stop(LIMIT).unwrap();
    a.reach(Goal::Observe, CopyState::Down);
    until(&mut [&mut b], |b| b.report.position.unwrap() >= a.report.position.unwrap());
    b.promote();
    let client = blocked_insert(&mut b, 4);
    b.wait_for(&[a.member(), c.member()]);
    a.follow(&mut b, Rebuild::Forbidden);
    c.follow(&mut b, Rebuild::Forbidden);
    finish(client);
    assert_eq!(c.sql(ROWS), "1,2,3,4");
}

#[test]
fn neither_paused_replay_nor_a_busy_checkpointer_holds_up_commits_after_a_failover() {
    let (mut a, mut b) = pair();
    a.wait_for(&[b.member()]);
    b.sql("SELECT pg_wal_replay_pause()");
    until(&mut [&mut b], |b| b.report.state == CopyState::Preparing);
    a.sql("INSERT INTO t VALUES (2); CREATE TABLE more AS SELECT generate_series(1, 80000)");
    until(&mut [&mut b], |b| b.report.backlog.is_some());
    a.part.stop(LIMIT).unwrap();
    b.promote();
    let client = blocked_insert(&mut b, 3);
    // The checkpoint after a promotion is spread over many seconds, and the checkpointer holds no lock in its pauses.
    let busy = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'CheckpointWriteDelay'";
    let mut checkpointer = String::new();
    until(&mut [&mut b], |b| {
        checkpointer = b.sql(busy);
        !checkpointer.is_empty()
    });
    b.shell(&format!("kill -STOP {checkpointer}"));
    b.wait_for(&[]);
    finish(client);
    b.sql("INSERT INTO t VALUES (4)");
    assert_eq!([b.sql(ROWS), b.sql("SHOW synchronous_standby_names")], ["1,2,3,4", "hastmon_writes_alone"]);
    b.shell(&format!("kill -CONT {checkpointer}"));
    b.wait_for(&[a.member()]);
    let client = blocked_insert(&mut b, 5);
    b.wait_for(&[]);
    finish(client);
}

#[test]
fn crashed_primary_is_rewound_only_when_allowed_and_keeps_its_configuration() {
    let (mut a, mut b) = pair();
    a.configure("work_mem = 77MB");
    b.reach(Goal::Stop, CopyState::Down);
    a.shell("cd \"$PGDATA\"; mkdir log; echo mine >log/today");
    a.sql("INSERT INTO t VALUES (2); COMMENT ON TABLE t IS 'only on a'");
    let busy = begin_until(&mut a, "DO $$ BEGIN FOR i IN 1..2000000000 LOOP END LOOP; END $$", "state = 'active'");
    a.signal_postmaster("KILL");
    a.reach(Goal::Observe, CopyState::Down);
    assert!(matches!(a.part.status(), PartState::Unclear(_)));
    a.part.kill(LIMIT).unwrap();
    assert!(fails(busy));
    b.lead_alone();
    b.sql("INSERT INTO t VALUES (3)");
    let old = a.report.copy;
    a.follow_until(&mut b, Rebuild::Forbidden, |a| a.report.state == CopyState::Diverged);
    a.part.kill(LIMIT).unwrap();
    assert_eq!((a.report.copy, a.sql(ROWS).as_str(), a.part.status()), (old, "1,2", PartState::Stopped));
    a.follow(&mut b, Rebuild::IfNeeded);
    assert_eq!([a.sql(ROWS), a.sql("SHOW work_mem")], ["1,3", "77MB"]);
    assert!(a.side_file("rebuild.log").contains("pg_rewind: Done"));
    assert!(a.report.copy != old && a.report.copy != b.report.copy);
    let wal = kept(&mut a, "diverged WAL");
    a.shell(&format!("grep -rq 'only on a' \"{wal}\"; grep -q mine \"$PGDATA/log/today\""));
}

#[test]
fn standby_promoted_by_hand_is_replaced_only_on_an_order_and_its_data_still_starts() {
    let (mut a, mut b) = pair();
    assert_eq!(b.report.ancestry.origin, Origin::Cluster);
    b.restart_helper();
    let space = b.shell("pg_ctl -s promote; mkdir space; echo $PWD/space");
    b.sql("SET synchronous_commit = local; ALTER ROLE CURRENT_USER SET synchronous_commit = local");
    b.sql(&format!("CREATE TABLESPACE s LOCATION '{space}'"));
    b.sql("INSERT INTO t VALUES (2); ALTER TABLE t SET TABLESPACE s");
    b.part.stop(LIMIT).unwrap();
    a.sql("INSERT INTO t VALUES (3)");
    b.follow_until(&mut a, Rebuild::IfNeeded, |b| matches!(b.report.refused, Some(Refusal::OwnWrites(Some(_)))));
    assert!(matches!(relation(&b, &a), Relation::Diverged(_)) && detail(&b).contains("replica rebuild db"));
    assert_eq!((b.report.state, b.sql(ROWS).as_str()), (CopyState::Diverged, "1,2"));
    b.follow(&mut a, Rebuild::Replace(b.member().copy));
    assert_eq!(b.sql(ROWS), "1,3");
    let old = kept(&mut b, "old data");
    let query = format!("rm \"{old}/standby.signal\"; echo \"{ROWS}\" | postgres --single -D \"{old}\" postgres");
    assert!(b.shell(&query).contains("\"1,2\""));
}

#[test]
fn file_copies_that_both_ran_as_primary_have_diverged() {
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    b.shell(&format!("cp -a \"{}\" \"$PGDATA\"", a.data.display()));
    for (node, rows) in [(&mut a, 500), (&mut b, 2)] {
        node.shell(&format!(
            "echo 'CREATE TABLE t AS SELECT generate_series(1, {rows}) n' | postgres --single postgres"
        ));
        node.reach(Goal::Standby, CopyState::Standby);
    }
    assert!(matches!(relation(&b, &a), Relation::Diverged(_)));
    a.lead_alone();
    b.follow_until(&mut a, Rebuild::IfNeeded, |b| b.report.refused.is_some());
    assert_eq!(b.sql(ROWS), "1,2");
}

#[test]
fn cold_copy_follows_its_source_and_a_foreign_history_file_is_ignored() {
    let (mut a, mut b) = (Node::with_database("a"), Node::empty("b"));
    b.shell(&format!("cp -a \"{}\" \"$PGDATA\"", a.data.display()));
    a.configure("wal_keep_size = 8MB");
    a.shell("echo 'CREATE TABLE t AS SELECT 1 n' | postgres --single postgres");
    for node in [&mut a, &mut b] {
        node.shell("echo '1 0/100000 restore test' >\"$PGDATA/pg_wal/00000002.history\"");
        node.reach(Goal::Standby, CopyState::Standby);
    }
    assert_eq!(relation(&b, &a), Relation::Behind);
    a.lead_alone();
    b.follow(&mut a, Rebuild::Forbidden);
    assert_eq!(b.sql(ROWS), "1");
}

#[test]
fn copy_promoted_to_the_same_timeline_at_the_same_position_is_cloned() {
    let (mut a, mut b) = pair();
    a.part.stop(LIMIT).unwrap();
    b.reach(Goal::Stop, CopyState::Down);
    a.lead_alone();
    a.sql("INSERT INTO t VALUES (2)");
    // The postmaster stays unreaped.
    a.restart_helper();
    a.part.kill(LIMIT).unwrap();
    b.lead_alone();
    b.sql("INSERT INTO t VALUES (3); CREATE TABLE more AS SELECT generate_series(1, 5000)");
    let fork = "cut -f 1,2 \"$PGDATA/pg_wal/00000003.history\"";
    assert_eq!(a.shell(fork), b.shell(fork));
    a.reach(Goal::Standby, CopyState::Standby);
    assert!(matches!(relation(&a, &b), Relation::Diverged(_)));
    a.follow(&mut b, Rebuild::IfNeeded);
    assert_eq!(a.sql(ROWS), "1,3");
}

#[test]
fn diverged_copy_that_cannot_start_is_rewound_across_a_restart_of_the_helper() {
    let (mut a, mut b) = pair();
    b.reach(Goal::Stop, CopyState::Down);
    a.sql("INSERT INTO t VALUES (2); CHECKPOINT");
    a.part.kill(LIMIT).unwrap();
    b.lead_alone();
    b.sql("INSERT INTO t VALUES (3)");
    // The server refuses to start once it has WAL of a timeline that forks before its checkpoint.
    a.shell(&format!("cp \"{}\"/pg_wal/00000003* \"$PGDATA/pg_wal\"", b.data.display()));
    a.reach(Goal::Standby, CopyState::Failed);
    a.follow_until(&mut b, Rebuild::IfNeeded, |a| a.report.copy.is_none());
    a.restart_helper();
    a.follow(&mut b, Rebuild::IfNeeded);
    assert_eq!(a.sql(ROWS), "1,3");
    assert!(a.side_file("rebuild.log").contains("pg_rewind: Done"), "{}", a.side_file("rebuild.log.1"));
}

#[test]
fn incomplete_record_at_the_fork_needs_no_rebuild() {
    let (mut a, mut b) = pair();
    b.reach(Goal::Stop, CopyState::Down);
    // The record fills several segments, and the last one is lost.
    let last = a.sql("SELECT pg_walfile_name(pg_logical_emit_message(true, 'long', repeat('x', 4000000)))");
    a.part.kill(LIMIT).unwrap();
    std::fs::remove_file(a.data.join("pg_wal").join(last)).unwrap();
    b.shell(&format!("cp \"{}\"/pg_wal/0* \"$PGDATA/pg_wal\"", a.data.display()));
    b.lead_alone();
    b.sql("INSERT INTO t VALUES (2)");
    a.follow(&mut b, Rebuild::Forbidden);
    assert_eq!(a.sql(ROWS), "1,2");
}

#[test]
fn stop_while_the_first_segment_of_a_timeline_arrives_needs_no_rebuild() {
    let (mut a, mut b) = pair();
    a.sql("SELECT pg_switch_wal(); SELECT pg_logical_emit_message(true, 'long', repeat('x', 400000))");
    a.part.stop(LIMIT).unwrap();
    a.reach(Goal::Observe, CopyState::Down);
    until(&mut [&mut b], |b| b.report.position.unwrap() >= a.report.position.unwrap());
    b.lead_alone();
    let first = b.sql("SELECT pg_walfile_name(pg_current_wal_lsn())");
    b.sql("INSERT INTO t VALUES (2)");
    a.reach(Goal::Standby, CopyState::Standby);
    a.reach(Goal::Stop, CopyState::Down);
    // These are the files of a standby that has received only one message from its new primary.
    a.shell(&format!(
        "cd \"$PGDATA/pg_wal\"; from=\"{}/pg_wal\"; cp \"$from\"/*.history .
        head -c 128K \"$from/{first}\" >{first}; truncate -r \"$from/{first}\" {first}",
        b.data.display()
    ));
    a.restart_helper();
    a.follow(&mut b, Rebuild::Forbidden);
    assert_eq!(a.sql(ROWS), "1,2");
}

#[test]
fn lost_slot_and_interrupted_clone_lead_to_a_new_clone_with_the_same_wal_directory() {
    let (mut a, mut b) = pair();
    b.reach(Goal::Stop, CopyState::Down);
    b.shell("mv \"$PGDATA/pg_wal\" wal; ln -s \"$PWD/wal\" \"$PGDATA/pg_wal\"");
    a.configure("max_slot_wal_keep_size = 3MB\nwal_keep_size = 0");
    a.signal_postmaster("HUP");
    for row in 2..8 {
        a.sql(&format!("INSERT INTO t VALUES ({row}); SELECT pg_switch_wal(); CHECKPOINT"));
    }
    a.configure("max_slot_wal_keep_size = 100MB");
    a.restart_helper();
    b.follow_until(&mut a, Rebuild::Forbidden, |b| detail(b).contains("no longer has the WAL"));
    // The clone cannot finish without a checkpoint.
    let checkpointer = a.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
    a.shell(&format!("kill -STOP {checkpointer}"));
    b.follow_until(&mut a, Rebuild::IfNeeded, |b| detail(b).starts_with("cloning"));
    b.restart_helper();
    b.reach(Goal::Stop, CopyState::Empty);
    a.shell(&format!("kill -CONT {checkpointer}"));
    b.follow(&mut a, Rebuild::IfNeeded);
    assert_eq!(b.sql(ROWS), "1,2,3,4,5,6,7");
    assert!(b.data.join("pg_wal").is_symlink());
}

#[test]
fn other_database_and_unknown_files_are_not_replaced_unasked() {
    let (mut a, mut b, mut c) = (Node::with_database("a"), Node::with_database("b"), Node::empty("c"));
    a.lead_alone();
    b.reach(Goal::Standby, CopyState::Standby);
    b.follow_until(&mut a, Rebuild::IfNeeded, |b| b.report.state == CopyState::Failed);
    assert_eq!(b.report.refused, Some(Refusal::Unrelated));
    b.follow(&mut a, Rebuild::Replace(b.member().copy));
    kept(&mut b, "old data");
    c.reach(Goal::Standby, CopyState::Empty);
    c.shell("mkdir \"$PGDATA\"; touch \"$PGDATA/letter\"");
    c.follow_until(&mut a, Rebuild::IfNeeded, |c| c.report.state == CopyState::Failed);
    assert!(c.part.check().unwrap_err().contains("is not empty") && c.data.join("letter").exists());
}

#[test]
fn running_server_is_taken_over_and_never_starts_writable_again() {
    let mut a = Node::with_database("a");
    a.shell("pg_ctl -l log start");
    a.sql("CREATE ROLE hasty; ALTER ROLE hasty SET synchronous_commit = off");
    assert_eq!((a.part.check(), a.part.status()), (Ok(()), PartState::Stopped));
    assert!(a.part.warning().unwrap().contains("role hasty"));
    assert!(a.part.planned_changes().concat().contains("RESTART"));
    a.take_over();
    a.lead_alone();
    assert!(a.part.planned_changes().is_empty());
    a.signal_postmaster("STOP");
    until(&mut [&mut a], |a| a.report.state == CopyState::Failed);
    a.part.kill(LIMIT).unwrap();
    a.reach(Goal::Observe, CopyState::Down);
    until(&mut [&mut a], |a| a.shell("pg_ctl -s -l log start || echo failed").is_empty());
    assert_eq!(a.sql("SELECT pg_is_in_recovery()"), "t");
    a.part.stop(LIMIT).unwrap();
    a.lead_alone();

    let old = a.report.copy;
    a.part.stop(LIMIT).unwrap();
    a.shell("mv \"$PGDATA\" backup; cp -a backup \"$PGDATA\"");
    a.configure("work_mem = much");
    a.reach(Goal::Standby, CopyState::Failed);
    assert!(detail(&a).contains("contains errors") && a.report.copy != old);
}

#[test]
fn lower_limit_recovery_target_and_reader_do_not_spoil_a_promotion() {
    let (mut a, mut b) = pair();
    b.configure("recovery_target_name = 'old'\nrecovery_target_action = promote\nmax_standby_streaming_delay = -1");
    a.configure("max_connections = 120");
    a.part.stop(LIMIT).unwrap();
    a.lead_alone();
    b.follow(&mut a, Rebuild::Forbidden);
    assert_eq!(b.sql("SHOW max_connections"), "120");
    a.wait_for(&[b.member()]);
    let reader = begin_until(&mut b, "SELECT pg_sleep(300) FROM t", "wait_event = 'PgSleep'");
    a.sql("SELECT pg_create_restore_point('old'); LOCK t; INSERT INTO t VALUES (2)");
    a.part.kill(LIMIT).unwrap();
    b.lead_alone();
    assert!(fails(reader));
    assert_eq!(b.sql(ROWS), "1,2");
}

mod slow {
    use super::*;

    #[test]
    fn typing_error_that_disables_reloads_is_reported_and_bars_a_standby() {
        let (mut a, mut b) = pair();
        a.configure("work_mem = 4 4 # typo");
        b.configure("wrok_mem = 4MB # typo");
        until(&mut [&mut b, &mut a], |b| b.report.state == CopyState::Failed);
        assert!(detail(&b).contains("postgresql.conf:") && detail(&b).contains("unrecognized"), "{}", detail(&b));
        until(&mut [&mut a], |a| detail(a).contains("syntax error"));
        assert_eq!(a.report.state, CopyState::Writable);

        // A setting that waits for a restart is no such error.
        b.configure("shared_buffers = 8MB");
        b.shell("sed -i /typo$/d \"$PGDATA/postgresql.conf\"");
        b.follow(&mut a, Rebuild::Forbidden);
    }
}
