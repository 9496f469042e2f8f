//! Tests for unresponsive workers.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::MAX_SPAWN_WAIT;
use crate::event::{Event, WorkerFault};
use crate::hooks::Hook;
use crate::node::{Action, Input};
use crate::resource::worker::spawn::max_exit_time;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{DaemonBench, ms, s};
use crate::types::{Role, State};
use crate::worker::exit::WorkerExit;
use crate::worker::{self, WorkerReport};

fn is_killed(net: &Net, at: usize) -> bool {
    net.events(at).contains(&&Event::WorkerKilled(WorkerFault::Silent))
}

/// Freezes a worker and waits until a request to it is outstanding.
fn freeze(net: &mut Net, at: usize) {
    net.clear_logs();
    net.freeze(at, "r");
    net.until(s(20), |net| net.count(at, |action| matches!(action, Action::SendToWorker(..))) > 0);
}

/// A daemon whose primary worker has no process yet.
fn primary() -> DaemonBench {
    DaemonBench::with_lease("", "").late().in_role(Role::Primary)
}

fn kills(bench: &DaemonBench) -> usize {
    bench.actions.iter().filter(|action| matches!(action, Action::KillWorker(_))).count()
}

#[test]
fn frozen_primary_worker_is_killed_before_its_lease_ends() {
    let mut net = Net::steady(&["r"]);
    for _ in 0..2 {
        freeze(&mut net, A);
        assert_eq!(net.until(s(20), |net| is_killed(net, A)), s(10));
        net.until(ms(1), |net| net.count(A, |action| matches!(action, Action::StartWorker { .. })) == 1);
        net.wait(s(60));
        net.assert_undisturbed();
    }
}

#[test]
fn with_many_resources_a_silent_worker_gets_a_grace_after_its_lease() {
    for others in [0, 40] {
        let names: Vec<String> = (0..others).map(|at| format!("other{at}")).collect();
        let mut net = Net::steady(&names.iter().map(String::as_str).chain(["r"]).collect::<Vec<_>>());
        let until = net.permit_ends("r");
        net.freeze(A, "r");
        net.cut_off(A);
        net.until(s(4), |net| is_killed(net, A));
        // When all leases expire at once, the workers are merely late, and replacements would stop too late.
        assert_eq!(net.now, if others == 0 { until - ms(250) } else { until + ms(250) });
        net.until(ms(250), |net| !net.runs(A, "r"));
    }
}

#[test]
fn reload_does_not_reset_the_silence_of_a_frozen_worker() {
    let mut net = Net::steady(&["r"]);
    freeze(&mut net, A);
    net.wait(ms(9_900));
    net.reload(A, &file(&["r start_timeout 7"]));
    net.until(ms(100), |net| is_killed(net, A));
}

#[test]
fn primary_worker_waiting_for_its_process_is_not_killed() {
    let mut bench = primary();
    bench.wait(MAX_SPAWN_WAIT - ms(1));
    assert_eq!(bench.events(), []);
    bench.wait(ms(1));
    assert_eq!(
        bench.events(),
        [Event::WorkerStuck { silent_for: MAX_SPAWN_WAIT }],
        "something keeps it from being started"
    );
    bench.wait(s(60));
    assert_eq!(kills(&bench), 0, "another one would wait again");
    bench.give(Input::WorkerStarted(bench.worker(), 4711));
    bench.give(Input::WorkerReport(bench.worker(), WorkerReport { number: 1, ..WorkerReport::default() }));
    bench.wait(s(10));
    assert_eq!(kills(&bench), 1, "it has its process, and stands still");
    bench.wait(s(20));
    assert_eq!(kills(&bench), 1, "once is enough, however long it takes to be gone");
}

#[test]
fn exit_deadline_counts_from_when_the_worker_gets_its_process() {
    let mut bench = DaemonBench::with_lease("", "").late().in_role(Role::Secondary);
    let budget = max_exit_time(bench.daemon.resources()[0].settings());
    bench.set_role(Role::Witness);
    bench.wait(budget - ms(1));
    bench.give(Input::WorkerStarted(bench.worker(), 4711));
    bench.wait(budget - ms(1));
    assert_eq!(kills(&bench), 0);
    bench.wait(ms(1));
    assert_eq!(kills(&bench), 1);
}

#[test]
fn silent_secondary_worker_is_logged_long_before_it_is_replaced() {
    let mut net = Net::steady(&["r"]);
    freeze(&mut net, B);
    net.until(s(2), |net| net.events(B).contains(&&Event::WorkerStuck { silent_for: s(2) }));
    assert_eq!(net.until(s(9), |net| is_killed(net, B)), s(8));
}

