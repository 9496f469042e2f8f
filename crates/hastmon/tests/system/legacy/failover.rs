//! Tests of failover with protocol 0. Each lab checks at its end that the resource never ran on two nodes at once.

use std::time::Duration;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, now_ns, wait_for};

/// More than the 3 s after which silence or three complaints would have had an effect.
const LONG_ENOUGH: Duration = Duration::from_secs(6);

/// The lease is longer than any wait, so that only the rules of protocol 0 can move the resource.
fn plan(nodes: &[&str]) -> Plan {
    Plan::new(nodes).legacy().set("lease", "1h")
}

fn cluster() -> Lab {
    let lab = plan(&["a", "b", "w"]).loopback();
    lab.run_standard();
    lab
}

#[test]
fn resource_runs_only_on_the_primary() {
    let lab = cluster();
    assert_eq!((lab.running("a"), lab.running("b"), lab.running("w")), (1, 0, 0));
    assert_stays(LONG_ENOUGH, "it runs on a alone", || lab.running("a") == 1 && lab.running("b") == 0);
    assert_eq!((lab.count("a", "start res"), lab.count("w", "complain res")), (1, 0));
}

#[test]
fn dead_resource_is_restarted_on_the_same_node() {
    let lab = cluster();
    for times in 2..4 {
        lab.kill_service("a", "res");
        lab.wait_call("a", "up res", times);
        lab.wait_status("a", "primary", "run");
    }
    assert_eq!((lab.count("b", "start res"), lab.res("b").role.as_str()), (0, "secondary"));
}

#[test]
fn killing_the_primarys_daemon_stops_the_resource_and_fails_over() {
    let lab = cluster();
    lab.kill("a");
    lab.wait_call("a", "down res", 1);
    wait_for("nothing is left on a", || lab.all_processes("a").is_empty());
    lab.wait_status("b", "primary", "run");
    assert_eq!(lab.running("b"), 1);
    wait_for("b sees that a is away", || lab.res("b").remotes[0].1.as_deref() == Some("disconnected"));
    wait_for("w sees that b runs it", || {
        let states: Vec<_> = lab.res("w").remotes.into_iter().filter_map(|(_, state)| state).collect();
        states == ["unknown/unknown", "primary/run"] && lab.res("w").state.as_deref() == Some("run")
    });
}

#[test]
fn secondary_takes_over_after_the_primary_loses_power() {
    let lab = cluster();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    assert!(lab.res("b").complaints > 3, "{:?}", lab.res("b"));
    assert_eq!(lab.count("b", "role res secondary primary"), 1);
}

#[test]
fn terminated_daemon_stops_its_resource_and_the_secondary_takes_over() {
    let lab = cluster();
    assert_eq!(lab.stop("a"), 0);
    assert_eq!((lab.running("a"), lab.count("a", "down res")), (0, 1));
    lab.wait_status("b", "primary", "run");
}

#[test]
fn primary_without_any_contact_stops_and_becomes_secondary() {
    let lab = cluster();
    lab.stop("b");
    lab.stop("w");
    lab.wait_stopped("a");
    lab.wait_status("a", "secondary", "stopped");
    lab.wait_call("a", "role res primary secondary", 1);
}

#[test]
fn primary_polled_by_a_witness_continues_without_its_secondary() {
    let lab = cluster();
    lab.stop("b");
    assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.res("a").role == "primary");
}

#[test]
fn primary_with_its_secondary_continues_without_a_witness() {
    let lab = cluster();
    lab.stop("w");
    assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.res("a").role == "primary");
}

#[test]
fn no_node_takes_over_without_a_witness() {
    let lab = cluster();
    lab.stop("w");
    lab.power_off("a");
    assert_stays(LONG_ENOUGH, "b is secondary", || lab.res("b").role == "secondary");
    assert_eq!(lab.count("b", "start res"), 0);
}

#[test]
fn primary_with_the_lower_priority_number_stays() {
    let lab = cluster();
    let service = lab.services("a");
    lab.role("b", "primary");
    lab.wait_call("b", "role res primary secondary", 1);
    lab.wait_status("b", "secondary", "stopped");
    assert_eq!((lab.services("a"), lab.count("b", "up res")), (service, 0));
    assert_eq!(lab.res("a").role, "primary");
}

