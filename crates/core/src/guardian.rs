//! The guardian of one resource, which administrators know as its worker: the process `hastmon: web (primary)`. It runs the hooks that its daemon tells it
//! to run, and ends the resource when its [`Permit`] does (`runner.rs`). It has no connection, no key and no opinion: without a daemon it does what the
//! last [`Will`] says.

pub(crate) mod charge;
mod io;
pub(crate) mod runner;
pub(crate) mod words;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

pub use charge::{Charge, Parting};
pub use io::{Action, Input};
use runner::{Runner, Step};
pub use words::{Account, Brief, Command, Deed, Heritage, Is, Permit, Waiting, Will};

use crate::config::{Resource, StopDefaults, StopFailure};
use crate::event::Event;
use crate::failures::said_by_parts;
use crate::guardian::words::RESTART_TIME;
use crate::hardware_watchdog::{self, Guarded};
use crate::hooks::{Exit, Finished, Hook, HookAction, REPORT_AFTER};
use crate::lease::{FOR_EVER, Unasked};
use crate::pair::is_fenced_pair;
use crate::started::Started;
use crate::time::{Duration, Instant};
use crate::timing;
use crate::types::{Role, State};

/// What could not be ended is tried anew when the daemon has said nothing for so long, and then after twice the time: its accounts wait meanwhile.
const FIRST_RETRY: Duration = Duration::from_secs(4);

/// Without a daemon that goes on for so long, unless the next one comes: hastmon may have been removed, and the script with it.
const TRIES_ALONE: Duration = Duration::from_secs(3600);
/// Events that are kept for the case that a silent daemon dies: the end of a lease, and several rounds of `stop`.
const MAX_UNHEARD: usize = 64;

/// The guardian of one resource.
#[derive(Debug)]
pub struct Guardian {
    charge: Charge,
    runner: Runner,
    will: Will,
    daemon: Daemon,
    /// It exits as soon as nothing vital is under way.
    leaves: bool,
    /// The fence script runs for this host. It would die of its next word if nobody read that.
    is_fencing: bool,
    /// When it tries anew to end the resource, and after which pause.
    retry_at: Option<Instant>,
    retry_pause: Duration,
    /// What the daemon was told last, with the deeds since.
    account: Account,
    /// What has happened at the end of the resource since the daemon spoke last.
    unheard: Vec<(Instant, Event)>,
    now: Instant,
    out: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Daemon {
    There,
    /// The next one is waited for until then, or until the permit ends.
    Awaited(Instant),
    /// Until then a `stop` that fails is tried on.
    Gone(Instant),
}

impl Guardian {
    /// A guardian that begins. `prolonged`: see [`handle`](Self::handle). `was_killed`: the one before it has left its lock behind.
    pub fn new(
        now: Instant,
        mut charge: Charge,
        prolonged: Option<Instant>,
        was_killed: bool,
    ) -> (Box<Self>, Vec<Action>) {
        let first = core::mem::take(&mut charge.first);
        let mut guardian = Box::new(Self {
            runner: Runner::new(&charge.resource),
            charge,
            will: Will::default(),
            daemon: Daemon::There,
            leaves: false,
            is_fencing: false,
            retry_at: None,
            retry_pause: FIRST_RETRY,
            account: Account {
                deeds: was_killed.then_some(Deed::FollowsKilled).into_iter().collect(),
                ..Account::default()
            },
            unheard: Vec::new(),
            now,
            out: Vec::new(),
        });
        let actions = guardian.handle(now, prolonged, Input::Brief(first));
        (guardian, actions)
    }

