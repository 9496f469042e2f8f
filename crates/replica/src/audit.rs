//! The findings of the periodic test of whether a server could serve the primary's clients. They are only reported:
//! a standby with a fault is still better than no primary.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// The latest findings about one server. All text except `error` is hastmon's own, and is served over HTTP.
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
    /// Why the server cannot be examined. The other findings are then old.
    pub error: Option<String>,
}

impl Audit {
    /// The digest of a setting that may have any value on other nodes.
    pub const ANY: u64 = 0;
    /// The most settings that a node sends with each heartbeat. A tuned server has a few dozen.
    pub const MAX_SETTINGS: usize = 100;

    /// The names of the settings that differ. Digests of different schemes, as during a change of the secret, say nothing.
    pub fn differences<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let differs = |name: &&String| {
            let (here, there) = (self.settings.get(*name), other.settings.get(*name));
            self.scheme == other.scheme && here != there && ![here, there].contains(&Some(&Self::ANY))
        };
        self.settings.keys().chain(other.settings.keys()).filter(differs).map(String::as_str).collect()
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
