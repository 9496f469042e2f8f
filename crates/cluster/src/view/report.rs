//! One node's contribution to the cluster view.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use hastmon_core::config::{Address, Host, Program, SharedSettings};
use hastmon_core::hooks::failures::public_name;
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::alert_notes::Notes;
use crate::call::{CallError, json_of, with_json};
use crate::rollout::Lineage;

/// The status of all resources of a node, and the facts that a status lacks.
#[derive(Clone, Debug)]
pub struct NodeReport {
    pub(super) facts: NodeFacts,
    pub(super) statuses: Vec<Entry<ResourceStatus>>,
}

/// The facts about a node that its status does not have.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    pub(super) name: String,
    /// The version of its daemon.
    pub version: String,
    /// A hash of the configuration files, if `apply` keeps them equal.
    pub(super) files_digest: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lineage: Option<Lineage>,
    pub(super) addresses: Vec<String>,
    pub(super) http: Option<String>,
    /// Set if the host was replaced or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) dismissal: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) alerts: Notes,
    /// How long ago each other node was last heard.
    pub(super) heard: BTreeMap<String, Duration>,
    pub(super) resources: BTreeMap<String, ResourceFacts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ResourceFacts {
    /// How long the node has had its role, and whether it had the role before its daemon was replaced.
    pub(super) role_age: Option<(Duration, bool)>,
    pub(super) nodes: Vec<String>,
    pub(super) shared: SharedSettings,
    pub(super) parts: Vec<String>,
    /// A short hash of the secret. Nodes with different secrets still reach each other during a change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) secret_hash: Option<u16>,
}

impl NodeReport {
    /// The report of this node.
    pub fn of(now: Instant, daemon: &Daemon, lineage: Option<Lineage>, alerts: Notes) -> Self {
        let first = daemon.resources().first().map(Supervisor::settings);
        let addresses = first.iter().flat_map(|first| &first.own_addresses).flat_map(Address::paths);
        let of_resource = |supervisor: &Supervisor| {
            let settings = supervisor.settings();
            let (nodes, shared, parts) = (settings.nodes.clone(), settings.shared.clone(), parts_of(&settings.exec));
            let hash = settings
                .key
                .as_ref()
                .map(|key| Sha256::new_with_prefix("hastmon report").chain_update(key.secret.as_bytes()));
            let secret_hash = hash.and_then(|hash| hash.finalize().first_chunk().copied()).map(u16::from_be_bytes);
            (
                settings.name.clone(),
                ResourceFacts { role_age: daemon.role_age(now, &settings.name), nodes, shared, parts, secret_hash },
            )
        };
        let facts = NodeFacts {
            name: daemon.own_name().to_string(),
            lineage,
            alerts,
            dismissal: daemon.host_dismissal().map(ToString::to_string),
            files_digest: daemon.config().files_digest,
            version: env!("CARGO_PKG_VERSION").to_string(),
            addresses: addresses.map(ToString::to_string).collect(),
            http: daemon.config().http.as_ref().map(|address| match &address.host {
                Host::Ip(ip) => SocketAddr::new(*ip, address.port).to_string(),
                Host::Name(name) => format!("{name}:{}", address.port),
            }),
            heard: daemon.last_heard().map(|(node, at)| (node.to_string(), now.since(at))).collect(),
            resources: daemon.resources().iter().map(of_resource).collect(),
        };
        Self { facts, statuses: daemon.statuses(now) }
    }

    /// The reply for another node, without the text lines of each status.
    pub fn encode(mut self) -> List {
        self.statuses.iter_mut().flat_map(|entry| &mut entry.outcome).for_each(|status| status.lines.clear());
        with_json(List::new(), &self.facts).with_u8s("statuses", &Reply::Entries(self.statuses).encode().encode())
    }

    pub(super) fn decode(list: &List) -> Result<Self, CallError> {
        let facts: NodeFacts = json_of(list)?;
        match List::decode(list.u8s("statuses").unwrap_or_default()).as_ref().map(StatusReply::decode) {
            Ok(Ok(Reply::Entries(statuses))) => Ok(Self { facts, statuses }),
            _ => Err(CallError::Refused(format!("the status of {} cannot be read", facts.name))),
        }
    }
}

fn parts_of(program: &Program) -> Vec<String> {
    let Program::Parts(parts) = program else { return Vec::new() };
    parts.iter().map(public_name).collect()
}
