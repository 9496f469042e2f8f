//! Tests of `hastmonctl apply`, `reload --dry-run` and `control_group`. Each node has its own configuration file.

mod guards;
mod survivor;
mod undo;

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{wait_for, wait_some};

const NODES: [&str; 3] = ["a", "b", "w"];
const SECRET: &str = "secret \"of the laboratory alone\"";
/// The line for a file apply.key that has the text `one`.
const APPLY_KEY: &str = "apply_key 391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55\n";
/// The user and group ID of `nobody`.
const NOBODY: u32 = 65534;

fn node_lines(lab: &Lab, node: &str) -> String {
    let keyword = if node < "v" { "node" } else { "witness" };
    let (ip, control) = (lab.ip(node), lab.control_socket(node));
    format!("{keyword} {node} {ip}\non {node} {{ control {} listen {ip} }}\n", control.display())
}

/// The script of the witnesses does not exist.
fn resource(lab: &Lab, name: &str) -> String {
    let [a, b] = ["a", "b"].map(|node| format!("on {node} {{ exec {} }}", lab.script(node).display()));
    format!("resource {name} {{\nexec /nonexistent/res.sh\n{a}\n{b}\n}}\n")
}

fn path(lab: &Lab, node: &str) -> PathBuf {
    lab.node_dir(node).join(format!("etc/{node}.conf"))
}

fn text(lab: &Lab, node: &str) -> String {
    fs::read_to_string(path(lab, node)).unwrap()
}

fn edit(lab: &Lab, node: &str, old: &str, new: &str) {
    assert!(text(lab, node).contains(old), "{old}");
    fs::write(path(lab, node), text(lab, node).replace(old, new)).unwrap();
}

fn prepare() -> Lab {
    let lab = Plan::new(&["a", "b", "w", "v"]).loopback();
    let nodes = NODES.map(|node| node_lines(&lab, node)).concat();
    let head =
        format!("{SECRET}\nremote_apply on\n{APPLY_KEY}attempts 5\nlease 5s\nkill_timeout 2s\nstop_timeout 60s\n");
    lab.write_config(&format!("{head}{nodes}{}include ./conf.d/*.conf\n", resource(&lab, "res")));
    for node in lab.nodes() {
        fs::create_dir_all(path(&lab, node).with_file_name("conf.d")).unwrap();
        fs::copy(lab.config(), path(&lab, node)).unwrap();
        let key = path(&lab, node).with_file_name("apply.key");
        fs::write(&key, "one\n").unwrap();
        fs::set_permissions(key, Permissions::from_mode(0o600)).unwrap();
    }
    lab
}

fn start_under(lab: &Lab, node: &str, wrapper: &[&str]) {
    lab.spawn_under(node, wrapper, &["-c", path(lab, node).to_str().unwrap()]);
    wait_for("the daemon answers", || ctl(lab, node, "status").code == 0);
}

fn start(lab: &Lab, witness_wrapper: &[&str]) {
    start_under(lab, "w", witness_wrapper);
    start_under(lab, "a", &[]);
    lab.wait_status("a", "primary", "run");
    start_under(lab, "b", &[]);
    wait_for("b is ready", || lab.res("b").field("standby").starts_with("would take over"));
}

fn cluster() -> Lab {
    let lab = prepare();
    start(&lab, &[]);
    lab
}

fn command(lab: &Lab, node: &str, words: &str) -> Command {
    let mut command = Command::new(hastmonctl());
    command.args(words.split(' ')).args(["--node", node, "-c"]).arg(path(lab, node)).env("SUDO_USER", "alice");
    command
}

fn ctl(lab: &Lab, node: &str, words: &str) -> Output {
    run(&mut command(lab, node, words))
}

/// Runs a command that must end with `code` and print `wanted`. Returns all its output.
#[track_caller]
fn expect(lab: &Lab, node: &str, words: &str, code: i32, wanted: &str) -> String {
    let output = ctl(lab, node, words);
    let all = output.stdout + &output.stderr;
    println!("{node}# hastmonctl {words}\n{all}");
    assert!(output.code == code && all.contains(wanted), "exit code {}: {all}", output.code);
    all
}

