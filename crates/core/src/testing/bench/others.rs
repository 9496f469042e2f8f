//! The simulated peers `b` to `e` to which the daemon connects. They are secondaries that vote for it unless the test
//! says otherwise. They do not support bundles.

use super::*;
use crate::daemon::{LinkId, Loss};
use crate::lease::{Ask, Kind, Refusal, Release, Verdict};
use crate::pause::Pause;
use crate::wire::peer::{Heard, Hello, Said, Welcome};

pub(crate) struct Other {
    /// If set, connections to this peer fail with this error.
    pub(crate) away: Option<Loss>,
    /// If set, the peer answers no heartbeat. As a legacy node, it does not even answer a connection attempt.
    pub(crate) is_mute: bool,
    /// If set, the peer refuses its vote for this reason.
    pub(crate) refuses: Option<Refusal>,
    /// The resources that are waiting for a start slot on this peer.
    pub(crate) awaits: Vec<&'static str>,
    /// The template for the peer's heartbeat replies.
    pub(crate) says: Heard,
}

pub(super) struct Link {
    node: String,
    resource: String,
    /// The last heartbeat, including its vote request until that is answered.
    beat: (u64, Option<Ask>, Option<Pause>),
}

/// A message that the daemon has sent to a peer.
pub(crate) struct Sent {
    pub(crate) at: Instant,
    pub(crate) to: String,
    pub(crate) resource: String,
    pub(crate) said: Said,
}

pub(crate) struct Others {
    nodes: BTreeMap<String, Other>,
    pub(super) links: BTreeMap<LinkId, Link>,
    /// If set, all new connections fail with this error.
    pub(crate) turns_away: Option<Loss>,
    /// The messages sent since the last check.
    pub(crate) sent: Vec<Sent>,
}

impl Sent {
    pub(crate) fn asks_for_vote(&self) -> Option<&Ask> {
        let Said::Beat { ask, .. } = &self.said else { return None };
        ask.as_ref().filter(|ask| ask.kind == Kind::Vote)
    }
}

impl Other {
    fn counting(voters: u64) -> Self {
        let says = Heard {
            seq: 0,
            role: Role::Secondary,
            priority: 100,
            state: State::Stopped,
            verdict: None,
            bound: None,
            bound_for: s(0),
            epoch: 0,
            voters,
            in_force: voters,
            no_fetch: None,
            bound_kept: false,
            bound_holds: false,
            waits_for_turn: false,
            is_forced: false,
            pause: None,
            misses: Some(Vec::new()),
            unfit: crate::fitness::Unfit::default(),
        };
        Self { away: None, is_mute: false, refuses: None, awaits: Vec::new(), says }
    }

    pub(crate) const fn is(&mut self, role: Role, state: State) {
        (self.says.role, self.says.state) = (role, state);
    }

    /// Makes this peer report that `holder` has renewed its vote.
    pub(crate) fn is_bound_to(&mut self, holder: &str) {
        (self.says.bound, self.says.bound_for, self.says.bound_holds) = (Some(holder.to_string()), s(4), true);
    }

    fn answer(&self, id: LinkId, link: &mut Link) -> Option<Input> {
        if self.is_mute {
            return None;
        }
        let (seq, ask, pause) = &mut link.beat;
        let verdict = ask.take().map(|ask| Verdict {
            round: ask.round,
            highest: self.says.epoch.max(ask.epoch),
            refused: self.refuses.clone(),
            kept: ask.kept && self.refuses.is_none(),
        });
        let (pause, waits_for_turn) =
            (self.says.pause.clone().or(pause.clone()), self.awaits.contains(&&*link.resource));
        Some(Input::LinkSaid(id, Heard { seq: *seq, verdict, pause, waits_for_turn, ..self.says.clone() }.encode()))
    }
}

impl Others {
    pub(super) fn of(config: &Config) -> Self {
        let voters = config.resources.first().map_or(0, |resource| Voters::of(resource).digest());
        let nodes = ["b", "c", "d", "e"].map(|node| (node.to_string(), Other::counting(voters))).into();
        Self { nodes, links: BTreeMap::new(), turns_away: None, sent: Vec::new() }
    }

    fn at(&self, address: &Address) -> Result<(&String, &Other), Loss> {
        let found = self.nodes.iter().zip(2..).find(|(_, host)| address.text.ends_with(&format!("10.0.0.{host}")));
        let ((node, other), _) = found.ok_or_else(|| Loss::Failed("no route".to_string()))?;
        other.away.clone().or(self.turns_away.clone()).map_or(Ok((node, other)), Err)
    }

