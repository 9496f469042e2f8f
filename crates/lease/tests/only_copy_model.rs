//! An exhaustive search for two primaries while the only in-sync copy pins its votes (rules O1 to O4 of
//! `docs/internals/lease.md`).
//!
//! Node a holds the lease with the only copy, b has missed its removal from the set, and w is the witness. The voters,
//! their sets and the claim are the daemon's own types. Messages are lost, delayed and reordered. Replication is
//! asynchronous, so no rule of the set keeps b from winning.

#![cfg(test)]

use hastmon_config::time::{Duration, Instant};
use hastmon_lease::claim::{Claim, Pin};
use hastmon_lease::in_sync::InSyncSet;
use hastmon_lease::in_sync::voter::{Candidate, Forcing, InSyncVoter};
use hastmon_lease::record::VoteRecord;
use hastmon_lease::voter::Voter;
use hastmon_lease::{FOREVER, LeaseTerms, VoteReply, VoteRequest, Voters};
use hastmon_replica::{CopyId, Member};
use stateright::{Checker as _, HasDiscoveries, Model, Property};

const ONE_PRIMARY: &str = "never two primaries";
const OUTLASTS: &str = "the only copy runs after its last renewal has expired";
const FAILS_OVER: &str = "the standby takes over";

const NAMES: [&str; 3] = ["a", "b", "w"];
const A: usize = 0;
const B: usize = 1;
const W: usize = 2;
const TERMS: LeaseTerms = LeaseTerms::with_stop(Duration::from_secs(1), Duration::from_secs(1));
/// One step of the clock. A vote that is not pinned outlasts one, and the lease does not.
const TICK: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    ProposesWhilePinned,
    FreesTheVoteAtOnce,
    VotesWithoutSet,
    ForgetsThePinAtRestart,
}

/// How many of each event a search includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    ticks: u8,
    renewals: u8,
    changes: u8,
    /// Restarts of the holder's daemon or of the witness, with or without its record.
    restarts: u8,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    budget: Budget,
    flaw: Option<Flaw>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    now: Instant,
    claim: Claim,
    voters: Vec<(Voter, InSyncVoter)>,
    requests: Vec<(usize, VoteRequest, InSyncSet)>,
    replies: Vec<(usize, VoteReply)>,
    left: Budget,
    has_b_won: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tick,
    Renew,
    Request(usize),
    Reply(usize),
    /// Adds b to the set, or removes it.
    Change,
    Spread {
        from: usize,
        to: usize,
    },
    RestartHolder,
    RestartWitness {
        has_record: bool,
    },
    ElectB,
}

fn all_voters() -> Voters {
    Voters::new(NAMES.map(String::from))
}

/// Odd versions have both copies, and even ones only that of a.
fn set(version: u64) -> InSyncSet {
    let nodes = if version.is_multiple_of(2) { &NAMES[..1] } else { &NAMES[..2] };
    let members = nodes.iter().map(|node| Member { node: (*node).into(), copy: CopyId(0) }).collect();
    InSyncSet { epoch: 1, version, members, ..InSyncSet::default() }
}

fn spend(count: &mut u8) -> Option<()> {
    count.checked_sub(1).map(|left| *count = left)
}

impl World {
    fn newest(&self, at: usize) -> Option<InSyncSet> {
        self.voters[at].1.newest().cloned()
    }

    fn vote(&mut self, at: usize, request: &VoteRequest) -> VoteReply {
        let voter = &mut self.voters[at].0;
        let decision = voter.on_request(self.now, request);
        decision.record.iter().for_each(|record| voter.recorded(record));
        decision.reply
    }

    fn may_run_on_a(&self) -> bool {
        self.claim.until().is_some_and(|until| self.now < until + TERMS.budget.span)
    }
}

impl Scenario {
    fn learn(&self, world: &mut World, at: usize, set: &InSyncSet, is_from_holder: bool) {
        let (voter, sets) = &mut world.voters[at];
        sets.learn(set, is_from_holder, Forcing::None);
        let Some(newest) = sets.newest() else { return };
        let was_pinned = voter.bound(world.now).is_some_and(|bound| bound.pinned);
        voter.observe_set(world.now, newest);
        if self.flaw == Some(Flaw::FreesTheVoteAtOnce) && was_pinned && newest.has_member_besides("a") {
            voter.on_relayed_release(world.now, "a", 1);
        }
    }

    fn renew(&self, world: &mut World) -> Option<()> {
        let newest = world.newest(A).filter(|_| world.claim.holds(world.now))?;
        let is_committed = [B, W].iter().any(|at| world.newest(*at).as_ref() == Some(&newest));
        let is_only_copy = !newest.has_member_besides("a") && (is_committed || world.claim.has_only_copy_pins());
        world.claim.set_pinning(is_only_copy.then_some(Pin::OnlyCopy));
        let request = world.claim.renew(world.now)?;
        let own = world.vote(A, &request);
        world.claim.on_reply(world.now, "a", &own);
        world.requests.extend([B, W].map(|to| (to, request.clone(), newest.clone())));
        Some(())
    }

    fn change(&self, world: &mut World) -> Option<()> {
        let next = set(world.newest(A).filter(|_| world.claim.holds(world.now))?.version + 1);
        if next.has_member_besides("a") && self.flaw != Some(Flaw::ProposesWhilePinned) {
            world.claim.end_only_copy_pins(world.now);
        }
        self.learn(world, A, &next, true);
        Some(())
    }

