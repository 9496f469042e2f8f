//! The standby's side: asks the primary for moments, and installs each one whole.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::Approval;
use hastmon_sys::program::now;

use super::change::{HardLinks, Reached};
use super::decide::Record;
use super::index::{Entry, Kind, State, Version};
use super::install::Installer;
use super::key::Key;
use super::packaged::{Packaged, Treatment};
use super::progress::Transfers;
use super::shared::Shared;
use super::stage::Stage;
use super::store::{MAX_CHANGED, Store};
use super::trouble::{Failure, PATIENCE, Trouble};
use super::upstream::{ChangeSignal, Common, Connection, IDLE_INTERVAL, POLL_INTERVAL, store_to_install, with_gone};
use super::wire::{End, Hello, Link, Listed, Moment, MomentRequest, Peer, Rename, Request};
use super::{held, lock, random, recover, whole};

/// The pause before asking again for a moment that could not be found or used.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After the standby has failed to store a file, it waits this long, plus this multiple of the time that the attempt
/// took.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
const FAILURE_PAUSE_FACTOR: u32 = 4;
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// The result of one request.
enum Outcome {
    /// A moment was installed. `has_paused`: the primary had to suspend a writer for it.
    Current { has_paused: bool },
    /// The next request is due after this time.
    Unfinished(Duration),
    /// The primary has found no moment, because of this file.
    NoMoment(Key, Trouble),
}

/// The progress of comparing all names with those of the primary.
#[derive(Clone, PartialEq, Eq)]
enum Listing {
    /// The comparison must begin with the first name.
    Due,
    /// The names up to this one have been compared.
    After(Key),
    /// All names were compared. From now on, the primary sends its changes without being asked for their names.
    Done,
}

/// Requests, stages and installs moments. Each request runs in a background thread, because large files can take long.
struct Receiver {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    link: Link,
    approval: Approval,
    /// The primary's record, without its trees that are unmounted or replaced.
    primary: Record,
    has_all_trees: bool,
    /// The names that both nodes replicate.
    common: Common,
    /// The seed of the hashes of blocks on this connection.
    seed: u64,
    listing: Listing,
    /// The names to ask for in the next request; see [`MomentRequest::wants`].
    wants: BTreeMap<Key, Option<Version>>,
    /// The number of wanted names that the primary has not sent yet.
    queued: usize,
    stage: Stage,
    /// The last piece, if more are queued. It is installed while the next one arrives.
    piece: Option<Stage>,
    hard_links: HardLinks,
    packaged: Packaged,
    /// The local changes that wait for the end of an installation of packages.
    postponed: BTreeSet<Key>,
}

impl Receiver {
    /// Requests one moment, or one piece if too many names are needed, and installs it.
    fn request(&mut self) -> Result<Outcome, Failure> {
        let shared = Arc::clone(&self.shared);
        let _alone = lock(&shared.staging);
        self.want_local_changes(&mut shared.store());
        if self.stage.owners.forget_if_any_has_appeared() {
            self.listing = Listing::Due;
        }
        let is_listed = self.listing != Listing::Done;
        if self.queued == 0 {
            self.list()?;
        }
        let has_more = self.listing != Listing::Done || self.wants.len() > MAX_CHANGED;
        if has_more {
            self.give_up_moment()?;
        }
        let is_first_copy = self.queued > 0 || (is_listed && !self.wants.is_empty() && self.is_partial());
        let (is_piece, wants) = (has_more || is_first_copy, std::mem::take(&mut self.wants).into_iter().collect());
        self.link.send(&Request::Moment(MomentRequest {
            source: self.primary.source,
            seed: self.seed,
            wants,
            is_piece,
        }))?;
        let received = self.receive(is_piece)?;
        match received {
            Ok(End::NoMoment(..)) => lock(&shared.progress).request = None,
            _ => *lock(&shared.progress) = Transfers::default(),
        }
        let end = match received {
            Ok(end) => end,
            Err(failure) => return Err(self.make_room(failure)),
        };
        self.queued = 0;
        let outcome = match end {
            End::Moment(moment) => self.install_moment(moment)?,
            End::NoMoment(key, trouble) => Outcome::NoMoment(key, trouble),
            End::Piece(0) => {
                self.install(None)?;
                Outcome::Unfinished(Duration::ZERO)
            }
            End::Piece(left) => {
                (self.queued, self.piece) = (left, Some(self.stage.split_off(&shared)));
                Outcome::Unfinished(Duration::ZERO)
            }
            End::Overflow(renames) => self.list_again(&renames)?,
        };
        self.wants.append(&mut self.stage.end_request());
        Ok(outcome)
    }

