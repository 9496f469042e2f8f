//! Stops or kills the parts of a resource, so that a part that hangs does not keep the others running. Each part is
//! called in its own thread, and is waited for only as long as its share of the time.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, Scope};
use std::time::Duration;

use hastmon_config::part_output::fault_line;
use hastmon_sys::program::now;

use super::named::Named;

/// A part's share of the remaining stop time, in per cent. Earlier parts must also be stopped, even if this one fails.
const STOP_SHARE: u32 = 80;
/// The most time reserved for earlier parts that stop instantly.
const INSTANT_STOP_RESERVE: Duration = Duration::from_millis(500);
/// After the time is used up, each remaining part still gets the whole time divided by this.
const OVERTIME_DIVISOR: u32 = 30;
/// The time between two calls of [`unblock`](crate::Part::unblock).
const UNBLOCK_INTERVAL: Duration = Duration::from_millis(20);

/// How the parts are ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// A clean stop in reverse order, while the lease is renewed.
    Planned,
    /// A clean stop that begins with all addresses and servers, because another node may start them soon.
    Urgent,
    /// Like `Urgent`, even if that harms the parts.
    Kill,
}

/// A call of one part that may not have returned yet.
type Call = Receiver<Result<(), String>>;

/// Ends all parts, even after one has failed. Returns only when every call has returned.
///
/// # Errors
/// One for each part that may still run.
pub fn end(parts: &[Named], within: Duration, how: Ending) -> Result<(), Vec<String>> {
    while_unblocking(parts, || end_in_order(parts, within, how))
}

/// [Cuts off](crate::Part::cut_off) all addresses, and with `servers` also the servers that [`end`] would begin with.
pub fn cut_off(parts: &[Named], servers: bool, is_late: bool) {
    parts.iter().rev().filter(|named| named.part.stops_instantly()).for_each(|named| named.part.cut_off(is_late));
    for (at, named) in parts.iter().enumerate() {
        if servers && ends_first(parts, at) {
            named.part.cut_off(is_late);
        }
    }
}

/// Whether the part at this index is a server that need not wait for later parts. A server before a file system or an
/// agent may provide its disk.
fn ends_first(parts: &[Named], at: usize) -> bool {
    parts.get(at).is_some_and(|named| named.part.is_server())
        && !parts.iter().skip(at + 1).any(|later| later.part.has_dependents())
}

/// Runs `end` beside the [`unblock`](crate::Part::unblock) calls of the parts that need them.
pub(crate) fn while_unblocking<T>(parts: &[Named], end: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let mut senders = Vec::new();
        for named in parts.iter().filter(|named| named.part.can_block()) {
            let (ended, wait) = mpsc::channel::<()>();
            let unblock = move || {
                while named.tell(named.part.unblock()).inspect_err(|why| println!("{why}")).is_ok()
                    && wait.recv_timeout(UNBLOCK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                {}
            };
            // Without the thread the stop hangs, and is repeated.
            let _ = thread::Builder::new().spawn_scoped(scope, unblock);
            senders.push(ended);
        }
        end()
    })
}

fn end_in_order(parts: &[Named], within: Duration, how: Ending) -> Result<(), Vec<String>> {
    let deadline = now() + within;
    let left = || deadline.saturating_sub(now()).max(within / OVERTIME_DIVISOR);
    let limit = |at: usize| share(parts.get(..at).unwrap_or_default(), left());
    let failed: Vec<String> = thread::scope(|scope| {
        let mut calls: Vec<Option<Call>> = parts.iter().map(|_| None).collect();
        if how != Ending::Planned {
            for (at, (named, call)) in parts.iter().zip(&mut calls).enumerate() {
                *call = ends_first(parts, at).then(|| begin(scope, named, limit(at), how));
            }
            for (named, call) in parts.iter().zip(&mut calls).rev().filter(|(named, _)| named.part.stops_instantly()) {
                *call = Some(begin(scope, named, left(), how));
            }
        }
        let (mut results, mut overdue) = (Vec::new(), Vec::new());
        for (at, named) in parts.iter().enumerate().rev() {
            let together = parts.iter().take(at + 1).rev().take_while(|named| named.part.is_concurrent()).count();
            let first = at + 1 - together.max(1);
            for (named, call) in parts.iter().zip(&mut calls).skip(first) {
                call.get_or_insert_with(|| begin(scope, named, limit(first), how));
            }
            let Some(call) = calls.pop().flatten() else { continue };
            // Scripts do not know their share, and a planned stop has no reason to cut it short.
            match call.recv_timeout(if how == Ending::Planned { left() } else { limit(first) }) {
                Ok(result) => results.push(result),
                Err(why) => {
                    if why == RecvTimeoutError::Timeout && how != Ending::Kill && named.part.is_server() {
                        // Only the result of the stop counts.
                        let _ = thread::Builder::new().spawn_scoped(scope, move || named.part.kill(left()));
                    }
                    // This process may be killed before it can report anything else.
                    eprintln!("{}", fault_line(&named.name, "has not stopped in time"));
                    overdue.push(call);
                }
            }
        }
        results.extend(overdue.iter().map(|call| call.recv().unwrap_or_else(|why| Err(why.to_string()))));
        results.into_iter().filter_map(Result::err).collect()
    });
    if failed.is_empty() { Ok(()) } else { Err(failed) }
}

