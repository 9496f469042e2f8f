//! Other nodes over protocol 1: their workers, and the trunks of their daemons for workers that rest.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;

use super::action::Action;
use super::caller::Caller;
use super::ids::{ConnId, TrunkId};
use super::{Daemon, Pass, Session, Trunk};
use crate::config::{Address, Host, Key, Theirs};
use crate::lease::Voters;
use crate::supervisor::{Context, Supervisor};
use crate::wire::VERSION;
use crate::wire::inquiry::Inquiry;
use crate::wire::nv::List;
use crate::wire::peer::{Hello, Said, Welcome};
use crate::wire::trunk::{Greeting, Sessions};

/// Trunks of one node: it needs one for each key and each address that it has for this one. The oldest gives way.
const MAX_TRUNKS_PER_NODE: usize = 64;

impl Daemon {
    /// The main daemon of another node opens a trunk.
    fn on_greeting(&mut self, pass: &mut Pass<'_>, conn: ConnId, caller: SocketAddr, greeting: Greeting, first: &List) {
        let Greeting { node, resource, .. } = greeting;
        match self.greeted(&resource, &node, caller.ip(), first).map(|supervisor| supervisor.settings().key.clone()) {
            Ok(key) => {
                let protocol = crate::wire::peer::PROTOCOLS.1;
                let (version, voters) = (VERSION.to_string(), Voters::default());
                let welcome = Welcome { protocol, version, node: self.config.node.clone(), voters };
                pass.out.push(Action::Welcome { conn, answer: welcome.encode(), key: key.clone() });
                self.trunks.insert(conn, Trunk { node, from: caller.ip(), key, is_proven: false, by_former: false });
            }
            Err(why) => pass.refuse_hello(conn, &caller, &alloc::format!("trunk for {resource}: "), why),
        }
    }

    /// The main daemon of another node repeats what workers there have said last.
    fn on_again(&mut self, pass: &mut Pass<'_>, conn: ConnId, message: &List) {
        let Some(Trunk { node, from, key, is_proven, by_former }) = self.trunks.remove(&conn) else { return };
        let again = match Sessions::decode(message) {
            Ok(again) => again,
            Err(error) => {
                pass.refused(&node, alloc::format!("message over a trunk: {error}"));
                return pass.close(conn);
            }
        };
        if !is_proven {
            let of_node = self.trunks.iter().filter(|(_, trunk)| trunk.node == node && trunk.is_proven);
            let of_node: Vec<ConnId> = of_node.map(|(conn, _)| *conn).collect();
            for old in of_node.iter().take((of_node.len() + 1).saturating_sub(MAX_TRUNKS_PER_NODE)) {
                self.trunks.remove(old);
                pass.close(*old);
            }
        }
        let trunk = Trunk { node, from, key, is_proven: true, by_former };
        let said = again.numbers.into_iter();
        let changed = said.filter(|session| !self.is_same(pass, (conn, &trunk), *session)).collect();
        let message = Sessions { round: again.round, numbers: changed }.encode();
        pass.out.push(Action::Tell { conn, message });
        self.trunks.insert(conn, trunk);
    }

    /// What a worker has said last is repeated for it over a trunk; whether it would hear what it has heard then.
    fn is_same(&mut self, pass: &mut Pass<'_>, (conn, trunk): (ConnId, &Trunk), session: u64) -> bool {
        let said_by = self.common.named(session);
        let Some(Session { resource, spoken_for_over }) = self.sessions.get(&said_by) else { return false };
        let Some((at, supervisor)) = self.resources.find(resource) else { return false };
        if *spoken_for_over != Some(conn) {
            if !self.speaks_for(trunk, supervisor, said_by) {
                return false;
            }
            self.sessions.get_mut(&said_by).into_iter().for_each(|session| session.spoken_for_over = Some(conn));
        }
        if self.resources.prolong(at).is_some_and(|supervisor| supervisor.goes_on(pass.now, said_by)) {
            return true;
        }
        let mut is_same = false;
        self.on(pass, at, |supervisor, cx| is_same = supervisor.on_again(cx, said_by));
        is_same
    }

    /// Whether a trunk comes from the node of this connection, and its key is that of the resource.
    fn speaks_for(&self, trunk: &Trunk, supervisor: &Supervisor, said_by: ConnId) -> bool {
        let address = supervisor.peers().address(said_by);
        // A node may have several, and call from one for its workers and from another for itself. With a key any will do.
        let is_node = || {
            supervisor.node_of(said_by) == Some(&trunk.node)
                && (trunk.key.is_some() || self.known_caller(&supervisor.settings().name, trunk.from).is_some())
        };
        Key::is_same(supervisor.settings().key.as_ref(), trunk.key.as_ref())
            && (address.is_some_and(|address| self.stands_for(address, trunk.from)) || is_node())
    }

