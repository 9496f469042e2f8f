//! The worker process: one loop that waits for all inputs, passes them to [`hastmon_core::guardian::Guardian`], and
//! executes the resulting actions. It makes no decisions, has no keys, and connects to no other node.

pub(crate) mod alone;
mod files;
mod originals;
mod orphan;
mod predecessor;
mod promises;
mod remains;
mod script;
mod sleep;
mod term;
mod to_daemon;
mod watch;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::event::Event;
use hastmon_core::guardian::{Action, Charge, Guardian, Input, Parting};
use hastmon_core::hooks::Hook;
use hastmon_core::time::Instant;
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use self::files::Files;
use self::originals::Secondaries;
use self::orphan::Notebook;
pub(crate) use self::orphan::remove_harmless_note;
use self::predecessor::wait_for_predecessor;
use self::promises::Promises;
use self::remains::Remains;
use self::script::Scripts;
use self::sleep::Sleeper;
use self::term::Term;
use self::to_daemon::{Daemon, Heard};
use self::watch::Watcher;
use crate::door::Door;
use crate::ipc::{Channel, FromWorker, ToWorker};
use crate::log_event;
use crate::os::realtime::Starter;
use crate::os::{clock, heap, log, process, realtime, sysexits};

/// The capacity of the input queue. Only one or two inputs arrive per heartbeat, and a task that finds the queue full
/// waits.
const MAX_NEWS: usize = 64;

/// The interval at which a worker without a daemon checks that its files exist. The worker of a paused resource may
/// wait for days.
const LOOK_ALONE_EVERY: Duration = Duration::from_secs(5);

/// The number of I/O events per poll, about the most descriptors that a worker has. The runtime's default would take 12
/// kB in every worker.
const EVENTS_AT_ONCE: usize = 64;

/// How long an exiting worker waits for the daemon to accept its last messages.
const FAREWELL_TIME: Duration = Duration::from_secs(1);

/// The sender through which a worker's tasks deliver inputs. They are boxed because the queue reserves space for many.
pub(crate) type News = mpsc::Sender<Box<Input>>;

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().max_io_events_per_tick(EVENTS_AT_ONCE).build()
}

/// Initializes the libraries before the first fork, so that all workers share those pages. Whatever fails here is done
/// again in each worker.
pub(crate) fn prepare() {
    // The first runtime leaves a signal table and a signal pipe. Any worker may drain that pipe, so none may rely on
    // `tokio::signal`.
    if process::ends_are_told_without_signal() {
        drop(runtime());
    }
    // The first call makes the loader look up a symbol.
    let _ = getrandom::u64();
}

/// The main function of a worker. The daemon is at the other end of `daemon`.
pub(crate) fn main(daemon: OwnedFd) -> ExitCode {
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("hastmon: a worker cannot begin: {error}");
            return ExitCode::from(sysexits::TEMPFAIL);
        }
    };
    let life = async {
        if let Some(mut life) = apart(|| begin(daemon)).await? {
            apart(|| life.run()).await;
            apart(|| life.end()).await;
        }
        Ok(())
    };
    crate::ipc::end("a worker cannot go on", LocalSet::new().block_on(&runtime, life))
}

/// Keeps a step out of its caller's future and stack frame. A stack page that was used once stays allocated for the
/// life of the process.
#[inline(never)]
fn apart<'a, F: Future + 'a>(step: impl FnOnce() -> F) -> Pin<Box<dyn Future<Output = F::Output> + 'a>> {
    Box::pin(step())
}

