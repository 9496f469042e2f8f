//! Steady mode: the fast path for heartbeats in which nothing changes. The resource repeats its [`SteadyPlan`] at each
//! heartbeat, with a few bytes per link and without waking its worker. The peer treats these bytes as a repeat of the
//! last full heartbeat, and replies only whether its answer would differ. Any change ends steady mode.
//!
//! Only the transport differs from the normal path: the lease's claim starts each round and counts its votes.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::failover::outlook;
use super::{Context, Supervisor};
use crate::config::part_output::{PartOutput, texts};
use crate::event::Event;
use crate::hooks::failures::why_not_ready;
use crate::hooks::{Exit, Hook, HookOutcome};
use crate::io::action::{Action, StatusProbe};
use crate::io::ids::{ConnId, LinkId, WorkerId};
use crate::io::input::StatusResult;
use crate::lease::FOREVER;
use crate::lease::two_node::is_fenced_pair;
use crate::role::RoleMachine;
use crate::role::steady_plan::{MIN_RECONNECT_BEATS, SteadyPlan};
use crate::scheduler::lateness::{Lateness, is_notable};
use crate::time::{Duration, Instant, next_beat};
use crate::transport::outbound::SessionSlot;
use crate::types::{Role, State};
use crate::wire::bundle::RepeatOutcome;

/// Heartbeats that run `status` are spread over this many points of the interval. All others share one point, which
/// gives few, large messages. Each point wakes the daemon several times, but with fewer points the last of a thousand
/// scripts would wait for a notable part of a heartbeat.
const STATUS_GROUPS: u64 = 8;

/// The interval at which a worker is pinged in steady mode. It is contacted at once when it is needed.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// The lower and upper bounds of `PING_INTERVAL`, in heartbeats.
const PING_BEATS: RangeInclusive<u32> = 2..=32;

/// With hundreds of resources, at most this many workers are pinged per heartbeat. Waking one costs as much as ten
/// steady heartbeats.
const MAX_PINGS_PER_BEAT: usize = 8;

/// A `status` run that exceeds its timeout, or this many heartbeats, is left to the worker.
const MAX_STATUS_BEATS: u32 = 3;

/// After a link is lost or a daemon is replaced, a node with many resources defers their scripts for this long. The
/// leases need the CPU first.
pub(super) const RESTART_GRACE: Duration = Duration::from_secs(3);
/// The number of recent rounds whose replies still count: as many as a lease of usual length may wait for.
const MAX_ROUNDS: usize = 4;

#[derive(Debug)]
pub(super) struct SteadyState {
    plan: SteadyPlan,
    slots: Vec<SessionSlot>,
    /// The number of heartbeats that may still be skipped before the next message.
    beats_to_skip: u32,
    /// The number of peers that reported a change instead of voting in this heartbeat. `lost` counts the peers whose
    /// session failed.
    changed: usize,
    pub(super) lost: usize,
    ping_beats: u32,
    /// The latest rounds, newest first: the start time of each, and its number in the claim if it renews the lease.
    rounds: [(Instant, Option<u64>); MAX_ROUNDS],
    probe: Arc<StatusProbe>,
    check: Option<PendingStatus>,
}

/// A `status` run in progress.
#[derive(Debug)]
struct PendingStatus {
    number: u64,
    due: Instant,
    /// Heartbeats since the run was due, excluding those in which it waited because the host was busy.
    late_beats: u32,
}

impl Supervisor {
    /// Whether steady mode is allowed: nothing is in progress that the role machine does not know about.
    fn may_be_steady(&self, now: Instant) -> bool {
        // The heartbeats of a replicated resource carry log positions, so they are not repeats.
        if self.settings.replication.is_some() {
            return false;
        }
        let is_busy = self.leaving || self.switchover.has_request();
        // With two nodes and fencing, the holder must be the first to notice a partition.
        let must_watch =
            self.inbound.fence.is_busy() || (self.current.acts_as_primary && is_fenced_pair(&self.settings));
        // If an unreachable peer has just connected to this node, connect back to it first.
        let mut missing = self.quorum().into_iter().flat_map(|lease| lease.unreachable(&self.settings));
        let span = self.settings.heartbeat_interval * MIN_RECONNECT_BEATS;
        let must_reconnect = missing.any(|(node, _)| self.inbound.has_just_connected(now, node.as_str(), span));
        !is_busy && !must_watch && !must_reconnect && self.renewal_urgent_at().is_none_or(|at| now < at)
    }

