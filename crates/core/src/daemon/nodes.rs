//! Handles protocol 1 messages from peers, and routes each one to the resource of its session.

mod units;

use alloc::string::{String, ToString};
use core::net::IpAddr;

use super::connections::{Link, Session};
use super::pass::Pass;
use super::{Caller, ConnId, Daemon};
use crate::config::{Address, Host, Theirs};
use crate::supervisor::Context;
use crate::wire::VERSION;
use crate::wire::bundle::Echo;
use crate::wire::bundle::{self, Bundle, Item};
use crate::wire::inquiry::Inquiry;
use crate::wire::nv::List;
use crate::wire::peer::{Hello, Said};

impl Daemon {
    /// Handles the first message of a connection.
    pub(super) fn on_hello(&mut self, pass: &mut Pass<'_>, conn: ConnId, caller: Caller, message: &List) {
        if let Caller::Network { peer, .. } = caller {
            if self.asks_for_tag(pass, conn, peer, message) {
                return;
            }
            if let Some(inquiry) = Inquiry::decode(message) {
                return self.on_inquiry(pass, conn, peer, &inquiry, message);
            }
        }
        let hello = match Hello::decode(message) {
            Ok(hello) => hello,
            Err(error) => return pass.refuse_hello(conn, &caller, "", error.to_string()),
        };
        let Caller::Network { peer, .. } = caller else { return pass.close(conn) };
        self.note_call(pass.now, &hello);
        let (resource, place) = (hello.resource.clone(), bundle::first_session(message).map(|number| (conn, number)));
        let node = hello.node.clone();
        let session = if place.is_some() { self.connections.new_id() } else { conn };
        match self.admit(pass, session, peer.ip(), hello, message, self.has_tag(message)) {
            Ok(at) => {
                let key = self.resources.get(at).and_then(|supervisor| supervisor.settings().key.clone());
                self.connections.links.extend(place.map(|_| (conn, Link::new(node, peer.ip(), key))));
                self.connections.add(session, Session { resource, at, place });
            }
            Err(why) => pass.refuse_hello(conn, &caller, &alloc::format!("connection for {resource}: "), why),
        }
    }

    /// Admits a session and returns the index of its resource. `has_key` says whether the peer has proved the key of
    /// that resource.
    fn admit(
        &mut self,
        pass: &mut Pass<'_>,
        session: ConnId,
        from: IpAddr,
        hello: Hello,
        first: &List,
        has_key: bool,
    ) -> Result<usize, String> {
        let (at, remote) = self.known_worker(pass.now, &hello, from, first, has_key)?;
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        self.resources.touch(at).ok_or("it is being removed")?.on_hello(&mut cx, session, remote, hello, VERSION)?;
        Ok(at)
    }

    /// Opens another session in an existing link, with the same checks as for the first.
    fn on_open(&mut self, pass: &mut Pass<'_>, conn: ConnId, number: u64, first: &[u8]) -> Option<()> {
        let first = List::decode(first).ok()?;
        let hello = Hello::decode(&first).ok()?;
        self.note_call(pass.now, &hello);
        let key = self.find(&hello.resource)?.1.settings().key.as_ref();
        let &Link { from, theirs, .. } = self.connections.links.get(&conn).filter(|link| link.has(key))?;
        let (has_key, resource, session) = (key.is_some(), hello.resource.clone(), self.connections.new_id());
        let at = self.admit(pass, session, from, hello, &first, has_key).ok()?;
        self.connections.add(session, Session { resource, at, place: Some((conn, number)) });
        self.note_secret(pass, session, theirs);
        Some(())
    }

    /// Handles the proof that the peer of a connection has the key.
    pub(super) fn on_proved(&mut self, pass: &mut Pass<'_>, conn: ConnId, theirs: Theirs) {
        self.connections.links.entry(conn).and_modify(|link| link.theirs = theirs);
        for session in self.connections.carried_by(conn) {
            let Some(supervisor) = self.place_of(session).and_then(|at| self.resources.get(at)) else { continue };
            if let (Some(node), Some(Address { host: Host::Ip(from), .. })) =
                (supervisor.node_of(session), supervisor.peers().address(session))
            {
                self.tell_if_elsewhere(pass, node, *from, &supervisor.settings().name);
            }
            self.note_secret(pass, session, theirs);
        }
    }

