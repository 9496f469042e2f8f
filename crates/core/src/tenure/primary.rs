//! The primary role: when to start the resource, when to stop it, and when to give up the role.
//!
//! The primary runs `status` at every heartbeat. It starts the resource only with the lease (except in legacy mode,
//! which has none), and only if no reachable node runs it. It gives up the role if starting keeps failing and another
//! node could take over, or if there is a better primary.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::complaints::Complaints;
use crate::config::{Address, Resource};
use crate::eligibility::is_eligible_peer;
use crate::event::{Event, GiveUp};
use crate::guardian::words::Command;
use crate::hooks::{Exit, Finished, Hook, Outcome};
use crate::lease::FOR_EVER;
use crate::lease::rules::{Rule, is_off};
use crate::originals::secondaries::Secondaries;
use crate::tenure::assignment::LeasePart;
use crate::tenure::base::{Base, answer_of};
use crate::tenure::members::Members;
use crate::tenure::session::RemoteReport;
use crate::tenure::session::SessionEvent;
use crate::tenure::session::SessionId;
use crate::time::{Duration, Instant, next_beat};
use crate::types::{Role, State};
use crate::wire::peer::Heard;

#[derive(Debug, Default)]
pub(crate) struct Primary {
    next_heartbeat: Instant,
    /// The other nodes in legacy mode. In lease mode, [`Members`] manages them.
    originals: Option<Secondaries>,
    /// The last `status` did not find the resource running, so it is to be started as soon as that is allowed.
    wants_start: bool,
    /// The last result of `start` or `status` means that the resource runs.
    believed_running: bool,
    /// An earlier role machine held the lease, and `status` has not answered since.
    is_heir: bool,
    /// It has run or started the resource, or was forced to: the eligibility test no longer applies.
    is_incumbent: bool,
    /// The times at which the resource exited unexpectedly.
    ends: Complaints,
    /// The resource has just exited unexpectedly.
    has_ended: bool,
    /// When a crash loop was last logged.
    told_ends: Option<Instant>,
    /// When to try the next start. Set, and logged, once all attempts have failed and no other node can take over.
    tries_again_at: Option<Instant>,
    /// `start` has finished, and the `status` that directly follows it has not. That `status` does not lead to another
    /// attempt.
    just_started: bool,
    /// The last `start` has failed, so the resource may be partly running.
    runs_in_part: bool,
    /// Lease mode: when a stop was last ordered because the resource runs without the lease.
    stopped_without: Option<Instant>,
    /// The first and the last time that `status` could not be started, while the resource was last known to be running.
    unasked: Option<(Instant, Instant)>,
    /// Since when another node has been ready to take over.
    standby_since: Option<Instant>,
    /// Since when the start has been waiting because a peer reports that the resource may be running there.
    waits_for_others: Option<Instant>,
    wait: Option<Wait>,
    outranked: Option<GiveUp>,
}

/// The reason why the start is delayed.
#[derive(Debug)]
struct Wait {
    why: String,
    since: Instant,
    /// The reason has been logged.
    is_told: bool,
}

/// The decision whether to start the resource now.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MayStart {
    /// No start is wanted now: the resource runs, or a pending hook or handover must finish first.
    NotAsked,
    /// The start must wait, for this reason.
    Waits(String),
    /// All allowed start attempts have been used.
    TooManyAttempts(u32),
    Yes,
}

impl Primary {
    /// `replaces` is the legacy node whose failure made this node primary.
    pub(crate) fn new(now: Instant, base: &Base, replaces: Option<&Address>, lease: Option<&LeasePart>) -> Self {
        Self {
            next_heartbeat: now,
            originals: lease.is_none().then(|| Secondaries::new(now, &base.resource, replaces)),
            believed_running: base.state == State::Run,
            is_heir: lease.is_some_and(|part| part.keep_until.is_some()),
            is_incumbent: lease.is_some_and(|part| part.keep_until.is_some() || part.force),
            ..Self::default()
        }
    }

    /// Records that this node must give up its role to another primary.
    pub(crate) fn outranked_by(&mut self, give_up: GiveUp) {
        self.outranked = Some(give_up);
    }

    /// Whether the next heartbeat has only the regular work to do.
    pub(crate) const fn is_calm(&self) -> bool {
        self.believed_running && !self.wants_start && !self.just_started && self.outranked.is_none()
    }

