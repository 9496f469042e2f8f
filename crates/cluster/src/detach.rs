//! The sequence of `hastmonctl detach`, which gives a running resource back to its host, and of its undo.
//!
//! The other nodes are drained first, so that none can start the resource. A mark then makes this node's hooks leave
//! the parts alone, and the cluster records a stop, which no longer reaches them. The undo goes the same way backwards.
//! The drains come first and go last, so no other node can start the resource after an interruption.

mod primary_wait;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_core::config::{Part, Program, ReplicatedKind, Resource};
use hastmon_core::lease::two_node::is_pair;
use hastmon_core::restriction::{DETACH_AUTHOR, Maintenance, Restriction, Scope, UNDO_AUTHOR};
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
pub use primary_wait::PrimaryWait;
use primary_wait::has_stale_member;

use super::maintenance::{Facts, describe_maintenance};
use crate::procedure::{Failure, Next, Procedure, Replies};

const STILL_DRAINED: &str = "The other nodes are still drained. When they are reachable: hastmonctl undrain NODE\n";

/// An action of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Asks the local daemon for [`Answer::Status`].
    Look,
    /// Asks the local daemon for [`Answer::Programs`].
    ListPrograms,
    /// Shows this warning, and asks the operator for [`Answer::Consent`].
    Confirm(String),
    /// Sends a request to the local daemon, in the operator's name.
    Operate(Operation),
    /// The same with this author.
    OperateAs(&'static str, Operation),
    /// Forces the promotion of this node.
    Force,
    /// Reads [`Answer::Mark`].
    ReadMark,
    /// Sets the marker that `status` reports instead of the parts, and then the mark, which lists these drained nodes.
    SetMark(Vec<String>),
    /// Lets the resource count as started again, while the mark still keeps the hooks off its parts.
    BeginReturn,
    /// Removes the mark.
    ClearMark,
    /// Runs the task of the part that [has its own](has_own_task). The task records the detach, or ends it.
    RunTask(TaskCommand),
    /// Makes the other parts run and boot without hastmon.
    GiveBackParts,
    /// Makes them hastmon's again, and removes their boot units.
    AdoptParts,
    /// Looks until the wait has its result.
    AwaitPrimary(PrimaryWait),
}

/// A command for the task of [`maintenance`](super::maintenance).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskCommand {
    /// Begins the detach.
    Begin,
    /// Finishes an interrupted one.
    Continue,
    /// Undoes it. The operator has stated that these hosts are off.
    Undo(Vec<String>),
}

/// The reply to an [`Ask`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The action has succeeded.
    Done,
    /// The status of the resource.
    Status(Box<StatusDetail>),
    /// The script or parts that the daemon runs, as `status` shows them.
    Programs(Vec<String>),
    /// Whether the operator agrees.
    Consent(bool),
    /// The nodes that were drained for the detach; `None` if there is no mark.
    Mark(Option<Vec<String>>),
}

/// Whether a task of [`maintenance`](super::maintenance) detaches this part, instead of [`Ask::GiveBackParts`].
pub fn has_own_task(part: &Part) -> bool {
    part.is_postgresql()
}

/// Whether the drain of `drained` is left from a detach on this node, and still keeps older data from being served. An
/// undo clears the mark of a copy before that copy is writable again, so the mark alone does not show this.
pub fn guards_data(detail: &StatusDetail, drained: &str) -> bool {
    let is_own = |drain: &Restriction| drain.is_for_detach() && drain.node == detail.node;
    detail.replication.is_some()
        && detail.restrictions.drain_of(drained).is_some_and(is_own)
        && (detail.runs_on.is_none() || has_stale_member(detail))
}

/// An action, or a question whose answer decides on the next steps.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Do(Ask),
    /// A mark shows that an earlier command has passed the checks.
    FindMark,
    CheckNoTask,
    CheckProgram,
    Confirm,
    /// `undrain` was allowed on this node until the mark was set.
    VerifyDrains,
    Record,
    /// `continue` undoes a task that was interrupted early.
    VerifyRecord,
    /// The undo needs both the cluster's record and the mark.
    FindRecord,
    PlanUndo,
    /// The drains that are left are older than the detach, and become ordinary ones again.
    KeepOlderDrains,
    /// The way to finish an undo depends on whether the mark is left.
    Advise,
}

