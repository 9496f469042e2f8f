//! The cluster under test: a and b can run the resource, and w is a witness. Detects when the cluster has settled, and
//! compares its resource usage with that at the start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use crate::measure::{Footprint, TOLERANCE_KB};
use hastmon_harness::events::overlaps;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{now_ns, seconds, wait_for, wait_some};

const NODES: [&str; 3] = ["a", "b", "w"];

const RECONNECT_WAIT: Duration = Duration::from_secs(10);

const SCRIPT: &str = include_str!("res.sh");

/// How long complaints count. This is long enough for a takeover.
const COMPLAINT_INTERVAL_S: u32 = 8;

pub(crate) struct Cluster {
    lab: Lab,
    pub(crate) random: Random,
    /// The node whose daemon is never killed, so that its leaks accumulate.
    spared: &'static str,
    counts: BTreeMap<&'static str, usize>,
    start_ns: u64,
    initial_footprints: BTreeMap<&'static str, Footprint>,
    initial_files: BTreeSet<PathBuf>,
}

impl Cluster {
    pub(crate) fn start(mut random: Random) -> Self {
        let role = |role: &str| format!("\trole_on_start {role}");
        let lab = Plan::new(&NODES)
            .set("complaint_count", "4")
            .set("complaint_interval", &COMPLAINT_INTERVAL_S.to_string())
            .set("attempts", "3")
            .in_resource("start_timeout 3\nstop_timeout 3\nstatus_timeout 2\nhook_timeout 2")
            .on("a", &role("secondary"))
            .on("b", &role("secondary"))
            .on("w", &role("watchdog"))
            .loopback();
        for node in NODES {
            let text = SCRIPT.replace("@LAB@", &lab.dir().display().to_string()).replace("@NODE@", node);
            fs::write(lab.script(node), &text).unwrap();
            // A second script, for reloads that change `exec`.
            fs::write(lab.script(node).with_extension("too.sh"), &text).unwrap();
            let mode = fs::metadata(lab.script(node)).unwrap().permissions();
            fs::set_permissions(lab.script(node).with_extension("too.sh"), mode).unwrap();
        }
        lab.start_all();
        let spared = random.pick(&NODES);
        let mut cluster = Self {
            lab,
            random,
            spared,
            counts: BTreeMap::new(),
            start_ns: now_ns(),
            initial_footprints: BTreeMap::new(),
            initial_files: BTreeSet::new(),
        };
        println!("the daemon of {spared} is never killed, in {}", cluster.lab.dir().display());
        cluster.restore_standard();
        cluster.initial_footprints = NODES.map(|node| (node, cluster.footprint(node))).into();
        cluster.initial_files = files(&cluster.lab);
        cluster
    }

    pub(crate) const fn lab(&self) -> &Lab {
        &self.lab
    }

    // Reporting.

    /// Counts a fault that is about to begin.
    pub(crate) fn count_fault(&mut self, name: &'static str) {
        *self.counts.entry(name).or_insert(0) += 1;
    }

    /// Prints what a fault does, with the elapsed time.
    pub(crate) fn log(&self, what: &str) {
        println!("{:7.1} s  {what}", seconds(now_ns() - self.start_ns));
    }

