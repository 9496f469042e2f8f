//! Every acknowledged write of a run with recoveries. Such a run has several histories at once, so the check is not that
//! the primary has each write, but that hastmon destroys its last copy only after `replica rebuild`.

use super::log::{Log, Segment};
use crate::kernel::Kernel;
use crate::kernel::ids::HostId;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The writes, and whether a forced primary has acknowledged each.
    writes: Vec<(Segment, bool)>,
    /// The host that is forced and cannot reach a quorum.
    pub(crate) forced: Option<HostId>,
    /// The number of writes that an automatic failover may lose.
    failover_loss: usize,
    /// The manual's limit for restored images: so many writes may have been made before their floor was on disk.
    unrecorded: usize,
    /// A host was restored from an image since there last was one history.
    pub(crate) has_restored_image: bool,
}

impl Ledger {
    pub(crate) fn new(failover_loss: usize, unrecorded: usize) -> Self {
        Self { failover_loss, unrecorded, ..Self::default() }
    }

    /// Records that the primary on `host` has acknowledged the write at `offset`.
    pub(super) fn record(&mut self, host: HostId, log: &Log, offset: u64) {
        let mut write = log.tip();
        write.end.offset = offset;
        self.writes.push((write, self.forced == Some(host)));
    }
}

impl Kernel {
    /// Whether the copy on `one` has acknowledged writes that the copy on `other` lacks.
    pub(crate) fn has_writes_missing_on(&self, one: HostId, other: HostId) -> bool {
        let has = |host, write| self.database.stores[&host].data.as_ref().is_some_and(|data| data.log.has(write));
        let mut writes = self.database.ledger.iter().flat_map(|ledger| &ledger.writes);
        writes.any(|(write, _)| has(one, *write) && !has(other, *write))
    }

    /// Checks a log that hastmon has just destroyed without an order, in favour of `primary`.
    pub(super) fn check_ledger(&mut self, host: HostId, log: &Log, primary: Option<&Log>) {
        let Some(ledger) = &self.database.ledger else { return };
        let is_diverged = |write: Segment| log.has(write) && !primary.is_some_and(|primary| primary.has(write));
        let diverged: Vec<_> = ledger.writes.iter().copied().filter(|(write, _)| is_diverged(*write)).collect();
        let copies = || self.database.stores.values().filter_map(|store| store.data.as_ref());
        let lost: Vec<_> = diverged.iter().filter(|(write, _)| !copies().any(|data| data.log.has(*write))).collect();
        let Some((last, _)) = lost.last() else { return };
        let allowed = ledger.failover_loss + if ledger.has_restored_image { ledger.unrecorded } else { 0 };
        if diverged.len() <= allowed && !lost.iter().any(|(_, was_forced)| *was_forced) {
            self.count("losses within the delay of the floor or within max_lag", 1);
        } else {
            let (count, end) = (lost.len(), last.end);
            self.lose_write(format!("{host:?} destroys the last copy of {count} acknowledged writes up to {end:?}"));
        }
    }
}
