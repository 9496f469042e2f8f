//! The daemon process: one loop that waits for all inputs, passes them to [`hastmon_core::node::Daemon`], and
//! executes the resulting actions. Makes no decisions itself.

mod alerts;
mod apply;
mod calls;
mod checks;
mod clients;
mod control_group;
mod control_socket;
mod events;
mod feeder;
mod fences;
mod files;
mod fork_server;
mod images;
mod inbound;
mod keepalive;
mod left_behind;
mod legacy;
mod metrics;
mod notify;
mod outbound;
mod part_checks;
mod primary_socket;
mod probes;
mod reload;
mod replicas;
mod roles;
mod routes;
mod sockets;
mod spawn_limit;
mod startup;
mod status_runner;
mod streams;
mod timers;
mod units;
mod votes;
mod web;
mod workers;

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use hastmon_core::config::Config;
use hastmon_core::event::Event;
use hastmon_core::lease::FOREVER;
use hastmon_core::node::{Action, Daemon, Input, PeerProtocol, WorkerId};
use hastmon_core::report::headline::headline;
use hastmon_core::resource::Supervisor;
use hastmon_core::resource::recovery::RecoveredState;
use hastmon_core::resource::recovery::saved_roles::SavedRoles;
use hastmon_core::time::Instant;
use hastmon_core::worker::{WaitingWorker, WorkerReport};
use hastmon_host::cluster::incoming::Call;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::net::resolver::{REFRESH_INTERVAL, Resolver};
use hastmon_host::os::alarm::Alarm;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::service::ServiceManager;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, log};
use hastmon_host::store::writer::WriteContent;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, mpsc, oneshot};

use self::events::EventSink;
use self::feeder::FeederManager;
use self::fences::FenceRunner;
use self::files::RuntimeFiles;
use self::inbound::InboundConnections;
use self::legacy::LegacyConnections;
use self::outbound::OutboundConnections;
use self::part_checks::CheckTarget;
use self::probes::ProbeRunner;
use self::reload::ReloadError;
use self::sockets::Sockets;
pub use self::startup::main;
use self::status_runner::StatusClient;
use self::votes::VoteStore;
use self::web::Web;
use self::workers::Workers;

/// The capacity of each event queue. A task that finds the queue full waits, and so does its peer.
const EVENT_QUEUE_SIZE: usize = 256;

/// An exiting daemon spends at most the remaining time of the shortest permit, divided by this value, on its last
/// messages. The rest is for the next daemon.
const EXIT_TIME_DIVISOR: u32 = 10;

/// An event that a task of the daemon sends to the main loop.
#[derive(Debug)]
enum LoopEvent {
    /// An input for the core.
    Input(Input),
    /// A connection was accepted.
    Accepted(inbound::Accepted),
    /// The first message of a connection, or why there is none.
    FirstMessage(inbound::FirstMessage),
    /// A request from another node.
    Call(Box<Call>),
    /// An event about the streams of a replica helper.
    Stream(streams::HelperId, streams::StreamEvent),
    /// News about the containers of a resource.
    Images(String, images::ImageEvent),
    /// A worker's report, with the time at which it was made.
    WorkerReport(WorkerId, Instant, WorkerReport),
    /// A worker of the previous daemon has replied after this daemon's start.
    LateWorker(workers::FoundWorker, Box<WaitingWorker>),
    /// An event that a worker has logged.
    WorkerLogged { resource: String, at: Instant, event: Box<Event> },
    /// An event of this process, optionally about one resource.
    Event(Option<String>, Box<Event>),
    /// A request for the resources whose parts must be checked.
    ListCheckTargets(oneshot::Sender<Vec<CheckTarget>>),
    /// The task that updates the drop-ins of units asks which units are guarded.
    GuardedUnits(oneshot::Sender<units::Guarded>),
    /// Something around this resource has changed, so its worker must check it again.
    Recheck(String),
    /// Copies of the protocol 0 connections to a secondary, for a worker.
    LegacySockets(WorkerId, [OwnedFd; 2]),
    /// A request for the floating addresses on this node.
    ListServed(oneshot::Sender<clients::Served>),
    /// A request of `hastmonctl is-primary`.
    ListPrimaries(oneshot::Sender<String>),
    /// A request of the task that sends alerts.
    AlertRound(oneshot::Sender<Option<alerts::Round>>),
    /// A request for the metrics.
    Scrape(oneshot::Sender<String>),
    /// A request of the HTTP server.
    Web(web::Query),
    /// The result of reloading the configuration and opening its sockets.
    Loaded(Result<(Box<Config>, Sockets, Snapshot), ReloadError>),
    /// A configuration for `apply` or a dry run has passed the checks on this host.
    Validated(Box<apply::Validated>),
}

