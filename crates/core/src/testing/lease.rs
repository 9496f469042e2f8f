//! A test harness for lease mode: a role machine and its worker, with simulated peers that reply to it.

use super::*;
use crate::fitness::Unfit;
use crate::lease::counts::Counts;
use crate::lease::{Ask, Grant, Kind, Refusal, Terms, Verdict, Voters};
use crate::pause::Pause;
use crate::tenure::LeasePart;
use crate::wire::peer::{Heard, Said};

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
pub(crate) fn counts_of_b(voters: Option<u64>) -> Counts {
    let mut counts = Counts::default();
    voters.into_iter().for_each(|voters| counts.note("b", Some(voters)));
    counts
}

/// A simulated peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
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
    pub(crate) keeps: bool,
    /// Whether the peer reports that it is waiting for a start slot.
    pub(crate) waits_for_turn: bool,
    pub(crate) is_forced: bool,
    pub(crate) pause: Option<Pause>,
    /// The nodes that the peer has lost contact with.
    pub(crate) misses: Vec<crate::fence::Missed>,
    pub(crate) unfit: Unfit,
}

/// A role machine on node `a`, with peers that reply at once.
pub(crate) struct Cluster {
    pub(crate) bench: Bench,
    pub(crate) peers: Vec<Peer>,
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
        let lease = LeasePart { keep_until: Some(START + left), ..Self::part(None) };
        Self::with_part(Role::Primary, resource, up, lease, Script { runs: true, ..Script::GOOD })
    }

    /// Creates a primary that has won epoch 5, with `left` remaining on its lease.
    pub(crate) fn granted(left: Duration, up: &[&str]) -> Self {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let grant = Grant { epoch: 5, until: START + left, terms: Terms::with_stop(s(3), s(1)) };
        Self::with_grant(Role::Primary, resource, up, Some(grant))
    }

    /// Creates a primary that finds its paused resource left running by an earlier worker, with votes pinned until
    /// `kept_until`.
    pub(crate) fn paused_since(pause: Pause, kept_until: Instant, up: &[&str]) -> Self {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let part = LeasePart { pause, keep_until: Some(kept_until), ..Self::part(None) };
        Self::with_part(Role::Primary, resource, up, part, Script { runs: true, ..Script::GOOD })
    }

    pub(crate) fn part(grant: Option<Grant>) -> LeasePart {
        LeasePart { grant, seed: 7, ..LeasePart::default() }
    }

    fn with_grant(role: Role, resource: Resource, up: &[&str], grant: Option<Grant>) -> Self {
        Self::with_part(role, resource, up, Self::part(grant), Script::GOOD)
    }

    pub(crate) fn with_part(role: Role, resource: Resource, up: &[&str], part: LeasePart, script: Script) -> Self {
        let voters = Voters::of(&resource).digest();
        let peer = |node: &str| Peer {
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
            keeps: false,
            waits_for_turn: false,
            is_forced: false,
            pause: None,
            misses: Vec::new(),
            unfit: Unfit::default(),
        };
        let peers = ["b", "c", "d"].map(peer).into();
        let assignment =
            Assignment { resource: resource.into(), lease: Some(part), in_haste: true, ..super::assignment(role, "") };
        let mut cluster = Self { bench: Bench::of(assignment, Some(script)), peers, refuses: None, log: Vec::new() };
        cluster.settle();
        cluster
    }

    pub(crate) fn peer(&mut self, node: &str) -> &mut Peer {
        self.peers.iter_mut().find(|peer| peer.node == node).unwrap()
    }

    fn of_link(&self, link: SessionId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.link == Some(link))
    }

    /// Processes actions and replies until none are left.
    pub(crate) fn settle(&mut self) {
        while !self.bench.actions.is_empty() {
            for (at, action) in core::mem::take(&mut self.bench.actions) {
                self.log.push((at, action.clone()));
                if self.bench.farewell.is_none() {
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
                self.bench.news(link, event);
            }
            Action::Say(link, Said::Beat { seq, ask, .. }) => {
                if let Some(heard) =
                    self.of_link(link).filter(|peer| !peer.is_mute).map(|peer| peer.answer(seq, ask.as_ref()))
                {
                    self.bench.news(link, SessionEvent::Heard(Box::new(heard)));
                }
            }
            Action::Ask(ask) => {
                let verdict = Verdict {
                    round: ask.round,
                    highest: ask.epoch,
                    refused: self.refuses.clone(),
                    kept: ask.kept && self.refuses.is_none(),
                };
                self.bench.order(Order::Verdict(verdict));
            }
            Action::Disconnect(link) => {
                self.peers.iter_mut().filter(|peer| peer.link == Some(link)).for_each(|peer| peer.link = None);
            }
            _ => {}
        }
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        let until = self.bench.now + span;
        while self.bench.farewell.is_none()
            && let Some(deadline) = self.bench.worker.next_deadline().filter(|deadline| *deadline <= until)
        {
            self.bench.now = deadline;
            self.give(Input::Timer);
        }
        self.bench.now = until;
    }

    pub(crate) fn give(&mut self, input: Input) {
        if self.bench.farewell.is_none() {
            self.bench.give(input);
            self.settle();
        }
    }

    pub(crate) fn order(&mut self, order: Order) {
        self.give(Input::Order(order));
    }

    /// Takes the actions since the last check, each with the time since the start.
    pub(crate) fn take(&mut self) -> Vec<(Duration, Action)> {
        core::mem::take(&mut self.log)
    }

    /// Returns the messages sent to a peer since the last check, without clearing the log.
    pub(crate) fn said(&self, node: &str) -> Vec<(Duration, Said)> {
        let peer = self.peers.iter().find(|peer| peer.node == node).unwrap();
        self.log
            .iter()
            .filter_map(|(at, action)| match action {
                Action::Say(link, said) if Some(*link) == peer.link => Some((*at, said.clone())),
                _ => None,
            })
            .collect()
    }

    /// Returns the vote requests of this kind made to the local voter, with their times.
    pub(crate) fn asked(&self, kind: Kind) -> Vec<(Duration, Ask)> {
        self.log
            .iter()
            .filter_map(|(at, action)| match action {
                Action::Ask(ask) if ask.kind == kind => Some((*at, ask.clone())),
                _ => None,
            })
            .collect()
    }

    pub(crate) fn told(&self) -> Vec<Event> {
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

    pub(crate) fn lease(&self) -> &crate::tenure::Members {
        self.bench.tenure().members().unwrap()
    }
}

impl Peer {
    pub(crate) fn answer(&self, seq: u64, ask: Option<&Ask>) -> Heard {
        let bound = match &self.refuses {
            Some(Refusal::Bound { holder, left }) => Some((holder.clone(), *left)),
            Some(Refusal::Kept { holder }) => Some((holder.clone(), Duration::ZERO)),
            _ if self.keeps => Some(("a".to_string(), Duration::ZERO)),
            _ => None,
        };
        Heard {
            seq,
            role: self.role,
            priority: self.priority,
            state: self.state,
            verdict: ask.map(|ask| Verdict {
                round: ask.round,
                highest: self.epoch.max(ask.epoch),
                refused: self.refuses.clone(),
                kept: ask.kept && self.refuses.is_none(),
            }),
            bound: bound.as_ref().map(|(holder, _)| holder.clone()),
            bound_for: bound.map_or(Duration::ZERO, |(_, left)| left),
            epoch: self.epoch,
            voters: self.voters,
            in_force: if self.is_unsettled { 0 } else { self.voters },
            no_fetch: None,
            bound_kept: matches!(self.refuses, Some(Refusal::Kept { .. })) || self.keeps,
            bound_holds: false,
            waits_for_turn: self.waits_for_turn,
            is_forced: self.is_forced,
            pause: self.pause.clone(),
            misses: Some(self.misses.clone()),
            unfit: self.unfit.clone(),
        }
    }
}
