//! The state machine of the main daemon. It dispatches each input to the component concerned; decisions about a
//! resource are made by its [`Supervisor`]. The submodules handle clients and peers (`node/commands.rs`,
//! `node/peer_messages.rs`) and matters that span all resources (`node/reload.rs`, `node/shutdown.rs`). Start slots are
//! in `scheduler/start_queue.rs`, and outbound links in `transport/outbound.rs`. None of them decides the role of a
//! resource.
//!
//! The daemon takes an [`Input`] with the current time and returns [`Action`]s. These two types are the interface
//! between the decision logic and the process that performs the I/O.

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
    /// The digest of the whole configuration in effect.
    digest: u64,
    resources: Resources,
    pids: BTreeMap<WorkerId, u32>,
    /// The text of the DNS cache file as last written; empty if its content is unknown.
    recorded_names: String,
    /// The host names whose failed lookup has been logged.
    unknown: BTreeSet<String>,
    floods: RateLimit,
    reloads: Reloads,
    /// During shutdown: when the next resource is stopped even if the concurrency limit is reached.
    next_leaves: Instant,
    /// When the daemon was asked to exit and leave its resources to the next daemon.
    makes_way_since: Option<Instant>,
    peers: PeerProtocol,
    connections: Connections,
    common: Common,
    /// The state recovered at startup for resources that have not been set up since.
    earlier: BTreeMap<String, Earlier>,
    /// The pause and resume requests that wait until the peers have confirmed the change.
    waiting: Vec<WaitsForPause>,
    /// Whether a record can be written to the state directory, or why not.
    room: Result<(), String>,
    /// The timeout of the hardware watchdog, or why it is not armed; `None` if none is configured.
    hardware_watchdog: Option<Result<Duration, String>>,
    /// The network paths to peers that have failed.
    ways: Ways,
    /// The resources that could not be stopped at shutdown.
    left_to_itself: Vec<String>,
}

/// The protocol used with peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProtocol {
    /// Protocol 1, with the lease.
    Lease,
    /// Protocol 0 is used and accepted because the cluster has legacy nodes, so no resource is protected by a lease.
    /// Protocol 1 is accepted as well.
    Legacy,
}

impl Daemon {
    /// Creates a daemon that gives each resource its `role_on_start`.
    ///
    /// `seed` is an arbitrary number that must differ at each start.
    pub fn new(now: Instant, config: Config, peers: PeerProtocol, seed: u64) -> (Self, Vec<Action>) {
        Self::with_found(now, config, peers, seed, Found::default())
    }

    /// Creates a daemon from the state that its predecessor left. A resource that is paused or has kept running resumes
    /// its previous role.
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

    /// Returns the resources that could not be stopped at shutdown and may still be running unmanaged.
    pub fn left_to_itself(&self) -> &[String] {
        &self.left_to_itself
    }

    /// Handles one input and returns the actions to perform.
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

    /// Dispatches an input to its handler.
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

    /// Records the state of the hardware watchdog and logs a change.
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

    /// Logs a wake-up that is late by more than half of the shortest heartbeat, because a late vote is as bad as a
    /// missing one.
    fn note_lateness(&self, now: Instant, out: &mut Vec<Action>) {
        let late = self.next_deadline().map_or(Duration::ZERO, |deadline| now.since(deadline));
        if late.is_zero() {
            return;
        }
        if self.resources.shortest_heartbeat().is_some_and(|heartbeat| late > heartbeat / 2) {
            out.push(Action::Event(None, Event::WokeLate { by: late }));
        }
    }

    /// Gives the free start slots to queued resources, and notifies those that must keep waiting.
    fn give_turns(&mut self, pass: &mut Pass<'_>) {
        let limit = self.config.max_hooks;
        let mut cx = Context { now: pass.now, common: &mut self.common, out: pass.out };
        // None of these resources can be gone, because a resource that is being removed is never queued.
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

    /// Processes everything that follows from an input and from the current time. Messages to peers are sent last, in
    /// batches.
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

    /// Handles a peer's reply on an outbound link.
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

    /// Runs one operation on the steady path. The resource is re-evaluated only if the operation returns true.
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

    /// Returns the resource that a worker belongs to.
    pub fn resource_of(&self, id: WorkerId) -> Option<&Supervisor> {
        self.resources.of_worker(id)
    }

    /// Returns the latest time at which [`handle`](Self::handle) must be called with [`Input::Timer`].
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

    /// Returns the configuration in effect, without its resources; see [`resources`](Self::resources) for those.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The resources, in the order of the configuration.
    pub fn resources(&self) -> &[Supervisor] {
        &self.resources
    }

    /// Returns the resource with this name.
    pub fn resource(&self, name: &str) -> Option<&Supervisor> {
        self.find(name).map(|(_, supervisor)| supervisor)
    }

    fn of_worker<'a>(&'a mut self, pass: &'a mut Pass<'_>, id: WorkerId) -> Option<(&'a mut Supervisor, Context<'a>)> {
        let supervisor = self.resources.touch_worker(id)?;
        Some((supervisor, Context { now: pass.now, common: &mut self.common, out: pass.out }))
    }

    /// Calls `act` on the resource of a worker, if that is still its current worker.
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

    /// Returns why a queued resource has not started; `None` if it is not queued.
    pub(crate) fn why_no_turn(&self, supervisor: &Supervisor) -> Option<String> {
        supervisor.waits_for_turn().then(|| self.resources.turns().told(self.config.max_hooks))
    }
}

/// Maximum number of rounds in one step, each triggered by the previous one. A takeover needs about six. Any remaining
/// work is due immediately.
const MAX_STEPS: usize = 32;

/// Maximum number of names listed in a message; more would not help the reader.
const MAX_NAMES: usize = 10;

#[cfg(test)]
mod hostile_tests;

#[cfg(test)]
mod tests;
