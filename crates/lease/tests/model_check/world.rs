//! The three-node model for the model check: its actions and their effects. The real [`Voter`] and [`Claim`] grant and
//! count the votes; the model supplies messages, time, disks and power. [`crate::flaws`] breaks one rule at a time.
//!
//! **Time.** In one unit of real time, a slow clock counts 100 nanoseconds and a fast one 101, which is the full drift
//! that the lease allows. All times are therefore whole numbers: a hold of h units on a slow holder also ends after
//! exactly h units on a fast voter, which is the case with no margin. A lease is a few hundred units long, so one
//! percent of it is more than one unit, and omitting the drift has a visible effect. Time advances to the next moment
//! at which a vote expires, or to the next heartbeat step. A message may be delivered at any of these moments. Each
//! clock has its own origin, so times of different nodes are not comparable.
//!
//! **Messages** form a set. They are delivered in any order, at any later time, or never, which models loss. A message
//! may be duplicated and delivered again. Replies are lost when the requesting process dies, because they belong to its
//! connection; requests and releases are not.
//!
//! **Running.** A node may run the resource from the moment it wins until it reports that it has stopped, or until the
//! lease and the stop budget have passed on its own clock: `stop` always takes its full budget. A deliberate release
//! stops the resource first.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use hastmon_config::time::{Duration, Instant};
use hastmon_lease::claim::Claim;
use hastmon_lease::record::VoteRecord;
use hastmon_lease::voter::Voter;
use hastmon_lease::{LeaseTerms, Refusal, Release, VoteReply, VoteRequest, Voters};
use stateright::{Model, Property};

use crate::flaws::Flaw;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// The nanoseconds that a slow clock counts in one unit of real time.
pub(crate) const SLOW: u64 = 100;
pub(crate) const FAST: u64 = 101;
/// The largest step by which time advances, in units. Also how long a vote is reserved for a successor.
const STEP: u64 = 150;

/// Replaces the send time of a request whose reply nobody will read.
const NO_LISTENER: u64 = u64::MAX;

const fn units(units: u64) -> Duration {
    Duration::from_nanos(units * SLOW)
}

const TERMS: LeaseTerms = LeaseTerms::with_stop(units(160), units(140));
/// The terms after a reload: a shorter lease with a longer stop budget, or the reverse.
const OTHER_TERMS: [LeaseTerms; 2] =
    [LeaseTerms::with_stop(units(10), units(290)), LeaseTerms::with_stop(units(310), units(10))];

/// The limits of one search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The search starts after `a` has won with the votes of `a` and `b`, while its request to `c` is still in flight.
    pub(crate) is_held: bool,
    /// The number of nodes that may become primary. The others only vote.
    pub(crate) candidates: usize,
    /// The number of campaigns, renewals and releases, each with its messages to all nodes.
    pub(crate) rounds: u8,
    /// The number of repeated requests of candidates.
    pub(crate) repeats: u8,
    /// The number of killed daemons and power losses.
    pub(crate) restarts: u8,
    /// The number of failed writes.
    pub(crate) disk_faults: u8,
    /// The number of duplicated messages.
    pub(crate) duplicates: u8,
    /// The number of reloads that change the terms.
    pub(crate) reloads: u8,
    /// The number of daemons that restart without their record.
    pub(crate) lost_records: u8,
    /// The time limit, in units of real time.
    pub(crate) horizon: u64,
    /// The clock speeds of the three nodes, one set for each initial state.
    pub(crate) speeds: &'static [[u64; 3]],
}

