//! What is known of the other nodes and of the vote, for those who ask.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Peers;
use super::peer::{Peer, Word};
use crate::config::{Address, PARTS, Resource, Shared};
use crate::fitness::NoVote;
use crate::lease::voter::{Bound, Voter};
use crate::lease::{Refusal, with_drift};
use crate::reason::Reason;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::detail::Difference;
use crate::wire::peer::Hello;

impl Peers {
    /// Why this node gives no votes at the moment: what it has promised cannot be read, or what it would promise not be written.
    pub(crate) fn no_votes(&self) -> Option<&str> {
        self.no_votes.as_deref().or(self.no_room.as_deref())
    }

    /// Why nobody could have the vote of this node if a primary failed now; `without_time`: in words that stay the same.
    pub(crate) fn why_no_vote(&self, now: Instant, without_time: bool) -> Option<Reason<NoVote>> {
        if self.no_votes().is_some() {
            return Some(Refusal::NotRecorded.into());
        }
        if self.is_leaving {
            return Some(Refusal::Leaving.into());
        }
        if let Some(old) = &self.follows {
            return Some(alloc::format!("it waits until {old} has ended there, which is made of the same").into());
        }
        let Some(voter) = &self.voter else { return Some("it has not read yet what it has promised".into()) };
        if let Some(node) = self.may_still_be_paused(now) {
            return Some(alloc::format!(
                "it has no record of its votes, and what was paused may still run on {node}: start hastmon there. If {node} is off for certain, restart \
                 hastmon on {}",
                self.me
            ).into());
        }
        if let Some(bound) = self.outlasts_pause(now) {
            return Some(
                alloc::format!("its vote is kept for {} for as long as a pause was to last", bound.holder).into(),
            );
        }
        let bound = voter.bound(now).filter(|bound| bound.kept && bound.holder != self.me);
        let kept = bound.map(|bound| Refusal::Kept { holder: bound.holder.to_string() });
        // Who renews has the vote all the same, and for longer than that wait.
        let is_renewed = !self.pause.is_paused() && voter.bound(now).is_some_and(|bound| bound.holds);
        let why = voter.why_waits(now).filter(|_| !is_renewed).or(kept)?;
        Some(if without_time { why.without_time() } else { why }.into())
    }

