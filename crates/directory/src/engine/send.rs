//! The primary's side: finds a moment of all trees, and sends a standby what it lacks of it.
//!
//! A *round* reads the names that have changed, and sends what differs. A round after which no further change is
//! notified has found a moment. The standby stages all rounds, and installs them together. Only the data of the last,
//! short rounds waits in memory, so neither the network nor a spool file is in their way.

mod file;
mod output;
mod pace;
mod prefetch;
mod relations;
mod tablespaces;
mod transfer;
mod write_pattern;
mod writeback;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Write as _};
use std::sync::Arc;
use std::time::Duration;

use hastmon_sys::program::{now, sleep};

use self::file::Files;
use self::output::Output;
use self::pace::{Effort, Pace};
use self::relations::Relations;
use super::dir::if_present;
use super::index::{Entry, Kind};
use super::key::Key;
use super::lock;
use super::pause::{self, MAX_PAUSE, Pause};
use super::roots::Access;
use super::shared::Shared;
use super::store::{Cause, MAX_CHANGED, superseded};
use super::trouble::Trouble;
use super::wire::{End, Frame, Link, Moment, MomentRequest, Rename};
use super::writers::{Writers, disks_of};

/// A piece of a first copy ends after this many names or bytes. An interruption loses one piece, and each costs some syncs.
const PIECE_NAMES: usize = 5000;
const PIECE_BYTES: u64 = 256 << 20;
/// The interval for checking whether the service has stopped, or whether a full pass has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A round after the first counts as slow if it takes longer than this, which means that it has waited for the network.
/// When a suspension of the writers is due, a search ends after two slow rounds, so that the suspension can begin.
const SLOW_ROUND: Duration = Duration::from_millis(100);
/// A round that has lasted this long counts the size of its remaining files, which the standby then shows.
const LONG_ROUND: Duration = Duration::from_secs(1);
/// Only the writers of this many files are suspended: of those that took longest to read again.
const MAX_PAUSED_FILES: usize = 8;

/// The state of the trees after the pending notifications have been handled.
enum Drain {
    /// Nothing has changed since the last round, and the trees have this offset.
    Quiet {
        offset: u64,
        is_last: bool,
    },
    Changed,
    /// Changes may have been missed, until a directory has been read or a full pass has ended.
    Unsure,
    Overflow(Vec<Rename>),
}

/// The state of one search.
#[derive(Default)]
struct Search {
    effort: Effort,
    /// The time that each name has taken after the first round.
    repeated: BTreeMap<Key, Duration>,
    /// A file that could not be read, which ends the search.
    failed: Option<(Key, Trouble)>,
    /// The time spent on reading the middle of logs, of which the rounds had read only the ends.
    confirming: Duration,
}

impl Search {
    /// The names that were read again, those that took longest first.
    fn restless(&self) -> Vec<&Key> {
        let mut all: Vec<_> = self.repeated.iter().collect();
        all.sort_by_key(|(_, took)| std::cmp::Reverse(**took));
        all.into_iter().map(|(key, _)| key).collect()
    }
}

/// The primary's state for one standby.
pub(super) struct Sender {
    feed: u64,
    /// The names to send, each with its entry in the index. The entry is taken before the file is read, so the content
    /// that is sent is never older than its version.
    queue: VecDeque<(Key, Option<Entry>)>,
    /// For this many names at the front of the queue, the standby has already been asked for its hashes; see
    /// [`Files::ask_in_advance`].
    prepared: usize,
    /// The names that did not match their entries, or could not be read.
    again: BTreeSet<Key>,
    files: Files,
    relations: Relations,
    /// The tablespaces that have changed since the last moment. They are read after the next one.
    tablespaces: BTreeSet<Key>,
    pace: Pace,
    /// The scanner's number of requested passes, as of the last round.
    requested_passes: u64,
}

impl Sender {
    pub(super) fn new(shared: &Shared, feed: u64) -> Self {
        let (queue, again, relations, tablespaces) = Default::default();
        let (files, pace) = (Files::new(shared.hints.clone(), feed), Pace::new(shared.roots.max_lag()));
        Self { feed, queue, prepared: 0, again, files, relations, tablespaces, pace, requested_passes: 0 }
    }

