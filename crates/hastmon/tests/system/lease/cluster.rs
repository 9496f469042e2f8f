//! The commands that operate the whole cluster from any node.

use std::time::Duration;

use hastmon_core::pause::PauseRecord;
use hastmon_core::restriction::{Restriction, Scope};
use serde_json::Value;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::terminal::Terminal;
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

const SECRET: &str = "{ algorithm SHA256 secret \"k3Jx9QmT7vLp2WzR8nYb4HcD6sFg1AeU\" }";
/// Longer than the lease of this plan. A failover takes less than twice as long.
const BEYOND_LEASE: Duration = Duration::from_secs(7);

fn plan() -> Plan {
    let plan = Plan::new(&["a", "b", "w"]).set("heartbeat_interval", "500ms").set("lease", "5");
    let plan = plan.set("stop_timeout", "5").set("role_on_start", "secondary");
    plan.on("w", "role_on_start watchdog\n")
}

/// A cluster in which a runs all resources.
fn running(plan: Plan) -> Lab {
    let lab = plan.loopback();
    ["w", "a"].into_iter().for_each(|node| lab.start(node));
    wait_for("a runs everything", || lab.status("a").iter().all(|block| block.role == "primary"));
    lab.start("b");
    wait_until_ok(&lab);
    lab
}

fn wait_until_ok(lab: &Lab) {
    wait_for("nothing is wrong", || view(lab, "w")["level"] == "ok");
}

fn view(lab: &Lab, node: &str) -> Value {
    serde_json::from_str(&ok(lab, node, "cluster --json")).unwrap()
}

#[track_caller]
fn ok(lab: &Lab, node: &str, line: &str) -> String {
    let output = lab.ctl(node, &Vec::from_iter(line.split(' ')));
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.stdout
}

#[track_caller]
fn refused(lab: &Lab, node: &str, line: &str, why: &str) {
    let output = lab.ctl(node, &Vec::from_iter(line.split(' ')));
    assert!(output.code == 1 && output.stderr.contains(why), "{line}: {output:?}");
}

fn history(lab: &Lab, node: &str, more: &[&str]) -> hastmon_harness::command::Output {
    let mut command = std::process::Command::new(hastmonctl());
    hastmon_harness::command::run(
        command.args(["history", "--cluster", "--node", node, "-c"]).arg(lab.config()).args(more),
    )
}

#[test]
fn stop_holds_through_a_power_cut_and_for_a_node_that_was_away() {
    let lab = running(plan().set("key", SECRET));
    lab.power_off("b");
    ok(&lab, "w", "stop res");
    assert_eq!(lab.running("a"), 0);
    refused(&lab, "w", "restart res", "hastmonctl start res");
    ["a", "w"].into_iter().for_each(|node| lab.power_off(node));
    lab.start("b");
    refused(&lab, "b", "start res", "b reaches 1 of 3 nodes");
    lab.role("b", "primary");
    lab.start("w");
    assert_stays(BEYOND_LEASE * 2, "nothing starts", || lab.count("b", "start res") == 0);
    assert_eq!(view(&lab, "b")["resources"][0]["health"], "stopped");
    assert_eq!(ok(&lab, "w", "start res"), "res: runs on b\n");
    assert_eq!(lab.running("b"), 1);
}

#[test]
fn command_right_after_a_change_of_role_waits_for_the_peers() {
    let lab = running(plan().set("key", SECRET));
    ok(&lab, "w", "stop res");
    lab.role("b", "init");
    ["a", "w"].into_iter().for_each(|node| lab.freeze(node));
    lab.role("b", "secondary");
    let mut start = std::process::Command::new(hastmonctl());
    let mut start = start.args(["start", "res", "-n", "b", "-c"]).arg(lab.config()).spawn().unwrap();
    assert_stays(Duration::from_millis(500), "the command waits", || start.try_wait().unwrap().is_none());
    ["a", "w"].into_iter().for_each(|node| lab.thaw(node));
    assert!(start.wait().unwrap().success());
}

#[test]
fn commands_print_the_reason_of_a_long_wait_and_refuse_to_act_as_another_node() {
    let lab = running(plan().set("key", SECRET));
    let socket = lab.control_socket("a").display().to_string();
    for line in ["role init res", "restart res", "leave", "test-exec --yes res"] {
        refused(&lab, "b", &format!("{line} --control {socket}"), "this is a, not b");
    }
    assert_eq!(lab.ctl("b", &["status", "--probe", "--control", &socket]).code, 2);

    ok(&lab, "w", "stop res");
    ["a", "b"].into_iter().for_each(|node| lab.block_hook(node, "start"));
    let mut start = std::process::Command::new(hastmonctl());
    let terminal = Terminal::run(start.args(["start", "res", "-n", "w", "-c"]).arg(lab.config()), 200, 24);
    terminal.wait_text("waiting: res: the start on ");
    terminal.wait_text(" has not finished");
    ["a", "b"].into_iter().for_each(|node| lab.clear_before(node, "start"));
    terminal.wait_text("res: runs on ");
}

