use super::*;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::VoteKind;
use crate::lease::record::VoteRecord;
use crate::node::Input;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;

fn bench_in(role: Role, away: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").without(away);
    bench.on("b c", |other| other.reply.epoch = 6);
    bench.in_role(role)
}

fn line(bench: &DaemonBench, name: &str) -> String {
    bench.line(name).unwrap_or_default()
}

#[test]
fn a_resource_in_init_has_no_lease_and_no_standby() {
    let bench = DaemonBench::with_lease("", "");
    let names: Vec<String> = bench.lines().into_iter().map(|(name, value)| format!("{name}: {value}")).collect();
    assert_eq!(names, ["epoch: 0", "lease: none", "protection: lease"]);
}

#[test]
fn holder_shows_its_remaining_lease_and_votes() {
    let mut bench = bench_in(Role::Primary, "c");
    assert_eq!((line(&bench, "epoch"), bench.line("standby")), ("7".to_string(), None));
    assert_eq!(line(&bench, "lease"), "held here until +3.0 s, 2 of 3 votes");
    bench.wait(ms(200));
    assert_eq!(line(&bench, "lease"), "held here until +2.8 s, 2 of 3 votes");
}

#[test]
fn forced_primary_is_shown_as_forced() {
    let mut bench = bench_in(Role::Primary, "b c");
    bench.control(&crate::wire::request::Request::SetRole {
        role: Role::Primary,
        resources: [RESOURCE.to_string()].into(),
        force: true,
    });
    bench.wait(s(1));
    assert_eq!(line(&bench, "lease"), "FORCED by an operator, 0 of 3 votes");
    assert!(line(&bench, "protection").starts_with("none: forced by an operator"), "{:?}", bench.lines());
}

/// Creates a node that has just started, with the given vote record on disk.
fn started(found: Option<(&str, u64)>) -> DaemonBench {
    let mut bench = DaemonBench::without_record(lease_config(&["b", "c"], "", ""));
    let voters = Voters::new(["a", "b", "c"].map(String::from));
    let record = |(holder, epoch): (&str, u64)| VoteRecord {
        holder: holder.into(),
        epoch,
        hold: s(4),
        voters,
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(found.map(record)) });
    bench.set_role(Role::Secondary);
    bench
}

#[test]
fn recovered_vote_is_marked_as_old_until_its_holder_renews() {
    let mut bench = started(Some(("b", 5)));
    assert!(
        line(&bench, "lease").starts_with("not known yet: this node voted for b before it restarted"),
        "{:?}",
        bench.lines()
    );
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 5)));
    assert!(line(&bench, "lease").starts_with("held by node b"), "{:?}", bench.lines());
    let bench = started(Some(("a", 5)));
    assert!(
        line(&bench, "lease").starts_with("none: this node held the lease before it restarted"),
        "{:?}",
        bench.lines()
    );
}

#[test]
fn new_cluster_does_not_report_a_lost_vote_record() {
    let bench = started(None);
    let lacking = bench.detail().node_problems;
    let [(node, message), ..] = &lacking[..] else { panic!("{lacking:?}") };
    assert_eq!(node, "a");
    assert!(message.contains("it has never voted (normal in a new cluster)") && !message.contains("lost"), "{message}");
    // A holder that won the lease without this node gets its vote at once.
    let mut bench = bench;
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 5)));
    assert_eq!(bench.detail().node_problems, []);
}

#[test]
fn waiting_primary_shows_the_reason() {
    let waits = Some("waiting for votes: 1 of 3 nodes in reach, needs 2".to_string());
    let bench = bench_in(Role::Primary, "b c");
    assert_eq!((line(&bench, "lease").as_str(), bench.line("waits")), ("none", waits));
}

