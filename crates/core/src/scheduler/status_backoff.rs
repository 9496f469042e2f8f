//! Backs off `status` on an overloaded host. A thousand scripts at each heartbeat would themselves cause the load, and
//! leases would be lost because of them. The interval grows while `status` takes much longer than usual, and quickly
//! shrinks again when it does not.

use crate::time::{Duration, Instant};
use crate::types::State;

/// A `status` that takes this many times as long as the quickest one counts as slowed by the load of the host.
const SLOW_FACTOR: u32 = 8;
/// A duration or a delay counts as slow only if it exceeds the heartbeat interval divided by this number.
const SLOW_DIVISOR: u32 = 8;
/// Run `status` at least once in this many heartbeats. A host that cannot manage even that is permanently overloaded.
const MAX_BEATS: u32 = 16;
/// After a role machine has woken late, the host counts as busy for this many heartbeats.
const BUSY_BEATS: u32 = 3;
/// The maximum time between two `status` runs, unless the heartbeat interval is longer.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct StatusBackoff {
    /// The state that `status` last reported. Durations are compared only for the same state, because checking a
    /// running service often takes longer than finding that there is none.
    last_state: Option<State>,
    /// The shortest duration of the runs that reported that state.
    quickest: Duration,
    /// Run `status` once in this many heartbeats.
    beats: u32,
    max_beats: u32,
    not_before: Instant,
    /// The host is known to be busy until this time, even if there has been no quick run to compare with.
    busy_until: Instant,
}

impl StatusBackoff {
    /// Creates the backoff. On a node with few resources, `status` runs at every heartbeat however long it takes.
    pub(crate) fn new(sheds_load: bool) -> Self {
        let (not_before, busy_until) = Default::default();
        let max_beats = if sheds_load { MAX_BEATS } else { 1 };
        Self { last_state: None, quickest: Duration::MAX, beats: 1, max_beats, not_before, busy_until }
    }

    /// Whether the node has so many resources that they could overload it.
    pub(crate) const fn sheds_load(&self) -> bool {
        self.max_beats > 1
    }

    /// Records a finished `status`, and returns the extra delay before the next one. `last_state` is the state that it
    /// reported, if any.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        took: Duration,
        answer: Option<State>,
        heartbeat: Duration,
    ) -> Duration {
        if answer.is_some() {
            let known = if answer == self.last_state { self.quickest } else { Duration::MAX };
            (self.last_state, self.quickest) = (answer, took.min(known));
        }
        let is_slow =
            took > heartbeat / SLOW_DIVISOR && (took / SLOW_FACTOR > self.quickest || now - took < self.busy_until);
        let most = u32::try_from(MAX_INTERVAL.as_nanos() / heartbeat.as_nanos().max(1)).unwrap_or(MAX_BEATS);
        let beats = if is_slow { self.beats * 2 } else { self.beats / 2 };
        self.beats = beats.clamp(1, most.clamp(1, self.max_beats));
        let later = heartbeat * (self.beats - 1);
        self.not_before = now + later;
        later
    }

    /// Records how late the role machine has woken.
    pub(crate) fn record_lateness(&mut self, now: Instant, late: Duration, heartbeat: Duration) {
        if late > heartbeat / SLOW_DIVISOR {
            self.busy_until = now + heartbeat * BUSY_BEATS;
        }
    }

    /// Whether the next `status` is to be skipped for now.
    pub(crate) fn skips_status(&self, now: Instant) -> bool {
        now < self.not_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, ms, s};

    const RUNS: Option<State> = Some(State::Run);

    #[test]
    fn slow_runs_lengthen_the_interval_and_quick_runs_shorten_it() {
        let mut backoff = StatusBackoff::new(true);
        let mut later = |took| backoff.record(START, took, RUNS, s(1)).as_secs();
        assert_eq!([ms(5), ms(100), ms(5)].map(&mut later), [0; 3], "what is no news");
        assert_eq!([ms(300), s(1), s(2)].map(&mut later), [1, 3, 7]);
        assert_eq!([s(4); 2].map(&mut later), [15, 15]);
        assert_eq!([ms(5); 5].map(&mut later), [7, 3, 1, 0, 0]);
        backoff.record(START, s(4), RUNS, s(1));
        assert!(backoff.skips_status(START + ms(999)) && !backoff.skips_status(START + s(1)));
    }

    #[test]
    fn backoff_applies_if_the_host_was_busy_from_the_first_run() {
        let mut backoff = StatusBackoff::new(true);
        backoff.record_lateness(START, ms(200), s(1));
        assert_eq!([1, 2, 9, 10].map(|at| backoff.record(START + s(at), ms(900), RUNS, s(1)).as_secs()), [1, 3, 1, 0]);
    }

    #[test]
    fn script_that_is_always_slow_causes_no_backoff() {
        let mut backoff = StatusBackoff::new(true);
        assert_eq!([s(3), s(4), s(3)].map(|took| backoff.record(START, took, RUNS, s(1))), [s(0); 3]);
        // With a heartbeat interval of an hour there is no backoff either.
        assert_eq!([ms(1), s(900)].map(|took| backoff.record(START, took, RUNS, s(3600))), [s(0); 2]);
    }

    #[test]
    fn check_that_is_slower_for_a_running_service_causes_no_backoff() {
        let mut backoff = StatusBackoff::new(true);
        let answers = [(ms(5), Some(State::Stopped)), (ms(0), None), (ms(300), RUNS), (ms(300), RUNS)];
        assert_eq!(answers.map(|(took, answer)| backoff.record(START, took, answer, s(1))), [s(0); 4]);
    }
}
