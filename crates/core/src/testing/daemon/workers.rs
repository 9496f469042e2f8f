//! The workers and the script of the daemon bench. The daemon learns of a worker's exit only when the test says so.

use super::*;
use crate::worker::{self, OrderlyExit, Permit, WaitingWorker, Worker, WorkerCommand, WorkerSetup};

#[derive(Default)]
pub(crate) struct Host {
    workers: Vec<BenchWorker>,
    /// If set, workers start only when the test says so.
    pub(crate) is_late: bool,
    /// A hook that does not finish by itself.
    pub(crate) hangs: Option<Hook>,
    /// If set, a hanging hook also ignores signals.
    pub(crate) ignores_signals: bool,
    /// Hooks that have no effect and finish with the given exit and output.
    pub(crate) answers: Vec<(Hook, Exit, Vec<String>)>,
    /// The resources that run here.
    pub(crate) running: BTreeSet<String>,
    /// The hooks started since the last check.
    pub(crate) hooks: Vec<Hook>,
}

struct BenchWorker {
    id: Option<WorkerId>,
    setup: WorkerSetup,
    machine: Option<Box<Worker>>,
    extended_until: Option<Instant>,
    call: Option<HookRun>,
    unread: VecDeque<worker::Input>,
    has_exited: bool,
}

impl BenchWorker {
    fn next_deadline(&self) -> Option<Instant> {
        let machine = self.machine.as_ref()?;
        machine.next_deadline().into_iter().chain(machine.permit_expiry()).min()
    }
}

impl Host {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.workers.iter().filter_map(BenchWorker::next_deadline).min()
    }

    fn find(&self, id: WorkerId) -> usize {
        self.workers.iter().position(|worker| worker.id == Some(id)).expect("no such worker")
    }

    fn named(&self, name: &str) -> usize {
        self.workers.iter().position(|worker| worker.setup.resource.name == name).expect("no worker")
    }

    fn worker_mut(&mut self, id: WorkerId) -> &mut BenchWorker {
        let at = self.find(id);
        &mut self.workers[at]
    }

    fn script(&mut self, name: &str, hook: Hook) -> (Exit, Vec<String>) {
        if let Some((_, exit, output)) = self.answers.iter().rfind(|(of, ..)| *of == hook) {
            return (exit.clone(), output.clone());
        }
        let mut script = Script { runs: self.running.remove(name), ..Script::GOOD };
        let exit = script.exit_of(hook);
        self.running.extend(script.runs.then(|| name.to_string()));
        (exit, Vec::new())
    }

    fn end_hook(&mut self, at: usize) {
        let HookRun { id, hook, .. } = self.workers[at].call.take().expect("no hook runs");
        let (exit, output) = self.script(&self.workers[at].setup.resource.name.clone(), hook);
        self.workers[at].unread.push_back(worker::Input::HookExited { id, exit, output });
    }
}

impl WorkerSetup {
    /// Returns the previous role if the worker's first request runs the `role` hook.
    pub(crate) fn changed_from(&self) -> Option<Role> {
        self.first_request.commands.iter().find_map(|command| match command {
            WorkerCommand::Run(Hook::Role { old, .. }, _) => Some(*old),
            _ => None,
        })
    }
}

impl DaemonBench {
    pub(super) fn on_host(&mut self, action: &Action) {
        match *action {
            Action::StartWorker { id, ref setup } => {
                let (machine, extended_until, call, unread, has_exited) = Default::default();
                self.host.workers.push(BenchWorker {
                    id: Some(id),
                    setup: (**setup).clone(),
                    machine,
                    extended_until,
                    call,
                    unread,
                    has_exited,
                });
                if !self.host.is_late {
                    self.begin(id);
                }
            }
            Action::AdoptWorker(id, ref name) => {
                let at = self.host.named(name);
                self.host.workers[at].id = Some(id);
                self.inbox.push_back(Input::WorkerStarted(id, 4711));
            }
            Action::SendToWorker(id, ref request) => {
                self.host.worker_mut(id).unread.push_back(worker::Input::Request(request.clone()))
            }
            Action::Deadline(id, until) => self.host.worker_mut(id).extended_until = Some(until),
            Action::DrainWorker(id) => self.inbox.push_back(Input::WorkerDrained(id)),
            Action::RunStatus(id, ref probe) => {
                let (exit, output) = self.host.script(&probe.resource, Hook::Status);
                self.inbox.push_back(Input::StatusFinished(Vec::from([node::StatusResult {
                    id,
                    exit,
                    took: s(0),
                    output,
                }])));
            }
            _ => {}
        }
    }

