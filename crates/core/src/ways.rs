//! Tracks network paths that have failed while other paths to the same peer work, as reported by the links. There is
//! one list for all resources, because a network failure affects all of them. This module decides when to log a change.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::{Address, Resource};
use crate::daemon::ids::LinkId;
use crate::event::Event;
use crate::time::Instant;
use crate::wire::detail::LostWay;

/// A link's report on one of several addresses of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The name that the peer gives for itself.
    pub node: String,
    /// The address, as configured.
    pub address: String,
    /// Why the peer is unreachable at this address although it is reachable at another; `None` if the path works.
    pub lost: Option<String>,
}

/// The failed paths, by address.
#[derive(Debug, Default)]
pub(crate) struct Ways(BTreeMap<String, Lost>);

#[derive(Debug)]
struct Lost {
    node: String,
    since: Instant,
    why: String,
    /// The links that report the path as failed. It counts as restored only when none of them does.
    by: BTreeSet<LinkId>,
}

impl Lost {
    /// Whether a link that reported the failure still exists. Stops at the first one, because a thousand links may
    /// report in a row.
    fn is_missed(&mut self, is_there: impl Fn(LinkId) -> bool) -> bool {
        while self.by.first().is_some_and(|by| !is_there(*by)) {
            self.by.pop_first();
        }
        !self.by.is_empty()
    }
}

impl Ways {
    /// Handles a report and returns an event if the state of the path has changed. `all` yields the resources;
    /// `is_there` tests whether a link still exists.
    pub(crate) fn on_report<'a>(
        &mut self,
        now: Instant,
        (by, report): (LinkId, Report),
        mut all: impl Iterator<Item = &'a Resource>,
        is_there: impl Fn(LinkId) -> bool,
    ) -> Option<Event> {
        let Report { node, address, lost } = report;
        self.0.retain(|_, lost| lost.is_missed(&is_there));
        // A peer uses its full host name, while the configuration may use only the first part.
        let has_it = |settings: &&Resource| ways_of(settings).any(|way| way.text == address);
        let node = all.find(has_it)?.own_name(&node).to_string();
        match (self.0.get_mut(&address), lost) {
            (Some(known), Some(why)) => {
                known.why = why;
                known.by.insert(by);
                None
            }
            (None, Some(why)) => {
                let lost = Lost { node: node.clone(), since: now, why: why.clone(), by: BTreeSet::from([by]) };
                self.0.insert(address.clone(), lost);
                Some(Event::WayLost { node, address, why })
            }
            (Some(known), None) => {
                known.by.remove(&by);
                let after = (!known.is_missed(&is_there)).then(|| now.since(known.since))?;
                self.0.remove(&address);
                Some(Event::WayBack { node, address, after })
            }
            (None, None) => None,
        }
    }

    /// Discards the paths whose address is no longer used by any resource.
    pub(crate) fn keep<'a>(&mut self, all: impl Iterator<Item = &'a Resource>) {
        if !self.0.is_empty() {
            let known: BTreeSet<&str> = all.flat_map(ways_of).map(|way| way.text.as_str()).collect();
            self.0.retain(|address, _| known.contains(address.as_str()));
        }
    }

    /// Returns the failed paths that affect a resource.
    pub(crate) fn of(&self, now: Instant, settings: &Resource, is_there: impl Fn(LinkId) -> bool) -> Vec<LostWay> {
        let lost = ways_of(settings).filter_map(|way| Some((way, self.0.get(&way.text)?)));
        let lost = lost.filter(|(_, lost)| lost.by.iter().any(|by| is_there(*by)));
        let told = lost.map(|(way, lost)| LostWay {
            node: lost.node.clone(),
            address: way.to_string(),
            lost_for: now.since(lost.since),
            why: lost.why.clone(),
        });
        told.collect()
    }
}

/// Returns the addresses of all peers of a resource.
fn ways_of(settings: &Resource) -> impl Iterator<Item = &Address> {
    settings.addresses().flat_map(Address::ways)
}

/// Describes a failed path in one sentence: for how long, why, and who may be affected.
pub(crate) fn sentence(lost: &LostWay) -> String {
    let LostWay { node, address, lost_for, why } = lost;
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

    /// Submits a report. Only the links in `there` exist.
    fn report(ways: &mut Ways, s: u64, by: LinkId, lost: Option<&str>, there: &[LinkId]) -> Option<String> {
        let report = Report { node: "b.example.org".into(), address: "10.0.0.2".into(), lost: lost.map(Into::into) };
        let now = Instant::from_nanos(0) + Duration::from_secs(s);
        let told = ways.on_report(now, (by, report), [&settings()].into_iter(), |by| there.contains(&by));
        told.map(|event| event.to_string())
    }

    #[test]
    fn many_reports_of_one_network_are_one_event_and_it_is_back_when_it_is_for_all() {
        let (mut ways, there) = (Ways::default(), [ONE, OTHER]);
        assert_eq!(report(&mut ways, 0, ONE, None, &there), None);
        let told = report(&mut ways, 0, ONE, Some("no answer"), &there).unwrap();
        assert_eq!(
            told,
            "b is not reached at 10.0.0.2 any more, only at another address; clients in that network may be affected: no answer"
        );
        assert_eq!(report(&mut ways, 1, OTHER, Some("refused"), &there), None);
        assert_eq!(report(&mut ways, 2, ONE, None, &there), None);
        assert_eq!(report(&mut ways, 5, OTHER, None, &there).unwrap(), "b is reached at 10.0.0.2 again, after 5s");
        assert_eq!(report(&mut ways, 6, OTHER, None, &there), None);
    }

    #[test]
    fn who_is_gone_says_nothing_any_more() {
        let mut ways = Ways::default();
        report(&mut ways, 0, ONE, Some("no answer"), &[ONE]);
        assert_eq!(ways.of(Instant::from_nanos(0), &settings(), |_| false), []);
        assert_eq!(report(&mut ways, 1, OTHER, None, &[OTHER]), None);
        assert!(ways.0.is_empty());
    }

    #[test]
    fn a_resource_is_told_of_the_ways_to_its_own_nodes() {
        let mut ways = Ways::default();
        report(&mut ways, 0, ONE, Some("no answer"), &[ONE]);
        let now = Instant::from_nanos(0) + Duration::from_secs(3);
        assert_eq!(ways.of(now, &crate::testing::resource(""), |_| true), []);
        let told = ways.of(now, &settings(), |_| true);
        assert_eq!(
            sentence(&told[0]),
            "b has not been reached at 10.0.0.2 for 3 s, and clients in that network may be affected: no answer"
        );
        ways.keep([&settings()].into_iter());
        assert_eq!(ways.of(now, &settings(), |_| true).len(), 1);
        ways.keep([].into_iter());
        assert_eq!(ways.of(now, &settings(), |_| true), []);
    }
}
