//! Keeps an election open while a voter is writing its vote to a slow disk. A new round would need a new write, which
//! would be late again.

use super::Quorum;
use super::peer::QuorumPeer;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};

/// The longest wait for a voter's disk. The other votes are then released, in case another node can use them.
const MAX_ROUND_TIME: Duration = Duration::from_secs(60);

impl Quorum {
    /// How long a round stays open without a sign of progress.
    pub(super) fn round_time(&self, base: &RoleShared) -> Duration {
        base.resource.timeout.min(self.lease.claim.terms().lease)
    }

    pub(super) fn repeat_interval(&self, base: &RoleShared) -> Duration {
        self.round_time(base) / 2
    }

    pub(super) fn repeat_if_due(&mut self, now: Instant, base: &mut RoleShared) {
        let next = now + self.repeat_interval(base);
        let Some(candidacy) = self.candidacy.as_mut().filter(|candidacy| now >= candidacy.repeat_at) else { return };
        candidacy.repeat_at = next;
        if let Some(request) = self.lease.claim.repeat_request(now) {
            self.send_request(now, base, request);
        }
    }

    /// Handles a voter's reply to the first request. If it is late, a repeat may win now.
    pub(super) fn on_first_reply(&mut self, now: Instant, base: &mut RoleShared) {
        if self.lease.claim.has_repeated() {
            self.extend_round(now, base);
            self.candidacy.iter_mut().for_each(|candidacy| candidacy.repeat_at = now);
            self.repeat_if_due(now, base);
        }
    }

    /// Gives the round more time, unless a new round could get a vote that this one has missed.
    pub(super) fn extend_round(&mut self, now: Instant, base: &RoleShared) {
        let (ends, has_missed) = (now + self.round_time(base), self.voting().any(|peer| self.has_free_vote(now, peer)));
        if let Some(candidacy) = &mut self.candidacy
            && !has_missed
            && now.since(candidacy.round_began) < MAX_ROUND_TIME
        {
            (candidacy.round_ends, candidacy.until) = (ends, candidacy.until.max(ends));
        }
    }

    fn has_free_vote(&self, now: Instant, peer: &QuorumPeer) -> bool {
        let Some((node, reply)) = peer.node.as_ref().zip(peer.reply.as_ref()) else { return false };
        let refuses = self.refusals.get(node).is_some_and(|(why, at)| why.left().is_none_or(|left| now < *at + left));
        reply.bound.is_none() && !refuses && !self.lease.claim.awaits(node)
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use crate::hooks::Hook;
    use crate::node::Input;
    use crate::testing::net::{A, B, C, Net, file};
    use crate::testing::{RESOURCE, ms, s};

    /// A cluster in which a runs the resource. `third` is the keyword of node c.
    fn running(third: &str) -> Net {
        let nodes = format!("node a 10.0.0.1\nnode b 10.0.0.2\n{third} c 10.0.0.3");
        let mut net = Net::of([format!("{nodes}\nresource {RESOURCE} {{\nexec /r\nkill_timeout 1\n}}").as_str(); 3]);
        net.wait(s(15));
        assert!(net.runs(A, RESOURCE));
        net.clear_logs();
        net
    }

    #[test]
    fn new_lease_times_wait_while_a_slow_voter_is_needed() {
        let mut net = Net::steady(&[RESOURCE]);
        net.cut_off(B);
        net.nodes[C].write_time = s(7);
        net.give(C, Input::StateDirSlow(true));
        net.wait(s(10));
        net.reload(A, &file(&[&format!("{RESOURCE} lease 4")]));
        net.wait(s(30));
        assert!(net.runs(A, RESOURCE) && net.calls(A, Hook::Stop) == 0, "{:?}", net.events(A));
    }

    #[test]
    fn hung_voter_is_not_waited_for_once_another_is_back() {
        let mut net = running("witness");
        net.nodes[C].write_time = s(1000);
        net.cut_off(A);
        net.wait(s(10));
        net.nodes[A].is_cut_off = false;
        net.until(s(15), |net| net.runs(A, RESOURCE) || net.runs(B, RESOURCE));
    }

    mod slow {
        use super::*;

        #[test]
        fn slow_disks_delay_a_takeover_by_one_write() {
            for third in ["witness", "node"] {
                for slow in [&[B][..], &[C], &[B, C]] {
                    for write in [900, 1999, 2400, 2999, 7000, 45_000].map(ms) {
                        let mut net = running(third);
                        slow.iter().for_each(|at| net.nodes[*at].write_time = write);
                        net.cut_off(A);
                        net.wait(s(5) + write);
                        assert!(net.runs(B, RESOURCE), "{third} {slow:?} {write:?}: {:?}", net.events(B));
                        net.wait(s(30));
                        assert_eq!([Hook::Start, Hook::Stop, Hook::Kill].map(|hook| net.calls(B, hook)), [1, 0, 0]);
                    }
                }
            }
        }
    }
}
