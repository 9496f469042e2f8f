//! Chooses the next step for this node's copy: a takeover, a start, a stop or a rebuild. No I/O.

use hastmon_replica::{Act, Approval, Evidence, Facts, Goal, Refusal, Relation, authorize};

use super::hold::Hold;
use super::need::{Method, Need};
use super::processes::Phase;
use super::rebuild::Mark;
use super::side::Marks;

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

/// Whether the server may be started as a standby. A running server is taken over only if it may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Clearance {
    /// What the copy waits for.
    Pending(&'static str),
    /// The obstacle, with its remedy.
    Blocked(String),
    Given {
        /// The start would empty unlogged tables that hastmon has never managed.
        loses_rows: bool,
    },
}

/// The state of a copy that is not being rebuilt.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) server: Server,
    pub(super) has_data: bool,
    /// The directory holds files that are neither usable data nor the remains of a rebuild.
    pub(super) is_damaged: bool,
    /// hastmon has never managed a server in this directory.
    pub(super) is_new: bool,
    pub(super) clearance: Clearance,
    /// The delay after a failed start is over.
    pub(super) is_start_due: bool,
    /// The rebuild that the copy needs, if it could begin now.
    pub(super) planned: Option<Method>,
    pub(super) facts: Facts,
}

impl Observed {
    /// A copy of which only the processes are known.
    pub(super) fn new(server: Server) -> Self {
        Self {
            server,
            has_data: false,
            is_damaged: false,
            is_new: false,
            clearance: Clearance::Pending("examining the server"),
            is_start_due: false,
            planned: None,
            facts: Facts::default(),
        }
    }

    /// Whether a server runs that is not part of the resource yet.
    pub(super) const fn awaits_takeover(&self) -> bool {
        self.is_new && matches!(self.server, Server::ForeignPrimary | Server::ForeignStandby)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Makes a running server part of the resource, so that it can be stopped.
    TakeOver,
    /// Leaves the server running or stopped, because it has no clearance.
    AwaitClearance,
    /// Leaves the server running or stopped, because the gate protects its unlogged tables.
    KeepUnlogged(Refusal),
    RunPrimary,
    RunStandby,
    Start(Approval),
    AwaitRetry,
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
    ReportDamage,
    ReportEmpty,
    ReportDown,
}

/// Whether the goal asks for a running standby.
pub(super) const fn may_act(goal: &Goal) -> bool {
    matches!(goal, Goal::Standby | Goal::Follow { .. })
}

/// How far the marks of a task let hastmon manage the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Access<'a> {
    /// The goal for [`decide`].
    Pursue(&'a Goal),
    /// A task runs servers of its own on the data.
    Held,
    Detached,
    /// A mark may exist, so nothing is started or rebuilt. The text has the error.
    Unknown(String),
}

/// The first decision of a step. It precedes the examination of the copy, which connects to the server and writes an ID.
pub(super) fn access<'a>(goal: &'a Goal, marks: &Marks) -> Access<'a> {
    if Hold::is_exclusive(marks) {
        Access::Held
    } else if marks.detached.is_present() {
        Access::Detached
    } else if !may_act(goal) {
        Access::Pursue(goal)
    } else if marks.hold.is_present() {
        Access::Pursue(&Goal::Stop)
    } else if let Err(why) = marks.hold.get().and(marks.detached.get()) {
        Access::Unknown(why)
    } else {
        Access::Pursue(goal)
    }
}

/// The next step, and why the gate refuses a rebuild that is needed.
pub(super) fn decide(goal: &Goal, seen: &Observed, evidence: &Evidence) -> (Step, Option<Refusal>) {
    if seen.awaits_takeover() && may_act(goal) {
        if seen.is_damaged {
            return (Step::ReportDamage, None);
        }
        // Beside a primary of the cluster, the server must stop in any case.
        let step = if *goal == Goal::Standby { cleared(seen, evidence).err() } else { None };
        return (step.unwrap_or(Step::TakeOver), None);
    }
    let usual = match without_rebuild(goal, seen, evidence) {
        step if seen.is_damaged && step != Step::Stop => Step::ReportDamage,
        step => step,
    };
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

fn without_rebuild(goal: &Goal, seen: &Observed, evidence: &Evidence) -> Step {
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
        Server::Down => match cleared(seen, evidence) {
            Ok(approval) if seen.is_start_due => Step::Start(approval),
            Ok(_) => Step::AwaitRetry,
            Err(step) => step,
        },
    }
}

