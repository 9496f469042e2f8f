//! Random runs of clusters that use the lease. Each run injects faults (to check safety), then ends them (to check
//! liveness). The trace of a run that violates a guarantee is printed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZero;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::ctl;
use crate::extras::Extra;
use crate::fair_runs;
use crate::kernel::faults::{Fault, FaultMode};
use crate::kernel::ids::HostId;
use crate::operations;
use crate::operator;
use crate::probe_faults::ProbeFaults;
use crate::probe_runs;
use crate::proxy_runs;
use crate::random_faults::{BudgetSplit, FaultGenerator};
use crate::recoveries;
use crate::replicated_runs;
use crate::rng::Rng;
use crate::slow_starts;
use crate::trace::TraceLevel;
use crate::world::World;

/// How long faults are injected in one run, in heartbeats.
const FAULT_BEATS: u32 = 120;
/// Heartbeats for the last effects of the faults to show.
const SETTLE_BEATS: u32 = 20;
/// The resource must run within this many heartbeats after all faults have ended, plus `RECOVERY_EXTRA` for scripts
/// with fixed timeouts.
const RECOVERY_BEATS: u32 = 60;
const RECOVERY_EXTRA: Duration = Duration::from_secs(20);
/// The resource counts as recovered once it has run on one node for this many heartbeats without interruption.
const MIN_UPTIME_BEATS: u32 = 8;
/// The restarts that [`World::recover`] schedules are over after this many heartbeats.
const RESTART_BEATS: u32 = 12;

/// Interval of progress messages, in cluster hours. This is every few minutes on one processor.
const PROGRESS_INTERVAL_HOURS: f64 = 1000.0;
/// Percentage of runs in which operators pause the resource.
const PAUSE_PERCENT: u64 = 30;
/// Percentage of runs in which other resources occupy the start slots.
const FULL_SLOTS_PERCENT: u64 = 30;
/// Percentage of runs with stopped or slewed clocks and lost records.
const STATE_LOSS_PERCENT: u64 = 40;
/// Percentage of runs without witnesses.
const NO_WITNESS_PERCENT: u64 = 30;
/// Percentage of runs in which a node starts with a different configuration than the others.
const WRONG_CONFIG_PERCENT: u64 = 30;
/// Percentage of runs in which daemons are restarted frequently.
const RESTART_PERCENT: u64 = 20;
/// Percentage of runs in which two or three resources share daemons and links.
const MULTI_RESOURCE_PERCENT: u64 = 10;
/// Percentage of runs with health probes.
const PROBE_PERCENT: u64 = 25;
/// Percentage of runs with a fence script.
const FENCE_PERCENT: u64 = 30;
/// Percentage of the runs with fencing that set `fence_required`.
const FENCE_REQUIRED_PERCENT: u64 = 30;
/// Percentage of the runs with fencing that set `fence_shared`.
const FENCE_SHARED_PERCENT: u64 = 70;
/// Percentage of the runs with fencing that have only two hosts.
const TWO_NODE_PERCENT: u64 = 30;
/// Percentage of runs in which the membership changes even though votes may be pinned.
const MIXED_PERCENT: u64 = 40;
/// Percentage of the mixed runs that also begin with two hosts and may add a third.
const GROWING_PAIR_PERCENT: u64 = 30;
/// The configuration lines for the fence script.
const FENCE_CONFIG: &str = " fence /bin/fence\n fence_timeout 10\n";
const FENCE_REQUIRED_CONFIG: &str = " fence /bin/fence\n fence_timeout 10\n fence_required on\n";
/// Heartbeats until the daemons restarted by [`World::recover`] are running. Before that they cannot learn that a pause
/// has ended.
const STARTUP_BEATS: u32 = 12;
/// Heartbeats until all nodes know that a pause has ended.
const RESUME_BEATS: u32 = 6;

/// The result of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunOutcome {
    /// The violated guarantees.
    pub(crate) violations: Vec<String>,
    /// No node ran the resource without interruption after the faults had ended, or its probes did not recover.
    pub(crate) is_stuck: bool,
    /// An administrator had to remove the vote records for the cluster to recover.
    pub(crate) needed_reset: bool,
    /// How often the resource ran on two hosts at once.
    pub(crate) overlaps: usize,
    pub(crate) longest_overlap: Duration,
    /// Heartbeats from the end of all faults until the resource began to run without interruption.
    pub(crate) recovered_in: Option<f64>,
    pub(crate) simulated: Duration,
    pub(crate) faults: BTreeMap<&'static str, usize>,
    /// How often a daemon ran `status` for a steady resource.
    checks: usize,
    adoptions: usize,
    probe_attempts: usize,
    /// The writes, promotions and rebuilds of a replicated resource.
    replication: BTreeMap<&'static str, usize>,
    has_lost_writes: bool,
}

