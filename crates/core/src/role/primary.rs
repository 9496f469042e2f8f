//! The primary role: when to start the resource, when to stop it, and when to give up the role.
//!
//! The primary runs `status` at every heartbeat. It starts the resource only with the lease (except in legacy mode,
//! which has none), and only if no reachable node runs it. It gives up the role if starting keeps failing and another
//! node could take over, or if there is a better primary.

mod shared_failure;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use self::shared_failure::FailedPeers;
use crate::complaints::Complaints;
use crate::config::{Address, Part, Program, Resource, StopFailure};
use crate::eligibility::is_eligible_peer;
use crate::event::{Event, GiveUpReason};
use crate::hooks::{Exit, FinishedHook, Hook, HookOutcome};
use crate::io::session::RemoteReport;
use crate::io::session::SessionEvent;
use crate::io::session::SessionId;
use crate::lease::FOREVER;
use crate::lease::rules::{Rule, is_disabled};
use crate::legacy::secondaries::Secondaries;
use crate::role::quorum::Quorum;
use crate::role::setup::LeaseSetup;
use crate::role::shared::{RoleShared, state_from_status};
use crate::time::{Duration, Instant, next_beat};
use crate::types::{Role, State};
use crate::wire::peer::HeartbeatReply;
use crate::worker::protocol::WorkerCommand;

#[derive(Debug, Default)]
pub(crate) struct Primary {
    next_heartbeat: Instant,
    /// The other nodes in legacy mode. In lease mode, [`Quorum`] manages them.
    legacy: Option<Secondaries>,
    /// The last `status` did not find the resource running, so it is to be started as soon as that is allowed.
    wants_start: bool,
    /// The last result of `start` or `status` means that the resource runs.
    believed_running: bool,
    /// An earlier role machine held the lease, and `status` has not answered since.
    resumed_lease: bool,
    /// This node has run or started the resource, or was forced to: the eligibility test no longer applies.
    is_incumbent: bool,
    /// The times at which the resource exited unexpectedly.
    exits: Complaints,
    /// The resource has just exited unexpectedly.
    has_just_exited: bool,
    failed_peers: FailedPeers,
    /// When a crash loop was last logged.
    crash_loop_logged_at: Option<Instant>,
    /// When to try the next start. Set, and logged, once all attempts have failed and no other node can take over.
    retry_at: Option<Instant>,
    /// `start` has finished, and the `status` that directly follows it has not. That `status` does not lead to another
    /// attempt.
    just_started: bool,
    /// When the last `start` began, until the resource runs and its checks have passed.
    unconfirmed_start: Option<Instant>,
    /// The last `start` has failed, so the resource may be partly running.
    may_run_partly: bool,
    /// Lease mode: when a stop was last ordered because the resource runs without the lease.
    unleased_stop_at: Option<Instant>,
    /// The first and the last time that `status` could not be started, while the resource was last known to be running.
    spawn_failures: Option<(Instant, Instant)>,
    /// Since when another node has been ready to take over.
    standby_since: Option<Instant>,
    /// Since when the start has been waiting because a peer reports that the resource may be running there.
    peer_wait_since: Option<Instant>,
    wait: Option<StartWait>,
    outranked: Option<GiveUpReason>,
}

/// The reason why the start is delayed.
#[derive(Debug)]
struct StartWait {
    why: String,
    since: Instant,
    /// The reason has been logged.
    is_logged: bool,
}

/// The decision whether to start the resource now.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StartDecision {
    /// No start is wanted now: the resource runs, or a pending hook or handover must finish first.
    NotNeeded,
    /// The start must wait, for this reason.
    Waits(String),
    /// All allowed start attempts have been used.
    TooManyAttempts(u32),
    Yes,
}

