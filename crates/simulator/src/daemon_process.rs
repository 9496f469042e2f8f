//! A simulated daemon process. It executes the actions of [`Daemon`], as the real program does with sockets and
//! processes. It makes only the decisions that the protocol dictates.

mod legacy;
mod links;
mod probes;
mod workers;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::hooks::{Exit, Hook, HookRun};
use hastmon_core::hosts::HostRecords;
use hastmon_core::lease::record::RecordLoadError;
use hastmon_core::node::{Action, Client, ConnId, Daemon, Input, PeerProtocol, RemoteOperator, StatusResult, WorkerId};
use hastmon_core::resource::recovery::RecoveredState;
use hastmon_core::resource::recovery::saved_roles::SavedRoles;
use hastmon_core::time::Instant;
use hastmon_core::wire::bundle;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::tag::{ReplayCache, TagCheck};
use hastmon_core::wire::v0_session::LegacyReply;

use self::legacy::LegacyConnections;
use self::links::SimLinks;
use self::probes::SimProbes;
use crate::event_queue::Time;
use crate::kernel::ids::{CallId, HostId, Pid, ResourceId};
use crate::kernel::network::EndpointId;
use crate::kernel::{Kernel, ProcessEvent};
use crate::process::{ProcessStatus, ProcessTimer};

/// A client that has sent no request within this time is disconnected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it takes to read the configuration.
const LOAD_TIME: Duration = Duration::from_millis(3);
/// The wall-clock time at the start of every simulation, in seconds since 1970.
pub(crate) const UNIX_TIME_S: u64 = 1_800_000_000;

#[derive(Debug)]
pub(crate) struct DaemonProcess {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) core: Daemon,
    pub(crate) waker: ProcessTimer,
    /// The core's next deadline, as of its last step.
    deadline: Option<Instant>,
    clients: BTreeMap<ConnId, Conn>,
    pub(crate) workers: BTreeMap<WorkerId, Pid>,
    links: SimLinks,
    probes: SimProbes,
    legacy: BTreeMap<WorkerId, LegacyConnections>,
    /// The actions that the core returned at startup, until they are executed.
    startup_actions: Vec<Action>,
    /// The start time of each `status` run for a steady resource.
    checks: BTreeMap<u64, Time>,
    next_conn: u64,
    /// The number of reloads that have succeeded.
    pub(crate) reloads: u64,
    /// The last reply to an operator.
    pub(crate) last_reply: Option<List>,
}

#[derive(Debug)]
enum Conn {
    /// A network connection that has not sent a request yet.
    AwaitingRequest(EndpointId),
    /// The request has been passed to the core.
    Open(EndpointId),
    /// A peer that uses protocol 1.
    Peer(EndpointId),
    Control,
    Call(CallId),
}

impl DaemonProcess {
    /// Creates the process. It executes no action before [`ProcessEvent::Started`].
    pub(crate) fn start(kernel: &mut Kernel, pid: Pid, host: HostId, found: RecoveredState) -> Self {
        let config = kernel.host(host).config.clone();
        kernel.log(host, "daemon", || "starts".to_string());
        kernel.host_mut(host).daemon = Some(pid);
        let (peers, seed) =
            if kernel.lease { (PeerProtocol::Lease, kernel.rng.next()) } else { (PeerProtocol::Legacy, 1) };
        let (core, startup_actions) = Daemon::with_recovered(kernel.clock(host), config, peers, seed, found);
        Self {
            pid,
            host,
            deadline: core.next_deadline(),
            core,
            waker: ProcessTimer::default(),
            clients: BTreeMap::new(),
            workers: BTreeMap::new(),
            links: SimLinks::default(),
            probes: SimProbes::default(),
            legacy: BTreeMap::new(),
            startup_actions,
            checks: BTreeMap::new(),
            next_conn: 0,
            reloads: 0,
            last_reply: None,
        }
    }

