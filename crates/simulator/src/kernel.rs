//! The simulated environment of daemons and workers: time, hosts and communication between processes. The submodules
//! implement its parts. It makes no decisions about roles.

pub(crate) mod channels;
pub(crate) mod commands;
pub(crate) mod disk;
pub(crate) mod exclusion;
pub(crate) mod faults;
pub(crate) mod fences;
pub(crate) mod host;
pub(crate) mod ids;
pub(crate) mod late_starts;
pub(crate) mod network;
pub(crate) mod probes;
pub(crate) mod provider;
pub(crate) mod scripts;
pub(crate) mod store;
pub(crate) mod variant;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::health::ProbeOutcome;
use hastmon_core::hooks::Exit;
use hastmon_core::io::clients::{ClientOrder, ClientReport};
use hastmon_core::node::{ConnId, RemoteOperator, WorkerId};
use hastmon_core::resource::WorkerExit;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::Request;
use hastmon_core::worker::{WorkerReport, WorkerSetup};

use crate::event_queue::{EventQueue, Time};
use crate::kernel::channels::Channel;
use crate::kernel::exclusion::ExclusionChecker;
use crate::kernel::faults::Fault;
use crate::kernel::fences::{FenceId, Fences};
use crate::kernel::host::{Host, LATENESS, SiteState};
use crate::kernel::ids::{CallId, HostId, Pid, ResourceId, Site, TaskId};
use crate::kernel::late_starts::LateStart;
use crate::kernel::network::{Endpoint, EndpointId, Packet};
use crate::kernel::scripts::{Script, ScriptId, ScriptStep};
use crate::kernel::store::{Database, StoreEvent};
use crate::rng::Rng;
use crate::trace::Trace;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Process(Pid, ProcessEvent),
    Packet {
        from: EndpointId,
        to: EndpointId,
        host: HostId,
        packet: Packet,
    },
    Script(ScriptId, ScriptStep),
    Fence(FenceId, fences::FenceStep),
    /// A write to the disk of a host completes.
    Disk {
        host: HostId,
        pid: Pid,
        id: (ResourceId, u64),
    },
    Spawn {
        pid: Pid,
        host: HostId,
        setup: Box<WorkerSetup>,
    },
    Store(HostId, StoreEvent),
    Task(TaskId),
    /// A client hold may have passed its limit.
    CheckProxies,
    Fault(Fault),
}

/// An event delivered to a process.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// A timer fires. It counts only if its generation is still the current one.
    Wake(u64),
    /// A daemon has been started.
    Started,
    Accepted(EndpointId),
    Established(EndpointId),
    Readable(EndpointId),
    Closed(EndpointId),
    /// The timeout for a reply on an outbound connection has expired.
    ConnectTimeout(EndpointId),
    /// The timeout for a client's request has expired.
    RequestTimeout(ConnId),
    HookExited(u64, Exit),
    /// The next attempt of a probe is due.
    ProbeDue(u64),
    /// An attempt of a probe has ended.
    ProbeEnded(ResourceId, u64, ProbeOutcome),
    /// The helper of a copy reports under the goal with this number.
    CopyReport(ResourceId, u64, Box<hastmon_replica::Report>),
    /// The fence script starts for a node.
    FenceBegins(ResourceId, String),
    /// The fence script has exited.
    FenceExited(ResourceId, String, Exit),
    FromWorker(WorkerId, FromWorker),
    /// A message is waiting in the worker's channel.
    ToWorker,
    /// A worker without a daemon notifies a legacy node over this connection that it is stopping.
    Beat(EndpointId),
    Control(Request),
    /// A call arrives at a daemon.
    Call(CallId),
    /// The request of a call that the core answers, and its sender if that is on another node.
    Request(CallId, Request, Option<Box<RemoteOperator>>),
    Clients(String, ClientReport),
    /// The provider of a route answers a call of this resource.
    RouteResult(String, u64, Result<hastmon_core::route::Answer, hastmon_core::route::Fault>),
    Terminate,
    Hangup,
    /// The read of a resource's vote record completes.
    FindRecord(String),
    /// The result of writing a vote record.
    Recorded((ResourceId, u64), Result<(), String>),
    /// The result of writing a pause record.
    PauseRecorded((ResourceId, u64), Result<(), String>),
    /// A worker of an earlier daemon has replied after the search.
    LateWorker(Box<hastmon_core::worker::WaitingWorker>),
    /// The record of hosts was written.
    HostsSaved,
    /// The configuration has been read again.
    Loaded(Box<Config>),
}