    /// Sets the time of the next heartbeat, on leaving the steady path.
    pub(crate) const fn wake(&mut self, at: Instant) {
        self.next_heartbeat = at;
    }

    pub(crate) fn next_deadline(&self, base: &Base) -> Instant {
        let alone = self.originals.as_ref().and_then(|originals| originals.alone_at(&base.resource));
        self.next_touch(base).min(alone.unwrap_or(FOR_EVER))
    }

    /// When [`stay_in_touch`](Self::stay_in_touch) must be called next.
    pub(crate) fn next_touch(&self, base: &Base) -> Instant {
        let answer = self.originals.as_ref().and_then(|originals| originals.next_answer(&base.resource));
        self.next_heartbeat.min(answer.unwrap_or(FOR_EVER))
    }

    /// Keeps sending heartbeats to legacy nodes during the final stop. Without them, a legacy node might take over
    /// before the resource has stopped.
    pub(crate) fn stay_in_touch(&mut self, now: Instant, base: &mut Base) {
        let is_due = now >= self.next_heartbeat;
        if is_due {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
        }
        if let Some(originals) = &mut self.originals {
            originals.drop_silent(now, base);
            if is_due {
                originals.beat(now, base, false);
            }
        }
    }

    /// The other nodes in legacy mode.
    pub(crate) const fn originals(&mut self) -> Option<&mut Secondaries> {
        self.originals.as_mut()
    }

    pub(crate) fn remotes(&self) -> Vec<RemoteReport> {
        self.originals.as_ref().map_or_else(Vec::new, Secondaries::reports)
    }

    /// Legacy mode: checks whether this node has been out of contact for too long. (A lease covers that by itself.)
    /// This runs before any input is handled, because input is outdated after this process was frozen.
    pub(crate) fn look_at_the_clock(&mut self, now: Instant, base: &Base) -> Option<GiveUp> {
        self.originals.as_mut()?.look_at_the_clock(now, &base.resource)
    }

