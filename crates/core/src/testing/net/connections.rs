//! The simulated connections between the daemons. A handshake succeeds if both sides have the same key.

use super::*;
use crate::config::Key;
use crate::node::{LinkError, LinkId, LinkParams};

/// A simulated connection. The receiving daemon identifies it by its index in the list.
pub(crate) struct Wire {
    from: usize,
    to: usize,
    link: LinkId,
    key: Option<Key>,
    is_open: bool,
    /// If set, all messages are dropped and neither side is notified.
    is_silent: bool,
}

impl Net {
    /// The open connections from one node to another.
    pub(crate) fn links(&self, from: usize, to: usize) -> Vec<(LinkId, ConnId)> {
        let all = self.wires.iter().zip(0..).filter(|(wire, _)| wire.is_open && (wire.from, wire.to) == (from, to));
        all.map(|(wire, conn)| (wire.link, ConnId(conn))).collect()
    }

    /// Makes all connections of a node drop their messages silently.
    pub(crate) fn silence(&mut self, at: usize) {
        self.wires.iter_mut().for_each(|wire| wire.is_silent |= wire.from == at || wire.to == at);
    }

    pub(crate) fn cut_off(&mut self, at: usize) {
        self.silence(at);
        self.nodes[at].is_cut_off = true;
    }

    /// Resets all connections of a node, and notifies both ends.
    pub(crate) fn reset(&mut self, at: usize) {
        for (_, conn) in HOSTS.map(|other| [self.links(at, other), self.links(other, at)].concat()).concat() {
            self.post_to_receiver(conn, Input::PeerClosed { conn, why: None });
            self.hang_up(conn, LinkError::Failed("reset".into()));
        }
    }

    pub(super) fn on_wires(&mut self, at: usize, action: &Action) -> Option<()> {
        let conn_of = |id| Some(HOSTS.iter().flat_map(|to| self.links(at, *to)).find(|(link, _)| *link == id)?.1);
        match action {
            Action::OpenLink(link, params) => self.connect(at, *link, params),
            Action::SendOnLink(link, message) => {
                let conn = conn_of(*link)?;
                self.post_to_receiver(conn, Input::PeerMessage(conn, sent(message)))
            }
            Action::CloseLink(link) => {
                let conn = conn_of(*link)?;
                self.post_to_receiver(conn, Input::PeerClosed { conn, why: None });
                self.wire(conn).map(|wire| wire.is_open = false)
            }
            Action::Welcome { conn, key, .. } if self.wire(*conn)?.key != *key => {
                self.post_to_receiver(*conn, Input::PeerClosed { conn: *conn, why: Some("another key".into()) });
                self.hang_up(*conn, LinkError::HandshakeFailed("another key".into()))
            }
            Action::Welcome { conn, answer, .. } => {
                self.post_to_initiator(*conn, |link| Input::LinkUp(link, sent(answer)))
            }
            Action::Send { conn, message } => {
                self.post_to_initiator(*conn, |link| Input::LinkReply(link, sent(message)))
            }
            Action::Reply { conn, message, .. } => {
                self.hang_up(*conn, LinkError::Refused(message.str("errmsg")?.into()))
            }
            Action::Close(conn) => self.hang_up(*conn, LinkError::Failed("closed".into())),
            _ => None,
        }
    }

    fn connect(&mut self, from: usize, link: LinkId, params: &LinkParams) -> Option<()> {
        let to = usize::from(params.address.text.bytes().last().unwrap() - b'1');
        let is_cut_off = self.nodes[from].is_cut_off || self.nodes[to].is_cut_off;
        if is_cut_off || !self.is_up(to) {
            let takes = if is_cut_off { params.timeout } else { ms(1) };
            self.post(from, takes, Input::LinkLost(link, LinkError::Failed("nobody is there".into())));
            return None;
        }
        let conn = ConnId(self.wires.len().try_into().unwrap());
        self.wires.push(Wire { from, to, link, key: params.key.clone(), is_open: true, is_silent: false });
        let is_plain = self.nodes[from].is_old || self.nodes[to].is_old;
        let known = params.hello.pairs().filter(|(name, _)| !is_plain || *name != "first_session");
        let message = known.fold(List::new(), |list, (name, value)| list.with(name, value.clone()));
        self.post_to_receiver(
            conn,
            Input::Hello { conn, client: DaemonBench::client_at(&format!("10.0.0.{}", from + 1)), message },
        )
    }

    fn wire(&mut self, conn: ConnId) -> Option<&mut Wire> {
        self.wires.get_mut(usize::try_from(conn.0).ok()?).filter(|wire| wire.is_open)
    }

    fn post_to_receiver(&mut self, conn: ConnId, input: Input) -> Option<()> {
        let to = self.wire(conn).filter(|wire| !wire.is_silent)?.to;
        self.post(to, s(0), input);
        Some(())
    }

    fn post_to_initiator(&mut self, conn: ConnId, input: impl FnOnce(LinkId) -> Input) -> Option<()> {
        let &mut Wire { from, to, link, .. } = self.wire(conn).filter(|wire| !wire.is_silent)?;
        self.post(from, self.delay + self.nodes[to].reply_delay, input(link));
        Some(())
    }

    fn hang_up(&mut self, conn: ConnId, error: LinkError) -> Option<()> {
        self.post_to_initiator(conn, |link| Input::LinkLost(link, error))?;
        self.wire(conn).map(|wire| wire.is_open = false)
    }
}

fn sent(message: &List) -> List {
    List::decode(&message.encode()).unwrap()
}
