//! Property test: the invariants of a role machine and its worker hold for any inputs, in any order and at any time.

extern crate std;

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use super::super::*;
use crate::config::Resource;
use crate::hooks::{Exit, MAX_UNREAPED_FOR_STOP, MAX_WAITING};
use crate::testing::role_commands::RoleCall;
use crate::testing::worker::{Action, Input, RoleAndWorker};
use crate::testing::{B, C, address, resource, role_setup};
use alloc::string::String;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum FuzzStep {
    Wait(u64),
    /// The clock goes backwards, as when a time that was read earlier is used late.
    Backwards(u64),
    ToDeadline,
    End(bool),
    Leave,
    Polled,
    Complaint,
    Reconfigure(usize),
    DaemonGone,
    /// Finishes one of the running hooks.
    HookEnds(usize, i32),
    HookEndsTwice(u64),
    Link(usize, FuzzEvent),
    PrimaryConnects(u64),
    Heartbeat(u64, u64),
    PrimaryLost(u64),
    Answer(usize, Option<(usize, usize)>),
}

#[derive(Clone, Debug)]
enum FuzzEvent {
    Up,
    Refused(Option<i32>, bool),
    Answer(u64, Result<usize, i16>),
    Failed,
}

const SETTINGS: [&str; 4] = [
    "",
    "remote tcp4://10.0.0.3 heartbeat_interval 100ms complaint_count 1 attempts 1 timeout 50ms",
    "remote none friendless stop_timeout 1",
    "remote tcp4://10.0.0.4 tcp4://10.0.0.2 status_timeout 1ms priority 7 complaint_interval 1ms",
];

/// The configurations are parsed only once, because parsing would take most of the test's time.
fn settings(at: usize) -> Resource {
    static ALL: OnceLock<Vec<Resource>> = OnceLock::new();
    ALL.get_or_init(|| SETTINGS.map(resource).into())[at].clone()
}

fn fuzz_event() -> impl Strategy<Value = FuzzEvent> {
    prop_oneof![
        3 => Just(FuzzEvent::Up),
        1 => (prop::option::of(0..200), any::<bool>()).prop_map(|(priority, busy)| FuzzEvent::Refused(priority, busy)),
        4 => (0..6_u64, prop_oneof![4 => (0..7_usize).prop_map(Ok), 1 => any::<i16>().prop_map(Err)])
            .prop_map(|(seq, state)| FuzzEvent::Answer(seq, state)),
        1 => Just(FuzzEvent::Failed),
    ]
}

fn step() -> impl Strategy<Value = FuzzStep> {
    prop_oneof![
        3 => prop_oneof![Just(0), 0..3_000_u64, 0..100_000_u64, 0..10_000_000_000_u64].prop_map(FuzzStep::Wait),
        1 => (0..5_000_u64).prop_map(FuzzStep::Backwards),
        6 => Just(FuzzStep::ToDeadline),
        1 => any::<bool>().prop_map(FuzzStep::End),
        1 => Just(FuzzStep::Leave),
        1 => Just(FuzzStep::Polled),
        2 => Just(FuzzStep::Complaint),
        1 => (0..SETTINGS.len()).prop_map(FuzzStep::Reconfigure),
        1 => Just(FuzzStep::DaemonGone),
        10 => (0..4_usize, 0..4).prop_map(|(at, code)| FuzzStep::HookEnds(at, code)),
        1 => any::<u64>().prop_map(FuzzStep::HookEndsTwice),
        8 => (0..6_usize, fuzz_event()).prop_map(|(link, fuzzed)| FuzzStep::Link(link, fuzzed)),
        2 => (0..5_u64).prop_map(FuzzStep::PrimaryConnects),
        3 => (0..5_u64, any::<u64>()).prop_map(|(link, seq)| FuzzStep::Heartbeat(link, seq)),
        1 => (0..5_u64).prop_map(FuzzStep::PrimaryLost),
        6 => (0..6_usize, prop::option::of((0..4_usize, 0..7_usize))).prop_map(|(poll, known)| FuzzStep::Answer(poll, known)),
    ]
}

/// The worker under test, and a record of what it has done.
struct Fuzz {
    worker: Box<RoleAndWorker>,
    role: Role,
    now: Instant,
    alive: BTreeMap<u64, Hook>,
    ids: BTreeSet<u64>,
    killed: BTreeSet<u64>,
    /// The connection attempts and polls, in order.
    links: Vec<SessionId>,
    up: BTreeSet<SessionId>,
    served: BTreeSet<SessionId>,
    ended: bool,
}