/// The consequence of a failed step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnFailure {
    /// The command ends with the step's own error.
    End,
    SayUnchanged,
    /// The mark and the drains are removed again.
    RollBack,
    SayMarkRemains,
    SayDrainsRemain,
    SayPartlyDetached,
    Advise,
}

/// A detach or its undo, or the rest of one.
#[derive(Clone, Debug)]
pub struct Detach {
    settings: Resource,
    /// This node.
    node: String,
    steps: VecDeque<(Step, OnFailure)>,
    needs_consent: bool,
    /// The checks run twice, because the question between them may stay open for hours.
    is_second_check: bool,
    is_declined: bool,
    /// The hosts that a takeover has stated to be off.
    off: Vec<String>,
    /// The status on which the checks or the plan of the undo rest.
    detail: StatusDetail,
    /// The other nodes that could run the resource.
    others: Vec<String>,
    /// Those of them that were not drained before the detach.
    drained: Vec<String>,
    /// The failure that has led to a rollback or to advice.
    cause: Option<String>,
    /// The text for the operator once all steps have succeeded.
    summary: String,
}

impl Detach {
    /// Detaches the resource on `node`, or finishes an interrupted detach.
    pub fn begin(settings: &Resource, node: &str, needs_consent: bool) -> Self {
        Self { needs_consent, ..Self::new(settings, node, Step::FindMark) }
    }

    /// Takes the resource back on `node`. A takeover has stated that the hosts in `off` are off.
    pub fn undo(settings: &Resource, node: &str, off: &[String]) -> Self {
        Self { off: off.to_vec(), ..Self::new(settings, node, Step::FindRecord) }
    }

    fn new(settings: &Resource, node: &str, first: Step) -> Self {
        Self {
            settings: settings.clone(),
            node: node.into(),
            steps: [(first, OnFailure::End)].into(),
            needs_consent: false,
            is_second_check: false,
            is_declined: false,
            off: Vec::new(),
            detail: StatusDetail::default(),
            others: Vec::new(),
            drained: Vec::new(),
            cause: None,
            summary: String::new(),
        }
    }

    /// Whether the command has ended because the operator did not agree.
    pub const fn is_declined(&self) -> bool {
        self.is_declined
    }

    fn has_part(&self, is_wanted: impl Fn(&Part) -> bool) -> bool {
        matches!(&self.settings.exec, Program::Parts(parts) if parts.iter().any(is_wanted))
    }

    fn push(&mut self, step: Step, on_failure: OnFailure) {
        self.steps.push_back((step, on_failure));
    }

    fn ask_of(&self, step: &Step) -> Ask {
        match step {
            Step::Do(ask) => ask.clone(),
            Step::FindMark | Step::PlanUndo | Step::Advise => Ask::ReadMark,
            Step::CheckProgram => Ask::ListPrograms,
            Step::Confirm => {
                let (name, node) = (&self.settings.name, &self.node);
                let restart =
                    if self.settings.exec.database().is_some() { " Its database may restart once." } else { "" };
                Ask::Confirm(format!(
                    "{name} will keep running on {node}, WITHOUT failover and replication.{restart}\n"
                ))
            }
            Step::CheckNoTask
            | Step::VerifyDrains
            | Step::Record
            | Step::VerifyRecord
            | Step::FindRecord
            | Step::KeepOlderDrains => Ask::Look,
        }
    }

