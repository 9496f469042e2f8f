//! Runs the commands of docs/patroni.md against a real Patroni cluster, under writing clients. The hosts have no systemd,
//! so the test does what the `systemctl` lines would do.

use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::{TWO_COPIES, assert_safe};
use hastmon_harness::command::run;
use hastmon_harness::database::{Database, address};
use hastmon_harness::time::{now_ns, pause, wait_for};

const GUIDE: &str = include_str!("../../../../docs/patroni.md");

fn stop_patroni(db: &Database, node: &str) {
    let is_patroni = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "patroni\n");
    let pid = db.hosts.pids(node).into_iter().find(is_patroni).unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::TERM).unwrap();
    wait_for("Patroni has exited", || !is_patroni(&pid));
}

fn shell(db: &Database, node: &str, line: &str) -> String {
    let script = format!("hastmonctl() {{ ../hastmonctl -c ../hastmon.conf -n {node} \"$@\"; }}; {line}");
    let mut command = db.hosts.command(node, "sh");
    command.args(["-c", &script]).current_dir(db.path(node, "")).env("PATRONICTL_CONFIG_FILE", "patroni.yml");
    let output = run(command.env("PGHOST", address(node).to_string()));
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stdout
}

#[test]
#[ignore = "needs Patroni 4 and etcd"]
fn guide_moves_a_patroni_cluster_without_a_clone() {
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(hastmon_harness::patroni::start) else { return };
    assert!(shell(&db, "a", "patroni --version").starts_with("patroni 4."));
    let began = now_ns();
    let steps = GUIDE.lines().filter_map(|line| line.split_once("# ")).filter(|(node, _)| TWO_COPIES.contains(node));
    for (node, line) in steps {
        // An operator needs time to type.
        pause(Duration::from_secs(3));
        match line {
            "systemctl disable --now patroni" => stop_patroni(&db, node),
            "systemctl enable --now hastmon" => db.start_daemon(node),
            "hastmonctl status db" => assert_eq!(db.settle(), "a"),
            _ => print!("{}", shell(&db, node, line)),
        }
    }
    println!("{:.1} s without writes", db.clients.longest_gap(began));
    assert!(!db.path("b", "disk/data.hastmon/rebuild.log").exists(), "the standby was rebuilt");
    let slots = |node| {
        db.session(node).unwrap().query("SELECT 1 FROM pg_replication_slots WHERE slot_name !~ '^hastmon_'").unwrap()
    };
    wait_for("Patroni's slots are gone", || db.data_nodes().all(|node| slots(node).is_empty()));
    db.power_off("a");
    db.await_write(|server| server == "b");
    assert_safe(&db, 0);
}
