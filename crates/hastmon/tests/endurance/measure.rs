//! Measures the descriptors, memory and child processes that a node uses.

use std::collections::BTreeMap;
use std::fs;

use hastmon_harness::lab::Lab;
use hastmon_harness::process::{descriptors, title, tree};

/// How much a node's memory may grow during the test, in kB, because an allocator keeps memory that it once needed. A
/// leak of 1 kB per garbage connection would reach this in a minute.
pub(crate) const TOLERANCE_KB: u64 = 400;

/// The resource usage of one node while the cluster is settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// Each process's title (empty for the daemon) and its number of descriptors of each kind.
    pub(crate) processes: Vec<(String, BTreeMap<String, usize>)>,
    /// The processes' own memory: the anonymous part of PSS. The rest is mapped programs and libraries, which cannot
    /// grow and whose share depends on other processes on the machine.
    pub(crate) memory_kb: u64,
}

impl Footprint {
    /// Measures the daemon and its workers. Returns `None` while a hook runs; the caller should then retry.
    pub(crate) fn of(lab: &Lab, node: &str) -> Option<Self> {
        let (daemon, started) = (lab.pid(node), lab.started(node));
        let pids = tree(daemon);
        let mut processes = Vec::new();
        for pid in &pids {
            let name = if *pid == daemon { String::new() } else { title(*pid)? };
            if *pid != daemon && !started.contains(pid) {
                return None;
            }
            let mut kinds = BTreeMap::new();
            for (_, target) in descriptors(*pid) {
                // The history continues in a file with the next number when one is full.
                let kind = target.split(':').next().unwrap_or_default().trim_end_matches(char::is_numeric).to_owned();
                *kinds.entry(kind).or_insert(0) += 1;
            }
            processes.push((name, kinds));
        }
        processes.sort();
        Some(Self { processes, memory_kb: pids.iter().map(|pid| memory_kb(*pid)).sum() })
    }

    pub(crate) fn descriptor_count(&self) -> usize {
        self.processes.iter().flat_map(|(_, kinds)| kinds.values()).sum()
    }
}

fn memory_kb(pid: i32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("Pss_Anon:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}
