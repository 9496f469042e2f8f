//! The order of the synchronous members after an outage of several. The old primary goes first: if a standby that has been
//! down replaced it, its last commits would need an operator's decision (R10).

use super::{Facts, Replicas};
use crate::replication::{CopyState, ReplicaStatus};
use crate::time::{Duration, Instant};

/// A standby waits this long for the crash recovery of another member. One plain host would wait too.
const RECOVERY_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Outage {
    /// Whether this node was the last primary. Unknown until the vote record has been read.
    has_led: Option<bool>,
    /// When this node first heard another member start.
    member_started_at: Option<Instant>,
}

impl Outage {
    pub(super) fn has_led(&self) -> bool {
        self.has_led == Some(true)
    }
}

fn is_starting(member: &ReplicaStatus) -> bool {
    matches!(member.state(), None | Some(CopyState::Down | CopyState::Preparing))
}

impl Replicas {
    /// Whether another member is still starting after an outage of both, or has more.
    pub(super) fn may_lack_last_writes(&self, facts: &Facts<'_>) -> bool {
        self.members_after_outage(facts).any(|(node, status)| is_starting(status) || self.is_better(facts, node))
    }

    /// The other members that are heard, if this synchronous copy has been down since it last followed.
    fn members_after_outage<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = (&'a str, &'a ReplicaStatus)> {
        self.recent_copies(facts).filter(|(node, _)| {
            self.has_restarted
                && facts.valid_set().is_some_and(|set| set.is_synchronous && set.member_on(node).is_some())
        })
    }

    /// Whether this standby restarts its wait for another member: when it first hears that member start, and while the
    /// member's server recovers, for up to [`RECOVERY_WAIT`]. Also updates [`Outage`].
    pub(super) fn awaits_recovery(&mut self, facts: &Facts<'_>) -> bool {
        if self.lead.is_some() || self.leader(facts).is_some() {
            self.outage = Outage { has_led: Some(self.lead.is_some()), member_started_at: None };
            return false;
        }
        if !facts.has_read_record || *self.outage.has_led.get_or_insert(facts.votes_for == Some(facts.me)) {
            return false;
        }
        let Some(since) = self.outage.member_started_at else {
            let is_heard = self.members_after_outage(facts).any(|(_, status)| is_starting(status));
            self.outage.member_started_at = is_heard.then_some(facts.now);
            return is_heard;
        };
        facts.now < since + RECOVERY_WAIT
            && self.members_after_outage(facts).any(|(_, status)| status.state() == Some(CopyState::Preparing))
    }
}
