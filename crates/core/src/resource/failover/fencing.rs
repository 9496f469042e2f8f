//! Connects the supervisor to the fencing decisions in [`fence`](crate::fence): requests runs of the fence script, and
//! logs and applies their results.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::detect::FreedBy;
use crate::config::Resource;
use crate::event::Event;
use crate::fence::{FenceDecision, FenceView};
use crate::hooks::{Exit, Hook};
use crate::io::action::Action;
use crate::lease::Voters;
use crate::lease::two_node::{is_fenced_pair, is_pair, outgrows_pair};
use crate::readiness::NoFailover;
use crate::reason::Reason;
use crate::resource::inbound::Inbound;
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::Role;

impl Inbound {
    /// Logs once why `node` is not fenced.
    fn log_fence_skipped(&mut self, cx: &mut Context<'_>, settings: &Resource, node: String, why: String) {
        if self.fence.mark_skip_logged(&node) {
            cx.event(settings, Event::FenceSpared { node, why });
        }
    }
}

impl Supervisor {
    pub(in crate::resource) fn fence_deadline(&self) -> Option<Instant> {
        if self.is_legacy() || self.inbound.voter().is_none() {
            return None;
        }
        self.inbound.fence.deadline(&self.settings)
    }

    /// With two nodes: how soon the peer could fence this host if this daemon fell silent now.
    pub fn fenced_after(&self) -> Option<Duration> {
        if self.is_paused() || self.is_legacy() {
            return None;
        }
        crate::lease::timing::fenced_after(&self.settings, self.role)
    }

    /// Whether this node may fence. It must be primary, or ready to take over as soon as it can.
    fn may_fence(&self, now: Instant) -> bool {
        let is_free = !self.leaving && !self.is_paused() && self.settings.fence.is_some();
        // With two nodes, the peer may not contact this daemon by itself, and its replies are not recorded in steady
        // mode.
        let ignores_replies = self.current.steady.is_some() && is_fenced_pair(&self.settings);
        // This node may have announced a third node in its configuration, and then must not continue alone.
        let is_outgrown = self.active_voters().is_some_and(|now| outgrows_pair(now.len(), self.settings.nodes.len()));
        is_free
            && !is_outgrown
            && self.unconfirmed_peer().is_none()
            && !ignores_replies
            && match self.role {
                Role::Primary => true,
                Role::Secondary => self.detects_failure() && self.why_stay_secondary(now).is_none(),
                Role::Init | Role::Witness => false,
            }
    }

    /// With two nodes: the peer, if it has not confirmed the same two voters. It could return and win with a third
    /// node, or alone. Its vote is therefore not assumed while it is off, and fencing it would gain nothing.
    fn unconfirmed_peer(&self) -> Option<&str> {
        let voters = self.active_voters().filter(|voters| is_pair(voters.len()))?;
        voters.iter().find(|node| {
            *node != self.inbound.me() && self.carryover.peer_voters.agrees(node, voters.digest()) != Some(true)
        })
    }

    /// Whether two voters are active here and the peer has confirmed the same two. Only then does fencing replace the
    /// peer's vote.
    pub(super) fn is_agreed_pair(&self) -> bool {
        self.active_voters().is_some_and(|voters| is_pair(voters.len())) && self.unconfirmed_peer().is_none()
    }

    /// With two nodes: the peer, while it is off and this node assumes its vote.
    pub(crate) fn assumed_peer(&self) -> Option<&str> {
        let peer = self.inbound.down_node()?;
        if self.inbound.fence.fenced_node().is_some() && !self.is_agreed_pair() {
            return None;
        }
        Some(peer)
    }

