//! Runs several parts as one resource: started in order, stopped in reverse. Each error names the part that failed.

use std::time::Duration;

pub use crate::named::Named;
use crate::named::Preparation;
use crate::program::now;
use crate::{Part, State};

/// A part's share of the remaining stop time, in per cent. Earlier parts must also be stopped, even if this one fails.
const SHARE: u32 = 80;
/// The most time reserved for earlier parts that stop instantly.
const A_MOMENT: Duration = Duration::from_millis(500);

/// An agent's probe may take the start time divided by this, so that a probe that hangs leaves time for the recovery.
const PROBE_PARTS: u32 = 4;
/// The share of the remaining time for the stop of a recovery, in per cent. The rest is for the start.
const RECOVERY_SHARE: u32 = 75;

/// Starts all parts, up to the first that fails. A failed agent is stopped first. So are the parts that depend on a failed or missing part: they would
/// go on using its previous instance.
///
/// # Errors
/// A part did not start, or a stop that had to come first failed. The parts before it keep running.
pub fn start(parts: &[Named], within: Duration) -> Result<(), String> {
    let began = now();
    let stop_from = |first: usize| {
        let left = within.saturating_sub(now() - began);
        stop(parts.get(first..).unwrap_or_default(), left * RECOVERY_SHARE / 100).map_err(|why| why.join("\n"))
    };
    for (at, named) in parts.iter().enumerate() {
        match named.preparation(at + 1 < parts.len(), within / PROBE_PARTS) {
            Preparation::Skip => continue,
            Preparation::Nothing => {}
            Preparation::StopDependents => stop_from(at + 1)?,
            Preparation::Recover => stop_from(at)?,
        }
        named.start()?;
    }
    Ok(())
}

/// Stops all parts in reverse order. The remaining parts are stopped even after a failure: another node starts them
/// when the lease is over, and this is their chance of a clean stop.
///
/// # Errors
/// One for each part that may still run.
pub fn stop(parts: &[Named], within: Duration) -> Result<(), Vec<String>> {
    end(parts, within, |part, within| part.stop(within))
}

/// Like [`stop`], with a separate time limit for each part.
///
/// # Errors
/// One for each part that may still run.
pub fn stop_each(parts: &[Named], limits: &[Duration]) -> Result<(), Vec<String>> {
    let stop = |(named, limit): (&Named, &Duration)| named.end(|part| part.stop(*limit)).err();
    let failed: Vec<String> = parts.iter().zip(limits).rev().filter_map(stop).collect();
    if failed.is_empty() { Ok(()) } else { Err(failed) }
}

/// Kills all parts in reverse order, even if that harms them.
///
/// # Errors
/// One for each part that may still run.
pub fn kill(parts: &[Named], within: Duration) -> Result<(), Vec<String>> {
    end(parts, within, |part, within| part.kill(within))
}

fn end(
    parts: &[Named],
    within: Duration,
    way: impl Fn(&dyn Part, Duration) -> Result<(), String>,
) -> Result<(), Vec<String>> {
    let began = now();
    let failed: Vec<String> = parts
        .iter()
        .enumerate()
        .rev()
        .filter_map(|(before, named)| {
            let left = within.saturating_sub(now() - began);
            named.end(|part| way(part, share(parts.get(..before).unwrap_or_default(), left))).err()
        })
        .collect();
    if failed.is_empty() { Ok(()) } else { Err(failed) }
}

/// A part's share of the remaining time, given the parts that are stopped after it.
fn share(before: &[Named], left: Duration) -> Duration {
    let usual = left * SHARE / 100;
    match before {
        [] => left,
        _ if before.iter().all(|named| named.part.ends_at_once()) => usual.max(left.saturating_sub(A_MOMENT)),
        _ => usual,
    }
}

