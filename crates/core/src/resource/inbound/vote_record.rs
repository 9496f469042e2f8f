//! This node's vote record: read at startup, and written before a vote is given.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Inbound, LocalStatus, PendingVoteReply, Requester};
use crate::config::Resource;
use crate::event::Event;
use crate::io::action::Action;
use crate::lease::in_sync::voter::InSyncVoter;
use crate::lease::record::{RecordLoadError, VoteRecord};
use crate::lease::rules::{Rule, is_disabled};
use crate::lease::timing::terms;
use crate::lease::two_node::is_pair;
use crate::lease::voter::Voter;
use crate::lease::{Refusal, VoteReply, Voters, with_drift};
use crate::resource::context::Context;
use crate::time::{Duration, Instant};

/// The delay before a failed read or write of the record is retried. Each attempt may block a thread on the disk.
const RECORD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// On one of two hosts, a write that takes this long counts as failed. No other vote could replace this one.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

impl Inbound {
    /// The resource that must end on this node before it votes.
    pub(crate) fn predecessor(&self) -> Option<&str> {
        self.predecessor.as_deref()
    }

    /// Defers reading the vote record until the resource `old` has ended. With `None`, reads it now.
    pub(crate) fn vote_after(&mut self, cx: &mut Context<'_>, settings: &Resource, old: Option<String>) {
        cx.out.extend(old.is_none().then(|| Action::LoadVoteRecord(settings.name.clone())));
        self.predecessor = old;
    }

    /// Records that the vote for an ended resource stays bound until `until`. This resource may be the same one under a
    /// new name.
    pub(crate) fn inherit_vote(&mut self, until: Option<Instant>) {
        self.old_vote_ends = self.old_vote_ends.max(until);
    }

    /// Whether an earlier attempt to read the record has failed.
    pub(crate) const fn has_read_failed(&self) -> bool {
        self.record_error.is_some()
    }

    /// Handles the result of reading the vote record at startup.
    pub(crate) fn on_record_found(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        found: Result<Option<VoteRecord>, RecordLoadError>,
    ) {
        let voters = Voters::of(settings);
        self.listen_for(cx.now, settings);
        if let Ok(Some(record)) = &found
            && !record.hold.is_zero()
        {
            self.fence.on_voted(&record.holder, record.epoch, record.hold);
            self.startup_vote = Some((record.holder.clone(), record.epoch));
        }
        if let Ok(Some(record)) = &found {
            self.pair.casting_vote.recover(record);
        }
        self.in_sync = InSyncVoter::new(found.as_ref().ok().and_then(|record| record.as_ref()?.in_sync.clone()));
        self.voter = Some(match found {
            Ok(Some(record)) => Voter::new(cx.now, voters, Some(record)).in_doubt(cx.now, terms(settings).hold()),
            Ok(None) => Voter::new_or_lost(cx.now, voters, terms(settings).hold()),
            Err(RecordLoadError::Unreadable(why)) => {
                self.retry_read_at = Some(cx.now + RECORD_RETRY_DELAY);
                if self.record_error.replace(why.clone()).is_none() {
                    cx.event(settings, Event::RecordUnreadable { why });
                }
                return;
            }
            Err(RecordLoadError::Damaged(why)) => {
                let hold = terms(settings).hold();
                cx.event(settings, Event::RecordLost { why, wait: with_drift(hold) });
                Voter::without_record(cx.now, voters, hold)
            }
        });
        // With two nodes no wait is needed. The holder has its own vote, and gives none for the new name while it runs
        // the old one.
        if let (Some(voter), Some(until), false) = (&mut self.voter, self.old_vote_ends, is_pair(settings.nodes.len()))
        {
            voter.wait_until(until);
        }
        if self.record_error.take().is_some() {
            cx.event(settings, Event::VotesAgain);
        }
        self.check_lost_vote(cx.now, settings);
    }

    /// Tells the voter whether a pause may be in effect. A lost record may have held a pinned vote, and its holder
    /// keeps running until it learns that the pause is over.
    pub(super) fn check_lost_vote(&mut self, now: Instant, settings: &Resource) {
        let is_paused = self.pause.is_paused() || self.may_still_be_paused(now).is_some();
        self.voter.iter_mut().for_each(|voter| voter.set_paused(now, is_paused, terms(settings).hold()));
    }

    /// A node that has not yet seen the end of a pause during which this node had no record. `None` if a node is known
    /// to hold the lease.
    pub(super) fn may_still_be_paused(&self, now: Instant) -> Option<&str> {
        let voter = self.voter.as_ref().filter(|voter| voter.waits_for_pause_end() && !self.pause.is_paused())?;
        let knows = |node: &&str| *node == self.me || self.nodes_knowing_pause().any(|known| known == *node);
        let is_held = voter.bound(now).is_some_and(|bound| bound.is_renewed);
        voter.configured().iter().find(|node| !knows(node)).filter(|_| !is_held)
    }

    pub(super) fn write_record(&mut self, cx: &mut Context<'_>, settings: &Resource, record: VoteRecord) -> u64 {
        let record = VoteRecord { in_sync: self.in_sync.newest().cloned(), ..record };
        let record = self.pair.casting_vote.begin_write(&self.me, record);
        let id = cx.new_id();
        if self.writing.is_empty() {
            self.writing_since = cx.now;
        }
        self.writing.push((id, record.clone()));
        cx.out.push(Action::RecordVote { id, resource: settings.name.clone(), record });
        id
    }

    /// Writes the casting vote if it has changed.
    pub(crate) fn record_casting_vote(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        let is_due = self.pair.casting_vote.needs_write() && self.writing.is_empty() && cx.now >= self.retry_write_at;
        if is_due && let Some(record) = self.voter.as_ref().and_then(|voter| voter.record(cx.now)) {
            self.write_record(cx, settings, record);
        }
    }

