use super::*;
use crate::daemon::Input;
use crate::hooks::Exit;
use crate::hooks::Hook;
use crate::lease::Kind;
use crate::lease::record::Record;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE, ms, s};
use crate::time::Duration;
use crate::types::State;

fn of(role: Role, away: &str) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "").without(away);
    bench.on("b c", |other| other.says.epoch = 6);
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
fn a_holder_says_until_when_and_by_how_many_votes() {
    let mut bench = of(Role::Primary, "c");
    assert_eq!((line(&bench, "epoch"), bench.line("standby")), ("7".to_string(), None));
    assert_eq!(line(&bench, "lease"), "held here until +3.0 s, 2 of 3 votes");
    bench.wait(ms(900));
    assert_eq!(line(&bench, "lease"), "held here until +2.1 s, 2 of 3 votes");
}

#[test]
fn a_forced_primary_is_called_so() {
    let mut bench = of(Role::Primary, "b c");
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
    let record = |(holder, epoch): (&str, u64)| Record {
        holder: holder.into(),
        epoch,
        hold: s(4),
        voters,
        kept: false,
        kept_for: None,
    };
    bench.give(Input::RecordFound { resource: RESOURCE.to_string(), found: Ok(found.map(record)) });
    bench.set_role(Role::Secondary);
    bench
}

#[test]
fn a_vote_of_before_the_start_is_told_as_such_until_its_holder_is_heard() {
    let mut bench = started(Some(("b", 5)));
    assert!(
        line(&bench, "lease").starts_with("not known yet: before its start this node voted for b"),
        "{:?}",
        bench.lines()
    );
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 5)));
    assert!(line(&bench, "lease").starts_with("held by node b"), "{:?}", bench.lines());
    let bench = started(Some(("a", 5)));
    assert!(line(&bench, "lease").starts_with("none: this node had it before its start"), "{:?}", bench.lines());
}

#[test]
fn on_a_new_cluster_nothing_was_lost() {
    let bench = started(None);
    let lacking = bench.detail().lacking;
    let [(node, told), ..] = &lacking[..] else { panic!("{lacking:?}") };
    assert_eq!(node, "a");
    assert!(told.contains("it has never voted, which is right on a new cluster") && !told.contains("lost"), "{told}");
    // A holder that won the lease without this node gets its vote at once.
    let mut bench = bench;
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Renew, 5)));
    assert_eq!(bench.detail().lacking, []);
}

#[test]
fn a_primary_that_waits_says_what_for() {
    let waits = Some("waiting for votes: 1 of 3 nodes in reach, needs 2".to_string());
    let bench = of(Role::Primary, "b c");
    assert_eq!((line(&bench, "lease").as_str(), bench.line("waits")), ("none", waits));
}

#[test]
fn a_secondary_says_who_holds_the_lease_and_when_it_would_take_over() {
    let mut bench = of(Role::Secondary, "");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::ask_of("b", Kind::Vote, 4)));
    assert_eq!(line(&bench, "lease"), "held by node b (its vote here for 4.0 s)");
    assert_eq!(line(&bench, "epoch"), "4");
    assert_eq!(line(&bench, "standby"), "would take over in about 4.0 s");
    bench.lose("b c", "no answer");
    bench.wait(s(5));
    assert_eq!(line(&bench, "lease"), "none");
}

