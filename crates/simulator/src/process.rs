//! Types shared by the simulated daemon and worker processes.

use hastmon_core::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::ids::{HostId, Pid};

/// Whether a process keeps running after it has handled an event.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProcessStatus {
    Running,
    Exited,
}

/// The timer of a process: only the deadline that was set last counts.
#[derive(Debug, Default)]
pub(crate) struct ProcessTimer {
    generation: u64,
    deadline: Option<Instant>,
}

impl ProcessTimer {
    pub(crate) fn set(&mut self, kernel: &mut Kernel, host: HostId, pid: Pid, deadline: Option<Instant>) {
        if self.deadline == deadline {
            return;
        }
        self.deadline = deadline;
        self.generation += 1;
        if let Some(deadline) = deadline {
            kernel.wake(host, pid, deadline, self.generation);
        }
    }

    pub(crate) fn is_current(&mut self, generation: u64) -> bool {
        let current = self.generation == generation;
        if current {
            // The timer has fired, so even the same deadline must be scheduled again.
            self.deadline = None;
        }
        current
    }
}
