//! Tests of clusters that use protocol 0: exact timing guarantees, and random faults.
//!
//! `HASTMON_SEED=7 cargo test -p hastmon-simulator crash -- --nocapture` shows one random run. `HASTMON_SIM_HOURS=100`
//! makes each random test simulate that many hours (add `--release`).

use std::time::Duration;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::legacy_fault_plans::PlanKind;
use crate::legacy_runs;
use crate::trace::TraceLevel;
use crate::world::World;
use hastmon_core::types::Role;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const C: HostId = HostId(3);
/// The longest time that a test waits for anything.
const MAX_WAIT: Duration = s(120);

const fn s(s: u64) -> Duration {
    Duration::from_secs(s)
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Three nodes; the resource has run on `a` for between 5 and 6 s.
fn three(seed: u64) -> World {
    running(&Cluster::three(), seed)
}

/// Starts the cluster with `a` as a secondary, then makes it primary.
fn running(cluster: &Cluster, seed: u64) -> World {
    let mut cluster = cluster.clone();
    cluster.nodes[0].role = Role::Secondary;
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.at(ms(200), Fault::SetRole(A, Role::Primary));
    world.until(s(4), "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((s(5), s(6)));
    world.run_for(delay);
    assert!(world.runs_on(A) && world.role(A) == Some(Role::Primary));
    world
}

fn four(seed: u64) -> World {
    let mut nodes = Cluster::three().nodes;
    nodes.push(Node::new("c", Role::Secondary));
    running(&Cluster::new(&nodes), seed)
}

/// Asserts that the resource has never run on two hosts at once.
fn assert_no_overlap(world: &World) {
    assert_eq!(world.kernel.exclusion.overlaps, [], "it ran on two hosts at once");
}

/// Runs a measurement with many seeds, then prints and returns the median and the maximum.
fn measure(what: &str, seeds: u64, once: impl Fn(u64) -> Duration) -> (Duration, Duration) {
    let mut took: Vec<Duration> = (0..seeds).map(once).collect();
    took.sort();
    let (median, worst) = (took[took.len() / 2], took[took.len() - 1]);
    println!("{what}: median {median:.3?}, worst {worst:.3?} of {seeds}");
    (median, worst)
}

/// The settings guarantee a takeover within five heartbeats, plus the time for scripts and messages. A script takes at
/// most 20 ms and a message 2 ms. The steps are the complaint, two more notifications, the role change, a status check
/// and the start.
const TAKEOVER: Duration = s(5);
const OVERHEAD: Duration = ms(100);

mod takeover {
    use super::*;

    #[test]
    fn failover_after_power_loss_takes_at_most_five_heartbeats() {
        let (_, worst) = measure("power loss -> runs on the secondary", 100, |seed| {
            let mut world = three(seed);
            world.apply(Fault::PowerLoss(A));
            let took = world.until(MAX_WAIT, "it runs on b", |world| world.runs_on(B));
            assert_no_overlap(&world);
            took
        });
        assert!(worst <= TAKEOVER + OVERHEAD, "{worst:?}");
    }

    #[test]
    fn frozen_primary_is_replaced_within_five_heartbeats_and_stops_on_thaw() {
        for (freeze, thaw) in
            [(Fault::Freeze(A, FreezeTarget::All), Fault::Thaw(A)), (Fault::Pause(A), Fault::Resume(A))]
        {
            let (mut stops, stops_worst) = (Vec::new(), ms(60));
            let (_, worst) = measure("freeze -> runs on the secondary", 30, |seed| {
                let mut world = three(seed);
                world.apply(freeze.clone());
                let took = world.until(MAX_WAIT, "it runs on b", |world| world.runs_on(B));
                world.run_for(s(7));
                world.apply(thaw.clone());
                let stopped = world.until(s(1), "it is stopped on a", |world| !world.runs_on(A));
                assert!(stopped <= stops_worst, "{stopped:?}");
                took
            });
            stops.push(worst);
            assert!(worst <= TAKEOVER + OVERHEAD, "{worst:?}");
        }
    }

    #[test]
    fn slow_start_causes_no_takeover() {
        let mut cluster = Cluster::three();
        cluster.script_profile.start_takes = (s(8), s(9));
        let mut world = cluster.build(1, TraceLevel::Normal);
        world.until(s(12), "it runs on a", |world| world.runs_on(A));
        world.run_for(s(20));
        assert_eq!((world.role(A), world.role(B)), (Some(Role::Primary), Some(Role::Secondary)));
        assert_no_overlap(&world);
    }

    #[test]
    fn restarted_or_frozen_witness_causes_no_takeover() {
        let mut world = three(2);
        for round in 0..10 {
            let (out, back) = match round % 3 {
                0 => (Fault::KillDaemon(W), Fault::StartDaemon(W)),
                1 => (Fault::Freeze(W, FreezeTarget::All), Fault::Thaw(W)),
                _ => (Fault::PowerLoss(W), Fault::Boot(W)),
            };
            world.apply(out);
            world.run_for(ms(700 * (round + 1)));
            world.apply(back);
            world.run_for(ms(2_300));
        }
        assert_eq!((world.role(A), world.role(B)), (Some(Role::Primary), Some(Role::Secondary)));
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
    }

    #[test]
    fn two_broken_nodes_do_not_flap() {
        let mut world = three(3);
        let broken = ScriptProfile { start: Behaviour::Fails(1), ..ScriptProfile::healthy() };
        for host in [A, B] {
            world.apply(Fault::SetScriptProfile(host, Box::new(broken.clone())));
        }
        world.apply(Fault::ResourceDies(A));
        let mut takeovers = 0;
        let mut primary = Some(A);
        for _ in 0..300 {
            world.run_for(s(1));
            let now = [A, B].into_iter().find(|host| world.role(*host) == Some(Role::Primary));
            takeovers += usize::from(now.is_some() && now != primary);
            primary = now;
        }
        // Each node tries, then waits for `complaint_interval` (60 s). That allows at most five attempts each in 300 s.
        assert!((3..=11).contains(&takeovers), "{takeovers} takeovers");
        world.apply(Fault::SetScriptProfile(B, Box::new(ScriptProfile::healthy())));
        world.until(s(130), "it runs on b", |world| world.runs_on(B));
    }

    #[test]
    fn primary_whose_starts_fail_gives_up_to_the_other_node() {
        let mut world = three(4);
        world.apply(Fault::SetScriptProfile(
            A,
            Box::new(ScriptProfile { start: Behaviour::Fails(1), ..ScriptProfile::healthy() }),
        ));
        world.apply(Fault::ResourceDies(A));
        // Five attempts in five heartbeats, then at least four complaints.
        world.until(s(12), "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }
}

mod stopping {
    use super::*;

    #[test]
    fn resource_stops_at_once_when_its_daemon_dies() {
        let (_, worst) = measure("kill of the main daemon -> stopped there", 100, |seed| {
            let mut world = three(seed);
            world.apply(Fault::KillDaemon(A));
            let took = world.until(s(1), "it is stopped on a", |world| !world.runs_on(A));
            world.until(s(6), "it runs on b", |world| world.runs_on(B));
            assert_no_overlap(&world);
            took
        });
        // Terminating a running hook takes up to 10 ms, and `stop` up to 20 ms.
        assert!(worst <= ms(35), "{worst:?}");
    }

    #[test]
    fn terminated_daemon_stops_the_resource_and_exits() {
        let mut world = three(5);
        world.apply(Fault::StopDaemon(A));
        world.until(ms(100), "it is gone", |world| !world.runs_on(A) && world.daemon(A).is_none());
        world.until(s(6), "it runs on b", |world| world.runs_on(B));
        assert_no_overlap(&world);
    }

    #[test]
    fn isolated_primary_gives_up_after_three_heartbeats() {
        let (_, worst) = measure("isolation -> stopped there", 100, |seed| {
            let mut world = three(seed);
            for other in [B, W] {
                world.apply(Fault::Cut(A, other));
                world.apply(Fault::Cut(other, A));
            }
            let stopped = world.until(s(4), "it is stopped on a", |world| !world.runs_on(A));
            world.until(s(6), "it runs on b", |world| world.runs_on(B));
            assert_no_overlap(&world);
            stopped
        });
        assert!(worst <= s(3) + ms(40), "{worst:?}");
    }

    #[test]
    fn slow_stop_delays_the_takeover() {
        for (seed, fault) in [
            Fault::KillDaemon(A),
            Fault::StopDaemon(A),
            Fault::SetRole(A, Role::Secondary),
            Fault::SetRole(A, Role::Init),
        ]
        .into_iter()
        .enumerate()
        {
            let mut cluster = Cluster::three();
            cluster.stop_timeout = s(30);
            cluster.script_profile.stop_takes = (s(19), s(20));
            let mut world = running(&cluster, u64::try_from(seed).unwrap());
            world.apply(fault);
            world.until(s(21), "it is stopped on a", |world| !world.runs_on(A));
            world.until(s(25), "the hook has ended and it runs on b", |world| world.runs_on(B));
            assert_no_overlap(&world);
        }
    }

    #[test]
    fn new_primary_waits_for_the_old_one_to_stop() {
        for seed in 0..20 {
            let mut cluster = Cluster::three();
            cluster.script_profile.stop_takes = (ms(500), ms(4_900));
            // With equal priorities, the node that is contacted first would yield.
            cluster.nodes[1].priority = 50;
            let mut world = running(&cluster, seed);
            world.apply(Fault::SetRole(B, Role::Primary));
            world.until(s(10), "it runs on b", |world| world.runs_on(B));
            world.run_for(s(10));
            assert_no_overlap(&world);
            assert!(world.runs_on(B) && world.role(A) == Some(Role::Secondary));
        }
    }
}

mod primary {
    use super::*;

    #[test]
    fn dead_resource_is_restarted_within_a_heartbeat() {
        let (_, worst) = measure("resource dies -> runs again on the same node", 100, |seed| {
            let mut world = three(seed);
            world.apply(Fault::ResourceDies(A));
            world.until(s(2), "it runs on a", |world| world.runs_on(A))
        });
        assert!(worst <= s(1) + ms(40), "{worst:?}");
    }

    #[test]
    fn two_node_cluster_starts() {
        let nodes = [Node::new("a", Role::Primary), Node::new("b", Role::Secondary)];
        measure("two nodes switched on -> runs", 50, |seed| {
            let mut world = Cluster::new(&nodes).build(seed, TraceLevel::Normal);
            let took = world.until(s(2), "it runs on a", |world| world.runs_on(A));
            world.run_for(s(60));
            assert!(world.runs_on(A));
            assert_no_overlap(&world);
            took
        });
    }

    #[test]
    fn primary_starts_with_a_witness_when_the_secondary_is_dead() {
        let nodes = [Node::new("a", Role::Primary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];
        let mut world = Cluster::new(&nodes).build(1, TraceLevel::Normal);
        world.at(ms(150), Fault::PowerLoss(B));
        world.until(s(5), "it runs on a", |world| world.runs_on(A));
        world.run_for(s(30));
        assert!(world.runs_on(A), "the watchdog's polls are contact enough");
    }

    #[test]
    fn primary_with_the_lower_priority_number_stays() {
        for (ours, theirs) in [(7, 5), (5, 7)] {
            for seed in 0..10 {
                let mut cluster = Cluster::three();
                (cluster.nodes[0].priority, cluster.nodes[1].priority) = (ours, theirs);
                let mut world = running(&cluster, seed);
                world.apply(Fault::SetRole(B, Role::Primary));
                let stays = if theirs <= ours { B } else { A };
                world.run_for(s(5));
                assert!(world.runs_on(stays), "{ours} meets {theirs}");
                let other = if stays == A { B } else { A };
                assert_eq!((world.role(stays), world.role(other)), (Some(Role::Primary), Some(Role::Secondary)));
                assert_no_overlap(&world);
            }
        }
    }

    #[test]
    fn killing_the_worker_causes_no_interruption() {
        for seed in 0..10 {
            let mut world = three(seed);
            for _ in 0..5 {
                world.apply(Fault::KillWorker(A));
                world.run_for(s(3));
            }
            assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
            assert_eq!(world.role(A), Some(Role::Primary));
        }
    }

    #[test]
    fn repeatedly_killing_the_secondarys_worker_causes_no_takeover() {
        let mut world = three(6);
        for _ in 0..20 {
            world.apply(Fault::KillWorker(B));
            world.run_for(ms(1_300));
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1);
        assert_eq!(world.role(B), Some(Role::Secondary));
    }

    #[test]
    fn changing_exec_restarts_the_resource_on_the_same_node() {
        let mut world = three(7);
        for _ in 0..2 {
            world.apply(Fault::Reload(A));
            world.run_for(s(3));
            assert!(world.runs_on(A));
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 5, "started, stopped and started, stopped and started");
        assert_eq!(world.role(B), Some(Role::Secondary));
    }

    #[test]
    fn short_network_outage_causes_no_interruption() {
        let mut world = three(8);
        for _ in 0..5 {
            for (from, to) in [(A, B), (B, A), (A, W), (W, A)] {
                world.apply(Fault::Cut(from, to));
            }
            world.run_for(ms(900));
            for (from, to) in [(A, B), (B, A), (A, W), (W, A)] {
                world.apply(Fault::Heal(from, to));
            }
            world.run_for(s(5));
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "it ran all the time");
    }
}

/// Cases that protocol 0 does not handle safely. They are measured here for comparison with the lease.
mod not_promised {
    use super::*;

    fn overlaps(what: &str, seeds: u64, run: impl Fn(u64) -> World) {
        let worlds = (0..seeds).map(run);
        let longest: Vec<_> = worlds.map(|world| world.kernel.exclusion.longest_overlap(world.now())).collect();
        let twice = longest.iter().filter(|longest| !longest.is_zero()).count();
        println!(
            "{what}: on two hosts at once in {twice} of {seeds} runs, for at most {:.1?}",
            longest.iter().max().unwrap()
        );
    }

    #[test]
    fn primary_reaching_one_of_two_secondaries_overlaps_with_the_other() {
        overlaps("primary keeps one of two secondaries, 60 s", 10, |seed| {
            let mut world = four(seed);
            for other in [C, W] {
                world.apply(Fault::Cut(A, other));
                world.apply(Fault::Cut(other, A));
            }
            world.run_for(s(60));
            world
        });
    }

    #[test]
    fn isolated_primary_with_slow_stop_overlaps_with_its_successor() {
        overlaps("isolated primary, stop takes 4 s", 10, |seed| {
            let mut cluster = Cluster::three();
            cluster.script_profile.stop_takes = (s(4), s(4));
            let mut world = running(&cluster, seed);
            for other in [B, W] {
                world.apply(Fault::Cut(A, other));
                world.apply(Fault::Cut(other, A));
            }
            world.run_for(s(20));
            world
        });
    }

    #[test]
    fn two_witnesses_trigger_takeover_before_the_primary_gives_up() {
        overlaps("isolated primary, two watchdogs", 10, |seed| {
            let mut nodes = Cluster::three().nodes;
            nodes.push(Node::new("v", Role::Witness));
            let mut world = running(&Cluster::new(&nodes), seed);
            for other in [B, W, HostId(3)] {
                world.apply(Fault::Cut(A, other));
                world.apply(Fault::Cut(other, A));
            }
            world.run_for(s(20));
            world
        });
    }
}

mod random {
    use super::*;

    /// Simulated hours per test, unless `HASTMON_SIM_HOURS` is set. A debug build simulates one hour in about 2 s.
    const HOURS: f64 = 1.0;

    #[test]
    fn mild_faults_never_cause_an_overlap() {
        legacy_runs::run(PlanKind::Mild, HOURS, |outcome| {
            assert_eq!(outcome.overlaps, 0, "it ran on two hosts at once")
        })
        .print("slow and failing scripts, an operator at work");
    }

    #[test]
    fn crashes_never_cause_an_overlap() {
        legacy_runs::run(PlanKind::Crashes, HOURS, |outcome| {
            assert_eq!(outcome.overlaps, 0, "it ran on two hosts at once")
        })
        .print("and crashes of processes and hosts");
    }

    #[test]
    fn cluster_recovers_after_any_faults() {
        legacy_runs::run(PlanKind::All, HOURS, |_| ()).print("and cuts, freezes, stops that fail");
    }

    #[test]
    fn same_seed_gives_same_trace() {
        for seed in 0..3 {
            let (first, _) = legacy_runs::run_one(seed, PlanKind::All, TraceLevel::Verbose);
            let (second, _) = legacy_runs::run_one(seed, PlanKind::All, TraceLevel::Verbose);
            assert!(first.kernel.trace.lines().len() > 1_000);
            assert!(first.kernel.trace.lines() == second.kernel.trace.lines(), "seed {seed}");
        }
    }
}
