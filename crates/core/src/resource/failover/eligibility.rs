//! Decides whether a secondary takes over, based on complaints and silence, and what prevents it.

use alloc::string::String;

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::config::Program;
use crate::eligibility::{self, Eligibility, HostFacts};
use crate::event::{Event, StaysSecondary};
use crate::lease::timing::complaints_needed;
use crate::readiness::NoFailover;
use crate::resource::context::Context;
use crate::resource::inbound::PeerStatus;
use crate::resource::{Supervisor, WorkerProcess};
use crate::role::{Quorum, RoleMachine};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// How close this node is to a takeover, given the primary's silence or, in legacy mode, the complaints. Used for both
/// the decision and the reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailoverStatus {
    /// This node is not a secondary, and only a secondary takes over.
    NotSecondary,
    /// A takeover needs an operator (`auto_takeover off`).
    Manual,
    /// Legacy mode: the number of further complaints needed within the interval.
    NeedsComplaints(u32),
    /// Lease mode: the time left until the primary counts as silent.
    NeedsSilence(Duration),
    /// Something else keeps this node secondary.
    Blocked(StaysSecondary),
    /// The node takes over once it gets a start slot.
    WaitsForSlot,
    /// The node takes over now. In lease mode, it campaigns for the lease.
    Campaigning,
}

impl Supervisor {
    /// Handles a complaint from a witness. **In legacy mode, the takeover is decided here**: a secondary without a
    /// connection from a primary becomes primary after more than `complaint_count` complaints within
    /// `complaint_interval`. In lease mode, complaints are only reported.
    pub(crate) fn on_complaint(&mut self, cx: &mut Context<'_>, from: String) {
        self.complaints.add(cx.now);
        if self.role != Role::Secondary {
            return;
        }
        let count = self.complaints.count_within(cx.now, self.settings.complaint_interval);
        let (threshold, is_advisory) = (self.settings.complaint_count, !self.is_legacy());
        let status = self.failover_status(cx.now);
        let stays = match status {
            FailoverStatus::Blocked(why) => Some(why),
            _ => None,
        };
        let is_starting = |node: &String| self.inbound.state_on(node) == Some((Role::Primary, State::Starting));
        let is_expected = is_advisory
            && (self.down_alert.awaits_first_start()
                || self.down_alert.has_just_begun(cx.now, &self.settings)
                || self.settings.nodes.iter().any(is_starting));
        self.event(cx, Event::ComplaintHeard { from, count, threshold, is_advisory, stays, is_expected });
        if cx.may_complain() {
            self.update_active_role(cx, RoleMachine::on_complaint);
        }
        if self.is_legacy() && matches!(status, FailoverStatus::WaitsForSlot | FailoverStatus::Campaigning) {
            self.take_over(cx, false);
        }
    }

    /// The takeover status that follows from the silence or the complaints.
    pub(crate) fn failover_status(&self, now: Instant) -> FailoverStatus {
        if self.role != Role::Secondary {
            return FailoverStatus::NotSecondary;
        }
        match (self.missing_for_takeover(now), self.why_stay_secondary(now)) {
            (Some(needs @ FailoverStatus::NeedsComplaints(_)), _) => needs,
            (_, Some(why)) => FailoverStatus::Blocked(why),
            _ if !self.takes_over_automatically() => FailoverStatus::Manual,
            (Some(needs_silence), None) => needs_silence,
            (None, None) if self.start_slot.is_queued() => FailoverStatus::WaitsForSlot,
            (None, None) => FailoverStatus::Campaigning,
        }
    }

    /// The complaints or the silence still needed for a takeover; `None` if there is enough.
    pub(super) fn missing_for_takeover(&self, now: Instant) -> Option<FailoverStatus> {
        if self.is_legacy() {
            let missing = complaints_needed(&self.settings).saturating_sub(self.complaints(now));
            return (missing > 0).then_some(FailoverStatus::NeedsComplaints(missing));
        }
        (now < self.detector.silent_at(&self.settings))
            .then(|| FailoverStatus::NeedsSilence(self.detector.silent_at(&self.settings).since(now)))
    }

    /// Makes a secondary that has won the lease primary, unless something now prevents that.
    pub(in crate::resource) fn check_election_won(&mut self, cx: &mut Context<'_>) {
        if self.role_machine().and_then(RoleMachine::won_lease).is_none() {
            return;
        }
        if self.why_stay_secondary(cx.now).is_some() {
            return self.update_active_role(cx, RoleMachine::stop_campaign);
        }
        self.lease_mut().pass_on();
        self.carryover.has_passed_test = self.eligibility(cx.now) == Eligibility::Eligible;
        let reason = self.why_won(cx.now);
        self.set_role(cx, Role::Primary, reason);
    }

