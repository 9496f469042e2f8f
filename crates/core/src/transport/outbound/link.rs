//! One outbound link to a peer: its sessions, its queued messages and its unanswered rounds.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use crate::io::action::{Action, LinkParams};
use crate::io::ids::{LinkId, WorkerId};
use crate::io::session::SessionId;
use crate::lease::timing::HURRY_DIVISOR;
use crate::time::{Duration, Instant};
use crate::wire::bundle::{self, Bundle, BundleItem, MAX_REPEATED};
use crate::wire::nv::List;

/// Maximum number of unanswered messages. Further items are queued, so a slow peer gets fewer and larger messages.
const MAX_UNANSWERED: usize = 16;

/// A second link is opened when a reply is overdue by the heartbeat interval divided by this number. That is in time
/// for the next lease renewal.
const SECOND_LINK_DIVISOR: u32 = 2;

/// Minimum wait before opening a second link, because a busy host can be this late.
const MIN_SECOND_LINK_DELAY: Duration = Duration::from_millis(50);

/// The most second links that are being opened at once. At one for each eighth of a heartbeat, each gets a heartbeat.
const MAX_ATTEMPTS: usize = 9;

/// The session number used by a handshake that only opens a link.
pub(super) const NO_SESSION: u64 = 0;

/// The worker that owns a session, and the session's ID there.
pub(crate) type SessionOwner = (WorkerId, SessionId);

/// A repeated heartbeat: the session number, the worker, and the time from which the resulting renewal counts.
type RepeatedHeartbeat = (u64, WorkerId, Instant);

/// The timing that resources require of their link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkTiming {
    pub(crate) heartbeat: Duration,
    /// How long the peer's daemon may take to reply.
    pub(crate) reply_timeout: Duration,
    /// How long a handshake may take.
    pub(crate) timeout: Duration,
}

impl LinkTiming {
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            heartbeat: self.heartbeat.min(other.heartbeat),
            reply_timeout: self.reply_timeout.max(other.reply_timeout),
            timeout: self.timeout.min(other.timeout),
        }
    }
}

#[derive(Debug)]
pub(super) struct OutboundLink {
    pub(super) params: LinkParams,
    pub(super) times: LinkTiming,
    pub(super) state: OutboundState,
    /// The name that the peer gave in its welcome.
    pub(super) node: Option<String>,
    pub(super) sessions: BTreeMap<u64, OutboundSession>,
    pub(super) items: VecDeque<(u64, BundleItem)>,
    pub(super) repeated: Vec<RepeatedHeartbeat>,
    pub(super) unanswered: VecDeque<(u64, Vec<RepeatedHeartbeat>)>,
    pub(super) last_round: u64,
    /// Since when a reply has been awaited, and when the wait before opening a second link began.
    pub(super) silence: Option<(Instant, Instant)>,
    /// The second links that are being opened alongside this one, oldest first.
    pub(super) attempts: Vec<LinkId>,
    /// When the latest of these, or else this link itself, began to open.
    pub(super) attempted_at: Instant,
    /// A session cannot wait for TCP's retransmissions, and asks for another attempt in this step.
    pub(super) is_hurried: bool,
    /// The number of second links that have failed during the current silence.
    pub(super) failed_attempts: usize,
    /// Whether the peer has rejected a session waiting for this link. Each rejection takes a handshake of its own.
    pub(super) has_rejections: bool,
    /// Whether the oldest session goes next because the last rejected one was urgent. Otherwise recurring urgent
    /// sessions could starve it.
    pub(super) prefers_oldest: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutboundState {
    Wanted,
    /// The handshake is in progress, using the hello of this session.
    Opening(u64),
    Shared,
    /// The peer does not support bundles, so the link carries a single session.
    SingleSession,
}

#[derive(Debug)]
pub(super) struct OutboundSession {
    pub(super) owner: SessionOwner,
    pub(super) hello: Vec<u8>,
    pub(super) is_up: bool,
    /// Whether a lease is running out while this session waits.
    pub(super) is_urgent: bool,
}

impl OutboundLink {
    pub(super) fn new(params: LinkParams, times: LinkTiming) -> Self {
        let (sessions, items, repeated, unanswered) = Default::default();
        let params = LinkParams { hello: List::new(), ..params };
        Self {
            params,
            times,
            state: OutboundState::Wanted,
            node: None,
            sessions,
            items,
            repeated,
            unanswered,
            last_round: 0,
            silence: None,
            attempts: Vec::new(),
            attempted_at: Instant::default(),
            is_hurried: false,
            failed_attempts: 0,
            has_rejections: false,
            prefers_oldest: false,
        }
    }

