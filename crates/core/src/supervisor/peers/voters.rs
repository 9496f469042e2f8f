//! Which nodes vote: whether others have the same, and whether a change of them is safe.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Peers;
use crate::config::Resource;
use crate::event::Event;
use crate::lease::Voters;
use crate::lease::change::{Change, ONE_BY_ONE};
use crate::lease::voter::Voter;
use crate::pair::{is_pair, outgrows_pair};
use crate::supervisor::context::Context;
use crate::tenure::Members;
use crate::wire::peer::Hello;

/// Why one of two nodes cannot become the only one.
fn why_not_alone(now: &Voters, new: &Voters, other: &str) -> String {
    alloc::format!(
        "its nodes are {now} and would be {new}, but {other} has not been seen to end, and could go on alone as well. Next: stop hastmon on {other} while \
         it is in reach, and try again. If {other} is gone for good: hastmon(8), the end of \"Changing the nodes\""
    )
}

/// The nodes in reach, each with the digest of the voters that it has in force.
fn in_force(members: &Members) -> Vec<(&str, u64)> {
    members.answers().map(|(node, heard)| (node, heard.in_force)).collect()
}

impl Peers {
    /// Tells once of each node whose configuration has other voters.
    pub(super) fn tell_voters(&mut self, cx: &mut Context<'_>, settings: &Resource, hello: &Hello, here: &Voters) {
        if hello.voters == *here {
            self.told_voters.remove(&hello.node);
        } else if self.told_voters.get(&hello.node) != Some(&hello.voters) {
            self.told_voters.insert(hello.node.clone(), hello.voters.clone());
            let (there, here) = (hello.voters.to_string(), here.to_string());
            cx.event(settings, Event::VotersDiffer { node: hello.node.clone(), there, here });
        }
    }

    /// Why the nodes of the resource cannot change to `new` now; `None`: they can. Any majority of neighbouring sets has a node in common with any
    /// majority of the other, but for sets two steps apart that is not so.
    ///
    /// `lease` says what other nodes have in force. What they have configured alone does not count: as long as their vote is bound, they go by the voters
    /// of before.
    pub(crate) fn why_not_change(&self, new: &Voters, lease: Option<&Members>) -> Option<String> {
        let now = self.voters_before(new)?;
        if let Some(other) = (Change { now, new }).left_out_of_two() {
            let is_off = self.is_off(other, now) && lease.is_some_and(|lease| lease.stands_for() == Some(other));
            return (!is_off).then(|| why_not_alone(now, new, other));
        }
        if let Some(why) = (Change { now, new }).why_not_while_kept(self.kept_for()) {
            return Some(why);
        }
        let in_force = &lease.map_or_else(Vec::new, in_force);
        if let Some(why) = self.why_no_majority_then(now, new, in_force) {
            return Some(why);
        }
        let why = self.why_not_step(now, new, in_force)?;
        // Of two nodes the lease goes on without a majority, on which no change can be built.
        let off = self.fence.off().filter(|off| is_pair(now.len()) && now.contains(off));
        let next = if let Some(off) = off {
            alloc::format!(
                "start hastmon on {off}, or on a new host by that name: for that the nodes stay as they are, and a new address of {off} may be reloaded. \
                 Or take {off} out of the file before you add another node"
            )
        } else if now.difference(new).len() > 1 {
            ONE_BY_ONE.to_string()
        } else {
            self.before_a_change(now, new, in_force)
        };
        Some(alloc::format!("{why}. Next: {next}"))
    }

    /// Whether the daemon of the other one of two has ended, and with it all that it has heard of this node. The next one there gets no answer from here,
    /// so it has nobody turned off, and takes no step of its own.
    fn is_off(&self, other: &str, now: &Voters) -> bool {
        self.fence.off() == Some(other) && self.voter.as_ref().is_some_and(|voter| voter.voters() == now)
    }

