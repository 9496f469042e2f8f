//! An exhaustive search of two hosts with data. It runs the daemon's own [`PairPeer`], [`check_member`], voter and holder.
//!
//! Hosts lose power, shut down, fence each other and lose their state directories, and any message may be lost. A
//! state directory may also take no more writes, so that its host later boots with an outdated record. There is
//! no clock, so a vote for the peer stays pinned, and no bounded wait protects anything. Operators force nothing. A host
//! boots again at once, because its peer cannot tell a host that is off from one whose messages are lost.
//!
//! A copy is modelled by whether it has every *promised* write. With synchronous replication, those are the acknowledged
//! writes. With asynchronous replication, they are the ones beyond `max_lag`, for which the primary removes a replica.

use hastmon_core::config::{self, NodeName, Resource};
use hastmon_core::lease::in_sync::InSyncSet;
use hastmon_core::lease::in_sync::holder::InSyncHolder;
use hastmon_core::lease::in_sync::voter::{Candidate, Forcing, InSyncVoter, needs_set};
use hastmon_core::lease::pair_peer::{Assumption, PairPeer, PeerVote};
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::lease::{AssumedVote, Voters};
use hastmon_core::replication::ReplicaStatus;
use hastmon_core::resource::member::{MemberFacts, Obstacle, check_member};
use hastmon_replica::{Ancestry, CopyId, CopyState, Member, Origin, Position, Report};
use stateright::{Checker, HasDiscoveries, Model, Property};

const ONE_HOLDER: &str = "never two holders";
const SAFE_ALONE: &str = "a copy that is promoted with an assumed vote has every promised write";
const SAFE_TOGETHER: &str = "a copy that is promoted with the peer's vote has every promised write";
const FAILS_OVER: &str = "the standby is promoted with an assumed vote";
const OUTLASTS_DISK: &str = "the primary commits without a peer that answers but cannot write";
const LEAVES_DISK: &str = "the standby is promoted with the vote of a primary that cannot write";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Data {
    Synchronous,
    Asynchronous,
    /// Asynchronous, and a new copy after each restart, like Redis.
    InMemory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pair {
    Fenced,
    PrimaryContinues,
}

/// The limits of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    max_epoch: u64,
    outages: u8,
    lost_records: u8,
    joins: u8,
    sick_disks: u8,
    /// After a boot, a host can win the lease before its server is ready.
    has_slow_servers: bool,
}

/// The fate of a heartbeat or a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
    Lost,
    Unanswered,
    Answered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Heartbeat(Delivery),
    /// The winner promotes its copy if that is ready, and proposes a set without the peer.
    Campaign(Delivery),
    /// The peer's copy catches up, and is proposed.
    AddPeer,
    RemovePeer,
    Release(Delivery),
    /// The host assumes the vote of its silent peer, if it has a ground for that.
    MissPeer,
    /// A new role machine begins, as after a change of role or the loss of a worker.
    NewRole,
    BecomeSurvivor,
    Fence,
    ShutDown,
    LosePower,
    LoseRecord,
    /// The disk is full, fails or hangs, until it recovers or the host boots.
    DiskFails,
    DiskRecovers,
    /// A holder then promotes its copy.
    ServerStarts(Delivery),
}

/// The state that ends with the daemon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Memory {
    peer: PairPeer,
    assumption: Assumption,
    /// The peer was fenced, and has not been heard since.
    has_fenced: bool,
    is_server_ready: bool,
    /// The epoch of the lease that is held.
    lease: Option<u64>,
    /// The highest epoch in the peer's replies (C2), if the record has a lower one. That happens after the record was lost.
    heard_epoch: Option<u64>,
    lead: Option<InSyncHolder>,
}

/// The state directory. Every write to it is immediate, unless its disk is sick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Record {
    voter: InSyncVoter,
    epoch: u64,
    votes_for_peer: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Host {
    name: &'static str,
    memory: Memory,
    record: Record,
    /// While the disk is sick: its record, and whether that has the casting vote. `record` is then only in memory.
    sick_disk: Option<(Record, bool)>,
    copy: CopyId,
    is_complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    hosts: [Host; 2],
    left: Budget,
    /// The property that a promotion has violated.
    violated: Option<&'static str>,
}

