//! Tests of the defaults for a configuration with `node` lines. The cluster starts by itself, and losing any one host
//! causes no more downtime than `hastmonctl check` predicts.

use std::time::Duration;

use hastmon_core::report::forecast::{self, Forecast};
use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::ScriptProfile;
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const BEAT: Duration = Duration::from_secs(1);
const SEEDS: u64 = 8;

fn cluster(nodes: &[Node], more: &'static str) -> Cluster {
    Cluster { uses_node_lines: true, fence: Some(more), ..Cluster::new(nodes).with_lease() }
}

fn three() -> Cluster {
    cluster(&[Node::new("a", Role::Secondary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)], "")
}

fn pair(more: &'static str) -> Cluster {
    cluster(&[Node::new("a", Role::Secondary), Node::new("b", Role::Secondary)], more)
}

/// The forecast that `hastmonctl check` prints.
fn check(cluster: &Cluster) -> Forecast {
    let configs = cluster.configs();
    let of = |config: &hastmon_core::config::Config| {
        let resource = &config.resources[0];
        let (role_on_start, heartbeat_interval) = (resource.role_on_start, resource.heartbeat_interval);
        forecast::NodeSettings { name: config.node.clone(), role_on_start, heartbeat_interval }
    };
    let nodes: Vec<_> = configs.iter().map(of).collect();
    forecast::forecast(&configs[0].resources[0], &nodes)
}

/// A cluster in which the resource has run for some time, and the host that runs it.
fn running(cluster: &Cluster, seed: u64) -> (World, HostId) {
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(BEAT * 10, "it runs by itself", |world| !world.kernel.exclusion.running().is_empty());
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    let runs_on = *world.kernel.exclusion.running().iter().next().expect("it goes on");
    (world, runs_on)
}

fn assert_no_overlap(world: &World) {
    assert_eq!((&world.kernel.exclusion.violations, &world.kernel.exclusion.overlaps), (&Vec::new(), &Vec::new()));
}

#[test]
fn losing_any_host_causes_no_more_downtime_than_check_predicts() {
    let predicted = check(&three()).takeover + ScriptProfile::healthy().start_takes.1;
    for (lost, seed) in (0..3).flat_map(|lost| (0..SEEDS).map(move |seed| (HostId(lost), seed))) {
        let (mut world, runs_on) = running(&three(), seed);
        world.apply(Fault::PowerLoss(lost));
        if lost == runs_on {
            let took =
                world.until(BEAT * 30, "it runs elsewhere", |world| !world.kernel.exclusion.running().is_empty());
            // The extra time is for the other nodes to notice, and for `status` to confirm that nothing runs there.
            assert!(took <= predicted + BEAT / 2, "{took:?} instead of {predicted:?}, seed {seed}");
        } else {
            world.run_for(BEAT * 20);
            assert!(
                world.has_run_for(BEAT * 30),
                "host {lost:?} does not matter to what runs on {runs_on:?}, seed {seed}"
            );
        }
        assert_no_overlap(&world);
    }
}

#[test]
fn cluster_restarts_after_total_power_loss_with_any_one_host_missing() {
    for (missing, seed) in (0..3).flat_map(|missing| (0..SEEDS).map(move |seed| (HostId(missing), seed))) {
        let (mut world, _) = running(&three(), seed);
        (0..3).for_each(|host| world.apply(Fault::PowerLoss(HostId(host))));
        world.run_for(BEAT);
        (0..3).map(HostId).filter(|host| *host != missing).for_each(|host| world.apply(Fault::Boot(host)));
        let took = world.until(BEAT * 30, "it runs again", |world| !world.kernel.exclusion.running().is_empty());
        assert!(took < BEAT * 10, "{took:?} without {missing:?}, seed {seed}");
        assert_no_overlap(&world);
    }
}

#[test]
fn resource_fails_back_only_if_failback_is_on() {
    for seed in 0..SEEDS {
        for (more, home) in [("", B), (" failback on\n", A)] {
            let three = Cluster { fence: Some(more), ..three() };
            let (mut world, _) = running(&three, seed);
            world.apply(Fault::SetRole(A, Role::Primary));
            world.until(BEAT * 10, "it runs on a", |world| world.runs_on(A));
            world.apply(Fault::PowerLoss(A));
            world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
            world.run_for(BEAT * 5);
            world.apply(Fault::Boot(A));
            world.run_for(BEAT * 30);
            assert!(world.runs_on(home) && world.has_run_for(BEAT * 15), "{more:?}, seed {seed}");
            assert_no_overlap(&world);
        }
    }
}

#[test]
fn two_hosts_fail_over_only_with_a_fence_script() {
    assert_eq!((check(&pair("")).may_fail, check(&pair(" fence /bin/fence\n")).may_fail), (0, 1));
    for seed in 0..SEEDS {
        for (more, goes_on) in [(" fence /bin/fence\n", true), ("", false)] {
            let (mut world, runs_on) = running(&pair(more), seed);
            world.apply(Fault::PowerLoss(runs_on));
            let took = world.try_until(BEAT * 30, |world| !world.kernel.exclusion.running().is_empty());
            assert_eq!(took.is_some(), goes_on, "{more:?}, seed {seed}");
            assert_no_overlap(&world);
        }
    }
}
