//! Tests of two weaknesses of protocol 0, and of how they show: its signatures depend on the time of day, and a
//! partition can make a resource run twice.

use rustix::process::Signal;

use crate::machine::{YEAR_S, assert_undisturbed, run_with_clocks, set_clock, wait_logged, worker};
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

/// Waits until the witness has complained often enough for a takeover, and checks that none happens.
fn wait_ignored_complaints(lab: &Lab) {
    wait_for("the watchdog complains", || lab.res("w").complaints > 4);
    wait_logged(lab, "b", "a takeover needs more than 3; staying secondary: a primary is connected");
    assert_eq!(lab.res("b").role, "secondary");
}

#[test]
fn wrong_clock_with_a_key_is_named_as_the_cause_and_open_connections_stay() {
    let plan = Plan::new(&["a", "b", "w"]).legacy().set("timeout", "1");
    let lab = plan.in_resource("key { algorithm SHA256 secret of-sixteen-bytes-or-more }").loopback();
    run_with_clocks(&lab);
    let service = lab.services("a");
    for shift in [YEAR_S, -YEAR_S] {
        set_clock(&lab, "a", shift);
        let how = if shift > 0 { "s old, 10 s are allowed" } else { "s in the future, 10 s are allowed" };
        wait_logged(&lab, "a", &format!("{how}: set the clocks of both nodes."));
        wait_logged(&lab, "w", "it does not accept our signature (error 5): are key and clock the same on both nodes?");
        wait_ignored_complaints(&lab);
        set_clock(&lab, "a", 0);
        lab.wait_status("w", "watchdog", "run");
    }
    assert_undisturbed(&lab, &service);
    assert!(!lab.log_text("b").contains("lost"), "{}", lab.log_text("b"));

    // A new connection needs the correct time, so after the worker is killed the node cannot connect until the clock is
    // fixed.
    set_clock(&lab, "a", YEAR_S);
    process::signal(worker(&lab), Signal::KILL);
    wait_logged(&lab, "a", "s in the future, 10 s are allowed: set the clocks of both nodes.");
    set_clock(&lab, "a", 0);
    wait_for("it is connected again", || {
        lab.res("a").remotes.first().is_some_and(|r| r.1.as_deref() == Some("connected"))
    });
    lab.wait_status("w", "watchdog", "run");
    lab.assert_no_overlap();
}

/// The control for `lease::cuts`: without the lease, a primary that still reaches one of two secondaries causes an overlap, and the
/// event log must show it.
#[test]
fn partition_without_the_lease_causes_a_detected_overlap() {
    let Some(lab) = Plan::new(&["a", "b", "c", "w"]).legacy().hosts() else { return };
    lab.allow_overlap();
    lab.run_standard();
    lab.hosts().cut_all([("a", "c"), ("a", "w"), ("c", "a"), ("w", "a")]);
    wait_for("it runs twice", || lab.nodes().filter(|node| lab.running(node) > 0).count() == 2);
    wait_for("the record shows it", || !overlaps(&lab.events()).is_empty());
}