    /// Returns a new, unopened link to the same peer.
    pub(super) fn new_like(&self) -> Self {
        Self::new(self.params.clone(), self.times)
    }

    pub(super) fn has_same_target(&self, other: &Self) -> bool {
        (&self.params.address, &self.params.key) == (&other.params.address, &other.params.key)
    }

    /// Whether a session may wait for this link's handshake. An urgent session does not wait for one that is likely to
    /// be refused, which may take a full timeout.
    pub(super) fn is_fresh_for(&self, session: &OutboundSession) -> bool {
        let is_as_urgent = |first| self.sessions.get(&first).is_some_and(|first| first.is_urgent);
        match self.state {
            OutboundState::Wanted => true,
            OutboundState::Opening(first) => !self.has_rejections || !session.is_urgent || is_as_urgent(first),
            OutboundState::Shared | OutboundState::SingleSession => false,
        }
    }

    /// Merges the timing and takes over the connection parameters of `other`, so that this link can serve its sessions
    /// too.
    pub(super) fn merge(&mut self, other: &Self) {
        self.times = self.times.merge(other.times);
        self.params.clone_from(&other.params);
    }

    pub(super) fn add(&mut self, number: u64, session: OutboundSession) {
        if self.state == OutboundState::Shared {
            self.items.push_back((number, BundleItem::Open(session.hello.clone())));
        }
        self.sessions.insert(number, session);
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.sessions.remove(&number);
        if self.state == OutboundState::Shared {
            self.items.push_back((number, BundleItem::Close));
        }
    }

    /// Marks the link as up, and returns the other sessions that were waiting for it.
    pub(super) fn mark_up(&mut self, first: u64, is_shared: bool) -> Vec<OutboundSession> {
        self.state = if is_shared { OutboundState::Shared } else { OutboundState::SingleSession };
        self.attempts.clear();
        let mut others = core::mem::take(&mut self.sessions);
        match others.remove(&first) {
            Some(session) => _ = self.sessions.insert(first, session),
            None => self.remove(first),
        }
        others.into_values().collect()
    }

    fn open(&self, id: LinkId, number: u64, session: &OutboundSession, timeout: Duration) -> Action {
        let hello = bundle::with_first_session(List::decode(&session.hello).unwrap_or_default(), number);
        Action::OpenLink(id, Box::new(LinkParams { hello, timeout, ..self.params.clone() }))
    }

    /// Opens the link or sends its queued messages. A link without sessions sends its final messages without waiting
    /// for replies.
    pub(super) fn send(&mut self, now: Instant, id: LinkId, out: &mut Vec<Action>) {
        if self.state == OutboundState::Wanted
            && let Some((number, session)) =
                self.sessions.iter().min_by_key(|(_, session)| self.prefers_oldest || !session.is_urgent)
        {
            out.push(self.open(id, *number, session, self.params.timeout));
            (self.state, self.attempted_at) = (OutboundState::Opening(*number), now);
        }
        while self.state == OutboundState::SingleSession
            && let Some((_, BundleItem::Message(message))) = self.items.pop_front()
        {
            let message = List::decode(&message).unwrap_or_default();
            // Only heartbeats get a reply.
            self.silence = self.silence.or(message.u64("seq").map(|_| (now, now)));
            out.push(Action::SendOnLink(id, message));
        }
        while !(self.items.is_empty() && self.repeated.is_empty())
            && (self.unanswered.len() < MAX_UNANSWERED || self.sessions.is_empty())
        {
            let repeated: Vec<RepeatedHeartbeat> =
                self.repeated.drain(..self.repeated.len().min(MAX_REPEATED)).collect();
            self.last_round += 1;
            let sessions = repeated.iter().map(|(number, ..)| *number).collect();
            let bundle =
                Bundle { round: self.last_round, repeated: sessions, ..Bundle::default() }.fill(&mut self.items);
            out.push(Action::SendOnLink(id, bundle.encode()));
            self.unanswered.push_back((self.last_round, repeated));
            self.silence.get_or_insert((now, now));
        }
    }

