//! A simulated database that replicates like PostgreSQL. This file has the state of each host's server, and the effect
//! of hooks and faults on it. It also checks that no promoted copy lacks an acknowledged write.
//!
//! [`helper`] moves a copy towards its daemon's goal, and [`stream`] carries the clients' writes to the standbys.

mod helper;
pub(crate) mod log;
mod stream;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_replica::{CopyId, Goal, Member};

use self::log::{Acknowledged, Log};
use self::stream::Message;
use crate::event_queue::Time;
use crate::kernel::faults::StoreFault;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{Kernel, SimEvent};

/// The database of a cluster. It belongs to the first resource.
#[derive(Debug, Default)]
pub(crate) struct Database {
    /// The store of each data host. Empty if the resource does not replicate.
    pub(crate) stores: BTreeMap<HostId, Store>,
    /// The longest time between two steps of a store. All its other times are multiples of this.
    period: Duration,
    pub(crate) acknowledged: Acknowledged,
    /// When the newest acknowledged write was made.
    pub(crate) last_write: Time,
    /// Whether clients have stopped writing.
    is_idle: bool,
    /// Whether a promotion may lose writes: with asynchronous replication, or when an operator forces it.
    pub(crate) may_lose_writes: bool,
    /// Whether every acknowledged write must be on two copies.
    pub(crate) is_strict: bool,
    pub(crate) counts: BTreeMap<&'static str, usize>,
}

/// One host's copy and its server.
#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(crate) data: Option<Data>,
    backup: Option<Data>,
    server: Server,
    /// The host that a standby connects to. It is in the server's configuration, and so survives restarts.
    upstream: Option<HostId>,
    /// The goal, with the daemon that set it and its number there.
    pub(crate) goal: Option<(Pid, u64, Goal)>,
    /// Replication traffic does not reach this host, although hastmon's does.
    is_blocked: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Data {
    pub(crate) id: CopyId,
    pub(crate) log: Log,
    /// The log from before a backup was restored, until the copy has all of it again. hastmon detects a restored copy
    /// only if it is behind a floor that the voters know, so the writes in between are outside the guarantee.
    pub(crate) before_restore: Option<Log>,
}

#[derive(Debug, Default)]
enum Server {
    #[default]
    Down,
    Starting {
        until: Time,
    },
    /// A rewind or a new clone. The data is unusable until that has ended.
    Rebuilding {
        until: Time,
    },
    Standby {
        /// When the primary was last heard.
        heard: Option<Time>,
        has_diverged: bool,
    },
    Writable(Leader),
}

#[derive(Debug, Default)]
struct Leader {
    /// The copies that each write waits for, and the offset from which it does. `None` blocks all writes.
    wait_for: Option<(Vec<Member>, u64)>,
    /// The host of each connected copy, the offset that it has on disk, and when it said so.
    followers: BTreeMap<CopyId, (HostId, u64, Time)>,
    /// The offset and the time of each write whose client still waits.
    waiting: Vec<(u64, Time)>,
}

#[derive(Debug)]
pub(crate) enum StoreEvent {
    /// The periodic work of the server, its client and the helper process.
    Tick,
    /// The helper process has received a goal.
    NewGoal,
    Message(HostId, Message),
}

impl Kernel {
    /// Creates the database on the first of `hosts`. The others begin empty.
    pub(crate) fn create_database(&mut self, hosts: &[HostId], period: Duration) {
        self.database.period = period;
        for host in hosts {
            let data = (*host == hosts[0]).then(|| self.new_copy(Log::new()));
            self.database.stores.insert(*host, Store { data, ..Store::default() });
            self.events.add(self.now, SimEvent::Store(*host, StoreEvent::Tick));
        }
    }

    fn new_copy(&mut self, log: Log) -> Data {
        Data { id: CopyId(self.new_id()), log, before_restore: None }
    }

    fn store(&mut self, host: HostId) -> &mut Store {
        self.database.stores.get_mut(&host).expect("only data hosts use a store")
    }

    pub(crate) fn has_store(&self, host: HostId) -> bool {
        self.database.stores.contains_key(&host)
    }

