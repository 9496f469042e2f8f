//! The state machine of one resource: every decision that this node makes about it. No hook is run here.
//!
//! The submodules cover the role (`role_change.rs`), takeover, fencing and complaints (`failover/`), the life cycle of
//! the worker (`worker/`), this node's vote (`inbound.rs`) and its lease (`lease_slot.rs`). State that lasts only as
//! long as one role is in the [`RoleMachine`](crate::role::RoleMachine), which `drive_role.rs` drives.
//! Replication, health checks, routes, client holds and alerts have types of their own, which cannot see the supervisor.
//! `drive_replication.rs` and `drive_service.rs` drive them.

use alloc::boxed::Box;
use alloc::string::String;

use crate::complaints::Complaints;
use crate::config::{Program, Resource};
use crate::event::{Event, RoleReason, WorkerFault};
use crate::hooks::started_by::StartedBy;
use crate::io::ids::{ConnId, WorkerId};
use crate::legacy::primaries::LegacyState;
use crate::time::Instant;
use crate::types::Role;

mod alerts;
mod clients;
pub(crate) mod context;
mod drive_replication;
mod drive_role;
mod drive_service;
mod facts;
pub(crate) mod failover;
mod health;
pub(crate) mod inbound;
mod key_rotation;
mod lease_carryover;
mod lease_resume;
mod lease_slot;
mod legacy;
mod operation;
mod pause;
mod peer_messages;
mod query;
pub mod recovery;
mod replication;
mod restriction;
mod role_change;
mod routes;
mod steady;
mod switchover;
mod worker;

pub use crate::legacy::primaries::MAX_HALF_OPEN;
pub use crate::worker::exit::WorkerExit;
use alerts::node_missing::NodeMissingAlert;
use alerts::not_running::NotRunningAlert;
pub(crate) use context::{Context, NodeShared};
use failover::detect::FailureDetector;
pub(crate) use failover::eligibility::FailoverStatus;
use failover::failback::Failback;
use failover::pair::PeerWatch;
use failover::start_slot::StartSlot;
pub use health::Health;
use inbound::Inbound;
use key_rotation::KeyRotation;
use lease_carryover::LeaseCarryover;
use lease_slot::LeaseSlot;
pub(crate) use operation::{Progress, RECONNECT_TIME, operation_timeout};
use pause::PauseState;
use replication::Replicas;
pub(crate) use replication::comparison::check_contains;
pub use replication::member;
use switchover::state::Switchover;
use worker::current::CurrentWorker;
use worker::exit::WorkerExits;
pub use worker::spawn::MAX_CLEANUP_WORKERS;

/// The state machine of one resource.
#[derive(Debug)]
pub struct Supervisor {
    settings: Resource,
    /// Set if the cluster includes legacy nodes, in which case there is no lease. Fixed when the supervisor is created.
    legacy: Option<Box<LegacyState>>,
    leaving: bool,
    /// The resource is leaving because the daemon is shutting down, not because it was removed from the configuration.
    daemon_stopping: bool,
    /// The in-sync set for which this node had the pins of an only copy when an operation began. A stop releases them.
    pinned_set: Option<(u64, u64)>,

    role: Role,
    previous: Role,
    /// When and why the current role was taken; `None` if it has not changed since startup.
    since: Option<(Instant, RoleReason)>,
    /// The resource's state in the start queue.
    pub(crate) start_slot: StartSlot,
    /// Why the parts of the resource cannot work on this node, according to the latest check.
    parts_fault: Option<String>,
    hold_off_until: Option<Instant>,

    worker: WorkerProcess,
    current: CurrentWorker,
    /// The role that the most recently started worker announced to the script.
    script_role: Role,
    /// The role that was announced to the script before `script_role`.
    previous_script_role: Role,
    exits: WorkerExits,
    carryover: LeaseCarryover,
    lease_slot: LeaseSlot,
    /// The sessions that peers opened with protocol 1, and this node's vote.
    inbound: Inbound,
    pub(crate) secrets: KeyRotation,
    /// Lease mode: the connection of the primary that this node currently hears.
    primary: Option<ConnId>,
    /// Detects the loss of the primary.
    detector: FailureDetector,
    peer_watch: PeerWatch,
    /// When a witness reported that the lease was released while the primary was still connected. The primary's own
    /// message may still be in transit.
    release_reported_at: Option<Instant>,
    failback: Failback,
    complaints: Complaints,
    health: Health,
    /// The copies of the data, if the resource is replicated.
    replicas: Option<Box<Replicas>>,

