//! Three daemons with two networks. The resource's address is in the first one, and runs on `a`.

use alloc::format;
use alloc::string::ToString as _;

use crate::io::path_health::PathReport;
use crate::node::Input;
use crate::testing::net::{A, B, C, Net};
use crate::testing::{RESOURCE, s};

const FILE: &str = "heartbeat_interval 1 timeout 2
    node a 10.0.0.1 10.1.0.1
    node b 10.0.0.2 10.1.0.2
    witness c 10.0.0.3 10.1.0.3
    resource r { address 10.0.0.100/24 }";
const CLIENTS: usize = 0;
const HEARTBEATS: usize = 1;
const ALL: [(usize, usize); 3] = [(A, B), (A, C), (B, C)];

/// The link from one node to another reports on its path through `network`.
fn report(net: &mut Net, (from, to): (usize, usize), network: usize, works: bool) {
    let ip = format!("10.{network}.0.{}", to + 1);
    let settings = net.resource(from, RESOURCE).settings();
    let path = settings.addresses().flat_map(|node| node.paths()).find(|path| path.text.contains(&ip)).unwrap();
    let lost = (!works).then(|| "no answer".to_string());
    let report = PathReport { node: ["a", "b", "c"][to].to_string(), address: path.text.clone(), lost };
    net.give(from, Input::PathReport(net.links(from, to)[0].0, report));
}

fn set(net: &mut Net, pairs: &[(usize, usize)], network: usize, works: bool) {
    for (one, other) in pairs.iter().copied() {
        report(net, (one, other), network, works);
        report(net, (other, one), network, works);
    }
}

fn healthy() -> Net {
    let mut net = Net::of([FILE; 3]);
    net.wait(s(10));
    [CLIENTS, HEARTBEATS].into_iter().for_each(|network| set(&mut net, &ALL, network, true));
    net.wait(s(20));
    assert!(net.runs(A, RESOURCE));
    net.clear_logs();
    net
}

#[test]
fn a_primary_that_alone_is_cut_off_from_its_clients_hands_over_for_good() {
    let mut net = healthy();
    set(&mut net, &[(A, B), (A, C)], CLIENTS, false);
    net.until(s(15), |net| net.runs(B, RESOURCE));
    net.clear_logs();
    net.wait(s(120));
    net.assert_undisturbed();
    assert!(net.detail(A, RESOURCE).takeover_outlook.unwrap().contains("no other node in 10.0.0.0/24"));
}

#[test]
fn nothing_moves_for_any_other_lost_path() {
    for (pairs, network) in [
        (&ALL[..], CLIENTS),
        (&[(A, B), (B, C)], CLIENTS),
        (&[(A, C), (B, C)], CLIENTS),
        (&[(A, B)], CLIENTS),
        (&[(A, B), (A, C)], HEARTBEATS),
    ] {
        let mut net = healthy();
        set(&mut net, pairs, network, false);
        net.wait(s(120));
        net.assert_undisturbed();
    }
}

#[test]
fn nothing_moves_when_the_standby_notices_an_outage_later_and_its_end_sooner() {
    let mut net = healthy();
    for (first, then, works) in [(&ALL[..2], &ALL[2..], false), (&ALL[2..], &ALL[..2], true)] {
        set(&mut net, first, CLIENTS, works);
        net.wait(s(5));
        set(&mut net, then, CLIENTS, works);
        net.wait(s(60));
    }
    net.assert_undisturbed();
}

#[test]
fn a_standby_that_alone_is_cut_off_is_not_eligible_until_it_is_back() {
    let mut net = healthy();
    for works in [false, true] {
        set(&mut net, &[(A, B), (B, C)], CLIENTS, works);
        net.wait(s(15));
        assert_eq!(net.detail(B, RESOURCE).takeover_time.is_some(), works);
        assert_eq!(net.resource(A, RESOURCE).quorum().unwrap().why_not_ready("b").is_none(), works);
    }
}
