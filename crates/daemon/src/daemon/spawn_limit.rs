//! Limits how many workers start at once, so that running workers still renew their leases in time.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_host::os::load::Load;
use hastmon_host::os::task::spawn_local;
use tokio::sync::{AcquireError, Notify, OwnedSemaphorePermit, Semaphore};

/// The maximum number of urgent workers that start at once, and likewise of other workers. A host with fewer CPUs
/// allows one per CPU.
const MAX_AT_ONCE: usize = 8;
/// The lower bound of that limit, so that one hanging worker does not block all others.
const MIN_AT_ONCE: usize = 2;
/// A starting worker that has sent nothing after this time no longer blocks others.
pub(super) const START_TIME: Duration = Duration::from_secs(1);
/// The delay of a non-urgent start on a busy host. This allows at most ten per second and CPU.
const MAX_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct SpawnLimiter {
    /// Slots for workers that must run or stop a resource, so that they do not wait behind standbys.
    urgent: Arc<Semaphore>,
    others: Arc<Semaphore>,
    load: Load,
}

/// The slot of one starting worker.
#[derive(Debug)]
pub(super) struct SpawnSlot {
    permit: OwnedSemaphorePermit,
    began: Instant,
}

impl SpawnLimiter {
    pub(super) fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(MIN_AT_ONCE, NonZero::get);
        let slots = || Arc::new(Semaphore::new(processors.clamp(MIN_AT_ONCE, MAX_AT_ONCE)));
        Self { urgent: slots(), others: slots(), load: Load::default() }
    }

    /// Waits until the next worker may start. `urgent` may signal meanwhile that it has become urgent.
    pub(super) async fn acquire(&self, urgent: &Notify) -> io::Result<SpawnSlot> {
        let permit = tokio::select! {
            biased;
            () = urgent.notified() => Arc::clone(&self.urgent).acquire_owned().await,
            permit = self.acquire_normal() => permit,
        };
        Ok(SpawnSlot { permit: permit.map_err(io::Error::other)?, began: clock::now() })
    }

    async fn acquire_normal(&self) -> Result<OwnedSemaphorePermit, AcquireError> {
        let permit = Arc::clone(&self.others).acquire_owned().await?;
        // No delay is needed while other slots are free.
        if self.others.available_permits() == 0 && self.load.is_busy() {
            tokio::time::sleep(MAX_WAIT).await;
        }
        Ok(permit)
    }
}

impl SpawnSlot {
    /// Ends the start once the worker has reported or timed out. The slot stays empty for as long again, which leaves
    /// at least half of the CPUs to running workers.
    pub(super) fn end(self) {
        let rest = clock::now().since(self.began).min(START_TIME);
        spawn_local(async move {
            tokio::time::sleep(rest).await;
            drop(self.permit);
        });
    }
}
