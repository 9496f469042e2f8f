//! The queue of future events, ordered by time. Events with the same time keep the order in which they were added.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// True time since the start of the simulation, independent of any host's clock.
pub(crate) type Time = Duration;

type Entry = (Time, u64, usize);

#[derive(Debug)]
pub(crate) struct Agenda<T> {
    /// Entries of (time, sequence number, slot of the event). Events are stored separately because they are large and a
    /// heap moves its entries often.
    queue: BinaryHeap<Reverse<Entry>>,
    /// Entries that were already due when they were added, about half of all. They arrive in order and need no heap.
    at_once: VecDeque<Entry>,
    now: Time,
    places: Vec<Option<T>>,
    free: Vec<usize>,
    next: u64,
}

impl<T> Agenda<T> {
    pub(crate) const fn new() -> Self {
        Self {
            queue: BinaryHeap::new(),
            at_once: VecDeque::new(),
            now: Time::ZERO,
            places: Vec::new(),
            free: Vec::new(),
            next: 0,
        }
    }

    pub(crate) fn add(&mut self, at: Time, what: T) {
        self.next += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(what);
        let entry = (at, self.next, place);
        if at == self.now { self.at_once.push_back(entry) } else { self.queue.push(Reverse(entry)) }
    }

    /// Removes and returns the next event, unless it is due after `until`.
    pub(crate) fn next(&mut self, until: Time) -> Option<(Time, T)> {
        let firsts = self.at_once.front().into_iter().chain(self.queue.peek().map(|first| &first.0));
        let first @ (at, _, place) = *firsts.min().filter(|(at, ..)| *at <= until)?;
        if self.at_once.front() == Some(&first) {
            _ = self.at_once.pop_front()
        } else {
            _ = self.queue.pop()
        }
        self.now = self.now.max(at);
        self.free.push(place);
        Some((at, self.places[place].take()?))
    }
}
