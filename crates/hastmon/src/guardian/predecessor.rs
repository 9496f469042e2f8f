//! The wait of a new worker for the one before it: one at a time acts for a resource on this node.

use std::time::Duration;

use hastmon_core::guardian::Parting;

use crate::ipc::{Channel, Setup, ToWorker};
use crate::os::clock;
use crate::os::pidfile::{Pidfile, PidfileError};
use crate::{door, leftover};

/// A worker that waits for its predecessor to end looks so often.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// It repeats that it waits, so that it is found in today's log.
const TELL_AGAIN: Duration = Duration::from_secs(60);

/// Waits for the lock, and says so when that lasts. Gives it, and whether the worker before was killed; an error when this one does not begin.
/// Where the lock cannot be had (on a read-only or full disk, say) it is better to go on without than not at all.
pub(super) async fn wait_for_predecessor(
    channel: &Channel,
    setup: &mut Setup,
) -> Result<(Option<Pidfile>, bool), Parting> {
    let mut told = None;
    loop {
        // A worker that ends in order removes it.
        let is_left = setup.lock.exists();
        match Pidfile::acquire(&setup.lock) {
            Ok(lock) => {
                let noted = || leftover::read(&setup.lock).map(|left| left.runs);
                door::remove(&setup.lock);
                if let Some(parting) = setup.reads_note.then(|| setup.charge.why_not_begin(noted())).flatten() {
                    // One that stays says that this worker was killed, which costs a `stop`.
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

/// Says whether this worker is still to begin.
fn hear(setup: &mut Setup, message: ToWorker) -> bool {
    match message {
        ToWorker::Brief(brief) => return setup.charge.hear(brief),
        ToWorker::Deadline(until) => {
            setup.charge.first.permit.iter_mut().for_each(|permit| permit.until = permit.until.max(until))
        }
        ToWorker::Feeder(feeder) => setup.feeder = feeder,
        // It has no lock yet, has not looked yet, and has nothing to stop.
        ToWorker::RenewLock(_) | ToWorker::LookAgain | ToWorker::Secondary | ToWorker::Leaving => {}
        ToWorker::Setup(_) | ToWorker::Adopt { .. } | ToWorker::Dismiss => return false,
    }
    true
}
