//! The only part of a resource that consists of `require` lines alone. There is nothing to start, so it records whether
//! the resource counts as running on this node.

use std::time::Duration;

use crate::sequence::journal::{Condition, Journal};
use crate::watch::{WATCHED_CHECK_INTERVAL, Watch};
use crate::{Part, PartState};

/// A part that runs from its `start` until its `stop` or the next reboot.
#[derive(Debug)]
pub struct Marker(Journal);

impl Marker {
    /// The marker of `resource` on `node`.
    #[must_use]
    pub fn new(resource: &str, node: &str) -> Self {
        Self::with_key(resource, node, "marker")
    }

    /// A marker for another purpose, which `key` names.
    pub fn with_key(resource: &str, node: &str, key: &str) -> Self {
        Self(Journal::new(resource, node, key))
    }

    fn set(&self, runs: bool) -> Result<(), String> {
        self.0.write(if runs { Condition::Running } else { Condition::Stopped });
        if self.status().is_up() == runs {
            return Ok(());
        }
        let file = self.0.path().map(|path| path.display().to_string()).unwrap_or_default();
        Err(format!("cannot write {file}: check that hastmon runs as root and that the file system has space"))
    }
}

impl Part for Marker {
    fn check(&self) -> Result<(), String> {
        Ok(())
    }

    fn start(&self) -> Result<(), String> {
        self.set(true)
    }

    fn stop(&self, _: Duration) -> Result<(), String> {
        self.set(false)
    }

    fn status(&self) -> PartState {
        if self.0.read() == Some(Condition::Running) { PartState::Running } else { PartState::Stopped }
    }

    /// Only hastmon changes the marker, so there is nothing to detect.
    fn watch(&self, _: bool) -> Watch {
        Watch { triggers: Vec::new(), check_interval: WATCHED_CHECK_INTERVAL }
    }
}