pub(crate) struct LeaseModel {
    pub(crate) bounds: Bounds,
    pub(crate) flaw: Option<Flaw>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    pub(crate) voter: Voter,
    pub(crate) disk: Option<VoteRecord>,
    pub(crate) claim: Claim,
    /// Set only by flaws: the node runs the resource until this time, or (`slack`) counts its lease for that much
    /// longer.
    pub(crate) runs_until: u64,
    pub(crate) slack: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum NetMessage {
    Request { from: usize, to: usize, sent: u64, ask: VoteRequest },
    Reply { from: usize, to: usize, sent: u64, verdict: VoteReply },
    Release { to: usize, release: Release },
}

impl NetMessage {
    /// Messages are stored by their hash, so that states with the same messages are equal whatever the order of
    /// sending.
    fn key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    pub(crate) time: u64,
    speeds: [u64; 3],
    pub(crate) nodes: [Node; 3],
    pub(crate) messages: BTreeMap<u64, NetMessage>,
    rounds: u8,
    repeats: u8,
    restarts: u8,
    disk_faults: u8,
    duplicates: u8,
    reloads: u8,
    lost_records: u8,
    /// The last epoch that was won.
    won: u64,
    is_epoch_broken: bool,
}

/// The behaviour of the disk when a vote is to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disk {
    Writes,
    Fails,
    /// The write succeeds, but the daemon dies before the reply is sent.
    WritesThenCrashes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Time advances to this moment.
    Time(u64),
    /// A node campaigns, knowing either its own highest epoch or, as if from heartbeats, that of all nodes.
    Campaign {
        node: usize,
        knows_all: bool,
        disk: Disk,
    },
    /// A candidate repeats its request.
    Repeat(usize),
    Renew {
        node: usize,
        disk: Disk,
    },
    /// Stop the resource or end the campaign, then release the votes. `disk` applies to the node's own voter.
    Release {
        node: usize,
        successor: Option<usize>,
        disk: Disk,
    },
    Deliver {
        mail: NetMessage,
        disk: Disk,
    },
    /// Deliver a message and keep a copy in flight.
    DeliverCopy {
        mail: NetMessage,
    },
    /// The daemon dies and restarts: the vote in memory is lost and the record is read. The holder's claim survives.
    KillDaemon(usize),
    /// The daemon restarts without its record, as with a new disk.
    LoseRecord(usize),
    /// The node loses power and boots. The resource that it ran is gone too.
    PowerCycle(usize),
    Reload {
        node: usize,
        terms: usize,
    },
}

pub(crate) fn voters() -> Voters {
    Voters::new(NAMES.map(String::from))
}

impl World {
    fn new(bounds: &Bounds, speeds: [u64; 3], flaw: Option<Flaw>) -> Self {
        let mut world = Self {
            time: 0,
            speeds,
            nodes: NAMES.map(|name| Node {
                voter: Voter::new(Instant::from_nanos(0), voters(), None),
                disk: None,
                claim: Flaw::claim(flaw, name, TERMS),
                runs_until: 0,
                slack: 0,
            }),
            messages: BTreeMap::new(),
            rounds: bounds.rounds,
            repeats: bounds.repeats,
            restarts: bounds.restarts,
            disk_faults: bounds.disk_faults,
            duplicates: bounds.duplicates,
            reloads: bounds.reloads,
            lost_records: bounds.lost_records,
            won: 0,
            is_epoch_broken: false,
        };
        for at in 0..3 {
            world.nodes[at].voter = Voter::new(world.now(at), voters(), None);
        }
        world
    }

    /// The current time on a node's clock.
    pub(crate) fn now(&self, node: usize) -> Instant {
        let origin = 10_000_000 * (3 - node as u64);
        Instant::from_nanos(origin + self.time * self.speeds[node])
    }

    /// Converts a duration on a node's clock to units of real time, rounded up.
    fn units(&self, node: usize, span: Duration) -> u64 {
        u64::try_from(span.as_nanos()).unwrap().div_ceil(self.speeds[node])
    }

    /// Until when a node may run the resource, by its own clock.
    fn stopped_at(&self, node: usize, flaw: Option<Flaw>) -> Option<Instant> {
        let claim = &self.nodes[node].claim;
        let slack = Duration::from_nanos(self.nodes[node].slack * self.speeds[node]);
        Some(claim.until()? + slack + Flaw::stop_budget(flaw, claim.terms().budget.span))
    }

    pub(crate) fn runs(&self, node: usize, flaw: Option<Flaw>) -> bool {
        self.time < self.nodes[node].runs_until
            || self.stopped_at(node, flaw).is_some_and(|stopped| self.now(node) < stopped)
    }

    /// The next moment to which time can advance: the expiry of a vote, or the next step. (The end of a lease or of a
    /// stop is not visible to other nodes.)
    fn moments(&self) -> Vec<u64> {
        let votes = self.nodes.iter().enumerate().filter_map(|(at, node)| {
            let now = self.now(at);
            let bound = node.voter.bound(now).map(|bound| bound.left);
            let waits = node.voter.next_deadline().map(|until| until.since(now)).filter(|left| !left.is_zero());
            Some(self.time + self.units(at, bound.into_iter().chain(waits).min()?))
        });
        let step = (self.time / STEP + 1) * STEP;
        votes.chain([step]).min().into_iter().collect()
    }

    fn advance_to(&mut self, moment: u64) {
        self.time = moment;
        for at in 0..3 {
            // Clear expired state, so that states that differ in nothing else are equal.
            let now = self.now(at);
            self.nodes[at].voter.reconfigure(now, voters());
        }
    }

