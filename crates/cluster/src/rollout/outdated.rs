//! Finds out which node has missed a change of the configuration.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::lineage::Lineage;
use super::message::Report;

/// How one node's configuration relates to that of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The configuration is the same, or has replaced the other.
    Current,
    Older,
    /// Each has a change that the other never had.
    Diverged,
    Unknown,
}

/// The lineages of the nodes that have answered.
#[derive(Debug)]
pub struct Lineages<'a>(pub BTreeMap<&'a str, &'a Lineage>);

impl<'a> Lineages<'a> {
    /// The nodes that have the same configuration as `of`. One of them may have had a change that `of` has skipped.
    fn alike(&self, of: &'a Lineage) -> impl Iterator<Item = &'a Lineage> {
        self.0.values().copied().filter(move |other| other.current == of.current)
    }

    /// How long ago a node last went from the configuration `old` to that of `new`.
    fn replaced(&self, old: u64, new: &'a Lineage) -> Option<u64> {
        self.alike(new).filter(|of| of.earlier.contains(&old)).map(Lineage::age_ms).min()
    }

    fn standing(&self, node: &str, other: &str) -> Standing {
        let Some((own, other)) = self.0.get(node).zip(self.0.get(other)) else { return Standing::Unknown };
        let mut earlier = self.alike(own).flat_map(|of| &of.earlier);
        match (self.replaced(other.current, own), self.replaced(own.current, other)) {
            _ if own.current == other.current => Standing::Current,
            // After a rollback, both have had both.
            (Some(own_age), Some(other_age)) if other_age < own_age => Standing::Older,
            (Some(_), _) => Standing::Current,
            (None, Some(_)) => Standing::Older,
            (None, None) if earlier.any(|old| self.replaced(*old, other).is_some()) => Standing::Diverged,
            (None, None) => Standing::Unknown,
        }
    }

    /// If `node` is outdated: says so, and how to bring it up to date.
    pub fn outdated(&self, node: &str) -> Option<String> {
        let is_older = |one, other| self.standing(one, other) == Standing::Older;
        let nodes = || self.0.keys().copied();
        let newest = nodes().filter(|other| is_older(node, *other) && !nodes().any(|third| is_older(*other, third)));
        let newest = newest.collect::<Vec<_>>().join(", ");
        (!newest.is_empty()).then(|| {
            format!("the configuration of {node} is outdated: run hastmonctl apply on a node that has the newer one ({newest})")
        })
    }
}

/// The nodes on which an `apply` would undo a change that its own node never had.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LostUpdates<'a> {
    /// Their configuration is known to have such a change.
    pub certain: Vec<&'a str>,
    /// Their configuration differs, and it is unknown which is newer.
    pub possible: Vec<&'a str>,
}

impl<'a> LostUpdates<'a> {
    /// Judges an `apply` from the node `me` of the configuration with the hash `new`.
    pub fn find(me: &str, new: u64, reports: &BTreeMap<&'a str, Report>) -> Self {
        let all = Lineages(reports.iter().filter_map(|(node, of)| Some((*node, of.lineage.as_ref()?))).collect());
        let (sent, mut found) = (all.0.get(me).and_then(|own| own.sent), Self::default());
        for (node, report) in reports {
            let is_known = all.0.get(node).is_some_and(|of| of.current == new || Some(of.current) == sent);
            let differs = !report.diff.is_empty() && reports.get(me).is_some_and(|own| own.diff != report.diff);
            match all.standing(me, node) {
                _ if is_known => {}
                Standing::Older | Standing::Diverged => found.certain.push(node),
                Standing::Unknown if differs => found.possible.push(node),
                Standing::Unknown | Standing::Current => {}
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the configuration in effect during one period. The clocks of the nodes are far apart.
    fn reports(periods: [&str; 3]) -> BTreeMap<&'static str, Report> {
        let report = |(periods, clock): (&str, u64)| {
            let mut lineage = Lineage::new(periods.as_bytes()[0].into(), clock);
            periods.bytes().zip(clock..).for_each(|(hash, at)| _ = lineage.advance(hash.into(), at));
            Report { diff: format!("{}", lineage.current), lineage: Some(lineage.at(clock + 9)), ..Report::default() }
        };
        ["a", "b", "w"].into_iter().zip(periods.into_iter().zip([500, 9000, 0]).map(report)).collect()
    }

    #[test]
    fn apply_is_refused_only_on_a_node_that_has_missed_a_change() {
        for (periods, refused, outdated) in [
            (["AB", "AB", "BB"], "", ""),
            (["AB", "AA", "AB"], "b", "b"),
            (["ABA", "ABB", "AAA"], "b", "b"),
            (["ABA", "AAA", "AAA"], "", ""),
            (["ABAB", "ABAA", "AAAB"], "b", "b"),
            (["ABC", "AAC", "ABB"], "w", "w"),
            (["ABB", "AAC", "ABB"], "abw", ""),
        ] {
            let reports = reports(periods);
            let all = Lineages(reports.iter().map(|(node, of)| (*node, of.lineage.as_ref().unwrap())).collect());
            for node in reports.keys() {
                let found = LostUpdates::find(node, 0, &reports);
                assert_eq!(!found.certain.is_empty(), refused.contains(node), "{periods:?} {node}");
                assert_eq!(all.outdated(node).is_some(), outdated.contains(node), "{periods:?} {node}");
                assert!(found.possible.is_empty());
            }
        }
    }

    #[test]
    fn interrupted_apply_can_be_finished_or_taken_back() {
        let mut reports = reports(["AA", "AB", "AA"]);
        assert_eq!(LostUpdates::find("a", b'B'.into(), &reports), LostUpdates::default());
        reports.get_mut("a").unwrap().lineage.as_mut().unwrap().sent = Some(b'B'.into());
        assert_eq!(LostUpdates::find("a", b'A'.into(), &reports), LostUpdates::default());
    }

    #[test]
    fn different_file_without_a_common_record_is_only_suspected() {
        let mut reports = reports(["A", "B", "C"]);
        reports.get_mut("w").unwrap().lineage = None;
        assert_eq!(
            LostUpdates::find("a", 0, &reports),
            LostUpdates { certain: [].into(), possible: ["b", "w"].into() }
        );
    }
}
