//! A standby's connection to its primary, and the comparison of their names.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::MutexGuard;
use std::time::Duration;

use hastmon_part::store::exclude::Excludes;

use super::index::Index;
use super::key::Key;
use super::roots::Roots;
use super::shared::Shared;
use super::store::Store;
use super::wire::{Hello, Link, Listed, Peer, Request};

/// An idle standby asks this often, to notice a primary that hangs.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval for polling work in the background.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A stream on which the primary sends a byte when it has changes.
pub(super) struct ChangeSignal(Link);

impl ChangeSignal {
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.socket.as_fd()
    }

    /// Returns whether the primary has signalled a change since the last call.
    pub(super) fn take(&self) -> io::Result<bool> {
        match (&*self.0.socket).read(&mut [0; 4096]) {
            Ok(0) => Err(io::Error::other("the connection has ended")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            read => read.map(|_| true),
        }
    }
}

/// The streams to a primary.
pub(super) struct Connection {
    pub(super) link: Link,
    pub(super) signal: ChangeSignal,
    pub(super) hello: Hello,
}

impl Connection {
    pub(super) fn open(peer: &Peer) -> io::Result<Self> {
        let mut link = peer.connect()?;
        let hello: Hello = link.call(&Request::Hello)?;
        let mut signal = peer.connect()?;
        signal.send(&Request::ChangeSignal(hello.feed))?;
        signal.output.flush()?;
        signal.socket.set_nonblocking(true)?;
        Ok(Self { link, signal: ChangeSignal(signal), hello })
    }
}

/// Locks the store before a standby changes its trees. It fails once this node no longer follows `peer`, or the service
/// may run here.
pub(super) fn store_to_install<'a>(shared: &'a Shared, peer: &Peer) -> io::Result<MutexGuard<'a, Store>> {
    let store = shared.store();
    if peer.is_open() && !shared.is_serving() { Ok(store) } else { Err(ErrorKind::ConnectionAborted.into()) }
}

/// Tells which names both nodes replicate. A standby leaves other names alone: their absence on the primary does not
/// mean that they were deleted.
pub(super) struct Common {
    own: Roots,
    theirs: BTreeMap<Key, Excludes>,
}

impl Common {
    pub(super) fn new(own: &Roots, hello: &Hello) -> Self {
        let trees = hello.excludes.iter().filter(|(tree, _)| !hello.lost.contains(*tree));
        Self {
            own: own.clone(),
            theirs: trees.map(|(tree, patterns)| (tree.clone(), Excludes::new(patterns))).collect(),
        }
    }

    pub(super) fn includes(&self, key: &Key, is_directory: bool) -> bool {
        let (tree, path) = key.in_tree();
        self.own.includes(key, is_directory) && self.theirs.get(tree).is_some_and(|it| !it.covers(path, is_directory))
    }
}

/// Completes a page of the primary's names with those that only the standby has in the same range. These get no
/// version, which marks them as deleted.
pub(super) fn with_gone(index: &Index, cursor: Option<&Key>, page: Vec<Listed>) -> Vec<Listed> {
    let (mut theirs, mut all) = (page.iter().map(|name| name.0.split()).peekable(), Vec::new());
    for (key, _) in index.after(cursor, &|_| true) {
        let own = key.split();
        while theirs.next_if(|name| *name < own).is_some() {}
        match theirs.peek() {
            None if !page.is_empty() => break,
            Some(name) if *name == own => {}
            _ => all.push(Listed(key, None, false)),
        }
    }
    all.extend(page);
    all
}
