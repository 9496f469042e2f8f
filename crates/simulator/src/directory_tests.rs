//! Directories under random faults, alone and beside a database. A model of the engine answers the daemons' orders, and
//! every start is checked against the promise: a planned move loses no file, and a failover none older than `max_lag`.

use std::time::Duration;

use hastmon_core::config::ReplicationMode;
use hastmon_core::replication::CopyOrder;
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;
use hastmon_replica::{
    Act, Ancestry, Branch, CopyId, CopyState, Facts, FilesReport, Goal, Origin, Position, Rebuild, Refusal, Report,
    authorize,
};

use crate::cluster::{Cluster, Node};
use crate::event_queue::Time;
use crate::kernel::ProcessEvent;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, ResourceId};
use crate::rng::Rng;
use crate::trace::TraceLevel;
use crate::world::World;

const STEP: Duration = Duration::from_millis(200);
const MAX_LAG: Duration = Duration::from_secs(8);
/// A change is noticed a few steps late, and the floor reaches the voters with a heartbeat. A primary that is cut off
/// writes until its lease ends.
const SLACK: Duration = Duration::from_secs(8);
/// A full pass takes longer than the `stop_timeout` of these clusters.
const PASS_TIME: Duration = Duration::from_secs(2);
const SETTLE_TIME: Duration = Duration::from_secs(200);

/// The files of one host. Each is named by the time of its creation.
#[derive(Clone, Debug, Default)]
struct Tree {
    files: Vec<Time>,
    /// The position covers this many files. The others have caused no notification.
    noticed: usize,
    position: Position,
    branches: Vec<Branch>,
    is_last_writer: bool,
    upstream: Option<HostId>,
    /// The requested full pass, and when it ends.
    pass: Option<(u64, Time)>,
    refused: Option<Refusal>,
}

impl Tree {
    fn notice(&mut self) {
        self.position.offset += u64::from(self.noticed < self.files.len());
        self.noticed = self.files.len();
    }

    fn ancestry(&self) -> Ancestry {
        Ancestry { branches: self.branches.clone(), origin: Origin::Cluster, ..Ancestry::default() }
    }
}

