//! How the parts process stops a resource: the options that the worker passes to it, and the time that each part gets.

use std::sync::mpsc;
use std::time::Duration;

use hastmon_core::config::StopDefaults;
use hastmon_part::sequence::ending::{Ending, end};
use hastmon_part::sequence::{self, Named};
use rustix::process::{Signal, kill_current_process_group};
use serde::{Deserialize, Serialize};

/// Time beyond the limits of all parts, in which a part can still report why it failed.
const REPORT_TIME: Duration = Duration::from_secs(5);

/// What the parts process needs to know beside the event and its time limit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct StopOptions {
    /// No other node is about to start the resource, and this is not a retry.
    pub is_planned: bool,
    pub defaults: StopDefaults,
}

/// Stops all parts, which share `within`. If agents set their own limits, each other part gets `within` for itself.
/// A stop without options is a test run.
pub(super) fn stop(parts: &[Named], within: Duration, options: Option<StopOptions>) -> Result<(), Vec<String>> {
    let Some(least) = options.and_then(|options| options.defaults.least_for_agent) else {
        let is_urgent = options.is_some_and(|options| !options.is_planned);
        return end(parts, within, if is_urgent { Ending::Urgent } else { Ending::Planned });
    };
    let limit = |named: &Named| named.part.advised_stop().map_or(within, |advised| advised.max(least));
    let limits: Vec<Duration> = parts.iter().map(limit).collect();
    abort_after(limits.iter().fold(REPORT_TIME, |sum, limit| sum.saturating_add(*limit)));
    sequence::stop_each(parts, &limits)
}

/// Kills this call and its children after `limit`. The worker does not know what the agents advise, and would wait much
/// longer for a part that hangs.
fn abort_after(limit: Duration) {
    let abort = move || {
        // Nothing is ever sent, so this waits for the whole limit.
        let (_sender, receiver) = mpsc::channel::<()>();
        let _ = receiver.recv_timeout(limit);
        println!("the parts have not stopped within {} s: set stop_timeout if they need longer", limit.as_secs());
        let _ = kill_current_process_group(Signal::KILL);
    };
    // Without the thread, the worker's limit still applies.
    let _ = crate::os::thread::spawn("stop limit", abort);
}
