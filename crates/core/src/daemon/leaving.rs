//! Shuts down the daemon and cleans up removed resources. This module limits how many resources stop at once, and drops
//! those that are gone.

use alloc::vec::Vec;

use super::{Daemon, Pass};
use crate::supervisor::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The reason given for refusing a request, such as a reload, during shutdown.
pub(super) const STOPPING: &str = "hastmon is stopping";
/// The reason given to resources when the daemon shuts down.
const LEAVES: &str = "hastmon is told to stop";
/// Maximum number of resources that stop at once during shutdown. Each one that finishes frees a slot. A thousand at
/// once would compete for the CPU, and their leases would expire before they have stopped.
const MAX_LEAVING: usize = 32;
/// After this time one more resource is stopped regardless of the limit, because some stops take minutes without using
/// the CPU.
const LEAVE_STEP: Duration = Duration::from_millis(50);

/// How long a daemon that leaves its resources to the next one waits for the last lease renewal. The wait is short
/// because the leases keep running down.
const LAST_RENEWAL: Duration = Duration::from_millis(100);

impl Daemon {
    /// Whether the daemon can now exit and leave its resources to the next daemon.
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
        // This includes removed resources whose `stop` has failed, so that they are not retried forever.
        let others = self.resources.touch_all().filter(|other| other.role() != Role::Primary || other.is_leaving());
        others.for_each(|supervisor| supervisor.leave(&mut cx, LEAVES, true));
        self.leave_some(pass);
    }

    /// During shutdown, stops the primaries a few at a time, so that those still waiting keep their leases.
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

    /// Drops the resources that are gone. A removed resource keeps voting until nothing of it is running here.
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
