//! The inputs of the worker's state machine, and the actions that it asks its process to perform.

use alloc::string::String;
use alloc::vec::Vec;

use super::protocol::{WorkerReport, WorkerRequest};
use crate::event::Event;
use crate::hooks::{Exit, HookRun};
use crate::time::Duration;

/// An input to the worker's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A deadline has passed, or was moved.
    Timer,
    /// A request from the daemon. After [`DaemonGone`](Self::DaemonGone), it comes from a new daemon that has adopted
    /// the worker.
    Request(WorkerRequest),
    /// The daemon is gone.
    DaemonGone,
    /// No daemon will adopt this worker: no daemon could find it, or the new daemon does not have the resource, or
    /// takes over the task of stopping it.
    Dismissed,
    /// The process of a hook has exited.
    HookExited {
        /// The id of the hook run.
        id: u64,
        /// How the process exited.
        exit: Exit,
        /// The last lines of its output.
        output: Vec<String>,
    },
    /// The fence script that was run against this node has exited. Contains its exit status and its standard error
    /// output.
    FenceExited(Exit, Vec<String>),
    /// The monitoring requested with [`Action::Monitor`] is active, and can replace `status` for this long.
    Monitoring(Duration),
    /// The monitored resource has changed.
    ChangeDetected,
}

/// How much of a resource the worker ends itself, without starting a program or reading a disk. Each step includes the
/// ones before it. A hook still follows, and only its result counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CutOff {
    /// The floating addresses. A clean `stop` has time for the servers.
    Addresses,
    /// The servers that `kill` would only send SIGKILL.
    AsKill,
    /// All servers, including those that the hook would end more gently, and the processes of scripts. The hook is late.
    Everything,
}

/// An action that the worker's process must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// End the resource directly, before any other action of this step.
    CutOff(CutOff),
    /// Start the script, and report its exit with [`Input::HookExited`].
    RunHook(HookRun),
    /// Send TERM to the process group of a hook run.
    TerminateHook(u64),
    /// Send KILL to the process group of a hook run.
    KillHook(u64),
    /// Monitor the resource, if possible, until the next `start` or `stop`. Report a change with
    /// [`Input::ChangeDetected`].
    Monitor {
        /// Whether the resource is running now.
        runs: bool,
    },
    /// Send a report to the daemon. No report may be lost.
    Report(WorkerReport),
    /// Run the fence script against this node, limited to `fence_timeout`, and report its exit with
    /// [`Input::FenceExited`].
    FenceSelf,
    /// Reboot this host, without waiting for anything.
    Reboot,
    /// Log an event for the administrator.
    Event(Event),
    /// Exit the process: all work is done.
    Exit,
}
