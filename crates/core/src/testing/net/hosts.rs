//! The workers and scripts of each node in the test cluster. This module asserts that two hooks of a resource never
//! overlap, and that no resource runs on two nodes.

use alloc::collections::BTreeSet;

use super::*;
use crate::health::{ProbeOutcome, ProbeRun};
use crate::node::StatusResult;
use crate::worker::{self, WaitingWorker, Worker};

/// How long a cancelled `status` run of the daemon takes to exit.
const KILL_DELAY: Duration = ms(20);

#[derive(Default)]
pub(crate) struct Host {
    workers: BTreeMap<String, NetWorker>,
    /// The new workers that wait for the lock of a frozen predecessor, and so never begin.
    successors: BTreeSet<WorkerId>,
    /// The daemon's `status` runs in progress, with their resources.
    pub(crate) checks: BTreeMap<u64, String>,
    /// The resources that run here.
    pub(crate) running: BTreeSet<String>,
    /// The resources whose `start` fails here.
    pub(crate) cannot_start: BTreeSet<String>,
    /// The hooks that workers have run.
    pub(crate) hooks: Vec<Hook>,
    /// A hook that takes the given time.
    pub(crate) slow: Option<(Hook, Duration)>,
    /// The output of the script.
    pub(crate) output: Vec<String>,
    /// How long a watch on the resource remains sufficient.
    pub(crate) watches: Duration,
    /// The probes that the daemon runs.
    pub(crate) probes: BTreeMap<u64, ProbeRun>,
    /// The targets whose probes fail here.
    pub(crate) failing: BTreeSet<String>,
    /// Whether the units are being restarted on request.
    pub(crate) is_restarting: bool,
}

struct NetWorker {
    id: Option<WorkerId>,
    machine: Box<Worker>,
    extended_until: Option<Instant>,
    call: Option<u64>,
    /// If set, the worker is frozen and these inputs are queued for it.
    unread: Option<Vec<worker::Input>>,
}

impl NetWorker {
    fn next_deadline(&self) -> Option<Instant> {
        self.machine
            .next_deadline()
            .into_iter()
            .chain(self.machine.permit_expiry())
            .min()
            .filter(|_| self.unread.is_none())
    }
}

impl Host {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.workers.values().filter_map(NetWorker::next_deadline).min()
    }

    pub(crate) fn waiting(&self) -> BTreeMap<String, WaitingWorker> {
        self.workers.iter().filter_map(|(name, worker)| Some((name.clone(), worker.machine.adoption_info()?))).collect()
    }

    fn names(&self, is: impl Fn(&NetWorker) -> bool) -> Vec<String> {
        self.workers.iter().filter(|(_, worker)| is(worker)).map(|(name, _)| name.clone()).collect()
    }

    fn takes(&self, hook: Hook) -> Duration {
        self.slow.filter(|(slow, _)| *slow == hook).map_or(s(0), |(_, span)| span)
    }

    fn assert_idle(&self, name: &str) {
        assert!(self.workers[name].call.is_none() && self.checks.values().all(|of| of != name), "two calls for {name}");
    }
}

impl Net {
    /// Returns when the permit of the worker on `a` ends.
    pub(crate) fn permit_ends(&self, name: &str) -> Instant {
        let worker = &self.nodes[A].host.workers[name];
        worker.machine.permit().unwrap().until.max(worker.extended_until.unwrap_or_default())
    }

    pub(crate) fn freeze(&mut self, at: usize, name: &str) {
        self.worker_mut(at, name).unwrap().unread = Some(Vec::new());
    }

    pub(crate) fn thaw(&mut self, at: usize, name: &str) {
        let unread = self.worker_mut(at, name).unwrap().unread.take().unwrap();
        unread.into_iter().for_each(|input| self.send_to_worker(at, name, input));
    }

    /// Thaws a worker that has slept through the start of the present daemon, and offers it for adoption.
    pub(crate) fn thaw_late(&mut self, at: usize, name: &str) {
        self.thaw(at, name);
        let waiting = self.nodes[at].host.waiting().remove(name).unwrap();
        self.give(at, Input::LateWorker(waiting.into()));
        if self.worker_mut(at, name).is_some_and(|worker| worker.id.is_none()) {
            self.send_to_worker(at, name, worker::Input::Dismissed);
        } else {
            assert!(self.nodes[at].host.successors.is_empty(), "two workers");
        }
    }

