//! Tests of the history. It stays readable after the daemon has died, and writing it never blocks the daemon.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use hastmon_harness::command::run;
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::wait_for;

/// The events of a node, the oldest first.
fn events(lab: &Lab, node: &str) -> Vec<Value> {
    let output = run(Command::new(hastmonctl()).args(["history", "--json", "-s"]).arg(lab.state_dir(node)));
    assert_eq!(output.code, 0, "{}", output.stderr);
    output.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn of_kind(events: &[Value], kind: &str) -> Vec<Value> {
    events.iter().filter(|event| event["kind"] == kind).map(|event| event["detail"].clone()).collect()
}

fn wait_event(lab: &Lab, node: &str, kind: &str, what: impl Fn(&Value) -> bool) {
    wait_for(&format!("{kind} on {node}"), || of_kind(&events(lab, node), kind).iter().any(&what));
}

#[test]
fn takeover_is_recorded_on_all_nodes_with_reason_votes_hooks_and_commands() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.before_hook("a", "start", "echo mounting; echo no such device >&2");
    lab.run_standard();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");

    // The daemon of `a` is dead, so the history is read from its files.
    let recorded = events(&lab, "a");
    let commands = of_kind(&recorded, "commanded");
    let role = commands.iter().find(|asked| asked["command"] == "role primary").expect("the command is recorded");
    let uid = rustix::process::getuid().as_raw();
    assert!(role["who"].as_str().unwrap().starts_with(&format!("hastmonctl (uid {uid}, pid ")), "{role}");
    assert!(of_kind(&recorded, "role_changed").iter().any(|change| change["new"] == "primary"));
    let start =
        of_kind(&recorded, "hook_ended").into_iter().find(|ended| ended["hook"] == "start").expect("start is recorded");
    assert_eq!((&start["outcome"]["ended"]["code"], start["took_ms"].is_number()), (&Value::from(0), true));
    assert_eq!(start["output"].as_array().unwrap().iter().filter(|line| *line == "no such device").count(), 1);
    assert!(!of_kind(&recorded, "vote_given").is_empty() && !of_kind(&recorded, "lease_won").is_empty());
    let last = recorded.last().unwrap();
    assert_eq!((&last["node"], last["epoch"].as_u64().is_some()), (&Value::from("a"), true));
    assert!(recorded.windows(2).all(|pair| pair[0]["seq"].as_u64() < pair[1]["seq"].as_u64()));

    wait_event(&lab, "b", "role_changed", |change| {
        change["reason"]["no_primary"]["silent_for_ms"].as_f64() >= Some(3_000.0)
            && change["reason"]["no_primary"]["complaints"].is_u64()
    });
    wait_event(&lab, "b", "complaint_heard", |heard| heard["threshold"].as_u64() > Some(0));
    wait_event(&lab, "b", "peer_gone", |gone| gone["node"] == "a");
    wait_event(&lab, "w", "complaining", |_| true);
    wait_event(&lab, "w", "vote_freed", |freed| freed["holder"] == "a" && freed["why"] == "expired");
    wait_event(&lab, "w", "vote_given", |given| given["to"] == "b");
    wait_event(&lab, "b", "hook_ended", |ended| ended["hook"] == "start");

    let text = lab.ctl_history("b", &["--since", "1h", "--resource", "res"]);
    let takeover = text.lines().find(|line| line.contains("taking over: no primary was heard")).unwrap();
    assert!(takeover.contains(" b [INFO] [res] role changed from secondary to primary"), "{takeover}");
}

#[test]
fn switchover_is_recorded_with_the_command_and_the_release() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    lab.run_standard();
    // Retry until a knows that b is ready.
    wait_for("it is handed over", || lab.ctl("a", &["switchover", "res", "b"]).code == 0);
    wait_event(&lab, "a", "lease_released", |released| released["successor"] == "b");
    wait_event(&lab, "a", "commanded", |asked| asked["command"] == "switchover b");
    wait_event(&lab, "a", "role_changed", |change| change["reason"]["gave_up"]["handed_over"]["to"] == "b");
    wait_event(&lab, "a", "vote_freed", |freed| freed["holder"] == "a" && freed["why"] == "released");
    wait_event(&lab, "b", "lease_won", |won| won["votes"].as_u64() >= Some(2));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_event(&lab, "a", "reloaded", |_| true);
}