    /// The vote is still kept for a pause that is over: its holder has not heard of that, or this node could not tell how long it was off.
    pub(crate) fn outlasts_pause(&self, now: Instant) -> Option<Bound<'_>> {
        let is_away = |holder: &str| holder != self.me && self.state_on(holder).is_none();
        self.bound(now).filter(|bound| bound.is_timed && !self.pause.is_paused() && is_away(bound.holder))
    }

    /// The address in the file at which another tenure than this one is heard as the same node.
    pub(crate) fn twin_of(&self, now: Instant, settings: &Resource, hello: &Hello) -> Option<&Address> {
        let is_other =
            |peer: &&Peer| peer.node == hello.node && peer.life.zip(hello.life).is_some_and(|(its, new)| its != new);
        let heard = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings)).filter(is_other);
        heard.map(|peer| &peer.address).find(|address| settings.addresses().any(|known| known == *address))
    }

    /// Why a node that has called was not heard.
    pub(crate) fn why_turned_away(&self, node: &str) -> Option<&str> {
        self.turned_away.get(node).map(String::as_str)
    }

    /// What a node said last of the resource on itself, and as what.
    pub(crate) fn state_on(&self, node: &str) -> Option<(Role, State)> {
        let peer = self.connected().filter(|peer| peer.node == node && peer.is_proven).max_by_key(|peer| peer.heard)?;
        Some((peer.role, peer.state))
    }

    /// In which settings the files of others differ from that of this node. One that has fallen silent may have read another one since.
    pub(crate) fn differences(&self, now: Instant, settings: &Resource) -> Vec<Difference> {
        let mut found = Vec::new();
        let mut seen = BTreeMap::new();
        let told = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings));
        told.filter_map(|peer| Some((peer, peer.shared.as_ref()?)))
            .for_each(|(peer, shared)| _ = seen.insert(peer.node.as_str(), shared));
        for (node, theirs) in seen {
            found.extend(settings.shared.differences(theirs).map(|(setting, here, there)| Difference {
                node: node.to_string(),
                setting: setting.to_string(),
                here: here.to_string(),
                there: there.to_string(),
            }));
        }
        found
    }

    /// Whether a connected node that can run the resource has other parts for it than this node.
    pub(crate) fn have_other_parts(&self, settings: &Resource) -> bool {
        let has_parts = |shared: &Shared| shared.iter().any(|(name, _)| name.starts_with(PARTS));
        let differs = |theirs: &Shared| {
            has_parts(theirs) != has_parts(&settings.shared)
                || settings.shared.differences(theirs).any(|(name, ..)| name == PARTS)
        };
        let candidates = self.connected().filter(|peer| peer.is_proven && peer.role != Role::Watchdog);
        candidates.filter_map(|peer| peer.shared.as_ref()).any(differs)
    }

    /// What each node that is connected to this one said of itself last.
    pub(crate) fn words(&self, now: Instant, settings: &Resource) -> BTreeMap<&str, Word> {
        // One that has left the file stays connected for as long as it lives, and takes nothing over.
        let counts = |peer: &&Peer| peer.role != Role::Secondary || settings.nodes.contains(&peer.node);
        let mut latest: Vec<&Peer> = self.connected().filter(|peer| peer.is_proven).filter(counts).collect();
        latest.sort_by_key(|peer| peer.heard);
        let word = |peer: &Peer| Word {
            role: peer.role,
            state: peer.state,
            priority: peer.priority,
            connected_for: now.since(peer.since),
            silent_for: (!peer.is_current(now, settings)).then(|| now.since(peer.heard)),
        };
        latest.into_iter().map(|peer| (peer.node.as_str(), word(peer))).collect()
    }

    /// A primary that runs the resource, as it says. One that has fallen silent may not run it any more, and is not waited for.
    pub(crate) fn runs_on_now(&self, now: Instant, settings: &Resource) -> Option<&str> {
        let runs = self.connected().filter(|peer| peer.runs() && peer.is_current(now, settings));
        runs.max_by_key(|peer| peer.heard).map(|peer| peer.node.as_str())
    }

    /// The nodes that have said that they know of the pause, or of its end, that is known here.
    pub(crate) fn know_of_pause(&self) -> impl Iterator<Item = &str> {
        let knows = |peer: &&Peer| peer.pause.as_ref().is_some_and(|pause| pause.is(self.pause.pause()));
        self.connected().filter(knows).map(|peer| peer.node.as_str())
    }

    /// Whether a node has connected within this time.
    pub(crate) fn has_just_come(&self, now: Instant, node: &str, span: Duration) -> bool {
        self.connected().any(|peer| peer.node == node && now.since(peer.since) < span)
    }

    /// A primary, and how many votes are kept for it.
    pub(crate) fn kept_for(&self) -> Option<(&str, u32)> {
        let primaries = self.connected().filter(|peer| peer.is_proven && peer.role == Role::Primary);
        let best = primaries.max_by_key(|peer| (peer.votes_kept, peer.is_holder, peer.heard))?;
        Some((&best.node, best.votes_kept))
    }

    /// The vote of this node is kept for itself, for longer than any `hold`; the highest epoch that it has seen.
    pub(crate) fn kept_for_me(&self, now: Instant, hold: Duration) -> Option<u64> {
        let bound = self.bound(now)?;
        ((bound.kept || bound.left > with_drift(hold)) && bound.holder == self.me)
            .then(|| self.voter.as_ref().map_or(0, Voter::highest))
    }

    /// A primary that runs the resource, as it said last.
    pub(crate) fn runs_on(&self) -> Option<&str> {
        self.connected().find(|peer| peer.runs()).map(|peer| peer.node.as_str())
    }
}
