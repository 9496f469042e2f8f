//! The nodes that are connected to this node for one resource, by protocol 1; and the vote of this node, which they ask for.
//!
//! Decides what each is answered. What follows for the role of this node is decided by the [`Supervisor`](crate::supervisor).

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::daemon::action::Action;
use crate::daemon::ids::{ConnId, WorkerId};
use crate::event::Event;
use crate::fence::Fence;
use crate::fitness::Unfit;
use crate::lease::record::Record;
use crate::lease::rules::{Rule, is_off};
use crate::lease::voter::{Bound, Voter};
use crate::lease::{GivenBack, Kind, Refusal, Release, Verdict, Voters};
use crate::pair::{is_pair, outgrows_pair};
use crate::pause::Flag;
use crate::supervisor::context::Context;
use crate::time::{Duration, Instant};
use crate::timing::terms;
use crate::types::{Role, State};
use crate::wire::bundle::Echo;
use crate::wire::peer::{Heard, Hello, Said, Welcome};

mod peer;
mod record;
mod told;
mod vote;
mod voters;

use peer::{PRIMARY_SILENT_BEATS, Peer};
pub(crate) use peer::{SILENT_BEATS, Word, silence_limit};

/// Connections of one node for one resource: it needs one, and may have left some behind that have not been noticed yet.
pub(crate) const MAX_SESSIONS_PER_NODE: usize = 4;

/// What this node says of itself in each answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Here {
    pub(crate) role: Role,
    pub(crate) state: State,
    /// For its turn to start the resource.
    pub(crate) waits_for_turn: bool,
    /// It runs by the word of an operator.
    pub(crate) is_forced: bool,
}

/// Who waits for a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    Peer { conn: ConnId, seq: u64 },
    Worker(WorkerId),
}

/// A verdict that may leave only when its record is on disk.
#[derive(Debug)]
struct Owed {
    id: u64,
    to: Asker,
    verdict: Verdict,
}

/// What the supervisor must know of what a peer has said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// A primary beats; it is one that this node does not serve yet, or the one that it does.
    Primary { node: String, priority: i32, state: State },
    /// A watchdog complains.
    Complaint { node: String, released: bool },
    /// A holder has given the lease back; `to_us`: for this node to take it; `reserve`: for so long another node alone may have it.
    Released { to_us: bool, reserve: Option<Duration> },
    /// An operator wants the resource on that node.
    Wanted { node: String },
    /// That node is to be primary, and lacks the lease of this one alone.
    Outranked { node: String, priority: i32 },
    /// That node ends, and has stopped what it ran.
    Left { node: String, epoch: u64 },
    /// Nothing that matters to the role of this node.
    Nothing,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    me: String,
    /// `None` until the record has been looked for.
    voter: Option<Voter>,
    /// The daemon is being stopped, or the resource has left the configuration.
    is_leaving: bool,
    /// Boxed: there are a few of them, and a map sets room aside for eleven.
    sessions: BTreeMap<ConnId, Box<Peer>>,
    owed: Vec<Owed>,
    /// For the tenures of this node.
    pub(super) own_verdicts: Vec<(WorkerId, Verdict)>,
    /// Records on their way to the disk, by their numbers.
    writing: Vec<(u64, Record)>,
    /// It is not looked for before this resource has ended here, which this one may be by a new name.
    follows: Option<String>,
    /// Until when the vote binds that was given for that.
    old_vote_ends: Option<Instant>,
    /// When to look for the record again.
    find_again: Option<Instant>,
    /// Voters that could not be written are not written again before this.
    write_again: Instant,
    /// Why a record could not be read or written, last. That has been told.
    no_votes: Option<String>,
    told_voters: BTreeMap<String, Voters>,
    /// Nodes that have called and could not prove to have the key, and why.
    turned_away: BTreeMap<String, String>,
    /// Why the voters of the configuration are not in force, as told.
    told_unproven: Option<String>,
    /// Whom the vote is given to, and for which epoch, as told.
    told_vote: Option<(String, u64)>,
    /// Who was refused the vote, and why, as told: it is asked for again and again.
    told_refusals: BTreeMap<String, Refusal>,
    /// Whether the resource is paused.
    pause: Flag,
    /// Whom this node misses, and whom it has turned off.
    pub(crate) fence: Fence,
    /// What keeps this node from its part when a primary fails, as the others are told.
    unfit: Unfit,
    /// Why nothing can be written to the state directory, as far as that was looked at: a vote could not be, either.
    no_room: Option<String>,
    /// The lease that its holder has given back last, by its own word.
    given_back: Option<GivenBack>,
    /// Who had the vote of this node before its start, and for which epoch.
    before: Option<(String, u64)>,
}

