//! Predicts whether this node could vote, and as a secondary take over, if the primary failed now.
//!
//! The prediction appears in `status` and `explain` and is reported to the peers. It uses the same state as the real
//! decision, but never decides whether a takeover happens.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::message::Message;
use hastmon_replica::public;
use hastmon_replica::veto::{Stops, Veto};

use crate::config::Resource;
use crate::eligibility::Eligibility;
use crate::event::{GiveUpReason, RoleReason};
use crate::hooks::failures::part_message;
use crate::lease::timing;
use crate::lease::two_node::{is_fenced_pair, pins_votes};
use crate::readiness::{NoFailover, NoVote, Readiness};
use crate::reason::Reason;
use crate::resource::Supervisor;
use crate::role::{Quorum, RoleMachine};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The text sent to peers after a failed `stop`, because one of them may start a second copy of the resource.
const NOT_STOPPED: &str = "stop has failed, it may still run there";

/// Follows the reason of a standby that is a [last resort](is_last_resort).
pub(crate) const STILL_TRIES: &str = "; it still tries if no other node can run the resource";

/// What a secondary would do if the primary failed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FailoverOutlook {
    /// The node would take over after about this time.
    TakesOver(Duration),
    /// The node takes over once the named node is fenced. The fence script has been running for the given time.
    Fencing(String, Duration),
    /// No takeover while the resource is paused.
    Paused,
    /// No takeover until this time has passed, for the given reason.
    HoldsOff(Duration, Reason<NoFailover>),
    /// No takeover, because the votes without the primary's do not form a quorum.
    LacksVotes(Reason<NoFailover>),
    /// No takeover, for another reason.
    Cannot(Reason<NoFailover>),
}

impl FailoverOutlook {
    /// The text for `status`.
    pub(crate) fn describe(&self) -> Message {
        match self {
            Self::TakesOver(after) => public!("would take over in about {:.1} s", after.as_secs_f64()),
            Self::Fencing(node, since) => {
                public!("takes over as soon as {node} is off; the fence script has run for {} s", since.as_secs())
            }
            Self::Paused => "takes nothing over: paused".into(),
            Self::HoldsOff(left, why) => {
                public!("takes nothing over for another {} s: ", left.as_secs().max(1)) + why.message()
            }
            Self::LacksVotes(why) | Self::Cannot(why) => public!("cannot take over: ") + why.message(),
        }
    }

    /// Why it would not take over. A pause is left out: all nodes know of it.
    pub(crate) const fn obstacle(&self) -> Option<&Reason<NoFailover>> {
        match self {
            Self::TakesOver(_) | Self::Fencing(..) | Self::Paused => None,
            Self::HoldsOff(_, why) | Self::LacksVotes(why) | Self::Cannot(why) => Some(why),
        }
    }

    /// Whether the only obstacle is an earlier failed start.
    fn has_failed_before(&self) -> bool {
        self.obstacle().is_some_and(|why| why.kind == NoFailover::FailedBefore)
    }

    /// The obstacle for other nodes. It must stay the same between heartbeats, which a script's "20 s behind" does not.
    fn into_peer_reason(self) -> Option<Reason<NoFailover>> {
        let why = self.obstacle()?;
        Some(if why.kind == NoFailover::NotReady { Reason::new(why.kind, "") } else { why.clone() })
    }
}

