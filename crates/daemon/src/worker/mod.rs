//! The worker process: one loop that waits for all inputs, passes them to [`hastmon_core::worker::Worker`], and
//! executes the resulting actions. It makes no decisions, has no keys, and connects to no other node.

mod aborted_start;
mod files;
mod legacy;
mod monitor;
pub(crate) mod offline_events;
mod orphan;
mod predecessor;
mod script;
mod sigterm;
mod sleep;
mod started;
mod to_daemon;
mod watchdog_deadline;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::hooks::Hook;
use hastmon_core::time::Instant;
use hastmon_core::worker::{Action, CutOff, Input, OrderlyExit, Worker, WorkerSetup};
use hastmon_host::helper::parts;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::{clock, heap, log, process, realtime, sysexits};
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use self::aborted_start::AbortedStarts;
use self::files::WorkerFiles;
use self::legacy::Secondaries;
use self::monitor::PartMonitor;
use self::orphan::HookRunFile;
pub(crate) use self::orphan::remove_harmless_run_file;
use self::predecessor::wait_for_predecessor;
use self::script::HookProcesses;
use self::sigterm::Sigterm;
use self::sleep::Sleeper;
use self::started::Started;
use self::to_daemon::{DaemonChannel, Received};
use self::watchdog_deadline::PromiseSender;
use crate::ipc::adoption_socket::AdoptionSocket;
use crate::ipc::{Channel, FromWorker, ToWorker};
use crate::log_event;

/// The capacity of the input queue. Only one or two inputs arrive per heartbeat, and a task that finds the queue full
/// waits.
const INPUT_QUEUE_SIZE: usize = 64;

/// The interval at which a worker without a daemon checks that its files exist. The worker of a paused resource may
/// wait for days.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The number of I/O events per poll, about the most descriptors that a worker has. The runtime's default would take 12
/// kB in every worker.
const MAX_IO_EVENTS: usize = 64;

/// How long an exiting worker waits for the daemon to accept its last messages.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The sender through which a worker's tasks deliver inputs. They are boxed because the queue reserves space for many.
pub(crate) type InputSender = mpsc::Sender<Box<Input>>;

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().max_io_events_per_tick(MAX_IO_EVENTS).build()
}

/// Initializes the libraries before the first fork, so that all workers share those pages. Whatever fails here is done
/// again in each worker.
pub(crate) fn prepare() {
    // The first runtime leaves a signal table and a signal pipe. Any worker may drain that pipe, so none may rely on
    // `tokio::signal`.
    if process::has_pidfd() {
        drop(runtime());
    }
    // The first call makes the loader look up a symbol.
    let _ = hastmon_sys::random::number();
}

/// The main function of a worker. The daemon is at the other end of `daemon`.
pub(crate) fn main(daemon: OwnedFd) -> ExitCode {
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("hastmon: a worker cannot start: {error}");
            return ExitCode::from(sysexits::TEMPFAIL);
        }
    };
    let shell = async {
        if let Some(mut shell) = boxed_step(|| begin(daemon)).await? {
            boxed_step(|| shell.run()).await;
            boxed_step(|| shell.end()).await;
        }
        Ok(())
    };
    crate::ipc::finish_process("a worker cannot continue", LocalSet::new().block_on(&runtime, shell))
}

/// Keeps a step out of its caller's future and stack frame. A stack page that was used once stays allocated for the
/// life of the process.
#[inline(never)]
fn boxed_step<'a, F: Future + 'a>(step: impl FnOnce() -> F) -> Pin<Box<dyn Future<Output = F::Output> + 'a>> {
    Box::pin(step())
}

/// The I/O side of a running worker.
struct WorkerShell {
    worker: Box<Worker>,
    node: String,
    daemon: DaemonChannel,
    sleeper: Sleeper,
    term: Sigterm,
    files: WorkerFiles,
    scripts: HookProcesses,
    aborted_starts: Rc<AbortedStarts>,
    watcher: PartMonitor,
    secondaries: Secondaries,
    /// Sends stop promises to the hardware watchdog feeder.
    promises: PromiseSender,
    to_loop: InputSender,
    inbox: mpsc::Receiver<Box<Input>>,
    /// The actions from the worker's initialization.
    first: Vec<Action>,
    /// The daemon has announced its exit, so that exit is not a fault.
    is_forewarned: bool,
    /// A thread is rebooting this host, and would end with this process.
    reboots: bool,
    is_over: bool,
}

