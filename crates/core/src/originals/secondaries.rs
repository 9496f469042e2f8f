//! The connections of a legacy primary to its secondaries. The primary connects to each one, sends its state at every
//! heartbeat and receives theirs. This module decides what a start must wait for, and when this node is isolated.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Address, Resource};
use crate::event::{Event, GiveUp};
use crate::hooks::Hook;
use crate::originals::action::OriginalAction;
use crate::tenure::action::Action;
use crate::tenure::base::Base;
use crate::tenure::session::RemoteReport;
use crate::tenure::session::SessionEvent;
use crate::tenure::session::SessionId;
use crate::tenure::unreached::Unreached;
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::wire::sentences;

/// Minimum silence, in heartbeats, that counts as isolation. Replies come once per heartbeat, so with a lower limit a
/// late reply would look like isolation.
const LEAST_SILENT_HEARTBEATS: u32 = 2;

/// Returns how long a primary continues without contact (in hastmon 0.3: `complaint_count` × `heartbeat_interval`).
fn silence_limit(resource: &Resource) -> Duration {
    resource.heartbeat_interval * resource.complaint_count.max(LEAST_SILENT_HEARTBEATS)
}

/// Whether contact is expected at all. Without remotes or friends, silence means nothing.
const fn expects_contact(resource: &Resource) -> bool {
    !resource.remotes.is_empty() || !resource.friends.is_empty()
}

#[derive(Debug)]
pub(crate) struct Secondaries {
    since: Instant,
    list: Vec<Remote>,
    /// The last time a secondary replied or any node polled this one.
    last_contact: Instant,
}

#[derive(Debug)]
struct Remote {
    address: Address,
    link: Link,
    /// Whether the first connection attempt has finished or need not be awaited.
    tried: bool,
    /// Whether this node became primary because that remote node failed.
    replaced: bool,
    /// Since when the remote node has been busy: it is alive and may still be stopping the resource.
    busy_since: Option<Instant>,
    unreached: Unreached,
}

#[derive(Debug)]
enum Link {
    Down,
    Connecting(SessionId),
    Up(Session),
}