impl Primary {
    /// `replaces` is the legacy node whose failure made this node primary.
    pub(crate) fn new(now: Instant, base: &RoleShared, replaces: Option<&Address>, lease: Option<&LeaseSetup>) -> Self {
        Self {
            next_heartbeat: now,
            legacy: lease.is_none().then(|| Secondaries::new(now, &base.resource, replaces)),
            believed_running: base.state == State::Run,
            resumed_lease: lease.is_some_and(|setup| setup.holder.may_continue_until().is_some()),
            is_incumbent: lease.is_some_and(|setup| setup.holder.may_continue_until().is_some() || setup.force),
            ..Self::default()
        }
    }

    /// Records that this node must give up its role to another primary.
    pub(crate) fn outranked_by(&mut self, give_up: GiveUpReason) {
        self.outranked = Some(give_up);
    }

    /// Whether the next heartbeat has only the regular work to do.
    pub(crate) const fn is_steady(&self) -> bool {
        self.believed_running && !self.wants_start && !self.just_started && self.outranked.is_none()
    }

    /// Sets the time of the next heartbeat, on leaving the steady path.
    pub(crate) const fn wake(&mut self, at: Instant) {
        self.next_heartbeat = at;
    }

    pub(crate) fn next_deadline(&self, base: &RoleShared) -> Instant {
        let alone = self.legacy.as_ref().and_then(|legacy| legacy.isolated_at(&base.resource));
        self.next_contact(base).min(alone.unwrap_or(FOREVER))
    }

    /// When [`keep_contact`](Self::keep_contact) must be called next.
    pub(crate) fn next_contact(&self, base: &RoleShared) -> Instant {
        let answer = self.legacy.as_ref().and_then(|legacy| legacy.reply_deadline(&base.resource));
        self.next_heartbeat.min(answer.unwrap_or(FOREVER))
    }

    /// Keeps sending heartbeats to legacy nodes during the final stop. Without them, a legacy node might take over
    /// before the resource has stopped.
    pub(crate) fn keep_contact(&mut self, now: Instant, base: &mut RoleShared) {
        let is_due = now >= self.next_heartbeat;
        if is_due {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
        }
        if let Some(legacy) = &mut self.legacy {
            legacy.drop_silent(now, base);
            if is_due {
                legacy.on_heartbeat(now, base, false);
            }
        }
    }

    /// The other nodes in legacy mode.
    pub(crate) const fn legacy(&mut self) -> Option<&mut Secondaries> {
        self.legacy.as_mut()
    }

    pub(crate) fn remotes(&self) -> Vec<RemoteReport> {
        self.legacy.as_ref().map_or_else(Vec::new, Secondaries::reports)
    }

    /// Legacy mode: checks whether this node has been out of contact for too long. (A lease covers that by itself.)
    /// This runs before any input is handled, because input is outdated after this process was frozen.
    pub(crate) fn check_isolation(&mut self, now: Instant, base: &RoleShared) -> Option<GiveUpReason> {
        self.legacy.as_mut()?.check_isolation(now, &base.resource)
    }

    /// Does what is due: the next `status`, a delayed start, or the stop of a resource without the lease. Returns a
    /// reason if the role must be given up.
    pub(crate) fn on_timer(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        quorum: Option<&Quorum>,
    ) -> Option<GiveUpReason> {
        if let Some(legacy) = &mut self.legacy {
            legacy.check_startup_grace(now, &base.resource);
        }
        if base.is_paused() {
            self.outranked = None;
        }
        if let Some(give_up) = self.outranked.take().or_else(|| self.check_isolation(now, base)) {
            return Some(give_up);
        }
        if let Some(legacy) = &mut self.legacy {
            legacy.drop_silent(now, base);
        }
        if now >= self.next_heartbeat {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
            self.beat(now, base);
        }
        if let Some(quorum) = quorum {
            self.failed_peers.observe(now, self.believed_running, quorum);
        }
        // Giving up helps only if another node would start the resource.
        let has_standby = quorum.is_none_or(Quorum::has_standby);
        self.standby_since = has_standby.then(|| self.standby_since.unwrap_or(now));
        if let Some(silence) = self.script_failed_too_long(now, base) {
            return Some(GiveUpReason::ScriptFails(silence));
        }
        if base.state == State::Starting && self.believed_running && !self.just_started {
            self.confirm_start(base);
        }
        self.stop_without_lease(now, base, quorum);
        let has_begun = |quorum: &Quorum| quorum.is_forced() || (self.believed_running && quorum.holds(now));
        self.is_incumbent |= quorum.is_some_and(has_begun);
        let is_movable = !base.is_paused() && !base.is_handing_over;
        if is_movable
            && let Some(quorum) = quorum
            && let Some(give_up) = self.why_withdraw(base, quorum).or_else(|| why_leave_network(base, quorum))
        {
            return Some(give_up);
        }
        self.start_if_allowed(now, base, quorum)
    }