    pub(super) fn enter_steady(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let id = self.active_worker().filter(|_| self.current.steady.is_none())?;
        let mut plan = self.current.machine.as_ref()?.steady_plan(cx.now).filter(|_| self.may_be_steady(cx.now))?;
        let slots =
            plan.sessions.iter().map(|session| cx.common.links.shared_slot(id, *session)).collect::<Option<_>>()?;
        let heartbeat = self.settings.heartbeat_interval;
        let shift = cx.common.steady_timers.next_shift();
        self.current.steady_beat.get_or_insert(shift);
        if cx.common.resources > 1 {
            let is_spread = plan.status.is_some() && plan.status_beats == 1;
            plan.due =
                align_to_group(plan.due, heartbeat, if is_spread { u64::from(shift) % STATUS_GROUPS } else { 0 });
        }
        cx.common.steady_timers.add(plan.due, id);
        let probe = Arc::new(StatusProbe {
            resource: self.settings.name.clone(),
            exec: self.program().clone(),
            inherit_locale: self.settings.inherit_locale,
            limit: self.script_settings().status_timeout,
            role: self.role,
            epoch: plan.lease.as_ref().map(|held| held.request.epoch),
        });
        self.current.steady = Some(Box::new(SteadyState {
            plan,
            slots,
            beats_to_skip: 0,

            changed: 0,
            lost: 0,
            ping_beats: ping_beats(heartbeat, cx.common.resources),
            rounds: Default::default(),
            probe,
            check: None,
        }));
        Some(())
    }

    /// The time from which renewing the lease is urgent, and the worker must be awake.
    fn renewal_urgent_at(&self) -> Option<Instant> {
        Some(self.lease().end()? - (self.settings.heartbeat_interval / 2).max(self.settings.lease / 6))
    }

    /// When steady mode ends by itself. A lease that does not become urgent before the next heartbeat is checked at
    /// that heartbeat.
    pub(super) fn steady_deadline(&self) -> Option<Instant> {
        let hooks_at = self.current.machine.as_ref()?.base.worker.deferred_until;
        let plan = &self.current.steady.as_ref()?.plan;
        [plan.ends, self.renewal_urgent_at().filter(|at| *at <= plan.due), hooks_at].into_iter().flatten().min()
    }

    /// Leaves steady mode, if it is active. `status` is an unexpected result of `status`, if that is the cause.
    pub(crate) fn leave_steady(&mut self, cx: &mut Context<'_>, status: Option<Exit>) {
        let (Some(steady), Some(machine)) = (self.current.steady.take(), &mut self.current.machine) else { return };
        // The loss of a node wakes all resources at once, so their `status` runs keep their offsets within the
        // heartbeat.
        let status_at = if status.is_none() && cx.common.sheds_load() { steady.plan.due.max(cx.now) } else { cx.now };
        machine.wake(cx.now, status_at, status, steady.check.is_some());
        cx.out.extend(steady.check.map(|check| Action::CancelStatus(check.number)));
        self.inbound.fence.leave_steady(cx.now);
    }

    /// Handles a peer's signal that its state has changed; a full heartbeat will fetch the details. `lacks_vote` means
    /// that the signal came instead of its vote.
    pub(crate) fn on_peer_changed(&mut self, cx: &mut Context<'_>, lacks_vote: bool) {
        if let Some(steady) = &mut self.current.steady {
            steady.changed += usize::from(lacks_vote);
            self.update_throttled(cx, |_| {});
        }
    }

    /// Applies a change caused by a peer to the role machine. Such changes arrive for all resources at once, so a node
    /// with many resources throttles its reaction.
    pub(super) fn update_throttled(&mut self, cx: &mut Context<'_>, change: impl FnOnce(&mut RoleMachine)) {
        let can_wait = self.current.steady.is_some()
            && self.defer(cx, Duration::ZERO)
            && self.current.steady.as_deref().is_some_and(SteadyState::has_quorum);
        match &mut self.current.machine {
            Some(machine) if can_wait => change(machine),
            _ => self.update_active_role(cx, change),
        }
    }

    /// On a node with many resources, schedules a throttled time for peer changes and deferred hooks, unless one is
    /// already set. Returns `false` if the work cannot wait: there are few resources, or this one is not known to be
    /// healthy.
    pub(super) fn defer(&mut self, cx: &mut Context<'_>, at_least: Duration) -> bool {
        let is_healthy = |machine: &RoleMachine| {
            self.current.steady.is_some() || (machine.role(), machine.state()) == (Role::Primary, State::Run)
        };
        let handle = self
            .current
            .machine
            .as_mut()
            .filter(|machine| cx.common.sheds_load() && is_healthy(machine))
            .map(|machine| &mut machine.base.worker);
        let throttle =
            if at_least.is_zero() { &mut cx.common.throttles.peer_changes } else { &mut cx.common.throttles.losses };
        handle.map(|handle| handle.deferred_until.get_or_insert_with(|| throttle.reserve(cx.now + at_least))).is_some()
    }

