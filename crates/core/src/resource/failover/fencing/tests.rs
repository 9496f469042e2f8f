use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::Event;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::{VoteKind, VoteRequest};
use crate::node::LinkError;
use crate::node::{Action, Input};
use crate::resource::failover::outlook::failover_outlook;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::types::{Role, State};

/// One of two hosts whose primary has fallen silent, at the moment when the fence script is requested.
fn fencing() -> DaemonBench {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 3)));
    bench.give(Input::PeerClosed { conn: b, why: None });
    expect_fencing(&mut bench);
    bench
}

#[test]
fn peer_shutdown_announcement_is_ignored_while_three_voters_are_active() {
    use crate::lease::{Voters, record::VoteRecord};

    for in_force in [&["a", "b"][..], &["a", "b", "c"]] {
        let mut bench = DaemonBench::without_record(crate::testing::lease::lease_config(&["b"], "", ""));
        let voters = Voters::new(in_force.iter().map(ToString::to_string));
        bench.on("b", |b| (b.reply.voters, b.reply.active_voters) = (voters.digest(), voters.digest()));
        let record = VoteRecord {
            holder: "a".into(),
            epoch: 3,
            hold: s(0),
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_casting_vote: false,
            in_sync: None,
        };
        bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(record)) });
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
        bench.peer_sends(b, &crate::wire::peer::PeerMessage::Fenced { node: "b".to_string(), epoch: 3 });
        let stands_in = bench.has_sent(&crate::wire::peer::PeerMessage::Fenced { node: "b".to_string(), epoch: 3 });
        assert_eq!(stands_in, in_force.len() == 2);
    }
}

fn expect_fencing(bench: &mut DaemonBench) {
    assert!(requests_fencing(bench, LinkError::Failed), "the script is not called");
}

/// Whether fencing is requested within 40 s in which `b` is unreachable for the reason `why`.
fn requests_fencing(bench: &mut DaemonBench, why: fn(String) -> LinkError) -> bool {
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
    let logged = actions.iter().filter_map(|action| match action {
        Action::Event(_, event @ (Event::Fencing { .. } | Event::Fenced { .. } | Event::FenceFailed { .. })) => {
            Some(event.to_string())
        }
        Action::Event(_, event @ (Event::FenceSpared { .. } | Event::FenceSlow { .. })) => Some(event.to_string()),
        _ => None,
    });
    logged.collect()
}

fn precheck(bench: &mut DaemonBench, cut_off: Option<&str>) -> Vec<String> {
    let (resource, cut_off) = (RESOURCE.to_string(), cut_off.map(ToString::to_string));
    bench.give(Input::FencePrechecked { resource, node: "b".to_string(), cut_off });
    events(bench)
}

fn script_exits(bench: &mut DaemonBench, exit: Exit) -> Vec<String> {
    bench.give(Input::FenceExited { resource: RESOURCE.to_string(), node: "b".to_string(), exit, output: Vec::new() });
    events(bench)
}

#[test]
fn cut_off_host_logs_once_that_it_skips_fencing() {
    let mut bench = fencing();
    let why = "not fencing b: this host is the one that is cut off: eth0 has no link";
    assert_eq!(precheck(&mut bench, Some("eth0 has no link")), [why]);
    expect_fencing(&mut bench);
    assert_eq!(precheck(&mut bench, Some("eth0 has no link")), [""; 0]);
    expect_fencing(&mut bench);
    assert_eq!(precheck(&mut bench, None), ["fencing b"]);
}

#[test]
fn script_aborted_because_the_peer_is_heard_is_not_a_failure() {
    let mut bench = fencing();
    assert_eq!(precheck(&mut bench, None), ["fencing b"]);
    bench.wait(s(1));
    bench.peer("b", Role::Primary, 100, State::Run);
    assert!(bench.take().iter().any(|action| matches!(action, Action::CancelFence { .. })));
    let killed = Exit::NotStarted("it was ended".to_string());
    assert_eq!(script_exits(&mut bench, killed), ["not fencing b: it is reachable again"]);
}

