//! The index and the record of a copy, and the changes that its standbys have not heard of.

mod examine;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_sys::place::create_directories;
use hastmon_sys::program::now;
use rustix::fs::{Mode, syncfs};

use self::examine::ComparisonBudget;
pub(super) use self::examine::{Cause, is_on_tmpfs, observe};
use super::databases::Databases;
use super::decide::{Record, intact_until};
use super::index::{Entry, Index, State, Version, mix};
use super::key::Key;
use super::log::{Line, Log};
use super::random;
use super::redo::Redo;
use super::roots::{Access, Roots};
use super::side::KeptCategory;
use super::trouble::{PATIENCE, Trouble};
use super::wire::Rename;

/// A standby stages this many names for one moment. With more, it is filled piece by piece. That bounds the memory.
pub(super) const MAX_CHANGED: usize = 100_000;
/// The number of entries that are handled at a time.
pub(super) const PAGE: usize = 1000;
/// The number of problems that are remembered. `status` shows only a few.
pub(super) const MAX_PROBLEMS: usize = 64;

pub(super) fn superseded() -> io::Error {
    io::Error::other("its role has changed")
}

/// A bounded set of changed names.
#[derive(Default)]
pub(super) struct Changed {
    /// Each name with its version and its inode before the first change.
    pub(super) keys: BTreeMap<Key, Option<(Version, u32)>>,
    pub(super) has_overflowed: bool,
}

