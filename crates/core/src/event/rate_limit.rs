//! Prevents peers from flooding the log. For each category of event that peers can trigger at will, a short burst is
//! logged event by event, and a flood is logged as one line per second with a count. An identical refusal, such as that
//! of a node that keeps retrying with the wrong key, is logged once a minute. [`Event::flood_kind`] determines which
//! events are limited.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::event::{Event, FloodKind};
use crate::time::{Duration, Instant};

/// Number of consecutive events that are logged individually: about as many as an administrator will read.
pub const BURST: u32 = 20;
/// After a burst, one line is logged per interval. Each quiet interval restores the allowance for one event.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// An identical refusal is logged again after this time, often enough to be visible at the end of the log.
pub const DUPLICATE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of refusals tracked for duplicates. This is more than the number of misconfigured nodes a cluster has
/// at once; unknown clients from more addresses count as a flood.
const MAX_TRACKED_REFUSALS: usize = 16;

/// The resource (`None` for the daemon as a whole) and the event category.
type Key = (Option<String>, FloodKind);

/// Decides which events are logged at once. The others are held back and counted.
#[derive(Debug, Default)]
pub struct RateLimit {
    buckets: BTreeMap<Key, Bucket>,
    /// When the first held-back event is due. Cached so that each step need not scan the buckets of a thousand
    /// resources.
    due: Option<Instant>,
    refusals: Vec<LoggedRefusal>,
}

/// A logged refusal and the number of repeats since it was logged.
#[derive(Debug)]
struct LoggedRefusal {
    key: Key,
    event: Event,
    due_messages: Instant,
    repeats: u64,
}

#[derive(Debug)]
struct Bucket {
    tokens: u32,
    refilled: Instant,
    /// Boxed, because a map node reserves space for eleven values.
    held: Option<Box<HeldEvents>>,
}

#[derive(Debug)]
struct HeldEvents {
    last: Event,
    /// The number of held-back events before `last`.
    others: u64,
    due: Instant,
}

impl RateLimit {
    /// Filters the actions at the end of a step: removes events that exceed the rate limit, and adds the held-back
    /// events that are due.
    ///
    /// `split` extracts the resource and the event from an action, or returns the action unchanged if it is not an
    /// event. `join` builds an action from a resource and an event.
    pub fn filter_actions<A>(
        &mut self,
        now: Instant,
        actions: Vec<A>,
        split: impl Fn(A) -> Result<(Option<String>, Event), A>,
        join: impl Fn(Option<String>, Event) -> A,
    ) -> Vec<A> {
        let due = self.take_due(now);
        let kept = actions.into_iter().filter_map(|action| match split(action) {
            Ok((resource, event)) => {
                let event = self.admit(now, resource.as_deref(), event)?;
                Some(join(resource, event))
            }
            Err(other) => Some(other),
        });
        // Usually nothing is due, and the list is filtered in place.
        if due.is_empty() {
            return kept.collect();
        }
        let mut result: Vec<A> = due.into_iter().map(|(resource, event)| join(resource, event)).collect();
        result.extend(kept);
        result
    }

    /// Returns the event, or holds it back if there have been too many similar ones.
    pub fn admit(&mut self, now: Instant, resource: Option<&str>, event: Event) -> Option<Event> {
        let Some(flood) = event.flood_kind() else { return Some(event) };
        let key = (resource.map(Into::into), flood);
        if matches!(flood, FloodKind::UnknownClients | FloodKind::Refusals) && self.is_duplicate(now, &key, &event) {
            return None;
        }
        let bucket = self.buckets.entry(key).or_insert(Bucket { tokens: BURST, refilled: now, held: None });
        let admitted = bucket.admit(now, event);
        let due = bucket.held.as_ref().map(|held| held.due);
        self.due = self.due.into_iter().chain(due).min();
        admitted
    }

    /// Returns whether an identical event was logged recently. Otherwise records this event as logged.
    fn is_duplicate(&mut self, now: Instant, key: &Key, event: &Event) -> bool {
        if let Some(entry) = self.refusals.iter_mut().find(|entry| entry.key == *key && entry.event == *event) {
            entry.repeats += 1;
            return true;
        }
        if self.refusals.len() == MAX_TRACKED_REFUSALS {
            self.refusals.remove(0);
        }
        self.refusals.push(LoggedRefusal { key: key.clone(), event: event.clone(), due_messages: now, repeats: 0 });
        false
    }

    /// Returns summaries of the refusals that were repeated within the last minute, and forgets those that were not.
    fn take_duplicates(&mut self, now: Instant) -> Vec<(Option<String>, Event)> {
        let mut result = Vec::new();
        self.refusals.retain_mut(|entry| {
            if now < entry.due_messages + DUPLICATE_INTERVAL {
                return true;
            }
            let repeats = core::mem::take(&mut entry.repeats);
            if repeats > 0 {
                entry.due_messages = now;
                result.push((entry.key.0.clone(), repeated(entry.event.clone(), repeats - 1)));
            }
            repeats > 0
        });
        result
    }

