//! The connections of a legacy primary to its secondaries. The primary connects to each one, sends its state at every
//! heartbeat and receives theirs. This module decides what a start must wait for, and when this node is isolated.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::event::{Event, GiveUpReason};
use crate::hooks::Hook;
use crate::io::session::RemoteReport;
use crate::io::session::SessionEvent;
use crate::io::session::SessionId;
use crate::legacy::action::LegacyAction;
use crate::role::action::Action;
use crate::role::quorum::unreachable::Unreachable;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::wire::v0_session::BUSY;

/// Minimum silence, in heartbeats, that counts as isolation. Replies come once per heartbeat, so with a lower limit a
/// late reply would look like isolation.
const MIN_SILENT_HEARTBEATS: u32 = 2;

/// Returns how long a primary continues without contact (in hastmon 0.3: `complaint_count` × `heartbeat_interval`).
fn silence_limit(resource: &Resource) -> Duration {
    resource.heartbeat_interval * resource.complaint_count.max(MIN_SILENT_HEARTBEATS)
}

/// Whether contact is expected at all. Without remotes or friends, silence means nothing.
const fn expects_contact(resource: &Resource) -> bool {
    !resource.remotes.is_empty() || !resource.friends.is_empty()
}

#[derive(Debug)]
pub(crate) struct Secondaries {
    since: Instant,
    list: Vec<LegacySecondary>,
    /// The last time a secondary replied or any node polled this one.
    last_contact: Instant,
}

#[derive(Debug)]
struct LegacySecondary {
    address: Address,
    link: ConnectionState,
    /// Whether the first connection attempt has finished or need not be awaited.
    tried: bool,
    /// Whether this node became primary because that remote node failed.
    replaced: bool,
    /// Since when the remote node has been busy: it is alive and may still be stopping the resource.
    busy_since: Option<Instant>,
    unreached: Unreachable,
}

#[derive(Debug)]
enum ConnectionState {
    Down,
    Connecting(SessionId),
    Up(LegacySession),
}

#[derive(Debug)]
struct LegacySession {
    id: SessionId,
    seq: u64,
    /// Since when a heartbeat has been waiting for its answer.
    waits_since: Option<Instant>,
    answers: u32,
    state: State,
}

impl Secondaries {
    /// `replaces` is the remote whose failure made this node primary: it is not waited for.
    pub(crate) fn new(now: Instant, resource: &Resource, replaces: Option<&Address>) -> Self {
        let mut list: Vec<LegacySecondary> = resource.remotes.iter().cloned().map(LegacySecondary::new).collect();
        for remote in &mut list {
            remote.replaced = replaces == Some(&remote.address);
            remote.tried = remote.replaced;
        }
        Self { since: now, list, last_contact: now }
    }

    /// Returns when the oldest unanswered heartbeat times out.
    pub(crate) fn reply_deadline(&self, resource: &Resource) -> Option<Instant> {
        let waits = self.list.iter().filter_map(LegacySecondary::session).filter_map(|session| session.waits_since);
        waits.min().map(|since| since + resource.timeout)
    }

    /// Returns when this node counts as isolated unless there is contact before.
    pub(crate) fn isolated_at(&self, resource: &Resource) -> Option<Instant> {
        expects_contact(resource).then(|| self.last_contact + silence_limit(resource))
    }

    /// Records that a node has polled this one, which counts as contact.
    pub(crate) const fn on_polled(&mut self, now: Instant) {
        self.last_contact = now;
    }

    /// Does not count silence until every remote node has had a chance to reply.
    pub(crate) fn check_startup_grace(&mut self, now: Instant, resource: &Resource) {
        if now.since(self.since) < resource.timeout && self.list.iter().any(|remote| !remote.tried) {
            self.last_contact = now;
        }
    }

    /// Returns a reason to give up if this node has been isolated for too long.
    pub(crate) fn check_isolation(&mut self, now: Instant, resource: &Resource) -> Option<GiveUpReason> {
        if !expects_contact(resource) {
            self.last_contact = now;
            return None;
        }
        let silence = now.since(self.last_contact);
        (silence >= silence_limit(resource)).then_some(GiveUpReason::Isolated(silence))
    }

    pub(crate) fn drop_silent(&mut self, now: Instant, base: &mut RoleShared) {
        let timeout = base.resource.timeout;
        for remote in &mut self.list {
            let waits_since = remote.session().and_then(|session| session.waits_since);
            if waits_since.is_some_and(|since| now.since(since) >= timeout) {
                let link = remote.session().map(|session| session.id);
                remote.on_lost(base, format!("no answer for {timeout:?}"));
                link.into_iter().for_each(|link| base.act(Action::Legacy(LegacyAction::Disconnect(link))));
            }
        }
    }

