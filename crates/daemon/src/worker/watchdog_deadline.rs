//! Sends this worker's promise to the hardware watchdog feeder ([`feeder`](crate::helper::watchdog_feeder)): the time
//! by which its resource will have stopped.

use std::path::PathBuf;

use hastmon_core::fence::hardware_watchdog::{StopDeadline, StopPromise};
use hastmon_core::worker::Worker;

use crate::helper::watchdog_feeder::{FeederMessage, send_to_feeder};

#[derive(Debug)]
pub(super) struct PromiseSender {
    feeder: Option<PathBuf>,
    resource: String,
    /// The deadline that was last sent.
    sent: Option<StopDeadline>,
}

impl PromiseSender {
    pub(super) fn new(feeder: Option<PathBuf>, worker: &Worker) -> Self {
        Self { feeder, resource: worker.resource().name.clone(), sent: None }
    }

    /// Switches to another feeder, which has received nothing yet.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        (self.feeder, self.sent) = (feeder, None);
    }

    /// Sends the promise if it has changed. If this worker exits and leaves the resource running, its last promise
    /// stays in effect, and the next worker must keep it.
    pub(super) fn update(&mut self, worker: &Worker) {
        if self.feeder.is_some() {
            match worker.stop_deadline() {
                _ if worker.has_stopped() => self.send(None),
                None => {}
                guarded => self.send(guarded),
            }
        }
    }

    fn send(&mut self, deadline: Option<StopDeadline>) {
        let Some(feeder) = self.feeder.as_deref().filter(|_| self.sent != deadline) else { return };
        let promise = StopPromise { resource: self.resource.clone(), worker: std::process::id(), deadline };
        // If the feeder is being replaced, the promise is sent again next time.
        match send_to_feeder(feeder, &FeederMessage::Promise(promise)) {
            Ok(()) => self.sent = deadline,
            Err(error) => {
                log::debug!(target: &self.resource, "cannot reach the feeder of the hardware watchdog: {error}")
            }
        }
    }
}