impl Changed {
    pub(super) fn add(&mut self, key: &Key, old: Option<(Version, u32)>) {
        self.has_overflowed |= self.keys.len() >= MAX_CHANGED;
        if self.has_overflowed { self.keys.clear() } else { _ = self.keys.entry(key.clone()).or_insert(old) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_overflowed
    }
}

/// The changes that one standby has not asked for yet.
#[derive(Default)]
pub(super) struct Feed {
    pub(super) changed: Changed,
    pub(super) renames: Vec<Rename>,
    /// The names whose deletions the standby has asked for. It also hears of later ones, even of a file that was gone
    /// before it got a version.
    pub(super) watched: BTreeSet<Key>,
    /// A byte on this non-blocking socket wakes the standby.
    pub(super) signal: Option<UnixStream>,
}

/// The state of one copy, behind one lock.
pub(super) struct Store {
    pub(super) roots: Roots,
    pub(super) record: Record,
    pub(super) index: Index,
    pub(super) log: Log,
    /// This node is the running primary, so each change on its disk gets a new version. Otherwise changes are only
    /// marked in the index.
    pub(super) is_recording: bool,
    /// The epoch of the lease, while this node is ordered to lead. It is set before `is_recording`, because a starting
    /// service can already delete files.
    pub(super) lease_epoch: Option<u64>,
    /// The generation that the copy had before a rebuild took its position, or 0 if that is not known.
    pub(super) former_generation: u64,
    /// The index has all files, so other nodes may rely on it.
    pub(super) is_ready: bool,
    /// New directories are still being read. The standbys are woken when that has ended.
    pub(super) is_scanning: bool,
    /// The trees that this standby has created, and that are not watched yet.
    pub(super) new_roots: Vec<Key>,
    pub(super) feeds: BTreeMap<u64, Feed>,
    /// The names that were changed while this node was not recording.
    pub(super) local: Changed,
    /// Counts the changes that were added to `local`. A comparison with another node is outdated once this number has
    /// risen.
    pub(super) local_count: u64,
    /// The names that cannot be examined, each with its warning.
    pub(super) problems: BTreeMap<Key, String>,
    /// The links that lead to data outside the trees, each with its warning.
    pub(super) stranded: BTreeMap<Key, String>,
    /// See [`FilesEvidence::settled_paths`](hastmon_replica::FilesEvidence::settled_paths).
    pub(super) settled_paths: Vec<PathBuf>,
    pub(super) databases: Databases,
    /// A standby may have the present position without the middle of a large log. The last pass then raises the offset,
    /// so that the log is read whole.
    pub(super) has_skipped: bool,
    /// A file was set aside since the driver last measured the kept files.
    pub(super) has_set_aside: bool,
    /// A deleted file was kept since then.
    pub(super) has_deleted: bool,
    /// The primary has the names of all set-aside files, so `replica recover` can add none.
    pub(super) has_only_conflicts: bool,
    /// Why the record is not on disk, and when to try again.
    pub(super) unsaved: Option<(String, Duration)>,
    /// Some file has a new version, so the next commit raises the offset.
    pub(super) has_news: bool,
    /// The inodes with several names that have changed since the last commit.
    pub(super) linked: BTreeSet<u32>,
    /// The files that a process has mapped or opened in a way that causes no notifications.
    pub(super) silent: BTreeSet<Key>,
    /// The last files in which only a scan or a survey has found a change, as when hastmon cannot see their writer.
    /// Like the `silent` ones, they are examined for each moment.
    pub(super) unnotified: Vec<Key>,
    /// The files with hard links that the scanner has yet to watch, so that writes through their other names are
    /// notified.
    pub(super) to_watch: BTreeSet<Key>,
    /// The redo record that a standby has begun and not finished, with the time when it began.
    pub(super) redo: Option<(Redo, Duration)>,
    /// The file that a standby could not store.
    pub(super) obstacle: Option<(Key, Trouble)>,
    /// On a standby: the file for which the primary has last paused a writer, the length of the pause, and its end.
    pub(super) last_pause: Option<(Key, Duration, Duration)>,
    /// On a standby: the primary's last [`Moment::method`](super::wire::Moment::method).
    pub(super) method: Option<String>,
    /// The offset at which the copy has the files of the stopped service, exactly as it has left them.
    pub(super) stopped_at: Option<u64>,
    /// The record as it was last saved. `None` if entries have changed since, so that the next commit must write.
    saved: Option<Record>,
    /// A number that goes into each new version, and changes after each batch. A file that changes twice within one
    /// tick of the clock so still gets two versions.
    salt: u64,
    comparison_budget: ComparisonBudget,
}

impl Store {
    pub(super) fn new(roots: Roots, record: Record, log: Log) -> Self {
        Self {
            roots,
            record,
            index: Index::default(),
            log,
            is_recording: false,
            lease_epoch: None,
            former_generation: 0,
            is_ready: false,
            is_scanning: false,
            new_roots: Vec::new(),
            feeds: BTreeMap::new(),
            local: Changed::default(),
            local_count: 0,
            problems: BTreeMap::new(),
            stranded: BTreeMap::new(),
            settled_paths: Vec::new(),
            databases: Databases::default(),
            has_skipped: false,
            has_set_aside: false,
            has_deleted: false,
            has_only_conflicts: false,
            unsaved: None,
            has_news: false,
            linked: BTreeSet::new(),
            silent: BTreeSet::new(),
            unnotified: Vec::new(),
            to_watch: BTreeSet::new(),
            redo: None,
            obstacle: None,
            last_pause: None,
            method: None,
            stopped_at: None,
            saved: None,
            salt: random(),
            comparison_budget: ComparisonBudget::default(),
        }
    }

    pub(super) fn load(&mut self, state_dir: &Path) -> io::Result<()> {
        self.index = self.log.load(&self.record)?;
        self.redo = Redo::read(state_dir, &self.record)?.map(|redo| (redo, now()));
        // The previous process may have saved new entries, and ended before it saved the offset that covers them. The
        // next commit then raises the offset.
        let is_uncommitted = |entry: &Entry| entry.offset > self.record.offset;
        self.has_news = self.record.is_writer && self.index.after(None, &is_uncommitted).next().is_some();
        Ok(())
    }

    pub(super) fn access(&self) -> Access {
        Access::new(self.roots.clone(), self.record.identities.clone())
    }

    /// The files that are examined for each round of a moment, because their changes may not be notified.
    pub(super) fn polled(&self) -> BTreeSet<Key> {
        self.silent.iter().chain(&self.unnotified).cloned().collect()
    }

    pub(super) fn set(&mut self, key: &Key, entry: Option<Entry>) {
        self.index.set(key, entry);
        self.log.append(&Line::of(key.clone(), entry));
        self.saved = None;
    }