impl RunOutcome {
    /// Collects the statistics of a run, without checking them.
    fn of(world: &World) -> Self {
        Self {
            overlaps: world.kernel.exclusions().map(|of| of.overlaps.len()).sum(),
            longest_overlap: world
                .kernel
                .exclusions()
                .map(|of| of.longest_overlap(world.now()))
                .max()
                .unwrap_or_default(),
            simulated: world.now(),
            faults: world.faults.clone(),
            checks: world.kernel.checks,
            adoptions: world.kernel.adoptions,
            probe_attempts: world.kernel.probe_attempts,
            replication: world.kernel.database.counts.clone(),
            has_lost_writes: world.kernel.exclusion.has_lost_writes,
            ..Self::default()
        }
    }
}

/// Percentage of runs in which the script supports `kill`.
const KILL_PERCENT: u64 = 25;
/// The same for runs with a check. Only with `kill` can a hung service keep `stop` from ending.
const KILL_WITH_CHECK_PERCENT: u64 = 60;
/// With `kill`, `stop` may take up to this many heartbeats.
const SLOW_STOP_BEATS: u32 = 6;

/// The nodes of a random cluster, and the indexes of those that join later.
fn random_nodes(seed: u64, rng: &mut Rng) -> (Vec<Node>, Vec<usize>) {
    let mut nodes = vec![Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];
    if rng.percent(30) {
        nodes.push(Node::new("c", Role::Secondary));
    }
    if rng.percent(30) {
        nodes.push(Node::new("v", Role::Witness));
    }
    if rng.percent(70) {
        nodes.iter_mut().zip(1..).for_each(|(node, priority)| node.priority = priority);
    }
    if rng.percent(50) {
        nodes[0].role = Role::Secondary;
    }
    let mut spare = Vec::new();
    if rng.percent(30) {
        for name in if rng.percent(50) { &["s", "t"][..] } else { &["s"] } {
            spare.push(nodes.len());
            nodes.push(Node::new(name, rng.pick(&[Role::Secondary, Role::Witness])));
        }
    }
    if Rng::new(seed ^ 0x0a10_2e00).percent(NO_WITNESS_PERCENT) {
        nodes.iter_mut().filter(|node| node.role == Role::Witness).for_each(|node| node.role = Role::Secondary);
    }
    (nodes, spare)
}

/// Returns a separate generator for one kind of fault, in `percent` of all runs. Using a separate generator leaves the
/// other faults of a seed unchanged.
fn optional_rng(seed: u64, percent: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed);
    rng.percent(percent).then_some(rng)
}

/// Most runs have long heartbeats, which simulate more time for the same work.
const fn random_heartbeat(rng: &mut Rng) -> Duration {
    match rng.below(20) {
        0 => Duration::from_millis(100),
        1..=4 => Duration::from_secs(1),
        5..=9 => Duration::from_secs(3),
        _ => Duration::from_secs(10),
    }
}

