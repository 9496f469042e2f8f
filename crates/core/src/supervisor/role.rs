//! The role of a resource on this node: its recovery at startup, role changes, reconfiguration, and leaving for good.

use alloc::string::ToString;

use super::calm::RESTART_GRACE;
use super::context::Context;
use super::turn::Turn;
use super::{Process, Supervisor};
use crate::config::Resource;
use crate::event::{Event, RoleReason};
use crate::guardian::words::{Permit, Waiting};
use crate::lease::Grant;
use crate::lease::voter::Voter;
use crate::lease::{FOR_EVER, Voters};
use crate::pair::{is_pair, outgrows_pair};
use crate::pause::{Flag, PauseRecord, TOO_LONG};
use crate::started::Started;
use crate::succession::Earlier;
use crate::tenure::Tenure;

use crate::timing::terms;
use crate::types::{Role, State};

impl Supervisor {
    /// Restores the state from before the daemon started: a pause that still lasts, with the role of that time, and a
    /// running resource, with or without a waiting primary worker.
    pub(crate) fn take_up(&mut self, cx: &mut Context<'_>, earlier: Earlier) {
        let Earlier { pause: found, waiting, left, role } = if self.is_legacy() { Earlier::default() } else { earlier };
        let mut left = left.map(|left| left.runs);
        let in_file = self.settings.role_on_start;
        let mut role = role
            .and_then(|kept| kept.beside(in_file))
            .map_or((in_file, RoleReason::Start), |kept| (kept, RoleReason::Kept));
        if let Some(PauseRecord { pause, role: before, kept, runs, .. }) = found {
            self.peers.set_pause(cx.now, &self.settings, Flag::new(cx.now, pause));
            if self.is_paused() {
                self.event(cx, Event::Paused(self.peers.pause().told(cx.now)));
                self.notes.too_long_at = Some(cx.now + TOO_LONG);
                // The votes of a timed pause stay pinned only until it ends.
                let until = self.peers.pause().ends().map_or(FOR_EVER, |ends| ends + self.settings.lease);
                self.lease_until = (kept && before == Role::Primary).then_some(until);
                role = (before, RoleReason::Paused);
                self.note_program(cx, runs.or(left.take()));
            }
        }
        if let Some(waiting) = waiting {
            return self.adopt(cx, waiting);
        }
        left.into_iter().for_each(|left| self.end_leftover(cx, left, role.0));
        self.give_role(cx, role.0, role.1);
    }

    /// Stops a resource that an earlier worker left running, unless the worker for `role` will detect it by itself.
    fn end_leftover(&mut self, cx: &mut Context<'_>, left: Started, role: Role) {
        let looks = matches!(role, Role::Primary | Role::Secondary);
        if looks && left.exec == self.settings.exec {
            return;
        }
        if !looks {
            // This makes a failed `stop` be retried.
            self.told = Role::Primary;
        }
        self.event(cx, Event::LeftOver { runs: left.exec.to_string() });
        self.ends.left_running = Some(left);
        self.start_worker(cx);
    }

    /// Whether the resource kept running here while the daemon was replaced.
    pub(crate) const fn has_run_on(&self) -> bool {
        self.lease_until.is_some() || matches!(self.since, Some((_, RoleReason::RunsOn)))
    }

    /// Adopts the waiting worker of a resource that is already running here, together with its lease.
    fn adopt(&mut self, cx: &mut Context<'_>, Waiting { permit, heritage, runs, is, state, .. }: Waiting) {
        let Permit { epoch, until, budget } = permit;
        (self.next.force, self.next.promised, self.next.adopted) =
            (heritage.is_forced, Some(budget), Some((is, state)));
        // This overrides the lease end from the pause record, which may be outdated.
        self.lease_until = Some(until).filter(|_| !heritage.is_forced);
        (self.told, self.told_before) = (Role::Primary, Role::Primary);
        self.count_as_before(cx.now, &heritage);
        self.runs_as_before = Some(runs).filter(|runs| runs.exec != self.settings.exec);
        // Changed voters or times need new votes, and a candidate gets those sooner than a holder.
        let settings = self.settings_for_worker();
        let terms = terms(&settings);
        let is_same = heritage.terms == Some(terms) && Voters::new(heritage.voters) == Voters::of(&settings);
        self.next.grant = epoch.filter(|_| is_same).map(|epoch| Grant { epoch, until, terms });
        self.next.highest = epoch.unwrap_or_default();
        self.set_role(cx, Role::Primary, RoleReason::RunsOn);
        self.previous = Role::Secondary;
        self.is_to_follow_file = self.settings.role_on_start == Role::Watchdog;
        if state == State::Run {
            self.put_off(cx, RESTART_GRACE);
        }
        // The worker was adopted, so there is nothing to start: free the start slot that `set_role` took.
        self.turn.end();
        self.exchange_unless_paused(cx);
    }

