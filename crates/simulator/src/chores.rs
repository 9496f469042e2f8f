//! What happens to a cluster on ordinary days, one thing at a time: maintenance as the manual has it, and the failure of one process, link or host.
//! Decides what is done, and what the manual promises of it; whether that was kept is judged in `routine.rs`.

use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::timing;

use crate::cluster::Cluster;
use crate::kernel::faults::{Fault, Whom};
use crate::kernel::ids::HostId;
use crate::kernel::scripts::Mood;
use crate::rng::Rng;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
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
    /// These happen to any host.
    Stop,
    PowerLoss,
    NewHost,
    Isolation,
    /// Two hosts do not hear each other, and both hear the rest.
    Cut,
    /// A firewall forgets the connections of a host.
    Forget,
}

impl Chore {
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
        Self::Forget,
    ];
}

/// What a chore may cost.
#[derive(Clone, Debug, Default)]
pub(crate) struct Price {
    /// So many times the resource runs nowhere,
    pub(crate) interruptions: usize,
    /// for no longer than this in all.
    pub(crate) lasting: Duration,
    /// These hosts may be turned off.
    pub(crate) fenced: Vec<HostId>,
}

impl Price {
    pub(crate) const fn once(lasting: Duration) -> Self {
        Self { interruptions: 1, lasting, fenced: Vec::new() }
    }
}

/// What messages and new workers take when a resource is moved.
const HAND_OVER: Duration = Duration::from_millis(200);
/// The longest that a daemon is away when it is started again.
pub(crate) const RESTART: Duration = Duration::from_millis(100);
/// A pause is known to all after so many heartbeats; hastmonctl waits for that.
const PAUSE_BEATS: u32 = 4;
/// A reload is taken within so many heartbeats after the last change.
const RETRY_BEATS: u32 = 100;
/// What lasts, does so for up to so many heartbeats.
const LASTS_BEATS: u32 = 40;

/// An administrator, and the cluster that is looked after.
#[derive(Debug)]
pub(crate) struct Admin {
    pub(crate) rng: Rng,
    pub(crate) cluster: Cluster,
    /// The hosts that are in the file.
    pub(crate) voters: Vec<HostId>,
    /// The number of changes of them.
    pub(crate) edition: u32,
}

impl Admin {
    /// Does it, from its beginning to its end, while the resource runs on `runner`.
    pub(crate) fn carry_out(&mut self, world: &mut World, chore: Chore, runner: HostId) -> Price {
        let host = if self.rng.percent(40) { runner } else { self.rng.pick(&self.voters) };
        let lasts = self.beats(LASTS_BEATS);
        let is_pair = self.voters.len() == 2;
        let (moves, none) = (Price::once(self.hand_over()), Price::default());
        match chore {
            Chore::RestartOne => self.restart(world, &[host]),
            Chore::RestartAll => self.restart(world, &self.voters.clone()),
            Chore::KillWorker => world.apply(Fault::KillWorker(host)),
            Chore::Forget => world.apply(Fault::Forget(host)),
            Chore::FreezeWorker => during(world, lasts, [(Fault::Freeze(host, Whom::Workers), Fault::Thaw(host))]),
            Chore::FillDisk => during(world, lasts, [(Fault::DiskFull(host, true), Fault::DiskFull(host, false))]),
            Chore::ChangeTimes => self.change_all(world, Fault::Retime),
            Chore::ChangeScript => {
                self.change_all(world, Fault::Reload);
                // A new daemon has to learn the epoch first.
                return Price::once(self.hand_over() + self.cluster.heartbeat);
            }
            Chore::ChangeNodes => return self.change_nodes(world, runner),
            Chore::Pause => self.pause(world, host, lasts),
            Chore::Switchover => {
                world.apply(Fault::Switchover(runner, None));
                return moves;
            }
            Chore::ResourceDies => {
                world.apply(Fault::ResourceDies(runner));
                return Price::once(self.cluster.heartbeat * 2 + self.hand_over());
            }
            Chore::Stop => {
                during(world, lasts + self.hand_over(), [(Fault::StopDaemon(host), Fault::StartDaemon(host))]);
                return if host == runner { moves } else { none };
            }
            // Each of two votes is needed.
            Chore::FreezeDaemon | Chore::Cut if is_pair => {}
            Chore::PowerLoss | Chore::NewHost | Chore::Isolation if is_pair && self.cluster.fence.is_none() => {}
            Chore::FreezeDaemon => return self.freeze_daemon(world, host, runner, lasts),
            Chore::Cut => {
                let other = self.rng.pick(&self.others(host));
                during(world, lasts, cuts(host, &[other]));
            }
            Chore::PowerLoss | Chore::NewHost | Chore::Isolation => {
                return self.lose(world, chore, host, runner, lasts);
            }
        }
        none
    }

