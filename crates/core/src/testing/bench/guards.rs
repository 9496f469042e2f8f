//! The workers and the script of the daemon bench. The daemon learns of a worker's exit only when the test says so.

use super::*;
use crate::guardian::{self, Charge, Command, Guardian, Parting, Permit, Waiting};

#[derive(Default)]
pub(crate) struct Host {
    guards: Vec<Guard>,
    /// If set, workers start only when the test says so.
    pub(crate) is_late: bool,
    /// A hook that does not finish by itself.
    pub(crate) hangs: Option<Hook>,
    /// If set, a hanging hook also ignores signals.
    pub(crate) is_deaf: bool,
    /// Hooks that have no effect and finish with the given exit and output.
    pub(crate) answers: Vec<(Hook, Exit, Vec<String>)>,
    /// The resources that run here.
    pub(crate) running: BTreeSet<String>,
    /// The hooks started since the last check.
    pub(crate) hooks: Vec<Hook>,
}

struct Guard {
    id: Option<WorkerId>,
    charge: Charge,
    guardian: Option<Box<Guardian>>,
    prolonged: Option<Instant>,
    call: Option<Call>,
    unread: VecDeque<guardian::Input>,
    has_left: bool,
}

impl Guard {
    fn next_deadline(&self) -> Option<Instant> {
        let guardian = self.guardian.as_ref()?;
        guardian.next_deadline().into_iter().chain(guardian.permit_ends()).min()
    }
}

impl Host {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.guards.iter().filter_map(Guard::next_deadline).min()
    }

    fn find(&self, id: WorkerId) -> usize {
        self.guards.iter().position(|guard| guard.id == Some(id)).expect("no such guardian")
    }

    fn named(&self, name: &str) -> usize {
        self.guards.iter().position(|guard| guard.charge.resource.name == name).expect("no guardian")
    }

    fn guard(&mut self, id: WorkerId) -> &mut Guard {
        let at = self.find(id);
        &mut self.guards[at]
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
        let Call { id, hook, .. } = self.guards[at].call.take().expect("no hook runs");
        let (exit, output) = self.script(&self.guards[at].charge.resource.name.clone(), hook);
        self.guards[at].unread.push_back(guardian::Input::HookExited { id, exit, output });
    }
}

impl Charge {
    /// Returns the previous role if the worker's first request runs the `role` hook.
    pub(crate) fn changed_from(&self) -> Option<Role> {
        self.first.commands.iter().find_map(|command| match command {
            Command::Run(Hook::Role { old, .. }, _) => Some(*old),
            _ => None,
        })
    }
}

impl DaemonBench {
    pub(super) fn on_host(&mut self, action: &Action) {
        match *action {
            Action::StartWorker { id, ref charge } => {
                let (guardian, prolonged, call, unread, has_left) = Default::default();
                self.host.guards.push(Guard {
                    id: Some(id),
                    charge: (**charge).clone(),
                    guardian,
                    prolonged,
                    call,
                    unread,
                    has_left,
                });
                if !self.host.is_late {
                    self.begin(id);
                }
            }
            Action::AdoptWorker(id, ref name) => {
                let at = self.host.named(name);
                self.host.guards[at].id = Some(id);
                self.inbox.push_back(Input::WorkerStarted(id, 4711));
            }
            Action::Brief(id, ref brief) => self.host.guard(id).unread.push_back(guardian::Input::Brief(brief.clone())),
            Action::Deadline(id, until) => self.host.guard(id).prolonged = Some(until),
            Action::HearOut(id) => self.inbox.push_back(Input::HeardOut(id)),
            Action::Check(id, ref probe) => {
                let (exit, output) = self.host.script(&probe.resource, Hook::Status);
                self.inbox.push_back(Input::Checked(Vec::from([daemon::Checked { id, exit, took: s(0), output }])));
            }
            _ => {}
        }
    }

    fn begin(&mut self, id: WorkerId) {
        let guard = self.host.guard(id);
        let (guardian, actions) = Guardian::new(self.now, guard.charge.clone(), guard.prolonged, false);
        assert!(guard.guardian.replace(guardian).is_none(), "it has begun");
        self.inbox.push_back(Input::WorkerStarted(id, 4711));
        self.for_guardian(self.host.find(id), actions);
    }

