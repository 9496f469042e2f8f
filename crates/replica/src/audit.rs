//! The findings of the periodic test of whether a server serves its clients, or could serve the primary's. They never
//! cause or prevent a failover: a standby with a fault is still better than no primary.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cause::CauseName;
use crate::finding::{Finding, Remedy};
use crate::message::Message;
use crate::public;

/// A test of a result that clients or the data depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Check {
    /// The server lets hastmon log in at all. No other check is made without that.
    Login,
    /// The server accepts writes.
    Write,
    /// The server is reached at one of the resource's addresses.
    Address,
    /// One database opens.
    Database,
    /// The library of an extension is installed.
    Library,
    /// The server would start with its present settings.
    Start,
    /// The WAL archive advances.
    Archive,
    /// A check could not be made, or is one of a later release.
    #[serde(other)]
    Unknown,
}

impl Check {
    const NAMES: [(Self, &str); 7] = [
        (Self::Login, "login"),
        (Self::Write, "write"),
        (Self::Address, "address"),
        (Self::Database, "database"),
        (Self::Library, "library"),
        (Self::Start, "start"),
        (Self::Archive, "archive"),
    ];

    /// The name in messages between nodes.
    pub fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(check, _)| *check == self).map_or("unknown", |(_, name)| name)
    }

    /// The check with this name.
    pub fn from_name(name: &str) -> Self {
        Self::NAMES.iter().find(|(_, known)| *known == name).map_or(Self::Unknown, |(check, _)| *check)
    }

    /// Whether clients notice a failure of this check on the primary.
    pub const fn affects_clients(self) -> bool {
        matches!(self, Self::Login | Self::Write | Self::Address | Self::Database | Self::Library)
    }
}

/// A check that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCheck {
    /// The check.
    pub check: Check,
    /// The address, database or library, if the check has one.
    pub subject: String,
    /// The server's own error.
    pub text: String,
    /// The ways out, if any are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
}

impl FailedCheck {
    /// A finding with these values.
    pub fn new(check: Check, subject: impl Into<String>, text: impl Into<String>) -> Self {
        Self { check, subject: subject.into(), text: text.into(), remedies: Vec::new() }
    }

    /// What is wrong with the server on `node`, in a few words.
    pub fn summary(&self, node: &str) -> Message {
        let what = match self.check {
            Check::Login => "refuses logins",
            Check::Write => "accepts no writes",
            Check::Address => "is not reached at the floating address",
            Check::Database => "cannot open a database",
            Check::Library => "lacks the library of an extension",
            Check::Start => "would not start again",
            Check::Archive => "does not archive its WAL",
            Check::Unknown => "cannot be tested",
        };
        public!("the server on {node} {what}")
    }

    /// The finding about the server on `node`.
    pub fn finding(&self, node: &str, is_critical: bool) -> Finding {
        let finding = Finding::new(CauseName::ServerCheckFails, is_critical, self.summary(node));
        finding.because(self.text.clone()).with(self.remedies.iter().cloned())
    }

    /// Whether the same check has failed for the same subject.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.check, &self.subject) == (other.check, &other.subject)
    }
}

/// The latest findings about one server. All text outside `findings` and `error` is hastmon's own, and is served over
/// HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Audit {
    /// Identifies the key and the method of the digests. Zero while the settings are unknown.
    pub scheme: u64,
    /// A keyed digest of each setting and each set of access rules. A missing name has its default value.
    pub settings: BTreeMap<String, u64>,
    /// The nodes whose server this node cannot reach, each with the host, the port and the error.
    pub unreached: Vec<(String, String)>,
    /// A lack of disk space or memory, with the remedy.
    pub space: Option<String>,
    /// Why replay is behind, with the remedy.
    pub replay: Option<String>,
    /// The checks that have failed twice in a row, the most serious first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<FailedCheck>,
    /// Some checks have no result yet for the server's present role and settings.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_pending: bool,
    /// Why the server cannot be examined. The other findings are then old.
    pub error: Option<String>,
}

impl Audit {
    /// The digest of a setting that may have any value on other nodes.
    pub const ANY: u64 = 0;
    /// The entries of `settings` that decide the order of an index: the processor, and the versions of the collations in use.
    pub const ARCHITECTURE: &str = "architecture";
    /// See [`ARCHITECTURE`](Self::ARCHITECTURE).
    pub const COLLATIONS: [&str; 2] = ["libc_collations", "icu_collations"];
    /// The most settings that a node sends with each heartbeat. A tuned server has a few dozen.
    pub const MAX_SETTINGS: usize = 100;
    /// The most findings that a node reports. One cause can fail a thousand databases.
    pub const MAX_FINDINGS: usize = 8;

    /// Whether the server is known to fail some clients as a primary.
    pub fn fails_clients(&self) -> bool {
        self.findings.iter().any(|finding| finding.check.affects_clients())
    }

    /// The names of the settings that differ. Digests of different schemes, as during a change of the secret, say nothing.
    pub fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let differs = |name: &&String| {
            let (here, there) = (self.settings.get(*name), other.settings.get(*name));
            self.scheme == other.scheme && here != there && ![here, there].contains(&Some(&Self::ANY))
        };
        self.settings.keys().chain(other.settings.keys()).filter(differs).map(String::as_str).collect()
    }

    /// Whether one server would misread the other's indexes; `None` until both have been examined.
    pub fn sorts_differently(&self, other: &Self) -> Option<bool> {
        let differs = !self.sorting_differences(other).is_empty();
        let is_known = self.scheme != 0 && self.scheme == other.scheme && !self.is_pending && !other.is_pending;
        (differs || is_known).then_some(differs)
    }

    /// Those of the differences with which one server would misread the other's indexes.
    pub fn sorting_differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let mut names = self.differences(other);
        names.retain(|name| *name == Self::ARCHITECTURE || Self::COLLATIONS.contains(name));
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_differ_unless_they_are_equal_exempt_or_of_another_scheme() {
        let audit = |scheme, settings: [(&str, u64); 4]| Audit {
            scheme,
            settings: settings.map(|(name, digest)| (name.into(), digest)).into(),
            ..Audit::default()
        };
        let here = audit(1, [("same", 1), ("changed", 1), ("here", 1), ("exempt", Audit::ANY)]);
        let there = [("same", 1), ("changed", 2), ("there", 1), ("exempt", 1)];
        assert_eq!(here.differences(&audit(1, there)), ["changed", "here", "there"].into());
        assert!(here.differences(&audit(2, there)).is_empty());
        assert!(here.differences(&Audit::default()).is_empty());
    }
}
