//! A simulated database that replicates like PostgreSQL. This file has the state of each host's server, and the effect
//! of hooks and faults on it. [`losses`] checks that hastmon loses no write.
//!
//! [`helper`] moves a copy towards its daemon's goal, and [`stream`] carries the clients' writes to the standbys.

mod helper;
pub(crate) mod ledger;
pub(crate) mod log;
mod losses;
mod stream;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::replication::CopyOrder;
use hastmon_replica::{CopyId, Member, Origin, Refusal};

use self::log::{Acknowledged, Log};
use self::stream::Message;
use crate::event_queue::Time;
use crate::kernel::faults::StoreFault;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{Kernel, SimEvent};

/// A server starts within this many periods.
pub(crate) const START_PERIODS: u32 = 3;
/// The floor is this many writes old. A current one would hide faults of the other rules.
pub(crate) const FLOOR_LAG: u64 = 20;
/// A connection counts as lost after this many periods of silence.
pub(crate) const SILENT_PERIODS: u32 = 4;

/// The database of a cluster. It belongs to the only resource, under each of its names.
#[derive(Debug, Default)]
pub(crate) struct Database {
    /// The store of each data host. Empty if the resource does not replicate.
    pub(crate) stores: BTreeMap<HostId, Store>,
    /// The longest time between two steps of a store. All its other times are multiples of this.
    pub(crate) period: Duration,
    pub(crate) acknowledged: Acknowledged,
    /// The writes that an asynchronous or forced promotion left behind. A rebuild must keep them.
    given_up: Acknowledged,
    /// The writes that were made without hastmon, or that a first start could not see. Only an operator discards them.
    outside: Acknowledged,
    /// Set in a run with recoveries.
    pub(crate) ledger: Option<ledger::Ledger>,
    /// Whether a first start may find existing writes.
    pub(crate) has_first_starts: bool,
    /// Whether hastmon destroys a copy by ending its server.
    pub(crate) is_in_memory: bool,
    /// When the newest acknowledged write was made.
    pub(crate) last_write: Time,
    /// Whether clients have stopped writing.
    is_idle: bool,
    /// Whether a promotion may lose writes: with asynchronous replication, or when an operator forces it.
    pub(crate) may_lose_writes: bool,
    /// Whether every acknowledged write must be on two copies.
    pub(crate) is_strict: bool,
    /// Whether servers react as promptly as real ones usually do, so that downtime can be judged: a new list of copies
    /// to wait for takes effect in the next step, and standbys notice at once that their primary has exited.
    pub(crate) is_prompt: bool,
    /// When a write was last acknowledged.
    pub(crate) last_reply: Time,
    /// The longest time between two acknowledgements since this value was reset.
    pub(crate) longest_stall: Duration,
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
    /// The order of the helper process for each name of the resource, and the daemon that sent it.
    pub(crate) orders: BTreeMap<ResourceId, (Pid, Box<CopyOrder>)>,
    /// When the newest helper process begins to execute.
    helper_begins: Time,
    /// The server cannot start with the options of the last order.
    has_broken_options: bool,
    /// The gate's answer in the last step, if it refused.
    pub(crate) refused: Option<Refusal>,
    /// The copy on a disk that is not mounted.
    unmounted: Option<Data>,
    /// There is no room to keep discarded data.
    is_full: bool,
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
    pub(crate) origin: Origin,
    /// The primary no longer has the log that this copy needs next.
    has_gap: bool,
    /// An operator has asked to replace this copy.
    pub(crate) is_unwanted: bool,
    /// The copy was out of reach at some time since it last followed a primary, so a first start may have missed it.
    was_hidden: bool,
    /// Set if no server can start on this copy.
    pub(crate) damage: Option<Damage>,
}

/// Why a copy cannot be loaded. Its writes still count as present, because an expert could recover them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    TornLog,
    Corrupt,
}

