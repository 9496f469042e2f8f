//! Tests of where the resource runs after a process or host dies.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use super::{cluster, epoch, plan, wait_field, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, pause, seconds, wait_for};

/// More than the 10 s after which a dead primary is replaced.
const LONG_ENOUGH: Duration = Duration::from_secs(12);

#[test]
fn status_shows_the_lease_on_every_node() {
    let lab = cluster();
    wait_field(&lab, "a", "lease", "3 of 3 votes");
    let block = lab.res("a");
    assert!(block.field("lease").starts_with("held here until +"), "{block:?}");
    for node in ["b", "w"] {
        wait_field(&lab, node, "lease", "held by node a");
        assert_eq!(epoch(&lab, node), epoch(&lab, "a"));
    }
    wait_field(&lab, "b", "standby", "would take over in about 10.1 s");
    assert!(["a", "b", "w"].iter().all(|node| lab.res(node).field("protection") == "lease"));
    assert_eq!((block.field("waits"), lab.res("b").field("waits")), ("", ""));
}

#[test]
fn auto_takeover_off_prevents_failover_until_a_reload_enables_it() {
    let lab = plan(&["a", "b", "w"]).set("auto_takeover", "off").loopback();
    lab.run_standard();
    lab.power_off("a");
    // The lease and the stop budget expire after 10.1 s.
    assert_stays(LONG_ENOUGH, "b is secondary", || lab.res("b").role == "secondary");
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&text.replace("auto_takeover off", "auto_takeover on"));
    assert_eq!(lab.ctl("b", &["reload"]).code, 0);
    lab.wait_status("b", "primary", "run");
}

#[test]
fn worker_of_a_killed_daemon_stops_before_another_node_starts() {
    let lab = cluster();
    let before = epoch(&lab, "a");
    let start = now_ns();
    lab.kill("a");
    let down = lab.wait_after(start, "a", "down res");
    let up = lab.wait_after(start, "b", "up res");
    assert!(up >= down, "started {:.2} s before it was stopped", seconds(down - up));
    lab.wait_status("b", "primary", "run");
    wait_for("nothing is left on a", || lab.all_processes("a").is_empty());
    assert!(epoch(&lab, "b") > before);
}

fn check_lost_script(then: impl FnOnce(&Lab)) {
    let lab = plan(&["a", "b", "w"]).set("attempts", "5").loopback();
    // Without this, the primary keeps the lease: only the script could confirm the stop.
    lab.set_fence_script("[ $3 = $node ]", "\ton_stop_failure fence\n");
    lab.run_standard();
    let service = lab.services("a")[0].1;
    // The service is killed without the script, so the event log does not record its end.
    lab.allow_overlap();
    lab.before_hook("b", "start", &format!("! [ -e /proc/{service}/cwd ] || log beside"));
    std::fs::remove_file(lab.script("a")).unwrap();
    then(&lab);
    lab.wait_status("b", "primary", "run");
    assert_eq!((lab.services("a").len(), lab.count("b", "beside")), (0, 0));
    wait_line(&lab, "a", &["giving up", "the script could not be started for"]);
    wait_line(&lab, "a", &["stop cannot be started: killing process", &service.to_string()]);
}

#[test]
fn killed_worker_is_replaced_and_the_resource_keeps_running() {
    let lab = cluster();
    let (services, before) = (lab.services("a"), epoch(&lab, "a"));
    let worker = lab.worker("a", "hastmon: res (primary)").unwrap();
    process::signal(worker, Signal::KILL);
    wait_for("another worker", || {
        lab.worker("a", "hastmon: res (primary)").is_some_and(|new| new != worker) && epoch(&lab, "a") > before
    });
    lab.wait_status("a", "primary", "run");
    wait_field(&lab, "a", "lease", "held here until +");
    assert_eq!((lab.services("a"), lab.count("a", "stop res"), lab.count("b", "up res")), (services, 0, 0));
}

#[test]
fn killing_daemon_worker_and_service_causes_failover() {
    let lab = cluster();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    wait_field(&lab, "a", "lease", "held by node b");
    assert_eq!((lab.running("a"), lab.running("b")), (0, 1));
}

#[test]
fn votes_for_a_dead_host_stay_bound_for_the_full_hold() {
    let lab = plan(&["a", "b", "w"]).set("lease", "3").set("stop_timeout", "3").loopback();
    lab.run_standard();
    // Take the time first: finding all processes takes a while on a busy machine, and the node is dead after the first
    // are killed.
    let dead = now_ns();
    lab.power_off("a");
    let up = lab.wait_after(dead, "b", "up res");
    // The last renewal was at most one heartbeat before the power loss. Both times are truncated to 10 ms.
    let waited = seconds(up - dead);
    assert!(waited >= 6.06 - 1.0 - 0.05, "started after {waited:.2} s");
}

