//! The role machine: all state of a resource that is recreated when its role or its worker changes. It is a field of
//! the [`Supervisor`](crate::supervisor::Supervisor), which reads it (`role/query.rs`) and changes it
//! (`role/commands.rs`, `role/shutdown.rs`) between [`Tenure::attend`] and [`Tenure::finish_turn`].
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
use crate::event::{Event, GiveUp};
use crate::failures::Failures;
use crate::guardian::words::Brief;
use crate::guardian::words::{Account, Command, Deed, Permit};
use crate::hooks::Hook;
use crate::lateness::Lateness;
use crate::originals::polls::Polls;
use crate::originals::served::turn_away;
use crate::pause::Flag;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

pub(crate) mod action;
pub(crate) mod assignment;
pub(crate) mod base;
mod calls;
mod ending;
mod handover;

mod duties;
pub(crate) mod farewell;
mod known;
mod members;

mod primary;

mod routine;
mod secondary;
pub(crate) mod session;
mod spacing;
pub(crate) mod unreached;
pub(crate) mod ward;
mod watch;
mod will;

pub use crate::originals::{OriginalAction, OriginalInput};
pub use action::Action;
pub use assignment::{Assignment, LeasePart};
pub(crate) use base::Base;
use base::{EndMode, Ending};
use handover::Handover;

pub use farewell::Farewell;
pub use members::Members;
use primary::Primary;
use secondary::Secondary;
pub use session::{RemoteReport, SessionEvent, SessionId};
use spacing::Spacing;
use ward::Ward;
use watch::Watch;

/// The state machine of one resource, for as long as its role and its worker stay the same.
#[derive(Debug)]
pub struct Tenure {
    pub(crate) base: Base,
    /// The time of the current or last step.
    now: Instant,
    /// A step has begun and has not been finished yet.
    is_attended: bool,
    /// The machine has completed a step with a worker or with a lease. Before that, its state carries no information.
    pub(crate) has_begun: bool,
    duty: Duty,
    /// The peers and the lease. `None` in legacy mode.
    members: Option<Box<Members>>,
    /// When the last event worth logging occurred.
    calm_since: Instant,
    /// The legacy node whose failure made this node primary.
    replaces: Option<Address>,
    handover: Option<Handover>,
    /// A requested switchover that has not begun yet: the time of the request, and the target node (`None` for the best
    /// one).
    early_handover: Option<(Instant, Option<String>)>,
    /// Until this time, this secondary tries to request a handover from the primary, as soon as it is ready to run the
    /// resource.
    fetches_until: Option<Instant>,
    /// Until this time, the shutdown waits for connections that are still being established.
    greets_until: Option<Instant>,
}

#[derive(Debug)]
enum Duty {
    /// Only notifies the script of the change to `init`.
    Init,
    Primary(Primary),
    Secondary(Secondary),
    /// A witness in lease mode. The supervisor decides when it complains.
    Watchdog {
        hears_primary: bool,
    },
    /// A witness in legacy mode, which polls the other nodes.
    Polls(Polls),
}

impl Duty {
    /// Whether a primary is sending heartbeats to this node.
    const fn hears_primary(&self) -> bool {
        match self {
            Self::Secondary(secondary) => secondary.hears_primary(),
            Self::Watchdog { hears_primary } => *hears_primary,
            Self::Primary(_) | Self::Polls(_) | Self::Init => false,
        }
    }
}

impl Tenure {
    /// Creates the machine for a role.
    pub fn new(now: Instant, assignment: Assignment) -> Box<Self> {
        let mut tenure = Self::of(now, assignment);
        if matches!(tenure.duty, Duty::Init) {
            tenure.end(Farewell::AsOrdered, "", EndMode::Orderly);
        }
        // The lease that the machine inherits may already have expired.
        tenure.look_at_the_clock(now);
        tenure
    }

    /// The first request for a new worker, which is sent with its start parameters.
    pub fn first_brief(&mut self) -> Brief {
        self.base.ward.flush(self.now, self.base.heartbeat(), self.will()).1.unwrap_or_default()
    }

