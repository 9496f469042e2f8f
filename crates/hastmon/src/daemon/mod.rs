//! The daemon process: one loop that waits for all inputs, passes them to [`hastmon_core::daemon::Daemon`], and
//! executes the resulting actions. Makes no decisions itself.

mod beginning;
mod callers;
mod checks;
mod control_socket;
mod events;
mod feeder;
mod fences;
mod files;
mod forks;
mod links;
mod looks;
mod metrics;
mod notify;
mod originals;
mod pulse;
mod reload;
mod roles;
mod sockets;
mod starts;
mod units;
mod votes;
mod workers;

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use hastmon_core::config::Config;
use hastmon_core::daemon::{Action, Daemon, Input, PeerProtocol, WorkerId};
use hastmon_core::event::Event;
use hastmon_core::guardian::Account;

use hastmon_core::lease::FOR_EVER;
use hastmon_core::roles::Roles;
use hastmon_core::succession::Found;
use hastmon_core::supervisor::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::told::headline::headline;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, mpsc, oneshot};

pub use self::beginning::main;
use self::callers::Callers;
use self::checks::Checks;
use self::events::Events;
use self::feeder::Feeder;
use self::fences::Fences;
use self::files::Files;
use self::links::Links;
use self::looks::Subject;
use self::originals::Originals;
use self::reload::ReloadError;
use self::sockets::Sockets;
use self::votes::Votes;
use self::workers::Workers;
use crate::config_file::{LoadError, Source};
use crate::os::alarm::Alarm;
use crate::os::realtime::Starter;
use crate::os::service::Manager;
use crate::os::{clock, log};
use crate::resolver::{LOOK_EVERY, Resolver};
use crate::store::writer::What;

/// The capacity of each event queue. A task that finds the queue full waits, and so does its peer.
const MAX_NEWS: usize = 256;

/// An exiting daemon spends at most the remaining time of the shortest permit, divided by this value, on its last
/// messages. The rest is for the next daemon.
const LEAVING_PARTS: u32 = 10;

/// An event that a task of the daemon sends to the main loop.
#[derive(Debug)]
enum News {
    /// An input for the core.
    Input(Input),
    /// A connection was accepted.
    Accepted(callers::Accepted),
    /// The first message of a connection, or why there is none.
    Heard(callers::Heard),
    /// A worker's report, with the time at which it was made.
    Account(WorkerId, Instant, Account),
    /// An event that a worker has logged.
    Told { resource: String, at: Instant, event: Box<Event> },
    /// An event of this process, optionally about one resource.
    Event(Option<String>, Box<Event>),
    /// A request for the resources whose parts must be checked.
    Subjects(oneshot::Sender<Vec<Subject>>),
    /// The task that updates the drop-ins of units asks which units are guarded.
    GuardedUnits(oneshot::Sender<units::Guarded>),
    /// Something around this resource has changed, so its worker must check it again.
    LookAgain(String),
    /// Copies of the protocol 0 connections to a secondary, for a worker.
    Lent(WorkerId, [OwnedFd; 2]),
    /// A request for the metrics.
    Scrape(oneshot::Sender<String>),
    /// The result of reloading the configuration and opening its sockets.
    Loaded(Result<(Box<Config>, Sockets), ReloadError>),
}

/// The event queues of the main loop. Senders take turns, so a link, which carries all leases, must not share a queue
/// with a thousand workers.
struct Inbox {
    /// Events from the network and from the vote store.
    urgent: mpsc::Receiver<News>,
    others: mpsc::Receiver<News>,
}

impl Inbox {
    /// Receives from a randomly chosen queue, so that a flood in one does not block the other.
    async fn recv(&mut self) -> Option<News> {
        tokio::select! {
            news = self.urgent.recv() => news,
            news = self.others.recv() => news,
        }
    }
}

struct Signals {
    hangup: Signal,
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }
}

/// The I/O side of the daemon, which executes the core's actions.
struct Shell {
    source: Source,
    callers: Callers,
    /// Starts processes without this process's raised priority.
    starter: Rc<Starter>,
    workers: Workers,
    checks: Checks,
    /// Manages the process that feeds the hardware watchdog.
    feeder: Feeder,
    files: Files,
    /// The saved roles file; `None` in legacy mode, and once it has been left for the next daemon.
    roles: Option<roles::Note>,
    links: Links,
    originals: Originals,
    votes: Votes,
    /// Wakes the part checks when there may be new parts or a new fault.
    parts_changed: Rc<Notify>,
    /// Wakes the task that updates the drop-ins of units.
    reloaded: Rc<Notify>,
    events: Events,
    resolver: Resolver,
    manager: Manager,
    news: mpsc::Sender<News>,
    /// The sockets of a newly loaded configuration, while the core decides whether to apply it.
    opened: Option<Sockets>,
    fences: Fences,
    /// When to next resolve the configured host names and check the daemon's files.
    names_due: Instant,
    /// The state recovered from before the start.
    found: Found,
    /// The configured state directory at startup; `None` if `-s` overrides it.
    statedir_wanted: Option<String>,
}

