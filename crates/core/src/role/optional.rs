//! Starts failed optional parts again, and reports them. The resource counts as running all the time.

use alloc::boxed::Box;
use alloc::vec::Vec;

use hastmon_replica::message::Message;

use super::RoleMachine;
use crate::config::part_output::PartReport;
use crate::config::{AddressChange, Part};
use crate::event::Event;
use crate::hooks::failures::part_message;
use crate::hooks::{FinishedHook, Hook};
use crate::time::{Duration, Instant};
use crate::types::State;
use crate::worker::protocol::WorkerCommand;

/// The first start follows a failure at once, and the second after this time. The delay then doubles.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// The limit of that doubling, and so the longest wait after the cause was removed.
const MAX_DELAY: Duration = Duration::from_secs(15);
/// An outage is over when no optional part has failed for this time. A part in a crash loop thus causes one alert.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

/// A period in which optional parts fail.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// The latest line of `status` about each part that has failed, and its time.
    faults: Vec<(Part, PartReport, Instant)>,
    next_start: Instant,
    delay: Duration,
    is_starting: bool,
}

impl RoleMachine {
    /// The optional parts that the last `status` reported, each with its line.
    fn failed_optional_parts(&self) -> Vec<(Part, PartReport)> {
        let mut failed = Vec::new();
        for line in self.base.failures.warnings() {
            if let Some(part) = line.optional_part_in(&self.base.resource.exec) {
                failed.push((part.clone(), line.clone()));
            }
        }
        failed
    }

    /// Describes the optional parts that are down, or were a moment ago.
    pub(crate) fn optional_problem(&self) -> Option<Message> {
        let describe = |(_, line, _): &(Part, PartReport, Instant)| {
            let text = part_message(&self.base.resource.exec, line);
            if self.base.failures.warnings().contains(line) { text } else { text + " (it was started again)" }
        };
        Message::join(self.optional.as_ref()?.faults.iter().map(describe))
    }

    /// Returns whether the hook was a start of optional parts, whose result says nothing about the resource.
    pub(super) fn on_optional_hook(&mut self, finished: &FinishedHook) -> bool {
        let Some(outage) = self.optional.as_mut().filter(|outage| outage.is_starting) else { return false };
        let is_start = finished.hook == Hook::Start;
        outage.is_starting = !is_start && !finished.hook.is_stop();
        if is_start && self.base.shutdown.is_none() {
            self.base.run_hook(Hook::Status, "start has ended");
        }
        is_start
    }

    /// Records the failed optional parts, and starts them when that is due.
    pub(super) fn check_optional_parts(&mut self) {
        let (now, failed) = (self.now, self.failed_optional_parts());
        if (failed.is_empty() && self.optional.is_none()) || !self.is_active_primary() || self.base.is_busy() {
            return;
        }
        let mut outage = self.optional.take().unwrap_or_default();
        outage.is_starting = false;
        outage.faults.retain(|(_, line, at)| {
            now.since(*at) < RECOVERY_TIME && line.optional_part_in(&self.base.resource.exec).is_some()
        });
        for (part, line) in &failed {
            if let Some(known) = outage.faults.iter_mut().find(|(known, ..)| known == part) {
                (known.1, known.2) = (line.clone(), now);
            } else {
                self.base.event(Event::OptionalPartFailed { why: line.text.clone() });
                outage.faults.push((part.clone(), line.clone(), now));
            }
        }
        let has_lease = self.quorum.is_none() || self.base.worker.may_start(now);
        // The checks of a stack that is starting may pass only once its other containers run.
        let is_up = self.base.state == State::Run
            || (self.base.state == State::Starting && self.base.failures.has_starting_stack());
        let is_free = is_up && !self.base.is_paused() && !self.base.is_handing_over;
        if !failed.is_empty() && has_lease && is_free && now >= outage.next_start {
            outage.delay = (outage.delay * 2).clamp(FIRST_DELAY, MAX_DELAY);
            (outage.next_start, outage.is_starting) = (now + outage.delay, true);
            let added = failed.into_iter().map(|(part, _)| part).collect();
            self.base
                .worker
                .send(WorkerCommand::ChangeAddresses(Box::new(AddressChange { removed: Vec::new(), added })));
        }
        self.optional = Some(outage).filter(|outage| !outage.faults.is_empty());
    }
}
