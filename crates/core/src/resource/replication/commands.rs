//! The requests of operators and scripts about replicated data: `in-sync` and `replica`.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use hastmon_replica::{Act, Discard, Initialization, Rebuild, Refusal};

use super::{Facts, Replicas};
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::lease::in_sync::InSyncSet;
use crate::replication::{CopyId, CopyState, Goal, Member, ReplicaCommand, ReplicaStatus, Report};
use crate::resource::Context;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::reply::PauseReply;

/// A command that has not finished after this time fails. One of two hosts may first have to fence the other.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// A script may see a replica streaming before the replica's daemon has reported that. It gets this many heartbeats.
const REPORT_BEATS: u32 = 4;

/// A confirmation that has not been used after this time lapses, so that it cannot apply to later data. It covers the
/// clean shutdown of a large database.
const CONFIRMATION_TIME: Duration = Duration::from_secs(300);

/// The time that a helper may need for the step that is in progress.
const HELPER_TIME: Duration = Duration::from_secs(5);

type Outcome = Result<String, String>;

/// A command that waits for its reply.
#[derive(Debug)]
pub(super) struct PendingCommand {
    conn: ConnId,
    command: ReplicaCommand,
    began: Instant,
    /// The copy that this command has ordered replaced, and the reply for when that has begun.
    ordered: Option<(CopyId, String)>,
    /// This command has accepted the directories as they are, and waits for that to take effect.
    has_confirmed_files: bool,
}

impl PendingCommand {
    pub(super) fn is_restart(&self) -> bool {
        self.command == ReplicaCommand::Restart
    }

    /// The number of a request to bring back files.
    pub(super) fn recovery(&self) -> Option<u64> {
        (self.command == ReplicaCommand::Recover || self.replaces_files()).then(|| self.began.as_nanos())
    }

    /// The number of a request to list the files that would come back.
    pub(super) fn preview(&self) -> Option<u64> {
        (self.command == ReplicaCommand::PreviewRecovery).then(|| self.began.as_nanos())
    }

    /// A request to list or discard set-aside data, with its number.
    pub(super) fn discard(&self) -> Option<(u64, Discard)> {
        if let ReplicaCommand::Discard(order) = &self.command {
            Some((self.began.as_nanos(), order.clone()))
        } else {
            None
        }
    }

    pub(super) fn replaces_files(&self) -> bool {
        self.command == ReplicaCommand::RecoverReplacing
    }

    pub(super) fn initialization(&self) -> Option<Initialization> {
        if let ReplicaCommand::Init(order) = &self.command { Some(order.clone()) } else { None }
    }

    fn reply(self, cx: &mut Context<'_>, outcome: Outcome) {
        let message = PauseReply { entries: [outcome].into() }.encode();
        cx.out.push(Action::Reply { conn: self.conn, message, keep: false });
    }
}

impl Replicas {
    /// Accepts a command. It replaces one that is still waiting, whose script may have been killed.
    pub(in crate::resource) fn on_replica_command(
        &mut self,
        cx: &mut Context<'_>,
        facts: &Facts<'_>,
        conn: ConnId,
        command: ReplicaCommand,
    ) {
        let pending = PendingCommand { conn, command, began: cx.now, ordered: None, has_confirmed_files: false };
        if let Err(why) = self.may_run(facts, &pending.command) {
            return pending.reply(cx, Err(why));
        }
        if let Some(earlier) = self.command.replace(pending) {
            earlier.reply(cx, Err("a later command has replaced this one".into()));
        }
    }

    /// Ends replication, and with it the waiting command.
    pub(in crate::resource) fn end(self, cx: &mut Context<'_>) {
        if let Some(command) = self.command {
            command.reply(cx, Err("the resource is no longer replicated".into()));
        }
    }