    /// Handles one event. If `may_crash` is set, a crash scheduled for this host may happen now.
    pub(crate) fn handle(&mut self, kernel: &mut Kernel, event: ProcessEvent, may_crash: bool) -> ProcessStatus {
        let first = std::mem::take(&mut self.startup_actions);
        let mut life = self.execute_all(kernel, first, may_crash);
        self.legacy.values_mut().for_each(|legacy| legacy.handle(kernel, &event));
        let mut own = self.input_for(kernel, event);
        while life == ProcessStatus::Running
            && let Some(input) = own.take().or_else(|| self.next_legacy_input())
        {
            let actions = self.decide(kernel, input);
            life = self.execute_all(kernel, actions, may_crash);
        }
        self.waker.set(kernel, self.host, self.pid, self.deadline);
        life
    }

    fn decide(&mut self, kernel: &Kernel, input: Input) -> Vec<Action> {
        let now = kernel.clock(self.host);
        let actions = self.core.handle(now, input);
        let deadline = self.core.next_deadline();
        self.deadline = deadline;
        assert!(
            deadline.is_none_or(|deadline| deadline > now),
            "the daemon's deadline has passed: {deadline:?} at {now:?}, {:?}",
            self.core
        );
        actions
    }

    fn input_for(&mut self, kernel: &mut Kernel, event: ProcessEvent) -> Option<Input> {
        match event {
            ProcessEvent::Wake(generation) => self.waker.is_current(generation).then_some(Input::Timer),
            ProcessEvent::Accepted(end) => self.accept(kernel, end),
            ProcessEvent::Started => {
                let resource = self.core.resources().first()?.settings().name.clone();
                kernel.has_store(self.host).then_some(Input::PartsChecked { resource, result: Ok(()) })
            }
            ProcessEvent::CopyReport(of, id, report) => Some(Input::CopyReport { resource: of.name(), id, report }),
            ProcessEvent::Readable(end) | ProcessEvent::Closed(end) => {
                self.links.handle(kernel, end, &event).or_else(|| self.read_client(kernel, end))
            }
            ProcessEvent::Established(end) | ProcessEvent::ConnectTimeout(end) => {
                self.links.handle(kernel, end, &event)
            }
            ProcessEvent::HookExited(id, exit) => {
                let began = self.checks.remove(&id)?;
                Some(Input::StatusFinished(vec![StatusResult {
                    id,
                    exit,
                    took: kernel.now - began,
                    output: Vec::new(),
                }]))
            }
            ProcessEvent::ProbeDue(id) => {
                self.probes.begin_attempt(kernel, (self.host, self.pid), &self.core, id);
                None
            }
            ProcessEvent::ProbeEnded(of, id, outcome) => {
                Some(self.probes.end_attempt(kernel, self.pid, (of, id), outcome))
            }
            ProcessEvent::FenceBegins(of, node) => {
                Some(Input::FencePrechecked { resource: of.name(), node, cut_off: None })
            }
            ProcessEvent::FenceExited(of, node, exit) => {
                // With two hosts, the survivor may not know the last epochs of the fenced host.
                let nodes = self.core.resources().first().map_or(0, |resource| resource.settings().nodes.len());
                for resource in kernel.resources() {
                    kernel.exclusion_of(resource).epochs_may_decrease |= exit == Exit::Code(0) && nodes == 2;
                }
                Some(Input::FenceExited { resource: of.name(), node, exit, output: Vec::new() })
            }
            ProcessEvent::RequestTimeout(conn) => match self.clients.get(&conn) {
                Some(Conn::AwaitingRequest(end)) => {
                    let end = *end;
                    self.reject(kernel, conn, end, "no valid request arrived in time")
                }
                _ => None,
            },
            ProcessEvent::FromWorker(id, said) => Some(self.worker_input(kernel, id, said)),
            ProcessEvent::Control(request) => {
                let conn = self.new_conn(Conn::Control);
                kernel.record_command((self.pid, conn), &request);
                let message = request.encode(Via::ControlSocket);
                Some(message_input(kernel, conn, Client::ControlSocket(None), message))
            }
            ProcessEvent::Request(id, request, from) => Some(self.call_input(kernel, id, &request, from)),
            ProcessEvent::Clients(resource, report) => Some(Input::Clients(resource, report)),
            ProcessEvent::RouteResult(resource, id, result) => Some(Input::RouteResult { resource, id, result }),
            ProcessEvent::Terminate => Some(Input::Stop),
            ProcessEvent::Hangup => Some(Input::Hangup),
            ProcessEvent::Loaded(config) => Some(Input::Reload(config)),
            ProcessEvent::FindRecord(resource) => Some(self.load_vote_record(kernel, resource)),
            ProcessEvent::Recorded((of, id), result) => {
                let resource = of.name();
                Some(Input::VoteRecorded { resource, id, result })
            }
            ProcessEvent::LateWorker(waiting) => Some(Input::LateWorker(waiting)),
            ProcessEvent::HostsSaved => Some(Input::HostsSaved(Ok(()))),
            ProcessEvent::PauseRecorded((of, id), result) => {
                let resource = of.name();
                Some(Input::PauseRecorded { resource, id, result })
            }
            ProcessEvent::ToWorker | ProcessEvent::Beat(_) | ProcessEvent::Call(_) => unreachable!("not for the core"),
        }
    }

