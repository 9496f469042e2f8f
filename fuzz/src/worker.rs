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

use super::orders::Order;
use hastmon_core::config::{Address, Config, Resource};
use hastmon_core::event::Event;
use hastmon_core::hooks::{Exit, Hook, KILL_GRACE, MAX_LEFT_OVER, MAX_LEFT_OVER_FOR_STOP, MAX_WAITING, TERM_GRACE};
use hastmon_core::tenure::{
    Assignment, Farewell, OriginalAction, OriginalInput, RemoteReport, SessionEvent, SessionId,
};
use hastmon_core::time::{Duration, Instant};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::session::Refusal;

use super::input::Input;
use super::joined::{Action, Input as WorkerInput, Worker};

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
const MAX_LAST_STEPS: usize = 300;

/// The first bytes set up the worker, and the others are steps. A special first byte selects lease mode.
pub fn worker(data: &[u8]) {
    if let Some((&super::lease::MARK, data)) = data.split_first() {
        return super::lease::worker(data);
    }
    let mut input = Input::new(data);
    let mut world = World::new(&mut input);
    for _ in 0..MAX_STEPS {
        if input.is_empty() || world.farewell.is_some() {
            break;
        }
        world.step(&mut input);
    }
    world.leave();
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
        texts.iter().map(|text| super::valid(text)).filter_map(|config: Config| config.resources.into_iter().next()).collect()
    })
}

/// A hook process that has not exited.
struct Process {
    hook: Hook,
    was_killed: bool,
}

enum Link {
    /// A primary's outbound connection that is being established.
    Connecting(Address),
    /// A primary's open connection, with the last heartbeat number and the remote's last reported state.
    Up(Address, u64, State),
    /// A secondary's inbound connection from a primary.
    Served,
    /// A witness's poll of a remote.
    Poll(Address),
}

struct World {
    worker: Box<Worker>,
    role: Role,
    remotes: usize,
    now: Instant,
    /// The ids of all hooks that have run.
    hooks: BTreeSet<u64>,
    /// The last link id assigned by the worker. `last_served` is the last one assigned by the daemon.
    last_link: u64,
    last_served: u64,
    processes: BTreeMap<u64, Process>,
    links: BTreeMap<SessionId, Link>,
    /// Remotes whose last answer to a poll was "secondary".
    secondaries: BTreeSet<String>,
    starts_in_vain: u32,
    told_to_end: bool,
    has_no_successor: bool,
    /// The worker has logged that the resource may still run.
    confessed: bool,
    state: State,
    farewell: Option<Farewell>,
}

