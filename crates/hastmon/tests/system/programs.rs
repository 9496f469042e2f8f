//! Tests of the `process` part with real programs, started by the parts helper, with and without control groups.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::command::{Output, run};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process::{alive, pids, signal};
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::{pause, wait_for, wait_some};

/// A resource that consists of one program.
struct Program {
    name: String,
    args: Vec<String>,
    /// Whether control groups are available to the program.
    has_groups: bool,
}

impl Program {
    /// A program that is a shell running `script`.
    fn new(name: &str, script: &str) -> Self {
        let name = format!("test-{name}-{}", std::process::id());
        Self { name, args: ["/bin/sh", "-c", script].map(str::to_owned).to_vec(), has_groups: true }
    }

    fn call(&self, event: &str) -> Output {
        self.call_on("a", event)
    }

    fn call_on(&self, node: &str, event: &str) -> Output {
        let request = serde_json::json!({ "parts": [{ "Process": self.args }] }).to_string();
        let mut command = Command::new(if self.has_groups { hastmon() } else { "unshare".into() });
        if self.has_groups {
            command.arg0("hastmon parts");
        } else {
            let hidden = "mount -t tmpfs none /sys/fs/cgroup && exec -a 'hastmon parts' \"$@\"";
            command.args(["--mount", "bash", "-c", hidden, "bash"]).arg(hastmon());
        }
        command
            .args([event, &self.name])
            .env("HASTMON_PARTS", request)
            .env("HASTMON_NODE", node)
            .env("HASTMON_TIMEOUT", "5");
        run(&mut command)
    }

    #[track_caller]
    fn expect_exit(&self, event: &str, code: i32) -> String {
        let done = self.call(event);
        assert_eq!(done.code, code, "{event}: {done:?}");
        done.stdout
    }

    fn record(&self) -> PathBuf {
        Path::new("/run/hastmon").join(format!("resource-{}", self.name)).join("process@a")
    }

    /// Simulates an emptied /run, without removing the records of other tests.
    fn empty_run(&self) {
        fs::remove_dir_all(self.record().parent().unwrap()).unwrap();
        clear_search_cache();
    }

    /// The pid of the program's main process.
    fn main_pid(&self) -> i32 {
        let text = fs::read_to_string(self.record()).unwrap();
        text.split(' ').next().unwrap().parse().unwrap()
    }

    fn log(&self) -> PathBuf {
        Path::new("/var/log/hastmon").join(format!("{}.log", self.name))
    }

    /// All processes of the program, identified by its name among their arguments.
    fn processes(&self) -> Vec<i32> {
        let has_name = |pid: &i32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            words.split(|byte| *byte == 0).any(|word| word == self.name.as_bytes())
        };
        pids().into_iter().filter(|pid| alive(*pid)).filter(has_name).collect()
    }
}

/// Removes the cached result of the last process search, which lists only the programs that ran then.
fn clear_search_cache() {
    // Another test may already have removed it.
    let _ = fs::remove_file("/run/hastmon/programs");
}

impl Drop for Program {
    fn drop(&mut self) {
        let stopped = ["a", "b"].map(|node| self.call_on(node, "kill"));
        let _ = fs::remove_dir_all(self.record().parent().unwrap());
        let _ = fs::remove_file(self.log());
        assert!(stopped.iter().all(|done| done.code == 0) || std::thread::panicking(), "{stopped:?}");
    }
}

/// A program with one child in its own session and one in another session. All have the resource's name as an argument.
fn program_with_children(name: &str) -> Program {
    let mut program = Program::new(name, "setsid sh -c 'sleep 1000; :' \"$0\" & sh -c 'sleep 1000; :' \"$0\"; :");
    program.args.push(program.name.clone());
    program
}