    /// What a mishap may have kept from being heard is typed again.
    pub(crate) fn finish(&self, world: &mut World, chore: Chore) {
        let has_left = |host: &HostId| !self.voters.contains(host);
        (0..self.cluster.nodes.len())
            .map(HostId)
            .filter(has_left)
            .for_each(|host| world.apply(Fault::StopDaemon(host)));
        for host in &self.voters {
            world.run_for(self.cluster.heartbeat * 2);
            match chore {
                Chore::Pause => world.apply(Fault::ResumeResource(*host)),
                Chore::ChangeNodes => {
                    self.reload(world, *host, &world.kernel.host(*host).config.clone(), Fault::Hangup(*host))
                }
                _ => {}
            }
        }
    }

    /// A reload that is refused is typed again.
    fn reload(&self, world: &mut World, host: HostId, config: &Config, change: Fault) {
        world.until_or(self.cluster.heartbeat * RETRY_BEATS, |world| world.would_take(host, config));
        world.apply(change);
    }

    /// Any time up to so many heartbeats, and often a short one.
    pub(crate) fn beats(&mut self, most: u32) -> Duration {
        let most = self.cluster.heartbeat * self.rng.pick(&[1, most.div_ceil(8), most]);
        self.rng.between((Duration::from_millis(1), most))
    }

    /// What it takes at most to stop the resource on one host, and start it on another.
    pub(crate) fn hand_over(&self) -> Duration {
        let Mood { stop_takes, start_takes, status_takes, notices_take, .. } = self.cluster.mood;
        HAND_OVER + stop_takes.1 + start_takes.1 + status_takes.1 * 3 + notices_take.1 * 5
    }

    fn others(&self, host: HostId) -> Vec<HostId> {
        self.voters.iter().copied().filter(|other| *other != host).collect()
    }

    /// In any order.
    fn in_turn(&mut self) -> Vec<HostId> {
        let mut left = self.voters.clone();
        (0..left.len()).map(|_| left.swap_remove(self.rng.index(left.len()))).collect()
    }

