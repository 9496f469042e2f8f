//! Decides whether one of two nodes without fencing may run the resource alone: because it has the
//! [casting vote](crate::lease::casting_vote), or because `allow_address_on_both` is on.

use alloc::format;
use alloc::string::String;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::{Finding, Relation};
use hastmon_replica::{Diagnosis, Remedy, public};

use crate::config::{PairMode, Resource};
use crate::event::{GiveUpReason, RoleReason};
use crate::lease::pair_peer::MayBeAlone;
use crate::lease::timing::silence_limit;
use crate::lease::two_node::{PEER_RETRY_TIME, is_pair};
use crate::lease::{VoteKind, VoteRequest, Voters};
use crate::reason::NoContact;
use crate::resource::{Context, Supervisor};
use crate::role::{Quorum, RoleMachine};
use crate::time::Instant;
use crate::types::Role;

/// Why one of two nodes cannot win the lease, which needs its own vote.
pub(super) const CANNOT_WRITE: &str = "it cannot write its state directory";

/// The peer's silence, as this node sees it.
#[derive(Debug, Default)]
pub(in crate::resource) struct PeerWatch {
    /// When this node began to listen for the peer.
    began: Option<Instant>,
    /// When the silence was noticed, and when the peer counts as lost. The time between them lets a stalled daemon read
    /// its input, and lets the requirements be tested.
    suspicion: Option<(Instant, Instant)>,
    pub(in crate::resource) next_check: Option<Instant>,
}

impl Supervisor {
    /// The mode in effect. A primary acts as one of two until it announces a third node.
    pub(crate) fn pair_mode(&self) -> Option<PairMode> {
        let voters = self.carryover.voters.as_ref().map_or(self.settings.nodes.len(), Voters::len);
        let is_removed = self.leaving && !self.daemon_stopping;
        if self.is_legacy() || is_removed {
            return None;
        }
        self.settings.pair_mode_with(voters)
    }

    /// Refuses settings with which this primary would need the vote of its absent peer again, and so would stop.
    pub(crate) fn why_not_need_peer(&self, new: &Resource) -> Option<String> {
        let peer = self.quorum().filter(|lease| lease.epoch().is_some())?.assumed_peer()?;
        let needs_peer =
            new.pair_mode_with(2).is_none() && new.fence.is_none() && new.nodes.iter().any(|node| node == peer);
        (self.pair_mode().is_some() && needs_peer).then(|| {
            format!(
                "it runs here without {peer}, and would stop. Keep the line `primary_needs_peer off` until {peer} or a \
                 witness votes"
            )
        })
    }

    /// Whether this node can do without the vote of the other one of two.
    pub(crate) fn needs_no_peer(&self) -> bool {
        self.inbound.has_casting_vote() || self.pair_mode() == Some(PairMode::AddressOnBoth)
    }

    /// The other of two voters, unless it is known to count other voters (T5).
    fn pair_peer(&self) -> Option<&str> {
        let voter = self.inbound.voter()?;
        let voters = if voter.voters().is_empty() { voter.configured() } else { voter.voters() };
        let peer = voters.iter().find(|node| *node != self.inbound.me())?;
        let disagrees = self.carryover.peer_voters.agrees(peer, voters.digest()) == Some(false);
        (is_pair(voters.len()) && !disagrees).then_some(peer)
    }

    fn is_in_contact(&self, now: Instant, peer: &str) -> bool {
        self.quorum().is_some_and(|quorum| quorum.reply_of(peer).is_some())
            || self.inbound.hears_heartbeats(now, &self.settings, peer)
    }