fn check_stops_completely(program: &Program) {
    program.expect_exit("status", 1);
    program.expect_exit("start", 0);
    wait_for("all of it is there", || program.processes().len() == 3);
    let main = program.main_pid();
    program.expect_exit("start", 0);
    assert_eq!(
        (program.expect_exit("status", 0), program.main_pid()),
        (String::new(), main),
        "a second start changes nothing"
    );
    // Kill the main process. The child in the other session survives.
    signal(main, Signal::KILL);
    wait_for("it has ended", || !alive(main));
    assert!(program.expect_exit("status", 2).contains("has exited, but its process"));
    program.expect_exit("start", 0);
    wait_for("what was left has made way", || program.processes().len() == 3);
    program.expect_exit("stop", 0);
    assert_eq!(program.processes(), [0; 0]);
    program.expect_exit("status", 1);
}

#[test]
fn stop_kills_all_descendants_of_a_program_in_any_session() {
    check_stops_completely(&program_with_children("group"));
}

#[test]
fn stop_kills_all_descendants_without_control_groups() {
    let mut program = program_with_children("mark");
    program.has_groups = false;
    check_stops_completely(&program);
}

fn check_survives_lost_record(program: &Program) {
    program.expect_exit("start", 0);
    wait_for("all of it is there", || program.processes().len() == 3);
    let main = program.main_pid();
    let record = program.record();
    let lose = |how: &dyn Fn()| {
        how();
        assert_eq!(
            (program.expect_exit("status", 0), program.main_pid()),
            (String::new(), main),
            "it is on record again"
        );
        how();
        program.expect_exit("start", 0);
        assert_eq!((program.main_pid(), program.processes().len()), (main, 3), "no second one is started");
    };
    lose(&|| program.empty_run());
    lose(&|| {
        fs::write(&record, "").unwrap();
        clear_search_cache();
    });
    signal(main, Signal::KILL);
    wait_for("it has ended", || !alive(main));
    program.empty_run();
    assert!(program.expect_exit("status", 2).contains("has exited, but its process"));
    program.empty_run();
    program.expect_exit("stop", 0);
    assert_eq!(program.processes(), [0; 0]);
    program.expect_exit("status", 1);
}

#[test]
fn program_whose_record_is_gone_keeps_running_and_is_stopped_completely() {
    check_survives_lost_record(&program_with_children("lost"));
}

#[test]
fn program_is_found_by_its_environment_without_control_groups() {
    let mut program = program_with_children("lost-mark");
    program.has_groups = false;
    check_survives_lost_record(&program);
}

#[test]
fn broken_program_fails_start_with_its_exit_code_and_last_output() {
    let program = Program::new("fails", "echo no such option >&2; exit 3");
    let message = program.expect_exit("start", 1);
    assert!(
        message.contains("(exit status: 3); last output: no such option; full log: /var/log/hastmon/"),
        "{message}"
    );
    program.expect_exit("status", 1);
    let mut missing = Program::new("missing", "");
    missing.args = vec!["/nonexistent/program".to_owned()];
    assert!(missing.expect_exit("start", 1).contains("/nonexistent/program: No such file"));
    // A program that daemonizes is refused: it would appear to work, but its exit could not be detected.
    let mut leaves = Program::new("leaves", "setsid sh -c 'sleep 1000; :' \"$0\" & exit 0");
    leaves.args.push(leaves.name.clone());
    assert!(leaves.expect_exit("start", 1).contains("keep it in the foreground"));
    assert_eq!(leaves.processes(), [0; 0]);
}

#[test]
fn daemonizing_server_with_cleared_environment_is_found_without_cgroups() {
    let script = "setsid env -i sh -c 'sleep 20; :' \"$0\" & until grep -q ^sh /proc/$!/comm && ! grep -q HASTMON /proc/$!/environ; do :; done";
    let mut program = Program::new("nginx", script);
    program.args.push(program.name.clone());
    program.has_groups = false;
    // On a busy machine the program may not have daemonized before `start` returns.
    if program.call("start").code == 0 {
        wait_for("it has gone", || program.call("status").code != 0);
        program.expect_exit("status", 2);
        program.expect_exit("stop", 0);
    }
    assert_eq!(program.processes(), [0; 0]);
}

