//! Decides when a resource that was taken back runs safely enough to undrain the other nodes.

use hastmon_core::config::Resource;
use hastmon_core::replication::CopyState;
use hastmon_core::time::Duration;
use hastmon_core::wire::detail::StatusDetail;

use crate::maintenance::{Facts, Place};
use crate::verdict::Verdict;

/// The wait of an undo for a primary. For each status, the caller forces the promotion if the wait
/// [wants that](Self::wants_force), and then takes the [verdict](Self::verdict).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryWait {
    limit: Duration,
    may_force: bool,
    has_forced: bool,
    /// The other copies must stream or leave the in-sync set first.
    awaits_copies: bool,
}

impl PrimaryWait {
    pub(super) fn new(settings: &Resource, may_force: bool, awaits_copies: bool) -> Self {
        Self { limit: settings.start_timeout + settings.lease, may_force, has_forced: false, awaits_copies }
    }

    /// How long the wait may last.
    pub const fn limit(&self) -> Duration {
        self.limit
    }

    /// Whether to force the promotion of this node now.
    pub fn wants_force(&self, detail: &StatusDetail) -> bool {
        self.may_force && !self.has_forced && needs_force(detail)
    }

    /// Records that the daemon has answered the request to force.
    pub const fn on_forced(&mut self) {
        self.has_forced = true;
    }

    /// Whether the wait is over.
    pub fn verdict(&self, detail: &StatusDetail) -> Verdict {
        let obstacle = match Facts::new(detail, &[]).place {
            Place::Nowhere => "it has no primary yet",
            Place::HereUnrecorded if self.has_forced => "the other nodes have not recorded its data yet",
            _ if self.awaits_copies && has_stale_member(detail) => {
                "a copy from before the detach still counts as in sync"
            }
            _ => return Verdict::Passed,
        };
        Verdict::Pending(self.limit, obstacle.into())
    }
}

/// Whether another copy could be promoted although it receives nothing. Its node must stay drained.
pub(super) fn has_stale_member(detail: &StatusDetail) -> bool {
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
    copies.any(|copy| copy.node != detail.node && copy.is_in_sync && copy.state != Some(CopyState::Streaming))
}

/// A restarted Redis is a new copy, so the in-sync set admits only the replicas with the data from before the detach.
/// Forcing this copy is safe while all of them are heard and drained.
fn needs_force(detail: &StatusDetail) -> bool {
    let Some(data) = &detail.replication else { return false };
    let is_stuck = data.copies.iter().all(|copy| {
        let is_drained = detail.restrictions.drain_of(&copy.node).is_some();
        if copy.node == detail.node {
            !is_drained && !copy.is_in_sync && copy.state == Some(CopyState::Standby)
        } else {
            is_drained && copy.state.is_some_and(|state| state != CopyState::Writable)
        }
    });
    is_stuck && detail.runs_on.is_none() && detail.restrictions.stop().is_none()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use hastmon_core::replication::{CopyDetail, ReplicationDetail};
    use hastmon_core::restriction::Scope;

    use super::*;

    #[test]
    fn member_that_does_not_stream_is_stale() {
        for (state, is_in_sync, expected) in [
            (Some(CopyState::Standby), true, true),
            (None, true, true),
            (Some(CopyState::Standby), false, false),
            (Some(CopyState::Streaming), true, false),
        ] {
            let copies = vec![CopyDetail { node: "b".into(), state, is_in_sync, ..CopyDetail::default() }];
            let replication = Some(ReplicationDetail { copies, ..ReplicationDetail::default() });
            let detail = StatusDetail { node: "a".into(), replication, ..StatusDetail::default() };
            assert_eq!(has_stale_member(&detail), expected, "{detail:?}");
        }
    }

    #[test]
    fn restarted_copy_is_forced_only_while_the_other_is_heard_and_drained() {
        let standby = Some(CopyState::Standby);
        for (own, is_in_sync, other, is_lifted, expected) in [
            (standby, false, standby, false, true),
            (standby, true, standby, false, false),
            (standby, false, standby, true, false),
            (standby, false, None, false, false),
            (standby, false, Some(CopyState::Writable), false, false),
            (Some(CopyState::Preparing), false, standby, false, false),
        ] {
            let copies = vec![
                CopyDetail { node: "a".into(), state: own, is_in_sync, ..CopyDetail::default() },
                CopyDetail { node: "b".into(), state: other, is_in_sync: true, ..CopyDetail::default() },
            ];
            let replication = Some(ReplicationDetail { copies, ..ReplicationDetail::default() });
            let mut detail = StatusDetail { node: "a".into(), replication, ..StatusDetail::default() };
            let scope = Scope::Node("b".into());
            let drain = detail.restrictions.next(&scope, is_lifted, "root", "a", 0);
            detail.restrictions.insert(scope, drain);
            assert_eq!(needs_force(&detail), expected, "{detail:?}");
        }
    }
}
