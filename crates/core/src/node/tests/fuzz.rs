//! Property test: the main daemon must keep its invariants for any inputs, in any order and at any time.

extern crate std;

use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::hooks::{FinishedHook, HookOutcome};
use crate::legacy::LegacyInput;
use crate::resource::recovery::RecoveredState;
use crate::role::SessionId;
use crate::worker::{OrderlyExit, WorkerEvent, WorkerReport};
use alloc::vec;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::super::*;
use crate::resource::MAX_HALF_OPEN;
use crate::testing::{DaemonBench, config_of};
use crate::time::Duration;
use crate::types::Role;
use crate::wire::nv::List;
use crate::wire::request::{Request, Via};
use crate::wire::v0_session::LegacyReply;
use alloc::boxed::Box;
use alloc::string::ToString;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum DaemonFuzzStep {
    Wait(u64),
    Backwards(u64),
    ToDeadline,
    Request(usize, FuzzRequest),
    Started(usize),
    Report(usize, usize),
    PrimaryGone(usize, usize),
    Exits(usize, usize),
    Resolved(bool),
    Refused,
    Reload(usize),
    Stop,
}

#[derive(Clone, Debug)]
enum FuzzRequest {
    Handshake(usize, i32),
    /// The second handshake step, with an issued token or a guessed one.
    Token(usize, Option<usize>),
    Complaint(usize),
    Status(Vec<usize>),
    SetRole(usize, Vec<usize>),
    Nonsense(u8, u8),
}

const RESOURCES: [&str; 4] = ["r", "q", "all", "nosuch"];
/// The number of clients: two remotes, a friend, an unknown address and, last, the control socket.
const CLIENTS: usize = 5;
const CONFIGS: [&str; 4] = [
    "max_hooks 1 friends 10.0.0.9 resource r { exec /r role_on_start secondary on a { remote 10.0.0.2 10.0.0.3 } }\n\
     resource q { exec /q timeout 1 on a { remote 10.0.0.2 priority 7 } }",
    "friends 10.0.0.9 resource r { exec /other on a { remote b.example role_on_start primary } }",
    "friends 10.0.0.8 resource q { exec /q complaint_count 1 complaint_interval 20 on a { remote 10.0.0.3 role_on_start watchdog } }",
    "resource q { exec /q on a { remote 10.0.0.2 } } resource r { exec /r attempts 1 on a { remote 10.0.0.2 } }",
];

/// Returns a test configuration. They are parsed only once, because parsing would take most of the test's time.
fn config(at: usize) -> Config {
    static ALL: OnceLock<Vec<Config>> = OnceLock::new();
    ALL.get_or_init(|| CONFIGS.map(config_of).into())[at].clone()
}

fn any_request() -> impl Strategy<Value = FuzzRequest> {
    let resource = || 0..RESOURCES.len();
    let resources = || prop::collection::vec(resource(), 0..4);
    prop_oneof![
        6 => (resource(), prop_oneof![Just(100), -5..200_i32]).prop_map(|(of, priority)| FuzzRequest::Handshake(of, priority)),
        6 => (resource(), prop::option::weighted(0.9, 0..4_usize)).prop_map(|(of, token)| FuzzRequest::Token(of, token)),
        8 => resource().prop_map(FuzzRequest::Complaint),
        2 => resources().prop_map(FuzzRequest::Status),
        4 => (0..4_usize, resources()).prop_map(|(role, of)| FuzzRequest::SetRole(role, of)),
        1 => any::<(u8, u8)>().prop_map(|(kind, cmd)| FuzzRequest::Nonsense(kind, cmd)),
    ]
}

