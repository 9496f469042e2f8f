//! The voter: to whom the vote of this node is bound, and until when. One for each resource, whatever the role of this node.
//!
//! Decides each question at once. What must be on disk before the answer leaves comes back with the answer; nothing is written here.

use alloc::string::String;

use super::record::Record;
use super::rules::{Rule, is_off};
use super::{Ask, FOR_EVER, Kind, Refusal, Release, Verdict, Voters, with_drift};
use crate::pair::is_pair;
use crate::time::{Duration, Instant};

/// The vote of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// Those in force; none while a voter that has lost its record waits.
    voters: Voters,
    /// New voters that come into force when the holder renews with them or the vote is free.
    pending: Option<Voters>,
    /// They were found at the start: it is not known yet whether the step to them may be taken, and until then it is not.
    is_unproven: bool,
    /// Until then the holder's lease may be carried by others than a majority of those in force.
    unsettled: Option<Instant>,
    /// The digest of the voters that are on disk. Until that are those in force, nobody is told that they are: after a crash they would not be.
    recorded: u64,
    highest: u64,
    vote: Option<Vote>,
    reserved: Option<Reserved>,
    /// The last lease that was given back: a renewal of it comes late.
    released: Option<(String, u64)>,
    /// Nothing is known of what was promised before.
    waits_until: Option<Instant>,
    /// Since when, until a holder is known: its hold may be longer than that of the file here.
    lost_at: Option<Instant>,
    /// There is no record at all: this may be a new cluster.
    is_new: bool,
    /// The record may be older than the last promise.
    doubts: Option<Doubts>,
    /// The resource is paused: what is not known may be a vote that is kept. For how long it waits from the end of that on.
    paused: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Vote {
    holder: String,
    epoch: u64,
    hold: Duration,
    /// Unless it is kept.
    until: Instant,
    /// It binds until the holder asks again for one that is not kept.
    kept: Option<Kept>,
    /// Its holder has renewed it: it has won the lease.
    is_renewed: bool,
    /// It is on disk. A renewal of one that is not would leave the node without a trace.
    is_recorded: bool,
}

/// Until then a candidate that knows of a later epoch makes the voter wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Doubts {
    until: Instant,
    /// The last epoch that the voter itself has voted for, as far as it knows, or that is over.
    epoch: u64,
}

impl Doubts {
    /// Whether a candidate knows of a later epoch: it asks for the one after the last of which it knows.
    const fn are_raised_by(&self, ask: &Ask) -> bool {
        ask.epoch.saturating_sub(1) > self.epoch
    }
}

/// Until when a vote is kept, if nothing is heard of its holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Kept {
    until: Instant,
    /// What its record says: after a restart it is kept for so long; `None`: without end.
    recorded: Option<Duration>,
    /// That is enough for a vote that is kept until then.
    enough_until: Instant,
}

