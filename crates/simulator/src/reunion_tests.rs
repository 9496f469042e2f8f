//! Tests that all nodes reconnect soon after a network outage. Until they do, the cluster cannot tolerate another
//! failure.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::trace::Detail;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const HOSTS: [HostId; 3] = [HostId(0), HostId(1), HostId(2)];

/// The number of nodes that each node reaches, including itself.
fn reach(world: &World) -> Vec<u32> {
    let lease = |host: &HostId| world.daemon(*host)?.core.resources().first()?.members();
    HOSTS.iter().map(|host| lease(host).map_or(0, |lease| lease.in_reach())).collect()
}

#[test]
fn a_host_whose_cable_was_out_is_back_for_all_within_some_heartbeats() {
    for (seed, span) in (0..16).flat_map(|seed| [7000, 7300, 7600, 8100, 12400].map(|span| (seed * 3, span))) {
        let roles = [Role::Primary, Role::Secondary, if seed % 2 == 0 { Role::Watchdog } else { Role::Secondary }];
        let nodes = ["a", "b", "w"].into_iter().zip(roles).map(|(name, role)| Node::new(name, role));
        let nodes: Vec<Node> = nodes.collect();
        let mut world = Cluster::new(&nodes).with_lease().build(seed, Detail::Story);
        world.until(BEAT * 6, "it runs on a", |world| world.runs_on(HOSTS[0]));
        let anywhere = world.kernel.rng.between((BEAT * 12, BEAT * 100));
        world.run_for(anywhere);
        let lost = HOSTS[usize::try_from(seed).unwrap() % 3];
        let ways = HOSTS.into_iter().filter(|host| *host != lost).flat_map(|host| [(lost, host), (host, lost)]);
        let ways: Vec<_> = ways.collect();
        ways.iter().for_each(|(from, to)| world.apply(Fault::Cut(*from, *to)));
        world.run_for(Duration::from_millis(span));
        ways.iter().for_each(|(from, to)| world.apply(Fault::Heal(*from, *to)));
        world
            .until(BEAT * 12, &format!("{lost:?} is back after {span} s, seed {seed}"), |world| reach(world) == [3; 3]);
    }
}

#[test]
fn connections_that_die_without_a_word_are_made_anew_in_time_though_a_handshake_is_slow() {
    for seed in 0..48 {
        let nodes = [("a", Role::Primary), ("b", Role::Secondary), ("w", Role::Watchdog)];
        let mut world =
            Cluster::new(&nodes.map(|(name, role)| Node::new(name, role))).with_lease().build(seed, Detail::Story);
        world.until(BEAT * 6, "it runs on a", |world| world.runs_on(HOSTS[0]));
        // Five packets and a renewal take up to 0.84 s.
        for (from, to) in HOSTS.into_iter().flat_map(|from| HOSTS.map(|to| (from, to))) {
            world.apply(Fault::Slow(from, to, Duration::from_millis(120)));
        }
        let anywhere = world.kernel.rng.between((BEAT * 12, BEAT * 30));
        world.run_for(anywhere);
        world.apply(Fault::Forget(HOSTS[0]));
        world.run_for(BEAT * 20);
        assert!(world.has_run_for(anywhere + BEAT * 20) && reach(&world) == [3; 3], "seed {seed}");
    }
}

#[test]
fn what_was_held_by_a_cut_arrives_before_what_was_sent_later() {
    use crate::kernel::network::EndId;
    use crate::kernel::{What, ids::Pid};
    use hastmon_core::wire::nv::List;

    for seed in 0..50 {
        let nodes = [("a", Role::Init), ("b", Role::Init)].map(|(name, role)| Node::new(name, role));
        let mut world = Cluster::new(&nodes).with_lease().build(seed, Detail::Story);
        world.run_for(BEAT * 3);
        let kernel = &mut world.kernel;
        // Deliver only packets, so that no process reads or replies.
        let carry = |kernel: &mut crate::kernel::Kernel, span: Duration| {
            let until = kernel.now + span;
            while let Some((at, what)) = kernel.agenda.next(until) {
                kernel.now = at;
                if let What::Packet { from, to, host, packet } = what {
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
        let first = kernel.take_message(EndId(near.0 + 1)).map(|(version, _)| version);
        assert_eq!(first, Some(hastmon_core::wire::frame::Version::V0), "seed {seed}");
    }
}