#[test]
fn history_survives_restarts_and_truncation_and_can_show_the_last_events() {
    let lab = Plan::new(&["a"]).loopback();
    for _ in 0..2 {
        lab.start("a");
        assert_eq!(lab.stop("a"), 0);
    }
    let before = events(&lab, "a");
    assert_eq!(of_kind(&before, "daemon_started").len(), 2);
    assert_eq!(before.last().unwrap()["kind"], "daemon_stopped");
    let segment = lab.state_dir("a").join("history.0000000001");
    let size = fs::metadata(&segment).unwrap().len();
    fs::File::options().write(true).open(&segment).unwrap().set_len(size - 5).unwrap();
    lab.start("a");
    // Wait for the write, because the writer thread dies with the daemon.
    wait_for("its start is written", || of_kind(&events(&lab, "a"), "daemon_started").len() == 3);
    lab.kill("a");
    assert_eq!(of_kind(&events(&lab, "a"), "daemon_stopped").len(), 1);
    let last = lab.ctl_history("a", &["-n", "1"]);
    assert_eq!((last.lines().count(), lab.ctl_history("a", &["-n", "0"])), (1, String::new()));
    assert_eq!(last, lab.ctl_history("a", &[]).lines().last().map(|line| format!("{line}\n")).unwrap());
}

#[test]
fn following_the_history_continues_across_a_restart() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    let path = lab.dir().join("followed");
    let mut follower = Command::new(hastmonctl())
        .args(["history", "-f", "-s"])
        .arg(lab.state_dir("a"))
        .stdout(fs::File::create(&path).unwrap())
        .spawn()
        .unwrap();
    let sees = |what: &str, times: usize| {
        wait_for(&format!("'{what}' is seen"), || fs::read_to_string(&path).unwrap().matches(what).count() == times);
    };
    sees("started on node a", 1);
    lab.role("a", "secondary");
    sees("[res] role changed from init to secondary: asked by hastmonctl (uid ", 1);
    assert_eq!(lab.stop("a"), 0);
    sees("hastmon stopped", 1);
    lab.start("a");
    sees("started on node a", 2);
    follower.kill().unwrap();
    follower.wait().unwrap();
}

/// A wrapper that puts the state directory on a disk of 256 KiB.
fn on_a_small_disk(lab: &Lab, node: &str) -> Vec<String> {
    let state = lab.state_dir(node);
    fs::create_dir_all(&state).unwrap();
    let prepare = format!("mount -t tmpfs -o size=256k,mode=700 none {} && exec \"$@\"", state.display());
    ["unshare", "--mount", "--propagation", "private", "sh", "-c", &prepare, "sh"].map(str::to_owned).into()
}

#[test]
fn full_disk_is_logged_once_and_the_history_resumes_when_there_is_space() {
    if are_skipped() {
        return;
    }
    let lab = Plan::new(&["a"]).set("heartbeat_interval", "200ms").loopback();
    let wrapper = on_a_small_disk(&lab, "a");
    lab.start_under("a", &wrapper.iter().map(String::as_str).collect::<Vec<_>>());
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let disk = Path::new(&format!("/proc/{}/root", lab.pid("a"))).join(lab.state_dir("a").strip_prefix("/").unwrap());
    let _ = fs::write(disk.join("filler"), vec![0; 1 << 20]);
    let mut rounds = 0;
    wait_for("the trouble is reported", || {
        rounds += 1;
        lab.ctl("a", &["reload"]);
        lab.log_text("a").contains("cannot write the history (nothing else is affected): cannot write it to")
    });
    for _ in 0..20 {
        lab.ctl("a", &["reload"]);
    }
    lab.wait_status("a", "primary", "run");
    assert_eq!(lab.log_text("a").matches("cannot write the history (nothing else is affected)").count(), 1);
    fs::remove_file(disk.join("filler")).unwrap();
    wait_for("it is written again", || {
        lab.ctl("a", &["reload"]);
        lab.log_text("a").contains("the history is written again")
    });
    let output = run(Command::new(hastmonctl()).args(["history", "-n", "5", "-s"]).arg(&disk));
    assert!(output.stdout.contains("the configuration is in force"), "{}", output.stdout);
    assert_eq!((lab.count("a", "start res"), lab.count("a", "stop res")), (1, 0));
}