#[test]
fn a_primary_that_has_fallen_silent_is_told_as_what_it_was() {
    let mut bench = of(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    let seen = |bench: &DaemonBench| bench.detail();
    assert_eq!(seen(&bench).runs_on.as_deref(), Some("b"));
    bench.wait(ms(2100));
    let found = seen(&bench);
    let b = found.nodes.iter().find(|node| node.node == "b").unwrap();
    assert_eq!((found.runs_on.as_deref(), b.role, b.connected_for), (None, None, None));
    assert_eq!(b.was, Some((Role::Primary, State::Run, ms(2100))));
    assert_eq!(line(&bench, "silent"), "b for 2.1 s; before that it was primary, state run");
    bench.peer("b", Role::Primary, 100, State::Run);
    assert_eq!((bench.line("silent"), seen(&bench).runs_on.as_deref()), (None, Some("b")));
}

/// An idle node sends only every third heartbeat, so a cut link is noticed later.
#[test]
fn of_a_silent_node_explain_says_when_it_was_heard_last() {
    let mut bench = of(Role::Primary, "");
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    let why = |bench: &DaemonBench| {
        let resource = &bench.daemon.resources()[0];
        crate::told::explain::explain((bench.now, bench.unix_now_s), resource, None).into_sentences()
    };
    bench.wait(ms(3900));
    assert!(why(&bench).iter().all(|(_, sentence)| !sentence.contains("heard b last")));
    bench.wait(ms(200));
    let told = "a heard b last 4.1 s ago: it was secondary then, state stopped. It speaks every 3s when all is well, so it was lost up to 3s \
                after that.";
    assert!(why(&bench).iter().any(|(_, sentence)| sentence == told), "{:#?}", why(&bench));
}

#[test]
fn a_secondary_that_cannot_take_over_says_so() {
    let bench = of(Role::Secondary, "b c");
    assert_eq!(
        line(&bench, "standby"),
        "cannot take over: 1 of 3 votes in reach, needs 2 (b is not in reach; c is not in reach)"
    );
}

#[test]
fn a_node_that_is_away_is_named_with_what_may_not_fail_now() {
    let told = |bench: &DaemonBench| bench.detail().troubles.pop().unwrap();
    let bench = of(Role::Primary, "c");
    let found = told(&bench);
    assert_eq!((found.is_grave, &*found.text), (false, "2 of 3 votes, without c: no other node may fail now"));
    let mut bench = of(Role::Secondary, "b c");
    assert_eq!(told(&bench).text, "1 of 3 votes, without b and c: too few; look at the network of this host first");
    let conn = bench.hello("b", DaemonBench::hello_of("b", Role::Primary, 100));
    bench.give(crate::daemon::Input::Gone { conn, why: Some("the keys differ".to_string()) });
    assert_eq!(told(&bench).text, "1 of 3 votes, without b and c: too few", "b calls, with another secret");
}

#[test]
fn a_watchdog_has_no_standby() {
    let bench = of(Role::Watchdog, "");
    assert_eq!(bench.line("standby"), None);
}

#[test]
fn the_protection_names_fencing_when_there_is_a_script() {
    let bench = DaemonBench::with_lease("", "fence /off");
    assert_eq!(line(&bench, "protection"), "lease+fencing");
}

#[test]
fn a_node_that_gives_no_votes_says_why_until_it_gives_them_again() {
    let mut bench = of(Role::Watchdog, "");
    assert_eq!(bench.line("votes"), None);
    let b = bench.peer("b", Role::Primary, 100, State::Stopped);
    for (epoch, result, said) in
        [(1, Err("disk full"), Some("none are given: disk full".to_string())), (2, Ok(()), None)]
    {
        bench.take();
        bench.beat(b, epoch + 1, State::Stopped, Some(DaemonBench::ask_of("b", Kind::Vote, epoch)));
        let id = bench.records().last().unwrap().0;
        bench.recorded(id, result);
        assert_eq!(bench.line("votes"), said);
    }
}

#[test]
fn among_originals_nothing_is_promised() {
    let bench = DaemonBench::new("");
    assert_eq!(bench.lines().len(), 1);
    assert!(line(&bench, "protection").starts_with("none: "));
}

#[test]
fn a_late_worker_is_shown() {
    let mut bench = of(Role::Secondary, "");
    assert_eq!(bench.line("lateness"), None);
    bench.now = bench.now + s(1) + Duration::from_micros(323_900);
    bench.give(Input::Timer);
    assert_eq!(line(&bench, "lateness"), "323 ms at worst in the last minute");
}

#[test]
fn a_pause_is_the_first_line_and_the_first_of_what_is_wrong() {
    let mut bench = of(Role::Primary, "c");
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
    let words: Vec<(bool, &str)> = detail.troubles.iter().map(|trouble| (trouble.is_grave, &*trouble.text)).collect();
    assert_eq!(words[0], (false, "paused by root on a for another 90 s"));
    assert!(words[1].0, "{words:?}");
    assert_eq!((detail.is_kept, detail.lease_left, detail.kept), (true, None, Some(("a".to_string(), 2))));
}

#[test]
fn what_the_script_has_failed_at_is_said_with_its_last_line() {
    let mut bench = DaemonBench::with_lease("", "");
    bench.answers(Hook::Start, Exit::Code(1), &["trying", "no such device"]);
    bench.set_role(Role::Primary);
    assert_eq!(line(&bench, "script"), "start: exit code 1: no such device");
}

#[test]
fn where_nobody_can_start_it_what_is_to_be_mended_on_which_node_comes_first() {
    let mut bench = DaemonBench::made_of("process /bin/webd");
    bench.answers(
        Hook::Start,
        Exit::Code(1),
        &["process /bin/webd: /bin/webd has ended; its last words: no such option"],
    );
    bench.set_role(Role::Primary);
    let takeover = Some(crate::reason::Reason::new(NoTakeover::StartsFailed, "start: process /bin/webd: no such file"));
    bench.on("b", |b| b.says.unfit.takeover.clone_from(&takeover));
    let resource = &bench.daemon.resources()[0];
    let troubles = detail(bench.now, resource, None).troubles;
    let first: Vec<&str> = troubles.iter().take(2).map(|trouble| &*trouble.text).collect();
    let expected = [
        "on a: start: process /bin/webd: /bin/webd has ended; its last words: no such option",
        "on b: start: process /bin/webd: no such file",
    ];
    assert_eq!(first, expected);
    let explained = crate::told::explain::explain((bench.now, bench.unix_now_s), resource, None);
    let expected = expected.map(|text| format!("It cannot be started {text}."));
    assert!(explained.why.starts_with(&expected), "{:?}", explained.why);
}

#[test]
fn trouble_around_a_resource_that_runs_is_grave_here_and_on_the_other_nodes() {
    use crate::fitness::Unfit;
    let told = "address 192.0.2.7/24: 192.0.2.7 is on another host, too";
    let troubles = |bench: &DaemonBench| {
        let detail = bench.detail();
        (detail.around, detail.troubles.into_iter().find(|trouble| trouble.is_grave).map(|trouble| trouble.text))
    };
    let mut bench = DaemonBench::made_of("address 192.0.2.7/24").in_role(Role::Primary);
    bench.answers(Hook::Status, Exit::Code(0), &[told]);
    bench.wait(s(1));
    assert_eq!(troubles(&bench), (Vec::from([told.to_string()]), Some(told.to_string())));
    let unfit = crate::supervisor::standby::unfit(bench.now, &bench.daemon.resources()[0]);
    assert_eq!(unfit, Unfit { trouble: Some(told.to_string()), ..Unfit::default() });

    let mut bench = of(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.on("b", |b| b.says.unfit = unfit.clone());
    let elsewhere = format!("on b: {told}");
    assert_eq!(troubles(&bench), (Vec::from([elsewhere.clone()]), Some(elsewhere)));
}

#[test]
fn a_standby_that_would_not_take_over_is_wrong_though_all_nodes_are_there() {
    let mut bench = of(Role::Secondary, "");
    bench.peer("b", Role::Primary, 100, State::Run);
    bench.peer("c", Role::Watchdog, 100, State::Run);
    let troubles = |bench: &DaemonBench| bench.detail().troubles;
    assert_eq!(troubles(&bench), []);
    bench.give(crate::daemon::Input::Room(Err("no room".to_string())));
    let troubles: Vec<String> = troubles(&bench).into_iter().map(|trouble| trouble.text).collect();
    assert!(troubles.iter().any(|text| text.starts_with("cannot take over: 1 of 3 votes")), "{troubles:?}");
}

#[test]
fn a_paused_secondary_takes_nothing_over() {
    let mut bench = of(Role::Secondary, "");
    let resources = [crate::testing::RESOURCE.to_string()].into();
    bench.control(&crate::wire::request::Request::Pause { resources, by: "root".to_string(), span: None });
    assert_eq!(line(&bench, "standby"), "takes nothing over: paused");
}
