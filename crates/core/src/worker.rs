//! One worker: the role of one resource on this node, with the queue of its hooks.
//!
//! [`Input`]s with the time go in, [`Action`]s come out: these two are the vocabulary between the worker's decisions and its process.
//! What the roles decide stands in `primary.rs` and `secondary.rs`, the lease and the other nodes in `members.rs`. A watchdog does as it is told
//! (`obedience.rs`), and no worker chooses its role: that is the main daemon's.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Resource;
use crate::event::{Event, GiveUp};
use crate::failures::Failures;
use crate::guardian::Guardian;
use crate::hardware_watchdog::{self, Guarded};
use crate::hooks::Hook;
use crate::lateness::Lateness;
use crate::originals::polls::Polls;
use crate::originals::served::turn_away;
use crate::pause::Flag;
use crate::rate_limit::RateLimit;
use crate::rest::Duties;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

pub(crate) mod action;
pub(crate) mod assignment;
pub(crate) mod base;
mod calls;
mod ending;
mod handover;
pub(crate) mod ids;
pub(crate) mod input;
mod members;
mod obedience;
pub(crate) mod order;
mod primary;
pub(crate) mod report;
mod resting;
mod secondary;
mod spacing;
pub(crate) mod to_daemon;
pub(crate) mod unreached;
mod waiting;
mod watch;

pub use crate::originals::{OriginalAction, OriginalInput};
pub use action::Action;
pub use assignment::{Assignment, LeasePart};
pub(crate) use base::Base;
use base::{EndMode, Ending};
use handover::Handover;
pub use ids::LinkId;
pub use input::{Input, LinkEvent};
use members::Members;
pub use order::Order;
use primary::Primary;
pub use report::{Farewell, LeaseReport, MAX_STATUSES, RemoteReport, Report};
use secondary::Secondary;
use spacing::Spacing;
pub use to_daemon::ToDaemon;
use waiting::Waits;
use watch::Watch;

/// Why a primary has not even asked `status`.
const ROLE_LASTS: &str = "the script has not ended for the event `role`, which may take until hook_timeout";

/// The role machine and what the roles share.
#[derive(Debug)]
pub struct Worker {
    base: Base,
    duty: Duty,
    /// The other nodes and the lease; `None` among originals.
    members: Option<Box<Members>>,
    rest: Rest,
    /// Connections that were lost while it rests, when, and why.
    unheard: Vec<(Instant, LinkId, String)>,
    handover: Option<Handover>,
    /// One that was asked for before this worker began.
    early_handover: Option<assignment::HandOver>,
    /// This secondary is to ask the primary for the resource, as soon as it is ready for it.
    fetches_until: Option<Instant>,
    /// The end waits until then for calls that are under way.
    greets_until: Option<Instant>,
    /// The main daemon is gone, and this primary waits for the next one.
    waits: Option<Waits>,
}

/// Whether a worker rests.
#[derive(Debug)]
enum Rest {
    No {
        /// Since when nothing was worth a word.
        calm_since: Instant,
        /// What was offered last, and when.
        offered: Option<(Instant, Duties)>,
    },
    /// The main daemon does what is to be done.
    Since(Instant),
}

#[derive(Debug)]
enum Duty {
    /// Only tells the script of the change to init.
    Init,
    Primary(Primary),
    Secondary(Secondary),
    /// With the lease: the main daemon tells it when to complain.
    Watchdog {
        hears_primary: bool,
    },
    /// A watchdog among originals.
    Polls(Polls),
}

impl Duty {
    /// A primary beats to this node.
    const fn hears_primary(&self) -> bool {
        match self {
            Self::Secondary(secondary) => secondary.hears_primary(),
            Self::Watchdog { hears_primary } => *hears_primary,
            Self::Primary(_) | Self::Polls(_) | Self::Init => false,
        }
    }
}

impl Worker {
    /// A worker that takes up its role.
    pub fn new(now: Instant, assignment: Assignment) -> (Box<Self>, Vec<Action>) {
        let mut worker = Self::of(now, assignment);
        if matches!(worker.duty, Duty::Init) {
            worker.end(now, Farewell::AsOrdered, "", EndMode::Orderly);
        }
        if worker.members.is_some() {
            // The lease that it was to keep may be over by now.
            worker.look_at_the_clock(now);
        }
        worker.tick(now);
        let actions = worker.finish_turn(now);
        (worker, actions)
    }