#[test]
fn reused_pid_is_not_mistaken_for_the_program() {
    let program = Program::new("reused", "exec sleep 1000");
    program.expect_exit("start", 0);
    let record = fs::read_to_string(program.record()).unwrap();
    let main = program.main_pid();
    program.expect_exit("kill", 0);
    wait_for("it has ended", || !alive(main));
    let mut other = Command::new("setsid").args(["sleep", "1000"]).stdin(Stdio::null()).spawn().unwrap();
    let number = i32::try_from(other.id()).unwrap();
    // Omit the control group from the record, so that only the pid identifies the program.
    let reused: Vec<&str> = record.split(' ').skip(1).take(2).collect();
    fs::write(program.record(), format!("{number} {} \n", reused.join(" "))).unwrap();
    program.expect_exit("status", 1);
    program.expect_exit("stop", 0);
    assert!(alive(number));
    other.kill().unwrap();
    other.wait().unwrap();
}

#[test]
fn program_that_ignores_sigterm_is_killed_in_time_and_its_output_is_kept() {
    let program = Program::new("deaf", "trap 'echo asked to end' TERM; while :; do sleep 0.1; done");
    program.expect_exit("start", 0);
    let stopped = program.call("stop");
    assert!(stopped.code == 0 && stopped.stderr.contains("3.4 s of SIGTERM and is KILLED"), "{stopped:?}");
    assert!(fs::read_to_string(program.log()).unwrap().contains("asked to end"));
    program.expect_exit("status", 1);
}

#[test]
fn check_reports_a_missing_or_non_executable_program() {
    let lab = Plan::new(&["a"]).loopback();
    let file = lab.dir().join("file");
    fs::write(&file, "").unwrap();
    let lines = [format!("process {} -x", file.display()), "process /nonexistent/program".to_owned()];
    let resources: Vec<String> =
        lines.iter().zip(["one", "two"]).map(|(line, name)| format!("resource {name} {{\n{line}\n}}\n")).collect();
    lab.write_config(&format!("secret \"of the laboratory alone\"\nnode a {}\n{}", lab.ip("a"), resources.concat()));
    let checked = run(Command::new(hastmonctl()).args(["check", "-n", "a", "-c"]).arg(lab.config()));
    assert_ne!(checked.code, 0);
    let missing = "two: process /nonexistent/program: No such file";
    assert!(checked.stdout.contains(missing), "{}", checked.stdout);
    assert!(checked.stdout.contains(&format!("is not executable: chmod +x {}", file.display())), "{}", checked.stdout);
}

#[test]
fn check_warns_of_a_container_that_outlives_its_client() {
    let lab = Plan::new(&["a"]).loopback();
    let docker = lab.dir().join("docker");
    fs::copy("/bin/true", &docker).unwrap();
    let line = format!("process {} run --name web nginx", docker.display());
    lab.write_config(&format!(
        "secret \"of the laboratory alone\"\nnode a {}\nresource web {{\n{line}\n}}\n",
        lab.ip("a")
    ));
    let checked = run(Command::new(hastmonctl()).args(["check", "-n", "a", "-c"]).arg(lab.config())).stdout;
    assert!(checked.contains(&format!("web: {line}: the container keeps running when docker is killed")), "{checked}");
}

const NODES: [&str; 3] = ["a", "b", "w"];

/// Nodes on this host, with one resource whose program runs on `a` or `b`.
struct Cluster {
    lab: Lab,
    program: Program,
}

impl Cluster {
    fn start(name: &str, script: &str) -> Self {
        let cluster = Self::new(&NODES, name, script, "1s");
        cluster.lab.start_all();
        cluster
    }

