//! The daemon's handle on a worker: the worker's last report, and the requests sent since. The only decision made here
//! is how a permit reaches the worker.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::hooks::Hook;
use crate::lease::FOREVER;
use crate::lease::rules::{Rule, is_disabled};
use crate::time::{Duration, Instant};
use crate::worker::protocol::{
    OrphanPolicy, Permit, WorkerActivity, WorkerCommand, WorkerEvent, WorkerReport, WorkerRequest,
};

/// A worker with this many unanswered requests is stuck. It gets no more notifications of connections and complaints,
/// because peers can cause any number of those.
const MAX_UNANSWERED: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct WorkerHandle {
    permit: Option<Permit>,
    unsent: Vec<WorkerCommand>,
    /// Commands are held back until this time, because another process may be running the script.
    held_until: Option<Instant>,
    /// Deferrable hooks wait until this time, or until another command follows them.
    pub(crate) deferred_until: Option<Instant>,
    sent_permit: Option<Permit>,
    sent_policy: Option<OrphanPolicy>,
    sent_deadline: Instant,
    number: u64,
    unanswered: VecDeque<SentRequest>,
    status: WorkerActivity,
    /// When the worker last reported. `None` if it has not started.
    last_report: Option<Instant>,
    /// Silence before this time is no reason to ping the worker.
    excused_until: Instant,
}

#[derive(Debug)]
struct SentRequest {
    number: u64,
    at: Instant,
    changes_permit: bool,
    commands: Vec<WorkerCommand>,
}

/// Whether a command runs a hook that changes nothing, and so may wait while leases are at stake.
fn is_deferrable(command: &WorkerCommand) -> bool {
    matches!(command, WorkerCommand::Run(hook, _) if *hook == Hook::Status || hook.is_notification())
}

impl WorkerHandle {
    /// `adopted` is the status of a worker that was started by the previous daemon.
    pub(crate) fn new(now: Instant, adopted: Option<WorkerActivity>) -> Self {
        let last_report = if adopted.is_some() { Some(now) } else { None };
        Self { last_report, status: adopted.unwrap_or_default(), ..Self::default() }
    }

    pub(crate) const fn has_begun(&self) -> bool {
        self.last_report.is_some()
    }

    pub(crate) fn has_reported_since(&self, at: Instant) -> bool {
        self.last_report.is_some_and(|reported| reported >= at)
    }

    /// Whether the worker has reported, at or after `at`, that it runs this hook.
    pub(crate) fn runs_since(&self, hook: Hook, at: Instant) -> bool {
        self.has_reported_since(at) && self.status.hooks.first() == Some(&hook)
    }