fn step() -> impl Strategy<Value = DaemonFuzzStep> {
    prop_oneof![
        3 => prop_oneof![Just(0), 0..3_000_u64, 0..10_000_000_000_u64].prop_map(DaemonFuzzStep::Wait),
        1 => (0..5_000_u64).prop_map(DaemonFuzzStep::Backwards),
        3 => Just(DaemonFuzzStep::ToDeadline),
        20 => (0..CLIENTS, any_request()).prop_map(|(from, fuzz_request)| DaemonFuzzStep::Request(from, fuzz_request)),
        1 => (0..4_usize).prop_map(DaemonFuzzStep::Started),
        3 => (0..4_usize, 0..7_usize).prop_map(|(worker, what)| DaemonFuzzStep::Report(worker, what)),
        2 => (0..4_usize, 0..4_usize).prop_map(|(worker, link)| DaemonFuzzStep::PrimaryGone(worker, link)),
        6 => (0..4_usize, 0..8_usize).prop_map(|(worker, how)| DaemonFuzzStep::Exits(worker, how)),
        1 => any::<bool>().prop_map(DaemonFuzzStep::Resolved),
        1 => Just(DaemonFuzzStep::Refused),
        1 => (0..CONFIGS.len()).prop_map(DaemonFuzzStep::Reload),
        1 => Just(DaemonFuzzStep::Stop),
    ]
}

fn exit(how: usize) -> WorkerExit {
    match how {
        0 => WorkerExit::Signal(9),
        1 => WorkerExit::Code(75),
        2 => WorkerExit::Code(70),
        3 => WorkerExit::NotStarted("no memory".to_string()),
        _ => WorkerExit::Orderly(OrderlyExit::Done.into()),
    }
}

fn worker_event(what: usize) -> WorkerEvent {
    let ended = |hook, code| {
        WorkerEvent::Finished(
            FinishedHook { hook, outcome: HookOutcome::Ended(Exit::Code(code)), took: Duration::ZERO },
            Vec::new(),
        )
    };
    match what {
        0 => ended(Hook::Status, 0),
        1 => ended(Hook::Status, 1),
        2 => ended(Hook::Status, 2),
        3 => ended(Hook::Start, 1),
        4 => WorkerEvent::Stopping,
        5 => WorkerEvent::Closed,
        _ => WorkerEvent::Failed,
    }
}

/// A daemon, and a model of what it has done so far.
struct Fuzz {
    daemon: Daemon,
    now: Instant,
    next_conn: u64,
    /// The connections that the daemon has not closed, with their clients.
    open: BTreeMap<ConnId, Client>,
    /// The issued tokens, by the connection on which they were sent.
    tokens: BTreeMap<ConnId, [u8; 16]>,
    /// The token that the latest client presented.
    presented: Option<(ConnId, [u8; 16])>,
    links: Vec<SessionId>,
    /// The workers that have not exited, with their resource and role.
    workers: BTreeMap<WorkerId, (String, Role)>,
    all_workers: Vec<WorkerId>,
    exited: bool,
    stopping: bool,
}

impl Fuzz {
    fn new() -> Self {
        let now = Instant::from_nanos(1_000_000_000_000_000);
        let (daemon, actions) = DaemonBench::bare(now, config(0), PeerProtocol::Legacy, RecoveredState::default());
        let mut fuzz = Self {
            daemon,
            now,
            next_conn: 0,
            open: BTreeMap::new(),
            tokens: BTreeMap::new(),
            presented: None,
            links: Vec::new(),
            workers: BTreeMap::new(),
            all_workers: Vec::new(),
            exited: false,
            stopping: false,
        };
        fuzz.check(actions);
        fuzz
    }

