//! Fuzz target: a role machine with its worker in legacy mode, in each role. The harness runs its hooks and holds its
//! connections. Invariants:
//!
//! - one hook runs at a time, apart from a few that were sent KILL; no signal is sent to a hook that has exited;
//! - only a primary runs `start`, with at most `attempts` failures, never during shutdown, and never while a remote
//!   reports that it runs the resource; a witness runs no hook that touches the resource;
//! - a primary, or a secondary without a successor, exits only after `stop` has succeeded or it has logged that the
//!   resource may still run;
//! - each remote has one connection or poll at a time, heartbeats are numbered from 1, and complaints go only to
//!   secondaries;
//! - an urgent shutdown finishes within its budget, provided that KILL works;
//! - the effects of one input are bounded, and no deadline lies in the past.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::role_commands::RoleCall;
use hastmon_core::config::{Address, Config, Resource};
use hastmon_core::event::Event;
use hastmon_core::hooks::{Exit, Hook, KILL_GRACE, MAX_UNREAPED, MAX_UNREAPED_FOR_STOP, MAX_WAITING, TERM_GRACE};
use hastmon_core::role::{ExitReason, LegacyAction, LegacyInput, RemoteReport, RoleSetup, SessionEvent, SessionId};
use hastmon_core::time::{Duration, Instant};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::v0_session::HandshakeRefusal;

use super::input::FuzzInput;
use super::joined::{Action, Input as WorkerInput, RoleAndWorker};

const STEPS_MS: [u64; 8] = [0, 1, 100, 500, 1_000, 2_000, 10_000, 120_000];
/// Maximum steps of one run. Longer runs find nothing new.
const MAX_STEPS: usize = 400;
/// Maximum actions for one input: every queued hook failing when none can be started, plus a few for each remote.
const MAX_ACTIONS: usize = MAX_WAITING + 40;
/// Maximum size of the worker's debug output. More indicates a leak.
const MAX_DEBUG_BYTES: usize = 64 << 10;
/// The highest `attempts` among the test settings.
const MAX_ATTEMPTS: u32 = 3;
/// The pause between two runs of `stop` during shutdown.
const LAST_STOP_PAUSE: Duration = Duration::from_secs(1);
/// Maximum steps of the shutdown: the length of the hook queue, plus a margin.
const MAX_SHUTDOWN_STEPS: usize = 300;

/// The first bytes set up the worker, and the others are steps. A special first byte selects lease mode.
pub fn worker(data: &[u8]) {
    if let Some((&super::lease::LEASE_MARKER, data)) = data.split_first() {
        return super::lease::worker(data);
    }
    let mut input = FuzzInput::new(data);
    let mut harness = LegacyWorkerHarness::new(&mut input);
    for _ in 0..MAX_STEPS {
        if input.is_empty() || harness.exit_reason.is_some() {
            break;
        }
        harness.step(&mut input);
    }
    harness.check_shutdown();
}

/// Alternative settings of one resource; the first are in effect at the start.
fn settings() -> &'static [Resource] {
    static SETTINGS: OnceLock<Vec<Resource>> = OnceLock::new();
    SETTINGS.get_or_init(|| {
        let b = "tcp4://192.0.2.2";
        let text = |remotes: &str, rest: &str| {
            format!(
                "timeout 2 heartbeat_interval 1 attempts 2 complaint_count 4 start_timeout 8 stop_timeout 4 status_timeout 2 hook_timeout 3
                 resource web {{ exec /run {rest} on a {{ remote {remotes} priority 10 }} on b {{ remote none }} on c {{ remote none }} }}"
            )
        };
        let texts = [
            text("tcp4://192.0.2.2 tcp4://192.0.2.3", ""),
            text(b, ""),
            text("none", ""),
            text("tcp4://192.0.2.3 tcp4://192.0.2.4", "friends 192.0.2.9 attempts 3"),
            text(b, "timeout 3 heartbeat_interval 30 complaint_count 1 hook_timeout 1ms start_timeout 1m"),
        ];
        texts.iter().map(|text| super::load_valid(text)).filter_map(|config: Config| config.resources.into_iter().next()).collect()
    })
}

/// A hook process that has not exited.
struct HookProcess {
    hook: Hook,
    was_killed: bool,
}

