//! The real worker state machines of a daemon. The fuzzer decides when their messages are delivered and when their
//! hooks exit.

use std::collections::{BTreeMap, VecDeque};

use hastmon_core::hooks::{Exit, Hook, HookRun};
use hastmon_core::node::{Action, Input, WorkerId};
use hastmon_core::resource::WorkerExit;
use hastmon_core::time::Instant;
use hastmon_core::worker::{self, OrderlyExit, Worker};

#[derive(Default)]
pub(super) struct Workers(BTreeMap<WorkerId, FuzzWorker>);

struct FuzzWorker {
    /// `None` after the worker has exited.
    worker: Option<Box<Worker>>,
    has_lease: bool,
    runs: bool,
    extended_until: Option<Instant>,
    hook_runs: VecDeque<HookRun>,
    outbox: VecDeque<Input>,
}

impl Workers {
    pub(super) fn ids(&self) -> Vec<WorkerId> {
        self.0.keys().copied().collect()
    }

    /// Executes the daemon actions that concern workers.
    pub(super) fn execute(&mut self, now: Instant, action: &Action) {
        match action {
            Action::StartWorker { id, setup } => {
                assert!(setup.resource.key.is_none(), "a worker has a key");
                let (worker, actions) = Worker::new(now, (**setup).clone(), None, false);
                let (hook_runs, outbox) = (VecDeque::new(), [Input::WorkerStarted(*id, 4711)].into());
                let mut new = FuzzWorker {
                    worker: Some(worker),
                    has_lease: setup.uses_lease,
                    runs: false,
                    extended_until: None,
                    hook_runs,
                    outbox,
                };
                new.execute(now, *id, actions);
                assert!(self.0.insert(*id, new).is_none());
            }
            Action::SendToWorker(id, request) => {
                self.process(*id).handle(now, *id, worker::Input::Request(request.clone()))
            }
            Action::Deadline(id, until) => self.process(*id).extended_until = Some(*until),
            Action::KillWorker(id) => self.process(*id).exit(*id, WorkerExit::Signal(9)),
            _ => {}
        }
    }

    fn process(&mut self, id: WorkerId) -> &mut FuzzWorker {
        self.0.get_mut(&id).expect("a worker that lives")
    }

    pub(super) fn next_deadline(&self, id: WorkerId) -> Option<Instant> {
        self.0.get(&id)?.worker.as_ref()?.next_deadline()
    }

    pub(super) fn remove(&mut self, id: WorkerId) {
        self.0.remove(&id);
    }

    /// The next input for the daemon from one worker. If none is queued, its oldest hook run exits: with `code`, or
    /// else as a working script would.
    pub(super) fn receive(&mut self, now: Instant, id: WorkerId, code: Option<i32>) -> Option<Input> {
        let process = self.0.get_mut(&id)?;
        process.handle(now, id, worker::Input::Timer);
        while process.outbox.is_empty() {
            let run = process.hook_runs.pop_front()?;
            let exit = Exit::Code(code.unwrap_or((run.hook == Hook::Status && !process.runs).into()));
            process.runs = run.hook == Hook::Start || (process.runs && !matches!(run.hook, Hook::Stop | Hook::Kill));
            process.handle(now, id, worker::Input::HookExited { id: run.id, exit, output: Vec::new() });
        }
        let input = process.outbox.pop_front();
        if matches!(input, Some(Input::WorkerExited(..))) {
            self.remove(id);
        }
        input
    }

    pub(super) fn receive_any(&mut self, now: Instant) -> Option<Input> {
        self.ids().into_iter().find_map(|id| self.receive(now, id, None))
    }
}

impl FuzzWorker {
    fn handle(&mut self, now: Instant, id: WorkerId, input: worker::Input) {
        let actions = self.worker.as_mut().map(|worker| worker.handle(now, self.extended_until, input));
        self.execute(now, id, actions.unwrap_or_default());
    }

    fn execute(&mut self, now: Instant, id: WorkerId, actions: Vec<worker::Action>) {
        for action in actions {
            match action {
                worker::Action::Report(report) => self.outbox.push_back(Input::WorkerReport(id, report)),
                worker::Action::RunHook(run) => {
                    let permit = self.worker.as_ref().and_then(|worker| worker.permit());
                    let may_start = !self.has_lease || permit.is_some_and(|permit| now < permit.until);
                    assert!(run.hook != Hook::Start || may_start, "start without the lease");
                    self.hook_runs.push_back(run);
                }
                worker::Action::Exit => self.exit(id, WorkerExit::Orderly(OrderlyExit::Done.into())),
                _ => {}
            }
        }
    }

    fn exit(&mut self, id: WorkerId, exit: WorkerExit) {
        self.outbox.extend(self.worker.take().map(|_| Input::WorkerExited(id, exit)));
    }
}
