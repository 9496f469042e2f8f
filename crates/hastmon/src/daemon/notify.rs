//! Runs the administrator's `notify` script, once per event, sequentially and rate-limited. No decision, script or
//! worker waits for it. [`Event::is_for_notify`] selects the events.

use std::cell::Cell;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::hooks::{Exit, Outcome};
use hastmon_core::time::Instant;
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::News;
use crate::history::Record;
use crate::os::alarm::sleep_until;
use crate::os::clock;
use crate::os::realtime::Starter;
use crate::script::{errand, why_not_started};

/// The maximum number of queued events. More would be stale when delivered, so they are dropped and counted.
const MAX_WAITING: usize = 64;
/// The number of runs allowed without delay, so that a failover of many resources is reported in full.
const BURST: u32 = 20;
/// After a burst, one run is allowed per interval, and it reports how many events were dropped. Each quiet interval
/// restores one run of the burst.
const INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a run. An unresponsive mail server must not block later notifications.
const CALL_TIME: Duration = Duration::from_secs(30);
/// How long an exiting daemon waits for its last notifications, such as a failed `stop`.
const END_TIME: Duration = Duration::from_secs(2);

/// Counters of the notification results.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) done: Cell<u64>,
    pub(super) failed: Cell<u64>,
    pub(super) left_out: Cell<u64>,
}

/// The handle for queueing notifications.
#[derive(Debug)]
pub(super) struct Notifier {
    jobs: mpsc::Sender<Job>,
    task: JoinHandle<()>,
    pub(super) counts: Rc<Counts>,
}

/// A queued notification.
#[derive(Debug)]
struct Job {
    path: String,
    record: Record,
}

/// The script's input: the event, and how many events were dropped before it.
#[derive(Serialize)]
struct Notice<'a> {
    #[serde(flatten)]
    record: &'a Record,
    left_out: u64,
}

impl Notifier {
    /// `starter` starts scripts without this process's raised priority.
    pub(super) fn new(news: mpsc::Sender<News>, starter: Rc<Starter>) -> Self {
        let (jobs, waiting) = mpsc::channel(MAX_WAITING);
        let counts = Rc::new(Counts::default());
        let caller = Caller { news, starter, counts: Rc::clone(&counts), untold: Cell::new(0) };
        Self { jobs, task: tokio::task::spawn_local(caller.work(waiting)), counts }
    }

    /// Queues an event for the script at `path`.
    pub(super) fn push(&self, path: &str, record: Record) {
        if self.jobs.try_send(Job { path: path.to_string(), record }).is_err() {
            add(&self.counts.left_out);
        }
    }

    /// Waits briefly for the pending notifications.
    pub(super) async fn end(self) {
        drop(self.jobs);
        let _ = tokio::time::timeout(END_TIME, self.task).await;
    }
}

fn add(count: &Cell<u64>) {
    count.set(count.get().saturating_add(1));
}

/// The task that runs the script.
struct Caller {
    news: mpsc::Sender<News>,
    starter: Rc<Starter>,
    counts: Rc<Counts>,
    /// How many of the dropped events have been reported.
    untold: Cell<u64>,
}

