//! Everyday operations on a cluster, one at a time: maintenance as the manual describes it, and the failure of one
//! process, link or host. This module performs each operation and returns the disruption that the manual allows for it.
//! `fair_runs.rs` checks that limit.

use std::time::Duration;

use hastmon_cluster::rollout::LOCK_TIME;
use hastmon_core::config::{Config, ReplicationMode};
use hastmon_core::lease::timing;

use crate::cluster::Cluster;
use crate::ctl;
use crate::ctl::apply::{Method, apply};
use crate::ctl::drain::{drain, undrain};
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::ScriptProfile;
use crate::kernel::store::START_PERIODS;
use crate::kernel::variant::Variant;
use crate::rng::Rng;
use crate::world::World;

/// How long docs/internals/replication.md lets a new primary wait for the last writes of one that has released the
/// lease.
const LAST_WRITES_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    RestartOne,
    RestartAll,
    KillWorker,
    FreezeWorker,
    FreezeDaemon,
    FillDisk,
    ChangeTimes,
    ChangeNodes,
    ChangeScript,
    Pause,
    Switchover,
    ResourceDies,
    /// This operation and the following ones can affect any host.
    Stop,
    PowerLoss,
    NewHost,
    Isolation,
    /// Two hosts cannot reach each other, but both reach all other hosts.
    Cut,
    /// A firewall silently drops the existing connections of a host.
    DropConnections,
    /// `hastmonctl drain`, and later `undrain`.
    Drain,
    /// `hastmonctl apply` of a change that restarts the resource.
    Apply,
    /// The same, but nothing starts with the new files, so the change must be undone.
    ApplyBroken,
}

impl Operation {
    pub(crate) const ALL: [Self; 18] = [
        Self::RestartOne,
        Self::RestartAll,
        Self::KillWorker,
        Self::FreezeWorker,
        Self::FreezeDaemon,
        Self::FillDisk,
        Self::ChangeTimes,
        Self::ChangeNodes,
        Self::ChangeScript,
        Self::Pause,
        Self::Switchover,
        Self::ResourceDies,
        Self::Stop,
        Self::PowerLoss,
        Self::NewHost,
        Self::Isolation,
        Self::Cut,
        Self::DropConnections,
    ];
    pub(crate) const COMMANDS: [Self; 3] = [Self::Drain, Self::Apply, Self::ApplyBroken];

    /// Whether a replica may be lost although the primary stays.
    pub(crate) const fn may_lose_replica(self) -> bool {
        matches!(
            self,
            Self::PowerLoss
                | Self::NewHost
                | Self::Isolation
                | Self::Cut
                | Self::ChangeNodes
                | Self::Apply
                | Self::ApplyBroken
        )
    }
}

/// The disruption that an operation is allowed to cause.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowedDisruption {
    /// How many times the resource may be down.
    pub(crate) interruptions: usize,
    /// The maximum total downtime.
    pub(crate) downtime: Duration,
    /// The hosts that may be fenced.
    pub(crate) fenced: Vec<HostId>,
}

impl AllowedDisruption {
    pub(crate) const fn once(downtime: Duration) -> Self {
        Self { interruptions: 1, downtime, fenced: Vec::new() }
    }
}

/// Time needed for messages and new workers when a resource moves.
const HANDOVER_OVERHEAD: Duration = Duration::from_millis(200);
/// The maximum downtime of a daemon during a restart.
pub(crate) const MAX_RESTART_TIME: Duration = Duration::from_millis(100);
/// Heartbeats until all nodes know of a pause. hastmonctl waits for that.
const PAUSE_BEATS: u32 = 4;
/// A reload is accepted within this many heartbeats after the previous change.
const RETRY_BEATS: u32 = 100;
/// The longest outage that a failed `apply` and its undo may cause, without the time of the scripts.
const UNDO_TIME: Duration = Duration::from_secs(10);
/// A server reports a change of its state within one period, and the other nodes learn of it within another.
const REPORT_PERIODS: u32 = 2;
/// The maximum duration of a temporary fault, in heartbeats.
const MAX_FAULT_BEATS: u32 = 40;