/// Builds a random cluster and its fault generator: typically two or three nodes that can run the resource, one or two
/// witnesses, and possibly nodes that join later.
fn random_generator(seed: u64, mode: FaultMode) -> FaultGenerator {
    let mut rng = Rng::new(seed ^ 0x5eed_1ea5e);
    let (mut nodes, mut spare) = random_nodes(seed, &mut rng);
    let mut fences = optional_rng(seed ^ 0x0ff5_0ff5, FENCE_PERCENT).filter(|_| !Extra::Pair.is_in(seed));
    let mut mixed = optional_rng(seed ^ 0x3172_ed00, MIXED_PERCENT);
    let is_pair = Extra::Pair.is_in(seed) || fences.as_mut().is_some_and(|rng| rng.percent(TWO_NODE_PERCENT));
    if mixed.as_mut().is_some_and(|rng| is_pair || rng.percent(GROWING_PAIR_PERCENT)) {
        nodes.truncate(3);
        spare = vec![2];
    } else if is_pair {
        nodes.truncate(2);
        spare.clear();
    }
    let runs = |at: &usize| !spare.contains(at) && nodes.get(*at).is_some_and(|node| node.role != Role::Witness);
    let runners = (0..nodes.len()).filter(runs).map(HostId).collect();
    let mut cluster = Cluster::new(&nodes);
    let has_slow_starts = Extra::SlowStarts.is_in(seed);
    cluster.heartbeat = if has_slow_starts { slow_starts::HEARTBEAT } else { random_heartbeat(&mut rng) };
    let mut probes = optional_rng(seed ^ 0x9e0b_e500, PROBE_PERCENT).map(ProbeFaults::new);
    cluster.probes = probes.as_mut().map(|probes| probes.config_lines(cluster.heartbeat)).unwrap_or_default();
    cluster.complaint_count = rng.pick(&[2, 3, 3, 4]);
    cluster.complaint_interval = cluster.heartbeat * 10;
    cluster.timeout = cluster.heartbeat * rng.pick(&[1, 2]);
    cluster = cluster.with_lease();
    cluster.stop_timeout = cluster.heartbeat * rng.pick(&[1, 1, 2]);
    let last_budget = cluster.stop_timeout;
    let has_check = probes.as_ref().is_some_and(ProbeFaults::has_check);
    if Rng::new(seed ^ 0x5100_51ee).percent(if has_check { KILL_WITH_CHECK_PERCENT } else { KILL_PERCENT }) {
        // A clean stop may take longer than the lease.
        (cluster.kill_timeout, cluster.stop_timeout) = (Some(last_budget), cluster.heartbeat * SLOW_STOP_BEATS);
    }
    cluster.start_timeout = cluster.heartbeat * 10;
    cluster.status_timeout = cluster.heartbeat * 3;
    cluster.hook_timeout = cluster.heartbeat * 3;
    // The clocks of two nodes differ by 1 % at most.
    cluster.drift_ppm = 4_970;
    cluster.spare = spare.clone();
    cluster.pair = Extra::Pair.is_in(seed).then_some(hastmon_core::config::PairMode::PrimaryContinues);
    cluster.fence = fences
        .as_mut()
        .map(|rng| if rng.percent(FENCE_REQUIRED_PERCENT) { FENCE_REQUIRED_CONFIG } else { FENCE_CONFIG });
    cluster.fence_shared = optional_rng(seed ^ 0x05a2_ef00, FENCE_SHARED_PERCENT).is_some();
    let shared = optional_rng(seed ^ 0x5aa2_ed00, MULTI_RESOURCE_PERCENT);
    cluster.resources = shared.map_or(1, |mut rng| rng.pick(&[2, 2, 3]));
    // If the times are changed during the run, `stop` must also fit into the shorter ones.
    let changes_times = rng.percent(50);
    let budget = BudgetSplit::new(&mut rng, if changes_times { last_budget * 3 / 4 } else { last_budget });
    let voters = (0..cluster.nodes.len()).filter(|at| !spare.contains(at)).map(HostId).collect();
    let mut generator = FaultGenerator {
        rng,
        mode,
        cluster,
        runners,
        budget,
        changes_times,
        config_version: 0,
        voters,
        pauses: optional_rng(seed ^ 0x9a05_e5ee, PAUSE_PERCENT),
        full_slots: optional_rng(seed ^ 0x7a59_c07d, FULL_SLOTS_PERCENT),
        state_loss: optional_rng(seed ^ 0xf039_e77e, STATE_LOSS_PERCENT),
        wrong_configs: optional_rng(seed ^ 0xf11e_5000, WRONG_CONFIG_PERCENT),
        fences,
        restarts: optional_rng(seed ^ 0x2e57_a275, RESTART_PERCENT),
        probes,
        is_mixed: mixed.is_some(),
    };
    if has_slow_starts {
        slow_starts::configure(&mut generator);
    }
    generator.cluster.script_profile = generator.normal_profile();
    generator
}

