//! Tests for `explain`. Settings: heartbeat 1 s, `complaint_count` 3, lease 3 s, stop budget 1 s; nodes a (local), b
//! and c.

use super::*;
use crate::daemon::Input;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::{Ask, Kind};
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::time::Duration;
use crate::wire::peer::Said;
use crate::wire::request::Request;

/// Creates a node with `in_reach` reachable nodes, and a script that brings the resource as close to `state` as the
/// role allows.
fn of(role: Role, state: State, in_reach: usize) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").without(["b c", "c", ""][in_reach - 1]);
    bench.on("b c", |other| other.says.epoch = 6);
    match state {
        State::Run => {}
        State::Starting => bench.host.hangs = Some(Hook::Start),
        State::Stopping => bench = bench.running().hanging(Hook::Stop),
        State::Failed => {
            bench = bench.running();
            bench.fails(Hook::Stop);
        }
        State::Unknown => bench.host.hangs = Some(Hook::Status),
        _ => bench.fails(Hook::Start),
    }
    bench.in_role(role)
}

fn explained(bench: &DaemonBench) -> Explanation {
    explain((bench.now, bench.unix_now_s), &bench.daemon.resources()[0], None)
}

#[track_caller]
fn says(sentences: &[String], part: &str) {
    assert!(sentences.iter().any(|sentence| sentence.contains(part)), "{part:?} is not in {sentences:#?}");
}

#[test]
fn every_role_and_state_has_an_answer() {
    for role in Role::ALL {
        for state in State::ALL {
            for in_reach in 1..=3 {
                let bench = of(role, state, in_reach);
                let Explanation { why, protection, change, .. } = explained(&bench);
                assert!(!why.is_empty() && !protection.is_empty() && !change.is_empty(), "{role} {state}");
                let all = [why, protection, change].concat();
                assert!(all.iter().all(|sentence| sentence.ends_with('.') && !sentence.contains("  ")), "{all:#?}");
            }
        }
        let mut bench = DaemonBench::new("");
        bench.set_role(role);
        assert!(explained(&bench).protection[0].contains("--legacy-peers"));
    }
}

