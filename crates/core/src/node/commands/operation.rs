//! Handles `stop`, `start`, `restart`, `drain` and `undrain`: begins them for all named resources or for none, and
//! replies when each has an outcome.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::io::caller::Credentials;
use crate::node::{ConnId, Daemon, DaemonStep, STOPPING, WorkerId};
use crate::pause::sanitize_operator;
use crate::report::{status, switch_off};
use crate::resource::{Progress, RECONNECT_TIME, operation_timeout};
use crate::restriction::Scope;
use crate::time::{Duration, Instant};
use crate::wire::detail::StatusDetail;
use crate::wire::operation::Operation;
use crate::wire::reply::PauseReply;

/// The maximum number of waiting requests; more than operators type at once.
const MAX_PENDING: usize = 16;
/// The peers are polled after this time, which is enough for a disk write, and then half as often each time.
const FIRST_POLL: Duration = Duration::from_millis(20);
/// The limit of that slowdown.
const SLOWEST_POLL: Duration = Duration::from_millis(500);
/// A request fails once it has been blocked for this long, or for this many heartbeats if that is longer. A restart of a
/// daemon, and the exchange of the copies' positions, take less.
const BLOCKED_TIME: Duration = Duration::from_secs(10);
const BLOCKED_BEATS: u32 = 5;

/// A request that has not begun. A node that has just changed its role must first reconnect to its peers, and a change
/// needs their answers.
#[derive(Debug)]
pub(in crate::node) struct QueuedOperation {
    conn: ConnId,
    operation: Operation,
    names: Vec<String>,
    by: String,
    node: String,
    unix_now_s: u64,
    /// When it was first due.
    due: Instant,
    pub(in crate::node) try_at: Instant,
}

/// A request whose reply waits for the outcome.
#[derive(Debug)]
pub(in crate::node) struct PendingOperation {
    conn: ConnId,
    operation: Operation,
    /// Each resource, with the worker that it had before.
    resources: Vec<(String, Option<WorkerId>, Progress)>,
    began: Instant,
    until: Instant,
    /// Since when no resource that is waited for could succeed without an operator or an absent node.
    blocked_since: Option<Instant>,
    pub(in crate::node) poll_at: Instant,
}

impl Daemon {
    /// `by` is the operator, and `node` the node on which the command was run.
    pub(super) fn on_operation(
        &mut self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        auth: &Credentials,
        (names, operation): (&[String], Operation),
        (by, node): (&str, &str),
    ) {
        let Some(selected) = self.select(step, conn, auth, names) else { return };
        if self.queued_operations.len() + self.pending_operations.len() >= MAX_PENDING {
            let entries = [Err("too many commands are waiting".to_string())].into();
            return step.reply(conn, PauseReply { entries }.encode());
        }
        let names: Vec<String> = selected.into_iter().map(|(name, _)| name).collect();
        let delays = names.iter().filter_map(|name| Some(self.resource(name)?.operation_delay(&operation)));
        let try_at = step.now + delays.max().unwrap_or_default();
        self.queued_operations.push_back(QueuedOperation {
            conn,
            operation,
            names,
            by: sanitize_operator(by),
            node: node.to_string(),
            unix_now_s: auth.unix_now_s,
            due: try_at,
            try_at,
        });
    }

    /// Begins or refuses the queued requests, in the order of their arrival.
    pub(in crate::node) fn begin_queued_operations(&mut self, step: &mut DaemonStep<'_>) {
        let now = step.now;
        while self.queued_operations.front().is_some_and(|first| now >= first.try_at || self.common.stopping)
            && let Some(queued) = self.queued_operations.pop_front()
        {
            let (waited, mut refusals) = (now.since(queued.due), Vec::new());
            let (mut may_wait, mut unanswered) = (!self.common.stopping, Vec::new());
            for name in &queued.names {
                let supervisor = self.resource(name);
                if let Some(why) = self.why_not_operate(now, name, &queued.operation) {
                    may_wait &= waited < RECONNECT_TIME && supervisor.is_some_and(|it| it.is_reconnecting(now));
                    refusals.push(Err(why));
                } else if let Some(it) = supervisor.filter(|it| it.awaits_answers(&queued.operation, queued.due)) {
                    may_wait &= waited < it.answer_time();
                    refusals.push(Err(format!("{name}: too few nodes answer, so nothing was changed")));
                    unanswered.push(name);
                }
            }
            if refusals.is_empty() {
                self.begin_operation(step, queued);
            } else if may_wait {
                for name in &unanswered {
                    self.with_named(step, name, |supervisor, cx| supervisor.poll_for_operation(cx));
                }
                let pause = if unanswered.is_empty() { FIRST_POLL } else { waited.clamp(FIRST_POLL, SLOWEST_POLL) };
                self.queued_operations.push_front(QueuedOperation { try_at: now + pause, ..queued });
            } else {
                refusals.dedup();
                step.reply(queued.conn, PauseReply { entries: refusals }.encode());
            }
        }
    }

    fn why_not_operate(&self, now: Instant, name: &str, operation: &Operation) -> Option<String> {
        match self.resource(name) {
            _ if self.common.stopping => Some(STOPPING.to_string()),
            None => Some(format!("there is no resource {name} on this node")),
            Some(supervisor) => {
                let why = match operation {
                    Operation::CheckOff(node) => switch_off::why_needed(now, supervisor, node),
                    _ => supervisor.may_operate(now, operation).err(),
                };
                why.map(|why| format!("{name}: {why}"))
            }
        }
    }

