//! Tests of a cluster configured with `node` lines. It starts by itself, survives the loss of any one host, and works
//! with nodes that use the old configuration format.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::{assert_stays, wait_for, wait_some};

const NODES: [&str; 3] = ["a", "b", "w"];
/// For a machine that runs many tests at once.
const LONG_LEASE: &str = "lease 5s\nstop_timeout 5s\n";
const BEYOND_DEFAULT_LEASE: Duration = Duration::from_secs(4);

/// A short configuration, plus the separate sockets and scripts that nodes on one machine need.
fn node_lines_config(lab: &Lab, nodes: &[&str]) -> String {
    let mut text = "secret \"of the laboratory alone\"\n".to_owned() + LONG_LEASE;
    for node in nodes {
        let keyword = if *node == "w" { "witness" } else { "node" };
        text += &format!("{keyword} {node} {}\n", lab.ip(node));
        text += &format!(
            "on {node} {{ control {} listen {} }}\n",
            lab.control_socket(node).display(),
            lab.listen_address(node)
        );
    }
    text += "resource res {\n";
    for node in nodes {
        text += &format!("on {node} {{ exec {} }}\n", lab.script(node).display());
    }
    text + "}\n"
}

fn cluster() -> Lab {
    let lab = Plan::new(&NODES).loopback();
    lab.write_config(&node_lines_config(&lab, &NODES));
    lab
}

/// The node on which the resource runs.
fn runs_on(lab: &Lab) -> String {
    let found = || lab.nodes().find(|node| lab.running(node) > 0).map(str::to_owned);
    wait_some("the resource runs somewhere", found)
}

#[test]
fn losing_any_host_causes_at_most_a_takeover() {
    let lab = cluster();
    lab.start_all();
    let first = runs_on(&lab);
    lab.power_off("w");
    lab.power_off(&first);
    lab.start("w");
    let other = if first == "a" { "b" } else { "a" };
    lab.wait_runs(other);
}

/// The lines in which `check` reports that another node has a different configuration.
fn config_mismatches(lab: &Lab, node: &str) -> Vec<String> {
    let text = lab.ctl(node, &["check"]).stdout;
    text.lines().filter(|line| line.contains("has a different configuration")).map(str::to_owned).collect()
}

#[test]
fn old_configuration_and_its_short_form_work_in_one_cluster() {
    let lab = Plan::new(&NODES).set("lease", "5").set("stop_timeout", "5").loopback();
    let new = lab.dir().join("new.conf");
    assert!(lab.ctl("a", &["dump", "--short"]).stderr.contains("No daemon accepts the short form yet"));
    lab.write_config(&format!("secret \"of the laboratory alone\"\n{}", lab.standard_config()));
    let output = lab.ctl("a", &["dump", "--short", "-o", new.to_str().unwrap()]);
    assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (0, "", ""));
    assert_eq!(fs::metadata(&new).unwrap().permissions().mode() & 0o777, 0o600);
    let text = fs::read_to_string(&new).unwrap();
    assert!(text.contains("\nnode b tcp4://") || text.starts_with("node a tcp4://"), "{text}");
    let dump =
        |file: &Path, node: &str| run(Command::new(hastmonctl()).args(["dump", "-n", node, "-c"]).arg(file)).stdout;
    for node in NODES {
        assert_eq!(dump(&new, node), dump(&lab.config(), node));
    }
    lab.start("a");
    lab.start("w");
    lab.spawn_with("b", &["-c", new.to_str().unwrap()]);
    wait_for("b answers", || lab.ctl("b", &["status"]).code == 0);
    lab.standard_roles();
    lab.wait_status("a", "primary", "run");
    wait_for("all are connected", || !lab.ctl("a", &["check"]).stdout.contains("Not connected"));
    NODES.into_iter().for_each(|node| assert_eq!(config_mismatches(&lab, node), [""; 0], "{node}"));
}

