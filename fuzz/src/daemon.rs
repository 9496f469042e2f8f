//! Fuzz target: a daemon in legacy mode with hostile clients. The harness executes its actions faithfully. Invariants:
//!
//! - over the network, a role changes only by a signed request, a primary's handshake or enough complaints from
//!   friends; only the first and the last can make a node primary, and if a key is configured they require it;
//! - a client that is not in `friends` or `remote` is refused and changes nothing;
//! - every connection is answered, closed or handed over exactly once, and few are pending;
//! - a resource has one worker at a time, in the resource's role or shutting down, and only live workers get requests;
//! - the effects of one message are bounded, and its reply fits in a frame;
//! - no secret is shown, and no deadline lies in the past.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;

use hastmon_core::config::{Config, Resource};
use hastmon_core::event::{Event, RoleReason};
use hastmon_core::node::{Action, Client, ConnId, Daemon, Input as DaemonInput, PeerProtocol, WorkerId};
use hastmon_core::resource::{MAX_HALF_OPEN, Supervisor, WorkerExit};
use hastmon_core::role::{LegacyAction, LegacyInput, SessionEvent, SessionId};
use hastmon_core::time::{Duration, Instant};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::frame::{self, CONTROL_LIMIT, NETWORK_LIMIT, Version};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::{Request, Via};
use hastmon_core::wire::v0_session::LegacyReply;
use hastmon_core::wire::v0_signature::Signature;
use hastmon_core::worker::{WorkerRequest, WorkerSetup};

use super::input::FuzzInput;
use super::workers::Workers;

const SECRET: &str = "hunter2hunter2";
const NAMED_FRIEND: &str = "watch.example";
const RESOURCES: [&str; 5] = ["res", "sql", "www", "nosuch", "all"];

const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const FRIEND: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 3));
const RESOLVED: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 4));
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 66));
const UNKNOWN6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x66));
/// The remote's address as an IPv6 socket reports it.
const MAPPED: IpAddr = IpAddr::V6(Ipv4Addr::new(192, 0, 2, 2).to_ipv6_mapped());
const PEERS: [IpAddr; 8] = [REMOTE, FRIEND, RESOLVED, UNKNOWN, UNKNOWN6, MAPPED, REMOTE, FRIEND];

const STEPS_MS: [u64; 8] = [0, 1, 100, 500, 1_000, 2_000, 10_000, 120_000];
/// Maximum steps of one run. Longer runs find nothing new.
const MAX_STEPS: usize = 400;
/// Maximum actions of one call, for each resource and for the daemon itself.
const MAX_ACTIONS: usize = 16;
/// Maximum steps of the shutdown: two workers for each resource, and the pauses between them.
const MAX_SHUTDOWN_STEPS: usize = 20;
/// Maximum number of control socket clients waiting for one reload.
const MAX_RELOAD_CLIENTS: usize = 16;
/// Maximum size of the daemon's debug output. More indicates a leak.
const MAX_DEBUG_BYTES: usize = 256 << 10;

/// The first byte selects lease mode, or whether there is a key. The other bytes are steps.
pub fn daemon(data: &[u8]) {
    if let Some((&super::lease::LEASE_MARKER, data)) = data.split_first() {
        return super::lease::daemon(data);
    }
    let mut input = FuzzInput::new(data);
    let mut harness = LegacyDaemonHarness::new(input.flag());
    for _ in 0..MAX_STEPS {
        if input.is_empty() || harness.exited {
            break;
        }
        harness.step(&mut input);
    }
    harness.shut_down();
}

