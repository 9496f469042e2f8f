//! Handles protocol 1 messages from peers, and routes each one to the resource of its session.

mod units;

use alloc::string::{String, ToString};
use core::net::IpAddr;

use super::step::DaemonStep;
use super::{Client, ConnId, Daemon};
use crate::config::{Address, Host, SecretMatch};
use crate::resource::Context;
use crate::transport::inbound::{InboundLink, InboundSession};
use crate::wire::VERSION;
use crate::wire::bundle::RepeatOutcome;
use crate::wire::bundle::{self, Bundle, BundleItem};
use crate::wire::nv::List;
use crate::wire::peer::{Hello, PeerMessage};
use crate::wire::remote_status::Inquiry;

impl Daemon {
    /// Handles the first message of a connection.
    pub(super) fn on_hello(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, client: Client, message: &List) {
        if let Client::Network { peer, .. } = client {
            if self.request_tag_if_needed(step, conn, peer, message) {
                return;
            }
            if let Some(inquiry) = Inquiry::decode(message) {
                return self.on_inquiry(step, conn, peer, &inquiry, message);
            }
        }
        let hello = match Hello::decode(message) {
            Ok(hello) => hello,
            Err(error) => return step.refuse_hello(conn, &client, "", error.to_string()),
        };
        let Client::Network { peer, .. } = client else { return step.close(conn) };
        self.note_call(step.now, &hello);
        if self.send_notice(step, conn, peer.ip(), &hello, message) {
            return;
        }
        let (resource, slot) = (hello.resource.clone(), bundle::first_session(message).map(|number| (conn, number)));
        let node = hello.node.clone();
        let session = if slot.is_some() { self.connections.new_id() } else { conn };
        match self.admit(step, session, peer.ip(), hello, message, self.has_tag(message)) {
            Ok(index) => {
                let key = self.resources.get(index).and_then(|supervisor| supervisor.settings().key.clone());
                self.connections.links.extend(slot.map(|_| (conn, InboundLink::new(node, peer.ip(), key))));
                self.connections.add(session, InboundSession { resource, index, link_slot: slot });
            }
            Err(why) => step.refuse_hello(conn, &client, &alloc::format!("connection for {resource}: "), why),
        }
    }

    /// Admits a session and returns the index of its resource. `has_key` says whether the peer has proved the key of
    /// that resource.
    fn admit(
        &mut self,
        step: &mut DaemonStep<'_>,
        session: ConnId,
        from: IpAddr,
        hello: Hello,
        first: &List,
        has_key: bool,
    ) -> Result<usize, String> {
        let (at, remote) = self.authorize_session(step.now, &hello, from, first, has_key)?;
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        self.resources.touch(at).ok_or("it is being removed")?.on_hello(&mut cx, session, remote, hello, VERSION)?;
        Ok(at)
    }

    /// Opens another session in an existing link, with the same checks as for the first.
    fn on_open(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, number: u64, first: &[u8]) -> Option<()> {
        let first = List::decode(first).ok()?;
        let hello = Hello::decode(&first).ok()?;
        self.note_call(step.now, &hello);
        let key = self.find(&hello.resource)?.1.settings().key.as_ref();
        let &InboundLink { from, theirs, .. } = self.connections.links.get(&conn).filter(|link| link.has_key(key))?;
        let (has_key, resource, session) = (key.is_some(), hello.resource.clone(), self.connections.new_id());
        let index = self.admit(step, session, from, hello, &first, has_key).ok()?;
        self.connections.add(session, InboundSession { resource, index, link_slot: Some((conn, number)) });
        self.report_secret(step, session, theirs);
        Some(())
    }

    /// Handles the proof that the peer of a connection has the key.
    pub(super) fn on_key_proved(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, theirs: SecretMatch) {
        self.connections.links.entry(conn).and_modify(|link| link.note_proof(theirs));
        for session in self.connections.carried_by(conn) {
            let Some(supervisor) = self.resource_index(session).and_then(|at| self.resources.get(at)) else { continue };
            if let (Some(node), Some(Address { host: Host::Ip(from), .. })) =
                (supervisor.inbound().node(session), supervisor.inbound().address(session))
            {
                self.log_if_accepted_by_key(step, node, *from, &supervisor.settings().name);
            }
            self.report_secret(step, session, theirs);
        }
    }

    fn report_secret(&mut self, step: &mut DaemonStep<'_>, session: ConnId, theirs: SecretMatch) {
        if let Some(at) = self.resource_index(session) {
            self.with_resource(step, at, |supervisor, cx| supervisor.on_key_proved(cx, session, theirs));
        }
    }

