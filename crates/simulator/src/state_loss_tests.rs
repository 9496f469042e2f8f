//! Tests of the lease with stopped clocks, slewed clocks, lost vote records, and a primary that dies while its resource
//! is paused.

use std::time::Duration;

use hastmon_core::types::Role;

use crate::cluster::{Cluster, Node};
use crate::kernel::faults::Fault;
use crate::kernel::host::MAX_SLEW_PPM;
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;
use crate::world::World;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
const BEAT: Duration = Duration::from_secs(1);

fn node(name: &'static str, role: Role, priority: i32) -> Node {
    Node { priority, ..Node::new(name, role) }
}

/// A cluster in which the resource runs on `a` and has become steady.
fn running(seed: u64, nodes: &[Node]) -> World {
    let mut world = Cluster::new(nodes).with_lease().build(seed, TraceLevel::Normal);
    world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
    let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
    world.run_for(delay);
    world
}

fn cut_off(world: &mut World, host: HostId, others: &[HostId]) {
    for other in others {
        world.apply(Fault::Cut(host, *other));
        world.apply(Fault::Cut(*other, host));
    }
}

fn overlap(world: &World) -> Duration {
    world.kernel.exclusion.longest_overlap(world.now())
}

/// A virtual machine is paused together with its clock. When it resumes, the lease it believes to hold has long
/// expired.
#[test]
fn vm_paused_with_its_clock_stops_when_it_learns_of_the_newer_lease() {
    for (priorities, alone) in [((10, 20), false), ((20, 10), false), ((100, 100), false), ((10, 20), true)] {
        for seed in 0..20 {
            let nodes = [
                node("a", Role::Primary, priorities.0),
                node("b", Role::Secondary, priorities.1),
                node("w", Role::Witness, 100),
            ];
            let mut world = running(seed, &nodes);
            if alone {
                cut_off(&mut world, A, &[B]);
                world.run_for(BEAT * 3);
            }
            world.apply(Fault::PauseWithClock(A));
            world.until(BEAT * 10, "it runs on b", |world| world.runs_on(B));
            world.run_for(BEAT * 5);
            world.apply(Fault::Resume(A));
            world.run_for(BEAT * 20);
            // The node learns of the new lease at its next heartbeat, and `stop` then needs some time.
            let (overlap, most) = (overlap(&world), BEAT * 5 / 4);
            assert!(overlap <= most, "{priorities:?}, cut off from b: {alone}, seed {seed}: {overlap:?}");
            assert!(world.has_run_for(BEAT * 5), "{priorities:?}, {alone}, {seed}");
        }
    }
}

/// chronyd slews the clock of the holder or of the other hosts by up to 8.3 %, and `stop` takes nearly its whole
/// budget.
#[test]
fn slewed_clocks_cause_no_overlap() {
    for (who, ppm) in [(&[A][..], -MAX_SLEW_PPM), (&[B, W], MAX_SLEW_PPM)] {
        for seed in 0..40 {
            let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Normal);
            who.iter().for_each(|host| world.apply(Fault::Slew(*host, ppm)));
            let profile = &mut world.kernel.host_mut(A).script_profile;
            profile.stop_takes = (Duration::from_millis(940), Duration::from_millis(960));
            profile.stops_at_exit = true;
            world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
            let delay = world.kernel.rng.between((BEAT * 12, BEAT * 13));
            world.run_for(delay);
            cut_off(&mut world, A, &[B, W]);
            world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
            assert_eq!(world.kernel.exclusion.overlaps, [], "{who:?} {ppm} {seed}");
        }
    }
}

/// `a` and `b` are both configured as primary and cannot reach each other. `w`, which has voted for `a`, restarts with
/// an empty or outdated state directory.
#[test]
fn voter_that_lost_its_records_grants_no_second_lease() {
    for is_old in [false, true] {
        for seed in 0..40 {
            let nodes = [node("a", Role::Primary, 10), node("b", Role::Primary, 20), node("w", Role::Witness, 100)];
            let mut world = running(seed, &nodes);
            if is_old {
                // A new lease begins after the snapshot is taken.
                world.apply(Fault::KillDaemon(W));
                world.apply(Fault::RestoreOldRecords(W));
                world.apply(Fault::RestoreOldRecords(W));
                world.apply(Fault::StartDaemon(W));
                world.run_for(BEAT * 8);
                world.apply(Fault::Switchover(A, Some(B)));
                world.run_for(BEAT * 3);
                world.apply(Fault::Switchover(B, Some(A)));
                world.until(BEAT * 5, "it runs on a", |world| world.runs_on(A));
                world.run_for(BEAT * 12);
            }
            cut_off(&mut world, A, &[B]);
            world.run_for(BEAT * 10);
            world.apply(Fault::SetRole(B, Role::Primary));
            world.run_for(BEAT * 10);
            world.apply(Fault::KillDaemon(W));
            world.apply(if is_old { Fault::RestoreOldRecords(W) } else { Fault::LoseRecords(W) });
            let delay = world.kernel.rng.between((BEAT / 2, BEAT * 2));
            world.run_for(delay);
            world.apply(Fault::StartDaemon(W));
            world.run_for(BEAT * 12);
            assert_eq!(world.kernel.exclusion.overlaps, [], "old: {is_old}, seed {seed}");
            assert!(world.has_run_for(BEAT * 5), "old: {is_old}, seed {seed}");
        }
    }
}

