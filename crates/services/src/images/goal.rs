//! The messages between the daemon and the helper that keeps the images of a resource, and the requests of operators.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use hastmon_config::Part;
use hastmon_replica::Finding;
use serde::{Deserialize, Serialize};

/// The state of the resource, as the daemon knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Goal {
    pub resource: String,
    pub node: String,
    pub parts: Vec<Part>,
    /// The directory for the copies of the images.
    pub directory: PathBuf,
    /// The other data nodes that are in contact.
    pub peers: Vec<String>,
    /// The node that has last begun a start; empty if none has.
    pub last_node: String,
    /// Grows with each change of that record.
    pub generation: u64,
    /// The versions of that start, by service.
    pub recorded: BTreeMap<String, String>,
    pub is_primary: bool,
    /// The resource runs here, and its start is over.
    pub is_up: bool,
    /// The operator may be working on the containers.
    pub is_paused: bool,
    /// The resource has left the configuration, so nothing needs its images.
    pub is_removed: bool,
    pub request: Option<Request>,
}

impl Goal {
    pub(super) fn has_last_started(&self) -> bool {
        self.last_node == self.node
    }

    /// Whether another node has started the resource since this one has.
    pub(super) fn is_standby(&self) -> bool {
        !self.is_primary && !self.last_node.is_empty() && !self.has_last_started()
    }
}

/// A request of an operator's command. The command repeats it until the answer is final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Request {
    pub id: u64,
    pub kind: RequestKind,
    /// The positions of the parts that will start.
    pub parts: Range<usize>,
}

/// The subject of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestKind {
    /// Record the images that run now, and send them.
    Refresh,
    /// Send the images that the names refer to on this node, and use them for the next start.
    Upgrade,
    /// The same, although the operator had to be asked.
    ConfirmedUpgrade,
}

/// The state of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The helper has not looked yet.
    Waiting,
    /// Images are being copied, as this text says.
    Copying(String),
    /// With the services that get another version.
    Done(Vec<String>),
    /// The upgrade has this risk, so the operator must confirm it.
    Risky(String),
    /// The start would fail for this reason.
    Refused(String),
}

/// The helper's findings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The versions that run or would start, each as `SERVICE=VERSION`. `None` until an engine has answered.
    pub images: Option<Vec<String>>,
    /// Why a start would fail on this node, as a line of a part.
    pub fault: Option<String>,
    /// The present files and images have not been rehearsed.
    pub awaits_rehearsal: bool,
    /// Problems that do not keep this node from a start.
    pub findings: Vec<Finding>,
    /// The answer to the request with this ID.
    pub answer: Option<(u64, Answer)>,
}
