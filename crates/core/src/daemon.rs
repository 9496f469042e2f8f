//! The main daemon: what happens to it goes to whom it concerns, and what follows for a resource is decided by its [`Supervisor`]. In the folder live
//! those who hear callers (`requests.rs`, `nodes.rs`) and those who mind all resources at once (`reloads.rs`, `turns.rs`, `links.rs`, `leaving.rs`).
//! None of them has an opinion about the role of a resource.
//!
//! [`Input`]s with the time go in, [`Action`]s come out: these two are the vocabulary between the daemon's decisions and its process.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Config;
use crate::event::Event;
use crate::hooks::Exit;
use crate::rate_limit::RateLimit;
use crate::succession::{Earlier, Found};
use crate::supervisor::{Common, Context, Supervisor, WorkerExit};
use crate::time::{Duration, Instant};
use crate::told::explain::refusal;
use crate::ways::{self, Ways};
use crate::wire::bundle;
use crate::wire::bundle::Echo;
use crate::wire::nv::List;
use crate::wire::reply::ReloadReply;

pub(crate) mod action;
mod backlog;
mod caller;
mod changes;
mod connections;
pub(crate) mod ids;
pub(crate) mod input;
mod inquiries;
mod known;
mod leaving;
pub(crate) mod links;
mod nodes;
mod operators;
mod originals;
pub(crate) mod pace;
mod pass;
mod pauses;
mod reloads;
mod renames;
mod requests;
mod resources;
pub(crate) mod routines;
pub(crate) mod turns;

pub use action::{Action, LinkCall, Loss, Probe};
pub use caller::{Caller, Operator};
use connections::Connections;
pub use ids::{ConnId, LinkId, WorkerId};
pub use input::{Checked, Input};
use leaving::STOPPING;
pub use operators::MAX_ASKED;
use pass::Pass;
use pauses::WaitsForPause;
use reloads::Reloads;
use resources::Resources;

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
    /// When one more resource is ended, then.
    next_leaves: Instant,
    /// It was told then to leave what runs to the next daemon.
    makes_way_since: Option<Instant>,
    peers: PeerProtocol,
    connections: Connections,
    common: Common,
    /// What was found at the start, of resources that have not been taken up since.
    earlier: BTreeMap<String, Earlier>,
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

