//! Limits how much of a stream is on its way. TCP alone fills the queue of a slow link, and heartbeats would then wait
//! in that queue for seconds. The window shrinks when acknowledgements get slower, as in LEDBAT (RFC 6817).

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::time::Instant;

/// The delay that a stream may add to its link. It is far below a lease, and above the pauses of a busy host.
const TARGET_DELAY: Duration = Duration::from_millis(50);
/// The first and smallest window, in bytes. It takes 65 ms at 1 Mbit/s.
const MIN_SIZE: usize = 8 << 10;
/// The largest window, in bytes. It fills 1 Gbit/s at a round trip of 30 ms.
const MAX_SIZE: usize = 4 << 20;
/// The most pieces on their way. This bounds the receiver's memory.
pub(super) const MAX_PIECES: usize = 128;
/// After a pause of this length the link may have changed, so it is measured again.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The sender's account of one direction.
#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    /// The time and size of each unacknowledged piece.
    pieces: VecDeque<(Instant, usize)>,
    /// The sum of those sizes.
    used: usize,
    /// The shortest round trip, which is taken for that of the idle link.
    shortest: Duration,
    acknowledged_at: Instant,
}

impl Window {
    pub(super) const fn new(now: Instant) -> Self {
        Self { size: MIN_SIZE, pieces: VecDeque::new(), used: 0, shortest: Duration::MAX, acknowledged_at: now }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The most bytes that the next piece may have. Zero means that the sender must wait.
    pub(super) fn room(&mut self, now: Instant) -> usize {
        if self.is_empty() && now.since(self.acknowledged_at) > FORGET_AFTER {
            *self = Self::new(now);
        }
        // With several pieces in a window, the link is busy while an acknowledgement returns.
        if self.used < self.size && self.pieces.len() < MAX_PIECES { self.size / 4 } else { 0 }
    }

    pub(super) fn on_sent(&mut self, now: Instant, bytes: usize) {
        self.pieces.push_back((now, bytes));
        self.used += bytes;
    }

    /// Handles the acknowledgement of the oldest piece. The window changes by at most half in one round trip.
    pub(super) fn on_acknowledged(&mut self, now: Instant) {
        let Some((sent_at, bytes)) = self.pieces.pop_front() else { return };
        let round_trip = now.since(sent_at);
        self.shortest = self.shortest.min(round_trip);
        if round_trip > self.shortest + TARGET_DELAY {
            self.size = self.size.saturating_sub(bytes / 2).max(MIN_SIZE);
        } else if self.used >= self.size / 2 {
            self.size = (self.size + bytes / 2).min(MAX_SIZE);
        }
        self.used -= bytes;
        self.acknowledged_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends for ten seconds over a link with an endless queue. Returns the used share of the link in percent, and the
    /// longest wait in its queue.
    fn saturate(window: &mut Window, begin: Instant, mbits: u64, round_trip_ms: u64) -> (u128, Duration) {
        let (mut now, mut free_at, mut acknowledgements) = (begin, begin, VecDeque::new());
        let (mut busy, mut longest) = (Duration::ZERO, Duration::ZERO);
        loop {
            let bytes = window.room(now).min(65_000);
            if bytes > 0 && now.since(begin) < Duration::from_secs(10) {
                let takes = Duration::from_nanos(bytes as u64 * 8000 / mbits);
                free_at = free_at.max(now) + takes;
                (busy, longest) = (busy + takes, longest.max(free_at.since(now)));
                window.on_sent(now, bytes);
                acknowledgements.push_back(free_at + Duration::from_millis(round_trip_ms));
            } else if let Some(next) = acknowledgements.pop_front() {
                now = next;
                window.on_acknowledged(now);
            } else {
                return (100 * busy.as_nanos() / now.since(begin).as_nanos(), longest);
            }
        }
    }

    #[test]
    fn stream_fills_each_link_but_not_its_queue() {
        let mut now = Instant::from_nanos(0);
        let mut window = Window::new(now);
        for (mbits, round_trip_ms) in [(1000, 1), (1, 1), (1, 40), (10, 1), (100, 40)] {
            now = now + Duration::from_secs(60);
            let (share, wait) = saturate(&mut window, now, mbits, round_trip_ms);
            assert!(share >= 90 && wait < Duration::from_millis(200), "{mbits} Mbit/s: {share} %, {wait:?}");
        }
    }
}