    /// Replaces the running script if the configuration has a different one, unless the resource is paused.
    pub(super) fn exchange_unless_paused(&mut self, cx: &mut Context<'_>) {
        if !self.is_paused() && self.runs_as_before.take().is_some() {
            self.event(cx, Event::Reconfigured { restart: true, after_pause: false });
            self.exchange_program(cx);
        }
    }

    /// Changes the role. The worker of the old role exits first.
    pub(crate) fn set_role(&mut self, cx: &mut Context<'_>, role: Role, reason: RoleReason) {
        if role == self.role || self.leaving {
            return;
        }
        self.event(cx, Event::RoleChanged { old: self.role, new: role, reason: reason.clone() });
        self.previous = core::mem::replace(&mut self.role, role);
        self.since = Some((cx.now, reason.clone()));
        self.note_role(cx.now);
        self.next.has_held = reason.is_takeover() || reason == RoleReason::RunsOn;
        self.record_pause(cx);
        if role == Role::Secondary {
            // The complaints were about another primary, or about this node.
            self.complaints.clear();
        }
        if role != Role::Primary {
            (self.next.grant, self.next.force, self.next.voters) = (None, false, None);
        }
        if role != Role::Secondary {
            self.primary = None;
        }
        let successor = match &reason {
            RoleReason::YieldsTo { node, .. } => Some(node.clone()),
            // The lease that was just won is for this node's next worker.
            _ if reason.is_takeover() => Some(self.peers.me().to_string()),
            _ => None,
        };
        self.hold_off_until.take_if(|_| matches!(reason, RoleReason::Operator(_)));
        self.originals.iter_mut().for_each(|originals| originals.on_role(cx, &reason));
        self.gave_away = false;
        match self.worker {
            // No later worker would detect a resource that the secondary fails to stop.
            Process::Running(id) if matches!(role, Role::Init | Role::Watchdog) && self.previous == Role::Secondary => {
                self.end_last_worker(cx, id, &reason.to_string(), false);
            }
            Process::Running(_) => self.end_worker(cx, &reason.to_string(), successor),
            Process::Ending { .. } => {}
            Process::None | Process::Pausing(_) => self.start_in_turn(cx),
        }
    }

    /// Stops the resource and starts nothing more, because the daemon is shutting down or the resource was removed from
    /// the configuration.
    ///
    /// `comes_back` means that a daemon will return, so a paused resource may keep running.
    pub(crate) fn leave(&mut self, cx: &mut Context<'_>, reason: &str, comes_back: bool) {
        (self.leaving, self.comes_back) = (true, comes_back);
        self.peers.set_leaving(true);
        cx.common.rivals.note(&self.settings, None);
        self.turn = Turn::default();
        let goes_on = comes_back && self.is_paused();
        if goes_on && self.runs_for_ever() {
            self.ends.left_running = None;
        }
        self.on_hand_over_refused(cx, reason.to_string());
        self.ends.last_workers = 0;
        self.originals.iter_mut().for_each(|originals| originals.close_all(cx));
        match self.worker {
            Process::Running(id) | Process::Ending { id, .. } => {
                // With two nodes, announce the shutdown only if the daemon exits: a resource that returns under the
                // same daemon would have to be asked for its vote again. Do not announce it while a larger previous
                // voter set is active, because a third node could get this node's vote after its return and win with
                // it.
                let voters = self.voters_in_force().map_or(0, Voters::len);
                if comes_back && !self.is_legacy() && is_pair(self.settings.nodes.len()) && is_pair(voters) {
                    let highest = self.next.highest.max(self.peers.voter().map_or(0, Voter::highest));
                    self.attend(cx, |tenure| tenure.have_last_word(highest));
                }
                self.end_last_worker(cx, id, reason, goes_on);
            }
            Process::Pausing(_) => self.start_worker(cx),
            Process::None => {}
        }
    }

    /// Whether these settings would restart the resource that runs here.
    pub(crate) fn is_restarted_by(&self, settings: &Resource) -> bool {
        self.runs_here() && !self.leaving && !self.is_paused() && *self.program() != settings.exec
    }