#[test]
fn preferred_node_gets_the_resource_back_when_set_to_primary() {
    let lab = cluster();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    let back = now_ns();
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    lab.wait_after(back, "b", "down res");
    lab.wait_status("b", "secondary", "stopped");
    assert_eq!((lab.running("a"), lab.running("b")), (1, 0));
}

#[test]
fn only_one_of_two_secondaries_takes_over() {
    let lab = plan(&["a", "b", "c", "w"]).loopback();
    lab.run_standard();
    lab.role("c", "init");
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    lab.role("c", "secondary");
    wait_for("c is connected", || lab.res("c").remotes.iter().any(|(_, state)| state.as_deref() == Some("connected")));
    lab.power_off("b");
    lab.wait_status("c", "primary", "run");
}

/// Whole hosts (network namespaces) that lose power, lose links or freeze. These tests need root, and fail without it
/// unless HASTMON_SKIP_NETNS=1 skips them.
mod hosts {
    use super::{LONG_ENOUGH, Lab, assert_stays, now_ns, plan, wait_for};

    fn cluster() -> Option<Lab> {
        let lab = plan(&["a", "b", "w"]).hosts()?;
        lab.run_standard();
        Some(lab)
    }

    #[test]
    fn secondary_takes_over_when_the_primarys_host_loses_power() {
        let Some(lab) = cluster() else { return };
        lab.power_off("a");
        lab.wait_status("b", "primary", "run");
        lab.wait_runs("b");
    }

    #[test]
    fn isolated_primary_stops_before_takeover_and_returns_as_secondary() {
        let Some(lab) = cluster() else { return };
        lab.hosts().isolate("a");
        lab.wait_stopped("a");
        lab.wait_status("b", "primary", "run");
        lab.wait_status("a", "secondary", "stopped");
        lab.hosts().heal();
        wait_for("b is connected to a", || lab.res("b").remotes[0].1.as_deref() == Some("connected"));
        assert_stays(LONG_ENOUGH, "it runs on b", || lab.running("b") == 1 && lab.running("a") == 0);
    }

    #[test]
    fn frozen_host_is_detected_by_timeout() {
        let Some(lab) = cluster() else { return };
        lab.freeze("a");
        lab.wait_status("b", "primary", "run");
    }

    #[test]
    fn cut_between_primary_and_secondary_has_no_effect_while_witness_sees_primary() {
        let Some(lab) = cluster() else { return };
        lab.hosts().cut("a", "b");
        wait_for("a has noticed", || lab.res("a").remotes[0].1.as_deref() == Some("disconnected"));
        wait_for("b has noticed", || lab.res("b").remotes[0].1.as_deref() == Some("disconnected"));
        assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.running("b") == 0);
        assert_eq!(lab.count("b", "complain res"), 0);
        lab.hosts().heal();
        wait_for("connected again", || lab.res("a").remotes[0].1.as_deref() == Some("connected"));
        assert_eq!(lab.count("a", "start res"), 1);
    }

    #[test]
    fn witness_complaints_have_no_effect_while_the_primary_is_connected() {
        let Some(lab) = cluster() else { return };
        lab.hosts().cut("a", "w");
        lab.wait_call("b", "complain res", 6);
        assert_eq!((lab.res("a").role.as_str(), lab.res("b").role.as_str()), ("primary", "secondary"));
        assert_eq!((lab.running("a"), lab.running("b"), lab.count("a", "stop res")), (1, 0, 0));
    }

    #[test]
    fn primary_that_can_send_but_not_receive_stops() {
        let Some(lab) = cluster() else { return };
        let start = now_ns();
        lab.hosts().cut_one_way("b", "a");
        lab.hosts().cut_one_way("w", "a");
        lab.wait_after(start, "a", "down res");
        lab.wait_status("b", "primary", "run");
    }

    #[test]
    fn primary_that_can_receive_but_not_send_stops_and_is_replaced() {
        let Some(lab) = cluster() else { return };
        let start = now_ns();
        lab.hosts().cut_one_way("a", "b");
        lab.hosts().cut_one_way("a", "w");
        lab.wait_after(start, "a", "down res");
        lab.wait_status("b", "primary", "run");
    }
}
