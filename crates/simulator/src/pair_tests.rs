//! Tests of two hosts without fencing: the casting vote, and `allow_address_on_both`.

use std::time::Duration;

use hastmon_cluster::takeover;
use hastmon_core::config::PairMode::{self, AddressOnBoth, PrimaryContinues};
use hastmon_core::config::ReplicationMode::{self, Async, Strict, Sync};
use hastmon_core::health::ProbeKind;
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;

use crate::cluster::{Cluster, Node};
use crate::extras::Extra;
use crate::kernel::faults::Fault::{self, Boot, Cut, Force, Heal, KillDaemon, PowerLoss, StartDaemon, StopDaemon};
use crate::kernel::faults::FaultMode;
use crate::kernel::ids::HostId;
use crate::kernel::probes::TargetBehaviour;
use crate::lease_runs::count_in_runs;
use crate::only_copy_scenarios::{A, B, LONG, W};
use crate::trace::TraceLevel;
use crate::world::World;

const BEAT: Duration = Duration::from_secs(1);
const PARTITION: [Fault; 2] = [Cut(A, B), Cut(B, A)];
const HEALING: [Fault; 2] = [Heal(A, B), Heal(B, A)];
const SERVICES: [Option<ReplicationMode>; 3] = [None, Some(Sync), Some(Async)];

/// Two hosts, and a witness that is not in use yet.
fn cluster(mode: PairMode, replication: Option<ReplicationMode>) -> Cluster {
    let nodes = [Node::new("a", Role::Secondary), Node::new("b", Role::Secondary), Node::new("w", Role::Witness)];
    let cluster = Cluster { key: true, ..Cluster::new(&nodes).with_lease() };
    Cluster { pair: Some(mode), replication, pins_only_copy: true, uses_node_lines: true, spare: vec![W.0], ..cluster }
}

fn running(cluster: &Cluster, seed: u64) -> World {
    let mut world = cluster.build(seed, TraceLevel::Normal);
    let delay = world.kernel.rng.between((LONG, LONG + BEAT * 3));
    world.run_for(delay);
    assert!(world.runs_on(A));
    world
}

/// Applies the faults, and checks where the resource runs once their effects are over.
#[track_caller]
fn expect(world: &mut World, faults: &[Fault], hosts: &[HostId]) {
    faults.iter().for_each(|fault| world.apply(fault.clone()));
    world.run_for(LONG);
    let running = world.kernel.exclusion.running().to_vec();
    assert_eq!(running, hosts, "after {faults:?}: {:?}", [A, B].map(|host| world.explain(host)));
    if !hosts.is_empty() && world.data(A).is_some() && !world.kernel.database.is_strict {
        assert!(world.await_write(LONG).is_some(), "no writes after {faults:?}");
    }
}

#[track_caller]
fn assert_safe(world: &World) {
    assert_eq!(world.kernel.violations(), [""; 0]);
}

#[test]
fn primary_outlasts_the_standby_and_then_its_own_processes() {
    for (seed, service) in (0..).zip(SERVICES) {
        let world = &mut running(&cluster(PrimaryContinues, service), seed);
        for faults in
            [&PARTITION[..], &HEALING, &[PowerLoss(B)], &[Fault::Leave(A, BEAT / 10)], &[Fault::KillWorker(A)]]
        {
            expect(world, faults, &[A]);
            assert_eq!(world.kernel.exclusion.changes.len(), 1, "{service:?} was interrupted by {faults:?}");
        }
        expect(world, &[Force(A)], &[A]);
        expect(world, &[PowerLoss(A), Boot(A)], &[A]);
        assert_safe(world);
    }
}

#[test]
fn chosen_pair_has_no_problem_until_it_loses_its_standby() {
    for service in SERVICES {
        let world = &mut running(&cluster(PrimaryContinues, service), 0);
        for host in [A, B] {
            let detail = world.status(host).unwrap();
            assert!(detail.findings.is_empty() && detail.standbys[0].causes.is_empty(), "{detail:?}");
        }
        expect(world, &[PowerLoss(B)], &[A]);
        assert!(!world.status(A).unwrap().findings.is_empty());
    }
}

