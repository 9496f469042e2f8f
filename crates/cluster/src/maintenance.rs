//! The sequence of `hastmonctl postgresql restore`, `upgrade` and `detach`, from the moment when something stops.
//!
//! Three records make it safe to lose the command, a daemon or a host after any step. The cluster's restrictions keep
//! every node from running the database. A [`Hold`] keeps this node from starting its server even as a standby. The
//! [`Stage`] in this node's state directory says whether a later run continues or undoes the task.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_core::replication::CopyState;
use hastmon_core::restriction::{Maintenance, Scope};
use hastmon_core::time::{Duration, Instant};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_replica::Act;
use serde::{Deserialize, Serialize};

use crate::procedure::{Failure, Next, Procedure, Replies};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A request without its effect is repeated after this time. A daemon that restarts forgets a forced promotion.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// How far a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The data is unchanged, and the database may still be running. An undo that begins here keeps this stage.
    Stopping,
    /// The data is being changed.
    Working,
    /// The new data is complete.
    Promoting,
    /// The new data is the cluster's, so the task can no longer be undone.
    Ending,
    /// The task is being undone, and may have changed the data.
    Undoing,
}

/// How this node treats its server during a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The server is not started again once it has stopped.
    Down,
    /// Nothing starts, stops or examines a server on the data.
    Untouched,
}

/// An action of the command. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Asks for the [`Facts`].
    Look,
    /// Stores the stage durably, or removes the record.
    Store(Option<Stage>),
    /// Sets the hold on this node's server, or releases it.
    Hold(Option<Hold>),
    /// Sends a request to the local daemon.
    Operate(Operation),
    /// Changes the data, or finishes an interrupted change.
    CarryOut,
    /// Removes the work of the task, and makes the old data usable again as far as this node still has it.
    TakeBack,
    /// Puts the configuration for the new data into effect on this node, or the one from before.
    Configure {
        /// Whether it is the one for the new data.
        is_new: bool,
    },
    /// Forces the promotion of this node's copy.
    Force,
    /// Accepts this loss, of which the operator was warned.
    Confirm(Act),
}

/// How a task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The database has the new data.
    Done,
    /// It has the old data.
    Undone,
    /// The task had been ended on another node, and the cluster has moved on. Only its record and marks were removed.
    Lapsed,
}

/// The loss that the warning before a task names, apart from the task's own purpose.
const fn announced_loss(kind: Maintenance) -> Option<Act> {
    match kind {
        Maintenance::Restore | Maintenance::Upgrade => Some(Act::DropUnreplicated),
        Maintenance::Detach => None,
    }
}

/// Describes a task that has not ended, as the reason why another one cannot begin.
pub fn describe_maintenance(detail: &StatusDetail, name: &str) -> Option<String> {
    match detail.restrictions.maintenance()? {
        (Maintenance::Detach, of) => Some(format!("detached {of}; see: hastmonctl explain {name}")),
        _ => Some(detail.restrictions.describe_maintenance(name)?.to_string()),
    }
}

/// Where the database runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Place {
    /// No node is known to run it.
    #[default]
    Nowhere,
    /// This node runs the database, but a quorum has not yet recorded its copy as in sync.
    HereUnrecorded,
    /// This node runs the database.
    Here,
    /// Another node runs it.
    Elsewhere,
}

/// The state of the cluster and of this node's server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    /// The local daemon answers and reaches a quorum, so it knows of every recorded change.
    pub has_quorum: bool,
    /// The operator has stated that all missing hosts are off, which takes the place of a quorum.
    pub is_taken_over: bool,
    /// Restrictions of a task on this node are in effect.
    pub is_reserved: bool,
    /// They are not, so another node may have run the database since. A later stop or drain does not change that.
    pub has_ended: bool,
    /// A command on another node has lifted them.
    pub has_ended_elsewhere: bool,
    /// This node's copy works and is in sync, so it is the cluster's data, whatever a task has done to it earlier.
    pub is_in_sync: bool,
    /// The data from before an upgrade is configured and not held, so the converted data may lack writes.
    pub uses_old_data: bool,
    /// An unreachable node may still be serving, and the operator has not stated that it is off.
    pub has_unseen_primary: bool,
    /// Where the database runs.
    pub place: Place,
    /// No process uses this node's data.
    pub is_server_down: bool,
    /// Another node has an in-sync copy.
    pub has_other_copy: bool,
    /// This node's copy is not in the in-sync set, so it may lack writes.
    pub is_outdated: bool,
    /// The loss for whose confirmation this node's server waits.
    pub pending_loss: Option<Act>,
}

