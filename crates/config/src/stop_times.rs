//! The time limits of `stop` and `kill`, and their defaults.
//!
//! A planned stop runs while the lease is renewed, so it can take long. Only the time to end a resource after its lease
//! is over delays a takeover.

use serde::{Deserialize, Serialize};

use super::limits::{CLEAN_STOP_TIMEOUT, KILL_TIMEOUT_DIVISOR, MIN_DEFAULT_KILL_TIMEOUT};
use super::program::{Part, Program};
use super::{Probe, Resource};
use crate::time::Duration;

/// The longest `stop` of a resource whose agents set their own limits. Twice the longest advice in the resource-agents
/// package.
pub const LONGEST_ADVISED_STOP: Duration = Duration::from_secs(3600);

/// Defaults for a resource made of parts that has no `stop_timeout`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopDefaults {
    /// The time limit of `kill` where no `kill_timeout` is set and some part cannot be ended at once. Scripts among the
    /// parts have not declared that they know `kill`, so they are called with `stop`.
    pub kill: Option<Duration>,
    /// Set if each OCF agent gets the stop timeout from its metadata, but at least this long. Each other part then gets
    /// `stop_timeout`.
    pub least_for_agent: Option<Duration>,
}

impl StopDefaults {
    /// Whether no default applies.
    pub const fn is_unused(&self) -> bool {
        self.kill.is_none() && self.least_for_agent.is_none()
    }
}

/// The limits of `stop` and `kill`, from the values that the file sets.
pub(super) fn resolve(
    exec: &Program,
    (stop, kill): (Option<Duration>, Option<Duration>),
    heartbeat: Duration,
) -> (Duration, Option<Duration>, StopDefaults) {
    let ends_at_once = exec.can_kill_at_once();
    let stop_or = |default| stop.unwrap_or(default);
    let Program::Parts(parts) = exec else {
        return (stop_or(if kill.is_some() { CLEAN_STOP_TIMEOUT } else { heartbeat }), kill, StopDefaults::default());
    };
    let stop_timeout =
        stop_or(parts.iter().map(|part| part.properties().stop_timeout).max().unwrap_or(CLEAN_STOP_TIMEOUT));
    let has_agent = parts.iter().any(|part| matches!(part, Part::Ocf { .. }));
    let least_for_agent = if kill.is_some() { CLEAN_STOP_TIMEOUT } else { heartbeat };
    let defaults = StopDefaults {
        kill: (stop.is_none() && kill.is_none() && !ends_at_once).then_some(heartbeat),
        least_for_agent: (stop.is_none() && has_agent).then_some(least_for_agent),
    };
    let default_kill = if ends_at_once {
        Some(default_kill_timeout(heartbeat).min(stop_timeout))
    } else {
        // A `kill_timeout` says that the scripts know `kill`.
        defaults.kill.filter(|_| exec.scripts().next().is_none())
    };
    (stop_timeout, kill.or(default_kill), defaults)
}

/// The limit of `kill` for a resource that would otherwise only be stopped. A service that has failed its check must
/// not use up `stop_timeout`, and all built-in parts know `kill`. With the same limit, a failover takes no longer.
pub(super) fn kill_for_checks(exec: &Program, checks: &[Probe], stop_timeout: Duration) -> Option<Duration> {
    (!checks.is_empty() && exec.scripts().next().is_none()).then_some(stop_timeout)
}

/// Rounded to milliseconds, so that it can be written in a file.
fn default_kill_timeout(heartbeat: Duration) -> Duration {
    let ms = u64::try_from((heartbeat / KILL_TIMEOUT_DIVISOR).as_millis()).unwrap_or(u64::MAX);
    Duration::from_millis(ms).max(MIN_DEFAULT_KILL_TIMEOUT)
}

impl Resource {
    /// The time limit of `kill`, set or by default. `None` if the resource can only be stopped.
    pub fn kill_limit(&self) -> Option<Duration> {
        self.kill_timeout.or(self.stop_defaults.kill)
    }

    /// Whether the resource is known to end within the time limit of `kill`: the file says so, or all parts can be
    /// ended at once.
    pub const fn promises_kill(&self) -> bool {
        self.kill_timeout.is_some() && self.stop_defaults.kill.is_none()
    }

    /// The longest that a planned `stop` can take, whatever agents advise.
    pub const fn longest_stop(&self) -> Duration {
        if self.stop_defaults.least_for_agent.is_some() { LONGEST_ADVISED_STOP } else { self.stop_timeout }
    }

    /// The same resource without [`StopDefaults`]. It has the same [`stop_budget`](Self::stop_budget).
    pub fn without_stop_defaults(&self) -> Self {
        Self {
            stop_timeout: self.stop_defaults.kill.unwrap_or(self.stop_timeout),
            kill_timeout: self.kill_timeout.filter(|_| self.promises_kill()),
            stop_defaults: StopDefaults::default(),
            ..self.clone()
        }
    }
}
