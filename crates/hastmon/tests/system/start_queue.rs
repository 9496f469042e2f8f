//! Tests of the start queue: a node starts a limited number of resources at a time, highest weight first.

use std::fs;

use rustix::process::Signal;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

const RESOURCE_COUNT: usize = 12;
const START_SLOTS: usize = 2;

/// The weight of a resource. Each weight occurs twice, in scrambled order.
fn weight(at: usize) -> usize {
    at * 7 % RESOURCE_COUNT / 2
}

/// A cluster of `a`, `b` and `w` with resources `r0` and so on. `a` is primary and `b` is secondary. Each start on `a`
/// takes `start` seconds.
fn cluster(start: f64) -> Lab {
    let names = (0..RESOURCE_COUNT).map(|at| format!("r{at}"));
    let plan = Plan::new(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "5");
    let lab = plan.set("max_hooks", &START_SLOTS.to_string()).resources(names).loopback();
    let mut config = lab.standard_config();
    for at in 0..RESOURCE_COUNT {
        config = config.replace(&format!("resource r{at} {{"), &format!("resource r{at} {{\nweight {}", weight(at)));
    }
    lab.write_config(&config);
    lab.before_hook("a", "start", &format!("sleep {start}"));
    lab.before_hook("b", "start", "sleep 0.3");
    lab.start_all();
    // Set the primary first, because a secondary that waits too long without one takes over.
    lab.role("a", "primary");
    lab.role("b", "secondary");
    lab
}

/// The resources of a node in start order. Asserts that there were never more concurrent starts than start slots.
fn start_order(lab: &Lab, node: &str) -> Vec<String> {
    let (mut order, mut starting) = (Vec::new(), 0);
    for event in lab.events().iter().filter(|event| event.node == node) {
        match event.what.as_str() {
            "start" => {
                starting += 1;
                order.push(event.args[0].clone());
            }
            "up" => starting -= 1,
            _ => {}
        }
        assert!(starting <= START_SLOTS, "{starting} starts at {event:?}: {:?}", lab.calls(node));
    }
    order
}

#[test]
fn at_most_max_hooks_resources_start_at_once_in_order_of_weight() {
    let lab = cluster(1.0);
    assert!(lab.ctl("a", &["check"]).stdout.contains("12 resources, of which 2 are started at a time (max_hooks)"));
    let waits = "queued to start: 2 resources are being started (max_hooks 2)";
    wait_for("who waits says so", || lab.ctl("a", &["status"]).stdout.contains(waits));
    wait_for("all run", || lab.running("a") == RESOURCE_COUNT);
    let order = start_order(&lab, "a");
    let mut expected: Vec<usize> = (0..RESOURCE_COUNT).collect();
    expected.sort_by_key(|at| (std::cmp::Reverse(weight(*at)), *at));
    for (place, name) in order.iter().enumerate() {
        let rank = expected.iter().position(|at| *name == format!("r{at}")).unwrap();
        // Resources that start concurrently may overtake each other.
        assert!(rank < place + START_SLOTS, "{name} was number {place}: {order:?}");
    }
    assert_eq!(order.len(), RESOURCE_COUNT, "{order:?}");
    wait_for("the primaries say so", || lab.status("a").iter().all(|block| block.role == "primary"));
}

#[test]
fn resource_queued_on_its_primary_is_not_taken_over() {
    // Two at a time, the starts take at least twelve seconds. That is longer than the lease and enough for many
    // complaints.
    let lab = cluster(2.0);
    lab.role("w", "watchdog");
    wait_for("all run", || lab.running("a") == RESOURCE_COUNT);
    assert_eq!(start_order(&lab, "a").len(), RESOURCE_COUNT);
    assert_eq!(start_order(&lab, "b"), [""; 0], "{:?}", lab.calls("w"));
}

#[test]
fn reload_changes_the_number_of_start_slots_and_the_order() {
    let plan = Plan::new(&["a", "b", "w"]).set("lease", "10").set("stop_timeout", "5").set("max_hooks", "1");
    let lab = plan.resources(["r0", "r1", "r2"].map(String::from)).loopback();
    lab.before_hook("a", "start", "sleep 1000");
    lab.start_all();
    lab.role("a", "primary");
    lab.wait_call("a", "start r0", 1);
    wait_for("the others wait", || {
        lab.status("a").iter().filter(|block| block.field("waits").contains("1 res")).count() == 2
    });
    let kept = || ["hastmon: r0 (primary)", "hastmon: r1 (secondary)"].map(|title| lab.worker("a", title).unwrap());
    let before = kept();
    let config = lab.standard_config().replace("max_hooks 1", "max_hooks 2");
    lab.write_config(&config.replace("resource r2 {", "resource r2 {\nweight 1"));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    lab.wait_call("a", "start r2", 1);
    assert_eq!(lab.count("a", "start r1"), 0);
    assert_eq!(kept(), before);
}

mod slow {
    use super::*;

    #[test]
    fn failover_of_all_resources_uses_the_start_queue_and_completes() {
        let lab = cluster(0.3);
        wait_for("all run", || lab.running("a") == RESOURCE_COUNT);
        lab.role("w", "watchdog");
        wait_for("w sees them run", || lab.status("w").iter().all(|block| block.state.as_deref() == Some("run")));
        lab.signal("a", Signal::KILL);
        wait_for("all run on b", || lab.running("b") == RESOURCE_COUNT);
        assert_eq!(start_order(&lab, "b").len(), RESOURCE_COUNT);
        assert!(fs::read_to_string(lab.log_path("b")).unwrap().contains("queued to start:"));
    }
}
