//! A simulated daemon process. It executes the actions of [`Daemon`], as the real program does with sockets and
//! processes. It makes only the decisions that the protocol dictates.

mod links;
mod originals;
mod workers;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::daemon::{Action, Caller, Checked, ConnId, Daemon, Input, PeerProtocol, WorkerId};
use hastmon_core::hooks::{Call, Exit, Hook};
use hastmon_core::lease::record::NotFound;
use hastmon_core::roles::Roles;
use hastmon_core::succession::Found;
use hastmon_core::time::Instant;
use hastmon_core::wire::bundle;
use hastmon_core::wire::frame::Version;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::session::Answer;

use self::links::Links;
use self::originals::Originals;
use crate::agenda::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::network::EndId;
use crate::kernel::{Happening, Kernel};
use crate::process::{Life, Waker};

/// A client that has sent no request within this time is disconnected.
const TALK_TIME: Duration = Duration::from_secs(5);
/// How long it takes to read the configuration.
const LOAD_TIME: Duration = Duration::from_millis(3);
/// The wall-clock time at the start of every simulation, in seconds since 1970.
pub(crate) const UNIX_TIME_S: u64 = 1_800_000_000;

#[derive(Debug)]
pub(crate) struct DaemonProcess {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) core: Daemon,
    pub(crate) waker: Waker,
    /// The core's next deadline, as of its last step.
    deadline: Option<Instant>,
    callers: BTreeMap<ConnId, Conn>,
    pub(crate) workers: BTreeMap<WorkerId, Pid>,
    links: Links,
    originals: BTreeMap<WorkerId, Originals>,
    /// The actions that the core returned at startup, until they are executed.
    first: Vec<Action>,
    /// The start time of each `status` run for a steady resource.
    checks: BTreeMap<u64, Time>,
    next_conn: u64,
    /// The last reply to an operator.
    pub(crate) answer: Option<List>,
}

#[derive(Debug)]
enum Conn {
    /// A network connection that has not sent a request yet.
    Hearing(EndId),
    /// The request has been passed to the core.
    Open(EndId),
    /// A peer that uses protocol 1.
    Peer(EndId),
    Control,
}

impl DaemonProcess {
    /// Creates the process. It executes no action before [`Happening::Begins`].
    pub(crate) fn start(kernel: &mut Kernel, pid: Pid, host: HostId, found: Found) -> Self {
        let config = kernel.host(host).config.clone();
        kernel.tell(host, "daemon", || "starts".to_string());
        kernel.host_mut(host).daemon = Some(pid);
        let (peers, seed) =
            if kernel.lease { (PeerProtocol::Lease, kernel.rng.next()) } else { (PeerProtocol::Legacy, 1) };
        let (core, first) = Daemon::with_found(kernel.clock(host), config, peers, seed, found);
        Self {
            pid,
            host,
            deadline: core.next_deadline(),
            core,
            waker: Waker::default(),
            callers: BTreeMap::new(),
            workers: BTreeMap::new(),
            links: Links::default(),
            originals: BTreeMap::new(),
            first,
            checks: BTreeMap::new(),
            next_conn: 0,
            answer: None,
        }
    }

