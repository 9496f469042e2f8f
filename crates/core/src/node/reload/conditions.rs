//! Reports the state of each resource to `apply`.

use alloc::string::ToString as _;

use crate::config::DEFAULT_START_TIMEOUT;
use crate::hooks::Hook;
use crate::hooks::failures::Failure;
use crate::node::Daemon;
use crate::report::status::detail;
use crate::resource::Supervisor;
use crate::role::RoleMachine;
use crate::rollout::{Condition, Conditions};
use crate::time::Instant;

impl Daemon {
    /// The state of each resource in the configuration.
    pub fn conditions(&self, now: Instant) -> Conditions {
        let is_definite =
            |it: &&Failure| it.is_unexpected_exit || (it.hook != Hook::Status && !it.outcome.is_success());
        let condition = |of: &Supervisor| Condition {
            is_busy: of.role_machine().is_some_and(RoleMachine::is_starting_or_stopping),
            failure: of.failures(now).find(is_definite).map(|it| it.with_last_line(of.program()).to_string()),
            heartbeat: of.settings().heartbeat_interval,
            start_time: Some(of.settings().start_timeout).filter(|time| *time != DEFAULT_START_TIMEOUT),
            ..Condition::of(&detail(now, of, None))
        };
        self.resources
            .iter()
            .filter(|of| !of.is_leaving())
            .map(|of| (of.settings().name.clone(), condition(of)))
            .collect()
    }
}
