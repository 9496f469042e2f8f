//! The state machine of the worker of one resource: the process `hastmon: web (primary)`. The worker runs the hooks
//! that its daemon requests, and stops the resource when its [`Permit`] expires (`worker/runner.rs`). It has no network
//! connection, no key and no policy of its own: without a daemon it follows the last [`OrphanPolicy`].

pub(crate) mod exit;
mod io;
pub mod leftover;
pub(crate) mod protocol;
pub(crate) mod runner;
pub(crate) mod setup;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

pub use io::{Action, CutOff, Input};
pub use protocol::{
    LeaseSnapshot, OrphanPolicy, PartRestart, Permit, WaitingWorker, WorkerActivity, WorkerCommand, WorkerEvent,
    WorkerReport, WorkerRequest,
};
use runner::{Runner, RunnerStep};
pub use setup::{OrderlyExit, WorkerSetup};

use crate::config::part_output::{PartOutput, texts};
use crate::config::{AddressChange, Program, Resource, StopDefaults, StopFailure};
use crate::event::Event;
use crate::fence::hardware_watchdog::{self, StopDeadline};
use crate::hooks::started_by::StartedBy;
use crate::hooks::{Exit, FinishedHook, Hook, HookAction};
use crate::lease::timing;
use crate::lease::two_node::{ORPHANED_ADDRESS_TIME, is_fenced_pair};
use crate::lease::{AssumedVote, FOREVER};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::worker::protocol::MIN_RESTART_TIME;

/// After a failed stop, the worker retries on its own once the daemon has been silent for this long, and for at least
/// two heartbeats. The delay then doubles, because the worker's reports queue up in the meantime.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(4);

/// How long a worker without a daemon keeps retrying a failed stop, unless a new daemon starts. The time is limited
/// because hastmon may have been uninstalled, together with the script.
const ORPHAN_RETRY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How many events are saved in case a silent daemon dies: enough for the expiry of a lease and several `stop`
/// attempts.
const MAX_UNCONFIRMED_EVENTS: usize = 64;

/// The state machine of the worker of one resource.
#[derive(Debug)]
pub struct Worker {
    setup: WorkerSetup,
    runner: Runner,
    policy: OrphanPolicy,
    /// Set if the last requested `start` only changes addresses.
    address_change: Option<Box<AddressChange>>,
    /// The parts that the latest `start` restarts instead of starting all.
    part_restart: Option<PartRestart>,
    daemon: DaemonStatus,
    /// The worker exits as soon as nothing critical is in progress.
    should_exit: bool,
    /// The fence script is running against this host. The worker must stay, because the script would die on its next
    /// write if nobody read its output.
    is_fencing: bool,
    /// When to retry stopping the resource. The next field is the current delay between retries.
    retry_at: Option<Instant>,
    retry_delay: Duration,
    /// The last report sent to the daemon, plus the worker events since then.
    report: WorkerReport,
    /// Events from stopping the resource that occurred after the daemon's last request.
    unconfirmed_events: Vec<(Instant, Event)>,
    now: Instant,
    out: Vec<Action>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DaemonStatus {
    Connected,
    /// The daemon is gone. The worker waits for a new one until this time, or until the permit expires.
    Awaited(Instant),
    /// The worker no longer waits for a daemon. It retries a failed `stop` until this time.
    Gone(Instant),
}

impl Worker {
    /// Creates a worker and handles its first request. For `extended_until`, see [`handle`](Self::handle). `was_killed`
    /// means that the previous worker left its lock behind.
    pub fn new(
        now: Instant,
        mut setup: WorkerSetup,
        extended_until: Option<Instant>,
        was_killed: bool,
    ) -> (Box<Self>, Vec<Action>) {
        let first = core::mem::take(&mut setup.first_request);
        let mut worker = Box::new(Self {
            runner: Runner::new(&setup.resource),
            setup,
            policy: OrphanPolicy::default(),
            address_change: None,
            part_restart: None,
            daemon: DaemonStatus::Connected,
            should_exit: false,
            is_fencing: false,
            retry_at: None,
            retry_delay: FIRST_RETRY_DELAY,
            report: WorkerReport {
                events: was_killed.then_some(WorkerEvent::PredecessorKilled).into_iter().collect(),
                ..WorkerReport::default()
            },
            unconfirmed_events: Vec::new(),
            now,
            out: Vec::new(),
        });
        let actions = worker.handle(now, extended_until, Input::Request(first));
        (worker, actions)
    }

