//! The hardware watchdog (`hardware_watchdog`): a timer that resets this host unless it is fed. It covers a case that a
//! lease cannot: the whole host freezes, and wakes up with the resource still running after another node has started
//! it.
//!
//! This module decides how long the timer may be fed. Each worker promises a time by which its resource will have
//! stopped unless the lease is renewed. If the promise is not kept, the host is reset by that time. A separate process,
//! which depends on no other, does the feeding.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::config::Resource;
use crate::lease::timing::terms;
use crate::time::{Duration, Instant};

/// The minimum timeout: the hardware counts in whole seconds.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum timeout. No host needs longer to feed the timer, and some timers cannot count further.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// The time by which a resource that runs on this host must have stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopDeadline {
    /// The resource will have stopped by this time unless its lease is renewed. From then on, another node may run it.
    pub until: Instant,
    /// If the lease is renewed on time, at least this much time always remains before `until`.
    #[serde(rename = "renewed_before")]
    pub renewal_margin: Duration,
}

/// A worker's message to the watchdog feeder, sent whenever its stop deadline changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopPromise {
    /// The name of the resource.
    pub resource: String,
    /// The process id of the worker. A worker that has been replaced can withdraw only its own promise.
    pub worker: u32,
    /// The stop deadline. `None` if the resource does not run here, or this worker is no longer responsible for it.
    #[serde(rename = "guarded")]
    pub deadline: Option<StopDeadline>,
}

/// The minimum time that remains until the stop deadline when the lease is renewed on time.
pub(crate) fn renewal_margin(resource: &Resource) -> Duration {
    terms(resource).hold().saturating_sub(resource.heartbeat_interval / 2)
}

/// The timeout to set in the hardware: the longest that still resets the host in time for every resource, so that a
/// host survives a short freeze.
pub fn timeout<'a>(resources: impl Iterator<Item = &'a Resource>) -> Duration {
    let shortest = resources.map(renewal_margin).min().unwrap_or(MAX_TIMEOUT);
    Duration::from_secs(shortest.as_secs()).clamp(MIN_TIMEOUT, MAX_TIMEOUT)
}

/// Decides whether the hardware watchdog may be fed.
#[derive(Debug)]
pub struct WatchdogFeeder {
    /// The hardware resets the host this long after it was last fed.
    timeout: Duration,
    promises: BTreeMap<String, (u32, StopDeadline)>,
}

impl WatchdogFeeder {
    /// Creates a feeder for a hardware timer with this timeout.
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, promises: BTreeMap::new() }
    }

    /// Records or withdraws the promise of a worker.
    pub fn on_promise(&mut self, StopPromise { resource, worker, deadline }: StopPromise) {
        match deadline {
            Some(deadline) => _ = self.promises.insert(resource, (worker, deadline)),
            None if self.promises.get(&resource).is_some_and(|(of, _)| *of == worker) => {
                self.promises.remove(&resource);
            }
            None => {}
        }
    }

    /// The resource, if any, because of which the timer must not be fed now: the reset would come after its stop
    /// deadline. If the timeout is too long for the lease (the hardware counts in whole seconds), feeding continues
    /// until the deadline, so the reset may be late by up to the timeout.
    pub fn overdue_resource(&self, now: Instant) -> Option<&str> {
        let reach = |deadline: &StopDeadline| {
            if self.timeout <= deadline.renewal_margin { self.timeout } else { Duration::ZERO }
        };
        let is_late = |(_, (_, deadline)): &(&String, &(u32, StopDeadline))| now + reach(deadline) > deadline.until;
        self.promises.iter().find(is_late).map(|(resource, _)| resource.as_str())
    }

    /// Whether no resource on this host needs the watchdog.
    pub fn is_idle(&self) -> bool {
        self.promises.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::FOREVER;
    use crate::testing::lease::lease_config;
    use crate::testing::{START, ms, s};
    use alloc::string::ToString;

    fn promise(worker: u32, until: Option<Instant>) -> StopPromise {
        let deadline = until.map(|until| StopDeadline { until, renewal_margin: ms(2_500) });
        StopPromise { resource: "web".to_string(), worker, deadline }
    }

    #[test]
    fn host_is_reset_at_the_stop_deadline_but_survives_a_shorter_freeze() {
        let resource = |inside: &str| lease_config(&["b", "c"], "", inside).resources.remove(0);
        // A lease of 3 s and a stop budget of 1 s, renewed every second.
        assert_eq!(timeout([resource("")].iter()), s(3));
        assert_eq!(timeout([resource(""), resource("kill_timeout 300ms")].iter()), s(2));
        assert_eq!(timeout([resource("heartbeat_interval 100ms lease 300ms stop_timeout 100ms")].iter()), s(1));
        assert_eq!(timeout([].iter()), MAX_TIMEOUT);
        let mut feeder = WatchdogFeeder::new(s(2));
        assert_eq!(feeder.overdue_resource(START), None);
        feeder.on_promise(promise(7, Some(START + s(3))));
        // The timer is last fed after 1 s, so it resets the host after 3 s.
        assert_eq!(
            (feeder.overdue_resource(START + s(1)), feeder.overdue_resource(START + ms(1_001))),
            (None, Some("web"))
        );
        feeder.on_promise(promise(7, Some(START + s(4))));
        assert_eq!(feeder.overdue_resource(START + ms(1_001)), None);
        feeder.on_promise(promise(7, Some(FOREVER)));
        assert_eq!(feeder.overdue_resource(START + s(1_000)), None);
    }

    #[test]
    fn timer_too_slow_for_the_lease_is_fed_until_the_deadline() {
        let mut feeder = WatchdogFeeder::new(s(3));
        feeder.on_promise(promise(7, Some(START + s(2))));
        assert_eq!(
            (feeder.overdue_resource(START + s(2)), feeder.overdue_resource(START + ms(2_001))),
            (None, Some("web"))
        );
    }

    #[test]
    fn worker_can_withdraw_only_its_own_promise() {
        let mut feeder = WatchdogFeeder::new(s(2));
        feeder.on_promise(promise(7, Some(START + s(3))));
        feeder.on_promise(promise(8, Some(START + s(9))));
        // The last message of the previous worker arrives late.
        feeder.on_promise(promise(7, None));
        assert!(!feeder.is_idle() && feeder.overdue_resource(START + s(5)).is_none());
        feeder.on_promise(promise(8, None));
        assert!(feeder.is_idle() && feeder.overdue_resource(START + s(99)).is_none());
    }
}