/// Executes one run.
pub(crate) fn run_one(
    seed: u64,
    mode: FaultMode,
    resources: Option<NonZero<usize>>,
    detail: TraceLevel,
) -> (World, RunOutcome) {
    if mode == FaultMode::Fair || Extra::Recoveries.is_in(seed) {
        let run = if mode == FaultMode::Fair { fair_runs::run_one } else { recoveries::run_one };
        let (world, violations) = run(seed, detail);
        let outcome = RunOutcome { violations, ..RunOutcome::of(&world) };
        return (world, outcome);
    }
    let mut generator = random_generator(seed, mode);
    generator.cluster.resources = resources.map_or(generator.cluster.resources, NonZero::get);
    if mode == FaultMode::Replicated {
        replicated_runs::configure(seed, &mut generator);
    }
    let has_operations = Extra::Operations.is_in(seed);
    let has_operator = has_operations && mode == FaultMode::Replicated;
    if has_operator {
        operator::configure(seed, &mut generator);
    }
    generator.cluster.proxy = Extra::Proxy.is_in(seed).then_some(proxy_runs::CONFIG_LINE);
    generator.cluster.key |= has_operations || Extra::Proxy.is_in(seed);
    let mut world = generator.cluster.build(seed, detail);
    let beat = generator.cluster.heartbeat;
    // A fenced host is powered on again, automatically or by an administrator.
    world.kernel.fences.reboot_after = generator.fences.as_mut().map(|rng| rng.between((beat, beat * 40)));
    world.skips_unsupported_faults = mode != FaultMode::Beyond;
    if has_operator {
        operator::begin(seed, &mut world, &generator, beat * FAULT_BEATS);
    }
    world.run_for(beat * 8);
    if mode == FaultMode::Replicated {
        replicated_runs::plan_faults(seed, &mut world, beat, beat * FAULT_BEATS);
    }
    plan_extras(seed, &mut world, &generator);
    generator.inject_until(&mut world, beat * FAULT_BEATS);
    world.run_for(beat * SETTLE_BEATS);
    generator.settle_voters(&mut world);
    let ready = |node: &Node| if node.role == Role::Witness { Role::Witness } else { Role::Secondary };
    let off: Vec<HostId> =
        (0..generator.cluster.nodes.len()).map(HostId).filter(|host| !generator.voters.contains(host)).collect();
    let roles: Vec<Role> = generator.cluster.nodes.iter().map(ready).collect();
    world.recover(&roles, &off, beat);
    if generator.pauses.is_some() {
        world.run_for(beat * STARTUP_BEATS);
        generator.voters.iter().for_each(|host| world.apply(Fault::ResumeResource(*host)));
        world.run_for(beat * RESUME_BEATS);
        // Role changes are refused during a pause, so set the roles again.
        world.recover(&roles, &off, beat);
    }
    if has_operations {
        ctl::await_end(&mut world, &generator.voters);
    }
    if has_operator {
        operations::lift_all(&mut world, beat);
    }
    if mode == FaultMode::Replicated {
        return finish_replicated(world, &mut generator);
    }
    finish(world, generator, (&roles, &off), has_operations)
}

/// Schedules the additions that the seed asks for.
fn plan_extras(seed: u64, world: &mut World, generator: &FaultGenerator) {
    let (beat, is_replicated) = (generator.cluster.heartbeat, generator.mode == FaultMode::Replicated);
    let until = beat * FAULT_BEATS;
    // Stops and drains leave little time for writes, so half of the runs with a database do without them.
    if Extra::Operations.is_in(seed) && (!is_replicated || seed.is_multiple_of(2)) {
        operations::schedule(world, seed, beat, &generator.voters, until);
    }
    if Extra::Operations.is_in(seed) && !is_replicated {
        operations::schedule_applies(world, seed, beat, &generator.voters, until);
    }
    if Extra::SlowStarts.is_in(seed) {
        slow_starts::plan_faults(seed, world, &generator.runners, until);
    }
    if Extra::Proxy.is_in(seed) {
        proxy_runs::plan_faults(seed, world, beat, &generator.runners, until);
    }
    if Extra::Unloadable.is_in(seed) {
        replicated_runs::plan_unloadable_copies(seed, world, beat, until);
    }
}