#[test]
fn check_shows_the_progress_of_adding_a_node_on_any_node() {
    let lab = Plan::new(&["a", "b", "w", "c"]).loopback();
    lab.write_config(&node_lines_config(&lab, &NODES));
    NODES.into_iter().for_each(|node| lab.start(node));
    runs_on(&lab);
    let wait_check = |node: &str, part: &str| {
        wait_for(&format!("check on {node} says {part:?}"), || {
            let text = lab.ctl(node, &["check"]).stdout;
            text.lines().any(|line| line.contains("have these nodes") && line.contains(part))
        });
    };
    wait_check("a", " a b w");
    lab.write_config(&node_lines_config(&lab, &["a", "b", "w", "c"]));
    wait_check("b", "none yet: hastmon still runs here with a b w. Next: hastmonctl reload");
    let reload = |node: &str| wait_for(&format!("{node} reloads"), || lab.ctl(node, &["reload"]).code == 0);
    reload("a");
    wait_check("a", "copy the configuration to b and w, and run hastmonctl reload there");
    wait_check("a", "Not connected: c");
    reload("w");
    reload("b");
    lab.start("c");
    ["a", "b", "w", "c"].into_iter().for_each(|node| wait_check(node, " a b c w"));
}

#[test]
fn node_removed_while_running_the_service_is_named_and_reports_successors() {
    let all = ["a", "b", "w", "c"];
    let lab = Plan::new(&all).loopback();
    lab.write_config(&node_lines_config(&lab, &all));
    all.into_iter().for_each(|node| lab.start(node));
    let first = runs_on(&lab);
    wait_for("c has it", || first == "c" || lab.ctl(&first, &["switchover", "res", "c"]).code == 0);
    lab.write_config(&node_lines_config(&lab, &NODES));
    for node in NODES {
        wait_for(&format!("{node} reloads"), || lab.ctl(node, &["reload"]).code == 0);
    }
    let socket = lab.control_socket("c");
    let explain = || {
        let explanation = lab.ctl("c", &["explain", "--control", socket.to_str().unwrap(), "res"]).stdout;
        explanation.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    wait_for("c does not promise that nobody follows", || {
        let explanation = explain();
        explanation.contains("If c fails, one of them may take over") && !explanation.contains("nobody takes over")
    });
    let output = lab.ctl("a", &["switchover", "res", "a"]);
    assert!(
        output.code == 1 && output.stderr.contains("On c: hastmonctl switchover res a"),
        "{output:?} {}",
        explain()
    );
}

#[test]
fn replacing_a_node_takes_two_changes_and_check_refuses_both_at_once() {
    let lab = Plan::new(&["a", "b", "w", "c"]).loopback();
    lab.write_config(&node_lines_config(&lab, &NODES));
    NODES.into_iter().for_each(|node| lab.start(node));
    runs_on(&lab);
    lab.write_config(&node_lines_config(&lab, &["a", "c", "w"]));
    wait_for("check says that a reload would be refused", || {
        let check = lab.ctl("a", &["check"]);
        check.code != 0 && check.stdout.contains("one reload may add or remove one node (here b, c change). Next: ")
    });
    assert!(lab.ctl("a", &["reload"]).stderr.contains("one reload may add or remove one node"));
    let reload = |nodes: &[&str]| {
        let is_done = |node: &str| lab.ctl(node, &["reload"]).code == 0;
        nodes.iter().for_each(|node| wait_for(&format!("{node} reloads"), || is_done(node)));
    };
    lab.write_config(&node_lines_config(&lab, &["a", "b", "w", "c"]));
    reload(&NODES);
    lab.start("c");
    lab.write_config(&node_lines_config(&lab, &["a", "w", "c"]));
    reload(&["a", "w", "c"]);
    wait_for("b is to be stopped", || {
        lab.log_text("a").contains("b was removed: stop and disable hastmon on that host")
    });
    wait_for("b has left", || lab.log_text("b").contains("to init: this host was removed"));
}

fn setup(file: &Path, arguments: &[&str]) -> Output {
    run(Command::new(hastmonctl()).args(["setup", "-n", "a", "-c"]).arg(file).args(arguments))
}

#[test]
fn setup_fails_with_a_world_writable_script() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("web.sh");
    fs::write(&script, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o777)).unwrap();
    let file = dir.path().join("hastmon.conf");
    let script = script.to_str().unwrap();
    let output = setup(&file, &["a=192.0.2.1", "b=192.0.2.2", "--exec", script]);
    assert!(output.code == 78 && output.stdout.contains(&format!(": chmod go-w {script}\n")), "{output:?}");
    assert!(file.exists() && output.stdout.contains("is written"), "{output:?}");
}