#[test]
fn script_slower_than_fence_delay_is_logged() {
    let mut bench = fencing();
    precheck(&mut bench, None);
    bench.wait(s(8));
    let logged = script_exits(&mut bench, Exit::Code(0));
    assert!(logged[0].starts_with("the fence script took 8.1s, and fence_delay is 5.0s: "), "{logged:?}");
    assert_eq!(logged[1..], ["the fence script reports that b is off: its lease has ended"]);
}

#[test]
fn standby_counts_silence_from_the_start_of_its_first_worker() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).late().in_role(Role::Secondary);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.wait(s(2));
    bench.begins();
    let listens = bench.now;
    expect_fencing(&mut bench);
    let settings = bench.daemon.resources()[0].settings();
    assert!(bench.now.since(listens) >= settings.lease + crate::lease::two_node::head_start(settings));
}

#[test]
fn status_shows_how_long_the_fence_script_has_run() {
    let mut bench = fencing();
    precheck(&mut bench, None);
    bench.wait(s(3));
    let outlook = failover_outlook(bench.now, &bench.daemon.resources()[0]).unwrap().describe();
    assert_eq!(outlook, "takes over as soon as b is off; the fence script has run for 3 s");
}

#[test]
fn peer_is_fenced_only_after_it_confirms_the_same_two_voters() {
    for (carried, theirs, is_fenced) in [(false, None, false), (false, Some(77), false), (true, None, true)] {
        let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false);
        bench.on("b", |b| match theirs {
            Some(theirs) => (b.reply.voters, b.reply.active_voters) = (theirs, theirs),
            None => b.is_mute = true,
        });
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let voters = both();
        let vote_request = VoteRequest {
            voters,
            has_quorum: Some(carried),
            ..DaemonBench::vote_request_from("b", VoteKind::Renew, 3)
        };
        let (state, vote_request) = (State::Run, Some(vote_request));
        bench.peer_sends(
            b,
            &crate::wire::peer::PeerMessage::Heartbeat {
                seq: 2,
                state,
                voters,
                vote_request,
                shared: None,
                pause: None,
                pinned_votes: 0,
                replica: None,
            },
        );
        if let Some((id, _)) = bench.records().pop() {
            bench.recorded(id, Ok(()));
        }
        let outlook = failover_outlook(bench.now, &bench.daemon.resources()[0]).unwrap().describe();
        assert_eq!(outlook.starts_with("would take over"), is_fenced, "{outlook}");
        bench.give(Input::PeerClosed { conn: b, why: None });
        assert_eq!(requests_fencing(&mut bench, LinkError::Failed), is_fenced, "{carried} {theirs:?}");
    }
}

#[test]
fn host_that_refuses_our_session_is_not_fenced_until_it_is_silent() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.give(Input::PeerClosed { conn: b, why: None });
    assert!(!requests_fencing(&mut bench, LinkError::Refused));
    expect_fencing(&mut bench);
}

#[test]
fn two_nodes_own_vote_is_freed_when_a_failed_stop_later_succeeds() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Primary);
    assert!(bench.within(s(5), DaemonBench::runs));
    bench.fails(Hook::Stop);
    bench.set_role(Role::Secondary);
    bench.wait(s(4));
    assert!(bench.detail().bound.is_some());
    bench.host.answers.clear();
    bench.worker_ends_soon();
    assert_eq!(bench.detail().bound, None);
}

#[test]
fn no_takeover_is_predicted_while_stop_has_failed_on_the_peer() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(4), true).in_role(Role::Secondary);
    bench.peer("b", Role::Secondary, 100, State::Failed);
    let outlook = failover_outlook(bench.now, &bench.daemon.resources()[0]).unwrap().describe();
    assert!(outlook.starts_with("cannot take over: stop has failed on b"), "{outlook}");
}

#[test]
fn predicted_takeover_time_includes_the_peers_longer_hold() {
    let promised = |longer| {
        let mut bench = DaemonBench::bound_to_b("fence /off", s(0), false).in_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        let hold = crate::lease::timing::terms(bench.daemon.resources()[0].settings()).hold() + longer;
        let ask = VoteRequest { voters: both(), hold, ..DaemonBench::vote_request_from("b", VoteKind::Renew, 3) };
        bench.beat(b, 2, State::Run, Some(ask));
        bench.on("b", |b| b.set_status(Role::Primary, State::Run));
        bench.detail().takeover_time.unwrap()
    };
    assert_eq!(promised(s(60)) - promised(s(0)), ms(60_600));
}

