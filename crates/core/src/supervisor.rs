//! The main daemon's side of one resource: its role, the life of its worker, the handshakes of primaries, and the decision to take over: with the
//! lease in `notice.rs`, among originals by the complaints (`Supervisor::on_complaint`).

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use crate::complaints::Complaints;
use crate::config::{Program, Resource};
use crate::daemon::action::Action;
use crate::daemon::ids::{ConnId, WorkerId};
use crate::event::{Event, RoleReason, StaysSecondary, WorkerFault};
use crate::failures::Failure;
use crate::lease::FOR_EVER;
use crate::originals::primaries::Originals;
use crate::time::{Duration, Instant, Told};
use crate::types::{Role, State};
use crate::worker::order::Order;
use crate::worker::report::{Farewell, LeaseReport, Report};
use crate::worker::to_daemon::ToDaemon;

pub(crate) mod context;
mod fencing;
mod latest;
mod missed;
mod next;
mod notice;
mod nowhere;
mod originals;
mod others;
mod parts;
mod pausing;
pub(crate) mod peers;
mod process;
mod resting;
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
pub(crate) use context::{Common, Context};
use latest::{Latest, Rests};
use missed::Missed;
use next::Next;
use notice::Notice;
use nowhere::Nowhere;
use pausing::Notes;
use peers::Peers;
use process::Ends;
use secrets::Secrets;
use switchover::Switchover;
use turn::Turn;
use yielding::Yielded;

/// A primary's worker is not replaced for a shorter silence than this: on a busy machine every process is late at times.
pub const MIN_REPLACE: Duration = Duration::from_millis(500);
/// A worker that died is followed by a new one after this pause, so that one that dies at once does not burn the machine.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// With the lease, the pause is this part of a heartbeat at most: what runs must be stopped before the lease of the worker that died is over.
pub const RESTARTS_PER_HEARTBEAT: u32 = 4;
/// A worker speaks at every heartbeat or second one, as long as it is awake. After so many without a word it is doubted,
pub const SILENT_HEARTBEATS: u32 = 3;
/// but not before this time: short heartbeats do not make machines faster.
pub const MIN_SILENCE: Duration = Duration::from_secs(2);
/// At the end of the daemon, workers that are started to stop what a killed worker has left: after so many, somebody must look.
pub const MAX_LAST_WORKERS: u32 = 3;

/// What a node makes of the silence of primaries, or among originals of the complaints: what it does, and what it says of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    /// Only a secondary takes over.
    NotSecondary,
    /// An operator has to tell it (`auto_takeover off`).
    Manual,
    /// Among originals: so many more complaints within the interval.
    Needs(u32),
    /// With the lease: so much more silence.
    Listens(Duration),
    /// There is enough of it, but something else keeps it.
    Stays(StaysSecondary),
    /// It takes over when it has its turn.
    WaitsForTurn,
    /// It takes over: with the lease, it stands for it.
    Stands,
}

/// How a worker process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerExit {
    /// It said farewell.
    Farewell(Farewell),
    /// It ended with this code, without a farewell.
    Code(i32),
    /// A signal ended it.
    Signal(i32),
    /// It could not be started.
    NotStarted(String),
}

