//! Tests for `explain`. Settings: heartbeat 1 s, `complaint_count` 3, lease 3 s, stop budget 1 s; nodes a (local), b
//! and c.

use super::*;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::{VoteKind, VoteRequest};
use crate::node::Input;
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::time::Duration;
use crate::wire::peer::PeerMessage;
use crate::wire::request::Request;

/// Creates a node with `in_reach` reachable nodes, and a script that brings the resource as close to `state` as the
/// role allows.
fn bench_in(role: Role, state: State, in_reach: usize) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").without(["b c", "c", ""][in_reach - 1]);
    bench.on("b c", |other| other.reply.epoch = 6);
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
    explain((bench.now, bench.unix_now_s), &bench.daemon.resources()[0], None, false)
}

#[track_caller]
fn assert_contains(sentences: &[String], part: &str) {
    assert!(sentences.iter().any(|sentence| sentence.contains(part)), "{part:?} is not in {sentences:#?}");
}

#[test]
fn brief_explanation_has_no_general_rules() {
    for role in [Role::Primary, Role::Secondary, Role::Witness] {
        let bench = bench_in(role, State::Run, 3);
        let brief = explain((bench.now, bench.unix_now_s), &bench.daemon.resources()[0], None, true);
        let full = explained(&bench);
        assert!(brief.protection.is_empty() && !full.protection.is_empty(), "{brief:#?}");
        assert!(brief.change.len() < full.change.len() && brief.why == full.why, "{brief:#?}");
    }
}

