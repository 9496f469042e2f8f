//! Computes how many more nodes may fail, from this node's point of view, and which problems reduce that number. Used
//! only for reports; no action depends on it.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use crate::pair::{is_fenced_pair, is_pair, keeps_votes};
use crate::reason::{NoContact, Reason};
use crate::supervisor::Supervisor;
use crate::supervisor::standby::{self, Standby};
use crate::time::Instant;
use crate::types::Role;

/// Why a node that calls refuses connections.
const LISTENS_ELSEWHERE: &str = "connection refused. Either its file has another address or port for it: copy the file from here, and call \
                                 hastmonctl reload there; or hastmon does not run there: start it";

const TURNED_OFF: &str = "the fence script has turned it off: switch it on when it is mended";
/// Advice for a node that has a different secret. Only the administrator knows which secret is correct.
const SAME_SECRET: &str = "copy the file with the right one to the other node, and call hastmonctl reload there";

/// Why a node does not contribute to redundancy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// The node is unreachable.
    Reach,
    /// The node connects to this one but does not accept connections. Either its resource is running without a daemon,
    /// or a firewall blocks one direction.
    Answer,
    /// The node replies to this one but cannot connect to it, so its own requests do not arrive.
    Call,
    /// The node has a different secret and is accepted only with the previous one.
    Secret,
    /// The node does not vote.
    Vote,
    /// The node would not take over.
    Takeover,
    /// The node has the role `init`, and no other node would take over either.
    Role,
}

/// A node that does not contribute to redundancy, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lacking {
    pub(crate) node: String,
    pub(crate) what: Lack,
    pub(crate) why: String,
}

impl Lacking {
    /// Describes the problem, for example "is not in reach: Connection refused".
    pub(crate) fn in_words(&self) -> String {
        let what = match self.what {
            Lack::Reach => "is not in reach",
            Lack::Answer => "is heard, but does not answer",
            Lack::Call => "answers, but is not heard when it calls",
            Lack::Secret => "has another secret",
            Lack::Vote => "gives no vote",
            Lack::Takeover => "would not take over",
            Lack::Role => "has the role init",
        };
        format!("{what}: {}", self.why)
    }
}

/// The remaining redundancy of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserve {
    /// The number of available votes beyond the quorum; `None` if there is no quorum.
    pub(crate) votes: Option<u32>,
    /// The number of node failures tolerated. If any such number of nodes fail, the resource keeps running or fails
    /// over automatically.
    pub(crate) may_fail: u32,
    /// The nodes that do not contribute to redundancy.
    pub(crate) lacking: Vec<Lacking>,
    /// Whether a peer connected and was rejected, which shows that the network works.
    is_called: bool,
    /// The nodes without a session, each with the kind of reason.
    missing: Vec<(String, NoContact)>,
}

impl Reserve {
    /// The nodes whose host is up while nothing listens on the daemon's port.
    pub(crate) fn not_listening(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().filter(|(_, kind)| *kind == NoContact::NotListening).map(|(node, _)| node)
    }

    /// Whether no other node responds at all, not even by refusing the connection. It is then more likely that this
    /// host is isolated than that several others failed at once.
    pub(crate) fn is_alone(&self, voters: u32) -> bool {
        let has_answered =
            |node: &String| self.missing.iter().any(|(of, kind)| of == node && *kind != NoContact::Other);
        let says_nothing = |lacking: &&Lacking| lacking.what == Lack::Reach && !has_answered(&lacking.node);
        let silent = u32::try_from(self.lacking.iter().filter(says_nothing).count()).unwrap_or(u32::MAX);
        !self.is_called && silent > 1 && silent.saturating_add(1) == voters
    }
}

/// Returns the number of votes that a primary needs now. With two nodes, one vote is enough if the peer is off or can
/// be fenced.
pub(crate) fn needed(supervisor: &Supervisor) -> u32 {
    let settings = supervisor.settings();
    let majority = if is_fenced_pair(settings) || off(supervisor).is_some() { 1 } else { settings.nodes.len() / 2 + 1 };
    u32::try_from(majority).unwrap_or(u32::MAX)
}

/// Two-node cluster: returns the peer while it is off and this node needs no vote from it.
pub(crate) fn off(supervisor: &Supervisor) -> Option<&str> {
    supervisor.partner_off().filter(|_| is_pair(supervisor.settings().nodes.len()))
}

