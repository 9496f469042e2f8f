//! The role machine: all state of a resource that is recreated when its role or its worker changes. It is a field of
//! the [`Supervisor`](crate::resource::Supervisor), which reads it (`role/query.rs`) and changes it
//! (`role/commands.rs`, `role/shutdown.rs`) between [`RoleMachine::begin_step`] and [`RoleMachine::finish_step`].
//!
//! `role/primary.rs` and `role/secondary.rs` decide when to start and stop the resource. `role/quorum.rs` manages the
//! lease and the peers, and `role/worker_handle.rs` tracks the worker. The role machine itself runs no hooks and holds
//! no connections.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use crate::complaints::Complaints;
use crate::config::Address;
use crate::eligibility::HostFacts;
use crate::event::{Event, GiveUpReason};
use crate::hooks::Hook;
use crate::hooks::failures::Failures;
use crate::lease::holder::LeaseHolder;
use crate::legacy::polls::WitnessPolls;
use crate::legacy::served::reject;
use crate::pause::PauseFlag;
use crate::scheduler::lateness::Lateness;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::protocol::WorkerRequest;
use crate::worker::protocol::{Permit, WorkerCommand, WorkerEvent, WorkerReport};

pub(crate) mod action;
mod addresses;
pub(crate) mod failed_stop;
mod handover;
mod hooks;
mod optional;
pub(crate) mod part_restart;
pub mod peer_voter_sets;
pub(crate) mod setup;
pub(crate) mod shared;
mod shutdown;
pub(crate) mod steady_plan;

mod commands;
mod query;
pub(crate) mod quorum;

mod primary;

mod monitor;
mod orphan_policy;
mod secondary;
mod steady;
pub(crate) mod worker_handle;

pub use crate::legacy::{LegacyAction, LegacyInput};
pub use action::Action;
use handover::Handover;
pub use setup::{LeaseSetup, RoleSetup};
pub(crate) use shared::RoleShared;
use shared::{RoleShutdown, ShutdownMode};

pub use crate::io::session::{RemoteReport, SessionEvent, SessionId};
use crate::scheduler::status_backoff::StatusBackoff;
pub use crate::worker::exit::ExitReason;
use monitor::Monitor;
use primary::Primary;
pub use quorum::Quorum;
use secondary::Secondary;
use worker_handle::WorkerHandle;

/// The state machine of one resource, for as long as its role and its worker stay the same.
#[derive(Debug)]
pub struct RoleMachine {
    pub(crate) base: RoleShared,
    /// The time of the current or last step.
    now: Instant,
    /// A step has begun and has not been finished yet.
    is_in_step: bool,
    /// The machine has completed a step with a worker or with a lease. Before that, its state carries no information.
    pub(crate) has_begun: bool,
    role_state: RoleState,
    /// The peers and the lease. `None` in legacy mode.
    quorum: Option<Box<Quorum>>,
    /// When the last event worth logging occurred.
    steady_since: Instant,
    /// The legacy node whose failure made this node primary.
    replaces: Option<Address>,
    handover: Option<Handover>,
    addresses: Option<Box<addresses::PendingAddresses>>,
    optional: Option<Box<optional::Outage>>,
    part_restart: Option<Box<part_restart::RestartStage>>,
    /// A requested switchover that has not begun yet: the time of the request, and the target node (`None` for the best
    /// one).
    pending_handover: Option<(Instant, Option<String>)>,
    /// Until this time, this secondary tries to request a handover from the primary, as soon as it is ready to run the
    /// resource.
    request_handover_until: Option<Instant>,
    /// Until this time, the shutdown waits for connections that are still being established.
    await_connects_until: Option<Instant>,
    stop_retry: failed_stop::StopRetry,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a resource has only one")]
enum RoleState {
    /// Only notifies the script of the change to `init`.
    Init,
    Primary(Primary),
    Secondary(Secondary),
    /// A witness in lease mode. The supervisor decides when it complains.
    Witness {
        hears_primary: bool,
    },
    /// A witness in legacy mode, which polls the other nodes.
    LegacyWitness(WitnessPolls),
}

impl RoleState {
    /// Whether a primary is sending heartbeats to this node.
    const fn hears_primary(&self) -> bool {
        match self {
            Self::Secondary(secondary) => secondary.hears_primary(),
            Self::Witness { hears_primary } => *hears_primary,
            Self::Primary(_) | Self::LegacyWitness(_) | Self::Init => false,
        }
    }
}

impl RoleMachine {
    /// Creates the machine for a role.
    pub fn new(now: Instant, setup: RoleSetup) -> Box<Self> {
        let mut machine = Self::from_setup(now, setup);
        if matches!(machine.role_state, RoleState::Init) {
            machine.shut_down(ExitReason::Requested, "", ShutdownMode::Orderly);
        }
        // The lease that the machine inherits may already have expired.
        machine.check_deadlines(now);
        machine
    }

