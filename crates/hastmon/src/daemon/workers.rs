//! The workers: started, spoken to, heard to their end. A task for each reads what the worker says; another one sends it what waits.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use hastmon_core::config::{Address, Config, Resource};
use hastmon_core::daemon::{Input, WorkerId};
use hastmon_core::hooks::Exit;
use hastmon_core::rest::Carried;
use hastmon_core::succession::{Left, Succession, Waiting};
use hastmon_core::supervisor::WorkerExit;
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::ways::Reporter;
use hastmon_core::worker::{Assignment, LinkId, Order};
use tokio::sync::{Notify, mpsc};

use super::News;
use super::forks::{Fork, Forks};
use super::starts::{START_TIME, Starts};
use crate::file_name::{file_name, owner_of};
use crate::ipc::{Channel, FromWorker, Manner, Setup, ToWorker, worker_title};
use crate::os::lease_timer;
use crate::os::pidfile::{Found, Pidfile};
use crate::os::realtime::Starter;
use crate::os::sysexits;
use crate::outbox::{Outbox, Refused, Unsent, outbox};
use crate::worker::remove_harmless_note;
use crate::{leftover, succession};

/// Orders that may wait for a worker that is stuck. When there are more, it hears no further news of polls and complaints,
const MAX_ORDERS: usize = 64;
/// but there is room for this many orders that it must not miss: its end, and settings as often as an administrator may change them. Peers
/// cause the others as often as they like.
const MAX_DUE_ORDERS: usize = 32;

/// What waits for a worker. Boxed: its line and the task that sends it keep room for one.
type Packet = Box<(ToWorker, Vec<OwnedFd>)>;

/// All workers.
#[derive(Debug)]
pub(super) struct Workers {
    news: mpsc::Sender<News>,
    running: HashMap<WorkerId, Handle>,
    starts: Rc<Starts>,
    node: String,
    source: Option<IpAddr>,
    feeder: Option<PathBuf>,
    manner: Manner,
    pidfile: PathBuf,
    forks: Rc<Forks>,
    /// The locks of workers of the daemon before that had something running, until the next worker is started.
    in_hand: BTreeSet<PathBuf>,
    /// This process was started with `realtime on`; each worker begins with that itself.
    pub(super) realtime: bool,
}

#[derive(Debug)]
struct Handle {
    resource: String,
    lock: PathBuf,
    orders: Outbox<Packet>,
    bells: Rc<Bells>,
    /// Of its lease, while it rests.
    lease: Option<OwnedFd>,
}

/// What the task of a worker is asked for.
#[derive(Debug, Default)]
struct Bells {
    /// It must begin now, if it has not.
    hurry: Notify,
    /// To say when nothing of it is left to be read.
    hear_out: Notify,
    kill: Notify,
}

impl Workers {
    pub(super) fn new(
        news: mpsc::Sender<News>,
        manner: Manner,
        pidfile: PathBuf,
        starter: Rc<Starter>,
        realtime: bool,
        again: Vec<OsString>,
    ) -> Self {
        Self {
            news,
            running: HashMap::new(),
            starts: Rc::new(Starts::new()),
            node: String::new(),
            source: None,
            feeder: None,
            manner,
            pidfile,
            in_hand: BTreeSet::new(),
            forks: Rc::new(Forks::new(starter, again, realtime)),
            realtime,
        }
    }

    /// Has the process started that starts this daemon again, where no worker has needed it, or it has died.
    pub(super) fn keep_forker(&self) {
        Rc::clone(&self.forks).keep();
    }

    /// The daemon ends in order.
    pub(super) async fn say_farewell(&self) {
        self.forks.say_farewell().await;
    }

    /// What workers know of this node: its name, and where their connections leave from.
    pub(super) fn set_node(&mut self, node: &str, source: Option<IpAddr>) {
        node.clone_into(&mut self.node);
        if self.source != source {
            self.source = source;
            self.running.keys().for_each(|id| _ = self.tell(*id, ToWorker::Source(source), Vec::new()));
        }
    }

    /// A name stands for other addresses. A worker that calls it again has no time to find that out.
    pub(super) fn tell_moved(&self, name: &str, addresses: &[IpAddr]) {
        let moved = || ToWorker::Moved(name.to_string(), addresses.to_vec());
        // One that is stuck is not killed for it.
        let listening = self.running.iter().filter(|(_, handle)| handle.orders.room() > MAX_DUE_ORDERS);
        listening.for_each(|(id, _)| _ = self.tell(*id, moved(), Vec::new()));
    }

