//! The state that all roles share: the resource and its state, its hooks, what has been logged, and the progress of the
//! shutdown.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::action::Action;
use super::farewell::Farewell;
use super::session::SessionId;
use super::ward::Ward;
use crate::complaints::Complaints;
use crate::config::Resource;
use crate::eligibility::{self, Eligibility, HostFacts, ScriptFacts};
use crate::event::Event;
use crate::failures::Failures;
use crate::hooks::{Exit, Finished, Hook, KILL_GRACE, Outcome, Reason, TERM_GRACE};
use crate::lateness::Lateness;
use crate::pause::Flag;
use crate::routine::REST_BEATS;
use crate::tenure::spacing::Spacing;
use crate::tenure::watch::Watch;
use crate::time::{Duration, Instant};
use crate::types::State;

/// The part of a role machine that all roles share.
#[derive(Debug)]
pub(crate) struct Base {
    pub(crate) resource: Box<Resource>,
    pub(crate) state: State,
    pub(crate) attempts: u32,
    pub(crate) ward: Ward,
    /// Finished hooks that the role has not handled yet.
    pub(super) finished: VecDeque<Finished>,
    /// The outcome of the last `status`, so that the same problem is logged once and not at every heartbeat.
    pub(super) last_status: Option<Outcome>,
    /// How long the last `status` took.
    pub(super) status_took: Duration,
    pub(crate) spacing: Spacing,
    pub(super) failures: Failures,
    /// Why this node is not ready to take over, according to the last `status`.
    pub(crate) not_ready: Option<String>,
    /// The supervisor's inputs to the eligibility test, as of this turn.
    pub(crate) host: HostFacts,
    /// This node was eligible when it won the lease or asked the holder for it. The old primary is gone or stopping
    /// by now, which alone may make a script print `not ready: `.
    pub(crate) has_passed_test: bool,
    pub(crate) watch: Watch,
    /// The worker has not reported yet whether it can monitor the resource.
    pub(super) awaits_watch: bool,
    pub(crate) ending: Option<Ending>,
    /// The node for which the lease is reserved when this role machine ends.
    pub(super) successor: Option<String>,
    /// The name of this node.
    pub(super) node: String,
    /// Whether the resource is paused.
    pub(crate) flag: Flag,
    /// The role machine is shutting down, and leaves the resource running.
    pub(super) leaves_running: bool,
    /// The daemon is shutting down too, which is announced to the peer of a two-node cluster.
    pub(super) has_last_word: bool,
    /// Until when the shutdown waits for the pinned votes that it needs to leave the resource running.
    pub(super) secures_until: Option<Instant>,
    /// A `stop` has failed or was never carried out, so the resource must be stopped even if it is paused.
    pub(crate) must_stop: bool,
    /// A handover is being prepared. The resource is not started in the meantime.
    pub(crate) hands_over: bool,
    pub(super) next_link: u64,
    pub(crate) lateness: Lateness,
    /// The complaints that this node has sent as a witness.
    pub(crate) complaints: Complaints,
    pub(super) out: Vec<Action>,
}

impl Base {
    pub(crate) fn act(&mut self, action: Action) {
        self.out.push(action);
    }

    pub(crate) fn event(&mut self, event: Event) {
        self.act(Action::Event(event));
    }

    /// Counts a complaint of this node, and returns the event to log.
    pub(crate) fn count_complaint(&mut self, now: Instant) -> Event {
        self.complaints.add(now);
        Event::Complaining { count: self.complaints.within(now, self.resource.complaint_interval) }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.flag.is_paused()
    }

    /// The `status` failure, if any, that leaves it unknown whether the resource runs here.
    pub(crate) fn why_unknown(&self) -> Option<String> {
        self.failures.told(false).find(|failure| failure.is_of_status()).map(ToString::to_string)
    }

    /// The script's inputs to the eligibility test.
    pub(crate) fn script_facts(&self) -> ScriptFacts<'_> {
        ScriptFacts {
            has_status: self.has_status(),
            not_ready: self.not_ready.as_deref(),
            broken: self.failures.told(false).find(|failure| eligibility::shows_broken_script(failure)),
        }
    }

    /// Whether this node may become primary.
    pub(crate) fn eligibility(&self) -> Eligibility {
        eligibility::check(&self.host, self.script_facts())
    }

    pub(crate) fn new_link(&mut self) -> SessionId {
        self.next_link += 1;
        SessionId(self.next_link)
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        self.resource.heartbeat_interval
    }

    /// How long a peer may take to reply. With many resources a peer may be slow, and reopening all sessions would make
    /// it slower still.
    pub(crate) fn answer_time(&self) -> Duration {
        let beats = if self.spacing.is_one_of_many() { 2 * REST_BEATS } else { 0 };
        self.resource.timeout.max(self.heartbeat() * beats)
    }

    /// The longest time that another node may need to stop the resource and report it, if stopping takes no longer than
    /// `end`.
    pub(crate) fn patience_with_others(&self, end: Duration) -> Duration {
        end + TERM_GRACE + KILL_GRACE + self.resource.timeout
    }

    /// Whether a `status` has finished, with any result.
    pub(crate) const fn has_status(&self) -> bool {
        self.last_status.is_some()
    }

    /// Whether a hook of this kind is running or queued.
    pub(crate) fn is_calling(&self, hook: Hook) -> bool {
        self.ward.calls().any(|call| call.is(hook))
    }

    /// Whether a `start`, `stop` or `status` is pending, whose result will show more about the resource's state.
    pub(crate) fn is_busy(&self) -> bool {
        [Hook::Start, Hook::Stop, Hook::Status].into_iter().any(|hook| self.is_calling(hook))
    }

    pub(crate) fn set_state(&mut self, new: State) {
        if self.state != new {
            let old = core::mem::replace(&mut self.state, new);
            self.event(Event::StateChanged { old, new });
            self.ward.chores_at = None;
        }
    }
}

/// How a role machine shuts down, in order of increasing urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EndMode {
    /// Close the connections and notify the script.
    Orderly,
    /// Like `Orderly`, but do not wait for a slow notification hook.
    Hurried,
    /// Like `Hurried`, and no role machine follows that would find a resource left running.
    Leaving,
}

#[derive(Debug)]
pub(crate) struct Ending {
    pub(super) farewell: Farewell,
    pub(super) mode: EndMode,
    pub(super) reason: Reason,
    /// The deadline for the remaining hooks. Set once the connections are closed and the notification hooks are queued.
    pub(super) goodbye_until: Option<Instant>,
    /// The worker has been ordered to exit.
    pub(super) is_over: bool,
}

/// The state that a `status` run reports through its exit code.
pub(crate) fn answer_of(outcome: &Outcome) -> State {
    match outcome {
        Outcome::Ended(Exit::Code(0)) => State::Run,
        Outcome::Ended(Exit::Code(1)) => State::Stopped,
        Outcome::Ended(_) | Outcome::TimedOut(_) | Outcome::CutShort | Outcome::Unkillable => State::Unknown,
    }
}
