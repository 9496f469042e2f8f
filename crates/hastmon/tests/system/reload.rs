//! Tests of reloading the configuration by signal and by `hastmonctl reload`: what changes and what is left alone. An
//! invalid configuration must change nothing.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;

use crate::hostile::client::{gets_status, inquire};
use crate::hostile::wait_steady;
use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{PORT, encode, poll_of};
use hastmon_harness::plan::Plan;
use hastmon_harness::process::{self, descriptors, title};
use hastmon_harness::time::{wait_for, wait_some};

mod addresses;
mod apply;
pub(crate) mod parameters;

/// The exit code for an invalid configuration.
const CONFIG: i32 = 78;

/// A hook that runs until it gets SIGTERM, and logs that.
const HANGS: &str = "trap 'log terminated; exit 1' TERM; log hung; sleep 1000 & wait";

/// A hook that takes two seconds, and logs if it gets SIGTERM before that. A running hook keeps its timeout, so this one
/// shows a shorter timeout whenever the worker gets it.
const TAKES_TWO_SECONDS: &str = "trap 'log terminated; exit 1' TERM; log slow; sleep 2 & wait";

/// The four scopes in which a parameter can be set for node a, from the outermost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Top,
    Node,
    Resource,
    ResourceOnNode,
}

use Scope::{Node, Resource, ResourceOnNode, Top};

/// A configuration for node a alone, with the test's lines added in their scopes. `@x` stands for the address of node
/// x.
pub(crate) fn config_text(lab: &Lab, lines: &[(Scope, &str)]) -> String {
    let at = |scope: Scope| -> String {
        lines.iter().filter(|(have, _)| *have == scope).map(|(_, line)| format!("{line}\n")).collect()
    };
    let has = |keyword: &str| lines.iter().any(|(_, line)| line.starts_with(keyword));
    let unless = |keyword: &str, line: String| if has(keyword) { String::new() } else { line };
    let text = [
        // The lease lasts `complaint_count` heartbeats, and a secondary takes over after as many. Set it high, because a
        // test may take minutes on a busy machine.
        "timeout 20\ncomplaint_count 10000\ncomplaint_interval 3600\n".to_owned(),
        unless("heartbeat_interval", "heartbeat_interval 200ms\n".to_owned()),
        at(Top),
        "on a {\n".to_owned(),
        unless("control", format!("control {}\n", lab.control_socket("a").display())),
        unless("listen", format!("listen {}\n", lab.listen_address("a"))),
        at(Node),
        "}\nresource res {\n".to_owned(),
        at(Resource),
        format!("on a {{\nexec {}\n", lab.script("a").display()),
        unless("remote", "remote none\n".to_owned()),
        at(ResourceOnNode),
        "}\n}\n".to_owned(),
    ]
    .concat();
    ["b", "c", "w", "x"].iter().fold(text, |text, node| text.replace(&format!("@{node}"), &lab.address(node)))
}

fn reload(lab: &Lab, node: &str) -> Output {
    lab.ctl(node, &["reload"])
}

/// Reloads the configuration, asserts success, and returns the command's output.
#[track_caller]
pub(crate) fn reload_ok(lab: &Lab, node: &str) -> String {
    let output = reload(lab, node);
    assert_eq!(output.code, 0, "reload on {node}: {output:?}");
    output.stdout
}

/// The sockets that a process has open, including those passed between processes.
fn sockets(pid: i32) -> BTreeSet<String> {
    descriptors(pid).into_iter().map(|(_, target)| target).filter(|target| target.starts_with("socket:")).collect()
}

/// The workers of a node with their connections.
fn workers(lab: &Lab, node: &str) -> Vec<(String, i32, BTreeSet<String>)> {
    let worker = |pid: i32| Some((title(pid).filter(|title| title.starts_with("hastmon: "))?, pid, sockets(pid)));
    let mut all: Vec<_> = lab.started(node).into_iter().filter_map(worker).collect();
    all.sort();
    all
}