#[test]
fn every_role_and_state_has_an_explanation() {
    for role in Role::ALL {
        for state in State::ALL {
            for in_reach in 1..=3 {
                let bench = bench_in(role, state, in_reach);
                let Explanation { why, problems, protection, change, .. } = explained(&bench);
                let protection = [problems, protection].concat();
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
fn running_primary_explains_its_lease_and_what_would_end_it() {
    let mut bench = bench_in(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.peer("c", Role::Witness, 100, State::Run);
    let Explanation { paused, why, protection, change, .. } = explained(&bench);
    assert!(paused.is_empty());
    assert_contains(&why, "r runs on a, which is primary, and holds the lease: epoch 7, 3 of 3 votes, for 3.0 s");
    assert_contains(&protection, "a lease from 2 of 3 nodes (a, b, c)");
    assert_contains(&protection, "1 more may fail");
    assert_contains(&change, "a stops the resource when fewer than 2 of 3 nodes have renewed the lease for 3s");
    assert_contains(&change, "b takes over after about 4.0 s");
}

#[test]
fn node_removed_from_the_configuration_is_not_listed_for_takeover() {
    let mut bench = bench_in(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.peer("c", Role::Secondary, 100, State::Stopped);
    let supervisor = &bench.daemon.resources()[0];
    let mut settings = supervisor.settings().clone();
    settings.nodes.retain(|node| node != "b");
    assert_eq!(supervisor.inbound().peer_statuses(bench.now, &settings).into_keys().collect::<Vec<_>>(), ["c"]);
}

#[test]
fn crash_loop_is_reported_with_the_last_output() {
    let mut bench = DaemonBench::made_of("process /bin/webd");
    bench.on("b c", |other| other.reply.role = Role::Witness);
    bench.set_role(Role::Primary);
    let output = "process /bin/webd: /bin/webd has ended; its last words: Address already in use; all of them: /x.log";
    for _ in 0..34 {
        bench.answers(Hook::Status, Exit::Code(1), &[output]);
        bench.host.hangs = Some(Hook::Start);
        bench.wait(s(1));
        bench.host.answers.clear();
        bench.release_hooks();
    }
    let Explanation { why, script, .. } = explained(&bench);
    assert!(why[0].starts_with("r keeps exiting: 34 times"), "{why:?}");
    assert_contains(&script, output);
    assert_eq!(bench.line("script").as_deref(), Some(&*format!("status: {output}")));
    let detail = bench.detail();
    let first = &detail.findings[0];
    assert!(first.is_severe() && first.text().starts_with("process /bin/webd keeps exiting on a"), "{first:?}");
    let headline = crate::report::headline::headline(bench.daemon.resources());
    assert_eq!(headline, "primary, does not run: r");

    bench.wait(s(25));
    let problems = bench.detail().findings;
    assert!(!problems[0].is_severe() && problems[0].summary.contains("runs again"), "{problems:?}");
    assert_eq!(crate::report::headline::headline(bench.daemon.resources()), "runs: r");
}

#[test]
fn missing_part_is_distinguished_from_a_pending_status_call() {
    let mut bench = DaemonBench::made_of("address 192.0.2.9/24").hanging(Hook::Status);
    bench.on("b", |b| b.reply.state = State::Run);
    bench.set_role(Role::Primary);
    assert_contains(&explained(&bench).why, "`status` has not reported");
    bench.answers(Hook::Status, Exit::Code(2), &["address 192.0.2.9/24: does not run"]);
    bench.release_hooks();
    assert_contains(&explained(&bench).why, "A part of r has a problem");
}

fn pause(bench: &mut DaemonBench, span: Option<Duration>) {
    let resources = [RESOURCE.to_string()].into();
    bench.control(&Request::Pause { resources, by: "root".to_string(), span });
}

#[test]
fn pause_is_explained_first_with_its_effect_and_how_to_end_it() {
    let mut bench = bench_in(Role::Primary, State::Run, 3);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    pause(&mut bench, None);
    let (heading, first) = explained(&bench).into_sentences().remove(0);
    assert!(heading == "Paused" && first.starts_with("r is paused by root on a since 20"), "{heading}: {first}");
    assert!(first.ends_with(", until it is resumed."), "{first}");
    assert_contains(
        &explained(&bench).paused,
        "Only 0 of 3 nodes keep their votes for a, and 2 are needed: do not stop hastmon there",
    );
    assert_contains(&explained(&bench).paused, "hastmonctl resume r on any node ends the pause.");
    bench.lose("c", "no answer");
    bench.wait(s(1));
    let Explanation { paused, why, change, .. } = explained(&bench);
    assert_contains(&paused, "2 of 3 nodes keep their votes for a: hastmon may be stopped there and leaves r running");
    assert_contains(&why, "holds the lease: epoch 7, 2 of 3 votes are kept for it and do not expire");
    assert!(change[0].starts_with("The end of the pause"), "{change:?}");
    assert_contains(&change, "keeps running without lease renewals while 2 nodes hold their votes for a.");
}

#[test]
fn timed_pause_shows_its_remaining_time_and_pause_prevents_takeover() {
    for role in Role::ALL {
        let mut bench = bench_in(role, State::Stopped, 3);
        pause(&mut bench, Some(s(90)));
        bench.wait(s(30));
        let Explanation { paused, why, protection, change, .. } = explained(&bench);
        assert!(paused[0].ends_with(", for another 60 s."), "{paused:?}");
        let all = [paused, why, protection, change].concat();
        assert!(all.iter().all(|sentence| sentence.ends_with('.') && !sentence.contains("  ")), "{all:#?}");
    }
    let mut bench = bench_in(Role::Secondary, State::Stopped, 3);
    pause(&mut bench, None);
    assert_contains(&explained(&bench).change, "For now, a stays a standby in any case: the resource is paused.");
}

#[test]
fn vote_pinned_after_the_pause_names_the_node_to_bring_back() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 2);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(
        b,
        2,
        State::Run,
        Some(VoteRequest { pinned: true, ..DaemonBench::vote_request_from("b", VoteKind::Vote, 4) }),
    );
    bench.give(Input::PeerClosed { conn: b, why: None });
    bench.wait(s(100));
    assert_contains(&explained(&bench).why, "a keeps its vote for b, until b is back, releases the vote or is fenced.");
    assert_contains(&explained(&bench).why, "run this on the node that should run r: hastmonctl takeover r.");
    assert_contains(
        &explained(&bench).change,
        "a takes over only when b has released the votes kept for it or is fenced.",
    );
    assert!(explained(&bench).change.iter().all(|sentence| !sentence.contains("as soon as a quorum can vote for it")));
    // Role changes are refused during a pause, so the advice must include `resume`.
    pause(&mut bench, None);
    assert_contains(&explained(&bench).paused, "ends the pause, but no other node starts r until b is back.");
    assert_contains(&explained(&bench).why, "hastmonctl resume r, then hastmonctl takeover r.");
}

#[test]
fn primary_without_votes_explains_what_it_waits_for() {
    let Explanation { why, change, .. } = explained(&bench_in(Role::Primary, State::Stopped, 1));
    assert_contains(&why, "does not start r now: waiting for votes: 1 of 3 nodes in reach, needs 2.");
    assert_contains(&change, "More reachable nodes: 1 of 3 nodes are reachable, and 2 are needed.");
}

#[test]
fn node_without_a_quorum_explains_that_no_takeover_is_possible() {
    for role in [Role::Secondary, Role::Primary] {
        let change = explained(&bench_in(role, State::Stopped, 1)).change;
        assert_contains(&change, "1 of 3 nodes are reachable, and 2 are needed. Check this host's network first");
        assert_contains(&change, "Only if the other nodes are certainly off, run on a: hastmonctl takeover r.");
    }
    assert_contains(
        &explained(&bench_in(Role::Secondary, State::Stopped, 1)).change,
        "No failover is possible: 1 of 3",
    );
}

#[test]
fn switchover_refusal_without_the_lease_names_the_known_holder() {
    let message = |bench: &DaemonBench| explain_refusal(bench.now, &bench.daemon.resources()[0], "no".to_string());
    assert_eq!(message(&bench_in(Role::Primary, State::Run, 3)), "no");
    let mut bench = bench_in(Role::Primary, State::Stopped, 1);
    let unknown = "no: 1 of 3 nodes are reachable; the lease holder is unknown: run hastmonctl explain r here and on another node";
    assert_eq!(message(&bench), unknown);
    bench.peer("b", Role::Primary, 100, State::Run);
    assert!(
        message(&bench).ends_with("b holds the lease, as far as a knows: hastmonctl switchover r there"),
        "{}",
        message(&bench)
    );
}

#[test]
fn resource_left_running_during_a_pause_is_not_reported_as_down() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 3);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    pause(&mut bench, None);
    bench.beat(
        b,
        2,
        State::Run,
        Some(VoteRequest { pinned: true, ..DaemonBench::vote_request_from("b", VoteKind::Vote, 4) }),
    );
    bench.give(Input::PeerClosed { conn: b, why: None });
    let message = |bench: &mut DaemonBench, loss: crate::node::LinkError| {
        bench.on("b", |b| b.away = Some(loss.clone()));
        bench.wait(s(1));
        let troubles = bench.detail().findings;
        troubles.into_iter().map(|trouble| (trouble.is_severe(), trouble.text())).collect::<Vec<_>>()
    };
    let off = message(&mut bench, crate::node::LinkError::NotListening("any wording".into()));
    assert!(off.contains(&(false, "may still run on b, where hastmon is off".into())), "{off:?}");
    assert!(off.iter().all(|(is_grave, _)| !is_grave), "{off:?}");
    assert_contains(&explained(&bench).why, "r may still run on b: it was paused there, and hastmon is off there now");
    let dead = message(&mut bench, crate::node::LinkError::Failed("hastmon does not run there".into()));
    let may_run = "may run on b, which last held the lease and is now silent";
    assert!(dead.contains(&(true, may_run.into())), "{dead:?}");
}

#[test]
fn resume_warns_about_fencing_only_if_a_fence_script_is_set() {
    for (fence, message) in [("", "no other node starts r until b is back"), ("fence /off", "TURNS b OFF")] {
        let mut bench = DaemonBench::with_lease("", fence);
        bench.set_role(Role::Secondary);
        let b = bench.peer("b", Role::Primary, 100, State::Run);
        pause(&mut bench, None);
        bench.beat(
            b,
            2,
            State::Run,
            Some(VoteRequest { pinned: true, ..DaemonBench::vote_request_from("b", VoteKind::Vote, 4) }),
        );
        bench.give(Input::PeerClosed { conn: b, why: None });
        bench.lose("b", "that host does not answer (timed out)");
        bench.wait(s(1));
        let explained = explained(&bench);
        assert_contains(&explained.paused, message);
        assert_eq!(
            explained.why.iter().any(|why| why.contains("hastmonctl takeover")),
            fence.is_empty(),
            "{:?}",
            explained.why
        );
    }
}

/// Returns whether the resource may be running unseen, and the problems that `status` reports.
fn status_problems(bench: &DaemonBench) -> (bool, Vec<String>) {
    let detail = bench.detail();
    (detail.is_location_uncertain, detail.findings.into_iter().map(|trouble| trouble.text().to_string()).collect())
}

#[test]
fn isolated_node_does_not_claim_that_the_resource_is_down() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 1);
    assert!(status_problems(&bench).0);
    assert_contains(&status_problems(&bench).1[..1], "no quorum; the resource may be running elsewhere");
    assert_contains(
        &explained(&bench).why,
        "a does not know whether r runs elsewhere: no primary is connected to it, and 1 of 3",
    );
    // This node has a quorum together with c, whose vote b keeps renewing.
    bench.on("c", |c| c.bind_to("b"));
    bench.regain("c");
    assert!(status_problems(&bench).0);
    assert_eq!(status_problems(&bench).1[0], "may run on b, which last held the lease and is now silent");
    assert_contains(
        &explained(&bench).why,
        "b may run r, but a has no contact with it. Other nodes report that b held the lease a moment ago.",
    );
    // A primary that has lost the lease may have been replaced.
    let bench = bench_in(Role::Primary, State::Stopped, 1);
    assert!(
        status_problems(&bench).0
            && status_problems(&bench).1[0].contains("no quorum; the resource may be running elsewhere")
    );
    // A quorum knows that no node holds the lease.
    assert_eq!(status_problems(&bench_in(Role::Secondary, State::Stopped, 2)).1[0], "no primary");
    assert!(!status_problems(&bench_in(Role::Secondary, State::Stopped, 2)).0);
}