    /// Returns the held-back events that are due, each with its resource.
    pub fn take_due(&mut self, now: Instant) -> Vec<(Option<String>, Event)> {
        let mut result = Vec::new();
        if self.due.is_some_and(|due| now >= due) {
            let due = self.buckets.iter_mut().filter_map(|((resource, _), bucket)| {
                let held = bucket.held.take_if(|held| now >= held.due)?;
                bucket.refill(now);
                bucket.tokens = bucket.tokens.saturating_sub(1);
                let HeldEvents { last, others, .. } = *held;
                Some((resource.clone(), repeated(last, others)))
            });
            result.extend(due);
            self.due = self.buckets.values().filter_map(|bucket| Some(bucket.held.as_ref()?.due)).min();
        }
        result.extend(self.take_duplicates(now));
        result
    }

    /// Returns the next time at which [`take_due`](Self::take_due) has events to return.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.due
            .into_iter()
            .chain(
                self.refusals
                    .iter()
                    .filter(|entry| entry.repeats > 0)
                    .map(|entry| entry.due_messages + DUPLICATE_INTERVAL),
            )
            .min()
    }
}

fn repeated(last: Event, others: u64) -> Event {
    if others == 0 { last } else { Event::Repeated { last: Box::new(last), others } }
}

impl Bucket {
    fn refill(&mut self, now: Instant) {
        let earned = now.since(self.refilled).as_nanos() / INTERVAL.as_nanos();
        if earned > 0 {
            self.tokens = self.tokens.saturating_add(u32::try_from(earned).unwrap_or(BURST)).min(BURST);
            self.refilled = now;
        }
    }

    fn admit(&mut self, now: Instant, event: Event) -> Option<Event> {
        if let Some(held) = &mut self.held {
            held.last = event;
            held.others += 1;
            return None;
        }
        self.refill(now);
        if self.tokens > 0 {
            self.tokens -= 1;
            return Some(event);
        }
        self.held = Some(Box::new(HeldEvents { last: event, others: 0, due: now + INTERVAL }));
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::ToString;

    fn refused(number: u32) -> Event {
        Event::StrangerRefused { address: format!("192.0.2.{number}"), expected: String::new() }
    }

    fn due_messages(limit: &mut RateLimit, now: Instant) -> Vec<String> {
        limit.take_due(now).into_iter().map(|(_, event)| event.to_string()).collect()
    }

    #[test]
    fn flood_is_summarized_once_per_second_and_at_its_end() {
        let mut limit = RateLimit::default();
        let start = Instant::from_nanos(0);
        assert_eq!((0..1000).filter_map(|number| limit.admit(start, None, refused(number))).count(), 20);
        assert_eq!(limit.next_deadline(), Some(start + INTERVAL));
        assert_eq!(due_messages(&mut limit, start), [""; 0]);
        let expected = "refused 192.0.2.999: not listed in `friends` or `remote` (and 979 more like this)";
        assert_eq!(due_messages(&mut limit, start + INTERVAL), [expected]);
        // The flood continues: the summary line has used up the allowance of the elapsed second.
        assert_eq!(limit.admit(start + INTERVAL, None, refused(1)), None);
        assert_eq!(
            due_messages(&mut limit, start + INTERVAL * 2),
            ["refused 192.0.2.1: not listed in `friends` or `remote`"],
            "a single suppressed event is logged unchanged"
        );
        assert_eq!(limit.next_deadline(), None, "the flood is over, and nothing is left to log");
        assert_eq!(limit.admit(start + INTERVAL * 100, None, refused(7)), Some(refused(7)));
    }

    #[test]
    fn identical_refusal_is_logged_once_a_minute_and_hides_no_other() {
        let mut limit = RateLimit::default();
        let start = Instant::from_nanos(0);
        assert!(limit.admit(start, None, refused(1)).is_some());
        for second in 1..=59 {
            let now = start + INTERVAL * second;
            assert_eq!(limit.admit(now, None, refused(1)), None);
            assert_eq!(due_messages(&mut limit, now), [""; 0]);
        }
        assert!(limit.admit(start + INTERVAL * 59, None, refused(2)).is_some());
        assert!(limit.admit(start + INTERVAL * 59, Some("web"), refused(1)).is_some(), "of another resource");
        assert_eq!(limit.next_deadline(), Some(start + DUPLICATE_INTERVAL));
        let expected = "refused 192.0.2.1: not listed in `friends` or `remote` (and 58 more like this)";
        assert_eq!(due_messages(&mut limit, start + DUPLICATE_INTERVAL), [expected]);
        assert_eq!(limit.next_deadline(), None, "it has not come again since");
        assert_eq!(due_messages(&mut limit, start + DUPLICATE_INTERVAL * 2), [""; 0]);
        assert!(limit.admit(start + DUPLICATE_INTERVAL * 2, None, refused(1)).is_some(), "that was long ago");
    }

    #[test]
    fn flood_does_not_hide_other_categories_or_resources() {
        let mut limit = RateLimit::default();
        let now = Instant::from_nanos(0);
        let refusal = || Event::CallerRefused { caller: "192.0.2.1".to_string(), why: "set role".to_string() };
        let dropped = || Event::HookDropped(crate::hooks::Hook::Complain);
        for number in 0..1000 {
            limit.admit(now, None, refused(number));
            limit.admit(now, Some("web"), dropped());
        }
        assert_eq!(limit.admit(now, None, refusal()), Some(refusal()));
        assert_eq!(limit.admit(now, Some("mail"), dropped()), Some(dropped()));
    }

    #[test]
    fn events_that_peers_cannot_trigger_are_never_limited() {
        let mut limit = RateLimit::default();
        let now = Instant::from_nanos(0);
        assert!((0..1000).all(|_| limit.admit(now, None, Event::MayStillRun).is_some()));
    }
}