#[track_caller]
fn apply(lab: &Lab, node: &str, wanted: &str) -> String {
    let output = expect(lab, node, "apply --yes", 0, wanted);
    NODES.into_iter().for_each(|other| assert_eq!(text(lab, other), text(lab, node)));
    output
}

#[test]
fn dry_run_prints_only_json_whatever_its_outcome() {
    let lab = cluster();
    let dry_run = |code: i32, outcome: &str| {
        let output = ctl(&lab, "a", "apply --dry-run --json");
        let found: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert!(output.code == code && found["outcome"] == outcome, "{output:?}");
        assert!(!output.stdout.contains("of the laboratory"), "{output:?}");
        found
    };
    assert_eq!(dry_run(0, "unchanged")["nodes"].as_array().unwrap().len(), 3);
    edit(&lab, "a", "attempts 5", "attempts 6");
    let b = &dry_run(0, "changes")["nodes"][1];
    assert!(b["name"] == "b" && b["resources"]["res"] == "changed", "{b}");
    assert!(b["diff"].as_str().unwrap().contains("attempts 6") && text(&lab, "b").contains("attempts 5"), "{b}");
    assert_eq!(lab.stop("w"), 0);
    assert_eq!(dry_run(75, "changes")["unreachable"][0], "w");
    edit(&lab, "a", lab.script("b").to_str().unwrap(), "/nonexistent/b.sh");
    assert!(dry_run(78, "refused")["errors"].to_string().contains("/nonexistent/b.sh"));
}

#[test]
fn included_resource_is_added_everywhere_and_a_rollback_removes_it() {
    let lab = cluster();
    expect(&lab, "b", "apply --rollback", 1, "no previous configuration");
    let included = |node| path(&lab, node).with_file_name("conf.d/more.conf");
    fs::write(included("b"), resource(&lab, "more")).unwrap();
    expect(&lab, "b", "reload --dry-run", 0, "+resource more {");
    expect(&lab, "b", "apply --dry-run", 0, "more: will be added, and STARTED");
    expect(&lab, "b", "apply", 64, "add --yes");
    assert!(!included("a").exists() && lab.status("b").len() == 1);
    edit(&lab, "w", "attempts 5", "attempts 9");
    apply(&lab, "b", "warning: w: edits that are not in effect");
    assert!(fs::read_to_string(lab.state_dir("w").join("config.replaced")).unwrap().contains("attempts 9"));
    assert_eq!(fs::metadata(path(&lab, "w")).unwrap().mode() & 0o007, 0, "it holds a secret");
    wait_for("both run", || lab.running("a") + lab.running("b") == 2);
    wait_for("it is recorded", || {
        lab.ctl_history("w", &[]).lines().any(|line| line.contains("apply") && line.contains("alice on b"))
    });
    apply(&lab, "w", "Nothing to do");
    expect(&lab, "w", "apply --rollback --yes", 0, "conf.d/more.conf (removed)");
    assert!(NODES.into_iter().all(|node| !included(node).exists()));
    assert_eq!((lab.running("a"), lab.running("b"), lab.count("a", "stop res")), (1, 0, 0));
    expect(&lab, "a", "apply --rollback --yes", 0, "conf.d/more.conf (new)");
    wait_for("both run again", || lab.running("a") + lab.running("b") == 2);
}

#[test]
fn one_refusal_changes_nothing_anywhere() {
    let lab = cluster();
    let before = text(&lab, "a");
    let is_unchanged = || text(&lab, "w") == before && ctl(&lab, "a", "status").stdout.contains("from 5");
    edit(&lab, "a", "attempts 5", "attempts 6");
    edit(&lab, "a", "b/res.sh", "b/missing.sh");
    expect(&lab, "a", "apply --yes", 78, "node b: res: exec ");
    edit(&lab, "a", "b/missing.sh", "b/res.sh");
    // Only the write fails on b, after w has written.
    fs::create_dir(lab.state_dir("b").join("config.previous")).unwrap();
    expect(&lab, "a", "apply --yes", 1, "node b: cannot write");
    assert!(is_unchanged());
    edit(&lab, "b", "remote_apply on", "");
    expect(&lab, "b", "reload", 0, "");
    expect(&lab, "a", "apply --yes", 78, "node b: it accepts no configuration from other nodes");
    edit(&lab, "a", "attempts 6", "attempts many");
    expect(&lab, "a", "apply --yes", 78, "many");
    expect(&lab, "a", "reload --dry-run", 78, "many");
    assert!(is_unchanged());
}