#[test]
fn strict_database_acknowledges_nothing_alone() {
    let world = &mut running(&cluster(PrimaryContinues, Some(Strict)), 0);
    expect(world, &[PowerLoss(B)], &[A]);
    assert!(world.await_write(LONG).is_none());
    assert_safe(world);
}

#[test]
fn takeover_outlasts_a_reboot_and_the_old_primary_starts_nothing_in_a_partition() {
    for (seed, service) in (0..).zip(SERVICES) {
        let world = &mut running(&cluster(PrimaryContinues, service), seed);
        world.kernel.database.may_lose_writes = true;
        expect(world, &PARTITION, &[A]);
        expect(world, &[PowerLoss(A)], &[]);
        assert!(world.explain(B).unwrap().contains("hastmonctl takeover"));
        for faults in [&[Force(B)][..], &[Boot(A)], &[PowerLoss(B), Boot(B)], &HEALING] {
            expect(world, faults, &[B]);
        }
        if service.is_some() {
            rebuild_as_advised(world, A);
        }
        expect(world, &[Fault::Switchover(B, Some(A))], &[A]);
        assert_safe(world);
    }
}

#[track_caller]
fn rebuild_as_advised(world: &mut World, host: HostId) {
    let advice = format!("run on {}: hastmonctl replica rebuild", world.kernel.host(host).name);
    assert!(world.explain(host).unwrap().contains(&advice), "{:?}", world.explain(host));
    world.apply(Fault::Replica(host, ReplicaCommand::Rebuild));
    world.until(LONG, "both copies work", |world| world.is_in_sync(&[A, B]));
}

fn force_repeatedly(world: &mut World, host: HostId, times: usize) {
    expect(world, &[Force(host)], &[host]);
    for _ in 1..times {
        // The operator repeats the command while the booted host still listens for its peer.
        world.apply(PowerLoss(host));
        world.apply(Boot(host));
        world.run_for(BEAT / 2);
        expect(world, &[Force(host)], &[host]);
    }
}

#[test]
fn only_a_host_that_has_served_alone_waits_after_a_takeover() {
    for mode in [Sync, Async] {
        let world = &mut running(&cluster(PrimaryContinues, Some(mode)), 0);
        world.kernel.database.may_lose_writes = true;
        expect(world, &[PowerLoss(A)], &[]);
        expect(world, &[Force(B)], &[B]);
        expect(world, &[Boot(A)], &[B]);
        assert!(world.is_in_sync(&[A, B]), "{mode:?}: {:?}", world.explain(A));
        expect(world, &[PowerLoss(A)], &[B]);
        expect(world, &[PowerLoss(B), Boot(A)], &[]);
        expect(world, &[Force(A)], &[A]);
        expect(world, &[Boot(B)], &[A]);
        rebuild_as_advised(world, B);
        assert_safe(world);
    }
}

#[test]
fn later_of_two_takeovers_holds_and_both_copies_are_kept() {
    // How often each host is forced.
    let counts = [(1, 1, false), (1, 1, true), (2, 1, false), (3, 2, true)];
    for (mode, (on_a, on_b, returns_together)) in
        [Sync, Async].into_iter().flat_map(|mode| counts.map(|count| (mode, count)))
    {
        let world = &mut running(&cluster(PrimaryContinues, Some(mode)), 0);
        world.kernel.database.may_lose_writes = true;
        // The moves raise the epoch, so that the first takeover gets a higher one than the second.
        for (from, to) in [(A, B), (B, A)].repeat(10) {
            expect(world, &[Fault::Switchover(from, Some(to))], &[to]);
        }
        expect(world, &[PowerLoss(A), PowerLoss(B), Boot(A)], &[]);
        force_repeatedly(world, A, on_a);
        expect(world, &[PowerLoss(A), Boot(B)], &[]);
        force_repeatedly(world, B, on_b);
        let later = world.data(B).unwrap().log.tip();

        let earlier = world.data(A).unwrap().log.tip();
        if returns_together {
            expect(world, &[PowerLoss(B), Boot(A), Boot(B)], &[B]);
        } else {
            let changes = world.kernel.exclusion.changes.len();
            expect(world, &[Boot(A)], &[B]);
            assert_eq!(world.kernel.exclusion.changes.len(), changes, "{mode:?}, {on_a} and {on_b} times");
        }
        assert!(world.data(A).unwrap().log.has(earlier) && world.data(B).unwrap().log.has(later));
        assert!(world.explain(B).unwrap().contains("run on a: hastmonctl replica rebuild"));
        expect(world, &[Fault::Replica(A, ReplicaCommand::Rebuild)], &[B]);
        assert!(world.is_in_sync(&[A, B]) && world.data(A).unwrap().log.has(later));
        assert_safe(world);
    }
}