    fn may_run(&self, facts: &Facts<'_>, command: &ReplicaCommand) -> Result<(), String> {
        let (name, me) = (&facts.settings.name, facts.me);
        if facts.managed_part().is_none() || facts.is_leaving {
            return Err(format!("this node manages no replicated data for {name}"));
        }
        let ReplicaCommand::InSync(nodes) = command else {
            let replaces = *command == ReplicaCommand::RecoverReplacing;
            let is_for_files = replaces
                || matches!(
                    command,
                    ReplicaCommand::Recover
                        | ReplicaCommand::PreviewRecovery
                        | ReplicaCommand::YieldFiles
                        | ReplicaCommand::Discard(_)
                );
            return match facts.role {
                _ if facts.is_paused => Err(format!("{name} is paused; first run: hastmonctl resume {name}")),
                _ if is_for_files && !facts.program.has_files() => Err(format!("{name} has no `directory` line")),
                _ if replaces && !self.is_stopped_everywhere(facts) => Err(format!(
                    "the files of {name} can be replaced only while it is stopped. Run on {me}: hastmonctl stop {name}, \
                     then hastmonctl replica recover --replace {name}, then hastmonctl start {name}"
                )),
                _ if is_for_files || *command == ReplicaCommand::Confirm => Ok(()),
                _ if *command == ReplicaCommand::Rebuild && self.has_refused_newest_files(facts) => Ok(()),
                Role::Secondary => Ok(()),
                // A node with the role primary may be waiting for the choice between two copies.
                Role::Primary if *command != ReplicaCommand::Restart && !facts.holds_lease => Ok(()),
                Role::Primary => Err(format!(
                    "this node is the primary, and the command acts on the copy of its own node. If you mean this one, \
                     first run: hastmonctl switchover {name}"
                )),
                role => Err(format!("this node has the role {role}, and runs no replica")),
            };
        };
        if !facts.is_set_managed_by_script() {
            return Err(format!(
                "hastmon maintains the in-sync set of {name}; only a script with synchronous replication changes it"
            ));
        }
        if let Some(unknown) = nodes.iter().find(|node| facts.settings.data_nodes().all(|known| known != *node)) {
            let known: Vec<&str> = facts.settings.data_nodes().collect();
            return Err(format!("{} is not a data node of {name}: {}", unknown.escape_debug(), known.join(" ")));
        }
        if facts.is_strict() && nodes.iter().all(|node| node == me) {
            return Err("with `replication strict`, the primary must not be the only in-sync copy".into());
        }
        if facts.role == Role::Primary { Ok(()) } else { Err("only the primary can change the in-sync set".into()) }
    }

    /// Whether a stop is in effect, and no node that is heard still runs the resource or sends its last files.
    fn is_stopped_everywhere(&self, facts: &Facts<'_>) -> bool {
        let is_active = |(node, status): (&str, &ReplicaStatus)| {
            status.is_holder || status.leads.is_some() || status.votes_for.as_deref() == Some(node)
        };
        facts.is_stopped && !facts.holds_lease && !self.recent_copies(facts).any(is_active)
    }

