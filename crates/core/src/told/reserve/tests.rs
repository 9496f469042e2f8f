//! Tests for the redundancy report on node a, which is primary and runs the resource. Node b is secondary and c is a
//! witness.

use super::*;
use crate::daemon::Input;
use crate::fitness::Unfit;
use crate::lease::Voters;
use crate::lease::record::Record;
use crate::testing::lease::lease_config;
use crate::testing::{DaemonBench, RESOURCE};
use crate::time::Duration;
use crate::types::State;
use crate::wire::request::Request;

fn cluster(b: Option<Role>, missing: &[(&str, &str)]) -> DaemonBench {
    let mut bench = DaemonBench::with_lease("", "");
    missing.iter().for_each(|(node, why)| bench.lose(node, why));
    bench.set_role(Role::Primary);
    let has_c = missing.iter().all(|(node, _)| *node != "c");
    b.into_iter().for_each(|role| _ = bench.peer("b", role, 100, State::Stopped));
    if has_c {
        bench.peer("c", Role::Watchdog, 100, State::Run);
    }
    bench
}

/// Returns how many nodes may fail, and the problems of the nodes.
fn of(bench: &DaemonBench) -> (u32, Vec<String>) {
    let reserve = reserve(bench.now, &bench.daemon.resources()[0]).unwrap();
    (reserve.may_fail, reserve.lacking.iter().map(|of| format!("{} {}", of.node, of.in_words())).collect())
}

#[test]
fn with_all_nodes_any_one_may_fail() {
    let bench = cluster(Some(Role::Secondary), &[]);
    assert_eq!(of(&bench), (1, Vec::new()));
    assert_eq!(bench.line("lacks"), None);
}

#[test]
fn a_node_that_is_off_leaves_nothing_in_reserve_and_is_named_with_the_reason() {
    let bench = cluster(Some(Role::Secondary), &[("c", "Connection refused")]);
    assert_eq!(of(&bench), (0, Vec::from(["c is not in reach: Connection refused".to_string()])));
    assert_eq!(bench.line("lacks").as_deref(), Some("c is not in reach: Connection refused"));
}

#[test]
fn votes_alone_are_not_enough_when_nobody_would_take_over() {
    let why = "unit nginx: there is no such unit";
    let unfit = Unfit { takeover: Some(why.into()), ..Unfit::default() };
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("b", |b| b.says.unfit = unfit.clone());
    assert_eq!(of(&bench), (0, Vec::from([format!("b would not take over: {why}")])));
    let troubles = bench.detail().troubles;
    assert!(troubles.iter().any(|trouble| trouble.text == format!("b would not take over: {why}")), "{troubles:?}");
    let bench = cluster(Some(Role::Init), &[]);
    let told = "b has the role init: hastmonctl role secondary r there";
    assert_eq!(of(&bench), (0, Vec::from([told.to_string()])));
}

#[test]
fn a_standby_that_was_given_the_role_init_is_named_though_no_worker_of_it_calls() {
    let mut bench = cluster(None, &[]);
    bench.on("b", |b| b.says.role = Role::Init);
    let told = "b has the role init: hastmonctl role secondary r there";
    assert_eq!(of(&bench), (0, Vec::from([told.to_string()])));
    assert_eq!(bench.line("lacks").as_deref(), Some(told));
    let detail = bench.detail();
    assert!(detail.troubles.iter().any(|trouble| trouble.text == told), "{:?}", detail.troubles);
    assert_eq!(detail.nodes[1].role, Some(Role::Init), "it is there, and `check` does not miss it");
    // The role `init` may be intentional if another node can take over.
    let mut bench = cluster(None, &[]);
    bench.on("c", |c| c.says.role = Role::Init);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(of(&bench).1, [""; 0]);
}

#[test]
fn a_node_in_reach_that_gives_no_vote_counts_for_nothing() {
    let unfit = Unfit { vote: Some("it cannot write its vote to disk".into()), ..Unfit::default() };
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("c", |c| c.says.unfit = unfit.clone());
    let (may_fail, lacking) = of(&bench);
    assert_eq!((may_fail, lacking[0].as_str()), (0, "c gives no vote: it cannot write its vote to disk"));
}

#[test]
fn a_node_that_calls_and_refuses_connections_may_need_the_file_from_here() {
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("b", |b| b.away = Some(crate::daemon::Loss::NotListening("any wording".into())));
    bench.wait(crate::testing::s(1));
    let told = of(&bench).1.remove(0);
    assert!(told.starts_with("b is heard, but does not answer: connection refused. Either its file"), "{told}");
    assert!(told.contains("hastmonctl reload there; or hastmon does not run there: start it"), "{told}");
}

#[test]
fn nothing_may_fail_while_it_is_paused() {
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert_eq!(of(&bench).0, 0);
}

#[test]
fn of_two_nodes_the_one_that_can_be_fenced_may_fail() {
    let mut bench = DaemonBench::without_record(lease_config(&["b"], "", "fence /off"));
    let (holder, voters) = (String::new(), Voters::new(["a", "b"].map(String::from)));
    let record = Record { holder, epoch: 0, hold: Duration::ZERO, voters, kept: false, kept_for: None };
    bench.give(Input::RecordFound { resource: RESOURCE.to_string(), found: Ok(Some(record)) });
    bench.set_role(Role::Primary);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(of(&bench), (1, Vec::new()));
}

#[test]
fn of_two_nodes_the_one_that_was_stopped_in_order_is_not_waited_for() {
    let mut bench = DaemonBench::without_record(lease_config(&["b"], "", ""));
    bench.finds_vote("", 0, Duration::ZERO, false);
    bench.set_role(Role::Primary);
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.said(b, &crate::wire::peer::Said::Fenced { node: "b".to_string(), epoch: 1 });
    bench.lose("b", "no answer");
    let resource = &bench.daemon.resources()[0];
    assert_eq!(super::needed(resource), 1);
    let troubles = crate::told::status::detail(bench.now, resource, None).troubles;
    assert!(!troubles.is_empty() && troubles.iter().all(|trouble| !trouble.is_grave), "{troubles:?}");
    let told = crate::told::explain::explain((bench.now, bench.unix_now_s), resource, None);
    assert!(told.change.iter().any(|change| change.contains("runs it without the vote of b")), "{:?}", told.change);
}

#[test]
fn a_node_whose_calls_are_refused_is_named_though_it_answers() {
    let mut bench = cluster(None, &[]);
    let b = bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 100));
    bench.give(crate::daemon::Input::Gone { conn: b, why: Some("the keys differ".to_string()) });
    assert_eq!(of(&bench), (0, Vec::from(["b answers, but is not heard when it calls: the keys differ".to_string()])));
    assert!(bench.line("lacks").is_some());
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(of(&bench), (1, Vec::new()));
}

#[test]
fn votes_that_a_pause_keeps_are_not_missed() {
    let mut bench = DaemonBench::bound_to_b("", Duration::from_secs(3), true);
    bench.set_role(Role::Secondary);
    let kept = Unfit { vote: Some(Reason::kept_for("b")), ..Unfit::default() };
    bench.on("b", |b| b.says.unfit = kept.clone());
    let misses_votes = |bench: &DaemonBench| of(bench).1.iter().any(|lacking| lacking.contains("gives no vote"));
    assert!(misses_votes(&bench));
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert!(!misses_votes(&bench), "{:?}", of(&bench));
}