/// The configurations with or without a key. The first is in effect at the start; the others are for reloads.
fn configs(with_key: bool) -> &'static [Config] {
    static CONFIGS: [OnceLock<Vec<Config>>; 2] = [OnceLock::new(), OnceLock::new()];
    CONFIGS[usize::from(with_key)].get_or_init(|| {
        let key = if with_key { format!("key {{ algorithm SHA256 secret {SECRET} }}\n") } else { String::new() };
        let top = "timeout 2\nheartbeat_interval 1\ncomplaint_count 2\ncomplaint_interval 30\nexec /run\n";
        let nodes =
            "on a { remote tcp4://192.0.2.2 friends 192.0.2.3 PRIORITY } on b { remote none } on w { remote none }";
        let resource = |name: &str, role: &str, priority: &str| {
            format!("resource {name} {{ role_on_start {role}\n {} }}\n", nodes.replace("PRIORITY", priority))
        };
        let res = resource("res", "secondary", "priority 10");
        let sql = resource("sql", "primary", "");
        let www = resource("www", "watchdog", "").replace("192.0.2.3", NAMED_FRIEND);
        let text = |resources: &[&str]| [top, &key, &resources.concat()].concat();
        let texts = [
            text(&[&res, &sql, &www]),
            text(&[&res, &www]),
            text(&[&res.replace("secondary\n", "secondary\n exec /other\n"), &sql, &www]),
            text(&[&sql.replace("primary", "init"), &res.replace("secondary", "primary")]),
            text(&[&sql, &res]).replace("complaint_count 2", "complaint_count 0"),
            text(&[]) + &format!("friends {NAMED_FRIEND}\n"),
        ];
        texts.iter().map(|text| super::load_valid(text)).collect()
    })
}

struct WorkerInfo {
    resource: String,
    role: Role,
    is_exiting: bool,
}

/// A connection that waits for the daemon's response.
struct OpenConnection {
    peer: Option<IpAddr>,
    /// The request is signed with the key, or no key is configured.
    is_authenticated: bool,
    resource: Option<String>,
}

struct LegacyDaemonHarness {
    with_key: bool,
    daemon: Daemon,
    now: Instant,
    unix_now_s: u64,
    last_conn: u64,
    last_id: u64,
    open: BTreeMap<ConnId, OpenConnection>,
    workers: BTreeMap<WorkerId, WorkerInfo>,
    processes: Workers,
    /// The tokens that the daemon has issued.
    tokens: Vec<(ConnId, [u8; 16])>,
    presented: Option<[u8; 16]>,
    /// Connections to legacy nodes.
    links: Vec<(WorkerId, SessionId)>,
    served: BTreeMap<String, (WorkerId, SessionId)>,
    /// The configuration is being read.
    is_loading: bool,
    is_resolved: bool,
    is_stopping: bool,
    exited: bool,
    /// The times of valid complaints, by resource.
    complaints: BTreeMap<String, Vec<Instant>>,
}

impl LegacyDaemonHarness {
    fn new(with_key: bool) -> Self {
        let now = Instant::from_nanos(1_000_000_000_000);
        let config = configs(with_key)[0].clone();
        let (daemon, actions) = Daemon::new(now, config, PeerProtocol::Legacy, 1);
        let mut harness = Self {
            with_key,
            daemon,
            now,
            unix_now_s: 1_700_000_000,
            last_conn: 0,
            last_id: 0,
            open: BTreeMap::new(),
            workers: BTreeMap::new(),
            processes: Workers::default(),
            tokens: Vec::new(),
            presented: None,
            links: Vec::new(),
            served: BTreeMap::new(),
            is_loading: false,
            is_resolved: false,
            is_stopping: false,
            exited: false,
            complaints: BTreeMap::new(),
        };
        harness.execute(actions);
        harness
    }