    /// Handles the result of writing a record. Records are written in order.
    pub(crate) fn on_recorded(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        id: u64,
        result: Result<(), String>,
        local: LocalStatus,
    ) {
        let result = if is_disabled(Rule::NotRecorded) { Ok(()) } else { result };
        let written = self.writing.extract_if(.., |(written, _)| *written <= id).filter(|(written, _)| *written == id);
        let written = written.last();
        self.writing_since = cx.now;
        if let (Some((_, record)), Some(voter), Ok(())) = (written, &mut self.voter, &result) {
            if self.record_error.take().is_some() {
                cx.event(settings, Event::VotesAgain);
            }
            voter.recorded(&record);
            if self.writing.is_empty() {
                self.pair.casting_vote.on_written(&record);
            }
            self.in_sync.on_recorded(record.in_sync);
            let vote = (record.holder, record.epoch);
            // The record of a released vote has a hold of zero.
            if !record.hold.is_zero() && self.logged_vote.as_ref() != Some(&vote) {
                cx.event(settings, Event::VoteGiven { to: vote.0.clone(), epoch: vote.1 });
                self.logged_vote = Some(vote);
            }
        }
        if let Err(why) = &result {
            self.on_write_failed(cx, settings, why.clone());
            self.reply_from_memory(cx, settings, local);
        }
        let due: Vec<PendingVoteReply> = self.pending_replies.extract_if(.., |pending| pending.id == id).collect();
        // Free the memory: the next vote may be months away, and a node may have a thousand resources.
        self.pending_replies.shrink_to_fit();
        self.writing.shrink_to_fit();
        for pending in due {
            let refused = result.is_err().then_some(Refusal::NotRecorded).or(pending.reply.refused);
            self.send_vote_reply(cx, settings, pending.to, VoteReply { refused, ..pending.reply }, local);
        }
    }

    fn on_write_failed(&mut self, cx: &mut Context<'_>, settings: &Resource, why: String) {
        self.retry_write_at = cx.now + RECORD_RETRY_DELAY;
        if self.record_error.replace(why.clone()).is_none() {
            cx.event(settings, Event::NotRecorded { why });
        }
    }

    /// Whether this one of two nodes supports the other without a record (T8). The disk must list the same two voters,
    /// or this node could win with a third one after a restart.
    pub(crate) fn votes_from_memory(&self, now: Instant) -> bool {
        let is_settled_pair = |voter: &Voter| {
            is_pair(voter.voters().len()) && voter.pending().is_none() && voter.unrecorded(now).is_none()
        };
        self.pair.votes_from_memory() && self.voter.as_ref().is_some_and(is_settled_pair)
    }

    /// Sends the peer the replies that wait for a record, if T8 allows that. This node's own vote always needs one.
    pub(crate) fn reply_from_memory(&mut self, cx: &mut Context<'_>, settings: &Resource, local: LocalStatus) {
        self.pair.cannot_write = is_pair(settings.nodes.len()) && self.storage_error().is_some();
        if !self.votes_from_memory(cx.now) {
            return;
        }
        let is_for_peer = |pending: &mut PendingVoteReply| matches!(pending.to, Requester::Peer { .. });
        for pending in self.pending_replies.extract_if(.., is_for_peer).collect::<Vec<_>>() {
            self.send_vote_reply(cx, settings, pending.to, pending.reply, local);
        }
    }

    /// Takes the replies to this node's own requests that wait for a record, as refusals.
    pub(crate) fn refuse_own_votes(&mut self) -> Vec<VoteReply> {
        let own = self.pending_replies.extract_if(.., |pending| matches!(pending.to, Requester::Worker(_)));
        own.map(|pending| VoteReply { refused: Some(Refusal::NotRecorded), ..pending.reply }).collect()
    }

    /// When the write in progress counts as failed.
    pub(super) fn write_hangs_at(&self, settings: &Resource) -> Option<Instant> {
        let is_watched = is_pair(settings.nodes.len()) && !self.writing.is_empty() && self.record_error.is_none();
        is_watched.then(|| self.writing_since + WRITE_TIMEOUT)
    }

    /// Retries a failed read or write of the record, and writes a newly activated voter set.
    pub(crate) fn check_record(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if self.retry_read_at.take_if(|at| cx.now >= *at).is_some() {
            cx.out.push(Action::LoadVoteRecord(settings.name.clone()));
        }
        if self.write_hangs_at(settings).is_some_and(|at| cx.now >= at) {
            let why = format!("the disk of the state directory has not answered for {} s", WRITE_TIMEOUT.as_secs());
            self.on_write_failed(cx, settings, why);
        }
        self.check_lost_vote(cx.now, settings);
        self.voter.iter_mut().for_each(|voter| voter.on_timer(cx.now));
        if let Some(record) = self.voter.as_ref().and_then(|voter| voter.unrecorded(cx.now))
            && cx.now >= self.retry_write_at
            && !self.writing.iter().any(|(_, writing)| writing.voters == record.voters)
        {
            self.write_record(cx, settings, record);
        }
        if self.rewrite_at().is_some_and(|at| cx.now >= at) {
            self.retry_write_at = cx.now + RECORD_RETRY_DELAY;
            if let Some(record) = self.voter.as_ref().and_then(|voter| voter.record(cx.now)) {
                self.write_record(cx, settings, record);
            }
        }
    }

    /// When to repeat a failed write. Only a write that succeeds shows that this node can vote again, and no request may
    /// cause one for months.
    pub(super) fn rewrite_at(&self) -> Option<Instant> {
        (self.record_error.is_some() && self.voter.is_some() && self.writing.is_empty()).then_some(self.retry_write_at)
    }
}