/// A simulated administrator and the cluster they manage.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) rng: Rng,
    pub(crate) cluster: Cluster,
    /// The hosts listed in the configuration.
    pub(crate) voters: Vec<HostId>,
    /// How often the voter set has been changed.
    pub(crate) config_version: u32,
    /// The wrong result of a command, if there was one.
    pub(crate) wrong_result: Option<String>,
}

impl Admin {
    /// Performs an operation from start to finish. The resource initially runs on `runner`.
    pub(crate) fn perform(&mut self, world: &mut World, operation: Operation, runner: HostId) -> AllowedDisruption {
        let host = if self.rng.percent(40) { runner } else { self.rng.pick(&self.voters) };
        let lasts = self.random_beats(MAX_FAULT_BEATS);
        let is_pair = self.voters.len() == 2;
        let (moves, none) = (AllowedDisruption::once(self.max_handover_time()), AllowedDisruption::default());
        match operation {
            Operation::RestartOne => self.restart(world, &[host]),
            Operation::RestartAll => self.restart(world, &self.voters.clone()),
            Operation::KillWorker => world.apply(Fault::KillWorker(host)),
            Operation::DropConnections => world.apply(Fault::DropConnections(host)),
            Operation::FreezeWorker => {
                apply_temporarily(world, lasts, [(Fault::Freeze(host, FreezeTarget::Workers), Fault::Thaw(host))])
            }
            Operation::FillDisk => {
                apply_temporarily(world, lasts, [(Fault::DiskFull(host, true), Fault::DiskFull(host, false))])
            }
            Operation::ChangeTimes => self.change_all(world, Fault::ChangeTimes),
            Operation::ChangeScript => {
                self.change_all(world, Fault::Reload);
                // A new daemon must first learn the epoch.
                return AllowedDisruption::once(self.max_handover_time() + self.cluster.heartbeat);
            }
            Operation::Drain => {
                self.drain(world, host, lasts);
                return if host == runner { moves } else { none };
            }
            Operation::Apply | Operation::ApplyBroken => return self.apply(world, operation, host),
            Operation::ChangeNodes => return self.change_nodes(world, runner),
            Operation::Pause => self.pause(world, host, lasts),
            Operation::Switchover => {
                world.apply(Fault::Switchover(runner, None));
                return moves;
            }
            Operation::ResourceDies => {
                world.apply(Fault::ResourceDies(runner));
                let recovery = world.kernel.database.period * (START_PERIODS + REPORT_PERIODS);
                return AllowedDisruption::once(self.cluster.heartbeat * 2 + recovery + self.max_handover_time());
            }
            Operation::Stop => {
                apply_temporarily(
                    world,
                    lasts + self.max_handover_time(),
                    [(Fault::StopDaemon(host), Fault::StartDaemon(host))],
                );
                return if host == runner { moves } else { none };
            }
            // Skipped with two nodes, because both votes are needed.
            Operation::FreezeDaemon | Operation::Cut if is_pair => {}
            Operation::PowerLoss | Operation::NewHost | Operation::Isolation
                if is_pair && self.cluster.fence.is_none() => {}
            // One of two nodes that has lost its in-sync set cannot vote, and the manual then asks for `--force`.
            Operation::NewHost if is_pair && self.cluster.replication.is_some() => {}
            Operation::FreezeDaemon => return self.freeze_daemon(world, host, runner, lasts),
            Operation::Cut => {
                let other = self.rng.pick(&self.others(host));
                apply_temporarily(world, lasts, cuts(host, &[other]));
            }
            Operation::PowerLoss | Operation::NewHost | Operation::Isolation => {
                return self.lose_host(world, operation, host, runner, lasts);
            }
        }
        none
    }