/// A message on the channel from a worker to its daemon.
#[derive(Debug)]
pub(crate) enum FromWorker {
    Started(Pid),
    Report(WorkerReport),
    /// All pending messages of the worker have been read. The kernel sends this, not the worker.
    Drained,
    Exited(WorkerExit),
}

#[derive(Debug)]
pub(crate) struct Kernel {
    pub(crate) now: Time,
    pub(crate) rng: Rng,
    pub(crate) trace: Trace,
    pub(crate) hosts: Vec<Host>,
    pub(crate) events: EventQueue<SimEvent>,
    pub(super) endpoints: BTreeMap<EndpointId, Endpoint>,
    /// The network paths (from, to) on which nothing is delivered.
    pub(super) cuts: BTreeSet<(HostId, HostId)>,
    pub(super) delay: (Duration, Duration),
    /// The maximum extra delay of each slow network path.
    pub(super) slow: BTreeMap<(HostId, HostId), Duration>,
    pub(super) scripts: BTreeMap<ScriptId, Script>,
    pub(crate) fences: Fences,
    pub(crate) provider: provider::Provider,
    pub(crate) commands: Vec<commands::Command>,
    /// The core's replies to calls, until they are sent.
    pub(crate) call_replies: Vec<(CallId, List)>,
    /// The core's orders about the clients of a resource, until they are passed on.
    pub(crate) client_orders: Vec<(HostId, String, ClientOrder)>,
    pub(crate) late_starts: Vec<LateStart>,
    /// When and where a node has reported that a resource may still run.
    pub(crate) late_reports: Vec<(Time, Site)>,
    /// The latest time for which a node has announced a delayed move, or at which a fenced host boots and may ask for one.
    pub(crate) moves_delayed_until: Time,
    pub(crate) database: Database,
    /// The latest order for the directories of each host, and the daemon that sent it.
    pub(crate) file_orders: BTreeMap<HostId, (Pid, Box<hastmon_core::replication::CopyOrder>)>,
    /// Tracks where the first resource runs.
    pub(crate) exclusion: ExclusionChecker,
    /// Tracks where the other resources run.
    other_exclusions: Vec<ExclusionChecker>,
    /// Whether the nodes use protocol 1 with the lease. Otherwise they use protocol 0.
    pub(crate) lease: bool,
    /// Whether first messages prove the key, so that a node at an unknown address gets an answer.
    pub(crate) uses_tags: bool,
    /// The channel of each worker.
    pub(crate) channels: BTreeMap<Pid, Channel>,
    /// Processes that were spawned but are not running yet.
    pub(super) spawning: BTreeMap<Pid, HostId>,
    /// Workers that their daemon has asked to kill.
    pub(super) to_kill: Vec<Pid>,
    /// How often a daemon has run `status` for a steady resource.
    pub(crate) checks: usize,
    /// How often a daemon has adopted a worker.
    pub(crate) adoptions: usize,
    /// The number of attempts of all health probes.
    pub(crate) probe_attempts: usize,
    next_id: u64,
}

