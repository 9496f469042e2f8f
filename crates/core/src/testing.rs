//! Test harnesses for the state machines: a role machine with its worker, or a main daemon, on a virtual clock.

extern crate std;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};

use crate as machines;
use crate::config::{Address, Config, NodeName, Resource, load};
use crate::event::Event;
use crate::hooks::{Exit, Hook, HookRun};
use crate::legacy::action::LegacyAction;
use crate::legacy::input::LegacyInput;
use crate::node::{self, Client, ConnId, Daemon, PeerProtocol, WorkerId};
use crate::resource::WorkerExit;
use crate::role::{ExitReason, RoleSetup, SessionEvent, SessionId};
use crate::testing::role_commands::RoleCall;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::nv::List;
use crate::wire::request::{Request, Via};
use crate::wire::v0_session::LegacyReply;
use worker::{Action, Input, RoleAndWorker};

mod daemon;
pub(crate) mod lease;
pub(crate) mod net;
pub(crate) mod role_commands;
pub(crate) mod supervised;
pub(crate) mod worker;

pub(crate) use daemon::DaemonBench;

/// The first remote of node `a`, on which every test runs. Both `B` and `C` may be primary.
pub(crate) const B: &str = "tcp4://10.0.0.2";
pub(crate) const C: &str = "tcp4://10.0.0.3";
/// The address of a witness, which is only a friend.
pub(crate) const WITNESS: &str = "10.0.0.9";
pub(crate) const RESOURCE: &str = "r";

/// Returns the setup of a newly started role in legacy mode, for a resource with these settings.
pub(crate) fn role_setup(role: Role, settings: &str) -> RoleSetup {
    let resource = resource(settings);
    RoleSetup {
        node: "a".to_string(),
        resource: resource.into(),
        role,
        changed_from: None,
        replaces: None,
        lease: None,
        uses_lease: false,
        is_stop_retry: false,
        sheds_load: true,
        adopted: None,
    }
}

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) const fn s(s: u64) -> Duration {
    Duration::from_secs(s)
}

pub(crate) fn address(text: &str) -> Address {
    text.parse().unwrap()
}

/// Builds the configuration of node `a`: heartbeat 1 s, `complaint_count` 3 and timeout 2 s, unless `settings` override
/// them. The word `friendless` removes the friends. Settings after a `|` are placed outside the resource.
pub(crate) fn config(settings: &str) -> Config {
    let friendless = settings.contains("friendless");
    let settings = settings.replace("friendless", "");
    let base = [
        ("heartbeat_interval", "1"),
        ("timeout", "2"),
        ("start_timeout", "60"),
        ("stop_timeout", "10"),
        ("lease", "3h"),
        ("status_timeout", "5"),
        ("hook_timeout", "20"),
        ("exec", "/r"),
        ("friends", WITNESS),
    ];
    let sets = |name: &str| settings.split_whitespace().any(|token| token == name);
    let mut inside = String::new();
    for (name, value) in base {
        let is_left_out = sets(name) || (friendless && name == "friends");
        if !is_left_out {
            inside += &format!("{name} {value}\n");
        }
    }
    let remotes = if sets("remote") { String::new() } else { format!("remote {B} {C}") };
    let (here, around) = settings.split_once('|').unwrap_or((&settings, ""));
    config_of(&format!("{around}\nresource {RESOURCE} {{ {inside}\n on a {{ {remotes} {here} }} }}"))
}

pub(crate) fn config_of(text: &str) -> Config {
    let outcome = load(text, &NodeName::new("a").unwrap());
    let messages: Vec<String> = outcome.diagnostics.iter().map(|diagnostic| diagnostic.render("f", text)).collect();
    outcome.config.unwrap_or_else(|| panic!("{}", messages.join("\n")))
}

pub(crate) fn resource(settings: &str) -> Resource {
    config(settings).resources.remove(0)
}

pub(crate) const START: Instant = Instant::from_nanos(1_000_000_000_000);

/// A simulated script whose hooks take no time.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) runs: bool,
    pub(crate) start_works: bool,
    pub(crate) stop_works: bool,
    /// The exit code of `status` when the resource is not running.
    pub(crate) stopped: i32,
}

impl Script {
    pub(crate) const GOOD: Self = Self { runs: false, start_works: true, stop_works: true, stopped: 1 };