    /// Delivers an input to a worker.
    pub(crate) fn send_to_worker(&mut self, at: usize, name: &str, input: worker::Input) {
        let Some(worker) = self.nodes[at].host.workers.get_mut(name) else { return };
        if let Some(unread) = &mut worker.unread {
            return unread.push(input);
        }
        let actions = worker.machine.handle(self.now, worker.extended_until, input);
        self.run_worker_actions(at, name, actions);
    }

    pub(super) fn wake_workers(&mut self, at: usize) {
        for name in self.nodes[at].host.names(|worker| worker.next_deadline().is_some_and(|due| due <= self.now)) {
            self.send_to_worker(at, &name, worker::Input::Timer);
        }
    }

    pub(super) fn orphan(&mut self, at: usize) {
        self.nodes[at].host.checks.clear();
        self.nodes[at].host.probes.clear();
        for name in self.nodes[at].host.names(|worker| worker.id.is_some()) {
            self.worker_mut(at, &name).unwrap().id = None;
            self.send_to_worker(at, &name, worker::Input::DaemonGone);
        }
    }

    pub(super) fn on_host(&mut self, at: usize, action: &Action) -> Option<()> {
        let host = &mut self.nodes[at].host;
        let name_of = |id| host.names(|worker| worker.id == Some(id)).pop();
        match *action {
            Action::StartWorker { id, ref setup }
                if host.workers.get(&setup.resource.name).is_some_and(|old| old.unread.is_some()) =>
            {
                host.successors.insert(id);
                self.post(at, s(0), Input::WorkerStarted(id, 4712));
            }
            Action::KillWorker(id) if host.successors.contains(&id) => {
                host.successors.remove(&id);
                self.post(at, s(0), Input::WorkerExited(id, WorkerExit::Signal(9)));
            }
            Action::StartWorker { id, ref setup } => {
                let (machine, actions) = Worker::new(self.now, (**setup).clone(), None, false);
                let worker = NetWorker { id: Some(id), machine, extended_until: None, call: None, unread: None };
                assert!(host.workers.insert(setup.resource.name.clone(), worker).is_none(), "two guardians");
                self.post(at, s(0), Input::WorkerStarted(id, 4711));
                self.run_worker_actions(at, &setup.resource.name, actions);
            }
            Action::AdoptWorker(id, ref name) => {
                let worker = host.workers.get_mut(name).unwrap();
                (worker.id, worker.extended_until) = (Some(id), None);
                self.post(at, s(0), Input::WorkerStarted(id, 4711));
            }
            Action::SendToWorker(id, ref request) => {
                let name = name_of(id)?;
                self.send_to_worker(at, &name, worker::Input::Request(request.clone()));
            }
            Action::Deadline(id, until) => {
                let name = name_of(id)?;
                self.worker_mut(at, &name)?.extended_until = Some(until);
            }
            Action::KillWorker(id) => {
                let name = name_of(id)?;
                self.exits(at, &name, WorkerExit::Signal(9));
            }
            Action::RunStatus(id, ref probe) => {
                host.assert_idle(&probe.resource);
                host.checks.insert(id, probe.resource.clone());
                let takes = host.takes(Hook::Status);
                self.after(takes, move |net| net.end_check(at, id, None));
            }
            Action::CancelStatus(id) => self.after(KILL_DELAY, move |net| net.end_check(at, id, Some(Exit::Signal(9)))),
            Action::StartProbe(ref run) => {
                host.probes.insert(run.id, (**run).clone());
                self.attempt_probe(at, run.id, ms(1));
            }
            Action::StopProbe(id) => drop(host.probes.remove(&id)),
            _ => {}
        }
        Some(())
    }