    fn of(now: Instant, assignment: Assignment) -> Box<Self> {
        let (is, state) = assignment.adopted.clone().unzip();
        let mut ward = Ward::new(now, is);
        if assignment.only_stops() {
            // Stop urgently, because nobody renews the lease of the leftover resource.
            ward.tell(Command::Hurry);
        }
        let Assignment { node, resource, role, changed_from, replaces, lease, is_one_of_many, .. } = assignment;
        let starts = ward.calls().any(|hook| hook == Hook::Start);
        let runs = state.filter(|state| *state == State::Run && !ward.calls().any(Hook::ends));
        let mut base = Base {
            resource,
            state: if starts { State::Starting } else { runs.unwrap_or(State::Unknown) },
            attempts: u32::from(starts),
            ward,
            finished: VecDeque::new(),
            last_status: None,

            status_took: Duration::ZERO,
            spacing: Spacing::new(is_one_of_many),
            failures: Failures::default(),
            not_ready: None,
            host: HostFacts::default(),
            has_passed_test: false,
            watch: Watch::default(),
            awaits_watch: false,
            ending: None,
            successor: None,
            node,
            flag: lease.as_ref().map(|part| Flag::new(now, part.pause.clone())).unwrap_or_default(),
            leaves_running: false,
            has_last_word: false,
            secures_until: None,
            // A witness stops nothing, so it would wait forever for the stop.
            must_stop: role != Role::Watchdog && lease.as_ref().is_some_and(|part| part.must_stop),
            hands_over: false,
            next_link: 1,
            complaints: Complaints::default(),
            lateness: Lateness::default(),
            out: Vec::new(),
        };
        if let Some(old) = changed_from {
            base.call(Hook::Role { old, new: role }, "the role has changed");
        }
        let lease = lease.filter(|_| role != Role::Init);
        let duty = match role {
            Role::Init => Duty::Init,
            Role::Primary => Duty::Primary(Primary::new(now, &base, replaces.as_ref(), lease.as_ref())),
            Role::Secondary => Duty::Secondary(Secondary::new(now)),
            Role::Watchdog if lease.is_some() => Duty::Watchdog { hears_primary: false },
            Role::Watchdog => Duty::Polls(Polls::new(now, &base.resource)),
        };
        let members = lease.map(|part| {
            let mut members = Box::new(Members::new(now, &base, role, &part));
            if part.force {
                members.force();
            }
            members
        });
        Box::new(Self {
            base,
            now,
            is_attended: true,
            has_begun: false,
            duty,
            members,
            calm_since: if is_one_of_many && runs.is_some() { Instant::default() } else { now },
            replaces,
            handover: None,
            early_handover: None,
            fetches_until: None,
            greets_until: None,
        })
    }

    /// Begins a step, unless one is in progress. Deadlines are checked before any input is handled. Returns `None` if
    /// the machine has ended.
    pub fn attend(&mut self, now: Instant) -> Option<&mut Self> {
        if self.farewell().is_some() {
            return None;
        }
        if !self.is_attended || self.now != now {
            self.note_lateness(now);
            (self.now, self.is_attended) = (now, true);
            self.look_at_the_clock(now);
        }
        Some(self)
    }

    /// Handles an event of a session with another node.
    pub fn on_session(&mut self, session: SessionId, event: SessionEvent) {
        if let Some(members) = &mut self.members {
            members.on_link(self.now, &mut self.base, session, event);
        }
    }

    /// Handles an input from a legacy node (hastmon 0.3).
    pub fn on_original(&mut self, said: OriginalInput) {
        let (now, base) = (self.now, &mut self.base);
        match (said, &mut self.duty) {
            (OriginalInput::Link(link, event), Duty::Primary(primary)) => primary.on_link(now, base, link, event),
            (OriginalInput::Polled { link, answer }, Duty::Polls(polls)) => polls.on_answer(now, base, link, answer),
            (said, Duty::Secondary(secondary)) => secondary.hear_original(now, base, said),
            (said, _) => turn_away(base, &said),
        }
    }

    /// Handles a report that only acknowledges a request. Returns false, and does nothing, for any other report.
    pub(crate) fn takes_receipt(&mut self, now: Instant, account: &Account) -> bool {
        let is_receipt = account.deeds.is_empty()
            && !account.is.is_closed
            && self.base.ward.has_begun()
            && self.base.ending.is_none();
        if is_receipt {
            self.base.hear(now, account.clone());
        }
        is_receipt
    }

    /// Handles a report from the worker.
    pub fn on_account(&mut self, account: Account) {
        let now = self.now;
        if self.is_dormant() {
            self.begin(now);
        }
        let mut deeds = self.base.hear(now, account);
        deeds.retain(|deed| *deed != Deed::FollowsKilled || (self.members.is_some() && self.role() != Role::Watchdog));
        if self.role() == Role::Primary && self.base.ending.is_none() && !self.base.ward.is_open() {
            // The worker has closed because a renewal reached it too late.
            self.lose_lease(now, now);
        }
        deeds.into_iter().for_each(|deed| self.base.on_deed(now, deed));
    }

