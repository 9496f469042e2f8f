//! Tests of `check` and `require` with whole daemons: a and b can run the resource, c is the witness.

use alloc::format;
use alloc::string::{String, ToString};

use hastmon_replica::cause::CauseName;

use crate::event::Event;
use crate::hooks::Hook;
use crate::report::status::lines;
use crate::testing::net::{A, B, C, Net};
use crate::testing::{RESOURCE, ms, s};
use crate::types::{Role, State};
use crate::wire::request::Request;

const URL: &str = "http://127.0.0.1/health";
const CHECK: &str = "check http://127.0.0.1/health";
const UNIT: &str = "unit haproxy";
const REQUIRE: &str = "require unit haproxy";

fn file(lines: &str) -> String {
    let nodes = "node a 10.0.0.1\nnode b 10.0.0.2\nwitness c 10.0.0.3";
    format!("{nodes}\nresource {RESOURCE} {{\nexec /r\nstart_timeout 20\nkill_timeout 1\n{lines}\n}}")
}

/// A cluster whose daemons have just started.
fn starting(lines: &str) -> Net {
    Net::of([&file(lines); 3].map(String::as_str))
}

/// A cluster in which a has been running the resource for a while.
fn running(lines: &str) -> Net {
    let mut net = starting(lines);
    net.wait(s(15));
    assert!(net.runs(A, RESOURCE), "{:?}", net.events(A));
    net.clear_logs();
    net
}

fn fail(net: &mut Net, nodes: &[usize], target: &str) {
    nodes.iter().for_each(|at| _ = net.nodes[*at].host.failing.insert(target.to_string()));
}

fn count(net: &Net, at: usize, kind: &str) -> usize {
    net.events(at).iter().filter(|event| event.kind() == kind).count()
}

fn takeovers(net: &Net) -> usize {
    let is_takeover =
        |event: &&Event| matches!(event, Event::RoleChanged { new: Role::Primary, reason, .. } if reason.is_takeover());
    [A, B].into_iter().flat_map(|at| net.events(at)).filter(is_takeover).count()
}

fn problems(net: &Net, at: usize) -> String {
    net.detail(at, RESOURCE).findings.iter().map(|it| it.text().to_string() + "\n").collect()
}

#[test]
fn checks_run_only_on_the_primary_and_requirements_not_on_the_witness() {
    let net = running(&format!("{CHECK}\n{REQUIRE}"));
    assert_eq!([A, B, C].map(|at| net.nodes[at].host.probes.len()), [2, 1, 0]);
    let shown = lines(RESOURCE, Role::Witness, &net.detail(C, RESOURCE));
    for (name, value) in [("check", format!("{URL} passes on a")), ("require", format!("{UNIT} passes on b"))] {
        assert!(shown.contains(&(name.to_string(), value)), "{shown:?}");
    }
}

#[test]
fn check_waits_for_a_stack_that_is_still_starting() {
    let mut net = Net::of([&file(CHECK).replace("exec /r", "compose /srv/shop"); 3].map(String::as_str));
    fail(&mut net, &[A], URL);
    let line =
        format!("compose /srv/shop: {}", crate::config::part_output::stack_warning("container web is slow", true));
    net.nodes[A].host.output.push(line);
    net.wait(s(120));
    assert!(net.runs(A, RESOURCE) && count(&net, A, "probe_failed") == 0, "{:?}", net.events(A));
    net.nodes[A].host.output.clear();
    net.until(s(30), |net| net.runs(B, RESOURCE));
}

#[test]
fn check_that_has_passed_waits_for_a_container_that_a_backup_has_stopped() {
    let mut net = Net::of([&file(CHECK).replace("exec /r", "compose /srv/shop"); 3].map(String::as_str));
    net.wait(s(15));
    let line = format!("compose /srv/shop: {}", crate::config::part_output::held_stack_warning("db", 60));
    net.nodes[A].host.output.push(line);
    net.wait(s(15));
    fail(&mut net, &[A], URL);
    net.wait(s(120));
    assert!(net.runs(A, RESOURCE) && count(&net, A, "probe_failed") == 0, "{:?}", net.events(A));
    net.nodes[A].host.output.clear();
    net.until(s(60), |net| net.runs(B, RESOURCE));
}

const MACHINE: &str = "unit \"lxc@box\"";

/// Like [`running`], for a system container.
fn running_machine(lines: &str) -> Net {
    let mut net = Net::of([&file(lines).replace("exec /r", MACHINE); 3].map(String::as_str));
    net.wait(s(15));
    assert!(net.runs(A, RESOURCE), "{:?}", net.events(A));
    net.clear_logs();
    net
}