/// Whether a request from this address gets a reply.
fn answers(from: Ipv4Addr, to: SocketAddrV4) -> bool {
    inquire(from, to).is_some()
}

/// Whether a request on this control socket gets a reply.
fn control_answers(path: &Path) -> bool {
    let Ok(mut stream) = UnixStream::connect(path) else { return false };
    stream.write_all(&encode(&poll_of("res"))).is_ok() && stream.read_exact(&mut [0; 5]).is_ok()
}

#[test]
fn unchanged_configuration_touches_nothing() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    wait_steady(&lab);
    let state = |node: &str| (workers(&lab, node), lab.services(node), lab.res(node).role);
    let before = ["a", "b"].map(state);
    let witness = lab.worker("w", "hastmon: res (watchdog)");
    for node in ["a", "b", "w"] {
        assert!(reload_ok(&lab, node).contains("1 as before"));
        lab.signal(node, Signal::HUP);
        wait_for("the signal is obeyed", || lab.log_text(node).matches("the configuration is in force").count() == 2);
    }
    let heartbeats = lab.count("a", "status res");
    lab.wait_call("a", "status res", heartbeats + 3);
    assert_eq!(["a", "b"].map(state), before);
    assert_eq!(lab.worker("w", "hastmon: res (watchdog)"), witness);
    assert_eq!((lab.count("a", "connect res"), lab.count("a", "start res"), lab.count("w", "complain res")), (1, 1, 0));
}

#[test]
fn changing_one_resource_does_not_touch_another() {
    let names = ["one", "two"].map(str::to_owned);
    let lab = Plan::new(&["a", "b"]).resources(names).loopback();
    lab.run_standard();
    let connected = || lab.status("a").iter().all(|block| block.remotes[0].1.as_deref() == Some("connected"));
    wait_for("both run and are connected", || lab.running("a") == 2 && connected());
    let before = (workers(&lab, "a"), workers(&lab, "b"), lab.services("a"));
    let config = lab.standard_config();
    lab.write_config(&config.replace("resource two {", "resource two {\nattempts 77\nhook_timeout 7"));
    for node in ["a", "b"] {
        let changes = reload_ok(&lab, node);
        assert!(changes.contains("1 changed (two)") && changes.contains("1 as before"), "{changes}");
    }
    wait_for("it is in force", || lab.ctl("a", &["status", "two"]).stdout.contains("from 77"));
    let calls = lab.count("a", "status two");
    lab.wait_call("a", "status two", calls + 3);
    assert_eq!((workers(&lab, "a"), workers(&lab, "b"), lab.services("a")), before, "nor its own connections");
}

// Invalid configurations.

