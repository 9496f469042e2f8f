//! Sends this worker's promise to the hardware watchdog feeder ([`feeder`](crate::feeder)): the time by which its
//! resource will have stopped.

use std::path::PathBuf;

use hastmon_core::guardian::Guardian;
use hastmon_core::hardware_watchdog::{Guarded, Promise};

use crate::feeder::{Word, say};

#[derive(Debug)]
pub(super) struct Promises {
    feeder: Option<PathBuf>,
    resource: String,
    /// The deadline that was last sent.
    said: Option<Guarded>,
}

impl Promises {
    pub(super) fn new(feeder: Option<PathBuf>, guardian: &Guardian) -> Self {
        Self { feeder, resource: guardian.resource().name.clone(), said: None }
    }

    /// Switches to another feeder, which has received nothing yet.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        (self.feeder, self.said) = (feeder, None);
    }

    /// Sends the promise if it has changed. If this worker exits and leaves the resource running, its last promise
    /// stays in effect, and the next worker must keep it.
    pub(super) fn mind(&mut self, guardian: &Guardian) {
        if self.feeder.is_some() {
            match guardian.guarded() {
                _ if guardian.has_stopped() => self.say(None),
                None => {}
                guarded => self.say(guarded),
            }
        }
    }

    fn say(&mut self, guarded: Option<Guarded>) {
        let Some(feeder) = self.feeder.as_deref().filter(|_| self.said != guarded) else { return };
        let promise = Promise { resource: self.resource.clone(), worker: std::process::id(), guarded };
        // If the feeder is being replaced, the promise is sent again next time.
        match say(feeder, &Word::Promise(promise)) {
            Ok(()) => self.said = guarded,
            Err(error) => log::debug!(target: &self.resource, "the hardware watchdog does not listen: {error}"),
        }
    }
}
