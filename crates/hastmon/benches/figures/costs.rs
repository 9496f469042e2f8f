//! Measures the cost of an idle cluster (CPU, packets, memory), and the latency of `status` and of launching a hook.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::cluster::{
    host_memory_kb, hosts, median, ms_since, own_processes, plan, pss_kb, running, status_is_answered, used_by,
    with_cheap_script,
};
use crate::figure::{Figure, ManyOptions, Measurement, Peer};
use crate::idle::{OBSERVE_TIME, SETTLE_TIME, START_TIMEOUT, idle};
use crate::keepalived;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process::{processor_time, title};
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{now_ns, pause, seconds, wait_for, wait_some_within};

/// The polling interval for lateness. A worker reports its worst lateness for 50 to 60 s, so this misses nothing.
const LATENESS_POLL_INTERVAL: Duration = Duration::from_secs(45);

/// The number of status queries per run.
const QUERIES: usize = 30;

/// The delays between status queries and between memory readings, so that measuring does not distort the result on a
/// loaded host.
const QUERY_DELAY: Duration = Duration::from_millis(50);
const READING_DELAY: Duration = Duration::from_millis(5);

/// How long hooks that run every 10 ms are counted, and how many hook launches are timed.
const HOOKS_WATCHED: Duration = Duration::from_secs(5);
const LAUNCHES: usize = 20;

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "1 resource: CPU time per heartbeat", unit: "us", goal: Some(60.0) },
            Figure { name: "1 resource: packets per heartbeat", unit: "", goal: None },
            Figure { name: "1 resource: bytes per heartbeat", unit: "B", goal: None },
            Figure { name: "1 resource: memory of the daemon", unit: "kB", goal: Some(2000.0) },
            Figure { name: "1 resource: memory of the worker", unit: "kB", goal: None },
            Figure { name: "1 resource: memory of all processes on a host", unit: "kB", goal: None },
            Figure { name: "1 resource: status over the control socket", unit: "ms", goal: None },
            Figure { name: "1 resource: hastmonctl status", unit: "ms", goal: None },
        ],
        measure: |_| one(plan()),
        peer: Some((Peer::Keepalived, |_| keepalived::one())),
    },
    Measurement {
        figures: &[
            Figure { name: "with a key: CPU time per heartbeat", unit: "us", goal: None },
            Figure { name: "with a key: packets per heartbeat", unit: "", goal: None },
            Figure { name: "with a key: bytes per heartbeat", unit: "B", goal: None },
        ],
        measure: |_| one(plan().in_resource("key {\n algorithm SHA256\n secret \"correct horse battery staple\"\n}")),
        peer: None,
    },
    Measurement {
        figures: &[
            Figure { name: "{N} resources: time to start all", unit: "s", goal: None },
            Figure { name: "{N} resources: CPU time per resource and heartbeat", unit: "us", goal: Some(60.0) },
            Figure { name: "{N} resources: script CPU time per resource and heartbeat", unit: "us", goal: None },
            Figure { name: "{N} resources: packets per resource and heartbeat", unit: "", goal: None },
            Figure { name: "{N} resources: bytes per resource and heartbeat", unit: "B", goal: None },
            Figure { name: "{N} resources: memory per resource", unit: "kB", goal: Some(150.0) },
            Figure { name: "{N} resources: memory of the daemon", unit: "kB", goal: None },
            Figure { name: "{N} resources: status over the control socket", unit: "ms", goal: None },
            Figure { name: "{N} resources: hastmonctl status", unit: "ms", goal: None },
            Figure { name: "{N} resources: lateness, 99th percentile", unit: "ms", goal: Some(500.0) },
            Figure { name: "{N} resources: false complaints", unit: "", goal: Some(0.0) },
            Figure { name: "{N} resources: reload that changes one resource", unit: "s", goal: Some(1.0) },
            Figure { name: "{N} resources: time to move all after a power loss", unit: "s", goal: None },
            Figure { name: "{N} resources: CPU share of daemon and workers", unit: "us", goal: Some(15.0) },
            Figure { name: "{N} resources: CPU share of the workers", unit: "us", goal: None },
        ],
        measure: |options: &ManyOptions| many(options.resources, options.watch),
        peer: Some((Peer::Keepalived, |options| keepalived::many(options.resources))),
    },
    Measurement {
        figures: &[
            Figure { name: "hook: delay between two hooks", unit: "us", goal: None },
            Figure { name: "hook: CPU time of the worker per call", unit: "us", goal: None },
            Figure { name: "hook: CPU time of the script per call", unit: "us", goal: None },
        ],
        measure: |_| hooks(),
        peer: None,
    },
];

