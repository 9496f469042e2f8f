//! The facts about its cluster that a replicating part gets. Its hooks run in other processes and do not get them.

use std::net::IpAddr;
use std::path::PathBuf;

use super::channel::Channel;
use crate::process::Launcher;

/// The parameters of a [`Replica`](hastmon_replica::Replica). It is built again when one of them changes.
#[derive(Clone)]
pub struct ReplicaSetup {
    /// The resource's name.
    pub resource: String,
    /// This node's name.
    pub node: String,
    /// The other data nodes, each with its host names or IP addresses.
    pub peers: Vec<(String, Vec<String>)>,
    /// This node's host names or IP addresses, as the other nodes know them.
    pub own_hosts: Vec<String>,
    /// The floating addresses at which clients expect the server.
    pub addresses: Vec<IpAddr>,
    /// All addresses at which clients of the resource may arrive, besides those of `own_hosts`.
    pub service_addresses: Vec<IpAddr>,
    /// An existing directory for this resource alone. It survives a reboot, and only hastmon's user can enter it.
    pub state_dir: PathBuf,
    /// Whether writes wait for the in-sync copies.
    pub synchronous: bool,
    /// A password of hexadecimal digits that is the same on all nodes. `None` if the resource has no secret.
    pub password: Option<String>,
    /// Launches programs for a [`Server`](crate::process::Server).
    pub launcher: Launcher,
    /// Opens and accepts encrypted streams between the data nodes.
    pub channel: Channel,
}
