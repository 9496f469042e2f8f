//! The operator's sequences. Each begins with a healthy cluster, and may leave hosts switched off.

use hastmon_core::config::ReplicationMode;
use hastmon_core::hosts::HostRecords;
use hastmon_core::types::Role;

use super::{LONG, Site};
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::host::Files;
use crate::kernel::ids::HostId;
use crate::kernel::store::Data;

type Sequence = fn(&mut Site) -> Result<(), String>;

pub(super) const ALL: &[Sequence] = &[
    Site::force_cut_off_standby,
    Site::restore_images,
    Site::lose_hosts,
    Site::take_over_on_stale_standby,
    Site::replace_some_hosts,
    Site::shut_some_host_down,
    Site::take_over_in_turn,
    Site::take_over_without_clients,
    Site::restore_the_standby,
    Site::restrict_before_takeover,
    Site::stop_and_lose_hosts,
    Site::stop_on_cut_off_standby,
];

/// The disks of a host at one moment. The default is a new installation.
#[derive(Default)]
pub(super) struct Image {
    files: Files,
    hosts: HostRecords,
    data: Option<Data>,
}

impl Site {
    pub(super) fn take_image(&self, host: HostId) -> Image {
        let disk = &self.world.kernel.host(host).disk;
        Image { files: disk.files[0].clone(), hosts: disk.hosts.clone(), data: self.world.data(host).cloned() }
    }

    /// Replaces the disks of a host that is off.
    pub(super) fn install(&mut self, host: HostId, image: Image) {
        let is_new = image.files.record.is_none();
        self.world.count(if is_new { "reinstalled hosts" } else { "hosts restored from images" });
        let kernel = &mut self.world.kernel;
        kernel.log(host, "####", || format!("gets other disks: {:?}", image.files.record));
        kernel.host_mut(host).disk.files[0] = image.files;
        kernel.host_mut(host).disk.hosts = image.hosts;
        kernel.exclusion.epochs_may_decrease = true;
        kernel.database.may_lose_writes |= !is_new;
        kernel.database.ledger.iter_mut().for_each(|ledger| ledger.has_restored_image |= !is_new);
        if kernel.has_store(host) {
            kernel.store(host).data = image.data;
        }
    }

    /// Forces a node that reaches no other, although the primary may be serving.
    pub(super) fn force_alone(&mut self, host: HostId) {
        self.world.kernel.database.may_lose_writes = true;
        self.world.kernel.database.ledger.iter_mut().for_each(|ledger| ledger.forced = Some(host));
        self.world.apply(Fault::Force(host));
    }

    /// The operator is to blame for the overlaps since the last one that was counted in `before`.
    pub(super) fn excuse_overlaps(&mut self, before: usize) {
        let kernel = &mut self.world.kernel;
        kernel.exclusion.excused.extend(kernel.exclusion.overlaps[before..].iter().map(|(from, _)| *from));
        kernel.database.ledger.iter_mut().for_each(|ledger| ledger.forced = None);
    }

    pub(super) fn connect(&mut self, one: HostId, other: HostId) {
        self.world.apply(Fault::Heal(one, other));
        self.world.apply(Fault::Heal(other, one));
    }

    pub(super) fn some_standby(&mut self) -> HostId {
        let standbys: Vec<HostId> = self.data_hosts().into_iter().filter(|host| !self.world.runs_on(*host)).collect();
        self.rng.pick(&standbys)
    }

    /// Some of the hosts, but never all that have data.
    fn some_hosts(&mut self) -> Vec<HostId> {
        let survivor = self.rng.pick(&self.data_hosts());
        let mut others = self.shuffled(&self.voters.clone());
        others.retain(|host| *host != survivor);
        if self.rng.percent(50) {
            others.truncate(1 + self.rng.index(others.len()));
        }
        others
    }