#[derive(Debug)]
struct Session {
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
        let mut list: Vec<Remote> = resource.remotes.iter().cloned().map(Remote::new).collect();
        for remote in &mut list {
            remote.replaced = replaces == Some(&remote.address);
            remote.tried = remote.replaced;
        }
        Self { since: now, list, last_contact: now }
    }

    /// Returns when the oldest unanswered heartbeat times out.
    pub(crate) fn next_answer(&self, resource: &Resource) -> Option<Instant> {
        let waits = self.list.iter().filter_map(Remote::session).filter_map(|session| session.waits_since);
        waits.min().map(|since| since + resource.timeout)
    }

    /// Returns when this node counts as isolated unless there is contact before.
    pub(crate) fn alone_at(&self, resource: &Resource) -> Option<Instant> {
        expects_contact(resource).then(|| self.last_contact + silence_limit(resource))
    }

    /// Records that a node has polled this one, which counts as contact.
    pub(crate) const fn on_polled(&mut self, now: Instant) {
        self.last_contact = now;
    }

    /// Does not count silence until every remote node has had a chance to reply.
    pub(crate) fn mind_beginning(&mut self, now: Instant, resource: &Resource) {
        if now.since(self.since) < resource.timeout && self.list.iter().any(|remote| !remote.tried) {
            self.last_contact = now;
        }
    }

    /// Returns a reason to give up if this node has been isolated for too long.
    pub(crate) fn look_at_the_clock(&mut self, now: Instant, resource: &Resource) -> Option<GiveUp> {
        if !expects_contact(resource) {
            self.last_contact = now;
            return None;
        }
        let silence = now.since(self.last_contact);
        (silence >= silence_limit(resource)).then_some(GiveUp::Isolated(silence))
    }

    pub(crate) fn drop_silent(&mut self, now: Instant, base: &mut Base) {
        let timeout = base.resource.timeout;
        for remote in &mut self.list {
            let waits_since = remote.session().and_then(|session| session.waits_since);
            if waits_since.is_some_and(|since| now.since(since) >= timeout) {
                let link = remote.session().map(|session| session.id);
                remote.lose(base, format!("no answer for {timeout:?}"));
                link.into_iter().for_each(|link| base.act(Action::Original(OriginalAction::Disconnect(link))));
            }
        }
    }

    /// Sends a heartbeat to the connected secondaries. If `calls` is set, also connects to the others.
    pub(crate) fn beat(&mut self, now: Instant, base: &mut Base, calls: bool) {
        for remote in &mut self.list {
            match &mut remote.link {
                Link::Up(session) => session.send_heartbeat(now, base),
                Link::Down if calls => {
                    let link = base.new_link();
                    remote.link = Link::Connecting(link);
                    base.act(Action::Original(OriginalAction::Connect(link, remote.address.clone())));
                }
                Link::Down | Link::Connecting(_) => {}
            }
        }
    }

    /// Cancels the connection attempts. A new connection would now be harmful, because a new primary would yield to it.
    pub(crate) fn stop_connecting(&mut self, base: &mut Base) {
        for remote in &mut self.list {
            if let Link::Connecting(link) = remote.link {
                remote.link = Link::Down;
                base.act(Action::Original(OriginalAction::Disconnect(link)));
            }
        }
    }

    /// Handles a connection event. Returns a reason to give up if the remote node is a primary with a better priority.
    pub(crate) fn on_link(
        &mut self,
        now: Instant,
        base: &mut Base,
        link: SessionId,
        event: SessionEvent,
    ) -> Option<GiveUp> {
        let remote = self.list.iter_mut().find(|remote| remote.is(link))?;
        match event {
            SessionEvent::Up => {
                self.last_contact = now;
                let mut session = Session { id: link, seq: 0, waits_since: None, answers: 0, state: State::Unknown };
                session.send_heartbeat(now, base);
                remote.link = Link::Up(session);
                (remote.tried, remote.replaced) = (true, false);
                (remote.busy_since, remote.unreached) = (None, Unreached::default());
                let name = remote.address.to_string();
                base.event(Event::Connected { remote: name });
                base.call(Hook::Connect, "connected to a secondary");
            }
            SessionEvent::Answer { seq, state } => {
                if remote.on_answer(base, seq, state) {
                    self.last_contact = now;
                }
            }
            SessionEvent::Refused { message, priority } => {
                let (ours, name) = (base.resource.priority, remote.address.to_string());
                let busy_since = remote.busy_since.unwrap_or(now);
                remote.lose(base, format!("refused: {message}"));
                remote.busy_since = (message == sentences::BUSY).then_some(busy_since);
                let theirs = priority.filter(|theirs| *theirs < ours)?;
                return Some(GiveUp::Outranked { remote: name, theirs, ours });
            }
            SessionEvent::Failed(why) | SessionEvent::NotListening(why) => remote.lose(base, why),
            // A legacy node replies only after its `stop` has finished, so silence means busy. The node that this one
            // replaces is the exception: it is silent because it hangs.
            SessionEvent::Silent(why) => {
                let busy_since = remote.busy_since.unwrap_or(now);
                remote.lose(base, why);
                remote.busy_since = (!remote.replaced).then_some(busy_since);
            }
            // These events occur only in protocol 1.
            SessionEvent::Welcome(_) | SessionEvent::Heard(_) | SessionEvent::Dead => {}
        }
        None
    }

    /// Applies new settings and keeps the connections to remote nodes that remain. Silence that was acceptable under
    /// the old settings does not count as isolation under the new ones.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut Base, before: &Resource) {
        if !expects_contact(before) || silence_limit(&base.resource) < silence_limit(before) {
            self.last_contact = now;
        }
        let mut old = core::mem::take(&mut self.list);
        for address in base.resource.remotes.clone() {
            let kept = old.iter().position(|remote| remote.address == address).map(|at| old.swap_remove(at));
            self.list.push(kept.unwrap_or_else(|| Remote::new(address)));
        }
        for mut remote in old {
            remote.close(base);
        }
        // Pending connection attempts would still use the old timeout.
        if base.resource.timeout != before.timeout {
            let attempts = self.list.iter_mut().filter(|remote| matches!(remote.link, Link::Connecting(_)));
            attempts.for_each(|remote| remote.close(base));
        }
    }

    pub(crate) fn close_all(&mut self, base: &mut Base) {
        for remote in &mut self.list {
            remote.close(base);
        }
    }

    pub(crate) fn reports(&self) -> Vec<RemoteReport> {
        self.list.iter().map(|remote| RemoteReport::Connected(remote.session().is_some())).collect()
    }

    /// Returns a remote node that is running or starting the resource.
    pub(crate) fn that_runs(&self) -> Option<(String, State)> {
        self.that_is(&[State::Run, State::Starting])
    }

    fn that_is(&self, states: &[State]) -> Option<(String, State)> {
        self.list.iter().find_map(|remote| {
            let session = remote.session().filter(|session| states.contains(&session.state))?;
            Some((remote.address.to_string(), session.state))
        })
    }

    /// Returns why the resource may not be started yet.
    pub(crate) fn why_not_start(&self, now: Instant, base: &Base) -> Option<String> {
        if let Some((remote, state)) = self.that_is(&[State::Run, State::Starting, State::Stopping]) {
            return Some(format!("{remote} reports {state}"));
        }
        if let Some(remote) = self.list.iter().find(|remote| remote.is_busy(now, base)) {
            return Some(format!("{} is alive and may be stopping it", remote.address));
        }
        let patience = base.resource.timeout * 2;
        let open = self.list.iter().find(|remote| match &remote.link {
            Link::Up(session) => !session.is_settled(),
            Link::Down | Link::Connecting(_) => !remote.tried,
        })?;
        // The wait is bounded: `timeout` limits each connection attempt and also the silence on a connection.
        (now.since(self.since) < patience || open.session().is_some())
            .then(|| format!("waiting to hear from {} that it does not run there", open.address))
    }
}

