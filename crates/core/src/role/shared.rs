//! The state that all roles share: the resource and its state, its hooks, what has been logged, and the progress of the
//! shutdown.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::action::Action;
use super::worker_handle::WorkerHandle;
use crate::complaints::Complaints;
use crate::config::Resource;
use crate::eligibility::{self, Eligibility, HostFacts, ScriptFacts};
use crate::event::Event;
use crate::health::CheckHistory;
use crate::hooks::failures::Failures;
use crate::hooks::{Exit, FinishedHook, Hook, HookOutcome, KILL_GRACE, Reason, TERM_GRACE};
use crate::io::session::SessionId;
use crate::pause::PauseFlag;
use crate::role::monitor::Monitor;
use crate::role::steady_plan::REST_BEATS;
use crate::scheduler::lateness::Lateness;
use crate::scheduler::status_backoff::StatusBackoff;
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::worker::exit::ExitReason;

/// The part of a role machine that all roles share.
#[derive(Debug)]
pub(crate) struct RoleShared {
    pub(crate) resource: Box<Resource>,
    pub(crate) state: State,
    pub(crate) attempts: u32,
    pub(crate) worker: WorkerHandle,
    /// Finished hooks that the role has not handled yet.
    pub(super) finished: VecDeque<FinishedHook>,
    /// The outcome of the last `status`, so that the same problem is logged once and not at every heartbeat.
    pub(super) last_status: Option<HookOutcome>,
    /// How long the last `status` took.
    pub(super) status_took: Duration,
    pub(crate) backoff: StatusBackoff,
    pub(super) failures: Failures,
    /// Why this node is not ready to take over, according to the last `status`.
    pub(crate) not_ready: Option<String>,
    /// The supervisor's inputs to the eligibility test, as of this turn.
    pub(crate) host: HostFacts,
    /// A start does not count as done yet, because a `check` has not passed. Set by the supervisor at each step.
    pub(crate) awaits_checks: bool,
    /// The supervisor's record of failed checks, which the worker keeps for the next daemon.
    pub(crate) check_history: Option<Box<CheckHistory>>,
    /// This node was eligible when it won the lease or asked the holder for it. The old primary is gone or stopping
    /// by now, which alone may make a script print `not ready: `.
    pub(crate) has_passed_test: bool,
    pub(crate) monitor: Monitor,
    /// The worker has not reported yet whether it can monitor the resource.
    pub(super) awaits_monitor: bool,
    pub(crate) shutdown: Option<RoleShutdown>,
    /// The node for which the lease is reserved when this role machine ends.
    pub(super) successor: Option<String>,
    /// The name of this node.
    pub(super) node: String,
    /// Whether the resource is paused.
    pub(crate) pause: PauseFlag,
    /// The pause record on disk does not say that the votes are pinned, so the next daemon would stop a resource that
    /// it finds without a worker. Set by the supervisor at each step.
    pub(crate) lacks_pin_record: bool,
    /// The role machine is shutting down, and leaves the resource running.
    pub(super) leaves_running: bool,
    /// The daemon is shutting down too, which is announced to the peer of a two-node cluster.
    pub(super) is_daemon_exiting: bool,
    /// Until when the shutdown waits for the pinned votes that it needs to leave the resource running.
    pub(super) await_pins_until: Option<Instant>,
    /// A `stop` has failed or was never carried out, so the resource must be stopped even if it is paused.
    pub(crate) must_stop: bool,
    /// This node has started or run the resource as primary, and no stop has been confirmed since.
    pub(crate) is_unstopped: bool,
    /// The next role machine is a primary too, and takes over the lease. Set by the supervisor at each step.
    pub(crate) is_restarting: bool,
    /// Set by the supervisor at each step.
    pub(crate) last_holder: LastHolder,
    /// A handover is being prepared. The resource is not started in the meantime.
    pub(crate) is_handing_over: bool,
    pub(super) next_session: u64,
    pub(crate) lateness: Lateness,
    /// The complaints that this node has sent as a witness.
    pub(crate) complaints: Complaints,
    pub(super) out: Vec<Action>,
}

impl RoleShared {
    pub(crate) fn act(&mut self, action: Action) {
        self.out.push(action);
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.act(Action::Event(event));
    }

