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
use crate::wire::nv::List;
use crate::wire::way::Place;
use crate::wire::{Lacks, way};

/// Maximum number of unacknowledged messages. This is more than may be queued for any node; a peer that is this far
/// behind counts as lost.
pub const MAX_UNHEARD: usize = 2048;
/// Send an explicit acknowledgement after this many messages were received without a reply, so that the peer can
/// discard them.
const TELL_AFTER: u32 = 16;
/// A path that lags behind another path for this long is dropped and reconnected. The kernel retransmits lost packets
/// after 0.2, 0.6 and 1.4 seconds.
pub const LATE: Duration = Duration::from_secs(2);

/// A protocol violation by the peer, after which the path is dropped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The message has no valid sequence header.
    #[error(transparent)]
    Lacks(#[from] Lacks),
    /// An earlier message is missing.
    #[error("a message is missing before number {0}")]
    Gap(u64),
    /// The peer acknowledged a message that was never sent.
    #[error("it has heard message {0}, which was not said")]
    Unsaid(u64),
}

/// Error: the peer has left too many messages unacknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FarBehind;

/// The local end of a multipath link.
#[derive(Debug, Default)]
pub struct Link {
    /// Unacknowledged messages with their sequence numbers, oldest first.
    unheard: VecDeque<(u64, List)>,
    said: u64,
    taken: u64,
    /// The number of messages received since the last acknowledgement was sent.
    untold: u32,
    ways: Vec<Way>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Way {
    is_up: bool,
    /// The highest sequence number received over this path.
    brought: u64,
    /// A sequence number that has arrived over another path but not over this one, and the time at which the lag was
    /// noticed.
    owes: Option<(u64, Instant)>,
}

impl Link {
    /// Creates a link with the given number of paths, all of them down.
    pub fn new(ways: usize) -> Self {
        Self { ways: alloc::vec![Way::default(); ways], ..Self::default() }
    }

    /// Whether the given path is up.
    pub fn has(&self, way: usize) -> bool {
        self.ways.get(way).is_some_and(|way| way.is_up)
    }

    /// Whether any path is up.
    pub fn is_up(&self) -> bool {
        self.ways.iter().any(|way| way.is_up)
    }

    /// Marks a path as up, and returns the messages that must be sent over it first.
    pub fn join(&mut self, way: usize) -> Vec<List> {
        let Some(way) = self.ways.get_mut(way) else { return Vec::new() };
        *way = Way { is_up: true, brought: self.taken, owes: None };
        self.unheard.iter().map(|(number, message)| placed(message, Some(*number), self.taken)).collect()
    }

    /// Marks a path as down.
    pub fn lose(&mut self, way: usize) {
        self.ways.get_mut(way).into_iter().for_each(|way| *way = Way::default());
    }

    /// Numbers a message and returns it for sending over every path that is up.
    ///
    /// # Errors
    /// Fails if too many messages are unacknowledged. The link is then lost.
    pub fn say(&mut self, message: List) -> Result<List, FarBehind> {
        if self.unheard.len() == MAX_UNHEARD {
            return Err(FarBehind);
        }
        self.said += 1;
        self.untold = 0;
        let placed = placed(&message, Some(self.said), self.taken);
        self.unheard.push_back((self.said, message));
        Ok(placed)
    }

    /// Handles a message received over a path. Returns the message if it is the first copy.
    ///
    /// # Errors
    /// Fails if the peer violates the protocol. The path must then be dropped.
    pub fn hear(&mut self, now: Instant, at: usize, message: List) -> Result<Option<List>, Fault> {
        let Place { number, heard } = way::Place::of(&message)?;
        if heard > self.said {
            return Err(Fault::Unsaid(heard));
        }
        while self.unheard.front().is_some_and(|(number, _)| *number <= heard) {
            self.unheard.pop_front();
        }
        let Some(number) = number else { return Ok(None) };
        if number > self.taken + 1 {
            return Err(Fault::Gap(number));
        }
        let is_new = number > self.taken;
        self.taken = self.taken.max(number);
        self.untold += u32::from(is_new);
        for (index, way) in self.ways.iter_mut().enumerate().filter(|(_, way)| way.is_up) {
            if index == at {
                way.brought = way.brought.max(number);
                way.owes = way.owes.filter(|(owed, _)| *owed > number);
            }
            if way.brought < self.taken && way.owes.is_none() {
                way.owes = Some((self.taken, now));
            }
        }
        Ok(is_new.then_some(message))
    }

    /// Returns a standalone acknowledgement if one is due.
    pub fn receipt(&mut self) -> Option<List> {
        let is_due = self.untold >= TELL_AFTER;
        is_due.then(|| {
            self.untold = 0;
            placed(&List::new(), None, self.taken)
        })
    }

    /// Returns a path that is up but has lagged behind another path for too long.
    pub fn late(&self, now: Instant) -> Option<usize> {
        self.ways.iter().position(|way| way.owes.is_some_and(|(_, since)| now.since(since) >= LATE))
    }

    /// Returns the time of the next check for a lagging path.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.ways.iter().filter_map(|way| way.owes.map(|(_, since)| since + LATE)).min()
    }
}

fn placed(message: &List, number: Option<u64>, heard: u64) -> List {
    Place { number, heard }.add_to(message.clone())
}

#[cfg(test)]
mod tests;
