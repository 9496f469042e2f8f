//! Decides which units of the service manager this node still has to guard. A unit that has left the configuration here
//! stays guarded while another node may run it: started by hand, it would run twice.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::{Part, Program};
use crate::node::Daemon;
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::wire::peer::Hello;

/// A node that has a resource calls its peers at each heartbeat. It has dropped the resource after so many without a
/// call.
const QUIET_BEATS: u32 = 3;
/// The lower limit of that time. The heartbeat of a removed resource is no longer known.
const MIN_QUIET: Duration = Duration::from_secs(5);
/// The most names of unknown resources that are remembered. Further calls count for all resources.
const MAX_UNKNOWN: usize = 4096;

/// The units that this node guards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuardedUnits {
    /// Pairs of a resource and a unit, including those of resources that are still being stopped.
    pub units: Vec<(String, String)>,
    /// Resources whose former units must not be released yet.
    pub disputed: Vec<String>,
    /// A node has called for a resource that could not be identified, so no unit may be released yet.
    pub all_disputed: bool,
    /// `units` will change without a reload.
    pub is_changing: bool,
    /// After `units` has changed, `disputed` is complete only when this time has passed.
    pub quiet_time: Duration,
}

impl Daemon {
    /// The units that this node guards, and the reasons to keep guarding former ones.
    #[must_use]
    pub fn guarded_units(&self, now: Instant) -> GuardedUnits {
        let mut guarded = GuardedUnits { quiet_time: self.quiet_time(), ..GuardedUnits::default() };
        for supervisor in self.resources.iter() {
            let settings = supervisor.settings();
            let earlier = Some(supervisor.program()).filter(|program| **program != settings.exec);
            let units = earlier.into_iter().chain([&settings.exec]).flat_map(units_of);
            guarded.units.extend(units.map(|unit| (settings.name.clone(), unit.to_string())));
            guarded.is_changing |= supervisor.is_leaving() || earlier.is_some();
            // During a pause, other nodes keep running what they had before their reload.
            if supervisor.is_paused() || supervisor.inbound().have_other_parts(settings) {
                guarded.disputed.push(settings.name.clone());
            }
        }
        let is_recent = |at: &Instant| now.since(*at) < guarded.quiet_time;
        let called = self.connections.unknown_calls.by_resource.iter().filter(|(_, at)| is_recent(at));
        guarded.disputed.extend(called.map(|(resource, _)| resource.clone()));
        guarded.all_disputed = self.connections.unknown_calls.unidentified.as_ref().is_some_and(is_recent);
        guarded
    }

    /// Remembers a call for a resource that this node does not have. A witness runs nothing, so its calls do not count.
    pub(super) fn note_call(&mut self, now: Instant, hello: &Hello) {
        if hello.role == Role::Witness || self.find(&hello.resource).is_some() {
            return;
        }
        if self.connections.unknown_calls.by_resource.len() >= MAX_UNKNOWN {
            self.connections.unknown_calls.by_resource.clear();
            self.connections.unknown_calls.unidentified = Some(now);
        }
        self.connections.unknown_calls.by_resource.insert(hello.resource.clone(), now);
    }

    /// Without resources this node knows no peers, and closes their calls unread.
    pub(in crate::node) fn note_unread_call(&mut self, now: Instant) {
        if self.resources.is_empty() {
            self.connections.unknown_calls.unidentified = Some(now);
        }
    }

    fn quiet_time(&self) -> Duration {
        let heartbeats = self.resources.iter().map(|supervisor| supervisor.settings().heartbeat_interval);
        (heartbeats.max().unwrap_or_default() * QUIET_BEATS).max(MIN_QUIET)
    }
}

fn units_of(program: &Program) -> impl Iterator<Item = &str> {
    let parts: &[Part] = if let Program::Parts(parts) = program { parts } else { &[] };
    parts.iter().filter_map(|part| if let Part::Unit(name) = part.plain() { Some(name.as_str()) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Input;
    use crate::testing::lease::lease_config;
    use crate::testing::{DaemonBench, RESOURCE};

    fn guarded(bench: &DaemonBench) -> GuardedUnits {
        bench.daemon.guarded_units(bench.now)
    }

    #[test]
    fn a_removed_resource_is_disputed_until_the_calls_for_it_have_ceased() {
        let mut bench = DaemonBench::made_of("unit web");
        assert_eq!(guarded(&bench).units, [(RESOURCE.to_string(), "web".to_string())]);
        let hello = |role| Hello { resource: "removed".into(), ..DaemonBench::hello_of("b", role, 1) };
        bench.hello("b", hello(Role::Witness));
        assert!(guarded(&bench).disputed.is_empty());
        bench.hello("b", hello(Role::Secondary));
        assert_eq!(guarded(&bench).disputed, ["removed"]);
        bench.wait(guarded(&bench).quiet_time);
        assert!(guarded(&bench).disputed.is_empty());
    }

    #[test]
    fn a_stranger_may_be_a_former_peer_only_when_no_resource_is_left() {
        let mut bench = DaemonBench::with_lease("", "");
        let mut config = lease_config(&["b", "c"], "", "");
        bench.give(Input::UnknownClient([10, 0, 0, 9].into()));
        assert!(!guarded(&bench).all_disputed);
        config.resources.clear();
        bench.restart(config, crate::resource::recovery::RecoveredState::default());
        bench.give(Input::UnknownClient([10, 0, 0, 2].into()));
        assert!(guarded(&bench).all_disputed);
    }
}
