//! A test harness for lease mode: a role machine and its worker, with simulated peers that reply to it.

use super::*;
use crate::lease::holder::LeaseHolder;
use crate::lease::{Grant, LeaseTerms, Refusal, VoteKind, VoteReply, VoteRequest, Voters};
use crate::pause::Pause;
use crate::readiness::Readiness;
use crate::role::LeaseSetup;
use crate::role::peer_voter_sets::PeerVoterSets;
use crate::wire::peer::{HeartbeatReply, PeerMessage};

/// Builds the configuration of the local node `a` with the given peers: heartbeat 1 s, timeout 2 s, lease 3 s and stop
/// budget 1 s. `inside` adds settings to the resource, and `here` to its section for this node.
pub(crate) fn lease_config(nodes: &[&str], here: &str, inside: &str) -> Config {
    let all: Vec<(&str, String)> = ["a"]
        .iter()
        .chain(nodes)
        .map(|node| (*node, format!("tcp4://10.0.0.{}", node.as_bytes()[0] - b'a' + 1)))
        .collect();
    let section = |(node, _): &(&str, String)| {
        let others = all.iter().filter(|(other, _)| other != node).map(|(_, address)| format!(" {address}"));
        let others: String = others.collect();
        let remotes = if others.is_empty() { " none" } else { &others };
        format!("on {node} {{ remote{remotes} {} }}\n", if *node == "a" { here } else { "" })
    };
    let sections: String = all.iter().map(section).collect();
    config_of(&format!(
        "heartbeat_interval 1 timeout 2 start_timeout 60 status_timeout 5 hook_timeout 20\n\
         resource {RESOURCE} {{ exec /r\n{inside}\n{sections} }}"
    ))
}

/// Returns the known voter sets if `b` has reported this digest; `None` means that `b` has never been heard.
pub(crate) fn voter_sets_of_b(voters: Option<u64>) -> PeerVoterSets {
    let mut counts = PeerVoterSets::default();
    voters.into_iter().for_each(|voters| counts.set("b", Some(voters)));
    counts
}

/// A simulated peer.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPeer {
    pub(crate) node: String,
    address: Address,
    pub(crate) link: Option<SessionId>,
    /// Whether the peer accepts connections.
    pub(crate) is_up: bool,
    /// Whether the peer stays silent although it is connected.
    pub(crate) is_mute: bool,
    pub(crate) role: Role,
    pub(crate) state: State,
    pub(crate) priority: i32,
    /// If set, the peer refuses its vote for this reason.
    pub(crate) refuses: Option<Refusal>,
    pub(crate) epoch: u64,
    pub(crate) voters: u64,
    /// If set, the peer does not report its active voter set.
    pub(crate) is_unsettled: bool,
    /// Whether the peer's vote is pinned to this node.
    pub(crate) is_pinned: bool,
    /// Whether the peer reports that it is waiting for a start slot.
    pub(crate) waits_for_slot: bool,
    pub(crate) is_forced: bool,
    pub(crate) pause: Option<Pause>,
    /// The nodes that the peer has lost contact with.
    pub(crate) missing_peers: Vec<crate::wire::peer::MissedNode>,
    pub(crate) readiness: Readiness,
}

/// A role machine on node `a`, with peers that reply at once.
pub(crate) struct Cluster {
    pub(crate) bench: Bench,
    pub(crate) peers: Vec<ClusterPeer>,
    /// If set, the local voter refuses for this reason.
    pub(crate) refuses: Option<Refusal>,
    /// All actions of the role machine and its worker.
    pub(crate) log: Vec<(Duration, Action)>,
}

impl Cluster {
    /// Creates a cluster of the nodes `a`, `b` and `c`. The nodes in `up` are reachable secondaries.
    pub(crate) fn new(role: Role, up: &[&str], here: &str, inside: &str) -> Self {
        let resource = lease_config(&["b", "c"], here, inside).resources.remove(0);
        Self::of(role, resource, up)
    }

    pub(crate) fn of(role: Role, resource: Resource, up: &[&str]) -> Self {
        Self::with_grant(role, resource, up, None)
    }

