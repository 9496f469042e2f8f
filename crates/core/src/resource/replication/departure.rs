//! The orderly shutdown of a node, as a planned move.
//!
//! A departing asynchronous primary lets a standby catch up, stops, and keeps the lease until the standby has the last
//! writes. Any departing node votes until the lease holder has *cleared* it: the in-sync set and the pins no longer
//! need that node. Every wait has a limit, and no safety rule depends on one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::human_bytes;

use super::{Facts, Replicas};
use crate::eligibility::Members;
use crate::event::Event;
use crate::lease::in_sync::InSyncSet;
use crate::lease::rules::{Rule, is_disabled};
use crate::lease::two_node::is_pair;
use crate::readiness::NoFailover;
use crate::replication::{CopyState, Goal, Member, Position, ReplicaStatus};
use crate::resource::Context;
use crate::role::quorum::Quorum;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// A member announces its departure after this time. Hosts that are shut down together thus all stay in the set, and
/// any of them can start the resource later.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(500);
/// The limit of all waits for slow commands. It leaves room for the other stages within the unit's `TimeoutStopSec`.
const BUSY_TIME: Duration = Duration::from_secs(60);
/// The limit of the wait before the stop. It is for servers that send nothing once they have stopped.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// The limit of the wait after the stop, during which the resource runs nowhere.
const LAST_WRITES_TIME: Duration = Duration::from_secs(20);
/// The limit of the wait to be cleared. It covers an election, a promotion and a commit on slow disks.
const VOTING_TIME: Duration = Duration::from_secs(20);
/// A departing node requests the peers' status this many times per heartbeat.
const POLLS_PER_HEARTBEAT: u32 = 8;

/// The stages, in order. A node without the lease begins with `Voting`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The primary finishes a slow command, during which it sends nothing to its standbys.
    Busy,
    /// The primary serves until a standby has reached this position.
    CatchUp(Option<Position>),
    Stopping,
    /// The resource has stopped, and the lease is kept until a standby has everything.
    LastWrites,
    Voting,
    Done,
}

/// The progress of this node's shutdown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    stage: Stage,
    /// When the stage began.
    since: Instant,
    announce_at: Instant,
    pub(super) poll_at: Instant,
    /// This node was primary, and its successor could outlast the loss of the quorum once it is elected and pinned.
    elects_successor: bool,
}

/// The departing node's side.
impl Replicas {
    pub(in crate::resource) fn begin_departure(&mut self, facts: &Facts<'_>) {
        let now = facts.now;
        let stage = if facts.holds_lease { Stage::Busy } else { Stage::Voting };
        let announce_at = if is_member(facts, facts.me) && !facts.holds_lease { now + ANNOUNCEMENT_DELAY } else { now };
        let departure = Departure { stage, since: now, announce_at, poll_at: now, elects_successor: false };
        self.departure.get_or_insert(departure);
    }

    fn stage(&self) -> Option<Stage> {
        self.departure.map(|departure| departure.stage)
    }

    pub(in crate::resource) const fn is_departing(&self) -> bool {
        self.departure.is_some()
    }

    pub(super) fn announces_departure(&self, now: Instant) -> bool {
        self.departure.is_some_and(|departure| now >= departure.announce_at)
    }

    /// Whether the present role must go on for now.
    pub(in crate::resource) fn delays_shutdown(&self) -> bool {
        matches!(self.stage(), Some(Stage::Busy | Stage::CatchUp(_) | Stage::Voting))
    }

    /// Whether the lease must be kept after the stop.
    pub(in crate::resource) fn hands_over_writes(&self, facts: &Facts<'_>) -> bool {
        matches!(self.stage(), Some(Stage::Stopping | Stage::LastWrites)) && !facts.settings.is_synchronous()
    }

    /// Whether this node must vote after its last worker has exited.
    pub(in crate::resource) fn votes_for_successor(&self) -> bool {
        self.departure.is_some_and(|departure| departure.elects_successor && departure.stage != Stage::Done)
    }

    /// Advances the departure. Returns whether the status must be exchanged with the peers now.
    pub(in crate::resource) fn check_departure(&mut self, cx: &mut Context<'_>, facts: &Facts<'_>) -> bool {
        let Some(mut departure) = self.departure else { return false };
        let before = departure.stage;
        while let Some(next) = self.next_stage(facts, &departure) {
            match (departure.stage, next) {
                (_, Stage::Stopping) => departure.elects_successor = self.has_successor_to_pin(facts),
                // Only a report from after the stop has the final position.
                (_, Stage::LastWrites) => self.order_goal(cx, facts, Goal::Observe),
                (Stage::LastWrites, _) if !facts.has_only_files() => _ = self.log_unsent_writes(cx, facts),
                _ => {}
            }
            (departure.stage, departure.since) = (next, facts.now);
        }
        let is_due = facts.now >= departure.poll_at;
        if is_due {
            departure.poll_at = facts.now + facts.settings.heartbeat_interval / POLLS_PER_HEARTBEAT;
        }
        self.departure = Some(departure);
        departure.stage != before || (is_due && !matches!(departure.stage, Stage::Stopping | Stage::Done))
    }