/// This models containers without volumes that are restarted one after the other.
#[test]
fn voters_losing_their_records_in_turn_cause_no_interruption() {
    for seed in 0..20 {
        let mut world = running(seed, &Cluster::three().nodes);
        for host in [B, W, B, W] {
            world.apply(Fault::KillDaemon(host));
            world.apply(Fault::LoseRecords(host));
            world.run_for(BEAT / 2);
            world.apply(Fault::StartDaemon(host));
            world.run_for(BEAT * 2);
        }
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "{seed}: it ran all the time");
    }
}

#[test]
fn new_cluster_starts_at_once_if_complete_and_otherwise_after_a_hold() {
    for seed in 0..40 {
        let mut world = Cluster::three().with_lease().build(seed, TraceLevel::Normal);
        let took = world.until(BEAT * 9, "it runs on a", |world| world.runs_on(A));
        assert!(took <= BEAT * 3 / 2, "{seed}: {took:?}");
        let mut cluster = Cluster::three().with_lease();
        cluster.spare = vec![];
        let mut world = cluster.build(seed, TraceLevel::Normal);
        world.run_for(Duration::from_millis(100));
        world.apply(Fault::PowerLoss(W));
        // Both nodes request the votes at the moment they become free, so b may win.
        let took = world.until(BEAT * 9, "it runs", |world| world.runs_on(A) || world.runs_on(B));
        assert!(took <= BEAT * 11 / 2, "{seed}, without w: {took:?}");
    }
}

#[test]
fn primary_that_dies_during_a_timed_pause_is_replaced_afterwards() {
    for seed in 0..20 {
        let mut world = running(seed, &Cluster::three().nodes);
        world.apply(Fault::PauseResource(B, Some(BEAT * 8)));
        world.run_for(BEAT);
        world.apply(Fault::PowerLoss(A));
        world.run_for(BEAT * 7);
        assert!(!world.runs_on(B), "{seed}: the pause is not over");
        // The votes become free after their hold of 4 s plus 1 %, and b campaigns after the complaints.
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
    }
}

/// The use case of `--for`: a daemon is upgraded and may not return in time.
#[test]
fn resource_left_running_in_a_timed_pause_is_not_started_twice() {
    for seed in 0..20 {
        let mut world = running(seed, &Cluster::three().nodes);
        world.apply(Fault::PauseResource(B, Some(BEAT * 8)));
        // `hastmonctl pause` waits until the votes are pinned.
        world.run_for(BEAT * 5 / 2);
        world.apply(if seed % 2 == 0 { Fault::StopDaemon(A) } else { Fault::KillDaemon(A) });
        world.run_for(BEAT * (2 + u32::try_from(seed).unwrap()));
        world.apply(Fault::StartDaemon(A));
        world.run_for(BEAT * 20);
        // A killed daemon cannot extend the pin beyond the pause plus one lease.
        let is_too_late = seed % 2 == 1 && seed >= 7;
        assert_eq!(world.kernel.exclusion.changes.len(), if is_too_late { 3 } else { 1 }, "{seed}");
        assert_eq!(world.kernel.exclusion.overlaps, [], "{seed}");
    }
}

/// An operator finishes the maintenance early and resumes the resource.
#[test]
fn votes_expire_normally_after_a_long_pause_is_ended_early() {
    for seed in 0..10 {
        let mut world = running(seed, &Cluster::three().nodes);
        world.apply(Fault::PauseResource(B, Some(BEAT * 7200)));
        for host in [A, B, W] {
            world.run_for(BEAT * 2);
            world.apply(Fault::StopDaemon(host));
            world.run_for(BEAT);
            world.apply(Fault::StartDaemon(host));
        }
        world.run_for(BEAT * 5);
        world.apply(Fault::ResumeResource(B));
        world.run_for(BEAT * 5);
        assert_eq!(world.kernel.exclusion.changes.len(), 1, "{seed}: it ran all the time");
        world.apply(Fault::PowerLoss(A));
        world.until(BEAT * 7, "it runs on b", |world| world.runs_on(B));
    }
}
