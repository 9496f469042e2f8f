//! What is still to happen, in the order of time. What happens at the same moment happens in the order in which it was put here.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// True time: since the start of the simulation, on no host's clock.
pub(crate) type Time = Duration;

type Entry = (Time, u64, usize);

#[derive(Debug)]
pub(crate) struct Agenda<T> {
    /// When, in which order at that moment, and the place of what happens: it is large, and a heap moves its entries often.
    queue: BinaryHeap<Reverse<Entry>>,
    /// The same of what was due at once when it was put here, as every other thing is: it is in order without a heap.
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

    /// Takes the next thing that happens, unless that is after `until`.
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
