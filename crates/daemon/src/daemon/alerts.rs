//! The task behind the `alert` lines: it surveys the cluster, feeds an [`Alerter`] for each receiver, delivers the alerts
//! and stores their records. It sleeps while there is no such line.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::rollout::Lineage;
use hastmon_cluster::view::alert_notes::{ClusterNotes, Notes};
use hastmon_cluster::view::{ClusterView, Severity};
use hastmon_core::alert::{Alerter, Record};
use hastmon_core::config::AlertTarget;
use hastmon_core::event::{Event, Level};
use hastmon_core::node::Daemon;
use hastmon_core::time::Instant;
use hastmon_host::alert::delivery::{TestResults, deliver};
use hastmon_host::alert::facts::facts;
use hastmon_host::alert::message::Message;
use hastmon_host::cluster::survey::Survey;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::realtime::{self, Starter};
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use hastmon_host::store::note;
use hastmon_sys::files::{Replace, replace_file};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::LoopEvent;

/// The file with the records, in the state directory.
const FILE: &str = "alerts.json";
/// The pause between surveys while the state changes. It grows with the resources, which make a survey costly.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_RESOURCE: Duration = Duration::from_millis(1);
/// The pause is this many times longer while nothing changes. An event ends it.
const IDLE_FACTOR: u32 = 15;
/// Surveys stay frequent for this long after an event, because the view may change a little later.
const AFTER_EVENT: Duration = Duration::from_secs(10);
/// The time for a node to accept the connection. Each survey waits this long for a dead host.
const SURVEY_WAIT: Duration = Duration::from_millis(700);

type Records = BTreeMap<u32, Record>;

/// A copy of the daemon's state for one survey.
#[derive(Debug)]
pub(super) struct Round {
    survey: Survey,
    targets: Vec<(String, AlertTarget)>,
    file: PathBuf,
}

#[derive(Debug)]
struct Receiver {
    alerter: Alerter,
    /// The headline of the last problem that this node has tried to send.
    attempted: Option<String>,
}

/// The state that the task shares with the main loop.
#[derive(Debug)]
pub(super) struct Alerts {
    to_loop: mpsc::Sender<LoopEvent>,
    starter: Rc<Starter>,
    receivers: RefCell<BTreeMap<u32, Receiver>>,
    records: watch::Sender<Records>,
    woken: Notify,
    last_event: Cell<Instant>,
    /// A daemon that shuts down forgets its resources, so its view would be wrong.
    pub(super) is_stopping: Cell<bool>,
}

impl Alerts {
    pub(super) fn start(to_loop: &mpsc::Sender<LoopEvent>, starter: &Rc<Starter>, resolver: &Resolver) -> Rc<Self> {
        let alerts = Rc::new(Self {
            to_loop: to_loop.clone(),
            starter: Rc::clone(starter),
            receivers: RefCell::default(),
            records: watch::channel(Records::new()).0,
            woken: Notify::new(),
            last_event: Cell::new(clock::now()),
            is_stopping: Cell::new(false),
        });
        spawn_local(Rc::clone(&alerts).run(resolver.clone()));
        alerts
    }

    pub(super) fn on_event(&self, daemon: &Daemon, event: &Event) {
        if !daemon.config().alerts.is_empty() && event.level() != Level::Debug {
            self.last_event.set(clock::now());
            self.woken.notify_one();
        }
    }

    pub(super) fn notes(&self) -> Notes {
        self.receivers.borrow().iter().map(|(id, receiver)| (*id, receiver.alerter.note())).collect()
    }

    /// Returns `None` if this node sends no alerts.
    pub(super) fn round(&self, daemon: &Daemon, lineage: Option<Lineage>) -> Option<Round> {
        let targets = daemon.config().own_alerts();
        if targets.is_empty() || self.is_stopping.get() || daemon.host_dismissal().is_some() {
            return None;
        }
        let file = Path::new(&daemon.config().statedir).join(FILE);
        Some(Round { survey: Survey::new(daemon, lineage, self.notes()), targets, file })
    }

    /// Sends a test to all receivers at once.
    pub(super) fn test(&self, daemon: &Daemon) -> impl Future<Output = TestResults> + use<> {
        let message = Message::test(daemon.own_name(), clock::unix_time_ms(clock::now()));
        let mut deliveries = Vec::new();
        for (name, target) in daemon.config().own_alerts() {
            let (starter, message) = (Rc::clone(&self.starter), message.clone());
            deliveries.push((name, spawn_local(async move { deliver(&starter, &target, &message).await })));
        }
        async move {
            let mut results = Vec::new();
            for (name, delivery) in deliveries {
                results.push((name, delivery.await.unwrap_or_else(|error| Err(error.to_string()))));
            }
            results
        }
    }

    /// Runs until the main loop ends.
    async fn run(self: Rc<Self>, resolver: Resolver) -> Option<()> {
        let mut is_loaded = false;
        loop {
            let (reply, round) = oneshot::channel();
            self.to_loop.send(LoopEvent::AlertRound(reply)).await.ok()?;
            let Some(Round { survey, targets, file }) = round.await.ok()? else {
                self.receivers.borrow_mut().clear();
                self.woken.notified().await;
                continue;
            };
            if !std::mem::replace(&mut is_loaded, true) {
                self.records.send_replace(load(file.clone()).await.unwrap_or_default());
                spawn_local(store(file, self.records.subscribe()));
            }
            let replies = survey.ask(&resolver, SURVEY_WAIT).await;
            let merge = move || {
                realtime::leave();
                replies.for_alerts()
            };
            let Ok((view, notes)) = thread::run("alerts", merge).await else {
                // A host that cannot start a thread leaves the alerts to the others.
                self.receivers.borrow_mut().clear();
                sleep(PAUSE).await;
                continue;
            };
            let had_announced = self.any(Alerter::has_announced);
            self.decide(&view, &notes, targets);
            if had_announced || !self.any(Alerter::has_announced) {
                self.pause(view.resources.len()).await;
            }
        }
    }