    fn restart_witness(&self, world: &mut World, has_record: bool) -> Option<()> {
        let record = VoteRecord::from_text(&world.voters[W].0.record(world.now)?.to_text()).unwrap();
        let pinned = record.pinned && self.flaw != Some(Flaw::ForgetsThePinAtRestart);
        world.voters[W] = match has_record {
            true => {
                (Voter::new(world.now, all_voters(), Some(VoteRecord { pinned, ..record })), world.voters[W].1.clone())
            }
            false => (Voter::without_record(world.now, all_voters(), TERMS.hold()), InSyncVoter::default()),
        };
        Some(())
    }

    /// The best case for b: it asks itself and w at the same instant, and needs no time to start.
    fn elect_b(&self, world: &mut World) -> Option<()> {
        let mut claim = Claim::new("b", all_voters(), TERMS);
        claim.observe_epoch(1);
        let (request, known) = (claim.campaign(world.now, ["b", "w"].map(String::from)), world.newest(B));
        let candidate = Candidate {
            node: "b",
            copy: Some((CopyId(0), 0)),
            set: known.as_ref(),
            is_first_start: false,
            is_fuller: false,
        };
        for at in [B, W] {
            world.voters[at].1.judge(&candidate, self.flaw != Some(Flaw::VotesWithoutSet)).ok()?;
            let reply = world.vote(at, &request);
            claim.on_reply(world.now, NAMES[at], &reply);
        }
        world.has_b_won = claim.holds(world.now);
        world.has_b_won.then_some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Tick => spend(&mut world.left.ticks).map(|()| world.now = world.now + TICK),
            Step::Renew => spend(&mut world.left.renewals).and_then(|()| self.renew(world)),
            Step::Request(index) => {
                let (to, request, set) = world.requests.remove(index);
                self.learn(world, to, &set, true);
                let reply = world.vote(to, &request);
                world.replies.push((to, reply));
                world.replies.sort_by_key(|(from, reply)| (*from, reply.round));
                Some(())
            }
            // A worker that has begun to stop ignores a later permit.
            Step::Reply(index) => {
                let (from, reply) = world.replies.remove(index);
                world.claim.holds(world.now).then(|| _ = world.claim.on_reply(world.now, NAMES[from], &reply))
            }
            Step::Change => spend(&mut world.left.changes).and_then(|()| self.change(world)),
            Step::Spread { from, to } => world.newest(from).map(|set| self.learn(world, to, &set, false)),
            Step::RestartHolder => {
                spend(&mut world.left.restarts)?;
                let grant = world.claim.grant()?;
                (world.claim, world.requests, world.replies) = (Claim::new("a", all_voters(), TERMS), vec![], vec![]);
                world.claim.resume(grant);
                Some(())
            }
            Step::RestartWitness { has_record } => {
                spend(&mut world.left.restarts).and_then(|()| self.restart_witness(world, has_record))
            }
            Step::ElectB => self.elect_b(world),
        }
    }
}

impl Model for Scenario {
    type State = World;
    type Action = Step;

    /// Node a has won with the vote of w, and has sent its first request for pins.
    fn init_states(&self) -> Vec<World> {
        let now = Instant::default();
        let voter = |version| (Voter::new(now, all_voters(), None), InSyncVoter::new(Some(set(version))));
        let (claim, voters) = (Claim::new("a", all_voters(), TERMS), [2, 1, 2].map(voter).into());
        let mut world =
            World { now, claim, voters, requests: vec![], replies: vec![], left: self.budget, has_b_won: false };
        let request = world.claim.campaign(now, ["a", "w"].map(String::from));
        for at in [A, W] {
            let reply = world.vote(at, &request);
            world.claim.on_reply(now, NAMES[at], &reply);
        }
        self.renew(&mut world).unwrap();
        vec![world]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.has_b_won {
            return;
        }
        steps.extend([Step::Tick, Step::Renew, Step::Change, Step::RestartHolder, Step::ElectB]);
        steps.extend([true, false].map(|has_record| Step::RestartWitness { has_record }));
        steps.extend([(A, B), (B, W), (W, B)].map(|(from, to)| Step::Spread { from, to }));
        steps.extend((0..world.requests.len()).map(Step::Request));
        steps.extend((0..world.replies.len()).map(Step::Reply));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        self.take(&mut next, step).map(|()| next).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_PRIMARY, |_, world: &World| !(world.has_b_won && world.may_run_on_a())),
            Property::sometimes(OUTLASTS, |_, world: &World| {
                world.left.ticks == 0 && world.claim.until() == Some(FOREVER)
            }),
            Property::sometimes(FAILS_OVER, |_, world: &World| world.has_b_won),
        ]
    }
}

const SMALL: Budget = Budget { ticks: 3, renewals: 0, changes: 1, restarts: 1 };

fn search(budget: Budget) {
    let checker = Scenario { budget, flaw: None }.checker().spawn_bfs().join();
    println!("{} states: {budget:?}", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn only_copy_never_runs_beside_another_primary() {
    search(SMALL);
    search(Budget { ticks: 2, renewals: 1, changes: 2, restarts: 0 });
}

#[test]
fn each_broken_rule_gives_two_primaries() {
    use Flaw::{ForgetsThePinAtRestart, FreesTheVoteAtOnce, ProposesWhilePinned, VotesWithoutSet};
    for flaw in [ProposesWhilePinned, FreesTheVoteAtOnce, VotesWithoutSet, ForgetsThePinAtRestart] {
        let checker = Scenario { budget: SMALL, flaw: Some(flaw) }.checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(ONE_PRIMARY).is_some(), "{flaw:?}");
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn only_copy_never_runs_beside_another_primary_with_more_rounds() {
        search(Budget { ticks: 3, renewals: 1, changes: 3, restarts: 1 });
    }
}