    fn input(&mut self, step: DaemonFuzzStep) -> Option<Input> {
        let worker = |at: usize| self.all_workers.iter().rev().nth(at).copied().unwrap_or(WorkerId(u64::MAX));
        Some(match step {
            DaemonFuzzStep::Wait(ms) => {
                self.now = self.now + Duration::from_millis(ms);
                return None;
            }
            DaemonFuzzStep::Backwards(ms) => {
                self.now = self.now - Duration::from_millis(ms);
                Input::Timer
            }
            DaemonFuzzStep::ToDeadline => {
                self.now = self.daemon.next_deadline().unwrap_or(self.now).max(self.now);
                Input::Timer
            }
            DaemonFuzzStep::Request(from, fuzz_request) => self.message(from, fuzz_request),
            DaemonFuzzStep::Started(at) => Input::WorkerStarted(worker(at), 4711),
            DaemonFuzzStep::Report(at, what) => Input::WorkerReport(
                worker(at),
                WorkerReport { number: u64::MAX, events: vec![worker_event(what)], ..WorkerReport::default() },
            ),
            DaemonFuzzStep::PrimaryGone(at, link) => {
                let link = self.links.iter().rev().nth(link).copied().unwrap_or(SessionId(0));
                Input::Legacy(worker(at), LegacyInput::PrimaryLost { link, why: "reset".to_string() })
            }
            DaemonFuzzStep::Exits(at, how) => {
                let id = worker(at);
                self.workers.remove(&id);
                Input::WorkerExited(id, exit(how))
            }
            DaemonFuzzStep::Resolved(found) => {
                let found =
                    if found { Ok(Vec::from(["10.0.0.3".parse().unwrap()])) } else { Err("not found".to_string()) };
                Input::Resolved("b.example".to_string(), found)
            }
            DaemonFuzzStep::Refused => Input::Refused("10.9.9.9".parse().unwrap(), "stranger".to_string()),
            DaemonFuzzStep::Reload(at) => Input::Reload(Box::new(config(at))),
            DaemonFuzzStep::Stop => {
                self.stopping = true;
                Input::Stop
            }
        })
    }

    fn message(&mut self, from: usize, fuzz_request: FuzzRequest) -> Input {
        let client = match from {
            4 => Client::ControlSocket(None),
            from => DaemonBench::client_at(["10.0.0.2", "10.0.0.3", "10.0.0.9", "10.9.9.9"][from]),
        };
        let via = if from == 4 { Via::ControlSocket } else { Via::Network(None) };
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        self.open.insert(conn, client);
        self.presented = None;
        let name = |of: usize| RESOURCES[of].to_string();
        let request = match fuzz_request {
            FuzzRequest::Handshake(of, priority) => Request::Handshake { resource: name(of), priority },
            FuzzRequest::Token(of, token) => {
                let token = token.and_then(|at| self.tokens.values().rev().nth(at).copied()).unwrap_or([0; 16]);
                self.presented = Some((conn, token));
                Request::HandshakeToken { resource: name(of), token, resuid: 7 }
            }
            FuzzRequest::Complaint(of) => Request::Complaint { resource: name(of) },
            FuzzRequest::Status(of) => Request::Status { resources: of.into_iter().map(name).collect() },
            FuzzRequest::SetRole(role, of) => {
                Request::SetRole { role: Role::ALL[role], resources: of.into_iter().map(name).collect(), force: false }
            }
            FuzzRequest::Nonsense(kind, cmd) => {
                let message = List::new().with_u8("type", kind).with_u8("cmd", cmd);
                return Input::Message { conn, client, message, unix_now_s: 0, random: [0; 16] };
            }
        };
        let random = (u128::from(conn.0) | 1 << 100).to_le_bytes();
        Input::Message { conn, client, message: request.encode(via), unix_now_s: 0, random }
    }

    fn give(&mut self, input: Input) {
        let actions = self.daemon.handle(self.now, input);
        let served = actions.iter().find_map(|action| {
            let Action::ServeLegacyPrimary { worker, link, from, .. } = action else { return None };
            Some(Input::Legacy(*worker, LegacyInput::PrimaryConnected { link: *link, from: from.to_string() }))
        });
        self.check(actions);
        served.into_iter().for_each(|input| self.give(input));
    }

