//! An exhaustive search of two nodes with `primary_needs_peer off`, built from the real voter, claim and casting vote.
//!
//! The model has no clock. A pinned vote never expires, and a node's own vote is free as soon as it runs nothing,
//! which is the worst case. Any message may be lost.

use hastmon_config::time::{Duration, Instant};
use hastmon_lease::casting_vote::CastingVote;
use hastmon_lease::claim::Claim;
use hastmon_lease::record::VoteRecord;
use hastmon_lease::voter::Voter;
use hastmon_lease::{LeaseTerms, VoteReply, VoteRequest, Voters};
use stateright::{Checker as _, HasDiscoveries, Model, Property};

const NAMES: [&str; 2] = ["a", "b"];
const NOW: Instant = Instant::from_nanos(0);
const TERMS: LeaseTerms = LeaseTerms::with_stop(Duration::from_secs(3), Duration::from_secs(1));
const ONE_PRIMARY: &str = "never two primaries";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// K2 is broken: the casting vote outlasts a vote for the peer.
    KeptAfterVoting,
    /// K3 is broken: every primary records the casting vote.
    AlwaysDurable,
    /// K4 is broken.
    AlwaysAnnounces,
    /// A8 does not hold.
    SurvivorIsReplaced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Elect { is_answered: bool },
    ElectAlone,
    Stop { is_heard: bool },
    NoticePeerOff,
    HearPeer,
    Write,
    ShutDown,
    LosePower,
    LoseRecord,
    Boot,
    TakeOver,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    name: &'static str,
    voter: Voter,
    casting: CastingVote,
    disk: Option<VoteRecord>,
    is_up: bool,
    runs: bool,
    has_peer_left: bool,
    /// The node has known its peer to be off, and has written no record without the casting vote since.
    is_survivor: bool,
}

fn voters() -> Voters {
    Voters::new(NAMES.map(String::from))
}

impl Node {
    /// A host that is off. Without a record, its voter does not even wait.
    fn off(name: &'static str, disk: Option<VoteRecord>, is_survivor: bool) -> Self {
        let mut casting = CastingVote::default();
        if let Some(record) = &disk {
            casting.recover(record);
        }
        let (voter, is_survivor) = (Voter::new(NOW, voters(), disk.clone()), is_survivor && casting.is_durable());
        Self { name, voter, casting, disk, is_up: false, runs: false, has_peer_left: false, is_survivor }
    }

    fn write(&mut self) {
        let record = self.casting.begin_write(self.name, self.voter.record(NOW).unwrap());
        self.voter.recorded(&record);
        self.casting.on_written(&record);
        self.is_survivor &= record.has_casting_vote;
        self.disk = Some(record);
    }

    fn vote(&mut self, request: &VoteRequest) -> VoteReply {
        let decision =
            self.voter.on_request(NOW, &VoteRequest { pinned: request.node != self.name, ..request.clone() });
        if decision.record.is_some() {
            self.write();
        }
        decision.reply
    }

    fn free_vote_from(&mut self, node: &str) {
        if let Some(epoch) = self.voter.bound(NOW).filter(|vote| vote.holder == node).map(|vote| vote.epoch) {
            self.voter.on_fenced(NOW, node, epoch);
        }
    }

    fn become_survivor(&mut self) {
        self.casting.take_durably();
        self.is_survivor = true;
    }
}

struct PairModel {
    max_epoch: u64,
    flaw: Option<Flaw>,
}

impl PairModel {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn elect(&self, me: &mut Node, peer: &mut Node, step: Step) {
        let mut claim = Claim::new(me.name, voters(), TERMS);
        claim.observe_epoch(me.voter.highest_epoch());
        if step == Step::ElectAlone {
            claim.assume_vote_of(peer.name.into());
        }
        let request = claim.campaign(NOW, NAMES.map(String::from));
        claim.on_reply(NOW, me.name, &me.vote(&request));
        if let Step::Elect { is_answered } = step {
            let (had_casting_vote, reply) = (peer.casting.is_held(), peer.vote(&request));
            peer.has_peer_left = false;
            if had_casting_vote && self.has(Flaw::KeptAfterVoting) {
                peer.casting.take();
            }
            if is_answered {
                claim.on_reply(NOW, peer.name, &reply);
            }
            if claim.holds(NOW) && self.has(Flaw::AlwaysDurable) {
                me.casting.take_durably();
            } else if claim.holds(NOW) {
                me.casting.take();
            }
        }
        me.runs = claim.holds(NOW);
    }
}

