//! Decides how this copy comes to follow one primary. A standby is attached only after a comparison, because a
//! diverged standby would acknowledge commits that it does not have.

use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_part::job::Job;
use hastmon_replica::{CopyId, Relation, Upstream};
use hastmon_sys::program::now;

use super::cluster::{conninfo, slot_name, standby_name};
use super::compare::{Comparison, compare};
use super::directory::Data;
use super::instance::Instance;
use super::need::{End, Method, Need};
use super::origin::LastRole;
use super::rebuild::{Mark, Plan};
use super::settings::Source;
use super::side::Marks;
use super::standby::Sample;
use super::torn_record::TornRecord;

/// How long a step waits for a comparison. Most take less, and the primary's commits may be waiting for this copy.
const COMPARISON_WAIT: Duration = Duration::from_millis(200);
/// The delay between comparisons.
const DELAY: Backoff = Backoff { first: Duration::from_millis(100), max: Duration::from_secs(2) };
/// An attached standby that has not streamed for this long is compared again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The result of one examination.
enum Finding {
    CanStream(Comparison),
    /// The reason, and the plan or the obstacle.
    NeedsRebuild(&'static str, Result<Plan, String>),
}

/// The state of following one primary with one copy.
pub(super) struct Follower {
    pub(super) primary: Upstream,
    copy: Option<CopyId>,
    role: Option<LastRole>,
    /// An operator wants the copy replaced.
    is_ordered: bool,
    node: String,
    task: Option<Job<Finding>>,
    due: Duration,
    delay: Duration,
    may_attach: bool,
    pub(super) is_diverged: bool,
    pub(super) plan: Option<Plan>,
    /// Why the copy does not stream.
    pub(super) problem: Option<String>,
}

impl Follower {
    pub(super) fn new(marks: &Marks, node: &str, primary: &Upstream, data: Option<Data>, is_ordered: bool) -> Self {
        let role = data.map(|data| data.role);
        Self {
            primary: primary.clone(),
            copy: data.and_then(|data| data.copy),
            role,
            is_ordered,
            node: node.to_owned(),
            task: None,
            due: Duration::ZERO,
            delay: DELAY.first,
            // A rebuilt copy may need more WAL from its source before it accepts connections.
            may_attach: role == Some(LastRole::Standby)
                && Mark::unproven(marks).is_some_and(|mark| mark.source == primary.member.copy),
            is_diverged: false,
            plan: None,
            problem: None,
        }
    }

