//! Runs the administrator's `notify` script, once per event, sequentially and rate-limited. No decision, script or
//! worker waits for it. [`Event::triggers_notify`] selects the events.

use std::cell::Cell;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::hooks::{Exit, HookOutcome};
use hastmon_core::time::Instant;
use hastmon_host::history::HistoryRecord;
use hastmon_host::os::alarm::sleep_until;
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::{one_shot, why_not_started};
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::LoopEvent;

/// The maximum number of queued events. More would be stale when delivered, so they are dropped and counted.
const MAX_WAITING: usize = 64;
/// The number of runs allowed without delay, so that a failover of many resources is reported in full.
const BURST: u32 = 20;
/// After a burst, one run is allowed per interval, and it reports how many events were dropped. Each quiet interval
/// restores one run of the burst.
const INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a run. An unresponsive mail server must not block later notifications.
const RUN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an exiting daemon waits for its last notifications, such as a failed `stop`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Counters of the notification results.
#[derive(Debug, Default)]
pub(super) struct NotifyCounts {
    pub(super) done: Cell<u64>,
    pub(super) failed: Cell<u64>,
    pub(super) left_out: Cell<u64>,
}

/// The handle for queueing notifications.
#[derive(Debug)]
pub(super) struct Notifier {
    jobs: mpsc::Sender<NotifyJob>,
    task: JoinHandle<()>,
    pub(super) counts: Rc<NotifyCounts>,
}

/// A queued notification.
#[derive(Debug)]
struct NotifyJob {
    path: String,
    record: HistoryRecord,
}

/// The script's input: the event, and how many events were dropped before it.
#[derive(Serialize)]
struct Notification<'a> {
    #[serde(flatten)]
    record: &'a HistoryRecord,
    left_out: u64,
}

impl Notifier {
    /// `starter` starts scripts without this process's raised priority.
    pub(super) fn new(to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) -> Self {
        let (jobs, waiting) = mpsc::channel(MAX_WAITING);
        let counts = Rc::new(NotifyCounts::default());
        let runner = NotifyTask { to_loop, starter, counts: Rc::clone(&counts), reported_drops: Cell::new(0) };
        Self { jobs, task: spawn_local(runner.work(waiting)), counts }
    }

    /// Queues an event for the script at `path`.
    pub(super) fn push(&self, path: &str, record: HistoryRecord) {
        if self.jobs.try_send(NotifyJob { path: path.to_string(), record }).is_err() {
            add(&self.counts.left_out);
        }
    }

    /// Waits briefly for the pending notifications.
    pub(super) async fn end(self) {
        drop(self.jobs);
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.task).await;
    }
}

fn add(count: &Cell<u64>) {
    count.set(count.get().saturating_add(1));
}

/// The task that runs the script.
struct NotifyTask {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    counts: Rc<NotifyCounts>,
    /// How many of the dropped events have been reported.
    reported_drops: Cell<u64>,
}

impl NotifyTask {
    async fn work(self, mut waiting: mpsc::Receiver<NotifyJob>) {
        let mut limit = TokenBucket { left: BURST, refilled: clock::now() };
        // The newest event that the rate limit has held back.
        let mut held: Option<NotifyJob> = None;
        loop {
            let due = held.is_some().then(|| limit.refilled + INTERVAL);
            let job = tokio::select! {
                job = waiting.recv() => match job {
                    Some(job) if held.is_none() && limit.take(clock::now()) => Some(job),
                    Some(job) => {
                        if held.replace(job).is_some() {
                            add(&self.counts.left_out);
                        }
                        None
                    }
                    None => break,
                },
                () = sleep_until(due) => held.take_if(|_| limit.take(clock::now())),
            };
            if let Some(job) = job {
                self.deliver(job).await;
            }
        }
        // The rate limit no longer matters, because nothing follows.
        if let Some(job) = held {
            self.deliver(job).await;
        }
    }

    async fn deliver(&self, job: NotifyJob) {
        let left_out = self.counts.left_out.get() - self.reported_drops.replace(self.counts.left_out.get());
        let mut text = serde_json::to_vec(&Notification { record: &job.record, left_out }).unwrap_or_default();
        text.push(b'\n');
        let (outcome, stderr) = self.run(&job, &text).await;
        if outcome.is_success() {
            add(&self.counts.done);
            return;
        }
        add(&self.counts.failed);
        let event = Box::new(Event::NotifyFailed { path: job.path, outcome, output: stderr });
        let _ = self.to_loop.send(LoopEvent::Event(job.record.resource, event)).await;
    }

    /// Runs the script. Returns its outcome and its standard error output.
    async fn run(&self, job: &NotifyJob, text: &[u8]) -> (HookOutcome, Vec<String>) {
        let NotifyJob { path, record } = job;
        let mut command = Command::new(path);
        command
            .env("HASTMON_RESOURCE", record.resource.as_deref().unwrap_or_default())
            .env("HASTMON_NODE", &record.node)
            .env("HASTMON_EVENT", record.event.kind())
            .env("HASTMON_TEXT", hastmon_host::os::log::clean(&record.text))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0);
        let mut child = match self.starter.start(command).await {
            Ok(child) => child,
            Err(error) => return (HookOutcome::Ended(Exit::NotStarted(why_not_started(path, &error))), Vec::new()),
        };
        let input = child.stdin.take();
        let write_input = async {
            // A script that does not read its input still counts as notified.
            let _ = async { input?.write_all(text).await.ok() }.await;
            std::future::pending::<()>().await
        };
        let (ended, stderr) = one_shot::wait(child, tokio::time::timeout(RUN_TIMEOUT, write_input)).await;
        (ended.map_or(HookOutcome::TimedOut(RUN_TIMEOUT), HookOutcome::Ended), stderr)
    }
}