    /// Repeats the commands that a second fault may have caused to be lost.
    pub(crate) fn finish(&self, world: &mut World, operation: Operation) {
        let has_left = |host: &HostId| !self.voters.contains(host);
        (0..self.cluster.nodes.len())
            .map(HostId)
            .filter(has_left)
            .for_each(|host| world.apply(Fault::StopDaemon(host)));
        if operation == Operation::Apply {
            // An interrupted command keeps the next one out for this long.
            world.run_for(LOCK_TIME);
        }
        for host in &self.voters {
            world.run_for(self.cluster.heartbeat * 2);
            match operation {
                Operation::Pause => world.apply(Fault::ResumeResource(*host)),
                // A start has no effect while the old daemon is still stopping. A service manager would queue it.
                Operation::Stop => world.apply(Fault::StartDaemon(*host)),
                Operation::ChangeNodes => {
                    self.reload(world, *host, &world.kernel.host(*host).config.clone(), Fault::Hangup(*host))
                }
                Operation::Drain => {
                    let target = *host;
                    let _ = ctl::run(world, self.voters[0], async move |task| undrain(task, target).await);
                }
                _ => {}
            }
        }
    }

    /// Drains a host from any host, and undrains it after `lasts`.
    fn drain(&mut self, world: &mut World, target: HostId, lasts: Duration) {
        let on = self.rng.pick(&self.voters);
        let drained = ctl::run(world, on, async move |task| drain(task, target).await);
        world.run_for(lasts);
        let undrained = ctl::run(world, on, async move |task| undrain(task, target).await);
        self.wrong_result = drained.and(undrained).err().map(|failure| format!("the command has failed: {failure}"));
    }

    fn apply(&mut self, world: &mut World, operation: Operation, on: HostId) -> AllowedDisruption {
        let files = match (operation, world.variant_on(on)) {
            (Operation::ApplyBroken, _) => Variant::Broken,
            (_, Variant::First) => Variant::Second,
            _ => Variant::First,
        };
        self.wrong_result =
            match (ctl::run(world, on, async move |task| apply(task, files, Method::Trial).await), files) {
                (Ok(()), Variant::Broken) => Some("a change that does not work was confirmed".to_string()),
                (Err(_), Variant::Broken) | (Ok(()), _) => None,
                (Err(failure), _) => Some(format!("the command has failed: {failure}")),
            };
        // A new worker must first learn the epoch.
        let restart = self.max_handover_time() + self.cluster.heartbeat;
        match files {
            // A standby is changed first, so the primary is never touched.
            Variant::Broken if self.cluster.replication.is_some() => AllowedDisruption::default(),
            Variant::Broken => {
                AllowedDisruption { interruptions: 2, ..AllowedDisruption::once(UNDO_TIME + restart * 2) }
            }
            _ => AllowedDisruption::once(restart),
        }
    }

    /// Waits until the host would accept `config`, then applies the change. This models retrying a refused reload.
    fn reload(&self, world: &mut World, host: HostId, config: &Config, change: Fault) {
        world.try_until(self.cluster.heartbeat * RETRY_BEATS, |world| world.would_accept(host, config));
        world.apply(change);
    }

    /// A random duration of up to `most` heartbeats, biased towards short ones.
    pub(crate) fn random_beats(&mut self, most: u32) -> Duration {
        let most = self.cluster.heartbeat * self.rng.pick(&[1, most.div_ceil(8), most]);
        self.rng.between((Duration::from_millis(1), most))
    }

    /// The maximum time to stop the resource on one host and start it on another.
    pub(crate) fn max_handover_time(&self) -> Duration {
        let ScriptProfile { stop_takes, start_takes, status_takes, notification_takes, .. } =
            self.cluster.script_profile;
        let reports = if self.cluster.replication.is_some() {
            self.cluster.store_period() * REPORT_PERIODS
        } else {
            Duration::ZERO
        };
        HANDOVER_OVERHEAD + reports + stop_takes.1 + start_takes.1 + status_takes.1 * 3 + notification_takes.1 * 5
    }

    fn others(&self, host: HostId) -> Vec<HostId> {
        self.voters.iter().copied().filter(|other| *other != host).collect()
    }