#[test]
fn terminated_daemon_releases_the_lease() {
    let lab = plan(&["a", "b", "w"]).set("lease", "40").set("stop_timeout", "40").loopback();
    lab.run_standard();
    assert_eq!(lab.stop("a"), 0);
    // Without a release the votes would stay bound for 80 s, longer than the 60 s wait timeout.
    lab.wait_status("b", "primary", "run");
    wait_line(&lab, "b", &["taking over: the lease was released"]);
}

#[test]
fn worker_of_a_frozen_daemon_stops_before_another_node_starts() {
    let lab = cluster();
    process::freeze(lab.pid("a"));
    lab.wait_status("b", "primary", "run");
    process::signal(lab.pid("a"), Signal::CONT);
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!((lab.count("a", "stop res"), lab.count("b", "start res")), (1, 1));
    lab.assert_no_overlap();
}

#[test]
fn frozen_worker_is_replaced_before_its_lease_expires() {
    let lab = cluster();
    let services = lab.services("a");
    process::freeze(lab.worker("a", "hastmon: res (primary)").unwrap());
    pause(LONG_ENOUGH);
    lab.assert_no_overlap();
    wait_for("it runs", || lab.running("a") + lab.running("b") == 1);
    // Unless the machine is very busy, the resource has not moved.
    if lab.running("a") == 1 && lab.count("a", "stop res") == 0 {
        assert_eq!(lab.services("a"), services);
    }
}

#[test]
fn primary_stops_without_a_quorum_and_starts_when_it_returns() {
    let lab = cluster();
    lab.power_off("b");
    lab.power_off("w");
    lab.wait_stopped("a");
    lab.wait_status("a", "secondary", "stopped");
    wait_line(&lab, "a", &["no majority has renewed the lease"]);
    wait_field(&lab, "a", "standby", "cannot take over: 1 of 3 votes in reach, needs 2");
    lab.start("w");
    lab.role("w", "watchdog");
    lab.wait_status("a", "primary", "run");
}

#[test]
fn dead_resource_is_restarted_on_the_same_node() {
    let lab = cluster();
    let before = epoch(&lab, "a");
    lab.kill_service("a", "res");
    lab.wait_call("a", "up res", 2);
    lab.wait_status("a", "primary", "run");
    assert_eq!((epoch(&lab, "a"), lab.count("b", "start res")), (before, 0));
}

#[test]
fn exactly_one_of_two_secondaries_takes_over() {
    let lab = plan(&["a", "b", "c", "w", "v"]).loopback();
    lab.run_standard();
    lab.power_off("a");
    wait_for("one of them runs it", || lab.running("b") + lab.running("c") == 1);
    assert_stays(LONG_ENOUGH, "one runs it", || lab.running("b") + lab.running("c") == 1);
}

mod heavy {
    use super::*;

    #[test]
    fn failover_works_with_subsecond_heartbeats() {
        for heartbeat in ["100ms", "25ms"] {
            // The lease and the stop budget are long enough for a busy machine.
            let lab = plan(&["a", "b", "w"])
                .set("heartbeat_interval", heartbeat)
                .set("timeout", "1")
                .set("complaint_interval", "5")
                .set("lease", "2")
                .set("stop_timeout", "2")
                .loopback();
            lab.run_standard();
            wait_field(&lab, "b", "standby", "would take over in about 4.0 s");
            lab.power_off("a");
            lab.wait_status("b", "primary", "run");
            lab.start("a");
            lab.role("a", "secondary");
            lab.wait_status("a", "secondary", "stopped");
            let start = now_ns();
            lab.kill("b");
            lab.wait_after(start, "b", "down res");
            lab.wait_status("a", "primary", "run");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn primary_keeps_running_while_it_has_a_quorum() {
        let lab = plan(&["a", "b", "c", "w"]).loopback();
        lab.run_standard();
        lab.power_off("b");
        wait_field(&lab, "a", "lease", "3 of 4 votes");
        assert_stays(LONG_ENOUGH, "it runs on a", || lab.running("a") == 1 && lab.running("c") == 0);
        assert_eq!(lab.count("a", "stop res"), 0);
    }

    #[test]
    fn primary_whose_script_is_gone_hands_over_even_after_a_daemon_restart() {
        check_lost_script(|lab| {
            lab.kill("a");
            lab.start("a");
        });
    }

    #[test]
    fn primary_whose_script_is_gone_kills_the_resource_and_hands_over() {
        check_lost_script(|_| {});
    }

    #[test]
    fn two_witnesses_cause_no_second_primary() {
        let lab = plan(&["a", "b", "w", "v"]).loopback();
        lab.run_standard();
        lab.kill("a");
        lab.wait_status("b", "primary", "run");
        lab.start("a");
        lab.role("a", "secondary");
        lab.wait_status("a", "secondary", "stopped");
        lab.power_off("b");
        lab.wait_status("a", "primary", "run");
    }
}
