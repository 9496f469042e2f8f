//! The state machine of the main daemon. It dispatches each input to the component concerned; decisions about a
//! resource are made by its [`Supervisor`]. The submodules handle clients and peers (`node/commands.rs`,
//! `node/peer_messages.rs`) and matters that span all resources (`node/reload.rs`, `node/shutdown.rs`). Start slots are
//! in `scheduler/start_queue.rs`, and outbound links in `transport/outbound.rs`. None of them decides the role of a
//! resource.
//!
//! The daemon takes an [`Input`] with the current time and returns [`Action`]s. These two types are the interface
//! between the decision logic and the process that performs the I/O.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Config;
use crate::event::Event;
use crate::event::rate_limit::RateLimit;
use crate::hooks::Exit;
use crate::io::path_health::{self, PathHealth};
use crate::report::explain::explain_refusal;
use crate::resource::recovery::{RecoveredResource, RecoveredState};
use crate::resource::{Context, NodeShared, Supervisor, WorkerExit};
use crate::time::{Duration, Instant};
use crate::wire::bundle;
use crate::wire::bundle::RepeatOutcome;
use crate::wire::nv::List;
use crate::wire::reply::ReloadReply;

mod admission;
mod checks;
mod commands;
mod former_hosts;
mod legacy;
mod peer_messages;
mod reload;
mod resources;
mod shutdown;
mod step;

use commands::operation::{PendingOperation, QueuedOperation};
use commands::pause::PendingPause;
pub use commands::role_and_status::MAX_REQUESTED_RESOURCES;
use former_hosts::HostsWrite;
use reload::Reloads;
use resources::Resources;
use shutdown::STOPPING;
use step::DaemonStep;

pub use crate::io::action::{Action, LinkError, LinkParams, StatusProbe};
pub use crate::io::caller::{Client, NEEDS_SECRET, Operator, RemoteOperator};
pub use crate::io::ids::{ConnId, LinkId, WorkerId};
pub use crate::io::input::{Input, StatusResult};
use crate::transport::inbound::InboundLinks;

/// The main daemon.
#[derive(Debug)]
pub struct Daemon {
    config: Config,
    /// The digest of the whole configuration in effect.
    digest: u64,
    resources: Resources,
    pids: BTreeMap<WorkerId, u32>,
    /// The text of the DNS cache file as last written; empty if its content is unknown.
    saved_dns_cache: String,
    /// The host names whose failed lookup has been logged.
    unresolved_names: BTreeSet<String>,
    hosts_write: HostsWrite,
    rate_limit: RateLimit,
    reloads: Reloads,
    /// During shutdown: when the next resource is stopped even if the concurrency limit is reached.
    next_stop_at: Instant,
    /// When the daemon was asked to exit and leave its resources to the next daemon.
    leave_requested_at: Option<Instant>,
    protocol: PeerProtocol,
    connections: InboundLinks,
    common: NodeShared,
    /// The state recovered at startup for resources that have not been set up since.
    recovered: BTreeMap<String, RecoveredResource>,
    /// The pause and resume requests that wait until the peers have confirmed the change.
    pending_pauses: Vec<PendingPause>,
    /// The requests to stop, start, restart, drain and undrain that wait for their outcome.
    pending_operations: Vec<PendingOperation>,
    /// The requests of those kinds that have not begun.
    queued_operations: VecDeque<QueuedOperation>,
    /// Whether a record can be written to the state directory, or why not.
    state_dir_writable: Result<(), String>,
    /// The timeout of the hardware watchdog, or why it is not armed; `None` if none is configured.
    hardware_watchdog: Option<Result<Duration, String>>,
    /// The network paths to peers that have failed.
    path_health: PathHealth,
    /// The resources that could not be stopped at shutdown.
    unstopped_resources: Vec<String>,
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
    pub fn new(now: Instant, config: Config, protocol: PeerProtocol, seed: u64) -> (Self, Vec<Action>) {
        Self::with_recovered(now, config, protocol, seed, RecoveredState::default())
    }