    /// The first request for a new worker, which is sent with its start parameters.
    pub fn first_request(&mut self) -> WorkerRequest {
        self.base.worker.flush(self.now, self.base.heartbeat(), self.orphan_policy()).1.unwrap_or_default()
    }

    fn from_setup(now: Instant, setup: RoleSetup) -> Box<Self> {
        let (status, state) = setup.adopted.clone().unzip();
        let mut worker = WorkerHandle::new(now, status);
        if setup.is_stop_only() {
            // Stop urgently, because nobody renews the lease of the leftover resource.
            worker.send(WorkerCommand::SetUrgent);
        }
        let RoleSetup { node, resource, role, changed_from, replaces, lease, sheds_load, .. } = setup;
        let starts = worker.hooks().any(|hook| hook == Hook::Start);
        let runs = state.filter(|state| *state == State::Run && !worker.hooks().any(Hook::is_stop));
        let mut base = RoleShared {
            resource,
            state: if starts { State::Starting } else { runs.unwrap_or(State::Unknown) },
            attempts: u32::from(starts),
            worker,
            finished: VecDeque::new(),
            last_status: None,
            status_took: Duration::ZERO,
            backoff: StatusBackoff::new(sheds_load),
            failures: Failures::default(),
            not_ready: None,
            host: HostFacts::default(),
            awaits_checks: false,
            check_history: None,
            has_passed_test: false,
            monitor: Monitor::default(),
            awaits_monitor: false,
            shutdown: None,
            successor: None,
            node,
            pause: lease.as_ref().map(|lease_setup| PauseFlag::new(now, lease_setup.pause.clone())).unwrap_or_default(),
            lacks_pin_record: false,
            leaves_running: false,
            is_daemon_exiting: false,
            await_pins_until: None,
            // A witness stops nothing, so it would wait forever for the stop.
            must_stop: role != Role::Witness && lease.as_ref().is_some_and(|lease_setup| lease_setup.must_stop),
            is_unstopped: state.is_some_and(|state| state != State::Stopped),
            is_restarting: false,
            last_holder: shared::LastHolder::Unknown,
            is_handing_over: false,
            next_session: 1,
            complaints: Complaints::default(),
            lateness: Lateness::default(),
            out: Vec::new(),
        };
        changed_from.into_iter().for_each(|old| base.run_hook(Hook::Role { old, new: role }, "the role has changed"));
        let lease = if role == Role::Init { None } else { lease };
        let role_state = match role {
            Role::Init => RoleState::Init,
            Role::Primary => RoleState::Primary(Primary::new(now, &base, replaces.as_ref(), lease.as_ref())),
            Role::Secondary => RoleState::Secondary(Secondary::new(now)),
            Role::Witness if lease.is_some() => RoleState::Witness { hears_primary: false },
            Role::Witness => RoleState::LegacyWitness(WitnessPolls::new(now, &base.resource)),
        };
        Box::new(Self {
            quorum: lease.map(|lease_setup| Box::new(Quorum::new(now, &base, role, lease_setup))),
            base,
            now,
            is_in_step: true,
            has_begun: false,
            role_state,
            steady_since: if sheds_load && runs.is_some() { Instant::default() } else { now },
            replaces,
            handover: None,
            addresses: None,
            part_restart: None,
            optional: None,
            pending_handover: None,
            request_handover_until: None,
            await_connects_until: None,
            stop_retry: failed_stop::StopRetry::default(),
        })
    }

    /// Begins a step, unless one is in progress. Deadlines are checked before any input is handled. Returns `None` if
    /// the machine has ended.
    pub fn begin_step(&mut self, now: Instant) -> Option<&mut Self> {
        if self.exit_reason().is_some() {
            return None;
        }
        if !self.is_in_step || self.now != now {
            self.record_lateness(now);
            (self.now, self.is_in_step) = (now, true);
            self.check_deadlines(now);
        }
        Some(self)
    }

    /// The lease that this machine has borrowed from its resource.
    pub(crate) fn lease_mut(&mut self) -> Option<&mut LeaseHolder> {
        self.quorum.as_mut().map(|quorum| &mut quorum.lease)
    }

    /// Handles an event of a session with another node.
    pub fn on_session(&mut self, session: SessionId, event: SessionEvent) {
        if let Some(quorum) = &mut self.quorum {
            quorum.on_session(self.now, &mut self.base, session, event);
        }
    }

