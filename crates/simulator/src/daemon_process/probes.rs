//! The probes that a simulated daemon runs. They end with the daemon, as its helper process does. This module also
//! verifies that checks run only where the resource was started.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::health::{ProbeKind, ProbeOutcome, ProbeRun};
use hastmon_core::node::{Daemon, Input};
use hastmon_core::types::Role;

use crate::event_queue::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::probes::kind_of;
use crate::kernel::{Kernel, ProcessEvent};

#[derive(Debug, Default)]
pub(super) struct SimProbes(BTreeMap<u64, RunningProbe>);

#[derive(Debug)]
struct RunningProbe {
    run: ProbeRun,
    /// When the latest attempt began.
    began: Time,
    /// Whether the resource was stopped when the latest attempt began.
    found_stopped: bool,
}

impl SimProbes {
    pub(super) fn start(&mut self, kernel: &mut Kernel, pid: Pid, run: ProbeRun) {
        let id = run.id;
        let earlier = self.0.insert(id, RunningProbe { run, began: kernel.now, found_stopped: false });
        assert!(earlier.is_none(), "probe {id} is started twice");
        kernel.deliver_after(Duration::ZERO, pid, ProcessEvent::ProbeDue(id));
    }

    pub(super) fn stop(&mut self, id: u64) {
        assert!(self.0.remove(&id).is_some(), "probe {id} is stopped but does not run");
    }

    /// Begins an attempt, unless the probe has been stopped.
    pub(super) fn begin_attempt(&mut self, kernel: &mut Kernel, (host, pid): (HostId, Pid), core: &Daemon, id: u64) {
        let Some(probe) = self.0.get_mut(&id) else { return };
        let (now, resource) = (kernel.now, ResourceId::of(&probe.run.resource));
        if kind_of(&probe.run.probe) == ProbeKind::Check {
            let state = kernel.site_state((host, resource));
            let is_stopped = !state.runs && !state.has_crashed;
            // One attempt may overtake the report of a worker that has stopped the resource on its own.
            let stays_stopped = std::mem::replace(&mut probe.found_stopped, is_stopped) && is_stopped;
            if stays_stopped || core.resource(&probe.run.resource).is_none_or(|found| found.role() != Role::Primary) {
                let what = format!("a check runs on {host:?}, which does not run the resource");
                kernel.exclusion_of(resource).add_violation(now, what);
            }
        }
        probe.began = now;
        let (took, outcome) = kernel.attempt_probe((host, resource), &probe.run.probe);
        kernel.deliver_after(took, pid, ProcessEvent::ProbeEnded(resource, id, outcome));
    }

    /// Ends an attempt and schedules the next. The core also gets the outcome of a probe that it has just stopped.
    pub(super) fn end_attempt(
        &self,
        kernel: &mut Kernel,
        pid: Pid,
        (resource, id): (ResourceId, u64),
        mut outcome: ProbeOutcome,
    ) -> Input {
        if let Some(RunningProbe { run, began, .. }) = self.0.get(&id) {
            let took = kernel.now - *began;
            // An attempt during which hastmon itself was frozen says nothing about the target.
            if took > run.probe.timeout * 2 {
                outcome = ProbeOutcome::Skipped;
            }
            let period = if matches!(outcome, ProbeOutcome::Failed(_)) { run.retry } else { run.probe.interval };
            kernel.deliver_after(period.saturating_sub(took), pid, ProcessEvent::ProbeDue(id));
        }
        Input::ProbeOutcome { resource: resource.name(), id, outcome }
    }
}
