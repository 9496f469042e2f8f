//! Pauses of one resource: who has begun them, what must be known of them after a restart, and what an operator hears. Among originals none is ever
//! known.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Context, Supervisor};
use crate::daemon::action::Action;
use crate::event::Event;
use crate::lease::voter::Bound;
use crate::lease::{FOR_EVER, Release};
use crate::pair::is_fenced_pair;
use crate::pause::{Flag, Pause, PauseRecord, Paused, TOO_LONG};
use crate::time::Instant;
use crate::timing::terms;
use crate::types::{Role, State};

/// What is known of the pause on disk.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// What is there, or on its way there.
    recorded: Option<(u64, PauseRecord)>,
    /// Why the last one is not there.
    failed: Option<String>,
    /// The last that is.
    done: u64,
    /// When it is told that the pause lasts long.
    pub(super) too_long_at: Option<Instant>,
}

impl Supervisor {
    /// The other node that may run it by votes that are kept, and so has to give up its name first: votes are counted by that name, and under another one it
    /// would get them anew.
    pub(crate) fn renames_first(&self, now: Instant) -> Option<&str> {
        // One that is heard to run it ends it when nobody renews its lease. One that is not would have been fenced; of two, the new name needs its vote.
        let is_unfenced = |bound: &Bound<'_>| {
            bound.kept
                && !is_fenced_pair(&self.settings)
                && self.peers.runs_on_now(now, &self.settings) != Some(bound.holder)
        };
        let holder = self.peers.bound(now).filter(|bound| self.is_paused() || is_unfenced(bound))?.holder;
        // A daemon that has started there with the new file has stopped it, and gives no votes back.
        let has_stopped = self.members().is_some_and(|lease| lease.is_refused_by(&self.settings, holder));
        (holder != self.peers.me() && !has_stopped).then_some(holder)
    }

    /// Whether the resource is paused.
    pub const fn is_paused(&self) -> bool {
        self.peers.pause().is_paused()
    }

    /// Whether it is paused, with the time that is left.
    pub(crate) fn pause_told(&self, now: Instant) -> Pause {
        self.peers.pause().told(now)
    }

    /// A primary, this node or another one, and how many votes are kept for it.
    pub(crate) fn kept_for(&self) -> Option<(&str, u32)> {
        let here = self.members().filter(|_| self.role == Role::Primary).map(|lease| (self.peers.me(), lease.kept()));
        here.or_else(|| self.peers.kept_for())
    }

    /// A majority keeps its votes for what runs here.
    pub(crate) fn runs_for_ever(&self) -> bool {
        self.lease_until == Some(FOR_EVER)
    }

    /// Whether this pause would end before one that somebody else has begun, who counts on that.
    pub(crate) fn cuts_pause_short(&self, now: Instant, new: &Paused) -> bool {
        let Pause { node, paused: Some(old), .. } = self.pause_told(now) else { return false };
        let is_others = (&*node, &old.by) != (self.peers.me(), &new.by);
        is_others && new.left.is_some_and(|new| old.left.is_none_or(|old| old > new))
    }

    /// An operator pauses the resource, or ends that.
    pub(crate) fn change_pause(&mut self, cx: &mut Context<'_>, paused: Option<Paused>) {
        let pause = self.peers.pause().pause().next(self.peers.me(), paused);
        self.adopt_pause(cx, pause, false);
    }

    /// Another node knows better.
    pub(crate) fn on_pause_heard(&mut self, cx: &mut Context<'_>, pause: Pause) {
        if !self.is_legacy() && pause.is_newer_than(self.peers.pause().pause()) {
            self.adopt_pause(cx, pause, false);
        }
    }

    pub(super) fn adopt_pause(&mut self, cx: &mut Context<'_>, pause: Pause, is_over: bool) {
        let was_paused = self.is_paused();
        let flag = Flag::new(cx.now, pause.clone());
        self.peers.set_pause(cx.now, &self.settings, flag);
        match (was_paused, &pause.paused) {
            (_, Some(_)) => self.event(cx, Event::Paused(pause.clone())),
            (true, None) if is_over => self.event(cx, Event::PauseEnded),
            (true, None) => self.event(cx, Event::Resumed { node: pause.node.clone() }),
            (false, None) => {}
        }
        self.notes.too_long_at = self.is_paused().then(|| cx.now + TOO_LONG);
        if was_paused && !self.is_paused() {
            // What was heard meanwhile was heard of a node that may have been stopped on purpose.
            self.complaints.clear();
        }
        self.record_pause(cx);
        self.attend(cx, |tenure| tenure.on_pause(pause));
        self.exchange_unless_paused(cx);
    }

    /// What must be known after a restart is written when it has changed: the pause, and while it lasts the role, and whether what runs may go on.
    pub(super) fn record_pause(&mut self, cx: &mut Context<'_>) {
        let pause = self.peers.pause().pause();
        if pause.version == 0 {
            return;
        }
        let resource = self.settings.name.clone();
        let outlives = |until| until == FOR_EVER || self.peers.pause().ends().is_some_and(|ends| until > ends);
        let kept = self.is_paused() && self.role == Role::Primary && self.lease_until.is_some_and(outlives);
        // After a pause the role is of no interest.
        let role = match self.role {
            _ if !self.is_paused() => Role::Init,
            _ if self.is_to_be_primary() => Role::Primary,
            role => role,
        };
        let runs = kept.then(|| self.started());
        let record = PauseRecord { resource, pause: pause.clone(), role, kept, runs };
        if self.notes.recorded.as_ref().is_some_and(|(_, recorded)| *recorded == record) {
            return;
        }
        let id = cx.new_id();
        self.notes.recorded = Some((id, record.clone()));
        self.notes.failed = None;
        let told = PauseRecord { pause: self.peers.pause().told(cx.now), ..record };
        cx.out.push(Action::RecordPause { id, record: told });
    }

    /// The resource has gone on without a daemon, and has left the configuration meanwhile: it is stopped, as after a reload.
    pub(crate) fn end_forgotten(&mut self, cx: &mut Context<'_>, found: PauseRecord) {
        if !self.is_legacy() {
            self.peers.set_pause(cx.now, &self.settings, Flag::new(cx.now, found.pause));
        }
        self.leave(cx, "the resource has left the configuration", false);
        self.ends.left_running = found.runs;
        match self.ends.left_running {
            Some(_) => {
                // So that a `stop` that fails is tried again.
                self.told = Role::Primary;
                self.start_worker(cx);
            }
            None => self.event(cx, Event::MayStillRun),
        }
    }

    /// The resource has left the configuration: if it comes back, an old pause shall not.
    pub(crate) fn forget_pause(&self, cx: &mut Context<'_>) {
        if self.peers.pause().pause().version > 0 {
            let record = PauseRecord::none(self.settings.name.clone());
            let id = cx.new_id();
            cx.out.push(Action::RecordPause { id, record });
        }
    }

    /// It is on disk, or why not.
    pub(crate) fn on_pause_recorded(&mut self, cx: &mut Context<'_>, id: u64, result: Result<(), String>) {
        if self.notes.recorded.as_ref().is_none_or(|(newest, _)| *newest != id) {
            return;
        }
        match result {
            Ok(()) => self.notes.done = id,
            Err(why) => {
                self.notes.failed = Some(why.clone());
                self.event(cx, Event::PauseNotRecorded { why });
            }
        }
    }

    /// What depends on the time.
    pub(super) fn mind_pause(&mut self, cx: &mut Context<'_>) {
        if self.peers.pause().ends().is_some_and(|ends| cx.now >= ends) {
            let pause = self.peers.pause().pause().next(self.peers.me(), None);
            self.adopt_pause(cx, pause, true);
        }
        if self.notes.too_long_at.is_some_and(|at| cx.now >= at) {
            self.notes.too_long_at = Some(cx.now + TOO_LONG);
            self.event(cx, Event::PausedTooLong(self.peers.pause().told(cx.now)));
        }
    }

    /// A secondary whose resource does not run has no use for the vote that this node keeps for itself since it was primary, nor for one that
    /// a later lease has outdated. If it wants the lease, it needs that vote anew.
    pub(super) fn give_back_kept(&mut self, cx: &mut Context<'_>) {
        let is_idle = self.state() == Some(State::Stopped) && self.members().is_some_and(|members| members.is_idle());
        let is_settled = self.role == Role::Secondary && self.running().is_some();
        if self.is_paused() || !is_idle || !is_settled {
            return;
        }
        let kept = self.peers.kept_for_me(cx.now, terms(&self.settings).hold());
        // Of two nodes with a fence script it binds for as long as that may take. It was not given back when `stop` has failed.
        let is_left =
            |bound: &Bound<'_>| bound.holder == self.peers.me() && bound.holds && is_fenced_pair(&self.settings);
        let left = self.peers.bound(cx.now).filter(is_left).map(|bound| bound.epoch);
        if let Some(epoch) = kept.or(left).or_else(|| self.peers.outdated_own_vote(cx.now)) {
            self.on_release_here(cx, &Release::of_all(self.peers.me(), epoch));
        }
    }

    /// That the other one of two hosts is turned off now, or was while the operator waited, if it is among these. It may be booting after its maintenance.
    fn fenced_after_pause(&self, missing: &[&String]) -> Option<String> {
        let fence = &self.peers.fence;
        let other = missing.first().filter(|_| is_fenced_pair(&self.settings))?;
        if fence.turned_off().is_some() {
            return Some(alloc::format!(". The fence script has turned {other} OFF"));
        }
        (self.may_turn_off() && fence.off().is_none() && self.why_not_fence_partner().is_none()).then(|| {
            alloc::format!(". The fence script turns {other} OFF now, unless it is heard before that has begun")
        })
    }

    const fn may_turn_off(&self) -> bool {
        matches!(self.role, Role::Primary) || self.notices()
    }

    /// How a pause, or its end, stands: in words for the operator, and whether there is nothing left to wait for. `is_last`: nobody waits any
    /// longer.
    pub(crate) fn pause_answer(&self, now: Instant, is_last: bool) -> Option<Result<String, String>> {
        let (name, me) = (&self.settings.name, self.peers.me());
        let is_recorded = self.notes.recorded.as_ref().is_some_and(|(id, _)| *id == self.notes.done);
        if let Some(why) = &self.notes.failed {
            return Some(Err(alloc::format!("{name}: cannot be recorded on {me}: {why}")));
        }

        let knows = |node: &&String| {
            let has_answered = self.members().is_some_and(|members| members.knows_of(node, self.peers.pause().pause()));
            *node == me || has_answered || self.peers.know_of_pause().any(|known| known == *node)
        };
        let (know, missing): (Vec<&String>, Vec<&String>) = self.settings.nodes.iter().partition(knows);
        let list = |nodes: &[&String]| nodes.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(" ");
        let unheard = match missing.len() {
            0 => String::new(),
            _ => alloc::format!("; not reached, and will hear of it when it is: {}", list(&missing)),
        };
        let (of, needed) = (self.settings.nodes.len(), self.settings.nodes.len() / 2 + 1);
        if !self.is_paused() {
            let is_complete = is_recorded && missing.is_empty();
            let kept = self.peers.bound(now).filter(|bound| bound.kept || bound.is_timed);
            let absent = kept.filter(|bound| missing.iter().any(|node| *node == bound.holder));
            let next = absent.map_or(String::new(), |Bound { holder, is_timed, left, .. }| {
                alloc::format!(
                    ". {}",
                    self.peers.pause().pause().holds_back(name, me, holder, is_timed.then_some(left))
                )
            });
            let next = self.fenced_after_pause(&missing).unwrap_or(next);
            return (is_complete || is_last)
                .then(|| Ok(alloc::format!("{name} is no longer paused on {}{unheard}{next}", list(&know))));
        }
        let holder = self.kept_for();
        let kept = holder.map_or(0, |(_, kept)| usize::try_from(kept).unwrap_or(usize::MAX));
        let is_complete = is_recorded && missing.is_empty() && holder.is_none_or(|_| kept >= of);
        if !is_complete && !is_last {
            return None;
        }
        let on = alloc::format!("{name} is {}; on {}{unheard}", self.pause_told(now), list(&know));
        Some(match holder {
            None => Ok(alloc::format!("{on}; no node holds its lease")),
            Some((holder, _)) if kept >= needed => Ok(alloc::format!(
                "{on}; hastmon on its primary {holder} may be stopped: {kept} of {of} votes are kept"
            )),
            Some((holder, _)) => Err(alloc::format!(
                "{on}; do NOT stop hastmon on its primary {holder}, which would stop {name}: only {kept} of {of} votes are kept, and {needed} are needed"
            )),
        })
    }
}
