//! The simulation's event loop. It delivers events to the kernel and the processes until a time limit or a condition is
//! reached.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::guardian::Parting;
use hastmon_core::supervisor::WorkerExit;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::Detail;
use hastmon_core::wire::reply::StatusReply;
use hastmon_core::wire::request::Request;

use crate::agenda::Time;
use crate::beginner::{Beginner, Next};
use crate::daemon_process::DaemonProcess;
use crate::kernel::faults::Fault;
use crate::kernel::fences::{self, FenceId};
use crate::kernel::host::RESOURCE;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{FromWorker, Happening, Kernel, What};
use crate::process::Life;
use crate::worker_process::WorkerProcess;

mod daemons;
mod excused;
mod faults;
mod recovery;

/// More events than this per resource in one simulated second indicate a busy loop.
const MAX_EVENTS_IN_A_SECOND: u64 = 20_000;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) kernel: Kernel,
    processes: BTreeMap<Pid, Process>,
    /// Frozen processes, each with the events that it receives when it continues.
    frozen: BTreeMap<Pid, Vec<Happening>>,
    /// Skip crashes that would leave the resource running with no process to stop it.
    pub(crate) gentle: bool,
    /// Skip faults that are outside the lease's guarantee.
    pub(crate) strict: bool,
    /// How often each kind of fault has happened.
    pub(crate) faults: BTreeMap<&'static str, usize>,
    events: (u64, u64),
}

#[derive(Debug)]
enum Process {
    Daemon(Box<DaemonProcess>),
    Beginner(Box<Beginner>),
    Worker(Box<WorkerProcess>),
}

impl Process {
    fn host(&self) -> HostId {
        match self {
            Self::Daemon(daemon) => daemon.host,
            Self::Beginner(beginner) => beginner.host,
            Self::Worker(worker) => worker.host,
        }
    }
}

/// Prints the trace when a run panics.
impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.kernel.trace.show());
        }
    }
}

impl World {
    /// Creates the simulation. All hosts except those in `off` are powered on within the first 100 ms.
    pub(crate) fn new(kernel: Kernel, off: &[usize]) -> Self {
        let mut world = Self {
            kernel,
            processes: BTreeMap::new(),
            frozen: BTreeMap::new(),
            gentle: false,
            strict: false,
            faults: BTreeMap::new(),
            events: (0, 0),
        };
        for at in (0..world.kernel.hosts.len()).filter(|at| !off.contains(at)) {
            let when = world.kernel.rng.between((Duration::ZERO, Duration::from_millis(100)));
            world.at(when, Fault::Boot(HostId(at)));
        }
        world
    }

    pub(crate) const fn now(&self) -> Time {
        self.kernel.now
    }

    /// Schedules a fault.
    pub(crate) fn at(&mut self, when: Time, fault: Fault) {
        self.kernel.agenda.add(when, What::Fault(fault));
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let until = self.now() + span;
        while self.step(until) {}
        self.kernel.now = until;
    }

    /// Runs until the condition holds and returns the elapsed time. Panics if that takes longer than `limit`.
    pub(crate) fn until(&mut self, limit: Duration, what: &str, is_so: impl Fn(&Self) -> bool) -> Duration {
        self.until_or(limit, is_so).unwrap_or_else(|| panic!("not within {limit:?}: {what}"))
    }

    /// Runs until the condition holds and returns the elapsed time; `None` if that takes longer than `limit`.
    pub(crate) fn until_or(&mut self, limit: Duration, is_so: impl Fn(&Self) -> bool) -> Option<Duration> {
        let since = self.now();
        while !is_so(self) {
            if !self.step(since + limit) {
                return None;
            }
        }
        Some(self.now() - since)
    }

    fn step(&mut self, until: Time) -> bool {
        let Some((now, what)) = self.kernel.agenda.next(until) else { return false };
        self.kernel.now = now;
        let (second, count) = &mut self.events;
        *count = if *second == now.as_secs() { *count + 1 } else { 1 };
        *second = now.as_secs();
        assert!(*count < MAX_EVENTS_IN_A_SECOND * self.kernel.hosts[0].shares.len() as u64, "somebody is in a loop");
        self.happen(what);
        while let Some(pid) = self.kernel.to_kill.pop() {
            self.kill(pid);
        }
        true
    }