    fn next_stage(&self, facts: &Facts<'_>, departure: &Departure) -> Option<Stage> {
        let (waited, is_asynchronous) = (facts.now.since(departure.since), !facts.settings.is_synchronous());
        let is_busy = self.is_busy() && self.lead.is_some() && facts.now < departure.announce_at + BUSY_TIME;
        match departure.stage {
            // Nothing moves during a pause.
            Stage::Busy | Stage::CatchUp(_) | Stage::Stopping if facts.is_paused => Some(Stage::Done),
            Stage::Busy if is_busy => None,
            Stage::Busy => Some(Stage::CatchUp(self.report().and_then(|report| report.position))),
            Stage::CatchUp(_) if is_busy => Some(Stage::Busy),
            Stage::CatchUp(target) => {
                let waits = is_asynchronous
                    && self.lead.is_some()
                    && !(facts.has_only_files() && self.standbys(facts).any(|(node, _)| facts.awaits_moment_on(node)))
                    && (self.awaits_standby(facts, target, CopyState::is_promotable) || self.awaits_member(facts));
                (!waits || waited >= CATCH_UP_TIME).then_some(Stage::Stopping)
            }
            Stage::Stopping | Stage::LastWrites if !facts.holds_lease => Some(Stage::Voting),
            Stage::Stopping => {
                let has_stopped =
                    !facts.has_active_worker && !facts.is_starting_or_stopping && facts.state() != Some(State::Failed);
                (is_asynchronous && has_stopped && !self.hands_over_files(facts)).then_some(Stage::LastWrites)
            }
            Stage::LastWrites => {
                (!self.awaits_last_writes(facts) || waited >= LAST_WRITES_TIME).then_some(Stage::Voting)
            }
            Stage::Voting if is_disabled(Rule::DepartingVote) => Some(Stage::Done),
            Stage::Voting => (!self.is_vote_needed(facts, departure) || waited >= VOTING_TIME).then_some(Stage::Done),
            Stage::Done => None,
        }
    }

    /// The other data nodes that are heard, and whose copies may be promoted without force.
    fn standbys<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = (&'a str, &'a ReplicaStatus)> {
        self.recent_copies(facts).filter(|(node, _)| !facts.settings.is_replica_only(node))
    }

    /// Whether no standby that would take over has reached `target`, and some standby still can.
    fn awaits_standby(&self, facts: &Facts<'_>, target: Option<Position>, receives: fn(CopyState) -> bool) -> bool {
        let has_arrived =
            self.standbys(facts).any(|(node, status)| status.position() >= target && facts.is_eligible_node(node));
        let is_under_way =
            self.standbys(facts).any(|(_, status)| status.position() < target && status.state().is_some_and(receives));
        is_under_way && !has_arrived && !is_disabled(Rule::LastWrites)
    }

    /// Whether no standby is in the committed set, which it needs to take over, and a streaming one can still join.
    fn awaits_member(&self, facts: &Facts<'_>) -> bool {
        let set = self.lead.as_ref().and_then(|lead| lead.holder.settled());
        let has_member = self.standbys(facts).any(|(node, _)| set.is_some_and(|set| set.member_on(node).is_some()));
        let can_join = |status: &ReplicaStatus| status.state() == Some(CopyState::Streaming) && !status.is_departing;
        !has_member && self.standbys(facts).any(|(_, status)| can_join(status))
    }

    fn awaits_last_writes(&self, facts: &Facts<'_>) -> bool {
        match self.current_report() {
            Some(own) => self.awaits_standby(facts, own.position, |state| state == CopyState::Streaming),
            None => !self.has_failed_disk() && self.standbys(facts).next().is_some(),
        }
    }

    fn log_unsent_writes(&self, cx: &mut Context<'_>, facts: &Facts<'_>) -> Option<()> {
        let own = self.report()?;
        let members = self.standbys(facts).filter(|(node, _)| is_member(facts, node));
        let (best, node) = members.filter_map(|(node, status)| Some((status.position()?, node))).max()?;
        let what = if own.is_busy {
            format!("{node} may lack the last writes, because this shutdown has interrupted a slow command")
        } else {
            let bytes = own.position?.offset.checked_sub(best.offset).filter(|bytes| *bytes > 0)?;
            format!("{node} has not confirmed the last {} of writes before this shutdown", human_bytes(bytes))
        };
        cx.event(facts.settings, Event::WritesLost { what });
        Some(())
    }

    /// One of two voters needs no such help: the announcement of the shutdown replaces the vote.
    fn has_successor_to_pin(&self, facts: &Facts<'_>) -> bool {
        facts.settings.pins_only_copy()
            && !is_pair(facts.voters.len())
            && self.standbys(facts).any(|(node, _)| self.may_succeed(facts, node))
    }

