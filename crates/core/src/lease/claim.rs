//! One node's claim to the lease: counts the votes of a candidate, and those of a holder again at every heartbeat.
//!
//! The claim decides whether the lease is won, when it ends, and what to request next. It does not know how requests
//! and replies are transported.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

use super::rules::{Rule, is_off};
use super::{Ask, FOR_EVER, Grant, Kind, Refusal, Release, Terms, Verdict, Voters};
use crate::pair::is_pair;
use crate::time::{Duration, Instant};

/// How far the epoch of a forced lease jumps ahead. No voter has agreed to that epoch, so it must be too high for
/// another node to win in the meantime: scripts that lock out lower epochs must keep the right node.
const FORCED_EPOCHS: u64 = 1 << 20;

/// The number of recent rounds whose replies still count. A lease lasts only a few heartbeats, so a reply to an older
/// round would not extend it.
const MAX_ROUNDS: usize = 32;

/// This node's claim to the lease, as a candidate or as the holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    me: String,
    voters: Voters,
    /// The terms in effect: those of the last epoch that was won.
    terms: Terms,
    /// The configured terms. Longer terms need a new epoch, because a voter's promise never grows within an epoch.
    wanted: Terms,
    phase: Phase,
    /// The highest epoch that this node knows of.
    highest: u64,
    /// The highest epoch that this claim has requested. A release never names a higher one.
    asked: u64,
    last_round: u64,
    rounds: VecDeque<Round>,
    /// For each voter, until when its vote supports the lease.
    votes: BTreeMap<String, Instant>,
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// Whether requests ask the voters to pin their votes.
    keeps: bool,
    /// How long the votes are to be pinned. `None` means without a time limit.
    keeps_for: Option<Duration>,
    /// Until when a vote that is pinned by the latest request supports the lease.
    kept_until: Option<Instant>,
    /// The first round whose replies count as pins. No request since then has shortened the pin.
    kept_from: u64,
    /// The voters that have pinned their votes to this node, in any epoch, and until when each pin supports the lease.
    kept: BTreeMap<String, Instant>,
    /// With two voters: the peer, if it is certainly off. It runs nothing and votes for no other node, so this node
    /// assumes its vote until it votes again.
    off: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    Standing {
        epoch: u64,
        /// The voters that were asked and have not replied yet.
        open: BTreeSet<String>,
    },
    Holding {
        epoch: u64,
        until: Instant,
        /// A higher epoch that is being requested. Until a quorum has granted it, its votes do not extend the current
        /// lease, because they may be promised on other terms than those in effect.
        raise: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    /// The time just before the first request of the round was sent.
    began: Instant,
    epoch: u64,
    terms: Terms,
    granted: BTreeSet<String>,
    kept_until: Option<Instant>,
}

/// The effect of a vote reply on a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No campaign is decided by this reply.
    Open,
    /// The lease is won.
    Won,
    /// Every voter has replied in this round that it has never voted. The cluster is new, and the next request says so.
    New,
    /// The lease can no longer be won in this round. Contains the time after which a retry may succeed, if known.
    Lost(Option<Duration>),
}

impl Claim {
    /// Creates the claim of a node that is neither a candidate nor a holder.
    pub fn new(me: &str, voters: Voters, terms: Terms) -> Self {
        Self {
            me: me.into(),
            voters,
            terms,
            wanted: terms,
            phase: Phase::Idle,
            highest: 0,
            asked: 0,
            last_round: 0,
            rounds: VecDeque::new(),
            votes: BTreeMap::new(),
            refusals: BTreeMap::new(),
            keeps: false,
            keeps_for: None,
            kept_until: None,
            kept_from: 0,
            kept: BTreeMap::new(),
            off: None,
        }
    }

    /// The name of this node.
    pub fn me(&self) -> &str {
        &self.me
    }

    /// The voter set.
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// The terms in effect: how long the lease lasts, and how long stopping may take after it.
    pub const fn terms(&self) -> Terms {
        self.terms
    }

    /// The configured terms.
    pub const fn wanted(&self) -> Terms {
        self.wanted
    }

