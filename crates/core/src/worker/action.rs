//! What a worker wants done: its process does it, and has no opinion.

use super::ids::LinkId;
use super::report::Farewell;
use super::to_daemon::ToDaemon;
use crate::config::Address;
use crate::event::Event;
use crate::hooks::Call;
use crate::originals::action::OriginalAction;
use crate::succession::{Bequest, Waiting};
use crate::wire::peer::Said;

/// What a worker's process shall do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start the script; tell of its end with [`Input::HookExited`](super::Input::HookExited).
    RunHook(Call),
    /// Send TERM to the process group of a call.
    TerminateHook(u64),
    /// Send KILL to the process group of a call.
    KillHook(u64),
    /// `status` has just said whether the resource runs: tell with [`Input::Noticed`](super::Input::Noticed) when that changes, if it can be seen, until the next `start`
    /// or `stop`.
    Watch {
        /// It does.
        runs: bool,
    },
    /// Connect to another node, with all of the handshake, all within the resource's `timeout`.
    Connect(LinkId, Address),
    /// Protocol 1: say something over a connection that is up.
    Say(LinkId, Said),
    /// Tell the main daemon.
    Tell(ToDaemon),
    /// Call the fence script for this node, within `fence_timeout`; tell of its end with [`Input::FenceExited`](super::Input::FenceExited).
    FenceMyself,
    /// Reboot this host, without waiting for anything.
    Reboot,
    /// Close a connection, or give up making it.
    Disconnect(LinkId),
    /// Say something to a node of hastmon 0.3.
    Original(OriginalAction),
    /// The main daemon is gone: this is for the next one to find; `None`: nothing any more.
    Await(Option<Waiting>),
    /// Leave the lease where the next worker finds it. [`Exit`](Self::Exit) follows at once.
    Bequeath(Bequest),
    /// Tell the administrator.
    Event(Event),
    /// All is done: tell the main daemon and end the process.
    Exit(Farewell),
}
