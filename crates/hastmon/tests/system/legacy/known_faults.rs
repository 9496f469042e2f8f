//! Known faults of hastmon 0.3 in a takeover by complaints. `lease::failover` and `lease::faults` test the same faults
//! with the lease.

use hastmon_harness::peer::Wire;
use hastmon_harness::plan::Plan;

#[test]
fn fault_5_resource_of_a_killed_daemon_stops_before_takeover() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.run_standard();
    lab.kill("a");
    lab.wait_stopped("a");
    lab.wait_runs("b");
    lab.assert_no_overlap();
}

#[test]
fn fault_11_frozen_primary_is_detected() {
    let lab = Plan::new(&["a", "b", "w"]).legacy().loopback();
    lab.run_standard();
    lab.freeze("a");
    // The frozen node's kernel still accepts connections, so only a timeout can detect the fault.
    assert!(Wire::connect(lab.ip("w"), lab.listen_address("a")).is_ok());
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("b"), 1);
}
