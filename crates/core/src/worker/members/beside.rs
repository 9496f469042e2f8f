//! A connection that has fallen silent under a lease that runs out: decides when the holder calls that node once more, beside it. An address that was
//! taken away, or a firewall that has forgotten its connections, ends none of them, and `timeout` would be over too late. And when one
//! has ended, that the next call does not wait for the heartbeat.

use super::Members;
use super::member::{Link, Member};
use crate::config::Address;
use crate::pair::is_fenced_pair;
use crate::time::{Duration, Instant};
use crate::worker::base::Base;

/// An answer is waited for this part of a heartbeat first: a worker whose daemon hangs wakes half a heartbeat before the end of its lease.
pub(super) const WAIT_PARTS: u32 = 8;
/// But no less than this: a busy machine is late by as much.
const LEAST_WAIT: Duration = Duration::from_millis(50);

impl Members {
    /// When this member is called beside its connection: once for each silence, in the last heartbeat before that has consequences.
    fn beside_at(&self, base: &Base, member: &Member) -> Option<Instant> {
        let Link::Up { waits_since: Some(since), .. } = member.link else { return None };
        let may_call = !member.is_called_beside && member.next.is_none() && base.ending.is_none();
        let ends = match self.lease_ends().filter(|_| may_call)? {
            // Of two nodes the lease goes on, and the other one is turned off then.
            ends if is_fenced_pair(&base.resource) => ends.min(member.heard_at + base.resource.lease),
            // Among many resources silence is of a busy machine, as a rule, and handshakes would make it busier. The main daemon tries it once for all.
            _ if base.spacing.is_one_of_many() => return None,
            ends => ends,
        };
        Some((since + (base.heartbeat() / WAIT_PARTS).max(LEAST_WAIT)).max(ends - base.heartbeat()))
    }

    /// The lease ends soon, and too few nodes are connected to renew it. Among many resources the calls would be what keeps the machines from answering.
    pub(super) fn is_cut_off(&self, now: Instant, base: &Base) -> bool {
        let ends_soon = self.lease_ends().is_some_and(|ends| now < ends && ends <= now + base.resource.lease);
        ends_soon && !self.can_win() && base.ending.is_none() && !base.spacing.is_one_of_many()
    }

    pub(super) fn next_call_beside(&self, base: &Base) -> Option<Instant> {
        self.list.iter().filter_map(|member| self.beside_at(base, member)).min()
    }

    /// The main daemon has found out that the connections to this address are dead.
    pub(crate) fn call_again(&mut self, base: &mut Base, address: &Address) {
        let is_dead = |member: &&mut Member| member.address == *address && member.is_up() && member.next.is_none();
        if let Some(member) = self.list.iter_mut().find(is_dead).filter(|_| base.ending.is_none()) {
            member.call_next(base);
        }
    }

    pub(super) fn call_beside(&mut self, now: Instant, base: &mut Base) {
        while let Some(at) =
            self.list.iter().position(|member| self.beside_at(base, member).is_some_and(|at| now >= at))
        {
            let Some(member) = self.list.get_mut(at) else { return };
            member.is_called_beside = true;
            member.call_next(base);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::hooks::Hook;
    use crate::testing::lease::Cluster;
    use crate::testing::{ms, s};
    use crate::types::Role;
    use crate::worker::{Action, Input, LinkEvent, Order};
    use alloc::vec::Vec;

    fn holder(is_one_of_many: bool) -> Cluster {
        // Without a word of its own the connection would be given up when the lease is over.
        let mut cluster = Cluster::new(Role::Primary, &["b", "c"], "", "timeout 20");
        cluster.order(Order::OneOfMany(is_one_of_many));
        cluster.wait(s(2));
        cluster.take();
        cluster
    }

    fn calls(cluster: &Cluster) -> usize {
        cluster.count(|action| matches!(action, Action::Connect(..)))
    }

    #[test]
    fn a_holder_whose_connections_die_without_a_word_calls_again_in_time_unless_it_is_one_of_many() {
        for is_one_of_many in [false, true] {
            let mut cluster = holder(is_one_of_many);
            cluster.peers.iter_mut().for_each(|peer| peer.link = None);
            cluster.wait(s(10));
            assert_eq!(cluster.hooks().iter().any(|(_, hook)| *hook == Hook::Stop), is_one_of_many);
        }
    }

    #[test]
    fn a_holder_whose_connections_were_reset_calls_again_before_the_next_heartbeat() {
        let mut cluster = holder(false);
        let links: Vec<_> = cluster.peers.iter_mut().filter_map(|peer| peer.link.take()).collect();
        cluster.peers.iter_mut().for_each(|peer| peer.is_up = false);
        for link in links {
            cluster.give(Input::Link(link, LinkEvent::Failed("connection reset".into())));
        }
        // The last heartbeat within the lease has passed.
        cluster.wait(ms(2_500));
        cluster.peer("b").is_up = true;
        cluster.wait(s(5));
        assert!(cluster.hooks().iter().all(|(_, hook)| *hook != Hook::Stop));
    }

    #[test]
    fn of_two_hosts_the_other_one_is_called_again_before_it_is_turned_off() {
        let resource = crate::testing::lease::lease_config(&["b"], "", "fence /off timeout 20").resources.remove(0);
        let mut cluster = Cluster::of(Role::Primary, resource, &["b"]);
        cluster.peer("b").keeps = true;
        cluster.wait(s(2));
        cluster.take();
        cluster.peer("b").link = None;
        cluster.wait(s(2));
        assert_eq!(calls(&cluster), 1);
    }

    #[test]
    fn a_node_that_is_silent_is_not_called_again_while_the_others_carry_the_lease() {
        let mut cluster = holder(false);
        cluster.peer("c").is_mute = true;
        cluster.wait(s(10));
        assert_eq!(calls(&cluster), 0);
    }
}
