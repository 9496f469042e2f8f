//! How far each container has come in the present start of its stack. The engine cannot tell: to it, a container that
//! is migrating its data is unhealthy, and one that waits for another has exited. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::container::{Container, Health, State};

/// A container may fail its health check for this long before its first pass. Migrations of large databases take many
/// minutes, and an interrupted one can leave data that no version reads. A longer `start_period` still counts.
const PATIENCE: Duration = Duration::from_secs(60 * 60);
/// A container that has exited during the start counts as started once it has stayed up for this time.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The stack is being started, and this container has not run since.
    Waiting,
    /// hastmon has tried to start the container, and it has not run since.
    Launched,
    /// The container has exited during the start, and was restarted at this monotonic time.
    Retried(Duration),
    /// The container has not been healthy since this monotonic time.
    Starting(Duration),
    /// The container has passed a health check that hastmon has run. An engine runs its first one only after an
    /// interval, by default 30 s.
    Passed,
    /// The container has been healthy, or was restarted for being unhealthy. A failed health check counts at once.
    Established,
}

/// The phase of each run of a container.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Phases(BTreeMap<String, Phase>);

fn run_of(container: &Container) -> String {
    format!("{} {}", container.id, container.started_at)
}

impl Phases {
    pub(super) fn set<'a>(&mut self, containers: impl Iterator<Item = &'a Container>, phase: Phase) {
        self.0.extend(containers.map(|container| (run_of(container), phase)));
    }

    /// Learns from the containers, and corrects their states by their phases.
    pub(super) fn apply(&mut self, containers: &mut [Container], now: Duration) {
        let before = std::mem::take(&mut self.0);
        for container in containers {
            let run = run_of(container);
            let phase = match (before.get(&run), container.state) {
                (Some(phase @ (Phase::Waiting | Phase::Launched)), _) if !container.is_alive() => *phase,
                _ if !container.is_alive() => continue,
                (Some(Phase::Retried(at)), _) if now < *at + SETTLING_TIME => Phase::Retried(*at),
                (Some(Phase::Passed), State::Running(Health::Starting)) => Phase::Passed,
                (Some(Phase::Established | Phase::Passed), _) | (_, State::Running(Health::Good)) => Phase::Established,
                (Some(Phase::Starting(since)), _) => Phase::Starting(*since),
                (Some(Phase::Waiting | Phase::Launched | Phase::Retried(_)) | None, _) => Phase::Starting(now),
            };
            container.state = match (phase, container.state) {
                (Phase::Waiting | Phase::Launched, _) => State::Created,
                (Phase::Passed, _) => State::Running(Health::Good),
                (Phase::Retried(_), State::Running(_)) => State::Running(Health::Starting),
                (Phase::Starting(since), State::Running(Health::Failing)) if now < since + PATIENCE => {
                    State::Running(Health::Starting)
                }
                (_, state) => state,
            };
            container.is_retried = matches!(phase, Phase::Retried(_));
            container.is_waiting = phase == Phase::Waiting;
            self.0.insert(run, phase);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILING: State = State::Running(Health::Failing);
    const STARTING: State = State::Running(Health::Starting);

    fn container(started_at: &str, state: State) -> Container {
        Container { started_at: started_at.into(), state, ..Container::default() }
    }

    fn seen(phases: &mut Phases, started_at: &str, state: State, minute: u64) -> State {
        let mut containers = [container(started_at, state)];
        phases.apply(&mut containers, Duration::from_secs(60 * minute));
        containers[0].state
    }

    #[test]
    fn failed_health_check_counts_after_a_pass_or_after_an_hour() {
        let mut phases = Phases::default();
        assert_eq!([5, 64, 65].map(|minute| seen(&mut phases, "1", FAILING, minute)), [STARTING, STARTING, FAILING]);
        assert_eq!(seen(&mut phases, "2", FAILING, 66), STARTING);
        seen(&mut phases, "2", State::Running(Health::Good), 67);
        assert_eq!(seen(&mut phases, "2", FAILING, 68), FAILING);
    }

    #[test]
    fn restarted_container_is_starting_until_it_has_stayed_up() {
        let (mut phases, good) = (Phases::default(), State::Running(Health::Good));
        phases.set([container("1", good)].iter(), Phase::Retried(Duration::ZERO));
        assert_eq!([0, 1].map(|minute| seen(&mut phases, "1", good, minute)), [STARTING, good]);
    }

    #[test]
    fn own_health_check_counts_until_the_engine_has_run_one() {
        let mut phases = Phases::default();
        phases.set([container("1", STARTING)].iter(), Phase::Passed);
        assert_eq!(
            [STARTING, FAILING].map(|state| seen(&mut phases, "1", state, 0)),
            [State::Running(Health::Good), FAILING]
        );
    }

    #[test]
    fn exit_from_before_the_start_does_not_count() {
        let (mut phases, done) = (Phases::default(), State::Exited(Some(0)));
        phases.set([container("1", done)].iter(), Phase::Waiting);
        assert_eq!([seen(&mut phases, "1", done, 0), seen(&mut phases, "2", done, 0)], [State::Created, done]);
    }
}
