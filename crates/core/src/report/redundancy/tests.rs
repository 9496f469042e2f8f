//! Tests for the redundancy report on node a, which is primary and runs the resource. Node b is secondary and c is a
//! witness.

use alloc::format;
use alloc::string::ToString as _;

use super::*;
use crate::lease::Voters;
use crate::lease::record::VoteRecord;
use crate::node::Input;
use crate::readiness::Readiness;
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
        bench.peer("c", Role::Witness, 100, State::Run);
    }
    bench
}

/// Returns how many nodes may fail, and the problems of the nodes.
fn report(bench: &DaemonBench) -> (u32, Vec<String>) {
    let reserve = redundancy(bench.now, &bench.daemon.resources()[0]).unwrap();
    (reserve.may_fail, reserve.problems.iter().map(|of| format!("{} {}", of.node, of.describe())).collect())
}

#[test]
fn one_node_may_fail_when_all_are_up() {
    let bench = cluster(Some(Role::Secondary), &[]);
    assert_eq!(report(&bench), (1, Vec::new()));
    assert_eq!(bench.line("lacks"), None);
}

#[test]
fn node_that_is_off_removes_redundancy_and_is_named_with_the_reason() {
    let bench = cluster(Some(Role::Secondary), &[("c", "Connection refused")]);
    assert_eq!(report(&bench), (0, Vec::from(["c is not in reach: Connection refused".to_string()])));
    assert_eq!(bench.line("lacks").as_deref(), Some("c is not in reach: Connection refused"));
}

#[test]
fn votes_give_no_redundancy_if_no_node_would_take_over() {
    let why = "unit nginx: there is no such unit";
    let readiness = Readiness { takeover: Some(why.into()), ..Readiness::default() };
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("b", |b| b.reply.readiness = readiness.clone());
    assert_eq!(report(&bench), (0, Vec::from([format!("b would not take over: {why}")])));
    let troubles = bench.detail().findings;
    assert!(troubles.iter().any(|trouble| trouble.detail == format!("b would not take over: {why}")), "{troubles:?}");
    let bench = cluster(Some(Role::Init), &[]);
    let message = "b has the role init: hastmonctl role secondary r there";
    assert_eq!(report(&bench), (0, Vec::from([message.to_string()])));
}

#[test]
fn standby_in_role_init_is_named_although_it_opens_no_session() {
    let mut bench = cluster(None, &[]);
    bench.on("b", |b| b.reply.role = Role::Init);
    let message = "b has the role init: hastmonctl role secondary r there";
    assert_eq!(report(&bench), (0, Vec::from([message.to_string()])));
    assert_eq!(bench.line("lacks").as_deref(), Some(message));
    let detail = bench.detail();
    assert!(detail.findings.iter().any(|trouble| trouble.text() == message), "{:?}", detail.findings);
    assert_eq!(detail.nodes[1].role, Some(Role::Init), "it is there, and `check` does not miss it");
    // The role `init` may be intentional if another node can take over.
    let mut bench = cluster(None, &[]);
    bench.on("c", |c| c.reply.role = Role::Init);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(report(&bench).1, [""; 0]);
}

#[test]
fn standby_without_a_worker_is_a_problem_although_it_opens_no_session() {
    let mut bench = cluster(None, &[]);
    bench.on("b", |b| b.reply.readiness.takeover = Some("no worker".into()));
    let problems = bench.detail().findings;
    assert!(problems.iter().any(|problem| problem.detail == "b would not take over: no worker"), "{problems:?}");
}

#[test]
fn reachable_node_that_does_not_vote_adds_no_redundancy() {
    let readiness = Readiness { vote: Some("it cannot write its vote to disk".into()), ..Readiness::default() };
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("c", |c| c.reply.readiness = readiness.clone());
    let (may_fail, lacking) = report(&bench);
    assert_eq!((may_fail, lacking[0].as_str()), (0, "c gives no vote: it cannot write its vote to disk"));
}

#[test]
fn peer_that_connects_but_refuses_connections_gets_configuration_advice() {
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.on("b", |b| b.away = Some(crate::node::LinkError::NotListening("any wording".into())));
    bench.wait(crate::testing::s(1));
    let message = report(&bench).1.remove(0);
    assert!(
        message.starts_with(
            "b connects to this node, but does not answer: connection refused. Either that node is configured"
        ),
        "{message}"
    );
    assert!(message.contains("hastmonctl reload there; or hastmon does not run there: start it"), "{message}");
}

#[test]
fn no_node_may_fail_during_a_pause() {
    let mut bench = cluster(Some(Role::Secondary), &[]);
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert_eq!(report(&bench).0, 0);
}

#[test]
fn one_of_two_nodes_may_fail_with_fencing() {
    let mut bench = DaemonBench::without_record(lease_config(&["b"], "", "fence /off"));
    let (holder, voters) = (String::new(), Voters::new(["a", "b"].map(String::from)));
    let record = VoteRecord {
        holder,
        epoch: 0,
        hold: Duration::ZERO,
        voters,
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    };
    bench.give(Input::VoteRecordLoaded { resource: RESOURCE.to_string(), found: Ok(Some(record)) });
    bench.set_role(Role::Primary);
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(report(&bench), (1, Vec::new()));
}

#[test]
fn vote_of_a_cleanly_stopped_peer_is_not_needed_with_two_nodes() {
    let mut bench = DaemonBench::without_record(lease_config(&["b"], "", ""));
    bench.load_vote("", 0, Duration::ZERO, false);
    bench.set_role(Role::Primary);
    let b = bench.peer("b", Role::Secondary, 100, State::Stopped);
    bench.peer_sends(b, &crate::wire::peer::PeerMessage::Fenced { node: "b".to_string(), epoch: 1 });
    bench.lose("b", "no answer");
    let resource = &bench.daemon.resources()[0];
    assert_eq!(super::votes_needed(resource), 1);
    let troubles = crate::report::status::detail(bench.now, resource, None).findings;
    assert!(!troubles.is_empty() && troubles.iter().all(|trouble| !trouble.is_severe()), "{troubles:?}");
    let message = crate::report::explain::explain((bench.now, bench.unix_now_s), resource, None, false);
    assert!(
        message.change.iter().any(|change| change.contains("runs the resource without the vote of b")),
        "{:?}",
        message.change
    );
}

#[test]
fn peer_whose_connections_are_rejected_is_named_although_it_replies() {
    let mut bench = cluster(None, &[]);
    let b = bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 100));
    bench.give(crate::node::Input::PeerClosed { conn: b, why: Some("the keys differ".to_string()) });
    assert_eq!(
        report(&bench),
        (0, Vec::from(["b answers, but cannot connect to this node: the keys differ".to_string()]))
    );
    assert!(bench.line("lacks").is_some());
    bench.peer("b", Role::Secondary, 100, State::Stopped);
    assert_eq!(report(&bench), (1, Vec::new()));
}

#[test]
fn votes_pinned_by_a_pause_are_not_a_problem() {
    let mut bench = DaemonBench::bound_to_b("", Duration::from_secs(3), true);
    bench.set_role(Role::Secondary);
    let pinned = Readiness { vote: Some(Reason::kept_for("b")), ..Readiness::default() };
    bench.on("b", |b| b.reply.readiness = pinned.clone());
    let misses_votes = |bench: &DaemonBench| report(bench).1.iter().any(|lacking| lacking.contains("gives no vote"));
    assert!(misses_votes(&bench));
    bench.control(&Request::Pause { resources: Vec::from([RESOURCE.to_string()]), by: "root".to_string(), span: None });
    assert!(!misses_votes(&bench), "{:?}", report(&bench));
}
