//! An idle server needs few steps, and its standby does not query it.

use hastmon_parts::Part as _;
use hastmon_replica::{CopyState, Goal, Rebuild};

use super::node::{Node, until};
use super::pair;

#[test]
fn copies_are_idle_until_a_commit_a_slot_or_the_loss_of_a_standby() {
    let ((mut a, mut b), mut c) = (pair(), Node::empty("c"));
    c.follow(&mut a, Rebuild::IfNeeded);
    a.wait_for(&[b.member(), c.member()]);
    until(&mut [&mut a], |a| a.was_idle && a.report.has_no_slots);
    until(&mut [&mut b], |b| b.was_idle);
    if nix::unistd::geteuid().is_root() {
        assert!(!a.part.watch(true).check_interval.is_zero() && !b.part.watch(false).check_interval.is_zero());
    }
    a.sql("INSERT INTO t VALUES (2)");
    assert!(!a.is_idle() && !b.is_idle());

    a.sql("SELECT pg_create_physical_replication_slot('hastmon_of_a_user')");
    until(&mut [&mut a], |a| a.was_idle && !a.report.has_no_slots);

    c.reach(Goal::Stop, CopyState::Down);
    until(&mut [&mut a], |a| a.report.leader.as_ref().is_some_and(|leader| leader.followers.len() == 1));
    assert!(!a.is_idle() && !c.is_idle());
}
