//! A standby's rounds: ask for the changes, fetch, install, and record the position last.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use hastmon_replica::Approval;

use super::backlog::{Backlog, Lane, Outcome, Trouble};
use super::fetch::{Content, Fetched, Fetcher, trouble_of};
use super::index::{Entry, Kind, State, Version};
use super::install::{Installer, Twins};
use super::key::Key;
use super::lock;

use super::side::{STAGING, Side};
use super::store::{PAGE, Shared, Store};
use super::wire::{Ask, Changes, Hello, Link, Listed, Peer, Request};
use crate::directory::exclude::Excludes;
use crate::job::Job;
use crate::program::now;

/// An idle standby asks this often, to notice a primary that hangs.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The time limit for a reply that involves no large file.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval for polling background transfers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The transfers that run at once. Busy files mostly wait, and large ones compete for the disk.
const LANES: [(Lane, usize); 2] = [(Lane::Busy, 6), (Lane::Large, 3)];
/// The listing waits while this many files are wanted. That bounds the memory.
const MAX_WANTED: usize = 20_000;

/// The streams to a primary.
pub(super) struct Connection {
    link: Link,
    bell: Link,
    pub(super) hello: Hello,
}

impl Connection {
    pub(super) fn open(peer: &Peer) -> io::Result<Self> {
        let mut link = peer.connect()?;
        link.socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let hello: Hello = link.call(&Request::Hello)?;
        let mut bell = peer.connect()?;
        bell.send(&Request::Bell(hello.feed))?;
        bell.output.flush()?;
        bell.socket.set_nonblocking(true)?;
        Ok(Self { link, bell, hello })
    }
}

pub(super) struct Follower {
    connection: Connection,
    fetcher: Fetcher,
    approval: Approval,
    /// The primary's patterns. A file that it does not replicate has not been deleted.
    excludes: BTreeMap<Key, Excludes>,
    pub(super) backlog: Backlog,
    /// The last name that the running listing has covered.
    cursor: Option<Key>,
    transfers: BTreeMap<Key, (Lane, Job<Fetched>)>,
    twins: Twins,
    next_round: Duration,
    may_have_leftovers: bool,
}

impl Follower {
    pub(super) fn new(shared: &Arc<Shared>, peer: Arc<Peer>, connection: Connection, approval: Approval) -> Self {
        let Hello { record, excludes, .. } = &connection.hello;
        let twins = shared.store().index.after(None, &|it| it.is_linked).map(|(key, it)| (it.version, key)).collect();
        let mut backlog = Backlog::default();
        backlog.set_listing(true);
        Self {
            fetcher: Fetcher { shared: Arc::clone(shared), peer, source: record.source, owners: Arc::default() },
            excludes: excludes.iter().map(|(tree, patterns)| (tree.clone(), Excludes::new(patterns))).collect(),
            connection,
            approval,
            backlog,
            cursor: None,
            transfers: BTreeMap::new(),
            twins,
            next_round: Duration::ZERO,
            may_have_leftovers: true,
        }
    }

