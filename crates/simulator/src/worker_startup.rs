//! The startup phase of a worker process. It waits for an earlier worker of the same resource on this host to exit, and
//! terminates scripts that a killed worker left behind. It makes no decisions about roles.

use std::time::Duration;

use hastmon_core::hooks::orphan::{OrphanAction, orphan_action};
use hastmon_core::worker::{Input, OrderlyExit, WorkerSetup};

use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{Kernel, ProcessEvent};

/// How often a starting worker checks whether it may begin.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct StartingWorker {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) setup: WorkerSetup,
    /// When the worker began to terminate orphaned scripts. It reads no requests during that time.
    cleanup_since: Option<Time>,
}

/// The next step of a starting worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartupStep {
    Wait,
    Begin,
    /// The worker is no longer needed and exits.
    Exit(OrderlyExit),
}

impl StartingWorker {
    pub(crate) const fn new(pid: Pid, host: HostId, setup: WorkerSetup) -> Self {
        Self { pid, host, setup, cleanup_since: None }
    }

    pub(crate) fn handle(&mut self, kernel: &mut Kernel, event: &ProcessEvent) -> StartupStep {
        match event {
            ProcessEvent::Wake(_) => self.try_begin(kernel),
            ProcessEvent::ToWorker if self.cleanup_since.is_some() => StartupStep::Wait,
            ProcessEvent::ToWorker => self.read_requests(kernel),
            other => unreachable!("{other:?} is not for a beginner"),
        }
    }

    fn read_requests(&mut self, kernel: &mut Kernel) -> StartupStep {
        let is_needed = kernel.channel(self.pid).unread.drain(..).all(|input| match input {
            Input::Request(request) => self.setup.merge_request(request),
            _ => false,
        });
        if is_needed { StartupStep::Wait } else { StartupStep::Exit(OrderlyExit::Done) }
    }

    fn try_begin(&mut self, kernel: &mut Kernel) -> StartupStep {
        let (now, site) = (kernel.now, (self.host, ResourceId::of(&self.setup.resource.name)));
        if !kernel.lock(site, self.pid) {
            kernel.deliver_after(POLL_INTERVAL, self.pid, ProcessEvent::Wake(0));
            return self.read_requests(kernel);
        }
        let state = kernel.site_state_mut(site);
        if std::mem::take(&mut state.must_read_state_file)
            && let Some(exit) = self.setup.early_exit(state.state_file.clone())
        {
            return StartupStep::Exit(exit);
        }
        let orphans = kernel.scripts_of_others(site, self.pid);
        let since = *self.cleanup_since.get_or_insert(now);
        let is_urgent = self.setup.uses_lease;
        let mut waits = false;
        for (worker, call, hook) in orphans {
            kernel.log(self.host, "beginner", || format!("finds {hook}, call {call} of a worker that was killed"));
            let treatment = orphan_action(hook.name(), is_urgent, &self.setup.resource, now - since);
            match treatment {
                OrphanAction::Wait => {}
                OrphanAction::Terminate => kernel.terminate_script(worker, call),
                OrphanAction::Kill | OrphanAction::KillAndContinue => kernel.kill_script(worker, call),
            }
            waits |= treatment != OrphanAction::KillAndContinue;
        }
        if !waits {
            return StartupStep::Begin;
        }
        kernel.deliver_after(POLL_INTERVAL, self.pid, ProcessEvent::Wake(0));
        StartupStep::Wait
    }
}
