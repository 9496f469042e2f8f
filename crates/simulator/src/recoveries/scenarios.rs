//! A scripted scenario for each rule of recovery. With the rule, the scenario ends well. Without it, writes are lost or the
//! wrong copy serves.

use hastmon_core::config::ReplicationMode;
use hastmon_core::lease::rules::Rule;
use hastmon_core::types::Role;

use super::{LONG, Site};
use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::ids::HostId;
use crate::trace::TraceLevel;

const A: HostId = HostId(0);
const B: HostId = HostId(1);
const W: HostId = HostId(2);
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 3;

fn site(mode: ReplicationMode, seed: u64) -> Site {
    Site::new(Cluster { replication: Some(mode), pins_only_copy: true, ..Cluster::three() }, seed, TraceLevel::Normal)
}

/// Runs the scenario of a rule with the currently enabled rules and returns the violations; `None` for other rules.
pub(crate) fn run_scenario(rule: Rule) -> Option<Vec<String>> {
    use ReplicationMode::{Async, Sync};
    let (mode, scenario): (_, fn(&mut Site)) = match rule {
        Rule::OwnFloor => (Sync, restored_hosts_start_first),
        Rule::Provisional => (Sync, forcing_is_taken_back),
        Rule::Takeover => (Sync, primary_writes_alone_for_a_moment),
        Rule::Superseded => (Sync, only_the_witness_hears_the_forced_node),
        Rule::Dismissed => (Sync, |site| report(site.replace_hosts(&[A, W]), site)),
        Rule::DepartingVote => (Sync, standby_shuts_down_without_a_witness),
        Rule::LastWrites => (Async, primary_shuts_down_with_a_lagging_standby),
        _ => return None,
    };
    let run_seed = |seed| {
        let mut site = site(mode, seed);
        scenario(&mut site);
        site.world.kernel.violations()
    };
    Some((0..SEEDS).flat_map(run_seed).collect())
}

fn report(result: Result<(), String>, site: &mut Site) {
    if let Err(what) = result {
        let now = site.world.now();
        site.world.kernel.exclusion.add_violation(now, what);
    }
}

fn expect_primary(site: &mut Site, host: HostId) {
    site.world.run_for(LONG);
    if site.world.await_write(LONG).is_none() || site.world.kernel.exclusion.running() != [host] {
        report(
            Err(format!("{host:?} alone must serve, but it runs on {:?}", site.world.kernel.exclusion.running())),
            site,
        );
    }
}

fn restored_hosts_start_first(site: &mut Site) {
    let images = [A, W].map(|host| (host, site.take_image(host)));
    site.world.run_for(LONG);
    site.apply_to(&[A, B, W], Fault::PowerLoss);
    images.into_iter().for_each(|(host, image)| site.install(host, image));
    site.apply_to(&[A, W], Fault::Boot);
    site.world.run_for(LONG);
    site.world.apply(Fault::Boot(B));
    expect_primary(site, A);
}

fn force_beside_the_primary(site: &mut Site) {
    site.world.isolate(B);
    site.world.run_for(LONG / 4);
    site.force_alone(B);
    site.world.run_for(LONG);
    site.excuse_overlaps(0);
}

fn forcing_is_taken_back(site: &mut Site) {
    force_beside_the_primary(site);
    site.world.apply(Fault::SetRole(B, Role::Secondary));
    site.world.run_for(LONG);
    [A, W].into_iter().for_each(|host| site.connect(B, host));
    expect_primary(site, A);
}

/// The writes are too recent for the floor on the primary's disk. The standby does not reboot, because another rule would
/// then keep them as well.
fn primary_writes_alone_for_a_moment(site: &mut Site) {
    [(A, B), (B, A)].into_iter().for_each(|(from, to)| site.world.apply(Fault::Cut(from, to)));
    site.world.run_for(site.cluster.heartbeat);
    // The first write may have reached the standby before the cut.
    (0..2).for_each(|_| _ = site.world.await_write(LONG).unwrap());
    site.world.apply(Fault::PowerLoss(A));
    // Packets that are still on their way must not bring the writes to the standby.
    site.world.run_for(LONG);
    site.connect(A, B);
    take_over_and_let_a_return(site);
}

