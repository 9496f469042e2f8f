//! Grants and frees this node's vote.

use alloc::borrow::Cow;
use alloc::string::ToString;

use super::peer::{PRIMARY_SILENT_BEATS, Peer};
use super::{Asker, Here, Owed, Peers};
use crate::config::Resource;
use crate::event::{Event, VoteEnd};
use crate::lease::record::Record;
use crate::lease::rules::{Rule, is_off};
use crate::lease::voter::{Step, Voter};
use crate::lease::{Ask, Kind, Refusal, Release, Verdict};
use crate::pair::keeps_votes;
use crate::supervisor::context::Context;
use crate::time::Instant;
use crate::types::State;

/// The maximum number of vote replies that wait for a record to be written. Each has a waiting requester, so there are
/// never more than there are connections.
const MAX_OWED: usize = 256;

/// Pins the vote for another node without its knowledge, if a node must be fenced before another may start the
/// resource. A node's vote for itself is not pinned this way, because nothing would tell it that it has been fenced.
fn kept_as_required<'a>(settings: &Resource, ask: &'a Ask, me: &str) -> Cow<'a, Ask> {
    if keeps_votes(settings) && ask.node != me {
        Cow::Owned(Ask { kept: true, kept_for: None, ..ask.clone() })
    } else {
        Cow::Borrowed(ask)
    }
}

/// Whether the vote is pinned to `node` until that node releases it or is fenced. A report that the node runs nothing
/// does not free the vote.
pub(super) fn is_kept_for(now: Instant, settings: &Resource, voter: Option<&Voter>, node: &str) -> bool {
    keeps_votes(settings)
        && voter.and_then(|voter| voter.bound(now)).is_some_and(|bound| bound.kept && bound.holder == node)
}

/// The reply to a repeated vote request, if the vote is granted again and nothing has to be written.
pub(super) fn again(now: Instant, settings: &Resource, voter: &mut Voter, ask: &Ask, me: &str) -> Option<Verdict> {
    let Step { verdict, record: None, afterwards: None } = voter.on_ask(now, &kept_as_required(settings, ask, me))
    else {
        return None;
    };
    verdict.refused.is_none().then_some(Verdict { kept: verdict.kept && ask.kept, ..verdict })
}

impl Peers {
    /// Renews this node's own vote for a request that is repeated at each heartbeat. Returns whether it is granted
    /// again with nothing to write.
    pub(crate) fn vote_again(&mut self, now: Instant, settings: &Resource, ask: &Ask) -> bool {
        let Some(voter) = self.voter.as_mut().filter(|voter| voter.bound(now).is_some()) else { return false };
        again(now, settings, voter, ask, &self.me).is_some()
    }

    /// Handles a request for this node's vote.
    pub(crate) fn on_ask(&mut self, cx: &mut Context<'_>, settings: &Resource, to: Asker, ask: &Ask, here: Here) {
        self.note_expired(cx, settings);
        let refuse =
            |highest, why| (Verdict { round: ask.round, highest, refused: Some(why), kept: false }, None, None);
        // Refuse a new lease while another node runs the resource. A forced primary has no votes that would prevent a
        // second start.
        let starts = |peer: &&Peer| peer.runs() || (peer.is_holder && peer.state == State::Starting);
        let minds = |peer: &&Peer| peer.node != ask.node && starts(peer) && peer.is_current(cx.now, settings);
        let is_new = ask.kind != Kind::Renew;
        let runs_here = here.is_forced && matches!(here.state, State::Run | State::Starting) && ask.node != self.me;
        let runs_on = self.connected().find(minds).map(|peer| &peer.node).or(runs_here.then_some(&self.me));
        let runs_on = runs_on.filter(|_| is_new).cloned();
        let (verdict, record, afterwards) = match &mut self.voter {
            // The vote record is still being read.
            None => refuse(0, Refusal::Waits { left: settings.heartbeat_interval }),
            Some(voter) if self.is_leaving && voter.bound(cx.now).is_none() => {
                refuse(voter.highest(), Refusal::Leaving)
            }
            Some(voter) if runs_on.is_some() => {
                let (holder, left) = (runs_on.unwrap_or_default(), settings.heartbeat_interval * PRIMARY_SILENT_BEATS);
                refuse(voter.highest(), Refusal::Bound { holder, left })
            }
            Some(voter) => {
                let step = voter.on_ask(cx.now, &kept_as_required(settings, ask, &self.me));
                (Verdict { kept: step.verdict.kept && ask.kept, ..step.verdict }, step.record, step.afterwards)
            }
        };
        if verdict.refused.is_none() {
            self.fence.voted(&ask.node, ask.epoch, ask.hold);
        }
        // Do not log refusals during the moment after startup in which the record is read.
        if self.voter.is_some() || self.has_looked() {
            self.tell_verdict(cx, settings, &ask.node, verdict.refused.as_ref());
        }
        afterwards.into_iter().for_each(|record| _ = self.record(cx, settings, record));
        match record {
            None => self.give(cx, settings, to, verdict, here),
            Some(record) => {
                let id = self.record(cx, settings, record);
                if is_off(Rule::RecordFirst) {
                    self.give(cx, settings, to, verdict, here);
                } else {
                    self.owe(id, to, verdict);
                }
            }
        }
    }

