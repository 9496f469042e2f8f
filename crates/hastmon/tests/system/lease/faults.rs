//! Tests of whole hosts (network namespaces) that lose power, lose their network or freeze. They need root, and fail
//! without it unless HASTMON_SKIP_NETNS=1 skips them.

use std::time::Duration;

use super::{plan, wait_field, wait_line};
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{assert_stays, now_ns, wait_for};

/// More than the 10 s after which a dead primary is replaced.
const LONG_ENOUGH: Duration = Duration::from_secs(12);

fn cluster() -> Option<Lab> {
    let lab = plan(&["a", "b", "w"]).hosts()?;
    lab.run_standard();
    Some(lab)
}

#[test]
fn host_without_power_is_replaced_when_its_votes_expire() {
    let Some(lab) = cluster() else { return };
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_line(&lab, "b", &["holds the lease"]);
}

#[test]
fn isolated_host_stops_before_the_other_starts() {
    let Some(lab) = cluster() else { return };
    let start = now_ns();
    lab.hosts().isolate("a");
    let down = lab.wait_after(start, "a", "down res");
    let up = lab.wait_after(start, "b", "up res");
    assert!(down <= up);
    lab.wait_status("a", "secondary", "stopped");
    lab.wait_status("b", "primary", "run");
    assert_stays(LONG_ENOUGH, "it runs on b alone", || lab.running("a") == 0 && lab.running("b") == 1);
    lab.hosts().heal();
    wait_field(&lab, "b", "lease", "3 of 3 votes");
    assert_eq!((lab.running("a"), lab.running("b"), lab.count("b", "stop res")), (0, 1, 0));
}

#[test]
fn primary_reaching_one_of_two_secondaries_stops_without_a_quorum() {
    let Some(lab) = plan(&["a", "b", "c", "w", "v"]).hosts() else { return };
    lab.run_standard();
    for node in ["c", "w", "v"] {
        lab.hosts().cut("a", node);
        lab.hosts().cut("b", node);
    }
    lab.wait_stopped("a");
    lab.wait_status("c", "primary", "run");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.count("b", "start res"), 0);
}

#[test]
fn primary_reaching_one_of_two_secondaries_continues_with_a_quorum() {
    let Some(lab) = plan(&["a", "b", "c"]).hosts() else { return };
    lab.run_standard();
    lab.hosts().cut("a", "c");
    assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.running("c") == 0);
    assert_eq!(lab.count("a", "stop res"), 0);
    wait_field(&lab, "a", "lease", "2 of 3 votes");
}

#[test]
fn frozen_host_is_replaced_and_stops_at_once_when_it_wakes() {
    let Some(lab) = cluster() else { return };
    lab.allow_overlap();
    lab.freeze("a");
    lab.wait_status("b", "primary", "run");
    // There has been no overlap so far, because a frozen resource does not run.
    lab.assert_no_overlap();
    let thawed = now_ns();
    lab.thaw("a");
    lab.wait_after(thawed, "a", "down res");
    lab.wait_status("a", "secondary", "stopped");
    wait_line(&lab, "a", &["no majority has renewed the lease, which expired"]);
    // As docs/internals/lease.md states, the resource keeps running only for as long as `stop` takes.
    let found = overlaps(&lab.events());
    assert!(found.iter().all(|overlap| overlap.until_ns.is_some()) && found.len() <= 1, "{found:?}");
    let after = lab.events().into_iter().filter(|event| event.at_ns + 10_000_000 >= thawed && event.node == "a");
    let calls: Vec<String> = after.map(|event| event.what).collect();
    assert!(!calls.iter().any(|call| call == "start" || call == "up"), "{calls:?}");
    let first = calls.iter().find(|call| !matches!(call.as_str(), "frozen" | "thawed" | "status"));
    assert_eq!(first.map(String::as_str), Some("stop"), "{calls:?}");
    assert_eq!((lab.running("b"), lab.count("b", "stop res")), (1, 0));
}

#[test]
fn host_frozen_for_less_than_its_lease_keeps_running() {
    let Some(lab) = plan(&["a", "b", "w"]).set("lease", "20").hosts() else { return };
    lab.run_standard();
    lab.freeze("a");
    hastmon_harness::time::pause(Duration::from_secs(3));
    lab.thaw("a");
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    assert_eq!((lab.count("a", "stop res"), lab.count("b", "start res")), (0, 0));
}

mod slow {
    use super::*;

    #[test]
    fn freezing_and_waking_a_voter_causes_no_disruption() {
        let Some(lab) = cluster() else { return };
        for node in ["w", "b"] {
            lab.freeze(node);
            assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1);
            lab.thaw(node);
            wait_field(&lab, "a", "lease", "3 of 3 votes");
        }
        assert_stays(LONG_ENOUGH, "it runs on a alone", || lab.running("a") == 1 && lab.running("b") == 0);
        assert_eq!((lab.count("a", "stop res"), lab.count("b", "start res")), (0, 0));
    }

    #[test]
    fn slow_stop_within_budget_ends_before_takeover_with_two_witnesses() {
        // `stop` takes nine tenths of its budget. The remaining second is a margin for a busy machine.
        let Some(lab) = plan(&["a", "b", "w", "v"]).set("lease", "10").set("stop_timeout", "10").hosts() else {
            return;
        };
        lab.before_hook("a", "stop", "sleep 9");
        lab.run_standard();
        let start = now_ns();
        lab.hosts().isolate("a");
        let down = lab.wait_after(start, "a", "down res");
        let up = lab.wait_after(start, "b", "up res");
        assert!(down <= up);
        lab.wait_status("b", "primary", "run");
        assert_eq!(lab.count("a", "stop res"), 1);
    }

    #[test]
    fn stop_that_exceeds_its_budget_is_reported_at_once() {
        let Some(lab) = plan(&["a", "b", "w", "v"]).set("stop_timeout", "2").hosts() else { return };
        // The lease cannot prevent this overlap without fencing; see docs/internals/lease.md.
        lab.allow_overlap();
        lab.before_hook("a", "stop", "exec sleep 1000");
        lab.run_standard();
        lab.hosts().isolate("a");
        wait_line(&lab, "a", &["[ERROR]", "stop failed: the resource MAY STILL RUN on this node"]);
        wait_for("a says that it failed", || lab.res("a").state.as_deref() == Some("failed"));
        lab.wait_status("b", "primary", "run");
        assert_eq!(lab.running("a"), 1);
        // The worker keeps retrying `stop`.
        let times = lab.count("a", "stop res");
        lab.wait_call("a", "stop res", times + 1);
        lab.clear_before("a", "stop");
        lab.wait_stopped("a");
        lab.wait_status("a", "secondary", "stopped");
    }
}
