//! Tests for the link that all resources of two nodes share.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::daemon::{Action, Input};
use crate::event::Event;
use crate::hooks::Hook;
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{DaemonBench, ms, s};
use crate::types::Role;
use crate::wire::bundle::{Bundle, Item, MAX_AGAIN, MAX_ITEMS};
use crate::wire::nv::List;
use crate::wire::peer::{Hello, Said};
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
fn answer(net: &mut Net, from: usize, again: Vec<u64>, items: Vec<(u64, Item)>) -> Bundle {
    let (_, conn) = net.links(from, B)[0];
    net.give(B, Input::Said(conn, Bundle { round: 4711, voted: vec![], again, items }.encode()));
    let Some(Action::Tell { message, .. }) = net.nodes[B].log.last() else { panic!("{:?}", net.nodes[B].log) };
    Bundle::decode(message).unwrap()
}

#[test]
fn one_link_carries_all_resources() {
    let net = Net::calm(&THREE);
    assert_eq!((net.wires.len(), votes(&net)), (6, [3; 3]), "each node has called each other one once");
}

#[test]
fn a_resource_that_the_other_node_lacks_or_has_another_key_for_stays_out_and_keeps_no_other_out() {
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
fn a_link_without_a_key_lets_in_no_resource_that_has_one() {
    let mut net = Net::of([&file(&["q"]), &file(&["q", &keyed("r", "one"), "t"]), &file(&["q"])]);
    net.wait(s(2));
    for (node, resource, is_welcome) in [("a", "r", false), ("a", "x", false), ("b", "t", false), ("a", "t", true)] {
        let hello = Hello { resource: resource.into(), ..DaemonBench::hello_of(node, Role::Secondary, 1) };
        let items = answer(&mut net, A, vec![], vec![(99, Item::Open(hello.encode().encode()))]).items;
        assert_eq!(items != [(99, Item::Close)], is_welcome, "{node} for {resource}");
    }
}

#[test]
fn a_link_speaks_for_its_own_sessions_alone() {
    let mut net = Net::calm(&THREE);
    assert_eq!(answer(&mut net, C, (0..100).collect(), vec![]).again.len(), 100 - 3);
}

#[test]
fn a_link_takes_no_session_after_a_new_key_and_is_replaced_when_both_nodes_have_that() {
    let (mut net, new) = (Net::calm(&["r"]), file(&[&keyed("r", "one")]));
    let before = [net.links(A, B), net.links(B, A)].concat();
    net.reload(B, &new);
    let hello = DaemonBench::hello_of("a", Role::Primary, 1).encode().encode();
    assert_eq!(answer(&mut net, A, vec![], vec![(99, Item::Open(hello))]).items, [(99, Item::Close)]);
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
fn resources_come_and_go_and_the_link_stays() {
    let mut net = Net::calm(&["q", "r"]);
    let before = net.links(A, B);
    [A, B, C].into_iter().for_each(|at| net.reload(at, &file(&["r", "t"])));
    net.wait(s(5));
    assert_eq!((THREE.map(|name| net.runs(A, name)), net.calls(A, Hook::Stop)), ([false, true, true], 1));
    assert_eq!(net.links(A, B), before);
}

#[test]
fn an_old_node_gets_a_plain_connection_for_each_resource() {
    let file = file(&THREE);
    let mut net = Net::of([&file, &file, &file]);
    net.nodes[B].is_old = true;
    net.wait(s(20));
    assert_eq!([(A, B), (B, A), (A, C)].map(|(from, to)| net.links(from, to).len()), [3, 3, 1]);
    assert_eq!((votes(&net), net.wires.len()), ([3; 3], 4 * 3 + 2));
    net.forget();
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
        net.forget();
        net.silence(A);
        net.wait(s(15));
        net.assert_undisturbed();
        assert!(net.links(A, B).len() == 1 && net.links(A, B) != before);
        assert_eq!((votes(&net), net.calls(A, Hook::Disconnect)), ([3; 3], 0), "{after:?}");
        assert_eq!(net.calls(B, Hook::Disconnect), 0, "{after:?}: {:?}", net.told(B));
    }
}

#[test]
fn a_second_link_that_fails_is_tried_again_in_the_name_of_a_resource_that_is_still_there() {
    let mut net = Net::calm(&["q timeout 20", "r timeout 20"]);
    let before = net.links(A, B);
    net.silence(B);
    net.reload(B, &file(&["r timeout 20"]));
    net.until(s(2), |net| opened(net, A) == 1);
    net.reload(A, &file(&["r timeout 20"]));
    net.until(s(1), |net| net.links(A, B).len() == 1 && net.links(A, B) != before);
}

#[test]
fn of_two_hosts_the_other_one_is_called_again_before_it_is_turned_off() {
    let file = "heartbeat_interval 1 resource r { exec /r fence /off timeout 20
        on a { remote 10.0.0.2 role_on_start primary } on b { remote 10.0.0.1 role_on_start secondary } }";
    let mut net = Net::of([file; 2]);
    net.wait(s(15));
    assert!(net.runs(A, "r"));
    net.forget();
    net.silence(A);
    net.wait(s(30));
    net.assert_undisturbed();
    assert_eq!([A, B].map(|at| net.count(at, |action| matches!(action, Action::Fence { .. }))), [0, 0]);
}

