//! Read-only queries about the resource on this node, for decisions and for reports.

use super::Supervisor;
use super::health::Health;
use crate::config::part_output::PartReport;
use crate::hooks::failures::Failure;
use crate::role::{Quorum, RoleMachine};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

impl Supervisor {
    /// The current role machine, once it has started; `None` in the role init.
    #[must_use]
    pub fn role_machine(&self) -> Option<&RoleMachine> {
        self.current.machine().filter(|_| self.role != Role::Init)
    }

    /// The state of the resource on this node. On a witness, its state in the cluster.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        self.role_machine().map(RoleMachine::state)
    }

    /// The lease, and the peers' replies to this node.
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum> {
        self.role_machine()?.quorum()
    }

    /// The health checks and requirements on this node.
    #[must_use]
    pub const fn health(&self) -> &Health {
        &self.health
    }

    /// Whether all parts run here, and no stop has been decided.
    #[must_use]
    pub fn serves_clients(&self) -> bool {
        self.role == Role::Primary && self.role_machine().is_some_and(RoleMachine::has_parts_up)
    }

    /// How long ago this daemon last heard of the copy on a node.
    pub(crate) fn copy_silence(&self, now: Instant, node: &str) -> Option<Duration> {
        Some(now.since(self.replicas.as_ref()?.heard_at(node)?))
    }

    /// The connected nodes that may run the resource next.
    pub fn standbys(&self) -> impl Iterator<Item = &str> {
        self.quorum().into_iter().flat_map(Quorum::standbys)
    }

    pub(crate) fn runs_here(&self) -> bool {
        self.role == Role::Primary && self.state() == Some(State::Run)
    }

    /// Whether the resource runs here because an operator forced it, without the votes.
    #[must_use]
    pub fn runs_by_force(&self) -> bool {
        self.role == Role::Primary && self.quorum().is_some_and(Quorum::is_forced)
    }

    /// Whether a `stop` has failed here, and the resource has not been seen stopped since.
    pub(crate) fn may_still_run(&self) -> bool {
        self.is_left_running() || self.state() == Some(State::Failed) || self.keeps_lease()
    }

    /// Whether this node renews the lease only because its `stop` has failed.
    pub(crate) fn keeps_lease(&self) -> bool {
        self.current.machine().is_some_and(RoleMachine::keeps_lease)
    }

    /// Whether this node ran the resource as primary, may no longer run it, and has not confirmed its stop.
    pub(crate) fn owes_stop(&self) -> bool {
        if self.is_legacy() {
            return false;
        }
        let Some(machine) = &self.current.machine else { return self.exits.is_unstopped };
        let has_lease = machine.quorum().is_some_and(|quorum| quorum.lease_end().is_some());
        machine.is_unstopped() && !(machine.is_active_primary() && has_lease)
    }

    /// The end of the lease that this node holds by votes.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        Some(self.current.quorum().filter(|quorum| !quorum.is_forced())?.grant()?.until)
    }

    /// Whether this node holds the lease, by votes or because an operator forced it.
    #[must_use]
    pub fn holds_lease(&self, now: Instant) -> bool {
        self.held_until().is_some_and(|until| now < until) || self.current.quorum().is_some_and(Quorum::is_forced)
    }

    /// The worst scheduling delay in the last minute; `None` if it is too small to report.
    #[must_use]
    pub fn lateness(&self, now: Instant) -> Option<Duration> {
        self.role_machine()?.base.lateness.worst(now, self.settings.heartbeat_interval)
    }

    /// The failed hook runs of the current role machine that are still relevant.
    pub(super) fn current_failures(&self) -> impl Iterator<Item = &Failure> {
        let machine = self.current.machine().filter(|machine| self.role != Role::Init || machine.keeps_lease());
        machine.into_iter().flat_map(RoleMachine::failures)
    }

    /// Like `current_failures`, preceded by the failures that made the previous role machine give up.
    pub(crate) fn failures(&self, now: Instant) -> impl Iterator<Item = &Failure> {
        let still_matter =
            self.holds_off(now).is_some() || (self.is_left_running() && self.current_failures().next().is_none());
        let matters = move |old: &&Failure| still_matter && self.current_failures().all(|new| new != *old);
        self.exits.give_up_failures.iter().filter(matters).chain(self.current_failures())
    }

    /// The problems that working parts report about their environment. Optional parts are reported elsewhere.
    pub(crate) fn part_warnings(&self, now: Instant) -> impl Iterator<Item = &PartReport> {
        let warnings = self.failures(now).flat_map(Failure::warnings);
        warnings.filter(|report| report.optional_part_in(self.program()).is_none())
    }
}