#[derive(Debug, Default)]
enum Server {
    #[default]
    Down,
    Starting {
        until: Time,
    },
    /// The server has exited during its start.
    Failed,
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
            let data = (*host == hosts[0]).then(|| self.new_copy(Log::new(0), Origin::OutsidePrimary));
            self.database.stores.insert(*host, Store { data, ..Store::default() });
            self.events.add(self.now, SimEvent::Store(*host, StoreEvent::Tick));
        }
    }

    /// Gives the hosts what years without hastmon leave: the production database on one, and on each other nothing, a
    /// standby, a copy that was promoted for a test, or another database.
    pub(crate) fn create_existing_copies(&mut self, hosts: &[HostId]) {
        let (production, mut log) = (self.rng.pick(hosts), Log::new(0));
        for &host in hosts.iter().filter(|host| **host != production) {
            (0..self.rng.below(2)).for_each(|_| log.promote(self.new_id()));
            (0..self.rng.below(20)).for_each(|_| log.append());
            self.store(host).data = Some(self.new_copy(log.clone(), Origin::OutsideStandby));
            let fault = self.rng.pick(&[
                StoreFault::Crash,
                StoreFault::LoseData,
                StoreFault::RunByHand,
                StoreFault::OtherDatabase,
            ]);
            self.apply_store_fault(host, fault);
        }
        (0..self.rng.below(20)).for_each(|_| log.append());
        self.database.acknowledged.record(&log, log.tip().end.offset);
        self.database.has_first_starts = true;
        self.store(production).data = Some(self.new_copy(log, Origin::OutsidePrimary));
    }

    fn new_copy(&mut self, log: Log, origin: Origin) -> Data {
        let id = CopyId(self.new_id());
        Data {
            id,
            log,
            before_restore: None,
            origin,
            has_gap: false,
            is_unwanted: false,
            was_hidden: false,
            damage: None,
        }
    }

    /// Promotes a copy and writes to it, without this cluster's knowledge.
    fn write_outside(&mut self, mut data: Data, promotions: u64) -> Data {
        (0..promotions).for_each(|_| data.log.promote(self.new_id()));
        (0..=self.rng.below(50)).for_each(|_| data.log.append());
        self.database.outside.record(&data.log, data.log.tip().end.offset);
        data
    }

    pub(crate) fn store(&mut self, host: HostId) -> &mut Store {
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
        if !matches!(self.store(host), Store { server: Server::Standby { .. }, data: Some(_), .. }) {
            return matches!(self.store(host).server, Server::Writable(_));
        }
        self.check_promotion(host);
        let (promotion, store) = (self.new_id(), self.store(host));
        let data = store.data.as_mut().unwrap();
        let end = data.log.tip().end;
        data.log.promote(promotion);
        (data.origin, data.before_restore, data.has_gap) = (Origin::Cluster, None, false);
        (store.server, store.upstream) = (Server::Writable(Leader::default()), None);
        self.log(host, "store", || format!("is promoted at {end:?}"));
        self.count("promotions", 1);
        true
    }

    /// Ends a writable server, and leaves a standby alone.
    pub(crate) fn end_writes(&mut self, host: HostId) {
        if self.database.is_prompt && self.has_store(host) && self.host(host).up {
            self.close_streams(host);
        }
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
        // The copy may be lost before its backup is restored.
        if let Some((backup, data)) =
            store.backup.as_mut().zip(store.data.as_ref()).filter(|(backup, data)| backup.id == data.id)
        {
            backup.before_restore = Some(data.before_restore.as_ref().unwrap_or(&data.log).clone());
        }
        match fault {
            StoreFault::Crash => {}
            StoreFault::LoseData => store.data = None,
            StoreFault::TearLog => store.data.iter_mut().for_each(|data| data.damage = Some(Damage::TornLog)),
            StoreFault::Corrupt => store.data.iter_mut().for_each(|data| data.damage = Some(Damage::Corrupt)),
            StoreFault::Restore => {
                let Some(backup) = store.backup.clone() else { return };
                let before = store.data.take().filter(|data| data.log.database() == backup.log.database());
                // Another copy may have been in its place meanwhile, with fewer writes than the original.
                let logs = before.map(|data| data.before_restore.unwrap_or(data.log)).into_iter();
                let before = backup.before_restore.into_iter().chain(logs).max_by_key(|log| log.tip().end);
                store.data = Some(Data { before_restore: before, was_hidden: true, ..backup });
            }
            StoreFault::Replace => {
                store.data =
                    store.backup.clone().map(|backup| Data { id, before_restore: None, was_hidden: true, ..backup })
            }
            StoreFault::RunByHand => {
                let Some(data) = store.data.take() else { return };
                self.store(host).data = Some(self.write_outside(Data { origin: Origin::OutsidePrimary, ..data }, 1));
            }
            StoreFault::OtherDatabase => {
                let (data, promotions) = (self.new_copy(Log::new(id.0), Origin::Cluster), self.rng.below(10));
                self.store(host).data = Some(self.write_outside(data, promotions));
            }
            StoreFault::Unmount if store.unmounted.is_none() => store.unmounted = store.data.take(),
            StoreFault::Mount if store.unmounted.is_some() => {
                store.data = store.unmounted.take().map(|data| Data { was_hidden: true, ..data })
            }
            StoreFault::Unmount | StoreFault::Mount => return,
            StoreFault::Gap => return store.data.iter_mut().for_each(|data| data.has_gap = true),
            StoreFault::Full(is_full) => return store.is_full = is_full,
            StoreFault::BackUp => return store.backup.clone_from(&store.data),
            StoreFault::Block(is_blocked) => return store.is_blocked = is_blocked,
            StoreFault::Idle(is_idle) => return self.database.is_idle = is_idle,
        }
        self.store(host).server = Server::Down;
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
