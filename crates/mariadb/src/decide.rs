//! Decides the next step of a copy that is not promoted, and what to report about it. Does no I/O.

use std::time::Duration;

use hastmon_replica::{
    Act, Approval, CopyState, Diagnosis, Evidence, Goal, Origin, Position, Rebuild, Refusal, Relation, Remedy, Report,
    Upstream, authorize,
};

use super::gtid::server_of;
use super::link::Order;
use super::observe::{Observation, Receiver};
use super::record::{Damage, Record, Repair, Stage};
use super::standby::Source;

/// A crashed primary waits this long for a successor while another copy could take over. Its recovery would commit the
/// transactions that no replica has received, and it would then need a clone.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(15);
/// A new helper may not have heard of the other copies before this time.
const HEARING_TIME: Duration = Duration::from_secs(3);
/// The receiver is stopped once neither the primary's server nor its helper has been heard for this long. Stopping it
/// takes a second if the host is dead, and a promotion should not wait for that.
pub(super) const SILENCE: Duration = Duration::from_secs(1);
/// The time after which a replica that does not stream is attached again.
const ATTACH_AGAIN_AFTER: Duration = Duration::from_secs(6);
/// A standby that has not answered for this long is restarted.
pub(super) const RESTART_AFTER: Duration = Duration::from_secs(60);
/// A stop waits this long for a server that starts, and then kills it. SIGTERM during its start can hang it for ever.
const START_GRACE: Duration = Duration::from_secs(30);
/// A shutdown that takes this long is ended with SIGKILL, as in MariaDB's own unit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(900);

/// All that is known about the copy.
#[derive(Clone, Copy)]
pub(super) struct Facts<'a> {
    pub(super) resource: &'a str,
    pub(super) node: &'a str,
    pub(super) record: Option<&'a Record>,
    pub(super) server: Server<'a>,
    /// Whether there is room to keep the data beside a clone.
    pub(super) has_room: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Server<'a> {
    /// There is no data, or only the remains of an approved rebuild.
    Empty,
    Down {
        has_crashed: bool,
        lasted: Duration,
        helper_age: Duration,
    },
    /// A server runs that hastmon has not launched.
    Foreign,
    /// The server was told to exit this long ago.
    Ending(Duration),
    /// The server has not answered since its launch, this long ago.
    Starting(Duration),
    /// The server refuses hastmon's session, or has not answered for `hung_for`.
    Silent {
        error: &'a str,
        hung_for: Duration,
    },
    Answering(Answer<'a>),
}

#[derive(Clone, Copy)]
pub(super) struct Answer<'a> {
    pub(super) seen: &'a Observation,
    pub(super) is_prepared: bool,
    pub(super) is_replayed: bool,
    /// The server ID of the primary to which the standby was attached.
    pub(super) upstream: Option<u64>,
    /// The order of the primary's helper, unless that is silent.
    pub(super) order: Option<&'a Order>,
    /// The time since the receiver has received anything, or was given an address.
    pub(super) silent_for: Duration,
    /// Applying the relay log would noticeably delay a promotion.
    pub(super) is_lagging: bool,
    /// The result of a comparison with the primary, if that has found a difference.
    pub(super) damage: Option<&'a Damage>,
    /// The server has crashed, and all that is not in InnoDB has yet to be compared with the primary's.
    pub(super) awaits_comparison: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Launches the server. With an approval, its recovery truncates the binary log.
    Launch(Option<Approval>),
    EndForeign,
    Terminate,
    Kill,
    Prepare,
    /// Stops replication, and records why the copy is no longer the primary's.
    RecordDamage(Damage),
    Replay,
    EndReaders,
    /// Keeps privileged accounts from writing.
    EnforceReadOnly,
    Detach,
    Attach(Source),
    Reconnect {
        acknowledges: bool,
    },
    AcknowledgeAgain,
    Clone(Approval, String),
}

pub(super) struct Decision {
    pub(super) step: Option<Step>,
    pub(super) report: Report,
}

impl Decision {
    fn taking(self, step: impl Into<Option<Step>>) -> Self {
        Self { step: step.into(), ..self }
    }
}