    /// Drops the replies to a process that has died or has started a new attempt.
    fn drop_replies(&mut self, node: usize) {
        self.messages.retain(|_, message| !matches!(message, NetMessage::Reply { to, .. } if *to == node));
    }

    /// The requests of the process may still be delivered, but nobody reads the replies.
    fn close_connections(&mut self, node: usize) {
        for mut message in std::mem::take(&mut self.messages).into_values() {
            if let NetMessage::Request { from, sent, .. } = &mut message
                && *from == node
            {
                *sent = NO_LISTENER;
            }
            self.post(message);
        }
    }

    fn restart_voter(&mut self, node: usize, flaw: Option<Flaw>) {
        let found = Flaw::found(flaw, self.nodes[node].disk.clone());
        self.nodes[node].voter = Voter::new(self.now(node), voters(), found);
    }

    fn post(&mut self, message: NetMessage) {
        self.messages.insert(message.key(), message);
    }

    /// Sends a node's request to all voters. Its own voter replies at once.
    fn send(&mut self, from: usize, request: &VoteRequest, disk: Disk, flaw: Option<Flaw>) -> Option<()> {
        self.rounds -= 1;
        let sent = if flaw == Some(Flaw::CountsFromTheReply) { self.time } else { 0 };
        for to in (0..3).filter(|to| *to != from) {
            self.post(NetMessage::Request { from, to, sent, ask: request.clone() });
        }
        if let Some(reply) = self.ask_voter(from, from, request, disk, flaw)? {
            self.count(from, from, self.time, reply, flaw);
        }
        Some(())
    }

    /// Delivers a request to a voter. Returns `None` if this disk behaviour does not apply, and an inner `None` if the
    /// voter dies before it replies.
    fn ask_voter(
        &mut self,
        from: usize,
        to: usize,
        request: &VoteRequest,
        disk: Disk,
        flaw: Option<Flaw>,
    ) -> Option<Option<VoteReply>> {
        let now = self.now(to);
        let request = Flaw::before_request(flaw, &mut self.nodes[to].voter, now, NAMES[from], request);
        let node = &mut self.nodes[to];
        // A flawed candidate that counts fewer voters must hide that, or the voters would refuse.
        let decision = node.voter.on_request(now, &VoteRequest { voters: voters().digest(), ..request });
        let Some(record) = decision.record else { return (disk == Disk::Writes).then_some(Some(decision.reply)) };
        match disk {
            Disk::Writes => {
                node.voter.recorded(&record);
                node.disk = Some(record);
                Some(Some(decision.reply))
            }
            Disk::Fails => {
                self.disk_faults = self.disk_faults.checked_sub(1)?;
                if flaw == Some(Flaw::RenewsWhatIsNotWritten) {
                    node.voter.recorded(&record);
                }
                let refused = (flaw != Some(Flaw::VotesUnwritten)).then_some(Refusal::NotRecorded);
                Some(Some(VoteReply { refused, ..decision.reply }))
            }
            Disk::WritesThenCrashes => {
                self.restarts = self.restarts.checked_sub(1)?;
                node.disk = Some(record);
                self.restart_voter(to, flaw);
                Some(None)
            }
        }
    }

    fn count(&mut self, from: usize, to: usize, sent: u64, reply: VoteReply, flaw: Option<Flaw>) {
        let now = self.now(to);
        let node = &mut self.nodes[to];
        let (epoch, until) = (node.claim.epoch(), node.claim.until());
        node.claim.on_reply(now, NAMES[from], &reply);
        if node.claim.until() != until {
            node.slack = if flaw == Some(Flaw::CountsFromTheReply) { self.time - sent } else { 0 };
        }
        if let Some(new) = node.claim.epoch()
            && epoch != Some(new)
        {
            self.is_epoch_broken |= new <= self.won;
            self.won = new;
        }
    }

    fn release(&mut self, to: usize, release: &Release, disk: Disk, flaw: Option<Flaw>) -> Option<()> {
        let now = self.now(to);
        let node = &mut self.nodes[to];
        let release = Flaw::before_release(flaw, &mut node.voter, now, release);
        let Some(record) = node.voter.on_release(now, &release) else { return (disk == Disk::Writes).then_some(()) };
        match disk {
            Disk::Writes => {
                node.voter.recorded(&record);
                node.disk = Some(record);
            }
            // Nothing waits for the record of a release, so the failure has no other effect.
            Disk::Fails => self.disk_faults = self.disk_faults.checked_sub(1)?,
            Disk::WritesThenCrashes => return None,
        }
        Flaw::after_release(flaw, &mut node.voter, now);
        Some(())
    }