#[test]
fn machine_is_starting_during_each_boot() {
    let mut net = running_machine("");
    net.nodes[A].host.output.push(format!("{MACHINE}: {}", crate::config::part_output::MACHINE_STARTS));
    net.wait(s(120));
    assert_eq!(net.resource(A, RESOURCE).state(), Some(State::Starting));
    assert!(net.detail(A, RESOURCE).script_failures.is_empty(), "a boot is no failure");
    net.nodes[A].host.output.clear();
    net.until(s(5), |net| net.resource(A, RESOURCE).state() == Some(State::Run));
    assert_eq!([Hook::Start, Hook::Stop].map(|hook| net.calls(A, hook)), [0, 0]);
}

#[test]
fn check_waits_for_as_long_as_a_machine_boots_or_upgrades() {
    let mut net = running_machine(CHECK);
    net.nodes[A].host.is_restarting = true;
    fail(&mut net, &[A], URL);
    net.wait(s(1200));
    assert_eq!((count(&net, A, "probe_failed"), net.calls(A, Hook::Stop)), (0, 0));
    net.nodes[A].host.is_restarting = false;
    net.until(s(30), |net| net.runs(B, RESOURCE));
}

#[test]
fn machine_whose_check_fails_everywhere_is_moved_once_and_restarted_once() {
    let mut net = running_machine(CHECK);
    fail(&mut net, &[A, B], URL);
    net.wait(s(3600));
    assert_eq!((takeovers(&net), count(&net, B, "check_restart")), (1, 1));
    // After the repair has lasted, a failure is a new one.
    [A, B].into_iter().for_each(|at| net.nodes[at].host.failing.clear());
    net.wait(s(11 * 60));
    fail(&mut net, &[B], URL);
    net.until(s(10), |net| net.runs(A, RESOURCE));
}

#[test]
fn machine_that_boots_nowhere_is_tried_once_on_each_node() {
    let mut net = running_machine("");
    for at in [A, B] {
        net.nodes[at].host.cannot_start.insert(RESOURCE.to_string());
        net.nodes[at].host.running.clear();
    }
    net.wait(s(1200));
    assert_eq!(takeovers(&net), 1);
    net.nodes[B].host.cannot_start.clear();
    net.until(s(30), |net| net.runs(B, RESOURCE));
}

#[test]
fn machine_requires_its_links_without_a_line() {
    let mut net = running_machine("");
    fail(&mut net, &[A], "link lxc@box");
    net.until(s(15), |net| net.runs(B, RESOURCE));
    assert_eq!(running_machine("require link br0").nodes[A].host.probes.len(), 1);
}

#[test]
fn failed_check_moves_the_resource_and_the_old_primary_stays_a_standby() {
    let mut net = running(CHECK);
    fail(&mut net, &[A], URL);
    net.until(ms(2100), |net| net.runs(B, RESOURCE));
    net.wait(s(10));
    assert_eq!((count(&net, A, "probe_failed"), net.calls(A, Hook::Kill), net.calls(A, Hook::Start)), (1, 0, 0));
    assert!(net.detail(A, RESOURCE).takeover_time.is_some());
    net.kill(B);
    net.until(s(10), |net| net.runs(A, RESOURCE));
}

#[test]
fn service_that_does_not_stop_is_killed_after_a_short_grace() {
    let mut net = running(CHECK);
    net.nodes[A].host.slow = Some((Hook::Stop, s(50)));
    fail(&mut net, &[A], URL);
    net.until(ms(2600), |net| net.runs(B, RESOURCE));
    assert_eq!(net.calls(A, Hook::Kill), 1);
}

#[test]
fn start_is_done_when_the_checks_first_pass() {
    let mut net = starting(CHECK);
    fail(&mut net, &[A], URL);
    net.wait(s(15));
    assert_eq!((net.resource(A, RESOURCE).state(), net.calls(A, Hook::Start)), (Some(State::Starting), 1));
    net.nodes[A].host.failing.clear();
    net.until(ms(250), |net| net.resource(A, RESOURCE).state() == Some(State::Run));
    assert_eq!(count(&net, A, "probe_failed"), 0);
}

#[test]
fn check_that_does_not_pass_within_start_timeout_moves_the_resource() {
    let mut net = starting(CHECK);
    fail(&mut net, &[A], URL);
    assert!(net.until(s(30), |net| net.runs(B, RESOURCE)) > s(20));
}

#[test]
fn check_waits_for_each_restart_of_a_unit_up_to_start_timeout() {
    let mut net = running(&format!("{CHECK}\nunit app"));
    net.nodes[A].host.is_restarting = true;
    for _ in 0..3 {
        fail(&mut net, &[A], URL);
        net.wait(s(18));
        assert!(problems(&net, C).contains("fails on a: connection refused; the service may still be starting"));
        net.nodes[A].host.failing.clear();
        net.wait(s(5));
        assert_eq!(problems(&net, C), "");
    }
    net.assert_undisturbed();
    assert_eq!(count(&net, A, "probe_failed"), 0);
    fail(&mut net, &[A], URL);
    assert!(net.until(s(22), |net| net.runs(B, RESOURCE)) >= s(20));
}

