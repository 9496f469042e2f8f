//! The voter: tracks to which node this node's vote is bound, and until when. There is one voter per resource, whatever
//! the role of this node.
//!
//! The voter decides each request at once and writes nothing itself. It returns the record that must be on disk before
//! the reply is sent.

use alloc::string::String;

use hastmon_config::time::{Duration, Instant};

use super::in_sync::InSyncSet;
use super::record::VoteRecord;
use super::rules::{Rule, is_disabled};
use super::{FOREVER, Refusal, Release, VoteKind, VoteReply, VoteRequest, Voters, with_drift};
use crate::two_node::is_pair;

/// This node's voter for one resource.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Voter {
    /// The active voter set. Empty while a voter that has lost its record waits.
    voters: Voters,
    /// A new voter set, which becomes active when the holder renews with it or the vote is free.
    pending: Option<Voters>,
    /// The pending set may not be activated yet, because the step to it is not known to be safe. This is the case for a
    /// changed set found at startup.
    is_unproven: bool,
    /// Until this time, the holder's lease may rest on something other than a quorum of the active set.
    unsettled_until: Option<Instant>,
    /// The digest of the voter set on disk. A set is not reported as active until it is on disk, because it would not
    /// survive a crash.
    recorded: u64,
    highest_epoch: u64,
    vote: Option<Vote>,
    reserved: Option<Reservation>,
    /// The node and epoch of the last released lease, to recognize a late renewal of it.
    released: Option<(String, u64)>,
    /// The voter grants no new lease until this time, because its earlier promises are unknown.
    waits_until: Option<Instant>,
    /// When the record was found to be lost; cleared once a holder is known. The wait counts from this time, because
    /// the promised hold may be longer than the locally configured one.
    lost_at: Option<Instant>,
    /// No record was found at all, so this may be a new cluster.
    is_new: bool,
    /// Set while the record may be older than the last promise.
    doubt: Option<RecordDoubt>,
    /// Set while the resource is paused, because an unknown earlier promise may then be a pinned vote. The value is how
    /// long to wait after the pause ends.
    paused: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Vote {
    holder: String,
    epoch: u64,
    hold: Duration,
    /// When the vote expires, unless it is pinned.
    until: Instant,
    /// The pin, which keeps the vote bound until the holder sends a request without the pin.
    pin: Option<VotePin>,
    /// The holder has renewed the vote, which shows that it has won the lease.
    is_renewed: bool,
    /// The vote is on disk. Otherwise a renewal must write it first, or the promise would be lost in a crash.
    is_recorded: bool,
}

/// The period after startup in which the record may be outdated. Before `until`, a candidate that knows of a later
/// epoch makes the voter wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct RecordDoubt {
    until: Instant,
    /// The last epoch that the voter knows it has voted for, or knows to be over.
    epoch: u64,
}

impl RecordDoubt {
    /// Whether the candidate knows of a later epoch than the record. A candidate requests the highest epoch it knows
    /// plus one.
    const fn is_confirmed_by(&self, request: &VoteRequest) -> bool {
        request.epoch.saturating_sub(1) > self.epoch
    }
}

/// The pin of a vote: until when it lasts if nothing more is received from the holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct VotePin {
    until: Instant,
    /// The pin duration in the record, which applies after a restart. `None` means without a time limit.
    recorded: Option<Duration>,
    /// The recorded duration covers any pin that ends by this time.
    covered_until: Instant,
    /// The pin ends when the in-sync set has a member other than the holder.
    is_only_copy: bool,
}

impl VotePin {
    fn new(now: Instant, request: &VoteRequest) -> Option<Self> {
        let until = |span: Option<Duration>| span.map_or(FOREVER, |span| now + with_drift(span + request.hold));
        // Record one hold more than needed, so that renewals a few milliseconds later need no record of their own.
        let recorded = request.pinned_for.map(|span| span + request.hold);
        request.pinned.then(|| Self {
            until: until(request.pinned_for),
            recorded,
            covered_until: until(recorded),
            is_only_copy: request.is_only_copy && request.pinned_for.is_none(),
        })
    }

    /// Whether the record of this pin also binds the vote for as long as `next` does.
    fn covers(&self, next: &Self) -> bool {
        (self.recorded.is_some(), self.is_only_copy) == (next.recorded.is_some(), next.is_only_copy)
            && next.until <= self.covered_until
    }

