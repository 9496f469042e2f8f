//! The simulation's event loop. It delivers events to the kernel and the processes until a time limit or a condition is
//! reached.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::resource::WorkerExit;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{ExplainReply, StatusReply};
use hastmon_core::wire::request::Request;
use hastmon_core::worker::OrderlyExit;

use crate::daemon_process::DaemonProcess;
use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::fences::{self, FenceId};
use crate::kernel::host::RESOURCE;
use crate::kernel::ids::{CallId, HostId, Pid, ResourceId, TaskId};
use crate::kernel::{FromWorker, Kernel, ProcessEvent, SimEvent};
use crate::process::ProcessStatus;
use crate::worker_process::WorkerProcess;
use crate::worker_startup::{StartingWorker, StartupStep};

pub(crate) mod calls;
mod client_holds;
mod daemons;
mod faults;
mod probes;
mod recovery;
mod replication;
pub(crate) mod tasks;
mod trials;
mod unsupported_faults;

/// More events than this per resource in one simulated second indicate a busy loop.
const MAX_EVENTS_IN_A_SECOND: u64 = 20_000;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) kernel: Kernel,
    processes: BTreeMap<Pid, Process>,
    /// Frozen processes, each with the events that it receives when it continues.
    frozen: BTreeMap<Pid, Vec<ProcessEvent>>,
    /// Skip crashes that would leave the resource running with no process to stop it.
    pub(crate) skips_abandoning_faults: bool,
    /// Skip faults that are outside the lease's guarantee.
    pub(crate) skips_unsupported_faults: bool,
    /// How often each kind of fault has happened.
    pub(crate) faults: BTreeMap<&'static str, usize>,
    tasks: BTreeMap<TaskId, tasks::Running>,
    calls: BTreeMap<CallId, calls::OpenCall>,
    pub(crate) trials: trials::Trials,
    pub(crate) client_holds: client_holds::ClientHolds,
    events: (u64, u64),
}

#[derive(Debug)]
enum Process {
    Daemon(Box<DaemonProcess>),
    StartingWorker(Box<StartingWorker>),
    Worker(Box<WorkerProcess>),
}

