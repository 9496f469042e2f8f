//! The requests of `setup --deploy` to hastmonctl on another host, and the replies. Both sides have the same version.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hastmon_left_behind::Inventory;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The configuration for all hosts, as the text of a [`Snapshot`](hastmon_host::config_file::snapshot::Snapshot).
pub(super) type Files = Zeroizing<String>;

/// One line of JSON on the standard input, which keeps the secrets out of all command lines.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) node: String,
    pub(super) step: Step,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Step {
    /// Returns [`Stored`], and changes nothing.
    Read,
    /// Returns [`Facts`], and changes nothing.
    Examine(Files),
    /// Creates token files, each with its path and content.
    WriteTokens(Vec<(String, Zeroizing<String>)>),
    /// Makes a host without a daemon ready to start one.
    Prepare { files: Files, key: Option<Zeroizing<String>>, disable: Vec<String>, set_aside: Vec<String> },
    /// Stops these units, and starts the daemon.
    Start { files: Files, stop: Vec<String> },
    /// Stops and disables the daemon of a first deployment that has failed.
    Withdraw(Files),
    /// Enables and starts these units again after that, and the stacks among the parts that were `running`.
    Restore { files: Files, enable: Vec<String>, start: Vec<String>, running: Vec<String> },
    /// Stops and renames the unused databases of a new resource, on a host with a daemon.
    SetAside { files: Files, directories: Vec<String> },
    /// Removes the state of a first deployment whose service does not work, and renames a configuration that was new.
    Forget { files: Files, was_new: bool },
    /// Lets the primary's files replace those in the directories of these resources.
    YieldFiles(BTreeSet<String>),
    /// Undoes the last `Apply`. Its services return to the hosts that ran them before, unless a database has moved.
    RollBack { has_database: bool },
    /// Writes the files, and runs `hastmonctl apply` with the statement that these hosts are off.
    Apply { files: Files, off: Vec<String> },
    /// Returns an [`Outcome`] once a failover would work, or after this time.
    Await(Duration),
    /// Runs hastmonctl with these arguments.
    Run(Vec<String>),
}

impl Step {
    /// The words that follow "has not" while this step lasts. `None` if the host prints its own reasons.
    pub(super) const fn unfinished(&self) -> Option<&'static str> {
        match self {
            Self::Read => Some("sent its configuration"),
            Self::Examine(_) => Some("checked its services and data"),
            Self::WriteTokens(_) => Some("written the token files"),
            Self::Prepare { .. } => Some("installed and checked the configuration"),
            Self::Start { .. } => Some("started hastmon"),
            Self::Withdraw(_) => Some("stopped hastmon"),
            Self::Restore { .. } => Some("started its services again"),
            Self::SetAside { .. } => Some("set its database aside"),
            Self::Forget { .. } => Some("put its configuration away"),
            Self::YieldFiles(_) => Some("set its files aside"),
            Self::Run(_) => Some("finished the command"),
            Self::Apply { .. } | Self::RollBack { .. } | Self::Await(_) => None,
        }
    }
}

/// The last line of the standard output.
#[derive(Serialize, Deserialize)]
pub(super) struct Reply {
    pub(super) version: String,
    pub(super) result: Result<serde_json::Value, String>,
}

/// The state that an earlier set-up has left on a data node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) files: Option<Files>,
    pub(super) key: Option<Zeroizing<String>>,
    pub(super) runs: bool,
    /// The program that answers is the installed one, or equal to it.
    pub(super) is_installed: bool,
}

/// A host, compared with the new configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Facts {
    /// As in [`Stored`].
    pub(super) is_installed: bool,
    pub(super) daemon: Option<Daemon>,
    /// How the host's files would change, without secrets; `None` if it has none.
    pub(super) diff: Option<String>,
    /// The nodes among which the host votes, or did before its daemon stopped.
    pub(super) voters: Option<Vec<String>>,
    pub(super) errors: Vec<String>,
    /// The notes and warnings of `check`.
    pub(super) remarks: Vec<String>,
    /// The paths of the routes' token files that do not exist.
    pub(super) missing_tokens: BTreeSet<String>,
    /// Why floating addresses are not free.
    pub(super) taken: Vec<String>,
    /// The resources' units that systemd starts at boot.
    pub(super) enabled: Vec<String>,
    /// The resources' units that run outside hastmon.
    pub(super) active: Vec<String>,
    /// The lines of the Compose stacks that no daemon of this host has.
    #[serde(default)]
    pub(super) stacks: Vec<String>,
    /// The new parts that run outside hastmon, each after its resource.
    pub(super) running: Vec<(String, String)>,
    pub(super) replicates: bool,
    pub(super) databases: Vec<Database>,
    pub(super) trees: Vec<Tree>,
    /// For each resource, the files and accounts of a new host that it would not take with it.
    #[serde(default)]
    pub(super) inventories: BTreeMap<String, Inventory>,
    /// Its daemon knows of files that a primary has had.
    pub(super) has_served: bool,
}

/// A running daemon.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Daemon {
    pub(super) version: String,
    /// Its files are not in effect.
    pub(super) is_edited: bool,
    /// The nodes that it is in contact with.
    pub(super) up: Vec<String>,
    pub(super) paused: Vec<String>,
    /// The node on which each resource runs.
    pub(super) primaries: BTreeMap<String, String>,
    /// The resources that an unreachable node may still be serving, each with that node.
    pub(super) unseen_primaries: Vec<(String, String)>,
}

/// The data directory of a replicated part. The other fields are those of [`hastmon_part::store::plugin::Contents`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Database {
    pub(super) resource: String,
    pub(super) directory: String,
    /// The host's daemon runs, and does not have this part yet.
    pub(super) is_added: bool,
    pub(super) id: Option<u64>,
    pub(super) use_sign: Option<String>,
    pub(super) is_replica: bool,
    pub(super) major: Option<u32>,
    #[serde(default)]
    pub(super) programs: Vec<u32>,
    pub(super) outer_config: Option<std::path::PathBuf>,
    #[serde(default)]
    pub(super) is_replaced_if_unused: bool,
    pub(super) series: Option<String>,
}

/// The contents of a `directory` part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Tree {
    pub(super) resource: String,
    pub(super) directory: String,
    /// As in [`Database`].
    pub(super) is_added: bool,
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// A hash of the names and contents of a small directory.
    pub(super) digest: Option<u64>,
}

/// The end of the wait.
#[derive(Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) is_ready: bool,
    /// A service has failed, and has not stayed up since.
    pub(super) is_broken: bool,
    /// The resources that run nowhere.
    #[serde(default)]
    pub(super) down: Vec<String>,
    /// A takeover needs an operator's command.
    #[serde(default)]
    pub(super) is_manual: bool,
    /// The warnings about files and accounts that a move would leave behind, or that were not compared.
    #[serde(default)]
    pub(super) left_behind: Vec<String>,
    /// One of them names something that stays behind.
    #[serde(default)]
    pub(super) is_incomplete: bool,
    /// For each resource, how much of the hosts was compared.
    #[serde(default)]
    pub(super) coverage: Vec<String>,
    /// The cluster's own description.
    pub(super) text: String,
}
