//! How often `status` is called on a machine that has more to do than it can: a thousand scripts at each heartbeat would be what keeps it busy, and
//! leases would be lost for them. Further apart while calls take much longer than they do otherwise, and soon as before when they do not.

use crate::time::{Duration, Instant};
use crate::types::State;

/// A call that takes so many times as long as the quickest one has waited for the machine,
const SLOW_TIMES: u32 = 8;
/// if that is a notable part of a heartbeat.
const NOTABLE_PARTS: u32 = 8;
/// It is called at every so manyth heartbeat at least: a machine that can do less than a sixteenth of it has too much to do for good.
const MOST_BEATS: u32 = 16;
/// A tenure that has woken late takes the machine for busy during so many heartbeats.
const BUSY_BEATS: u32 = 3;
/// The longest time between two calls, unless a heartbeat is longer.
const LONGEST: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Spacing {
    /// What the script has said last: to say that a service is well often takes longer than to say that there is none.
    answer: Option<State>,
    /// Of the calls that said so.
    quickest: Duration,
    /// It is called at every so manyth heartbeat.
    beats: u32,
    most_beats: u32,
    not_before: Instant,
    /// Until then the machine is known to be busy, also where no call has been quick.
    busy_until: Instant,
}

impl Spacing {
    /// Of few resources each is called at every heartbeat, however long that takes.
    pub(crate) fn new(is_one_of_many: bool) -> Self {
        let (not_before, busy_until) = Default::default();
        let most_beats = if is_one_of_many { MOST_BEATS } else { 1 };
        Self { answer: None, quickest: Duration::MAX, beats: 1, most_beats, not_before, busy_until }
    }

    /// The node has so many resources that they could be what keeps it busy.
    pub(crate) const fn is_one_of_many(&self) -> bool {
        self.most_beats > 1
    }

    /// A call has ended. How much later the next one comes than it would otherwise. `answer`: what the script has said, if it came to that.
    pub(crate) fn note(
        &mut self,
        now: Instant,
        took: Duration,
        answer: Option<State>,
        heartbeat: Duration,
    ) -> Duration {
        if answer.is_some() {
            let known = if answer == self.answer { self.quickest } else { Duration::MAX };
            (self.answer, self.quickest) = (answer, took.min(known));
        }
        let is_slow =
            took > heartbeat / NOTABLE_PARTS && (took / SLOW_TIMES > self.quickest || now - took < self.busy_until);
        let most = u32::try_from(LONGEST.as_nanos() / heartbeat.as_nanos().max(1)).unwrap_or(MOST_BEATS);
        let beats = if is_slow { self.beats * 2 } else { self.beats / 2 };
        self.beats = beats.clamp(1, most.clamp(1, self.most_beats));
        let later = heartbeat * (self.beats - 1);
        self.not_before = now + later;
        later
    }

    /// The tenure has woken so late.
    pub(crate) fn note_late(&mut self, now: Instant, late: Duration, heartbeat: Duration) {
        if late > heartbeat / NOTABLE_PARTS {
            self.busy_until = now + heartbeat * BUSY_BEATS;
        }
    }

    /// Whether the machine is to be spared the next call for now.
    pub(crate) fn spares_status(&self, now: Instant) -> bool {
        now < self.not_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, ms, s};

    const RUNS: Option<State> = Some(State::Run);

    #[test]
    fn slow_calls_come_further_apart_and_quick_ones_closer_again() {
        let mut spacing = Spacing::new(true);
        let mut later = |took| spacing.note(START, took, RUNS, s(1)).as_secs();
        assert_eq!([ms(5), ms(100), ms(5)].map(&mut later), [0; 3], "what is no news");
        assert_eq!([ms(300), s(1), s(2)].map(&mut later), [1, 3, 7]);
        assert_eq!([s(4); 2].map(&mut later), [15, 15]);
        assert_eq!([ms(5); 5].map(&mut later), [7, 3, 1, 0, 0]);
        spacing.note(START, s(4), RUNS, s(1));
        assert!(spacing.spares_status(START + ms(999)) && !spacing.spares_status(START + s(1)));
    }

    #[test]
    fn a_machine_that_was_busy_from_the_first_call_on_is_spared_too() {
        let mut spacing = Spacing::new(true);
        spacing.note_late(START, ms(200), s(1));
        assert_eq!([1, 2, 9, 10].map(|at| spacing.note(START + s(at), ms(900), RUNS, s(1)).as_secs()), [1, 3, 1, 0]);
    }

    #[test]
    fn a_script_that_is_always_slow_is_called_as_ever() {
        let mut spacing = Spacing::new(true);
        assert_eq!([s(3), s(4), s(3)].map(|took| spacing.note(START, took, RUNS, s(1))), [s(0); 3]);
        // Nor has a heartbeat of an hour anything to spare.
        assert_eq!([ms(1), s(900)].map(|took| spacing.note(START, took, RUNS, s(3600))), [s(0); 2]);
    }

    #[test]
    fn a_service_whose_check_takes_longer_than_to_say_that_it_is_stopped_is_called_as_ever() {
        let mut spacing = Spacing::new(true);
        let answers = [(ms(5), Some(State::Stopped)), (ms(0), None), (ms(300), RUNS), (ms(300), RUNS)];
        assert_eq!(answers.map(|(took, answer)| spacing.note(START, took, answer, s(1))), [s(0); 4]);
    }
}