#[test]
fn failed_stop_is_reported() {
    let lab = running(plan().set("key", SECRET));
    lab.before_hook("a", "stop", "exit 3");
    refused(&lab, "w", "stop res", "MAY STILL RUN");
    lab.clear_before("a", "stop");
}

#[test]
fn node_that_still_runs_a_resource_is_not_shown_as_drained() {
    let lab = running(plan().set("key", SECRET).set("attempts", "1").resources(["res", "web"].map(String::from)));
    ok(&lab, "a", "switchover web");
    wait_until_ok(&lab);
    lab.before_hook("b", "start", "exit 1");
    refused(&lab, "w", "drain a", "NOT fully drained");
    let seen = wait_some("res is back", || Some(view(&lab, "w")).filter(|view| view["resources"][0]["runs_on"] == "a"));
    assert!(seen["nodes"][0]["drained"].is_null() && seen.to_string().contains("hastmonctl drain a"), "{seen}");
}

#[test]
fn role_primary_says_why_nothing_starts() {
    let lab = running(plan().set("key", SECRET));
    ok(&lab, "w", "stop res");
    let mut role = std::process::Command::new(hastmonctl());
    role.args(["role", "primary", "res", "-n", "b", "-c"]).arg(lab.config());
    Terminal::run(&role, 200, 24).wait_text("not started yet: ");
}

#[test]
fn probe_warns_about_a_drain_of_over_a_day() {
    let lab = running(plan().set("key", SECRET));
    ok(&lab, "w", "drain b");
    let path = lab.state_dir("w").join("pause.res");
    let mut record =
        wait_some("w has recorded it", || PauseRecord::from_text(&std::fs::read_to_string(&path).ok()?, 0));
    assert_eq!(lab.stop("w"), 0);
    let drain = record.pause.restrictions.drain_of("b").unwrap().clone();
    let older = Restriction { version: drain.version + 1, since_unix_s: drain.since_unix_s - 25 * 3600, ..drain };
    record.pause.restrictions.insert(Scope::Node("b".into()), older);
    std::fs::write(path, record.to_text(0)).unwrap();
    lab.start("w");
    wait_for("a warns", || {
        let output = lab.ctl("a", &["status", "--probe"]);
        output.code == 1 && output.stdout.contains("b has been drained for over a day")
    });
}

#[test]
fn resource_added_later_inherits_the_drain() {
    let lab = running(plan().set("key", SECRET));
    ok(&lab, "w", "drain a");
    let config = lab.standard_config();
    lab.write_config(&(config.clone() + &config[config.find("resource ").unwrap()..].replacen(" res ", " new ", 1)));
    lab.nodes().for_each(|node| drop(ok(&lab, node, "reload")));
    wait_for("b runs both", || lab.running("b") == 2);
    assert!(ok(&lab, "a", "status new").contains("  drained: a by "));
}

#[test]
fn drain_ends_and_the_resource_returns_if_it_does_not_start_elsewhere() {
    let lab = running(plan().set("key", SECRET).set("attempts", "1"));
    lab.before_hook("b", "start", "exit 3");
    refused(&lab, "w", "drain a", "a is NOT fully drained");
    lab.wait_runs("a");
}

#[test]
fn node_with_another_secret_gets_no_history() {
    let lab = plan().set("key", SECRET).loopback();
    lab.start("a");
    lab.write_config(&lab.standard_config().replace("k3Jx", "typo"));
    lab.start("w");
    wait_for("the reason is shown", || {
        let output = history(&lab, "w", &[]);
        assert!(!output.stdout.contains("started on node a"), "{output:?}");
        output.stderr.contains("a cannot be reached: the keys differ")
    });
}

#[test]
fn without_a_secret_other_nodes_are_shown_but_not_changed() {
    let lab = running(plan());
    for line in ["stop res", "restart res", "drain a", "switchover res"] {
        refused(&lab, "w", line, "needs the same `secret`");
    }
    assert_eq!(lab.count("a", "stop res"), 0);
}

mod slow {
    use super::*;