/// Changes of the times while two hosts lose contact. In each, a goes first.
mod changed_times {
    use super::*;
    use crate::testing::net::{A, B, Net};
    use crate::time::Duration;

    /// Node a holds `RESOURCE`. `more` has further resources.
    fn file(times: &str, more: &str) -> String {
        let nodes = "secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2";
        alloc::format!("{nodes}\nfence /off\nstop_timeout 1\n{times}\nresource {RESOURCE} {{\nexec /r\n}}\n{more}")
    }

    fn pair(times: &str, more: &str) -> Net {
        let mut net = Net::of([file(times, more).as_str(); 2]);
        net.until(s(30), |net| net.runs(A, RESOURCE));
        net.wait(s(10));
        net
    }

    fn fences(net: &Net, at: usize) -> bool {
        net.count(at, |action| matches!(action, Action::Fence { .. })) > 0
    }

    /// Returns how long it took until a began to fence.
    #[track_caller]
    fn assert_head_start(net: &mut Net) -> Duration {
        let took = net.until(s(60), |net| fences(net, A) || fences(net, B));
        assert!(fences(net, A));
        net.wait(net.resource(A, RESOURCE).settings().fence_delay);
        assert!(!fences(net, B));
        took
    }

    #[test]
    fn shorter_time_hides_a_longer_lease() {
        let mut net = pair("lease 3\nfence_timeout 30", "");
        net.reload(A, &file("lease 23\nfence_timeout 10", ""));
        net.wait(s(10));
        net.cut_off(A);
        assert!(assert_head_start(&mut net) > s(20), "a confirmed lease counts");
    }

    #[test]
    fn standby_has_not_heard_of_the_longer_lease() {
        for (before, after) in [
            ("lease 3", "lease 10"),
            ("heartbeat_interval 1\ncomplaint_count 3", "heartbeat_interval 2\ncomplaint_count 5"),
        ] {
            for cut_for in [s(0), ms(500), s(2)] {
                let mut net = pair(before, "");
                net.cut_off(A);
                net.wait(cut_for);
                net.reload(A, &file(after, ""));
                assert_head_start(&mut net);
            }
        }
    }

    #[test]
    fn hosts_change_their_leases_in_opposite_directions() {
        for more in ["", "resource other {\nexec /o\nnodes b a\n}"] {
            let mut net = pair("lease 3", more);
            net.reload(B, &file("lease 20", more));
            net.wait(s(30));
            net.cut_off(A);
            net.reload(A, &file("lease 20", more));
            net.reload(B, &file("lease 3", more));
            assert_head_start(&mut net);
        }
    }

    #[test]
    fn second_host_holds_another_resource() {
        for reloaded in [&[A][..], &[A, B]] {
            let other = "resource other {\nexec /o\nnodes b a\n}";
            let mut net = pair("lease 3", other);
            assert!(net.runs(B, "other"));
            net.reload(A, &file("lease 10", other));
            net.wait(s(10));
            net.cut_off(A);
            reloaded.iter().for_each(|at| net.reload(*at, &file("lease 10", other)));
            assert_head_start(&mut net);
        }
    }

    #[test]
    fn longer_fence_timeout_of_a_dead_host_does_not_stop_the_survivors_resource() {
        let other = "resource other {\nexec /o\nnodes b a\n}";
        let mut net = pair("lease 3\nfence_timeout 60", other);
        net.reload(A, &file("lease 3\nfence_timeout 180", other));
        net.wait(s(10));
        net.kill(A);
        net.until(s(30), |net| fences(net, B));
        assert!(net.runs(B, "other"));
    }

    #[test]
    fn heartbeat_that_is_longer_than_the_earlier_lease_fences_nobody() {
        for order in [[A, B], [B, A]] {
            let mut net = pair("lease 3", "");
            for at in order {
                net.reload(at, &file("heartbeat_interval 5\nlease 25", ""));
                net.wait(s(60));
            }
            assert!(!fences(&net, A) && !fences(&net, B) && net.runs(A, RESOURCE));
        }
    }
}
