//! The cluster-wide settings of a resource, as name-value pairs. Nodes compare them to detect a peer with a different
//! configuration.
//!
//! These may legitimately differ and are left out: settings inside `on NODE`, script paths (they vary between systems)
//! and daemon-wide settings. Keys and their hashes are never included; each connection already proves that they match.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::dump;
use super::format::format_duration;
use super::params::{Name, PARAMETERS, Parameter, Scope, ValueKind};
use super::program::Program;
use super::{Address, Resource};
use crate::time::Duration;

/// The maximum number of compared settings of one resource. Further ones from a peer are ignored.
pub const MAX_SHARED: usize = 35;
/// Longer values, such as lists of friends, are sent as a digest. Nobody would compare them by eye anyway.
const MAX_VALUE_LEN: usize = 80;

/// The prefix of a value that was replaced by its digest.
pub const DIGEST: &str = "digest ";
/// The name under which all parts of a resource are compared as one value.
pub const PARTS: &str = "parts";
/// The name of the digest of all nodes with their addresses. It is not reported as a difference, because nodes may reach
/// each other at different addresses.
const HOSTS: &str = "hosts";

/// Ends some names on the wire. It is a part of the format, and messages leave it out.
const SUFFIX: &str = ".2";

/// Names and values in a fixed order, each followed by `END`. Clones share one string, because a daemon stores this for
/// each resource and node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SharedSettings(Arc<str>);

/// The terminator. No name or value contains it.
const END: &str = "\0";

impl SharedSettings {
    fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Self {
        let fields = pairs.into_iter().map(|(name, value)| name + END + &value + END);
        Self(fields.collect::<String>().into())
    }

    /// The settings of a resource that was resolved without `on NODE` sections. `is_derived` selects settings that
    /// differ per node and are not compared.
    pub(super) fn of(resource: &Resource, is_derived: impl Fn(Name) -> bool) -> Self {
        let compared = PARAMETERS.iter().filter(|parameter| is_compared(parameter) && !is_derived(parameter.name));
        let mut pairs: Vec<(String, String)> = compared
            .filter(|parameter| parameter.name != Name::Lease)
            .filter(|parameter| parameter.name != Name::OnCheckFailure || !resource.checks.is_empty())
            .map(|parameter| {
                let value = dump::value(resource, parameter.name).unwrap_or_else(|| "none".to_owned());
                (parameter.keyword.to_owned(), shorten(value))
            })
            .collect();
        let mut nodes: Vec<&str> = resource.nodes.iter().map(String::as_str).collect();
        nodes.sort_unstable();
        pairs.push(("nodes".to_owned(), shorten(nodes.join(" "))));
        pairs.push((format!("lease{SUFFIX}"), format_duration(resource.lease)));
        if let Program::Parts(_) = &resource.exec {
            pairs.push((format!("{PARTS}{SUFFIX}"), shorten(resource.exec.without_local_paths().to_string())));
        }
        if !resource.checks.is_empty() || !resource.requirements.is_empty() {
            for (name, probes) in [("check", &resource.checks), ("require", &resource.requirements)] {
                // Always a digest: differences are logged, and a query string or an argument may be confidential.
                let lines: Vec<String> = probes.iter().map(|probe| probe.compared_line(true)).collect();
                pairs.push((name.to_owned(), digest(&lines.join("\n"))));
            }
        }
        // A node without the line would serve at an address that points elsewhere, so its absence is compared too.
        let routes: Vec<String> = resource.routes.iter().map(|route| format!("{route}")).collect();
        pairs
            .push(("route".to_owned(), if routes.is_empty() { "none".to_owned() } else { shorten(routes.join(", ")) }));
        if let Some(replication) = &resource.replication {
            let mut data_nodes = replication.data_nodes.clone();
            data_nodes.sort_unstable();
            pairs.push(("replication".to_owned(), replication.mode.as_str().to_owned()));
            pairs.push(("data nodes".to_owned(), shorten(data_nodes.join(" "))));
            data_nodes.retain(|node| resource.is_replica_only(node));
            pairs.extend((!data_nodes.is_empty()).then(|| ("replica_only".to_owned(), shorten(data_nodes.join(" ")))));
            let needs_quorum = if replication.pins_only_copy { "off" } else { "on" };
            pairs.push((format!("only_copy_needs_quorum{SUFFIX}"), needs_quorum.to_owned()));
            pairs.extend(dump::value(resource, Name::MaxLag).map(|lag| ("max_lag".to_owned(), lag)));
        }
        Self::new(pairs)
    }