fn spend(count: &mut u8) -> Option<()> {
    count.checked_sub(1).map(|left| *count = left)
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn record_with_casting_vote(has_casting_vote: bool) -> VoteRecord {
    VoteRecord {
        holder: String::new(),
        epoch: 0,
        hold: std::time::Duration::ZERO,
        voters: Voters::new([]),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote,
        in_sync: None,
    }
}

impl Host {
    /// Whether the peer gets this host's vote, and learns its newest set.
    fn can_promise(&self) -> bool {
        self.sick_disk.is_none() || (self.memory.peer.votes_from_memory() && self.memory.lease.is_none())
    }

    fn record_set(&mut self) {
        if !self.can_promise() {
            return;
        }
        let set = self.record.voter.newest().cloned();
        if let (Some(lead), Some(set)) = (&mut self.memory.lead, &set) {
            lead.on_recorded(self.name, set);
        }
        self.record.voter.on_recorded(set);
    }

    fn member(&self) -> Member {
        Member { node: self.name.into(), copy: self.copy }
    }

    fn peer_vote(&self) -> PeerVote<'_> {
        self.memory.peer.vote(&self.memory.assumption)
    }

    fn learn(&mut self, set: &InSyncSet, is_from_holder: bool) {
        let Record { voter, epoch, .. } = &mut self.record;
        voter.learn(set, is_from_holder, Forcing::None);
        *epoch = set.epoch.max(*epoch);
        self.record_set();
    }

    fn assume(&mut self, peer: &str, ground: AssumedVote) {
        self.memory.assumption.set_assumed(Some(peer.into()));
        self.memory.assumption.add_ground(ground);
    }

    /// Handles a peer that was fenced or has shut down.
    fn on_peer_off(&mut self, peer: &str) {
        self.record.votes_for_peer = false;
        self.assume(peer, AssumedVote::Off(peer.into()));
    }

    fn begin_role(&mut self, peer: &str, is_primary: bool) {
        let mut known = self.memory.peer.clone();
        known.set_last_assumed(std::mem::take(&mut self.memory.assumption).assumed());
        let off = if self.memory.has_fenced { Some(peer) } else { known.left() };
        if let Some(ground) = known.first_assumption(off, is_primary) {
            self.assume(peer, ground);
        }
    }

    fn vote_for_peer(&mut self, epoch: u64) {
        (self.record.votes_for_peer, self.record.epoch) = (true, epoch.max(self.record.epoch));
        self.memory.peer.casting_vote.give_up();
        self.memory.assumption.clear();
    }

    fn propose(&mut self, is_synchronous: bool, replicas: Vec<Member>) -> Option<()> {
        let first = || InSyncSet { members: vec![self.member()], is_synchronous, ..InSyncSet::default() };
        let known = self.record.voter.newest().cloned().unwrap_or_else(first);
        let lead = self.memory.lead.as_mut()?;
        let set = lead.propose(&known, self.memory.lease?, replicas)?;
        self.learn(&set, true);
        Some(())
    }

    /// Commits a proposal if that is possible. A primary that is then the only member writes at once.
    fn commit_and_write(&mut self, peer: &mut Self) {
        let Memory { peer: known, assumption, lead: Some(lead), .. } = &mut self.memory else { return };
        if lead.settled().is_none() {
            lead.try_commit(&Voters::new([self.name.into(), peer.name.into()]), known.vote(assumption).excluded());
        }
        if lead.settled().is_some_and(|set| !set.has_member_besides(self.name)) {
            peer.is_complete = false;
        }
    }
}

struct PairModel {
    data: Data,
    pair: Pair,
    budget: Budget,
    settings: Resource,
    /// Every daemon takes its own set for the newest, which has the effect of disabling `Rule::HeardPeer`.
    trusts_own_set: bool,
    /// A host votes from memory although its disk has the casting vote.
    ignores_casting_vote_on_disk: bool,
}

