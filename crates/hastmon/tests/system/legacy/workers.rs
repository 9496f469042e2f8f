//! Tests of killed workers without a lease. `lease::failover` and `lease::killed` test the same faults with it.

use rustix::process::Signal;

use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, seconds, wait_for, wait_some};

#[test]
fn killed_worker_is_replaced_after_a_second_and_the_resource_keeps_running() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.run_standard();
    let service = lab.services("a");
    for (node, title) in [("a", "hastmon: res (primary)"), ("b", "hastmon: res (secondary)")] {
        let old = lab.worker(node, title).unwrap();
        let start = now_ns();
        process::signal(old, Signal::KILL);
        let new = wait_some("there is a new worker", || lab.worker(node, title).filter(|new| *new != old));
        let took = now_ns() - start;
        assert!(took >= 900_000_000, "{node}: after {:.2} s", seconds(took));
        wait_for("status knows the new one", || lab.res(node).worker == Some(new));
        lab.wait_status("a", "primary", "run");
        wait_for("connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
    }
    assert_eq!((lab.services("a"), lab.count("a", "start res"), lab.count("a", "stop res")), (service, 1, 0));
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn next_daemon_stops_the_resource_after_daemon_and_worker_were_killed() {
    let lab = Plan::new(&["a", "b"]).legacy().loopback();
    lab.run_standard();
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    // Suspend the daemon first, so that it cannot react to its worker's death.
    lab.signal("a", Signal::STOP);
    process::signal(worker, Signal::KILL);
    lab.kill("a");
    assert_eq!(lab.running("a"), 1);
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.running("a"), 0);
}
