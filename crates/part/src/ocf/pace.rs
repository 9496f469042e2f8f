//! Limits how often an agent's `monitor` runs. Each status check is a new process, so the last result is kept in a file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use hastmon_sys::program::now;

use crate::PartState;
use crate::names::{file_name, resource_directory, run_directory};

/// The monitor interval of one agent, and the file with its last result.
#[derive(Clone, Debug)]
pub struct Pace {
    interval: Duration,
    file: PathBuf,
}

impl Pace {
    /// The pace of a part of `resource` on `node`. `key` distinguishes the part from the others.
    #[must_use]
    pub fn new(interval: Duration, resource: &str, node: &str, key: &str) -> Self {
        Self {
            interval,
            file: resource_directory(run_directory(), resource).join(file_name(&format!("monitor@{node}-{key}"))),
        }
    }

    /// The last result if it is recent, otherwise that of `monitor`. A failure is never reused.
    pub(super) fn status(&self, monitor: impl FnOnce() -> PartState) -> PartState {
        if let Some(state) = self.recent() {
            return state;
        }
        // The file is opened first: if a start or stop removes it meanwhile, the outdated result goes nowhere.
        let file = self.file.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create(&self.file));
        let state = monitor();
        if let (Ok(mut file), PartState::Running | PartState::Stopped) = (file, &state) {
            // If the result cannot be saved, the next check calls the agent again.
            let _ = writeln!(file, "{} {}", now().as_millis(), state.is_up());
        }
        state
    }

    fn recent(&self) -> Option<PartState> {
        // A file that cannot be written could not have been removed either.
        let text = File::options().read(true).write(true).open(&self.file).and_then(io::read_to_string).ok()?;
        let (at, runs) = text.trim_end().split_once(' ')?;
        let age = now().checked_sub(Duration::from_millis(at.parse().ok()?))?;
        (age < self.interval).then_some(if runs.parse().ok()? { PartState::Running } else { PartState::Stopped })
    }

    /// Discards the last result, because the state may change.
    pub(super) fn forget(&self) {
        let _ = fs::remove_file(&self.file);
    }
}
