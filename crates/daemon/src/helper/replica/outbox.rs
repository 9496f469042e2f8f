//! Sends the helper's reports, also while a step is stuck on the data's disk.

use std::fs::File;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_part::store::disk::DiskWatch;
use hastmon_replica::{CopyState, DiskFault, Goal, Report};
use hastmon_sys::sync::lock;

/// A step is stuck if no report has come for this long. It should take about a second at most.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// The time between two checks while a step is stuck. It adds to the time of a failover.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Outbox {
    pub(super) disk: DiskWatch,
    output: File,
    /// When a step last reported, the ID of its goal, and the report as it was last sent.
    last: Mutex<Option<(Instant, u64, Report)>>,
    /// The latest goal is `Lead`. A stuck step may have an earlier one.
    is_leading: AtomicBool,
}

impl Outbox {
    pub(super) fn new(output: File) -> Self {
        Self { disk: DiskWatch::default(), output, last: Mutex::default(), is_leading: AtomicBool::default() }
    }

    pub(super) fn on_goal(&self, goal: &Goal) {
        self.is_leading.store(matches!(goal, Goal::Lead { .. }), Ordering::Relaxed);
    }

    pub(super) fn send(&self, id: u64, report: &Report) {
        let mut last = lock(&self.last);
        self.write(id, report);
        *last = Some((clock::now(), id, report.clone()));
    }

    fn write(&self, id: u64, report: &Report) {
        // If the daemon is gone, the thread that reads the goals decides when to exit.
        let _ = (&self.output).write_all((serde_json::to_string(&(id, report)).unwrap_or_default() + "\n").as_bytes());
    }

    fn time_until_stuck(&self) -> Duration {
        match &*lock(&self.last) {
            Some((reported_at, ..)) => STUCK_AFTER.saturating_sub(clock::now().since(*reported_at)),
            None => Duration::ZERO,
        }
    }

    /// Reports in place of stuck steps, until the process ends. The old ID shows that no new goal has been reached.
    /// `is_sound_primary` asks the kernel, for a store that runs there.
    pub(super) fn cover_stuck_steps(&self, is_sound_primary: impl Fn() -> bool) {
        let (_open, never) = mpsc::channel::<()>();
        while never.recv_timeout(self.time_until_stuck().max(CHECK_INTERVAL)).is_err() {
            let mut last = lock(&self.last);
            let Some((_, id, sent)) = last.as_mut().filter(|last| clock::now().since(last.0) > STUCK_AFTER) else {
                continue;
            };
            // Old observations of the standbys must not count against them.
            let mut report = self.disk.complete(Report { leader: None, ..sent.clone() });
            let is_leading = self.is_leading.load(Ordering::Relaxed);
            if report.disk == Some(DiskFault::Hung) && !is_leading {
                report.state = CopyState::Failed;
            }
            // The daemon replaces a silent helper. That is right unless the disk is the cause, or only our own tools are slow.
            let is_only_slow = report.state == CopyState::Writable && is_sound_primary();
            if is_only_slow || report != *sent || matches!(report.disk, Some(DiskFault::Slow | DiskFault::Hung)) {
                self.write(*id, &report);
                *sent = report;
            }
        }
    }
}