    /// Whether the machine still waits for its worker. Until the worker has started, it neither connects to peers nor
    /// requests votes. A machine that holds a lease does not wait, because it must renew the lease.
    fn is_dormant(&self) -> bool {
        !self.base.ward.has_begun() && self.members.as_deref().and_then(Members::epoch).is_none()
    }

    /// Ends the wait for the worker. The silence of other nodes counts from now on.
    fn begin(&mut self, now: Instant) {
        match (&mut self.members, &mut self.duty) {
            (Some(members), _) => members.begin(now),
            (None, Duty::Primary(primary)) => *primary = Primary::new(now, &self.base, self.replaces.as_ref(), None),
            (None, Duty::Polls(polls)) => *polls = Polls::new(now, &self.base.resource),
            (None, _) => {}
        }
    }

    /// When the machine needs its next step.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.is_attended {
            return Some(self.now);
        }
        let ward = self.base.ward.next_deadline(self.base.heartbeat()).filter(|_| self.farewell().is_none());
        self.due().into_iter().chain(ward).min()
    }

    fn due(&self) -> Option<Instant> {
        if self.is_dormant() || self.farewell().is_some() {
            return None;
        }
        let duty = match (&self.base.ending, &self.duty) {
            (Some(ending), duty) => {
                let touch = match duty {
                    Duty::Primary(primary) if self.base.ward.is_ending() => Some(primary.next_touch(&self.base)),
                    _ => None,
                };
                let goodbye = ending.goodbye_until.filter(|_| !self.base.ward.is_vital());
                [touch, goodbye, self.base.secures_until, self.greets_until].into_iter().flatten().min()
            }
            (None, Duty::Watchdog { .. } | Duty::Init) => None,
            (None, Duty::Primary(primary)) => Some(primary.next_deadline(&self.base)),
            (None, Duty::Secondary(secondary)) => Some(secondary.next_deadline(&self.base)),
            (None, Duty::Polls(polls)) => Some(polls.next_heartbeat()),
        };
        let members = self.members.as_deref().filter(|_| self.keeps_in_touch());
        let members = members.map(|members| members.next_deadline(&self.base, self.duty.hears_primary()));
        let lease = self.base.ward.permit_ends().filter(|_| self.role() == Role::Primary && self.base.ending.is_none());
        [duty, members, lease, self.hands_over_until()].into_iter().flatten().min()
    }

    /// Whether heartbeats continue. The lease is renewed until the resource has stopped, so that no other node starts
    /// it in the meantime.
    fn keeps_in_touch(&self) -> bool {
        self.base.secures_until.is_some() || self.base.ending.is_none() || self.base.ward.is_ending()
    }

    /// Why the machine has ended. `None` until the worker has been ordered to exit.
    pub fn farewell(&self) -> Option<&Farewell> {
        self.base.ending.as_ref().filter(|ending| ending.is_over).map(|ending| &ending.farewell)
    }

    pub(crate) const fn role(&self) -> Role {
        match self.duty {
            Duty::Init => Role::Init,
            Duty::Primary(_) => Role::Primary,
            Duty::Secondary(_) => Role::Secondary,
            Duty::Watchdog { .. } | Duty::Polls(_) => Role::Watchdog,
        }
    }

    /// Does everything that depends on the time or on a finished hook.
    fn tick(&mut self, now: Instant) {
        self.tick_members(now);
        self.mind_lease(now);
        while let Some(finished) = self.base.finished.pop_front() {
            self.base.note_pace(now, &finished);
            if self.base.ending.is_none() && !self.base.ward.is_ending() {
                match &mut self.duty {
                    Duty::Primary(primary) => primary.on_finished(now, &mut self.base, &finished),
                    Duty::Secondary(secondary) => secondary.on_finished(&mut self.base, &finished),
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
                    why.into_iter().for_each(|why| self.give_up(why));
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
        // A `stop` may have begun only just now, if the votes could not be pinned.
        if let (true, Duty::Primary(primary)) = (self.base.ward.is_ending(), &mut self.duty) {
            primary.stay_in_touch(now, &mut self.base);
        }
        self.mind_lease(now);
    }

    /// Runs the timers of the quorum, and passes its events to the role.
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
                (members::News::Outranked { remote, theirs }, Duty::Primary(primary)) => {
                    let ours = self.base.resource.priority;
                    primary.outranked_by(GiveUp::Outranked { remote, theirs, ours });
                }
                (members::News::Forced { remote }, Duty::Primary(primary)) => {
                    if self.base.state == State::Run && !is_ending {
                        self.base.event(Event::RanTwice { remote: remote.clone() });
                        self.base.ward.tell(Command::Hurry);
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

    /// Measures how late this process is. The first input after a deadline shows that, whether or not it is the timer.
    fn note_lateness(&mut self, now: Instant) {
        let late = self.base.lateness.note(now, self.due());
        self.base.spacing.note_late(now, late, self.base.heartbeat());
        // Only a primary logs this here. A witness logs it where it restarts its count of silence.
        if late > self.base.heartbeat() / 2 && matches!(self.duty, Duty::Primary(_)) {
            self.base.event(Event::WokeLate { by: late });
        }
    }

    /// Acts on expired deadlines before any input is handled, so that input queued while this process was frozen cannot
    /// hide how long the freeze was.
    fn look_at_the_clock(&mut self, now: Instant) {
        self.mind_lease(now);
        let is_idle = self.base.ending.is_some() || self.is_dormant();
        match &mut self.duty {
            _ if is_idle => {}
            Duty::Primary(primary) => {
                let why = primary.look_at_the_clock(now, &self.base);
                why.into_iter().for_each(|why| self.give_up(why));
            }
            Duty::Polls(polls) => polls.on_timer(now, &mut self.base),
            Duty::Secondary(_) | Duty::Watchdog { .. } | Duty::Init => {}
        }
    }

    /// Passes the lease to the worker as a permit: this is where votes become the right to run the resource. A primary
    /// whose lease has expired gives up its role.
    fn mind_lease(&mut self, now: Instant) {
        let Some(members) = &mut self.members else { return self.mind_contact() };
        if matches!(self.duty, Duty::Secondary(_)) && self.base.state == State::Stopped {
            members.let_go();
        }
        self.base.ward.set_permit(members.permit());
        let ended = self.base.ward.permit_ends().filter(|end| now >= *end);
        if let (Some(end), Duty::Primary(_), None) = (ended, &self.duty, &self.base.ending) {
            self.lose_lease(now, end);
        }
    }

    fn lose_lease(&mut self, now: Instant, end: Instant) {
        let (epoch, late) = (self.members.as_deref().and_then(Members::epoch), now.since(end));
        self.base.event(Event::LeaseLost { epoch, late });
        self.give_up(GiveUp::LeaseLost { late });
    }

    /// Legacy mode: a primary that has lost contact with all nodes gives up. The permit set here makes the worker do so
    /// a moment later if the daemon hangs.
    fn mind_contact(&mut self) {
        let Duty::Primary(primary) = &mut self.duty else { return };
        let base = &mut self.base;
        let originals = primary.originals().filter(|_| base.ward.has_begun() && base.ending.is_none());
        let until =
            originals.and_then(|originals| originals.alone_at(&base.resource)).map(|at| at + base.heartbeat() / 4);
        base.ward.set_permit(until.map(|until| Permit {
            epoch: None,
            until,
            budget: crate::timing::terms(&base.resource).budget,
        }));
    }

    /// Finishes the step, and returns all actions that follow from its inputs and from the time.
    pub fn finish_turn(&mut self) -> Vec<Action> {
        let now = self.now;
        self.is_attended = false;
        if !self.is_dormant() {
            self.has_begun = true;
            self.tick(now);
        }
        // A `WokeLate` event does not count: an overloaded host needs the steady path all the more.
        let is_news =
            |action: &Action| matches!(action, Action::Event(event) if !matches!(event, Event::WokeLate { .. }));
        if !self.base.spacing.is_one_of_many() && self.base.out.iter().any(is_news) {
            self.calm_since = now;
        }
        if self.base.ending.is_some() {
            self.base.ward.chores_at = None;
        }
        // The worker's actions come first: a vote request may free votes earlier than the worker's current permit
        // assumes.
        let (deadline, brief) = self.base.ward.flush(now, self.base.heartbeat(), self.will());
        self.base.out.splice(..0, deadline.map(Action::Deadline).into_iter().chain(brief.map(Action::Brief)));
        core::mem::take(&mut self.base.out)
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod kill_tests;

#[cfg(test)]
mod pause_tests;