/// Why no node runs the resource; `None` if this node is about to.
pub(in crate::resource) fn why_not_running(now: Instant, supervisor: &Supervisor) -> Option<String> {
    let quorum = supervisor.quorum();
    match (supervisor.role, failover_outlook(now, supervisor)) {
        (Role::Secondary, Some(FailoverOutlook::TakesOver(_)) | None) => None,
        // When a thousand resources start together, the last ones get their start slot after the alert delay.
        (Role::Primary, _) if supervisor.start_slot.is_queued() => None,
        // This node has just taken over.
        (Role::Primary, _) if supervisor.worker().is_some() && (!supervisor.is_settled() || quorum.is_none()) => None,
        (_, Some(standby)) => Some(format!("this node {}", standby.describe())),
        (Role::Primary, None) => {
            let waits = supervisor.role_machine().and_then(|machine| machine.why_waiting(now));
            let waits = waits.or_else(|| supervisor.describe_worker(now));
            Some(format!("this node is primary, and {}", waits.as_deref().unwrap_or("does not start it")))
        }
        (_, None) => {
            let mut missing: Vec<String> = Vec::new();
            if let Some(quorum) = quorum {
                if let Some((node, _, state)) = quorum.running_peer() {
                    return Some(format!("{node} reports {state}"));
                }
                for (node, _) in quorum.unreachable(&supervisor.settings) {
                    missing.push(node);
                }
            }
            if missing.is_empty() {
                return Some("no reachable node takes over".into());
            }
            Some(format!("not in reach: {}", missing.join(" and ")))
        }
    }
}

/// The readiness that this node reports to its peers.
pub(crate) fn readiness(now: Instant, supervisor: &Supervisor) -> Readiness {
    let (script, facts) = (supervisor.current_failures(), supervisor.facts());
    let not_stopped: Option<Message> = supervisor.may_still_run().then(|| NOT_STOPPED.into());
    let reports = || supervisor.part_warnings(now);
    let warnings = reports().map(|report| part_message(supervisor.program(), report));
    let outlook = failover_outlook(now, supervisor);
    let fault = supervisor.parts_fault().or_else(|| supervisor.network_fault().map(Message::public));
    let is_vetoed = |veto: &Veto| match outlook.as_ref().and_then(FailoverOutlook::obstacle).map(|why| why.kind) {
        Some(NoFailover::Vetoed) => true,
        Some(NoFailover::Data) => veto.bars(true),
        _ => veto.stops == Stops::PlannedMoves,
    };
    Readiness {
        veto: supervisor.veto(now).filter(is_vetoed),
        vote: supervisor.why_no_vote(now),
        needs_primary: outlook.as_ref().is_some_and(FailoverOutlook::has_failed_before)
            || (matches!(outlook, Some(FailoverOutlook::LacksVotes(_))) && takes_over_after_release(now, supervisor)),
        is_last_resort: outlook.as_ref().is_some_and(|outlook| is_last_resort(now, supervisor, outlook)),
        takeover: outlook.and_then(FailoverOutlook::into_peer_reason),
        script: script
            .filter(|failure| failure.is_status_unknown())
            .map(|failure| failure.message(supervisor.program()))
            .next(),
        parts: fault.or_else(|| supervisor.health.unmet_requirement()).or_else(|| supervisor.routes.denial(&facts)),
        routes: supervisor.routes.reports(&facts),
        probes: supervisor.health.shared_probes(),
        recorded_restrictions: supervisor.recorded_restrictions(),
        check_failed: supervisor.health.has_check_failed(now),
        was_found_running: supervisor.carryover.was_found_running(now),
        has_given_up: supervisor.holds_off(now).is_some()
            && matches!(
                supervisor.role_since(),
                Some((_, RoleReason::GaveUp(GiveUpReason::StartsFailed(_) | GiveUpReason::EndsOften { .. })))
            ),
        optional: supervisor.role_machine().and_then(RoleMachine::optional_problem),
        has_slow_disk: supervisor.inbound().has_slow_disk(),
        findings: supervisor.inbound().findings_of(&hastmon_replica::finding::Source::NextStart).to_vec(),
        images: supervisor.inbound().images.clone(),
        awaits_rehearsal: supervisor.carryover.last_images.awaits_rehearsal,
        last_start: supervisor.carryover.last_images.start.clone(),
        is_unstopped: supervisor.owes_stop(),
        unstopped_peer: unstopped_peer(now, supervisor).map(Into::into),
        reaches_network: supervisor.carryover.network.is_reached,
        is_stack_starting: not_stopped.is_none()
            && reports().next().is_some()
            && reports().all(|report| report.is_starting),
        trouble: Message::join(not_stopped.into_iter().chain(warnings)),
        replica: supervisor.replica_status(now),
    }
}

