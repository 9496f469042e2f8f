//! What an operator does after a storm, so that the resource has to run again.

use std::time::Duration;

use hastmon_core::types::Role;

use super::World;
use crate::kernel::faults::Fault;
use crate::kernel::host::LATENESS;
use crate::kernel::ids::HostId;
use crate::kernel::scripts::Mood;

impl World {
    /// Ends all faults, and has an operator put every node that is off back to work.
    pub(crate) fn recover(&mut self, roles: &[Role], off: &[HostId], beat: Duration) {
        self.kernel.trace.tell(self.kernel.now, "####", || "all faults end".to_string());
        let hosts: Vec<HostId> = (0..self.kernel.hosts.len()).map(HostId).collect();
        for host in &hosts {
            self.kernel.host_mut(*host).crash = None;
            self.resume(*host);
            self.thaw(*host);
            self.kernel.host_mut(*host).mood = Mood::good();
            self.kernel.host_mut(*host).no_processes_left = false;
            self.kernel.host_mut(*host).crowd(false);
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
            // What was refused while another change was under way is asked for again: last when a voter without its record has waited for the longest hold.
            for after in [1, 10, 20, 120] {
                self.at(self.kernel.now + beat * after, Fault::Hangup(*host));
            }
            // A node that was forgotten for more than one change is started anew.
            let now = self.kernel.now;
            if self.kernel.lease && self.daemon(*host).is_some() && !self.has_read_voters(*host) {
                self.at(now + beat, Fault::StopDaemon(*host));
                self.at(now + beat * 9, Fault::StartDaemon(*host));
                self.at(now + beat * 10, Fault::Operator(*host, roles[host.0]));
            }
            let is_idle =
                |role| role != Some(roles[host.0]) && (role == Some(Role::Init) || roles[host.0] == Role::Watchdog);
            if self.kernel.resources().any(|resource| is_idle(self.role_of(*host, resource))) {
                self.apply(Fault::Operator(*host, roles[host.0]));
            }
        }
    }

    /// What the log advises when the nodes have gone so different ways with their voters that no majority is left of any: nothing runs anywhere, the
    /// records are removed, and all start again.
    pub(crate) fn start_over(&mut self, roles: &[Role], off: &[HostId], beat: Duration) {
        self.kernel.trace.tell(self.kernel.now, "####", || "the records of all nodes are removed".to_string());
        let hosts: Vec<HostId> = (0..self.kernel.hosts.len()).map(HostId).filter(|host| !off.contains(host)).collect();
        hosts.iter().for_each(|host| self.apply(Fault::StopDaemon(*host)));
        self.run_for(beat * 12);
        assert!(self.kernel.exclusions().all(|of| of.running().is_empty()), "all daemons were told to stop");
        self.kernel.resources().for_each(|resource| self.kernel.exclusion_of(resource).epochs_excused = true);
        for host in &hosts {
            self.kernel.host_mut(*host).disk.files.iter_mut().for_each(|files| files.record = None);
            self.apply(Fault::StartDaemon(*host));
        }
        self.run_for(beat);
        hosts.iter().for_each(|host| self.apply(Fault::Operator(*host, roles[host.0])));
    }

    /// The daemon of a host goes by the list of nodes in its configuration.
    fn has_read_voters(&self, host: HostId) -> bool {
        let mut wanted = self.kernel.host(host).config.resources[0].nodes.clone();
        wanted.sort();
        // None are known where the vote is bound since before a restart.
        self.kernel
            .resources()
            .filter_map(|resource| self.voters_of(host, resource))
            .all(|names| names.is_empty() || names == wanted)
    }
}
