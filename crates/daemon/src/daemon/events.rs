//! Distributes events beyond the log. Each gets a time, sequence number, node and epoch, and goes to the history, the
//! metrics and the `notify` script. Never blocks.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::alert::standbys::StandbyWatch;
use hastmon_core::event::Event;
use hastmon_core::node::Daemon;
use hastmon_core::time::Instant;
use hastmon_core::types::State;
use hastmon_host::history::HistoryRecord;
use hastmon_host::history::writer::{HistoryWriter, WriteStatus};
use hastmon_host::os::clock;
use hastmon_host::os::task::spawn_local;
use hastmon_host::store::Store;
use tokio::sync::mpsc;

use super::LoopEvent;
use super::alerts::Alerts;
use super::metrics::{HookStats, Metrics};
use super::notify::Notifier;
use crate::log_event;
use crate::worker::offline_events;

/// The queue size for changes of the history writer's state, which is either failing or working.
const MAX_TROUBLES: usize = 2;
/// A worker event that arrives within this time gets the daemon's timestamp, so that times are usually in order.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(250);

/// Starts the history writer, with a size limit in bytes. Call it before the process gets realtime priority, which the
/// history does not need.
///
/// # Errors
/// Fails if no thread can be started.
pub(super) fn start_history(to_loop: mpsc::Sender<LoopEvent>, store: &Store, limit: u64) -> io::Result<HistoryWriter> {
    let (sender, mut troubles) = mpsc::channel(MAX_TROUBLES);
    let report = move |trouble| sender.try_send(trouble).is_ok();
    let writer = HistoryWriter::start(store.directory().to_path_buf(), limit, report)?;
    spawn_local(async move {
        while let Some(trouble) = troubles.recv().await {
            let event = match trouble {
                WriteStatus::Failing(why) => Event::HistoryFailed { why },
                WriteStatus::Recovered => Event::HistoryBack,
            };
            let _ = to_loop.send(LoopEvent::Event(None, Box::new(event))).await;
        }
    });
    Ok(writer)
}

/// The sink for all events of this daemon and its workers.
#[derive(Debug)]
pub(super) struct EventSink {
    history: HistoryWriter,
    metrics: Metrics,
    notifier: Notifier,
    standbys: StandbyWatch,
    pub(super) alerts: Rc<Alerts>,
    /// Events about the previous daemon, which become this daemon's first records.
    earlier: Vec<(Instant, Event)>,
    /// When the worker did what the current loop step handles. This may be long ago if the daemon was stalled.
    pub(super) worker_time: Option<Instant>,
    seq: u64,
    /// The number of events dropped from the history that are not yet reported in it.
    lost: u64,
}

impl EventSink {
    pub(super) fn new(history: HistoryWriter, pidfile: &Path, notifier: Notifier, alerts: Rc<Alerts>) -> Self {
        Self {
            history,
            metrics: Metrics::new(),
            notifier,
            standbys: StandbyWatch::default(),
            alerts,
            earlier: offline_events::take(pidfile),
            worker_time: None,
            seq: 0,
            lost: 0,
        }
    }

    /// Logs and records an event of this process.
    pub(super) fn emit(&mut self, daemon: &Daemon, resource: Option<&str>, event: Event) {
        for (at, event) in std::mem::take(&mut self.earlier) {
            self.record(daemon, at, None, event);
        }
        log_event(resource, &event);
        let is_from_worker = matches!(
            event,
            Event::HookEnded { .. } | Event::StateChanged { new: State::Stopping | State::Stopped | State::Failed, .. }
        );
        let at = self.worker_time.filter(|at| is_from_worker && clock::now().since(*at) >= MAX_REPORT_DELAY);
        self.record(daemon, at.unwrap_or_else(clock::now), resource, event);
    }

    /// Records an event without logging it, for example one that a worker has logged itself.
    pub(super) fn record(&mut self, daemon: &Daemon, at: Instant, resource: Option<&str>, event: Event) {
        if self.lost > 0 {
            let missing = Event::EventsLost { count: self.lost };
            let record = self.record_of(daemon, at, None, missing.clone());
            if self.history.push(record).is_ok() {
                self.lost = 0;
                log_event(None, &missing);
                self.metrics.count_event(None, &missing);
            }
        }
        self.metrics.count_event(resource, &event);
        self.alerts.on_event(daemon, &event);
        let record = self.record_of(daemon, at, resource, event);
        if record.event.triggers_notify()
            && let Some(path) = script_for(daemon, resource)
        {
            self.notifier.push(path, record.clone());
        }
        if self.history.push(record).is_err() {
            self.lost += 1;
        }
    }

    /// Emits an event for each standby that has not been ready for a while.
    pub(super) fn check_standbys(&mut self, daemon: &Daemon) {
        for (resource, event) in self.standbys.check(clock::now(), daemon.resources()) {
            self.emit(daemon, Some(&resource), event);
        }
    }

    fn record_of(&mut self, daemon: &Daemon, at: Instant, resource: Option<&str>, event: Event) -> HistoryRecord {
        self.seq += 1;
        let epoch = resource.and_then(|name| daemon.resource(name)?.epoch());
        HistoryRecord::new(clock::unix_time_ms(at), self.seq, &daemon.config().node, resource, epoch, event)
    }

    /// The counter for `status` runs whose result is unchanged.
    pub(super) fn status_counter(&mut self, resource: &str) -> HookStats {
        self.metrics.status_counter(resource)
    }

    /// The metrics in the Prometheus text format.
    pub(super) fn metrics(&self, daemon: &Daemon) -> String {
        self.metrics.text(clock::now(), daemon, &self.notifier.counts)
    }

    /// Applies a new configuration.
    pub(super) fn adopt(&mut self, daemon: &Daemon) {
        self.metrics.forget_gone(daemon);
        if !self.history.set_limit(daemon.config().history_bytes) {
            log::warn!("the history keeps its size limit until the next reload: the disk is too slow");
        }
    }

    /// Flushes the last events, briefly and not beyond `until`. Waits for the `notify` script only if `at_once` is
    /// false.
    pub(super) async fn end(self, at_once: bool, until: Instant) {
        if !at_once {
            let _ = tokio::time::timeout(until.since(clock::now()), self.notifier.end()).await;
        }
        self.history.finish(until.since(clock::now()));
    }
}

/// The `notify` script of a resource, or the global one if the resource is not configured.
fn script_for<'a>(daemon: &'a Daemon, resource: Option<&str>) -> Option<&'a str> {
    match resource.and_then(|name| daemon.resource(name)) {
        Some(supervisor) => supervisor.settings().notify.as_deref(),
        None => daemon.config().notify.as_deref(),
    }
}
