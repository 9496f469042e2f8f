//! Records in which parts of the replication stream clients have changed data. The stream also has pings, and nothing
//! can read it back, so two answers of the server are compared: its offset, and its count of changes.
//!
//! A record describes one replication ID, whose stream never changes. So it stays true for any later server.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use hastmon_replica::{ClientWrites, Report};
use hastmon_sys::files::{self, Replace, replace_file};
use hastmon_sys::program::now;
use serde::{Deserialize, Serialize};

use super::client::Info;

/// The file with the latest [`Stream`]. It is written at a demotion, and at most once in `SAVE_INTERVAL` after changes.
const FILE: &str = "redis-changes";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The most earlier streams that are kept. Each restart of a primary begins a stream.
const MAX_EARLIER: usize = 8;
/// The length of a ping in the stream. Every command that changes data is longer.
const PING_BYTES: u64 = 14;
/// The most periods that are kept. The older half is then merged in pairs.
const MAX_PERIODS: usize = 128;

/// A part of the stream that has changes, or may have some.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Period {
    begin: u64,
    end: u64,
    /// The changes that were counted, and whether those are all.
    count: u64,
    is_complete: bool,
    /// When its first and its last part were seen, in seconds since 1970.
    times: (u64, u64),
}

impl Period {
    const fn until(self, later: Self) -> Self {
        Self {
            begin: self.begin,
            end: later.end,
            count: self.count.saturating_add(later.count),
            is_complete: self.is_complete && later.is_complete,
            times: (self.times.0, later.times.1),
        }
    }
}

/// The stream from `begin` to `end` has no changes outside the periods.
#[derive(Default, Serialize, Deserialize)]
struct Stream {
    id: u64,
    begin: u64,
    end: u64,
    periods: Vec<Period>,
    /// The changes under this ID while the server had no backlog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unsent: Option<Unsent>,
    /// The streams of this node before this one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Self>,
}

/// The changes of a primary without a backlog. They advance no offset, and no other copy can have them.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Unsent {
    count: u64,
    /// The [`Counter::epoch`] of all answers, if the server has never saved. The count is then exact.
    epoch: Option<[u64; 3]>,
    /// The server refused writes at the last answer, so none came after it.
    is_final: bool,
    /// When the first and the last change were seen, in seconds since 1970.
    times: (u64, u64),
}

/// The count of changes of a server that receives none from a primary.
#[derive(Clone, Copy)]
struct Counter {
    /// The server and its saves. Each save lowers the count.
    epoch: [u64; 3],
    changes: u64,
    offset: u64,
}

impl Counter {
    /// Redis 6 does not count its saves.
    fn read(info: &Info) -> Option<Self> {
        let epoch = [info.id("run_id"), info.text("rdb_saves").parse().ok()?, info.number("rdb_last_save_time")];
        let changes = info.text("rdb_changes_since_last_save").parse().ok()?;
        let is_steady = !info.is_attached() && info.number("rdb_bgsave_in_progress") == 0;
        is_steady.then(|| Self { epoch, changes, offset: info.offset() })
    }
}

pub(super) struct Changes {
    path: PathBuf,
    stream: Stream,
    /// The count at the last answer, if the server was writable then.
    counter: Option<Counter>,
    was_writable: bool,
    /// The end of the last period or the unsent count at the last save, and when the next save may follow.
    saved: (Option<u64>, Duration),
}

impl Changes {
    pub(super) fn open(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let stream = serde_json::from_slice(&files::read(&path).unwrap_or_default()).unwrap_or_default();
        Self { path, stream, counter: None, was_writable: false, saved: Default::default() }
    }

    /// Takes in an answer of a server that has loaded its data.
    pub(super) fn observe(&mut self, info: &Info) {
        let (earlier, counter) = (self.counter.take(), Counter::read(info));
        if !info.has_backlog() && !info.is_writable() && !self.was_writable {
            return;
        }
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let (id, offset, stream) = (info.id("master_replid"), info.offset(), &mut self.stream);
        if id != stream.id {
            let mut last = std::mem::replace(stream, Stream { id, begin: offset, end: offset, ..Stream::default() });
            stream.earlier = std::mem::take(&mut last.earlier);
            stream.earlier.extend((last.end > last.begin || last.unsent.is_some()).then_some(last));
            stream.earlier.drain(..stream.earlier.len().saturating_sub(MAX_EARLIER));
        }
        if !info.has_backlog() {
            stream.count_unsent(counter, !info.is_writable(), time);
        } else if offset > stream.end {
            let count = match earlier.zip(counter) {
                _ if offset - stream.end <= PING_BYTES => Some(0),
                Some((old, new)) if old.epoch == new.epoch && old.offset == stream.end => {
                    new.changes.checked_sub(old.changes)
                }
                _ => None,
            };
            stream.extend(offset, count, time);
        }
        let changed_until = stream.periods.last().map(|period| period.end).or(stream.unsent.map(|it| it.count));
        let mut is_due = self.was_writable;
        if info.is_writable() {
            (self.counter, is_due) = (counter, changed_until != self.saved.0 && now() >= self.saved.1);
        }
        if is_due && let Ok(text) = serde_json::to_vec(stream) {
            self.saved = (changed_until, now() + SAVE_INTERVAL);
            // Without the file, the changes are unknown after a restart.
            let _ = replace_file(&self.path, text, Replace::UNSYNCED);
        }
        self.was_writable = info.is_writable();
    }