    fn exit_of(&mut self, hook: Hook) -> Exit {
        Exit::Code(match hook {
            Hook::Start if self.start_works => {
                self.runs = true;
                0
            }
            Hook::Stop | Hook::Kill if self.stop_works => {
                self.runs = false;
                0
            }
            Hook::Start | Hook::Stop | Hook::Kill => 1,
            Hook::Status if self.runs => 0,
            Hook::Status => self.stopped,
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => 0,
        })
    }
}

/// A role machine and its worker on a virtual clock.
pub(crate) struct Bench {
    pub(crate) worker: Box<RoleAndWorker>,
    pub(crate) now: Instant,
    /// The actions that the test has not consumed yet, each with the time since the start.
    pub(crate) actions: Vec<(Duration, Action)>,
    /// The script that finishes every hook at once. Without it, the test finishes them.
    pub(crate) script: Option<Script>,
    pub(crate) running: Vec<HookRun>,
    pub(crate) exit_reason: Option<ExitReason>,
}

impl Bench {
    /// Creates a bench on which the test finishes each hook.
    pub(crate) fn new(role: Role, settings: &str) -> Self {
        Self::of(role_setup(role, settings), None)
    }

    /// Creates a bench on which hooks finish at once.
    pub(crate) fn with_script(role: Role, settings: &str) -> Self {
        Self::of(role_setup(role, settings), Some(Script::GOOD))
    }

    pub(crate) fn of(setup: RoleSetup, script: Option<Script>) -> Self {
        let (worker, actions) = RoleAndWorker::new(START, setup);
        let mut bench =
            Self { worker, now: START, actions: Vec::new(), script, running: Vec::new(), exit_reason: None };
        bench.record(actions);
        bench.play();
        bench
    }

    pub(crate) fn since_start(&self) -> Duration {
        self.now.since(START)
    }

    fn record(&mut self, actions: Vec<Action>) {
        for action in actions {
            assert_eq!(self.exit_reason, None, "it does something after its end: {action:?}");
            match &action {
                Action::RunHook(call) => self.running.push(call.clone()),

                Action::Exit(reason) => self.exit_reason = Some(reason.clone()),
                _ => {}
            }
            self.actions.push((self.since_start(), action));
        }
        let deadline = self.worker.next_deadline();
        let ended = self.exit_reason.is_some();
        assert!(ended || deadline.is_none_or(|deadline| deadline > self.now), "the deadline has passed");
    }

    fn play(&mut self) {
        while self.exit_reason.is_none()
            && let Some(script) = &mut self.script
            && let Some(call) = self.running.first().cloned()
        {
            let exit = script.exit_of(call.hook);
            self.exited(call.id, exit);
        }
    }

    pub(crate) fn give(&mut self, input: Input) {
        let actions = self.worker.handle(self.now, input);
        self.record(actions);
        self.play();
    }

    pub(crate) fn order(&mut self, order: RoleCall) {
        self.give(Input::Call(order));
    }

    pub(crate) fn end(&mut self) {
        self.order(RoleCall::End { reason: "the test is over".to_string(), successor: None });
    }

    fn exited(&mut self, id: u64, exit: Exit) {
        self.running.retain(|call| call.id != id);
        let actions = self.worker.handle(self.now, Input::HookExited { id, exit, output: Vec::new() });
        self.record(actions);
    }

    /// Advances the clock, and fires each timer on time.
    pub(crate) fn wait(&mut self, span: Duration) {
        let until = self.now + span;
        while self.exit_reason.is_none()
            && let Some(deadline) = self.worker.next_deadline().filter(|deadline| *deadline <= until)
        {
            self.now = deadline;
            self.give(Input::Timer);
        }
        self.now = until;
    }

    /// Advances the clock without firing any timer.
    pub(crate) fn freeze(&mut self, span: Duration) {
        self.now = self.now + span;
    }

    /// Returns the running hook that was started last.
    pub(crate) fn runs(&self) -> Option<Hook> {
        self.running.last().map(|call| call.hook)
    }

    /// Checks that `hook` is running, and finishes it with this exit code.
    pub(crate) fn ends(&mut self, hook: Hook, code: i32) {
        assert_eq!(self.runs(), Some(hook));
        let call = self.running.last().unwrap().id;
        self.exited(call, Exit::Code(code));
    }

