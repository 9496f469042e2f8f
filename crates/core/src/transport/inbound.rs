//! The links that peers have opened to this daemon, and the sessions in them. A resource sees each session as a
//! separate connection; this module packs its replies into one message per link. Incoming messages are handled in
//! `node/peer_messages.rs`.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::config::{Key, SecretMatch};
use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::time::Instant;
use crate::wire::bundle::{self, Bundle, BundleItem};
use hashbrown::HashMap;

/// The first connection ID used for sessions within links. No process accepts this many connections, so the IDs cannot
/// collide.
const FIRST_IN_LINK: u64 = 1 << 63;

#[derive(Debug, Default)]
pub(crate) struct InboundLinks {
    pub(crate) sessions: HashMap<ConnId, InboundSession>,
    pub(crate) links: BTreeMap<ConnId, InboundLink>,
    pub(crate) unknown_calls: UnknownCalls,
    /// When each node last sent a message over a link. For display only.
    pub(crate) last_heard: BTreeMap<String, Instant>,
    count: u64,
}

/// When other nodes last called for resources that this node does not have.
#[derive(Debug, Default)]
pub(crate) struct UnknownCalls {
    pub(crate) by_resource: BTreeMap<String, Instant>,
    pub(crate) unidentified: Option<Instant>,
}

/// An inbound protocol 1 session.
#[derive(Debug)]
pub(crate) struct InboundSession {
    pub(crate) resource: String,
    /// The last known index of the resource in the resource list.
    pub(crate) index: usize,
    /// The link and the session's number in it; `None` if the session has its own connection.
    pub(crate) link_slot: Option<(ConnId, u64)>,
}

#[derive(Debug)]
pub(crate) struct InboundLink {
    pub(crate) node: String,
    pub(crate) from: IpAddr,
    /// The key that the link's handshake required; `theirs` says which secret the peer had. The link carries only
    /// resources with this key.
    pub(crate) key: Option<Key>,
    pub(crate) theirs: SecretMatch,
    pub(crate) sessions: BTreeMap<u64, ConnId>,
    is_welcomed: bool,
    /// The reply for the current round, with the sessions whose heartbeat replies have changed.
    pub(crate) reply: Option<Bundle>,
    pub(crate) items: VecDeque<(u64, BundleItem)>,
}

impl InboundLink {
    pub(crate) const fn new(node: String, from: IpAddr, key: Option<Key>) -> Self {
        Self {
            node,
            from,
            key,
            theirs: SecretMatch::Same,
            sessions: BTreeMap::new(),
            is_welcomed: false,
            reply: None,
            items: VecDeque::new(),
        }
    }

    /// Records which secret the peer has. A link can outlast a key rotation, so it keeps the previous secret only if
    /// `has_key` needs it.
    pub(crate) fn note_proof(&mut self, theirs: SecretMatch) {
        self.theirs = theirs;
        if let (SecretMatch::Same, Some(key)) = (theirs, &mut self.key) {
            key.former = None;
        }
    }

    /// Whether the peer has proved that it has this key. The previous secret is accepted only during a key rotation,
    /// while a peer may not have the new one.
    pub(crate) fn has_key(&self, key: Option<&Key>) -> bool {
        Key::is_same(key, self.key.as_ref()) && (self.theirs == SecretMatch::Same || key == self.key.as_ref())
    }
}

impl InboundLinks {
    /// Allocates a connection ID for a session within a link.
    pub(crate) const fn new_id(&mut self) -> ConnId {
        self.count += 1;
        ConnId(FIRST_IN_LINK + self.count)
    }

    pub(crate) fn add(&mut self, conn: ConnId, session: InboundSession) {
        if let Some((link, number)) = session.link_slot {
            self.links.entry(link).and_modify(|link| _ = link.sessions.insert(number, conn));
        }
        self.sessions.insert(conn, session);
    }

    pub(crate) fn remove(&mut self, conn: ConnId) -> Option<InboundSession> {
        let session = self.sessions.remove(&conn)?;
        if let Some((link, number)) = session.link_slot {
            self.links.entry(link).and_modify(|link| _ = link.sessions.remove(&number));
        }
        Some(session)
    }

    pub(crate) fn in_link(&self, link: ConnId, number: u64) -> Option<ConnId> {
        self.links.get(&link)?.sessions.get(&number).copied()
    }

    /// Returns the sessions that a connection carries.
    pub(crate) fn carried_by(&self, conn: ConnId) -> Vec<ConnId> {
        self.links.get(&conn).map_or_else(|| Vec::from([conn]), |link| link.sessions.values().copied().collect())
    }

    /// At the end of a step, packs the actions for sessions into the bundles of their links. A link is closed with its
    /// last session.
    pub(crate) fn pack(&mut self, is_stopping: bool, out: &mut Vec<Action>) {
        out.retain_mut(|action| self.route_action(action));
        self.links.retain(|conn, link| {
            while link.reply.is_some() || !link.items.is_empty() {
                let message = link.reply.take().unwrap_or_default().fill(&mut link.items).encode();
                let message = if is_stopping { bundle::with_shutdown_flag(message) } else { message };
                out.push(Action::Send { conn: *conn, message });
            }
            out.extend(link.sessions.is_empty().then_some(Action::Close(*conn)));
            !link.sessions.is_empty()
        });
    }

    /// Moves an action for a session into its link. Returns whether the action must stay in the list.
    fn route_action(&mut self, action: &mut Action) -> bool {
        let (conn, slot) = match action {
            Action::Close(conn) => (*conn, self.remove(*conn).and_then(|session| session.link_slot)),
            Action::Welcome { conn, .. } | Action::Send { conn, .. } => {
                (*conn, self.sessions.get(conn).and_then(|session| session.link_slot))
            }
            _ => return true,
        };
        let Some(((id, number), link)) = slot.and_then(|slot| Some((slot, self.links.get_mut(&slot.0)?))) else {
            return conn.0 < FIRST_IN_LINK;
        };
        let item = match action {
            Action::Welcome { conn, answer, .. } if !link.is_welcomed => {
                (*conn, *answer, link.is_welcomed) =
                    (id, bundle::with_first_session(core::mem::take(answer), number), true);
                return true;
            }
            Action::Welcome { answer: message, .. } | Action::Send { message, .. } => {
                BundleItem::Message(message.encode())
            }
            _ => BundleItem::Close,
        };
        link.items.push_back((number, item));
        false
    }
}