/// What is spoken with other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProtocol {
    /// Protocol 1, with the lease.
    Lease,
    /// Protocol 0 is spoken and accepted, because originals are among the nodes: no lease protects any resource. Nodes that speak protocol 1 are
    /// heard as well.
    Legacy,
}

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
        let common = Common::new(seed, found.names.clone());

        let mut daemon = Self {
            config: Config { resources: Vec::new(), ..config.clone() },
            digest: 0,
            resources: Resources::default(),
            pids: BTreeMap::new(),
            recorded_names: found.names.to_text(),
            unknown: BTreeSet::new(),
            floods: RateLimit::default(),
            reloads: Reloads::default(),

            next_leaves: now,
            makes_way_since: None,
            peers,
            connections: Connections::default(),
            common,
            earlier: found.sorted(),
            waiting: Vec::new(),
            room: Ok(()),
            hardware_watchdog: None,
            ways: Ways::default(),
            left_to_itself: Vec::new(),
        };
        let mut out = Vec::new();
        let mut pass = Pass { now, out: &mut out };
        daemon.adopt_removed(&mut pass, &config);
        daemon.apply(&mut pass, config);
        daemon.end_forgotten(&mut pass);
        daemon.give_turns(&mut pass);
        daemon.settle(&mut pass);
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
        self.settle(&mut pass);
        if self.common.stopping && self.resources.is_empty() {
            out.push(Action::Exit);
        } else if self.has_made_way(now) {
            out.push(Action::Leave);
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
            Input::Account(id, account) => self.of(pass, id, |supervisor, cx| supervisor.on_account(cx, account)),
            Input::Original(id, said) => {
                self.of(pass, id, |supervisor, cx| supervisor.attend(cx, |tenure| tenure.on_original(said)))
            }

            Input::HeardOut(id) => self.of(pass, id, |supervisor, cx| supervisor.on_heard_out(cx, id)),
            Input::FenceLooked { resource, node, cut_off } => {
                if cut_off.is_some() {
                    self.common.rivals.end_call(now, &resource, &node, false);
                }
                self.named(pass, &resource, |supervisor, cx| supervisor.on_fence_looked(cx, node, cut_off));
            }
            Input::FenceExited { resource, node, exit, output } => {
                let counts_for_all = self.common.rivals.end_call(now, &resource, &node, exit == Exit::Code(0));
                self.named(pass, &resource, |supervisor, cx| supervisor.on_fence_exited(cx, node, exit, output));
                if counts_for_all {
                    self.each(pass, |supervisor, cx| supervisor.mind_fence(cx));
                }
            }
            Input::WorkerStarted(id, pid) => self.on_worker_started(pass, id, pid),
            Input::LinkUp(id, welcome) => self.common.links.on_up(id, &welcome, pass.out),
            Input::LinkSaid(id, message) => self.on_answer(pass, id, &message),
            Input::LinkLost(id, loss) => self.common.links.on_lost(now, id, loss),
            Input::Way(by, report) => self.on_way(pass, by, report),
            Input::Checked(all) => all.into_iter().for_each(|checked| self.on_checked(pass, checked)),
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
            Input::ReloadFailed { why, report, is_faulty } => {
                let reply = if is_faulty { ReloadReply::Faulty(report) } else { ReloadReply::Refused(report) };
                self.on_reload_failed(pass, why, Some(reply));
            }
            Input::Stop => self.on_stop(pass),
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
        self.common.links.close_all(id);
        self.of(pass, id, |supervisor, cx| supervisor.on_worker_exit(cx, id, exit));
    }

    fn on_way(&mut self, pass: &mut Pass<'_>, by: LinkId, report: ways::Report) {
        let works = report.lost.is_none();
        if self.common.paths.insert(report.address.clone(), works) != Some(works) {
            self.each(pass, |supervisor, cx| supervisor.on_path_changed(cx));
        }
        let all = self.resources.iter().map(Supervisor::settings);
        let is_there = |by| self.common.links.has(by);
        let told = self.ways.on_report(pass.now, (by, report), all, is_there);
        pass.out.extend(told.map(|event| Action::Event(None, event)));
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

    /// All that follows from an input, and from the time. What is said to other nodes leaves last, and together.
    fn settle(&mut self, pass: &mut Pass<'_>) {
        let now = pass.now;
        for _ in 0..MAX_STEPS {
            for ((id, session), event) in core::mem::take(&mut self.common.links.news) {
                self.of(pass, id, |supervisor, cx| supervisor.on_session(cx, session, event));
            }
            let mut cx = Context { now, common: &mut self.common, out: pass.out };
            self.resources.due(now).for_each(|supervisor| supervisor.on_timer(&mut cx));
            while let Some((due, all)) = self.common.routines.take_due(now) {
                all.into_iter().for_each(|id| self.calmly(pass, id, |supervisor, cx| supervisor.repeat(cx, id, due)));
            }
            for (id, why) in core::mem::take(&mut self.common.refusals) {
                self.of(pass, id, |supervisor, cx| supervisor.on_hand_over_refused(cx, refusal(now, supervisor, why)));
            }
            self.forget_gone(pass);
            self.leave_some(pass);
            self.forget_gone(pass);
            self.give_turns(pass);
            if self.resources.next_deadline().is_none_or(|at| at > now) {
                self.common.links.flush(now, pass.out);
                if self.common.links.news.is_empty() {
                    break;
                }
            }
        }
        self.common.links.flush(now, pass.out);
        self.answer_waiting(pass);
        self.connections.pack(self.common.stopping, pass.out);
    }

    /// Another node has answered over a link.
    fn on_answer(&mut self, pass: &mut Pass<'_>, link: LinkId, message: &List) {
        if let Some(node) = self.common.links.node(link) {
            self.common.rivals.note_heard(pass.now, node, Some(bundle::is_of_one_that_ends(message)));
        }
        for (id, began, echo) in self.common.links.on_said(pass.now, link, message, pass.out) {
            self.calmly(pass, id, |supervisor, cx| {
                if echo != Echo::Other {
                    supervisor.on_vote(cx, id, began);
                }
                if echo != Echo::Same {
                    supervisor.on_news(cx, echo == Echo::Other);
                }
                echo != Echo::Same
            });
        }
    }

    fn on_checked(&mut self, pass: &mut Pass<'_>, checked: Checked) {
        if let Some(id) = self.common.routines.checks.end(pass.now, checked.id) {
            self.calmly(pass, id, |supervisor, cx| supervisor.on_checked(cx, checked));
        }
    }

    /// A step of a routine. The resource is looked at again only if that says so.
    fn calmly(
        &mut self,
        pass: &mut Pass<'_>,
        id: WorkerId,
        step: impl FnOnce(&mut Supervisor, &mut Context<'_>) -> bool,
    ) {
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        if self.resources.prolong_of(id).is_some_and(|supervisor| step(supervisor, &mut cx)) {
            self.resources.touch_worker(id);
        }
    }

    /// The resource of a guardian.
    pub fn resource_of(&self, id: WorkerId) -> Option<&Supervisor> {
        self.resources.of_worker(id)
    }

    /// When [`handle`](Self::handle) wants to be called with [`Input::Timer`] at the latest.
    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.waiting.iter().map(|waits| waits.until);
        let others = [
            self.common.links.next_deadline(),
            self.common.routines.next_deadline(),
            self.floods.next_deadline(),
            self.leaves_at(),
        ]
        .into_iter()
        .flatten();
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

    fn of_worker<'a>(&'a mut self, pass: &'a mut Pass<'_>, id: WorkerId) -> Option<(&'a mut Supervisor, Context<'a>)> {
        let supervisor = self.resources.touch_worker(id)?;
        Some((supervisor, Context { now: pass.now, common: &mut self.common, out: pass.out }))
    }

    /// Has the resource of a guardian act, as long as it is its guardian.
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

/// Steps in one turn, each of which follows from the one before. A takeover has half a dozen; what is left over is due at once.
const MAX_STEPS: usize = 32;

/// Names of one kind of change that are told: more do not help to see what happened.
const MAX_NAMES: usize = 10;

#[cfg(test)]
mod hostile_tests;

#[cfg(test)]
mod tests;