    /// Handles one input and returns the actions to perform. `extended_until` is the latest
    /// [`Deadline`](crate::node::Action::Deadline), read after the input arrived.
    pub fn handle(&mut self, now: Instant, extended_until: Option<Instant>, input: Input) -> Vec<Action> {
        // Extend the permit before any deadline check: a quorum supports the extended lease, no matter how late the
        // worker learns of it.
        let permit = if let Input::Request(request) = &input { request.permit } else { self.runner.permit() };
        let extend = |permit: Permit| Permit { until: permit.until.max(extended_until.unwrap_or_default()), ..permit };
        self.runner.set_permit(permit.map(extend));
        let is_request = matches!(input, Input::Request(_));
        self.now = now;
        if is_request {
            self.unconfirmed_events = Vec::new();
            (self.daemon, self.should_exit) =
                (DaemonStatus::Connected, self.should_exit && self.daemon == DaemonStatus::Connected);
        }
        self.check_daemon_wait(now, input == Input::Dismissed);
        match input {
            Input::Dismissed if self.daemon != DaemonStatus::Connected => self.daemon = DaemonStatus::Gone(now),
            Input::Timer | Input::Dismissed => {}
            Input::Request(request) => self.on_request(now, request),
            Input::DaemonGone => self.on_daemon_gone(now),
            Input::HookExited { id, exit, output } => {
                self.runner.on_exit(now, id, exit);
                self.apply_steps(output);
            }
            Input::FenceExited(exit, output) => self.on_self_fence_exit(exit, output),
            Input::Monitoring(enough_for) => self.report.events.push(WorkerEvent::Monitoring(enough_for)),
            // The next daemon must not assume that the resource is still running.
            Input::ChangeDetected if self.daemon != DaemonStatus::Connected && self.policy.state == State::Run => {
                self.policy.state = State::Unknown
            }
            Input::ChangeDetected => self.report.events.push(WorkerEvent::ChangeDetected),
        }
        self.runner.on_timer(now);
        self.apply_steps(Vec::new());
        self.retry_failed_stop(now, is_request);
        self.finish_step(is_request)
    }

    /// When [`handle`](Self::handle) must next be called with [`Input::Timer`], in addition to
    /// [`permit_expiry`](Self::permit_expiry).
    pub fn next_deadline(&self) -> Option<Instant> {
        let waits = if let DaemonStatus::Awaited(until) = self.daemon { Some(until) } else { None };
        self.runner.next_deadline().into_iter().chain(waits).chain(self.retry_at).min()
    }

    /// When the permit expires. The worker needs a timer input then, unless the daemon has extended the deadline.
    pub fn permit_expiry(&self) -> Option<Instant> {
        self.runner.permit_expiry()
    }

    /// The information for a new daemon that finds this worker. `None` if the worker is not waiting to be adopted.
    pub fn adoption_info(&self) -> Option<WaitingWorker> {
        let snapshot = self.policy.await_daemon.clone().filter(|_| matches!(self.daemon, DaemonStatus::Awaited(_)))?;
        Some(WaitingWorker {
            resource: self.resource().name.clone(),
            permit: self.permit()?,
            snapshot,
            started_by: StartedBy::of(self.resource()),
            state: self.policy.state,
            status: self.runner.status(),
            changes_parts: true,
        })
    }

    /// Takes the events that the daemon may have missed before it died, so that they can be added to the history.
    pub fn take_unconfirmed_events(&mut self) -> Vec<(Instant, Event)> {
        core::mem::take(&mut self.unconfirmed_events)
    }

    /// The change that a run of `hook` makes instead of starting all parts, if any.
    pub fn address_change(&self, hook: Hook) -> Option<&AddressChange> {
        self.address_change.as_deref().filter(|_| hook == Hook::Start)
    }

