//! The main daemon: what happens to it goes to whom it concerns, and what follows for a resource is decided by its [`Supervisor`].
//!
//! [`Input`]s with the time go in, [`Action`]s come out: these two are the vocabulary between the daemon's decisions and its process.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use crate::config::{Config, Key};
use crate::event::Event;
use crate::pause::PauseRecord;
use crate::rate_limit::RateLimit;
use crate::succession::{Found, Waiting};
use crate::supervisor::{Common, Context, Supervisor, WorkerExit};
use crate::time::{Duration, Instant};
use crate::types::Role;
use crate::ways::{self, Reporter, Ways};
use crate::wire::nv::List;
use crate::wire::reply::ReloadReply;
use crate::wire::session::Answer;
use crate::worker::to_daemon::ToDaemon;

pub(crate) mod action;
mod backlog;
mod caller;
mod changes;
pub(crate) mod ids;
pub(crate) mod input;
mod inquiries;
mod keeper;
mod known;
mod nodes;
mod operators;
mod originals;
pub(crate) mod pace;
mod reloads;
mod requests;
mod resources;
mod trunks;
pub(crate) mod turns;

pub use action::Action;
pub use caller::{Caller, Operator};
pub use ids::{ConnId, TrunkId, WorkerId};
pub use input::{Checked, Input};
use keeper::Keeper;
use resources::Resources;

/// Resources that one request on the network may be about. The status of one takes more than 300 bytes, so no more would fit into a
/// message; and nobody shall keep the daemon busy with answers that cannot be sent.
pub const MAX_ASKED: usize = 200;

/// The main daemon.
#[derive(Debug)]
pub struct Daemon {
    config: Config,
    /// Of the whole configuration in force.
    digest: u64,
    resources: Resources,
    pids: BTreeMap<WorkerId, u32>,
    /// What is on disk of the names that are known; empty: nobody knows.
    recorded_names: String,
    /// Names that stand for nothing, as told to the administrator.
    unknown: BTreeSet<String>,
    floods: RateLimit,
    reloads: Reloads,
    stopping: bool,
    /// When one more resource is ended, then.
    next_leaves: Instant,
    peers: PeerProtocol,
    /// Where the connections of protocol 1 belong.
    sessions: BTreeMap<ConnId, Session>,
    /// Main daemons of other nodes that speak for workers that rest.
    trunks: BTreeMap<ConnId, Trunk>,
    keeper: Keeper,
    common: Common,
    /// What was known of pauses at the start, of resources that have not been taken up since.
    pauses: BTreeMap<String, PauseRecord>,
    /// The primaries that have waited for this daemon, likewise.
    waiting_primaries: BTreeMap<String, Waiting>,
    /// Operators who wait for pauses to be known.
    waiting: Vec<WaitsForPause>,
    /// Whether a record could be written to the state directory.
    room: Result<(), String>,
    /// What the timer of the hardware does for this host; `None`: none is wanted.
    hardware_watchdog: Option<Result<Duration, String>>,
    /// Addresses at which other nodes are not reached.
    ways: Ways,
    /// Resources that could not be stopped at the end.
    left_to_itself: Vec<String>,
}

/// A connection of protocol 1.
#[derive(Debug)]
struct Session {
    resource: String,
    /// The trunk that has been found to speak for its worker.
    spoken_for_over: Option<ConnId>,
}

/// The main daemon of another node, as far as it speaks for workers there.
#[derive(Debug)]
struct Trunk {
    node: String,
    /// Where it calls from: it speaks for workers of that node.
    from: IpAddr,
    /// What it has proved to have: it speaks for resources with this key alone.
    key: Option<Key>,
    /// It has spoken, so it has the key.
    is_proven: bool,
    /// By the secret before, which is good only as long as another node may have no other.
    by_former: bool,
}

/// An operator has paused resources, or resumed them, and waits to hear that this is known.
#[derive(Debug)]
struct WaitsForPause {
    conn: ConnId,
    names: Vec<String>,
    until: Instant,
}

/// Operators who may wait at once. None of them waits for long.
const MAX_WAITING_FOR_PAUSE: usize = 16;