    /// Whether this pin may end before `next` would.
    fn is_weaker_than(&self, next: &Self) -> bool {
        self.until < next.until || (self.is_only_copy && !next.is_only_copy)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Reservation {
    successor: String,
    until: Instant,
}

impl Vote {
    /// The record of this vote. After a restart the vote must stay bound at least as long as it would now, which is
    /// longer than its hold if an earlier promise to the same node was longer. The record stores the `highest_epoch`
    /// epoch, which must survive a restart even if others have voted for a later epoch than this vote's.
    fn record(&self, now: Instant, highest: u64, voters: &Voters) -> VoteRecord {
        let left = self.until.since(now);
        let hold = if left > with_drift(self.hold) { left } else { self.hold };
        let (pin, pinned_for) = (self.pin.is_some(), self.pin.as_ref().and_then(|pin| pin.recorded));
        VoteRecord {
            holder: self.holder.clone(),
            epoch: highest,
            hold,
            voters: voters.clone(),
            pinned: pin,
            pinned_for,
            is_only_copy: self.is_only_copy(),
            has_casting_vote: false,
            in_sync: None,
        }
    }

    fn is_only_copy(&self) -> bool {
        self.pin.as_ref().is_some_and(|pin| pin.is_only_copy)
    }

    /// When the vote expires, including its pin, unless it is renewed.
    fn expiry(&self) -> Instant {
        match &self.pin {
            Some(pin) if !is_disabled(Rule::KeptBinds) => pin.until.max(self.until),
            _ => self.until,
        }
    }

    fn is_bound(&self, now: Instant) -> bool {
        now < self.expiry()
    }

    /// Sets or clears the pin on a renewal, and marks the vote as unrecorded if the record does not cover a longer pin.
    /// Returns whether a recorded pin was replaced, so that the record may bind for longer than necessary.
    fn set_pin(&mut self, next: Option<VotePin>) -> bool {
        let before = self.pin.take();
        match (before, next) {
            (Some(before), Some(next)) if before.covers(&next) => {
                self.pin = Some(VotePin { until: next.until, ..before });
                false
            }
            (before, next) => {
                let is_longer =
                    next.as_ref().is_some_and(|next| before.as_ref().is_none_or(|old| old.is_weaker_than(next)));
                self.is_recorded &= !is_longer;
                self.pin = next;
                before.is_some()
            }
        }
    }
}

/// The current state of a bound vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundVote<'a> {
    /// The node to which the vote is bound.
    pub holder: &'a str,
    /// The epoch of the vote.
    pub epoch: u64,
    /// The remaining time, unless the holder renews.
    pub left: Duration,
    /// The vote is pinned without a time limit, so it stays bound beyond `left`.
    pub pinned: bool,
    /// The pin lasts only while the holder has the only in-sync copy.
    pub is_only_copy: bool,
    /// The vote is pinned for a timed pause, and therefore stays bound for longer than its hold.
    pub is_timed: bool,
    /// The node has renewed the vote, so it is the holder and not just a candidate.
    pub is_renewed: bool,
}

/// A voter's reply, with the record that must be on disk before the reply is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteDecision {
    /// The reply to send.
    pub reply: VoteReply,
    /// The record to write before replying. After a successful write, call [`Voter::recorded`]; until then, each
    /// renewal returns the record again. If the write fails, reply with [`Refusal::NotRecorded`].
    pub record: Option<VoteRecord>,
    /// A record to write as well, without delaying the reply.
    pub deferred_record: Option<VoteRecord>,
}

