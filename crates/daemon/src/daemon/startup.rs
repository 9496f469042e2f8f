//! Daemon startup: opens everything that the main loop needs, or logs why it cannot and exits with the matching code.

mod previous;

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::Config;
use hastmon_core::node::PeerProtocol;
use hastmon_core::resource::recovery::RecoveredState;
use hastmon_host::cli::DaemonArgs;
use hastmon_host::config_file::{ConfigSource, LoadError};
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::alarm::Alarm;
use hastmon_host::os::background::{Readiness, detach_parent};
use hastmon_host::os::pidfile::{Pidfile, PidfileError};
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::service::ServiceManager;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, log, process, realtime, sysexits, title};
use hastmon_host::store::{Store, StoreError};
use tokio::sync::{Notify, mpsc};
use tokio::task::LocalSet;

use self::previous::WorkerLocation;
use super::alerts::Alerts;
use super::apply::ApplyState;
use super::fork_server::WorkerSpawner;
use super::notify::Notifier;
use super::sockets::{SocketError, Sockets, listen_addresses_cached};
use super::{
    EVENT_QUEUE_SIZE, EventSink, FeederManager, FenceRunner, InboundConnections, Inbox, LegacyConnections,
    OutboundConnections, ProbeRunner, RuntimeFiles, Shell, Signals, StatusClient, VoteStore, Workers, events,
    part_checks,
};
use crate::helper::fork_server;
use crate::ipc::ProcessOptions;

/// How long to wait for a previous daemon to exit, even on a busy host. A process that holds the pidfile for longer is
/// still running.
const PREVIOUS_EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// The additional wait per resource. Each worker wakes when its channel closes, and uses CPU time.
const EXIT_TIME_PER_RESOURCE: Duration = Duration::from_millis(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why the daemon failed to start or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Pidfile(#[from] PidfileError),
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("Cannot start: {0}")]
    NeedsLease(String),
    #[error("Cannot go to the background: {0}")]
    Background(io::Error),
    #[error("Cannot start: {0}")]
    System(#[from] io::Error),
    #[error(
        "hastmon has ended, but could not stop {0}: it MAY STILL RUN on this node, and another node will start it \
         when the votes expire"
    )]
    MayStillRun(String),
}

impl StartError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Load(error) => error.exit_code(),
            Self::Pidfile(error) => error.exit_code(),
            Self::Socket(error) => error.exit_code(),
            Self::Store(error) => error.exit_code(),
            Self::Background(_) | Self::System(_) => sysexits::OSERR,
            Self::NeedsLease(_) => sysexits::CONFIG,
            Self::MayStillRun(_) => sysexits::REFUSED,
        }
    }
}

/// Runs this process as the daemon, or as the command that starts the daemon in the background.
pub fn main(args: &DaemonArgs) -> ExitCode {
    log::init(args.common.debug);
    let readiness = if args.foreground { Ok(None) } else { Readiness::take() };
    let end = match readiness {
        Ok(None) if !args.foreground => return detach_parent(),
        Ok(readiness) => start(args, readiness),
        Err(error) => Err(StartError::Background(error)),
    };
    // A daemon that is restarted after a crash has no terminal.
    let has_no_stderr = end.is_err() && !args.foreground && log::is_stderr_null();
    if has_no_stderr {
        log::to_syslog();
    }
    let code = match end {
        Ok(()) => sysexits::OK,
        Err(StartError::Load(LoadError::Invalid { summary, .. })) if has_no_stderr => {
            ::log::error!("{summary}");
            sysexits::CONFIG
        }
        Err(StartError::Load(LoadError::Invalid { report, .. })) => {
            log::report(&report);
            sysexits::CONFIG
        }
        Err(error) => {
            ::log::error!("{error}");
            error.exit_code()
        }
    };
    log::flush();
    ExitCode::from(code)
}

/// Opens the store for votes and pauses, and reads the saved state. Waiting workers are searched for later.
fn open_store(args: &DaemonArgs, config: &mut Config) -> Result<(Store, RecoveredState), StartError> {
    let statedir = args.statedir.clone().unwrap_or_else(|| config.statedir.clone().into());
    let store = Store::open(&statedir)?;
    // Report the directory that is really in use, whatever the configuration says now or later.
    config.statedir = store.directory().to_string_lossy().into_owned();
    // Read the pauses before roles are assigned, because a paused resource keeps its role.
    let (pauses, damaged) = store.read_pauses(clock::unix_time_s())?;
    damaged.iter().for_each(|error| ::log::error!("{error}"));
    // A full disk must not keep the daemon from adopting the running resources.
    if let Err(error) = store.retire_sets(config.resources.iter().map(|resource| resource.name.as_str())) {
        ::log::error!("{error}");
    }
    let (names, hosts) = (store.read_names(), store.read_hosts()?);
    let images =
        config.resources.iter().filter_map(|it| Some((it.name.clone(), store.read_images(&it.name)?))).collect();
    let failed_starts =
        config.resources.iter().filter_map(|it| Some((it.name.clone(), store.read_failed_start(&it.name)?))).collect();
    Ok((store, RecoveredState { pauses, names, hosts, images, failed_starts, ..RecoveredState::default() }))
}