    /// Sends a heartbeat to the connected secondaries. If `reconnect` is set, also connects to the others.
    pub(crate) fn on_heartbeat(&mut self, now: Instant, base: &mut RoleShared, reconnect: bool) {
        for remote in &mut self.list {
            match &mut remote.link {
                ConnectionState::Up(session) => session.send_heartbeat(now, base),
                ConnectionState::Down if reconnect => {
                    let link = base.new_session();
                    remote.link = ConnectionState::Connecting(link);
                    base.act(Action::Legacy(LegacyAction::Connect(link, remote.address.clone())));
                }
                ConnectionState::Down | ConnectionState::Connecting(_) => {}
            }
        }
    }

    /// Cancels the connection attempts. A new connection would now be harmful, because a new primary would yield to it.
    pub(crate) fn stop_connecting(&mut self, base: &mut RoleShared) {
        for remote in &mut self.list {
            if let ConnectionState::Connecting(link) = remote.link {
                remote.link = ConnectionState::Down;
                base.act(Action::Legacy(LegacyAction::Disconnect(link)));
            }
        }
    }

    /// Handles a connection event. Returns a reason to give up if the remote node is a primary with a better priority.
    pub(crate) fn on_link(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        link: SessionId,
        event: SessionEvent,
    ) -> Option<GiveUpReason> {
        let remote = self.list.iter_mut().find(|remote| remote.has_session(link))?;
        match event {
            SessionEvent::Up => {
                self.last_contact = now;
                let mut session =
                    LegacySession { id: link, seq: 0, waits_since: None, answers: 0, state: State::Unknown };
                session.send_heartbeat(now, base);
                remote.link = ConnectionState::Up(session);
                (remote.tried, remote.replaced) = (true, false);
                (remote.busy_since, remote.unreached) = (None, Unreachable::default());
                let name = remote.address.to_string();
                base.event(Event::Connected { remote: name });
                base.run_hook(Hook::Connect, "connected to a secondary");
            }
            SessionEvent::LegacyReply { seq, state } => {
                if remote.on_answer(base, seq, state) {
                    self.last_contact = now;
                }
            }
            SessionEvent::Refused { message, priority } => {
                let (ours, name) = (base.resource.priority, remote.address.to_string());
                let busy_since = remote.busy_since.unwrap_or(now);
                remote.on_lost(base, format!("refused: {message}"));
                remote.busy_since = (message == BUSY).then_some(busy_since);
                let theirs = priority.filter(|theirs| *theirs < ours)?;
                return Some(GiveUpReason::Outranked { remote: name, theirs, ours });
            }
            SessionEvent::Failed(why) | SessionEvent::NotListening(why) => remote.on_lost(base, why),
            // A legacy node replies only after its `stop` has finished, so silence means busy. The node that this one
            // replaces is the exception: it is silent because it hangs.
            SessionEvent::HandshakeTimeout(why) => {
                let busy_since = remote.busy_since.unwrap_or(now);
                remote.on_lost(base, why);
                remote.busy_since = (!remote.replaced).then_some(busy_since);
            }
            // These events occur only in protocol 1.
            SessionEvent::Welcome(_)
            | SessionEvent::TooOld(_)
            | SessionEvent::Reply(_)
            | SessionEvent::LinkReplaced
            | SessionEvent::Silent(_) => {}
        }
        None
    }

    /// Applies new settings and keeps the connections to remote nodes that remain. Silence that was acceptable under
    /// the old settings does not count as isolation under the new ones.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared, before: &Resource) {
        if !expects_contact(before) || silence_limit(&base.resource) < silence_limit(before) {
            self.last_contact = now;
        }
        let mut old = core::mem::take(&mut self.list);
        for address in base.resource.remotes.clone() {
            let kept = old.iter().position(|remote| remote.address == address).map(|at| old.swap_remove(at));
            self.list.push(kept.unwrap_or_else(|| LegacySecondary::new(address)));
        }
        for mut remote in old {
            remote.close(base);
        }
        // Pending connection attempts would still use the old timeout.
        if base.resource.timeout != before.timeout {
            let attempts = self.list.iter_mut().filter(|remote| matches!(remote.link, ConnectionState::Connecting(_)));
            attempts.for_each(|remote| remote.close(base));
        }
    }

    pub(crate) fn close_all(&mut self, base: &mut RoleShared) {
        for remote in &mut self.list {
            remote.close(base);
        }
    }

    pub(crate) fn reports(&self) -> Vec<RemoteReport> {
        self.list.iter().map(|remote| RemoteReport::Connected(remote.session().is_some())).collect()
    }

    /// Returns a remote node that is running or starting the resource.
    pub(crate) fn find_running(&self) -> Option<(String, State)> {
        self.find_in_state(&[State::Run, State::Starting])
    }

    fn find_in_state(&self, states: &[State]) -> Option<(String, State)> {
        self.list.iter().find_map(|remote| {
            let session = remote.session().filter(|session| states.contains(&session.state))?;
            Some((remote.address.to_string(), session.state))
        })
    }

    /// Returns why the resource may not be started yet.
    pub(crate) fn why_not_start(&self, now: Instant, base: &RoleShared) -> Option<String> {
        if let Some((remote, state)) = self.find_in_state(&[State::Run, State::Starting, State::Stopping]) {
            return Some(format!("{remote} reports {state}"));
        }
        if let Some(remote) = self.list.iter().find(|remote| remote.is_busy(now, base)) {
            return Some(format!("{} is alive and may be stopping it", remote.address));
        }
        let max_wait = base.resource.timeout * 2;
        let open = self.list.iter().find(|remote| match &remote.link {
            ConnectionState::Up(session) => !session.is_settled(),
            ConnectionState::Down | ConnectionState::Connecting(_) => !remote.tried,
        })?;
        // The wait is bounded: `timeout` limits each connection attempt and also the silence on a connection.
        (now.since(self.since) < max_wait || open.session().is_some())
            .then(|| format!("waiting for {} to confirm that the resource does not run there", open.address))
    }
}

