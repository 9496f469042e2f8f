//! Random runs of clusters that use protocol 0. Each run injects faults (to check safety), then ends them (to check
//! liveness).

use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::num::NonZero;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread::available_parallelism;
use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::ids::HostId;
use crate::legacy_fault_plans::{self, HostRoles, PlanKind};
use crate::rng::Rng;
use crate::trace::TraceLevel;
use crate::world::World;

/// How long faults are injected in one run.
const FAULT_DURATION: Duration = Duration::from_secs(90);
/// Time for the last effects of the faults to show. After it, an operator repairs everything.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// The resource must run within this time after the repair.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The resource counts as recovered once it has run on one node for this long without interruption.
const MIN_UPTIME: Duration = Duration::from_secs(10);
/// Limit on open connection endpoints per pair of nodes after recovery: the two connections of a primary, a poll, a
/// complaint, and one that is being established.
const MAX_ENDPOINTS_PER_PAIR: usize = 2 * 5;

/// The result of one run.
#[derive(Clone, Debug)]
pub(crate) struct LegacyOutcome {
    /// How often the resource ran on two hosts at once.
    pub(crate) overlaps: usize,
    pub(crate) longest_overlap: Duration,
    /// Time from the end of all faults until the resource began to run without interruption.
    pub(crate) recovered_in: Duration,
    pub(crate) simulated: Duration,
    pub(crate) faults: BTreeMap<&'static str, usize>,
}

/// The combined results of all runs.
#[derive(Debug, Default)]
pub(crate) struct LegacySummary {
    pub(crate) runs: usize,
    pub(crate) runs_with_overlaps: usize,
    /// The longest overlap, and the seed of its run.
    pub(crate) longest_overlap: (Duration, u64),
    /// The recovery time and the seed of each run.
    recoveries: Vec<(Duration, u64)>,
    simulated: Duration,
    faults: BTreeMap<&'static str, usize>,
}

impl LegacySummary {
    fn add(&mut self, seed: u64, outcome: &LegacyOutcome) {
        self.runs += 1;
        self.runs_with_overlaps += usize::from(outcome.overlaps > 0);
        self.longest_overlap = self.longest_overlap.max((outcome.longest_overlap, seed));
        self.recoveries.push((outcome.recovered_in, seed));
        self.simulated += outcome.simulated;
        for (name, count) in &outcome.faults {
            *self.faults.entry(name).or_default() += count;
        }
    }

    pub(crate) fn print(&mut self, label: &str) {
        self.recoveries.sort();
        let (median, _) = self.recoveries.get(self.recoveries.len() / 2).copied().unwrap_or_default();
        let (worst, worst_seed) = self.recoveries.last().copied().unwrap_or_default();
        let (longest, longest_seed) = self.longest_overlap;
        println!(
            "{label}: {:.1} cluster hours in {} runs; the resource on two hosts at once in {} of them, for at most {longest:.3?} (seed \
             {longest_seed}); runs again after the faults: median {median:.1?}, worst {worst:.1?} (seed {worst_seed})",
            self.simulated.as_secs_f64() / 3600.0,
            self.runs,
            self.runs_with_overlaps,
        );
        let faults: Vec<_> = self.faults.iter().map(|(name, count)| format!("{count} {name}")).collect();
        println!("{label}: {}", faults.join(", "));
    }
}

/// Chooses the seed of the next run and collects the results so far.
#[derive(Debug)]
struct Schedule {
    summary: LegacySummary,
    wanted: Duration,
    begun: usize,
    fixed: Range<u64>,
    /// Source of new seeds. With `None` the seeds are always the same, so a new failure is caused by a code change.
    fresh: Option<Rng>,
    failed: Option<u64>,
}

impl Schedule {
    /// The seed of the next run; `None` if enough time has been simulated or a run has failed.
    fn next(&mut self) -> Option<u64> {
        if self.failed.is_some() || self.summary.simulated >= self.wanted {
            return None;
        }
        self.begun += 1;
        // Nine seeds from the fixed set, then one new random seed.
        let fresh = self.fresh.as_mut().filter(|_| self.begun.is_multiple_of(10));
        fresh.map(|fresh| fresh.next() >> 32).or_else(|| self.fixed.next())
    }
}

