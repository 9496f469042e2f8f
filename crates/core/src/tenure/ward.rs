//! The daemon's handle on a worker: the worker's last report, and the requests sent since. The only decision made here
//! is how a permit reaches the worker.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::guardian::words::{Account, Brief, Command, Deed, Is, Permit, Will};
use crate::hooks::Hook;
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::time::{Duration, Instant};

/// A worker with this many unanswered requests is stuck. It gets no more notifications of connections and complaints,
/// because peers can cause any number of those.
const MAX_UNANSWERED: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Ward {
    permit: Option<Permit>,
    unsent: Vec<Command>,
    /// Commands are held back until this time, because another process may be running the script.
    held_until: Option<Instant>,
    /// Deferrable hooks wait until this time, or until another command follows them.
    pub(crate) chores_at: Option<Instant>,
    told_permit: Option<Permit>,
    told_will: Option<Will>,
    told_deadline: Instant,
    number: u64,
    unanswered: VecDeque<Sent>,
    is: Is,
    /// When the worker last reported. `None` if it has not started.
    spoke: Option<Instant>,
    /// Silence before this time is no reason to ping the worker.
    spared_until: Instant,
}

#[derive(Debug)]
struct Sent {
    number: u64,
    at: Instant,
    changes_permit: bool,
    commands: Vec<Command>,
}

/// Whether a command runs a hook that changes nothing, and so may wait while leases are at stake.
fn is_chore(command: &Command) -> bool {
    matches!(command, Command::Run(hook, _) if *hook == Hook::Status || hook.is_notice())
}

impl Ward {
    /// `adopted` is the status of a worker that was started by the previous daemon.
    pub(super) fn new(now: Instant, adopted: Option<Is>) -> Self {
        Self { spoke: adopted.as_ref().map(|_| now), is: adopted.unwrap_or_default(), ..Self::default() }
    }

    pub(crate) const fn has_begun(&self) -> bool {
        self.spoke.is_some()
    }

    pub(crate) fn has_spoken_since(&self, at: Instant) -> bool {
        self.spoke.is_some_and(|spoke| spoke >= at)
    }

