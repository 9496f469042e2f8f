//! What may fail now, as this node sees it, and what is missing for more: for all who tell of it. Decides nothing that is done.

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
/// What is to be done where a node has another secret: which one is right, nobody but the administrator knows.
const SAME_SECRET: &str = "copy the file with the right one to the other node, and call hastmonctl reload there";

/// Why a node cannot be counted on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// It is not in reach.
    Reach,
    /// It calls this node, and does not answer calls: what runs there goes on without a daemon, or a firewall lets one direction through.
    Answer,
    /// It answers this node, and cannot call it: whatever it wants to say is not heard.
    Call,
    /// It has another secret, and is heard by the one before.
    Secret,
    /// It gives no vote.
    Vote,
    /// It would not take over.
    Takeover,
    /// It has the role init, and no other node would take over either.
    Role,
}

/// A node that cannot be counted on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lacking {
    pub(crate) node: String,
    pub(crate) what: Lack,
    pub(crate) why: String,
}

impl Lacking {
    /// "is not in reach: Connection refused"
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

/// What there is in reserve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserve {
    /// Votes that there are beyond those that a primary needs; `None`: there are fewer than that.
    pub(crate) votes: Option<u32>,
    /// Whichever so many nodes fail, the resource runs on, or is started elsewhere by itself.
    pub(crate) may_fail: u32,
    /// The nodes that cannot be counted on.
    pub(crate) lacking: Vec<Lacking>,
    /// One of them has called, and was turned away: the network works.
    is_called: bool,
    /// The nodes without a session, each with the kind of reason.
    missing: Vec<(String, NoContact)>,
}

impl Reserve {
    /// The nodes whose host is up while nothing listens on the daemon's port.
    pub(crate) fn not_listening(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().filter(|(_, kind)| *kind == NoContact::NotListening).map(|(node, _)| node)
    }

    /// None of the other nodes answers, not even that hastmon is off there: this host is cut off, rather than several others at once.
    pub(crate) fn is_alone(&self, voters: u32) -> bool {
        let has_answered =
            |node: &String| self.missing.iter().any(|(of, kind)| of == node && *kind != NoContact::Other);
        let says_nothing = |lacking: &&Lacking| lacking.what == Lack::Reach && !has_answered(&lacking.node);
        let silent = u32::try_from(self.lacking.iter().filter(says_nothing).count()).unwrap_or(u32::MAX);
        !self.is_called && silent > 1 && silent.saturating_add(1) == voters
    }
}

/// How many votes make a primary now: of two nodes the one that is off, or can be turned off, is stood in for.
pub(crate) fn needed(supervisor: &Supervisor) -> u32 {
    let settings = supervisor.settings();
    let majority = if is_fenced_pair(settings) || off(supervisor).is_some() { 1 } else { settings.nodes.len() / 2 + 1 };
    u32::try_from(majority).unwrap_or(u32::MAX)
}

/// Of two nodes the other one, while it is off and this one does without its vote.
pub(crate) fn off(supervisor: &Supervisor) -> Option<&str> {
    supervisor.partner_off().filter(|_| is_pair(supervisor.settings().nodes.len()))
}

/// What there is; nothing where no worker looks at the others.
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
            // Its worker lives, so as a rule its daemon does, too.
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
        // Where a node that is missing has no name, it may be any of them.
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
    // Votes that are kept on purpose lack nothing.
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
    // Beside one that takes over they may be meant to be so.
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

/// Whether it runs somewhere, and may be taken over.
fn runs(now: Instant, supervisor: &Supervisor) -> bool {
    !supervisor.is_paused()
        && (supervisor.runs_here() || supervisor.peers().runs_on_now(now, supervisor.settings()).is_some())
}

#[cfg(test)]
mod tests;
