//! Runs several parts as one resource: started in order, stopped in reverse. Each error names the part that failed.

pub mod ending;
pub mod journal;
mod named;

use std::thread;
use std::time::Duration;

use hastmon_config::part_output::{fault_line, running_line, stopped_line};
use hastmon_sys::program::now;

use crate::PartState;
use crate::sequence::ending::{Ending, end, while_unblocking};
pub use crate::sequence::named::Named;
use crate::sequence::named::Preparation;

/// An agent's probe may take the start time divided by this, so that a probe that hangs leaves time for the recovery.
const PROBE_DIVISOR: u32 = 4;
/// The share of the remaining time for the stop of a recovery, in per cent. The rest is for the start.
const RECOVERY_SHARE: u32 = 75;

/// Starts all parts, up to the first required one that fails. A failed agent is stopped first. So are the parts that
/// depend on a failed or missing part: they would go on using its previous instance.
///
/// # Errors
/// A part did not start, or a stop that had to come first failed. The parts before it keep running.
pub fn start(parts: &[Named], within: Duration) -> Result<(), String> {
    let began = now();
    let stop_from = |first: usize| {
        let left = within.saturating_sub(now() - began);
        stop(parts.get(first..).unwrap_or_default(), left * RECOVERY_SHARE / 100).map_err(|why| why.join("\n"))
    };
    let mut started = 0;
    for (at, named) in parts.iter().enumerate() {
        if at < started {
            continue;
        }
        if named.is_optional {
            // The next status reports a failure.
            let _ = named.start();
            continue;
        }
        match named.preparation(at + 1 < parts.len(), within / PROBE_DIVISOR) {
            Preparation::Skip => continue,
            Preparation::Nothing => {}
            Preparation::StopDependents => stop_from(at + 1)?,
            Preparation::Recover => stop_from(at)?,
        }
        let joins = |next: &&Named| named.part.is_concurrent() && !next.is_optional && next.part.can_start_early();
        started = at + 1 + parts.iter().skip(at + 1).take_while(joins).count();
        match parts.get(at..started).unwrap_or_default() {
            together @ [_, _, ..] => {
                together.iter().try_for_each(|named| named.tell(named.part.prepare_start()))?;
                side_by_side(together, |_| true, Named::start).into_iter().collect::<Result<(), _>>()?;
            }
            _ => named.start()?,
        }
    }
    Ok(())
}

/// Calls each part, and returns the results in their order. Those that are `slow` get a thread, if there is one.
fn side_by_side<T: Send>(parts: &[Named], is_slow: fn(&Named) -> bool, call: fn(&Named) -> T) -> Vec<T> {
    thread::scope(|scope| {
        let begin = |named| {
            if is_slow(named) { thread::Builder::new().spawn_scoped(scope, move || call(named)).ok() } else { None }
        };
        let threads: Vec<_> = parts.iter().map(begin).collect();
        let finish = |(named, thread): (_, Option<thread::ScopedJoinHandle<'_, T>>)| {
            thread.and_then(|thread| thread.join().ok()).unwrap_or_else(|| call(named))
        };
        parts.iter().zip(threads).map(finish).collect()
    })
}

/// Stops all parts in reverse order. The remaining parts are stopped even after a failure: another node starts them
/// if the lease is lost, and this is their chance of a clean stop.
///
/// # Errors
/// One for each part that may still run.
pub fn stop(parts: &[Named], within: Duration) -> Result<(), Vec<String>> {
    end(parts, within, Ending::Planned)
}

/// Like [`stop`], with a separate time limit for each part.
///
/// # Errors
/// One for each part that may still run.
pub fn stop_each(parts: &[Named], limits: &[Duration]) -> Result<(), Vec<String>> {
    let stop = |(named, limit): (&Named, &Duration)| named.end(|part| part.stop(*limit)).err();
    let failed: Vec<String> = while_unblocking(parts, || parts.iter().zip(limits).rev().filter_map(stop).collect());
    if failed.is_empty() { Ok(()) } else { Err(failed) }
}