    /// The supervisor's inputs to the [eligibility test](crate::eligibility).
    pub(in crate::resource) fn host_facts(&self, now: Instant) -> HostFacts {
        let awaits_parts = matches!(self.program(), Program::Parts(_)) && !self.carryover.has_checked_parts;
        let copy = self.copy_facts(now);
        HostFacts {
            restriction: self.why_barred(),
            parts: self.parts_fault().or_else(|| self.routes.denial(&self.facts())),
            lossy_attempt: self.lossy_attempt(now),
            veto: self.veto(now).map(|veto| {
                let why = veto.explain(&self.settings.name, self.inbound.me());
                (veto, why)
            }),
            network: self.carryover.network.fault.clone(),
            requirement: self.health.unmet_requirement(),
            is_requirement_strict: self.settings.may_be_on_both(),
            awaits_requirements: self.health.awaits_requirements(now, &self.settings),
            is_checking: awaits_parts
                || (self.settings.replication.is_some() && self.copy_report().is_none())
                || (self.program().has_files() && self.files_report().is_none())
                || self.carryover.network.is_in_doubt,
            is_worker_silent: self.stuck_for(now).is_some(),
            was_found_running: self.carryover.was_found_running(now),
            has_failed_start: self.carryover.failed_start.why.is_some(),
            by_operator: self.is_primary_by_operator(),
            copy,
        }
    }

    /// A database is promoted before a later part fails. With asynchronous replication, that would give up the last writes
    /// of a lost primary without serving anyone.
    fn lossy_attempt(&self, now: Instant) -> Option<Message> {
        let (why, set) = (self.parts_fault()?, self.inbound.in_sync().newest()?);
        let is_away = |node: &str| node != self.inbound.me() && self.shown_status(now, node).is_none();
        let is_lossy = !set.is_synchronous && !set.is_retired && set.members.iter().any(|member| is_away(&member.node));
        let name = &self.settings.name;
        (is_lossy && self.program().database().is_some()).then(|| {
            why + public!(". An attempt could lose the last writes. To try anyway: hastmonctl role primary {name}")
        })
    }

    /// Whether this node may become primary. Legacy peers have no such test.
    pub(crate) fn eligibility(&self, now: Instant) -> Eligibility {
        if self.is_legacy() {
            return Eligibility::Eligible;
        }
        let script = self.role_machine().map(|machine| machine.base.script_facts());
        eligibility::check(&self.host_facts(now), script.unwrap_or_default())
    }

    /// Why this node alone is cut off from the network of the resource's address.
    pub(crate) fn network_fault(&self) -> Option<&str> {
        self.carryover.network.fault.as_deref()
    }

    /// What prevents a secondary from campaigning, regardless of complaints.
    pub(crate) fn why_stay_secondary(&self, now: Instant) -> Option<StaysSecondary> {
        if self.is_paused() {
            return Some(StaysSecondary::Paused);
        }
        if self.primary.is_some() || self.legacy.as_ref().is_some_and(|legacy| legacy.served.is_some()) {
            return Some(StaysSecondary::Connected);
        }
        if self.quorum().and_then(Quorum::found_running_peer).is_some() {
            return Some(StaysSecondary::Connected);
        }
        if matches!(self.worker, WorkerProcess::Exiting { .. }) || self.leaving {
            return Some(StaysSecondary::Changing);
        }
        if self.why_barred().is_some() {
            return Some(StaysSecondary::Restricted);
        }
        if let Some(why) = self.eligibility(now).objection(|| self.quorum().is_some_and(Quorum::has_standby)) {
            return Some(match why.kind {
                NoFailover::NotReady => StaysSecondary::NotReady,
                NoFailover::Data | NoFailover::AwaitsMoment => StaysSecondary::Data,
                _ => StaysSecondary::Ineligible,
            });
        }
        if self.has_better_copy_elsewhere(now) {
            return Some(StaysSecondary::BetterCopy);
        }
        if let Some(left) = self.holds_off(now)
            && !self.is_last_candidate(now)
        {
            return Some(StaysSecondary::HoldsOff(left));
        }
        None
    }

    /// Whether no other node that could run the resource is heard. Holding off would then leave the resource running
    /// nowhere.
    fn is_last_candidate(&self, now: Instant) -> bool {
        let may_run =
            |status: &PeerStatus| matches!(status.role, Role::Primary | Role::Secondary) && status.silent_for.is_none();
        !self.is_legacy()
            && now >= self.detector.silent_at(&self.settings)
            && !self.inbound.peer_statuses(now, &self.settings).values().any(may_run)
    }

    /// The remaining time for which this node does not take over, because its own starts have failed.
    pub(crate) fn holds_off(&self, now: Instant) -> Option<Duration> {
        self.hold_off_until.filter(|until| now < *until).map(|until| until.since(now))
    }
}