    /// Since when the worker has owed a reply.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        Some(self.unanswered.front()?.at.max(self.spoke.unwrap_or_default()))
    }

    pub(super) const fn permit(&self) -> Option<Permit> {
        self.permit
    }

    /// Sets the permit after the lease was won, renewed or lost.
    pub(super) const fn set_permit(&mut self, permit: Option<Permit>) {
        self.permit = permit;
    }

    /// Records a deadline that the steady path has already passed to the worker.
    pub(super) fn note_deadline(&mut self, until: Instant) {
        self.told_deadline = until;
        self.permit.iter_mut().chain(&mut self.told_permit).for_each(|permit| permit.until = permit.until.max(until));
    }

    pub(super) fn may_start(&self, now: Instant) -> bool {
        self.permit.is_some_and(|permit| permit.epoch.is_some() && now < permit.until) || is_off(Rule::StartInside)
    }

    pub(super) fn permit_ends(&self) -> Option<Instant> {
        self.permit.filter(|_| !is_off(Rule::StopAtEnd)).map(|permit| permit.until)
    }

    /// The commands that the worker is not yet known to have handled.
    fn under_way(&self) -> impl Iterator<Item = &Command> {
        self.unanswered.iter().flat_map(|sent| &sent.commands).chain(&self.unsent)
    }

    fn asked_for(&self) -> impl Iterator<Item = Hook> {
        self.under_way().filter_map(|command| match command {
            Command::Run(hook, _) => Some(*hook),
            Command::Stop(_) | Command::Close(_) => Some(Hook::Stop),
            _ => None,
        })
    }

    /// The running hook, followed by the queued and the requested ones.
    pub(super) fn calls(&self) -> impl Iterator<Item = Hook> {
        self.is.calls.iter().copied().chain(self.asked_for())
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is.is_closed && !self.is_ending()
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is.is_ending || self.under_way().any(|command| matches!(command, Command::Close(_)))
    }

    pub(super) fn is_vital(&self) -> bool {
        self.is.is_vital || self.asked_for().any(Hook::ends)
    }

    /// Whether the worker is idle: no hook is running, queued or unreaped, all requests are answered, and only deferred
    /// hooks are unsent.
    pub(super) fn is_clear(&self) -> bool {
        self.is.calls.is_empty() && !self.is.has_left_over && self.unanswered.is_empty() && self.pressing() == 0
    }

    /// The number of unsent commands that cannot wait: all up to the last one that is not deferred.
    fn pressing(&self) -> usize {
        self.unsent
            .iter()
            .rposition(|command| self.chores_at.is_none() || !is_chore(command))
            .map_or(0, |last| last + 1)
    }

    pub(super) fn tell(&mut self, command: Command) {
        let is_notice = matches!(command, Command::Run(hook, _) if hook.is_notice());
        if !is_notice || self.unanswered.len() + self.unsent.len() < MAX_UNANSWERED {
            self.unsent.push(command);
        }
    }

    /// Excuses the worker's silence up to `now`, because it had nothing to report.
    pub(super) const fn spare(&mut self, now: Instant) {
        self.spared_until = now;
    }

    pub(crate) const fn hold(&mut self, until: Option<Instant>) {
        self.held_until = until;
    }

    /// Takes a report from the worker, and returns its events.
    pub(crate) fn hear(&mut self, now: Instant, Account { number, is, mut deeds }: Account) -> Vec<Deed> {
        self.unanswered.retain(|sent| sent.number > number);
        (self.is, self.spoke) = (is, Some(now));
        if self.asked_for().any(Hook::ends) {
            // Drop `status` results: a stop is pending, so they are about to become outdated.
            deeds.retain(|deed| !matches!(deed, Deed::Finished(finished, _) if finished.hook == Hook::Status));
        }
        deeds
    }

    /// When to ping the worker: after two silent heartbeats, and shortly before and at the end of its permit, when it
    /// must be responsive.
    fn asks_at(&self, heartbeat: Duration) -> Option<Instant> {
        let spoke = self.spoke.filter(|_| self.unanswered.is_empty())?;
        let near_end = self.permit.into_iter().flat_map(|permit| [permit.until - heartbeat / 2, permit.until]);
        near_end.filter(|at| *at > spoke).chain([spoke.max(self.spared_until) + heartbeat * 2]).min()
    }

    pub(super) fn next_deadline(&self, heartbeat: Duration) -> Option<Instant> {
        self.asks_at(heartbeat).into_iter().chain(self.held_until).chain(self.chores_at).min()
    }

    /// What to send to the worker at the end of a step: a new deadline, and a request.
    pub(super) fn flush(&mut self, now: Instant, heartbeat: Duration, will: Will) -> (Option<Instant>, Option<Brief>) {
        let told = core::mem::replace(&mut self.told_permit, self.permit);
        // A deadline can overtake requests, so it must be valid for every permit that the worker may still be using.
        let is_longer = |(old, new): (Permit, Permit)| {
            (old.epoch, old.budget) == (new.epoch, new.budget) && old.until < new.until && new.until != FOR_EVER
        };
        let prolongs =
            told.zip(self.permit).is_some_and(is_longer) && !self.unanswered.iter().any(|sent| sent.changes_permit);
        let deadline = self.permit.map(|permit| permit.until).filter(|until| prolongs || *until < self.told_deadline);
        self.told_deadline = deadline.unwrap_or(self.told_deadline);
        let changes_permit = told != self.permit && !prolongs;

        self.held_until.take_if(|until| now >= *until);
        self.chores_at.take_if(|at| now >= *at);
        let later = self.unsent.split_off(if self.held_until.is_some() { 0 } else { self.pressing() });
        let commands = core::mem::replace(&mut self.unsent, later);
        let will = (self.told_will.as_ref() != Some(&will)).then(|| Box::new(self.told_will.insert(will).clone()));
        let is_due = changes_permit
            || will.is_some()
            || !commands.is_empty()
            || self.asks_at(heartbeat).is_some_and(|at| now >= at);
        // The first request does not count as a change, because the worker has no permit before it.
        let brief = is_due.then(|| Brief { will, ..self.brief(now, changes_permit && self.number > 0, commands) });
        (deadline, brief)
    }

    /// A request that asks the worker for a sign of life, unless a reply is already outstanding.
    pub(crate) fn ask(&mut self, now: Instant) -> Option<Brief> {
        self.unanswered.is_empty().then(|| self.brief(now, false, Vec::new()))
    }

    fn brief(&mut self, now: Instant, changes_permit: bool, commands: Vec<Command>) -> Brief {
        self.number += 1;
        self.unanswered.push_back(Sent { number: self.number, at: now, changes_permit, commands: commands.clone() });
        Brief { number: self.number, permit: self.permit, will: None, commands }
    }
}
