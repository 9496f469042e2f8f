//! Spares the worker most runs of `status` for a server that the replica observes anyway. The replica keeps a named pipe
//! open while `status` would find the server working in one role. The worker runs `status` as soon as that pipe is closed,
//! which also happens if the replica's process dies.
//!
//! A replica that hangs keeps its pipe open. So each step also changes the pipe's time, which the worker examines regularly.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
#[cfg(target_os = "linux")]
use std::time::Duration;

use hastmon_replica::{CopyState, Report};
use hastmon_sys::files;
use hastmon_sys::program::now;
use rustix::fs::{CWD, Mode, OFlags, Timespec, Timestamps, futimens, mkfifoat, open};

use crate::names::{file_name, run_directory};
#[cfg(target_os = "linux")]
use crate::watch::{Trigger, WATCHED_CHECK_INTERVAL, Watch};

/// The time between two examinations of the pipe's time. `status` runs at most twice this long after the replica's last
/// step. An idle replica takes a step each second.
#[cfg(target_os = "linux")]
const PROGRESS_INTERVAL: Duration = Duration::from_secs(4);

/// The signal of one server. The replica and the worker each have their own value.
pub struct RoleSignal {
    base: PathBuf,
    /// Whether the server is writable, and the pipe for that role.
    pipe: Option<(bool, OwnedFd)>,
}

impl RoleSignal {
    /// `server` is the path in the part's line.
    pub fn new(server: &Path) -> Self {
        let name = format!("role-{}", file_name(&server.to_string_lossy()));
        Self { base: run_directory().join("hastmon").join(name), pipe: None }
    }

    fn path(&self, is_writable: bool) -> PathBuf {
        files::sibling(&self.base, "", if is_writable { ".primary" } else { ".standby" })
    }

    /// Call this after each step. `is_confirmed`: whatever `status` tests beyond the report agrees with the reported role.
    ///
    /// Errors are ignored: without the pipe, `status` runs at every heartbeat.
    pub fn update(&mut self, report: &Report, is_confirmed: bool) {
        // A report with a detail may only repeat an earlier state.
        let works = is_confirmed && report.state.is_promotable() && report.detail.is_none() && !report.is_held;
        let is_writable = report.state == CopyState::Writable;
        self.pipe.take_if(|(was_writable, _)| !works || *was_writable != is_writable);
        if works && self.pipe.is_none() {
            self.pipe = create(&self.path(is_writable)).map(|pipe| (is_writable, pipe));
        }
        if let Some((_, pipe)) = &self.pipe
            && let Ok(time) = Timespec::try_from(now())
        {
            // Writing to the pipe would wake the worker at each step.
            let _ = futimens(pipe, &Timestamps { last_access: time, last_modification: time });
        }
    }

    /// The worker's watch, after `status` has found the server writable (`runs`) or not.
    #[cfg(target_os = "linux")]
    pub fn watch(&self, runs: bool) -> Watch {
        self.watch_every(runs, PROGRESS_INTERVAL).unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn watch_every(&self, runs: bool, interval: Duration) -> Option<Watch> {
        let has_writer = |pipe: &OwnedFd| rustix::io::read(pipe, &mut [0_u8; 1]) == Err(rustix::io::Errno::AGAIN);
        let pipe = open(self.path(runs), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()?;
        if !has_writer(&pipe) {
            return None;
        }
        let stall = watch_progress(pipe.try_clone().ok()?.into(), interval).ok()?;
        Some(Watch {
            triggers: vec![stall, Trigger::readable(pipe, has_writer)],
            check_interval: WATCHED_CHECK_INTERVAL,
        })
    }
}

/// A trigger that fires when the time of the pipe has stayed the same for an `interval`.
#[cfg(target_os = "linux")]
fn watch_progress(pipe: fs::File, interval: Duration) -> std::io::Result<Trigger> {
    use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime};

    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
    let interval = Timespec::try_from(interval).map_err(std::io::Error::other)?;
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &Itimerspec { it_interval: interval, it_value: interval })?;
    let last = std::cell::Cell::new(pipe.metadata()?.modified()?);
    Ok(Trigger::readable(timer, move |timer| {
        if rustix::io::read(timer, &mut [0_u8; 8]).is_err() {
            // The interval has not ended yet.
            return true;
        }
        match pipe.metadata().and_then(|found| found.modified()) {
            Ok(time) => last.replace(time) != time,
            Err(_) => false,
        }
    }))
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
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    #[test]
    fn status_is_spared_only_while_the_replica_confirms_the_role() {
        let run = tempfile::tempdir().unwrap();
        let mut signal = RoleSignal { base: run.path().join("role"), pipe: None };
        let report = |state| Report { state, ..Report::default() };
        let streaming = report(CopyState::Streaming);
        let repeated = Report { detail: Some("being promoted".into()), ..streaming.clone() };
        assert!(signal.watch(false).check_interval.is_zero());
        let changes = [
            (report(CopyState::Down), true),
            (repeated, true),
            (report(CopyState::Writable), true),
            (streaming.clone(), false),
        ];
        for (change, is_confirmed) in changes {
            signal.update(&streaming, true);
            assert!(signal.watch(true).check_interval.is_zero());
            let (pipe, _, is_unchanged) = signal.watch(false).triggers.pop().unwrap().into_parts();
            signal.update(&report(CopyState::Standby), true);
            assert!(is_unchanged(&pipe));
            signal.update(&change, is_confirmed);
            signal.update(&streaming, true);
            let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
            assert_eq!(poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&limit)), Ok(1));
            assert!(!is_unchanged(&pipe));
        }
    }

    #[test]
    fn status_runs_when_the_replica_takes_no_more_steps() {
        let run = tempfile::tempdir().unwrap();
        let mut signal = RoleSignal { base: run.path().join("role"), pipe: None };
        let report = Report { state: CopyState::Writable, ..Report::default() };
        signal.update(&report, true);
        let mut watch = signal.watch_every(true, Duration::from_millis(1)).unwrap();
        assert_eq!(watch.check_interval, WATCHED_CHECK_INTERVAL);
        let (timer, _, is_unchanged) = watch.triggers.remove(0).into_parts();
        for takes_step in [true, true, false] {
            if takes_step {
                signal.update(&report, true);
            }
            assert_eq!(poll(&mut [PollFd::new(&timer, PollFlags::IN)], None), Ok(1));
            assert_eq!(is_unchanged(&timer), takes_step);
        }
    }
}
