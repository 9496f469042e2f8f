//! This node's vote record: read at startup, and written before a vote is given.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Here, Owed, Peers};
use crate::config::Resource;
use crate::daemon::action::Action;
use crate::event::Event;
use crate::lease::record::{NotFound, Record};
use crate::lease::rules::{Rule, is_off};
use crate::lease::voter::Voter;
use crate::lease::{Refusal, Verdict, Voters, with_drift};
use crate::pair::is_pair;
use crate::supervisor::context::Context;
use crate::time::{Duration, Instant};
use crate::timing::terms;

/// The delay before a failed read or write of the record is retried. Each attempt may block a thread on the disk.
const FIND_AGAIN: Duration = Duration::from_secs(1);

impl Peers {
    /// The resource that must end on this node before it votes.
    pub(crate) fn follows(&self) -> Option<&str> {
        self.follows.as_deref()
    }

    /// Defers reading the vote record until the resource `old` has ended. With `None`, reads it now.
    pub(crate) fn vote_after(&mut self, cx: &mut Context<'_>, settings: &Resource, old: Option<String>) {
        cx.out.extend(old.is_none().then(|| Action::FindRecord(settings.name.clone())));
        self.follows = old;
    }

    /// Records that the vote for an ended resource stays bound until `until`. This resource may be the same one under a
    /// new name.
    pub(crate) fn inherit_vote(&mut self, until: Option<Instant>) {
        self.old_vote_ends = self.old_vote_ends.max(until);
    }

    /// Whether an earlier attempt to read the record has failed.
    pub(crate) const fn has_looked(&self) -> bool {
        self.no_votes.is_some()
    }

    /// Handles the result of reading the vote record at startup.
    pub(crate) fn on_record_found(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        found: Result<Option<Record>, NotFound>,
    ) {
        let voters = Voters::of(settings);
        self.fence.listen_for(cx.now, &self.me, settings);
        if let Ok(Some(record)) = &found
            && !record.hold.is_zero()
        {
            self.fence.voted(&record.holder, record.epoch, record.hold);
            self.before = Some((record.holder.clone(), record.epoch));
        }
        self.voter = Some(match found {
            Ok(Some(record)) => Voter::new(cx.now, voters, Some(record)).in_doubt(cx.now, terms(settings).hold()),
            Ok(None) => Voter::new_or_lost(cx.now, voters, terms(settings).hold()),
            Err(NotFound::Unreadable(why)) => {
                self.find_again = Some(cx.now + FIND_AGAIN);
                if self.no_votes.replace(why.clone()).is_none() {
                    cx.event(settings, Event::RecordUnreadable { why });
                }
                return;
            }
            Err(NotFound::Damaged(why)) => {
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
        if self.no_votes.take().is_some() {
            cx.event(settings, Event::VotesAgain);
        }
        self.mind_lost_vote(cx.now, settings);
    }

    /// Tells the voter whether a pause may be in effect. A lost record may have held a pinned vote, and its holder
    /// keeps running until it learns that the pause is over.
    pub(super) fn mind_lost_vote(&mut self, now: Instant, settings: &Resource) {
        let is_paused = self.pause.is_paused() || self.may_still_be_paused(now).is_some();
        self.voter.iter_mut().for_each(|voter| voter.pause(now, is_paused, terms(settings).hold()));
    }

    /// A node that has not yet seen the end of a pause during which this node had no record. `None` if a node is known
    /// to hold the lease.
    pub(super) fn may_still_be_paused(&self, now: Instant) -> Option<&str> {
        let voter = self.voter.as_ref().filter(|voter| voter.waits_for_a_pause() && !self.pause.is_paused())?;
        let knows = |node: &&str| *node == self.me || self.know_of_pause().any(|known| known == *node);
        let is_held = voter.bound(now).is_some_and(|bound| bound.holds);
        voter.configured().iter().find(|node| !knows(node)).filter(|_| !is_held)
    }

    pub(super) fn record(&mut self, cx: &mut Context<'_>, settings: &Resource, record: Record) -> u64 {
        let id = cx.new_id();
        self.writing.push((id, record.clone()));
        cx.out.push(Action::Record { id, resource: settings.name.clone(), record });
        id
    }

    /// Handles the result of writing a record. Records are written in order.
    pub(crate) fn on_recorded(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        id: u64,
        result: Result<(), String>,
        here: Here,
    ) {
        let result = if is_off(Rule::NotRecorded) { Ok(()) } else { result };
        let written = self.writing.extract_if(.., |(written, _)| *written <= id).filter(|(written, _)| *written == id);
        if let (Some((_, record)), Some(voter), Ok(())) = (written.last(), &mut self.voter, &result) {
            voter.recorded(&record);
            let vote = (record.holder, record.epoch);
            // The record of a released vote has a hold of zero.
            if !record.hold.is_zero() && self.told_vote.as_ref() != Some(&vote) {
                cx.event(settings, Event::VoteGiven { to: vote.0.clone(), epoch: vote.1 });
                self.told_vote = Some(vote);
            }
        }
        let due: Vec<Owed> = self.owed.extract_if(.., |owed| owed.id == id).collect();
        // Free the memory: the next vote may be months away, and a node may have a thousand resources.
        self.owed.shrink_to_fit();
        self.writing.shrink_to_fit();
        for owed in due {
            let refused = result.is_err().then_some(Refusal::NotRecorded).or(owed.verdict.refused);
            self.give(cx, settings, owed.to, Verdict { refused, ..owed.verdict }, here);
        }
        match result {
            Ok(()) if self.no_votes.take().is_some() => cx.event(settings, Event::VotesAgain),
            Ok(()) => {}
            Err(why) => {
                self.write_again = cx.now + FIND_AGAIN;
                if self.no_votes.replace(why.clone()).is_none() {
                    cx.event(settings, Event::NotRecorded { why });
                }
            }
        }
    }

    /// Retries reading an unreadable record, and writes a newly activated voter set.
    pub(crate) fn mind_record(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if self.find_again.take_if(|at| cx.now >= *at).is_some() {
            cx.out.push(Action::FindRecord(settings.name.clone()));
        }
        self.mind_lost_vote(cx.now, settings);
        self.voter.iter_mut().for_each(|voter| voter.on_timer(cx.now));
        if let Some(record) = self.voter.as_ref().and_then(|voter| voter.unrecorded(cx.now))
            && cx.now >= self.write_again
            && !self.writing.iter().any(|(_, writing)| writing.voters == record.voters)
        {
            self.record(cx, settings, record);
        }
    }
}
