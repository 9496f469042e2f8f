use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::daemon::Loss;
use crate::daemon::{Action, Input};
use crate::event::Event;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::{Ask, Kind};
use crate::supervisor::standby::standby;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::types::{Role, State};

/// One of two hosts whose primary has fallen silent, at the moment when the fence script is requested.
fn fencing() -> DaemonBench {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 3)));
    bench.give(Input::Gone { conn: b, why: None });
    calls_again(&mut bench);
    bench
}

#[test]
fn the_last_word_of_the_other_one_does_not_count_where_three_nodes_are_still_in_force() {
    use crate::lease::{Voters, record::Record};

    for in_force in [&["a", "b"][..], &["a", "b", "c"]] {
        let mut bench = DaemonBench::without_record(crate::testing::lease::lease_config(&["b"], "", ""));
        let voters = Voters::new(in_force.iter().map(ToString::to_string));
        bench.on("b", |b| (b.says.voters, b.says.in_force) = (voters.digest(), voters.digest()));
        let record = Record { holder: "a".into(), epoch: 3, hold: s(0), voters, kept: false, kept_for: None };
        bench.give(Input::RecordFound { resource: RESOURCE.to_string(), found: Ok(Some(record)) });
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
        bench.said(b, &crate::wire::peer::Said::Fenced { node: "b".to_string(), epoch: 3 });
        let stands_in = bench.has_said(&crate::wire::peer::Said::Fenced { node: "b".to_string(), epoch: 3 });
        assert_eq!(stands_in, in_force.len() == 2);
    }
}

fn calls_again(bench: &mut DaemonBench) {
    assert!(is_called(bench, Loss::Failed), "the script is not called");
}

/// Whether fencing is requested within 40 s in which `b` is unreachable for the reason `why`.
fn is_called(bench: &mut DaemonBench, why: fn(String) -> Loss) -> bool {
    bench.on("b", |b| b.away = Some(why("no".to_string())));
    (0..400).any(|_| {
        bench.wait(ms(100));
        bench.take().iter().any(|action| matches!(action, Action::Fence { .. }))
    })
}

fn both() -> u64 {
    crate::lease::Voters::new(["a", "b"].map(String::from)).digest()
}

fn events(bench: &mut DaemonBench) -> Vec<String> {
    let actions = bench.take();
    let told = actions.iter().filter_map(|action| match action {
        Action::Event(_, event @ (Event::Fencing { .. } | Event::Fenced { .. } | Event::FenceFailed { .. })) => {
            Some(event.to_string())
        }
        Action::Event(_, event @ (Event::FenceSpared { .. } | Event::FenceSlow { .. })) => Some(event.to_string()),
        _ => None,
    });
    told.collect()
}

fn looked(bench: &mut DaemonBench, cut_off: Option<&str>) -> Vec<String> {
    let (resource, cut_off) = (RESOURCE.to_string(), cut_off.map(ToString::to_string));
    bench.give(Input::FenceLooked { resource, node: "b".to_string(), cut_off });
    events(bench)
}

fn exits(bench: &mut DaemonBench, exit: Exit) -> Vec<String> {
    bench.give(Input::FenceExited { resource: RESOURCE.to_string(), node: "b".to_string(), exit, output: Vec::new() });
    events(bench)
}

#[test]
fn a_host_whose_own_cable_is_out_says_once_that_it_spares_the_other_one() {
    let mut bench = fencing();
    let why = "b is not turned off: this host is the one that is cut off: eth0 has no link";
    assert_eq!(looked(&mut bench, Some("eth0 has no link")), [why]);
    calls_again(&mut bench);
    assert_eq!(looked(&mut bench, Some("eth0 has no link")), [""; 0]);
    calls_again(&mut bench);
    assert_eq!(looked(&mut bench, None), ["fencing b"]);
}

#[test]
fn a_script_that_was_ended_because_its_node_is_heard_has_not_failed() {
    let mut bench = fencing();
    assert_eq!(looked(&mut bench, None), ["fencing b"]);
    bench.wait(s(1));
    bench.peer("b", Role::Primary, 100, State::Run);
    assert!(bench.take().iter().any(|action| matches!(action, Action::EndFence { .. })));
    let killed = Exit::NotStarted("it was ended".to_string());
    assert_eq!(exits(&mut bench, killed), ["b is not turned off: it is heard again"]);
}

