//! Decides when one node reads and writes one route.
//!
//! The holder of the lease reads, writes if the route points elsewhere, and reads again. It never stops reading, because
//! a request of an earlier holder can take effect much later. The waits between reads grow, to spare the rate limit.

use alloc::string::{String, ToString as _};

use super::{Answer, Call, Fault, FaultKind, Reading, RouteReport};
use crate::config::{Provider, Route};
use crate::event::Event;
use crate::reason::sanitize::sanitize;
use crate::time::{Duration, Instant};

/// The time for a provider to carry out a write that it has accepted. After that, the write is repeated.
const PATIENCE: Duration = Duration::from_secs(5);
/// A fault that may end by itself is reported once it has lasted this long.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The first wait after a failed read, and the least time between two tests.
const RETRY: Duration = Duration::from_secs(1);
/// The least wait after the provider has reported its rate limit.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(10);
/// Clients may reach the previous holder for this long beyond the TTL, because resolvers count in whole seconds.
const CACHE_MARGIN: Duration = Duration::from_secs(1);

/// The waits between reads. They grow with the number of routes, because all may share one rate limit. Five nodes then
/// make at most 1,400 requests an hour; the lowest limit of a provider is 3,600.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    /// After a write.
    first: Duration,
    /// The longest on the primary.
    pub(super) primary: Duration,
    pub(super) standby: Duration,
}

impl Waits {
    pub(crate) fn for_routes(count: usize) -> Self {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let scaled = |least_ms, each_ms| Duration::from_millis(least_ms).max(Duration::from_millis(each_ms) * count);
        Self { first: scaled(200, 50), primary: scaled(15_000, 4000), standby: scaled(60_000, 30_000) }
    }
}

/// A node's part in a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// A standby reads rarely, to prove that it could move the route.
    Test,
    /// A paused primary only reads.
    Watch,
    /// The holder of the lease keeps the route pointing at itself.
    Hold,
}

/// The next call, or the one in progress.
#[derive(Debug)]
enum Step {
    ReadAt(Instant),
    /// The write follows its read at once.
    Write,
    Reading(u64),
    Writing(u64),
}

#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) route: Route,
    duty: Duty,
    step: Step,
    own_id: Option<String>,
    reading: Option<Reading>,
    /// The last wait between two calls.
    wait: Duration,
    /// The writes since the route last stayed here for long. Each doubles the wait after the next one, so that a fight
    /// with another program does not use up the rate limit.
    writes: u32,
    /// When the provider accepted a write that has not taken effect yet.
    accepted_at: Option<Instant>,
    answered_at: Option<Instant>,
    failing_since: Option<Instant>,
    fault: Option<Fault>,
    is_testing: bool,
    call_began_at: Instant,
    /// When the latest read began, if it has failed.
    failed_read: Option<Instant>,
    /// The previous holder, and until when clients may be sent there.
    cached: Option<(String, Instant)>,
}

impl Tracker {
    pub(crate) const fn new(route: Route, own_id: Option<String>, first_read: Instant) -> Self {
        Self {
            route,
            duty: Duty::Test,
            step: Step::ReadAt(first_read),
            own_id,
            reading: None,
            wait: Duration::ZERO,
            writes: 0,
            accepted_at: None,
            answered_at: None,
            failing_since: None,
            fault: None,
            is_testing: true,
            call_began_at: first_read,
            failed_read: None,
            cached: None,
        }
    }

    /// The ID of the call in progress.
    pub(crate) const fn call(&self) -> Option<u64> {
        if let Step::Reading(id) | Step::Writing(id) = self.step { Some(id) } else { None }
    }

    /// When the latest read began, if it has failed.
    pub(crate) const fn failed_read(&self) -> Option<Instant> {
        self.failed_read
    }

    /// Whether the provider has accepted a write whose effect has not been read yet.
    pub(crate) const fn awaits_write(&self) -> bool {
        self.accepted_at.is_some()
    }

    /// The time for which clients may follow the latest reading after it has changed.
    pub(crate) fn cache_time(&self) -> Duration {
        Duration::from_secs(self.reading.as_ref().map_or(0, |reading| reading.ttl_s.into())) + CACHE_MARGIN
    }

    pub(crate) fn expire_cache(&mut self, now: Instant) {
        self.cached.take_if(|(_, until)| now >= *until);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next_call().into_iter().chain(self.cached.as_ref().map(|(_, until)| *until)).min()
    }

    fn next_call(&self) -> Option<Instant> {
        match self.step {
            Step::ReadAt(at) => Some(at),
            Step::Write => Some(Instant::default()),
            Step::Reading(_) | Step::Writing(_) => None,
        }
    }

    /// Changes the duty. Returns a call that must be cancelled.
    pub(crate) fn set_duty(&mut self, now: Instant, duty: Duty, waits: Waits) -> Option<u64> {
        let before = core::mem::replace(&mut self.duty, duty);
        if before == duty {
            return None;
        }
        if before == Duty::Test {
            // The route may have moved since a standby's last read.
            self.reading = None;
        }
        let cancelled = self.call();
        let is_sound = self.fault.is_none() && !self.is_testing;
        let wait = if duty == Duty::Test && is_sound { waits.primary } else { Duration::ZERO };
        (self.step, self.wait, self.accepted_at) = (Step::ReadAt(now + wait), Duration::ZERO, None);
        cancelled
    }

    /// Makes a standby read now, because a switchover depends on it.
    pub(crate) fn test(&mut self, now: Instant) {
        if self.duty == Duty::Test && self.answered_at.is_none_or(|at| now.since(at) >= RETRY) {
            self.is_testing = true;
            if let Step::ReadAt(at) = &mut self.step {
                *at = now;
            }
        }
    }