impl World {
    fn new(input: &mut Input<'_>) -> Self {
        let resource = settings()[0].clone();
        let role = input.one_of(&Role::ALL).unwrap_or(Role::Init);
        let changed_from =
            input.one_of(&[None, Some(Role::Init), Some(Role::Secondary), Some(Role::Primary)]).flatten();
        let replaces = resource.remotes.get(input.below(3)).filter(|_| role == Role::Primary).cloned();
        let now = Instant::from_nanos(1_000_000_000_000);
        let remotes = resource.remotes.len();
        let (worker, actions) = Worker::new(
            now,
            Assignment {
                node: "a".to_string(),
                resource: resource.into(),
                role,
                changed_from,
                replaces,
                lease: None,
                in_haste: false,
                is_again: false,
                is_one_of_many: true,
                adopted: None,
            },
        );
        let mut world = Self {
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
            starts_in_vain: 0,
            told_to_end: false,
            has_no_successor: false,
            confessed: false,
            state: State::Unknown,
            farewell: None,
        };
        world.carry_out(actions);
        world
    }

    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 16 {
            0 | 1 => {
                self.now = self.now + Duration::from_millis(input.one_of(&STEPS_MS).unwrap_or_default());
                self.tell(WorkerInput::Timer);
            }
            2 | 3 => {
                self.now = self.worker.next_deadline().unwrap_or(self.now).max(self.now);
                self.tell(WorkerInput::Timer);
            }
            4..=7 => self.end_hook(input),
            8..=10 => self.hear(input),
            11 => self.connect_primary(input),
            12 => self.poll(input),
            13 => {
                let order = if input.flag() { Order::Polled } else { Order::Complaint };
                self.tell(WorkerInput::Order(order));
            }
            14 => {
                let some = settings();
                let resource = some[input.below(some.len())].clone();
                self.remotes = resource.remotes.len();
                // Nothing waits for the poll of a remote that was removed.
                let stays = |link: &Link| !matches!(link, Link::Poll(address) if !resource.remotes.contains(address));
                self.links.retain(|_, link| stays(link));
                self.tell(WorkerInput::Order(Order::Reconfigure(Box::new(resource))));
            }
            _ => match input.byte() {
                0x55 => self.end(false),
                0x56 => self.end(true),
                0x57 => {
                    (self.told_to_end, self.has_no_successor) = (true, true);
                    self.tell(WorkerInput::DaemonGone);
                }
                0x58 => {
                    (self.told_to_end, self.has_no_successor) = (true, true);
                    self.tell(WorkerInput::Order(Order::Leave { reason: "told to leave".into(), goes_on: false }));
                }
                _ => {}
            },
        }
    }

    fn end(&mut self, hurry: bool) {
        self.told_to_end = true;
        self.tell(WorkerInput::Order(Order::End { reason: "told to".into(), successor: hurry.then(|| "a".into()) }));
    }

    /// Reports the exit of a running hook, or of a stale or unknown one.
    fn end_hook(&mut self, input: &mut Input<'_>) {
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
            self.starts_in_vain = 0;
        }
        self.tell(WorkerInput::HookExited { id, exit, output: Vec::new() });
    }

    fn some_link(&self, input: &mut Input<'_>) -> SessionId {
        let known: Vec<_> = self.links.keys().copied().collect();
        input.one_of(&known).unwrap_or_else(|| SessionId(input.byte().into()))
    }

    /// Delivers a message on a connection, or its loss.
    fn hear(&mut self, input: &mut Input<'_>) {
        let link = self.some_link(input);
        let state = input.one_of(&State::ALL).unwrap_or_default();
        match (self.links.get_mut(&link), input.byte() % 8) {
            (Some(Link::Connecting(address)), 0..=3) => {
                let up = Link::Up(address.clone(), 0, State::Unknown);
                self.links.insert(link, up);
                self.tell(WorkerInput::Link(link, SessionEvent::Up));
            }
            (Some(Link::Up(_, asked, said)), how @ 0..=4) => {
                let seq = if how == 4 { input.int64() } else { *asked };
                if seq <= *asked {
                    *said = state;
                }
                self.tell(WorkerInput::Link(link, SessionEvent::Answer { seq, state: Ok(state) }));
            }
            (Some(Link::Served), 0..=5) => {
                self.tell(WorkerInput::Original(OriginalInput::Heartbeat { link, seq: input.int64() }))
            }
            (_, 5) => {
                let state = Err(i16::from_le_bytes(input.array()));
                self.tell(WorkerInput::Link(link, SessionEvent::Answer { seq: input.int64(), state }));
            }
            (_, 6) => {
                self.links.retain(|id, known| *id != link || matches!(known, Link::Served | Link::Poll(_)));
                let priority = input.one_of(&[None, Some(0), Some(9), Some(10), Some(11), Some(-1)]).flatten();
                let message = if input.flag() { Refusal::Busy.to_string() } else { input.text() };
                self.tell(WorkerInput::Link(link, SessionEvent::Refused { message, priority }));
            }
            (Some(Link::Served), _) => {
                self.tell(WorkerInput::Original(OriginalInput::PrimaryLost { link, why: input.text() }))
            }
            _ => {
                self.links.retain(|id, known| *id != link || matches!(known, Link::Served | Link::Poll(_)));
                let event = if input.flag() { SessionEvent::Silent } else { SessionEvent::Failed };
                self.tell(WorkerInput::Link(link, event(input.text())));
            }
        }
    }

    fn connect_primary(&mut self, input: &mut Input<'_>) {
        self.last_served += 1;
        let link = SessionId(self.last_served);
        self.links.insert(link, Link::Served);
        let from = input.one_of(&["tcp4://192.0.2.2", "tcp4://192.0.2.3", "elsewhere"]).unwrap_or_default();
        self.tell(WorkerInput::Original(OriginalInput::PrimaryConnected { link, from: from.into() }));
    }

    fn poll(&mut self, input: &mut Input<'_>) {
        let link = self.some_link(input);
        let role = input.one_of(&Role::ALL).unwrap_or(Role::Init);
        let state = input.one_of(&State::ALL).unwrap_or_default();
        let answer = if input.byte().is_multiple_of(4) { Err(input.text()) } else { Ok((role, state)) };
        if let Some(Link::Poll(address)) = self.links.get(&link) {
            if matches!(answer, Ok((Role::Secondary, _))) {
                self.secondaries.insert(address.text.clone());
            } else {
                self.secondaries.remove(&address.text);
            }
            self.links.remove(&link);
        }
        self.tell(WorkerInput::Original(OriginalInput::Polled { link, answer }));
    }

    fn tell(&mut self, input: WorkerInput) {
        if self.farewell.is_none() {
            let actions = self.worker.handle(self.now, input);
            self.carry_out(actions);
        }
    }

    /// Executes the worker's actions and checks that each is allowed.
    fn carry_out(&mut self, actions: Vec<Action>) {
        assert!(actions.len() <= MAX_ACTIONS, "{actions:?}");
        for action in actions {
            assert!(self.farewell.is_none(), "{action:?} after the end");
            match action {
                Action::RunHook(call) => self.run(call.id, call.hook),
                Action::Watch { .. } => {}
                Action::Say(..)
                | Action::Original(OriginalAction::Connect(..) | OriginalAction::Disconnect(_))
                | Action::Ask(_)
                | Action::Release(_)
                | Action::NoHandOver(_)
                | Action::FenceMyself
                | Action::Reboot => panic!("{action:?} among originals"),
                Action::TerminateHook(id) => {
                    assert!(self.processes.contains_key(&id), "TERM for a hook that has ended")
                }
                Action::KillHook(id) => {
                    self.processes.get_mut(&id).expect("KILL for a hook that lives").was_killed = true;
                }
                Action::Connect(link, address) => {
                    assert_eq!(self.role, Role::Primary);
                    self.open(link, &address, Link::Connecting(address.clone()));
                }
                Action::Original(OriginalAction::SendHeartbeat { link, state, seq }) => {
                    let Some(Link::Up(_, last, _)) = self.links.get_mut(&link) else { panic!("{link:?} is not up") };
                    assert_eq!((seq, state), (*last + 1, self.state));
                    *last = seq;
                }
                Action::Original(OriginalAction::AnswerHeartbeat { link, seq: _, state }) => {
                    assert!(matches!(self.links.get(&link), Some(Link::Served)));
                    // Stopped may be reported only when it is true. Otherwise the reply must keep a primary from
                    // starting.
                    assert!(state != State::Stopped || self.state == State::Stopped);
                }
                Action::Disconnect(link) => drop(self.links.remove(&link).expect("a connection that is open")),
                Action::Original(OriginalAction::Poll(link, address)) => {
                    assert_eq!(self.role, Role::Watchdog);
                    self.open(link, &address, Link::Poll(address.clone()));
                }
                Action::Original(OriginalAction::Complain(address)) => {
                    assert!(self.role == Role::Watchdog && self.secondaries.contains(&address.text));
                }
                Action::Event(Event::Complaining { .. }) => assert_eq!(self.role, Role::Watchdog),

                Action::Event(event) => self.note(&event),
                Action::Exit(farewell) => self.exit(farewell),
            }
            self.check_remotes();
        }
        let deadline = self.worker.next_deadline();
        let is_due = self.farewell.is_none() && deadline.is_some_and(|deadline| deadline <= self.now);
        assert!(!is_due, "{deadline:?} is not after {:?}", self.now);
    }

    fn run(&mut self, id: u64, hook: Hook) {
        assert!(self.hooks.insert(id), "a number is used twice");
        assert!(self.processes.values().all(|process| process.was_killed), "two hooks at once");
        let most = if hook.ends() { MAX_LEFT_OVER_FOR_STOP } else { MAX_LEFT_OVER };
        assert!(self.processes.len() < most, "{} processes are left over", self.processes.len());
        match hook {
            Hook::Start => {
                assert!(self.role == Role::Primary && !self.told_to_end);
                self.starts_in_vain += 1;
                assert!(self.starts_in_vain <= MAX_ATTEMPTS, "attempt {}", self.starts_in_vain);
                assert!(!self.is_elsewhere(&[State::Run, State::Starting]), "started while a remote runs it");
            }
            Hook::Stop | Hook::Kill | Hook::Status => {
                assert!(matches!(self.role, Role::Primary | Role::Secondary), "{hook}");
            }
            Hook::Connect | Hook::Disconnect => assert!(matches!(self.role, Role::Primary | Role::Secondary), "{hook}"),
            Hook::Complain => assert!(matches!(self.role, Role::Secondary | Role::Watchdog)),
            Hook::Role { new, .. } => assert_eq!(new, self.role),
        }
        self.processes.insert(id, Process { hook, was_killed: false });
    }

    /// Whether a connected remote last reported one of these states.
    fn is_elsewhere(&self, states: &[State]) -> bool {
        self.links.values().any(|link| matches!(link, Link::Up(_, _, said) if states.contains(said)))
    }

    fn open(&mut self, link: SessionId, address: &Address, kind: Link) {
        let same = |known: &Link| match known {
            Link::Connecting(other) | Link::Up(other, ..) | Link::Poll(other) => other == address,
            Link::Served => false,
        };
        assert!(!self.links.values().any(same), "two connections to {address}");
        assert!(link.0 > self.last_link, "a number is used twice");
        self.last_link = link.0;
        self.links.insert(link, kind);
    }

    fn check_remotes(&self) {
        let Some(remotes) = self.worker.tenure.as_ref().map(|tenure| tenure.remotes(self.now)) else { return };
        let is_ours =
            |remote: &RemoteReport| matches!(remote, RemoteReport::Polled(..)) == (self.role == Role::Watchdog);
        assert!(remotes.iter().all(is_ours));
        assert_eq!(remotes.len(), if self.role == Role::Init { 0 } else { self.remotes });
    }

    fn note(&mut self, event: &Event) {
        assert!(!event.to_string().is_empty());
        match event {
            Event::StateChanged { old, new } => {
                assert!(*old == self.state && old != new);
                self.state = *new;
                self.confessed &= *new == State::Failed;
            }
            Event::MayStillRun => self.confessed = true,
            // A stopping remote blocks a new start, but does not abort one that has begun, so it is checked only here.
            Event::Starting { .. } => {
                assert!(!self.is_elsewhere(&[State::Run, State::Starting, State::Stopping]), "{event}");
            }
            Event::GivingUp(_) => {
                assert_eq!(self.role, Role::Primary);
                self.told_to_end = true;
            }
            _ => {}
        }
    }

    fn exit(&mut self, farewell: Farewell) {
        assert!(self.processes.values().all(|process| process.was_killed), "a hook is left");
        assert!(self.told_to_end || self.role == Role::Init);
        let must_stop = self.role == Role::Primary || (self.role == Role::Secondary && self.has_no_successor);
        let may_end = !must_stop || self.state == State::Stopped || self.confessed;
        assert!(may_end, "ends while the resource is {}", self.state);
        assert!(self.role == Role::Primary || farewell == Farewell::AsOrdered);
        self.farewell = Some(farewell);
    }

    /// Orders an urgent shutdown and checks that the worker exits in time. Hooks exit only when they are sent KILL.
    fn leave(&mut self) {
        let debug = format!("{:?}", self.worker);
        assert!(debug.len() <= MAX_DEBUG_BYTES, "{} bytes", debug.len());
        for id in self.killed() {
            self.finish_hook(id, Exit::Signal(9));
        }
        self.end(true);
        let resource = self.worker.guardian.resource();
        let grace = TERM_GRACE + KILL_GRACE;
        // The running hook is terminated first; then `stop` and `status` run at most three times; then the script gets
        // its last notification.
        let longest = settings().iter().map(|one| one.start_timeout.max(one.stop_timeout)).max().unwrap_or_default();
        let budget = longest
            + grace
            + (resource.stop_timeout + resource.status_timeout + grace * 2 + LAST_STOP_PAUSE) * 3
            + resource.heartbeat_interval;
        let latest = self.now + budget;
        for _ in 0..MAX_LAST_STEPS {
            for id in self.killed() {
                self.finish_hook(id, Exit::Signal(9));
            }
            if self.farewell.is_some() {
                return;
            }
            self.now = self.worker.next_deadline().expect("something to wait for").max(self.now);
            assert!(self.now <= latest, "it does not end within {budget:?}: {:?}", self.worker);
            self.tell(WorkerInput::Timer);
        }
        assert!(self.farewell.is_some(), "it does not end: {:?}", self.worker);
    }

    fn killed(&self) -> Vec<u64> {
        self.processes.iter().filter(|(_, process)| process.was_killed).map(|(id, _)| *id).collect()
    }
}