impl Peers {
    pub(crate) fn new(me: &str) -> Self {
        Self { me: me.to_string(), ..Self::default() }
    }

    /// This node.
    pub(crate) fn me(&self) -> &str {
        &self.me
    }

    /// Answers a beat with a verdict that was not given by the voter.
    pub(crate) fn refuse(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        seq: u64,
        verdict: Verdict,
        here: Here,
    ) {
        if let Some(peer) = self.sessions.get_mut(&conn) {
            (peer.heard, peer.is_proven) = (cx.now, true);
            self.answer(cx, conn, settings, seq, Some(verdict), here);
        }
    }

    pub(crate) const fn voter(&self) -> Option<&Voter> {
        self.voter.as_ref()
    }

    /// This node, the voters in force, and who of them is missed; `None` until the record has been looked for.
    pub(crate) fn fence_of_voters(&mut self) -> Option<(&str, &Voters, &mut Fence)> {
        Some((&self.me, self.voter.as_ref()?.voters(), &mut self.fence))
    }

    /// The lease that was given back last, while that is news for others.
    pub(crate) fn given_back(&self, now: Instant) -> Option<GivenBack> {
        self.given_back.clone().filter(|over| now < over.until)
    }

    /// What the others have been told of this node.
    pub(crate) const fn unfit(&self) -> &Unfit {
        &self.unfit
    }

    /// What the others are told of this node from now on.
    pub(crate) fn set_unfit(&mut self, unfit: Unfit) {
        self.unfit = unfit;
    }

    /// Whether something can be written to the state directory.
    pub(crate) fn set_room(&mut self, room: &Result<(), String>) {
        self.no_room = room.as_ref().err().cloned();
    }

    /// Whether the resource is paused.
    pub(crate) const fn pause(&self) -> &Flag {
        &self.pause
    }

