//! The simulated peers `b` to `e` to which the daemon connects. They are secondaries that vote for it unless the test
//! says otherwise. They do not support bundles.

use super::*;
use crate::lease::{Refusal, Release, VoteKind, VoteReply, VoteRequest};
use crate::node::{LinkError, LinkId};
use crate::pause::Pause;
use crate::wire::peer::{HeartbeatReply, Hello, PeerMessage, Welcome};

pub(crate) struct FakePeer {
    /// If set, connections to this peer fail with this error.
    pub(crate) away: Option<LinkError>,
    /// If set, the peer answers no heartbeat. As a legacy node, it does not even answer a connection attempt.
    pub(crate) is_mute: bool,
    /// If set, the peer refuses its vote for this reason.
    pub(crate) refuses: Option<Refusal>,
    /// The resources that are waiting for a start slot on this peer.
    pub(crate) queued: Vec<&'static str>,
    /// The template for the peer's heartbeat replies.
    pub(crate) reply: HeartbeatReply,
}

pub(super) struct FakeLink {
    node: String,
    resource: String,
    /// The last heartbeat, including its vote request until that is answered.
    beat: (u64, Option<VoteRequest>, Option<Pause>),
}

/// A message that the daemon has sent to a peer.
pub(crate) struct SentMessage {
    pub(crate) at: Instant,
    pub(crate) to: String,
    pub(crate) resource: String,
    pub(crate) message: PeerMessage,
}

pub(crate) struct FakePeers {
    nodes: BTreeMap<String, FakePeer>,
    pub(super) links: BTreeMap<LinkId, FakeLink>,
    /// If set, all new connections fail with this error.
    pub(crate) connect_error: Option<LinkError>,
    /// The messages sent since the last check.
    pub(crate) sent: Vec<SentMessage>,
}

impl SentMessage {
    pub(crate) fn vote_request(&self) -> Option<&VoteRequest> {
        let PeerMessage::Heartbeat { vote_request: request, .. } = &self.message else { return None };
        request.as_ref().filter(|request| request.kind == VoteKind::Vote)
    }
}

impl FakePeer {
    fn counting(voters: u64) -> Self {
        let reply = HeartbeatReply {
            seq: 0,
            role: Role::Secondary,
            priority: 100,
            state: State::Stopped,
            vote_reply: None,
            bound: None,
            bound_for: s(0),
            epoch: 0,
            voters,
            active_voters: voters,
            handover_refusal: None,
            is_pinned: false,
            is_renewed: false,
            waits_for_slot: false,
            is_forced: false,
            pause: None,
            missing_peers: Vec::new(),
            readiness: crate::readiness::Readiness::default(),
        };
        Self { away: None, is_mute: false, refuses: None, queued: Vec::new(), reply }
    }

    pub(crate) const fn set_status(&mut self, role: Role, state: State) {
        (self.reply.role, self.reply.state) = (role, state);
    }

    /// Makes this peer report that `holder` has renewed its vote.
    pub(crate) fn bind_to(&mut self, holder: &str) {
        (self.reply.bound, self.reply.bound_for, self.reply.is_renewed) = (Some(holder.to_string()), s(4), true);
    }

    fn answer(&self, id: LinkId, link: &mut FakeLink) -> Option<Input> {
        if self.is_mute {
            return None;
        }
        let (seq, request, pause) = &mut link.beat;
        let vote_reply = request.take().map(|request| VoteReply {
            round: request.round,
            highest_epoch: self.reply.epoch.max(request.epoch),
            refused: self.refuses.clone(),
            pinned: request.pinned && self.refuses.is_none(),
        });
        let (pause, waits_for_slot) =
            (self.reply.pause.clone().or(pause.clone()), self.queued.contains(&&*link.resource));
        Some(Input::LinkReply(
            id,
            HeartbeatReply { seq: *seq, vote_reply, pause, waits_for_slot, ..self.reply.clone() }.encode(),
        ))
    }
}

impl FakePeers {
    pub(super) fn of(config: &Config) -> Self {
        let voters = config.resources.first().map_or(0, |resource| Voters::of(resource).digest());
        let nodes = ["b", "c", "d", "e"].map(|node| (node.to_string(), FakePeer::counting(voters))).into();
        Self { nodes, links: BTreeMap::new(), connect_error: None, sent: Vec::new() }
    }

    fn at(&self, address: &Address) -> Result<(&String, &FakePeer), LinkError> {
        let found = self.nodes.iter().zip(2..).find(|(_, host)| address.text.ends_with(&format!("10.0.0.{host}")));
        let ((node, other), _) = found.ok_or_else(|| LinkError::Failed("no route".to_string()))?;
        other.away.clone().or(self.connect_error.clone()).map_or(Ok((node, other)), Err)
    }

