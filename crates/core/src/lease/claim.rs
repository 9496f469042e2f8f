//! The claim of one node on the lease: it counts the votes of a candidate, and those of a holder again at every heartbeat.
//!
//! Decides whether the lease is won, until when it runs, and what is asked next. Where the votes come from does not matter here.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

use super::rules::{Rule, is_off};
use super::{Ask, FOR_EVER, Grant, Kind, Refusal, Release, Terms, Verdict, Voters};
use crate::pair::is_pair;
use crate::time::{Duration, Instant};

/// Nobody is asked for the epoch of a lease that is forced. It is so far above all that are known that no other node wins it meanwhile: scripts that lock
/// out lower ones must find the right one.
const FORCED_EPOCHS: u64 = 1 << 20;

/// Rounds whose answers still count. A lease is worth a few heartbeats, so an answer to an older round would not prolong it.
const MAX_ROUNDS: usize = 32;

/// The claim of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    me: String,
    voters: Voters,
    /// Those in force: of the last epoch that was won.
    terms: Terms,
    /// Those of the configuration. Longer ones need a new epoch, because what a voter has promised does not grow.
    wanted: Terms,
    phase: Phase,
    /// The highest epoch heard of.
    highest: u64,
    /// The highest epoch that this claim has asked for: it gives back no other.
    asked: u64,
    last_round: u64,
    rounds: VecDeque<Round>,
    /// Until when the vote of each node carries the lease.
    votes: BTreeMap<String, Instant>,
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// What is asked for shall be kept.
    keeps: bool,
    /// For so long; `None`: without end.
    keeps_for: Option<Duration>,
    /// Until when that carries the lease, as asked last.
    kept_until: Option<Instant>,
    /// The first round of those that were asked for no less.
    kept_from: u64,
    /// Who keeps its vote for this node, whatever the epoch, and until when that carries the lease.
    kept: BTreeMap<String, Instant>,
    /// Of two voters the other one, which is off for certain: it runs nothing and votes for nobody else, so this node has its vote until it
    /// votes again.
    off: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    Standing {
        epoch: u64,
        /// Those who were asked and have not answered.
        open: BTreeSet<String>,
    },
    Holding {
        epoch: u64,
        until: Instant,
        /// A higher epoch that is being asked for. Its votes count for it alone until a majority has given them: they may be promised for
        /// other terms than those in force.
        raise: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    /// Before the first question left.
    began: Instant,
    epoch: u64,
    terms: Terms,
    granted: BTreeSet<String>,
    kept_until: Option<Instant>,
}

/// What a verdict comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing changes.
    Open,
    /// The lease is won.
    Won,
    /// Every voter has said in this round that it has never voted: the cluster is new, and is told so with the next question.
    New,
    /// It cannot be won any more in this round; there may be hope after this time.
    Lost(Option<Duration>),
}

impl Claim {
    /// The claim of a node that neither stands nor holds.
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

    /// This node.
    pub fn me(&self) -> &str {
        &self.me
    }

    /// Who votes.
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// The terms in force: how long the lease lasts, and how long `stop` may take after it.
    pub const fn terms(&self) -> Terms {
        self.terms
    }

    /// The terms of the configuration.
    pub const fn wanted(&self) -> Terms {
        self.wanted
    }

    /// The epoch that is held.
    pub const fn epoch(&self) -> Option<u64> {
        match self.phase {
            Phase::Holding { epoch, .. } => Some(epoch),
            Phase::Idle | Phase::Standing { .. } => None,
        }
    }

    /// Until when the lease that was won runs, whether that has passed or not.
    pub fn until(&self) -> Option<Instant> {
        match self.phase {
            Phase::Holding { until, .. } => Some(self.kept_by_majority().map_or(until, |kept| kept.max(until))),
            Phase::Idle | Phase::Standing { .. } => None,
        }
    }

    /// Whether an operator's word stands in for votes.
    pub fn is_forced(&self) -> bool {
        matches!(self.phase, Phase::Holding { until: FOR_EVER, .. })
    }

    /// From now on votes are asked for that shall be kept, or no longer. `span`: for a pause that ends then by itself.
    pub const fn keep(&mut self, keeps: bool, span: Option<Duration>) {
        (self.keeps, self.keeps_for) = (keeps, span);
    }

    /// How many keep their votes for this node.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Whether a majority keeps its votes for this node without end: whatever runs here may go on.
    pub fn is_kept(&self) -> bool {
        self.kept_by_majority() == Some(FOR_EVER)
    }

