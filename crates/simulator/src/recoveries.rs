//! Runs in which an operator recovers a replicated database, and makes the usual mistakes. [`steps`] and [`orders`] have the sequences.
//! After each, the operator only follows the printed [`advice`], which must bring the service and all replicas back.
//! `kernel/store/ledger.rs` checks that no acknowledged write vanishes before a `replica rebuild`.

mod advice;
mod orders;
#[cfg(any(test, feature = "mutations"))]
pub(crate) mod scenarios;
mod steps;

use std::time::Duration;

use hastmon_core::config::{PairMode, ReplicationMode};
use hastmon_core::types::Role;

use crate::cluster::{Cluster, MAX_LAG, Node};
use crate::extras::Extra;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::store::FLOOR_LAG;
use crate::kernel::store::ledger::Ledger;
use crate::kernel::store::log::Log;
use crate::rng::Rng;
use crate::trace::TraceLevel;
use crate::world::World;

/// The number of sequences in one run. A later one meets the records that the earlier ones have left.
const SEQUENCES: usize = 4;
/// The manual: the floor is on a node's disk within this time and `FLOOR_BEATS`.
const FLOOR_DELAY: Duration = Duration::from_secs(10);
const FLOOR_BEATS: u32 = 3;
/// Long enough for a failover, a rebuild, and for the floor to reach the disks.
const LONG: Duration = Duration::from_secs(90);

/// A cluster and its operator.
struct Site {
    world: World,
    cluster: Cluster,
    rng: Rng,
    /// The hosts that belong to the cluster now.
    voters: Vec<HostId>,
}

fn random_cluster(rng: &mut Rng) -> Cluster {
    use ReplicationMode::{Async, Strict, Sync};
    let first = Node::new("a", rng.pick(&[Role::Primary, Role::Secondary]));
    let [b, c] = ["b", "c"].map(|name| Node::new(name, Role::Secondary));
    let [w, v] = ["w", "v"].map(|name| Node::new(name, Role::Witness));
    let shapes: [&[Node]; 6] = [&[b, w], &[b, w], &[b, w], &[b, c], &[b, w, c, v], &[b]];
    let mut cluster = Cluster::new(&[[first].as_slice(), rng.pick(&shapes)].concat());
    cluster.heartbeat *= rng.pick(&[1, 3, 3, 3]);
    cluster.timeout = cluster.heartbeat * 2;
    (cluster.replication, cluster.pins_only_copy) =
        (Some(rng.pick(&[Sync, Sync, Sync, Strict, Async])), rng.percent(60));
    cluster
}

/// Two hosts with the lines that `setup` writes.
fn random_pair(rng: &mut Rng) -> Cluster {
    use ReplicationMode::{Async, Sync};
    let cluster = Cluster::new(&["a", "b"].map(|name| Node::new(name, Role::Secondary)));
    let (pair, replication) = (Some(PairMode::PrimaryContinues), Some(rng.pick(&[Sync, Sync, Async])));
    Cluster { pair, replication, pins_only_copy: true, uses_node_lines: true, ..cluster }
}

/// Executes one run, and returns its violations.
pub(crate) fn run_one(seed: u64, detail: TraceLevel) -> (World, Vec<String>) {
    let choose_cluster = if Extra::Pair.is_in(seed) { random_pair } else { random_cluster };
    let mut site = Site::new(choose_cluster(&mut Rng::new(seed ^ 0x2ec0_7e21)), seed, detail);
    let result = (0..SEQUENCES).try_for_each(|_| {
        site.rng.pick(steps::ALL)(&mut site)?;
        site.make_whole()
    });
    let violations = site.world.kernel.violations().into_iter().chain(result.err()).collect();
    (site.world, violations)
}

