//! Handles the events and replies that arrive on the sessions to the peers.

use alloc::format;
use alloc::string::{String, ToString};

use super::member::{Link, Member};
use super::{Members, News};
use crate::event::Event;
use crate::hooks::Hook;
use crate::lease::claim::{Claim, Outcome};
use crate::lease::{FOR_EVER, with_drift};
use crate::pair::is_fenced_pair;
use crate::reason::{NoContact, Reason};
use crate::tenure::action::Action;
use crate::tenure::base::Base;
use crate::tenure::session::SessionEvent;
use crate::tenure::session::SessionId;
use crate::tenure::unreached::Unreached;
use crate::time::Instant;
use crate::types::{Role, State};
use crate::wire::peer::Heard;

/// The node that holds a later lease than `claim`, according to a voter's reply: the vote is bound to that node, which
/// has renewed it. (A candidate has not won yet.) Without a renewal, it also counts if the voter is that node itself
/// and runs the resource.
fn later_holder(claim: &Claim, from: Option<&str>, heard: &Heard) -> Option<String> {
    let holder = heard.bound.as_deref().filter(|holder| *holder != claim.me())?;
    let is_later = claim.epoch().is_some_and(|epoch| epoch < heard.epoch);
    let runs = || heard.role == Role::Primary && matches!(heard.state, State::Starting | State::Run);
    (is_later && (heard.bound_holds || (from == Some(holder) && runs()))).then(|| holder.to_string())
}

impl Members {
    /// Handles an event of a session.
    pub(crate) fn on_link(&mut self, now: Instant, base: &mut Base, link: SessionId, event: SessionEvent) {
        let is_next = self.list.iter().any(|member| member.next == Some(link));
        match event {
            SessionEvent::Welcome(node) if is_next => self.on_next_up(now, base, link, &node),
            SessionEvent::Welcome(node) => self.on_up(now, base, link, node),
            SessionEvent::Heard(heard) => self.on_heard(now, base, link, *heard),
            SessionEvent::Failed(why) | SessionEvent::Silent(why) => self.on_lost(now, base, link, why.into()),
            SessionEvent::NotListening(why) => self.on_lost(now, base, link, Reason::new(NoContact::NotListening, why)),
            SessionEvent::Refused { message, .. } => {
                self.on_lost(now, base, link, Reason::new(NoContact::Refused, message))
            }
            SessionEvent::Dead => {
                let dead = self.list.iter_mut().find(|member| member.is(link) && member.next.is_none());
                dead.into_iter().for_each(|member| member.call_next(base));
            }
            SessionEvent::Up | SessionEvent::Answer { .. } => {}
        }
    }

    /// Switches to the replacement session, which uses the current settings and is now established.
    fn on_next_up(&mut self, now: Instant, base: &mut Base, link: SessionId, node: &str) {
        let Some(member) = self.list.iter_mut().find(|member| member.next == Some(link)) else { return };
        let Link::Up { id: old, .. } = member.link else { return };
        if member.node.as_deref() != Some(node) {
            member.lose_next(base, format!("it says now that it is {node}"));
            return base.act(Action::Disconnect(link));
        }
        base.act(Action::Disconnect(old));
        member.link = Link::Up { id: link, seq: 0, waits_since: None };
        (member.next, member.is_outdated) = (None, false);
        if core::mem::take(&mut member.unreached).why().is_some() {
            base.event(Event::Connected { remote: member.name() });
        }
        member.knows_file = false;
        // A request sent on the old session will not be answered on the new one.
        let gone = self.claim.on_gone(now, node);
        self.greet(now, base, link);
        if let Outcome::Lost(hope) = gone {
            self.lose_round(now, base, hope);
        }
    }