impl Fuzz {
    fn new(role: Role, changed_from: Option<Role>, replaces: bool) -> Self {
        let now = Instant::from_nanos(1_000_000_000_000_000);
        let replaces = replaces.then(|| address(B));
        let resource = settings(0);
        let (worker, actions) = RoleAndWorker::new(
            now,
            RoleSetup { resource: resource.into(), changed_from, replaces, ..role_setup(role, "") },
        );
        let mut fuzz = Self {
            worker,
            role,
            now,
            alive: BTreeMap::new(),
            ids: BTreeSet::new(),
            killed: BTreeSet::new(),
            links: Vec::new(),
            up: BTreeSet::new(),
            served: BTreeSet::new(),
            ended: false,
        };
        fuzz.check(actions, None);
        fuzz
    }

    fn input(&mut self, step: FuzzStep) -> Option<Input> {
        let link = |at: usize| self.links.iter().rev().nth(at).copied().unwrap_or(SessionId(u64::MAX));
        Some(match step {
            FuzzStep::Wait(ms) => {
                self.now = self.now + Duration::from_millis(ms);
                return None;
            }
            FuzzStep::Backwards(ms) => {
                self.now = self.now - Duration::from_millis(ms);
                Input::Timer
            }
            FuzzStep::ToDeadline => {
                self.now = self.worker.next_deadline().unwrap_or(self.now).max(self.now);
                Input::Timer
            }
            FuzzStep::End(hurry) => {
                Input::Call(RoleCall::End { reason: String::new(), successor: hurry.then(|| "a".into()) })
            }
            FuzzStep::Leave => Input::Call(RoleCall::Leave { reason: String::new(), goes_on: false }),
            FuzzStep::Polled => Input::Call(RoleCall::Polled),
            FuzzStep::Complaint => Input::Call(RoleCall::Complaint),
            FuzzStep::Reconfigure(at) => Input::Call(RoleCall::Reconfigure(Box::new(settings(at)))),
            FuzzStep::DaemonGone => Input::DaemonGone,
            FuzzStep::HookEnds(at, code) => {
                let id = *self.alive.keys().nth(at)?;
                self.alive.remove(&id);
                let exit = match code {
                    3 => Exit::Signal(9),
                    code => Exit::Code(code),
                };
                Input::HookExited { id, exit, output: Vec::new() }
            }
            FuzzStep::HookEndsTwice(id) if !self.alive.contains_key(&id) => {
                Input::HookExited { id, exit: Exit::Code(0), output: Vec::new() }
            }
            FuzzStep::HookEndsTwice(_) => return None,
            FuzzStep::Link(at, fuzzed) => {
                let link = link(at);
                let event = match fuzzed {
                    FuzzEvent::Up => {
                        self.up.insert(link);
                        SessionEvent::Up
                    }
                    FuzzEvent::Refused(priority, busy) => {
                        let message = if busy { "Busy: try again." } else { "no" }.to_string();
                        SessionEvent::Refused { message, priority }
                    }
                    FuzzEvent::Answer(seq, state) => {
                        SessionEvent::LegacyReply { seq, state: state.map(|at| State::ALL[at]) }
                    }
                    FuzzEvent::Failed => SessionEvent::Failed("failed".to_string()),
                };
                Input::Link(link, event)
            }
            FuzzStep::PrimaryConnects(at) => {
                let link = SessionId(1 << 32 | at);
                self.served.insert(link);
                Input::Legacy(LegacyInput::PrimaryConnected { link, from: C.to_string() })
            }
            FuzzStep::Heartbeat(at, seq) => {
                Input::Legacy(LegacyInput::Heartbeat { link: SessionId(1 << 32 | at), seq })
            }
            FuzzStep::PrimaryLost(at) => {
                Input::Legacy(LegacyInput::PrimaryLost { link: SessionId(1 << 32 | at), why: String::new() })
            }
            FuzzStep::Answer(at, known) => {
                let answer = known.map(|(role, state)| (Role::ALL[role], State::ALL[state])).ok_or(String::new());
                Input::Legacy(LegacyInput::Polled { link: link(at), answer })
            }
        })
    }

    fn give(&mut self, input: Input) {
        let asked = match &input {
            Input::Legacy(LegacyInput::Heartbeat { link, seq }) => Some((*link, *seq)),
            _ => None,
        };
        let actions = self.worker.handle(self.now, input);
        self.check(actions, asked);
    }