#[test]
fn connected_primary_that_does_not_run_the_resource_is_named() {
    let cases = [(State::Stopped, "b has not started it yet"), (State::Starting, "the start on b has not finished")];
    for (state, expected) in cases {
        let mut bench = bench_in(Role::Secondary, State::Stopped, 3);
        let b = bench.peer("b", Role::Primary, 100, state);
        pause(&mut bench, None);
        bench.beat(
            b,
            2,
            state,
            Some(VoteRequest { pinned: true, ..DaemonBench::vote_request_from("b", VoteKind::Renew, 4) }),
        );
        let (is_unsure, troubles) = status_problems(&bench);
        assert!(!is_unsure && troubles.iter().any(|it| it.starts_with(expected)), "{troubles:?}");
        let why = explained(&bench).why;
        assert_contains(&why, &format!("b is primary and connected to a, and its state there is {state}."));
        assert!(why.iter().all(|sentence| !sentence.contains("--force")), "{why:?}");
    }
}

#[test]
fn primary_removed_from_peer_configurations_does_not_rule_out_takeover() {
    let mut bench = bench_in(Role::Primary, State::Run, 3);
    bench.on("b c", |other| other.reply.role = Role::Init);
    assert_contains(&explained(&bench).change, "if a fails, nobody takes over");
    bench.on("b c", |other| other.reply.role = Role::Secondary);
    let change = explained(&bench).change;
    assert_contains(
        &change,
        "No standby connects to a, but b and c can be reached. Either the configuration there no longer lists a",
    );
    assert_contains(&change, "If a fails, one of them may take over");
    assert!(change.iter().all(|sentence| !sentence.contains("nobody takes over")), "{change:?}");
}