/// The I/O side of a running worker.
struct Life {
    guardian: Box<Guardian>,
    daemon: Daemon,
    sleeper: Sleeper,
    term: Term,
    files: Files,
    scripts: Scripts,
    remains: Rc<Remains>,
    watcher: Watcher,
    secondaries: Secondaries,
    /// Sends stop promises to the hardware watchdog feeder.
    promises: Promises,
    news: News,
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
async fn begin(daemon: OwnedFd) -> io::Result<Option<Box<Life>>> {
    // The kernel sends SIGHUP and SIGCONT to a stopped worker when its daemon dies. The worker must continue then, not
    // die.
    signal_hook::flag::register(Signal::HUP.as_raw(), Arc::default())?;
    let channel = Channel::new(daemon)?;
    let Some((ToWorker::Setup(mut setup), mut timer)) = channel.receive().await? else { return Ok(None) };
    setup.manner.adopt()?;
    let starter = if setup.realtime { Some(begin_realtime()?) } else { None };
    let (held, was_killed) = match wait_for_predecessor(&channel, &mut setup).await {
        Ok(found) => found,
        Err(parting) => {
            let _ = channel.try_send(&FromWorker::Farewell(parting));
            return Ok(None);
        }
    };
    // Without the lock, the file would belong to another worker.
    let notebook = held.as_ref().and_then(|_| open_notebook(&setup.lock, &setup.charge.resource.name)).map(Rc::new);
    let remains = end_orphan(&setup.charge, notebook.as_ref()).await;

    let (mut daemon, sleeper) = (Daemon::new(channel), Sleeper::new(timer.pop())?);
    let now = clock::now();
    daemon.read_ahead();
    let charge = &setup.charge;
    let (guardian, first) = new_guardian(now, charge, daemon.deadline_ahead().max(sleeper.prolonged()), was_killed);
    let (news, inbox) = mpsc::channel(MAX_NEWS);
    Ok(Some(Box::new(Life {
        files: Files::new(charge.resource.name.clone(), held, notebook.clone()),
        watcher: Watcher::new(news.clone(), charge.node.clone()),
        scripts: Scripts::new(news.clone(), charge.node.clone(), charge.role, notebook, Rc::clone(&remains), starter),
        promises: Promises::new(setup.feeder, &guardian),
        guardian,
        daemon,
        sleeper,
        remains,
        news,
        inbox,
        first,
        is_forewarned: false,
        term: Term::default(),
        reboots: false,
        is_over: false,
        secondaries: Secondaries::default(),
    })))
}

/// Runs in its own stack frame, see [`apart`]. The clone drops the spare capacity that deserializing left in the setup.
#[inline(never)]
fn new_guardian(
    now: Instant,
    charge: &Charge,
    prolonged: Option<Instant>,
    was_killed: bool,
) -> (Box<Guardian>, Vec<Action>) {
    Guardian::new(now, charge.clone(), prolonged, was_killed)
}

/// Terminates the hook run that a previous worker left behind, and records its leftovers.
async fn end_orphan(charge: &Charge, notebook: Option<&Rc<Notebook>>) -> Rc<Remains> {
    let remains = Rc::new(Remains::new(&charge.resource.name, notebook.cloned()));
    if let Some(notebook) = notebook {
        notebook.end_orphan(charge, |mark| remains.note(mark)).await;
    }
    remains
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
fn open_notebook(path: &Path, resource: &str) -> Option<Notebook> {
    Notebook::open(path)
        .inspect_err(|error| {
            ::log::warn!(
                target: resource,
                "cannot note beside {} which call of the script runs: {error}; if this worker is killed, that call is not ended",
                path.display()
            );
        })
        .ok()
}

/// Accepts the next connection on the adoption socket, which is open only while there is no daemon.
async fn caller(door: Option<&Door>) -> Channel {
    match door {
        Some(door) => door.accept().await,
        None => std::future::pending().await,
    }
}

impl Life {
    async fn run(&mut self) {
        self.tell_noted();
        let first = std::mem::take(&mut self.first);
        self.carry_out(first);
        while !self.is_over {
            let deadline = self.guardian.next_deadline();
            let look = self.daemon.is_gone().then(|| clock::now() + LOOK_ALONE_EVERY);
            let beat = self.secondaries.beat(&self.guardian, self.daemon.is_gone());
            let has_daemon = !self.daemon.is_gone();
            let (input, caller) = tokio::select! {
                () = self.daemon.talk() => (None, None),
                Some(input) = self.inbox.recv() => (Some(*input), None),
                () = self.term.comes(has_daemon) => (Some(Input::Dismissed), None),
                caller = caller(self.files.door()) => (Some(Input::Timer), Some(caller)),
                () = self.sleeper.until(deadline.into_iter().chain(look).chain(beat).min(), self.guardian.permit_ends()) => (Some(Input::Timer), None),
            };
            // After a stall, the daemon's renewals from that period must be read before the clock is checked.
            self.daemon.read_ahead();
            while !self.is_over
                && let Some(heard) = self.daemon.next()
            {
                self.hear(heard);
            }
            input.into_iter().for_each(|input| self.handle(None, input));
            if self.daemon.is_gone() && !self.is_over {
                self.wait_for_daemon(caller);
            }
            // The daemon may run `status` from now on, so free unused memory.
            let may_sleep = self.guardian.guarded().is_some() || self.guardian.has_stopped();
            if may_sleep && deadline.is_some() && self.guardian.next_deadline().is_none() {
                heap::give_back();
            }
            log::retry();
        }
    }

    async fn end(&mut self) {
        self.files.close_door(&self.guardian);
        // Deliver the last messages, but do not let a stuck receiver delay the exit.
        let last_words = async { tokio::join!(self.daemon.say_all(), self.scripts.all_started()) };
        let _ = tokio::time::timeout(FAREWELL_TIME, last_words).await;
        if self.reboots {
            tokio::time::sleep(FAREWELL_TIME).await;
        }
        self.files.remove(self.remains.is_forgotten());
    }

    /// Lets the next daemon find this worker, and greets one that has connected.
    fn wait_for_daemon(&mut self, caller: Option<Channel>) {
        if let Err(error) = self.term.catch() {
            ::log::debug!("SIGTERM would leave the resource running: {error}");
        }
        if let Err(error) = self.files.open_door(&self.guardian) {
            if self.guardian.waiting().is_some() {
                self.files.tell_unfound(&error);
            }
            self.handle(None, Input::Dismissed);
        }
        caller.into_iter().for_each(|caller| self.daemon.greet(caller, self.guardian.waiting()));
    }

    /// Saves the events that the lost daemon has not acknowledged, because a hung daemon loses them.
    #[inline(never)]
    fn note_unheard(&mut self) {
        for (at, event) in self.guardian.take_unheard() {
            self.files.lock().into_iter().for_each(|lock| alone::note_at(lock, at, &event));
        }
    }

    /// Forwards the events that were saved while there was no daemon.
    #[inline(never)]
    fn tell_noted(&mut self) {
        for (at, event) in self.files.lock().map(alone::take).unwrap_or_default() {
            self.daemon.tell_event(at, &event);
            self.daemon.say();
        }
    }

    fn hear(&mut self, heard: Heard) {
        let Some((message, mut with)) = heard else {
            self.note_unheard();
            self.handle(None, Input::DaemonGone);
            self.is_forewarned = false;
            return;
        };
        match message {
            ToWorker::Brief(brief) => self.handle(None, Input::Brief(brief)),
            ToWorker::Deadline(until) => self.handle(Some(until), Input::Timer),
            ToWorker::Leaving => self.is_forewarned = true,
            ToWorker::Dismiss => self.handle(None, Input::Dismissed),
            ToWorker::Adopt { feeder, verbosity } => {
                log::init(verbosity);
                self.sleeper.set_timer(with.pop());
                self.promises.set_feeder(feeder);
                self.files.close_door(&self.guardian);
                self.tell_noted();
            }
            ToWorker::Feeder(feeder) => {
                self.promises.set_feeder(feeder);
                // Run a step now, so that the feeder gets the promise.
                self.handle(None, Input::Timer);
            }
            // The state files of the parts may be gone too, and checking the parts recreates them.
            ToWorker::RenewLock(is_told) if self.files.renew(is_told) => self.look_again(),
            ToWorker::Secondary => self.secondaries.keep(with, self.guardian.resource().heartbeat_interval),
            ToWorker::LookAgain => self.look_again(),
            ToWorker::RenewLock(_) | ToWorker::Setup(_) => {}
        }
    }

    fn look_again(&mut self) {
        self.handle(None, if self.watcher.is_watching() { Input::Noticed } else { Input::Timer });
    }

    /// Passes an input to the state machine. `told` is a deadline that arrived as a message.
    fn handle(&mut self, told: Option<Instant>, input: Input) {
        if !self.is_over {
            let now = clock::now();
            // This process may stall at any instruction, so read every message that was sent before the clock was read.
            self.daemon.read_ahead();
            let prolonged = self.daemon.deadline_ahead().or(told).max(self.sleeper.prolonged());
            let actions = self.guardian.handle(now, prolonged, input);
            self.carry_out(actions);
        }
    }

    /// Executes the actions. Callees with a large stack frame are `#[inline(never)]`, see [`apart`].
    fn carry_out(&mut self, actions: Vec<Action>) {
        let guardian = &self.guardian;
        self.files.note(guardian);
        let resource = guardian.resource();
        for action in actions {
            match action {
                Action::RunHook(call) => {
                    if call.hook == Hook::Start || call.hook.ends() {
                        self.watcher.end();
                    }
                    self.scripts.run(guardian, &call);
                }
                Action::Watch { runs } => {
                    let enough_for = self.watcher.begin(resource, runs);
                    // If the queue is full, `status` is simply run once more.
                    let _ = self.news.try_send(Input::Watched(enough_for).into());
                }
                Action::TerminateHook(id) => self.scripts.signal(id, Signal::TERM),
                Action::KillHook(id) => self.scripts.signal(id, Signal::KILL),
                Action::Tell(account) => self.daemon.tell(FromWorker::Dated(clock::now(), account)),
                Action::FenceMyself => self.scripts.fence(resource),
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
                        Some(lock) if self.daemon.is_gone() => alone::note(lock, &event),
                        _ => self.daemon.tell_event(clock::now(), &event),
                    }
                }
                Action::Exit => {
                    self.daemon.tell(FromWorker::Farewell(Parting::Done));
                    self.is_over = true;
                }
            }
        }
        self.promises.mind(guardian);
        self.daemon.say();
    }
}
