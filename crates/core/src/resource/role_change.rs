//! The role of a resource on this node: its recovery at startup, role changes, reconfiguration, and leaving for good.

use alloc::string::{String, ToString};

use super::context::Context;
use super::failover::start_slot::StartSlot;
use super::steady::RESTART_GRACE;
use super::worker::exit::WorkerExits;
use super::{Supervisor, WorkerProcess};
use crate::config::Resource;
use crate::event::{Event, GiveUpReason, RoleReason, WorkerFault};
use crate::hooks::started_by::StartedBy;
use crate::io::action::Action;
use crate::lease::Grant;
use crate::lease::holder::LeaseHolder;
use crate::lease::two_node::{is_pair, outgrows_pair};
use crate::lease::voter::Voter;
use crate::lease::{FOREVER, Voters};
use crate::pause::{LONG_PAUSE_THRESHOLD, PauseFlag, PauseRecord};
use crate::reload_plan::{Facts, ProgramChange, ReloadPlan, program_change};
use crate::resource::recovery::RecoveredResource;
use crate::role::RoleMachine;
use crate::worker::protocol::{Permit, WaitingWorker};

use crate::lease::timing::{silence_limit, terms};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The reason that hooks get for a restart with a new script or new parts.
const NEW_PROGRAM: &str = "the configuration has a new exec";

/// How long a service that `apply` has found running may continue without the lease. The other nodes must first load
/// the configuration, and a voter without a record waits for one hold.
const FIRST_ELECTION_TIME: Duration = Duration::from_secs(120);

impl Supervisor {
    /// Lets a new resource begin as primary if it is among those whose service runs here already. With replication,
    /// the data decides which node that is.
    pub(crate) fn expect_running(&mut self, now: Instant, found: &[String]) {
        let may_lead = matches!(self.settings.role_on_start, Role::Primary | Role::Secondary) && !self.is_legacy();
        if may_lead && self.settings.replication.is_none() && found.contains(&self.settings.name) {
            self.carryover.found_running_until = Some(now + FIRST_ELECTION_TIME);
        }
    }

    /// Restores the state from before the daemon started: a pause that still lasts, with the role of that time, and a
    /// running resource, with or without a waiting primary worker.
    pub(crate) fn recover(&mut self, cx: &mut Context<'_>, recovered: RecoveredResource) {
        let RecoveredResource { pause: found, waiting, leftover, role, images, failed_start } =
            if self.is_legacy() { RecoveredResource::default() } else { recovered };
        self.carryover.last_images.start = images;
        self.carryover.failed_start.why = failed_start.map(Into::into);
        let mut leftover = leftover.map(|leftover| leftover.started_by);
        let configured =
            if self.carryover.found_running_until.is_some() { Role::Primary } else { self.settings.role_on_start };
        let mut role = role
            .and_then(|pinned| pinned.role_if_unchanged(configured))
            .map_or((configured, RoleReason::Start), |pinned| (pinned, RoleReason::Kept));
        if let Some(PauseRecord { pause, role: before, pinned, started_by, .. }) = found {
            self.inbound.set_pause(cx.now, &self.settings, PauseFlag::new(cx.now, pause));
            if self.is_paused() {
                self.event(cx, Event::Paused(self.inbound.pause().current(cx.now)));
                self.pause_state.too_long_at = Some(cx.now + LONG_PAUSE_THRESHOLD);
                // The votes of a timed pause stay pinned only until it ends.
                let until = self.inbound.pause().ends().map_or(FOREVER, |ends| ends + self.settings.lease);
                *self.lease_mut() = LeaseHolder::recovered((pinned && before == Role::Primary).then_some(until), None);
                self.pause_state.has_pin_record = pinned && before == Role::Primary;
                role = (before, RoleReason::Paused);
                self.keep_old_program(cx, started_by.or(leftover.take()));
            }
        }
        if cx.log_dismissal(&self.settings) {
            role = (Role::Init, RoleReason::Start);
        }
        if let Some(waiting) = waiting {
            return self.adopt(cx, waiting);
        }
        leftover.into_iter().for_each(|leftover| self.stop_leftover(cx, leftover, role.0));
        self.assign_role(cx, role.0, role.1);
    }