/// Sets the worker up. Returns `None` if it must exit without starting.
async fn begin(daemon: OwnedFd) -> io::Result<Option<Box<WorkerShell>>> {
    // The kernel sends SIGHUP and SIGCONT to a stopped worker when its daemon dies. The worker must continue then, not
    // die.
    signal_hook::flag::register(Signal::HUP.as_raw(), Arc::default())?;
    let channel = Channel::new(daemon)?;
    let Some((ToWorker::WorkerLaunch(mut setup), mut timer)) = channel.receive().await? else { return Ok(None) };
    setup.options.apply()?;
    let starter = if setup.realtime { Some(begin_realtime()?) } else { Starter::new().ok() };
    let (held, was_killed) = match wait_for_predecessor(&channel, &mut setup).await {
        Ok(found) => found,
        Err(exit) => {
            let _ = channel.try_send(&FromWorker::Exiting(exit));
            return Ok(None);
        }
    };
    // Without the lock, the file would belong to another worker.
    let run_file = held.as_ref().and_then(|_| open_run_file(&setup.lock, &setup.worker.resource.name)).map(Rc::new);
    let aborted = end_orphan(&setup.worker, run_file.as_ref()).await;

    let (mut daemon, sleeper) = (DaemonChannel::new(channel), Sleeper::new(timer.pop())?);
    let now = clock::now();
    daemon.read_ahead();
    let worker_setup = &setup.worker;
    let (worker, first) =
        new_worker(now, worker_setup, daemon.deadline_ahead().max(sleeper.extended_until()), was_killed);
    let (to_loop, inbox) = mpsc::channel(INPUT_QUEUE_SIZE);
    Ok(Some(Box::new(WorkerShell {
        files: WorkerFiles::new(worker_setup.resource.name.clone(), held, run_file.clone()),
        watcher: PartMonitor::new(to_loop.clone(), worker_setup.node.clone()),
        scripts: HookProcesses::new(
            to_loop.clone(),
            worker_setup.node.clone(),
            worker_setup.role,
            run_file,
            Rc::clone(&aborted),
            Started::of(&worker, &worker_setup.node, &setup.lock),
            starter,
        ),
        promises: PromiseSender::new(setup.feeder, &worker),
        worker,
        node: worker_setup.node.clone(),
        daemon,
        sleeper,
        aborted_starts: aborted,
        to_loop,
        inbox,
        first,
        is_forewarned: false,
        term: Sigterm::default(),
        reboots: false,
        is_over: false,
        secondaries: Secondaries::default(),
    })))
}

/// Runs in its own stack frame, see [`boxed_step`]. The clone drops the spare capacity that deserializing left in the
/// setup.
#[inline(never)]
fn new_worker(
    now: Instant,
    worker_setup: &WorkerSetup,
    prolonged: Option<Instant>,
    was_killed: bool,
) -> (Box<Worker>, Vec<Action>) {
    Worker::new(now, worker_setup.clone(), prolonged, was_killed)
}

/// Terminates the hook run that a previous worker left behind, and records its leftovers.
async fn end_orphan(worker_setup: &WorkerSetup, run_file: Option<&Rc<HookRunFile>>) -> Rc<AbortedStarts> {
    let aborted = Rc::new(AbortedStarts::new(&worker_setup.resource.name, run_file.cloned()));
    if let Some(run_file) = run_file {
        run_file.end_orphan(worker_setup, |mark| aborted.note_aborted(mark)).await;
    }
    aborted
}

/// Gives this process realtime priority, but not the scripts that it starts. The daemon has already logged missing
/// permissions.
fn begin_realtime() -> io::Result<Starter> {
    log::keep_thread();
    let starter = Starter::new()?;
    if let Err(why) = realtime::begin() {
        ::log::debug!("{why}");
    }
    Ok(starter)
}

/// Opens the hook run file. Call it while the lock is held.
fn open_run_file(path: &Path, resource: &str) -> Option<HookRunFile> {
    HookRunFile::open(path)
        .inspect_err(|error| {
            ::log::warn!(
                target: resource,
                "cannot record the running script call beside {}: {error}; if this worker is killed, that call will \
                 not be ended",
                path.display()
            );
        })
        .ok()
}