    pub(super) fn bell(&self) -> BorrowedFd<'_> {
        self.connection.bell.socket.as_fd()
    }

    pub(super) const fn hello(&self) -> &Hello {
        &self.connection.hello
    }

    pub(super) fn stranger(&self) -> Option<String> {
        lock(&self.fetcher.owners).stranger()
    }

    pub(super) fn next_due(&self) -> Duration {
        if self.transfers.is_empty() { self.next_round } else { self.next_round.min(now() + POLL_INTERVAL) }
    }

    /// Does a round, if there is a reason. After an error, the follower is unusable.
    pub(super) fn turn(&mut self, shared: &Shared) -> io::Result<()> {
        let has_rung = match (&*self.connection.bell.socket).read(&mut [0; 4096]) {
            Ok(0) => return Err(io::Error::other("the connection has ended")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            read => read.map(|_| true)?,
        };
        let mut ended = Vec::new();
        self.transfers.retain(|key, (_, job)| {
            let Some(result) = job.result(Duration::ZERO) else { return true };
            ended.push((key.clone(), result.unwrap_or_else(|why| Err(Outcome::Failed(Trouble::Error(why))))));
            false
        });
        if has_rung || !ended.is_empty() || now() >= self.next_round || !shared.store().local.is_empty() {
            self.round(shared, ended)?;
        }
        Ok(())
    }

    /// The transfers that have `ended` are installed after the newer small files, so that a database's rows find their uploads.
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
        let mut store = shared.store();
        let has_more = self.install(shared, &mut store, all, may_remove)?;
        if let Some(offset) = self.backlog.reached(now()) {
            store.record.advance(&self.connection.hello.record, offset, self.backlog.whole());
        }
        store.commit();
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

    /// Nothing is installed once the goal has changed or the service may run here.
    fn installer<'a>(&self, shared: &'a Shared, store: &'a mut Store) -> io::Result<Installer<'a>> {
        if !self.fetcher.peer.is_open() || shared.is_serving() {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        Ok(Installer::new(store, &shared.setup.state_dir, &self.approval))
    }

    fn enter_changes(&mut self, shared: &Shared, changes: Changes) -> io::Result<()> {
        let mut store = shared.store();
        if !changes.renames.is_empty() {
            store.announce(changes.renames.iter().map(|rename| (rename.from.clone(), None)).collect());
            let mut installer = self.installer(shared, &mut store)?;
            // If a rename fails, the files are fetched again.
            changes.renames.iter().for_each(|rename| _ = installer.rename(rename));
            installer.finish()?;
            store.commit();
        }
        let local = std::mem::take(&mut store.local);
        if changes.has_overflowed || local.has_overflowed {
            self.cursor = None;
            self.backlog.set_listing(true);
        }
        for key in local.keys {
            if store.index.get(&key).is_some_and(|own| self.is_shared(&store, &key, own.kind == Kind::Directory)) {
                self.backlog.want(key, false);
            }
        }
        changes.names.into_iter().for_each(|name| self.enter(&mut store, name));
        self.backlog.hear(changes.offset, changes.is_serving);
        Ok(())
    }

    /// Whether both nodes replicate the name.
    fn is_shared(&self, store: &Store, key: &Key, is_directory: bool) -> bool {
        let (tree, path) = key.in_tree();
        store.roots.includes(key, is_directory)
            && self.excludes.get(tree).is_some_and(|it| !it.covers(path, is_directory))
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
            _ if !self.is_shared(store, &key, is_directory) => {}
            _ if version.is_some() => self.backlog.want(key, own.is_none()),
            _ => self.backlog.remove(key),
        }
    }

    fn enter_page(&mut self, store: &mut Store, page: Vec<Listed>) {
        let (last, mut theirs) =
            (page.last().map(|name| name.0.clone()), page.iter().map(|name| name.0.split()).peekable());
        let mut gone = Vec::new();
        for (key, _) in store.index.after(self.cursor.as_ref(), &|_| true) {
            let own = key.split();
            while theirs.next_if(|name| *name < own).is_some() {}
            match theirs.peek() {
                None if last.is_some() => break,
                Some(name) if *name == own => {}
                _ => gone.push(Listed(key, None, false)),
            }
        }
        gone.into_iter().chain(page).for_each(|name| self.enter(store, name));
        self.backlog.set_listing(last.is_some());
        self.cursor = last;
    }

    fn take(&mut self, store: &Store, lane: Lane, most: usize) -> Vec<Ask> {
        let version = |own: Entry| {
            let is_usable = matches!(own.state, State::Clean | State::Unsent) && !own.is_linked;
            if is_usable { own.version } else { Version::default() }
        };
        let mut keys = self.backlog.take(lane, most, now());
        keys.sort();
        let is_empty = |key: &Key| {
            lane == Lane::Busy && store.access().stat(key).is_ok_and(|own| own.is_none_or(|own| own.size() == 0))
        };
        keys.into_iter()
            .map(|key| Ask { has: store.index.present(&key).map(version), is_empty: is_empty(&key), key })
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
        let mut expected: Vec<_> = removals.iter().map(|key| (key.clone(), None)).collect();
        for (key, fetched) in &all {
            if let Ok((_, Content::New(staged))) = fetched
                && let Some(stat) = staged.dir.stat(&staged.name)?
            {
                expected.push((key.clone(), Some(stat.shape())));
            }
        }
        store.announce(expected);
        let mut installer = self.installer(shared, store)?;
        for (key, fetched) in all {
            let outcome = match fetched.map(|(label, content)| installer.install(&key, label, content, &mut self.twins))
            {
                Ok(Ok(())) => Outcome::Done,
                Ok(Err(error)) => Outcome::Failed(trouble_of(&error)),
                Err(outcome) => outcome,
            };
            self.backlog.finish(&key, outcome, now());
        }
        for key in &removals {
            let result = if key.is_root() { Ok(()) } else { installer.remove(key) };
            self.backlog.finish_removal(key, result.err().as_ref().map(trouble_of), now());
        }
        installer.finish()?;
        if self.twins.len() as u64 > store.index.files() + PAGE as u64 {
            self.twins.retain(|version, key| store.index.get(key).is_some_and(|entry| entry.version == *version));
        }
        Ok(may_remove && !self.backlog.due_removals(1, now()).is_empty())
    }

    fn start_transfers(&mut self, store: &Store) {
        for (lane, most) in LANES {
            let running = self.transfers.values().filter(|(used, _)| *used == lane).count();
            for ask in self.take(store, lane, most.saturating_sub(running)) {
                let (key, fetcher) = (ask.key.clone(), self.fetcher.clone());
                let work =
                    move || match fetcher.peer.connect().and_then(|mut link| fetcher.fetch(&mut link, lane, &[ask])) {
                        Ok(mut one) => one.pop().ok_or_else(String::new),
                        Err(error) => Ok(Err(Outcome::Failed(trouble_of(&error)))),
                    };
                self.transfers.insert(key, (lane, Job::start(work)));
                self.may_have_leftovers = true;
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.fetcher.peer.close();
    }
}