enum LinkState {
    /// A primary's outbound connection that is being established.
    Connecting(Address),
    /// A primary's open connection, with the last heartbeat number and the remote's last reported state.
    Up(Address, u64, State),
    /// A secondary's inbound connection from a primary.
    Served,
    /// A witness's poll of a remote.
    Poll(Address),
}

struct LegacyWorkerHarness {
    worker: Box<RoleAndWorker>,
    role: Role,
    remotes: usize,
    now: Instant,
    /// The ids of all hooks that have run.
    hooks: BTreeSet<u64>,
    /// The last link id assigned by the worker. `last_served` is the last one assigned by the daemon.
    last_link: u64,
    last_served: u64,
    processes: BTreeMap<u64, HookProcess>,
    links: BTreeMap<SessionId, LinkState>,
    /// Remotes whose last answer to a poll was "secondary".
    secondaries: BTreeSet<String>,
    failed_starts: u32,
    is_exiting: bool,
    has_no_successor: bool,
    /// The worker has logged that the resource may still run.
    warned_may_run: bool,
    state: State,
    exit_reason: Option<ExitReason>,
}

impl LegacyWorkerHarness {
    fn new(input: &mut FuzzInput<'_>) -> Self {
        let resource = settings()[0].clone();
        let role = input.one_of(&Role::ALL).unwrap_or(Role::Init);
        let changed_from =
            input.one_of(&[None, Some(Role::Init), Some(Role::Secondary), Some(Role::Primary)]).flatten();
        let replaces = resource.remotes.get(input.below(3)).filter(|_| role == Role::Primary).cloned();
        let now = Instant::from_nanos(1_000_000_000_000);
        let remotes = resource.remotes.len();
        let (worker, actions) = RoleAndWorker::new(
            now,
            RoleSetup {
                node: "a".to_string(),
                resource: resource.into(),
                role,
                changed_from,
                replaces,
                lease: None,
                uses_lease: false,
                is_stop_retry: false,
                sheds_load: true,
                adopted: None,
            },
        );
        let mut harness = Self {
            worker,
            role,
            remotes,
            now,
            hooks: BTreeSet::new(),
            last_link: 0,
            last_served: 1 << 32,
            processes: BTreeMap::new(),
            links: BTreeMap::new(),
            secondaries: BTreeSet::new(),
            failed_starts: 0,
            is_exiting: false,
            has_no_successor: false,
            warned_may_run: false,
            state: State::Unknown,
            exit_reason: None,
        };
        harness.execute_actions(actions);
        harness
    }