    /// Until when the votes carry the lease that a majority keeps.
    pub fn kept_by_majority(&self) -> Option<Instant> {
        nth_last(self.kept.values(), self.voters.majority())
    }

    /// Whether the lease runs.
    pub fn holds(&self, now: Instant) -> bool {
        self.until().is_some_and(|until| now < until)
    }

    /// Whether the lease ends unless a higher epoch is won.
    #[must_use]
    pub fn is_raising(&self) -> bool {
        matches!(self.phase, Phase::Holding { raise: Some(_), .. }) && !self.is_forced()
    }

    /// Whether it waits for votes.
    pub const fn is_standing(&self) -> bool {
        matches!(self.phase, Phase::Standing { .. })
    }

    /// How many votes it has.
    pub fn votes(&self, now: Instant) -> usize {
        self.votes.values().filter(|until| now < **until).count()
    }

    /// The highest epoch heard of.
    pub const fn highest(&self) -> u64 {
        self.highest
    }

    /// A node is off for certain. Of more than two it may come back, and vote for a third.
    pub fn stand_in_for(&mut self, node: String) {
        self.off =
            Some(node).filter(|node| is_pair(self.voters.len()) && self.voters.contains(node) && *node != self.me);
    }

    /// Every vote has to be asked for from now on.
    pub fn stand_in_for_nobody(&mut self) {
        self.off = None;
    }

    /// The node for whose vote this one stands.
    pub fn off(&self) -> Option<&str> {
        self.off.as_deref()
    }

    /// An epoch that somebody has seen.
    pub fn note_epoch(&mut self, epoch: u64) {
        self.highest = self.highest.max(epoch);
    }

    /// New settings. What was promised for the lease that is held stays as it is until a new epoch is won.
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
            // One that is being asked for is won first: with a reload before each answer the lease would never be renewed.
            Phase::Holding { raise, .. } if terms != self.terms => {
                raise.get_or_insert(self.highest.saturating_add(1));
            }
            // A candidate has asked for as much as it knew of.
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

    /// Stands for the lease: these nodes will be asked.
    pub fn stand(&mut self, now: Instant, asked: impl IntoIterator<Item = String>) -> Ask {
        self.stand_as(now, Kind::Vote, asked)
    }

    /// The same, after [`Outcome::New`].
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

    /// Takes over a lease that was won for this node.
    pub fn resume(&mut self, grant: Grant) {
        self.forget();
        self.note_epoch(grant.epoch);
        self.asked = grant.epoch;
        self.terms = grant.terms;
        self.phase = Phase::Holding { epoch: grant.epoch, until: grant.until, raise: self.raise_for_terms() };
    }

    /// The lease as another process may take it over; `None` where there is more to know of it than a grant says.
    pub fn grant(&self) -> Option<Grant> {
        let Phase::Holding { epoch, until, raise: None } = self.phase else { return None };
        (!self.keeps && self.kept.is_empty()).then_some(Grant { epoch, until, terms: self.terms })
    }

    /// Holds without votes, because an operator answers for it. Nobody has agreed to its epoch, so another one is asked for from here on;
    /// the lease ends when that has been won and lost again.
    pub fn force(&mut self) {
        self.forget();
        self.terms = self.wanted;
        self.highest = self.highest.saturating_add(FORCED_EPOCHS);
        let raise = Some(self.highest.saturating_add(1));
        self.phase = Phase::Holding { epoch: self.highest, until: FOR_EVER, raise };
    }

    /// Nothing was started by the word of the operator, and nothing shall be.
    pub fn unforce(&mut self) {
        if self.is_forced() {
            self.forget();
            self.phase = Phase::Idle;
        }
    }

    /// What the holder asks at a heartbeat; nobody else asks for anything.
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

    /// What the holder would ask at a heartbeat as long as nothing changes, for who asks that in its place; `None`: something does.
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

    /// Another node holds a later lease: this one is over, whatever the clock here says. The word of an operator stands.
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