    /// Creates a daemon from the state that its predecessor left. A resource that is paused or has kept running resumes
    /// its previous role.
    pub fn with_recovered(
        now: Instant,
        config: Config,
        protocol: PeerProtocol,
        seed: u64,
        recovered: RecoveredState,
    ) -> (Self, Vec<Action>) {
        let common = NodeShared::new(seed, recovered.names.clone(), recovered.hosts.clone());

        let mut daemon = Self {
            config: Config { resources: Vec::new(), ..config.clone() },
            digest: 0,
            resources: Resources::default(),
            pids: BTreeMap::new(),
            saved_dns_cache: recovered.names.to_text(),
            unresolved_names: BTreeSet::new(),
            hosts_write: HostsWrite::Idle,
            rate_limit: RateLimit::default(),
            reloads: Reloads::default(),

            next_stop_at: now,
            leave_requested_at: None,
            protocol,
            connections: InboundLinks::default(),
            common,
            recovered: recovered.by_resource(),
            pending_pauses: Vec::new(),
            pending_operations: Vec::new(),
            queued_operations: VecDeque::new(),
            state_dir_writable: Ok(()),
            hardware_watchdog: None,
            path_health: PathHealth::default(),
            unstopped_resources: Vec::new(),
        };
        let mut out = Vec::new();
        let mut step = DaemonStep { now, out: &mut out };
        daemon.adopt_removed(&mut step, &config);
        daemon.apply(&mut step, config);
        daemon.stop_removed(&mut step);
        daemon.assign_start_slots(&mut step);
        daemon.settle(&mut step);
        (daemon, out)
    }

    /// Returns the resources that could not be stopped at shutdown and may still be running unmanaged.
    pub fn unstopped_resources(&self) -> &[String] {
        &self.unstopped_resources
    }

    /// Handles one input and returns the actions to perform.
    pub fn handle(&mut self, now: Instant, input: Input) -> Vec<Action> {
        let mut out = Vec::new();
        self.log_late_wakeup(now, &mut out);
        let mut step = DaemonStep { now, out: &mut out };
        self.dispatch(&mut step, input);
        self.settle(&mut step);
        if self.common.stopping && self.resources.is_empty() {
            out.push(Action::Exit);
        } else if self.take_leave_if_ready(now) {
            out.push(Action::Leave);
        }
        #[expect(clippy::result_large_err, reason = "no error: the other actions, which pass as they are")]
        let split = |action| match action {
            Action::Event(resource, event) => Ok((resource, event)),
            other => Err(other),
        };
        self.rate_limit.filter_actions(now, out, split, Action::Event)
    }