    /// Begins the call that is due. `new_call` supplies the fields that do not depend on the route.
    pub(crate) fn begin_call(&mut self, now: Instant, new_call: impl FnOnce(Route) -> Call) -> Option<Call> {
        self.next_call().filter(|at| now >= *at)?;
        self.call_began_at = now;
        let call = Call { own_id: self.own_id.clone(), ..new_call(self.route.clone()) };
        if matches!(self.step, Step::Write) {
            self.step = Step::Writing(call.id);
            return Some(Call { replaces: self.reading.clone(), ..call });
        }
        self.step = Step::Reading(call.id);
        Some(call)
    }

    /// Handles the result of the call in progress, and returns the events that it causes.
    pub(crate) fn on_result(
        &mut self,
        now: Instant,
        result: Result<Answer, Fault>,
        waits: Waits,
    ) -> impl Iterator<Item = Event> + use<> {
        let (before, had_fault) = (self.report(), self.fault.is_some());
        let (was_write, was_awaited) = (matches!(self.step, Step::Writing(_)), self.reading.is_some());
        self.wait = match &result {
            _ if was_write => waits.first * 2u32.saturating_pow(self.writes).min(u32::from(u16::MAX)),
            Err(_) => (self.wait * 2).max(RETRY),
            Ok(_) if self.duty == Duty::Test => waits.standby,
            Ok(_) if before.has_arrived() => (self.wait * 2).max(RETRY),
            Ok(_) => (self.wait * 3 / 2).max(waits.first),
        };
        if result.as_ref().is_err_and(|fault| fault.kind == FaultKind::Limited) {
            self.wait = self.wait.max(if self.duty == Duty::Test { waits.standby } else { RATE_LIMIT_WAIT });
        } else if result.is_err() && self.failing_since.is_none() && !was_write {
            self.wait = RETRY;
        }
        self.wait = self.wait.min(self.longest_wait(&result, waits));
        self.step = Step::ReadAt(now + self.wait);
        self.writes = self.writes.saturating_add(was_write.into());
        if !was_write {
            self.failed_read = result.is_err().then_some(self.call_began_at);
        }
        match result {
            Ok(Answer::Read(own_id, reading)) => self.on_read(now, own_id, reading, waits),
            Ok(Answer::Accepted) => self.accepted_at = Some(now),
            Err(fault) => self.on_fault(now, &fault),
        }
        (self.answered_at, self.is_testing) = (Some(now), false);

        let (route, has_arrived) = (before.name.clone(), self.report().has_arrived());
        let moved = match (before.has_arrived(), has_arrived) {
            (false, true) if was_awaited => Some(Event::RouteArrived { route: route.clone() }),
            (true, false) => Some(Event::RouteLost { route: route.clone() }),
            _ => None,
        };
        let changed = match (had_fault, &self.fault) {
            (false, Some(fault)) => Some(Event::RouteFailed { route, error: fault.message().to_string() }),
            (true, None) => Some(Event::RouteRecovered { route }),
            _ => None,
        };
        moved.into_iter().chain(changed)
    }

    /// A standby that fails reads more often, so that it is ready again soon after a repair.
    fn longest_wait(&self, result: &Result<Answer, Fault>, waits: Waits) -> Duration {
        match result {
            _ if self.duty != Duty::Test => waits.primary,
            Err(fault) if fault.kind != FaultKind::Limited => waits.standby / 4,
            _ => waits.standby,
        }
    }

    fn on_read(&mut self, now: Instant, own_id: String, reading: Reading, waits: Waits) {
        let is_done = reading.holder == own_id && !reading.is_outdated;
        let previous = self.reading.as_ref().map(|old| old.holder.clone()).unwrap_or_default();
        if self.duty != Duty::Test && reading.holder == own_id && previous != own_id && !previous.is_empty() {
            // A DNS server has carried out an update when it answers. The other providers do so later.
            let moved_at = self.accepted_at.filter(|_| self.route.provider == Provider::Rfc2136).unwrap_or(now);
            self.cached = Some((previous, moved_at + self.cache_time()));
        }
        (self.own_id, self.reading) = (Some(own_id), Some(reading));
        if is_done || self.duty != Duty::Hold {
            (self.failing_since, self.fault, self.accepted_at) = (None, None, None);
            if self.wait >= waits.primary {
                self.writes = 0;
            }
        } else if self.accepted_at.is_none_or(|at| now.since(at) >= PATIENCE) {
            if self.accepted_at.take().is_some() {
                self.on_fault(now, &Fault::unavailable("the provider accepts the request, but does not carry it out"));
            }
            self.step = Step::Write;
        }
    }

    fn on_fault(&mut self, now: Instant, fault: &Fault) {
        let lasted = now.since(*self.failing_since.get_or_insert(now));
        let is_awaited = self.is_testing && self.duty == Duty::Test;
        if fault.kind == FaultKind::Denied || is_awaited || lasted >= REPORT_AFTER || self.fault.is_some() {
            self.fault = Some(Fault { kind: fault.kind, text: sanitize(&fault.text) });
        }
    }

    pub(crate) fn report(&self) -> RouteReport {
        RouteReport {
            name: self.route.to_string(),
            is_primary: self.duty != Duty::Test,
            own_id: self.own_id.clone(),
            holder: self.reading.as_ref().map(|reading| reading.holder.clone()),
            is_testing: self.is_testing,
            fault: self.fault.as_ref().map(|fault| (fault.kind, fault.message())),
            warning: self.reading.as_ref().and_then(|reading| reading.warning.as_deref()).map(sanitize),
            cached_holder: self.cached.as_ref().map(|(holder, _)| holder.clone()),
            ..RouteReport::default()
        }
    }
}