#[test]
fn switchover_refusal_names_a_primary_removed_from_the_configuration() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 2);
    bench.peer("c", Role::Primary, 100, State::Run);
    bench.reload(crate::testing::lease::lease_config(&["b"], "", ""));
    assert_eq!(bench.daemon.resources()[0].settings().nodes, ["a", "b"]);
    let message = explain_refusal(bench.now, &bench.daemon.resources()[0], "no primary is connected".to_string());
    assert!(message.starts_with("c runs r, but the configuration of a does not list c"), "{message}");
    assert!(message.ends_with("On c: hastmonctl switchover r a"), "{message}");
}

#[test]
fn difference_in_digested_settings_is_described_with_advice() {
    let of = |setting: &str, here: &str, there: &str| crate::wire::detail::ConfigDifference {
        node: "b".to_string(),
        setting: setting.to_string(),
        here: here.to_string(),
        there: there.to_string(),
    };
    let copy = "differs between this node and b: copy the correct configuration to the other node, then run hastmonctl reload there";
    let parts = of("parts", "digest 8652625f", "digest b89c95cb").describe();
    assert!(parts.starts_with("the list of parts (the lines address, ") && parts.ends_with(copy), "{parts}");
    assert_eq!(of("friend", "b", "digest b89c95cb").describe(), format!("friend {copy}"));
    assert_eq!(of("lease", "3s", "9s").describe(), "lease is 3s here and 9s on b");
    // The difference also appears in the list of problems.
    let mut bench = primary_with_part("process /bin/one");
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    let shared = primary_with_part("process /bin/other").daemon.resources()[0].settings().shared.clone();
    let state = State::Stopped;
    bench.peer_sends(
        b,
        &PeerMessage::Heartbeat {
            seq: 2,
            state,
            voters: 0,
            vote_request: None,
            shared: Some(shared),
            pause: None,
            pinned_votes: 0,
            replica: None,
        },
    );
    let troubles = status_problems(&bench).1;
    let expected = "the configurations of a and b differ: the list of parts differs on b";
    assert!(troubles.iter().any(|it| it.starts_with(expected)), "{troubles:?}");
}