/// The result of [`idle`] for the primary's node, plus two shares of its CPU time: everything except the status runner,
/// and the workers alone.
fn idle_with_shares(lab: &Lab, resources: f64) -> ([f64; 4], [f64; 2]) {
    let all = own_processes(lab, "a");
    let titled = |start| all.iter().filter(|pid| title(**pid).is_some_and(|title| title.starts_with(start))).collect();
    let (checker, workers): (Vec<_>, Vec<_>) =
        (titled(hastmon_daemon::helper::status_runner::TITLE), titled("hastmon: "));
    let groups = [all.iter().collect(), checker, workers];
    let used = || groups.each_ref().map(|pids| pids.iter().map(|pid| processor_time(**pid)).sum::<Duration>());
    let before = used();
    let idle = idle(lab, &all, resources);
    let after = used();
    let [whole, checker, workers] = [0, 1, 2].map(|at| (after[at] - before[at]).as_secs_f64());
    (idle, [whole - checker, workers].map(|part| idle[0] * part / whole))
}

/// How long `status` of all resources takes: over the socket, and including the start and exit of hastmonctl.
fn status(lab: &Lab) -> [f64; 2] {
    let over_socket = || {
        pause(QUERY_DELAY);
        let start = now_ns();
        assert!(status_is_answered(&lab.control_socket("a")));
        ms_since(start)
    };
    let by_program = || {
        let mut command = Command::new(hastmonctl());
        command.args(["status", "-n", "a", "-c"]).arg(lab.config()).stdin(Stdio::null()).stdout(Stdio::null());
        pause(QUERY_DELAY);
        let start = now_ns();
        assert!(command.status().unwrap().success());
        ms_since(start)
    };
    let mut medians = [0.0; 2];
    medians[0] = median(std::iter::repeat_with(over_socket).take(QUERIES).collect());
    medians[1] = median(std::iter::repeat_with(by_program).take(QUERIES).collect());
    medians
}

fn one(plan: Plan) -> Vec<f64> {
    let lab = running(with_cheap_script(hosts(plan)));
    pause(SETTLE_TIME);
    // The hooks of one resource use less CPU time than can be counted in ticks.
    let [own, _, packets, bytes] = idle(&lab, &own_processes(&lab, "a"), 1.0);
    let worker = lab.worker("a", "hastmon: res (primary)").expect("a worker");
    let memory = [pss_kb(lab.pid("a")), pss_kb(worker), host_memory_kb(&own_processes(&lab, "a"))];
    [[own, packets, bytes].as_slice(), &memory, &status(&lab)].concat()
}

/// The lateness of the primaries' workers in ms: the 99th percentile of each worker's worst in a minute, at its highest
/// during `watch`. NaN for builds that do not report it.
fn lateness(lab: &Lab, watch: Duration) -> f64 {
    let Some(mut worst) = current_lateness(lab) else { return f64::NAN };
    let mut left = watch;
    while !left.is_zero() {
        let span = left.min(LATENESS_POLL_INTERVAL);
        pause(span);
        left -= span;
        worst = worst.max(current_lateness(lab).expect("lateness was reported before"));
    }
    worst
}

