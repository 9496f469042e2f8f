//! What this worker promises to what feeds the hardware watchdog ([`feeder`](crate::feeder)): until when its resource will have ended. Decides nothing.

use std::path::PathBuf;

use hastmon_core::guardian::Guardian;
use hastmon_core::hardware_watchdog::{Guarded, Promise};

use crate::feeder::{Word, say};

#[derive(Debug)]
pub(super) struct Promises {
    feeder: Option<PathBuf>,
    resource: String,
    /// What was said last.
    said: Option<Guarded>,
}

impl Promises {
    pub(super) fn new(feeder: Option<PathBuf>, guardian: &Guardian) -> Self {
        Self { feeder, resource: guardian.resource().name.clone(), said: None }
    }

    /// Another feeder has heard nothing yet.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        (self.feeder, self.said) = (feeder, None);
    }

    /// Says what has changed. The last word stands when this worker ends and leaves something running: the next one has to keep it.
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
        // One that is being replaced hears it the next time.
        match say(feeder, &Word::Promise(promise)) {
            Ok(()) => self.said = guarded,
            Err(error) => log::debug!(target: &self.resource, "the hardware watchdog does not listen: {error}"),
        }
    }
}