impl Voter {
    /// Creates a voter at startup from the record found on disk. `voters` is the configured voter set.
    pub fn new(now: Instant, voters: Voters, found: Option<VoteRecord>) -> Self {
        let mut voter = Self {
            voters,
            pending: None,
            is_unproven: false,
            unsettled_until: None,
            recorded: 0,
            highest_epoch: 0,
            vote: None,
            reserved: None,
            released: None,
            waits_until: None,
            lost_at: None,
            is_new: false,
            doubt: None,
            paused: None,
        };
        if let Some(VoteRecord { holder, epoch, hold, voters, pinned: pin, pinned_for, is_only_copy, .. }) = found
            && !is_disabled(Rule::RecordBinds)
        {
            (voter.highest_epoch, voter.recorded) = (epoch, voters.digest());
            let until = now + with_drift(hold);
            let pinned_until = pinned_for.map_or(FOREVER, |span| now + with_drift(span + hold));
            let pin = pin.then_some(VotePin {
                until: pinned_until,
                recorded: pinned_for,
                covered_until: pinned_until,
                is_only_copy,
            });
            let vote = Vote { holder, epoch, hold, until, pin, is_renewed: false, is_recorded: true };
            voter.vote = (!hold.is_zero()).then_some(vote);
            // After a restart it is unknown which voter set the lease rests on.
            voter.unsettled_until = voter.vote.as_ref().map(|vote| vote.until);
            if voters != voter.voters && !voters.is_empty() && !is_disabled(Rule::VotersRecorded) {
                voter.pending = Some(core::mem::replace(&mut voter.voters, voters));
                voter.is_unproven = true;
            }
        }
        voter
    }

    /// The record to write if the active voter set is not on disk yet.
    pub fn unrecorded(&self, now: Instant) -> Option<VoteRecord> {
        (self.recorded != self.voters.digest()).then(|| self.record(now))?
    }

    /// The record of the present state. `None` while a voter that has lost its record waits, because a restart would end
    /// that wait.
    pub fn record(&self, now: Instant) -> Option<VoteRecord> {
        (!self.voters.is_empty()).then(|| match &self.vote {
            Some(vote) => vote.record(now, self.highest_epoch, &self.voters),
            None => {
                let (holder, voters) = (String::new(), self.voters.clone());
                VoteRecord {
                    holder,
                    epoch: self.highest_epoch,
                    hold: Duration::ZERO,
                    voters,
                    pinned: false,
                    pinned_for: None,
                    is_only_copy: false,
                    has_casting_vote: false,
                    in_sync: None,
                }
            }
        })
    }

    /// Marks the record as possibly older than the last promise, for example because a snapshot was restored.
    #[must_use]
    pub fn in_doubt(self, now: Instant, hold: Duration) -> Self {
        let doubt = RecordDoubt { until: now + with_drift(hold), epoch: self.highest_epoch };
        Self { doubt: Some(doubt).filter(|doubt| doubt.epoch > 0), ..self }
    }

    /// Grants no new lease before `until`, because of a promise made under another name of the resource, which this
    /// record does not contain.
    pub fn wait_until(&mut self, until: Instant) {
        self.waits_until = self.waits_until.max(Some(until));
    }

    /// When the voter's wait for unknown earlier promises, or for the voter set to settle, ends.
    pub fn next_deadline(&self) -> Option<Instant> {
        let waits_until = if self.paused.is_some() { None } else { self.waits_until };
        waits_until.into_iter().chain(self.unsettled_until).min().filter(|until| *until < FOREVER)
    }

    /// Clears the state that has expired.
    pub fn on_timer(&mut self, now: Instant) {
        self.expire(now);
    }

    /// The digest of the active voter set. Zero while that set is not on disk, or while a lease may rest on something
    /// other than a quorum of it.
    pub fn active_digest(&self) -> u64 {
        let is_recorded = self.recorded == self.voters.digest() || is_disabled(Rule::VotersRecorded);
        if is_recorded && self.unsettled_until.is_none() { self.voters.digest() } else { 0 }
    }

    /// The configured voter set, if the step to it is not yet known to be safe.
    pub fn unproven(&self) -> Option<&Voters> {
        if self.is_unproven { self.pending.as_ref() } else { None }
    }

    /// Accepts the configured voter set as the next one, as after a reload. It becomes active when the vote is free, or
    /// when the holder uses it.
    pub fn prove(&mut self, now: Instant) {
        self.is_unproven = false;
        self.expire(now);
    }

    /// Activates `next`, a permitted step towards the configured voter set, unless the vote is bound or the voter is
    /// waiting.
    pub fn activate_step(&mut self, now: Instant, next: Voters) {
        self.expire(now);
        if self.vote.is_none() && self.waits_until.is_none() {
            self.is_unproven = self.pending.as_ref() != Some(&next);
            if !self.is_unproven {
                self.pending = None;
            }
            self.voters = next;
        }
    }