    /// Adds the digest of the hosts.
    pub(super) fn with_hosts<'a>(self, nodes: &[String], known: impl Iterator<Item = (&'a Address, &'a str)>) -> Self {
        let mut lines: BTreeSet<String> = nodes.iter().cloned().collect();
        for (address, node) in known {
            lines.extend(address.paths().map(|path| format!("{node} {}", path.endpoint_key())));
        }
        let hosts = digest(&Vec::from_iter(lines).join("\n"));
        Self(format!("{}{HOSTS}{END}{hosts}{END}", self.0).into())
    }

    /// Adds the settings for two nodes without fencing.
    pub(super) fn with_pair_mode(self, resource: &Resource) -> Self {
        if resource.nodes.len() != 2 || resource.fence.is_some() {
            return self;
        }
        let needs_peer = format!("primary_needs_peer{SUFFIX}");
        let switches = [
            (needs_peer.as_str(), resource.pair_mode().is_none()),
            ("allow_address_on_both", resource.may_be_on_both()),
        ];
        let added = switches.map(|(name, is_on)| (name, if is_on { "on" } else { "off" }));
        Self::new(self.iter().chain(added).map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    /// Whether both configurations have the same nodes at the same addresses.
    pub fn has_hosts_of(&self, other: &Self) -> bool {
        self.iter().any(|pair| pair.0 == HOSTS && other.iter().any(|theirs| theirs == pair))
    }

    /// The settings received from a peer. Names and values that are too long or contain control characters are dropped.
    pub fn from_peer(pairs: impl IntoIterator<Item = (String, String)>) -> Self {
        let is_valid = |text: &str| text.len() <= MAX_VALUE_LEN && !text.contains(char::is_control);
        let valid = pairs.into_iter().filter(|(name, value)| is_valid(name) && is_valid(value));
        Self::new(valid.take(MAX_SHARED))
    }

    /// All name-value pairs.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut fields = self.0.split(END);
        core::iter::from_fn(move || fields.next().zip(fields.next()))
    }

    /// The settings that differ: name, local value and peer's value. Settings that only one side knows, because
    /// versions differ, are ignored.
    pub fn differences<'a>(&'a self, there: &'a Self) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
        self.iter().filter_map(move |(name, here)| {
            let (_, theirs) = there.iter().find(|(known, _)| *known == name)?;
            let differs = here != theirs && name != HOSTS;
            differs.then(|| (name.trim_end_matches(SUFFIX), here, theirs))
        })
    }

    /// The `lease` of the configuration.
    pub fn lease(&self) -> Option<Duration> {
        let (_, value) = self.iter().find(|(name, _)| name.strip_suffix(SUFFIX) == Some("lease"))?;
        super::value::parse_duration(value)
    }
}

/// Whether a parameter must be equal on all nodes: any that is allowed both in a resource and in its `on` sections,
/// except paths and `inherit_locale`. Parts, probes and nodes are compared separately, each as one value.
pub(super) fn is_compared(parameter: &Parameter) -> bool {
    parameter.is_allowed(Scope::Resource)
        && parameter.is_allowed(Scope::ResourceNode)
        && !matches!(parameter.kind, ValueKind::Path | ValueKind::Probe | ValueKind::Part)
        && parameter.name != Name::InheritLocale
}

