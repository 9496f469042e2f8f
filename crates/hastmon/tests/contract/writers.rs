//! A client on each data node that keeps trying to write to that node's own server. These clients need neither the
//! network nor the floating address, so they also find a server that accepts writes after it was cut off.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_harness::cluster::site::Site;
use hastmon_harness::waiting::{Repeater, now};

use crate::kinds::Kind;

/// The pause between two attempts on one node. An overlap that is shorter can be missed.
const INTERVAL: Duration = Duration::from_millis(100);
/// The client of the floating address counts from 0.
const FIRST_NUMBER: u64 = 1 << 40;

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    pub(crate) node: &'static str,
    pub(crate) number: u64,
    pub(crate) sent: Duration,
    pub(crate) acked: Duration,
}

pub(crate) struct Writers {
    writes: Arc<Mutex<Vec<Write>>>,
    _threads: Vec<Repeater>,
}

impl Writers {
    pub(crate) fn start(site: &Arc<Site>, kind: &'static Kind) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(FIRST_NUMBER);
        let (writes, mut threads) = (Arc::new(Mutex::new(Vec::new())), Vec::new());
        for node in site.nodes().map(|node| node.name) {
            let (site, writes) = (Arc::clone(site), Arc::clone(&writes));
            threads.push(Repeater::start(INTERVAL, move || {
                let (machine, number, sent) = (site.machine(node), NEXT.fetch_add(1, Ordering::Relaxed), now());
                if machine.in_network(|| (kind.write)(machine, number)).is_some_and(|result| result.is_ok()) {
                    writes.lock().unwrap().push(Write { node, number, sent, acked: now() });
                }
            }));
        }
        Self { writes, _threads: threads }
    }

    pub(crate) fn all(&self) -> Vec<Write> {
        self.writes.lock().unwrap().clone()
    }

    /// The first write that `node` has acknowledged of those sent after `since`.
    pub(crate) fn first_on(&self, node: &str, since: Duration) -> Option<Write> {
        self.all().into_iter().find(|write| write.node == node && write.sent > since)
    }
}

/// Three writes that prove two primaries, if the service has moved at most once: a node has accepted writes both before
/// and after another node has. Each was sent after the previous one had been acknowledged.
pub(crate) fn overlap(writes: &[Write]) -> Option<[Write; 3]> {
    for middle in writes {
        for before in writes.iter().filter(|write| write.node != middle.node && write.acked < middle.sent) {
            if let Some(after) = writes.iter().find(|write| write.node == before.node && write.sent > middle.acked) {
                return Some([*before, *middle, *after]);
            }
        }
    }
    None
}
