//! Random `check` and `require` lines, and faults of their targets. They are chosen independently of the other faults
//! of a random run and overlap with them. This module only chooses; it does not check the result.

use std::time::Duration;

use hastmon_core::config::CheckFailure;
use hastmon_core::health::ProbeKind;

use crate::event_queue::Time;
use crate::kernel::faults::Fault;
use crate::kernel::ids::HostId;
use crate::kernel::probes::TargetBehaviour;
use crate::rng::Rng;

/// The percentage of steps of a random run that add such a fault.
const PERCENT: u64 = 45;
/// The longest fault, in heartbeats. The faults of a run end before it is checked for recovery.
const MAX_BEATS: u32 = 19;
/// The interval of a probe whose line does not set one.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// The probes of one run, and the generator for their faults.
#[derive(Debug)]
pub(crate) struct ProbeFaults {
    rng: Rng,
    kinds: &'static [ProbeKind],
    pub(crate) policy: CheckFailure,
}

impl ProbeFaults {
    pub(crate) fn new(mut rng: Rng) -> Self {
        let kinds: [&[ProbeKind]; 3] =
            [&[ProbeKind::Check], &[ProbeKind::Require], &[ProbeKind::Check, ProbeKind::Require]];
        Self { kinds: rng.pick(&kinds), policy: rng.pick(&CheckFailure::ALL), rng }
    }

    pub(crate) fn has_check(&self) -> bool {
        self.kinds.contains(&ProbeKind::Check)
    }

    /// The configuration lines. Their times scale with the heartbeat.
    pub(crate) fn config_lines(&mut self, beat: Duration) -> String {
        let mut text = String::new();
        for kind in self.kinds {
            let (ms, fall, rise) = (beat.as_millis(), 1 + self.rng.below(3), 1 + self.rng.below(3));
            let options = match beat == DEFAULT_INTERVAL && self.rng.percent(60) {
                true => String::new(),
                false => format!(" interval {ms}ms timeout {ms}ms fall {fall} rise {rise}"),
            };
            text += &match kind {
                ProbeKind::Check => {
                    format!(" check http://127.0.0.1/health{options}\n on_check_failure {}\n", self.policy.as_str())
                }
                ProbeKind::Require => format!(" require link eth1{options}\n"),
            };
        }
        text
    }

    /// A fault that lasts until it is repaired, for all hosts.
    pub(crate) fn shared_cause(&mut self) -> (ProbeKind, TargetBehaviour) {
        (self.rng.pick(self.kinds), self.rng.pick(&[TargetBehaviour::Fails, TargetBehaviour::Silent]))
    }

    /// The next faults to inject, if any. They favour a host that runs the resource.
    pub(crate) fn next_faults(&mut self, beat: Duration, voters: &[HostId], running: &[HostId]) -> Vec<(Time, Fault)> {
        let (has_check, rng) = (self.has_check(), &mut self.rng);
        if !rng.percent(PERCENT) {
            return Vec::new();
        }
        let from = if !running.is_empty() && rng.percent(70) { running } else { voters };
        let (host, kind) = (rng.pick(from), rng.pick(self.kinds));
        if has_check && rng.percent(25) {
            return vec![(Time::ZERO, Fault::ServiceHangs(host))];
        }
        let (flaps, lasts) = (TargetBehaviour::Flaps(20 + rng.below(60)), rng.between((beat / 10, beat * MAX_BEATS)));
        let behaviours = [
            TargetBehaviour::Fails,
            TargetBehaviour::Fails,
            TargetBehaviour::Silent,
            flaps,
            TargetBehaviour::Untestable,
        ];
        let behaviour = rng.pick(&behaviours);
        let hosts = if rng.percent(30) { voters.to_vec() } else { vec![host] };
        let fault = |host| {
            let set = |behaviour| Fault::SetTarget(host, kind, behaviour);
            [(Time::ZERO, set(behaviour)), (lasts, set(TargetBehaviour::Works))]
        };
        hosts.into_iter().flat_map(fault).collect()
    }
}
