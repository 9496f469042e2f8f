//! What a tenure knows. Decisions, `status` and metrics all read it here, and nobody keeps a copy.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::members::Members;
use super::session::RemoteReport;
use super::{Duty, Tenure};
use crate::failures::Failure;
use crate::hooks::Hook;
use crate::lease::Grant;
use crate::time::Instant;
use crate::types::{Role, State};

/// Why a primary has not even asked `status`.
const ROLE_LASTS: &str = "the script has not ended for the event `role`, which may take until hook_timeout";

impl Tenure {
    /// The state of the resource here; for a watchdog, of the resource as a whole.
    #[must_use]
    pub const fn state(&self) -> State {
        self.base.state
    }

    /// Attempts to start it since it last ran.
    #[must_use]
    pub const fn attempts(&self) -> u32 {
        self.base.attempts
    }

    /// The lease and the other nodes; `None` among originals.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        self.members.as_deref()
    }

    /// The lease that a secondary has won, and has not taken up yet.
    #[must_use]
    pub fn won(&self) -> Option<Grant> {
        self.members().filter(|_| self.role() == Role::Secondary && self.base.ending.is_none())?.grant()
    }

    /// How often the resource has ended by itself of late, when that is too often.
    pub(crate) fn ended_often(&self) -> Option<u32> {
        if let Duty::Primary(primary) = &self.duty { primary.ended_often(self.now) } else { None }
    }

    /// Calls of the script that have failed and still matter.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.base.failures.told(self.ended_often().is_some())
    }

    /// Why a secondary is not ready to take over, as its script says.
    pub(crate) fn not_ready(&self) -> Option<&String> {
        self.base.not_ready.as_ref().filter(|_| self.role() == Role::Secondary && self.members.is_some())
    }

    /// Why this node has not got the lease that it wants, or why a primary that has it does not start the resource.
    pub(crate) fn waits(&self, now: Instant) -> Option<String> {
        let members = self.members()?;
        if members.wants_lease() {
            return Some(members.why_no_lease(Some(now)));
        }
        let (Duty::Primary(primary), None) = (&self.duty, &self.base.ending) else { return None };
        let is_slow = now.since(members.began()) >= self.base.heartbeat();
        let is_told = is_slow && matches!(self.base.ward.calls().next(), Some(Hook::Role { .. }));
        primary.waits_for().or(is_told.then_some(ROLE_LASTS)).map(ToString::to_string)
    }

    /// The remotes, in the order of the configuration.
    #[must_use]
    pub fn remotes(&self, now: Instant) -> Vec<RemoteReport> {
        match (&self.members, &self.duty) {
            (Some(members), _) => members.remotes(now, &self.base),
            (None, Duty::Primary(primary)) => primary.remotes(),
            (None, Duty::Secondary(secondary)) => secondary.remotes(&self.base.resource),
            (None, Duty::Polls(polls)) => polls.reports(),
            (None, Duty::Watchdog { .. } | Duty::Init) => Vec::new(),
        }
    }
}
