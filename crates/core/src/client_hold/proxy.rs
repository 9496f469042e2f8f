//! The machine for one proxy. It runs one piece of work at a time. Once a client hold is recorded, it releases the
//! proxy at its time limit at the latest, and retries until the proxy has confirmed that.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::io::{HoldAction, Key, Notice, Outcome, Record, Setup, Stage, Work};
use crate::config::ProxyControl;
use crate::event::Event;
use crate::time::{Duration, Instant};

/// The time between two attempts to release a proxy.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// `status` warns about a release that takes longer than this, without waiting for it to fail.
pub(super) const SLOW_RELEASE: Duration = Duration::from_secs(2);
/// The time from the record to the command that holds the clients: for the disk, the standbys and a login.
pub(super) const HOLD_DELAY: Duration = Duration::from_secs(10);
/// A release that runs out of time gets twice as much, up to this multiple of the first limit. The limit is bounded,
/// because an attempt that hangs for another reason delays the next one.
const MAX_TIME_FACTOR: u32 = 16;
/// The steps that may wait for one proxy. There is one client hold at a time, so only a faulty node reaches this.
const MAX_REQUESTS: usize = 32;

/// The node that sends the command to hold the clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    ThisNode,
    Peer(String),
    /// An earlier daemon has left the record, or a peer's hold has replaced an unreleased one of this node.
    Unknown,
}

/// A step that begins a client hold.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Inspect,
    /// The limit counts from `since`.
    Record {
        holder: Holder,
        since: Instant,
    },
    /// `is_shared`: another node has the record too.
    Hold {
        is_shared: bool,
    },
}

/// The receiver of an [`Answer`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Asker {
    Attempt,
    Call(u64),
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) asker: Asker,
    /// Identifies the client hold.
    pub(super) id: u64,
    pub(super) step: Step,
}

/// The result of a [`Request`]. Each gets exactly one.
#[derive(Debug)]
pub(super) enum Answer {
    Done,
    /// An operator has paused the proxy, so hastmon neither holds nor releases it.
    LeftAlone,
    /// The record is only in memory.
    Unsaved(String),
    Failed(String),
}

/// The results of one input.
pub(super) struct Effects {
    pub(super) now: Instant,
    pub(super) actions: Vec<HoldAction>,
    pub(super) requests: Vec<(Record, Request)>,
    pub(super) answers: Vec<(Key, Request, Answer)>,
    /// The resources whose list of unreleased proxies must be reported.
    pub(super) changed: BTreeSet<String>,
}

impl Effects {
    pub(super) fn new(now: Instant) -> Self {
        Self { now, actions: Vec::new(), requests: Vec::new(), answers: Vec::new(), changed: BTreeSet::new() }
    }

    pub(super) fn log_failure(&mut self, key: &Key, action: &str, why: String) {
        self.log(key, Event::ProxyFailed { proxy: key.proxy.clone(), action: action.to_string(), why });
    }

    fn log(&mut self, key: &Key, event: Event) {
        self.actions.push(HoldAction::Event(key.resource.clone(), event));
    }
}

/// A release that has to be done.
#[derive(Debug)]
struct Pending {
    id: u64,
    holder: Holder,
    due: Instant,
    /// The holder may send its command until this time, so an earlier release by another node proves nothing.
    hold_until: Instant,
    /// Such an early release has succeeded here. It is repeated at `hold_until`.
    was_released_early: bool,
    is_shared: bool,
    is_saved: bool,
    /// Present after a failed release.
    retry_at: Option<Instant>,
    /// The multiple of the usual time limit that the next release gets.
    time_factor: u32,
}

impl Pending {
    fn next_release(&self) -> Instant {
        self.retry_at.unwrap_or(self.due)
    }
}

#[derive(Debug)]
struct Running {
    work: Work,
    since: Instant,
    request: Option<Request>,
}