    /// In a frame of its own, and boxed: it is large, and a process keeps each page of stack that it has used once.
    #[inline(never)]
    fn of(now: Instant, assignment: Assignment) -> Box<Self> {
        let mut guardian = Guardian::new(&assignment.resource);
        if assignment.only_stops() {
            // Nobody renews the lease of that.
            guardian.hurry();
        }
        let Assignment { node, resource, role, changed_from, replaces, lease, is_again, is_one_of_many, .. } =
            assignment;
        let mut base = Base {
            resource,
            state: State::Unknown,
            attempts: 0,
            guardian,
            finished: VecDeque::new(),
            last_status: None,
            statuses: Vec::new(),
            status_took: Duration::ZERO,
            spacing: Spacing::new(is_one_of_many),
            output: Vec::new(),
            failures: Failures::default(),
            not_ready: None,
            watch: Watch::default(),
            ending: None,
            successor: None,
            comes_again: false,
            node,
            flag: lease.as_ref().map(|part| Flag::new(now, part.pause.clone())).unwrap_or_default(),
            leaves_running: false,
            has_last_word: lease.as_ref().is_some_and(|part| part.has_last_word),
            secures_until: None,
            // A watchdog stops nothing: it would wait for ever to have done so.
            must_stop: role != Role::Watchdog && lease.as_ref().is_some_and(|part| part.must_stop),
            hands_over: false,
            is_again,
            next_link: 1,
            reported: None,
            report_due: now,
            floods: RateLimit::default(),
            lateness: Lateness::default(),
            out: Vec::new(),
        };
        if let Some(old) = changed_from {
            base.call(now, Hook::Role { old, new: role }, "the role has changed");
        }
        let lease = lease.filter(|_| role != Role::Init);
        let duty = match role {
            Role::Init => Duty::Init,
            Role::Primary => Duty::Primary(Primary::new(now, &base, replaces.as_ref(), lease.as_ref())),
            Role::Secondary => Duty::Secondary(Secondary::new(now)),
            Role::Watchdog if lease.is_some() => Duty::Watchdog { hears_primary: false },
            Role::Watchdog => Duty::Polls(Polls::new(now, &base.resource)),
        };
        let early_handover = lease.as_ref().and_then(|part| part.hand_over.clone());
        let members = lease.map(|part| {
            let mut members = Box::new(Members::new(now, &base, role, &part));
            if part.force {
                members.force();
            }
            members
        });
        let rest = Rest::No { calm_since: now, offered: None };
        Box::new(Self {
            base,
            duty,
            members,
            rest,
            unheard: Vec::new(),
            handover: None,
            early_handover,
            fetches_until: None,
            greets_until: None,
            waits: None,
        })
    }

