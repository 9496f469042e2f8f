//! What is known of the resource on this node, for decisions and for those who ask. Changes nothing.

use alloc::string::String;

use super::Supervisor;
use crate::failures::Failure;
use crate::tenure::{Members, Tenure};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

impl Supervisor {
    /// The present tenure, once it has begun; nothing in the role init.
    #[must_use]
    pub fn tenure(&self) -> Option<&Tenure> {
        self.latest.tenure().filter(|_| self.role != Role::Init)
    }

    /// The state of the resource here; for a watchdog, of the resource as a whole.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        self.tenure().map(Tenure::state)
    }

    /// The lease, and the other nodes as they answer this one.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        self.tenure()?.members()
    }

    pub(crate) fn runs_here(&self) -> bool {
        self.role == Role::Primary && self.state() == Some(State::Run)
    }

    /// Whether it runs here by the word of an operator, without the votes for that.
    #[must_use]
    pub fn runs_by_force(&self) -> bool {
        self.role == Role::Primary && self.members().is_some_and(Members::is_forced)
    }

    /// Whether a `stop` has failed here, and the resource has not been seen stopped since.
    pub(crate) fn may_still_run(&self) -> bool {
        self.is_left_running() || self.state() == Some(State::Failed)
    }

    /// Until when votes carry the lease that is held here.
    #[must_use]
    pub fn held_until(&self) -> Option<Instant> {
        let grant = self.latest.members().filter(|members| !members.is_forced())?.grant()?;
        self.latest.calm.as_ref().and(self.lease_until).or(Some(grant.until))
    }

    /// Whether the lease is held here, by votes or by the word of an operator.
    #[must_use]
    pub fn holds_lease(&self, now: Instant) -> bool {
        self.held_until().is_some_and(|until| now < until) || self.latest.members().is_some_and(Members::is_forced)
    }

    /// How late something was done at worst in the last minute; `None` when that is not worth a word.
    #[must_use]
    pub fn lateness(&self, now: Instant) -> Option<Duration> {
        self.tenure()?.base.lateness.worst(now, self.settings.heartbeat_interval)
    }

    /// Calls of the script that have failed in the present tenure, and still matter.
    pub(super) fn latest_failures(&self) -> impl Iterator<Item = &Failure> {
        self.tenure().into_iter().flat_map(Tenure::failures)
    }

    /// The same, after those for which the tenure before has given up.
    pub(crate) fn failures(&self, now: Instant) -> impl Iterator<Item = &Failure> {
        let still_matter =
            self.holds_off(now).is_some() || (self.is_left_running() && self.latest_failures().next().is_none());
        let matters = move |old: &&Failure| still_matter && self.latest_failures().all(|new| new != *old);
        self.ends.gave_up_over.iter().filter(matters).chain(self.latest_failures())
    }

    /// What is wrong around parts that work, as they say themselves.
    pub(crate) fn troubles_of_parts(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.failures(now).flat_map(Failure::troubles).map(String::as_str)
    }
}
