//! The process of one worker: one loop that waits for everything at once, asks [`hastmon_core::worker::Worker`] what to do, and
//! does it. Decides nothing itself.

mod alone;
mod files;
mod links;
mod orphan;
mod promises;
mod remains;
pub(crate) mod script;
mod sleep;
mod watch;

use std::collections::VecDeque;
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
use hastmon_core::succession::{Succession, Waiting};
use hastmon_core::ways::Report;
use hastmon_core::worker::{Action, Assignment, Farewell, Input, Order, OriginalInput, ToDaemon, Worker};
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use self::files::Files;
use self::links::{Introduction, Links};
use self::orphan::Notebook;
pub(crate) use self::orphan::remove_harmless_note;
use self::promises::Promises;
use self::remains::Remains;
use self::script::Scripts;
pub(crate) use self::script::{exit_of, how_ended, why_not_started};
use self::sleep::Sleeper;
use self::watch::Watcher;
use crate::ipc::{Channel, FromWorker, Setup, ToWorker};
use crate::log_event;
use crate::os::pidfile::{Pidfile, PidfileError};
use crate::os::realtime::Starter;
use crate::os::{clock, log, process, realtime, sysexits};
use crate::succession::{self, Meeting};

/// News from the tasks of this process that wait in line. They come in ones and twos at every heartbeat; a task that finds the line full
/// waits.
const MAX_NEWS: usize = 64;

/// So many descriptors that are ready are told of at once, as many as a worker has on a bad day: there is room for each in every worker, and the
/// runtime's own number takes 12 kB.
const EVENTS_AT_ONCE: usize = 64;

/// Events that may wait for the daemon to hear them: a few failovers. Beyond that they are in the log alone, and counted.
const MAX_UNSENT: usize = 64;
/// As many of them go into one packet, if they have all come in one turn. Sixteen of the largest events fill half of one.
const MAX_TOGETHER: usize = 16;

/// At its end a worker waits so long for the daemon to hear its last words.
const FAREWELL_TIME: Duration = Duration::from_secs(1);

/// A worker that waits for its predecessor to end looks so often.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// It repeats that it waits, so that it is found in today's log.
const TELL_AGAIN: Duration = Duration::from_secs(60);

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
    networks: mpsc::Receiver<Box<Report>>,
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
    let Some((held, last_order)) = wait_for_predecessor(&channel, &mut setup).await else {
        let _ = channel.try_send(&[FromWorker::Farewell(Farewell::AsOrdered)]);
        return Ok(None);
    };
    // Without the lock the note would be another worker's.
    let notebook = held.as_ref().and_then(|_| open_notebook(&setup.lock, &setup.assignment.resource.name)).map(Rc::new);
    let remains = end_orphan(&setup.assignment, notebook.as_ref()).await;

    let (worker, first) = new_worker(&setup.assignment);
    let Setup { ref assignment, node, source, feeder, .. } = *setup;
    let (news, inbox) = mpsc::channel(MAX_NEWS);
    let (ways, networks) = mpsc::channel(MAX_NEWS);
    let (role, name) = (assignment.role, assignment.resource.name.clone());
    let introduction = assignment.lease.as_ref().map(|_| Introduction { node: assignment.node.clone(), role });
    let links = Links::new(news.clone(), ways, source, introduction, &assignment.names);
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
    let (worker, first) = Worker::new(clock::now(), assignment.clone());
    (Box::new(worker), first)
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
                hands.daemon.tell(FromWorker::Way(*report));
                continue;
            }
            () = sleeper.until_due(worker) => Input::Timer,
        };
        if let Some(lease) = sleeper.carried(worker) {
            let actions = worker.handle(clock::now(), Input::Carried(lease));
            ended |= hands.carry_out(worker, actions);
        }
        let actions = worker.handle(clock::now(), input);
        ended |= hands.carry_out(worker, actions);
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