    fn call_input(
        &mut self,
        kernel: &mut Kernel,
        id: CallId,
        request: &Request,
        from: Option<Box<RemoteOperator>>,
    ) -> Input {
        let (conn, message) = (self.new_conn(Conn::Call(id)), request.encode(Via::ControlSocket));
        // A drain is recorded only when all of its requests have succeeded, but any request can end it.
        if matches!(request, Request::Operate { operation: Operation::Lift(_), .. }) {
            kernel.record_command((self.pid, conn), request);
        }
        match from {
            Some(from) => Input::RemoteRequest { conn, from, message, unix_now_s: UNIX_TIME_S + kernel.now.as_secs() },
            None => message_input(kernel, conn, Client::ControlSocket(None), message),
        }
    }

    fn load_vote_record(&self, kernel: &mut Kernel, resource: String) -> Input {
        let of = ResourceId::of(&resource);
        let found = kernel.record_found((self.host, of));
        // A node that has lost its record does not know which epochs it has seen.
        kernel.exclusion_of(of).epochs_may_decrease |= matches!(found, Err(RecordLoadError::Damaged(_)));
        kernel.log(self.host, "daemon", || format!("{}finds on disk: {found:?}", of.prefix()));
        Input::VoteRecordLoaded { resource, found }
    }

    fn new_conn(&mut self, conn: Conn) -> ConnId {
        self.next_conn += 1;
        let id = ConnId(self.next_conn);
        self.clients.insert(id, conn);
        id
    }

    fn accept(&mut self, kernel: &mut Kernel, end: EndpointId) -> Option<Input> {
        let peer = kernel.endpoint(end)?.remote.ip();
        if !self.core.is_known_address(peer) && !kernel.uses_tags {
            kernel.close(end);
            return Some(Input::UnknownClient(peer));
        }
        let conn = self.new_conn(Conn::AwaitingRequest(end));
        kernel.deliver_after(REQUEST_TIMEOUT, self.pid, ProcessEvent::RequestTimeout(conn));
        self.read_client(kernel, end)
    }

    fn read_client(&mut self, kernel: &mut Kernel, end: EndpointId) -> Option<Input> {
        let reading = self
            .clients
            .iter()
            .find(|(_, conn)| matches!(conn, Conn::AwaitingRequest(one) | Conn::Peer(one) if *one == end));
        let (conn, state) = reading?;
        let conn = *conn;
        if matches!(state, Conn::Peer(_)) {
            return self.read_peer(kernel, conn, end);
        }
        match kernel.take_message(end) {
            Some((version, message)) => {
                let known = kernel.endpoint(end)?;
                let client = Client::Network { peer: known.remote, local: known.local };
                let has_key =
                    || matches!(self.core.check_tag(&message, &mut ReplayCache::default()), TagCheck::Authenticated(_));
                if kernel.uses_tags && !self.core.is_known_address(known.remote.ip()) && !has_key() {
                    return self.reject(kernel, conn, end, "it is unknown");
                }
                self.clients.insert(conn, Conn::Open(end));
                if version == Version::V1 {
                    kernel.record_session(end, bundle::first_session(&message).unwrap_or_default(), &message);
                    return Some(Input::Hello { conn, client, message });
                }
                Some(message_input(kernel, conn, client, message))
            }
            None => {
                let why = kernel.close_reason(end)?;
                self.reject(kernel, conn, end, why)
            }
        }
    }

