//! Tracks network paths that have failed while other paths to the same peer work, as reported by the links. There is
//! one list for all resources, because a network failure affects all of them. This module decides when to log a change.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::{Address, Resource};
use crate::event::Event;
use crate::io::ids::LinkId;
use crate::time::Instant;
use crate::wire::detail::LostPath;

/// A link's report on one of several addresses of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathReport {
    /// The name that the peer gives for itself.
    pub node: String,
    /// The address, as configured.
    pub address: String,
    /// Why the peer is unreachable at this address although it is reachable at another; `None` if the path works.
    pub lost: Option<String>,
}

/// The failed paths, by address.
#[derive(Debug, Default)]
pub(crate) struct PathHealth(BTreeMap<String, FailedPath>);

#[derive(Debug)]
struct FailedPath {
    node: String,
    since: Instant,
    why: String,
    /// The links that report the path as failed. It counts as restored only when none of them does.
    reported_by: BTreeSet<LinkId>,
}

impl FailedPath {
    /// Whether a link that reported the failure still exists. Stops at the first one, because a thousand links may
    /// report in a row.
    fn is_still_reported(&mut self, link_exists: impl Fn(LinkId) -> bool) -> bool {
        while self.reported_by.first().is_some_and(|by| !link_exists(*by)) {
            self.reported_by.pop_first();
        }
        !self.reported_by.is_empty()
    }
}

impl PathHealth {
    /// Handles a report and returns an event if the state of the path has changed. `all` yields the resources;
    /// `link_exists` tests whether a link still exists.
    pub(crate) fn on_report<'a>(
        &mut self,
        now: Instant,
        (by, report): (LinkId, PathReport),
        mut all: impl Iterator<Item = &'a Resource>,
        link_exists: impl Fn(LinkId) -> bool,
    ) -> Option<Event> {
        let PathReport { node, address, lost } = report;
        self.0.retain(|_, lost| lost.is_still_reported(&link_exists));
        // A peer uses its full host name, while the configuration may use only the first part.
        let has_it = |settings: &&Resource| peer_addresses(settings).any(|path| path.text == address);
        let node = all.find(has_it)?.own_name(&node).to_string();
        match (self.0.get_mut(&address), lost) {
            (Some(known), Some(why)) => {
                known.why = why;
                known.reported_by.insert(by);
                None
            }
            (None, Some(why)) => {
                let lost =
                    FailedPath { node: node.clone(), since: now, why: why.clone(), reported_by: BTreeSet::from([by]) };
                self.0.insert(address.clone(), lost);
                Some(Event::WayLost { node, address, why })
            }
            (Some(known), None) => {
                known.reported_by.remove(&by);
                let after = (!known.is_still_reported(&link_exists)).then(|| now.since(known.since))?;
                self.0.remove(&address);
                Some(Event::WayBack { node, address, after })
            }
            (None, None) => None,
        }
    }

    /// Discards the paths whose address is no longer used by any resource.
    pub(crate) fn retain_configured<'a>(&mut self, all: impl Iterator<Item = &'a Resource>) {
        if !self.0.is_empty() {
            let known: BTreeSet<&str> = all.flat_map(peer_addresses).map(|path| path.text.as_str()).collect();
            self.0.retain(|address, _| known.contains(address.as_str()));
        }
    }

    /// Returns the failed paths that affect a resource.
    pub(crate) fn lost_paths(
        &self,
        now: Instant,
        settings: &Resource,
        link_exists: impl Fn(LinkId) -> bool,
    ) -> Vec<LostPath> {
        let lost = peer_addresses(settings).filter_map(|path| Some((path, self.0.get(&path.text)?)));
        let lost = lost.filter(|(_, lost)| lost.reported_by.iter().any(|by| link_exists(*by)));
        let result = lost.map(|(path, lost)| LostPath {
            node: lost.node.clone(),
            address: path.to_string(),
            lost_for: now.since(lost.since),
            why: lost.why.clone(),
        });
        result.collect()
    }
}

/// Returns the addresses of all peers of a resource.
fn peer_addresses(settings: &Resource) -> impl Iterator<Item = &Address> {
    settings.addresses().flat_map(Address::paths)
}

/// Describes a failed path in one sentence: for how long, why, and who may be affected.
pub(crate) fn describe_lost_path(lost: &LostPath) -> String {
    let LostPath { node, address, lost_for, why } = lost;
    let seconds = lost_for.as_secs();
    alloc::format!(
        "{node} has not been reached at {address} for {seconds} s, and clients in that network may be affected: {why}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Duration;

    const ONE: LinkId = LinkId(1);
    const OTHER: LinkId = LinkId(2);

    fn settings() -> Resource {
        Resource {
            friends: Vec::from(["192.0.2.2+10.0.0.2".parse().unwrap()]),
            nodes: Vec::from(["a".into(), "b".into()]),
            ..crate::testing::resource("")
        }
    }

    /// Submits a report. Only the links in `live_links` exist.
    fn report(
        health: &mut PathHealth,
        s: u64,
        by: LinkId,
        lost: Option<&str>,
        live_links: &[LinkId],
    ) -> Option<String> {
        let report =
            PathReport { node: "b.example.org".into(), address: "10.0.0.2".into(), lost: lost.map(Into::into) };
        let now = Instant::from_nanos(0) + Duration::from_secs(s);
        let result = health.on_report(now, (by, report), [&settings()].into_iter(), |by| live_links.contains(&by));
        result.map(|event| event.to_string())
    }

    #[test]
    fn failed_path_is_logged_once_and_restored_when_all_links_agree() {
        let (mut health, live_links) = (PathHealth::default(), [ONE, OTHER]);
        assert_eq!(report(&mut health, 0, ONE, None, &live_links), None);
        let result = report(&mut health, 0, ONE, Some("no answer"), &live_links).unwrap();
        assert_eq!(
            result,
            "b is no longer reachable at 10.0.0.2, only at another address; clients in that network may be affected: no answer"
        );
        assert_eq!(report(&mut health, 1, OTHER, Some("refused"), &live_links), None);
        assert_eq!(report(&mut health, 2, ONE, None, &live_links), None);
        assert_eq!(
            report(&mut health, 5, OTHER, None, &live_links).unwrap(),
            "b is reachable at 10.0.0.2 again, after 5s"
        );
        assert_eq!(report(&mut health, 6, OTHER, None, &live_links), None);
    }

    #[test]
    fn reports_of_closed_links_are_ignored() {
        let mut health = PathHealth::default();
        report(&mut health, 0, ONE, Some("no answer"), &[ONE]);
        assert_eq!(health.lost_paths(Instant::from_nanos(0), &settings(), |_| false), []);
        assert_eq!(report(&mut health, 1, OTHER, None, &[OTHER]), None);
        assert!(health.0.is_empty());
    }

    #[test]
    fn resource_sees_only_failed_paths_to_its_own_peers() {
        let mut health = PathHealth::default();
        report(&mut health, 0, ONE, Some("no answer"), &[ONE]);
        let now = Instant::from_nanos(0) + Duration::from_secs(3);
        assert_eq!(health.lost_paths(now, &crate::testing::resource(""), |_| true), []);
        let result = health.lost_paths(now, &settings(), |_| true);
        assert_eq!(
            describe_lost_path(&result[0]),
            "b has not been reached at 10.0.0.2 for 3 s, and clients in that network may be affected: no answer"
        );
        health.retain_configured([&settings()].into_iter());
        assert_eq!(health.lost_paths(now, &settings(), |_| true).len(), 1);
        health.retain_configured([].into_iter());
        assert_eq!(health.lost_paths(now, &settings(), |_| true), []);
    }
}
