//! The states and steps of a cluster with replicated data. Voters and the holder are the daemon's own types.
//!
//! The lease is assumed: a holder is gone by the time another candidate has won. Until then it carries on, also while
//! votes are being collected. A copy is modelled by whether it has every acknowledged write. A write reaches only the
//! copies that it has to wait for, which is the worst case.

use hastmon_core::lease::Voters;
use hastmon_core::lease::in_sync::InSyncSet;
use hastmon_core::lease::in_sync::holder::InSyncHolder;
use hastmon_core::lease::in_sync::voter::{Candidate, Forcing, InSyncVoter, is_first_start};
use hastmon_replica::{CopyId, LeaderReport, Member};
use stateright::{Model, Property};

pub(crate) const NOTHING_LOST: &str = "a promoted copy has every acknowledged write";
pub(crate) const FAILS_OVER: &str = "another node is promoted";
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The floor, and the offset of every copy that is not a restored backup.
const FLOOR: u64 = 1;

/// A broken rule, or a fault that the rules do not cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    VotersDoNotJudge,
    WritesBeforeCommit,
    AddsWithoutCatchingUp,
    LearnsLostSetFromAnyone,
    KeepsCopyId,
    StepsWithoutTheSet,
    TrustsAnyContactWithPeer,
    RestoresRecentBackup,
    RestoresVoteRecord,
}

/// The cluster, and how many of each event a search includes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    /// The successive voter sets. A set of two has fencing.
    pub(crate) voters: &'static [&'static [usize]],
    /// The first nodes have data; the others are witnesses.
    pub(crate) data_nodes: usize,
    /// No set exists yet, and only the first node has data.
    pub(crate) is_new: bool,
    pub(crate) budget: Budget,
    pub(crate) flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    pub(crate) elections: u8,
    pub(crate) proposals: u8,
    pub(crate) lost_records: u8,
    pub(crate) lost_data: u8,
    pub(crate) daemon_restarts: u8,
    pub(crate) fences: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    voter: InSyncVoter,
    /// The index of its active voter set.
    step: usize,
    copy: CopyId,
    offset: u64,
    is_complete: bool,
    /// In a two-node cluster, this node assumes that its peer is powered off.
    is_alone: bool,
    knows_peers_set: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Primary {
    node: usize,
    epoch: u64,
    holder: InSyncHolder,
    /// The copies that the server makes writes wait for. It follows the holder's goal with a delay.
    waits_for: Option<Vec<Member>>,
}

/// A vote request, as it was when it was sent, and the votes so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Election {
    node: usize,
    sent: Node,
    is_first_start: bool,
    votes: [bool; 4],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    nodes: Vec<Node>,
    primary: Option<Primary>,
    election: Option<Election>,
    epoch: u64,
    left: Budget,
    has_lost_writes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Send {
        from: usize,
        to: usize,
    },
    Campaign(usize),
    Vote(usize),
    Promote,
    /// The candidate has won, so the old holder is gone, but its promotion fails.
    FailToPromote,
    ApplyGoal,
    Write,
    /// Begins or abandons the addition of a copy.
    Join(usize),
    /// Proposes the replicas in this bit mask.
    Propose(u8),
    RestartDaemon,
    LoseRecord(usize),
    LoseData(usize),
    RestoreData(usize),
    NextVoters {
        node: usize,
        heard: u8,
    },
    /// The node fences its peer, which boots again.
    Fence(usize),
    /// The node gets its peer's vote again.
    Reunite(usize),
}

fn spend(count: &mut u8) -> Option<()> {
    count.checked_sub(1).map(|left| *count = left)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn in_mask(mask: u8) -> impl Iterator<Item = usize> + Clone {
    (0..NAMES.len()).filter(move |at| mask & (1 << at) != 0)
}

impl World {
    fn member(&self, at: usize) -> Member {
        Member { node: NAMES[at].into(), copy: self.nodes[at].copy }
    }

    fn leads(&self, at: usize) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.node == at)
    }

    fn store(&mut self, at: usize, set: &InSyncSet, is_from_holder: bool) {
        let voter = &mut self.nodes[at].voter;
        voter.learn(set, is_from_holder, Forcing::None);
        voter.on_recorded(voter.newest().cloned());
    }

    /// A fault of a whole node ends its lease and its campaign.
    fn crash(&mut self, at: usize) {
        self.primary.take_if(|primary| primary.node == at);
        self.election.take_if(|election| election.node == at);
        (self.nodes[at].is_alone, self.nodes[at].knows_peers_set) = (false, false);
    }
}