    /// The voters in random order.
    fn shuffled_voters(&mut self) -> Vec<HostId> {
        let mut left = self.voters.clone();
        (0..left.len()).map(|_| left.swap_remove(self.rng.index(left.len()))).collect()
    }

    /// Restarts the daemons, either all at once or in quick succession.
    fn restart(&mut self, world: &mut World, hosts: &[HostId]) {
        let is_at_once = self.rng.percent(50);
        for host in hosts {
            let downtime = self.rng.between((MAX_RESTART_TIME / 10, MAX_RESTART_TIME));
            if self.rng.percent(50) {
                world.apply(Fault::Leave(*host, downtime));
            } else {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + downtime, Fault::StartDaemon(*host));
            }
            world.run_for(if is_at_once { Duration::ZERO } else { self.random_beats(8) });
        }
        world.run_for(MAX_RESTART_TIME);
    }

    /// Copies a new configuration to each host and activates it by a reload or a restart.
    fn deploy_config(&mut self, world: &mut World, hosts: &[HostId], change: impl Fn(HostId) -> Fault) {
        let restarts = self.rng.percent(30);
        for host in hosts {
            if restarts {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + MAX_RESTART_TIME, Fault::StartDaemon(*host));
            }
            match &change(*host) {
                change @ Fault::Voters(_, _, config) if !restarts => self.reload(world, *host, config, change.clone()),
                change => world.apply(change.clone()),
            }
            world.run_for(MAX_RESTART_TIME + self.random_beats(MAX_FAULT_BEATS));
        }
    }

    /// Makes the same configuration change on every host, including hosts that join later.
    fn change_all(&mut self, world: &mut World, change: fn(HostId) -> Fault) {
        let off = (0..self.cluster.nodes.len()).map(HostId).filter(|host| !self.voters.contains(host));
        off.for_each(|host| world.apply(change(host)));
        let hosts = self.shuffled_voters();
        self.deploy_config(world, &hosts, change);
    }

    /// Adds or removes one of the spare hosts.
    fn change_nodes(&mut self, world: &mut World, runner: HostId) -> AllowedDisruption {
        let spares: Vec<HostId> = self.cluster.spare.iter().map(|at| HostId(*at)).filter(|at| *at != runner).collect();
        if spares.is_empty() {
            return AllowedDisruption::default();
        }
        let spare = self.rng.pick(&spares);
        let joins = !self.voters.contains(&spare);
        let mut hosts = self.shuffled_voters();
        hosts.retain(|host| *host != spare);
        self.voters.clone_from(&hosts);
        self.voters.extend(joins.then_some(spare));
        self.config_version += 1;
        let (cluster, voters, version) = (self.cluster.clone(), self.voters.clone(), self.config_version);
        let file = |host: HostId| {
            Fault::Voters(host, version, Box::new(cluster.config_with(host.0, |at| voters.contains(&HostId(at)))))
        };
        if joins {
            world.apply(file(spare));
            world.apply(Fault::Boot(spare));
        } else {
            world.apply(Fault::StopDaemon(spare));
        }
        world.run_for(self.random_beats(MAX_FAULT_BEATS));
        self.deploy_config(world, &hosts, file);
        AllowedDisruption::default()
    }

    /// Pauses and resumes the resource. Some daemons are stopped and started again during the pause.
    fn pause(&mut self, world: &mut World, host: HostId, lasts: Duration) {
        world.apply(Fault::PauseResource(host, None));
        world.run_for(self.cluster.heartbeat * PAUSE_BEATS);
        let stopped: Vec<HostId> = self.shuffled_voters().into_iter().filter(|_| self.rng.percent(60)).collect();
        for fault in [Fault::StopDaemon, Fault::StartDaemon] {
            for host in &stopped {
                world.apply(fault(*host));
                world.run_for(self.max_handover_time() + self.random_beats(8));
            }
            world.run_for(lasts / 2);
        }
        world.apply(Fault::ResumeResource(self.rng.pick(&self.voters)));
    }

    /// Freezes a daemon, so that it renews no lease. This causes no disruption while the lease lasts, and a takeover
    /// after that.
    fn freeze_daemon(&self, world: &mut World, host: HostId, runner: HostId, lasts: Duration) -> AllowedDisruption {
        apply_temporarily(world, lasts, [(Fault::Freeze(host, FreezeTarget::Daemon), Fault::Thaw(host))]);
        let resource = &world.kernel.host(host).config.resources[0];
        if host != runner || lasts + resource.heartbeat_interval + HANDOVER_OVERHEAD < resource.lease {
            return AllowedDisruption::default();
        }
        let mut takeover = timing::failover_time(resource);
        if self.cluster.replication == Some(ReplicationMode::Async) && self.cluster.fence.is_some() {
            // The daemon may wake and release the lease just before the fence script takes effect.
            takeover += LAST_WRITES_WAIT;
        }
        AllowedDisruption { fenced: vec![host], ..AllowedDisruption::once(takeover + self.max_handover_time()) }
    }

    /// Makes a host unreachable for a while.
    fn lose_host(
        &mut self,
        world: &mut World,
        operation: Operation,
        host: HostId,
        runner: HostId,
        lasts: Duration,
    ) -> AllowedDisruption {
        let resource = &world.kernel.host(host).config.resources[0];
        let takeover = match operation {
            // The host may return before another has taken over. It then waits for any promise that its lost record may
            // have contained.
            Operation::NewHost => timing::failover_time(resource) + timing::votes_free_after(resource),
            // With two nodes, a host that returns just before it would be fenced first listens for a primary.
            _ if self.voters.len() == 2 => timing::failover_time(resource) + timing::silence_limit(resource) * 2,
            _ => timing::failover_time(resource),
        };
        let others = self.others(host);
        // With two hosts the holder fences first, whichever host was disconnected.
        let lost = if operation == Operation::Isolation && others.len() == 1 { self.others(runner)[0] } else { host };
        if operation == Operation::Isolation {
            apply_temporarily(world, lasts, cuts(host, &others));
        } else {
            world.apply(Fault::PowerLoss(host));
            if operation == Operation::NewHost {
                world.kernel.host_mut(host).disk.files[0].record = None;
            }
            world.run_for(lasts);
            world.apply(Fault::Boot(host));
            // A host without a vote record waits before it votes, and does not report this while it receives from a
            // primary.
            world.run_for(if operation == Operation::NewHost && others.len() > 1 { takeover } else { Duration::ZERO });
        }
        let mut allowed = AllowedDisruption::once(takeover + self.cluster.heartbeat + self.max_handover_time());
        // The nodes notice the repaired links within a heartbeat, and a fence may still begin until then.
        let is_fenced = |world: &World| world.kernel.fences.is_under_way(lost);
        if operation == Operation::Isolation && world.try_until(self.cluster.heartbeat, is_fenced).is_some() {
            // The fence cannot be recalled, and may strike after the host has won a new lease.
            (allowed.interruptions, allowed.downtime) = (2, allowed.downtime * 2);
        }
        let allowed = if lost == runner { allowed } else { AllowedDisruption::default() };
        AllowedDisruption { fenced: Vec::from_iter((lost == runner || others.len() == 1).then_some(lost)), ..allowed }
    }
}

/// Applies the first fault of each pair, runs for `lasts`, then applies the second to undo it.
fn apply_temporarily(world: &mut World, lasts: Duration, faults: impl IntoIterator<Item = (Fault, Fault)>) {
    let (begin, end): (Vec<Fault>, Vec<Fault>) = faults.into_iter().unzip();
    begin.into_iter().for_each(|fault| world.apply(fault));
    world.run_for(lasts);
    end.into_iter().for_each(|fault| world.apply(fault));
}

fn cuts(host: HostId, others: &[HostId]) -> Vec<(Fault, Fault)> {
    let paths = others.iter().flat_map(|other| [(host, *other), (*other, host)]);
    paths.map(|(from, to)| (Fault::Cut(from, to), Fault::Heal(from, to))).collect()
}