    fn new(nodes: &[&str], name: &str, script: &str, heartbeat: &str) -> Self {
        let lab = Plan::new(nodes).loopback();
        let program = Program::new(name, script);
        let mut text = format!("secret \"of the laboratory alone\"\nheartbeat_interval {heartbeat}\n");
        for node in lab.nodes() {
            let keyword = if node == "w" { "witness" } else { "node" };
            let (ip, control) = (lab.ip(node), lab.control_socket(node));
            text += &format!("{keyword} {node} {ip}\non {node} {{ control {}\nlisten {ip} }}\n", control.display());
        }
        lab.write_config(&format!("{text}resource {} {{\nprocess /bin/sh -c \"{script}\"\n}}\n", program.name));
        Self { lab, program }
    }

    /// The pid of the program's main process on a node, if it runs.
    fn runs(&self, node: &str) -> Option<i32> {
        let record = self.program.record().with_file_name(format!("process@{node}"));
        let text = fs::read_to_string(record).ok()?;
        text.split(' ').next()?.parse().ok().filter(|pid| alive(*pid))
    }

    fn first(&self) -> (&'static str, i32) {
        wait_some("it runs", || ["a", "b"].into_iter().find_map(|node| Some((node, self.runs(node)?))))
    }

    fn is_seen_to_run(&self, node: &str) -> bool {
        self.lab.status(node).iter().any(|found| found.state.as_deref() == Some("run"))
    }
}

#[test]
fn program_outlives_its_worker_and_moves_with_its_resource() {
    let cluster = Cluster::start("moves", "while echo alive; do sleep 0.1; done");
    let (lab, name) = (&cluster.lab, &cluster.program.name);
    let (first, before) = cluster.first();
    let other = if first == "a" { "b" } else { "a" };
    wait_for("it is seen to run", || cluster.is_seen_to_run(first));
    let worker = || lab.worker(first, &format!("hastmon: {name} (primary)"));
    let killed = wait_some("there is a worker", worker);
    signal(killed, Signal::KILL);
    let is_followed = || worker().is_some_and(|worker| worker != killed) && cluster.is_seen_to_run(first);
    wait_for("another worker has seen that it runs", is_followed);
    assert_eq!(cluster.runs(first), Some(before));
    let printed = || fs::metadata(cluster.program.log()).unwrap().len();
    let length = printed();
    wait_for("it prints on", || printed() > length);
    wait_for("the other node is ready", || lab.ctl(first, &["switchover", name, other]).code == 0);
    wait_for("it has moved", || cluster.runs(other).is_some());
    assert!(!alive(before) && cluster.runs(first).is_none());
}

#[test]
fn program_without_record_is_not_started_twice_and_stops_on_switchover() {
    let cluster = Cluster::start("emptied", "while echo alive; do sleep 0.1; done");
    let (lab, name) = (&cluster.lab, &cluster.program.name);
    let (first, before) = cluster.first();
    let other = if first == "a" { "b" } else { "a" };
    wait_for("it is seen to run", || cluster.is_seen_to_run(first));
    cluster.program.empty_run();
    lab.kill(first);
    lab.start(first);
    wait_for("the next worker has found it", || cluster.is_seen_to_run(first) && cluster.runs(first).is_some());
    assert_eq!(cluster.runs(first), Some(before));
    cluster.program.empty_run();
    wait_for("the other node is ready", || lab.ctl(first, &["switchover", name, other]).code == 0);
    assert!(!alive(before));
    wait_for("it has moved", || cluster.runs(other).is_some());
}

