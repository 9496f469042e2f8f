//! Collects the reports of all nodes for the cluster view.

use std::time::Duration;

use hastmon_cluster::call;
use hastmon_cluster::rollout::Lineage;
use hastmon_cluster::view::alert_notes::Notes;
use hastmon_cluster::view::replies::{Replies, Reply};
use hastmon_cluster::view::report::NodeReport;
use hastmon_core::node::Daemon;

use super::peer::{Peer, ask_all};
use crate::net::resolver::Resolver;
use crate::os::clock;

/// This node's report and its peers, detached from the daemon's state.
#[derive(Debug)]
pub struct Survey {
    own: NodeReport,
    peers: Vec<Peer>,
}

impl Survey {
    /// Copies what the requests need, so that they do not borrow the daemon.
    pub fn new(daemon: &Daemon, lineage: Option<Lineage>, alerts: Notes) -> Self {
        Self { own: NodeReport::of(clock::now(), daemon, lineage, alerts), peers: Peer::of_daemon(daemon) }
    }

    /// Asks all nodes. `wait` is the time within which a node must accept the connection.
    pub async fn ask(self, resolver: &Resolver, wait: Duration) -> Replies {
        let mut others = Vec::new();
        for (peer, result) in ask_all(self.peers, resolver, call::op(call::REPORT), wait).await {
            let addresses = peer.addresses.iter().map(ToString::to_string).collect();
            others.push(Reply { name: peer.name, addresses, result });
        }
        Replies { unix_ms: clock::unix_time_ms(clock::now()), own: self.own, others }
    }
}