impl LegacySession {
    /// Whether the secondary's state is known well enough to start. A secondary replies "unknown" until its first
    /// `status` has finished, and gets one more heartbeat for that. A script that never answers must not keep the
    /// service down.
    fn is_settled(&self) -> bool {
        self.answers >= 2 || (self.answers == 1 && self.state != State::Unknown)
    }

    fn send_heartbeat(&mut self, now: Instant, base: &mut RoleShared) {
        self.seq += 1;
        self.waits_since.get_or_insert(now);
        base.act(Action::Legacy(LegacyAction::SendHeartbeat { link: self.id, state: base.state, seq: self.seq }));
    }
}

impl LegacySecondary {
    fn new(address: Address) -> Self {
        Self {
            address,
            link: ConnectionState::Down,
            tried: false,
            replaced: false,
            busy_since: None,
            unreached: Unreachable::default(),
        }
    }

    fn has_session(&self, link: SessionId) -> bool {
        match &self.link {
            ConnectionState::Down => false,
            ConnectionState::Connecting(id) => *id == link,
            ConnectionState::Up(session) => session.id == link,
        }
    }

    const fn session(&self) -> Option<&LegacySession> {
        match &self.link {
            ConnectionState::Up(session) => Some(session),
            ConnectionState::Down | ConnectionState::Connecting(_) => None,
        }
    }

    /// Whether the remote node is still changing its role. That takes at most as long as a `stop`; a node that is busy
    /// for longer has some other problem.
    fn is_busy(&self, now: Instant, base: &RoleShared) -> bool {
        self.busy_since.is_some_and(|since| now.since(since) < base.peer_stop_timeout(base.resource.stop_timeout))
    }

    /// Handles a heartbeat reply and returns whether it was valid.
    fn on_answer(&mut self, base: &mut RoleShared, seq: u64, state: Result<State, i16>) -> bool {
        let ConnectionState::Up(session) = &mut self.link else { return false };
        let id = session.id;
        let why = match state {
            Ok(_) if seq > session.seq => {
                format!("it answered heartbeat {seq}, but only {} were sent", session.seq)
            }
            Ok(state) => {
                session.state = state;
                session.answers = session.answers.saturating_add(1);
                session.waits_since = None;
                return true;
            }
            Err(number) => format!("it answered with error {number}"),
        };
        self.on_lost(base, why);
        base.act(Action::Legacy(LegacyAction::Disconnect(id)));
        false
    }

    /// Handles a lost connection or a failed connection attempt.
    fn on_lost(&mut self, base: &mut RoleShared, why: String) {
        let was_up = self.session().is_some();
        self.link = ConnectionState::Down;
        self.tried = true;
        self.busy_since = None;
        let remote = self.address.to_string();
        if was_up {
            base.event(Event::Disconnected { remote, why });
            base.run_hook(Hook::Disconnect, "connection to a secondary lost");
        } else {
            self.unreached.record_and_log(base, remote, why.into());
        }
    }

    fn close(&mut self, base: &mut RoleShared) {
        match core::mem::replace(&mut self.link, ConnectionState::Down) {
            ConnectionState::Down => {}
            ConnectionState::Connecting(id) => base.act(Action::Legacy(LegacyAction::Disconnect(id))),
            ConnectionState::Up(session) => {
                base.act(Action::Legacy(LegacyAction::Disconnect(session.id)));

                base.run_hook(Hook::Disconnect, "connection to a secondary closed");
            }
        }
    }
}