    fn happen(&mut self, what: What) {
        let host = match &what {
            What::Process(pid, _) => self.processes.get(pid).map(Process::host),
            What::Packet { host, .. } | What::Spawn { host, .. } | What::Disk { host, .. } => Some(*host),
            What::Script(id, _) => self.kernel.host_of_script(*id),
            What::Fence(id, _) => self.kernel.host_of_fence(*id),
            What::Fault(_) => None,
        };
        if let Some(host) = host
            && self.kernel.host(host).paused
        {
            self.kernel.host_mut(host).deferred.push(what);
            return;
        }
        match what {
            What::Process(pid, happening) => self.happen_to(pid, happening),
            What::Packet { from, to, host, packet } => self.kernel.packet_arrives(from, to, host, packet),
            What::Script(id, step) => self.kernel.script_steps(id, step),
            What::Fence(id, step) => {
                if matches!(step, fences::Step::Begins) {
                    self.judge_fence(id);
                }
                self.kernel.fence_steps(id, step);
            }
            What::Disk { host, pid, id } => self.kernel.disk_writes(host, pid, id),
            What::Spawn { pid, host, charge } => {
                if self.kernel.beginning.remove(&pid).is_some() {
                    self.kernel.tell_daemon(pid, FromWorker::Started(pid));
                    self.processes.insert(pid, Process::Beginner(Box::new(Beginner::new(pid, host, *charge))));
                    self.happen_to(pid, Happening::Wake(0));
                }
            }
            What::Fault(fault) => self.apply(fault),
        }
    }

    fn happen_to(&mut self, pid: Pid, happening: Happening) {
        if let Some(waiting) = self.frozen.get_mut(&pid) {
            waiting.push(happening);
            return;
        }
        if let Some(Process::Beginner(beginner)) = self.processes.get_mut(&pid) {
            let next = beginner.handle(&mut self.kernel, &happening);
            return self.begin_or_end(pid, next);
        }
        let may_crash = self.processes.get(&pid).is_some_and(|process| self.may_crash(process.host()));
        let life = match self.processes.get_mut(&pid) {
            Some(Process::Daemon(daemon)) => daemon.handle(&mut self.kernel, happening, may_crash),
            Some(Process::Worker(worker)) => worker.handle(&mut self.kernel, happening),
            Some(Process::Beginner(_)) | None => return self.happen_to_nobody(happening),
        };
        self.live_or_end(pid, life);
    }

    /// Closes a connection that was accepted for a process that has since exited.
    fn happen_to_nobody(&mut self, happening: Happening) {
        if let Happening::Accepted(end) = happening {
            self.kernel.close(end);
        }
    }

    fn begin_or_end(&mut self, pid: Pid, next: Next) {
        match next {
            Next::Waits => {}
            Next::Ends(parting) => self.end(pid, WorkerExit::Farewell(parting.into())),
            Next::Begins => {
                let Some(Process::Beginner(beginner)) = self.processes.remove(&pid) else { return };
                self.kernel.soon(pid, Happening::ToWorker);
                let (worker, life) = WorkerProcess::start(&mut self.kernel, beginner.host, pid, beginner.charge);
                self.processes.insert(pid, Process::Worker(Box::new(worker)));
                self.live_or_end(pid, life);
            }
        }
    }

    fn live_or_end(&mut self, pid: Pid, life: Life) {
        if life == Life::Ends {
            self.end(pid, WorkerExit::Farewell(Parting::Done.into()));
        }
    }

    fn kill(&mut self, pid: Pid) {
        self.kernel.beginning.remove(&pid);
        self.end(pid, WorkerExit::Signal(9));
    }

    /// Removes a process that has exited, closes its connections and notifies the processes connected to it.
    fn end(&mut self, pid: Pid, exit: WorkerExit) {
        self.frozen.remove(&pid);
        match self.processes.remove(&pid) {
            Some(Process::Daemon(daemon)) => return self.end_daemon(&daemon),
            Some(worker) => {
                self.kernel.whisper(worker.host(), "worker", || format!("ends: {exit:?}"));
                let is_alone = matches!(worker, Process::Worker(_)) && !self.kernel.is_attended(worker.host(), pid);
                let shares = &mut self.kernel.host_mut(worker.host()).shares;
                if let Some(share) = shares.iter_mut().find(|share| share.lock == Some(pid)) {
                    (share.lock, share.is_lock_left) = (None, is_alone && !matches!(exit, WorkerExit::Farewell(_)));
                }
            }
            None => {}
        }
        self.kernel.tell_daemon(pid, FromWorker::Gone(exit));
        self.kernel.channels.remove(&pid);
        self.kernel.close_all_of(pid);
    }

