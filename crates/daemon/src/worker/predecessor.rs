//! Makes a new worker wait for its predecessor, so that only one worker at a time acts for a resource on this node.

use std::time::Duration;

use hastmon_core::worker::OrderlyExit;
use hastmon_host::os::clock;
use hastmon_host::os::pidfile::{Pidfile, PidfileError};
use hastmon_host::store::leftover;

use crate::ipc::adoption_socket;
use crate::ipc::{Channel, ToWorker, WorkerLaunch};

/// The interval at which a waiting worker retries the lock.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// The interval at which the wait is logged again, so that it appears in recent logs.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Waits for the lock, and logs the wait. Returns the lock and whether the previous worker was killed, or an error if
/// this worker must not start. If the lock cannot be created, for example on a read-only or full disk, the worker
/// continues without it.
#[expect(clippy::result_large_err, reason = "called once in the life of a worker")]
pub(super) async fn wait_for_predecessor(
    channel: &Channel,
    setup: &mut WorkerLaunch,
) -> Result<(Option<Pidfile>, bool), OrderlyExit> {
    let mut logged_at = None;
    loop {
        // A worker that exits in order removes its lock.
        let is_left = setup.lock.exists();
        match Pidfile::acquire(&setup.lock) {
            Ok(lock) => {
                let noted = || leftover::read(&setup.lock).map(|left| left.started_by);
                adoption_socket::remove(&setup.lock);
                if let Some(exit) = setup.reads_state_file.then(|| setup.worker.early_exit(noted())).flatten() {
                    // A leftover lock would suggest that this worker was killed, which costs a `stop`.
                    let _ = lock.remove();
                    return Err(exit);
                }
                return Ok((Some(lock), is_left));
            }
            Err(PidfileError::Held { pid, .. }) => {
                if logged_at.is_none_or(|at| clock::now().since(at) >= LOG_INTERVAL) {
                    logged_at = Some(clock::now());
                    let pid = pid.map_or_else(|| "?".to_string(), |pid| pid.to_string());
                    ::log::warn!(
                        target: &setup.worker.resource.name,
                        "an earlier worker (pid {pid}) has not ended and the resource MAY STILL RUN on this node: waiting for it"
                    );
                }
            }
            Err(error) => {
                ::log::warn!(target: &setup.worker.resource.name, "continuing without a lock against a second worker: {error}");
                return Ok((None, false));
            }
        }
        if let Ok(received) = tokio::time::timeout(LOCK_RETRY, channel.receive()).await
            && !received.ok().flatten().is_some_and(|(message, _)| apply_message(setup, message))
        {
            return Err(OrderlyExit::Done);
        }
    }
}

/// Applies a message that arrives during the wait. Returns whether this worker should still start.
fn apply_message(setup: &mut WorkerLaunch, message: ToWorker) -> bool {
    match message {
        ToWorker::Request(request) => return setup.worker.merge_request(request),
        ToWorker::Deadline(until) => {
            setup.worker.first_request.permit.iter_mut().for_each(|permit| permit.until = permit.until.max(until))
        }
        ToWorker::Feeder(feeder) => setup.feeder = feeder,
        // This worker has no lock yet, has checked nothing, and has nothing to stop.
        ToWorker::RenewLock(_) | ToWorker::Recheck | ToWorker::Secondary | ToWorker::Leaving => {}
        ToWorker::WorkerLaunch(_) | ToWorker::Adopt { .. } | ToWorker::Dismiss => return false,
    }
    true
}
