//! The state behind the health endpoints. The main loop writes it and the server reads it, both without a lock, so
//! neither can hold up the other. Every positive answer has an expiry time, and so ends even if the main loop hangs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::time::Duration;

use hastmon_core::report::serving::{NotServing, is_in_quorum, primary_until};
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;

/// A published state is valid for one lease time, but at least this long, which covers several rounds of publishing.
const MIN_VALIDITY: Duration = Duration::from_secs(1);
/// The lag of a copy that is not a streaming replica.
const NOT_STREAMING: u64 = u64::MAX;

/// The reason for status 200, or for status 503.
pub(super) type Verdict = Result<String, String>;

/// The published state of all resources. Clones share the state of each resource.
#[derive(Clone, Debug, Default)]
pub(super) struct Board(BTreeMap<Arc<str>, Arc<Published>>);

/// The published state of one resource. Times are in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct Published {
    valid_until: AtomicU64,
    primary_until: AtomicU64,
    /// The [`NotServing`] that applies from `primary_until` on.
    reason: AtomicU8,
    lag_bytes: AtomicU64,
    is_in_quorum: AtomicBool,
}

impl Board {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn resource(&self, name: &str) -> Option<&Published> {
        self.0.get(name).map(Arc::as_ref)
    }

    /// Replaces the list of resources. Removed resources expire at once, also in the clone that the server still has.
    pub(super) fn set_resources(&mut self, now: Instant, resources: &[Supervisor]) {
        let mut old = std::mem::take(&mut self.0);
        for resource in resources {
            let name = resource.settings().name.as_str();
            self.0.extend([old.remove_entry(name).unwrap_or_else(|| (name.into(), Arc::default()))]);
            self.publish(now, resource);
        }
        old.values().for_each(|removed| removed.valid_until.store(0, SeqCst));
    }

    pub(super) fn publish(&self, now: Instant, resource: &Supervisor) {
        let Some(published) = self.resource(&resource.settings().name) else { return };
        let serving = primary_until(resource);
        published.reason.store(serving.err().unwrap_or(NotServing::NoLease) as u8, SeqCst);
        published.primary_until.store(serving.map_or(0, Instant::as_nanos), SeqCst);
        published.lag_bytes.store(resource.replica_lag(now).unwrap_or(NOT_STREAMING), SeqCst);
        published.is_in_quorum.store(is_in_quorum(now, resource), SeqCst);
        published.valid_until.store((now + resource.settings().lease.max(MIN_VALIDITY)).as_nanos(), SeqCst);
    }

    /// The answer to `/health`.
    pub(super) fn health(&self, now: Instant) -> Verdict {
        if self.0.is_empty() {
            return Err("this node has no resources".into());
        }
        for (name, published) in &self.0 {
            published.check_valid(now)?;
            if !published.is_in_quorum.load(SeqCst) {
                return Err(format!("this node is not in a quorum for {name}"));
            }
        }
        Ok("this node is in a quorum".into())
    }
}

impl Published {
    fn check_valid(&self, now: Instant) -> Result<(), &'static str> {
        if now.as_nanos() < self.valid_until.load(SeqCst) { Ok(()) } else { Err("the daemon does not respond") }
    }

    /// The answer to `/primary`.
    pub(super) fn primary(&self, now: Instant) -> Verdict {
        self.check_valid(now)?;
        if now.as_nanos() < self.primary_until.load(SeqCst) {
            return Ok("this node is the primary".into());
        }
        Err(NotServing::from_repr(self.reason.load(SeqCst)).unwrap_or(NotServing::NoLease).to_string())
    }

    /// The answer to `/replica`.
    pub(super) fn replica(&self, now: Instant, max_lag_bytes: u64) -> Verdict {
        self.check_valid(now)?;
        match self.lag_bytes.load(SeqCst) {
            NOT_STREAMING => Err("this node is not a streaming replica".into()),
            lag if lag > max_lag_bytes => Err(format!("the lag is {lag} bytes, more than {max_lag_bytes}")),
            lag => Ok(format!("this node is a streaming replica with a lag of {lag} bytes")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_expire_without_the_main_loop() {
        let at = Instant::from_nanos;
        let published = Published {
            valid_until: 200.into(),
            primary_until: 100.into(),
            reason: (NotServing::NoLease as u8).into(),
            lag_bytes: 7.into(),
            is_in_quorum: true.into(),
        };
        assert!(published.primary(at(99)).is_ok());
        assert_eq!(published.primary(at(100)).unwrap_err(), "this node does not hold the lease");
        assert!(published.replica(at(199), 7).is_ok());
        assert_eq!(published.replica(at(199), 6).unwrap_err(), "the lag is 7 bytes, more than 6");
        assert!(published.replica(at(200), 7).is_err());
        let board = Board([("db".into(), Arc::new(published))].into());
        assert!(board.health(at(199)).is_ok() && board.health(at(200)).is_err());
    }
}
