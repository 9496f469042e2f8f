//! Directories under random faults, alone and beside a database. A model of the engine answers the daemons' orders, and
//! every start is checked against the promise: a planned move loses no file, and a failover none older than `max_lag`.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::procedure::Failure;
use hastmon_core::config::ReplicationMode;
use hastmon_core::replication::{CopyOrder, ReplicaCommand};
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, SwitchoverReply};
use hastmon_core::wire::request::Request;
use hastmon_replica::{
    Act, Ancestry, Branch, CopyId, CopyState, Facts, FilesEvidence, FilesReport, Goal, Origin, Position, Rebuild,
    Refusal, Report, authorize,
};

use crate::cluster::{Cluster, Node};
use crate::ctl::drain::drain;
use crate::event_queue::Time;
use crate::kernel::ProcessEvent;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, ResourceId};
use crate::rng::Rng;
use crate::trace::TraceLevel;
use crate::world::World;
use crate::world::calls::{Message, Reply};
use crate::world::tasks::{Owner, Task};

const STEP: Duration = Duration::from_millis(200);
const MAX_LAG: Duration = Duration::from_secs(8);
/// A change is noticed a few steps late, and the floor reaches the voters with a heartbeat. A primary that is cut off
/// writes until its lease ends.
const SLACK: Duration = Duration::from_secs(8);
/// A full pass takes longer than the `stop_timeout` of these clusters.
const PASS_TIME: Duration = Duration::from_secs(2);
const SETTLE_TIME: Duration = Duration::from_secs(200);
/// A helper notices a replaced directory within this time.
const NOTICE_TIME: Duration = Duration::from_secs(1);
/// A confirmed directory is read for longer than the last primary's usual head start.
const READ_TIME: Duration = Duration::from_secs(45);
/// The seeds with a witness: for directories alone, beside a synchronous database, and beside an asynchronous one.
const PAIRS: [u64; 3] = [0, 4, 2];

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
    /// When the helper notices that the directory was replaced.
    replaced_at: Option<Time>,
    /// When the helper has read a confirmed directory.
    read_at: Time,
    rebuilds: u64,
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
    /// The files never hold still, so they arrive only after the service has stopped.
    is_restless: bool,
    /// A standby reports that too much is left to send for a switchover.
    is_far_behind: bool,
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
        let mut run = Self {
            world,
            rng: Rng::new(seed),
            trees,
            is_stalled: false,
            is_restless: false,
            is_far_behind: false,
            served,
            may_lose: false,
            seed,
        };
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
        let is_due = full_pass.is_some() || tree.upstream.is_some() || (runs && self.rng.percent(60));
        if is_due && tree.replaced_at.is_none() {
            tree.notice();
        }
        let state = if runs { CopyState::Writable } else { self.pull(host, &order).unwrap_or(CopyState::Standby) };
        let tree = &mut self.trees[host.0];
        if order.evidence.confirmed.is_some() && tree.replaced_at.take().is_some() {
            tree.read_at = now + READ_TIME;
        }
        let is_replaced = tree.replaced_at.is_some_and(|at| now >= at);
        let FilesEvidence { recover, recovery_replaces, .. } = order.evidence.files;
        let is_far_behind = self.is_far_behind && state == CopyState::Streaming;
        let report = Report {
            state: match state {
                _ if order.goal == Goal::Stop => CopyState::Down,
                CopyState::Standby if is_replaced => CopyState::Failed,
                CopyState::Standby if now < tree.read_at => CopyState::Preparing,
                state => state,
            },
            detail: match (is_replaced, is_far_behind) {
                (true, _) => Some("/files was replaced by another directory".into()),
                (_, true) => Some("receiving /files/dump".into()),
                _ => None,
            },
            copy: Some(CopyId(host.0 as u64 + 1 + 10 * tree.rebuilds)),
            position: Some(tree.position),
            ancestry: tree.ancestry(),
            refused: if is_replaced { Some(Refusal::OnlyCopy(Act::DropDamaged)) } else { tree.refused },
            files: Some(FilesReport {
                full_pass,
                recovered: recover.map(|number| (number, Ok(format!("replaces: {recovery_replaces}")))),
                is_partial: tree.upstream.is_some() && tree.position.generation == 0,
                is_writer: tree.is_last_writer,
                awaits_moment: self.is_restless && state == CopyState::Streaming,
                is_far_behind,
            }),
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
        let is_last_round = source.pass.is_some() && !self.world.runs_on(from);
        let tree = &mut self.trees[host.0];
        if tree.replaced_at.is_some() {
            matches!(order.goal, Goal::Follow { rebuild: Rebuild::Replace(_), .. }).then_some(())?;
            tree.rebuilds += 1;
        } else if !source.files.starts_with(&tree.files) {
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
        } else if self.is_stalled && self.is_restless && is_last_round && tree.position.generation == 0 {
            return Some(CopyState::Preparing);
        } else if self.is_stalled || (self.is_restless && !is_last_round) || self.rng.percent(50) {
            return Some(CopyState::Streaming);
        }
        source.files.truncate(source.noticed);
        let Tree { files, noticed, position, branches, .. } = source;
        let rebuilds = tree.rebuilds;
        *tree = Tree { files, noticed, position, branches, upstream: Some(from), rebuilds, ..Tree::default() };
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

/// The operator's commands. The helpers go on while one runs.
impl Run {
    fn command<T: 'static>(&mut self, host: HostId, command: impl AsyncFnOnce(&Task) -> T + 'static) -> T {
        let result = Rc::new(RefCell::new(None));
        let (slot, began) = (Rc::clone(&result), self.world.now());
        self.world.spawn_task(host, Owner::Command(began, None), async move |task| {
            let outcome = command(&task).await;
            *slot.borrow_mut() = Some(outcome);
        });
        while result.borrow().is_none() {
            self.require(self.world.now() < began + SETTLE_TIME, "the command does not end");
            self.run_for(STEP);
        }
        result.take().unwrap()
    }

    fn request(&mut self, host: HostId, request: Request) -> List {
        match self.command(host, async move |task| task.call(host, Message::Core(request), SETTLE_TIME).await) {
            Ok(Reply::Core(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn operate(&mut self, host: HostId, operation: Operation) -> Result<String, String> {
        let request = Request::Operate { resources: vec![ResourceId::FIRST.name()], operation, by: "operator".into() };
        PauseReply::decode(&self.request(host, request)).unwrap().entries.remove(0)
    }

    fn replica(&mut self, host: HostId, command: ReplicaCommand) -> Result<String, String> {
        let request = Request::Replica { resource: ResourceId::FIRST.name(), command };
        PauseReply::decode(&self.request(host, request)).unwrap().entries.remove(0)
    }

    fn switchover(&mut self, host: HostId, to: HostId) -> Result<(), String> {
        let to = Some(self.world.kernel.host(to).name.clone());
        let request = Request::Switchover { resource: ResourceId::FIRST.name(), to };
        SwitchoverReply::decode(&self.request(host, request)).unwrap().outcome
    }

    fn drain(&mut self, host: HostId, target: HostId) -> Result<(), String> {
        self.command(host, async move |task| drain(task, target).await).map_err(|why: Failure| why.to_string())
    }

    #[track_caller]
    fn require_success<T: std::fmt::Debug>(&self, outcome: &Result<T, String>) {
        self.require(outcome.is_ok(), &format!("{outcome:?}"));
    }

    /// Checks that a command was refused because of the files on `writer`.
    #[track_caller]
    fn require_refusal<T: std::fmt::Debug>(&self, outcome: &Result<T, String>, writer: HostId) {
        let advice = |action| format!("run on {}: hastmonctl replica {action}", self.world.kernel.host(writer).name);
        let parts = ["/files was replaced".to_string(), advice("confirm"), advice("rebuild")];
        let has_all = outcome.as_ref().is_err_and(|why| parts.iter().all(|part| why.contains(part)));
        self.require(has_all, &format!("{outcome:?}"));
    }

    /// The primary and the standby of a cluster with a witness.
    fn pair(&self) -> (HostId, HostId) {
        (self.served.0, HostId(1 - self.served.0.0))
    }

    fn stop_and_replace_directory(&mut self, noticed_after: Duration) {
        let stopped = self.operate(self.served.0, Operation::Restrict(Scope::Everywhere));
        self.require_success(&stopped);
        self.run_for(Duration::from_secs(4));
        self.trees[self.served.0.0].replaced_at = Some(self.world.now() + noticed_after);
    }

    /// Lets the standby fall behind `max_lag`, because the primary finds no moment.
    fn lose_moment(&mut self) {
        self.is_restless = true;
        self.run_for(MAX_LAG * 3);
        let standbys = self.world.status(self.served.0).unwrap().standbys;
        self.require(standbys.iter().all(|verdict| !verdict.causes.is_empty()), "the standby counts as ready");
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

#[test]
fn switchover_stops_nothing_until_its_target_has_caught_up() {
    for seed in PAIRS {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.is_stalled = true;
        run.world.apply(Fault::Switchover(primary, None));
        for _ in 0..80 {
            run.run_for(Duration::from_secs(1));
            run.require(run.world.runs_on(primary), "the service was stopped");
        }
        run.is_stalled = false;
        run.settle();
        let moved = run.switchover(primary, standby);
        run.require_success(&moved);
    }
}

#[test]
fn start_is_refused_on_every_node_until_the_replaced_directory_is_confirmed() {
    for (seed, asked) in PAIRS.into_iter().zip([2, 1, 0].map(HostId)) {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.stop_and_replace_directory(NOTICE_TIME);
        for host in [asked, primary, standby] {
            let started = run.operate(host, Operation::Lift(Scope::Everywhere));
            run.require_refusal(&started, primary);
        }
        let drained = run.drain(standby, primary);
        run.require_refusal(&drained, primary);
        let confirmed = run.replica(primary, ReplicaCommand::Confirm);
        run.require_success(&confirmed);
        run.require(run.world.kernel.exclusion.running().is_empty(), "a refused start has had an effect");
        run.trees[primary.0].read_at = run.world.now() + READ_TIME;
        run.world.apply(Fault::Operate(standby, Operation::Lift(Scope::Everywhere)));
        run.settle();
        run.require(run.served.0 == primary, "the earlier files are in use");
    }
}

#[test]
fn standby_waits_for_a_decision_that_the_start_did_not_know_of() {
    let mut run = Run::new(0);
    let (primary, standby) = run.pair();
    run.stop_and_replace_directory(NOTICE_TIME * 5);
    run.trees[primary.0].read_at = run.world.now() + NOTICE_TIME * 6;
    let started = run.operate(standby, Operation::Lift(Scope::Everywhere));
    run.require_refusal(&started, primary);
    run.run_for(READ_TIME);
    run.require(run.world.kernel.exclusion.running().is_empty(), "the earlier files are in use");
}

#[test]
fn rebuild_gives_the_newest_files_up_for_those_of_the_standby() {
    for seed in PAIRS {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.stop_and_replace_directory(Duration::ZERO);
        run.run_for(NOTICE_TIME);
        let given_up = run.replica(primary, ReplicaCommand::Rebuild);
        run.require_success(&given_up);
        let started = run.operate(standby, Operation::Lift(Scope::Everywhere));
        run.require_success(&started);
        run.settle();
        run.require(run.served.0 == standby && run.trees[primary.0].rebuilds == 1, "the files were not replaced");
    }
}

#[test]
fn running_primary_with_a_replaced_directory_moves_only_after_a_decision() {
    for seed in PAIRS {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.trees[primary.0].replaced_at = Some(run.world.now() + NOTICE_TIME);
        for host in [primary, standby] {
            let moved = run.switchover(host, standby);
            run.require_refusal(&moved, primary);
        }
        let drained = run.drain(standby, primary);
        run.require_refusal(&drained, primary);
        let given_up = run.replica(primary, ReplicaCommand::Rebuild);
        run.require_success(&given_up);
        run.require(run.world.runs_on(primary), "a refused move has had an effect");
        run.may_lose = true;
        let moved = run.switchover(primary, standby);
        run.require_success(&moved);
        run.settle();
        run.require(run.trees[primary.0].rebuilds == 1, "the files were not replaced");
    }
}

#[test]
fn shutdown_and_failover_do_not_wait_for_a_decision() {
    for fault in [Fault::StopDaemon, Fault::PowerLoss] {
        let mut run = Run::new(0);
        let (primary, standby) = run.pair();
        (run.trees[primary.0].replaced_at, run.may_lose) = (Some(run.world.now()), true);
        run.run_for(NOTICE_TIME * 2);
        run.world.apply(fault(primary));
        run.run_for(Duration::from_secs(30));
        run.require(run.world.runs_on(standby), "no node has taken over");
    }
}

#[test]
fn planned_moves_choose_a_standby_without_a_moment_and_lose_nothing() {
    for (seed, way) in PAIRS.into_iter().flat_map(|seed| (0..4).map(move |way| (seed, way))) {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.lose_moment();
        let deadline = run.world.now() + Duration::from_secs(9);
        let moved = match way {
            0 => run.switchover(primary, standby),
            1 => run.switchover(standby, standby),
            2 => run.drain(standby, primary),
            _ => {
                run.world.apply(Fault::StopDaemon(primary));
                Ok(())
            }
        };
        run.require_success(&moved);
        while !run.world.runs_on(standby) && run.world.now() < deadline {
            run.run_for(STEP);
        }
        run.require(run.world.runs_on(standby) && run.world.now() <= deadline, &format!("move {way} is late"));
        run.run_for(Duration::from_secs(10));
        let violations = run.world.kernel.violations();
        run.require(violations.is_empty() && run.served.0 == standby, &violations.join("\n"));
    }
}

#[test]
fn planned_move_completes_a_first_copy_that_lacks_only_a_moment() {
    // The odd seed has three data nodes.
    for seed in [0, 3, 4] {
        let mut run = Run::new(seed);
        let primary = run.served.0;
        for standby in run.hosts().filter(|host| *host != primary) {
            run.trees[standby.0] = Tree { rebuilds: 1, ..Tree::default() };
        }
        run.lose_moment();
        // The last files take long to arrive.
        run.is_stalled = true;
        run.world.apply(Fault::Switchover(primary, None));
        run.run_for(Duration::from_secs(20));
        run.is_stalled = false;
        run.run_for(Duration::from_secs(10));
        run.require(run.served.0 != primary && run.world.runs_on(run.served.0), "the service has not moved");
    }
}

#[test]
fn service_returns_if_the_standby_does_not_get_the_final_moment() {
    for seed in PAIRS {
        let mut run = Run::new(seed);
        let (primary, standby) = run.pair();
        run.lose_moment();
        run.is_stalled = true;
        let moved = run.switchover(primary, standby);
        run.run_for(Duration::from_secs(10));
        run.require(moved.is_err() && run.world.runs_on(primary), &format!("{moved:?}"));
    }
}

#[test]
fn switchover_to_a_standby_that_is_far_behind_names_the_file_and_stops_nothing() {
    let mut run = Run::new(0);
    let (primary, standby) = run.pair();
    run.is_far_behind = true;
    run.lose_moment();
    for _ in 0..2 {
        let refusal = run.switchover(standby, standby).unwrap_err();
        assert!(refusal.contains("nothing was stopped") && refusal.contains("/files/dump"), "{refusal}");
        run.require(run.world.runs_on(primary), "the service was stopped");
    }
    run.is_far_behind = false;
    let moved = run.switchover(standby, standby);
    run.require_success(&moved);
}

#[test]
fn failover_does_not_promote_a_standby_without_a_moment() {
    for seed in PAIRS {
        let mut run = Run::new(seed);
        let (primary, _) = run.pair();
        run.lose_moment();
        run.world.apply(Fault::PowerLoss(primary));
        run.run_for(Duration::from_secs(60));
        run.require(run.world.kernel.exclusion.running().is_empty(), "the standby has taken over");
    }
}

#[test]
fn recovery_replaces_files_only_while_the_resource_is_stopped() {
    let mut run = Run::new(0);
    let (primary, standby) = run.pair();
    for host in [primary, standby] {
        let refusal = run.replica(host, ReplicaCommand::RecoverReplacing).unwrap_err();
        let commands = ["stop", "replica recover --replace", "start"];
        assert!(commands.iter().all(|command| refusal.contains(&format!("hastmonctl {command} "))), "{refusal}");
    }
    run.operate(standby, Operation::Restrict(Scope::Everywhere)).unwrap();
    assert_eq!(run.replica(standby, ReplicaCommand::RecoverReplacing).as_deref(), Ok("replaces: true"));
    assert_eq!(run.replica(standby, ReplicaCommand::Recover).as_deref(), Ok("replaces: false"));
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "many seeds, which need an optimised build"]
    fn files_keep_their_promise_with_many_seeds() {
        simulate(3..60);
    }
}