    /// An ordinary event, which changes epochs, versions of the set and pins.
    fn pass_time(&mut self) {
        let (standby, host) = (self.some_standby(), self.rng.pick(&self.voters));
        let (fault, repair) = match (self.rng.below(5), self.primary()) {
            (0, Some(primary)) => (Fault::Switchover(primary, Some(standby)), None),
            (1, _) => (Fault::PowerLoss(host), Some(Fault::Boot(host))),
            (2, _) => {
                (Fault::Store(standby, StoreFault::Block(true)), Some(Fault::Store(standby, StoreFault::Block(false))))
            }
            (3, _) => (Fault::Store(host, StoreFault::Crash), None),
            _ => return self.wait(),
        };
        self.world.apply(fault);
        self.wait();
        repair.into_iter().for_each(|repair| self.world.apply(repair));
        if self.rng.percent(70) {
            self.wait();
        }
    }

    fn force_cut_off_standby(&mut self) -> Result<(), String> {
        self.pass_time();
        let (standby, overlaps) = (self.some_standby(), self.world.kernel.exclusion.overlaps.len());
        let mut others = self.shuffled(&self.voters.clone());
        others.retain(|host| *host != standby);
        others.iter().for_each(|other| self.world.separate(standby, *other));
        self.world.run_for(self.cluster.heartbeat * 4);
        self.wait();
        self.force_alone(standby);
        self.wait();
        let is_taken_back = self.rng.percent(75) || self.world.data(standby).is_none();
        // A takeover in a pair outlasts the role `secondary`.
        let is_pair = self.cluster.pair.is_some();
        if is_taken_back {
            self.world.count("forcings that ended");
            let role = if is_pair { Role::Init } else { Role::Secondary };
            self.world.apply(self.rng.pick(&[Fault::SetRole(standby, role), Fault::PowerLoss(standby)]));
            self.world.run_for(self.cluster.heartbeat * 2);
            self.excuse_overlaps(overlaps);
            self.wait();
            if self.rng.percent(40) && !is_pair {
                let hosts = self.some_hosts();
                self.apply_to(&hosts, Fault::PowerLoss);
            }
        }
        for other in others {
            self.connect(standby, other);
            self.wait();
        }
        if is_taken_back && is_pair {
            self.world.run_for(LONG);
            self.world.apply(Fault::SetRole(standby, Role::Secondary));
        }
        if !is_taken_back {
            self.excuse_overlaps(overlaps);
            let limit = self.cluster.heartbeat * 20;
            self.world
                .try_until(limit, |world| world.kernel.exclusion.running().len() < 2)
                .ok_or("two primaries stay")?;
        }
        Ok(())
    }

    /// The primary writes on without a standby, perhaps only for a moment, and then fails. That standby takes over.
    fn take_over_on_stale_standby(&mut self) -> Result<(), String> {
        let (Some(primary), standby) = (self.primary(), self.some_standby()) else { return Ok(()) };
        if self.cluster.replication == Some(ReplicationMode::Strict) {
            return Ok(());
        }
        self.world.apply(Fault::PowerLoss(standby));
        self.world.run_for(self.cluster.heartbeat * 2);
        self.wait();
        self.apply_to(&self.data_hosts(), Fault::PowerLoss);
        self.world.apply(Fault::Boot(standby));
        self.follow_advice("the standby serves", |_| true)?;
        self.wait();
        // A reboot of either host must not lift the protection.
        for host in self.shuffled(&[primary, primary, standby]) {
            self.world.apply(Fault::PowerLoss(host));
            self.world.apply(Fault::Boot(host));
            self.wait();
        }
        Ok(())
    }

    fn restore_images(&mut self) -> Result<(), String> {
        let (hosts, mut images) = (self.some_hosts(), Vec::new());
        for &host in &hosts {
            if self.rng.percent(25) {
                self.pass_time();
            }
            images.push((host, self.take_image(host)));
        }
        (0..self.rng.below(3)).for_each(|_| self.pass_time());
        self.world.run_for(self.rng.between((LONG / 2, LONG * 2)));
        let off = if self.rng.percent(75) { self.voters.clone() } else { hosts };
        self.apply_to(&off, Fault::PowerLoss);
        images.into_iter().for_each(|(host, image)| self.install(host, image));
        Ok(())
    }

