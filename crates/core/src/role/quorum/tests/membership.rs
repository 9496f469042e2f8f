//! Tests with fenced nodes, and with nodes that a reload adds or removes.

use super::*;

#[test]
fn fenced_node_is_reported_to_peers_and_votes_are_requested_at_once() {
    let mut cluster = campaigning("", "", &["b"], |cluster| cluster.peer("b").refuses = bound("c", s(60)));
    cluster.wait(s(1));
    cluster.take();
    cluster.peer("b").refuses = None;
    cluster.order(RoleCall::Fenced { node: "c".to_string(), epoch: 4 });
    let fenced = PeerMessage::Fenced { node: "c".to_string(), epoch: 4 };
    assert!(cluster.sent_to("b").iter().any(|(_, sent)| *sent == fenced));
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn remaining_node_of_two_assumes_the_peers_vote_until_it_votes_again() {
    let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
    let mut cluster = Cluster::of(Role::Primary, resource, &[]);
    cluster.wait(s(5));
    assert_eq!(cluster.quorum().epoch(), None);
    cluster.order(RoleCall::Fenced { node: "b".to_string(), epoch: 6 });
    cluster.wait(s(60));
    assert_eq!((cluster.quorum().epoch(), cluster.quorum().votes(), cluster.bench.state()), (Some(7), 2, State::Run));
    // The peer has returned, and is still bound by its earlier promise.
    cluster.peer("b").refuses = bound("b", s(30));
    cluster.peer("b").is_up = true;
    cluster.wait(s(60));
    assert_eq!((cluster.quorum().votes(), cluster.bench.state()), (2, State::Run));
    cluster.peer("b").refuses = None;
    cluster.wait(s(2));
    cluster.peer("b").is_mute = true;
    // The peer is now an ordinary voter again. Without it the lease expires, after the extra time allowed for fencing
    // it.
    cluster.wait(s(22));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.wait(s(3));
    assert_eq!(cluster.quorum().epoch(), None);
}

#[test]
fn vote_is_not_assumed_if_the_peer_could_win_with_a_third_node() {
    let abc = Voters::new(["a", "b", "c"].map(String::from)).digest();
    // The peer reports 0 as its active set while a holder has renewed its vote without a quorum.
    for (sent, counts_a_third) in [(&[][..], false), (&[0], false), (&[abc], true), (&[abc, 0], true)] {
        let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
        let mut cluster = Cluster::of(Role::Primary, resource, &[]);
        let b = cluster.peer("b");
        (b.refuses, b.is_up) = (bound("c", s(600)), true);
        cluster.wait(s(5));
        let both = cluster.peer("b").voters;
        for voters in sent {
            let b = cluster.peer("b");
            (b.voters, b.is_unsettled) = if *voters == 0 { (both, true) } else { (*voters, false) };
            cluster.wait(s(5));
        }
        cluster.peer("b").is_mute = true;
        cluster.wait(s(5));
        cluster.order(RoleCall::Fenced { node: "b".to_string(), epoch: 0 });
        cluster.wait(s(60));
        assert_eq!(cluster.quorum().epoch().is_some(), !counts_a_third, "{sent:?}");
    }
}

/// The worker starts late because another worker of the resource was still running on this node.
#[test]
fn late_worker_does_not_assume_the_vote_of_a_peer_with_a_third_node() {
    for (theirs, counts) in [(&["a", "b"][..], true), (&["a", "b", "c"], false)] {
        let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
        let digest = Voters::new(theirs.iter().map(ToString::to_string)).digest();
        let part =
            LeaseSetup { peer_voter_sets: crate::testing::lease::voter_sets_of_b(Some(digest)), ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script::GOOD);
        cluster.order(RoleCall::Fenced { node: "b".to_string(), epoch: 0 });
        cluster.wait(s(60));
        assert_eq!(cluster.quorum().epoch().is_some(), counts, "{theirs:?}");
    }
}

#[test]
fn vote_of_a_fenced_node_is_not_assumed_with_three_nodes() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "fence /off");
    cluster.order(RoleCall::Fenced { node: "b".to_string(), epoch: 0 });
    cluster.wait(s(60));
    assert_eq!(cluster.quorum().epoch(), None);
}

