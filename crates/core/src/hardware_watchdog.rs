//! The timer of the hardware that resets this host unless it is fed (`hardware_watchdog`). It ends what no lease can end: a service on a host that
//! has stood still as a whole, and wakes up when another node runs it.
//!
//! Decides for how long it may be fed. Each guardian promises until when what it runs will have ended, if its lease is not renewed; the host is
//! reset by then unless the promise is kept. Feeding is the business of a process of its own, which needs nobody else.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::config::Resource;
use crate::time::{Duration, Instant};
use crate::timing::terms;

/// The hardware counts in seconds.
const SHORTEST: Duration = Duration::from_secs(1);
/// No host needs longer to feed it, and some timers cannot count further.
const LONGEST: Duration = Duration::from_secs(60);

/// What runs here, and under which promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guarded {
    /// It will have ended by then, unless its lease is renewed: from then on another node may run it.
    pub until: Instant,
    /// There are always at least so long left when the lease is renewed in time.
    pub renewed_before: Duration,
}

/// What a guardian says whenever it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// Of which resource.
    pub resource: String,
    /// The process of the guardian: one that has a successor speaks for itself alone.
    pub worker: u32,
    /// `None`: nothing runs here, or it is somebody else's business now.
    pub guarded: Option<Guarded>,
}

/// How long before its end a promise has been renewed, at the latest.
pub(crate) fn renewed_before(resource: &Resource) -> Duration {
    terms(resource).hold().saturating_sub(resource.heartbeat_interval / 2)
}

/// How long the hardware shall wait for food: as long as it can and still be in time for every resource, because a host that stands still for a
/// moment only shall live.
pub fn limit<'a>(resources: impl Iterator<Item = &'a Resource>) -> Duration {
    let shortest = resources.map(renewed_before).min().unwrap_or(LONGEST);
    Duration::from_secs(shortest.as_secs()).clamp(SHORTEST, LONGEST)
}

/// Whether the hardware may be fed.
#[derive(Debug)]
pub struct Feeder {
    /// So long after it was fed last it resets the host.
    limit: Duration,
    promises: BTreeMap<String, (u32, Guarded)>,
}

impl Feeder {
    /// For a timer that waits for so long.
    pub const fn new(limit: Duration) -> Self {
        Self { limit, promises: BTreeMap::new() }
    }

    /// A guardian promises something, or has nothing to promise any more.
    pub fn hear(&mut self, Promise { resource, worker, guarded }: Promise) {
        match guarded {
            Some(guarded) => _ = self.promises.insert(resource, (worker, guarded)),
            None if self.promises.get(&resource).is_some_and(|(of, _)| *of == worker) => {
                self.promises.remove(&resource);
            }
            None => {}
        }
    }

    /// The resource for whose sake the timer must not be fed now: it would reset the host too late. Where it cannot be in time, because it counts in
    /// seconds and the lease does not, it may be as late as its limit.
    pub fn starves_for(&self, now: Instant) -> Option<&str> {
        let reach = |guarded: &Guarded| if self.limit <= guarded.renewed_before { self.limit } else { Duration::ZERO };
        let is_late = |(_, (_, guarded)): &(&String, &(u32, Guarded))| now + reach(guarded) > guarded.until;
        self.promises.iter().find(is_late).map(|(resource, _)| resource.as_str())
    }

    /// Nothing runs here that needs it.
    pub fn is_idle(&self) -> bool {
        self.promises.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::FOR_EVER;
    use crate::testing::lease::lease_config;
    use crate::testing::{START, ms, s};
    use alloc::string::ToString;

    fn promise(worker: u32, until: Option<Instant>) -> Promise {
        let guarded = until.map(|until| Guarded { until, renewed_before: ms(2_500) });
        Promise { resource: "web".to_string(), worker, guarded }
    }

    #[test]
    fn the_host_is_reset_when_the_promise_ends_and_not_for_a_shorter_stop() {
        let resource = |inside: &str| lease_config(&["b", "c"], "", inside).resources.remove(0);
        // A lease of 3 s and a stop of 1 s, renewed at each second.
        assert_eq!(limit([resource("")].iter()), s(3));
        assert_eq!(limit([resource(""), resource("kill_timeout 300ms")].iter()), s(2));
        assert_eq!(limit([resource("heartbeat_interval 100ms lease 300ms stop_timeout 100ms")].iter()), s(1));
        assert_eq!(limit([].iter()), LONGEST);
        let mut feeder = Feeder::new(s(2));
        assert_eq!(feeder.starves_for(START), None);
        feeder.hear(promise(7, Some(START + s(3))));
        // Fed for the last time after 1 s, it resets the host after 3.
        assert_eq!((feeder.starves_for(START + s(1)), feeder.starves_for(START + ms(1_001))), (None, Some("web")));
        feeder.hear(promise(7, Some(START + s(4))));
        assert_eq!(feeder.starves_for(START + ms(1_001)), None);
        feeder.hear(promise(7, Some(FOR_EVER)));
        assert_eq!(feeder.starves_for(START + s(1_000)), None);
    }

    #[test]
    fn a_timer_that_is_too_slow_for_the_lease_is_fed_until_its_end() {
        let mut feeder = Feeder::new(s(3));
        feeder.hear(promise(7, Some(START + s(2))));
        assert_eq!((feeder.starves_for(START + s(2)), feeder.starves_for(START + ms(2_001))), (None, Some("web")));
    }

    #[test]
    fn a_worker_speaks_for_itself_alone() {
        let mut feeder = Feeder::new(s(2));
        feeder.hear(promise(7, Some(START + s(3))));
        feeder.hear(promise(8, Some(START + s(9))));
        // The last word of the one before comes late.
        feeder.hear(promise(7, None));
        assert!(!feeder.is_idle() && feeder.starves_for(START + s(5)).is_none());
        feeder.hear(promise(8, None));
        assert!(feeder.is_idle() && feeder.starves_for(START + s(99)).is_none());
    }
}