    switchover: Switchover,
    pub(crate) clients: clients::Clients,
    pub(crate) routes: routes::Routes,
    pause_state: PauseState,
    /// The nodes that this primary cannot reach, for the alert about long absences.
    missing_alert: NodeMissingAlert,
    pub(crate) down_alert: NotRunningAlert,
    /// The script or parts still in use although the configuration has changed. They are not replaced during a pause,
    /// or if the resource could not be stopped.
    old_program: Option<StartedBy>,
    /// The configuration has turned this node into a witness or back, and the role change had to be deferred.
    witness_change_pending: bool,
}

#[derive(Debug)]
enum WorkerProcess {
    None,
    Running(WorkerId),
    /// The worker was asked to exit. It is killed at `kill_at`.
    Exiting {
        id: WorkerId,
        kill_at: Option<Instant>,
    },
    RestartAt(Instant),
}

impl Supervisor {
    /// Creates a resource in the role init. It gives no vote before [`vote_after`](Self::vote_after) is called.
    pub(crate) fn new(now: Instant, settings: Resource, me: &str, legacy: bool) -> Self {
        Self {
            inbound: Inbound::new(settings.own_name(me)),
            settings,
            legacy: legacy.then(Box::default),
            leaving: false,
            pinned_set: None,
            daemon_stopping: false,
            role: Role::Init,
            previous: Role::Init,
            since: None,
            start_slot: StartSlot::default(),
            parts_fault: None,
            hold_off_until: None,
            worker: WorkerProcess::None,
            current: CurrentWorker::new(now, StartedBy::default(), false),

            script_role: Role::Init,
            previous_script_role: Role::Init,
            exits: WorkerExits::default(),
            carryover: LeaseCarryover::default(),
            lease_slot: LeaseSlot::default(),
            secrets: KeyRotation::default(),
            primary: None,
            detector: FailureDetector::default(),
            peer_watch: PeerWatch::default(),
            release_reported_at: None,
            failback: Failback::default(),
            complaints: Complaints::default(),
            health: Health::default(),
            replicas: None,
            switchover: Switchover::default(),
            clients: clients::Clients::default(),
            routes: routes::Routes::default(),
            pause_state: PauseState::default(),
            missing_alert: NodeMissingAlert::default(),
            down_alert: NotRunningAlert::default(),
            old_program: None,
            witness_change_pending: false,
        }
    }

    /// The program that currently starts, stops and checks the resource.
    pub(crate) fn program(&self) -> &Program {
        self.old_program.as_ref().map_or(&self.settings.exec, |runs| &runs.exec)
    }

    /// Like `program`, but in a form that can be stored.
    fn started_by(&self) -> StartedBy {
        self.old_program.clone().unwrap_or_else(|| StartedBy::of(&self.settings))
    }

    /// The configuration in effect.
    pub const fn settings(&self) -> &Resource {
        &self.settings
    }

    /// The current role.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// When and why the current role was taken.
    pub(crate) const fn role_since(&self) -> Option<&(Instant, RoleReason)> {
        self.since.as_ref()
    }

    /// The current worker, if any, even if it was asked to exit.
    pub const fn worker(&self) -> Option<WorkerId> {
        match self.worker {
            WorkerProcess::Running(id) | WorkerProcess::Exiting { id, .. } => Some(id),
            WorkerProcess::None | WorkerProcess::RestartAt(_) => None,
        }
    }

    /// The current worker, unless it was asked to exit.
    const fn active_worker(&self) -> Option<WorkerId> {
        if let WorkerProcess::Running(id) = self.worker { Some(id) } else { None }
    }

    /// The number of complaints that still count: its own on a witness, otherwise those received.
    pub fn complaints(&self, now: Instant) -> u32 {
        let own = self.current.machine().filter(|_| self.role == Role::Witness).map(|machine| &machine.base.complaints);
        own.unwrap_or(&self.complaints).count_within(now, self.settings.complaint_interval)
    }

