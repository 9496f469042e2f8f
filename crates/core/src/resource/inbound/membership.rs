//! Membership: whether the peers have the same voter set, and whether a change of that set is safe.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Inbound;
use crate::config::Resource;
use crate::event::Event;
use crate::io::action::Action;
use crate::lease::Voters;
use crate::lease::membership_change::{MembershipChange, ONE_BY_ONE_HINT};
use crate::lease::two_node::{is_pair, outgrows_pair};
use crate::lease::voter::Voter;
use crate::resource::context::Context;
use crate::role::Quorum;
use crate::time::Instant;
use crate::wire::peer::Hello;

/// Why one of two nodes cannot become the only node.
fn why_not_alone(resource: &str, current: &Voters, new: &Voters, other: &str) -> String {
    alloc::format!(
        "its nodes are {current} and would be {new}, but {other} was not seen to shut down, and could also \
         continue alone. Next: stop hastmon on {other} while it is reachable, and try again. If {other} is off for \
         good, first run here: hastmonctl takeover {resource}"
    )
}

/// The reachable peers, each with the digest of its active voter set.
fn active_sets(quorum: &Quorum) -> Vec<(&str, u64)> {
    quorum.replies().map(|(node, reply)| (node, reply.active_voters)).collect()
}

impl Inbound {
    /// This node, and the peers in contact whose configuration has the same nodes at the same addresses.
    pub(crate) fn nodes_with_same_hosts(&self, now: Instant, settings: &Resource) -> BTreeSet<String> {
        let heard = self.connected().filter(|peer| peer.is_proven && peer.is_current(now, settings));
        let same =
            heard.filter(|peer| peer.shared.as_ref().is_some_and(|theirs| theirs.has_hosts_of(&settings.shared)));
        same.map(|peer| peer.node.clone()).chain([self.me.clone()]).collect()
    }

    /// Whether the daemon that sends `hello` has a session here already.
    pub(crate) fn has_session_with(&self, hello: &Hello) -> bool {
        self.connected().any(|peer| peer.is_proven && peer.node == hello.node && peer.instance == hello.instance_id)
    }

    /// Closes the sessions of `node`.
    pub(crate) fn disconnect(&mut self, cx: &mut Context<'_>, settings: &Resource, node: &str) {
        while let Some((&conn, _)) = self.sessions.iter().find(|(_, peer)| peer.node == node) {
            self.on_gone(cx, settings, conn, None);
            cx.out.push(Action::Close(conn));
        }
    }

    /// Logs a peer whose configuration has other voters, once per differing set.
    pub(super) fn log_voter_mismatch(
        &mut self,
        cx: &mut Context<'_>,
        settings: &Resource,
        hello: &Hello,
        here: &Voters,
    ) {
        if hello.voters == *here {
            self.logged_voters.remove(&hello.node);
        } else if self.logged_voters.get(&hello.node) != Some(&hello.voters) {
            self.logged_voters.insert(hello.node.clone(), hello.voters.clone());
            let (there, here) = (hello.voters.to_string(), here.to_string());
            cx.event(settings, Event::VotersDiffer { node: hello.node.clone(), there, here });
        }
    }

    /// Why the voter set cannot change to `new` now; `None` if it can. Quorums of neighbouring sets always share a
    /// node, but quorums of sets two steps apart may not.
    ///
    /// `lease` provides the peers' active sets. Their configured sets alone do not count, because a peer uses its
    /// previous set as long as its vote is bound.
    pub(crate) fn why_not_change(&self, settings: &Resource, new: &Voters, lease: Option<&Quorum>) -> Option<String> {
        let current = self.voters_before(new)?;
        if let Some(other) = (MembershipChange { active: current, new }).removed_from_pair() {
            let is_assumed = lease.is_some_and(|lease| lease.assumed_peer() == Some(other));
            let is_absent = lease.is_some_and(|lease| lease.reply_of(other).is_none());
            // A forced lease rests on the statement that the peer is off. A shared address may be on both hosts anyway.
            let needs_no_proof = lease.is_some_and(Quorum::is_forced) || (is_assumed && settings.may_be_on_both());
            let is_off = (is_assumed && self.is_off(other, current)) || (is_absent && needs_no_proof);
            return (!is_off).then(|| why_not_alone(&settings.name, current, new, other));
        }
        if self.is_survivor_adding_node(current, new) {
            return None;
        }
        if let Some(why) = (MembershipChange { active: current, new }).why_not_while_pinned(self.pinned_votes()) {
            return Some(why);
        }
        let active = &lease.map_or_else(Vec::new, active_sets);
        if let Some(why) = self.why_quorum_would_be_lost(current, new, active) {
            return Some(why);
        }
        let why = self.why_not_step(current, new, active)?;
        // One of two nodes can keep the lease alone, but changing the voters needs both.
        let off = self.down_node().filter(|off| is_pair(current.len()) && current.contains(off));
        let next = if let Some(off) = off {
            alloc::format!(
                "start hastmon on {off}, or on a new host by that name: the node list then stays the same, and a \
                 reload can change the address of {off}. Or remove {off} from the configuration before you add \
                 another node"
            )
        } else if current.difference(new).len() > 1 {
            ONE_BY_ONE_HINT.to_string()
        } else if self.pair.casting_vote.is_held() && active.is_empty() {
            alloc::format!(
                "start hastmon on the other host. If it is off, first run here: hastmonctl takeover {}",
                settings.name
            )
        } else {
            self.change_advice(current, new, active)
        };
        Some(alloc::format!("{why}. Next: {next}"))
    }

