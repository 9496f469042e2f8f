//! What becomes of an event besides its line in the log: it gets its time, its number, its node and its epoch, and goes to the history, to the
//! metrics, and to the script of `notify`. Waits for nobody.

use std::io;
use std::path::Path;
use std::time::Duration;

use hastmon_core::daemon::Daemon;
use hastmon_core::event::Event;
use hastmon_core::time::Instant;
use hastmon_core::types::State;
use tokio::sync::mpsc;

use super::News;
use super::metrics::{Metrics, Tally};
use super::notify::Notifier;
use crate::guardian::alone;
use crate::history::Record;
use crate::history::writer::{Trouble, Writer};
use crate::log_event;
use crate::os::clock;
use crate::store::Store;

/// News of the history that wait: it is written, or it is not.
const MAX_TROUBLES: usize = 2;
/// What a worker tells sooner than this has the time of the daemon, so that times are in order as a rule.
const LATE: Duration = Duration::from_millis(250);

/// Begins the history, of this size in bytes at most. Call it before this process becomes realtime: the history need not be in time.
///
/// # Errors
/// The system has no thread left.
pub(super) fn start_history(news: mpsc::Sender<News>, store: &Store, limit: u64) -> io::Result<Writer> {
    let (teller, mut troubles) = mpsc::channel(MAX_TROUBLES);
    let tell = move |trouble| teller.try_send(trouble).is_ok();
    let writer = Writer::start(store.directory().to_path_buf(), limit, tell)?;
    tokio::task::spawn_local(async move {
        while let Some(trouble) = troubles.recv().await {
            let event = match trouble {
                Trouble::Begins(why) => Event::HistoryFailed { why },
                Trouble::Ends => Event::HistoryBack,
            };
            let _ = news.send(News::Event(None, Box::new(event))).await;
        }
    });
    Ok(writer)
}

/// The way of all events of this daemon and of its workers.
#[derive(Debug)]
pub(super) struct Events {
    history: Writer,
    metrics: Metrics,
    notifier: Notifier,
    /// What has become of the daemon before: the first lines of this one.
    earlier: Vec<(Instant, Event)>,
    /// When the worker has done what this turn of the loop hears of: long ago, if the daemon has stood still.
    pub(super) deeds_at: Option<Instant>,
    seq: u64,
    /// Those that the history had no room for and that it does not know of yet.
    lost: u64,
}

impl Events {
    pub(super) fn new(history: Writer, pidfile: &Path, notifier: Notifier) -> Self {
        Self {
            history,
            metrics: Metrics::new(),
            notifier,
            earlier: alone::take(pidfile),
            deeds_at: None,
            seq: 0,
            lost: 0,
        }
    }

    /// An event of this process, which goes to the log, too.
    pub(super) fn tell(&mut self, daemon: &Daemon, resource: Option<&str>, event: Event) {
        for (at, event) in std::mem::take(&mut self.earlier) {
            self.record(daemon, at, None, event);
        }
        log_event(resource, &event);
        let is_deed = matches!(
            event,
            Event::HookEnded { .. } | Event::StateChanged { new: State::Stopping | State::Stopped | State::Failed, .. }
        );
        let at = self.deeds_at.filter(|at| is_deed && clock::now().since(*at) >= LATE);
        self.record(daemon, at.unwrap_or_else(clock::now), resource, event);
    }

    /// An event of a worker, which has logged it itself.
    pub(super) fn record(&mut self, daemon: &Daemon, at: Instant, resource: Option<&str>, event: Event) {
        if self.lost > 0 {
            let missing = Event::EventsLost { count: self.lost };
            let record = self.record_of(daemon, at, None, missing.clone());
            if self.history.push(record).is_ok() {
                self.lost = 0;
                log_event(None, &missing);
                self.metrics.note(None, &missing);
            }
        }
        self.metrics.note(resource, &event);
        let record = self.record_of(daemon, at, resource, event);
        if record.event.is_for_notify()
            && let Some(path) = script_for(daemon, resource)
        {
            self.notifier.push(path, record.clone());
        }
        if self.history.push(record).is_err() {
            self.lost += 1;
        }
    }

    fn record_of(&mut self, daemon: &Daemon, at: Instant, resource: Option<&str>, event: Event) -> Record {
        self.seq += 1;
        let epoch = resource.and_then(|name| daemon.resource(name)?.epoch());
        Record::new(clock::unix_time_ms(at), self.seq, &daemon.config().node, resource, epoch, event)
    }

    /// Where calls of `status` are counted that say what the one before said.
    pub(super) fn of_status(&mut self, resource: &str) -> Tally {
        self.metrics.of_status(resource)
    }

    /// All that is measured, as a collector reads it.
    pub(super) fn metrics(&self, daemon: &Daemon) -> String {
        self.metrics.text(clock::now(), daemon, &self.notifier.counts)
    }

    /// A configuration has come into force.
    pub(super) fn adopt(&mut self, daemon: &Daemon) {
        self.metrics.forget_gone(daemon);
        if !self.history.limit(daemon.config().history_bytes) {
            log::warn!("the history keeps its size until the next reload: the disk does not keep up");
        }
    }

    /// Waits, not for long and not beyond `until`, for what was told last; for a script only when this process need not leave at once.
    pub(super) async fn end(self, at_once: bool, until: Instant) {
        if !at_once {
            let _ = tokio::time::timeout(until.since(clock::now()), self.notifier.end()).await;
        }
        self.history.end(until.since(clock::now()));
    }
}

/// The script that is told of the events of a resource; of one that has left the configuration, that of the whole file.
fn script_for<'a>(daemon: &'a Daemon, resource: Option<&str>) -> Option<&'a str> {
    match resource.and_then(|name| daemon.resource(name)) {
        Some(supervisor) => supervisor.settings().notify.as_deref(),
        None => daemon.config().notify.as_deref(),
    }
}