    /// Handles the answer to a step, and adds the steps that follow from it. An error ends the command as it is.
    fn on_answer(&mut self, step: Step, on_failure: OnFailure, answer: Answer) -> Result<(), String> {
        match (step, answer) {
            (Step::Do(_), _) | (Step::Confirm, Answer::Consent(true)) => {}
            (Step::Confirm, _) => {
                self.is_declined = true;
                self.steps.clear();
            }
            (Step::FindMark, Answer::Mark(Some(_))) => self.push(Step::Record, OnFailure::SayPartlyDetached),
            (Step::FindMark, Answer::Mark(None)) => self.push(Step::CheckNoTask, OnFailure::End),
            (Step::CheckNoTask, Answer::Status(detail)) => {
                if let Some(other) = describe_maintenance(&detail, &self.settings.name) {
                    return self.fail(OnFailure::SayUnchanged, other);
                }
                self.detail = *detail;
                self.push(Step::CheckProgram, OnFailure::SayUnchanged);
            }
            (Step::CheckProgram, Answer::Programs(programs)) => match self.why_not_detach(&programs) {
                Some(why) => return self.fail(on_failure, why),
                None => self.after_checks(),
            },
            (Step::VerifyDrains, Answer::Status(detail)) => {
                if let Some(node) = self.others.iter().find(|node| detail.restrictions.drain_of(node).is_none()) {
                    return self.fail(on_failure, format!("{node} was undrained meanwhile"));
                }
                self.push(Step::Record, OnFailure::SayPartlyDetached);
            }
            (Step::Record, Answer::Status(detail)) => self.record(detail.restrictions.maintenance().is_some()),
            (Step::VerifyRecord, Answer::Status(detail)) => {
                if detail.restrictions.maintenance().is_none() {
                    return self.fail(on_failure, "the cluster has not recorded the detach".into());
                }
            }
            (Step::FindRecord, Answer::Status(detail)) => {
                self.detail = *detail;
                self.push(Step::PlanUndo, OnFailure::End);
            }
            (Step::PlanUndo, Answer::Mark(mark)) => return self.plan_undo(mark),
            (Step::KeepOlderDrains, Answer::Status(detail)) => {
                for (node, drain) in detail.restrictions.drains() {
                    if drain.is_for_detach() && drain.node == self.node {
                        let drain = Operation::Restrict(Scope::Node(node.into()));
                        self.push(Step::Do(Ask::OperateAs(UNDO_AUTHOR, drain)), on_failure);
                    }
                }
            }
            (Step::Advise, Answer::Mark(mark)) => return Err(self.advice(mark.is_some())),
            (step, _) => return self.fail(on_failure, format!("the step {step:?} got an answer of another kind")),
        }
        Ok(())
    }

    fn why_not_detach(&self, programs: &[String]) -> Option<String> {
        let name = &self.settings.name;
        if !programs.iter().all(|program| self.settings.exec.to_string() == *program) {
            return Some(format!("the file has other parts than {name} has now; first run: hastmonctl apply"));
        }
        match &self.detail.runs_on {
            None => Some(format!("{name} does not run; see: hastmonctl explain {name}")),
            Some(node) if *node != self.node => Some(format!("{name} runs on {node}: run the command there")),
            Some(_) => None,
        }
    }

    fn after_checks(&mut self) {
        self.push(Step::Do(Ask::Operate(Operation::CheckDetach)), OnFailure::SayUnchanged);
        if self.is_second_check {
            return self.drain_and_mark();
        }
        self.is_second_check = true;
        if self.needs_consent {
            self.push(Step::Confirm, OnFailure::End);
        }
        // Another command may have set the mark while the question was open.
        self.push(Step::FindMark, OnFailure::End);
    }

    /// Keeps the resource off the other nodes, and this node's hooks off the parts.
    fn drain_and_mark(&mut self) {
        let mut asks = Vec::new();
        for other in &self.detail.nodes {
            if other.node == self.node || other.role == Some(Role::Witness) {
                continue;
            }
            // An existing drain is repeated, because a quorum may not have recorded it.
            asks.push(Ask::OperateAs(DETACH_AUTHOR, Operation::Restrict(Scope::Node(other.node.clone()))));
            self.others.push(other.node.clone());
            if self.detail.restrictions.drain_of(&other.node).is_none() {
                self.drained.push(other.node.clone());
            }
        }
        // Another node may have taken over before the drains reached it. From now on, none can.
        asks.push(Ask::Operate(Operation::CheckDetach));
        asks.push(Ask::SetMark(self.drained.clone()));
        for ask in asks {
            self.push(Step::Do(ask), OnFailure::RollBack);
        }
        self.push(Step::VerifyDrains, OnFailure::RollBack);
    }