#[derive(Debug)]
pub(super) struct Proxy {
    key: Key,
    record: Record,
    is_configured: bool,
    pending: Option<Pending>,
    running: Option<Running>,
    requests: VecDeque<Request>,
    needs_reconnect: bool,
    needs_removal: bool,
    /// Why clients may still be held although their release is due.
    problem: Option<String>,
}

impl Proxy {
    pub(super) fn new(record: Record) -> Self {
        Self {
            key: record.key(),
            record,
            is_configured: true,
            pending: None,
            running: None,
            requests: VecDeque::new(),
            needs_reconnect: false,
            needs_removal: false,
            problem: None,
        }
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    /// The proxy's name and its problem, if it has one.
    pub(super) fn unreleased(&self) -> Option<(String, String)> {
        Some((self.key.proxy.clone(), self.problem.clone()?))
    }

    /// Whether nothing is left to do, after [`advance`](Self::advance).
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none() && self.running.is_none()
    }

    /// The daemon does not wait for a release that has failed before. The record remains for the next daemon.
    pub(super) fn may_exit(&self) -> bool {
        self.running.is_none() || self.pending.as_ref().is_some_and(|pending| pending.retry_at.is_some())
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let pending = self.pending.as_ref()?;
        let release = self.running.is_none().then(|| pending.next_release());
        let warning = self.problem.is_none().then(|| pending.due + SLOW_RELEASE);
        release.into_iter().chain(warning).min()
    }

    /// Uses the current line, so that a corrected login repairs a failing release. A removed line stays in use.
    pub(super) fn configure(&mut self, setup: &Setup) {
        let current = setup.records().find(|record| record.key() == self.key);
        self.is_configured = current.is_some();
        if let Some(record) = current {
            self.record = record;
        }
    }

    /// Takes over the record of an earlier daemon.
    pub(super) fn recover(&mut self, now: Instant, age: Duration) {
        if self.pending.is_some() {
            return;
        }
        let mut pending = self.new_pending(0, Holder::Unknown, now);
        // The `hold` of the earlier daemon's script may still be running.
        pending.due = now + self.record.proxy.wait.saturating_sub(age);
        pending.hold_until = pending.hold_until - age;
        pending.is_saved = true;
        self.pending = Some(pending);
    }

    pub(super) fn request(&mut self, fx: &mut Effects, request: Request) {
        // Another node has become primary, so this node's own client hold is over.
        if let (Asker::Call(_), Some(own @ Pending { holder: Holder::ThisNode, .. })) =
            (request.asker, &mut self.pending)
        {
            own.due = own.due.min(fx.now);
        }
        if self.requests.len() < MAX_REQUESTS {
            self.requests.push_back(request);
        } else {
            self.answer(fx, Some(request), Answer::Failed("too many commands are waiting".to_string()));
        }
    }

