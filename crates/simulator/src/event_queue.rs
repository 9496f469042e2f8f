//! The queue of future events, ordered by time. Events with the same time keep the order in which they were added.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// True time since the start of the simulation, independent of any host's clock.
pub(crate) type Time = Duration;

type Entry = (Time, u64, usize);

#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    /// Entries of (time, sequence number, slot of the event). Events are stored separately because they are large and a
    /// heap moves its entries often.
    queue: BinaryHeap<Reverse<Entry>>,
    /// Entries that were already due when they were added, about half of all. They arrive in order and need no heap.
    immediate: VecDeque<Entry>,
    now: Time,
    slots: Vec<Option<T>>,
    free: Vec<usize>,
    next: u64,
}

impl<T> EventQueue<T> {
    pub(crate) const fn new() -> Self {
        Self {
            queue: BinaryHeap::new(),
            immediate: VecDeque::new(),
            now: Time::ZERO,
            slots: Vec::new(),
            free: Vec::new(),
            next: 0,
        }
    }

    pub(crate) fn add(&mut self, at: Time, event: T) {
        self.next += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        let entry = (at, self.next, slot);
        if at == self.now { self.immediate.push_back(entry) } else { self.queue.push(Reverse(entry)) }
    }

    /// Removes and returns the next event, unless it is due after `until`.
    pub(crate) fn next(&mut self, until: Time) -> Option<(Time, T)> {
        let firsts = self.immediate.front().into_iter().chain(self.queue.peek().map(|first| &first.0));
        let first @ (at, _, slot) = *firsts.min().filter(|(at, ..)| *at <= until)?;
        if self.immediate.front() == Some(&first) {
            _ = self.immediate.pop_front()
        } else {
            _ = self.queue.pop()
        }
        self.now = self.now.max(at);
        self.free.push(slot);
        Some((at, self.slots[slot].take()?))
    }
}
