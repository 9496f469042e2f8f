//! Measures a replicated directory, under hastmon and under lsyncd. lsyncd has no delay, syncs each file, and sends to
//! an rsync daemon, without ssh or encryption. Its first copy is made by plain rsync.

mod first_copy;
mod in_place;
mod postgresql;
mod rate;
mod sqlite;

use std::fs;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use self::first_copy::Tree;
use self::rate::Load;
use crate::booted::{
    COPY_TIMEOUT, await_ok, boot, observe_time, resource, serve, setting, standby, start_hastmon, switch_over,
    time_until, time_without_address, work,
};
use crate::cluster::{host_memory_kb, median};
use crate::figure::{Figure, Measurement, Peer};
use hastmon_harness::cluster::faults::program;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::site::{Site, address};
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for, wait_some_within};
use hastmon_harness::waiting::{Repeater, now};

const LINE: &str = "directory /srv/tree";
const UPLOADS: u32 = 15;
const UPLOAD_SIZE: usize = 100_000;
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// A new standby's first full pass is over an empty tree, so its second one follows after the shortest pause.
const SECOND_PASS_TIME: Duration = Duration::from_secs(30);

const fn figure(name: &'static str, unit: &'static str, goal: Option<f64>) -> Figure {
    Figure { name, unit, goal }
}

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            figure("directory: files of 4 kB", "", None),
            figure("directory: first copy (for lsyncd, by plain rsync)", "s", None),
            figure("directory: upload on the standby, median", "ms", Some(1000.0)),
            figure("directory: upload on the standby, slowest of 15", "ms", Some(1000.0)),
            figure("directory: idle CPU of the copier, on the busier host", "%", Some(0.2)),
            figure("directory: idle CPU of all processes, on the busier host", "%", None),
            figure("directory: peak memory of a host", "MB", Some(200.0)),
            figure("directory: added pause of a planned move", "s", Some(2.0)),
            figure("directory: added pause of a power loss", "s", Some(0.5)),
        ],
        measure: |_| with_hastmon(),
        peer: Some((Peer::Lsyncd, |_| with_lsyncd())),
    },
    Measurement {
        figures: &[
            figure("first copy: small files", "s", None),
            figure("first copy: small files, until OK", "s", None),
        ],
        measure: |_| first_copy::with_hastmon(Tree::SmallFiles),
        peer: Some((Peer::Lsyncd, |_| first_copy::with_rsync(Tree::SmallFiles))),
    },
    Measurement {
        figures: &[figure("local cp: small files", "s", None)],
        measure: |_| first_copy::locally(Tree::SmallFiles),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("first copy: a system's files", "s", None),
            figure("first copy: a system's files, until OK", "s", None),
        ],
        measure: |_| first_copy::with_hastmon(Tree::Root),
        peer: Some((Peer::Lsyncd, |_| first_copy::with_rsync(Tree::Root))),
    },
    Measurement {
        figures: &[figure("local cp: a system's files", "s", None)],
        measure: |_| first_copy::locally(Tree::Root),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("first copy: large files", "s", None),
            figure("first copy: large files, until OK", "s", None),
        ],
        measure: |_| first_copy::with_hastmon(Tree::LargeFiles),
        peer: Some((Peer::Lsyncd, |_| first_copy::with_rsync(Tree::LargeFiles))),
    },
    Measurement {
        figures: &[figure("local cp: large files", "s", None)],
        measure: |_| first_copy::locally(Tree::LargeFiles),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("random writes: size of the file", "MB", None),
            figure("random writes: age of the standby's copy, median", "s", None),
            figure("random writes: age of the standby's copy, highest", "s", Some(2.0)),
            figure("random writes: bytes read for each one written", "", Some(10.0)),
            figure("random writes: CPU of the copier on the primary", "%", Some(5.0)),
            figure("random writes: slowdown of another program", "%", Some(2.0)),
            figure("random writes: read by both hosts for a switchover", "MB", None),
        ],
        measure: |_| in_place::random_writes(),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("InnoDB as files: size", "MB", None),
            figure("InnoDB as files: commits", "1/s", None),
            figure("InnoDB as files: age of the standby's copy, median", "s", None),
            figure("InnoDB as files: age of the standby's copy, highest", "s", Some(5.0)),
            figure("InnoDB as files: longest wait of a client", "s", Some(0.2)),
            figure("InnoDB as files: CPU of the copier on the primary", "%", None),
        ],
        measure: |_| in_place::mariadb(),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("busy SQLite: size", "MB", None),
            figure("busy SQLite: commits", "1/s", None),
            figure("busy SQLite: age of the standby's copy, median", "s", Some(2.0)),
            figure("busy SQLite: age of the standby's copy, highest", "s", Some(2.0)),
            figure("busy SQLite: written by the service", "MB/s", None),
            figure("busy SQLite: written by the copier on the primary", "MB/s", None),
            figure("busy SQLite: written on the standby", "MB/s", None),
            figure("busy SQLite: the same, as a multiple of the service", "", Some(3.0)),
            figure("busy SQLite: CPU of the copier on the primary", "%", None),
        ],
        measure: |_| sqlite::with_hastmon(),
        peer: Some((Peer::Litestream, |_| sqlite::with_litestream())),
    },
    Measurement {
        figures: &[
            figure("database as files: size of PostgreSQL", "MB", None),
            figure("database as files: commits", "1/s", None),
            figure("database as files: age of the standby's copy, median", "s", None),
            figure("database as files: age of the standby's copy, highest", "s", Some(5.0)),
            figure("database as files: longest wait of a client", "s", Some(0.5)),
            figure("database as files: CPU of the copier on the primary", "%", None),
            figure("database as files: answers after a power loss", "s", None),
        ],
        measure: |_| postgresql::as_files(),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("large tree: files of 4 kB", "", None),
            figure("large tree: first copy of a tenth", "s", None),
            figure("large tree: first copy of all", "s", None),
            figure("large tree: the same, as a multiple of the tenth", "", Some(10.0)),
            figure("large tree: peak memory of a host, for a tenth", "MB", Some(200.0)),
            figure("large tree: peak memory of a host, for all", "MB", Some(200.0)),
        ],
        measure: |_| large_tree(copy_with_hastmon),
        peer: Some((Peer::Lsyncd, |_| large_tree(copy_with_rsync))),
    },
    Measurement {
        figures: &[
            figure("rate of new files: highest with moments", "1/s", None),
            figure("rate of new files: longest delay at that rate", "s", None),
        ],
        measure: |_| rate::highest(Load::SmallFiles),
        peer: None,
    },
    Measurement {
        figures: &[
            figure("rate of log lines: highest with moments", "1/s", None),
            figure("rate of log lines: longest delay at that rate", "s", None),
        ],
        measure: |_| rate::highest(Load::Log),
        peer: None,
    },
];

