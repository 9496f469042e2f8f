//! A role machine and its worker, combined into one state machine. Requests, deadlines and reports pass between them
//! without delay. The fuzz target `worker` also includes this file.

extern crate alloc;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use super::machines::config::Address;
use super::machines::event::Event;
use super::machines::hooks::{Exit, HookRun};
use super::machines::lease::{Release, VoteRequest};
use super::machines::role::{
    self, ExitReason, LegacyAction, LegacyInput, RoleMachine, RoleSetup, SessionEvent, SessionId,
};
use super::machines::time::{Duration, Instant};
use super::machines::wire::peer::PeerMessage;
use super::machines::worker::{self, Worker, WorkerReport, WorkerSetup};
use super::role_commands::RoleCall;

/// Maximum number of worker reports that one input may cause; more indicates an endless exchange.
const MAX_REPORTS: usize = 100;

/// An input to the role machine or the worker.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Timer,
    Call(RoleCall),
    /// A session event, in whichever protocol is in use.
    Link(SessionId, SessionEvent),
    Legacy(LegacyInput),
    /// The daemon is gone, and the role machine with it.
    DaemonGone,
    Dismissed,
    HookExited {
        id: u64,
        exit: Exit,
        output: Vec<String>,
    },
    FenceExited(Exit, Vec<String>),
    Monitoring(Duration),
    ChangeDetected,
}

/// An external action of the role machine or the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Connect(SessionId, Address),
    Send(SessionId, PeerMessage),
    Disconnect(SessionId),
    Legacy(LegacyAction),
    RequestVote(VoteRequest),
    Release(Release),
    NoHandOver(String),
    Event(Event),
    RunHook(HookRun),
    TerminateHook(u64),
    KillHook(u64),
    Watch { runs: bool },
    FenceMyself,
    Reboot,
    Exit(ExitReason),
}

#[derive(Debug)]
pub(crate) struct RoleAndWorker {
    pub(crate) machine: Option<Box<RoleMachine>>,
    pub(crate) worker: Box<Worker>,
    has_lease: bool,
    extended_until: Option<Instant>,
    reports: VecDeque<WorkerReport>,
    has_exited: bool,
    out: Vec<Action>,
}

impl RoleAndWorker {
    pub(crate) fn new(now: Instant, role_setup: RoleSetup) -> (Box<Self>, Vec<Action>) {
        let (setup, has_lease) = (role_setup.worker_setup(), role_setup.lease.is_some());
        let mut machine = RoleMachine::new(now, role_setup);
        let (first_request, wanted) = (machine.first_request(), machine.finish_step());
        let (worker, done) = Worker::new(now, WorkerSetup { first_request, ..setup }, None, false);
        let (machine, (extended_until, reports, out)) = (Some(machine), Default::default());
        let mut combined =
            Box::new(Self { machine, worker, has_lease, extended_until, reports, has_exited: false, out });
        combined.run_worker_actions(done);
        combined.run_machine_actions(now, wanted);
        let actions = combined.settle(now);
        (combined, actions)
    }