    /// With two nodes: whether the peer's daemon has ended, and with it all its knowledge of this node. Its next daemon
    /// gets no reply from here, so it fences no node and makes no membership step of its own. A durable
    /// casting vote proves that too (K3).
    fn is_off(&self, other: &str, current: &Voters) -> bool {
        let has_ended = self.down_node() == Some(other) || self.pair.casting_vote.is_durable();
        has_ended && self.voter.as_ref().is_some_and(|voter| voter.voters() == current)
    }

    /// Whether this node is the survivor of two, and `goal` adds one node. The peer is off and cannot start without this
    /// node, so the step does not wait for it (T6).
    fn is_survivor_adding_node(&self, current: &Voters, goal: &Voters) -> bool {
        let adds_one = outgrows_pair(current.len(), goal.len()) && current.difference(goal).len() == 1;
        adds_one && self.pair.casting_vote.is_durable()
    }

    /// The voter set from which a change to `new` would start; `None` if `new` is no change.
    fn voters_before(&self, new: &Voters) -> Option<&Voters> {
        let voter = self.voter.as_ref()?;
        if new == voter.configured() {
            return None;
        }
        // Use the set from before the start while the configured set has not been agreed yet.
        Some(if voter.unproven().is_some() { voter.voters() } else { voter.configured() })
    }

    /// Whether `node` is known to have activated the current set or the next one. A node with the next set has seen a
    /// quorum with the current set, or has no older set. Nodes that come late follow.
    fn is_known_active(&self, node: &str, (current, new): (&Voters, &Voters), active: &[(&str, u64)]) -> bool {
        self.all_active_sets(active).any(|known| known == (node, current.digest()) || known == (node, new.digest()))
    }

