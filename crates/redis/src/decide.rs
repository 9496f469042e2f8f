//! Decides the next step of a Redis copy, and what to report about it. Does no I/O.
//!
//! The data is in the server's memory, and a server that is attached to a primary may replace it at any moment. Attaching
//! a server and ending one therefore need the gate's approval.

mod down;

use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_replica::{
    Act, Approval, CopyId, CopyState, Diagnosis, Evidence, Goal, Ground, Rebuild, Refusal, Remedy, Report, Upstream,
    authorize,
};

pub(super) use self::down::{Damage, Down, StartFailure, Trial, wants_server};
use self::down::{decide_in_trial, decide_while_down, starting};
use super::instance::HUNG_AFTER;
use super::keep::Save;

/// The time after which the primary's next address is tried. By default it delays a full synchronization by 5 s.
const NEXT_HOST_AFTER: Duration = Duration::from_secs(10);
/// `NEXT_HOST_AFTER` doubles after each round of addresses. A primary may delay the synchronization for longer,
/// for example while it rewrites a large log, and each change of the address begins that wait again.
const PATIENCE: Backoff = Backoff { first: NEXT_HOST_AFTER, max: Duration::from_secs(160) };
/// The interval for repeating SIGTERM. The server ignores the signal if it cannot save.
const TERMINATE_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// All that is known about the copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) resource: &'a str,
    pub(super) node: &'a str,
    pub(super) server: Server<'a>,
    /// The state of the server that is running now, as of its last answer.
    pub(super) last: &'a Report,
    /// The ID of the copy while no server has answered for it.
    pub(super) idle_copy: CopyId,
    /// Whether the server was a primary without a streaming replica at its last answer.
    pub(super) was_alone: bool,
    /// Whether the gate refused the previous step.
    pub(super) was_refused: bool,
    /// The time since the server was last asked to exit.
    pub(super) terminated_for: Option<Duration>,
    /// Why the last launch failed.
    pub(super) launch_error: Option<&'a str>,
}

/// The server's process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Server<'a> {
    Down(Down<'a>),
    Trial(Trial),
    Suspended,
    Silent(Silence<'a>),
    Answering(Answer<'a>),
}

/// A server that runs, but has not answered this step's query.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silence<'a> {
    pub(super) error: &'a str,
    pub(super) process: i32,
    /// The connection has failed or timed out. Otherwise the server has replied with an error.
    pub(super) is_unreachable: bool,
    /// The server works, but does not let hastmon in.
    pub(super) is_locked_out: bool,
    pub(super) is_promoted: bool,
    /// This helper has launched the server.
    pub(super) is_own_child: bool,
    /// The time since the last answer, or since the launch.
    pub(super) lasted: Duration,
    /// The server is running a slow command, and is not frozen.
    pub(super) is_working: bool,
    /// How long the silence of a working server may last.
    pub(super) busy_timeout: Duration,
}

impl Silence<'_> {
    /// Whether the server is only busy, and may remain so for now.
    pub(super) fn is_excused(&self) -> bool {
        self.is_working && self.lasted < self.busy_timeout
    }
}

/// A server that has answered this step's query.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Answer<'a> {
    pub(super) is_writable: bool,
    /// The server still delays writes after its promotion.
    pub(super) is_blocked: bool,
    pub(super) is_loading: bool,
    /// The host and port of the server's primary.
    pub(super) upstream: Option<(&'a str, u16)>,
    pub(super) is_linked: bool,
    /// The bytes received so far, during a full synchronization.
    pub(super) copied: Option<u64>,
    pub(super) has_backlog: bool,
    /// The data lacks commands that the server counts as received.
    pub(super) has_gaps: bool,
    pub(super) keys: u64,
    /// The time since the link to the primary last worked, or was given a new address.
    pub(super) unlinked_for: Duration,
    /// How often in a row an address of the primary has been given up.
    pub(super) retries: usize,
    pub(super) save: Save,
    /// Why the last attempt to save the data or to set it aside has failed.
    pub(super) save_error: Option<&'a str>,
    pub(super) saves_at_exit: bool,
    /// The present data has been set aside.
    pub(super) is_set_aside: bool,
    pub(super) has_room: bool,
}

