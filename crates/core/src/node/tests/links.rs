//! Tests for the link that all resources of two nodes share.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::event::Event;
use crate::hooks::Hook;
use crate::node::{Action, Input};
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{DaemonBench, ms, s};
use crate::types::Role;
use crate::wire::bundle::{Bundle, BundleItem, MAX_ITEMS, MAX_REPEATED};
use crate::wire::nv::List;
use crate::wire::peer::{Hello, PeerMessage};
use crate::wire::request::Request;

const THREE: [&str; 3] = ["q", "r", "t"];

fn keyed(name: &str, secret: &str) -> alloc::string::String {
    format!("{name} key {{ algorithm SHA256 secret \"the long secret called {secret}\" }}")
}

fn votes(net: &Net) -> [u32; 3] {
    THREE.map(|name| net.detail(A, name).votes.unwrap())
}

fn opened(net: &Net, at: usize) -> usize {
    net.count(at, |action| matches!(action, Action::OpenLink(..)))
}

/// Returns the reply of `b` to a bundle sent over the link from node `from`.
fn answer(net: &mut Net, from: usize, repeated: Vec<u64>, items: Vec<(u64, BundleItem)>) -> Bundle {
    let (_, conn) = net.links(from, B)[0];
    net.give(B, Input::PeerMessage(conn, Bundle { round: 4711, voted: vec![], repeated, items }.encode()));
    let Some(Action::Send { message, .. }) = net.nodes[B].log.last() else { panic!("{:?}", net.nodes[B].log) };
    Bundle::decode(message).unwrap()
}

#[test]
fn one_link_carries_all_resources() {
    let net = Net::steady(&THREE);
    assert_eq!((net.wires.len(), votes(&net)), (6, [3; 3]), "each node has called each other one once");
}

#[test]
fn resource_missing_or_with_another_key_on_the_peer_blocks_no_other() {
    let ours = THREE.map(|name| keyed(name, "one"));
    let ours = ours.each_ref().map(|resource| resource.as_str());
    for (at, name) in THREE.into_iter().enumerate() {
        for odd in [keyed("other", "one"), keyed(name, "two"), name.to_string()] {
            let (mut theirs, mut expected) = (ours, [3; 3]);
            (theirs[at], expected[at]) = (&odd, 2);
            let mut net = Net::of([&file(&ours), &file(&theirs), &file(&ours)]);
            net.wait(s(10));
            assert_eq!((votes(&net), net.links(A, B).len()), (expected, 1), "{odd}");
            assert!(opened(&net, A) < 20, "{odd}: called {} times", opened(&net, A));
            assert_eq!(net.calls(A, Hook::Disconnect), 0, "{odd}");
        }
    }
}

#[test]
fn link_without_a_key_admits_no_resource_that_has_one() {
    let mut net = Net::of([&file(&["q"]), &file(&["q", &keyed("r", "one"), "t"]), &file(&["q"])]);
    net.wait(s(2));
    for (node, resource, is_welcome) in [("a", "r", false), ("a", "x", false), ("b", "t", false), ("a", "t", true)] {
        let hello = Hello { resource: resource.into(), ..DaemonBench::hello_of(node, Role::Secondary, 1) };
        let items = answer(&mut net, A, vec![], vec![(99, BundleItem::Open(hello.encode().encode()))]).items;
        assert_eq!(items != [(99, BundleItem::Close)], is_welcome, "{node} for {resource}");
    }
}

#[test]
fn link_can_repeat_heartbeats_only_for_its_own_sessions() {
    let mut net = Net::steady(&THREE);
    assert_eq!(answer(&mut net, C, (0..100).collect(), vec![]).repeated.len(), 100 - 3);
}

#[test]
fn link_takes_no_new_session_after_a_key_change_and_is_later_replaced() {
    let (mut net, new) = (Net::steady(&["r"]), file(&[&keyed("r", "one")]));
    let before = [net.links(A, B), net.links(B, A)].concat();
    net.reload(B, &new);
    let hello = DaemonBench::hello_of("a", Role::Primary, 1).encode().encode();
    assert_eq!(answer(&mut net, A, vec![], vec![(99, BundleItem::Open(hello))]).items, [(99, BundleItem::Close)]);
    for at in [A, C] {
        net.wait(s(5));
        net.reload(at, &new);
    }
    net.wait(s(5));
    net.assert_undisturbed();
    let after = [net.links(A, B), net.links(B, A)].concat();
    assert!(after.len() == 2 && after.iter().all(|link| !before.contains(link)), "{after:?}");
}

#[test]
fn link_survives_adding_and_removing_resources() {
    let mut net = Net::steady(&["q", "r"]);
    let before = net.links(A, B);
    [A, B, C].into_iter().for_each(|at| net.reload(at, &file(&["r", "t"])));
    net.wait(s(5));
    assert_eq!((THREE.map(|name| net.runs(A, name)), net.calls(A, Hook::Stop)), ([false, true, true], 1));
    assert_eq!(net.links(A, B), before);
}