impl Facts<'_> {
    fn report(&self, state: CopyState, detail: &str) -> Decision {
        let copy = self.record.filter(|_| !matches!(self.server, Server::Empty)).map(Record::copy);
        let mut report =
            Report { state, copy, detail: (!detail.is_empty()).then(|| detail.into()), ..Report::default() };
        if let Server::Answering(Answer { seen, is_prepared: true, is_lagging, .. }) = self.server {
            let has_fault = self.record.and_then(Record::fault).is_some();
            let history = if has_fault { seen.applied.clone() } else { seen.history() };
            (report.position, report.database, report.port) = (Some(history.position()), history.database(), seen.port);
            report.ancestry = history.ancestry(None);
            report.backlog = is_lagging.then(|| seen.status.number("Relay_Log_Space"));
            let has_written = |record: &Record| record.stage == Stage::Returned || record.has_own_writes(&seen.applied);
            if has_fault && self.repair().is_none() {
                report.ancestry.origin = Origin::Unknown;
            } else if self.record.is_some_and(has_written) {
                report.ancestry.origin = Origin::OutsidePrimary;
            }
        }
        Decision { step: None, report }
    }

    fn repair(&self) -> Option<Repair> {
        self.record?.repair
    }

    fn is_ordered(&self, rebuild: Rebuild) -> bool {
        self.record.is_some_and(|record| rebuild == Rebuild::Replace(record.copy()))
    }

    /// The facts on which the gate decides about a copy with this report.
    fn judge(
        &self,
        own: &Report,
        (primary, rebuild): (&Upstream, Rebuild),
        evidence: &Evidence,
    ) -> hastmon_replica::Facts {
        let end = Some(Position { generation: 0, offset: u64::MAX });
        let theirs = Report {
            position: end,
            database: primary.database.clone(),
            ancestry: evidence.primary.clone(),
            ..Report::default()
        };
        let relation = match (own.relation_to(&theirs), self.repair()) {
            (_, None) if self.record.and_then(Record::fault).is_some() => Relation::Unknown,
            (relation, Some(Repair::KeepingData)) if relation.is_contained() => Relation::Unknown,
            (relation, _) => relation,
        };
        let is_unused = self.record.is_some_and(|record| record.stage == Stage::Unused)
            && own.position == Some(Position::default());
        hastmon_replica::Facts {
            is_empty: is_unused || matches!(self.server, Server::Empty),
            relation,
            origin: own.ancestry.origin,
            position: own.position,
            has_left_set: rebuild != Rebuild::Forbidden,
            has_room: self.has_room,
            is_ordered: self.is_ordered(rebuild),
        }
    }

    /// Clones the primary if the gate allows it.
    fn rebuild(&self, state: CopyState, why: &str, target: (&Upstream, Rebuild), evidence: &Evidence) -> Decision {
        let decision = self.report(state, why);
        match authorize(Act::Clone, &self.judge(&decision.report, target, evidence), evidence) {
            Ok(approval) => decision.taking(Step::Clone(approval, target.0.member.node.clone())),
            Err(refusal) => {
                let mut decision = self.report(state, "");
                decision.report.detail = Some(refusal.explain(self.resource, self.node).after(why));
                decision.report.refused = Some(refusal);
                decision
            }
        }
    }
}

