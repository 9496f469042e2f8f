//! What becomes of a call of the script that a guardian which was killed has left running.

use core::time::Duration;

use crate::config::Resource;
use crate::hooks::{Hook, KILL_GRACE, TERM_GRACE};

/// What to do with it at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Wait for its end.
    LetEnd,
    /// Ask it to end, and wait.
    Terminate,
    /// KILL it, and wait until it is gone.
    Kill,
    /// KILL it, and wait no longer.
    KillAndGoOn,
}

/// What to do with an orphan, `found_for` after it was found; `hook` is the event it was called for, by name.
pub fn treatment(hook: &str, in_haste: bool, resource: &Resource, found_for: Duration) -> Treatment {
    let is_stop = hook == Hook::Stop.name() || hook == Hook::Kill.name();
    let patience = match hook {
        // A `kill` follows, which is quicker.
        _ if hook == Hook::Stop.name() && resource.kill_limit().is_some() => Duration::ZERO,
        // Cut short, it would have to begin again, and twice its time may be more than is left of the lease.
        _ if is_stop => resource.last_budget(),
        // What runs must be stopped before the lease is over: there is no time to be gentle.
        _ if in_haste => Duration::ZERO,
        _ => TERM_GRACE,
    };
    // The others do no harm beside a `stop`, for which there is no time to lose with the lease.
    let is_in_the_way = is_stop || hook == Hook::Start.name() || !in_haste;
    match found_for {
        _ if found_for < patience && is_stop => Treatment::LetEnd,
        _ if found_for < patience => Treatment::Terminate,
        _ if found_for < patience + KILL_GRACE && is_in_the_way => Treatment::Kill,
        _ => Treatment::KillAndGoOn,
    }
}

/// The longest that a guardian waits for orphans before it begins.
pub fn longest_wait(resource: &Resource) -> Duration {
    resource.last_budget().max(TERM_GRACE) + KILL_GRACE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Role;

    const STOP: Duration = Duration::from_secs(5);

    fn resource(stop: Duration, kill: Option<Duration>) -> Resource {
        let resource = crate::testing::assignment(Role::Primary, "").resource;
        Resource { stop_timeout: stop, kill_timeout: kill, ..*resource }
    }

    fn steps(hook: &str, in_haste: bool) -> [Treatment; 6] {
        let milliseconds = [0, 1_999, 2_000, 4_999, 5_000, 7_000];
        milliseconds.map(|after| treatment(hook, in_haste, &resource(STOP, None), Duration::from_millis(after)))
    }

    #[test]
    fn a_stop_is_not_waited_for_where_a_kill_can_follow() {
        let resource = resource(STOP * 20, Some(STOP));
        assert_eq!(treatment("stop", true, &resource, Duration::ZERO), Treatment::Kill);
        assert_eq!(treatment("kill", true, &resource, Duration::ZERO), Treatment::LetEnd);
    }

    #[test]
    fn each_orphan_has_its_end_in_time() {
        use Treatment::{Kill, KillAndGoOn, LetEnd, Terminate};
        for in_haste in [false, true] {
            assert_eq!(steps("stop", in_haste), [LetEnd, LetEnd, LetEnd, LetEnd, Kill, KillAndGoOn]);
        }
        assert_eq!(steps("start", true), [Kill, Kill, KillAndGoOn, KillAndGoOn, KillAndGoOn, KillAndGoOn]);
        assert_eq!(steps("status", true), [KillAndGoOn; 6]);
        for hook in ["start", "status", "role"] {
            assert_eq!(
                steps(hook, false),
                [Terminate, Terminate, Kill, KillAndGoOn, KillAndGoOn, KillAndGoOn],
                "{hook}"
            );
        }
    }

    #[test]
    fn nobody_waits_longer_than_is_said() {
        for hook in ["start", "stop", "status"] {
            for in_haste in [false, true] {
                for stop in [Duration::from_millis(10), STOP] {
                    let resource = resource(stop, None);
                    let longest = longest_wait(&resource);
                    assert_eq!(treatment(hook, in_haste, &resource, longest), Treatment::KillAndGoOn);
                }
            }
        }
    }
}
