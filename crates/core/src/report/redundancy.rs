//! Computes how many more nodes may fail, from this node's point of view, and which problems reduce that number. Used
//! only for reports; no action depends on it.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::lease::two_node::{is_fenced_pair, is_pair, pins_votes};
use crate::reason::{NoContact, Reason};
use crate::resource::Supervisor;
use crate::resource::failover::outlook::{self, FailoverOutlook};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::detail::StatusDetail;

/// Why a node that calls refuses connections.
const LISTENS_ELSEWHERE: &str = "connection refused. Either that node is configured with a different address or port: copy the configuration from here and run hastmonctl reload there; or hastmon does not run there: start it";

const FENCED_ADVICE: &str = "the fence script has turned it off: power it on once it is repaired";
/// Advice for a node that has a different secret. Only the administrator knows which secret is correct.
const SECRET_ADVICE: &str =
    "copy the configuration with the correct secret to the other node, then run hastmonctl reload there";

/// Why a node does not contribute to redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    /// The node is unreachable.
    Unreachable,
    /// The node connects to this one but does not accept connections. Either its resource is running without a daemon,
    /// or a firewall blocks one direction.
    NoReply,
    /// The node replies to this one but cannot connect to it, so its own requests do not arrive.
    CannotConnect,
    /// The node has a different secret and is accepted only with the previous one.
    DifferentSecret,
    /// The node does not vote.
    NoVote,
    /// The node would not take over.
    NoFailover,
    /// The node has the role `init`, and no other node would take over either.
    RoleInit,
}

/// A node that does not contribute to redundancy, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeProblem {
    pub(crate) node: String,
    pub(crate) what: ProblemKind,
    pub(crate) why: Message,
}

impl NodeProblem {
    /// Describes the problem, for example "is not in reach: Connection refused".
    pub(crate) fn describe(&self) -> Message {
        public!("{}: ", self.predicate()) + self.why.clone()
    }

    /// The problem without its reason, to follow the node's name.
    pub(super) const fn predicate(&self) -> &'static str {
        match self.what {
            ProblemKind::Unreachable => "is not in reach",
            ProblemKind::NoReply => "connects to this node, but does not answer",
            ProblemKind::CannotConnect => "answers, but cannot connect to this node",
            ProblemKind::DifferentSecret => "has a different secret",
            ProblemKind::NoVote => "gives no vote",
            ProblemKind::NoFailover => "would not take over",
            ProblemKind::RoleInit => "has the role init",
        }
    }
}

/// The remaining redundancy of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Redundancy {
    /// The number of available votes beyond the quorum; `None` if there is no quorum.
    pub(crate) spare_votes: Option<u32>,
    /// The number of node failures tolerated. If any such number of nodes fail, the resource keeps running or fails
    /// over automatically.
    pub(crate) may_fail: u32,
    /// The nodes that do not contribute to redundancy.
    pub(crate) problems: Vec<NodeProblem>,
    /// Whether a peer connected and was rejected, which shows that the network works.
    has_rejected_peer: bool,
    /// The nodes without a session, each with the kind of reason.
    missing: Vec<(String, NoContact)>,
}

impl Redundancy {
    /// The nodes whose host is up while nothing listens on the daemon's port.
    pub(crate) fn not_listening(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().filter(|(_, kind)| *kind == NoContact::NotListening).map(|(node, _)| node)
    }

    /// Whether no other node responds at all, not even by refusing the connection. It is then more likely that this
    /// host is isolated than that several others failed at once.
    pub(crate) fn is_isolated(&self, voters: u32) -> bool {
        let has_answered =
            |node: &String| self.missing.iter().any(|(of, kind)| of == node && *kind != NoContact::Other);
        let is_silent =
            |problem: &&NodeProblem| problem.what == ProblemKind::Unreachable && !has_answered(&problem.node);
        let silent = u32::try_from(self.problems.iter().filter(is_silent).count()).unwrap_or(u32::MAX);
        !self.has_rejected_peer && silent > 1 && silent.saturating_add(1) == voters
    }
}

/// Returns the number of votes that a primary needs now. With two nodes, one vote is enough if the peer is off or can
/// be fenced, or if this node may run the resource alone.
pub(crate) fn votes_needed(supervisor: &Supervisor) -> u32 {
    let settings = supervisor.settings();
    let majority = if is_fenced_pair(settings) || supervisor.needs_no_peer() || offline_peer(supervisor).is_some() {
        1
    } else {
        settings.nodes.len() / 2 + 1
    };
    u32::try_from(majority).unwrap_or(u32::MAX)
}

