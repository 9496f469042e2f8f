//! PostgreSQL on two hosts without a witness or fencing.

use super::assert_safe;
use hastmon_harness::database::Database;
use hastmon_harness::time::wait_for;

#[test]
#[ignore = "starts PostgreSQL five times"]
fn two_hosts_outlast_the_standby_and_take_over_by_one_command() {
    let Some(db) = Database::start(&["a", "b"], "primary_needs_peer off", "only_copy_needs_quorum off") else { return };
    assert_eq!(db.settle(), "a");
    let postmaster = db.pid("a", "disk/data/postmaster.pid");
    db.power_off("b");
    db.await_write(|server| server == "a");
    db.power_on("b");
    assert_eq!((db.settle(), db.pid("a", "disk/data/postmaster.pid")), ("a", postmaster));

    db.power_off("a");
    let advises = |text: String| text.contains("b was in sync") && text.contains("hastmonctl role --force primary db");
    wait_for("cluster names the command", || advises(db.ctl("b", &["cluster"]).stdout));
    wait_for("the alert names the command", || advises(db.ctl("b", &["history"]).stdout));
    assert_eq!(db.ctl("b", &["role", "--force", "--yes", "primary", "db"]).code, 0);
    db.await_write(|server| server == "b");
    wait_for("b has a regular lease", || db.ctl("b", &["status", "db"]).stdout.contains("held here"));
    db.power_off("b");
    db.power_on("b");
    db.await_write(|server| server == "b");
    db.power_on("a");
    assert_eq!(db.settle(), "b");
    assert_safe(&db, 0);
}
