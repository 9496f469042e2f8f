//! The workers and scripts of each node in the test cluster. This module asserts that two hooks of a resource never
//! overlap, and that no resource runs on two nodes.

use alloc::collections::BTreeSet;

use super::*;
use crate::daemon::Checked;
use crate::guardian::{self, Guardian, Waiting};

/// How long a cancelled `status` run of the daemon takes to exit.
const DYING: Duration = ms(20);

#[derive(Default)]
pub(crate) struct Host {
    guards: BTreeMap<String, Guard>,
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
}

struct Guard {
    id: Option<WorkerId>,
    guardian: Box<Guardian>,
    prolonged: Option<Instant>,
    call: Option<u64>,
    /// If set, the worker is frozen and these inputs are queued for it.
    unread: Option<Vec<guardian::Input>>,
}

impl Guard {
    fn next_deadline(&self) -> Option<Instant> {
        self.guardian
            .next_deadline()
            .into_iter()
            .chain(self.guardian.permit_ends())
            .min()
            .filter(|_| self.unread.is_none())
    }
}

impl Host {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.guards.values().filter_map(Guard::next_deadline).min()
    }

    pub(crate) fn waiting(&self) -> BTreeMap<String, Waiting> {
        self.guards.iter().filter_map(|(name, guard)| Some((name.clone(), guard.guardian.waiting()?))).collect()
    }

    fn names(&self, is: impl Fn(&Guard) -> bool) -> Vec<String> {
        self.guards.iter().filter(|(_, guard)| is(guard)).map(|(name, _)| name.clone()).collect()
    }

    fn takes(&self, hook: Hook) -> Duration {
        self.slow.filter(|(slow, _)| *slow == hook).map_or(s(0), |(_, span)| span)
    }

    fn assert_idle(&self, name: &str) {
        assert!(self.guards[name].call.is_none() && self.checks.values().all(|of| of != name), "two calls for {name}");
    }
}

impl Net {
    /// Returns when the permit of the worker on `a` ends.
    pub(crate) fn permit_ends(&self, name: &str) -> Instant {
        let guard = &self.nodes[A].host.guards[name];
        guard.guardian.permit().unwrap().until.max(guard.prolonged.unwrap_or_default())
    }

    pub(crate) fn freeze(&mut self, at: usize, name: &str) {
        self.guard(at, name).unwrap().unread = Some(Vec::new());
    }

    pub(crate) fn thaw(&mut self, at: usize, name: &str) {
        let unread = self.guard(at, name).unwrap().unread.take().unwrap();
        unread.into_iter().for_each(|input| self.tell(at, name, input));
    }

    /// Delivers an input to a worker.
    pub(crate) fn tell(&mut self, at: usize, name: &str, input: guardian::Input) {
        let Some(guard) = self.nodes[at].host.guards.get_mut(name) else { return };
        if let Some(unread) = &mut guard.unread {
            return unread.push(input);
        }
        let actions = guard.guardian.handle(self.now, guard.prolonged, input);
        self.for_guardian(at, name, actions);
    }

    pub(super) fn wake_guardians(&mut self, at: usize) {
        for name in self.nodes[at].host.names(|guard| guard.next_deadline().is_some_and(|due| due <= self.now)) {
            self.tell(at, &name, guardian::Input::Timer);
        }
    }

    pub(super) fn orphan(&mut self, at: usize) {
        self.nodes[at].host.checks.clear();
        for name in self.nodes[at].host.names(|guard| guard.id.is_some()) {
            self.guard(at, &name).unwrap().id = None;
            self.tell(at, &name, guardian::Input::DaemonGone);
        }
    }