    /// The last reply of a member that has just rejoined still says that it cannot take over. If it has no quorum
    /// without this node, only a `stop` or `drain` rules it out.
    fn may_succeed(&self, facts: &Facts<'_>, node: &str) -> bool {
        let obstacle = facts.quorum().and_then(|quorum| quorum.why_no_failover(node));
        let is_restricted = obstacle.is_some_and(|why| why.kind == NoFailover::Restricted);
        facts.is_eligible_node(node)
            || facts.awaits_moment_on(node)
            || (is_member(facts, node) && !is_restricted && !self.keeps_quorum(facts))
    }

    fn is_vote_needed(&self, facts: &Facts<'_>, departure: &Departure) -> bool {
        let voted = facts.votes_for.and_then(|node| self.recent_status(facts, node));
        if let Some(holder) = voted.filter(|status| status.is_holder) {
            return holder.cleared.iter().all(|node| node != facts.me);
        }
        departure.elects_successor
            && self.standbys(facts).any(|(node, status)| is_member(facts, node) && !status.is_departing)
    }

    /// The goal of a departing standby. A script that manages the set removes a replica only when that has gone, so the
    /// replica is stopped if the primary could not go on otherwise.
    pub(super) fn departure_goal(&self, facts: &Facts<'_>) -> Goal {
        let must_stop = facts.is_set_managed_by_script()
            && facts.role == Role::Secondary
            && is_member(facts, facts.me)
            && self.announces_departure(facts.now)
            && self.leader(facts).is_some_and(|(_, status)| !status.is_departing)
            && self.needs_pins(facts);
        if must_stop { Goal::Stop } else { Goal::Observe }
    }
}

/// The lease holder's side.
impl Replicas {
    fn departing_peers<'a>(&'a self, facts: &'a Facts<'_>) -> impl Iterator<Item = &'a String> {
        facts.settings.nodes.iter().filter(|node| self.is_peer_departing(facts, node))
    }

    fn is_peer_departing(&self, facts: &Facts<'_>, node: &str) -> bool {
        self.recent_status(facts, node).is_some_and(|status| status.is_departing)
    }

    /// Whether a voter is heard, and is not shutting down.
    fn stays(&self, facts: &Facts<'_>, node: &str) -> bool {
        if node == facts.me {
            return !self.is_departing();
        }
        self.recent_status(facts, node).is_some_and(|status| !status.is_departing)
    }

    /// Whether a quorum is left after the departures.
    fn keeps_quorum(&self, facts: &Facts<'_>) -> bool {
        let voters = facts.set_voters();
        is_pair(voters.len()) || voters.iter().filter(|node| self.stays(facts, node)).count() >= voters.quorum()
    }

    /// Whether the primary outlasts the departures only as the only in-sync copy.
    fn needs_pins(&self, facts: &Facts<'_>) -> bool {
        facts.settings.pins_only_copy() && !facts.is_strict() && !self.keeps_quorum(facts)
    }

    /// Whether a departure keeps the copy on `node` out of the set. A copy stays a member if the primary will stop or
    /// block anyway, because it can then take over later.
    pub(super) fn is_excluded_by_departure(&self, facts: &Facts<'_>, set: &InSyncSet, node: &str) -> bool {
        if self.is_departing() || self.departing_peers(facts).next().is_none() {
            return false;
        }
        if self.needs_pins(facts) {
            return true;
        }
        let has_other_replica = set.members.iter().any(|it| it.node != facts.me && self.stays(facts, &it.node));
        self.is_peer_departing(facts, node)
            && self.keeps_quorum(facts)
            && !facts.is_set_managed_by_script()
            && (has_other_replica || !facts.is_strict())
    }

    /// The departing nodes that need not wait for this node.
    pub(super) fn cleared(&self, facts: &Facts<'_>) -> Vec<String> {
        self.departing_peers(facts).filter(|_| facts.holds_lease && !self.needs_voters(facts)).cloned().collect()
    }

    /// Whether this holder is starting, stopping, changing the set or collecting pins.
    fn needs_voters(&self, facts: &Facts<'_>) -> bool {
        let Some(lead) = self.lead.as_ref().filter(|_| !self.is_departing()) else {
            return !facts.is_paused && facts.state() != Some(State::Failed);
        };
        let Some(set) = lead.holder.settled() else { return true };
        let must_leave = |it: &Member| it.node != facts.me && self.is_excluded_by_departure(facts, set, &it.node);
        let is_pinned = |quorum: &Quorum| quorum.is_pinned() && quorum.lease.claim.has_only_copy_pins();
        // A voter that has just exited still has a recent status.
        let is_connected =
            |node: &str| node == facts.me || facts.quorum().is_some_and(|it| it.reply_of(node).is_some());
        let is_in_doubt = facts.voters.iter().any(|node| self.stays(facts, node) && !is_connected(node));
        set.members.iter().any(must_leave)
            || (is_in_doubt && set.members.len() > 1 && facts.settings.pins_only_copy())
            || (lead.followers.has_missing() && !facts.is_strict())
            || (self.members(facts) == Members::OnlyThisCopy && !facts.quorum().is_some_and(is_pinned))
    }
}

fn is_member(facts: &Facts<'_>, node: &str) -> bool {
    facts.in_sync.newest().is_some_and(|set| set.member_on(node).is_some())
}
