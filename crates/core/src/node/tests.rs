//! Tests for the main daemon's authorization and replies. The local node is `a`, with the remotes 10.0.0.2 and 10.0.0.3
//! and the friend 10.0.0.9.

use super::reload::MAX_RELOAD_CLIENTS;
use super::*;
use crate::config::Algorithm;
use crate::resource::WorkerExit;
use crate::testing::{B, C, DaemonBench, RESOURCE, WITNESS, config, config_of, ms, s};
use crate::types::{ErrorCode, Role, State};
use crate::wire::nv::List;
use crate::wire::reply::ReloadReply;
use crate::wire::reply::{Entry, Reply, RoleReply, StatusReply, SwitchoverReply, WorkerStatus};
use crate::wire::request::{Request, Via};
use crate::wire::v0_session::{HandshakeRefusal, LegacyReply};
use crate::wire::v0_signature::Signature;
use alloc::string::ToString;
use alloc::{format, vec};
use core::net::IpAddr;

mod admission;
mod adoption;
mod former_hosts;
mod fuzz;
mod links;
mod reload;
mod restart;
mod roles;
mod start_queue;
mod status;
mod steady;
mod stop;

const UNKNOWN_ADDRESS: &str = "10.9.9.9";
const KEYED: &str = "| key { algorithm SHA256 secret \"a long secret of a test\" }";

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

fn status_of(bench: &DaemonBench, conn: ConnId) -> StatusReply {
    StatusReply::decode(&bench.reply_to(conn).expect("answered").0).unwrap()
}

fn roles_of(bench: &DaemonBench, conn: ConnId) -> RoleReply {
    RoleReply::decode(&bench.reply_to(conn).expect("answered").0).unwrap()
}

fn entry(outcome: Result<Role, i16>) -> RoleReply {
    Reply::Entries(vec![Entry { resource: RESOURCE.to_string(), outcome }])
}

fn is_refused(bench: &DaemonBench) -> bool {
    bench.events().iter().any(|event| matches!(event, Event::CallerRefused { .. }))
}

/// Sends a request signed with the given secret and time.
fn signed(bench: &mut DaemonBench, from: &str, request: &Request, secret: &str, now_s: u64) -> ConnId {
    let Client::Network { peer, local } = DaemonBench::client_at(from) else { unreachable!() };
    let signature = Signature::new(Algorithm::Sha256, secret.as_bytes(), now_s, peer, local);
    bench.network_list(from, request.encode(Via::Network(Some(&signature))))
}

#[test]
fn shutdown_stops_primaries_in_batches_and_other_roles_at_once() {
    let resource =
        |at: usize, role| format!("resource r{at} {{ exec /x role_on_start {role} on a {{ remote 10.0.0.2 }} }}\n");
    let primaries = (0..100).map(|at| resource(at, "primary")).collect::<String>();
    let others = (100..200).map(|at| resource(at, "secondary")).collect::<String>();
    let mut bench = DaemonBench::of(config_of(&format!("max_hooks 200\n{primaries}{others}")));
    bench.wait(s(10));
    bench.take();
    bench.give(Input::Stop);
    assert_eq!(bench.exited_workers().len(), 100 + 32);
    bench.wait(ms(250));
    assert_eq!(bench.exited_workers().len(), 100 + 37, "some take long");
    for steps in 0.. {
        for id in bench.exited_workers().into_iter().rev().take(40) {
            bench.ends(id);
        }
        if bench.actions.iter().any(|action| matches!(action, Action::Exit)) {
            return assert!(steps >= 4 && bench.daemon.resources().is_empty());
        }
        assert!(steps < 20);
    }
}

#[test]
fn switchover_with_swapped_arguments_gets_a_hint() {
    let mut bench = DaemonBench::with_lease("", "");
    for (name, to, expected) in [
        ("b", RESOURCE, "there is no resource b on this node, but a node of that name: hastmonctl switchover r b"),
        ("x", RESOURCE, "there is no resource x on this node"),
        ("b", "x", "there is no resource b on this node"),
    ] {
        let conn = bench.control(&Request::Switchover { resource: name.to_string(), to: Some(to.to_string()) });
        let reply = SwitchoverReply::decode(&bench.reply_to(conn).unwrap().0).unwrap();
        assert_eq!(reply.outcome.unwrap_err(), expected);
    }
}

#[test]
fn worker_starts_are_throttled_except_for_primaries() {
    let text: String =
        (0..100).map(|number| format!("resource r{number} {{ exec /x\n on a {{ remote none }} }}\n")).collect();
    let mut bench = DaemonBench::of(config_of(&text));
    let begun = |bench: &DaemonBench| {
        bench.actions.iter().filter(|action| matches!(action, Action::StartWorker { .. })).count()
    };
    let all = |bench: &mut DaemonBench, role, resources: &[&str]| {
        bench.control(&Request::SetRole { role, resources: names(resources), force: false });
    };
    all(&mut bench, Role::Secondary, &["all"]);
    assert_eq!(begun(&bench), 33);
    // A resource that is waiting for its worker gets one at once if it becomes primary.
    bench.take();
    all(&mut bench, Role::Primary, &["r99"]);
    assert_eq!(begun(&bench), 1);
    bench.wait(ms(500));
    assert!((40..60).contains(&begun(&bench)), "{}", begun(&bench));
    bench.wait(ms(500));
    assert_eq!(begun(&bench), 100 - 33, "each has one");
}

#[test]
fn resource_without_fencing_or_removed_does_not_affect_the_fencing_order() {
    let other = config_of("resource other { exec /r on a { remote 10.0.0.2 } on b { remote 10.0.0.1 } }");
    for next in [other, crate::testing::lease::lease_config(&["b"], "", "")] {
        let mut bench = DaemonBench::bound_to_b("fence /off", s(4), true).in_role(Role::Secondary);
        assert_eq!(bench.daemon.common.shared_fence.goes_first("a", "b"), Some(false));
        bench.reload(next);
        assert_eq!(bench.daemon.common.shared_fence.goes_first("a", "b"), None);
    }
}

mod slow {
    mod many_resources;
}