    /// Whether the findings still apply. A copy becomes a standby of the cluster by following.
    pub(super) fn continues(&mut self, primary: &Upstream, data: Option<Data>, is_ordered: bool) -> bool {
        let before = std::mem::replace(&mut self.role, data.map(|data| data.role));
        (&self.primary, self.copy, self.is_ordered) == (primary, data.and_then(|data| data.copy), is_ordered)
            && [before, Some(LastRole::Standby)].contains(&self.role)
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
    /// before it can stream, with the copy's relation to the primary.
    pub(super) fn on_sample(&mut self, instance: &Instance, sample: &Sample) -> Option<(TornRecord, Relation)> {
        let is_attached = sample.source.slot == self.slot();
        self.may_attach |= is_attached;
        if is_attached && sample.interrupted_for.is_none() && !self.is_diverged {
            (self.task, self.problem, self.delay) = (None, None, DELAY.first);
            return None;
        }
        // The end of the local WAL must not move during the comparison.
        let is_still = if is_attached {
            sample.interrupted_for.is_some_and(|time| time > RECHECK_AFTER)
        } else {
            sample.source.conninfo.is_empty() && !sample.has_receiver
        };
        if is_still && sample.awaits_wal {
            let end =
                End { position: sample.replayed, is_exact: true, is_own: self.role.is_none_or(LastRole::is_writer) };
            let found = self.examine(instance, move |_| Some(end), None)?;
            self.may_attach = found.torn_record.is_none();
            let log =
                || format!("not streaming from {}: see {}", self.primary.member.node, instance.log_file().display());
            self.problem = is_attached.then(log);
            return found
                .torn_record
                .filter(|record| record.offset == sample.replayed.offset)
                .zip(Some(found.relation));
        }
        None
    }

    /// Continues to compare the copy, which ends at `local`, and plans a rebuild if it needs one. `otherwise` is the
    /// rebuild to plan even if the logs match. Returns a new comparison that needs no rebuild.
    pub(super) fn examine(
        &mut self,
        instance: &Instance,
        local: impl FnOnce(&Instance) -> Option<End> + Send + 'static,
        otherwise: Option<Need>,
    ) -> Option<Comparison> {
        let mut wait = Duration::ZERO;
        if self.task.is_none() && now() >= self.due {
            let (instance, node, primary) = (instance.clone(), self.node.clone(), self.primary.clone());
            let (earlier, is_ordered, is_whole) = (self.plan.clone(), self.is_ordered, self.role.is_some());
            self.task = Some(Job::start(move || {
                let local = local(&instance);
                let needs_clone = otherwise.is_some_and(|(method, _)| method == Method::Clone);
                let mut found = match compare(&instance, &node, &primary, local) {
                    // A clone also replaces a copy whose WAL cannot be read.
                    Err(_) if needs_clone && local.is_some() => compare(&instance, &node, &primary, None)?,
                    found => found?,
                };
                let applies = |(method, _): &Need| !is_ordered && (is_whole || *method == Method::Clone);
                found.need = found.need.filter(applies).or(otherwise);
                let marks = instance.marks();
                let is_standby = local.is_some_and(|end| !end.is_own) && Mark::unproven(&marks).is_none();
                if let Some((_, why)) = found.need.filter(|_| is_standby && !is_ordered)
                    && instance.configured("recovery_min_apply_delay").is_ok_and(|delay| delay != "0")
                {
                    let obstacle = "that would end its delay, so it waits for hastmonctl replica rebuild";
                    return Ok(Finding::NeedsRebuild(why, Err(obstacle.to_owned())));
                }
                conclude((&instance, &marks), &primary, found, local, earlier)
            }));
            wait = COMPARISON_WAIT;
        }
        let result = self.task.as_ref()?.result(wait)?;
        (self.task, self.plan, self.due) = (None, None, now() + self.delay);
        self.delay = DELAY.after(self.delay);
        self.problem = result.as_ref().err().cloned();
        let finding = result.ok()?;
        self.is_diverged = matches!(finding, Finding::NeedsRebuild(..));
        match finding {
            Finding::CanStream(comparison) => Some(comparison),
            Finding::NeedsRebuild(why, plan) => {
                let obstacle = plan.as_ref().err().map_or_else(String::new, |obstacle| format!("; {obstacle}"));
                self.problem =
                    Some(format!("the copy must be rebuilt from {}: {why}{obstacle}", self.primary.member.node));
                self.plan = plan.ok();
                None
            }
        }
    }
}

/// Plans the rebuild that a comparison calls for.
fn conclude(
    (instance, marks): (&Instance, &Marks),
    primary: &Upstream,
    found: Comparison,
    local: Option<End>,
    earlier: Option<Plan>,
) -> Result<Finding, String> {
    let Some((method, why)) = found.need else { return Ok(Finding::CanStream(found)) };
    // A second rewind would fail like the first, and a backup that does not fit is not worth one.
    let is_repeat = Mark::unproven(marks).is_some_and(|mark| mark.is_doubtful());
    let method = if is_repeat { Method::Clone } else { method };
    if method == Method::Rewind && !found.can_rewind {
        return Ok(Finding::NeedsRebuild(
            why,
            Err("waiting for the primary's first checkpoint, or for a free connection to it".to_owned()),
        ));
    }
    let fork = match (found.relation, local) {
        (Relation::Diverged(fork), _) => fork,
        (_, Some(end)) => end.position,
        (_, None) => Mark::intact(&marks.rebuilding).map(|mark| mark.fork).unwrap_or_default(),
    };
    let end = local.map_or(fork, |end| end.position);
    Ok(Finding::NeedsRebuild(why, Plan::new((instance, primary), method, found, (fork, end), earlier)))
}