    fn deliver(&mut self, message: &NetMessage, disk: Disk, flaw: Option<Flaw>) -> Option<()> {
        match message {
            NetMessage::Request { from, to, sent, ask: request } => {
                // Drop refusals other than `Stale`: they are equivalent to a lost reply, and a candidate can learn
                // epochs in other ways.
                if let Some(reply) = self.ask_voter(*from, *to, request, disk, flaw)?
                    && matches!(reply.refused, None | Some(Refusal::Stale))
                    && *sent != NO_LISTENER
                {
                    self.post(NetMessage::Reply { from: *to, to: *from, sent: *sent, verdict: reply });
                }
                Some(())
            }
            NetMessage::Reply { from, to, sent, verdict: reply } => {
                (disk == Disk::Writes).then(|| self.count(*from, *to, *sent, reply.clone(), flaw))
            }
            NetMessage::Release { to, release } => self.release(*to, release, disk, flaw),
        }
    }

    fn do_release(&mut self, node: usize, successor: Option<usize>, disk: Disk, flaw: Option<Flaw>) -> Option<()> {
        let stopped = self.stopped_at(node, flaw);
        let successor = successor.map(|node| NAMES[node].to_owned());
        let release = self.nodes[node].claim.release(successor, units(STEP))?;
        if flaw == Some(Flaw::ReleasesBeforeItHasStopped)
            && let Some(stopped) = stopped
        {
            self.nodes[node].runs_until = self.time + self.units(node, stopped.since(self.now(node)));
        }
        self.nodes[node].slack = 0;
        self.rounds -= 1;
        self.drop_replies(node);
        for to in (0..3).filter(|to| *to != node) {
            self.post(NetMessage::Release { to, release: release.clone() });
        }
        self.release(node, &release, disk, flaw)
    }

    fn repeat(&mut self, node: usize, flaw: Option<Flaw>) -> Option<()> {
        let now = self.now(node);
        let request = self.nodes[node].claim.repeat_request(now)?;
        // `send` counts a round.
        (self.repeats, self.rounds) = (self.repeats - 1, self.rounds + 1);
        self.send(node, &request, Disk::Writes, flaw)
    }

    fn act(&mut self, bounds: &Bounds, action: &Action, flaw: Option<Flaw>) -> Option<()> {
        match action {
            Action::Time(moment) => self.advance_to(*moment),
            Action::Campaign { node, knows_all, disk } => {
                let known = if *knows_all { 0..3 } else { *node..*node + 1 };
                let highest = known.map(|at| self.nodes[at].voter.highest_epoch()).max().unwrap_or_default();
                if *knows_all && highest == self.nodes[*node].voter.highest_epoch() {
                    return None;
                }
                self.drop_replies(*node);
                let now = self.now(*node);
                let claim = &mut self.nodes[*node].claim;
                claim.observe_epoch(highest);
                let request = claim.campaign(now, NAMES.map(String::from));
                self.send(*node, &request, *disk, flaw)?;
            }
            Action::Repeat(node) => self.repeat(*node, flaw)?,
            Action::Renew { node, disk } => {
                let now = self.now(*node);
                let request = self.nodes[*node].claim.renew(now)?;
                self.send(*node, &request, *disk, flaw)?;
            }
            Action::Release { node, successor, disk } => self.do_release(*node, *successor, *disk, flaw)?,
            Action::Deliver { mail: message, disk } => {
                self.messages.remove(&message.key());
                self.deliver(message, *disk, flaw)?;
            }
            Action::DeliverCopy { mail: message } => {
                self.duplicates -= 1;
                self.deliver(message, Disk::Writes, flaw)?;
            }
            Action::KillDaemon(node) => {
                self.restarts -= 1;
                self.restart_voter(*node, flaw);
            }
            Action::LoseRecord(node) => {
                self.lost_records -= 1;
                self.nodes[*node].disk.take()?;
                // Messages in flight were addressed to the previous daemon. (With a record, dropping them would make no
                // difference.)
                self.messages
                    .retain(|_, message| !matches!(message, NetMessage::Request { to, .. } | NetMessage::Release { to, .. } if to == node));
                self.nodes[*node].voter = Flaw::without_record(flaw, self.now(*node), TERMS.hold());
            }
            Action::PowerCycle(node) => {
                self.restarts -= 1;
                self.drop_replies(*node);
                self.close_connections(*node);
                self.restart_voter(*node, flaw);
                let terms = self.nodes[*node].claim.terms();
                self.nodes[*node].claim = Flaw::claim(flaw, NAMES[*node], terms);
                (self.nodes[*node].slack, self.nodes[*node].runs_until) = (0, 0);
            }
            Action::Reload { node, terms } => {
                self.reloads -= 1;
                Flaw::reload(flaw, &mut self.nodes[*node].claim, OTHER_TERMS[*terms]);
            }
        }
        (self.time <= bounds.horizon).then_some(())
    }
}