    pub(crate) fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        match input {
            Input::Timer => self.drive_machine(now, |_| {}),
            Input::Call(order) => self.drive_machine(now, |machine| order.apply(machine)),
            Input::Link(id, event) if self.has_lease => {
                self.drive_machine(now, |machine| machine.on_session(id, event))
            }
            Input::Link(id, event) => {
                self.drive_machine(now, |machine| machine.on_legacy(LegacyInput::Link(id, event)))
            }
            Input::Legacy(message) => self.drive_machine(now, |machine| machine.on_legacy(message)),
            Input::DaemonGone if self.machine.take().is_none() => {}
            Input::DaemonGone => self.drive_worker(now, worker::Input::DaemonGone),
            Input::Dismissed => self.drive_worker(now, worker::Input::Dismissed),
            Input::HookExited { id, exit, output } => {
                self.drive_worker(now, worker::Input::HookExited { id, exit, output });
            }
            Input::FenceExited(exit, output) => self.drive_worker(now, worker::Input::FenceExited(exit, output)),
            Input::Monitoring(span) => self.drive_worker(now, worker::Input::Monitoring(span)),
            Input::ChangeDetected => self.drive_worker(now, worker::Input::ChangeDetected),
        }
        self.settle(now)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        [self.machine_deadline(), self.worker.next_deadline(), self.worker.permit_expiry()].into_iter().flatten().min()
    }

    fn machine_deadline(&self) -> Option<Instant> {
        self.machine.as_ref()?.next_deadline()
    }

    fn settle(&mut self, now: Instant) -> Vec<Action> {
        self.drive_worker(now, worker::Input::Timer);
        if self.reports.is_empty() && self.machine_deadline().is_some_and(|at| at <= now) {
            self.drive_machine(now, |_| {});
        }
        for _ in 0..MAX_REPORTS {
            let Some(report) = self.reports.pop_front() else { break };
            self.drive_machine(now, |machine| machine.on_report(report));
        }
        assert!(self.reports.is_empty(), "{:?}", self.reports);
        if self.has_exited {
            let reason = self.machine.as_ref().and_then(|machine| machine.exit_reason().cloned());
            self.out.push(Action::Exit(reason.unwrap_or(ExitReason::Requested)));
        }
        core::mem::take(&mut self.out)
    }

    fn drive_machine(&mut self, now: Instant, change: impl FnOnce(&mut RoleMachine)) {
        let Some(machine) = self.machine.as_mut().and_then(|machine| machine.begin_step(now)) else { return };
        change(machine);
        let wanted = machine.finish_step();
        self.run_machine_actions(now, wanted);
    }

    fn drive_worker(&mut self, now: Instant, input: worker::Input) {
        if !self.has_exited {
            let done = self.worker.handle(now, self.extended_until, input);
            self.run_worker_actions(done);
        }
    }

    fn run_machine_actions(&mut self, now: Instant, wanted: Vec<role::Action>) {
        let mut requests = Vec::new();
        for action in wanted {
            match action {
                role::Action::WorkerRequest(request) => requests.push(request),
                role::Action::Deadline(until) => self.extended_until = Some(until),
                role::Action::Connect(id, to) | role::Action::Legacy(LegacyAction::Connect(id, to)) => {
                    self.out.push(Action::Connect(id, to));
                }
                role::Action::Disconnect(id) | role::Action::Legacy(LegacyAction::Disconnect(id)) => {
                    self.out.push(Action::Disconnect(id));
                }
                role::Action::Send(id, message) => self.out.push(Action::Send(id, message)),
                role::Action::Legacy(action) => self.out.push(Action::Legacy(action)),
                role::Action::RequestVote(ask) => self.out.push(Action::RequestVote(ask)),
                role::Action::Release(release) => self.out.push(Action::Release(release)),
                role::Action::RefuseHandover(why) => self.out.push(Action::NoHandOver(why)),
                role::Action::CountStatus(_) | role::Action::Hurry(_) => {}
                role::Action::Event(event) => self.out.push(Action::Event(event)),
            }
        }
        requests.into_iter().for_each(|request| self.drive_worker(now, worker::Input::Request(request)));
    }

    fn run_worker_actions(&mut self, done: Vec<worker::Action>) {
        for action in done {
            match action {
                worker::Action::Report(report) => self.reports.push_back(report),
                worker::Action::Exit => self.has_exited = true,
                worker::Action::RunHook(call) => self.out.push(Action::RunHook(call)),
                worker::Action::TerminateHook(id) => self.out.push(Action::TerminateHook(id)),
                worker::Action::KillHook(id) => self.out.push(Action::KillHook(id)),
                worker::Action::Monitor { runs } => self.out.push(Action::Watch { runs }),
                worker::Action::CutOff(_) => {}
                worker::Action::FenceSelf => self.out.push(Action::FenceMyself),
                worker::Action::Reboot => self.out.push(Action::Reboot),
                worker::Action::Event(event) => self.out.push(Action::Event(event)),
            }
        }
    }
}
