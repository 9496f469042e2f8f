//! Read-only queries of a role machine. Decisions, `status` and metrics all read its state here, and none keeps a copy.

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

/// The reason shown when a primary has not run `status` yet because the `role` hook is still running.
const ROLE_LASTS: &str = "the script has not ended for the event `role`, which may take until hook_timeout";

impl Tenure {
    /// The state of the resource on this node. For a witness, its state in the cluster as a whole.
    #[must_use]
    pub const fn state(&self) -> State {
        self.base.state
    }

    /// The number of start attempts since the resource last ran.
    #[must_use]
    pub const fn attempts(&self) -> u32 {
        self.base.attempts
    }

    /// The lease and the peers. `None` in legacy mode.
    #[must_use]
    pub fn members(&self) -> Option<&Members> {
        self.members.as_deref()
    }

    /// The lease that a secondary has won but not yet taken up as primary.
    #[must_use]
    pub fn won(&self) -> Option<Grant> {
        self.members().filter(|_| self.role() == Role::Secondary && self.base.ending.is_none())?.grant()
    }

    /// The number of recent unexpected exits, if the resource is in a crash loop.
    pub(crate) fn ended_often(&self) -> Option<u32> {
        if let Duty::Primary(primary) = &self.duty { primary.ended_often(self.now) } else { None }
    }

    /// The failed hook runs that are still relevant.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.base.failures.told(self.ended_often().is_some())
    }

    /// Why a secondary is not ready to take over, according to its script.
    pub(crate) fn not_ready(&self) -> Option<&String> {
        self.base.not_ready.as_ref().filter(|_| self.role() == Role::Secondary && self.members.is_some())
    }

    /// Why this node has not got the lease that it wants, or why a primary that holds the lease has not started the
    /// resource.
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
