//! Pauses of one resource: who began them, what is saved for a restart, and the replies to the operator. Legacy mode
//! has no pauses.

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

/// The state of the pause record on disk, and of the long-pause warning.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The latest record, written or being written, with its write ID.
    recorded: Option<(u64, PauseRecord)>,
    /// Why the latest write failed.
    failed: Option<String>,
    /// The ID of the last successful write.
    done: u64,
    /// When to warn that the pause has lasted a long time.
    pub(super) too_long_at: Option<Instant>,
}

impl Supervisor {
    /// The peer that may be running the resource on pinned votes, and must therefore drop the old name first. Votes are
    /// counted per resource name, so under a new name they would be granted again.
    pub(crate) fn renames_first(&self, now: Instant) -> Option<&str> {
        // A holder that is heard running the resource stops it when its lease is not renewed. One that is not heard
        // would have been fenced. With two nodes, the new name needs the holder's vote.
        let is_unfenced = |bound: &Bound<'_>| {
            bound.kept
                && !is_fenced_pair(&self.settings)
                && self.peers.runs_on_now(now, &self.settings) != Some(bound.holder)
        };
        let holder = self.peers.bound(now).filter(|bound| self.is_paused() || is_unfenced(bound))?.holder;
        // A daemon that started there with the new configuration has stopped the resource, but releases no votes.
        let has_stopped = self.members().is_some_and(|lease| lease.is_refused_by(&self.settings, holder));
        (holder != self.peers.me() && !has_stopped).then_some(holder)
    }

    /// Whether the resource is paused.
    pub const fn is_paused(&self) -> bool {
        self.peers.pause().is_paused()
    }

    /// The pause state, with the remaining time.
    pub(crate) fn pause_told(&self, now: Instant) -> Pause {
        self.peers.pause().told(now)
    }

    /// The primary, which may be this node, and the number of votes pinned to it.
    pub(crate) fn kept_for(&self) -> Option<(&str, u32)> {
        let here = self.members().filter(|_| self.role == Role::Primary).map(|lease| (self.peers.me(), lease.kept()));
        here.or_else(|| self.peers.kept_for())
    }

    /// Whether a quorum has pinned its votes to this node without a time limit.
    pub(crate) fn runs_for_ever(&self) -> bool {
        self.lease_until == Some(FOR_EVER)
    }

    /// Whether the new pause would end before a pause that someone else began and relies on.
    pub(crate) fn cuts_pause_short(&self, now: Instant, new: &Paused) -> bool {
        let Pause { node, paused: Some(old), .. } = self.pause_told(now) else { return false };
        let is_others = (&*node, &old.by) != (self.peers.me(), &new.by);
        is_others && new.left.is_some_and(|new| old.left.is_none_or(|old| old > new))
    }

    /// Pauses or resumes the resource on an operator's request.
    pub(crate) fn change_pause(&mut self, cx: &mut Context<'_>, paused: Option<Paused>) {
        let pause = self.peers.pause().pause().next(self.peers.me(), paused);
        self.adopt_pause(cx, pause, false);
    }

    /// Adopts a peer's pause state if it is newer.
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
            // Complaints received during the pause may concern a node that was stopped on purpose.
            self.complaints.clear();
        }
        self.record_pause(cx);
        self.attend(cx, |tenure| tenure.on_pause(pause));
        self.exchange_unless_paused(cx);
    }

    /// Saves the state needed after a restart, if it has changed: the pause and, while it lasts, the role and whether
    /// the resource may keep running.
    pub(super) fn record_pause(&mut self, cx: &mut Context<'_>) {
        let pause = self.peers.pause().pause();
        if pause.version == 0 {
            return;
        }
        let resource = self.settings.name.clone();
        let outlives = |until| until == FOR_EVER || self.peers.pause().ends().is_some_and(|ends| until > ends);
        let kept = self.is_paused() && self.role == Role::Primary && self.lease_until.is_some_and(outlives);
        // The role is irrelevant once the pause is over.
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

    /// Stops a resource that kept running without a daemon and was removed from the configuration meanwhile, as a
    /// reload would.
    pub(crate) fn end_forgotten(&mut self, cx: &mut Context<'_>, found: PauseRecord) {
        if !self.is_legacy() {
            self.peers.set_pause(cx.now, &self.settings, Flag::new(cx.now, found.pause));
        }
        self.leave(cx, "the resource has left the configuration", false);
        self.ends.left_running = found.runs;
        match self.ends.left_running {
            Some(_) => {
                // This makes a failed `stop` be retried.
                self.told = Role::Primary;
                self.start_worker(cx);
            }
            None => self.event(cx, Event::MayStillRun),
        }
    }

    /// Clears the pause record of a removed resource, so that an old pause does not return if the resource is added
    /// again.
    pub(crate) fn forget_pause(&self, cx: &mut Context<'_>) {
        if self.peers.pause().pause().version > 0 {
            let record = PauseRecord::none(self.settings.name.clone());
            let id = cx.new_id();
            cx.out.push(Action::RecordPause { id, record });
        }
    }

    /// Handles the result of writing the pause record.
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

    /// Ends a timed pause when it is over, and warns about a long pause.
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

    /// Releases this node's vote for itself if it is a secondary whose resource is stopped. The vote may be pinned from
    /// its time as primary, or outdated by a later lease. To win the lease, the node must request the vote again.
    pub(super) fn give_back_kept(&mut self, cx: &mut Context<'_>) {
        let is_idle = self.state() == Some(State::Stopped) && self.members().is_some_and(|members| members.is_idle());
        let is_settled = self.role == Role::Secondary && self.running().is_some();
        if self.is_paused() || !is_idle || !is_settled {
            return;
        }
        let kept = self.peers.kept_for_me(cx.now, terms(&self.settings).hold());
        // With two nodes and fencing, our own vote stays bound as long as fencing may take. A failed `stop` left it
        // unreleased, so release it now.
        let is_left =
            |bound: &Bound<'_>| bound.holder == self.peers.me() && bound.holds && is_fenced_pair(&self.settings);
        let left = self.peers.bound(cx.now).filter(is_left).map(|bound| bound.epoch);
        if let Some(epoch) = kept.or(left).or_else(|| self.peers.outdated_own_vote(cx.now)) {
            self.on_release_here(cx, &Release::of_all(self.peers.me(), epoch));
        }
    }

    /// With two nodes and the peer among `missing`: a warning that the peer is about to be fenced, or was fenced while
    /// the operator waited. It may be booting after maintenance.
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

    /// The reply to an operator's pause or resume; `None` while there is still something to wait for. `is_last` means
    /// that the wait is over and a reply is due now.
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
