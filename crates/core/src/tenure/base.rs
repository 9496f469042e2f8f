//! What the roles share: the resource and its state, its hooks, what was told, and how the tenure ends.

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

/// What the roles share.
#[derive(Debug)]
pub(crate) struct Base {
    pub(crate) resource: Box<Resource>,
    pub(crate) state: State,
    pub(crate) attempts: u32,
    pub(crate) ward: Ward,
    /// Hooks that are over, and what they mean not yet decided.
    pub(super) finished: VecDeque<Finished>,
    /// What the last `status` came to: the same trouble is told once, not at every heartbeat.
    pub(super) last_status: Option<Outcome>,
    /// How long the last one took.
    pub(super) status_took: Duration,
    pub(crate) spacing: Spacing,
    pub(super) failures: Failures,
    /// Why this node is not ready to take over, as the last `status` has said.
    pub(crate) not_ready: Option<String>,
    /// The supervisor's inputs to the eligibility test, as of this turn.
    pub(crate) host: HostFacts,
    /// This node was eligible when it won the lease or asked the holder for it. The old primary is gone or stopping
    /// by now, which alone may make a script print `not ready: `.
    pub(crate) has_passed_test: bool,
    pub(crate) watch: Watch,
    /// The guardian has not said yet whether it can watch.
    pub(super) awaits_watch: bool,
    pub(crate) ending: Option<Ending>,
    /// Who alone may have the lease after this tenure's end.
    pub(super) successor: Option<String>,
    /// The name of this node.
    pub(super) node: String,
    /// Whether the resource is paused.
    pub(crate) flag: Flag,
    /// It ends, and what runs goes on.
    pub(super) leaves_running: bool,
    /// The daemon ends as well.
    pub(super) has_last_word: bool,
    /// Until when it waits for the votes that this takes.
    pub(super) secures_until: Option<Instant>,
    /// A `stop` has failed or was never carried out, so the pause does not count.
    pub(crate) must_stop: bool,
    /// It is being found out whether the resource can be handed over: it is not started meanwhile.
    pub(crate) hands_over: bool,
    pub(super) next_link: u64,
    pub(crate) lateness: Lateness,
    /// Those of this node as a watchdog.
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

    /// This node complains; what the administrator is told of that.
    pub(crate) fn count_complaint(&mut self, now: Instant) -> Event {
        self.complaints.add(now);
        Event::Complaining { count: self.complaints.within(now, self.resource.complaint_interval) }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.flag.is_paused()
    }

    /// Why it is not known whether the resource runs here, when the script is the reason.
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

    /// How long another node may take to answer. One with many resources may be slow, and to begin all sessions anew would make it slower.
    pub(crate) fn answer_time(&self) -> Duration {
        let beats = if self.spacing.is_one_of_many() { 2 * REST_BEATS } else { 0 };
        self.resource.timeout.max(self.heartbeat() * beats)
    }

    /// The longest that another node may take to end the resource, and to say so, when that takes no longer than `end`.
    pub(crate) fn patience_with_others(&self, end: Duration) -> Duration {
        end + TERM_GRACE + KILL_GRACE + self.resource.timeout
    }

    /// A `status` has ended, whatever it has said.
    pub(crate) const fn has_status(&self) -> bool {
        self.last_status.is_some()
    }

    /// Whether a call of this kind runs or waits.
    pub(crate) fn is_calling(&self, hook: Hook) -> bool {
        self.ward.calls().any(|call| call.is(hook))
    }

    /// Something is under way whose end will tell more.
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

/// How a tenure ends; the later, the more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EndMode {
    /// Connections are closed and the script is told of it.
    Orderly,
    /// The same, but a script that is slow to take note is not waited for.
    Hurried,
    /// The same, and nobody follows who would find what still runs.
    Leaving,
}

#[derive(Debug)]
pub(crate) struct Ending {
    pub(super) farewell: Farewell,
    pub(super) mode: EndMode,
    pub(super) reason: Reason,
    /// Set when connections are closed and the script has been asked to take note: how long it may take at most.
    pub(super) goodbye_until: Option<Instant>,
    /// The guardian has been told to leave.
    pub(super) is_over: bool,
}

/// What `status` says: its exit code is its answer.
pub(crate) fn answer_of(outcome: &Outcome) -> State {
    match outcome {
        Outcome::Ended(Exit::Code(0)) => State::Run,
        Outcome::Ended(Exit::Code(1)) => State::Stopped,
        Outcome::Ended(_) | Outcome::TimedOut(_) | Outcome::CutShort | Outcome::Unkillable => State::Unknown,
    }
}
