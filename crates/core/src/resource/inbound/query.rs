//! Read-only queries about the connected peers and this node's vote.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Inbound;
use super::peer::{InboundPeer, PeerStatus};
use crate::config::{Address, PARTS, Resource, SharedSettings};
use crate::lease::voter::{BoundVote, Voter};
use crate::lease::{Refusal, with_drift};
use crate::readiness::NoVote;
use crate::reason::Reason;
use crate::time::{Duration, Instant};
use crate::types::{Role, State};
use crate::wire::detail::ConfigDifference;
use crate::wire::peer::Hello;

impl Inbound {
    /// A node that was fenced or shut down in order, and has not been heard since. With two nodes, its vote is assumed.
    pub(crate) fn down_node(&self) -> Option<&str> {
        self.fence.fenced_node().or(self.pair.left())
    }

    /// A node that was never heard, and is not known to have shut down.
    pub(crate) fn never_heard(&self) -> Option<&str> {
        self.fence.never_heard(self.pair.left())
    }

    /// Why this node currently gives no votes: its vote record cannot be read or written.
    pub(crate) fn storage_error(&self) -> Option<&str> {
        self.record_error.as_deref().or(self.state_dir_error.as_deref())
    }

    /// Why no node could get this node's vote if the primary failed now. `without_time` omits durations, so that the
    /// text stays the same.
    pub(crate) fn why_no_vote(&self, now: Instant, without_time: bool) -> Option<Reason<NoVote>> {
        if self.storage_error().is_some() && !self.votes_from_memory(now) {
            return Some(Reason::refused(Refusal::NotRecorded));
        }
        if self.is_leaving {
            return Some(Reason::refused(Refusal::ShuttingDown));
        }
        if let Some(old) = &self.predecessor {
            return Some(
                alloc::format!("it waits until {old}, which uses the same script or parts, has stopped there").into(),
            );
        }
        let Some(voter) = &self.voter else { return Some("it has not read its vote record yet".into()) };
        if let Some(node) = self.may_still_be_paused(now) {
            return Some(
                alloc::format!(
                    "it has no record of its votes, and the paused resource may still run on {node}: start hastmon \
                 there. If {node} is off for certain, restart hastmon on {}",
                    self.me
                )
                .into(),
            );
        }
        if let Some(bound) = self.outlasts_pause(now) {
            return Some(
                alloc::format!("its vote is kept for {} until the planned end of a pause", bound.holder).into(),
            );
        }
        let bound = voter.bound(now).filter(|bound| bound.pinned && !bound.is_only_copy && bound.holder != self.me);
        let pinned = bound.map(|bound| Refusal::Pinned { holder: bound.holder.to_string() });
        // A renewing holder has the vote anyway, and for longer than that wait lasts.
        let is_renewed = !self.pause.is_paused() && voter.bound(now).is_some_and(|bound| bound.is_renewed);
        let why = voter.why_waiting(now).filter(|_| !is_renewed).or(pinned)?;
        Some(Reason::refused(if without_time { why.without_time() } else { why }))
    }