    /// Sends the frames that answer one request: a piece or a moment.
    pub(super) fn answer(&mut self, shared: &Shared, link: &mut Link, request: MomentRequest) -> io::Result<()> {
        let mut store = shared.writer()?;
        if store.record.source != request.source {
            return Err(superseded());
        }
        self.files.writeback.exchange(&mut store);
        self.files.written = Arc::clone(&shared.scanner().open_files.written);
        self.files.begin(request.seed, &request.wants);
        self.enqueue(request.wants.into_iter().map(|(key, _)| (store.index.get(&key), key)).collect());
        drop(store);
        let mut output = Output::new(link);
        let end = if request.is_piece { self.piece(shared, &mut output) } else { self.moment(shared, &mut output) };
        self.files.close();
        let mut access = shared.store().access();
        let damaged = self.files.writeback.finish(&mut access);
        self.files.writeback.exchange(&mut shared.store());
        let end = match (end?, damaged.first()) {
            (End::Moment(_), Some(key)) => End::NoMoment(key.clone(), Trouble::Error(writeback::DAMAGED.into())),
            (End::Moment(moment), None) => {
                End::Moment(Moment { method: shared.hints.describe(&|key| shared.roots.show(key)), ..moment })
            }
            (end, _) => end,
        };
        self.again.extend(damaged);
        if matches!(end, End::Moment(_)) {
            self.files.end_moment();
            self.tablespaces.clear();
        }
        output.frame(&Frame::End(end))?;
        output.flush()?;
        self.files.verify(&mut access).map_or(Ok(()), |key| distrust_hints(shared, &key))
    }

    /// Call this when the connection has ended. After a stop, the hashes describe this node's files too, and it keeps
    /// them for its time as a standby.
    pub(super) fn close(self, shared: &Shared) {
        let mut store = shared.store();
        store.feeds.remove(&self.feed);
        shared.hints.leave(self.feed);
        if store.record.is_writer && store.stopped_at.is_some() {
            self.files.hold_hashes(&store.index, &mut lock(&shared.held));
        }
    }

    /// Queues names in the order in which the standby can reuse most of its files. Directories and renamed files come
    /// first, before their old names are removed. Removals follow, and free space for the changed and new files.
    fn enqueue(&mut self, mut names: Vec<(Option<Entry>, Key)>) {
        names.sort_by_cached_key(|(entry, key)| match entry {
            Some(entry)
                if entry.kind == Kind::Directory || self.files.holder_of(key, entry.version, entry.inode).is_some() =>
            {
                0
            }
            None => 1,
            // A file that the standby has comes before its new hard links, which then need no content.
            Some(_) if self.files.is_installed(key) => 2,
            Some(_) => 3,
        });
        self.queue.extend(names.into_iter().map(|(entry, key)| (key, entry)));
    }

    fn begin_round(&mut self, round: file::Round) {
        self.files.begin_round(round, self.queue.len());
        self.prepared = 0;
    }

    /// Takes the next name from the queue.
    fn next_name(&mut self, access: &mut Access, output: &mut Output<'_>) -> io::Result<Option<(Key, Option<Entry>)>> {
        if self.prepared == 0 {
            self.prepared = self.files.ask_in_advance(access, output, self.queue.iter())?;
        }
        self.prepared = self.prepared.saturating_sub(1);
        Ok(self.queue.pop_front())
    }

    /// Sends the next queued names, each as it is now, without looking for a moment.
    fn piece(&mut self, shared: &Shared, output: &mut Output<'_>) -> io::Result<End> {
        let is_file = |(_, entry): &&(Key, Option<Entry>)| entry.is_some_and(|entry| entry.kind == Kind::File);
        let files: Vec<Key> = self.queue.iter().take(PIECE_NAMES).filter(is_file).map(|(key, _)| key.clone()).collect();
        let [own, other] = [(); 2].map(|()| shared.store().access());
        prefetch::during(other, &files, || self.send_piece(own, output))
    }

    fn send_piece(&mut self, mut access: Access, output: &mut Output<'_>) -> io::Result<End> {
        self.begin_round(file::Round::Piece);
        for _ in 0..PIECE_NAMES {
            let Some((key, entry)) = self.next_name(&mut access, output)? else { break };
            // A file that cannot be read is skipped here. The next moment tries it again, and reports it.
            if self.send(&mut access, output, &key, entry)?.is_none() {
                self.files.forget(&key);
            }
            if output.sent() >= PIECE_BYTES {
                break;
            }
        }
        Ok(End::Piece(self.queue.len()))
    }