    pub(crate) const fn counts(&self) -> &BTreeMap<&'static str, usize> {
        &self.counts
    }

    pub(crate) fn total(&self) -> usize {
        self.counts.values().sum()
    }

    // Selecting nodes.

    pub(crate) fn any_node(&mut self) -> &'static str {
        self.random.pick(&NODES)
    }

    /// A node whose daemon may be killed.
    pub(crate) fn any_victim(&mut self) -> &'static str {
        let all: Vec<&'static str> = NODES.into_iter().filter(|node| *node != self.spared).collect();
        self.random.pick(&all)
    }

    pub(crate) fn may_die(&self, node: &str) -> bool {
        node != self.spared
    }

    /// The node that runs the resource. Valid only while the cluster is settled.
    pub(crate) fn primary(&self) -> &'static str {
        if self.lab.running("a") == 1 { "a" } else { "b" }
    }

    pub(crate) fn secondary(&self) -> &'static str {
        if self.primary() == "a" { "b" } else { "a" }
    }

    pub(crate) fn worker(&self, node: &str) -> i32 {
        let role = match node {
            "w" => "watchdog",
            node if node == self.primary() => "primary",
            _ => "secondary",
        };
        let title = format!("hastmon: res ({role})");
        // An adopted worker is not a child of the daemon.
        let is_it = |pid: &i32| process::title(*pid).as_ref() == Some(&title);
        wait_some(&format!("{node} has its worker"), || self.lab.res(node).worker.filter(is_it))
    }

    // Scripts.

    /// Runs this shell text once, before the next run of a hook on a node.
    pub(crate) fn once(&self, node: &str, event: &str, shell: &str) {
        self.lab.before_hook(node, event, &format!("rm -f $dir/before/{event}\n{shell}"));
    }

    /// Removes all shell text that was set to run before the hooks of a node.
    pub(crate) fn clear(&self, node: &str) {
        let dir = fs::read_dir(self.lab.node_dir(node).join("before")).unwrap();
        // A one-time file may have removed itself in the meantime.
        dir.for_each(|entry| _ = fs::remove_file(entry.unwrap().path()));
    }

    // Settling.

    fn is_up(&self, node: &str) -> bool {
        self.lab.is_up(node)
    }

    /// Whether exactly one node runs the resource and all other nodes know it.
    fn is_settled(&self) -> bool {
        let running = |node: &str| self.lab.running(node) == 1;
        if !NODES.iter().all(|node| self.is_up(node)) || running("a") == running("b") {
            return false;
        }
        let state = |node: &str| {
            let block = self.lab.res(node);
            (block.role.clone(), block.state.clone().unwrap_or_default(), block.remotes)
        };
        let is = |found: &(String, String, Vec<_>), role: &str, state: &str| found.0 == role && found.1 == state;
        let primary = state(self.primary());
        is(&primary, "primary", "run")
            && primary.2.iter().all(|(_, state): &(String, Option<String>)| state.as_deref() == Some("connected"))
            && is(&state(self.secondary()), "secondary", "stopped")
            && is(&state("w"), "watchdog", "run")
    }

    /// Starts any daemons that are down after a fault, and waits until the cluster has recovered.
    pub(crate) fn settle(&self) {
        for node in NODES {
            self.clear(node);
            if !self.is_up(node) {
                self.lab.start(node);
            }
        }
        wait_for("one node runs the resource, seen by all", || self.is_settled());
        self.check_no_overlap();
        for node in NODES {
            wait_for(&format!("{node} has waited for its children"), || {
                self.lab.tree(node).into_iter().all(|pid| process::zombies(pid).is_empty())
            });
        }
    }

    fn check_no_overlap(&self) {
        let found: Vec<String> = overlaps(&self.lab.events()).iter().map(ToString::to_string).collect();
        assert!(found.is_empty(), "two at once: {}", found.join("; "));
    }

    // Final checks.

    fn restore_standard(&mut self) {
        self.lab.write_config(&self.lab.standard_config());
        for node in NODES {
            let output = self.lab.ctl(node, &["reload"]);
            assert_eq!(output.code, 0, "reload on {node}: {output:?}");
            self.lab.role(node, if node == "w" { "watchdog" } else { "secondary" });
        }
        self.lab.role("a", "primary");
        wait_for("a runs the resource, seen by all", || self.is_settled() && self.primary() == "a");
        // A friend that was down is retried only at every eighth heartbeat. Until then a connection is missing.
        hastmon_harness::time::pause(RECONNECT_WAIT);
    }

    /// Measures a node at a moment when no hook runs and no client is connected.
    fn footprint(&self, node: &str) -> Footprint {
        let mut last = None;
        wait_some(&format!("{node} has the same descriptors for a while"), || {
            let now = Footprint::of(&self.lab, node)?;
            let is_steady = last.replace(now.processes.clone()) == Some(now.processes.clone());
            is_steady.then_some(now)
        })
    }

    /// Checks that descriptors, memory, processes and files are the same as at the start.
    pub(crate) fn check_no_leaks(&mut self) {
        self.restore_standard();
        println!("\nnode  descriptors  own memory, kB (start, end)");
        for (node, start) in &self.initial_footprints {
            let begins = now_ns();
            let mut now = self.footprint(node);
            // A garbage connection may stay open for a few more seconds, and polls open connections from time to time.
            while now.processes != start.processes && now_ns() - begins < 30_000_000_000 {
                now = self.footprint(node);
            }
            assert_eq!(now.processes, start.processes, "descriptors and processes of {node}");
            println!("{node:4}  {:11}  {:6} {:6}", now.descriptor_count(), start.memory_kb, now.memory_kb);
            let most = start.memory_kb + TOLERANCE_KB;
            assert!(now.memory_kb <= most, "{node} had {} kB and has {} kB", start.memory_kb, now.memory_kb);
        }
        assert_eq!(files(&self.lab), self.initial_files, "files");
        let known: BTreeSet<i32> = NODES.into_iter().flat_map(|node| self.lab.all_processes(node)).collect();
        let mark = self.lab.dir().display().to_string();
        let leftovers = || {
            process::marked(&mark).into_iter().filter(|pid| !known.contains(pid)).filter(|pid| {
                // Ignore short-lived hook processes.
                !NODES.into_iter().any(|node| self.lab.tree(node).contains(pid))
            })
        };
        wait_for("no process is left over", || leftovers().count() == 0);
        assert_eq!(["a", "b", "w"].map(|node| self.lab.running(node)), [1, 0, 0], "exactly one runs it");
    }

    /// Checks that all daemons exit on request and leave nothing behind.
    pub(crate) fn check_clean_shutdown(&self) {
        for node in ["w", "a", "b"] {
            assert_eq!(self.lab.stop(node), 0, "exit code of {node}");
        }
        wait_for("nothing is left", || NODES.iter().all(|node| self.lab.all_processes(node).is_empty()));
        let left: Vec<PathBuf> = files(&self.lab).into_iter().filter(|path| is_daemon_file(path)).collect();
        assert!(left.is_empty(), "files are left: {left:?}");
        self.check_no_overlap();
    }

    // Daemons.

    /// Kills all processes of a node with SIGKILL and records that in the event log.
    pub(crate) fn power_off(&self, node: &str) {
        self.lab.power_off(node);
    }

    /// Stops a daemon with one SIGTERM, or with two in quick succession.
    pub(crate) fn stop(&self, node: &str, twice: bool) {
        self.lab.signal(node, Signal::TERM);
        if twice && self.is_up(node) {
            self.lab.signal(node, Signal::TERM);
        }
        assert_eq!(self.lab.wait_exit(node), 0, "exit code of {node}");
    }

    /// Suspends a process for a while.
    pub(crate) fn freeze(pid: i32, span: Duration) {
        process::signal(pid, Signal::STOP);
        hastmon_harness::time::pause(span);
        process::signal(pid, Signal::CONT);
    }
}

/// All entries in the nodes' directories, excluding the resource's own files.
fn files(lab: &Lab) -> BTreeSet<PathBuf> {
    let in_dir = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    NODES.into_iter().flat_map(|node| in_dir(lab.node_dir(node))).collect()
}

/// Whether a file is a pidfile, a worker lock or the control socket.
fn is_daemon_file(path: &std::path::Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    name == "control" || name == "pid" || name.starts_with("pid.")
}