    /// The changes that the copy of this report has after the offset `after`.
    pub(super) fn since(&self, after: u64, copy: &Report) -> Option<ClientWrites> {
        let (until, branches) = (copy.position?, &copy.ancestry.branches);
        let is_complete = branches.first()?.begin <= after;
        let mut writes = ClientWrites { after, until, are_changes: true, is_complete, ..ClientWrites::default() };
        let mut end = until.offset;
        for branch in branches.iter().rev() {
            let begin = branch.begin.max(after);
            match self.stream.earlier.iter().chain([&self.stream]).rfind(|stream| branch.id == Some(stream.id)) {
                Some(Stream { unsent: Some(unsent), id, .. }) if branch.begin >= after => {
                    let is_watched = *id == self.stream.id && self.was_writable;
                    writes.is_complete &= unsent.epoch.is_some() && (unsent.is_final || is_watched);
                    if unsent.count > 0 {
                        writes.add(unsent.count, unsent.times.0);
                        writes.add(0, unsent.times.1);
                    }
                }
                _ if begin >= end => {}
                Some(stream) => stream.count(begin, end, &mut writes),
                None => writes.is_complete = false,
            }
            end = end.min(begin);
        }
        Some(writes)
    }
}

impl Stream {
    /// Adds the changes between two offsets.
    fn count(&self, begin: u64, end: u64, writes: &mut ClientWrites) {
        writes.is_complete &= self.begin <= begin && end <= self.end;
        for period in self.periods.iter().filter(|period| period.end > begin && period.begin < end) {
            let is_inside = period.begin >= begin && period.end <= end;
            writes.is_complete &= is_inside && period.is_complete;
            if is_inside && period.count > 0 {
                writes.add(period.count, period.times.0);
                writes.add(0, period.times.1);
            }
        }
    }

    /// Takes in an answer of a server without a backlog. It has had no primary, so it counts from its start.
    fn count_unsent(&mut self, counter: Option<Counter>, is_final: bool, time: u64) {
        let epoch = counter.map(|it| it.epoch).filter(|[_, saves, _]| *saves == 0);
        let unsent = self.unsent.get_or_insert(Unsent { count: 0, epoch, is_final, times: (time, time) });
        unsent.is_final = is_final;
        unsent.epoch.take_if(|known| Some(*known) != epoch);
        if let Some(Counter { changes, .. }) = counter
            && changes > unsent.count
        {
            unsent.times = (if unsent.count == 0 { time } else { unsent.times.0 }, time);
            unsent.count = changes;
        }
    }

    /// `count` is the number of changes up to `end`, if that is known.
    fn extend(&mut self, end: u64, count: Option<u64>, time: u64) {
        let begin = std::mem::replace(&mut self.end, end);
        if count == Some(0) {
            return;
        }
        if self.periods.len() >= MAX_PERIODS {
            let newer = self.periods.split_off(MAX_PERIODS / 2);
            let older = self.periods.as_chunks().0.iter().map(|[first, second]| first.until(*second));
            self.periods = older.chain(newer).collect();
        }
        let (count, is_complete) = (count.unwrap_or(0), count.is_some());
        self.periods.push(Period { begin, end, count, is_complete, times: (time, time) });
    }
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{Ancestry, Branch, Position};

    use super::*;

    fn answer(role: &str, offset: u64, changes: u64, saves: u64) -> Info {
        answer_of(7, role, offset, changes, saves)
    }

    fn answer_of(id: u64, role: &str, offset: u64, changes: u64, saves: u64) -> Info {
        Info::new(format!(
            "role:{role}\nrepl_backlog_active:1\nmaster_replid:{id:016}\nmaster_repl_offset:{offset}\n\
             rdb_changes_since_last_save:{changes}\nrdb_saves:{saves}\n"
        ))
    }