    /// Who has the vote of this node.
    pub(crate) fn bound(&self, now: Instant) -> Option<Bound<'_>> {
        self.voter.as_ref()?.bound(now)
    }

    /// Whether that is known from before the start alone: the holder has not renewed it since.
    pub(crate) fn is_from_before(&self, bound: &Bound<'_>) -> bool {
        let is_it = |(holder, epoch): &(String, u64)| (holder.as_str(), *epoch) == (bound.holder, bound.epoch);
        !bound.holds && self.before.as_ref().is_some_and(is_it)
    }

    /// The epoch of the vote that this node had for itself before its start, when another node has renewed a later lease since.
    pub(crate) fn outdated_own_vote(&self, now: Instant) -> Option<u64> {
        let bound = self.bound(now).filter(|bound| bound.holder == self.me && self.is_from_before(bound))?;
        (self.voter.as_ref()?.highest() > bound.epoch).then_some(bound.epoch)
    }

    /// Whether the resource is paused, from now on.
    pub(crate) fn set_pause(&mut self, now: Instant, settings: &Resource, pause: Flag) {
        if self.pause.is_paused() && !pause.is_paused() {
            self.fence.listen_anew(now);
        }
        self.pause = pause;
        self.mind_lost_vote(now, settings);
    }

    /// Whether this node is leaving, from now on. A free vote is not given then: nobody could count on it for longer than a moment, and after the
    /// next start it would bind.
    pub(crate) const fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
    }

    /// `highest`: the highest epoch that the tenure has heard of.
    pub(crate) fn reconfigure(&mut self, now: Instant, before: &Resource, settings: &Resource, highest: u64) {
        if let Some(voter) = &mut self.voter {
            voter.note_epoch(highest);
            let voters = Voters::of(settings);
            if is_pair(before.nodes.len()) && outgrows_pair(voter.voters().len(), voters.len()) {
                voter.propose(voters);
            } else {
                voter.reconfigure(now, voters);
            }
        }
        self.fence.listen_for(now, &self.me, settings);
    }

    /// A node connects. What it says of itself counts from its first beat on.
    pub(crate) fn on_hello(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        address: Address,
        hello: Hello,
        version: &str,
    ) -> Result<(), String> {
        let Some(protocol) = hello.common_protocol() else {
            let ((theirs_least, theirs_most), (least, most)) = (hello.protocols, crate::wire::peer::PROTOCOLS);
            return Err(alloc::format!(
                "{} (hastmon {}) speaks protocol {theirs_least} to {theirs_most}, {} (hastmon {version}) speaks {least} to {most}",
                hello.node,
                hello.version,
                self.me
            ));
        };
        self.may_call(settings, &hello.node)
            .map_err(|why| alloc::format!("{} calls from {address}, but {why}", hello.node))?;
        let voters = Voters::of(settings);
        if self.connected().filter(|peer| peer.node == hello.node).count() >= MAX_SESSIONS_PER_NODE {
            return Err(alloc::format!("{} has {MAX_SESSIONS_PER_NODE} connections already", hello.node));
        }
        self.tell_voters(cx, settings, &hello, &voters);
        let welcome = Welcome { protocol, version: version.to_string(), node: self.me.clone(), voters };
        cx.out.push(Action::Welcome { conn, answer: welcome.encode(), key: settings.key.clone() });
        let peer = Peer {
            node: hello.node,
            address,
            role: hello.role,
            priority: hello.priority,
            life: hello.life,
            since: cx.now,
            number: self.connected().map(|peer| peer.number + 1).max().unwrap_or_default(),
            heard: cx.now,
            is_proven: false,
            state: State::Unknown,
            voters: hello.voters.digest(),
            asks_holder: hello.asks_holder,
            shared: None,
            has_released: false,
            is_holder: false,
            no_fetch: None,
            pause: None,
            votes_kept: 0,
            said: None,
            answered: None,
            echo: None,
        };
        self.sessions.insert(conn, Box::new(peer));
        Ok(())
    }

    /// Only the other nodes of a resource call for it.
    pub(crate) fn may_call(&self, settings: &Resource, node: &str) -> Result<(), String> {
        if node != self.me && settings.nodes.iter().any(|known| known == node) {
            return Ok(());
        }
        let voters = Voters::of(settings);
        let own = if node == self.me { ", and that is this node's own name" } else { "" };
        Err(alloc::format!("on {} the resource has the nodes {voters}{own}", self.me))
    }

    /// Whether something has been said over a connection, so that its node has the key.
    pub(crate) fn is_proven(&self, conn: ConnId) -> bool {
        self.sessions.get(&conn).is_some_and(|peer| peer.is_proven)
    }

    /// The node of a connection; `None` when it is no connection of this resource.
    pub(crate) fn node(&self, conn: ConnId) -> Option<&str> {
        self.sessions.get(&conn).map(|peer| peer.node.as_str())
    }

    /// A node says something. `role`, `state`: those of this node.
    pub(crate) fn on_said(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        said: Said,
        here: Here,
    ) -> News {
        let Some(peer) = self.sessions.get_mut(&conn) else { return News::Nothing };
        peer.heard = cx.now;
        let is_new = !core::mem::replace(&mut peer.is_proven, true);
        let node = peer.node.clone();
        if is_new {
            let (address, role) = (peer.address.to_string(), peer.role);
            cx.event(settings, Event::PeerConnected { node: node.clone(), address, role });
            self.turned_away.remove(&node);
            self.close_older(cx, conn, &node);
        }
        let is_kept = vote::is_kept_for(cx.now, settings, self.voter.as_ref(), &node);
        let Some(peer) = self.sessions.get_mut(&conn) else { return News::Nothing };
        let is_idle = matches!(&said, Said::Beat { state, ask, .. } if peer.is_idle(*state, ask.as_ref()));
        self.fence.heard(cx.now, &node, is_idle && !is_kept);
        match said {
            Said::Beat { seq, state, voters, ask, shared, pause, votes_kept } => {
                self.fence.note_end(&node, false);
                let again =
                    Said::Beat { seq, state, voters, ask: ask.clone(), shared: None, pause: pause.clone(), votes_kept };
                peer.said = Some(again);
                // As a rule it is the same here, and takes no memory of its own.
                let shared =
                    shared.map(|theirs| if theirs == settings.shared { settings.shared.clone() } else { theirs });
                peer.shared = shared.or(peer.shared.take());
                peer.state = state;
                (peer.pause, peer.votes_kept) = (pause, votes_kept);
                peer.is_holder = ask.as_ref().is_some_and(|ask| ask.kind == Kind::Renew)
                    || matches!(state, State::Run | State::Starting | State::Stopping | State::Failed);
                peer.voters = voters;
                peer.has_released &= ask.is_none();
                let (role, priority, released) = (peer.role, peer.priority, peer.has_released);
                match ask {
                    Some(ask) => self.on_ask(cx, settings, Asker::Peer { conn, seq }, &ask, here),
                    None => self.answer(cx, conn, settings, seq, None, here),
                }
                if role == Role::Primary && !released {
                    return News::Primary { node, priority, state };
                }
                News::Nothing
            }
            Said::Complaint { released } => News::Complaint { node, released },
            Said::Release(release) => {
                // That is over: a repetition of it is late.
                peer.said = None;
                peer.has_released = release.was_held;
                self.released(cx, settings, &release)
            }
            Said::GivenBack { node, epoch } => {
                // Of its own lease this node knows more.
                if node != self.me {
                    self.on_given_back(cx, settings, &node, epoch);
                }
                News::Nothing
            }
            Said::Fenced { node: off, epoch } if off == node => self.on_last_word(cx, settings, node, epoch),
            Said::Fenced { node, epoch } => {
                self.on_fenced(cx, settings, &node, epoch);
                News::Nothing
            }
            Said::Fetch => News::Wanted { node },
            // Of two nodes it gets no lease by another file than the one here, whoever else has that.
            Said::Outranks if is_pair(settings.nodes.len()) && peer.voters != Voters::of(settings).digest() => {
                News::Nothing
            }
            Said::Outranks => News::Outranked { node, priority: peer.priority },
        }
    }

    /// The daemon of one of two nodes ends.
    fn on_last_word(&mut self, cx: &mut Context<'_>, settings: &Resource, node: String, epoch: u64) -> News {
        // It may have heard that more are in force here, and go by those when it is back.
        if self.voter.as_ref().is_some_and(|voter| voter.voters().len() > 2) {
            return News::Nothing;
        }
        // It runs nothing, and may not know of a lease from before its start. It is not fenced from now on, so nothing else would free the vote.
        if vote::is_kept_for(cx.now, settings, self.voter.as_ref(), &node) {
            self.on_release(cx, settings, &Release::of_all(&node, epoch));
        }
        self.fence.note_end(&node, true);
        News::Left { node, epoch }
    }

    /// A node gives back a lease, or the votes that it has got so far.
    fn released(&mut self, cx: &mut Context<'_>, settings: &Resource, release: &Release) -> News {
        if release.was_held {
            let (node, epoch, until) = (release.node.clone(), release.epoch, cx.now + terms(settings).hold());
            self.given_back = Some(GivenBack { node, epoch, until });
        }
        self.on_release(cx, settings, release);
        let to_us = release.successor.as_deref() == Some(&self.me);
        let reserve = release.successor.as_ref().map(|_| release.reserve);
        if release.was_held { News::Released { to_us, reserve } } else { News::Nothing }
    }

    /// A node says its last beat again: what that was. The answer is for [`take_echo`](Self::take_echo).
    pub(crate) fn repeat(&mut self, conn: ConnId) -> Option<Said> {
        let peer = self.sessions.get_mut(&conn).filter(|peer| peer.is_proven && peer.no_fetch.is_none())?;
        let said = peer.said.clone()?;
        peer.echo = Some(Echo::Other);
        Some(said)
    }

    /// The same, unless there is more to it: what the beat renews is renewed; whether the answer is that of the last time, and nothing has to be written.
    pub(crate) fn goes_on(&mut self, now: Instant, settings: &Resource, conn: ConnId, here: Here) -> bool {
        let Some(peer) = self.sessions.get_mut(&conn).filter(|peer| peer.is_proven && peer.no_fetch.is_none()) else {
            return false;
        };
        let Some(Said::Beat { seq, state, ask, pause, .. }) = &peer.said else { return false };
        if pause.as_ref().is_some_and(|pause| pause.is_newer_than(self.pause.pause())) {
            return false;
        }
        peer.heard = now;
        let is_kept = vote::is_kept_for(now, settings, self.voter.as_ref(), &peer.node);
        self.fence.heard(now, &peer.node, peer.is_idle(*state, ask.as_ref()) && !is_kept);
        let verdict = match (ask, &mut self.voter) {
            (None, _) => None,
            (Some(_), None) => return false,
            (Some(ask), Some(voter)) => {
                let Some(verdict) = vote::again(now, settings, voter, ask, &self.me) else { return false };
                self.fence.voted(&ask.node, ask.epoch, ask.hold);
                Some(verdict)
            }
        };
        let seq = *seq;
        let heard = self.heard(now, settings, seq, verdict, here);
        let answered = self.sessions.get(&conn).and_then(|peer| peer.answered.as_ref());
        answered.is_some_and(|answered| answered.is_repeated_by(&heard))
    }

    /// What came of the beat that was repeated. A vote that waits for a disk is none.
    pub(crate) fn take_echo(&mut self, conn: ConnId) -> Echo {
        self.sessions.get_mut(&conn).and_then(|peer| peer.echo.take()).unwrap_or(Echo::Other)
    }

    /// A node that has asked for the resource hears with the next answer why it does not get it.
    pub(crate) fn refuse_fetch(&mut self, conn: ConnId, why: String) {
        if let Some(peer) = self.sessions.get_mut(&conn) {
            peer.no_fetch = Some(why);
        }
    }

    /// What an earlier tenure of a node has said, and arrives late, must not be taken for what its tenure says now: the release of a lease that
    /// is over would give back the vote for the one that runs.
    fn close_older(&mut self, cx: &mut Context<'_>, conn: ConnId, node: &str) {
        let number = self.sessions.get(&conn).map_or(0, |peer| peer.number);
        let older = self.sessions.iter().filter(|(_, peer)| peer.node == node && peer.number < number);
        let older: Vec<ConnId> = older.filter(|_| !is_off(Rule::CloseOlder)).map(|(older, _)| *older).collect();
        for older in older {
            self.sessions.remove(&older);
            cx.out.push(Action::Close(older));
        }
    }

    fn connected(&self) -> impl Iterator<Item = &Peer> {
        self.sessions.values().map(Box::as_ref)
    }

    /// What a node hears that says something.
    fn heard(&self, now: Instant, settings: &Resource, seq: u64, verdict: Option<Verdict>, here: Here) -> Heard {
        let Here { role, state, waits_for_turn, is_forced } = here;
        let bound = self.bound(now);
        Heard {
            seq,
            role,
            priority: settings.priority,
            state,
            verdict,
            bound: bound.map(|bound| bound.holder.to_string()),
            bound_kept: bound.is_some_and(|bound| bound.kept),
            bound_holds: bound.is_some_and(|bound| bound.holds),
            waits_for_turn,
            is_forced,
            pause: self.pause.message(now),
            bound_for: bound.map_or(Duration::ZERO, |bound| bound.left),
            epoch: self.voter.as_ref().map_or(0, Voter::highest),
            voters: self.voter.as_ref().map_or(0, |voter| voter.accepted().digest()),
            in_force: self.voter.as_ref().map_or(0, Voter::in_force),
            no_fetch: None,
            misses: Some(self.fence.missed(now, settings)),
            unfit: self.unfit.clone(),
        }
    }

    fn answer(
        &mut self,
        cx: &mut Context<'_>,
        conn: ConnId,
        settings: &Resource,
        seq: u64,
        verdict: Option<Verdict>,
        here: Here,
    ) {
        let no_fetch = self.sessions.get_mut(&conn).and_then(|peer| peer.no_fetch.take());
        let heard = Heard { no_fetch, ..self.heard(cx.now, settings, seq, verdict, here) };
        let Some(peer) = self.sessions.get_mut(&conn) else { return };
        if peer.echo.is_none() {
            let message = heard.encode();
            peer.answered = Some(heard);
            cx.out.push(Action::Tell { conn, message });
        } else if peer.answered.as_ref().is_some_and(|answered| answered.is_repeated_by(&heard)) {
            peer.echo = Some(Echo::Same);
        } else if heard.verdict.is_some_and(|verdict| verdict.refused.is_none()) {
            peer.echo = Some(Echo::Voted);
        }
    }

    /// A connection is gone.
    pub(crate) fn on_gone(&mut self, cx: &mut Context<'_>, settings: &Resource, conn: ConnId, why: Option<String>) {
        let Some(peer) = self.sessions.remove(&conn) else { return };
        if peer.is_proven {
            cx.event(settings, Event::PeerGone { node: peer.node, why });
        } else if let Some(why) = why {
            self.turned_away.insert(peer.node, why);
        }
    }

    pub(crate) fn next_deadline(&self, settings: &Resource) -> Option<Instant> {
        let voter = self.voter.as_ref().and_then(Voter::next_deadline);
        self.connected().map(|peer| peer.heard + silence_limit(settings)).chain(self.find_again).chain(voter).min()
    }

    /// Connections of nodes that have fallen silent are closed.
    pub(crate) fn drop_silent(&mut self, cx: &mut Context<'_>, settings: &Resource) {
        let limit = silence_limit(settings);
        let silent = self.sessions.iter().filter(|(_, peer)| cx.now.since(peer.heard) >= limit);
        for conn in silent.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.on_gone(cx, settings, conn, Some(alloc::format!("it has said nothing for {limit:?}")));
            cx.out.push(Action::Close(conn));
        }
    }

    /// The node of a connection, when it is primary and has not given the lease back.
    pub(crate) fn primary(&self, conn: ConnId) -> Option<(&str, State)> {
        let peer = self.sessions.get(&conn).filter(|peer| peer.role == Role::Primary && !peer.has_released)?;
        Some((&peer.node, peer.state))
    }

    /// A primary that was heard of within the last heartbeats, but for one that has given the lease back.
    pub(crate) fn has_heard(&self, now: Instant, settings: &Resource, conn: ConnId) -> bool {
        let limit = settings.heartbeat_interval * PRIMARY_SILENT_BEATS;
        self.sessions.get(&conn).is_some_and(|peer| {
            peer.is_proven
                && peer.role == Role::Primary
                && peer.is_holder
                && !peer.has_released
                && now.since(peer.heard) < limit
        })
    }

    /// The connection of any such primary.
    pub(crate) fn holder_heard(&self, now: Instant, settings: &Resource) -> Option<ConnId> {
        self.sessions.keys().copied().find(|conn| self.has_heard(now, settings, *conn))
    }

    /// Whether a primary without the lease expects to get it from its holder without asking, as older nodes do; and can have it, as far as that is
    /// known here.
    pub(crate) fn expects_the_lease(&self, conn: ConnId) -> bool {
        let ours = self.voter.as_ref().map(|voter| voter.accepted().digest());
        self.sessions.get(&conn).is_some_and(|peer| !peer.asks_holder && !peer.is_holder && Some(peer.voters) == ours)
    }

    /// When the connection of a primary counts as silent.
    pub(crate) fn silent_at(&self, settings: &Resource, conn: ConnId) -> Option<Instant> {
        let peer = self.sessions.get(&conn)?;
        Some(peer.heard + settings.heartbeat_interval * PRIMARY_SILENT_BEATS)
    }

    pub(crate) fn address(&self, conn: ConnId) -> Option<&Address> {
        self.sessions.get(&conn).map(|peer| &peer.address)
    }

    pub(crate) fn close_all(&mut self, cx: &mut Context<'_>) {
        for (conn, _) in core::mem::take(&mut self.sessions) {
            cx.out.push(Action::Close(conn));
        }
    }
}

#[cfg(test)]
mod tests;
