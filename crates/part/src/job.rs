//! Work that may block for longer than a step, and that can be repeated if this process is killed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

static ENDED: AtomicUsize = AtomicUsize::new(0);

/// The number of this process's jobs that have ended. A new result waits for a step whenever it has changed.
pub fn ended() -> usize {
    ENDED.load(Ordering::Acquire)
}

/// Work in a thread, which has the credentials of the thread that started it.
pub struct Job<T>(Receiver<Result<T, String>>);

impl<T: Send + 'static> Job<T> {
    /// Begins the work, or fails if no thread can be started.
    pub fn try_start(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<Self, String> {
        let (sender, receiver) = channel();
        // With the box, the code that starts a thread is compiled only once.
        let work: Box<dyn FnOnce() + Send> = Box::new(move || {
            let _ = sender.send(work());
            ENDED.fetch_add(1, Ordering::Release);
        });
        match thread::Builder::new().spawn(work) {
            Ok(_) => Ok(Self(receiver)),
            Err(error) => Err(format!("cannot start a thread: {error}")),
        }
    }

    /// Begins the work. If no thread can be started, the result is an error.
    pub fn start(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Self {
        Self::try_start(work).unwrap_or_else(|_| Self(channel().1))
    }

    /// Removes a job that ends `within` this time from its slot, and returns its result.
    pub fn finish(slot: &mut Option<Self>, within: Duration) -> Option<Result<T, String>> {
        let result = slot.as_ref()?.result(within)?;
        *slot = None;
        Some(result)
    }

    /// The result, if it is ready `within` this time.
    pub fn result(&self, within: Duration) -> Option<Result<T, String>> {
        match self.0.recv_timeout(within) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err("cannot start a thread".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_stays_in_its_slot_until_it_has_ended() {
        let (sender, receiver) = channel::<u8>();
        let mut slot = Some(Job::start(move || Ok(receiver.recv().unwrap())));
        assert_eq!(Job::finish(&mut slot, Duration::ZERO), None);
        sender.send(7).unwrap();
        assert_eq!(Job::finish(&mut slot, Duration::MAX), Some(Ok(7)));
        assert!(slot.is_none());
    }
}