/// Whether this node reaches fewer voters than the resource needs.
pub(super) fn lacks_quorum(supervisor: &Supervisor, detail: &StatusDetail) -> bool {
    detail.reachable.is_some_and(|votes| votes < votes_needed(supervisor).min(detail.voters))
}

/// Two-node cluster: returns the peer while it is off and this node needs no vote from it.
pub(crate) fn offline_peer(supervisor: &Supervisor) -> Option<&str> {
    supervisor.assumed_peer().filter(|_| is_pair(supervisor.settings().nodes.len()))
}

/// For a witness, the voters that call it, and itself. It votes in their connections, so it need not reach them.
pub(crate) fn callers(now: Instant, supervisor: &Supervisor) -> u32 {
    if supervisor.role() != Role::Witness {
        return 0;
    }
    let settings = supervisor.settings();
    let statuses = supervisor.inbound().peer_statuses(now, settings);
    let calls = |node: &&String| statuses.get(node.as_str()).is_some_and(|status| status.silent_for.is_none());
    u32::try_from(settings.nodes.iter().filter(calls).count() + 1).unwrap_or(u32::MAX)
}

/// Computes the redundancy. Returns `None` if the resource has no role that monitors the other nodes.
pub(crate) fn redundancy(now: Instant, supervisor: &Supervisor) -> Option<Redundancy> {
    let quorum = supervisor.quorum()?;
    let (peers, settings) = (supervisor.inbound(), supervisor.settings());
    let (is_witness, mut problems) = (supervisor.role() == Role::Witness, Vec::new());
    let mut add_problem = |node: &str, what, why| problems.push(NodeProblem { node: node.into(), what, why });
    let statuses = peers.peer_statuses(now, settings);
    let is_heard = |node: &String| statuses.get(node.as_str()).is_some_and(|status| status.silent_for.is_none());
    let unreached = |node: &String| if is_heard(node) { ProblemKind::NoReply } else { ProblemKind::Unreachable };
    let missing: Vec<_> = quorum.unreachable(settings).collect();
    for (node, why) in &missing {
        match unreached(node) {
            ProblemKind::NoReply if why.kind == NoContact::Other && is_witness => {}
            // The peer's worker is alive, so its daemon usually is too.
            ProblemKind::NoReply if why.kind == NoContact::NotListening => {
                add_problem(node, ProblemKind::NoReply, LISTENS_ELSEWHERE.into())
            }
            ProblemKind::Unreachable if peers.fence.fenced_node() == Some(node) => {
                add_problem(node, ProblemKind::Unreachable, FENCED_ADVICE.into())
            }
            what => add_problem(node, what, public!("{why}")),
        }
    }
    if quorum.reachable_voters() < quorum.voters() {
        let is_listed = |node: &String| missing.iter().any(|(of, _)| of == node) || (is_witness && is_heard(node));
        let is_known = |node: &String| node == peers.me() || quorum.is_connected(node) || is_listed(node);
        // If an unreachable node has no known name, it could be any of the nodes.
        let are_named = missing.iter().all(|(node, _)| settings.nodes.contains(node));
        let unheard = settings.nodes.iter().filter(|node| are_named && !is_known(node));
        unheard.for_each(|node| {
            let was_heard = statuses.contains_key(node.as_str()) || peers.fence.silent_for(now, node).is_some();
            let why = if was_heard { "contact was lost" } else { "no contact yet" };
            add_problem(node, ProblemKind::Unreachable, why.into());
        });
    }
    for (node, _) in quorum.replies().filter(|(node, _)| !statuses.contains_key(node)) {
        let rejection = peers.why_rejected(node).into_iter();
        rejection.for_each(|why| add_problem(node, ProblemKind::CannotConnect, public!("{why}")));
    }
    let differ = statuses.keys().filter(|node| supervisor.secrets.has_another_secret(node));
    differ.for_each(|node| add_problem(node, ProblemKind::DifferentSecret, SECRET_ADVICE.into()));
    let votes = quorum.readiness().map(|(node, unfit)| (node, unfit.vote));
    let expected = expected_pin(now, supervisor);
    for (node, why) in votes.chain([(peers.me(), supervisor.why_no_vote(now))]).filter(|(_, why)| *why != expected) {
        why.iter().for_each(|why| add_problem(node, ProblemKind::NoVote, public!("{why}")));
    }

    let idle = quorum.replies().filter(|(_, reply)| reply.role == Role::Init).map(|(node, _)| node);
    let (mut successors, mut idle) = (0_u32, idle.collect::<BTreeSet<_>>());
    let standby = outlook::failover_outlook(now, supervisor);
    successors += u32::from(matches!(standby, Some(FailoverOutlook::TakesOver(_) | FailoverOutlook::Fencing(..))));
    let mut obstacles =
        Vec::from_iter(standby.as_ref().and_then(FailoverOutlook::obstacle).map(|why| (peers.me(), why)));
    obstacles.extend(obstacles_of_silent_standbys(now, supervisor));
    for (node, status) in statuses {
        match (status.role, quorum.why_no_failover(node)) {
            _ if status.silent_for.is_some() => {}
            (Role::Secondary, None) => successors += 1,
            (Role::Secondary, Some(why)) => obstacles.push((node, why)),
            (Role::Init, _) => _ = idle.insert(node),
            (Role::Primary | Role::Witness, _) => {}
        }
    }
    obstacles.retain(|(node, _)| !settings.is_replica_only(node) && !supervisor.is_reserve(now, node));
    obstacles.retain(|(node, _)| !outlook::takes_over_by_command(now, supervisor, node));
    obstacles.iter().for_each(|(node, why)| add_problem(node, ProblemKind::NoFailover, qualify(supervisor, node, why)));
    // Nodes in the role `init` may be intentional if another node can take over.
    let next = public!("hastmonctl role secondary {} there", settings.name);
    idle.retain(|_| successors == 0);
    idle.into_iter().for_each(|node| add_problem(node, ProblemKind::RoleInit, next.clone()));
    let spare_votes =
        count_spare_votes(supervisor, quorum.reachable_after_restart().max(callers(now, supervisor)), &problems);
    let has_rejected_peer = settings.nodes.iter().any(|node| peers.why_rejected(node).is_some());
    let may_fail = if is_running_unpaused(now, supervisor) { spare_votes.unwrap_or(0).min(successors) } else { 0 };
    let missing = missing.into_iter().map(|(node, why)| (node, why.kind)).collect();
    Some(Redundancy { spare_votes, may_fail, problems, has_rejected_peer, missing })
}