    pub(super) fn answer(&mut self, now: Instant, action: &Action) -> Option<Input> {
        match action {
            Action::OpenLink(id, call) => Some(match self.at(&call.address) {
                Ok((node, _)) => {
                    let (node, Hello { resource, version, voters, .. }) =
                        (node.clone(), Hello::decode(&call.hello).unwrap());
                    self.links.insert(*id, FakeLink { node: node.clone(), resource, beat: (0, None, None) });
                    Input::LinkUp(*id, Welcome { protocol: 1, version, node, voters }.encode())
                }
                Err(error) => Input::LinkLost(*id, error),
            }),
            Action::SendOnLink(id, message) => {
                let (link, peer_message) = (self.links.get_mut(id)?, PeerMessage::decode(message, "a").unwrap());
                self.sent.push(SentMessage {
                    at: now,
                    to: link.node.clone(),
                    resource: link.resource.clone(),
                    message: peer_message.clone(),
                });
                let PeerMessage::Heartbeat { seq, vote_request: request, pause, .. } = peer_message else {
                    return None;
                };
                link.beat = (seq, request, pause);
                self.nodes[&link.node].answer(*id, link)
            }
            Action::CloseLink(id) => self.links.remove(id).and(None),
            Action::ServeLegacyPrimary { worker, link, from, .. } => {
                Some(Input::Legacy(*worker, LegacyInput::PrimaryConnected { link: *link, from: from.to_string() }))
            }
            Action::Legacy(id, action) => Some(Input::Legacy(*id, self.legacy_reply(action)?)),
            _ => None,
        }
    }

    fn legacy_reply(&self, action: &LegacyAction) -> Option<LegacyInput> {
        Some(match *action {
            LegacyAction::Connect(link, ref to) => LegacyInput::Link(
                link,
                match self.at(to) {
                    Ok((_, FakePeer { is_mute: true, .. })) => return None,
                    Ok(_) => SessionEvent::Up,
                    Err(LinkError::Refused(message)) => SessionEvent::Refused { message, priority: Some(1) },
                    Err(LinkError::Silent(why)) => SessionEvent::Silent(why),
                    Err(LinkError::Failed(why) | LinkError::NotListening(why) | LinkError::HandshakeFailed(why)) => {
                        SessionEvent::Failed(why)
                    }
                },
            ),
            LegacyAction::SendHeartbeat { link, seq, .. } => {
                LegacyInput::Link(link, SessionEvent::LegacyReply { seq, state: Ok(State::Stopped) })
            }
            LegacyAction::Poll(link, ref to) => {
                let answer = self.at(to).map(|(_, other)| (other.reply.role, other.reply.state));
                LegacyInput::Polled { link, answer: answer.map_err(|_| "no answer".to_string()) }
            }
            _ => return None,
        })
    }
}

impl DaemonBench {
    /// Modifies the named peers. Connected peers answer their last heartbeat again, so the daemon learns of the change
    /// at once.
    pub(crate) fn on(&mut self, nodes: &str, change: impl Fn(&mut FakePeer)) {
        for node in nodes.split_whitespace() {
            let other = self.others.nodes.get_mut(node).unwrap();
            change(other);
            for (id, link) in self.others.links.iter_mut().filter(|(_, link)| link.node == node) {
                self.inbox.extend(
                    other.away.clone().map(|error| Input::LinkLost(*id, error)).or_else(|| other.answer(*id, link)),
                );
            }
            self.others.links.retain(|_, link| link.node != node || other.away.is_none());
        }
        self.settle();
    }

    /// Makes the named peers unreachable. The daemon learns the reason when it next connects to them.
    pub(crate) fn lose(&mut self, nodes: &str, why: &str) {
        self.on(nodes, |other| other.away = Some(LinkError::Failed(why.to_string())));
    }

    pub(crate) fn without(mut self, nodes: &str) -> Self {
        self.lose(nodes, "no answer");
        self
    }

    /// Makes the named peers reachable again, and waits one heartbeat so that the daemon reconnects.
    pub(crate) fn regain(&mut self, nodes: &str) {
        self.on(nodes, |other| other.away = None);
        self.wait(s(1));
    }

    /// Returns the epoch of the daemon's first vote request since the last check.
    pub(crate) fn campaign_epoch(&self) -> Option<u64> {
        Some(self.others.sent.iter().find_map(SentMessage::vote_request)?.epoch)
    }

    pub(crate) fn is_campaigning(&self) -> bool {
        self.campaign_epoch().is_some()
    }

    pub(crate) fn has_sent(&self, peer_message: &PeerMessage) -> bool {
        self.others.sent.iter().any(|sent| sent.message == *peer_message)
    }

    /// Returns the release that the daemon has sent since the last check.
    pub(crate) fn released(&self) -> Option<&Release> {
        self.others
            .sent
            .iter()
            .find_map(|sent| if let PeerMessage::Release(release) = &sent.message { Some(release) } else { None })
    }

    /// Returns the successor named in that release.
    pub(crate) fn successor(&self) -> Option<&str> {
        self.released()?.successor.as_deref()
    }
}
