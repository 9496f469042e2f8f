//! Starts and stops the worker process: decides which worker starts, with which setup, and how it is asked to exit.
//! `liveness.rs` handles a silent worker, and `exit.rs` handles its exit.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};

use crate::config::Resource;
use crate::event::Event;
use crate::hooks::started_by::StartedBy;
use crate::hooks::{KILL_GRACE, MAX_RETRY_LIMIT, OVERTIME, TERM_GRACE};
use crate::io::ids::WorkerId;
use crate::resource::{Context, CurrentWorker, Supervisor, WorkerProcess};
use crate::role::setup::{LeaseSetup, RoleSetup};
use crate::time::{Duration, HumanDuration, Instant};
use crate::types::Role;
use crate::worker::runner::{MAX_STOP_ATTEMPTS, STOP_RETRY_DELAY};

/// At shutdown, at most this many workers are started to stop what a killed worker left running. After that, an
/// operator must check.
pub const MAX_CLEANUP_WORKERS: u32 = 3;
/// Spreads worker IDs over all bits of the seed: 2^64 divided by the golden ratio.
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl CurrentWorker {
    /// When to kill this worker if it is asked to exit at `now`.
    fn exit_deadline(&self, now: Instant, settings: &Resource) -> Instant {
        now + max_exit_time(&self.runs.settings(settings))
    }
}

impl Supervisor {
    /// Describes the worker's state, unless it is running normally.
    pub(crate) fn describe_worker(&self, now: Instant) -> Option<String> {
        match &self.worker {
            WorkerProcess::None if self.role == Role::Init => None,
            WorkerProcess::None => Some("no worker runs".to_string()),
            WorkerProcess::Exiting { .. } if self.leaving => Some(self.why_leaving().to_string()),
            WorkerProcess::Exiting { .. } => Some("the previous role is still shutting down".to_string()),
            WorkerProcess::RestartAt(until) => {
                let why = self.exits.spawn_error.as_ref().map_or(String::new(), |why| alloc::format!(" ({why})"));
                Some(alloc::format!("the worker is started in {}{why}", HumanDuration(until.since(now))))
            }
            WorkerProcess::Running(_) if self.role != Role::Init && self.role_machine().is_none() => {
                Some("the worker has just been started and has not reported".to_string())
            }
            WorkerProcess::Running(_) => {
                let silent_for = self.stuck_for(now)?;
                Some(alloc::format!("the worker has not responded for {} s", silent_for.as_secs()))
            }
        }
    }

    /// Starts a worker where there was none. Starts are throttled, except for a primary, for which the operator or the
    /// clients are waiting.
    pub(in crate::resource) fn start_worker_throttled(&mut self, cx: &mut Context<'_>) {
        let at = match self.role {
            Role::Secondary | Role::Witness => cx.common.throttles.worker_starts.reserve(cx.now),
            Role::Init | Role::Primary => cx.now,
        };
        if at > cx.now {
            self.worker = WorkerProcess::RestartAt(at);
        } else {
            self.start_worker(cx);
        }
    }

    /// Records that the worker now has a process. Its deadlines count from this time.
    pub(crate) fn on_worker_started(&mut self, now: Instant) {
        self.current.is_started = true;
        self.detector.listen(now);
        self.current.excused_until = now;
        self.postpone_exit(now);
    }

    /// Counts the time that the worker has to exit from `now`.
    pub(in crate::resource) fn postpone_exit(&mut self, now: Instant) {
        let deadline = self.current.exit_deadline(now, &self.settings);
        if let WorkerProcess::Exiting { kill_at: Some(kill_at), .. } = &mut self.worker {
            *kill_at = deadline;
        }
    }