/// Acquires the pidfile, waiting up to `timeout`. A previous daemon that was killed or has left may still be exiting.
#[expect(clippy::disallowed_methods, reason = "the event loop has not started")]
fn acquire_pidfile(path: &Path, timeout: Duration) -> Result<Pidfile, PidfileError> {
    let until = clock::now() + timeout;
    loop {
        match Pidfile::acquire(path) {
            Err(PidfileError::Held { .. }) if clock::now() < until => std::thread::sleep(POLL_INTERVAL),
            outcome => return outcome,
        }
    }
}

fn previous_exit_timeout(config: &Config) -> Duration {
    PREVIOUS_EXIT_TIMEOUT + EXIT_TIME_PER_RESOURCE * u32::try_from(config.resources.len()).unwrap_or_default()
}

fn locate_previous(pidfile: &Path, store: &Store, config: &Config) -> WorkerLocation {
    WorkerLocation::follow(pidfile, store.directory(), &config.control, |earlier| {
        acquire_pidfile(earlier, previous_exit_timeout(config)).ok()
    })
}

fn load(args: &DaemonArgs) -> Result<(ConfigSource, Config, ApplyState), StartError> {
    let source = ConfigSource::new(&args.common)?;
    let (config, apply) = ApplyState::load(&source, args.statedir.as_deref())?;
    config.why_not_legacy().filter(|_| args.legacy_peers).map_or(Ok(()), |why| Err(StartError::NeedsLease(why)))?;
    Ok((source, config, apply))
}

fn start(args: &DaemonArgs, readiness: Option<Readiness>) -> Result<(), StartError> {
    raise_priority();
    title::set_short_name();
    let again = fork_server::restart_args(args.foreground)?;
    let (source, mut config, apply) = load(args)?;
    let limit = process::raise_descriptor_limit()?;

    let pidfile = Rc::new(RefCell::new(acquire_pidfile(&args.pidfile, previous_exit_timeout(&config))?));
    let statedir_wanted = args.statedir.is_none().then(|| config.statedir.clone());
    let (store, recovered) = open_store(args, &mut config)?;
    let previous = locate_previous(pidfile.borrow().path(), &store, &config);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = async {
        // Install the signal handlers first, so that a reload signal does not kill the starting daemon.
        let signals = Signals::new()?;
        process::default_signals_for_children();
        let listen = listen_addresses_cached(&config.listen, &recovered.names).await?;
        let sockets = Sockets::open(&config, &listen, None)?;
        previous.save_options(args);
        let manager = notify_ready(readiness)?;
        let ((to_loop, others), (urgent, first)) = (mpsc::channel(EVENT_QUEUE_SIZE), mpsc::channel(EVENT_QUEUE_SIZE));
        let history = events::start_history(to_loop.clone(), &store, config.history_bytes)?;
        // Do this after starting the threads that need no realtime priority, and before the thread that writes votes.
        log::keep_thread();
        let starter = Rc::new(Starter::new()?);
        enable_realtime(config.realtime);
        let notifier = Notifier::new(to_loop.clone(), Rc::clone(&starter));
        let options = process_options(args, limit.inherited);
        let forks =
            WorkerSpawner::new(Rc::clone(&starter), &previous.workers, again, manager.restarts(), config.realtime);
        let (votes, resolver) = (VoteStore::new(urgent.clone(), store)?, Resolver::with_saved(&recovered.names));
        let (parts_changed, reloaded) = start_tasks(&to_loop, &starter, &source, args);
        let shell = Shell {
            source,
            apply,
            inbound: InboundConnections::new(config.node.clone(), urgent.clone(), sockets, limit.now),
            fences: FenceRunner::new(to_loop.clone(), Rc::clone(&starter), resolver.clone()),
            replicas: super::replicas::ReplicaHelpers::new(to_loop.clone(), Rc::clone(&starter)),
            images: super::images::ImageHelpers::default(),
            streams: super::streams::Streams::default(),
            probes: ProbeRunner::new(to_loop.clone(), Rc::clone(&starter)),
            routes: super::routes::RouteCaller::new(to_loop.clone(), Rc::clone(&starter)),
            clients: super::clients::Clients::new(&to_loop, &starter, &resolver, &config),
            primary_socket: super::primary_socket::PrimarySocket::default(),
            timers: Rc::default(),
            comparisons: Rc::default(),
            web: super::Web::new(to_loop.clone()),
            checks: StatusClient::new(to_loop.clone(), options, Rc::clone(&starter)),
            feeder: FeederManager::new(to_loop.clone(), args, &previous.workers, Rc::clone(&starter)),
            events: EventSink::new(history, &previous.workers, notifier, Alerts::start(&to_loop, &starter, &resolver)),
            starter,
            workers: Workers::new(to_loop.clone(), options, previous.workers.clone(), forks, config.realtime),
            files: RuntimeFiles::new(Rc::clone(&pidfile), previous.workers.clone()),
            roles: None,
            legacy: LegacyConnections::new(urgent.clone()),
            links: OutboundConnections::new(urgent.clone(), resolver.clone()),
            votes,
            parts_changed,
            reloaded,
            resolver,
            manager,
            to_loop,
            opened: None,
            housekeeping_due: clock::now(),
            recovered,
            statedir_wanted,
        };
        let left = shell.run(config, protocol(args), signals, Alarm::new()?, Inbox { urgent: first, others }).await;
        if left.is_empty() { Ok(()) } else { Err(StartError::MayStillRun(left.join(", "))) }
    };
    let end = LocalSet::new().block_on(&runtime, Box::pin(run));
    remove_pidfile(pidfile);
    previous.end();
    end
}

