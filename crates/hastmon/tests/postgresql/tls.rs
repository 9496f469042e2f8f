//! The administrator's own TLS for replication, turned on under load.

use hastmon_harness::cluster::CONFIG;
use hastmon_harness::cluster::machine::{DATABASE_HOME, Machine};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_testing::certificate::issue;

mod slow {
    use super::*;

    #[test]
    fn own_tls_loses_no_row_and_survives_a_failover() {
        let Some(db) = postgresql::start(&TWO_COPIES, "remote_apply on", "") else { return };
        db.data_nodes().for_each(|node| _ = db.shell(node, &format!("{}; chown postgres tls.*", issue("tls", 90))));
        let settings = format!(
            "pg_setting ssl on\npg_setting ssl_cert_file {DATABASE_HOME}/tls.crt
             pg_setting ssl_key_file {DATABASE_HOME}/tls.key\npostgresql "
        );
        for (old, new) in [("postgresql /", format!("{settings}/")), (" bin=", " sslmode=require bin=".to_owned())] {
            db.host("a").save(CONFIG, &db.host("a").read(CONFIG).replace(old, &new));
            let output = db.ctl("a", &["apply", "--yes"]);
            assert_eq!(output.code, 0, "{output:?}");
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