    /// Creates a primary whose previous worker has died and left the resource running, under a lease that ends after
    /// `left`.
    pub(crate) fn left_running(left: Duration, up: &[&str]) -> Self {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let lease = LeaseSetup { holder: LeaseHolder::recovered(Some(START + left), None), ..Self::part(None) };
        Self::with_part(Role::Primary, resource, up, lease, Script { runs: true, ..Script::GOOD })
    }

    /// Creates a primary that has won epoch 5, with `left` remaining on its lease.
    pub(crate) fn granted(left: Duration, up: &[&str]) -> Self {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let grant = Grant { epoch: 5, until: START + left, terms: LeaseTerms::with_stop(s(3), s(1)) };
        Self::with_grant(Role::Primary, resource, up, Some(grant))
    }

    /// Creates a primary that finds its paused resource left running by an earlier worker, with votes pinned until
    /// `pinned_until`.
    pub(crate) fn paused_since(pause: Pause, pinned_until: Instant, up: &[&str]) -> Self {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let part = LeaseSetup { pause, holder: LeaseHolder::recovered(Some(pinned_until), None), ..Self::part(None) };
        Self::with_part(Role::Primary, resource, up, part, Script { runs: true, ..Script::GOOD })
    }

    pub(crate) fn part(grant: Option<Grant>) -> LeaseSetup {
        LeaseSetup { holder: LeaseHolder::default().with_grant(grant), seed: 7, ..LeaseSetup::default() }
    }

    fn with_grant(role: Role, resource: Resource, up: &[&str], grant: Option<Grant>) -> Self {
        Self::with_part(role, resource, up, Self::part(grant), Script::GOOD)
    }

    pub(crate) fn with_part(role: Role, resource: Resource, up: &[&str], part: LeaseSetup, script: Script) -> Self {
        let voters = Voters::of(&resource).digest();
        let peer = |node: &str| ClusterPeer {
            node: node.to_string(),
            address: address(&format!("tcp4://10.0.0.{}", node.as_bytes()[0] - b'a' + 1)),
            link: None,
            is_up: up.contains(&node),
            is_mute: false,
            role: Role::Secondary,
            state: State::Stopped,
            priority: 100,
            refuses: None,
            epoch: 0,
            voters,
            is_unsettled: false,
            is_pinned: false,
            waits_for_slot: false,
            is_forced: false,
            pause: None,
            missing_peers: Vec::new(),
            readiness: Readiness::default(),
        };
        let peers = ["b", "c", "d"].map(peer).into();
        let setup =
            RoleSetup { resource: resource.into(), lease: Some(part), uses_lease: true, ..super::role_setup(role, "") };
        let mut cluster = Self { bench: Bench::of(setup, Some(script)), peers, refuses: None, log: Vec::new() };
        cluster.settle();
        cluster
    }

    pub(crate) fn peer(&mut self, node: &str) -> &mut ClusterPeer {
        self.peers.iter_mut().find(|peer| peer.node == node).unwrap()
    }

    fn of_link(&self, link: SessionId) -> Option<&ClusterPeer> {
        self.peers.iter().find(|peer| peer.link == Some(link))
    }

    /// Processes actions and replies until none are left.
    pub(crate) fn settle(&mut self) {
        while !self.bench.actions.is_empty() {
            for (at, action) in core::mem::take(&mut self.bench.actions) {
                self.log.push((at, action.clone()));
                if self.bench.exit_reason.is_none() {
                    self.react(action);
                }
            }
        }
    }

    fn react(&mut self, action: Action) {
        match action {
            Action::Connect(link, to) => {
                let peer = self.peers.iter_mut().find(|peer| peer.address == to && peer.is_up);
                let event = match peer {
                    Some(peer) => {
                        peer.link = Some(link);
                        SessionEvent::Welcome(peer.node.clone())
                    }
                    None => SessionEvent::Failed("no route".to_string()),
                };
                self.bench.session_event(link, event);
            }
            Action::Send(link, PeerMessage::Heartbeat { seq, vote_request: request, .. }) => {
                if let Some(reply) =
                    self.of_link(link).filter(|peer| !peer.is_mute).map(|peer| peer.answer(seq, request.as_ref()))
                {
                    self.bench.session_event(link, SessionEvent::Reply(Box::new(reply)));
                }
            }
            Action::RequestVote(request) => {
                let vote_reply = VoteReply {
                    round: request.round,
                    highest_epoch: request.epoch,
                    refused: self.refuses.clone(),
                    pinned: request.pinned && self.refuses.is_none(),
                };
                self.bench.order(RoleCall::VoteReply(vote_reply));
            }
            Action::Disconnect(link) => {
                self.peers.iter_mut().filter(|peer| peer.link == Some(link)).for_each(|peer| peer.link = None);
            }
            _ => {}
        }
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        let until = self.bench.now + span;
        while self.bench.exit_reason.is_none()
            && let Some(deadline) = self.bench.worker.next_deadline().filter(|deadline| *deadline <= until)
        {
            self.bench.now = deadline;
            self.give(Input::Timer);
        }
        self.bench.now = until;
    }