    /// The epoch of the lease, if this node is the holder.
    pub const fn epoch(&self) -> Option<u64> {
        match self.phase {
            Phase::Holding { epoch, .. } => Some(epoch),
            Phase::Idle | Phase::Standing { .. } => None,
        }
    }

    /// The end of the lease that was won, even if that time has passed.
    pub fn until(&self) -> Option<Instant> {
        match self.phase {
            Phase::Holding { until, .. } => Some(self.kept_by_majority().map_or(until, |kept| kept.max(until))),
            Phase::Idle | Phase::Standing { .. } => None,
        }
    }

    /// Whether an operator has forced the lease, without votes.
    pub fn is_forced(&self) -> bool {
        matches!(self.phase, Phase::Holding { until: FOR_EVER, .. })
    }

    /// Sets whether future requests ask for pinned votes. `span` is the remaining time of a timed pause.
    pub const fn keep(&mut self, keeps: bool, span: Option<Duration>) {
        (self.keeps, self.keeps_for) = (keeps, span);
    }

    /// The number of voters that have pinned their votes to this node.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Whether a quorum has pinned its votes to this node without a time limit, so that the resource may keep running
    /// here.
    pub fn is_kept(&self) -> bool {
        self.kept_by_majority() == Some(FOR_EVER)
    }

    /// Until when a quorum of pinned votes supports the lease.
    pub fn kept_by_majority(&self) -> Option<Instant> {
        nth_last(self.kept.values(), self.voters.majority())
    }

    /// Whether this node holds a lease that has not expired.
    pub fn holds(&self, now: Instant) -> bool {
        self.until().is_some_and(|until| now < until)
    }

    /// Whether the lease will expire unless a higher epoch is won.
    #[must_use]
    pub fn is_raising(&self) -> bool {
        matches!(self.phase, Phase::Holding { raise: Some(_), .. }) && !self.is_forced()
    }

    /// Whether this node is a candidate that is waiting for votes.
    pub const fn is_standing(&self) -> bool {
        matches!(self.phase, Phase::Standing { .. })
    }

    /// The number of votes that still count at `now`.
    pub fn votes(&self, now: Instant) -> usize {
        self.votes.values().filter(|until| now < **until).count()
    }

    /// The highest epoch that this node knows of.
    pub const fn highest(&self) -> u64 {
        self.highest
    }

    /// Assumes the vote of a node that is certainly off. This has effect only with two voters: with more, the node
    /// could restart and vote for a third one.
    pub fn stand_in_for(&mut self, node: String) {
        self.off =
            Some(node).filter(|node| is_pair(self.voters.len()) && self.voters.contains(node) && *node != self.me);
    }

    /// Stops assuming the peer's vote: from now on, every vote must be requested.
    pub fn stand_in_for_nobody(&mut self) {
        self.off = None;
    }

    /// The peer whose vote is assumed.
    pub fn off(&self) -> Option<&str> {
        self.off.as_deref()
    }

    /// Records an epoch that some node has seen.
    pub fn note_epoch(&mut self, epoch: u64) {
        self.highest = self.highest.max(epoch);
    }

    /// Applies a new configuration. The terms promised for the current lease stay in effect until a new epoch is won.
    pub fn reconfigure(&mut self, voters: Voters, terms: Terms) {
        self.voters = voters;
        self.wanted = terms;
        if is_off(Rule::NewTerms) {
            self.terms = terms;
        }
        self.off.take_if(|_| !is_pair(self.voters.len()));
        let voters = &self.voters;
        self.votes.retain(|node, _| voters.contains(node));
        self.kept.retain(|node, _| voters.contains(node));
        self.refusals.retain(|node, _| voters.contains(node));
        match &mut self.phase {
            // If a higher epoch is already being requested, win that one first. Otherwise a reload before each reply
            // would keep the lease from ever being renewed.
            Phase::Holding { raise, .. } if terms != self.terms => {
                raise.get_or_insert(self.highest.saturating_add(1));
            }
            // A candidate has already sent its request, with the terms that it knew then.
            Phase::Holding { .. } | Phase::Standing { .. } => {}
            Phase::Idle => self.terms = terms,
        }
    }

