//! Waits that may fail without ending the run, and threads that repeat a step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::time::{now_ns, pause};

/// The pause between two checks of a condition that starts no program.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The time since the machine's boot.
pub fn now() -> Duration {
    Duration::from_nanos(now_ns())
}

/// Whether the condition comes to hold within `limit`.
pub fn within(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let end = now() + limit;
    loop {
        let is_late = now() > end;
        if condition() {
            return true;
        }
        if is_late {
            return false;
        }
        pause(POLL_INTERVAL);
    }
}

/// A thread that repeats a step until this value is dropped.
pub struct Repeater {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Repeater {
    pub fn start(interval: Duration, mut step: impl FnMut() + Send + 'static) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            while !flag.load(Ordering::Relaxed) {
                step();
                pause(interval);
            }
        });
        Self { is_over, thread: Some(thread) }
    }
}

impl Drop for Repeater {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let has_failed = self.thread.take().is_some_and(|thread| thread.join().is_err());
        assert!(!has_failed || thread::panicking(), "a client or watcher has panicked");
    }
}