    /// Creates a voter whose record cannot be read. It may have promised as much as its configuration allows, so it
    /// waits for `hold`.
    pub fn without_record(now: Instant, voters: Voters, hold: Duration) -> Self {
        let hold = if is_disabled(Rule::LostRecord) { Duration::ZERO } else { hold };
        let mut voter = Self { waits_until: Some(now + with_drift(hold)), ..Self::new(now, voters, None) };
        voter.lost_at = (!hold.is_zero()).then_some(now);
        // The active voter set is lost too. Report none until the wait is over, because other nodes take the next step
        // of a membership change when a set is reported as active.
        if !is_disabled(Rule::PendingVoters) {
            voter.pending = Some(core::mem::take(&mut voter.voters));
        }
        voter
    }

    /// Creates a voter that finds no record: either it has never voted, or the record is lost.
    pub fn new_or_lost(now: Instant, voters: Voters, hold: Duration) -> Self {
        Self { is_new: true, ..Self::without_record(now, voters, hold) }
    }

    /// Sets whether the resource is paused. A lost record may have contained a pinned vote, so a voter without its
    /// record grants no new lease during the pause, and then waits for `hold`.
    pub fn set_paused(&mut self, now: Instant, is_paused: bool, hold: Duration) {
        if let (Some(_), Some(until), false) = (self.paused, &mut self.waits_until, is_paused) {
            *until = (*until).max(now + with_drift(hold));
        }
        self.paused = is_paused.then_some(hold);
    }

    /// Whether the voter is unsure of its earlier promises and waits for the end of a pause.
    pub const fn waits_for_pause_end(&self) -> bool {
        self.waits_until.is_some() && self.paused.is_some()
    }