    /// Keeps renewing the epoch that is held, instead of asking for a higher one with new terms. Returns false if the terms have not
    /// changed, or if a higher epoch was already requested: voters that got that request refuse to renew the old epoch.
    pub fn postpone_new_terms(&mut self) -> bool {
        let is_change = self.terms != self.wanted && !self.is_forced();
        match &mut self.phase {
            Phase::Holding { epoch, raise, .. } if is_change && self.asked <= *epoch => {
                *raise = None;
                true
            }
            _ => false,
        }
    }

    /// Undoes [`postpone_new_terms`](Self::postpone_new_terms), unless the lease has ended.
    pub fn resume_new_terms(&mut self, now: Instant) {
        let higher = self.raise_for_terms().filter(|_| self.holds(now));
        if let Phase::Holding { raise, .. } = &mut self.phase {
            *raise = raise.or(higher);
        }
    }

    /// Starts a campaign for the lease, and returns the request to send to the nodes in `asked`.
    pub fn stand(&mut self, now: Instant, asked: impl IntoIterator<Item = String>) -> Ask {
        self.stand_as(now, Kind::Vote, asked)
    }

    /// Starts a campaign in a new cluster, after [`Outcome::New`].
    pub fn stand_first(&mut self, now: Instant, asked: impl IntoIterator<Item = String>) -> Ask {
        self.stand_as(now, Kind::First, asked)
    }

    fn stand_as(&mut self, now: Instant, kind: Kind, asked: impl IntoIterator<Item = String>) -> Ask {
        self.forget();
        self.terms = self.wanted;
        self.highest = self.highest.saturating_add(1);
        let epoch = self.highest;
        self.phase = Phase::Standing { epoch, open: asked.into_iter().collect() };
        self.ask(now, kind, epoch, self.wanted)
    }

    /// Continues a lease that was already won for this node.
    pub fn resume(&mut self, grant: Grant) {
        self.forget();
        self.note_epoch(grant.epoch);
        self.asked = grant.epoch;
        self.terms = grant.terms;
        self.phase = Phase::Holding { epoch: grant.epoch, until: grant.until, raise: self.raise_for_terms() };
    }

    /// The lease in a form that can be handed over. `None` if no lease is held, or if it has state that a grant cannot
    /// express: a pending higher epoch, or pins.
    pub fn grant(&self) -> Option<Grant> {
        let Phase::Holding { epoch, until, raise: None } = self.phase else { return None };
        (!self.keeps && self.kept.is_empty()).then_some(Grant { epoch, until, terms: self.terms })
    }

    /// Holds the lease without votes, on an operator's responsibility. No voter has agreed to its epoch, so a higher
    /// one is requested from now on. The lease can expire only after that epoch has been won.
    pub fn force(&mut self) {
        self.forget();
        self.terms = self.wanted;
        self.highest = self.highest.saturating_add(FORCED_EPOCHS);
        let raise = Some(self.highest.saturating_add(1));
        self.phase = Phase::Holding { epoch: self.highest, until: FOR_EVER, raise };
    }

    /// Cancels a forced lease under which nothing was started, so that nothing will be.
    pub fn unforce(&mut self) {
        if self.is_forced() {
            self.forget();
            self.phase = Phase::Idle;
        }
    }

    /// The holder's request for this heartbeat. `None` if this node is not the holder.
    pub fn renew(&mut self, now: Instant) -> Option<Ask> {
        let Phase::Holding { epoch, raise, .. } = self.phase else { return None };
        Some(match raise {
            None => self.ask(now, Kind::Renew, epoch, self.terms),
            Some(higher) => {
                let higher = higher.max(self.highest.saturating_add(1));
                self.highest = higher;
                if let Phase::Holding { raise, .. } = &mut self.phase {
                    *raise = Some(higher);
                }
                self.ask(now, Kind::Vote, higher, self.wanted)
            }
        })
    }