#[test]
fn operator_chooses_if_a_stop_hides_the_order_of_two_takeovers() {
    let world = &mut running(&cluster(PrimaryContinues, Some(Sync)), 0);
    world.kernel.database.may_lose_writes = true;
    expect(world, &[PowerLoss(A)], &[]);
    expect(world, &[Force(B)], &[B]);
    expect(world, &[PowerLoss(B), Boot(A)], &[]);
    expect(world, &[Force(A)], &[A]);
    expect(world, &[Fault::Operate(A, Operation::Restrict(Scope::Everywhere))], &[]);
    expect(world, &[Boot(B)], &[]);
    expect(world, &[Fault::Operate(A, Operation::Lift(Scope::Everywhere))], &[]);
    let advice = world.explain(B).unwrap();
    for words in ["cannot tell which copy is better", "run on a: hastmonctl takeover", "run on b: hastmonctl takeover"]
    {
        assert!(advice.contains(words), "{advice}");
    }
    assert_eq!(takeover::plan("web", &world.status(A).unwrap()).unwrap().outvoted, ["b"]);
    expect(world, &[Force(A)], &[A]);
    assert_safe(world);
}

#[test]
fn earlier_stop_and_drain_do_not_end_a_takeover_but_a_later_stop_does() {
    let stop = |host| Fault::Operate(host, Operation::Restrict(Scope::Everywhere));
    for service in SERVICES {
        let world = &mut running(&cluster(PrimaryContinues, service), 0);
        world.kernel.database.may_lose_writes = true;
        expect(world, &PARTITION, &[A]);
        expect(world, &[Fault::Operate(A, Operation::Restrict(Scope::Node("b".into()))), stop(A)], &[]);
        assert!(world.status(A).unwrap().restrictions.drain_of("b").is_some());
        expect(world, &[PowerLoss(A), Heal(A, B), Heal(B, A)], &[]);
        expect(world, &[Force(B)], &[B]);
        expect(world, &[Boot(A)], &[B]);
        assert_eq!(world.kernel.exclusion.changes.len(), 3, "{service:?}");
        expect(world, &[stop(A)], &[]);
        assert_safe(world);
    }
}

#[test]
fn stop_that_fails_on_a_cut_off_host_has_no_later_effect() {
    let world = &mut running(&cluster(PrimaryContinues, None), 0);
    expect(world, &[Cut(A, B), Cut(B, A), Fault::Operate(B, Operation::Restrict(Scope::Everywhere))], &[A]);
    assert!(matches!(world.kernel.commands[0].reply, Some((_, false))));
    expect(world, &HEALING, &[A]);
}

#[test]
fn takeover_is_refused_beside_a_primary_and_beside_a_better_copy() {
    let world = &mut running(&cluster(PrimaryContinues, Some(Sync)), 0);
    let refusal = |world: &mut World| takeover::plan("web", &world.status(B).unwrap()).unwrap_err();
    assert!(refusal(world).ends_with("hastmonctl switchover web b"));
    expect(world, &[PowerLoss(B)], &[A]);
    expect(world, &[PowerLoss(A), Fault::LoseRecords(A), Boot(A), Boot(B)], &[]);
    assert!(refusal(world).ends_with("Run on a: hastmonctl takeover web"));
    assert!(world.explain(B).unwrap().contains("run on a: hastmonctl takeover"));
}

/// The dead host is `b` or the former primary. Only a takeover proves that it is off.
fn survivor(cluster: &Cluster, dead: HostId) -> (World, HostId) {
    let (mut world, survivor) = (running(cluster, 0), if dead == A { B } else { A });
    world.kernel.database.may_lose_writes = true;
    world.apply(PowerLoss(dead));
    world.run_for(LONG);
    assert!(!world.would_accept(survivor, &cluster.config_with(survivor.0, |at| at == survivor.0)));
    assert!(!world.would_accept(survivor, &cluster.config_with(survivor.0, |_| true)));
    expect(&mut world, &[Force(survivor)], &[survivor]);
    (world, survivor)
}

