//! The simulated targets of health probes: what one attempt finds on a host, and how long it takes.

use std::time::Duration;

use hastmon_core::config::{Probe, ProbeTarget};
use hastmon_core::health::{ProbeKind, ProbeOutcome};

use crate::kernel::Kernel;
use crate::kernel::ids::Site;

/// How long a target takes to answer.
const ANSWER_TIME: (Duration, Duration) = (Duration::from_micros(100), Duration::from_millis(5));

/// How the target of a probe behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TargetBehaviour {
    #[default]
    Works,
    /// The target answers with an error.
    Fails,
    /// The target does not answer, so each attempt times out.
    Silent,
    /// This percentage of the attempts fails.
    Flaps(u64),
    /// No attempt can be made, for example because the host is out of file descriptors.
    Untestable,
}

/// The behaviour of the targets on one host. It survives a power loss.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Targets {
    check: TargetBehaviour,
    requirement: TargetBehaviour,
}

impl Targets {
    pub(crate) const fn of(&mut self, kind: ProbeKind) -> &mut TargetBehaviour {
        match kind {
            ProbeKind::Check => &mut self.check,
            ProbeKind::Require => &mut self.requirement,
        }
    }
}

/// In simulated clusters, all checks and no requirements use HTTP.
pub(crate) const fn kind_of(probe: &Probe) -> ProbeKind {
    if matches!(probe.target, ProbeTarget::Http(_)) { ProbeKind::Check } else { ProbeKind::Require }
}

impl Kernel {
    /// Makes one attempt. Returns its duration and its outcome.
    pub(crate) fn attempt_probe(&mut self, site: Site, probe: &Probe) -> (Duration, ProbeOutcome) {
        self.probe_attempts += 1;
        let (kind, took) = (kind_of(probe), self.rng.between(ANSWER_TIME));
        let failed = |why: &str| ProbeOutcome::Failed(why.to_string());
        let behaviour = *self.host_mut(site.0).targets.of(kind);
        let (is_check, state) = (kind == ProbeKind::Check, self.site_state(site));
        let (is_down, is_hung) = (is_check && !state.runs, is_check && state.is_hung);
        match behaviour {
            TargetBehaviour::Untestable => (took, ProbeOutcome::Skipped),
            _ if is_down => (took, failed("connection refused")),
            _ if is_hung => (probe.timeout, failed("timed out")),
            TargetBehaviour::Silent => (probe.timeout, failed("timed out")),
            TargetBehaviour::Fails => (took, failed("an error")),
            TargetBehaviour::Flaps(percent) if self.rng.percent(percent) => (took, failed("an occasional error")),
            TargetBehaviour::Flaps(_) | TargetBehaviour::Works => (took, ProbeOutcome::Passed),
        }
    }

    /// Makes a running service hang until it is stopped.
    pub(crate) fn hang_service(&mut self, site: Site) {
        let state = self.site_state_mut(site);
        state.is_hung = state.runs;
    }

    /// Makes a running service exit by itself.
    pub(crate) fn crash_service(&mut self, site: Site) {
        let state = self.site_state_mut(site);
        state.has_crashed |= state.runs;
        self.set_runs(site, false, "it died");
    }
}
