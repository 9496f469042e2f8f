//! The node that has the newest files: the primary, or the last one.
//!
//! The last primary starts first after a stop, because an operator may have upgraded or restored its files. If one of
//! its directories was replaced, unmounted or emptied, the standbys have only the earlier files. No command then starts
//! or moves the resource until an operator has chosen between the two. Failovers and shutdowns do not wait for that.

use alloc::format;
use alloc::string::String;

use hastmon_replica::Refusal;

use super::{Facts, Replicas};
use crate::replication::{CopyState, DiskFault, Position, ReplicaStatus, Report};
use crate::role::RoleMachine;
use crate::time::{Duration, Instant};

/// After `start`, the last primary gets this many heartbeats to learn of it and to say that it is eligible.
const START_BEATS: u32 = 3;

/// The directories of one node.
struct NodeFiles<'a> {
    node: &'a str,
    report: &'a Report,
    needs_operator: bool,
    /// An operator wants them replaced with those of another node.
    is_given_up: bool,
}

impl NodeFiles<'_> {
    fn generation(&self) -> u64 {
        self.report.position.map_or(0, |position| position.generation)
    }
}

impl ReplicaStatus {
    /// Whether the database or a directory of this node has vanished, or has never arrived.
    pub(crate) fn lacks_data(&self) -> bool {
        let is_damaged =
            |copy: &Self| copy.state() == Some(CopyState::Failed) && copy.needs_operator && !copy.is_disputed;
        // The directories beside a new database may be empty.
        let needs_files = self.files.is_none() || self.set.as_ref().is_some_and(|set| set.files_floor.generation > 0);
        let is_blank = |files: &Self| {
            files.state() == Some(CopyState::Standby)
                && files
                    .report
                    .as_ref()
                    .is_some_and(|it| it.database.is_none() && it.position == Some(Position::default()))
        };
        self.state() == Some(CopyState::Empty)
            || is_damaged(self)
            || self.of_files().is_some_and(|files| is_damaged(files) || (needs_files && is_blank(files)))
    }
}

impl Replicas {
    /// When this daemon last received the status of a node.
    pub(in crate::resource) fn heard_at(&self, node: &str) -> Option<Instant> {
        self.peers.get(node).map(|(at, _)| *at)
    }

    /// The directories of this node and of the nodes that it hears.
    fn known_files<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = NodeFiles<'a>> {
        let own = self.files_report().map(|report| NodeFiles {
            node: facts.me,
            report,
            needs_operator: report.refused.is_some_and(Refusal::needs_operator),
            is_given_up: if facts.has_only_files() { self.rebuild } else { self.files.beside.rebuild }.is_some(),
        });
        let others = self.recent_copies(facts).filter_map(|(node, status)| {
            let files = status.of_files()?;
            let report = files.report.as_ref()?;
            Some(NodeFiles { node, report, needs_operator: files.needs_operator, is_given_up: files.wants_rebuild })
        });
        own.into_iter().chain(others)
    }

    /// A node that returns after a failover still reports itself as a writer, but of an earlier generation.
    fn last_writer<'a>(&'a self, facts: &'a Facts<'_>) -> Option<NodeFiles<'a>> {
        let floor = facts.files_floor().map_or(0, |floor| floor.generation);
        let newest = self.known_files(facts).map(|files| files.generation()).fold(floor, u64::max);
        self.known_files(facts).find(|files| {
            files.report.is_writer() && files.report.state != CopyState::Diverged && files.generation() == newest
        })
    }

    /// Whether this node's files must not become the newest yet: the last primary may have changes that they lack, and the
    /// service has not come up here. If it never does, that primary continues with all its files.
    pub(super) fn awaits_service(&self, facts: &Facts<'_>) -> bool {
        let own = self.files_report().and_then(|own| own.position);
        let has_sent_all =
            |writer: NodeFiles<'_>| writer.report.state == CopyState::Standby && writer.report.position <= own;
        facts.files_floor().is_some()
            && !facts.any_machine.is_some_and(RoleMachine::may_write_files)
            && !self.last_writer(facts).is_some_and(has_sent_all)
    }

    /// Whether this node has the newest files, and one of their directories was replaced, unmounted or emptied.
    pub(super) fn has_refused_newest_files(&self, facts: &Facts<'_>) -> bool {
        self.last_writer(facts).is_some_and(|writer| writer.node == facts.me && writer.needs_operator)
    }

    /// Whether another node is heard whose files could take the place of this node's.
    pub(super) fn hears_other_files(&self, facts: &Facts<'_>) -> bool {
        self.known_files(facts)
            .any(|files| files.node != facts.me && files.generation() > 0 && !files.report.is_partial())
    }

    /// The node whose files wait for a decision, and the refusal with both choices.
    pub(in crate::resource) fn undecided_files<'a>(&'a self, facts: &'a Facts<'_>) -> Option<(&'a str, String)> {
        let NodeFiles { node, report, .. } =
            self.last_writer(facts).filter(|it| it.needs_operator && !it.is_given_up)?;
        let fault = report.detail.as_ref().map(|detail| detail.text.as_str());
        let (fault, name) = (fault.unwrap_or("a directory is no longer copied"), &facts.settings.name);
        let why = format!(
            "the newest files are on {node}, and wait for a decision: {fault}. To go on with what is there now, run on \
             {node}: hastmonctl replica confirm {name}. To give those files up and use a standby's, run on {node}: \
             hastmonctl replica rebuild {name}"
        );
        Some((node, why))
    }

    /// Whether no node has run the resource since the last stop, and the last primary is still reading its files or waits
    /// for a decision about them.
    pub(super) fn is_start_delayed(&self, facts: &Facts<'_>) -> bool {
        let Some(restricted_at) = self.files.restricted_at else { return false };
        if self.last_leader.as_ref().is_some_and(|(at, _)| *at > restricted_at) {
            return false;
        }
        let Some(writer) = self.last_writer(facts).filter(|it| it.node != facts.me && !it.is_given_up) else {
            return false;
        };
        match writer.report.state {
            CopyState::Preparing => !writer.report.disk.is_some_and(DiskFault::is_failure),
            CopyState::Failed => writer.needs_operator,
            _ => false,
        }
    }

    /// Whether the last primary goes first after a stop. Changes to its files since then are not sent before it starts.
    pub(super) fn awaits_last_writer(&self, facts: &Facts<'_>, head_start: Duration) -> bool {
        let waited = self.files.restricted_at.map(|at| facts.now.since(at)).filter(|waited| *waited < head_start);
        let Some((waited, own)) = waited.zip(self.files_report()) else { return false };
        let goes_first = |NodeFiles { node, report, is_given_up, .. }: NodeFiles<'_>| {
            node != facts.me
                && !is_given_up
                && report.is_writer()
                && report.state == CopyState::Standby
                && report.position >= own.position
                && (waited < facts.settings.heartbeat_interval * START_BEATS || facts.is_eligible_node(node))
        };
        self.is_start_delayed(facts) || self.known_files(facts).any(goes_first)
    }
}