    /// Sends one name, and notes it for the next round if it has changed meanwhile. Returns the trouble if it cannot be
    /// read. An error ends the connection.
    fn send(
        &mut self,
        access: &mut Access,
        output: &mut Output<'_>,
        key: &Key,
        entry: Option<Entry>,
    ) -> io::Result<Option<Trouble>> {
        let trouble = match if_present(self.files.send(access, output, key, entry)) {
            Ok(Some(true)) => return Ok(None),
            Ok(Some(false)) => None,
            // The file is gone, or has shrunk so much that its transfer was given up. The standby has nothing of it.
            Ok(None) => {
                self.relations.forget(key);
                None
            }
            // A mount hides the file. The primary warns of that.
            Err(error) if error.kind() == ErrorKind::CrossesDevices => return Ok(None),
            // The tree was unmounted or replaced. The error ends the connection, and on the next one the standby gets
            // only the other trees.
            Err(error) if access.is_lost(key) => return Err(error),
            Err(error) => {
                output.flush()?;
                self.relations.forget(key);
                Some(Trouble::Error(error.to_string()))
            }
        };
        self.again.insert(key.clone());
        Ok(trouble)
    }

    /// Waits until the budget for reading allows a search, and searches for a moment. If none was found for too long,
    /// it searches again while the writers are suspended.
    fn moment(&mut self, shared: &Shared, output: &mut Output<'_>) -> io::Result<End> {
        self.pace.begin(now());
        while now() < self.pace.next_search() && shared.is_serving() {
            sleep(POLL_INTERVAL.min(self.pace.next_search().saturating_sub(now())));
        }
        let mut search = Search::default();
        self.files.confirms = self.pace.may_confirm(now());
        let mut end = self.search(shared, output, &mut search, None)?;
        if matches!(end, End::NoMoment(_, Trouble::NoMoment | Trouble::Overrun))
            && self.pace.take_pause(now())
            && search.effort.longest_round < MAX_PAUSE / 2
            && let Some(pause) = pause_writers(shared, &search)
        {
            let culprit = search.restless().first().map(|key| (*key).clone()).unwrap_or_default();
            let (paused, length) = self.search_paused(shared, output, pause)?;
            end = paused.unwrap_or(end);
            output.frame(&Frame::Paused(culprit, length))?;
        }
        let has_found = matches!(end, End::Moment(_));
        self.pace.finish(now(), &search.effort, has_found);
        if self.files.confirms {
            self.pace.finish_confirming(now(), search.confirming);
        }
        if has_found {
            output.flush()?;
        } else {
            shared.store().commit();
        }
        Ok(end)
    }

    /// Searches while the writers are suspended. Returns the moment if there is one, and the length of the suspension.
    fn search_paused(
        &mut self,
        shared: &Shared,
        output: &mut Output<'_>,
        pause: Pause,
    ) -> io::Result<(Option<End>, Duration)> {
        let end = self.search(shared, output, &mut Search::default(), Some(&pause))?;
        let end = match end {
            End::Moment(moment) => Some(End::Moment(Moment { has_paused: true, ..moment })),
            End::NoMoment(_, Trouble::NoMoment | Trouble::Overrun) => None,
            other => Some(other),
        };
        Ok((end, pause.length()))
    }

    /// Sends rounds of changes until one is followed by no change, which is a moment, or until the time for a search is
    /// spent.
    fn search(
        &mut self,
        shared: &Shared,
        output: &mut Output<'_>,
        search: &mut Search,
        pause: Option<&Pause>,
    ) -> io::Result<End> {
        let mut round = if pause.is_some() { file::Round::Paused } else { file::Round::First };
        let (mut trouble, mut slow_rounds, mut access) = (Trouble::NoMoment, 0, shared.store().access());
        while search.failed.is_none() && !search.effort.is_spent() && pause.is_none_or(Pause::lasts) {
            let began = output.busy_time();
            trouble = Trouble::NoMoment;
            match self.drain(shared, &mut access, round)? {
                Drain::Overflow(renames) => return Ok(End::Overflow(renames)),
                Drain::Quiet { offset, is_last } => {
                    if self.read_unsettled(shared, output, search)?
                        && self.read_tablespaces(shared, output, search)?
                        && self.complete_readings(output, search)?
                    {
                        search.effort.add_round(output.busy_time().saturating_sub(began));
                        let is_whole = self.files.unconfirmed.is_empty();
                        return Ok(End::Moment(Moment { offset, is_whole, is_last, ..Moment::default() }));
                    }
                }
                Drain::Unsure if self.queue.is_empty() => {
                    trouble = Trouble::Overrun;
                    sleep(POLL_INTERVAL);
                }
                Drain::Unsure | Drain::Changed => {
                    let start = now();
                    self.round(&mut access, output, search, round)?;
                    slow_rounds += u32::from(round == file::Round::Later && now() > start + SLOW_ROUND);
                    round = if pause.is_some() { file::Round::Paused } else { file::Round::Later };
                }
            }
            search.effort.add_round(output.busy_time().saturating_sub(began));
            if slow_rounds >= 2 && self.pace.is_pause_due(now()) {
                break;
            }
        }
        // No moment was found. The middle of the logs is sent anyway, so that a suspension or a planned move has little
        // left to send.
        let began = output.busy_time();
        self.complete_readings(output, search)?;
        search.effort.add_round(output.busy_time().saturating_sub(began));
        let culprit = search.restless().first().copied().or(shared.roots.0.first().map(|root| &root.key)).cloned();
        let (key, trouble) = search.failed.take().unwrap_or((culprit.unwrap_or_default(), trouble));
        Ok(End::NoMoment(key, trouble))
    }