    fn read_peer(&mut self, kernel: &mut Kernel, conn: ConnId, end: EndpointId) -> Option<Input> {
        if let Some((_, message)) = kernel.take_message(end) {
            kernel.record_read(end, &message);
            return Some(Input::PeerMessage(conn, message));
        }
        kernel.close_reason(end)?;
        self.clients.remove(&conn);
        kernel.close(end);
        Some(Input::PeerClosed { conn, why: None })
    }

    fn reject(&mut self, kernel: &mut Kernel, conn: ConnId, end: EndpointId, why: &str) -> Option<Input> {
        let peer = kernel.endpoint(end).map(|end| end.remote.ip());
        self.clients.remove(&conn);
        kernel.close(end);
        Some(Input::Refused(peer?, why.to_string()))
    }

    fn execute_all(&mut self, kernel: &mut Kernel, actions: Vec<Action>, mut may_crash: bool) -> ProcessStatus {
        for action in actions {
            if may_crash && kernel.host_mut(self.host).crashes() {
                kernel.log(self.host, "daemon", || format!("CRASHES before {:.60}", format!("{action:?}")));
                return ProcessStatus::Exited;
            }
            // Do not crash after killing a worker: no process would be left to stop the resource.
            may_crash &= !matches!(action, Action::KillWorker(_));
            if self.execute(kernel, action) == ProcessStatus::Exited {
                return ProcessStatus::Exited;
            }
        }
        ProcessStatus::Running
    }