fn file_count() -> u32 {
    setting("HASTMON_BENCH_FILES", 100_000)
}

/// Hosts of which the first has `count` files, 100 in each directory.
fn hosts(count: u32) -> Arc<Site> {
    let site = boot(&["a", "b", "w"]);
    site.nodes().for_each(|node| work(node, "mkdir /srv/tree"));
    for number in 0..count {
        let directory = site.machine("a").path(&format!("/srv/tree/{}", number / 100));
        if number % 100 == 0 {
            fs::create_dir(&directory).unwrap();
        }
        fs::write(directory.join(number.to_string()), number.to_le_bytes().repeat(1000)).unwrap();
    }
    work(site.machine("a"), "sync -f /srv");
    Arc::new(site)
}

/// The seconds until `copy` has put all files on the disk of b.
fn first_copy(site: &Site, count: u32, copy: impl FnOnce()) -> f64 {
    let began = now();
    copy();
    work(site.machine("b"), "sync -f /srv");
    let took = now() - began;
    work(site.machine("b"), &format!("[ $(find /srv/tree/[0-9]* -type f | wc -l) = {count} ]"));
    took.as_secs_f64()
}

/// Runs `measure`, and also returns the most memory in MB that the processes of one node had in a sample meanwhile.
fn with_peak_memory<T>(site: &Arc<Site>, measure: impl FnOnce() -> T) -> (T, f64) {
    let peak = Arc::new(Mutex::new(0.0_f64));
    let (site, shared) = (Arc::clone(site), Arc::clone(&peak));
    let sampler = Repeater::start(Duration::from_millis(500), move || {
        let mut peak = shared.lock().unwrap();
        *peak = site.nodes().map(|node| host_memory_kb(&node.processes()) / 1e3).fold(*peak, f64::max);
    });
    let result = measure();
    drop(sampler);
    (result, *peak.lock().unwrap())
}

fn with_hastmon() -> Vec<f64> {
    let site = hosts(file_count());
    start_hastmon(&site, &(resource("wiki", LINE) + &resource("web", "")));
    let ((figures, planned), memory) = with_peak_memory(&site, || {
        time_until(|| site.holders("wiki") == ["a"]);
        let figures = after_first_copy(&site, first_copy(&site, file_count(), || await_ok(&site, COPY_TIMEOUT)));
        let [with, without] =
            ["wiki", "web"].map(|name| time_without_address(&site, name, || switch_over(&site, name)));
        await_ok(&site, COPY_TIMEOUT);
        (figures, with - without)
    });
    if site.holders("web") != site.holders("wiki") {
        switch_over(&site, "web");
    }
    pause(SETTLE_TIME);
    let (site, primary, other) = (&*site, site.holder("wiki").unwrap(), standby(&site, "wiki").name);
    primary.power_off();
    let [with, without] = thread::scope(|scope| {
        let waits = ["wiki", "web"].map(|name| scope.spawn(move || time_until(|| site.holders(name) == [other])));
        waits.map(|wait| wait.join().unwrap())
    });
    [figures, vec![memory, planned, with - without]].concat()
}

