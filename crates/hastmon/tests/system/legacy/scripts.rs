//! Tests of misbehaving exec scripts under protocol 0.

use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

/// With the lease, the node would keep trying, because no other node could take over.
#[test]
fn primary_that_never_could_start_its_script_gives_up_even_without_a_standby() {
    let lab = Plan::new(&["a"]).legacy().set("heartbeat_interval", "200ms").set("attempts", "2").loopback();
    std::fs::remove_file(lab.script("a")).unwrap();
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_status("a", "secondary", "failed");
    let line = "[ERROR] [res] stop failed: the resource MAY STILL RUN on this node";
    wait_for("the failed stop is logged", || lab.log_text("a").contains(line));
}
