//! Decides when to test whether a server would start again. The test starts a second server without data, so it is
//! repeated only when a file that the start reads has changed, and now and then for the sake of all other causes.

use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use hastmon_replica::{Check, FailedCheck};
use hastmon_sys::program::now;

/// The time limit of the test. A server without data needs a few hundredths of a second.
pub const START_TIMEOUT: Duration = Duration::from_secs(8);
/// The time between two tests while no file changes.
const INTERVAL: Duration = Duration::from_secs(600);

/// The paths that a start depends on. They need not exist.
#[derive(Clone, Default)]
pub struct Inputs {
    /// Files, and directories that only have to be usable.
    pub paths: Vec<PathBuf>,
    /// Directories whose list of entries matters.
    pub listed: Vec<PathBuf>,
}

/// A file's inode, owner and mode, and the time of its last change.
type Stamp = Option<(u64, u32, u32, Option<(i64, i64)>)>;

impl Inputs {
    fn stamps(&self) -> Vec<Stamp> {
        let stamp = |path: &PathBuf, is_listed: bool| {
            let found = path.metadata().ok()?;
            let changed = (is_listed || found.is_file()).then(|| (found.ctime(), found.ctime_nsec()));
            Some((found.ino(), found.uid(), found.mode(), changed))
        };
        self.paths
            .iter()
            .map(|path| stamp(path, false))
            .chain(self.listed.iter().map(|path| stamp(path, true)))
            .collect()
    }
}

/// The last test.
#[derive(Clone, Default)]
pub struct NextStart {
    inputs: Inputs,
    stamps: Vec<Stamp>,
    due: Duration,
}

impl NextStart {
    /// Whether the last test has failed, or says nothing about the present files.
    pub fn is_due(&self) -> bool {
        now() >= self.due || self.inputs.stamps() != self.stamps
    }

    /// Runs `test`, which returns the server's error, or fails if it has no result.
    pub fn test(
        &mut self,
        inputs: Inputs,
        test: impl FnOnce() -> Result<Option<String>, String>,
    ) -> Option<FailedCheck> {
        (self.stamps, self.inputs) = (inputs.stamps(), inputs);
        let finding = match test() {
            Ok(error) => error.map(|why| FailedCheck::new(Check::Start, "", why)),
            Err(why) => {
                Some(FailedCheck::new(Check::Unknown, "start", format!("a test of its next start fails: {why}")))
            }
        };
        self.due = if finding.is_some() { Duration::ZERO } else { now() + INTERVAL };
        finding
    }
}

/// A port for the second server.
pub fn free_port() -> Result<u16, String> {
    let bound = TcpListener::bind(("0.0.0.0", 0)).and_then(|listener| listener.local_addr());
    bound.map(|address| address.port()).map_err(|error| format!("no port is free: {error}"))
}
