//! Tests that all nodes reconnect soon after a network outage. Until they do, the cluster cannot tolerate another
//! failure.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const HOSTS: [HostId; 3] = [HostId(0), HostId(1), HostId(2)];

/// The number of nodes that each node reaches, including itself.
fn reachable_counts(world: &World) -> Vec<u32> {
    let lease = |host: &HostId| world.daemon(*host)?.core.resources().first()?.quorum();
    HOSTS.iter().map(|host| lease(host).map_or(0, |lease| lease.reachable_voters())).collect()
}

#[test]
fn unplugged_host_reconnects_to_all_within_a_few_heartbeats() {
    for (seed, span) in (0..16).flat_map(|seed| [7000, 7300, 7600, 8100, 12400].map(|span| (seed * 3, span))) {
        let roles = [Role::Primary, Role::Secondary, if seed % 2 == 0 { Role::Witness } else { Role::Secondary }];
        let nodes = ["a", "b", "w"].into_iter().zip(roles).map(|(name, role)| Node::new(name, role));
        let nodes: Vec<Node> = nodes.collect();
        let mut world = Cluster::new(&nodes).with_lease().build(seed, TraceLevel::Normal);
        world.until(BEAT * 6, "it runs on a", |world| world.runs_on(HOSTS[0]));
        let delay = world.kernel.rng.between((BEAT * 12, BEAT * 100));
        world.run_for(delay);
        let lost = HOSTS[usize::try_from(seed).unwrap() % 3];
        let paths = HOSTS.into_iter().filter(|host| *host != lost).flat_map(|host| [(lost, host), (host, lost)]);
        let paths: Vec<_> = paths.collect();
        paths.iter().for_each(|(from, to)| world.apply(Fault::Cut(*from, *to)));
        world.run_for(Duration::from_millis(span));
        paths.iter().for_each(|(from, to)| world.apply(Fault::Heal(*from, *to)));
        world.until(BEAT * 12, &format!("{lost:?} is back after {span} s, seed {seed}"), |world| {
            reachable_counts(world) == [3; 3]
        });
    }
}

#[test]
fn silently_dropped_connections_are_reopened_in_time_despite_slow_handshake() {
    for seed in 0..48 {
        let nodes = [("a", Role::Primary), ("b", Role::Secondary), ("w", Role::Witness)];
        let mut world =
            Cluster::new(&nodes.map(|(name, role)| Node::new(name, role))).with_lease().build(seed, TraceLevel::Normal);
        world.until(BEAT * 6, "it runs on a", |world| world.runs_on(HOSTS[0]));
        // Five packets and a renewal take up to 0.84 s.
        for (from, to) in HOSTS.into_iter().flat_map(|from| HOSTS.map(|to| (from, to))) {
            world.apply(Fault::Slow(from, to, Duration::from_millis(120)));
        }
        let delay = world.kernel.rng.between((BEAT * 12, BEAT * 30));
        world.run_for(delay);
        world.apply(Fault::DropConnections(HOSTS[0]));
        world.run_for(BEAT * 20);
        assert!(world.has_run_for(delay + BEAT * 20) && reachable_counts(&world) == [3; 3], "seed {seed}");
    }
}

#[test]
fn packets_held_by_a_cut_arrive_before_later_ones() {
    use crate::kernel::network::EndpointId;
    use crate::kernel::{SimEvent, ids::Pid};
    use hastmon_core::wire::nv::List;

    for seed in 0..50 {
        let nodes = [("a", Role::Init), ("b", Role::Init)].map(|(name, role)| Node::new(name, role));
        let mut world = Cluster::new(&nodes).with_lease().build(seed, TraceLevel::Normal);
        world.run_for(BEAT * 3);
        let kernel = &mut world.kernel;
        // Deliver only packets, so that no process reads or replies.
        let carry = |kernel: &mut crate::kernel::Kernel, span: Duration| {
            let until = kernel.now + span;
            while let Some((at, event)) = kernel.events.next(until) {
                kernel.now = at;
                if let SimEvent::Packet { from, to, host, packet } = event {
                    kernel.packet_arrives(from, to, host, packet);
                }
            }
            kernel.now = until;
        };
        let near = kernel.connect(Pid(u64::MAX), HOSTS[0], &"tcp4://10.0.0.2".parse().unwrap());
        carry(kernel, BEAT);
        kernel.cut(HOSTS[0], HOSTS[1]);
        kernel.send(near, List::new());
        carry(kernel, BEAT);
        kernel.slow_down(HOSTS[0], HOSTS[1], BEAT * 20);
        kernel.send_v1(near, List::new());
        kernel.heal(HOSTS[0], HOSTS[1]);
        carry(kernel, BEAT * 30);
        let first = kernel.take_message(EndpointId(near.0 + 1)).map(|(version, _)| version);
        assert_eq!(first, Some(hastmon_core::wire::frame::Version::V0), "seed {seed}");
    }
}