#[test]
fn requirement_does_not_wait_for_a_restart() {
    let mut net = running("require tcp://127.0.0.1:80\nunit app");
    net.nodes[A].host.is_restarting = true;
    fail(&mut net, &[A], "tcp://127.0.0.1:80");
    net.until(s(3), |net| net.runs(B, RESOURCE));
}

#[test]
fn shared_cause_moves_once_and_then_restarts_in_place_with_growing_pauses() {
    let mut net = running(CHECK);
    fail(&mut net, &[A, B], URL);
    net.wait(s(9 * 60));
    assert_eq!(takeovers(&net), 1);
    // Each start waits 20 s for its check, and the pauses double from 5 s.
    assert_eq!(count(&net, B, "check_restart"), 7, "{:?}", net.events(B));
    assert_eq!(count(&net, B, "probe_passed"), 0, "a restart alone is no recovery");
    assert!(problems(&net, C).contains("check http://127.0.0.1/health fails on b: HTTP 503"));
    net.clear_logs();
    net.nodes[B].host.failing.clear();
    net.wait(s(120));
    net.assert_undisturbed();
    assert_eq!((net.resource(B, RESOURCE).state(), count(&net, B, "probe_passed")), (Some(State::Run), 1));
}

#[test]
fn repaired_node_gets_another_try_once_its_failure_is_no_longer_recent() {
    let mut net = running(CHECK);
    fail(&mut net, &[A, B], URL);
    net.wait(s(60));
    net.nodes[A].host.failing.clear();
    assert!(net.until(s(11 * 60), |net| net.runs(A, RESOURCE)) > s(8 * 60));
}

#[test]
fn restart_of_either_daemon_does_not_move_a_resource_that_fails_everywhere() {
    let mut net = running(CHECK);
    fail(&mut net, &[A, B], URL);
    net.wait(s(100));
    net.clear_logs();
    for at in [A, B] {
        net.until(s(60), |net| net.runs(B, RESOURCE) && net.resource(B, RESOURCE).active_worker().is_some());
        net.kill(at);
        net.start(at, &file(CHECK));
        net.wait(s(60));
        assert_eq!(net.calls(A, Hook::Start), 0, "after the restart of {at}: {:?}", net.events(B));
    }
}

#[test]
fn policy_restart_tries_in_place_first() {
    let mut net = running(&format!("{CHECK}\non_check_failure restart"));
    fail(&mut net, &[A], URL);
    net.until(s(3), |net| net.calls(A, Hook::Start) == 1);
    net.until(s(25), |net| net.runs(B, RESOURCE));
    assert_eq!(count(&net, A, "check_restart"), 1);
}

#[test]
fn policy_log_only_reports() {
    let mut net = running(&format!("{CHECK}\non_check_failure log"));
    fail(&mut net, &[A], URL);
    net.wait(s(60));
    net.assert_undisturbed();
    assert_eq!(count(&net, A, "probe_failed"), 1);
    assert!(problems(&net, B).contains("check http://127.0.0.1/health fails on a"));
}

#[test]
fn pause_suspends_the_reaction() {
    let mut net = running(CHECK);
    let resources = || [RESOURCE.to_string()].into();
    net.control(A, &Request::Pause { resources: resources(), span: None, by: "root".to_string() });
    net.wait(s(3));
    fail(&mut net, &[A], URL);
    net.wait(s(60));
    net.assert_undisturbed();
    net.control(A, &Request::Resume { resources: resources() });
    net.until(s(5), |net| net.runs(B, RESOURCE));
}

#[test]
fn nothing_is_handed_to_a_standby_that_has_just_gone_silent() {
    let mut net = running(REQUIRE);
    net.cut_off(B);
    fail(&mut net, &[A], UNIT);
    net.wait(s(30));
    assert_eq!(net.calls(A, Hook::Stop), 0);
}

#[test]
fn reload_that_changes_probes_does_not_restart_the_resource() {
    let mut net = running(CHECK);
    for lines in ["check tcp://127.0.0.1:80 interval 2\nrequire link eth1", ""] {
        [A, B, C].into_iter().for_each(|at| net.reload(at, &file(lines)));
        net.wait(s(10));
        assert_eq!(net.nodes[A].host.probes.len(), lines.lines().count());
    }
    net.assert_undisturbed();
    assert_eq!(count(&net, A, "state_changed"), 0);
}