    /// The current vote, if it is bound.
    pub fn bound(&self, now: Instant) -> Option<BoundVote<'_>> {
        let vote = self.vote.as_ref().filter(|vote| vote.is_bound(now))?;
        let pinned = vote.pin.as_ref().is_some_and(|pinned| pinned.until == FOREVER);
        let (ends, is_renewed) = (if pinned { vote.until } else { vote.expiry() }, vote.is_renewed);
        let is_timed = !pinned && vote.pin.is_some() && ends > now + with_drift(vote.hold);
        Some(BoundVote {
            holder: &vote.holder,
            epoch: vote.epoch,
            left: ends.since(now),
            pinned,
            is_only_copy: vote.is_only_copy(),
            is_timed,
            is_renewed,
        })
    }

    /// The successor for which the vote is currently reserved.
    pub fn reserved_for(&self, now: Instant) -> Option<&str> {
        self.reserved.as_ref().filter(|reserved| now < reserved.until).map(|reserved| reserved.successor.as_str())
    }

    /// The refusal that applies while the voter waits because its earlier promises are unknown.
    pub fn why_waiting(&self, now: Instant) -> Option<Refusal> {
        self.waits_until?;
        Some(self.wait_refusal(now)).filter(|why| why.left().is_some_and(|left| !left.is_zero()))
    }

    fn wait_refusal(&self, now: Instant) -> Refusal {
        let left = self.waits_until.map_or(Duration::ZERO, |until| until.since(now));
        let left = left.max(self.paused.map_or(Duration::ZERO, with_drift));
        if self.is_new { Refusal::NeverVoted { left } } else { Refusal::UnsureOfRecord { left } }
    }

    /// The highest epoch that the voter has seen.
    pub const fn highest_epoch(&self) -> u64 {
        self.highest_epoch
    }

    /// The active voter set. Empty while it is unknown.
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// A newly configured voter set that is not active yet.
    pub const fn pending(&self) -> Option<&Voters> {
        self.pending.as_ref()
    }

    /// Adopts an epoch that other nodes have voted for. Quorums of voter sets that are two steps apart need not share a
    /// voter, so the nodes that have seen a quorum of the set in between must pass the epoch on.
    pub fn observe_epoch(&mut self, epoch: u64) {
        if !is_disabled(Rule::EpochsOfSteps) {
            self.highest_epoch = self.highest_epoch.max(epoch);
        }
    }

    /// Ends the pin of the only in-sync copy if `newest`, the newest version of the set here, has another member. Either
    /// the holder has stopped relying on the pin, or an operator has forced another copy. The next record drops the pin.
    pub fn observe_set(&mut self, now: Instant, newest: &InSyncSet) {
        if let Some(vote) = &mut self.vote
            && vote.is_only_copy()
            && newest.has_member_besides(&vote.holder)
        {
            vote.pin = None;
            if !is_disabled(Rule::UnpinnedHold) {
                vote.until = vote.until.max(now + with_drift(vote.hold));
            }
        }
    }

    /// Applies a new configuration. Its voter set becomes active when the vote is free, or when the holder uses it.
    pub fn reconfigure(&mut self, now: Instant, voters: Voters) {
        self.is_unproven &= self.pending.as_ref() == Some(&voters);
        self.pending = (voters != self.voters).then_some(voters);
        self.expire(now);
    }

    /// Applies a new configuration whose voter set must not become active before it is [proven](Self::prove).
    pub fn propose(&mut self, voters: Voters) {
        self.pending = (voters != self.voters).then_some(voters);
        self.is_unproven = self.pending.is_some();
    }

    /// Confirms that a record returned with a reply or for a release is on disk.
    pub fn recorded(&mut self, record: &VoteRecord) {
        self.recorded = record.voters.digest();
        if let Some(vote) = &mut self.vote
            && vote.holder == record.holder
            && vote.epoch <= record.epoch
            && vote.pin.as_ref().map(|pin| pin.recorded) == record.pinned.then_some(record.pinned_for)
            && vote.is_only_copy() == record.is_only_copy
        {
            vote.is_recorded = true;
        }
    }

    /// Clears the state that has expired, and activates the pending voter set if that is now allowed.
    fn expire(&mut self, now: Instant) {
        self.vote.take_if(|vote| !vote.is_bound(now));
        self.unsettled_until.take_if(|until| now >= *until || self.vote.is_none());
        self.reserved.take_if(|reserved| now >= reserved.until);
        self.doubt.take_if(|doubt| now >= doubt.until);
        self.waits_until.take_if(|until| now >= *until && self.paused.is_none());
        if (self.vote.is_none() || is_disabled(Rule::PendingVoters))
            && self.waits_until.is_none()
            && !self.is_unproven
            && let Some(voters) = self.pending.take()
        {
            self.voters = voters;
        }
    }

    /// The configured voter set, active or not.
    pub fn configured(&self) -> &Voters {
        self.pending.as_ref().unwrap_or(&self.voters)
    }

    /// The voter set that a candidate may use to get this vote, now or once it is free.
    pub fn accepted(&self) -> &Voters {
        match &self.pending {
            Some(pending) if !self.is_unproven => pending,
            _ => &self.voters,
        }
    }

    /// Handles a request for a vote or a renewal.
    pub fn on_request(&mut self, now: Instant, request: &VoteRequest) -> VoteDecision {
        self.expire(now);
        let (refused, record, deferred) = match self.decide(now, request) {
            Ok((record, deferred)) => (None, record, deferred),
            Err(refusal) => (Some(refusal), None, None),
        };
        if request.kind == VoteKind::Renew {
            // The epoch may have been won without this vote: with two nodes, while this one was absent.
            self.observe_epoch(request.epoch);
        }
        // A candidate that retries knows of the epoch that was refused here. That is no sign of a promise made before
        // the start, so it must not trigger the wait.
        if refused.is_some() && request.kind != VoteKind::Renew {
            let doubt = self.doubt.iter_mut().filter(|doubt| !doubt.is_confirmed_by(request));
            doubt.for_each(|doubt| doubt.epoch = doubt.epoch.max(request.epoch));
        }
        let pinned = refused.is_none() && request.pinned;
        VoteDecision {
            reply: VoteReply { round: request.round, highest_epoch: self.highest_epoch, refused, pinned },
            record,
            deferred_record: deferred,
        }
    }

    /// Decides a request. If it is granted, returns the record to write before the reply and the record to write after
    /// it.
    fn decide(
        &mut self,
        now: Instant,
        request: &VoteRequest,
    ) -> Result<(Option<VoteRecord>, Option<VoteRecord>), Refusal> {
        if let Some(vote) = self.vote.as_ref().filter(|vote| vote.holder != request.node && !is_disabled(Rule::Bound)) {
            let (holder, ends) = (vote.holder.clone(), vote.expiry());
            return Err(match ends {
                FOREVER => Refusal::Pinned { holder },
                _ => Refusal::Bound { holder, left: ends.since(now) },
            });
        }
        let may_vote = self.check_record(now, request);
        // If the voter sets differ, waiting would not help. Report the mismatch instead, so that it gets fixed.
        if self.accepts_voters(request.voters) {
            may_vote?;
        }
        self.agree_on_voters(now, request)?;
        if let Some(vote) =
            self.vote.as_mut().filter(|vote| request.kind == VoteKind::Renew && vote.epoch == request.epoch)
        {
            // The hold never grows within an epoch, because other nodes rely on the recorded hold.
            vote.hold = vote.hold.min(request.hold);
            if !is_disabled(Rule::Renewal) {
                vote.until = vote.until.max(now + with_drift(vote.hold));
            }
            vote.is_renewed = true;
            let binds_longer = vote.set_pin(VotePin::new(now, request));
            let record = (!vote.is_recorded).then(|| vote.record(now, self.highest_epoch, &self.voters));
            // Until the new record is on disk, the old one only binds for longer than necessary, so the reply need not
            // wait.
            let is_freed = binds_longer && record.is_none();
            let deferred = is_freed.then(|| vote.record(now, self.highest_epoch, &self.voters));
            return Ok((record, deferred));
        }
        let is_stale = match request.kind {
            VoteKind::Repeat => return self.extend_vote(now, request).map(|()| (None, None)),
            VoteKind::Vote | VoteKind::Bootstrap => request.epoch <= self.highest_epoch,
            // A renewal may equal the highest epoch: its sender, and no other node, has won that epoch without this
            // vote.
            VoteKind::Renew => request.epoch < self.highest_epoch,
        };
        // Granting a released lease could not cause two holders, but it would block the vote. A renewal may arrive
        // after the report that its node is off.
        let is_released =
            self.released.as_ref().is_some_and(|(node, epoch)| *node == request.node && request.epoch <= *epoch);
        if (is_stale && !is_disabled(Rule::Epochs)) || is_released {
            return Err(Refusal::Stale);
        }
        if let Some(reserved) = self.reserved.as_ref().filter(|reserved| reserved.successor != request.node) {
            return Err(Refusal::Reserved { successor: reserved.successor.clone(), left: reserved.until.since(now) });
        }
        Ok((Some(self.bind(now, request)), None))
    }

    /// Keeps a candidate's vote bound, also while it is still being written. The record of the first request covers this.
    fn extend_vote(&mut self, now: Instant, request: &VoteRequest) -> Result<(), Refusal> {
        let vote = self.vote.as_mut().filter(|vote| vote.epoch == request.epoch && request.hold <= vote.hold);
        let vote = vote.ok_or(Refusal::Stale)?;
        vote.until = vote.until.max(now + with_drift(request.hold));
        if vote.is_recorded { Ok(()) } else { Err(Refusal::NotRecorded) }
    }

    /// Checks whether unknown promises from before the start forbid a vote. A renewal is always allowed: its sender has
    /// won its lease, so no other node has won a later one.
    fn check_record(&mut self, now: Instant, request: &VoteRequest) -> Result<(), Refusal> {
        if request.kind == VoteKind::Bootstrap && self.is_new {
            (self.waits_until, self.lost_at) = (None, None);
            self.expire(now);
        }
        if request.kind == VoteKind::Renew {
            self.lost_at = None;
            // With two nodes the holder has its own vote too, so no other node can win a lease, whatever was promised
            // here.
            if is_pair(self.configured().len()) && request.voters == self.configured().digest() {
                self.waits_until = None;
            }
            return Ok(());
        }
        // A node that returns after an outage need not wait while its vote is still bound, or if a lease needs all
        // votes.
        if self.vote.is_none()
            && !self.needs_all_votes(request)
            && let Some(doubt) = self.doubt.take_if(|doubt| doubt.is_confirmed_by(request))
        {
            self.waits_until = self.waits_until.max(Some(doubt.until));
        }
        if self.waits_until.is_some() {
            return Err(self.wait_refusal(now));
        }
        let left = self.lost_at.map_or(Duration::ZERO, |at| (at + with_drift(request.hold)).since(now));
        if left.is_zero() { Ok(()) } else { Err(Refusal::UnsureOfRecord { left }) }
    }

    /// Whether a lease needs the votes of all voters. Its holder then has its own vote, so no other node can win with a
    /// vote that was forgotten here. This matters with two nodes, where one may have continued while the other was off.
    fn needs_all_votes(&self, request: &VoteRequest) -> bool {
        self.voters.quorum() == self.voters.len() && request.voters == self.voters.digest()
    }

    /// Checks the requester's voter set, and activates it if it is the pending one. While the vote is bound, the active
    /// set is the holder's.
    fn agree_on_voters(&mut self, now: Instant, request: &VoteRequest) -> Result<(), Refusal> {
        if !self.accepts_voters(request.voters) {
            return Err(Refusal::OtherVoters { ours: self.accepted().clone() });
        }
        if request.voters != self.voters.digest()
            && let Some(pending) = self.pending.take_if(|pending| pending.digest() == request.voters)
        {
            self.voters = pending;
            let until = |vote: &Vote| vote.until.max(now + with_drift(request.hold));
            self.unsettled_until = self.vote.as_ref().map(until);
        }
        match request.has_quorum {
            Some(true) => self.unsettled_until = None,
            Some(false) => self.unsettled_until = Some(now + with_drift(request.hold)),
            None => {}
        }
        Ok(())
    }

    fn accepts_voters(&self, voters: u64) -> bool {
        let is_pending = || self.pending.as_ref().is_some_and(|pending| pending.digest() == voters);
        voters == self.voters.digest() || (is_pending() && !self.is_unproven) || is_disabled(Rule::SameVoters)
    }

    fn bind(&mut self, now: Instant, request: &VoteRequest) -> VoteRecord {
        // An earlier promise to the same node still holds.
        let before = self.vote.as_ref().map_or(now, |vote| vote.until);
        let until = before.max(now + with_drift(request.hold));
        let (holder, hold) = (request.node.clone(), request.hold);
        let (pin, is_renewed) = (VotePin::new(now, request), request.kind == VoteKind::Renew);
        let vote = Vote { holder, epoch: request.epoch, hold, until, pin, is_renewed, is_recorded: false };
        self.highest_epoch = self.highest_epoch.max(request.epoch);
        // If a lease needs all votes, keep the doubt: a forgotten promise matters again once a third voter is added.
        if !self.needs_all_votes(request) {
            self.doubt.iter_mut().for_each(|doubt| doubt.epoch = doubt.epoch.max(request.epoch));
        }
        let record = vote.record(now, self.highest_epoch, &self.voters);
        self.reserved = None;
        self.vote = Some(vote);
        record
    }

    /// Handles a release. Returns a record to write, but nothing needs to wait for that write.
    pub fn on_release(&mut self, now: Instant, release: &Release) -> Option<VoteRecord> {
        self.expire(now);
        if release.was_held {
            self.observe_epoch(release.epoch);
            // Any lease before the released one is over.
            self.doubt.iter_mut().for_each(|doubt| doubt.epoch = doubt.epoch.max(release.epoch));
        }
        if self.vote.as_ref().is_some_and(|vote| {
            vote.holder != release.node || (vote.epoch > release.epoch && !is_disabled(Rule::OldRelease))
        }) {
            return None;
        }
        self.released = Some((release.node.clone(), release.epoch));
        self.vote.take()?;
        self.highest_epoch = self.highest_epoch.max(release.epoch);
        let successor = release.successor.clone().filter(|node| self.configured().contains(node));
        self.reserved = successor.map(|successor| Reservation { successor, until: now + release.reserve });
        self.expire(now);
        let (holder, voters) = (release.node.clone(), self.voters.clone());
        Some(VoteRecord {
            holder,
            epoch: self.highest_epoch,
            hold: Duration::ZERO,
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_casting_vote: false,
            in_sync: None,
        })
    }

    /// Handles a release that another node has forwarded. It frees the vote only for exactly this epoch: the release
    /// may be old, and if records were lost since, a later lease of that node has a lower epoch.
    pub fn on_relayed_release(&mut self, now: Instant, node: &str, epoch: u64) -> Option<VoteRecord> {
        self.vote.as_ref().filter(|vote| vote.holder == node && vote.epoch == epoch)?;
        let release = Release { node: node.into(), epoch, successor: None, reserve: Duration::ZERO, was_held: false };
        self.on_release(now, &release)
    }

    /// Treats the report that a node is certainly off as a release from it: the node runs nothing, whatever it was
    /// promised.
    pub fn on_fenced(&mut self, now: Instant, node: &str, epoch: u64) -> Option<VoteRecord> {
        let release = Release { node: node.into(), epoch, successor: None, reserve: Duration::ZERO, was_held: true };
        self.on_release(now, &release)
    }
}

#[cfg(test)]
mod tests;