#[test]
fn a_script_for_which_the_other_one_of_two_hosts_does_not_wait_is_told_of() {
    let mut bench = fencing();
    looked(&mut bench, None);
    bench.wait(s(8));
    let told = exits(&mut bench, Exit::Code(0));
    assert!(told[0].starts_with("the fence script took 8.1s, and fence_delay is 5.0s: "), "{told:?}");
    assert_eq!(told[1..], ["b is off, says the fence script: its lease is over"]);
}

#[test]
fn the_silence_of_a_standby_counts_from_when_the_first_worker_listens() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).late().in_role(Role::Secondary);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.wait(s(2));
    bench.begins();
    let listens = bench.now;
    calls_again(&mut bench);
    let settings = bench.daemon.resources()[0].settings();
    assert!(bench.now.since(listens) >= settings.lease + crate::pair::head_start(settings));
}

#[test]
fn who_asks_meanwhile_hears_how_long_the_script_has_run() {
    let mut bench = fencing();
    looked(&mut bench, None);
    bench.wait(s(3));
    let says = standby(bench.now, &bench.daemon.resources()[0]).unwrap().in_words();
    assert_eq!(says, "takes over as soon as b is off; the fence script has run for 3 s");
}

#[test]
fn the_other_one_of_two_hosts_is_turned_off_only_when_it_is_known_to_count_the_same_two() {
    for (carried, theirs, is_fenced) in [(false, None, false), (false, Some(77), false), (true, None, true)] {
        let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false);
        bench.on("b", |b| match theirs {
            Some(theirs) => (b.says.voters, b.says.in_force) = (theirs, theirs),
            None => b.is_mute = true,
        });
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let voters = both();
        let ask = Ask { voters, carried: Some(carried), ..DaemonBench::ask_of("b", Kind::Renew, 3) };
        let (state, ask) = (State::Run, Some(ask));
        bench.said(
            b,
            &crate::wire::peer::Said::Beat { seq: 2, state, voters, ask, shared: None, pause: None, votes_kept: 0 },
        );
        let says = standby(bench.now, &bench.daemon.resources()[0]).unwrap().in_words();
        assert_eq!(says.starts_with("would take over"), is_fenced, "{says}");
        bench.give(Input::Gone { conn: b, why: None });
        assert_eq!(is_called(&mut bench, Loss::Failed), is_fenced, "{carried} {theirs:?}");
    }
}

#[test]
fn a_host_whose_daemon_turns_the_worker_away_is_not_turned_off_until_it_is_silent() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.give(Input::Gone { conn: b, why: None });
    assert!(!is_called(&mut bench, Loss::Refused));
    calls_again(&mut bench);
}

#[test]
fn a_stop_that_works_only_later_frees_the_own_vote_of_one_of_two_hosts() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Primary);
    assert!(bench.within(s(5), DaemonBench::runs));
    bench.fails(Hook::Stop);
    bench.set_role(Role::Secondary);
    bench.worker_ends_soon();
    assert!(bench.detail().bound.is_some());
    bench.host.answers.clear();
    bench.wait(s(1));
    assert_eq!(bench.detail().bound, None);
}

#[test]
fn no_takeover_is_promised_while_the_other_host_cannot_stop_it() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(4), true).in_role(Role::Secondary);
    bench.peer("b", Role::Secondary, 100, State::Failed);
    let says = standby(bench.now, &bench.daemon.resources()[0]).unwrap().in_words();
    assert!(says.starts_with("cannot take over: stop has failed on b"), "{says}");
}

#[test]
fn the_longer_times_of_the_other_host_are_in_what_a_standby_promises() {
    let promised = |longer| {
        let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let hold = crate::timing::terms(bench.daemon.resources()[0].settings()).hold() + longer;
        let ask = Ask { voters: both(), hold, ..DaemonBench::ask_of("b", Kind::Renew, 3) };
        bench.beat(b, 2, State::Run, Some(ask));
        bench.on("b", |b| b.is(Role::Primary, State::Run));
        bench.detail().standby.unwrap()
    };
    assert_eq!(promised(s(60)) - promised(s(0)), ms(60_600));
}