    #[test]
    fn drained_node_votes_but_runs_nothing_until_it_is_forced() {
        let lab = running(plan().set("key", SECRET));
        refused(&lab, "w", "drain c", "there is no node c; there are: a, b, w");
        ok(&lab, "w", "drain b");
        lab.nodes()
            .for_each(|node| wait_for("a new drain is no warning", || lab.ctl(node, &["status", "--probe"]).code == 0));
        refused(&lab, "w", "drain a", "res: it has nowhere to go; b is drained");
        refused(&lab, "a", "switchover res b", "b is drained by");
        assert_eq!(lab.stop("w"), 0);
        assert_stays(BEYOND_LEASE, "the vote of b keeps it running", || lab.count("a", "stop res") == 0);
        lab.start("w");
        assert_eq!(lab.stop("a"), 0);
        assert_stays(BEYOND_LEASE, "b does not take over", || lab.count("b", "start res") == 0);
        assert_eq!(view(&lab, "w")["level"], "critical");
        ok(&lab, "b", "role --force --yes primary res");
        lab.wait_runs("b");
    }

    #[test]
    fn rolling_reboot_interrupts_each_resource_only_for_its_switchovers() {
        let lab = running(plan().set("key", SECRET).resources(["res", "web"].map(String::from)));
        for node in ["a", "b", "w"] {
            ok(&lab, node, &format!("drain {node}"));
            wait_for("it is not needed", || {
                ok(&lab, node, &format!("drain {node}")).ends_with("can be shut down now.\n")
            });
            assert_eq!((lab.running(node), lab.running("a") + lab.running("b")), (0, 2));
            assert_eq!(lab.stop(node), 0);
            lab.start(node);
            assert!(ok(&lab, node, "status").contains(&format!("  drained: {node} by ")));
            ok(&lab, node, &format!("undrain {node}"));
        }
        for call in ["start res", "start web"] {
            assert_eq!((lab.count("a", call), lab.count("b", call)), (2, 1));
        }
        wait_until_ok(&lab);
    }

    #[test]
    fn witness_shows_the_cluster_and_tells_the_story_of_a_failover() {
        let lab = running(plan().set("key", SECRET));
        let text = ok(&lab, "w", "cluster");
        assert!(text.starts_with("OK: 1 resource running, 3 nodes up\n") && text.contains("healthy  b in "), "{text}");
        let mut watch = std::process::Command::new(hastmonctl());
        let mut terminal = Terminal::run(watch.args(["watch", "-n", "w", "-c"]).arg(lab.config()), 80, 24);
        terminal.wait_text("c cluster");
        terminal.press("c");
        terminal.wait_text("OK: 1 resource running");

        lab.power_off("a");
        let seen =
            wait_some("b runs it", || Some(view(&lab, "w")).filter(|view| view["resources"][0]["runs_on"] == "b"));
        let a = &seen["nodes"][0];
        assert!(a["up"] == false && a["version"].is_null() && a["silent_seconds"].as_f64() > Some(1.0), "{seen}");
        terminal.wait_text("unknown, last heard ");
        assert!(history(&lab, "w", &[]).stderr.contains("The events of a are missing"));

        lab.start("a");
        let merged = history(&lab, "w", &["--json"]).stdout;
        let events: Vec<Value> = merged.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(events.is_sorted_by_key(|event| event["unix_ms"].as_u64()));
        let starts =
            events.iter().filter(|event| event["kind"] == "starting").map(|event| event["node"].as_str().unwrap());
        assert_eq!(Vec::from_iter(starts), ["a", "b"]);
        assert_eq!(history(&lab, "w", &["--json", "-n", "2"]).stdout.lines().count(), 2);

        lab.write_config(&format!("attempts 9\n{}", lab.standard_config()));
        ok(&lab, "a", "reload");
        let nodes = &view(&lab, "w")["nodes"];
        assert!(nodes[0]["same_configuration"] == false && nodes[1]["same_configuration"] == true, "{nodes}");
    }

    #[test]
    fn witness_switches_over_drills_restarts_and_explains() {
        let lab = running(plan().set("key", SECRET));
        assert!(ok(&lab, "w", "explain res").contains("Why, on a:"));
        assert_eq!(ok(&lab, "w", "restart res"), "res: restarted on a\n");
        assert_eq!((lab.count("a", "start res"), lab.count("b", "start res"), lab.running("a")), (2, 0, 1));
        wait_until_ok(&lab);
        let mut drill = std::process::Command::new(hastmonctl());
        let output =
            hastmon_harness::command::run(drill.args(["drill", "-y", "res", "--node", "w", "-c"]).arg(lab.config()));
        assert_eq!((output.code, lab.running("a")), (0, 1), "{output:?}");
        assert!(lab.count("b", "start res") > 0);
        wait_until_ok(&lab);
        assert!(ok(&lab, "w", "switchover res").contains("stopped on a: "));
        assert_eq!(lab.running("b"), 1);
        for command in ["restart", "switchover"] {
            wait_for("a has recorded who asked", || {
                lab.ctl_history("a", &[]).contains(&format!(" on w asks: {command}"))
            });
        }
    }
}