/// How many heartbeats an operator waits for a pause to be known by all: two to tell and to be answered, and those for one that is late.
const PAUSE_BEATS: u32 = 4;

/// What is spoken with other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProtocol {
    /// Protocol 1, with the lease.
    Lease,
    /// Protocol 0 is spoken and accepted, because originals are among the nodes: no lease protects any resource. Nodes that speak protocol 1 are
    /// heard as well.
    Legacy,
}

/// Why resources are ended at the end of the daemon.
const LEAVES: &str = "hastmon is told to stop";
/// At the end of the daemon so many resources are ended at once, and each that is done makes room for the next one. A thousand would take the processor
/// from each other, and their leases would run out before they are stopped.
const MAX_LEAVING: usize = 32;
/// One more is, whatever becomes of those, after this time: some take minutes, which costs nothing.
const LEAVE_STEP: Duration = Duration::from_millis(50);

/// One reload at a time: what was read last is in force at the end, however long each takes.
#[derive(Debug, Default)]
struct Reloads {
    under_way: bool,
    /// Who waits to hear what comes of the one under way.
    callers: Vec<ConnId>,
    /// It was asked for again meanwhile, by these: the file may have changed since it was read.
    next: Option<Vec<ConnId>>,
}

/// Callers that may wait for a reload to end. Administrators are few, and a file system that hangs must not use up the control socket.
const MAX_RELOAD_CALLERS: usize = 16;

/// What is said to who asks for a new configuration of a daemon that is about to end.
const STOPPING: &str = "hastmon is stopping";

/// A file that is read while it is written is often empty, and would stop everything.
const NO_RESOURCE: &str =
    "the file has no resource at all; to switch all of them off: hastmonctl role init all, or end hastmon";

impl Daemon {
    /// A daemon that takes up `role_on_start` for each resource.
    ///
    /// `seed`: any number, another one at each start.
    pub fn new(now: Instant, config: Config, peers: PeerProtocol, seed: u64) -> (Self, Vec<Action>) {
        Self::with_found(now, config, peers, seed, Found::default())
    }

    /// The same, with what was left for it: what is paused, or has run on, takes up the role that it had.
    pub fn with_found(
        now: Instant,
        config: Config,
        peers: PeerProtocol,
        seed: u64,
        found: Found,
    ) -> (Self, Vec<Action>) {
        let mut daemon = Self {
            config: Config { resources: Vec::new(), ..config.clone() },
            digest: 0,
            resources: Resources::default(),
            pids: BTreeMap::new(),
            recorded_names: found.names.to_text(),
            unknown: BTreeSet::new(),
            floods: RateLimit::default(),
            reloads: Reloads::default(),
            stopping: false,
            next_leaves: now,
            peers,
            sessions: BTreeMap::new(),
            trunks: BTreeMap::new(),
            keeper: Keeper::default(),
            common: Common::new(seed, found.names),
            pauses: found.pauses.into_iter().map(|record| (record.resource.clone(), record)).collect(),
            waiting_primaries: found.waiting,
            waiting: Vec::new(),
            room: Ok(()),
            hardware_watchdog: None,
            ways: Ways::default(),
            left_to_itself: Vec::new(),
        };
        let mut out = Vec::new();
        let mut pass = Pass { now, out: &mut out };
        daemon.apply(&mut pass, config);
        daemon.end_forgotten(&mut pass);
        // Later they wait no more.
        daemon.waiting_primaries.clear();
        daemon.give_turns(&mut pass);
        (daemon, out)
    }

    /// Resources that could not be stopped at the end, and may still run though nobody looks after them.
    pub fn left_to_itself(&self) -> &[String] {
        &self.left_to_itself
    }