    /// Lets each worker handle one input. Returns false if none had anything to do.
    pub(super) fn step_of_host(&mut self) -> bool {
        let mut is_busy = false;
        for at in 0..self.host.guards.len() {
            if self.host.guards[at].call.as_ref().is_some_and(|call| Some(call.hook) != self.host.hangs) {
                self.host.end_hook(at);
            }
            let guard = &mut self.host.guards[at];
            let timer = guard.next_deadline().filter(|due| *due <= self.now).map(|_| guardian::Input::Timer);
            if let Some(guardian) = &mut guard.guardian
                && let Some(input) = guard.unread.pop_front().or(timer)
            {
                let actions = guardian.handle(self.now, guard.prolonged, input);
                self.for_guardian(at, actions);
                is_busy = true;
            }
        }
        is_busy
    }

    fn for_guardian(&mut self, at: usize, actions: Vec<guardian::Action>) {
        let guard = &mut self.host.guards[at];
        for action in actions {
            match action {
                guardian::Action::Tell(account) => self.inbox.extend(guard.id.map(|id| Input::Account(id, account))),
                guardian::Action::RunHook(call) => self.host.hooks.push(guard.call.insert(call).hook),
                guardian::Action::TerminateHook(id) | guardian::Action::KillHook(id) => {
                    if guard.call.take_if(|call| call.id == id && !self.host.is_deaf).is_some() {
                        guard.unread.push_back(guardian::Input::HookExited {
                            id,
                            exit: Exit::Signal(9),
                            output: Vec::new(),
                        });
                    }
                }
                guardian::Action::Watch { .. } => guard.unread.push_back(guardian::Input::Watched(s(0))),
                guardian::Action::Event(event) => {
                    self.actions.push(Action::Event(Some(guard.charge.resource.name.clone()), event))
                }
                guardian::Action::Exit => (guard.guardian, guard.has_left) = (None, true),
                guardian::Action::FenceMyself | guardian::Action::Reboot => panic!("{action:?}"),
            }
        }
    }

    /// Notifies the workers that the daemon is gone, and returns those that wait for the next one.
    pub(super) fn orphan(&mut self) -> BTreeMap<String, Waiting> {
        for guard in &mut self.host.guards {
            guard.id = None;
            guard.unread.push_back(guardian::Input::DaemonGone);
        }
        self.settle();
        self.host.guards.retain(|guard| guard.guardian.is_some());
        let all = self.host.guards.iter().filter_map(|guard| guard.guardian.as_ref()?.waiting());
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
        self.host.guards.remove(self.host.find(id));
        self.give(Input::WorkerExited(id, exit));
    }

    /// Reports the exit of a worker to the daemon. The worker must already have finished.
    #[track_caller]
    pub(crate) fn ends(&mut self, id: WorkerId) {
        assert!(self.left().contains(&id), "it has not left: {:?}", self.told());
        self.exit_of(id, WorkerExit::Farewell(Parting::Done.into()));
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
        self.within(s(30), Self::has_left);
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
    pub(crate) fn left(&self) -> Vec<WorkerId> {
        self.host.guards.iter().filter(|guard| guard.has_left).filter_map(|guard| guard.id).collect()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.left().contains(&self.worker())
    }

    pub(crate) fn guardian(&self) -> &Guardian {
        self.host.guards[self.host.find(self.worker())].guardian.as_ref().expect("it runs")
    }

    /// Returns the worker's permit, including any extension.
    pub(crate) fn permit(&self) -> Option<Permit> {
        let prolonged = self.host.guards[self.host.find(self.worker())].prolonged.unwrap_or_default();
        self.guardian().permit().map(|permit| Permit { until: permit.until.max(prolonged), ..permit })
    }

    /// Returns the workers started since the last check.
    pub(crate) fn started(&self) -> Vec<(WorkerId, Charge)> {
        let start = |action: &Action| match action {
            Action::StartWorker { id, charge } => Some((*id, (**charge).clone())),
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
    pub(crate) fn go_on(&mut self) {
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