    /// Makes an attempt of a probe after `delay`, and schedules the next one.
    fn attempt_probe(&mut self, at: usize, id: u64, delay: Duration) {
        let generation = self.nodes[at].generation;
        self.after(delay, move |net| {
            let Node { host, generation: current, .. } = &net.nodes[at];
            let Some(run) = host.probes.get(&id).filter(|_| *current == generation) else { return };
            let (outcome, next) = match host.failing.contains(&run.probe.target.to_string()) {
                true if host.is_restarting && !run.units.is_empty() => {
                    (ProbeOutcome::Restarted { error: "connection refused".to_string(), ago: s(0) }, run.retry)
                }
                true => (ProbeOutcome::Failed("HTTP 503".to_string()), run.retry),
                false => (ProbeOutcome::Passed, run.probe.interval),
            };
            net.give(at, Input::ProbeOutcome { resource: run.resource.clone(), id, outcome });
            net.attempt_probe(at, id, next);
        });
    }

    fn worker_mut(&mut self, at: usize, name: &str) -> Option<&mut NetWorker> {
        self.nodes[at].host.workers.get_mut(name)
    }

    /// Removes a worker and reports its exit to the daemon.
    pub(crate) fn exits(&mut self, at: usize, name: &str, exit: WorkerExit) {
        if let Some(id) = self.nodes[at].host.workers.remove(name).unwrap().id {
            self.post(at, s(0), Input::WorkerExited(id, exit));
        }
    }

    fn run_worker_actions(&mut self, at: usize, name: &str, actions: Vec<worker::Action>) {
        for action in actions {
            let (host, name) = (&mut self.nodes[at].host, name.to_string());
            match action {
                worker::Action::Report(report) => {
                    let id = host.workers[&name].id.unwrap();
                    self.post(at, s(0), Input::WorkerReport(id, report));
                }
                worker::Action::RunHook(HookRun { id, hook, .. }) => {
                    host.assert_idle(&name);
                    host.workers.get_mut(&name).unwrap().call = Some(id);
                    host.hooks.push(hook);
                    let takes = host.takes(hook);
                    self.after(takes, move |net| net.end_hook(at, &name, id, hook));
                }
                worker::Action::TerminateHook(id) | worker::Action::KillHook(id) => {
                    host.workers.get_mut(&name).unwrap().call.take_if(|call| *call == id);
                    let died = worker::Input::HookExited { id, exit: Exit::Signal(9), output: Vec::new() };
                    self.after(s(0), move |net| net.send_to_worker(at, &name, died));
                }
                worker::Action::CutOff(_) => {}
                worker::Action::Monitor { .. } => {
                    let span = host.watches;
                    self.after(s(0), move |net| net.send_to_worker(at, &name, worker::Input::Monitoring(span)));
                }
                worker::Action::Event(event) => self.nodes[at].log.push(Action::Event(Some(name), event)),
                worker::Action::Exit => self.exits(at, &name, WorkerExit::Orderly(worker::OrderlyExit::Done.into())),
                worker::Action::FenceSelf | worker::Action::Reboot => panic!("{action:?}"),
            }
        }
    }

    fn end_hook(&mut self, at: usize, name: &str, id: u64, hook: Hook) {
        if self.worker_mut(at, name).and_then(|worker| worker.call.take_if(|call| *call == id)).is_some() {
            let exit = self.script(at, name, hook);
            self.send_to_worker(
                at,
                name,
                worker::Input::HookExited { id, exit, output: self.nodes[at].host.output.clone() },
            );
        }
    }

    fn end_check(&mut self, at: usize, id: u64, exit: Option<Exit>) {
        let Some(name) = self.nodes[at].host.checks.remove(&id) else { return };
        let exit = exit.unwrap_or_else(|| self.script(at, &name, Hook::Status));
        let host = &self.nodes[at].host;
        let checked = StatusResult { id, exit, took: host.takes(Hook::Status), output: host.output.clone() };
        self.give(at, Input::StatusFinished(Vec::from([checked])));
    }

    fn script(&mut self, at: usize, name: &str, hook: Hook) -> Exit {
        if hook == Hook::Start && self.nodes[at].host.cannot_start.contains(name) {
            return Exit::Code(1);
        }
        let running = &mut self.nodes[at].host.running;
        let mut script = Script { runs: running.remove(name), ..Script::GOOD };
        let exit = script.exit_of(hook);
        assert!(hook != Hook::Start || !HOSTS.iter().any(|at| self.runs(*at, name)), "{name} runs twice");
        self.nodes[at].host.running.extend(script.runs.then(|| name.to_string()));
        exit
    }
}