    /// All at once, or one soon after the other.
    fn restart(&mut self, world: &mut World, hosts: &[HostId]) {
        let is_at_once = self.rng.percent(50);
        for host in hosts {
            let away = self.rng.between((RESTART / 10, RESTART));
            if self.rng.percent(50) {
                world.apply(Fault::Leave(*host, away));
            } else {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + away, Fault::StartDaemon(*host));
            }
            world.run_for(if is_at_once { Duration::ZERO } else { self.beats(8) });
        }
        world.run_for(RESTART);
    }

    /// A new file is copied to each host, and put into force there by a reload or a restart.
    fn bring_file(&mut self, world: &mut World, hosts: &[HostId], change: impl Fn(HostId) -> Fault) {
        let restarts = self.rng.percent(30);
        for host in hosts {
            if restarts {
                world.apply(Fault::KillDaemon(*host));
                world.at(world.now() + RESTART, Fault::StartDaemon(*host));
            }
            match &change(*host) {
                change @ Fault::Voters(_, _, config) if !restarts => self.reload(world, *host, config, change.clone()),
                change => world.apply(change.clone()),
            }
            world.run_for(RESTART + self.beats(LASTS_BEATS));
        }
    }

    /// The same change in every file, also of hosts that come later.
    fn change_all(&mut self, world: &mut World, change: fn(HostId) -> Fault) {
        let off = (0..self.cluster.nodes.len()).map(HostId).filter(|host| !self.voters.contains(host));
        off.for_each(|host| world.apply(change(host)));
        let hosts = self.in_turn();
        self.bring_file(world, &hosts, change);
    }

    /// One of the hosts that may come and go does so.
    fn change_nodes(&mut self, world: &mut World, runner: HostId) -> Price {
        let guests: Vec<HostId> = self.cluster.spare.iter().map(|at| HostId(*at)).filter(|at| *at != runner).collect();
        if guests.is_empty() {
            return Price::default();
        }
        let guest = self.rng.pick(&guests);
        let joins = !self.voters.contains(&guest);
        let mut hosts = self.in_turn();
        hosts.retain(|host| *host != guest);
        self.voters.clone_from(&hosts);
        self.voters.extend(joins.then_some(guest));
        self.edition += 1;
        let (cluster, voters, edition) = (self.cluster.clone(), self.voters.clone(), self.edition);
        let file = |host: HostId| {
            Fault::Voters(host, edition, Box::new(cluster.config_with(host.0, |at| voters.contains(&HostId(at)))))
        };
        if joins {
            world.apply(file(guest));
            world.apply(Fault::Boot(guest));
        } else {
            world.apply(Fault::StopDaemon(guest));
        }
        world.run_for(self.beats(LASTS_BEATS));
        self.bring_file(world, &hosts, file);
        Price::default()
    }

    /// Some daemons are stopped meanwhile, and started again.
    fn pause(&mut self, world: &mut World, host: HostId, lasts: Duration) {
        world.apply(Fault::PauseResource(host, None));
        world.run_for(self.cluster.heartbeat * PAUSE_BEATS);
        let stopped: Vec<HostId> = self.in_turn().into_iter().filter(|_| self.rng.percent(60)).collect();
        for fault in [Fault::StopDaemon, Fault::StartDaemon] {
            for host in &stopped {
                world.apply(fault(*host));
                world.run_for(self.hand_over() + self.beats(8));
            }
            world.run_for(lasts / 2);
        }
        world.apply(Fault::ResumeResource(self.rng.pick(&self.voters)));
    }

    /// Nobody renews its lease meanwhile. That costs nothing for as long as the rest of the lease lasts, and a takeover after that.
    fn freeze_daemon(&self, world: &mut World, host: HostId, runner: HostId, lasts: Duration) -> Price {
        during(world, lasts, [(Fault::Freeze(host, Whom::Daemon), Fault::Thaw(host))]);
        let resource = &world.kernel.host(host).config.resources[0];
        if host != runner || lasts + resource.heartbeat_interval + HAND_OVER < resource.lease {
            return Price::default();
        }
        Price { fenced: vec![host], ..Price::once(timing::takeover(resource) + self.hand_over()) }
    }

    /// A host is not heard for a while.
    fn lose(&mut self, world: &mut World, chore: Chore, host: HostId, runner: HostId, lasts: Duration) -> Price {
        let resource = &world.kernel.host(host).config.resources[0];
        let takeover = match chore {
            // It may be back before another one has taken over, and waits for what it may have promised.
            Chore::NewHost => timing::takeover(resource) + timing::votes_free(resource),
            // One of two that is back just before it would be turned off listens for a primary first.
            _ if self.voters.len() == 2 => timing::takeover(resource) + timing::silence_limit(resource) * 2,
            _ => timing::takeover(resource),
        };
        let others = self.others(host);
        // Of two hosts the holder goes first, whichever cable it is.
        let lost = if chore == Chore::Isolation && others.len() == 1 { self.others(runner)[0] } else { host };
        if chore == Chore::Isolation {
            during(world, lasts, cuts(host, &others));
        } else {
            world.apply(Fault::PowerLoss(host));
            if chore == Chore::NewHost {
                world.kernel.host_mut(host).disk.files[0].record = None;
            }
            world.run_for(lasts);
            world.apply(Fault::Boot(host));
            // Without a record it waits, and does not say so while it hears a primary.
            world.run_for(if chore == Chore::NewHost && others.len() > 1 { takeover } else { Duration::ZERO });
        }
        let price = Price::once(takeover + self.cluster.heartbeat + self.hand_over());
        let price = if lost == runner { price } else { Price::default() };
        Price { fenced: Vec::from_iter((lost == runner || others.len() == 1).then_some(lost)), ..price }
    }
}

/// Faults, and their ends after this time.
fn during(world: &mut World, lasts: Duration, faults: impl IntoIterator<Item = (Fault, Fault)>) {
    let (begin, end): (Vec<Fault>, Vec<Fault>) = faults.into_iter().unzip();
    begin.into_iter().for_each(|fault| world.apply(fault));
    world.run_for(lasts);
    end.into_iter().for_each(|fault| world.apply(fault));
}

fn cuts(host: HostId, others: &[HostId]) -> Vec<(Fault, Fault)> {
    let ways = others.iter().flat_map(|other| [(host, *other), (*other, host)]);
    ways.map(|(from, to)| (Fault::Cut(from, to), Fault::Heal(from, to))).collect()
}