    /// The renewal that the steady path can repeat on the holder's behalf while nothing changes. `None` if the lease is
    /// not in a steady state.
    pub fn again(&self, now: Instant) -> Option<Ask> {
        let Phase::Holding { epoch, until, raise: None } = self.phase else { return None };
        let is_steady = now < until && !self.keeps && self.kept.is_empty() && self.votes(now) >= self.voters.majority();
        is_steady.then(|| Ask {
            node: self.me.clone(),
            kind: Kind::Renew,
            epoch,
            hold: self.terms.hold(),
            round: self.last_round,
            voters: self.voters.digest(),
            kept: false,
            kept_for: None,
            carried: Some(self.is_carried()),
        })
    }

    /// Ends the lease at once, whatever the local clock says, because another node holds a later one. A forced lease is
    /// not affected. Returns whether a lease was ended.
    pub fn lose(&mut self, now: Instant) -> bool {
        let runs = self.holds(now) && !self.is_forced();
        if let Phase::Holding { until, raise, .. } = &mut self.phase
            && runs
        {
            (*until, *raise) = (now, None);
            self.forget();
        }
        runs
    }

    /// Extends the lease to `carried`, because the steady path has obtained the votes of a quorum on the holder's
    /// behalf. This applies only if `of` is the current epoch: for another epoch, the voters may have promised other
    /// terms.
    pub fn carried_on(&mut self, now: Instant, of: u64, carried: Instant) {
        if let Phase::Holding { epoch, until, raise: None } = &mut self.phase
            && *epoch == of
        {
            // It does not matter which voters formed the quorum, only that one did. Extend each vote that is still
            // valid or that lasted until the previous end of the lease.
            let last = core::mem::replace(until, carried.max(*until));
            let counts = |known: &Instant| now < *known || last <= *known;
            self.votes.values_mut().filter(|known| counts(known)).for_each(|known| *known = carried.max(*known));
        }
    }

    fn ask(&mut self, now: Instant, kind: Kind, epoch: u64, terms: Terms) -> Ask {
        self.last_round += 1;
        self.asked = self.asked.max(epoch);
        let round = self.last_round;
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        let granted = self.off.iter().cloned().collect();
        let kept_for = self.keeps_for.filter(|_| self.keeps);
        let kept_until = self.keeps.then(|| match kept_for {
            Some(span) if !is_off(Rule::PauseEnds) => now + span + self.carries(terms),
            _ => FOR_EVER,
        });
        if kept_until < self.kept_until || self.kept_until.is_none() {
            // This request may ask for a shorter pin, so late replies to earlier requests must no longer count as pins.
            self.kept_from = round;
        }
        self.kept_until = kept_until;
        self.rounds.push_back(Round { number: round, began: now, epoch, terms, granted, kept_until });
        match kept_until {
            Some(until) => self.kept.values_mut().for_each(|known| *known = until.min(*known)),
            None => self.keep_no_longer(now, terms),
        }
        let (voters, carried) = (self.voters.digest(), (kind == Kind::Renew).then(|| self.is_carried()));
        Ask {
            node: self.me.clone(),
            kind,
            epoch,
            hold: terms.hold(),
            round,
            voters,
            kept: self.keeps,
            kept_for,
            carried,
        }
    }

    /// Whether a quorum of the current voter set supports the whole remaining lease, without an assumed vote.
    fn is_carried(&self) -> bool {
        let holds_all = matches!(self.phase, Phase::Holding { until, .. } if self.carried_until() >= Some(until));
        holds_all && self.off.is_none()
    }

    /// How long a vote requested on the terms `asked` supports the lease. The voter is bound for the requested hold,
    /// but stopping takes the stop budget that is still in effect.
    fn carries(&self, asked: Terms) -> Duration {
        self.terms.lease.min(asked.hold().saturating_sub(self.terms.budget.span))
    }