    /// With two nodes: why the peer would not be fenced if it fell silent.
    pub(in crate::resource) fn why_not_fence_peer(&self) -> Option<String> {
        if let Some(node) = self.inbound.never_heard() {
            return Some(alloc::format!(
                "there has been no contact with {node} since hastmon started here, and it may be running the resource"
            ));
        }
        let were_more = |voters: &Voters| outgrows_pair(self.settings.nodes.len(), voters.len());
        if self.role == Role::Secondary
            && let Some(before) = self.active_voters()
            && were_more(before)
        {
            return Some(alloc::format!(
                "the previous node list ({before}) is still in effect here, so two-node fencing does not apply"
            ));
        }
        if self.inbound.down_node().is_some() {
            return None;
        }
        let node = self.unconfirmed_peer()?;
        Some(alloc::format!("{node} has not yet confirmed that it uses the same two-node list, so it is not fenced"))
    }

    /// Why this one of two hosts must not fence the other: that one may be healthy, and this one could not replace it.
    fn why_unfit_to_fence(&self, now: Instant) -> Option<String> {
        if !is_fenced_pair(&self.settings) || self.runs_here() {
            return None;
        }
        let is_overruled = |why: &Reason<NoFailover>| why.kind == NoFailover::NotReady && self.is_primary_by_operator();
        let ineligible = self.eligibility(now).reason().filter(|why| !is_overruled(why)).map(|why| why.to_string());
        ineligible
            .or_else(|| self.current_failures().find(|failure| failure.hook == Hook::Start).map(ToString::to_string))
    }