    /// Handles an input from a legacy node (hastmon 0.3).
    pub fn on_legacy(&mut self, input: LegacyInput) {
        let (now, base) = (self.now, &mut self.base);
        match (input, &mut self.role_state) {
            (LegacyInput::Link(link, event), RoleState::Primary(primary)) => {
                primary.on_legacy_session(now, base, link, event)
            }
            (LegacyInput::Polled { link, answer }, RoleState::LegacyWitness(polls)) => {
                polls.on_answer(now, base, link, answer)
            }
            (input, RoleState::Secondary(secondary)) => secondary.on_legacy(now, base, input),
            (input, _) => reject(base, &input),
        }
    }

    /// Handles a report that only acknowledges a request. Returns false, and does nothing, for any other report.
    pub(crate) fn try_handle_ack(&mut self, now: Instant, report: &WorkerReport) -> bool {
        let is_ack = report.events.is_empty()
            && !report.status.is_closed
            && self.base.worker.has_begun()
            && self.base.shutdown.is_none();
        if is_ack {
            self.base.receive_report(now, report.clone());
        }
        is_ack
    }

    /// Handles a report from the worker.
    pub fn on_report(&mut self, report: WorkerReport) {
        let now = self.now;
        if self.is_dormant() {
            self.begin(now);
        }
        let mut events = self.base.receive_report(now, report);
        events.retain(|event| {
            *event != WorkerEvent::PredecessorKilled || (self.quorum.is_some() && self.role() != Role::Witness)
        });
        if self.role() == Role::Primary && self.base.shutdown.is_none() && !self.base.worker.is_open() {
            // The worker has closed because a renewal reached it too late.
            self.lose_lease(now, now);
        }
        events.into_iter().for_each(|event| self.base.on_worker_event(now, event));
    }

    /// Whether the machine still waits for its worker. Until the worker has started, it neither connects to peers nor
    /// requests votes. A machine that holds a lease does not wait, because it must renew the lease.
    fn is_dormant(&self) -> bool {
        !self.base.worker.has_begun() && self.quorum.as_deref().and_then(Quorum::epoch).is_none()
    }

    /// Ends the wait for the worker. The silence of other nodes counts from now on.
    fn begin(&mut self, now: Instant) {
        match (&mut self.quorum, &mut self.role_state) {
            (Some(quorum), _) => quorum.begin(now),
            (None, RoleState::Primary(primary)) => {
                *primary = Primary::new(now, &self.base, self.replaces.as_ref(), None)
            }
            (None, RoleState::LegacyWitness(polls)) => *polls = WitnessPolls::new(now, &self.base.resource),
            (None, _) => {}
        }
    }

