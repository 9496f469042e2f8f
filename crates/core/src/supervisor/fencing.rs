//! Connects the supervisor to the fencing decisions in [`fence`](crate::fence): requests runs of the fence script, and
//! logs and applies their results.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::notice::Freed;
use super::{Context, Supervisor};
use crate::daemon::action::Action;
use crate::event::Event;
use crate::fence::{Decision, View};
use crate::fitness::NoTakeover;
use crate::hooks::{Exit, Hook};
use crate::lease::Voters;
use crate::pair::{is_fenced_pair, is_pair, outgrows_pair};
use crate::reason::Reason;
use crate::time::{Duration, Instant};
use crate::types::Role;

impl Supervisor {
    pub(super) fn fence_deadline(&self) -> Option<Instant> {
        self.peers.fence.deadline(&self.settings).filter(|_| !self.is_legacy() && self.peers.voter().is_some())
    }

    /// With two nodes: how soon the peer could fence this host if this daemon fell silent now.
    pub fn fenced_after(&self) -> Option<Duration> {
        crate::timing::fenced_after(&self.settings, self.role).filter(|_| !self.is_paused() && !self.is_legacy())
    }

    /// Whether this node may fence. It must be primary, or ready to take over as soon as it can.
    fn may_fence(&self, now: Instant) -> bool {
        let is_free = !self.leaving && !self.is_paused() && self.settings.fence.is_some();
        // With two nodes, the peer may not contact this daemon by itself, and its replies are not recorded in steady
        // mode.
        let is_deaf = self.latest.calm.is_some() && is_fenced_pair(&self.settings);
        // This node may have announced a third node in its configuration, and then must not continue alone.
        let is_outgrown = self.voters_in_force().is_some_and(|now| outgrows_pair(now.len(), self.settings.nodes.len()));
        is_free
            && !is_outgrown
            && self.unsure_partner().is_none()
            && !is_deaf
            && match self.role {
                Role::Primary => true,
                Role::Secondary => self.notices() && self.why_stay_secondary(now).is_none(),
                Role::Init | Role::Watchdog => false,
            }
    }

    /// With two nodes: the peer, if it has not confirmed the same two voters. It could return and win with a third
    /// node, or alone. Its vote is therefore not assumed while it is off, and fencing it would gain nothing.
    fn unsure_partner(&self) -> Option<&str> {
        let voters = self.voters_in_force().filter(|voters| is_pair(voters.len()))?;
        voters
            .iter()
            .find(|node| *node != self.peers.me() && self.next.counts.agrees(node, voters.digest()) != Some(true))
    }

    /// Whether two voters are active here and the peer has confirmed the same two. Only then does fencing replace the
    /// peer's vote.
    fn is_agreed_pair(&self) -> bool {
        self.voters_in_force().is_some_and(|voters| is_pair(voters.len())) && self.unsure_partner().is_none()
    }

    /// With two nodes: the peer, while it is off and this node assumes its vote.
    pub(crate) fn partner_off(&self) -> Option<&str> {
        self.peers.fence.off().filter(|_| self.peers.fence.turned_off().is_none() || self.is_agreed_pair())
    }

    /// With two nodes: why the peer would not be fenced if it fell silent.
    pub(super) fn why_not_fence_partner(&self) -> Option<String> {
        if let Some(node) = self.peers.fence.unknown() {
            return Some(alloc::format!("{node} was not heard since hastmon was started here, and may run it"));
        }
        let were_more = |voters: &&Voters| outgrows_pair(self.settings.nodes.len(), voters.len());
        if let Some(before) = self.voters_in_force().filter(were_more).filter(|_| self.role == Role::Secondary) {
            return Some(alloc::format!(
                "the nodes of before still count here ({before}), so none is turned off as one of two"
            ));
        }
        let node = self.unsure_partner().filter(|_| self.peers.fence.off().is_none())?;
        Some(alloc::format!("{node} has not answered yet that it counts the same two nodes, so it is not turned off"))
    }

