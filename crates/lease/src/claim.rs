//! One node's claim to the lease: counts the votes of a candidate, and those of a holder again at every heartbeat.
//!
//! The claim decides whether the lease is won, when it ends, and what to request next. It does not know how requests
//! and replies are transported.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

use hastmon_config::time::{Duration, Instant};

use super::pair_peer::Assumption;
use super::rules::{Rule, is_disabled};
use super::{FOREVER, Grant, LeaseTerms, Refusal, Release, VoteKind, VoteReply, VoteRequest, Voters};
use crate::FORCED_EPOCH_JUMP;
use crate::two_node::is_pair;

/// The number of recent rounds whose replies still count. A lease lasts only a few heartbeats, so a reply to an older
/// round would not extend it.
const MAX_ROUNDS: usize = 32;

/// A candidate that can repeat its request does not win with less than the lease divided by this number. It needs that
/// time to become primary and renew.
const MIN_REMAINDER_DIVISOR: u32 = 8;

/// This node's claim to the lease, as a candidate or as the holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    me: String,
    voters: Voters,
    /// The terms in effect: those of the last epoch that was won.
    terms: LeaseTerms,
    /// The configured terms. Longer terms need a new epoch, because a voter's promise never grows within an epoch.
    configured_terms: LeaseTerms,
    phase: ClaimPhase,
    /// The highest epoch that this node knows of.
    highest_epoch: u64,
    /// The highest epoch that this claim has requested. A release never names a higher one.
    requested_epoch: u64,
    last_round: u64,
    rounds: VecDeque<Round>,
    /// For each voter, until when its vote supports the lease.
    votes: BTreeMap<String, Instant>,
    refusals: BTreeMap<String, (Refusal, Instant)>,
    /// The pin that requests ask for.
    wanted_pin: Option<Pin>,
    /// Until when a vote that is pinned by the latest request supports the lease.
    pinned_until: Option<Instant>,
    /// The first round whose replies count as pins. No request since then has shortened the pin.
    first_pin_round: u64,
    /// The voters that have pinned their votes to this node, in any epoch, and until when each pin supports the lease.
    pinned: BTreeMap<String, Instant>,
    /// Some pins may be those of the only in-sync copy, which a voter ends when it learns of another member.
    has_only_copy_pins: bool,
    /// A quorum has given such pins to an earlier claim of this node. Its members are not known.
    has_inherited_pins: bool,
    /// With two voters: whether the peer's vote counts without a reply.
    pub peer: Assumption,
}

/// How long votes are to stay pinned, unless the holder asks for something else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Pin {
    /// Without a limit.
    Indefinite,
    /// For this time.
    Timed(Duration),
    /// While this node has the only in-sync copy.
    OnlyCopy,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum ClaimPhase {
    Idle,
    Campaigning {
        epoch: u64,
        /// The voters that were asked and have not replied yet.
        pending: BTreeSet<String>,
    },
    Holding {
        epoch: u64,
        until: Instant,
        /// A higher epoch that is being requested. Until a quorum has granted it, its votes do not extend the current
        /// lease, because they may be promised on other terms than those in effect.
        next_epoch: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    /// The time just before the first request of the round was sent.
    started: Instant,
    epoch: u64,
    terms: LeaseTerms,
    granted: BTreeSet<String>,
    is_repeat: bool,
    pinned_until: Option<Instant>,
}

/// The effect of a vote reply on a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteOutcome {
    /// No campaign is decided by this reply.
    Undecided,
    /// The lease is won.
    Won,
    /// Every voter has replied in this round that it has never voted. The cluster is new, and the next request says so.
    NewCluster,
    /// The lease can no longer be won in this round. Contains the time after which a retry may succeed, if known.
    Lost(Option<Duration>),
}