    /// The vote, if it is still pinned for a timed pause that is over. Either its holder has not learned of the end, or
    /// this node could not tell how long it was off.
    pub(crate) fn outlasts_pause(&self, now: Instant) -> Option<BoundVote<'_>> {
        let is_away = |holder: &str| holder != self.me && self.state_on(holder).is_none();
        self.bound(now).filter(|bound| bound.is_timed && !self.pause.is_paused() && is_away(bound.holder))
    }

    /// The configured address at which another daemon instance is currently heard under the node name in `hello`.
    pub(crate) fn duplicate_node_address(&self, now: Instant, settings: &Resource, hello: &Hello) -> Option<&Address> {
        let is_other = |peer: &&InboundPeer| {
            peer.node == hello.node && peer.instance.zip(hello.instance_id).is_some_and(|(its, new)| its != new)
        };
        let heard = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings)).filter(is_other);
        heard.map(|peer| &peer.address).find(|address| settings.addresses().any(|known| known == *address))
    }

    /// Why a connection from `node` was rejected.
    pub(crate) fn why_rejected(&self, node: &str) -> Option<&str> {
        self.rejected.get(node).map(String::as_str)
    }

    /// The role and the resource state that `node` last reported.
    pub(crate) fn state_on(&self, node: &str) -> Option<(Role, State)> {
        let peer =
            self.connected().filter(|peer| peer.node == node && peer.is_proven).max_by_key(|peer| peer.last_heard)?;
        Some((peer.role, peer.state))
    }

    /// The settings in which the peers' configurations differ from this node's. Silent peers are skipped, because they
    /// may have reloaded since.
    pub(crate) fn differences(&self, now: Instant, settings: &Resource) -> Vec<ConfigDifference> {
        let mut found = Vec::new();
        let mut seen = BTreeMap::new();
        let current = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings));
        current
            .filter_map(|peer| Some((peer, peer.shared.as_ref()?)))
            .for_each(|(peer, shared)| _ = seen.insert(peer.node.as_str(), shared));
        for (node, theirs) in seen {
            found.extend(settings.shared.differences(theirs).map(|(setting, here, there)| ConfigDifference {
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
        let has_parts = |shared: &SharedSettings| shared.iter().any(|(name, _)| name.starts_with(PARTS));
        let differs = |theirs: &SharedSettings| {
            has_parts(theirs) != has_parts(&settings.shared)
                || settings.shared.differences(theirs).any(|(name, ..)| name == PARTS)
        };
        let candidates = self.connected().filter(|peer| peer.is_proven && peer.role != Role::Witness);
        candidates.filter_map(|peer| peer.shared.as_ref()).any(differs)
    }

    /// The latest status of each connected peer.
    pub(crate) fn peer_statuses(&self, now: Instant, settings: &Resource) -> BTreeMap<&str, PeerStatus> {
        // A secondary that was removed from the configuration stays connected as long as it runs, but never takes over.
        let counts = |peer: &&InboundPeer| peer.role != Role::Secondary || settings.nodes.contains(&peer.node);
        let mut latest: Vec<&InboundPeer> = self.connected().filter(|peer| peer.is_proven).filter(counts).collect();
        latest.sort_by_key(|peer| peer.last_heard);
        let status = |peer: &InboundPeer| PeerStatus {
            role: peer.role,
            state: peer.state,
            priority: peer.priority,
            connected_for: now.since(peer.since),
            silent_for: (!peer.is_current(now, settings)).then(|| now.since(peer.last_heard)),
        };
        latest.into_iter().map(|peer| (peer.node.as_str(), status(peer))).collect()
    }

    /// A primary that currently reports running the resource. A silent one is ignored, because it may no longer run it.
    pub(crate) fn runs_on_now(&self, now: Instant, settings: &Resource) -> Option<&str> {
        let runs = self.connected().filter(|peer| peer.runs() && peer.is_current(now, settings));
        runs.max_by_key(|peer| peer.last_heard).map(|peer| peer.node.as_str())
    }

    /// The peers that have reported the same pause state as this node has.
    pub(crate) fn nodes_knowing_pause(&self) -> impl Iterator<Item = &str> {
        let knows =
            |peer: &&InboundPeer| peer.pause.as_ref().is_some_and(|pause| pause.is_same_version(self.pause.pause()));
        self.connected().filter(knows).map(|peer| peer.node.as_str())
    }

    /// Whether `node` has connected within the last `span`.
    pub(crate) fn has_just_connected(&self, now: Instant, node: &str, span: Duration) -> bool {
        self.connected().any(|peer| peer.node == node && now.since(peer.since) < span)
    }

    /// A connected primary, and the number of votes pinned to it.
    pub(crate) fn pinned_votes(&self) -> Option<(&str, u32)> {
        let primaries = self.connected().filter(|peer| peer.is_proven && peer.role == Role::Primary);
        let best = primaries.max_by_key(|peer| (peer.pinned_votes, peer.is_holder, peer.last_heard))?;
        Some((&best.node, best.pinned_votes))
    }

    /// If this node's vote is pinned to itself, or bound to itself for longer than `hold` allows, returns the highest
    /// epoch that it has seen.
    pub(crate) fn own_pin_epoch(&self, now: Instant, hold: Duration) -> Option<u64> {
        let bound = self.bound(now)?;
        ((bound.pinned || bound.left > with_drift(hold)) && bound.holder == self.me)
            .then(|| self.voter.as_ref().map_or(0, Voter::highest_epoch))
    }

    /// A primary whose last report was that it runs the resource, however old that report is.
    pub(crate) fn runs_on(&self) -> Option<&str> {
        self.connected().find(|peer| peer.runs()).map(|peer| peer.node.as_str())
    }

    /// Whether this node's vote is pinned to the only in-sync copy, which then outlasts the loss of all other nodes.
    pub(crate) fn votes_for_only_copy(&self, now: Instant) -> bool {
        self.bound(now).is_some_and(|bound| bound.is_only_copy)
    }

    /// The other node to which this node's vote is pinned, because that node has the only in-sync copy.
    pub(crate) fn pinned_only_copy(&self, now: Instant) -> Option<&str> {
        let bound = self.bound(now)?;
        (bound.is_only_copy && bound.holder != self.me()).then_some(bound.holder)
    }

    pub(in crate::resource) fn hears_heartbeats(&self, now: Instant, settings: &Resource, peer: &str) -> bool {
        self.peer_statuses(now, settings).get(peer).is_some_and(|status| status.silent_for.is_none())
    }

    /// Whether this node has the casting vote. Its in-sync set is then the newest one.
    pub(in crate::resource) fn has_casting_vote(&self) -> bool {
        self.pair.casting_vote.is_held()
    }

    /// How many other nodes would take over before this one.
    pub(in crate::resource) fn rank(&self, now: Instant, settings: &Resource) -> u32 {
        let ours = (settings.priority, self.me());
        let statuses = self.peer_statuses(now, settings);
        let better =
            statuses.iter().filter(|(node, status)| status.role == Role::Secondary && (status.priority, **node) < ours);
        u32::try_from(better.count()).unwrap_or(u32::MAX)
    }

    /// Which of two nodes holds the lease, determined so that the peer gets the same result. A host that returns after
    /// being fenced finds an outdated vote for itself on disk.
    pub(in crate::resource) fn holder_of_two<'a>(&'a self, now: Instant, settings: &'a Resource) -> Option<&'a str> {
        match self.outdated_own_vote(now) {
            Some(_) => settings.nodes.iter().map(String::as_str).find(|node| *node != self.me()),
            None => self.bound(now).map(|bound| bound.holder),
        }
    }
}