#[test]
fn reload_repeats_a_check_without_waiting_for_its_interval() {
    let slow = format!("{CHECK} interval 600");
    let mut net = running(&slow);
    fail(&mut net, &[A], URL);
    net.wait(s(5));
    assert_eq!(problems(&net, A), "");
    net.reload(A, &file(&format!("{slow}\nattempts 7")));
    net.wait(s(1));
    assert!(problems(&net, A).contains(URL), "{}", problems(&net, A));
}

#[test]
fn primary_that_fails_a_requirement_hands_over_within_moments() {
    let mut net = running(REQUIRE);
    fail(&mut net, &[A], UNIT);
    net.until(s(1), |net| net.resource(A, RESOURCE).health().probes().any(|(report, _)| report.last_attempt_failed));
    net.until(ms(100), |net| net.runs(B, RESOURCE));
    net.wait(s(5));
    assert!(
        net.detail(A, RESOURCE).takeover_outlook.unwrap().starts_with("cannot take over: require unit haproxy fails")
    );
}

#[test]
fn resource_stays_if_no_node_meets_a_requirement_and_moves_when_one_does() {
    let mut net = running("require ping 10.0.0.254");
    fail(&mut net, &[A, B], "ping 10.0.0.254");
    net.wait(s(60));
    net.assert_undisturbed();
    assert!(problems(&net, A).contains("require ping 10.0.0.254 fails on a"));
    net.nodes[B].host.failing.clear();
    net.until(s(4), |net| net.runs(B, RESOURCE));
}

/// Makes the requirement fail on these nodes whenever they run the resource.
fn overload(net: &mut Net, nodes: &[usize], seconds: u64) {
    for _ in 0..seconds * 2 {
        for &at in nodes {
            net.nodes[at].host.failing = net.runs(at, RESOURCE).then(|| UNIT.to_string()).into_iter().collect();
        }
        net.wait(ms(500));
    }
}

#[test]
fn failure_that_follows_the_resource_is_damped() {
    for failback in ["off", "on"] {
        let mut net = running(&format!("{REQUIRE}\nfailback {failback}"));
        let moves = |net: &Net| net.calls(A, Hook::Start) + net.calls(B, Hook::Start);
        overload(&mut net, &[A, B], 50);
        assert_eq!(moves(&net), 4, "{failback}");
        assert!(count(&net, A, "move_delayed") > 0 && problems(&net, C).contains("require unit haproxy fails"));
        overload(&mut net, &[A, B], 150);
        assert!((5..=8).contains(&moves(&net)), "{failback}: {}", moves(&net));
    }
}

#[test]
fn failback_to_a_node_that_cannot_bear_the_load_gets_rarer_but_not_the_takeover() {
    let mut net = running(&format!("{REQUIRE}\nfailback on"));
    overload(&mut net, &[A], 300);
    assert!(net.runs(B, RESOURCE));
    assert_eq!(net.calls(A, Hook::Start), 3);
    net.kill(B);
    net.until(s(10), |net| net.runs(A, RESOURCE));
}

#[test]
fn cold_start_skips_a_node_that_fails_a_requirement_unless_all_do() {
    for (failing, expected) in [(&[A][..], B), (&[A, B], A)] {
        for lines in [REQUIRE.to_string(), format!("{REQUIRE}\nfailback on")] {
            let mut net = starting(&lines);
            fail(&mut net, failing, UNIT);
            net.wait(s(30));
            assert!(net.runs(expected, RESOURCE), "{lines}: {:?}", net.events(A));
        }
    }
}

#[test]
fn switchover_to_a_node_that_fails_a_requirement_is_refused() {
    let mut net = running(REQUIRE);
    fail(&mut net, &[B], UNIT);
    net.wait(s(3));
    let refusal = net.resource(A, RESOURCE).quorum().unwrap().why_not_ready("b").unwrap();
    assert!(refusal.contains("require unit haproxy fails"), "{refusal}");
}

#[test]
fn failback_takes_the_resource_back_once_the_requirement_is_met_again() {
    let mut net = running(&format!("{REQUIRE}\nfailback on"));
    fail(&mut net, &[A], UNIT);
    net.wait(s(30));
    assert!(net.runs(B, RESOURCE));
    net.nodes[A].host.failing.clear();
    net.until(s(15), |net| net.runs(A, RESOURCE));
}

#[test]
fn check_that_keeps_the_resource_down_is_named_as_the_cause() {
    let mut net = starting(CHECK);
    fail(&mut net, &[A, B], URL);
    let is_named = |net: &Net| net.detail(A, RESOURCE).findings.iter().any(|it| it.cause == CauseName::CheckFails);
    net.until(s(18), |net| net.calls(A, Hook::Start) == 1);
    net.wait(s(3));
    assert!(is_named(&net), "{:?}", net.detail(A, RESOURCE).findings);
}