/// The event queues of the main loop. Senders take turns, so a link, which carries all leases, must not share a queue
/// with a thousand workers.
struct Inbox {
    /// Events from the network and from the vote store.
    urgent: mpsc::Receiver<LoopEvent>,
    others: mpsc::Receiver<LoopEvent>,
}

impl Inbox {
    /// Receives from a randomly chosen queue, so that a flood in one does not block the other.
    async fn recv(&mut self) -> Option<LoopEvent> {
        tokio::select! {
            event = self.urgent.recv() => event,
            event = self.others.recv() => event,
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
    source: ConfigSource,
    apply: apply::ApplyState,
    inbound: InboundConnections,
    /// Starts processes without this process's raised priority.
    starter: Rc<Starter>,
    workers: Workers,
    checks: StatusClient,
    /// Manages the process that feeds the hardware watchdog.
    feeder: FeederManager,
    files: RuntimeFiles,
    /// The saved roles file; `None` in legacy mode, and once it has been left for the next daemon.
    roles: Option<roles::RolesFile>,
    links: OutboundConnections,
    legacy: LegacyConnections,
    votes: VoteStore,
    /// Wakes the part checks when there may be new parts or a new fault.
    parts_changed: Rc<Notify>,
    /// Wakes the task that updates the drop-ins of units.
    reloaded: Rc<Notify>,
    events: EventSink,
    resolver: Resolver,
    manager: ServiceManager,
    to_loop: mpsc::Sender<LoopEvent>,
    /// The sockets of a newly loaded configuration, while the core decides whether to apply it.
    opened: Option<Sockets>,
    fences: FenceRunner,
    probes: ProbeRunner,
    routes: routes::RouteCaller,
    replicas: replicas::ReplicaHelpers,
    streams: streams::Streams,
    images: images::ImageHelpers,
    web: Web,
    primary_socket: primary_socket::PrimarySocket,
    clients: clients::Clients,
    timers: Rc<timers::Timers>,
    comparisons: Rc<left_behind::watch::Comparisons>,
    /// When to next resolve the configured host names and check the daemon's files.
    housekeeping_due: Instant,
    /// The state recovered from before the start.
    recovered: RecoveredState,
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
        self.set_node(config.own_name(), &self.inbound.sockets());
        self.fences.monitor_agents(&config, config.resources.iter());
        self.feeder.adopt(config.hardware_watchdog.as_deref(), config.resources.iter());
        // Set the socket even before our feeder runs, because the previous daemon's feeder still listens.
        self.workers.set_feeder(self.feeder.socket());
        let mut found = core::mem::take(&mut self.recovered);
        self.workers.ensure_fork_server();
        self.workers.find(&config, peers, &mut found).await;
        if peers == PeerProtocol::Lease {
            let (note, roles) = roles::RolesFile::inherit(&self.files.pidfile());
            (self.roles, found.roles) = (Some(note), roles);
        }
        self.workers.log_leftovers(&config, &found);
        let (mut daemon, actions) =
            Daemon::with_recovered(clock::now(), config, peers, hastmon_sys::random::identifier(), found);
        self.events.emit(&daemon, None, started);
        let mut ended = self.execute(&daemon, actions);
        self.workers.dismiss_unadopted();
        self.guard_trials(&daemon);
        self.timers.configure(&daemon, &self.resolver);
        let mut stopping = false;
        while !ended {
            let now = clock::now();
            if stopping {
                self.events.alerts.is_stopping.set(true);
                self.manager.extend_stop(now, || daemon.has_only_failed_stops());
            }
            self.manager.keepalive(now, || headline(daemon.resources()));
            self.workers.send_keepalive(&daemon, stopping);
            let input = tokio::select! {
                _ = signals.terminate.recv() => stop(&mut stopping),
                _ = signals.interrupt.recv() => stop(&mut stopping),
                _ = signals.hangup.recv() => Some(Input::Hangup),
                Some(event) = inbox.recv() => match self.input_for(&daemon, event) {
                    Some(input) => Some(input),
                    None => continue,
                },
                () = alarm.until(self.next_deadline(&daemon)) => {
                    self.housekeeping(&daemon, stopping);
                    Some(Input::Timer)
                }
            };
            // A second stop signal: exit at once. The workers stop their resources by themselves when the daemon is
            // gone.
            let Some(input) = input else { break };
            let actions = daemon.handle(clock::now(), input);
            ended = self.execute(&daemon, actions);
            self.workers.dismiss_unadopted();
            self.update_image_goals(&daemon, stopping);
            // Close the sockets of a configuration that was not applied.
            (self.opened, self.apply.loaded) = (None, None);
            self.events.worker_time = None;
        }
        self.web.stop();
        self.primary_socket.close();
        // Close the queues, so that no task blocks on them.
        inbox.urgent.close();
        inbox.others.close();
        self.workers.announce_exit().await;
        self.roles.take().into_iter().for_each(roles::RolesFile::remove);
        self.events.emit(&daemon, None, Event::DaemonStopped);
        let now = clock::now();
        let until =
            self.workers.first_renewal_deadline().map_or(FOREVER, |end| now + end.since(now) / EXIT_TIME_DIVISOR);
        let flush = async { tokio::join!(self.links.end(), self.inbound.closing.end(), self.clients.end()) };
        let _ = tokio::time::timeout(until.since(now), flush).await;
        self.events.end(!ended, until).await;
        daemon.unstopped_resources().to_vec()
    }

    /// Does the periodic work, if it is due.
    fn housekeeping(&mut self, daemon: &Daemon, is_stopping: bool) {
        if clock::now() < self.housekeeping_due {
            return;
        }
        self.look_up_names(daemon);
        self.clients.configure(daemon);
        self.files.check(&mut self.inbound, &self.workers);
        self.primary_socket.update(&self.inbound.sockets().control.path, &self.to_loop);
        self.inbound.group.update(daemon.config().control_group.as_ref(), &self.inbound.sockets().control);
        // Skip this during shutdown, when the core forgets the resources that have ended.
        if !is_stopping {
            self.maintain_revisions(daemon);
            self.events.check_standbys(daemon);
            self.comparisons.tick(daemon, (&self.starter, &self.resolver), &self.to_loop);
            self.roles.iter_mut().for_each(|note| note.save(SavedRoles::from_resources(daemon.resources())));
            self.workers.ensure_fork_server();
        }
    }

    /// The earliest time at which the loop must run without any input.
    fn next_deadline(&self, daemon: &Daemon) -> Option<Instant> {
        [Some(self.housekeeping_due), daemon.next_deadline(), self.manager.due(), self.workers.keepalive_due()]
            .into_iter()
            .flatten()
            .chain(self.web.due())
            .min()
    }

    /// Starts reloading the configuration.
    fn reload(&self, daemon: &Daemon) {
        ::log::info!("reading the configuration again");
        self.manager.reloading();
        self.resolver.expire();
        let source = self.source.clone();
        let load = move || Ok(source.load_with_files()?);
        let read = reload::read(daemon, load, self.inbound.sockets(), Rc::clone(&self.starter), self.adoption());
        let to_loop = self.to_loop.clone();
        spawn_local(async move { to_loop.send(LoopEvent::Loaded(read.await)).await });
    }

    /// Passes this node's name and source address to the components that need them.
    fn set_node(&mut self, node: &str, sockets: &Sockets) {
        self.checks.set_node(node);
        self.links.source = sockets.source();
    }

    /// Applies the newly loaded configuration.
    fn adopt(&mut self, daemon: &Daemon) {
        if let Some(sockets) = self.opened.take() {
            self.set_node(daemon.own_name(), &sockets);
            self.inbound.adopt(sockets);
        }
        self.keep_loaded_files(daemon);
        let wanted = daemon.config().realtime;
        if wanted != self.workers.realtime {
            let wanted = if wanted { "on" } else { "off" };
            ::log::warn!("realtime {wanted} takes effect at the next start of hastmon");
        }
        let resources = daemon.resources().iter().map(Supervisor::settings);
        self.feeder.adopt(daemon.config().hardware_watchdog.as_deref(), resources);
        self.events.adopt(daemon);
        self.fences.monitor_agents(daemon.config(), daemon.resources().iter().map(Supervisor::settings));
        self.parts_changed.notify_one();
        self.reloaded.notify_one();
        self.timers.configure(daemon, &self.resolver);
        self.comparisons.request(None);
        self.housekeeping_due = clock::now();
    }

    fn input_for(&mut self, daemon: &Daemon, loop_event: LoopEvent) -> Option<Input> {
        match loop_event {
            LoopEvent::Input(input) => {
                match &input {
                    Input::PeerClosed { conn, .. } => self.inbound.forget(*conn),
                    Input::LinkLost(id, _) => self.links.forget(*id),
                    Input::WorkerExited(id, _) => {
                        self.workers.forget(*id);
                        self.legacy.forget(*id);
                    }
                    Input::StatusFinished(all) => all.iter().for_each(|checked| self.checks.record(checked)),
                    // A new feeder has no state yet, so the workers must send theirs again.
                    Input::HardwareWatchdog(_) => self.workers.set_feeder(self.feeder.socket()),
                    _ => {}
                }
                Some(input)
            }
            LoopEvent::WorkerReport(id, at, report) => {
                self.events.worker_time = Some(at);
                Some(Input::WorkerReport(id, report))
            }
            LoopEvent::LateWorker(worker, waiting) => Some(self.workers.offer_late(worker, waiting)),
            LoopEvent::WorkerLogged { resource, at, event } => {
                self.events.record(daemon, at, Some(&resource), *event);
                None
            }
            LoopEvent::Event(resource, event) => {
                self.events.emit(daemon, resource.as_deref(), *event);
                None
            }
            LoopEvent::ListCheckTargets(reply) => {
                // The requesting task is waiting, so this cannot fail.
                let _ = reply.send(part_checks::check_targets(daemon));
                None
            }
            LoopEvent::GuardedUnits(task) => {
                let _ = task.send(units::Guarded::of(daemon));
                None
            }
            LoopEvent::ListServed(task) => task.send(clients::Served::of(daemon)).ok().and(None),
            LoopEvent::AlertRound(task) => {
                task.send(self.events.alerts.round(daemon, self.apply.revision.lineage())).ok().and(None)
            }
            LoopEvent::ListPrimaries(task) => task.send(primary_socket::answer(daemon)).ok().and(None),
            LoopEvent::Recheck(resource) => {
                self.workers.recheck(&resource);
                None
            }
            LoopEvent::LegacySockets(worker, both) => {
                self.workers.lend(worker, both);
                None
            }
            LoopEvent::Scrape(collector) => {
                // The collector may have disconnected.
                let _ = collector.send(self.events.metrics(daemon));
                None
            }
            LoopEvent::Web(query) => {
                query.answer(daemon, &self.events, self.apply.revision.lineage());
                None
            }
            LoopEvent::Accepted(accepted) => {
                self.inbound.accept(daemon, accepted).and_then(|new| self.divert(daemon, new))
            }
            LoopEvent::FirstMessage(heard) => self.inbound.input_for(heard).and_then(|new| self.divert(daemon, new)),
            LoopEvent::Stream(helper, event) => self.on_stream_event(daemon, helper, event),
            LoopEvent::Images(resource, event) => self.on_image_event(daemon, resource, event),
            LoopEvent::Call(call) => self.route_call(daemon, *call),
            LoopEvent::Validated(validated) => {
                validated.answer(daemon);
                None
            }
            LoopEvent::Loaded(outcome) => Some(self.reload_input(daemon, outcome)),
        }
    }

    /// Handles a first message that is not for the core, and returns any other input.
    fn divert(&mut self, daemon: &Daemon, input: Input) -> Option<Input> {
        let input = self.take_stream(daemon, input)?;
        self.take_call(daemon, input)
    }

    /// Converts the result of a reload into an input for the core.
    fn reload_input(
        &mut self,
        daemon: &Daemon,
        outcome: Result<(Box<Config>, Sockets, Snapshot), ReloadError>,
    ) -> Input {
        self.manager.ready();
        match outcome {
            Ok((mut config, sockets, files)) => {
                self.source.warn_of_weak_secrets(&config);
                // As at startup, `-s` overrides the configured directory.
                if self.statedir_wanted.as_ref().is_none_or(|wanted| *wanted == config.statedir) {
                    config.statedir.clone_from(&daemon.config().statedir);
                }
                (self.opened, self.apply.loaded) = (Some(sockets), Some(files));
                Input::Reload(config)
            }
            Err(error) => {
                let why = error.to_string();
                let is_faulty = matches!(error, ReloadError::Load(LoadError::Invalid { .. }));
                Input::ReloadFailed { why, report: error.report(), is_faulty }
            }
        }
    }

    /// Starts a lookup for each name that is due, and schedules the next round. Also retries log lines that syslog has
    /// not accepted.
    fn look_up_names(&mut self, daemon: &Daemon) {
        log::retry();
        for name in daemon.names_to_resolve() {
            let (resolver, to_loop) = (self.resolver.clone(), self.to_loop.clone());
            spawn_local(async move {
                if let Some(found) = resolver.refresh(&name).await {
                    let _ = to_loop.send(LoopEvent::Input(Input::Resolved(name, found))).await;
                }
            });
        }
        self.housekeeping_due = clock::now() + REFRESH_INTERVAL;
    }

    /// Handles an event of the core.
    fn emit(&mut self, daemon: &Daemon, resource: Option<&str>, event: Event) {
        if matches!(event, Event::RoleChanged { .. }) {
            self.housekeeping_due = self.housekeeping_due.min(roles::due(daemon.resources().len()));
        }
        if part_checks::may_be_part_fault(&event) {
            self.parts_changed.notify_one();
        }
        self.events.emit(daemon, resource, event);
    }

    /// Queues an input for the core's next step, such as the result of an action.
    fn queue_input(&self, input: Input) {
        let to_loop = self.to_loop.clone();
        spawn_local(async move { to_loop.send(LoopEvent::Input(input)).await });
    }

    /// Executes the actions. Returns `true` if the daemon must exit.
    #[expect(clippy::too_many_lines, reason = "one arm for each action")]
    fn execute(&mut self, daemon: &Daemon, actions: Vec<Action>) -> bool {
        self.web.update(daemon, &actions);
        for action in actions {
            match action {
                Action::Reply { conn, message, keep } => self.inbound.reply(conn, message, keep),
                Action::Close(conn) => self.inbound.close(conn),
                Action::Fence { resource, node } => self.fences.run(daemon, &resource, node),
                Action::CancelFence { resource, node } => self.fences.abort(resource, node),
                Action::StartProbe(run) => self.probes.start(daemon, *run),
                Action::StopProbe(id) => self.probes.stop(id),
                Action::CallRoute(call) => self.routes.start(*call),
                Action::CancelRouteCall(id) => self.routes.cancel(id),
                Action::SetCopyGoal(order) => self.replicas.set_goal(&daemon.config().statedir, *order),
                Action::Clients(resource, order) => self.clients.execute(daemon, &resource, &order),
                Action::EndCopy(resource) => self.replicas.end(resource, false),
                Action::EndFiles(resource) => self.replicas.end(resource, true),
                Action::StartWorker { id, setup } => self.workers.start(id, setup),
                Action::AdoptWorker(id, resource) => self.workers.adopt(id, &resource),
                Action::SendToWorker(id, request) => self.workers.send_request(id, request),
                Action::Deadline(id, until) => self.workers.set_deadline(id, until),
                Action::DrainWorker(id) => self.workers.drain(id),
                Action::KillWorker(id) => self.workers.kill(id),
                Action::CutOff { resource, node, exec, how } => workers::cut_off(*exec, node, resource, how),
                Action::OpenLink(id, call) => self.links.open(id, *call),
                Action::SendOnLink(id, message) => {
                    self.links.send(id, message).into_iter().for_each(|lost| self.queue_input(lost))
                }
                Action::CloseLink(id) => self.links.close(id),
                Action::CountStatus(resource, took) => self.events.status_counter(&resource).borrow_mut().add(took),
                Action::RunStatus(id, probe) => {
                    self.checks.run(id, &probe, |resource| self.events.status_counter(resource))
                }
                Action::CancelStatus(id) => self.checks.cancel(id),
                Action::ServeLegacyPrimary { worker, link, from, request_conn, reply_conn, resuid } => {
                    let both = self.inbound.hand_over(request_conn, reply_conn);
                    self.legacy.of(worker).serve(link, from.to_string(), both, resuid);
                }
                Action::Legacy(worker, action) => {
                    if let Some(resource) = daemon.resource_of(worker) {
                        self.legacy.of(worker).execute(&self.links, resource.settings(), action);
                    }
                }
                Action::LoadConfig => self.reload(daemon),
                Action::CommitConfig => self.adopt(daemon),
                Action::Welcome { conn, answer, key } => self.inbound.welcome(conn, answer, key),
                Action::Send { conn, message } => {
                    if self.inbound.send(conn, message) {
                        let why = Some("it does not read the messages sent to it".to_string());
                        self.queue_input(Input::PeerClosed { conn, why });
                    }
                }
                Action::LoadVoteRecord(resource) => self.votes.find(resource),
                Action::RecordVote { id, resource, record } => {
                    self.votes.write(id, resource, WriteContent::Vote(record.into()))
                }
                Action::RecordPause { id, record } => {
                    let text = record.to_text(clock::unix_time_s());
                    self.votes.write(id, record.resource, WriteContent::Pause(text));
                }
                Action::RecordImages { resource, start } => self.votes.write(0, resource, WriteContent::Images(start)),
                Action::RecordFailedStart { resource, why } => {
                    self.votes.write(0, resource, WriteContent::FailedStart(why))
                }
                Action::SaveHosts(text) => self.votes.write(0, String::new(), WriteContent::Hosts(text)),
                Action::SaveDnsCache(text) => self.votes.write(0, String::new(), WriteContent::Names(text)),
                Action::Event(resource, event) => self.emit(daemon, resource.as_deref(), event),
                Action::Exit => return true,
                Action::Leave => {
                    self.leave(daemon);
                    return true;
                }
            }
        }
        self.checks.send();
        self.votes.read_queued();
        false
    }

    /// Leaves the roles and the runtime files to the next daemon.
    fn leave(&mut self, daemon: &Daemon) {
        if let Some(mut note) = self.roles.take() {
            note.save(SavedRoles::from_resources(daemon.resources()));
        }
        self.files.pass_on();
    }
}

/// Handles a stop signal. The first starts an orderly shutdown, and the second exits at once.
fn stop(stopping: &mut bool) -> Option<Input> {
    if std::mem::replace(stopping, true) {
        ::log::warn!("second request to stop: exiting now; the workers stop the resources that still run");
        return None;
    }
    ::log::info!("told to stop");
    Some(Input::Stop)
}