fn rsync_target() -> String {
    format!("{}::tree/", address("b"))
}

/// Starts an rsync daemon on b, and returns the command that copies the tree there.
fn serve_rsync(site: &Site) -> String {
    let (a, b, target) = (site.machine("a"), site.machine("b"), rsync_target());
    b.save("/srv/rsyncd.conf", "uid = 0\ngid = 0\nreverse lookup = no\n[tree]\npath = /srv/tree\nread only = no\n");
    serve(b, "rsync --daemon --no-detach --config=/srv/rsyncd.conf");
    wait_for("rsync listens", || a.run(&["rsync", &target], WAIT_TIMEOUT).0 == Some(0));
    format!("rsync -aHAXS /srv/tree/ {target}")
}

fn copy_with_rsync(site: &Site, count: u32) -> f64 {
    let command = serve_rsync(site);
    first_copy(site, count, || work(site.machine("a"), &command))
}

fn copy_with_hastmon(site: &Site, count: u32) -> f64 {
    start_hastmon(site, &resource("wiki", LINE));
    // The time until the service starts is no part of the copy, which begins then.
    wait_some_within(COPY_TIMEOUT, "the service runs", || site.holder("wiki"));
    first_copy(site, count, || await_ok(site, COPY_TIMEOUT))
}

/// The first copy of a tree, and of one with a tenth of its files.
fn large_tree(copy: fn(&Site, u32) -> f64) -> Vec<f64> {
    let count = setting("HASTMON_BENCH_LARGE_TREE", 1_000_000);
    let [(short, small), (long, large)] = [count / 10, count].map(|count| {
        let site = hosts(count);
        with_peak_memory(&site, || copy(&site, count))
    });
    vec![count.into(), short, long, long / short, small, large]
}

fn with_lsyncd() -> Vec<f64> {
    let site = hosts(file_count());
    let (a, target) = (site.machine("a"), rsync_target());
    let rsync = "rsync = { archive = true, acls = true, xattrs = true, _extra = { '--fsync' } }";
    let sync = format!("sync {{ default.rsync, source = '/srv/tree', target = '{target}', delay = 0, {rsync} }}");
    a.save("/srv/lsyncd.conf", &format!("settings {{ nodaemon = true, logfile = '/srv/lsyncd.log' }}\n{sync}\n"));
    let (figures, memory) = with_peak_memory(&site, || {
        let copy = copy_with_rsync(&site, file_count());
        serve(a, "lsyncd /srv/lsyncd.conf");
        wait_some_within(COPY_TIMEOUT, "lsyncd is ready", || a.read("/srv/lsyncd.log").find("finished"));
        after_first_copy(&site, copy)
    });
    [figures, vec![memory]].concat()
}

/// The figures up to the idle cost.
fn after_first_copy(site: &Site, copy: f64) -> Vec<f64> {
    let nodes = [site.machine("a"), site.machine("b")];
    pause(SECOND_PASS_TIME + SETTLE_TIME);
    let before = nodes.map(ticks);
    pause(observe_time());
    let after = nodes.map(ticks);
    let idle =
        |of: usize| (after[0][of] - before[0][of]).max(after[1][of] - before[1][of]) / observe_time().as_secs_f64();
    let upload = |number: u32| {
        let (file, text) = (format!("/srv/tree/0/upload-{number}"), "x".repeat(UPLOAD_SIZE));
        // The pauses differ, so that the uploads do not follow a timer of the copier.
        pause(Duration::from_millis(200) + Duration::from_millis(17) * number);
        nodes[0].save(&file, &text);
        time_until(|| nodes[1].read(&file) == text) * 1e3
    };
    let delays: Vec<f64> = (0..UPLOADS).map(upload).collect();
    vec![file_count().into(), copy, median(delays.clone()), delays.into_iter().fold(0.0, f64::max), idle(0), idle(1)]
}

/// The processor time of a host's copier and of all its processes, in hundredths of a second. It includes threads and
/// children that have ended.
fn ticks(node: &Machine) -> [f64; 2] {
    let of_process = |pid: i32| -> f64 {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit(") ").next().unwrap().split(' ').skip(11).take(4).map(|field| field.parse::<f64>().unwrap()).sum()
    };
    let copiers = node.titled(|title| {
        title.starts_with("hastmon replica") || ["lsyncd", "rsync", "litestream"].contains(&program(title))
    });
    assert!(!copiers.is_empty(), "no copier runs on {}", node.name);
    [copiers.into_iter().map(|(_, pid)| of_process(pid)).sum(), node.processes().into_iter().map(of_process).sum()]
}
