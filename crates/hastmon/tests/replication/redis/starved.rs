//! A primary that is cut off and cannot start its `kill` hook must still let go of the resource.

use hastmon_harness::slow_starts::StalledStarts;

use super::*;

#[test]
fn worker_ends_address_process_and_redis_without_a_program_start() {
    lets_go(false);
}

fn lets_go(kills_worker: bool) {
    let lines = format!("lease 5\naddress {}/24\nprocess /bin/sleep 4711", address("cache"));
    let Some(cluster) = &redis::create(PAIR, "", &lines) else { return };
    start_all(cluster);
    let old = wait_in_sync(cluster);
    let has_address = |node| cluster.site.holders("cache").contains(&node);
    let machine = cluster.site.machine(old);
    let (_, program) = wait_some("the program runs", || machine.titled(|title| title == "/bin/sleep 4711").pop());
    let server = server(cluster, old);
    wait_for("the resource runs", || has_address(old) && order(cluster, old, &["status"]).contains("  state: run"));

    let stalled = StalledStarts::of_workers(machine.processes());
    if kills_worker {
        // The stalled process has the worker's lock and its channel to the daemon, so no new worker can begin.
        let worker = worker(cluster, old);
        let is_stalled = |child: &i32| process::title(*child) == process::title(worker);
        wait_for("the start of `status` is stalled", || process::children(worker).iter().any(is_stalled));
        process::signal(worker, Signal::KILL);
    }
    cluster.site.hosts.isolate(old);
    wait_for("the address is gone", || !has_address(old));
    wait_for("the program has ended", || !process::alive(program));
    wait_for("the server takes no writes", || !call(cluster, old, "INFO replication").contains("role:master"));
    assert!(process::alive(server), "its memory is kept");

    drop(stalled);
    cluster.site.hosts.heal();
    wait_for("the other node has the address", || has_address(other(cluster, old)));
    assert_eq!(wait_in_sync(cluster), other(cluster, old));
}

#[test]
fn daemon_does_so_if_a_stalled_start_outlives_the_worker() {
    lets_go(true);
}
