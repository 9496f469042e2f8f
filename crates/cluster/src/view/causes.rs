//! Sorts problems under their causes, so that one fault is shown as one problem. `cluster`, the status page, the
//! probe and the first line of `status` all use this.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use hastmon_core::time::roughly;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::last_release::LAST_RELEASE;
use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};

use super::{Cause, Severity, some_of};
use crate::call::UNREACHABLE_ADVICE;

const START_COMMAND: &str = if cfg!(target_os = "linux") { "systemctl start hastmon" } else { "service hastmon start" };

/// The nodes that are not heard.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Absence<'a> {
    pub nodes: Vec<&'a str>,
    /// The hosts of all these nodes refuse connections, so they are up.
    pub(crate) are_hosts_up: bool,
    pub silent_for: Option<Duration>,
    /// The remaining nodes are too few for some resource.
    pub(crate) ends_quorum: bool,
    /// Two nodes that are both up, but do not hear each other. `None` unless `nodes` is empty.
    pub(crate) cut_link: Option<[&'a str; 2]>,
    /// The nodes that are refused, because their release is too old.
    pub(crate) too_old: Vec<&'a str>,
}

/// A text without the words that begin with a digit. Two texts that differ only in times or amounts become equal.
pub fn without_numbers(text: &str) -> String {
    let words = text.split(' ').filter(|word| !word.starts_with(|first: char| first.is_ascii_digit()));
    words.collect::<Vec<_>>().join(" ")
}

impl<'a> Absence<'a> {
    /// Finds the `unreached` nodes that no report hears for any resource. `resources` has the reports about each
    /// resource, the best-informed one first.
    pub fn of(mut unreached: Vec<&'a str>, resources: &[Vec<&StatusDetail>]) -> Self {
        let reports = || resources.iter().flatten();
        unreached.retain(|node| !reports().flat_map(|of| &of.nodes).any(|on| on.node == *node && on.role.is_some()));
        let is_host_up = |node: &&str| reports().flat_map(|of| &of.not_listening).any(|name| name == node);
        Self {
            are_hosts_up: unreached.iter().all(is_host_up),
            ends_quorum: resources.iter().filter_map(|reports| reports.first()).any(|best| best.lacks_quorum()),
            nodes: unreached,
            ..Self::default()
        }
    }

    /// Whether a node of this resource is not heard by some other.
    pub(crate) fn concerns(&self, nodes: &[String]) -> bool {
        let has = |node: &&str| nodes.iter().any(|own| own == node);
        self.nodes.iter().chain(&self.too_old).any(has) || self.cut_link.is_some_and(|ends| ends.iter().all(has))
    }

    /// The cause for all that follows from the absence. `worst` is the first of those problems.
    fn cause(&self, worst: &Cause) -> Cause {
        let nodes = some_of(&self.nodes);
        let time = self.silent_for.map_or(String::new(), |time| format!(" for {}", roughly(time)));
        let upgrade = format!("upgrade it there to {LAST_RELEASE} first, or finish the manual upgrade");
        let start = format!("run on {nodes}: {START_COMMAND}");
        let (name, text, advice) = if !self.too_old.is_empty() {
            (
                CauseName::ConfigurationDiffers,
                format!("hastmon on {} is too old", some_of(&self.too_old)),
                upgrade.as_str(),
            )
        } else if let Some([one, other]) = self.cut_link {
            let text = format!("{one} and {other} cannot reach each other");
            (CauseName::NetworkFault, text, "check the network and the firewalls between them")
        } else if self.are_hosts_up {
            (CauseName::DaemonDown, format!("hastmon does not run on {nodes}"), start.as_str())
        } else {
            let verb = if self.nodes.len() == 1 { "is" } else { "are" };
            (
                CauseName::NodeUnreachable,
                format!("{nodes} {verb} unreachable{time}"),
                "check the power, the network, the firewall and hastmon there",
            )
        };
        let text = if self.ends_quorum { text + ", so there is no quorum" } else { text };
        // While the services run, only the host needs attention. An old node needs its upgrade, and no takeover.
        let is_critical = worst.problem.level == Severity::Critical;
        let next = worst.host.as_deref().zip(worst.problem.command.clone());
        let next = if is_critical && self.too_old.is_empty() { next } else { None };
        let advice = next.is_none().then(|| advice.to_owned());
        let finding = Finding::new(name, is_critical, text);
        Cause { advice, is_absence: true, ..Cause::of(&finding, None, next) }
    }
}

