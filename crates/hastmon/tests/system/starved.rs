//! A primary that is cut off and cannot start its `kill` hook must still let go of the resource.

use std::fs;

use hastmon_harness::slow_starts::StalledStarts;
use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::process;
use hastmon_harness::redis::{self, call};
use hastmon_harness::time::{wait_for, wait_some};

const FLOATING: &str = "10.77.0.100";

#[test]
fn worker_ends_address_process_and_redis_without_a_program_start() {
    lets_go(false);
}

#[test]
fn daemon_does_so_if_a_stalled_start_outlives_the_worker() {
    lets_go(true);
}

fn lets_go(kills_worker: bool) {
    let lines = format!("lease 5\naddress {FLOATING}/24\nprocess /bin/sleep 4711");
    let Some(cluster) = &redis::cluster(&["a", "b", "w"], "", &lines) else { return };
    let lab = &cluster.lab;
    lab.start_all();
    let old = cluster.wait_in_sync();
    let has_address = |node| run(lab.hosts().command(node, "ip").arg("addr")).stdout.contains(FLOATING);
    let find = |name: &str| {
        let is_named =
            |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.contains(name));
        wait_some(name, || lab.hosts().pids(old).into_iter().find(is_named))
    };
    let (program, server) = (find("sleep"), find("-server"));
    wait_for("the resource runs", || has_address(old) && cluster.ctl(old, &["status"]).contains("  state: run"));

    let stalled = StalledStarts::of_workers(lab.hosts().pids(old));
    if kills_worker {
        // The stalled process has the worker's lock and its channel to the daemon, so no new worker can begin.
        let worker = lab.worker(old, &format!("hastmon: {} (primary)", cluster.name())).unwrap();
        let is_stalled = |child: &i32| process::title(*child) == process::title(worker);
        wait_for("the start of `status` is stalled", || process::children(worker).iter().any(is_stalled));
        process::signal(worker, Signal::KILL);
    }
    lab.hosts().isolate(old);
    wait_for("the address is gone", || !has_address(old));
    wait_for("the program has ended", || !process::alive(program));
    wait_for("the server takes no writes", || !call(cluster, old, "INFO replication").contains("role:master"));
    assert!(process::alive(server), "its memory is kept");

    drop(stalled);
    lab.hosts().heal();
    wait_for("the other node has the address", || has_address(cluster.other(old)));
    assert_eq!(cluster.wait_in_sync(), cluster.other(old));
}
