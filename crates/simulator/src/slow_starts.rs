//! Runs for `--slow-starts`: hosts on which every new program begins late. A script's `kill` may then end after another
//! node has started the resource. This module checks that such an overlap lasts no longer than the delay, and that the
//! late node has reported it. A built-in server is signalled by the worker itself, so a late hook excuses nothing there.

use std::time::Duration;

use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, Site};
use crate::kernel::late_starts::ProgramKind;
use crate::random_faults::{BudgetSplit, FaultGenerator};
use crate::rng::Rng;
use crate::world::World;

/// The default heartbeat, and the default limit of `kill` with it. Longer times would hide the delays.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
const KILL_TIMEOUT: Duration = Duration::from_millis(333);
/// The range of the delay on a slow host.
const DELAY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1200));
/// The longest time for which a host is slow, and the longest time between two such faults.
const MAX_SLOW_TIME: Duration = Duration::from_secs(30);
const MAX_GAP: Duration = Duration::from_secs(20);
/// A late start or a report belongs to an overlap that begins within this time. It exceeds every hold of these runs.
const WINDOW: Duration = Duration::from_secs(6);

const EXCUSED: &str = "overlaps within the delay of a slow host";

/// Lets `kill` use all of its short limit. Then every delay makes it late, and no other fault adds to that.
pub(crate) fn configure(generator: &mut FaultGenerator) {
    generator.cluster.kill_timeout = Some(KILL_TIMEOUT);
    generator.budget = BudgetSplit::tight(if generator.changes_times { KILL_TIMEOUT * 3 / 4 } else { KILL_TIMEOUT });
}

/// Schedules slow hosts up to `until`. All are well again by then.
pub(crate) fn plan_faults(seed: u64, world: &mut World, hosts: &[HostId], until: Time) {
    let (mut rng, mut at) = (Rng::new(seed ^ 0x57a2_7ed0), world.now());
    while at < until {
        let (host, delay) = (rng.pick(hosts), rng.between(DELAY));
        world.at(at, Fault::SlowStarts(host, delay));
        let ends = at + rng.between((HEARTBEAT, MAX_SLOW_TIME));
        world.at(ends.min(until), Fault::SlowStarts(host, Duration::ZERO));
        at += rng.between((Duration::ZERO, MAX_GAP));
    }
}

/// Excuses each overlap that slow starts explain, and records a violation if it was not reported.
pub(crate) fn judge_overlaps(world: &mut World) {
    for resource in world.kernel.resources() {
        for (from, to) in world.kernel.exclusion_of(resource).overlaps.clone() {
            let Some(to) = to else { continue };
            let changes = &world.kernel.exclusion_of(resource).changes;
            // The other host may stop first, for reasons of its own.
            let ran_before = |host| changes.iter().rfind(|it| it.0 < from && it.1 == host).is_some_and(|it| it.2);
            let Some(host) = changes.iter().map(|it| it.1).find(|host| ran_before(*host)) else { continue };
            let (site, window) = ((host, resource), from.saturating_sub(WINDOW)..=to);
            if to - from > allowed_overlap(world, site, &window) {
                continue;
            }
            let is_reported = world.kernel.late_reports.iter().any(|(at, on)| *on == site && window.contains(at));
            world.count(EXCUSED);
            let checker = world.kernel.exclusion_of(resource);
            checker.excused.push(from);
            if !is_reported {
                checker.add_violation(from, format!("{host:?} has not reported that the resource may still run"));
            }
        }
    }
}

/// Whether a slow host has reported, shortly before `at`, that the resource may still run there.
pub(crate) fn is_known_late(world: &World, site: Site, at: Time) -> bool {
    let window = at.saturating_sub(WINDOW)..=at;
    !allowed_overlap(world, site, &window).is_zero()
        && world.kernel.late_reports.iter().any(|(at, on)| *on == site && window.contains(at))
}

/// The time that a host has lost by late starts: once for the hook that ends the resource, and once for each worker that
/// had to be replaced.
fn allowed_overlap(world: &World, site: Site, window: &std::ops::RangeInclusive<Time>) -> Duration {
    let delays = |kind: ProgramKind| {
        let starts = world.kernel.late_starts.iter();
        starts.filter(move |it| (it.site, it.kind) == (site, kind) && window.contains(&it.at)).map(|it| it.delay)
    };
    let hook = delays(ProgramKind::Hook).max().filter(|_| !world.kernel.has_store(site.0));
    hook.unwrap_or_default() + delays(ProgramKind::Worker).sum::<Duration>()
}

#[cfg(any(test, feature = "mutations"))]
pub(crate) mod scenario {
    //! The primary is cut off on a host whose programs begin up to 0.8 s late.

    use hastmon_core::config::ReplicationMode;

    use super::*;
    use crate::cluster::Cluster;
    use crate::trace::TraceLevel;

    const LONG: Duration = Duration::from_secs(20);
    pub(super) const LATE: Duration = Duration::from_millis(800);

    pub(crate) fn violations(seed: u64) -> Vec<String> {
        let mut world = run(seed, None);
        judge_overlaps(&mut world);
        world.kernel.violations()
    }

    pub(super) fn run(seed: u64, replication: Option<ReplicationMode>) -> World {
        let cluster = Cluster { kill_timeout: Some(KILL_TIMEOUT), replication, ..Cluster::three().with_lease() };
        let mut world = cluster.build(seed, TraceLevel::Normal);
        world.run_for(LONG);
        world.apply(Fault::SlowStarts(HostId(0), LATE));
        world.isolate(HostId(0));
        world.run_for(LONG);
        assert!(world.runs_on(HostId(1)), "b takes over");
        world
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::ReplicationMode;

    use super::*;
    use crate::extras::Extra;
    use crate::kernel::faults::FaultMode;
    use crate::lease_runs::count_in_runs;

    fn judged(mut world: World) -> String {
        judge_overlaps(&mut world);
        world.kernel.violations().concat()
    }

    fn late_script() -> World {
        let mut worlds = (0..20).map(|seed| scenario::run(seed, None));
        worlds.find(|world| !world.kernel.exclusion.overlaps.is_empty()).expect("some kill is late enough")
    }

    #[test]
    fn late_kill_of_a_script_ends_within_the_delay_and_is_reported() {
        let world = late_script();
        assert!(world.kernel.exclusion.longest_overlap(world.now()) < scenario::LATE);
        assert_eq!(judged(world), "");
    }

    #[test]
    fn overlap_that_is_too_long_or_not_reported_is_detected() {
        let mut world = late_script();
        world.kernel.late_starts.iter_mut().for_each(|start| start.delay /= 1000);
        assert!(judged(world).contains("runs on two hosts"));
        let mut world = late_script();
        world.kernel.late_reports.clear();
        assert!(judged(world).contains("has not reported"));
    }

    #[test]
    fn database_on_a_slow_host_never_runs_twice() {
        for seed in 0..10 {
            let world = scenario::run(seed, Some(ReplicationMode::Sync));
            assert_eq!(world.kernel.violations(), [""; 0], "seed {seed}");
        }
    }

    #[test]
    fn slow_starts_among_random_faults_cause_only_bounded_overlaps() {
        assert!(count_in_runs(100, FaultMode::Covered, &[Extra::SlowStarts], EXCUSED) > 0);
    }
}
