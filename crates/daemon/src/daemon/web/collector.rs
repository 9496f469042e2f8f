//! The thread that builds the documents and the event stream. It works only while a client waits, and all clients share
//! each result, so the load on the main loop and on the other nodes does not grow with their number.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use hastmon_cluster::rollout::Lineage;
use hastmon_cluster::view::{ClusterView, status};
use hastmon_core::node::Daemon;
use hastmon_core::time::Instant;
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_host::cluster::history::HistorySurvey;
use hastmon_host::cluster::survey::Survey;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::clock;
use hyper::body::Bytes;
use serde::Serialize;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::timeline::Timeline;
use crate::daemon::events::EventSink;

/// Each document is built at most this often, so that a change is on the page within half a second.
const INTERVAL: Duration = Duration::from_millis(200);
/// The interval grows by this much for each resource, which keeps the main loop's share of the work small.
const INTERVAL_PER_RESOURCE: Duration = Duration::from_millis(1);
/// An unchanged view is repeated this often, so that the page can detect a loss of contact.
const REPEAT_INTERVAL: Duration = Duration::from_millis(950);
/// The time for a node to accept a connection. The short one applies while a node is known to be down, because every
/// update waits for that node.
const SHORT_WAIT: Duration = Duration::from_millis(200);
const LONG_WAIT: Duration = Duration::from_secs(1);
/// The minimum and maximum time between two readings of the histories. Between them, a change causes a reading.
const MIN_HISTORY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_HISTORY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Document {
    Metrics,
    Status,
    Cluster,
}

/// A request of the server.
#[derive(Debug)]
pub(super) enum Job {
    Get(Document, oneshot::Sender<Bytes>),
    Watch(mpsc::Sender<Bytes>),
}

/// A request to the main loop for a copy of its state.
#[derive(Debug)]
pub(in crate::daemon) enum Query {
    ResourceCount(oneshot::Sender<usize>),
    Metrics(oneshot::Sender<String>),
    Status(oneshot::Sender<Vec<Entry<ResourceStatus>>>),
    Cluster(oneshot::Sender<Survey>),
    History(oneshot::Sender<HistorySurvey>),
}

impl Query {
    pub(in crate::daemon) fn answer(self, daemon: &Daemon, events: &EventSink, lineage: Option<Lineage>) {
        match self {
            Self::ResourceCount(reply) => _ = reply.send(daemon.resources().len()),
            Self::Metrics(reply) => _ = reply.send(events.metrics(daemon)),
            Self::Status(reply) => _ = reply.send(daemon.statuses(clock::now())),
            Self::Cluster(reply) => _ = reply.send(Survey::new(daemon, lineage, events.alerts.notes())),
            Self::History(reply) => _ = reply.send(HistorySurvey::new(daemon)),
        }
    }
}

struct Collector {
    to_daemon: mpsc::Sender<Query>,
    resolver: Resolver,
    waiting: RefCell<Vec<(Document, oneshot::Sender<Bytes>)>>,
    watchers: RefCell<Vec<mpsc::Sender<Bytes>>>,
    job_added: Notify,
    history_outdated: Notify,
    /// The last view in the event stream, without the times that change by themselves, and when it was sent.
    sent: Cell<Option<(ClusterView, Instant)>>,
    wait: Cell<Duration>,
}

/// Serves jobs until the server or the main loop ends.
pub(super) async fn run(mut jobs: mpsc::Receiver<Job>, to_daemon: mpsc::Sender<Query>) {
    let collector = Collector {
        to_daemon,
        resolver: Resolver::new(),
        waiting: RefCell::default(),
        watchers: RefCell::default(),
        job_added: Notify::new(),
        history_outdated: Notify::new(),
        sent: Cell::new(None),
        wait: Cell::new(LONG_WAIT),
    };
    let receive = async {
        while let Some(job) = jobs.recv().await {
            collector.add(job);
        }
    };
    tokio::select! {
        () = receive => {}
        _ = collector.serve(Document::Metrics) => {}
        _ = collector.serve(Document::Status) => {}
        _ = collector.serve(Document::Cluster) => {}
        _ = collector.serve_history() => {}
    }
}

impl Collector {
    fn add(&self, job: Job) {
        let (mut waiting, mut watchers) = (self.waiting.borrow_mut(), self.watchers.borrow_mut());
        waiting.retain(|(_, reply)| !reply.is_closed());
        watchers.retain(|watcher| !watcher.is_closed());
        match job {
            Job::Get(document, reply) => waiting.push((document, reply)),
            Job::Watch(watcher) => {
                watchers.push(watcher);
                self.sent.take();
            }
        }
        self.job_added.notify_waiters();
    }

