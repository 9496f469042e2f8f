//! Tests of a primary that stops without a lease, so that only the absence of complaints delays a takeover.

use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

#[test]
fn no_node_takes_over_while_the_worker_of_a_killed_daemon_stops() {
    let plan = Plan::new(&["a", "b", "w"]).legacy().set("lease", "1h").set("complaint_count", "2");
    let lab = plan.in_resource("stop_timeout 10").loopback();
    // This is longer than b tolerates silence and complaints.
    lab.before_hook("a", "stop", "sleep 5");
    lab.run_standard();
    lab.kill("a");
    wait_for("it is started a second time", || lab.events().iter().filter(|event| event.what == "up").count() == 2);
    let calls: Vec<String> = lab.events().iter().map(|event| event.what.clone()).collect();
    let changes: Vec<&String> = calls.iter().filter(|call| ["up", "down"].contains(&call.as_str())).collect();
    assert_eq!(changes, ["up", "down", "up"]);
    lab.assert_no_overlap();
}