    /// Turns pins into ordinary votes, just before the first request without the pin is sent. A voter that receives the
    /// request stays bound for a full hold from then on, and one that does not stays pinned. Either way, its vote
    /// supports the lease as if it had granted this round.
    fn keep_no_longer(&mut self, now: Instant, asked: Terms) {
        let kept = core::mem::take(&mut self.kept);
        let Phase::Holding { epoch, until, raise } = self.phase else { return };
        if kept.is_empty() {
            return;
        }
        let carries = now + self.carries(asked);
        for (node, until) in kept {
            let known = self.votes.entry(node).or_insert(now);
            *known = until.min(carries).max(*known);
        }
        let until = self.carried_until().map_or(until, |carried| carried.max(until));
        self.phase = Phase::Holding { epoch, until, raise };
    }

    /// Handles a voter's reply.
    pub fn on_verdict(&mut self, now: Instant, from: &str, verdict: &Verdict) -> Outcome {
        if !self.voters.contains(from) {
            return Outcome::Open;
        }
        let Some(round) = self.rounds.iter_mut().find(|round| round.number == verdict.round) else {
            return Outcome::Open;
        };
        // The peer is back and votes again. A refusal that names no higher epoch does not count: it comes from a
        // promise that the peer made earlier.
        let votes_again = verdict.refused.is_none() || verdict.highest > round.epoch;
        self.off.take_if(|off| votes_again && off == from);
        match &verdict.refused {
            None => {
                round.granted.insert(from.into());
                if let Some(until) = round.kept_until
                    && verdict.kept
                    && self.keeps
                    && round.number >= self.kept_from
                {
                    self.kept.insert(from.into(), until);
                }
                self.refusals.remove(from);
                if is_off(Rule::CountFromAsking) {
                    round.began = now;
                }
            }
            Some(refusal) => {
                self.refusals.insert(from.into(), (refusal.clone(), now));
            }
        }
        let round = round.clone();
        if self.off.is_none() && self.voters.iter().all(|node| round.granted.contains(node)) {
            // Every voter has granted this round, so replies to earlier rounds can add nothing.
            self.rounds.retain(|earlier| earlier.number >= round.number);
        }
        self.note_epoch(verdict.highest);
        match &mut self.phase {
            Phase::Idle => Outcome::Open,
            Phase::Standing { epoch, open } => {
                let epoch = *epoch;
                open.remove(from);
                self.count(&round);
                match self.carried_until().filter(|until| now < *until) {
                    Some(until) => {
                        self.phase = Phase::Holding { epoch, until, raise: self.raise_for_terms() };
                        Outcome::Won
                    }
                    None if self.is_new(epoch) => Outcome::New,
                    None => self.lost(now),
                }
            }
            Phase::Holding { .. } => {
                self.prolong(now, &round, verdict);
                Outcome::Open
            }
        }
    }

    /// Handles the loss of a voter that was asked. Its reply, if it sent one, is lost too.
    pub fn on_gone(&mut self, now: Instant, node: &str) -> Outcome {
        let Phase::Standing { open, .. } = &mut self.phase else { return Outcome::Open };
        if open.remove(node) { self.lost(now) } else { Outcome::Open }
    }

    /// Counts the votes granted in `round`. Each supports the lease for one lease time from the start of the round.
    fn count(&mut self, round: &Round) {
        let until = round.began + round.terms.lease;
        for node in round.granted.iter().filter(|node| self.voters.contains(node)) {
            // A late reply to an earlier round must not shorten the vote.
            let known = self.votes.entry(node.clone()).or_insert(until);
            *known = until.max(*known);
        }
    }

    fn prolong(&mut self, now: Instant, round: &Round, verdict: &Verdict) {
        let Phase::Holding { epoch, until, raise } = self.phase else { return };
        if round.epoch == epoch {
            self.count(round);
            let is_stale = verdict.refused == Some(Refusal::Stale);
            let raise = raise.or_else(|| is_stale.then(|| self.highest.saturating_add(1)));
            let until = self.carried_until().map_or(until, |carried| carried.max(until));
            self.phase = Phase::Holding { epoch, until, raise };
        } else if raise == Some(round.epoch) && now < round.began + round.terms.lease {
            let granted = round.granted.iter().filter(|node| self.voters.contains(node)).count();
            if granted >= self.voters.majority() {
                // All that counts from here on was promised under the new epoch and its terms.
                self.votes.clear();
                self.count(round);
                self.terms = round.terms;
                let until = round.began + round.terms.lease;
                self.phase = Phase::Holding { epoch: round.epoch, until, raise: self.raise_for_terms() };
            }
        }
    }