#[test]
fn a_node_that_is_only_slow_keeps_its_link_and_nobody_wakes() {
    let mut net = Net::calm(&THREE);
    let before = net.links(A, B)[0];
    net.delay = ms(700);
    net.wait(s(10));
    assert_eq!((net.links(A, B)[0], net.told(A), net.calls(A, Hook::Status)), (before, vec![], 0));
    assert_eq!(net.calls(B, Hook::Disconnect), 0, "{:?}", net.told(B));
}

#[test]
fn a_holder_whose_links_were_reset_calls_again_before_the_next_heartbeat() {
    let mut net = Net::calm(&THREE);
    net.reset(A);
    net.until(ms(500), |net| !net.links(A, B).is_empty());
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn a_node_that_is_cut_off_is_given_up_after_the_timeout_and_found_when_it_is_back() {
    let mut net = Net::calm(&THREE);
    net.cut_off(B);
    assert!(net.until(s(3), |net| net.links(A, B).is_empty()) >= s(2));
    net.wait(s(30));
    assert_eq!(net.told(A).iter().filter(|event| matches!(event, Event::Disconnected { .. })).count(), 3);
    assert_eq!(votes(&net), [2; 3]);
    net.nodes[B].is_cut_off = false;
    net.until(s(30), |net| votes(net) == [3; 3]);
    net.assert_undisturbed();
}

#[test]
fn a_bundle_with_too_much_is_refused_and_never_made() {
    let closes = vec![(1, Item::Close); MAX_ITEMS + 1];
    assert!(
        Bundle::decode(&Bundle { round: 1, voted: vec![], again: vec![], items: closes.clone() }.encode()).is_err()
    );
    assert!(
        Bundle::decode(&Bundle { round: 1, voted: vec![], again: vec![1; MAX_AGAIN + 1], items: vec![] }.encode())
            .is_err()
    );
    for items in [closes, vec![(1, Item::Say(vec![0; 20_000])); 2]] {
        let mut waiting = VecDeque::from(items);
        assert!(
            Bundle::decode(
                &Bundle { again: vec![1; MAX_AGAIN], voted: vec![1; MAX_AGAIN], ..Bundle::default() }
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
        Just(Said::Complaint { released: false }.encode().encode()),
    ]
}

fn bundle() -> impl Strategy<Value = Bundle> {
    let number = || prop_oneof![9 => 0..12_u64, 1 => Just(u64::MAX)];
    let item = prop_oneof![bytes().prop_map(Item::Open), bytes().prop_map(Item::Say), Just(Item::Close)];
    (number(), prop::collection::vec(number(), 0..5), prop::collection::vec((number(), item), 0..6)).prop_map(
        |(round, again, items)| Bundle { round, voted: again.iter().copied().step_by(2).collect(), again, items },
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
    fn a_bundle_reads_as_it_was_written(bundle in bundle()) {
        prop_assert_eq!(Bundle::decode(&List::decode(&bundle.encode().encode()).unwrap()), Ok(bundle));
    }

    #[test]
    fn garbage_on_one_link_costs_no_lease(all in prop::collection::vec((garbage(), any::<bool>(), 0..700_u64), 1..12)) {
        let mut net = Net::calm(&["q", "r"]);
        for (message, is_answer, pause_ms) in all {
            match net.links(A, B).pop() {
                Some((link, _)) if is_answer => net.give(A, Input::LinkSaid(link, message)),
                Some((_, conn)) => net.give(B, Input::Said(conn, message)),
                None => {}
            }
            net.wait(ms(pause_ms));
        }
        net.wait(s(6));
        net.assert_undisturbed();
        net.until(s(30), |net| net.detail(A, "q").votes.unwrap() + net.detail(A, "r").votes.unwrap() == 6);
    }
}

#[test]
fn a_resource_that_calls_again_does_not_wait_behind_those_that_are_refused() {
    let mut net = Net::calm(&["r"]);
    net.delay = ms(300);
    let new: Vec<_> = (0..20).map(|number| format!("x{number}")).collect();
    let all: Vec<&str> = new.iter().map(|name| name.as_str()).chain(["r"]).collect();
    net.reload(A, &file(&all));
    net.wait(s(10));
    net.forget();
    net.reset(A);
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn a_second_link_that_is_refused_for_one_resource_is_opened_for_the_next() {
    let q = "q timeout 20 lease 30";
    let mut net = Net::calm(&[q, "r"]);
    for at in [B, C] {
        net.reload(at, &file(&[&keyed(q, "one"), "r"]));
    }
    net.wait(s(10));
    net.forget();
    net.silence(A);
    net.wait(s(10));
    net.assert_undisturbed();
}

#[test]
fn a_second_link_is_not_waited_for_as_long_as_the_slowest_resource_would() {
    let mut net = Net::calm(&["r lease 8", "q timeout 20 lease 60"]);
    net.cut_off(A);
    net.wait(s(2));
    net.nodes[A].is_cut_off = false;
    net.wait(s(12));
    net.assert_undisturbed();
}

#[test]
fn a_primary_that_the_other_nodes_refuse_holds_up_no_takeover_of_another_resource() {
    let mut net = Net::calm(&["r"]);
    let x = "resource x { on a { remote 10.0.0.2 10.0.0.3 } on b { remote 10.0.0.1 10.0.0.3 role_on_start primary } on c { remote 10.0.0.1 10.0.0.2 } }";
    net.reload(B, &format!("max_hooks 1 {}{x}", file(&["r"])));
    net.wait(s(1));
    net.cut_off(A);
    net.until(s(15), |net| net.runs(B, "r"));
}

#[test]
fn holders_that_one_node_refuses_leave_a_turn_to_a_resource_without_a_lease() {
    let names: Vec<_> = (0..28).map(|number| format!("x{number}")).collect();
    let mut net = Net::calm(&names.iter().map(|name| name.as_str()).chain(["r"]).collect::<Vec<_>>());
    let role = |role| Request::SetRole { role, resources: vec!["r".into()], force: false };
    net.control(A, &role(Role::Init));
    net.until(s(10), |net| net.runs(B, "r"));
    net.reload(C, &file(&["r"]));
    net.delay = ms(400);
    net.wait(s(5));
    net.control(A, &role(Role::Secondary));
    net.wait(s(15));
    assert!(net.runs(A, "x0"));
    assert_eq!(net.detail(A, "r").in_reach, Some(3));
}
