//! Tests for reloads that rename a resource, move a part or replace a host.

use alloc::format;
use alloc::string::{String, ToString};

use crate::config::{NodeName, load};
use crate::lease::VoteKind;
use crate::node::Action;
use crate::testing::lease::lease_config;
use crate::testing::net::{A, B, C, Net};
use crate::testing::supervised::daemon_in_role;
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::types::{Role, State};
use crate::wire::request::Request;

#[test]
fn renamed_resource_gets_no_vote_until_the_old_one_has_ended() {
    let begins =
        |bench: &mut DaemonBench| bench.take().iter().any(|action| matches!(action, Action::LoadVoteRecord(_)));
    for role in [Role::Primary, Role::Secondary] {
        for (script, waits) in [("/r", true), ("/other", false)] {
            let mut bench = daemon_in_role(role, "", "");
            let old = bench.worker();
            let mut config = lease_config(&["b", "c"], "", "");
            (config.resources[0].name, config.resources[0].exec) = ("new".to_string(), script.into());
            bench.reload(config);
            assert_eq!(begins(&mut bench), !waits);
            let why = bench.daemon.resources()[0].inbound().why_no_vote(bench.now, true).unwrap().to_string();
            assert_eq!(why.ends_with("which uses the same script or parts, has stopped there"), waits, "{why}");
            bench.ends(old);
            assert_eq!(begins(&mut bench), waits);
        }
    }
}

#[test]
fn rename_is_refused_while_votes_are_pinned_to_a_silent_holder() {
    let mut bench = daemon_in_role(Role::Secondary, "", "fence /off fence_required on");
    let b = bench.peer("b", Role::Primary, 100, State::Run);
    bench.beat(b, 2, State::Run, Some(DaemonBench::vote_request_from("b", VoteKind::Renew, 1)));
    bench.give(crate::node::Input::PeerClosed { conn: b, why: None });
    let mut config = lease_config(&["b", "c"], "", "fence /off fence_required on");
    config.resources[0].name = "new".to_string();
    bench.reload(config);
    assert!(
        bench.events().iter().any(|event| event.to_string().contains("may still run on b")),
        "{:?}",
        bench.events()
    );
}

#[test]
fn renamed_resource_waits_for_the_old_vote_regardless_of_its_own_record() {
    use crate::lease::{Voters, record::VoteRecord, with_drift};
    use crate::node::Input;

    for (others, hold, waits) in [(&["b", "c"][..], s(30), true), (&["b", "c"], s(0), false), (&["b"], s(30), false)] {
        let mut config = lease_config(others, "", "");
        let voters = Voters::of(&config.resources[0]);
        let found = |resource: &str, hold| {
            let record = VoteRecord {
                holder: "b".into(),
                epoch: 3,
                hold,
                voters: voters.clone(),
                pinned: false,
                pinned_for: None,
                is_only_copy: false,
                has_casting_vote: false,
                in_sync: None,
            };
            Input::VoteRecordLoaded { resource: resource.to_string(), found: Ok(Some(record)) }
        };
        let mut bench = DaemonBench::without_record(config.clone());
        bench.give(found(RESOURCE, hold));
        config.resources[0].name = "new".to_string();
        bench.reload(config);
        bench.give(found("new", s(0)));
        let left =
            bench.daemon.resources()[0].inbound().voter().unwrap().why_waiting(bench.now).and_then(|why| why.left());
        assert_eq!(left, waits.then(|| with_drift(hold)), "{others:?} {hold:?}");
    }
}

fn file(resources: &str) -> String {
    format!("secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2\nwitness c 10.0.0.3\n{resources}")
}

fn running(resources: &str) -> Net {
    let mut net = Net::of([file(resources).as_str(); 3]);
    net.until(s(90), |net| net.runs(A, "old"));
    net.wait(s(10));
    assert!(net.runs(A, "old"));
    net
}

fn pause(net: &mut Net) {
    net.control(A, &Request::Pause { resources: ["old".into()].into(), by: "root".into(), span: None });
    net.wait(s(3));
}

#[test]
fn rename_that_also_changes_parts_starts_only_after_the_old_stop() {
    for (old, new) in [("unit web", "unit web"), ("process /web", "process /web"), ("unit web", "unit mail")] {
        let mut net = running(&format!("lease 40\nstop_timeout 40\nresource old {{\n{old}\n}}"));
        net.nodes[A].host.slow = Some((crate::hooks::Hook::Stop, s(30)));
        let renamed = file(&format!("resource new {{\n{new}\nunit other\n}}"));
        [A, B, C].into_iter().for_each(|at| net.reload(at, &renamed));
        let runs = |net: &Net| net.runs(A, "new") || net.runs(B, "new");
        net.wait(s(20));
        assert!(net.daemon(A).resources().iter().any(|it| it.settings().name == "old"), "it is still stopping");
        assert_eq!(runs(&net), old != new, "{new}");
        net.wait(s(70));
        assert!(runs(&net), "{new}");
    }
}

#[test]
fn rename_that_also_changes_parts_is_refused_on_a_standby_during_a_pause() {
    let mut net = running("resource old {\nunit web\n}");
    pause(&mut net);
    net.reload(B, &file("resource new {\nunit web\nunit other\n}"));
    assert!(format!("{:?}", net.events(B)).contains("old looks renamed to new"));
}

#[test]
fn reload_that_moves_a_part_is_refused_unless_its_resource_is_stopped() {
    use crate::restriction::Scope;
    use crate::wire::operation::Operation;

    let mut net = running("resource old {\nunit x\nunit web\n}\nresource other {\nunit y\n}");
    let moved = file("resource old {\nunit x\n}\nresource other {\nunit y\nunit web\n}");
    let is_refused = |net: &mut Net| {
        net.clear_logs();
        net.reload(B, &moved);
        format!("{:?}", net.events(B)).contains("would move from resource old to other")
    };
    assert!(is_refused(&mut net));
    let operation = Operation::Restrict(Scope::Everywhere);
    net.control(A, &Request::Operate { resources: ["old".into()].into(), operation, by: "root".into() });
    net.wait(s(5));
    assert!(!is_refused(&mut net));
}

#[test]
fn silent_holder_of_pinned_votes_is_replaced_only_once_it_is_stated_to_be_off() {
    for is_paused in [false, true] {
        let resources = "resource old {\nunit web\n}";
        let mut net = running(resources);
        if is_paused {
            pause(&mut net);
        }
        net.cut_off(A);
        net.wait(s(30));
        assert_eq!(net.runs(A, "old"), is_paused);
        let replaced = load(&file(resources).replace("10.0.0.1", "10.0.0.9"), &NodeName::new("b").unwrap());
        let preview = net.daemon(B).preview(net.now, &replaced.config.unwrap(), 0).unwrap();
        let faults = |off: &[String]| {
            let refuses = |(name, nodes): &(&String, &alloc::vec::Vec<String>)| {
                crate::lease::unseen::require_off(name, nodes, off).is_err()
            };
            preview.replaced_primaries.iter().filter(refuses).count()
        };
        assert_eq!((faults(&[]), faults(&["a".into()])), (usize::from(is_paused), 0));
        assert_eq!(net.detail(C, "old").unseen_primaries.len(), usize::from(is_paused));
    }
}