    /// Something happened: what shall be done? `prolonged`: the last [`Deadline`](crate::daemon::Action::Deadline), read after the input has come.
    pub fn handle(&mut self, now: Instant, prolonged: Option<Instant>, input: Input) -> Vec<Action> {
        // Before anybody looks at the clock: a majority carries the lease, whenever this is heard.
        let permit = if let Input::Brief(brief) = &input { brief.permit } else { self.runner.permit() };
        let prolong = |permit: Permit| Permit { until: permit.until.max(prolonged.unwrap_or_default()), ..permit };
        self.runner.set_permit(permit.map(prolong));
        let is_asked = matches!(input, Input::Brief(_));
        self.now = now;
        if is_asked {
            self.unheard = Vec::new();
            (self.daemon, self.leaves) = (Daemon::There, self.leaves && self.daemon == Daemon::There);
        }
        self.mind_wait(now, input == Input::Dismissed);
        match input {
            Input::Dismissed if self.daemon != Daemon::There => self.daemon = Daemon::Gone(now),
            Input::Timer | Input::Dismissed => {}
            Input::Brief(brief) => self.obey(now, brief),
            Input::DaemonGone => self.on_daemon_gone(now),
            Input::HookExited { id, exit, output } => {
                self.runner.on_exit(now, id, exit);
                self.take_steps(output);
            }
            Input::FenceExited(exit, output) => self.fenced_itself(exit, output),
            Input::Watched(enough_for) => self.account.deeds.push(Deed::Watched(enough_for)),
            // The next daemon must not believe that it runs.
            Input::Noticed if self.daemon != Daemon::There && self.will.state == State::Run => {
                self.will.state = State::Unknown
            }
            Input::Noticed => self.account.deeds.push(Deed::Noticed),
        }
        self.runner.on_timer(now);
        self.take_steps(Vec::new());
        self.try_on(now, is_asked);
        self.finish_turn(is_asked)
    }

    /// When [`handle`](Self::handle) wants to be called with [`Input::Timer`], beside [`permit_ends`](Self::permit_ends).
    pub fn next_deadline(&self) -> Option<Instant> {
        let waits = if let Daemon::Awaited(until) = self.daemon { Some(until) } else { None };
        self.runner.next_deadline().into_iter().chain(waits).chain(self.retry_at).min()
    }

    /// When it wants to be called unless the daemon has moved that on.
    pub fn permit_ends(&self) -> Option<Instant> {
        self.runner.permit_ends()
    }

    /// What a daemon is told that finds this guardian. `None`: it is ending.
    pub fn waiting(&self) -> Option<Waiting> {
        let heritage = self.will.waits.clone().filter(|_| matches!(self.daemon, Daemon::Awaited(_)))?;
        Some(Waiting {
            resource: self.resource().name.clone(),
            permit: self.permit()?,
            heritage,
            runs: Started::by(self.resource()),
            state: self.will.state,
            is: self.runner.is(),
        })
    }

    /// The daemon is gone: what it may not have heard, for the history.
    pub fn take_unheard(&mut self) -> Vec<(Instant, Event)> {
        core::mem::take(&mut self.unheard)
    }

    /// The permit in force.
    pub const fn permit(&self) -> Option<Permit> {
        self.runner.permit()
    }

    /// The epoch under which its hooks run. While the next daemon asks for a new one that is the one before, under which a `start` may still wait in line.
    pub const fn epoch(&self) -> Option<u64> {
        self.runner.epoch
    }

    /// The settings in force.
    pub fn resource(&self) -> &Resource {
        &self.charge.resource
    }

    /// After how long a call that begins now is ended, for the script. The voters may have promised less than the file says by now.
    pub fn limit_of(&self, hook: Hook) -> Duration {
        self.runner.hooks().limits().of_hook(hook)
    }

    /// The defaults that apply to a `stop` or `kill` that begins now.
    pub const fn stop_defaults(&self) -> StopDefaults {
        self.runner.hooks().limits().defaults
    }

    /// Whether a `stop` that begins now is urgent: another node may start the resource soon, or an earlier `stop` failed.
    pub const fn is_in_haste(&self) -> bool {
        self.runner.is_in_haste()
    }

    /// Whether it is known that the resource does not run here.
    pub fn has_stopped(&self) -> bool {
        self.will.state == State::Stopped
    }

    /// Whether the next daemon has to hear of what may run here (`leftover.rs`); `None`: as before.
    pub fn leaves_something(&self) -> Option<bool> {
        match (self.will.state, self.charge.role) {
            (State::Stopped, Role::Primary | Role::Secondary) => Some(false),
            (State::Starting | State::Run, Role::Primary) if self.charge.in_haste => Some(true),
            _ => None,
        }
    }