/// Ends the resource in this process, which gets the daemon's priority for the rest of its life.
#[inline(never)]
fn cut_off(worker: &Worker, node: &str, started: Option<&Started>, how: CutOff) {
    let resource = worker.resource();
    // The daemon has already logged a missing permission.
    let _ = realtime::raise_priority();
    parts::cut_off(&resource.exec, node, &resource.name, how);
    started.inspect(|started| started.cut_off(how));
}

/// Accepts the next connection on the adoption socket, which is open only while there is no daemon.
async fn accept_daemon(door: Option<&AdoptionSocket>) -> Channel {
    match door {
        Some(door) => door.accept().await,
        None => std::future::pending().await,
    }
}

impl WorkerShell {
    async fn run(&mut self) {
        self.send_saved_events();
        let first = std::mem::take(&mut self.first);
        self.execute(first);
        while !self.is_over {
            let deadline = self.worker.next_deadline();
            let check_at = self.daemon.is_gone().then(|| clock::now() + FILE_CHECK_INTERVAL);
            let beat = self.secondaries.beat(&self.worker, self.daemon.is_gone());
            let has_daemon = !self.daemon.is_gone();
            let (input, client) = tokio::select! {
                () = self.daemon.wait() => (None, None),
                Some(input) = self.inbox.recv() => (Some(*input), None),
                () = self.term.wait(has_daemon) => (Some(Input::Dismissed), None),
                client = accept_daemon(self.files.adoption_socket()) => (Some(Input::Timer), Some(client)),
                () = self.sleeper.until(deadline.into_iter().chain(check_at).chain(beat).min(), self.worker.permit_expiry()) => (Some(Input::Timer), None),
            };
            // After a stall, the daemon's renewals from that period must be read before the clock is checked.
            self.daemon.read_ahead();
            while !self.is_over
                && let Some(received) = self.daemon.next()
            {
                self.on_message(received);
            }
            input.into_iter().for_each(|input| self.handle(None, input));
            if self.daemon.is_gone() && !self.is_over {
                self.wait_for_daemon(client);
            }
            // The daemon may run `status` from now on, so free unused memory.
            let may_sleep = self.worker.stop_deadline().is_some() || self.worker.has_stopped();
            if may_sleep && deadline.is_some() && self.worker.next_deadline().is_none() {
                heap::trim();
                // A worker that has been swapped out would be late at the end of the lease.
                if self.worker.stop_deadline().is_some() {
                    realtime::lock_used_memory();
                }
            }
            log::retry();
        }
    }

    async fn end(&mut self) {
        self.files.close_adoption(&self.worker);
        // Deliver the last messages, but do not let a stuck receiver delay the exit.
        let flush = async { tokio::join!(self.daemon.flush_all(), self.scripts.all_started()) };
        let _ = tokio::time::timeout(EXIT_TIMEOUT, flush).await;
        if self.reboots {
            tokio::time::sleep(EXIT_TIMEOUT).await;
        }
        self.files.remove(self.aborted_starts.has_no_marks());
    }

    /// Lets the next daemon find this worker, and greets one that has connected.
    fn wait_for_daemon(&mut self, client: Option<Channel>) {
        if let Err(error) = self.term.catch() {
            ::log::debug!("SIGTERM would leave the resource running: {error}");
        }
        if let Err(error) = self.files.open_adoption(&self.worker) {
            if self.worker.adoption_info().is_some() {
                self.files.log_unadoptable(&error);
            }
            self.handle(None, Input::Dismissed);
        }
        client.into_iter().for_each(|client| self.daemon.greet(client, self.worker.adoption_info()));
    }

    /// Saves the events that the lost daemon has not acknowledged, because a hung daemon loses them.
    #[inline(never)]
    fn save_unacked_events(&mut self) {
        for (at, event) in self.worker.take_unconfirmed_events() {
            self.files.lock().into_iter().for_each(|lock| offline_events::save_at(lock, at, &event));
        }
    }

    /// Forwards the events that were saved while there was no daemon.
    #[inline(never)]
    fn send_saved_events(&mut self) {
        for (at, event) in self.files.lock().map(offline_events::take).unwrap_or_default() {
            self.daemon.queue_event(at, &event);
            self.daemon.flush();
        }
    }

