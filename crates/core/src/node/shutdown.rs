//! Shuts down the daemon and cleans up removed resources. This module limits how many resources stop at once, and drops
//! those that are gone.

use alloc::vec::Vec;

use super::{Daemon, DaemonStep};
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The reason given for refusing a request, such as a reload, during shutdown.
pub(super) const STOPPING: &str = "hastmon is stopping";
/// The reason given to resources when the daemon shuts down.
const SHUTDOWN_REASON: &str = "hastmon is shutting down";
/// Maximum number of resources that stop at once during shutdown. Each one that finishes frees a slot. A thousand at
/// once would compete for the CPU, and their leases would expire before they have stopped.
const MAX_CONCURRENT_STOPS: usize = 32;
/// After this time one more resource is stopped regardless of the limit, because some stops take minutes without using
/// the CPU.
const EXTRA_STOP_INTERVAL: Duration = Duration::from_millis(50);

/// How long a daemon that leaves its resources to the next one waits for the last lease renewal. The wait is short
/// because the leases keep running down.
const LAST_RENEWAL_TIMEOUT: Duration = Duration::from_millis(100);

impl Daemon {
    /// Whether the daemon can now exit and leave its resources to the next daemon.
    pub(super) fn take_leave_if_ready(&mut self, now: Instant) -> bool {
        let is_over = |since: &mut Instant| {
            now >= *since + LAST_RENEWAL_TIMEOUT
                || self.resources.iter().all(|supervisor| supervisor.is_extended_for_restart(*since))
        };
        self.leave_requested_at.take_if(is_over).is_some() && !self.common.stopping
    }

    /// Whether the stop of every remaining resource has failed, so that a shutdown may never finish.
    pub fn has_only_failed_stops(&self) -> bool {
        self.resources.iter().all(Supervisor::may_still_run)
    }

    pub(super) fn on_stop(&mut self, step: &mut DaemonStep<'_>) {
        step.log_command(None, "stop hastmon", &"a signal");
        self.common.stopping = true;
        self.refuse_reloads(step);
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        for supervisor in self.resources.touch_all() {
            supervisor.begin_departure(step.now);
            // This includes removed resources whose `stop` has failed, so that they are not retried forever.
            if supervisor.is_leaving() || (supervisor.role() != Role::Primary && supervisor.may_leave()) {
                supervisor.leave(&mut cx, SHUTDOWN_REASON, true);
            }
        }
        self.stop_next_primaries(step);
    }

    /// During shutdown, stops the primaries a few at a time, so that those still waiting keep their leases.
    /// Replicated resources follow in any role, once their departure allows it.
    pub(super) fn stop_next_primaries(&mut self, step: &mut DaemonStep<'_>) {
        if !self.common.stopping {
            return;
        }
        let is_primary = |supervisor: &&Supervisor| supervisor.role() == Role::Primary;
        let in_progress = self.resources.iter().filter(is_primary).filter(|supervisor| supervisor.is_leaving()).count();
        let is_time = step.now >= self.next_stop_at;
        let free_slots = MAX_CONCURRENT_STOPS.saturating_sub(in_progress).max(usize::from(is_time));
        let next: Vec<usize> = (0..)
            .zip(self.resources.iter())
            .filter(|(_, next)| next.may_leave())
            .map(|(at, _)| at)
            .take(free_slots)
            .collect();
        if !next.is_empty() {
            self.next_stop_at = step.now + EXTRA_STOP_INTERVAL;
        }
        for at in next {
            self.with_resource(step, at, |supervisor, cx| supervisor.leave_with_client_hold(cx, SHUTDOWN_REASON));
        }
    }

    pub(super) fn shutdown_deadline(&self) -> Option<Instant> {
        let waits = self.common.stopping && self.resources.iter().any(Supervisor::may_leave);
        waits.then_some(self.next_stop_at).or(self.leave_requested_at.map(|since| since + LAST_RENEWAL_TIMEOUT))
    }

    /// Drops the resources that are gone. A removed resource keeps voting until nothing of it is running here.
    pub(super) fn drop_gone(&mut self, step: &mut DaemonStep<'_>) {
        let gone = self.resources.settle();
        if !gone.is_empty() && !self.common.stopping {
            self.check_renames(step, &gone);
        }
        for mut gone in gone {
            let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
            gone.close_peers(&mut cx);
            if cx.common.stopping && gone.is_abandoned() {
                self.unstopped_resources.push(gone.settings().name.clone());
            }
            if !cx.common.stopping {
                gone.forget_pause(&mut cx);
            }
        }
    }
}