    /// Something happened: what shall be done?
    pub fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        let mut out = Vec::new();
        self.note_lateness(now, &mut out);
        let mut pass = Pass { now, out: &mut out };
        self.hear(&mut pass, input);
        let mut cx = Context { now, common: &mut self.common, out: pass.out };
        // What has waited for a worker that wakes now comes before the orders of this turn.
        self.keeper.deliver(&mut cx);
        self.keeper.on_timer(&mut self.resources, &mut cx);
        self.resources.due(now).for_each(|supervisor| supervisor.on_timer(&mut cx));
        self.answer_waiting(&mut pass);
        self.forget_gone(&mut pass);
        self.leave_some(&mut pass);
        self.give_turns(&mut pass);
        self.wake_resting(&mut pass);
        self.forget_closed(&out);
        if self.stopping && self.resources.is_empty() {
            out.push(Action::Exit);
        }
        #[expect(clippy::result_large_err, reason = "no error: the other actions, which pass as they are")]
        let split = |action| match action {
            Action::Event(resource, event) => Ok((resource, event)),
            other => Err(other),
        };
        self.floods.hold_back(now, out, split, Action::Event)
    }

    /// Each input goes to whom it concerns.
    fn hear(&mut self, pass: &mut Pass<'_>, input: Input) {
        let now = pass.now;
        match input {
            Input::Timer => {}
            Input::Message { conn, caller, message, unix_now_s, random } => {
                self.on_message(pass, conn, caller, &message, unix_now_s, random);
            }
            Input::Hello { conn, caller, message } => self.on_hello(pass, conn, caller, &message),
            Input::Said(conn, message) => self.on_said(pass, conn, &message),
            Input::Proved(conn, theirs) => self.on_proved(pass, conn, theirs),
            Input::Gone { conn, why } => self.on_gone(pass, conn, why),
            Input::RecordFound { resource, found } => {
                self.named(pass, &resource, |supervisor, cx| supervisor.on_record_found(cx, found));
            }
            Input::Recorded { resource, id, result } => {
                self.named(pass, &resource, |supervisor, cx| supervisor.on_recorded(cx, id, result));
            }
            Input::Room(room) => self.on_room(pass, room),
            Input::HardwareWatchdog(armed) => self.on_hardware_watchdog(pass, armed),
            Input::Looked { resource, result } => {
                self.named(pass, &resource, |supervisor, cx| supervisor.on_looked(cx, result));
            }
            Input::PauseRecorded { resource, id, result } => {
                self.named(pass, &resource, |supervisor, cx| supervisor.on_pause_recorded(cx, id, result));
            }
            Input::Worker(id, said) => self.hear_worker(pass, id, said),
            Input::FenceLooked { resource, node, cut_off } => {
                if cut_off.is_some() {
                    self.common.rivals.end_call(now, &node);
                }
                self.named(pass, &resource, |supervisor, cx| supervisor.on_fence_looked(cx, node, cut_off));
            }
            Input::FenceExited { resource, node, exit, output } => {
                self.common.rivals.end_call(now, &node);
                let mut is_off = false;
                self.named(pass, &resource, |supervisor, cx| {
                    is_off = supervisor.on_fence_exited(cx, node, exit, output);
                });
                // Once: a dead host may have held a thousand.
                if is_off {
                    self.each(pass, |supervisor, cx| supervisor.mind_fence(cx));
                }
            }
            Input::WorkerStarted(id, pid) => self.on_worker_started(pass, id, pid),
            Input::TrunkUp(id) => self.keeper.trunks.on_up(id),
            Input::TrunkSaid(id, message) => self.on_trunk_said(pass, id, &message),
            Input::TrunkLost(id) => self.keeper.trunks.on_lost(now, id),
            Input::Way(by, report) => self.on_way(pass, by, report),
            Input::Checked(checked) => {
                let ended = checked.iter();
                ended.for_each(|checked| self.keeper.on_checked(&self.resources, now, checked, pass.out));
            }
            Input::WorkerExited(id, exit) => self.on_worker_exited(pass, id, exit),
            Input::Resolved(name, found) => self.on_resolved(pass, name, found),
            Input::NamesRecorded(result) => self.on_names_recorded(&result),
            Input::Stranger(address) => self.on_stranger(pass, address),
            Input::Refused(address, why) => pass.refused(&address, why),
            Input::Hangup => {
                pass.commanded(None, "reload", &"the signal HUP");
                self.on_reload_asked(pass, None);
            }
            Input::Reload(config) => self.on_config(pass, *config),
            Input::ReloadFailed { why, report } => self.on_reload_failed(pass, why, Some(report)),
            Input::Stop => self.on_stop(pass),
        }
    }

    fn hear_worker(&mut self, pass: &mut Pass<'_>, id: WorkerId, said: ToDaemon) {
        match said {
            ToDaemon::MayRest(duties) => {
                let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
                self.keeper.on_may_rest(&mut self.resources, &mut cx, id, duties);
            }
            ToDaemon::Woke => self.keeper.wake(pass.now, id, pass.out),
            ToDaemon::HandOverRefused(why) => self.of(pass, id, |supervisor, cx| {
                let why = crate::told::explain::refusal(cx.now, supervisor, why);
                supervisor.on_hand_over_refused(cx, why);
            }),
            other => self.of(pass, id, |supervisor, cx| supervisor.hear_worker(cx, id, other)),
        }
    }

    fn on_room(&mut self, pass: &mut Pass<'_>, room: Result<(), String>) {
        self.each(pass, |supervisor, _| supervisor.set_room(&room));
        let event = match &room {
            Err(why) => Some(Event::NotRecorded { why: why.clone() }),
            Ok(()) => self.room.is_err().then_some(Event::VotesAgain),
        };
        pass.out.extend(event.map(|event| Action::Event(None, event)));
        self.room = room;
    }

    /// The timer of the hardware is armed, or why not.
    fn on_hardware_watchdog(&mut self, pass: &mut Pass<'_>, armed: Option<Result<Duration, String>>) {
        if self.hardware_watchdog != armed {
            let event = armed.clone().map(|armed| match armed {
                Ok(after) => Event::HardwareWatchdogArmed { after },
                Err(why) => Event::HardwareWatchdogMissing { why },
            });
            pass.out.extend(event.map(|event| Action::Event(None, event)));
            self.hardware_watchdog = armed;
        }
    }

    fn on_worker_started(&mut self, pass: &mut Pass<'_>, id: WorkerId, pid: u32) {
        let now = pass.now;
        if let Some((supervisor, mut cx)) = self.of_worker(pass, id) {
            supervisor.on_worker_started(now);
            cx.event(supervisor.settings(), Event::WorkerStarted { pid });
            self.pids.insert(id, pid);
        }
    }

    fn on_worker_exited(&mut self, pass: &mut Pass<'_>, id: WorkerId, exit: WorkerExit) {
        self.pids.remove(&id);
        self.keeper.on_worker_exit(id, pass.out);
        self.of(pass, id, |supervisor, cx| supervisor.on_worker_exit(cx, id, exit));
    }

    fn on_way(&mut self, pass: &mut Pass<'_>, by: Reporter, report: ways::Report) {
        let all = self.resources.iter().map(Supervisor::settings);
        let is_there = |by| has_reporter(&self.resources, &self.keeper, by);
        let told = self.ways.on_report(pass.now, (by, report), all, is_there);
        pass.out.extend(told.map(|event| Action::Event(None, event)));
    }

    fn on_stop(&mut self, pass: &mut Pass<'_>) {
        pass.commanded(None, "stop hastmon", &"a signal");
        self.stopping = true;
        let Reloads { callers, next, .. } = core::mem::take(&mut self.reloads);
        let refused = ReloadReply::Refused(STOPPING.to_string());
        callers
            .into_iter()
            .chain(next.into_iter().flatten())
            .for_each(|caller| pass.reply_to_reload(Some(caller), &refused));
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        let others = self.resources.touch_all().filter(|supervisor| supervisor.role() != Role::Primary);
        others.for_each(|supervisor| supervisor.leave(&mut cx, LEAVES, true));
        self.leave_some(pass);
    }

    /// While this daemon ends: its primaries are ended, a few at once, so that those whose turn has not come yet keep their leases.
    fn leave_some(&mut self, pass: &mut Pass<'_>) {
        if !self.stopping {
            return;
        }
        let is_primary = |supervisor: &&Supervisor| supervisor.role() == Role::Primary;
        let under_way = self.resources.iter().filter(is_primary).filter(|supervisor| supervisor.is_leaving()).count();
        let is_time = pass.now >= self.next_leaves;
        let room = MAX_LEAVING.saturating_sub(under_way).max(usize::from(is_time));
        let next: Vec<usize> = (0..)
            .zip(self.resources.iter())
            .filter(|(_, next)| !next.is_leaving())
            .map(|(at, _)| at)
            .take(room)
            .collect();
        if !next.is_empty() {
            self.next_leaves = pass.now + LEAVE_STEP;
        }
        for at in next {
            self.on(pass, at, |supervisor, cx| supervisor.leave(cx, LEAVES, true));
        }
    }

    fn leaves_at(&self) -> Option<Instant> {
        let waits = self.stopping && self.resources.iter().any(|supervisor| !supervisor.is_leaving());
        waits.then_some(self.next_leaves)
    }

    /// A vote that comes late is as bad as none: half of the shortest heartbeat is worth a word.
    fn note_lateness(&self, now: Instant, out: &mut Vec<Action>) {
        let late = self.next_deadline().map_or(Duration::ZERO, |deadline| now.since(deadline));
        if late.is_zero() {
            return;
        }
        if self.resources.shortest_heartbeat().is_some_and(|heartbeat| late > heartbeat / 2) {
            out.push(Action::Event(None, Event::WokeLate { by: late }));
        }
    }

    /// A resource that has left the configuration votes until nothing of it runs here.
    fn forget_gone(&mut self, pass: &mut Pass<'_>) {
        for mut gone in self.resources.settle() {
            let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
            gone.close_peers(&mut cx);
            // What a reload has removed was told of then, and may have been stopped by hand since.
            if self.stopping && gone.is_left_to_itself() {
                self.left_to_itself.push(gone.settings().name.clone());
            }
            if !self.stopping {
                gone.forget_pause(&mut cx);
            }
        }
    }

    /// Whoever waits for its turn gets it while there are any, and is told when there are none.
    fn give_turns(&mut self, pass: &mut Pass<'_>) {
        let limit = self.config.max_hooks;
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        // None of these is gone: who leaves waits for nothing.
        while let Some(next) = self.resources.touch_next(limit) {
            next.on_turn(&mut cx);
            self.resources.settle();
        }
        while let Some(at) = self.resources.take_untold() {
            let why = self.resources.turns().told(limit);
            self.resources.touch(at).into_iter().for_each(|waits| waits.on_no_turn(&mut cx, why.clone()));
            self.resources.settle();
        }
    }

    /// Whoever is told something by now does not rest any more.
    fn wake_resting(&mut self, pass: &mut Pass<'_>) {
        self.keeper.deliver(&mut Context { now: pass.now, common: &mut self.common, out: pass.out });
        for id in self.keeper.take_woken() {
            self.resources.touch_worker(id).into_iter().for_each(|supervisor| supervisor.on_woken(pass.now));
        }
        self.forget_gone(pass);
    }

    /// Connections that were closed from here. The loss of a host closes one of each resource, so none may cost a look at all others.
    fn forget_closed(&mut self, out: &[Action]) {
        for action in out {
            if let Action::Close(conn) = action {
                self.sessions.remove(conn);
            }
        }
    }

    /// When [`handle`](Self::handle) wants to be called with [`Input::Timer`] at the latest.
    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.iter().map(|waits| waits.until);
        let others = [self.keeper.next_deadline(), self.floods.next_deadline(), self.leaves_at()].into_iter().flatten();
        self.resources.next_deadline().into_iter().chain(waiting).chain(others).min()
    }

    /// The configuration in force (without its resources, which [`resources`](Self::resources) tells).
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The resources, in the order of the configuration.
    pub fn resources(&self) -> &[Supervisor] {
        &self.resources
    }

    /// The resource of this name.
    pub fn resource(&self, name: &str) -> Option<&Supervisor> {
        self.find(name).map(|(_, supervisor)| supervisor)
    }

    /// For simulator and tests: as if the workers of other resources had all turns to be woken until then.
    pub fn crowd(&mut self, until: Instant) {
        while self.common.pace.may_tell(until) || self.common.pace.may_wake(until) {}
    }

    /// Who may speak for whom is to be looked at again.
    fn distrust_trunks(&mut self) {
        self.sessions.values_mut().for_each(|session| session.spoken_for_over = None);
    }

    fn of_worker<'a>(&'a mut self, pass: &'a mut Pass<'_>, id: WorkerId) -> Option<(&'a mut Supervisor, Context<'a>)> {
        let supervisor = self.resources.touch_worker(id)?;
        Some((supervisor, Context { now: pass.now, common: &mut self.common, out: pass.out }))
    }

    /// Has the resource of a worker act, as long as it is its worker.
    fn of(&mut self, pass: &mut Pass<'_>, id: WorkerId, act: impl FnOnce(&mut Supervisor, &mut Context<'_>)) {
        if let Some((supervisor, mut cx)) = self.of_worker(pass, id) {
            act(supervisor, &mut cx);
        }
    }

    fn each(&mut self, pass: &mut Pass<'_>, mut act: impl FnMut(&mut Supervisor, &mut Context<'_>)) {
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        self.resources.touch_all().for_each(|supervisor| act(supervisor, &mut cx));
    }

    fn on(&mut self, pass: &mut Pass<'_>, at: usize, act: impl FnOnce(&mut Supervisor, &mut Context<'_>)) {
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        if let Some(supervisor) = self.resources.touch(at) {
            act(supervisor, &mut cx);
        }
    }

    fn named(&mut self, pass: &mut Pass<'_>, name: &str, act: impl FnOnce(&mut Supervisor, &mut Context<'_>)) {
        if let Some((at, _)) = self.find(name) {
            self.on(pass, at, act);
        }
    }

    fn find(&self, name: &str) -> Option<(usize, &Supervisor)> {
        self.resources.find(name)
    }

    /// What it waits for that waits for its turn, in words.
    pub(crate) fn why_no_turn(&self, supervisor: &Supervisor) -> Option<String> {
        supervisor.waits_for_turn().then(|| self.resources.turns().told(self.config.max_hooks))
    }
}

