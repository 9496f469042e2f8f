//! The daemon's channel to one worker. Messages are written at once, or queued in order until the worker is connected
//! and can accept them. Never blocks.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use tokio::sync::Notify;

use crate::ipc::{Channel, ToWorker};

/// The maximum number of messages queued for a stuck or unstarted worker. This covers many minutes.
const MAX_UNSENT: usize = 1024;
/// The retry delay when the system lacks memory or descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The channel to one worker, shared by the main loop and the worker's task.
#[derive(Debug, Default)]
pub(super) struct WorkerChannel {
    pub(super) resource: String,
    channel: OnceCell<Channel>,
    unsent: RefCell<VecDeque<(ToWorker, Vec<OwnedFd>)>>,
    is_behind: Notify,
    /// Signals that the worker must start now, if it has not yet.
    pub(super) urgent: Notify,
    /// Asks the worker's task to report when all pending messages have been read.
    pub(super) drain: Notify,
    pub(super) kill: Notify,
}

impl WorkerChannel {
    pub(super) fn new(resource: String) -> Self {
        Self { resource, ..Self::default() }
    }

    /// Attaches the worker's channel and sends the queued messages.
    pub(super) fn connect(&self, channel: Channel) {
        self.channel.get_or_init(|| channel);
        self.flush();
    }

    pub(super) fn channel(&self) -> Option<&Channel> {
        self.channel.get()
    }

    /// Whether the queue is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.unsent.borrow().is_empty()
    }

    pub(super) fn send(&self, message: ToWorker, with: impl IntoIterator<Item = OwnedFd>) {
        let mut unsent = self.unsent.borrow_mut();
        if let (ToWorker::Deadline(_), Some((ToWorker::Deadline(_), _))) = (&message, unsent.back()) {
            unsent.pop_back();
        }
        if unsent.len() >= MAX_UNSENT {
            return self.give_up("is stuck");
        }
        unsent.push_back((message, with.into_iter().collect()));
        drop(unsent);
        self.flush();
    }

    /// Sends queued messages as fast as the worker accepts them. Never returns.
    pub(super) async fn catch_up(&self) {
        loop {
            self.is_behind.notified().await;
            tokio::time::sleep(RETRY_DELAY).await;
            if let Some(channel) = self.channel() {
                let _ = Box::pin(channel.writable()).await;
            }
            self.flush();
        }
    }

    fn flush(&self) {
        let Some(channel) = self.channel() else { return };
        let mut unsent = self.unsent.borrow_mut();
        while let Some((message, with)) = unsent.front() {
            match channel
                .try_send_with(message, &with.iter().map(AsFd::as_fd).collect::<Vec<_>>())
                .map_err(|error| error.kind())
            {
                // The receiving side detects the worker's exit.
                Ok(()) | Err(io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
                Err(io::ErrorKind::InvalidInput) => {
                    self.give_up("cannot receive so much data at once");
                    break;
                }
                Err(_) => return self.is_behind.notify_one(),
            }
            unsent.pop_front();
        }
        *unsent = VecDeque::new();
    }

    fn give_up(&self, why: &str) {
        log::error!(
            target: &self.resource,
            "the worker {why} and would miss messages: killing it; a new one will be started"
        );
        self.kill.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::time::Instant;
    use hastmon_core::worker::WorkerRequest;

    use super::*;
    use crate::ipc::pair;

    #[tokio::test]
    async fn slow_worker_gets_every_request_in_order_and_the_last_deadline() {
        let (line, (ours, theirs)) = (WorkerChannel::default(), pair().unwrap());
        let worker = Channel::new(theirs).unwrap();
        line.connect(ours);
        (0..1000).for_each(|number| {
            line.send(ToWorker::Request(WorkerRequest { number, ..WorkerRequest::default() }), None)
        });
        assert!(worker.has_unread(), "no task was needed for the first");
        (0..=5000).for_each(|at| line.send(ToWorker::Deadline(Instant::from_nanos(at)), None));
        let next = async || worker.receive::<ToWorker>().await.unwrap().unwrap().0;
        let receiving = async {
            for number in 0..1000 {
                assert!(matches!(next().await, ToWorker::Request(request) if request.number == number));
            }
            while !matches!(next().await, ToWorker::Deadline(at) if at.as_nanos() == 5000) {}
        };
        tokio::select! {
            () = receiving => {}
            () = line.catch_up() => {}
            () = line.kill.notified() => panic!("it is killed"),
        }
    }
}