/// The last phase of a run without replication. The hosts in `off` are no longer voters.
fn finish(
    mut world: World,
    mut generator: FaultGenerator,
    (roles, off): (&[Role], &[HostId]),
    has_operations: bool,
) -> (World, RunOutcome) {
    let (beat, mode) = (generator.cluster.heartbeat, generator.mode);
    let since = world.now();
    let steady = beat * MIN_UPTIME_BEATS;
    let live = |world: &mut World| {
        if has_operations {
            operations::lift_all(world, beat);
        }
        world.try_until(beat * RECOVERY_BEATS + RECOVERY_EXTRA + steady, |world| world.has_run_for(steady)).is_some()
    };
    if generator.probes.is_some() {
        // The probes are judged after the restarts of `recover`, which can leave diverged voter sets without a quorum.
        world.run_for(beat * RESTART_BEATS);
    }
    let mut lives = live(&mut world);
    let needed_reset = !lives && !generator.is_agreed(&world);
    if needed_reset {
        world.reset_cluster(roles, off, beat);
        lives = live(&mut world);
    }
    operations::verify(&mut world);
    slow_starts::judge_overlaps(&mut world);
    let last_start = world.kernel.exclusions().map(|of| of.since()).max().unwrap_or_default();
    let recovered_in = last_start.saturating_sub(since).as_secs_f64() / beat.as_secs_f64();
    let failure = match lives {
        true => verify_probes(&mut world, &mut generator).err(),
        false => Some(format!("since {:.6}: no node runs the resource without interruption", since.as_secs_f64())),
    };
    if mode == FaultMode::Covered {
        crate::failed_stop_runs::inject(&mut world, &generator.voters, beat);
    }
    let outcome = RunOutcome {
        is_stuck: failure.is_some(),
        violations: world.kernel.violations().into_iter().chain(failure).collect(),
        needed_reset,
        recovered_in: Some(recovered_in),
        ..RunOutcome::of(&world)
    };
    (world, outcome)
}

/// The last phase of a run whose resource replicates.
fn finish_replicated(mut world: World, generator: &mut FaultGenerator) -> (World, RunOutcome) {
    let result = replicated_runs::verify(&mut world, generator);
    slow_starts::judge_overlaps(&mut world);
    let recovered_in = result.clone().ok().flatten().map(|took| took.div_duration_f64(generator.cluster.heartbeat));
    let violations = world.kernel.violations().into_iter().chain(result.err()).collect();
    let outcome = RunOutcome { violations, recovered_in, ..RunOutcome::of(&world) };
    (world, outcome)
}

/// Verifies the guarantees of health probes, if the cluster has any.
fn verify_probes(world: &mut World, generator: &mut FaultGenerator) -> Result<(), String> {
    let Some(probes) = &mut generator.probes else { return Ok(()) };
    let may_run = |host: &HostId| generator.cluster.nodes[host.0].role != Role::Witness;
    let candidates: Vec<HostId> = generator.voters.iter().copied().filter(may_run).collect();
    probe_runs::verify(world, probes, generator.cluster.heartbeat, &candidates)
}

/// Executes the first seeds with these additions, asserts that none violates a guarantee, and adds up one count.
#[cfg(test)]
pub(crate) fn count_in_runs(runs: u64, mode: FaultMode, extras: &[Extra], what: &str) -> usize {
    let mut count = 0;
    for seed in (0..runs).map(|number| extras.iter().fold(number, |seed, extra| seed | extra.bit())) {
        let (_, outcome) = run_one(seed, mode, None, TraceLevel::Off);
        assert!(outcome.violations.is_empty(), "seed {seed}: {:?}", outcome.violations);
        count += outcome.faults.get(what).or(outcome.replication.get(what)).unwrap_or(&0);
    }
    count
}

#[test]
fn recoveries_lose_no_write_before_a_rebuild() {
    for extras in [&[Extra::Recoveries][..], &[Extra::Recoveries, Extra::Pair]] {
        let choices = count_in_runs(20, FaultMode::Replicated, extras, "advised commands");
        assert!(choices > 10, "{choices}");
    }
}

