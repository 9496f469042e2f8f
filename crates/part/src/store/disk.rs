//! Finds out whether the disks of a running server take writes. A thread rewrites one block on each of them, because
//! any call may hang, and because an idle server would notice nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use hastmon_replica::{CopyState, DiskFault, Origin, Report};
use hastmon_sys::files;
use hastmon_sys::program::{now, sleep};
use hastmon_sys::sync::lock;
use rustix::fs::{Access, OFlags, access, major, minor, statvfs};
use rustix::io::Errno;

use super::kept::bound::Disk;
use crate::unchanged::Unchanged;

/// The pause between two rounds, and the time after which a write is overdue. Together they are less than the time in
/// which a primary removes a standby that appears silent.
const INTERVAL: Duration = Duration::from_millis(500);
const SLOW_AFTER: Duration = Duration::from_millis(700);
/// A disk with an overdue write hangs if it completes no other write either for this long. A busy disk completes many.
const STALL_TIME: Duration = Duration::from_secs(7);
/// A write that is overdue for this long hangs, whatever else the disk does.
const MAX_OVERDUE: Duration = Duration::from_secs(60);
/// An error counts after this time. A query that fills the disk with temporary files frees them sooner.
const ERROR_TIME: Duration = Duration::from_secs(2);
/// With less free space than this, tables cannot grow and a promotion fails.
pub const MIN_FREE_BYTES: u64 = 1 << 20;
/// Two WAL segments: one for a new timeline, and one to continue it.
const LOW_FREE_BYTES: u64 = 32 << 20;

/// The places in which one kind of server writes.
#[derive(Clone, Copy)]
pub struct Layout {
    /// Lists a data directory, and those of its directories that may be on other disks.
    pub places: fn(&Path) -> Vec<PathBuf>,
    /// A name that the server and its tools ignore. The file is removed as soon as it is open.
    pub test_file: &'static str,
}

/// The watch over one server's disks. Clones share it.
#[derive(Clone, Default)]
pub struct DiskWatch(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_wanted: bool,
    has_thread: bool,
    pending: Option<Test>,
    /// The worst finding of the last round, and its directory.
    found: Option<(DiskFault, PathBuf)>,
    overdue: Unchanged<Duration>,
    progress: Unchanged<(Duration, Option<u64>)>,
    data: PathBuf,
    /// The bytes in `data`, once a thread has counted them.
    size: Option<Arc<OnceLock<u64>>>,
}

#[derive(Clone)]
struct Test {
    began: Duration,
    directory: PathBuf,
    device: Option<u64>,
}

impl State {
    /// An operator who must choose between two new databases can tell them apart by their sizes.
    fn size(&mut self) -> Option<u64> {
        let size = self.size.get_or_insert_with(|| {
            let (size, data) = (Arc::new(OnceLock::new()), self.data.clone());
            let result = Arc::clone(&size);
            // Without the thread, a message only lacks the size.
            let _ = thread::Builder::new().spawn(move || _ = result.set(super::kept::size_of(&data)));
            size
        });
        size.get().copied()
    }
}

impl DiskWatch {
    /// Call it as the server's user. The watch ends with the server, because its files would prevent an unmount.
    pub fn set_running(&self, layout: Layout, data: &Path, is_running: bool) {
        let mut state = lock(&self.0);
        state.is_wanted = is_running;
        data.clone_into(&mut state.data);
        if is_running && !state.has_thread {
            let (watch, data) = (self.clone(), data.to_owned());
            state.has_thread = thread::Builder::new().spawn(move || watch.run(layout, &data)).is_ok();
        }
    }

    /// Whether [`complete`](Self::complete) would add no fault.
    pub fn is_sound(&self) -> bool {
        let state = lock(&self.0);
        state.found.is_none() && state.pending.as_ref().is_none_or(|test| now() <= test.began + SLOW_AFTER)
    }

    /// Adds the present fault to a report. Never waits for a disk.
    #[must_use]
    pub fn complete(&self, mut report: Report) -> Report {
        let mut state = lock(&self.0);
        let overdue = state.pending.clone().filter(|test| now() > test.began + SLOW_AFTER).map(|test| {
            // NFS, ZFS and Btrfs have no block device of their own, so the WAL shows their progress.
            let writes = test.device.and_then(completed_writes).or(report.position.map(|at| at.offset));
            (judge_overdue(state.overdue.age(test.began), state.progress.age((test.began, writes))), test.directory)
        });
        let is_new = matches!(report.ancestry.origin, Origin::OutsidePrimary | Origin::OutsideStandby);
        if is_new && report.state != CopyState::Writable {
            report.size = state.size();
        }
        let worst = overdue.max(state.found.clone());
        report.disk = worst.as_ref().map(|(fault, _)| *fault);
        if let Some((fault, directory)) = worst.filter(|(fault, _)| fault.is_failure() && report.state.is_promotable())
        {
            report.detail = Some(format!("{}: {fault}", directory.display()).into());
        }
        report
    }

