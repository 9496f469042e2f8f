//! The progress of the request that a standby is receiving, for the operator. No I/O.

use std::time::Duration;

use hastmon_replica::human_bytes;

use super::key::Key;
use super::wire::Header;

/// A request is shown once it has lasted this long. Shorter ones are routine.
const SHOWN_AFTER: Duration = Duration::from_secs(2);
/// The end of a request is far if it would take this long, at a rate that was measured for half of that time.
const FAR: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct Progress {
    /// The file that is arriving, its size, and the end of its last run.
    pub(super) key: Key,
    size: u64,
    position: u64,
    /// See [`Header::queued`].
    queued: u64,
    /// When the first file of the request began.
    began: Duration,
    /// The bytes that have arrived in this request, and the total size of its earlier files. The second includes
    /// unchanged blocks, which are not sent.
    received: u64,
    passed: u64,
}

impl Progress {
    /// The progress when the next file begins.
    pub(super) fn next(earlier: Option<Self>, header: &Header, now: Duration) -> Self {
        let (began, received, passed) =
            earlier.map_or((now, 0, 0), |it| (it.began, it.received, it.passed.saturating_add(it.size)));
        Self { key: header.key.clone(), size: header.size, position: 0, queued: header.queued, began, received, passed }
    }

    /// Counts a run of the file that ends at `end`, and has brought this many bytes.
    pub(super) const fn add_run(&mut self, end: u64, bytes: u64) {
        (self.position, self.received) = (end, self.received.saturating_add(bytes));
    }

    pub(super) const fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.began)
    }

    /// The bytes that are left. This is an upper bound, because the standby may have some of the remaining blocks.
    const fn left(&self) -> u64 {
        self.size.saturating_sub(self.position).saturating_add(self.queued)
    }

    fn rate(&self, bytes: u64, now: Duration) -> u64 {
        u64::try_from(u128::from(bytes) * 1000 / self.age(now).as_millis().max(1)).unwrap_or(u64::MAX)
    }

    /// Whether the rest would keep a stopped service down for long.
    pub(super) fn is_end_far(&self, now: Duration) -> bool {
        let rate = self.rate(self.passed.saturating_add(self.position), now);
        self.age(now) >= FAR / 2 && self.left() > rate.saturating_mul(FAR.as_secs())
    }

    /// The text for a request that has lasted for a while. `path` is that of the file.
    pub(super) fn describe(&self, path: &str, now: Duration) -> Option<String> {
        let others = if self.queued > 0 { " and further files" } else { "" };
        let (left, rate) = (human_bytes(self.left()), human_bytes(self.rate(self.received, now)));
        (self.age(now) >= SHOWN_AFTER).then(|| format!("receiving {path}{others}, with up to {left} left, at {rate}/s"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rest_and_rate_are_shown_and_decide_whether_the_end_is_far() {
        let (size, seconds) = (100 << 20, Duration::from_secs);
        let (key, began) = (Key::default(), Duration::ZERO);
        let mut progress = Progress { key, size, position: 0, queued: 5 << 20, began, received: 0, passed: 0 };
        progress.add_run(10 << 20, 10 << 20);
        assert_eq!(progress.describe("/f", seconds(1)), None);
        let text = progress.describe("/f", seconds(10)).unwrap();
        assert_eq!(text, "receiving /f and further files, with up to 95.0 MB left, at 1.0 MB/s");
        assert!(progress.is_end_far(seconds(10)) && !progress.is_end_far(seconds(9)));
        // Few blocks have changed, so the file is passed quickly.
        progress.add_run(90 << 20, 4096);
        assert!(!progress.is_end_far(seconds(11)));
    }
}