    /// Advances the waiting command, and replies when it has finished. Returns a set that the command proposes.
    pub(in crate::resource) fn check_command(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<InSyncSet> {
        let pending = self.command.as_ref()?;
        let (command, waited) = (pending.command.clone(), cx.now.since(pending.began));
        let outcome = match (self.may_run(facts, &command), command) {
            (Err(why), _) => Err(why),
            _ if waited >= COMMAND_TIMEOUT => Err(format!(
                "not finished after {COMMAND_TIMEOUT:?}, but it may still take effect; see hastmonctl explain {}",
                facts.settings.name
            )),
            (_, ReplicaCommand::InSync(nodes)) => match self.check_in_sync(facts, &nodes, waited)? {
                ControlFlow::Break(outcome) => outcome,
                ControlFlow::Continue(wanted) => return self.propose_set(facts, facts.in_sync.newest(), wanted),
            },
            (_, ReplicaCommand::Recover | ReplicaCommand::PreviewRecovery | ReplicaCommand::RecoverReplacing) => {
                self.check_recovery()?
            }
            (_, ReplicaCommand::Discard(_)) => self.check_recovery()?,
            (_, ReplicaCommand::YieldFiles) => self.yield_files(facts)?,
            (_, ReplicaCommand::Rebuild) if self.has_refused_newest_files(facts) => self.give_up_files(facts),
            (_, ReplicaCommand::Rebuild) if self.is_rebuild_for_files(facts) => self.rebuild_files(facts),
            (_, ReplicaCommand::Rebuild) => self.check_rebuild(facts)?,
            (_, ReplicaCommand::Confirm) => self.check_confirmation(facts, waited)?,
            (_, ReplicaCommand::Init(_)) => self.check_init(facts, waited)?,
            (_, ReplicaCommand::Restart) => {
                let report = self.current_report().filter(|_| self.goal() == Some(&Goal::Stop))?;
                match (report.state, report.refused) {
                    (CopyState::Down | CopyState::Empty, _) => {
                        Ok("the replica has stopped and is starting again".into())
                    }
                    (_, Some(Refusal::OnlyCopy(_))) => {
                        Err("the server was not restarted, because it has unsaved data that no primary has".into())
                    }
                    _ => return None,
                }
            }
        };
        self.command.take()?.reply(cx, outcome);
        None
    }

    /// The helper reports its approval for as long as it has the order.
    fn check_init(&self, facts: &Facts<'_>, waited: Duration) -> Option<Outcome> {
        let report = self.report()?;
        let why = || {
            Err(report
                .detail
                .clone()
                .unwrap_or_else(|| "this node has no device that is not initialized".into())
                .to_string())
        };
        match (report.approved, report.state) {
            (Some((Act::Initialize, _)), CopyState::Preparing) => None,
            (Some((Act::Initialize, _)), CopyState::Failed) => Some(why()),
            (Some((Act::Initialize, _)), _) => Some(Ok(format!("the device on {} is initialized", facts.me))),
            _ => (waited >= facts.settings.heartbeat_interval * REPORT_BEATS + HELPER_TIME).then(why),
        }
    }

    fn check_recovery(&self) -> Option<Outcome> {
        let (number, outcome) = self.files_report()?.files.as_ref()?.recovered.as_ref()?;
        (self.command.as_ref()?.began.as_nanos() == *number).then(|| outcome.clone())
    }

    /// Whether `replica rebuild` means the files beside a database, because only they wait for a decision.
    fn is_rebuild_for_files(&self, facts: &Facts<'_>) -> bool {
        let is_stuck = |copy: &Report| copy.refused.is_some() || copy.state == CopyState::Failed;
        let Some(files) = self.files.beside.report() else { return false };
        (is_stuck(files) || !self.file_rivals(facts).is_empty())
            && self.rebuild.is_none()
            && !self.report().is_some_and(is_stuck)
    }

    fn rebuild_files(&mut self, facts: &Facts<'_>) -> Outcome {
        if self.leader(facts).is_none() && self.file_rivals(facts).is_empty() {
            return Err("no primary is running, so there is nothing to copy from".into());
        }
        let copy = self.files_report().and_then(|own| own.copy);
        self.files.beside.rebuild = Some(copy.ok_or("the files cannot be examined; hastmonctl status shows why")?);
        Ok("the files will be replaced with those of the primary, and the database stays; hastmonctl status shows the progress".into())
    }

    fn yield_files(&mut self, facts: &Facts<'_>) -> Option<Outcome> {
        let own = self.files_report()?;
        let (copy, position) = own.copy.zip(own.position)?;
        if position.generation > 0 || facts.holds_lease {
            return Some(Ok("the files belong to the cluster already".into()));
        }
        self.set_files_rebuild(facts, Some(copy));
        Some(Ok("the files will be replaced with those of the primary".into()))
    }

    fn set_files_rebuild(&mut self, facts: &Facts<'_>, copy: Option<CopyId>) {
        let rebuild = if facts.has_only_files() { &mut self.rebuild } else { &mut self.files.beside.rebuild };
        *rebuild = copy;
    }

    /// Decides against the newest files. They are replaced once another node is the primary.
    fn give_up_files(&mut self, facts: &Facts<'_>) -> Outcome {
        if !self.hears_other_files(facts) {
            return Err("no other node with a complete copy of the files is reachable, so nothing was changed".into());
        }
        let copy = self.files_report().and_then(|own| own.copy);
        self.set_files_rebuild(facts, Some(copy.ok_or("the files cannot be examined; hastmonctl status shows why")?));
        self.files.confirmed = None;
        let (me, name) = (facts.me, &facts.settings.name);
        let next = if facts.holds_lease { "switchover" } else { "start" };
        Ok(format!(
            "the files on {me} are given up, and will be replaced with those of the next primary. Next: hastmonctl {next} {name}"
        ))
    }

    /// A confirmation of directories succeeds once it is in effect, so that a `start` or `switchover` can follow at once.
    fn check_confirmation(&mut self, facts: &Facts<'_>, waited: Duration) -> Option<Outcome> {
        if self.command.as_ref()?.has_confirmed_files {
            let own = self.files_report().filter(|own| own.refused.is_none())?;
            let is_reading = own.is_writer() && own.state == CopyState::Preparing && waited < COMMAND_TIMEOUT / 2;
            return (!is_reading)
                .then(|| Ok("confirmed: the directories on this node are accepted as they are now".into()));
        }
        let waits_itself =
            matches!(self.report(), Some(Report { refused: Some(Refusal::OnlyCopy(_)), files: None, .. }));
        if let Some(Refusal::OnlyCopy(act)) = self.files_report().and_then(|own| own.refused).filter(|_| !waits_itself)
        {
            if self.has_refused_newest_files(facts) {
                self.set_files_rebuild(facts, None);
            }
            (self.files.confirmed, self.command.as_mut()?.has_confirmed_files) = (Some(act), true);
            return None;
        }
        Some(self.confirm_loss(facts))
    }

    fn confirm_loss(&mut self, facts: &Facts<'_>) -> Outcome {
        match self.report().and_then(|report| report.refused) {
            Some(Refusal::OnlyCopy(act)) => {
                self.confirmed = Some((act, facts.now + CONFIRMATION_TIME));
                Ok(format!("confirmed: {act}"))
            }
            Some(other) => Err(other.explain(&facts.settings.name, facts.me).to_string()),
            None => Err("nothing on this node waits for a confirmation".into()),
        }
    }

    /// Orders a rebuild, and succeeds only once it has begun.
    fn check_rebuild(&mut self, facts: &Facts<'_>) -> Option<Outcome> {
        let Some((copy, message)) = &self.command.as_ref()?.ordered else {
            match self.begin_rebuild(facts) {
                Ok(message) if self.leader(facts).is_some() => {
                    self.command.as_mut()?.ordered = Some((self.rebuild?, message))
                }
                // Before a first start, the order only chooses the other copy.
                outcome => return Some(outcome),
            }
            return None;
        };
        let is_ordered = matches!(self.goal(), Some(Goal::Follow { rebuild: Rebuild::Replace(_), .. }));
        let has_begun = self.current_report().filter(|_| is_ordered).is_some_and(|report| {
            report.state != CopyState::Failed
                && (report.copy != Some(*copy) || (report.approved.is_some() && report.state == CopyState::Preparing))
        });
        (has_begun || self.rebuild.is_none()).then(|| Ok(message.clone()))
    }

    fn begin_rebuild(&mut self, facts: &Facts<'_>) -> Outcome {
        let rival = || {
            let mut others = self.recent_copies(facts).filter(|_| self.member_facts(facts).is_chosen_by_comparison());
            others.find(|(_, other)| {
                !other.wants_rebuild && other.copy().is_some() && other.report.as_ref().is_some_and(Report::has_history)
            })
        };
        let (primary, _) =
            self.leader(facts).or_else(rival).ok_or("no primary is running, so there is nothing to clone from")?;
        let message = format!("the replica will be cloned again from {primary}; hastmonctl status shows the progress");
        let copy = self.report().and_then(|report| report.copy);
        let copy = copy.ok_or("this node has no complete copy; hastmonctl status shows what it is doing")?;
        if facts.is_strict() && self.is_only_streaming_member(facts) {
            return Err(
                "this is the only in-sync replica, so with `replication strict` all writes would wait until the \
                        clone is complete; first change to `replication sync`"
                    .into(),
            );
        }
        self.rebuild = Some(copy);
        Ok(message)
    }

    /// Whether this copy is streaming, and the in-sync set consists of it and the primary.
    fn is_only_streaming_member(&self, facts: &Facts<'_>) -> bool {
        let set = facts.in_sync.newest();
        set.is_some_and(|set| set.members.len() == 2 && set.member_on(facts.me).is_some())
            && self.report().is_some_and(|report| report.state == CopyState::Streaming)
    }

    /// The replicas to propose for the set that a script asks for, or the outcome once that set is committed.
    fn check_in_sync(
        &self,
        facts: &Facts<'_>,
        nodes: &[String],
        waited: Duration,
    ) -> Option<ControlFlow<Outcome, Vec<Member>>> {
        let holder = &self.lead.as_ref()?.holder;
        let known = facts.in_sync.newest().filter(|set| set.is_synchronous && !set.is_retired);
        let mut wanted: Vec<Member> = Vec::new();
        for node in facts
            .settings
            .data_nodes()
            .filter(|node| *node != holder.me().node && nodes.iter().any(|named| named == node))
        {
            let member =
                known.and_then(|set| set.member_on(node)).filter(|_| !(holder.is_new() && facts.runs_by_force));
            match member.cloned().or_else(|| self.streaming_copy(facts, node, known.map_or(0, |set| set.floor))) {
                Some(member) => wanted.push(member),
                None if waited < facts.settings.heartbeat_interval * REPORT_BEATS => return None,
                None => {
                    let why = format!("{node} does not report a copy that is streaming and up to date");
                    return Some(ControlFlow::Break(Err(why)));
                }
            }
        }
        let is_done =
            |members: &[Member]| members.len() == wanted.len() + 1 && wanted.iter().all(|one| members.contains(one));
        if let Some(set) = holder.settled().filter(|set| set.is_synchronous && is_done(&set.members)) {
            let nodes: Vec<&str> = set.members.iter().map(|member| member.node.as_str()).collect();
            return Some(ControlFlow::Break(Ok(format!("in sync: {}", nodes.join(" ")))));
        }
        Some(ControlFlow::Continue(wanted))
    }
}