impl PairModel {
    fn new(data: Data, pair: Pair, budget: Budget) -> Self {
        let mode = if data == Data::Synchronous { "sync" } else { "async" };
        let rule = if pair == Pair::Fenced { "fence /bin/fence" } else { "primary_needs_peer off" };
        let nodes = "secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2";
        let text = format!("{nodes}\nresource db {{\npostgresql /data\nreplication {mode}\n{rule}\n}}");
        let settings = config::load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0);
        Self { data, pair, budget, settings, trusts_own_set: false, ignores_casting_vote_on_disk: false }
    }

    fn report(host: &Host) -> Report {
        let state = match host.memory {
            Memory { lead: Some(_), .. } => CopyState::Writable,
            Memory { is_server_ready: true, .. } => CopyState::Standby,
            _ => CopyState::Preparing,
        };
        Report {
            state,
            copy: Some(host.copy),
            position: Some(Position { generation: 1, offset: 1 + u64::from(host.is_complete) }),
            ancestry: Ancestry { origin: Origin::Cluster, ..Ancestry::default() },
            predecessors: (0..host.copy.0).map(CopyId).collect(),
            ..Report::default()
        }
    }

    /// Applies a rule to the facts of `me`. `heard` is the peer, if it has just answered.
    fn with_facts<T>(&self, me: &Host, heard: Option<&Host>, rule: impl Fn(&MemberFacts<'_>) -> T) -> T {
        let status = |peer: &Host| ReplicaStatus {
            report: Some(Self::report(peer)),
            set: peer.record.voter.published().cloned(),
            has_read_record: true,
            ..ReplicaStatus::default()
        };
        let (report, status) = (Self::report(me), heard.map(|peer| (peer.name, status(peer))));
        let mut peer = me.memory.peer.clone();
        if self.trusts_own_set {
            peer.on_promotion();
        }
        rule(&MemberFacts {
            settings: &self.settings,
            me: me.name,
            report: Some(&report),
            before_restart: None,
            wants_rebuild: false,
            has_only_files: false,
            has_read_record: true,
            set: me.record.voter.newest(),
            heard: status.iter().map(|(name, status)| (*name, status)).collect(),
            hears_leader: heard.is_some_and(|peer| peer.memory.lead.is_some()),
            chosen: None,
            holds_lease: me.memory.lease.is_some(),
            runs_by_force: false,
            is_service_running: false,
            is_adopted: false,
            peer: &peer,
            peer_vote: me.peer_vote(),
            last_writes: Ok(()),
        })
    }

    /// Delivers the status that is part of every heartbeat and reply.
    fn send_status(&self, from: &Host, to: &mut Host) {
        let set = from.record.voter.published();
        let may_be_outvoted = self.pair == Pair::PrimaryContinues && to.memory.lease.is_none();
        let is_alone = from.memory.peer.may_go_alone(from.peer_vote(), from.memory.has_fenced);
        to.memory.peer.on_status(set.is_some(), is_alone, may_be_outvoted);
        to.memory.peer.casting_vote.on_contact();
        to.memory.has_fenced = false;
        let Some(set) = set else { return };
        if let Some(lead) = to.memory.lead.as_mut().filter(|_| from.record.votes_for_peer) {
            lead.on_recorded(from.name, set);
        }
        to.learn(set, from.memory.lease.is_some());
    }

    fn send_heartbeat(&self, me: &mut Host, peer: &mut Host) {
        me.memory.assumption.on_connected(peer.name);
        self.send_status(me, peer);
        peer.memory.peer.forget_shutdown(me.name);
        if self.pair == Pair::PrimaryContinues {
            peer.memory.peer.on_return(me.name);
        }
    }

    /// Handles the peer's pinned vote for the lease that `me` holds.
    fn on_peers_vote(&self, me: &mut Host, peer: &str) {
        me.memory.assumption.on_vote(peer);
        if self.pair == Pair::Fenced {
            me.memory.assumption.set_pinned_by(Some(peer.into()));
        } else {
            me.memory.peer.on_return(peer);
            me.memory.peer.casting_vote.take();
        }
    }

    /// A holder's heartbeat renews its lease.
    fn heartbeat(&self, me: &mut Host, peer: &mut Host, delivery: Delivery) {
        if delivery == Delivery::Lost {
            return;
        }
        self.send_heartbeat(me, peer);
        if let Some(epoch) = me.memory.lease {
            peer.vote_for_peer(epoch);
        }
        if delivery == Delivery::Answered {
            self.send_status(peer, me);
            me.memory.heard_epoch = me.memory.heard_epoch.max(Some(peer.record.epoch));
            if me.memory.lease.is_some() && peer.can_promise() {
                self.on_peers_vote(me, peer.name);
            } else if me.memory.lease.is_none() && peer.memory.lead.is_some() {
                me.memory.assumption.on_taken_over();
            }
        }
    }

    fn campaign(&self, me: &mut Host, peer: &mut Host, delivery: Delivery) -> Option<()> {
        self.heartbeat(me, peer, delivery);
        let heard = (delivery == Delivery::Answered).then_some(&*peer);
        let (check, is_first_start) =
            self.with_facts(me, heard, |facts| (check_member(facts), facts.may_start_first()));
        require(matches!(check, Ok(()) | Err(Obstacle::Unready(_))))?;
        let set = me.record.voter.published();
        let candidate = Candidate { node: me.name, copy: Some((me.copy, 1)), set, is_first_start, is_fuller: false };
        let accepts = |voter: &Host| voter.record.voter.judge(&candidate, needs_set(&self.settings)).is_ok();
        require(accepts(me))?;
        let epoch = me.record.epoch.max(me.memory.heard_epoch.unwrap_or_default()) + 1;
        let has_both = heard.is_some_and(|peer| peer.memory.lease.is_none() && peer.can_promise() && accepts(peer));
        require(epoch <= self.budget.max_epoch && (has_both || me.peer_vote() != PeerVote::Asked))?;
        (me.record.epoch, me.memory.lease) = (epoch, Some(epoch));
        if has_both {
            peer.vote_for_peer(epoch);
            self.on_peers_vote(me, peer.name);
        }
        Some(())
    }

    fn promote(&self, me: &mut Host, peer: &Host, delivery: Delivery) -> Option<()> {
        me.memory.lease?;
        self.with_facts(me, (delivery == Delivery::Answered).then_some(peer), check_member).ok()?;
        me.memory.peer.on_promotion();
        me.memory.lead = Some(InSyncHolder::new(me.member()));
        Some(())
    }

    fn reboot(&self, host: &mut Host, budget: &mut u8) -> Option<()> {
        spend(budget)?;
        let before = std::mem::take(&mut host.memory);
        let mut has_casting_vote = before.peer.casting_vote.is_durable();
        if let Some(on_disk) = host.sick_disk.take() {
            (host.record, has_casting_vote) = on_disk;
        }
        if has_casting_vote {
            host.memory.peer.casting_vote.take_durably();
        }
        host.memory.is_server_ready = !self.budget.has_slow_servers;
        host.copy.0 += u64::from(self.data == Data::InMemory);
        Some(())
    }

    fn take(&self, world: &mut World, at: usize, step: Step) -> Option<()> {
        let (World { hosts: [a, b], left, violated }, is_synchronous) = (world, self.data == Data::Synchronous);
        let (me, peer) = if at == 0 { (a, b) } else { (b, a) };
        match step {
            Step::Heartbeat(delivery) => self.heartbeat(me, peer, delivery),
            Step::Campaign(delivery) => self.campaign(me, peer, delivery)?,
            Step::AddPeer => {
                spend(&mut left.joins)?;
                peer.is_complete = true;
                me.propose(is_synchronous, vec![peer.member()])?;
            }
            Step::RemovePeer => me.propose(is_synchronous, Vec::new())?,
            Step::Release(delivery) => {
                (me.memory.lease, me.memory.lead) = (None, None);
                me.memory.assumption.set_pinned_by(None);
                if delivery != Delivery::Lost {
                    peer.record.votes_for_peer = false;
                }
            }
            Step::MissPeer => me.memory.assumption.set_assumed(Some(peer.name.into())),
            Step::NewRole => me.begin_role(peer.name, true),
            Step::BecomeSurvivor => me.memory.peer.become_survivor(true),
            Step::Fence => {
                self.reboot(peer, &mut left.outages)?;
                me.memory.has_fenced = true;
                me.on_peer_off(peer.name);
            }
            Step::ShutDown => {
                // The announcement follows the heartbeats on its session.
                self.send_heartbeat(me, peer);
                self.reboot(me, &mut left.outages)?;
                peer.memory.peer.on_shutdown(me.name);
                peer.on_peer_off(me.name);
            }
            Step::LosePower => self.reboot(me, &mut left.outages)?,
            Step::LoseRecord => {
                (me.record, me.memory, me.sick_disk) = Default::default();
                self.reboot(me, &mut left.lost_records)?;
            }
            Step::DiskFails => {
                spend(&mut left.sick_disks)?;
                let known = &mut me.memory.peer;
                let is_durable = known.casting_vote.is_durable();
                known
                    .casting_vote
                    .on_written(&record_with_casting_vote(is_durable && !self.ignores_casting_vote_on_disk));
                (known.cannot_write, me.sick_disk) = (true, Some((me.record.clone(), is_durable)));
            }
            Step::DiskRecovers => {
                me.memory.peer.casting_vote.on_written(&record_with_casting_vote(false));
                (me.memory.peer.cannot_write, me.sick_disk) = (false, None);
            }
            Step::ServerStarts(delivery) => {
                self.heartbeat(me, peer, delivery);
                me.memory.is_server_ready = true;
            }
        }
        if let Step::Campaign(delivery) | Step::ServerStarts(delivery) = step
            && self.promote(me, peer, delivery).is_some()
            && !me.is_complete
        {
            *violated = Some(if me.peer_vote() == PeerVote::Asked { SAFE_TOGETHER } else { SAFE_ALONE });
        }
        self.react(me, peer);
        self.react(peer, me);
        Some(())
    }

    /// The decisions that a daemon makes after every input.
    fn react(&self, me: &mut Host, peer: &mut Host) {
        me.memory.heard_epoch.take_if(|heard| *heard <= me.record.epoch);
        me.record_set();
        let known = &me.memory.peer;
        if self.pair == Pair::PrimaryContinues && !known.casting_vote.is_held() && known.left().is_none() {
            me.memory.assumption.clear();
        }
        if me.memory.lead.as_ref().is_some_and(InSyncHolder::is_new) && me.peer_vote().allows_first_version() {
            me.propose(self.data == Data::Synchronous, Vec::new());
        }
        me.commit_and_write(peer);
    }

    fn possible_steps(&self, me: &Host, peer: &Host) -> Vec<Step> {
        use Delivery::{Answered, Lost, Unanswered};
        let Memory { peer: known, assumption, lease, lead, .. } = &me.memory;
        let may_campaign = lease.is_none() && !me.record.votes_for_peer && me.sick_disk.is_none();
        let has_peer = lead.as_ref().and_then(InSyncHolder::settled).map(|set| set.has_member_besides(me.name));
        let has_ground = known.casting_vote.is_held() || assumption.departed().or(assumption.pinned_by()).is_some();
        let outlasts_peer = self.pair == Pair::PrimaryContinues && lead.is_some() && known.left().is_some();
        let steps = [
            (Step::Heartbeat(Unanswered), true),
            (Step::Heartbeat(Answered), true),
            (Step::Campaign(Lost), may_campaign && assumption.assumed().is_some()),
            (Step::Campaign(Answered), may_campaign),
            (Step::AddPeer, has_peer == Some(false) && peer.memory.is_server_ready),
            (Step::RemovePeer, has_peer == Some(true)),
            (Step::Release(Lost), lease.is_some()),
            (Step::Release(Unanswered), peer.record.votes_for_peer),
            (Step::MissPeer, has_ground && assumption.assumed().is_none()),
            (Step::NewRole, true),
            (Step::BecomeSurvivor, outlasts_peer),
            (Step::Fence, self.pair == Pair::Fenced && known.left().is_none()),
            (Step::ShutDown, lease.is_none() && known.casting_vote.may_announce_shutdown()),
            (Step::LosePower, true),
            (Step::LoseRecord, true),
            (Step::DiskFails, me.sick_disk.is_none()),
            (Step::DiskRecovers, me.sick_disk.is_some()),
            (Step::ServerStarts(Lost), !me.memory.is_server_ready),
            (Step::ServerStarts(Answered), !me.memory.is_server_ready && lease.is_some()),
        ];
        steps.into_iter().filter(|(_, is_possible)| *is_possible).map(|(step, _)| step).collect()
    }
}

