//! Searches all orders of writes, failed disks, cut links, crashes and helper steps for a promotion that loses a write.
//!
//! The helper's decisions and the comparison of copies are the real ones. DRBD is modelled: it acknowledges a write that
//! any good disk has, and begins a generation only some time after its peer has lost a disk. The lease and the commit
//! of a set are single steps; the core's own models check them.

use std::collections::HashSet;
use std::time::Duration;

use hastmon_replica::{CopyId, CopyState, Evidence, Goal, Member, Rebuild, Report};

use super::decide::tests::{PAIRED, following, unseen};
use super::decide::{Decision, Facts, Step, decide};
use super::kernel::{Disk, Generations, Link, State};
use super::notes::Stage;
use super::record::Record;

/// The number of failed disks, cut links and crashes in one run. The known holes need three.
const MAX_FAULTS: u8 = 4;
/// Far more states than there are, so that a step which repeats without end fails the test.
const MAX_STATES: usize = 1_000_000;

/// A rule that is switched off, or an assumption that is dropped.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    /// A copy is promoted after a reboot without a comparison.
    NoComparison,
    /// The comparison ignores which copy crashed as the primary.
    NoCrashFlag,
    /// A frozen primary is thawed before the set has changed.
    EarlyThaw,
    /// Both nodes can crash in the moment between a failure of the primary's disk and the standby's new generation.
    /// `docs/drbd.md` lists this limit.
    LateStandby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Node {
    /// `None` while the host is off.
    state: Option<State>,
    generations: Generations,
    /// DRBD is about to begin a generation.
    owes_generation: bool,
    /// The disk lacks an acknowledged write.
    is_stale: bool,
    record: Option<Record>,
    stage: Option<Stage>,
    /// The helper has looked at the copy since the boot.
    has_reported: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; 2],
    set: [Option<CopyId>; 2],
    /// The lease holder, and whether it has committed a set.
    holder: Option<(usize, bool)>,
    faults: u8,
    /// The last generation that was made up.
    last_id: u64,
}

impl World {
    fn new() -> Self {
        let generations = Generations { ids: [10, 0, 0, 0], has_crashed: false };
        let node = |state, stage| Node {
            state: Some(state),
            generations,
            owes_generation: false,
            is_stale: false,
            record: None,
            stage,
            has_reported: true,
        };
        let primary = State { is_primary: true, has_primary_peer: false, ..PAIRED };
        let nodes = [node(primary, Some(Stage::Open)), node(PAIRED, None)];
        let mut world = Self { nodes, set: [None; 2], holder: Some((0, true)), faults: 0, last_id: 10 };
        for at in 0..2 {
            world.nodes[at].record = world.decide(at, &Goal::Observe, &Evidence::default()).record;
            world.set[at] = world.nodes[at].record.map(|record| record.copy);
        }
        world
    }

    fn decide(&self, at: usize, goal: &Goal, evidence: &Evidence) -> Decision {
        let node = self.nodes[at];
        let facts = unseen(node.state.unwrap(), [0; 4]);
        // Each ID differs from all that this node has had.
        let fresh = CopyId(node.record.map_or(0, |record| record.copy.0) + 1);
        let generations = facts.generations.and(Some(node.generations));
        let facts = Facts {
            generations,
            record: node.record,
            stage: node.stage,
            fresh,
            unchanged: Duration::from_secs(5),
            ..facts
        };
        decide(goal, &facts, evidence)
    }

    /// The report of a helper whose record is up to date.
    fn report(&self, at: usize, flaw: Option<Flaw>) -> Option<Report> {
        self.nodes[at].state.filter(|_| self.nodes[at].has_reported)?;
        let mut report = self.decide(at, &Goal::Observe, &Evidence::default()).report;
        report.ancestry.was_interrupted &= flaw != Some(Flaw::NoCrashFlag);
        report.is_unverified &= flaw != Some(Flaw::NoComparison);
        Some(report)
    }

    fn begin_generation(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if let [current, 0, older, _] = node.generations.ids {
            self.last_id += 2;
            node.generations.ids = [self.last_id, current, older, 0];
        }
        node.owes_generation = false;
    }

    fn disconnect(&mut self) {
        for state in self.nodes.iter_mut().filter_map(|node| node.state.as_mut()).filter(|state| state.is_connected()) {
            state.is_frozen |= state.is_primary && state.peer_disk == Disk::UpToDate;
            *state = State { link: Link::Waiting, peer_disk: Disk::Unknown, has_primary_peer: false, ..*state };
        }
    }

    fn set_role(&mut self, at: usize, is_primary: bool) {
        let state = self.nodes[at].state.as_mut().unwrap();
        (state.is_primary, state.is_frozen) = (is_primary, false);
        self.nodes[1 - at]
            .state
            .iter_mut()
            .filter(|peer| peer.is_connected())
            .for_each(|peer| peer.has_primary_peer = is_primary);
    }