impl Site {
    /// Starts a cluster, and runs until all its copies are in sync. With every third seed, positions have no generation.
    fn new(cluster: Cluster, seed: u64, detail: TraceLevel) -> Self {
        let mut cluster = Cluster { kill_timeout: Some(cluster.heartbeat), ..cluster.with_lease() };
        let voters: Vec<HostId> = (0..cluster.nodes.len()).map(HostId).collect();
        // Each host has a spare of the same name.
        cluster.nodes.extend_from_within(..);
        cluster.spare = (voters.len()..cluster.nodes.len()).collect();
        let mut world = cluster.build(seed, detail);
        world.kernel.uses_tags = true;
        if seed % 3 == 2 {
            world.kernel.store(HostId(0)).data.as_mut().unwrap().log = Log::without_generations();
        }
        // A store writes at most twice in a period.
        let writes_in = |span: Duration| (2.0 * span.div_duration_f64(cluster.store_period())) as usize;
        let delay = FLOOR_DELAY + cluster.heartbeat * FLOOR_BEATS;
        let last_moments = cluster.heartbeat * FLOOR_BEATS + world.kernel.host(HostId(0)).config.resources[0].lease;
        let is_asynchronous = cluster.replication == Some(ReplicationMode::Async);
        let failover_loss = if is_asynchronous { MAX_LAG as usize + writes_in(last_moments) } else { 0 };
        world.kernel.database.ledger = Some(Ledger::new(failover_loss, writes_in(delay) + FLOOR_LAG as usize));
        world.until(LONG, "all copies are in sync", |world| world.is_in_sync(&voters));
        world.run_for(delay);
        Self { world, cluster, rng: Rng::new(seed ^ 0x0be2_a703), voters }
    }

    fn is_up(&self, host: HostId) -> bool {
        self.world.kernel.host(host).up
    }

    fn data_hosts(&self) -> Vec<HostId> {
        self.voters.iter().copied().filter(|host| self.world.kernel.has_store(*host)).collect()
    }

    fn primary(&self) -> Option<HostId> {
        self.world.kernel.exclusion.running().first().copied()
    }

    /// Lets a moment, a few heartbeats or a long time pass.
    fn wait(&mut self) {
        let beat = self.cluster.heartbeat;
        let range = self.rng.pick(&[(Duration::ZERO, beat), (beat, beat * 10), (LONG / 2, LONG * 3 / 2)]);
        self.world.run_for(self.rng.between(range));
    }

    fn shuffled(&mut self, hosts: &[HostId]) -> Vec<HostId> {
        let mut hosts = hosts.to_vec();
        hosts.sort_by_cached_key(|_| self.rng.next());
        hosts
    }

    fn apply_to(&mut self, hosts: &[HostId], fault: fn(HostId) -> Fault) {
        hosts.iter().for_each(|host| self.world.apply(fault(*host)));
    }

    /// Switches the hosts that are off on again, in any order.
    fn boot_all(&mut self) {
        for host in self.shuffled(&self.voters.clone()) {
            if !self.is_up(host) {
                self.world.apply(Fault::Boot(host));
                self.wait();
            }
        }
    }

    /// Ends a sequence: all hosts return, and all copies must come into sync.
    fn make_whole(&mut self) -> Result<(), String> {
        self.boot_all();
        self.follow_advice("all copies are in sync", |site| site.world.is_in_sync(&site.voters))?;
        if self.cluster.nodes[0].role == Role::Primary {
            // A failback follows once that node is in sync.
            self.world.run_for(self.cluster.heartbeat * 5);
            self.follow_advice("the failback has ended", |site| site.world.is_in_sync(&site.voters))?;
        }
        // There is one history again, and the usual rules protect it.
        let log = self.primary().and_then(|host| self.world.data(host)).ok_or("the primary is gone")?.log.clone();
        let database = &mut self.world.kernel.database;
        database.acknowledged.take_missing(&log);
        database.ledger.iter_mut().for_each(|ledger| ledger.has_restored_image = false);
        database.may_lose_writes = self.cluster.replication == Some(ReplicationMode::Async);
        Ok(())
    }
}