    /// Some hosts fail, and some of those are installed again. The service must run before the others return.
    fn lose_hosts(&mut self) -> Result<(), String> {
        self.pass_time();
        let hosts = self.some_hosts();
        for &host in &hosts {
            self.world.apply(Fault::PowerLoss(host));
            self.wait();
        }
        if self.copies_in_reach() == 0 {
            return Ok(());
        }
        for host in hosts {
            if self.rng.percent(50) {
                self.install(host, Image::default());
                self.world.apply(Fault::Boot(host));
            }
        }
        if self.has_enough_data_hosts() {
            self.follow_advice("the remaining hosts serve", |_| true)?;
            self.wait();
        }
        if self.rng.percent(30) {
            self.apply_to(&self.voters.clone(), Fault::PowerLoss);
        }
        Ok(())
    }

    fn replace_some_hosts(&mut self) -> Result<(), String> {
        let hosts = self.some_hosts();
        self.replace_hosts(&hosts)
    }

    /// Hosts fail, and others take their names at new addresses. Later the old ones get power again.
    pub(super) fn replace_hosts(&mut self, old: &[HostId]) -> Result<(), String> {
        self.apply_to(old, Fault::PowerLoss);
        if self.has_enough_data_hosts() {
            self.follow_advice("the remaining hosts serve", |_| true)?;
        }
        for &host in old {
            let new = HostId((host.0 + self.voters.len()) % self.cluster.nodes.len());
            self.world.count("replaced hosts");
            self.install(new, Image::default());
            self.voters.iter_mut().filter(|voter| **voter == host).for_each(|voter| *voter = new);
        }
        for &host in &self.voters {
            self.world.kernel.host_mut(host).config =
                self.cluster.config_with(host.0, |at| self.voters.contains(&HostId(at)));
            self.world.apply(Fault::Hangup(host));
        }
        self.make_whole()?;
        let since = self.world.now();
        for &host in old {
            self.world.apply(Fault::Boot(host));
            self.wait();
        }
        self.world.run_for(LONG);
        let is_dismissed =
            |host: &HostId| self.world.daemon(*host).is_some_and(|it| it.core.host_dismissal().is_some());
        if !old.iter().all(is_dismissed) || !self.world.has_run_for(self.world.now() - since) {
            return Err("a replaced host is not dismissed, or has disturbed the service".into());
        }
        self.apply_to(old, Fault::PowerLoss);
        old.iter().for_each(|host| self.world.kernel.apply_store_fault(*host, StoreFault::LoseData));
        Ok(())
    }

    /// An orderly shutdown loses no write. With pins, it needs no witness either.
    fn shut_some_host_down(&mut self) -> Result<(), String> {
        let witness = self.voters.iter().copied().find(|host| !self.world.kernel.has_store(*host));
        if let Some(witness) = witness.filter(|_| self.cluster.pins_only_copy && self.rng.percent(60)) {
            self.world.apply(Fault::PowerLoss(witness));
            self.world.run_for(self.cluster.heartbeat * 3);
        }
        let host = self.rng.pick(&self.data_hosts());
        self.shut_down(host)?;
        self.world.run_for(self.cluster.heartbeat * 10);
        if self.has_enough_data_hosts() && self.world.await_write(LONG).is_none() {
            return Err(format!("the shutdown of {host:?} has ended the service"));
        }
        Ok(())
    }

    pub(super) fn shut_down(&mut self, host: HostId) -> Result<(), String> {
        self.world.kernel.database.may_lose_writes = false;
        self.world.apply(Fault::StopDaemon(host));
        self.world.try_until(LONG, |world| world.daemon(host).is_none()).ok_or("a shutdown does not end")?;
        self.world.apply(Fault::PowerLoss(host));
        Ok(())
    }

    fn has_enough_data_hosts(&self) -> bool {
        let data_hosts = self.data_hosts().into_iter().filter(|host| self.is_up(*host)).count();
        self.cluster.replication != Some(ReplicationMode::Strict) || data_hosts > 1
    }

    fn copies_in_reach(&self) -> usize {
        self.voters.iter().filter(|host| self.is_up(**host) && self.world.data(**host).is_some()).count()
    }
}
