//! Makes a new worker wait for its predecessor, so that only one worker at a time acts for a resource on this node.

use std::time::Duration;

use hastmon_core::guardian::Parting;

use crate::ipc::{Channel, Setup, ToWorker};
use crate::os::clock;
use crate::os::pidfile::{Pidfile, PidfileError};
use crate::{door, leftover};

/// The interval at which a waiting worker retries the lock.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// The interval at which the wait is logged again, so that it appears in recent logs.
const TELL_AGAIN: Duration = Duration::from_secs(60);

/// Waits for the lock, and logs the wait. Returns the lock and whether the previous worker was killed, or an error if
/// this worker must not start. If the lock cannot be created, for example on a read-only or full disk, the worker
/// continues without it.
pub(super) async fn wait_for_predecessor(
    channel: &Channel,
    setup: &mut Setup,
) -> Result<(Option<Pidfile>, bool), Parting> {
    let mut told = None;
    loop {
        // A worker that exits in order removes its lock.
        let is_left = setup.lock.exists();
        match Pidfile::acquire(&setup.lock) {
            Ok(lock) => {
                let noted = || leftover::read(&setup.lock).map(|left| left.runs);
                door::remove(&setup.lock);
                if let Some(parting) = setup.reads_note.then(|| setup.charge.why_not_begin(noted())).flatten() {
                    // A leftover lock would suggest that this worker was killed, which costs a `stop`.
                    let _ = lock.remove();
                    return Err(parting);
                }
                return Ok((Some(lock), is_left));
            }
            Err(PidfileError::Held { pid, .. }) => {
                if told.is_none_or(|at| clock::now().since(at) >= TELL_AGAIN) {
                    told = Some(clock::now());
                    let pid = pid.map_or_else(|| "?".to_string(), |pid| pid.to_string());
                    ::log::warn!(
                        target: &setup.charge.resource.name,
                        "an earlier worker (pid {pid}) has not ended and the resource MAY STILL RUN on this node: waiting for it"
                    );
                }
            }
            Err(error) => {
                ::log::warn!(target: &setup.charge.resource.name, "going on without a lock against a second worker: {error}");
                return Ok((None, false));
            }
        }
        if let Ok(heard) = tokio::time::timeout(LOCK_RETRY, channel.receive()).await
            && !heard.ok().flatten().is_some_and(|(message, _)| hear(setup, message))
        {
            return Err(Parting::Done);
        }
    }
}

/// Applies a message that arrives during the wait. Returns whether this worker should still start.
fn hear(setup: &mut Setup, message: ToWorker) -> bool {
    match message {
        ToWorker::Brief(brief) => return setup.charge.hear(brief),
        ToWorker::Deadline(until) => {
            setup.charge.first.permit.iter_mut().for_each(|permit| permit.until = permit.until.max(until))
        }
        ToWorker::Feeder(feeder) => setup.feeder = feeder,
        // This worker has no lock yet, has checked nothing, and has nothing to stop.
        ToWorker::RenewLock(_) | ToWorker::LookAgain | ToWorker::Secondary | ToWorker::Leaving => {}
        ToWorker::Setup(_) | ToWorker::Adopt { .. } | ToWorker::Dismiss => return false,
    }
    true
}