/// Runs random clusters for `hours` simulated hours. A failed run is repeated with tracing.
///
/// `HASTMON_SIM_HOURS` overrides the hours and uses all processors. `HASTMON_SEED` replays one run and prints its
/// trace.
pub(crate) fn run(kind: PlanKind, hours: f64, check: impl Fn(&LegacyOutcome) + Sync) -> LegacySummary {
    if let Ok(seed) = std::env::var("HASTMON_SEED") {
        let seed = seed.parse().expect("HASTMON_SEED is a number");
        let (world, outcome) = run_one(seed, kind, TraceLevel::Normal);
        println!("{}{outcome:?}", world.kernel.trace.show());
        check(&outcome);
        let mut summary = LegacySummary::default();
        summary.add(seed, &outcome);
        return summary;
    }
    let asked =
        std::env::var("HASTMON_SIM_HOURS").ok().map(|hours| hours.parse().expect("HASTMON_SIM_HOURS is a number"));
    let threads = if asked.is_some() { available_parallelism().map_or(1, NonZero::get) } else { 1 };
    let schedule = Mutex::new(Schedule {
        summary: LegacySummary::default(),
        wanted: Duration::from_secs_f64(asked.unwrap_or(hours) * 3600.0),
        begun: 0,
        fixed: 0..u64::MAX,
        fresh: asked.map(|_| Rng::new(RandomState::new().hash_one(kind))),
        failed: None,
    });
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| run_scheduled(&schedule, kind, &check));
        }
    });
    let schedule = schedule.into_inner().unwrap();
    let Some(seed) = schedule.failed else { return schedule.summary };
    println!("the run with HASTMON_SEED={seed} fails; once more, to be shown:");
    let (_world, outcome) = run_one(seed, kind, TraceLevel::Normal);
    check(&outcome);
    panic!("the run with HASTMON_SEED={seed} failed, but not again: something is not deterministic");
}

/// Executes runs until the schedule has no more seeds.
fn run_scheduled(schedule: &Mutex<Schedule>, kind: PlanKind, check: &(impl Fn(&LegacyOutcome) + Sync)) {
    loop {
        let Some(seed) = schedule.lock().unwrap().next() else { return };
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let (_, outcome) = run_one(seed, kind, TraceLevel::Off);
            check(&outcome);
            outcome
        }));
        let mut schedule = schedule.lock().unwrap();
        match outcome {
            Ok(outcome) => schedule.summary.add(seed, &outcome),
            Err(_) => schedule.failed = Some(seed),
        }
    }
}

/// Executes one run: a random cluster with random faults, followed by recovery.
pub(crate) fn run_one(seed: u64, kind: PlanKind, detail: TraceLevel) -> (World, LegacyOutcome) {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let (cluster, hosts) = random_cluster(&mut rng, kind);
    let mut world = cluster.build(seed, detail);
    world.skips_abandoning_faults = kind != PlanKind::All;
    for (when, fault) in legacy_fault_plans::plan(&mut rng, kind, &hosts, FAULT_DURATION) {
        world.at(when, fault);
    }
    world.run_for(FAULT_DURATION + SETTLE_TIME);
    let ready = |node: &Node| if node.role == Role::Witness { Role::Witness } else { Role::Secondary };
    world.recover(&cluster.nodes.iter().map(ready).collect::<Vec<_>>(), &[], cluster.heartbeat);
    let since = world.now();
    world.until(RECOVERY_TIMEOUT + MIN_UPTIME, "the resource runs on one node", |world| world.has_run_for(MIN_UPTIME));
    let recovered_in = world.kernel.exclusion.since().saturating_sub(since);
    let pairs = cluster.nodes.len() * (cluster.nodes.len() - 1);
    assert!(
        world.open_endpoints() <= pairs * MAX_ENDPOINTS_PER_PAIR,
        "{} ends of connections are open",
        world.open_endpoints()
    );
    let exclusion = &world.kernel.exclusion;
    let outcome = LegacyOutcome {
        overlaps: exclusion.overlaps.len(),
        longest_overlap: exclusion.longest_overlap(world.now()),
        recovered_in,
        simulated: world.now(),
        faults: world.faults.clone(),
    };
    (world, outcome)
}

/// Builds a cluster with two or three nodes that can run the resource and one or two witnesses. Priorities, key and
/// initial roles are random.
fn random_cluster(rng: &mut Rng, kind: PlanKind) -> (Cluster, HostRoles) {
    let mut nodes = vec![Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];
    if rng.percent(30) {
        nodes.push(Node::new("c", Role::Secondary));
    }
    // Two witnesses complain twice as fast, so the second needed to replace a dead worker is enough to cause a
    // failover.
    if kind == PlanKind::All && rng.percent(10) {
        nodes.push(Node::new("v", Role::Witness));
    }
    if rng.percent(70) {
        nodes.iter_mut().zip(1..).for_each(|(node, priority)| node.priority = priority);
    }
    if rng.percent(50) {
        nodes[0].role = Role::Secondary;
    }
    let place = |is_witness: bool| {
        let chosen = nodes.iter().enumerate().filter(move |(_, node)| (node.role == Role::Witness) == is_witness);
        chosen.map(|(at, _)| HostId(at)).collect()
    };
    let hosts = HostRoles { runners: place(false), witnesses: place(true) };
    let mut cluster = Cluster::new(&nodes);
    cluster.complaint_interval = Duration::from_secs(10);
    cluster.key = rng.percent(30);
    cluster.drift_ppm = 10_000;
    (cluster, hosts)
}
