//! The client hold with whole daemons: a runs the resource, b is its standby, and the tests play the proxies.

use super::*;
use crate::hooks::Hook;
use crate::io::action::Action;
use crate::io::clients::ClientReport;
use crate::node::Input;
use crate::testing::net::{A, B, Net};
use crate::testing::{RESOURCE, ms, s};
use crate::types::Role;
use crate::wire::operation::Operation;
use crate::wire::request::Request;

fn running() -> Net {
    let nodes = "node a 10.0.0.1\nnode b 10.0.0.2\nwitness c 10.0.0.3";
    let file = format!("{nodes}\nresource {RESOURCE} {{\nexec /r\nkill_timeout 1\nclient_hold /proxy\n}}");
    let mut net = Net::of([file.as_str(); 3]);
    net.wait(s(15));
    assert_eq!(orders(&net, A), [ClientOrder::Serve]);
    net.clear_logs();
    net
}

fn orders(net: &Net, at: usize) -> Vec<ClientOrder> {
    let order = |action: &Action| if let Action::Clients(_, order) = action { Some(order.clone()) } else { None };
    net.nodes[at].log.iter().filter_map(order).collect()
}

fn switch_over(net: &mut Net) {
    net.control(A, &Request::Switchover { resource: RESOURCE.into(), to: None });
}

fn restart(net: &mut Net) {
    let resources = [RESOURCE.into()].into();
    net.control(A, &Request::Operate { resources, operation: Operation::Restart, by: "root".into() });
}

fn shut_down(net: &mut Net) {
    net.give(A, Input::Stop);
}

fn fail_back(net: &mut Net) {
    switch_over(net);
    net.wait(s(1));
    let ClientOrder::Hold { id, .. } = orders(net, A)[0] else { panic!() };
    answer(net, id, Ok(()));
    net.wait(s(10));
    net.clear_logs();
    net.set_role(A, Role::Primary);
}

/// A cluster in which a stop has waited for the proxies for longer than a lease, and the ID of the client hold.
fn waiting(stop: fn(&mut Net)) -> (Net, u64) {
    let mut net = running();
    stop(&mut net);
    net.wait(s(6));
    let [ClientOrder::Hold { id, .. }] = orders(&net, A)[..] else { panic!("{:?}", orders(&net, A)) };
    assert_eq!(net.calls(A, Hook::Stop), 0);
    (net, id)
}

fn answer(net: &mut Net, id: u64, result: Result<(), String>) {
    net.give(A, Input::Clients(RESOURCE.into(), ClientReport::Held(id, result)));
}

#[test]
fn clients_stay_held_until_the_resource_runs_again() {
    for (stop, next) in [(switch_over as fn(&mut Net), B), (restart, A), (shut_down, B)] {
        let (mut net, id) = waiting(stop);
        net.clear_logs();
        answer(&mut net, id, Ok(()));
        net.until(s(5), |net| !orders(net, A).is_empty() || !orders(net, B).is_empty());
        assert_eq!(orders(&net, next)[0], ClientOrder::Serve);
        assert!(net.runs(next, RESOURCE) && net.calls(A, Hook::Stop) == 1);
        net.wait(s(4));
        assert!(!net.is_up(A) || orders(&net, A).contains(&ClientOrder::Release(id)));
    }
}

#[test]
fn failed_or_silent_proxy_stops_nothing_and_is_released() {
    for (stop, answers) in
        [(switch_over as fn(&mut Net), true), (switch_over, false), (restart, true), (restart, false)]
    {
        let (mut net, id) = waiting(stop);
        if answers {
            answer(&mut net, id, Err("no".into()));
        }
        net.wait(if answers { ms(500) } else { SETUP_TIME });
        assert_eq!(orders(&net, A)[1..], [ClientOrder::Release(id)]);
        assert_eq!(net.count(A, |action| matches!(action, Action::Reply { .. })), 1);
        answer(&mut net, id, Ok(()));
        net.wait(s(5));
        assert_eq!(orders(&net, A)[2..], [ClientOrder::Release(id)], "a late hold ends too");
        assert_eq!(net.calls(A, Hook::Stop), 0);
    }
}

#[test]
fn clients_are_released_when_the_target_is_lost() {
    let (mut net, id) = waiting(switch_over);
    net.kill(B);
    answer(&mut net, id, Ok(()));
    net.wait(s(2));
    assert_eq!((&orders(&net, A)[1..], net.calls(A, Hook::Stop)), (&[ClientOrder::Release(id)][..], 0));
}

#[test]
fn shutdown_and_failback_go_ahead_without_the_proxies() {
    for (stop, from, to) in [(shut_down as fn(&mut Net), A, B), (fail_back, B, A)] {
        let mut net = running();
        stop(&mut net);
        net.wait(SETUP_TIME * 2);
        assert!(matches!(orders(&net, from)[0], ClientOrder::Hold { goes_ahead: true, .. }));
        assert!(net.runs(to, RESOURCE));
    }
}

#[test]
fn lost_lease_stops_the_resource_without_waiting_for_the_proxies() {
    let (mut net, _) = waiting(restart);
    net.cut_off(A);
    net.wait(s(6));
    assert!(!net.runs(A, RESOURCE));
    assert_eq!(orders(&net, B), [ClientOrder::Serve]);
}