/// A primary whose resource has this part.
fn primary_with_part(part: &str) -> DaemonBench {
    let text = format!(
        "resource {RESOURCE} {{ {part}\n on a {{ remote tcp4://10.0.0.2 }}\n on b {{ remote tcp4://10.0.0.1 }} }}"
    );
    let mut bench = DaemonBench::without_record(crate::testing::config_of(&text));
    bench.set_role(Role::Primary);
    bench
}

#[test]
fn peer_that_runs_the_resource_is_named() {
    for role in [Role::Init, Role::Secondary, Role::Witness] {
        let mut bench = bench_in(role, State::Stopped, 3);
        bench.peer("b", Role::Primary, 100, State::Run);
        assert_contains(&explained(&bench).why, "r runs on b, which is primary, according to b.");
    }
}

/// The prediction is accurate: nothing happens just before the silence limit, and the node campaigns at the limit.
#[test]
fn secondary_campaigns_after_the_silence_that_it_predicts() {
    for (count, limit) in [(3, s(3)), (0, s(2)), (7, s(7))] {
        let mut bench = DaemonBench::with_lease("", &format!("complaint_count {count}"));
        bench.set_role(Role::Secondary);
        assert_contains(
            &explained(&bench).change,
            &format!("takes over when the primary has been silent for {limit:?}"),
        );
        bench.on("b c", |other| other.refuses = Some(crate::lease::Refusal::NotRecorded));
        bench.wait(limit - Duration::from_nanos(1));
        assert!(!bench.is_campaigning(), "{count}");
        bench.wait(Duration::from_nanos(1));
        assert!(bench.is_campaigning(), "{count}");
        assert_contains(
            &explained(&bench).change,
            "No primary is connected: a takes over as soon as a quorum can vote for it",
        );
    }
}

#[test]
fn connected_primary_or_auto_takeover_off_explains_staying_secondary() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 3);
    bench.peer("b", Role::Primary, 100, State::Run);
    assert_contains(&explained(&bench).change, "b is primary and connected to a: as long as it is, a stays a standby.");
    let mut bench = DaemonBench::with_lease("", "auto_takeover off");
    bench.set_role(Role::Secondary);
    assert_contains(&explained(&bench).change, "an operator has to take over. On a: hastmonctl role primary r.");
}