    /// How many other nodes would take over before this one.
    fn rank(&self, now: Instant) -> u32 {
        let ours = (self.settings.priority, self.peers.me());
        let words = self.peers.words(now, &self.settings);
        let better = words.iter().filter(|(node, word)| word.role == Role::Secondary && (word.priority, **node) < ours);
        u32::try_from(better.count()).unwrap_or(u32::MAX)
    }

    /// Which of two nodes holds the lease, determined so that the peer gets the same result. A host that returns after
    /// being fenced finds an outdated vote for itself on disk.
    fn holder_of_two(&self, now: Instant) -> Option<&str> {
        match self.peers.outdated_own_vote(now) {
            Some(_) => self.settings.nodes.iter().map(String::as_str).find(|node| *node != self.peers.me()),
            None => self.peers.bound(now).map(|bound| bound.holder),
        }
    }

    /// Why this one of two hosts must not fence the other: that one may be healthy, and this one could not replace it.
    fn why_unfit_to_fence(&self, now: Instant) -> Option<String> {
        if !is_fenced_pair(&self.settings) || self.runs_here() {
            return None;
        }
        let is_overruled = |why: &Reason<NoTakeover>| why.kind == NoTakeover::NotReady && self.is_primary_by_operator();
        let ineligible = self.eligibility(now).reason().filter(|why| !is_overruled(why)).map(|why| why.to_string());
        ineligible
            .or_else(|| self.latest_failures().find(|failure| failure.hook == Hook::Start).map(ToString::to_string))
    }

    /// Whether a call that is due is made now. Otherwise it is postponed.
    fn confirm_call(&mut self, cx: &mut Context<'_>, node: &str) -> bool {
        if let Some(why) = self.why_unfit_to_fence(cx.now) {
            self.spare(cx, node.to_string(), alloc::format!("this host cannot run the resource: {why}"));
        } else if let Some(other) = cx.common.failing_primaries.first()
            && is_fenced_pair(&self.settings)
            && self.peers.fence.is_spared_first(node)
        {
            // Fencing hits the whole host. Only the first slot is given up, because that host may really be dead.
            let why = alloc::format!("this host cannot run {other}, so the other host may fence first");
            self.event(cx, Event::FenceSpared { node: node.to_string(), why });
        } else {
            return true;
        }
        self.peers.fence.postpone(cx.now, node);
        false
    }

    /// Lets the other resources of this host know whether this primary is failing.
    fn note_failing(&self, cx: &mut Context<'_>) {
        if self.role == Role::Primary && !self.leaving && self.why_unfit_to_fence(cx.now).is_some() {
            cx.common.failing_primaries.insert(self.settings.name.clone());
        } else {
            cx.common.failing_primaries.remove(&self.settings.name);
        }
    }