    /// Counts a complaint of this node, and returns the event to log.
    pub(crate) fn count_complaint(&mut self, now: Instant, is_expected: bool) -> Event {
        self.complaints.add(now);
        Event::Complaining { count: self.complaints.count_within(now, self.resource.complaint_interval), is_expected }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.pause.is_paused()
    }

    /// The `status` failure, if any, that leaves it unknown whether the resource runs here.
    pub(crate) fn why_unknown(&self) -> Option<String> {
        self.failures.current(false).find(|failure| failure.is_status_unknown()).map(ToString::to_string)
    }

    /// The script's inputs to the eligibility test.
    pub(crate) fn script_facts(&self) -> ScriptFacts<'_> {
        ScriptFacts {
            has_status: self.has_status(),
            not_ready: self.not_ready.as_deref(),
            broken: self.failures.current(false).find(|failure| eligibility::shows_broken_script(failure)),
        }
    }

    /// Whether this node may become primary.
    pub(crate) fn eligibility(&self) -> Eligibility {
        eligibility::check(&self.host, self.script_facts())
    }

    pub(crate) fn new_session(&mut self) -> SessionId {
        self.next_session += 1;
        SessionId(self.next_session)
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        self.resource.heartbeat_interval
    }

    /// How long a peer may take to reply. With many resources a peer may be slow, and reopening all sessions would make
    /// it slower still.
    pub(crate) fn reply_timeout(&self) -> Duration {
        let beats = if self.backoff.sheds_load() { 2 * REST_BEATS } else { 0 };
        self.resource.timeout.max(self.heartbeat() * beats)
    }

    /// The longest time that another node may need to stop the resource and report it, if stopping takes no longer than
    /// `stop_time`.
    pub(crate) fn peer_stop_timeout(&self, stop_time: Duration) -> Duration {
        stop_time + TERM_GRACE + KILL_GRACE + self.resource.timeout
    }

    /// Whether a `status` has finished, with any result.
    pub(crate) const fn has_status(&self) -> bool {
        self.last_status.is_some()
    }

    /// Whether a hook of this kind is running or queued.
    pub(crate) fn has_hook(&self, hook: Hook) -> bool {
        self.worker.hooks().any(|call| call.counts_as(hook))
    }

    /// Whether a `start`, `stop` or `status` is pending, whose result will show more about the resource's state.
    pub(crate) fn is_busy(&self) -> bool {
        [Hook::Start, Hook::Stop, Hook::Status].into_iter().any(|hook| self.has_hook(hook))
    }

    pub(crate) fn set_state(&mut self, new: State) {
        self.is_unstopped &= new != State::Stopped;
        if self.state != new {
            let old = core::mem::replace(&mut self.state, new);
            self.event(Event::StateChanged { old, new });
            self.worker.deferred_until = None;
        }
    }
}

/// The last holder of the lease, as far as it matters for the election after an outage of the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastHolder {
    /// This node has seen no holder in its present role.
    #[default]
    Unknown,
    /// The last holder is another node, and the resource returns to it at the least cost.
    GoesFirst,
    /// The last holder is this node, or has no advantage.
    NotAwaited,
}

/// How a role machine shuts down, in order of increasing urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShutdownMode {
    /// Close the connections and notify the script.
    Orderly,
    /// Like `Orderly`, but do not wait for a slow notification hook.
    Hurried,
    /// Like `Hurried`, and no role machine follows that would find a resource left running.
    Final,
}

#[derive(Debug)]
pub(crate) struct RoleShutdown {
    pub(super) exit_reason: ExitReason,
    pub(super) mode: ShutdownMode,
    pub(super) reason: Reason,
    /// The deadline for the remaining hooks. Set once the connections are closed and the notification hooks are queued.
    pub(super) hooks_deadline: Option<Instant>,
    /// The worker has been ordered to exit.
    pub(super) is_over: bool,
}

/// The state that a `status` run reports through its exit code.
pub(crate) fn state_from_status(outcome: &HookOutcome) -> State {
    match outcome {
        HookOutcome::Ended(Exit::Code(0)) => State::Run,
        HookOutcome::Ended(Exit::Code(1)) => State::Stopped,
        HookOutcome::Ended(_) | HookOutcome::TimedOut(_) | HookOutcome::Interrupted | HookOutcome::Unkillable => {
            State::Unknown
        }
    }
}
