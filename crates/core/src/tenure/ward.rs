//! The guardian, as its daemon knows it: what it has said last, and what it has been told since. Decides how a permit reaches it, and nothing else.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::guardian::words::{Account, Brief, Command, Deed, Is, Permit, Will};
use crate::hooks::Hook;
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::time::{Duration, Instant};

/// A guardian that has not answered so many briefs is stuck, and is told of no more connections and complaints: peers cause those at will.
const MAX_UNANSWERED: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Ward {
    permit: Option<Permit>,
    unsent: Vec<Command>,
    /// Commands wait until then: somebody else may be running the script.
    held_until: Option<Instant>,
    /// Chores wait until then, or until something else follows them.
    pub(crate) chores_at: Option<Instant>,
    told_permit: Option<Permit>,
    told_will: Option<Will>,
    told_deadline: Instant,
    number: u64,
    unanswered: VecDeque<Sent>,
    is: Is,
    /// When it has spoken last. `None`: it has not begun.
    spoke: Option<Instant>,
    /// Its silence before then is no reason to ask.
    spared_until: Instant,
}

#[derive(Debug)]
struct Sent {
    number: u64,
    at: Instant,
    changes_permit: bool,
    commands: Vec<Command>,
}

/// A hook that changes nothing, and may wait while leases are at stake.
fn is_chore(command: &Command) -> bool {
    matches!(command, Command::Run(hook, _) if *hook == Hook::Status || hook.is_notice())
}

impl Ward {
    /// `adopted`: it has begun under the daemon before, and is doing this.
    pub(super) fn new(now: Instant, adopted: Option<Is>) -> Self {
        Self { spoke: adopted.as_ref().map(|_| now), is: adopted.unwrap_or_default(), ..Self::default() }
    }

    pub(crate) const fn has_begun(&self) -> bool {
        self.spoke.is_some()
    }

    pub(crate) fn has_spoken_since(&self, at: Instant) -> bool {
        self.spoke.is_some_and(|spoke| spoke >= at)
    }

    /// Since when it owes an answer.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        Some(self.unanswered.front()?.at.max(self.spoke.unwrap_or_default()))
    }

    pub(super) const fn permit(&self) -> Option<Permit> {
        self.permit
    }

    /// The lease was won, renewed or lost.
    pub(super) const fn set_permit(&mut self, permit: Option<Permit>) {
        self.permit = permit;
    }

    /// It has been told of this deadline while the resource was calm.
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

    /// What it has not acted on yet, as far as that is known.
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

    /// The hook that runs, then those that wait.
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

    /// Nothing runs, waits, or was left behind, and it knows all but chores that have their time.
    pub(super) fn is_clear(&self) -> bool {
        self.is.calls.is_empty() && !self.is.has_left_over && self.unanswered.is_empty() && self.pressing() == 0
    }

    /// How many of the commands that are not sent cannot wait.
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

    /// It had nothing to say until now.
    pub(super) const fn spare(&mut self, now: Instant) {
        self.spared_until = now;
    }

    pub(crate) const fn hold(&mut self, until: Option<Instant>) {
        self.held_until = until;
    }

    /// It has spoken; what has happened.
    pub(crate) fn hear(&mut self, now: Instant, Account { number, is, mut deeds }: Account) -> Vec<Deed> {
        self.unanswered.retain(|sent| sent.number > number);
        (self.is, self.spoke) = (is, Some(now));
        if self.asked_for().any(Hook::ends) {
            // What `status` has found is about to change.
            deeds.retain(|deed| !matches!(deed, Deed::Finished(finished, _) if finished.hook == Hook::Status));
        }
        deeds
    }

    /// When it is asked for a sign of life: after two silent heartbeats, and before and at the end of its permit, for which it must be awake.
    fn asks_at(&self, heartbeat: Duration) -> Option<Instant> {
        let spoke = self.spoke.filter(|_| self.unanswered.is_empty())?;
        let near_end = self.permit.into_iter().flat_map(|permit| [permit.until - heartbeat / 2, permit.until]);
        near_end.filter(|at| *at > spoke).chain([spoke.max(self.spared_until) + heartbeat * 2]).min()
    }

    pub(super) fn next_deadline(&self, heartbeat: Duration) -> Option<Instant> {
        self.asks_at(heartbeat).into_iter().chain(self.held_until).chain(self.chores_at).min()
    }

    /// What it has to be told at the end of a turn: a new deadline, and a brief.
    pub(super) fn flush(&mut self, now: Instant, heartbeat: Duration, will: Will) -> (Option<Instant>, Option<Brief>) {
        let told = core::mem::replace(&mut self.told_permit, self.permit);
        // A deadline overtakes briefs, so it must be right by every permit that the guardian may still go by.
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
        // It goes by no permit before the first brief.
        let brief = is_due.then(|| Brief { will, ..self.brief(now, changes_permit && self.number > 0, commands) });
        (deadline, brief)
    }

    /// Asks for a sign of life, unless one is owed.
    pub(crate) fn ask(&mut self, now: Instant) -> Option<Brief> {
        self.unanswered.is_empty().then(|| self.brief(now, false, Vec::new()))
    }

    fn brief(&mut self, now: Instant, changes_permit: bool, commands: Vec<Command>) -> Brief {
        self.number += 1;
        self.unanswered.push_back(Sent { number: self.number, at: now, changes_permit, commands: commands.clone() });
        Brief { number: self.number, permit: self.permit, will: None, commands }
    }
}