impl Scenario {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn first_set(&self) -> InSyncSet {
        let members = NAMES[..self.data_nodes].iter().map(|name| Member { node: (*name).into(), copy: CopyId(0) });
        InSyncSet {
            epoch: 1,
            version: 1,
            members: members.collect(),
            is_synchronous: true,
            floor: FLOOR,
            ..InSyncSet::default()
        }
    }

    fn send(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let set = world.nodes[from].voter.published()?.clone();
        world.store(to, &set, world.leads(from) || self.has(Flaw::LearnsLostSetFromAnyone));
        if self.budget.fences > 0 {
            world.nodes[to].knows_peers_set = !world.nodes[from].is_alone || self.has(Flaw::TrustsAnyContactWithPeer);
        }
        let is_bound = world.election.as_ref().is_none_or(|election| !election.votes[from]);
        if world.leads(to) && is_bound && world.nodes[from].step == world.nodes[to].step {
            self.count(world, from, &set);
        }
        Some(())
    }

    fn count(&self, world: &mut World, voter: usize, set: &InSyncSet) {
        let primary = world.primary.as_mut().unwrap();
        let node = &world.nodes[primary.node];
        if primary.holder.settled().is_none() {
            let voters = Voters::new(self.voters[node.step].iter().map(|at| NAMES[*at].into()));
            primary.holder.on_recorded(NAMES[voter], set);
            primary.holder.try_commit(&voters, node.is_alone.then(|| NAMES[1 - primary.node]));
        }
    }

    fn campaign(&self, world: &mut World, at: usize) -> Option<()> {
        spend(&mut world.left.elections)?;
        let sent = world.nodes[at].clone();
        let sets = world.nodes.iter().map(|node| node.voter.published());
        // Without any set, the copies are compared directly.
        let is_first_start = is_first_start(NAMES[at], sets) && (sent.is_complete || sent.voter.newest().is_some());
        require(self.voters[sent.step].contains(&at) && (is_first_start || self.passes_own_check(world, at)))?;
        world.primary.take_if(|primary| primary.node == at);
        world.election = Some(Election { node: at, sent, is_first_start, votes: [false; 4] });
        Some(())
    }

    fn passes_own_check(&self, world: &World, at: usize) -> bool {
        let node = &world.nodes[at];
        let is_member = node.voter.newest().is_some_and(|set| set.admits(NAMES[at], node.copy, node.offset).is_ok());
        is_member && (!node.is_alone || node.knows_peers_set)
    }

    fn vote(&self, world: &mut World, at: usize) -> Option<()> {
        let Election { node, sent, is_first_start, .. } = world.election.clone()?;
        require(!world.leads(at) && world.nodes[at].step == sent.step && self.voters[sent.step].contains(&at))?;
        let (copy, set) = (Some((sent.copy, sent.offset)), sent.voter.published());
        set.iter().for_each(|set| world.store(at, set, false));
        let verdict = world.nodes[at]
            .voter
            .judge(&Candidate { node: NAMES[node], copy, set, is_first_start, is_fuller: false }, true);
        world.election.as_mut()?.votes[at] |= verdict.is_ok() || self.has(Flaw::VotersDoNotJudge);
        Some(())
    }

    fn win(&self, world: &mut World) -> Option<Election> {
        let election = world.election.take()?;
        let is_alone = world.nodes[election.node].is_alone && election.votes[election.node];
        let votes = election.votes.iter().filter(|vote| **vote).count();
        require(is_alone || votes > self.voters[election.sent.step].len() / 2)?;
        world.primary = None;
        Some(election)
    }