impl Kernel {
    pub(crate) fn new(rng: Rng, trace: Trace, hosts: Vec<Host>, delay: (Duration, Duration)) -> Self {
        Self {
            now: Time::ZERO,
            rng,
            trace,
            other_exclusions: hosts[0].sites.iter().skip(1).map(|_| ExclusionChecker::default()).collect(),
            hosts,
            events: EventQueue::new(),
            endpoints: BTreeMap::new(),
            cuts: BTreeSet::new(),
            delay,
            slow: BTreeMap::new(),
            scripts: BTreeMap::new(),
            fences: Fences::default(),
            provider: provider::Provider::default(),
            database: Database::default(),
            file_orders: BTreeMap::new(),
            exclusion: ExclusionChecker::default(),
            lease: false,
            uses_tags: false,
            channels: BTreeMap::new(),
            spawning: BTreeMap::new(),
            to_kill: Vec::new(),
            checks: 0,
            adoptions: 0,
            commands: Vec::new(),
            call_replies: Vec::new(),
            client_orders: Vec::new(),
            late_starts: Vec::new(),
            late_reports: Vec::new(),
            moves_delayed_until: Time::ZERO,
            probe_attempts: 0,
            next_id: 0,
        }
    }

    pub(crate) const fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub(crate) fn host(&self, host: HostId) -> &Host {
        &self.hosts[host.0]
    }

    pub(crate) fn host_mut(&mut self, host: HostId) -> &mut Host {
        &mut self.hosts[host.0]
    }

    pub(crate) fn resources(&self) -> impl Iterator<Item = ResourceId> + use<> {
        (0..=self.other_exclusions.len()).map(ResourceId)
    }

    pub(crate) fn site_state(&self, (host, resource): Site) -> &SiteState {
        &self.host(host).sites[resource.0]
    }

    pub(crate) fn site_state_mut(&mut self, (host, resource): Site) -> &mut SiteState {
        &mut self.host_mut(host).sites[resource.0]
    }

    pub(crate) fn exclusions(&self) -> impl Iterator<Item = &ExclusionChecker> {
        std::iter::once(&self.exclusion).chain(&self.other_exclusions)
    }

    pub(crate) fn exclusion_of(&mut self, resource: ResourceId) -> &mut ExclusionChecker {
        resource.0.checked_sub(1).map_or(&mut self.exclusion, |at| &mut self.other_exclusions[at])
    }

    /// Describes every violated guarantee, for all resources.
    pub(crate) fn violations(&self) -> Vec<String> {
        let all = self.resources().zip(self.exclusions());
        all.flat_map(|(resource, of)| of.describe_violations().into_iter().map(move |what| resource.prefix() + &what))
            .collect()
    }

    pub(crate) fn clock(&self, host: HostId) -> Instant {
        self.host(host).clock.read(self.now)
    }

    /// Adds a trace line about a host or one of its processes.
    pub(crate) fn log(&mut self, host: HostId, who: &str, message: impl FnOnce() -> String) {
        if self.trace.is_off() {
            return;
        }
        let name = &self.hosts[host.0].name;
        let who = if who.is_empty() { name.clone() } else { format!("{name} {who}") };
        self.trace.log(self.now, &who, message);
    }

    pub(crate) fn log_verbose(&mut self, host: HostId, who: &str, message: impl FnOnce() -> String) {
        if self.trace.is_off() {
            return;
        }
        let who = format!("{} {who}", self.hosts[host.0].name);
        self.trace.log_verbose(self.now, &who, message);
    }

    pub(crate) fn deliver_now(&mut self, pid: Pid, event: ProcessEvent) {
        self.events.add(self.now, SimEvent::Process(pid, event));
    }

    pub(crate) fn deliver_after(&mut self, span: Duration, pid: Pid, event: ProcessEvent) {
        let late = self.rng.between((Duration::ZERO, LATENESS));
        self.events.add(self.now + span + late, SimEvent::Process(pid, event));
    }

    /// Wakes a process when its host's clock shows `deadline`.
    pub(crate) fn wake(&mut self, host: HostId, pid: Pid, deadline: Instant, generation: u64) {
        let late = self.rng.between((Duration::ZERO, self.host(host).lateness));
        if let Some(when) = self.host(host).clock.fires_at(self.now, deadline) {
            self.events.add(when.max(self.now) + late, SimEvent::Process(pid, ProcessEvent::Wake(generation)));
        }
    }

    /// Takes the lock of a resource on a host, unless another process holds it. Returns whether `pid` holds it now.
    pub(crate) fn lock(&mut self, site: Site, pid: Pid) -> bool {
        *self.site_state_mut(site).lock.get_or_insert(pid) == pid
    }
}
