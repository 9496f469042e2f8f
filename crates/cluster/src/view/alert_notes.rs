//! The nodes' notes about alerts, as a survey collects them.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::alert::{Note, Peer};
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;

use super::{Cause, ClusterView, Severity, headline};

/// One node's note for each receiver that it sends to, by the receiver's ID.
pub type Notes = BTreeMap<u32, Note>;

/// The notes of each node that has answered.
#[derive(Debug, Default)]
pub struct ClusterNotes(pub(super) BTreeMap<String, Notes>);

impl ClusterNotes {
    /// The other possible senders to a receiver. They are ordered by name, with the witnesses last.
    pub fn peers(&self, view: &ClusterView, receiver: u32) -> Vec<Peer> {
        let is_witness = view.nodes.iter().any(|node| node.name == view.node && node.witness == Some(true));
        let mut peers = Vec::new();
        for node in view.nodes.iter().filter(|node| node.up && node.name != view.node) {
            let note = match self.0.get(&node.name) {
                Some(notes) => notes.get(&receiver).cloned(),
                None => Some(Note::default()),
            };
            let is_earlier = (node.witness == Some(true), &node.name) < (is_witness, &view.node);
            peers.extend(note.map(|note| Peer { is_earlier, note }));
        }
        peers
    }

    /// Describes each failed delivery, with the ID of its receiver.
    pub fn failures(&self) -> Vec<(u32, String)> {
        let mut failures = Vec::new();
        for (node, notes) in &self.0 {
            for (id, note) in notes {
                failures.extend(note.failure.as_ref().map(|why| (*id, format!("{node} could not send to {why}"))));
            }
        }
        failures
    }

    /// Adds a warning to the view while an alert is undelivered. A public view gets no addresses and no program output.
    pub(super) fn warn(&self, mut view: ClusterView, is_public: bool) -> ClusterView {
        let failures = self.failures();
        if failures.is_empty() {
            return view;
        }
        let finding =
            Finding::new(CauseName::AlertNotDelivered, false, "an alert was not delivered, and is being retried");
        let cause = Cause::of(&finding, None, Some((&view.node, "hastmonctl alert --test".to_owned())));
        let consequences = failures.into_iter().filter(|_| !is_public).map(|(_, text)| text).collect();
        view.problems.push(cause.problem.clone());
        view.causes.push(Cause { consequences, ..cause });
        view.level = view.level.max(Severity::Warning);
        ClusterView { summary: headline::summary(&view), ..view }
    }
}
