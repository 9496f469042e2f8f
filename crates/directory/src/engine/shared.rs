//! The state that the threads of a copy share.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use hastmon_part::marker::Marker;
use hastmon_part::store::replica::ReplicaSetup;

use super::held::HeldHashes;
use super::hints::Hints;
use super::lock;
use super::progress::Transfers;
use super::roots::Roots;
use super::scan::Scanner;
use super::store::{Store, superseded};

/// One node's copy.
pub(super) struct Shared {
    pub(super) setup: ReplicaSetup,
    pub(super) roots: Roots,
    pub(super) mark: Marker,
    pub(super) store: Mutex<Store>,
    /// A thread that needs both locks takes that of the store first.
    pub(super) scanner: Mutex<Scanner>,
    /// Held while a standby stages files. The thread of an earlier connection may still be running, and the two must
    /// not use the staging directories at once.
    pub(super) staging: Mutex<()>,
    /// The progress of the files that this standby is receiving.
    pub(super) progress: Mutex<Transfers>,
    pub(super) hints: Hints,
    /// A thread that needs the store's lock too takes that first.
    pub(super) held: Arc<Mutex<HeldHashes>>,
}

impl Shared {
    pub(super) fn store(&self) -> MutexGuard<'_, Store> {
        lock(&self.store)
    }

    pub(super) fn scanner(&self) -> MutexGuard<'_, Scanner> {
        lock(&self.scanner)
    }

    /// See [`Scanner::catch_up`].
    pub(super) fn catch_up(&self, store: &mut Store) -> bool {
        self.scanner().catch_up(store, &mut store.access())
    }

    /// Locks the store. It fails unless this node is the writer and its index is complete, so that other nodes may copy
    /// from it.
    pub(super) fn writer(&self) -> io::Result<MutexGuard<'_, Store>> {
        match self.store() {
            store if !store.record.is_writer => Err(superseded()),
            store if !store.is_ready || store.redo.is_some() => {
                Err(io::Error::other("its directories are not ready: see its status"))
            }
            store => Ok(store),
        }
    }

    /// Whether the service may write here.
    pub(super) fn is_serving(&self) -> bool {
        hastmon_part::Part::status(&self.mark).is_up()
    }
}