    /// Where workers are heard by what feeds the hardware watchdog, if there is one. Another one has to be told everything.
    pub(super) fn set_feeder(&mut self, feeder: Option<PathBuf>) {
        self.feeder.clone_from(&feeder);
        self.running.keys().for_each(|id| _ = self.tell(*id, ToWorker::Feeder(feeder.clone()), Vec::new()));
    }

    /// Has workers make their locks again: those whose file is gone, or all of them, when others are gone, which was told.
    pub(super) fn renew_locks(&self, others_are_gone: bool) {
        let is_gone = |handle: &Handle| std::fs::symlink_metadata(&handle.lock).is_err();
        for (id, _) in self.running.iter().filter(|(_, handle)| others_are_gone || is_gone(handle)) {
            self.tell(*id, ToWorker::RenewLock(others_are_gone), Vec::new());
        }
    }

    /// Has the worker of a resource look, though what it watches is quiet.
    pub(super) fn look_again(&self, resource: &str) {
        for (id, _) in self.running.iter().filter(|(_, handle)| handle.resource == resource) {
            self.tell(*id, ToWorker::LookAgain, Vec::new());
        }
    }

    /// What the workers of the daemon before this one have left.
    pub(super) async fn find(&mut self, config: &Config, found: &mut hastmon_core::succession::Found) {
        let locks = locks_beside(&self.pidfile);
        found.waiting = self.find_waiting(config, &locks).await;
        for (lock, left, is_held) in leftover::find(locks.into_iter(), |name| config.resource(name).is_some()) {
            self.in_hand.extend(is_held.then_some(lock));
            if !found.waiting.contains_key(&left.resource) {
                found.left.insert(left.resource, Left { runs: left.runs, is_in_hand: is_held });
            }
        }
    }

    /// The primaries that the daemon before this one has left, and that wait. Those whose resource has left the file are told to stop it: it may
    /// be there by another name, and be started by that one in a moment.
    async fn find_waiting(&self, config: &Config, locks: &BTreeSet<PathBuf>) -> BTreeMap<String, Waiting> {
        let names = config.resources.iter().map(|resource| &resource.name);
        let known: BTreeMap<PathBuf, String> =
            names.map(|name| (lock_path(&self.pidfile, name), name.clone())).collect();
        let mut waiting = BTreeMap::new();
        let locks = known.keys().chain(locks).cloned().collect();
        for (lock, found) in succession::find(locks).await {
            match known.get(&lock) {
                Some(name) => _ = waiting.insert(name.clone(), found),
                // A number that no worker of an earlier daemon has said.
                None => succession::answer(&lock, Succession::IsStopped, u64::MAX),
            }
        }
        waiting
    }

    /// Says what the daemon before this one may have left running where nobody will look. A worker that ends in order removes its lock;
    /// in other roles than init the next worker sees for itself, and so does the one that a primary waits for. What is noted is stopped.
    pub(super) fn tell_of_left_over(&self, config: &Config, found: &hastmon_core::succession::Found) {
        let is_seen_to = |name: &String| found.waiting.contains_key(name) || found.left.contains_key(name);
        let is_init = |resource: &&Resource| resource.role_on_start == Role::Init && !is_seen_to(&resource.name);
        for resource in config.resources.iter().filter(is_init) {
            let name = &resource.name;
            let Some(Found { pid, is_held }) = Pidfile::found(&lock_path(&self.pidfile, name)) else { continue };
            let how = if is_held { "has not ended yet" } else { "was killed" };
            log::error!(
                target: name,
                "its last worker (pid {pid}) {how}: the resource MAY STILL RUN on this node, and nobody looks after it in the role init \
                 (to have it stopped: hastmonctl role secondary {name})"
            );
        }
    }