    pub(super) fn on_host(&mut self, at: usize, action: &Action) -> Option<()> {
        let host = &mut self.nodes[at].host;
        let name_of = |id| host.names(|guard| guard.id == Some(id)).pop();
        match *action {
            Action::StartWorker { id, ref charge } => {
                let (guardian, actions) = Guardian::new(self.now, (**charge).clone(), None, false);
                let guard = Guard { id: Some(id), guardian, prolonged: None, call: None, unread: None };
                assert!(host.guards.insert(charge.resource.name.clone(), guard).is_none(), "two guardians");
                self.post(at, s(0), Input::WorkerStarted(id, 4711));
                self.for_guardian(at, &charge.resource.name, actions);
            }
            Action::AdoptWorker(id, ref name) => {
                let guard = host.guards.get_mut(name).unwrap();
                (guard.id, guard.prolonged) = (Some(id), None);
                self.post(at, s(0), Input::WorkerStarted(id, 4711));
            }
            Action::Brief(id, ref brief) => {
                let name = name_of(id)?;
                self.tell(at, &name, guardian::Input::Brief(brief.clone()));
            }
            Action::Deadline(id, until) => {
                let name = name_of(id)?;
                self.guard(at, &name)?.prolonged = Some(until);
            }
            Action::KillWorker(id) => {
                let name = name_of(id)?;
                self.exits(at, &name, WorkerExit::Signal(9));
            }
            Action::Check(id, ref probe) => {
                host.assert_idle(&probe.resource);
                host.checks.insert(id, probe.resource.clone());
                let takes = host.takes(Hook::Status);
                self.after(takes, move |net| net.end_check(at, id, None));
            }
            Action::EndCheck(id) => self.after(DYING, move |net| net.end_check(at, id, Some(Exit::Signal(9)))),
            _ => {}
        }
        Some(())
    }

    fn guard(&mut self, at: usize, name: &str) -> Option<&mut Guard> {
        self.nodes[at].host.guards.get_mut(name)
    }

    /// Removes a worker and reports its exit to the daemon.
    pub(crate) fn exits(&mut self, at: usize, name: &str, exit: WorkerExit) {
        if let Some(id) = self.nodes[at].host.guards.remove(name).unwrap().id {
            self.post(at, s(0), Input::WorkerExited(id, exit));
        }
    }

    fn for_guardian(&mut self, at: usize, name: &str, actions: Vec<guardian::Action>) {
        for action in actions {
            let (host, name) = (&mut self.nodes[at].host, name.to_string());
            match action {
                guardian::Action::Tell(account) => {
                    let id = host.guards[&name].id.unwrap();
                    self.post(at, s(0), Input::Account(id, account));
                }
                guardian::Action::RunHook(Call { id, hook, .. }) => {
                    host.assert_idle(&name);
                    host.guards.get_mut(&name).unwrap().call = Some(id);
                    host.hooks.push(hook);
                    let takes = host.takes(hook);
                    self.after(takes, move |net| net.end_hook(at, &name, id, hook));
                }
                guardian::Action::TerminateHook(id) | guardian::Action::KillHook(id) => {
                    host.guards.get_mut(&name).unwrap().call.take_if(|call| *call == id);
                    let died = guardian::Input::HookExited { id, exit: Exit::Signal(9), output: Vec::new() };
                    self.after(s(0), move |net| net.tell(at, &name, died));
                }
                guardian::Action::Watch { .. } => {
                    let span = host.watches;
                    self.after(s(0), move |net| net.tell(at, &name, guardian::Input::Watched(span)));
                }
                guardian::Action::Event(event) => self.nodes[at].log.push(Action::Event(Some(name), event)),
                guardian::Action::Exit => self.exits(at, &name, WorkerExit::Farewell(guardian::Parting::Done.into())),
                guardian::Action::FenceMyself | guardian::Action::Reboot => panic!("{action:?}"),
            }
        }
    }

    fn end_hook(&mut self, at: usize, name: &str, id: u64, hook: Hook) {
        if self.guard(at, name).and_then(|guard| guard.call.take_if(|call| *call == id)).is_some() {
            let exit = self.script(at, name, hook);
            self.tell(at, name, guardian::Input::HookExited { id, exit, output: self.nodes[at].host.output.clone() });
        }
    }

    fn end_check(&mut self, at: usize, id: u64, exit: Option<Exit>) {
        let Some(name) = self.nodes[at].host.checks.remove(&id) else { return };
        let exit = exit.unwrap_or_else(|| self.script(at, &name, Hook::Status));
        let host = &self.nodes[at].host;
        let checked = Checked { id, exit, took: host.takes(Hook::Status), output: host.output.clone() };
        self.give(at, Input::Checked(Vec::from([checked])));
    }

    fn script(&mut self, at: usize, name: &str, hook: Hook) -> Exit {
        if hook == Hook::Start && self.nodes[at].host.cannot_start.contains(name) {
            return Exit::Code(1);
        }
        let running = &mut self.nodes[at].host.running;
        let mut script = Script { runs: running.remove(name), ..Script::GOOD };
        let exit = script.exit_of(hook);
        assert!(hook != Hook::Start || ![A, B, C].iter().any(|at| self.runs(*at, name)), "{name} runs twice");
        self.nodes[at].host.running.extend(script.runs.then(|| name.to_string()));
        exit
    }
}