impl Facts {
    /// The facts in the local daemon's status, without those about files and processes. The operator has stated that the
    /// hosts in `off` are off.
    pub fn new(detail: &StatusDetail, off: &[String]) -> Self {
        let (me, copies) = (&detail.node, || detail.replication.iter().flat_map(|data| &data.copies));
        let own = copies().find(|copy| copy.node == *me);
        let are_all_off = !off.is_empty() && detail.missing_nodes().iter().all(|node| off.contains(node));
        let is_taken_over = are_all_off && detail.reachable < Some(detail.needed);
        let is_recorded = (is_taken_over || !detail.is_forced)
            && own.is_some_and(|own| own.is_in_sync && own.state == Some(CopyState::Writable));
        let is_reserved = detail.restrictions.maintenance().is_some_and(|(_, of)| of.node == *me);
        let others = || copies().filter(|copy| copy.node != *me);
        let has_other_copy = others().any(|copy| copy.is_in_sync);
        let drains = || others().map(|copy| detail.restrictions.get(&Scope::Node(copy.node.clone())));
        // The promotion lifts the stop. If an operator had drained the other nodes before, the task has nothing else left.
        let is_promoting = detail.restrictions.get(&Scope::Everywhere).is_some_and(|stop| {
            let mut drains = drains().map(|drain| drain.filter(|it| !it.is_lifted && it.maintenance.is_none()));
            stop.is_lifted
                && stop.node == *me
                && drains.all(|drain| drain.is_some_and(|it| it.since_unix_s <= stop.since_unix_s))
        });
        Self {
            // A node with a lease has a quorum, even if it is one of two and the other is off.
            has_quorum: is_taken_over
                || detail.reachable >= Some(detail.needed)
                || (detail.runs_on.is_some() && !detail.is_forced),
            is_taken_over,
            is_reserved,
            has_ended: !is_reserved && !is_promoting,
            has_ended_elsewhere: !is_reserved && drains().flatten().any(|drain| drain.is_lifted && drain.node != *me),
            is_in_sync: own.is_some_and(|own| own.is_in_sync && own.state.is_some_and(CopyState::is_promotable)),
            has_unseen_primary: detail.unseen_primaries.iter().any(|node| !off.contains(node)),
            place: match &detail.runs_on {
                None => Place::Nowhere,
                Some(node) if node != me => Place::Elsewhere,
                Some(_) if is_recorded => Place::Here,
                Some(_) => Place::HereUnrecorded,
            },
            has_other_copy,
            is_outdated: own.is_some_and(|own| !own.is_in_sync),
            pending_loss: detail.pending_loss,
            ..Self::default()
        }
    }

    /// Whether another node may have writes that the task's data lacks, and whose loss nobody has accepted.
    fn is_overruled(self) -> bool {
        self.place == Place::Elsewhere || (self.has_ended && self.has_other_copy)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Do(Ask),
    /// Waits for a quorum, and then chooses between continuing and undoing. True: the operator wants the undo.
    Choose(Stage, bool),
    AwaitServerDown,
    /// Forces the promotion, again after a restart of the daemon, until the quorum has recorded it.
    Promote,
    /// Lets the old data start here first. The operator may repeat the task here, and after a detach no other node has it all.
    RunHere,
    /// Lifts the restrictions that are left.
    End,
}

/// A task, or the rest of one.
#[derive(Clone, Debug)]
pub struct Task {
    kind: Maintenance,
    resource: String,
    /// The time limit of each wait.
    patience: Duration,
    steps: VecDeque<Step>,
    stage: Option<Stage>,
    /// The request whose reply is awaited.
    asked: Option<Ask>,
    /// When the present step began, and when it last acted.
    since: Option<Instant>,
    acted_at: Option<Instant>,
    /// Why the present step has not finished.
    obstacle: Option<String>,
    outcome: Outcome,
    /// Why the task is undone, unless the operator has asked for that.
    failure: Option<String>,
}

impl Task {
    /// A task that is prepared and confirmed.
    pub fn begin(kind: Maintenance, resource: &str, patience: Duration) -> Self {
        let first = [
            Ask::Store(Some(Stage::Stopping)),
            Ask::Hold(Some(Hold::Down)),
            Ask::Operate(Operation::BeginMaintenance(kind)),
        ];
        let mut task = Self::resume(kind, resource, patience, Stage::Stopping, false);
        task.steps = first.map(Step::Do).into();
        task.steps.extend([Step::AwaitServerDown, Step::Do(Ask::Store(Some(Stage::Working)))]);
        task.steps.extend(task.work());
        task
    }

