//! The pace of what a thousand resources would do in the same moment, and nobody waits for. All at once would take the processor from those that run, which
//! would then look dead to the other nodes. Decides when the next one may; whether it wants to, its supervisor decides.

use crate::time::{Duration, Instant};

/// Of all resources of a node.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Guardians that begin: a hundred in a second take about a third of a processor.
    pub(crate) starts: Line<32, 10>,
    /// Resources that act on news of another node, which costs about as much.
    pub(crate) news: Line<0, 10>,
    /// The same of a restart or a lost link. Those begin later, and other news do not wait for them.
    pub(crate) losses: Line<0, 10>,
    /// Scripts that are told of a complaint.
    pub(crate) complaints: Line<32, 50>,
    /// Silent guardians of standbys that are replaced. When hundreds are silent the machine is to blame, and new ones would add to its work.
    pub(crate) replacements: Line<0, 1000>,
}

/// After a quiet time the first one and `FREE` more go at once; beyond that one goes in each step.
#[derive(Debug, Default)]
pub(crate) struct Line<const FREE: u32, const STEP_MS: u64> {
    next: Instant,
}

impl<const FREE: u32, const STEP_MS: u64> Line<FREE, STEP_MS> {
    const STEP: Duration = Duration::from_millis(STEP_MS);

    /// Takes the next place; when its turn comes.
    pub(crate) fn join(&mut self, earliest: Instant) -> Instant {
        let at = self.next.max(earliest - Self::STEP * FREE);
        self.next = at + Self::STEP;
        at.max(earliest)
    }

    /// Takes a place only if its turn is now; otherwise says when to ask again.
    pub(crate) fn pass(&mut self, now: Instant) -> Instant {
        if self.next > now { self.next } else { self.join(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, ms, s};

    #[test]
    fn a_few_begin_at_once_and_many_one_after_the_other() {
        let mut line = Line::<2, 10>::default();
        for now in [START, START + s(100)] {
            assert_eq!(
                [0, 0, 0, 0, 0, 5].map(|after| line.join(now + ms(after)).since(now)),
                [0, 0, 0, 10, 20, 30].map(ms)
            );
        }
    }

    #[test]
    fn one_that_does_not_wait_takes_no_place() {
        let mut line = Line::<0, 10>::default();
        assert_eq!([0, 0, 0, 10].map(|after| line.pass(START + ms(after)).since(START)), [0, 10, 10, 10].map(ms));
    }
}
