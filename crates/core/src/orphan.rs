//! Decides what to do with an orphaned hook: a script process that a killed worker has left running.

use core::time::Duration;

use crate::config::Resource;
use crate::hooks::{Hook, KILL_GRACE, TERM_GRACE};

/// What to do with an orphaned hook now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// Wait for the process to exit.
    LetEnd,
    /// Send TERM, and wait.
    Terminate,
    /// Send KILL, and wait until the process is gone.
    Kill,
    /// Send KILL, and do not wait.
    KillAndGoOn,
}

/// What to do with an orphaned hook that was found `found_for` ago. `hook` is the name of its event.
pub fn treatment(hook: &str, in_haste: bool, resource: &Resource, found_for: Duration) -> Treatment {
    let is_stop = hook == Hook::Stop.name() || hook == Hook::Kill.name();
    let patience = match hook {
        // Do not wait for `stop`: a `kill` follows, which is quicker.
        _ if hook == Hook::Stop.name() && resource.kill_limit().is_some() => Duration::ZERO,
        // An interrupted stop would have to start over, and twice its time may be more than the lease has left.
        _ if is_stop => resource.last_budget(),
        // The resource must be stopped before the lease expires, so there is no time for a grace period.
        _ if in_haste => Duration::ZERO,
        _ => TERM_GRACE,
    };
    // Other hooks do no harm next to a `stop`, and with a lease there is no time to wait for them.
    let is_in_the_way = is_stop || hook == Hook::Start.name() || !in_haste;
    match found_for {
        _ if found_for < patience && is_stop => Treatment::LetEnd,
        _ if found_for < patience => Treatment::Terminate,
        _ if found_for < patience + KILL_GRACE && is_in_the_way => Treatment::Kill,
        _ => Treatment::KillAndGoOn,
    }
}

/// The longest time that a worker waits for orphaned hooks before it starts.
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