    /// Since when the worker has owed a reply.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        Some(self.unanswered.front()?.at.max(self.last_report.unwrap_or_default()))
    }

    pub(super) const fn permit(&self) -> Option<Permit> {
        self.permit
    }

    /// Sets the permit after the lease was won, renewed or lost.
    pub(super) const fn set_permit(&mut self, permit: Option<Permit>) {
        self.permit = permit;
    }

    /// Records a deadline that the steady path has already passed to the worker.
    pub(super) fn record_deadline(&mut self, until: Instant) {
        self.sent_deadline = until;
        self.permit.iter_mut().chain(&mut self.sent_permit).for_each(|permit| permit.until = permit.until.max(until));
    }

    pub(super) fn may_start(&self, now: Instant) -> bool {
        self.permit.is_some_and(|permit| permit.epoch.is_some() && now < permit.until) || is_disabled(Rule::StartInside)
    }

    pub(super) fn permit_expiry(&self) -> Option<Instant> {
        if is_disabled(Rule::StopAtEnd) {
            return None;
        }
        self.permit.map(|permit| permit.until)
    }

    /// The commands that the worker is not yet known to have handled.
    fn pending_commands(&self) -> impl Iterator<Item = &WorkerCommand> {
        self.unanswered.iter().flat_map(|sent| &sent.commands).chain(&self.unsent)
    }

    fn requested_hooks(&self) -> impl Iterator<Item = Hook> {
        self.pending_commands().filter_map(|command| match command {
            WorkerCommand::Run(hook, _) => Some(*hook),
            WorkerCommand::ChangeAddresses(_) | WorkerCommand::RestartParts(_) => Some(Hook::Start),
            WorkerCommand::Stop(_) | WorkerCommand::Close(_) => Some(Hook::Stop),
            _ => None,
        })
    }

    /// The running hook, followed by the queued and the requested ones.
    pub(super) fn hooks(&self) -> impl Iterator<Item = Hook> {
        self.status.hooks.iter().copied().chain(self.requested_hooks())
    }

    pub(super) fn is_open(&self) -> bool {
        !self.status.is_closed && !self.is_stopping()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.status.is_stopping || self.pending_commands().any(|command| matches!(command, WorkerCommand::Close(_)))
    }

    pub(super) fn is_critical(&self) -> bool {
        self.status.is_critical || self.requested_hooks().any(Hook::is_stop)
    }

    /// Whether the worker is idle: no hook is running, queued or unreaped, all requests are answered, and only deferred
    /// hooks are unsent.
    pub(super) fn is_idle(&self) -> bool {
        self.status.hooks.is_empty() && !self.status.has_unreaped && self.unanswered.is_empty() && self.due_count() == 0
    }

    /// The number of unsent commands that cannot wait: all up to the last one that is not deferred.
    fn due_count(&self) -> usize {
        self.unsent
            .iter()
            .rposition(|command| self.deferred_until.is_none() || !is_deferrable(command))
            .map_or(0, |last| last + 1)
    }

    pub(super) fn send(&mut self, command: WorkerCommand) {
        let is_notification = matches!(command, WorkerCommand::Run(hook, _) if hook.is_notification());
        if !is_notification || self.unanswered.len() + self.unsent.len() < MAX_UNANSWERED {
            self.unsent.push(command);
        }
    }

    /// Excuses the worker's silence up to `now`, because it had nothing to report.
    pub(super) const fn excuse_silence(&mut self, now: Instant) {
        self.excused_until = now;
    }

    pub(crate) const fn hold_commands(&mut self, until: Option<Instant>) {
        self.held_until = until;
    }

    /// Takes a report from the worker, and returns its events.
    pub(crate) fn on_report(
        &mut self,
        now: Instant,
        WorkerReport { number, status, mut events }: WorkerReport,
    ) -> Vec<WorkerEvent> {
        self.unanswered.retain(|sent| sent.number > number);
        (self.status, self.last_report) = (status, Some(now));
        if self.requested_hooks().any(Hook::is_stop) {
            // Drop `status` results: a stop is pending, so they are about to become outdated.
            events
                .retain(|event| !matches!(event, WorkerEvent::Finished(finished, _) if finished.hook == Hook::Status));
        }
        events
    }

    /// When to ping the worker: after two silent heartbeats, and shortly before and at the end of its permit, when it
    /// must be responsive.
    fn next_ping(&self, heartbeat: Duration) -> Option<Instant> {
        if !self.unanswered.is_empty() {
            return None;
        }
        let reported = self.last_report?;
        let near_end = self.permit.into_iter().flat_map(|permit| [permit.until - heartbeat / 2, permit.until]);
        near_end.filter(|at| *at > reported).chain([reported.max(self.excused_until) + heartbeat * 2]).min()
    }

    pub(super) fn next_deadline(&self, heartbeat: Duration) -> Option<Instant> {
        self.next_ping(heartbeat).into_iter().chain(self.held_until).chain(self.deferred_until).min()
    }

    /// What to send to the worker at the end of a step: a new deadline, and a request.
    pub(super) fn flush(
        &mut self,
        now: Instant,
        heartbeat: Duration,
        policy: OrphanPolicy,
    ) -> (Option<Instant>, Option<WorkerRequest>) {
        let previous = core::mem::replace(&mut self.sent_permit, self.permit);
        // A deadline can overtake requests, so it must be valid for every permit that the worker may still be using.
        let is_longer = |(old, new): (Permit, Permit)| {
            (old.epoch, old.budget) == (new.epoch, new.budget) && old.until < new.until && new.until != FOREVER
        };
        let extends =
            previous.zip(self.permit).is_some_and(is_longer) && !self.unanswered.iter().any(|sent| sent.changes_permit);
        let deadline = self.permit.map(|permit| permit.until).filter(|until| extends || *until < self.sent_deadline);
        self.sent_deadline = deadline.unwrap_or(self.sent_deadline);
        let changes_permit = previous != self.permit && !extends;

        self.held_until.take_if(|until| now >= *until);
        self.deferred_until.take_if(|at| now >= *at);
        let later = self.unsent.split_off(if self.held_until.is_some() { 0 } else { self.due_count() });
        let commands = core::mem::replace(&mut self.unsent, later);
        let policy =
            (self.sent_policy.as_ref() != Some(&policy)).then(|| Box::new(self.sent_policy.insert(policy).clone()));
        let is_due = changes_permit
            || policy.is_some()
            || !commands.is_empty()
            || self.next_ping(heartbeat).is_some_and(|at| now >= at);
        // The first request does not count as a change, because the worker has no permit before it.
        let request = is_due
            .then(|| WorkerRequest { policy, ..self.new_request(now, changes_permit && self.number > 0, commands) });
        (deadline, request)
    }

    /// A request that asks the worker for a sign of life, unless a reply is already outstanding.
    pub(crate) fn ping(&mut self, now: Instant) -> Option<WorkerRequest> {
        self.unanswered.is_empty().then(|| self.new_request(now, false, Vec::new()))
    }

    fn new_request(&mut self, now: Instant, changes_permit: bool, commands: Vec<WorkerCommand>) -> WorkerRequest {
        self.number += 1;
        self.unanswered.push_back(SentRequest {
            number: self.number,
            at: now,
            changes_permit,
            commands: commands.clone(),
        });
        WorkerRequest { number: self.number, permit: self.permit, policy: None, commands }
    }
}