    /// Runs the steady heartbeat planned for `due`. Returns whether anything changed other than deadlines moving later.
    pub(crate) fn steady_heartbeat(&mut self, cx: &mut Context<'_>, id: WorkerId, due: Instant) -> bool {
        let late_at = self.renewal_urgent_at().unwrap_or(FOREVER);
        let Some(steady) = self.current.steady.as_deref_mut().filter(|steady| steady.plan.due == due) else {
            return false;
        };
        let Some(machine) = &mut self.current.machine else { return false };
        let (now, heartbeat) = (cx.now, self.settings.heartbeat_interval);
        let has_own_vote = |held: &crate::role::steady_plan::SteadyLease| {
            self.inbound.renew_own_vote(now, &self.settings, &held.request)
        };
        if now >= late_at
            || machine.quorum().is_some_and(|quorum| quorum.is_renewal_overdue(now, &machine.base))
            || steady.is_status_stuck(cx, heartbeat, &mut machine.base.lateness)
            || !steady.plan.lease.as_ref().is_none_or(has_own_vote)
        {
            self.leave_steady(cx, None);
            return true;
        }
        steady.plan.due = next_beat(due, now, heartbeat);

        // Resources that skip heartbeats all send at the same heartbeats, so that they share one message.
        let is_aligned = (due.as_nanos() / interval_nanos(heartbeat)).is_multiple_of(steady.plan.beats.into());
        if steady.beats_to_skip == 0 || is_aligned {
            steady.send_round(cx, id, machine);
            steady.beats_to_skip = steady.plan.beats;
        }
        steady.beats_to_skip -= 1;
        let beat = self.current.steady_beat.unwrap_or_default().wrapping_add(1);
        (self.current.steady_beat, steady.changed) = (Some(beat), 0);
        if steady.plan.status.is_some() && steady.check.is_none() && beat.is_multiple_of(steady.plan.status_beats) {
            let number = cx.common.steady_timers.status_backlog.add(id);
            steady.check = Some(PendingStatus { number, due: now, late_beats: 0 });
            cx.out.push(Action::RunStatus(number, Arc::clone(&steady.probe)));
        }

        cx.common.steady_timers.add(steady.plan.due, id);
        if !beat.is_multiple_of(steady.ping_beats) {
            return late_at <= steady.plan.due;
        }
        cx.out.extend(machine.base.worker.ping(now).map(|request| Action::SendToWorker(id, request)));
        true
    }

    /// Renews the lease in steady mode between two heartbeats. Returns `None` if the normal path is needed.
    pub(super) fn renew_now(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let (id, steady, machine) = (self.worker()?, self.current.steady.as_mut()?, self.current.machine.as_mut()?);
        self.inbound
            .renew_own_vote(cx.now, &self.settings, &steady.plan.lease.as_ref()?.request)
            .then(|| steady.send_round(cx, id, machine))
    }

    /// Passes the vote of the peer on `link`, for the round that was sent at `began`, to the claim.
    pub(crate) fn on_steady_vote(
        &mut self,
        cx: &mut Context<'_>,
        id: WorkerId,
        link: LinkId,
        began: Instant,
    ) -> Option<()> {
        let steady = self.current.steady.as_deref()?;
        let round = steady.rounds.iter().find(|(at, _)| *at == began)?.1?;
        let (_, session) = steady.slots.iter().zip(&steady.plan.sessions).find(|(slot, _)| slot.0 == link)?;
        let until = self.current.machine.as_mut()?.on_steady_vote(cx.now, Some(*session), round)?;
        cx.out.push(Action::Deadline(id, until));
        Some(())
    }

    /// Handles the result of a `status` run. Returns whether it has any consequences.
    pub(crate) fn on_status_result(&mut self, cx: &mut Context<'_>, result: StatusResult) -> bool {
        let StatusResult { id, exit, took, output } = result;
        let (Some(steady), Some(machine)) = (&mut self.current.steady, &mut self.current.machine) else {
            self.update_role(cx, |machine| machine.base.worker.hold_commands(None));
            return true;
        };
        let Some(check) = steady.check.take_if(|check| check.number == id) else { return false };
        if is_notable((cx.now - took).since(check.due), self.settings.heartbeat_interval) {
            machine.base.lateness.record(cx.now - took, Some(check.due));
        }
        let reports = PartOutput::read(&steady.probe.exec, &output);
        let boots = self.role == Role::Primary && reports.boots(&steady.probe.exec);
        let PartOutput { faults, running } = reports;
        let lacks_optional_part = self.role == Role::Primary
            && faults.iter().chain(&running).any(|report| report.optional_part_in(&steady.probe.exec).is_some());
        // A part can report a problem, or its end, without a change of the exit code.
        let has_other_warnings = exit == Exit::Code(0) && (boots || faults != machine.failure_record().warnings());
        if steady.plan.status.map(Exit::Code).as_ref() != Some(&exit) || lacks_optional_part || has_other_warnings {
            let (outcome, parts) = (HookOutcome::Ended(exit.clone()), texts(&faults));
            let is_left_over = self.role != Role::Primary && !running.is_empty();
            self.event(cx, Event::HookEnded { hook: Hook::Status, outcome, took, output, parts, is_left_over });
        } else if self.role == Role::Primary || machine.not_ready().is_some() == why_not_ready(&output).is_some() {
            return false;
        }
        self.leave_steady(cx, Some(exit));
        true
    }