    fn run(&self, layout: Layout, data: &Path) {
        let (mut open, mut failing) = (BTreeMap::new(), Unchanged::default());
        loop {
            let found = self.round(layout, data, &mut open);
            let is_lasting = failing.age(found.as_ref().is_some_and(|(fault, _)| fault.is_failure())) >= ERROR_TIME;
            let mut state = lock(&self.0);
            if !state.is_wanted || Arc::strong_count(&self.0) == 1 {
                *state = State::default();
                return;
            }
            state.found = found.map(|(fault, path)| (if is_lasting { fault } else { DiskFault::Low }, path));
            state.pending = None;
            drop(state);
            sleep(INTERVAL);
        }
    }

    /// Tests each file system of the server. `open` has the test file of each device.
    fn round(&self, layout: Layout, data: &Path, open: &mut BTreeMap<u64, File>) -> Option<(DiskFault, PathBuf)> {
        let begin = |directory: &Path, device| {
            lock(&self.0).pending = Some(Test { began: now(), directory: directory.to_owned(), device });
        };
        begin(data, None);
        let (mut seen, mut worst) = (BTreeSet::new(), None);
        for directory in (layout.places)(data) {
            begin(&directory, None);
            let result = fs::metadata(&directory).map(|found| found.dev()).and_then(|device| {
                if !seen.insert(device) {
                    return Ok(None);
                }
                begin(&directory, Some(device));
                let file = write_block(&directory, layout.test_file, open.remove(&device))?;
                open.insert(device, file);
                space(&directory)
            });
            worst = worst.max(result.unwrap_or_else(|error| judge_error(&error)).map(|fault| (fault, directory)));
        }
        open.retain(|device, _| seen.contains(device));
        worst
    }
}

fn space(directory: &Path) -> io::Result<Option<DiskFault>> {
    let disk = statvfs(directory)?;
    let has_inodes = disk.f_files == 0 || disk.f_favail > 0;
    let free = if has_inodes { Disk::from(&disk).free } else { 0 };
    // Some file systems report no size.
    Ok(judge_space(free).filter(|_| disk.f_blocks > 0))
}

/// Whether each file system of a server is known to have enough room for it.
pub fn has_space(layout: Layout, data: &Path) -> bool {
    (layout.places)(data).iter().all(|directory| matches!(space(directory), Ok(None)))
}

/// The file is reused, because a new one would force a commit of the file system's journal.
fn write_block(directory: &Path, name: &str, open: Option<File>) -> io::Result<File> {
    access(directory, Access::WRITE_OK)?;
    let create = || {
        let path = directory.join(name);
        let file = files::open(&path, OFlags::WRONLY | OFlags::CREATE | OFlags::NOFOLLOW)?;
        files::remove(&path).map(|()| file)
    };
    let file = open.map_or_else(create, Ok)?;
    file.write_all_at(&[1; 4096], 0)?;
    file.sync_data().map(|()| file)
}

/// The number of writes that a block device has completed.
fn completed_writes(device: u64) -> Option<u64> {
    let number = [major(device).to_string(), minor(device).to_string()];
    let table = files::read_text(Path::new("/proc/diskstats")).ok()?;
    table.lines().find(|line| line.split_whitespace().take(2).eq(&number))?.split_whitespace().nth(7)?.parse().ok()
}

fn judge_overdue(overdue: Duration, without_progress: Duration) -> DiskFault {
    if without_progress >= STALL_TIME || overdue >= MAX_OVERDUE { DiskFault::Hung } else { DiskFault::Slow }
}

const fn judge_space(free: u64) -> Option<DiskFault> {
    match free {
        ..MIN_FREE_BYTES => Some(DiskFault::Full),
        MIN_FREE_BYTES..LOW_FREE_BYTES => Some(DiskFault::Low),
        _ => None,
    }
}

/// Other errors, such as a dropped tablespace or a lack of file descriptors, say nothing about the disk.
fn judge_error(error: &io::Error) -> Option<DiskFault> {
    match Errno::from_io_error(error)? {
        Errno::NOSPC | Errno::DQUOT => Some(DiskFault::Full),
        Errno::ROFS | Errno::IO | Errno::STALE | Errno::ACCESS | Errno::PERM => Some(DiskFault::Unwritable),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::DiskFault::{Full, Hung, Low, Slow, Unwritable};
    use super::*;

    #[test]
    fn busy_disk_and_unrelated_errors_are_no_failure() {
        let overdue = |(all, still)| judge_overdue(Duration::from_secs(all), Duration::from_secs(still));
        assert_eq!([(5, 5), (40, 1), (7, 7), (60, 0)].map(overdue), [Slow, Slow, Hung, Hung]);
        assert_eq!([4096, 20 << 20, 1 << 30].map(judge_space), [Some(Full), Some(Low), None]);
        let errors = [Errno::DQUOT, Errno::ROFS, Errno::NOENT, Errno::MFILE];
        assert_eq!(errors.map(|errno| judge_error(&errno.into())), [Some(Full), Some(Unwritable), None, None]);
    }
}
