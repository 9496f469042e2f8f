//! Startup and exit of a simulated daemon: the state it recovers from its predecessor, and the state it leaves behind.

use std::time::Duration;

use hastmon_core::guardian::{Input, Waiting};
use hastmon_core::succession::{Found, Left};
use hastmon_core::wire::request::Request;

use super::{Process, World};
use crate::daemon_process::DaemonProcess;
use crate::kernel::faults::Fault;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::{Happening, What};

impl World {
    pub(super) fn start_daemon(&mut self, host: HostId) {
        if self.kernel.host(host).paused {
            return self.kernel.host_mut(host).deferred.push(What::Fault(Fault::StartDaemon(host)));
        }
        self.search(host);
        let Some(found) = self.kernel.host_mut(host).found.take() else { return };
        let (pid, found) = (Pid(self.kernel.new_id()), Found { pauses: self.kernel.pauses_found(host), ..found });
        let daemon = DaemonProcess::start(&mut self.kernel, pid, host, found);
        self.processes.insert(pid, Process::Daemon(Box::new(daemon)));
        self.happen_to(pid, Happening::Begins);
    }

    /// The first step of a daemon's startup: finds running workers and saved state. Does nothing if no daemon can start
    /// on the host.
    pub(super) fn search(&mut self, host: HostId) {
        let there = self.kernel.host(host);
        if !there.up || there.paused || there.daemon.is_some() || there.found.is_some() {
            return;
        }
        let mut found = Found { roles: std::mem::take(&mut self.kernel.host_mut(host).roles), ..Found::default() };
        for resource in self.kernel.resources() {
            let waiting = self.kernel.share((host, resource)).lock.and_then(|holder| self.ask_worker(holder));
            let share = self.kernel.share_mut((host, resource));
            let noted = share.noted.clone().filter(|_| waiting.is_none());
            let left = noted.map(|runs| Left { runs, is_in_hand: share.lock.is_some() });
            share.is_note_read = left.as_ref().is_some_and(|left| left.is_in_hand);
            found.waiting.extend(waiting.map(|waiting| (resource.name(), waiting)));
            found.left.extend(left.map(|left| (resource.name(), left)));
        }
        self.kernel.host_mut(host).found = Some(found);
    }

    /// Asks a worker whether it can be adopted. A worker that is frozen or shutting down is dismissed.
    fn ask_worker(&mut self, pid: Pid) -> Option<Waiting> {
        if self.frozen.contains_key(&pid) {
            self.kernel.tell_worker(pid, Input::Dismissed);
            return None;
        }
        self.happen_to(pid, Happening::ToWorker);
        let Process::Worker(worker) = self.processes.get(&pid)? else { return None };
        let waiting = worker.core.waiting();
        if waiting.is_none() {
            self.kernel.tell_worker(pid, Input::Dismissed);
        }
        waiting
    }

    pub(super) fn kill_daemon(&mut self, host: HostId) {
        self.kernel.host_mut(host).found = None;
        self.daemon_of(host).into_iter().for_each(|pid| self.kill(pid));
    }

    pub(super) fn ask_to_leave(&mut self, host: HostId, away: Duration) {
        self.kernel.host_mut(host).back_after = self.daemon_of(host).map(|_| away);
        self.tell_daemon(host, Happening::Control(Request::Leave));
    }

    pub(super) fn may_crash(&self, host: HostId) -> bool {
        self.kernel.host(host).crash.is_some() && !(self.strict && self.is_beyond_the_rule(&Fault::KillDaemon(host)))
    }

    pub(super) fn end_daemon(&mut self, daemon: &DaemonProcess) {
        self.kernel.tell(daemon.host, "daemon", || "is gone".to_string());
        daemon.leave_connections(&mut self.kernel);
        self.kernel.close_all_of(daemon.pid);
        self.kernel.host_mut(daemon.host).daemon = None;
        self.kernel.cut_off_writes(daemon.host, Some(daemon.pid));
        daemon.workers.values().for_each(|worker| self.kernel.tell_worker(*worker, Input::DaemonGone));
        if let Some(away) = self.kernel.host_mut(daemon.host).back_after.take() {
            self.at(self.now() + away, Fault::StartDaemon(daemon.host));
        }
    }
}