/// Lists a text that several resources share once, and puts the most severe problems first.
pub fn sorted(findings: impl IntoIterator<Item = Cause>) -> Vec<Cause> {
    let mut distinct: Vec<Cause> = Vec::new();
    for finding in findings {
        match distinct.iter_mut().map(|known| &mut known.problem).find(|known| known.text == finding.problem.text) {
            Some(known) if known.resources.ends_with(&finding.problem.resources) => {}
            Some(known) => {
                known.level = known.level.max(finding.problem.level);
                known.resources.extend(finding.problem.resources);
            }
            None => distinct.push(finding),
        }
    }
    distinct.sort_by_key(|finding| (Reverse(finding.problem.level), finding.relation == Relation::Minor));
    distinct
}

/// The index of the finding that explains the effect at `index`: the nearest earlier one, or else the next one. It
/// must concern all of the effect's resources, and be as severe.
fn explanation_of(findings: &[Cause], index: usize) -> Option<usize> {
    let effect = &findings.get(index).filter(|finding| finding.relation == Relation::Effect)?.problem;
    let explains = |other: &usize| {
        findings.get(*other).is_some_and(|Cause { problem, relation, .. }| {
            !matches!(relation, Relation::Effect | Relation::Minor)
                && problem.level >= effect.level
                && effect.resources.iter().all(|name| problem.resources.contains(name))
        })
    };
    (0..index).rev().chain(index..findings.len()).find(explains)
}

/// Groups `findings`, which are [`sorted`]. An effect whose cause is not known is listed as a cause.
pub fn group(findings: &[Cause], absence: &Absence<'_>) -> Vec<Cause> {
    let has_cause = !absence.nodes.is_empty() || absence.cut_link.is_some() || !absence.too_old.is_empty();
    let is_of_absence = |finding: &Cause| finding.relation == Relation::Absence && has_cause;
    let first_of_absence = findings.iter().position(is_of_absence);
    let mut causes: Vec<Option<Cause>> = Vec::new();
    let mut consequences = Vec::new();
    for (index, finding) in findings.iter().enumerate() {
        let parent = explanation_of(findings, index);
        let joins_absence = findings.get(parent.unwrap_or(index)).is_some_and(is_of_absence);
        let parent = if joins_absence { first_of_absence } else { parent };
        consequences.extend(parent.map(|parent| (parent, finding)));
        causes.push(match parent {
            None => Some(finding.clone()),
            Some(parent) => (parent == index).then(|| absence.cause(finding)),
        });
    }
    for (parent, finding) in consequences {
        if let Some(Some(cause)) = causes.get_mut(parent) {
            cause.consequences.push(finding.problem.to_string());
            if finding.has_remedy {
                cause.with_remedy.push(finding.problem.to_string());
            }
        }
    }
    let mut causes: Vec<Cause> = causes.into_iter().flatten().collect();
    drop_repeated_advice(&mut causes);
    causes
}

/// Every failed connection ends with the same advice, which the reader needs only once.
fn drop_repeated_advice(causes: &mut [Cause]) {
    let advice = format!(": {UNREACHABLE_ADVICE}");
    let mut is_given = false;
    for cause in causes {
        is_given |= cause.is_absence && cause.advice.is_some();
        for text in [&mut cause.detail].into_iter().chain(&mut cause.consequences) {
            if is_given {
                *text = text.replace(&advice, "");
            }
            is_given |= text.contains(&advice);
        }
    }
}

