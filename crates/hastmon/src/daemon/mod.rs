//! The process of the main daemon: one loop that waits for everything at once, asks [`hastmon_core::daemon::Daemon`] what to do, and
//! does it. Decides nothing itself.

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

/// News from the tasks of this process that wait in line; a task that finds the line full waits, and its peer with it.
const MAX_NEWS: usize = 256;

/// A daemon that leaves spends this part of what is left of the shortest permit on its last words. The rest is for the next one.
const LEAVING_PARTS: u32 = 10;

/// What the tasks of the daemon tell its loop.
#[derive(Debug)]
enum News {
    /// For the core.
    Input(Input),
    /// Somebody has connected.
    Accepted(callers::Accepted),
    /// The first message of a connection, or why there is none.
    Heard(callers::Heard),
    /// What a worker has done at that moment.
    Account(WorkerId, Instant, Account),
    /// A worker has told of an event.
    Told { resource: String, at: Instant, event: Box<Event> },
    /// Something has happened to this process, or by the way of what it does for a resource.
    Event(Option<String>, Box<Event>),
    /// Somebody wants to look at the parts of the resources.
    Subjects(oneshot::Sender<Vec<Subject>>),
    /// The task that updates the drop-ins of units asks which units are guarded.
    GuardedUnits(oneshot::Sender<units::Guarded>),
    /// Somebody has seen that something around this resource is not as it was.
    LookAgain(String),
    /// Copies of the connections to a secondary of protocol 0, for a worker.
    Lent(WorkerId, [OwnedFd; 2]),
    /// A collector wants the metrics.
    Scrape(oneshot::Sender<String>),
    /// The configuration was read again, and its sockets are open.
    Loaded(Result<(Box<Config>, Sockets), ReloadError>),
}

/// Where news wait for the loop. A task gets one message in for each round of its line, so a link, which carries all leases, must not stand in one with a
/// thousand guardians.
struct Inbox {
    /// From the network, and from the disk of the votes.
    urgent: mpsc::Receiver<News>,
    others: mpsc::Receiver<News>,
}

impl Inbox {
    /// From either line by chance: a flood in one holds up nothing in the other.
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

/// What carries the decisions out.
struct Shell {
    source: Source,
    callers: Callers,
    /// Starts processes without the precedence of this process.
    starter: Rc<Starter>,
    workers: Workers,
    checks: Checks,
    /// Of the hardware watchdog.
    feeder: Feeder,
    files: Files,
    /// `None`: among originals, and when it has been left to the next daemon.
    roles: Option<roles::Note>,
    links: Links,
    originals: Originals,
    votes: Votes,
    /// Tells who looks at the parts of the resources that there may be new ones, or a new fault.
    parts_changed: Rc<Notify>,
    /// Wakes the task that updates the drop-ins of units.
    reloaded: Rc<Notify>,
    events: Events,
    resolver: Resolver,
    manager: Manager,
    news: mpsc::Sender<News>,
    /// The sockets of the configuration that was read, while it is decided whether it comes into force.
    opened: Option<Sockets>,
    fences: Fences,
    /// When the names of the configuration are looked up again, and the files of this daemon are looked after.
    names_due: Instant,
    /// What is known from before the start.
    found: Found,
    /// What the file said of the state directory at the start; None: `-s` names it.
    statedir_wanted: Option<String>,
}

impl Shell {
    /// The loop. Gives the resources that could not be stopped at its end.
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
        // Before there is one, too: that of the daemon before still listens.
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
            // A second signal to stop: the workers stop their resources by themselves when the daemon is gone.
            let Some(input) = input else { break };
            let actions = daemon.handle(clock::now(), input);
            ended = self.carry_out(&daemon, actions);
            // What was not adopted is closed.
            self.opened = None;
            self.events.deeds_at = None;
        }
        // No task shall wait for room in it.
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

    /// What is done every few seconds, if it is due.
    fn look_around(&mut self, daemon: &Daemon, is_stopping: bool) {
        if clock::now() < self.names_due {
            return;
        }
        self.look_up_names(daemon);
        self.files.mind(&mut self.callers, &self.workers);
        // It forgets those that have ended.
        if !is_stopping {
            self.roles.iter_mut().for_each(|note| note.keep(Roles::of(daemon.resources())));
            self.workers.keep_forker();
        }
    }

    /// When there is something to do, whatever happens.
    fn next_deadline(&self, daemon: &Daemon) -> Option<Instant> {
        [Some(self.names_due), daemon.next_deadline(), self.manager.due(), self.workers.sign_due()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Has the configuration read again.
    fn reload(&self, daemon: &Daemon) {
        ::log::info!("reading the configuration again");
        self.manager.reloading();
        self.resolver.expire();
        let read = reload::read(daemon, self.source.clone(), self.callers.sockets(), Rc::clone(&self.starter));
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(News::Loaded(read.await)).await });
    }

    /// What others need to know of this node: its name, and where its connections leave from.
    fn set_node(&mut self, node: &str, sockets: &Sockets) {
        self.checks.set_node(node);
        self.links.source = sockets.source();
    }

    /// The configuration that was read is in force.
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
                    // The next one has heard nothing yet.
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
                // It waits for that.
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
                // It may have gone.
                let _ = collector.send(self.events.metrics(daemon));
                None
            }
            News::Accepted(accepted) => self.callers.take_in(daemon, accepted),
            News::Heard(heard) => self.callers.understand(heard),
            News::Loaded(outcome) => Some(self.understand_loaded(daemon, outcome)),
        }
    }

    /// The configuration was read again, or cannot be used.
    fn understand_loaded(&mut self, daemon: &Daemon, outcome: Result<(Box<Config>, Sockets), ReloadError>) -> Input {
        self.manager.ready();
        match outcome {
            Ok((mut config, sockets)) => {
                self.source.warn_of_weak_secrets(&config);
                // As at the start, -s goes before it.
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

    /// Starts a look-up for each name that is due, and sets when to do so again. What the system's log has not taken is offered again, too.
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

    /// An event of the core.
    fn tell(&mut self, daemon: &Daemon, resource: Option<&str>, event: Event) {
        if matches!(event, Event::RoleChanged { .. }) {
            self.names_due = self.names_due.min(roles::due(daemon.resources().len()));
        }
        if looks::may_be_of_parts(&event) {
            self.parts_changed.notify_one();
        }
        self.events.tell(daemon, resource, event);
    }

    /// Tells the core what came of an action, in the next turn.
    fn tell_self(&self, input: Input) {
        let news = self.news.clone();
        tokio::task::spawn_local(async move { news.send(News::Input(input)).await });
    }

    /// Does what was decided; says whether that was the end.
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

/// A number that no other start of a daemon has. It need not be secret, so the clock will do where there is no chance.
fn seed() -> u64 {
    getrandom::u64().unwrap_or_else(|_| clock::now().as_nanos())
}

/// The first signal stops the daemon in order, the second one at once.
fn stop(stopping: &mut bool) -> Option<Input> {
    if std::mem::replace(stopping, true) {
        ::log::warn!("told to stop a second time: leaving; the workers stop what still runs");
        return None;
    }
    ::log::info!("told to stop");
    Some(Input::Stop)
}
