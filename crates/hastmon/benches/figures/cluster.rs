//! Sets up clusters for benchmarks, and reads the system's statistics on their processes and traffic.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{Value, encode, fields};
use hastmon_harness::plan::Plan;
use hastmon_harness::process::processor_time;
use hastmon_harness::time::{WAIT_TIMEOUT, now_ns, pause, wait_for};

/// The environment variable with the path of the benchmark's `exec` program (`bench/resource`).
const RESOURCE: &str = "HASTMON_BENCH_RESOURCE";

/// The environment variable with the fraction of a heartbeat by which this run's fault is delayed.
pub(crate) const MOMENT: &str = "HASTMON_BENCH_MOMENT";

/// One file-based resource on three nodes in lease mode, by default with complaint_count 3 and heartbeat_interval 1.
pub(crate) fn plan() -> Plan {
    Plan::new(&["a", "b", "w"]).files()
}

/// Replaces the nodes' scripts with the cheap program, which logs times in nanoseconds.
pub(crate) fn with_cheap_script(lab: Lab) -> Lab {
    let built = Path::new(env!("CARGO_BIN_EXE_hastmon")).with_file_name("hastmon-bench-resource");
    let program = std::env::var_os(RESOURCE).map_or(built, PathBuf::from);
    assert!(program.exists(), "{} is missing: bench/run builds it", program.display());
    for node in lab.nodes() {
        fs::remove_file(lab.script(node)).unwrap();
        std::os::unix::fs::symlink(&program, lab.script(node)).unwrap();
    }
    lab
}

/// Creates separate hosts for a plan.
pub(crate) fn hosts(plan: Plan) -> Lab {
    plan.hosts().expect("figures need hosts of their own")
}

/// Starts the cluster and waits until all nodes vote for the primary.
pub(crate) fn running(lab: Lab) -> Lab {
    lab.run_standard();
    let all = format!("{0} of {0} votes", lab.nodes().count());
    wait_for("all vote for it", || lab.res("a").field("lease").contains(&all));
    let config = lab.standard_config();
    let heartbeat = config.lines().find_map(|line| line.strip_prefix("heartbeat_interval ")).unwrap();
    await_moment(match heartbeat.strip_suffix("ms") {
        Some(ms) => Duration::from_millis(ms.parse().unwrap()),
        None => Duration::from_secs(heartbeat.parse().unwrap()),
    });
    lab
}

/// Waits for this run's fraction of a heartbeat. Failover time depends on when the fault occurs, so the runs are spread
/// evenly over one heartbeat.
pub(crate) fn await_moment(heartbeat: Duration) {
    pause(heartbeat.mul_f64(std::env::var(MOMENT).map_or(0.5, |part| part.parse().unwrap())));
}

/// The daemon of a node, its workers and its helper processes, without running hooks.
pub(crate) fn own_processes(lab: &Lab, node: &str) -> Vec<i32> {
    let mut all = lab.started(node);
    all.push(lab.pid(node));
    all
}

/// The CPU time of reaped children, which for a worker are its hooks.
fn reaped(pid: i32) -> Duration {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().skip(13).take(2);
    // A tick is 10 ms on every Linux that matters.
    fields.map(|ticks| Duration::from_millis(10) * ticks.parse::<u32>().unwrap()).sum()
}

/// A node's CPU time in a period: that of its own processes, and that of the hooks that finished in it.
pub(crate) struct CpuTime {
    pub(crate) own: Duration,
    pub(crate) hooks: Duration,
}

/// Measures the CPU time of `pids` while `while_this` runs. The processes must live throughout.
pub(crate) fn used_by(pids: &[i32], while_this: impl FnOnce()) -> CpuTime {
    let sum = |time: fn(i32) -> Duration| -> Duration { pids.iter().map(|pid| time(*pid)).sum() };
    let (own, hooks) = (sum(processor_time), sum(reaped));
    while_this();
    CpuTime { own: sum(processor_time).saturating_sub(own), hooks: sum(reaped).saturating_sub(hooks) }
}

/// Proportional set size in kB: a process's own memory and its share of what it shares.
pub(crate) fn pss_kb(pid: i32) -> f64 {
    memory_kb(pid, "Pss:")
}

/// The memory that these processes of one program would need on a host of their own. PSS would divide the program's
/// pages among all nodes of the lab, so those count once, as in the process that has the most of them.
pub(crate) fn host_memory_kb(pids: &[i32]) -> f64 {
    let data: f64 = pids.iter().map(|pid| memory_kb(*pid, "Pss_Anon:")).sum();
    let code = pids.iter().map(|pid| memory_kb(*pid, "Rss:") - memory_kb(*pid, "Anonymous:")).fold(0.0, f64::max);
    data + code
}

fn memory_kb(pid: i32, field: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    line.and_then(|rest| rest.split_whitespace().next()?.parse().ok()).unwrap_or(0.0)
}

/// The IP packets and bytes between two hosts, in both directions, while `while_this` runs.
pub(crate) fn traffic(lab: &Lab, node: &str, other: &str, while_this: impl FnOnce()) -> (f64, f64) {
    let rules = |action: &str| {
        for [chain, which] in [["INPUT", "-s"], ["OUTPUT", "-d"]] {
            let address = lab.ip(other).to_string();
            let rule = ["-w", action, chain, which, &address];
            assert_eq!(run(lab.hosts().command(node, "iptables").args(rule)).code, 0, "iptables {rule:?}");
        }
    };
    rules("-I");
    while_this();
    let counted = run(lab.hosts().command(node, "iptables-save").args(["-c", "-t", "filter"])).stdout;
    rules("-D");
    let counters = counted.lines().filter_map(|line| line.strip_prefix('[')?.split_once(']')?.0.split_once(':'));
    counters.fold((0.0, 0.0), |(packets, bytes), (more_packets, more_bytes)| {
        (packets + more_packets.parse::<f64>().unwrap(), bytes + more_bytes.parse::<f64>().unwrap())
    })
}

/// Requests the status of all resources over the control socket, as hastmonctl does. Returns whether a complete reply
/// arrived.
pub(crate) fn status_is_answered(control: &Path) -> bool {
    let ask = || -> std::io::Result<()> {
        let mut stream = UnixStream::connect(control)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let text = Value::Text("all".to_owned());
        stream.write_all(&encode(&fields([("cmd", Value::U8(2)), ("resource0", text), ("type", Value::U8(1))])))?;
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let size = u32::from_le_bytes([head[1], head[2], head[3], head[4]]);
        stream.read_exact(&mut vec![0; size as usize])
    };
    ask().is_ok()
}

/// The median of `values`.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The milliseconds since `start_ns`.
pub(crate) fn ms_since(start_ns: u64) -> f64 {
    hastmon_harness::time::seconds(now_ns() - start_ns) * 1e3
}

/// The number of a node's resources whose status matches `matches`. Waits first, because each query costs the node
/// time.
pub(crate) fn resources(lab: &Lab, node: &str, matches: impl Fn(&serde_json::Value) -> bool) -> usize {
    pause(Duration::from_millis(500));
    let output = lab.ctl(node, &["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&output.stdout).unwrap_or_default();
    status["resources"].as_array().into_iter().flatten().filter(|resource| matches(resource)).count()
}