    /// When the machine needs its next step.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.is_in_step {
            return Some(self.now);
        }
        let has_ended = self.exit_reason().is_some();
        let worker = if has_ended { None } else { self.base.worker.next_deadline(self.base.heartbeat()) };
        self.role_deadline().into_iter().chain(worker).min()
    }

    fn role_deadline(&self) -> Option<Instant> {
        if self.is_dormant() || self.exit_reason().is_some() {
            return None;
        }
        let role = match (&self.base.shutdown, &self.role_state) {
            (Some(ending), role) => {
                let touch = match role {
                    RoleState::Primary(primary) if self.base.worker.is_stopping() => {
                        Some(primary.next_contact(&self.base))
                    }
                    _ => None,
                };
                let exit_at = if self.base.worker.is_critical() { None } else { ending.hooks_deadline };
                let expiry = self.stop_retry.deadline().and(self.base.worker.permit_expiry());
                [
                    touch,
                    exit_at,
                    self.stop_retry.deadline(),
                    expiry,
                    self.base.await_pins_until,
                    self.await_connects_until,
                ]
                .into_iter()
                .flatten()
                .min()
            }
            (None, RoleState::Witness { .. } | RoleState::Init) => None,
            (None, RoleState::Primary(primary)) => Some(primary.next_deadline(&self.base)),
            (None, RoleState::Secondary(secondary)) => Some(secondary.next_deadline(&self.base)),
            (None, RoleState::LegacyWitness(polls)) => Some(polls.next_heartbeat()),
        };
        let quorum = match self.quorum.as_deref() {
            Some(quorum) if self.sends_heartbeats() => {
                Some(quorum.next_deadline(&self.base, self.role_state.hears_primary()))
            }
            _ => None,
        };
        let is_active_primary = self.role() == Role::Primary && self.base.shutdown.is_none();
        let lease = if is_active_primary { self.base.worker.permit_expiry() } else { None };
        [role, quorum, lease, self.handover_deadline()].into_iter().flatten().min()
    }

    /// Whether heartbeats continue. The lease is renewed until the resource has stopped, so that no other node starts
    /// it in the meantime.
    fn sends_heartbeats(&self) -> bool {
        self.base.await_pins_until.is_some()
            || self.base.shutdown.is_none()
            || self.base.worker.is_stopping()
            || self.keeps_lease()
            || self.hands_over_writes()
    }

    /// Why the machine has ended. `None` until the worker has been ordered to exit.
    pub fn exit_reason(&self) -> Option<&ExitReason> {
        self.base.shutdown.as_ref().filter(|ending| ending.is_over).map(|ending| &ending.exit_reason)
    }

    /// Why this primary is giving up its role, from the decision on.
    pub(crate) fn give_up_reason(&self) -> Option<&GiveUpReason> {
        match &self.base.shutdown.as_ref()?.exit_reason {
            ExitReason::GaveUp(why) => Some(why),
            _ => None,
        }
    }

    pub(crate) const fn role(&self) -> Role {
        match self.role_state {
            RoleState::Init => Role::Init,
            RoleState::Primary(_) => Role::Primary,
            RoleState::Secondary(_) => Role::Secondary,
            RoleState::Witness { .. } | RoleState::LegacyWitness(_) => Role::Witness,
        }
    }

    /// Does everything that depends on the time or on a finished hook.
    fn tick(&mut self, now: Instant) {
        self.tick_quorum(now);
        self.check_lease(now);
        while let Some(finished) = self.base.finished.pop_front() {
            self.base.update_backoff(now, &finished);
            if self.on_optional_hook(&finished) {
                continue;
            }
            self.on_parts_restarted(&finished);
            if !self.on_addresses_changed(&finished) && self.base.shutdown.is_none() && !self.base.worker.is_stopping()
            {
                match &mut self.role_state {
                    RoleState::Primary(primary) => primary.on_finished(now, &mut self.base, &finished),
                    RoleState::Secondary(secondary) => secondary.on_finished(&mut self.base, &finished),
                    RoleState::Witness { .. } | RoleState::LegacyWitness(_) | RoleState::Init => {}
                }
            }
        }
        self.check_addresses();
        self.check_part_restart();
        self.check_optional_parts();
        self.check_handover(now);
        self.check_handover_request(now);
        self.base.is_handing_over = self.handover.is_some() || self.pending_handover.is_some();
        if self.base.shutdown.is_none() {
            match &mut self.role_state {
                RoleState::Primary(primary) => {
                    let why = primary.on_timer(now, &mut self.base, self.quorum.as_deref());
                    why.into_iter().for_each(|why| self.give_up(why));
                }
                RoleState::Secondary(secondary) => secondary.on_timer(now, &mut self.base),
                RoleState::LegacyWitness(polls) => polls.on_timer(now, &mut self.base),
                RoleState::Witness { .. } | RoleState::Init => {}
            }
        }
        if self.sends_heartbeats()
            && let Some(quorum) = &mut self.quorum
        {
            quorum.send_state_change(now, &mut self.base);
        }
        self.continue_shutdown(now);
        // A `stop` may have begun only just now, if the votes could not be pinned.
        if let (true, RoleState::Primary(primary)) = (self.base.worker.is_stopping(), &mut self.role_state) {
            primary.keep_contact(now, &mut self.base);
        }
        self.check_lease(now);
    }

    /// Runs the timers of the quorum, and passes its events to the role.
    fn tick_quorum(&mut self, now: Instant) {
        if !self.sends_heartbeats() {
            return;
        }
        let hears_primary = self.role_state.hears_primary();
        let Some(quorum) = &mut self.quorum else { return };
        quorum.on_timer(now, &mut self.base, hears_primary);
        let is_ending = self.base.shutdown.is_some();
        for event in quorum.take_events() {
            match (event, &mut self.role_state) {
                (quorum::QuorumEvent::Outranked { remote, theirs }, RoleState::Primary(primary)) => {
                    let ours = self.base.resource.priority;
                    primary.outranked_by(GiveUpReason::Outranked { remote, theirs, ours });
                }
                (quorum::QuorumEvent::Declined { holder }, RoleState::Primary(primary)) => {
                    primary.outranked_by(GiveUpReason::Declined { holder });
                }
                (quorum::QuorumEvent::Forced { remote }, RoleState::Primary(primary)) => {
                    if self.base.state == State::Run && !is_ending {
                        self.base.event(Event::RanTwice { remote: remote.clone() });
                        self.base.worker.send(WorkerCommand::SetUrgent);
                    }
                    primary.outranked_by(GiveUpReason::Forced { remote });
                }
                (quorum::QuorumEvent::PrimaryRuns, RoleState::Witness { .. }) => self.base.set_state(State::Run),
                (quorum::QuorumEvent::LeaseTaken { holder, epoch }, RoleState::Primary(_)) => {
                    self.base.event(Event::LeaseTaken { by: holder, epoch });
                }
                _ => {}
            }
        }
    }

    /// Measures how late this process is. The first input after a deadline shows that, whether or not it is the timer.
    fn record_lateness(&mut self, now: Instant) {
        let late = self.base.lateness.record(now, self.role_deadline());
        self.base.backoff.record_lateness(now, late, self.base.heartbeat());
        // Only a primary logs this here. A witness logs it where it restarts its count of silence.
        if late > self.base.heartbeat() / 2 && matches!(self.role_state, RoleState::Primary(_)) {
            self.base.event(Event::WokeLate { by: late });
        }
    }

    /// Acts on expired deadlines before any input is handled, so that input queued while this process was frozen cannot
    /// hide how long the freeze was.
    fn check_deadlines(&mut self, now: Instant) {
        self.check_lease(now);
        let is_idle = self.base.shutdown.is_some() || self.is_dormant();
        match &mut self.role_state {
            _ if is_idle => {}
            RoleState::Primary(primary) => {
                let why = primary.check_isolation(now, &self.base);
                why.into_iter().for_each(|why| self.give_up(why));
            }
            RoleState::LegacyWitness(polls) => polls.on_timer(now, &mut self.base),
            RoleState::Secondary(_) | RoleState::Witness { .. } | RoleState::Init => {}
        }
    }

    /// Passes the lease to the worker as a permit: this is where votes become the right to run the resource. A primary
    /// whose lease has expired gives up its role.
    fn check_lease(&mut self, now: Instant) {
        let Some(quorum) = &mut self.quorum else { return self.check_legacy_contact() };
        if matches!(self.role_state, RoleState::Secondary(_)) && self.base.state == State::Stopped {
            quorum.lease.clear_earlier();
        }
        self.base.worker.set_permit(quorum.permit());
        let ended = self.base.worker.permit_expiry().filter(|end| now >= *end);
        if let (Some(end), RoleState::Primary(_), None) = (ended, &self.role_state, &self.base.shutdown) {
            self.lose_lease(now, end);
        }
    }

    fn lose_lease(&mut self, now: Instant, end: Instant) {
        let (epoch, late) = (self.quorum.as_deref().and_then(Quorum::epoch), now.since(end));
        self.base.event(Event::LeaseLost { epoch, late });
        self.give_up(GiveUpReason::LeaseLost { late });
    }

    /// Legacy mode: a primary that has lost contact with all nodes gives up. The permit set here makes the worker do so
    /// a moment later if the daemon hangs.
    fn check_legacy_contact(&mut self) {
        let RoleState::Primary(primary) = &mut self.role_state else { return };
        let base = &mut self.base;
        let is_active = base.worker.has_begun() && base.shutdown.is_none();
        let legacy = if is_active { primary.legacy() } else { None };
        let until = legacy.and_then(|legacy| legacy.isolated_at(&base.resource)).map(|at| at + base.heartbeat() / 4);
        base.worker.set_permit(until.map(|until| Permit {
            epoch: None,
            until,
            budget: crate::lease::timing::terms(&base.resource).budget,
        }));
    }

    /// Finishes the step, and returns all actions that follow from its inputs and from the time.
    pub fn finish_step(&mut self) -> Vec<Action> {
        let now = self.now;
        self.is_in_step = false;
        if !self.is_dormant() {
            self.has_begun = true;
            self.tick(now);
        }
        // A `WokeLate` event does not count: an overloaded host needs the steady path all the more.
        let is_notable =
            |action: &Action| matches!(action, Action::Event(event) if !matches!(event, Event::WokeLate { .. }));
        if !self.base.backoff.sheds_load() && self.base.out.iter().any(is_notable) {
            self.steady_since = now;
        }
        if self.base.shutdown.is_some() {
            self.base.worker.deferred_until = None;
        }
        // The worker's actions come first: a vote request may free votes earlier than the worker's current permit
        // assumes.
        let (deadline, request) = self.base.worker.flush(now, self.base.heartbeat(), self.orphan_policy());
        self.base.out.splice(..0, deadline.map(Action::Deadline).into_iter().chain(request.map(Action::WorkerRequest)));
        core::mem::take(&mut self.base.out)
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod kill_tests;

#[cfg(test)]
mod pause_tests;