/// An action on the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Launch,
    /// Launches the server without its files, to find out whether they keep it from starting.
    LaunchTrial,
    EndTrial,
    /// Reads the append-only files.
    Examine,
    /// Repairs the damage that `Examine` has found.
    Repair(Approval),
    /// Ends the delay of writes that follows a promotion.
    Unblock,
    /// Takes the primary's address from the server, so that its data no longer changes.
    Detach,
    /// Begins a background save.
    Save,
    /// Keeps the saved snapshot, or the files on disk if the server cannot be asked to save.
    SetAside(Ground),
    /// Gives the server an address of the primary. `is_retry` says that it had one of them before.
    Attach {
        approval: Approval,
        host: String,
        port: u16,
        is_retry: bool,
    },
    /// Kills the server, and moves its files aside or removes them. The next server is empty, so it copies everything.
    Discard(Approval),
    /// Asks the server to exit. It saves first if it is configured to.
    Terminate(Approval),
    Kill(Approval),
}

/// The report is valid once the step has succeeded.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub(super) step: Option<Step>,
    pub(super) report: Report,
}

impl Decision {
    fn taking(self, step: Option<Step>) -> Self {
        Self { step, ..self }
    }

    /// Takes a step that the daemon logs, unless it affects no data.
    fn announcing(mut self, approval: Approval, step: Step) -> Self {
        self.report.approved = (approval.ground != Ground::Empty).then_some((approval.act, approval.ground));
        self.taking(Some(step))
    }
}

impl Facts<'_> {
    fn unchanged(&self) -> Decision {
        Decision { step: None, report: self.last.clone() }
    }

    fn report(&self, state: CopyState, detail: impl Into<Diagnosis>) -> Decision {
        Decision { step: None, report: Report { state, detail: Some(detail.into()), ..self.last.clone() } }
    }

    fn refuse(&self, state: CopyState, what: &str, refusal: Refusal) -> Decision {
        let mut decision = self.report(state, refusal.explain(self.resource, self.node).after(what));
        decision.report.refused = Some(refusal);
        decision
    }
}