    /// A node that got the role without an election takes the eligibility test before its first `start`.
    fn why_withdraw(&self, base: &RoleShared, quorum: &Quorum) -> Option<GiveUpReason> {
        // A copy of replicated data can change at any time, so it is tested again and again.
        if let Some(why) = &base.host.copy.bar {
            return Some(GiveUpReason::Ineligible(why.clone()));
        }
        // A holder that was asked for the lease and keeps running has declined, and the test may be long ago.
        let has_passed = base.has_passed_test && quorum.last_primary_reply().is_none();
        if self.is_incumbent || has_passed || !self.wants_start {
            return None;
        }
        base.eligibility().objection(|| quorum.has_alternative()).map(|why| GiveUpReason::Ineligible(why.to_string()))
    }

    /// How long the script could not be started, if that has lasted too long. The resource may have died in the
    /// meantime, and no other node can start it while this one holds the lease.
    fn script_failed_too_long(&self, now: Instant, base: &RoleShared) -> Option<Duration> {
        let grace = (base.heartbeat() * base.resource.attempts).max(MIN_SCRIPT_FAILURE_GRACE);
        // Require a failure since a standby became ready: a script that was missing on all nodes may be back here too.
        let (since, _) =
            self.spawn_failures.filter(|(_, last)| self.standby_since.is_some_and(|standby| standby <= *last))?;
        let silence = now.since(since);
        // `stop` cannot be started either, so the lease would stay here unless this host is turned off.
        let can_leave = !base.is_unstopped || base.resource.on_stop_failure != StopFailure::Log;
        (can_leave && self.legacy.is_none() && !base.is_paused() && silence >= grace).then_some(silence)
    }

    /// Stops a resource that runs here without the lease, whoever started it, because it may be running elsewhere too.
    fn stop_without_lease(&mut self, now: Instant, base: &mut RoleShared, quorum: Option<&Quorum>) {
        let is_permitted = quorum.is_none() || base.worker.permit().is_some();
        if is_permitted || base.state == State::Stopped {
            base.must_stop = false;
        }
        // Other nodes wait for this one, even if only some of the resource is left.
        let is_left = base.is_unstopped && base.has_status() && !base.is_busy() && !base.is_paused();
        let awaits_first_lease = base.host.was_found_running && !self.is_incumbent;
        let is_early = self.unleased_stop_at.is_some_and(|last| now.since(last) < base.heartbeat());
        if is_permitted
            || is_early
            || awaits_first_lease
            || is_disabled(Rule::KeepUntil)
            || !(self.believed_running || is_left)
            || base.has_hook(Hook::Stop)
        {
            return;
        }
        self.unleased_stop_at = Some(now);
        self.wants_start = false;
        // An earlier role machine ran the resource under a lease that may expire at any moment.
        if base.must_stop {
            base.worker.send(WorkerCommand::SetUrgent);
        }
        base.event(Event::RunsWithoutLease);
        base.stop_now("it runs without the lease");
    }

