//! The outbound links of this daemon: one per peer and key, shared by the sessions of all resources ([`bundle`]). This
//! module decides which link carries a session, and when a link is opened, replaced or considered lost. It does not
//! decide what is sent. The receiving end is `transport/inbound.rs`.
//!
//! A connection is not closed when its address is removed or a firewall drops its state. A second link is therefore
//! opened alongside a silent one, and the one that answers first is kept. A peer that is merely busy answers in order,
//! so the old link answers first. TCP repeats a lost packet after ever longer waits, so a session that cannot wait
//! [hurries](OutboundLinks::hurry) its link, which then opens further ones.

mod link;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

pub(crate) use link::{LinkTiming, SessionOwner};
use link::{NO_SESSION, OutboundLink, OutboundSession, OutboundState};

use crate::io::action::{Action, LinkError, LinkParams};
use crate::io::ids::{LinkId, WorkerId};
use crate::io::session::{SessionEvent, SessionId};
use crate::time::Instant;
use crate::wire::bundle::RepeatOutcome;
use crate::wire::bundle::{self, Bundle, BundleItem};
use crate::wire::last_release::check_peer;
use crate::wire::nv::List;
use crate::wire::peer::{HeartbeatReply, PeerMessage, Welcome};

/// A link and the number of a session in it.
pub(crate) type SessionSlot = (LinkId, u64);

#[derive(Debug, Default)]
pub(crate) struct OutboundLinks {
    all: BTreeMap<LinkId, OutboundLink>,
    slots: BTreeMap<SessionOwner, SessionSlot>,
    /// The links that may have work to do. `deadline` says when the others need attention.
    dirty: BTreeSet<LinkId>,
    deadline: Option<Instant>,
    last_number: u64,
    /// The session events waiting to be delivered to the resources.
    pub(crate) events: Vec<(SessionOwner, SessionEvent)>,
}

/// Which links may carry a session.
#[derive(Clone, Copy)]
enum LinkChoice {
    Any,
    /// Only a link whose handshake has not finished.
    Fresh,
    /// Only a new link of its own, because the peer does not support bundles.
    Dedicated,
}

impl OutboundLinks {
    /// Opens a session.
    pub(crate) fn open(&mut self, owner: SessionOwner, params: LinkParams, times: LinkTiming, is_urgent: bool) {
        let session = OutboundSession { owner, hello: params.hello.encode(), is_up: false, is_urgent };
        self.assign(session, OutboundLink::new(params, times), LinkChoice::Any);
    }

    /// Assigns a session to the newest suitable link with the same address and key as `new`, or else to `new`.
    fn assign(&mut self, session: OutboundSession, new: OutboundLink, choice: LinkChoice) {
        self.last_number += 1;
        let number = self.last_number;
        let alike = || self.all.iter().rev().filter(|(_, link)| link.has_same_target(&new));
        // Skip a silent link that all its sessions have left, because it is about to be closed.
        let is_up = |link: &OutboundLink| {
            link.state == OutboundState::Shared && (link.silence.is_none() || !link.sessions.is_empty())
        };
        let up = || alike().find(|(_, link)| is_up(link));
        let fresh = || alike().find(|(_, link)| link.is_fresh_for(&session));
        let found = match choice {
            LinkChoice::Any => up().or_else(fresh),
            LinkChoice::Fresh => fresh(),
            LinkChoice::Dedicated => None,
        };
        let id = found.map_or(LinkId(number), |(id, _)| *id);
        self.slots.insert(session.owner, (id, number));
        self.dirty.insert(id);
        self.all.entry(id).and_modify(|link| link.merge(&new)).or_insert(new).add(number, session);
    }

    fn touch(&mut self, id: LinkId) -> Option<&mut OutboundLink> {
        self.dirty.insert(id);
        self.all.get_mut(&id)
    }

    pub(crate) fn send(&mut self, owner: SessionOwner, message: &PeerMessage) {
        let Some(&(id, number)) = self.slots.get(&owner) else { return };
        self.touch(id)
            .into_iter()
            .for_each(|link| link.items.push_back((number, BundleItem::Message(message.encode().encode()))));
    }

    pub(crate) fn close(&mut self, owner: SessionOwner) {
        let Some((id, number)) = self.slots.remove(&owner) else { return };
        self.touch(id).into_iter().for_each(|link| link.remove(number));
    }

    /// Opens another link beside that of a session, if that one is silent or still opening.
    pub(crate) fn hurry(&mut self, owner: SessionOwner) {
        if let Some(&(id, _)) = self.slots.get(&owner)
            && let Some(link) = self.touch(id)
        {
            link.is_hurried = true;
        }
    }

    /// Closes all sessions of a worker whose role has ended.
    pub(crate) fn close_all(&mut self, id: WorkerId) {
        while let Some((&owner, _)) = self.slots.range((id, SessionId(0))..=(id, SessionId(u64::MAX))).next() {
            self.close(owner);
        }
    }