    /// Who asked in the place of this holder has got the votes of a majority: they carry the lease of that epoch until then. For another one they may
    /// have promised other terms.
    pub fn carried_on(&mut self, now: Instant, of: u64, carried: Instant) {
        if let Phase::Holding { epoch, until, raise: None } = &mut self.phase
            && *epoch == of
        {
            // Which ones they were does not matter: what a majority carries, it carries. Those of the last time may have been known until then.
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
            // An answer to an earlier question may be older than this one, which asks for less.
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

    /// Whether a majority of the present voters has voted for all that is left of the lease.
    fn is_carried(&self) -> bool {
        let holds_all = matches!(self.phase, Phase::Holding { until, .. } if self.carried_until() >= Some(until));
        holds_all && self.off.is_none()
    }

    /// How long votes carry the lease that are asked for on these terms: `stop` has the time of those in force, the voters bind for as long as is
    /// asked now.
    fn carries(&self, asked: Terms) -> Duration {
        self.terms.lease.min(asked.hold().saturating_sub(self.terms.budget.span))
    }

    /// The first question that is not to be kept is about to leave. Who hears it binds its vote for its whole hold from then on, and who does not
    /// keeps it: either way it carries the lease from here on as if this round were answered.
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

    /// A voter has answered.
    pub fn on_verdict(&mut self, now: Instant, from: &str, verdict: &Verdict) -> Outcome {
        if !self.voters.contains(from) {
            return Outcome::Open;
        }
        let Some(round) = self.rounds.iter_mut().find(|round| round.number == verdict.round) else {
            return Outcome::Open;
        };
        // It is back, and votes. What it refuses with an older epoch in mind it had promised before.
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
            // Everybody has said more since than an answer to an earlier round could.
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

    /// A voter that was asked is gone, and its answer with it, if there was one.
    pub fn on_gone(&mut self, now: Instant, node: &str) -> Outcome {
        let Phase::Standing { open, .. } = &mut self.phase else { return Outcome::Open };
        if open.remove(node) { self.lost(now) } else { Outcome::Open }
    }

    /// Those who have given their votes in this round carry the lease until its end.
    fn count(&mut self, round: &Round) {
        let until = round.began + round.terms.lease;
        for node in round.granted.iter().filter(|node| self.voters.contains(node)) {
            // An answer that overtook a later one takes nothing away.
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

    /// A higher epoch is needed when the terms were changed while the one that is won was asked for.
    fn raise_for_terms(&self) -> Option<u64> {
        (self.terms != self.wanted).then(|| self.highest.saturating_add(1))
    }

    /// Whether every voter has said in this round that it has never voted. One that has no such answer votes for the first epoch.
    fn is_new(&self, epoch: u64) -> bool {
        self.voters.iter().all(|node| match self.refusals.get(node) {
            Some((why, _)) => matches!(why, Refusal::New { .. }),
            None => epoch == 1 && self.votes.contains_key(node),
        })
    }

    /// Nobody is left who could give the vote that is missing.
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

    /// When as many voters as are missing may be free. `open` of them have not answered and may be free now, for all that is known.
    fn hope(&self, now: Instant, open: usize) -> Option<Duration> {
        let missing = self.voters.majority().saturating_sub(self.votes.len());
        let refused = self.refusals.values().filter_map(|(refusal, heard)| Some((*heard + refusal.left()?).since(now)));
        let mut waits: alloc::vec::Vec<Duration> = refused.chain(core::iter::repeat_n(Duration::ZERO, open)).collect();
        waits.sort_unstable();
        let hope = waits.get(missing.saturating_sub(1)).copied();
        // A voter that still reads its record may be new as well, and then nobody has to wait.
        let has_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::New { .. }));
        let undecided = self.refusals.values().filter_map(|(why, heard)| match why {
            Refusal::Waits { left } if has_new => Some((*heard + *left).since(now)),
            _ => None,
        });
        hope.map(|hope| undecided.fold(hope, Duration::min))
    }

    /// Until when a majority carries the lease.
    fn carried_until(&self) -> Option<Instant> {
        nth_last(self.votes.values(), self.voters.majority())
    }

    /// Gives back what there is, at the end of a lease or of a candidacy. Only who has stopped the resource may call this.
    pub fn release(&mut self, successor: Option<String>, reserve: Duration) -> Option<Release> {
        // Not the highest epoch heard of: this node may win that later, and a release that comes late would end it.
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

/// Until when at least so many last.
fn nth_last<'a>(untils: impl Iterator<Item = &'a Instant>, count: usize) -> Option<Instant> {
    let mut untils: alloc::vec::Vec<Instant> = untils.copied().collect();
    untils.sort_unstable_by(|a, b| b.cmp(a));
    untils.get(count.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests;
