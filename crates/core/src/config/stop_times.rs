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
pub(crate) const LONGEST_ADVISED_STOP: Duration = Duration::from_secs(3600);

/// Defaults for a resource made of parts that has no `stop_timeout`. Workers of earlier releases ignore them, and use
/// the limits beside them.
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
    pub(crate) const fn is_unused(&self) -> bool {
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
        // With a `kill_timeout`, a worker of an earlier release would call scripts with `kill`.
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

    /// The same resource without [`StopDefaults`], as earlier releases read the same file. It has the same
    /// [`stop_budget`](Self::stop_budget).
    pub(crate) fn without_stop_defaults(&self) -> Self {
        Self {
            stop_timeout: self.stop_defaults.kill.unwrap_or(self.stop_timeout),
            kill_timeout: self.kill_timeout.filter(|_| self.promises_kill()),
            stop_defaults: StopDefaults::default(),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::config::{NodeName, load};
    use crate::hooks::started_by::StartedBy;
    use crate::hooks::{Hook, HookTimeouts};
    use crate::lease::LeaseTerms;
    use crate::lease::timing;
    use crate::testing::s;

    const DISK: &str = "filesystem /dev/sdb /srv";
    const AGENT: &str = "ocf heartbeat:pgsql";
    const MIX: &str = "filesystem /dev/sdb /srv\nunit db\nexec /check";

    fn read(text: &str) -> Resource {
        load(text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0)
    }

    fn text(lines: &str) -> alloc::string::String {
        format!("node a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nresource r {{\n{lines}\n}}")
    }

    fn resource(lines: &str) -> Resource {
        read(&text(lines))
    }

    #[test]
    fn parts_get_a_minute_to_stop_and_the_hold_stays_short() {
        for lines in [DISK, AGENT, MIX] {
            let resource = resource(lines);
            let limits = HookTimeouts::of(&resource);
            assert_eq!((limits.for_hook(Hook::Stop), limits.for_hook(Hook::Kill)), (s(60), s(1)), "{lines}");
            assert_eq!(timing::terms(&resource), LeaseTerms::with_stop(s(3), s(1)), "{lines}");
        }
    }

    #[test]
    fn scripts_and_explicit_limits_get_no_defaults() {
        for (lines, stop) in [("exec /x".into(), s(1)), (format!("{AGENT}\nstop_timeout 9"), s(9))] {
            let resource = resource(&lines);
            assert_eq!((resource.longest_stop(), resource.kill_limit(), resource.stop_budget()), (stop, None, stop));
        }
    }

    #[test]
    fn only_agents_may_stop_for_longer_than_a_minute() {
        let longest = [DISK, AGENT, "ocf a:b\nkill_timeout 2"].map(|lines| resource(lines).longest_stop());
        assert_eq!(longest, [s(60), LONGEST_ADVISED_STOP, LONGEST_ADVISED_STOP]);
    }

    #[test]
    fn peers_see_the_values_of_earlier_releases() {
        for lines in [DISK, AGENT, MIX] {
            assert_eq!(resource(lines).shared, resource(&format!("{lines}\nstop_timeout 1")).shared, "{lines}");
        }
    }

    #[test]
    fn nothing_tells_an_earlier_release_that_a_script_knows_kill() {
        let resource = resource(MIX);
        assert_eq!(resource.kill_timeout, None);
        let noted = StartedBy::from_lines(&StartedBy::of(&resource).lines().unwrap()).unwrap().applied_to(&resource);
        assert_eq!((noted.kill_limit(), noted.stop_budget()), (None, s(1)));
    }

    #[test]
    fn replaced_parts_keep_their_defaults_until_they_are_stopped() {
        let old = resource("ocf a:b\nexec /check");
        let today = resource("exec /new");
        assert_eq!(HookTimeouts::of(&StartedBy::of(&old).settings(&today)), HookTimeouts::of(&old));
    }

    #[test]
    fn a_dump_reads_back_with_the_same_defaults() {
        for lines in [DISK, AGENT, MIX, "ocf a:b\nkill_timeout 2"] {
            let config = load(&text(lines), &NodeName::new("a").unwrap()).config.unwrap();
            assert_eq!(HookTimeouts::of(&read(&config.dump())), HookTimeouts::of(&resource(lines)), "{lines}");
        }
    }

    #[test]
    fn parts_with_a_check_can_be_killed_despite_an_explicit_stop_timeout() {
        let parts = format!("{DISK}\nunit db\nstop_timeout 60");
        let [plain, checked] =
            [parts.clone(), format!("{parts}\ncheck tcp://127.0.0.1:5432")].map(|lines| read(&text(&lines)));
        assert_eq!((plain.kill_limit(), checked.kill_limit()), (None, Some(s(60))));
        assert_eq!(timing::terms(&plain).hold(), timing::terms(&checked).hold());
    }
}