#[test]
fn a_primary_that_runs_it_says_by_what_right_and_what_would_end_it() {
    let mut bench = of(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.peer("c", Role::Watchdog, 100, State::Run);
    let Explanation { paused, why, protection, change, .. } = explained(&bench);
    assert!(paused.is_empty());
    says(&why, "r runs on a, which is primary, and holds the lease: epoch 7, 3 of 3 votes, for 3.0 s");
    says(&protection, "a lease from 2 of 3 nodes (a, b, c)");
    says(&protection, "1 more may fail");
    says(&change, "a stops it when fewer than 2 of 3 nodes have renewed the lease for 3s");
    says(&change, "b takes over after about 4.0 s");
}

#[test]
fn a_node_that_has_left_the_file_is_not_said_to_take_over() {
    let mut bench = of(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.peer("c", Role::Secondary, 100, State::Stopped);
    let supervisor = &bench.daemon.resources()[0];
    let mut settings = supervisor.settings().clone();
    settings.nodes.retain(|node| node != "b");
    assert_eq!(supervisor.peers().words(bench.now, &settings).into_keys().collect::<Vec<_>>(), ["c"]);
}

#[test]
fn a_resource_that_ends_again_and_again_is_said_not_to_stay_up_with_its_last_words() {
    let mut bench = DaemonBench::made_of("process /bin/webd");
    bench.on("b c", |other| other.says.role = Role::Watchdog);
    bench.set_role(Role::Primary);
    let words = "process /bin/webd: /bin/webd has ended; its last words: Address already in use; all of them: /x.log";
    for _ in 0..34 {
        bench.answers(Hook::Status, Exit::Code(1), &[words]);
        bench.host.hangs = Some(Hook::Start);
        bench.wait(s(1));
        bench.host.answers.clear();
        bench.go_on();
    }
    let Explanation { why, script, .. } = explained(&bench);
    assert!(why[0].starts_with("r does not stay up: it has ended by itself 34 times"), "{why:?}");
    says(&script, words);
    assert_eq!(bench.line("script").as_deref(), Some(&*format!("status: {words}")));
    let detail = bench.detail();
    let first = &detail.troubles[0];
    assert!(first.is_grave && first.text.starts_with("does not stay up"), "{first:?}");
    let headline = crate::told::headline::headline(bench.daemon.resources());
    assert_eq!(headline, "primary, does not run: r");
}

#[test]
fn a_part_that_is_missing_is_not_taken_for_a_status_that_has_said_nothing() {
    let mut bench = DaemonBench::made_of("address 192.0.2.9/24").hanging(Hook::Status);
    bench.on("b", |b| b.says.state = State::Run);
    bench.set_role(Role::Primary);
    says(&explained(&bench).why, "`status` has not said");
    bench.answers(Hook::Status, Exit::Code(2), &["address 192.0.2.9/24: does not run"]);
    bench.go_on();
    says(&explained(&bench).why, "A part of r is not as it should be");
}

#[test]
fn since_when_and_why_it_runs_here_is_said() {
    let mut bench = of(Role::Primary, State::Run, 3);
    // The wall clock of the test bench always reads 2027-01-15 08:00:00.
    bench.wait(s(3600));
    says(&explained(&bench).why, "a became primary at 2027-01-15 07:00:00 UTC: asked by hastmonctl.");
}

fn pause(bench: &mut DaemonBench, span: Option<Duration>) {
    let resources = [RESOURCE.to_string()].into();
    bench.control(&Request::Pause { resources, by: "root".to_string(), span });
}

#[test]
fn a_pause_is_said_first_with_what_it_means_and_how_it_ends() {
    let mut bench = of(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench, None);
    let (heading, first) = explained(&bench).into_sentences().remove(0);
    assert!(heading == "Paused" && first.starts_with("r is paused by root on a since 20"), "{heading}: {first}");
    assert!(first.ends_with(", until it is resumed."), "{first}");
    says(
        &explained(&bench).paused,
        "Only 0 of 3 nodes keep their votes for a, and 2 are needed: do not stop hastmon there",
    );
    says(&explained(&bench).paused, "hastmonctl resume r on any node ends it.");
    bench.lose("c", "no answer");
    bench.wait(s(1));
    let Explanation { paused, why, change, .. } = explained(&bench);
    says(&paused, "2 of 3 nodes keep their votes for a: hastmon may be stopped there and leaves r running");
    says(&why, "holds the lease: epoch 7, 2 of 3 votes are kept for it without end");
    assert!(change[0].starts_with("The end of the pause"), "{change:?}");
    says(&change, "It runs on, renewed or not, while 2 nodes keep their votes for a.");
}

#[test]
fn a_pause_for_a_time_says_how_long_and_makes_no_node_take_over() {
    for role in Role::ALL {
        let mut bench = of(role, State::Stopped, 3);
        pause(&mut bench, Some(s(90)));
        bench.wait(s(30));
        let Explanation { paused, why, protection, change, .. } = explained(&bench);
        assert!(paused[0].ends_with(", for another 60 s."), "{paused:?}");
        let all = [paused, why, protection, change].concat();
        assert!(all.iter().all(|sentence| sentence.ends_with('.') && !sentence.contains("  ")), "{all:#?}");
    }
    let mut bench = of(Role::Secondary, State::Stopped, 3);
    pause(&mut bench, None);
    says(&explained(&bench).change, "Until then it stays secondary, whatever it hears: the resource is paused.");
}

#[test]
fn a_vote_that_is_kept_after_the_pause_says_whom_to_bring_back() {
    let mut bench = of(Role::Secondary, State::Stopped, 2);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(Ask { kept: true, ..DaemonBench::ask_of("b", Kind::Vote, 4) }));
    bench.give(Input::Gone { conn: b, why: None });
    bench.wait(s(100));
    says(&explained(&bench).why, "a keeps its vote for b, until b is back, gives it back or is fenced.");
    says(&explained(&bench).why, "type on the node that is to run r: hastmonctl role --force primary r.");
    says(
        &explained(&bench).change,
        "a takes over only when b has given back the votes that are kept for it, or is fenced.",
    );
    assert!(explained(&bench).change.iter().all(|sentence| !sentence.contains("as soon as a majority has free votes")));
    // Role changes are refused during a pause, so the advice must include `resume`.
    pause(&mut bench, None);
    says(&explained(&bench).paused, "ends it; but no other node starts r then before b is back.");
    says(&explained(&bench).why, "hastmonctl resume r, then hastmonctl role --force primary r.");
}

#[test]
fn a_primary_without_votes_says_what_it_waits_for() {
    let Explanation { why, change, .. } = explained(&of(Role::Primary, State::Stopped, 1));
    says(&why, "It is not started: waiting for votes: 1 of 3 nodes in reach, needs 2.");
    says(&change, "More nodes in reach: 1 of 3 nodes are in reach, and 2 are needed.");
}

#[test]
fn a_secondary_without_a_majority_says_that_no_takeover_is_possible() {
    for role in [Role::Secondary, Role::Primary] {
        let change = explained(&of(role, State::Stopped, 1)).change;
        says(&change, "1 of 3 nodes are in reach, and 2 are needed. Look at the network of this host first");
        says(&change, "Only if the others are off for certain, type on a: hastmonctl role --force primary r.");
    }
    says(&explained(&of(Role::Secondary, State::Stopped, 1)).change, "No takeover is possible: 1 of 3");
}

#[test]
fn a_primary_without_the_lease_that_cannot_hand_over_says_who_has_it_as_far_as_is_known() {
    let told = |bench: &DaemonBench| refusal(bench.now, &bench.daemon.resources()[0], "no".to_string());
    assert_eq!(told(&of(Role::Primary, State::Run, 3)), "no");
    let mut bench = of(Role::Primary, State::Stopped, 1);
    let unknown =
        "no: 1 of 3 nodes are in reach of it; who does is not known here: hastmonctl explain r, on another node, too";
    assert_eq!(told(&bench), unknown);
    bench.peer("b", Role::Primary, 100, State::Run);
    assert!(told(&bench).ends_with("b has it, as far as a knows: hastmonctl switchover r there"), "{}", told(&bench));
}

#[test]
fn what_a_pause_has_left_running_is_not_said_to_run_nowhere() {
    let mut bench = of(Role::Secondary, State::Stopped, 3);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    pause(&mut bench, None);
    bench.beat(b, 2, State::Run, Some(Ask { kept: true, ..DaemonBench::ask_of("b", Kind::Vote, 4) }));
    bench.give(Input::Gone { conn: b, why: None });
    let told = |bench: &mut DaemonBench, loss: crate::daemon::Loss| {
        bench.on("b", |b| b.away = Some(loss.clone()));
        bench.wait(s(1));
        let troubles = bench.detail().troubles;
        troubles.into_iter().map(|trouble| (trouble.is_grave, trouble.text)).collect::<Vec<_>>()
    };
    let off = told(&mut bench, crate::daemon::Loss::NotListening("any wording".into()));
    assert!(off.contains(&(false, "may still run on b, where hastmon is off".to_string())), "{off:?}");
    assert!(off.iter().all(|(is_grave, _)| !is_grave), "{off:?}");
    says(&explained(&bench).why, "r may still run on b: it was paused there, and hastmon is off there now");
    let dead = told(&mut bench, crate::daemon::Loss::Failed("hastmon does not run there".into()));
    let may_run = "may run on b, which had the lease last and is not heard here";
    assert!(dead.contains(&(true, may_run.to_string())), "{dead:?}");
}

#[test]
fn the_end_of_a_pause_is_said_to_turn_a_missing_primary_off_where_it_does() {
    for (fence, told) in [("", "no other node starts r then before b is back"), ("fence /off", "TURNS b OFF")] {
        let mut bench = DaemonBench::with_lease("", fence);
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        pause(&mut bench, None);
        bench.beat(b, 2, State::Run, Some(Ask { kept: true, ..DaemonBench::ask_of("b", Kind::Vote, 4) }));
        bench.give(Input::Gone { conn: b, why: None });
        bench.lose("b", "that host does not answer (timed out)");
        bench.wait(s(1));
        let explained = explained(&bench);
        says(&explained.paused, told);
        assert_eq!(explained.why.iter().any(|why| why.contains("--force")), fence.is_empty(), "{:?}", explained.why);
    }
}

/// Returns whether the resource may be running unseen, and the problems that `status` reports.
fn troubles(bench: &DaemonBench) -> (bool, Vec<String>) {
    let detail = bench.detail();
    (detail.is_unsure, detail.troubles.into_iter().map(|trouble| trouble.text).collect())
}

#[test]
fn a_node_that_is_cut_off_does_not_say_that_nothing_runs() {
    let mut bench = of(Role::Secondary, State::Stopped, 1);
    assert!(troubles(&bench).0);
    assert_eq!(troubles(&bench).1[0], "not known here whether it runs elsewhere");
    says(&explained(&bench).why, "a does not know whether r runs elsewhere: no primary is connected to it, and 1 of 3");
    // This node has a quorum together with c, whose vote b keeps renewing.
    bench.on("c", |c| c.is_bound_to("b"));
    bench.regain("c");
    assert!(troubles(&bench).0);
    assert_eq!(troubles(&bench).1[0], "may run on b, which had the lease last and is not heard here");
    says(
        &explained(&bench).why,
        "b may run r, and is not heard by a. It had the lease a moment ago, as other nodes say.",
    );
    // A primary that has lost the lease may have been replaced.
    let bench = of(Role::Primary, State::Stopped, 1);
    assert!(troubles(&bench).0 && troubles(&bench).1.contains(&"not known here whether it runs elsewhere".to_string()));
    // A quorum knows that no node holds the lease.
    assert_eq!(troubles(&of(Role::Secondary, State::Stopped, 2)).1[0], "no primary");
    assert!(!troubles(&of(Role::Secondary, State::Stopped, 2)).0);
}

#[test]
fn a_primary_that_is_connected_and_does_not_run_it_is_named() {
    for state in [State::Stopped, State::Starting] {
        let mut bench = of(Role::Secondary, State::Stopped, 3);
        let b = bench.peer("b", Role::Primary, 100, state);
        pause(&mut bench, None);
        bench.beat(b, 2, state, Some(Ask { kept: true, ..DaemonBench::ask_of("b", Kind::Renew, 4) }));
        let (is_unsure, troubles) = troubles(&bench);
        assert!(!is_unsure && troubles.contains(&format!("primary b, state {state}")), "{troubles:?}");
        let why = explained(&bench).why;
        says(&why, &format!("b is primary and connected to a, and its state there is {state}."));
        assert!(why.iter().all(|sentence| !sentence.contains("--force")), "{why:?}");
    }
}

#[test]
fn a_primary_that_others_have_taken_out_of_their_file_does_not_say_that_nobody_takes_over() {
    let mut bench = of(Role::Primary, State::Run, 3);
    bench.on("b c", |other| other.says.role = Role::Init);
    says(&explained(&bench).change, "if a fails, nobody takes over");
    bench.on("b c", |other| other.says.role = Role::Secondary);
    let change = explained(&bench).change;
    says(&change, "No secondary calls a, but b and c can be reached. Either the file there does not have a any more");
    says(&change, "If a fails, one of them may take over");
    assert!(change.iter().all(|sentence| !sentence.contains("nobody takes over")), "{change:?}");
}

#[test]
fn a_primary_that_was_taken_out_of_the_file_is_named_to_who_asks_for_the_resource() {
    let mut bench = of(Role::Secondary, State::Stopped, 2);
    bench.peer("c", Role::Primary, 100, State::Run);
    bench.reload(crate::testing::lease::lease_config(&["b"], "", ""));
    assert_eq!(bench.daemon.resources()[0].settings().nodes, ["a", "b"]);
    let told = refusal(bench.now, &bench.daemon.resources()[0], "no primary is connected".to_string());
    assert!(told.starts_with("c runs r, and is not among its nodes in the file of a"), "{told}");
    assert!(told.ends_with("On c: hastmonctl switchover r a"), "{told}");
}

#[test]
fn a_difference_that_values_do_not_show_is_said_in_words_with_what_to_do() {
    let of = |setting: &str, here: &str, there: &str| crate::wire::detail::Difference {
        node: "b".to_string(),
        setting: setting.to_string(),
        here: here.to_string(),
        there: there.to_string(),
    };
    let copy =
        "is not the same here and on b: copy the right file to the other node, and type there: hastmonctl reload";
    let parts = of("parts", "digest 8652625f", "digest b89c95cb").in_words();
    assert!(parts.starts_with("what the resource is made of (the lines address, ") && parts.ends_with(copy), "{parts}");
    assert_eq!(of("friend", "b", "digest b89c95cb").in_words(), format!("friend {copy}"));
    assert_eq!(of("lease", "3s", "9s").in_words(), "lease is 3s here and 9s on b");
    // The difference also appears in the list of problems.
    let mut bench = of_parts("process /bin/one");
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    let shared = of_parts("process /bin/other").daemon.resources()[0].settings().shared.clone();
    let state = State::Stopped;
    bench
        .said(b, &Said::Beat { seq: 2, state, voters: 0, ask: None, shared: Some(shared), pause: None, votes_kept: 0 });
    let troubles = troubles(&bench).1;
    assert!(troubles.contains(&"what the resource is made of differs on b".to_string()), "{troubles:?}");
}

/// A primary whose resource has this part.
fn of_parts(part: &str) -> DaemonBench {
    let text = format!(
        "resource {RESOURCE} {{ {part}\n on a {{ remote tcp4://10.0.0.2 }}\n on b {{ remote tcp4://10.0.0.1 }} }}"
    );
    let mut bench = DaemonBench::without_record(crate::testing::config_of(&text));
    bench.set_role(Role::Primary);
    bench
}

#[test]
fn who_runs_it_elsewhere_is_named() {
    for role in [Role::Init, Role::Secondary, Role::Watchdog] {
        let mut bench = of(role, State::Stopped, 3);
        bench.peer("b", Role::Primary, 100, State::Run);
        says(&explained(&bench).why, "r runs on b, which is primary, as b says.");
    }
}

/// The prediction is accurate: nothing happens just before the silence limit, and the node campaigns at the limit.
#[test]
fn a_secondary_says_after_which_silence_it_takes_over_and_does() {
    for (count, limit) in [(3, s(3)), (0, s(2)), (7, s(7))] {
        let mut bench = DaemonBench::with_lease("", &format!("complaint_count {count}"));
        bench.set_role(Role::Secondary);
        says(&explained(&bench).change, &format!("takes over when it has heard no primary for {limit:?}"));
        bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
        bench.wait(limit - Duration::from_nanos(1));
        assert!(!bench.stands(), "{count}");
        bench.wait(Duration::from_nanos(1));
        assert!(bench.stands(), "{count}");
        says(&explained(&bench).change, "No primary is heard: a takes over as soon as a majority has free votes");
    }
}

#[test]
fn a_connected_primary_is_said_to_keep_it_secondary_and_so_is_the_operators_choice() {
    let mut bench = of(Role::Secondary, State::Stopped, 3);
    bench.peer("b", Role::Primary, 100, State::Run);
    says(&explained(&bench).change, "b is primary and connected to a: as long as it is, a stays secondary.");
    let mut bench = DaemonBench::with_lease("", "auto_takeover off");
    bench.set_role(Role::Secondary);
    says(&explained(&bench).change, "an operator has to take over. On a: hastmonctl role primary r.");
}

#[test]
fn who_holds_off_after_starts_in_vain_names_the_command_that_ends_that_and_it_does() {
    let mut bench = of(Role::Primary, State::Stopped, 3);
    says(&explained(&bench).change, "unless an operator wants it there. On a: hastmonctl role primary r.");
    bench.gives_up();
    let now = "type on a: hastmonctl role primary r.";
    says(&explained(&bench).change, now);
    bench.set_role(Role::Primary);
    bench.set_role(Role::Secondary);
    assert!(!explained(&bench).change.iter().any(|sentence| sentence.contains(now)));
}

/// Node b renews its lease here, but does not accept connections.
#[test]
fn a_primary_whose_daemon_is_dead_is_heard_and_not_said_to_be_out_of_reach() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.lose("b c", "nothing listens");
    bench.set_role(Role::Secondary);
    bench.peer("b", Role::Primary, 100, State::Run);
    let Explanation { protection, change, .. } = explained(&bench);
    says(&change, "b is primary and connected to a: as long as it is, a stays secondary.");
    says(&protection, "b is heard, but does not answer: nothing listens.");
    says(&protection, "c is not in reach: nothing listens.");
    assert_eq!(bench.line("lacks").as_deref(), Some("b is heard, but does not answer: nothing listens"));
}