    pub(super) fn start(&mut self, id: WorkerId, assignment: Box<Assignment>) {
        let name = assignment.resource.name.clone();
        let title = worker_title(&assignment.resource.name, assignment.role);
        let bells = Rc::new(Bells::default());
        if assignment.is_urgent() {
            bells.hurry.notify_one();
        }
        let lock = lock_path(&self.pidfile, &name);
        let has_lease = assignment.role == Role::Primary && assignment.lease.is_some();
        let lease = has_lease.then(lease_timer::create).and_then(Result::ok);
        let theirs = lease.as_ref().and_then(|timer| timer.try_clone().ok()).into_iter().collect();
        let setup = Setup {
            assignment,
            node: self.node.clone(),
            source: self.source,
            feeder: self.feeder.clone(),
            manner: self.manner,
            lock: lock.clone(),
            reads_note: self.in_hand.remove(&lock),
            realtime: self.realtime,
        };
        let (orders, unsent) = outbox(MAX_ORDERS + MAX_DUE_ORDERS);
        // The first into an empty line: there is room.
        let _ = orders.put(Box::new((ToWorker::Setup(Box::new(setup)), theirs)));
        let handle = Handle { resource: name.clone(), lock: lock.clone(), orders, bells: Rc::clone(&bells), lease };
        self.running.insert(id, handle);
        let (news, forks, starts) = (self.news.clone(), Rc::clone(&self.forks), Rc::clone(&self.starts));
        tokio::task::spawn_local(async move {
            let who = Who { id, title, resource: name, bells };
            let exit = match life(&who, unsent, &news, &starts, &forks).await {
                Ok(exit) => exit,
                Err(error) => WorkerExit::NotStarted(error.to_string()),
            };
            if !matches!(exit, WorkerExit::Farewell(_)) {
                remove_left_behind(&lock);
            }
            tell(&news, Input::WorkerExited(id, exit)).await;
        });
    }

    /// The resource of a worker.
    pub(super) fn resource_of(&self, id: WorkerId) -> Option<&str> {
        self.running.get(&id).map(|handle| handle.resource.as_str())
    }

    pub(super) fn order(&self, id: WorkerId, order: Order) {
        // Whoever comes after it waits for its end.
        if let (Order::End { .. } | Order::Leave { .. }, Some(handle)) = (&order, self.running.get(&id)) {
            handle.bells.hurry.notify_one();
        }
        self.tell(id, ToWorker::Order(order), Vec::new());
    }

    /// The lease of a worker that rests has been renewed in its place.
    pub(super) fn carry(&self, id: WorkerId, lease: Carried, wake_at: Instant) {
        let timer = self.running.get(&id).and_then(|handle| handle.lease.as_ref());
        // What feeds the hardware watchdog hears from the worker alone, which has to be awake for that.
        let timer = timer.filter(|_| self.feeder.is_none());
        if timer.is_none_or(|timer| lease_timer::move_on(timer, wake_at, lease.until).is_err()) {
            self.order(id, Order::Rest { lease: Some(lease) });
        }
    }

    /// Gives a worker the connections of a primary; says whether it could be told.
    pub(super) fn serve(
        &self,
        id: WorkerId,
        link: LinkId,
        from: &Address,
        connections: [OwnedFd; 2],
        resuid: u64,
    ) -> bool {
        self.tell(id, ToWorker::Serve { link, from: from.to_string(), resuid }, connections.into())
    }

    pub(super) fn hear_out(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.bells.hear_out.notify_one();
        }
    }

    pub(super) fn kill(&self, id: WorkerId) {
        if let Some(handle) = self.running.get(&id) {
            handle.bells.kill.notify_one();
        }
    }

    /// A worker has ended.
    pub(super) fn forget(&mut self, id: WorkerId) {
        self.running.remove(&id);
    }

    /// Says whether it will be told. That a worker is stuck is the core's to say, once.
    fn tell(&self, id: WorkerId, message: ToWorker, descriptors: Vec<OwnedFd>) -> bool {
        let Some(handle) = self.running.get(&id) else { return false };
        let is_due = !matches!(
            message,
            ToWorker::Order(Order::Polled | Order::Complaint | Order::Complain { released: false, .. })
                | ToWorker::Serve { .. }
        );
        if !is_due && handle.orders.room() <= MAX_DUE_ORDERS {
            return false;
        }
        match handle.orders.put(Box::new((message, descriptors))) {
            Ok(()) => true,
            Err(Refused::Closed) => false,
            Err(Refused::Full) => {
                log::error!(
                    target: &handle.resource,
                    "the worker is stuck and would miss what it must know: killing it; another one takes its place"
                );
                handle.bells.kill.notify_one();
                false
            }
        }
    }
}

/// Beside the pidfile, named after it and the resource.
fn lock_path(pidfile: &Path, resource: &str) -> PathBuf {
    let mut name = pidfile.as_os_str().to_os_string();
    name.push(".");
    name.push(file_name(resource));
    name.into()
}

/// The locks of all workers that were started for this pidfile and have left a file of some kind, whatever their resources.
fn locks_beside(pidfile: &Path) -> BTreeSet<PathBuf> {
    let start = lock_path(pidfile, "").into_os_string();
    let files = pidfile.parent().and_then(|directory| std::fs::read_dir(directory).ok()).into_iter().flatten();
    let locks = files.filter_map(|file| owner_of(&file.ok()?.path()));
    locks.filter(|lock| lock.as_os_str().as_encoded_bytes().starts_with(start.as_encoded_bytes())).collect()
}