    /// Checks for silent nodes and fences them when that is due.
    pub(crate) fn mind_fence(&mut self, cx: &mut Context<'_>) {
        if self.is_legacy() {
            return;
        }
        self.note_failing(cx);
        let members = self.latest.members().filter(|_| self.peers.fence.is_told(cx.now, &self.settings));
        if let Some(lease) = members.filter(|_| is_fenced_pair(&self.settings)) {
            self.peers.fence.note_refusal(cx.now, |node| lease.is_refused_by(&self.settings, node));
        }
        // Many resources shut down one after another. One that is still waiting must not fence the host that stays up.
        let wants = !cx.common.stopping && self.may_fence(cx.now);
        let rank = if wants { self.rank(cx.now) } else { 0 };
        let is_holder = self.role == Role::Primary && self.lease_until.is_some();
        let testimony =
            members.filter(|_| self.settings.fence.is_some()).map(|members| members.testimony(cx.now, &self.settings));
        let testimony = testimony.as_ref();
        let settings = &self.settings;
        let holder = if is_holder { Some(self.peers.me()) } else { self.holder_of_two(cx.now) };
        // Both hosts must count the same resources, or each would let the other go first.
        let partner =
            settings.nodes.iter().map(String::as_str).find(|node| is_fenced_pair(settings) && *node != self.peers.me());
        cx.common.rivals.note(settings, partner.zip(holder).filter(|_| !self.leaving));
        let Some((me, voters, fence)) = self.peers.fence_of_voters() else { return };
        for node in voters.iter().filter(|node| is_pair(voters.len()) && *node != me) {
            fence.note_life(cx.common.rivals.listen_for(node), node);
        }
        let rivals = &cx.common.rivals;
        let Decision { mut calls, off } =
            fence.decide(cx.now, &View { me, settings, voters, testimony, wants, is_holder, rank, rivals });
        let back = fence.heard_since(settings);
        let again = testimony.map(|told| fence.tell_again(cx.now, settings, told)).unwrap_or_default();
        calls.retain(|node| self.confirm_call(cx, node));
        let resource = || self.settings.name.clone();
        calls.iter().for_each(|node| cx.common.rivals.note_call(cx.now, &self.settings, node));
        cx.out.extend(calls.into_iter().map(|node| Action::Fence { resource: resource(), node }));
        cx.out.extend(back.into_iter().map(|node| Action::EndFence { resource: resource(), node }));
        again.into_iter().for_each(|(node, epoch)| self.tell_off(cx, node, epoch));
        off.into_iter().for_each(|(node, epoch)| self.on_off(cx, node, epoch));
    }

    fn tell_off(&mut self, cx: &mut Context<'_>, node: String, epoch: u64) {
        let is_one_of_two = self.is_agreed_pair();
        self.in_role(cx, |tenure| tenure.on_fenced(node, epoch, is_one_of_two));
    }

    /// Handles a node that is confirmed to be off.
    fn on_off(&mut self, cx: &mut Context<'_>, node: String, epoch: u64) {
        self.event(cx, Event::Fenced { node: node.clone() });
        self.peers.free_fenced(cx, &self.settings, &node, epoch);
        self.tell_off(cx, node.clone(), epoch);
        self.on_freed(cx, Freed::Fenced(node), false);
    }

    /// Handles the check before fencing. The script runs now, unless `cut_off` says why this host itself is cut off.
    pub(crate) fn on_fence_looked(&mut self, cx: &mut Context<'_>, node: String, cut_off: Option<String>) {
        let fence = &mut self.peers.fence;
        fence.cut_off.clone_from(&cut_off);
        if let Some(why) = cut_off {
            fence.on_exit(cx.now, &node, false);
            let why = alloc::format!("this host is the one that is cut off: {why}");
            self.spare(cx, node, why);
        } else {
            let is_again = !fence.is_first_call(&node);
            self.event(cx, Event::Fencing { node, is_again });
        }
    }

    fn spare(&mut self, cx: &mut Context<'_>, node: String, why: String) {
        if self.peers.fence.is_spared_first(&node) {
            self.event(cx, Event::FenceSpared { node, why });
        }
    }

    /// Handles the exit of the fence script.
    pub(crate) fn on_fence_exited(&mut self, cx: &mut Context<'_>, node: String, exit: Exit, output: Vec<String>) {
        let (called, had_failed) = (self.peers.fence.called(&node), self.peers.fence.fails().is_some());
        let Some(epoch) = self.peers.fence.on_exit(cx.now, &node, exit == Exit::Code(0)) else {
            match called {
                Some(_) => self.event(cx, Event::FenceFailed { node, exit, output, is_again: had_failed }),
                None => self.spare(cx, node, "it is heard again".to_string()),
            }
            return;
        };
        let (took, delay) = (called.map_or(Duration::ZERO, |called| cx.now.since(called)), self.settings.fence_delay);
        if is_fenced_pair(&self.settings) && took > delay {
            self.event(cx, Event::FenceSlow { took, delay });
        }
        self.on_off(cx, node, epoch);
    }
}

#[cfg(test)]
mod tests;
