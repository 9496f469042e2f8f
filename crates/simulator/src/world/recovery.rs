//! The operator's repairs after a random fault run. After them, the resource must run again.

use std::time::Duration;

use hastmon_core::types::Role;

use super::World;
use crate::kernel::faults::Fault;
use crate::kernel::host::LATENESS;
use crate::kernel::ids::HostId;
use crate::kernel::probes::Targets;
use crate::kernel::scripts::ScriptProfile;

impl World {
    /// Ends all faults and returns every node to service, except those in `off`.
    pub(crate) fn recover(&mut self, roles: &[Role], off: &[HostId], beat: Duration) {
        self.kernel.trace.log(self.kernel.now, "####", || "all faults end".to_string());
        let hosts: Vec<HostId> = (0..self.kernel.hosts.len()).map(HostId).collect();
        for host in &hosts {
            self.kernel.host_mut(*host).crash = None;
            self.resume(*host);
            self.thaw(*host);
            self.kernel.host_mut(*host).script_profile = ScriptProfile::healthy();
            self.kernel.host_mut(*host).targets = Targets::default();
            self.kernel.host_mut(*host).no_processes_left = false;
            self.kernel.host_mut(*host).fill_start_slots(false);
            self.kernel.host_mut(*host).lateness = LATENESS;
            self.kernel.host_mut(*host).clock.slew_ppm = 0;
            self.kernel.host_mut(*host).disk.fails = false;
            self.kernel.host_mut(*host).disk.is_full = false;
            self.kernel.host_mut(*host).disk.slow = Duration::ZERO;
            if !off.contains(host) {
                self.boot(*host);
            }
            for other in &hosts {
                self.kernel.heal(*host, *other);
                self.kernel.slow_down(*host, *other, Duration::ZERO);
            }
            // Repeat reloads that may have been refused during another change. The last comes after a voter without a
            // record has waited for the longest hold.
            for after in [1, 10, 20, 120] {
                self.at(self.kernel.now + beat * after, Fault::Hangup(*host));
            }
            // Restart a node that has missed more than one membership change.
            let now = self.kernel.now;
            if self.kernel.lease && self.daemon(*host).is_some() && !self.has_read_voters(*host) {
                self.at(now + beat, Fault::StopDaemon(*host));
                self.at(now + beat * 9, Fault::StartDaemon(*host));
                self.at(now + beat * 10, Fault::SetRole(*host, roles[host.0]));
            }
            let is_idle =
                |role| role != Some(roles[host.0]) && (role == Some(Role::Init) || roles[host.0] == Role::Witness);
            if self.kernel.resources().any(|resource| is_idle(self.role_of(*host, resource))) {
                self.apply(Fault::SetRole(*host, roles[host.0]));
            }
        }
    }

    /// Stops all daemons, removes the vote records and starts all daemons again. The log recommends this when the voter
    /// sets have diverged so far that none has a quorum.
    pub(crate) fn reset_cluster(&mut self, roles: &[Role], off: &[HostId], beat: Duration) {
        self.kernel.trace.log(self.kernel.now, "####", || "the records of all nodes are removed".to_string());
        let hosts: Vec<HostId> = (0..self.kernel.hosts.len()).map(HostId).filter(|host| !off.contains(host)).collect();
        hosts.iter().for_each(|host| self.apply(Fault::StopDaemon(*host)));
        self.run_for(beat * 12);
        assert!(
            self.kernel.exclusions().all(|of| of.running().is_empty()),
            "a resource runs although all daemons were stopped"
        );
        self.kernel.resources().for_each(|resource| self.kernel.exclusion_of(resource).epochs_may_decrease = true);
        for host in &hosts {
            self.kernel.host_mut(*host).disk.files.iter_mut().for_each(|files| files.record = None);
            self.apply(Fault::StartDaemon(*host));
        }
        self.run_for(beat);
        hosts.iter().for_each(|host| self.apply(Fault::SetRole(*host, roles[host.0])));
    }

    /// Whether the host's daemon uses the node list in its configuration.
    fn has_read_voters(&self, host: HostId) -> bool {
        let mut wanted = self.kernel.host(host).config.resources[0].nodes.clone();
        wanted.sort();
        // The list is empty if the vote has been bound since before a restart.
        self.kernel
            .resources()
            .filter_map(|resource| self.voters_of(host, resource))
            .all(|names| names.is_empty() || names == wanted)
    }
}
