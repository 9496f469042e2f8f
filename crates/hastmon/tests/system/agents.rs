//! Clusters whose resource has an OCF agent: planned stops, failed stops and recovery.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::wait_for;

/// Logs each start and stop. A file NODE.ACTION holds shell code that runs before the action. `validate-all` always
/// fails.
const AGENT: &str = r#"#!/bin/sh
at=$OCF_RESKEY_dir/${HASTMON_NODE%%.*}
case $1 in
meta-data) echo "<resource-agent><parameter name='dir'/><action name='stop' timeout='120s'/></resource-agent>"; exit 0;;
validate-all) exit 2;;
start|stop) echo $1 $OCF_RESKEY_CRM_meta_timeout >> $at.calls;;
esac
[ ! -e $at.$1 ] || . $at.$1
case $1 in start) : > $at.runs;; stop) rm -f $at.runs;; monitor) [ -e $at.runs ] || exit 7;; esac
"#;

/// Gives a daemon a private /usr/lib/ocf with the agent.
const WITH_AGENT: &str = "mkdir -p /usr/lib/ocf && mount -t tmpfs agents /usr/lib/ocf && mkdir -p /usr/lib/ocf/resource.d/test && \
                          cp -p \"$0\" /usr/lib/ocf/resource.d/test/db && exec \"$@\"";

/// A cluster in which `a` runs the agent and `b` is ready to take over. `lines` follow the agent in the resource.
fn cluster(lines: &str) -> Option<Lab> {
    let lab = Plan::new(&["a", "b", "w"]).hosts()?;
    let agent = lab.dir().join("agent");
    fs::write(&agent, AGENT).unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    let mut text = "secret \"of the laboratory alone\"\nlease 10\n".to_owned();
    for (word, node) in [("node", "a"), ("node", "b"), ("witness", "w")] {
        let control = lab.control_socket(node);
        text += &format!("{word} {node} {}\non {node} {{ control {} }}\n", lab.ip(node), control.display());
    }
    lab.write_config(&format!("{text}resource res {{\nocf test:db dir={}\n{lines}\n}}\n", lab.dir().display()));
    let start = |node| lab.start_under(node, &["unshare", "--mount", "sh", "-c", WITH_AGENT, agent.to_str().unwrap()]);
    ["a", "w"].into_iter().for_each(start);
    lab.wait_status("a", "primary", "run");
    start("b");
    wait_for("b is ready", || lab.res("b").field("standby").starts_with("would take over in about"));
    Some(lab)
}

fn before(lab: &Lab, node: &str, action: &str, shell: &str) {
    fs::write(lab.dir().join(format!("{node}.{action}")), shell).unwrap();
}

fn calls(lab: &Lab, node: &str) -> Vec<String> {
    let text = fs::read_to_string(lab.dir().join(format!("{node}.calls"))).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn a_switchover_gives_the_agent_the_time_that_it_advises() {
    let Some(lab) = cluster("") else { return };
    before(&lab, "a", "stop", "sleep 3");
    let moved = lab.ctl("a", &["switchover", "res", "b"]);
    assert_eq!(moved.code, 0, "{moved:?}");
    assert_eq!(calls(&lab, "a"), ["start", "stop 120000"]);
    assert_eq!(calls(&lab, "b"), ["start"]);
}

#[test]
fn a_switchover_fails_if_the_stop_does_although_the_monitor_finds_nothing() {
    let Some(lab) = cluster("") else { return };
    before(&lab, "a", "stop", "rm -f $at.runs; exit 1");
    let moved = lab.ctl("a", &["switchover", "res", "b"]);
    assert_eq!(moved.code, 1, "{moved:?}");
    assert!(lab.log_text("a").contains("its last stop did not succeed"));
}

#[test]
fn a_monitor_that_times_out_is_followed_by_stop_then_start() {
    let Some(lab) = cluster("status_timeout 3") else { return };
    before(&lab, "a", "monitor", "rm $at.monitor $at.runs; sleep 60");
    wait_for("it is started again", || calls(&lab, "a").iter().filter(|call| *call == "start").count() > 1);
    assert!(calls(&lab, "a")[1].starts_with("stop"), "{:?}", calls(&lab, "a"));
}

#[test]
fn check_warns_when_agents_together_need_more_than_an_explicit_stop_timeout() {
    let Some(lab) = Plan::new(&["a"]).hosts() else { return };
    let agent = lab.dir().join("agent");
    fs::write(&agent, AGENT).unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    let check = |line: &str| {
        lab.write_config(&format!("node a 127.0.0.1\nresource res {{\nocf test:db\nocf test:db dir=/x\n{line}\n}}\n"));
        let mut command = lab.hosts().command("a", "unshare");
        command.args(["--mount", "sh", "-c", WITH_AGENT]).arg(&agent).arg(hastmonctl());
        run(command.args(["check", "-n", "a", "-c"]).arg(lab.config())).stdout
    };
    assert!(check("stop_timeout 10").contains("the agent advises 120s for stop"));
    assert!(check("stop_timeout 150").contains("together advise 240s"));
    let by_default = check("");
    assert!(by_default.contains("validate-all") && !by_default.contains("advise"), "{by_default}");
}

#[test]
fn a_part_that_hangs_is_ended_although_agents_set_their_own_limits() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("script");
    fs::write(&script, "#!/bin/sh\nsleep 600\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let stop = serde_json::json!({ "defaults": { "least_for_agent": { "secs": 1, "nanos": 0 } } });
    let request = serde_json::json!({ "parts": [{ "Exec": script }], "task": { "Stop": stop } }).to_string();
    let mut command = Command::new(hastmon());
    command.arg0("hastmon parts").args(["stop", "res"]).process_group(0);
    command.envs([("HASTMON_PARTS", request.as_str()), ("HASTMON_TIMEOUT", "1")]);
    // This returns only when the script has closed the output, too.
    let output = run(&mut command);
    assert!(output.code != 0 && output.stdout.contains("have not stopped within"), "{output:?}");
}