impl Model for PairModel {
    type State = World;
    /// The index of a host, and its step.
    type Action = (usize, Step);

    /// After a first start, `a` is the primary and `b` is in sync.
    fn init_states(&self) -> Vec<World> {
        let host = |name| {
            let memory = Memory { is_server_ready: true, ..Memory::default() };
            Host { name, memory, record: Record::default(), sick_disk: None, copy: CopyId(0), is_complete: true }
        };
        let left = Budget { joins: self.budget.joins + 1, ..self.budget };
        let mut world = World { hosts: ["a", "b"].map(host), left, violated: None };
        let beat = Step::Heartbeat(Delivery::Answered);
        for step in [Step::Campaign(Delivery::Answered), beat, Step::AddPeer, beat] {
            self.take(&mut world, 0, step).unwrap();
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        let may_promote = |host: &Host| {
            let epoch = host.sick_disk.as_ref().map_or(host.record.epoch, |(on_disk, _)| on_disk.epoch);
            epoch < self.budget.max_epoch || (host.memory.lease.is_some() && host.memory.lead.is_none())
        };
        // Without a further promotion, no step can make a difference.
        if world.violated.is_some() || (world.left.lost_records == 0 && !world.hosts.iter().any(may_promote)) {
            return;
        }
        for at in 0..2 {
            let steps = self.possible_steps(&world.hosts[at], &world.hosts[1 - at]);
            actions.extend(steps.into_iter().map(|step| (at, step)));
        }
    }

    fn next_state(&self, world: &World, (at, step): Self::Action) -> Option<World> {
        let mut next = world.clone();
        self.take(&mut next, at, step).map(|()| next).filter(|next| next != world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_HOLDER, |_, world: &World| world.hosts.iter().any(|it| it.memory.lease.is_none())),
            Property::always(SAFE_ALONE, |_, world: &World| world.violated != Some(SAFE_ALONE)),
            Property::always(SAFE_TOGETHER, |_, world: &World| world.violated != Some(SAFE_TOGETHER)),
            Property::sometimes(FAILS_OVER, |_, World { hosts: [_, b], .. }| {
                b.memory.lead.is_some() && b.peer_vote() != PeerVote::Asked
            }),
        ];
        if self.budget.sick_disks > 0 {
            properties.push(Property::sometimes(OUTLASTS_DISK, |_, World { hosts: [a, b], .. }| {
                let has_outdated_record = |(on_disk, _): &(Record, bool)| {
                    on_disk.voter.newest().is_some_and(|set| set.member_on(b.name).is_some())
                };
                b.sick_disk.as_ref().is_some_and(has_outdated_record)
                    && !b.is_complete
                    && a.peer_vote() == PeerVote::Asked
            }));
            properties.push(Property::sometimes(LEAVES_DISK, |_, World { hosts: [a, b], .. }| {
                let has_older_epoch = |(on_disk, _): &(Record, bool)| on_disk.epoch < b.record.epoch;
                a.sick_disk.as_ref().is_some_and(has_older_epoch) && !a.is_complete && b.peer_vote() == PeerVote::Asked
            }));
        }
        properties
    }
}

