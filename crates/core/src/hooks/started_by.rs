//! The script or parts that started a resource and can stop it. They are remembered separately from the configuration:
//! a different script would not find what this one started, and the timeouts of a later configuration may not suit it.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::{Program, Resource, StopDefaults};
use crate::hooks::{HookTimeouts, migrate};
use crate::time::Duration;

/// Prefix of the last line, which lists the timeouts of `start`, `stop`, `status`, the other hooks and, if supported,
/// `kill`.
const TIMEOUTS_PREFIX: &str = "\nlimits_ms";

/// The script or parts that started a resource, with the timeouts that were configured for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedBy {
    /// The script or parts that ran `start`.
    pub exec: Program,
    /// The hook timeouts. `None` if they are unknown.
    #[serde(rename = "limits")]
    pub timeouts: Option<HookTimeouts>,
}

impl StartedBy {
    /// The program and timeouts with which a worker starts `resource`.
    pub fn of(resource: &Resource) -> Self {
        Self { exec: resource.exec.clone(), timeouts: Some(HookTimeouts::of(resource)) }
    }

    /// The configuration to use for this program: `current`, but with the recorded program and timeouts if `current`
    /// names a different program. The stop budget is at least that of `current`, because the hardware watchdog's
    /// timeout is based on it.
    pub(crate) fn settings<'a>(&self, current: &'a Resource) -> Cow<'a, Resource> {
        if self.exec == current.exec {
            return Cow::Borrowed(current);
        }
        let mut own = self.applied_to(current);
        let last = own.kill_timeout.as_mut().or(own.stop_defaults.kill.as_mut()).unwrap_or(&mut own.stop_timeout);
        *last = current.stop_budget().max(*last);
        Cow::Owned(own)
    }

    /// A copy of `other` with this program and its timeouts. A script is called with `kill` only if its own
    /// configuration declared support for it: any other script would report success and stop nothing.
    pub(crate) fn applied_to(&self, other: &Resource) -> Resource {
        let other = other.without_stop_defaults();
        let limits = self.timeouts.unwrap_or_else(|| migrate::timeouts(&self.exec, &other));
        Resource {
            exec: self.exec.clone(),
            start_timeout: limits.start,
            stop_timeout: limits.stop,
            kill_timeout: limits.kill,
            status_timeout: limits.status,
            hook_timeout: limits.other,
            stop_defaults: limits.defaults,
            ..other
        }
    }

    /// Removes the `kill` timeout, for cases in which there is always time for a clean `stop`.
    #[must_use]
    pub(crate) fn without_kill(self) -> Self {
        let without = |limits: HookTimeouts| HookTimeouts {
            kill: None,
            defaults: StopDefaults { kill: None, ..limits.defaults },
            ..limits
        };
        Self { timeouts: self.timeouts.map(without), ..self }
    }

    /// Formats the value for hastmon's state files. `None` if an argument contains a line break.
    pub(crate) fn lines(&self) -> Option<String> {
        let exec = self.exec.lines()?;
        let Some(HookTimeouts { start, stop, kill, status, other, defaults }) = self.timeouts else {
            return Some(exec);
        };
        // The format cannot express a `kill` that scripts do not know. Their `stop` must then fit into the time for
        // that.
        let stop = defaults.kill.filter(|_| kill.is_none()).unwrap_or(stop);
        let all = [start, stop, status, other].into_iter().chain(kill);
        Some(all.fold(exec + TIMEOUTS_PREFIX, |text, limit| format!("{text} {}", limit.as_nanos().div_ceil(1_000_000))))
    }

    /// Parses the output of [`lines`](Self::lines).
    pub(crate) fn from_lines(lines: &str) -> Option<Self> {
        let Some((exec, limits)) = lines.rsplit_once(TIMEOUTS_PREFIX) else {
            return Some(Self { exec: Program::from_lines(lines)?, timeouts: None });
        };
        let limits = limits.split_whitespace().map(|ms| ms.parse().ok().map(Duration::from_millis));
        let [start, stop, status, other, ref kill @ ..] = limits.collect::<Option<Vec<_>>>()?[..] else { return None };
        let limits =
            HookTimeouts { start, stop, kill: kill.first().copied(), status, other, defaults: StopDefaults::default() };
        Some(Self { exec: Program::from_lines(exec)?, timeouts: Some(limits) })
    }
}

/// A script whose timeouts are unknown.
impl From<&str> for StartedBy {
    fn from(path: &str) -> Self {
        Self { exec: path.into(), timeouts: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::lease::lease_config;
    use crate::testing::ms;

    fn resource(exec: &str, inside: &str) -> Resource {
        Resource { exec: exec.into(), ..lease_config(&["b"], "", inside).resources.remove(0) }
    }

    #[test]
    fn text_round_trips() {
        let knows_kill = StartedBy::of(&resource("/srv/my web", "kill_timeout 333ms"));
        assert_eq!(knows_kill.lines().unwrap(), "exec \"/srv/my web\"\nlimits_ms 60000 60000 5000 20000 333");
        for started in [knows_kill.clone(), knows_kill.without_kill(), "/srv/web".into()] {
            assert_eq!(StartedBy::from_lines(&started.lines().unwrap()), Some(started));
        }
        assert_eq!(StartedBy::from_lines("exec /srv/web\nlimits_ms 1 2 3"), None);
        assert_eq!(StartedBy::from_lines("exec /srv/web\nlimits_ms 1 2 3 soon"), None);
    }

    #[test]
    fn previous_script_keeps_its_own_timeouts() {
        let current = resource("/new", "kill_timeout 200ms");
        for inside in ["stop_timeout 20 kill_timeout 1", "stop_timeout 3"] {
            let old = resource("/old", inside);
            assert_eq!(HookTimeouts::of(&StartedBy::of(&old).settings(&current)), HookTimeouts::of(&old));
        }
        assert_eq!(
            *StartedBy::of(&resource("/new", "stop_timeout 3")).settings(&current),
            current,
            "that is its own now"
        );
        let quick = StartedBy::of(&resource("/old", "stop_timeout 100ms"));
        assert_eq!(quick.settings(&current).stop_budget(), current.stop_budget());
    }

    #[test]
    fn without_recorded_timeouts_only_parts_are_killed() {
        let current = resource("/new", "kill_timeout 200ms");
        let kill = |lines| StartedBy::from_lines(lines).unwrap().settings(&current).kill_timeout;
        assert_eq!([kill("exec /old"), kill("address 192.0.2.9/24")], [None, Some(ms(200))]);
    }
}