    /// Handles a newly established session, on which the peer has identified itself as `node`.
    fn on_up(&mut self, now: Instant, base: &mut Base, link: SessionId, node: String) {
        // Also accept a voter of the new set: it may be needed for a quorum of that set.
        let is_configured = self.new_voters.as_ref().is_some_and(|new| new.contains(&node));
        let is_known = (is_configured || self.claim.voters().contains(&node)) && node != self.claim.me();
        let is_taken = self.list.iter().any(|member| member.is_up() && member.node.as_deref() == Some(&node));
        let Some(member) = self.list.iter_mut().find(|member| member.is(link)) else { return };
        if !is_known || is_taken {
            let why = if is_taken {
                format!("it says that it is {node}, as another remote does")
            } else if node != self.claim.me() && base.resource.node_at(&member.address) == Some(&node) {
                format!("{node} does not vote yet: the nodes of before count until enough of them have the new file")
            } else {
                format!("it says that it is {node}, which has no section in the resource here, or is this node")
            };
            member.lose(base, why);
            base.act(Action::Disconnect(link));
            return;
        }
        self.left.take_if(|left| *left == node);
        member.node = Some(node);
        member.unreached = Unreached::default();
        member.link = Link::Up { id: link, seq: 0, waits_since: None };
        (member.knows_file, member.in_touch) = (false, Some((now, now)));
        base.event(Event::Connected { remote: member.name() });
        self.greet(now, base, link);
    }

    /// Sends the first heartbeat on a session.
    fn greet(&mut self, now: Instant, base: &mut Base, link: SessionId) {
        // Send to all peers: each request for a higher epoch supersedes the previous one, and one peer alone might not
        // make a quorum.
        if self.claim.is_raising() {
            return self.beat_all(now, base);
        }
        self.mind_pause(now, base);
        let ask = self.claim.renew(now);
        let voters = self.configured();
        if let Some(member) = self.list.iter_mut().find(|member| member.is(link)) {
            member.beat(now, base, voters, ask);
        }
    }

    /// Handles a session that could not be established or was lost.
    fn on_lost(&mut self, now: Instant, base: &mut Base, link: SessionId, why: Reason<NoContact>) {
        if let Some(member) = self.list.iter_mut().find(|member| member.next == Some(link)) {
            member.lose_next(base, why);
        } else if let Some(member) = self.list.iter_mut().find(|member| member.is(link)) {
            member.lose(base, why);
            if member.node.is_some() && member.node == self.left {
                self.left.iter().for_each(|node| self.claim.stand_in_for(node.clone()));
            }
            let gone = member.node.clone().map(|node| self.claim.on_gone(now, &node));
            if let Some(Outcome::Lost(hope)) = gone {
                self.lose_round(now, base, hope);
            }
        }
    }

    /// Handles a peer's reply to a heartbeat.
    fn on_heard(&mut self, now: Instant, base: &mut Base, link: SessionId, heard: Heard) {
        let Some(member) = self.list.iter_mut().find(|member| member.is(link)) else { return };
        let Link::Up { seq, waits_since, .. } = &mut member.link else { return };
        if heard.seq > *seq {
            let why = format!("it answered beat {}, but only {seq} were sent", heard.seq);
            member.lose(base, why);
            base.act(Action::Disconnect(link));
            return;
        }
        *waits_since = None;
        member.in_touch = member.in_touch.map(|(since, _)| (since, now));
        if let Some(why) = member.why_not_fetched(link, &heard) {
            base.act(Action::NoHandOver(why));
        }
        let is_in_vain = is_forced_in_vain(base, &self.claim, &heard);
        self.mind_other_holder(now, base, link, &heard);
        let (configured, _) = self.configured();
        let Some(member) = self.list.iter_mut().find(|member| member.is(link)) else { return };
        if self.role == Role::Primary && heard.role == Role::Secondary && !member.script_knows {
            member.script_knows = true;
            base.call(Hook::Connect, "connected to a secondary");
        }
        let (verdict, is_asked) = (heard.verdict.clone(), heard.verdict.is_some());

        let is_kept = heard.bound_kept || heard.bound_for > with_drift(self.claim.wanted().hold());
        let kept_for_us = is_kept && heard.bound.as_deref() == Some(self.claim.me());
        let may_go_alone = is_fenced_pair(&base.resource) && self.role == Role::Primary;
        self.kept_by = member.node.clone().filter(|_| may_go_alone && heard.bound_kept && kept_for_us);
        if has_taken_over(member, &heard) && self.left.is_none() && self.claim.epoch().is_none() {
            // The peer was off and has returned. A standby requests no votes, so it would not learn that from a vote
            // reply.
            self.claim.stand_in_for_nobody();
        }
        let is_rival =
            is_kept && heard.bound == member.node && heard.role == Role::Primary && heard.state == State::Stopped;
        (member.heard_at, member.may_leave) = (now, false);
        let told =
            member.knows_voters.filter(|known| known.0 == configured && heard.seq >= known.1).map(|_| configured);
        member.node.iter().for_each(|node| self.counts.on_answer(node, told, &heard));
        let (node, highest, was_silent) = (member.node.clone(), heard.epoch, member.heard.replace(heard).is_none());
        if kept_for_us {
            self.give_back_kept(base, link, highest);
        }
        if is_rival {
            self.give_way_to_rival(base);
        }
        if let (Some(verdict), Some(node)) = (verdict, node) {
            self.on_verdict(now, base, &node, &verdict);
        }
        if is_in_vain {
            // The operator was mistaken: the other node is healthy, so this one campaigns normally.
            self.claim.unforce();
            self.stand(now, base, FOR_EVER);
        }
        self.adopt_voters(now);
        if !is_asked {
            self.mind_free_votes(now);
        }
        // Enough voters may be reachable now.
        if was_silent {
            self.mind_new_voters(now);
            self.seek_votes(now, base);
        }
    }