    fn promote(&self, world: &mut World) -> Option<()> {
        let Election { node, is_first_start, .. } = self.win(world)?;
        require(self.passes_own_check(world, node) || (is_first_start && world.nodes[node].voter.newest().is_none()))?;
        world.epoch += 1;
        world.has_lost_writes |= !world.nodes[node].is_complete;
        let holder = InSyncHolder::new(world.member(node));
        world.primary = Some(Primary { node, epoch: world.epoch, holder, waits_for: None });
        Some(())
    }

    fn propose(&self, world: &mut World, mask: u8) -> Option<()> {
        spend(&mut world.left.proposals)?;
        let Primary { node, epoch, mut holder, waits_for } = world.primary.clone()?;
        require(mask & (1 << node) == 0)?;
        let first = || InSyncSet { epoch: 0, version: 0, members: vec![holder.me().clone()], ..self.first_set() };
        let known = world.nodes[node].voter.newest().cloned().unwrap_or_else(first);
        let replica = |at: usize| {
            let report = LeaderReport {
                followers: vec![(world.nodes[at].copy, world.nodes[at].is_complete.into())],
                waits_since: (waits_for == holder.wait_for()).then_some(1),
                floor: None,
            };
            let may_add =
                |member: &Member| holder.has_caught_up(member, &report) || self.has(Flaw::AddsWithoutCatchingUp);
            known.member_on(NAMES[at]).cloned().or(Some(world.member(at)).filter(may_add))
        };
        let replicas: Vec<Member> = in_mask(mask).map(replica).collect::<Option<_>>()?;
        let waits_for = if self.has(Flaw::WritesBeforeCommit) { Some(replicas.clone()) } else { waits_for };
        let set = holder.propose(&known, epoch, replicas)?;
        require(set.members != known.members || holder.committed().is_none())?;
        world.primary = Some(Primary { node, epoch, holder, waits_for });
        world.store(node, &set, true);
        self.count(world, node, &set);
        Some(())
    }

    fn write(&self, world: &mut World) -> Option<()> {
        let waits_for = world.primary.as_ref()?.waits_for.clone()?;
        require(waits_for.iter().all(|member| (0..self.data_nodes).any(|at| world.member(at) == *member)))?;
        for at in 0..self.data_nodes {
            let receives = world.leads(at) || waits_for.contains(&world.member(at));
            let node = &mut world.nodes[at];
            (node.is_complete, node.offset) = (receives, if receives { FLOOR } else { node.offset });
        }
        Some(())
    }

    fn join(world: &mut World, at: usize) -> Option<()> {
        let member = world.member(at);
        let holder = &mut world.primary.as_mut()?.holder;
        require(holder.settled()?.member_on(NAMES[at]).is_none())?;
        holder.set_joining(holder.joining() ^ &[member].into());
        Some(())
    }

    /// A node takes the next step once it has heard that a quorum has reached its present one, and not while its
    /// vote is bound to a candidate.
    fn next_voters(&self, world: &mut World, at: usize, heard: u8) -> Option<()> {
        let step = world.nodes[at].step;
        let voters = self.voters[step];
        require(world.election.as_ref().is_none_or(|election| !election.votes[at]))?;
        require(step + 1 < self.voters.len() && in_mask(heard).count() == voters.len() / 2 + 1)?;
        require(in_mask(heard).all(|from| voters.contains(&from) && world.nodes[from].step >= step))?;
        for from in in_mask(heard).filter(|_| step > 0 && !self.has(Flaw::StepsWithoutTheSet)) {
            self.send(world, from, at);
        }
        world.nodes[at].step += 1;
        Some(())
    }

    fn damage_data(&self, world: &mut World, at: usize, is_restore: bool) -> Option<()> {
        spend(&mut world.left.lost_data)?;
        world.crash(at);
        let node = &mut world.nodes[at];
        node.is_complete = false;
        match is_restore {
            true => node.offset = if self.has(Flaw::RestoresRecentBackup) { FLOOR } else { 0 },
            false => node.copy.0 += u64::from(!self.has(Flaw::KeepsCopyId)),
        }
        Some(())
    }

