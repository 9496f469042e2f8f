//! `stop`, `start`, `restart`, `drain` and `undrain` for one resource: when each is allowed, and when it has succeeded.
//!
//! A restriction has succeeded when a quorum has it on disk, and none of those voters is bound to a barred node that may
//! not know of it. Such a node then holds no lease, and learns of the restriction with the votes for the next one.
//!
//! A change is made only after a quorum has answered since the command arrived. A node that has just been cut off would
//! otherwise record it alone, report a failure, and pass the change on when the link returns.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::clients::PlannedStop;
use super::{Context, Supervisor};
use crate::config::Resource;
use crate::hooks::Hook;
use crate::io::caller::NEEDS_SECRET;
use crate::io::ids::WorkerId;
use crate::lease::in_sync::InSyncSet;
use crate::lease::timing::{failover_time, terms};
use crate::lease::two_node::is_pair;
use crate::lease::unseen::{Answer, Poll, unseen_primaries};
use crate::lease::with_drift;
use crate::readiness::{NoFailover, NoVote};
use crate::reason::Reason;
use crate::replication::{CopyState, FILES_NOTICE_TIME, Report};
use crate::restriction::{DETACH_AUTHOR, Maintenance, Restriction, Scope, UNDO_AUTHOR};
use crate::role::RoleMachine;
use crate::role::part_restart::RestartStage;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::operation::Operation;

/// The time that a new role is given to open its sessions. It needs milliseconds unless the host is overloaded.
pub(crate) const RECONNECT_TIME: Duration = Duration::from_secs(3);

/// How far an operation is. Each variant has the text for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Done(String),
    Failed(String),
    /// The text is the error to report if the time runs out.
    Waiting(String),
}

/// The state of one reachable node, which may be this one.
struct NodeState<'a> {
    name: &'a str,
    role: Role,
    state: State,
    /// Its `status` cannot tell whether the resource runs, so `Unknown` is its lasting state.
    cannot_tell: bool,
    /// The node ran the resource as primary and has not confirmed the stop, whatever its role is now.
    is_unstopped: bool,
    bound: Option<&'a str>,
    /// The node may have given a vote of which it has no record.
    is_unsure: bool,
    /// The peer has saved the same value of the restriction as this node.
    has_recorded: bool,
}

/// A voter without a trusted record refuses to vote, and reports that like most other obstacles.
fn may_be_unsure(why_no_vote: Option<&Reason<NoVote>>) -> bool {
    why_no_vote.is_some_and(|why| why.kind == NoVote::Other)
}

impl NodeState<'_> {
    fn runs_nothing(&self) -> bool {
        match self.role {
            Role::Init | Role::Witness => !self.is_unstopped,
            Role::Secondary => self.state == State::Stopped || (self.state == State::Unknown && self.cannot_tell),
            Role::Primary => false,
        }
    }
}

/// The longest time that an operation may take: a failover, and the hooks that it runs.
pub(crate) fn operation_timeout(settings: &Resource, operation: &Operation) -> Duration {
    let hooks = match operation {
        Operation::Restrict(_) | Operation::BeginMaintenance(_) if settings.exec.has_files() => {
            settings.stop_timeout + crate::replication::LAST_ROUND_TIME
        }
        Operation::Restrict(_) | Operation::BeginMaintenance(_) => settings.stop_timeout,
        Operation::LiftMaintenanceStop | Operation::EndMaintenance => Duration::ZERO,
        Operation::Lift(Scope::Everywhere) => settings.start_timeout,
        Operation::Restart | Operation::RestartPart(_) => settings.stop_timeout + settings.start_timeout,
        Operation::Lift(Scope::Node(_))
        | Operation::CheckDrain(_)
        | Operation::CheckDetach
        | Operation::CheckOff(_) => Duration::ZERO,
    };
    failover_time(settings) + settings.timeout + hooks
}

