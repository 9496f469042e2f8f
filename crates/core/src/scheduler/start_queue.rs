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
pub(crate) enum QueueState {
    /// The resource needs no start slot.
    #[default]
    Idle,
    /// The resource is waiting for a start slot.
    Queued(QueueRank),
    /// The resource holds a start slot and is being started.
    Taken,
}

/// The sort key of a queued resource; the lowest goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueRank {
    /// The number of slots that the resource has used without success. A resource that cannot get the lease must not
    /// block those that can, whatever its weight.
    pub(crate) failed_attempts: u32,
    pub(crate) weight: Reverse<i32>,
}

/// The resources that hold or wait for a start slot, by their index in the resource list, which is in configuration
/// order.
#[derive(Debug, Default)]
pub(crate) struct StartQueue {
    taken: BTreeSet<usize>,
    waiting: BTreeSet<(QueueRank, usize)>,
    /// The queued resources that have not been notified that they must wait.
    unnotified: BTreeSet<usize>,
}

impl StartQueue {
    /// Records that the resource at this index has changed its state.
    pub(crate) fn update(&mut self, at: usize, old: QueueState, new: QueueState) {
        if old == new {
            return;
        }
        match old {
            QueueState::Idle => {}
            QueueState::Queued(rank) => _ = self.waiting.remove(&(rank, at)),
            QueueState::Taken => _ = self.taken.remove(&at),
        }
        match new {
            QueueState::Idle => {}
            QueueState::Queued(rank) => _ = self.waiting.insert((rank, at)),
            QueueState::Taken => _ = self.taken.insert(at),
        }
        match (old, new) {
            (QueueState::Queued(_), QueueState::Queued(_)) => {}
            (_, QueueState::Queued(_)) => _ = self.unnotified.insert(at),
            _ => _ = self.unnotified.remove(&at),
        }
    }

    /// Returns the next queued resource if fewer than `limit` slots are taken.
    pub(crate) fn next(&self, limit: u32) -> Option<usize> {
        let is_free = self.taken.len() < usize::try_from(limit).unwrap_or(usize::MAX);
        self.waiting.first().filter(|_| is_free).map(|(_, at)| *at)
    }

    /// Returns a queued resource that has not been notified that it must wait.
    pub(crate) fn take_unnotified(&mut self) -> Option<usize> {
        self.unnotified.pop_first()
    }

    /// Describes why the queued resources are waiting.
    pub(crate) fn describe_wait(&self, limit: u32) -> String {
        match self.taken.len() {
            1 => format!("queued to start: 1 resource is being started (max_hooks {limit})"),
            many => format!("queued to start: {many} resources are being started (max_hooks {limit})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const fn queued(failed_attempts: u32, weight: i32) -> QueueState {
        QueueState::Queued(QueueRank { failed_attempts, weight: Reverse(weight) })
    }

    /// Builds a queue with the given states, in configuration order.
    fn queue_of(stages: &[QueueState]) -> StartQueue {
        let mut queue = StartQueue::default();
        stages.iter().enumerate().for_each(|(at, stage)| queue.update(at, QueueState::Idle, *stage));
        queue
    }

    /// Assigns all free slots and returns the order of assignment.
    fn assign_slots(queue: &mut StartQueue, stages: &mut [QueueState], limit: u32) -> Vec<usize> {
        let mut given = Vec::new();
        while let Some(at) = queue.next(limit) {
            queue.update(at, stages[at], QueueState::Taken);
            stages[at] = QueueState::Taken;
            given.push(at);
        }
        given
    }

    #[test]
    fn highest_weight_goes_first_then_configuration_order() {
        let mut stages = [queued(0, 0), queued(0, 5), queued(0, -5), queued(0, 5), queued(0, 0)];
        let mut queue = queue_of(&stages);
        assert_eq!(assign_slots(&mut queue, &mut stages, 10), [1, 3, 0, 4, 2]);
    }

    #[test]
    fn slots_are_limited_and_a_freed_slot_goes_to_the_next_resource() {
        let mut stages = [queued(0, 0); 5];
        let mut queue = queue_of(&stages);
        assert_eq!(assign_slots(&mut queue, &mut stages, 2), [0, 1]);
        assert_eq!(assign_slots(&mut queue, &mut stages, 2), [0; 0]);
        queue.update(1, QueueState::Taken, QueueState::Idle);
        assert_eq!(assign_slots(&mut queue, &mut stages, 2), [2]);
        // Lowering the limit does not take a slot away from any resource.
        assert_eq!(assign_slots(&mut queue, &mut stages, 1), [0; 0]);
        assert_eq!(assign_slots(&mut queue, &mut stages, 4), [3, 4]);
    }

    #[test]
    fn resource_with_failed_attempts_goes_after_those_without() {
        let mut stages = [queued(1, 9), queued(0, 0), queued(2, 99)];
        let mut queue = queue_of(&stages);
        assert_eq!(assign_slots(&mut queue, &mut stages, 10), [1, 0, 2]);
    }

    #[test]
    fn resource_that_leaves_the_queue_is_skipped() {
        let mut stages = [queued(0, 1), queued(0, 0)];
        let mut queue = queue_of(&stages);
        queue.update(0, stages[0], QueueState::Idle);
        assert_eq!(assign_slots(&mut queue, &mut stages, 1), [1]);
    }

    #[test]
    fn queued_resource_is_notified_once() {
        let mut stages = [queued(0, 1), queued(0, 0), queued(0, 0)];
        let mut queue = queue_of(&stages);
        assign_slots(&mut queue, &mut stages, 1);
        queue.update(1, stages[1], queued(0, 7));
        assert_eq!(
            (queue.take_unnotified(), queue.take_unnotified(), queue.take_unnotified()),
            (Some(1), Some(2), None)
        );
        assert_eq!(queue.describe_wait(1), "queued to start: 1 resource is being started (max_hooks 1)");
    }
}