    pub(crate) fn give(&mut self, input: Input) {
        if self.bench.exit_reason.is_none() {
            self.bench.give(input);
            self.settle();
        }
    }

    pub(crate) fn order(&mut self, order: RoleCall) {
        self.give(Input::Call(order));
    }

    /// Takes the actions since the last check, each with the time since the start.
    pub(crate) fn take(&mut self) -> Vec<(Duration, Action)> {
        core::mem::take(&mut self.log)
    }

    /// Returns the messages sent to a peer since the last check, without clearing the log.
    pub(crate) fn sent_to(&self, node: &str) -> Vec<(Duration, PeerMessage)> {
        let peer = self.peers.iter().find(|peer| peer.node == node).unwrap();
        self.log
            .iter()
            .filter_map(|(at, action)| match action {
                Action::Send(link, message) if Some(*link) == peer.link => Some((*at, message.clone())),
                _ => None,
            })
            .collect()
    }

    /// Returns the vote requests of this kind made to the local voter, with their times.
    pub(crate) fn vote_requests(&self, kind: VoteKind) -> Vec<(Duration, VoteRequest)> {
        self.log
            .iter()
            .filter_map(|(at, action)| match action {
                Action::RequestVote(request) if request.kind == kind => Some((*at, request.clone())),
                _ => None,
            })
            .collect()
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.log
            .iter()
            .filter_map(|(_, action)| match action {
                Action::Event(event) => Some(event.clone()),
                _ => None,
            })
            .collect()
    }

    pub(crate) fn hooks(&self) -> Vec<(Duration, Hook)> {
        self.log
            .iter()
            .filter_map(|(at, action)| match action {
                Action::RunHook(call) => Some((*at, call.hook)),
                _ => None,
            })
            .collect()
    }

    /// Counts the matching actions.
    pub(crate) fn count(&self, is: impl Fn(&Action) -> bool) -> usize {
        self.log.iter().filter(|(_, action)| is(action)).count()
    }

    pub(crate) fn quorum(&self) -> &crate::role::Quorum {
        self.bench.machine().quorum().unwrap()
    }
}

impl ClusterPeer {
    pub(crate) fn answer(&self, seq: u64, request: Option<&VoteRequest>) -> HeartbeatReply {
        let bound = match &self.refuses {
            Some(Refusal::Bound { holder, left }) => Some((holder.clone(), *left)),
            Some(Refusal::Pinned { holder }) => Some((holder.clone(), Duration::ZERO)),
            _ if self.is_pinned => Some(("a".to_string(), Duration::ZERO)),
            _ => None,
        };
        HeartbeatReply {
            seq,
            role: self.role,
            priority: self.priority,
            state: self.state,
            vote_reply: request.map(|request| VoteReply {
                round: request.round,
                highest_epoch: self.epoch.max(request.epoch),
                refused: self.refuses.clone(),
                pinned: request.pinned && self.refuses.is_none(),
            }),
            bound: bound.as_ref().map(|(holder, _)| holder.clone()),
            bound_for: bound.map_or(Duration::ZERO, |(_, left)| left),
            epoch: self.epoch,
            voters: self.voters,
            active_voters: if self.is_unsettled { 0 } else { self.voters },
            handover_refusal: None,
            is_pinned: matches!(self.refuses, Some(Refusal::Pinned { .. })) || self.is_pinned,
            is_renewed: false,
            waits_for_slot: self.waits_for_slot,
            is_forced: self.is_forced,
            pause: self.pause.clone(),
            missing_peers: self.missing_peers.clone(),
            readiness: self.readiness.clone(),
        }
    }
}