/// Computes the redundancy. Returns `None` if the resource has no role that monitors the other nodes.
pub(crate) fn reserve(now: Instant, supervisor: &Supervisor) -> Option<Reserve> {
    let lease = supervisor.members()?;
    let (peers, settings) = (supervisor.peers(), supervisor.settings());
    let mut lacking = Vec::new();
    let mut lacks = |node: &str, what, why: &dyn Display| {
        lacking.push(Lacking { node: node.to_string(), what, why: why.to_string() });
    };
    let words = peers.words(now, settings);
    let is_heard = |node: &String| words.get(node.as_str()).is_some_and(|word| word.silent_for.is_none());
    let unreached = |node: &String| if is_heard(node) { Lack::Answer } else { Lack::Reach };
    let missing: Vec<_> = lease.unreached(settings).collect();
    for (node, why) in &missing {
        match unreached(node) {
            // The peer's worker is alive, so its daemon usually is too.
            Lack::Answer if why.kind == NoContact::NotListening => lacks(node, Lack::Answer, &LISTENS_ELSEWHERE),
            Lack::Reach if peers.fence.turned_off() == Some(node) => lacks(node, Lack::Reach, &TURNED_OFF),
            what => lacks(node, what, why),
        }
    }
    if lease.in_reach() < lease.voters() {
        let is_known = |node: &String| {
            let of = |(known, _): &(String, _)| known == node;
            node == peers.me() || lease.is_connected(node) || missing.iter().any(of)
        };
        // If an unreachable node has no known name, it could be any of the nodes.
        let are_named = missing.iter().all(|(node, _)| settings.nodes.contains(node));
        let unheard = settings.nodes.iter().filter(|node| are_named && !is_known(node));
        unheard.for_each(|node| {
            let was_heard = words.contains_key(node.as_str()) || peers.fence.silent_for(now, node).is_some();
            let why = if was_heard { "it is not heard any more" } else { "nothing was heard of it yet" };
            lacks(node, Lack::Reach, &why);
        });
    }
    for (node, _) in lease.answers().filter(|(node, _)| !words.contains_key(node)) {
        peers.why_turned_away(node).into_iter().for_each(|why| lacks(node, Lack::Call, &why));
    }
    let differ = words.keys().filter(|node| supervisor.has_another_secret(node));
    differ.for_each(|node| lacks(node, Lack::Secret, &SAME_SECRET));
    // A vote that is pinned on purpose is not a problem.
    let is_meant = supervisor.is_paused() || keeps_votes(settings);
    let holder = peers.bound(now).filter(|_| is_meant).map(|bound| Reason::kept_for(bound.holder));
    let votes =
        lease.unfit().map(|(node, unfit)| (node, unfit.vote)).chain([(peers.me(), peers.why_no_vote(now, true))]);
    for (node, why) in votes.filter(|(_, why)| *why != holder) {
        why.iter().for_each(|why| lacks(node, Lack::Vote, why));
    }

    let idle = lease.answers().filter(|(_, heard)| heard.role == Role::Init).map(|(node, _)| node);
    let (mut successors, mut idle) = (0_u32, idle.collect::<BTreeSet<_>>());
    let standby = standby::standby(now, supervisor);
    successors += u32::from(matches!(standby, Some(Standby::Takes(_) | Standby::Fences(..))));
    let mut obstacles = Vec::from_iter(standby.as_ref().and_then(Standby::obstacle).map(|why| (peers.me(), why)));
    for (node, word) in words {
        match (word.role, lease.why_no_takeover(node)) {
            _ if word.silent_for.is_some() => {}
            (Role::Secondary, None) => successors += 1,
            (Role::Secondary, Some(why)) => obstacles.push((node, why)),
            (Role::Init, _) => _ = idle.insert(node),
            (Role::Primary | Role::Watchdog, _) => {}
        }
    }
    obstacles.iter().for_each(|(node, why)| lacks(node, Lack::Takeover, why));
    // Nodes in the role `init` may be intentional if another node can take over.
    let next = format!("hastmonctl role secondary {} there", settings.name);
    idle.into_iter().filter(|_| successors == 0).for_each(|node| lacks(node, Lack::Role, &next));
    let lost = lacking.iter().filter(|lacking| lacking.what == Lack::Vote).count();
    let votes = lease.in_reach_anew().saturating_sub(u32::try_from(lost).unwrap_or(u32::MAX));
    let votes = votes.checked_sub(needed(supervisor));
    let may_fail = votes.unwrap_or(0).min(successors);
    let is_called = settings.nodes.iter().any(|node| peers.why_turned_away(node).is_some());
    let may_fail = if runs(now, supervisor) { may_fail } else { 0 };
    let missing = missing.into_iter().map(|(node, why)| (node, why.kind)).collect();
    Some(Reserve { votes, may_fail, lacking, is_called, missing })
}

/// Whether the resource is running on some node and is not paused, so that a takeover is possible.
fn runs(now: Instant, supervisor: &Supervisor) -> bool {
    !supervisor.is_paused()
        && (supervisor.runs_here() || supervisor.peers().runs_on_now(now, supervisor.settings()).is_some())
}

#[cfg(test)]
mod tests;