    /// Handles a reply, and returns the heartbeats that were repeated in the round that it answers.
    pub(super) fn on_reply(&mut self, now: Instant, round: u64) -> Vec<RepeatedHeartbeat> {
        let is_next = self.unanswered.front().is_some_and(|(next, _)| *next == round);
        let answered = is_next.then(|| self.unanswered.pop_front()).flatten();
        if is_next || self.unanswered.is_empty() {
            self.silence = self.unanswered.front().map(|_| (now, now));
            self.attempts.clear();
            self.failed_attempts = 0;
        }
        answered.map_or_else(Vec::new, |(_, repeated)| repeated)
    }

    /// Returns when the link counts as lost unless a reply arrives.
    pub(super) fn lost_at(&self) -> Option<Instant> {
        Some(self.silence?.0 + self.times.reply_timeout)
    }

    /// Returns when a second link is opened unless a reply arrives.
    pub(super) fn second_at(&self) -> Option<Instant> {
        Some(
            self.silence.filter(|_| self.attempts.is_empty())?.1
                + (self.times.heartbeat / SECOND_LINK_DIVISOR).max(MIN_SECOND_LINK_DELAY),
        )
    }

    /// Whether a second link is due. All resources hurry a link at about the same time, and share one attempt.
    pub(super) fn needs_attempt(&mut self, now: Instant) -> bool {
        let gap = self.times.heartbeat / HURRY_DIVISOR * 3 / 4;
        let is_stuck = matches!(self.state, OutboundState::Opening(_))
            || self.silence.is_some_and(|(since, _)| now.since(since) >= gap.max(MIN_SECOND_LINK_DELAY));
        let is_hurried = core::mem::take(&mut self.is_hurried) && is_stuck && now.since(self.attempted_at) >= gap;
        is_hurried || self.second_at().is_some_and(|at| now >= at)
    }

    /// Opens a second link. Each attempt uses the hello of a different resource, because the peer may reject one of
    /// them. The first attempt uses the shortest timeout of all resources.
    pub(super) fn open_second(&mut self, now: Instant, id: LinkId, out: &mut Vec<Action>) {
        if self.attempts.len() == MAX_ATTEMPTS {
            // The oldest one stays, because a handshake with a far peer may take longer than the others get.
            out.push(Action::CloseLink(self.attempts.remove(1)));
        }
        self.attempts.push(id);
        self.attempted_at = now;
        let attempt = u32::try_from(self.failed_attempts + 1).unwrap_or(u32::MAX);
        let timeout = self.times.timeout.saturating_mul(attempt).min(self.params.timeout.max(self.times.timeout));
        let session = self.sessions.values().nth(self.failed_attempts % self.sessions.len().max(1));
        out.extend(session.map(|session| self.open(id, NO_SESSION, session, timeout)));
    }

    /// Records that a second link has failed. If `is_answer` is set, the peer is reachable, so the next resource is
    /// tried at once.
    pub(super) fn on_second_failed(&mut self, now: Instant, id: LinkId, is_answer: bool) {
        self.attempts.retain(|attempt| *attempt != id);
        self.failed_attempts += 1;
        if !is_answer || self.failed_attempts >= self.sessions.len() {
            self.silence = self.silence.map(|(since, _)| (since, now));
        }
    }
}
