//! Tests the upgrade from protocol 0 to the lease, node by node.

use super::{wait_field, wait_line};
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

#[test]
fn cluster_upgrades_to_the_lease_node_by_node_with_one_interruption() {
    // While one voter is missing, voters without a record wait for a lease plus a stop budget.
    let lab = Plan::new(&["a", "b", "w"]).legacy().set("lease", "3s").loopback();
    lab.run_standard();
    for (node, role) in [("w", "watchdog"), ("b", "secondary")] {
        assert_eq!(lab.stop(node), 0);
        lab.set_lease(node, true);
        lab.start(node);
        lab.role(node, role);
        wait_for(&format!("{node} is {role} and sees the primary"), || {
            let block = lab.res(node);
            block.role == role && (role != "watchdog" || block.state.as_deref() == Some("run"))
        });
    }
    lab.wait_status("b", "secondary", "stopped");
    // b and w form a quorum, but do not take over while they see the legacy primary.
    wait_field(&lab, "b", "standby", "would take over");
    hastmon_harness::time::assert_stays(std::time::Duration::from_secs(6), "it runs on a", || lab.running("a") == 1);
    assert_eq!(lab.stop("a"), 0);
    lab.wait_status("b", "primary", "run");
    wait_line(&lab, "b", &["holds the lease"]);
    lab.set_lease("a", true);
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    wait_field(&lab, "b", "lease", "3 of 3 votes");
    let changes: Vec<String> = lab
        .events()
        .iter()
        .filter(|event| matches!(event.what.as_str(), "up" | "down"))
        .map(|event| format!("{} {}", event.what, event.node))
        .collect();
    assert_eq!(changes, ["up a", "down a", "up b"]);
}