/// A worker whose daemon was killed waits for its successor, or stops its resource before it ends. Its successor waits for that, and says so when
/// it lasts; `None` when it is told to end meanwhile. Once it has said that what runs goes on, that is its own business: it begins, and then hears the
/// order to end. The lock keeps other workers of the resource from acting on this node; where it cannot be had (on a read-only or full disk, say) it is
/// better to go on without than not at all.
async fn wait_for_predecessor(channel: &Channel, setup: &mut Setup) -> Option<(Option<Pidfile>, Option<Order>)> {
    let mut told = None;
    let (mut has_taken_over, mut is_alone, mut last_order) = (false, false, None);
    for number in 0.. {
        // A worker that ends in order removes it.
        let is_left = setup.lock.exists();
        match Pidfile::acquire(&setup.lock) {
            Ok(lock) => {
                setup.assignment.follow(clock::now(), is_left, succession::inherit(&setup.lock));
                return Some((Some(lock), last_order));
            }
            Err(PidfileError::Held { pid, .. }) => {
                if let Some(waiting) = succession::read(&setup.lock) {
                    let next = setup.assignment.succeed(&waiting);
                    succession::answer(&setup.lock, next, number);
                    has_taken_over |= next == Succession::GoesOn;
                    told.get_or_insert_with(clock::now);
                }
                if told.is_none_or(|at| clock::now().since(at) >= TELL_AGAIN) {
                    told = Some(clock::now());
                    let pid = pid.map_or_else(|| "?".to_string(), |pid| pid.to_string());
                    ::log::warn!(
                        target: &setup.assignment.resource.name,
                        "an earlier worker (pid {pid}) has not ended and the resource MAY STILL RUN on this node: waiting for it"
                    );
                }
            }
            Err(error) => {
                ::log::warn!(target: &setup.assignment.resource.name, "going on without a lock against a second worker: {error}");
                return Some((None, last_order));
            }
        }
        if is_alone || last_order.is_some() {
            tokio::time::sleep(LOCK_RETRY).await;
            continue;
        }
        match tokio::time::timeout(LOCK_RETRY, channel.receive::<ToWorker>()).await {
            Err(_) => {}
            Ok(Ok(Some((ToWorker::Source(source), _)))) => setup.source = source,
            Ok(Ok(Some((ToWorker::Feeder(feeder), _)))) => setup.feeder = feeder,
            // It has none yet, and has not looked yet.
            Ok(Ok(Some((ToWorker::RenewLock(_) | ToWorker::LookAgain, _)))) => {}
            Ok(Ok(Some((ToWorker::Serve { link, .. }, _)))) => {
                // Closed unserved; the primary comes again.
                let _ = channel.try_send(&[FromWorker::Said(ToDaemon::PrimaryGone(link))]);
            }
            Ok(Ok(Some((ToWorker::Order(order), _)))) => {
                let last = order.clone();
                if !setup.assignment.hear(order) {
                    last_order = has_taken_over.then_some(last);
                    last_order.as_ref()?;
                }
            }
            Ok(Ok(None | Some((ToWorker::Setup(_), _))) | Err(_)) if has_taken_over => is_alone = true,
            Ok(Ok(None | Some((ToWorker::Setup(_), _))) | Err(_)) => return None,
        }
    }
    None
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

/// The main daemon, as seen from here.
struct Daemon {
    /// `None` when it is gone.
    channel: Option<Channel>,
    /// What it has had no room for yet. Bounded: only the newest report is kept, a primary that comes is told of only by the daemon itself,
    /// and events only while there are few.
    unsent: VecDeque<FromWorker>,
    /// Events that it had no room for and does not know of.
    lost: u64,
}

impl Daemon {
    const fn new(channel: Channel) -> Self {
        Self { channel: Some(channel), unsent: VecDeque::new(), lost: 0 }
    }

    /// Tells of an event, if there is room.
    fn tell_event(&mut self, event: Event) {
        if self.channel.is_none() {
            return;
        }
        if self.unsent.len() >= MAX_UNSENT {
            self.lost += 1;
            return;
        }
        let now = clock::now();
        if self.lost > 0 {
            let count = std::mem::take(&mut self.lost);
            self.tell(FromWorker::Event(now, Box::new(Event::EventsLost { count })));
        }
        self.tell(FromWorker::Event(now, Box::new(event)));
    }

    fn tell(&mut self, message: FromWorker) {
        if self.channel.is_none() {
            return;
        }
        // Of these only the newest is worth anything.
        if let FromWorker::Said(said @ (ToDaemon::Report(_) | ToDaemon::Ask(_) | ToDaemon::PauseHeard(_))) = &message {
            let kind = std::mem::discriminant(said);
            self.unsent.retain(|old| !matches!(old, FromWorker::Said(old) if std::mem::discriminant(old) == kind));
        }
        self.unsent.push_back(message);
    }

    /// Sends what is unsent, as far as there is room: all that was decided in one turn is one packet, which wakes the daemon once.
    fn say(&mut self) {
        while let Some(channel) = self.channel.as_ref().filter(|_| !self.unsent.is_empty()) {
            let together = self.unsent.len().min(MAX_TOGETHER);
            if channel.try_send(&self.unsent.range(..together).collect::<Vec<_>>()).is_err() {
                break;
            }
            self.unsent.drain(..together);
        }
    }

    /// The same, as soon as there is room.
    async fn say_all(&mut self) {
        self.say();
        while let (Some(channel), Some(first)) = (&self.channel, self.unsent.front()) {
            // That the daemon is gone is noticed in one place only, where it is listened to.
            let _ = channel.send(&[first], &[]).await;
            self.unsent.pop_front();
        }
    }

    /// The next message of the daemon; `None` when it is gone. Sends what is unsent meanwhile.
    async fn talk(&mut self) -> Option<(ToWorker, Vec<OwnedFd>)> {
        if self.channel.is_none() {
            // That has been told already.
            return std::future::pending().await;
        }
        self.say_all().await;
        let heard = match &self.channel {
            Some(channel) => channel.receive().await,
            None => Ok(None),
        };
        let heard = heard.unwrap_or_else(|error| {
            ::log::error!("the daemon cannot be understood: {error}");
            None
        });
        if heard.is_none() {
            self.channel = None;
        }
        heard
    }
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
        let lock = self.files.lock().ok_or_else(|| io::Error::other("it has no lock"));
        let told = match &self.meeting {
            Some(meeting) => meeting.renew(waiting),
            None => lock.and_then(|lock| Meeting::open(lock, waiting)).map(|meeting| self.meeting = Some(meeting)),
        };
        if let Err(error) = told {
            ::log::error!("the next daemon cannot find this worker: {error}");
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

    /// Does what was decided; says whether that was the end.
    fn carry_out(&mut self, worker: &Worker, actions: Vec<Action>) -> bool {
        let resource = worker.resource();
        let mut is_over = false;
        for action in actions {
            match action {
                Action::RunHook(call) => {
                    if call.hook == Hook::Start || call.hook.ends() {
                        self.watcher.end();
                    }
                    self.scripts.run(resource, &call, worker.epoch());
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
                Action::Await(None) => self.meeting = None,
                Action::Bequeath(lease) => {
                    self.files.lock().into_iter().for_each(|lock| succession::bequeath(lock, lease))
                }
                Action::Event(event) => {
                    log_event(Some(&resource.name), &event);
                    match self.files.lock() {
                        Some(lock) if self.daemon.channel.is_none() => alone::note(lock, &event),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipc::pair;

    #[test]
    fn the_end_of_the_daemon_is_noticed_though_a_message_for_it_waits() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (theirs, ours) = pair().unwrap();
            let mut daemon = Daemon::new(Channel::new(ours).unwrap());
            drop(theirs);
            daemon.tell(FromWorker::Farewell(Farewell::AsOrdered));
            let heard = tokio::time::timeout(Duration::from_secs(60), daemon.talk()).await;
            assert!(heard.expect("it is noticed").is_none());
        });
    }

    #[test]
    fn a_daemon_that_does_not_listen_costs_events_which_are_counted_and_nothing_else() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            const COUNT: u64 = 100_000;
            let (theirs, ours) = pair().unwrap();
            let mut daemon = Daemon::new(Channel::new(ours).unwrap());
            for _ in 0..COUNT {
                daemon.tell_event(Event::MayStillRun);
                daemon.say();
            }
            assert!(daemon.unsent.len() <= MAX_UNSENT && daemon.lost > 0);
            daemon.tell(FromWorker::Farewell(Farewell::AsOrdered));
            let (mut heard, mut missing) = (0, 0);
            let hears = async {
                loop {
                    for message in theirs.receive::<Vec<FromWorker>>().await.unwrap().unwrap().0 {
                        match message {
                            FromWorker::Event(_, event) => match *event {
                                Event::EventsLost { count } => missing += count,
                                _ => heard += 1,
                            },
                            FromWorker::Farewell(_) => return,
                            other => panic!("{other:?}"),
                        }
                    }
                }
            };
            tokio::join!(daemon.say_all(), hears);
            assert_eq!((heard + daemon.lost, missing), (COUNT, 0));
            daemon.tell_event(Event::MayStillRun);
            daemon.say();
            let told = theirs.receive::<Vec<FromWorker>>().await.unwrap().unwrap().0;
            let Some(FromWorker::Event(_, lost)) = told.into_iter().next() else { panic!() };
            assert_eq!(*lost, Event::EventsLost { count: COUNT - heard });
        });
    }
}
