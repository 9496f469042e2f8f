//! The machine of one resource: all that is decided about it on this node. In the folder each file decides one thing: the role (`role.rs`, `turn.rs`), a
//! takeover (`notice.rs`, `takeover.rs`), complaints (`watchdog.rs`), the life of the guardian (`process.rs`, `liveness.rs`, `ends.rs`), the vote of this node
//! (`peers.rs`). What lasts only as long as one role, the lease among it, is its [`Tenure`](crate::tenure::Tenure) (`office.rs`). No hook is run here.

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

/// The machine of one resource.
#[derive(Debug)]
pub struct Supervisor {
    settings: Resource,
    /// Originals are among the nodes: there is no lease. That is decided where the resource is made.
    originals: Option<Box<Originals>>,
    leaving: bool,
    /// It leaves because the daemon is being stopped.
    comes_back: bool,

    role: Role,
    previous: Role,
    /// Since when it has this role, and why; `None`: since the start.
    since: Option<(Instant, RoleReason)>,
    /// Its turn to be started.
    turn: Turn,
    /// Why the parts of the resource cannot work here, as was looked last.
    faulty: Option<String>,
    hold_off_until: Option<Instant>,

    worker: Process,
    latest: Latest,
    /// The role that the script has been told of, by the guardian that was started last.
    told: Role,
    /// The role that it knew before.
    told_before: Role,
    ends: Ends,
    next: Next,
    /// Until when the lease runs of which the primary's guardian has told, unless it was given back.
    lease_until: Option<Instant>,
    /// The nodes that have connected by protocol 1, and the vote of this node.
    peers: Peers,
    secrets: Secrets,
    /// The connection of the primary that this node hears, with the lease.
    primary: Option<ConnId>,
    /// What it has noticed of the end of a primary.
    notice: Notice,
    /// A watchdog has said that the lease was given back, and the primary is still connected: what it says itself may be on its way.
    told_of_release: Option<Instant>,
    yielded: Yielded,
    complaints: Complaints,

    switchover: Option<Switchover>,
    /// It was handed over from here, and nobody has been heard to run it since: the way back is a part of that, whatever `auto_takeover` says.
    gave_away: bool,
    /// A node has asked for the resource, over this connection, and the guardian here is told to hand it over; until when nobody else may ask.
    wanted_by: Option<(ConnId, Instant)>,
    notes: Notes,
    /// Nodes that a primary has missed for long.
    missed: Missed,
    nowhere: Nowhere,
    /// What runs where the configuration has something else by now: nothing is exchanged during a pause, nor when it could not be stopped.
    runs_as_before: Option<Started>,
    /// The file has made a witness of this node, or a node of a witness, and that has had to wait.
    is_to_follow_file: bool,
}

#[derive(Debug)]
enum Process {
    None,
    Running(WorkerId),
    /// It was told to end; KILL follows at `kill_at`.
    Ending {
        id: WorkerId,
        kill_at: Option<Instant>,
    },
    Pausing(Instant),
}

impl Supervisor {
    /// A resource in the role init. It gives no vote before [`vote_after`](Self::vote_after).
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

    /// What starts, stops and looks at the resource now.
    pub(crate) fn program(&self) -> &Program {
        self.runs_as_before.as_ref().map_or(&self.settings.exec, |runs| &runs.exec)
    }

    /// The same, to be remembered.
    fn started(&self) -> Started {
        self.runs_as_before.clone().unwrap_or_else(|| Started::by(&self.settings))
    }

    /// The configuration in force.
    pub const fn settings(&self) -> &Resource {
        &self.settings
    }

    /// The role.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Since when it has this role, and why.
    pub(crate) const fn role_since(&self) -> Option<&(Instant, RoleReason)> {
        self.since.as_ref()
    }

    /// The guardian that runs, if any.
    pub const fn worker(&self) -> Option<WorkerId> {
        match self.worker {
            Process::Running(id) | Process::Ending { id, .. } => Some(id),
            Process::None | Process::Pausing(_) => None,
        }
    }

    /// The guardian that runs and has not been told to end.
    const fn running(&self) -> Option<WorkerId> {
        if let Process::Running(id) = self.worker { Some(id) } else { None }
    }

    /// Complaints that count: a watchdog's own, or those heard.
    pub fn complaints(&self, now: Instant) -> u32 {
        let own = self.latest.tenure().filter(|_| self.role == Role::Watchdog).map(|tenure| &tenure.base.complaints);
        own.unwrap_or(&self.complaints).within(now, self.settings.complaint_interval)
    }

    /// That it leaves, for a node that calls, or for an operator.
    const fn why_leaving(&self) -> &'static str {
        if self.comes_back {
            "hastmon is being stopped there, or restarted"
        } else {
            "the resource is being removed there"
        }
    }

    /// Nothing of it runs any more, and nothing shall.
    pub(crate) const fn is_gone(&self) -> bool {
        self.leaving && matches!(self.worker, Process::None)
    }

    /// Nobody looks after it any more, and it may still run.
    pub(crate) const fn is_left_to_itself(&self) -> bool {
        self.ends.stays
    }

    /// No guardian of this role would find what runs.
    const fn role_runs_nothing(&self) -> bool {
        matches!(self.role, Role::Init | Role::Watchdog)
    }

    /// Nothing is to run here, by the role or by the file, and `stop` is tried again and again.
    pub(crate) const fn is_left_running(&self) -> bool {
        (self.role_runs_nothing() || self.leaving) && self.ends.left_running.is_some() && self.ends.must_stop
    }

    /// The daemon stops, or the resource has left the configuration.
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

    /// No change of role is under way.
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