#[test]
fn reload_changes_the_history_size() {
    let lab = Plan::new(&["a"]).loopback();
    lab.start("a");
    let reload = |history: &str| {
        lab.write_config(&format!("history {history}\n{}", lab.standard_config()));
        assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    };
    reload("0");
    lab.role("a", "secondary");
    lab.wait_status("a", "secondary", "stopped");
    reload("64k");
    lab.role("a", "init");
    wait_event(&lab, "a", "role_changed", |change| change["new"] == "init");
    let recorded = events(&lab, "a");
    assert!(of_kind(&recorded, "role_changed").iter().all(|change| change["new"] != "secondary"));
    assert_eq!(of_kind(&recorded, "daemon_started").len(), 1, "what was there is left alone");
    // Events that were not recorded still used sequence numbers, so the gap is visible.
    let gaps =
        recorded.windows(2).filter(|pair| pair[0]["seq"].as_u64().unwrap() + 1 < pair[1]["seq"].as_u64().unwrap());
    assert_eq!(gaps.count(), 1);
}

#[test]
fn invalid_time_and_missing_directory_are_reported() {
    let history = |arguments: &[&str]| run(Command::new(hastmonctl()).arg("history").args(arguments));
    let output = history(&["--since", "yesterday", "-s", "/"]);
    assert_eq!(output.code, 64);
    assert!(output.stderr.contains("\"yesterday\" is not a valid time; use 30m, 2h, 3d"), "{}", output.stderr);
    let output = history(&["-s", "/nonexistent/state"]);
    assert_eq!(output.code, 66);
    assert!(output.stderr.contains("Cannot read the history in /nonexistent/state: No such file"), "{}", output.stderr);
}

mod slow {
    use super::*;

    mod heavy {
        use super::*;

        #[test]
        fn history_respects_its_size_limit_and_can_be_disabled() {
            let lab = Plan::new(&["a", "b"]).set("history", "64k").on("b", "history 0\n").loopback();
            lab.start_all();
            for _ in 0..150 {
                lab.role("a", "secondary");
                lab.role("a", "init");
                lab.role("b", "secondary");
                lab.role("b", "init");
            }
            let size = |node: &str| {
                let files = fs::read_dir(lab.state_dir(node)).unwrap().map(Result::unwrap);
                let of_history = files.filter(|file| file.file_name().to_string_lossy().starts_with("history."));
                of_history.map(|file| file.metadata().unwrap().len()).sum::<u64>()
            };
            wait_for("the oldest events are gone", || {
                !events(&lab, "a").iter().any(|event| event["kind"] == "daemon_started")
            });
            assert!((32 << 10..=64 << 10).contains(&size("a")), "{}", size("a"));
            assert_eq!((size("b"), lab.ctl_history("b", &[])), (0, String::new()));
            lab.signal("a", Signal::TERM);
            wait_for("it has ended", || !lab.is_up("a"));
        }
    }
}

#[test]
fn time_in_the_future_is_refused() {
    let lab = Plan::new(&["a"]).loopback();
    let output =
        run(Command::new(hastmonctl()).args(["history", "--since", "2999-01-01", "-s"]).arg(lab.state_dir("a")));
    assert!(output.code == 64 && output.stderr.contains("is in the future"), "{output:?}");
}
