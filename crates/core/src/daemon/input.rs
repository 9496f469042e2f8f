//! The inputs that the daemon's process passes to its state machine.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::action::Loss;
use super::caller::Caller;
use super::ids::{ConnId, LinkId, WorkerId};
use crate::config::{Config, Theirs};
use crate::guardian::words::Account;
use crate::hooks::Exit;
use crate::lease::record::{NotFound, Record};
use crate::originals::OriginalInput;
use crate::tenure::farewell::WorkerExit;
use crate::time::Duration;
use crate::ways;
use crate::wire::nv::List;

/// An input to the daemon's state machine.
#[derive(Debug)]
pub enum Input {
    /// A deadline has passed.
    Timer,
    /// The first message of a protocol 0 or control socket connection.
    Message {
        /// The connection. It stays open until an action closes it.
        conn: ConnId,
        /// The sender.
        caller: Caller,
        /// The content of the message.
        message: List,
        /// The wall-clock time in seconds since 1970, used for signatures and timestamps.
        unix_now_s: u64,
        /// Random bytes, in case a token is needed.
        random: [u8; 16],
    },
    /// The first message of a protocol 1 connection from a peer.
    Hello {
        /// The connection.
        conn: ConnId,
        /// The sender.
        caller: Caller,
        /// The content of the message.
        message: List,
    },
    /// A later message of a protocol 1 connection. If a key is configured, the sender has proved that it has the key.
    Said(ConnId, List),
    /// The peer has proved that it has the key; the value says which secret it used. This input precedes the peer's
    /// messages.
    Proved(ConnId, Theirs),
    /// A protocol 1 connection has closed.
    Gone {
        /// The closed connection.
        conn: ConnId,
        /// The reason; `None` if there is nothing to log.
        why: Option<String>,
    },
    /// The result of loading this node's vote record.
    RecordFound {
        /// The name of the resource.
        resource: String,
        /// The record, or why it could not be loaded.
        found: Result<Option<Record>, NotFound>,
    },
    /// The result of writing a vote record.
    Recorded {
        /// The name of the resource.
        resource: String,
        /// The ID from [`Action::Record`](super::Action::Record).
        id: u64,
        /// Success, or why the write failed.
        result: Result<(), String>,
    },
    /// Whether records can be written to the state directory. Sent on every change; initially they are assumed to be
    /// writable.
    Room(Result<(), String>),
    /// The timeout after which the hardware watchdog resets this host unless it is fed, or why it is not armed; `None`
    /// if none is configured.
    HardwareWatchdog(Option<Result<Duration, String>>),
    /// The result of checking whether the parts of a resource can work on this node.
    Looked {
        /// The name of the resource.
        resource: String,
        /// Success, or the faulty part followed by the reason.
        result: Result<(), String>,
    },
    /// The result of writing a pause record.
    PauseRecorded {
        /// The name of the resource.
        resource: String,
        /// The ID from [`Action::RecordPause`](super::Action::RecordPause).
        id: u64,
        /// Success, or why the write failed.
        result: Result<(), String>,
    },
    /// The result of writing the DNS cache.
    NamesRecorded(Result<(), String>),
    /// A report from a worker.
    Account(WorkerId, Account),
    /// An input from a legacy node, for the resource of this worker.
    Original(WorkerId, OriginalInput),
    /// All pending messages of this worker have been read, as requested by [`Action::HearOut`](super::Action::HearOut).
    HeardOut(WorkerId),
    /// The result of checking this host's own network before running the fence script.
    FenceLooked {
        /// The name of the resource.
        resource: String,
        /// The node that is to be fenced.
        node: String,
        /// Why this host is itself cut off, in which case the script is not run. With `None`, the script is now
        /// running.
        cut_off: Option<String>,
    },
    /// The fence script has exited.
    FenceExited {
        /// The name of the resource.
        resource: String,
        /// The node that was to be fenced.
        node: String,
        /// How the script ended. After a timeout this is never an exit code.
        exit: Exit,
        /// The script's standard error output.
        output: Vec<String>,
    },
    /// A worker process has started with this process ID.
    WorkerStarted(WorkerId, u32),
    /// An outbound link is up. The value is the reply to its first message.
    LinkUp(LinkId, List),
    /// A reply from the peer on an outbound link.
    LinkSaid(LinkId, List),
    /// An outbound link could not be opened or was lost.
    LinkLost(LinkId, Loss),
    /// One of several network paths to a peer has failed or recovered.
    Way(LinkId, ways::Report),
    /// `status` runs for steady resources have finished.
    Checked(Vec<Checked>),
    /// A worker process has exited or could not be started.
    WorkerExited(WorkerId, WorkerExit),
    /// The result of looking up a configured host name.
    Resolved(String, Result<Vec<IpAddr>, String>),
    /// A connection was refused because [`Daemon::knows`](super::Daemon::knows) does not know its address.
    Stranger(IpAddr),
    /// A connection from a known address was refused before its message was processed.
    Refused(IpAddr, String),
    /// A signal requests a reload of the configuration.
    Hangup,
    /// The new configuration, already checked; its sockets are open.
    Reload(Box<Config>),
    /// The new configuration cannot be used.
    ReloadFailed {
        /// The reason in one line, for the log.
        why: String,
        /// The full reason, possibly in several lines, for the requester.
        report: String,
        /// The file itself has errors.
        is_faulty: bool,
    },
    /// Requests a shutdown: stop the resources on this node, then exit.
    Stop,
}

/// The result of an [`Action::Check`](super::Action::Check).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// The ID of the run.
    pub id: u64,
    /// How the hook ended.
    pub exit: Exit,
    /// How long the hook ran.
    pub took: Duration,
    /// The last lines that the hook printed.
    pub output: Vec<String>,
}