    fn write(mut self, at: usize) -> Option<Self> {
        let state = self.nodes[at].state.filter(|state| state.is_primary && !state.is_frozen)?;
        let stored = [state.disk, state.peer_disk].map(|disk| disk == Disk::UpToDate);
        self.nodes[at].is_stale |= !stored[0];
        self.nodes[1 - at].is_stale |= !stored[1];
        (self.nodes[at].stage == Some(Stage::Open) && stored.contains(&true)).then_some(self)
    }

    fn fail_disk(mut self, at: usize, flaw: Option<Flaw>) -> Option<Self> {
        let state = self.nodes[at].state.as_mut().filter(|state| state.disk != Disk::Diskless)?;
        state.disk = Disk::Diskless;
        let (was_primary, is_connected) = (state.is_primary, state.is_connected());
        self.nodes[at].owes_generation = false;
        self.nodes[at].generations.has_crashed |= was_primary;
        if let Some(peer) = self.nodes[1 - at].state.as_mut().filter(|_| is_connected) {
            peer.peer_disk = Disk::Diskless;
            self.nodes[1 - at].owes_generation = peer.disk == Disk::UpToDate && (was_primary || peer.is_primary);
            if was_primary && self.nodes[1 - at].owes_generation && flaw != Some(Flaw::LateStandby) {
                self.begin_generation(1 - at);
            }
        }
        Some(self)
    }

    fn crash(mut self, at: usize) -> Option<Self> {
        let was_primary = self.nodes[at].state?.is_primary;
        self.disconnect();
        let node = &mut self.nodes[at];
        node.generations.has_crashed |= was_primary;
        *node = Node { state: None, stage: None, owes_generation: false, has_reported: false, ..*node };
        self.holder.take_if(|(holder, _)| *holder == at);
        Some(self)
    }

    /// Attaches the disk, which works again.
    fn attach(&mut self, at: usize) {
        let state = State { disk: Disk::Consistent, peer_disk: Disk::Unknown, ..State::default() };
        self.nodes[at].state = Some(state);
    }

    /// Makes the standby a copy of the primary. The model assumes that both helpers see this before the next fault.
    fn resynchronize(&mut self, at: usize) {
        let is_ready = |state: State| state.is_primary && state.disk == Disk::UpToDate && !state.is_connected();
        if !self.nodes[1 - at].state.is_some_and(is_ready) {
            return;
        }
        let source = self.nodes[1 - at];
        let [current, base, older, _] = source.generations.ids;
        let generations =
            Generations { ids: [current, 0, if base == 0 { older } else { base }, 0], has_crashed: false };
        let primary = State { is_primary: true, has_primary_peer: false, ..PAIRED };
        self.nodes[1 - at] = Node { state: Some(primary), generations, owes_generation: false, ..source };
        self.nodes[at] = Node { state: Some(PAIRED), generations, is_stale: source.is_stale, ..self.nodes[at] };
        for at in 0..2 {
            self.nodes[at].record = self.decide(at, &Goal::Observe, &Evidence::default()).record;
        }
    }

    fn order(&self, at: usize, flaw: Option<Flaw>) -> (Goal, Evidence) {
        match self.holder {
            Some((holder, has_set)) if holder == at => {
                let peer = self.set[1 - at].filter(|_| flaw != Some(Flaw::EarlyThaw));
                let members = peer.map(|copy| Member { node: String::new(), copy }).into_iter().collect();
                (Goal::Lead { epoch: 1, wait_for: has_set.then_some(members) }, Evidence::default())
            }
            Some((holder, _))
                if self.nodes[holder].state.is_some_and(|state| state.is_primary && state.disk == Disk::UpToDate) =>
            {
                let is_member = self.set[at] == self.nodes[at].record.map(|record| record.copy);
                following(
                    if is_member { Rebuild::Forbidden } else { Rebuild::IfNeeded },
                    self.nodes[holder].generations.ids,
                )
            }
            _ => (Goal::Standby, Evidence::default()),
        }
    }

    fn step_helper(mut self, at: usize, flaw: Option<Flaw>) -> Option<Self> {
        let state = self.nodes[at].state?;
        let (goal, evidence) = self.order(at, flaw);
        let decision = self.decide(at, &goal, &evidence);
        let node = &mut self.nodes[at];
        (node.record, node.stage, node.has_reported) = (decision.record, decision.stage, true);
        match decision.step {
            Some(Step::Thaw) => {
                node.state = Some(State { is_frozen: false, ..state });
                self.begin_generation(at);
            }
            Some(Step::Down) => {
                self.disconnect();
                self.attach(at);
            }
            Some(Step::Disconnect) => node.state = Some(State { link: Link::StandAlone, ..state }),
            Some(Step::Connect | Step::Rewind(_) | Step::Discard(_)) if !state.is_primary => self.resynchronize(at),
            _ => {}
        }
        Some(self)
    }

