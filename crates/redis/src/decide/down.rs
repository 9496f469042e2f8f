//! Decides how a server comes to run: launches it, finds out whether its files keep it from starting, and has them
//! repaired or replaced.
//!
//! The server's messages are only quoted. The files count as the cause once the server has failed with them, has started
//! without them, and has failed with them again. That covers every kind of damage, and spares them for all other causes.

use hastmon_replica::{
    Act, Ancestry, CopyState, Diagnosis, Evidence, Goal, Position, Rebuild, Refusal, Remedy, Report, authorize,
};

use super::{Decision, Facts, Step, discard, is_ordered};

/// What is known about the reason why the server does not start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum StartFailure {
    /// No launch has failed, or the server fails without its files too.
    #[default]
    Nothing,
    /// A launch has failed, and a trial without the files is due.
    Failed,
    /// The server has started in the trial.
    StartsWithoutFiles,
    /// The server has failed with the same files again.
    Unloadable,
}

impl StartFailure {
    /// The diagnosis after a server has exited before it had loaded its data.
    pub(crate) const fn after_exit(self, was_trial: bool) -> Self {
        match (self, was_trial) {
            (Self::Failed, true) => Self::Nothing,
            (_, true) => self,
            (Self::Nothing | Self::Failed, false) => Self::Failed,
            (Self::StartsWithoutFiles | Self::Unloadable, false) => Self::Unloadable,
        }
    }
}

/// The result of reading the append-only files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Damage {
    #[default]
    Unexamined,
    /// The files are being read or repaired.
    InWork,
    /// A repair drops no command that could be read.
    Harmless,
    /// A repair drops the commands after the damage.
    Lossy,
    /// No repair is known.
    Unknown,
}

/// A server that is not running, or that tries again to load files that it has rejected.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Down<'a> {
    pub(crate) diagnosis: StartFailure,
    pub(crate) damage: Damage,
    /// No server runs, and the pause after the last launch is over.
    pub(crate) may_launch: bool,
    /// The history of unloadable files and its end, as far as they are recorded.
    pub(crate) recorded: Option<(&'a Ancestry, Position)>,
    /// There is room to keep unloadable files beside a new copy.
    pub(crate) has_room: bool,
}

/// The state of a server that was launched without its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trial {
    Starting,
    Started,
    /// The server rejects hastmon, so it may be another one than that of the trial.
    Inconclusive,
}

pub(crate) const fn wants_server(goal: &Goal) -> bool {
    matches!(goal, Goal::Standby | Goal::Follow { .. })
}

pub(super) fn starting(facts: &Facts<'_>) -> Decision {
    match facts.launch_error {
        Some(why) => facts.report(CopyState::Failed, format!("the server does not start: {why}")),
        None => facts.report(CopyState::Preparing, "starting the server"),
    }
}

pub(super) fn decide_in_trial(goal: &Goal, facts: &Facts<'_>, trial: Trial) -> Decision {
    starting(facts).taking((trial != Trial::Starting || !wants_server(goal)).then_some(Step::EndTrial))
}

pub(super) fn decide_while_down(goal: &Goal, facts: &Facts<'_>, down: &Down<'_>, evidence: &Evidence) -> Decision {
    if !wants_server(goal) {
        return Decision { step: None, report: Report::default() };
    }
    let launch = down.may_launch.then_some(Step::Launch);
    let judged = hastmon_replica::Facts { is_empty: down.damage == Damage::Harmless, ..Default::default() };
    match (down.diagnosis, down.damage) {
        (StartFailure::Nothing, _) => starting(facts).taking(launch),
        (StartFailure::Failed, _) => starting(facts).taking(Some(Step::LaunchTrial)),
        (_, Damage::Unexamined) => repairing(facts).taking(Some(Step::Examine)),
        (_, Damage::InWork) => repairing(facts),
        (StartFailure::StartsWithoutFiles, _) => match authorize(Act::TrimLog, &judged, evidence) {
            Ok(approval) => repairing(facts).taking(Some(Step::Repair(approval))),
            Err(_) => starting(facts).taking(launch),
        },
        (StartFailure::Unloadable, _) => {
            let decision = give_up_files(goal, facts, down, evidence);
            // The cause may end, for example a lack of memory.
            Decision { step: decision.step.or(launch), ..decision }
        }
    }
}

fn repairing(facts: &Facts<'_>) -> Decision {
    facts.report(CopyState::Preparing, "checking and repairing the server's files")
}

fn give_up_files(goal: &Goal, facts: &Facts<'_>, down: &Down<'_>, evidence: &Evidence) -> Decision {
    let Facts { resource, node, .. } = *facts;
    let mut judged = hastmon_replica::Facts { has_room: down.has_room, ..Default::default() };
    if let Goal::Follow { rebuild, .. } = goal {
        if let Some((ancestry, position)) = down.recorded {
            judged.relation = ancestry.compare(position.offset, &evidence.primary, u64::MAX);
            (judged.origin, judged.position) = (ancestry.origin, Some(position));
        }
        judged.has_left_set = *rebuild != Rebuild::Forbidden;
        judged.is_ordered = is_ordered(goal, Some(facts.idle_copy));
        return match authorize(Act::Clone, &judged, evidence) {
            Ok(approval) => discard(facts, approval),
            Err(refusal) => unloadable(facts, refusal.explain(resource, node), Some(refusal)),
        };
    }
    let is_repairable = down.damage == Damage::Lossy;
    match authorize(Act::DropDamaged, &judged, evidence) {
        Ok(approval) if is_repairable => repairing(facts).announcing(approval, Step::Repair(approval)),
        Ok(approval) => discard(facts, approval),
        Err(_) if evidence.has_spare => unloadable(facts, "waiting for a primary to copy from".into(), None),
        Err(refusal) => {
            let loss = if is_repairable { "Or to cut the log there" } else { "Or to start empty" };
            let remedies =
                [Remedy::rebuild("To use another node's data", resource, node), Remedy::confirm(loss, resource, node)];
            unloadable(facts, Diagnosis::new("it is left as it is", remedies), Some(refusal))
        }
    }
}

/// The report names a copy, so that an operator can order its replacement.
fn unloadable(facts: &Facts<'_>, next: Diagnosis, refused: Option<Refusal>) -> Decision {
    let what = format!("the server cannot load its files: {}", facts.launch_error.unwrap_or_default());
    let report = facts.report(CopyState::Failed, next.after(&what)).report;
    Decision { step: None, report: Report { copy: Some(facts.idle_copy), refused, ..report } }
}