#[test]
fn shutdown_is_announced_only_if_the_daemon_exits_too() {
    for daemon_ends in [true, false] {
        let resource = lease_config(&["b"], "", "").resources.remove(0);
        let mut cluster = Cluster::of(Role::Secondary, resource, &["b"]);
        cluster.wait(s(2));
        cluster.take();
        if daemon_ends {
            cluster.order(RoleCall::FinalMessage { highest: 9 });
        }
        cluster.order(RoleCall::Leave { reason: "a test".to_string(), goes_on: false });
        // If only the worker exits, the next worker of the same daemon could vote for itself while the peer assumes its
        // vote. The announced epoch makes the next lease higher than any that this node has seen.
        let announcement = PeerMessage::Fenced { node: "a".to_string(), epoch: 9 };
        assert_eq!(cluster.sent_to("b").iter().any(|(_, sent)| *sent == announcement), daemon_ends);
    }
}

#[test]
fn holder_keeps_the_old_voter_set_until_a_quorum_has_the_new_one() {
    let mut cluster = holder();
    let new = lease_config(&["b", "c", "d"], "", "").resources.remove(0);
    let digest = Voters::of(&new).digest();
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    cluster.wait(s(2));
    assert_eq!(cluster.quorum().voters(), 3);
    for node in ["b", "c"] {
        cluster.peer(node).voters = digest;
    }
    cluster.wait(s(2));
    assert_eq!(cluster.quorum().voters(), 4);
    assert_eq!(cluster.bench.exit_reason, None);
    let requests = cluster.vote_requests(VoteKind::Renew);
    assert_eq!(requests.last().unwrap().1.voters, digest);
}

#[test]
fn one_node_grows_to_two_while_the_resource_runs() {
    let of = |nodes: &[&str]| lease_config(nodes, "", "").resources.remove(0);
    let mut cluster = Cluster::of(Role::Primary, of(&[]), &[]);
    cluster.wait(s(1));
    assert_eq!((cluster.quorum().voters(), cluster.bench.state()), (1, State::Run));
    let digest = Voters::new(of(&["b"]).nodes.iter().cloned()).digest();
    cluster.order(RoleCall::Reconfigure(Box::new(of(&["b"]))));
    cluster.wait(s(4));
    assert_eq!((cluster.quorum().voters(), cluster.bench.exit_reason.clone()), (1, None), "b is not there yet");
    let b = cluster.peer("b");
    (b.is_up, b.voters) = (true, digest);
    cluster.wait(s(4));
    assert_eq!((cluster.quorum().voters(), cluster.bench.state()), (2, State::Run));
    assert!(!cluster.events().iter().any(|event| event.to_string().contains("no section")));
}

#[test]
fn holder_connects_to_a_new_node_that_is_listed_only_as_a_friend() {
    let mut cluster = Cluster::of(Role::Primary, lease_config(&[], "", "").resources.remove(0), &["b"]);
    cluster.wait(s(1));
    let mut new = lease_config(&["b"], "", "").resources.remove(0);
    new.friends = core::mem::take(&mut new.remotes);
    cluster.peer("b").voters = Voters::of(&new).digest();
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    cluster.wait(s(4));
    assert_eq!((cluster.quorum().voters(), cluster.bench.state()), (2, State::Run));
}

#[test]
fn node_without_the_lease_adopts_a_new_voter_set_at_once() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    let new = lease_config(&["b", "c", "d"], "", "").resources.remove(0);
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    assert_eq!(cluster.quorum().voters(), 4);
}

#[test]
fn holder_becomes_steady_only_after_renewing_with_the_new_voter_set() {
    let mut cluster = Cluster::new(Role::Primary, &["b"], "", "");
    cluster.wait(s(14));
    let new = lease_config(&["b"], "", "").resources.remove(0);
    let voters = Voters::of(&new).digest();
    cluster.order(RoleCall::Reconfigure(Box::new(new)));
    cluster.wait(s(5));
    // The peer has loaded the new configuration too, and replies to the next request, which still uses the previous
    // voter set.
    cluster.peer("b").voters = voters;
    assert!((0..10).any(|_| {
        cluster.wait(s(1));
        cluster.bench.worker.machine.as_ref().unwrap().steady_plan(cluster.bench.now).is_some()
    }));
    assert_eq!(cluster.vote_requests(VoteKind::Renew).pop().unwrap().1.voters, voters);
}
