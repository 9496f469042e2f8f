//! The outbound links of this daemon: one per peer and key, shared by the sessions of all resources ([`bundle`]). This
//! module decides which link carries a session, and when a link is opened, replaced or considered lost. It does not
//! decide what is sent. The receiving end is `transport/inbound.rs`.
//!
//! A connection is not closed when its address is removed or a firewall drops its state. A second link is therefore
//! opened alongside a silent one, and the one that answers first is kept. A peer that is merely busy answers in order,
//! so the old link answers first.

mod link;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString as _;
use alloc::vec::Vec;

use link::{Link, NOBODY, Session, State};
pub(crate) use link::{Owner, Times};

use super::action::{Action, LinkCall, Loss};
use super::ids::{LinkId, WorkerId};
use crate::tenure::session::{SessionEvent, SessionId};
use crate::time::Instant;
use crate::wire::bundle::Echo;
use crate::wire::bundle::{self, Bundle, Item};
use crate::wire::nv::List;
use crate::wire::peer::{Heard, Said, Welcome};

/// A link and the number of a session in it.
pub(crate) type Place = (LinkId, u64);

#[derive(Debug, Default)]
pub(crate) struct Links {
    all: BTreeMap<LinkId, Link>,
    places: BTreeMap<Owner, Place>,
    /// The links that may have work to do. `deadline` says when the others need attention.
    touched: BTreeSet<LinkId>,
    deadline: Option<Instant>,
    last_number: u64,
    /// The session events waiting to be delivered to the resources.
    pub(super) news: Vec<(Owner, SessionEvent)>,
}

/// Which links may carry a session.
#[derive(Clone, Copy)]
enum Fits {
    Any,
    /// Only a link whose handshake has not finished.
    Fresh,
    /// Only a new link of its own, because the peer does not support bundles.
    Own,
}

impl Links {
    /// Opens a session.
    pub(crate) fn open(&mut self, owner: Owner, call: LinkCall, times: Times, is_urgent: bool) {
        let session = Session { owner, hello: call.hello.encode(), is_up: false, is_urgent };
        self.place(session, Link::new(call, times), Fits::Any);
    }

    /// Assigns a session to the newest suitable link with the same address and key as `new`, or else to `new`.
    fn place(&mut self, session: Session, new: Link, fits: Fits) {
        self.last_number += 1;
        let number = self.last_number;
        let alike = || self.all.iter().rev().filter(|(_, link)| link.is_like(&new));
        // Skip a silent link that all its sessions have left, because it is about to be closed.
        let is_up = |link: &Link| link.state == State::Shared && (link.silence.is_none() || !link.sessions.is_empty());
        let up = || alike().find(|(_, link)| is_up(link));
        let fresh = || alike().find(|(_, link)| link.is_fresh_for(&session));
        let found = match fits {
            Fits::Any => up().or_else(fresh),
            Fits::Fresh => fresh(),
            Fits::Own => None,
        };
        let id = found.map_or(LinkId(number), |(id, _)| *id);
        self.places.insert(session.owner, (id, number));
        self.touched.insert(id);
        self.all.entry(id).and_modify(|link| link.suit(&new)).or_insert(new).add(number, session);
    }

    fn touch(&mut self, id: LinkId) -> Option<&mut Link> {
        self.touched.insert(id);
        self.all.get_mut(&id)
    }

    pub(crate) fn say(&mut self, owner: Owner, said: &Said) {
        let Some(&(id, number)) = self.places.get(&owner) else { return };
        self.touch(id).into_iter().for_each(|link| link.items.push_back((number, Item::Say(said.encode().encode()))));
    }

    pub(crate) fn close(&mut self, owner: Owner) {
        let Some((id, number)) = self.places.remove(&owner) else { return };
        self.touch(id).into_iter().for_each(|link| link.remove(number));
    }

    /// Closes all sessions of a worker whose role has ended.
    pub(super) fn close_all(&mut self, id: WorkerId) {
        while let Some((&owner, _)) = self.places.range((id, SessionId(0))..=(id, SessionId(u64::MAX))).next() {
            self.close(owner);
        }
    }