    /// Returns the slot of a session if it is on a shared link, where heartbeats can be repeated.
    pub(crate) fn shared_slot(&self, id: WorkerId, session: SessionId) -> Option<SessionSlot> {
        let slot = *self.slots.get(&(id, session))?;
        (self.all.get(&slot.0)?.state == OutboundState::Shared).then_some(slot)
    }

    /// Repeats the last heartbeat of a session.
    pub(crate) fn repeat(&mut self, now: Instant, (id, number): SessionSlot, by: WorkerId) {
        self.touch(id).into_iter().for_each(|link| link.repeated.push((number, by, now)));
    }

    /// Recomputes the timing of each link after a reload.
    pub(crate) fn set_times(&mut self, of: impl Fn(WorkerId) -> Option<LinkTiming>) {
        for link in self.all.values_mut() {
            link.times = link
                .sessions
                .values()
                .filter_map(|session| of(session.owner.0))
                .reduce(LinkTiming::merge)
                .unwrap_or(link.times);
        }
        self.dirty.extend(self.all.keys());
    }

    pub(crate) fn has(&self, id: LinkId) -> bool {
        self.all.contains_key(&id)
    }

    /// Returns the name that the peer on this link has given.
    pub(crate) fn node(&self, id: LinkId) -> Option<&str> {
        self.all.get(&id)?.node.as_deref()
    }

    pub(crate) fn on_up(&mut self, id: LinkId, welcome: &List, out: &mut Vec<Action>) {
        let old = self.original_of(id).and_then(|old| Some((old, self.all.remove(&old)?)));
        if let Some((_, old)) = &old {
            self.all.insert(id, OutboundLink { state: OutboundState::Opening(NO_SESSION), ..old.new_like() });
        }
        let Some(link @ &mut OutboundLink { state: OutboundState::Opening(first), .. }) = self.touch(id) else {
            // The original link answered first, so this second one is not needed.
            return out.push(Action::CloseLink(id));
        };
        link.node = Welcome::decode(welcome).ok().map(|welcome| welcome.node);
        let (others, template) = (link.mark_up(first, bundle::first_session(welcome).is_some()), link.new_like());
        let choice = if link.state == OutboundState::Shared { LinkChoice::Any } else { LinkChoice::Dedicated };
        self.on_session_message((id, first), welcome);
        others.into_iter().for_each(|session| self.assign(session, template.new_like(), choice));
        let Some((old_id, old)) = old else { return };
        out.push(Action::CloseLink(old_id));
        out.extend(old.attempts.into_iter().filter(|attempt| *attempt != id).map(Action::CloseLink));
        for session in old.sessions.into_values() {
            if session.is_up {
                self.end_session(&session, SessionEvent::LinkReplaced)
            } else {
                self.assign(session, template.new_like(), LinkChoice::Any)
            }
        }
    }

    /// Closes a link whose first message was answered with a notice, and returns the worker whose session that concerns.
    /// Each other session makes its own handshake.
    pub(crate) fn on_notice(
        &mut self,
        now: Instant,
        id: LinkId,
        message: String,
        out: &mut Vec<Action>,
    ) -> Option<WorkerId> {
        out.push(Action::CloseLink(id));
        let Some(&OutboundLink { state: OutboundState::Opening(first), .. }) = self.all.get(&id) else {
            self.on_lost(now, id, LinkError::Refused(message));
            return None;
        };
        let mut link = self.all.remove(&id)?;
        let refused = link.sessions.remove(&first);
        for session in core::mem::take(&mut link.sessions).into_values() {
            self.assign(session, OutboundLink { has_rejections: true, ..link.new_like() }, LinkChoice::Fresh);
        }
        let refused = refused?;
        self.end_session(&refused, SessionEvent::Refused { message, priority: None });
        Some(refused.owner.0)
    }

    /// Returns the silent link for which `id` is being opened as a second link.
    fn original_of(&self, id: LinkId) -> Option<LinkId> {
        self.all.iter().find(|(_, link)| link.attempts.contains(&id)).map(|(old, _)| *old)
    }

    /// Handles a reply from a peer. Returns the worker, the send time and the outcome of each repeated heartbeat that
    /// it answers.
    pub(crate) fn on_reply(
        &mut self,
        now: Instant,
        id: LinkId,
        message: &List,
        out: &mut Vec<Action>,
    ) -> Vec<(WorkerId, Instant, RepeatOutcome)> {
        let Some(link) = self.touch(id) else { return Vec::new() };
        if link.state != OutboundState::Shared {
            link.on_reply(now, u64::MAX);
            let only = link.sessions.keys().next().copied().filter(|_| link.state == OutboundState::SingleSession);
            only.into_iter().for_each(|number| self.on_session_message((id, number), message));
            return Vec::new();
        }
        let Bundle { round, repeated: changed, voted, items } = match Bundle::decode(message) {
            Ok(bundle) => bundle,
            Err(error) => {
                self.drop_link(now, id, LinkError::Failed(error.to_string()), out);
                return Vec::new();
            }
        };
        let repeated = link.on_reply(now, round);
        let mut outcomes: BTreeMap<_, _> = changed.into_iter().map(|number| (number, RepeatOutcome::Changed)).collect();
        outcomes.extend(voted.into_iter().map(|number| (number, RepeatOutcome::ChangedWithVote)));
        for (number, item) in items {
            match item {
                BundleItem::Message(message) => {
                    self.on_session_message((id, number), &List::decode(&message).unwrap_or_default())
                }
                BundleItem::Open(_) | BundleItem::Close => self.on_closed((id, number)),
            }
        }
        repeated
            .into_iter()
            .map(|(number, by, at)| (by, at, *outcomes.get(&number).unwrap_or(&RepeatOutcome::Unchanged)))
            .collect()
    }