    fn take(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Send { from, to } => self.send(world, from, to)?,
            Step::Campaign(at) => self.campaign(world, at)?,
            Step::Vote(at) => self.vote(world, at)?,
            Step::Promote => self.promote(world)?,
            Step::FailToPromote => drop(self.win(world)?),
            Step::ApplyGoal => {
                let primary = world.primary.as_mut()?;
                primary.waits_for = Some(primary.holder.wait_for()?);
            }
            Step::Write => self.write(world)?,
            Step::Join(at) => Self::join(world, at)?,
            Step::Propose(mask) => self.propose(world, mask)?,
            Step::RestartDaemon => {
                spend(&mut world.left.daemon_restarts)?;
                let holder = &mut world.primary.as_mut()?.holder;
                *holder = InSyncHolder::new(holder.me().clone());
            }
            Step::LoseRecord(at) => {
                spend(&mut world.left.lost_records)?;
                world.crash(at);
                world.nodes[at].voter = InSyncVoter::new(self.has(Flaw::RestoresVoteRecord).then(|| self.first_set()));
            }
            Step::LoseData(at) => self.damage_data(world, at, false)?,
            Step::RestoreData(at) => self.damage_data(world, at, true)?,
            Step::NextVoters { node, heard } => self.next_voters(world, node, heard)?,
            Step::Fence(at) => {
                spend(&mut world.left.fences)?;
                world.crash(1 - at);
                world.nodes[at].is_alone = true;
            }
            Step::Reunite(at) => world.nodes[at].is_alone = false,
        }
        Some(())
    }
}

impl Model for Scenario {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let count = self.voters.iter().copied().flatten().max().unwrap() + 1;
        let node = |at: usize| Node {
            voter: InSyncVoter::new((!self.is_new && self.voters[0].contains(&at)).then(|| self.first_set())),
            step: 0,
            copy: CopyId(0),
            offset: FLOOR,
            is_complete: at == 0 || (!self.is_new && at < self.data_nodes),
            is_alone: false,
            knows_peers_set: false,
        };
        let nodes = (0..count).map(node).collect();
        let mut world =
            World { nodes, primary: None, election: None, epoch: 1, left: self.budget, has_lost_writes: false };
        if !self.is_new {
            let (mut holder, set) = (InSyncHolder::new(world.member(0)), self.first_set());
            holder.propose(&InSyncSet { version: 0, ..set.clone() }, 1, set.members.clone());
            world.primary = Some(Primary { node: 0, epoch: 1, holder, waits_for: None });
            self.voters[0].iter().for_each(|voter| self.count(&mut world, *voter, &set));
            self.take(&mut world, Step::ApplyGoal).unwrap();
        }
        vec![world]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let (all, data, left) = (0..world.nodes.len(), 0..self.data_nodes, world.left);
        // Without a further election, no step can make a difference.
        if left.elections == 0 && world.election.is_none() {
            return;
        }
        steps.extend(
            all.clone()
                .flat_map(|from| all.clone().filter(move |to| *to != from).map(move |to| Step::Send { from, to })),
        );
        if world.election.is_some() {
            steps.extend(all.clone().map(Step::Vote).chain([Step::Promote, Step::FailToPromote]));
        }
        if world.primary.is_some() {
            steps.extend(data.clone().map(Step::Join).chain([Step::ApplyGoal, Step::Write, Step::RestartDaemon]));
            steps.extend((0..1 << self.data_nodes).filter(|_| left.proposals > 0).map(Step::Propose));
        }
        steps.extend(data.clone().filter(|_| left.elections > 0).map(Step::Campaign));
        steps.extend(all.clone().filter(|_| left.lost_records > 0).map(Step::LoseRecord));
        steps.extend(
            data.clone().filter(|_| left.lost_data > 0).flat_map(|at| [Step::LoseData(at), Step::RestoreData(at)]),
        );
        steps.extend(data.filter(|_| self.budget.fences > 0).flat_map(|at| [Step::Fence(at), Step::Reunite(at)]));
        for node in all.filter(|node| world.nodes[*node].step + 1 < self.voters.len()) {
            steps.extend((0..1 << NAMES.len()).map(|heard| Step::NextVoters { node, heard }));
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        self.take(&mut next, step).map(|()| next).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOTHING_LOST, |_, world: &World| !world.has_lost_writes),
            Property::sometimes(FAILS_OVER, |_, world: &World| world.primary.is_some() && !world.leads(0)),
        ]
    }
}
