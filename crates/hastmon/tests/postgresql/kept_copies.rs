//! After a takeover, the old primary keeps what only it has, until `replica rebuild`.

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::postgresql;
use hastmon_harness::time::{wait_for, wait_some};

const CONTRACT: &str = "/var/lib/images/contract";

/// Two hosts with a database and a directory. No client writes by itself.
fn start_pair() -> Option<Cluster> {
    let lines = "only_copy_needs_quorum off\ndirectory /var/lib/images\nlease 5";
    let db = postgresql::create(&["a", "b"], "primary_needs_peer off", lines)?;
    db.shell("a", &format!("mkdir /var/lib/images; echo draft >{CONTRACT}"));
    db.shell("b", "mkdir /var/lib/images");
    db.start_daemons();
    db.await_status("a", "b is ready");
    Some(db)
}

fn query(db: &Cluster, node: &str, sql: &str) -> String {
    wait_some(sql, || db.session(node).ok()?.query(sql).ok()).concat()
}

fn has_table(db: &Cluster, node: &str, table: &str) -> bool {
    query(db, node, &format!("SELECT count(*) FROM pg_class WHERE relname = '{table}'")) == "1"
}

#[track_caller]
fn await_advice(db: &Cluster, node: &str) {
    let advice = format!("run on {node}: hastmonctl replica rebuild db");
    wait_for(&advice, || {
        db.ctl(node, &["cluster"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ").contains(&advice)
    });
}

#[track_caller]
fn take_over(db: &Cluster, node: &str) {
    wait_for("the takeover is advised", || db.ctl(node, &["cluster"]).stdout.contains("hastmonctl takeover db"));
    let output = db.ctl(node, &["takeover", "--yes", "db"]);
    assert_eq!(output.code, 0, "{output:?}");
}

/// Host a works without b, and fails. Then b takes over and changes the contract, and a returns.
fn return_after_takeover(db: &Cluster, work_alone: impl FnOnce()) {
    db.switch_off("b");
    db.await_status("a", "NOT in sync");
    work_alone();
    db.host("a").sync();
    db.switch_off("a");
    db.switch_on("b");
    take_over(db, "b");
    db.shell("b", &format!("echo rejected >{CONTRACT}"));
    db.switch_on("a");
    await_advice(db, "a");
}

#[test]
fn kept_database_outlasts_a_reboot_and_is_chosen_with_its_files() {
    let Some(db) = start_pair() else { return };
    return_after_takeover(&db, || drop(query(&db, "a", "CREATE TABLE IF NOT EXISTS invoice ()")));
    query(&db, "b", "CREATE TABLE IF NOT EXISTS refusal ()");
    db.switch_off("a");
    db.switch_on("a");
    await_advice(&db, "a");
    assert!(has_table(&db, "a", "invoice") && !has_table(&db, "b", "invoice"));

    take_over(&db, "a");
    await_advice(&db, "b");
    assert_eq!([db.host("a").read(CONTRACT), db.host("b").read(CONTRACT)], ["draft\n", "rejected\n"]);
    assert!(has_table(&db, "b", "refusal"));

    assert_eq!(db.ctl("b", &["replica", "rebuild", "--yes", "db"]).code, 0);
    db.await_status("a", "b is ready");
    assert!(has_table(&db, "b", "invoice") && db.host("b").read(CONTRACT) == "draft\n");
}

mod slow {
    use super::*;

    #[test]
    fn database_and_files_rejoin_by_themselves_if_no_client_wrote() {
        let Some(db) = start_pair() else { return };
        db.switch_off("b");
        db.await_status("a", "NOT in sync");
        query(&db, "a", "CHECKPOINT");
        db.host("a").sync();
        db.switch_off("a");
        db.switch_on("b");
        take_over(&db, "b");
        query(&db, "b", "CREATE TABLE IF NOT EXISTS refusal ()");
        db.switch_on("a");
        db.await_status("b", "a is ready");
        assert!(has_table(&db, "a", "refusal"));
    }

    #[test]
    fn database_waits_with_files_that_only_its_host_has() {
        let Some(db) = start_pair() else { return };
        return_after_takeover(&db, || {
            query(&db, "a", "CHECKPOINT");
            db.shell("a", &format!("echo signed >{CONTRACT}"));
        });
        query(&db, "b", "CREATE TABLE IF NOT EXISTS refusal ()");
        db.switch_off("a");
        db.switch_on("a");
        await_advice(&db, "a");
        wait_for("the dispute says what has changed", || {
            let text = db.ctl("b", &["cluster"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            text.contains("clients wrote nothing on a, and 1 transaction (at ")
                && text.contains("on b. Files have changed on both a and b")
        });
        assert!(!has_table(&db, "a", "refusal") && db.host("a").read(CONTRACT) == "signed\n");

        assert_eq!(db.ctl("a", &["replica", "rebuild", "--yes", "db"]).code, 0);
        db.await_status("b", "a is ready");
        assert!(has_table(&db, "a", "refusal") && db.host("a").read(CONTRACT) == "rejected\n");
    }
}
