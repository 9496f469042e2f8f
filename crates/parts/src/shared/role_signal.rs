//! Spares the worker most runs of `status` for a server that the replica observes anyway. The replica keeps a named pipe
//! open while the server works in one role. The worker runs `status` as soon as that pipe is closed, which also happens
//! if the replica's process dies.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use hastmon_replica::{CopyState, Report};
use hastmon_sys::files;
use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};

use crate::shared::names::{file_name, run_directory};

/// The signal of one server. The replica and the worker each have their own value.
pub(crate) struct RoleSignal {
    base: PathBuf,
    /// Whether the server is writable, and the pipe for that role.
    pipe: Option<(bool, OwnedFd)>,
}

impl RoleSignal {
    /// `server` is the path in the part's line.
    pub(crate) fn new(server: &Path) -> Self {
        let name = format!("role-{}", file_name(&server.to_string_lossy()));
        Self { base: run_directory().join("hastmon").join(name), pipe: None }
    }

    fn path(&self, is_writable: bool) -> PathBuf {
        files::sibling(&self.base, "", if is_writable { ".primary" } else { ".standby" })
    }

    /// Call this after each step. Errors are ignored: without the pipe, `status` runs at every heartbeat.
    pub(crate) fn update(&mut self, report: &Report) {
        // A report with a detail may only repeat an earlier state.
        let works = report.state.is_promotable() && report.detail.is_none() && !report.is_held;
        let is_writable = report.state == CopyState::Writable;
        self.pipe.take_if(|(was_writable, _)| !works || *was_writable != is_writable);
        if works && self.pipe.is_none() {
            self.pipe = create(&self.path(is_writable)).map(|pipe| (is_writable, pipe));
        }
    }

    /// The worker's watch, after `status` has found the server writable (`runs`) or not.
    #[cfg(target_os = "linux")]
    pub(crate) fn watch(&self, runs: bool) -> crate::shared::watch::Watch {
        use crate::shared::watch::{Trigger, Watch};
        /// A replica that hangs keeps its pipe open, so `status` still runs this often.
        const CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);
        let has_writer = |pipe: &OwnedFd| rustix::io::read(pipe, &mut [0_u8; 1]) == Err(rustix::io::Errno::AGAIN);
        match open(self.path(runs), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
            Ok(pipe) if has_writer(&pipe) => {
                Watch { triggers: vec![Trigger::readable(pipe, has_writer)], check_interval: CHECK_INTERVAL }
            }
            _ => Watch::default(),
        }
    }
}

/// A pipe is never opened for writing twice, so that a late worker still notices the interruption.
fn create(path: &Path) -> Option<OwnedFd> {
    fs::create_dir_all(path.parent()?).ok()?;
    files::remove(path).ok()?;
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).ok()?;
    open(path, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    #[test]
    fn status_is_spared_only_while_the_replica_confirms_the_role() {
        let run = tempfile::tempdir().unwrap();
        let mut signal = RoleSignal { base: run.path().join("role"), pipe: None };
        let report = |state| Report { state, ..Report::default() };
        let streaming = report(CopyState::Streaming);
        let repeated = Report { detail: Some("being promoted".to_owned()), ..streaming.clone() };
        assert!(signal.watch(false).check_interval.is_zero());
        for change in [report(CopyState::Down), repeated, report(CopyState::Writable)] {
            signal.update(&streaming);
            assert!(signal.watch(true).check_interval.is_zero());
            let (pipe, _, is_unchanged) = signal.watch(false).triggers.pop().unwrap().into_parts();
            signal.update(&report(CopyState::Standby));
            assert!(is_unchanged(&pipe));
            signal.update(&change);
            signal.update(&streaming);
            let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
            assert_eq!(poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&limit)), Ok(1));
            assert!(!is_unchanged(&pipe));
        }
    }
}