#[test]
fn seeds_that_once_failed_break_no_guarantee() {
    for (seed, mode) in [
        // Lost rounds were retried without a pause: by one candidate, and by four rivals.
        (3_403_050_281, FaultMode::Replicated),
        (562_950_051_015_017, FaultMode::Replicated),
        // The old primary's host is paused during a late `kill`.
        (562_952_354_255_722, FaultMode::Covered),
        // The new primary is stopped before a late `kill` on the old one has ended.
        (562_954_159_068_100, FaultMode::Covered),
        // The late host is frozen and thawed at the same instant.
        (562_950_648_253_186, FaultMode::Covered),
        // The worker dies during a late `kill`, so the daemon must end the server.
        (562_950_933_792_818, FaultMode::Replicated),
        // An interrupted `apply` is repeated while a node is down.
        (281_477_383_603_252, FaultMode::Covered),
        // One of two hosts returns without its record, while its vote is still assumed.
        (562_950_933_793_114, FaultMode::Replicated),
        // A frozen primary releases the lease, and is fenced before its last writes have arrived.
        (2_533_277_216_055_256, FaultMode::Fair),
        // The primary of a pair loses its power while the standby's daemon stops, which delays that stop.
        (2_533_275_230_886_107, FaultMode::Fair),
        // A fence begins just after the links are repaired.
        (386_829_448, FaultMode::Fair),
        // One of two hosts fences by its previous lease, because the other has missed the longer one.
        (562_950_118_913_014, FaultMode::Replicated),
        // The primary loses power just after `apply` has restarted the standby's server.
        (2_533_274_793_838_284, FaultMode::Fair),
        // A delayed failback.
        (1_437_834_990, FaultMode::Covered),
        // A fenced host boots late, and takes the resource back.
        (1_466_875_715, FaultMode::Covered),
        // A backup is restored on the primary.
        (1_313_160_458, FaultMode::Replicated),
        // A copy is run by hand on a node that has lost its records, and must be forced.
        (281_475_441_500_950, FaultMode::Replicated),
        // A node in the role `init` refuses a rename until its daemon is restarted.
        (281_475_587_294_133, FaultMode::Replicated),
        // One of two hosts returns from a mistaken takeover, while the primary's lease still rests on its pin.
        (27_021_597_764_222_986, FaultMode::Replicated),
        // A restarted standby's takeover is withdrawn, and the old primary returns with further commits.
        (9_007_199_337_619_069, FaultMode::Replicated),
        // The primary reboots during a pause, and gives its role up at the resume. `failback` is off.
        (2_533_275_370_101_295, FaultMode::Fair),
    ] {
        assert_eq!(run_one(seed, mode, None, TraceLevel::Off).1.violations, [""; 0], "seed {seed}");
    }
}

/// The command-line options.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) hours: f64,
    pub(crate) seed: u64,
    pub(crate) threads: usize,
    pub(crate) mode: FaultMode,
    pub(crate) resources: Option<NonZero<usize>>,
    /// Run only the seeds that combine a fence script with membership changes. These are rare and the hardest.
    pub(crate) only_mixed: bool,
    pub(crate) trace: bool,
    pub(crate) mutation: Option<String>,
}

/// The combined results of many runs.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    runs: usize,
    simulated: Duration,
    faults: BTreeMap<&'static str, usize>,
    checks: usize,
    adoptions: usize,
    probe_attempts: usize,
    replication: BTreeMap<&'static str, usize>,
    overlaps: usize,
    longest_overlap: (Duration, u64),
    /// The recovery time in heartbeats and the seed of each run.
    recoveries: Vec<(f64, u64)>,
    /// Runs in which an administrator had to remove the vote records.
    resets: usize,
    /// The first run that violated a guarantee: its seed, the violations, and the hours simulated until then.
    pub(crate) first_failure: Option<(u64, Vec<String>, f64)>,
}

impl Summary {
    fn add(&mut self, seed: u64, outcome: RunOutcome, options: &Options) {
        let before = self.hours();
        self.runs += 1;
        self.simulated += outcome.simulated;
        self.checks += outcome.checks;
        self.adoptions += outcome.adoptions;
        self.probe_attempts += outcome.probe_attempts;
        if (before / PROGRESS_INTERVAL_HOURS).floor() < (self.hours() / PROGRESS_INTERVAL_HOURS).floor() {
            eprintln!("so far {:.0} cluster hours in {} runs, seeds from {}", self.hours(), self.runs, options.seed);
        }
        self.overlaps += usize::from(outcome.overlaps > 0);
        self.longest_overlap = self.longest_overlap.max((outcome.longest_overlap, seed));
        if outcome.needed_reset {
            self.resets += 1;
        } else {
            self.recoveries.extend(outcome.recovered_in.map(|beats| (beats, seed)));
        }
        for (name, count) in outcome.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (name, count) in outcome.replication {
            *self.replication.entry(name).or_default() += count;
        }
        // Under faults outside the lease's guarantee, only a failure to recover counts as a violation.
        let is_broken = match options.mode {
            // Epochs alone do not prevent two primaries. Their guarantee is that they never decrease.
            _ if options.mutation.as_deref() == Some("[Epochs]") => !outcome.violations.is_empty(),
            _ if options.mutation.is_some() => outcome.overlaps > 0 || outcome.has_lost_writes,
            FaultMode::Fair | FaultMode::Covered | FaultMode::Replicated => !outcome.violations.is_empty(),
            FaultMode::Beyond => outcome.is_stuck,
        };
        if is_broken {
            let hours = self.hours();
            self.first_failure.get_or_insert((seed, outcome.violations, hours));
        }
    }