    /// The restart that a run of `hook` makes instead of starting all parts, if any.
    pub fn part_restart(&self, hook: Hook) -> Option<&PartRestart> {
        self.part_restart.as_ref().filter(|_| hook == Hook::Start)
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

    /// Whether the resource runs under a lease, as it does unless the daemon has `--legacy-peers`.
    pub const fn uses_lease(&self) -> bool {
        self.setup.uses_lease
    }

    /// The current configuration of the resource.
    pub fn resource(&self) -> &Resource {
        &self.setup.resource
    }

    /// The timeout of a hook that starts now, to be passed to the script. It may be shorter than the configured one if
    /// the voters have promised less time, and longer for a retry.
    pub fn hook_timeout(&self, hook: Hook) -> Duration {
        self.runner.hooks().limit(hook)
    }

    /// The defaults that apply to a `stop` or `kill` that begins now.
    pub const fn stop_defaults(&self) -> StopDefaults {
        self.runner.hooks().timeouts().defaults
    }

    /// Whether a `stop` that begins now is urgent: another node may start the resource soon, or an earlier `stop`
    /// failed.
    pub const fn is_in_haste(&self) -> bool {
        self.runner.is_in_haste()
    }

    /// Whether the resource is known not to run on this node.
    pub fn has_stopped(&self) -> bool {
        self.policy.state == State::Stopped
    }

    /// Whether the next daemon must be informed that the resource may be running here (`worker/leftover.rs`). `None`
    /// means no change.
    pub fn may_leave_running(&self) -> Option<bool> {
        match (self.policy.state, self.setup.role) {
            (State::Stopped, Role::Primary | Role::Secondary) => Some(false),
            (State::Starting | State::Run, Role::Primary) if self.setup.uses_lease => Some(true),
            _ => None,
        }
    }

    /// The time by which the resource will have stopped here unless the lease is renewed. `None` if no lease sets such
    /// a time.
    pub fn stop_deadline(&self) -> Option<StopDeadline> {
        let permit = self.permit().filter(|_| self.setup.uses_lease)?;
        let renewal_margin = hardware_watchdog::renewal_margin(self.resource());
        Some(StopDeadline { until: permit.until + permit.budget.span, renewal_margin })
    }

    fn on_request(&mut self, now: Instant, request: WorkerRequest) {
        self.report.number = request.number;
        // The daemon may not know yet that the permit has expired and the resource has been stopped.
        let is_stopped_for_good = self.setup.role == Role::Primary && !self.runner.is_open() && self.has_stopped();
        if let Some(policy) = request.policy.filter(|_| !is_stopped_for_good) {
            self.policy = *policy;
        }
        if self.has_stopped() && !self.runner.is_stopping() {
            self.runner.mark_stopped();
        }
        for command in request.commands {
            match command {
                WorkerCommand::Close(_) if is_stopped_for_good => self.report.events.push(WorkerEvent::Closed),
                WorkerCommand::Run(hook, reason) => {
                    self.address_change.take_if(|_| hook == Hook::Start);
                    self.part_restart.take_if(|_| hook == Hook::Start);
                    self.runner.run(now, hook, reason);
                }
                WorkerCommand::ChangeAddresses(change) => {
                    (self.address_change, self.part_restart) = (Some(change), None);
                    self.runner.run(now, Hook::Start, "some parts are added or removed".into());
                }
                WorkerCommand::RestartParts(restart) => {
                    (self.address_change, self.part_restart) = (None, Some(restart));
                    self.runner.run(now, Hook::Start, "an operator restarts a part".into());
                }
                WorkerCommand::Stop(reason) => self.runner.stop(now, reason),
                WorkerCommand::Close(reason) => self.runner.close(now, reason),
                WorkerCommand::SetUrgent => self.runner.set_urgent(),
                WorkerCommand::Monitor(runs) => self.out.push(Action::Monitor { runs }),
                WorkerCommand::Reconfigure(resource) => {
                    self.runner.reconfigure(&resource);
                    self.setup.resource = resource;
                }
                WorkerCommand::Exit => self.should_exit = true,
            }
        }
    }

    fn on_daemon_gone(&mut self, now: Instant) {
        let valid_permit = self.permit().filter(|permit| now < permit.until && self.runner.is_open());
        let Some((permit, snapshot)) = valid_permit.zip(self.policy.await_daemon.as_ref()) else {
            return self.exit_without_daemon(now);
        };
        // A pause or a planned restart has extended the permit, and makes the standby wait.
        let is_extended = permit.until > now + self.resource().lease;
        let until = if snapshot.is_forced {
            now + self.resource().lease.max(MIN_RESTART_TIME)
        } else if self.resource().may_be_on_both() && snapshot.assumed_vote.is_none() && !is_extended {
            now + ORPHANED_ADDRESS_TIME
        } else {
            FOREVER
        };
        self.daemon = DaemonStatus::Awaited(until);
        let unrenewed_for = timing::terms(self.resource()).lease.saturating_sub(permit.until.since(now));
        let is_fenced = is_fenced_pair(self.resource()) && !matches!(snapshot.assumed_vote, Some(AssumedVote::Off(_)));
        let fenced_in = is_fenced.then(|| timing::failover_time(self.resource()).saturating_sub(unrenewed_for));
        self.event(match self.policy.pinned {
            Some((kept, of)) if snapshot.pinned_terms.is_none() => Event::LeftRunning { kept, of },
            _ => Event::AwaitsDaemon { span: until.min(permit.until).since(now), fenced_in },
        });
    }

    /// Stops waiting for a new daemon if none has come in time, or if none will come.
    fn check_daemon_wait(&mut self, now: Instant, is_dismissed: bool) {
        let DaemonStatus::Awaited(until) = self.daemon else { return };
        if is_dismissed || now >= until || self.runner.expired(now).is_some() {
            self.exit_without_daemon(now);
        }
    }

    /// Retries a failed stop after the last regular attempt. Normally the daemon starts another worker for that, but a
    /// hung or dead daemon does not.
    fn retry_failed_stop(&mut self, now: Instant, is_request: bool) {
        let has_given_up = self.policy.state == State::Failed && !self.runner.is_open() && !self.runner.is_stopping();
        // A healthy daemon may say nothing for a heartbeat.
        let beats = if self.daemon == DaemonStatus::Connected { 2 } else { 0 };
        let delay = self.retry_delay.max(self.resource().heartbeat_interval * beats);
        let at = self.retry_at.filter(|_| !is_request).unwrap_or(now + delay);
        let should_retry = if let DaemonStatus::Gone(until) = self.daemon {
            now < until
        } else {
            !self.should_exit || self.is_fencing
        };
        self.retry_at = (has_given_up && should_retry).then_some(at);
        if self.retry_at.take_if(|at| now >= *at).is_some() {
            self.retry_delay = if self.daemon == DaemonStatus::Connected {
                self.retry_delay.saturating_mul(2)
            } else {
                FIRST_RETRY_DELAY * 2
            };
            self.runner.close(now, "stop has failed, and the main daemon says nothing".into());
            self.apply_steps(Vec::new());
        }
    }

    fn exit_without_daemon(&mut self, now: Instant) {
        let has_lease = self.setup.role == Role::Primary && self.setup.uses_lease;
        (self.daemon, self.should_exit) =
            (DaemonStatus::Gone(if has_lease { now + ORPHAN_RETRY_TIMEOUT } else { now }), true);
        self.event(Event::DaemonGone);
        if self.policy.should_stop && (self.runner.is_open() || !self.has_stopped()) {
            self.runner.close(now, "the main daemon is gone".into());
        } else if let Some((kept, of)) = self.policy.pinned {
            self.event(Event::LeftRunning { kept, of });
        }
    }

    /// Carries out the runner's pending steps. `output` is the output of the hook that has just ended.
    fn apply_steps(&mut self, mut output: Vec<String>) {
        for step in self.runner.take_steps() {
            match step {
                RunnerStep::Hook(HookAction::Run(call)) => self.out.push(Action::RunHook(call)),
                RunnerStep::Hook(HookAction::Terminate(id)) => self.out.push(Action::TerminateHook(id)),
                RunnerStep::Hook(HookAction::Kill(id)) => self.out.push(Action::KillHook(id)),
                RunnerStep::Hook(HookAction::Slow(hook, running_for)) => {
                    self.event(Event::HookSlow { hook, running_for })
                }
                // Without a lease, only a script knows what it has started.
                RunnerStep::CutOff(_) if matches!(self.resource().exec, Program::Script(_)) && !self.uses_lease() => {}
                RunnerStep::CutOff(how) => self.out.push(Action::CutOff(how)),
                RunnerStep::Hook(HookAction::Dropped(hook)) => self.event(Event::HookDropped(hook)),
                RunnerStep::Hook(HookAction::Finished(finished)) => {
                    self.on_finished(finished, core::mem::take(&mut output))
                }
                RunnerStep::Stopping => self.on_state(State::Stopping, WorkerEvent::Stopping),
                RunnerStep::Closed => self.on_state(State::Stopped, WorkerEvent::Closed),
                RunnerStep::Failed { is_first } => {
                    self.on_state(State::Failed, WorkerEvent::Failed);
                    if is_first {
                        self.on_stop_failure();
                    }
                }
            }
        }
    }

    fn on_finished(&mut self, finished: FinishedHook, output: Vec<String>) {
        if self.daemon == DaemonStatus::Connected {
            self.report.events.push(WorkerEvent::Finished(finished.clone(), output.clone()));
        }
        let FinishedHook { hook, outcome, took } = finished;
        let parts = texts(&PartOutput::read(&self.resource().exec, &output).faults);
        self.log_if_orphaned(Event::HookEnded { hook, outcome, took, output, parts, is_left_over: false });
    }

    fn on_state(&mut self, new: State, worker_event: WorkerEvent) {
        let old = core::mem::replace(&mut self.policy.state, new);
        self.report.events.push(worker_event);
        if let (State::Run, DaemonStatus::Connected, Some(end)) = (old, self.daemon, self.runner.expired(self.now)) {
            self.log_if_orphaned(Event::LeaseLost { epoch: self.epoch(), late: self.now.since(end) });
        }
        if old != new {
            self.log_if_orphaned(Event::StateChanged { old, new });
        }
    }

    /// Logs an event that a connected daemon would log itself. While the daemon is connected, the event is at most
    /// saved, in case the daemon dies.
    fn log_if_orphaned(&mut self, event: Event) {
        if self.daemon == DaemonStatus::Connected { self.save_unconfirmed(&event) } else { self.event(event) }
    }

    fn save_unconfirmed(&mut self, event: &Event) {
        if self.daemon == DaemonStatus::Connected
            && !self.runner.is_open()
            && self.unconfirmed_events.len() < MAX_UNCONFIRMED_EVENTS
        {
            self.unconfirmed_events.push((self.now, event.clone()));
        }
    }

    /// Applies `on_stop_failure`, because the resource may still be running here when another node starts it. This
    /// needs no daemon.
    fn on_stop_failure(&mut self) {
        if !self.setup.is_stop_retry {
            self.event(Event::MayStillRun);
        }
        let node = self.setup.node.clone();
        match self.resource().on_stop_failure {
            StopFailure::Log => {}
            StopFailure::Fence => {
                self.is_fencing = true;
                self.out.extend([Action::Event(Event::Fencing { node, is_again: false }), Action::FenceSelf]);
            }
            StopFailure::Reboot => self.out.extend([Action::Event(Event::Rebooting), Action::Reboot]),
        }
    }

    fn on_self_fence_exit(&mut self, exit: Exit, output: Vec<String>) {
        self.is_fencing = false;
        self.report.events.extend((exit == Exit::Code(0)).then_some(WorkerEvent::Fenced));
        let node = self.setup.node.clone();
        self.event(match exit {
            Exit::Code(0) => Event::Fenced { node },
            _ => Event::FenceFailed { node, exit, output, is_again: false },
        });
    }

    fn event(&mut self, event: Event) {
        self.save_unconfirmed(&event);
        self.out.push(Action::Event(event));
    }

    fn finish_step(&mut self, is_request: bool) -> Vec<Action> {
        let (status, events) = (self.runner.status(), core::mem::take(&mut self.report.events));
        if self.should_exit && !status.is_critical && !self.is_fencing && self.retry_at.is_none() {
            self.out.extend(self.runner.hooks().running().map(Action::KillHook));
            self.out.push(Action::Exit);
        }
        if self.daemon == DaemonStatus::Connected && (is_request || !events.is_empty() || status != self.report.status)
        {
            self.report.status = status;
            self.out.insert(0, Action::Report(WorkerReport { events, ..self.report.clone() }));
        }
        core::mem::take(&mut self.out)
    }
}

#[cfg(test)]
mod tests;
