//! Decides how this copy comes to follow one primary. A standby is attached only after a comparison, because a
//! diverged standby would acknowledge commits that it does not have.

use std::time::Duration;

use hastmon_replica::{CopyId, Position, Upstream};

use super::cluster::{conninfo, slot_name, standby_name};
use super::compare::{Comparison, Method, compare};
use super::instance::Instance;
use super::rebuild::Mark;
use super::settings::Source;
use super::standby::Sample;
use super::task::Task;
use super::torn_record::TornRecord;
use crate::program::now;

/// How long a step waits for a comparison. Most take less, and the primary's commits may be waiting for this copy.
const COMPARISON_WAIT: Duration = Duration::from_millis(200);
/// The delay between comparisons doubles from the first value to the second.
const MIN_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// An attached standby that has not streamed for this long is compared again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// A rebuild that is needed, and for which the primary is ready.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) method: Method,
    pub(super) comparison: Comparison,
}

/// The state of following one primary with one copy.
pub(super) struct Follower {
    pub(super) primary: Upstream,
    pub(super) copy: Option<CopyId>,
    node: String,
    task: Option<Task<Comparison>>,
    due: Duration,
    delay: Duration,
    may_attach: bool,
    pub(super) is_diverged: bool,
    pub(super) plan: Option<Plan>,
    /// Why the copy does not stream.
    pub(super) problem: Option<String>,
}

impl Follower {
    pub(super) fn new(instance: &Instance, node: &str, primary: &Upstream, copy: Option<CopyId>) -> Self {
        Self {
            primary: primary.clone(),
            copy,
            node: node.to_owned(),
            task: None,
            due: Duration::ZERO,
            delay: MIN_DELAY,
            // A rebuilt copy may need more WAL from its source before it accepts connections.
            may_attach: Mark::unproven(instance).is_some_and(|mark| mark.source == primary.member.copy),
            is_diverged: false,
            plan: None,
            problem: None,
        }
    }

    /// The source that the standby should have now; empty while it must stay detached.
    pub(super) fn source(&self, instance: &Instance) -> Source {
        let Some(copy) = self.copy.filter(|_| self.may_attach && !self.is_diverged) else { return Source::default() };
        // The sender of a lost connection occupies the slot until its timeout.
        let own = format!(" application_name={} options='-c wal_sender_timeout=5s'", standby_name(&self.node, copy));
        Source { conninfo: conninfo(instance, &self.primary) + &own, slot: self.slot() }
    }

    pub(super) fn slot(&self) -> String {
        slot_name(&self.node, self.primary.member.copy)
    }

    /// Compares a running standby with the primary, if it does not stream from it. Returns a record that must be erased
    /// before it can stream.
    pub(super) fn on_sample(&mut self, instance: &Instance, sample: &Sample) -> Option<TornRecord> {
        let is_attached = sample.source.slot == self.slot();
        self.may_attach |= is_attached;
        if is_attached && sample.interrupted_for.is_none() && !self.is_diverged {
            (self.task, self.problem, self.delay) = (None, None, MIN_DELAY);
            return None;
        }
        // The end of the local WAL must not move during the comparison.
        let is_still = if is_attached {
            sample.interrupted_for.is_some_and(|time| time > RECHECK_AFTER)
        } else {
            sample.source.conninfo.is_empty() && !sample.has_receiver
        };
        if is_still && sample.awaits_wal {
            let found = self.examine(instance, || Some(sample.replayed), None)?;
            self.may_attach = found.torn_record.is_none();
            let log =
                || format!("not streaming from {}: see {}", self.primary.member.node, instance.log_file().display());
            self.problem = is_attached.then(log);
            return found.torn_record.filter(|record| record.offset == sample.replayed.offset);
        }
        None
    }

    /// Continues to compare the copy, which ends at `local`, and plans a rebuild if it needs one. `otherwise` is the
    /// rebuild to plan even if the logs match. Returns a new comparison that needs no rebuild.
    pub(super) fn examine(
        &mut self,
        instance: &Instance,
        local: impl FnOnce() -> Option<Position>,
        otherwise: Option<(Method, &'static str)>,
    ) -> Option<Comparison> {
        let mut wait = Duration::ZERO;
        if self.task.is_none() && now() >= self.due {
            let (instance, node, primary, local) = (instance.clone(), self.node.clone(), self.primary.clone(), local());
            self.task = Some(Task::start(move || compare(&instance, &node, &primary, local)));
            wait = COMPARISON_WAIT;
        }
        let result = self.task.as_ref()?.result(wait)?;
        (self.task, self.plan, self.due) = (None, None, now() + self.delay);
        self.delay = (self.delay * 2).min(MAX_DELAY);
        self.problem = result.as_ref().err().cloned();
        let comparison = result.ok()?;
        let need = comparison.need.or(otherwise);
        self.is_diverged = need.is_some();
        let Some((method, why)) = need else { return Some(comparison) };
        // A second rewind would fail like the first.
        let was_rewound = Mark::unproven(instance).is_some_and(|mark| mark.method == Method::Rewind);
        let method = if was_rewound { Method::Clone } else { method };
        self.problem = Some(format!("the copy must be rebuilt from {}: {why}", self.primary.member.node));
        self.plan = (method == Method::Clone || comparison.can_rewind).then_some(Plan { method, comparison });
        None
    }
}
