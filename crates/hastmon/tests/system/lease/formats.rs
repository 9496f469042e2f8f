//! Checks that a running cluster shows all the names that the last release showed: process titles, files, arguments and
//! environment of scripts, `status` keys and metrics. The unit tests in `src/format_tests` cover messages and the
//! contents of files.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_testing::golden;
use serde_json::Value;

use super::plan;
use hastmon_harness::lab::Lab;
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

const METRICS_PORT: u16 = 9458;

fn add_keys(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| add_keys(&format!("{path}.{key}"), value, found))
        }
        Value::Array(items) => items.iter().for_each(|item| add_keys(path, item, found)),
        _ => _ = found.insert(path.to_owned()),
    }
}

fn add_metrics(lab: &Lab, found: &mut BTreeSet<String>) {
    let mut stream = TcpStream::connect((lab.ip("a"), METRICS_PORT)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: hastmon\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    found.extend(text.lines().filter_map(|line| Some(format!("metric_type {}", line.strip_prefix("# TYPE ")?))));
    for line in text.lines().filter(|line| line.starts_with("hastmon_")) {
        let (series, _) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
        // The version changes with each release, and the kinds of events are pinned by the unit tests.
        let pinned = labels.split(',').map(|label| match label.split_once('=') {
            Some((name @ ("version" | "kind"), _)) => name,
            _ => label,
        });
        found.extend(pinned.map(|label| format!("metric {name} {label}").trim_end().to_owned()));
    }
}

fn add_files(lab: &Lab, found: &mut BTreeSet<String>) {
    let names =
        |directory| fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().display().to_string());
    let without_digits = |name: String| name.replace(|c: char| c.is_ascii_digit(), "");
    found.extend(names(lab.state_dir("a")).map(|name| format!("state_file {}", without_digits(name))));
    found.extend(names(lab.node_dir("a")).filter(|name| name.contains('~')).map(|name| format!("run_file {name}")));
    for path in [lab.state_dir("a").join("workers"), lab.node_dir("a").join("control~options")] {
        let text = fs::read_to_string(path).unwrap_or_default();
        let text = text.replace(lab.state_dir("a").to_str().unwrap(), "STATEDIR");
        found.insert(format!("content {:?}", text.replace(lab.pidfile("a").to_str().unwrap(), "PIDFILE")));
    }
}

/// Adds what node `a` shows at this moment.
fn observe(lab: &Lab, found: &mut BTreeSet<String>) {
    let titles = lab.started("a").into_iter().filter_map(process::title);
    found.extend(titles.filter(|title| title.starts_with("hastmon")).map(|title| format!("title {title}")));
    let status = lab.ctl("a", &["status"]).stdout;
    found.extend(
        status.lines().filter_map(|line| Some(format!("status {}", line.strip_prefix("  ")?.split_once(':')?.0))),
    );
    add_keys("check", &serde_json::from_str(&lab.ctl("a", &["check", "--json"]).stdout).unwrap(), found);
    let read = |name| fs::read_to_string(lab.dir().join(name)).unwrap_or_default();
    found.extend(read("calls").lines().map(str::to_owned));
    for mut notice in read("notices").lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        // The details depend on the event.
        notice["detail"].take();
        add_keys("notify", &notice, found);
    }
    add_metrics(lab, found);
    add_files(lab, found);
}

/// A cluster whose scripts log their arguments and environment.
fn recording_cluster() -> Lab {
    let lab = plan(&["a", "b", "w"]).loopback();
    let directory = lab.dir().display();
    let notify = lab.dir().join("notify.sh");
    let variables = "env | sed -n 's/^\\(HASTMON_[A-Z]*\\)=.*/\\1/p' | while read -r name";
    let log = |what: &str| format!("{variables}; do echo \"{what} $name\" >>{directory}/calls; done");
    fs::write(&notify, format!("#!/bin/sh\n{}\ncat >>{directory}/notices\n", log("notify_variable"))).unwrap();
    fs::set_permissions(&notify, fs::Permissions::from_mode(0o755)).unwrap();
    for hook in ["start", "stop", "status", "role", "connect", "disconnect"] {
        let call = format!("echo \"call $*\" >>{directory}/calls");
        lab.before_hook("a", hook, &format!("{call}; {}", log("variable $1")));
    }
    let settings = format!("\non a {{\n\tmetrics {}:{METRICS_PORT}\n\tnotify {}\n", lab.ip("a"), notify.display());
    lab.write_config(&lab.standard_config().replacen("\non a {\n", &settings, 1));
    lab
}

#[test]
fn a_cluster_shows_the_names_of_the_last_release() {
    let (lab, mut found) = (recording_cluster(), BTreeSet::new());
    lab.run_standard();
    observe(&lab, &mut found);
    // A change of role may interrupt `disconnect`, so cause one while the role stays. Hooks run one at a time.
    lab.stop("b");
    let disconnected = lab.wait_after(0, "a", "disconnect res");
    lab.start("b");
    lab.role("b", "secondary");
    lab.wait_after(disconnected, "a", "connect res");
    assert_eq!(lab.ctl("a", &["pause", "res"]).code, 0);
    observe(&lab, &mut found);
    assert_eq!(lab.ctl("a", &["resume", "res"]).code, 0);
    wait_for("b takes over", || lab.ctl("a", &["switchover", "res", "b"]).code == 0);
    lab.wait_status("a", "secondary", "stopped");
    let mut reported = Vec::new();
    wait_for("all released names have been seen; the missing ones are printed above", || {
        observe(&lab, &mut found);
        let missing = golden::missing("observed.txt", &found);
        if missing != reported {
            println!("missing: {missing:#?}");
        }
        reported = missing;
        reported.is_empty()
    });
}
