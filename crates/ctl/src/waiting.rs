//! Prints the reason of every long wait to standard error. A thread does that, because most waits block on a reply.

pub(crate) mod progress;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use hastmon_cluster::view::causes::without_numbers;
use hastmon_core::time::Instant;
use hastmon_host::os::{clock, thread};
use hastmon_host::script::printable;
use hastmon_sys::sync::lock;
use serde::{Deserialize, Serialize};

use self::progress::{Meter, Work};

/// A shorter wait prints nothing.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// A wait within another one has the more exact reason, unless it is as short as one request of a polling loop.
const INNER_TIME: Duration = Duration::from_millis(500);
/// The precision of these times.
const TICK: Duration = Duration::from_millis(100);
/// The pause between two looks at the reason. A slow look lengthens it up to the second value, to spare a busy daemon.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
const PAUSE_PER_LOOK: u32 = 5;
/// A reason is repeated after this time, which shows that the command is alive.
const REPEAT_TIME: Duration = Duration::from_secs(60);
/// Without a terminal, the progress of one step is printed this often.
const PROGRESS_TIME: Duration = Duration::from_secs(30);
/// Begins a line that passes a [`Look`] to the hastmonctl that has started this one.
const RELAYED: &str = "hastmon waits: ";

/// What a command waits for.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Look {
    Reason(String),
    Work(Work),
}

type Reason = Arc<dyn Fn() -> Look + Send + Sync>;

struct State {
    /// The present waits with their beginnings, the oldest first.
    waits: BTreeMap<u64, (Instant, Reason)>,
    next_id: u64,
    /// When each reason or step may be printed again. Empty while nothing waits.
    shown: BTreeMap<String, Instant>,
    /// The work that is shown.
    meter: Option<Meter>,
}

static STATE: Mutex<State> =
    Mutex::new(State { waits: BTreeMap::new(), next_id: 0, shown: BTreeMap::new(), meter: None });
static THREAD: Once = Once::new();
static IS_RELAYED: AtomicBool = AtomicBool::new(false);

/// Leaves the display to the hastmonctl that has started this one, which passes its standard error to [`show_relayed`].
pub(crate) fn relay() {
    IS_RELAYED.store(true, Ordering::Relaxed);
}

/// Shows the waits of another hastmonctl as those of this one, and copies its other lines.
pub(crate) fn show_relayed(errors: impl io::Read) {
    let mut wait = None;
    for line in io::BufRead::split(io::BufReader::new(errors), b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        match line.strip_prefix(RELAYED).and_then(|json| serde_json::from_str(json).ok()) {
            Some(look) => wait.get_or_insert_with(|| Wait::new("")).show(look),
            None => {
                let mut state = lock(&STATE);
                state.meter = None;
                let _ = writeln!(io::stderr(), "{}", printable::line(&line));
            }
        }
    }
}

/// Keeps all waits silent, for a command that draws on the whole terminal. Call it before the first request.
pub(crate) fn disable() {
    THREAD.call_once(|| {});
}

/// A wait, which lasts until this value is dropped. Drop it before a question to the operator.
#[must_use]
pub(crate) struct Wait(u64);

impl Wait {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self::asking(move || Look::Reason(reason.clone()))
    }

    /// A wait whose reason must be looked up. Another thread calls `reason`, and only if the wait is long.
    pub(crate) fn asking(reason: impl Fn() -> Look + Send + Sync + 'static) -> Self {
        // A host that cannot start a thread still runs the command.
        THREAD.call_once(|| drop(thread::spawn("waiting", print_reasons)));
        let mut state = lock(&STATE);
        let id = state.next_id;
        state.next_id += 1;
        state.waits.insert(id, (clock::now(), Arc::new(reason)));
        Self(id)
    }

    /// Replaces the reason.
    pub(crate) fn set(&self, reason: String) {
        self.show(Look::Reason(reason));
    }

    /// Replaces the reason, or the progress.
    pub(crate) fn show(&self, look: Look) {
        if let Some((_, known)) = lock(&STATE).waits.get_mut(&self.0) {
            *known = Arc::new(move || look.clone());
        }
    }

    /// Ends a wait that has succeeded, and says so if a reason was printed.
    pub(crate) fn finish(self, subject: &str) {
        let mut state = lock(&STATE);
        if state.meter.take().is_some() || !state.shown.is_empty() {
            eprintln!("  done: {subject}");
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let mut state = lock(&STATE);
        state.waits.remove(&self.0);
        if state.waits.is_empty() {
            (state.shown, state.meter) = (BTreeMap::new(), None);
        }
    }
}