/// A peer that has not stopped the resource. It is not reported while it has this node's vote: the vote then bars
/// others, and every switchover would send a report that is soon stale.
fn unstopped_peer(now: Instant, supervisor: &Supervisor) -> Option<&str> {
    let node = supervisor.quorum()?.heard_unstopped_peer()?;
    supervisor.inbound().bound(now).is_none_or(|bound| bound.holder != node).then_some(node)
}

/// Whether this node would take over if the primary gave up and made its vote available. This is the case with two
/// hosts without a fence script, and with three while one is away.
fn takes_over_after_release(now: Instant, supervisor: &Supervisor) -> bool {
    supervisor.takes_over_automatically() && why_keep_lease(now, supervisor).is_none()
}

/// Whether the standby `node` lacks only an operator's command for a takeover, and the configuration chooses that.
pub(crate) fn takes_over_by_command(now: Instant, supervisor: &Supervisor, node: &str) -> bool {
    let (peers, settings) = (supervisor.inbound(), supervisor.settings());
    if settings.pair.primary_needs_peer != Some(false) || supervisor.pair_mode().is_none() {
        return false;
    }
    let lacks_only_vote = |of: &Readiness| of.needs_primary && !of.has(NoFailover::FailedBefore);
    if node == peers.me() {
        return peers.runs_on_now(now, settings).is_some() && lacks_only_vote(&readiness(now, supervisor));
    }
    let reply = supervisor.quorum().and_then(|quorum| quorum.reply_of(node));
    supervisor.inbound.has_casting_vote() && reply.is_some_and(|reply| lacks_only_vote(&reply.readiness))
}

/// The takeover outlook of this node; `None` unless it is a secondary in lease mode.
pub(crate) fn failover_outlook(now: Instant, supervisor: &Supervisor) -> Option<FailoverOutlook> {
    if supervisor.role() != Role::Secondary || supervisor.is_legacy() {
        return None;
    }
    if supervisor.is_paused() {
        return Some(FailoverOutlook::Paused);
    }
    let Some(lease) = supervisor.quorum() else {
        return Some(FailoverOutlook::Cannot("its worker has not reported yet".into()));
    };
    let eligibility = supervisor.eligibility(now);
    let is_pending = eligibility == Eligibility::Pending;
    if let Some(why) = eligibility.reason() {
        return Some(FailoverOutlook::Cannot(why));
    }
    if let Some(left) = supervisor.holds_off(now) {
        return Some(FailoverOutlook::HoldsOff(left, why_holds_off(now, supervisor)));
    }
    let outlook = outlook_of_candidate(now, supervisor, lease, is_pending);
    let Some(failed) = supervisor.failed_start() else { return Some(outlook) };
    let counts_as_ready = match outlook {
        FailoverOutlook::TakesOver(_) => true,
        FailoverOutlook::LacksVotes(_) => {
            let has_primary = supervisor.inbound().runs_on_now(now, supervisor.settings()).is_some();
            supervisor.pair_mode().is_some() && has_primary && takes_over_after_release(now, supervisor)
        }
        _ => false,
    };
    Some(if counts_as_ready { FailoverOutlook::Cannot(failed) } else { outlook })
}

/// Whether this standby tries to run the resource if no other node can, in spite of the obstacle in its `outlook`.
pub(crate) fn is_last_resort(now: Instant, supervisor: &Supervisor, outlook: &FailoverOutlook) -> bool {
    let yields_only_to_others = match outlook {
        FailoverOutlook::HoldsOff(..) => true,
        _ if outlook.has_failed_before() => true,
        // An ineligible node does not fence the other one of two hosts.
        FailoverOutlook::Cannot(_) if !is_fenced_pair(supervisor.settings()) => {
            matches!(supervisor.eligibility(now), Eligibility::LastResort(_))
        }
        _ => false,
    };
    let would_win = |lease: &Quorum| outlook_of_candidate(now, supervisor, lease, false).obstacle().is_none();
    yields_only_to_others && supervisor.quorum().is_some_and(would_win)
}

