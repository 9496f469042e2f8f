//! Explains what prevents a resource from running twice, and how many nodes may fail.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Explainer, capitalize};
use crate::lease::two_node::is_fenced_pair;
use crate::report::redundancy::{self, NodeProblem, ProblemKind};
use crate::wire::detail::Protection;

impl Explainer<'_> {
    /// Explains how many nodes may fail, and which nodes have problems.
    fn describe_redundancy(&self) -> Vec<String> {
        let Some(reserve) = redundancy::redundancy(self.now, self.supervisor) else { return Vec::new() };
        let reach = capitalize(&self.describe_reach());
        let mut sentences = Vec::from([match (reserve.spare_votes, reserve.may_fail) {
            (None, _) if self.supervisor.is_pinned_as_only_copy() => {
                format!("{reach} for a new lease. The votes for the present one are pinned.")
            }
            (None, _) => format!("{reach}: no node on this side can acquire the lease."),
            _ if self.detail.runs_on.is_none() || self.supervisor.votes_for_only_copy(self.now) => format!("{reach}."),
            (Some(1..), 0) => format!("{reach}, but no further node may fail: no standby could take over."),
            (_, 0) => format!("{reach}: no further node may fail."),
            (_, may_fail) => format!("{reach}: {may_fail} more may fail."),
        }]);
        // A later section explains whether this node itself would take over.
        let is_shown_later =
            |lacking: &&NodeProblem| lacking.node == self.me() && lacking.what == ProblemKind::NoTakeover;
        let lacking = reserve.problems.iter().filter(|lacking| !is_shown_later(lacking));
        sentences.extend(lacking.map(|lacking| format!("{} {}.", lacking.node, lacking.describe())));
        sentences
    }

    pub(super) fn protection(&self) -> Vec<String> {
        let detail = &self.detail;
        let (voters, needed) = (detail.voters, detail.needed);
        let mut sentences = Vec::new();
        match detail.protection {
            Protection::None if detail.is_forced => sentences.push(format!(
                "Nothing prevents another node from running the resource too: {} was forced by an operator, without a vote. The lease applies again as soon as {needed} of {voters} nodes vote for {0}.",
                self.me()
            )),
            Protection::None => {
                return Vec::from(["Nothing prevents two nodes from running the resource: the daemon was started with --legacy-peers, and hastmon 0.3 has no lease."
                    .to_string()]);
            }
            // With two nodes and fencing, the surviving node needs no vote from the other.
            _ if is_fenced_pair(self.supervisor.settings()) => sentences.push(format!(
                "The primary must have both votes ({}) or have fenced the other host, so two nodes cannot run the resource at once.",
                self.supervisor.settings().nodes.join(", ")
            )),
            Protection::Lease | Protection::LeaseAndFencing => sentences.push(format!(
                "The primary must hold a lease from {needed} of {voters} nodes ({}), so two nodes cannot run the resource at once.",
                self.supervisor.settings().nodes.join(", ")
            )),
        }
        if detail.protection == Protection::LeaseAndFencing {
            sentences.push("A node that may still run the resource can be turned off by the fence script.".to_string());
        }
        sentences.extend(self.describe_redundancy());
        sentences
    }
}
