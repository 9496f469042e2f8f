//! Tests of when complaints make a secondary take over.

use super::*;
use crate::hooks::Hook;
use crate::legacy::LegacyInput;
use crate::node::LinkError;
use crate::role::SessionId;

fn lose_primary(bench: &mut DaemonBench, link: SessionId) {
    bench.give(Input::Legacy(bench.worker(), LegacyInput::PrimaryLost { link, why: "reset".to_string() }));
}

#[test]
fn takeover_needs_more_complaints_than_complaint_count() {
    let mut bench = daemon(Role::Secondary).hanging(Hook::Complain);
    complain(&mut bench, 3);
    assert_eq!((bench.role(), bench.events().len()), (Role::Secondary, 3));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
    assert!(matches!(
        bench.events().last(),
        Some(Event::RoleChanged { reason: RoleReason::Takeover { complaints: 4 }, .. })
    ));
    assert!(bench.within(s(1), DaemonBench::has_worker_exited), "a script that is slow to take note is not waited for");
}

#[test]
fn complaints_older_than_the_interval_do_not_count() {
    let mut bench = daemon_with(Role::Secondary, "complaint_interval 5");
    complain(&mut bench, 3);
    bench.wait(s(5) + ms(1));
    complain(&mut bench, 3);
    assert_eq!(bench.role(), Role::Secondary);
    bench.wait(s(5));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn only_a_secondary_takes_over() {
    for role in [Role::Init, Role::Primary, Role::Witness] {
        let mut bench = daemon(role);
        complain(&mut bench, 10);
        assert_eq!((bench.role(), bench.events().len()), (role, 0));
    }
}

#[test]
fn each_complaint_runs_the_hook_on_the_secondary() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 2);
    assert_eq!(bench.calls(Hook::Complain), 2);
}

#[test]
fn connection_from_a_primary_clears_complaints_and_prevents_takeover() {
    let mut bench = daemon(Role::Secondary);
    complain(&mut bench, 3);
    bench.connect(B, 100);
    complain(&mut bench, 9);
    assert_eq!((bench.role(), stays(&bench)), (Role::Secondary, Some(StaysSecondary::Connected)));
}

#[test]
fn complaints_that_came_long_before_the_connection_broke_do_not_count() {
    let mut bench = daemon(Role::Secondary);
    let link = bench.connect(B, 100);
    for seq in 1..=10 {
        bench.give(Input::Legacy(bench.worker(), LegacyInput::Heartbeat { link, seq }));
        complain(&mut bench, 1);
        bench.wait(s(1));
    }
    lose_primary(&mut bench, link);
    // Of the earlier complaints, only the one from the last heartbeat counts.
    complain(&mut bench, 2);
    assert_eq!(bench.role(), Role::Secondary);
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn takeover_does_not_wait_for_the_primary_whose_connection_was_lost() {
    let mut bench = daemon(Role::Secondary);
    let link = bench.connect(C, 100);
    lose_primary(&mut bench, link);
    complain(&mut bench, 4);
    bench.on("c", |c| c.is_mute = true);
    bench.worker_ends();
    assert!(bench.runs(), "its answer is not waited for");
}

#[test]
fn primary_disconnected_by_our_own_worker_exit_is_not_considered_dead() {
    let mut bench = daemon(Role::Secondary);
    bench.connect(B, 100);
    bench.on("b", |b| b.is_mute = true);
    bench.set_role(Role::Primary);
    bench.worker_ends();
    assert!(!bench.runs(), "its answer is waited for");
}

#[test]
fn the_loss_of_a_connection_that_has_been_replaced_changes_nothing() {
    let mut bench = daemon(Role::Secondary);
    let old = bench.connect(B, 100);
    bench.connect(C, 100);
    lose_primary(&mut bench, old);
    complain(&mut bench, 9);
    assert_eq!((bench.role(), stays(&bench)), (Role::Secondary, Some(StaysSecondary::Connected)));
}

#[test]
fn secondary_does_not_take_over_during_its_role_change() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Secondary);
    complain(&mut bench, 9);
    assert_eq!((bench.role(), stays(&bench)), (Role::Secondary, Some(StaysSecondary::Changing)));
}

#[test]
fn complaints_received_during_the_change_to_secondary_do_not_count() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Secondary);
    complain(&mut bench, 9);
    bench.worker_ends();
    complain(&mut bench, 3);
    assert_eq!(bench.role(), Role::Secondary);
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn node_holds_off_for_complaint_interval_after_failed_starts() {
    let mut bench = daemon_with(Role::Primary, "complaint_interval 30");
    bench.gives_up();
    assert_eq!(bench.role(), Role::Secondary);
    bench.wait(s(30) - ms(1));
    complain(&mut bench, 9);
    assert_eq!((bench.role(), stays(&bench)), (Role::Secondary, Some(StaysSecondary::HoldsOff(ms(1)))));
    bench.wait(ms(1));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn an_operator_ends_the_hold_off() {
    let mut bench = daemon(Role::Primary);
    bench.gives_up();
    bench.set_role(Role::Init);
    bench.set_role(Role::Secondary);
    bench.worker_ends();
    complain(&mut bench, 4);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn node_that_gave_up_for_another_reason_does_not_hold_off() {
    // The cases: no peer is reachable, or a preferred primary refuses this node.
    for why in [LinkError::Failed, LinkError::Refused] {
        let mut bench = DaemonBench::new("lease 10");
        bench.on("b c", |other| other.away = Some(why("no".to_string())));
        bench.set_role(Role::Primary);
        bench.poll(WITNESS, RESOURCE);
        bench.worker_ends_soon();
        assert_eq!(bench.role(), Role::Secondary);
        complain(&mut bench, 4);
        assert_eq!(bench.role(), Role::Primary);
    }
}

#[test]
fn complaints_from_before_the_secondary_role_do_not_count() {
    let mut bench = daemon(Role::Primary);
    complain(&mut bench, 9);
    bench.set_role(Role::Secondary);
    complain(&mut bench, 9);
    bench.worker_ends();
    complain(&mut bench, 3);
    assert_eq!(bench.role(), Role::Secondary);
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn node_that_yielded_to_an_equal_priority_holds_off_for_a_random_time() {
    // The test bench uses the connection number as its random value: 5 of 8. That many heartbeats are added to
    // `complaint_count` + 1.
    let mut bench = daemon_after(Role::Secondary, Role::Primary);
    while bench.handshake(B, 101) != ConnId(4) {}
    bench.handshake(B, 100);
    bench.worker_ends();
    bench.wait(s(4 + 5) - ms(1));
    complain(&mut bench, 4);
    assert_eq!((bench.role(), stays(&bench)), (Role::Secondary, Some(StaysSecondary::HoldsOff(ms(1)))));
    bench.wait(ms(1));
    complain(&mut bench, 1);
    assert_eq!(bench.role(), Role::Primary);
    // After yielding to a better priority there is no random delay, because that node will not yield back.
    let mut bench = daemon_after(Role::Secondary, Role::Primary);
    bench.handshake(B, 99);
    bench.worker_ends();
    complain(&mut bench, 4);
    assert_eq!(bench.role(), Role::Primary);
}

#[test]
fn pending_worker_restart_does_not_delay_a_takeover() {
    let mut bench = daemon(Role::Secondary);
    bench.worker_exits(WorkerExit::Signal(9));
    bench.take();
    complain(&mut bench, 4);
    assert_eq!(bench.started()[0].1.role, Role::Primary);
}