    pub(crate) fn hours(&self) -> f64 {
        self.simulated.as_secs_f64() / 3600.0
    }

    fn print(&mut self) {
        self.recoveries.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (median, _) = self.recoveries.get(self.recoveries.len() / 2).copied().unwrap_or_default();
        let (worst, worst_seed) = self.recoveries.last().copied().unwrap_or_default();
        let faults: Vec<_> = self.faults.iter().map(|(name, count)| format!("{count} {name}")).collect();
        println!("{:.1} cluster hours in {} runs", self.hours(), self.runs);
        println!("faults: {}", faults.join(", "));
        println!(
            "{} workers adopted, {} status runs for steady resources, {} probe attempts",
            self.adoptions, self.checks, self.probe_attempts
        );
        if !self.replication.is_empty() {
            let counts: Vec<_> = self.replication.iter().map(|(name, count)| format!("{count} {name}")).collect();
            println!("replication: {}", counts.join(", "));
        }
        if !self.recoveries.is_empty() {
            println!(
                "recovery after the faults end: median {median:.1}, worst {worst:.1} heartbeats (seed {worst_seed})"
            );
        }
        if self.resets > 0 {
            println!(
                "{} runs recovered only after all vote records were removed, because the voter sets had diverged",
                self.resets
            );
        }
        let (longest, seed) = self.longest_overlap;
        match self.overlaps {
            0 => println!("never on two hosts at once"),
            runs if Extra::Recoveries.is_in(seed) && self.first_failure.is_none() => {
                println!("on two hosts at once only while a node was forced beside the primary, in {runs} runs");
            }
            runs => println!("ON TWO HOSTS AT ONCE in {runs} runs, for at most {longest:.3?} (seed {seed})"),
        }
    }
}

/// Runs the simulation that the options select.
pub(crate) fn run(options: &Options) -> ExitCode {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("the run with --seed {} panicked:", SEED.get());
        default_hook(info);
    }));
    if options.trace {
        SEED.set(options.seed);
        let (world, outcome) = run_one(options.seed, options.mode, options.resources, TraceLevel::Normal);
        println!("{}", world.kernel.trace.lines().join("\n"));
        return report_violations(options.seed, options, &outcome.violations);
    }
    if let Some(name) = &options.mutation {
        return mutate(options, name);
    }
    println!("seeds from {}", options.seed);
    let mut summary = run_many(options);
    summary.print();
    if options.mode == FaultMode::Fair && options.seed < Extra::Operations.bit() {
        print_failover_times();
    }
    match &summary.first_failure {
        None => ExitCode::SUCCESS,
        Some((seed, violations, _)) => {
            let (world, _) = run_one(*seed, options.mode, options.resources, TraceLevel::Normal);
            println!("{}", world.kernel.trace.show());
            report_violations(*seed, options, violations)
        }
    }
}

fn report_violations(seed: u64, options: &Options, violations: &[String]) -> ExitCode {
    for what in violations {
        println!("VIOLATION {what}");
    }
    if violations.is_empty() {
        return ExitCode::SUCCESS;
    }
    let resources = options.resources.map_or(String::new(), |count| format!(" --resources {count}"));
    let mode = match options.mode {
        FaultMode::Fair => " --fair",
        FaultMode::Covered => "",
        FaultMode::Replicated => " --replicated",
        FaultMode::Beyond => " --beyond",
    };
    println!(
        "to replay the run: cargo run --profile simulation -p hastmon-simulator -- --seed {seed}{mode}{resources} --trace"
    );
    ExitCode::FAILURE
}