    fn begin_operation(&mut self, step: &mut DaemonStep<'_>, queued: QueuedOperation) {
        let QueuedOperation { conn, operation, names, by, node, unix_now_s, .. } = queued;
        let now = step.now;
        let (mut resources, mut until) = (Vec::new(), now);
        for name in names {
            if !matches!(operation, Operation::CheckDrain(_) | Operation::CheckOff(_) | Operation::CheckDetach) {
                step.log_command(Some(&name), &operation.to_string(), &format!("{by} on {node}"));
            }
            self.with_named(step, &name, |supervisor, cx| {
                until = until.max(now + operation_timeout(supervisor.settings(), &operation));
                resources.push((name.clone(), supervisor.worker(), Progress::Waiting(String::new())));
                supervisor.operate(cx, &operation, &by, unix_now_s);
            });
        }
        let poll_at = now + FIRST_POLL;
        let pending = PendingOperation { conn, operation, resources, began: now, until, blocked_since: None, poll_at };
        self.pending_operations.push(pending);
    }

    /// Polls the peers for the resources that are waited for, if that is due.
    pub(in crate::node) fn poll_for_operations(&mut self, step: &mut DaemonStep<'_>) {
        let due = self.pending_operations.iter().filter(|pending| step.now >= pending.poll_at);
        let open = due.flat_map(|pending| &pending.resources).filter(|(.., progress)| is_waiting(progress));
        for name in open.map(|(name, ..)| name.clone()).collect::<Vec<_>>() {
            self.with_named(step, &name, |supervisor, cx| supervisor.poll_for_operation(cx));
        }
    }

    /// Replies to the requests that have an outcome.
    pub(in crate::node) fn answer_pending_operations(&mut self, step: &mut DaemonStep<'_>) {
        let now = step.now;
        for mut pending in core::mem::take(&mut self.pending_operations) {
            let is_due = now >= pending.poll_at || self.common.stopping;
            // With many resources, checking all of them at every input would take quadratic time.
            let checks = is_due || pending.resources.len() == 1;
            let open =
                pending.resources.iter_mut().take_while(|_| checks).filter(|(.., progress)| is_waiting(progress));
            for (name, worker, progress) in open {
                *progress = match self.resource(name) {
                    Some(supervisor) => supervisor.progress(now, &pending.operation, (pending.began, *worker)),
                    None => Progress::Failed("it has been removed from this node".to_string()),
                };
            }
            if is_due {
                pending.poll_at = now + now.since(pending.began).clamp(FIRST_POLL, SLOWEST_POLL);
                self.end_if_blocked(now, &mut pending);
            }
            let is_over = (is_due && now >= pending.until) || self.common.stopping;
            if !is_over && pending.resources.iter().any(|(.., progress)| is_waiting(progress)) {
                self.pending_operations.push(pending);
                continue;
            }
            let entries = pending.resources.into_iter().map(|(name, _, progress)| match progress {
                Progress::Done(text) => Ok(format!("{name}: {text}")),
                Progress::Failed(text) => Err(format!("{name}: {text}")),
                Progress::Waiting(text) => {
                    let supervisor = self.resource(&name).filter(|_| starts(&pending.operation));
                    let cause = supervisor.and_then(|it| why_down(&status::detail(now, it, self.queue_reason(it))));
                    Err(format!("{name}: {text}{}", cause.map_or(String::new(), |why| format!(". Cause: {why}"))))
                }
            });
            step.reply(pending.conn, PauseReply { entries: entries.collect() }.encode());
        }
    }

    /// Moves the time limit of a request to now, if waiting has become useless.
    fn end_if_blocked(&self, now: Instant, pending: &mut PendingOperation) {
        let mut patience = BLOCKED_TIME;
        let open = pending.resources.iter().filter(|(.., progress)| is_waiting(progress));
        for supervisor in open.filter_map(|(name, ..)| self.resource(name)) {
            if !supervisor.is_blocked(now, &pending.operation) {
                pending.blocked_since = None;
                return;
            }
            patience = patience.max(supervisor.settings().heartbeat_interval * BLOCKED_BEATS);
        }
        if now.since(*pending.blocked_since.get_or_insert(now)) >= patience {
            pending.until = now;
        }
    }

    /// Why a request for the resource `name` has no outcome yet. `detail` is the status of that resource.
    pub(super) fn why_operation_waits(&self, name: &str, detail: &StatusDetail) -> Option<String> {
        for pending in &self.pending_operations {
            if let Some((.., Progress::Waiting(text))) = pending.resources.iter().find(|(known, ..)| known == name) {
                let cause = why_down(detail).filter(|_| starts(&pending.operation));
                return Some(cause.unwrap_or_else(|| text.clone()));
            }
        }
        let is_queued = self.queued_operations.iter().any(|queued| queued.names.iter().any(|known| known == name));
        is_queued.then(|| "the command begins once the other nodes have reported their state".to_string())
    }
}

/// Whether an operation waits until the resource runs.
const fn starts(operation: &Operation) -> bool {
    matches!(operation, Operation::Lift(Scope::Everywhere) | Operation::Restart | Operation::RestartPart(_))
}

/// The problems that keep a resource from running, as `status` shows them.
fn why_down(detail: &StatusDetail) -> Option<String> {
    let severe = detail.findings.iter().filter(|it| it.is_severe()).map(hastmon_replica::finding::Finding::text);
    let reasons: Vec<String> = severe.chain(detail.waiting_for.clone()).map(|text| text.to_string()).collect();
    (detail.runs_on.is_none() && !reasons.is_empty()).then(|| reasons.join("; "))
}

const fn is_waiting(progress: &Progress) -> bool {
    matches!(progress, Progress::Waiting(_))
}