    fn step(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                let step_ms = input.one_of(&STEPS_MS).unwrap_or_default();
                self.now = self.now + Duration::from_millis(step_ms);
                self.unix_now_s += step_ms / 1_000;
                self.handle(DaemonInput::Timer);
            }
            2 => {
                self.now = self.daemon.next_deadline().unwrap_or(self.now).max(self.now);
                self.handle(DaemonInput::Timer);
            }
            3 => {
                let size = usize::from(input.byte()) * 8;
                if let Ok(list) = List::decode(input.bytes(size)) {
                    self.receive(input, list);
                }
            }
            4..=7 => {
                let request = self.request(input);
                let list = self.encode_request(input, &request);
                self.receive(input, list);
            }
            8 => {
                let list = input.list();
                self.receive(input, list);
            }
            9 => self.operate(input),
            10 => self.receive_legacy(input),
            11 => {
                let id = self.some_worker(input);
                self.receive_from_worker(id, Some((input.byte() % 3).into()));
                self.handle(DaemonInput::WorkerDrained(id));
            }
            12 => self.run_or_kill_worker(input),
            13 => self.resolve(input),
            14 => {
                let some = configs(self.with_key);
                let config = some[input.below(some.len())].clone();
                if !self.is_loading {
                    self.handle(DaemonInput::Hangup);
                }
                if input.flag() {
                    self.fail_to_load();
                } else if self.is_loading {
                    self.is_loading = false;
                    self.change_roles(|harness| harness.handle(DaemonInput::Reload(Box::new(config))), |_, _| true);
                }
            }
            _ if input.byte() == 0x55 => {
                self.is_stopping = true;
                self.handle(DaemonInput::Stop);
            }
            _ => {}
        }
    }

    fn fail_to_load(&mut self) {
        if std::mem::take(&mut self.is_loading) {
            self.handle(DaemonInput::ReloadFailed {
                why: "it is faulty".into(),
                report: "it is\nfaulty".into(),
                is_faulty: true,
            });
        }
    }

    /// A well-formed request with arbitrary contents.
    fn request(&self, input: &mut FuzzInput<'_>) -> Request {
        let resource = input.one_of(&RESOURCES).unwrap_or_default().to_string();
        match input.byte() % 9 {
            0 | 1 => {
                let priority = input.one_of(&[0, 9, 10, 11, 99, 100, 101, -1]).unwrap_or_default();
                Request::Handshake { resource, priority }
            }
            2 | 3 => {
                let token =
                    if input.flag() { self.tokens.last().map_or([0; 16], |(_, token)| *token) } else { input.array() };
                Request::HandshakeToken { resource, token, resuid: input.int64() }
            }
            4 | 5 => Request::Complaint { resource },
            6 => Request::SetRole {
                role: input.one_of(&Role::ALL).unwrap_or(Role::Init),
                resources: vec![resource],
                force: false,
            },
            7 => Request::Status { resources: vec![resource; input.below(255) + 1] },
            _ => Request::Reload,
        }
    }

    /// Encodes a request: unsigned, with an invalid signature, or validly signed for the next connection.
    fn encode_request(&self, input: &mut FuzzInput<'_>, request: &Request) -> List {
        let how = input.byte() % 4;
        let (peer, local) = endpoints(input.one_of(&PEERS).unwrap_or(UNKNOWN));
        let sign = |secret: &str, now_s| {
            let algorithm = hastmon_core::config::Algorithm::Sha256;
            Signature::new(algorithm, secret.as_bytes(), now_s, peer, local)
        };
        match how {
            0 => request.encode(Via::Network(None)),
            1 => request.encode(Via::Network(Some(&sign("another secret", self.unix_now_s)))),
            2 => request.encode(Via::Network(Some(&sign(SECRET, self.unix_now_s - u64::from(input.byte()))))),
            _ => request.encode(Via::Network(Some(&Signature {
                now_s: self.unix_now_s,
                auth_hash: input.array::<32>().to_vec(),
            }))),
        }
    }

    /// Delivers a message from a network client.
    fn receive(&mut self, input: &mut FuzzInput<'_>, message: List) {
        let ip = input.one_of(&PEERS).unwrap_or(UNKNOWN);
        let (peer, local) = endpoints(ip);
        let request = Request::decode(&message).ok();
        let algorithm = hastmon_core::config::Algorithm::Sha256;
        let is_signed = Signature::decode(&message).is_some_and(|signature| {
            signature.verify(algorithm, SECRET.as_bytes(), self.unix_now_s, peer, local).is_ok()
        });
        let has_key = self.with_key && is_signed;
        let is_authenticated = !self.with_key || is_signed;

        // Run due timers first, so that their effects are not attributed to the message.
        self.handle(DaemonInput::Timer);
        let resource = request.as_ref().and_then(resource_of);
        let is_accepted = is_authenticated && resource.as_ref().is_some_and(|resource| self.is_friend(resource, ip));
        if let (Some(Request::Complaint { resource }), true) = (&request, is_accepted) {
            self.complaints.entry(resource.clone()).or_default().push(self.now);
        }
        self.presented = match &request {
            Some(Request::HandshakeToken { token, .. }) => Some(*token),
            _ => None,
        };
        let is_known = self.daemon.is_known_address(ip);
        let before: Vec<_> = self.daemon.resources().iter().map(snapshot).collect();
        let conn = self.accept(Some(ip), is_authenticated, resource);
        let client = Client::Network { peer, local };
        let input = DaemonInput::Message { conn, client, message, unix_now_s: self.unix_now_s, random: input.array() };
        let actions = self.daemon.handle(self.now, input);
        if !is_known {
            assert!(actions.iter().all(|action| is_refusal(action, conn)), "to an unknown client: {actions:?}");
            assert!(!self.daemon_changed(&before), "an unknown client changed something");
        }
        let may = |harness: &Self, name: &str, old: Role, new: Role| match &request {
            Some(Request::SetRole { role, .. }) => has_key && *role == new && harness.is_friend(name, ip),
            Some(Request::Handshake { resource, .. }) => {
                is_authenticated
                    && resource == name
                    && old == Role::Primary
                    && new != Role::Primary
                    && ip.to_canonical() == REMOTE
            }
            Some(Request::Complaint { resource }) => {
                is_accepted
                    && resource == name
                    && (old, new) == (Role::Secondary, Role::Primary)
                    && harness.is_due_takeover(name)
            }
            _ => false,
        };
        self.check_roles(&before, &may);
        let served = actions.iter().find_map(|action| match action {
            Action::ServeLegacyPrimary { worker, link, from, .. } => Some((*worker, *link, from.text.clone())),
            _ => None,
        });
        self.execute(actions);
        if let Some((id, link, from)) = served {
            self.handle(DaemonInput::Legacy(id, LegacyInput::PrimaryConnected { link, from }));
        }
    }

    /// Delivers a request from hastmonctl.
    fn operate(&mut self, input: &mut FuzzInput<'_>) {
        let request = self.request(input);
        let message = if input.flag() { input.list() } else { request.encode(Via::ControlSocket) };
        let conn = self.accept(None, true, None);
        let (unix_now_s, random) = (self.unix_now_s, [7; 16]);
        let client = Client::ControlSocket(None);
        let is_set_role = matches!(Request::decode(&message), Ok(Request::SetRole { .. }));
        self.change_roles(
            |harness| harness.handle(DaemonInput::Message { conn, client, message, unix_now_s, random }),
            |_, _| is_set_role,
        );
    }

    fn accept(&mut self, peer: Option<IpAddr>, is_authenticated: bool, resource: Option<String>) -> ConnId {
        self.last_conn += 1;
        let conn = ConnId(self.last_conn);
        self.open.insert(conn, OpenConnection { peer, is_authenticated, resource });
        conn
    }

    fn some_worker(&self, input: &mut FuzzInput<'_>) -> WorkerId {
        let known: Vec<_> = self.workers.keys().copied().collect();
        input.one_of(&known).unwrap_or_else(|| WorkerId(input.byte().into()))
    }

    /// Delivers an event on a connection to a legacy node.
    fn receive_legacy(&mut self, input: &mut FuzzInput<'_>) {
        let Some((id, link)) = input.one_of(&self.links) else { return };
        let (state, seq) = (input.one_of(&State::ALL).unwrap_or_default(), input.byte().into());
        let event = match input.byte() % 6 {
            0 => LegacyInput::Heartbeat { link, seq },
            1 => LegacyInput::PrimaryLost { link, why: "gone".into() },
            2 => LegacyInput::Polled { link, answer: Ok((input.one_of(&Role::ALL).unwrap_or(Role::Init), state)) },
            3 => LegacyInput::Link(link, SessionEvent::Up),
            4 => LegacyInput::Link(link, SessionEvent::LegacyReply { seq, state: Ok(state) }),
            _ => LegacyInput::Link(link, SessionEvent::Refused { message: "no".into(), priority: Some(0) }),
        };
        self.handle(DaemonInput::Legacy(id, event));
    }

    /// Delivers a worker's next message. Returns whether it had one.
    fn receive_from_worker(&mut self, id: WorkerId, code: Option<i32>) -> bool {
        match self.processes.receive(self.now, id, code) {
            Some(DaemonInput::WorkerExited(id, exit)) => self.finish_worker(id, exit),
            Some(input) => self.handle(input),
            None => return false,
        }
        true
    }

    /// Lets a worker finish all its work, or die. This must not make the node primary.
    fn run_or_kill_worker(&mut self, input: &mut FuzzInput<'_>) {
        let id = self.some_worker(input);
        let exit = match input.byte() % 8 {
            0..=3 => {
                while self.receive_from_worker(id, None) {}
                return;
            }
            4 => WorkerExit::Code(i32::from(input.byte())),
            5 => WorkerExit::Signal(9),
            6 => WorkerExit::Code(75),
            _ => WorkerExit::NotStarted("no processes left".into()),
        };
        self.finish_worker(id, exit);
    }

    fn finish_worker(&mut self, id: WorkerId, exit: WorkerExit) {
        self.workers.remove(&id);
        self.processes.remove(id);
        self.links.retain(|(worker, _)| *worker != id);
        self.served.retain(|_, (worker, _)| *worker != id);
        self.change_roles(|harness| harness.handle(DaemonInput::WorkerExited(id, exit)), |_, new| new != Role::Primary);
    }

    fn resolve(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 4 {
            0 => {
                let peer = input.one_of(&PEERS).unwrap_or(UNKNOWN);
                let why = "it has too many connections".to_string();
                let is_known = self.daemon.is_known_address(peer);
                self.handle(if is_known { DaemonInput::Refused(peer, why) } else { DaemonInput::UnknownClient(peer) });
            }
            1 => self.handle(DaemonInput::Resolved(NAMED_FRIEND.into(), Err("no such name".into()))),
            2 => self.handle(DaemonInput::Hangup),
            _ => {
                self.is_resolved = true;
                self.handle(DaemonInput::Resolved(NAMED_FRIEND.into(), Ok(vec![RESOLVED])));
            }
        }
    }

    /// Passes an input to the daemon and checks that only inputs that may change a role do so.
    fn handle(&mut self, input: DaemonInput) {
        let may_change = !matches!(
            input,
            DaemonInput::Timer
                | DaemonInput::Resolved(..)
                | DaemonInput::Refused(..)
                | DaemonInput::UnknownClient(..)
                | DaemonInput::Hangup
                | DaemonInput::WorkerReport(..)
                | DaemonInput::Legacy(..)
                | DaemonInput::ReloadFailed { .. }
        );
        let before: Vec<_> = self.daemon.resources().iter().map(snapshot).collect();
        let actions = self.daemon.handle(self.now, input);
        self.check_roles(&before, &|_, _, _, _| may_change);
        self.execute(actions);
    }

    fn change_roles(&mut self, act: impl FnOnce(&mut Self), may: impl Fn(Role, Role) -> bool) {
        let before: Vec<_> = self.daemon.resources().iter().map(snapshot).collect();
        act(self);
        self.check_roles(&before, &|_, _, old, new| may(old, new));
    }

    fn check_roles(&self, before: &[(String, Role, Option<WorkerId>)], may: &dyn Fn(&Self, &str, Role, Role) -> bool) {
        for (name, old, _) in before {
            let Some(supervisor) = self.daemon.resources().iter().find(|one| one.settings().name == *name) else {
                continue;
            };
            let new = supervisor.role();
            assert!(*old == new || may(self, name, *old, new), "{name} is {new} and was {old}");
        }
    }

    fn daemon_changed(&self, before: &[(String, Role, Option<WorkerId>)]) -> bool {
        !self.daemon.resources().iter().map(snapshot).eq(before.iter().cloned())
    }

    fn settings(&self, name: &str) -> Option<&Resource> {
        self.daemon.resources().iter().map(Supervisor::settings).find(|settings| settings.name == name)
    }

    /// Whether `ip` is allowed for the resource, computed independently of the daemon.
    fn is_friend(&self, name: &str, ip: IpAddr) -> bool {
        let Some(settings) = self.settings(name) else { return false };
        let in_its_list = |text: &str| settings.friends.iter().any(|friend| friend.text == text);
        match ip.to_canonical() {
            REMOTE => true,
            FRIEND => in_its_list("192.0.2.3"),
            RESOLVED => {
                let of_all = self.daemon.config().friends.iter().any(|friend| friend.text == NAMED_FRIEND);
                self.is_resolved && (of_all || in_its_list(NAMED_FRIEND))
            }
            _ => false,
        }
    }

    fn is_due_takeover(&self, name: &str) -> bool {
        let Some(settings) = self.settings(name).filter(|_| !self.served.contains_key(name)) else { return false };
        let counts = |time: &&Instant| self.now.since(**time) <= settings.complaint_interval;
        self.complaints
            .get(name)
            .is_some_and(|times| times.iter().filter(counts).count() > settings.complaint_count as usize)
    }

    /// Executes the daemon's actions and checks that each is allowed.
    fn execute(&mut self, actions: Vec<Action>) {
        assert!(actions.len() <= MAX_ACTIONS * (RESOURCES.len() + 1), "{} actions", actions.len());
        for action in actions {
            assert!(!self.exited, "{action:?} after the end");
            self.processes.execute(self.now, &action);
            match action {
                Action::Reply { conn, message, keep } => self.reply(conn, &message, keep),
                Action::LoadVoteRecord(_) | Action::SaveDnsCache(_) | Action::SaveHosts(_) => {}
                Action::Welcome { .. }
                | Action::Send { .. }
                | Action::RecordVote { .. }
                | Action::RecordPause { .. }
                | Action::RecordImages { .. }
                | Action::RecordFailedStart { .. }
                | Action::OpenLink(..)
                | Action::SendOnLink(..)
                | Action::CloseLink(_)
                | Action::RunStatus(..)
                | Action::Fence { .. }
                | Action::CancelFence { .. }
                | Action::StartProbe(_)
                | Action::StopProbe(_)
                | Action::SetCopyGoal(_)
                | Action::EndCopy(_)
                | Action::EndFiles(_)
                | Action::Clients(..)
                | Action::CallRoute(_)
                | Action::CancelRouteCall(_)
                | Action::AdoptWorker(..)
                | Action::CancelStatus(_) => panic!("{action:?} in legacy mode"),
                Action::Close(conn) => assert!(self.open.remove(&conn).is_some(), "{conn:?} is closed already"),
                Action::StartWorker { id, setup } => self.start(id, *setup),
                Action::SendToWorker(id, request) => self.on_worker_request(id, &request),
                Action::Legacy(id, LegacyAction::Connect(link, _) | LegacyAction::Poll(link, _)) => {
                    self.links.push((id, link))
                }
                Action::Legacy(id, LegacyAction::Disconnect(link)) => {
                    self.links.retain(|known| *known != (id, link));
                    self.served.retain(|_, served| *served != (id, link));
                }
                Action::DrainWorker(id) | Action::KillWorker(id) => assert!(self.workers.contains_key(&id)),
                Action::ServeLegacyPrimary { worker, link, from, request_conn, reply_conn, resuid: _ } => {
                    self.use_id(link.0);
                    let to = self.workers.get(&worker).expect("a worker that lives");
                    assert!(to.role == Role::Secondary && !to.is_exiting);
                    for conn in [request_conn, reply_conn] {
                        let open = self.open.remove(&conn).expect("an open connection");
                        assert!(open.is_authenticated && open.peer.map(|ip| ip.to_canonical()) == Some(REMOTE));
                        assert_eq!(open.resource.as_ref(), Some(&to.resource));
                        assert_eq!(from.text, "tcp4://192.0.2.2");
                    }
                    let is_due = |(conn, token): &(ConnId, _)| *conn == request_conn && Some(*token) == self.presented;
                    assert!(self.tokens.iter().any(is_due), "handed over without a token");
                    self.served.insert(to.resource.clone(), (worker, link));
                    self.links.push((worker, link));
                }
                Action::LoadConfig => {
                    assert!(!self.is_loading && !self.is_stopping);
                    self.is_loading = true;
                }
                Action::CommitConfig | Action::Deadline(..) | Action::CountStatus(..) | Action::Legacy(..) => {}
                Action::Event(_, event) => check_event(&event),
                // These need no action in this harness.
                Action::Leave | Action::CutOff { .. } => {}
                Action::Exit => {
                    assert!(self.is_stopping && self.workers.is_empty());
                    self.exited = true;
                }
            }
        }
        self.check();
    }

    fn start(&mut self, id: WorkerId, WorkerSetup { resource, role, first_request, .. }: WorkerSetup) {
        self.use_id(id.0);
        let resource = resource.name;
        assert!(self.workers.values().all(|worker| worker.resource != resource), "two workers for {resource}");
        assert!(role != Role::Init || !first_request.commands.is_empty(), "a worker for nothing");
        self.workers.insert(id, WorkerInfo { resource, role, is_exiting: false });
        self.on_worker_request(id, &first_request);
    }

    fn on_worker_request(&mut self, id: WorkerId, request: &WorkerRequest) {
        let worker = self.workers.get_mut(&id).expect("a worker that lives");
        let is_ending = request.policy.as_ref().map_or(worker.is_exiting, |policy| policy.is_shutting_down);
        assert!(is_ending || !worker.is_exiting, "{request:?} to a worker that ends");
        worker.is_exiting = is_ending;
    }

    /// Checks the invariants that must hold after each step.
    fn check(&self) {
        let (local, waiting): (Vec<_>, Vec<_>) = self.open.values().partition(|open| open.peer.is_none());
        assert!(waiting.len() <= MAX_HALF_OPEN * self.daemon.resources().len(), "{} connections wait", waiting.len());
        assert!(
            local.len() <= if self.is_loading { MAX_RELOAD_CLIENTS } else { 0 },
            "{} wait for a reload",
            local.len()
        );
        let deadline = self.daemon.next_deadline();
        assert!(deadline.is_none_or(|deadline| deadline > self.now), "{deadline:?} is not after {:?}", self.now);
        for worker in self.workers.values().filter(|worker| !worker.is_exiting) {
            // Only a cleanup worker, which is asked to exit at once, may have a different role.
            let role =
                self.daemon.resources().iter().find(|one| one.settings().name == worker.resource).map(Supervisor::role);
            assert!(
                role == Some(worker.role) && !self.is_stopping,
                "a worker as {} while the role is {role:?}",
                worker.role
            );
        }
        for supervisor in self.daemon.resources() {
            let worker = supervisor.worker().map(|id| self.workers.get(&id).map(|worker| worker.resource.as_str()));
            assert!(worker.is_none_or(|resource| resource == Some(&supervisor.settings().name)));
        }
    }

    fn reply(&mut self, conn: ConnId, message: &List, keep: bool) {
        let open = self.open.get(&conn).expect("an open connection");
        let limit = if open.peer.is_some() { NETWORK_LIMIT } else { CONTROL_LIMIT };
        assert!(frame::encode(Version::V0, message, limit).is_ok(), "a reply that cannot be sent");
        if !keep {
            self.open.remove(&conn);
            return;
        }
        let Ok(LegacyReply::Token(token)) = LegacyReply::decode(message) else { panic!("kept open for {message:?}") };
        self.tokens.push((conn, token));
    }

    fn use_id(&mut self, id: u64) {
        assert!(id > self.last_id, "a number is used twice");
        self.last_id = id;
    }

    /// Stops the daemon and checks that its workers and the daemon itself exit.
    fn shut_down(&mut self) {
        let debug = format!("{:?}", self.daemon);
        assert!(debug.len() <= MAX_DEBUG_BYTES, "{} bytes", debug.len());
        assert!(!debug.contains(SECRET), "a secret is shown");
        if !self.exited {
            // A second reload may have been requested meanwhile.
            self.fail_to_load();
            self.fail_to_load();
            self.is_stopping = true;
            self.handle(DaemonInput::Stop);
        }
        // A new worker may be needed to stop what another one left running.
        for _ in 0..MAX_SHUTDOWN_STEPS {
            if self.exited {
                break;
            }
            if let Some((&id, worker)) = self.workers.first_key_value() {
                assert!(worker.is_exiting, "{id:?} goes on");
                while self.receive_from_worker(id, None) {}
                // The worker may be waiting to retry a failed `stop`.
                self.now = self.processes.next_deadline(id).unwrap_or(self.now).max(self.now);
            } else {
                self.now = self.daemon.next_deadline().expect("something to wait for");
                self.handle(DaemonInput::Timer);
            }
        }
        assert!(self.exited, "{:?}", self.daemon);
        assert!(self.open.is_empty(), "connections are left");
    }
}