/// The approval for a start as a standby, or else the step to take.
fn cleared(seen: &Observed, evidence: &Evidence) -> Result<Approval, Step> {
    let Clearance::Given { loses_rows } = seen.clearance else { return Err(Step::AwaitClearance) };
    let facts = Facts { is_empty: !loses_rows, ..Facts::default() };
    authorize(Act::DropUnreplicated, &facts, evidence).map_err(Step::KeepUnlogged)
}

/// What keeps a copy from being compared with the primary by its own running server.
#[derive(Clone, Copy, Debug)]
pub(super) enum Trouble<'a> {
    Empty,
    /// The remains of a rebuild, which continues by this method.
    Remains(Method),
    /// Damage that has outlasted a repair.
    Damaged,
    KeepsExiting {
        /// The last rebuild, if the copy has not worked since.
        rebuilt: Option<&'a Mark>,
        /// The server has accepted its configuration each time.
        cannot_recover: bool,
    },
}

/// The rebuild to plan even if the copy's WAL matches the primary's.
pub(super) fn needed_rebuild(trouble: Option<Trouble<'_>>, facts: &Facts) -> Option<Need> {
    let why = match trouble {
        _ if facts.is_ordered && facts.has_left_set => "an operator has ordered it",
        Some(Trouble::Empty) if facts.has_left_set => "it has no data",
        Some(Trouble::Remains(method)) if facts.has_left_set => {
            return Some((method, "the last rebuild did not finish"));
        }
        // These are planned for a member of the in-sync set too, because the plan makes it leave.
        Some(Trouble::Damaged) => "its files are damaged",
        Some(Trouble::KeepsExiting { rebuilt: Some(mark), .. }) if mark.is_doubtful() => {
            "it does not start after its rebuild"
        }
        Some(Trouble::KeepsExiting { rebuilt: None, cannot_recover: true }) => {
            "its server cannot recover from its files"
        }
        // A wrong setting is no reason to touch the data, and a second clone would fail like the first.
        _ => return None,
    };
    Some((Method::Clone, why))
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

    fn startable(server: Server) -> Observed {
        let clearance = Clearance::Given { loses_rows: false };
        Observed { has_data: true, clearance, is_start_due: true, ..Observed::new(server) }
    }

    fn start() -> Step {
        Step::Start(cleared(&startable(Server::Down), &Evidence::default()).unwrap())
    }

    #[test]
    fn takeover_and_start_need_clearance_unless_another_node_is_primary() {
        let keep = Step::KeepUnlogged(Refusal::OnlyCopy(Act::DropUnreplicated));
        for (clearance, running, stopped) in [
            (Clearance::Pending(""), Step::AwaitClearance, Step::AwaitClearance),
            (Clearance::Blocked(String::new()), Step::AwaitClearance, Step::AwaitClearance),
            (Clearance::Given { loses_rows: true }, keep, keep),
            (Clearance::Given { loses_rows: false }, Step::TakeOver, start()),
        ] {
            let step = |goal: Goal, server| {
                let seen = Observed { is_new: true, clearance: clearance.clone(), ..startable(server) };
                decide(&goal, &seen, &Evidence::default()).0
            };
            assert_eq!(step(Goal::Standby, Server::ForeignPrimary), running, "{clearance:?}");
            assert_eq!([Goal::Standby, follow()].map(|goal| step(goal, Server::Down)), [stopped; 2], "{clearance:?}");
            assert_eq!(step(follow(), Server::ForeignPrimary), Step::TakeOver);
            assert_eq!(step(Goal::Observe, Server::ForeignPrimary), Step::ReportForeign);
        }
    }

    #[test]
    fn order_replaces_only_a_standby_that_follows() {
        let facts = Facts { has_left_set: true, is_ordered: true, ..Facts::default() };
        let rebuild = Step::Rebuild(authorize(Act::Clone, &facts, &Evidence::default()).unwrap());
        for (goal, server, step) in [
            (follow(), READY, rebuild),
            (follow(), Server::Primary(Phase::Ready), Step::RunPrimary),
            (follow(), Server::ForeignPrimary, Step::ReportForeign),
            (Goal::Standby, Server::Down, start()),
            (Goal::Standby, Server::Standby(Phase::Starting), Step::AwaitRecovery),
            (Goal::Observe, Server::Down, Step::ReportDown),
            (Goal::Lead { epoch: 1, wait_for: None }, Server::Down, Step::ReportDown),
            (Goal::Stop, READY, Step::Stop),
            (Goal::Stop, Server::ForeignStandby, Step::ReportForeign),
        ] {
            let seen = Observed { planned: Some(Method::Clone), facts, ..startable(server) };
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
            let seen = Observed { has_data, planned, facts, ..startable(READY) };
            assert_eq!(decide(&follow(), &seen, &Evidence::default()), (step, Some(refusal)));
        }
    }
}
