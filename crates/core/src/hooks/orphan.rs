//! Decides what to do with an orphaned hook: a script process that a killed worker has left running.

use core::time::Duration;

use crate::config::Resource;
use crate::hooks::{Hook, KILL_GRACE, TERM_GRACE};

/// What to do with an orphaned hook now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrphanAction {
    /// Wait for the process to exit.
    Wait,
    /// Send TERM, and wait.
    Terminate,
    /// Send KILL, and wait until the process is gone.
    Kill,
    /// Send KILL, and do not wait.
    KillAndContinue,
}

/// What to do with an orphaned hook that was found `found_for` ago. `hook` is the name of its event.
pub fn orphan_action(hook: &str, uses_lease: bool, resource: &Resource, found_for: Duration) -> OrphanAction {
    let is_stop = hook == Hook::Stop.name() || hook == Hook::Kill.name();
    let grace = match hook {
        // Do not wait for `stop`: a `kill` follows, which is quicker.
        _ if hook == Hook::Stop.name() && resource.kill_limit().is_some() => Duration::ZERO,
        // An interrupted stop would have to start over, and twice its time may be more than the lease has left.
        _ if is_stop => resource.stop_budget(),
        // The resource must be stopped before the lease expires, so there is no time for a grace period.
        _ if uses_lease => Duration::ZERO,
        _ => TERM_GRACE,
    };
    // Other hooks do no harm next to a `stop`, and with a lease there is no time to wait for them.
    let must_wait = is_stop || hook == Hook::Start.name() || !uses_lease;
    match found_for {
        _ if found_for < grace && is_stop => OrphanAction::Wait,
        _ if found_for < grace => OrphanAction::Terminate,
        _ if found_for < grace + KILL_GRACE && must_wait => OrphanAction::Kill,
        _ => OrphanAction::KillAndContinue,
    }
}

/// The longest time that a worker waits for orphaned hooks before it starts.
pub fn max_orphan_wait(resource: &Resource) -> Duration {
    resource.stop_budget().max(TERM_GRACE) + KILL_GRACE
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Role;

    const STOP: Duration = Duration::from_secs(5);

    fn resource(stop: Duration, kill: Option<Duration>) -> Resource {
        let resource = crate::testing::role_setup(Role::Primary, "").resource;
        Resource { stop_timeout: stop, kill_timeout: kill, ..*resource }
    }

    fn steps(hook: &str, uses_lease: bool) -> [OrphanAction; 6] {
        let milliseconds = [0, 1_999, 2_000, 4_999, 5_000, 7_000];
        milliseconds.map(|after| orphan_action(hook, uses_lease, &resource(STOP, None), Duration::from_millis(after)))
    }

    #[test]
    fn orphaned_stop_is_not_awaited_if_kill_is_supported() {
        let resource = resource(STOP * 20, Some(STOP));
        assert_eq!(orphan_action("stop", true, &resource, Duration::ZERO), OrphanAction::Kill);
        assert_eq!(orphan_action("kill", true, &resource, Duration::ZERO), OrphanAction::Wait);
    }

    #[test]
    fn each_orphaned_hook_is_terminated_in_time() {
        use OrphanAction::{Kill, KillAndContinue, Terminate, Wait};
        for uses_lease in [false, true] {
            assert_eq!(steps("stop", uses_lease), [Wait, Wait, Wait, Wait, Kill, KillAndContinue]);
        }
        assert_eq!(
            steps("start", true),
            [Kill, Kill, KillAndContinue, KillAndContinue, KillAndContinue, KillAndContinue]
        );
        assert_eq!(steps("status", true), [KillAndContinue; 6]);
        for hook in ["start", "status", "role"] {
            assert_eq!(
                steps(hook, false),
                [Terminate, Terminate, Kill, KillAndContinue, KillAndContinue, KillAndContinue],
                "{hook}"
            );
        }
    }

    #[test]
    fn no_wait_exceeds_the_stated_maximum() {
        for hook in ["start", "stop", "status"] {
            for uses_lease in [false, true] {
                for stop in [Duration::from_millis(10), STOP] {
                    let resource = resource(stop, None);
                    let longest = max_orphan_wait(&resource);
                    assert_eq!(orphan_action(hook, uses_lease, &resource, longest), OrphanAction::KillAndContinue);
                }
            }
        }
    }
}