    /// Returns the index of a session's resource. The cached index is usually still valid.
    fn resource_index(&mut self, conn: ConnId) -> Option<usize> {
        let session = self.connections.sessions.get_mut(&conn)?;
        if self.resources.get(session.index).is_none_or(|supervisor| supervisor.inbound().node(conn).is_none()) {
            session.index = self.resources.find(&session.resource)?.0;
        }
        Some(session.index)
    }

    /// Handles a later message of a connection.
    pub(super) fn on_peer_message(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, message: &List) {
        let Some(link) = self.connections.links.get(&conn) else { return self.on_session_message(step, conn, message) };
        let Bundle { round, repeated, items, .. } = match Bundle::decode(message) {
            Ok(bundle) => bundle,
            Err(error) => {
                step.log_refusal(&link.from, alloc::format!("message over a link: {error}"));
                step.close(conn);
                return self.on_peer_closed(step, conn, None);
            }
        };
        // A new link may come from a restarted daemon, which is no longer shutting down.
        self.common.shared_fence.note_heard(step.now, &link.node, (round == 1).then_some(false));
        match self.connections.last_heard.get_mut(&link.node) {
            Some(at) => *at = step.now,
            None => _ = self.connections.last_heard.insert(link.node.clone(), step.now),
        }
        let mut answer = Bundle { round, ..Bundle::default() };
        for number in repeated {
            let outcome = self.repeat_heartbeat(step, conn, number).unwrap_or(RepeatOutcome::Changed);
            answer.repeated.extend((outcome != RepeatOutcome::Unchanged).then_some(number));
            answer.voted.extend((outcome == RepeatOutcome::ChangedWithVote).then_some(number));
        }
        self.connections.links.entry(conn).and_modify(|link| link.reply = Some(answer));
        for (number, item) in items {
            match (item, self.connections.in_link(conn, number)) {
                (BundleItem::Open(first), existing) => {
                    // The peer waits for the answer without a time limit, so it gets one even if the number is in use.
                    if let Some(session) = existing {
                        self.on_peer_closed(step, session, None);
                    }
                    if self.on_open(step, conn, number, &first).is_none() {
                        self.connections
                            .links
                            .entry(conn)
                            .and_modify(|link| link.items.push_back((number, BundleItem::Close)));
                    }
                }
                (BundleItem::Message(message), Some(session)) => {
                    self.on_session_message(step, session, &List::decode(&message).unwrap_or_default())
                }
                (BundleItem::Close, Some(session)) => self.on_peer_closed(step, session, None),
                _ => {}
            }
        }
    }

    /// Processes a repeat of a session's last heartbeat.
    fn repeat_heartbeat(&mut self, step: &mut DaemonStep<'_>, link: ConnId, number: u64) -> Option<RepeatOutcome> {
        let session = self.connections.in_link(link, number)?;
        let at = self.resource_index(session)?;
        if self.resources.get_untracked(at)?.try_fast_repeat(step.now, session) {
            return Some(RepeatOutcome::Unchanged);
        }
        Some(
            self.resources
                .touch(at)?
                .on_repeat(&mut Context { now: step.now, common: &mut self.common, out: step.out }, session),
        )
    }

    fn on_session_message(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, message: &List) {
        let Some((at, supervisor)) = self.resource_index(conn).and_then(|at| Some((at, self.resources.get(at)?)))
        else {
            return step.close(conn);
        };
        let Some(node) = supervisor.inbound().node(conn) else { return step.close(conn) };
        // A dismissed host admits only the nodes that have dropped it.
        let taken_back_by = self.dismissal(&supervisor.settings().name).map(|_| node.to_string());
        match PeerMessage::decode(message, node) {
            Ok(decoded) => self.with_resource(step, at, |supervisor, cx| {
                if let Some(node) = &taken_back_by {
                    supervisor.on_taken_back(cx, node);
                }
                supervisor.on_peer_message(cx, conn, decoded);
            }),
            Err(error) => {
                step.log_refusal(&node, alloc::format!("message for {}: {error}", supervisor.settings().name));
                step.close(conn);
                self.with_resource(step, at, |supervisor, cx| supervisor.on_peer_gone(cx, conn, None));
            }
        }
    }

    /// Handles the end of a connection or of one of its sessions.
    pub(super) fn on_peer_closed(&mut self, step: &mut DaemonStep<'_>, conn: ConnId, why: Option<String>) {
        let mut unlogged = why.as_ref();
        for session in self.connections.carried_by(conn) {
            let Some(InboundSession { resource: name, .. }) = self.connections.remove(session) else { continue };
            if let (Some(why), Some(node)) =
                (unlogged.take(), self.find(&name).and_then(|(_, supervisor)| supervisor.inbound().node(session)))
            {
                step.log_refusal(&node, alloc::format!("connection for {name}: {why}"));
            }
            self.with_named(step, &name, |supervisor, cx| supervisor.on_peer_gone(cx, session, why.clone()));
        }
        self.connections.links.remove(&conn);
    }
}