    /// Stops a resource that an earlier worker left running, unless the worker for `role` will detect it by itself.
    fn stop_leftover(&mut self, cx: &mut Context<'_>, left: StartedBy, role: Role) {
        self.exits.is_unstopped = true;
        let runs_status = matches!(role, Role::Primary | Role::Secondary);
        if runs_status && left.exec == self.settings.exec {
            return;
        }
        if !runs_status {
            // This makes a failed `stop` be retried.
            self.script_role = Role::Primary;
        }
        self.event(cx, Event::LeftOver { runs: left.exec.to_string() });
        self.exits.left_running = Some(left);
        self.start_worker(cx);
    }

    /// Whether the resource kept running here while the daemon was replaced.
    pub(crate) fn survived_restart(&self) -> bool {
        self.lease().end().is_some() || matches!(self.since, Some((_, RoleReason::RunsOn)))
    }

    /// Adopts a worker that was still silent when this daemon started. It has held its lock all the time, so a worker
    /// that was started in its place has not begun, and no vote has been requested or released.
    pub(crate) fn adopt_late(&mut self, cx: &mut Context<'_>, waiting: WaitingWorker) {
        let is_unwanted = self.role != Role::Primary && matches!(self.since, Some((_, RoleReason::Operator(_))));
        if self.is_legacy() || self.leaving || is_unwanted || self.carryover.has_had_worker {
            return;
        }
        cx.out.extend(self.worker().map(Action::KillWorker));
        self.end_role_machine();
        (self.worker, self.exits) = (WorkerProcess::None, WorkerExits::default());
        self.adopt(cx, waiting);
        self.update_adopted();
    }

    /// Adopts the waiting worker of a resource that is already running here, together with its lease.
    fn adopt(
        &mut self,
        cx: &mut Context<'_>,
        WaitingWorker { permit, snapshot, started_by, status: activity, state, changes_parts, .. }: WaitingWorker,
    ) {
        let Permit { epoch, until, budget } = permit;
        (self.carryover.force, self.carryover.adopted) = (snapshot.is_forced, Some((activity, state)));
        (self.script_role, self.previous_script_role) = (Role::Primary, Role::Primary);
        self.resume_voters(cx.now, &snapshot);
        self.old_program = Some(started_by).filter(|started_by| started_by.exec != self.settings.exec);
        // Changed voters or times need new votes, and a candidate gets those sooner than a holder.
        let settings = self.settings_for_worker();
        let terms = terms(&settings);
        let renewable = if until == FOREVER { snapshot.pinned_terms } else { snapshot.terms };
        let is_same = renewable == Some(terms) && Voters::new(snapshot.voters) == Voters::of(&settings);
        let grant = match epoch {
            Some(epoch) if is_same => Some(Grant { epoch, until, terms }),
            _ => None,
        };
        // This overrides the lease end from the pause record, which may be outdated.
        let lease = self.lease_mut();
        *lease = LeaseHolder::recovered((!snapshot.is_forced).then_some(until), Some(budget)).with_grant(grant);
        lease.claim.observe_epoch(epoch.unwrap_or_default());
        if self.role == Role::Primary {
            // The worker is late, and the configuration or a pause has given this node the role meanwhile.
            (self.since, self.carryover.has_held) = (Some((cx.now, RoleReason::RunsOn)), true);
            self.start_worker(cx);
        } else {
            self.set_role(cx, Role::Primary, RoleReason::RunsOn);
        }
        self.previous = Role::Secondary;
        self.witness_change_pending = self.settings.role_on_start == Role::Witness;
        self.health.resume(state, snapshot.checks);
        if state == State::Run {
            self.defer(cx, RESTART_GRACE);
        }
        // The worker was adopted, so there is nothing to start: free the start slot that `set_role` took.
        self.start_slot.end();
        // `upgrade` refuses such a worker, but a crashed daemon is restarted with the installed program. The next worker
        // finds the resource running, and continues under the adopted lease.
        if !changes_parts && let Some(id) = self.worker() {
            self.kill_worker(cx, id, WorkerFault::TooOld);
        }
        self.replace_program_unless_paused(cx);
    }

    /// Replaces the running script if the configuration has a different one, unless the resource is paused.
    pub(super) fn replace_program_unless_paused(&mut self, cx: &mut Context<'_>) {
        if !self.is_paused() && self.old_program.take().is_some() {
            let restart = !self.keeps_running();
            self.event(cx, Event::Reconfigured { restart, after_pause: false });
            self.replace_program(cx);
        }
    }

