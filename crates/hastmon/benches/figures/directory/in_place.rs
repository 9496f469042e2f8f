//! Measures large files that change in place: one with random writes, and the tables of MariaDB.

use std::fs;
use std::time::Duration;

use super::{LINE, hosts, ticks};
use crate::booted::{
    COPY_TIMEOUT, await_ok, observe_time, resource, setting, start_hastmon, switch_over, time_until, work,
};
use crate::cluster::median;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::site::Site;
use hastmon_harness::time::pause;
use hastmon_harness::waiting::now;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WRITES_PER_SECOND: u32 = 200;
const PAGE: u32 = 16 << 10;
/// Writes the time since the boot to a file in the tree. The standby's file then shows the time of its moment.
pub(super) const CLOCK: &str = "import os, time
file = os.open('/srv/tree/clock', os.O_WRONLY | os.O_CREAT)
while True:
    os.pwrite(file, b'%016.3f' % time.clock_gettime(time.CLOCK_BOOTTIME), 0)
    time.sleep(0.1)";
/// Takes the rate and the size of the writes, which are evenly spaced.
const RANDOM_WRITES: &str = "import itertools, os, random, sys, time
rate, page = map(int, sys.argv[1:])
file, began = os.open('/srv/tree/large', os.O_WRONLY), time.monotonic()
for number in itertools.count():
    time.sleep(max(0, began + number / rate - time.monotonic()))
    os.pwrite(file, random.randbytes(page), random.randrange(os.fstat(file).st_size // page) * page)";
/// Takes the rate, the seconds and the number of rows. Eight clients each update one random row at random times. Prints
/// the commits, and the longest time from the planned start of one to its end.
const COMMITS: &str = "import random, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
rate, seconds, rows = map(int, sys.argv[1:])
def client(_):
    words = ['mariadb', '--no-defaults', '--unbuffered', '-N', '-S', '/run/db.sock', 'app']
    shell, waits = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True), []
    planned = began = time.monotonic()
    while (planned := planned + random.expovariate(rate / 8)) < began + seconds:
        time.sleep(max(0, planned - time.monotonic()))
        print(f'UPDATE t SET n = n + 1 WHERE id = {random.randrange(rows) + 1}; SELECT 1;', file=shell.stdin, flush=True)
        assert shell.stdout.readline()
        waits.append(time.monotonic() - planned)
    return waits
waits = sum(ThreadPoolExecutor(8).map(client, range(8)), [])
print(len(waits), max(waits))";
/// Prints the seconds for 20,000 direct writes beside the tree, each of which causes an event.
const OTHER_WRITES: &str = "import mmap, os, time
file, page, times = os.open('/srv/other', os.O_WRONLY | os.O_CREAT | os.O_DIRECT), mmap.mmap(-1, 4096), []
for _ in range(6):
    began = time.monotonic()
    for number in range(20000):
        os.pwrite(file, page, number % 1000 * 4096)
    times.append(time.monotonic() - began)
print(min(times))";

/// The age of the standby's moment in seconds.
pub(super) fn age(standby: &Machine) -> Option<f64> {
    Some(now().as_secs_f64() - fs::read_to_string(standby.path("/srv/tree/clock")).ok()?.parse::<f64>().ok()?)
}

/// The median and the highest age while `goes_on` holds, and the processor time of the primary's copier in percent.
pub(super) fn observe(site: &Site, mut goes_on: impl FnMut() -> bool) -> [f64; 3] {
    let (began, before, mut ages) = (now(), ticks(site.machine("a"))[0], Vec::new());
    while goes_on() {
        pause(SAMPLE_INTERVAL);
        ages.extend(age(site.machine("b")));
    }
    let cpu = (ticks(site.machine("a"))[0] - before) / (now() - began).as_secs_f64();
    [median(ages.clone()), ages.into_iter().fold(0.0, f64::max), cpu]
}

/// The bytes that the copier of a host has read from files.
fn bytes_read(node: &Machine) -> f64 {
    let of = |(_, pid)| {
        fs::read_to_string(format!("/proc/{pid}/io")).unwrap().split_whitespace().nth(1).unwrap().parse::<f64>()
    };
    node.titled(|title| title.starts_with("hastmon replica")).into_iter().map(|copier| of(copier).unwrap()).sum()
}

pub(super) fn random_writes() -> Vec<f64> {
    let (site, megabytes) = (hosts(0), setting("HASTMON_BENCH_FILE_MB", 20_000));
    let (a, b) = (site.machine("a"), site.machine("b"));
    work(a, &format!("yes | head -c {megabytes}MB >/srv/tree/large; sync -f /srv"));
    let other_writes = || a.shell(&format!("python3 -c \"{OTHER_WRITES}\"")).trim().parse::<f64>().unwrap();
    let alone = other_writes();
    let writer = a.begin(&["python3", "-c", RANDOM_WRITES, &WRITES_PER_SECOND.to_string(), &PAGE.to_string()]);
    let clock = a.begin(&["python3", "-c", CLOCK]);
    start_hastmon(&site, &resource("wiki", LINE));
    await_ok(&site, COPY_TIMEOUT);
    time_until(|| age(b).is_some_and(|seconds| seconds < 1.0));
    let (end, before) = (now() + observe_time(), bytes_read(a));
    let [usual, highest, cpu] = observe(&site, || now() < end);
    let read = (bytes_read(a) - before) / observe_time().as_secs_f64() / f64::from(WRITES_PER_SECOND * PAGE);
    drop((writer, clock));
    let slowdown = (other_writes() / alone - 1.0) * 100.0;
    let before = bytes_read(a) + bytes_read(b);
    switch_over(&site, "wiki");
    work(b, "echo moved | dd of=/srv/tree/large conv=notrunc");
    time_until(|| a.shell("head -n 1 /srv/tree/large | head -c 5") == "moved");
    vec![megabytes.into(), usual, highest, read, cpu, slowdown, (bytes_read(a) + bytes_read(b) - before) / 1e6]
}

pub(super) fn mariadb() -> Vec<f64> {
    let (site, megabytes, seconds) =
        (hosts(0), setting("HASTMON_BENCH_MARIADB_MB", 5000), observe_time().as_secs() * 3);
    let (a, rows) = (site.machine("a"), megabytes * 256);
    let options = "--no-defaults --user=mysql --datadir=/srv/tree/db";
    let (server, client) =
        (format!("/usr/sbin/mariadbd {options} --socket=/run/db.sock --skip-networking"), "mariadb -S /run/db.sock");
    let await_server = format!("until {client} -e ''; do sleep 0.2; done");
    work(
        a,
        &format!(
            "chmod 777 /run; mariadb-install-db {options} --skip-test-db; {server} --innodb-doublewrite=0 & {await_server}
             {client} -e 'CREATE DATABASE app; USE app; CREATE TABLE t (id int PRIMARY KEY, n int, pad varchar(3600));
                 SET unique_checks = 0, foreign_key_checks = 0;
                 INSERT INTO t SELECT seq, 0, repeat(md5(seq), 112) FROM seq_1_to_{rows}; SHUTDOWN'; wait"
        ),
    );
    start_hastmon(&site, &resource("wiki", &format!("{LINE} databases=allow\nprocess {server}")));
    await_ok(&site, COPY_TIMEOUT);
    work(a, &await_server);
    let _clock = a.begin(&["python3", "-c", CLOCK]);
    time_until(|| age(site.machine("b")).is_some_and(|seconds| seconds < 1.0));
    let load =
        a.begin(&["python3", "-c", COMMITS, &WRITES_PER_SECOND.to_string(), &seconds.to_string(), &rows.to_string()]);
    let [usual, highest, cpu] = observe(&site, || load.wait(Duration::ZERO).is_none());
    let printed: Vec<f64> = load.output().split_whitespace().map(|word| word.parse().expect("a number")).collect();
    vec![megabytes.into(), printed[0] / observe_time().as_secs_f64() / 3.0, usual, highest, printed[1], cpu]
}