    fn note_secret(&mut self, pass: &mut Pass<'_>, session: ConnId, theirs: Theirs) {
        if let Some(at) = self.place_of(session) {
            self.on(pass, at, |supervisor, cx| supervisor.on_proved(cx, session, theirs));
        }
    }

    /// Returns the index of a session's resource. The cached index is usually still valid.
    fn place_of(&mut self, conn: ConnId) -> Option<usize> {
        let session = self.connections.sessions.get_mut(&conn)?;
        if self.resources.get(session.at).is_none_or(|supervisor| supervisor.node_of(conn).is_none()) {
            session.at = self.resources.find(&session.resource)?.0;
        }
        Some(session.at)
    }

    /// Handles a later message of a connection.
    pub(super) fn on_said(&mut self, pass: &mut Pass<'_>, conn: ConnId, message: &List) {
        let Some(link) = self.connections.links.get(&conn) else { return self.hear_session(pass, conn, message) };
        let Bundle { round, again, items, .. } = match Bundle::decode(message) {
            Ok(bundle) => bundle,
            Err(error) => {
                pass.refused(&link.from, alloc::format!("message over a link: {error}"));
                pass.close(conn);
                return self.on_gone(pass, conn, None);
            }
        };
        // A new link may come from a restarted daemon, which is no longer shutting down.
        self.common.rivals.note_heard(pass.now, &link.node, (round == 1).then_some(false));
        let mut answer = Bundle { round, ..Bundle::default() };
        for number in again {
            let echo = self.echo(pass, conn, number).unwrap_or(Echo::Other);
            answer.again.extend((echo != Echo::Same).then_some(number));
            answer.voted.extend((echo == Echo::Voted).then_some(number));
        }
        self.connections.links.entry(conn).and_modify(|link| link.answer = Some(answer));
        for (number, item) in items {
            match (item, self.connections.in_link(conn, number)) {
                (Item::Open(first), None) if self.on_open(pass, conn, number, &first).is_none() => {
                    self.connections.links.entry(conn).and_modify(|link| link.items.push_back((number, Item::Close)));
                }
                (Item::Say(message), Some(session)) => {
                    self.hear_session(pass, session, &List::decode(&message).unwrap_or_default())
                }
                (Item::Close, Some(session)) => self.on_gone(pass, session, None),
                _ => {}
            }
        }
    }

    /// Processes a repeat of a session's last heartbeat.
    fn echo(&mut self, pass: &mut Pass<'_>, link: ConnId, number: u64) -> Option<Echo> {
        let session = self.connections.in_link(link, number)?;
        let at = self.place_of(session)?;
        if self.resources.prolong(at)?.goes_on(pass.now, session) {
            return Some(Echo::Same);
        }
        Some(
            self.resources
                .touch(at)?
                .on_again(&mut Context { now: pass.now, common: &mut self.common, out: pass.out }, session),
        )
    }

    fn hear_session(&mut self, pass: &mut Pass<'_>, conn: ConnId, message: &List) {
        let Some((at, supervisor)) = self.place_of(conn).and_then(|at| Some((at, self.resources.get(at)?))) else {
            return pass.close(conn);
        };
        let Some(node) = supervisor.node_of(conn) else { return pass.close(conn) };
        match Said::decode(message, node) {
            Ok(said) => self.on(pass, at, |supervisor, cx| supervisor.on_said(cx, conn, said)),
            Err(error) => {
                pass.refused(&node, alloc::format!("message for {}: {error}", supervisor.settings().name));
                pass.close(conn);
                self.on(pass, at, |supervisor, cx| supervisor.on_peer_gone(cx, conn, None));
            }
        }
    }

    /// Handles the end of a connection or of one of its sessions.
    pub(super) fn on_gone(&mut self, pass: &mut Pass<'_>, conn: ConnId, why: Option<String>) {
        let mut untold = why.as_ref();
        for session in self.connections.carried_by(conn) {
            let Some(Session { resource: name, .. }) = self.connections.remove(session) else { continue };
            if let (Some(why), Some(node)) =
                (untold.take(), self.find(&name).and_then(|(_, supervisor)| supervisor.node_of(session)))
            {
                pass.refused(&node, alloc::format!("connection for {name}: {why}"));
            }
            self.named(pass, &name, |supervisor, cx| supervisor.on_peer_gone(cx, session, why.clone()));
        }
        self.connections.links.remove(&conn);
    }
}