/// The current 99th percentile of the lateness, from `status`.
fn current_lateness(lab: &Lab) -> Option<f64> {
    let output = lab.ctl("a", &["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&output.stdout).ok()?;
    // Negligible lateness is reported as null.
    let ms = |resource: &serde_json::Value| Some(resource.get("lateness_seconds")?.as_f64().unwrap_or_default() * 1e3);
    let mut each: Vec<f64> = status["resources"].as_array()?.iter().map(ms).collect::<Option<_>>()?;
    each.sort_by(f64::total_cmp);
    each.get((each.len() * 99).div_ceil(100).checked_sub(1)?).copied()
}

fn many(count: usize, watch: Duration) -> Vec<f64> {
    let start = now_ns();
    let lab = with_cheap_script(hosts(plan().resources((0..count).map(|number| format!("r{number}")))));
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_some_within(START_TIMEOUT, "all run", || (lab.running("a") == count).then_some(()));
    let all_run = seconds(now_ns() - start);
    lab.role("w", "watchdog");
    wait_some_within(START_TIMEOUT, "all are watched", || (lab.workers("w").len() == count).then_some(()));
    pause(SETTLE_TIME);
    let complained = calls(&lab, "w", "complain ");
    let resources = f64::from(u32::try_from(count).unwrap());
    let (idle, shares) = idle_with_shares(&lab, resources);
    let lateness = lateness(&lab, watch.saturating_sub(OBSERVE_TIME));
    let look = |pid| {
        pause(READING_DELAY);
        pss_kb(pid)
    };
    let memory: f64 = own_processes(&lab, "a").into_iter().map(look).sum();
    let memory = [memory / resources, pss_kb(lab.pid("a"))];
    let status = status(&lab);
    let complaints = f64::from(u32::try_from(calls(&lab, "w", "complain ") - complained).unwrap());
    let reload = reload_of_one(&lab);
    assert_eq!((lab.running("a"), lab.running("b")), (count, 0), "all still run, and where they did");
    assert_eq!((calls(&lab, "a", "start "), calls(&lab, "a", "stop ")), (count, 0), "none was started again");
    [[all_run].as_slice(), &idle, &memory, &status, &[lateness, complaints, reload, all_move(&lab, count)], &shares]
        .concat()
}

/// The number of hook runs on a node that start with `event`.
fn calls(lab: &Lab, node: &str, event: &str) -> usize {
    lab.calls(node).iter().filter(|call| call.starts_with(event)).count()
}

/// Times a reload on the primary's node that changes only the first resource.
fn reload_of_one(lab: &Lab) -> f64 {
    let first = "resource r0 {\n";
    let text = lab.standard_config();
    assert!(text.contains(first), "there is a first resource");
    lab.write_config(&text.replacen(first, &format!("{first}complaint_interval 59\n"), 1));
    let start = now_ns();
    let output = lab.ctl("a", &["reload"]);
    assert_eq!(output.code, 0, "{output:?}");
    seconds(now_ns() - start)
}

/// The time from powering off the primary's host until all resources run elsewhere, each started once.
fn all_move(lab: &Lab, count: usize) -> f64 {
    let before = calls(lab, "b", "start ");
    let start = now_ns();
    lab.power_off("a");
    wait_some_within(START_TIMEOUT, "all run elsewhere", || (lab.running("b") == count).then_some(()));
    let all_run = seconds(now_ns() - start);
    pause(SETTLE_TIME);
    assert_eq!((lab.running("b"), calls(lab, "b", "start ") - before), (count, count), "all run on, each started once");
    all_run
}

/// Measures hook overhead on a single protocol 0 node. Without votes or peers, a heartbeat is little more than its
/// `status` run.
fn hooks() -> Vec<f64> {
    let plan =
        Plan::new(&["a"]).legacy().files().set("lease", "1h").set("heartbeat_interval", "10ms").set("timeout", "1");
    let lab = with_cheap_script(plan.loopback());
    lab.start("a");
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");
    let worker = lab.worker("a", "hastmon: res (primary)").expect("a worker");
    fs::write(lab.dir().join("trace"), "").unwrap();
    let before = lab.count("a", "status res");
    let used = used_by(&[worker], || pause(HOOKS_WATCHED));
    let calls = f64::from(u32::try_from(lab.count("a", "status res") - before).unwrap());
    let file = lab.node_dir("a").join("run/res");
    for _ in 0..LAUNCHES {
        fs::remove_file(&file).unwrap();
        wait_for("it is started again", || file.exists());
        // Let the worker see the resource running before it is removed again.
        pause(Duration::from_millis(50));
    }
    let events = lab.events();
    let gap = |pair: &[hastmon_harness::events::Event]| {
        let [end, next] = pair else { return None };
        (end.call() == "end status res" && next.call() == "start res").then(|| seconds(next.at_ns - end.at_ns) * 1e6)
    };
    let gaps: Vec<f64> = events.windows(2).filter_map(gap).collect();
    assert!(gaps.len() >= LAUNCHES, "{} starts right after a status", gaps.len());
    vec![median(gaps), used.own.as_secs_f64() * 1e6 / calls, used.hooks.as_secs_f64() * 1e6 / calls]
}