    /// Brings the index up to date, and queues the names that have changed.
    fn drain(&mut self, shared: &Shared, access: &mut Access, round: file::Round) -> io::Result<Drain> {
        let mut store = shared.writer()?;
        self.files.writeback.exchange(&mut store);
        // A planned move sends all that was postponed: first while the service runs, and again once it has stopped.
        let passes = shared.scanner().requested_passes;
        let is_moving = std::mem::replace(&mut self.requested_passes, passes) != passes || !store.is_recording;
        self.files.confirms |= is_moving;
        if self.files.confirms {
            self.again.append(&mut self.files.unconfirmed);
        }
        store.has_skipped |= !self.files.unconfirmed.is_empty();
        let mut again = std::mem::take(&mut self.again);
        let is_sure = shared.scanner().catch_up(&mut store, access);
        // The names that did not match their entries are examined again, and the store reports any error. A directory
        // that is hidden by a mount would never match, so it is dropped.
        again.retain(|key| {
            !store.examine(access, key, Cause::default()).is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
        });
        store.end_batch();
        let feed = store.feeds.get_mut(&self.feed).ok_or_else(superseded)?;
        let mut changed = std::mem::take(&mut feed.changed);
        if changed.has_overflowed || self.files.changed_names() > 2 * MAX_CHANGED {
            (self.queue, self.relations) = Default::default();
            self.files = Files::new(shared.hints.clone(), self.feed);
            return Ok(Drain::Overflow(std::mem::take(&mut feed.renames)));
        }
        self.relations.select(&store, &mut changed.keys, &mut again, is_sure && !is_moving);
        store.has_skipped |= self.relations.is_waiting();
        if changed.is_empty() && again.is_empty() && self.queue.is_empty() && is_sure {
            store.feeds.get_mut(&self.feed).ok_or_else(superseded)?.renames.clear();
            store.commit();
            let offset = store.record.offset;
            return Ok(Drain::Quiet { offset, is_last: store.stopped_at == Some(offset) });
        }
        let mut names = again;
        for (key, installed) in changed.keys {
            self.files.note_change(&key, installed.map(|(version, _)| version), installed.map(|(_, inode)| inode));
            names.insert(key);
        }
        self.files.polled = store.polled();
        let (tablespaces, mut names): (BTreeSet<_>, BTreeSet<_>) =
            names.into_iter().partition(|key| store.databases.tablespaces.contains_key(key));
        if round == file::Round::First {
            // The bulk of their changes can go ahead.
            names.extend(tablespaces.iter().cloned());
        } else {
            names.extend(tablespaces.iter().filter(|key| store.index.present(key).is_none()).cloned());
        }
        self.enqueue(names.into_iter().map(|key| (store.index.get(&key), key)).collect());
        drop(store);
        if !tablespaces.is_empty() {
            // Any write after the moment must give the file a later time than its entry has.
            sleep(tablespaces::CLOCK_TICKS);
            self.tablespaces.extend(tablespaces);
        }
        Ok(if is_sure { Drain::Changed } else { Drain::Unsure })
    }

    /// Sends all queued names, and notes how long each repeated one takes.
    fn round(
        &mut self,
        access: &mut Access,
        output: &mut Output<'_>,
        search: &mut Search,
        round: file::Round,
    ) -> io::Result<()> {
        self.begin_round(round);
        output.set_holding(round != file::Round::First);
        let count_at = now() + LONG_ROUND;
        while let Some((key, entry)) = self.next_name(access, output)? {
            if self.files.queued.is_none() && now() >= count_at {
                let left = self.queue.iter().map(|(key, _)| key).chain([&key]);
                let found = left.filter_map(|key| access.stat(key).ok().flatten()).filter(|stat| stat.kind().is_file());
                self.files.queued = Some(found.fold(0, |sum: u64, stat| sum.saturating_add(stat.size())));
            }
            let began = output.busy_time();
            let is_file = entry.is_some_and(|entry| entry.kind != Kind::Directory);
            search.effort.has_rewritten |= is_file && self.files.is_installed(&key);
            if let Some(trouble) = self.send(access, output, &key, entry)? {
                search.failed = Some((key, trouble));
            } else if round != file::Round::First && entry.is_some() {
                *search.repeated.entry(key).or_default() += output.busy_time().saturating_sub(began);
            }
        }
        Ok(())
    }

