//! Read-only queries of a role machine. Decisions, `status` and metrics all read its state here, and none keeps a copy.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::quorum::Quorum;
use super::{RoleMachine, RoleState};
use crate::hooks::Hook;
use crate::hooks::failures::Failure;
use crate::io::session::RemoteReport;
use crate::lease::Grant;
use crate::time::Instant;
use crate::types::{Role, State};

/// The reason shown when a primary has not run `status` yet because the `role` hook is still running.
const ROLE_HOOK_RUNNING: &str = "the script is still handling the `role` event, which may take up to hook_timeout";

impl RoleMachine {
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
    pub fn quorum(&self) -> Option<&Quorum> {
        self.quorum.as_deref()
    }

    /// The lease that a secondary has won but not yet taken up as primary.
    #[must_use]
    pub fn won_lease(&self) -> Option<Grant> {
        if self.role() != Role::Secondary || self.base.shutdown.is_some() {
            return None;
        }
        self.quorum()?.grant()
    }

    /// Whether the resource has exited unexpectedly a moment ago.
    pub(crate) fn has_just_exited(&self) -> bool {
        matches!(&self.role_state, RoleState::Primary(primary) if primary.has_just_exited(self.now))
    }

    /// The number of recent unexpected exits, if the resource is in a crash loop.
    pub(crate) fn crash_loop_exits(&self) -> Option<u32> {
        if let RoleState::Primary(primary) = &self.role_state { primary.crash_loop_exits(self.now) } else { None }
    }

    /// A peer on which the resource has failed too, if it fails here and stays for that reason.
    pub(crate) fn also_failed_on(&self) -> Option<&str> {
        let RoleState::Primary(primary) = &self.role_state else { return None };
        primary.also_failed_on(self.now, &self.base)
    }

    /// Whether the resource runs, and has not exited for so long that a crash loop is no longer an outage.
    pub(crate) fn has_recovered(&self) -> bool {
        matches!(&self.role_state, RoleState::Primary(primary) if primary.has_recovered(self.now, &self.base))
    }

    /// Whether this is a primary that is neither shutting down nor stopping the resource.
    pub(crate) fn is_active_primary(&self) -> bool {
        self.role() == Role::Primary && self.base.shutdown.is_none() && self.base.worker.is_open()
    }

    /// Whether the worker is starting or stopping the resource, or is about to.
    pub(crate) fn is_starting_or_stopping(&self) -> bool {
        self.base.worker.is_stopping() || self.base.worker.hooks().any(|hook| hook == Hook::Start || hook.is_stop())
    }

    /// Whether this is an active primary whose parts are up, so that the checks can be run.
    pub(crate) fn has_parts_up(&self) -> bool {
        let is_up = matches!(&self.role_state, RoleState::Primary(primary) if primary.has_parts_up());
        is_up && !self.is_restarting_parts() && self.is_active_primary() && !self.base.has_hook(Hook::Stop)
    }

    /// Whether enough of the resource is up to change files for clients.
    pub(crate) fn may_write_files(&self) -> bool {
        self.has_parts_up() || self.base.failures.remains.may_write_files
    }

    /// When the last `start` began, until the resource runs and its checks have passed.
    pub(crate) const fn unconfirmed_start(&self) -> Option<Instant> {
        if let RoleState::Primary(primary) = &self.role_state { primary.unconfirmed_start() } else { None }
    }

    /// The failed hook runs that are still relevant.
    pub(crate) fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.base.failures.current(self.crash_loop_exits().is_some())
    }

    /// All recorded failures, including those that are over.
    pub(crate) fn failure_record(&self) -> &crate::hooks::failures::Failures {
        &self.base.failures
    }

    /// Why a secondary is not ready to take over, according to its script.
    pub(crate) fn not_ready(&self) -> Option<&String> {
        if self.role() != Role::Secondary || self.quorum.is_none() {
            return None;
        }
        self.base.not_ready.as_ref()
    }

    /// Why this node has not got the lease that it wants, or why a primary that holds the lease has not started the
    /// resource.
    pub(crate) fn why_waiting(&self, now: Instant) -> Option<String> {
        let quorum = self.quorum()?;
        if quorum.wants_lease() {
            return Some(quorum.why_no_lease(Some(now)));
        }
        let (RoleState::Primary(primary), None) = (&self.role_state, &self.base.shutdown) else { return None };
        let is_slow = now.since(quorum.began()) >= self.base.heartbeat();
        let is_in_role_hook = is_slow && matches!(self.base.worker.hooks().next(), Some(Hook::Role { .. }));
        primary.wait_reason().or(is_in_role_hook.then_some(ROLE_HOOK_RUNNING)).map(ToString::to_string)
    }

    /// The remotes, in the order of the configuration.
    #[must_use]
    pub fn remotes(&self, now: Instant) -> Vec<RemoteReport> {
        match (&self.quorum, &self.role_state) {
            (Some(quorum), _) => quorum.remotes(now, &self.base),
            (None, RoleState::Primary(primary)) => primary.remotes(),
            (None, RoleState::Secondary(secondary)) => secondary.remotes(&self.base.resource),
            (None, RoleState::LegacyWitness(polls)) => polls.reports(),
            (None, RoleState::Witness { .. } | RoleState::Init) => Vec::new(),
        }
    }
}