    pub(super) fn begin_redo(&mut self, redo: Redo) {
        self.redo = Some((redo, now()));
    }

    /// Whether the steps of the last redo record may be run again, and so still need their staged patches. A restart
    /// repeats them unless the record that counts them as finished is on disk.
    pub(super) const fn may_repeat_redo(&self) -> bool {
        self.redo.is_some() || self.unsaved.is_some()
    }

    /// Gives up a redo record that cannot be finished. The trees then hold no moment, so the copy becomes partial.
    pub(super) fn abandon_redo(&mut self) {
        if self.redo.take().is_some() {
            self.record.mark_partial();
            self.record.installed += 1;
        }
    }

    /// The folder for the files that are set aside now.
    pub(super) fn incident(&mut self) -> String {
        self.record.incident.take_if(|folder| !KeptCategory::is_recent(folder));
        self.record.incident.get_or_insert_with(KeptCategory::new_folder).clone()
    }

    /// Creates the top directory of a tree.
    pub(super) fn create_root(&mut self, key: &Key) -> io::Result<()> {
        let root = self.roots.of(key)?;
        hastmon_part::store::volume::create_if_missing(&root.tree.name);
        create_directories(&root.top, Mode::from_raw_mode(0o755))?;
        self.record.identities.insert(key.clone(), root.identify()?);
        self.new_roots.push(key.clone());
        Ok(syncfs(self.access().directory(key)?)?)
    }

    /// Marks a file as changed in the index file, but not in memory, until it gets its next version. A power loss can
    /// keep the data of a write and lose the file's new time, and no scan would find that.
    pub(super) fn note_write(&mut self, key: Key) {
        if self.is_recording
            && let Some(entry) = self.index.present(&key)
        {
            self.log.append(&Line::of(key, Some(Entry { state: State::Changed, ..entry })));
            self.saved = None;
        }
    }

    /// Records a change of the writer, for the standbys to fetch.
    fn publish(&mut self, key: &Key, entry: Option<Entry>) {
        let (offset, old) = (self.record.offset + 1, self.index.get(key));
        let old = old.map(|old| (if old.state == State::Clean { old.version } else { Version::default() }, old.inode));
        self.set(key, entry.map(|entry| Entry { offset, state: State::Clean, ..entry }));
        self.feeds.values_mut().for_each(|feed| feed.changed.add(key, old));
        self.has_news = true;
        if entry.is_none() {
            self.note_deletion(key);
        }
    }

    /// Gives the unchanged files with these inodes new versions, so that the nodes compare their content.
    pub(super) fn renew(&mut self, inodes: &BTreeSet<u32>) {
        if inodes.is_empty() {
            return;
        }
        let change = if self.is_recording { Self::publish } else { Self::set };
        self.revise(&|entry| entry.state == State::Clean && inodes.contains(&entry.inode), &mut |store, key, entry| {
            change(store, key, Some(Entry { version: Version(random()), ..entry }));
        });
    }

    /// Remembers that the primary has had a file of this name, and no longer has it.
    pub(super) fn note_deletion(&mut self, key: &Key) {
        self.log.deletions.add(key, self.generation().max(self.lease_epoch.unwrap_or(0)));
        self.saved = None;
        for feed in self.feeds.values_mut().filter(|feed| feed.watched.contains(key)) {
            feed.changed.add(key, None);
            self.has_news |= self.is_recording;
        }
    }

    /// Remembers that a file of this name is being set aside. The deletions of earlier terms do not concern that file.
    pub(super) fn note_set_aside(&mut self, key: &Key) {
        self.log.deletions.cancel(key, self.generation());
    }

    /// The generation of the last term in which this copy had a position.
    pub(super) fn generation(&self) -> u64 {
        if self.record.terms.is_empty() { self.former_generation } else { self.record.position().generation }
    }

    /// The version for a changed file. It does not depend on the name, so hard links that are examined in the same
    /// batch get the same version.
    fn new_version(&self, entry: &Entry) -> Version {
        Version(mix(&[self.salt, entry.inode.into(), entry.stamp.into(), entry.shape.into()]))
    }