#[test]
fn invalid_configuration_changes_nothing_and_the_reason_is_reported() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.run_standard();
    let good = lab.standard_config();
    let taken = TcpListener::bind((lab.ip("x"), PORT)).unwrap();
    wait_steady(&lab);
    let state = || {
        let mut status = lab.res("a");
        // These lines show times.
        status.lease.retain(|name, _| !["lease", "votes", "lateness"].contains(&name.as_str()));
        (workers(&lab, "a"), lab.services("a"), status)
    };
    let before = state();
    let listen = |address: &str| good.replacen(&format!("listen tcp4://{}", lab.listen_address("a")), address, 1);
    let control = |path: &str| {
        let old = format!("control uds://{}", lab.control_socket("a").display());
        good.replacen(&old, &format!("control {path}"), 1)
    };
    let new_socket = lab.node_dir("a").join("new-control");
    let both = format!("control {}", new_socket.display());
    let no_section = good.replace("\ton a {", "\ton somebody-else {");
    let faults: Vec<(String, String)> = vec![
        (format!("{good}nonsense here\n"), "unknown parameter `nonsense`".to_owned()),
        (format!("{good}resource res {{ on a {{ remote none }} }}\n"), "resource".to_owned()),
        (no_section, "resource `res` has no section for this node".to_owned()),
        (good.split_once("resource").unwrap().0.to_owned(), "the configuration has no resource".to_owned()),
        (listen("listen 192.0.2.77"), "Cannot listen on 192.0.2.77".to_owned()),
        (listen(&format!("listen {}", lab.address("x"))), "Address already in use".to_owned()),
        (listen("listen tcp4://no-such-host.invalid"), "Cannot listen on tcp4://no-such-host.invalid".to_owned()),
        (control("/no/such/directory/control"), "/no/such/directory/control".to_owned()),
        (control(&lab.config().display().to_string()), "is not a socket".to_owned()),
        (control(&lab.control_socket("b").display().to_string()), "Another daemon answers".to_owned()),
        (listen(&format!("listen 192.0.2.77\n{both}")), "Cannot listen on 192.0.2.77".to_owned()),
    ];
    let socket = lab.control_socket("a").display().to_string();
    let refused = |why: &str, times: usize| {
        let output = lab.ctl("a", &["reload", "--control", &socket]);
        assert_eq!((output.code, output.stdout.as_str()), (CONFIG, ""), "{why}: {output:?}");
        assert!(output.stderr.contains(why), "{why}: {}", output.stderr);
        assert!(output.stderr.contains("keeps its previous configuration"), "{}", output.stderr);
        lab.signal("a", Signal::HUP);
        let expected =
            || lab.log_text("a").matches("reload failed, the previous configuration stays in effect: ").count();
        wait_for(&format!("the log mentions {why}"), || expected() == times);
        assert!(lab.log_text("a").lines().rev().take(3).any(|line| line.contains(why)), "{why}: {}", lab.log_text("a"));
    };
    for (at, (text, why)) in faults.iter().enumerate() {
        assert_ne!(*text, good, "{why}");
        lab.write_config(text);
        refused(why, 2 * (at + 1));
        assert!(!new_socket.exists(), "what was opened for it is closed again");
    }
    fs::write(lab.config(), b"timeout \xff\n").unwrap();
    refused("this is not UTF-8 text", 2 * faults.len() + 2);
    fs::remove_file(lab.config()).unwrap();
    refused("Cannot read the configuration", 2 * faults.len() + 4);
    lab.write_config(&good);
    assert_eq!(state(), before);
    drop(taken);
    assert!(reload_ok(&lab, "a").contains("1 as before"));
    // Without --control, hastmonctl reads the configuration itself and reports the error.
    lab.write_config(&format!("{good}nonsense here\n"));
    let output = reload(&lab, "a");
    assert_eq!(output.code, CONFIG);
    assert!(output.stderr.contains("unknown parameter `nonsense`"), "{}", output.stderr);
}

// Adding and removing resources and nodes.

fn names(lab: &Lab, node: &str) -> Vec<String> {
    lab.status(node).into_iter().map(|block| block.name).collect()
}