    /// Reads the [`tablespaces`] after a moment. Returns whether none has changed since before it.
    fn read_tablespaces(&mut self, shared: &Shared, output: &mut Output<'_>, search: &mut Search) -> io::Result<bool> {
        let mut store = shared.writer()?;
        let Some(all) = tablespaces::to_read(&mut store, self.feed, &self.tablespaces) else { return Ok(false) };
        let mut access = store.access();
        drop(store);
        self.begin_round(file::Round::Check);
        for (key, entry) in all {
            let began = output.busy_time();
            self.files.note_change(&key, Some(entry.version), Some(entry.inode));
            search.failed = self.send(&mut access, output, &key, Some(entry))?.map(|trouble| (key.clone(), trouble));
            *search.repeated.entry(key).or_default() += output.busy_time().saturating_sub(began);
            if !self.again.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the other files with direct I/O again after a moment. Returns whether they are unchanged. An asynchronous
    /// write changes the file's time when it is submitted, so it may have landed unnoticed after the last round.
    fn read_unsettled(&mut self, shared: &Shared, output: &mut Output<'_>, search: &mut Search) -> io::Result<bool> {
        let (mut access, time) = (shared.store().access(), now());
        self.begin_round(file::Round::Check);
        for (key, (digest, settles)) in self.files.unsettled.clone() {
            let (entry, began) = (shared.store().index.present(&key), output.busy_time());
            if let Some(entry) = entry {
                self.files.note_change(&key, Some(entry.version), Some(entry.inode));
                search.failed =
                    self.send(&mut access, output, &key, Some(entry))?.map(|trouble| (key.clone(), trouble));
                if !self.again.is_empty() || self.files.unsettled.get(&key).is_some_and(|(new, _)| *new != digest) {
                    *search.repeated.entry(key).or_default() += output.busy_time().saturating_sub(began);
                    return Ok(false);
                }
            }
            if entry.is_none() || time > settles {
                self.files.unsettled.remove(&key);
            }
        }
        Ok(true)
    }

    /// Reads the middle of the logs of which a round has read only the ends. Returns whether it is unchanged. A log's
    /// middle that is the same before and after the moment was also the same at the moment.
    fn complete_readings(&mut self, output: &mut Output<'_>, search: &mut Search) -> io::Result<bool> {
        let mut is_unchanged = true;
        while let Some((key, reading)) = self.files.next_reading() {
            let began = output.busy_time();
            let result = self.files.complete(output, reading);
            search.confirming += output.busy_time().saturating_sub(began);
            match result {
                Ok(true) => continue,
                Ok(false) => *search.repeated.entry(key).or_default() += output.busy_time().saturating_sub(began),
                Err(_) => {
                    output.flush()?;
                    // The next round reads the whole file, and reports a lasting error.
                    self.again.insert(key);
                }
            }
            is_unchanged = false;
        }
        Ok(is_unchanged)
    }
}

/// Ends the use of hints after one was missed. All tracked files get new versions, and the standbys must connect again.
/// They then count as partial until they have compared those files.
fn distrust_hints(shared: &Shared, key: &Key) -> io::Result<()> {
    let mut store = shared.writer()?;
    let path = shared.roots.show(key);
    let _ = writeln!(
        io::stderr(),
        "the kernel has not reported a write to {path}, so large files are read whole from now on"
    );
    shared.hints.set_distrusted(true);
    store.renew(&shared.hints.stop());
    (store.record.missed_hint, store.has_news, store.stopped_at) = (store.record.offset + 1, true, None);
    store.feeds.clear();
    store.commit();
    Err(io::Error::other(format!("{path} must be compared again")))
}

/// Suspends the processes that write to the files which have most delayed this search. This is the last resort for
/// finding a moment.
fn pause_writers(shared: &Shared, search: &Search) -> Option<Pause> {
    let store = shared.store();
    let restless = search.restless().into_iter().take(MAX_PAUSED_FILES);
    let inodes: Vec<u32> = restless.filter_map(|key| Some(store.index.present(key)?.inode)).collect();
    let mut access = store.access();
    drop(store);
    let mut processes = Writers::default().refreshed(&disks_of(&mut access)).processes_of(&inodes);
    processes.retain(|process| pause::may_pause(*process));
    Pause::begin(processes)
}
