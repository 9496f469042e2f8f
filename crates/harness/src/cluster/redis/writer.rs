//! A client that tries to write numbers to every data node all the time, and remembers those acknowledged.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::time::{now_ns, wait_for};
use crate::waiting::Repeater;

/// The pause between two attempts on one node. It is the resolution of the benchmark's figures.
const INTERVAL: Duration = Duration::from_millis(10);

/// A write that a server has acknowledged.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub number: u64,
    pub node: &'static str,
    pub sent_ns: u64,
    pub at_ns: u64,
}

pub struct Writer {
    acknowledged: Arc<Mutex<Vec<Acknowledged>>>,
    _threads: Vec<Repeater>,
}

impl Writer {
    /// `write` sends a number to an address, and returns whether it was acknowledged. The client is in the caller's
    /// network namespace.
    pub fn start(nodes: Vec<(&'static str, Ipv4Addr)>, write: fn(Ipv4Addr, u64) -> bool) -> Writer {
        let (acknowledged, mut threads) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
        for (node, ip) in nodes {
            let (all, mut number) = (Arc::clone(&acknowledged), u64::from(ip.octets()[3]) << 32);
            threads.push(Repeater::start(INTERVAL, move || {
                let sent_ns = now_ns();
                if write(ip, number) {
                    all.lock().unwrap().push(Acknowledged { number, node, sent_ns, at_ns: now_ns() });
                }
                number += 1;
            }));
        }
        Writer { acknowledged, _threads: threads }
    }

    pub fn acknowledged(&self) -> Vec<Acknowledged> {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Waits until `node` has acknowledged some new writes.
    #[track_caller]
    pub fn wait_writes(&self, node: &str) {
        let since = now_ns();
        let count = || self.acknowledged().iter().filter(|write| write.node == node && write.sent_ns > since).count();
        wait_for(&format!("{node} acknowledges writes"), || count() >= 10);
    }

    /// The nodes that have acknowledged writes, in order. Two primaries at once would alternate here.
    pub fn primaries(&self) -> Vec<&'static str> {
        let mut nodes: Vec<_> = self.acknowledged().into_iter().map(|write| write.node).collect();
        nodes.dedup();
        nodes
    }
}

/// Checks that `stored`, which has one number per line, contains all of these writes.
#[track_caller]
pub fn assert_stored(writes: &[Acknowledged], stored: &str) {
    let stored: BTreeSet<u64> = stored.lines().filter_map(|line| line.parse().ok()).collect();
    let lost: Vec<u64> =
        writes.iter().filter(|write| !stored.contains(&write.number)).map(|write| write.at_ns).collect();
    assert!(
        !writes.is_empty() && lost.is_empty(),
        "{} of {} writes are lost, from {:?} ns",
        lost.len(),
        writes.len(),
        lost.first()
    );
}
