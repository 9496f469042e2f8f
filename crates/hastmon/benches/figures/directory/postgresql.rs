//! Measures a PostgreSQL that moves as files, under pgbench and with a checkpoint every 30 s.

use std::time::Duration;

use super::hosts;
use super::in_place::{CLOCK, age, observe};
use crate::booted::{COPY_TIMEOUT, await_ok, resource, setting, start_hastmon, time_until, work};
use hastmon_harness::cluster::machine::{Machine, postgresql_bin};
use hastmon_harness::waiting::now;

const DATA: &str = "/srv/tree/db";
const AS_USER: &str = "/usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups";
/// The size of pgbench's tables for each unit of its scale.
const MB_OF_SCALE: u32 = 15;

fn commits(node: &Machine) -> Option<f64> {
    let query = ["psql", "-U", "postgres", "-Atc", "SELECT count(*) FROM pgbench_history"];
    node.output(&query).stdout.trim().parse().ok()
}

/// The longest time from the planned start of a transaction to its end, in seconds.
fn longest_wait(node: &Machine) -> f64 {
    let text = node.shell("cat /srv/waits.*");
    let microseconds = text.lines().filter_map(|line| line.split(' ').nth(2)?.parse::<f64>().ok());
    microseconds.fold(0.0, f64::max) / 1e6
}

pub(super) fn as_files() -> Vec<f64> {
    let (megabytes, rate) = (setting("HASTMON_BENCH_POSTGRESQL_MB", 1000), setting("HASTMON_BENCH_COMMITS", 50));
    let (site, seconds) = (hosts(0), setting("HASTMON_BENCH_SECONDS", 30) * 3);
    let (a, b) = (site.machine("a"), site.machine("b"));
    work(
        a,
        &format!(
            "install -d -o postgres -g postgres {DATA}; {AS_USER} initdb --data-checksums --auth=trust {DATA}
             echo 'checkpoint_timeout = 30s' >>{DATA}/postgresql.conf; {AS_USER} pg_ctl -sw -l /dev/null -D {DATA} start
             pgbench -U postgres -qi -s {} postgres; {AS_USER} pg_ctl -sw -t 600 -D {DATA} stop",
            megabytes.div_ceil(MB_OF_SCALE)
        ),
    );
    let server = format!("process {AS_USER} {}/postgres -D {DATA}", postgresql_bin().display());
    start_hastmon(&site, &resource("wiki", &format!("directory /srv/tree databases=allow\n{server}")));
    await_ok(&site, COPY_TIMEOUT);
    let _clock = a.begin(&["python3", "-c", CLOCK]);
    time_until(|| age(b).is_some_and(|seconds| seconds < 1.0) && commits(a).is_some());
    let load = format!("pgbench -U postgres -n -c 8 -R {rate} -T {seconds} -l --log-prefix=/srv/waits postgres");
    let (load, began) = (a.begin(&["sh", "-c", &load]), now());
    let [usual, highest, cpu] = observe(&site, || load.wait(Duration::ZERO).is_none());
    assert_eq!(load.wait(Duration::ZERO), Some(0), "{}", load.output());
    let (rate, wait) = (commits(a).unwrap() / (now() - began).as_secs_f64(), longest_wait(a));
    time_until(|| age(b).is_some_and(|seconds| seconds < 5.0));
    a.power_off();
    let back = time_until(|| commits(b).is_some());
    let check = b.run(&["pg_amcheck", "-U", "postgres", "--install-missing", "postgres"], COPY_TIMEOUT);
    assert_eq!(check.0, Some(0), "{}", check.1);
    vec![megabytes.into(), rate, usual, highest, wait, cpu, back]
}