    /// Updates the casting vote, and passes to the role machine whether it may assume the peer's vote.
    pub(in crate::resource) fn check_pair(&mut self, cx: &mut Context<'_>) {
        self.peer_watch.next_check = None;
        if self.inbound.voter().is_none() {
            return;
        }
        self.check_own_disk(cx);
        let mode = self.pair_mode();
        let peer = if mode.is_some() { self.pair_peer().map(String::from) } else { None };
        match &peer {
            Some(peer) if mode == Some(PairMode::PrimaryContinues) => self.update_casting_vote(cx, peer),
            _ => self.inbound.pair.casting_vote.give_up(),
        }
        self.inbound.record_casting_vote(cx, &self.settings);
        let is_allowed = peer.is_some_and(|peer| self.check_alone(cx, &peer));
        let right = match mode {
            Some(mode) if is_allowed => MayBeAlone::from(mode),
            _ => MayBeAlone::No,
        };
        let is_peer_off = self.assumed_peer().is_some();
        let Some(quorum) = self.current.quorum() else { return };
        let is_unfounded = mode.is_some() && !is_allowed && !is_peer_off && quorum.assumed_peer().is_some();
        if quorum.may_be_alone() != right || is_unfounded {
            self.update_role(cx, |machine| machine.allow_alone(right, is_peer_off));
        }
    }