    /// The settings with the timeouts that the worker uses. It may still be using a previous script.
    pub(crate) fn script_settings(&self) -> Cow<'_, Resource> {
        self.worker().map_or(Cow::Borrowed(&self.settings), |_| self.current.runs.settings(&self.settings))
    }

    /// The settings with the script and the voter set that are in effect.
    pub(in crate::resource) fn settings_for_worker(&self) -> Box<Resource> {
        let mut settings = Box::new(self.started_by().settings(&self.settings).into_owned());
        if let Some(before) = &self.carryover.voters {
            settings.nodes = before.iter().map(ToString::to_string).collect();
        }
        settings
    }

    pub(in crate::resource) fn start_worker(&mut self, cx: &mut Context<'_>) {
        let role_detects_it = matches!(self.role, Role::Primary | Role::Secondary) && !self.leaving;
        if let Some(left) =
            self.exits.left_running.clone().filter(|left| !role_detects_it || left.exec != *self.program())
        {
            self.start_cleanup_worker(cx, left);
            return;
        }
        if self.leaving || (self.role, self.script_role) == (Role::Init, Role::Init) {
            self.worker = WorkerProcess::None;
        } else {
            self.run_worker(cx);
        }
    }

    /// Starts the worker for the current role.
    fn run_worker(&mut self, cx: &mut Context<'_>) {
        let role = self.role;
        let changed_from = (self.script_role != role).then_some(self.script_role);
        self.previous_script_role = core::mem::replace(&mut self.script_role, role);
        let id = WorkerId(cx.new_id());
        self.worker = WorkerProcess::Running(id);
        self.current = CurrentWorker::new(cx.now, self.started_by(), role == Role::Primary);
        let previous_voters = self.voters_of_lease(cx.now);
        let assumed_vote = self.inbound.pair.first_assumption(self.assumed_peer(), role == Role::Primary);
        let lease = (!self.is_legacy()).then(|| LeaseSetup {
            holder: self.lend_lease(),
            previous_voters,
            has_held: self.carryover.has_held && role == Role::Primary,
            force: core::mem::take(&mut self.carryover.force) && role == Role::Primary,
            seed: cx.common.seed ^ id.0.wrapping_mul(SEED_STEP),
            pause: self.inbound.pause().current(cx.now),
            must_stop: self.exits.must_stop,
            assumed_vote,
            peer_voter_sets: self.carryover.peer_voters.clone(),
        });
        let replaces = self.legacy.as_ref().filter(|_| role == Role::Primary).and_then(|legacy| legacy.lost.clone());
        let (resource, urgent) = (self.settings_for_worker(), lease.is_some());
        let node = self.inbound.me().to_string();
        let sheds_load = cx.common.sheds_load();

        let setup = RoleSetup {
            node,
            resource,
            role,
            changed_from,
            replaces,
            lease,
            uses_lease: urgent,
            is_stop_retry: false,
            sheds_load,
            adopted: self.carryover.adopted.take(),
        };
        self.start_role_machine(cx, id, setup);
    }

    /// Starts a cleanup worker for a leftover resource that the next worker, if any, would not detect. The cleanup
    /// worker is a secondary that is asked to exit at once, so it only stops the resource.
    pub(super) fn start_cleanup_worker(&mut self, cx: &mut Context<'_>, left: StartedBy) {
        if self.leaving && self.exits.cleanup_workers >= MAX_CLEANUP_WORKERS {
            self.event(cx, Event::MayStillRun);
            self.exits.is_abandoned = true;
            self.worker = WorkerProcess::None;
            return;
        }
        self.exits.cleanup_workers += 1;
        self.current = CurrentWorker::new(cx.now, left.clone(), false);
        self.previous_script_role = self.script_role;
        let id = WorkerId(cx.new_id());
        let resource = Box::new(left.settings(&self.settings).into_owned());
        let setup = RoleSetup {
            node: self.inbound.me().to_string(),
            resource,
            role: Role::Secondary,
            changed_from: None,
            replaces: None,
            lease: None,
            uses_lease: !self.is_legacy(),
            is_stop_retry: self.exits.failed_stops > 0,
            sheds_load: false,
            adopted: None,
        };
        self.start_role_machine(cx, id, setup);
        let has_left = self.leaving && !self.daemon_stopping;
        let more = if has_left { ", and the configuration has the resource no more" } else { "" };
        self.retire_last_worker(cx, id, &alloc::format!("an earlier worker has left it running{more}"), false);
    }

    /// Asks a worker to exit that another worker will replace. `successor` is the node for which the lease is reserved.
    pub(in crate::resource) fn retire_worker(&mut self, cx: &mut Context<'_>, reason: &str, successor: Option<String>) {
        if let WorkerProcess::Running(id) = self.worker {
            self.worker =
                WorkerProcess::Exiting { id, kill_at: Some(self.current.exit_deadline(cx.now, &self.settings)) };
            self.update_role(cx, |machine| machine.shut_down_for_next(reason.to_string(), successor));
        }
    }

    /// Asks a worker to exit that has no successor to stop what it leaves running. `keep_running` means that the
    /// resource may keep running because it is paused.
    pub(in crate::resource) fn retire_last_worker(
        &mut self,
        cx: &mut Context<'_>,
        id: WorkerId,
        reason: &str,
        keep_running: bool,
    ) {
        let kill_at = match self.worker {
            WorkerProcess::Exiting { kill_at, .. } => kill_at,
            _ => Some(self.current.exit_deadline(cx.now, &self.settings)),
        };
        self.worker = WorkerProcess::Exiting { id, kill_at };
        self.update_role(cx, |machine| machine.shut_down_final(reason.to_string(), keep_running));
    }
}

/// How long a worker may take to exit: all attempts of `stop` with their `status` checks, then the notification hooks.
pub(super) fn max_exit_time(settings: &Resource) -> Duration {
    let grace = TERM_GRACE + KILL_GRACE;
    let longest = settings.longest_stop().max(MAX_RETRY_LIMIT) + OVERTIME;
    let stop = longest + settings.status_timeout + grace * 2 + STOP_RETRY_DELAY;
    stop * MAX_STOP_ATTEMPTS + (settings.hook_timeout + grace) * 2
}