pub(super) fn decide(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Decision {
    let answer = match &facts.server {
        Server::Down(down) => return decide_while_down(goal, facts, down, evidence),
        Server::Trial(trial) => return decide_in_trial(goal, facts, *trial),
        Server::Suspended => return decide_while_suspended(goal, facts, evidence),
        Server::Silent(silence) => return decide_while_silent(goal, facts, silence, evidence),
        Server::Answering(answer) => answer,
    };
    match goal {
        Goal::Lead { wait_for: Some(_), .. } if answer.is_writable && answer.is_blocked => {
            facts.unchanged().taking(Some(Step::Unblock))
        }
        _ if answer.is_writable => facts.unchanged(),
        Goal::Stop => stop(facts, answer, evidence),
        _ if answer.is_loading => discard_unasked(goal, facts, evidence).unwrap_or_else(|| facts.unchanged()),
        // A link that is up stays, because a primary that is stopping may still send its last writes.
        Goal::Standby if !answer.is_linked => facts.unchanged().taking(detach(answer)),
        Goal::Follow { primary, .. } => follow((goal, primary), facts, answer, evidence),
        _ => facts.unchanged(),
    }
}

/// Whether an operator wants this very copy replaced.
pub(super) fn is_ordered(goal: &Goal, copy: Option<CopyId>) -> bool {
    matches!(goal, Goal::Follow { rebuild: Rebuild::Replace(unwanted), .. } if Some(*unwanted) == copy)
}

/// Whether another copy has the data. A replica stays in the set without a link, until it lacks `max_lag`.
pub(super) fn has_spare(goal: &Goal, was_alone: bool, evidence: &Evidence) -> bool {
    let has_other_primary = matches!(goal, Goal::Follow { .. } | Goal::Stop);
    evidence.has_spare && (has_other_primary || !was_alone)
}

/// Which of the primary's addresses the server uses, if any.
pub(super) fn host_index(upstream: Option<(&str, u16)>, primary: &Upstream) -> Option<usize> {
    let (host, _) = upstream.filter(|(_, port)| primary.port == Some(*port))?;
    primary.hosts.iter().position(|known| known == host)
}

fn detach(answer: &Answer<'_>) -> Option<Step> {
    answer.upstream.map(|_| Step::Detach)
}

fn follow(
    (goal, primary): (&Goal, &Upstream),
    facts: &Facts<'_>,
    answer: &Answer<'_>,
    evidence: &Evidence,
) -> Decision {
    let act = if is_ordered(goal, facts.last.copy) { Act::Clone } else { Act::Follow };
    if act == Act::Follow && facts.last.state == CopyState::Streaming {
        return facts.unchanged();
    }
    let index = host_index(answer.upstream, primary);
    if act == Act::Follow && answer.has_gaps {
        // The link stays, so that a forced promotion loses only the rejected commands.
        return with_gaps(facts).taking(detach(answer).filter(|_| index.is_none()));
    }
    let approval = match authorize(act, &judge(goal, facts, answer, evidence), evidence) {
        Ok(approval) => approval,
        Err(refusal) => {
            let state = if refusal.needs_operator() { CopyState::Failed } else { CopyState::Diverged };
            let what = match answer.save_error.filter(|_| refusal == Refusal::NoRoom) {
                Some(why) => format!("the server has {} keys; {why}", answer.keys),
                None => format!("the server has {} keys", answer.keys),
            };
            return facts.refuse(state, &what, refusal).taking(detach(answer));
        }
    };
    // A server that was replicating a moment ago usually continues where it was, and a failover must not wait for a
    // save. Its data is redundant, and is set aside only when a full synchronization becomes likely.
    let may_continue =
        act == Act::Follow && approval.ground == Ground::Redundant && (answer.has_backlog || index.is_some());
    let is_copy_likely = answer.copied.is_some() || (answer.retries > 0 && !answer.is_linked);
    if approval.keeps && !answer.is_set_aside {
        let step = match answer.save {
            Save::Due => Some(Step::Save),
            Save::Done | Save::Disabled => Some(Step::SetAside(approval.ground)),
            Save::Running | Save::Failed => None,
        };
        if !may_continue {
            return facts.report(facts.last.state, "setting the old data aside").taking(detach(answer).or(step));
        }
        if is_copy_likely && step.is_some() {
            return connecting(primary, facts, answer).taking(step);
        }
    }
    if act == Act::Clone {
        return discard(facts, approval);
    }
    let decision = connecting(primary, facts, answer);
    let rounds = answer.retries / primary.hosts.len().max(1);
    let patience = PATIENCE.doubled(u32::try_from(rounds).unwrap_or(u32::MAX));
    if index.is_some() && (answer.copied.is_some() || answer.unlinked_for < patience) {
        return decision;
    }
    let host = index.and_then(|index| primary.hosts.get(index + 1)).or(primary.hosts.first());
    let Some((host, port)) = host.cloned().zip(primary.port) else {
        return facts.report(facts.last.state, format!("the address of {} is unknown", primary.member.node));
    };
    let step = Step::Attach { approval, host, port, is_retry: index.is_some() };
    if may_continue || index.is_some() { decision.taking(Some(step)) } else { decision.announcing(approval, step) }
}

/// Only a new copy closes the gaps. It needs an operator, because the server would reject the next command too, or would
/// drop its keys and then fail to load the primary's.
fn with_gaps(facts: &Facts<'_>) -> Decision {
    let Facts { resource, node, .. } = *facts;
    let detail = Diagnosis::new(
        "the server has rejected commands from the primary (see its log), evicted keys, or been writable",
        [Remedy::rebuild("Give it the primary's modules, version and settings. Then", resource, node)],
    );
    let mut decision = facts.report(CopyState::Diverged, detail);
    decision.report.refused = Some(Refusal::OwnWrites(facts.last.position));
    decision
}

/// The facts on which the gate decides whether the primary's data may replace the server's.
fn judge(goal: &Goal, facts: &Facts<'_>, answer: &Answer<'_>, evidence: &Evidence) -> hastmon_replica::Facts {
    let (ancestry, position) = (&facts.last.ancestry, facts.last.position.unwrap_or_default());
    hastmon_replica::Facts {
        is_empty: ancestry.branches.is_empty() || answer.keys == 0,
        relation: ancestry.compare(position.offset, &evidence.primary, u64::MAX),
        origin: ancestry.origin,
        position: facts.last.position,
        has_left_set: !matches!(goal, Goal::Follow { rebuild: Rebuild::Forbidden, .. }),
        has_room: answer.has_room,
        is_ordered: is_ordered(goal, facts.last.copy),
    }
}

fn connecting(primary: &Upstream, facts: &Facts<'_>, answer: &Answer<'_>) -> Decision {
    let node = &primary.member.node;
    let detail = match answer.copied {
        Some(bytes) => format!("copying all data from {node}: {} MB", bytes >> 20),
        None => format!("connecting to {node}; if this lasts, see the server's log"),
    };
    let mut decision = facts.report(facts.last.state, detail);
    decision.report.progress = answer.copied.map(|bytes| hastmon_replica::Progress::bytes(bytes, 0));
    decision
}

fn discard(facts: &Facts<'_>, approval: Approval) -> Decision {
    facts.report(CopyState::Preparing, "starting the server without data").announcing(approval, Step::Discard(approval))
}

/// Carries out an operator's rebuild on a server that cannot be asked for its data. Only its files can be kept.
fn discard_unasked(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Option<Decision> {
    let is_ordered = is_ordered(goal, facts.last.copy.or(Some(facts.idle_copy)));
    // The daemon passes the order on only after the copy has left the set.
    let judged = hastmon_replica::Facts { is_ordered, has_left_set: is_ordered, ..Default::default() };
    authorize(Act::Clone, &judged, evidence).ok().map(|approval| discard(facts, approval))
}

fn may_end(goal: &Goal, facts: &Facts<'_>, is_saved: bool, evidence: &Evidence) -> Result<Approval, Refusal> {
    let (origin, is_ordered) = (facts.last.ancestry.origin, is_ordered(goal, facts.last.copy));
    let judged = hastmon_replica::Facts { is_empty: is_saved, origin, is_ordered, ..Default::default() };
    let has_spare = has_spare(goal, facts.was_alone, evidence);
    authorize(Act::EndServer, &judged, &Evidence { has_spare, ..evidence.clone() })
}

fn kill(facts: &Facts<'_>, approval: Approval, state: CopyState, why: &str) -> Decision {
    facts.report(state, format!("{why}, and is killed")).announcing(approval, Step::Kill(approval))
}

fn terminate(facts: &Facts<'_>, approval: Approval, evidence: &Evidence) -> Decision {
    if evidence.confirmed == Some(Act::EndServer) {
        return kill(facts, approval, CopyState::Preparing, "the server has not saved");
    }
    let decision = facts.report(CopyState::Preparing, "waiting for the server to save and exit");
    if facts.terminated_for.is_some_and(|time| time < TERMINATE_AGAIN_AFTER) {
        return decision;
    }
    decision.announcing(approval, Step::Terminate(approval))
}

/// Stops a read-only server. Unless a primary has its data, it saves first, even without persistence.
fn stop(facts: &Facts<'_>, answer: &Answer<'_>, evidence: &Evidence) -> Decision {
    let is_on_disk = answer.save == Save::Done || (answer.save == Save::Disabled && answer.saves_at_exit);
    let is_saved = answer.keys == 0 || answer.is_loading || (is_on_disk && answer.upstream.is_none());
    let refusal = match may_end(&Goal::Stop, facts, is_saved, evidence) {
        Ok(approval) => return terminate(facts, approval, evidence),
        Err(refusal) => refusal,
    };
    let step = detach(answer).or((answer.save == Save::Due).then_some(Step::Save));
    if (step.is_some() || answer.save == Save::Running) && !facts.was_refused {
        return facts.report(CopyState::Preparing, "saving the data before the server stops").taking(step);
    }
    facts.refuse(facts.last.state, answer.save_error.unwrap_or("the data is not saved"), refusal).taking(step)
}

/// A suspended server still has its data, and `start` resumes it. It is killed only once another node has taken over.
fn decide_while_suspended(goal: &Goal, facts: &Facts<'_>, evidence: &Evidence) -> Decision {
    let what = "the server did not become read-only in time and was suspended";
    let state = if facts.last.position.is_some() { CopyState::Standby } else { CopyState::Failed };
    let is_wanted = state == CopyState::Standby && !matches!(goal, Goal::Follow { .. } | Goal::Stop);
    if is_wanted || *goal == Goal::Observe {
        return facts.report(state, format!("{what}; it continues if this node becomes primary again"));
    }
    match may_end(goal, facts, false, evidence) {
        Ok(approval) => kill(facts, approval, CopyState::Preparing, what),
        Err(refusal) => facts.refuse(state, what, refusal),
    }
}

/// A slow command cannot be told from an endless one, so it has a time limit. A primary is given up only if a replica can
/// take its place.
fn decide_while_silent(goal: &Goal, facts: &Facts<'_>, silence: &Silence<'_>, evidence: &Evidence) -> Decision {
    let Silence { error, process, is_promoted, is_working, busy_timeout, .. } = *silence;
    let is_excused = silence.is_excused();
    let what = if is_working && !is_excused {
        format!("the server (process {process}) has been busy for longer than busy_timeout={busy_timeout:?}")
    } else {
        format!("{error} (process {process})")
    };
    if silence.lasted >= HUNG_AFTER
        && !is_promoted
        && let Some(decision) = discard_unasked(goal, facts, evidence)
    {
        return decision;
    }
    let is_hung = silence.lasted >= HUNG_AFTER && !silence.is_locked_out;
    let is_primary = is_promoted && facts.last.copy.is_some();
    let state = if is_primary { facts.last.state } else { CopyState::Preparing };
    let is_stop = *goal == Goal::Stop && !is_promoted;
    if is_hung && is_excused && !is_stop {
        let detail =
            format!("the server is busy with a slow command; hastmon waits up to busy_timeout={busy_timeout:?}");
        return facts.report(state, detail);
    }
    let is_due = is_hung && is_promoted && matches!(goal, Goal::Lead { .. });
    // A server that has not answered since its launch has taken no writes.
    let is_new = silence.is_own_child && facts.last.copy.is_none();
    let may_fail = !is_promoted || (!is_primary && has_spare(goal, facts.was_alone, evidence));
    match may_end(goal, facts, is_stop && (is_new || facts.terminated_for.is_some()), evidence) {
        Ok(approval) if is_stop => terminate(facts, approval, evidence),
        Ok(approval) if is_due => kill(facts, approval, CopyState::Failed, &what),
        Err(refusal) if is_due || (is_stop && is_hung) => facts.refuse(state, &what, refusal),
        _ if is_hung && !is_promoted && matches!(goal, Goal::Follow { .. }) => {
            let rebuild = Remedy::rebuild("If this lasts", facts.resource, facts.node);
            let mut decision = facts.report(CopyState::Failed, Diagnosis::new(what, [rebuild]));
            decision.report.copy.get_or_insert(facts.idle_copy);
            decision
        }
        _ if is_hung && may_fail => facts.report(CopyState::Failed, what),
        _ => match facts.launch_error {
            Some(_) => starting(facts),
            None if silence.is_unreachable && !is_promoted => facts.report(state, "waiting for the server"),
            None => facts.report(state, error),
        },
    }
}

#[cfg(test)]
pub(super) mod tests;