impl Supervisor {
    /// The nodes that do not answer, and may still be serving the replicated data.
    pub(crate) fn unseen_primaries(&self, now: Instant) -> Vec<&str> {
        if self.settings.replication.is_none() {
            return Vec::new();
        }
        let (me, voters) = (self.inbound.me(), self.settings.nodes.len());
        let own_pin = self.inbound.bound(now).filter(|bound| bound.pinned);
        let mut answers = Vec::from([Answer {
            node: me,
            // The operator of a takeover has stated that the last holder is off.
            pinned_to: own_pin.filter(|_| !self.runs_by_force()).map(|bound| bound.holder),
            set: self.inbound.in_sync().newest(),
            leads: self.runs_here(),
        }]);
        for node in self.settings.nodes.iter().filter(|node| *node != me) {
            let Some(status) = self.shown_status(now, node) else { continue };
            let pinned_to = match self.quorum().and_then(|quorum| quorum.reply_of(node)) {
                Some(reply) => reply.bound.as_deref().filter(|_| reply.is_pinned),
                // A heartbeat does not say whether its sender's vote is pinned.
                None => status.votes_for.as_deref(),
            };
            answers.push(Answer { node, pinned_to, set: status.set.as_ref(), leads: status.leads.is_some() });
        }
        // The other of two nodes may have assumed this node's vote, unless it is known to be off.
        let needed = if is_pair(voters) && self.assumed_peer().is_none() && !self.inbound.has_casting_vote() {
            1
        } else {
            voters / 2 + 1
        };
        let data_nodes = self.settings.data_nodes().collect();
        let pins_only_copy = self.settings.pins_only_copy() || self.pair_mode().is_some();
        unseen_primaries(&Poll { answers, data_nodes, voters, needed, pins_only_copy })
    }

