//! Collects the reports of all nodes for the cluster view.

use std::time::Duration;

use hastmon_cluster::call::{self, CallError};
use hastmon_cluster::rollout::Lineage;
use hastmon_cluster::view::alert_notes::{ClusterNotes, Notes};
use hastmon_cluster::view::merge::{Unasked, merge};
use hastmon_cluster::view::report::NodeReport;
use hastmon_cluster::view::{ClusterView, status};
use hastmon_core::node::Daemon;
use hastmon_core::wire::nv::List;

use super::peer::{Peer, ask_all};
use crate::net::resolver::Resolver;
use crate::os::clock;

/// This node's report and its peers, detached from the daemon's state.
#[derive(Debug)]
pub struct Survey {
    own: NodeReport,
    peers: Vec<Peer>,
}

/// The replies to a survey. Merging them takes time with many resources, so it is a separate step.
#[derive(Debug)]
pub struct Replies {
    own: NodeReport,
    others: Vec<(Peer, Result<List, CallError>)>,
}

impl Survey {
    /// Copies what the requests need, so that they do not borrow the daemon.
    pub fn new(daemon: &Daemon, lineage: Option<Lineage>, alerts: Notes) -> Self {
        Self { own: NodeReport::of(clock::now(), daemon, lineage, alerts), peers: Peer::of_daemon(daemon) }
    }

    /// Asks all nodes. `wait` is the time within which a node must accept the connection.
    pub async fn ask(self, resolver: &Resolver, wait: Duration) -> Replies {
        Replies { own: self.own, others: ask_all(self.peers, resolver, call::op(call::REPORT), wait).await }
    }
}

impl Replies {
    /// The view for an operator.
    pub fn view(self) -> ClusterView {
        let (view, notes) = self.for_alerts();
        notes.warn(view, false)
    }

    /// The view without the warning about undelivered alerts, which must not cause further alerts.
    pub fn for_alerts(self) -> (ClusterView, ClusterNotes) {
        self.merged(|_| {})
    }

    /// The view that may be served without authentication.
    pub fn public_view(self) -> ClusterView {
        let (view, notes) = self.merged(|report| status::hide(&mut report.statuses));
        notes.warn(view, true)
    }

    fn merged(mut self, prepare: fn(&mut NodeReport)) -> (ClusterView, ClusterNotes) {
        let mut notes = ClusterNotes::default();
        let (mut reports, mut unasked) = (Vec::new(), Vec::new());
        for (peer, reply) in self.others {
            match reply.and_then(|reply| NodeReport::decode(&reply)) {
                Ok(report) => reports.push(report),
                Err(error) => {
                    let addresses = peer.addresses.iter().map(ToString::to_string).collect();
                    unasked.push(Unasked { name: peer.name, addresses, error });
                }
            }
        }
        for report in reports.iter_mut().chain([&mut self.own]) {
            prepare(report);
            notes.0.insert(report.facts.name.clone(), std::mem::take(&mut report.facts.alerts));
        }
        (merge(clock::unix_time_ms(clock::now()), &self.own, &reports, &unasked), notes)
    }
}