    /// Continues a task that has reached `stage`, or undoes it if that is impossible or the operator `wants_undo`.
    pub fn resume(kind: Maintenance, resource: &str, patience: Duration, stage: Stage, wants_undo: bool) -> Self {
        let (steps, stage, resource) = ([Step::Choose(stage, wants_undo)].into(), Some(stage), resource.into());
        Self {
            kind,
            resource,
            patience,
            steps,
            stage,
            asked: None,
            since: None,
            acted_at: None,
            obstacle: None,
            outcome: Outcome::Done,
            failure: None,
        }
    }

    /// How the task has ended.
    pub const fn outcome(&self) -> Outcome {
        self.outcome
    }

    fn work(&self) -> Vec<Step> {
        let work = [Ask::Hold(Some(Hold::Untouched)), Ask::CarryOut].map(Step::Do).into_iter();
        match self.kind {
            Maintenance::Detach => work.chain([Ask::Hold(None), Ask::Store(None)].map(Step::Do)).collect(),
            _ => work.chain([Step::Do(Ask::Store(Some(Stage::Promoting)))]).chain(Self::promotion()).collect(),
        }
    }

    fn promotion() -> [Step; 6] {
        let [configure, release, ending, end] =
            [Ask::Configure { is_new: true }, Ask::Hold(None), Ask::Store(Some(Stage::Ending)), Ask::Store(None)]
                .map(Step::Do);
        [configure, release, Step::Promote, ending, Step::End, end]
    }

    fn undo(&mut self) {
        // A later run must also know whether the task has touched the data.
        let stage = if self.stage == Some(Stage::Stopping) { Stage::Stopping } else { Stage::Undoing };
        let asks = [Ask::Store(Some(stage)), Ask::TakeBack, Ask::Configure { is_new: false }, Ask::Hold(None)];
        (self.steps, self.outcome) = (asks.map(Step::Do).into(), Outcome::Undone);
        let has_old_data = match self.kind {
            Maintenance::Detach => true,
            Maintenance::Upgrade => matches!(self.stage, Some(Stage::Stopping | Stage::Working)),
            // A restore may begin on any node.
            Maintenance::Restore => false,
        };
        self.steps.extend(has_old_data.then_some(Step::RunHere));
        self.steps.extend([Step::End, Step::Do(Ask::Store(None))]);
    }

    fn lapse(&mut self) {
        (self.steps, self.outcome) = ([Ask::Hold(None), Ask::Store(None)].map(Step::Do).into(), Outcome::Lapsed);
    }

    /// The restrictions may have been lifted on another node, which has taken writes since.
    fn choose(&mut self, stage: Stage, wants_undo: bool, facts: Facts) -> Result<(), String> {
        let is_only_copy = !facts.has_other_copy && facts.place != Place::Elsewhere;
        let may_have_writes = matches!(facts.place, Place::Here | Place::HereUnrecorded) || is_only_copy;
        match stage {
            Stage::Working if facts.is_reserved && !wants_undo && self.kind != Maintenance::Upgrade => {
                self.steps = self.work().into();
            }
            Stage::Promoting if facts.uses_old_data => self.undo(),
            Stage::Promoting if facts.has_ended && facts.is_in_sync => self.lapse(),
            Stage::Ending if facts.has_ended_elsewhere => self.lapse(),
            Stage::Promoting | Stage::Ending if wants_undo && (may_have_writes || stage == Stage::Ending) => {
                return Err(format!("the {} can no longer be undone", self.kind));
            }
            Stage::Promoting if may_have_writes || (!facts.is_overruled() && !wants_undo) => {
                self.steps = Self::promotion().into();
            }
            Stage::Ending => self.steps = [Step::End, Step::Do(Ask::Store(None))].into(),
            _ => self.undo(),
        }
        Ok(())
    }