#[test]
fn hold_off_after_failed_starts_names_a_command_that_ends_it() {
    let mut bench = bench_in(Role::Primary, State::Stopped, 3);
    assert_contains(&explained(&bench).change, "unless an operator requests that. On a: hastmonctl role primary r.");
    bench.gives_up();
    let now = "run on a: hastmonctl role primary r.";
    assert_contains(&explained(&bench).change, now);
    bench.set_role(Role::Primary);
    bench.set_role(Role::Secondary);
    assert!(!explained(&bench).change.iter().any(|sentence| sentence.contains(now)));
}

/// Node b renews its lease here, but does not accept connections.
#[test]
fn primary_that_only_connects_outbound_is_not_reported_as_unreachable() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.lose("b c", "nothing listens");
    bench.set_role(Role::Secondary);
    bench.peer("b", Role::Primary, 100, State::Run);
    let Explanation { problems, protection, change, .. } = explained(&bench);
    assert_contains(&change, "b is primary and connected to a: as long as it is, a stays a standby.");
    assert_contains(&protection, "b connects to this node, but does not answer: nothing listens.");
    assert_contains(&problems, "c is not in reach: nothing listens.");
    assert_eq!(bench.line("lacks").as_deref(), Some("b connects to this node, but does not answer: nothing listens"));
}

#[test]
fn lost_path_is_reported_with_its_time_and_affected_clients() {
    let lost = LostPath { node: "b".into(), address: "10.0.0.2".into(), lost_for: s(60), why: "no answer".into() };
    let found = Explanation::default().with_lost_paths(1_800_000_000, "web", &[lost]);
    assert_contains(&found.protection, "b has not been reached at 10.0.0.2 since 2027-01-15 07:59:00 UTC: no answer.");
    assert_contains(&found.protection, "clients in the network of 10.0.0.2 may not reach web now");
}

#[test]
fn peer_with_a_different_setting_is_named_until_it_matches() {
    let mut bench = bench_in(Role::Secondary, State::Stopped, 3);
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    let ours = bench.daemon.resources()[0].settings().shared.clone();
    let send_settings = |bench: &mut DaemonBench, shared| {
        bench.peer_sends(
            b,
            &PeerMessage::Heartbeat {
                seq: 2,
                state: State::Run,
                voters: 0,
                vote_request: None,
                shared,
                pause: None,
                pinned_votes: 0,
                replica: None,
            },
        );
    };
    let other = ours
        .iter()
        .map(|(name, value)| (name.to_string(), if name.starts_with("lease") { "9s" } else { value }.to_string()));
    send_settings(&mut bench, Some(crate::config::SharedSettings::from_peer(other)));
    assert_eq!(bench.line("configuration").as_deref(), Some("lease is 3s here and 9s on b"));
    send_settings(&mut bench, None);
    assert!(bench.line("configuration").is_some(), "a report is valid until the next one");
    send_settings(&mut bench, Some(ours));
    assert_eq!(bench.line("configuration"), None);
}

/// A node fences its peer only if it has heard from it since starting, which matters after both have lost power.
#[test]
fn two_node_explanation_promises_fencing_only_if_it_will_happen() {
    let mut bench = DaemonBench::bound_to_b("fence /off", s(64), true).without("b").in_role(Role::Secondary);
    assert_contains(&explained(&bench).why, "a keeps its vote for b, until b is back, releases the vote or is fenced");
    bench.regain("b");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.give(Input::PeerClosed { conn: b, why: None });
    bench.lose("b", "no answer");
    assert_contains(&explained(&bench).why, "a first fences b");
    assert_contains(&explained(&bench).protection, "must have both votes (a, b) or have fenced the other host");
}

mod slow {
    use super::*;

    #[test]
    fn time_and_reason_of_the_role_change_are_shown() {
        let mut bench = bench_in(Role::Primary, State::Run, 3);
        // The wall clock of the test bench always reads 2027-01-15 08:00:00.
        bench.wait(s(3600));
        assert_contains(&explained(&bench).why, "a became primary at 2027-01-15 07:00:00 UTC: asked by hastmonctl.");
    }
}
