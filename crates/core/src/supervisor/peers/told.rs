//! Read-only queries about the connected peers and this node's vote.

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
    /// Why this node currently gives no votes: its vote record cannot be read or written.
    pub(crate) fn no_votes(&self) -> Option<&str> {
        self.no_votes.as_deref().or(self.no_room.as_deref())
    }

    /// Why no node could get this node's vote if the primary failed now. `without_time` omits durations, so that the
    /// text stays the same.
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
        // A renewing holder has the vote anyway, and for longer than that wait lasts.
        let is_renewed = !self.pause.is_paused() && voter.bound(now).is_some_and(|bound| bound.holds);
        let why = voter.why_waits(now).filter(|_| !is_renewed).or(kept)?;
        Some(if without_time { why.without_time() } else { why }.into())
    }

    /// The vote, if it is still pinned for a timed pause that is over. Either its holder has not learned of the end, or
    /// this node could not tell how long it was off.
    pub(crate) fn outlasts_pause(&self, now: Instant) -> Option<Bound<'_>> {
        let is_away = |holder: &str| holder != self.me && self.state_on(holder).is_none();
        self.bound(now).filter(|bound| bound.is_timed && !self.pause.is_paused() && is_away(bound.holder))
    }

    /// The configured address at which another daemon instance is currently heard under the node name in `hello`.
    pub(crate) fn twin_of(&self, now: Instant, settings: &Resource, hello: &Hello) -> Option<&Address> {
        let is_other =
            |peer: &&Peer| peer.node == hello.node && peer.life.zip(hello.life).is_some_and(|(its, new)| its != new);
        let heard = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings)).filter(is_other);
        heard.map(|peer| &peer.address).find(|address| settings.addresses().any(|known| known == *address))
    }

    /// Why a connection from `node` was rejected.
    pub(crate) fn why_turned_away(&self, node: &str) -> Option<&str> {
        self.turned_away.get(node).map(String::as_str)
    }

    /// The role and the resource state that `node` last reported.
    pub(crate) fn state_on(&self, node: &str) -> Option<(Role, State)> {
        let peer = self.connected().filter(|peer| peer.node == node && peer.is_proven).max_by_key(|peer| peer.heard)?;
        Some((peer.role, peer.state))
    }

    /// The settings in which the peers' configurations differ from this node's. Silent peers are skipped, because they
    /// may have reloaded since.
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

    /// The latest status of each connected peer.
    pub(crate) fn words(&self, now: Instant, settings: &Resource) -> BTreeMap<&str, Word> {
        // A secondary that was removed from the configuration stays connected as long as it runs, but never takes over.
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

    /// A primary that currently reports running the resource. A silent one is ignored, because it may no longer run it.
    pub(crate) fn runs_on_now(&self, now: Instant, settings: &Resource) -> Option<&str> {
        let runs = self.connected().filter(|peer| peer.runs() && peer.is_current(now, settings));
        runs.max_by_key(|peer| peer.heard).map(|peer| peer.node.as_str())
    }

    /// The peers that have reported the same pause state as this node has.
    pub(crate) fn know_of_pause(&self) -> impl Iterator<Item = &str> {
        let knows = |peer: &&Peer| peer.pause.as_ref().is_some_and(|pause| pause.is(self.pause.pause()));
        self.connected().filter(knows).map(|peer| peer.node.as_str())
    }

    /// Whether `node` has connected within the last `span`.
    pub(crate) fn has_just_come(&self, now: Instant, node: &str, span: Duration) -> bool {
        self.connected().any(|peer| peer.node == node && now.since(peer.since) < span)
    }

    /// A connected primary, and the number of votes pinned to it.
    pub(crate) fn kept_for(&self) -> Option<(&str, u32)> {
        let primaries = self.connected().filter(|peer| peer.is_proven && peer.role == Role::Primary);
        let best = primaries.max_by_key(|peer| (peer.votes_kept, peer.is_holder, peer.heard))?;
        Some((&best.node, best.votes_kept))
    }

    /// If this node's vote is pinned to itself, or bound to itself for longer than `hold` allows, returns the highest
    /// epoch that it has seen.
    pub(crate) fn kept_for_me(&self, now: Instant, hold: Duration) -> Option<u64> {
        let bound = self.bound(now)?;
        ((bound.kept || bound.left > with_drift(hold)) && bound.holder == self.me)
            .then(|| self.voter.as_ref().map_or(0, Voter::highest))
    }

    /// A primary whose last report was that it runs the resource, however old that report is.
    pub(crate) fn runs_on(&self) -> Option<&str> {
        self.connected().find(|peer| peer.runs()).map(|peer| peer.node.as_str())
    }
}
