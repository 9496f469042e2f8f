//! Runs the client holds of three nodes against one proxy, with seeded random faults.

use alloc::vec;

use super::proxy::{RETRY_INTERVAL, SLOW_RELEASE};
use super::tests::proxies;
use super::*;
use crate::config::ClientProxy;
use crate::testing::{ms, s};
use crate::time::Duration;

const NODES: [&str; 3] = ["a", "b", "c"];
const LIMIT: Duration = Duration::from_secs(20);
const TICK: Duration = Duration::from_millis(100);
/// The longest time that a message or a piece of work takes.
const DELAY: Duration = Duration::from_millis(600);
const SEEDS: u64 = 400;

/// The faults of one run. Messages and orders are always lost at random.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Faults {
    /// Commands fail, with or without effect, and so do writes of records.
    Commands,
    /// Commands fail, and daemons are killed or shut down on any number of nodes.
    Daemons,
    /// Node a is lost for good, and the daemons of the others are restarted.
    Host,
}

#[derive(Clone, Debug)]
enum Happening {
    Input(HoldInput),
    Work(Record, Work),
    /// The command of a hold reaches the proxy, even if its daemon has died since.
    Pause,
    /// The sender of this call stops waiting.
    Timeout(u64),
    Start,
}

#[derive(Default)]
struct Node {
    holds: Option<Holds>,
    /// Counts the daemons, so that one does not get the results of another.
    life: u64,
    stored: Option<(Record, Instant)>,
    is_working: bool,
    is_exiting: bool,
    warns: bool,
    /// The sender of each call that has no reply yet, with its life and the ID of the hold.
    calls: BTreeMap<u64, (usize, u64, u64)>,
}

struct World {
    seed: u64,
    random: u64,
    faults: Option<Faults>,
    now: Instant,
    nodes: [Node; 3],
    line: Vec<ClientProxy>,
    queue: Vec<(Instant, usize, u64, Happening)>,
    /// When the latest hold began, while the clients are held.
    held_since: Option<Instant>,
    began: Instant,
    pauses: usize,
}