/// The outlook of a standby that would campaign. `is_pending`: its eligibility test has no result yet.
fn outlook_of_candidate(now: Instant, supervisor: &Supervisor, lease: &Quorum, is_pending: bool) -> FailoverOutlook {
    if supervisor.inbound().waits_for_peer_config() {
        let why = "its new node list takes effect only when the other of the two hosts has the same configuration";
        return FailoverOutlook::Cannot(why.into());
    }
    if let Some(why) = too_few_votes(now, supervisor, lease) {
        return FailoverOutlook::LacksVotes(Message::public(why).into());
    }
    let (fence, settings) = (&supervisor.inbound().fence, supervisor.settings());
    if let Some(why) = &fence.cut_off {
        return FailoverOutlook::Cannot(public!("this host is the one that is cut off: {why}").into());
    }
    let fails = fence.failing_node().zip(Some(settings.name.as_str())).or_else(|| fence.failing_shared());
    if let Some((node, name)) = fails
        && pins_votes(settings)
    {
        return FailoverOutlook::Cannot(
            public!(
                "{node} has to be fenced first, and fencing failed; retrying (hastmonctl history --resource {name})"
            )
            .into(),
        );
    }
    if let Some(node) = holder_with_failed_stop(now, supervisor) {
        return FailoverOutlook::Cannot(
            public!("stop has failed on {node}, which blocks a failover until the resource is stopped there or {node} is off").into(),
        );
    }
    if !supervisor.takes_over_automatically() {
        return FailoverOutlook::Cannot("auto_takeover is off, so an operator must move the resource".into());
    }
    if is_pending && supervisor.health.awaits_requirements(now, &supervisor.settings) {
        return FailoverOutlook::Cannot("a requirement has not been tested yet".into());
    }
    if is_pending {
        return FailoverOutlook::Cannot("its first status check has not ended yet".into());
    }
    if let Some((node, started_at)) = fence.in_progress() {
        return FailoverOutlook::Fencing(node.to_string(), now.since(started_at));
    }
    // With two nodes, a dead peer is fenced first. That takes long enough for an operator to see it, so subtract the
    // silence so far.
    let me = supervisor.inbound().me();
    let other = settings.nodes.iter().find(|node| *node != me && is_fenced_pair(settings));
    let silent = other.and_then(|other| fence.silent_for(now, other)).filter(|silent| *silent >= settings.lease);
    let longer = other.map_or(Duration::ZERO, |other| fence.extra_wait(settings, other));
    FailoverOutlook::TakesOver((timing::failover_time(settings) + longer).saturating_sub(silent.unwrap_or_default()))
}

/// The holder or former primary whose `stop` has failed. A node that is heard is not fenced, and releases nothing while
/// the resource may run.
fn holder_with_failed_stop(now: Instant, supervisor: &Supervisor) -> Option<&str> {
    let Some(bound) = supervisor.inbound().bound(now) else { return supervisor.quorum()?.unstopped_peer() };
    matches!(supervisor.inbound().state_on(bound.holder), Some((_, State::Failed))).then_some(bound.holder)
}

fn why_holds_off(now: Instant, supervisor: &Supervisor) -> Reason<NoFailover> {
    let me = supervisor.inbound().me();
    match supervisor.role_since() {
        Some((_, RoleReason::GaveUp(why @ GiveUpReason::EndsOften { .. }))) => public!("{why} on {me}").into(),
        Some((_, RoleReason::GaveUp(GiveUpReason::ScriptFails(_) | GiveUpReason::NotStopped { .. }))) => {
            public!("its script could not be started on {me} a moment ago").into()
        }
        _ => {
            let failed = supervisor.failures(now).next().map(|failure| failure.message(supervisor.program()));
            Reason::new(NoFailover::StartsFailed, failed.unwrap_or_default())
        }
    }
}