/// Two takeovers in turn, or a takeover and a restart.
const TWO_ELECTIONS: Budget =
    Budget { max_epoch: 3, outages: 2, lost_records: 1, joins: 0, sick_disks: 0, has_slow_servers: false };
const SLOW_SERVERS: Budget = Budget { max_epoch: 2, has_slow_servers: true, ..TWO_ELECTIONS };
const SICK_DISK: Budget = Budget { max_epoch: 2, lost_records: 0, sick_disks: 1, ..TWO_ELECTIONS };
const PAIRS: [Pair; 2] = [Pair::Fenced, Pair::PrimaryContinues];

fn search(data: Data, budget: Budget) {
    for pair in PAIRS {
        let checker = PairModel::new(data, pair, budget).checker().spawn_bfs().join();
        println!("{} states: {data:?}, {pair:?}, {budget:?}", checker.unique_state_count());
        checker.assert_properties();
    }
}

/// Expects the three losses of `crates/simulator/src/assumed_vote_tests.rs`.
fn assert_loses_writes(trusts_own_set: bool) {
    let (fenced, continuing) = (Pair::Fenced, Pair::PrimaryContinues);
    for (pair, property) in [(fenced, SAFE_ALONE), (fenced, SAFE_TOGETHER), (continuing, SAFE_ALONE)] {
        let budget = Budget { has_slow_servers: property == SAFE_TOGETHER, ..SLOW_SERVERS };
        let model = PairModel { trusts_own_set, ..PairModel::new(Data::Synchronous, pair, budget) };
        let checker = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
        println!("{pair:?}: {:?}", checker.assert_any_discovery(property).into_actions());
    }
}

