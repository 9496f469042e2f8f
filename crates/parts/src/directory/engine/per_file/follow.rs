//! A standby's rounds: ask for the changes, fetch, install, and record the position last.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use hastmon_replica::Approval;
use hastmon_sys::program::now;

use super::backlog::{Backlog, Outcome};
use super::fetch::{Content, Fetched, Fetcher};
use crate::directory::engine::change::{self, Batch, Change, HardLinks, Reached, Reuse};
use crate::directory::engine::index::{Entry, Kind, State, Version};
use crate::directory::engine::install::Installer;
use crate::directory::engine::key::Key;
use crate::directory::engine::lock;
use crate::directory::engine::shared::Shared;
use crate::directory::engine::side::{STAGING, Side};
use crate::directory::engine::store::{Cause, PAGE, Store};
use crate::directory::engine::trouble::Trouble;
use crate::directory::engine::upstream::{
    Common, Connection, Follow, IDLE_INTERVAL, POLL_INTERVAL, store_to_install, with_gone,
};
use crate::directory::engine::wire::{Ask, Changes, Hello, Label, Lane, Listed, Peer, Request};
use crate::directory::engine::writers::changed_meanwhile;
use crate::shared::job::Job;

/// The time limit for a reply that involves no large file.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of transfers that run at once in each lane. Busy files mostly wait, and large ones compete for the disk.
const LANES: [(Lane, usize); 2] = [(Lane::Busy, 6), (Lane::Large, 3)];
/// The listing waits while this many files are wanted. That bounds the memory.
const MAX_WANTED: usize = 20_000;

/// The primary lists a database and its journals under one name.
fn listed_name(store: &Store, key: Key) -> Key {
    key.database().filter(|database| store.index.is(database, Kind::Database)).unwrap_or(key)
}

/// The journals that a database has from the time when the service ran here.
fn journals(store: &Store, key: &Key) -> Vec<Key> {
    let is_journal = |other: &Key| other != key && store.index.get(other).is_some();
    if store.index.is(key, Kind::Database) { key.family().into_iter().filter(is_journal).collect() } else { Vec::new() }
}

fn to_change(store: &mut Store, key: &Key, label: Label, content: Content) -> io::Result<Change> {
    let meta = match content {
        Content::Directory(meta) => return Ok(Change::Directory(label, meta)),
        Content::New(staged) => return Ok(Change::Replace(label, staged)),
        Content::Same(meta) => meta,
    };
    let mut access = store.access();
    // Another name of the file could be outside the tree.
    let has_content = |own: Entry| {
        matches!(own.state, State::Clean | State::Unsent) && own.version.has_content_of(label.version) && !own.is_linked
    };
    match (store.examine(&mut access, key, Cause::default())?, access.stat(key)?) {
        (Some(own), Some(stat)) if has_content(own) => Ok(Change::Reuse(
            label,
            Reuse {
                base: key.clone(),
                inode: own.inode,
                old_names: vec![key.clone()],
                meta,
                size: stat.size(),
                patch: None,
            },
        )),
        _ => Err(changed_meanwhile(&mut access, key)),
    }
}

pub(in crate::directory::engine) struct Follower {
    connection: Connection,
    fetcher: Fetcher,
    approval: Approval,
    common: Common,
    backlog: Backlog,
    /// The last name that the running listing has covered.
    cursor: Option<Key>,
    transfers: BTreeMap<Key, (Lane, Job<Fetched>)>,
    hard_links: HardLinks,
    next_round: Duration,
    may_have_leftovers: bool,
}

impl Follower {
    pub(in crate::directory::engine) fn new(
        shared: &Arc<Shared>,
        peer: Arc<Peer>,
        connection: Connection,
        approval: Approval,
    ) -> Self {
        let _ = connection.link.socket.set_read_timeout(Some(REPLY_TIMEOUT));
        let (record, hard_links) = (&connection.hello.record, HardLinks::of(&shared.store().index));
        let mut backlog = Backlog::default();
        backlog.set_listing(true);
        Self {
            fetcher: Fetcher { shared: Arc::clone(shared), peer, source: record.source, owners: Arc::default() },
            common: Common::new(&shared.roots, &connection.hello),
            connection,
            approval,
            backlog,
            cursor: None,
            transfers: BTreeMap::new(),
            hard_links,
            next_round: Duration::ZERO,
            may_have_leftovers: true,
        }
    }