#[test]
fn dead_host_is_removed_after_a_takeover_and_starts_nothing_if_it_returns() {
    for (service, dead) in SERVICES.into_iter().flat_map(|service| [(service, A), (service, B)]) {
        for pair in [Some(PrimaryContinues), None] {
            let cluster = Cluster { pair, ..cluster(PrimaryContinues, service) };
            let (mut world, host) = survivor(&cluster, dead);
            let changes = world.kernel.exclusion.changes.len();
            let alone = Box::new(cluster.config_with(host.0, |at| at == host.0));
            expect(&mut world, &[Fault::Voters(host, 1, alone)], &[host]);
            expect(&mut world, &[Boot(dead)], &[host]);
            assert_eq!(world.kernel.exclusion.changes.len(), changes, "{service:?}, {dead:?}, {pair:?}");
            expect(&mut world, &[PowerLoss(host), Boot(host)], &[host]);
            assert_safe(&world);
        }
    }
}

#[test]
fn witness_is_added_while_one_host_is_dead() {
    for (service, dead) in SERVICES.into_iter().flat_map(|service| [(service, A), (service, B)]) {
        let cluster = cluster(PrimaryContinues, service);
        let (mut world, host) = survivor(&cluster, dead);
        let changes = world.kernel.exclusion.changes.len();
        let with_witness = |host: HostId| Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |_| true)));
        // The survivor stays one of two until the witness has started.
        expect(&mut world, &[with_witness(host)], &[host]);
        expect(&mut world, &[with_witness(W), Boot(W)], &[host]);
        assert_eq!(world.active_voters(host).unwrap().len(), 3);
        expect(&mut world, &[Boot(dead)], &[host]);
        expect(&mut world, &[with_witness(dead)], &[host]);
        assert_eq!(world.kernel.exclusion.changes.len(), changes, "{service:?}, {dead:?}");
        world.isolate(host);
        expect(&mut world, &[], &[dead]);
        assert_safe(&world);
    }
}

#[test]
fn replaced_survivor_starts_nothing_after_a_brief_contact() {
    let world = &mut running(&cluster(PrimaryContinues, None), 0);
    expect(world, &[StopDaemon(B)], &[A]);
    expect(world, &[PowerLoss(A), StartDaemon(B)], &[]);
    expect(world, &[Force(B)], &[B]);
    world.apply(Boot(A));
    world.run_for(BEAT * 2);
    expect(world, &PARTITION, &[B]);
    assert_safe(world);
}

#[test]
fn cut_off_primary_in_the_role_init_leaves_the_resource_to_its_peer() {
    let world = &mut running(&cluster(PrimaryContinues, None), 0);
    expect(world, &PARTITION, &[A]);
    expect(world, &[Fault::SetRole(A, Role::Init)], &[]);
    expect(world, &[Force(B)], &[B]);
    expect(world, &[Fault::SetRole(A, Role::Secondary)], &[B]);
    expect(world, &HEALING, &[B]);
    expect(world, &PARTITION, &[B]);
    expect(world, &[Fault::SetRole(B, Role::Init)], &[]);
    expect(world, &HEALING, &[A]);
    assert_safe(world);
}

#[test]
fn no_takeover_is_advised_on_a_host_without_a_copy() {
    let probes = " directory /files\n".to_string();
    let cluster = Cluster { probes, key: true, ..cluster(PrimaryContinues, Some(Sync)) };
    let world = &mut cluster.build(0, TraceLevel::Normal);
    world.run_for(LONG);
    expect(world, &[PowerLoss(A)], &[]);
    let problems = world.status(B).unwrap().findings;
    let says = |words: &str| problems.iter().any(|it| it.text().to_string().contains(words));
    assert!(says("b has no usable data") && !says("hastmonctl takeover"), "{problems:?}");
}

