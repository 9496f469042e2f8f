//! Tests that routes follow the lease, that a provider's trouble harms no service, and that its rate limit is kept.

use std::time::Duration;

use hastmon_core::route::FaultKind::{Denied, Limited, Unavailable, Unreachable};
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const A: HostId = HostId(0);
const B: HostId = HostId(1);
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Three nodes or more, of which a is preferred, with the routes `r0`, `r1` and so on.
fn start(seed: u64, nodes: usize, routes: usize) -> World {
    let node = |(name, priority)| Node {
        priority,
        ..Node::new(name, if name == "a" { Role::Primary } else { Role::Secondary })
    };
    let nodes: Vec<Node> = NAMES.into_iter().zip(1..).take(nodes).map(node).collect();
    let probes = (0..routes).map(|number| format!(" route /bin/move r{number}\n")).collect();
    let mut world = Cluster { probes, ..Cluster::new(&nodes).with_lease() }.build(seed, TraceLevel::Normal);
    world.kernel.provider.delay = SECOND;
    world.until(SECOND * 12, "the route points at a", |world| holder(world) == "a");
    world.run_for(MINUTE * 2);
    world
}

fn holder(world: &World) -> &str {
    world.kernel.provider.holder(world.now(), "r0")
}

fn problems(world: &mut World, host: HostId) -> Vec<(bool, String)> {
    world
        .status(host)
        .unwrap()
        .findings
        .iter()
        .map(|problem| (problem.is_severe(), problem.text().to_string()))
        .collect()
}

#[test]
fn trouble_of_the_provider_is_a_warning_and_stops_nothing() {
    for (seed, kind) in (0..).zip([Denied, Limited, Unavailable, Unreachable]) {
        let mut world = start(seed, 3, 1);
        assert_eq!(problems(&mut world, A), []);
        world.kernel.provider.fault = Some(kind);
        world.apply(Fault::Switchover(A, Some(B)));
        world.run_for(MINUTE * 10);
        let found = problems(&mut world, A);
        assert!(!found.is_empty() && found.iter().all(|(is_severe, _)| !is_severe), "{found:?}");
        assert!(world.runs_on(A) && world.has_run_for(MINUTE * 11), "{kind:?}");
        world.kernel.provider.fault = None;
        world.run_for(MINUTE + SECOND * 5);
        assert_eq!(problems(&mut world, A), []);
    }
}

#[test]
fn outage_delays_no_takeover_and_the_service_returns_to_the_route() {
    let mut world = start(0, 3, 1);
    world.kernel.provider.fault = Some(Unavailable);
    world.run_for(MINUTE * 2);
    world.apply(Fault::PowerLoss(A));
    world.until(SECOND * 10, "b runs it", |world| world.runs_on(B));
    world.run_for(MINUTE);
    assert!(world.runs_on(B) && problems(&mut world, B)[0].0, "it is not OK before the route has arrived");
    world.apply(Fault::Boot(A));
    world.until(MINUTE, "a has both", |world| world.runs_on(A) && holder(world) == "a");
    world.run_for(MINUTE * 10);
    assert!(world.runs_on(A) && world.has_run_for(MINUTE * 10));
}

#[test]
fn service_returns_to_a_route_that_does_not_move_and_an_operator_need_not_wait() {
    for fault in [None, Some(Unavailable), Some(Limited)] {
        let mut world = start(0, 3, 1);
        world.kernel.provider.lost_writes = u32::MAX;
        world.apply(Fault::Switchover(A, Some(B)));
        world.until(SECOND * 5, "b runs it", |world| world.runs_on(B));
        world.kernel.provider.fault = fault;
        world.run_for(SECOND * 20);
        assert!(world.runs_on(B));
        if fault.is_some() {
            world.apply(Fault::Switchover(B, Some(A)));
        }
        world.until(SECOND * if fault.is_some() { 5 } else { 15 }, "it is back", |world| world.runs_on(A));
        world.run_for(MINUTE * 10);
        assert!(world.runs_on(A) && world.has_run_for(MINUTE * 10), "{fault:?}");
    }
}

#[test]
fn standby_with_a_wrong_token_is_not_ready_and_lets_another_go_first() {
    let mut world = start(0, 5, 1);
    world.kernel.provider.denies = Some("b");
    world.run_for(MINUTE + SECOND * 5);
    let verdicts = world.status(A).unwrap().standbys;
    assert_eq!(verdicts.iter().filter(|it| !it.causes.is_empty()).map(|it| &it.node).collect::<Vec<_>>(), ["b"]);
    world.apply(Fault::PowerLoss(A));
    world.until(SECOND * 12, "the route points at c", |world| holder(world) == "c");
}

