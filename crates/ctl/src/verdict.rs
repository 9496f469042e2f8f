//! Waits for the verdict that ends a command. `hastmon_cluster::verdict` decides it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::verdict::{self, Before, Verdict};
use hastmon_host::os::clock;
use hastmon_host::script::printable;

use super::forward::detail_of;
use super::waiting::Wait;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A longer wait is polled less often.
const SHORT_WAIT: Duration = Duration::from_secs(2);
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the local daemon may fail to answer, as during its restart.
pub(super) const DAEMON_TIME: Duration = Duration::from_secs(10);

/// Looks until there is a result. `least` is the operator's limit for a wait, where it is longer than the usual one.
pub(super) fn wait(name: &str, least: Duration, mut look: impl FnMut() -> Verdict) -> Result<(), String> {
    let (began, wait) = (clock::now(), Wait::new(format!("{name}: its state is not known yet")));
    // The time is added up for each limit, so that a long start does not use up the time of a short wait after it.
    let (mut lasted, mut looked_at) = (BTreeMap::<Duration, Duration>::new(), began);
    loop {
        let (limit, text) = match look() {
            Verdict::Passed => {
                wait.finish(name);
                return Ok(());
            }
            Verdict::Failed(why) => return Err(printable::line(&why)),
            Verdict::AwaitsOperator(why) => {
                log::warn!("{name} does not run, because {why}. Next: hastmonctl explain {name}");
                return Ok(());
            }
            Verdict::Pending(limit, text) => (limit, printable::line(&text)),
        };
        let sum = lasted.entry(limit).or_default();
        *sum += clock::now().since(std::mem::replace(&mut looked_at, clock::now()));
        if *sum >= limit.max(least) {
            return Err(format!("{text} (for {} s)", clock::now().since(began).as_secs()));
        }
        wait.set(format!("{name}: {text}"));
        let is_slow = clock::now().since(began) >= SHORT_WAIT;
        super::sleep(if is_slow { SLOW_POLL_INTERVAL } else { POLL_INTERVAL });
    }
}

/// The findings about a resource's servers, for [`of_primary`] after the command. `None` if it has no servers.
pub(super) fn before(control: &Path, name: &str) -> Option<Before> {
    detail_of(control, name).filter(|detail| detail.replication.is_some()).as_ref().map(Before::of)
}

/// Fails if the running server does worse in its checks than `before`.
pub(super) fn of_primary(control: &Path, name: &str, before: &Before) -> Result<(), String> {
    wait(name, Duration::ZERO, || match detail_of(control, name) {
        Some(detail) => verdict::of_primary(before, &detail),
        None => Verdict::Pending(DAEMON_TIME, "the daemon does not answer".into()),
    })
}
