//! A node's record of the configurations that it has had in effect. A version number would not do, because a plain
//! reload changes one node without the others.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// A node that has missed more changes than this is no longer recognized as outdated, only as different.
const MAX_EARLIER: usize = 256;

/// The hashes of a node's configurations. It is stored and sent, so it may only gain optional fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lineage {
    /// The configuration in effect.
    pub current: u64,
    /// Those that it has replaced, oldest first.
    pub(super) earlier: Vec<u64>,
    /// The configuration of an `apply` from this node that has not taken effect here. Other nodes may have it.
    pub sent: Option<u64>,
    since_unix_ms: u64,
    /// The time of the report. Only the difference counts, so the clocks of the nodes need not agree.
    now_unix_ms: u64,
}

impl Lineage {
    /// The record of a node's first configuration.
    pub fn new(current: u64, unix_ms: u64) -> Self {
        Self { current, since_unix_ms: unix_ms, ..Self::default() }
    }

    /// Records the configuration in effect. Returns whether it has changed.
    pub fn advance(&mut self, current: u64, unix_ms: u64) -> bool {
        let old = core::mem::replace(&mut self.current, current);
        if old != current {
            self.earlier.retain(|known| *known != current);
            self.earlier.push(old);
            self.earlier.drain(..self.earlier.len().saturating_sub(MAX_EARLIER));
            (self.sent, self.since_unix_ms) = (None, unix_ms);
        }
        old != current
    }

    /// The record as it is reported at this time.
    #[must_use]
    pub fn at(&self, now_unix_ms: u64) -> Self {
        Self { now_unix_ms, ..self.clone() }
    }

    pub(super) const fn age_ms(&self) -> u64 {
        self.now_unix_ms.saturating_sub(self.since_unix_ms)
    }
}
