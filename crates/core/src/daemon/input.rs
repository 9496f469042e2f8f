//! What happens to the daemon: what its process tells it.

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

/// What happens to the daemon.
#[derive(Debug)]
pub enum Input {
    /// A deadline has passed.
    Timer,
    /// The first message of a connection.
    Message {
        /// The connection, which stays open until an action says otherwise.
        conn: ConnId,
        /// Who sent it.
        caller: Caller,
        /// What it says.
        message: List,
        /// The time of day, for signatures alone: seconds since 1970.
        unix_now_s: u64,
        /// Random bytes, in case a token is needed.
        random: [u8; 16],
    },
    /// The first message of a connection of protocol 1, from another node.
    Hello {
        /// The connection.
        conn: ConnId,
        /// Who has connected.
        caller: Caller,
        /// What it says.
        message: List,
    },
    /// A later message of such a connection; its sender has proved to have the key, if there is one.
    Said(ConnId, List),
    /// Which secret the caller has, who has proved to have the key. It comes before what it says.
    Proved(ConnId, Theirs),
    /// A connection of protocol 1 is gone.
    Gone {
        /// Which.
        conn: ConnId,
        /// Why; `None` when there is nothing to tell.
        why: Option<String>,
    },
    /// What was found on disk of the vote of this node.
    RecordFound {
        /// Of which resource.
        resource: String,
        /// The record, or why there is none to be had.
        found: Result<Option<Record>, NotFound>,
    },
    /// A record is on disk, or why not.
    Recorded {
        /// Of which resource.
        resource: String,
        /// As in [`Action::Record`](super::Action::Record).
        id: u64,
        /// Whether it could be written.
        result: Result<(), String>,
    },
    /// Whether a record could be written to the state directory. Told when that changes; at the start it could.
    Room(Result<(), String>),
    /// After how long the timer of the hardware resets this host unless it is fed, or why there is none; `None`: none is wanted.
    HardwareWatchdog(Option<Result<Duration, String>>),
    /// Somebody has looked whether the parts of a resource can work on this node.
    Looked {
        /// Of which resource.
        resource: String,
        /// Why they cannot, with the part in front.
        result: Result<(), String>,
    },
    /// A record of a pause is on disk, or why not.
    PauseRecorded {
        /// Of which resource.
        resource: String,
        /// As in [`Action::RecordPause`](super::Action::RecordPause).
        id: u64,
        /// Whether it could be written.
        result: Result<(), String>,
    },
    /// What names stand for is on disk, or why not.
    NamesRecorded(Result<(), String>),
    /// A guardian has spoken.
    Account(WorkerId, Account),
    /// Something comes from a node of hastmon 0.3, for the resource of this guardian.
    Original(WorkerId, OriginalInput),
    /// It has said no more than that ([`Action::HearOut`](super::Action::HearOut)).
    HeardOut(WorkerId),
    /// Before the fence script is called this host has looked at its own network.
    FenceLooked {
        /// For which resource.
        resource: String,
        /// The node that is to be fenced.
        node: String,
        /// Why this host is the one that is cut off: the script is not called. Otherwise it is now.
        cut_off: Option<String>,
    },
    /// The fence script has ended.
    FenceExited {
        /// Of which resource.
        resource: String,
        /// The node that it was called for.
        node: String,
        /// How it ended; not with a code when it took longer than it may.
        exit: Exit,
        /// What it said on standard error.
        output: Vec<String>,
    },
    /// A guardian's process runs.
    WorkerStarted(WorkerId, u32),
    /// A link is up, and this is the answer to its first message.
    LinkUp(LinkId, List),
    /// The node at the other end of a link has answered.
    LinkSaid(LinkId, List),
    /// A link could not be opened, or is gone.
    LinkLost(LinkId, Loss),
    /// A way to another node that has several is lost, or back.
    Way(LinkId, ways::Report),
    /// Calls of `status` for calm resources have ended.
    Checked(Vec<Checked>),
    /// A guardian's process has ended or could not be started.
    WorkerExited(WorkerId, WorkerExit),
    /// A name of the configuration stands for these addresses, or why it stands for none.
    Resolved(String, Result<Vec<IpAddr>, String>),
    /// Somebody has connected whom [`Daemon::knows`](super::Daemon::knows) does not know, and was sent away.
    Stranger(IpAddr),
    /// Somebody who is known was sent away unheard.
    Refused(IpAddr, String),
    /// A signal asks to read the configuration again.
    Hangup,
    /// The new configuration, already checked; its sockets are open.
    Reload(Box<Config>),
    /// The new configuration cannot be used.
    ReloadFailed {
        /// Why, in one line for the log.
        why: String,
        /// Why, in as many lines as it takes, for who asked.
        report: String,
        /// The file itself has errors.
        is_faulty: bool,
    },
    /// Stop what runs here, then exit.
    Stop,
}

/// How a call of [`Action::Check`](super::Action::Check) has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// Which.
    pub id: u64,
    /// How.
    pub exit: Exit,
    /// How long it ran.
    pub took: Duration,
    /// The last lines that it has printed.
    pub output: Vec<String>,
}
