//! The progress of the files that a standby is receiving, for the operator and for a switchover. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_replica::{Unit, human_bytes};

use super::key::Key;

/// A request is shown, and its rate is trusted, once it has lasted this long. Shorter ones are routine.
const SHOWN_AFTER: Duration = Duration::from_secs(2);
/// A switchover waits while the rest of a request would take longer than this, because clients would wait for it.
const MAX_REST: Duration = Duration::from_secs(20);
/// Waiting does not help against files that change faster than they can be sent. A switchover stops the service for
/// them if they take at most this long, which leaves a third of the time limit for the last round unused.
const MAX_REPEATED: Duration = Duration::from_secs(60);
/// A file's transfer is slow if it takes this long.
const SLOW: Duration = Duration::from_secs(1);
/// The rate of an interrupted transfer is trusted once it has passed this much of the file.
const MIN_MEASURED_BYTES: u64 = 512 << 10;
/// At most this many slow files are remembered. So many would exceed [`MAX_REPEATED`] anyway.
const MAX_SLOW_FILES: usize = 64;

fn rate(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1000 / time.as_millis().max(1)).unwrap_or(u64::MAX)
}

/// The progress of one request.
#[derive(Default)]
pub(super) struct Progress {
    /// The file that is arriving, its size, and the end of its last run.
    pub(super) key: Key,
    size: u64,
    position: u64,
    /// The size of the files that follow in this round, if the primary has counted it.
    queued: u64,
    /// When the first file of the request began, and when the present one did.
    began: Duration,
    file_began: Duration,
    /// The bytes that have arrived in this request.
    received: u64,
    /// The bytes that the primary has read of the request's earlier files. Unchanged blocks count, but are not sent.
    passed: u64,
    /// The files of this request that have arrived.
    files: u64,
}

impl Progress {
    pub(super) const fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.began)
    }

    /// The bytes that are left. This is an upper bound, because the standby may have some of the remaining blocks.
    const fn left(&self) -> u64 {
        self.size.saturating_sub(self.position).saturating_add(self.queued)
    }

    /// Whether the rest would keep a stopped service down for long.
    fn is_end_far(&self, now: Duration) -> bool {
        let rate = rate(self.passed.saturating_add(self.position), self.age(now));
        self.age(now) >= SHOWN_AFTER && self.left() > rate.saturating_mul(MAX_REST.as_secs())
    }

    /// The text for a request that has lasted for a while. `path` is that of the file.
    pub(super) fn describe(&self, path: &str, now: Duration) -> Option<String> {
        let others = if self.queued > 0 { " and further files" } else { "" };
        let (left, rate) = (human_bytes(self.left()), human_bytes(rate(self.received, self.age(now))));
        (self.age(now) >= SHOWN_AFTER).then(|| format!("receiving {path}{others}, with up to {left} left, at {rate}/s"))
    }
}

/// A file whose last transfer was slow.
pub(super) struct SlowFile {
    size: u64,
    /// The time of that transfer. If it was interrupted, this is an estimate for the whole file.
    time: Duration,
    /// The transfer before it was slow too, so the file changes faster than it can be sent.
    is_repeated: bool,
}

impl SlowFile {
    /// The end of the warning about this file.
    pub(super) fn describe(&self, path: &str) -> String {
        let (size, rate) = (human_bytes(self.size), human_bytes(rate(self.size, self.time)));
        format!(
            "{path} changes faster than it can be sent: its {size} take {} s at {rate}/s. Exclude it, or stop the \
             program that writes it",
            self.time.as_secs()
        )
    }
}

/// The transfers since a standby has last installed a moment or a piece. They can span many requests.
#[derive(Default)]
pub(super) struct Transfers {
    /// The running request, once its first file has begun.
    pub(super) request: Option<Progress>,
    slow: BTreeMap<Key, SlowFile>,
}

impl Transfers {
    pub(super) fn begin_file(&mut self, key: &Key, size: u64, queued: u64, now: Duration) {
        let earlier = self.request.take().unwrap_or_else(|| Progress { began: now, ..Progress::default() });
        let passed = earlier.passed.saturating_add(earlier.position);
        self.request =
            Some(Progress { key: key.clone(), size, position: 0, queued, file_began: now, passed, ..earlier });
    }

    /// Counts a run of the present file that ends at `end`, and has brought this many bytes.
    pub(super) const fn add_run(&mut self, end: u64, bytes: u64) {
        if let Some(request) = &mut self.request {
            (request.position, request.received) = (end, request.received.saturating_add(bytes));
        }
    }

    /// Ends the present file. Its transfer is not complete if the primary's file was deleted or replaced meanwhile.
    pub(super) fn end_file(&mut self, is_complete: bool, now: Duration) {
        let Some(Progress { key, size, position, file_began, files, .. }) = &mut self.request else { return };
        let mut time = now.saturating_sub(*file_began);
        if is_complete {
            *position = *size;
            *files += 1;
        } else if *position >= MIN_MEASURED_BYTES {
            time = Duration::from_secs(*size / rate(*position, time).max(1)).max(time);
        }
        let is_repeated = self.slow.contains_key(key);
        if time >= SLOW && (is_repeated || self.slow.len() < MAX_SLOW_FILES) {
            self.slow.insert(key.clone(), SlowFile { size: *size, time, is_repeated });
        } else if is_complete {
            self.slow.remove(key);
        }
    }

