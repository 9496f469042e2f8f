//! A role machine and its worker, combined into one state machine. Requests, deadlines and reports pass between them
//! without delay. The fuzz target `worker` also includes this file.

extern crate alloc;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use super::machines::config::Address;
use super::machines::event::Event;
use super::machines::guardian::{self, Account, Charge, Guardian};
use super::machines::hooks::{Call, Exit};
use super::machines::lease::{Ask, Release};
use super::machines::tenure::{
    self, Assignment, Farewell, OriginalAction, OriginalInput, SessionEvent, SessionId, Tenure,
};
use super::machines::time::{Duration, Instant};
use super::machines::wire::peer::Said;
use super::orders::Order;

/// Maximum number of worker reports that one input may cause; more indicates an endless exchange.
const MAX_ACCOUNTS: usize = 100;

/// An input to the role machine or the worker.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    Timer,
    Order(Order),
    /// A session event, in whichever protocol is in use.
    Link(SessionId, SessionEvent),
    Original(OriginalInput),
    /// The daemon is gone, and the role machine with it.
    DaemonGone,
    Dismissed,
    HookExited {
        id: u64,
        exit: Exit,
        output: Vec<String>,
    },
    FenceExited(Exit, Vec<String>),
    Watched(Duration),
    Noticed,
}

/// An external action of the role machine or the worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Connect(SessionId, Address),
    Say(SessionId, Said),
    Disconnect(SessionId),
    Original(OriginalAction),
    Ask(Ask),
    Release(Release),
    NoHandOver(String),
    Event(Event),
    RunHook(Call),
    TerminateHook(u64),
    KillHook(u64),
    Watch { runs: bool },
    FenceMyself,
    Reboot,
    Exit(Farewell),
}

#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) tenure: Option<Box<Tenure>>,
    pub(crate) guardian: Box<Guardian>,
    has_lease: bool,
    prolonged: Option<Instant>,
    accounts: VecDeque<Account>,
    has_exited: bool,
    out: Vec<Action>,
}

impl Worker {
    pub(crate) fn new(now: Instant, assignment: Assignment) -> (Box<Self>, Vec<Action>) {
        let (charge, has_lease) = (assignment.charge(), assignment.lease.is_some());
        let mut tenure = Tenure::new(now, assignment);
        let (first, wanted) = (tenure.first_brief(), tenure.finish_turn());
        let (guardian, done) = Guardian::new(now, Charge { first, ..charge }, None, false);
        let (tenure, (prolonged, accounts, out)) = (Some(tenure), Default::default());
        let mut worker = Box::new(Self { tenure, guardian, has_lease, prolonged, accounts, has_exited: false, out });
        worker.for_guardian(done);
        worker.for_tenure(now, wanted);
        let actions = worker.settle(now);
        (worker, actions)
    }