    pub(crate) fn count(&mut self, what: &'static str, count: usize) {
        *self.database.counts.entry(what).or_default() += count;
    }

    pub(crate) fn advance_store(&mut self, host: HostId, event: StoreEvent) {
        if matches!(event, StoreEvent::Tick) {
            let next = self.now + self.rng.between((self.database.period / 2, self.database.period));
            self.events.add(next, SimEvent::Store(host, StoreEvent::Tick));
        }
        match event {
            _ if !self.host(host).up || self.host(host).paused => {}
            StoreEvent::Tick => {
                self.step_helper(host);
                self.step_server(host);
            }
            StoreEvent::NewGoal => self.step_helper(host),
            StoreEvent::Message(from, message) => self.receive(from, host, message),
        }
    }

    /// The effect of `start`. Returns whether the copy is writable afterwards.
    pub(crate) fn promote(&mut self, host: HostId) -> bool {
        let (promotion, Database { stores, acknowledged, may_lose_writes, .. }) = (self.new_id(), &mut self.database);
        let store = stores.get_mut(&host).unwrap();
        let (Server::Standby { .. }, Some(data)) = (&store.server, &mut store.data) else {
            return matches!(store.server, Server::Writable(_));
        };
        let was_complete = data.before_restore.take().is_some_and(|log| acknowledged.missing_from(&log).is_none());
        let (missing, is_allowed) = (acknowledged.missing_from(&data.log), *may_lose_writes);
        let end = data.log.tip().end;
        acknowledged.accept_loss(&data.log);
        data.log.promote(promotion);
        (store.server, store.upstream) = (Server::Writable(Leader::default()), None);
        self.log(host, "store", || format!("is promoted at {end:?}"));
        self.count("promotions", 1);
        match missing {
            None => {}
            Some(_) if is_allowed => self.count("asynchronous or forced promotions that lost writes", 1),
            Some(_) if was_complete => self.count("undetected restored backups that lost writes", 1),
            Some(write) => {
                self.lose_write(format!("{host:?} is promoted at {end:?} without the acknowledged {write:?}"))
            }
        }
        true
    }

    fn lose_write(&mut self, what: String) {
        self.trace.log(self.now, "!!!!", || what.clone());
        self.exclusion.add_violation(self.now, what);
        self.exclusion.has_lost_writes = true;
    }

    /// Ends a writable server, and leaves a standby alone.
    pub(crate) fn end_writes(&mut self, host: HostId) {
        let store = self.database.stores.get_mut(&host).filter(|store| matches!(store.server, Server::Writable(_)));
        store.into_iter().for_each(|store| store.server = Server::Down);
    }

    /// Applies a fault to the host's store, if it has one.
    pub(crate) fn apply_store_fault(&mut self, host: HostId, fault: StoreFault) {
        if !self.has_store(host) {
            return;
        }
        let id = CopyId(self.new_id());
        let store = self.store(host);
        match fault {
            StoreFault::Crash => {}
            StoreFault::LoseData => store.data = None,
            StoreFault::Restore => {
                let Some(backup) = store.backup.clone() else { return };
                let before = store.data.take().map(|data| data.before_restore.unwrap_or(data.log));
                store.data = Some(Data { before_restore: before, ..backup });
            }
            StoreFault::Replace => {
                store.data = store.backup.clone().map(|backup| Data { id, before_restore: None, ..backup })
            }
            StoreFault::BackUp => return store.backup.clone_from(&store.data),
            StoreFault::Block(is_blocked) => return store.is_blocked = is_blocked,
            StoreFault::Idle(is_idle) => return self.database.is_idle = is_idle,
        }
        store.server = Server::Down;
        self.crash_service((host, ResourceId::FIRST));
    }

    /// The number of standbys that each write on `host` waits for.
    pub(crate) fn synchronous_standbys(&self, host: HostId) -> usize {
        match &self.database.stores[&host].server {
            Server::Writable(Leader { wait_for: Some((members, _)), .. }) => members.len(),
            _ => 0,
        }
    }
}