    /// Asks for the primary's changes, and installs them. The large transfers that have `ended` are installed after the
    /// newer small files, so that a database never names uploads that are missing.
    fn round(&mut self, shared: &Shared, mut ended: Vec<(Key, Fetched)>) -> io::Result<()> {
        let changes: Changes = self.connection.link.call(&Request::Changes)?;
        let may_remove = !changes.is_scanning;
        self.enter_changes(shared, changes)?;
        if self.may_list() {
            let page = self.connection.link.call(&Request::List(self.cursor.clone()))?;
            self.enter_page(&mut shared.store(), page);
        }
        ended.retain(|(key, _)| self.backlog.is_running(key));
        self.transfers.retain(|key, _| self.backlog.is_running(key));
        let asks = self.take(&shared.store(), Lane::Quick, PAGE);
        let fetched = if asks.is_empty() {
            Vec::new()
        } else {
            self.fetcher.fetch(&mut self.connection.link, Lane::Quick, &asks)?
        };
        let all = asks.into_iter().map(|ask| ask.key).zip(fetched).chain(ended).collect();
        let mut store = store_to_install(shared, &self.fetcher.peer)?;
        let has_more = self.install(shared, &mut store, all, may_remove)?;
        self.start_transfers(&store);
        if self.backlog.wanted() == 0 && !self.backlog.is_listing() && std::mem::take(&mut self.may_have_leftovers) {
            for root in shared.roots.0.iter() {
                let _ = Side::open(&mut store.access(), &root.key, &shared.setup.state_dir, false)
                    .and_then(|it| it.clear(STAGING));
            }
        }
        let idle_until = if has_more || self.may_list() { now() } else { now() + IDLE_INTERVAL };
        self.next_round = self.backlog.next_due().map_or(idle_until, |due| due.min(idle_until));
        Ok(())
    }

    fn may_list(&self) -> bool {
        self.backlog.is_listing() && self.backlog.wanted() < MAX_WANTED
    }

    fn enter_changes(&mut self, shared: &Shared, changes: Changes) -> io::Result<()> {
        let has_new_owner = lock(&self.fetcher.owners).forget_if_any_has_appeared();
        let mut store = store_to_install(shared, &self.fetcher.peer)?;
        if !changes.renames.is_empty() {
            Installer::rename_all(&mut store, &shared.setup.state_dir, &changes.renames, &self.approval)?;
        }
        let local = std::mem::take(&mut store.local);
        if changes.has_overflowed || local.has_overflowed || has_new_owner {
            self.cursor = None;
            self.backlog.set_listing(true);
        }
        for key in local.keys.into_keys() {
            if store.index.get(&key).is_some_and(|own| self.common.includes(&key, own.kind == Kind::Directory)) {
                self.backlog.want(listed_name(&store, key), false);
            }
        }
        changes.names.into_iter().for_each(|name| self.enter(&mut store, name));
        self.backlog.hear(changes.offset, changes.is_serving);
        Ok(())
    }

    fn enter(&mut self, store: &mut Store, Listed(key, version, is_directory): Listed) {
        let own = store.index.get(&key);
        let is_directory = if version.is_some() { is_directory } else { store.index.is(&key, Kind::Directory) };
        let is_equal = own.map(|own| own.version) == version && !self.backlog.has(&key);
        match own {
            None | Some(Entry { state: State::Clean, .. }) if is_equal => {}
            Some(own) if is_equal && own.state == State::Unsent => {
                store.set(&key, Some(Entry { state: State::Clean, ..own }))
            }
            _ if !self.common.includes(&key, is_directory) => {}
            _ if version.is_some() => self.backlog.want(key, own.is_none()),
            _ if listed_name(store, key.clone()) != key => self.backlog.want(listed_name(store, key), false),
            _ => self.backlog.remove(key),
        }
    }

    fn enter_page(&mut self, store: &mut Store, page: Vec<Listed>) {
        let last = page.last().map(|name| name.0.clone());
        with_gone(&store.index, self.cursor.as_ref(), page).into_iter().for_each(|name| self.enter(store, name));
        self.backlog.set_listing(last.is_some());
        self.cursor = last;
    }