    fn any(&self, test: fn(&Alerter) -> bool) -> bool {
        self.receivers.borrow().values().any(|receiver| test(&receiver.alerter))
    }

    async fn pause(&self, resources: usize) {
        let pause = PAUSE + PAUSE_PER_RESOURCE * u32::try_from(resources).unwrap_or_default();
        sleep(pause).await;
        if !self.any(|alerter| !alerter.is_settled()) && clock::now().since(self.last_event.get()) >= AFTER_EVENT {
            let _ = timeout(pause * IDLE_FACTOR, self.woken.notified()).await;
        }
    }

    fn decide(self: &Rc<Self>, view: &ClusterView, notes: &ClusterNotes, targets: Vec<(String, AlertTarget)>) {
        let (now, facts) = (clock::now(), facts(view));
        let targets: BTreeMap<u32, _> = targets.into_iter().map(|named| (named.1.id(), named)).collect();
        self.receivers.borrow_mut().retain(|id, _| targets.contains_key(id));
        for (id, (name, target)) in targets {
            let mut receivers = self.receivers.borrow_mut();
            let Receiver { alerter, attempted } = receivers.entry(id).or_insert_with(|| {
                let stored = self.records.borrow().get(&id).cloned().unwrap_or_default();
                Receiver { alerter: Alerter::new(now, stored), attempted: None }
            });
            let Some(record) = alerter.on_survey(now, view.unix_ms, facts.clone(), &notes.peers(view, id)) else {
                continue;
            };
            let mut message = Message::of(view, &record, &alerter.ended());
            if view.level != Severity::Ok {
                *attempted = Some(message.headline().to_owned());
            } else if !alerter.has_failed() {
                *attempted = None;
            } else if let Some(headline) = attempted {
                message.add(&format!("An earlier alert was not delivered: {headline}"));
            }
            for (_, failure) in notes.failures().iter().filter(|(receiver, _)| *receiver == id) {
                message.add(&format!("This alert is late: {failure}"));
            }
            spawn_local(Rc::clone(self).send(name, target, message));
        }
        self.save();
    }

    async fn send(self: Rc<Self>, to: String, target: AlertTarget, message: Message) {
        let result = deliver(&self.starter, &target, &message).await;
        let mut is_retry = false;
        if let Some(Receiver { alerter, .. }) = self.receivers.borrow_mut().get_mut(&target.id()) {
            is_retry = alerter.has_failed();
            alerter.on_delivery(clock::now(), result.clone().map_err(|why| format!("{to}: {why}")));
        }
        self.save();
        let event = match result {
            Ok(()) => Event::AlertSent { to, headline: message.headline().to_owned() },
            Err(_) if is_retry => return,
            Err(why) => Event::AlertFailed { to, why },
        };
        let _ = self.to_loop.send(LoopEvent::Event(None, Box::new(event))).await;
    }

    fn save(&self) {
        let records: Records = self.notes().into_iter().map(|(id, note)| (id, note.record)).collect();
        if !records.is_empty() && *self.records.borrow() != records {
            self.records.send_replace(records);
        }
    }
}

/// A missing or damaged file is no error, because the other nodes have the same records.
async fn load(file: PathBuf) -> Option<Records> {
    let (text, _) = thread::run("alerts", move || note::read(&file)).await.ok()??;
    serde_json::from_str(&text).ok()
}

/// Writes each change of the records. No alert waits for the disk, whose failure may be its subject.
async fn store(file: PathBuf, mut records: watch::Receiver<Records>) {
    while records.changed().await.is_ok() {
        let (path, text) = (file.clone(), serde_json::to_string(&*records.borrow_and_update()).unwrap_or_default());
        if let Err(error) | Ok(Err(error)) =
            thread::run("alerts", move || replace_file(&path, text, Replace::DURABLE)).await
        {
            log::warn!("cannot write {}: {error}; an alert may be repeated after a restart", file.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::alert::Fact;

    use super::*;

    #[tokio::test]
    async fn file_of_0014a6ba_keeps_its_meaning() {
        const TEXT: &str = concat!(
            r#"{"17":{"serial":4,"unix_ms":900000,"facts":[{"absent":"b"},{"not_ready":["db","b"]}],"#,
            r#""early":[{"outage":"web"}],"raised":[{"problems":[null,1]}],"relapses":2}}"#
        );
        let directory = tempfile::tempdir().unwrap();
        replace_file(&directory.path().join("alerts.json"), TEXT, Replace::UNSYNCED).unwrap();
        let records = load(directory.path().join(FILE)).await.unwrap();
        let record = Alerter::new(clock::now(), records[&17].clone()).note().record;
        assert!(record.covers(&Fact::Absent("b".into())) && record.covers(&Fact::Outage("web".into())));
        hastmon_testing::golden::assert_kept(TEXT, &serde_json::json!(records));
    }

    #[test]
    fn file_of_63f291f3_keeps_its_fields() {
        const TEXT: &str = concat!(
            r#"{"17":{"serial":4,"unix_ms":900000,"facts":[{"absent":"b"}],"early":[],"passing":[{"outage":"web"}],"#,
            r#""details":[{"detail":33}],"raised":[{"absent":"b"}],"relapses":2}}"#
        );
        let records: Records = serde_json::from_str(TEXT).unwrap();
        hastmon_testing::golden::assert_kept(TEXT, &serde_json::json!(records));
    }
}