    /// Handles a repeated heartbeat from a peer on the fast path. Returns `true` if it has the same effect and the same
    /// reply as the last one. Otherwise it must be processed in full by [`on_repeat`](Self::on_repeat).
    pub(crate) fn try_fast_repeat(&mut self, now: Instant, conn: ConnId) -> bool {
        let is_unchanged = !self.is_legacy()
            && !self.switchover.has_operator()
            && outlook::readiness(now, self) == *self.inbound.readiness();
        if !is_unchanged || !self.inbound.try_fast_repeat(now, &self.settings, conn, self.local_status()) {
            return false;
        }
        let Some((node, state)) = self.inbound.primary(conn) else { return true };
        let holds = self.inbound.is_live_holder(now, &self.settings, conn);
        let is_known = match self.role {
            Role::Init => true,
            Role::Primary => false,
            Role::Secondary => !holds || self.primary == Some(conn),
            Role::Witness => state != State::Run || self.current.witness.refresh(now),
        };
        if is_known && holds {
            self.detector.on_primary_heard(now);
            self.failback.on_holder_heard(node);
        }
        is_known
    }

    /// Processes a repeated heartbeat from a peer in full.
    pub(crate) fn on_repeat(&mut self, cx: &mut Context<'_>, conn: ConnId) -> RepeatOutcome {
        let Some(message) = self.inbound.begin_repeat(conn) else { return RepeatOutcome::Changed };
        self.on_peer_message(cx, conn, message);
        self.inbound.take_repeat_outcome(conn)
    }
}

impl SteadyState {
    /// Starts a round for which this node has already given its own vote. At most one round starts per instant, because
    /// the replies could not be told apart.
    fn send_round(&mut self, cx: &mut Context<'_>, id: WorkerId, machine: &mut RoleMachine) {
        if self.rounds[0].0 == cx.now {
            return;
        }
        let held = self.plan.lease.as_ref().zip(machine.lease_mut());
        let round = held.and_then(|(held, lease)| lease.claim.repeat_renewal(cx.now, &held.request));
        self.slots.iter().for_each(|slot| cx.common.links.repeat(cx.now, *slot, id));
        self.rounds.rotate_right(1);
        self.rounds[0] = (cx.now, round);
        let until = round.and_then(|round| machine.on_steady_vote(cx.now, None, round));
        cx.out.extend(until.map(|until| Action::Deadline(id, until)));
    }

    /// Whether a quorum still renews the lease. Peer changes may be deferred only while it does.
    fn has_quorum(&self) -> bool {
        self.plan.lease.as_ref().is_none_or(|held| self.slots.len() + 1 >= held.quorum + self.changed + self.lost)
    }

    /// Whether the `status` run takes too long. Call it once per heartbeat.
    fn is_status_stuck(&mut self, cx: &Context<'_>, heartbeat: Duration, lateness: &mut Lateness) -> bool {
        let Some(check) = &mut self.check else { return false };
        if cx.common.steady_timers.status_backlog.is_queued(cx.now, check.number) {
            lateness.record(cx.now, Some(check.due));
            return false;
        }
        check.late_beats += 1;
        check.late_beats >= MAX_STATUS_BEATS || heartbeat * check.late_beats >= self.probe.limit
    }
}

fn interval_nanos(heartbeat: Duration) -> u64 {
    u64::try_from(heartbeat.as_nanos()).unwrap_or(u64::MAX).max(1)
}

/// The latest heartbeat time of `group` that is not after `due`.
fn align_to_group(due: Instant, heartbeat: Duration, group: u64) -> Instant {
    let interval = interval_nanos(heartbeat);
    due - Duration::from_nanos(due.as_nanos().wrapping_add(interval / STATUS_GROUPS * group) % interval)
}

/// The number of heartbeats between two pings of a worker, given the number of resources.
fn ping_beats(heartbeat: Duration, resources: usize) -> u32 {
    let beats = PING_INTERVAL.as_nanos() / heartbeat.as_nanos().max(1);
    let beats = u32::try_from(beats).unwrap_or(u32::MAX).clamp(*PING_BEATS.start(), *PING_BEATS.end());
    beats.max(u32::try_from(resources / MAX_PINGS_PER_BEAT).unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_pinged_less_often_with_hundreds_of_resources() {
        assert_eq!([1, 160, 1_000].map(|resources| ping_beats(Duration::from_secs(1), resources)), [20, 20, 125]);
    }
}
