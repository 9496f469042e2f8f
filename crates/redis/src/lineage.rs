//! The ancestry of a server's data. Each replication ID is one branch. No I/O.
//!
//! A server counts its writes only once it has had a replica. Writes that it has not counted are given one byte, so that
//! they still distinguish two copies.

use hastmon_replica::{Ancestry, Branch, MAX_BRANCHES, Origin, Position};
use serde::{Deserialize, Serialize};

/// The empty data set, from which all outside data descends. Without it, two such sets would be compared by offset.
const ROOT: Branch = Branch { generation: 0, begin: 0, id: Some(0) };
/// The most by which uncounted writes put an offset ahead of the server's own: one byte for each branch.
const MAX_UNCOUNTED: u64 = MAX_BRANCHES as u64;

/// A history and its end. The default is that of a server without data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lineage {
    pub(super) branches: Vec<Branch>,
    pub(super) offset: u64,
    pub(super) origin: Origin,
    /// See [`Ancestry::serial`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) serial: Option<u64>,
}

impl Lineage {
    /// Data that hastmon has never seen. With an `offset`, `id` is a replication ID, which has only one writer.
    pub(super) fn outside(id: u64, offset: Option<u64>) -> Self {
        let origin = if offset.is_some() { Origin::OutsideStandby } else { Origin::OutsidePrimary };
        Self {
            branches: vec![ROOT, Branch { id: Some(id), ..ROOT }],
            offset: offset.unwrap_or(1),
            origin,
            serial: None,
        }
    }

    /// Data of the cluster whose earlier branches are unknown.
    pub(super) fn rootless(id: u64, Position { generation, offset }: Position) -> Self {
        Self {
            branches: vec![Branch { generation, begin: 0, id: Some(id) }],
            offset,
            origin: Origin::Cluster,
            serial: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.branches.is_empty()
    }

    pub(super) fn tip(&self) -> Branch {
        self.branches.last().copied().unwrap_or(ROOT)
    }

    pub(super) fn position(&self) -> Position {
        Position { generation: self.tip().generation, offset: self.offset }
    }

    pub(super) fn ancestry(&self) -> Ancestry {
        let wrote_nothing = self.origin == Origin::OutsidePrimary && self.offset == self.tip().begin;
        let origin = if wrote_nothing { Origin::OutsideStandby } else { self.origin };
        Ancestry { branches: self.branches.clone(), origin, serial: self.serial, ..Ancestry::default() }
    }

    /// Continues on a new branch, which begins at the server's offset `at`.
    pub(super) fn fork(mut self, id: u64, at: u64) -> Self {
        let generation = self.tip().generation;
        // A server that has loaded no offset counts from zero again, so the earlier offsets lose their meaning.
        if self.offset > at.saturating_add(MAX_UNCOUNTED) {
            (self.branches, self.offset) = (Vec::new(), at);
        }
        self.offset = self.offset.max(at);
        self.branches.push(Branch { generation, begin: self.offset, id: Some(id) });
        self.branches.drain(..self.branches.len().saturating_sub(MAX_BRANCHES));
        self
    }

    /// Adds writes that nobody has observed, and that no other copy is known to have.
    pub(super) fn extended(self, id: u64) -> Self {
        let at = self.offset;
        Self { offset: at.saturating_add(1), ..self.fork(id, at) }
    }

    /// Removes about so many bytes from the end. Some data is left.
    pub(super) fn shortened(mut self, bytes: u64) -> Self {
        let first = self.branches.first().map_or(0, |first| first.begin);
        self.offset = self.offset.saturating_sub(bytes).max(first.saturating_add(1));
        self.branches.retain(|branch| branch.begin < self.offset);
        self
    }

    /// The lineage of data that ends at `offset` of the branch `id`, if that is one of these branches.
    pub(super) fn up_to(&self, id: u64, offset: u64) -> Option<Self> {
        let (index, branch) = self.branches.iter().enumerate().find(|(_, branch)| branch.id == Some(id))?;
        let origin = if branch.generation == 0 { Origin::OutsideStandby } else { self.origin };
        Some(Self {
            branches: self.branches.get(..=index)?.to_vec(),
            offset: offset.max(branch.begin),
            origin,
            serial: None,
        })
    }
}
