//! The process of one worker: one loop that waits for everything at once, asks [`hastmon_core::worker::Worker`] what to do, and
//! does it. Decides nothing itself.

mod alone;
mod files;
mod links;
mod orphan;
mod predecessor;
mod promises;
mod remains;
mod script;
mod sleep;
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

use hastmon_core::config::{MAX_NODES, MAX_WAYS};
use hastmon_core::hooks::Hook;
use hastmon_core::succession::{Succession, Waiting};
use hastmon_core::ways::Report;
use hastmon_core::worker::{Action, Assignment, Input, Order, OriginalInput, Worker};
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use self::files::Files;
use self::links::{Introduction, Links};
use self::orphan::Notebook;
pub(crate) use self::orphan::remove_harmless_note;
use self::predecessor::wait_for_predecessor;
use self::promises::Promises;
use self::remains::Remains;
use self::script::Scripts;
use self::sleep::Sleeper;
use self::to_daemon::Daemon;
use self::watch::Watcher;
use crate::ipc::{Channel, FromWorker, Setup, ToWorker};
use crate::log_event;
use crate::os::realtime::Starter;
use crate::os::{clock, heap, log, process, realtime, sysexits};
use crate::outbox::{Unsent, outbox};
use crate::succession::{self, Meeting};

/// News from the tasks of this process that wait in line. They come in ones and twos at every heartbeat; a task that finds the line full
/// waits.
const MAX_NEWS: usize = 64;

/// News of networks that wait to be passed on, in the next turn of the loop: each way to each node may be lost and back in one.
const MAX_WAYS_UNTOLD: usize = 2 * MAX_NODES * MAX_WAYS;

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
            apart(|| run(&mut life)).await;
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
    worker: Box<Worker>,
    hands: Hands,
    sleeper: Sleeper,
    inbox: mpsc::Receiver<Box<Input>>,
    networks: Unsent<Report>,
    remains: Rc<Remains>,
    /// What it has decided at its beginning.
    first: Vec<Action>,
    last_order: Option<Order>,
}

/// `None`: it is to end before it has begun.
async fn begin(daemon: OwnedFd) -> io::Result<Option<Box<Life>>> {
    // The kernel sends it to a worker that was stopped (SIGSTOP) when its daemon dies, together with CONT. It shall go on then, not die.
    signal_hook::flag::register(Signal::HUP.as_raw(), Arc::default())?;
    let channel = Channel::new(daemon)?;
    let Some((ToWorker::Setup(mut setup), mut timer)) = channel.receive().await? else { return Ok(None) };
    setup.manner.adopt()?;
    let starter = if setup.realtime { Some(begin_realtime()?) } else { None };
    let (held, last_order) = match wait_for_predecessor(&channel, &mut setup).await {
        Ok(found) => found,
        Err(farewell) => {
            let _ = channel.try_send(&[FromWorker::Farewell(farewell)]);
            return Ok(None);
        }
    };
    // Without the lock the note would be another worker's.
    let notebook = held.as_ref().and_then(|_| open_notebook(&setup.lock, &setup.assignment.resource.name)).map(Rc::new);
    let remains = end_orphan(&setup.assignment, notebook.as_ref()).await;

    let (worker, first) = new_worker(&setup.assignment);
    let Setup { ref assignment, node, source, feeder, .. } = *setup;
    let (news, inbox) = mpsc::channel(MAX_NEWS);
    let (ways, networks) = outbox(MAX_WAYS_UNTOLD);
    let (role, name) = (assignment.role, assignment.resource.name.clone());
    let introduction = assignment.lease.as_ref().map(|_| Introduction {
        node: assignment.node.clone(),
        role,
        life: getrandom::u64().ok(),
    });
    let links = Links::new(news.clone(), Rc::new(ways), source, introduction, &assignment.names);
    let mut hands = Hands {
        meeting: None,
        files: Files::new(name, held, notebook.clone()),
        news: news.clone(),
        links,
        watcher: Watcher::new(news.clone(), node.clone()),
        scripts: Scripts::new(news, node, role, notebook, Rc::clone(&remains), starter),
        daemon: Daemon::new(channel),
        promises: Promises::new(feeder, &worker),
    };
    for (at, event) in hands.files.lock().map(alone::take).unwrap_or_default() {
        hands.daemon.tell(FromWorker::Event(at, Box::new(event)));
    }
    let sleeper = Sleeper::new(timer.pop())?;
    Ok(Some(Box::new(Life { worker, hands, sleeper, inbox, networks, remains, first, last_order })))
}

