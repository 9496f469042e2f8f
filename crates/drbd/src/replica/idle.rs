//! Decides when a read of /proc/drbd can take the place of a step. Does no I/O.

use std::time::Duration;

use hastmon_replica::CopyState;

use super::super::decide::{Decision, Facts};
use super::super::kernel::Entry;
use super::{SETTLE_INTERVAL, SETTLE_TIME};

/// The entry of a healthy copy for which the last step had nothing to do.
#[derive(Clone, Copy)]
pub(super) struct Idle(Entry);

impl Idle {
    pub(super) fn after(facts: &Facts<'_>, decision: &Decision) -> Option<Self> {
        let (entry, report) = (facts.entry?, &decision.report);
        let is_healthy = entry.state.is_in_sync()
            && !entry.state.is_frozen
            && matches!(report.state, CopyState::Writable | CopyState::Streaming)
            && report.disk.is_none()
            && facts.fault.is_none();
        // A new counter is reported only by the step after the one that has written it.
        let is_done = decision.step.is_none() && decision.record == facts.record && decision.stage == facts.stage;
        (is_healthy && is_done && facts.unchanged >= SETTLE_TIME).then_some(Self(entry))
    }

    /// Whether nothing has happened since, except for reads and writes that complete.
    pub(super) fn continues(self, entry: Entry, stalled: Duration) -> bool {
        let expected = Entry { has_local_io: entry.has_local_io, completed: entry.completed, ..self.0 };
        entry == expected && stalled < SETTLE_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{Evidence, Goal, Rebuild};

    use super::*;
    use crate::decide::decide;
    use crate::decide::tests::{PAIRED, following, unseen};
    use crate::kernel::{Disk, Link, State};

    const IDS: [u64; 4] = [10, 0, 0, 0];

    fn settled(state: State) -> Facts<'static> {
        let facts = Facts { unchanged: SETTLE_TIME, ..unseen(state, IDS) };
        Facts { record: decide(&Goal::Observe, &facts, &Evidence::default()).record, ..facts }
    }

    fn as_standby(facts: &Facts<'_>, counter: u64) -> Option<Idle> {
        let (goal, evidence) = following(Rebuild::Forbidden, IDS);
        Idle::after(facts, &decide(&goal, facts, &Evidence { peer_offset: Some(counter), ..evidence }))
    }

    #[test]
    fn only_a_settled_copy_with_nothing_to_do_is_idle() {
        assert!(as_standby(&settled(PAIRED), 0).is_some());
        assert!(as_standby(&settled(PAIRED), 1).is_none(), "the new counter is not reported yet");
        assert!(as_standby(&Facts { unchanged: Duration::ZERO, ..settled(PAIRED) }, 0).is_none());
        assert!(as_standby(&Facts { can_verify: false, ..settled(PAIRED) }, 0).is_none());

        let primary = State { is_primary: true, has_primary_peer: false, ..PAIRED };
        for (state, is_idle) in [
            (primary, true),
            (State { is_frozen: true, ..primary }, false),
            (State { link: Link::Waiting, peer_disk: Disk::Unknown, ..primary }, false),
        ] {
            let facts = settled(state);
            let decision = decide(&Goal::Lead { epoch: 1, wait_for: None }, &facts, &Evidence::default());
            assert_eq!(Idle::after(&facts, &decision).is_some(), is_idle, "{state:?}");
        }
    }

    #[test]
    fn writes_need_no_step_but_any_other_change_does() {
        let idle = as_standby(&settled(PAIRED), 0).unwrap();
        let busy = Entry { has_local_io: true, completed: 4, ..idle.0 };
        assert!(idle.continues(busy, Duration::ZERO));
        assert!(!idle.continues(busy, SETTLE_INTERVAL));
        for changed in [
            Entry { state: State { is_frozen: true, ..PAIRED }, ..busy },
            Entry { state: State { link: Link::Waiting, ..PAIRED }, ..busy },
            Entry { state: State { disk: Disk::Diskless, ..PAIRED }, ..busy },
            Entry { out_of_sync: 4096, ..busy },
        ] {
            assert!(!idle.continues(changed, Duration::ZERO), "{changed:?}");
        }
    }
}