    /// The voters from which a change to `new` would begin; `None`: it is no change.
    fn voters_before(&self, new: &Voters) -> Option<&Voters> {
        let voter = self.voter.as_ref()?;
        if new == voter.configured() {
            return None;
        }
        // Those of before the start, when nobody has agreed to the configured ones yet.
        Some(if voter.unproven().is_some() { voter.voters() } else { voter.configured() })
    }

    /// Whether a node is known to have these voters in force, or the next ones: who has those has seen a majority with the present ones, or has none
    /// older. Whoever comes late follows.
    fn is_known(&self, node: &str, (now, new): (&Voters, &Voters), in_force: &[(&str, u64)]) -> bool {
        self.all_in_force(in_force).any(|known| known == (node, now.digest()) || known == (node, new.digest()))
    }

    /// What is in force on other nodes, and on this one.
    fn all_in_force<'a>(&'a self, elsewhere: &'a [(&str, u64)]) -> impl Iterator<Item = (&'a str, u64)> {
        let here = (self.me.as_str(), self.voter.as_ref().map_or(0, Voter::in_force));
        elsewhere.iter().copied().chain([here])
    }

    /// What an administrator does about nodes that have not been seen with the present voters.
    fn before_a_change(&self, now: &Voters, new: &Voters, in_force: &[(&str, u64)]) -> String {
        let unknown: Vec<&str> = now.iter().filter(|node| !self.is_known(node, (now, new), in_force)).collect();
        // It has read that file, or the next one, and takes it into force when its vote is free.
        let has_file = |node: &str| self.has_file(node, now) || self.has_file(node, new);
        let is_there = |node: &str| has_file(node) || in_force.iter().any(|(known, _)| *known == node);
        let names = |is: &dyn Fn(&str) -> bool| unknown.iter().copied().filter(|node| is(node)).collect::<Vec<_>>();
        let (behind, away) = (names(&|node| is_there(node) && !has_file(node)), names(&|node| !is_there(node)));
        let needed = now.majority();
        if now.len() - away.len() < needed {
            return alloc::format!(
                "start hastmon on {}, and try again. Where too many are gone for good: hastmon(8), the end of \"Changing the nodes\"",
                away.join(" and ")
            );
        }
        if now.len() - away.len() - behind.len() < needed {
            return alloc::format!(
                "wait a few heartbeats, and try again. If that does not help: hastmonctl reload on {}, while the file there still has the \
                 present ones",
                behind.join(" and ")
            );
        }
        "wait a few heartbeats, and try again".to_string()
    }

    fn why_not_step(&self, now: &Voters, new: &Voters, in_force: &[(&str, u64)]) -> Option<String> {
        if now == new {
            return None;
        }
        if let Some(why) = (Change { now, new }).why_not_at_once() {
            return Some(why);
        }
        let agree = now.iter().filter(|node| self.is_known(node, (now, new), in_force)).count();
        (agree < now.majority()).then(|| {
            alloc::format!(
                "its nodes are {now} and would be {new}, but only {agree} of {} have been seen with the present ones, and {} are needed first",
                now.len(),
                now.majority()
            )
        })
    }

    /// Why a node more would leave too few of them: one that is missing now would be missed by more votes.
    fn why_no_majority_then(&self, now: &Voters, new: &Voters, in_force: &[(&str, u64)]) -> Option<String> {
        let (there, away): (Vec<&str>, Vec<&str>) =
            now.iter().partition(|node| self.is_known(node, (now, new), in_force));
        // Where there is no majority now, that is said.
        let is_lost = there.len() >= now.majority() && there.len() < new.majority();
        // Where another node goes by the new ones already, only this step makes a majority of them.
        let is_begun = self.in_force_at(new, in_force) > 0;
        (is_lost && !is_begun && new.len() > now.len() && !away.is_empty()).then(|| {
            let away = away.join(" and ");
            alloc::format!(
                "its nodes are {now} and would be {new}: {} votes would be needed, and {} nodes are there. Next: start hastmon on {away}, or take {away} \
                 out of the file before you add another node",
                new.majority(),
                there.len()
            )
        })
    }

    /// How many of these voters have them in their files, or in force. One that stands alone with a node in its file has a typing error there, or is the
    /// first to have the new file: the others count on its vote by the voters of before.
    fn have_file(&self, voters: &Voters, in_force: &[(&str, u64)]) -> usize {
        let has_in_force = |node: &str| self.all_in_force(in_force).any(|known| known == (node, voters.digest()));
        voters.iter().filter(|node| self.has_file(node, voters) || has_in_force(node)).count()
    }

    /// Whether a node has said that its file has these voters. This node has read its own.
    fn has_file(&self, node: &str, voters: &Voters) -> bool {
        node == self.me
            || self.connected().any(|peer| peer.is_proven && peer.node == node && peer.voters == voters.digest())
    }

    /// Two nodes count here, the file has more, and it is not known that the other one has them.
    pub(crate) fn waits_for_the_other(&self) -> bool {
        self.voter
            .as_ref()
            .is_some_and(|voter| voter.unproven().is_some_and(|goal| outgrows_pair(voter.voters().len(), goal.len())))
    }

    /// Why two nodes cannot become these: the other one may go on alone as long as its file has two.
    fn why_stay_two(&self, now: &Voters, goal: &Voters) -> Option<String> {
        if let Some(other) = (Change { now, new: goal }).left_out_of_two() {
            return Some(alloc::format!(
                "its nodes were {now} and are {goal} in the file here: of two hosts one is taken out by a reload alone. Put {other} back into the file, and \
                 type: hastmonctl reload"
            ));
        }
        if !outgrows_pair(now.len(), goal.len()) {
            return None;
        }
        let other = now.iter().find(|node| goal.contains(node) && !self.has_file(node, goal))?;
        Some(alloc::format!(
            "its nodes were {now} and are {goal} in the file here, which {other} is not known to have: copy it there, and type there: hastmonctl reload"
        ))
    }

    /// How many of these voters are known to have them in force.
    fn in_force_at(&self, voters: &Voters, in_force: &[(&str, u64)]) -> usize {
        let has_them = |(node, digest): &(&str, u64)| voters.contains(node) && *digest == voters.digest();
        self.all_in_force(in_force).filter(has_them).count()
    }

    /// Whether the voters of the configuration with which this node has started may come into force now, or the next of the steps to them: when a majority of
    /// them has that configuration. Where a majority has them in force already, any other majority has one of those nodes in it: this one may follow at
    /// once.
    pub(crate) fn mind_voters(&mut self, cx: &mut Context<'_>, settings: &Resource, lease: &Members) {
        let Some((voter, goal)) = self.voter.as_ref().and_then(|voter| Some((voter, voter.unproven()?))) else {
            return;
        };
        let in_force = &in_force(lease);
        let is_in_force = self.in_force_at(goal, in_force) >= goal.majority();
        let next = if is_in_force { goal.clone() } else { voter.voters().step_to(goal) };
        let (have, needed) = (self.have_file(goal, in_force), goal.majority());
        let why_alone = || {
            alloc::format!(
                "its nodes were {} and are {goal} in the file here, which {have} of them have, and {needed} must",
                voter.voters()
            )
        };
        let why_not = (have < needed).then(why_alone).or_else(|| self.why_stay_two(voter.voters(), goal));
        let why_not = why_not.or_else(|| self.why_not_step(voter.voters(), &next, in_force));
        let why_not = why_not.filter(|_| !is_in_force);
        let is_as_a_reload = self.why_no_majority_then(voter.voters(), goal, in_force).is_none()
            && self.why_not_step(voter.voters(), goal, in_force).is_none();
        match (why_not, &mut self.voter) {
            (None, Some(voter)) => {
                voter.note_epoch(lease.highest());
                if is_in_force || is_as_a_reload {
                    voter.prove(cx.now);
                } else {
                    voter.step(cx.now, next);
                }
                self.told_unproven = None;
            }
            (why, _) if why != self.told_unproven => {
                if let Some(why) = why.clone() {
                    cx.event(settings, Event::VotersUnproven { why });
                }
                self.told_unproven = why;
            }
            _ => {}
        }
    }
}