/// Whether somebody that has reported a lost way is still there.
fn has_reporter(resources: &Resources, keeper: &Keeper, by: Reporter) -> bool {
    match by {
        Reporter::Worker(id) => resources.of_worker(id).is_some(),
        Reporter::Trunk(id) => keeper.trunks.is_up(id),
    }
}

/// One call of [`Daemon::handle`].
struct Pass<'a> {
    now: Instant,
    out: &'a mut Vec<Action>,
}

impl Pass<'_> {
    fn refused(&mut self, caller: &impl ToString, why: String) {
        self.out.push(Action::Event(None, Event::CallerRefused { caller: caller.to_string(), why }));
    }

    fn commanded(&mut self, resource: Option<&str>, command: &str, who: &impl ToString) {
        let event = Event::Commanded { command: command.to_string(), who: who.to_string() };
        self.out.push(Action::Event(resource.map(ToString::to_string), event));
    }

    /// The first message of another node is refused. `about`: what for, as the log has it in front of the reason.
    fn refuse_hello(&mut self, conn: ConnId, caller: &impl ToString, about: &str, why: String) {
        self.refused(caller, alloc::format!("{about}{why}"));
        self.reply(conn, Answer::Refused { errmsg: why, priority: None }.encode());
    }

    fn reply(&mut self, conn: ConnId, message: List) {
        self.out.push(Action::Reply { conn, message, keep: false });
    }

    fn reply_to_reload(&mut self, caller: Option<ConnId>, reply: &ReloadReply) {
        caller.into_iter().for_each(|conn| self.reply(conn, reply.encode()));
    }

    fn close(&mut self, conn: ConnId) {
        self.out.push(Action::Close(conn));
    }
}

/// Names of one kind of change that are told: more do not help to see what happened.
const MAX_NAMES: usize = 10;

#[cfg(test)]
mod hostile_tests;

#[cfg(test)]
mod tests;
