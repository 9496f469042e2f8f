//! An operator's recovery steps, which must not erase the better copy. Each test ends with the command that hastmon names.

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::time::{wait_for, wait_some};

const ONLY_COPY: &str = "only_copy_needs_quorum off";
const FORCE: [&str; 5] = ["role", "--force", "--yes", "primary", "db"];

#[track_caller]
fn await_text(db: &Cluster, node: &str, command: &[&str], text: &str) {
    let words = || db.ctl(node, command).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    wait_for(&format!("{command:?} on {node} says: {text}"), || words().contains(text));
}

fn query(db: &Cluster, node: &str, sql: &str) -> String {
    wait_some(sql, || db.session(node).ok()?.query(sql).ok()).concat()
}

/// Commits a table that marks one side's history.
fn mark(db: &Cluster, node: &str, table: &str) {
    db.await_write(|server| server == node);
    query(db, node, &format!("CREATE TABLE IF NOT EXISTS {table} ()"));
}

fn has_mark(db: &Cluster, node: &str, table: &str) -> bool {
    query(db, node, &format!("SELECT count(*) FROM pg_class WHERE relname = '{table}'")) == "1"
}

/// Waits until `cluster` names both choices for the copy on b.
fn await_dispute(db: &Cluster) {
    for text in [
        "it has acknowledged writes that the primary a lacks. Since they diverged, clients wrote",
        "UTC) on b, and",
        "UTC) on a - db: ",
        "run on b: hastmonctl takeover db",
        "run on b: hastmonctl replica rebuild db",
    ] {
        await_text(db, "w", &["cluster"], text);
    }
}

#[test]
fn forcing_that_is_taken_back_erases_neither_side() {
    let Some(db) = postgresql::start(&TWO_COPIES, "", ONLY_COPY) else { return };
    db.site.hosts.isolate("b");
    await_text(&db, "a", &["status", "db"], "NOT in sync");
    await_text(&db, "b", &["explain", "db"], "run on b: hastmonctl takeover db");
    await_text(&db, "b", &["status", "db"], "lease: none");
    assert_eq!(db.ctl("b", &FORCE).code, 0);
    mark(&db, "b", "forced");
    assert_eq!(db.ctl("b", &["role", "secondary", "db"]).code, 0);
    await_text(&db, "b", &["status", "db"], "b: standby");
    mark(&db, "a", "later");
    // Until the old connections have ended, they could still deliver a heartbeat from the time of the forcing.
    wait_for("b has given its connections up", || db.host("b").console().contains("no answer within"));
    db.site.hosts.heal();
    await_dispute(&db);
    assert!(has_mark(&db, "a", "later") && has_mark(&db, "b", "forced"));

    assert_eq!(db.ctl("b", &["replica", "--yes", "rebuild", "db"]).code, 0);
    assert_eq!(db.settle(), "a");
    assert!(db.lost_rows(0).iter().all(|ack| ack.server() == "b"));
}

#[test]
fn restored_hosts_do_not_rewind_the_survivor() {
    let Some(db) = postgresql::start(&TWO_COPIES, "", ONLY_COPY) else { return };
    TWO_COPIES.into_iter().for_each(|node| db.switch_off(node));
    ["a", "w"].into_iter().for_each(|node| db.host(node).save_image());
    ["a", "w"].into_iter().for_each(|node| db.switch_on(node));
    db.await_write(|server| server == "a");
    db.switch_on("b");
    assert_eq!(db.settle(), "a");
    mark(&db, "a", "today");
    let end: u64 = query(&db, "a", "SELECT pg_current_wal_lsn() - '0/0'").parse().unwrap();
    wait_for("b has recorded that the mark was acknowledged", || {
        let record = db.host("b").read("/var/lib/hastmon/vote.db");
        let line = record.lines().find(|line| line.starts_with("acknowledged "));
        line.is_some_and(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap() >= end)
    });
    TWO_COPIES.into_iter().for_each(|node| db.switch_off(node));
    for node in ["a", "w"] {
        db.host(node).restore_image();
        db.switch_on(node);
    }
    mark(&db, "a", "restored");
    // The restored hosts have used the epoch and the timeline of b again. A restart takes them beyond both.
    db.switch_off("a");
    db.switch_on("a");
    db.await_write(|server| server == "a");
    db.switch_on("b");
    await_dispute(&db);
    assert!(has_mark(&db, "b", "today") && !has_mark(&db, "a", "today"));

    let before = db.clients.rows.count();
    let forced = db.ctl("b", &FORCE);
    assert!(forced.code == 0 && forced.stderr.contains("a is stopped first"), "{forced:?}");
    await_text(&db, "w", &["cluster"], "run on a: hastmonctl replica rebuild db");
    assert!(has_mark(&db, "a", "restored"));
    assert_eq!(db.ctl("a", &["replica", "--yes", "rebuild", "db"]).code, 0);
    assert_eq!(db.settle(), "b");
    assert!(has_mark(&db, "a", "today") && !has_mark(&db, "a", "restored"));
    // Both sides have used the same timelines, so only the times show whether a stopped before b started.
    let acks = db.clients.rows.after(before).all();
    let first = acks.iter().find(|ack| ack.server() == "b").unwrap();
    assert!(acks.iter().all(|ack| ack.server() == "b" || ack.sent < first.acked));
}
