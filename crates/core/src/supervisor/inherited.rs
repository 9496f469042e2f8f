//! Continues a lease with the same voters under the next daemon or role machine, and while two nodes become three. The
//! configured voter set takes over as soon as this node's voter may use it.

use alloc::string::ToString;

use super::calm::RESTART_GRACE;
use super::{Context, Supervisor};
use crate::guardian::words::Heritage;
use crate::guardian::words::RESTART_TIME;
use crate::lease::voter::Voter;
use crate::lease::{Unasked, Voters};
use crate::pair::is_pair;
use crate::tenure::Tenure;
use crate::time::Instant;
use crate::types::Role;

impl Supervisor {
    /// Extends the lease because the daemon is about to be replaced.
    pub(crate) fn bridge(&mut self, cx: &mut Context<'_>) {
        if self.holds_lease(cx.now) && (self.settings.lease < RESTART_TIME || self.renew_now(cx).is_none()) {
            self.put_off(cx, RESTART_GRACE);
            self.in_role(cx, Tenure::bridge);
        }
    }

    /// Whether the lease extension for a restart, requested at `since`, has been granted or is not needed.
    pub(crate) fn is_bridged(&self, since: Instant) -> bool {
        let needed = since + self.settings.lease.max(RESTART_TIME);
        !self.holds_lease(since) || self.lease_until.is_none_or(|until| until >= needed)
    }

    /// Continues with the voters that the waiting primary worker's lease is based on.
    pub(super) fn count_as_before(&mut self, now: Instant, counts: &Heritage) {
        let before = Voters::new(counts.voters.iter().cloned());
        // A change of more than one node is made step by step, and only while no vote is bound.
        let is_one_step = !before.is_empty() && before.difference(&Voters::of(&self.settings)).len() == 1;
        self.next.voters = is_one_step.then_some(before);
        self.next.stood_for = counts.unasked.as_ref().map(|other| other.node().to_string());
        if let Some(Unasked::Off(node)) = &counts.unasked {
            let me = self.peers.me().to_string();
            self.peers.fence.listen_for(now, &me, &self.settings);
            self.peers.fence.note_end(node, true);
        }
    }

    /// The voter set for a role machine that replaces the lease holder's during a membership change. The peers may not
    /// have the new configuration yet.
    pub(super) fn voters_of_lease(&self, now: Instant) -> Option<Voters> {
        let holds = self.role == Role::Primary && self.lease_until.is_some_and(|until| now < until);
        let is_changing =
            |voter: &&Voter| voter.unproven().is_none() && voter.voters().difference(voter.configured()).len() == 1;
        let before = self.peers.voter().filter(|_| holds && self.next.voters.is_none()).filter(is_changing);
        before.map(|voter| voter.voters().clone())
    }

    /// After a reload, keeps a primary from announcing a third node until its peer has that node in its configuration.
    pub(super) fn go_on_as_one_of_two(&mut self) {
        if self.role == Role::Primary && is_pair(self.settings.nodes.len()) && self.peers.waits_for_the_other() {
            self.next.voters = self.voters_in_force().cloned();
        }
    }

    /// Passes the configured voter set to the role machine as soon as this node's voter may use it.
    pub(super) fn mind_voters_of_before(&mut self, cx: &mut Context<'_>) {
        let Some(voter) = self.peers.voter().filter(|_| self.tenure().is_some()) else { return };
        if self.next.voters.take_if(|before| voter.unproven().is_none() || voter.voters() != before).is_some() {
            self.update_tenure(cx);
        }
    }
}
