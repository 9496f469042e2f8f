//! Saves a worker's events beside its lock while there is no daemon. The worker, or the next one, later sends them to a
//! daemon for the history. The log gets them at once. The way a daemon ended is saved likewise beside the pidfile.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use hastmon_host::os::file::open_own;
use hastmon_host::store::file_name::beside;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

/// The size limit of the file, enough for several minutes of a failing `stop`. The file is usually in memory.
const MAX_BYTES: u64 = 64 << 10;

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct SavedEvent {
    /// Wall-clock time, because the monotonic clock restarts at a boot.
    unix_ms: u64,
    event: Event,
}

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "alone")
}

/// Saves an event with the current time. Call it while the lock is held.
pub(crate) fn save(lock: &Path, event: &Event) {
    save_at(lock, clock::now(), event);
}

pub(super) fn save_at(lock: &Path, at: Instant, event: &Event) {
    if let Err(error) = append(&path_beside(lock), at, event) {
        log::debug!("an event will be missing in the history: {error}");
    }
}

fn append(path: &Path, at: Instant, event: &Event) -> io::Result<()> {
    let mut file = open_own(path, OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)?;
    let mut line = serde_json::to_vec(&SavedEvent { unix_ms: clock::unix_time_ms(at), event: event.clone() })?;
    line.push(b'\n');
    if file.metadata()?.len() + line.len() as u64 > MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.write_all(&line)
}

/// Returns the saved events with their times, and removes them. Call it while the lock is held.
pub(crate) fn take(lock: &Path) -> Vec<(Instant, Event)> {
    let path = path_beside(lock);
    let Ok(text) = fs::read(&path) else { return Vec::new() };
    // If the file stays, its events would be reported again.
    if fs::remove_file(&path).is_err() {
        return Vec::new();
    }
    let now = clock::now();
    let unix_now_ms = clock::unix_time_ms(now);
    let lines = text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<SavedEvent>(line).ok());
    lines.map(|saved| (now - Duration::from_millis(unix_now_ms.saturating_sub(saved.unix_ms)), saved.event)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_events_are_returned_once_with_their_time_and_limited_in_size() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        assert!(take(&lock).is_empty());
        let events = [Event::DaemonGone, Event::AwaitsDaemon { span: Duration::from_secs(3), fenced_in: None }];
        events.iter().for_each(|event| save(&lock, event));
        let taken = take(&lock);
        assert!(taken.iter().all(|(at, _)| clock::now().since(*at) < Duration::from_secs(60)));
        assert_eq!(taken.into_iter().map(|(_, event)| event).collect::<Vec<_>>(), events);
        assert!(take(&lock).is_empty());
        for _ in 0..10 {
            save(&lock, &Event::WorkerNotStarted { why: "x".repeat(10_000) });
        }
        assert_eq!(take(&lock).len(), 6);
    }
}