#[test]
fn secondary_shows_the_holder_and_its_own_takeover_time() {
    let mut bench = bench_in(Role::Secondary, "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, 4)));
    assert_eq!(line(&bench, "lease"), "held by node b (its vote here for 4.0 s)");
    assert_eq!(line(&bench, "epoch"), "4");
    assert_eq!(line(&bench, "standby"), "would take over in about 4.0 s");
    bench.lose("b c", "no answer");
    bench.wait(s(5));
    assert_eq!(line(&bench, "lease"), "none");
}

#[test]
fn silent_primary_is_shown_with_its_last_report() {
    let mut bench = bench_in(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    let seen = |bench: &DaemonBench| bench.detail();
    assert_eq!(seen(&bench).runs_on.as_deref(), Some("b"));
    bench.wait(ms(2100));
    let found = seen(&bench);
    let b = found.nodes.iter().find(|node| node.node == "b").unwrap();
    assert_eq!((found.runs_on.as_deref(), b.role, b.connected_for), (None, None, None));
    assert_eq!(b.last_report, Some((Role::Primary, State::Run, ms(2100))));
    assert_eq!(line(&bench, "silent"), "b for 2.1 s; before that it was primary, state run");
    bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!((bench.line("silent"), seen(&bench).runs_on.as_deref()), (None, Some("b")));
}

/// An idle node sends only every third heartbeat, so a cut link is noticed later.
#[test]
fn explain_shows_when_a_silent_node_was_last_heard() {
    let mut bench = bench_in(Role::Primary, "");
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let why = |bench: &DaemonBench| {
        let resource = &bench.daemon.resources()[0];
        crate::report::explain::explain((bench.now, bench.unix_now_s), resource, None, false).into_sentences()
    };
    bench.wait(ms(3900));
    assert!(why(&bench).iter().all(|(_, sentence)| !sentence.contains("last heard from b")));
    bench.wait(ms(200));
    let message = "a last heard from b 4.1 s ago: it was secondary then, state stopped. An idle node sends a heartbeat every 3s, so contact was lost up to 3s later.";
    assert!(why(&bench).iter().any(|(_, sentence)| sentence == message), "{:#?}", why(&bench));
}

#[test]
fn secondary_shows_that_it_cannot_take_over() {
    let bench = bench_in(Role::Secondary, "b c");
    assert_eq!(
        line(&bench, "standby"),
        "cannot take over: 1 of 3 votes in reach, needs 2 (b is not in reach; c is not in reach)"
    );
}

#[test]
fn unreachable_node_is_named_with_the_remaining_redundancy() {
    let message = |bench: &DaemonBench| bench.detail().findings.pop().unwrap();
    let bench = bench_in(Role::Primary, "c");
    let found = message(&bench);
    assert_eq!(
        (found.is_severe(), &*found.text()),
        (false, "a reaches only 2 of 3 votes, without c: no other node may fail now")
    );
    let mut bench = bench_in(Role::Secondary, "b c");
    assert_eq!(
        message(&bench).text(),
        "a reaches only 1 of 3 votes, without b and c: no quorum; the resource may be running elsewhere; check this host's network first"
    );
    let conn = bench.hello("b", DaemonBench::hello_of("b", Role::Primary, 100));
    bench.give(crate::node::Input::PeerClosed { conn, why: Some("the keys differ".to_string()) });
    assert_eq!(
        message(&bench).text(),
        "a reaches only 1 of 3 votes, without b and c: no quorum; the resource may be running elsewhere",
        "b calls, with another secret"
    );
}

#[test]
fn witness_has_no_standby_line() {
    let bench = bench_in(Role::Witness, "");
    assert_eq!(bench.line("standby"), None);
}

#[test]
fn the_protection_names_fencing_when_there_is_a_script() {
    let bench = DaemonBench::with_lease("", "fence /off");
    assert_eq!(line(&bench, "protection"), "lease+fencing");
}

#[test]
fn node_shows_why_it_does_not_vote_until_it_votes_again() {
    let mut bench = bench_in(Role::Witness, "");
    assert_eq!(bench.line("votes"), None);
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    for (epoch, result, expected) in
        [(1, Err("disk full"), Some("none are given: disk full".to_string())), (2, Ok(()), None)]
    {
        bench.take();
        bench.beat(b, epoch + 1, State::Stopped, Some(DaemonBench::vote_request_from("b", VoteKind::Vote, epoch)));
        let id = bench.records().last().unwrap().0;
        bench.recorded(id, result);
        assert_eq!(bench.line("votes"), expected);
    }
}

#[test]
fn legacy_mode_shows_no_protection() {
    let bench = DaemonBench::new("");
    assert_eq!(bench.lines().len(), 1);
    assert!(line(&bench, "protection").starts_with("none: "));
}

#[test]
fn a_late_worker_is_shown() {
    let mut bench = bench_in(Role::Secondary, "");
    assert_eq!(bench.line("lateness"), None);
    bench.now = bench.now + s(1) + Duration::from_micros(323_900);
    bench.give(Input::Timer);
    assert_eq!(line(&bench, "lateness"), "323 ms at worst in the last minute");
}

#[test]
fn pause_is_the_first_line_and_the_first_problem() {
    let mut bench = bench_in(Role::Primary, "c");
    let resources = [crate::testing::RESOURCE.to_string()].into();
    bench.control(&crate::wire::request::Request::Pause { resources, by: "root".to_string(), span: None });
    bench.host.running.clear();
    bench.wait(s(1));
    let resources = [RESOURCE.to_string()].into();
    bench.control(&crate::wire::request::Request::Pause { resources, by: "root".to_string(), span: Some(s(90)) });
    let (name, value) = bench.lines().remove(0);
    assert!(name == "paused" && value.starts_with("by root on a since "), "{name}: {value}");
    assert!(value.ends_with(", for another 90 s; kept by 2 of 3 votes"), "{value}");
    assert_eq!(line(&bench, "lease"), "held here, 2 of 3 votes are kept");
    let detail = bench.detail();
    let problems: Vec<_> = detail.findings.iter().map(|trouble| (trouble.is_severe(), trouble.text())).collect();
    assert_eq!(problems[0], (true, "paused by root on a for another 90 s, so nobody starts it".into()));
    assert!(problems[1].0, "{problems:?}");
    assert_eq!(
        (detail.is_lease_pinned, detail.lease_left, detail.pinned_votes),
        (true, None, Some(("a".to_string(), 2)))
    );
}

#[test]
fn script_failure_is_shown_with_its_last_line() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.answers(Hook::Start, Exit::Code(1), &["trying", "no such device"]);
    bench.set_role(Role::Primary);
    assert_eq!(line(&bench, "script"), "start: exit code 1: no such device");
}

#[test]
fn failed_starts_on_each_node_are_listed_first() {
    let mut bench = DaemonBench::made_of("process /bin/webd");
    bench.answers(
        Hook::Start,
        Exit::Code(1),
        &["process /bin/webd: /bin/webd has ended; its last words: no such option"],
    );
    bench.set_role(Role::Primary);
    let takeover = Some(crate::reason::Reason::new(NoFailover::StartsFailed, "start: process /bin/webd: no such file"));
    bench.on("b", |b| b.reply.readiness.takeover.clone_from(&takeover));
    let resource = &bench.daemon.resources()[0];
    let troubles = detail(bench.now, resource, None).findings;
    let expected = [
        "on a: start: process /bin/webd: /bin/webd has ended; its last words: no such option",
        "on b: start: process /bin/webd: no such file",
    ];
    assert_eq!(Vec::from_iter(troubles.iter().map(|trouble| &*trouble.detail)), [expected.join("; ")], "one problem");
    let explained = crate::report::explain::explain((bench.now, bench.unix_now_s), resource, None, false);
    let expected = expected.map(|text| format!("It cannot be started {text}."));
    assert!(explained.why.starts_with(&expected), "{:?}", explained.why);
}

#[test]
fn part_problem_of_a_running_resource_is_severe_on_all_nodes() {
    use crate::readiness::Readiness;
    let message = "address 192.0.2.7/24: 192.0.2.7 is on another host, too";
    let troubles = |bench: &DaemonBench| {
        let found = bench.detail().findings.into_iter().find(|it| it.relation == Relation::OfPart && it.is_severe());
        found.map(|it| it.text().to_string())
    };
    let mut bench = DaemonBench::made_of("address 192.0.2.7/24").in_role(Role::Primary);
    bench.answers(Hook::Status, Exit::Code(0), &[message]);
    bench.wait(s(1));
    assert_eq!(troubles(&bench), Some(format!("address 192.0.2.7/24 has a problem on a: {message}")));
    let readiness = crate::resource::failover::outlook::readiness(bench.now, &bench.daemon.resources()[0]);
    assert_eq!(
        readiness,
        Readiness { trouble: Some(message.into()), recorded_restrictions: Some(0), ..Readiness::default() }
    );

    let mut bench = bench_in(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b", |b| b.reply.readiness = readiness.clone());
    assert_eq!(troubles(&bench), Some(format!("the service has a problem on b: {message}")));
}

#[test]
fn standby_that_cannot_take_over_is_a_problem_with_all_nodes_up() {
    let mut bench = bench_in(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Witness, 100, State::Run);
    let troubles = |bench: &DaemonBench| bench.detail().findings;
    assert_eq!(troubles(&bench), []);
    bench.give(crate::node::Input::StateDirWritable(Err("no room".to_string())));
    let troubles: Vec<String> = troubles(&bench).into_iter().map(|trouble| trouble.text().to_string()).collect();
    assert!(troubles.iter().any(|text| text.contains("a cannot take over: 1 of 3 votes")), "{troubles:?}");
}

#[test]
fn paused_secondary_shows_that_it_does_not_take_over() {
    let mut bench = bench_in(Role::Secondary, "");
    let resources = [crate::testing::RESOURCE.to_string()].into();
    bench.control(&crate::wire::request::Request::Pause { resources, by: "root".to_string(), span: None });
    assert_eq!(line(&bench, "standby"), "takes nothing over: paused");
}

#[test]
fn lost_quorum_is_one_problem() {
    for role in [Role::Primary, Role::Secondary] {
        let problems = bench_in(role, "b c").detail().findings;
        let [only] = &problems[..] else { panic!("{problems:?}") };
        assert!(only.is_severe() && only.text().contains("no quorum"), "{only:?}");
    }
}

#[test]
fn start_failure_shared_by_several_nodes_is_listed_once() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.answers(Hook::Start, Exit::Code(1), &["no such device"]);
    bench.set_role(Role::Primary);
    let takeover = Some(crate::reason::Reason::new(NoFailover::StartsFailed, "start: exit code 1: no such device"));
    bench.on("b", |b| b.reply.readiness.takeover.clone_from(&takeover));
    let problems = detail(bench.now, &bench.daemon.resources()[0], None).findings;
    assert_eq!(problems[0].detail, "on a, b: start: exit code 1: no such device");
    assert!(problems.iter().all(|problem| problem.cause != CauseName::NotRunning), "{problems:?}");
}

#[test]
fn nodes_with_the_same_problem_share_a_line() {
    let reports = [("b", "is late"), ("c", "is off"), ("d", "is late")];
    let groups = group_by_text(reports.into_iter().map(|(node, text)| (node.to_string(), text.into())));
    let lines: Vec<String> = groups.iter().map(|(nodes, text)| format!("{} {text}", nodes.join(" "))).collect();
    assert_eq!(lines, ["b d is late", "c is off"]);
}

#[test]
fn failed_part_is_named_while_it_is_started_again_and_when_that_fails() {
    let mut bench = DaemonBench::made_of("unit web\nunit jobs");
    bench.on("b c", |other| other.reply.role = Role::Witness);
    bench.set_role(Role::Primary);
    bench.wait(Duration::from_secs(2));
    let headline = |bench: &DaemonBench| {
        let detail = bench.detail();
        detail.is_retrying.then(|| detail.findings[0].headline().to_string())
    };
    assert_eq!(headline(&bench), None);

    bench.answers(Hook::Status, Exit::Code(2), &["unit web: runs", "unit jobs: does not run"]);
    bench.host.hangs = Some(Hook::Start);
    bench.wait(Duration::from_secs(1));
    assert_eq!(headline(&bench).as_deref(), Some("unit jobs has failed on a"));

    bench.answers(Hook::Start, Exit::Code(1), &["unit jobs: no database"]);
    bench.release_hooks();
    for _ in 0..20 {
        bench.wait(Duration::from_secs(1));
        assert_eq!(headline(&bench).as_deref(), Some("unit jobs does not start on a"));
    }
    bench.host.answers.clear();
    bench.wait(Duration::from_secs(10));
    assert_eq!(headline(&bench), None);
}

#[test]
fn failed_start_of_a_stack_has_the_name_of_the_section_on_stacks() {
    for (part, name) in [("compose /srv/shop", CauseName::StackCannotStart), ("unit web", CauseName::ServiceFails)] {
        let mut bench = DaemonBench::made_of(part);
        bench.on("b c", |other| other.reply.role = Role::Witness);
        bench.answers(Hook::Start, Exit::Code(1), &[&format!("{part}: No such image")]);
        bench.set_role(Role::Primary);
        bench.wait(Duration::from_secs(10));
        assert_eq!(bench.detail().findings[0].cause, name, "{:?}", bench.detail().findings);
    }
}