#[test]
fn node_without_bundles_gets_one_connection_per_resource() {
    let file = file(&THREE);
    let mut net = Net::of([&file, &file, &file]);
    net.nodes[B].is_old = true;
    net.wait(s(20));
    assert_eq!([(A, B), (B, A), (A, C)].map(|(from, to)| net.links(from, to).len()), [3, 3, 1]);
    assert_eq!((votes(&net), net.wires.len()), ([3; 3], 4 * 3 + 2));
    net.clear_logs();
    net.cut_off(C);
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn a_silent_link_is_replaced_without_a_lost_lease_or_a_disconnect_hook() {
    // Test both before and after the resources become steady.
    for after in [ms(1_300), s(15), ms(15_700)] {
        let file = file(&THREE);
        let mut net = Net::of([&file, &file, &file]);
        net.wait(after);
        let before = net.links(A, B);
        net.clear_logs();
        net.silence(A);
        net.wait(s(15));
        net.assert_undisturbed();
        assert!(net.links(A, B).len() == 1 && net.links(A, B) != before);
        assert_eq!((votes(&net), net.calls(A, Hook::Disconnect)), ([3; 3], 0), "{after:?}");
        assert_eq!(net.calls(B, Hook::Disconnect), 0, "{after:?}: {:?}", net.events(B));
    }
}

#[test]
fn failed_second_link_is_retried_for_a_resource_that_still_exists() {
    let mut net = Net::steady(&["q timeout 20", "r timeout 20"]);
    let before = net.links(A, B);
    net.silence(B);
    net.reload(B, &file(&["r timeout 20"]));
    net.until(s(2), |net| opened(net, A) == 1);
    net.reload(A, &file(&["r timeout 20"]));
    net.until(s(1), |net| net.links(A, B).len() == 1 && net.links(A, B) != before);
}

#[test]
fn two_node_peer_is_reconnected_before_it_would_be_fenced() {
    let file = "heartbeat_interval 1 resource r { exec /r fence /off timeout 20
        on a { remote 10.0.0.2 role_on_start primary } on b { remote 10.0.0.1 role_on_start secondary } }";
    let mut net = Net::of([file; 2]);
    net.wait(s(15));
    assert!(net.runs(A, "r"));
    net.clear_logs();
    net.silence(A);
    net.wait(s(30));
    net.assert_undisturbed();
    assert_eq!([A, B].map(|at| net.count(at, |action| matches!(action, Action::Fence { .. }))), [0, 0]);
}

#[test]
fn slow_peer_keeps_its_link_and_wakes_no_worker() {
    let mut net = Net::steady(&THREE);
    let before = net.links(A, B)[0];
    net.delay = ms(700);
    net.wait(s(10));
    assert_eq!((net.links(A, B)[0], net.events(A), net.calls(A, Hook::Status)), (before, vec![], 0));
    assert_eq!(net.calls(B, Hook::Disconnect), 0, "{:?}", net.events(B));
}

#[test]
fn holder_reconnects_before_the_next_heartbeat_after_a_reset() {
    let mut net = Net::steady(&THREE);
    net.reset(A);
    net.until(ms(500), |net| !net.links(A, B).is_empty());
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn isolated_peer_is_dropped_after_the_timeout_and_found_when_it_returns() {
    let mut net = Net::steady(&THREE);
    net.cut_off(B);
    assert!(net.until(s(3), |net| net.links(A, B).is_empty()) >= s(2));
    net.wait(s(30));
    assert_eq!(net.events(A).iter().filter(|event| matches!(event, Event::Disconnected { .. })).count(), 3);
    assert_eq!(votes(&net), [2; 3]);
    net.nodes[B].is_cut_off = false;
    net.until(s(30), |net| votes(net) == [3; 3]);
    net.assert_undisturbed();
}

#[test]
fn oversized_bundle_is_rejected_and_never_built() {
    let closes = vec![(1, BundleItem::Close); MAX_ITEMS + 1];
    assert!(
        Bundle::decode(&Bundle { round: 1, voted: vec![], repeated: vec![], items: closes.clone() }.encode()).is_err()
    );
    assert!(
        Bundle::decode(
            &Bundle { round: 1, voted: vec![], repeated: vec![1; MAX_REPEATED + 1], items: vec![] }.encode()
        )
        .is_err()
    );
    for items in [closes, vec![(1, BundleItem::Message(vec![0; 20_000])); 2]] {
        let mut waiting = VecDeque::from(items);
        assert!(
            Bundle::decode(
                &Bundle { repeated: vec![1; MAX_REPEATED], voted: vec![1; MAX_REPEATED], ..Bundle::default() }
                    .fill(&mut waiting)
                    .encode()
            )
            .is_ok()
        );
        assert_eq!(waiting.len(), 1);
    }
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 1..40),
        Just(DaemonBench::hello_of("a", Role::Secondary, 1).encode().encode()),
        Just(PeerMessage::Complaint { released: false }.encode().encode()),
    ]
}

