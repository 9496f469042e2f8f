//! The state machine of the worker of one resource: the process `hastmon: web (primary)`. The worker runs the hooks
//! that its daemon requests, and stops the resource when its [`Permit`] expires (`worker/runner.rs`). It has no network
//! connection, no key and no policy of its own: without a daemon it follows the last [`Will`].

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

/// After a failed stop, the worker retries on its own once the daemon has been silent for this long. The delay then
/// doubles, because the worker's reports queue up in the meantime.
const FIRST_RETRY: Duration = Duration::from_secs(4);

/// How long a worker without a daemon keeps retrying a failed stop, unless a new daemon starts. The time is limited
/// because hastmon may have been uninstalled, together with the script.
const TRIES_ALONE: Duration = Duration::from_secs(3600);
/// How many events are saved in case a silent daemon dies: enough for the expiry of a lease and several `stop`
/// attempts.
const MAX_UNHEARD: usize = 64;

/// The state machine of the worker of one resource.
#[derive(Debug)]
pub struct Guardian {
    charge: Charge,
    runner: Runner,
    will: Will,
    daemon: Daemon,
    /// The worker exits as soon as nothing critical is in progress.
    leaves: bool,
    /// The fence script is running against this host. The worker must stay, because the script would die on its next
    /// write if nobody read its output.
    is_fencing: bool,
    /// When to retry stopping the resource. The next field is the current delay between retries.
    retry_at: Option<Instant>,
    retry_pause: Duration,
    /// The last report sent to the daemon, plus the worker events since then.
    account: Account,
    /// Events from stopping the resource that occurred after the daemon's last request.
    unheard: Vec<(Instant, Event)>,
    now: Instant,
    out: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Daemon {
    There,
    /// The daemon is gone. The worker waits for a new one until this time, or until the permit expires.
    Awaited(Instant),
    /// The worker no longer waits for a daemon. It retries a failed `stop` until this time.
    Gone(Instant),
}

impl Guardian {
    /// Creates a worker and handles its first request. For `prolonged`, see [`handle`](Self::handle). `was_killed`
    /// means that the previous worker left its lock behind.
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

    /// Handles one input and returns the actions to perform. `prolonged` is the latest
    /// [`Deadline`](crate::daemon::Action::Deadline), read after the input arrived.
    pub fn handle(&mut self, now: Instant, prolonged: Option<Instant>, input: Input) -> Vec<Action> {
        // Extend the permit before any deadline check: a quorum supports the extended lease, no matter how late the
        // worker learns of it.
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
            // The next daemon must not assume that the resource is still running.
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

    /// When [`handle`](Self::handle) must next be called with [`Input::Timer`], in addition to
    /// [`permit_ends`](Self::permit_ends).
    pub fn next_deadline(&self) -> Option<Instant> {
        let waits = if let Daemon::Awaited(until) = self.daemon { Some(until) } else { None };
        self.runner.next_deadline().into_iter().chain(waits).chain(self.retry_at).min()
    }

    /// When the permit expires. The worker needs a timer input then, unless the daemon has extended the deadline.
    pub fn permit_ends(&self) -> Option<Instant> {
        self.runner.permit_ends()
    }

    /// The information for a new daemon that finds this worker. `None` if the worker is not waiting to be adopted.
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

    /// Takes the events that the daemon may have missed before it died, so that they can be added to the history.
    pub fn take_unheard(&mut self) -> Vec<(Instant, Event)> {
        core::mem::take(&mut self.unheard)
    }

    /// The current permit.
    pub const fn permit(&self) -> Option<Permit> {
        self.runner.permit()
    }

    /// The epoch that hooks receive. While a new daemon requests a new epoch, this is still the previous one, under
    /// which a `start` may be queued.
    pub const fn epoch(&self) -> Option<u64> {
        self.runner.epoch
    }

    /// The current configuration of the resource.
    pub fn resource(&self) -> &Resource {
        &self.charge.resource
    }

    /// The timeout of a hook that starts now, to be passed to the script. It may be shorter than the configured one if
    /// the voters have promised less time.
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

    /// Whether the resource is known not to run on this node.
    pub fn has_stopped(&self) -> bool {
        self.will.state == State::Stopped
    }

    /// Whether the next daemon must be informed that the resource may be running here (`worker/leftover.rs`). `None`
    /// means no change.
    pub fn leaves_something(&self) -> Option<bool> {
        match (self.will.state, self.charge.role) {
            (State::Stopped, Role::Primary | Role::Secondary) => Some(false),
            (State::Starting | State::Run, Role::Primary) if self.charge.in_haste => Some(true),
            _ => None,
        }
    }

    /// The time by which the resource will have stopped here unless the lease is renewed. `None` if no lease sets such
    /// a time.
    pub fn guarded(&self) -> Option<Guarded> {
        let permit = self.permit().filter(|_| self.charge.in_haste)?;
        let renewed_before = hardware_watchdog::renewed_before(self.resource());
        Some(Guarded { until: permit.until + permit.budget.span, renewed_before })
    }

    fn obey(&mut self, now: Instant, brief: Brief) {
        self.account.number = brief.number;
        // The daemon may not know yet that the permit has expired and the resource has been stopped.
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

    /// Stops waiting for a new daemon if none has come in time, or if none will come.
    fn mind_wait(&mut self, now: Instant, is_dismissed: bool) {
        let Daemon::Awaited(until) = self.daemon else { return };
        if is_dismissed || now >= until || self.runner.expired(now).is_some() {
            self.end_alone(now);
        }
    }

    /// Retries a failed stop after the last regular attempt. Normally the daemon starts another worker for that, but a
    /// hung or dead daemon does not.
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

    /// Carries out the runner's pending steps. `output` is the output of the hook that has just ended.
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

    /// Logs an event that a connected daemon would log itself. While the daemon is connected, the event is at most
    /// saved, in case the daemon dies.
    fn tell_deed(&mut self, event: Event) {
        if self.daemon == Daemon::There { self.keep(&event) } else { self.event(event) }
    }

    fn keep(&mut self, event: &Event) {
        if self.daemon == Daemon::There && !self.runner.is_open() && self.unheard.len() < MAX_UNHEARD {
            self.unheard.push((self.now, event.clone()));
        }
    }

    /// Applies `on_stop_failure`, because the resource may still be running here when another node starts it. This
    /// needs no daemon.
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