fn begin<'s>(scope: &'s Scope<'s, '_>, named: &'s Named, limit: Duration, how: Ending) -> Call {
    let (sender, call) = mpsc::channel();
    let run = move || {
        let _ = sender.send(named.end(|part| if how == Ending::Kill { part.kill(limit) } else { part.stop(limit) }));
    };
    // Addresses are removed one by one, because removing one can remove others. A host that is out of threads must
    // still stop its parts.
    if named.part.stops_instantly() || thread::Builder::new().spawn_scoped(scope, run.clone()).is_err() {
        run();
    }
    call
}

/// A part's share of the remaining time, given the parts that are stopped after it.
pub fn share(before: &[Named], left: Duration) -> Duration {
    let usual = left * STOP_SHARE / 100;
    match before {
        [] => left,
        _ if before.iter().all(|named| named.part.stops_instantly()) => {
            usual.max(left.saturating_sub(INSTANT_STOP_RESERVE))
        }
        _ => usual,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Condvar, Mutex};

    use super::*;
    use crate::sequence::journal::Journal;
    use crate::{Part, PartState};

    /// A part that hangs for this long has waited in vain.
    const PATIENCE: Duration = Duration::from_secs(60);
    /// A time limit whose shares outlast [`PATIENCE`].
    const LONG: Duration = Duration::from_secs(3600);

    /// A part that records its calls. One whose name starts with `hung` returns only after `awaited` calls in all.
    struct Fake {
        name: &'static str,
        awaited: usize,
        calls: Arc<(Mutex<Vec<&'static str>>, Condvar)>,
    }

    impl Part for Fake {
        fn check(&self) -> Result<(), String> {
            Ok(())
        }
        fn start(&self) -> Result<(), String> {
            Ok(())
        }
        fn stop(&self, _: Duration) -> Result<(), String> {
            let mut calls = self.calls.0.lock().unwrap();
            calls.push(self.name);
            self.calls.1.notify_all();
            let hangs = |calls: &mut Vec<_>| self.name.starts_with("hung") && calls.len() < self.awaited;
            let (calls, wait) = self.calls.1.wait_timeout_while(calls, PATIENCE, hangs).unwrap();
            if wait.timed_out() { Err(format!("only {calls:?} were called")) } else { Ok(()) }
        }
        fn status(&self) -> PartState {
            PartState::Running
        }
        fn cut_off(&self, _: bool) {
            self.calls.0.lock().unwrap().push(self.name);
        }
        fn can_block(&self) -> bool {
            self.name == "frozen disk"
        }
        fn unblock(&self) -> Result<(), String> {
            self.stop(LONG).and(Err("once is enough".to_owned()))
        }
        fn stops_instantly(&self) -> bool {
            self.name == "address"
        }
        fn is_server(&self) -> bool {
            self.name.ends_with("server")
        }
        fn has_dependents(&self) -> bool {
            self.name.ends_with("disk")
        }
    }

    fn calls(names: &[&'static str], awaited: usize, within: Duration, how: Ending) -> Vec<&'static str> {
        calls_of(names, awaited, |parts| assert_eq!(end(parts, within, how), Ok(()), "{names:?}, {how:?}"))
    }

    fn calls_of(names: &[&'static str], awaited: usize, act: impl FnOnce(&[Named])) -> Vec<&'static str> {
        let calls = Arc::default();
        let named = |name: &&'static str| Named {
            is_optional: false,
            name: (*name).to_owned(),
            part: Box::new(Fake { name, awaited, calls: Arc::clone(&calls) }),
            journal: Journal::default(),
        };
        act(&names.iter().map(named).collect::<Vec<_>>());
        calls.0.lock().unwrap().clone()
    }

    #[test]
    fn addresses_and_servers_wait_for_no_other_part_at_the_end_of_the_lease() {
        let mut names = ["address", "server", "hung server", "hung script"];
        for how in [Ending::Urgent, Ending::Kill] {
            for _ in 0..names.len() {
                names.rotate_left(1);
                // The script may come after the hung server, and then waits for its turn.
                let awaited = if names[3] == "hung server" { 3 } else { 4 };
                assert_eq!(calls(&names, awaited, LONG, how).len(), 4);
            }
        }
    }

    #[test]
    fn storage_ends_after_its_users_and_before_its_provider() {
        let order = calls(&["address", "iscsi server", "disk", "script"], 0, LONG, Ending::Kill);
        assert_eq!(order, ["address", "script", "disk", "iscsi server"]);
    }

    #[test]
    fn addresses_are_cut_off_first_and_the_provider_of_a_disk_never() {
        let names = ["iscsi server", "disk", "server", "script", "address"];
        assert_eq!(calls_of(&names, 0, |parts| cut_off(parts, true, true)), ["address", "server"]);
        assert_eq!(calls_of(&names, 0, |parts| cut_off(parts, false, false)), ["address"]);
    }

    #[test]
    fn hung_part_keeps_no_earlier_part_running() {
        for how in [Ending::Planned, Ending::Urgent, Ending::Kill] {
            let names = ["address", "script", "hung disk", "hung script"];
            assert_eq!(calls(&names, 4, Duration::from_millis(30), how).len(), 4);
        }
    }

    #[test]
    fn part_that_blocks_later_ones_is_unblocked_while_they_stop() {
        for how in [Ending::Planned, Ending::Urgent, Ending::Kill] {
            assert_eq!(calls(&["frozen disk", "hung disk"], 2, LONG, how).len(), 3);
        }
    }

    #[test]
    fn server_whose_stop_hangs_is_killed() {
        assert_eq!(calls(&["hung server"], 2, Duration::from_millis(30), Ending::Planned).len(), 2);
    }
}
