//! The start queue. A failover of a whole node must not start all its resources at once, so only `max_hooks` resources
//! hold a start slot at a time. The others are queued by descending `weight`, and in configuration order if their
//! weights are equal.
//!
//! This module decides which resource gets the next slot. Each supervisor decides whether its resource needs a slot and
//! when it is done with it. The queue never makes a resource stop or release anything.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use core::cmp::Reverse;

/// The state of one resource in the start queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The resource needs no start slot.
    #[default]
    Idle,
    /// The resource is waiting for a start slot.
    Waits(Rank),
    /// The resource holds a start slot and is being started.
    Taken,
}

/// The sort key of a queued resource; the lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The number of slots that the resource has used without success. A resource that cannot get the lease must not
    /// block those that can, whatever its weight.
    pub(crate) in_vain: u32,
    pub(crate) weight: Reverse<i32>,
}

/// The resources that hold or wait for a start slot, by their index in the resource list, which is in configuration
/// order.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    taken: BTreeSet<usize>,
    waiting: BTreeSet<(Rank, usize)>,
    /// The queued resources that have not been notified that they must wait.
    untold: BTreeSet<usize>,
}

impl Turns {
    /// Records that the resource at this index has changed its state.
    pub(crate) fn note(&mut self, at: usize, old: Stage, new: Stage) {
        if old == new {
            return;
        }
        match old {
            Stage::Idle => {}
            Stage::Waits(rank) => _ = self.waiting.remove(&(rank, at)),
            Stage::Taken => _ = self.taken.remove(&at),
        }
        match new {
            Stage::Idle => {}
            Stage::Waits(rank) => _ = self.waiting.insert((rank, at)),
            Stage::Taken => _ = self.taken.insert(at),
        }
        match (old, new) {
            (Stage::Waits(_), Stage::Waits(_)) => {}
            (_, Stage::Waits(_)) => _ = self.untold.insert(at),
            _ => _ = self.untold.remove(&at),
        }
    }

    /// Returns the next queued resource if fewer than `limit` slots are taken.
    pub(crate) fn next(&self, limit: u32) -> Option<usize> {
        let is_free = self.taken.len() < usize::try_from(limit).unwrap_or(usize::MAX);
        self.waiting.first().filter(|_| is_free).map(|(_, at)| *at)
    }

    /// Returns a queued resource that has not been notified that it must wait.
    pub(crate) fn take_untold(&mut self) -> Option<usize> {
        self.untold.pop_first()
    }

    /// Describes why the queued resources are waiting.
    pub(crate) fn told(&self, limit: u32) -> String {
        match self.taken.len() {
            1 => format!("waiting for its turn: 1 resource is being started (max_hooks {limit})"),
            many => format!("waiting for its turn: {many} resources are being started (max_hooks {limit})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const fn waits(in_vain: u32, weight: i32) -> Stage {
        Stage::Waits(Rank { in_vain, weight: Reverse(weight) })
    }

    /// Builds a queue with the given states, in configuration order.
    fn of(stages: &[Stage]) -> Turns {
        let mut turns = Turns::default();
        stages.iter().enumerate().for_each(|(at, stage)| turns.note(at, Stage::Idle, *stage));
        turns
    }

    /// Assigns all free slots and returns the order of assignment.
    fn give(turns: &mut Turns, stages: &mut [Stage], limit: u32) -> Vec<usize> {
        let mut given = Vec::new();
        while let Some(at) = turns.next(limit) {
            turns.note(at, stages[at], Stage::Taken);
            stages[at] = Stage::Taken;
            given.push(at);
        }
        given
    }

    #[test]
    fn the_highest_weight_is_first_then_the_order_of_the_file() {
        let mut stages = [waits(0, 0), waits(0, 5), waits(0, -5), waits(0, 5), waits(0, 0)];
        let mut turns = of(&stages);
        assert_eq!(give(&mut turns, &mut stages, 10), [1, 3, 0, 4, 2]);
    }

    #[test]
    fn no_more_than_the_limit_have_a_turn_and_one_that_ends_is_given_to_the_next() {
        let mut stages = [waits(0, 0); 5];
        let mut turns = of(&stages);
        assert_eq!(give(&mut turns, &mut stages, 2), [0, 1]);
        assert_eq!(give(&mut turns, &mut stages, 2), [0; 0]);
        turns.note(1, Stage::Taken, Stage::Idle);
        assert_eq!(give(&mut turns, &mut stages, 2), [2]);
        // Lowering the limit does not take a slot away from any resource.
        assert_eq!(give(&mut turns, &mut stages, 1), [0; 0]);
        assert_eq!(give(&mut turns, &mut stages, 4), [3, 4]);
    }

    #[test]
    fn who_had_a_turn_in_vain_comes_after_those_that_had_none() {
        let mut stages = [waits(1, 9), waits(0, 0), waits(2, 99)];
        let mut turns = of(&stages);
        assert_eq!(give(&mut turns, &mut stages, 10), [1, 0, 2]);
    }

    #[test]
    fn one_that_does_not_want_its_turn_any_more_is_passed_over() {
        let mut stages = [waits(0, 1), waits(0, 0)];
        let mut turns = of(&stages);
        turns.note(0, stages[0], Stage::Idle);
        assert_eq!(give(&mut turns, &mut stages, 1), [1]);
    }

    #[test]
    fn who_waits_is_told_so_once() {
        let mut stages = [waits(0, 1), waits(0, 0), waits(0, 0)];
        let mut turns = of(&stages);
        give(&mut turns, &mut stages, 1);
        turns.note(1, stages[1], waits(0, 7));
        assert_eq!((turns.take_untold(), turns.take_untold(), turns.take_untold()), (Some(1), Some(2), None));
        assert_eq!(turns.told(1), "waiting for its turn: 1 resource is being started (max_hooks 1)");
    }
}