    fn execute(&mut self, kernel: &mut Kernel, action: Action) -> ProcessStatus {
        match action {
            Action::Reply { conn, message, keep } => self.reply(kernel, conn, message, keep),
            Action::Close(conn) => self.close(kernel, conn),
            Action::Welcome { conn, answer, .. } => self.welcome(kernel, conn, answer),
            Action::Send { conn, message } => {
                if let Some(Conn::Peer(end)) = self.clients.get(&conn) {
                    kernel.send_v1(*end, message);
                }
            }
            Action::LoadVoteRecord(resource) => kernel.find_record(self.host, self.pid, resource),
            Action::RecordVote { id, resource, record } => {
                let of = ResourceId::of(&resource);
                kernel.log(self.host, "daemon", || format!("{}writes {id}: {record:?}", of.prefix()));
                kernel.record_own_vote(self.host, &record);
                kernel.write_record(self.host, self.pid, (of, id), record);
            }
            Action::RecordPause { id, record } => {
                kernel.log(self.host, "daemon", || format!("writes {id}: {record:?}"));
                kernel.write_pause(self.host, self.pid, (ResourceId::of(&record.resource), id), record);
            }
            // No simulated resource has containers.
            Action::RecordImages { .. } | Action::RecordFailedStart { .. } => {}
            Action::SaveHosts(text) => {
                kernel.host_mut(self.host).disk.hosts = HostRecords::from_text(&text).unwrap();
                kernel.deliver_now(self.pid, ProcessEvent::HostsSaved);
            }
            Action::Fence { resource, node } => self.fence(kernel, &resource, node),
            Action::CancelFence { resource, node } => kernel.abort_fence((self.host, ResourceId::of(&resource)), &node),
            Action::SetCopyGoal(order) if order.is_for_files => {
                _ = kernel.file_orders.insert(self.host, (self.pid, order))
            }
            Action::SetCopyGoal(order) => kernel.set_copy_goal(self.host, self.pid, order),
            Action::Clients(resource, order) => kernel.client_orders.push((self.host, resource, order)),
            Action::EndCopy(resource) => kernel.end_helper(self.host, ResourceId::of(&resource)),
            Action::EndFiles(_) => _ = kernel.file_orders.remove(&self.host),
            Action::StartProbe(run) => self.probes.start(kernel, self.pid, *run),
            Action::StopProbe(id) => self.probes.stop(id),
            Action::CallRoute(call) => self.call_provider(kernel, *call),
            // The request has left already.
            Action::CancelRouteCall(_) => {}
            Action::StartWorker { id, setup } => self.start_worker(kernel, id, setup),
            Action::AdoptWorker(id, resource) => self.adopt_worker(kernel, id, ResourceId::of(&resource)),
            Action::SendToWorker(id, request) => self.send_request(kernel, id, request),
            Action::Deadline(id, until) => self.set_deadline(kernel, id, until),
            Action::OpenLink(id, call) => self.links.open(kernel, (self.host, self.pid), id, *call),
            Action::SendOnLink(id, message) => self.links.send(kernel, id, message),
            Action::CloseLink(id) => self.links.close(kernel, id),
            Action::Legacy(id, action) => self.legacy_connections(id).execute(kernel, action),
            Action::RunStatus(id, probe) => {
                kernel.checks += 1;
                self.checks.insert(id, kernel.now);
                let call = HookRun { id, hook: Hook::Status, reason: "heartbeat".into() };
                kernel.run_script((self.host, ResourceId::of(&probe.resource)), self.pid, &call);
            }
            Action::CancelStatus(id) => kernel.kill_script(self.pid, id),
            Action::DrainWorker(id) => kernel.drain_worker(self.pid, id, self.workers.get(&id)),
            Action::KillWorker(id) => self.kill_worker(kernel, id),
            Action::CutOff { resource, how, .. } => kernel.cut_off((self.host, ResourceId::of(&resource)), how),
            Action::ServeLegacyPrimary { worker, link, from, request_conn, reply_conn, resuid } => {
                let ends = (self.take_connection(request_conn), self.take_connection(reply_conn));
                kernel.send(ends.0, LegacyReply::Resuid(resuid).encode());
                self.legacy_connections(worker).serve(kernel, link, &from, ends);
            }
            Action::LoadConfig => {
                let config = Box::new(kernel.host(self.host).config.clone());
                kernel.deliver_after(LOAD_TIME, self.pid, ProcessEvent::Loaded(config));
            }
            Action::CommitConfig => self.commit_config(kernel),
            // The simulation has no host names and no metrics.
            Action::SaveDnsCache(_) | Action::CountStatus(..) => {}
            Action::Event(resource, event) => self.report(kernel, resource.as_deref(), &event),
            Action::Exit => return ProcessStatus::Exited,
            Action::Leave => {
                kernel.host_mut(self.host).roles = SavedRoles::from_resources(self.core.resources());
                return ProcessStatus::Exited;
            }
        }
        ProcessStatus::Running
    }

    fn report(&self, kernel: &mut Kernel, resource: Option<&str>, event: &Event) {
        if let Event::MoveDelayed { seconds, .. } = event {
            kernel.moves_delayed_until = kernel.moves_delayed_until.max(kernel.now + Time::from_secs(*seconds));
        }
        let prefix = || resource.map_or(ResourceId::FIRST, ResourceId::of).prefix();
        kernel.log(self.host, "daemon", || format!("{}{event}", prefix()));
    }

    fn commit_config(&mut self, kernel: &mut Kernel) {
        self.reloads += 1;
        if kernel.has_store(self.host) {
            kernel.deliver_now(self.pid, ProcessEvent::Started);
        }
    }

    fn call_provider(&self, kernel: &mut Kernel, call: hastmon_core::route::Call) {
        let (now, resource) = (kernel.now, ResourceId::of(&call.resource));
        let is_primary = self.core.resource(&call.resource).is_some_and(|of| of.held_until().is_some());
        if call.replaces.is_some() && !is_primary {
            kernel.exclusion_of(resource).add_violation(now, format!("{} moves a route without a lease", call.node));
        }
        let result = kernel.provider.answer(now, &call);
        let event = ProcessEvent::RouteResult(call.resource, call.id, result);
        kernel.deliver_after(crate::kernel::provider::ROUND_TRIP, self.pid, event);
    }