fn remove_pidfile(pidfile: Rc<RefCell<Pidfile>>) {
    if let Some(Err(error)) = Rc::into_inner(pidfile).map(|pidfile| pidfile.into_inner().remove()) {
        ::log::warn!("{error}");
    }
}

const fn protocol(args: &DaemonArgs) -> PeerProtocol {
    if args.legacy_peers { PeerProtocol::Legacy } else { PeerProtocol::Lease }
}

/// Applies `realtime on`. The daemon keeps running if the system refuses it.
fn enable_realtime(is_wanted: bool) {
    if is_wanted && let Err(why) = realtime::begin() {
        ::log::warn!("realtime on: {why}; without it a busy machine may look like a dead one to the others");
    }
}

/// Starts the tasks that look after parts and files. Returns what wakes them: for a change of parts, and for a reload.
fn start_tasks(
    to_loop: &mpsc::Sender<super::LoopEvent>,
    starter: &Rc<Starter>,
    source: &ConfigSource,
    args: &DaemonArgs,
) -> (Rc<Notify>, Rc<Notify>) {
    let (parts_changed, reloaded) = (Rc::new(Notify::new()), Rc::new(Notify::new()));
    spawn_local(part_checks::watch(to_loop.clone(), Rc::clone(starter), Rc::clone(&parts_changed)));
    spawn_local(part_checks::reserve_output_space(to_loop.clone(), Rc::clone(starter)));
    spawn_local(super::checks::next_start::watch(to_loop.clone(), source.clone(), args.legacy_peers));
    let pidfile = args.pidfile.display().to_string();
    spawn_local(super::units::keep_up(to_loop.clone(), Rc::clone(starter), Rc::clone(&reloaded), pidfile));
    (parts_changed, reloaded)
}

/// Tells the parent process or service manager that the daemon is ready.
fn notify_ready(readiness: Option<Readiness>) -> Result<ServiceManager, StartError> {
    let manager = ServiceManager::find();
    match readiness {
        Some(readiness) => readiness.ready().map_err(StartError::Background)?,
        None => log::use_nonblocking_sink(true)?,
    }
    manager.ready();
    Ok(manager)
}

/// Raises the priority right away. Leases run out during startup, and a thousand workers that have lost their daemon
/// compete for the CPU.
fn raise_priority() {
    if let Err(error) = realtime::raise_priority() {
        ::log::debug!("cannot raise the scheduling priority: {error}");
    }
}

/// The options for this process and the processes that it starts.
const fn process_options(args: &DaemonArgs, descriptor_limit: Option<u64>) -> ProcessOptions {
    ProcessOptions { foreground: args.foreground, verbosity: args.common.debug, descriptor_limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it stands for a process that takes a moment to end")]
    fn pidfile_of_an_exiting_daemon_is_waited_for_but_not_of_a_running_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        let before = Pidfile::acquire(&path).unwrap();
        assert!(matches!(acquire_pidfile(&path, POLL_INTERVAL), Err(PidfileError::Held { .. })));
        std::thread::spawn(move || {
            std::thread::sleep(POLL_INTERVAL * 10);
            drop(before);
        });
        assert!(acquire_pidfile(&path, Duration::from_secs(60)).is_ok());
    }
}
