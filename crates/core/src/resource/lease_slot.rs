//! Lends the resource's [`LeaseHolder`] to each role machine, and takes it back. The holder is moved and never copied,
//! so the supervisor and the role machine cannot disagree about the lease.

use super::Supervisor;
use crate::lease::Voters;
use crate::lease::holder::LeaseHolder;
use crate::lease::timing::terms;
use crate::role::RoleMachine;
use crate::types::{Role, State};

/// Has the lease between two role machines, and is empty while one has borrowed it. Use [`Supervisor::lease`].
#[derive(Debug, Default)]
pub(super) struct LeaseSlot(LeaseHolder);

impl Supervisor {
    /// This node's lease, whether or not it is lent.
    pub(super) fn lease(&self) -> &LeaseHolder {
        let lent = self.current.machine.as_deref().and_then(RoleMachine::quorum);
        lent.map_or(&self.lease_slot.0, |quorum| &quorum.lease)
    }

    pub(super) fn lease_mut(&mut self) -> &mut LeaseHolder {
        self.current.machine.as_deref_mut().and_then(RoleMachine::lease_mut).unwrap_or(&mut self.lease_slot.0)
    }

    /// Hands the lease to the next role machine. The role init takes no part in it, and gets an empty one.
    pub(super) fn lend_lease(&mut self) -> LeaseHolder {
        if self.role == Role::Init {
            return LeaseHolder::default();
        }
        let mut lease = core::mem::take(&mut self.lease_slot.0);
        lease.set_may_continue(self.role == Role::Primary || self.exits.left_running.is_some());
        lease
    }

    /// Whether the next role machine renews this lease, as it does after a restart of the daemon. A database that is being
    /// restarted could not win a new one: voters refuse a copy that is down. The only in-sync copy may have no quorum left.
    fn renews_through_restart(&self) -> bool {
        let is_restarting =
            self.replicas.as_ref().is_some_and(|replicas| replicas.is_restarting()) || self.is_pinned_as_only_copy();
        if !is_restarting || self.role != Role::Primary || self.leaving || self.current.state() != Some(State::Stopped)
        {
            return false;
        }
        // Changed voters or times need new votes. The pins of a pause have no grant, and stay with this node anyway.
        let (claim, next) = (&self.lease().claim, self.settings_for_worker());
        self.current.acts_as_primary
            && !claim.is_forced()
            && claim.grant().is_some()
            && claim.terms() == terms(&next)
            && *claim.voters() == Voters::of(&next)
    }

    /// Drops the role machine, and takes the lease back from it.
    pub(super) fn end_role_machine(&mut self) {
        let renews = self.renews_through_restart();
        if let Some(lease) = self.current.machine.take().as_deref_mut().and_then(RoleMachine::lease_mut) {
            lease.end_role();
            if renews {
                lease.clear_earlier();
                lease.pass_on();
            }
            self.lease_slot.0 = core::mem::take(lease);
        }
    }
}