    fn fence(&self, kernel: &mut Kernel, name: &str, node: String) {
        let (of, resource) = (ResourceId::of(name), self.core.resource(name).expect("it has asked"));
        kernel.deliver_now(self.pid, ProcessEvent::FenceBegins(of, node.clone()));
        let voters = resource.active_voters().expect("it has read its record");
        kernel.run_fence((self.host, of), self.pid, node, (resource.settings().lease, voters));
    }

    fn welcome(&mut self, kernel: &mut Kernel, conn: ConnId, answer: List) {
        if let Some(Conn::Open(end)) = self.clients.get(&conn) {
            let end = *end;
            kernel.send_v1(end, answer);
            self.clients.insert(conn, Conn::Peer(end));
        }
    }

    fn reply(&mut self, kernel: &mut Kernel, conn: ConnId, message: List, keep: bool) {
        let Some(Conn::Open(end)) = self.clients.get(&conn) else {
            kernel.record_reply((self.pid, conn), &message);
            match self.clients.remove(&conn) {
                Some(Conn::Control) => self.last_reply = Some(message),
                Some(Conn::Call(id)) => kernel.call_replies.push((id, message)),
                _ => {}
            }
            return;
        };
        let end = *end;
        kernel
            .log_verbose(self.host, "daemon", || format!("answers {conn:?}: {:?}", LegacyReply::decode(&message).ok()));
        kernel.send(end, message);
        if !keep {
            self.close(kernel, conn);
        }
    }

    fn close(&mut self, kernel: &mut Kernel, conn: ConnId) {
        if let Some(Conn::Open(end) | Conn::AwaitingRequest(end) | Conn::Peer(end)) = self.clients.remove(&conn) {
            kernel.close(end);
        }
    }

    fn take_connection(&mut self, conn: ConnId) -> EndpointId {
        let Some(Conn::Open(end)) = self.clients.remove(&conn) else {
            unreachable!("the core hands over what it was given")
        };
        end
    }

    fn legacy_connections(&mut self, id: WorkerId) -> &mut LegacyConnections {
        let settings = self.core.resources()[0].settings();
        let legacy =
            self.legacy.entry(id).or_insert_with(|| LegacyConnections::new(self.pid, self.host, settings.clone()));
        if legacy.resource != *settings {
            legacy.resource = settings.clone();
        }
        legacy
    }

    /// Passes the connections to legacy secondaries to the workers. A worker has copies of them, so they outlive the
    /// daemon.
    pub(crate) fn pass_connections_to_workers(&self, kernel: &mut Kernel) {
        for (id, worker) in &self.workers {
            if let Some(legacy) = self.legacy.get(id)
                && kernel.channels.contains_key(worker)
            {
                legacy.pass_to(kernel, *worker);
            }
        }
    }

    fn next_legacy_input(&mut self) -> Option<Input> {
        self.legacy.iter_mut().find_map(|(id, legacy)| Some(Input::Legacy(*id, legacy.pending_inputs.pop_front()?)))
    }
}

fn message_input(kernel: &mut Kernel, conn: ConnId, client: Client, message: List) -> Input {
    let unix_now_s = UNIX_TIME_S + kernel.now.as_secs();
    if let (Client::Network { local, peer }, Ok(request)) = (client, Request::decode(&message)) {
        let host = HostId::of_address(local.ip());
        match request {
            Request::Status { .. } => {
                kernel.log_verbose(host, "daemon", || format!("{conn:?} polled by {}", peer.ip()))
            }
            request => {
                kernel.log(host, "daemon", || format!("{conn:?} from {}: {}", peer.ip(), request_name(&request)))
            }
        }
    }
    Input::Message { conn, client, message, unix_now_s, random: kernel.rng.bytes16() }
}

fn request_name(request: &Request) -> String {
    match request {
        Request::Handshake { priority, .. } => format!("handshake with priority {priority}"),
        Request::HandshakeToken { .. } => "token".to_string(),
        Request::Complaint { .. } => "complaint".to_string(),
        _ => "control".to_string(),
    }
}