    /// Checks a reply for signs that another node holds the lease or runs the resource.
    fn mind_other_holder(&mut self, now: Instant, base: &Base, link: SessionId, heard: &Heard) {
        let Some(member) = self.list.iter().find(|member| member.is(link)) else { return };
        let yields = why_yield(now, base, &self.claim, heard, member).filter(|_| self.role == Role::Primary);
        let is_forced = matches!(yields, Some(News::Forced { .. }));
        if let Some(holder) = later_holder(&self.claim, member.node.as_deref(), heard)
            && !is_forced
            && self.claim.lose(now)
        {
            self.news.push(News::Gone { holder, epoch: heard.epoch });
        }
        if self.has_held && self.claim.epoch().is_none() && has_taken_over(member, heard) {
            self.has_held = false;
            self.keep_until = Some(now);
            self.candidacy = None;
            self.news.extend(member.node.clone().map(|holder| News::Gone { holder, epoch: heard.epoch }));
        }
        self.claim.note_epoch(heard.epoch);
        if heard.role == Role::Primary && heard.state == State::Run {
            self.news.push(News::PrimaryRuns);
        }
        self.news.extend(yields);
    }
}

/// Whether the peer reports that it runs the resource under a lease that it renews.
fn has_taken_over(member: &Member, heard: &Heard) -> bool {
    heard.says_it_runs() && heard.bound_holds && heard.bound == member.node
}

/// Whether the lease was forced here, the resource has not started here, and another node runs it without being forced.
fn is_forced_in_vain(base: &Base, claim: &Claim, heard: &Heard) -> bool {
    claim.is_forced() && base.state == State::Stopped && heard.says_it_runs() && !heard.is_forced
}

/// The reason, if any, for which a primary must give way after this reply.
fn why_yield(now: Instant, base: &Base, claim: &Claim, heard: &Heard, member: &Member) -> Option<News> {
    // If both nodes were forced, the better one stays. Otherwise both would continue forever, or neither.
    let ours = (base.resource.priority, claim.me());
    let is_better = || (heard.priority, member.node.as_deref().unwrap_or_default()) < ours;
    if heard.is_forced && heard.state == State::Run && (!claim.is_forced() || is_better()) {
        return Some(News::Forced { remote: member.name() });
    }
    let outranks = heard.role == Role::Primary && heard.priority < base.resource.priority && !claim.holds(now);
    outranks.then(|| News::Outranked { remote: member.name(), theirs: heard.priority })
}