impl LeaseModel {
    fn let_a_win(&self, world: &mut World) {
        world.rounds += 1;
        let disk = Disk::Writes;
        world.act(&self.bounds, &Action::Campaign { node: 0, knows_all: false, disk }, self.flaw).unwrap();
        for wanted in 0..2 {
            let is_due = |message: &&NetMessage| match message {
                NetMessage::Request { to, .. } => wanted == 0 && *to == 1,
                NetMessage::Reply { .. } => wanted == 1,
                NetMessage::Release { .. } => false,
            };
            let message = world.messages.values().find(is_due).unwrap().clone();
            world.act(&self.bounds, &Action::Deliver { mail: message, disk }, self.flaw).unwrap();
        }
        assert_eq!(world.won, 1);
    }

    fn actions_of(&self, world: &World, node: usize, actions: &mut Vec<Action>) {
        let claim = &world.nodes[node].claim;
        let disks = [Disk::Writes, Disk::Fails, Disk::WritesThenCrashes];
        if world.rounds > 0 && claim.epoch().is_none() && !claim.is_campaigning() {
            for disk in disks {
                for knows_all in [false, true] {
                    actions.push(Action::Campaign { node, knows_all, disk });
                }
            }
        }
        if world.rounds > 0 && claim.epoch().is_some() {
            if world.runs(node, self.flaw) {
                actions.extend(disks.map(|disk| Action::Renew { node, disk }));
            }
            let other = (0..self.bounds.candidates).find(|other| *other != node);
            for successor in [None, other] {
                actions.push(Action::Release { node, successor, disk: Disk::Writes });
                actions.push(Action::Release { node, successor, disk: Disk::Fails });
            }
        }
        if world.rounds > 0 && claim.is_campaigning() {
            actions.push(Action::Release { node, successor: None, disk: Disk::Writes });
        }
        if world.repeats > 0 && claim.is_campaigning() {
            actions.push(Action::Repeat(node));
        }
        if world.reloads > 0 {
            actions.extend((0..OTHER_TERMS.len()).map(|terms| Action::Reload { node, terms }));
        }
        if world.restarts > 0 {
            actions.push(Action::PowerCycle(node));
        }
    }
}

impl Model for LeaseModel {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let begin = |speeds: &[u64; 3]| {
            let mut world = World::new(&self.bounds, *speeds, self.flaw);
            if self.bounds.is_held {
                self.let_a_win(&mut world);
            }
            world
        };
        self.bounds.speeds.iter().map(begin).collect()
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        for message in world.messages.values() {
            let disks: &[Disk] = match message {
                NetMessage::Request { .. } => &[Disk::Writes, Disk::Fails, Disk::WritesThenCrashes],
                NetMessage::Release { .. } => &[Disk::Writes, Disk::Fails],
                NetMessage::Reply { .. } => &[Disk::Writes],
            };
            actions.extend(disks.iter().map(|disk| Action::Deliver { mail: message.clone(), disk: *disk }));
            if world.duplicates > 0 {
                actions.push(Action::DeliverCopy { mail: message.clone() });
            }
        }
        for node in 0..self.bounds.candidates {
            self.actions_of(world, node, actions);
        }
        if world.restarts > 0 {
            actions.extend((0..3).map(Action::KillDaemon));
        }
        if world.lost_records > 0 {
            actions.extend((0..3).map(Action::LoseRecord));
        }
        actions.extend(world.moments().into_iter().map(Action::Time));
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut next = world.clone();
        next.act(&self.bounds, &action, self.flaw)?;
        (next != *world).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(crate::ONE_PRIMARY, |model: &Self, world: &World| {
                (0..3).filter(|node| world.runs(*node, model.flaw)).count() < 2
            }),
            Property::always(crate::EPOCHS_GROW, |_, world: &World| !world.is_epoch_broken),
            Property::sometimes(crate::WINS, |_, world: &World| world.won > 0),
        ]
    }
}