    pub(super) fn answer(&mut self, now: Instant, action: &Action) -> Option<Input> {
        match action {
            Action::OpenLink(id, call) => Some(match self.at(&call.address) {
                Ok((node, _)) => {
                    let (node, Hello { resource, version, voters, .. }) =
                        (node.clone(), Hello::decode(&call.hello).unwrap());
                    self.links.insert(*id, Link { node: node.clone(), resource, beat: (0, None, None) });
                    Input::LinkUp(*id, Welcome { protocol: 1, version, node, voters }.encode())
                }
                Err(loss) => Input::LinkLost(*id, loss),
            }),
            Action::SayOnLink(id, message) => {
                let (link, said) = (self.links.get_mut(id)?, Said::decode(message, "a").unwrap());
                self.sent.push(Sent {
                    at: now,
                    to: link.node.clone(),
                    resource: link.resource.clone(),
                    said: said.clone(),
                });
                let Said::Beat { seq, ask, pause, .. } = said else { return None };
                link.beat = (seq, ask, pause);
                self.nodes[&link.node].answer(*id, link)
            }
            Action::CloseLink(id) => self.links.remove(id).and(None),
            Action::Serve { worker, link, from, .. } => {
                Some(Input::Original(*worker, OriginalInput::PrimaryConnected { link: *link, from: from.to_string() }))
            }
            Action::Original(id, action) => Some(Input::Original(*id, self.as_original(action)?)),
            _ => None,
        }
    }

    fn as_original(&self, action: &OriginalAction) -> Option<OriginalInput> {
        Some(match *action {
            OriginalAction::Connect(link, ref to) => OriginalInput::Link(
                link,
                match self.at(to) {
                    Ok((_, Other { is_mute: true, .. })) => return None,
                    Ok(_) => SessionEvent::Up,
                    Err(Loss::Refused(message)) => SessionEvent::Refused { message, priority: Some(1) },
                    Err(Loss::Failed(why) | Loss::NotListening(why) | Loss::Unwelcome(why)) => {
                        SessionEvent::Failed(why)
                    }
                },
            ),
            OriginalAction::SendHeartbeat { link, seq, .. } => {
                OriginalInput::Link(link, SessionEvent::Answer { seq, state: Ok(State::Stopped) })
            }
            OriginalAction::Poll(link, ref to) => {
                let answer = self.at(to).map(|(_, other)| (other.says.role, other.says.state));
                OriginalInput::Polled { link, answer: answer.map_err(|_| "no answer".to_string()) }
            }
            _ => return None,
        })
    }
}

impl DaemonBench {
    /// Modifies the named peers. Connected peers answer their last heartbeat again, so the daemon learns of the change
    /// at once.
    pub(crate) fn on(&mut self, nodes: &str, change: impl Fn(&mut Other)) {
        for node in nodes.split_whitespace() {
            let other = self.others.nodes.get_mut(node).unwrap();
            change(other);
            for (id, link) in self.others.links.iter_mut().filter(|(_, link)| link.node == node) {
                self.inbox.extend(
                    other.away.clone().map(|loss| Input::LinkLost(*id, loss)).or_else(|| other.answer(*id, link)),
                );
            }
            self.others.links.retain(|_, link| link.node != node || other.away.is_none());
        }
        self.settle();
    }

    /// Makes the named peers unreachable. The daemon learns the reason when it next connects to them.
    pub(crate) fn lose(&mut self, nodes: &str, why: &str) {
        self.on(nodes, |other| other.away = Some(Loss::Failed(why.to_string())));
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
    pub(crate) fn stands_for(&self) -> Option<u64> {
        Some(self.others.sent.iter().find_map(Sent::asks_for_vote)?.epoch)
    }

    pub(crate) fn stands(&self) -> bool {
        self.stands_for().is_some()
    }

    pub(crate) fn has_said(&self, said: &Said) -> bool {
        self.others.sent.iter().any(|sent| sent.said == *said)
    }

    /// Returns the release that the daemon has sent since the last check.
    pub(crate) fn released(&self) -> Option<&Release> {
        self.others
            .sent
            .iter()
            .find_map(|sent| if let Said::Release(release) = &sent.said { Some(release) } else { None })
    }

    /// Returns the successor named in that release.
    pub(crate) fn successor(&self) -> Option<&str> {
        self.released()?.successor.as_deref()
    }
}