#[test]
fn added_resource_takes_its_role_and_removed_resource_is_stopped() {
    let lab = Plan::new(&["a"]).in_resource("role_on_start secondary\nauto_takeover off").loopback();
    lab.start_all();
    let of = |name: &str, role: &str| {
        let config = lab.standard_config().replace("role_on_start secondary", &format!("role_on_start {role}"));
        config.split_once("resource res").map(|(_, block)| format!("resource {name}{block}")).unwrap()
    };
    let globals = lab.standard_config().split_once("resource res").map(|(globals, _)| globals.to_owned()).unwrap();
    let config = |resources: &[(&str, &str)]| {
        let blocks = resources.iter().map(|(name, role)| of(name, role));
        lab.write_config(&(globals.clone() + &blocks.collect::<String>()));
    };
    config(&[("zero", "init"), ("one", "primary"), ("res", "secondary")]);
    let changes = reload_ok(&lab, "a");
    assert!(changes.contains("2 added (zero, one), 1 as before"), "{changes}");
    wait_for("it runs", || lab.services("a").len() == 1);
    assert_eq!(names(&lab, "a"), ["zero", "one", "res"], "in the order of the file");
    assert_eq!(
        lab.status("a").iter().map(|block| block.role.as_str()).collect::<Vec<_>>(),
        ["init", "primary", "secondary"]
    );
    config(&[("res", "secondary"), ("zero", "init")]);
    let changes = reload_ok(&lab, "a");
    assert!(changes.contains("1 removed (one), 2 as before"), "{changes}");
    lab.wait_call("a", "down one", 1);
    wait_for("it is gone", || names(&lab, "a") == ["res", "zero"]);
    assert_eq!(lab.workers("a"), ["hastmon: res (secondary)"]);
    let output = lab.ctl("a", &["role", "primary", "one"]);
    let expected = "[WARNING] [one] Received error 1 from hastmon.\n\
        [ERROR] there is no resource one on this node; there are: res, zero\n";
    assert_eq!((output.code, output.stderr.as_str()), (1, expected));
    let locks = || {
        fs::read_dir(lab.node_dir("a"))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            // Next to each lock, the worker records which hook is running.
            .filter(|name| name.starts_with("pid.") && !name.ends_with("~call"))
            .count()
    };
    wait_for("its lock is gone", || locks() == 1);
}

#[test]
fn failed_stop_on_removal_or_init_is_reported_everywhere_and_retried() {
    let lab = Plan::new(&["a"]).resources(["res", "other"].map(str::to_owned)).loopback();
    let config = lab.standard_config();
    let (head, tail) = (config.find("resource res").unwrap(), config.find("resource other").unwrap());
    lab.start("a");
    for (times, command) in [&["role", "init", "res"][..], &["reload"]].into_iter().enumerate() {
        lab.ctl("a", &["role", "primary", "res"]);
        wait_for("it runs", || lab.running("a") == 1 && lab.res("a").state.as_deref() == Some("run"));
        lab.before_hook("a", "stop", "log refused; exit 2");
        if command == ["reload"] {
            lab.write_config(&(config[..head].to_owned() + &config[tail..]));
        }
        lab.ctl("a", command);
        for (args, expected) in [
            (&["explain", "res"][..], "but stop has failed: it MAY STILL RUN there"),
            (&["status", "res"], "  script: stop: "),
            (&["check"], "! res: stop has failed on a, so it may still run there"),
            (&["status", "--probe"], "CRITICAL: "),
        ] {
            let printed = || lab.ctl("a", args).stdout;
            wait_for(expected, || {
                printed().contains(expected)
                    || printed().split_whitespace().collect::<Vec<_>>().join(" ").contains(expected)
            });
        }
        lab.clear_before("a", "stop");
        lab.wait_call("a", "down res", times + 1);
        wait_for("it is known", || !lab.ctl("a", &["check"]).stdout.contains("stop has failed"));
    }
    wait_for("it is gone", || names(&lab, "a") == ["other"]);
}

#[test]
fn check_warns_that_a_reload_would_stop_the_resource_and_explains_renaming() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    let check = || lab.ctl("a", &["check"]).stdout;
    assert!(!check().contains(": runs here"), "{}", check());
    let config = lab.standard_config();
    let script = lab.script("a").display().to_string();
    lab.write_config(&config.replace(&script, "/other.sh"));
    let expected = "hastmonctl reload restarts it";
    assert!(check().contains(expected), "{}", check());
    lab.write_config(&config.replace("resource res {", "resource new {"));
    assert!(check().contains("new is new and has the same definition"), "{}", check());
    assert!(!lab.ctl("b", &["check"]).stdout.contains(": runs here"));
    // Follow the advice in that message.
    assert_eq!(lab.ctl("a", &["pause", "res"]).code, 0);
    let changes = reload_ok(&lab, "a");
    assert!(changes.ends_with("1 added (new), 1 removed (res), 0 as before. Stops here: res.\n"), "{changes}");
    wait_for("it is stopped", || names(&lab, "a") == ["new"]);
    assert_eq!(lab.ctl("a", &["role", "primary", "new"]).code, 0);
    for node in ["w", "b"] {
        assert!(!reload_ok(&lab, node).contains("Stops here"));
    }
    lab.wait_status("a", "primary", "run");
    assert_eq!((lab.count("b", "start res"), lab.count("b", "start new")), (0, 0));
}

