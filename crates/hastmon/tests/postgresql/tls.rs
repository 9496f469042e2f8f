//! Runs the recipe of docs/encryption.md under load. Only its paths are replaced.

use hastmon_harness::cluster::DATA;
use hastmon_harness::cluster::machine::{CONFIG_DIRECTORY, DATABASE_HOME, Machine, postgresql_bin};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::tls_recipe;

mod slow {
    use super::*;

    #[test]
    fn tls_recipe_loses_no_row_and_survives_a_failover() {
        let Some(db) = postgresql::start(&TWO_COPIES, "remote_apply on", "") else { return };
        let data = format!("{DATA} bin={}", postgresql_bin().display());
        for (node, command) in tls_recipe::steps("PostgreSQL") {
            if let Some(arguments) = command.strip_prefix("hastmonctl ") {
                let output = db.ctl(&node, &arguments.split(' ').collect::<Vec<_>>());
                assert_eq!(output.code, 0, "{output:?}");
            } else {
                let command = command.replace("/var/lib/postgresql/15/main", &data);
                db.host(&node).shell(
                    &command.replace("/etc/postgresql", DATABASE_HOME).replace("/etc/hastmon", CONFIG_DIRECTORY),
                );
            }
        }
        db.site.nodes().for_each(Machine::sync);
        let old = db.settle();
        db.switch_off(old);
        db.await_write(|server| server != old);
        db.switch_on(old);
        let primary = db.settle();
        let ask = |node: &str, sql: &str| db.session(node).unwrap().query(sql).unwrap().concat();
        assert_eq!(ask(primary, "SELECT bool_and(ssl) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"), "t");
        assert!(ask(old, "SHOW primary_conninfo").contains("channel_binding=require"));
        db.assert_safe(0);
    }
}
