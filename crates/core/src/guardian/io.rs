//! What happens to a guardian, and what it wants its process to do.

use alloc::string::String;
use alloc::vec::Vec;

use super::words::{Account, Brief};
use crate::event::Event;
use crate::hooks::{Call, Exit};
use crate::time::Duration;

/// What happens to a guardian.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A deadline has passed, or was moved.
    Timer,
    /// Its daemon has spoken. After [`DaemonGone`](Self::DaemonGone) that is the next one, which has adopted it.
    Brief(Brief),
    /// The daemon is gone.
    DaemonGone,
    /// No daemon will adopt it: none could find it, or the next one does not have the resource, or goes on with its end.
    Dismissed,
    /// The process of a hook has ended.
    HookExited {
        /// Which call.
        id: u64,
        /// How.
        exit: Exit,
        /// The last lines that it has printed.
        output: Vec<String>,
    },
    /// The fence script has ended that was to turn this node off: how, and what it said on standard error.
    FenceExited(Exit, Vec<String>),
    /// What was asked for with [`Action::Watch`] is watched, which does for so long.
    Watched(Duration),
    /// What is watched is not as it was.
    Noticed,
}

/// What the process of a guardian shall do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start the script; tell of its end with [`Input::HookExited`].
    RunHook(Call),
    /// Send TERM to the process group of a call.
    TerminateHook(u64),
    /// Send KILL to the process group of a call.
    KillHook(u64),
    /// Tell with [`Input::Noticed`] when the resource changes, if that can be seen, until the next `start` or `stop`.
    Watch {
        /// It runs now.
        runs: bool,
    },
    /// Tell the daemon. None may be lost.
    Tell(Account),
    /// Call the fence script for this node, within `fence_timeout`; tell of its end with [`Input::FenceExited`].
    FenceMyself,
    /// Reboot this host, without waiting for anything.
    Reboot,
    /// Tell the administrator.
    Event(Event),
    /// All is done: end the process.
    Exit,
}
