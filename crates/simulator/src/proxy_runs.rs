//! Runs for `--proxy`: each resource has a proxy that holds its clients during a planned move. This module schedules
//! moves that meet a fault; `world/client_holds.rs` checks that the clients are released.

use std::time::Duration;

use crate::event_queue::Time;
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::rng::Rng;
use crate::world::World;

pub(crate) const CONFIG_LINE: &str = " client_hold /bin/proxy wait=1s limit=15s\n";
/// The fault comes within this time after the switchover, which covers all steps of a client hold.
const FAULT_WITHIN: Duration = Duration::from_secs(1);
/// The longest fault. It may outlast the limit.
const MAX_FAULT_TIME: Duration = Duration::from_secs(30);
/// The longest time between two moves, in heartbeats.
const MAX_GAP_BEATS: u32 = 30;

/// Schedules moves up to `until`. `hosts` are those that can run the resource.
pub(crate) fn plan_faults(seed: u64, world: &mut World, beat: Duration, hosts: &[HostId], until: Time) {
    let (mut rng, mut at) = (Rng::new(seed ^ 0xc11e_2750), world.now());
    while at < until {
        // The nodes other than the primary refuse.
        hosts.iter().for_each(|host| world.at(at, Fault::Switchover(*host, None)));
        let (host, begins) = (rng.pick(hosts), at + rng.between((Duration::ZERO, FAULT_WITHIN)));
        let (fault, repair) = rng.pick(&[
            (Fault::PowerLoss(host), Fault::Boot(host)),
            (Fault::KillDaemon(host), Fault::StartDaemon(host)),
            (Fault::Freeze(host, FreezeTarget::Daemon), Fault::Thaw(host)),
            (Fault::CutProxies(host, true), Fault::CutProxies(host, false)),
        ]);
        world.at(begins, fault);
        world.at(until.min(begins + rng.between((Duration::ZERO, MAX_FAULT_TIME))).max(begins), repair);
        at += rng.between((Duration::ZERO, beat * MAX_GAP_BEATS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Cluster;
    use crate::extras::Extra;
    use crate::kernel::faults::FaultMode;
    use crate::lease_runs::count_in_runs;
    use crate::trace::TraceLevel;

    const A: HostId = HostId(0);
    const LONG: Duration = Duration::from_secs(30);

    /// A cluster whose primary has just made the proxy hold the clients.
    fn holding() -> World {
        let cluster = Cluster { key: true, proxy: Some(CONFIG_LINE), ..Cluster::three().with_lease() };
        let mut world = cluster.build(0, TraceLevel::Normal);
        world.run_for(LONG);
        world.apply(Fault::Switchover(A, None));
        world.until(LONG, "the clients are held", |world| world.client_holds.is_holding());
        world
    }

    #[test]
    fn standby_releases_the_clients_of_a_primary_that_loses_power() {
        let mut world = holding();
        world.apply(Fault::PowerLoss(A));
        world.run_for(LONG);
        assert!(!world.client_holds.is_holding());
        assert_eq!(world.kernel.violations(), [""; 0]);
    }

    #[test]
    fn forgotten_client_hold_is_detected() {
        let mut world = holding();
        world.apply(Fault::PowerLoss(A));
        world.client_holds.forget();
        world.run_for(LONG);
        assert!(world.kernel.violations().concat().contains("held past the limit, although HostId(1) runs"));
    }

    #[test]
    fn clients_are_released_among_random_faults() {
        assert!(count_in_runs(20, FaultMode::Covered, &[Extra::Proxy], "client holds") > 10);
    }
}