    pub(crate) fn on_finished(&mut self, now: Instant, base: &mut RoleShared, finished: &FinishedHook) {
        match finished.hook {
            Hook::Start => {
                (self.just_started, self.unconfirmed_start) = (true, Some(now - finished.took));
                self.believed_running = finished.outcome.is_success();
                self.may_run_partly = !self.believed_running;
                base.run_hook(Hook::Status, "start has ended");
            }
            Hook::Stop | Hook::Kill => {
                let stopped = finished.outcome.is_success();
                (self.believed_running, self.may_run_partly) = (false, false);
                base.set_state(if stopped { State::Stopped } else { State::Failed });
                if !stopped {
                    base.event(Event::MayStillRun);
                }
                base.run_hook(Hook::Status, "stop has ended");
            }
            Hook::Status if finished.outcome.failed_to_spawn() && (self.believed_running || self.resumed_lease) => {
                self.on_spawn_failure(now, base)
            }
            Hook::Status => {
                // Only an exit code counts here: a `status` that times out indicates a problem of the host, not of the
                // resource.
                let is_answer = matches!(finished.outcome, HookOutcome::Ended(Exit::Code(_)));
                let answer = state_from_status(&finished.outcome);
                // A network manager removes addresses when it restarts. Only a failure to add them again counts.
                let has_exited = is_answer && answer != State::Run && !base.failures.remains.lacks_only_addresses;
                if has_exited && self.believed_running && !self.just_started && !base.is_paused() {
                    self.exits.add(now);
                    self.has_just_exited = true;
                }
                if is_answer && answer != State::Run && base.state == State::Run {
                    log_failed_part(base);
                }
                self.on_status(base, answer);
            }
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {}
        }
    }

    fn on_status(&mut self, base: &mut RoleShared, answer: State) {
        let just_started = core::mem::take(&mut self.just_started);
        (self.spawn_failures, self.resumed_lease) = (None, false);
        self.believed_running = answer == State::Run;
        if answer == State::Run {
            (base.attempts, self.retry_at, self.may_run_partly) = (0, None, false);
            base.is_unstopped |= base.worker.permit().is_some();
            self.confirm_start(base);
            base.start_monitor(true);
        } else if !just_started {
            // After a failed stop, an inconclusive `status` leaves the state failed, because the resource may still
            // run.
            if base.state != State::Failed || answer == State::Stopped {
                base.set_state(answer);
            }
        }
        self.wants_start = answer != State::Run && !just_started;
    }

    /// Sets the state of a resource whose `status` says that it runs. After a start, it is starting until its checks pass.
    /// A system container is starting during each of its boots.
    fn confirm_start(&mut self, base: &mut RoleShared) {
        if !base.awaits_checks {
            self.unconfirmed_start = None;
        }
        base.set_state(if self.unconfirmed_start.is_some() || base.failures.boots {
            State::Starting
        } else {
            State::Run
        });
    }

    /// Whether the last `start` or `status` found the resource running, so that its checks can be run.
    pub(crate) const fn has_parts_up(&self) -> bool {
        self.believed_running
    }

    pub(crate) const fn unconfirmed_start(&self) -> Option<Instant> {
        self.unconfirmed_start
    }

    /// The number of recent unexpected exits, if the resource is in a crash loop. It counts as recovered once it has
    /// stayed up for `CRASH_LOOP_WINDOW` / `CRASH_LOOP_EXITS`.
    pub(crate) fn crash_loop_exits(&self, now: Instant) -> Option<u32> {
        let stays_up = self.exits.count_within(now, CRASH_LOOP_WINDOW / CRASH_LOOP_EXITS) == 0;
        Some(self.exits.count_within(now, CRASH_LOOP_WINDOW)).filter(|times| *times >= CRASH_LOOP_EXITS && !stays_up)
    }

    pub(crate) fn has_recovered(&self, now: Instant, base: &RoleShared) -> bool {
        base.state == State::Run && !self.has_just_exited(now)
    }

    pub(crate) fn has_just_exited(&self, now: Instant) -> bool {
        self.exits.count_within(now, RECOVERY_TIME) > 0
    }

    /// Leaves the resource as it is when the script cannot be started, for example because the host is out of processes
    /// or the file is missing. That says nothing about the resource, so it keeps running until the problem has lasted
    /// too long ([`script_failed_too_long`](Self::script_failed_too_long)).
    fn on_spawn_failure(&mut self, now: Instant, base: &mut RoleShared) {
        self.just_started = false;
        self.wants_start = false;
        self.spawn_failures = Some((self.spawn_failures.map_or(now, |(since, _)| since), now));
        if base.state != State::Unknown {
            base.event(Event::LeftAlone);
            base.set_state(State::Unknown);
        }
    }

