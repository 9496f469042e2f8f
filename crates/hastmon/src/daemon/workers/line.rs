//! What the daemon says to one worker: written at once, or in order as soon as the worker is there and has room. Never waits.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use tokio::sync::Notify;

use crate::ipc::{Channel, ToWorker};

/// Messages that may wait for a worker that is stuck, or has not begun: those of many minutes.
const MAX_UNSENT: usize = 1024;
/// When the system lacks memory or descriptors, it is tried again after this time.
const RETRY: Duration = Duration::from_millis(10);

/// Shared by the loop and the task of the worker.
#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) resource: String,
    channel: OnceCell<Channel>,
    unsent: RefCell<VecDeque<(ToWorker, Vec<OwnedFd>)>>,
    is_behind: Notify,
    /// The worker must begin now, if it has not.
    pub(super) hurry: Notify,
    /// Its task is to say when nothing is left to be read.
    pub(super) hear_out: Notify,
    pub(super) kill: Notify,
}

impl Line {
    pub(super) fn new(resource: String) -> Self {
        Self { resource, ..Self::default() }
    }

    /// The worker is there.
    pub(super) fn connect(&self, channel: Channel) {
        self.channel.get_or_init(|| channel);
        self.flush();
    }

    pub(super) fn channel(&self) -> Option<&Channel> {
        self.channel.get()
    }

    /// Nothing waits here.
    pub(super) fn is_clear(&self) -> bool {
        self.unsent.borrow().is_empty()
    }

    pub(super) fn tell(&self, message: ToWorker, with: impl IntoIterator<Item = OwnedFd>) {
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

    /// Sends what had to wait, as fast as the worker takes it. Never ends.
    pub(super) async fn catch_up(&self) {
        loop {
            self.is_behind.notified().await;
            tokio::time::sleep(RETRY).await;
            if let Some(channel) = self.channel() {
                let _ = Box::pin(channel.room()).await;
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
                // Its end is noticed where it is listened to.
                Ok(()) | Err(io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) => {}
                Err(io::ErrorKind::InvalidInput) => {
                    self.give_up("cannot be told so much at once");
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
            "the worker {why} and would miss what it must know: killing it; another one takes its place"
        );
        self.kill.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::guardian::Brief;
    use hastmon_core::time::Instant;

    use super::*;
    use crate::ipc::pair;

    #[tokio::test]
    async fn a_worker_that_is_behind_gets_every_brief_in_order_and_the_last_deadline() {
        let (line, (ours, theirs)) = (Line::default(), pair().unwrap());
        let worker = Channel::new(theirs).unwrap();
        line.connect(ours);
        (0..1000).for_each(|number| line.tell(ToWorker::Brief(Brief { number, ..Brief::default() }), None));
        assert!(worker.has_unread(), "no task was needed for the first");
        (0..=5000).for_each(|at| line.tell(ToWorker::Deadline(Instant::from_nanos(at)), None));
        let next = async || worker.receive::<ToWorker>().await.unwrap().unwrap().0;
        let hears = async {
            for number in 0..1000 {
                assert!(matches!(next().await, ToWorker::Brief(brief) if brief.number == number));
            }
            while !matches!(next().await, ToWorker::Deadline(at) if at.as_nanos() == 5000) {}
        };
        tokio::select! {
            () = hears => {}
            () = line.catch_up() => {}
            () = line.kill.notified() => panic!("it is killed"),
        }
    }
}
