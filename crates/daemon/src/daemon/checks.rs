//! Repeats the checks whose findings only warn, and gives those to the core. The checks of the parts and of the state
//! directory are elsewhere, because they decide whether a node takes over or votes.

pub(super) mod fence_agents;
pub(super) mod next_start;
pub(super) mod schedule;

use std::time::Duration;

use hastmon_core::node::Input;
use hastmon_host::os::clock;
use hastmon_replica::finding::{Finding, Source};
use tokio::sync::mpsc;

use self::schedule::{Pace, Schedule};
use super::LoopEvent;

/// Runs `check` for ever. It returns its findings and the work that they have caused, or `None` if it could not run.
/// `on_new` gets each finding once.
async fn repeat(
    (source, pace): (Source, Pace),
    to_loop: mpsc::Sender<LoopEvent>,
    check: impl AsyncFn() -> Option<(Vec<Finding>, Duration)>,
    on_new: impl Fn(&Finding),
) {
    // The core may still have the findings of an earlier configuration.
    let (mut schedule, mut had_findings) = (Schedule::new(clock::now(), pace), true);
    loop {
        tokio::time::sleep(schedule.due().map_or(Duration::ZERO, |due| due.since(clock::now()))).await;
        let outcome = check().await;
        let is_complete = outcome.is_some();
        let (found, work) = outcome.unwrap_or_default();
        schedule.on_checked(clock::now(), work, found, is_complete).iter().for_each(&on_new);
        let findings = schedule.reported().to_vec();
        // Findings are repeated for the sake of added resources.
        if std::mem::replace(&mut had_findings, !findings.is_empty()) || had_findings {
            let _ = to_loop.send(LoopEvent::Input(Input::Checked(source.clone(), findings))).await;
        }
    }
}