/// The combined state of all parts, and messages about parts that have a problem or differ from the others.
#[must_use]
pub fn status(parts: &[Named]) -> (PartState, Vec<String>) {
    let found: Vec<(&Named, PartState)> =
        parts.iter().zip(side_by_side(parts, |named| named.part.has_slow_status(), Named::status)).collect();
    if found.iter().all(|(_, state)| *state == PartState::Stopped) {
        let messages = parts.iter().filter_map(|named| Some(fault_line(&named.name, &named.part.exit_reason()?)));
        return (PartState::Stopped, messages.collect());
    }
    if found.iter().all(|(named, state)| state.is_up() || named.is_optional) {
        let warnings = found.iter().filter(|(_, state)| *state != PartState::Running).map(describe);
        return (PartState::Running, warnings.collect());
    }
    (PartState::Unclear("some of it runs".to_string()), found.iter().map(describe).collect())
}

fn describe((named, state): &(&Named, PartState)) -> String {
    match state {
        PartState::Running => running_line(&named.name),
        PartState::Stopped => stopped_line(&named.name, named.part.exit_reason().as_deref()),
        PartState::Degraded(why) | PartState::Unclear(why) => fault_line(&named.name, why),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::ending::share;
    use super::*;
    use crate::Part;

    /// A part that records its starts and stops.
    struct FakePart {
        name: &'static str,
        runs: Mutex<bool>,
        fails: bool,
        is_base: bool,
        calls: Arc<Mutex<Vec<String>>>,
    }

    impl Part for FakePart {
        fn check(&self) -> Result<(), String> {
            Ok(())
        }
        fn start(&self) -> Result<(), String> {
            self.calls.lock().unwrap().push(format!("start {}", self.name));
            *self.runs.lock().unwrap() = !self.fails;
            if self.fails { Err("no".to_string()) } else { Ok(()) }
        }
        fn stop(&self, _: Duration) -> Result<(), String> {
            self.calls.lock().unwrap().push(format!("stop {}", self.name));
            *self.runs.lock().unwrap() = false;
            if self.fails { Err("no".to_string()) } else { Ok(()) }
        }
        fn status(&self) -> PartState {
            if *self.runs.lock().unwrap() { PartState::Running } else { PartState::Stopped }
        }
        fn exit_reason(&self) -> Option<String> {
            self.fails.then(|| "killed".to_string())
        }
        fn stops_instantly(&self) -> bool {
            self.name == "address"
        }
        fn has_dependents(&self) -> bool {
            self.is_base
        }
    }

    const WITHIN: Duration = Duration::from_secs(1);

    /// Three parts that depend on `disk` being first. The one named by `fails` fails.
    fn parts(fails: &str) -> (Vec<Named>, Arc<Mutex<Vec<String>>>) {
        let calls = Arc::<Mutex<Vec<String>>>::default();
        let named = |name: &'static str| Named {
            name: name.to_string(),
            is_optional: false,
            journal: super::journal::Journal::default(),
            part: Box::new(FakePart {
                name,
                runs: Mutex::default(),
                fails: name == fails,
                is_base: name == "disk",
                calls: Arc::clone(&calls),
            }),
        };
        (["disk", "address", "unit"].map(named).into(), calls)
    }

    #[test]
    fn parts_start_in_order_and_stop_in_reverse() {
        let (parts, calls) = parts("");
        start(&parts, WITHIN).unwrap();
        assert_eq!(status(&parts), (PartState::Running, Vec::new()));
        calls.lock().unwrap().clear();
        stop(&parts, WITHIN).unwrap();
        assert_eq!(*calls.lock().unwrap(), ["stop unit", "stop address", "stop disk"]);
        assert_eq!(status(&parts), (PartState::Stopped, Vec::new()));
    }

    /// A stack whose calls return only once the other stack has begun the same call.
    struct Stack(Arc<Mutex<u32>>);

    impl Stack {
        fn meets_the_other(&self) -> Result<(), String> {
            let arrived = {
                let mut count = self.0.lock().unwrap();
                *count += 1;
                *count
            };
            let has_met = || *self.0.lock().unwrap() >= arrived.next_multiple_of(2);
            let met = hastmon_sys::poll::until(now() + Duration::from_secs(30), Duration::from_millis(1), has_met);
            if met { Ok(()) } else { Err("it was called alone".into()) }
        }
    }

    impl Part for Stack {
        fn check(&self) -> Result<(), String> {
            Ok(())
        }
        fn start(&self) -> Result<(), String> {
            self.meets_the_other()
        }
        fn stop(&self, _: Duration) -> Result<(), String> {
            self.meets_the_other()
        }
        fn status(&self) -> PartState {
            self.meets_the_other().map_or_else(PartState::Unclear, |()| PartState::Running)
        }
        fn is_concurrent(&self) -> bool {
            true
        }
        fn can_start_early(&self) -> bool {
            true
        }
    }

    #[test]
    fn waits_of_stacks_do_not_add_up_and_the_other_parts_keep_their_order() {
        let ((mut parts, calls), count) = (parts(""), Arc::default());
        for name in ["proxy", "shop"] {
            let (part, journal) = (Box::new(Stack(Arc::clone(&count))), super::journal::Journal::default());
            parts.insert(1, Named { name: name.into(), part, journal, is_optional: false });
        }
        let within = Duration::from_secs(100);
        start(&parts, within).unwrap();
        assert_eq!(status(&parts), (PartState::Running, Vec::new()));
        calls.lock().unwrap().clear();
        stop(&parts, within).unwrap();
        assert_eq!(*calls.lock().unwrap(), ["stop unit", "stop address", "stop disk"]);
    }

    #[test]
    fn address_leaves_almost_all_stop_time_to_the_service() {
        let (parts, _) = parts("");
        let of = |before: &[Named], seconds| share(before, Duration::from_secs(seconds)).as_millis();
        assert_eq!([of(&[], 60), of(&parts[1..2], 60), of(&parts[..2], 60)], [60_000, 59_500, 48_000]);
        assert_eq!(of(&parts[1..2], 1), 800);
    }

    #[test]
    fn stopped_part_among_running_ones_reports_its_reason() {
        let (parts, _) = parts("unit");
        parts[..2].iter().for_each(|named| named.part.start().unwrap());
        assert_eq!(status(&parts).1, ["disk: runs", "address: runs", "unit: does not run: killed"]);
    }

    #[test]
    fn start_aborts_at_a_failed_part_but_stop_continues() {
        let (parts, calls) = parts("address");
        assert_eq!(start(&parts, WITHIN), Err("address: no".to_string()));
        assert!(!calls.lock().unwrap().contains(&"start unit".to_string()));
        assert_eq!(stop(&parts, WITHIN), Err(vec!["address: no".to_string()]));
        assert_eq!(calls.lock().unwrap().last().unwrap(), "stop disk");
    }

    #[test]
    fn optional_part_may_fail_to_start_but_not_to_stop() {
        let (mut parts, _) = parts("address");
        parts[1].is_optional = true;
        parts[0].part.start().unwrap();
        start(&parts, WITHIN).unwrap();
        assert_eq!(status(&parts), (PartState::Running, vec!["address: does not run: killed".to_string()]));
        assert!(stop(&parts, WITHIN).is_err());
    }

    #[test]
    fn only_dependents_of_a_lost_part_are_restarted() {
        let (parts, calls) = parts("");
        start(&parts, WITHIN).unwrap();
        calls.lock().unwrap().clear();
        start(&parts, WITHIN).unwrap();
        assert_eq!(*calls.lock().unwrap(), ["start disk", "start address", "start unit"]);
        parts[1].part.stop(WITHIN).unwrap();
        let (state, messages) = status(&parts);
        assert!(matches!(state, PartState::Unclear(_)));
        assert_eq!(messages, ["disk: runs", "address: does not run", "unit: runs"]);
        parts[0].part.stop(WITHIN).unwrap();
        calls.lock().unwrap().clear();
        start(&parts, WITHIN).unwrap();
        assert_eq!(*calls.lock().unwrap(), ["stop unit", "stop address", "start disk", "start address", "start unit"]);
    }
}
