//! Work that may block for longer than a step, and that can be repeated if this process is killed.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

/// Work in a thread, which has the credentials of the thread that started it.
pub(crate) struct Job<T>(Receiver<Result<T, String>>);

impl<T: Send + 'static> Job<T> {
    pub(crate) fn start(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Self {
        let (sender, receiver) = channel();
        // A failure drops the sender, which `result` reports.
        let _ = thread::Builder::new().spawn(move || _ = sender.send(work()));
        Self(receiver)
    }

    /// The result, if it is ready `within` this time.
    pub(crate) fn result(&self, within: Duration) -> Option<Result<T, String>> {
        match self.0.recv_timeout(within) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err("cannot start a thread".to_owned())),
        }
    }
}