#[test]
fn resource_added_again_during_its_removal_is_stopped_first() {
    let plan = Plan::new(&["a", "b"]).resources(["res", "other"].map(str::to_owned));
    let lab = plan.in_resource("lease 1h\nstop_timeout 1h\nauto_takeover off").loopback();
    let with = |role: &str| {
        lab.standard_config().replacen("resource res {", &format!("resource res {{\nrole_on_start {role}"), 1)
    };
    let without = {
        let config = lab.standard_config();
        let (head, tail) = (config.find("resource res").unwrap(), config.find("resource other").unwrap());
        config[..head].to_owned() + &config[tail..]
    };
    // b only votes, in the role init.
    lab.start_all();
    lab.before_hook("a", "stop", "log stopping; while [ -e $dir/slow ]; do sleep 0.05; done");
    for (times, role) in ["primary", "secondary", "init", "primary"].into_iter().enumerate() {
        lab.ctl("a", &["role", "primary", "res"]);
        wait_for("it runs", || lab.running("a") == 1);
        assert!(gets_status(lab.ip("b"), lab.listen_address("a")));
        fs::write(lab.node_dir("a").join("slow"), "").unwrap();
        lab.write_config(&without);
        let changes = reload_ok(&lab, "a");
        assert!(changes.contains("1 removed (res)"), "{changes}");
        lab.wait_call("a", "stopping", times + 1);
        // The resource accepts no commands or connections while it is being removed.
        let output = lab.ctl("a", &["role", "secondary", "res"]);
        let expected = "[WARNING] [res] Received error 1 from hastmon.\n\
            [ERROR] resource res was removed from this node's configuration and is being stopped\n";
        assert_eq!((output.code, output.stderr.as_str()), (1, expected));
        assert!(!gets_status(lab.ip("b"), lab.listen_address("a")));
        lab.write_config(&with(role));
        let changes = reload_ok(&lab, "a");
        assert!(changes.contains("1 added (res)"), "{changes}");
        fs::remove_file(lab.node_dir("a").join("slow")).unwrap();
        lab.wait_call("a", "down res", times + 1);
        let block = || lab.status("a").into_iter().find(|block| block.name == "res").unwrap();
        match role {
            "init" => wait_for("it is off", || block().role == "init" && lab.workers("a").is_empty()),
            "primary" => wait_for("it runs again", || block().state.as_deref() == Some("run")),
            _ => wait_for("it is stopped", || block().role == role && block().state.as_deref() == Some("stopped")),
        }
        assert_eq!(lab.running("a"), usize::from(role == "primary"));
    }
}

