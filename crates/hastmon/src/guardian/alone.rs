//! What a worker does while no daemon is there, noted beside its lock: it passes that on to the daemon that adopts it, or the next worker
//! does, so that it stands in the history. The log has it at once. Beside the pidfile it is noted in the same way how a daemon has ended.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::time::Instant;
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

use crate::file_name::beside;
use crate::os::clock;
use crate::os::file::open_own;
use crate::script::adopted;

/// This holds several minutes of a `stop` that fails; the file is in memory, as a rule.
const MOST_BYTES: u64 = 64 << 10;

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Noted {
    /// By the time of day: the clock of the host begins anew when that does.
    unix_ms: u64,
    event: Event,
}

fn path_beside(lock: &Path) -> PathBuf {
    beside(lock, "alone")
}

/// Notes an event of this moment. To be called while the lock is held.
pub(crate) fn note(lock: &Path, event: &Event) {
    note_at(lock, clock::now(), event);
}

pub(super) fn note_at(lock: &Path, at: Instant, event: &Event) {
    if let Err(error) = append(&path_beside(lock), at, event) {
        log::debug!("an event will be missing in the history: {error}");
    }
}

fn append(path: &Path, at: Instant, event: &Event) -> io::Result<()> {
    let mut file = open_own(path, OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)?;
    let mut line = serde_json::to_vec(&Noted { unix_ms: clock::unix_time_ms(at), event: event.clone() })?;
    line.push(b'\n');
    if file.metadata()?.len() + line.len() as u64 > MOST_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.write_all(&line)
}

/// What this worker and earlier ones have noted, with the time of each; it is forgotten with that. To be called while the lock is held.
pub(crate) fn take(lock: &Path) -> Vec<(Instant, Event)> {
    let path = path_beside(lock);
    let Ok(text) = fs::read(&path) else { return Vec::new() };
    // One that stays would be told again.
    if fs::remove_file(&path).is_err() {
        return Vec::new();
    }
    let now = clock::now();
    let unix_now_ms = clock::unix_time_ms(now);
    let lines = text.split(|byte| *byte == b'\n').filter_map(adopted::from_json::<Noted>);
    lines.map(|noted| (now - Duration::from_millis(unix_now_ms.saturating_sub(noted.unix_ms)), noted.event)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_noted_is_told_once_with_its_time_and_never_fills_a_disk() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("pid.web");
        assert!(take(&lock).is_empty());
        let events = [Event::DaemonGone, Event::AwaitsDaemon { span: Duration::from_secs(3), fenced_in: None }];
        events.iter().for_each(|event| note(&lock, event));
        let told = take(&lock);
        assert!(told.iter().all(|(at, _)| clock::now().since(*at) < Duration::from_secs(60)));
        assert_eq!(told.into_iter().map(|(_, event)| event).collect::<Vec<_>>(), events);
        assert!(take(&lock).is_empty());
        for _ in 0..10 {
            note(&lock, &Event::WorkerNotStarted { why: "x".repeat(10_000) });
        }
        assert_eq!(take(&lock).len(), 6);
    }
}