    fn since(changes: &Changes, after: u64, offset: u64) -> (u64, bool) {
        let ancestry =
            Ancestry { branches: vec![Branch { generation: 1, begin: 0, id: Some(7) }], ..Ancestry::default() };
        let copy = Report { position: Some(Position { generation: 1, offset }), ancestry, ..Report::default() };
        changes.since(after, &copy).map(|writes| (writes.count, writes.is_complete)).unwrap()
    }

    #[test]
    fn file_of_3728bba6_keeps_its_meaning() {
        let old = r#"{"id":7,"begin":100,"end":340,
            "periods":[{"begin":100,"end":200,"count":3,"is_complete":true,"times":[900,905]}]}"#;
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("redis-changes"), old).unwrap();
        let changes = Changes::open(directory.path());
        assert_eq!(since(&changes, 100, 340), (3, true));
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(changes.stream));
    }

    #[test]
    fn pings_are_no_changes_and_the_record_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut changes = Changes::open(directory.path());
        for (offset, count) in [(100, 5), (200, 8), (214, 8), (290, 8)] {
            changes.observe(&answer("master", offset, count, 0));
        }
        changes.observe(&answer("slave", 340, 8, 0));
        for changes in [changes, Changes::open(directory.path())] {
            let found = [(100, 340), (200, 340), (150, 340), (99, 340), (200, 341)].map(|(a, b)| since(&changes, a, b));
            assert_eq!(found, [(3, true), (0, true), (0, false), (3, false), (0, false)]);
        }
    }

    #[test]
    fn changes_are_counted_across_a_crash_and_the_next_promotion() {
        let directory = tempfile::tempdir().unwrap();
        let mut changes = Changes::open(directory.path());
        [(100, 0), (200, 3)]
            .into_iter()
            .for_each(|(offset, count)| changes.observe(&answer("master", offset, count, 0)));
        let mut changes = Changes::open(directory.path());
        for (offset, count) in [(200, 0), (300, 2)] {
            changes.observe(&answer_of(8, "master", offset, count, 0));
        }
        let branches = [(7, 0), (8, 200)].map(|(id, begin)| Branch { generation: id, begin, id: Some(id) }).into();
        let ancestry = Ancestry { branches, ..Ancestry::default() };
        let copy = Report { position: Some(Position { generation: 8, offset: 300 }), ancestry, ..Report::default() };
        assert_eq!(changes.since(100, &copy).map(|writes| (writes.count, writes.is_complete)), Some((5, true)));
    }

    #[test]
    fn save_or_primary_between_two_answers_can_hide_changes() {
        for (role, saves) in [("master", 1), ("slave", 0)] {
            let directory = tempfile::tempdir().unwrap();
            let mut changes = Changes::open(directory.path());
            changes.observe(&answer(role, 100, 0, 0));
            changes.observe(&answer(role, 117, 0, saves));
            assert_eq!(since(&changes, 100, 117), (0, false));
        }
    }

    #[test]
    fn primary_without_a_backlog_has_no_changes_only_if_it_was_watched_to_its_end_and_never_saved() {
        let counted = |answers: &[(&str, u64, u64)]| {
            let directory = tempfile::tempdir().unwrap();
            let mut changes = Changes::open(directory.path());
            for (role, count, saves) in answers {
                changes.observe(&Info::new(format!(
                    "role:{role}\nmaster_replid:{:016}\nrdb_changes_since_last_save:{count}\nrdb_saves:{saves}\n",
                    7
                )));
            }
            [since(&changes, 0, 1), since(&Changes::open(directory.path()), 0, 1)]
        };
        assert_eq!(counted(&[("master", 0, 0)]), [(0, true), (0, false)]);
        assert_eq!(counted(&[("master", 0, 0), ("slave", 0, 0)]), [(0, true); 2]);
        assert_eq!(counted(&[("master", 0, 0), ("slave", 2, 0)]), [(2, true); 2]);
        assert_eq!(counted(&[("master", 0, 0), ("master", 0, 1), ("slave", 0, 0)]), [(0, false); 2]);
    }

    #[test]
    fn long_record_is_bounded_and_loses_no_change() {
        let directory = tempfile::tempdir().unwrap();
        let mut changes = Changes::open(directory.path());
        (0..=1000).for_each(|count| changes.observe(&answer("master", 100 * count, count, 0)));
        assert!(changes.stream.periods.len() <= MAX_PERIODS);
        assert_eq!([0, 99_000].map(|after| since(&changes, after, 100_000)), [(1000, true), (10, true)]);
    }

    #[test]
    fn file_of_9f09a7a0_keeps_its_fields() {
        let old = r#"{"id":7,"begin":100,"end":340,"periods":[],
            "unsent":{"count":2,"epoch":[1,2,3],"is_final":true,"times":[900,905]},
            "earlier":[{"id":6,"begin":0,"end":100,"periods":[]}]}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Stream>(old).unwrap()));
    }
}
