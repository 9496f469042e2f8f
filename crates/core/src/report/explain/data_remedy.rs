//! The way back for a replicated resource that is down, and that no reachable node can start by itself.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Explainer;
use crate::pause::TimeOfDay;
use crate::report::best_copy::{Comparison, Heard, heard_nodes};
use crate::report::standstill::{DataObstacle, data_obstacle};
use crate::types::Role;

impl Explainer<'_> {
    pub(super) fn data_remedy(&self) -> Option<String> {
        let own = self.supervisor.replica_status(self.now)?;
        let heard = heard_nodes(self.now, self.supervisor, &own);
        match data_obstacle(self.now, self.supervisor, &self.detail, &heard)? {
            DataObstacle::NoMember => return Some(self.remedy_without_member(&heard)),
            DataObstacle::Stopped(node) => return self.remedy_for_stopped_copy(node),
            DataObstacle::NotElectable => {}
        }
        let mut absent: Vec<&str> = self.supervisor.settings().nodes.iter().map(String::as_str).collect();
        absent.retain(|node| heard.iter().all(|(name, _)| name != node));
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
        let (name, mut best) = (self.name(), Comparison::new(heard).best());
        if let [node] = best.as_slice() {
            return Some(format!("To start the best reachable copy, run on {node}: hastmonctl takeover {name}"));
        }
        if best.is_empty() {
            let all_lack_data = heard.iter().all(|(_, status)| status.report.is_none() || status.lacks_data());
            let is_lost = all_lack_data && heard.iter().any(|(_, status)| status.lacks_data());
            return is_lost.then(|| "No reachable node has usable data: see Recovery in the manual.".into());
        }
        let mut text = format!(
            "The records cannot tell which copy is better: each of {} may have writes that another lacks",
            best.join(" and ")
        );
        if let Some(last) = self.detail.restrictions.last_takeover() {
            text += &format!(". The last takeover was on {} at {}", last.node, TimeOfDay(last.since_unix_s));
        }
        // The copy that loses least comes first, or else the one that has served last.
        let last = self.detail.restrictions.last_takeover().map(|last| last.node.as_str());
        let beaten_by = |node: &str| {
            let own = heard.iter().filter(|(name, _)| *name == node);
            own.flat_map(|(_, own)| heard.iter().filter(move |(name, it)| *name != node && it.has_more_than(own)))
                .count()
        };
        best.sort_by_key(|node| (beaten_by(node), Some(*node) != last));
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
            format!("No reachable copy is ready yet. Then run on a node with data: hastmonctl takeover {}", self.name())
        });
        format!("No in-sync copy is available. {repair}. Otherwise {precaution}accept the loss of writes. {takeover}")
    }
}