    /// Applies new settings. Only a changed script restarts the resource.
    pub(crate) fn reconfigure(&mut self, cx: &mut Context<'_>, settings: Resource) {
        if outgrows_pair(self.settings.nodes.len(), settings.nodes.len()) {
            self.next.counts.tell(Voters::of(&settings).digest());
        }
        if core::mem::take(&mut self.leaving) {
            // The resource was removed from the configuration and is back before its worker has exited.
            self.peers.set_leaving(false);
            let role = settings.role_on_start;
            self.peers.reconfigure(cx.now, &self.settings, &settings, self.next.highest);
            self.settings = settings;
            self.give_role(cx, role, RoleReason::Start);
            return;
        }
        let has_many = cx.common.has_many();
        if self.latest.is_one_of_many() != has_many {
            self.in_role(cx, |tenure| tenure.set_one_of_many(has_many));
        }
        if settings == self.settings && !self.could_not_exchange() {
            return;
        }
        self.peers.reconfigure(cx.now, &self.settings, &settings, self.next.highest);
        self.go_on_as_one_of_two();
        let runs = Some(self.started()).filter(|_| self.role != Role::Init);
        let restart = runs.as_ref().is_some_and(|runs| runs.exec != settings.exec);
        let is_witness = |settings: &Resource| settings.role_on_start == Role::Watchdog;
        self.is_to_follow_file ^= is_witness(&self.settings) != is_witness(&settings) && !self.is_legacy();
        if self.latest.runs.exec == settings.exec {
            self.latest.runs = Started::by(&settings);
        }
        self.settings = settings;
        self.runs_as_before = None;
        if restart && self.is_paused() {
            self.note_program(cx, runs);
        } else {
            self.event(cx, Event::Reconfigured { restart, after_pause: false });
        }
        if restart {
            // Failed starts of the old script say nothing about the new one.
            self.hold_off_until = None;
        }
        if self.follow_file(cx) {
            return;
        }
        if restart && !self.is_paused() {
            self.exchange_program(cx);
        } else {
            self.update_tenure(cx);
        }
    }

    /// Applies a configuration change that turns this node into a witness or back. Returns whether the role changed
    /// now. A primary keeps its role until the resource is moved, and no role changes during a pause.
    pub(super) fn follow_file(&mut self, cx: &mut Context<'_>) -> bool {
        let waits = self.is_paused() || self.switchover.is_some() || !self.is_settled();
        if waits || self.is_to_be_moved() || !core::mem::take(&mut self.is_to_follow_file) {
            return false;
        }
        let role = match (self.role, self.settings.role_on_start) {
            (Role::Secondary, Role::Watchdog) => Role::Watchdog,
            (Role::Watchdog, Role::Secondary | Role::Primary) => Role::Secondary,
            _ => return false,
        };
        self.set_role(cx, role, RoleReason::Start);
        true
    }

    /// Whether this node is primary although the configuration has made it a witness.
    pub(crate) fn is_to_be_moved(&self) -> bool {
        self.is_to_follow_file && (self.role, self.settings.role_on_start) == (Role::Primary, Role::Watchdog)
    }

    /// Keeps the old script for a paused resource, because the new script would not detect it.
    fn note_program(&mut self, cx: &mut Context<'_>, runs: Option<Started>) {
        self.runs_as_before = runs.filter(|runs| runs.exec != self.settings.exec);
        if self.runs_as_before.is_some() {
            self.event(cx, Event::Reconfigured { restart: false, after_pause: true });
        }
    }

    /// Whether the resource still uses a previous script because its `stop` failed.
    pub(crate) const fn could_not_exchange(&self) -> bool {
        self.runs_as_before.is_some() && !self.is_paused()
    }

    /// Updates the script in use after a worker's orderly exit. A resource that could not be stopped keeps the script
    /// that started it, because the new script would not detect it.
    pub(super) fn mind_exchange(&mut self) {
        let state = self.latest.state();
        let is_old = self.latest.runs.exec != self.settings.exec;
        if state == Some(State::Failed) && is_old && matches!(self.role, Role::Primary | Role::Secondary) {
            self.runs_as_before = Some(self.latest.runs.clone());
        } else if state == Some(State::Stopped) && self.could_not_exchange() {
            self.runs_as_before = None;
        }
    }

    /// Switches to the new script once a resource that could not be stopped earlier has stopped.
    pub(super) fn finish_exchange(&mut self, cx: &mut Context<'_>) {
        let is_stopped = self.state() == Some(State::Stopped);
        if self.could_not_exchange() && self.role == Role::Secondary && is_stopped {
            self.exchange_program(cx);
        }
    }

    /// Stops the resource with the script that started it, and starts it with the configured one.
    pub(super) fn exchange_program(&mut self, cx: &mut Context<'_>) {
        let Process::Running(id) = self.worker else { return };
        if self.role == Role::Primary && !self.is_legacy() {
            // The votes stay with this node, which restarts the resource with the new script.
            let me = self.peers.me().to_string();
            self.end_worker(cx, "the configuration has a new exec", Some(me));
        } else {
            // The next worker uses the new script, and would not detect what the old one started.
            self.end_last_worker(cx, id, "the configuration has a new exec", false);
        }
    }

    /// Makes this node primary without a quorum, at the operator's risk.
    pub(crate) fn force(&mut self, cx: &mut Context<'_>, reason: RoleReason) {
        if self.leaving {
            return;
        }
        // Do not force while another node runs the resource: this node would start nothing now, but run a second copy
        // after a partition. Legacy mode needs no votes anyway.
        if self.is_legacy() || self.peers.runs_on_now(cx.now, &self.settings).is_some() {
            return self.give_role(cx, Role::Primary, reason);
        }
        self.event(cx, Event::Forced);
        if self.role == Role::Primary {
            return self.in_role(cx, Tenure::force);
        }
        self.next.force = true;
        self.set_role(cx, Role::Primary, reason);
        self.next.force = self.role == Role::Primary && self.running().is_none();
    }
}
