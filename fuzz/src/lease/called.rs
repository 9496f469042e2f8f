//! The peers that a daemon connects to. They reply in order, either as cooperative secondaries or with arbitrary data.

use super::*;

#[derive(Default)]
pub(super) struct OutboundPeers {
    /// The peer at the other end of each link.
    nodes: BTreeMap<LinkId, String>,
    unanswered: VecDeque<(LinkId, List)>,
}

impl OutboundPeers {
    /// Executes the daemon actions that concern outbound links.
    pub(super) fn execute(&mut self, action: &Action) {
        match action {
            Action::OpenLink(id, params) => {
                let node = NODES[usize::from(!params.address.text.ends_with('2'))];
                assert!(self.nodes.insert(*id, node.to_string()).is_none(), "{id:?} is open already");
                self.unanswered.push_back((*id, params.hello.clone()));
            }
            Action::SendOnLink(id, message) => {
                assert!(self.nodes.contains_key(id), "{id:?} is not open");
                self.unanswered.push_back((*id, message.clone()));
            }
            Action::CloseLink(id) => self.close(*id),
            _ => {}
        }
    }

    fn close(&mut self, id: LinkId) {
        self.nodes.remove(&id);
        self.unanswered.retain(|(of, _)| *of != id);
    }

    /// Answers the oldest message or fails its link. With empty input, the reply is cooperative.
    pub(super) fn answer(&mut self, input: &mut FuzzInput<'_>) -> Option<DaemonInput> {
        let (id, message) = self.unanswered.pop_front()?;
        let (node, how) = (self.nodes[&id].clone(), input.byte() % 8);
        if how == 7 {
            self.close(id);
            let loss = [LinkError::Refused, LinkError::HandshakeFailed, LinkError::Failed][input.below(3)];
            return Some(DaemonInput::LinkLost(id, loss("no".to_string())));
        }
        if let Some(first) = bundle::first_session(&message) {
            let plain = if how == 6 { input.peer_list() } else { answer(&node, &message, input)? };
            return Some(DaemonInput::LinkUp(
                id,
                if how == 5 { plain } else { bundle::with_first_session(plain, first) },
            ));
        }
        if PeerMessage::decode(&message, "a").is_ok() {
            return Some(
                answer(&node, &message, input).map_or(DaemonInput::Timer, |list| DaemonInput::LinkReply(id, list)),
            );
        }
        let Bundle { round, mut repeated, items, .. } = Bundle::decode(&message).expect("what we say can be read");
        repeated.retain(|_| input.flag());
        let item = |(number, item)| {
            let (BundleItem::Open(bytes) | BundleItem::Message(bytes)) = item else { return None };
            let answer = answer(&node, &List::decode(&bytes).expect("a list"), input)?;
            Some((number, if how == 4 { BundleItem::Close } else { BundleItem::Message(answer.encode()) }))
        };
        let items = items.into_iter().filter_map(item).collect();
        let round = if how == 5 { number(input) } else { round };
        Some(DaemonInput::LinkReply(
            id,
            if how == 6 {
                input.peer_list()
            } else {
                Bundle { round, voted: repeated.iter().copied().filter(|_| round % 2 == 0).collect(), repeated, items }
                    .encode()
            },
        ))
    }
}

/// The reply to a message of one session.
fn answer(node: &str, message: &List, input: &mut FuzzInput<'_>) -> Option<List> {
    if let Ok(Hello { version, voters, .. }) = Hello::decode(message) {
        return Some(Welcome { protocol: 1, version, node: node.to_string(), voters }.encode());
    }
    let PeerMessage::Heartbeat { seq, vote_request: request, .. } =
        PeerMessage::decode(message, "a").expect("what we say can be read")
    else {
        return None;
    };
    if input.flag() {
        return Some(heartbeat_reply(input, seq, request.map_or(0, |request| request.round)).encode());
    }
    let vote = request.map(|request| VoteReply {
        round: request.round,
        highest_epoch: request.epoch,
        refused: None,
        pinned: request.pinned,
    });
    let (role, state, blank) = (Role::Secondary, State::Stopped, heartbeat_reply(&mut FuzzInput::new(&[]), 0, 0));
    Some(HeartbeatReply { seq, role, state, priority: 100, vote_reply: vote, handover_refusal: None, ..blank }.encode())
}