    fn begin(&mut self, id: WorkerId) {
        let worker = self.host.worker_mut(id);
        let (machine, actions) = Worker::new(self.now, worker.setup.clone(), worker.extended_until, false);
        assert!(worker.machine.replace(machine).is_none(), "it has begun");
        self.inbox.push_back(Input::WorkerStarted(id, 4711));
        self.run_worker_actions(self.host.find(id), actions);
    }

    /// Lets each worker handle one input. Returns false if none had anything to do.
    pub(super) fn step_of_host(&mut self) -> bool {
        let mut is_busy = false;
        for at in 0..self.host.workers.len() {
            if self.host.workers[at].call.as_ref().is_some_and(|call| Some(call.hook) != self.host.hangs) {
                self.host.end_hook(at);
            }
            let worker = &mut self.host.workers[at];
            let timer = worker.next_deadline().filter(|due| *due <= self.now).map(|_| worker::Input::Timer);
            if let Some(machine) = &mut worker.machine
                && let Some(input) = worker.unread.pop_front().or(timer)
            {
                let actions = machine.handle(self.now, worker.extended_until, input);
                self.run_worker_actions(at, actions);
                is_busy = true;
            }
        }
        is_busy
    }

    fn run_worker_actions(&mut self, at: usize, actions: Vec<worker::Action>) {
        let worker = &mut self.host.workers[at];
        for action in actions {
            match action {
                worker::Action::Report(report) => {
                    self.inbox.extend(worker.id.map(|id| Input::WorkerReport(id, report)))
                }
                worker::Action::RunHook(call) => self.host.hooks.push(worker.call.insert(call).hook),
                worker::Action::TerminateHook(id) | worker::Action::KillHook(id) => {
                    if worker.call.take_if(|call| call.id == id && !self.host.ignores_signals).is_some() {
                        worker.unread.push_back(worker::Input::HookExited {
                            id,
                            exit: Exit::Signal(9),
                            output: Vec::new(),
                        });
                    }
                }
                worker::Action::CutOff(_) => {}
                worker::Action::Monitor { .. } => worker.unread.push_back(worker::Input::Monitoring(s(0))),
                worker::Action::Event(event) => {
                    self.actions.push(Action::Event(Some(worker.setup.resource.name.clone()), event))
                }
                worker::Action::Exit => (worker.machine, worker.has_exited) = (None, true),
                worker::Action::FenceSelf | worker::Action::Reboot => panic!("{action:?}"),
            }
        }
    }

    /// Notifies the workers that the daemon is gone, and returns those that wait for the next one.
    pub(super) fn orphan(&mut self) -> BTreeMap<String, WaitingWorker> {
        for worker in &mut self.host.workers {
            worker.id = None;
            worker.unread.push_back(worker::Input::DaemonGone);
        }
        self.settle();
        self.host.workers.retain(|worker| worker.machine.is_some());
        let all = self.host.workers.iter().filter_map(|worker| worker.machine.as_ref()?.adoption_info());
        all.map(|waiting| (waiting.resource.clone(), waiting)).collect()
    }

    /// Makes workers start only when the test says so.
    pub(crate) fn late(mut self) -> Self {
        self.host.is_late = true;
        self
    }