    /// Handles one event. If `may_crash` is set, a crash scheduled for this host may happen now.
    pub(crate) fn handle(&mut self, kernel: &mut Kernel, what: Happening, may_crash: bool) -> Life {
        let first = std::mem::take(&mut self.first);
        let mut life = self.carry_out_all(kernel, first, may_crash);
        self.originals.values_mut().for_each(|originals| originals.handle(kernel, &what));
        let mut own = self.understand(kernel, what);
        while life == Life::GoesOn
            && let Some(input) = own.take().or_else(|| self.news_of_originals())
        {
            let actions = self.decide(kernel, input);
            life = self.carry_out_all(kernel, actions, may_crash);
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

    fn understand(&mut self, kernel: &mut Kernel, what: Happening) -> Option<Input> {
        match what {
            Happening::Wake(generation) => self.waker.is_current(generation).then_some(Input::Timer),
            Happening::Accepted(end) => self.take_in(kernel, end),
            Happening::Begins => None,
            Happening::Readable(end) | Happening::Closed(end) => {
                self.links.handle(kernel, end, &what).or_else(|| self.listen(kernel, end))
            }
            Happening::Established(end) | Happening::CallDeadline(end) => self.links.handle(kernel, end, &what),
            Happening::HookExited(id, exit) => {
                let began = self.checks.remove(&id)?;
                Some(Input::Checked(vec![Checked { id, exit, took: kernel.now - began, output: Vec::new() }]))
            }
            Happening::FenceBegins(of, node) => Some(Input::FenceLooked { resource: of.name(), node, cut_off: None }),
            Happening::FenceExited(of, node, exit) => {
                // With two hosts, the survivor may not know the last epochs of the fenced host.
                let nodes = self.core.resources().first().map_or(0, |resource| resource.settings().nodes.len());
                for resource in kernel.resources() {
                    kernel.exclusion_of(resource).epochs_excused |= exit == Exit::Code(0) && nodes == 2;
                }
                Some(Input::FenceExited { resource: of.name(), node, exit, output: Vec::new() })
            }
            Happening::TalkDeadline(conn) => match self.callers.get(&conn) {
                Some(Conn::Hearing(end)) => {
                    let end = *end;
                    self.send_away(kernel, conn, end, "it said nothing that makes sense")
                }
                _ => None,
            },
            Happening::FromWorker(id, said) => Some(self.hear_worker(kernel, id, said)),
            Happening::Control(request) => {
                let conn = self.new_conn(Conn::Control);
                let message = request.encode(Via::ControlSocket);
                Some(message_input(kernel, conn, Caller::ControlSocket(None), message))
            }
            Happening::Terminate => Some(Input::Stop),
            Happening::Hangup => Some(Input::Hangup),
            Happening::Loaded(config) => Some(Input::Reload(config)),
            Happening::FindRecord(resource) => {
                let of = ResourceId::of(&resource);
                let found = kernel.record_found((self.host, of));
                // A node that has lost its record does not know which epochs it has seen.
                kernel.exclusion_of(of).epochs_excused |= matches!(found, Err(NotFound::Damaged(_)));
                kernel.tell(self.host, "daemon", || format!("{}finds on disk: {found:?}", of.prefix()));
                Some(Input::RecordFound { resource, found })
            }
            Happening::Recorded((of, id), result) => {
                let resource = of.name();
                Some(Input::Recorded { resource, id, result })
            }
            Happening::PauseRecorded((of, id), result) => {
                let resource = of.name();
                Some(Input::PauseRecorded { resource, id, result })
            }
            Happening::ToWorker | Happening::Beat(_) => unreachable!("not for a daemon"),
        }
    }

    fn new_conn(&mut self, conn: Conn) -> ConnId {
        self.next_conn += 1;
        let id = ConnId(self.next_conn);
        self.callers.insert(id, conn);
        id
    }

    fn take_in(&mut self, kernel: &mut Kernel, end: EndId) -> Option<Input> {
        let peer = kernel.end(end)?.remote.ip();
        if !self.core.knows(peer) {
            kernel.close(end);
            return Some(Input::Stranger(peer));
        }
        let conn = self.new_conn(Conn::Hearing(end));
        kernel.after(TALK_TIME, self.pid, Happening::TalkDeadline(conn));
        self.listen(kernel, end)
    }

    fn listen(&mut self, kernel: &mut Kernel, end: EndId) -> Option<Input> {
        let hearing =
            self.callers.iter().find(|(_, conn)| matches!(conn, Conn::Hearing(one) | Conn::Peer(one) if *one == end));
        let (conn, state) = hearing?;
        let conn = *conn;
        if matches!(state, Conn::Peer(_)) {
            return self.listen_to_peer(kernel, conn, end);
        }
        match kernel.take_message(end) {
            Some((version, message)) => {
                let known = kernel.end(end)?;
                let caller = Caller::Network { peer: known.remote, local: known.local };
                self.callers.insert(conn, Conn::Open(end));
                if version == Version::V1 {
                    kernel.note_session(end, bundle::first_session(&message).unwrap_or_default(), &message);
                    return Some(Input::Hello { conn, caller, message });
                }
                Some(message_input(kernel, conn, caller, message))
            }
            None => {
                let why = kernel.is_closed(end)?;
                self.send_away(kernel, conn, end, why)
            }
        }
    }

    fn listen_to_peer(&mut self, kernel: &mut Kernel, conn: ConnId, end: EndId) -> Option<Input> {
        if let Some((_, message)) = kernel.take_message(end) {
            kernel.note_read(end, &message);
            return Some(Input::Said(conn, message));
        }
        kernel.is_closed(end)?;
        self.callers.remove(&conn);
        kernel.close(end);
        Some(Input::Gone { conn, why: None })
    }

    fn send_away(&mut self, kernel: &mut Kernel, conn: ConnId, end: EndId, why: &str) -> Option<Input> {
        let peer = kernel.end(end).map(|end| end.remote.ip());
        self.callers.remove(&conn);
        kernel.close(end);
        Some(Input::Refused(peer?, why.to_string()))
    }

    fn carry_out_all(&mut self, kernel: &mut Kernel, actions: Vec<Action>, mut may_crash: bool) -> Life {
        for action in actions {
            if may_crash && kernel.host_mut(self.host).crashes() {
                kernel.tell(self.host, "daemon", || format!("CRASHES before {:.60}", format!("{action:?}")));
                return Life::Ends;
            }
            // Do not crash after killing a worker: no process would be left to stop the resource.
            may_crash &= !matches!(action, Action::KillWorker(_));
            if self.carry_out(kernel, action) == Life::Ends {
                return Life::Ends;
            }
        }
        Life::GoesOn
    }

    fn carry_out(&mut self, kernel: &mut Kernel, action: Action) -> Life {
        match action {
            Action::Reply { conn, message, keep } => self.reply(kernel, conn, message, keep),
            Action::Close(conn) => self.close(kernel, conn),
            Action::Welcome { conn, answer, .. } => self.welcome(kernel, conn, answer),
            Action::Tell { conn, message } => {
                if let Some(Conn::Peer(end)) = self.callers.get(&conn) {
                    kernel.send_v1(*end, message);
                }
            }
            Action::FindRecord(resource) => kernel.find_record(self.host, self.pid, resource),
            Action::Record { id, resource, record } => {
                let of = ResourceId::of(&resource);
                kernel.tell(self.host, "daemon", || format!("{}writes {id}: {record:?}", of.prefix()));
                kernel.note_own_vote(self.host, &record);
                kernel.write_record(self.host, self.pid, (of, id), record);
            }
            Action::RecordPause { id, record } => {
                kernel.tell(self.host, "daemon", || format!("writes {id}: {record:?}"));
                kernel.write_pause(self.host, self.pid, (ResourceId::of(&record.resource), id), record);
            }
            Action::Fence { resource, node } => self.fence(kernel, &resource, node),
            Action::EndFence { resource, node } => kernel.end_fence((self.host, ResourceId::of(&resource)), &node),
            Action::StartWorker { id, charge } => self.start_worker(kernel, id, charge),
            Action::AdoptWorker(id, resource) => self.adopt_worker(kernel, id, ResourceId::of(&resource)),
            Action::Brief(id, brief) => self.brief(kernel, id, brief),
            Action::Deadline(id, until) => self.set_deadline(kernel, id, until),
            Action::OpenLink(id, call) => self.links.open(kernel, (self.host, self.pid), id, *call),
            Action::SayOnLink(id, message) => self.links.say(kernel, id, message),
            Action::CloseLink(id) => self.links.close(kernel, id),
            Action::Original(id, action) => self.originals_of(id).carry_out(kernel, action),
            Action::Check(id, probe) => {
                kernel.checks += 1;
                self.checks.insert(id, kernel.now);
                let call = Call { id, hook: Hook::Status, reason: "heartbeat".into() };
                kernel.run_script((self.host, ResourceId::of(&probe.resource)), self.pid, &call);
            }
            Action::EndCheck(id) => kernel.kill_script(self.pid, id),
            Action::HearOut(id) => kernel.hear_out(self.pid, id, self.workers.get(&id)),
            Action::KillWorker(id) => self.kill_worker(kernel, id),
            Action::Serve { worker, link, from, asks, answers, resuid } => {
                let ends = (self.hand_over(asks), self.hand_over(answers));
                kernel.send(ends.0, Answer::Resuid(resuid).encode());
                self.originals_of(worker).serve(kernel, link, &from, ends);
            }
            Action::LoadConfig => {
                let config = Box::new(kernel.host(self.host).config.clone());
                kernel.after(LOAD_TIME, self.pid, Happening::Loaded(config));
            }
            // The simulation has no host names and no metrics.
            Action::Adopt | Action::RecordNames(_) | Action::CountStatus(..) => {}
            Action::Event(resource, event) => kernel.tell(self.host, "daemon", || {
                format!("{}{event}", resource.as_deref().map_or(ResourceId::FIRST, ResourceId::of).prefix())
            }),
            Action::Exit => return Life::Ends,
            Action::Leave => {
                kernel.host_mut(self.host).roles = Roles::of(self.core.resources());
                return Life::Ends;
            }
        }
        Life::GoesOn
    }

    fn fence(&self, kernel: &mut Kernel, name: &str, node: String) {
        let (of, resource) = (ResourceId::of(name), self.core.resource(name).expect("it has asked"));
        kernel.soon(self.pid, Happening::FenceBegins(of, node.clone()));
        let voters = resource.voters_in_force().expect("it has read its record");
        kernel.run_fence((self.host, of), self.pid, node, (resource.settings().lease, voters));
    }

    fn welcome(&mut self, kernel: &mut Kernel, conn: ConnId, answer: List) {
        if let Some(Conn::Open(end)) = self.callers.get(&conn) {
            let end = *end;
            kernel.send_v1(end, answer);
            self.callers.insert(conn, Conn::Peer(end));
        }
    }

    fn reply(&mut self, kernel: &mut Kernel, conn: ConnId, message: List, keep: bool) {
        let Some(Conn::Open(end)) = self.callers.get(&conn) else {
            if let Some(Conn::Control) = self.callers.remove(&conn) {
                self.answer = Some(message);
            }
            return;
        };
        let end = *end;
        kernel.whisper(self.host, "daemon", || format!("answers {conn:?}: {:?}", Answer::decode(&message).ok()));
        kernel.send(end, message);
        if !keep {
            self.close(kernel, conn);
        }
    }

    fn close(&mut self, kernel: &mut Kernel, conn: ConnId) {
        if let Some(Conn::Open(end) | Conn::Hearing(end) | Conn::Peer(end)) = self.callers.remove(&conn) {
            kernel.close(end);
        }
    }

    fn hand_over(&mut self, conn: ConnId) -> EndId {
        let Some(Conn::Open(end)) = self.callers.remove(&conn) else {
            unreachable!("the core hands over what it was given")
        };
        end
    }

    fn originals_of(&mut self, id: WorkerId) -> &mut Originals {
        let settings = self.core.resources()[0].settings();
        let originals =
            self.originals.entry(id).or_insert_with(|| Originals::new(self.pid, self.host, settings.clone()));
        if originals.resource != *settings {
            originals.resource = settings.clone();
        }
        originals
    }

    /// Passes the connections to legacy secondaries to the workers. A worker has copies of them, so they outlive the
    /// daemon.
    pub(crate) fn leave_connections(&self, kernel: &mut Kernel) {
        for (id, worker) in &self.workers {
            if let Some(originals) = self.originals.get(id)
                && kernel.channels.contains_key(worker)
            {
                originals.leave_to(kernel, *worker);
            }
        }
    }

    fn news_of_originals(&mut self) -> Option<Input> {
        self.originals.iter_mut().find_map(|(id, originals)| Some(Input::Original(*id, originals.news.pop_front()?)))
    }
}

fn message_input(kernel: &mut Kernel, conn: ConnId, caller: Caller, message: List) -> Input {
    let unix_now_s = UNIX_TIME_S + kernel.now.as_secs();
    if let (Caller::Network { local, peer }, Ok(request)) = (caller, Request::decode(&message)) {
        let host = HostId::of_address(local.ip());
        match request {
            Request::Status { .. } => kernel.whisper(host, "daemon", || format!("{conn:?} polled by {}", peer.ip())),
            request => kernel.tell(host, "daemon", || format!("{conn:?} from {}: {}", peer.ip(), name(&request))),
        }
    }
    Input::Message { conn, caller, message, unix_now_s, random: kernel.rng.bytes16() }
}

fn name(request: &Request) -> String {
    match request {
        Request::Handshake { priority, .. } => format!("handshake with priority {priority}"),
        Request::HandshakeToken { .. } => "token".to_string(),
        Request::Complaint { .. } => "complaint".to_string(),
        Request::SetRole { .. }
        | Request::Status { .. }
        | Request::Reload
        | Request::Leave
        | Request::Explain { .. }
        | Request::Switchover { .. }
        | Request::Pause { .. }
        | Request::Resume { .. }
        | Request::About => "control".to_string(),
    }
}