#[test]
fn synchronous_pair_loses_no_acknowledged_write() {
    search(Data::Synchronous, TWO_ELECTIONS);
}

#[test]
fn asynchronous_pair_loses_no_write_beyond_max_lag() {
    search(Data::Asynchronous, SLOW_SERVERS);
}

#[test]
fn pair_with_a_store_in_memory_loses_no_write_beyond_max_lag() {
    search(Data::InMemory, Budget { has_slow_servers: false, ..SLOW_SERVERS });
}

#[test]
fn pair_with_a_sick_disk_goes_on_and_loses_no_promised_write() {
    search(Data::Synchronous, SICK_DISK);
    search(Data::Asynchronous, SICK_DISK);
}

#[test]
fn vote_from_memory_despite_a_casting_vote_on_disk_allows_two_holders() {
    let model = PairModel::new(Data::Synchronous, Pair::PrimaryContinues, SICK_DISK);
    let checker = PairModel { ignores_casting_vote_on_disk: true, ..model }.checker();
    checker.finish_when(HasDiscoveries::AnyOf([ONE_HOLDER].into())).spawn_bfs().join().assert_any_discovery(ONE_HOLDER);
}

#[test]
fn host_that_trusts_its_own_set_loses_writes() {
    assert_loses_writes(true);
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn pair_loses_no_write_with_more_faults() {
        for data in [Data::Synchronous, Data::Asynchronous, Data::InMemory] {
            search(data, Budget { outages: 3, lost_records: 2, joins: 1, ..TWO_ELECTIONS });
            search(data, Budget { has_slow_servers: true, ..TWO_ELECTIONS });
            search(data, Budget { sick_disks: 2, ..TWO_ELECTIONS });
        }
    }

    #[test]
    #[ignore = "disables a rule for the whole process, so no other test may run meanwhile"]
    #[cfg(feature = "mutations")]
    fn pair_loses_writes_without_the_rule_heard_peer() {
        use hastmon_core::lease::rules::{Rule, disable};

        disable(&[Rule::HeardPeer]);
        assert_loses_writes(false);
        disable(&[]);
    }
}