impl Session {
    /// Whether the secondary's state is known well enough to start. A secondary replies "unknown" until its first
    /// `status` has finished, and gets one more heartbeat for that. A script that never answers must not keep the
    /// service down.
    fn is_settled(&self) -> bool {
        self.answers >= 2 || (self.answers == 1 && self.state != State::Unknown)
    }

    fn send_heartbeat(&mut self, now: Instant, base: &mut Base) {
        self.seq += 1;
        self.waits_since.get_or_insert(now);
        base.act(Action::Original(OriginalAction::SendHeartbeat { link: self.id, state: base.state, seq: self.seq }));
    }
}

impl Remote {
    fn new(address: Address) -> Self {
        Self {
            address,
            link: Link::Down,
            tried: false,
            replaced: false,
            busy_since: None,
            unreached: Unreached::default(),
        }
    }

    fn is(&self, link: SessionId) -> bool {
        match &self.link {
            Link::Down => false,
            Link::Connecting(id) => *id == link,
            Link::Up(session) => session.id == link,
        }
    }

    const fn session(&self) -> Option<&Session> {
        match &self.link {
            Link::Up(session) => Some(session),
            Link::Down | Link::Connecting(_) => None,
        }
    }

    /// Whether the remote node is still changing its role. That takes at most as long as a `stop`; a node that is busy
    /// for longer has some other problem.
    fn is_busy(&self, now: Instant, base: &Base) -> bool {
        self.busy_since.is_some_and(|since| now.since(since) < base.patience_with_others(base.resource.stop_timeout))
    }

    /// Handles a heartbeat reply and returns whether it was valid.
    fn on_answer(&mut self, base: &mut Base, seq: u64, state: Result<State, i16>) -> bool {
        let Link::Up(session) = &mut self.link else { return false };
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
        self.lose(base, why);
        base.act(Action::Original(OriginalAction::Disconnect(id)));
        false
    }

    /// Handles a lost connection or a failed connection attempt.
    fn lose(&mut self, base: &mut Base, why: String) {
        let was_up = self.session().is_some();
        self.link = Link::Down;
        self.tried = true;
        self.busy_since = None;
        let remote = self.address.to_string();
        if was_up {
            base.event(Event::Disconnected { remote, why });
            base.call(Hook::Disconnect, "connection to a secondary lost");
        } else {
            self.unreached.tell(base, remote, why.into());
        }
    }

    fn close(&mut self, base: &mut Base) {
        match core::mem::replace(&mut self.link, Link::Down) {
            Link::Down => {}
            Link::Connecting(id) => base.act(Action::Original(OriginalAction::Disconnect(id))),
            Link::Up(session) => {
                base.act(Action::Original(OriginalAction::Disconnect(session.id)));

                base.call(Hook::Disconnect, "connection to a secondary closed");
            }
        }
    }
}