impl Caller {
    async fn work(self, mut waiting: mpsc::Receiver<Job>) {
        let mut limit = Limit { left: BURST, refilled: clock::now() };
        // The newest event that the rate limit has held back.
        let mut held: Option<Job> = None;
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
                self.call(job).await;
            }
        }
        // The rate limit no longer matters, because nothing follows.
        if let Some(job) = held {
            self.call(job).await;
        }
    }

    async fn call(&self, job: Job) {
        let left_out = self.counts.left_out.get() - self.untold.replace(self.counts.left_out.get());
        let mut text = serde_json::to_vec(&Notice { record: &job.record, left_out }).unwrap_or_default();
        text.push(b'\n');
        let (outcome, said) = self.run(&job, &text).await;
        if outcome.is_success() {
            add(&self.counts.done);
            return;
        }
        add(&self.counts.failed);
        let event = Box::new(Event::NotifyFailed { path: job.path, outcome, output: said });
        let _ = self.news.send(News::Event(job.record.resource, event)).await;
    }

    /// Runs the script. Returns its outcome and its standard error output.
    async fn run(&self, job: &Job, text: &[u8]) -> (Outcome, Vec<String>) {
        let Job { path, record } = job;
        let mut command = Command::new(path);
        command
            .env("HASTMON_RESOURCE", record.resource.as_deref().unwrap_or_default())
            .env("HASTMON_NODE", &record.node)
            .env("HASTMON_EVENT", record.event.kind())
            .env("HASTMON_TEXT", crate::os::log::clean(&record.text))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0);
        let mut child = match self.starter.start(command).await {
            Ok(child) => child,
            Err(error) => return (Outcome::Ended(Exit::NotStarted(why_not_started(path, &error))), Vec::new()),
        };
        let input = child.stdin.take();
        let talk = async {
            // A script that does not read its input still counts as notified.
            let _ = async { input?.write_all(text).await.ok() }.await;
            std::future::pending::<()>().await
        };
        let (ended, said) = errand::end(child, tokio::time::timeout(CALL_TIME, talk)).await;
        (ended.map_or(Outcome::TimedOut(CALL_TIME), Outcome::Ended), said)
    }
}

/// A token bucket that limits the rate of runs.
struct Limit {
    left: u32,
    refilled: Instant,
}

impl Limit {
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

    fn record(number: u64) -> Record {
        Record::new(number, number, "a", Some("web"), Some(3), Event::Forced)
    }

    fn run<T>(work: impl AsyncFnOnce(mpsc::Receiver<News>, Notifier) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let (news, inbox) = mpsc::channel(64);
            work(inbox, Notifier::new(news, Rc::new(Starter::new().unwrap()))).await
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
    fn a_script_gets_the_event_as_json_and_its_words_in_the_environment() {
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
    fn a_flood_is_told_as_a_burst_and_the_rest_as_a_number_with_the_last() {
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
        let told: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(told[..20].iter().zip(0..20).all(|(told, number)| told["seq"] == number && told["left_out"] == 0));
        assert_eq!((told.len(), &told[20]["seq"], &told[20]["left_out"]), (21, &49.into(), &29.into()));
    }

    #[test]
    fn a_script_that_fails_or_does_not_exist_is_told_with_what_it_said() {
        let directory = tempfile::tempdir().unwrap();
        let path = script(directory.path(), "echo no mail server >&2; exit 3");
        run(async |mut inbox, notifier| {
            notifier.push(&path, record(1));
            notifier.push("/no/such/script", record(2));
            let mut told = async || {
                let Some(News::Event(resource, event)) = inbox.recv().await else { panic!("no event") };
                assert_eq!(resource.as_deref(), Some("web"));
                (event.to_string(), *event)
            };
            let (text, event) = told().await;
            assert!(text.ends_with("notify.sh: exit code 3: no mail server"), "{text}");
            assert!(matches!(event, Event::NotifyFailed { output, .. } if output == ["no mail server"]));
            let (text, _) = told().await;
            assert!(text.contains("/no/such/script: could not be started") && text.contains("does it exist"), "{text}");
            assert_eq!(notifier.counts.failed.get(), 2);
        });
    }

    #[test]
    fn quiet_times_make_up_for_a_burst() {
        let start = Instant::from_nanos(1_000_000_000_000);
        let mut limit = Limit { left: 2, refilled: start };
        let mut take = |after: Duration| limit.take(start + after);
        assert!(take(Duration::ZERO) && take(Duration::ZERO) && !take(Duration::ZERO));
        assert!(!take(INTERVAL - Duration::from_millis(1)) && take(INTERVAL) && !take(INTERVAL));
        let many = INTERVAL * 1000;
        assert!((0..BURST).all(|_| take(many)) && !take(many));
    }
}