/// Removes the lock that a dead worker could not remove itself. One that another worker holds stays.
fn remove_left_behind(lock: &Path) {
    let removed = Pidfile::acquire(lock).and_then(|held| {
        remove_harmless_note(lock);
        held.remove()
    });
    if let Err(error) = removed {
        log::debug!("what a worker has left stays: {error}");
    }
}

/// The loop that hears the news ends only with the process.
async fn tell(news: &mpsc::Sender<News>, input: Input) {
    if let Ok(room) = news.reserve().await {
        room.send(News::Input(input));
    }
}

/// A worker, as it is called.
struct Who {
    id: WorkerId,
    title: String,
    resource: String,
    bells: Rc<Bells>,
}

/// Starts a worker when its turn has come, hears it until it is gone, and says how it ended.
async fn life(
    who: &Who,
    unsent: Unsent<Packet>,
    news: &mpsc::Sender<News>,
    starts: &Starts,
    forks: &Forks,
) -> io::Result<WorkerExit> {
    let Who { id, title, resource, bells } = who;
    let id = *id;
    // Boxed: the task keeps no memory for them afterwards.
    let turn = Box::pin(starts.turn(&bells.hurry)).await?;
    let (fork, channel) = Box::pin(forks.start(title)).await?;
    let channel = Rc::new(channel);
    tell(news, Input::WorkerStarted(id, fork.pid.as_raw_pid().unsigned_abs())).await;
    let sender = tokio::task::spawn_local(send_all(Rc::clone(&channel), unsent));
    let first = tokio::time::timeout(START_TIME, hear(title, &fork, &channel, bells)).await;
    turn.end();
    let mut heard = match first {
        Ok(heard) => heard,
        Err(_) => hear(title, &fork, &channel, bells).await,
    };
    let mut farewell = None;
    while let Some(messages) = heard {
        if messages.is_empty() {
            tell(news, Input::HeardOut(id)).await;
        }
        for message in messages {
            let Ok(room) = news.reserve().await else { break };
            match message {
                FromWorker::Said(said) => room.send(News::Input(Input::Worker(id, said))),
                FromWorker::Event(at, event) => room.send(News::Told { resource: resource.clone(), at, event }),
                FromWorker::Way(report) => room.send(News::Input(Input::Way(Reporter::Worker(id), report))),
                FromWorker::Farewell(last) => farewell = Some(last),
            }
        }
        heard = hear(title, &fork, &channel, bells).await;
    }
    sender.abort();
    let mut end = Box::pin(fork.end(&bells.kill));
    let exit = loop {
        tokio::select! {
            exit = &mut end => break exit,
            () = bells.hear_out.notified() => tell(news, Input::HeardOut(id)).await,
        }
    };
    Ok(match (farewell, exit) {
        // Its last words count when nobody can tell how it ended.
        (Some(farewell), None | Some(Exit::Code(0))) => WorkerExit::Farewell(farewell),
        (_, Some(Exit::Code(code))) => WorkerExit::Code(code),
        (_, Some(Exit::Signal(signal))) => WorkerExit::Signal(signal),
        (_, Some(Exit::NotStarted(_)) | None) => WorkerExit::Code(i32::from(sysexits::TEMPFAIL)),
    })
}

/// The next messages of a worker, or none when it was to be heard out; `None` when it is gone, or makes no sense and is ended. Kills it when asked to.
async fn hear(title: &str, fork: &Fork, channel: &Channel, bells: &Bells) -> Option<Vec<FromWorker>> {
    loop {
        let heard = tokio::select! {
            // One that has closed its channel may have ended.
            biased;
            heard = channel.receive::<Vec<FromWorker>>() => heard,
            () = bells.hear_out.notified() => {
                if !channel.has_unread() {
                    return Some(Vec::new());
                }
                bells.hear_out.notify_one();
                channel.receive().await
            }
            () = bells.kill.notified() => {
                fork.kill();
                continue;
            }
        };
        match heard {
            Ok(heard) => return heard.map(|(messages, _)| messages),
            Err(error) => {
                log::error!("worker \"{title}\" cannot be understood: {error}");
                fork.kill();
                return None;
            }
        }
    }
}

/// Sends what waits, in order, as fast as the worker takes it.
async fn send_all(channel: Rc<Channel>, mut unsent: Unsent<Packet>) {
    while let Some(packet) = unsent.recv().await {
        let (message, descriptors) = &*packet;
        let borrowed: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        if let Err(error) = channel.send(message, &borrowed).await {
            log::debug!("cannot tell a worker: {error}");
        }
    }
}