    /// The higher epoch to request if the configured terms changed while the epoch just won was being requested.
    fn raise_for_terms(&self) -> Option<u64> {
        (self.terms != self.wanted).then(|| self.highest.saturating_add(1))
    }

    /// Whether every voter has replied in this round that it has never voted. A voter that has granted its vote counts
    /// too, but only for epoch 1.
    fn is_new(&self, epoch: u64) -> bool {
        self.voters.iter().all(|node| match self.refusals.get(node) {
            Some((why, _)) => matches!(why, Refusal::New { .. }),
            None => epoch == 1 && self.votes.contains_key(node),
        })
    }

    /// Checks whether the campaign is lost, because too few voters remain that could grant the missing votes.
    fn lost(&mut self, now: Instant) -> Outcome {
        let Phase::Standing { open, .. } = &self.phase else { return Outcome::Open };
        let may_be_new = || self.refusals.values().all(|(why, _)| matches!(why, Refusal::New { .. }));
        let waits = !open.is_empty() && self.votes.len() + self.refusals.len() + open.len() >= self.voters.len();
        if self.votes.len() + open.len() >= self.voters.majority() || (waits && may_be_new()) {
            return Outcome::Open;
        }
        let open = open.len();
        Outcome::Lost(self.hope(now, open))
    }

    /// The time until enough voters may be free to supply the missing votes. `open` voters have not replied, and are
    /// assumed to be free now.
    fn hope(&self, now: Instant, open: usize) -> Option<Duration> {
        let missing = self.voters.majority().saturating_sub(self.votes.len());
        let refused = self.refusals.values().filter_map(|(refusal, heard)| Some((*heard + refusal.left()?).since(now)));
        let mut waits: alloc::vec::Vec<Duration> = refused.chain(core::iter::repeat_n(Duration::ZERO, open)).collect();
        waits.sort_unstable();
        let hope = waits.get(missing.saturating_sub(1)).copied();
        // A voter that is still reading its record may turn out to be new as well. Then nobody has to wait, so retry
        // when that voter is ready.
        let has_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::New { .. }));
        let undecided = self.refusals.values().filter_map(|(why, heard)| match why {
            Refusal::Waits { left } if has_new => Some((*heard + *left).since(now)),
            _ => None,
        });
        hope.map(|hope| undecided.fold(hope, Duration::min))
    }

    /// Until when a quorum supports the lease.
    fn carried_until(&self) -> Option<Instant> {
        nth_last(self.votes.values(), self.voters.majority())
    }

    /// Ends the lease or the campaign, and returns the release to send. Call this only after the resource has stopped.
    pub fn release(&mut self, successor: Option<String>, reserve: Duration) -> Option<Release> {
        // Do not use the highest known epoch: this node might win that epoch later, and a delayed release would then
        // end the new lease.
        let (epoch, was_held) = match &self.phase {
            Phase::Idle => return None,
            Phase::Standing { epoch, .. } => (*epoch, false),
            Phase::Holding { epoch, .. } => (self.asked.max(*epoch), true),
        };
        self.phase = Phase::Idle;
        self.forget();
        Some(Release { node: self.me.clone(), epoch, successor, reserve, was_held })
    }

    fn forget(&mut self) {
        self.votes.clear();
        self.rounds.clear();
        self.refusals.clear();
        self.kept.clear();
    }
}

/// The latest time that at least `count` of `untils` reach.
fn nth_last<'a>(untils: impl Iterator<Item = &'a Instant>, count: usize) -> Option<Instant> {
    let mut untils: alloc::vec::Vec<Instant> = untils.copied().collect();
    untils.sort_unstable_by(|a, b| b.cmp(a));
    untils.get(count.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests;