    fn check(&mut self, actions: Vec<Action>, asked: Option<(SessionId, u64)>) {
        for (at, action) in actions.iter().enumerate() {
            match action {
                Action::RunHook(call) => {
                    assert!(self.ids.insert(call.id), "an id comes twice");
                    assert!(call.hook != Hook::Start || self.role == Role::Primary, "only a primary starts");
                    let free: Vec<_> = self.alive.keys().filter(|id| !self.killed.contains(id)).collect();
                    assert!(free.is_empty(), "{} runs beside {free:?}", call.hook);
                    self.alive.insert(call.id, call.hook);
                }
                Action::TerminateHook(id) => assert!(self.ids.contains(id)),
                Action::KillHook(id) => {
                    assert!(self.ids.contains(id));
                    self.killed.insert(*id);
                }
                Action::Connect(link, _) | Action::Legacy(LegacyAction::Poll(link, _)) => {
                    assert!(!self.links.contains(link), "a name of a connection comes twice");
                    assert_eq!(matches!(action, Action::Legacy(LegacyAction::Poll(..))), self.role == Role::Witness);
                    self.links.push(*link);
                }
                Action::Legacy(LegacyAction::SendHeartbeat { link, .. }) => {
                    assert!(self.up.contains(link) && self.role == Role::Primary)
                }
                Action::Legacy(LegacyAction::AnswerHeartbeat { link, seq, .. }) => {
                    assert_eq!(Some((*link, *seq)), asked)
                }
                Action::Disconnect(link) => assert!(self.links.contains(link) || self.served.contains(link)),
                Action::Legacy(LegacyAction::Complain(_)) | Action::Event(Event::Complaining { .. }) => {
                    assert_eq!(self.role, Role::Witness)
                }
                Action::Exit(_) => {
                    assert_eq!(at + 1, actions.len(), "the end comes last");
                    self.ended = true;
                }
                Action::Event(_) | Action::Watch { .. } => {}
                Action::Send(..)
                | Action::Legacy(LegacyAction::Connect(..) | LegacyAction::Disconnect(_))
                | Action::RequestVote(_)
                | Action::Release(_)
                | Action::NoHandOver(_)
                | Action::FenceMyself
                | Action::Reboot => panic!("{action:?} in legacy mode"),
            }
        }
        if !self.ended {
            let deadline = self.worker.next_deadline();
            assert!(deadline.is_none_or(|deadline| deadline > self.now), "a deadline has passed: it would never sleep");
        }
        let Some(RoleMachine { base, .. }) = self.worker.machine.as_deref() else { return };
        assert!(base.finished.is_empty() && base.out.is_empty());
        assert!(
            base.worker.hooks().count() <= MAX_WAITING + 2 * MAX_UNREAPED_FOR_STOP,
            "{}",
            base.worker.hooks().count()
        );
    }

    /// Orders a shutdown, and checks that it completes with no input other than timers and the exits of killed hooks.
    fn finish(&mut self) {
        let end = Input::Call(RoleCall::End { reason: String::new(), successor: None });
        if !self.ended {
            self.give(end);
        }
        let mut steps = 0;
        while !self.ended {
            steps += 1;
            assert!(steps < 10_000, "it does not come to its end");
            if let Some(id) = self.alive.keys().copied().find(|id| self.killed.contains(id)) {
                self.alive.remove(&id);
                self.give(Input::HookExited { id, exit: Exit::Signal(9), output: Vec::new() });
                continue;
            }
            let deadline = self.worker.next_deadline();
            let deadline = deadline.expect("without a deadline it would wait for ever");
            self.now = deadline;
            self.give(Input::Timer);
        }
    }
}

fn role() -> impl Strategy<Value = Role> {
    prop::sample::select(Role::ALL.to_vec())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(250))]

    #[test]
    fn worker_keeps_its_invariants_and_shuts_down_for_any_input(
        role in role(),
        changed_from in prop::option::of(role()),
        replaces in any::<bool>(),
        steps in prop::collection::vec(step(), 0..150),
    ) {
        let mut fuzz = Fuzz::new(role, changed_from, replaces);
        for step in steps {
            if fuzz.ended {
                return Ok(());
            }
            if let Some(input) = fuzz.input(step) {
                fuzz.give(input);
            }
        }
        fuzz.finish();
    }
}
