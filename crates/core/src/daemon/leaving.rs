//! The end of the daemon, and of resources that have left the configuration: decides how many are ended at once, and forgets those that are gone.

use alloc::vec::Vec;

use super::{Daemon, Pass};
use crate::supervisor::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// What is said to who asks for a new configuration of a daemon that is about to end.
pub(super) const STOPPING: &str = "hastmon is stopping";
/// Why resources are ended at the end of the daemon.
const LEAVES: &str = "hastmon is told to stop";
/// At the end of the daemon so many resources are ended at once, and each that is done makes room for the next one. A thousand would take the processor
/// from each other, and their leases would run out before they are stopped.
const MAX_LEAVING: usize = 32;
/// One more is, whatever becomes of those, after this time: some take minutes, which costs nothing.
const LEAVE_STEP: Duration = Duration::from_millis(50);

/// A daemon that makes way for the next one waits so long for the last renewal of its leases: they run out meanwhile.
const LAST_RENEWAL: Duration = Duration::from_millis(100);

impl Daemon {
    /// Whether it is time to make way for the next daemon.
    pub(super) fn has_made_way(&mut self, now: Instant) -> bool {
        let is_over = |since: &mut Instant| {
            now >= *since + LAST_RENEWAL || self.resources.iter().all(|supervisor| supervisor.is_bridged(*since))
        };
        self.makes_way_since.take_if(is_over).is_some() && !self.common.stopping
    }

    pub(super) fn on_stop(&mut self, pass: &mut Pass<'_>) {
        pass.commanded(None, "stop hastmon", &"a signal");
        self.common.stopping = true;
        self.refuse_reloads(pass);
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        // What has left the file and could not be stopped is not tried for ever now.
        let others = self.resources.touch_all().filter(|other| other.role() != Role::Primary || other.is_leaving());
        others.for_each(|supervisor| supervisor.leave(&mut cx, LEAVES, true));
        self.leave_some(pass);
    }

    /// While this daemon ends: its primaries are ended, a few at once, so that those whose turn has not come yet keep their leases.
    pub(super) fn leave_some(&mut self, pass: &mut Pass<'_>) {
        if !self.common.stopping {
            return;
        }
        let is_primary = |supervisor: &&Supervisor| supervisor.role() == Role::Primary;
        let under_way = self.resources.iter().filter(is_primary).filter(|supervisor| supervisor.is_leaving()).count();
        let is_time = pass.now >= self.next_leaves;
        let room = MAX_LEAVING.saturating_sub(under_way).max(usize::from(is_time));
        let next: Vec<usize> = (0..)
            .zip(self.resources.iter())
            .filter(|(_, next)| !next.is_leaving())
            .map(|(at, _)| at)
            .take(room)
            .collect();
        if !next.is_empty() {
            self.next_leaves = pass.now + LEAVE_STEP;
        }
        for at in next {
            self.on(pass, at, |supervisor, cx| supervisor.leave(cx, LEAVES, true));
        }
    }

    pub(super) fn leaves_at(&self) -> Option<Instant> {
        let waits = self.common.stopping && self.resources.iter().any(|supervisor| !supervisor.is_leaving());
        waits.then_some(self.next_leaves).or(self.makes_way_since.map(|since| since + LAST_RENEWAL))
    }

    /// A resource that has left the configuration votes until nothing of it runs here.
    pub(super) fn forget_gone(&mut self, pass: &mut Pass<'_>) {
        let gone = self.resources.settle();
        if !gone.is_empty() && !self.common.stopping {
            self.mind_renames(pass, &gone);
        }
        for mut gone in gone {
            let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
            gone.close_peers(&mut cx);
            if cx.common.stopping && gone.is_left_to_itself() {
                self.left_to_itself.push(gone.settings().name.clone());
            }
            if !cx.common.stopping {
                gone.forget_pause(&mut cx);
            }
        }
    }
}
