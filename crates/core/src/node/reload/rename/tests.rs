//! Tests for reloads that rename a resource.

use alloc::string::ToString;

use crate::lease::VoteKind;
use crate::node::Action;
use crate::testing::lease::lease_config;
use crate::testing::supervised::daemon_in_role;
use crate::testing::{DaemonBench, RESOURCE, s};
use crate::types::{Role, State};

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