impl Process {
    fn host(&self) -> HostId {
        match self {
            Self::Daemon(daemon) => daemon.host,
            Self::StartingWorker(starting) => starting.host,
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
            skips_abandoning_faults: false,
            skips_unsupported_faults: false,
            faults: BTreeMap::new(),
            tasks: BTreeMap::new(),
            calls: BTreeMap::new(),
            trials: trials::Trials::default(),
            client_holds: client_holds::ClientHolds::default(),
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

    /// Counts a fault or a checked result, for the summary.
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.faults.entry(what).or_default() += 1;
    }

    /// Schedules a fault.
    pub(crate) fn at(&mut self, when: Time, fault: Fault) {
        self.kernel.events.add(when, SimEvent::Fault(fault));
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let until = self.now() + span;
        while self.step(until) {}
        self.kernel.now = until;
    }

    /// Runs until the condition holds and returns the elapsed time. Panics if that takes longer than `limit`.
    pub(crate) fn until(&mut self, limit: Duration, what: &str, condition: impl Fn(&Self) -> bool) -> Duration {
        self.try_until(limit, condition).unwrap_or_else(|| panic!("not within {limit:?}: {what}"))
    }

    /// Runs until the condition holds and returns the elapsed time; `None` if that takes longer than `limit`.
    pub(crate) fn try_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> Option<Duration> {
        let since = self.now();
        while !condition(self) {
            if !self.step(since + limit) {
                return None;
            }
        }
        Some(self.now() - since)
    }

    fn step(&mut self, until: Time) -> bool {
        let Some((now, event)) = self.kernel.events.next(until) else { return false };
        self.kernel.now = now;
        let (second, count) = &mut self.events;
        *count = if *second == now.as_secs() { *count + 1 } else { 1 };
        *second = now.as_secs();
        assert!(
            *count < MAX_EVENTS_IN_A_SECOND * self.kernel.hosts[0].sites.len() as u64,
            "a process is in a busy loop"
        );
        self.dispatch(event);
        while let Some(pid) = self.kernel.to_kill.pop() {
            self.kill(pid);
        }
        for (host, resource, order) in std::mem::take(&mut self.kernel.client_orders) {
            self.take_client_order(host, &resource, order);
        }
        while let Some((id, reply)) = self.kernel.call_replies.pop() {
            self.answer_call(id, Ok(calls::Reply::Core(reply)));
        }
        true
    }

    fn dispatch(&mut self, scheduled: SimEvent) {
        let host = match &scheduled {
            SimEvent::Process(pid, _) => self.processes.get(pid).map(Process::host),
            SimEvent::Packet { host, .. } | SimEvent::Spawn { host, .. } | SimEvent::Disk { host, .. } => Some(*host),
            SimEvent::Script(id, _) => self.kernel.host_of_script(*id),
            SimEvent::Fence(id, _) => self.kernel.host_of_fence(*id),
            SimEvent::Task(id) => self.host_of_task(*id),
            SimEvent::Store(..) | SimEvent::CheckProxies | SimEvent::Fault(_) => None,
        };
        if let Some(host) = host
            && self.kernel.host(host).paused
        {
            self.kernel.host_mut(host).deferred.push(scheduled);
            return;
        }
        match scheduled {
            SimEvent::Process(pid, event) => self.deliver(pid, event),
            SimEvent::Packet { from, to, host, packet } => self.kernel.packet_arrives(from, to, host, packet),
            SimEvent::Script(id, step) => self.kernel.advance_script(id, step),
            SimEvent::Fence(id, step) => {
                if matches!(step, fences::FenceStep::Begins) {
                    self.check_fence(id);
                }
                self.kernel.advance_fence(id, step);
            }
            SimEvent::Disk { host, pid, id } => self.kernel.complete_write(host, pid, id),
            SimEvent::Spawn { pid, host, setup } => {
                if self.kernel.spawning.remove(&pid).is_some() {
                    self.kernel.send_to_daemon(pid, FromWorker::Started(pid));
                    self.processes
                        .insert(pid, Process::StartingWorker(Box::new(StartingWorker::new(pid, host, *setup))));
                    self.deliver(pid, ProcessEvent::Wake(0));
                }
            }
            SimEvent::Store(host, event) => self.kernel.advance_store(host, event),
            SimEvent::Task(id) => self.continue_task(id),
            SimEvent::CheckProxies => self.check_proxies(),
            SimEvent::Fault(fault) => self.apply(fault),
        }
    }

    fn deliver(&mut self, pid: Pid, event: ProcessEvent) {
        if let Some(waiting) = self.frozen.get_mut(&pid) {
            waiting.push(event);
            return;
        }
        if let ProcessEvent::Call(id) = event {
            return self.serve_call(pid, id);
        }
        if let Some(Process::StartingWorker(starting)) = self.processes.get_mut(&pid) {
            let next = starting.handle(&mut self.kernel, &event);
            return self.apply_startup_step(pid, next);
        }
        let may_crash = self.processes.get(&pid).is_some_and(|process| self.may_crash(process.host()));
        let status = match self.processes.get_mut(&pid) {
            Some(Process::Daemon(daemon)) => {
                let (host, reloads) = (daemon.host, daemon.reloads);
                let status = daemon.handle(&mut self.kernel, event, may_crash);
                if daemon.reloads != reloads {
                    self.note_reload(host);
                }
                status
            }
            Some(Process::Worker(worker)) => worker.handle(&mut self.kernel, event),
            Some(Process::StartingWorker(_)) | None => return self.discard(event),
        };
        self.remove_if_exited(pid, status);
    }

    /// Closes a connection that was accepted for a process that has since exited.
    fn discard(&mut self, event: ProcessEvent) {
        if let ProcessEvent::Accepted(end) = event {
            self.kernel.close(end);
        }
    }

    fn apply_startup_step(&mut self, pid: Pid, next: StartupStep) {
        match next {
            StartupStep::Wait => self.offer_predecessor(pid),
            StartupStep::Exit(exit) => self.remove_process(pid, WorkerExit::Orderly(exit.into())),
            StartupStep::Begin => {
                let Some(Process::StartingWorker(starting)) = self.processes.remove(&pid) else { return };
                self.kernel.deliver_now(pid, ProcessEvent::ToWorker);
                let (worker, status) = WorkerProcess::start(&mut self.kernel, starting.host, pid, starting.setup);
                self.processes.insert(pid, Process::Worker(Box::new(worker)));
                self.remove_if_exited(pid, status);
            }
        }
    }

    fn remove_if_exited(&mut self, pid: Pid, status: ProcessStatus) {
        if status == ProcessStatus::Exited {
            self.remove_process(pid, WorkerExit::Orderly(OrderlyExit::Done.into()));
        }
    }

    fn kill(&mut self, pid: Pid) {
        self.kernel.spawning.remove(&pid);
        self.remove_process(pid, WorkerExit::Signal(9));
    }

    /// Removes a process that has exited, closes its connections and notifies the processes connected to it.
    fn remove_process(&mut self, pid: Pid, exit: WorkerExit) {
        self.frozen.remove(&pid);
        match self.processes.remove(&pid) {
            Some(Process::Daemon(daemon)) => return self.clean_up_daemon(&daemon),
            Some(worker) => {
                self.kernel.log_verbose(worker.host(), "worker", || format!("ends: {exit:?}"));
                let is_alone = matches!(worker, Process::Worker(_)) && !self.kernel.has_daemon(worker.host(), pid);
                let sites = &mut self.kernel.host_mut(worker.host()).sites;
                if let Some(site) = sites.iter_mut().find(|site| site.lock == Some(pid)) {
                    (site.lock, site.has_stale_lock) = (None, is_alone && !matches!(exit, WorkerExit::Orderly(_)));
                }
            }
            None => {}
        }
        self.kernel.send_to_daemon(pid, FromWorker::Exited(exit));
        self.kernel.channels.remove(&pid);
        self.kernel.close_all_of(pid);
    }

    /// The immediate reply of a host's daemon to a request.
    fn ask(&mut self, host: HostId, request: Request) -> Option<List> {
        let pid = self.daemon_of(host)?;
        self.deliver(pid, ProcessEvent::Control(request));
        let Process::Daemon(daemon) = self.processes.get_mut(&pid)? else { return None };
        daemon.last_reply.take()
    }

    /// The text of `hastmonctl explain` on a host, if its daemon replies.
    pub(crate) fn explain(&mut self, host: HostId) -> Option<String> {
        let reply = self.ask(host, Request::Explain { resource: RESOURCE.to_string(), is_brief: true })?;
        let sentences = ExplainReply::decode(&reply).ok()?.0.ok()?;
        Some(sentences.into_iter().map(|(_, sentence)| sentence + "\n").collect())
    }

    /// The result of `hastmonctl status` on a host, if its daemon replies.
    pub(crate) fn status(&mut self, host: HostId) -> Option<StatusDetail> {
        let reply = self.ask(host, Request::Status { resources: vec![RESOURCE.to_string()] })?;
        let StatusReply::Entries(mut entries) = StatusReply::decode(&reply).ok()? else {
            return None;
        };
        entries.pop()?.outcome.ok()?.detail
    }

    /// Checks that a healthy holder is never fenced. The exceptions are: one of two hosts that are partitioned from
    /// each other; a holder that has not learned that a pause is over, or relies only on votes pinned during a pause;
    /// and a host that returned too recently for the others to know.
    fn check_fence(&mut self, id: FenceId) {
        let Some((target, of)) = self.kernel.target_of_fence(id).filter(|(host, _)| !self.kernel.host(*host).paused)
        else {
            return;
        };
        let clock = self.kernel.clock(target);
        let supervisor = self.daemon(target).and_then(|daemon| daemon.core.resource(&of.name()));
        let heard_by =
            (0..self.kernel.hosts.len()).filter(|by| self.kernel.has_recent_contact(HostId(*by), target)).count();
        let caller = self.kernel.host_of_fence(id).and_then(|host| self.voters_of(host, of));
        let nodes = caller.map_or(0, |voters| voters.len());
        let holds = supervisor.is_some_and(|found| {
            nodes > 2 && heard_by + 1 > nodes / 2 && !found.is_paused() && found.holds_lease(clock)
        });
        let now = self.now();
        let is_new =
            (0..self.kernel.hosts.len()).any(|by| self.kernel.silence_just_ended(HostId(by), target, Some(of)));
        if holds && !is_new {
            self.kernel.exclusion.add_violation(now, format!("{target:?} is fenced while it holds the lease"));
        }
    }

    /// Whether the host's daemon would process a reload at once and accept the nodes of this configuration.
    pub(crate) fn would_accept(&self, host: HostId, config: &Config) -> bool {
        let is_awake = |pid: Pid| !self.frozen.contains_key(&pid) && !self.kernel.host(host).paused;
        self.daemon_of(host).is_some_and(is_awake)
            && self.daemon(host).is_some_and(|daemon| daemon.core.why_not_change_nodes(config).is_none())
    }

    /// The active voter set of the first resource on a host.
    #[cfg(test)]
    pub(crate) fn active_voters(&self, host: HostId) -> Option<Vec<String>> {
        self.voters_of(host, ResourceId::FIRST)
    }

    /// The active voter set of a resource on a host.
    pub(crate) fn voters_of(&self, host: HostId, resource: ResourceId) -> Option<Vec<String>> {
        let voters = self.daemon(host)?.core.resource(&resource.name())?.active_voters()?;
        let mut names: Vec<String> = voters.iter().map(str::to_string).collect();
        names.sort();
        Some(names)
    }

    fn notify_daemon(&mut self, host: HostId, event: ProcessEvent) {
        if let Some(daemon) = self.daemon_of(host) {
            self.kernel.deliver_now(daemon, event);
        }
    }

    fn daemon_of(&self, host: HostId) -> Option<Pid> {
        self.kernel.host(host).daemon
    }

    pub(crate) fn daemon(&self, host: HostId) -> Option<&DaemonProcess> {
        match self.processes.get(&self.daemon_of(host)?)? {
            Process::Daemon(daemon) => Some(daemon),
            Process::StartingWorker(_) | Process::Worker(_) => None,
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
    pub(crate) fn open_endpoints(&self) -> usize {
        self.kernel.open_endpoints()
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