    /// Changes the role. The worker of the old role exits first.
    pub(crate) fn set_role(&mut self, cx: &mut Context<'_>, role: Role, reason: RoleReason) {
        if role == self.role || self.leaving {
            return;
        }
        self.event(cx, Event::RoleChanged { old: self.role, new: role, reason: reason.clone() });
        self.note_role_change(cx, &reason);
        self.previous = core::mem::replace(&mut self.role, role);
        self.since = Some((cx.now, reason.clone()));
        self.on_role_changed(cx.now);
        if matches!(reason, RoleReason::GaveUp(GiveUpReason::LeaseLost { .. })) {
            self.detector.on_lease_lost(cx.now, silence_limit(&self.settings));
        }
        self.carryover.has_held = reason.is_takeover() || reason == RoleReason::RunsOn;
        self.record_pause(cx);
        if role == Role::Secondary {
            // The complaints were about another primary, or about this node.
            self.complaints.clear();
        }
        if role != Role::Primary {
            (self.carryover.force, self.carryover.voters) = (false, None);
            self.lease_mut().cancel_pass_on();
            self.carryover.found_running_until = None;
        }
        if role != Role::Secondary {
            self.primary = None;
        }
        let successor = match &reason {
            RoleReason::YieldsTo { node, .. }
            | RoleReason::GaveUp(
                GiveUpReason::CheckFailed { to: node, .. } | GiveUpReason::RequirementFailed { to: node, .. },
            ) => Some(node.clone()),
            // The lease that was just won is for this node's next worker.
            _ if reason.is_takeover() => Some(self.inbound.me().to_string()),
            _ => None,
        };
        if matches!(reason, RoleReason::Operator(_)) {
            self.hold_off_until = None;
        }
        self.legacy.iter_mut().for_each(|legacy| legacy.on_role(cx, &reason));
        self.switchover.forget_handover();
        match self.worker {
            // No later worker would detect a resource that the secondary fails to stop.
            WorkerProcess::Running(id)
                if matches!(role, Role::Init | Role::Witness) && self.previous == Role::Secondary =>
            {
                self.retire_last_worker(cx, id, &reason.to_string(), false);
            }
            WorkerProcess::Running(_) => self.retire_worker(cx, &reason.to_string(), successor),
            WorkerProcess::Exiting { .. } => {}
            WorkerProcess::None | WorkerProcess::RestartAt(_) => self.start_worker_throttled(cx),
        }
    }

    /// Stops the resource and starts nothing more, because the daemon is shutting down or the resource was removed from
    /// the configuration.
    ///
    /// `daemon_stopping` means that a daemon will return, so a paused resource may keep running.
    pub(crate) fn leave(&mut self, cx: &mut Context<'_>, reason: &str, daemon_stopping: bool) {
        (self.leaving, self.daemon_stopping) = (true, daemon_stopping);
        self.inbound.set_leaving(true);
        cx.common.shared_fence.set_holder(&self.settings, None);
        self.start_slot = StartSlot::default();
        let keep_running = daemon_stopping && self.is_paused();
        if keep_running && self.is_lease_pinned() {
            self.exits.left_running = None;
        }
        self.on_hand_over_refused(cx, reason.to_string());
        self.exits.cleanup_workers = 0;
        self.legacy.iter_mut().for_each(|legacy| legacy.close_all(cx));
        match self.worker {
            WorkerProcess::Running(id) | WorkerProcess::Exiting { id, .. } => {
                // With two nodes, announce the shutdown only if the daemon exits: a resource that returns under the
                // same daemon would have to be asked for its vote again. Do not announce it while a larger previous
                // voter set is active, because a third node could get this node's vote after its return and win with
                // it.
                let voters = self.active_voters().map_or(0, Voters::len);
                let may_announce = !self.is_legacy() && self.inbound.pair.casting_vote.may_announce_shutdown();
                if daemon_stopping && may_announce && is_pair(self.settings.nodes.len()) && is_pair(voters) {
                    let highest =
                        self.lease().claim.highest_epoch().max(self.inbound.voter().map_or(0, Voter::highest_epoch));
                    self.update_role(cx, |machine| machine.on_daemon_exit(highest));
                }
                self.retire_last_worker(cx, id, reason, keep_running);
            }
            WorkerProcess::RestartAt(_) => self.start_worker(cx),
            WorkerProcess::None => {}
        }
    }

