//! One link between two nodes over several connections, its ways: one to each address of a node, in networks that fail one by one.
//!
//! Each message has a number and goes over every way that is up. The first copy counts. A way that comes up later begins with the oldest message
//! that the other side may lack, so that over each of them the numbers follow one another: what comes is always the next one, or known.
//! So nothing is lost, doubled or out of order as long as one way works.
//!
//! Decides that, and which way is given up. Never opens or reads one.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::time::{Duration, Instant};
use crate::wire::nv::List;
use crate::wire::way::Place;
use crate::wire::{Lacks, way};

/// Messages that the other side may lack: more than may wait for any node to read them. One that is so far behind is lost.
pub const MAX_UNHEARD: usize = 2048;
/// After so many messages without an answer it is said that they have come, so that the other side need not keep them.
const TELL_AFTER: u32 = 16;
/// A way that has not brought for so long what another has is given up, and called again. The kernel repeats what was lost after 0.2, 0.6 and 1.4 seconds.
pub const LATE: Duration = Duration::from_secs(2);

/// Why a way is given up: the other side does not go by what was agreed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The message has no place.
    #[error(transparent)]
    Lacks(#[from] Lacks),
    /// One before it is missing.
    #[error("a message is missing before number {0}")]
    Gap(u64),
    /// It has heard what was not said.
    #[error("it has heard message {0}, which was not said")]
    Unsaid(u64),
}

/// The other side has not heard what was said for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FarBehind;

/// This side of a link.
#[derive(Debug, Default)]
pub struct Link {
    /// What the other side may lack, the oldest first, with its number.
    unheard: VecDeque<(u64, List)>,
    said: u64,
    taken: u64,
    /// How many were taken since the other side was told.
    untold: u32,
    ways: Vec<Way>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Way {
    is_up: bool,
    /// The highest number that has come over it.
    brought: u64,
    /// One that has come over another way and not over this one, and when.
    owes: Option<(u64, Instant)>,
}

impl Link {
    /// A link that may have so many ways, and has none yet.
    pub fn new(ways: usize) -> Self {
        Self { ways: alloc::vec![Way::default(); ways], ..Self::default() }
    }

    /// Whether a way is up.
    pub fn has(&self, way: usize) -> bool {
        self.ways.get(way).is_some_and(|way| way.is_up)
    }

    /// Whether any is.
    pub fn is_up(&self) -> bool {
        self.ways.iter().any(|way| way.is_up)
    }

    /// A way is up; what is to be said over it first.
    pub fn join(&mut self, way: usize) -> Vec<List> {
        let Some(way) = self.ways.get_mut(way) else { return Vec::new() };
        *way = Way { is_up: true, brought: self.taken, owes: None };
        self.unheard.iter().map(|(number, message)| placed(message, Some(*number), self.taken)).collect()
    }

    /// A way is gone.
    pub fn lose(&mut self, way: usize) {
        self.ways.get_mut(way).into_iter().for_each(|way| *way = Way::default());
    }

    /// What to say over every way that is up.
    ///
    /// # Errors
    /// The other side does not hear: the link is lost.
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

    /// Something has come over a way; the message, if it is the first copy.
    ///
    /// # Errors
    /// The way is to be given up.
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

    /// That much has come, when it is time to say so without anything else.
    pub fn receipt(&mut self) -> Option<List> {
        let is_due = self.untold >= TELL_AFTER;
        is_due.then(|| {
            self.untold = 0;
            placed(&List::new(), None, self.taken)
        })
    }

    /// A way that is up and brings nothing, while another does.
    pub fn late(&self, now: Instant) -> Option<usize> {
        self.ways.iter().position(|way| way.owes.is_some_and(|(_, since)| now.since(since) >= LATE))
    }

    /// When to look for one.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.ways.iter().filter_map(|way| way.owes.map(|(_, since)| since + LATE)).min()
    }
}

fn placed(message: &List, number: Option<u64>, heard: u64) -> List {
    Place { number, heard }.add_to(message.clone())
}

#[cfg(test)]
mod tests;
