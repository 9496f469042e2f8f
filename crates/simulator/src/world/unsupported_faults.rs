//! The faults that are outside hastmon's guarantees. They are skipped if the world is set to do so.

use hastmon_core::lease::Voters;
use hastmon_core::lease::record::VoteRecord;
use hastmon_core::lease::timing::terms;

use super::World;
use crate::kernel::faults::{Fault, FreezeTarget};
use crate::kernel::host::Host;
use crate::kernel::ids::{HostId, Pid, ResourceId};

impl World {
    /// Whether another host that is up has a record of a vote.
    fn others_have_voted(&self, host: HostId, resource: ResourceId) -> bool {
        let others = self.kernel.hosts.iter().enumerate().filter(|(at, other)| *at != host.0 && other.up);
        others.filter_map(|(_, other)| other.disk.files[resource.0].record.as_ref()).any(|record| record.epoch > 0)
    }

    /// Whether a crash would leave the resource, or a script that may start it, running with no worker to stop it.
    pub(super) fn would_abandon(&self, fault: &Fault) -> bool {
        let (Fault::KillDaemon(host) | Fault::KillWorker(host) | Fault::StopDaemon(host)) = fault else { return false };
        let daemon = self.kernel.host(*host).daemon.is_some();
        let attended = self.workers(*host).any(|worker| self.kernel.has_daemon(*host, worker.pid));
        let site = (*host, ResourceId::FIRST);
        let busy = self.kernel.site_state(site).runs || self.kernel.is_starting(site);
        match fault {
            Fault::KillWorker(_) => !daemon || self.kernel.is_starting(site),
            _ => busy && !attended,
        }
    }

    /// Whether a fault would leave a resource, or a script that may start it, with neither daemon nor worker able to
    /// act.
    pub(super) fn is_unsupported(&self, fault: &Fault) -> bool {
        self.kernel.resources().any(|resource| self.is_unsupported_for(fault, resource))
    }

    fn is_unsupported_for(&self, fault: &Fault, resource: ResourceId) -> bool {
        let able = |pid: &Pid| !self.frozen.contains_key(pid);
        let (host, hits_daemon, hits_workers) = match fault {
            Fault::KillWorker(host) | Fault::Freeze(host, FreezeTarget::Workers) => (*host, false, true),
            Fault::KillDaemon(host)
            | Fault::StopDaemon(host)
            | Fault::Leave(host, _)
            | Fault::Freeze(host, FreezeTarget::Daemon) => (*host, true, false),
            // These faults are short, so daemon and worker both continue soon.
            Fault::Freeze(host, FreezeTarget::All) | Fault::Pause(host) => (*host, true, true),
            Fault::LoseRecords(host) | Fault::DiskDamaged(host) if self.has_last_set(*host) => return true,
            // If all records are lost at once, no node knows of a lease that may still run. A pinned vote is bound for
            // longer than a voter without a record waits, which matters unless it abstains for lack of an in-sync set.
            // The record also stores the last voter set: nodes that lose it
            // and get an old node list could form a quorum of that list.
            Fault::LoseRecords(host) => {
                let Host { disk, config, .. } = self.kernel.host(*host);
                let is_needed = |record: &VoteRecord| {
                    (record.pinned && !record.is_only_copy)
                        || record.voters != Voters::of(&config.resources[0])
                        || self.would_wait_too_briefly(host.0, record)
                };
                return disk.files[resource.0].record.as_ref().is_some_and(is_needed)
                    || !self.others_have_voted(*host, resource)
                    || self.have_voters_changed();
            }
            // Shortening the times after a record was lost has the same effect.
            Fault::ChangeTimes(host) => {
                return !self.kernel.host(*host).has_short_times
                    && self.faults.contains_key("lost records")
                    && self.kernel.hosts.iter().any(|host| host.disk.files[resource.0].record.is_none());
            }
            Fault::DiskDamaged(host) => return self.is_far_ahead(*host, resource),
            Fault::Voters(..) | Fault::TryVoters(..) => {
                return self.faults.contains_key("lost records") && !self.have_voters_changed();
            }
            _ => return false,
        };
        let site = self.kernel.site_state((host, resource));
        let is_unused_name = site.lock.is_none()
            && site.state_file.is_none()
            && !self.kernel.host(host).resource_names().contains(&resource.name());
        let busy = (site.runs && !is_unused_name) || self.kernel.is_starting((host, resource));
        let daemon =
            self.daemon_of(host).is_some_and(|pid| able(&pid)) && self.kernel.host(host).restart_after.is_none();
        let worker = self.workers(host).any(|worker| worker.resource == resource && able(&worker.pid));
        let paused = self.kernel.host(host).paused;
        match (hits_daemon, hits_workers) {
            (true, true) => paused || (busy && !(daemon && worker)),
            (true, false) => paused || (busy && !worker),
            // A worker that is still starting cannot be distinguished from a frozen one.
            _ => paused || !daemon || (matches!(fault, Fault::Freeze(..)) && busy && !worker),
        }
    }

    /// Whether a host's configuration is two or more changes away from the voter set in some record, or lists only one
    /// node of two that may each continue alone. Only the host's own record then keeps it from forming a second,
    /// disjoint quorum.
    fn is_far_ahead(&self, host: HostId, resource: ResourceId) -> bool {
        let file = Voters::of(&self.kernel.host(host).config.resources[0]);
        let mut records = self.kernel.hosts.iter().filter_map(|host| host.disk.files[resource.0].record.as_ref());
        records.any(|record| record.voters.difference(&file).len() > 1 || (record.voters.len(), file.len()) == (2, 1))
    }

    /// Whether a voter that loses its record would wait too briefly. It waits for the hold in its own or the
    /// candidate's configuration, and both are shorter than the hold it promised. The manual avoids this by shortening
    /// the times on the primary first.
    fn would_wait_too_briefly(&self, voter: usize, record: &VoteRecord) -> bool {
        let is_shorter = |host: &Host| terms(&host.config.resources[0]).hold() < record.hold;
        let mut others = self.kernel.hosts.iter().enumerate().filter(|(at, _)| *at != voter);
        is_shorter(&self.kernel.hosts[voter]) && others.any(|(_, host)| is_shorter(host))
    }

    fn have_voters_changed(&self) -> bool {
        self.kernel.hosts.iter().any(|host| host.config_version > 0)
    }
}
