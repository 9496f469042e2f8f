//! The control groups of one host, which limit its processor time and memory. Versions 1 and 2 both work.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::command::wrap_command;
use crate::waiting::Repeater;

const ROOT: &str = "/sys/fs/cgroup";
/// A fifth of the default period of 100 ms, in microseconds.
const PROCESSOR_QUOTA: &str = "20000";
/// What a host under memory pressure has left for its programs' code, its files and new processes. The code alone needs
/// more, so it is read from the disk again and again.
const SPARE_BYTES: u64 = 6 << 20;
/// How often the memory limit follows the host's need. With a fixed limit, the start of a server would kill processes
/// until none is left.
const MEMORY_INTERVAL: Duration = Duration::from_millis(50);

/// A limit's file, and the value that lifts it.
struct Limit {
    file: PathBuf,
    unlimited: &'static str,
}

pub struct Groups {
    /// The group of version 2, in which hastmon can create its own groups.
    unified: Option<PathBuf>,
    all: Vec<PathBuf>,
    processor: Option<Limit>,
    memory: Option<Limit>,
}

impl Groups {
    /// Creates as many groups as this machine allows.
    pub fn create(cluster: &str, host: &str) -> Self {
        let unified = create_version_2(cluster, host);
        let [cpu, memory] = ["cpu", "memory"].map(|controller| create_version_1(controller, cluster, host));
        // When processors are scarce, a cluster gets three times the share of another test, as it has three resources.
        for (group, file, weight) in [(&unified, "../cpu.weight", "300"), (&cpu, "../cpu.shares", "3072")] {
            group.iter().for_each(|group| _ = fs::write(group.join(file), weight));
        }
        let limit = |group: &Option<PathBuf>, name, unlimited| {
            Some(Limit { file: group.as_ref()?.join(name), unlimited }).filter(|limit| limit.file.exists())
        };
        Self {
            processor: limit(&unified, "cpu.max", "max").or(limit(&cpu, "cpu.cfs_quota_us", "-1")),
            memory: limit(&unified, "memory.high", "max").or(limit(&memory, "memory.limit_in_bytes", "-1")),
            all: [unified.clone(), cpu, memory].into_iter().flatten().collect(),
            unified,
        }
    }

    pub fn has_version_2(&self) -> bool {
        self.unified.is_some()
    }

    /// Makes a command join the groups before it runs.
    pub fn wrap(&self, command: Command) -> Command {
        let join = |group: &PathBuf| format!("echo 0 >'{}/cgroup.procs'\n", group.display());
        let script = self.all.iter().map(join).collect::<String>() + "exec \"$@\"";
        wrap_command(&["sh", "-ec", &script, "sh"], command)
    }

    /// Leaves the host a fifth of a processor. Returns false if this machine has no such controller.
    pub fn limit_processor(&self) -> bool {
        let Some(limit) = &self.processor else { return false };
        fs::write(&limit.file, PROCESSOR_QUOTA).unwrap();
        true
    }

    /// Keeps the host's memory limit a little above what it cannot free, while the result exists. If the host needs more
    /// at once, version 2 slows it down, and version 1 kills its largest process. Returns `None` if this machine has no
    /// such controller.
    pub fn limit_memory(&self) -> Option<Repeater> {
        let file = self.memory.as_ref()?.file.clone();
        Some(Repeater::start(MEMORY_INTERVAL, move || {
            let read = |name| fs::read_to_string(file.with_file_name(name));
            let used = read("memory.current").or_else(|_| read("memory.usage_in_bytes")).unwrap();
            let cached = sum(&read("memory.stat").unwrap(), &["active_file", "inactive_file"]);
            let needed = used.trim().parse::<u64>().unwrap().saturating_sub(cached);
            // Version 1 refuses a limit that it cannot reach at once, such as while pages are being written.
            let _ = fs::write(&file, (needed + SPARE_BYTES).to_string());
        }))
    }

    /// How often the host has had to wait for processor time.
    pub fn times_throttled(&self) -> u64 {
        sum(&read_beside(self.processor.as_ref(), "cpu.stat"), &["nr_throttled"])
    }

    /// How often the host has had to read a page again that was taken from it.
    pub fn pages_read_again(&self) -> u64 {
        sum(&read_beside(self.memory.as_ref(), "memory.stat"), &["workingset_refault", "workingset_refault_file"])
    }

    /// How many processes the kernel has killed for lack of memory. Only version 1 does that here.
    pub fn memory_kills(&self) -> u64 {
        sum(&read_beside(self.memory.as_ref(), "memory.oom_control"), &["oom_kill"])
    }

    pub fn lift_limits(&self) {
        for limit in [&self.processor, &self.memory].into_iter().flatten() {
            let _ = fs::write(&limit.file, limit.unlimited);
        }
    }

    /// Removes the groups that hastmon has created.
    pub fn clear(&self) {
        self.unified.iter().for_each(|group| remove_below(group));
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        self.clear();
        for group in &self.all {
            // The parent goes with the last host.
            group.ancestors().take(2).for_each(|group| _ = fs::remove_dir(group));
        }
    }
}

/// The group is at the top, because a group with processes, such as this test's, cannot pass controllers on.
fn create_version_2(cluster: &str, host: &str) -> Option<PathBuf> {
    let roots = [PathBuf::from(ROOT), Path::new(ROOT).join("unified")];
    let root = roots.into_iter().find(|root| root.join("cgroup.controllers").exists())?;
    let group = root.join(cluster).join(host);
    fs::create_dir_all(&group).ok()?;
    for parent in [root.clone(), root.join(cluster)] {
        for controller in ["+cpu", "+memory"] {
            let _ = fs::write(parent.join("cgroup.subtree_control"), controller);
        }
    }
    Some(group)
}

/// The group is below this test's own, whose limits therefore still apply.
fn create_version_1(controller: &str, cluster: &str, host: &str) -> Option<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mut entries = own.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    let (_, path) = entries.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
    let root = Path::new(ROOT).join(controller);
    // In a container, the test's group is mounted as the root.
    let parent = [root.join(path), root].into_iter().find(|parent| parent.join("cgroup.procs").exists())?;
    let group = parent.join(cluster).join(host);
    fs::create_dir_all(&group).ok().map(|()| group)
}

fn remove_below(group: &Path) {
    for below in fs::read_dir(group).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir()) {
        remove_below(&below.path());
        let _ = fs::remove_dir(below.path());
    }
}

fn read_beside(limit: Option<&Limit>, name: &str) -> String {
    limit.and_then(|limit| fs::read_to_string(limit.file.with_file_name(name)).ok()).unwrap_or_default()
}

/// Adds up the values of these keys in a file of statistics.
fn sum(text: &str, keys: &[&str]) -> u64 {
    let entries = text.lines().filter_map(|line| line.split_once(' '));
    entries.filter(|(key, _)| keys.contains(key)).map(|(_, value)| value.parse::<u64>().unwrap()).sum()
}
