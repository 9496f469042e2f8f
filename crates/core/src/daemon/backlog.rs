//! The calls of `status` that are under way for calm resources. They are started in their order, one for each guardian at most, so on a machine that
//! cannot keep up each is called less often by itself. Decides whether a call that is late waits for the machine, or may hang: to wake a thousand
//! guardians because the machine is busy would cost their leases.

use hashbrown::HashMap;

use super::ids::WorkerId;
use crate::time::{Duration, Instant};

/// Any machine starts so many within a heartbeat, and bears that their guardians wake.
const FEW: usize = 32;
/// When no call has ended for so long, all of them hang.
const STALL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// By their numbers, which grow.
    calls: HashMap<u64, WorkerId>,
    last: u64,
    /// The highest number that has ended: all below it have been started.
    reached: u64,
    ended_at: Instant,
}

impl Backlog {
    /// One more call; its number.
    pub(crate) fn add(&mut self, worker: WorkerId) -> u64 {
        self.last += 1;
        self.calls.insert(self.last, worker);
        self.last
    }

    /// A call has ended; for whom it was.
    pub(crate) fn end(&mut self, now: Instant, call: u64) -> Option<WorkerId> {
        (self.reached, self.ended_at) = (self.reached.max(call), now);
        self.calls.remove(&call)
    }

    /// Whether a call waits behind many others, which get on.
    pub(crate) fn holds_up(&self, now: Instant, call: u64) -> bool {
        self.calls.len() > FEW && call > self.reached && now.since(self.ended_at) < STALL
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, s};

    #[test]
    fn a_call_waits_for_the_machine_while_many_before_it_get_on() {
        let mut backlog = Backlog::default();
        (1..=100).for_each(|call| assert_eq!(backlog.add(WorkerId(call)), call));
        assert_eq!(backlog.end(START, 2), Some(WorkerId(2)));
        assert!(backlog.holds_up(START + s(9), 100));
        assert!(!backlog.holds_up(START, 1), "a later one has ended");
        assert!(!backlog.holds_up(START + s(10), 100), "none gets on");
        (3..80).for_each(|call| _ = backlog.end(START, call));
        assert!(!backlog.holds_up(START, 100), "few are left");
    }
}