/// A token bucket that limits the rate of runs.
struct TokenBucket {
    left: u32,
    refilled: Instant,
}

impl TokenBucket {
    fn take(&mut self, now: Instant) -> bool {
        let earned = now.since(self.refilled).as_nanos() / INTERVAL.as_nanos();
        if earned > 0 {
            self.left = self.left.saturating_add(u32::try_from(earned).unwrap_or(BURST)).min(BURST);
            self.refilled = now;
        }
        let may = self.left > 0;
        self.left = self.left.saturating_sub(1);
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use tokio::task::LocalSet;

    fn script(directory: &Path, body: &str) -> String {
        let path = directory.join("notify.sh");
        fs::write(&path, format!("#!/bin/sh\ncd {}\n{body}\n", directory.display())).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path.display().to_string()
    }

    fn record(number: u64) -> HistoryRecord {
        HistoryRecord::new(number, number, "a", Some("web"), Some(3), Event::Forced)
    }

    fn run<T>(work: impl AsyncFnOnce(mpsc::Receiver<LoopEvent>, Notifier) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let (to_loop, inbox) = mpsc::channel(64);
            work(inbox, Notifier::new(to_loop, Rc::new(Starter::new().unwrap()))).await
        })
    }

    async fn until(condition: impl Fn() -> bool) {
        for _ in 0..6000 {
            if condition() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("it does not come");
    }

    #[test]
    fn script_gets_the_event_as_json_and_its_text_in_the_environment() {
        let directory = tempfile::tempdir().unwrap();
        let path = script(
            directory.path(),
            "cat >json; echo \"$HASTMON_EVENT $HASTMON_RESOURCE $HASTMON_NODE $HASTMON_TEXT\" >words",
        );
        run(async |_inbox, notifier| {
            notifier.push(&path, record(7));
            until(|| notifier.counts.done.get() == 1).await;
        });
        let json: serde_json::Value =
            serde_json::from_slice(&fs::read(directory.path().join("json")).unwrap()).unwrap();
        assert_eq!(
            (&json["kind"], &json["resource"], &json["seq"], &json["left_out"]),
            (&"forced".into(), &"web".into(), &7.into(), &0.into())
        );
        let words = fs::read_to_string(directory.path().join("words")).unwrap();
        assert!(words.starts_with("forced web a FORCED: an operator"), "{words}");
    }

    #[test]
    fn flood_is_delivered_as_a_burst_and_then_the_last_event_with_a_count() {
        let directory = tempfile::tempdir().unwrap();
        let path = script(directory.path(), "cat >>json");
        run(async |_inbox, notifier| {
            for number in 0..50 {
                notifier.push(&path, record(number));
            }
            until(|| notifier.counts.left_out.get() == 29).await;
            assert_eq!(notifier.counts.done.get(), 20);
            // The last event was held back, and is delivered when the daemon exits.
            notifier.end().await;
        });
        let text = fs::read_to_string(directory.path().join("json")).unwrap();
        let received: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(
            received[..20]
                .iter()
                .zip(0..20)
                .all(|(received, number)| received["seq"] == number && received["left_out"] == 0)
        );
        assert_eq!((received.len(), &received[20]["seq"], &received[20]["left_out"]), (21, &49.into(), &29.into()));
    }

    #[test]
    fn failing_or_missing_script_is_reported_with_its_output() {
        let directory = tempfile::tempdir().unwrap();
        let path = script(directory.path(), "echo no mail server >&2; exit 3");
        run(async |mut inbox, notifier| {
            notifier.push(&path, record(1));
            notifier.push("/no/such/script", record(2));
            let mut received = async || {
                let Some(LoopEvent::Event(resource, event)) = inbox.recv().await else { panic!("no event") };
                assert_eq!(resource.as_deref(), Some("web"));
                (event.to_string(), *event)
            };
            let (text, event) = received().await;
            assert!(text.ends_with("notify.sh: exit code 3: no mail server"), "{text}");
            assert!(matches!(event, Event::NotifyFailed { output, .. } if output == ["no mail server"]));
            let (text, _) = received().await;
            assert!(text.contains("/no/such/script: could not be started") && text.contains("does it exist"), "{text}");
            assert_eq!(notifier.counts.failed.get(), 2);
        });
    }

    #[test]
    fn quiet_periods_refill_the_burst() {
        let start = Instant::from_nanos(1_000_000_000_000);
        let mut limit = TokenBucket { left: 2, refilled: start };
        let mut take = |after: Duration| limit.take(start + after);
        assert!(take(Duration::ZERO) && take(Duration::ZERO) && !take(Duration::ZERO));
        assert!(!take(INTERVAL - Duration::from_millis(1)) && take(INTERVAL) && !take(INTERVAL));
        let many = INTERVAL * 1000;
        assert!((0..BURST).all(|_| take(many)) && !take(many));
    }
}