impl State {
    /// The wait whose reason is due.
    fn due(&self, now: Instant) -> Option<(u64, Reason)> {
        self.waits.values().next().filter(|(began, _)| now.since(*began) >= QUIET_TIME)?;
        let (id, (_, reason)) = self.waits.iter().rfind(|(_, (began, _))| now.since(*began) >= INNER_TIME)?;
        Some((*id, Arc::clone(reason)))
    }

    /// Updates the bar, and returns the line to print, if any.
    fn line_for(&mut self, now: Instant, look: Look) -> Option<String> {
        let work = match look {
            Look::Reason(reason) => {
                self.meter = None;
                let reason = printable::line(&reason);
                return self.is_news(now, &reason, REPEAT_TIME).then(|| format!("  waiting: {reason}"));
            }
            Look::Work(work) => Work { step: printable::line(&work.step), ..work },
        };
        self.meter.take_if(|meter| meter.step != work.step);
        let meter = self.meter.get_or_insert_with(|| Meter::new(&work));
        let line = meter.update(work.amount);
        (!meter.is_drawn() && self.is_news(now, &work.step, PROGRESS_TIME)).then(|| format!("  {line}"))
    }

    /// Whether to print this reason now. If so, it counts as printed.
    fn is_news(&mut self, now: Instant, reason: &str, pause: Duration) -> bool {
        self.shown.retain(|_, again| now < *again);
        let key = without_numbers(reason);
        !self.shown.contains_key(&key) && self.shown.insert(key, now + pause).is_none()
    }
}

fn print_reasons() {
    loop {
        crate::sleep(TICK);
        let began = clock::now();
        let Some((id, reason)) = lock(&STATE).due(began) else { continue };
        let look = reason();
        let mut state = lock(&STATE);
        // The wait may have ended during the look, and the result of the command must be its last line.
        let line = if !state.waits.contains_key(&id) {
            None
        } else if IS_RELAYED.load(Ordering::Relaxed) {
            serde_json::to_string(&look).ok().map(|json| format!("{RELAYED}{json}"))
        } else {
            state.line_for(began, look)
        };
        if let Some(line) = line {
            // A lost terminal is no reason to stop the command.
            let _ = io::stderr().write_all((line + "\n").as_bytes());
        }
        drop(state);
        crate::sleep((clock::now().since(began) * PAUSE_PER_LOOK).clamp(PAUSE.0, PAUSE.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_lasting_reason_is_due_after_two_seconds_and_printed_once_a_minute() {
        let at = |ms| Instant::default() + Duration::from_millis(ms);
        let wait = |ms| (at(ms), Arc::new(|| Look::Reason(String::new())) as Reason);
        let waits = [(0, wait(0)), (1, wait(1900))].into();
        let mut state = State { waits, next_id: 2, shown: BTreeMap::new(), meter: None };
        assert_eq!([1999, 2000, 2400].map(|ms| state.due(at(ms)).map(|(id, _)| id)), [None, Some(0), Some(1)]);
        let looks = [(2000, "lag 5 MB"), (3000, "lag 4 MB"), (4000, "stopping"), (62_000, "lag 3 MB")];
        assert_eq!(looks.map(|(ms, reason)| state.is_news(at(ms), reason, REPEAT_TIME)), [true, false, true, true]);
    }

    #[test]
    fn progress_is_printed_for_each_step_and_then_every_thirty_seconds() {
        let mut state = State { waits: BTreeMap::new(), next_id: 0, shown: BTreeMap::new(), meter: None };
        let mut is_printed = |(seconds, step): (u64, &str)| {
            let amount = progress::Amount::Done(hastmon_replica::Progress::bytes(seconds, 100));
            let now = Instant::default() + Duration::from_secs(seconds);
            let line = state.line_for(now, Look::Work(Work { step: step.into(), amount }));
            // On a terminal, the bar takes the place of all lines.
            line.is_some() || (seconds != 29 && state.meter.as_ref().unwrap().is_drawn())
        };
        assert_eq!([(0, "a"), (29, "a"), (30, "a"), (31, "b")].map(&mut is_printed), [true, false, true, true]);
    }
}
