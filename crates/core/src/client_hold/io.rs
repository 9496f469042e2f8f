//! The inputs and actions of [`Holds`](super::Holds). [`Record`] and [`Notice`] are released formats.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::config::{ClientProxy, ProxyControl};
use crate::event::Event;
use crate::io::clients::{ClientOrder, ClientReport};
use crate::node::Daemon;
use crate::time::{Duration, Instant};

/// The time for a login to PgBouncer and a few commands. It allows for lost packets, and for SCRAM on an overloaded
/// primary.
pub const CONSOLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for a script's `reconnect` and `release`.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(10);
const FILE_PREFIX: &str = "client-hold-";
const FILE_SUFFIX: &str = ".json";

/// Identifies a proxy on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The resource's name.
    pub resource: String,
    /// The proxy's name.
    pub proxy: String,
}

/// Everything needed to release a proxy, even if its line has left the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// This node's name.
    pub node: String,
    /// The resource's name.
    pub resource: String,
    /// The proxy's line.
    pub proxy: ClientProxy,
}

impl Record {
    /// The names of the resource and the proxy.
    pub fn key(&self) -> Key {
        Key { resource: self.resource.clone(), proxy: self.proxy.to_string() }
    }

    /// The name of the record's file in the state directory.
    pub fn file_name(&self) -> String {
        let digest = Sha256::digest(format!("{}\n{}", self.resource, self.proxy));
        let digest = digest.first_chunk().copied().map_or(0, u64::from_be_bytes);
        format!("{FILE_PREFIX}{digest:016x}{FILE_SUFFIX}")
    }

    /// Whether a file in the state directory is a record.
    pub fn is_file_name(name: &str) -> bool {
        name.starts_with(FILE_PREFIX) && name.ends_with(FILE_SUFFIX)
    }

    /// The time limit of a command other than the hold, unless [`Work`] has one.
    pub fn command_timeout(&self) -> Duration {
        match self.proxy.control {
            ProxyControl::Pgbouncer(_) => CONSOLE_TIMEOUT,
            ProxyControl::Script(_) => SCRIPT_TIMEOUT,
        }
    }
}

/// A call to another node about a client hold. It has only names, which that node looks up in its own configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The resource's name.
    pub resource: String,
    /// The names of the proxies.
    pub proxies: Vec<String>,
    /// Identifies the client hold; 0 if the sender has it from the record of an earlier daemon.
    pub id: u64,
    /// The news.
    pub stage: Stage,
}

/// The news in a [`Notice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The sender is about to hold the clients.
    Begins,
    /// The sender has released the clients.
    Released,
    /// The sender has failed to release the clients, so the receiver should try.
    ReleaseFailed,
}

/// The current facts about a resource.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This node's name.
    pub node: String,
    /// The resource's name.
    pub resource: String,
    /// The configured proxies; none if the resource has been removed.
    pub proxies: Vec<ClientProxy>,
    /// The connected nodes that may run the resource next.
    pub standbys: Vec<String>,
}

impl Setup {
    /// The facts about a resource, which need not exist.
    pub fn of(daemon: &Daemon, resource: &str) -> Self {
        let of = daemon.resource(resource);
        Self {
            node: daemon.own_name().to_string(),
            resource: resource.to_string(),
            proxies: of.map(|of| of.settings().proxies.clone()).unwrap_or_default(),
            standbys: of.map(|of| of.standbys().map(String::from).collect()).unwrap_or_default(),
        }
    }

    /// A record for each configured proxy.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        let record = |proxy| Record { node: self.node.clone(), resource: self.resource.clone(), proxy };
        self.proxies.iter().cloned().map(record)
    }
}

/// Something that has happened to the client holds of a node.
#[derive(Clone, Debug)]
pub enum HoldInput {
    /// An order of the resource's supervisor.
    Order(Setup, ClientOrder),
    /// A call from another node of the resource. It is answered with [`HoldAction::Reply`].
    Notice {
        /// Differs from that of every other call.
        call: u64,
        /// The other node.
        from: String,
        /// The resource that the notice names.
        setup: Setup,
        /// The content of the call.
        notice: Notice,
    },
    /// The configuration may have changed.
    Configure(Setup),
    /// An earlier daemon has left this record, which has this age.
    Recovered(Record, Duration),
    /// The result of one [`HoldAction::Share`].
    Shared {
        /// The resource of the notice.
        resource: String,
        /// The ID in the notice.
        id: u64,
        /// The standby's reply, or why there is none.
        result: Result<(), String>,
    },
    /// The result of [`HoldAction::Run`].
    Worked(Key, Outcome),
    /// The deadline has come.
    Tick,
    /// The daemon is about to exit.
    Exit,
}

/// Something that the daemon must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldAction {
    /// Do the work, and answer with [`HoldInput::Worked`]. A proxy gets no other work until then, so that a release
    /// never overtakes a hold.
    Run(Record, Work),
    /// Send the notice to this standby, and answer with [`HoldInput::Shared`], also after a timeout.
    Share(String, Notice),
    /// Send the notice to all other nodes of the resource. It may be lost.
    Announce(Notice),
    /// Answer the [`HoldInput::Notice`] with this call.
    Reply(u64, Result<(), String>),
    /// Pass the report to this resource's supervisor.
    Report(String, ClientReport),
    /// Log an event of this resource.
    Event(String, Event),
}

/// A command for a proxy, or an operation on its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Test whether a PgBouncer can be held, without holding it. May result in [`Outcome::IsPaused`].
    Inspect,
    /// Write the record durably.
    Save,
    /// Hold the clients. They may be held even if this fails.
    Hold {
        /// The command must not be sent or still run after this time, when other nodes may have released the proxy.
        until: Instant,
    },
    /// Direct the proxy to the new primary.
    Reconnect {
        /// A release follows, and may be done in the same session.
        is_held: bool,
    },
    /// Release the clients. This succeeds only if the proxy confirms that it holds none.
    Release {
        /// The time limit.
        within: Duration,
    },
    /// Test whether the record still exists. May result in [`Outcome::IsMissing`].
    FindRecord,
    /// Remove the record.
    Remove,
}

/// The result of [`Work`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The work is done.
    Done,
    /// The proxy already holds its clients.
    IsPaused,
    /// The record certainly does not exist.
    IsMissing,
    /// The work has failed, or its result is unknown.
    Failed(String),
}
