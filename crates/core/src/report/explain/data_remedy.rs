//! The way back for a replicated resource that is down, and that no reachable node can start by itself.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Explainer;
use crate::lease::in_sync::voter::InSyncVoter;
use crate::lease::in_sync::voter::needs_set;
use crate::pause::TimeOfDay;
use crate::replication::{CopyDetail, CopyState, ReplicaStatus};
use crate::report::best_copy::{Comparison, Heard, heard_nodes};
use crate::report::redundancy::votes_needed;
use crate::report::replication::valid_set;
use crate::types::Role;

impl Explainer<'_> {
    pub(super) fn data_remedy(&self) -> Option<String> {
        let copies = &self.detail.replication.as_ref().filter(|_| self.detail.runs_on.is_none())?.copies;
        let is_available =
            |copy: &CopyDetail| copy.is_in_sync && copy.state.is_some_and(|state| state != CopyState::Failed);
        let own = self.supervisor.replica_status(self.now)?;
        let heard = heard_nodes(self.now, self.supervisor, &own);
        if valid_set(self.supervisor).is_some() && !copies.iter().any(is_available) {
            return Some(self.remedy_without_member(&heard));
        }
        let mut absent: Vec<&str> = self.supervisor.settings().nodes.iter().map(String::as_str).collect();
        absent.retain(|node| heard.iter().all(|(name, _)| name != node));
        // A comparison of all copies names its own commands.
        let is_compared = absent.is_empty() && heard.iter().all(|(_, status)| status.set.is_none());
        if is_compared || heard.iter().any(|(node, status)| self.may_start(node, status, &heard)) {
            return None;
        }
        // A stopped copy may be the best one.
        if let Some((node, _)) = heard.iter().find(|(_, status)| status.state() == Some(CopyState::Down)) {
            return self.remedy_for_stopped_copy(node);
        }
        let takeover = self.advise_takeover(&heard)?;
        Some(match absent.as_slice() {
            [] => format!("No copy can be elected. {takeover}"),
            nodes => format!(
                "No copy can be elected without {0}. Start hastmon there if you can. Otherwise switch {0} off, and accept the \
                 loss of any writes that exist only there. {takeover}",
                nodes.join(" and ")
            ),
        })
    }

    /// Names the best reachable copy with its command, or all that an operator must choose from.
    pub(super) fn advise_takeover(&self, heard: &[Heard<'_>]) -> Option<String> {
        let (name, best) = (self.name(), Comparison::new(heard).best());
        if let [node] = best.as_slice() {
            return Some(format!("To start the best copy in reach, run on {node}: hastmonctl takeover {name}"));
        }
        best.first()?;
        let mut text = format!(
            "The records cannot tell which copy is better: each of {} may have writes that another lacks",
            best.join(" and ")
        );
        if let Some(last) = self.detail.restrictions.last_takeover() {
            text += &format!(". The last takeover was on {} at {}", last.node, TimeOfDay(last.since_unix_s));
        }
        for node in best {
            text += &format!(". To serve the data of {node}, run on {node}: hastmonctl takeover {name}");
        }
        Some(text)
    }

    fn remedy_for_stopped_copy(&self, node: &str) -> Option<String> {
        let role =
            if node == self.me() { self.supervisor.role() } else { self.supervisor.quorum()?.reply_of(node)?.role };
        (role == Role::Init).then(|| {
            format!(
                "The copy on {node} is stopped. To start it, run on {node}: hastmonctl role secondary {}",
                self.name()
            )
        })
    }

    fn remedy_without_member(&self, heard: &[Heard<'_>]) -> String {
        let (repair, precaution) = if self.detail.is_location_uncertain {
            ("One may still be serving, so check the network first", "switch its host off, and ")
        } else {
            ("Bring one back if you can", "")
        };
        let takeover = self.advise_takeover(heard).unwrap_or_else(|| {
            format!("No copy in reach is ready yet. Then run on a node with data: hastmonctl takeover {}", self.name())
        });
        format!("No in-sync copy is available. {repair}. Otherwise {precaution}accept the loss of writes. {takeover}")
    }

    /// Whether the copy on a node is being started, or passes the checks of that node and of enough voters.
    fn may_start(&self, node: &str, status: &ReplicaStatus, heard: &[Heard<'_>]) -> bool {
        if status.is_holder || status.is_forced || status.is_chosen || status.state() == Some(CopyState::Preparing) {
            return true;
        }
        let is_barred = if node == self.me() {
            self.supervisor.copy_facts(self.now).bar.is_some()
        } else {
            let obstacle = self.supervisor.quorum().and_then(|quorum| quorum.why_no_takeover(node));
            obstacle.is_some_and(|why| why.kind.is_about_data())
        };
        let (candidate, needs_set) = (status.as_candidate(node), needs_set(self.supervisor.settings()));
        let votes =
            heard.iter().filter(|(_, voter)| InSyncVoter::new(voter.set.clone()).judge(&candidate, needs_set).is_ok());
        // Do not count on the assumed vote of a peer that is heard again.
        let voters = self.supervisor.settings().nodes.len();
        let needed = if heard.len() == voters { voters / 2 + 1 } else { votes_needed(self.supervisor) as usize };
        status.state().is_some_and(CopyState::is_promotable) && !is_barred && votes.count() >= needed
    }
}