#[test]
fn stalled_daemon_gives_its_worker_time_to_reply() {
    let mut net = Net::steady(&["r lease 20"]);
    freeze(&mut net, B);
    net.now = net.now + s(11);
    assert_eq!(net.until(s(1), |net| is_killed(net, B)), ms(500));
}

#[test]
fn worker_with_an_unread_message_is_not_killed() {
    for has_spoken in [true, false] {
        let mut net = Net::steady(&["r"]);
        freeze(&mut net, A);
        net.wait(ms(9_999));
        if has_spoken {
            net.thaw(A, "r");
        }
        net.now = net.now + ms(1);
        net.give(A, Input::Timer);
        assert_eq!((net.count(A, |action| matches!(action, Action::DrainWorker(_))), is_killed(&net, A)), (1, false));
        net.wait(ms(1));
        assert_eq!(is_killed(&net, A), !has_spoken);
    }
}

#[test]
fn stuck_worker_and_its_recovery_are_each_logged_once() {
    for at in [A, B, C] {
        let mut net = Net::steady(&["r"]);
        freeze(&mut net, at);
        assert_eq!(net.until(s(3), |net| !net.events(at).is_empty()), s(2));
        net.wait(s(7));
        assert_eq!(net.resource(at, "r").stuck_for(net.now), Some(s(9)));
        net.thaw(at, "r");
        net.wait(s(30));
        assert_eq!(net.events(at), [&Event::WorkerStuck { silent_for: s(2) }, &Event::WorkerBack]);
        assert_eq!(net.resource(at, "r").stuck_for(net.now), None);
    }
}

#[test]
fn primary_gives_up_even_if_its_worker_is_killed_after_the_stop() {
    let mut net = Net::steady(&["r"]);
    net.cut_off(A);
    net.until(s(10), |net| net.events(A).iter().any(|event| matches!(event, Event::GivingUp(_))));
    net.nodes[A].host.slow = Some((Hook::Disconnect, s(1)));
    net.until(s(1), |net| net.resource(A, "r").state() == Some(State::Stopped));
    net.exits(A, "r", WorkerExit::Signal(9));
    net.wait(s(30));
    assert_eq!((net.resource(A, "r").role(), net.runs(A, "r")), (Role::Secondary, false), "{:?}", net.events(A));
}

#[test]
fn frozen_worker_is_replaced_in_time_after_the_daemon_overslept_the_lease() {
    let mut net = Net::steady(&["r"]);
    net.freeze(A, "r");
    net.cut_off(A);
    net.now = net.permit_ends("r") + ms(150);
    assert_eq!(net.until(s(11), |net| is_killed(net, A)), ms(250));
    net.until(ms(250), |net| !net.runs(A, "r"));
}

#[test]
fn worker_that_is_late_during_its_kill_is_not_replaced() {
    let mut net = Net::steady(&["r kill_timeout 1"]);
    net.nodes[A].host.slow = Some((Hook::Kill, ms(900)));
    net.cut_off(A);
    // The worker acts on the end of its permit, and then gets no processor for the daemon's next request.
    net.wait(net.permit_ends("r").since(net.now) - ms(1));
    net.now = net.permit_ends("r");
    net.send_to_worker(A, "r", worker::Input::Timer);
    net.freeze(A, "r");
    net.wait(ms(800));
    assert!(!is_killed(&net, A));
    net.thaw(A, "r");
    net.until(ms(100), |net| !net.runs(A, "r"));
    assert_eq!(net.calls(A, Hook::Kill), 1);
}

#[test]
fn daemon_cuts_the_resource_off_at_the_end_of_the_lease_unless_the_next_worker_has_begun() {
    for is_late in [true, false] {
        let mut net = Net::steady(&["r address 192.0.2.9/24\n"]);
        let (until, worker) = (net.permit_ends("r"), net.resource(A, "r").worker().unwrap());
        net.cut_off(A);
        if is_late {
            // The next worker waits for the lock, which a child of the dead one still holds.
            net.freeze(A, "r");
            net.give(A, Input::WorkerExited(worker, WorkerExit::Signal(9)));
        } else {
            net.exits(A, "r", WorkerExit::Signal(9));
        }
        let cut_offs = |net: &Net| net.count(A, |action| matches!(action, Action::CutOff { .. }));
        net.wait(until.since(net.now) - ms(1));
        assert_eq!(cut_offs(&net), 0);
        net.wait(ms(1));
        assert_eq!(cut_offs(&net), usize::from(is_late));
    }
}
