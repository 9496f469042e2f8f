//! Restarts some parts of a running resource. The worker runs this as a `start`, so the lease covers it, a stop
//! interrupts it, and a failure is handled like any failed start.

use core::ops::Range;

use super::RoleMachine;
use super::setup::for_worker;
use crate::config::Program;
use crate::hooks::failures::Failure;
use crate::hooks::{FinishedHook, Hook};
use crate::types::State;
use crate::worker::protocol::{PartRestart, WorkerCommand};

/// How far the latest restart of parts is.
#[derive(Debug)]
pub(crate) enum RestartStage {
    /// The worker is still running a hook. The positions refer to this program.
    Waiting(Range<usize>, Program),
    Running,
    Done,
    /// Without a failure, the resource changed before the restart could begin.
    Failed(Option<Failure>),
}

impl RoleMachine {
    pub(crate) fn restart_parts(&mut self, parts: Range<usize>, of: Program) {
        self.part_restart = Some(RestartStage::Waiting(parts, of).into());
    }

    pub(crate) fn part_restart(&self) -> Option<&RestartStage> {
        self.part_restart.as_deref()
    }

    pub(crate) fn is_restarting_parts(&self) -> bool {
        matches!(self.part_restart(), Some(RestartStage::Waiting(..) | RestartStage::Running))
    }

    /// Begins a waiting restart once the worker is free.
    pub(super) fn check_part_restart(&mut self) {
        let Some(RestartStage::Waiting(parts, of)) = self.part_restart() else { return };
        let is_unchanged = self.base.state == State::Run && *of == self.base.resource.exec && !self.base.is_paused();
        if !is_unchanged || !self.is_active_primary() {
            self.part_restart = Some(RestartStage::Failed(None).into());
        } else if !self.base.is_busy() && self.base.worker.may_start(self.now) {
            let mut resource = for_worker(&self.base.resource);
            let restart = PartRestart { parts: parts.clone(), stop_timeout: resource.stop_timeout };
            resource.start_timeout += resource.stop_timeout;
            self.base.worker.send(WorkerCommand::Reconfigure(resource));
            self.base.worker.send(WorkerCommand::RestartParts(restart));
            self.part_restart = Some(RestartStage::Running.into());
        }
    }

    /// Records the end of a restart, and restores the time limit of `start`.
    pub(super) fn on_parts_restarted(&mut self, finished: &FinishedHook) {
        let is_start = finished.hook == Hook::Start;
        if matches!(self.part_restart(), Some(RestartStage::Running)) && (is_start || finished.hook.is_stop()) {
            let failed = RestartStage::Failed(self.failures().find(|failure| failure.hook == Hook::Start).cloned());
            self.part_restart =
                Some(if is_start && finished.outcome.is_success() { RestartStage::Done } else { failed }.into());
            self.send_config();
        }
    }
}
