//! Workers that say nothing.

use super::LONGEST_START;
use crate::daemon::Action;
use crate::event::{Event, WorkerFault};
use crate::supervisor::WorkerExit;
use crate::supervisor::process::end_budget;
use crate::testing::lease::lease_config;
use crate::testing::supervised::{held, of, wait};
use crate::testing::{DaemonBench, ms, s};
use crate::types::{Role, State};
use crate::worker::LeaseReport;

#[test]
fn a_primarys_worker_that_is_frozen_is_killed_before_its_lease_ends() {
    let mut bench = of(Role::Primary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    bench.worker_begins();
    wait(&mut bench, 5, State::Run);
    assert!(!killed(&bench));
    bench.wait(ms(2_499));
    assert!(!killed(&bench));
    bench.wait(ms(1));
    assert!(killed(&bench));
    assert!(bench.told().contains(&Event::WorkerKilled(WorkerFault::Silent)));
    bench.take();
    bench.wait(s(20));
    assert!(!killed(&bench), "once is enough, however long it takes to be gone");
    bench.worker_exits(WorkerExit::Signal(9));
    bench.wait(ms(1));
    assert_eq!(bench.started().len(), 1, "another one takes its place at once");
    bench.worker_begins();
    wait(&mut bench, 1, State::Run);
    bench.take();
    bench.wait(ms(2_500));
    assert!(killed(&bench), "the next one, too");
}

#[test]
fn a_silent_worker_that_is_one_of_many_has_until_a_while_after_the_end_of_its_lease() {
    for (others, is_killed_early) in [(0, true), (40, false)] {
        let mut config = lease_config(&["b", "c"], "", "");
        let first = config.resources[0].clone();
        let other = |at| crate::config::Resource { name: alloc::format!("other{at}"), ..first.clone() };
        config.resources.extend((0..others).map(other));
        let mut bench = DaemonBench::without_record(config);
        bench.set_role(Role::Primary);
        bench.worker_begins();
        let lease = LeaseReport { runs_until: Some(bench.now + s(2)), ..held(&bench) };
        bench.reports(State::Run, Some(lease));
        let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
        bench.wait(ms(1_999));
        assert_eq!(killed(&bench), is_killed_early, "beside {others}");
        // When all have lost their leases at once they are late, and those in their places would stop too late.
        let budget = first.last_budget();
        bench.wait(budget / 4);
        assert_eq!(killed(&bench), is_killed_early, "beside {others}");
        bench.wait(ms(2));
        assert!(killed(&bench), "beside {others}");
    }
}

#[test]
fn a_reload_is_no_sign_of_life_of_a_worker_that_is_frozen() {
    let mut bench = of(Role::Primary, "", "heartbeat_interval 0.1");
    bench.worker_begins();
    let lease = LeaseReport { runs_until: Some(bench.now + ms(300)), ..held(&bench) };
    bench.reports(State::Run, Some(lease));
    bench.wait(ms(301));
    bench.reload(lease_config(&["b", "c"], "", "heartbeat_interval 0.1 start_timeout 7"));
    bench.wait(ms(10));
    assert!(bench.told().contains(&Event::WorkerKilled(WorkerFault::Silent)), "at the end of its lease");
}

#[test]
fn a_primarys_worker_that_waits_for_its_process_is_not_killed_and_not_called_silent() {
    let mut bench = of(Role::Primary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    bench.wait(LONGEST_START - ms(1));
    assert_eq!(bench.told(), []);
    bench.wait(ms(1));
    assert_eq!(
        bench.told(),
        [Event::WorkerStuck { silent_for: LONGEST_START }],
        "something keeps it from being started"
    );
    bench.wait(s(60));
    assert!(!killed(&bench), "another one would wait again");
    bench.worker_begins();
    wait(&mut bench, 1, State::Run);
    bench.take();
    bench.wait(ms(2_500));
    assert!(killed(&bench), "it has its process, and stands still");
}

#[test]
fn a_worker_that_is_told_to_end_before_it_has_its_process_gets_all_its_time_from_then_on() {
    let mut bench = of(Role::Secondary, "", "");
    let killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    let budget = end_budget(bench.daemon.resources()[0].settings());
    bench.set_role(Role::Watchdog);
    bench.wait(budget - ms(1));
    bench.worker_begins();
    bench.wait(budget - ms(1));
    assert!(!killed(&bench));
    bench.wait(ms(1));
    assert!(killed(&bench));
}

#[test]
fn a_secondarys_worker_that_is_silent_is_told_of_long_before_it_is_replaced() {
    let is_killed = |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_)));
    let mut bench = of(Role::Secondary, "", "");
    bench.worker_begins();
    bench.wait(s(9));
    assert!(!is_killed(&bench));
    assert!(bench.told().iter().any(|event| matches!(event, Event::WorkerStuck { .. })));
    bench.wait(s(1));
    assert!(is_killed(&bench));
}

#[test]
fn a_worker_whose_word_waits_to_be_read_is_not_killed_for_its_silence() {
    for has_spoken in [true, false] {
        let mut bench = of(Role::Primary, "", "");
        bench.worker_begins();
        let id = bench.worker();
        let is_doubted = (0..20).any(|_| {
            bench.now = bench.daemon.next_deadline().unwrap();
            let actions = bench.daemon.handle(bench.now, crate::daemon::Input::Timer);
            assert!(!actions.iter().any(|action| matches!(action, Action::KillWorker(_))));
            actions.iter().any(|action| matches!(action, Action::HearOut(_)))
        });
        assert!(is_doubted);
        if has_spoken {
            bench.reports(State::Stopping, None);
        }
        bench.give(crate::daemon::Input::HeardOut(id));
        assert_eq!(bench.actions.iter().any(|action| matches!(action, Action::KillWorker(_))), !has_spoken);
    }
}
