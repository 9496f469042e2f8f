//! Detects cheaply that a service has restarted or reloaded, or that its configuration has changed.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The daemon examines the paths every few seconds. This many take less than a millisecond.
const MAX_PATHS: usize = 200;

/// The paths whose change calls for a new comparison, and their last known state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Signs {
    paths: Vec<String>,
    state: u64,
}

impl Signs {
    /// Records the state of the first of these paths.
    pub(super) fn of(paths: impl Iterator<Item = PathBuf>) -> Self {
        let paths = paths.filter_map(|path| path.into_os_string().into_string().ok()).take(MAX_PATHS).collect();
        let mut this = Self { paths, state: 0 };
        this.have_changed();
        this
    }

    /// Whether a path has changed since the last call. Blocks on the disk.
    pub fn have_changed(&mut self) -> bool {
        let state_of = |path: &String| match std::fs::metadata(path) {
            Err(_) => 0,
            // The times in /proc change whenever the kernel drops its caches.
            Ok(_) if path.starts_with("/proc/") => 1,
            Ok(found) => found.ino() ^ (found.ctime() ^ found.ctime_nsec().rotate_left(u32::BITS)).cast_unsigned(),
        };
        let state = self.paths.iter().fold(0, |sum: u64, path| sum.rotate_left(1).wrapping_add(state_of(path)));
        std::mem::replace(&mut self.state, state) != state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_file_is_a_change_once() {
        let lab = tempfile::tempdir().unwrap();
        let mut signs = Signs::of([lab.path().join("file")].into_iter());
        assert!(!signs.have_changed());
        std::fs::write(lab.path().join("file"), "").unwrap();
        assert!(signs.have_changed() && !signs.have_changed());
    }
}