    /// Handles an event of a connection to a legacy node.
    pub(crate) fn on_legacy_session(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        session: SessionId,
        event: SessionEvent,
    ) {
        let Some(legacy) = &mut self.legacy else { return };
        let is_answer = matches!(event, SessionEvent::LegacyReply { .. });
        if let Some(better) = legacy.on_link(now, base, session, event) {
            self.outranked = Some(better);
        }
        if is_answer {
            self.stop_if_remote_runs(base);
        }
    }

    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared, before: &Resource) {
        if let Some(legacy) = &mut self.legacy {
            legacy.reconfigure(now, base, before);
        }
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
    }

    fn beat(&mut self, now: Instant, base: &mut RoleShared) {
        if let Some(legacy) = &mut self.legacy {
            legacy.on_heartbeat(now, base, true);
        }
        let skips_status = (self.is_steady() && base.monitor.skips_status(now)) || base.backoff.skips_status(now);
        if !skips_status && !base.is_busy() {
            base.run_hook(Hook::Status, "heartbeat");
        }
        self.stop_if_remote_runs(base);
    }

    fn stop_if_remote_runs(&mut self, base: &mut RoleShared) {
        if !matches!(base.state, State::Run | State::Starting | State::Failed) || base.has_hook(Hook::Stop) {
            return;
        }
        // Ignore a remote that is only stopping: its `status` may just have been inconclusive, which is no reason to
        // stop a healthy resource here.
        if let Some((remote, state)) = self.legacy.as_ref().and_then(Secondaries::find_running) {
            base.event(Event::RemoteRunsToo { remote: remote.clone(), state });
            self.wants_start = false;
            self.just_started = false;
            base.stop_now(format!("{remote} reports {state}"));
        }
    }

    fn start_if_allowed(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        quorum: Option<&Quorum>,
    ) -> Option<GiveUpReason> {
        if let Some(give_up) = self.check_crash_loop(now, base, quorum) {
            return Some(give_up);
        }
        self.track_running_peers(now, base, quorum);
        let decision = self.may_start(now, base, quorum);
        let wait = match &decision {
            StartDecision::NotNeeded => return None,
            StartDecision::Waits(why) => Some(why.clone()),
            StartDecision::Yes | StartDecision::TooManyAttempts(_) => None,
        };
        if let Some(why) = &wait
            && !base.is_paused()
            && self.may_run_partly
        {
            self.may_run_partly = false;
            // Stop what the failed start has left, because another node may run the resource during the wait.
            base.stop_now(format!("its start has failed, and another one waits: {why}"));
        }
        self.log_wait(now, base, wait);
        match decision {
            StartDecision::NotNeeded | StartDecision::Waits(_) => return None,
            // No other node would do better, and the cause of the failure may disappear at any moment, so keep trying
            // here.
            StartDecision::TooManyAttempts(attempts)
                if quorum
                    .is_some_and(|quorum| !self.may_move(now, base, base.failures.remains.has_service, quorum)) =>
            {
                if self.retry_at.is_some_and(|at| now < at) {
                    return None;
                }
                self.wants_start = false;
                if self.retry_at.replace(now + base.heartbeat().max(FAILED_START_RETRY_DELAY)).is_none() {
                    base.event(Event::StartsInVain { attempts });
                }
            }
            StartDecision::TooManyAttempts(attempts) => {
                self.wants_start = false;
                return Some(GiveUpReason::StartsFailed(attempts));
            }
            StartDecision::Yes => self.wants_start = false,
        }
        let limit = base.resource.attempts;
        base.attempts = (base.attempts + 1).min(limit);
        let attempt = base.attempts;
        base.event(Event::Starting { attempt, of: limit });
        self.is_incumbent = true;
        base.set_state(State::Starting);
        base.run_hook(Hook::Start, format!("attempt {attempt} of {limit}"));
        None
    }

    /// Whether another node should try a resource that keeps failing here. `has_service`: some of it still serves.
    fn may_move(&self, now: Instant, base: &RoleShared, has_service: bool, quorum: &Quorum) -> bool {
        let exec = &base.resource.exec;
        quorum.has_standby()
            && (!has_application(exec) || self.failed_peers.allows_move(now, has_service, exec.has_machine(), quorum))
    }

    /// A peer on which the resource has failed too, if it fails here and stays for that reason.
    pub(crate) fn also_failed_on(&self, now: Instant, base: &RoleShared) -> Option<&str> {
        let keeps_exiting = self.crash_loop_exits(now).is_some() && !self.has_recovered(now, base);
        let fails_here = self.retry_at.is_some() || keeps_exiting;
        if fails_here && has_application(&base.resource.exec) { self.failed_peers.first() } else { None }
    }

    /// Gives up the role in a crash loop if a standby is ready, and otherwise logs it. A resource that is always
    /// restarted looks healthy to an occasional observer, and may do better on another node.
    fn check_crash_loop(
        &mut self,
        now: Instant,
        base: &mut RoleShared,
        quorum: Option<&Quorum>,
    ) -> Option<GiveUpReason> {
        let times = self.crash_loop_exits(now)?;
        if !self.has_just_exited {
            return None;
        }
        self.has_just_exited = false;
        // The other containers of a stack keep serving when one exits.
        let has_service = base.failures.remains.has_service || base.resource.exec.has_stack();
        if quorum.is_some_and(|quorum| self.may_move(now, base, has_service, quorum)) {
            return Some(GiveUpReason::EndsOften { times, within: CRASH_LOOP_WINDOW });
        }
        if self.crash_loop_logged_at.is_none_or(|logged| now.since(logged) >= CRASH_LOOP_WINDOW) {
            self.crash_loop_logged_at = Some(now);
            base.event(Event::EndsOften { times, within: CRASH_LOOP_WINDOW });
        }
        None
    }

    /// Logs why the start is delayed, once the same reason has lasted half a heartbeat. Replies arrive one by one, so
    /// the reason changes quickly at first.
    fn log_wait(&mut self, now: Instant, base: &mut RoleShared, wait: Option<String>) {
        if self.wait.as_ref().map(|wait| &wait.why) != wait.as_ref() {
            self.wait = wait.map(|why| StartWait { why, since: now, is_logged: false });
        }
        if let Some(wait) = &mut self.wait
            && !wait.is_logged
            && now.since(wait.since) >= base.heartbeat() / 2
        {
            wait.is_logged = true;
            base.event(Event::StartWaits { why: wait.why.clone() });
        }
    }

    /// Decides whether to start the resource now.
    fn may_start(&self, now: Instant, base: &RoleShared, quorum: Option<&Quorum>) -> StartDecision {
        if !self.wants_start || base.is_busy() || base.is_handing_over {
            return StartDecision::NotNeeded;
        }
        let wait = match quorum {
            _ if base.is_paused() => Some(base.pause.without_end().to_string()),
            None => self.legacy.as_ref().and_then(|legacy| legacy.why_not_start(now, base)),
            Some(quorum) if !base.worker.may_start(now) => Some(quorum.why_no_lease(None)),
            Some(_) if base.host.awaits_requirements && !self.is_incumbent => {
                Some("a requirement has not been tested yet".to_string())
            }
            Some(quorum) => base.host.copy.wait.clone().or_else(|| self.why_wait_for_peer(now, base, quorum)),
        };
        match wait {
            Some(why) => StartDecision::Waits(why),
            None if base.attempts >= base.resource.attempts => StartDecision::TooManyAttempts(base.attempts),
            None => StartDecision::Yes,
        }
    }

    /// Records since when peers have reported that the resource may run there although the lease is held here, so that
    /// all start attempts share one deadline.
    fn track_running_peers(&mut self, now: Instant, base: &RoleShared, quorum: Option<&Quorum>) {
        let peer_may_run =
            !base.is_paused() && quorum.is_some_and(|quorum| quorum.holds(now) && quorum.running_peer().is_some());
        self.peer_wait_since = peer_may_run.then(|| self.peer_wait_since.unwrap_or(now));
    }

    /// The reason to delay the start if a peer reports that the resource may run there. The lease is held here, so that
    /// peer must stop it within a bounded time. A peer that reports "stopping" for longer has another problem, and no
    /// longer delays the start. Only two peers are waited for indefinitely: a former primary that has not stopped the
    /// resource, and a primary that runs it because an operator has forced it.
    fn why_wait_for_peer(&self, now: Instant, base: &RoleShared, quorum: &Quorum) -> Option<String> {
        if let Some(node) = quorum.unstopped_peer().or(quorum.found_running_peer())
            && !quorum.is_forced()
        {
            return Some(format!("{node} has not stopped it yet"));
        }
        let (remote, role, state) = quorum.running_peer()?;
        // The peer notices at its next heartbeat, and then runs a clean `stop` for the resource that has no lease.
        let grace = base.peer_stop_timeout(base.heartbeat() + base.resource.stop_timeout);
        let is_within_grace = self.peer_wait_since.is_none_or(|since| now.since(since) < grace);
        (is_within_grace || (role, state) == (Role::Primary, State::Run)).then(|| format!("{remote} reports {state}"))
    }

    /// The reason why the start was delayed at the last decision.
    pub(crate) fn wait_reason(&self) -> Option<&str> {
        match &self.wait {
            Some(wait) if self.wants_start => Some(wait.why.as_str()),
            _ => None,
        }
    }
}