    fn on_message(&mut self, received: Received) {
        let Some((message, mut with)) = received else {
            self.save_unacked_events();
            self.handle(None, Input::DaemonGone);
            self.is_forewarned = false;
            return;
        };
        match message {
            ToWorker::Request(request) => self.handle(None, Input::Request(request)),
            ToWorker::Deadline(until) => self.handle(Some(until), Input::Timer),
            ToWorker::Leaving => self.is_forewarned = true,
            ToWorker::Dismiss => self.handle(None, Input::Dismissed),
            ToWorker::Adopt { feeder, verbosity } => {
                log::init(verbosity);
                self.sleeper.set_timer(with.pop());
                self.promises.set_feeder(feeder);
                self.files.close_adoption(&self.worker);
                self.send_saved_events();
            }
            ToWorker::Feeder(feeder) => {
                self.promises.set_feeder(feeder);
                // Run a step now, so that the feeder gets the promise.
                self.handle(None, Input::Timer);
            }
            // The state files of the parts may be gone too, and checking the parts recreates them.
            ToWorker::RenewLock(is_logged) if self.files.renew(is_logged) => self.recheck(),
            ToWorker::Secondary => self.secondaries.keep(with, self.worker.resource().heartbeat_interval),
            ToWorker::Recheck => self.recheck(),
            ToWorker::RenewLock(_) | ToWorker::WorkerLaunch(_) => {}
        }
    }

    fn recheck(&mut self) {
        self.handle(None, if self.watcher.is_watching() { Input::ChangeDetected } else { Input::Timer });
    }

    /// Passes an input to the state machine. `deadline` is a deadline that arrived as a message.
    fn handle(&mut self, deadline: Option<Instant>, input: Input) {
        if !self.is_over {
            let now = clock::now();
            // This process may stall at any instruction, so read every message that was sent before the clock was read.
            self.daemon.read_ahead();
            let prolonged = self.daemon.deadline_ahead().or(deadline).max(self.sleeper.extended_until());
            let actions = self.worker.handle(now, prolonged, input);
            self.execute(actions);
        }
    }

    /// Executes the actions. Callees with a large stack frame are `#[inline(never)]`, see [`boxed_step`].
    fn execute(&mut self, actions: Vec<Action>) {
        let worker = &self.worker;
        // Everything else may have to wait for a disk.
        let cut_offs =
            actions.iter().filter_map(|action| if let Action::CutOff(how) = action { Some(*how) } else { None });
        cut_offs.max().into_iter().for_each(|how| cut_off(worker, &self.node, self.scripts.started.as_deref(), how));
        self.files.save_state(worker);
        let resource = worker.resource();
        for action in actions {
            match action {
                Action::CutOff(_) => {}
                Action::RunHook(call) => {
                    if call.hook == Hook::Start || call.hook.is_stop() {
                        self.watcher.end();
                    }
                    self.scripts.run(worker, &call);
                }
                Action::Monitor { runs } => {
                    let enough_for = self.watcher.begin(resource, runs);
                    // If the queue is full, `status` is simply run once more.
                    let _ = self.to_loop.try_send(Input::Monitoring(enough_for).into());
                }
                Action::TerminateHook(id) => self.scripts.signal(id, Signal::TERM),
                Action::KillHook(id) => self.scripts.signal(id, Signal::KILL),
                Action::Report(report) => self.daemon.queue(FromWorker::Report(clock::now(), report)),
                Action::FenceSelf => self.scripts.fence(resource),
                Action::Reboot => {
                    self.reboots = true;
                    script::reboot(&resource.name);
                }
                Action::Event(event) => {
                    let event = match event {
                        Event::AwaitsDaemon { span, fenced_in } if self.is_forewarned => {
                            Event::DaemonLeft { span, fenced_in }
                        }
                        Event::DaemonGone if self.is_forewarned => {
                            Event::DaemonLeft { span: Duration::ZERO, fenced_in: None }
                        }
                        event => event,
                    };
                    log_event(Some(&resource.name), &event);
                    match self.files.lock() {
                        Some(lock) if self.daemon.is_gone() => offline_events::save(lock, &event),
                        _ => self.daemon.queue_event(clock::now(), &event),
                    }
                }
                Action::Exit => {
                    self.daemon.queue(FromWorker::Exiting(OrderlyExit::Done));
                    self.is_over = true;
                }
            }
        }
        self.promises.update(worker);
        self.daemon.flush();
    }
}