#[test]
fn failing_check_and_rename_of_a_stopped_resource_are_refused() {
    let lab = cluster();
    edit(&lab, "b", "resource res {", "resource res {\ncheck command /bin/false timeout 5s");
    expect(&lab, "b", "apply --yes", 78, "node a: res: check command /bin/false fails");
    edit(&lab, "b", "/bin/false", "/bin/true");
    expect(&lab, "b", "apply --dry-run", 0, "Nothing will be started");
    expect(&lab, "b", "stop res", 0, "stopped");
    edit(&lab, "b", "resource res", "resource new");
    expect(&lab, "b", "apply --yes", 78, "it is stopped, and would start");
}

#[test]
fn secret_cannot_be_removed() {
    let lab = cluster();
    edit(&lab, "a", SECRET, "");
    for command in ["apply --yes", "reload"] {
        expect(&lab, "a", command, 78, "res has no secret");
    }
    assert!(text(&lab, "b").contains(SECRET));
}

#[test]
fn interrupted_rename_excludes_other_runs_and_can_be_repeated() {
    let lab = cluster();
    lab.before_hook("a", "stop", "for _ in $(seq 500); do [ -e \"$lab/go\" ] || sleep 0.1; done");
    edit(&lab, "b", "resource res", "resource new");
    let mut first = command(&lab, "b", "apply --yes --wait 1h").stdout(Stdio::null()).spawn().unwrap();
    lab.wait_call("a", "stop res", 1);
    expect(&lab, "b", "apply --dry-run", 0, "res: will be STOPPED on a");
    expect(&lab, "b", "apply --yes", 1, "another apply is running on this node");
    edit(&lab, "w", "attempts 5", "attempts 6");
    expect(&lab, "w", "apply --yes", 1, "another apply is running on b");
    first.kill().unwrap();
    first.wait().unwrap();
    fs::write(lab.dir().join("go"), "").unwrap();
    apply(&lab, "b", "in effect on a, b, w");
    let changes = || {
        let calls = lab.events().into_iter().map(|event| event.call());
        calls.filter(|call| call.starts_with("up ") || call.starts_with("down ")).collect::<Vec<_>>()
    };
    wait_for("the new name runs", || changes().len() >= 3);
    assert_eq!(changes(), ["up res", "down res", "up new"]);
}

mod slow {
    use super::*;

    #[test]
    fn absent_node_is_out_of_date_until_the_next_apply_even_with_a_new_secret() {
        let lab = cluster();
        lab.stop("w");
        edit(&lab, "a", "laboratory alone\"", "laboratory, renewed\"\nmax_hooks 7");
        let shown = expect(&lab, "a", "apply --yes", 75, "w was not reached");
        assert!(shown.contains("-secret ********\n+secret ********\n") && !shown.contains("laboratory"));
        start_under(&lab, "w", &[]);
        let is_current = || {
            let view: Value = serde_json::from_str(&ctl(&lab, "b", "cluster --json").stdout).unwrap();
            view["nodes"].as_array()?.iter().find(|node| node["name"] == "w")?["same_configuration"].as_bool()
        };
        assert!(!wait_some("w has answered", is_current));
        apply(&lab, "b", "Changes on w:");
        assert!(wait_some("w has answered", is_current));
        assert_eq!(lab.count("a", "stop res"), 0);
    }