#[test]
fn node_is_removed_and_added_without_a_restart() {
    let lab = Plan::new(&["a", "b", "c"]).loopback();
    lab.run_standard();
    let wait_votes = |votes: &str| wait_for(votes, || lab.res("a").field("lease").contains(votes));
    wait_votes("3 of 3 votes");
    let before = (lab.worker("a", "hastmon: res (primary)"), lab.services("a"));
    let config = lab.standard_config();
    let from = config.find("\ton c {").unwrap();
    let without = config[..from].to_owned() + "}\n";
    // Remove the address of c only from the `remote` lists, not from its `listen` line.
    let in_a_list = |line: &str| line.trim_start().starts_with("remote");
    let text: Vec<String> = without
        .lines()
        .map(|line| if in_a_list(line) { line.replace(&format!(" {}", lab.address("c")), "") } else { line.to_owned() })
        .collect();
    let change_nodes = |text: &str| {
        lab.write_config(text);
        for node in ["a", "b"] {
            wait_for("a quorum uses the current node list", || lab.ctl(node, &["reload", "--dry-run"]).code == 0);
            reload_ok(&lab, node);
        }
    };
    change_nodes(&(text.join("\n") + "\n"));
    wait_votes("2 of 2 votes");
    wait_for("c has lost a", || lab.res("c").remotes.iter().all(|(_, state)| state.as_deref() != Some("connected")));
    change_nodes(&config);
    wait_votes("3 of 3 votes");
    let connected =
        |node: &str| lab.res(node).remotes.iter().filter(|(_, state)| state.as_deref() == Some("connected")).count();
    wait_for("a is connected to both", || connected("a") == 2);
    assert_eq!((lab.worker("a", "hastmon: res (primary)"), lab.services("a")), before);
}

// Concurrent reloads.

#[test]
fn last_read_configuration_wins_when_reloads_overlap() {
    let lab = Plan::new(&["a"]).loopback();
    let text = |count: u32| config_text(&lab, &[(ResourceOnNode, &format!("complaint_count {count}"))]);
    lab.write_config(&text(1));
    lab.start("a");
    // Replace the file with a pipe, so that reading it blocks for as long as the test wants, as on a hung file system.
    let pipe = lab.dir().join("pipe");
    assert_eq!(run(Command::new("mkfifo").arg(&pipe)).code, 0);
    fs::rename(&pipe, lab.config()).unwrap();
    fs::hard_link(lab.config(), &pipe).unwrap();
    let control = lab.control_socket("a");
    lab.signal("a", Signal::HUP);
    wait_for("it is read", || lab.log_text("a").contains("reading the configuration again"));
    let mut writer = fs::OpenOptions::new().write(true).open(&pipe).unwrap();
    let new = lab.dir().join("new");
    fs::write(&new, text(3)).unwrap();
    fs::rename(&new, lab.config()).unwrap();
    std::thread::scope(|scope| {
        let path = control.display().to_string();
        let ask = || {
            let path = path.clone();
            scope.spawn(|| {
                run(Command::new(hastmon_harness::programs::hastmonctl()).args([
                    "reload".to_owned(),
                    "--control".to_owned(),
                    path,
                ]))
            })
        };
        let asked = [ask(), ask()];
        assert!(control_answers(&control), "the daemon does not wait with it");
        writer.write_all(text(2).as_bytes()).unwrap();
        drop(writer);
        for output in asked.map(|asked| asked.join().unwrap()) {
            assert_eq!(output.code, 0, "{output:?}");
        }
    });
    let status = lab.ctl("a", &["status"]).stdout;
    assert!(status.contains("(threshold 3)"), "{status}");
}

#[test]
fn many_concurrent_reloads_are_all_answered() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.run_standard();
    let before = workers(&lab, "a");
    let config = lab.config().display().to_string();
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..8)
            .map(|_| {
                let mut command = Command::new(hastmon_harness::programs::hastmonctl());
                command.args(["reload", "-n", "a", "-c", &config]);
                scope.spawn(move || run(&mut command))
            })
            .collect();
        (0..8).for_each(|_| lab.signal("a", Signal::HUP));
        for output in all.into_iter().map(|one| one.join().unwrap()) {
            assert_eq!(output.code, 0, "{output:?}");
        }
    });
    assert_eq!(workers(&lab, "a"), before);
}