/// Executes runs until enough time has been simulated or one violates a guarantee.
pub(crate) fn run_many(options: &Options) -> Summary {
    let next = AtomicU64::new(options.seed);
    let summary = Mutex::new(Summary::default());
    let work = || {
        loop {
            {
                let summary = summary.lock().unwrap();
                if summary.hours() >= options.hours || summary.first_failure.is_some() {
                    return;
                }
            }
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if options.only_mixed && !random_generator(seed, options.mode).has_fencing_and_wrong_configs() {
                continue;
            }
            SEED.set(seed);
            let (_, outcome) = run_one(seed, options.mode, options.resources, TraceLevel::Off);
            summary.lock().unwrap().add(seed, outcome, options);
        }
    };
    std::thread::scope(|scope| (0..options.threads).for_each(|_| _ = scope.spawn(work)));
    summary.into_inner().unwrap()
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

/// Prints the downtime after the primary's host loses power, in otherwise healthy clusters.
fn print_failover_times() {
    for (beat, seeds) in [(1000, 200), (100, 200), (25, 200)] {
        let mut took: Vec<Duration> =
            (0..seeds).map(|seed| measure_takeover(seed, Duration::from_millis(beat))).collect();
        took.sort();
        let (median, worst) = (took[took.len() / 2], took[took.len() - 1]);
        println!(
            "failover after power loss, heartbeat {beat} ms: median {median:.3?}, worst {worst:.3?} in {seeds} runs"
        );
    }
}

/// Measures the downtime of one such failover.
pub(crate) fn measure_takeover(seed: u64, beat: Duration) -> Duration {
    let mut cluster = Cluster::three();
    cluster.heartbeat = beat;
    cluster.timeout = beat * 2;
    cluster = cluster.with_lease();
    let mut world = cluster.build(seed, TraceLevel::Off);
    world.until(Duration::from_secs(5) + beat * 10, "it runs on a", |world| world.runs_on(HostId(0)));
    // The resource is steady by then.
    let anywhere = world.kernel.rng.between((beat * 12, beat * 13));
    world.run_for(anywhere);
    world.apply(Fault::PowerLoss(HostId(0)));
    world.until(Duration::from_secs(5) + beat * 20, "it runs on b", |world| world.runs_on(HostId(1)))
}

/// Disables rules one after the other. Each time, the simulator must find a violation.
#[cfg(feature = "mutations")]
fn mutate(options: &Options, name: &str) -> ExitCode {
    use hastmon_core::lease::rules::{Rule, disable};
    let mut missed = 0;
    // Rules separated by commas are disabled one after the other; rules joined by plus signs are disabled together.
    let of_name = |name: &str| Rule::ALL.iter().copied().find(|rule| format!("{rule:?}") == name);
    let named = |names: &str| names.split('+').map(of_name).collect::<Option<Vec<Rule>>>();
    let chosen = match name {
        "all" => {
            // Either of these two rules alone makes a delayed release harmless.
            let twins = [Rule::OldRelease, Rule::CloseOlder];
            let others = Rule::ALL.iter().copied().filter(|rule| !twins.contains(rule));
            Some(others.map(|rule| vec![rule]).chain([twins.to_vec()]).collect::<Vec<_>>())
        }
        names => names.split(',').map(named).collect(),
    };
    let Some(chosen) = chosen else {
        eprintln!("{name}: unknown rule; the rules are {:?}", Rule::ALL);
        return ExitCode::from(64);
    };
    for rules in chosen {
        disable(&rules);
        if let Some(off) = crate::rule_scenarios::run_scenario(rules[0]) {
            disable(&[]);
            let on = crate::rule_scenarios::run_scenario(rules[0]).unwrap_or_default();
            println!("{rules:?} off: in its scenario: {}", off.first().map_or("NOT FOUND", String::as_str));
            println!("{rules:?} on: {}", on.first().map_or("no violation", String::as_str));
            missed += usize::from(off.is_empty() || !on.is_empty());
            continue;
        }
        let summary = run_many(&Options { mutation: Some(format!("{rules:?}")), ..options.clone() });
        disable(&[]);
        let Some((seed, violations, hours)) = &summary.first_failure else {
            missed += 1;
            println!("{rules:?} off: NOT FOUND in {:.0} h", summary.hours());
            continue;
        };
        println!("{rules:?} off: seed {seed}, {hours:.2} h: {}", violations[0]);
        let (_, control) = run_one(*seed, options.mode, options.resources, TraceLevel::Off);
        match control.violations.first() {
            None => println!("{rules:?} on: no violation with the same seed"),
            Some(violation) => {
                missed += 1;
                println!("{rules:?} on: VIOLATION, seed {seed}: {violation}");
            }
        }
    }
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(not(feature = "mutations"))]
fn mutate(_: &Options, _: &str) -> ExitCode {
    eprintln!("this build cannot disable rules; build it with --features mutations");
    ExitCode::from(64)
}