    /// Has the cluster record the detach, and then gives the parts back.
    fn record(&mut self, is_recorded: bool) {
        let ask = match (self.has_part(has_own_task), is_recorded) {
            (true, false) => Some(Ask::RunTask(TaskCommand::Begin)),
            (true, true) => Some(Ask::RunTask(TaskCommand::Continue)),
            (false, false) => Some(Ask::Operate(Operation::BeginMaintenance(Maintenance::Detach))),
            (false, true) => None,
        };
        if let Some(ask) = ask {
            self.push(Step::Do(ask), OnFailure::SayPartlyDetached);
        }
        self.push(Step::VerifyRecord, OnFailure::SayPartlyDetached);
        self.push(Step::Do(Ask::GiveBackParts), OnFailure::SayPartlyDetached);
        let (name, node) = (&self.settings.name, &self.node);
        self.summary = format!(
            "{name} runs on {node} without hastmon. You can now remove it from the configuration, or remove hastmon.\n\
             To take it back: hastmonctl detach --undo {name}\n"
        );
    }

    fn plan_undo(&mut self, mark: Option<Vec<String>>) -> Result<(), String> {
        let (name, has_mark) = (&self.settings.name, mark.is_some());
        match self.detail.restrictions.maintenance() {
            Some((Maintenance::Detach, of)) if of.node == self.node => {}
            _ if has_mark => {}
            Some((Maintenance::Detach, of)) => {
                let node = &of.node;
                return Err(format!(
                    "{name} is detached on {node}: run the command there. Only if {node} is off for good: hastmonctl takeover {name}"
                ));
            }
            None if self.has_own_drains() => {
                self.plan_end_of_undo();
                return Ok(());
            }
            _ => {
                self.summary = format!("{name} is not detached.\n");
                return Ok(());
            }
        }
        if self.detail.lacks_quorum() && self.off.is_empty() {
            return Err(format!(
                "this node reaches no quorum: bring back the other nodes first. Nothing was changed. If they are off: \
                 hastmonctl takeover {name}"
            ));
        }
        self.summary = format!("hastmon runs {name} again.\n");
        self.drained = mark.unwrap_or_default();

        let has_task = self.has_part(has_own_task);
        // A copy becomes writable only in a real start, so such a resource is restarted.
        let needs_start = self.has_part(|part| part.is_replicated() && !has_own_task(part));
        let mut asks = Vec::from([Ask::AdoptParts, if needs_start { Ask::ClearMark } else { Ask::BeginReturn }]);
        if has_task {
            asks.push(Ask::RunTask(TaskCommand::Undo(self.off.clone())));
        } else {
            if !self.off.is_empty() {
                asks.push(Ask::Force);
            }
            asks.push(Ask::Operate(Operation::EndMaintenance));
        }
        for ask in asks {
            self.push(Step::Do(ask), OnFailure::End);
        }
        // The mark shows that this host was not reinstalled.
        let may_force = self.has_newest_redis() && has_mark;
        // Without a quorum, only one of two hosts can remove the other copies from the in-sync set.
        let keeps_drains =
            needs_start && !has_task && self.detail.lacks_quorum() && !is_pair(self.settings.nodes.len());
        let wait = PrimaryWait::new(&self.settings, may_force, !has_task && !keeps_drains);
        self.push(Step::Do(Ask::AwaitPrimary(wait)), OnFailure::Advise);
        self.push(Step::Do(Ask::ClearMark), OnFailure::End);
        if keeps_drains {
            self.summary += STILL_DRAINED;
        } else {
            self.undrain(OnFailure::End);
        }
        Ok(())
    }

    /// Whether drains of a detach on this node are in effect.
    fn has_own_drains(&self) -> bool {
        self.detail.restrictions.drains().any(|(_, drain)| drain.is_for_detach() && drain.node == self.node)
    }

    /// Finishes a command that has left only its drains. Without the mark, nothing shows which of them an operator had
    /// ordered before, so all become ordinary ones.
    fn plan_end_of_undo(&mut self) {
        let wait = PrimaryWait::new(&self.settings, false, !self.has_part(has_own_task));
        self.push(Step::Do(Ask::AwaitPrimary(wait)), OnFailure::Advise);
        self.push(Step::KeepOlderDrains, OnFailure::End);
        self.summary = format!("hastmon runs {} again.\n{STILL_DRAINED}", self.settings.name);
    }