#[test]
fn stopping_daemon_refuses_a_reload_and_says_why() {
    let lab = Plan::new(&["a", "b"]).in_resource("lease 1h\nstop_timeout 1h").loopback();
    lab.run_standard();
    lab.before_hook("a", "stop", "log stopping; while [ ! -e $dir/go-on ]; do sleep 0.05; done");
    lab.signal("a", Signal::TERM);
    lab.wait_call("a", "stopping", 1);
    let (old, new) = (lab.control_socket("a"), lab.node_dir("a").join("new-control"));
    let config =
        lab.standard_config().replace(&format!("uds://{}", old.display()), &format!("uds://{}", new.display()));
    lab.write_config(&config);
    let output = lab.ctl("a", &["reload", "--control", &old.display().to_string()]);
    assert_eq!(output.code, CONFIG, "{output:?}");
    assert!(output.stderr.contains("hastmon is stopping"), "{}", output.stderr);
    lab.signal("a", Signal::HUP);
    wait_for("the log says so, too", || lab.log_text("a").matches("hastmon is stopping").count() == 2);
    assert!(control_answers(&old) && !new.exists());
    fs::write(lab.node_dir("a").join("go-on"), "").unwrap();
    assert_eq!(lab.wait_exit("a"), 0);
}

#[test]
fn daemon_shuts_down_even_if_reading_its_configuration_hangs() {
    let lab = Plan::new(&["a", "b"]).loopback();
    lab.run_standard();
    fs::remove_file(lab.config()).unwrap();
    assert_eq!(run(Command::new("mkfifo").arg(lab.config())).code, 0);
    lab.signal("a", Signal::HUP);
    wait_for("it is read", || lab.log_text("a").contains("reading the configuration again"));
    assert_eq!(lab.stop("a"), 0);
    assert!(!lab.pidfile("a").exists() && !lab.control_socket("a").exists());
    // Remove the pipe, or the lab's failure report would block on it.
    fs::remove_file(lab.config()).unwrap();
}

#[test]
fn stuck_worker_gets_the_new_settings_when_it_continues() {
    let lab = Plan::new(&["a"]).loopback();
    // A worker is replaced after six silent heartbeats.
    let lines = |timeout: &'static str| [(Top, "heartbeat_interval 3"), (ResourceOnNode, timeout)];
    lab.write_config(&config_text(&lab, &lines("status_timeout 600")));
    lab.before_hook("a", "status", TAKES_TWO_SECONDS);
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_call("a", "slow", 1);
    let worker = lab.worker("a", "hastmon: res (secondary)").unwrap();
    process::freeze(worker);
    lab.write_config(&config_text(&lab, &lines("status_timeout 300ms")));
    reload_ok(&lab, "a");
    assert_eq!(lab.count("a", "terminated"), 0);
    process::signal(worker, Signal::CONT);
    lab.wait_call("a", "terminated", 1);
    assert_eq!(lab.worker("a", "hastmon: res (secondary)"), Some(worker));
}

#[test]
fn reload_works_with_the_maximum_number_and_length_of_names() {
    let lab = Plan::new(&["a"]).loopback();
    let label = "x".repeat(60);
    let names = |what: &str, count: usize| -> String {
        let name = |number| format!(" tcp4://{what}{number}.{label}.{label}.{label}.invalid");
        (0..count).map(name).collect()
    };
    let node = "n".repeat(250);
    let others: String = (0..64).map(|number| format!("on {node}{number} {{ remote none }}\n")).collect();
    let friends = format!("friends {}", names("f", 256));
    let remotes = format!("remote {}", names("r", 64));
    let lines = |timeout: &'static str| {
        [
            (ResourceOnNode, friends.as_str()),
            (ResourceOnNode, remotes.as_str()),
            (ResourceOnNode, timeout),
            (Resource, &others),
        ]
    };
    lab.write_config(&config_text(&lab, &lines("status_timeout 600")));
    lab.before_hook("a", "status", TAKES_TWO_SECONDS);
    lab.start("a");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    assert_eq!(lab.count("a", "terminated"), 0);
    lab.write_config(&config_text(&lab, &lines("status_timeout 300ms")));
    reload_ok(&lab, "a");
    lab.wait_call("a", "terminated", 1);
}
