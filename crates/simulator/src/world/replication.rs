//! Observations of a replicated resource: the clients' writes, the copies, and the in-sync sets on the disks.

use std::time::Duration;

use hastmon_core::lease::in_sync::InSyncSet;
use hastmon_replica::{CopyState, Origin};

use super::World;
use crate::kernel::ids::HostId;
use crate::kernel::store::Data;

impl World {
    /// Runs until a write that is made from now on has been acknowledged. `None` if that takes longer than `limit`.
    pub(crate) fn await_write(&mut self, limit: Duration) -> Option<Duration> {
        let since = self.now();
        self.try_until(limit, |world| world.kernel.database.last_write > since)
    }

    pub(crate) fn data(&self, host: HostId) -> Option<&Data> {
        self.kernel.database.stores.get(&host)?.data.as_ref()
    }

    fn recorded_set(&self, host: HostId) -> Option<&InSyncSet> {
        let files = &self.kernel.host(host).disk.files[self.kernel.host(host).first_resource().0];
        files.record.as_ref().filter(|_| !files.is_damaged)?.in_sync.as_ref()
    }

    /// Whether `host` has the last record that the resource was ever replicated. Without it, the cluster looks new.
    pub(super) fn has_last_set(&self, host: HostId) -> bool {
        let has_set = |host: HostId| self.recorded_set(host).is_some_and(|set| set.version > 0);
        let voters = &self.kernel.host(host).config.resources[0].nodes;
        let mut others =
            self.kernel.hosts.iter().enumerate().filter(|(at, other)| *at != host.0 && voters.contains(&other.name));
        self.recorded_set(host).is_some() && !others.any(|(at, _)| has_set(HostId(at)))
    }

    /// Whether a member that had been down has been promoted without another one, which has not returned to the set.
    pub(crate) fn has_unproven_promotion(&self, voters: &[HostId]) -> bool {
        voters.iter().filter_map(|voter| self.recorded_set(*voter)).any(|set| set.breaks.restarted > 0)
    }

    /// Whether `voter` has recorded the present copy on `host` as a member.
    pub(crate) fn is_member(&self, voter: HostId, host: HostId) -> bool {
        let found = self.recorded_set(voter).zip(self.data(host));
        found.is_some_and(|(set, data)| set.members.iter().any(|member| member.copy == data.id))
    }

    /// Whether all copies on `voters` work, and all of `voters` have recorded them as members.
    pub(crate) fn is_in_sync(&self, voters: &[HostId]) -> bool {
        voters.iter().filter(|host| self.kernel.has_store(**host)).all(|host| {
            matches!(self.kernel.copy_state(*host), CopyState::Streaming | CopyState::Writable)
                && voters.iter().all(|voter| self.is_member(*voter, *host))
        })
    }

    /// Whether a majority still has a set, and one of them has an undamaged member of the newest version.
    pub(crate) fn has_electable_copy(&self, voters: &[HostId]) -> bool {
        let informed: Vec<HostId> = voters.iter().copied().filter(|host| self.recorded_set(*host).is_some()).collect();
        let newest = informed.iter().max_by_key(|host| self.recorded_set(**host).map(InSyncSet::id));
        let is_well = |host: &HostId| {
            newest.is_some_and(|voter| self.is_member(*voter, *host))
                && self.data(*host).is_some_and(|data| data.before_restore.is_none() && data.damage.is_none())
        };
        informed.len() > voters.len() / 2 && informed.iter().any(is_well)
    }

    /// Whether the copy on `host` keeps a resource that has returned to the configuration from starting: it is not a
    /// member, but is newer than all others.
    pub(crate) fn is_newer_outsider(&self, host: HostId, voters: &[HostId]) -> bool {
        let sets = || voters.iter().filter_map(|voter| Some((self.recorded_set(*voter)?, *voter)));
        let newest = sets().max_by_key(|(set, _)| set.id()).map(|(_, voter)| voter);
        let end = |host| self.data(host).map(|data| data.log.tip().end);
        let mut members = voters.iter().filter(|other| newest.is_some_and(|voter| self.is_member(voter, **other)));
        sets().any(|(set, _)| set.is_retired)
            && sets().any(|(set, _)| !set.is_retired)
            && members.all(|member| end(*member) < end(host))
    }

    /// Whether the copy on `host` has run without hastmon and has writes of its own, and its node has lost its set. The
    /// others let it go first, but it cannot be elected.
    pub(crate) fn is_outside_writer_without_set(&self, host: HostId, voters: &[HostId]) -> bool {
        let Some(data) = self.data(host).filter(|data| data.origin == Origin::OutsidePrimary) else { return false };
        let mut others = voters.iter().filter(|other| **other != host).filter_map(|other| self.data(*other));
        self.recorded_set(host).is_none() && others.all(|other| !other.log.has(data.log.tip()))
    }

    /// The copy that an operator would keep: the longest one, if possible among those with all acknowledged writes.
    pub(crate) fn most_advanced_copy(&self, hosts: &[HostId]) -> Option<HostId> {
        let rank =
            |data: &Data| (self.kernel.database.acknowledged.missing_from(&data.log).is_none(), data.log.tip().end);
        hosts
            .iter()
            .filter_map(|host| Some((rank(self.data(*host).filter(|data| data.damage.is_none())?), *host)))
            .max()
            .map(|(_, host)| host)
    }
}
