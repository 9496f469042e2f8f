//! One difference between two hosts, and its rank in the list.

use std::path::Path;

use hastmon_config::word;
use serde::{Deserialize, Serialize};

/// A message lists at most this many names, and counts the others.
const MAX_LISTED: usize = 5;

/// The importance of an entry, by which the list is sorted, lowest first. It is a number and no enum, so that
/// another release can read a new rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank(u8);

impl Rank {
    /// Data that the service is known to use.
    pub const USED_DATA: Self = Self(10);
    /// A property of the running service that does not survive a move.
    pub(super) const BEHAVIOUR: Self = Self(15);
    pub(super) const ACCOUNTS: Self = Self(20);
    pub(super) const DATA: Self = Self(30);
    pub(super) const USED_CONFIGURATION: Self = Self(40);
    /// The state of packages, which may belong to any service on the host.
    pub(super) const STATE: Self = Self(50);
    pub(super) const CONFIGURATION: Self = Self(60);
}

/// One thing that a move would leave behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The importance of the entry.
    pub rank: Rank,
    /// The path, or the kind of difference between accounts. The list has one entry for each subject.
    pub subject: String,
    /// The message, with the remedy.
    pub text: String,
    /// There is evidence that the service itself is affected. Only such an entry is a problem of the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_used: bool,
    /// No evidence ties the entry to the resource, so it may concern any program of the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unrelated: bool,
}

impl Entry {
    pub(super) const fn new(rank: Rank, subject: String, text: String, is_used: bool) -> Self {
        Self { rank, subject, text, is_used, is_unrelated: false }
    }

    /// The entry for a place that the service declares or has open.
    pub const fn of_store(subject: String, text: String) -> Self {
        Self::new(Rank::USED_DATA, subject, text, true)
    }

    /// The same entry, as another node than `node` reports it.
    #[must_use]
    pub fn on(self, node: &str) -> Self {
        Self { text: format!("on {node}: {}", self.text), ..self }
    }

    /// An entry about the service's behaviour. `local_path` with the path `exempt` ends it.
    pub(super) fn finding(subject: String, text: &str, exempt: &Path, is_used: bool) -> Self {
        let exempt = exempt.to_string_lossy();
        let text = format!("{text}, or add `local_path {}` if that is intended", word(&exempt));
        Self::new(Rank::BEHAVIOUR, subject, text, is_used)
    }
}

/// Joins the first few names for a message, and counts the rest: "a, b, c, d, e and 2 more".
pub fn listed(names: &[String]) -> String {
    let shown = names.iter().take(MAX_LISTED).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