    /// Returns `None` if the main loop has ended.
    async fn ask<T>(&self, query: fn(oneshot::Sender<T>) -> Query) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.to_daemon.send(query(reply)).await.ok()?;
        answer.await.ok()
    }

    fn is_watched(&self) -> bool {
        !self.watchers.borrow().is_empty()
    }

    async fn serve(&self, document: Document) -> Option<()> {
        loop {
            let replies: Vec<_> = self.waiting.borrow_mut().extract_if(.., |(wanted, _)| *wanted == document).collect();
            if replies.is_empty() && !(document == Document::Cluster && self.is_watched()) {
                self.job_added.notified().await;
                continue;
            }
            let began = clock::now();
            let content = Bytes::from(self.build(document).await?);
            replies.into_iter().for_each(|(_, reply)| _ = reply.send(content.clone()));
            let resources = u32::try_from(self.ask(Query::ResourceCount).await?).ok()?;
            sleep((began + INTERVAL).since(clock::now()) + INTERVAL_PER_RESOURCE * resources).await;
        }
    }

    async fn build(&self, document: Document) -> Option<String> {
        match document {
            Document::Metrics => self.ask(Query::Metrics).await,
            Document::Status => {
                let mut entries = self.ask(Query::Status).await?;
                status::hide(&mut entries);
                Some(json_line(&status::json(&entries)))
            }
            Document::Cluster => {
                let view = self.survey().await?;
                let json = json_line(&view);
                self.stream_view(view, &json);
                Some(json)
            }
        }
    }

    async fn survey(&self) -> Option<ClusterView> {
        loop {
            let view = self.ask(Query::Cluster).await?.ask(&self.resolver, self.wait.get()).await.public_view();
            let has_slow_node = view.nodes.iter().any(|node| node.up && node.error.is_some());
            let may_hurry = !has_slow_node && view.nodes.iter().any(|node| !node.up);
            let waited = self.wait.replace(if may_hurry { SHORT_WAIT } else { LONG_WAIT });
            if !has_slow_node || waited == LONG_WAIT {
                return Some(view);
            }
        }
    }

    /// Sends the view to the watchers if it has changed or is due.
    fn stream_view(&self, mut view: ClusterView, json: &str) {
        view.unix_ms = 0;
        view.nodes.iter_mut().for_each(|node| node.silent_seconds = None);
        view.resources.iter_mut().for_each(|resource| resource.running_seconds = None);
        let (now, sent) = (clock::now(), self.sent.take());
        if sent.as_ref().is_some_and(|(old, at)| *old == view && now.since(*at) < REPEAT_INTERVAL) {
            return self.sent.set(sent);
        }
        if sent.is_none_or(|(old, _)| !has_same_placement(&old, &view)) {
            self.history_outdated.notify_one();
        }
        self.broadcast("cluster", json);
        self.sent.set(Some((view, now)));
    }

    async fn serve_history(&self) -> Option<()> {
        let mut timeline = Timeline::default();
        let mut interval = MAX_HISTORY_INTERVAL;
        loop {
            let has_changed = timeout(interval, self.history_outdated.notified()).await.is_ok();
            // Read twice after a change, because its events may not have been written yet.
            interval = if has_changed { Duration::ZERO } else { MAX_HISTORY_INTERVAL };
            if !self.is_watched() {
                timeline = Timeline::default();
                continue;
            }
            let now_ms = clock::unix_time_ms(clock::now());
            let survey = self.ask(Query::History).await?;
            timeline.update(now_ms, survey.merged(&self.resolver, Timeline::query(now_ms), LONG_WAIT).await);
            self.broadcast("history", &json_line(&timeline));
            sleep(MIN_HISTORY_INTERVAL).await;
        }
    }

    /// Sends an event, and drops the watchers that are gone or too slow.
    fn broadcast(&self, name: &str, json_line: &str) {
        let event = Bytes::from(format!("event: {name}\ndata: {json_line}\n"));
        self.watchers.borrow_mut().retain(|watcher| watcher.try_send(event.clone()).is_ok());
    }
}

fn has_same_placement(old: &ClusterView, new: &ClusterView) -> bool {
    old.resources.iter().map(|of| (of.epoch, &of.nodes)).eq(new.resources.iter().map(|of| (of.epoch, &of.nodes)))
}

fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default() + "\n"
}