/// Why the votes without the primary's do not form a quorum.
fn too_few_votes(now: Instant, supervisor: &Supervisor, lease: &Quorum) -> Option<String> {
    let peers = supervisor.inbound();
    let holder = peers.bound(now).map(|bound| bound.holder).filter(|holder| *holder != peers.me());
    let primary = peers.runs_on_now(now, supervisor.settings()).or(holder);
    why_no_quorum(now, supervisor, lease, primary)
}

/// Why no node could win the lease if this node released it.
pub(in crate::resource) fn why_keep_lease(now: Instant, supervisor: &Supervisor) -> Option<String> {
    let lease = supervisor.quorum()?;
    why_no_quorum(now, supervisor, lease, None).map(|why| format!("no other node would get the lease: {why}"))
}

/// The refusal text for a vote that is pinned to `holder` by default. Such a vote becomes free when the holder is
/// fenced.
fn default_pin_refusal(settings: &Resource, holder: &str) -> Option<Reason<NoVote>> {
    pins_votes(settings).then(|| Reason::kept_for(holder))
}

/// Why the votes of all nodes except `primary` do not form a quorum.
fn why_no_quorum(now: Instant, supervisor: &Supervisor, lease: &Quorum, primary: Option<&str>) -> Option<String> {
    let (peers, settings) = (supervisor.inbound(), supervisor.settings());
    // Avoid building the voter set, which computes a digest. This runs at every heartbeat of a peer.
    let (of, needed) = (settings.nodes.len(), settings.nodes.len() / 2 + 1);
    let counts = |node: &str| primary != Some(node);
    // Pinned votes become free when the holder is fenced or releases them.
    let holder = primary.or_else(|| Some(peers.bound(now)?.holder));
    let pinned = holder.and_then(|holder| default_pin_refusal(settings, holder));
    let is_lost = |why: &&Reason<NoVote>| pinned.as_ref() != Some(why);
    let mut lost: Vec<String> = lease
        .readiness()
        .filter(|(node, _)| counts(node))
        .filter_map(|(node, peer)| Some(format!("{node}: {}", peer.vote.as_ref().filter(is_lost)?)))
        .collect();
    lost.extend(supervisor.why_no_vote(now).filter(|why| is_lost(&why)).map(|why| format!("{}: {why}", peers.me())));
    // A standby that may assume the vote of its peer needs only its own.
    if lost.is_empty() && supervisor.needs_no_peer() && supervisor.role() == Role::Secondary {
        return None;
    }
    if let Some(advice) = supervisor.takeover_advice(now) {
        return Some(advice.to_string());
    }
    // With two nodes, the vote of a fenced peer is assumed.
    if lost.is_empty() && is_fenced_pair(settings) {
        let why = supervisor.why_not_fence_peer()?;
        return Some(format!("{why}. If it is off for certain: hastmonctl takeover {}", settings.name));
    }
    let in_reach = usize::try_from(lease.reachable_after_restart()).unwrap_or(usize::MAX);
    let gone = primary.filter(|primary| lease.is_connected(primary));
    let is_counted = gone.is_some_and(|gone| lease.unreachable(settings).all(|(node, _)| node != gone));
    let left = in_reach.saturating_sub(usize::from(is_counted)).saturating_sub(lost.len());
    if left >= needed {
        return None;
    }
    if lost.is_empty() && is_counted && supervisor.pair_mode().is_some() {
        return Some("two hosts need an operator for a takeover; a witness makes it automatic".into());
    }
    // Give the reason for peers that are connected only under previous settings. Their configuration differs, and
    // nothing else shows that.
    lost.extend(lease.unreachable(settings).filter(|(node, _)| counts(node)).map(|(node, why)| {
        match lease.is_connected(&node) {
            true => format!("{node}: {why}"),
            false => format!("{node} is not in reach"),
        }
    }));
    let without = gone.map_or(String::new(), |primary| format!(" without {primary}"));
    let lost = if lost.is_empty() { String::new() } else { format!(" ({})", lost.join("; ")) };
    Some(format!("{left} of {of} votes in reach{without}, needs {needed}{lost}"))
}

#[cfg(test)]
mod tests;