#[test]
fn a_network_that_is_lost_is_told_with_the_time_and_with_those_who_may_need_it() {
    let lost = LostWay { node: "b".into(), address: "10.0.0.2".into(), lost_for: s(60), why: "no answer".into() };
    let found = Explanation::default().with_ways(1_800_000_000, "web", &[lost]);
    says(&found.protection, "b has not been reached at 10.0.0.2 since 2027-01-15 07:59:00 UTC: no answer.");
    says(&found.protection, "clients in the network of 10.0.0.2 may not reach web now");
}

#[test]
fn a_node_whose_file_differs_is_named_with_the_setting_until_it_has_the_same() {
    let mut bench = of(Role::Secondary, State::Stopped, 3);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    let ours = bench.daemon.resources()[0].settings().shared.clone();
    let tell = |bench: &mut DaemonBench, shared| {
        bench.said(
            b,
            &Said::Beat { seq: 2, state: State::Run, voters: 0, ask: None, shared, pause: None, votes_kept: 0 },
        );
    };
    let other = ours
        .iter()
        .map(|(name, value)| (name.to_string(), if name.starts_with("lease") { "9s" } else { value }.to_string()));
    tell(&mut bench, Some(crate::config::Shared::told(other)));
    assert_eq!(bench.line("configuration").as_deref(), Some("lease is 3s here and 9s on b"));
    tell(&mut bench, None);
    assert!(bench.line("configuration").is_some(), "what was told stays true until something else is told");
    tell(&mut bench, Some(ours));
    assert_eq!(bench.line("configuration"), None);
}

/// A node fences its peer only if it has heard from it since starting, which matters after both have lost power.
#[test]
fn one_of_two_hosts_promises_to_have_the_other_one_turned_off_only_when_it_does() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(64), true).without("b").in_role(Role::Secondary);
    says(&explained(&bench).why, "a keeps its vote for b, until b is back, gives it back or is fenced");
    bench.regain("b");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.give(Input::Gone { conn: b, why: None });
    bench.lose("b", "no answer");
    says(&explained(&bench).why, "a has b turned off by the fence script first");
    says(&explained(&bench).protection, "must have both votes (a, b), or have had the other host turned off");
}
