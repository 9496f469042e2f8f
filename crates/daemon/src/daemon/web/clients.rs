//! Limits the number and the lifetime of HTTP connections. A new connection is always accepted, because it may be a
//! health check. An old one is closed to make room.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_host::os::clock;
use tokio::sync::Notify;

/// The maximum number of connections. It leaves enough descriptors for the daemon under the usual limit of 1,024.
pub(super) const MAX_CLIENTS: usize = 128;
/// The maximum number of event streams, and separately of documents in transit. Each can hold large buffers.
const MAX_PER_USE: usize = 24;
/// A connection is closed after this time without a complete request or, for a stream, without a delivered event.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The uses of a connection that have their own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    Document,
    Stream,
}

/// One connection. It counts towards the limits until it is dropped.
#[derive(Debug)]
pub(super) struct Client {
    address: IpAddr,
    active_at: Cell<Instant>,
    used_for: Cell<Option<Use>>,
    evicted: Notify,
}

impl Client {
    /// Restarts the idle timeout.
    pub(super) fn mark_active(&self) {
        self.active_at.set(clock::now());
    }

    /// Returns when the connection must be closed.
    pub(super) async fn expired(&self) {
        loop {
            let left = (self.active_at.get() + IDLE_TIMEOUT).since(clock::now());
            if left.is_zero() || tokio::time::timeout(left, self.evicted.notified()).await.is_ok() {
                return;
            }
        }
    }
}

/// The open connections.
#[derive(Debug, Default)]
pub(super) struct Clients(RefCell<Vec<Weak<Client>>>);

impl Clients {
    /// Adds a connection. At the limit, closes the least recently active one of the address that has the most.
    pub(super) fn admit(&self, address: IpAddr) -> Rc<Client> {
        let mut all = self.0.borrow_mut();
        all.retain(|client| client.strong_count() > 0);
        if all.len() >= MAX_CLIENTS {
            let open = || all.iter().filter_map(Weak::upgrade);
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            open().for_each(|client| *counts.entry(client.address).or_default() += 1);
            let rank = |client: &Rc<Client>| (std::cmp::Reverse(counts.get(&client.address)), client.active_at.get());
            if let Some(oldest) = open().min_by_key(rank) {
                oldest.evicted.notify_one();
                all.retain(|client| client.as_ptr() != Rc::as_ptr(&oldest));
            }
        }
        let active_at = Cell::new(clock::now());
        let client = Rc::new(Client { address, active_at, used_for: Cell::new(None), evicted: Notify::new() });
        all.push(Rc::downgrade(&client));
        client
    }

    /// Counts a connection towards the limit of `wanted` until it closes. Returns `false` if the limit is reached.
    pub(super) fn reserve(&self, client: &Client, wanted: Use) -> bool {
        let all = self.0.borrow();
        let others = all.iter().filter_map(Weak::upgrade).filter(|other| other.used_for.get() == Some(wanted));
        let has_room = others.count() < MAX_PER_USE;
        client.used_for.set(has_room.then_some(wanted));
        has_room
    }
}