impl Claim {
    /// Creates the claim of a node that is neither a candidate nor a holder.
    pub fn new(me: &str, voters: Voters, terms: LeaseTerms) -> Self {
        Self {
            me: me.into(),
            voters,
            terms,
            configured_terms: terms,
            phase: ClaimPhase::Idle,
            highest_epoch: 0,
            requested_epoch: 0,
            last_round: 0,
            rounds: VecDeque::new(),
            votes: BTreeMap::new(),
            refusals: BTreeMap::new(),
            wanted_pin: None,
            pinned_until: None,
            first_pin_round: 0,
            pinned: BTreeMap::new(),
            has_only_copy_pins: false,
            has_inherited_pins: false,
            peer: Assumption::default(),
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
    pub const fn terms(&self) -> LeaseTerms {
        self.terms
    }

    /// The configured terms.
    pub const fn configured_terms(&self) -> LeaseTerms {
        self.configured_terms
    }

    /// The epoch of the lease, if this node is the holder.
    pub const fn epoch(&self) -> Option<u64> {
        match self.phase {
            ClaimPhase::Holding { epoch, .. } => Some(epoch),
            ClaimPhase::Idle | ClaimPhase::Campaigning { .. } => None,
        }
    }

    /// The end of the lease that was won, even if that time has passed.
    pub fn until(&self) -> Option<Instant> {
        match self.phase {
            ClaimPhase::Holding { until, .. } => {
                Some(self.pinned_quorum_until().map_or(until, |pinned| pinned.max(until)))
            }
            ClaimPhase::Idle | ClaimPhase::Campaigning { .. } => None,
        }
    }

    /// Whether an operator has forced the lease, without votes.
    pub fn is_forced(&self) -> bool {
        matches!(self.phase, ClaimPhase::Holding { until: FOREVER, .. })
    }

    /// Sets the pin that future requests ask for. [`Pin::OnlyCopy`] needs a committed set with no other member.
    pub const fn set_pinning(&mut self, pin: Option<Pin>) {
        self.wanted_pin = pin;
    }

    /// Whether any pins may end when another copy joins the in-sync set.
    pub const fn has_only_copy_pins(&self) -> bool {
        self.has_only_copy_pins
    }

    /// Stops relying on the pins of the only in-sync copy. This must precede any version of the set with another member.
    pub fn end_only_copy_pins(&mut self, now: Instant) {
        if self.has_only_copy_pins {
            // Late replies to earlier requests must not count as pins.
            (self.wanted_pin, self.pinned_until) = (None, None);
            self.first_pin_round = self.last_round + 1;
            self.unpin(now, self.configured_terms);
        }
    }

    /// The number of voters that have pinned their votes to this node.
    pub fn pinned(&self) -> usize {
        self.pinned.len().max(if self.has_inherited_pins { self.voters.quorum() } else { 0 })
    }

    /// Whether a quorum has pinned its votes to this node without a time limit, so that the resource may keep running
    /// here.
    pub fn is_pinned(&self) -> bool {
        self.pinned_quorum_until() == Some(FOREVER)
    }

    /// Whether a voter refuses the higher epoch that this node needs, although the pins never let the lease run out. A
    /// takeover on that voter has ended its pin.
    pub fn is_refused_despite_pins(&self) -> bool {
        self.is_pinned() && self.needs_new_epoch() && !self.refusals.is_empty()
    }

    /// Until when a quorum of pinned votes supports the lease.
    pub fn pinned_quorum_until(&self) -> Option<Instant> {
        if self.has_inherited_pins { Some(FOREVER) } else { nth_latest(self.pinned.values(), self.voters.quorum()) }
    }

    /// Whether this node holds a lease that has not expired.
    pub fn holds(&self, now: Instant) -> bool {
        self.until().is_some_and(|until| now < until)
    }

    /// Whether the lease will expire unless a higher epoch is won.
    #[must_use]
    pub fn needs_new_epoch(&self) -> bool {
        matches!(self.phase, ClaimPhase::Holding { next_epoch: Some(_), .. }) && !self.is_forced()
    }

    /// Whether this node is a candidate that is waiting for votes.
    pub const fn is_campaigning(&self) -> bool {
        matches!(self.phase, ClaimPhase::Campaigning { .. })
    }

    /// The number of votes that still count at `now`.
    pub fn votes(&self, now: Instant) -> usize {
        self.votes.values().filter(|until| now < **until).count()
    }

    /// The highest epoch that this node knows of.
    pub const fn highest_epoch(&self) -> u64 {
        self.highest_epoch
    }

    /// Assumes the vote of a node that is certainly off. This has effect only with two voters: with more, the node
    /// could restart and vote for a third one.
    pub fn assume_vote_of(&mut self, node: String) {
        let is_peer = is_pair(self.voters.len()) && self.voters.contains(&node) && node != self.me;
        self.peer.set_assumed(is_peer.then_some(node));
    }

    /// The peer whose vote is assumed.
    pub fn assumed_peer(&self) -> Option<&str> {
        self.peer.assumed()
    }

    /// Records an epoch that some node has seen.
    pub fn observe_epoch(&mut self, epoch: u64) {
        self.highest_epoch = self.highest_epoch.max(epoch);
    }

    /// Applies a new configuration. The terms promised for the current lease stay in effect until a new epoch is won.
    pub fn reconfigure(&mut self, voters: Voters, terms: LeaseTerms) {
        self.has_inherited_pins &= voters == self.voters;
        self.voters = voters;
        self.configured_terms = terms;
        if is_disabled(Rule::NewTerms) {
            self.terms = terms;
        }
        if !is_pair(self.voters.len()) {
            self.peer.set_assumed(None);
        }
        let voters = &self.voters;
        self.votes.retain(|node, _| voters.contains(node));
        self.pinned.retain(|node, _| voters.contains(node));
        self.refusals.retain(|node, _| voters.contains(node));
        match &mut self.phase {
            // If a higher epoch is already being requested, win that one first. Otherwise a reload before each reply
            // would keep the lease from ever being renewed.
            ClaimPhase::Holding { next_epoch, .. } if terms != self.terms => {
                next_epoch.get_or_insert(self.highest_epoch.saturating_add(1));
            }
            // A candidate has already sent its request, with the terms that it knew then.
            ClaimPhase::Holding { .. } | ClaimPhase::Campaigning { .. } => {}
            ClaimPhase::Idle => self.terms = terms,
        }
    }

    /// Keeps renewing the epoch that is held, instead of asking for a higher one with new terms. Returns false if the
    /// terms have not changed, or if a higher epoch was already requested: voters that got that request refuse to renew
    /// the old epoch.
    pub fn postpone_new_terms(&mut self) -> bool {
        let is_change = self.terms != self.configured_terms && !self.is_forced();
        match &mut self.phase {
            ClaimPhase::Holding { epoch, next_epoch, .. } if is_change && self.requested_epoch <= *epoch => {
                *next_epoch = None;
                true
            }
            _ => false,
        }
    }

    /// Undoes [`postpone_new_terms`](Self::postpone_new_terms), unless the lease has ended.
    pub fn resume_new_terms(&mut self, now: Instant) {
        if !self.holds(now) {
            return;
        }
        let higher = self.epoch_for_new_terms();
        if let ClaimPhase::Holding { next_epoch, .. } = &mut self.phase {
            *next_epoch = next_epoch.or(higher);
        }
    }

    /// Starts a campaign for the lease, and returns the request to send to the nodes in `requested_epoch`.
    pub fn campaign(&mut self, now: Instant, asked: impl IntoIterator<Item = String>) -> VoteRequest {
        self.campaign_as(now, VoteKind::Vote, asked)
    }

    /// Starts a campaign in a new cluster, after [`VoteOutcome::NewCluster`].
    pub fn campaign_bootstrap(&mut self, now: Instant, asked: impl IntoIterator<Item = String>) -> VoteRequest {
        self.campaign_as(now, VoteKind::Bootstrap, asked)
    }

    fn campaign_as(&mut self, now: Instant, kind: VoteKind, asked: impl IntoIterator<Item = String>) -> VoteRequest {
        self.clear_votes();
        self.terms = self.configured_terms;
        self.highest_epoch = self.highest_epoch.saturating_add(1);
        let epoch = self.highest_epoch;
        self.phase = ClaimPhase::Campaigning { epoch, pending: asked.into_iter().collect() };
        self.start_round(now, kind, epoch, self.configured_terms)
    }

    /// Repeats the request of an undecided campaign. A vote counts from the time of the request, so one that was slow to
    /// write is useless until it is granted again. `None` if there is no campaign, or a higher epoch is known.
    pub fn repeat_request(&mut self, now: Instant) -> Option<VoteRequest> {
        let ClaimPhase::Campaigning { epoch, .. } = self.phase else { return None };
        if epoch != self.highest_epoch {
            return None;
        }
        let terms = self.rounds.front()?.terms;
        if self.rounds.len() == MAX_ROUNDS {
            // The first round stays, because its replies are awaited.
            self.rounds.remove(1);
        }
        let request = self.start_round(now, VoteKind::Repeat, epoch, terms);
        let round = self.rounds.back_mut()?;
        // A repeat changes no pin, and gains no voter.
        round.pinned_until = None;
        round.granted.retain(|node| self.votes.contains_key(node));
        Some(request)
    }

    /// Whether this round repeats the request of a campaign.
    pub fn is_repeat(&self, round: u64) -> bool {
        self.rounds.iter().any(|known| known.number == round && known.is_repeat)
    }

    /// Whether the latest request was a repeat.
    pub fn has_repeated(&self) -> bool {
        self.is_repeat(self.last_round)
    }

    /// Whether this voter has not answered the campaign's first request yet.
    pub fn awaits(&self, node: &str) -> bool {
        matches!(&self.phase, ClaimPhase::Campaigning { pending, .. } if pending.contains(node))
    }

    /// Continues a lease that was already won for this node. One without an end rests on pins of the only in-sync copy.
    pub fn resume(&mut self, grant: Grant) {
        self.clear_votes();
        self.observe_epoch(grant.epoch);
        self.requested_epoch = grant.epoch;
        self.terms = grant.terms;
        let is_pinned = grant.until == FOREVER;
        (self.has_only_copy_pins, self.has_inherited_pins) = (is_pinned, is_pinned);
        let until = if is_pinned { Instant::default() } else { grant.until };
        self.phase = ClaimPhase::Holding { epoch: grant.epoch, until, next_epoch: self.epoch_for_new_terms() };
    }

    /// The lease in a form that can be handed over. `None` if no lease is held, or if it has state that a grant cannot
    /// express: a pending higher epoch, or the pins of a pause.
    pub fn grant(&self) -> Option<Grant> {
        let ClaimPhase::Holding { epoch, next_epoch: None, .. } = self.phase else { return None };
        let is_only_copy = self.has_only_copy_pins && self.pinned_quorum_until().is_none_or(|until| until == FOREVER);
        (is_only_copy || !self.uses_pins()).then_some(Grant { epoch, until: self.until()?, terms: self.terms })
    }

    fn uses_pins(&self) -> bool {
        self.wanted_pin.is_some() || self.pinned() > 0
    }

    /// Holds the lease without votes, on an operator's responsibility. No voter has agreed to its epoch, so a higher
    /// one is requested from now on. The lease can expire only after that epoch has been won.
    pub fn force(&mut self) {
        self.clear_votes();
        self.terms = self.configured_terms;
        self.highest_epoch = self.highest_epoch.saturating_add(FORCED_EPOCH_JUMP);
        let next_epoch = Some(self.highest_epoch.saturating_add(1));
        self.phase = ClaimPhase::Holding { epoch: self.highest_epoch, until: FOREVER, next_epoch };
    }

    /// Cancels a forced lease under which nothing was started, so that nothing will be.
    pub fn cancel_force(&mut self) {
        if self.is_forced() {
            self.clear_votes();
            self.phase = ClaimPhase::Idle;
        }
    }

    /// The holder's request for this heartbeat. `None` if this node is not the holder.
    pub fn renew(&mut self, now: Instant) -> Option<VoteRequest> {
        let ClaimPhase::Holding { epoch, next_epoch, .. } = self.phase else { return None };
        Some(match next_epoch {
            None => self.start_round(now, VoteKind::Renew, epoch, self.terms),
            Some(higher) => {
                let higher = higher.max(self.highest_epoch.saturating_add(1));
                self.highest_epoch = higher;
                if let ClaimPhase::Holding { next_epoch, .. } = &mut self.phase {
                    *next_epoch = Some(higher);
                }
                self.start_round(now, VoteKind::Vote, higher, self.configured_terms)
            }
        })
    }

    /// The renewal that the steady path can repeat on the holder's behalf while nothing changes. `None` if the lease is
    /// not in a steady state.
    pub fn steady_renewal(&self, now: Instant) -> Option<VoteRequest> {
        let ClaimPhase::Holding { epoch, until, next_epoch: None } = self.phase else { return None };
        let is_steady = now < until && !self.uses_pins() && self.votes(now) >= self.voters.quorum();
        is_steady.then(|| VoteRequest {
            node: self.me.clone(),
            kind: VoteKind::Renew,
            epoch,
            hold: self.terms.hold(),
            round: self.last_round,
            voters: self.voters.digest(),
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_quorum: Some(self.has_quorum()),
        })
    }

    /// Ends the lease at once, whatever the local clock says, because another node holds a later one. A forced lease is
    /// not affected. Returns whether a lease was ended.
    pub fn lose(&mut self, now: Instant) -> bool {
        let runs = self.holds(now) && !self.is_forced();
        if let ClaimPhase::Holding { until, next_epoch, .. } = &mut self.phase
            && runs
        {
            (*until, *next_epoch) = (now, None);
            self.clear_votes();
        }
        runs
    }

    /// Starts a round in which the voters grant `repeated` again, and returns its number. `None` if that is no longer
    /// the renewal that the holder would send.
    pub fn repeat_renewal(&mut self, now: Instant, repeated: &VoteRequest) -> Option<u64> {
        let is_same = (self.epoch(), self.terms.hold()) == (Some(repeated.epoch), repeated.hold);
        if !is_same || self.grant().is_none() || self.voters.digest() != repeated.voters {
            return None;
        }
        // While a voter is absent, no round is ever complete. Those that can extend nothing only use memory.
        self.rounds.retain(|round| now < round.started + round.terms.lease);
        self.renew(now).map(|request| request.round)
    }

    /// Counts a vote for a repeated renewal. Returns the new end of the lease, if the vote has extended it.
    pub fn on_repeated_vote(&mut self, now: Instant, from: &str, round: u64) -> Option<Instant> {
        let before = self.until().filter(|until| now < *until)?;
        self.on_reply(now, from, &VoteReply { round, highest_epoch: self.epoch()?, refused: None, pinned: false });
        self.until().filter(|until| before < *until)
    }

    fn start_round(&mut self, now: Instant, kind: VoteKind, epoch: u64, terms: LeaseTerms) -> VoteRequest {
        self.last_round += 1;
        self.requested_epoch = self.requested_epoch.max(epoch);
        let round = self.last_round;
        if self.rounds.len() == MAX_ROUNDS {
            self.rounds.pop_front();
        }
        let granted = self.peer.assumed().into_iter().map(String::from).collect();
        let pinned_for = if let Some(Pin::Timed(span)) = self.wanted_pin { Some(span) } else { None };
        let is_only_copy = self.wanted_pin == Some(Pin::OnlyCopy);
        let pinned_until = match self.wanted_pin {
            Some(Pin::Timed(span)) if !is_disabled(Rule::PauseEnds) => Some(now + span + self.support_time(terms)),
            Some(_) => Some(FOREVER),
            None => None,
        };
        if pinned_until < self.pinned_until || self.pinned_until.is_none() {
            // This request may ask for a shorter pin, so late replies to earlier requests must no longer count as pins.
            self.first_pin_round = round;
        }
        self.pinned_until = pinned_until;
        let is_repeat = kind == VoteKind::Repeat;
        self.rounds.push_back(Round { number: round, started: now, epoch, terms, granted, is_repeat, pinned_until });
        match pinned_until {
            Some(until) if until < FOREVER && self.has_inherited_pins => self.unpin(now, terms),
            Some(until) => self.pinned.values_mut().for_each(|known| *known = until.min(*known)),
            None => self.unpin(now, terms),
        }
        self.has_only_copy_pins |= is_only_copy;
        let (voters, has_quorum) = (self.voters.digest(), (kind == VoteKind::Renew).then(|| self.has_quorum()));
        VoteRequest {
            node: self.me.clone(),
            kind,
            epoch,
            hold: terms.hold(),
            round,
            voters,
            pinned: self.wanted_pin.is_some(),
            pinned_for,
            is_only_copy,
            has_quorum,
        }
    }

    /// Whether a quorum of the current voter set supports the whole remaining lease, without an assumed vote.
    fn has_quorum(&self) -> bool {
        let holds_all = matches!(self.phase, ClaimPhase::Holding { until, .. } if self.quorum_until() >= Some(until));
        holds_all && self.peer.assumed().is_none()
    }

    /// How long a vote requested on the terms `requested` supports the lease. The voter is bound for the requested
    /// hold, but stopping takes the stop budget that is still in effect.
    fn support_time(&self, requested: LeaseTerms) -> Duration {
        self.terms.lease.min(requested.hold().saturating_sub(self.terms.budget.span))
    }

    /// Turns pins into ordinary votes, just before the first request without the pin is sent. A voter that receives the
    /// request stays bound for a full hold from then on, and one that does not stays pinned. Either way, its vote
    /// supports the lease as if it had granted this round.
    fn unpin(&mut self, now: Instant, requested: LeaseTerms) {
        let (pinned, was_inherited) = (core::mem::take(&mut self.pinned), self.has_inherited_pins);
        (self.has_only_copy_pins, self.has_inherited_pins) = (false, false);
        let ClaimPhase::Holding { epoch, until, next_epoch } = self.phase else { return };
        if pinned.is_empty() && !was_inherited {
            return;
        }
        let supported_until = now + self.support_time(requested);
        let until = if was_inherited { until.max(supported_until) } else { until };
        for (node, until) in pinned {
            let known = self.votes.entry(node).or_insert(now);
            *known = until.min(supported_until).max(*known);
        }
        let until = self.quorum_until().map_or(until, |end| end.max(until));
        self.phase = ClaimPhase::Holding { epoch, until, next_epoch };
    }

    /// Handles a voter's reply.
    pub fn on_reply(&mut self, now: Instant, from: &str, reply: &VoteReply) -> VoteOutcome {
        if !self.voters.contains(from) {
            return VoteOutcome::Undecided;
        }
        let Some(round) = self.rounds.iter_mut().find(|round| round.number == reply.round) else {
            return VoteOutcome::Undecided;
        };
        // Only the grant of the first request shows that the epoch was new to the voter.
        if round.is_repeat && (reply.refused.is_some() || !self.votes.contains_key(from)) {
            return VoteOutcome::Undecided;
        }
        // The peer is back and votes again. A refusal that names no higher epoch does not count: it comes from a
        // promise that the peer made earlier.
        if reply.refused.is_none() || reply.highest_epoch > round.epoch {
            self.peer.on_vote(from);
        }
        match &reply.refused {
            None => {
                round.granted.insert(from.into());
                if let Some(until) = round.pinned_until
                    && reply.pinned
                    && self.wanted_pin.is_some()
                    && round.number >= self.first_pin_round
                {
                    self.pinned.insert(from.into(), until);
                }
                self.refusals.remove(from);
                if is_disabled(Rule::CountFromAsking) {
                    round.started = now;
                }
            }
            Some(refusal) => {
                self.refusals.insert(from.into(), (refusal.clone(), now));
            }
        }
        let round = round.clone();
        if self.peer.assumed().is_none() && self.voters.iter().all(|node| round.granted.contains(node)) {
            // Every voter has granted this round, so replies to earlier rounds can add nothing.
            self.rounds.retain(|earlier| earlier.number >= round.number);
        }
        self.observe_epoch(reply.highest_epoch);
        match &mut self.phase {
            ClaimPhase::Idle => VoteOutcome::Undecided,
            ClaimPhase::Campaigning { epoch, pending } => {
                let epoch = *epoch;
                pending.remove(from);
                self.count(&round);
                let needed =
                    if self.has_repeated() { round.terms.lease / MIN_REMAINDER_DIVISOR } else { Duration::ZERO };
                match self.quorum_until().filter(|until| now + needed < *until) {
                    Some(until) => {
                        self.phase = ClaimPhase::Holding { epoch, until, next_epoch: self.epoch_for_new_terms() };
                        VoteOutcome::Won
                    }
                    None if self.is_new_cluster(epoch) => VoteOutcome::NewCluster,
                    None => self.check_lost(now),
                }
            }
            ClaimPhase::Holding { .. } => {
                self.extend(now, &round, reply);
                VoteOutcome::Undecided
            }
        }
    }

    /// Handles the loss of a voter that was asked. Its reply, if it sent one, is lost too.
    pub fn on_voter_lost(&mut self, now: Instant, node: &str) -> VoteOutcome {
        let ClaimPhase::Campaigning { pending, .. } = &mut self.phase else { return VoteOutcome::Undecided };
        if pending.remove(node) { self.check_lost(now) } else { VoteOutcome::Undecided }
    }

    /// Counts the votes granted in `round`. Each supports the lease for one lease time from the start of the round.
    fn count(&mut self, round: &Round) {
        let until = round.started + round.terms.lease;
        for node in round.granted.iter().filter(|node| self.voters.contains(node)) {
            // A late reply to an earlier round must not shorten the vote.
            let known = self.votes.entry(node.clone()).or_insert(until);
            *known = until.max(*known);
        }
    }

    fn extend(&mut self, now: Instant, round: &Round, reply: &VoteReply) {
        let ClaimPhase::Holding { epoch, until, next_epoch } = self.phase else { return };
        if round.epoch == epoch {
            self.count(round);
            let is_stale = reply.refused == Some(Refusal::Stale);
            let next_epoch = next_epoch.or_else(|| is_stale.then(|| self.highest_epoch.saturating_add(1)));
            let until = self.quorum_until().map_or(until, |end| end.max(until));
            self.phase = ClaimPhase::Holding { epoch, until, next_epoch };
        } else if next_epoch == Some(round.epoch) && now < round.started + round.terms.lease {
            let granted = round.granted.iter().filter(|node| self.voters.contains(node)).count();
            if granted >= self.voters.quorum() {
                // All that counts from here on was promised under the new epoch and its terms.
                self.votes.clear();
                self.count(round);
                self.terms = round.terms;
                let until = round.started + round.terms.lease;
                self.phase = ClaimPhase::Holding { epoch: round.epoch, until, next_epoch: self.epoch_for_new_terms() };
            }
        }
    }

    /// The higher epoch to request if the configured terms changed while the epoch just won was being requested.
    fn epoch_for_new_terms(&self) -> Option<u64> {
        (self.terms != self.configured_terms).then(|| self.highest_epoch.saturating_add(1))
    }

    /// Whether every voter has replied in this round that it has never voted. A voter that has granted its vote counts
    /// too, but only for epoch 1.
    fn is_new_cluster(&self, epoch: u64) -> bool {
        self.voters.iter().all(|node| match self.refusals.get(node) {
            Some((why, _)) => matches!(why, Refusal::NeverVoted { .. }),
            None => epoch == 1 && self.votes.contains_key(node),
        })
    }

    /// Checks whether the campaign is lost, because too few voters remain that could grant the missing votes.
    fn check_lost(&mut self, now: Instant) -> VoteOutcome {
        let ClaimPhase::Campaigning { pending, .. } = &self.phase else { return VoteOutcome::Undecided };
        let may_be_new = || self.refusals.values().all(|(why, _)| matches!(why, Refusal::NeverVoted { .. }));
        let waits = !pending.is_empty() && self.votes.len() + self.refusals.len() + pending.len() >= self.voters.len();
        if self.votes.len() + pending.len() >= self.voters.quorum() || (waits && may_be_new()) {
            return VoteOutcome::Undecided;
        }
        let pending = pending.len();
        VoteOutcome::Lost(self.retry_delay(now, pending))
    }

    /// The time until enough voters may be free to supply the missing votes. `pending` voters have not replied, and are
    /// assumed to be free now.
    fn retry_delay(&self, now: Instant, pending: usize) -> Option<Duration> {
        let missing = self.voters.quorum().saturating_sub(self.votes.len());
        let refused =
            self.refusals.values().filter_map(|(refusal, received)| Some((*received + refusal.left()?).since(now)));
        let mut waits: alloc::vec::Vec<Duration> =
            refused.chain(core::iter::repeat_n(Duration::ZERO, pending)).collect();
        waits.sort_unstable();
        let delay = waits.get(missing.saturating_sub(1)).copied();
        // A voter that is still reading its record may turn out to be new as well. Then nobody has to wait, so retry
        // when that voter is ready.
        let has_new = self.refusals.values().any(|(why, _)| matches!(why, Refusal::NeverVoted { .. }));
        let undecided = self.refusals.values().filter_map(|(why, received)| match why {
            Refusal::UnsureOfRecord { left } if has_new => Some((*received + *left).since(now)),
            _ => None,
        });
        delay.map(|delay| undecided.fold(delay, Duration::min))
    }

    /// Until when a quorum supports the lease.
    fn quorum_until(&self) -> Option<Instant> {
        nth_latest(self.votes.values(), self.voters.quorum())
    }

    /// Ends the lease or the campaign, and returns the release to send. Call this only after the resource has stopped.
    pub fn release(&mut self, successor: Option<String>, reserve: Duration) -> Option<Release> {
        // Do not use the highest known epoch: this node might win that epoch later, and a delayed release would then
        // end the new lease.
        let (epoch, was_held) = match &self.phase {
            ClaimPhase::Idle => return None,
            ClaimPhase::Campaigning { epoch, .. } => (*epoch, false),
            ClaimPhase::Holding { epoch, .. } => (self.requested_epoch.max(*epoch), true),
        };
        self.phase = ClaimPhase::Idle;
        self.clear_votes();
        Some(Release { node: self.me.clone(), epoch, successor, reserve, was_held })
    }

    fn clear_votes(&mut self) {
        self.votes.clear();
        self.rounds.clear();
        self.refusals.clear();
        self.pinned.clear();
        (self.has_only_copy_pins, self.has_inherited_pins) = (false, false);
    }
}

/// Given the expiry times of votes, returns until when at least `count` of them are valid.
fn nth_latest<'a>(untils: impl Iterator<Item = &'a Instant>, count: usize) -> Option<Instant> {
    let mut untils: alloc::vec::Vec<Instant> = untils.copied().collect();
    untils.sort_unstable_by(|a, b| b.cmp(a));
    untils.get(count.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests;
