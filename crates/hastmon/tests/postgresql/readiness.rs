//! The verdict on a standby whose server would let the application down.

use crate::TWO_COPIES;
use crate::database::{Database, address};
use crate::support::command::run;
use crate::support::time::wait_for;

#[test]
fn faults_of_a_standby_are_reported_until_they_are_repaired() {
    let Some(db) = Database::start(&TWO_COPIES, "", "") else { return };
    let primary = db.settle();
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    let alter = |node, changes: &[&str]| {
        let mut session = db.session(node).unwrap();
        changes.iter().for_each(|change| _ = session.query(&format!("ALTER SYSTEM {change}")).unwrap());
        session.query("SELECT pg_reload_conf()").unwrap();
    };
    let firewall = |verb| {
        let rule = format!("-w {verb} INPUT -s {} -p tcp --dport 5432 -j REJECT", address(primary));
        assert_eq!(run(db.hosts.command(standby, "iptables").args(rule.split(' '))).code, 0);
    };
    let admit = "echo 'host all app samenet trust' >>disk/data/pg_hba.conf";

    db.shell(primary, admit);
    alter(primary, &["SET search_path = public, shop", "SET lock_timeout = '1h'", "SET work_mem = '5MB'"]);
    alter(standby, &["SET recovery_min_apply_delay = '1s'"]);
    firewall("-I");
    let port = format!("cannot reach the server on {standby} at {}:5432", address(standby));
    for node in &db.nodes {
        for cause in [" in lock_timeout, pg_hba.conf, search_path: ", "replay is delayed by 1s", &port] {
            wait_for(cause, || db.ctl(node, &["status"]).stdout.contains(cause));
        }
        wait_for("the probe names the cause", || db.ctl(node, &["status", "--probe"]).stdout.contains(&port));
    }

    db.shell(standby, &format!("{admit}; echo 'hastmon.may_differ = lock_timeout' >>disk/data/postgresql.conf"));
    alter(standby, &["SET search_path = public, shop", "RESET recovery_min_apply_delay"]);
    firewall("-D");
    wait_for("the warnings end", || db.nodes.iter().all(|node| db.ctl(node, &["status", "--probe"]).code == 0));
}