    /// Handles a message of one session.
    fn on_session_message(&mut self, (id, number): SessionSlot, message: &List) {
        let Some(session) = self.all.get_mut(&id).and_then(|link| link.sessions.get_mut(&number)) else { return };
        let event = match core::mem::replace(&mut session.is_up, true) {
            true => HeartbeatReply::decode(message).map(|reply| SessionEvent::Reply(Box::new(reply))),
            false => Welcome::decode(message).map(|welcome| match check_peer(&welcome.node, &welcome.version) {
                Ok(()) => SessionEvent::Welcome(welcome.node),
                Err(why) => SessionEvent::TooOld(why),
            }),
        };
        let (owner, event) = (session.owner, event.unwrap_or_else(|error| SessionEvent::Failed(error.to_string())));
        if matches!(event, SessionEvent::Failed(_) | SessionEvent::TooOld(_)) {
            self.close(owner);
        }
        self.events.push((owner, event));
    }

    fn on_closed(&mut self, (id, number): SessionSlot) {
        match self.all.get_mut(&id).and_then(|link| Some((link.sessions.remove(&number)?, link.new_like()))) {
            Some((session, _)) if session.is_up => {
                self.end_session(&session, SessionEvent::Failed("the other side closed the connection".to_string()))
            }
            Some((session, new)) => {
                self.assign(session, OutboundLink { has_rejections: true, ..new }, LinkChoice::Fresh)
            }
            None => {}
        }
    }

    fn end_session(&mut self, session: &OutboundSession, event: SessionEvent) {
        self.slots.remove(&session.owner);
        self.events.push((session.owner, event));
    }

    pub(crate) fn on_lost(&mut self, now: Instant, id: LinkId, error: LinkError) {
        let is_answer = matches!(error, LinkError::Refused(_) | LinkError::HandshakeFailed(_));
        let Some(mut link) = self.all.remove(&id) else {
            return self
                .original_of(id)
                .and_then(|old| self.touch(old))
                .into_iter()
                .for_each(|old| old.on_second_failed(now, id, is_answer));
        };

        let event = match error {
            LinkError::Refused(message) => SessionEvent::Refused { message, priority: None },
            LinkError::NotListening(why) => SessionEvent::NotListening(why),
            LinkError::HandshakeFailed(why) | LinkError::Failed(why) => SessionEvent::Failed(why),
            LinkError::Silent(why) => SessionEvent::Silent(why),
        };
        let (OutboundState::Opening(first), true) = (link.state, is_answer) else {
            for session in core::mem::take(&mut link.sessions).into_values() {
                // A session that was only just added to the link has had no attempt yet, so it is retried.
                if link.state == OutboundState::Shared && !session.is_up {
                    self.assign(session, link.new_like(), LinkChoice::Fresh);
                } else {
                    self.end_session(&session, event.clone());
                }
            }
            return;
        };
        // The refusal may apply only to the first session, so the next one tries its own handshake.
        link.prefers_oldest = link.sessions.get(&first).is_some_and(|session| session.is_urgent);
        link.sessions.remove(&first).into_iter().for_each(|session| self.end_session(&session, event.clone()));
        self.dirty.insert(id);
        self.all.insert(id, OutboundLink { state: OutboundState::Wanted, has_rejections: true, ..link });
    }

    fn drop_link(&mut self, now: Instant, id: LinkId, error: LinkError, out: &mut Vec<Action>) {
        out.push(Action::CloseLink(id));
        self.on_lost(now, id, error);
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// At the end of a step, sends all queued messages in batches and checks for silent links.
    pub(crate) fn flush(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.deadline.take_if(|at| now >= *at).is_some() {
            self.dirty.extend(self.all.keys());
        }
        while let Some(id) = self.dirty.pop_first() {
            let Some(link) = self.all.get_mut(&id) else { continue };
            link.send(now, id, out);
            if link.sessions.is_empty() || link.lost_at().is_some_and(|at| now >= at) {
                let why = alloc::format!("no answer for {:?}", link.times.reply_timeout);
                self.drop_link(now, id, LinkError::Silent(why), out);
                continue;
            }
            if link.needs_attempt(now) {
                self.last_number += 1;
                link.open_second(now, LinkId(self.last_number), out);
            }
            self.deadline = [self.deadline, link.lost_at(), link.second_at()].into_iter().flatten().min();
        }
    }
}
