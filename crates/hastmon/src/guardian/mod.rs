//! The process of one worker: one loop that waits for everything at once, asks [`hastmon_core::guardian::Guardian`] what to do, and
//! does it. Decides nothing itself, has no keys, and calls no other node.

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

/// News from the tasks of this process that wait in line. They come in ones and twos at every heartbeat; a task that finds the line full
/// waits.
const MAX_NEWS: usize = 64;

/// Without a daemon a worker looks so often whether its files are there: that of a paused resource may wait for days.
const LOOK_ALONE_EVERY: Duration = Duration::from_secs(5);

/// So many descriptors that are ready are told of at once, as many as a worker has on a bad day: there is room for each in every worker, and the
/// runtime's own number takes 12 kB.
const EVENTS_AT_ONCE: usize = 64;

/// At its end a worker waits so long for the daemon to hear its last words.
const FAREWELL_TIME: Duration = Duration::from_secs(1);

/// Where the tasks of a worker tell their news. Boxed: a line sets room aside for many.
pub(crate) type News = mpsc::Sender<Box<Input>>;

fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().max_io_events_per_tick(EVENTS_AT_ONCE).build()
}

/// Has the libraries set up before the first fork what they would in each worker, so that all share those pages. What fails is done there.
pub(crate) fn prepare() {
    // The first runtime leaves a table of signals, and a pipe that tells of them. Any worker may empty that pipe, so none may count on `tokio::signal`.
    if process::ends_are_told_without_signal() {
        drop(runtime());
    }
    // The first call has the loader look up a symbol.
    let _ = getrandom::u64();
}

/// Runs this process as a worker, to its end. The main daemon is at the other end of `daemon`.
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

/// Keeps a step out of its caller's future and frame: a page of stack that was used once stays for as long as the process.
#[inline(never)]
fn apart<'a, F: Future + 'a>(step: impl FnOnce() -> F) -> Pin<Box<dyn Future<Output = F::Output> + 'a>> {
    Box::pin(step())
}

/// A worker that has begun.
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
    /// To what feeds the hardware watchdog.
    promises: Promises,
    news: News,
    inbox: mpsc::Receiver<Box<Input>>,
    /// What it has decided at its beginning.
    first: Vec<Action>,
    /// The daemon has said that it leaves: its end is no fault.
    is_forewarned: bool,
    /// A thread is on its way to reboot this host, and would end with this process.
    reboots: bool,
    is_over: bool,
}

/// `None`: it is to end before it has begun.
async fn begin(daemon: OwnedFd) -> io::Result<Option<Box<Life>>> {
    // The kernel sends it to a worker that was stopped (SIGSTOP) when its daemon dies, together with CONT. It shall go on then, not die.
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
    // Without the lock the note would be another worker's.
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

/// In a frame of its own, see [`apart`]. The copy has none of the spare room that reading has left in the charge.
#[inline(never)]
fn new_guardian(
    now: Instant,
    charge: &Charge,
    prolonged: Option<Instant>,
    was_killed: bool,
) -> (Box<Guardian>, Vec<Action>) {
    Guardian::new(now, charge.clone(), prolonged, was_killed)
}

/// Ends the call that a worker before this one has left, and notes what is left of it.
async fn end_orphan(charge: &Charge, notebook: Option<&Rc<Notebook>>) -> Rc<Remains> {
    let remains = Rc::new(Remains::new(&charge.resource.name, notebook.cloned()));
    if let Some(notebook) = notebook {
        notebook.end_orphan(charge, |mark| remains.note(mark)).await;
    }
    remains
}

/// From here on this process is realtime, and the scripts that it starts are not. What is not permitted the main daemon has told.
fn begin_realtime() -> io::Result<Starter> {
    log::keep_thread();
    let starter = Starter::new()?;
    if let Err(why) = realtime::begin() {
        ::log::debug!("{why}");
    }
    Ok(starter)
}

/// To be called while the lock is held.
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

/// The next caller, while there is no daemon.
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
            // After this process has stood still, what the daemon has done for it meanwhile counts before the time.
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
            // The next calls of `status` may be those of the daemon.
            let may_sleep = self.guardian.guarded().is_some() || self.guardian.has_stopped();
            if may_sleep && deadline.is_some() && self.guardian.next_deadline().is_none() {
                heap::give_back();
            }
            log::retry();
        }
    }

    async fn end(&mut self) {
        self.files.close_door(&self.guardian);
        // The last words shall be heard, but nobody who is stuck can hold up the end.
        let last_words = async { tokio::join!(self.daemon.say_all(), self.scripts.all_started()) };
        let _ = tokio::time::timeout(FAREWELL_TIME, last_words).await;
        if self.reboots {
            tokio::time::sleep(FAREWELL_TIME).await;
        }
        self.files.remove(self.remains.is_forgotten());
    }

    /// Lets the next daemon find this worker, and answers one that has.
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

    /// A daemon that has hung takes with it what it was told meanwhile.
    #[inline(never)]
    fn note_unheard(&mut self) {
        for (at, event) in self.guardian.take_unheard() {
            self.files.lock().into_iter().for_each(|lock| alone::note_at(lock, at, &event));
        }
    }

    /// Passes on what has happened while no daemon was there.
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
                // It is told now.
                self.handle(None, Input::Timer);
            }
            // What its parts have noted may be gone as well: whoever looks at them notes it again.
            ToWorker::RenewLock(is_told) if self.files.renew(is_told) => self.look_again(),
            ToWorker::Secondary => self.secondaries.keep(with, self.guardian.resource().heartbeat_interval),
            ToWorker::LookAgain => self.look_again(),
            ToWorker::RenewLock(_) | ToWorker::Setup(_) => {}
        }
    }

    fn look_again(&mut self) {
        self.handle(None, if self.watcher.is_watching() { Input::Noticed } else { Input::Timer });
    }

    /// `told`: a deadline that has come as a message.
    fn handle(&mut self, told: Option<Instant>, input: Input) {
        if !self.is_over {
            let now = clock::now();
            // This process may stand still at any instruction: all counts that was said before the clock was read.
            self.daemon.read_ahead();
            let prolonged = self.daemon.deadline_ahead().or(told).max(self.sleeper.prolonged());
            let actions = self.guardian.handle(now, prolonged, input);
            self.carry_out(actions);
        }
    }

    /// Does what was decided. What it calls and has a large frame is `#[inline(never)]`, see [`apart`].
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
                    // Where there is no room for it, `status` is called once more.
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
