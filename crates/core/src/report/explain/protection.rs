//! Explains what prevents a resource from running twice, and how many nodes may fail.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Explainer, capitalize};
use crate::lease::two_node::is_fenced_pair;
use crate::report::redundancy::{self, NodeProblem, ProblemKind};
use crate::wire::detail::Protection;

impl Explainer<'_> {
    /// Explains how many nodes may fail.
    pub(super) fn describe_reserve(&self) -> Option<String> {
        let reserve = redundancy::redundancy(self.now, self.supervisor)?;
        let reach = capitalize(&self.describe_reach());
        Some(match (reserve.spare_votes, reserve.may_fail) {
            (None, _) if self.supervisor.is_pinned_as_only_copy() => {
                format!("{reach} for a new lease. The votes for the present one do not expire.")
            }
            (None, _) if self.detail.reachable >= Some(redundancy::votes_needed(self.supervisor)) => {
                format!("{reach}, but too few of them can vote for a node on this side.")
            }
            (None, _) => format!("{reach}: no node on this side can acquire the lease."),
            _ if self.detail.runs_on.is_none() || self.supervisor.inbound().votes_for_only_copy(self.now) => {
                format!("{reach}.")
            }
            (Some(1..), 0) => format!("{reach}, but no further node may fail: no standby could take over."),
            (_, 0) => format!("{reach}: no further node may fail."),
            (_, may_fail) => format!("{reach}: {may_fail} more may fail."),
        })
    }

    /// Explains the problems of nodes that no other section names.
    fn describe_node_problems(&self) -> Vec<String> {
        let has_verdict =
            |node: &String| self.detail.standbys.iter().any(|it| it.node == *node && !it.causes.is_empty());
        let is_named = |problem: &NodeProblem| match problem.what {
            ProblemKind::Unreachable => true,
            ProblemKind::NoFailover => problem.node == self.me() || has_verdict(&problem.node),
            _ => false,
        };
        let problems = redundancy::redundancy(self.now, self.supervisor).unwrap_or_default().problems;
        problems.iter().filter(|it| !is_named(it)).map(|it| format!("{} {}.", it.node, it.describe())).collect()
    }

    pub(super) fn protection(&self) -> Vec<String> {
        // A lack of protection is no general rule.
        if self.is_brief && self.detail.protection != Protection::None {
            return self.describe_node_problems();
        }
        let detail = &self.detail;
        let (voters, needed) = (detail.voters, detail.needed);
        let mut sentences = Vec::new();
        match detail.protection {
            Protection::None if detail.is_forced => sentences.push(format!(
                "Nothing prevents another node from running the resource too: {} was forced by an operator, without a vote. The lease applies again as soon as {needed} of {voters} nodes vote for {0}.",
                self.me()
            )),
            Protection::None if detail.may_be_on_both => sentences.push(
                "allow_address_on_both is on: each host takes the address when it does not hear the other, so a partition can put it on both.".to_string(),
            ),
            Protection::None => {
                return Vec::from(["Nothing prevents two nodes from running the resource: the daemon was started with --legacy-peers, and hastmon 0.3 has no lease."
                    .to_string()]);
            }
            // With two nodes and fencing, the surviving node needs no vote from the other.
            _ if is_fenced_pair(self.supervisor.settings()) => sentences.push(format!(
                "The primary must have both votes ({}) or have fenced the other host, so two nodes cannot run the resource at once.",
                self.supervisor.settings().nodes.join(", ")
            )),
            _ if self.supervisor.pair_mode().is_some() => sentences.push(
                "The primary continues without the other host, which takes over only after a handover or on an operator's order, so two nodes cannot run the resource at once.".to_string(),
            ),
            Protection::Lease | Protection::LeaseAndFencing => sentences.push(format!(
                "The primary must hold a lease from {needed} of {voters} nodes ({}), so two nodes cannot run the resource at once.",
                self.supervisor.settings().nodes.join(", ")
            )),
        }
        if detail.protection == Protection::LeaseAndFencing {
            sentences.push("A node that may still run the resource can be turned off by the fence script.".to_string());
        }
        sentences.extend(self.describe_reserve().into_iter().chain(self.describe_node_problems()));
        sentences
    }
}