/// Counts the problems that a headline leaves out.
pub fn and_more(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " (and 1 more problem)".to_owned(),
        many => format!(" (and {many} more problems)"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::vec;

    use Relation::{Effect, Other};
    use Severity::{Critical, Warning};
    use hastmon_core::wire::detail::NodeDetail;

    use super::*;

    pub(in crate::view) fn finding(level: Severity, relation: Relation, resource: &str, text: &str) -> Cause {
        let finding = Finding { relation, ..Finding::new(CauseName::Unnamed, level == Critical, text.to_owned()) };
        Cause::of(&finding, Some(resource), None)
    }

    fn shown<const N: usize>(findings: [Cause; N], absent: &[&str]) -> Vec<String> {
        let causes = group(&sorted(findings), &Absence { nodes: absent.to_vec(), ..Absence::default() });
        causes.iter().map(|cause| format!("{} {:?}", cause.problem, cause.consequences)).collect()
    }

    #[test]
    fn effect_stands_under_the_nearest_cause_of_its_resource() {
        let findings = [
            finding(Warning, Other, "db", "archive"),
            finding(Warning, Other, "db", "firewall"),
            finding(Warning, Effect, "db", "only copy"),
            finding(Warning, Effect, "cache", "not streaming"),
        ];
        let expected = ["db: archive []", r#"db: firewall ["db: only copy"]"#, "cache: not streaming []"];
        assert_eq!(shown(findings, &[]), expected);
    }

    #[test]
    fn outage_is_not_blamed_on_a_mere_warning() {
        let (down, votes) = (finding(Critical, Effect, "db", "down"), Relation::Absence);
        let findings = [down.clone(), finding(Warning, votes, "db", "2 votes")];
        assert_eq!(shown(findings, &["w"]), ["db: down []", r#"w is unreachable ["db: 2 votes"]"#]);
        let findings = [down, finding(Critical, votes, "db", "1 vote")];
        assert_eq!(shown(findings, &["b", "w"]), [r#"b, w are unreachable ["db: down", "db: 1 vote"]"#]);
    }

    #[test]
    fn node_is_absent_only_if_no_resource_hears_it_and_the_best_report_counts_the_votes() {
        let role = Some(hastmon_core::types::Role::Secondary);
        let b =
            NodeDetail { node: "b".into(), role, state: None, priority: None, connected_for: None, last_report: None };
        let alone = StatusDetail { voters: 3, needed: 2, reachable: Some(1), ..StatusDetail::default() };
        let hears_b = StatusDetail { nodes: vec![b], reachable: Some(2), ..alone.clone() };
        let found = |resources: &[Vec<&StatusDetail>]| {
            let absence = Absence::of(vec!["b", "w"], resources);
            (absence.nodes, absence.ends_quorum)
        };
        assert_eq!(found(&[vec![&alone]]), (vec!["b", "w"], true));
        assert_eq!(found(&[vec![&hears_b, &alone]]), (vec!["w"], false));
        assert_eq!(found(&[vec![&hears_b], vec![&alone]]), (vec!["w"], true));
    }

    #[test]
    fn advice_for_a_silent_host_is_given_once() {
        let silent = |name| finding(Warning, Relation::Absence, name, &format!("no {name}: {UNREACHABLE_ADVICE}"));
        assert_eq!(shown([silent("x"), silent("y")], &["a"]), [r#"a is unreachable ["x: no x", "y: no y"]"#]);
        let causes = [silent("x"), silent("y")].map(|cause| Cause { detail: cause.summary.clone(), ..cause });
        let causes = group(&causes, &Absence::default());
        assert_eq!(causes.iter().filter(|cause| cause.detail.contains(UNREACHABLE_ADVICE)).count(), 1);
    }

    #[test]
    fn missing_vote_is_its_own_cause_if_all_nodes_are_heard() {
        assert_eq!(shown([finding(Warning, Relation::Absence, "db", "2 votes")], &[]), ["db: 2 votes []"]);
    }

    #[test]
    fn warning_that_stops_no_move_comes_last_and_explains_nothing() {
        let minor = finding(Warning, Relation::Minor, "db", "settings");
        let findings =
            sorted([minor, finding(Warning, Effect, "db", "no takeover"), finding(Warning, Other, "web", "failed")]);
        let causes = group(&findings, &Absence::default());
        assert_eq!(
            Vec::from_iter(causes.iter().map(|it| it.problem.text.as_str())),
            ["no takeover", "failed", "settings"]
        );
    }
}