/// One resource, as the main daemon sees it.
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
    report: Option<Report>,
    /// The role that the script has been told of, by the worker that was started last.
    told: Role,
    /// The role that it knew before.
    told_before: Role,
    ends: Ends,
    next: Next,
    /// Until when the lease runs of which the primary's worker has told, unless it was given back.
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
    /// A node has asked for the resource, over this connection, and the worker here is told to hand it over; until when nobody else may ask.
    wanted_by: Option<(ConnId, Instant)>,
    notes: Notes,
    /// Nodes that a primary has missed for long.
    missed: Missed,
    nowhere: Nowhere,
    /// What has run since before the pause, where the configuration has something else by now: nothing is stopped or started while it lasts.
    runs_before_pause: Option<Program>,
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
    /// A resource in the role init.
    pub(crate) fn new(cx: &mut Context<'_>, settings: Resource, me: &str, legacy: bool) -> Self {
        let now = cx.now;
        cx.out.push(Action::FindRecord(settings.name.clone()));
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
            latest: Latest::new(now, Program::default(), false),
            report: None,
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
            runs_before_pause: None,
        }
    }

    /// What starts, stops and looks at the resource now.
    pub(crate) fn program(&self) -> &Program {
        self.runs_before_pause.as_ref().unwrap_or(&self.settings.exec)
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

    /// What the worker reported last; nothing in the role init.
    pub fn report(&self) -> Option<&Report> {
        self.report.as_ref().filter(|_| self.role != Role::Init)
    }

    /// What the worker has said last of the lease and of the other nodes.
    pub(crate) fn lease_report(&self) -> Option<&LeaseReport> {
        self.report()?.lease.as_ref()
    }

    /// Whether this node is primary and runs the resource, as its worker said last.
    pub(crate) fn runs_here(&self) -> bool {
        self.role == Role::Primary && self.report.as_ref().is_some_and(|report| report.state == State::Run)
    }

    /// The worker that runs, if any.
    pub const fn worker(&self) -> Option<WorkerId> {
        match self.worker {
            Process::Running(id) | Process::Ending { id, .. } => Some(id),
            Process::None | Process::Pausing(_) => None,
        }
    }

    /// The worker that runs and has not been told to end.
    const fn running(&self) -> Option<WorkerId> {
        if let Process::Running(id) = self.worker { Some(id) } else { None }
    }

    /// What is under way with the worker, when it is not simply running; in words.
    pub(crate) fn worker_is(&self, now: Instant) -> Option<String> {
        match &self.worker {
            Process::None if self.role == Role::Init => None,
            Process::None => Some("no worker runs".to_string()),
            Process::Ending { .. } if self.leaving => Some(self.why_leaving().to_string()),
            Process::Ending { .. } => Some("what the role before has begun is being ended".to_string()),
            Process::Pausing(until) => {
                let why = self.ends.not_started.as_ref().map_or(String::new(), |why| alloc::format!(" ({why})"));
                Some(alloc::format!("the worker is started in {}{why}", Told(until.since(now))))
            }
            Process::Running(_) if self.role != Role::Init && self.report.is_none() => {
                Some("the worker has just been started and has not reported".to_string())
            }
            Process::Running(_) => {
                let silent_for = self.stuck_for(now)?;
                Some(alloc::format!("the worker has said nothing for {} s", silent_for.as_secs()))
            }
        }
    }

    /// Complaints that count: a watchdog's own, or those heard.
    pub fn complaints(&self, now: Instant) -> u32 {
        let complaints = if self.role == Role::Watchdog { &self.latest.watch.complaints } else { &self.complaints };
        complaints.within(now, self.settings.complaint_interval)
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

    /// The daemon stops, or the resource has left the configuration.
    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving
    }

    /// Calls of the script that have failed and still matter: of the worker that runs, and those for which the one before has given up.
    pub(crate) fn failures(&self, now: Instant) -> impl Iterator<Item = &Failure> {
        let latest = self.report().map_or(&[][..], |report| &report.failures);
        let matters = move |old: &&Failure| self.holds_off(now).is_some() && !latest.contains(old);
        self.ends.gave_up_over.iter().filter(matters).chain(latest)
    }

    /// What is wrong around parts that work, as they say themselves.
    pub(crate) fn troubles_of_parts(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.failures(now).flat_map(Failure::troubles).map(String::as_str)
    }

    /// The worker has said something that concerns this resource alone. Whether it may rest is for the keeper to say.
    pub(crate) fn hear_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, said: ToDaemon) {
        match said {
            ToDaemon::Report(report) => self.on_report(cx, id, *report),
            ToDaemon::Ask(ask) => self.on_asked(cx, id, &ask),
            ToDaemon::Release(release) => self.on_release_here(cx, &release),
            ToDaemon::Won(grant) => self.on_won(cx, id, grant),
            ToDaemon::PauseHeard(pause) => self.on_pause_heard(cx, pause),
            ToDaemon::PrimaryGone(link) => self.on_primary_gone(cx.now, Some(link)),
            ToDaemon::Complained => self.count_complaint(cx),
            ToDaemon::Alive => self.on_alive(cx),
            ToDaemon::HandOverRefused(_) | ToDaemon::MayRest(_) | ToDaemon::Woke => {}
        }
    }

    /// News from the worker: what `status` shall say.
    fn on_report(&mut self, cx: &mut Context<'_>, id: WorkerId, report: Report) {
        if self.worker() == Some(id) {
            // One that is told to end renews it until the resource is stopped.
            if let Some(lease) =
                report.lease.as_ref().filter(|_| self.role == Role::Primary || self.latest.acts_as_primary)
            {
                self.lease_until = lease.runs_until.or(self.lease_until.filter(|until| *until != FOR_EVER));
            }
            if report.state == State::Stopped && !self.latest.acts_as_primary {
                // A worker that dies gives nothing back. The next primary here would take that lease for its own, and give up because it is over.
                self.lease_until = None;
            }
            if let Some(lease) = &report.lease {
                self.peers.mind_voters(cx, &self.settings, lease);
                self.notice.on_report(lease);
                self.watch_answers(cx.now, lease);
                self.next.on_report(&self.settings, lease);
                self.peers.fence.note_report(cx.now, &self.settings, &lease.others);
            }
            let holds = report.lease.as_ref().is_some_and(|lease| lease.until.is_some_and(|until| cx.now < until));
            let is_settled = report.state == State::Stopped || (self.role == Role::Primary && holds);
            self.ends.must_stop = report.state == State::Failed || (self.ends.must_stop && !is_settled);
            self.report = Some(report);
            self.note_missed(cx.now);
            self.mind_silence(cx);
            self.mind_fence(cx);
            self.record_pause(cx);
            self.give_back_kept(cx);
            self.ends.not_started = None;
            self.on_word(cx);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let worker = match self.worker {
            Process::Pausing(until) => Some(until),
            Process::Ending { kill_at, .. } => kill_at,
            Process::None | Process::Running(_) => None,
        };
        let stuck = (self.expects_reports() && !self.latest.told_stuck)
            .then(|| self.latest.heard + self.worker_silence_limit());
        let primary = self.primary.and_then(|conn| self.peers.silent_at(&self.settings, conn));
        let peers = self.peers.next_deadline(&self.settings);
        let switchover = self.switchover.as_ref().map(Switchover::deadline);
        let handshake = self.originals.as_deref().and_then(Originals::deadline);
        let of_worker = [worker, stuck, self.replace_at()];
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
        if !self.latest.told_stuck
            && let Some(silent_for) = self.stuck_for(cx.now)
        {
            self.latest.told_stuck = true;
            self.event(cx, Event::WorkerStuck { silent_for });
        }
        self.replace_silent_worker(cx);
        self.mind_peers(cx);
        self.mind_watch(cx);
        self.mind_pause(cx);
        self.mind_silence(cx);
        self.mind_fence(cx);
        self.mind_turn(cx.now);
        self.tell_missed(cx);
        self.mind_nowhere(cx);
        self.originals.iter_mut().for_each(|originals| originals.on_timer(cx));
    }

    /// No change of role is under way.
    const fn is_settled(&self) -> bool {
        !matches!(self.worker, Process::Ending { .. })
    }

    fn event(&self, cx: &mut Context<'_>, event: Event) {
        cx.event(&self.settings, event);
    }

    /// Tells the worker something, unless it is being started or ended.
    fn order(&self, cx: &mut Context<'_>, order: Order) {
        cx.out.extend(self.running().map(|id| Action::Order { id, order }));
    }

    /// Whether the worker holds the lease, by votes or by the word of an operator.
    pub fn holds_lease(&self, now: Instant) -> bool {
        let lease = self.report.as_ref().and_then(|report| report.lease.as_ref());
        lease.is_some_and(|lease| lease.is_forced || lease.until.is_some_and(|until| now < until))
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