    /// The active voter sets of the peers and of this node.
    fn all_active_sets<'a>(&'a self, elsewhere: &'a [(&str, u64)]) -> impl Iterator<Item = (&'a str, u64)> {
        let here = (self.me.as_str(), self.voter.as_ref().map_or(0, Voter::active_digest));
        elsewhere.iter().copied().chain([here])
    }

    /// Advice for the administrator about nodes that have not been seen with the current voter set.
    fn change_advice(&self, current: &Voters, new: &Voters, active: &[(&str, u64)]) -> String {
        let unknown: Vec<&str> =
            current.iter().filter(|node| !self.is_known_active(node, (current, new), active)).collect();
        // Such a node has loaded the current or the next configuration, and activates it when its vote is free.
        let has_config = |node: &str| self.has_configured(node, current) || self.has_configured(node, new);
        let is_there = |node: &str| has_config(node) || active.iter().any(|(known, _)| *known == node);
        let names = |is: &dyn Fn(&str) -> bool| unknown.iter().copied().filter(|node| is(node)).collect::<Vec<_>>();
        let (behind, away) = (names(&|node| is_there(node) && !has_config(node)), names(&|node| !is_there(node)));
        let needed = current.quorum();
        if current.len() - away.len() < needed {
            return alloc::format!(
                "start hastmon on {}, and try again. If too many nodes are gone for good, see hastmon(8), the end \
                 of \"Changing the nodes\"",
                away.join(" and ")
            );
        }
        if current.len() - away.len() - behind.len() < needed {
            return alloc::format!(
                "wait a few heartbeats, and try again. If that does not help: hastmonctl reload on {}, while the \
                 configuration there still has the current node list",
                behind.join(" and ")
            );
        }
        "wait a few heartbeats, and try again".to_string()
    }

    fn why_not_step(&self, current: &Voters, new: &Voters, active: &[(&str, u64)]) -> Option<String> {
        if current == new {
            return None;
        }
        if let Some(why) = (MembershipChange { active: current, new }).why_not_in_one_step() {
            return Some(why);
        }
        let agree = current.iter().filter(|node| self.is_known_active(node, (current, new), active)).count();
        (agree < current.quorum()).then(|| {
            alloc::format!(
                "its nodes are {current} and would be {new}, but only {agree} of {} are known to use the current \
                 node list, and {} are needed first",
                current.len(),
                current.quorum()
            )
        })
    }

    /// Why adding a node would lose the quorum: more votes would be needed while some nodes are missing.
    fn why_quorum_would_be_lost(&self, current: &Voters, new: &Voters, active: &[(&str, u64)]) -> Option<String> {
        let (there, away): (Vec<&str>, Vec<&str>) =
            current.iter().partition(|node| self.is_known_active(node, (current, new), active));
        // If there is no quorum even now, that is reported instead.
        let is_lost = there.len() >= current.quorum() && there.len() < new.quorum();
        // If another node has already activated the new set, only this step can give that set a quorum.
        let is_begun = self.count_active(new, active) > 0;
        (is_lost && !is_begun && new.len() > current.len() && !away.is_empty()).then(|| {
            let away = away.join(" and ");
            alloc::format!(
                "its nodes are {current} and would be {new}: {} votes would be needed, and {} nodes are available. \
                 Next: start hastmon on {away}, or remove {away} from the configuration before you add another \
                 node",
                new.quorum(),
                there.len()
            )
        })
    }

    /// How many of `voters` have that set configured or active. A node that alone has a set either has a typo in it or
    /// is the first with the new configuration. The others still rely on its vote under the previous set.
    fn count_configured(&self, voters: &Voters, active: &[(&str, u64)]) -> usize {
        let has_active = |node: &str| self.all_active_sets(active).any(|known| known == (node, voters.digest()));
        voters.iter().filter(|node| self.has_configured(node, voters) || has_active(node)).count()
    }

    /// Whether `node` has reported that its configuration has these voters. Always true for this node.
    fn has_configured(&self, node: &str, voters: &Voters) -> bool {
        node == self.me
            || self.connected().any(|peer| peer.is_proven && peer.node == node && peer.voters == voters.digest())
    }

    /// Whether two voters are active, the configuration has more, and the peer is not known to have that configuration.
    pub(crate) fn waits_for_peer_config(&self) -> bool {
        self.voter
            .as_ref()
            .is_some_and(|voter| voter.unproven().is_some_and(|goal| outgrows_pair(voter.voters().len(), goal.len())))
    }

    /// Why a set of two nodes cannot change to `goal`. The peer may continue alone as long as its configuration has two
    /// nodes.
    fn why_stay_two(&self, current: &Voters, goal: &Voters) -> Option<String> {
        if let Some(other) = (MembershipChange { active: current, new: goal }).removed_from_pair() {
            return Some(alloc::format!(
                "its nodes were {current} and are {goal} in the configuration here: one of two hosts can be \
                 removed only by a reload. Put {other} back into the configuration, and run: hastmonctl reload"
            ));
        }
        if !outgrows_pair(current.len(), goal.len()) {
            return None;
        }
        let other = current.iter().find(|node| goal.contains(node) && !self.has_configured(node, goal))?;
        Some(alloc::format!(
            "its nodes were {current} and are {goal} in the configuration here, which {other} is not known to \
             have: copy it there, and run there: hastmonctl reload"
        ))
    }

    /// How many of `voters` are known to have activated that set.
    fn count_active(&self, voters: &Voters, active: &[(&str, u64)]) -> usize {
        let has_them = |(node, digest): &(&str, u64)| voters.contains(node) && *digest == voters.digest();
        self.all_active_sets(active).filter(has_them).count()
    }

    /// Activates the voter set that this node was started with, or the next step towards it, once a quorum of that set
    /// has the same configuration. If a quorum has already activated the set, every other quorum includes one of those
    /// nodes, so this node follows at once.
    pub(crate) fn check_voters(&mut self, cx: &mut Context<'_>, settings: &Resource, lease: &Quorum) {
        let Some((voter, goal)) = self.voter.as_ref().and_then(|voter| Some((voter, voter.unproven()?))) else {
            return;
        };
        let active = &active_sets(lease);
        let (have, needed) = (self.count_configured(goal, active), goal.quorum());
        let is_active = self.count_active(goal, active) >= needed
            || (have >= needed && self.is_survivor_adding_node(voter.voters(), goal));
        let next = if is_active { goal.clone() } else { voter.voters().step_to(goal) };
        let why_alone = || {
            alloc::format!(
                "its nodes were {} and are {goal} in the configuration here; {have} of them have this \
                 configuration, and {needed} are needed",
                voter.voters()
            )
        };
        let why_not = (have < needed).then(why_alone).or_else(|| self.why_stay_two(voter.voters(), goal));
        let why_not = why_not.or_else(|| self.why_not_step(voter.voters(), &next, active));
        let why_not = why_not.filter(|_| !is_active);
        let is_as_a_reload = self.why_quorum_would_be_lost(voter.voters(), goal, active).is_none()
            && self.why_not_step(voter.voters(), goal, active).is_none();
        match (why_not, &mut self.voter) {
            (None, Some(voter)) => {
                voter.observe_epoch(lease.highest_epoch());
                if is_active || is_as_a_reload {
                    voter.prove(cx.now);
                } else {
                    voter.activate_step(cx.now, next);
                }
                self.logged_unproven = None;
            }
            (why, _) if why != self.logged_unproven => {
                if let Some(why) = why.clone() {
                    cx.event(settings, Event::VotersUnproven { why });
                }
                self.logged_unproven = why;
            }
            _ => {}
        }
    }
}