#[test]
fn killed_program_is_restarted_at_once_regardless_of_the_heartbeat() {
    let cluster = Cluster::new(&["a"], "killed", "echo begun; exec sleep 1000", "60s");
    cluster.lab.start("a");
    cluster.lab.role("a", "primary");
    wait_for("it is seen to run", || cluster.is_seen_to_run("a"));
    // Polling at each heartbeat would find only one exit during a wait.
    let mut killed = Vec::new();
    wait_for("it has been restarted four times", || {
        let Some(pid) = cluster.runs("a").filter(|pid| !killed.contains(pid)) else { return false };
        if killed.len() == 4 {
            return true;
        }
        // The state may be that of the previous process, unless it is read after the pid.
        if cluster.is_seen_to_run("a") {
            signal(pid, Signal::KILL);
            killed.push(pid);
        }
        false
    });
    let log = cluster.lab.log_text("a");
    assert!(log.contains("/bin/sh exited; last output: begun; full log: /var/log/hastmon/"), "{log}");
}

#[test]
fn pidfile_detects_the_services_death_without_running_status() {
    let lab = Plan::new(&["a"]).set("heartbeat_interval", "200ms").set("lease", "1h").loopback();
    let exec = format!("exec {}\n", lab.script("a").display());
    let pidfile = format!("{exec}\t\tpidfile {}\n", lab.node_dir("a").join("run/res").display());
    lab.write_config(&lab.standard_config().replace(&exec, &pidfile));
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_runs("a");
    lab.wait_status("a", "primary", "run");
    let calls = || lab.count("a", "status res");
    // The periodic `status` runs once a minute, so it would find only one death during a wait.
    let (first_calls, mut deaths) = (calls(), 0);
    wait_for("the service is watched again after each of three deaths", || {
        let before = calls();
        // Five heartbeats.
        pause(Duration::from_secs(1));
        if calls() != before || lab.running("a") == 0 {
            return false;
        }
        if deaths == 3 {
            return true;
        }
        lab.kill_service("a", "res");
        deaths += 1;
        false
    });
    assert!(calls() >= first_calls + deaths, "`status` confirms each death");
    assert_eq!(lab.count("a", "up res"), deaths + 1);
}

mod slow {
    use super::*;

    #[test]
    fn program_survives_a_full_log_disk_and_all_nodes_report_it() {
        let cluster = Cluster::new(&NODES, "full", "while echo alive; do sleep 0.1; done", "1s");
        let (lab, name) = (&cluster.lab, &cluster.program.name);
        let small = "mount -t tmpfs -o size=1m none /var/log && exec \"$@\"";
        let wrapper = ["unshare", "--mount", "--propagation", "private", "sh", "-c", small, "sh"];
        ["a", "b"].into_iter().for_each(|node| lab.start_under(node, &wrapper));
        lab.start("w");
        let (first, program) = cluster.first();
        let other = if first == "a" { "b" } else { "a" };
        wait_for("it is seen to run", || cluster.is_seen_to_run(first));
        let others = PathBuf::from(format!("/proc/{}/root/var/log/others", lab.pid(first)));
        fs::write(&others, vec![0; 1 << 20]).unwrap_err();
        let message =
            format!("process /bin/sh -c \"{}\": the file system of /var/log/hastmon is full", cluster.program.args[2]);
        let is_reported = |node: &str, text: &str| {
            let status = lab.ctl(node, &["status", "--json", name]).stdout;
            let status: serde_json::Value = serde_json::from_str(&status).unwrap();
            let problems = status["resources"][0]["troubles"].as_array().unwrap();
            problems.iter().any(|problem| problem["text"].as_str().unwrap().contains(text))
        };
        wait_for("the event is reported", || is_reported(first, &message));
        wait_for("the other node reports the problem", || is_reported(other, &format!("on {first}: {message}")));
        let checked = run(Command::new(hastmonctl()).args(["check", "-n", first, "-c"]).arg(lab.config())).stdout;
        assert!(checked.split_whitespace().collect::<Vec<_>>().join(" ").contains(&message), "{checked}");
        assert!(lab.log_text(first).contains(&message));
        assert_eq!(cluster.runs(first), Some(program));
        fs::remove_file(&others).unwrap();
        wait_for("it is over", || !is_reported(first, &message) && !is_reported(other, "on "));
        assert_eq!(cluster.runs(first), Some(program));
    }
}