    fn check(&mut self, actions: Vec<Action>) {
        assert!(!self.exited || actions.is_empty());
        for (at, action) in actions.iter().enumerate() {
            match action {
                Action::Reply { conn, message, keep } => {
                    assert!(self.open.contains_key(conn), "a connection that is closed is answered");
                    match LegacyReply::decode(message) {
                        Ok(LegacyReply::Token(token)) => {
                            assert!(*keep && self.tokens.insert(*conn, token).is_none());
                        }
                        _ => assert!(!*keep && self.open.remove(conn).is_some()),
                    }
                }
                Action::Close(conn) => assert!(self.open.remove(conn).is_some(), "closed twice"),
                Action::StartWorker { id, setup } => {
                    let name = &setup.resource.name;
                    assert!(self.workers.values().all(|(of, _)| of != name), "two workers for {name}");
                    assert!(!self.all_workers.contains(id));
                    self.workers.insert(*id, (name.clone(), setup.role));
                    self.all_workers.push(*id);
                }
                Action::SendToWorker(id, _)
                | Action::Deadline(id, _)
                | Action::Legacy(id, _)
                | Action::DrainWorker(id)
                | Action::KillWorker(id) => {
                    assert!(self.workers.contains_key(id))
                }
                Action::ServeLegacyPrimary { worker, link, request_conn, reply_conn, .. } => {
                    self.check_hand_over(*worker, *request_conn, *reply_conn);
                    assert!(!self.links.contains(link));
                    self.links.push(*link);
                }
                Action::Event(..)
                | Action::LoadConfig
                | Action::CommitConfig
                | Action::LoadVoteRecord(_)
                | Action::RecordImages { .. }
                | Action::RecordFailedStart { .. }
                | Action::SaveHosts(_)
                | Action::SaveDnsCache(_) => {}
                Action::Leave | Action::CountStatus(..) => {}
                Action::Exit => {
                    assert_eq!(at + 1, actions.len(), "the end comes last");
                    assert!(self.workers.is_empty() && self.stopping);
                    self.exited = true;
                }
                _ => panic!("{action:?} in legacy mode"),
            }
        }
        if self.exited {
            return;
        }
        let deadline = self.daemon.next_deadline();
        assert!(deadline.is_none_or(|deadline| deadline > self.now), "a deadline has passed: it would never sleep");
        assert!(self.open.len() <= MAX_HALF_OPEN * RESOURCES.len(), "{} connections are kept", self.open.len());
        let known: BTreeSet<_> = self.daemon.resources().iter().filter_map(Supervisor::worker).collect();
        assert_eq!(known, self.workers.keys().copied().collect());
        assert!(self.daemon.pids.keys().all(|id| known.contains(id)));
    }

    /// Checks that both connections come from the same address, and that the second presents the token issued on the
    /// first.
    fn check_hand_over(&mut self, worker: WorkerId, asks: ConnId, answers: ConnId) {
        let (first, second) = (self.open.remove(&asks).unwrap(), self.open.remove(&answers).unwrap());
        let token = self.tokens.remove(&asks);
        assert_eq!(self.presented, token.map(|token| (answers, token)));
        assert_eq!(first, second);
        assert_eq!(self.workers[&worker].1, Role::Secondary);
    }

    /// Stops the daemon, and checks that it exits as soon as its workers have exited.
    fn finish(&mut self) {
        self.stopping = true;
        if !self.exited {
            self.give(Input::Stop);
        }
        let mut steps = 0;
        while !self.exited {
            steps += 1;
            assert!(steps < 100, "it does not come to its end");
            let Some(id) = self.workers.keys().next().copied() else {
                // A worker that died is replaced after a delay.
                self.now = self.daemon.next_deadline().expect("nothing runs, and nothing ever will");
                self.give(Input::Timer);
                continue;
            };
            self.workers.remove(&id);
            self.give(Input::WorkerExited(id, exit(steps % 8)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(250))]

    #[test]
    fn daemon_keeps_its_invariants_and_exits_for_any_inputs(
        steps in prop::collection::vec(step(), 0..200),
    ) {
        let mut fuzz = Fuzz::new();
        for step in steps {
            if fuzz.exited {
                return Ok(());
            }
            if let Some(input) = fuzz.input(step) {
                fuzz.give(input);
            }
        }
        fuzz.finish();
    }
}
