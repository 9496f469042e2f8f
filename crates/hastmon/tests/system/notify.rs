//! Tests of `notify`: the administrator's script receives important events, and never blocks the daemon.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

/// Configures a notify script for all nodes. It runs in the lab's directory.
fn script(lab: &Lab, body: &str) -> PathBuf {
    let path = lab.dir().join("notify.sh");
    fs::write(&path, format!("#!/bin/sh\ncd {}\n{body}\n", lab.dir().display())).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    lab.write_config(&format!("notify {}\n{}", path.display(), lab.standard_config()));
    path
}

/// The events that a node's notify script has received.
fn notifications(lab: &Lab, node: &str) -> Vec<Value> {
    let text = fs::read_to_string(lab.dir().join(format!("told-{node}"))).unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn webhook_example_keeps_its_url_out_of_the_process_list() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    fs::write(file("url"), "https://example.org/hook/S3cret\n").unwrap();
    fs::write(
        file("curl"),
        format!("#!/bin/sh\ncd {}\necho \"$@\" >arguments\ncat >input\n", directory.path().display()),
    )
    .unwrap();
    fs::set_permissions(file("curl"), fs::Permissions::from_mode(0o755)).unwrap();
    let example = include_str!("../../../../examples/notify-webhook.sh");
    let example = example.replace("/usr/local/etc/hastmon-webhook.url", file("url").to_str().unwrap());
    let path = format!("{}:/usr/bin:/bin", directory.path().display());
    let mut command = Command::new("sh");
    let mut child = command.args(["-c", &example]).env("PATH", path).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"{\"text\":\"a \\\"b\\\"\"}\n").unwrap();
    assert!(child.wait().unwrap().success());
    assert!(!fs::read_to_string(file("arguments")).unwrap().contains("S3cret"));
    let expected =
        "url = \"https://example.org/hook/S3cret\"\ndata-binary = \"{\\\"text\\\":\\\"a \\\\\\\"b\\\\\\\"\\\"}\"\n";
    assert_eq!(fs::read_to_string(file("input")).unwrap(), expected);
}

const RECORD_INPUT: &str = "cat >>told-$HASTMON_NODE";

#[test]
fn node_that_takes_over_notifies_of_the_failover_and_its_reason() {
    let lab = Plan::new(&["a", "b", "w"]).loopback();
    script(&lab, RECORD_INPUT);
    lab.run_standard();
    lab.power_off("a");
    lab.wait_status("b", "primary", "run");
    wait_for("the event is reported", || {
        notifications(&lab, "b").iter().any(|event| event["detail"]["new"] == "primary")
    });
    let events = notifications(&lab, "b");
    let takeover = events.iter().find(|event| event["detail"]["new"] == "primary").unwrap();
    assert_eq!(
        (&takeover["kind"], &takeover["resource"], &takeover["node"]),
        (&"role_changed".into(), &"res".into(), &"b".into())
    );
    assert!(takeover["detail"]["reason"]["no_primary"]["silent_for_ms"].as_f64() >= Some(3_000.0), "{takeover}");
    assert!(takeover["text"].as_str().unwrap().starts_with("role changed from secondary to primary: taking over"));
}

#[test]
fn failed_stop_and_lost_quorum_are_notified() {
    let lab = Plan::new(&["a", "b", "w"]).set("heartbeat_interval", "500ms").loopback();
    script(&lab, RECORD_INPUT);
    lab.run_standard();
    lab.before_hook("a", "stop", "exit 1");
    lab.power_off("b");
    lab.power_off("w");
    wait_for("the lost majority is reported", || {
        notifications(&lab, "a").iter().any(|event| event["kind"] == "lease_lost")
    });
    wait_for("the failed stop is reported", || {
        notifications(&lab, "a").iter().any(|event| event["kind"] == "may_still_run")
    });
    lab.clear_before("a", "stop");
    lab.wait_stopped("a");
}

#[test]
fn notify_script_added_by_a_reload_is_used_without_a_worker_restart() {
    let lab = Plan::new(&["a"]).set("lease", "1h").loopback();
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let worker = lab.worker("a", "hastmon: res (primary)");
    script(&lab, RECORD_INPUT);
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    assert_eq!(lab.worker("a", "hastmon: res (primary)"), worker);
    lab.role("a", "secondary");
    wait_for("the event is reported", || {
        notifications(&lab, "a").iter().any(|event| event["detail"]["new"] == "secondary")
    });
    assert!(notifications(&lab, "a").iter().all(|event| event["detail"]["new"] != "primary"));
}

#[test]
fn resource_can_have_its_own_notify_script() {
    let lab = Plan::new(&["a"]).resources(["web".to_owned(), "db".to_owned()]).loopback();
    script(&lab, RECORD_INPUT);
    let own = lab.dir().join("own.sh");
    fs::write(&own, format!("#!/bin/sh\ncat >>{}/own\n", lab.dir().display())).unwrap();
    fs::set_permissions(&own, fs::Permissions::from_mode(0o755)).unwrap();
    let text = fs::read_to_string(lab.config()).unwrap();
    lab.write_config(&text.replacen("resource db {", &format!("resource db {{\n\tnotify {}\n", own.display()), 1));
    lab.start("a");
    lab.role("a", "primary");
    let own = || fs::read_to_string(lab.dir().join("own")).unwrap_or_default();
    wait_for("both scripts are notified", || {
        own().contains("\"resource\":\"db\"") && !notifications(&lab, "a").is_empty()
    });
    assert!(notifications(&lab, "a").iter().all(|event| event["resource"] == "web"));
    assert!(!own().contains("\"resource\":\"web\""));
}

mod slow {
    use super::*;

    #[test]
    fn hanging_or_failing_notify_script_blocks_nothing() {
        let lab = Plan::new(&["a", "b", "w"]).loopback();
        let path = script(&lab, "echo >>hung-$HASTMON_NODE; exec sleep 1000");
        lab.run_standard();
        wait_for("the script of b hangs", || lab.dir().join("hung-b").exists());
        lab.power_off("a");
        lab.wait_status("b", "primary", "run");
        let killed = "terminated because it ran longer than its limit of 30s";
        assert!(!lab.log_text("b").contains(killed), "b takes over while its first script still hangs");
        // Replace the script, so that it fails for the next event.
        fs::write(&path, "#!/bin/sh\necho no mail server >&2\nexit 3\n").unwrap();
        let failed = format!("[WARNING] [res] notify {}: exit code 3: no mail server", path.display());
        wait_for("the failure and the kill are logged", || {
            let log = lab.log_text("b");
            log.contains(&failed) && log.contains(killed)
        });
        assert_eq!(lab.res("b").role, "primary");
    }
}