impl Kept {
    fn new(now: Instant, ask: &Ask) -> Option<Self> {
        let until = |span: Option<Duration>| span.map_or(FOR_EVER, |span| now + with_drift(span + ask.hold));
        // A hold more than needed: the answers of a few milliseconds later need no record of their own.
        let recorded = ask.kept_for.map(|span| span + ask.hold);
        ask.kept.then(|| Self { until: until(ask.kept_for), recorded, enough_until: until(recorded) })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Reserved {
    successor: String,
    until: Instant,
}

impl Vote {
    /// After a restart it must bind at least as long as it does now: for longer than its hold, when an earlier promise to the same node was
    /// a longer one. The `highest` epoch must be known again: where others have voted for a later one, what is left of this vote is its hold.
    fn record(&self, now: Instant, highest: u64, voters: &Voters) -> Record {
        let left = self.until.since(now);
        let hold = if left > with_drift(self.hold) { left } else { self.hold };
        let (kept, kept_for) = (self.kept.is_some(), self.kept.as_ref().and_then(|kept| kept.recorded));
        Record { holder: self.holder.clone(), epoch: highest, hold, voters: voters.clone(), kept, kept_for }
    }

    /// Until when it binds, unless it is renewed.
    fn ends(&self) -> Instant {
        let kept = self.kept.as_ref().filter(|_| !is_off(Rule::KeptBinds));
        kept.map_or(self.until, |kept| kept.until.max(self.until))
    }

    fn binds(&self, now: Instant) -> bool {
        now < self.ends()
    }

    /// A renewal is kept, or no longer. Says whether what is on disk binds for longer than it must from now on.
    fn keep(&mut self, next: Option<Kept>) -> bool {
        let before = self.kept.take();
        let has_end = |kept: &Kept| kept.recorded.is_some();
        match (before, next) {
            (Some(before), Some(next)) if has_end(&before) == has_end(&next) && next.until <= before.enough_until => {
                self.kept = Some(Kept { until: next.until, ..before });
                false
            }
            (before, next) => {
                let is_longer =
                    next.as_ref().is_some_and(|next| before.as_ref().is_none_or(|old| old.until < next.until));
                self.is_recorded &= !is_longer;
                self.kept = next;
                before.is_some()
            }
        }
    }
}

/// Who has the vote now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound<'a> {
    /// The node.
    pub holder: &'a str,
    /// Its epoch.
    pub epoch: u64,
    /// For how long, unless it renews.
    pub left: Duration,
    /// The vote is kept without end: it binds longer than that.
    pub kept: bool,
    /// It is kept for a pause that was to end by itself, and binds for longer than its hold by that.
    pub is_timed: bool,
    /// That node has renewed it: it holds the lease, and is no candidate.
    pub holds: bool,
}

/// An answer, and what must be on disk before it leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The answer.
    pub verdict: Verdict,
    /// To be written first. When that is done, [`Voter::recorded`] must know: until then each renewal asks for it again. When it fails, the
    /// answer is [`Refusal::NotRecorded`].
    pub record: Option<Record>,
    /// To be written as well; nobody waits for that.
    pub afterwards: Option<Record>,
}

impl Voter {
    /// A voter that has just started, with what it finds on disk. `voters`: those of the configuration.
    pub fn new(now: Instant, voters: Voters, found: Option<Record>) -> Self {
        let mut voter = Self {
            voters,
            pending: None,
            is_unproven: false,
            unsettled: None,
            recorded: 0,
            highest: 0,
            vote: None,
            reserved: None,
            released: None,
            waits_until: None,
            lost_at: None,
            is_new: false,
            doubts: None,
            paused: None,
        };
        if let Some(Record { holder, epoch, hold, voters, kept, kept_for }) =
            found.filter(|_| !is_off(Rule::RecordBinds))
        {
            (voter.highest, voter.recorded) = (epoch, voters.digest());
            let until = now + with_drift(hold);
            let kept_until = kept_for.map_or(FOR_EVER, |span| now + with_drift(span + hold));
            let kept = kept.then_some(Kept { until: kept_until, recorded: kept_for, enough_until: kept_until });
            let vote = Vote { holder, epoch, hold, until, kept, is_renewed: false, is_recorded: true };
            voter.vote = (!hold.is_zero()).then_some(vote);
            // Nobody knows any more with whom they came.
            voter.unsettled = voter.vote.as_ref().map(|vote| vote.until);
            if voters != voter.voters && !voters.is_empty() && !is_off(Rule::VotersRecorded) {
                voter.pending = Some(core::mem::replace(&mut voter.voters, voters));
                voter.is_unproven = true;
            }
        }
        voter
    }

    /// What is to be written because the voters in force are not on disk.
    pub fn unrecorded(&self, now: Instant) -> Option<Record> {
        (self.recorded != self.voters.digest() && !self.voters.is_empty()).then(|| match &self.vote {
            Some(vote) => vote.record(now, self.highest, &self.voters),
            None => {
                let (holder, voters) = (String::new(), self.voters.clone());
                Record { holder, epoch: self.highest, hold: Duration::ZERO, voters, kept: false, kept_for: None }
            }
        })
    }

    /// The record was found, and may be older than what was promised last: a snapshot put back.
    #[must_use]
    pub fn in_doubt(self, now: Instant, hold: Duration) -> Self {
        let doubts = Doubts { until: now + with_drift(hold), epoch: self.highest };
        Self { doubts: Some(doubts).filter(|doubts| doubts.epoch > 0), ..self }
    }

