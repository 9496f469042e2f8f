//! The state machine of one resource: every decision that this node makes about it. No hook is run here.
//!
//! The submodules cover the role (`role_change.rs`), takeover, fencing and complaints (`failover/`), the life cycle of
//! the worker (`worker/`) and this node's vote (`inbound.rs`). State that lasts only as long as one role, including the
//! lease, is in the [`Tenure`](crate::tenure::Tenure), which `drive_role.rs` drives.

use alloc::boxed::Box;
use alloc::string::String;

use crate::complaints::Complaints;
use crate::config::{Program, Resource};
use crate::daemon::ids::{ConnId, WorkerId};
use crate::event::{Event, RoleReason, WorkerFault};
use crate::originals::primaries::Originals;
use crate::started::Started;
use crate::time::Instant;
use crate::types::Role;

mod calm;
pub(crate) mod context;
mod ends;
mod fencing;
mod inherited;
mod known;
mod latest;
mod liveness;
mod missed;
mod next;
mod notice;
mod nowhere;
mod office;
mod originals;
mod others;
mod parts;
mod pausing;
pub(crate) mod peers;
mod process;
mod role;
mod secrets;
pub(crate) mod standby;
mod switching;
mod switchover;
mod takeover;
mod turn;
mod watchdog;
mod yielding;

pub use crate::originals::primaries::MAX_HALF_OPEN;
pub use crate::tenure::farewell::WorkerExit;
pub(crate) use context::{Common, Context};
use ends::Ends;
use latest::Latest;
use missed::Missed;
use next::Next;
use notice::Notice;
use nowhere::Nowhere;
use pausing::Notes;
use peers::Peers;
pub use process::MAX_LAST_WORKERS;
use secrets::Secrets;
use switchover::Switchover;
pub(crate) use takeover::Wish;
use turn::Turn;
use yielding::Yielded;

/// The state machine of one resource.
#[derive(Debug)]
pub struct Supervisor {
    settings: Resource,
    /// Set if the cluster includes legacy nodes, in which case there is no lease. Fixed when the supervisor is created.
    originals: Option<Box<Originals>>,
    leaving: bool,
    /// The resource is leaving because the daemon is shutting down, not because it was removed from the configuration.
    comes_back: bool,

    role: Role,
    previous: Role,
    /// When and why the current role was taken; `None` if it has not changed since startup.
    since: Option<(Instant, RoleReason)>,
    /// The resource's state in the start queue.
    turn: Turn,
    /// Why the parts of the resource cannot work on this node, according to the latest check.
    faulty: Option<String>,
    hold_off_until: Option<Instant>,

    worker: Process,
    latest: Latest,
    /// The role that the most recently started worker announced to the script.
    told: Role,
    /// The role that was announced to the script before `told`.
    told_before: Role,
    ends: Ends,
    next: Next,
    /// The end of the lease held as primary; `None` once it has been released.
    lease_until: Option<Instant>,
    /// The sessions that peers opened with protocol 1, and this node's vote.
    peers: Peers,
    secrets: Secrets,
    /// Lease mode: the connection of the primary that this node currently hears.
    primary: Option<ConnId>,
    /// Detects the loss of the primary.
    notice: Notice,
    /// When a witness reported that the lease was released while the primary was still connected. The primary's own
    /// message may still be in transit.
    told_of_release: Option<Instant>,
    yielded: Yielded,
    complaints: Complaints,

    switchover: Option<Switchover>,
    /// This node handed the resource over, and no node has been heard to run it since. Taking it back is part of the
    /// switchover, regardless of `auto_takeover`.
    gave_away: bool,
    /// A peer requested the resource over this connection, and the worker was asked to hand it over. Other requests are
    /// refused until the given time.
    wanted_by: Option<(ConnId, Instant)>,
    notes: Notes,
    /// The nodes that this primary cannot reach, for the alert about long absences.
    missed: Missed,
    nowhere: Nowhere,
    /// The script or parts still in use although the configuration has changed. They are not replaced during a pause,
    /// or if the resource could not be stopped.
    runs_as_before: Option<Started>,
    /// The configuration has turned this node into a witness or back, and the role change had to be deferred.
    is_to_follow_file: bool,
}

#[derive(Debug)]
enum Process {
    None,
    Running(WorkerId),
    /// The worker was asked to exit. It is killed at `kill_at`.
    Ending {
        id: WorkerId,
        kill_at: Option<Instant>,
    },
    Pausing(Instant),
}

impl Supervisor {
    /// Creates a resource in the role init. It gives no vote before [`vote_after`](Self::vote_after) is called.
    pub(crate) fn new(now: Instant, settings: Resource, me: &str, legacy: bool) -> Self {
        Self {
            peers: Peers::new(settings.own_name(me)),
            settings,
            originals: legacy.then(Box::default),
            leaving: false,
            comes_back: false,
            role: Role::Init,
            previous: Role::Init,
            since: None,
            turn: Turn::default(),
            faulty: None,
            hold_off_until: None,
            worker: Process::None,
            latest: Latest::new(now, Started::default(), false),

            told: Role::Init,
            told_before: Role::Init,
            ends: Ends::default(),
            next: Next::default(),
            lease_until: None,
            secrets: Secrets::default(),
            primary: None,
            notice: Notice::default(),
            told_of_release: None,
            yielded: Yielded::default(),
            complaints: Complaints::default(),
            switchover: None,
            gave_away: false,
            wanted_by: None,
            notes: Notes::default(),
            missed: Missed::default(),
            nowhere: Nowhere::default(),
            runs_as_before: None,
            is_to_follow_file: false,
        }
    }

