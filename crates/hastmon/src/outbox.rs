//! What waits for the task that sends it over a connection, up to a limit. Nobody waits for room: whoever finds none gives the connection up.
//!
//! A node has several for each resource, and nearly all are empty. A channel of tokio sets 1.3 kB aside for each; this one takes memory for what waits.

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};

/// Why a message is not taken.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// As many wait as may.
    Full,
    /// The task has ended.
    Closed,
}

/// Where messages are put. When it is dropped the task gets those that wait, and then the end.
#[derive(Debug)]
pub(crate) struct Outbox<T> {
    line: UnboundedSender<T>,
    limit: usize,
}

/// The end of the task.
#[derive(Debug)]
pub(crate) struct Unsent<T>(UnboundedReceiver<T>);

/// Both ends of a line in which `limit` messages may wait.
pub(crate) fn outbox<T>(limit: usize) -> (Outbox<T>, Unsent<T>) {
    let (line, unsent) = unbounded();
    (Outbox { line, limit }, Unsent(unsent))
}

impl<T> Outbox<T> {
    /// How many more may wait.
    pub(crate) fn room(&self) -> usize {
        self.limit.saturating_sub(self.line.len())
    }

    pub(crate) fn put(&self, message: T) -> Result<(), Refused> {
        if self.room() == 0 && !self.line.is_closed() {
            return Err(Refused::Full);
        }
        self.line.unbounded_send(message).map_err(|_| Refused::Closed)
    }
}

impl<T> Unsent<T> {
    /// The next message; `None` at the end. Cancelling it loses nothing.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_wait_in_order_up_to_the_limit_and_outlive_their_sender() {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let (ours, mut theirs) = outbox(2);
            assert_eq!([1, 2, 3].map(|message| ours.put(message)), [Ok(()), Ok(()), Err(Refused::Full)]);
            assert_eq!((theirs.recv().await, ours.room(), ours.put(4)), (Some(1), 1, Ok(())));
            drop(ours);
            assert_eq!([theirs.recv().await, theirs.recv().await, theirs.recv().await], [Some(2), Some(4), None]);
        });
    }

    #[test]
    fn a_task_that_has_ended_is_not_taken_for_one_that_is_behind() {
        let (ours, theirs) = outbox(1);
        ours.put(1).unwrap();
        drop(theirs);
        assert_eq!(ours.put(2), Err(Refused::Closed));
    }
}