    /// Stages the answer to a request, and installs the last piece meanwhile. The outer error is that of the installation.
    fn receive(&mut self, is_piece: bool) -> Result<Result<End, Failure>, Failure> {
        let Self { shared, peer, link, common, stage, hard_links, approval, .. } = self;
        let mut receive = || stage.receive(shared, peer, link, common, is_piece);
        let Some(mut piece) = self.piece.take() else { return Ok(receive()) };
        let (received, installed) = thread::scope(|scope| {
            let installer = thread::Builder::new().spawn_scoped(scope, || {
                let has_copied = whole::keep(shared, peer, &piece)?;
                piece.install(shared, peer, hard_links, None, approval).map(|_| has_copied)
            })?;
            io::Result::Ok((receive(), installer.join().map_err(|_| ErrorKind::Other)?))
        })?;
        if installed? {
            self.listing = Listing::Due;
        }
        self.wants.append(&mut piece.end_request());
        Ok(received)
    }

    /// Whether a tree that the primary can send has not been copied completely.
    fn is_partial(&self) -> bool {
        let store = self.shared.store();
        let is_sent =
            |tree: &Key| self.primary.identities.contains_key(tree) && store.record.identities.contains_key(tree);
        store.record.partial.iter().any(is_sent)
    }

    /// Marks the copy as partial on disk, so that it is not promoted. This must precede the first piece, after which
    /// the trees hold no moment.
    fn give_up_moment(&self) -> io::Result<()> {
        let mut store = store_to_install(&self.shared, &self.peer)?;
        store.record.mark_partial();
        store.save()
    }

    /// If the disk is full during a first copy, installs the staged part, whose removals may make room. A copy that
    /// holds a moment is left as it is. Returns `failure`.
    fn make_room(&mut self, failure: Failure) -> Failure {
        if Trouble::of(&failure.error) == Trouble::Full && self.has_only_partial_trees() {
            let _ = self.install(None);
        }
        failure
    }

    fn has_only_partial_trees(&self) -> bool {
        let record = &self.shared.store().record;
        record.identities.keys().all(|tree| record.partial.contains(tree))
    }

    fn install(&mut self, reached: Option<Reached>) -> Result<bool, Failure> {
        if whole::keep(&self.shared, &self.peer, &self.stage)? {
            // The next moment must undo every local change in the data directory.
            self.listing = Listing::Due;
            if reached.is_some() {
                return Ok(false);
            }
        }
        self.stage.install(&self.shared, &self.peer, &mut self.hard_links, reached, &self.approval)
    }

    /// Installs the staged frames as the moment at `offset`, unless a file must be sent again first.
    fn install_moment(&mut self, moment: Moment) -> Result<Outcome, Failure> {
        let Moment { offset, is_whole, has_paused, is_last, method } = moment;
        let (primary, whole) = (self.primary.clone(), (is_whole && self.has_all_trees).then_some(offset));
        let reached = Reached { primary, offset, whole, is_moment: true, unknown_owner: self.stage.owners.stranger() };
        if self.install(Some(reached))? {
            let mut store = self.shared.store();
            (store.obstacle, store.stopped_at, store.method) = (None, is_last.then_some(offset), method);
            let mut access = store.access();
            drop(store);
            let damaged = lock(&self.shared.held).verify(&mut access);
            if let Some(key) = damaged {
                held::refetch(&mut *store_to_install(&self.shared, &self.peer)?, &key)?;
            }
            if self.stage.set_aside.is_none() || self.shared.store().record.knows_deletions_of.is_none() {
                // After an error, the next moment asks again.
                self.stage.set_aside = recover::learn_deletions(&self.shared, &self.peer.node, &mut self.link).ok();
            }
            Ok(Outcome::Current { has_paused })
        } else {
            Ok(Outcome::Unfinished(RETRY_PAUSE))
        }
    }

    /// Starts over after the primary has had more changes than one moment can take: drops the staged data, and compares
    /// all names again. A large directory that was renamed is first renamed here too, so that its files are not sent
    /// again.
    fn list_again(&mut self, renames: &[Rename]) -> io::Result<Outcome> {
        (self.stage, self.listing) = (Stage::new(self.seed, &self.shared), Listing::Due);
        self.wants.clear();
        let mut store = store_to_install(&self.shared, &self.peer)?;
        if renames.iter().any(|rename| store.index.below(&rename.from).nth(MAX_CHANGED / 4).is_some()) {
            store.record.mark_partial();
            store.save()?;
            Installer::rename_all(&mut store, &self.shared.setup.state_dir, renames, &self.approval)?;
        }
        Ok(Outcome::Unfinished(Duration::ZERO))
    }