    pub(crate) fn is_signalled(&mut self, signal: i32) {
        let call = self.running.last().unwrap().id;
        self.exited(call, Exit::Signal(signal));
    }

    /// Takes the actions since the last check, in order.
    pub(crate) fn take(&mut self) -> Vec<Action> {
        self.actions.drain(..).map(|(_, action)| action).collect()
    }

    /// Takes the hooks started since the last check, each with the time since the start.
    pub(crate) fn hooks(&mut self) -> Vec<(Duration, Hook)> {
        let hook = |(at, action)| match action {
            Action::RunHook(call) => Some((at, call.hook)),
            _ => None,
        };
        self.actions.drain(..).filter_map(hook).collect()
    }

    /// Returns how often a hook was started since the last check.
    pub(crate) fn calls(&mut self, hook: Hook) -> usize {
        self.hooks().iter().filter(|(_, called)| *called == hook).count()
    }

    /// Takes the events logged since the last check.
    pub(crate) fn events(&mut self) -> Vec<Event> {
        let event = |action| match action {
            Action::Event(event) => Some(event),
            _ => None,
        };
        self.take().into_iter().filter_map(event).collect()
    }

    pub(crate) fn machine(&self) -> &crate::role::RoleMachine {
        self.worker.machine.as_ref().unwrap()
    }

    pub(crate) fn state(&self) -> State {
        self.machine().state()
    }

    /// Returns the latest connection attempt or poll for a remote node.
    pub(crate) fn link(&self, remote: &str) -> SessionId {
        let link = |(_, action): &(Duration, Action)| match action {
            Action::Connect(link, to) | Action::Legacy(LegacyAction::Poll(link, to)) if *to == address(remote) => {
                Some(*link)
            }
            _ => None,
        };
        self.actions.iter().rev().find_map(link).unwrap_or_else(|| panic!("nobody connects to {remote}"))
    }

    pub(crate) fn session_event(&mut self, link: SessionId, event: SessionEvent) {
        self.give(Input::Link(link, event));
    }

    /// Completes the connection to a secondary and answers its first heartbeat.
    pub(crate) fn connect(&mut self, remote: &str, state: State) -> SessionId {
        let link = self.link(remote);
        self.session_event(link, SessionEvent::Up);
        self.answer(link, 1, state);
        link
    }

    pub(crate) fn refuse(&mut self, remote: &str, message: &str, priority: Option<i32>) {
        let link = self.link(remote);
        self.session_event(link, SessionEvent::Refused { message: message.to_string(), priority });
    }

    pub(crate) fn fail(&mut self, remote: &str) {
        let link = self.link(remote);
        self.session_event(link, SessionEvent::Failed("no answer".to_string()));
    }

    pub(crate) fn answer(&mut self, link: SessionId, seq: u64, state: State) {
        self.session_event(link, SessionEvent::LegacyReply { seq, state: Ok(state) });
    }

    /// Advances the clock while answering the heartbeats on these connections.
    pub(crate) fn wait_connected(&mut self, span: Duration, links: &[(SessionId, State)]) {
        let until = self.now + span;
        while self.now < until {
            let step = self.worker.next_deadline().map_or(until, |deadline| deadline.min(until));
            self.wait(step.since(self.now));
            for (link, state) in links {
                if let Some(seq) = self.last_heartbeat(*link) {
                    self.answer(*link, seq, *state);
                }
            }
        }
    }

    pub(crate) fn last_heartbeat(&self, link: SessionId) -> Option<u64> {
        self.actions.iter().rev().find_map(|(_, action)| match action {
            Action::Legacy(LegacyAction::SendHeartbeat { link: on, seq, .. }) if *on == link => Some(*seq),
            _ => None,
        })
    }

    /// Delivers the result of a witness's poll.
    pub(crate) fn polled(&mut self, remote: &str, answer: Result<(Role, State), &str>) {
        let link = self.link(remote);
        self.give(Input::Legacy(LegacyInput::Polled { link, answer: answer.map_err(ToString::to_string) }));
    }

    pub(crate) fn heartbeat(&mut self, link: u64, seq: u64) {
        self.give(Input::Legacy(LegacyInput::Heartbeat { link: SessionId(link), seq }));
    }

    pub(crate) fn primary_connects(&mut self, link: u64) {
        self.give(Input::Legacy(LegacyInput::PrimaryConnected { link: SessionId(link), from: B.to_string() }));
    }
}