    /// If this node cannot write its record, it supports the peer from memory, and leaves the next lease to it (T8).
    fn check_own_disk(&mut self, cx: &mut Context<'_>) {
        let local = self.local_status();
        self.inbound.reply_from_memory(cx, &self.settings, local);
        if self.role != Role::Primary && !self.holds_lease(cx.now) {
            self.inbound.publish_set_from_memory(cx.now);
        }
        if self.inbound.pair.cannot_write && self.quorum().is_some_and(|quorum| quorum.lease.claim.is_campaigning()) {
            // A hung write would keep the round open, and both votes from the peer.
            for reply in self.inbound.refuse_own_votes() {
                self.update_role(cx, |machine| machine.on_own_vote_reply(&reply));
            }
        }
        let needs_lease = self.role == Role::Primary && !self.holds_lease(cx.now) && !self.is_paused() && !self.leaving;
        if self.inbound.pair.cannot_write && needs_lease && self.quorum().is_some_and(Quorum::has_standby) {
            self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::Ineligible(CANNOT_WRITE.into())));
        }
    }

    /// Whether synchronous writes on this primary have been waiting for a change of the in-sync set for too long.
    pub(crate) fn do_commits_hang(&self, now: Instant) -> bool {
        self.settings.is_synchronous() && self.replicas.as_ref().is_some_and(|replicas| replicas.do_commits_hang(now))
    }

    fn update_casting_vote(&mut self, cx: &mut Context<'_>, peer: &str) {
        // A survivor that returns after a takeover may be unable to vote for a while.
        let is_replaced = !self.holds_lease(cx.now) && self.inbound.runs_on_now(cx.now, &self.settings) == Some(peer);
        // An operator who has set this role may take over on the peer, as after stopping this daemon.
        let has_retired = self.role == Role::Init && !self.inbound.pair.casting_vote.is_durable();
        if is_replaced || (has_retired && !self.holds_lease(cx.now)) {
            self.inbound.pair.casting_vote.give_up();
        } else if self.is_in_contact(cx.now, peer) {
            self.inbound.pair.casting_vote.on_contact();
            if self.is_peer_idle(cx.now, peer) {
                self.inbound.withdraw_vote(cx, &self.settings, peer);
            }
            let is_pinned = self.has_pinned_vote_of(cx.now, peer);
            // A returned peer may only reply: in the role init, or if its own connections are blocked.
            if is_pinned.is_some() || self.inbound.hears_heartbeats(cx.now, &self.settings, peer) {
                self.inbound.pair.on_return(peer);
            }
            match is_pinned {
                Some(true) => self.inbound.pair.casting_vote.take(),
                // The peer has other settings.
                Some(false) => self.inbound.pair.casting_vote.give_up(),
                None => {}
            }
        } else if self.runs_here() && !self.leaving {
            // The forcing must first be recorded in the in-sync set, because it accepts a loss of writes.
            let is_forced = self.runs_by_force() && self.replica_status(cx.now).is_none_or(|status| status.is_settled);
            if is_forced || (self.assumed_peer() == Some(peer) && !self.runs_by_force()) {
                self.inbound.withdraw_vote(cx, &self.settings, peer);
                let is_known_off = self.assumed_peer().is_some();
                self.inbound.pair.become_survivor(is_known_off);
            }
        }
    }

    /// Whether this node runs the resource on its casting vote, out of contact with its peer.
    pub(crate) fn serves_alone(&self, now: Instant) -> bool {
        let runs = self.runs_here() && self.holds_lease(now) && !self.runs_by_force();
        runs && self.inbound.has_casting_vote() && self.pair_peer().is_some_and(|peer| !self.is_in_contact(now, peer))
    }

    /// Whether the peer has the role `init` and has stopped the resource. In that role it sends no release.
    fn is_peer_idle(&self, now: Instant, peer: &str) -> bool {
        let Some(reply) = self.quorum().and_then(|quorum| quorum.reply_of(peer)) else { return false };
        reply.role == Role::Init
            && reply.bound.is_none()
            && !reply.readiness.is_unstopped
            && !self.is_paused()
            && !self.inbound.hears_heartbeats(now, &self.settings, peer)
    }

    /// If both nodes have granted the lease that this node holds: whether the peer has pinned its vote.
    fn has_pinned_vote_of(&self, now: Instant, peer: &str) -> Option<bool> {
        let reply = self.quorum()?.reply_of(peer)?;
        let has_both =
            reply.vote_reply.as_ref()?.refused.is_none() && self.inbound.bound(now)?.holder == self.inbound.me();
        (has_both && now < self.held_until()? && self.is_agreed_pair()).then_some(reply.is_pinned)
    }

    /// Reacts to a lost peer. Returns whether this node may assume its vote now.
    fn check_alone(&mut self, cx: &mut Context<'_>, peer: &str) -> bool {
        if self.holds_lease(cx.now) || self.lease().end().is_some_and(|end| cx.now < end) {
            if self.runs_by_force() && self.settings.may_be_on_both() && !self.is_in_contact(cx.now, peer) {
                self.inbound.withdraw_vote(cx, &self.settings, peer);
            }
            return self.needs_no_peer();
        }
        if !self.watch_peer(cx, peer) {
            return false;
        }
        if self.pair_mode() == Some(PairMode::AddressOnBoth) {
            return self.prepare_address_takeover(cx, peer);
        }
        if self.takeover_advice(cx.now).is_some() {
            self.log_cannot_take_over(cx);
        }
        self.inbound.has_casting_vote()
    }

    /// Returns whether the peer has been silent for long enough, or its daemon has died.
    fn watch_peer(&mut self, cx: &mut Context<'_>, peer: &str) -> bool {
        let (now, vote) = (cx.now, self.inbound.bound(cx.now).filter(|vote| vote.holder == peer));
        let is_excused = self.is_paused() || vote.is_some_and(|vote| vote.is_timed);
        let is_dead = self.settings.may_be_on_both()
            && vote.is_some_and(|vote| vote.is_renewed)
            && self.primary.is_none()
            && self.quorum().is_some_and(|quorum| {
                quorum
                    .unreachable(&self.settings)
                    .any(|(node, why)| node == peer && why.kind == NoContact::NotListening)
            });
        if is_excused || self.role_runs_nothing() || self.leaving || self.why_barred().is_some() {
            (self.peer_watch.began, self.peer_watch.suspicion) = (None, None);
            return false;
        }
        let began = *self.peer_watch.began.get_or_insert(now);
        let heard_at = self.inbound.fence.silent_for(now, peer).map_or(began, |silence| began.max(now - silence));
        self.peer_watch.suspicion.take_if(|(since, _)| heard_at > *since);
        let confirm_time = self.settings.heartbeat_interval / 2;
        let suspect_at = heard_at + silence_limit(&self.settings).saturating_sub(confirm_time);
        if self.peer_watch.suspicion.is_none() && (is_dead || now >= suspect_at) {
            let wait = if is_dead { confirm_time.min(PEER_RETRY_TIME) } else { confirm_time };
            self.peer_watch.suspicion = Some((now, now + wait));
            self.update_active_role(cx, RoleMachine::poll_peers);
            if self.settings.may_be_on_both() {
                // This host may be the one that is cut off.
                self.step_health(|health, facts| health.confirm_requirements(cx, facts));
            }
        }
        let next = self.peer_watch.suspicion.map_or(suspect_at, |(_, lost_at)| lost_at);
        self.peer_watch.next_check = (now < next).then_some(next);
        now >= next
    }

    /// With `allow_address_on_both`: frees this node's vote from a lost peer. Returns whether this node may take over.
    fn prepare_address_takeover(&mut self, cx: &mut Context<'_>, peer: &str) -> bool {
        // A peer that refuses the session is alive, and may have the addresses under another name.
        let is_refused = self.quorum().is_some_and(|quorum| quorum.is_refused_by(&self.settings, peer));
        if is_refused || self.parts_fault().is_some() || !self.health.are_requirements_sound(&self.settings) {
            return false;
        }
        self.inbound.withdraw_vote(cx, &self.settings, peer);
        self.detector.on_primary_lost(cx.now, silence_limit(&self.settings));
        true
    }

    /// Whether this node's vote is bound to the peer whose vote it assumes. Its own session may never reach that peer.
    pub(in crate::resource) fn votes_for_assumed_peer(&self, now: Instant) -> bool {
        let assumed = self.quorum().and_then(|quorum| quorum.assumed_peer());
        assumed.is_some() && assumed == self.inbound.bound(now).map(|vote| vote.holder)
    }

    /// Handles a peer's vote request, which may show that both nodes hold a lease.
    pub(in crate::resource) fn check_rival(&mut self, cx: &mut Context<'_>, request: &VoteRequest) {
        if request.kind == VoteKind::Renew && self.needs_no_peer() && self.holds_lease(cx.now) {
            self.update_active_role(cx, |machine| machine.on_rival_renewal(request));
        }
    }

    /// The peer, if it is out of contact and not known to be off, with `primary_needs_peer off`.
    fn silent_peer(&self, now: Instant) -> Option<&str> {
        let applies = self.pair_mode() == Some(PairMode::PrimaryContinues)
            && matches!(self.role, Role::Primary | Role::Secondary)
            && self.assumed_peer().is_none()
            && !self.inbound.pair.casting_vote.is_durable()
            && !self.runs_by_force();
        let has_tried = |peer: &str| {
            self.peer_watch.suspicion.is_some_and(|(_, lost_at)| now >= lost_at)
                || self.quorum().is_some_and(|quorum| quorum.unreachable(&self.settings).any(|(node, _)| node == peer))
        };
        self.pair_peer().filter(|peer| applies && has_tried(peer) && !self.is_in_contact(now, peer))
    }

    /// The command that takes over from a silent peer, and the writes that it may lose.
    pub(crate) fn takeover_advice(&self, now: Instant) -> Option<Diagnosis> {
        let peer = self.silent_peer(now)?;
        if self.inbound.has_casting_vote() || self.holds_lease(now) || self.is_paused() {
            return None;
        }
        let (me, name) = (self.inbound.me(), &self.settings.name);
        if self.replica_status(now).is_some_and(|own| own.lacks_data()) {
            let text = format!("{peer} is silent and may be serving, and {me} has no usable data");
            return Some(Diagnosis::new(text, [Remedy::advice(public!("Bring {peer} back"))]));
        }
        // A peer that has outlasted this node may have a durable casting vote (A8), and this node an outdated record (T8).
        let is_unheard = self.inbound.never_heard().is_some();
        let loss = match self.inbound.in_sync().newest().filter(|set| set.member_on(me).is_some()) {
            _ if self.settings.replication.is_none() => String::new(),
            None => format!(" {me} is NOT in sync, so writes may be missing."),
            Some(_) if is_unheard => format!(" {me} lacks all writes that {peer} has taken alone, if any."),
            Some(set) if set.is_synchronous || !set.has_member_besides(me) => {
                format!(
                    " {me} was in sync at their last contact: writes are missing only if {peer} has served alone since."
                )
            }
            Some(_) => format!(" The last writes may be missing, and so are all that {peer} has taken alone."),
        };
        let files = if self.program().has_files() { " The last changes of files may be missing." } else { "" };
        let ensure = if is_unheard {
            format!("Start {peer} if you can. Otherwise make sure that it is off and stays off until it can reach {me}")
        } else {
            format!("Make sure that {peer} is off")
        };
        let text = format!("{peer} is silent and may be serving.{loss}{files}");
        let takeover =
            Remedy::Advice(public!("{ensure}, then run on {me}:"), Some(format!("hastmonctl takeover {name}")));
        Some(Diagnosis::new(text.trim_end_matches('.'), [takeover]))
    }

    /// The command with which a primary that has lost its peer also outlasts its own reboot.
    pub(crate) fn reboot_warning(&self, now: Instant) -> Option<Finding> {
        let peer = self.silent_peer(now)?;
        if !self.inbound.has_casting_vote() {
            return None;
        }
        let (me, name) = (self.inbound.me(), &self.settings.name);
        let summary = public!("{me} serves alone, but would wait for {peer} after a reboot");
        let finding = Finding::new(CauseName::NodeUnreachable, false, summary).related(Relation::Absence, true);
        Some(finding.advise(public!("If {peer} is off, run on {me}:"), Some(format!("hastmonctl takeover {name}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::Hook;
    use crate::node::{Action, Input};
    use crate::testing::net::{A, B, Net};
    use crate::testing::{RESOURCE, s};
    use crate::wire::request::Request;

    fn file(lines: &str) -> String {
        let nodes = "secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2\nprimary_needs_peer off";
        format!("{nodes}\nresource {RESOURCE} {{\n{lines}\n}}")
    }

    fn running(lines: &str) -> Net {
        let mut net = Net::of([file(lines).as_str(); 2]);
        net.wait(s(15));
        net
    }

    /// Lets time pass while `a` keeps the resource. Returns whether `a` would then start alone after a reboot.
    #[track_caller]
    fn becomes_survivor(net: &mut Net) -> bool {
        net.wait(s(15));
        assert!(net.runs(A, RESOURCE), "{:?}", net.events(A));
        net.nodes[A].log.iter().fold(false, |last, action| match action {
            Action::RecordVote { record, .. } => record.has_casting_vote,
            _ => last,
        })
    }

    #[test]
    fn shutdown_no_longer_counts_after_a_return_in_the_role_init() {
        let net = &mut running("exec /r");
        net.give(B, Input::Stop);
        assert!(becomes_survivor(net));
        net.start(B, &file("exec /r\non b { role_on_start init }"));
        assert!(!becomes_survivor(net));
        net.kill(B);
        assert!(!becomes_survivor(net));
    }

    #[test]
    fn forcing_a_primary_that_serves_alone_keeps_its_epoch_below_a_later_takeover() {
        let net = &mut running("exec /r");
        net.kill(B);
        assert!(!becomes_survivor(net));
        let epoch = net.resource(A, RESOURCE).epoch();
        net.control(A, &Request::SetRole { role: Role::Primary, resources: [RESOURCE.into()].into(), force: true });
        assert!(becomes_survivor(net));
        assert_eq!(net.resource(A, RESOURCE).epoch(), epoch);
    }

    #[test]
    fn address_is_announced_again_before_the_vote_of_its_other_holder_is_free() {
        let lines = "address 10.0.0.9/24\nallow_address_on_both on\nlease 10";
        let net = &mut running(lines);
        net.give(A, Input::Stop);
        net.wait(s(20));
        assert!(net.runs(B, RESOURCE));
        net.kill(B);
        net.wait(s(20));
        net.start(A, &file(lines));
        net.wait(s(20));
        assert!(net.runs(A, RESOURCE));
        net.clear_logs();
        net.start(B, &file(lines));
        for _ in 0..2 {
            net.wait(s(7));
            assert_eq!([A, B].map(|at| net.calls(at, Hook::Start)), [1, 0], "{:?}", net.events(A));
        }
    }
}