    /// Adds a name to the next request, with the version that this node has of it.
    fn want(&mut self, store: &Store, key: Key) {
        let has = store.index.present(&key).map(|own| if is_trusted(&own) { own.version } else { Version::default() });
        let has = has.or_else(|| self.stage.has_leftover(&key).then(Version::default));
        self.wants.insert(key, has);
    }

    /// Asks for the primary's state of all files that were changed on this node.
    fn want_local_changes(&mut self, store: &mut Store) {
        let local = std::mem::take(&mut store.local);
        if local.has_overflowed {
            self.listing = Listing::Due;
        }
        self.packaged = Packaged::default();
        for key in local.keys.into_keys().chain(std::mem::take(&mut self.postponed)) {
            let is_changed =
                |own: Entry| own.state != State::Clean && self.common.includes(&key, own.kind == Kind::Directory);
            if store.index.get(&key).is_some_and(is_changed) {
                self.undo(store, key);
            }
        }
    }

    /// Asks for the primary's state of a file that was changed on this node.
    fn undo(&mut self, store: &Store, key: Key) {
        match self.packaged.treatment(store, &key) {
            Treatment::Undo => self.want(store, key),
            Treatment::Postpone => _ = self.postponed.insert(key),
            Treatment::Keep => {}
        }
    }

    /// Compares this node's names and versions with the primary's, and notes those that differ. It stops at the last
    /// name, or when more differ than one moment can take.
    fn list(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        if self.listing == Listing::Due {
            self.stage.find_leftovers(&shared);
        }
        while self.wants.len() <= MAX_CHANGED {
            let cursor = match &self.listing {
                Listing::Due => None,
                Listing::After(key) => Some(key.clone()),
                Listing::Done => break,
            };
            let page: Vec<Listed> = self.link.call(&Request::Names(cursor.clone()))?;
            self.listing = page.last().map_or(Listing::Done, |last| Listing::After(last.0.clone()));
            let mut store = shared.store();
            for name in with_gone(&store.index, cursor.as_ref(), page) {
                self.compare(&mut store, name);
            }
        }
        Ok(())
    }

    /// Asks for a name of the primary's list, unless this node has that version.
    fn compare(&mut self, store: &mut Store, Listed(key, version, is_directory): Listed) {
        let own = store.index.get(&key);
        let is_directory = if version.is_some() { is_directory } else { store.index.is(&key, Kind::Directory) };
        if let Some(own) =
            own.filter(|own| Some(own.version) == version && matches!(own.state, State::Clean | State::Unsent))
        {
            if own.state == State::Unsent {
                store.set(&key, Some(Entry { state: State::Clean, ..own }));
            }
            return;
        }
        if !self.common.includes(&key, is_directory) {
            return;
        }
        if version.is_none() && own.is_some_and(|own| own.version == Version::default()) {
            self.undo(store, key);
        } else {
            self.want(store, key);
        }
    }
}

/// Whether a file has the content of its version, and can be reused for another name.
const fn is_trusted(own: &Entry) -> bool {
    matches!(own.state, State::Clean | State::Unsent) && !own.is_linked
}

enum Work {
    /// No request is running.
    Idle(Box<Receiver>),
    Running {
        job: Job<(Box<Receiver>, Result<Outcome, Failure>)>,
        began: Duration,
        /// A socket whose other end the job closes when it is done. That wakes the driver.
        alive: UnixStream,
    },
    /// The standby could not store a file, and connects again when the pause is over.
    Failed,
}

/// Decides when a standby asks for the next moment, and runs each request in another thread.
pub(super) struct Follower {
    peer: Arc<Peer>,
    signal: ChangeSignal,
    hello: Hello,
    work: Work,
    /// The next request is due at this time, or earlier if the primary signals a change.
    due: Duration,
    /// No request begins before this time, even if the primary signals a change.
    not_before: Duration,
    /// Why the primary has found no moment: the file, its trouble, and the time from which the operator is warned of
    /// it.
    lack: Option<(Key, Trouble, Duration)>,
    /// The primary has paused a writer for the last moment.
    has_paused: bool,
    max_lag: Duration,
}