    /// Whether a call that is due is made now. Otherwise it is postponed.
    fn confirm_call(&mut self, cx: &mut Context<'_>, node: &str) -> bool {
        if let Some(why) = self.why_unfit_to_fence(cx.now) {
            self.inbound.log_fence_skipped(
                cx,
                &self.settings,
                node.to_string(),
                alloc::format!("this host cannot run the resource: {why}"),
            );
        } else if let Some(other) = cx.common.failing_primaries.first()
            && is_fenced_pair(&self.settings)
            && self.inbound.fence.mark_skip_logged(node)
        {
            // Fencing hits the whole host. Only the first slot is given up, because that host may really be dead.
            let why = alloc::format!("this host cannot run {other}, so the other host may fence first");
            self.event(cx, Event::FenceSpared { node: node.to_string(), why });
        } else {
            return true;
        }
        self.inbound.fence.postpone(cx.now, node);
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
    pub(crate) fn check_fencing(&mut self, cx: &mut Context<'_>) {
        if self.is_legacy() {
            return;
        }
        self.note_failing(cx);
        let has_fresh_reports = self.inbound.fence.has_fresh_reports(cx.now, &self.settings);
        let quorum = if has_fresh_reports { self.current.quorum() } else { None };
        if let Some(lease) = quorum
            && is_fenced_pair(&self.settings)
        {
            self.inbound.fence.note_refusal(cx.now, |node| lease.is_refused_by(&self.settings, node));
        }
        // Many resources shut down one after another. One that is still waiting must not fence the host that stays up.
        let may_fence = !cx.common.stopping && self.may_fence(cx.now);
        let rank = if may_fence { self.inbound.rank(cx.now, &self.settings) } else { 0 };
        let is_holder = self.role == Role::Primary && self.lease().end().is_some();
        let testimony = match quorum {
            Some(quorum) if self.settings.fence.is_some() => Some(quorum.testimony(cx.now, &self.settings)),
            _ => None,
        };
        let testimony = testimony.as_ref();
        let settings = &self.settings;
        let holder =
            if is_holder { Some(self.inbound.me()) } else { self.inbound.holder_of_two(cx.now, &self.settings) };
        // Both hosts must count the same resources, or each would let the other go first.
        let peer = settings
            .nodes
            .iter()
            .map(String::as_str)
            .find(|node| is_fenced_pair(settings) && *node != self.inbound.me());
        let held = if self.leaving { None } else { peer.zip(holder) };
        cx.common.shared_fence.set_holder(settings, held);
        if let Some(peer) = peer {
            cx.common.shared_fence.add_wait(&settings.name, self.inbound.fence.longer_lease(settings, peer));
        }
        let left = self.inbound.pair.left().map(String::from);
        let Some((me, voters, fence)) = self.inbound.fence_and_voters() else { return };
        for node in voters.iter().filter(|node| is_pair(voters.len()) && *node != me) {
            fence.note_alive(cx.common.shared_fence.listen_for(node), node);
        }
        let shared = &cx.common.shared_fence;
        let FenceDecision { mut to_fence, fenced } = fence.decide(
            cx.now,
            &FenceView {
                me,
                settings,
                voters,
                reports: testimony,
                may_fence,
                is_holder,
                rank,
                left: left.as_deref(),
                shared,
            },
        );
        let back = fence.take_heard_again(settings);
        let again = testimony.map(|reports| fence.due_announcements(cx.now, settings, reports)).unwrap_or_default();
        to_fence.retain(|node| self.confirm_call(cx, node));
        let resource = || self.settings.name.clone();
        to_fence.iter().for_each(|node| cx.common.shared_fence.begin_run(cx.now, &self.settings, node));
        cx.out.extend(to_fence.into_iter().map(|node| Action::Fence { resource: resource(), node }));
        cx.out.extend(back.into_iter().map(|node| Action::CancelFence { resource: resource(), node }));
        again.into_iter().for_each(|(node, epoch)| self.announce_fenced(cx, node, epoch));
        fenced.into_iter().for_each(|(node, epoch)| self.on_node_fenced(cx, node, epoch));
    }

    fn announce_fenced(&mut self, cx: &mut Context<'_>, node: String, epoch: u64) {
        let is_one_of_two = self.is_agreed_pair();
        self.update_active_role(cx, |machine| machine.on_fenced(node, epoch, is_one_of_two));
    }

    /// Handles a node that is confirmed to be off.
    fn on_node_fenced(&mut self, cx: &mut Context<'_>, node: String, epoch: u64) {
        self.event(cx, Event::Fenced { node: node.clone() });
        self.inbound.free_fenced(cx, &self.settings, &node, epoch);
        self.announce_fenced(cx, node.clone(), epoch);
        self.on_freed(cx, FreedBy::Fencing(node), false);
    }

    /// Handles the check before fencing. The script runs now, unless `cut_off` says why this host itself is cut off.
    pub(crate) fn on_fence_precheck(&mut self, cx: &mut Context<'_>, node: String, cut_off: Option<String>) {
        let fence = &mut self.inbound.fence;
        fence.cut_off.clone_from(&cut_off);
        if let Some(why) = cut_off {
            fence.on_exit(cx.now, &node, false);
            let why = alloc::format!("this host is the one that is cut off: {why}");
            self.inbound.log_fence_skipped(cx, &self.settings, node, why);
        } else {
            let is_again = !fence.mark_attempt_logged(&node);
            self.event(cx, Event::Fencing { node, is_again });
        }
    }

    /// Handles the exit of the fence script.
    pub(crate) fn on_fence_exited(&mut self, cx: &mut Context<'_>, node: String, exit: Exit, output: Vec<String>) {
        let (started_at, had_failed) =
            (self.inbound.fence.started_at(&node), self.inbound.fence.failing_node().is_some());
        let Some(epoch) = self.inbound.fence.on_exit(cx.now, &node, exit == Exit::Code(0)) else {
            match started_at {
                Some(_) => self.event(cx, Event::FenceFailed { node, exit, output, is_again: had_failed }),
                None => self.inbound.log_fence_skipped(cx, &self.settings, node, "it is reachable again".to_string()),
            }
            return;
        };
        let (took, delay) =
            (started_at.map_or(Duration::ZERO, |started_at| cx.now.since(started_at)), self.settings.fence_delay);
        if is_fenced_pair(&self.settings) && took > delay {
            self.event(cx, Event::FenceSlow { took, delay });
        }
        self.on_node_fenced(cx, node, epoch);
    }
}

#[cfg(test)]
mod tests;