    /// The result of `hastmonctl status` on a host, if its daemon replies.
    pub(crate) fn status(&mut self, host: HostId) -> Option<Detail> {
        let pid = self.daemon_of(host)?;
        self.happen_to(pid, Happening::Control(Request::Status { resources: vec![RESOURCE.to_string()] }));
        let Process::Daemon(daemon) = self.processes.get_mut(&pid)? else { return None };
        let StatusReply::Entries(mut entries) = StatusReply::decode(&daemon.answer.take()?).ok()? else { return None };
        entries.pop()?.outcome.ok()?.detail
    }

    /// Checks that a healthy holder is never fenced. The exceptions are: one of two hosts that are partitioned from
    /// each other; a holder that has not learned that a pause is over, or relies only on votes pinned during a pause;
    /// and a host that returned too recently for the others to know.
    fn judge_fence(&mut self, id: FenceId) {
        let Some((target, of)) = self.kernel.target_of_fence(id).filter(|(host, _)| !self.kernel.host(*host).paused)
        else {
            return;
        };
        let clock = self.kernel.clock(target);
        let supervisor = self.daemon(target).and_then(|daemon| daemon.core.resource(&of.name()));
        let heard_by = (0..self.kernel.hosts.len()).filter(|by| self.kernel.hears(HostId(*by), target)).count();
        let caller = self.kernel.host_of_fence(id).and_then(|host| self.voters_of(host, of));
        let nodes = caller.map_or(0, |voters| voters.len());
        let holds = supervisor.is_some_and(|found| {
            nodes > 2 && heard_by + 1 > nodes / 2 && !found.is_paused() && found.holds_lease(clock)
        });
        let now = self.now();
        let is_new = (0..self.kernel.hosts.len()).any(|by| self.kernel.is_heard_again(HostId(by), target, Some(of)));
        if holds && !is_new {
            self.kernel.exclusion.violate(now, format!("{target:?} is fenced while it holds the lease"));
        }
    }

    /// Whether the host's daemon would process a reload at once and accept the nodes of this configuration.
    pub(crate) fn would_take(&self, host: HostId, config: &Config) -> bool {
        let is_awake = |pid: Pid| !self.frozen.contains_key(&pid) && !self.kernel.host(host).paused;
        self.daemon_of(host).is_some_and(is_awake)
            && self.daemon(host).is_some_and(|daemon| daemon.core.why_not_change_nodes(config).is_none())
    }

    /// The active voter set of the first resource on a host.
    #[cfg(test)]
    pub(crate) fn voters_in_force(&self, host: HostId) -> Option<Vec<String>> {
        self.voters_of(host, ResourceId::FIRST)
    }

    /// The active voter set of a resource on a host.
    pub(crate) fn voters_of(&self, host: HostId, resource: ResourceId) -> Option<Vec<String>> {
        let voters = self.daemon(host)?.core.resource(&resource.name())?.voters_in_force()?;
        let mut names: Vec<String> = voters.iter().map(str::to_string).collect();
        names.sort();
        Some(names)
    }

    fn tell_daemon(&mut self, host: HostId, what: Happening) {
        if let Some(daemon) = self.daemon_of(host) {
            self.kernel.soon(daemon, what);
        }
    }

    fn daemon_of(&self, host: HostId) -> Option<Pid> {
        self.kernel.host(host).daemon
    }

    pub(crate) fn daemon(&self, host: HostId) -> Option<&DaemonProcess> {
        match self.processes.get(&self.daemon_of(host)?)? {
            Process::Daemon(daemon) => Some(daemon),
            Process::Beginner(_) | Process::Worker(_) => None,
        }
    }

    pub(crate) fn workers(&self, host: HostId) -> impl Iterator<Item = &WorkerProcess> {
        self.processes.values().filter_map(move |process| match process {
            Process::Worker(worker) if worker.host == host => Some(&**worker),
            _ => None,
        })
    }

    #[cfg(test)]
    /// The number of open connection endpoints. A connection has two.
    pub(crate) fn open_ends(&self) -> usize {
        self.kernel.open_ends()
    }

    #[cfg(test)]
    pub(crate) fn role(&self, host: HostId) -> Option<Role> {
        self.role_of(host, ResourceId::FIRST)
    }

    fn role_of(&self, host: HostId, resource: ResourceId) -> Option<Role> {
        Some(self.daemon(host)?.core.resource(&resource.name())?.role())
    }

    pub(crate) fn runs_on(&self, host: HostId) -> bool {
        self.kernel.exclusion.running().contains(&host)
    }

    /// Whether each resource has run on exactly one host for at least `span`.
    pub(crate) fn has_run_for(&self, span: Duration) -> bool {
        self.kernel.exclusions().all(|of| of.running().len() == 1 && self.now() - of.since() >= span)
    }
}