    fn step(&mut self, input: &mut FuzzInput<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.handle_input(WorkerInput::Timer);
            }
            2 | 3 => {
                self.now = self.worker.next_deadline().unwrap_or(self.now).max(self.now);
                self.handle_input(WorkerInput::Timer);
            }
            4..=7 => self.exit_some_hook(input),
            8..=10 => self.deliver_link_event(input),
            11 => self.connect_primary(input),
            12 => self.poll(input),
            13 => {
                let order = if input.flag() { RoleCall::Polled } else { RoleCall::Complaint };
                self.handle_input(WorkerInput::Call(order));
            }
            14 => {
                let some = settings();
                let resource = some[input.below(some.len())].clone();
                self.remotes = resource.remotes.len();
                // Nothing waits for the poll of a remote that was removed.
                let stays =
                    |link: &LinkState| !matches!(link, LinkState::Poll(address) if !resource.remotes.contains(address));
                self.links.retain(|_, link| stays(link));
                self.handle_input(WorkerInput::Call(RoleCall::Reconfigure(Box::new(resource))));
            }
            _ => match input.byte() {
                0x55 => self.request_exit(false),
                0x56 => self.request_exit(true),
                0x57 => {
                    (self.is_exiting, self.has_no_successor) = (true, true);
                    self.handle_input(WorkerInput::DaemonGone);
                }
                0x58 => {
                    (self.is_exiting, self.has_no_successor) = (true, true);
                    self.handle_input(WorkerInput::Call(RoleCall::Leave {
                        reason: "told to leave".into(),
                        goes_on: false,
                    }));
                }
                _ => {}
            },
        }
    }

    fn request_exit(&mut self, urgent: bool) {
        self.is_exiting = true;
        self.handle_input(WorkerInput::Call(RoleCall::End {
            reason: "told to".into(),
            successor: urgent.then(|| "a".into()),
        }));
    }

    /// Reports the exit of a running hook, or of a stale or unknown one.
    fn exit_some_hook(&mut self, input: &mut FuzzInput<'_>) {
        let alive: Vec<_> = self.processes.keys().copied().collect();
        let id = input.one_of(&alive).unwrap_or_else(|| input.byte().into());
        let exit = match input.byte() % 8 {
            0..=2 => Exit::Code(0),
            3 | 4 => Exit::Code(1),
            5 => Exit::Code(input.byte().into()),
            6 => Exit::Signal(15),
            _ => Exit::NotStarted("no such file".into()),
        };
        self.finish_hook(id, exit);
    }

    fn finish_hook(&mut self, id: u64, exit: Exit) {
        let process = self.processes.remove(&id);
        if process.is_some_and(|process| process.hook == Hook::Status) && exit == Exit::Code(0) {
            self.failed_starts = 0;
        }
        self.handle_input(WorkerInput::HookExited { id, exit, output: Vec::new() });
    }

    fn some_link(&self, input: &mut FuzzInput<'_>) -> SessionId {
        let known: Vec<_> = self.links.keys().copied().collect();
        input.one_of(&known).unwrap_or_else(|| SessionId(input.byte().into()))
    }

    /// Delivers a message on a connection, or its loss.
    fn deliver_link_event(&mut self, input: &mut FuzzInput<'_>) {
        let link = self.some_link(input);
        let state = input.one_of(&State::ALL).unwrap_or_default();
        match (self.links.get_mut(&link), input.byte() % 8) {
            (Some(LinkState::Connecting(address)), 0..=3) => {
                let up = LinkState::Up(address.clone(), 0, State::Unknown);
                self.links.insert(link, up);
                self.handle_input(WorkerInput::Link(link, SessionEvent::Up));
            }
            (Some(LinkState::Up(_, last_seq, reported)), how @ 0..=4) => {
                let seq = if how == 4 { input.int64() } else { *last_seq };
                if seq <= *last_seq {
                    *reported = state;
                }
                self.handle_input(WorkerInput::Link(link, SessionEvent::LegacyReply { seq, state: Ok(state) }));
            }
            (Some(LinkState::Served), 0..=5) => {
                self.handle_input(WorkerInput::Legacy(LegacyInput::Heartbeat { link, seq: input.int64() }))
            }
            (_, 5) => {
                let state = Err(i16::from_le_bytes(input.array()));
                self.handle_input(WorkerInput::Link(link, SessionEvent::LegacyReply { seq: input.int64(), state }));
            }
            (_, 6) => {
                self.links.retain(|id, known| *id != link || matches!(known, LinkState::Served | LinkState::Poll(_)));
                let priority = input.one_of(&[None, Some(0), Some(9), Some(10), Some(11), Some(-1)]).flatten();
                let message = if input.flag() { HandshakeRefusal::Busy.to_string() } else { input.text() };
                self.handle_input(WorkerInput::Link(link, SessionEvent::Refused { message, priority }));
            }
            (Some(LinkState::Served), _) => {
                self.handle_input(WorkerInput::Legacy(LegacyInput::PrimaryLost { link, why: input.text() }))
            }
            _ => {
                self.links.retain(|id, known| *id != link || matches!(known, LinkState::Served | LinkState::Poll(_)));
                let event = if input.flag() { SessionEvent::HandshakeTimeout } else { SessionEvent::Failed };
                self.handle_input(WorkerInput::Link(link, event(input.text())));
            }
        }
    }

    fn connect_primary(&mut self, input: &mut FuzzInput<'_>) {
        self.last_served += 1;
        let link = SessionId(self.last_served);
        self.links.insert(link, LinkState::Served);
        let from = input.one_of(&["tcp4://192.0.2.2", "tcp4://192.0.2.3", "elsewhere"]).unwrap_or_default();
        self.handle_input(WorkerInput::Legacy(LegacyInput::PrimaryConnected { link, from: from.into() }));
    }

    fn poll(&mut self, input: &mut FuzzInput<'_>) {
        let link = self.some_link(input);
        let role = input.one_of(&Role::ALL).unwrap_or(Role::Init);
        let state = input.one_of(&State::ALL).unwrap_or_default();
        let answer = if input.byte().is_multiple_of(4) { Err(input.text()) } else { Ok((role, state)) };
        if let Some(LinkState::Poll(address)) = self.links.get(&link) {
            if matches!(answer, Ok((Role::Secondary, _))) {
                self.secondaries.insert(address.text.clone());
            } else {
                self.secondaries.remove(&address.text);
            }
            self.links.remove(&link);
        }
        self.handle_input(WorkerInput::Legacy(LegacyInput::Polled { link, answer }));
    }

    fn handle_input(&mut self, input: WorkerInput) {
        if self.exit_reason.is_none() {
            let actions = self.worker.handle(self.now, input);
            self.execute_actions(actions);
        }
    }

    /// Executes the worker's actions and checks that each is allowed.
    fn execute_actions(&mut self, actions: Vec<Action>) {
        assert!(actions.len() <= MAX_ACTIONS, "{actions:?}");
        for action in actions {
            assert!(self.exit_reason.is_none(), "{action:?} after the end");
            match action {
                Action::RunHook(hook_run) => self.run(hook_run.id, hook_run.hook),
                Action::Watch { .. } => {}
                Action::Send(..)
                | Action::Legacy(LegacyAction::Connect(..) | LegacyAction::Disconnect(_))
                | Action::RequestVote(_)
                | Action::Release(_)
                | Action::NoHandOver(_)
                | Action::FenceMyself
                | Action::Reboot => panic!("{action:?} in legacy mode"),
                Action::TerminateHook(id) => {
                    assert!(self.processes.contains_key(&id), "TERM for a hook that has ended")
                }
                Action::KillHook(id) => {
                    self.processes.get_mut(&id).expect("KILL for a hook that lives").was_killed = true;
                }
                Action::Connect(link, address) => {
                    assert_eq!(self.role, Role::Primary);
                    self.open(link, &address, LinkState::Connecting(address.clone()));
                }
                Action::Legacy(LegacyAction::SendHeartbeat { link, state, seq }) => {
                    let Some(LinkState::Up(_, last, _)) = self.links.get_mut(&link) else {
                        panic!("{link:?} is not up")
                    };
                    assert_eq!((seq, state), (*last + 1, self.state));
                    *last = seq;
                }
                Action::Legacy(LegacyAction::AnswerHeartbeat { link, seq: _, state }) => {
                    assert!(matches!(self.links.get(&link), Some(LinkState::Served)));
                    // Stopped may be reported only when it is true. Otherwise the reply must keep a primary from
                    // starting.
                    assert!(state != State::Stopped || self.state == State::Stopped);
                }
                Action::Disconnect(link) => drop(self.links.remove(&link).expect("a connection that is open")),
                Action::Legacy(LegacyAction::Poll(link, address)) => {
                    assert_eq!(self.role, Role::Witness);
                    self.open(link, &address, LinkState::Poll(address.clone()));
                }
                Action::Legacy(LegacyAction::Complain(address)) => {
                    assert!(self.role == Role::Witness && self.secondaries.contains(&address.text));
                }
                Action::Event(Event::Complaining { .. }) => assert_eq!(self.role, Role::Witness),

                Action::Event(event) => self.on_event(&event),
                Action::Exit(reason) => self.exit(reason),
            }
            self.check_remotes();
        }
        let deadline = self.worker.next_deadline();
        let is_due = self.exit_reason.is_none() && deadline.is_some_and(|deadline| deadline <= self.now);
        assert!(!is_due, "{deadline:?} is not after {:?}", self.now);
    }

    fn run(&mut self, id: u64, hook: Hook) {
        assert!(self.hooks.insert(id), "a number is used twice");
        assert!(self.processes.values().all(|process| process.was_killed), "two hooks at once");
        let most = if hook.is_stop() { MAX_UNREAPED_FOR_STOP } else { MAX_UNREAPED };
        assert!(self.processes.len() < most, "{} processes are left over", self.processes.len());
        match hook {
            Hook::Start => {
                assert!(self.role == Role::Primary && !self.is_exiting);
                self.failed_starts += 1;
                assert!(self.failed_starts <= MAX_ATTEMPTS, "attempt {}", self.failed_starts);
                assert!(!self.is_elsewhere(&[State::Run, State::Starting]), "started while a remote runs it");
            }
            Hook::Stop | Hook::Kill | Hook::Status => {
                assert!(matches!(self.role, Role::Primary | Role::Secondary), "{hook}");
            }
            Hook::Connect | Hook::Disconnect => assert!(matches!(self.role, Role::Primary | Role::Secondary), "{hook}"),
            Hook::Complain => assert!(matches!(self.role, Role::Secondary | Role::Witness)),
            Hook::Role { new, .. } => assert_eq!(new, self.role),
        }
        self.processes.insert(id, HookProcess { hook, was_killed: false });
    }

    /// Whether a connected remote last reported one of these states.
    fn is_elsewhere(&self, states: &[State]) -> bool {
        self.links.values().any(|link| matches!(link, LinkState::Up(_, _, reported) if states.contains(reported)))
    }

    fn open(&mut self, link: SessionId, address: &Address, kind: LinkState) {
        let same = |known: &LinkState| match known {
            LinkState::Connecting(other) | LinkState::Up(other, ..) | LinkState::Poll(other) => other == address,
            LinkState::Served => false,
        };
        assert!(!self.links.values().any(same), "two connections to {address}");
        assert!(link.0 > self.last_link, "a number is used twice");
        self.last_link = link.0;
        self.links.insert(link, kind);
    }

    fn check_remotes(&self) {
        let Some(remotes) = self.worker.machine.as_ref().map(|machine| machine.remotes(self.now)) else { return };
        let is_ours =
            |remote: &RemoteReport| matches!(remote, RemoteReport::Polled(..)) == (self.role == Role::Witness);
        assert!(remotes.iter().all(is_ours));
        assert_eq!(remotes.len(), if self.role == Role::Init { 0 } else { self.remotes });
    }

    fn on_event(&mut self, event: &Event) {
        assert!(!event.to_string().is_empty());
        match event {
            Event::StateChanged { old, new } => {
                assert!(*old == self.state && old != new);
                self.state = *new;
                self.warned_may_run &= *new == State::Failed;
            }
            Event::MayStillRun => self.warned_may_run = true,
            // A stopping remote blocks a new start, but does not abort one that has begun, so it is checked only here.
            Event::Starting { .. } => {
                assert!(!self.is_elsewhere(&[State::Run, State::Starting, State::Stopping]), "{event}");
            }
            Event::GivingUp(_) => {
                assert_eq!(self.role, Role::Primary);
                self.is_exiting = true;
            }
            _ => {}
        }
    }

    fn exit(&mut self, reason: ExitReason) {
        assert!(self.processes.values().all(|process| process.was_killed), "a hook is left");
        assert!(self.is_exiting || self.role == Role::Init);
        let must_stop = self.role == Role::Primary || (self.role == Role::Secondary && self.has_no_successor);
        let may_end = !must_stop || self.state == State::Stopped || self.warned_may_run;
        assert!(may_end, "ends while the resource is {}", self.state);
        assert!(self.role == Role::Primary || reason == ExitReason::Requested);
        self.exit_reason = Some(reason);
    }

    /// Orders an urgent shutdown and checks that the worker exits in time. Hooks exit only when they are sent KILL.
    fn check_shutdown(&mut self) {
        let debug = format!("{:?}", self.worker);
        assert!(debug.len() <= MAX_DEBUG_BYTES, "{} bytes", debug.len());
        for id in self.killed() {
            self.finish_hook(id, Exit::Signal(9));
        }
        self.request_exit(true);
        let resource = self.worker.worker.resource();
        let grace = TERM_GRACE + KILL_GRACE;
        // The running hook is terminated first; then `stop` and `status` run at most three times; then the script gets
        // its last notification.
        let longest = settings().iter().map(|one| one.start_timeout.max(one.stop_timeout)).max().unwrap_or_default();
        let budget = longest
            + grace
            + (resource.stop_timeout + resource.status_timeout + grace * 2 + LAST_STOP_PAUSE) * 3
            + resource.heartbeat_interval;
        let latest = self.now + budget;
        for _ in 0..MAX_SHUTDOWN_STEPS {
            for id in self.killed() {
                self.finish_hook(id, Exit::Signal(9));
            }
            if self.exit_reason.is_some() {
                return;
            }
            self.now = self.worker.next_deadline().expect("something to wait for").max(self.now);
            assert!(self.now <= latest, "it does not end within {budget:?}: {:?}", self.worker);
            self.handle_input(WorkerInput::Timer);
        }
        assert!(self.exit_reason.is_some(), "it does not end: {:?}", self.worker);
    }

    fn killed(&self) -> Vec<u64> {
        self.processes.iter().filter(|(_, process)| process.was_killed).map(|(id, _)| *id).collect()
    }
}
