//! Chooses the databases or addresses that a round tries, so that its cost does not grow with their number.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_replica::{Audit, Check, FailedCheck};
use hastmon_sys::program::now;

/// The time limit of one attempt. A client would give up after a similar time.
pub const TRY_TIMEOUT: Duration = Duration::from_secs(3);
/// A round begins no further attempt after this time.
const ROUND_TIME: Duration = Duration::from_secs(2);
/// The number of unchanged subjects that a round tries again. With 20 databases, each has its turn every 15 s.
const REPEATED: usize = 7;
/// The same for addresses that have passed since the server's last change.
const REPEATED_WHEN_IDLE: usize = 2;
/// While the server's settings and files stay the same, one database is tried in this many rounds. Each login forks.
/// The server gets no other login, so this is also how soon it is seen to refuse them.
const IDLE_DATABASE_ROUNDS: u64 = 2;
/// More databases are tried in each round if one would otherwise wait for more rounds than this, which take 2 minutes.
const LONGEST_WAIT_ROUNDS: usize = 24;
/// A subject that could not be tested rests for this many rounds, because each refused login is logged.
const REST_ROUNDS: u64 = 12;

/// The result of one attempt.
pub enum Tried {
    /// The attempt has ended, with these failures.
    Done(Vec<FailedCheck>),
    /// The attempt says nothing, for example because the address is not there yet.
    TooEarly,
}

#[derive(Clone)]
struct Record {
    stamp: String,
    round: u64,
    findings: Vec<FailedCheck>,
}

/// The last result for each subject.
#[derive(Clone, Default)]
pub struct Rota {
    records: BTreeMap<(Check, String), Record>,
    round: u64,
    /// The state of the whole server, and the first round that has seen it.
    state: (String, u64),
}

impl Rota {
    /// Notes a value that changes with anything that is likely to affect a result.
    pub fn note_state(&mut self, state: String) {
        if self.state.0 != state {
            self.state = (state, self.round);
        }
    }

    /// Tries the new and changed subjects of a check, those that fail, and those that have waited longest. `subjects` has
    /// a stamp for each, which changes with its settings. Returns whether any subject still lacks a result.
    pub fn run(
        &mut self,
        check: Check,
        subjects: &BTreeMap<String, String>,
        mut attempt: impl FnMut(&str) -> Tried,
    ) -> bool {
        self.records.retain(|(of, name), record| *of != check || subjects.get(name) == Some(&record.stamp));
        let (mut new, mut failing, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for name in subjects.keys() {
            match self.records.get(&(check, name.clone())) {
                None => new.push((0, name)),
                Some(record) if record.findings.is_empty() => others.push((record.round, name)),
                Some(record) if record.findings.iter().all(|finding| finding.check == Check::Unknown) => {
                    others.extend((self.round >= record.round + REST_ROUNDS).then_some((record.round, name)));
                }
                Some(record) => failing.push((record.round, name)),
            }
        }
        failing.sort_unstable();
        others.sort_unstable();
        let outdated = others.iter().take_while(|(round, _)| *round < self.state.1).count();
        let least = match check {
            Check::Database => {
                usize::from(self.round.is_multiple_of(IDLE_DATABASE_ROUNDS)) + subjects.len() / LONGEST_WAIT_ROUNDS
            }
            _ => REPEATED_WHEN_IDLE,
        };
        others.truncate(outdated.max(least).min(REPEATED));
        let (until, mut missing) = (now() + ROUND_TIME, new.len());
        let chosen = failing.into_iter().take(Audit::MAX_FINDINGS).chain(new).chain(others);
        for (_, name) in chosen.take_while(|_| now() < until) {
            let Tried::Done(findings) = attempt(name) else { continue };
            let record = Record { stamp: subjects.get(name).cloned().unwrap_or_default(), round: self.round, findings };
            missing -= usize::from(self.records.insert((check, name.clone()), record).is_none());
        }
        missing > 0
    }

    /// Ends a round, and returns the findings about all subjects.
    pub fn finish(&mut self) -> Vec<FailedCheck> {
        self.round += 1;
        self.records.values().flat_map(|record| record.findings.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn round_tries_a_bounded_number_but_every_subject_gets_its_turn() {
        let mut subjects: BTreeMap<_, _> = (0..1000).map(|number| (number.to_string(), String::new())).collect();
        let mut rota = Rota::default();
        let is_busy = std::cell::Cell::new(true);
        let mut round = |subjects: &BTreeMap<String, String>, broken: &str| {
            let mut tried = BTreeSet::new();
            rota.note_state(if is_busy.get() { rota.round.to_string() } else { String::new() });
            rota.run(Check::Database, subjects, |name| {
                tried.insert(name.to_owned());
                Tried::Done(Vec::from_iter((name == broken).then(|| FailedCheck::new(Check::Database, name, ""))))
            });
            (tried, rota.finish().len())
        };
        assert_eq!(round(&subjects, "").0.len(), 1000);
        let rounds: Vec<_> = (0..1000_usize.div_ceil(REPEATED)).map(|_| round(&subjects, "").0).collect();
        assert!(rounds.iter().all(|tried| tried.len() == REPEATED));
        assert_eq!(rounds.into_iter().flatten().collect::<BTreeSet<_>>().len(), 1000);
        subjects.insert("500".into(), "changed".into());
        assert_eq!([round(&subjects, "500").1, round(&subjects, "500").1, round(&subjects, "").1], [1, 1, 0]);
        is_busy.set(false);
        for (count, logins) in [(100, 54), (5, 6)] {
            subjects.retain(|name, _| name.parse::<usize>().unwrap() < count);
            let rounds: Vec<_> = (0..200).map(|_| round(&subjects, "").0).collect();
            assert_eq!(rounds[188..].iter().map(BTreeSet::len).sum::<usize>(), logins, "logins in an idle minute");
            assert_eq!(rounds[200 - LONGEST_WAIT_ROUNDS..].iter().flatten().collect::<BTreeSet<_>>().len(), count);
        }
    }
}