    #[test]
    fn control_group_may_read_and_change_nothing() {
        if hastmon_harness::hosts::are_skipped() {
            return;
        }
        let lab = cluster();
        fs::set_permissions(lab.dir(), Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(path(&lab, "a"), Permissions::from_mode(0o600)).unwrap();
        let socket = lab.control_socket("a");
        let as_group = |gid, words| run(command(&lab, "a", words).arg("--control").arg(&socket).uid(NOBODY).gid(gid));
        assert_eq!(as_group(NOBODY, "status").code, 71);
        let line = format!("control_group {}", run(Command::new("id").args(["-gn", "65534"])).stdout);
        edit(&lab, "a", "attempts 5\n", &line);
        apply(&lab, "a", "");
        wait_for("the group has access", || as_group(NOBODY, "status").code == 0);
        for words in ["status --json", "explain res", "cluster", "history", "history --cluster"] {
            let output = as_group(NOBODY, words);
            assert!(output.stdout.contains("res"), "{words}: {output:?}");
        }
        for words in ["role init res", "pause res", "switchover res", "reload", "apply --rollback --yes", "stop res"] {
            let output = as_group(NOBODY, words);
            assert!(output.code == 1 && output.stderr.contains("control_group"), "{words}: {output:?}");
        }
        assert_ne!(as_group(NOBODY, "leave").code, 0);
        assert_eq!(as_group(NOBODY - 1, "status").code, 71);
        edit(&lab, "a", &line, "control_group no-such-group\n");
        apply(&lab, "a", "");
        wait_for("it is logged", || lab.log_text("a").contains("no such group"));
        assert_eq!((as_group(NOBODY, "status").code, lab.count("a", "stop res")), (71, 0));
    }

    #[test]
    fn node_is_added_and_removed_without_an_interruption() {
        let lab = cluster();
        let lines = node_lines(&lab, "v");
        edit(&lab, "b", "resource res", &format!("{lines}resource res"));
        wait_for("v is missed", || ctl(&lab, "b", "apply --yes").stderr.contains("the new node v does not answer"));
        fs::copy(path(&lab, "b"), path(&lab, "v")).unwrap();
        start_under(&lab, "v", &[]);
        apply(&lab, "b", "in effect on a, b, v, w");
        wait_for("v votes", || lab.res("a").field("lease").contains("4 of 4"));
        edit(&lab, "b", &lines, "");
        wait_for("the first change is complete", || ctl(&lab, "b", "apply --dry-run").code == 0);
        apply(&lab, "b", "v will leave the cluster");
        wait_for("three vote", || lab.res("a").field("lease").contains("3 of 3"));
        assert_eq!(lab.count("a", "stop res"), 0);
    }

    #[test]
    fn unprivileged_witness_with_its_own_secret_file_is_kept_current() {
        if hastmon_harness::hosts::are_skipped() {
            return;
        }
        let lab = prepare();
        let set_secret = |node: &str, secret: &str| {
            fs::write(lab.node_dir(node).join("etc/cluster.key"), secret).unwrap();
            fs::set_permissions(lab.node_dir(node).join("etc/cluster.key"), Permissions::from_mode(0o600)).unwrap();
        };
        for node in NODES {
            set_secret(node, "the first of the laboratory");
            edit(&lab, node, SECRET, "secret_file cluster.key");
        }
        fs::create_dir(lab.state_dir("w")).unwrap();
        fs::set_permissions(lab.dir(), Permissions::from_mode(0o755)).unwrap();
        run(Command::new("chown").args(["-R", "65534:65534"]).arg(lab.node_dir("w")).arg(lab.state_dir("w")));
        start(&lab, &["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]);
        set_secret("a", "the second of the laboratory");
        set_secret("b", "the second of the laboratory");
        expect(&lab, "a", "apply --yes", 78, "w would have a different secret than a");
        set_secret("w", "the second of the laboratory");
        apply(&lab, "a", "The secret will change on a, b, w");
        edit(&lab, "a", "/res.sh", "/./res.sh");
        let directory = lab.node_dir("w").join("etc");
        fs::set_permissions(&directory, Permissions::from_mode(0o555)).unwrap();
        expect(&lab, "a", "apply --yes", 78, "node w: cannot replace");
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
        assert_eq!(lab.count("a", "stop res"), 0);
        apply(&lab, "a", "res: will be RESTARTED on a");
        lab.wait_call("a", "up res", 2);
    }
}