    /// Something happened: what shall be done?
    pub fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        // Before anybody looks at the clock: a majority carries the lease, whenever this is heard.
        if let (
            Input::Carried(lease)
            | Input::Order(Order::Rest { lease: Some(lease) } | Order::Wake { lease: Some(lease), .. }),
            Some(members),
        ) = (&input, &mut self.members)
        {
            members.carried_on(now, *lease);
            self.base.guardian.set_permit(members.permit());
        }
        if let Some(actions) = self.rest_on(now, &input) {
            return actions;
        }
        self.note_lateness(now);
        self.wake(now, matches!(input, Input::Order(_) | Input::DaemonGone));
        self.look_at_the_clock(now);
        match input {
            Input::Timer | Input::Carried(_) => {}
            Input::Order(order) => self.obey(now, order),
            Input::DaemonGone => self.on_daemon_gone(now),
            Input::CannotWait => self.end_without_daemon(now),
            Input::Successor(next) => self.on_successor(now, next),
            Input::HookExited { id, exit, output } => self.base.hook_exited(now, id, exit, output),
            Input::FenceExited(exit, output) => self.base.fenced_itself(exit, output),
            Input::Watched(enough_for) => self.base.watch.begin(now, enough_for),
            Input::Noticed => self.base.look_again(now),
            Input::Link(link, event) => match (&mut self.members, &mut self.duty) {
                (Some(members), _) => members.on_link(now, &mut self.base, link, event),
                (None, Duty::Primary(primary)) => primary.on_link(now, &mut self.base, link, event),
                (None, _) => {}
            },
            Input::Original(said) => match (said, &mut self.duty) {
                (OriginalInput::Polled { link, answer }, Duty::Polls(polls)) => {
                    polls.on_answer(now, &mut self.base, link, answer);
                }
                (said, Duty::Secondary(secondary)) => secondary.hear_original(now, &mut self.base, said),
                (said, _) => turn_away(&mut self.base, &said),
            },
        }
        self.await_daemon(now);
        self.tick(now);
        self.mind_pauses_alone(now);
        self.finish_turn(now)
    }

    /// When [`handle`](Self::handle) wants to be called with [`Input::Timer`] at the latest.
    pub fn next_deadline(&self) -> Option<Instant> {
        if let Rest::Since(since) = self.rest {
            return self.rest_ends(since);
        }
        let duty = match (&self.base.ending, &self.duty) {
            (Some(ending), duty) => {
                let touch = match duty {
                    Duty::Primary(primary) if self.base.guardian.is_ending() => Some(primary.next_touch(&self.base)),
                    _ => None,
                };
                let goodbye = ending.goodbye_until.filter(|_| !self.base.guardian.is_vital());
                [touch, goodbye, self.base.secures_until, self.greets_until].into_iter().flatten().min()
            }
            (None, Duty::Watchdog { .. } | Duty::Init) => None,
            (None, Duty::Primary(primary)) => Some(primary.next_deadline(&self.base)),
            (None, Duty::Secondary(secondary)) => Some(secondary.next_deadline(&self.base)),
            (None, Duty::Polls(polls)) => Some(polls.next_heartbeat()),
        };
        let members = self.members.as_deref().filter(|_| self.keeps_in_touch());
        let members = members.map(|members| members.next_deadline(&self.base, self.duty.hears_primary()));
        let others = [self.base.floods.next_deadline(), self.waits_until(), self.hands_over_until()];
        [duty, members, self.base.guardian.next_deadline()].into_iter().chain(others).flatten().min()
    }

    /// Until everything is stopped the lease is renewed: nobody else shall start meanwhile.
    fn keeps_in_touch(&self) -> bool {
        self.base.secures_until.is_some() || self.base.ending.is_none() || self.base.guardian.is_ending()
    }

    /// The epoch of the lease that is held, for the script.
    pub fn epoch(&self) -> Option<u64> {
        self.members.as_deref().and_then(Members::epoch)
    }

    /// After how long a call that begins now is ended, for the script. The voters may have promised less than the file says by now.
    pub fn limit_of(&self, hook: Hook) -> Duration {
        self.base.guardian.hooks().limits().of_hook(hook)
    }

    /// Whether it is known that the resource does not run here.
    pub fn has_stopped(&self) -> bool {
        self.base.state == State::Stopped
    }

    /// Whether the next daemon has to hear of what may run here (`leftover.rs`); `None`: as before.
    pub fn leaves_something(&self) -> Option<bool> {
        match (self.base.state, &self.duty) {
            (State::Stopped, Duty::Primary(_) | Duty::Secondary(_)) => Some(false),
            (State::Starting | State::Run, Duty::Primary(_)) if self.members.is_some() => Some(true),
            _ => None,
        }
    }

    /// Until when what runs here will have ended, unless the lease is renewed; `None` when no lease says so.
    pub fn guarded(&self) -> Option<Guarded> {
        let permit = self.base.guardian.permit()?;
        let renewed_before = hardware_watchdog::renewed_before(&self.base.resource);
        Some(Guarded { until: permit.until + permit.budget.span, renewed_before })
    }

    /// The settings in force.
    pub fn resource(&self) -> &Resource {
        &self.base.resource
    }

    /// Everything that depends on the time or on a hook that is over.
    fn tick(&mut self, now: Instant) {
        self.tick_members(now);
        self.mind_lease(now);
        self.base.guard(|guardian| guardian.on_timer(now));
        while let Some(finished) = self.base.finished.pop_front() {
            self.base.note_pace(now, &finished);
            if self.base.ending.is_none() && !self.base.guardian.is_ending() {
                match &mut self.duty {
                    Duty::Primary(primary) => primary.on_finished(now, &mut self.base, &finished),
                    Duty::Secondary(secondary) => secondary.on_finished(now, &mut self.base, &finished),
                    Duty::Watchdog { .. } | Duty::Polls(_) | Duty::Init => {}
                }
            }
        }
        self.mind_hand_over(now);
        self.mind_fetch(now);
        self.base.hands_over = self.handover.is_some() || self.early_handover.is_some();
        if self.base.ending.is_none() {
            match &mut self.duty {
                Duty::Primary(primary) => {
                    let why = primary.on_timer(now, &mut self.base, self.members.as_deref());
                    why.into_iter().for_each(|why| self.give_up(now, why));
                }
                Duty::Secondary(secondary) => secondary.on_timer(now, &mut self.base),
                Duty::Polls(polls) => polls.on_timer(now, &mut self.base),
                Duty::Watchdog { .. } | Duty::Init => {}
            }
        }
        if self.keeps_in_touch()
            && let Some(members) = &mut self.members
        {
            members.tell_state(now, &mut self.base);
        }
        self.continue_ending(now);
        // A `stop` may have begun only now, when the votes could not be kept.
        if let (true, Duty::Primary(primary)) = (self.base.guardian.is_ending(), &mut self.duty) {
            primary.stay_in_touch(now, &mut self.base);
        }
        self.mind_lease(now);
    }

    /// The other nodes and the lease: what the role must know of it.
    fn tick_members(&mut self, now: Instant) {
        if !self.keeps_in_touch() {
            return;
        }
        let hears_primary = self.duty.hears_primary();
        let Some(members) = &mut self.members else { return };
        members.on_timer(now, &mut self.base, hears_primary);
        let is_ending = self.base.ending.is_some();
        for news in members.take_news() {
            match (news, &mut self.duty) {
                (members::News::Won(grant), Duty::Secondary(_)) if !is_ending => self.base.tell(ToDaemon::Won(grant)),
                (members::News::Outranked { remote, theirs }, Duty::Primary(primary)) => {
                    let ours = self.base.resource.priority;
                    primary.outranked_by(GiveUp::Outranked { remote, theirs, ours });
                }
                (members::News::Forced { remote }, Duty::Primary(primary)) => {
                    if self.base.state == State::Run && !is_ending {
                        self.base.event(Event::RanTwice { remote: remote.clone() });
                        self.base.guardian.hurry();
                    }
                    primary.outranked_by(GiveUp::Forced { remote });
                }
                (members::News::PrimaryRuns, Duty::Watchdog { .. }) => self.base.set_state(State::Run),
                (members::News::Gone { holder, epoch }, Duty::Primary(_)) => {
                    self.base.event(Event::LeaseTaken { by: holder, epoch });
                }
                _ => {}
            }
        }
    }

    /// Whatever comes first after a deadline shows how late this process is, be it the timer or not.
    fn note_lateness(&mut self, now: Instant) {
        let late = self.base.lateness.note(now, self.next_deadline());
        self.base.spacing.note_late(now, late, self.base.heartbeat());
        // A watchdog says so where it begins its count anew.
        if late > self.base.heartbeat() / 2 && matches!(self.duty, Duty::Primary(_)) {
            self.base.event(Event::WokeLate { by: late });
        }
    }

    /// News that have waited while this process was frozen must not hide how long that was.
    fn look_at_the_clock(&mut self, now: Instant) {
        self.mind_lease(now);
        match &mut self.duty {
            _ if self.base.ending.is_some() => {}
            Duty::Primary(primary) => {
                let why = primary.look_at_the_clock(now, &self.base);
                why.into_iter().for_each(|why| self.give_up(now, why));
            }
            Duty::Polls(polls) => polls.on_timer(now, &mut self.base),
            Duty::Secondary(_) | Duty::Watchdog { .. } | Duty::Init => {}
        }
    }

    /// Hands the lease to the guardian: here votes become the right to run. A primary whose lease is over gives up its role.
    fn mind_lease(&mut self, now: Instant) {
        let Some(members) = &mut self.members else { return };
        if matches!(self.duty, Duty::Secondary(_)) && self.base.state == State::Stopped {
            members.let_go();
        }
        self.base.guardian.set_permit(members.permit());
        if let (Some(end), Duty::Primary(_), None) = (self.base.guardian.expired(now), &self.duty, &self.base.ending) {
            let (epoch, late) = (self.epoch(), now.since(end));
            self.base.event(Event::LeaseLost { epoch, late });
            self.give_up(now, GiveUp::LeaseLost { late });
        }
        self.base.guard(|guardian| guardian.look_at_the_clock(now));
    }

    fn finish_turn(&mut self, now: Instant) -> Vec<Action> {
        self.offer_rest(now);
        #[expect(clippy::result_large_err, reason = "it is moved on at once")]
        let split = |action| match action {
            Action::Event(event) => Ok((None, event)),
            other => Err(other),
        };
        let out = core::mem::take(&mut self.base.out);
        let mut actions = self.base.floods.hold_back(now, out, split, |_, event| Action::Event(event));
        let heartbeat = self.base.heartbeat();
        let is_kept = self.members.as_deref().is_some_and(Members::is_kept);
        if !is_kept && actions.iter().any(|action| matches!(action, Action::Tell(ToDaemon::Ask(_)))) {
            // That is a word as well, and the answers change the report: but not that of a lease without end.
            self.base.report_due = now + heartbeat / 2;
        }
        let report = self.report(now);
        if self.base.reported.as_ref() != Some(&report) || now >= self.base.report_due {
            // A primary at each heartbeat, unless something was told shortly before it: the daemon replaces its worker when it is silent for one
            // and a half of them, at the shortest lease. The others, of whom the daemon wonders after three or more, at every second.
            let span = if matches!(self.duty, Duty::Primary(_)) { heartbeat / 4 } else { heartbeat * 3 / 2 };
            self.base.report_due = now + span;
            self.base.reported = Some(report.clone());
            let report = Report { statuses: core::mem::take(&mut self.base.statuses), ..report };
            // Before everything else: whoever acts on what follows may ask for the report.
            actions.insert(0, Action::Tell(ToDaemon::Report(Box::new(report))));
        }
        actions
    }

    fn report(&self, now: Instant) -> Report {
        let remotes = match (&self.members, &self.duty) {
            (Some(members), _) => members.remotes(now, &self.base),
            (None, Duty::Primary(primary)) => primary.remotes(),
            (None, Duty::Secondary(secondary)) => secondary.remotes(&self.base.resource),
            (None, Duty::Polls(polls)) => polls.reports(),
            (None, Duty::Watchdog { .. } | Duty::Init) => Vec::new(),
        };
        let ended = if let Duty::Primary(primary) = &self.duty { primary.ended_often(now).unwrap_or(0) } else { 0 };
        let mut lease = self.members.as_deref().map(|members| members.report(now, &self.base));
        if let (Some(lease), Duty::Primary(primary)) = (&mut lease, &self.duty)
            && self.base.ending.is_none()
            && lease.waits.is_none()
        {
            // It has the lease, and something else keeps it from starting.
            let is_slow =
                self.members.as_deref().is_some_and(|members| now.since(members.began()) >= self.base.heartbeat());
            let is_told = is_slow && matches!(self.base.guardian.hooks().running_hook(), Some(Hook::Role { .. }));
            lease.waits = primary.waits_for().or(is_told.then_some(ROLE_LASTS)).map(ToString::to_string);
        }
        let lateness = self.base.lateness.worst(now, self.base.heartbeat());
        let (state, attempts, statuses) = (self.base.state, self.base.attempts, Vec::new());
        let failures = self.base.failures.told(ended > 0);
        Report { state, attempts, ended, remotes, lease, lateness, statuses, failures }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod kill_tests;

#[cfg(test)]
mod pause_tests;

#[cfg(test)]
mod rest_tests;
