//! Pauses of one resource: who began them, what is saved for a restart, and the replies to the operator. Legacy mode
//! has no pauses.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Context, Supervisor};
use crate::event::Event;
use crate::io::action::Action;
use crate::io::session::Contact;
use crate::lease::timing::terms;
use crate::lease::two_node::is_fenced_pair;
use crate::lease::voter::BoundVote;
use crate::lease::{FOREVER, Release};
use crate::pause::{LONG_PAUSE_THRESHOLD, Pause, PauseDetails, PauseFlag, PauseRecord};
use crate::time::Instant;
use crate::types::{Role, State};

/// The state of the pause record on disk, and of the long-pause warning.
#[derive(Debug, Default)]
pub(super) struct PauseState {
    /// The latest record, written or being written, with its write ID.
    recorded: Option<(u64, PauseRecord)>,
    /// Why the latest write failed.
    write_error: Option<String>,
    /// The ID of the last successful write.
    written_id: u64,
    /// The digest of the restrictions in that write.
    written_restrictions: u64,
    /// The record on disk says that the votes are pinned to this node, and no write that says otherwise has begun.
    pub(super) has_pin_record: bool,
    /// When to warn that the pause has lasted a long time.
    pub(super) too_long_at: Option<Instant>,
}

impl Supervisor {
    /// The peer that may be running the resource on pinned votes, and must therefore drop the old name first. Votes are
    /// counted per resource name, so under a new name they would be granted again.
    pub(crate) fn node_to_rename_first(&self, now: Instant) -> Option<&str> {
        // A holder that is heard running the resource stops it when its lease is not renewed. One that is not heard
        // would have been fenced. With two nodes, the new name needs the holder's vote.
        let is_unfenced = |bound: &BoundVote<'_>| {
            bound.pinned
                && !is_fenced_pair(&self.settings)
                && self.inbound.runs_on_now(now, &self.settings) != Some(bound.holder)
        };
        let holder = self.inbound.bound(now).filter(|bound| self.is_paused() || is_unfenced(bound))?.holder;
        // A daemon that started there with the new configuration has stopped the resource, but releases no votes.
        let has_stopped =
            self.quorum().is_some_and(|lease| lease.contact_with(&self.settings, holder) == Contact::Refused);
        (holder != self.inbound.me() && !has_stopped).then_some(holder)
    }

    /// Without replicated data: the silent node that may still run the resource on this node's pinned vote. Votes go by
    /// name, so a host that replaces it could use or release them.
    pub(crate) fn unseen_pinned_holder(&self, now: Instant) -> Option<&str> {
        let holder = self.inbound.bound(now).filter(|bound| bound.pinned || bound.is_timed)?.holder;
        let is_silent = holder != self.inbound.me() && self.inbound.state_on(holder).is_none();
        let has_successor =
            self.runs_here() || self.inbound.runs_on_now(now, &self.settings).is_some_and(|node| node != holder);
        (self.settings.replication.is_none() && is_silent && !has_successor).then_some(holder)
    }

    /// Whether the resource is paused.
    pub const fn is_paused(&self) -> bool {
        self.inbound.pause().is_paused()
    }

    /// The pause state, with the remaining time.
    pub(crate) fn current_pause(&self, now: Instant) -> Pause {
        self.inbound.pause().current(now)
    }

    /// The primary, which may be this node, and the number of votes pinned to it.
    pub(crate) fn pinned_votes(&self) -> Option<(&str, u32)> {
        let here =
            self.quorum().filter(|_| self.role == Role::Primary).map(|lease| (self.inbound.me(), lease.pinned_votes()));
        here.or_else(|| self.inbound.pinned_votes())
    }

    /// Whether a quorum has pinned its votes to this node without a time limit.
    pub(crate) fn is_lease_pinned(&self) -> bool {
        self.lease().end() == Some(FOREVER)
    }

    /// Whether the new pause would end before a pause that someone else began and relies on.
    pub(crate) fn cuts_pause_short(&self, now: Instant, new: &PauseDetails) -> bool {
        let Pause { node, paused: Some(old), .. } = self.current_pause(now) else { return false };
        let is_others = (&*node, &old.by) != (self.inbound.me(), &new.by);
        is_others && new.left.is_some_and(|new| old.left.is_none_or(|old| old > new))
    }

    /// Pauses or resumes the resource on an operator's request.
    pub(crate) fn change_pause(&mut self, cx: &mut Context<'_>, paused: Option<PauseDetails>) {
        let pause = self.inbound.pause().pause().next(self.inbound.me(), paused);
        self.adopt_pause(cx, pause, false);
    }

    /// Ends a pause that only the missing one of two hosts knows. Pauses count their versions, so the time of day ranks
    /// above all that have come before this takeover.
    pub(super) fn outrank_unseen_pause(&mut self, cx: &mut Context<'_>, unix_now_s: u64) {
        if self.pair_mode().is_some() && !self.is_paused() {
            let next = self.inbound.pause().pause().next(self.inbound.me(), None);
            self.adopt_pause(cx, Pause { version: next.version.max(unix_now_s), ..next }, false);
        }
    }

    /// Adopts a peer's pause state if it is newer.
    pub(crate) fn on_pause_heard(&mut self, cx: &mut Context<'_>, pause: Pause) {
        if !self.is_legacy() && pause.is_newer_than(self.inbound.pause().pause()) {
            self.adopt_pause(cx, Pause { restrictions: self.restrictions().clone(), ..pause.clone() }, false);
        }
        self.adopt_restrictions(cx, &pause.restrictions);
    }

    /// The digest of the restrictions that are on disk. Legacy mode has none.
    pub(crate) fn recorded_restrictions(&self) -> Option<u64> {
        (!self.is_legacy()).then_some(self.pause_state.written_restrictions)
    }

    pub(super) fn adopt_pause(&mut self, cx: &mut Context<'_>, pause: Pause, is_over: bool) {
        let was_paused = self.is_paused();
        let flag = PauseFlag::new(cx.now, pause.clone());
        self.inbound.set_pause(cx.now, &self.settings, flag);
        match (was_paused, &pause.paused) {
            (_, Some(_)) => self.event(cx, Event::Paused(pause.clone())),
            (true, None) if is_over => self.event(cx, Event::PauseEnded),
            (true, None) => self.event(cx, Event::Resumed { node: pause.node.clone() }),
            (false, None) => {}
        }
        self.pause_state.too_long_at = self.is_paused().then(|| cx.now + LONG_PAUSE_THRESHOLD);
        if was_paused && !self.is_paused() {
            // Complaints received during the pause may concern a node that was stopped on purpose.
            self.complaints.clear();
        }
        self.record_pause(cx);
        self.update_role(cx, |machine| machine.on_pause(pause));
        self.replace_program_unless_paused(cx);
    }

    /// Saves the state needed after a restart, if it has changed: the pause and, while it lasts, the role and whether
    /// the resource may keep running.
    pub(super) fn record_pause(&mut self, cx: &mut Context<'_>) {
        let pause = self.inbound.pause().pause();
        if !pause.is_used() {
            return;
        }
        let resource = self.settings.name.clone();
        let outlives = |until| until == FOREVER || self.inbound.pause().ends().is_some_and(|ends| until > ends);
        let pinned = self.is_paused() && self.role == Role::Primary && self.lease().end().is_some_and(outlives);
        // The role is irrelevant once the pause is over.
        let role = match self.role {
            _ if !self.is_paused() => Role::Init,
            _ if self.start_slot.is_pending_primary() => Role::Primary,
            role => role,
        };
        let started_by = pinned.then(|| self.started_by());
        let record = PauseRecord { resource, pause: pause.clone(), role, pinned, started_by };
        if self.pause_state.recorded.as_ref().is_some_and(|(_, recorded)| *recorded == record) {
            return;
        }
        let id = cx.new_id();
        self.pause_state.recorded = Some((id, record.clone()));
        self.pause_state.write_error = None;
        self.pause_state.has_pin_record &= pinned;
        let current = PauseRecord { pause: self.inbound.pause().current(cx.now), ..record };
        cx.out.push(Action::RecordPause { id, record: current });
    }

    /// Stops a resource that kept running without a daemon and was removed from the configuration meanwhile, as a
    /// reload would.
    pub(crate) fn stop_removed_while_paused(&mut self, cx: &mut Context<'_>, found: PauseRecord) {
        if !self.is_legacy() {
            self.inbound.set_pause(cx.now, &self.settings, PauseFlag::new(cx.now, found.pause));
        }
        self.leave(cx, "the resource has left the configuration", false);
        self.exits.left_running = found.started_by;
        match self.exits.left_running {
            Some(_) => {
                // This makes a failed `stop` be retried.
                self.script_role = Role::Primary;
                self.start_worker(cx);
            }
            None => self.event(cx, Event::MayStillRun),
        }
    }

    /// Clears the pause record of a removed resource, so that an old pause does not return if the resource is added
    /// again.
    pub(crate) fn forget_pause(&self, cx: &mut Context<'_>) {
        if self.inbound.pause().pause().is_used() {
            let record = PauseRecord::none(self.settings.name.clone());
            let id = cx.new_id();
            cx.out.push(Action::RecordPause { id, record });
        }
    }

    /// Forgets a pause, which would keep the resource running on a dismissed host. No new version is made, so a pause of
    /// the cluster applies again if the host is taken back.
    pub(super) fn drop_pause(&mut self, cx: &mut Context<'_>) {
        if self.is_paused() {
            self.forget_pause(cx);
            self.pause_state = PauseState::default();
            self.adopt_pause(cx, Pause { restrictions: self.restrictions().clone(), ..Pause::default() }, true);
        }
    }

    /// Handles the result of writing the pause record.
    pub(crate) fn on_pause_recorded(&mut self, cx: &mut Context<'_>, id: u64, result: Result<(), String>) {
        let Some((_, record)) = self.pause_state.recorded.as_ref().filter(|(newest, _)| *newest == id) else { return };
        match result {
            Ok(()) => {
                self.pause_state.has_pin_record = record.pinned;
                self.pause_state.written_id = id;
                self.pause_state.written_restrictions = self.restrictions().digest();
                if self.pause_state.has_pin_record {
                    // The worker no longer has to wait for the next daemon.
                    self.update_role(cx, |_| {});
                }
            }
            Err(why) => {
                self.pause_state.write_error = Some(why.clone());
                self.event(cx, Event::PauseNotRecorded { why });
            }
        }
    }

    /// Repeats a failed write of the pause record, because the state directory is writable again.
    pub(crate) fn retry_pause_record(&mut self, cx: &mut Context<'_>) {
        if self.pause_state.write_error.is_some() {
            self.pause_state.recorded = None;
            self.record_pause(cx);
        }
    }

    /// Ends a timed pause when it is over, and warns about a long pause.
    pub(super) fn check_pause(&mut self, cx: &mut Context<'_>) {
        if self.inbound.pause().ends().is_some_and(|ends| cx.now >= ends) {
            let pause = self.inbound.pause().pause().next(self.inbound.me(), None);
            self.adopt_pause(cx, pause, true);
        }
        if self.pause_state.too_long_at.is_some_and(|at| cx.now >= at) {
            self.pause_state.too_long_at = Some(cx.now + LONG_PAUSE_THRESHOLD);
            self.event(cx, Event::PausedTooLong(self.inbound.pause().current(cx.now)));
        }
    }

    /// Releases this node's vote for itself if it is a secondary whose resource is stopped. The vote may be pinned from
    /// its time as primary, or outdated by a later lease. To win the lease, the node must request the vote again.
    pub(super) fn release_unused_own_vote(&mut self, cx: &mut Context<'_>) {
        let is_idle = self.state() == Some(State::Stopped) && self.quorum().is_some_and(|quorum| quorum.is_idle());
        let is_settled = self.role == Role::Secondary && self.active_worker().is_some();
        if self.is_paused() || !is_idle || !is_settled {
            return;
        }
        let pinned = self.inbound.own_pin_epoch(cx.now, terms(&self.settings).hold());
        // With two nodes and fencing, our own vote stays bound as long as fencing may take. A failed `stop` left it
        // unreleased, so release it now.
        let is_left = |bound: &BoundVote<'_>| {
            bound.holder == self.inbound.me() && bound.is_renewed && is_fenced_pair(&self.settings)
        };
        let left = self.inbound.bound(cx.now).filter(is_left).map(|bound| bound.epoch);
        if let Some(epoch) = pinned.or(left).or_else(|| self.inbound.outdated_own_vote(cx.now)) {
            self.on_own_release(cx, &Release::all_votes(self.inbound.me(), epoch));
        }
    }

    /// With two nodes and the peer among `missing`: a warning that the peer is about to be fenced, or was fenced while
    /// the operator waited. It may be booting after maintenance.
    fn fenced_after_pause(&self, missing: &[&String]) -> Option<String> {
        let other = missing.first().filter(|_| is_fenced_pair(&self.settings))?;
        if self.inbound.fence.fenced_node().is_some() {
            return Some(alloc::format!(". The fence script has turned {other} OFF"));
        }
        (self.role_allows_fencing() && self.inbound.down_node().is_none() && self.why_not_fence_peer().is_none())
            .then(|| alloc::format!(". The fence script turns {other} OFF now, unless that node responds first"))
    }

    const fn role_allows_fencing(&self) -> bool {
        matches!(self.role, Role::Primary) || self.detects_failure()
    }

    /// The reply to an operator's pause or resume; `None` while there is still something to wait for.
    /// `is_last_candidate` means that the wait is over and a reply is due now.
    pub(crate) fn pause_reply(&self, now: Instant, is_last: bool) -> Option<Result<String, String>> {
        let (name, me) = (&self.settings.name, self.inbound.me());
        let is_recorded = self.pause_state.recorded.as_ref().is_some_and(|(id, _)| *id == self.pause_state.written_id);
        if let Some(why) = &self.pause_state.write_error {
            return Some(Err(alloc::format!("{name}: the pause state cannot be recorded on {me}: {why}")));
        }

        let knows = |node: &&String| {
            let has_answered =
                self.quorum().is_some_and(|quorum| quorum.has_seen_pause(node, self.inbound.pause().pause()));
            *node == me || has_answered || self.inbound.nodes_knowing_pause().any(|known| known == *node)
        };
        let (know, missing): (Vec<&String>, Vec<&String>) = self.settings.nodes.iter().partition(knows);
        let list = |nodes: &[&String]| nodes.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(" ");
        let unheard = match missing.len() {
            0 => String::new(),
            _ => alloc::format!("; not reached, will be updated on reconnecting: {}", list(&missing)),
        };
        let (of, needed) = (self.settings.nodes.len(), self.settings.nodes.len() / 2 + 1);
        if !self.is_paused() {
            let is_complete = is_recorded && missing.is_empty();
            let pinned = self.inbound.bound(now).filter(|bound| bound.pinned || bound.is_timed);
            let absent = pinned.filter(|bound| missing.iter().any(|node| *node == bound.holder));
            let next = absent.map_or(String::new(), |BoundVote { holder, is_timed, left, .. }| {
                alloc::format!(
                    ". {}",
                    self.inbound.pause().pause().pinned_vote_advice(name, me, holder, is_timed.then_some(left))
                )
            });
            let next = self.fenced_after_pause(&missing).unwrap_or(next);
            return (is_complete || is_last)
                .then(|| Ok(alloc::format!("{name} is no longer paused on {}{unheard}{next}", list(&know))));
        }
        let holder = self.pinned_votes();
        let pinned = holder.map_or(0, |(_, pinned)| usize::try_from(pinned).unwrap_or(usize::MAX));
        // A holder whose daemon is being replaced is not connected for a moment.
        let unheard_holder = self.inbound.bound(now).filter(|bound| holder.is_none() && bound.holder != me);
        let is_pinned = if holder.is_some() { pinned >= of } else { unheard_holder.is_none() };
        let is_complete = is_recorded && missing.is_empty() && is_pinned;
        if !is_complete && !is_last {
            return None;
        }
        let on = alloc::format!("{name} is {}; on {}{unheard}", self.current_pause(now), list(&know));
        if let Some(BoundVote { holder, .. }) = unheard_holder {
            return Some(Ok(alloc::format!("{on}; its last primary {holder} does not answer, and may still run it")));
        }
        Some(match holder {
            None => Ok(alloc::format!("{on}; no node holds its lease")),
            Some((holder, _)) if pinned >= needed => Ok(alloc::format!(
                "{on}; hastmon on its primary {holder} may be stopped: {pinned} of {of} votes are kept"
            )),
            Some((holder, _)) => Err(alloc::format!(
                "{on}; do NOT stop hastmon on its primary {holder}, which would stop {name}: only {pinned} of {of} votes are kept, and {needed} are needed"
            )),
        })
    }
}