    pub(crate) fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        match input {
            Input::Timer => self.tell_tenure(now, |_| {}),
            Input::Order(order) => self.tell_tenure(now, |tenure| order.call(tenure)),
            Input::Link(id, event) if self.has_lease => self.tell_tenure(now, |tenure| tenure.on_session(id, event)),
            Input::Link(id, event) => {
                self.tell_tenure(now, |tenure| tenure.on_original(OriginalInput::Link(id, event)))
            }
            Input::Original(said) => self.tell_tenure(now, |tenure| tenure.on_original(said)),
            Input::DaemonGone if self.tenure.take().is_none() => {}
            Input::DaemonGone => self.tell_guardian(now, guardian::Input::DaemonGone),
            Input::Dismissed => self.tell_guardian(now, guardian::Input::Dismissed),
            Input::HookExited { id, exit, output } => {
                self.tell_guardian(now, guardian::Input::HookExited { id, exit, output });
            }
            Input::FenceExited(exit, output) => self.tell_guardian(now, guardian::Input::FenceExited(exit, output)),
            Input::Watched(span) => self.tell_guardian(now, guardian::Input::Watched(span)),
            Input::Noticed => self.tell_guardian(now, guardian::Input::Noticed),
        }
        self.settle(now)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        [self.tenure_deadline(), self.guardian.next_deadline(), self.guardian.permit_ends()].into_iter().flatten().min()
    }

    fn tenure_deadline(&self) -> Option<Instant> {
        self.tenure.as_ref()?.next_deadline()
    }

    fn settle(&mut self, now: Instant) -> Vec<Action> {
        self.tell_guardian(now, guardian::Input::Timer);
        if self.accounts.is_empty() && self.tenure_deadline().is_some_and(|at| at <= now) {
            self.tell_tenure(now, |_| {});
        }
        for _ in 0..MAX_ACCOUNTS {
            let Some(account) = self.accounts.pop_front() else { break };
            self.tell_tenure(now, |tenure| tenure.on_account(account));
        }
        assert!(self.accounts.is_empty(), "{:?}", self.accounts);
        if self.has_exited {
            let farewell = self.tenure.as_ref().and_then(|tenure| tenure.farewell().cloned());
            self.out.push(Action::Exit(farewell.unwrap_or(Farewell::AsOrdered)));
        }
        core::mem::take(&mut self.out)
    }

    fn tell_tenure(&mut self, now: Instant, change: impl FnOnce(&mut Tenure)) {
        let Some(tenure) = self.tenure.as_mut().and_then(|tenure| tenure.attend(now)) else { return };
        change(tenure);
        let wanted = tenure.finish_turn();
        self.for_tenure(now, wanted);
    }

    fn tell_guardian(&mut self, now: Instant, input: guardian::Input) {
        if !self.has_exited {
            let done = self.guardian.handle(now, self.prolonged, input);
            self.for_guardian(done);
        }
    }

    fn for_tenure(&mut self, now: Instant, wanted: Vec<tenure::Action>) {
        let mut briefs = Vec::new();
        for action in wanted {
            match action {
                tenure::Action::Brief(brief) => briefs.push(brief),
                tenure::Action::Deadline(until) => self.prolonged = Some(until),
                tenure::Action::Connect(id, to) | tenure::Action::Original(OriginalAction::Connect(id, to)) => {
                    self.out.push(Action::Connect(id, to));
                }
                tenure::Action::Disconnect(id) | tenure::Action::Original(OriginalAction::Disconnect(id)) => {
                    self.out.push(Action::Disconnect(id));
                }
                tenure::Action::Say(id, said) => self.out.push(Action::Say(id, said)),
                tenure::Action::Original(action) => self.out.push(Action::Original(action)),
                tenure::Action::Ask(ask) => self.out.push(Action::Ask(ask)),
                tenure::Action::Release(release) => self.out.push(Action::Release(release)),
                tenure::Action::NoHandOver(why) => self.out.push(Action::NoHandOver(why)),
                tenure::Action::Count(_) => {}
                tenure::Action::Event(event) => self.out.push(Action::Event(event)),
            }
        }
        briefs.into_iter().for_each(|brief| self.tell_guardian(now, guardian::Input::Brief(brief)));
    }

    fn for_guardian(&mut self, done: Vec<guardian::Action>) {
        for action in done {
            match action {
                guardian::Action::Tell(account) => self.accounts.push_back(account),
                guardian::Action::Exit => self.has_exited = true,
                guardian::Action::RunHook(call) => self.out.push(Action::RunHook(call)),
                guardian::Action::TerminateHook(id) => self.out.push(Action::TerminateHook(id)),
                guardian::Action::KillHook(id) => self.out.push(Action::KillHook(id)),
                guardian::Action::Watch { runs } => self.out.push(Action::Watch { runs }),
                guardian::Action::FenceMyself => self.out.push(Action::FenceMyself),
                guardian::Action::Reboot => self.out.push(Action::Reboot),
                guardian::Action::Event(event) => self.out.push(Action::Event(event)),
            }
        }
    }
}