impl Shell {
    /// Runs the main loop. Returns the resources that could not be stopped at shutdown.
    async fn run(
        mut self,
        config: Config,
        peers: PeerProtocol,
        mut signals: Signals,
        mut alarm: Alarm,
        mut inbox: Inbox,
    ) -> Vec<String> {
        let started =
            Event::DaemonStarted { version: env!("CARGO_PKG_VERSION").to_string(), node: config.node.clone() };
        self.source.warn_of_weak_secrets(&config);
        self.set_node(&config.node, &self.callers.sockets());
        self.feeder.adopt(config.hardware_watchdog.as_deref(), config.resources.iter());
        // Set the socket even before our feeder runs, because the previous daemon's feeder still listens.
        self.workers.set_feeder(self.feeder.socket());
        let mut found = core::mem::take(&mut self.found);
        self.workers.keep_forker();
        self.workers.find(&config, peers, &mut found).await;
        if peers == PeerProtocol::Lease {
            let (note, roles) = roles::Note::inherit(&self.files.pidfile());
            (self.roles, found.roles) = (Some(note), roles);
        }
        self.workers.tell_of_left_over(&config, &found);
        let (mut daemon, actions) = Daemon::with_found(clock::now(), config, peers, seed(), found);
        self.events.tell(&daemon, None, started);
        let mut ended = self.carry_out(&daemon, actions);
        self.workers.dismiss_unadopted();
        let mut stopping = false;
        while !ended {
            let now = clock::now();
            if stopping {
                self.manager.extend_stop(now);
            }
            self.manager.live(now, || headline(daemon.resources()));
            self.workers.show_life(&daemon, stopping);
            let input = tokio::select! {
                _ = signals.terminate.recv() => stop(&mut stopping),
                _ = signals.interrupt.recv() => stop(&mut stopping),
                _ = signals.hangup.recv() => Some(Input::Hangup),
                Some(news) = inbox.recv() => match self.understand(&daemon, news) {
                    Some(input) => Some(input),
                    None => continue,
                },
                () = alarm.until(self.next_deadline(&daemon)) => {
                    self.look_around(&daemon, stopping);
                    Some(Input::Timer)
                }
            };
            // A second stop signal: exit at once. The workers stop their resources by themselves when the daemon is
            // gone.
            let Some(input) = input else { break };
            let actions = daemon.handle(clock::now(), input);
            ended = self.carry_out(&daemon, actions);
            // Close the sockets of a configuration that was not applied.
            self.opened = None;
            self.events.deeds_at = None;
        }
        // Close the queues, so that no task blocks on them.
        inbox.urgent.close();
        inbox.others.close();
        self.workers.say_farewell().await;
        self.roles.take().into_iter().for_each(roles::Note::remove);
        self.events.tell(&daemon, None, Event::DaemonStopped);
        let now = clock::now();
        let until = self.workers.first_at_stake().map_or(FOR_EVER, |end| now + end.since(now) / LEAVING_PARTS);
        let last_words = async { tokio::join!(self.links.end(), self.callers.closing.end()) };
        let _ = tokio::time::timeout(until.since(now), last_words).await;
        self.events.end(!ended, until).await;
        daemon.left_to_itself().to_vec()
    }

    /// Does the periodic work, if it is due.
    fn look_around(&mut self, daemon: &Daemon, is_stopping: bool) {
        if clock::now() < self.names_due {
            return;
        }
        self.look_up_names(daemon);
        self.files.mind(&mut self.callers, &self.workers);
        // Skip this during shutdown, when the core forgets the resources that have ended.
        if !is_stopping {
            self.roles.iter_mut().for_each(|note| note.keep(Roles::of(daemon.resources())));
            self.workers.keep_forker();
        }
    }

