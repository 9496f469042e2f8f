//! Tries all short sequences of writes, rewrites and restarts before a power loss of two nodes with `appendfsync always`.
//! The copy with the last write must rank first. The records and their files are the real ones.

use std::fs;

use hastmon_replica::Report;
use tempfile::{TempDir, tempdir, tempdir_in};

use crate::client::Info;
use crate::history::{Duty, History};
use crate::storage::{Fingerprint, LogEnd};

/// The number of events in one sequence.
const DEPTH: u32 = 4;
/// The lease never changes, so generations do not help to rank the copies.
const EPOCH: u64 = 1;

#[derive(Clone, Copy, Debug)]
enum Event {
    Write,
    Publish,
    /// The primary begins a rewrite, or ends it.
    Rewrite,
    PrimaryIsObserved,
    ReplicaIsObserved,
    /// The primary is promoted again, and the replica does not reconnect.
    PrimaryRestarts,
}

use Event::{PrimaryIsObserved, PrimaryRestarts, Publish, ReplicaIsObserved, Rewrite, Write};

struct Node {
    state: TempDir,
    run: u64,
    id: u64,
    offset: u64,
    keys: u64,
    /// The numbers of the base file and of the last log differ during a rewrite.
    base: u64,
    end: LogEnd,
}

impl Node {
    fn new(run: u64) -> Self {
        // Thousands of files are synced.
        let state = tempdir_in("/dev/shm").or_else(|_| tempdir()).unwrap();
        let mut node = Self { state, run, id: 0, offset: 0, keys: 0, base: 1, end: LogEnd { file: 1, bytes: 0 } };
        node.restart();
        node
    }

    fn observe(&self, more: &str, duty: Duty<'_>) -> Report {
        let Self { run, id, offset, keys, base, end, .. } = *self;
        let info = Info::new(format!(
            "{more}\nrun_id:{run:016x}\nmaster_replid:{id:016x}\nmaster_repl_offset:{offset}\ndb0:keys={keys}\n\
             aof_enabled:1\naof_rewrite_in_progress:{}",
            end.file - base
        ));
        let series = base * 10 + end.file;
        let content = series << 32 | end.bytes;
        let files = Fingerprint { content, series, bytes: 90 + end.bytes, modified: 1, end: Some(end) };
        let mut history = History::open(self.state.path());
        if !history.knows(&info) {
            history.identify(&info, files, None);
        }
        history.observe(&info, duty);
        history.save().unwrap();
        history.note_logs(files, info.is_writable());
        history.report(&info)
    }

    /// The power loss empties the file that was not synced.
    fn restart(&mut self) -> Report {
        fs::write(self.state.path().join("redis-files"), "").unwrap();
        (self.run, self.id, self.offset) = (self.run + 2, self.run, 0);
        self.observe("aof_rewrite_in_progress:0", Duty::Other)
    }

    fn lead(&self) -> Report {
        self.observe("role:master\nrepl_backlog_active:1", Duty::Primary(EPOCH))
    }

    fn publish(&mut self) {
        self.offset += 10_000;
    }

    fn write(&mut self) {
        (self.offset, self.keys, self.end.bytes) = (self.offset + 100, self.keys + 1, self.end.bytes + 100);
    }
}

struct Pair {
    primary: Node,
    replica: Node,
    /// The primary's last report.
    heard: Report,
}

impl Pair {
    fn new() -> Self {
        let (mut primary, mut replica) = (Node::new(100), Node::new(200));
        primary.id += 1;
        replica.id = primary.id;
        let mut pair = Self { heard: primary.lead(), primary, replica };
        pair.run(&[Write, PrimaryIsObserved, ReplicaIsObserved]);
        pair
    }

    fn run(&mut self, events: &[Event]) {
        let Self { primary, replica, heard } = self;
        for event in events {
            let is_linked = primary.id == replica.id;
            let receivers = 1 + usize::from(is_linked);
            match event {
                Write => [&mut *primary, &mut *replica].into_iter().take(receivers).for_each(Node::write),
                Publish => [&mut *primary, &mut *replica].into_iter().take(receivers).for_each(Node::publish),
                Rewrite if primary.base < primary.end.file => primary.base += 1,
                Rewrite => primary.end = LogEnd { file: primary.base + 1, bytes: 0 },
                PrimaryIsObserved => *heard = primary.lead(),
                ReplicaIsObserved if is_linked => {
                    replica.observe("master_port:1\nrepl_backlog_active:1", Duty::Replica(EPOCH, &heard.ancestry));
                }
                ReplicaIsObserved => {}
                PrimaryRestarts => {
                    primary.restart();
                    primary.id += 1;
                    *heard = primary.lead();
                }
            }
        }
    }

    fn replica_wins(&mut self) -> bool {
        let (primary, replica) = (self.primary.restart(), self.replica.restart());
        replica.outranks(&primary) || (!primary.outranks(&replica) && replica.position > primary.position)
    }
}

#[test]
fn primary_whose_log_is_cut_or_gone_ranks_last() {
    for (base, file, bytes, keys) in [(1, 2, 100, 2), (2, 2, 100, 2), (1, 1, 100, 1), (1, 1, 0, 0)] {
        let mut pair = Pair::new();
        pair.run(&[Rewrite, Write, Write, PrimaryIsObserved, ReplicaIsObserved]);
        (pair.primary.base, pair.primary.end, pair.primary.keys) = (base, LogEnd { file, bytes }, keys);
        assert!(pair.replica_wins() && pair.replica_wins(), "{base} {file} {bytes}");
    }
}

#[test]
fn primary_that_is_restored_with_its_records_ranks_last() {
    let (mut pair, image) = (Pair::new(), Pair::new().primary);
    pair.run(&[Write, PrimaryIsObserved, PrimaryIsObserved, ReplicaIsObserved]);
    pair.primary = image;
    assert!(pair.replica_wins() && pair.replica_wins());
}

mod slow {
    use super::*;

    #[test]
    fn primary_with_the_last_write_ranks_first_after_repeated_outages() {
        let all = [Write, Publish, Rewrite, PrimaryIsObserved, ReplicaIsObserved, PrimaryRestarts];
        let mut misleading_offsets = 0;
        for number in 0..all.len().pow(DEPTH) {
            let events: Vec<Event> = (0..DEPTH).map(|place| all[number / all.len().pow(place) % all.len()]).collect();
            let mut pair = Pair::new();
            pair.run(&events);
            // The last write deletes all keys, and does not reach the replica.
            pair.primary.write();
            pair.primary.keys = 0;
            for _ in 0..2 {
                let (primary, replica) = (pair.primary.restart(), pair.replica.restart());
                assert!(primary.outranks(&replica) && !replica.outranks(&primary), "{events:?}");
                assert_eq!(primary.predecessors.last(), pair.heard.copy.as_ref(), "{events:?}");
                misleading_offsets += usize::from(replica.position > primary.position);
            }
        }
        assert!(misleading_offsets > 0);
    }
}