pub(super) fn decide(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Decision {
    let target = if let Goal::Follow { primary, rebuild } = goal { Some((primary, *rebuild)) } else { None };
    let decision = match (facts.server, target) {
        (Server::Foreign, _) => {
            facts.report(CopyState::Preparing, "the server runs outside hastmon").taking(Step::EndForeign)
        }
        (Server::Empty, Some(target)) => facts.rebuild(CopyState::Empty, "it has no data", target, evidence),
        (Server::Empty, None) => facts.report(CopyState::Empty, ""),
        (_, Some(target)) if facts.is_ordered(target.1) => {
            facts.rebuild(CopyState::Preparing, "an operator wants it replaced", target, evidence)
        }
        (Server::Down { has_crashed, lasted, helper_age }, _) => {
            let expects_successor = helper_age < HEARING_TIME || (evidence.has_spare && lasted < SUCCESSOR_WAIT);
            launch(facts, has_crashed, expects_successor, target, evidence)
        }
        (Server::Ending(lasted), _) => facts
            .report(CopyState::Preparing, "waiting for the server to exit")
            .taking((lasted >= EXIT_TIMEOUT).then_some(Step::Kill)),
        (Server::Starting(_), _) => facts.report(CopyState::Preparing, "starting the server"),
        (Server::Silent { error, hung_for }, _) => {
            facts.report(CopyState::Failed, error).taking((hung_for >= RESTART_AFTER).then_some(Step::Kill))
        }
        (Server::Answering(answer), _) => decide_for_standby(goal, facts, &answer, evidence),
    };
    match (goal, facts.server) {
        (Goal::Stop, Server::Silent { hung_for, .. }) if !hung_for.is_zero() => decision.taking(Step::Kill),
        (Goal::Stop, Server::Starting(lasted)) => decision.taking((lasted >= START_GRACE).then_some(Step::Kill)),
        (Goal::Stop, Server::Ending(_)) => decision,
        (Goal::Stop, Server::Silent { .. } | Server::Answering(_)) => {
            facts.report(CopyState::Preparing, "stopping the server").taking(Step::Terminate)
        }
        (Goal::Stop, Server::Foreign) => facts.report(CopyState::Down, "the server runs outside hastmon"),
        (Goal::Observe | Goal::Lead { .. } | Goal::Stop, _) => decision.taking(None),
        (Goal::Standby | Goal::Follow { .. }, _) => decision,
    }
}

/// Truncation also drops acknowledged commits, so it needs proof that the primary has them. Without that proof, the server
/// recovers all that it has, and is compared afterwards.
fn launch(
    facts: &Facts<'_>,
    has_crashed: bool,
    expects_successor: bool,
    target: Option<(&Upstream, Rebuild)>,
    evidence: &Evidence,
) -> Decision {
    let down = facts.report(CopyState::Down, "");
    let Some(Record { promoted: Some(history), server, .. }) = facts.record.filter(|_| has_crashed) else {
        return down.taking(Step::Launch(None));
    };
    // The end of the log is unknown before the recovery.
    let position = Some(Position { generation: 0, offset: u64::MAX });
    let own = Report {
        position,
        database: history.database(),
        ancestry: history.ancestry(Some(*server)),
        ..Report::default()
    };
    match target.map(|target| authorize(Act::Rewind, &facts.judge(&own, target, evidence), evidence)) {
        Some(Ok(approval)) if approval.ground.is_lossless() => down.taking(Step::Launch(Some(approval))),
        None | Some(Err(Refusal::Member)) if expects_successor => {
            facts.report(CopyState::Down, "the server has ended as primary; its recovery waits for the next primary")
        }
        _ => down.taking(Step::Launch(None)),
    }
}

fn decide_for_standby(goal: &Goal, facts: &Facts<'_>, answer: &Answer<'_>, evidence: &Evidence) -> Decision {
    let seen = answer.seen;
    let Some(record) = facts.record else {
        return facts.report(CopyState::Preparing, "hastmon's record of the data is missing").taking(Step::Terminate);
    };
    if !answer.is_prepared {
        return facts.report(CopyState::Preparing, "starting the server").taking(Step::Prepare);
    }
    if seen.is_log_closed {
        let why = "its binary log has closed, as after a full disk, so the server is restarted";
        return facts.report(CopyState::Preparing, why).taking(Step::Terminate);
    }
    let found = seen.damage(record).map(|why| Damage { why, repair: None }).or_else(|| answer.damage.cloned());
    // These copies may still be the best ones, so they are given up only once there is a primary.
    let has_primary = matches!(goal, Goal::Follow { .. });
    let undone = (record.has_undone_change && has_primary).then(Damage::of_recovery);
    let unreadable = match &record.replay_error {
        Some(why) if has_primary && seen.has_unreadable_relay_log() => {
            Some(Damage { why: why.clone(), repair: Some(Repair::Clone) })
        }
        _ => None,
    };
    if let (None, Some(damage)) = (&record.damage, found.or(undone).or(unreadable)) {
        return facts.report(CopyState::Failed, &damage.why).taking(Step::RecordDamage(damage));
    }
    if let Some(fault) = record.fault() {
        return decide_for_faulty(goal, facts, (record, fault), seen, evidence);
    }
    if !answer.is_replayed || (!seen.is_applying && (seen.has_backlog() || seen.is_receiving())) {
        return facts.report(CopyState::Preparing, "its relay log is not applied yet").taking(Step::Replay);
    }
    match goal {
        Goal::Follow { primary, rebuild } => follow(facts, answer, (primary, *rebuild), evidence),
        Goal::Observe if answer.upstream.map(Receiver::Connected) == Some(seen.receiver) => {
            facts.report(CopyState::Streaming, "")
        }
        Goal::Standby if record.may_lack_commits => unattached(
            facts,
            answer,
            "it has crashed with sync_relay_log=0, and may lack the last commits until it has followed a primary",
        ),
        Goal::Standby if seen.is_receiving() && answer.silent_for >= SILENCE => {
            unattached(facts, answer, "").taking(Step::Detach)
        }
        Goal::Standby => unattached(facts, answer, "").taking(answer.is_lagging.then_some(Step::EndReaders)),
        _ => facts.report(CopyState::Standby, ""),
    }
}

fn decide_for_faulty(
    goal: &Goal,
    facts: &Facts<'_>,
    (record, fault): (&Record, &str),
    seen: &Observation,
    evidence: &Evidence,
) -> Decision {
    let detach = seen.is_receiving().then_some(Step::Detach);
    match (record.repair, goal) {
        (Some(_), Goal::Follow { primary, rebuild }) if detach.is_none() => {
            facts.rebuild(CopyState::Diverged, &format!("{fault:.150}"), (primary, *rebuild), evidence)
        }
        (Some(_), _) => facts
            .report(CopyState::Diverged, &format!("{fault:.250}; it will be cloned from the primary"))
            .taking(detach),
        (None, _) => {
            let Facts { resource, node, .. } = facts;
            let mut decision = facts.report(CopyState::Diverged, "");
            decision.report.detail =
                Some(Diagnosis::new(fault, [Remedy::rebuild("To replace the copy", resource, node)]));
            decision.report.refused = Some(Refusal::OwnWrites(None));
            decision.taking(if record.damage.is_none() { Some(Step::Replay) } else { detach })
        }
    }
}

fn unattached(facts: &Facts<'_>, answer: &Answer<'_>, detail: &str) -> Decision {
    if answer.is_lagging {
        facts.report(CopyState::Preparing, "applying its relay log")
    } else {
        facts.report(CopyState::Standby, detail)
    }
}

fn follow(facts: &Facts<'_>, answer: &Answer<'_>, target: (&Upstream, Rebuild), evidence: &Evidence) -> Decision {
    let (seen, primary, node) = (answer.seen, target.0, &target.0.member.node);
    let connecting = match seen.status.text("Last_IO_Error") {
        "" => unattached(facts, answer, &format!("connecting to {node}")),
        error => unattached(facts, answer, &format!("cannot replicate from {node}: {error}")),
    };
    let Some((server, port)) = server_of(&evidence.primary).zip(primary.port) else { return connecting };
    let is_attached = answer.upstream == Some(server) && seen.is_applying;
    if !is_attached && (seen.is_receiving() || seen.has_backlog()) {
        return connecting.taking(seen.is_receiving().then_some(Step::Detach));
    }
    if is_attached && seen.receiver == Receiver::LacksLog {
        return facts.rebuild(
            CopyState::Diverged,
            &format!("{node} no longer has the binary log that it needs"),
            target,
            evidence,
        );
    }
    if !is_attached && !facts.judge(&connecting.report, target, evidence).relation.is_contained() {
        return facts.rebuild(CopyState::Diverged, &format!("it cannot follow {node}"), target, evidence);
    }
    let is_streaming = is_attached && seen.receiver == Receiver::Connected(server);
    // A member of the in-sync set is compared while it streams, because commits would wait for it.
    let is_kept_out = answer.awaits_comparison && target.1 != Rebuild::Forbidden;
    let decision = match (is_streaming, is_kept_out) {
        (false, _) => connecting,
        (true, true) => {
            facts.report(CopyState::Preparing, "comparing its accounts and tables with the primary's after a crash")
        }
        (true, false) => facts.report(CopyState::Streaming, ""),
    };
    let Some(order) = answer.order else {
        return decision.taking((seen.is_receiving() && answer.silent_for >= SILENCE).then_some(Step::Detach));
    };
    let acknowledges = order.chosen.as_deref() == Some(facts.node);
    let is_stuck = !is_streaming && answer.silent_for >= ATTACH_AGAIN_AFTER && !seen.has_backlog();
    // The entrance of a tunnel gets another port if its earlier one is taken.
    let has_moved = is_attached
        && (seen.status.number("Master_Port") != u64::from(port)
            || !primary.hosts.iter().any(|host| host == seen.status.text("Master_Host")));
    let step = if seen.is_receiving() && seen.acknowledges != acknowledges {
        Some(Step::Reconnect { acknowledges })
    } else if !order.admitted.contains(facts.node) {
        None
    } else if !is_attached || is_stuck || has_moved {
        primary.hosts.first().map(|host| Step::Attach(Source { host: host.clone(), port, server, acknowledges }))
    } else if !seen.is_receiving() {
        (seen.status.number("Last_IO_Errno") == 0 || answer.silent_for >= SILENCE)
            .then_some(Step::Reconnect { acknowledges })
    } else {
        (is_streaming && acknowledges && order.lacks_acknowledgement && !seen.has_backlog())
            .then_some(Step::AcknowledgeAgain)
    };
    decision.taking(step)
}
