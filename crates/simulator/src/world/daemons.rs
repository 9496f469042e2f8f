//! Startup and exit of a simulated daemon: the state it recovers from its predecessor, and the state it leaves behind.

use std::time::Duration;

use hastmon_core::lease::in_sync::voter::InSyncVoter;
use hastmon_core::resource::recovery::{LeftoverResource, RecoveredState};
use hastmon_core::wire::request::Request;
use hastmon_core::worker::{Input, WaitingWorker};

use super::{Process, World};
use crate::daemon_process::DaemonProcess;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{ProcessEvent, SimEvent};

impl World {
    pub(super) fn start_daemon(&mut self, host: HostId) {
        if self.kernel.host(host).paused {
            return self.kernel.host_mut(host).deferred.push(SimEvent::Fault(Fault::StartDaemon(host)));
        }
        self.recover_state(host);
        let Some(found) = self.kernel.host_mut(host).recovered.take() else { return };
        let hosts = self.kernel.host(host).disk.hosts.clone();
        let (pid, found) =
            (Pid(self.kernel.new_id()), RecoveredState { pauses: self.kernel.pauses_found(host), hosts, ..found });
        self.retire_sets(host);
        self.recover_trial(host);
        let daemon = DaemonProcess::start(&mut self.kernel, pid, host, found);
        self.processes.insert(pid, Process::Daemon(Box::new(daemon)));
        self.deliver(pid, ProcessEvent::Started);
        self.watch_trial(host);
        self.recover_holds(host);
    }

    /// Retires the in-sync set of a name that left the configuration while no daemon was running.
    fn retire_sets(&mut self, host: HostId) {
        let configured = self.kernel.host(host).first_resource();
        for name in self.kernel.resources().filter(|name| *name != configured) {
            if let Some(record) = &mut self.kernel.host_mut(host).disk.files[name.0].record {
                let mut voter = InSyncVoter::new(record.in_sync.take());
                voter.retire();
                record.in_sync = voter.newest().cloned();
            }
        }
    }

    /// The first step of a daemon's startup: finds running workers and saved state. Does nothing if no daemon can start
    /// on the host.
    pub(super) fn recover_state(&mut self, host: HostId) {
        let there = self.kernel.host(host);
        if !there.up || there.paused || there.daemon.is_some() || there.recovered.is_some() {
            return;
        }
        let mut found = RecoveredState {
            roles: std::mem::take(&mut self.kernel.host_mut(host).roles),
            ..RecoveredState::default()
        };
        for resource in self.kernel.resources() {
            let waiting = self.kernel.site_state((host, resource)).lock.and_then(|holder| self.query_worker(holder));
            let site = self.kernel.site_state_mut((host, resource));
            let recorded = site.state_file.clone().filter(|_| waiting.is_none());
            let left =
                recorded.map(|started_by| LeftoverResource { started_by, is_being_stopped: site.lock.is_some() });
            site.must_read_state_file = left.as_ref().is_some_and(|left| left.is_being_stopped);
            found.waiting.extend(waiting.map(|waiting| (resource.name(), waiting)));
            found.leftovers.extend(left.map(|left| (resource.name(), left)));
        }
        self.kernel.host_mut(host).recovered = Some(found);
    }

    /// Asks a worker whether it can be adopted. A worker that is frozen or shutting down is dismissed.
    fn query_worker(&mut self, pid: Pid) -> Option<WaitingWorker> {
        if self.frozen.contains_key(&pid) {
            self.kernel.send_to_worker(pid, Input::Dismissed);
            return None;
        }
        self.deliver(pid, ProcessEvent::ToWorker);
        let Process::Worker(worker) = self.processes.get(&pid)? else { return None };
        let waiting = worker.core.adoption_info();
        if waiting.is_none() {
            self.kernel.send_to_worker(pid, Input::Dismissed);
        }
        waiting
    }

    /// The daemon polls a worker without a daemon that keeps the new worker `blocked` from its lock. It adopts that
    /// worker, or dismisses it.
    pub(super) fn offer_predecessor(&mut self, blocked: Pid) {
        let Some(Process::StartingWorker(starting)) = self.processes.get(&blocked) else { return };
        let (host, resource) = (starting.host, ResourceId::of(&starting.setup.resource.name));
        let Some(holder) = self.kernel.site_state((host, resource)).lock else { return };
        let is_orphan = self.kernel.has_daemon(host, blocked) && !self.kernel.has_daemon(host, holder);
        let Some(daemon) = self.daemon_of(host).filter(|daemon| is_orphan && !self.frozen.contains_key(daemon)) else {
            return;
        };
        let Some(Process::Worker(worker)) = self.processes.get(&holder) else { return };
        if self.frozen.contains_key(&holder) || worker.core.adoption_info().is_none() {
            return;
        }
        if let Some(waiting) = self.query_worker(holder) {
            self.deliver(daemon, ProcessEvent::LateWorker(Box::new(waiting)));
            if self.daemon_of(host).is_some() && !self.kernel.has_daemon(host, holder) {
                self.kernel.send_to_worker(holder, Input::Dismissed);
            }
        }
    }

    pub(super) fn kill_daemon(&mut self, host: HostId) {
        self.kernel.host_mut(host).recovered = None;
        self.daemon_of(host).into_iter().for_each(|pid| self.kill(pid));
    }

    pub(super) fn ask_to_leave(&mut self, host: HostId, downtime: Duration) {
        self.kernel.host_mut(host).restart_after = self.daemon_of(host).map(|_| downtime);
        self.notify_daemon(host, ProcessEvent::Control(Request::Leave));
    }

    pub(super) fn may_crash(&self, host: HostId) -> bool {
        self.kernel.host(host).crash.is_some()
            && !(self.skips_unsupported_faults && self.is_unsupported(&Fault::KillDaemon(host)))
    }

    pub(super) fn clean_up_daemon(&mut self, daemon: &DaemonProcess) {
        self.kernel.log(daemon.host, "daemon", || "is gone".to_string());
        daemon.pass_connections_to_workers(&mut self.kernel);
        self.kernel.close_all_of(daemon.pid);
        self.kernel.host_mut(daemon.host).daemon = None;
        self.kernel.interrupt_writes(daemon.host, Some(daemon.pid));
        daemon.workers.values().for_each(|worker| self.kernel.send_to_worker(*worker, Input::DaemonGone));
        if let Some(downtime) = self.kernel.host_mut(daemon.host).restart_after.take() {
            self.at(self.now() + downtime, Fault::StartDaemon(daemon.host));
        }
    }
}
