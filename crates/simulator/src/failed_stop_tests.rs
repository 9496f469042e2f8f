//! Runs in which the primary cannot stop the resource, for each reason to stop it. While that node stays connected, no
//! other node may start the resource. When `stop` works again or the host is off, the cluster must recover by itself.

use std::time::Duration;

use hastmon_core::health::ProbeKind;
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::operation::Operation;

use crate::cluster::Cluster;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::probes::TargetBehaviour;
use crate::kernel::scripts::{Behaviour, ScriptProfile};
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const BEAT: Duration = Duration::from_secs(1);
/// Longer than all rounds of a stop, and than the time that a worker gets to exit.
const LONG: Duration = Duration::from_secs(120);

fn running(seed: u64) -> World {
    let mut cluster = Cluster::three().with_lease();
    (cluster.key, cluster.kill_timeout) = (true, (seed % 2 == 1).then_some(BEAT));
    cluster.probes = " check http://127.0.0.1/health\n require link eth1\n".into();
    let mut world = cluster.build(seed, TraceLevel::Normal);
    world.until(LONG, "it runs on a", |world| world.runs_on(A));
    world.run_for(BEAT * 12);
    world
}

fn set_stop(world: &mut World, stop: Behaviour) {
    world.apply(Fault::SetScriptProfile(A, Box::new(ScriptProfile { stop, kill: stop, ..ScriptProfile::healthy() })));
}

/// The reasons to move the resource away from `a`. A drain is a switchover.
fn moves() -> [Fault; 8] {
    [
        Fault::Switchover(A, Some(B)),
        Fault::Switchover(B, Some(B)),
        Fault::SetTarget(A, ProbeKind::Check, TargetBehaviour::Fails),
        Fault::SetTarget(A, ProbeKind::Require, TargetBehaviour::Fails),
        Fault::SetRole(A, Role::Secondary),
        Fault::SetRole(A, Role::Init),
        Fault::SetRole(A, Role::Witness),
        Fault::StopDaemon(A),
    ]
}

fn problems(world: &mut World, host: HostId) -> String {
    format!("{:?}", world.status(host).unwrap().findings)
}

#[test]
fn lease_is_kept_until_the_stop_succeeds_or_the_host_is_off() {
    for (seed, stop) in
        (0..).zip([Behaviour::Fails(1), Behaviour::Hangs, Behaviour::IgnoresTerm, Behaviour::Unkillable])
    {
        for command in moves() {
            let (mut world, case) = (running(seed), format!("{stop:?}, {command:?}"));
            set_stop(&mut world, stop);
            world.apply(command);
            world.run_for(LONG);
            assert_eq!(world.kernel.exclusion.changes.len(), 1, "{case}");
            assert_eq!(world.status(B).unwrap().bound.map(|(holder, _)| holder), Some("a".into()), "{case}");
            assert!(problems(&mut world, A).contains("keeps the lease"), "{case}");
            assert!(problems(&mut world, B).contains("stop has failed"), "{case}");
            match seed {
                0 | 1 => set_stop(&mut world, Behaviour::Works),
                2 => world.apply(Fault::ResourceDies(A)),
                _ => world.apply(Fault::PowerLoss(A)),
            }
            world.until(BEAT * 30, &case, |world| world.runs_on(B));
            assert_eq!(world.kernel.exclusion.overlaps, [], "{case}");
        }
    }
}

#[test]
fn second_fault_after_a_failed_stop_starts_no_second_instance() {
    let stays = [
        Fault::Operate(A, Operation::Restart),
        Fault::Reload(A),
        Fault::Operate(A, Operation::Restrict(Scope::Everywhere)),
    ];
    for (seed, command) in (0..).zip(moves().into_iter().chain(stays)) {
        let seconds = [
            vec![Fault::KillWorker(A)],
            vec![Fault::KillDaemon(A), Fault::StartDaemon(A)],
            vec![Fault::KillDaemon(B), Fault::StartDaemon(B)],
            vec![Fault::SetRole(B, Role::Primary)],
            vec![Fault::SetRole(A, Role::Primary)],
            vec![Fault::StopDaemon(A)],
            vec![Fault::Reload(A)],
        ];
        for (second, delay) in seconds.iter().flat_map(|second| [(second, BEAT), (second, BEAT * 10)]) {
            let (mut world, case) = (running(seed), format!("{command:?}, after {delay:?} {second:?}"));
            set_stop(&mut world, Behaviour::Fails(1));
            world.apply(command.clone());
            world.run_for(delay);
            second.iter().for_each(|fault| world.apply(fault.clone()));
            world.run_for(BEAT * 15);
            world.apply(Fault::Operate(B, Operation::Lift(Scope::Everywhere)));
            world.run_for(BEAT * 15);
            set_stop(&mut world, Behaviour::Works);
            world.run_for(BEAT * 10);
            world.until(BEAT * 60, &case, |world| world.has_run_for(BEAT));
            assert_eq!(world.kernel.exclusion.overlaps, [], "{case}");
        }
    }
}

#[test]
fn daemon_with_a_failed_stop_outlasts_a_restart_of_all_peers() {
    for (seed, stop) in (0..).zip([Behaviour::Fails(1), Behaviour::Hangs, Behaviour::Unkillable]) {
        let (mut world, peers) = (running(seed), [B, HostId(2)]);
        set_stop(&mut world, stop);
        world.apply(Fault::StopDaemon(A));
        peers.iter().for_each(|peer| world.apply(Fault::StopDaemon(*peer)));
        world.run_for(LONG);
        peers.iter().for_each(|peer| world.apply(Fault::StartDaemon(*peer)));
        world.run_for(LONG);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "{stop:?}");
        world.apply(Fault::ResourceDies(A));
        set_stop(&mut world, Behaviour::Works);
        world.until(LONG, "it moves, and the daemon exits", |world| world.runs_on(B) && world.daemon(A).is_none());
        assert_eq!(world.kernel.exclusion.overlaps, [], "{stop:?}");
    }
}

#[test]
fn standby_waits_for_a_failed_stop_that_only_the_witness_hears_of() {
    let (mut world, witness) = (running(0), HostId(2));
    set_stop(&mut world, Behaviour::Fails(1));
    // The blackout ends the lease. Afterwards, b still does not reach a.
    [(A, B), (A, witness), (B, witness)].into_iter().for_each(|(one, other)| world.separate(one, other));
    world.run_for(BEAT * 20);
    // Otherwise a would win the lease again.
    world.apply(Fault::StopDaemon(A));
    for other in [A, B] {
        world.kernel.heal(other, witness);
        world.kernel.heal(witness, other);
        world.run_for(BEAT * 20);
    }
    assert_eq!(world.kernel.exclusion.overlaps, []);
    world.apply(Fault::PowerLoss(A));
    world.until(BEAT * 30, "it moves", |world| world.runs_on(B));
}

#[test]
fn broken_script_of_a_standby_blocks_no_start() {
    let (mut world, fails) = (running(0), Behaviour::Fails(2));
    let broken = ScriptProfile { stop: fails, status: fails, ..ScriptProfile::healthy() };
    world.apply(Fault::SetScriptProfile(B, Box::new(broken)));
    world.run_for(BEAT * 20);
    assert!(problems(&mut world, B).contains("stop has failed"));
    world.apply(Fault::ResourceDies(A));
    world.until(BEAT * 30, "it is started again", |world| world.runs_on(A));
}