fn endpoints(peer: IpAddr) -> (SocketAddr, SocketAddr) {
    (SocketAddr::new(peer, 40_000), SocketAddr::from(([192, 0, 2, 1], 8458)))
}

fn resource_of(request: &Request) -> Option<String> {
    match request {
        Request::Handshake { resource, .. }
        | Request::HandshakeToken { resource, .. }
        | Request::Complaint { resource } => Some(resource.clone()),
        Request::SetRole { .. }
        | Request::Switchover { .. }
        | Request::Operate { .. }
        | Request::Replica { .. }
        | Request::Pause { .. }
        | Request::Resume { .. }
        | Request::Status { .. }
        | Request::Reload
        | Request::About
        | Request::Leave
        | Request::Explain { .. } => None,
    }
}

fn snapshot(supervisor: &Supervisor) -> (String, Role, Option<WorkerId>) {
    (supervisor.settings().name.clone(), supervisor.role(), supervisor.worker())
}

/// Whether an action is part of refusing an unknown client.
fn is_refusal(action: &Action, to: ConnId) -> bool {
    match action {
        Action::Reply { conn, keep, .. } => *conn == to && !keep,
        Action::Close(conn) => *conn == to,
        Action::Event(None, Event::CallerRefused { .. }) => true,
        _ => false,
    }
}

fn check_event(event: &Event) {
    let text = event.to_string();
    assert!(!text.is_empty() && !text.contains(SECRET), "{text}");
    if let Event::RoleChanged { new: Role::Primary, reason, .. } = event {
        let may = matches!(reason, RoleReason::Start | RoleReason::Operator(_) | RoleReason::Takeover { .. });
        assert!(may, "primary because {reason}");
    }
}