    fn take(&mut self, store: &Store, lane: Lane, most: usize) -> Vec<Ask> {
        let version = |key: &Key, own: Entry| {
            let is_usable =
                matches!(own.state, State::Clean | State::Unsent) && !own.is_linked && journals(store, key).is_empty();
            if is_usable { own.version } else { Version::default() }
        };
        let mut keys = self.backlog.take(lane, most, now());
        keys.sort();
        let is_empty = |key: &Key| {
            lane == Lane::Busy && store.access().stat(key).is_ok_and(|own| own.is_none_or(|own| own.size() == 0))
        };
        keys.into_iter()
            .map(|key| Ask {
                has: store.index.present(&key).map(|own| version(&key, own)),
                is_empty: is_empty(&key),
                key,
            })
            .collect()
    }

    /// Returns whether further removals are due.
    fn install(
        &mut self,
        shared: &Shared,
        store: &mut Store,
        all: Vec<(Key, Fetched)>,
        may_remove: bool,
    ) -> io::Result<bool> {
        let removals = if may_remove { self.backlog.due_removals(PAGE, now()) } else { Vec::new() };
        let mut batch = Batch::new();
        for (key, fetched) in all {
            let change = fetched.and_then(|(label, content)| {
                to_change(store, &key, label, content).map_err(|error| Outcome::Failed(Trouble::of(&error)))
            });
            let outcome = change.map(|change| batch.insert(key.clone(), change)).err();
            self.backlog.finish(&key, outcome.unwrap_or(Outcome::Done), now());
        }
        for key in removals {
            self.backlog.finish_removal(&key);
            batch.insert(key, Change::Remove);
        }
        // The old journals of a database that is replaced are removed, because SQLite would apply them to the new one
        // and damage it.
        let stale: Vec<_> = batch.keys().flat_map(|key| journals(store, key)).collect();
        batch.extend(stale.into_iter().map(|key| (key, Change::Remove)));
        let reached = self.backlog.reached(now()).map(|offset| Reached {
            primary: self.connection.hello.record.clone(),
            offset,
            whole: self.backlog.whole(),
            is_moment: false,
            unknown_owner: lock(&self.fetcher.owners).stranger(),
        });
        store.record.has_moment = false;
        let failure =
            change::install(store, &shared.setup.state_dir, batch, &mut self.hard_links, reached, &self.approval).err();
        store.obstacle = failure.as_ref().and_then(|failure| Some((failure.key.clone()?, Trouble::of(&failure.error))));
        match failure {
            Some(failure) => Err(failure.error),
            None => Ok(may_remove && !self.backlog.due_removals(1, now()).is_empty()),
        }
    }

    fn start_transfers(&mut self, store: &Store) {
        for (lane, most) in LANES {
            let running = self.transfers.values().filter(|(used, _)| *used == lane).count();
            for ask in self.take(store, lane, most.saturating_sub(running)) {
                let (key, fetcher) = (ask.key.clone(), self.fetcher.clone());
                let work =
                    move || match fetcher.peer.connect().and_then(|mut link| fetcher.fetch(&mut link, lane, &[ask])) {
                        Ok(mut one) => one.pop().ok_or_else(String::new),
                        Err(error) => Ok(Err(Outcome::Failed(Trouble::of(&error)))),
                    };
                self.transfers.insert(key, (lane, Job::start(work)));
                self.may_have_leftovers = true;
            }
        }
    }
}

impl Follow for Follower {
    fn hello(&self) -> &Hello {
        &self.connection.hello
    }

    fn wake_descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.connection.signal.descriptor())
    }

    fn next_due(&self) -> Duration {
        if self.transfers.is_empty() { self.next_round } else { self.next_round.min(now() + POLL_INTERVAL) }
    }

    fn turn(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        let (has_changes, mut ended) = (self.connection.signal.take()?, Vec::new());
        self.transfers.retain(|key, (_, job)| {
            let Some(result) = job.result(Duration::ZERO) else { return true };
            ended.push((key.clone(), result.unwrap_or_else(|why| Err(Outcome::Failed(Trouble::Error(why))))));
            false
        });
        if has_changes || !ended.is_empty() || now() >= self.next_round || !shared.store().local.is_empty() {
            self.round(shared, ended)?;
        }
        Ok(())
    }

    fn troubles(&self) -> Vec<(Key, Trouble)> {
        self.backlog.troubles(now()).take(PAGE).map(|(key, trouble)| (key.clone(), trouble.clone())).collect()
    }

    fn awaits_moment(&self) -> bool {
        false
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.fetcher.peer.close();
    }
}