/// The combined state of all parts, and messages about parts that have a problem or differ from the others.
#[must_use]
pub fn status(parts: &[Named]) -> (State, Vec<String>) {
    let found: Vec<(&Named, State)> = parts.iter().map(|named| (named, named.status())).collect();
    if found.iter().all(|(_, state)| *state == State::Stopped) {
        let told = parts.iter().filter_map(|named| Some(format!("{}: {}", named.name, named.part.last_words()?)));
        return (State::Stopped, told.collect());
    }
    if found.iter().all(|(_, state)| state.is_up()) {
        let troubled = found.iter().filter_map(|(named, state)| match state {
            State::Troubled(why) => Some(format!("{}: {why}", named.name)),
            _ => None,
        });
        return (State::Runs, troubled.collect());
    }
    let told = found.iter().map(|(named, state)| match state {
        State::Runs => format!("{}: runs", named.name),
        State::Stopped => {
            let words = named.part.last_words().map_or(String::new(), |words| format!(": {words}"));
            format!("{}: does not run{words}", named.name)
        }
        State::Troubled(why) | State::Unclear(why) => format!("{}: {why}", named.name),
    });
    (State::Unclear("some of it runs".to_string()), told.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::rc::Rc;

    /// A part that records its starts and stops.
    struct Fake {
        name: &'static str,
        runs: RefCell<bool>,
        fails: bool,
        is_ground: bool,
        notes: Rc<RefCell<Vec<String>>>,
    }

    impl Part for Fake {
        fn check(&self) -> Result<(), String> {
            Ok(())
        }
        fn start(&self) -> Result<(), String> {
            self.notes.borrow_mut().push(format!("start {}", self.name));
            *self.runs.borrow_mut() = !self.fails;
            if self.fails { Err("no".to_string()) } else { Ok(()) }
        }
        fn stop(&self, _: Duration) -> Result<(), String> {
            self.notes.borrow_mut().push(format!("stop {}", self.name));
            *self.runs.borrow_mut() = false;
            if self.fails { Err("no".to_string()) } else { Ok(()) }
        }
        fn status(&self) -> State {
            if *self.runs.borrow() { State::Runs } else { State::Stopped }
        }
        fn last_words(&self) -> Option<String> {
            self.fails.then(|| "killed".to_string())
        }
        fn ends_at_once(&self) -> bool {
            self.name == "address"
        }
        fn carries_others(&self) -> bool {
            self.is_ground
        }
    }

    const WITHIN: Duration = Duration::from_secs(1);

    /// Three parts that depend on `disk` being first. The one named by `fails` fails.
    fn parts(fails: &str) -> (Vec<Named>, Rc<RefCell<Vec<String>>>) {
        let notes = Rc::<RefCell<Vec<String>>>::default();
        let named = |name: &'static str| Named {
            name: name.to_string(),
            journal: crate::journal::Journal::default(),
            part: Box::new(Fake {
                name,
                runs: RefCell::default(),
                fails: name == fails,
                is_ground: name == "disk",
                notes: Rc::clone(&notes),
            }),
        };
        (["disk", "address", "unit"].map(named).into(), notes)
    }

    #[test]
    fn parts_start_in_their_order_and_stop_in_the_other() {
        let (parts, notes) = parts("");
        start(&parts, WITHIN).unwrap();
        assert_eq!(status(&parts), (State::Runs, Vec::new()));
        notes.borrow_mut().clear();
        stop(&parts, WITHIN).unwrap();
        assert_eq!(*notes.borrow(), ["stop unit", "stop address", "stop disk"]);
        assert_eq!(status(&parts), (State::Stopped, Vec::new()));
    }

    #[test]
    fn an_address_takes_no_time_from_the_stop_of_the_service_behind_it() {
        let (parts, _) = parts("");
        let of = |before: &[Named], seconds| share(before, Duration::from_secs(seconds)).as_millis();
        assert_eq!([of(&[], 60), of(&parts[1..2], 60), of(&parts[..2], 60)], [60_000, 59_500, 48_000]);
        assert_eq!(of(&parts[1..2], 1), 800);
    }

    #[test]
    fn what_has_ended_beside_others_that_run_says_why() {
        let (parts, _) = parts("unit");
        parts[..2].iter().for_each(|named| named.part.start().unwrap());
        assert_eq!(status(&parts).1, ["disk: runs", "address: runs", "unit: does not run: killed"]);
    }

    #[test]
    fn a_start_ends_with_the_part_that_fails_and_a_stop_goes_on() {
        let (parts, notes) = parts("address");
        assert_eq!(start(&parts, WITHIN), Err("address: no".to_string()));
        assert!(!notes.borrow().contains(&"start unit".to_string()));
        assert_eq!(stop(&parts, WITHIN), Err(vec!["address: no".to_string()]));
        assert_eq!(notes.borrow().last().unwrap(), "stop disk");
    }

    #[test]
    fn what_stands_on_a_part_that_has_gone_is_started_anew_and_nothing_else() {
        let (parts, notes) = parts("");
        start(&parts, WITHIN).unwrap();
        notes.borrow_mut().clear();
        start(&parts, WITHIN).unwrap();
        assert_eq!(*notes.borrow(), ["start disk", "start address", "start unit"]);
        parts[1].part.stop(WITHIN).unwrap();
        let (state, told) = status(&parts);
        assert!(matches!(state, State::Unclear(_)));
        assert_eq!(told, ["disk: runs", "address: does not run", "unit: runs"]);
        parts[0].part.stop(WITHIN).unwrap();
        notes.borrow_mut().clear();
        start(&parts, WITHIN).unwrap();
        assert_eq!(*notes.borrow(), ["stop unit", "stop address", "start disk", "start address", "start unit"]);
    }
}
