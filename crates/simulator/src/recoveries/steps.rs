//! The operator's sequences. Each begins with a healthy cluster, and may leave hosts switched off.

use hastmon_core::config::ReplicationMode;
use hastmon_core::types::Role;

use super::{LONG, Site};
use crate::kernel::faults::{Fault, StoreFault};
use crate::kernel::host::Files;
use crate::kernel::ids::HostId;
use crate::kernel::store::Data;

type Sequence = fn(&mut Site) -> Result<(), String>;

pub(super) const ALL: &[Sequence] = &[Site::force_cut_off_standby, Site::restore_images, Site::lose_hosts];

/// The disks of a host at one moment. The default is a new installation.
#[derive(Default)]
pub(super) struct Image {
    files: Files,
    data: Option<Data>,
}

impl Site {
    pub(super) fn take_image(&self, host: HostId) -> Image {
        Image { files: self.world.kernel.host(host).disk.files[0].clone(), data: self.world.data(host).cloned() }
    }

    /// Replaces the disks of a host that is off.
    pub(super) fn install(&mut self, host: HostId, image: Image) {
        let is_new = image.files.record.is_none();
        self.world.count(if is_new { "reinstalled hosts" } else { "hosts restored from images" });
        let kernel = &mut self.world.kernel;
        kernel.log(host, "####", || format!("gets other disks: {:?}", image.files.record));
        kernel.host_mut(host).disk.files[0] = image.files;
        kernel.exclusion.epochs_may_decrease = true;
        kernel.database.may_lose_writes |= !is_new;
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

    fn some_standby(&mut self) -> HostId {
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
        if is_taken_back {
            self.world.count("forcings that ended");
            self.world.apply(self.rng.pick(&[Fault::SetRole(standby, Role::Secondary), Fault::PowerLoss(standby)]));
            self.world.run_for(self.cluster.heartbeat * 2);
            self.excuse_overlaps(overlaps);
            self.wait();
            if self.rng.percent(40) {
                let hosts = self.some_hosts();
                self.apply_to(&hosts, Fault::PowerLoss);
            }
        }
        for other in others {
            self.connect(standby, other);
            self.wait();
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
        let data_hosts = self.data_hosts().into_iter().filter(|host| self.is_up(*host)).count();
        if self.cluster.replication != Some(ReplicationMode::Strict) || data_hosts > 1 {
            self.follow_advice("the remaining hosts serve", |_| true)?;
            self.wait();
        }
        if self.rng.percent(30) {
            self.apply_to(&self.voters.clone(), Fault::PowerLoss);
        }
        Ok(())
    }

    fn copies_in_reach(&self) -> usize {
        self.voters.iter().filter(|host| self.is_up(**host) && self.world.data(**host).is_some()).count()
    }
}