    /// Does what is due: the next `status`, a delayed start, or the stop of a resource without the lease. Returns a
    /// reason if the role must be given up.
    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut Base, members: Option<&Members>) -> Option<GiveUp> {
        if let Some(originals) = &mut self.originals {
            originals.mind_beginning(now, &base.resource);
        }
        if base.is_paused() {
            self.outranked = None;
        }
        if let Some(give_up) = self.outranked.take().or_else(|| self.look_at_the_clock(now, base)) {
            return Some(give_up);
        }
        if let Some(originals) = &mut self.originals {
            originals.drop_silent(now, base);
        }
        if now >= self.next_heartbeat {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, base.heartbeat());
            self.beat(now, base);
        }
        // Giving up helps only if another node would start the resource.
        let has_standby = members.is_none_or(Members::has_standby);
        self.standby_since = has_standby.then(|| self.standby_since.unwrap_or(now));
        if let Some(silence) = self.is_helpless(now, base) {
            return Some(GiveUp::ScriptFails(silence));
        }
        self.stop_without_lease(now, base, members);
        let has_begun = |members: &Members| members.is_forced() || (self.believed_running && members.holds(now));
        self.is_incumbent |= members.is_some_and(has_begun);
        let movable = members.filter(|_| !base.is_paused() && !base.hands_over);
        let give_up =
            movable.and_then(|members| self.why_withdraw(base, members).or_else(|| why_leave_network(base, members)));
        give_up.or_else(|| self.start_if_allowed(now, base, members))
    }

    /// A node that got the role without an election takes the eligibility test before its first `start`.
    fn why_withdraw(&self, base: &Base, members: &Members) -> Option<GiveUp> {
        // A holder that was asked for the lease and keeps running has declined, and the test may be long ago.
        let has_passed = base.has_passed_test && members.primary_answered().is_none();
        if self.is_incumbent || has_passed || !self.wants_start {
            return None;
        }
        base.eligibility().veto(|| members.has_alternative()).map(|why| GiveUp::Ineligible(why.to_string()))
    }

    /// How long the script could not be started, if that has lasted too long. The resource may have died in the
    /// meantime, and no other node can start it while this one holds the lease.
    fn is_helpless(&self, now: Instant, base: &Base) -> Option<Duration> {
        let patience = (base.heartbeat() * base.resource.attempts).max(MIN_SCRIPT_PATIENCE);
        // Require a failure since a standby became ready: a script that was missing on all nodes may be back here too.
        let (since, _) = self.unasked.filter(|(_, last)| self.standby_since.is_some_and(|standby| standby <= *last))?;
        let silence = now.since(since);
        (self.originals.is_none() && !base.is_paused() && silence >= patience).then_some(silence)
    }

    /// Stops a resource that runs here without the lease, whoever started it, because it may be running elsewhere too.
    fn stop_without_lease(&mut self, now: Instant, base: &mut Base, members: Option<&Members>) {
        let is_let = members.is_none() || base.ward.permit().is_some();
        if is_let || base.state == State::Stopped {
            base.must_stop = false;
        }
        let is_early = self.stopped_without.is_some_and(|last| now.since(last) < base.heartbeat());
        if is_let || is_early || is_off(Rule::KeepUntil) || !self.believed_running || base.is_calling(Hook::Stop) {
            return;
        }
        self.stopped_without = Some(now);
        self.wants_start = false;
        // An earlier role machine ran the resource under a lease that may expire at any moment.
        if base.must_stop {
            base.ward.tell(Command::Hurry);
        }
        base.event(Event::RunsWithoutLease);
        base.stop_now("it runs without the lease");
    }

    pub(crate) fn on_finished(&mut self, now: Instant, base: &mut Base, finished: &Finished) {
        match finished.hook {
            Hook::Start => {
                self.just_started = true;
                self.believed_running = finished.outcome.is_success();
                self.runs_in_part = !self.believed_running;
                base.call(Hook::Status, "start has ended");
            }
            Hook::Stop | Hook::Kill => {
                let stopped = finished.outcome.is_success();
                (self.believed_running, self.runs_in_part) = (false, false);
                base.set_state(if stopped { State::Stopped } else { State::Failed });
                if !stopped {
                    base.event(Event::MayStillRun);
                }
                base.call(Hook::Status, "stop has ended");
            }
            Hook::Status if finished.outcome.is_unasked() && (self.believed_running || self.is_heir) => {
                self.leave_alone(now, base)
            }
            Hook::Status => {
                // Only an exit code counts here: a `status` that times out indicates a problem of the host, not of the
                // resource.
                let is_answer = matches!(finished.outcome, Outcome::Ended(Exit::Code(_)));
                let answer = answer_of(&finished.outcome);
                if is_answer && answer != State::Run && self.believed_running && !self.just_started && !base.is_paused()
                {
                    self.ends.add(now);
                    self.has_ended = true;
                }
                self.on_status(base, answer);
            }
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {}
        }
    }

    fn on_status(&mut self, base: &mut Base, answer: State) {
        let just_started = core::mem::take(&mut self.just_started);
        (self.unasked, self.is_heir) = (None, false);
        self.believed_running = answer == State::Run;
        if answer == State::Run {
            (base.attempts, self.tries_again_at, self.runs_in_part) = (0, None, false);
            base.set_state(State::Run);
            base.watch(true);
        } else if !just_started {
            // After a failed stop, an inconclusive `status` leaves the state failed, because the resource may still
            // run.
            if base.state != State::Failed || answer == State::Stopped {
                base.set_state(answer);
            }
        }
        self.wants_start = answer != State::Run && !just_started;
    }

    /// The number of recent unexpected exits, if the resource is in a crash loop. It counts as recovered once it has
    /// stayed up for `OFTEN_WITHIN` / `OFTEN`.
    pub(crate) fn ended_often(&self, now: Instant) -> Option<u32> {
        let stays_up = self.ends.within(now, OFTEN_WITHIN / OFTEN) == 0;
        Some(self.ends.within(now, OFTEN_WITHIN)).filter(|times| *times >= OFTEN && !stays_up)
    }

    /// Leaves the resource as it is when the script cannot be started, for example because the host is out of processes
    /// or the file is missing. That says nothing about the resource, so it keeps running until the problem has lasted
    /// too long ([`is_helpless`](Self::is_helpless)).
    fn leave_alone(&mut self, now: Instant, base: &mut Base) {
        self.just_started = false;
        self.wants_start = false;
        self.unasked = Some((self.unasked.map_or(now, |(since, _)| since), now));
        if base.state != State::Unknown {
            base.event(Event::LeftAlone);
            base.set_state(State::Unknown);
        }
    }

    /// Handles an event of a connection to a legacy node.
    pub(crate) fn on_link(&mut self, now: Instant, base: &mut Base, link: SessionId, event: SessionEvent) {
        let Some(originals) = &mut self.originals else { return };
        let is_answer = matches!(event, SessionEvent::Answer { .. });
        if let Some(better) = originals.on_link(now, base, link, event) {
            self.outranked = Some(better);
        }
        if is_answer {
            self.stop_if_remote_runs(base);
        }
    }

    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut Base, before: &Resource) {
        if let Some(originals) = &mut self.originals {
            originals.reconfigure(now, base, before);
        }
        self.next_heartbeat = self.next_heartbeat.min(now + base.heartbeat());
    }

    fn beat(&mut self, now: Instant, base: &mut Base) {
        if let Some(originals) = &mut self.originals {
            originals.beat(now, base, true);
        }
        let is_spared = (self.is_calm() && base.watch.spares_status(now)) || base.spacing.spares_status(now);
        if !is_spared && !base.is_busy() {
            base.call(Hook::Status, "heartbeat");
        }
        self.stop_if_remote_runs(base);
    }

    fn stop_if_remote_runs(&mut self, base: &mut Base) {
        if !matches!(base.state, State::Run | State::Starting | State::Failed) || base.is_calling(Hook::Stop) {
            return;
        }
        // Ignore a remote that is only stopping: its `status` may just have been inconclusive, which is no reason to
        // stop a healthy resource here.
        if let Some((remote, state)) = self.originals.as_ref().and_then(Secondaries::that_runs) {
            base.event(Event::RemoteRunsToo { remote: remote.clone(), state });
            self.wants_start = false;
            self.just_started = false;
            base.stop_now(format!("{remote} reports {state}"));
        }
    }

    fn start_if_allowed(&mut self, now: Instant, base: &mut Base, members: Option<&Members>) -> Option<GiveUp> {
        if let Some(give_up) = self.mind_ends(now, base, members) {
            return Some(give_up);
        }
        self.mind_others(now, base, members);
        let verdict = self.may_start(now, base, members);
        let wait = match &verdict {
            MayStart::NotAsked => return None,
            MayStart::Waits(why) => Some(why.clone()),
            MayStart::Yes | MayStart::TooManyAttempts(_) => None,
        };
        if let Some(why) = wait.as_ref().filter(|_| !base.is_paused() && core::mem::take(&mut self.runs_in_part)) {
            // Stop what the failed start has left, because another node may run the resource during the wait.
            base.stop_now(format!("its start has failed, and another one waits: {why}"));
        }
        self.tell_wait(now, base, wait);
        match verdict {
            MayStart::NotAsked | MayStart::Waits(_) => return None,
            // No other node can take over, and the cause of the failure may disappear at any moment, so keep trying
            // here.
            MayStart::TooManyAttempts(attempts) if members.is_some_and(|members| !members.has_standby()) => {
                if self.tries_again_at.is_some_and(|at| now < at) {
                    return None;
                }
                self.wants_start = false;
                if self.tries_again_at.replace(now + base.heartbeat().max(VAIN_PAUSE)).is_none() {
                    base.event(Event::StartsInVain { attempts });
                }
            }
            MayStart::TooManyAttempts(attempts) => {
                self.wants_start = false;
                return Some(GiveUp::StartsFailed(attempts));
            }
            MayStart::Yes => self.wants_start = false,
        }
        let limit = base.resource.attempts;
        base.attempts = (base.attempts + 1).min(limit);
        let attempt = base.attempts;
        base.event(Event::Starting { attempt, of: limit });
        self.is_incumbent = true;
        base.set_state(State::Starting);
        base.call(Hook::Start, format!("attempt {attempt} of {limit}"));
        None
    }

    /// Gives up the role in a crash loop if a standby is ready, and otherwise logs it. A resource that is always
    /// restarted looks healthy to an occasional observer, and may do better on another node.
    fn mind_ends(&mut self, now: Instant, base: &mut Base, members: Option<&Members>) -> Option<GiveUp> {
        let times = self.ended_often(now).filter(|_| core::mem::take(&mut self.has_ended))?;
        if members.is_some_and(Members::has_standby) {
            return Some(GiveUp::EndsOften { times, within: OFTEN_WITHIN });
        }
        if self.told_ends.is_none_or(|told| now.since(told) >= OFTEN_WITHIN) {
            self.told_ends = Some(now);
            base.event(Event::EndsOften { times, within: OFTEN_WITHIN });
        }
        None
    }

    /// Logs why the start is delayed, once the same reason has lasted half a heartbeat. Replies arrive one by one, so
    /// the reason changes quickly at first.
    fn tell_wait(&mut self, now: Instant, base: &mut Base, wait: Option<String>) {
        if self.wait.as_ref().map(|wait| &wait.why) != wait.as_ref() {
            self.wait = wait.map(|why| Wait { why, since: now, is_told: false });
        }
        if let Some(wait) = &mut self.wait
            && !wait.is_told
            && now.since(wait.since) >= base.heartbeat() / 2
        {
            wait.is_told = true;
            base.event(Event::StartWaits { why: wait.why.clone() });
        }
    }

    /// Decides whether to start the resource now.
    fn may_start(&self, now: Instant, base: &Base, members: Option<&Members>) -> MayStart {
        if !self.wants_start || base.is_busy() || base.hands_over {
            return MayStart::NotAsked;
        }
        let wait = match members {
            _ if base.is_paused() => Some(base.flag.without_end().to_string()),
            None => self.originals.as_ref().and_then(|originals| originals.why_not_start(now, base)),
            Some(members) if !base.ward.may_start(now) => Some(members.why_no_lease(None)),
            Some(members) => self.others_may_run(now, base, members),
        };
        match wait {
            Some(why) => MayStart::Waits(why),
            None if base.attempts >= base.resource.attempts => MayStart::TooManyAttempts(base.attempts),
            None => MayStart::Yes,
        }
    }

    /// Records since when peers have reported that the resource may run there although the lease is held here, so that
    /// all start attempts share one deadline.
    fn mind_others(&mut self, now: Instant, base: &Base, members: Option<&Members>) {
        let says_so =
            !base.is_paused() && members.is_some_and(|members| members.holds(now) && members.that_runs().is_some());
        self.waits_for_others = says_so.then(|| self.waits_for_others.unwrap_or(now));
    }

    /// The reason to delay the start if a peer reports that the resource may run there. The lease is held here, so that
    /// peer must stop it within a bounded time. A peer that reports "stopping" for longer has another problem, and no
    /// longer delays the start. Only a primary that runs the resource is waited for indefinitely, because an operator
    /// has forced it.
    fn others_may_run(&self, now: Instant, base: &Base, members: &Members) -> Option<String> {
        let (remote, role, state) = members.that_runs()?;
        // The peer notices at its next heartbeat, and then runs a clean `stop` for the resource that has no lease.
        let patience = base.patience_with_others(base.heartbeat() + base.resource.stop_timeout);
        let is_patient = self.waits_for_others.is_none_or(|since| now.since(since) < patience);
        (is_patient || (role, state) == (Role::Primary, State::Run)).then(|| format!("{remote} reports {state}"))
    }

    /// The reason why the start was delayed at the last decision.
    pub(crate) fn waits_for(&self) -> Option<&str> {
        self.wait.as_ref().filter(|_| self.wants_start).map(|wait| wait.why.as_str())
    }
}

/// Clients cannot reach this primary, and could reach an eligible standby.
fn why_leave_network(base: &Base, members: &Members) -> Option<GiveUp> {
    let why = base.host.network.as_ref()?;
    let is_better = |heard: &Heard| is_eligible_peer(heard) && heard.unfit.reaches_network;
    members.answers().any(|(_, heard)| is_better(heard)).then(|| GiveUp::NetworkLost(why.clone()))
}

/// The minimum delay between further starts once all attempts have failed, so that retries do not push the first
/// failure out of the history.
const VAIN_PAUSE: Duration = Duration::from_secs(5);

/// Crash loop: this many unexpected exits within `OFTEN_WITHIN`. The primary then gives up if a standby is ready.
const OFTEN: u32 = 5;
/// The period in which unexpected exits count towards a crash loop.
const OFTEN_WITHIN: Duration = Duration::from_secs(10 * 60);

/// The minimum time for which a primary continues when its script cannot be started. A host may be out of processes for
/// a moment, and a file may be missing while it is replaced.
const MIN_SCRIPT_PATIENCE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;

#[cfg(test)]
mod lease_tests;