struct Run {
    world: World,
    rng: Rng,
    trees: Vec<Tree>,
    /// No files arrive anywhere, although the connections stay up.
    is_stalled: bool,
    /// The last host that ran the service, and its files then.
    served: (HostId, Vec<Time>),
    may_lose: bool,
    seed: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let third = if seed & 1 == 0 { Node::new("w", Role::Witness) } else { Node::new("c", Role::Secondary) };
        let nodes = [Node::new("a", Role::Secondary), Node::new("b", Role::Secondary), third];
        let mut cluster = Cluster::new(&nodes).with_lease();
        (cluster.key, cluster.kill_timeout) = (true, Some(cluster.heartbeat));
        cluster.probes = format!(" directory /files max_lag={}s\n", MAX_LAG.as_secs());
        cluster.replication = [None, Some(ReplicationMode::Sync), Some(ReplicationMode::Async)][(seed % 3) as usize];
        let trees = vec![Tree::default(); nodes.iter().filter(|node| node.role != Role::Witness).count()];
        let (world, served) = (cluster.build(seed, TraceLevel::Normal), (HostId(0), Vec::new()));
        let mut run = Self { world, rng: Rng::new(seed), trees, is_stalled: false, served, may_lose: false, seed };
        run.settle();
        run
    }

    fn hosts(&self) -> impl Iterator<Item = HostId> + use<> {
        (0..self.trees.len()).map(HostId)
    }

    #[track_caller]
    fn require(&self, holds: bool, what: &str) {
        assert!(holds, "{}\nseed {}: {what}", self.world.kernel.trace.show(), self.seed);
    }

    fn order(&self, host: HostId) -> Option<CopyOrder> {
        let (daemon, order) = self.world.kernel.file_orders.get(&host)?;
        (self.world.kernel.host(host).daemon == Some(*daemon)).then(|| (**order).clone())
    }

    fn run_for(&mut self, span: Duration) {
        for _ in 0..span.as_millis() / STEP.as_millis() {
            self.world.run_for(STEP);
            for host in self.hosts() {
                if self.world.runs_on(host) {
                    self.serve(host);
                }
                self.step_helper(host);
            }
        }
    }

    fn serve(&mut self, host: HostId) {
        let (tree, (before, files)) = (&self.trees[host.0], &self.served);
        self.require(tree.upstream.is_none(), "the service runs on files that are still being received");
        if *before != host
            && let Some(lost) = files.iter().find(|file| tree.files.binary_search(file).is_err())
        {
            let age = *files.last().unwrap() - *lost;
            self.require(self.may_lose && age <= MAX_LAG + SLACK, &format!("{host:?} lacks the files of {age:?}"));
        }
        self.trees[host.0].files.push(self.world.now());
        self.served = (host, self.trees[host.0].files.clone());
    }

    fn step_helper(&mut self, host: HostId) -> Option<()> {
        let (order, now, runs) = (self.order(host)?, self.world.now(), self.world.runs_on(host));
        let tree = &mut self.trees[host.0];
        match &order.goal {
            Goal::Observe => {}
            Goal::Follow { primary, .. } if !runs => {
                tree.upstream = Some(HostId::of_address(primary.hosts[0].parse().unwrap()));
            }
            Goal::Lead { epoch, .. } if runs && tree.position.generation < *epoch => {
                tree.branches.push(Branch { generation: *epoch, begin: tree.position.offset, id: Some(*epoch) });
                (tree.position.generation, tree.is_last_writer) = (*epoch, true);
            }
            _ => (tree.upstream, tree.refused) = (None, None),
        }
        if order.evidence.files.full_pass != tree.pass.map(|(number, _)| number) {
            tree.pass = order.evidence.files.full_pass.map(|number| (number, now + PASS_TIME));
        }
        let full_pass = tree.pass.filter(|(_, end)| now >= *end).map(|(number, _)| number);
        if full_pass.is_some() || tree.upstream.is_some() || (runs && self.rng.percent(60)) {
            tree.notice();
        }
        let state = if runs { CopyState::Writable } else { self.pull(host, &order).unwrap_or(CopyState::Standby) };
        let tree = &self.trees[host.0];
        let report = Report {
            state: if order.goal == Goal::Stop { CopyState::Down } else { state },
            copy: Some(CopyId(host.0 as u64 + 1)),
            position: Some(tree.position),
            ancestry: tree.ancestry(),
            refused: tree.refused,
            files: Some(FilesReport { full_pass, ..FilesReport::default() }),
            ..Report::default()
        };
        let daemon = self.world.kernel.host(host).daemon?;
        self.world.kernel.deliver_now(daemon, ProcessEvent::CopyReport(ResourceId::FIRST, order.id, Box::new(report)));
        Some(())
    }

    /// One round of a standby. It asks the real gate before it gives up files.
    fn pull(&mut self, host: HostId, order: &CopyOrder) -> Option<CopyState> {
        let from = self.trees[host.0].upstream.filter(|from| !self.world.kernel.cuts.contains(&(*from, host)))?;
        self.order(from).filter(|order| order.goal != Goal::Stop && self.trees[from.0].is_last_writer)?;
        let mut source = self.trees[from.0].clone();
        let tree = &mut self.trees[host.0];
        if !source.files.starts_with(&tree.files) {
            let facts = Facts {
                relation: tree.ancestry().compare(tree.position.offset, &source.ancestry(), u64::MAX),
                origin: Origin::Cluster,
                position: Some(tree.position),
                has_left_set: matches!(order.goal, Goal::Follow { rebuild: Rebuild::IfNeeded, .. }),
                has_room: true,
                ..Facts::default()
            };
            tree.refused = authorize(Act::Rewind, &facts, &order.evidence).err();
            if tree.refused.is_some() || self.is_stalled {
                return Some(CopyState::Diverged);
            }
        } else if self.is_stalled || self.rng.percent(50) {
            return Some(CopyState::Streaming);
        }
        source.files.truncate(source.noticed);
        *tree = Tree { is_last_writer: false, upstream: Some(from), pass: None, refused: None, ..source };
        Some(CopyState::Streaming)
    }

    /// Runs until the service is up and every standby is ready.
    fn settle(&mut self) {
        let end = self.world.now() + SETTLE_TIME;
        loop {
            self.run_for(Duration::from_secs(4));
            let standbys = self.world.status(self.served.0).map(|detail| detail.standbys).unwrap_or_default();
            let ready = standbys.iter().filter(|verdict| verdict.causes.is_empty()).count();
            if self.world.runs_on(self.served.0) && ready + 1 == self.trees.len() {
                return;
            }
            self.require(self.world.now() < end, &format!("the cluster does not recover: {standbys:?}"));
        }
    }

    /// Each way to lose the primary: whether it is planned, its faults, and their repair.
    fn departures(&self) -> [(bool, Vec<Fault>, Vec<Fault>); 8] {
        let host = self.served.0;
        let others = || (0..3).map(HostId).filter(|other| *other != host);
        let links =
            |fault: fn(HostId, HostId) -> Fault| others().flat_map(|it| [fault(host, it), fault(it, host)]).collect();
        let (stop, start) = (Operation::Restrict(Scope::Everywhere), Operation::Lift(Scope::Everywhere));
        [
            (true, vec![Fault::Switchover(host, None)], vec![]),
            (true, vec![Fault::StopDaemon(host)], vec![Fault::StartDaemon(host)]),
            (true, vec![Fault::Operate(host, stop)], vec![Fault::Operate(host, start)]),
            (true, vec![Fault::SetRole(host, Role::Secondary)], vec![]),
            (true, vec![Fault::SetRole(host, Role::Init)], vec![Fault::SetRole(host, Role::Secondary)]),
            (true, vec![Fault::ResourceDies(host)], vec![]),
            (false, vec![Fault::PowerLoss(host)], vec![Fault::Boot(host)]),
            (false, links(Fault::Cut), links(Fault::Heal)),
        ]
    }

    fn lose_primary(&mut self, way: usize) {
        let (is_planned, faults, repairs) = self.departures()[way].clone();
        (self.may_lose, self.is_stalled) = (!is_planned, self.rng.percent(40));
        let before = if self.is_stalled { self.rng.pick(&[MAX_LAG / 4, MAX_LAG * 3]) } else { STEP };
        self.run_for(before);
        if self.world.kernel.has_store(self.served.0) {
            let stall = self.world.now() - self.world.kernel.database.last_reply;
            self.require(stall < MAX_LAG / 2, "commits wait for the files");
        }
        let stays_down = matches!(faults[0], Fault::Operate(..));
        faults.into_iter().for_each(|fault| self.world.apply(fault));
        self.run_for(Duration::from_secs(if self.is_stalled && is_planned { 150 } else { 30 }));
        self.require(self.is_stalled || stays_down || self.world.runs_on(self.served.0), "no node has taken over");
        self.is_stalled = false;
        repairs.into_iter().for_each(|fault| self.world.apply(fault));
        self.settle();
        let violations = self.world.kernel.violations();
        self.require(violations.is_empty(), &violations.join("\n"));
    }
}

fn simulate(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut run = Run::new(seed);
        let ways = run.departures().len();
        let first = run.rng.index(ways);
        (first..first + ways).for_each(|way| run.lose_primary(way % ways));
    }
}

#[test]
fn planned_moves_lose_no_file_and_failovers_only_recent_ones() {
    simulate(0..3);
}

#[test]
fn primary_that_dies_in_its_last_round_leaves_an_ordinary_failover() {
    let mut run = Run::new(0);
    let primary = run.served.0;
    (run.is_stalled, run.may_lose) = (true, true);
    run.run_for(STEP);
    run.world.apply(Fault::SetRole(primary, Role::Secondary));
    run.run_for(PASS_TIME * 3);
    run.require(run.served.0 == primary && !run.world.runs_on(primary), "the last round is not running");
    run.world.apply(Fault::PowerLoss(primary));
    run.run_for(Duration::from_secs(30));
    run.require(run.served.0 != primary, "no node has taken over");
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "many seeds, which need an optimised build"]
    fn files_keep_their_promise_with_many_seeds() {
        simulate(3..60);
    }
}
