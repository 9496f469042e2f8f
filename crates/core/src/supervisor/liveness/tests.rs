//! Tests for unresponsive workers.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::LONGEST_START;
use crate::daemon::{Action, Input};
use crate::event::{Event, WorkerFault};
use crate::guardian::Account;
use crate::supervisor::process::end_budget;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{DaemonBench, ms, s};
use crate::types::Role;

fn is_killed(net: &Net, at: usize) -> bool {
    net.told(at).contains(&&Event::WorkerKilled(WorkerFault::Silent))
}

/// Freezes a worker and waits until a request to it is outstanding.
fn freeze(net: &mut Net, at: usize) {
    net.forget();
    net.freeze(at, "r");
    net.until(s(20), |net| net.count(at, |action| matches!(action, Action::Brief(..))) > 0);
}

/// A daemon whose primary worker has no process yet.
fn primary() -> DaemonBench {
    DaemonBench::with_lease("", "").late().in_role(Role::Primary)
}

fn kills(bench: &DaemonBench) -> usize {
    bench.actions.iter().filter(|action| matches!(action, Action::KillWorker(_))).count()
}

#[test]
fn a_primarys_worker_that_is_frozen_is_killed_before_its_lease_ends() {
    let mut net = Net::calm(&["r"]);
    for _ in 0..2 {
        freeze(&mut net, A);
        assert_eq!(net.until(s(20), |net| is_killed(net, A)), s(10));
        net.until(ms(1), |net| net.count(A, |action| matches!(action, Action::StartWorker { .. })) == 1);
        net.wait(s(60));
        net.assert_undisturbed();
    }
}

#[test]
fn a_silent_worker_that_is_one_of_many_has_until_a_while_after_the_end_of_its_lease() {
    for others in [0, 40] {
        let names: Vec<String> = (0..others).map(|at| format!("other{at}")).collect();
        let mut net = Net::calm(&names.iter().map(String::as_str).chain(["r"]).collect::<Vec<_>>());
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
fn a_reload_is_no_sign_of_life_of_a_worker_that_is_frozen() {
    let mut net = Net::calm(&["r"]);
    freeze(&mut net, A);
    net.wait(ms(9_900));
    net.reload(A, &file(&["r start_timeout 7"]));
    net.until(ms(100), |net| is_killed(net, A));
}

#[test]
fn a_primarys_worker_that_waits_for_its_process_is_not_killed_and_not_called_silent() {
    let mut bench = primary();
    bench.wait(LONGEST_START - ms(1));
    assert_eq!(bench.told(), []);
    bench.wait(ms(1));
    assert_eq!(
        bench.told(),
        [Event::WorkerStuck { silent_for: LONGEST_START }],
        "something keeps it from being started"
    );
    bench.wait(s(60));
    assert_eq!(kills(&bench), 0, "another one would wait again");
    bench.give(Input::WorkerStarted(bench.worker(), 4711));
    bench.give(Input::Account(bench.worker(), Account { number: 1, ..Account::default() }));
    bench.wait(s(10));
    assert_eq!(kills(&bench), 1, "it has its process, and stands still");
    bench.wait(s(20));
    assert_eq!(kills(&bench), 1, "once is enough, however long it takes to be gone");
}

#[test]
fn a_worker_that_is_told_to_end_before_it_has_its_process_gets_all_its_time_from_then_on() {
    let mut bench = DaemonBench::with_lease("", "").late().in_role(Role::Secondary);
    let budget = end_budget(bench.daemon.resources()[0].settings());
    bench.set_role(Role::Watchdog);
    bench.wait(budget - ms(1));
    bench.give(Input::WorkerStarted(bench.worker(), 4711));
    bench.wait(budget - ms(1));
    assert_eq!(kills(&bench), 0);
    bench.wait(ms(1));
    assert_eq!(kills(&bench), 1);
}

#[test]
fn a_secondarys_worker_that_is_silent_is_told_of_long_before_it_is_replaced() {
    let mut net = Net::calm(&["r"]);
    freeze(&mut net, B);
    net.until(s(2), |net| net.told(B).contains(&&Event::WorkerStuck { silent_for: s(2) }));
    assert_eq!(net.until(s(9), |net| is_killed(net, B)), s(8));
}

#[test]
fn a_daemon_that_was_late_itself_gives_its_worker_time_to_answer() {
    let mut net = Net::calm(&["r lease 20"]);
    freeze(&mut net, B);
    net.now = net.now + s(11);
    assert_eq!(net.until(s(1), |net| is_killed(net, B)), ms(500));
}

#[test]
fn a_worker_whose_word_waits_to_be_read_is_not_killed_for_its_silence() {
    for has_spoken in [true, false] {
        let mut net = Net::calm(&["r"]);
        freeze(&mut net, A);
        net.wait(ms(9_999));
        if has_spoken {
            net.thaw(A, "r");
        }
        net.now = net.now + ms(1);
        net.give(A, Input::Timer);
        assert_eq!((net.count(A, |action| matches!(action, Action::HearOut(_))), is_killed(&net, A)), (1, false));
        net.wait(ms(1));
        assert_eq!(is_killed(&net, A), !has_spoken);
    }
}

#[test]
fn one_that_says_nothing_for_heartbeats_is_told_once_and_so_is_its_return() {
    for at in [A, B, C] {
        let mut net = Net::calm(&["r"]);
        freeze(&mut net, at);
        assert_eq!(net.until(s(3), |net| !net.told(at).is_empty()), s(2));
        net.wait(s(7));
        assert_eq!(net.resource(at, "r").stuck_for(net.now), Some(s(9)));
        net.thaw(at, "r");
        net.wait(s(30));
        assert_eq!(net.told(at), [&Event::WorkerStuck { silent_for: s(2) }, &Event::WorkerBack]);
        assert_eq!(net.resource(at, "r").stuck_for(net.now), None);
    }
}

#[test]
fn a_frozen_worker_is_replaced_in_time_though_the_daemon_has_slept_past_the_end_of_the_lease() {
    let mut net = Net::calm(&["r"]);
    net.freeze(A, "r");
    net.cut_off(A);
    net.now = net.permit_ends("r") + ms(150);
    assert_eq!(net.until(s(11), |net| is_killed(net, A)), ms(250));
    net.until(ms(250), |net| !net.runs(A, "r"));
}
