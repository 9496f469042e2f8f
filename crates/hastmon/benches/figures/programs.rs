//! Measures many resources that are each one `process` part. They are monitored, so no hook runs at a heartbeat.

use crate::cluster::{hosts, own_processes, plan, resources};
use crate::figure::{Figure, ManyOptions, Measurement};
use crate::idle::{SETTLE_TIME, START_TIMEOUT, idle};
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{now_ns, pause, seconds, wait_some_within};

pub(crate) const MEASUREMENTS: &[Measurement] = &[Measurement {
    figures: &[
        Figure { name: "{N} programs: time to start all", unit: "s", goal: None },
        Figure { name: "{N} programs: CPU time per resource and heartbeat", unit: "us", goal: Some(10.0) },
        Figure { name: "{N} programs: hook CPU time per resource and heartbeat", unit: "us", goal: Some(0.0) },
        Figure { name: "{N} programs: time to move all after a power loss", unit: "s", goal: None },
    ],
    measure: |options: &ManyOptions| programs(options),
    peer: None,
}];

fn programs(options: &ManyOptions) -> Vec<f64> {
    let count = options.resources;
    // Simulate freshly booted hosts, which have no record of what ran before.
    let names = || (0..count).map(|number| format!("r{number}"));
    names().for_each(|name| _ = std::fs::remove_dir_all(format!("/run/hastmon/resource-{name}")));
    let lab = hosts(plan().resources(names()).in_resource("process /bin/sleep 1000000"));
    let config = lab.standard_config();
    let is_kept = |line: &&str| !line.trim_start().starts_with("exec ");
    lab.write_config(&config.lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect::<String>());
    let start = now_ns();
    lab.start_all();
    lab.role("b", "secondary");
    lab.role("a", "primary");
    wait_some_within(START_TIMEOUT, "all run", || (run_on(&lab, "a") == count).then_some(()));
    let all_run = seconds(now_ns() - start);
    lab.role("w", "watchdog");
    wait_some_within(START_TIMEOUT, "all are watched", || (lab.workers("w").len() == count).then_some(()));
    pause(SETTLE_TIME.max(options.watch));
    let [own, hooks, ..] = idle(&lab, &own_processes(&lab, "a"), f64::from(u32::try_from(count).unwrap()));
    assert_eq!((run_on(&lab, "a"), run_on(&lab, "b")), (count, 0), "all still run, and where they did");
    let start = now_ns();
    lab.power_off("a");
    wait_some_within(START_TIMEOUT, "all run elsewhere", || (run_on(&lab, "b") == count).then_some(()));
    vec![all_run, own, hooks, seconds(now_ns() - start)]
}

fn run_on(lab: &Lab, node: &str) -> usize {
    resources(lab, node, |resource| resource["role"] == "primary" && resource["state"] == "run")
}