    /// Dispatches an input to its handler.
    #[expect(clippy::too_many_lines, reason = "one arm for each input")]
    fn dispatch(&mut self, step: &mut DaemonStep<'_>, input: Input) {
        match input {
            Input::Timer => {}
            Input::Message { conn, client, message, unix_now_s, random } => {
                self.on_message(step, conn, client, &message, unix_now_s, random);
            }
            Input::RemoteRequest { conn, from, message, unix_now_s } => {
                self.on_remote_request(step, conn, &from, &message, unix_now_s);
            }
            Input::Hello { conn, client, message } => self.on_hello(step, conn, client, &message),
            Input::PeerMessage(conn, message) => self.on_peer_message(step, conn, &message),
            Input::KeyProved(conn, theirs) => self.on_key_proved(step, conn, theirs),
            Input::PeerClosed { conn, why } => self.on_peer_closed(step, conn, why),
            Input::VoteRecordLoaded { resource, found } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_record_found(cx, found));
            }
            Input::VoteRecorded { resource, id, result } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_recorded(cx, id, result));
            }
            Input::StateDirWritable(writable) => self.on_state_dir_writable(step, writable),
            Input::StateDirSlow(is_slow) => self.for_each_resource(step, |resource, _| resource.set_slow_disk(is_slow)),
            Input::Checked(source, findings) => self.on_findings(step, &source, &findings),
            Input::HardwareWatchdog(armed) => self.on_hardware_watchdog(step, armed),
            Input::ImagesChecked { resource, images, awaits_rehearsal } => {
                self.with_named(step, &resource, |of, cx| of.set_images(cx, &images, awaits_rehearsal))
            }
            Input::FoundRunning(resource) => self.reloads.found_running.push(resource),
            Input::PartsChecked { resource, result } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_parts_checked(cx, result));
            }
            Input::ProbeOutcome { resource, id, outcome } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_probe_outcome(cx, id, outcome));
            }
            Input::RouteResult { resource, id, result } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_route_result(cx, id, result));
            }
            Input::CopyReport { resource, id, report } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_copy_report(cx, id, *report));
            }
            Input::Clients(name, report) => self.with_named(step, &name, |of, cx| of.on_client_report(cx, report)),
            Input::PauseRecorded { resource, id, result } => {
                self.with_named(step, &resource, |supervisor, cx| supervisor.on_pause_recorded(cx, id, result));
            }
            Input::LateWorker(late) => self.with_named(step, &late.resource.clone(), |of, cx| of.adopt_late(cx, *late)),
            Input::WorkerReport(id, report) => self.with_worker(step, id, |of, cx| of.on_worker_report(cx, report)),
            Input::Legacy(id, got) => self.with_worker(step, id, |of, cx| of.update_role(cx, |it| it.on_legacy(got))),
            Input::WorkerDrained(id) => self.with_worker(step, id, |of, cx| of.on_worker_drained(cx, id)),
            Input::FencePrechecked { resource, node, cut_off } => {
                self.on_fence_precheck(step, &resource, node, cut_off)
            }
            Input::FenceExited { resource, node, exit, output } => {
                self.on_fence_exited(step, &resource, node, exit, output)
            }
            Input::WorkerStarted(id, pid) => self.on_worker_started(step, id, pid),
            Input::LinkUp(id, welcome) => self.on_link_up(step, id, &welcome),
            Input::LinkReply(id, message) => self.on_link_reply(step, id, &message),
            Input::LinkLost(id, loss) => self.common.links.on_lost(step.now, id, loss),
            Input::PathReport(by, report) => self.on_path_report(step, by, report),
            Input::StatusFinished(all) => all.into_iter().for_each(|checked| self.on_checked(step, checked)),
            Input::WorkerExited(id, exit) => self.on_worker_exited(step, id, exit),
            Input::Resolved(name, found) => self.on_resolved(step, name, found),
            Input::DnsCacheSaved(result) => self.on_dns_cache_saved(&result),
            Input::HostsSaved(result) => self.on_hosts_saved(step.now, &result),
            Input::UnknownClient(address) => self.on_unknown_client(step, address),
            Input::Refused(address, why) => step.log_refusal(&address, why),
            Input::Hangup => self.on_hangup(step),
            Input::Reload(config) => self.on_config(step, *config),
            Input::ReloadFailed { why, report, is_faulty } => {
                let reply = if is_faulty { ReloadReply::Faulty(report) } else { ReloadReply::Refused(report) };
                self.on_reload_failed(step, why, Some(reply));
            }
            Input::Stop => self.on_stop(step),
        }
    }

    fn on_hangup(&mut self, step: &mut DaemonStep<'_>) {
        step.log_command(None, "reload", &"the signal HUP");
        self.on_reload_requested(step, None);
    }

    fn on_fence_precheck(&mut self, step: &mut DaemonStep<'_>, resource: &str, node: String, cut_off: Option<String>) {
        if cut_off.is_some() {
            self.common.shared_fence.end_run(step.now, resource, &node, false);
        }
        self.with_named(step, resource, |supervisor, cx| supervisor.on_fence_precheck(cx, node, cut_off));
    }

    fn on_fence_exited(
        &mut self,
        step: &mut DaemonStep<'_>,
        resource: &str,
        node: String,
        exit: Exit,
        output: Vec<String>,
    ) {
        let counts_for_all = self.common.shared_fence.end_run(step.now, resource, &node, exit == Exit::Code(0));
        self.with_named(step, resource, |supervisor, cx| supervisor.on_fence_exited(cx, node, exit, output));
        if counts_for_all {
            self.for_each_resource(step, |supervisor, cx| supervisor.check_fencing(cx));
        }
    }

    fn on_state_dir_writable(&mut self, step: &mut DaemonStep<'_>, writable: Result<(), String>) {
        self.for_each_resource(step, |supervisor, _| supervisor.set_state_dir_writable(&writable));
        if writable.is_ok() {
            self.for_each_resource(step, |supervisor, cx| supervisor.retry_pause_record(cx));
            self.for_each_resource(step, |supervisor, cx| supervisor.record_images(cx));
        }
        let event = match &writable {
            Err(why) => Some(Event::NotRecorded { why: why.clone() }),
            Ok(()) => self.state_dir_writable.is_err().then_some(Event::VotesAgain),
        };
        step.out.extend(event.map(|event| Action::Event(None, event)));
        self.state_dir_writable = writable;
    }

    /// Records the state of the hardware watchdog and logs a change.
    fn on_hardware_watchdog(&mut self, step: &mut DaemonStep<'_>, armed: Option<Result<Duration, String>>) {
        if self.hardware_watchdog != armed {
            let event = armed.clone().map(|armed| match armed {
                Ok(after) => Event::HardwareWatchdogArmed { after },
                Err(why) => Event::HardwareWatchdogMissing { why },
            });
            step.out.extend(event.map(|event| Action::Event(None, event)));
            self.hardware_watchdog = armed;
        }
    }

    fn on_worker_started(&mut self, step: &mut DaemonStep<'_>, id: WorkerId, pid: u32) {
        let now = step.now;
        if let Some((supervisor, mut cx)) = self.worker_context(step, id) {
            supervisor.on_worker_started(now);
            cx.event(supervisor.settings(), Event::WorkerStarted { pid });
            self.pids.insert(id, pid);
        }
    }

    fn on_worker_exited(&mut self, step: &mut DaemonStep<'_>, id: WorkerId, exit: WorkerExit) {
        self.pids.remove(&id);
        self.common.links.close_all(id);
        self.with_worker(step, id, |supervisor, cx| supervisor.on_worker_exit(cx, id, exit));
    }

    fn on_path_report(&mut self, step: &mut DaemonStep<'_>, by: LinkId, report: path_health::PathReport) {
        let works = report.lost.is_none();
        if self.common.paths.insert(report.address.clone(), works) != Some(works) {
            self.for_each_resource(step, |supervisor, cx| supervisor.on_path_changed(cx));
        }
        let all = self.resources.iter().map(Supervisor::settings);
        let link_exists = |by| self.common.links.has(by);
        let logged = self.path_health.on_report(step.now, (by, report), all, link_exists);
        step.out.extend(logged.map(|event| Action::Event(None, event)));
    }

    /// Logs a wake-up that is late by more than half of the shortest heartbeat, because a late vote is as bad as a
    /// missing one.
    fn log_late_wakeup(&self, now: Instant, out: &mut Vec<Action>) {
        let late = self.next_deadline().map_or(Duration::ZERO, |deadline| now.since(deadline));
        if late.is_zero() {
            return;
        }
        if self.resources.shortest_heartbeat().is_some_and(|heartbeat| late > heartbeat / 2) {
            out.push(Action::Event(None, Event::WokeLate { by: late }));
        }
    }

    /// Gives the free start slots to queued resources, and notifies those that must keep waiting.
    fn assign_start_slots(&mut self, step: &mut DaemonStep<'_>) {
        let limit = self.config.max_hooks;
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        // None of these resources can be gone, because a resource that is being removed is never queued.
        while let Some(next) = self.resources.touch_next(limit) {
            next.on_slot_granted(&mut cx);
            self.resources.settle();
        }
        while let Some(at) = self.resources.take_unnotified() {
            let why = self.resources.start_queue().describe_wait(limit);
            self.resources.touch(at).into_iter().for_each(|waits| waits.on_slot_queued(&mut cx, why.clone()));
            self.resources.settle();
        }
    }

    /// Processes everything that follows from an input and from the current time. Messages to peers are sent last, in
    /// batches.
    fn settle(&mut self, step: &mut DaemonStep<'_>) {
        let now = step.now;
        self.begin_queued_operations(step);
        self.poll_for_operations(step);
        for _ in 0..MAX_SETTLE_ROUNDS {
            for ((id, session), event) in core::mem::take(&mut self.common.links.events) {
                self.with_worker(step, id, |supervisor, cx| supervisor.on_session(cx, session, event));
            }
            let mut cx = Context { now, common: &mut self.common, out: step.out };
            for supervisor in self.resources.due(now) {
                supervisor.check_hosts(&mut cx);
                supervisor.on_timer(&mut cx);
            }
            while let Some((due, all)) = self.common.steady_timers.take_due(now) {
                all.into_iter().for_each(|id| {
                    self.with_steady(step, id, |supervisor, cx| supervisor.steady_heartbeat(cx, id, due))
                });
            }
            for (id, why) in core::mem::take(&mut self.common.refusals) {
                self.with_worker(step, id, |supervisor, cx| {
                    supervisor.on_hand_over_refused(cx, explain_refusal(now, supervisor, why))
                });
            }
            self.drop_gone(step);
            self.stop_next_primaries(step);
            self.drop_gone(step);
            self.assign_start_slots(step);
            if self.resources.next_deadline().is_none_or(|at| at > now) {
                self.common.links.flush(now, step.out);
                if self.common.links.events.is_empty() {
                    break;
                }
            }
        }
        self.common.links.flush(now, step.out);
        self.save_hosts(step);
        self.answer_pending_pauses(step);
        self.answer_pending_operations(step);
        self.connections.pack(self.common.stopping, step.out);
    }

    /// Handles a peer's reply on an outbound link.
    fn on_link_reply(&mut self, step: &mut DaemonStep<'_>, link: LinkId, message: &List) {
        if let Some(node) = self.common.links.node(link) {
            self.common.shared_fence.note_heard(step.now, node, Some(bundle::has_shutdown_flag(message)));
        }
        for (id, began, outcome) in self.common.links.on_reply(step.now, link, message, step.out) {
            self.with_steady(step, id, |supervisor, cx| {
                if outcome != RepeatOutcome::Changed {
                    supervisor.on_steady_vote(cx, id, link, began);
                }
                if outcome != RepeatOutcome::Unchanged {
                    supervisor.on_peer_changed(cx, outcome == RepeatOutcome::Changed);
                }
                outcome != RepeatOutcome::Unchanged
            });
        }
    }

    fn on_checked(&mut self, step: &mut DaemonStep<'_>, checked: StatusResult) {
        if let Some(id) = self.common.steady_timers.status_backlog.finish(step.now, checked.id) {
            self.with_steady(step, id, |supervisor, cx| supervisor.on_status_result(cx, checked));
        }
    }

    /// Runs one operation on the steady path. The resource is re-evaluated only if the operation returns true.
    fn with_steady(
        &mut self,
        step: &mut DaemonStep<'_>,
        id: WorkerId,
        operation: impl FnOnce(&mut Supervisor, &mut Context<'_>) -> bool,
    ) {
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        if self.resources.worker_untracked(id).is_some_and(|supervisor| operation(supervisor, &mut cx)) {
            self.resources.touch_worker(id);
        }
    }

    /// Returns the resource that a worker belongs to.
    pub fn resource_of(&self, id: WorkerId) -> Option<&Supervisor> {
        self.resources.of_worker(id)
    }

    /// Returns the latest time at which [`handle`](Self::handle) must be called with [`Input::Timer`].
    pub fn next_deadline(&self) -> Option<Instant> {
        let waiting = self.pending_pauses.iter().map(|waits| waits.until);
        let others = [
            self.common.links.next_deadline(),
            self.common.steady_timers.next_deadline(),
            self.rate_limit.next_deadline(),
            self.pending_operations.iter().map(|pending| pending.poll_at).min(),
            self.queued_operations.front().map(|first| first.try_at),
            self.shutdown_deadline(),
            self.hosts_write.deadline(),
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

    fn worker_context<'a>(
        &'a mut self,
        step: &'a mut DaemonStep<'_>,
        id: WorkerId,
    ) -> Option<(&'a mut Supervisor, Context<'a>)> {
        let supervisor = self.resources.touch_worker(id)?;
        Some((supervisor, Context { now: step.now, common: &mut self.common, out: step.out }))
    }

    /// Calls `act` on the resource of a worker, if that is still its current worker.
    fn with_worker(
        &mut self,
        step: &mut DaemonStep<'_>,
        id: WorkerId,
        act: impl FnOnce(&mut Supervisor, &mut Context<'_>),
    ) {
        if let Some((supervisor, mut cx)) = self.worker_context(step, id) {
            act(supervisor, &mut cx);
        }
    }

    fn for_each_resource(&mut self, step: &mut DaemonStep<'_>, mut act: impl FnMut(&mut Supervisor, &mut Context<'_>)) {
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        self.resources.touch_all().for_each(|supervisor| act(supervisor, &mut cx));
    }

    fn with_resource(
        &mut self,
        step: &mut DaemonStep<'_>,
        at: usize,
        act: impl FnOnce(&mut Supervisor, &mut Context<'_>),
    ) {
        let mut cx = Context { now: step.now, common: &mut self.common, out: step.out };
        if let Some(supervisor) = self.resources.touch(at) {
            act(supervisor, &mut cx);
        }
    }

    fn with_named(
        &mut self,
        step: &mut DaemonStep<'_>,
        name: &str,
        act: impl FnOnce(&mut Supervisor, &mut Context<'_>),
    ) {
        if let Some((at, _)) = self.find(name) {
            self.with_resource(step, at, act);
        }
    }

    fn find(&self, name: &str) -> Option<(usize, &Supervisor)> {
        self.resources.find(name)
    }

    /// Returns why a queued resource has not started; `None` if it is not queued.
    pub(crate) fn queue_reason(&self, supervisor: &Supervisor) -> Option<String> {
        supervisor.start_slot.is_queued().then(|| self.resources.start_queue().describe_wait(self.config.max_hooks))
    }
}

/// Maximum number of rounds in one step, each triggered by the previous one. A takeover needs about six. Any remaining
/// work is due immediately.
const MAX_SETTLE_ROUNDS: usize = 32;

/// Maximum number of names listed in a message; more would not help the reader.
const MAX_NAMES: usize = 10;

#[cfg(test)]
mod hostile_tests;

#[cfg(test)]
mod tests;
