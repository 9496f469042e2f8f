//! Runs the recipe of docs/encryption.md under load. Only its paths are replaced.

use crate::{TWO_COPIES, assert_safe};
use hastmon_harness::database::Database;
use hastmon_harness::tls_recipe;

#[test]
#[ignore = "belongs to the long tier"]
fn tls_recipe_loses_no_row_and_survives_a_failover() {
    let Some(db) = Database::create(&TWO_COPIES, "remote_apply on", "") else { return };
    db.shell("", "for node in a b w; do cp -p hastmon.conf $node; done");
    let db = &db.boot();
    for (node, command) in tls_recipe::steps("PostgreSQL") {
        if let Some(arguments) = command.strip_prefix("hastmonctl ") {
            let output = db.ctl(node, &arguments.split(' ').collect::<Vec<_>>());
            assert_eq!(output.code, 0, "{output:?}");
        } else {
            // The server also resolves these paths from its data directory.
            let command = command.replace("/etc/postgresql", "..").replace("/etc/hastmon", "../..");
            db.shell(node, &format!("cd disk/data; {command}"));
        }
    }
    let old = db.settle();
    db.power_off(old);
    db.await_write(|server| server != old);
    db.power_on(old);
    let primary = db.settle();
    let ask = |node: &str, sql: &str| db.session(node).unwrap().query(sql).unwrap().concat();
    assert_eq!(ask(primary, "SELECT bool_and(ssl) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"), "t");
    assert!(ask(old, "SHOW primary_conninfo").contains("channel_binding=require"));
    assert_safe(db, 0);
}
