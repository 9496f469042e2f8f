//! Turns the replies of all nodes into the view for an operator, for alerts, or for the public.

use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::wire::nv::List;

use super::alert_notes::ClusterNotes;
use super::merge::{Unasked, merge};
use super::report::NodeReport;
use super::{ClusterView, status};
use crate::call::CallError;

/// The replies to a survey. Merging them takes time with many resources, so it is a separate step.
#[derive(Debug)]
pub struct Replies {
    /// When the survey ended, in milliseconds since 1970.
    pub unix_ms: u64,
    /// The report of this node.
    pub own: NodeReport,
    /// One for each other node.
    pub others: Vec<Reply>,
}

/// The reply of another node.
#[derive(Debug)]
pub struct Reply {
    /// The node.
    pub name: String,
    /// Its addresses in the configuration.
    pub addresses: Vec<String>,
    /// Its encoded report.
    pub result: Result<List, CallError>,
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
        for Reply { name, addresses, result } in self.others {
            match result.and_then(|reply| NodeReport::decode(&reply)) {
                Ok(report) => reports.push(report),
                Err(error) => unasked.push(Unasked { name, addresses, error }),
            }
        }
        for report in reports.iter_mut().chain([&mut self.own]) {
            prepare(report);
            notes.0.insert(report.facts.name.clone(), core::mem::take(&mut report.facts.alerts));
        }
        (merge(self.unix_ms, &self.own, &reports, &unasked), notes)
    }
}