/// In a frame of its own, see [`apart`]. The copy has none of the spare room that reading has left in the assignment.
#[inline(never)]
fn new_worker(assignment: &Assignment) -> (Box<Worker>, Vec<Action>) {
    Worker::new(clock::now(), assignment.clone())
}

async fn run(life: &mut Life) {
    let Life { worker, hands, sleeper, inbox, networks, remains, first, last_order } = life;
    let mut ended = hands.carry_out(worker, std::mem::take(first));
    if let Some(order) = last_order.take() {
        let actions = worker.handle(clock::now(), Input::Order(order));
        ended |= hands.carry_out(worker, actions);
    }
    while !ended {
        let input = tokio::select! {
            // After this process has stood still, what the daemon has done for it meanwhile counts before the time.
            biased;
            heard = hands.daemon.talk() => match hands.understand(heard) {
                Some(input) => input,
                None => continue,
            },
            Some(input) = inbox.recv() => *input,
            next = successor(hands.meeting.as_ref()) => Input::Successor(next),
            // Nothing follows from it here.
            Some(report) = networks.recv() => {
                hands.daemon.tell(FromWorker::Way(report));
                continue;
            }
            () = sleeper.until_due(worker) => Input::Timer,
        };
        if let Some(lease) = sleeper.carried(worker) {
            let actions = worker.handle(clock::now(), Input::Carried(lease));
            ended |= hands.carry_out(worker, actions);
        }
        let was_awake = worker.sleep().is_none();
        let actions = worker.handle(clock::now(), input);
        ended |= hands.carry_out(worker, actions);
        if was_awake && worker.sleep().is_some() {
            heap::give_back();
        }
        log::retry();
    }
    apart(|| end(hands, remains)).await;
}

/// Ends the call that a worker before this one has left, and notes what is left of it.
async fn end_orphan(assignment: &Assignment, notebook: Option<&Rc<Notebook>>) -> Rc<Remains> {
    let remains = Rc::new(Remains::new(&assignment.resource.name, notebook.cloned()));
    if let Some(notebook) = notebook {
        notebook.end_orphan(assignment, |mark| remains.note(mark)).await;
    }
    remains
}