impl World {
    fn new(seed: u64, faults: Faults) -> Self {
        let node = || Node { holds: Some(Holds::default()), ..Node::default() };
        Self {
            seed,
            random: seed,
            faults: Some(faults),
            now: Instant::default() + s(1000),
            nodes: [node(), node(), node()],
            line: proxies("pgbouncer 10.0.0.21 database=app wait=1s limit=20s"),
            queue: vec![],
            held_since: None,
            began: Instant::default(),
            pauses: 0,
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn fails(&mut self, one_in: u64) -> bool {
        self.faults.is_some() && self.below(one_in) == 0
    }

    fn setup(&self, at: usize) -> Setup {
        let standbys = (0..3).filter(|other| *other != at).map(|other| NODES[other].into()).collect();
        Setup { node: NODES[at].into(), resource: "db".into(), proxies: self.line.clone(), standbys }
    }

    fn soon(&mut self, at: usize, happening: Happening) -> Instant {
        let when = self.now + ms(self.below(DELAY.as_millis().try_into().unwrap()));
        self.queue.push((when, at, self.nodes[at].life, happening));
        when
    }

    fn give(&mut self, at: usize, input: HoldInput) {
        let Some(holds) = &mut self.nodes[at].holds else { return };
        for action in holds.step(self.now, input) {
            self.perform(at, action);
        }
    }

    fn perform(&mut self, at: usize, action: HoldAction) {
        match action {
            HoldAction::Run(record, work) => {
                assert!(!core::mem::replace(&mut self.nodes[at].is_working, true), "seed {}", self.seed);
                let done = self.soon(at, Happening::Work(record, work));
                if let Work::Hold { until } = work {
                    self.queue.push((done.min(until) - Duration::from_nanos(1), at, 0, Happening::Pause));
                }
            }
            HoldAction::Share(to, notice) => {
                let (to, id) = (NODES.iter().position(|name| *name == to).unwrap(), notice.id);
                let call = self.send(at, to, notice);
                self.nodes[to].calls.insert(call, (at, self.nodes[at].life, id));
                self.queue.push((self.now + s(3), to, 0, Happening::Timeout(call)));
            }
            HoldAction::Announce(notice) => {
                (0..3).filter(|to| *to != at).for_each(|to| _ = self.send(at, to, notice.clone()))
            }
            HoldAction::Reply(call, result) if !self.fails(10) => self.reply(at, call, result),
            HoldAction::Report(_, ClientReport::Unreleased(list)) => self.nodes[at].warns = !list.is_empty(),
            HoldAction::Report(_, ClientReport::Held(id, result)) if result.is_err() || !self.fails(2) => {
                self.soon(at, Happening::Input(HoldInput::Order(self.setup(at), ClientOrder::Release(id))));
            }
            HoldAction::Reply(..) | HoldAction::Report(..) | HoldAction::Event(..) => {}
        }
    }

    fn send(&mut self, from: usize, to: usize, notice: Notice) -> u64 {
        self.below(1);
        let call = self.random;
        if !self.fails(10) {
            let (from, setup) = (NODES[from].into(), self.setup(to));
            self.soon(to, Happening::Input(HoldInput::Notice { call, from, setup, notice }));
        }
        call
    }

    fn reply(&mut self, at: usize, call: u64, result: Result<(), String>) {
        let Some((to, life, id)) = self.nodes[at].calls.remove(&call) else { return };
        if self.nodes[to].life == life {
            self.soon(to, Happening::Input(HoldInput::Shared { resource: "db".into(), id, result }));
        }
    }

    fn work(&mut self, at: usize, record: Record, work: Work) {
        let can_fail = match work {
            Work::Save | Work::Remove | Work::FindRecord => self.faults == Some(Faults::Commands),
            _ => self.faults != Some(Faults::Host),
        };
        let has_failed = can_fail && self.fails(4);
        let (has_effect, key) = (!has_failed || self.fails(2), record.key());
        let mut outcome = Outcome::Done;
        match work {
            Work::Inspect if self.held_since.is_some() => outcome = Outcome::IsPaused,
            Work::FindRecord if self.nodes[at].stored.is_none() => outcome = Outcome::IsMissing,
            Work::Save if has_effect => self.nodes[at].stored = Some((record, self.now)),
            Work::Remove if has_effect => self.nodes[at].stored = None,
            Work::Release { .. } if has_effect => self.held_since = None,
            _ => {}
        }
        self.nodes[at].is_working = false;
        self.give(at, HoldInput::Worked(key, if has_failed { Outcome::Failed("no".into()) } else { outcome }));
    }

    fn end_daemon(&mut self, at: usize, returns_after: Duration) {
        let Node { life, stored, calls, .. } = core::mem::take(&mut self.nodes[at]);
        self.nodes[at] = Node { life: life + 1, stored, calls, ..Node::default() };
        self.queue.push((self.now + returns_after, at, life + 1, Happening::Start));
    }

    fn happen(&mut self, at: usize, life: u64, happening: Happening) {
        match happening {
            Happening::Pause => (self.held_since, self.pauses) = (Some(self.began), self.pauses + 1),
            Happening::Timeout(call) => self.reply(at, call, Err("timeout".into())),
            _ if self.nodes[at].life != life => {}
            Happening::Input(input) => self.give(at, input),
            Happening::Work(record, work) => self.work(at, record, work),
            Happening::Start => {
                self.nodes[at].holds = Some(Holds::default());
                if let Some((record, since)) = self.nodes[at].stored.clone() {
                    self.give(at, HoldInput::Recovered(record, self.now.since(since)));
                }
            }
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            self.check();
            let next = self.queue.iter().enumerate().map(|(index, of)| (of.0, index)).min();
            let tick = (0..3).filter_map(|at| Some((self.nodes[at].holds.as_ref()?.deadline()?, at))).min();
            match (next, tick) {
                (Some((when, index)), _) if when <= end && tick.is_none_or(|(due, _)| when <= due) => {
                    let (_, at, life, happening) = self.queue.remove(index);
                    self.now = self.now.max(when);
                    self.happen(at, life, happening);
                }
                (_, Some((due, at))) if due <= end => {
                    self.now = self.now.max(due);
                    self.give(at, HoldInput::Tick);
                }
                _ => break,
            }
        }
        self.now = end;
        self.check();
    }

    fn check(&mut self) {
        for at in 0..3 {
            if self.nodes[at].is_exiting && self.nodes[at].holds.as_ref().is_some_and(Holds::may_exit) {
                self.end_daemon(at, s(1));
            }
        }
        let Some(since) = self.held_since else { return };
        let (held_for, context) = (self.now.since(since), (self.seed, self.faults));
        let knows = |node: &Node| match &node.holds {
            Some(holds) => !holds.resources().is_empty(),
            None => node.stored.is_some(),
        };
        assert!(self.nodes.iter().any(knows), "no node will release the clients: {context:?}");
        // The limit counts from the record, which follows the inspection, any earlier work and a message.
        let limit = LIMIT + DELAY * 6;
        if self.faults == Some(Faults::Host) {
            assert!(held_for <= limit, "the clients are held beyond the limit: {context:?}");
        }
        if self.faults == Some(Faults::Commands) && held_for > limit + SLOW_RELEASE {
            assert!(self.nodes.iter().any(|node| node.warns), "no node warns: {context:?}");
        }
    }

    /// One client hold, during which anything may happen.
    fn round(&mut self, id: u64, holder: usize, span: Duration) {
        let (line, goes_ahead) = (self.line.clone(), self.fails(2));
        self.began = self.now;
        self.held_since = self.held_since.map(|_| self.now);
        self.give(holder, HoldInput::Order(self.setup(holder), ClientOrder::Hold { id, goes_ahead }));
        let (end, host_ends) = (self.now + span, self.now + ms(self.below(3000)));
        while self.now < end {
            self.run(TICK);
            if self.faults == Some(Faults::Host) && self.now >= host_ends && self.nodes[0].holds.is_some() {
                self.end_daemon(0, span);
            }
            let at = usize::try_from(self.below(3)).unwrap();
            let may_end = self.faults != Some(Faults::Commands) && self.nodes[at].holds.is_some();
            match self.below(150) {
                0 | 1 if may_end => self.end_daemon(at, s(1)),
                2 | 3 if may_end && !self.nodes[at].is_exiting => {
                    self.nodes[at].is_exiting = true;
                    self.give(at, HoldInput::Exit);
                }
                4 => self.give(at, HoldInput::Order(self.setup(at), ClientOrder::Serve)),
                5 => {
                    self.line.clear();
                    self.give(at, HoldInput::Configure(self.setup(at)));
                }
                _ => {}
            }
        }
        self.line = line;
    }
}

#[test]
fn held_clients_are_always_released() {
    for faults in [Faults::Commands, Faults::Daemons, Faults::Host] {
        let mut pauses = 0;
        for seed in 0..SEEDS {
            let mut world = World::new(seed, faults);
            if faults == Faults::Host {
                world.round(1, 0, LIMIT * 2);
            } else {
                for id in 1..5 {
                    let (holder, span) = (world.below(3).try_into().unwrap(), s(2 + world.below(30)));
                    world.round(id, holder, span);
                }
            }
            world.faults = None;
            world.run(LIMIT * 3 + RETRY_INTERVAL);
            assert_eq!(world.held_since, None, "seed {seed}, {faults:?}");
            for node in &world.nodes {
                assert!(node.holds.as_ref().unwrap().resources().is_empty() && !node.warns, "seed {seed}, {faults:?}");
            }
            pauses += world.pauses;
        }
        assert!(pauses > 50, "{faults:?} has held the clients only {pauses} times");
    }
}