    /// Returns the slot of a session if it is on a shared link, where heartbeats can be repeated.
    pub(crate) fn shared(&self, id: WorkerId, session: SessionId) -> Option<Place> {
        let place = *self.places.get(&(id, session))?;
        (self.all.get(&place.0)?.state == State::Shared).then_some(place)
    }

    /// Repeats the last heartbeat of a session.
    pub(crate) fn repeat(&mut self, now: Instant, (id, number): Place, by: WorkerId) {
        self.touch(id).into_iter().for_each(|link| link.again.push((number, by, now)));
    }

    /// Recomputes the timing of each link after a reload.
    pub(super) fn set_times(&mut self, of: impl Fn(WorkerId) -> Option<Times>) {
        for link in self.all.values_mut() {
            link.times = link
                .sessions
                .values()
                .filter_map(|session| of(session.owner.0))
                .reduce(Times::with)
                .unwrap_or(link.times);
        }
        self.touched.extend(self.all.keys());
    }

    pub(super) fn has(&self, id: LinkId) -> bool {
        self.all.contains_key(&id)
    }

    /// Returns the name that the peer on this link has given.
    pub(super) fn node(&self, id: LinkId) -> Option<&str> {
        self.all.get(&id)?.node.as_deref()
    }

    pub(super) fn on_up(&mut self, id: LinkId, welcome: &List, out: &mut Vec<Action>) {
        let old = self.beside(id).and_then(|old| Some((old, self.all.remove(&old)?)));
        if let Some((_, old)) = &old {
            self.all.insert(id, Link { state: State::Opening(NOBODY), ..old.another() });
        }
        let Some(link @ &mut Link { state: State::Opening(first), .. }) = self.touch(id) else {
            // The original link answered first, so this second one is not needed.
            return out.push(Action::CloseLink(id));
        };
        link.node = Welcome::decode(welcome).ok().map(|welcome| welcome.node);
        let (others, like) = (link.begin(first, bundle::first_session(welcome).is_some()), link.another());
        let fits = if link.state == State::Shared { Fits::Any } else { Fits::Own };
        self.hear((id, first), welcome);
        others.into_iter().for_each(|session| self.place(session, like.another(), fits));
        let Some((old_id, old)) = old else { return };
        out.push(Action::CloseLink(old_id));
        for session in old.sessions.into_values() {
            if session.is_up {
                self.end(&session, SessionEvent::Dead)
            } else {
                self.place(session, like.another(), Fits::Any)
            }
        }
    }

    /// Returns the silent link for which `id` is being opened as a second link.
    fn beside(&self, id: LinkId) -> Option<LinkId> {
        self.all.iter().find(|(_, link)| link.second == Some(id)).map(|(old, _)| *old)
    }

    /// Handles a reply from a peer. Returns the worker, the send time and the outcome of each repeated heartbeat that
    /// it answers.
    pub(super) fn on_said(
        &mut self,
        now: Instant,
        id: LinkId,
        message: &List,
        out: &mut Vec<Action>,
    ) -> Vec<(WorkerId, Instant, Echo)> {
        let Some(link) = self.touch(id) else { return Vec::new() };
        if link.state != State::Shared {
            link.on_answer(now, u64::MAX);
            let only = link.sessions.keys().next().copied().filter(|_| link.state == State::Plain);
            only.into_iter().for_each(|number| self.hear((id, number), message));
            return Vec::new();
        }
        let Bundle { round, again, voted, items } = match Bundle::decode(message) {
            Ok(bundle) => bundle,
            Err(error) => {
                self.give_up(now, id, &error, out);
                return Vec::new();
            }
        };
        let repeated = link.on_answer(now, round);
        let mut echoes: BTreeMap<_, _> = again.into_iter().map(|number| (number, Echo::Other)).collect();
        echoes.extend(voted.into_iter().map(|number| (number, Echo::Voted)));
        for (number, item) in items {
            match item {
                Item::Say(message) => self.hear((id, number), &List::decode(&message).unwrap_or_default()),
                Item::Open(_) | Item::Close => self.on_closed((id, number)),
            }
        }
        repeated.into_iter().map(|(number, by, at)| (by, at, *echoes.get(&number).unwrap_or(&Echo::Same))).collect()
    }

