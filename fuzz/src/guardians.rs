//! The real worker state machines of a daemon. The fuzzer decides when their messages are delivered and when their
//! hooks exit.

use std::collections::{BTreeMap, VecDeque};

use hastmon_core::daemon::{Action, Input, WorkerId};
use hastmon_core::guardian::{self, Guardian, Parting};
use hastmon_core::hooks::{Call, Exit, Hook};
use hastmon_core::supervisor::WorkerExit;
use hastmon_core::time::Instant;

#[derive(Default)]
pub(super) struct Guardians(BTreeMap<WorkerId, Process>);

struct Process {
    /// `None` after the worker has exited.
    guardian: Option<Box<Guardian>>,
    has_lease: bool,
    runs: bool,
    prolonged: Option<Instant>,
    calls: VecDeque<Call>,
    unheard: VecDeque<Input>,
}

impl Guardians {
    pub(super) fn ids(&self) -> Vec<WorkerId> {
        self.0.keys().copied().collect()
    }

    /// Executes the daemon actions that concern workers.
    pub(super) fn carry_out(&mut self, now: Instant, action: &Action) {
        match action {
            Action::StartWorker { id, charge } => {
                assert!(charge.resource.key.is_none(), "a guardian knows a key");
                let (guardian, actions) = Guardian::new(now, (**charge).clone(), None, false);
                let (calls, unheard) = (VecDeque::new(), [Input::WorkerStarted(*id, 4711)].into());
                let mut new = Process {
                    guardian: Some(guardian),
                    has_lease: charge.in_haste,
                    runs: false,
                    prolonged: None,
                    calls,
                    unheard,
                };
                new.carry_out(now, *id, actions);
                assert!(self.0.insert(*id, new).is_none());
            }
            Action::Brief(id, brief) => self.of(*id).tell(now, *id, guardian::Input::Brief(brief.clone())),
            Action::Deadline(id, until) => self.of(*id).prolonged = Some(*until),
            Action::KillWorker(id) => self.of(*id).exit(*id, WorkerExit::Signal(9)),
            _ => {}
        }
    }

    fn of(&mut self, id: WorkerId) -> &mut Process {
        self.0.get_mut(&id).expect("a worker that lives")
    }

    pub(super) fn next_deadline(&self, id: WorkerId) -> Option<Instant> {
        self.0.get(&id)?.guardian.as_ref()?.next_deadline()
    }

    pub(super) fn remove(&mut self, id: WorkerId) {
        self.0.remove(&id);
    }

    /// The next input for the daemon from one worker. If none is queued, its oldest hook run exits: with `code`, or
    /// else as a working script would.
    pub(super) fn hear(&mut self, now: Instant, id: WorkerId, code: Option<i32>) -> Option<Input> {
        let process = self.0.get_mut(&id)?;
        process.tell(now, id, guardian::Input::Timer);
        while process.unheard.is_empty() {
            let call = process.calls.pop_front()?;
            let exit = Exit::Code(code.unwrap_or((call.hook == Hook::Status && !process.runs).into()));
            process.runs = call.hook == Hook::Start || (process.runs && !matches!(call.hook, Hook::Stop | Hook::Kill));
            process.tell(now, id, guardian::Input::HookExited { id: call.id, exit, output: Vec::new() });
        }
        let heard = process.unheard.pop_front();
        if matches!(heard, Some(Input::WorkerExited(..))) {
            self.remove(id);
        }
        heard
    }

    pub(super) fn hear_any(&mut self, now: Instant) -> Option<Input> {
        self.ids().into_iter().find_map(|id| self.hear(now, id, None))
    }
}

impl Process {
    fn tell(&mut self, now: Instant, id: WorkerId, input: guardian::Input) {
        let actions = self.guardian.as_mut().map(|guardian| guardian.handle(now, self.prolonged, input));
        self.carry_out(now, id, actions.unwrap_or_default());
    }

    fn carry_out(&mut self, now: Instant, id: WorkerId, actions: Vec<guardian::Action>) {
        for action in actions {
            match action {
                guardian::Action::Tell(account) => self.unheard.push_back(Input::Account(id, account)),
                guardian::Action::RunHook(call) => {
                    let permit = self.guardian.as_ref().and_then(|guardian| guardian.permit());
                    let may_start = !self.has_lease || permit.is_some_and(|permit| now < permit.until);
                    assert!(call.hook != Hook::Start || may_start, "start without the lease");
                    self.calls.push_back(call);
                }
                guardian::Action::Exit => self.exit(id, WorkerExit::Farewell(Parting::Done.into())),
                _ => {}
            }
        }
    }

    fn exit(&mut self, id: WorkerId, exit: WorkerExit) {
        self.unheard.extend(self.guardian.take().map(|_| Input::WorkerExited(id, exit)));
    }
}
