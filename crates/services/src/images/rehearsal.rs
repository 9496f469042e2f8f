//! Keeps a rehearsal and a start of one resource apart, without making the start wait.
//!
//! A rehearsal takes the lock, and then looks whether a start has claimed a part. A start records its claim, and then
//! kills the holder of the lock. One of them therefore sees the other.

use std::fs::{self, File};
use std::time::Duration;

use hastmon_part::names::{resource_directory, run_directory};
use hastmon_sys::program::now;
use hastmon_sys::{files, poll};
use rustix::fs::{FlockOperation, OFlags, fcntl_lock};
use rustix::process::{FlockType, Signal, fcntl_getlk, kill_process_group};

/// A killed process that takes longer to exit can no longer send a request to the engine.
const EXIT_TIME: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

fn open(resource: &str) -> std::io::Result<File> {
    let directory = resource_directory(run_directory(), resource);
    fs::create_dir_all(&directory)?;
    files::open(&directory.join("rehearsal.lock"), OFlags::RDWR | OFlags::CREATE)
}

/// Holds the lock until the file is closed. The caller must lead its process group.
pub(super) fn begin(resource: &str) -> Result<File, String> {
    let locked = open(resource).and_then(|file| Ok(fcntl_lock(&file, FlockOperation::LockExclusive).map(|()| file)?));
    locked.map_err(|error| format!("cannot lock the rehearsal: {error}"))
}

/// Ends a rehearsal with all its programs. The daemon starts a new helper.
pub fn interrupt(resource: &str) {
    let Ok(file) = open(resource) else { return };
    poll::until(now() + EXIT_TIME, POLL_INTERVAL, || {
        let holder = fcntl_getlk(&file, &FlockType::WriteLock.into()).ok().flatten().and_then(|lock| lock.pid);
        holder.inspect(|holder| _ = kill_process_group(*holder, Signal::KILL)).is_none()
    });
}