    /// Handles a message of one session.
    fn hear(&mut self, (id, number): Place, message: &List) {
        let Some(session) = self.all.get_mut(&id).and_then(|link| link.sessions.get_mut(&number)) else { return };
        let event = match core::mem::replace(&mut session.is_up, true) {
            true => Heard::decode(message).map(|heard| SessionEvent::Heard(Box::new(heard))),
            false => Welcome::decode(message).map(|welcome| SessionEvent::Welcome(welcome.node)),
        };
        let owner = session.owner;
        let event =
            event.inspect_err(|_| self.close(owner)).unwrap_or_else(|error| SessionEvent::Failed(error.to_string()));
        self.news.push((owner, event));
    }

    fn on_closed(&mut self, (id, number): Place) {
        match self.all.get_mut(&id).and_then(|link| Some((link.sessions.remove(&number)?, link.another()))) {
            Some((session, _)) if session.is_up => {
                self.end(&session, SessionEvent::Failed("the other side closed the connection".to_string()))
            }
            Some((session, new)) => self.place(session, Link { has_unwelcome: true, ..new }, Fits::Fresh),
            None => {}
        }
    }

    fn end(&mut self, session: &Session, event: SessionEvent) {
        self.places.remove(&session.owner);
        self.news.push((session.owner, event));
    }

    pub(super) fn on_lost(&mut self, now: Instant, id: LinkId, loss: Loss) {
        let is_answer = matches!(loss, Loss::Refused(_) | Loss::Unwelcome(_));
        let Some(mut link) = self.all.remove(&id) else {
            return self
                .beside(id)
                .and_then(|old| self.touch(old))
                .into_iter()
                .for_each(|old| old.lose_second(now, is_answer));
        };

        let event = match loss {
            Loss::Refused(message) => SessionEvent::Refused { message, priority: None },
            Loss::NotListening(why) => SessionEvent::NotListening(why),
            Loss::Unwelcome(why) | Loss::Failed(why) => SessionEvent::Failed(why),
        };
        let (State::Opening(first), true) = (link.state, is_answer) else {
            for session in core::mem::take(&mut link.sessions).into_values() {
                // A session that was only just added to the link has had no attempt yet, so it is retried.
                if link.state == State::Shared && !session.is_up {
                    self.place(session, link.another(), Fits::Fresh);
                } else {
                    self.end(&session, event.clone());
                }
            }
            return;
        };
        // The refusal may apply only to the first session, so the next one tries its own handshake.
        link.goes_by_age = link.sessions.get(&first).is_some_and(|session| session.is_urgent);
        link.sessions.remove(&first).into_iter().for_each(|session| self.end(&session, event.clone()));
        self.touched.insert(id);
        self.all.insert(id, Link { state: State::Wanted, has_unwelcome: true, ..link });
    }

    fn give_up(&mut self, now: Instant, id: LinkId, why: &impl core::fmt::Display, out: &mut Vec<Action>) {
        out.push(Action::CloseLink(id));
        self.on_lost(now, id, Loss::Failed(why.to_string()));
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// At the end of a step, sends all queued messages in batches and checks for silent links.
    pub(super) fn flush(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.deadline.take_if(|at| now >= *at).is_some() {
            self.touched.extend(self.all.keys());
        }
        while let Some(id) = self.touched.pop_first() {
            let Some(link) = self.all.get_mut(&id) else { continue };
            link.send(now, id, out);
            if link.sessions.is_empty() || link.lost_at().is_some_and(|at| now >= at) {
                let why = alloc::format!("no answer for {:?}", link.times.patience);
                self.give_up(now, id, &why, out);
                continue;
            }
            if link.second_at().is_some_and(|at| now >= at) {
                self.last_number += 1;
                link.open_second(LinkId(self.last_number), out);
            }
            self.deadline = [self.deadline, link.lost_at(), link.second_at()].into_iter().flatten().min();
        }
    }
}