    /// The files that have arrived, of which `installed` did so in earlier requests.
    pub(super) fn files(&self, installed: u64) -> u64 {
        installed.saturating_add(self.request.as_ref().map_or(0, |request| request.files))
    }

    /// How far a first copy of `total` files has come. While one file takes long, its bytes say more.
    pub(super) fn first_copy(&self, installed: u64, total: u64, now: Duration) -> Option<hastmon_replica::Progress> {
        match &self.request {
            Some(file) if file.position < file.size && now.saturating_sub(file.file_began) >= SHOWN_AFTER => {
                Some(hastmon_replica::Progress::bytes(file.position, file.size))
            }
            _ if installed >= total => None,
            _ => Some(hastmon_replica::Progress { done: self.files(installed).min(total), total, unit: Unit::Files }),
        }
    }

    /// Forgets a file that the primary no longer has.
    pub(super) fn remove(&mut self, key: &Key) {
        self.slow.remove(key);
    }

    fn repeated(&self) -> impl Iterator<Item = (&Key, &SlowFile)> {
        self.slow.iter().filter(|(_, file)| file.is_repeated)
    }

    /// Whether some file changes faster than it can be sent. No moment is found then while the service runs.
    pub(super) fn has_repeated_file(&self) -> bool {
        self.repeated().next().is_some()
    }

    /// The slowest of the files that change faster than they can be sent, if those take too long for a switchover.
    pub(super) fn too_slow_file(&self) -> Option<(&Key, &SlowFile)> {
        let total = self.repeated().fold(Duration::ZERO, |sum, (_, file)| sum.saturating_add(file.time));
        if total > MAX_REPEATED { self.repeated().max_by_key(|(_, file)| file.time) } else { None }
    }

    /// Whether a switchover must not stop the service now, because too much would be left to send.
    pub(super) fn is_far_behind(&self, now: Duration) -> bool {
        let is_worth_waiting =
            |request: &Progress| request.is_end_far(now) && self.repeated().all(|(key, _)| *key != request.key);
        self.too_slow_file().is_some() || self.request.as_ref().is_some_and(is_worth_waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn rest_and_rate_are_shown_and_decide_whether_the_end_is_far() {
        let mut transfers = Transfers::default();
        transfers.begin_file(&Key::default(), 100 << 20, 5 << 20, Duration::ZERO);
        transfers.add_run(10 << 20, 10 << 20);
        let text = |at| transfers.request.as_ref().unwrap().describe("/f", seconds(at));
        assert_eq!(text(1), None);
        assert_eq!(text(10).unwrap(), "receiving /f and further files, with up to 95.0 MB left, at 1.0 MB/s");
        assert!(transfers.is_far_behind(seconds(10)) && transfers.is_far_behind(seconds(3)));
        // Few blocks have changed, so the file is passed quickly.
        transfers.add_run(90 << 20, 4096);
        assert!(!transfers.is_far_behind(seconds(11)));
    }

    #[test]
    fn first_copy_counts_files_before_they_are_installed_and_the_bytes_of_a_slow_one() {
        let mut transfers = Transfers::default();
        transfers.begin_file(&Key::default(), 10, 0, seconds(0));
        transfers.end_file(true, seconds(0));
        transfers.begin_file(&Key::default(), 1000, 0, seconds(0));
        transfers.add_run(300, 300);
        let shown = |at| transfers.first_copy(5, 9, seconds(at)).map(|it| (it.done, it.total, it.unit));
        assert_eq!([1, 2].map(shown), [Some((6, 9, Unit::Files)), Some((300, 1000, Unit::Bytes))]);
    }

    /// Two requests each get 5 MB of a file in 5 s, before it is replaced.
    fn replaced_twice(key: &Key, size: u64) -> Transfers {
        let mut transfers = Transfers::default();
        for start in [0, 10] {
            assert!(!transfers.has_repeated_file());
            transfers.begin_file(key, size, 0, seconds(start));
            transfers.add_run(5 << 20, 5 << 20);
            transfers.end_file(false, seconds(start + 5));
            transfers.request = None;
        }
        transfers
    }

    #[test]
    fn file_that_is_replaced_again_and_again_gets_the_same_verdict_at_any_time() {
        let key = Key::default().join(b"dump");
        for (size, is_far) in [(50 << 20, false), (100 << 20, true)] {
            let mut transfers = replaced_twice(&key, size);
            assert!(transfers.has_repeated_file());
            assert_eq!(transfers.is_far_behind(seconds(16)), is_far);
            transfers.begin_file(&key, size, 0, seconds(20));
            for at in [0, 1, 4, 15] {
                transfers.add_run(at << 20, 0);
                assert_eq!(transfers.is_far_behind(seconds(20 + at)), is_far, "{size} at {at}");
            }
        }
    }

    #[test]
    fn file_that_is_too_slow_is_named_until_it_is_gone_or_has_only_small_changes() {
        let key = Key::default().join(b"dump");
        let mut transfers = replaced_twice(&key, 100 << 20);
        let text = transfers.too_slow_file().unwrap().1.describe("/dump");
        assert!(text.starts_with("/dump changes faster than") && text.contains("100 s at 1.0 MB/s"), "{text}");
        transfers.begin_file(&key, 100 << 20, 0, seconds(20));
        transfers.end_file(true, seconds(20));
        assert!(!transfers.has_repeated_file() && !transfers.is_far_behind(seconds(30)));
        transfers = replaced_twice(&key, 100 << 20);
        transfers.remove(&key);
        assert!(!transfers.is_far_behind(seconds(30)));
    }
}
