//! A bounded queue of messages for the task that sends them over a connection. Senders never wait: if it is full, they
//! drop the connection.
//!
//! A node has several per resource, and nearly all are empty. A tokio channel reserves 1.3 kB each, while this one uses
//! memory only for queued messages.

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};

/// Why a message was not queued.
#[derive(Debug, PartialEq, Eq)]
pub enum OutboxError {
    /// The queue is full.
    Full,
    /// The sending task has ended.
    Closed,
}

/// The producer's end. When it is dropped, the task gets the queued messages and then the end of the queue.
#[derive(Debug)]
pub struct Outbox<T> {
    sender: UnboundedSender<T>,
    limit: usize,
}

/// The sending task's end.
#[derive(Debug)]
pub struct OutboxReceiver<T>(UnboundedReceiver<T>);

/// Creates a queue for at most `limit` messages.
pub fn outbox<T>(limit: usize) -> (Outbox<T>, OutboxReceiver<T>) {
    let (sender, unsent) = unbounded();
    (Outbox { sender, limit }, OutboxReceiver(unsent))
}

impl<T> Outbox<T> {
    /// The number of messages that still fit.
    pub(crate) fn free_slots(&self) -> usize {
        self.limit.saturating_sub(self.sender.len())
    }

    /// Queues a message without waiting, unless the queue is full or closed.
    pub fn put(&self, message: T) -> Result<(), OutboxError> {
        if self.free_slots() == 0 && !self.sender.is_closed() {
            return Err(OutboxError::Full);
        }
        self.sender.unbounded_send(message).map_err(|_| OutboxError::Closed)
    }
}

impl<T> OutboxReceiver<T> {
    /// The next message; `None` at the end. Cancel safe.
    pub async fn recv(&mut self) -> Option<T> {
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
            assert_eq!([1, 2, 3].map(|message| ours.put(message)), [Ok(()), Ok(()), Err(OutboxError::Full)]);
            assert_eq!((theirs.recv().await, ours.free_slots(), ours.put(4)), (Some(1), 1, Ok(())));
            drop(ours);
            assert_eq!([theirs.recv().await, theirs.recv().await, theirs.recv().await], [Some(2), Some(4), None]);
        });
    }

    #[test]
    fn closed_queue_is_not_reported_as_full() {
        let (ours, theirs) = outbox(1);
        ours.put(1).unwrap();
        drop(theirs);
        assert_eq!(ours.put(2), Err(OutboxError::Closed));
    }
}