#[test]
fn primary_with_a_wrong_token_hands_over_only_if_the_route_is_elsewhere() {
    let mut world = start(0, 3, 1);
    world.kernel.provider.denies = Some("a");
    world.run_for(MINUTE * 3);
    assert!(world.runs_on(A) && world.has_run_for(MINUTE * 4));
    let now = world.now();
    world.kernel.provider.write(now, "r0", "b");
    world.apply(Fault::KillDaemon(A));
    world.apply(Fault::StartDaemon(A));
    world.run_for(SECOND * 5);
    assert!(world.runs_on(A), "b has not read the route yet");
    world.until(MINUTE * 2, "b runs it", |world| world.runs_on(B));
    world.run_for(MINUTE * 10);
    assert!(world.runs_on(B) && world.has_run_for(MINUTE * 10) && holder(&world) == "b");
}

#[test]
fn late_request_is_repaired_in_the_stated_time() {
    for (seed, late) in (0..).zip([1, 2, 3, 5, 8, 13, 21, 60, 600].map(Duration::from_secs)) {
        let mut world = start(seed, 3, 1);
        world.apply(Fault::PowerLoss(A));
        world.until(SECOND * 12, "the route points at b", |world| holder(world) == "b");
        world.run_for(late);
        let now = world.now();
        world.kernel.provider.write(now, "r0", "a");
        let limit = (late + SECOND * 2).min(SECOND * 15) + world.kernel.provider.delay + SECOND / 2;
        world.until(limit, "it is repaired", |world| holder(world) == "b");
    }
}

#[test]
fn route_ends_up_at_the_primary_after_random_faults() {
    for seed in 0..60 {
        let mut world = start(seed, 3, 1);
        for _ in 0..12 {
            let rng = &mut world.kernel.rng;
            let (host, span) = (HostId(rng.pick(&[0, 1, 2])), rng.between((Duration::ZERO, SECOND * 15)));
            let (fault, repair) = rng.pick(&[
                (Fault::PowerLoss as fn(_) -> _, Fault::Boot as fn(_) -> _),
                (Fault::KillDaemon, Fault::StartDaemon),
                (Fault::Pause, Fault::Resume),
                (|host| Fault::Switchover(host, None), Fault::KillWorker),
            ]);
            let provider = &mut world.kernel.provider;
            provider.fault = rng.pick(&[None, None, None, Some(Unavailable), Some(Limited), Some(Denied)]);
            (provider.delay, provider.lost_writes) = (rng.between((Duration::ZERO, SECOND * 20)), rng.pick(&[0, 0, 2]));
            world.apply(fault(host));
            world.run_for(span);
            world.apply(repair(host));
            world.run_for(SECOND * 10);
        }
        (world.kernel.provider.fault, world.kernel.provider.delay) = (None, SECOND);
        world.run_for(MINUTE * 3);
        let primary = world.host_named(holder(&world));
        assert!(world.runs_on(primary), "seed {seed}");
        assert_eq!(
            (problems(&mut world, primary), &world.kernel.exclusion.violations),
            (vec![], &vec![]),
            "seed {seed}"
        );
    }
}

/// Hetzner allows 3,600 requests an hour, and DigitalOcean 250 a minute.
#[test]
fn five_nodes_with_twenty_routes_stay_inside_the_rate_limits() {
    let count_within = |world: &World, span: Duration| {
        let all = &world.kernel.provider.requests;
        all.iter().enumerate().map(|(at, first)| all.partition_point(|it| *it < *first + span) - at).max().unwrap()
    };
    let mut world = start(0, 5, 20);
    world.kernel.provider.requests.clear();
    world.apply(Fault::PowerLoss(A));
    world.run_for(MINUTE * 60);
    let counts = (count_within(&world, MINUTE), count_within(&world, MINUTE * 60));
    assert!(counts.0 <= 200 && counts.1 <= 1800, "{counts:?}");

    // Another program takes one route back at once, for an hour.
    let mut world = start(0, 3, 1);
    for _ in 0..3600 {
        let now = world.now();
        world.kernel.provider.write(now, "r0", "other");
        world.run_for(SECOND);
    }
    assert!(count_within(&world, MINUTE * 60) <= 1000 && world.has_run_for(MINUTE * 60));
}