    /// Logs a refusal, once for each node and reason.
    fn tell_verdict(&mut self, cx: &mut Context<'_>, settings: &Resource, to: &str, refused: Option<&Refusal>) {
        let Some(why) = refused else {
            self.told_refusals.remove(to);
            return;
        };
        if self.told_refusals.insert(to.to_string(), why.without_time()) != Some(why.without_time()) {
            cx.event(settings, Event::VoteRefused { to: to.to_string(), why: why.to_string() });
        }
    }

    /// Logs that the vote is free, if it was logged as given.
    fn tell_freed(&mut self, cx: &mut Context<'_>, settings: &Resource, why: VoteEnd) {
        if let Some((holder, epoch)) = self.told_vote.take() {
            cx.event(settings, Event::VoteFreed { holder, epoch, why });
        }
    }

    /// Logs an expired vote, at the first input after its expiry.
    pub(crate) fn note_expired(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        if self.told_vote.is_some() && self.bound(cx.now).is_none() {
            self.tell_freed(cx, settings, VoteEnd::Expired);
        }
    }

    fn owe(&mut self, id: u64, to: Asker, verdict: Verdict) {
        // A requester whose reply is dropped asks again.
        if self.owed.len() == MAX_OWED {
            self.owed.remove(0);
        }
        self.owed.push(Owed { id, to, verdict });
    }

    /// Handles a release of the vote, by a peer or by a local role machine.
    pub(crate) fn on_release(&mut self, cx: &mut Context<'_>, settings: &Resource, release: &Release) {
        self.fence.freed(&release.node, release.epoch);
        let record = self.voter.as_mut().and_then(|voter| voter.on_release(cx.now, release));
        self.note_released(cx, settings, record);
    }

    /// Handles a relayed release: a third node has heard that `node` released its lease.
    pub(super) fn on_given_back(&mut self, cx: &mut Context<'_>, settings: &Resource, node: &str, epoch: u64) {
        let record = self.voter.as_mut().and_then(|voter| voter.on_given_back(cx.now, node, epoch));
        if record.is_some() {
            self.fence.freed(node, epoch);
        }
        self.note_released(cx, settings, record);
    }

    fn note_released(&mut self, cx: &mut Context<'_>, settings: &Resource, record: Option<Record>) {
        if let Some(record) = record {
            self.tell_freed(cx, settings, VoteEnd::Released);
            self.record(cx, settings, record);
        }
    }

    /// Handles a peer's report that `node` has been fenced. The peer repeats it until all nodes have received it.
    pub(super) fn on_fenced(&mut self, cx: &mut Context<'_>, settings: &Resource, node: &str, epoch: u64) {
        if node != self.me && self.free_fenced(cx, settings, node, epoch) {
            cx.event(settings, Event::Fenced { node: node.to_string() });
        }
    }

    /// Frees this node's vote from a fenced node. Returns whether that node had the vote.
    pub(crate) fn free_fenced(&mut self, cx: &mut Context<'_>, settings: &Resource, node: &str, epoch: u64) -> bool {
        let was_missed = self.fence.freed(node, epoch);
        let record = self.voter.as_mut().and_then(|voter| voter.on_fenced(cx.now, node, epoch));
        let had_it = was_missed || record.is_some();
        if record.is_some() {
            self.tell_freed(cx, settings, VoteEnd::Fenced);
        }
        record.into_iter().for_each(|record| _ = self.record(cx, settings, record));
        had_it
    }

    pub(super) fn give(&mut self, cx: &mut Context<'_>, settings: &Resource, to: Asker, verdict: Verdict, here: Here) {
        match to {
            // The session may have closed while the record was being written.
            Asker::Peer { conn, .. } if !self.sessions.contains_key(&conn) => {}
            Asker::Peer { conn, seq } => self.answer(cx, conn, settings, seq, Some(verdict), here),
            Asker::Worker(id) => self.own_verdicts.push((id, verdict)),
        }
    }
}
