//! A link between two nodes that uses several connections, called paths. There is one path to each address of the peer,
//! in networks that can fail independently.
//!
//! Each message has a sequence number and is sent over every path that is up. The receiver uses the first copy. A path
//! that comes up later starts with the oldest unacknowledged message, so the numbers on each path are consecutive: a
//! received message is either the next one or a duplicate. No message is therefore lost, duplicated or reordered as
//! long as one path works.
//!
//! This module implements the sequencing and decides when to drop a path. It does no I/O.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::time::{Duration, Instant};
use crate::wire::multipath::SequenceHeader;
use crate::wire::nv::List;
use crate::wire::{MissingField, multipath};

/// Maximum number of unacknowledged messages. This is more than may be queued for any node; a peer that is this far
/// behind counts as lost.
pub const MAX_UNACKED: usize = 2048;
/// Send an explicit acknowledgement after this many messages were received without a reply, so that the peer can
/// discard them.
const ACK_AFTER: u32 = 16;
/// A path that lags behind another path for this long is dropped and reconnected. The kernel retransmits lost packets
/// after 0.2, 0.6 and 1.4 seconds.
pub const PATH_LAG_TIMEOUT: Duration = Duration::from_secs(2);

/// A protocol violation by the peer, after which the path is dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The message has no valid sequence header.
    #[error(transparent)]
    MissingField(#[from] MissingField),
    /// An earlier message is missing.
    #[error("a message is missing before number {0}")]
    Gap(u64),
    /// The peer acknowledged a message that was never sent.
    #[error("the peer acknowledged message {0}, which was never sent")]
    InvalidAck(u64),
}

/// Error: the peer has left too many messages unacknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooManyUnacked;

/// The local end of a multipath link.
#[derive(Debug, Default)]
pub struct MultipathLink {
    /// Unacknowledged messages with their sequence numbers, oldest first.
    unacked: VecDeque<(u64, List)>,
    last_sent: u64,
    last_received: u64,
    /// The number of messages received since the last acknowledgement was sent.
    received_since_ack: u32,
    paths: Vec<PathState>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PathState {
    is_up: bool,
    /// The highest sequence number received over this path.
    highest_received: u64,
    /// A sequence number that has arrived over another path but not over this one, and the time at which the lag was
    /// noticed.
    lag: Option<(u64, Instant)>,
}

impl MultipathLink {
    /// Creates a link with the given number of paths, all of them down.
    pub fn new(paths: usize) -> Self {
        Self { paths: alloc::vec![PathState::default(); paths], ..Self::default() }
    }

    /// Whether the given path is up.
    pub fn is_path_up(&self, path: usize) -> bool {
        self.paths.get(path).is_some_and(|path| path.is_up)
    }

    /// Whether any path is up.
    pub fn is_up(&self) -> bool {
        self.paths.iter().any(|path| path.is_up)
    }

    /// Marks a path as up, and returns the messages that must be sent over it first.
    pub fn add_path(&mut self, path: usize) -> Vec<List> {
        let Some(path) = self.paths.get_mut(path) else { return Vec::new() };
        *path = PathState { is_up: true, highest_received: self.last_received, lag: None };
        self.unacked.iter().map(|(number, message)| with_sequence(message, Some(*number), self.last_received)).collect()
    }

    /// Marks a path as down.
    pub fn remove_path(&mut self, path: usize) {
        self.paths.get_mut(path).into_iter().for_each(|path| *path = PathState::default());
    }

    /// Numbers a message and returns it for sending over every path that is up.
    ///
    /// # Errors
    /// Fails if too many messages are unacknowledged. The link is then lost.
    pub fn send(&mut self, message: List) -> Result<List, TooManyUnacked> {
        if self.unacked.len() == MAX_UNACKED {
            return Err(TooManyUnacked);
        }
        self.last_sent += 1;
        self.received_since_ack = 0;
        let numbered = with_sequence(&message, Some(self.last_sent), self.last_received);
        self.unacked.push_back((self.last_sent, message));
        Ok(numbered)
    }

    /// Handles a message received over a path. Returns the message if it is the first copy.
    ///
    /// # Errors
    /// Fails if the peer violates the protocol. The path must then be dropped.
    pub fn receive(&mut self, now: Instant, at: usize, message: List) -> Result<Option<List>, PathError> {
        let SequenceHeader { number, acked } = multipath::SequenceHeader::decode(&message)?;
        if acked > self.last_sent {
            return Err(PathError::InvalidAck(acked));
        }
        while self.unacked.front().is_some_and(|(number, _)| *number <= acked) {
            self.unacked.pop_front();
        }
        let Some(number) = number else { return Ok(None) };
        if number > self.last_received + 1 {
            return Err(PathError::Gap(number));
        }
        let is_new = number > self.last_received;
        self.last_received = self.last_received.max(number);
        self.received_since_ack += u32::from(is_new);
        for (index, path) in self.paths.iter_mut().enumerate().filter(|(_, path)| path.is_up) {
            if index == at {
                path.highest_received = path.highest_received.max(number);
                path.lag = path.lag.filter(|(missing, _)| *missing > number);
            }
            if path.highest_received < self.last_received && path.lag.is_none() {
                path.lag = Some((self.last_received, now));
            }
        }
        Ok(is_new.then_some(message))
    }

    /// Returns a standalone acknowledgement if one is due.
    pub fn take_ack(&mut self) -> Option<List> {
        let is_due = self.received_since_ack >= ACK_AFTER;
        is_due.then(|| {
            self.received_since_ack = 0;
            with_sequence(&List::new(), None, self.last_received)
        })
    }

    /// Returns a path that is up but has lagged behind another path for too long.
    pub fn lagging_path(&self, now: Instant) -> Option<usize> {
        self.paths.iter().position(|path| path.lag.is_some_and(|(_, since)| now.since(since) >= PATH_LAG_TIMEOUT))
    }

    /// Returns the time of the next check for a lagging path.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.paths.iter().filter_map(|path| path.lag.map(|(_, since)| since + PATH_LAG_TIMEOUT)).min()
    }
}

fn with_sequence(message: &List, number: Option<u64>, acked: u64) -> List {
    SequenceHeader { number, acked }.add_to(message.clone())
}

#[cfg(test)]
mod tests;