    pub(super) fn on_trunk_said(&mut self, pass: &mut Pass<'_>, id: TrunkId, message: &List) {
        match Sessions::decode(message) {
            Ok(changed) => {
                let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
                self.keeper.on_changed(&mut self.resources, &mut cx, id, &changed);
            }
            Err(_) => {
                pass.out.push(Action::CloseTrunk(id));
                self.keeper.trunks.on_lost(pass.now, id, pass.out);
            }
        }
    }

    pub(super) fn on_hello(&mut self, pass: &mut Pass<'_>, conn: ConnId, caller: Caller, message: &List) {
        if let Caller::Network { peer, .. } = caller {
            if self.asks_for_tag(pass, conn, peer, message) {
                return;
            }
            if let Some(greeting) = Greeting::decode(message) {
                return self.on_greeting(pass, conn, peer, greeting, message);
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
        let name = hello.resource.clone();
        let outcome = self.known_worker(pass.now, &hello, peer.ip(), message).and_then(|(at, remote)| {
            let mut cx = Context { now: pass.now, common: &mut self.common, out: &mut *pass.out };
            match self.resources.touch(at) {
                Some(supervisor) => supervisor.on_hello(&mut cx, conn, remote, hello, VERSION),
                None => Err("it is being removed".to_string()),
            }
        });
        match outcome {
            Ok(()) => _ = self.sessions.insert(conn, Session { resource: name, spoken_for_over: None }),
            Err(why) => pass.refuse_hello(conn, &caller, &alloc::format!("connection for {name}: "), why),
        }
    }

    /// A node has the key. When all of them have the new secret, whatever still rests on the one before is closed.
    pub(super) fn on_proved(&mut self, pass: &mut Pass<'_>, conn: ConnId, theirs: Theirs) {
        self.tell_of_source(pass, conn);
        if let Some(trunk) = self.trunks.get_mut(&conn) {
            trunk.by_former = theirs != Theirs::Same;
            return;
        }
        let Some(name) = self.sessions.get(&conn).map(|session| session.resource.clone()) else { return };
        let mut is_over = false;
        self.named(pass, &name, |supervisor, cx| is_over = supervisor.on_proved(cx, conn, theirs));
        if is_over {
            self.close_outdated_trunks(pass);
        }
    }

    /// Where a connection comes from that has proved to have the key, if that is news.
    fn tell_of_source(&self, pass: &mut Pass<'_>, conn: ConnId) {
        if let Some(trunk) = self.trunks.get(&conn) {
            return self.tell_if_elsewhere(pass, &trunk.node, trunk.from, None);
        }
        let Some((_, supervisor)) = self.sessions.get(&conn).and_then(|session| self.find(&session.resource)) else {
            return;
        };
        if let (Some(node), Some(Address { host: Host::Ip(from), .. })) =
            (supervisor.node_of(conn), supervisor.peers().address(conn))
        {
            self.tell_if_elsewhere(pass, node, *from, Some(&supervisor.settings().name));
        }
    }

    pub(super) fn on_said(&mut self, pass: &mut Pass<'_>, conn: ConnId, message: &List) {
        if self.trunks.contains_key(&conn) {
            return self.on_again(pass, conn, message);
        }
        let Some(name) = self.sessions.get(&conn).map(|session| session.resource.clone()) else {
            return pass.close(conn);
        };
        let Some((at, supervisor)) = self.find(&name) else { return pass.close(conn) };
        let Some(node) = supervisor.node_of(conn).map(ToString::to_string) else { return pass.close(conn) };
        match Said::decode(message, &node) {
            Ok(said) => {
                // A worker that rests may miss a node that has just come, and would not call it.
                let newcomer = supervisor.worker().filter(|_| !supervisor.peers().is_proven(conn));
                let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
                newcomer.into_iter().for_each(|worker| self.keeper.wake_in_turn(&mut cx, worker));
                self.on(pass, at, |supervisor, cx| supervisor.on_said(cx, conn, said));
            }
            Err(error) => {
                pass.refused(&node, alloc::format!("message for {name}: {error}"));
                pass.close(conn);
                self.on_gone(pass, conn, None);
            }
        }
    }

    pub(super) fn on_gone(&mut self, pass: &mut Pass<'_>, conn: ConnId, why: Option<String>) {
        if self.trunks.remove(&conn).is_some() {
            return;
        }
        let Some(Session { resource: name, .. }) = self.sessions.remove(&conn) else { return };
        if let (Some(why), Some(node)) = (
            why.clone(),
            self.find(&name).and_then(|(_, supervisor)| supervisor.node_of(conn)).map(ToString::to_string),
        ) {
            pass.refused(&node, alloc::format!("connection for {name}: {why}"));
        }
        self.named(pass, &name, |supervisor, cx| supervisor.on_peer_gone(cx, conn, why));
    }
}
