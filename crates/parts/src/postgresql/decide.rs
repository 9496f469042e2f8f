//! Chooses the next step for this node's copy. No I/O.

use hastmon_replica::{Act, Approval, Evidence, Facts, Goal, Refusal, Relation, authorize};

use super::need::Method;
use super::processes::Phase;

/// The server's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    Down,
    /// Started, but without a postmaster.pid yet.
    Launched,
    Standby(Phase),
    /// It may accept writes, so only the worker may stop it.
    Primary(Phase),
    /// Something else has started these two.
    ForeignStandby,
    ForeignPrimary,
}

/// The state of a copy that is not being rebuilt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub(super) server: Server,
    pub(super) has_data: bool,
    /// The rebuild that the copy needs, if it could begin now.
    pub(super) planned: Option<Method>,
    pub(super) facts: Facts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    RunPrimary,
    RunStandby,
    Start,
    Stop,
    /// Stops a standby that lacks hastmon's settings.
    StopForeign,
    Rebuild(Approval),
    /// Stops a server that must not be taken for a copy of the primary, and leaves its data as it is.
    Reject,
    AwaitPlan,
    AwaitStart,
    AwaitRecovery,
    AwaitShutdown,
    ReportForeign,
    ReportEmpty,
    ReportDown,
}

/// Whether the goal asks for a running standby.
pub(super) const fn may_act(goal: &Goal) -> bool {
    matches!(goal, Goal::Standby | Goal::Follow { .. })
}

/// The next step, and why the gate refuses a rebuild that is needed.
pub(super) fn decide(goal: &Goal, seen: &Observed, evidence: &Evidence) -> (Step, Option<Refusal>) {
    let usual = without_rebuild(goal, seen);
    if !matches!(goal, Goal::Follow { .. }) || matches!(seen.server, Server::Primary(_) | Server::ForeignPrimary) {
        return (usual, None);
    }
    let is_unrelated = seen.facts.relation == Relation::Unrelated;
    let act = seen.planned.map(Method::act).or((is_unrelated || seen.facts.is_ordered).then_some(Act::Clone));
    match act.map(|act| authorize(act, &seen.facts, evidence)) {
        None => (usual, None),
        Some(Ok(approval)) if seen.planned.is_some() => (Step::Rebuild(approval), None),
        Some(Ok(_)) => (Step::AwaitPlan, None),
        Some(Err(refusal)) if is_unrelated || !seen.has_data => (Step::Reject, Some(refusal)),
        // The operator can query the standby before deciding.
        Some(Err(refusal)) => (usual, Some(refusal)),
    }
}

fn without_rebuild(goal: &Goal, seen: &Observed) -> Step {
    match seen.server {
        Server::Primary(Phase::Ready) => Step::RunPrimary,
        Server::Primary(_) => Step::AwaitShutdown,
        Server::ForeignStandby if may_act(goal) => Step::StopForeign,
        // In the role init, an operator may run the server by hand.
        Server::ForeignPrimary | Server::ForeignStandby => Step::ReportForeign,
        _ if *goal == Goal::Stop => Step::Stop,
        _ if !seen.has_data => Step::ReportEmpty,
        Server::Standby(Phase::Starting) => Step::AwaitRecovery,
        Server::Standby(Phase::Ready) => Step::RunStandby,
        Server::Standby(Phase::Stopping) if may_act(goal) => Step::Stop,
        Server::Standby(Phase::Stopping) => Step::AwaitShutdown,
        _ if !may_act(goal) => Step::ReportDown,
        Server::Launched => Step::AwaitStart,
        Server::Down => Step::Start,
    }
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{CopyId, Member, Rebuild, Upstream};

    use super::*;

    const READY: Server = Server::Standby(Phase::Ready);

    fn follow() -> Goal {
        let member = Member { node: "a".into(), copy: CopyId(1) };
        let primary = Upstream { member, epoch: 1, hosts: Vec::new(), port: None, database: None, generation: 1 };
        Goal::Follow { primary, rebuild: Rebuild::IfNeeded }
    }

    #[test]
    fn order_replaces_only_a_standby_that_follows() {
        let facts = Facts { has_left_set: true, is_ordered: true, ..Facts::default() };
        let rebuild = Step::Rebuild(authorize(Act::Clone, &facts, &Evidence::default()).unwrap());
        for (goal, server, step) in [
            (follow(), READY, rebuild),
            (follow(), Server::Primary(Phase::Ready), Step::RunPrimary),
            (follow(), Server::ForeignPrimary, Step::ReportForeign),
            (Goal::Standby, Server::Down, Step::Start),
            (Goal::Standby, Server::Standby(Phase::Starting), Step::AwaitRecovery),
            (Goal::Observe, Server::Down, Step::ReportDown),
            (Goal::Lead { epoch: 1, wait_for: None }, Server::Down, Step::ReportDown),
            (Goal::Stop, READY, Step::Stop),
            (Goal::Stop, Server::ForeignStandby, Step::ReportForeign),
        ] {
            let seen = Observed { server, has_data: true, planned: Some(Method::Clone), facts };
            assert_eq!(decide(&goal, &seen, &Evidence::default()), (step, None), "{goal:?} {server:?}");
        }
    }

    #[test]
    fn refused_data_is_left_alone() {
        for (relation, has_data, planned, step, refusal) in [
            (Relation::Unknown, true, Some(Method::Rewind), Step::RunStandby, Refusal::OwnWrites(None)),
            (Relation::Unknown, false, Some(Method::Clone), Step::Reject, Refusal::OwnWrites(None)),
            (Relation::Unrelated, true, None, Step::Reject, Refusal::Unrelated),
        ] {
            let facts = Facts { relation, has_left_set: true, has_room: true, ..Facts::default() };
            let seen = Observed { server: READY, has_data, planned, facts };
            assert_eq!(decide(&follow(), &seen, &Evidence::default()), (step, Some(refusal)));
        }
    }
}