fn take_over_and_let_a_return(site: &mut Site) {
    site.world.apply(Fault::Boot(B));
    site.world.run_for(LONG);
    site.obey(Fault::Force(B));
    site.world.run_for(LONG);
    site.world.apply(Fault::Boot(A));
    expect_primary(site, B);
}

fn only_the_witness_hears_the_forced_node(site: &mut Site) {
    force_beside_the_primary(site);
    site.connect(B, W);
    expect_primary(site, B);
}

fn standby_shuts_down_without_a_witness(site: &mut Site) {
    site.world.apply(Fault::PowerLoss(W));
    site.world.run_for(LONG / 4);
    report(site.shut_down(B), site);
    expect_primary(site, A);
}

fn primary_shuts_down_with_a_lagging_standby(site: &mut Site) {
    let beat = site.cluster.heartbeat;
    site.world.apply(Fault::Store(B, StoreFault::Block(true)));
    site.world.run_for(beat * 2);
    site.world.at(site.world.now() + beat * 3, Fault::Store(B, StoreFault::Block(false)));
    report(site.shut_down(A), site);
    expect_primary(site, B);
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::PairMode;
    use hastmon_core::replication::ReplicaCommand;

    use super::super::steps::Image;
    use super::*;
    use crate::cluster::Node;

    fn waits_for_rebuild(site: &mut Site, host: HostId) -> bool {
        let text = site.world.explain(host).unwrap();
        matches!(site.commands_in(&text, &[host])[..], [Fault::Force(_), Fault::Replica(_, ReplicaCommand::Rebuild)])
    }

    fn pair(mode: ReplicationMode, seed: u64) -> Site {
        let nodes = [Node::new("a", Role::Secondary), Node::new("b", Role::Secondary)];
        let (pair, replication) = (Some(PairMode::PrimaryContinues), Some(mode));
        let cluster =
            Cluster { pair, replication, pins_only_copy: true, uses_node_lines: true, ..Cluster::new(&nodes) };
        Site::new(cluster, seed, TraceLevel::Normal)
    }

    #[test]
    fn writes_that_a_takeover_lacks_wait_for_a_rebuild_whatever_reboots_or_fills_up() {
        for seed in 0..SEEDS {
            for mut site in [site(ReplicationMode::Sync, seed), pair(ReplicationMode::Sync, seed)] {
                site.world.apply(Fault::Store(A, StoreFault::Full(seed > 0)));
                primary_writes_alone_for_a_moment(&mut site);
                let kept = site.world.data(A).unwrap().log.clone();
                for host in [A, B, A] {
                    site.world.apply(Fault::PowerLoss(host));
                    site.world.apply(Fault::Boot(host));
                    expect_primary(&mut site, B);
                }
                assert!(site.world.data(A).unwrap().log == kept && waits_for_rebuild(&mut site, A));
                site.obey(Fault::Replica(A, ReplicaCommand::Rebuild));
                site.world.until(LONG, "both copies work", |world| world.is_in_sync(&[A, B]));
                assert_eq!(site.world.kernel.violations(), [""; 0]);
            }
        }
    }

    #[test]
    fn unused_takeover_and_restored_standby_lose_no_write() {
        for seed in 0..SEEDS * 4 {
            for sequence in [Site::take_over_without_clients, Site::restore_the_standby] {
                let modes = [ReplicationMode::Sync, ReplicationMode::Async];
                for mut site in modes.into_iter().flat_map(|mode| [site(mode, seed), pair(mode, seed)]) {
                    assert_eq!(sequence(&mut site).and_then(|()| site.make_whole()), Ok(()), "seed {seed}");
                    assert_eq!(site.world.kernel.violations(), [""; 0], "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn crashed_primary_rejoins_by_itself_if_its_standby_has_only_restarted_its_server() {
        for seed in 0..SEEDS {
            let mut site = site(ReplicationMode::Sync, seed);
            site.world.kernel.database.is_prompt = true;
            site.world.apply(Fault::Store(B, StoreFault::Block(true)));
            site.world.apply(Fault::Replica(B, ReplicaCommand::Restart));
            site.world.run_for(site.cluster.heartbeat);
            site.world.apply(Fault::PowerLoss(A));
            site.world.apply(Fault::Store(B, StoreFault::Block(false)));
            expect_primary(&mut site, B);
            site.world.apply(Fault::Boot(A));
            site.world.until(LONG, "both copies work", |world| world.is_in_sync(&[A, B]));
            assert_eq!(site.world.kernel.violations(), [""; 0], "seed {seed}");
        }
    }

    #[test]
    fn lost_state_directory_does_not_lift_the_protection() {
        let mut site = site(ReplicationMode::Sync, 0);
        primary_writes_alone_for_a_moment(&mut site);
        for fault in [Fault::PowerLoss(A), Fault::LoseRecords(A), Fault::Boot(A)] {
            site.world.apply(fault);
        }
        expect_primary(&mut site, B);
        assert!(waits_for_rebuild(&mut site, A));
        assert_eq!(site.world.kernel.violations(), [""; 0]);
    }

    #[test]
    fn asynchronous_primary_that_wrote_on_without_a_member_waits_after_a_takeover() {
        let mut site = pair(ReplicationMode::Async, 0);
        site.world.apply(Fault::Store(A, StoreFault::Idle(true)));
        site.world.apply(Fault::PowerLoss(B));
        site.world.run_for(LONG);
        site.world.apply(Fault::Store(A, StoreFault::Idle(false)));
        site.world.await_write(LONG).unwrap();
        assert!(site.world.is_member(A, B), "one write is within max_lag");
        site.world.apply(Fault::PowerLoss(A));
        take_over_and_let_a_return(&mut site);
        assert!(waits_for_rebuild(&mut site, A));
    }

    #[test]
    fn old_primary_rejoins_by_itself_after_a_takeover_on_a_copy_in_sync() {
        for mode in [ReplicationMode::Sync, ReplicationMode::Async] {
            for seed in 0..SEEDS * 2 {
                let mut site = pair(mode, seed);
                // The last writes do not reach the standby.
                site.world.apply(Fault::Store(B, StoreFault::Block(true)));
                site.world.run_for(site.cluster.store_period() * 2);
                site.world.apply(Fault::PowerLoss(A));
                site.world.apply(Fault::Store(B, StoreFault::Block(false)));
                take_over_and_let_a_return(&mut site);
                assert!(site.world.is_in_sync(&[A, B]), "{mode:?}, seed {seed}");
                assert_eq!(site.world.kernel.violations(), [""; 0]);
            }
        }
    }

    #[test]
    fn every_node_names_both_choices_and_each_of_them_works() {
        for scenario in [restored_hosts_start_first, forcing_is_taken_back] {
            for mode in [ReplicationMode::Sync, ReplicationMode::Async] {
                for (choice, winner) in [(0, B), (1, A)] {
                    let mut site = site(mode, 0);
                    scenario(&mut site);
                    // The dispute outlasts a reboot.
                    site.world.apply(Fault::PowerLoss(B));
                    site.world.apply(Fault::Boot(B));
                    site.world.run_for(LONG);
                    let commands = [A, B, W].map(|host| {
                        let text = site.world.explain(host).unwrap();
                        assert!(text.contains("acknowledged writes that the primary a lacks"), "{text}");
                        site.commands_in(&text, &[A, B])
                    });
                    assert!(commands.iter().all(|named| named.len() == 2), "{commands:?}");
                    let wanted = site.world.data(winner).unwrap().log.tip();
                    site.obey(commands[0][choice].clone());
                    if winner == B {
                        site.world.run_for(LONG);
                        assert!(site.world.runs_on(B) && waits_for_rebuild(&mut site, A));
                        site.obey(Fault::Replica(A, ReplicaCommand::Rebuild));
                    }
                    site.world.until(LONG, "both copies work", |world| world.is_in_sync(&[A, B]));
                    assert!([A, B].iter().all(|host| site.world.data(*host).unwrap().log.has(wanted)));
                    assert_eq!(site.world.kernel.violations(), [""; 0]);
                }
            }
        }
    }

    #[test]
    fn forced_survivor_keeps_its_writes_when_all_hosts_start_together() {
        let mut site = site(ReplicationMode::Sync, 0);
        site.apply_to(&[A, W], Fault::PowerLoss);
        site.world.run_for(LONG);
        site.force_alone(B);
        site.world.run_for(LONG);
        let written = site.world.data(B).unwrap().log.tip();
        site.world.apply(Fault::PowerLoss(B));
        site.apply_to(&[A, B, W], Fault::Boot);
        site.world.run_for(LONG);
        assert!(site.world.is_in_sync(&[A, B]) && site.world.data(A).unwrap().log.has(written));
    }

    #[test]
    fn reboot_of_the_forced_node_does_not_accept_later_writes() {
        let mut site = site(ReplicationMode::Sync, 0);
        force_beside_the_primary(&mut site);
        site.world.isolate(A);
        site.connect(B, W);
        for fault in [Fault::PowerLoss(B), Fault::Boot(B)] {
            site.world.run_for(LONG);
            site.world.apply(fault);
        }
        site.world.run_for(LONG);
        site.excuse_overlaps(0);
        [B, W].into_iter().for_each(|host| site.connect(A, host));
        expect_primary(&mut site, B);
        assert_eq!(site.world.kernel.violations(), [""; 0]);
    }

    #[test]
    fn forcing_of_the_primary_does_not_decide_a_dispute() {
        let mut site = site(ReplicationMode::Sync, 0);
        restored_hosts_start_first(&mut site);
        let kept = site.world.data(B).unwrap().log.clone();
        site.apply_to(&[A, B, W], Fault::PowerLoss);
        for fault in [Fault::Boot(A), Fault::Force(A), Fault::Boot(W), Fault::Boot(B)] {
            site.world.apply(fault);
            site.world.run_for(LONG);
        }
        assert!(site.world.runs_on(A) && site.world.data(B).unwrap().log == kept);
    }

    #[test]
    fn ended_forcing_does_not_win_the_comparison_after_a_restart_in_memory() {
        let mut site = site(ReplicationMode::Async, 0);
        forcing_is_taken_back(&mut site);
        // The generation of Redis is the epoch, so that of the forced copy is far ahead.
        (1..5).for_each(|id| site.world.kernel.store(B).data.as_mut().unwrap().log.promote(u64::MAX - id));
        site.world.apply(Fault::PowerLoss(A));
        [StoreFault::BackUp, StoreFault::Replace].into_iter().for_each(|it| site.world.apply(Fault::Store(A, it)));
        site.world.apply(Fault::Boot(A));
        expect_primary(&mut site, A);
        assert_eq!(site.world.kernel.violations(), [""; 0]);
    }

    #[test]
    fn choice_that_is_taken_back_forces_nothing() {
        let mut site = site(ReplicationMode::Sync, 0);
        restored_hosts_start_first(&mut site);
        site.world.apply(Fault::Force(B));
        site.world.apply(Fault::SetRole(B, Role::Secondary));
        expect_primary(&mut site, A);
        assert_eq!(site.world.kernel.violations(), [""; 0]);
    }

    #[test]
    fn kept_copy_in_memory_is_not_ended() {
        let mut site = site(ReplicationMode::Async, 0);
        restored_hosts_start_first(&mut site);
        site.world.kernel.database.is_in_memory = true;
        site.world.apply(Fault::SetRole(B, Role::Init));
        site.world.run_for(LONG);
        assert!(site.world.data(B).is_some());
    }

    #[test]
    fn stopped_member_is_started_instead_of_forcing_a_stale_copy() {
        let mut site = site(ReplicationMode::Sync, 0);
        for fault in [Fault::PowerLoss(B), Fault::SetRole(A, Role::Init), Fault::Boot(B)] {
            site.world.apply(fault);
            site.world.run_for(LONG);
        }
        for host in [A, B, W] {
            let text = site.world.explain(host).unwrap();
            assert!(
                text.contains("run on a: hastmonctl role secondary") && !text.contains("hastmonctl takeover"),
                "{text}"
            );
        }
        site.world.apply(Fault::SetRole(A, Role::Secondary));
        assert!(site.world.await_write(LONG).is_some());
    }

    #[test]
    fn new_witness_is_not_counted_and_the_named_command_starts_the_service() {
        let mut site = site(ReplicationMode::Sync, 0);
        site.apply_to(&[B, W], Fault::PowerLoss);
        site.world.run_for(LONG);
        site.install(W, Image::default());
        site.world.apply(Fault::Boot(W));
        site.world.run_for(LONG);
        let text = site.world.explain(A).unwrap();
        assert!(text.contains("1 of 3 votes in reach") && !text.contains("would take over"), "{text}");
        site.follow_advice("a serves", |site| site.world.runs_on(A)).unwrap();
        assert_eq!(site.world.faults["advised commands"], 1);
    }
}
