//! A lease that was held under the daemon before goes on by the same votes. Decides when the nodes of the file take their place: when a reload would be
//! accepted.

use alloc::string::ToString;

use super::{Context, Supervisor};
use crate::lease::Voters;
use crate::succession::{Counted, Unasked};
use crate::time::Instant;
use crate::worker::order::Order;

impl Supervisor {
    /// Goes on with the votes that the waiting primary counts.
    pub(super) fn count_as_before(&mut self, now: Instant, counts: &Counted) {
        let before = Voters::new(counts.voters.iter().cloned());
        // A longer way is gone step by step, for which no vote may be bound.
        let is_one_step = !before.is_empty() && before.difference(&Voters::of(&self.settings)).len() == 1;
        self.next.voters = is_one_step.then_some(before);
        self.next.stood_for = counts.unasked.as_ref().map(|other| other.node().to_string());
        if let Some(Unasked::Off(node)) = &counts.unasked {
            let me = self.peers.me().to_string();
            self.peers.fence.listen_for(now, &me, &self.settings);
            self.peers.fence.note_end(node, true);
        }
    }

    /// The worker hears of the nodes of the file as soon as the voter of this node may go by them.
    pub(super) fn mind_voters_of_before(&mut self, cx: &mut Context<'_>) {
        let Some(voter) = self.peers.voter().filter(|_| self.report.is_some()) else { return };
        if self.next.voters.take_if(|before| voter.unproven().is_none() || voter.voters() != before).is_some() {
            self.order(cx, Order::Reconfigure(self.settings_for_worker()));
        }
    }
}
