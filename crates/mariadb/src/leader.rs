//! Decides which replica acknowledges commits, and what the primary reports about its followers. Does no I/O.
//!
//! Commits must wait for all members of the in-sync set, but MariaDB accepts the acknowledgement of any replica. So one
//! replica is chosen, and only that one is offered to the set. Another node has an account only after it has confirmed
//! that it does not acknowledge. While commits must wait for two copies, none is chosen.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_replica::{CopyId, LeaderReport, Member};

use super::link::{Order, Statuses};

/// A replica that has sent no status for this long is no longer a follower.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a member that holds up no commit. Its daemon may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(8);
/// The time that a replica gets to join before the next one is offered, because the daemon may not want it. Also the
/// absence of a member after which another replica is offered beside it, which happens with `replication strict`.
const TURN: Duration = Duration::from_secs(5);
/// A commit that the chosen replica has, and that still waits after this time, has lost its acknowledgement.
const LOST_AFTER: Duration = Duration::from_millis(1500);

/// The state of the primary. It was read after the accounts became those in `admitted`.
pub(super) struct Facts<'a> {
    pub(super) now: Duration,
    pub(super) wait_for: &'a [Member],
    pub(super) statuses: &'a Statuses,
    /// The nodes that can connect; `None` while that is unknown or changing.
    pub(super) admitted: Option<&'a BTreeSet<String>>,
    /// The last transaction, and the last one that is known to be on disk.
    pub(super) end: u64,
    pub(super) synced: u64,
    pub(super) waits: bool,
    /// The number of connections that acknowledge.
    pub(super) acknowledgers: u64,
    /// For how long commits have been waiting without any acknowledgement.
    pub(super) stalled_for: Duration,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leader {
    peers: Vec<String>,
    began: Duration,
    pub(super) order: Order,
    /// The nodes that have confirmed that they do not acknowledge, and have not been chosen since.
    passive: BTreeSet<String>,
    /// The replica that is offered to the set, and since when.
    candidate: Option<(String, Duration)>,
    member_seen_at: Duration,
    /// The copies that commits are proven to wait for, and since which transaction.
    proven: Option<(Vec<Member>, u64)>,
    /// Since when commits have been waiting although the chosen replica has this transaction, which is the last.
    delivered: Option<(u64, Duration)>,
}

impl Leader {
    /// `first_id` is random, so that a confirmation for an earlier helper does not count.
    pub(super) fn new(peers: Vec<String>, first_id: u64, now: Duration) -> Self {
        Self {
            peers,
            began: now,
            member_seen_at: now,
            order: Order { id: first_id, ..Order::default() },
            ..Self::default()
        }
    }

    /// The nodes that are to have an account.
    pub(super) fn wanted(&self) -> BTreeSet<String> {
        self.passive.iter().chain(&self.order.chosen).cloned().collect()
    }

    pub(super) fn step(&mut self, facts: &Facts<'_>) -> LeaderReport {
        // With `replication strict`, the list may name a copy that does not exist.
        let members: Vec<&Member> = facts.wait_for.iter().filter(|member| member.copy != CopyId(0)).collect();
        self.choose(facts, &members);
        let wanted = self.wanted();
        let is_exclusive = facts.admitted.is_some_and(|admitted| admitted.is_subset(&wanted));
        self.proven.take_if(|(copies, _)| copies != facts.wait_for);
        if facts.waits == facts.wait_for.is_empty() {
            self.proven = None;
        } else if self.proven.is_none() && (is_exclusive || !facts.waits) {
            self.proven = Some((facts.wait_for.to_vec(), facts.end));
        }
        if let Some(admitted) = facts.admitted {
            self.order.admitted.clone_from(admitted);
        }
        self.find_lost_acknowledgement(facts);
        let mut follower = members.iter().find_map(|member| self.member_as_follower(facts, member));
        if follower.is_some() {
            self.member_seen_at = facts.now;
        } else if members.is_empty() || facts.now >= self.member_seen_at + TURN {
            follower = self.candidate.as_ref().and_then(|(node, _)| self.follower(facts, node));
        }
        let reached = |member: &&Member| {
            streams(facts, &member.node).filter(|(copy, _)| *copy == member.copy).map(|found| found.1)
        };
        // The primary sends only what it has on disk.
        let floor = members.iter().map(reached).min().unwrap_or((!facts.waits).then_some(facts.synced));
        LeaderReport {
            followers: Vec::from_iter(follower),
            waits_since: self.proven.as_ref().map(|(_, since)| *since),
            floor,
        }
    }

    fn choose(&mut self, facts: &Facts<'_>, members: &[&Member]) {
        let is_current = |(node, since): &(String, Duration)| facts.now < *since + TURN && is_heard(facts, node);
        if !self.candidate.as_ref().is_some_and(is_current) {
            let last = self.candidate.take().map(|(node, _)| node);
            let streaming: Vec<&String> = facts.statuses.keys().filter(|node| streams(facts, node).is_some()).collect();
            let next = streaming.iter().find(|node| Some(**node) > last.as_ref()).or(streaming.first());
            self.candidate = next.map(|node| ((*node).clone(), facts.now));
        }
        let chosen = match (members, &self.peers[..]) {
            ([member], _) => Some(member.node.clone()),
            ([], [only]) => Some(only.clone()),
            ([], _) => self.candidate.as_ref().map(|(node, _)| node.clone()),
            _ => None,
        };
        if self.order.chosen != chosen {
            (self.order.id, self.order.chosen) = (self.order.id.wrapping_add(1), chosen);
        }
        let confirmed = facts.statuses.iter().filter(|(_, (_, status))| status.passive_under == Some(self.order.id));
        self.passive.extend(confirmed.map(|(node, _)| node.clone()));
        self.passive.retain(|node| Some(node) != self.order.chosen.as_ref());
    }

    fn find_lost_acknowledgement(&mut self, facts: &Facts<'_>) {
        let received = self.order.chosen.as_ref().and_then(|node| streams(facts, node));
        let is_delivered = !facts.stalled_for.is_zero() && received.is_some_and(|(_, offset)| offset >= facts.end);
        self.delivered.take_if(|(end, _)| !is_delivered || *end != facts.end);
        self.order.lacks_acknowledgement =
            is_delivered && facts.now >= self.delivered.get_or_insert((facts.end, facts.now)).1 + LOST_AFTER;
    }

    fn follower(&self, facts: &Facts<'_>, node: &String) -> Option<(CopyId, u64)> {
        let acknowledges = facts.acknowledgers > 0 && !self.order.lacks_acknowledgement;
        streams(facts, node).filter(|_| acknowledges || self.order.chosen.as_ref() != Some(node))
    }

    fn member_as_follower(&self, facts: &Facts<'_>, member: &Member) -> Option<(CopyId, u64)> {
        if is_heard(facts, &member.node) {
            return self.follower(facts, &member.node).filter(|(copy, _)| *copy == member.copy);
        }
        let (at, status) = facts.statuses.get(&member.node).copied().unwrap_or((self.began, Default::default()));
        let works = facts.acknowledgers > 0 && facts.stalled_for < LOST_AFTER && facts.now < at + RESTART_TIMEOUT;
        works.then(|| status.streams.unwrap_or((member.copy, 0)))
    }
}

fn is_heard(facts: &Facts<'_>, node: &str) -> bool {
    facts.statuses.get(node).is_some_and(|(at, _)| facts.now < *at + REPLY_TIMEOUT)
}

fn streams(facts: &Facts<'_>, node: &str) -> Option<(CopyId, u64)> {
    facts.statuses.get(node).filter(|_| is_heard(facts, node))?.1.streams
}