    /// Until when what runs here will have ended, unless the lease is renewed; `None` when no lease says so.
    pub fn guarded(&self) -> Option<Guarded> {
        let permit = self.permit().filter(|_| self.charge.in_haste)?;
        let renewed_before = hardware_watchdog::renewed_before(self.resource());
        Some(Guarded { until: permit.until + permit.budget.span, renewed_before })
    }

    fn obey(&mut self, now: Instant, brief: Brief) {
        self.account.number = brief.number;
        // The daemon may not have heard yet that the permit has ended, and the resource with it.
        let has_ended = self.charge.role == Role::Primary && !self.runner.is_open() && self.has_stopped();
        if let Some(will) = brief.will.filter(|_| !has_ended) {
            self.will = *will;
        }
        if self.has_stopped() && !self.runner.is_ending() {
            self.runner.note_stopped();
        }
        for command in brief.commands {
            match command {
                Command::Close(_) if has_ended => self.account.deeds.push(Deed::Closed),
                Command::Run(hook, reason) => self.runner.run(now, hook, reason),
                Command::Stop(reason) => self.runner.stop(now, reason),
                Command::Close(reason) => self.runner.close(now, reason),
                Command::Hurry => self.runner.hurry(),
                Command::Watch(runs) => self.out.push(Action::Watch { runs }),
                Command::Reconfigure(resource) => {
                    self.runner.reconfigure(&resource);
                    self.charge.resource = resource;
                }
                Command::Leave => self.leaves = true,
            }
        }
    }

    fn on_daemon_gone(&mut self, now: Instant) {
        let runs_on = self.permit().filter(|permit| now < permit.until && self.runner.is_open());
        let Some((permit, heritage)) = runs_on.zip(self.will.waits.as_ref()) else { return self.end_alone(now) };
        let until = if heritage.is_forced { now + self.resource().lease.max(RESTART_TIME) } else { FOR_EVER };
        self.daemon = Daemon::Awaited(until);
        let unrenewed_for = timing::terms(self.resource()).lease.saturating_sub(permit.until.since(now));
        let is_fenced = is_fenced_pair(self.resource()) && !matches!(heritage.unasked, Some(Unasked::Off(_)));
        let fenced_in = is_fenced.then(|| timing::takeover(self.resource()).saturating_sub(unrenewed_for));
        self.event(match self.will.kept {
            Some((kept, of)) => Event::LeftRunning { kept, of },
            None => Event::AwaitsDaemon { span: until.min(permit.until).since(now), fenced_in },
        });
    }

    /// Nobody has come in time, or nobody will.
    fn mind_wait(&mut self, now: Instant, is_dismissed: bool) {
        let Daemon::Awaited(until) = self.daemon else { return };
        if is_dismissed || now >= until || self.runner.expired(now).is_some() {
            self.end_alone(now);
        }
    }

    /// After the last try the daemon has another guardian go on. One that hangs or is gone does not.
    fn try_on(&mut self, now: Instant, is_asked: bool) {
        let has_given_up = self.will.state == State::Failed && !self.runner.is_open() && !self.runner.is_ending();
        let at = self.retry_at.filter(|_| !is_asked).unwrap_or(now + self.retry_pause);
        let is_its_task =
            if let Daemon::Gone(until) = self.daemon { now < until } else { !self.leaves || self.is_fencing };
        self.retry_at = (has_given_up && is_its_task).then_some(at);
        if self.retry_at.take_if(|at| now >= *at).is_some() {
            self.retry_pause =
                if self.daemon == Daemon::There { self.retry_pause.saturating_mul(2) } else { FIRST_RETRY * 2 };
            self.runner.close(now, "stop has failed, and the main daemon says nothing".into());
            self.take_steps(Vec::new());
        }
    }

    fn end_alone(&mut self, now: Instant) {
        let has_lease = self.charge.role == Role::Primary && self.charge.in_haste;
        (self.daemon, self.leaves) = (Daemon::Gone(if has_lease { now + TRIES_ALONE } else { now }), true);
        self.event(Event::DaemonGone);
        if self.will.stops && (self.runner.is_open() || !self.has_stopped()) {
            self.runner.close(now, "the main daemon is gone".into());
        } else if let Some((kept, of)) = self.will.kept {
            self.event(Event::LeftRunning { kept, of });
        }
    }