    /// The facts from which a reload is planned.
    pub(crate) fn reload_facts(&self) -> Facts<'_> {
        let state = match &self.current.machine {
            Some(machine) if self.role == Role::Primary => Some(machine.base.state),
            _ => None,
        };
        let is_able = state == Some(State::Run) && self.active_worker().is_some();
        Facts {
            program: self.program(),
            readdressable: is_able.then_some(&self.current.runs.exec),
            role: self.role,
            role_on_start: self.settings.role_on_start,
            is_up: matches!(state, Some(State::Starting | State::Run)),
            may_still_run: self.role != Role::Witness && (self.may_still_run() || self.owes_stop()),
            is_paused: self.is_paused(),
            is_legacy: self.is_legacy(),
            witness_change_pending: self.witness_change_pending,
        }
    }

    /// Whether the resource can change to the configured parts without a restart.
    fn keeps_running(&self) -> bool {
        program_change(&self.reload_facts(), &self.settings.exec) == ProgramChange::Readdress
    }

    /// Records the parts that the worker has during and after a change of addresses, and restarts the resource if the
    /// change has failed.
    fn follow_address_change(&mut self, cx: &mut Context<'_>) {
        let Some(machine) = &self.current.machine else { return };
        let has_failed = machine.has_failed_address_change();
        if self.current.runs.exec != machine.base.resource.exec {
            self.current.runs = StartedBy::of(&machine.base.resource);
            self.step_health(|health, facts| health.retest_checks(cx, facts));
        }
        if has_failed && self.active_worker().is_some() && !self.is_paused() {
            self.event(cx, Event::Reconfigured { restart: true, after_pause: false });
            self.restart_resource(cx, "its parts could not be changed while it was running");
        }
    }

    /// Applies new settings, and executes the plan that was made for them.
    pub(crate) fn reconfigure(&mut self, cx: &mut Context<'_>, settings: Resource, plan: ReloadPlan) {
        if outgrows_pair(self.settings.nodes.len(), settings.nodes.len()) {
            self.carryover.peer_voters.announce(Voters::of(&settings).digest());
        }
        if core::mem::take(&mut self.leaving) {
            // The resource was removed from the configuration and is back before its worker has exited.
            self.inbound.set_leaving(false);
            let role = settings.role_on_start;
            self.inbound.reconfigure(cx.now, &self.settings, &settings, self.lease().claim.highest_epoch());
            self.settings = settings;
            self.assign_role(cx, role, RoleReason::Start);
            return;
        }
        let sheds_load = cx.common.sheds_load();
        if self.current.sheds_load() != sheds_load {
            self.update_active_role(cx, |machine| machine.set_sheds_load(sheds_load));
        }
        if settings == self.settings && !self.is_stuck_on_old_program() {
            return;
        }
        let removed = self.settings.nodes.iter().find(|node| !settings.nodes.contains(node));
        if let Some(node) = removed
            && self.runs_by_force()
            && is_pair(self.settings.nodes.len())
        {
            // The takeover has stated that this node is off. A vote that is pinned to it would never become free.
            self.inbound.withdraw_vote(cx, &self.settings, node);
        }
        self.inbound.reconfigure(cx.now, &self.settings, &settings, self.lease().claim.highest_epoch());
        self.keep_two_node_voters();
        let runs = self.started_by();
        self.witness_change_pending = plan.changes_witness;
        if self.current.runs.exec == settings.exec {
            self.current.runs = StartedBy::of(&settings);
        }
        self.settings = settings;
        self.old_program = None;
        let restart = plan.program == Some(ProgramChange::Restart);
        if plan.program == Some(ProgramChange::AfterPause) {
            self.keep_old_program(cx, Some(runs));
        } else {
            self.event(cx, Event::Reconfigured { restart, after_pause: false });
        }
        if plan.program.is_some() {
            // Failed starts of the old script say nothing about the new one.
            self.hold_off_until = None;
            self.set_failed_start(cx, None);
        }
        if self.apply_witness_change(cx) {
            return;
        }
        if restart {
            self.restart_as_planned(cx, NEW_PROGRAM);
        } else {
            self.reconfigure_role(cx);
            self.step_health(|health, facts| health.retest_checks(cx, facts));
        }
    }

    /// Applies a configuration change that turns this node into a witness or back. Returns whether the role changed
    /// now. A primary keeps its role until the resource is moved, and no role changes during a pause.
    pub(super) fn apply_witness_change(&mut self, cx: &mut Context<'_>) -> bool {
        let waits = self.is_paused() || self.switchover.has_operator() || !self.is_settled();
        if waits || self.must_move_away() || !core::mem::take(&mut self.witness_change_pending) {
            return false;
        }
        let role = match (self.role, self.settings.role_on_start) {
            (Role::Secondary, Role::Witness) => Role::Witness,
            (Role::Witness, Role::Secondary | Role::Primary) => Role::Secondary,
            _ => return false,
        };
        self.set_role(cx, role, RoleReason::Start);
        true
    }

    /// Whether this node is primary although the configuration has made it a witness.
    pub(crate) fn must_move_away(&self) -> bool {
        self.witness_change_pending && (self.role, self.settings.role_on_start) == (Role::Primary, Role::Witness)
    }

    /// Keeps the old script for a paused resource, because the new script would not detect it.
    fn keep_old_program(&mut self, cx: &mut Context<'_>, runs: Option<StartedBy>) {
        self.old_program = runs.filter(|runs| runs.exec != self.settings.exec);
        if self.old_program.is_some() {
            self.event(cx, Event::Reconfigured { restart: false, after_pause: true });
        }
    }

    /// Whether the resource still uses a previous script because its `stop` failed.
    pub(crate) const fn is_stuck_on_old_program(&self) -> bool {
        self.old_program.is_some() && !self.is_paused()
    }

    /// Updates the script in use after a worker's orderly exit. A resource that could not be stopped keeps the script
    /// that started it, because the new script would not detect it.
    pub(super) fn update_old_program(&mut self) {
        let state = self.current.state();
        let is_old = self.current.runs.exec != self.settings.exec;
        if state == Some(State::Failed) && is_old && matches!(self.role, Role::Primary | Role::Secondary) {
            self.old_program = Some(self.current.runs.clone());
        } else if state == Some(State::Stopped) && self.is_stuck_on_old_program() {
            self.old_program = None;
        }
    }

    /// Switches to the new script once a resource that could not be stopped earlier has stopped.
    pub(super) fn finish_program_change(&mut self, cx: &mut Context<'_>) {
        self.follow_address_change(cx);
        let is_stopped = self.state() == Some(State::Stopped);
        if self.is_stuck_on_old_program() && self.role == Role::Secondary && is_stopped {
            self.replace_program(cx);
        }
    }

    /// Stops the resource with the script that started it, and starts it with the configured one. If only
    /// addresses differ, the other parts keep running.
    pub(super) fn replace_program(&mut self, cx: &mut Context<'_>) {
        if self.keeps_running() {
            return self.reconfigure_role(cx);
        }
        self.restart_as_planned(cx, NEW_PROGRAM);
    }

    /// A planned restart. A primary waits for its own database, although a standby would be ready sooner.
    pub(super) fn restart_as_planned(&mut self, cx: &mut Context<'_>, reason: &str) {
        if self.role == Role::Primary
            && let Some(replicas) = &mut self.replicas
        {
            replicas.expect_restart();
        }
        self.restart_resource(cx, reason);
    }

    /// Replaces the worker. The old one stops the resource, and the new one starts it if this node is primary.
    pub(super) fn restart_resource(&mut self, cx: &mut Context<'_>, reason: &str) {
        let WorkerProcess::Running(id) = self.worker else { return };
        if self.role == Role::Primary && !self.is_legacy() {
            // The votes stay with this node.
            let me = self.inbound.me().to_string();
            self.retire_worker(cx, reason, Some(me));
        } else {
            // The next worker may use another script, and would not detect what the old one started.
            self.retire_last_worker(cx, id, reason, false);
        }
    }

    /// Makes this node primary without a quorum, at the operator's risk.
    pub(crate) fn force(&mut self, cx: &mut Context<'_>, reason: RoleReason) {
        if self.leaving || self.choose_own_copy(cx.now, &reason) {
            return;
        }
        // The order only states that the peer is off. A forced epoch here could outrank a later takeover by the peer, and
        // this node would undo that takeover when it returns.
        if self.serves_alone(cx.now) {
            return self.inbound.pair.casting_vote.take_durably();
        }
        // Do not force while another node runs the resource: this node would start nothing now, but run a second copy
        // after a partition. Legacy mode needs no votes anyway.
        if self.is_legacy() || self.inbound.runs_on_now(cx.now, &self.settings).is_some() {
            return self.assign_role(cx, Role::Primary, reason);
        }
        self.force_now(cx, reason);
    }

    pub(super) fn force_now(&mut self, cx: &mut Context<'_>, reason: RoleReason) {
        self.event(cx, Event::Forced);
        if self.role == Role::Primary {
            return self.update_active_role(cx, RoleMachine::force);
        }
        self.carryover.force = true;
        self.set_role(cx, Role::Primary, reason);
        self.carryover.force = self.role == Role::Primary && self.active_worker().is_none();
    }
}