#[test]
fn only_the_host_that_was_shut_down_last_starts_alone() {
    for (seed, service) in (0..).zip(SERVICES) {
        let world = &mut running(&cluster(PrimaryContinues, service), seed);
        expect(world, &[StopDaemon(A)], &[B]);
        expect(world, &[StopDaemon(B)], &[]);
        expect(world, &[Cut(A, B), Cut(B, A), StartDaemon(A)], &[]);
        expect(world, &[StartDaemon(B)], &[B]);
        expect(world, &HEALING, &[B]);
        expect(world, &[StopDaemon(B)], &[A]);
        assert_safe(world);
    }
}

#[test]
fn primary_stops_if_only_one_host_has_the_setting() {
    for host in [A, B] {
        let world = &mut running(&cluster(PrimaryContinues, None), 0);
        world.kernel.host_mut(host).config.resources[0].pair.primary_needs_peer = Some(true);
        expect(world, &[Fault::Hangup(host)], &[A]);
        expect(world, &PARTITION, &[]);
    }
}

#[test]
fn witness_is_added_without_an_interruption() {
    for (mode, service) in [(PrimaryContinues, None), (PrimaryContinues, Some(Sync)), (AddressOnBoth, None)] {
        for order in [[A, B], [B, A]] {
            let cluster = cluster(mode, service);
            let world = &mut running(&cluster, 0);
            for host in order {
                expect(world, &[Fault::Voters(host, 1, Box::new(cluster.config_with(host.0, |_| true)))], &[A]);
            }
            expect(world, &[Boot(W)], &[A]);
            assert_eq!(world.kernel.exclusion.changes.len(), 1, "{mode:?}, {service:?}, {order:?}");
            world.isolate(A);
            expect(world, &[], &[B]);
            assert_safe(world);
        }
    }
}

#[test]
fn random_faults_never_give_two_primaries_or_lose_a_write() {
    for mode in [FaultMode::Covered, FaultMode::Replicated] {
        count_in_runs(4, mode, &[Extra::Pair], "");
    }
}

#[test]
fn address_moves_in_time_and_one_holder_remains() {
    for seed in 0..4 {
        let world = &mut running(&cluster(AddressOnBoth, None), seed);
        expect(world, &[Fault::Leave(A, BEAT)], &[A]);
        world.apply(KillDaemon(A));
        world.until(BEAT, "only b has it", |world| world.runs_on(B) && !world.runs_on(A));
        expect(world, &[StartDaemon(A)], &[B]);
        world.apply(PowerLoss(B));
        world.until(BEAT * 5 / 2, "a has it", |world| world.runs_on(A));
        expect(world, &[PowerLoss(A), Boot(B)], &[B]);
        expect(world, &[Cut(A, B), Cut(B, A), Boot(A)], &[A, B]);
        expect(world, &HEALING, &[A]);
        expect(world, &PARTITION, &[A, B]);
        HEALING.into_iter().for_each(|fault| world.apply(fault));
        world.until(BEAT / 2, "a has removed it", |world| !world.runs_on(A));
        expect(world, &[], &[B]);
    }
}

#[test]
fn one_of_two_holders_of_the_same_epoch_remains() {
    let world = &mut cluster(AddressOnBoth, None).build(0, TraceLevel::Normal);
    expect(world, &PARTITION, &[A, B]);
    assert_eq!(world.status(A).unwrap().epoch, world.status(B).unwrap().epoch);
    expect(world, &HEALING, &[A]);
}

#[test]
fn host_that_has_just_lost_its_gateway_does_not_take_the_address() {
    let probes = " require ping 192.0.2.254 interval 30\n".to_string();
    let world = &mut running(&Cluster { probes, ..cluster(AddressOnBoth, None) }, 0);
    let gateway = |behaviour| Fault::SetTarget(B, ProbeKind::Require, behaviour);
    expect(world, &[gateway(TargetBehaviour::Silent), Cut(A, B), Cut(B, A)], &[A]);
    assert_safe(world);
    expect(world, &[PowerLoss(A)], &[]);
    world.apply(gateway(TargetBehaviour::Works));
    world.until(LONG * 3, "b has it", |world| world.runs_on(B));
    world.apply(gateway(TargetBehaviour::Silent));
    world.until(LONG * 3, "b gives it up", |world| !world.runs_on(B));
}
