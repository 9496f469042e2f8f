//! The wait of a new worker for the one before it: one at a time acts for a resource on this node.

use std::time::Duration;

use hastmon_core::succession::Succession;
use hastmon_core::worker::{Farewell, Order, ToDaemon};

use crate::ipc::{Channel, FromWorker, Setup, ToWorker};
use crate::os::clock;
use crate::os::pidfile::{Pidfile, PidfileError};
use crate::{leftover, succession};

/// A worker that waits for its predecessor to end looks so often.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// It repeats that it waits, so that it is found in today's log.
const TELL_AGAIN: Duration = Duration::from_secs(60);

/// A worker whose daemon was killed waits for its successor, or stops its resource before it ends. Its successor waits for that, and says so when
/// it lasts; an error is its farewell, when it does not begin. Once it has said that what runs goes on, that is its own business: it begins, and then hears the
/// order to end. The lock keeps other workers of the resource from acting on this node; where it cannot be had (on a read-only or full disk, say) it is
/// better to go on without than not at all.
pub(super) async fn wait_for_predecessor(
    channel: &Channel,
    setup: &mut Setup,
) -> Result<(Option<Pidfile>, Option<Order>), Farewell> {
    let mut told = None;
    let (mut has_taken_over, mut is_alone, mut last_order) = (false, false, None);
    for number in 0.. {
        // A worker that ends in order removes it.
        let is_left = setup.lock.exists();
        match Pidfile::acquire(&setup.lock) {
            Ok(lock) => {
                let noted = || leftover::read(&setup.lock).map(|left| left.runs);
                let reads_note = setup.reads_note && !has_taken_over;
                if let Some(farewell) = reads_note.then(|| setup.assignment.why_not_begin(noted())).flatten() {
                    // One that stays says that this worker was killed, which costs a `stop`.
                    let _ = lock.remove();
                    return Err(farewell);
                }
                setup.assignment.follow(clock::now(), is_left, succession::inherit(&setup.lock));
                return Ok((Some(lock), last_order));
            }
            Err(PidfileError::Held { pid, .. }) => {
                if let Some(waiting) = succession::read(&setup.lock) {
                    let next = setup.assignment.succeed(&waiting);
                    succession::answer(&setup.lock, next, number);
                    if next != Succession::IsStopped {
                        has_taken_over = true;
                        // It is said again at the next look.
                        let _ = channel.try_send(&[FromWorker::Said(ToDaemon::Awaits(waiting.lease()))]);
                    }
                    told.get_or_insert_with(clock::now);
                }
                if told.is_none_or(|at| clock::now().since(at) >= TELL_AGAIN) {
                    told = Some(clock::now());
                    let pid = pid.map_or_else(|| "?".to_string(), |pid| pid.to_string());
                    ::log::warn!(
                        target: &setup.assignment.resource.name,
                        "an earlier worker (pid {pid}) has not ended and the resource MAY STILL RUN on this node: waiting for it"
                    );
                }
            }
            Err(error) => {
                ::log::warn!(target: &setup.assignment.resource.name, "going on without a lock against a second worker: {error}");
                return Ok((None, last_order));
            }
        }
        if is_alone || last_order.is_some() {
            tokio::time::sleep(LOCK_RETRY).await;
            continue;
        }
        match tokio::time::timeout(LOCK_RETRY, channel.receive::<ToWorker>()).await {
            Err(_) => {}
            Ok(Ok(Some((ToWorker::Source(source), _)))) => setup.source = source,
            Ok(Ok(Some((ToWorker::Feeder(feeder), _)))) => setup.feeder = feeder,
            Ok(Ok(Some((ToWorker::Moved(name, addresses), _)))) => setup.assignment.names.insert(name, addresses),
            // It has none yet, and has not looked yet.
            Ok(Ok(Some((ToWorker::RenewLock(_) | ToWorker::LookAgain, _)))) => {}
            Ok(Ok(Some((ToWorker::Serve { link, .. }, _)))) => {
                // Closed unserved; the primary comes again.
                let _ = channel.try_send(&[FromWorker::Said(ToDaemon::PrimaryGone(link))]);
            }
            Ok(Ok(Some((ToWorker::Order(order), _)))) => {
                let last = order.clone();
                if !setup.assignment.hear(order) {
                    last_order = (has_taken_over || setup.assignment.only_stops()).then_some(last);
                    last_order.as_ref().ok_or(Farewell::AsOrdered)?;
                }
            }
            Ok(Ok(None | Some((ToWorker::Setup(_), _))) | Err(_)) if has_taken_over => is_alone = true,
            Ok(Ok(None | Some((ToWorker::Setup(_), _))) | Err(_)) => break,
        }
    }
    Err(Farewell::AsOrdered)
}