    /// The program that currently starts, stops and checks the resource.
    pub(crate) fn program(&self) -> &Program {
        self.runs_as_before.as_ref().map_or(&self.settings.exec, |runs| &runs.exec)
    }

    /// Like `program`, but in a form that can be stored.
    fn started(&self) -> Started {
        self.runs_as_before.clone().unwrap_or_else(|| Started::by(&self.settings))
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
            Process::Running(id) | Process::Ending { id, .. } => Some(id),
            Process::None | Process::Pausing(_) => None,
        }
    }

    /// The current worker, unless it was asked to exit.
    const fn running(&self) -> Option<WorkerId> {
        if let Process::Running(id) = self.worker { Some(id) } else { None }
    }

    /// The number of complaints that still count: its own on a witness, otherwise those received.
    pub fn complaints(&self, now: Instant) -> u32 {
        let own = self.latest.tenure().filter(|_| self.role == Role::Watchdog).map(|tenure| &tenure.base.complaints);
        own.unwrap_or(&self.complaints).within(now, self.settings.complaint_interval)
    }

    /// Why the resource is leaving, as text for a connecting peer or an operator.
    const fn why_leaving(&self) -> &'static str {
        if self.comes_back {
            "hastmon is being stopped there, or restarted"
        } else {
            "the resource is being removed there"
        }
    }

    /// Whether the resource is leaving and its last worker has exited.
    pub(crate) const fn is_gone(&self) -> bool {
        self.leaving && matches!(self.worker, Process::None)
    }

    /// Whether the resource is no longer supervised although it may still be running.
    pub(crate) const fn is_left_to_itself(&self) -> bool {
        self.ends.stays
    }

    /// Whether a worker in the current role would not detect a running resource.
    const fn role_runs_nothing(&self) -> bool {
        matches!(self.role, Role::Init | Role::Watchdog)
    }

    /// Whether the resource must not run here, by role or by configuration, and `stop` is being retried.
    pub(crate) const fn is_left_running(&self) -> bool {
        (self.role_runs_nothing() || self.leaving) && self.ends.left_running.is_some() && self.ends.must_stop
    }

    /// Whether the daemon is shutting down or the resource was removed from the configuration.
    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let worker = match self.worker {
            Process::Pausing(until) => Some(until),
            Process::Ending { kill_at, .. } => kill_at,
            Process::None | Process::Running(_) => None,
        };
        let primary = self.primary.and_then(|conn| self.peers.silent_at(&self.settings, conn));
        let peers = self.peers.next_deadline(&self.settings);
        let switchover = self.switchover.as_ref().map(Switchover::deadline);
        let handshake = self.originals.as_deref().and_then(Originals::deadline);
        let of_worker = [worker, self.tenure_deadline(), self.stuck_at(), self.replace_at()];
        let of_others = [primary, peers, handshake, self.notice.look_at, self.complains_at(), self.fence_deadline()];
        let of_steps = [switchover, self.peers.pause().ends(), self.turn.deadline()];
        let to_tell = [self.notes.too_long_at, self.missed.deadline(), self.nowhere.deadline()];
        of_worker.into_iter().chain(of_others).chain(of_steps).chain(to_tell).flatten().min()
    }

    pub(crate) fn on_timer(&mut self, cx: &mut Context<'_>) {
        match &mut self.worker {
            Process::Pausing(until) if cx.now >= *until => self.start_worker(cx),
            Process::Ending { id, kill_at } if kill_at.is_some_and(|at| cx.now >= at) => {
                *kill_at = None;
                let id = *id;
                self.kill_worker(cx, id, WorkerFault::DoesNotEnd);
            }
            Process::None | Process::Running(_) | Process::Ending { .. } | Process::Pausing(_) => {}
        }
        self.latest.tenure.iter_mut().for_each(|tenure| tenure.set_own_vote_fails(self.peers.no_votes().is_some()));
        self.mind_tenure(cx);
        self.mind_liveness(cx);
        self.mind_peers(cx);
        self.mind_voters_of_before(cx);
        self.mind_watch(cx);
        self.mind_pause(cx);
        self.follow_file(cx);
        self.mind_silence(cx);
        self.mind_fence(cx);
        self.mind_turn(cx.now);
        self.tell_missed(cx);
        self.mind_nowhere(cx);
        self.originals.iter_mut().for_each(|originals| originals.on_timer(cx));
        self.calm_down(cx);
    }

    /// Whether no role change is in progress.
    const fn is_settled(&self) -> bool {
        !matches!(self.worker, Process::Ending { .. })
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
mod notice_tests;

#[cfg(test)]
mod pause_tests;
