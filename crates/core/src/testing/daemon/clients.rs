//! Helpers that send requests to the daemon as an operator or a peer, and read its replies.

use super::*;
use crate::lease::{VoteKind, VoteRequest};
use crate::wire::peer::{HeartbeatReply, Hello, PROTOCOLS, PeerMessage};

impl DaemonBench {
    fn message(&mut self, client: Client, message: List) -> ConnId {
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        let random = [u8::try_from(self.next_conn % 256).unwrap(); 16];
        self.give(Input::Message { conn, client, message, unix_now_s: self.unix_now_s, random });
        conn
    }

    pub(crate) fn client_at(from: &str) -> Client {
        let ip: IpAddr = from.trim_start_matches("tcp4://").parse().unwrap();
        Client::Network { peer: SocketAddr::new(ip, 4711), local: SocketAddr::new("10.0.0.1".parse().unwrap(), 8458) }
    }

    pub(crate) fn network(&mut self, from: &str, request: &Request) -> ConnId {
        self.message(Self::client_at(from), request.encode(Via::Network(None)))
    }

    pub(crate) fn network_list(&mut self, from: &str, message: List) -> ConnId {
        self.message(Self::client_at(from), message)
    }

    pub(crate) fn control(&mut self, request: &Request) -> ConnId {
        self.message(Client::ControlSocket(None), request.encode(Via::ControlSocket))
    }

    pub(crate) fn set_role(&mut self, role: Role) -> ConnId {
        self.control(&Request::SetRole { role, resources: Vec::from([RESOURCE.to_string()]), force: false })
    }

    pub(crate) fn handshake(&mut self, from: &str, priority: i32) -> ConnId {
        self.network(from, &Request::Handshake { resource: RESOURCE.to_string(), priority })
    }

    pub(crate) fn token(&mut self, from: &str, token: [u8; 16]) -> ConnId {
        self.network(from, &Request::HandshakeToken { resource: RESOURCE.to_string(), token, resuid: 7 })
    }

    pub(crate) fn complain(&mut self, from: &str) -> ConnId {
        self.network(from, &Request::Complaint { resource: RESOURCE.to_string() })
    }

    pub(crate) fn poll(&mut self, from: &str, resource: &str) -> ConnId {
        self.network(from, &Request::Status { resources: Vec::from([resource.to_string()]) })
    }

    /// Performs both steps of a handshake and returns the resulting session ID.
    pub(crate) fn connect(&mut self, from: &str, priority: i32) -> SessionId {
        let first = self.handshake(from, priority);
        let Some(LegacyReply::Token(token)) = self.answer_to(first) else { panic!("no token: {:?}", self.actions) };
        self.token(from, token);
        self.hand_overs().pop().expect("handed over").1
    }

    /// Returns the last reply on a connection.
    pub(crate) fn reply_to(&self, conn: ConnId) -> Option<(List, bool)> {
        self.actions.iter().rev().find_map(|action| match action {
            Action::Reply { conn: to, message, keep } if *to == conn => Some((message.clone(), *keep)),
            _ => None,
        })
    }

    pub(crate) fn answer_to(&self, conn: ConnId) -> Option<LegacyReply> {
        Some(LegacyReply::decode(&self.reply_to(conn)?.0).unwrap())
    }

    /// Returns the text and the priority of a refusal.
    pub(crate) fn refusal(&self, conn: ConnId) -> Option<(String, Option<i32>)> {
        match self.answer_to(conn)? {
            LegacyReply::Refused { errmsg, priority } => Some((errmsg, priority)),
            _ => None,
        }
    }

    pub(crate) fn is_closed(&self, conn: ConnId) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Close(closed) if *closed == conn))
    }

    pub(crate) fn hand_overs(&self) -> Vec<(WorkerId, SessionId)> {
        let hand_over = |action: &Action| match action {
            Action::ServeLegacyPrimary { worker, link, .. } => Some((*worker, *link)),
            _ => None,
        };
        self.actions.iter().filter_map(hand_over).collect()
    }

    pub(crate) fn hello_of(node: &str, role: Role, priority: i32) -> Hello {
        let voters = Voters::new(["a", "b", "c"].map(String::from));
        let (version, resource) = ("1".to_string(), RESOURCE.to_string());
        Hello {
            protocols: PROTOCOLS,
            version,
            node: node.to_string(),
            resource,
            role,
            priority,
            voters,
            instance_id: None,
        }
    }

    /// Connects a peer and sends one heartbeat from it.
    pub(crate) fn peer(&mut self, node: &str, role: Role, priority: i32, state: State) -> ConnId {
        let conn = self.hello(node, Self::hello_of(node, role, priority));
        assert!(self.is_welcome(conn), "{:?}", self.actions);
        self.beat(conn, 1, state, None);
        conn
    }

    pub(crate) fn hello(&mut self, from: &str, hello: Hello) -> ConnId {
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        let client = Self::client_at(&format!("10.0.0.{}", from.as_bytes()[0] - b'a' + 1));
        self.give(Input::Hello { conn, client, message: hello.encode() });
        conn
    }

    pub(crate) fn is_welcome(&self, conn: ConnId) -> bool {
        self.actions.iter().any(|action| matches!(action, Action::Welcome { conn: to, .. } if *to == conn))
    }

    pub(crate) fn peer_sends(&mut self, conn: ConnId, message: &PeerMessage) {
        self.give(Input::PeerMessage(conn, message.encode()));
    }

    pub(crate) fn beat(&mut self, conn: ConnId, seq: u64, state: State, vote_request: Option<VoteRequest>) {
        let voters = Voters::new(["a", "b", "c"].map(String::from)).digest();
        let message = PeerMessage::Heartbeat {
            seq,
            state,
            voters,
            vote_request,
            shared: None,
            pause: None,
            pinned_votes: 0,
            replica: None,
        };
        self.peer_sends(conn, &message);
    }

    /// Returns the heartbeat replies sent to a peer since the last check.
    pub(crate) fn heartbeat_replies(&self, conn: ConnId) -> Vec<HeartbeatReply> {
        self.actions
            .iter()
            .filter_map(|action| match action {
                Action::Send { conn: to, message } if *to == conn => Some(HeartbeatReply::decode(message).unwrap()),
                _ => None,
            })
            .collect()
    }

    pub(crate) fn vote_request_from(node: &str, kind: VoteKind, epoch: u64) -> VoteRequest {
        let voters = Voters::new(["a", "b", "c"].map(String::from)).digest();
        VoteRequest {
            node: node.to_string(),
            kind,
            epoch,
            hold: s(4),
            round: epoch,
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_quorum: (kind == VoteKind::Renew).then_some(true),
        }
    }
}
