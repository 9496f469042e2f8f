//! What the tenure says: each word goes to whom it concerns, and its last report answers those who ask.

use alloc::string::String;

use super::{Context, Supervisor};
use crate::daemon::action::Action;
use crate::daemon::ids::WorkerId;
use crate::failures::Failure;
use crate::lease::FOR_EVER;
use crate::tenure::finding::Finding;
use crate::tenure::report::{LeaseReport, Report};
use crate::time::Instant;
use crate::types::{Role, State};

impl Supervisor {
    /// What the tenure reported last; nothing in the role init.
    pub fn report(&self) -> Option<&Report> {
        self.report.as_ref().filter(|_| self.role != Role::Init)
    }

    /// What the tenure has said last of the lease and of the other nodes.
    pub(crate) fn lease_report(&self) -> Option<&LeaseReport> {
        self.report()?.lease.as_ref()
    }

    /// Whether this node is primary and runs the resource, as its tenure said last.
    pub(crate) fn runs_here(&self) -> bool {
        self.role == Role::Primary && self.report.as_ref().is_some_and(|report| report.state == State::Run)
    }

    /// Whether a `stop` has failed here, and the resource has not been seen stopped since.
    pub(crate) fn may_still_run(&self) -> bool {
        self.is_left_running() || self.report().is_some_and(|report| report.state == State::Failed)
    }

    /// Whether the tenure holds the lease, by votes or by the word of an operator.
    pub fn holds_lease(&self, now: Instant) -> bool {
        let lease = self.report.as_ref().and_then(|report| report.lease.as_ref());
        lease.is_some_and(|lease| lease.is_forced || lease.until.is_some_and(|until| now < until))
    }

    /// Calls of the script that have failed and still matter: of the tenure that runs, and those for which the one before has given up.
    pub(crate) fn failures(&self, now: Instant) -> impl Iterator<Item = &Failure> {
        let latest = self.report().map_or(&[][..], |report| &report.failures);
        let still_matter = self.holds_off(now).is_some() || (self.is_left_running() && latest.is_empty());
        let matters = move |old: &&Failure| still_matter && !latest.contains(old);
        self.ends.gave_up_over.iter().filter(matters).chain(latest)
    }

    /// What is wrong around parts that work, as they say themselves.
    pub(crate) fn troubles_of_parts(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.failures(now).flat_map(Failure::troubles).map(String::as_str)
    }

    /// What follows from a finding of the tenure.
    pub(crate) fn on_finding(&mut self, cx: &mut Context<'_>, id: WorkerId, said: Finding) {
        match said {
            Finding::Report(report) => self.on_report(cx, *report),
            Finding::Ask(ask) => self.on_asked(cx, id, &ask),
            Finding::Release(release) => self.on_release_here(cx, &release),
            Finding::Won(grant) => self.on_won(cx, id, grant),
            Finding::PauseHeard(pause) => self.on_pause_heard(cx, pause),
            Finding::PrimaryGone(link) => self.on_primary_gone(cx.now, Some(link)),
            Finding::Complained => self.count_complaint(cx),
            Finding::HandOverRefused(why) => cx.common.refusals.push((id, why)),
        }
    }

    /// News from the tenure: what `status` shall say.
    fn on_report(&mut self, cx: &mut Context<'_>, mut report: Report) {
        if !report.statuses.is_empty() {
            cx.out.push(Action::Statuses(self.settings.name.clone(), core::mem::take(&mut report.statuses)));
        }
        // One that is told to end renews it until the resource is stopped.
        if let Some(lease) = report.lease.as_ref().filter(|_| self.role == Role::Primary || self.latest.acts_as_primary)
        {
            // What is forced has no end at which its tenure would have to speak.
            let before = self.lease_until.filter(|until| *until != FOR_EVER && !lease.is_forced);
            self.lease_until = lease.runs_until.or(before);
        }
        if report.state == State::Stopped && !self.latest.acts_as_primary {
            // A tenure that dies gives nothing back. The next primary here would take that lease for its own, and give up because it is over.
            self.lease_until = None;
        }
        if let Some(lease) = &report.lease {
            self.peers.mind_voters(cx, &self.settings, lease);
            self.notice.on_report(lease);
            self.watch_answers(cx.now, lease);
            self.next.on_report(&self.settings, lease);
            self.next.has_held |= lease.runs_until.is_some() && self.running().is_some();
            self.peers.fence.note_report(cx.now, &self.settings, &lease.others);
        }
        let holds = report.lease.as_ref().is_some_and(|lease| lease.until.is_some_and(|until| cx.now < until));
        let is_settled = report.state == State::Stopped || (self.role == Role::Primary && holds);
        self.ends.must_stop = report.state == State::Failed || (self.ends.must_stop && !is_settled);
        self.report = Some(report);
        self.note_missed(cx.now);
        self.mind_silence(cx);
        self.mind_fence(cx);
        self.record_pause(cx);
        self.give_back_kept(cx);
        self.finish_exchange(cx);
        self.ends.not_started = None;
    }
}