    /// It has promised something until then under another name of the resource, of which its record says nothing.
    pub fn wait_until(&mut self, until: Instant) {
        self.waits_until = self.waits_until.max(Some(until));
    }

    /// When the wait is over for what may have been promised before.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.waits_until
            .filter(|_| self.paused.is_none())
            .into_iter()
            .chain(self.unsettled)
            .min()
            .filter(|until| *until < FOR_EVER)
    }

    /// Notes what time has ended.
    pub fn on_timer(&mut self, now: Instant) {
        self.forget(now);
    }

    /// The digest of the voters in force; zero while they are not on disk, or a lease may be carried by others.
    pub fn in_force(&self) -> u64 {
        let is_recorded = self.recorded == self.voters.digest() || is_off(Rule::VotersRecorded);
        if is_recorded && self.unsettled.is_none() { self.voters.digest() } else { 0 }
    }

    /// Voters of the configuration that may not be the next ones, for all that is known.
    pub fn unproven(&self) -> Option<&Voters> {
        self.pending.as_ref().filter(|_| self.is_unproven)
    }

    /// The voters of the configuration are the next ones, as after a reload: they come into force when the vote is free, or with the holder.
    pub fn prove(&mut self, now: Instant) {
        self.is_unproven = false;
        self.forget(now);
    }

    /// One of the steps to the voters of the configuration may be taken. It is, unless the vote is bound.
    pub fn step(&mut self, now: Instant, next: Voters) {
        self.forget(now);
        if self.vote.is_none() && self.waits_until.is_none() {
            self.is_unproven = self.pending.as_ref() != Some(&next);
            if !self.is_unproven {
                self.pending = None;
            }
            self.voters = next;
        }
    }

    /// A voter whose record cannot be read: it may have promised as much as its configuration allows.
    pub fn without_record(now: Instant, voters: Voters, hold: Duration) -> Self {
        let hold = if is_off(Rule::LostRecord) { Duration::ZERO } else { hold };
        let mut voter = Self { waits_until: Some(now + with_drift(hold)), ..Self::new(now, voters, None) };
        voter.lost_at = (!hold.is_zero()).then_some(now);
        // Those in force are lost as well. Until the wait is over nobody may count on any: a change of voters takes its next step when they are.
        if !is_off(Rule::PendingVoters) {
            voter.pending = Some(core::mem::take(&mut voter.voters));
        }
        voter
    }

    /// A voter that finds no record: it has never voted, or that is lost.
    pub fn new_or_lost(now: Instant, voters: Voters, hold: Duration) -> Self {
        Self { is_new: true, ..Self::without_record(now, voters, hold) }
    }

    /// The resource is paused, or no longer. A voter that has lost its record may have lost a vote that was to be kept: it gives none while the
    /// pause lasts, and then waits for `hold`.
    pub fn pause(&mut self, now: Instant, is_paused: bool, hold: Duration) {
        if let (Some(_), Some(until), false) = (self.paused, &mut self.waits_until, is_paused) {
            *until = (*until).max(now + with_drift(hold));
        }
        self.paused = is_paused.then_some(hold);
    }

    /// Whether it has no record, and waits for the end of a pause.
    pub const fn waits_for_a_pause(&self) -> bool {
        self.waits_until.is_some() && self.paused.is_some()
    }

    /// Who has the vote.
    pub fn bound(&self, now: Instant) -> Option<Bound<'_>> {
        let vote = self.vote.as_ref().filter(|vote| vote.binds(now))?;
        let kept = vote.kept.as_ref().is_some_and(|kept| kept.until == FOR_EVER);
        let (ends, holds) = (if kept { vote.until } else { vote.ends() }, vote.is_renewed);
        let is_timed = !kept && vote.kept.is_some() && ends > now + with_drift(vote.hold);
        Some(Bound { holder: &vote.holder, epoch: vote.epoch, left: ends.since(now), kept, is_timed, holds })
    }

    /// The node that alone may have the vote for a moment more.
    pub fn reserved_for(&self, now: Instant) -> Option<&str> {
        self.reserved.as_ref().filter(|reserved| now < reserved.until).map(|reserved| reserved.successor.as_str())
    }

    /// That it gives no vote, because it does not know what it has promised.
    pub fn why_waits(&self, now: Instant) -> Option<Refusal> {
        self.waits_until?;
        Some(self.waits_for(now)).filter(|why| why.left().is_some_and(|left| !left.is_zero()))
    }

    fn waits_for(&self, now: Instant) -> Refusal {
        let left = self.waits_until.map_or(Duration::ZERO, |until| until.since(now));
        let left = left.max(self.paused.map_or(Duration::ZERO, with_drift));
        if self.is_new { Refusal::New { left } } else { Refusal::Waits { left } }
    }

    /// The highest epoch that was voted for.
    pub const fn highest(&self) -> u64 {
        self.highest
    }

    /// The voters in force; none while they are not known.
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// Voters of a new configuration that are not in force yet.
    pub const fn pending(&self) -> Option<&Voters> {
        self.pending.as_ref()
    }

    /// Others have voted for this epoch. Majorities of the voters of before and of those after next need not have a node in common: the epoch of
    /// the first is known to the second by those who have seen a majority of the voters between.
    pub fn note_epoch(&mut self, epoch: u64) {
        if !is_off(Rule::EpochsOfSteps) {
            self.highest = self.highest.max(epoch);
        }
    }

    /// A new configuration. Its voters come into force when the vote is free, or with the holder.
    pub fn reconfigure(&mut self, now: Instant, voters: Voters) {
        self.is_unproven &= self.pending.as_ref() == Some(&voters);
        self.pending = (voters != self.voters).then_some(voters);
        self.forget(now);
    }

    /// A new configuration whose voters do not come into force before they are [proven](Self::prove).
    pub fn propose(&mut self, voters: Voters) {
        self.pending = (voters != self.voters).then_some(voters);
        self.is_unproven = self.pending.is_some();
    }

    /// What came with a verdict or a release is on disk.
    pub fn recorded(&mut self, record: &Record) {
        self.recorded = record.voters.digest();
        if let Some(vote) = &mut self.vote
            && vote.holder == record.holder
            && vote.epoch <= record.epoch
            && vote.kept.as_ref().map(|kept| kept.recorded) == record.kept.then_some(record.kept_for)
        {
            vote.is_recorded = true;
        }
    }

    /// What time has ended.
    fn forget(&mut self, now: Instant) {
        self.vote.take_if(|vote| !vote.binds(now));
        self.unsettled.take_if(|until| now >= *until || self.vote.is_none());
        self.reserved.take_if(|reserved| now >= reserved.until);
        self.doubts.take_if(|doubts| now >= doubts.until);
        self.waits_until.take_if(|until| now >= *until && self.paused.is_none());
        if (self.vote.is_none() || is_off(Rule::PendingVoters))
            && self.waits_until.is_none()
            && !self.is_unproven
            && let Some(voters) = self.pending.take()
        {
            self.voters = voters;
        }
    }

    /// The voters of the configuration, in force or not.
    pub fn configured(&self) -> &Voters {
        self.pending.as_ref().unwrap_or(&self.voters)
    }

    /// The voters that candidates may have to get this vote, now or when it is free.
    pub fn accepted(&self) -> &Voters {
        self.pending.as_ref().filter(|_| !self.is_unproven).unwrap_or(&self.voters)
    }

    /// Somebody asks for the vote.
    pub fn on_ask(&mut self, now: Instant, ask: &Ask) -> Step {
        self.forget(now);
        let (refused, record, afterwards) = match self.decide(now, ask) {
            Ok((record, afterwards)) => (None, record, afterwards),
            Err(refusal) => (Some(refusal), None, None),
        };
        if ask.kind == Kind::Renew {
            // It was won without this vote: of two nodes, while this one was away.
            self.note_epoch(ask.epoch);
        }
        // A candidate that comes again knows of the epoch that it was refused here: that tells nothing of what was promised before the start.
        if refused.is_some() && ask.kind != Kind::Renew {
            let doubts = self.doubts.iter_mut().filter(|doubts| !doubts.are_raised_by(ask));
            doubts.for_each(|doubts| doubts.epoch = doubts.epoch.max(ask.epoch));
        }
        let kept = refused.is_none() && ask.kept;
        Step { verdict: Verdict { round: ask.round, highest: self.highest, refused, kept }, record, afterwards }
    }

    /// What is to be written before the answer, and what after it.
    fn decide(&mut self, now: Instant, ask: &Ask) -> Result<(Option<Record>, Option<Record>), Refusal> {
        if let Some(vote) = self.vote.as_ref().filter(|vote| vote.holder != ask.node && !is_off(Rule::Bound)) {
            let (holder, ends) = (vote.holder.clone(), vote.ends());
            return Err(match ends {
                FOR_EVER => Refusal::Kept { holder },
                _ => Refusal::Bound { holder, left: ends.since(now) },
            });
        }
        let may_vote = self.mind_record(now, ask);
        // Waiting is in vain where the configurations differ: that is to be told, and mended.
        if self.may_agree(ask.voters) {
            may_vote?;
        }
        self.agree(now, ask)?;
        if let Some(vote) = self.vote.as_mut().filter(|vote| ask.kind == Kind::Renew && vote.epoch == ask.epoch) {
            // Others count on what was recorded.
            vote.hold = vote.hold.min(ask.hold);
            if !is_off(Rule::Renewal) {
                vote.until = vote.until.max(now + with_drift(vote.hold));
            }
            vote.is_renewed = true;
            let binds_longer = vote.keep(Kept::new(now, ask));
            let record = (!vote.is_recorded).then(|| vote.record(now, self.highest, &self.voters));
            // Until that is on disk it binds for longer than it must.
            let is_freed = binds_longer && record.is_none();
            let afterwards = is_freed.then(|| vote.record(now, self.highest, &self.voters));
            return Ok((record, afterwards));
        }
        let is_stale = match ask.kind {
            Kind::Vote | Kind::First => ask.epoch <= self.highest,
            // Who renews has won this epoch, and nobody else has: this vote was not among those that it got.
            Kind::Renew => ask.epoch < self.highest,
        };
        // It could do no harm, but would keep everybody from the vote: a renewal may be heard after the word that its node is off.
        let is_released = self.released.as_ref().is_some_and(|(node, epoch)| *node == ask.node && ask.epoch <= *epoch);
        if (is_stale && !is_off(Rule::Epochs)) || is_released {
            return Err(Refusal::Stale);
        }
        if let Some(reserved) = self.reserved.as_ref().filter(|reserved| reserved.successor != ask.node) {
            return Err(Refusal::Reserved { successor: reserved.successor.clone(), left: reserved.until.since(now) });
        }
        Ok((Some(self.bind(now, ask)), None))
    }

    /// Whether it may be voted at all, as far as it is known what was promised before the start. Who renews has won its lease, so nobody else has
    /// won a later one.
    fn mind_record(&mut self, now: Instant, ask: &Ask) -> Result<(), Refusal> {
        if ask.kind == Kind::First && self.is_new {
            (self.waits_until, self.lost_at) = (None, None);
            self.forget(now);
        }
        if ask.kind == Kind::Renew {
            self.lost_at = None;
            // Of two nodes the holder has its own vote, too. Whatever was promised here, nobody wins a lease beside it.
            if is_pair(self.configured().len()) && ask.voters == self.configured().digest() {
                self.waits_until = None;
            }
            return Ok(());
        }
        // A node that comes back after an outage has not lost its vote for itself.
        if self.vote.is_none()
            && !self.takes_all(ask)
            && let Some(doubts) = self.doubts.take_if(|doubts| doubts.are_raised_by(ask))
        {
            self.waits_until = self.waits_until.max(Some(doubts.until));
        }
        if self.waits_until.is_some() {
            return Err(self.waits_for(now));
        }
        let left = self.lost_at.map_or(Duration::ZERO, |at| (at + with_drift(ask.hold)).since(now));
        if left.is_zero() { Ok(()) } else { Err(Refusal::Waits { left }) }
    }

    /// Whether a lease takes the votes of all that count. Its holder has its own then, and nobody wins another one with a vote that was forgotten here:
    /// of two nodes one may have gone on while the other was off.
    fn takes_all(&self, ask: &Ask) -> bool {
        self.voters.majority() == self.voters.len() && ask.voters == self.voters.digest()
    }

    /// The voters in force are the holder's while the vote is bound.
    fn agree(&mut self, now: Instant, ask: &Ask) -> Result<(), Refusal> {
        if !self.may_agree(ask.voters) {
            return Err(Refusal::Voters { ours: self.accepted().clone() });
        }
        if ask.voters != self.voters.digest()
            && let Some(pending) = self.pending.take_if(|pending| pending.digest() == ask.voters)
        {
            self.voters = pending;
            let until = |vote: &Vote| vote.until.max(now + with_drift(ask.hold));
            self.unsettled = self.vote.as_ref().map(until);
        }
        match ask.carried {
            Some(true) => self.unsettled = None,
            Some(false) => self.unsettled = Some(now + with_drift(ask.hold)),
            None => {}
        }
        Ok(())
    }

    fn may_agree(&self, voters: u64) -> bool {
        let is_pending = || self.pending.as_ref().is_some_and(|pending| pending.digest() == voters);
        voters == self.voters.digest() || (is_pending() && !self.is_unproven) || is_off(Rule::SameVoters)
    }

    fn bind(&mut self, now: Instant, ask: &Ask) -> Record {
        // What was promised to the same node before is still true.
        let before = self.vote.as_ref().map_or(now, |vote| vote.until);
        let until = before.max(now + with_drift(ask.hold));
        let (holder, hold) = (ask.node.clone(), ask.hold);
        let (kept, is_renewed) = (Kept::new(now, ask), ask.kind == Kind::Renew);
        let vote = Vote { holder, epoch: ask.epoch, hold, until, kept, is_renewed, is_recorded: false };
        self.highest = self.highest.max(ask.epoch);
        // With a third voter what was forgotten counts again.
        if !self.takes_all(ask) {
            self.doubts.iter_mut().for_each(|doubts| doubts.epoch = doubts.epoch.max(ask.epoch));
        }
        let record = vote.record(now, self.highest, &self.voters);
        self.reserved = None;
        self.vote = Some(vote);
        record
    }

    /// Somebody gives its vote back. What comes back is to be written; nobody waits for that.
    pub fn on_release(&mut self, now: Instant, release: &Release) -> Option<Record> {
        self.forget(now);
        if release.was_held {
            self.note_epoch(release.epoch);
            // Whoever had a lease before that one has lost it.
            self.doubts.iter_mut().for_each(|doubts| doubts.epoch = doubts.epoch.max(release.epoch));
        }
        if self.vote.as_ref().is_some_and(|vote| {
            vote.holder != release.node || (vote.epoch > release.epoch && !is_off(Rule::OldRelease))
        }) {
            return None;
        }
        self.released = Some((release.node.clone(), release.epoch));
        self.vote.take()?;
        self.highest = self.highest.max(release.epoch);
        let successor = release.successor.clone().filter(|node| self.configured().contains(node));
        self.reserved = successor.map(|successor| Reserved { successor, until: now + release.reserve });
        self.forget(now);
        let (holder, voters) = (release.node.clone(), self.voters.clone());
        Some(Record { holder, epoch: self.highest, hold: Duration::ZERO, voters, kept: false, kept_for: None })
    }

    /// Somebody else has heard that a node gave back its lease of this epoch. That may have been long ago: where records were lost since, a later
    /// lease of that node has a lower one. So the word frees the vote for that epoch alone.
    pub fn on_given_back(&mut self, now: Instant, node: &str, epoch: u64) -> Option<Record> {
        self.vote.as_ref().filter(|vote| vote.holder == node && vote.epoch == epoch)?;
        let release = Release { node: node.into(), epoch, successor: None, reserve: Duration::ZERO, was_held: false };
        self.on_release(now, &release)
    }

    /// A node is off for certain: it runs nothing, whatever it was promised.
    pub fn on_fenced(&mut self, now: Instant, node: &str, epoch: u64) -> Option<Record> {
        let release = Release { node: node.into(), epoch, successor: None, reserve: Duration::ZERO, was_held: true };
        self.on_release(now, &release)
    }
}

#[cfg(test)]
mod tests;