    fn has_redis(&self) -> bool {
        self.has_part(|part| matches!(part, Part::Replicated { kind: ReplicatedKind::Redis, .. }))
    }

    /// Whether the resource has a Redis, and the cluster's record shows that no other node has run it since the detach.
    fn has_newest_redis(&self) -> bool {
        self.has_redis() && Facts::new(&self.detail, &[]).is_reserved
    }

    /// Lifts the drains that the detach has added.
    fn undrain(&mut self, on_failure: OnFailure) {
        for node in core::mem::take(&mut self.drained) {
            if self.settings.nodes.contains(&node) {
                self.push(Step::Do(Ask::Operate(Operation::Lift(Scope::Node(node)))), on_failure);
            }
        }
        self.push(Step::KeepOlderDrains, on_failure);
    }

    /// The error of an undo after which this node has not become primary.
    fn advice(&self, has_mark: bool) -> String {
        let (name, why) = (&self.settings.name, self.cause.as_deref().unwrap_or_default());
        let is_unrecorded = self.detail.restrictions.maintenance().is_none();
        let remedy = if self.has_newest_redis() || (self.has_redis() && is_unrecorded && self.has_own_drains()) {
            format!("If no other node runs it, to keep this data: hastmonctl takeover {name}. ")
        } else {
            String::new()
        };
        let last_step = if has_mark { "repeat this command" } else { "run here: hastmonctl undrain NODE" };
        format!(
            "{name}: {why}. Next: hastmonctl explain {name}. {remedy}\
             The other nodes stay drained, because their data may be old. Only when it runs here, {last_step}. \
             To give up this host's data, switch it off, and force another node."
        )
    }

    /// Drops the remaining steps. Returns the error of the command, unless other steps must come first.
    fn fail(&mut self, on_failure: OnFailure, why: String) -> Result<(), String> {
        self.steps.clear();
        let (name, cause) = (&self.settings.name, self.cause.as_deref().unwrap_or_default());
        match on_failure {
            OnFailure::End => Err(why),
            OnFailure::SayUnchanged => Err(format!("{why}. Nothing was changed.")),
            OnFailure::RollBack => {
                self.cause = Some(why);
                self.push(Step::Do(Ask::ClearMark), OnFailure::SayMarkRemains);
                self.undrain(OnFailure::SayDrainsRemain);
                Ok(())
            }
            OnFailure::SayMarkRemains => Err(format!("{cause}; {why}")),
            OnFailure::SayDrainsRemain => Err(format!(
                "{cause}. {name} was not detached, but its drains may remain ({why}). They can STOP {name} on another node. \
                 Once the nodes are in contact, run here for {}: hastmonctl undrain NODE",
                self.others.join(" and ")
            )),
            OnFailure::SayPartlyDetached => Err(format!(
                "{why}. {name} is partly detached, so do not undrain another node. Repeat the command, or run: hastmonctl detach --undo {name}"
            )),
            OnFailure::Advise => {
                self.cause = Some(why);
                self.push(Step::Advise, OnFailure::End);
                Ok(())
            }
        }
    }
}

impl Procedure for Detach {
    type Ask = Ask;
    type Answer = Answer;

    fn step(&mut self, _now: Instant, replies: Replies<Answer>, shown: &mut String) -> Next<Ask> {
        if let Some(reply) = replies.into_iter().next()
            && let Some((step, on_failure)) = self.steps.pop_front()
        {
            let handled = match reply {
                Ok(answer) => self.on_answer(step, on_failure, answer),
                // The kind of the failure decides on the exit code.
                Err(failure) if on_failure == OnFailure::End => return Next::End(Err(failure)),
                Err(failure) => self.fail(on_failure, failure.to_string()),
            };
            if let Err(why) = handled {
                return Next::End(Err(Failure::Refused(why)));
            }
        }
        if let Some((step, _)) = self.steps.front() {
            return Next::now([self.ask_of(step)]);
        }
        // Only a rollback runs to its end after a failure.
        if let Some(cause) = &self.cause {
            return Next::End(Err(Failure::Refused(format!("{cause}. {} was not detached.", self.settings.name))));
        }
        shown.push_str(&self.summary);
        Next::End(Ok(()))
    }
}

#[cfg(test)]
mod tests;