    /// Ends this client hold.
    pub(super) fn release(&mut self, fx: &mut Effects, id: u64) {
        self.cancel_requests(fx, |request| request.id == id);
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.id == id) {
            pending.due = pending.due.min(fx.now);
        }
    }

    /// The resource has begun to run here, which ends the client hold of any node.
    pub(super) fn serve(&mut self, now: Instant) {
        self.needs_reconnect = self.is_configured;
        if let Some(pending) = &mut self.pending {
            pending.due = pending.due.min(now);
        }
    }

    /// Relies on another node's release only if it cannot have come before the command that holds the clients.
    pub(super) fn on_released_by(&mut self, fx: &mut Effects, node: &str, id: u64) {
        self.cancel_requests(fx, |request| request.id == id);
        let Some(pending) = self.pending.as_mut().filter(|pending| pending.id == id) else { return };
        let is_late = fx.now >= pending.hold_until && !pending.was_released_early;
        match &pending.holder {
            Holder::ThisNode => pending.due = pending.due.min(fx.now),
            Holder::Peer(holder) if holder == node || is_late => self.forget(fx),
            Holder::Peer(_) | Holder::Unknown => pending.due = pending.due.min(pending.hold_until.max(fx.now)),
        }
    }

    /// Releases the clients unless this node has left that to a standby.
    pub(super) fn exit(&mut self, fx: &mut Effects) {
        self.cancel_requests(fx, |_| true);
        if let Some(pending) = self.pending.as_mut().filter(|pending| !pending.is_shared) {
            pending.due = pending.due.min(fx.now);
        }
    }

    /// Begins the most urgent work, unless some is running.
    pub(super) fn advance(&mut self, fx: &mut Effects) {
        if self.problem.is_none() && self.pending.as_ref().is_some_and(|of| fx.now >= of.due + SLOW_RELEASE) {
            self.set_problem(fx, Some("it has not confirmed the release yet".to_string()));
        }
        while self.running.is_none() {
            if core::mem::take(&mut self.needs_reconnect) {
                let is_held = self.pending.as_ref().is_some_and(|pending| pending.due <= fx.now);
                self.run(fx, Work::Reconnect { is_held }, None);
            } else if let Some(pending) = self.pending.as_ref().filter(|pending| pending.next_release() <= fx.now) {
                let within = self.record.command_timeout() * pending.time_factor;
                self.run(fx, Work::Release { within }, None);
            } else if core::mem::take(&mut self.needs_removal) && self.pending.is_none() {
                self.run(fx, Work::Remove, None);
            } else if let Some(request) = self.requests.pop_front() {
                self.begin(fx, request);
            } else {
                return;
            }
        }
    }

    fn begin(&mut self, fx: &mut Effects, request: Request) {
        match request.step.clone() {
            Step::Inspect => match self.record.proxy.control {
                ProxyControl::Pgbouncer(_) => self.run(fx, Work::Inspect, Some(request)),
                ProxyControl::Script(_) => self.answer(fx, Some(request), Answer::Done),
            },
            Step::Record { mut holder, since } => {
                let may_have_held = self.pending.as_ref().is_some_and(|old| !matches!(old.holder, Holder::Peer(_)));
                if may_have_held && holder != Holder::ThisNode {
                    holder = Holder::Unknown;
                }
                self.pending = Some(self.new_pending(request.id, holder, since));
                self.run(fx, Work::Save, Some(request));
            }
            Step::Hold { is_shared } => match self.pending.as_mut() {
                Some(pending) if pending.id == request.id && fx.now < pending.due.min(pending.hold_until) => {
                    pending.is_shared = is_shared;
                    let until = pending.hold_until;
                    self.run(fx, Work::Hold { until }, Some(request));
                }
                _ => self.answer_ended(fx, request),
            },
        }
    }

    pub(super) fn on_outcome(&mut self, fx: &mut Effects, outcome: Outcome) {
        let Some(Running { work, since, request }) = self.running.take() else { return };
        match (work, outcome) {
            (Work::Inspect | Work::Hold { .. }, Outcome::Failed(why)) => self.answer(fx, request, Answer::Failed(why)),
            (Work::Inspect, Outcome::IsPaused) if self.pending.as_ref().is_none_or(|of| of.was_released_early) => {
                self.answer(fx, request, Answer::LeftAlone);
            }
            (Work::Inspect, _) => self.answer(fx, request, Answer::Done),
            (Work::Save, Outcome::Failed(why)) => self.answer(fx, request, Answer::Unsaved(why)),
            (Work::Save, _) => {
                self.pending.iter_mut().for_each(|pending| pending.is_saved = true);
                self.answer(fx, request, Answer::Done);
            }
            (Work::Hold { .. }, _) => {
                fx.log(&self.key, Event::ClientsHeld { proxy: self.key.proxy.clone() });
                self.answer(fx, request, Answer::Done);
            }
            (Work::Reconnect { .. }, Outcome::Failed(why)) => fx.log_failure(&self.key, "reconnect", why),
            (Work::Release { .. }, Outcome::Done) => self.on_released(fx, since),
            (Work::Release { within }, Outcome::Failed(why)) => {
                // The timer of the work may run faster than this clock.
                let ran_out_of_time = fx.now.since(since) > within / 2;
                self.on_release_failed(fx, why, ran_out_of_time);
            }
            (Work::Release { .. }, _) => self.on_release_failed(fx, "its state is unknown".to_string(), false),
            (Work::FindRecord, Outcome::IsMissing) if self.pending.is_some() => {
                let why = "its line and its record have been removed, so hastmon no longer tries".to_string();
                fx.log_failure(&self.key, "release its clients", why);
                self.forget(fx);
            }
            // A record that cannot be removed only causes another release.
            (Work::Reconnect { .. } | Work::FindRecord | Work::Remove, _) => {}
        }
    }

    fn on_released(&mut self, fx: &mut Effects, began: Instant) {
        let Some(pending) = &mut self.pending else { return };
        if !pending.was_released_early {
            fx.log(&self.key, Event::ClientsReleased { proxy: self.key.proxy.clone() });
        }
        announce(fx, &self.key, pending.id, Stage::Released);
        if pending.holder == Holder::ThisNode || began >= pending.hold_until {
            return self.forget(fx);
        }
        (pending.was_released_early, pending.due, pending.retry_at) = (true, pending.hold_until, None);
        self.set_problem(fx, None);
    }

    fn on_release_failed(&mut self, fx: &mut Effects, mut why: String, ran_out_of_time: bool) {
        let Some(pending) = &mut self.pending else { return };
        if ran_out_of_time {
            pending.time_factor = (pending.time_factor * 2).min(MAX_TIME_FACTOR);
        }
        if pending.retry_at.replace(fx.now + RETRY_INTERVAL).is_none() {
            fx.log_failure(&self.key, "release its clients", why.clone());
            announce(fx, &self.key, pending.id, Stage::ReleaseFailed);
        }
        // An operator gives up a proxy that is gone for good by removing both its line and its record.
        if !self.is_configured && pending.is_saved {
            why += &format!(". If it is gone for good, remove {} from the state directory", self.record.file_name());
            self.run(fx, Work::FindRecord, None);
        }
        self.set_problem(fx, Some(why));
    }

    fn new_pending(&self, id: u64, holder: Holder, since: Instant) -> Pending {
        let (wait, limit) = (self.record.proxy.wait, self.record.proxy.limit);
        Pending {
            id,
            holder,
            due: since + limit,
            hold_until: since + limit.min(HOLD_DELAY + wait),
            was_released_early: false,
            is_shared: false,
            is_saved: false,
            retry_at: None,
            time_factor: 1,
        }
    }

    fn forget(&mut self, fx: &mut Effects) {
        (self.pending, self.needs_removal) = (None, true);
        self.set_problem(fx, None);
    }

    fn set_problem(&mut self, fx: &mut Effects, problem: Option<String>) {
        if self.problem != problem {
            self.problem = problem;
            fx.changed.insert(self.key.resource.clone());
        }
    }

    fn run(&mut self, fx: &mut Effects, work: Work, request: Option<Request>) {
        self.running = Some(Running { work, since: fx.now, request });
        fx.actions.push(HoldAction::Run(self.record.clone(), work));
    }

    fn cancel_requests(&mut self, fx: &mut Effects, is_cancelled: impl Fn(&Request) -> bool) {
        for request in core::mem::take(&mut self.requests) {
            if is_cancelled(&request) {
                self.answer_ended(fx, request);
            } else {
                self.requests.push_back(request);
            }
        }
    }

    fn answer_ended(&self, fx: &mut Effects, request: Request) {
        self.answer(fx, Some(request), Answer::Failed("the client hold has already ended".to_string()));
    }

    fn answer(&self, fx: &mut Effects, request: Option<Request>, answer: Answer) {
        fx.answers.extend(request.map(|request| (self.key.clone(), request, answer)));
    }
}

fn announce(fx: &mut Effects, key: &Key, id: u64, stage: Stage) {
    let notice = Notice { resource: key.resource.clone(), proxies: [key.proxy.clone()].into(), id, stage };
    fx.actions.push(HoldAction::Announce(notice));
}
