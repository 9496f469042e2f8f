//! Runs the commands of docs/patroni.md against a real Patroni cluster, under writing clients. The hosts have no systemd,
//! so the test does what the `systemctl` lines would do.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::cluster::machine::PROGRAMS;
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES, patroni};
use hastmon_harness::cluster::{CONFIG, Cluster, DATA};
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_for};
use hastmon_harness::waiting::now;

const GUIDE: &str = include_str!("../../../../docs/patroni.md");

fn stop_patroni(db: &Cluster, node: &str) {
    let is_patroni = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "patroni\n");
    let pid = db.host(node).processes().into_iter().find(is_patroni).unwrap();
    process::signal(pid, Signal::TERM);
    wait_for("Patroni has exited", || !process::alive(pid));
}

fn shell(db: &Cluster, node: &str, line: &str) -> String {
    let setup = format!("hastmonctl() {{ {PROGRAMS}/hastmonctl -c {CONFIG} \"$@\"; }}; export PGHOST=/run/postgresql");
    let output = patroni::shell(db, node, &format!("{setup}; {line}"));
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stdout
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs Patroni 4 and etcd"]
    fn guide_moves_a_patroni_cluster_without_a_clone() {
        let Some(db) = postgresql::create(&TWO_COPIES, "", "").map(patroni::start) else { return };
        assert!(shell(&db, "a", "patroni --version").starts_with("patroni 4."));
        let began = now();
        let steps =
            GUIDE.lines().filter_map(|line| line.split_once("# ")).filter(|(node, _)| TWO_COPIES.contains(node));
        for (node, line) in steps {
            // An operator needs time to type.
            pause(Duration::from_secs(3));
            match line {
                "systemctl disable --now patroni" => stop_patroni(&db, node),
                "systemctl enable --now hastmon" => db.host(node).start_service(),
                "hastmonctl status db" => assert_eq!(db.settle(), "a"),
                _ => print!("{}", shell(&db, node, line)),
            }
        }
        println!("{:.1?} without writes", db.clients.rows.longest_gap(began));
        assert!(!db.host("b").path(&format!("{DATA}.hastmon/rebuild.log")).exists(), "the standby was rebuilt");
        let slots = |node| {
            db.session(node)
                .unwrap()
                .query("SELECT 1 FROM pg_replication_slots WHERE slot_name !~ '^hastmon_'")
                .unwrap()
        };
        wait_for("Patroni's slots are gone", || db.data_nodes().all(|node| slots(node).is_empty()));
        db.switch_off("a");
        db.await_write(|server| server == "b");
        db.assert_safe(0);
    }
}