    fn elect(self, at: usize, flaw: Option<Flaw>) -> Option<Self> {
        let own = self.report(at, flaw).filter(|own| own.state.is_promotable() && own.copy == self.set[at])?;
        let is_verified = !own.is_unverified || self.report(1 - at, flaw).is_some_and(|other| own.contains(&other));
        (self.holder.is_none() && is_verified).then_some(Self { holder: Some((at, false)), ..self })
    }

    fn promote(mut self, at: usize) -> Option<Self> {
        let state = self.nodes[at].state.filter(|state| !state.is_primary && state.disk != Disk::Diskless)?;
        (self.holder == Some((at, false)) && self.nodes[at].stage == Some(Stage::Prepared)).then_some(())?;
        self.nodes[at].state = Some(State { disk: Disk::UpToDate, ..state });
        self.set_role(at, true);
        if !state.is_in_sync() {
            self.begin_generation(at);
        }
        Some(self)
    }

    /// The holder removes its peer at any time, and adds it while it is in sync.
    fn commit(mut self, at: usize, adds: bool) -> Option<Self> {
        let own = self.report(at, None).filter(|own| own.state == CopyState::Writable && own.copy == self.set[at])?;
        self.holder.filter(|(holder, _)| *holder == at)?;
        let peer =
            self.report(1 - at, None).filter(|peer| peer.state == CopyState::Streaming).and_then(|peer| peer.copy);
        self.set[1 - at] = peer.filter(|_| adds && self.nodes[at].state.is_some_and(State::is_in_sync));
        (self.set[at], self.holder) = (own.copy, Some((at, true)));
        Some(self)
    }

    /// The holder stops and gives up the lease. A frozen primary is left to `frozen.rs`, and here crashes instead.
    fn resign(mut self, at: usize) -> Option<Self> {
        // A demotion waits for the earlier work of DRBD's thread, which includes the new generation.
        let state = self.nodes[at].state.filter(|state| !state.is_frozen && !self.nodes[at].owes_generation)?;
        self.holder.take().filter(|(holder, _)| *holder == at)?;
        self.set_role(at, false);
        self.nodes[at].stage = None;
        // A stop without a fault counts as one, which bounds the search.
        self.faults += u8::from(state.disk != Disk::Diskless);
        Some(self)
    }

    fn successors(self, flaw: Option<Flaw>) -> impl Iterator<Item = Self> {
        let changed = move |change: &dyn Fn(&mut Self)| {
            let mut next = self;
            change(&mut next);
            next
        };
        let of_node = move |at: usize| {
            let faults =
                [self.fail_disk(at, flaw), self.crash(at), Some(changed(&Self::disconnect)).filter(|cut| *cut != self)];
            let others = [
                self.write(at),
                self.step_helper(at, flaw),
                self.elect(at, flaw),
                self.promote(at),
                self.commit(at, true),
                self.commit(at, false),
                self.resign(at),
                self.nodes[at].state.is_none().then(|| changed(&|next| next.attach(at))),
                self.nodes[at].owes_generation.then(|| changed(&|next| next.begin_generation(at))),
            ];
            faults
                .into_iter()
                .flatten()
                .map(|next| Self { faults: next.faults + 1, ..next })
                .chain(others.into_iter().flatten())
        };
        (0..2).flat_map(of_node).filter(|next| next.faults <= MAX_FAULTS)
    }

    fn has_lost_a_write(&self) -> bool {
        self.nodes.iter().any(|node| {
            node.is_stale && node.state.is_some_and(|state| state.is_primary && state.disk == Disk::UpToDate)
        })
    }
}

/// All reachable states, or the shortest run that loses a write.
fn search(flaw: Option<Flaw>) -> Result<HashSet<World>, Vec<World>> {
    let (mut seen, mut runs, mut next) = (HashSet::from([World::new()]), vec![(World::new(), None)], 0);
    while let Some(&(world, _)) = runs.get(next) {
        if world.has_lost_a_write() {
            return Err(std::iter::successors(Some(next), |at| runs[*at].1).map(|at| runs[at].0).collect());
        }
        runs.extend(world.successors(flaw).filter(|world| seen.insert(*world)).map(|world| (world, Some(next))));
        next += 1;
        assert!(next < MAX_STATES, "the search does not end: {world:?}");
    }
    Ok(seen)
}

#[test]
fn no_promoted_copy_lacks_an_acknowledged_write() {
    let seen = search(None)
        .unwrap_or_else(|run| panic!("{}", run.iter().rev().map(|world| format!("{world:?}\n")).collect::<String>()));
    println!("{} states", seen.len());
    // The rules must not be safe only because nothing is ever promoted.
    let has_taken_over = |world: &World| world.nodes[1].stage == Some(Stage::Open) && world.faults == MAX_FAULTS;
    assert!(seen.iter().any(|world| has_taken_over(world) && world.set.iter().all(Option::is_some)));
}

#[test]
fn each_rule_is_needed() {
    for flaw in [Flaw::NoComparison, Flaw::NoCrashFlag, Flaw::EarlyThaw, Flaw::LateStandby] {
        assert!(search(Some(flaw)).is_err(), "{flaw:?}");
    }
}
