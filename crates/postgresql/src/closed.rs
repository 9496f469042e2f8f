//! Observes a standby that has recovered but accepts no connections. It stays like that if it starts during a
//! transaction with more than 64 subtransactions, until that transaction ends. It can still stream and be promoted.

use std::rc::Rc;
use std::time::Duration;

use hastmon_part::unchanged::Unchanged;
use hastmon_replica::Position;
use hastmon_sys::program::now;

use super::control::{self, Control};
use super::instance::Instance;
use super::local_wal::LocalWal;
use super::processes;
use super::records::Records;
use super::standby::Outside;
use super::wal::{PAGE_BYTES, segment_start};

/// A start that is going to succeed by itself rarely takes longer than this, unless it has WAL to replay.
const START_TIME: Duration = Duration::from_secs(1);
/// The same with `update_process_title = off`, which hides the progress of replay.
const UNTITLED_START_TIME: Duration = Duration::from_secs(20);
/// How long one step reads WAL.
const READ_BUDGET: Duration = Duration::from_millis(400);

/// The state kept about one such server.
#[derive(Default)]
pub(super) struct Closed {
    started: Unchanged<()>,
    records: Option<Records>,
    /// Replay has reached the end of the WAL once, and that end makes the data consistent.
    is_consistent: bool,
}

impl Closed {
    /// `None` while the server is still recovering.
    pub(super) fn observe(&mut self, instance: &Instance, control: Control) -> Option<Outside> {
        let age = self.started.age(());
        if age < START_TIME || !control.is_in_archive_recovery() {
            return None;
        }
        // In this order, the WAL of a server that waits and has no receiver is read to its final end.
        let receiver = processes::titled(instance, "walreceiver");
        let awaits_wal = processes::titled(instance, "startup").is_some_and(|(pid, _)| !processes::reads_wal(pid));
        let segment = processes::recovering_segment(instance);
        // Before replay begins, the server may sync its files for a long time, with no segment in its title.
        let has_no_titles = || {
            age > UNTITLED_START_TIME && instance.configured("update_process_title").is_ok_and(|value| value == "off")
        };
        if self.records.is_none() && !((awaits_wal || receiver.is_some()) && (segment.is_some() || has_no_titles())) {
            return None;
        }
        let wal = LocalWal::find(instance);
        let records = self.records.get_or_insert_with(|| Records::new(control.checkpoint.offset, wal.segment_size));
        let history =
            wal.history(Position { generation: wal.segments().map(|at| at.generation).max()?, offset: u64::MAX });
        let (history, until, mut page) = (history.ok()?, now() + READ_BUDGET, None::<(u64, Rc<[u8]>)>);
        let mut is_readable = true;
        let mut read = |at: u64| {
            if page.as_ref().is_none_or(|page| page.0 != at) {
                page = Some((
                    at,
                    wal.bytes(&history, (at, PAGE_BYTES)).inspect_err(|_| is_readable = false).ok()??.into(),
                ));
            }
            page.as_ref().map(|page| Rc::clone(&page.1))
        };
        while now() < until && records.advance(&mut read).is_some() {}
        let is_at_end = now() < until && is_readable;
        let last = records.last?;
        let generation = history.spans().iter().rfind(|span| span.begin <= last)?.timeline;
        let replayed = segment.and_then(|name| segment_start(&name, wal.segment_size));
        let is_replayed = replayed.map_or(awaits_wal, |start| last < start + wal.segment_size);
        self.is_consistent =
            self.is_consistent || (is_at_end && is_replayed && control::is_consistent_at(instance, records.end));
        self.is_consistent.then(|| Outside {
            end: Position { generation, offset: records.end },
            awaits_wal: awaits_wal && is_at_end,
            has_receiver: receiver.is_some(),
            is_streaming: receiver.is_some_and(|(_, title)| title.starts_with("streaming")),
        })
    }
}