/// Whether the resource has units, processes or containers. Anything else, such as a script or a database alone, fails
/// as a whole, and is tried on each node in turn.
fn has_application(exec: &Program) -> bool {
    let is_application = |part: &Part| part.properties().is_killable && !part.is_address() && !part.is_replicated();
    matches!(exec, Program::Parts(parts) if parts.iter().any(is_application))
}

/// Records which part has ended the run of the resource.
fn log_failed_part(base: &mut RoleShared) {
    let part = base.failures.last_exit.as_ref().and_then(|exit| exit.failed_part(&base.resource.exec));
    let part = part.map(crate::hooks::failures::public_name);
    if base.failures.remains.lacks_only_addresses {
        base.event(Event::AddressLost);
    } else if let Some(part) = part {
        base.event(Event::PartFailed { part });
    }
}

/// Clients cannot reach this primary, and could reach an eligible standby or a peer that has taken the addresses.
fn why_leave_network(base: &RoleShared, quorum: &Quorum) -> Option<GiveUpReason> {
    if let Some(unmet) = &base.host.requirement
        && quorum.may_have_rival()
    {
        return Some(GiveUpReason::Ineligible(unmet.to_string()));
    }
    let why = base.host.network.as_ref()?;
    let is_better = |heard: &HeartbeatReply| is_eligible_peer(heard) && heard.readiness.reaches_network;
    quorum.replies().any(|(_, heard)| is_better(heard)).then(|| GiveUpReason::NetworkLost(why.clone()))
}

/// The minimum delay between further starts once all attempts have failed, so that retries do not push the first
/// failure out of the history.
const FAILED_START_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Crash loop: this many unexpected exits within `CRASH_LOOP_WINDOW`. The primary then gives up if a standby is ready.
const CRASH_LOOP_EXITS: u32 = 5;
/// After this time without an exit, a crash loop is only a warning. A service that fails at its start exits sooner.
const RECOVERY_TIME: Duration = Duration::from_secs(20);
/// The period in which unexpected exits count towards a crash loop.
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(10 * 60);

/// The minimum time for which a primary continues when its script cannot be started. A host may be out of processes for
/// a moment, and a file may be missing while it is replaced.
const MIN_SCRIPT_FAILURE_GRACE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;

#[cfg(test)]
mod lease_tests;