    /// The earliest time at which the loop must run without any input.
    fn next_deadline(&self, daemon: &Daemon) -> Option<Instant> {
        [Some(self.names_due), daemon.next_deadline(), self.manager.due(), self.workers.sign_due()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Starts reloading the configuration.
    fn reload(&self, daemon: &Daemon) {
        ::log::info!("reading the configuration again");
        self.manager.reloading();
        self.resolver.expire();
        let read = reload::read(daemon, self.source.clone(), self.callers.sockets(), Rc::clone(&self.starter));
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(News::Loaded(read.await)).await });
    }

    /// Passes this node's name and source address to the components that need them.
    fn set_node(&mut self, node: &str, sockets: &Sockets) {
        self.checks.set_node(node);
        self.links.source = sockets.source();
    }

    /// Applies the newly loaded configuration.
    fn adopt(&mut self, daemon: &Daemon) {
        if let Some(sockets) = self.opened.take() {
            self.set_node(&daemon.config().node, &sockets);
            self.callers.adopt(sockets);
        }
        let wanted = daemon.config().realtime;
        if wanted != self.workers.realtime {
            let wanted = if wanted { "on" } else { "off" };
            ::log::warn!("realtime {wanted} takes effect at the next start of hastmon");
        }
        let resources = daemon.resources().iter().map(Supervisor::settings);
        self.feeder.adopt(daemon.config().hardware_watchdog.as_deref(), resources);
        self.events.adopt(daemon);
        self.parts_changed.notify_one();
        self.reloaded.notify_one();
        self.names_due = clock::now();
    }

    fn understand(&mut self, daemon: &Daemon, news: News) -> Option<Input> {
        match news {
            News::Input(input) => {
                match &input {
                    Input::Gone { conn, .. } => self.callers.forget(*conn),
                    Input::LinkLost(id, _) => self.links.forget(*id),
                    Input::WorkerExited(id, _) => {
                        self.workers.forget(*id);
                        self.originals.forget(*id);
                    }
                    Input::Checked(all) => all.iter().for_each(|checked| self.checks.ended(checked)),
                    // A new feeder has no state yet, so the workers must send theirs again.
                    Input::HardwareWatchdog(_) => self.workers.set_feeder(self.feeder.socket()),
                    _ => {}
                }
                Some(input)
            }
            News::Account(id, at, account) => {
                self.events.deeds_at = Some(at);
                Some(Input::Account(id, account))
            }
            News::Told { resource, at, event } => {
                self.events.record(daemon, at, Some(&resource), *event);
                None
            }
            News::Event(resource, event) => {
                self.events.tell(daemon, resource.as_deref(), *event);
                None
            }
            News::Subjects(looks) => {
                // The requesting task is waiting, so this cannot fail.
                let _ = looks.send(looks::subjects(daemon));
                None
            }
            News::GuardedUnits(task) => {
                let _ = task.send(units::Guarded::of(daemon));
                None
            }
            News::LookAgain(resource) => {
                self.workers.look_again(&resource);
                None
            }
            News::Lent(worker, both) => {
                self.workers.lend(worker, both);
                None
            }
            News::Scrape(collector) => {
                // The collector may have disconnected.
                let _ = collector.send(self.events.metrics(daemon));
                None
            }
            News::Accepted(accepted) => self.callers.take_in(daemon, accepted),
            News::Heard(heard) => self.callers.understand(heard),
            News::Loaded(outcome) => Some(self.understand_loaded(daemon, outcome)),
        }
    }

    /// Converts the result of a reload into an input for the core.
    fn understand_loaded(&mut self, daemon: &Daemon, outcome: Result<(Box<Config>, Sockets), ReloadError>) -> Input {
        self.manager.ready();
        match outcome {
            Ok((mut config, sockets)) => {
                self.source.warn_of_weak_secrets(&config);
                // As at startup, `-s` overrides the configured directory.
                if self.statedir_wanted.as_ref().is_none_or(|wanted| *wanted == config.statedir) {
                    config.statedir.clone_from(&daemon.config().statedir);
                }
                self.opened = Some(sockets);
                Input::Reload(config)
            }
            Err(error) => {
                let why = error.to_string();
                let is_faulty = matches!(error, ReloadError::Load(LoadError::Faulty { .. }));
                let report = match error {
                    ReloadError::Load(LoadError::Faulty { report, .. }) => report,
                    ReloadError::Parts(faults) => faults.join("\n"),
                    _ => why.clone(),
                };
                Input::ReloadFailed { why, report, is_faulty }
            }
        }
    }

