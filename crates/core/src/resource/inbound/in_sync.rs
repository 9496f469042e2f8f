//! Keeps the in-sync set of a replicated resource in this node's vote record.

use super::Inbound;
use crate::config::Resource;
use crate::lease::in_sync::voter::{Forcing, InSyncVoter};
use crate::lease::in_sync::{InSyncSet, OwnFloor};
use crate::resource::context::Context;
use crate::time::{Duration, Instant};

/// A floor that has risen is written this often. It rises all the time on a busy database, and the one on disk matters
/// only after all nodes have restarted.
const FLOOR_WRITE_INTERVAL: Duration = Duration::from_secs(10);

impl Inbound {
    /// The in-sync set as this node knows it.
    pub(crate) const fn in_sync(&self) -> &InSyncVoter {
        &self.in_sync
    }

    /// Adopts a version of the set if it is newer. Does nothing before the vote record has been read.
    pub(crate) fn learn_set(&mut self, now: Instant, set: &InSyncSet, is_from_holder: bool, forcing: Forcing) {
        if let Some(voter) = &mut self.voter {
            // The next holder's versions must be newer than this one.
            voter.observe_epoch(set.epoch);
            self.in_sync.learn(set, is_from_holder, forcing);
            if let Some(newest) = self.in_sync.newest() {
                voter.observe_set(now, newest);
            }
        }
    }

    /// Puts the acknowledged writes of this node's copy into the next record.
    pub(crate) fn set_own_floor(&mut self, floor: OwnFloor) {
        self.in_sync.set_own_floor(floor);
    }

    /// Reports the newest version to the peer although its write has failed (T8). Only for a node without the lease.
    pub(crate) fn publish_set_from_memory(&mut self, now: Instant) {
        if self.votes_from_memory(now) && self.record_error.is_some() {
            self.in_sync.on_recorded(self.in_sync.newest().cloned());
        }
    }

    /// Retires the set of a removed resource. The write is queued at once, because the resource may be gone after this step.
    pub(crate) fn retire_set(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if self.in_sync.retire()
            && let Some(record) = self.voter.as_ref().and_then(|voter| voter.record(cx.now))
        {
            self.write_record(cx, settings, record);
        }
    }

    /// Writes the set if it has changed. Renewals do not wait for that, so a full disk costs no lease.
    pub(crate) fn record_set(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if settings.replication.is_none() {
            self.in_sync.forget();
        }
        let is_due = !self.in_sync.may_defer_write() || cx.now >= self.write_floor_at;
        if self.in_sync.is_recorded() || !is_due || !self.writing.is_empty() || cx.now < self.retry_write_at {
            return;
        }
        if let Some(record) = self.voter.as_ref().and_then(|voter| voter.record(cx.now)) {
            self.write_floor_at = cx.now + FLOOR_WRITE_INTERVAL;
            self.write_record(cx, settings, record);
        }
    }
}