#[test]
fn setup_writes_the_configuration_once_and_explains_what_two_hosts_lack() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("etc/hastmon.conf");
    let missing = run(Command::new(hastmon()).args(["-F", "-n", "a", "-c"]).arg(&file));
    assert!(missing.code == 66 && missing.stderr.contains("hastmonctl setup"), "{missing:?}");
    assert_eq!(setup(&file, &[]).code, 64, "there is nobody to ask");
    let wrong = setup(&file, &["a=192.0.2.1", "b=192.0.2.1"]);
    assert!(wrong.code == 78 && wrong.stderr.contains("`b` has the same address as `a`"), "{wrong:?}");
    assert!(!file.exists());
    let pair = setup(&file, &["a=192.0.2.1", "b=192.0.2.2", "--exec", "/bin/true"]);
    assert_eq!((pair.code, fs::metadata(&file).unwrap().permissions().mode() & 0o777), (0, 0o600), "{pair:?}");
    for part in ["scp -p", "192.0.2.2:", "hastmon", "witness NAME ADDRESS", "fence PATH"] {
        assert!(pair.stdout.contains(part), "{part}: {}", pair.stdout);
    }
    let text = fs::read_to_string(&file).unwrap();
    assert_eq!(setup(&file, &["a=192.0.2.1"]).code, 1);
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
    let check = run(Command::new(hastmonctl()).args(["check", "-n", "b", "-c"]).arg(&file));
    assert!(!check.stdout.contains("no key"), "{}", check.stdout);
}

mod heavy {
    use super::*;

    #[test]
    fn killed_daemon_is_restarted_within_the_default_lease() {
        let lab = cluster();
        lab.write_config(&node_lines_config(&lab, &NODES).replace(LONG_LEASE, ""));
        lab.start_all();
        let node = &runs_on(&lab);
        let wait_for_votes = || wait_for("all nodes vote", || lab.res(node).field("lease").contains("3 of 3 votes"));
        lab.wait_status(node, "primary", "run");
        wait_for_votes();
        let (worker, service) = (lab.res(node).worker.unwrap(), lab.services(node));
        for _ in 0..3 {
            lab.kill(node);
            lab.start(node);
            wait_for_votes();
        }
        assert_stays(BEYOND_DEFAULT_LEASE, "the same service runs", || lab.services(node) == service);
        assert_eq!((lab.res(node).worker, lab.count(node, "stop res")), (Some(worker), 0));
    }
}

mod slow {
    use super::*;

    #[test]
    fn service_starts_by_itself_and_again_after_total_power_loss() {
        let lab = cluster();
        lab.start_all();
        let first = runs_on(&lab);
        assert!(first != "w", "a witness runs nothing");
        for missing in NODES {
            NODES.into_iter().for_each(|node| lab.power_off(node));
            NODES.into_iter().filter(|node| *node != missing).for_each(|node| lab.start(node));
            let found = runs_on(&lab);
            assert!(found != missing && found != "w", "{found} runs it without {missing}");
            lab.start(missing);
            wait_for("all are connected", || !lab.ctl("a", &["check"]).stdout.contains("Not connected"));
            assert_eq!(runs_on(&lab), found, "nobody is interrupted for a preference");
        }
    }
}