/// A standby's reason not to take over, with the exception if that peer is a last resort.
fn qualify(supervisor: &Supervisor, node: &str, why: &Reason<crate::readiness::NoFailover>) -> Message {
    match supervisor.quorum().and_then(|quorum| quorum.reply_of(node)) {
        Some(reply) if reply.readiness.is_last_resort => why.message() + outlook::STILL_TRIES,
        _ => why.message(),
    }
}

/// A standby without a worker answers heartbeats, but sends none. A rejected one has its own problem.
fn obstacles_of_silent_standbys(
    now: Instant,
    supervisor: &Supervisor,
) -> Vec<(&str, &Reason<crate::readiness::NoFailover>)> {
    let (peers, mut obstacles) = (supervisor.inbound(), Vec::new());
    let statuses = peers.peer_statuses(now, supervisor.settings());
    for (node, reply) in supervisor.quorum().into_iter().flat_map(|quorum| quorum.replies()) {
        let sends = statuses.get(node).is_some_and(|status| status.silent_for.is_none());
        if !sends && peers.why_rejected(node).is_none() {
            obstacles.extend(reply.readiness.takeover.as_ref().map(|why| (node, why)));
        }
    }
    obstacles
}

/// A vote that is pinned on purpose is not a problem.
fn expected_pin(now: Instant, supervisor: &Supervisor) -> Option<Reason<crate::readiness::NoVote>> {
    let is_expected = supervisor.is_paused() || pins_votes(supervisor.settings());
    supervisor
        .inbound()
        .bound(now)
        .filter(|bound| is_expected || bound.is_only_copy)
        .map(|bound| Reason::kept_for(bound.holder))
}

/// How many of the `reachable` voters may fail. `None` if too few of them can vote.
fn count_spare_votes(supervisor: &Supervisor, reachable: u32, problems: &[NodeProblem]) -> Option<u32> {
    let lost = problems.iter().filter(|problem| problem.what == ProblemKind::NoVote).count();
    reachable.saturating_sub(u32::try_from(lost).unwrap_or(u32::MAX)).checked_sub(votes_needed(supervisor))
}

/// Whether the resource is running on some node and is not paused, so that a takeover is possible.
fn is_running_unpaused(now: Instant, supervisor: &Supervisor) -> bool {
    !supervisor.is_paused()
        && (supervisor.runs_here() || supervisor.inbound().runs_on_now(now, supervisor.settings()).is_some())
}

#[cfg(test)]
mod tests;