    /// Takes the first step, which needs facts. Returns a request, or what it waits for; neither once it is done.
    fn decide(&mut self, now: Instant, facts: Facts) -> Result<Result<Option<Ask>, &'static str>, String> {
        let is_due = self.acted_at.is_none_or(|at| now.since(at) >= REPEAT_INTERVAL);
        let no_quorum = "the daemon does not answer, or reaches no quorum";
        let unseen = "an unreachable node MAY STILL BE SERVING";
        Ok(match self.steps.front().cloned() {
            Some(Step::AwaitServerDown) if facts.has_unseen_primary => Err(unseen),
            Some(Step::AwaitServerDown) if !facts.is_server_down || facts.place != Place::Nowhere => {
                Err("the server does not stop")
            }
            // This node was cut off before the others heard of the task. The quorum that has recorded the task has also
            // sent its in-sync set. Only a restore may replace another node's writes.
            Some(Step::AwaitServerDown) if facts.is_outdated && self.kind != Maintenance::Restore => {
                return Err("this node's copy is no longer in sync, so another node may have newer data".into());
            }
            Some(Step::AwaitServerDown) | Some(Step::Do(_)) | None => Ok(None),
            _ if !facts.has_quorum => Err(no_quorum),
            Some(Step::Choose(stage, wants_undo)) => {
                self.choose(stage, wants_undo, facts)?;
                self.steps.push_front(Step::Choose(stage, wants_undo));
                Ok(None)
            }
            Some(Step::Promote | Step::RunHere) if facts.place == Place::Here => Ok(None),
            Some(Step::RunHere) if facts.is_outdated && self.may_run_elsewhere() => Ok(None),
            Some(Step::Promote) if facts.is_overruled() => {
                return Err("it was ended on another node".into());
            }
            Some(Step::Promote) if facts.has_unseen_primary => Err(unseen),
            Some(Step::Promote | Step::RunHere) if facts.pending_loss.is_some() && is_due => {
                Ok(facts.pending_loss.map(|loss| self.confirm(loss)).transpose()?)
            }
            Some(Step::Promote) if facts.place == Place::Nowhere && is_due => Ok(Some(Ask::Force)),
            // A server that was started without hastmon must first become a standby.
            Some(Step::RunHere | Step::End) if facts.is_taken_over && facts.place == Place::Nowhere => {
                if is_due && (facts.is_in_sync || facts.is_outdated) {
                    Ok(Some(Ask::Force))
                } else {
                    Err("the server does not start")
                }
            }
            Some(Step::RunHere | Step::End) if !facts.is_reserved && self.acted_at.is_none() => Ok(None),
            Some(Step::RunHere) if self.acted_at.is_none() => Ok(Some(Ask::Operate(Operation::LiftMaintenanceStop))),
            Some(Step::Promote | Step::RunHere) => Err("the server does not start"),
            Some(Step::End) if is_due => Ok(Some(Ask::Operate(Operation::EndMaintenance))),
            Some(Step::End) => Err("a quorum has not recorded its end"),
        })
    }

    /// The operator has agreed only to the loss that the task's warning names.
    fn confirm(&self, loss: Act) -> Result<Ask, String> {
        if announced_loss(self.kind) == Some(loss) {
            return Ok(Ask::Confirm(loss));
        }
        Err(format!(
            "the server cannot start without {loss}, which the {} has not announced. To accept that: hastmonctl replica confirm {}",
            self.kind, self.resource
        ))
    }

    /// Whether the undo only prefers this node, because the task has not touched the data.
    fn may_run_elsewhere(&self) -> bool {
        self.steps.front() == Some(&Step::RunHere) && self.stage == Some(Stage::Stopping)
    }

    fn finish_step(&mut self) {
        self.steps.pop_front();
        (self.since, self.acted_at, self.obstacle) = (None, None, None);
    }

    /// Undoes the task if the new data is not complete. Otherwise the task stays as it is, and the command ends.
    fn fail(&mut self, why: &str) -> Option<Next<Ask>> {
        let (name, kind, why) = (&self.resource, self.kind, why.trim_end_matches('.'));
        let is_choosing = matches!(self.steps.front(), Some(Step::Choose(..)));
        if self.outcome == Outcome::Done && !is_choosing && matches!(self.stage, Some(Stage::Stopping | Stage::Working))
        {
            (self.failure, self.since, self.acted_at) = (Some(why.into()), None, None);
            self.undo();
            return None;
        }
        let cause =
            self.failure.as_ref().map(|first| format!("{first}. The undo has failed too: ")).unwrap_or_default();
        Some(Next::End(Err(Failure::Refused(format!(
            "{cause}{why}. The {kind} of {name} has NOT ENDED. Look for the cause with hastmonctl explain {name}, and then \
             run here: hastmonctl postgresql continue {name}"
        )))))
    }