fn shorten(value: String) -> String {
    if value.len() <= MAX_VALUE_LEN { value } else { digest(&value) }
}

fn digest(value: &str) -> String {
    let [a, b, c, d, ..] = <[u8; 32]>::from(Sha256::digest(value));
    format!("{DIGEST}{:08x}", u32::from_be_bytes([a, b, c, d]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, NodeName, load};
    use alloc::vec;

    fn shared(text: &str, node: &str) -> SharedSettings {
        let outcome = load(text, &NodeName::new(node).unwrap());
        let Config { mut resources, .. } = outcome.config.unwrap();
        resources.remove(0).shared
    }

    const FILE: &str = "heartbeat_interval 2\nkey { algorithm SHA256 secret \"hunter2hunter2\" }\n\
        on a { timeout 3 }\nresource r { exec /r\n on a { remote none heartbeat_interval 1 }\n on b { remote none } }";

    #[test]
    fn on_sections_do_not_affect_shared_settings() {
        assert_eq!(shared(FILE, "a"), shared(FILE, "b"));
    }

    #[test]
    fn differing_setting_is_reported_with_both_values() {
        let here = shared(FILE, "a");
        let there = shared(&FILE.replace("heartbeat_interval 2", "heartbeat_interval 4\ncomplaint_interval 90"), "b");
        let found: Vec<_> = here.differences(&there).collect();
        let expected = vec![
            ("heartbeat_interval", "2s", "4s"),
            ("complaint_interval", "1m", "90s"),
            ("stop_timeout", "2s", "4s"),
            ("lease", "6s", "12s"),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn mount_password_is_not_sent() {
        let of = |part: &str| shared(&format!("node a 192.0.2.1\nresource r {{\n{part}\n}}"), "a");
        let here = of("filesystem //n/s /srv cifs pass=hunter2");
        assert!(here.iter().all(|(_, value)| !value.contains("hunter2")), "{here:?}");
        let other = of("filesystem //n/s /srv cifs guest");
        assert_eq!(here.differences(&other).map(|(name, ..)| name).collect::<Vec<_>>(), [PARTS]);
        assert_eq!(of("unit db").differences(&of("unit web")).count(), 1);
        assert!(here.iter().count() <= MAX_SHARED, "a peer would drop the last settings");
    }

    #[test]
    fn secret_does_not_affect_shared_settings() {
        let text = format!("{:?}", shared(FILE, "a"));
        assert!(!text.contains("hunter2") && !text.contains("key"), "{text}");
        assert_eq!(shared(FILE, "a"), shared(&FILE.replace("hunter2", "hunter3"), "a"));
    }

    #[test]
    fn long_values_are_compared_by_digest() {
        let list = |last: u8| {
            let friends: Vec<String> = (1..40).chain([last]).map(|n| format!("tcp4://192.0.2.{n}")).collect();
            FILE.replace("exec /r", &format!("exec /r\nfriends {}", friends.join(" ")))
        };
        let (here, there) = (shared(&list(40), "a"), shared(&list(41), "a"));
        assert!(here.iter().all(|(_, value)| value.len() <= MAX_VALUE_LEN), "{here:?}");
        assert_eq!(here.differences(&there).map(|(name, ..)| name).collect::<Vec<_>>(), ["friends"]);
    }

    #[test]
    fn peer_settings_are_bounded_and_printable() {
        let pairs = (0..100).map(|n| (format!("n{n}"), "1".to_owned()));
        assert_eq!(SharedSettings::from_peer(pairs).iter().count(), MAX_SHARED);
        let pairs = [("lease", "\u{1b}[31m"), ("timeout", "5s")].map(|(n, v)| (n.to_owned(), v.to_owned()));
        assert_eq!(SharedSettings::from_peer(pairs).iter().collect::<Vec<_>>(), [("timeout", "5s")]);
    }
}