fn bundle() -> impl Strategy<Value = Bundle> {
    let number = || prop_oneof![9 => 0..12_u64, 1 => Just(u64::MAX)];
    let item =
        prop_oneof![bytes().prop_map(BundleItem::Open), bytes().prop_map(BundleItem::Message), Just(BundleItem::Close)];
    (number(), prop::collection::vec(number(), 0..5), prop::collection::vec((number(), item), 0..6)).prop_map(
        |(round, repeated, items)| Bundle {
            round,
            voted: repeated.iter().copied().step_by(2).collect(),
            repeated,
            items,
        },
    )
}

fn garbage() -> impl Strategy<Value = List> {
    prop_oneof![
        8 => bundle().prop_map(|bundle| bundle.encode()),
        1 => bytes().prop_map(|items| List::new().with_u64("round", 1).with_u8s("items", &items)),
        1 => Just(List::new()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

    #[test]
    fn bundle_round_trips(bundle in bundle()) {
        prop_assert_eq!(Bundle::decode(&List::decode(&bundle.encode().encode()).unwrap()), Ok(bundle));
    }
}

#[test]
fn opening_a_session_that_exists_is_answered() {
    let mut net = Net::steady(&["q", "r"]);
    let (_, conn) = net.links(A, B).pop().unwrap();
    let open = (99, BundleItem::Open(DaemonBench::hello_of("a", Role::Secondary, 1).encode().encode()));
    let answers = |action: &Action| match action {
        Action::Send { message, .. } => Bundle::decode(message).unwrap().items.iter().any(|item| item.0 == open.0),
        _ => false,
    };
    for attempt in 1..=2 {
        net.clear_logs();
        net.give(B, Input::PeerMessage(conn, Bundle { items: vec![open.clone()], ..Bundle::default() }.encode()));
        assert!(net.nodes[B].log.iter().any(answers), "attempt {attempt}");
    }
}

#[test]
fn reconnecting_resource_does_not_wait_behind_refused_ones() {
    let mut net = Net::steady(&["r"]);
    net.delay = ms(300);
    let new: Vec<_> = (0..20).map(|number| format!("x{number}")).collect();
    let all: Vec<&str> = new.iter().map(|name| name.as_str()).chain(["r"]).collect();
    net.reload(A, &file(&all));
    net.wait(s(10));
    net.clear_logs();
    net.reset(A);
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn second_link_refused_for_one_resource_is_retried_with_the_next() {
    let q = "q timeout 20 lease 30";
    let mut net = Net::steady(&[q, "r"]);
    for at in [B, C] {
        net.reload(at, &file(&[&keyed(q, "one"), "r"]));
    }
    net.wait(s(10));
    net.clear_logs();
    net.silence(A);
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn second_link_does_not_use_the_timeout_of_the_slowest_resource() {
    let mut net = Net::steady(&["r lease 8", "q timeout 20 lease 60"]);
    net.cut_off(A);
    net.wait(s(2));
    net.nodes[A].is_cut_off = false;
    net.wait(s(12));
    net.assert_undisturbed();
}

#[test]
fn primary_refused_by_its_peers_does_not_block_another_takeover() {
    let mut net = Net::steady(&["r"]);
    let x = "resource x { on a { remote 10.0.0.2 10.0.0.3 } on b { remote 10.0.0.1 10.0.0.3 role_on_start primary } on c { remote 10.0.0.1 10.0.0.2 } }";
    net.reload(B, &format!("max_hooks 1 {}{x}", file(&["r"])));
    net.wait(s(1));
    net.cut_off(A);
    net.until(s(15), |net| net.runs(B, "r"));
}

#[test]
fn holders_refused_by_one_peer_do_not_starve_a_resource_without_a_lease() {
    let names: Vec<_> = (0..28).map(|number| format!("x{number}")).collect();
    let mut net = Net::steady(&names.iter().map(|name| name.as_str()).chain(["r"]).collect::<Vec<_>>());
    let role = |role| Request::SetRole { role, resources: vec!["r".into()], force: false };
    net.control(A, &role(Role::Init));
    net.until(s(10), |net| net.runs(B, "r"));
    net.reload(C, &file(&["r"]));
    net.delay = ms(400);
    net.wait(s(5));
    net.control(A, &role(Role::Secondary));
    net.wait(s(15));
    assert!(net.runs(A, "x0"));
    assert_eq!(net.detail(A, "r").reachable, Some(3));
}

mod slow {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(24), ..ProptestConfig::default() })]

        #[test]
        fn garbage_on_one_link_costs_no_lease(all in prop::collection::vec((garbage(), any::<bool>(), 0..700_u64), 1..12)) {
            let mut net = Net::steady(&["q", "r"]);
            for (message, is_answer, pause_ms) in all {
                match net.links(A, B).pop() {
                    Some((link, _)) if is_answer => net.give(A, Input::LinkReply(link, message)),
                    Some((_, conn)) => net.give(B, Input::PeerMessage(conn, message)),
                    None => {}
                }
                net.wait(ms(pause_ms));
            }
            net.wait(s(6));
            net.assert_undisturbed();
            net.until(s(30), |net| net.detail(A, "q").votes.unwrap() + net.detail(A, "r").votes.unwrap() == 6);
        }
    }
}