    /// Does what the runner wants done. `output`: of the hook that has just ended.
    fn take_steps(&mut self, mut output: Vec<String>) {
        for step in self.runner.take_steps() {
            match step {
                Step::Hook(HookAction::Run(call)) => self.out.push(Action::RunHook(call)),
                Step::Hook(HookAction::Terminate(id)) => self.out.push(Action::TerminateHook(id)),
                Step::Hook(HookAction::Kill(id)) => self.out.push(Action::KillHook(id)),
                Step::Hook(HookAction::Slow(hook)) => self.event(Event::HookSlow { hook, running_for: REPORT_AFTER }),
                Step::Hook(HookAction::Dropped(hook)) => self.event(Event::HookDropped(hook)),
                Step::Hook(HookAction::Finished(finished)) => self.on_finished(finished, core::mem::take(&mut output)),
                Step::Stopping => self.on_state(State::Stopping, Deed::Stopping),
                Step::Closed => self.on_state(State::Stopped, Deed::Closed),
                Step::Failed { is_news } => {
                    self.on_state(State::Failed, Deed::Failed);
                    if is_news {
                        self.on_stop_failure();
                    }
                }
            }
        }
    }

    fn on_finished(&mut self, finished: Finished, output: Vec<String>) {
        if self.daemon == Daemon::There {
            self.account.deeds.push(Deed::Finished(finished.clone(), output.clone()));
        }
        let (Finished { hook, outcome, took }, parts) = (finished, said_by_parts(&self.resource().exec, &output));
        self.tell_deed(Event::HookEnded { hook, outcome, took, output, parts });
    }

    fn on_state(&mut self, new: State, deed: Deed) {
        let old = core::mem::replace(&mut self.will.state, new);
        self.account.deeds.push(deed);
        if let (State::Run, Daemon::There, Some(end)) = (old, self.daemon, self.runner.expired(self.now)) {
            self.tell_deed(Event::LeaseLost { epoch: self.epoch(), late: self.now.since(end) });
        }
        if old != new {
            self.tell_deed(Event::StateChanged { old, new });
        }
    }

    /// The daemon tells the administrator, where there is one.
    fn tell_deed(&mut self, event: Event) {
        if self.daemon == Daemon::There { self.keep(&event) } else { self.event(event) }
    }

    fn keep(&mut self, event: &Event) {
        if self.daemon == Daemon::There && !self.runner.is_open() && self.unheard.len() < MAX_UNHEARD {
            self.unheard.push((self.now, event.clone()));
        }
    }

    /// The resource may run here when another node starts it. What the administrator wants done about that needs no daemon.
    fn on_stop_failure(&mut self) {
        if !self.charge.is_again {
            self.event(Event::MayStillRun);
        }
        let node = self.charge.node.clone();
        match self.resource().on_stop_failure {
            StopFailure::Log => {}
            StopFailure::Fence => {
                self.is_fencing = true;
                self.out.extend([Action::Event(Event::Fencing { node, is_again: false }), Action::FenceMyself]);
            }
            StopFailure::Reboot => self.out.extend([Action::Event(Event::Rebooting), Action::Reboot]),
        }
    }

    fn fenced_itself(&mut self, exit: Exit, output: Vec<String>) {
        self.is_fencing = false;
        let node = self.charge.node.clone();
        self.event(match exit {
            Exit::Code(0) => Event::Fenced { node },
            _ => Event::FenceFailed { node, exit, output, is_again: false },
        });
    }

    fn event(&mut self, event: Event) {
        self.keep(&event);
        self.out.push(Action::Event(event));
    }

    fn finish_turn(&mut self, is_asked: bool) -> Vec<Action> {
        let (is, deeds) = (self.runner.is(), core::mem::take(&mut self.account.deeds));
        if self.leaves && !is.is_vital && !self.is_fencing && self.retry_at.is_none() {
            self.out.extend(self.runner.hooks().running().map(Action::KillHook));
            self.out.push(Action::Exit);
        }
        if self.daemon == Daemon::There && (is_asked || !deeds.is_empty() || is != self.account.is) {
            self.account.is = is;
            self.out.insert(0, Action::Tell(Account { deeds, ..self.account.clone() }));
        }
        core::mem::take(&mut self.out)
    }
}

#[cfg(test)]
mod tests;