async fn end(hands: &mut Hands, remains: &Remains) {
    // The last words shall be heard, but nobody who is stuck can hold up the end.
    let last_words = async {
        tokio::join!(hands.daemon.say_all(), hands.links.say_all(), hands.scripts.all_started());
    };
    let _ = tokio::time::timeout(FAREWELL_TIME, last_words).await;
    hands.files.remove(remains.is_forgotten());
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

/// What the next worker says, when this one waits for it.
async fn successor(meeting: Option<&Meeting>) -> Succession {
    match meeting {
        Some(meeting) => meeting.answer().await,
        None => std::future::pending().await,
    }
}

/// What carries the decisions out.
struct Hands {
    /// Where the next worker finds this one, since the daemon is gone.
    meeting: Option<Meeting>,
    files: Files,
    news: News,
    links: Links,
    scripts: Scripts,
    watcher: Watcher,
    daemon: Daemon,
    /// To what feeds the hardware watchdog.
    promises: Promises,
}

impl Hands {
    /// Lets the next daemon find this worker.
    fn wait_for_daemon(&mut self, waiting: &Waiting) {
        // What has removed the lock has removed the file beside it.
        if self.files.renew(false) {
            self.meeting = None;
        }
        let told = match &self.meeting {
            Some(meeting) => meeting.renew(waiting),
            None => self.files.meet(waiting).map(|meeting| self.meeting = Some(meeting)),
        };
        if let Err(error) = told {
            self.files.tell_unfound(&error);
            // It is heard in the next turn: the line is empty but for what comes in at a heartbeat.
            let _ = self.news.try_send(Input::CannotWait.into());
        }
    }

    fn understand(&mut self, heard: Option<(ToWorker, Vec<OwnedFd>)>) -> Option<Input> {
        match heard {
            Some((ToWorker::Order(order), _)) => Some(Input::Order(order)),
            Some((ToWorker::Source(source), _)) => {
                self.links.set_source(source);
                None
            }
            Some((ToWorker::Moved(name, addresses), _)) => {
                self.links.on_moved(name, addresses);
                None
            }
            Some((ToWorker::Feeder(feeder), _)) => {
                self.promises.set_feeder(feeder);
                // It is told now.
                Some(Input::Timer)
            }
            // What its parts have noted may be gone as well: whoever looks at them notes it again.
            Some((ToWorker::RenewLock(is_told), _)) => {
                let is_new = self.files.renew(is_told);
                (is_new && self.watcher.is_watching()).then_some(Input::Noticed)
            }
            Some((ToWorker::LookAgain, _)) => self.watcher.is_watching().then_some(Input::Noticed),
            Some((ToWorker::Serve { link, from, resuid }, descriptors)) => {
                self.links.serve(link, descriptors, resuid);
                Some(Input::Original(OriginalInput::PrimaryConnected { link, from }))
            }
            Some((ToWorker::Setup(_), _)) => {
                let reason = "the daemon gave an assignment twice".to_string();
                Some(Input::Order(Order::End { reason, hurry: false, successor: None }))
            }
            None => Some(Input::DaemonGone),
        }
    }

    /// Does what was decided; says whether that was the end. What it calls and has a large frame is `#[inline(never)]`, see [`apart`].
    fn carry_out(&mut self, worker: &Worker, actions: Vec<Action>) -> bool {
        self.files.note(worker);
        let resource = worker.resource();
        let mut is_over = false;
        for action in actions {
            match action {
                Action::RunHook(call) => {
                    if call.hook == Hook::Start || call.hook.ends() {
                        self.watcher.end();
                    }
                    self.scripts.run(worker, &call);
                }
                Action::Watch { runs } => {
                    let enough_for = self.watcher.begin(resource, runs);
                    // Where there is no room for it, `status` is called once more.
                    let _ = self.news.try_send(Input::Watched(enough_for).into());
                }
                Action::TerminateHook(id) => self.scripts.signal(id, Signal::TERM),
                Action::KillHook(id) => self.scripts.signal(id, Signal::KILL),
                Action::Connect(link, address) => self.links.connect(link, address, resource),
                Action::Original(action) => self.links.tell_original(resource, action),
                Action::Disconnect(link) => self.links.disconnect(link),
                Action::Say(link, said) => self.links.say(link, &said),
                Action::Tell(said) => self.daemon.tell(FromWorker::Said(said)),
                Action::FenceMyself => self.scripts.fence(resource),
                Action::Reboot => script::reboot(&resource.name),
                Action::Await(Some(waiting)) => self.wait_for_daemon(&waiting),
                Action::Await(None) => {
                    self.meeting = None;
                    self.files.part(worker);
                }
                Action::Bequeath(lease) => {
                    self.files.lock().into_iter().for_each(|lock| succession::bequeath(lock, lease))
                }
                Action::Event(event) => {
                    log_event(Some(&resource.name), &event);
                    match self.files.lock() {
                        Some(lock) if self.daemon.is_gone() => alone::note(lock, &event),
                        _ => self.daemon.tell_event(event),
                    }
                }
                Action::Exit(farewell) => {
                    self.daemon.tell(FromWorker::Farewell(farewell));
                    is_over = true;
                }
            }
        }
        self.promises.mind(worker);
        self.daemon.say();
        is_over
    }
}