    /// Starts a lookup for each name that is due, and schedules the next round. Also retries log lines that syslog has
    /// not accepted.
    fn look_up_names(&mut self, daemon: &Daemon) {
        log::retry();
        for name in daemon.names_to_resolve() {
            let (resolver, news) = (self.resolver.clone(), self.news.clone());
            tokio::task::spawn_local(async move {
                if let Some(found) = resolver.refresh(&name).await {
                    let _ = news.send(News::Input(Input::Resolved(name, found))).await;
                }
            });
        }
        self.names_due = clock::now() + LOOK_EVERY;
    }

    /// Handles an event of the core.
    fn tell(&mut self, daemon: &Daemon, resource: Option<&str>, event: Event) {
        if matches!(event, Event::RoleChanged { .. }) {
            self.names_due = self.names_due.min(roles::due(daemon.resources().len()));
        }
        if looks::may_be_of_parts(&event) {
            self.parts_changed.notify_one();
        }
        self.events.tell(daemon, resource, event);
    }

    /// Queues an input for the core's next step, such as the result of an action.
    fn tell_self(&self, input: Input) {
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(News::Input(input)).await });
    }

    /// Executes the actions. Returns `true` if the daemon must exit.
    fn carry_out(&mut self, daemon: &Daemon, actions: Vec<Action>) -> bool {
        for action in actions {
            match action {
                Action::Reply { conn, message, keep } => self.callers.reply(conn, message, keep),
                Action::Close(conn) => self.callers.close(conn),
                Action::Fence { resource, node } => self.fences.call(daemon, &resource, node),
                Action::EndFence { resource, node } => self.fences.end(resource, node),
                Action::StartWorker { id, charge } => self.workers.start(id, charge),
                Action::AdoptWorker(id, resource) => self.workers.adopt(id, &resource),
                Action::Brief(id, brief) => self.workers.brief(id, brief),
                Action::Deadline(id, until) => self.workers.set_deadline(id, until),
                Action::HearOut(id) => self.workers.hear_out(id),
                Action::KillWorker(id) => self.workers.kill(id),
                Action::OpenLink(id, call) => self.links.open(id, *call),
                Action::SayOnLink(id, message) => {
                    self.links.say(id, message).into_iter().for_each(|lost| self.tell_self(lost))
                }
                Action::CloseLink(id) => self.links.close(id),
                Action::CountStatus(resource, took) => self.events.of_status(&resource).borrow_mut().add(took),
                Action::Check(id, probe) => self.checks.call(id, &probe, |resource| self.events.of_status(resource)),
                Action::EndCheck(id) => self.checks.end(id),
                Action::Serve { worker, link, from, asks, answers, resuid } => {
                    let both = self.callers.hand_over(asks, answers);
                    self.originals.of(worker).serve(link, from.to_string(), both, resuid);
                }
                Action::Original(worker, action) => {
                    if let Some(resource) = daemon.resource_of(worker) {
                        self.originals.of(worker).carry_out(&self.links, resource.settings(), action);
                    }
                }
                Action::LoadConfig => self.reload(daemon),
                Action::Adopt => self.adopt(daemon),
                Action::Welcome { conn, answer, key } => self.callers.welcome(conn, answer, key),
                Action::Tell { conn, message } => {
                    if self.callers.tell(conn, message) {
                        let why = Some("it does not read what it is told".to_string());
                        self.tell_self(Input::Gone { conn, why });
                    }
                }
                Action::FindRecord(resource) => self.votes.find(resource),
                Action::Record { id, resource, record } => self.votes.write(id, resource, What::Vote(record)),
                Action::RecordPause { id, record } => {
                    let text = record.to_text(clock::unix_time_s());
                    self.votes.write(id, record.resource, What::Pause(text));
                }
                Action::RecordNames(text) => self.votes.write(0, String::new(), What::Names(text)),
                Action::Event(resource, event) => self.tell(daemon, resource.as_deref(), event),
                Action::Exit => return true,
                Action::Leave => {
                    self.roles.take().into_iter().for_each(|mut note| note.keep(Roles::of(daemon.resources())));
                    self.files.pass_on();
                    return true;
                }
            }
        }
        self.checks.send();
        self.votes.look();
        false
    }
}

/// A number that differs for each start of a daemon. It need not be secret, so the clock is the fallback without a
/// random source.
fn seed() -> u64 {
    getrandom::u64().unwrap_or_else(|_| clock::now().as_nanos())
}

/// Handles a stop signal. The first starts an orderly shutdown, and the second exits at once.
fn stop(stopping: &mut bool) -> Option<Input> {
    if std::mem::replace(stopping, true) {
        ::log::warn!("told to stop a second time: leaving; the workers stop what still runs");
        return None;
    }
    ::log::info!("told to stop");
    Some(Input::Stop)
}