    fn ask(&mut self, wait: Duration, ask: Ask) -> Next<Ask> {
        self.asked = Some(ask.clone());
        Next::Round(wait, [ask].into())
    }

    /// Handles the reply to the last request. Returns `None` if the next step can begin.
    fn read(&mut self, now: Instant, ask: &Ask, reply: Result<Option<Facts>, Failure>) -> Option<Next<Ask>> {
        let is_late = now.since(*self.since.get_or_insert(now)) >= self.patience;
        let waits_for = match (self.steps.front(), reply) {
            (Some(Step::Do(_)), Ok(_)) => {
                if let Ask::Store(stage) = ask {
                    self.stage = *stage;
                }
                self.finish_step();
                return None;
            }
            // The daemon may be restarting.
            (Some(Step::Do(Ask::Configure { .. })), Err(Failure::Unsent(_) | Failure::Lost(_))) if !is_late => {
                return Some(self.ask(REPEAT_INTERVAL, ask.clone()));
            }
            (Some(Step::Do(_)), Err(failure)) => return self.fail(&failure.to_string()),
            (Some(Step::End), Ok(_)) if matches!(ask, Ask::Operate(_)) => {
                self.finish_step();
                return None;
            }
            (_, Ok(_)) if *ask != Ask::Look => return None,
            (Some(Step::RunHere), Err(failure)) if *ask != Ask::Look => {
                self.acted_at = None;
                failure.to_string()
            }
            (_, Err(failure)) => failure.to_string(),
            (_, Ok(facts)) => match self.decide(now, facts.unwrap_or_default()) {
                Err(why) => return self.fail(&why),
                Ok(Ok(None)) => {
                    self.finish_step();
                    return None;
                }
                Ok(Ok(Some(_))) if is_late => "it makes no progress".into(),
                Ok(Ok(Some(ask))) => {
                    self.acted_at = Some(now);
                    return Some(self.ask(Duration::ZERO, ask));
                }
                Ok(Err(why)) => why.into(),
            },
        };
        if !is_late {
            self.obstacle = Some(waits_for);
            Some(self.ask(POLL_INTERVAL, Ask::Look))
        } else if self.may_run_elsewhere() {
            self.finish_step();
            None
        } else {
            self.fail(&waits_for)
        }
    }
}

impl Procedure for Task {
    type Ask = Ask;
    /// Only [`Ask::Look`] has facts in its answer.
    type Answer = Option<Facts>;

    fn step(&mut self, now: Instant, replies: Replies<Self::Answer>, shown: &mut String) -> Next<Ask> {
        if let Some((ask, reply)) = self.asked.take().zip(replies.into_iter().next())
            && let Some(next) = self.read(now, &ask, reply)
        {
            return next;
        }
        let (name, kind) = (&self.resource, self.kind);
        let ask = match self.steps.front() {
            Some(Step::Do(ask)) => ask.clone(),
            Some(_) => Ask::Look,
            None => {
                let failure =
                    self.failure.as_ref().map(|why| format!("{why}. The {kind} was undone: {name} keeps its data."));
                return Next::End(failure.map_or(Ok(()), |text| Err(Failure::Refused(text))));
            }
        };
        *shown += &match ask {
            Ask::Store(Some(Stage::Stopping)) if self.outcome == Outcome::Done => {
                format!("Stopping {name} for the {kind}.\n")
            }
            Ask::Store(Some(Stage::Working)) => format!("Carrying out the {kind}.\n"),
            Ask::Configure { is_new: true } => format!("Starting {name} with the new data.\n"),
            Ask::TakeBack => format!("Undoing the {kind}.\n"),
            _ => String::new(),
        };
        self.ask(Duration::ZERO, ask)
    }

    fn waits_for(&self) -> Option<String> {
        let (name, kind) = (&self.resource, self.kind);
        match self.asked {
            Some(Ask::CarryOut | Ask::TakeBack) => Some(format!("{name}: the {kind} is still working on the data")),
            _ => self.obstacle.as_ref().map(|obstacle| format!("{name}: so far, {obstacle}")),
        }
    }
}

#[cfg(test)]
mod tests;