    /// Starts the delayed worker.
    pub(crate) fn begins(&mut self) {
        self.begin(self.worker());
        self.settle();
    }

    pub(crate) fn exit_of(&mut self, id: WorkerId, exit: WorkerExit) {
        self.host.workers.remove(self.host.find(id));
        self.give(Input::WorkerExited(id, exit));
    }

    /// Reports the exit of a worker to the daemon. The worker must already have finished.
    #[track_caller]
    pub(crate) fn ends(&mut self, id: WorkerId) {
        assert!(self.exited_workers().contains(&id), "it has not left: {:?}", self.events());
        self.exit_of(id, WorkerExit::Orderly(OrderlyExit::Done.into()));
    }

    pub(crate) fn worker_exits(&mut self, exit: WorkerExit) {
        self.exit_of(self.worker(), exit);
    }

    #[track_caller]
    pub(crate) fn worker_ends(&mut self) {
        self.ends(self.worker());
    }

    /// Waits until the worker has finished, then reports its exit to the daemon.
    #[track_caller]
    pub(crate) fn worker_ends_soon(&mut self) {
        self.within(s(30), Self::has_worker_exited);
        self.worker_ends();
    }

    /// Kills the resource, and makes every start fail until the primary has given up.
    #[track_caller]
    pub(crate) fn gives_up(&mut self) {
        self.host.running.clear();
        self.fails(Hook::Start);
        self.worker_ends_soon();
        self.host.answers.clear();
    }

    /// Returns the workers that have finished but whose exit the daemon has not seen yet.
    pub(crate) fn exited_workers(&self) -> Vec<WorkerId> {
        self.host.workers.iter().filter(|worker| worker.has_exited).filter_map(|worker| worker.id).collect()
    }

    pub(crate) fn has_worker_exited(&self) -> bool {
        self.exited_workers().contains(&self.worker())
    }

    pub(crate) fn worker_machine(&self) -> &Worker {
        self.host.workers[self.host.find(self.worker())].machine.as_ref().expect("it runs")
    }

    /// Returns the worker's permit, including any extension.
    pub(crate) fn permit(&self) -> Option<Permit> {
        let extended_until = self.host.workers[self.host.find(self.worker())].extended_until.unwrap_or_default();
        self.worker_machine().permit().map(|permit| Permit { until: permit.until.max(extended_until), ..permit })
    }

    /// Returns the workers started since the last check.
    pub(crate) fn started(&self) -> Vec<(WorkerId, WorkerSetup)> {
        let start = |action: &Action| match action {
            Action::StartWorker { id, setup } => Some((*id, (**setup).clone())),
            _ => None,
        };
        self.actions.iter().filter_map(start).collect()
    }

    /// Returns how often a hook was started since the last check.
    pub(crate) fn calls(&self, hook: Hook) -> usize {
        self.host.hooks.iter().filter(|called| **called == hook).count()
    }

    pub(crate) fn runs(&self) -> bool {
        self.host.running.contains(RESOURCE)
    }

    /// Marks the resource as already running here, started outside hastmon.
    pub(crate) fn running(mut self) -> Self {
        self.host.running.insert(RESOURCE.to_string());
        self
    }

    pub(crate) fn hanging(mut self, hook: Hook) -> Self {
        self.host.hangs = Some(hook);
        self
    }

    /// Lets the hanging hooks finish.
    pub(crate) fn release_hooks(&mut self) {
        self.host.hangs = None;
        self.settle();
    }

    /// Finishes the hanging hook of one resource.
    pub(crate) fn hook_ends(&mut self, name: &str) {
        self.host.end_hook(self.host.named(name));
        self.settle();
    }

    pub(crate) fn answers(&mut self, hook: Hook, exit: Exit, output: &[&str]) {
        self.host.answers.push((hook, exit, output.iter().map(ToString::to_string).collect()));
    }

    pub(crate) fn fails(&mut self, hook: Hook) {
        self.answers(hook, Exit::Code(1), &[]);
    }
}