    /// Without a scope, a node must have recorded all restrictions.
    fn node_states(&self, now: Instant, scope: Option<&Scope>) -> Vec<NodeState<'_>> {
        let own = NodeState {
            name: self.inbound.me(),
            role: self.role,
            state: self.local_status().state,
            cannot_tell: self.current_failures().any(|failure| failure.is_status_unknown()),
            is_unstopped: self.owes_stop(),
            bound: self.inbound.bound(now).map(|bound| bound.holder),
            is_unsure: may_be_unsure(self.inbound.why_no_vote(now, true).as_ref()),
            has_recorded: self.recorded_restrictions() == Some(self.restrictions().digest()),
        };
        let peers = self.facts().replies().map(|(name, reply)| NodeState {
            name,
            role: reply.role,
            state: reply.state,
            cannot_tell: reply.readiness.script.is_some(),
            is_unstopped: reply.readiness.is_unstopped,
            bound: reply.bound.as_deref(),
            is_unsure: may_be_unsure(reply.readiness.vote.as_ref()),
            has_recorded: reply.pause.as_ref().map(|pause| &pause.restrictions).is_some_and(|theirs| {
                let mut scopes = self.restrictions().iter().filter(|(of, _)| scope.is_none_or(|scope| scope == *of));
                scopes.all(|(scope, _)| theirs.agrees_with(self.restrictions(), scope))
                    && reply.readiness.recorded_restrictions == Some(theirs.digest())
            }),
        });
        [own].into_iter().chain(peers).collect()
    }

    /// The number of nodes that must record a change. One of two nodes is enough while the other is known to be off,
    /// because that one cannot get the lease before it has had contact. So is the only in-sync copy, if it serves without
    /// a quorum: no other node can run the resource before that copy has run again. A forced primary ends
    /// restrictions alone, as its takeover did.
    fn recorders_needed(&self, operation: &Operation) -> usize {
        let set = self.inbound.in_sync().newest().filter(|_| self.settings.pins_only_copy());
        let is_only_copy = set.is_some_and(|set| !set.has_member_besides(self.inbound.me()));
        let lacks_quorum = self.facts().replies().count() < self.settings.nodes.len() / 2;
        let lifts =
            matches!(operation, Operation::Lift(_) | Operation::LiftMaintenanceStop | Operation::EndMaintenance);
        // The newest set may be a proposal that no other node has heard of. Pins show that it was committed.
        let is_proven = lifts || self.has_own_pin() || set.map(InSyncSet::id) == self.pinned_set;
        let acts_alone = (is_only_copy && is_proven) || self.needs_no_peer() || (lifts && self.runs_by_force());
        if self.assumed_peer().is_some() || (acts_alone && lacks_quorum) {
            1
        } else {
            self.settings.nodes.len() / 2 + 1
        }
    }

    fn has_own_pin(&self) -> bool {
        self.lease().claim.has_only_copy_pins()
    }

    /// Whether peers may be missing only because the role is changing. Each role opens its own sessions.
    pub(crate) fn is_reconnecting(&self, now: Instant) -> bool {
        let quorum = self.active_worker().and(self.quorum());
        let is_new = quorum.is_none_or(|quorum| now.since(quorum.began()) < RECONNECT_TIME);
        let is_complete = self.facts().replies().count() + 1 >= self.settings.nodes.len();
        is_new && !is_complete && self.role != Role::Init && !self.is_legacy()
    }

    /// Whether an operation must wait, because too few nodes have answered since its request `arrived`.
    pub(crate) fn awaits_answers(&self, operation: &Operation, arrived: Instant) -> bool {
        let is_change =
            matches!(operation, Operation::Restrict(_) | Operation::Lift(_) | Operation::BeginMaintenance(_));
        let answers = self.quorum().map_or(0, |quorum| quorum.replies_since(arrived));
        is_change && answers + 1 < self.recorders_needed(operation)
    }

    /// The longest wait for those answers. By then, the sessions to silent nodes have ended.
    pub(crate) fn answer_time(&self) -> Duration {
        self.link_timing().reply_timeout + self.settings.heartbeat_interval + RECONNECT_TIME
    }

    /// Checks whether the operation can begin.
    pub(crate) fn may_operate(&self, now: Instant, operation: &Operation) -> Result<(), String> {
        if self.is_legacy() {
            return Err("this command needs the lease, and there is none with --legacy-peers".to_string());
        }
        if self.leaving {
            return Err("it is being removed from this node".to_string());
        }
        if let Operation::RestartPart(part) = operation {
            self.program().parts_to_restart(part)?;
            return self.may_restart(now);
        }
        if let (_, Some(node)) = operation.words()
            && !self.settings.nodes.contains(node)
        {
            return Err(format!("{node} is not one of its nodes: {}", self.settings.nodes.join(" ")));
        }
        match operation {
            Operation::Restart => return self.may_restart(now),
            _ => self.may_restrict(now, operation)?,
        }
        match operation {
            Operation::Restrict(Scope::Everywhere) => self.may_switch(now),
            Operation::Lift(Scope::Everywhere) => self.may_switch(now).and_then(|()| self.check_newest_files(now)),
            Operation::Restrict(Scope::Node(node)) if self.is_held_by(now, node) => {
                Err(format!("it is still on {node}: repeat the command"))
            }
            Operation::Restrict(Scope::Node(node)) | Operation::CheckDrain(node) => self.may_drain(now, node),
            Operation::CheckDetach => self.may_begin_maintenance(now, Maintenance::Detach),
            Operation::BeginMaintenance(task) => self.may_begin_maintenance(now, *task),
            Operation::Lift(Scope::Node(_))
            | Operation::LiftMaintenanceStop
            | Operation::EndMaintenance
            | Operation::Restart
            | Operation::RestartPart(_)
            | Operation::CheckOff(_) => Ok(()),
        }
    }

    /// The time for which an operation waits before it is checked.
    pub(crate) fn operation_delay(&self, operation: &Operation) -> Duration {
        let starts = *operation == Operation::Lift(Scope::Everywhere) && self.is_stopped();
        if starts && self.settings.exec.has_files() { FILES_NOTICE_TIME } else { Duration::ZERO }
    }

    /// Only the running primary is known to have all data, which every task but a restore needs.
    fn may_begin_maintenance(&self, now: Instant, task: Maintenance) -> Result<(), String> {
        self.may_switch(now)?;
        match self.describe_maintenance() {
            Some(other) => Err(other),
            None if task == Maintenance::Restore || (self.runs_here() && self.holds_lease(now)) => Ok(()),
            None => Err(format!("it no longer runs on {}", self.inbound.me())),
        }
    }

    fn may_restart(&self, now: Instant) -> Result<(), String> {
        let name = &self.settings.name;
        self.may_switch(now)?;
        if let Some(stop) = self.restrictions().stop() {
            let maintenance = self.describe_maintenance();
            return Err(maintenance.unwrap_or_else(|| format!("it is stopped {stop}: hastmonctl start {name}")));
        }
        if self.role_machine().is_some_and(RoleMachine::is_restarting_parts) {
            return Err("one of its parts is being restarted: wait for that".into());
        }
        let runs = self.runs_here() && self.active_worker().is_some() && self.holds_lease(now);
        if runs { Ok(()) } else { Err(format!("it is not running: hastmonctl explain {name}")) }
    }

    fn may_restrict(&self, now: Instant, operation: &Operation) -> Result<(), String> {
        let (me, all) = (self.inbound.me(), self.settings.nodes.len());
        if self.settings.key.is_none() && all > 1 {
            return Err(NEEDS_SECRET.to_string());
        }
        if self.role == Role::Init {
            return Err(format!("{me} has the role init and contacts no node: run the command on another node"));
        }
        let (reached, needed) = (self.facts().replies().count() + 1, self.recorders_needed(operation));
        if reached < needed {
            let why = format!("{me} reaches {reached} of {all} nodes, and {needed} must record the change");
            let name = &self.settings.name;
            return Err(match (operation, self.takeover_advice(now)) {
                (Operation::Lift(Scope::Everywhere), Some(advice)) => format!("{why}. {advice}"),
                (Operation::Lift(_), _) => format!("{why}. To go on without them: hastmonctl explain {name}"),
                _ => why,
            });
        }
        Ok(())
    }

    /// Whether `node` is in contact and has the lease.
    fn is_held_by(&self, now: Instant, node: &str) -> bool {
        if node == self.inbound.me() {
            return self.role == Role::Primary && self.holds_lease(now);
        }
        let holder = self.inbound.live_holder(now, &self.settings);
        holder.and_then(|conn| self.inbound.node(conn)) == Some(node)
    }

    /// Checks that the resource has somewhere else to run.
    fn may_drain(&self, now: Instant, node: &str) -> Result<(), String> {
        if let Some((_, why)) = self.undecided_files(now).filter(|(writer, _)| writer == node) {
            return Err(why);
        }
        let states = self.node_states(now, None);
        let must_move = self.is_held_by(now, node);
        if must_move {
            self.may_switch(now)?;
        } else if self.is_stopped() || states.iter().any(|of| of.name == node && of.role == Role::Witness) {
            return Ok(());
        }
        let mut reasons = Vec::new();
        for name in self.settings.nodes.iter().filter(|name| *name != node) {
            let why_not = match states.iter().find(|of| of.name == name).map(|of| of.role) {
                _ if self.restrictions().drain_of(name).is_some() => Some(format!("{name} is drained")),
                None => Some(format!("{name} is not in reach")),
                Some(Role::Witness) => Some(format!("{name} is a witness")),
                Some(Role::Init) => Some(format!("{name} has the role init")),
                Some(_) if !must_move => None,
                Some(_) if name == self.inbound.me() => {
                    let why = self.eligibility(now).reason().filter(|why| why.kind != NoFailover::AwaitsMoment);
                    why.map(|why| format!("{name} cannot run it: {why}"))
                }
                Some(_) => self.quorum().filter(|of| !of.may_be_ready_soon(name)).and_then(|of| of.why_not_ready(name)),
            };
            let Some(why_not) = why_not else { return Ok(()) };
            reasons.push(format!("; {why_not}"));
        }
        Err(format!("it has nowhere to go{}", reasons.concat()))
    }

    /// Begins an operation that [`may_operate`](Self::may_operate) has allowed.
    pub(crate) fn operate(&mut self, cx: &mut Context<'_>, operation: &Operation, by: &str, unix_now_s: u64) {
        let is_in_maintenance = self.restrictions().maintenance().is_some();
        if self.has_own_pin() {
            self.pinned_set = self.inbound.in_sync().newest().map(InSyncSet::id);
        }
        match operation {
            // These would replace the restrictions of the task.
            Operation::Lift(_) if is_in_maintenance => {}
            Operation::Lift(Scope::Node(node)) if self.why_drain_stays(node).is_some() => {}
            Operation::Restrict(Scope::Node(node))
                if ![DETACH_AUTHOR, UNDO_AUTHOR].contains(&by)
                    && self.restrictions().drain_of(node).is_some_and(Restriction::is_for_detach) => {}
            Operation::Restrict(Scope::Everywhere) if is_in_maintenance && self.is_stopped() => {}
            Operation::BeginMaintenance(task) => self.begin_maintenance(cx, *task, by, unix_now_s),
            Operation::LiftMaintenanceStop => self.end_maintenance(cx, Some(&Scope::Everywhere), by, unix_now_s),
            Operation::EndMaintenance => self.end_maintenance(cx, None, by, unix_now_s),
            Operation::Restrict(scope) | Operation::Lift(scope) => {
                let is_lifted = matches!(operation, Operation::Lift(_));
                let value = self.restrictions().next(scope, is_lifted, by, self.inbound.me(), unix_now_s);
                self.change_restriction(cx, scope.clone(), value);
            }
            Operation::Restart => self.restart_for_operator(cx),
            Operation::RestartPart(part) => {
                let program = self.program().clone();
                if let Ok(parts) = program.parts_to_restart(part) {
                    self.update_active_role(cx, |machine| machine.restart_parts(parts, program));
                }
            }
            Operation::CheckDetach | Operation::CheckDrain(_) | Operation::CheckOff(_) => {}
        }
    }

    pub(super) fn restart_for_operator(&mut self, cx: &mut Context<'_>) {
        if !self.awaits_client_hold(cx, PlannedStop::Restart) {
            self.restart_as_planned(cx, "an operator restarts it");
        }
    }

    /// Requests fresh replies from the peers, which an idle node would otherwise get only every few heartbeats.
    pub(crate) fn poll_for_operation(&mut self, cx: &mut Context<'_>) {
        self.update_active_role(cx, RoleMachine::poll_peers);
    }

    /// How far an operation is. `worker` is the worker from before it `began`.
    pub(crate) fn progress(
        &self,
        now: Instant,
        operation: &Operation,
        (began, worker): (Instant, Option<WorkerId>),
    ) -> Progress {
        let (scope, lifts) = match operation {
            Operation::Restrict(scope) => (scope, false),
            Operation::BeginMaintenance(_) => (&Scope::Everywhere, false),
            Operation::Lift(scope) => match (scope, self.describe_maintenance()) {
                (Scope::Everywhere, None) => (scope, true),
                (Scope::Node(node), None) => match self.why_drain_stays(node) {
                    Some(why) => return Progress::Failed(why),
                    None => (scope, true),
                },
                (Scope::Everywhere, Some(task)) => return Progress::Failed(task),
                // The node's other resources are undrained by the same request.
                (Scope::Node(node), Some(task)) => return Progress::Done(format!("stays off {node}: {task}")),
            },
            Operation::LiftMaintenanceStop | Operation::EndMaintenance => {
                let states = self.node_states(now, None);
                return self.await_record(operation, &states).unwrap_or(Progress::Done("recorded".into()));
            }
            Operation::Restart => return self.restart_progress(worker),
            Operation::RestartPart(part) => return self.part_restart_progress(part),
            Operation::CheckDetach => return Progress::Done("can be detached".into()),
            Operation::CheckOff(node) => return Progress::Done(format!("does not need {node}")),
            Operation::CheckDrain(node) => return Progress::Done(format!("can leave {node}")),
        };
        if let Some(other) = self.restrictions().get(scope).filter(|value| value.is_lifted != lifts) {
            return Progress::Failed(format!("a command {other} has overridden this one"));
        }
        let states = self.node_states(now, Some(scope));
        if let Some(waiting) = self.await_record(operation, &states) {
            return waiting;
        }
        let running = states.iter().find(|of| (of.role, of.state) == (Role::Primary, State::Run));
        match (scope, lifts, running) {
            (_, false, _) => self.restriction_progress((began, now), operation, scope, &states),
            (Scope::Node(node), true, _) => Progress::Done(format!("may run on {node} again")),
            (Scope::Everywhere, true, Some(on)) => Progress::Done(format!("runs on {}", on.name)),
            (Scope::Everywhere, true, None) => match self.check_newest_files(now) {
                Err(why) => Progress::Failed(format!("no longer stopped, but {why}")),
                Ok(()) => Progress::Waiting(format!(
                    "no longer stopped, but not running yet: hastmonctl explain {}",
                    self.settings.name
                )),
            },
        }
    }

    /// Whether an operation can succeed only after an operator has acted, or an absent node has returned.
    pub(crate) fn is_blocked(&self, now: Instant, operation: &Operation) -> bool {
        let states = self.node_states(now, None);
        let lacks_quorum = states.len() < self.recorders_needed(operation);
        match operation {
            Operation::Restart | Operation::RestartPart(_) => false,
            Operation::Lift(Scope::Everywhere) => {
                lacks_quorum || !states.iter().any(|node| self.may_start_on(now, node))
            }
            _ => lacks_quorum,
        }
    }

    /// Whether a node may still start the resource by itself.
    fn may_start_on(&self, now: Instant, node: &NodeState<'_>) -> bool {
        match node.role {
            _ if self.is_paused() => return node.state == State::Starting,
            Role::Primary => return true,
            Role::Init | Role::Witness => return false,
            Role::Secondary if self.restrictions().drain_of(node.name).is_some() => return false,
            Role::Secondary => {}
        }
        let (obstacle, copies) = if node.name == self.inbound.me() {
            let files = self.files_report().or(self.copy_report());
            (self.eligibility(now).reason().map(|why| why.kind), [self.copy_report(), files])
        } else {
            let status = self.shown_status(now, node.name);
            let files = status.map(|status| status.of_files().unwrap_or(status));
            let why = self.quorum().and_then(|quorum| quorum.why_no_failover(node.name));
            (why.map(|why| why.kind), [status, files].map(|status| status?.report.as_ref()))
        };
        // A copy that is being examined or recovered may become fit without a primary.
        let may_change =
            |copy: Option<&Report>| copy.is_none_or(|it| matches!(it.state, CopyState::Down | CopyState::Preparing));
        let may_take_over = self.settings.auto_takeover && !obstacle.is_some_and(NoFailover::is_about_data);
        may_take_over || (self.settings.replication.is_some() && copies.into_iter().any(may_change))
    }

    fn await_record(&self, operation: &Operation, states: &[NodeState<'_>]) -> Option<Progress> {
        let (recorded, needed) = (states.iter().filter(|of| of.has_recorded).count(), self.recorders_needed(operation));
        (recorded < needed).then(|| {
            Progress::Waiting(format!(
                "{needed} nodes must record the change, and {recorded} did. It may still take effect: see hastmonctl cluster"
            ))
        })
    }

    fn restriction_progress(
        &self,
        (began, now): (Instant, Instant),
        operation: &Operation,
        scope: &Scope,
        states: &[NodeState<'_>],
    ) -> Progress {
        let is_barred = |name: &str| !matches!(scope, Scope::Node(node) if node != name);
        if let Some(NodeState { name, state, .. }) = states.iter().find(|of| is_barred(of.name) && !of.runs_nothing()) {
            return match state {
                State::Failed => Progress::Failed(format!("stop has failed on {name}, and it MAY STILL RUN there")),
                _ => Progress::Waiting(format!("the change is recorded, but the state on {name} is still {state}")),
            };
        }
        let has_lease = |of: &&NodeState<'_>| is_barred(of.name) && of.bound == Some(of.name);
        if let Some(NodeState { name, .. }) = states.iter().find(has_lease).filter(|_| self.program().has_files()) {
            return Progress::Waiting(format!("it has stopped, but {name} still sends its last files"));
        }
        let is_unconfirmed =
            |node: &str| is_barred(node) && !states.iter().any(|of| of.name == node && of.has_recorded);
        let mut unseen = self.unseen_primaries(now);
        unseen.retain(|node| is_unconfirmed(node));
        // Pinned votes do not expire. A task waits by itself, unless the operator has stated that the node is off.
        let is_task = matches!(operation, Operation::BeginMaintenance(_));
        let is_wait_useless =
            |node: &str| unseen.contains(&node) && (is_task || self.inbound.pinned_only_copy(now) == Some(node));
        let may_run = |holder: &&str| is_unconfirmed(holder) && !is_wait_useless(holder);
        let reason = if self.settings.pins_only_copy() { ", because it has the only in-sync copy" } else { "" };
        let warning = unseen.first().map(|node| {
            format!(
                "recorded, but {node} is unreachable and MAY STILL BE SERVING{reason}. It stops at its next contact; to be \
                 sure, switch it off"
            )
        });
        // A lost record may have held a vote for any absent node. Such a vote supports a lease for one hold at most.
        let has_waited = now.since(began) >= with_drift(terms(&self.settings).hold());
        let suspect = self.settings.nodes.iter().map(String::as_str).find(may_run).filter(|_| !has_waited);
        let mut holders = Vec::new();
        for voter in states.iter().filter(|of| of.has_recorded) {
            holders.push(voter.bound.filter(may_run).or(suspect.filter(|_| voter.is_unsure)));
        }
        if let Some(holder) = holders.iter().flatten().next()
            && holders.iter().filter(|holder| holder.is_none()).count() < self.recorders_needed(operation)
        {
            return Progress::Waiting(warning.unwrap_or_else(|| {
                format!(
                    "the change is recorded, but it MAY STILL RUN on {holder}, which has votes and has not confirmed"
                )
            }));
        }
        if let Some(warning) = warning {
            return Progress::Done(warning);
        }
        Progress::Done(match scope {
            Scope::Everywhere => format!("stopped on all nodes until: hastmonctl start {}", self.settings.name),
            Scope::Node(node) => format!("stays off {node}"),
        })
    }

    fn part_restart_progress(&self, part: &str) -> Progress {
        let (me, name) = (self.inbound.me(), &self.settings.name);
        let machine = self.role_machine().filter(|machine| machine.is_active_primary());
        let is_checked = self.runs_here()
            && machine.is_some_and(|machine| machine.unconfirmed_start().is_none() && machine.has_parts_up());
        match machine.and_then(RoleMachine::part_restart) {
            Some(RestartStage::Done) if is_checked => Progress::Done(format!("part {part} restarted on {me}")),
            Some(RestartStage::Failed(Some(failure))) => {
                Progress::Failed(format!("on {me}: {failure}. More: hastmonctl explain {name}"))
            }
            Some(RestartStage::Failed(None)) | None => {
                Progress::Failed(format!("the restart on {me} was interrupted: hastmonctl explain {name}"))
            }
            Some(_) => {
                Progress::Waiting(format!("part {part} is not running again on {me} yet: hastmonctl explain {name}"))
            }
        }
    }

    fn restart_progress(&self, worker: Option<WorkerId>) -> Progress {
        if let Some(why) = &self.clients.restart_refusal {
            return Progress::Failed(why.clone());
        }
        let (me, name) = (self.inbound.me(), &self.settings.name);
        let is_new = self.worker() != worker;
        let keeps_server = self.program().replicated_part().is_some_and(|part| !part.properties().survives_restart);
        let failed =
            self.current_failures().find(|failure| failure.hook == if is_new { Hook::Start } else { Hook::Stop });
        match failed {
            Some(failure) => Progress::Failed(format!("on {me}: {failure}. More: hastmonctl explain {name}")),
            None if self.role != Role::Primary => {
                Progress::Failed(format!("{me} is no longer its primary: hastmonctl explain {name}"))
            }
            None if is_new && self.runs_here() && keeps_server => Progress::Done(format!(
                "restarted on {me}, but its database server kept running to keep its data. To restart that, run on {me}: hastmonctl switchover {name}, then hastmonctl replica restart {name}"
            )),
            None if is_new && self.runs_here() => Progress::Done(format!("restarted on {me}")),
            None => Progress::Waiting(format!("not running again on {me} yet: hastmonctl explain {name}")),
        }
    }
}