impl Follower {
    pub(super) fn new(shared: &Arc<Shared>, peer: Arc<Peer>, connection: Connection, approval: Approval) -> Self {
        let Connection { link, signal, hello } = connection;
        let seed = hello.seed.unwrap_or_else(random);
        lock(&shared.held).seed = seed;
        *lock(&shared.progress) = Transfers::default();
        let mut primary = hello.record.clone();
        primary.identities.retain(|tree, _| !hello.lost.contains(tree));
        let receiver = Receiver {
            shared: Arc::clone(shared),
            peer: Arc::clone(&peer),
            link,
            approval,
            primary,
            has_all_trees: hello.lost.is_empty(),
            common: Common::new(&shared.roots, &hello),
            seed,
            listing: Listing::Due,
            wants: BTreeMap::new(),
            queued: 0,
            stage: Stage::new(seed, shared),
            piece: None,
            hard_links: HardLinks::of(&shared.store().index),
            packaged: Packaged::default(),
            postponed: BTreeSet::new(),
        };
        let (work, due, max_lag) = (Work::Idle(Box::new(receiver)), Duration::ZERO, shared.roots.max_lag());
        Self { peer, signal, hello, work, due, not_before: due, lack: None, has_paused: false, max_lag }
    }

    fn start(&mut self) -> io::Result<()> {
        let (alive, held) = UnixStream::pair()?;
        alive.set_nonblocking(true)?;
        if let Work::Idle(mut receiver) = std::mem::replace(&mut self.work, Work::Failed) {
            let work = move || {
                let result = receiver.request();
                drop(held);
                Ok((receiver, result))
            };
            self.work = Work::Running { job: Job::start(work), began: now(), alive };
        }
        Ok(())
    }

    /// Schedules the next request after one that began at `began`.
    fn enter(&mut self, outcome: Outcome, began: Duration) {
        let pause = match outcome {
            Outcome::Current { has_paused } => {
                (self.lack, self.has_paused, self.due) = (None, has_paused, now() + IDLE_INTERVAL);
                return;
            }
            Outcome::Unfinished(pause) => pause,
            Outcome::NoMoment(key, trouble) => {
                // The primary suspends a busy writer after half of `max_lag`. If that works, no operator is needed, so
                // the report waits longer.
                let patience = if trouble.is_busy() { self.max_lag * 3 / 4 } else { PATIENCE.min(self.max_lag) };
                let report_at = self.lack.take().map_or(Duration::MAX, |(_, _, at)| at).min(began + patience);
                self.lack = Some((key, trouble, report_at));
                RETRY_PAUSE
            }
        };
        self.not_before = now() + pause;
        self.due = self.not_before;
    }

    pub(super) const fn hello(&self) -> &Hello {
        &self.hello
    }

    /// A descriptor that becomes readable when a turn is due before [`next_due`](Self::next_due).
    pub(super) fn wake_descriptor(&self) -> Option<BorrowedFd<'_>> {
        match &self.work {
            Work::Running { alive, .. } => Some(alive.as_fd()),
            Work::Idle(_) if self.due > self.not_before => Some(self.signal.descriptor()),
            _ => None,
        }
    }

    pub(super) const fn next_due(&self) -> Duration {
        if matches!(self.work, Work::Running { .. }) { Duration::MAX } else { self.due }
    }

    /// After an error, the follower is unusable.
    pub(super) fn turn(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        if let Work::Running { job, began, alive } = &mut self.work {
            let wait = if alive.read(&mut [0]).is_ok() { POLL_INTERVAL } else { Duration::ZERO };
            let Some(ended) = job.result(wait) else { return Ok(()) };
            let (began, (receiver, result)) = (*began, ended.map_err(io::Error::other)?);
            match result {
                Ok(outcome) => {
                    self.work = Work::Idle(receiver);
                    self.enter(outcome, began);
                }
                Err(Failure { key: None, error }) => return Err(error),
                Err(Failure { key: Some(key), error }) => {
                    shared.store().obstacle = Some((key, Trouble::of(&error)));
                    let pause = FAILURE_PAUSE + now().saturating_sub(began) * FAILURE_PAUSE_FACTOR;
                    (self.work, self.lack, self.due) = (Work::Failed, None, now() + pause.min(MAX_FAILURE_PAUSE));
                }
            }
        }
        if matches!(self.work, Work::Failed) && now() >= self.due {
            return Err(io::Error::other("a file could not be stored"));
        }
        let is_ready = matches!(self.work, Work::Idle(_)) && now() >= self.not_before;
        if is_ready && (self.signal.take()? || now() >= self.due || !shared.store().local.is_empty()) {
            self.start()?;
        }
        Ok(())
    }

    /// The files that the operator should know of.
    pub(super) fn troubles(&self) -> Vec<(Key, Trouble)> {
        let reported = self.lack.iter().filter(|(_, _, at)| now() >= *at);
        reported.map(|(key, trouble, _)| (key.clone(), trouble.clone())).collect()
    }

    /// See [`hastmon_replica::FilesReport::awaits_moment`].
    pub(super) const fn awaits_moment(&self) -> bool {
        match &self.lack {
            Some((_, trouble, _)) => trouble.is_busy(),
            None => self.has_paused && !matches!(self.work, Work::Failed),
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.peer.close();
    }
}