impl Model for PairModel {
    type State = [Node; 2];
    type Action = (bool, Step);

    fn init_states(&self) -> Vec<Self::State> {
        vec![NAMES.map(|name| Node::off(name, None, false))]
    }

    fn actions(&self, [a, b]: &Self::State, actions: &mut Vec<Self::Action>) {
        for (is_a, me, peer) in [(true, a, b), (false, b, a)] {
            if !me.is_up {
                actions.extend([(is_a, Step::Boot), (is_a, Step::LoseRecord)]);
                continue;
            }
            let may_campaign = !me.runs && me.voter.highest_epoch() < self.max_epoch;
            let may_announce = me.casting.may_announce_shutdown() || self.has(Flaw::AlwaysAnnounces);
            let steps = [
                (Step::Elect { is_answered: true }, may_campaign && peer.is_up),
                (Step::Elect { is_answered: false }, may_campaign && peer.is_up),
                (Step::ElectAlone, may_campaign && (me.casting.is_held() || me.has_peer_left)),
                (Step::Stop { is_heard: true }, peer.is_up),
                (Step::Stop { is_heard: false }, true),
                (Step::NoticePeerOff, me.runs && me.has_peer_left),
                (Step::HearPeer, peer.is_up && me.casting.is_durable()),
                (Step::Write, me.casting.needs_write()),
                (Step::ShutDown, !me.runs && peer.is_up && may_announce),
                (Step::LosePower, true),
                (Step::TakeOver, !peer.is_up && (!peer.is_survivor || self.has(Flaw::SurvivorIsReplaced))),
            ];
            actions.extend(steps.into_iter().filter(|(_, is_possible)| *is_possible).map(|(step, _)| (is_a, step)));
        }
    }

    fn next_state(&self, state: &Self::State, (is_a, step): Self::Action) -> Option<Self::State> {
        let [mut a, mut b] = state.clone();
        let (me, peer) = if is_a { (&mut a, &mut b) } else { (&mut b, &mut a) };
        match step {
            Step::Elect { .. } | Step::ElectAlone => self.elect(me, peer, step),
            Step::Stop { is_heard } => {
                me.runs = false;
                me.free_vote_from(me.name);
                if is_heard {
                    peer.free_vote_from(me.name);
                }
            }
            Step::NoticePeerOff => me.become_survivor(),
            Step::HearPeer => me.casting.on_contact(),
            Step::Write => me.write(),
            Step::ShutDown => {
                peer.free_vote_from(me.name);
                peer.has_peer_left = true;
                *me = Node::off(me.name, me.disk.take(), me.is_survivor);
            }
            Step::LosePower => *me = Node::off(me.name, me.disk.take(), me.is_survivor),
            Step::LoseRecord => *me = Node::off(me.name, None, false),
            Step::Boot => me.is_up = true,
            Step::TakeOver => {
                me.free_vote_from(peer.name);
                me.become_survivor();
            }
        }
        Some([a, b])
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_PRIMARY, |_, [a, b]| !(a.runs && b.runs)),
            Property::<Self>::sometimes("a survivor runs alone", |_, [a, b]| a.runs && a.is_survivor && !b.is_up),
        ]
    }
}

fn search(max_epoch: u64) {
    let checker = PairModel { max_epoch, flaw: None }.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn two_nodes_are_never_both_primary() {
    search(3);
}

#[test]
fn each_broken_rule_of_the_casting_vote_gives_two_primaries() {
    for flaw in [Flaw::KeptAfterVoting, Flaw::AlwaysDurable, Flaw::AlwaysAnnounces, Flaw::SurvivorIsReplaced] {
        let checker = PairModel { max_epoch: 3, flaw: Some(flaw) }.checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(ONE_PRIMARY).is_some(), "{flaw:?}");
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "a larger search, which needs an optimised build"]
    fn two_nodes_are_never_both_primary_in_more_epochs() {
        search(8);
    }
}