    /// Why the resource is leaving, as text for a connecting peer or an operator.
    const fn why_leaving(&self) -> &'static str {
        if self.daemon_stopping {
            "hastmon is being stopped there, or restarted"
        } else {
            "the resource is being removed there"
        }
    }

    /// Whether the resource is leaving and its last worker has exited.
    const fn has_ended(&self) -> bool {
        self.leaving && matches!(self.worker, WorkerProcess::None)
    }

    /// Whether the resource has ended here, and its vote is not needed either.
    pub(crate) fn is_gone(&self) -> bool {
        self.has_ended() && !self.votes_for_successor()
    }

    /// Whether the resource is no longer supervised although it may still be running.
    pub(crate) const fn is_abandoned(&self) -> bool {
        self.exits.is_abandoned
    }

    /// Whether a worker in the current role would not detect a running resource.
    const fn role_runs_nothing(&self) -> bool {
        matches!(self.role, Role::Init | Role::Witness)
    }

    /// Whether the resource must not run here, by role or by configuration, and `stop` is being retried.
    pub(crate) const fn is_left_running(&self) -> bool {
        (self.role_runs_nothing() || self.leaving) && self.exits.left_running.is_some() && self.exits.must_stop
    }

    /// Whether the daemon is shutting down or the resource was removed from the configuration.
    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let worker = match self.worker {
            WorkerProcess::RestartAt(until) => Some(until),
            WorkerProcess::Exiting { kill_at, .. } => kill_at,
            WorkerProcess::None | WorkerProcess::Running(_) => None,
        };
        let primary = self.primary.and_then(|conn| self.inbound.silent_at(&self.settings, conn));
        let peers = self.inbound.next_deadline(&self.settings);
        let switchover =
            self.switchover.deadline().into_iter().chain(self.clients.deadline()).chain(self.routes.deadline()).min();
        let handshake = self.legacy.as_deref().and_then(LegacyState::deadline);
        let of_worker = [
            worker,
            self.role_deadline(),
            self.stuck_at(),
            self.replace_at(),
            self.cut_off_at(),
            self.replicas.as_deref().and_then(Replicas::deadline),
        ];
        let of_others = [
            primary,
            peers,
            handshake,
            self.detector.next_check,
            self.peer_watch.next_check,
            self.next_complaint_at(),
            self.fence_deadline(),
        ];
        let of_steps = [switchover, self.inbound.pause().ends(), self.start_slot.deadline(), self.health.deadline()];
        let of_alerts = [self.pause_state.too_long_at, self.missing_alert.deadline(), self.down_alert.deadline()];
        of_worker.into_iter().chain(of_others).chain(of_steps).chain(of_alerts).flatten().min()
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>) {
        match &mut self.worker {
            WorkerProcess::RestartAt(until) if cx.now >= *until => self.start_worker(cx),
            WorkerProcess::Exiting { id, kill_at } if kill_at.is_some_and(|at| cx.now >= at) => {
                *kill_at = None;
                let id = *id;
                self.kill_worker(cx, id, WorkerFault::DoesNotEnd);
            }
            WorkerProcess::None
            | WorkerProcess::Running(_)
            | WorkerProcess::Exiting { .. }
            | WorkerProcess::RestartAt(_) => {}
        }
        self.current.machine.iter_mut().for_each(|machine| {
            machine.set_own_vote_fails(self.inbound.storage_error().is_some() || self.inbound.has_slow_disk())
        });
        self.check_restrictions(cx);
        self.drive_role(cx);
        self.check_liveness(cx);
        self.check_inbound(cx);
        self.check_previous_voters(cx);
        self.check_witness(cx);
        self.check_pause(cx);
        self.check_health(cx);
        self.check_replication(cx);
        self.check_pair(cx);
        self.apply_witness_change(cx);
        self.check_primary_silence(cx);
        self.check_fencing(cx);
        self.check_start_slot(cx.now);
        self.check_alerts(cx);
        self.legacy.iter_mut().for_each(|legacy| legacy.on_timer(cx));
        self.check_routes(cx);
        self.check_clients(cx);
        self.enter_steady(cx);
    }

    /// Whether no role change is in progress.
    const fn is_settled(&self) -> bool {
        !matches!(self.worker, WorkerProcess::Exiting { .. })
    }

    fn event(&self, cx: &mut Context<'_>, event: Event) {
        cx.event(&self.settings, event);
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod lease_tests;

#[cfg(test)]
mod failover_tests;

#[cfg(test)]
mod pause_tests;