    /// Calls `each` for the entries that pass `test`. It reads a page at a time, so that `each` can change the index.
    pub(super) fn revise(&mut self, test: &dyn Fn(&Entry) -> bool, each: &mut dyn FnMut(&mut Self, &Key, Entry)) {
        let mut cursor = None;
        loop {
            let mut page: Vec<_> = self.index.after(cursor.as_ref(), test).take(PAGE).collect();
            page.iter().for_each(|(key, entry)| each(self, key, *entry));
            let Some((last, _)) = page.pop() else { return };
            cursor = Some(last);
        }
    }

    /// Gives versions to all changes that were made while this node was not recording. Only the writer may do this, and
    /// only if its trees are not refused: the standbys remove the files that are missing here.
    ///
    /// `is_by_service`: all those changes are from the start of the service, so no disk has been restored.
    pub(super) fn adopt(&mut self, is_by_service: bool) {
        let (offset, intact) = (self.record.offset, self.record.terms.last().map_or(0, |term| term.whole));
        if !is_by_service && intact_until(&self.index) != u64::MAX {
            self.record.adopted = offset + 1;
            // Dropping the feeds makes the standbys connect again, and so get the record with the new `adopted`.
            self.feeds.clear();
        }
        self.revise(
            &|entry| entry.state != State::Clean || entry.offset > offset,
            &mut |store, key, entry| match entry.state {
                State::Missing => {
                    store.publish(key, None);
                    // This node may have lost the file while it was a standby. That is no deletion by the service, so
                    // `replica recover` may bring the file back.
                    if entry.offset > intact {
                        store.log.deletions.cancel(key, 0);
                    }
                }
                State::Clean | State::Unsent => store.publish(key, Some(entry)),
                _ => store.publish(key, Some(Entry { version: store.new_version(&entry), ..entry })),
            },
        );
        self.local = Changed::default();
    }

    /// Moves the entries of a file or directory that was renamed.
    pub(super) fn rename(&mut self, rename: &Rename) {
        let Rename { from, to, .. } = rename;
        let change = if self.is_recording { Self::publish } else { Self::set };
        let mut page = Vec::from_iter(self.index.get(from).map(|entry| (from.clone(), entry)));
        while !page.is_empty() {
            for (key, entry) in page {
                change(self, &key, None);
                change(self, &key.moved(from, to), Some(entry));
            }
            page = self.index.below(from).take(PAGE).collect();
        }
        for feed in self.feeds.values_mut().filter(|feed| feed.renames.len() < MAX_CHANGED) {
            feed.renames.push(rename.clone());
        }
    }

    /// Examines the other names of changed files, and changes the salt. A file that changes again then gets another
    /// version, even within one tick of the clock.
    pub(super) fn end_batch(&mut self) {
        self.examine_links();
        self.salt = self.salt.wrapping_add(1);
    }

    /// Commits, and fails unless the record is on disk.
    pub(super) fn save(&mut self) -> io::Result<()> {
        self.unsaved = None;
        self.commit();
        match &self.unsaved {
            Some((why, _)) => Err(io::Error::other(format!("cannot write to the state directory: {why}"))),
            None => Ok(()),
        }
    }

    /// Saves all changes, and wakes the standbys. A primary goes on if the state directory cannot be written.
    pub(super) fn commit(&mut self) {
        self.end_batch();
        let has_news = std::mem::take(&mut self.has_news);
        if has_news {
            self.record.offset += 1;
            self.record.whole = self.record.offset;
        }
        if self.saved.as_ref() != Some(&self.record) && self.unsaved.as_ref().is_none_or(|(_, retry)| now() >= *retry) {
            let result = self.log.save(&self.record, &self.index);
            self.saved = result.is_ok().then(|| self.record.clone());
            self.unsaved = result.err().map(|error| (error.to_string(), now() + PATIENCE));
        }
        if has_news {
            self.wake_standbys();
        }
    }

    /// Signals to each standby that it should ask for a moment.
    pub(super) fn wake_standbys(&self) {
        // Errors are ignored. If the socket is full, the standby has unread signals already.
        self.feeds.values().filter_map(|feed| feed.signal.as_ref()).for_each(|mut signal| _ = signal.write(&[0]));
    }
}
