//! Tests with fenced nodes, and with nodes that a reload adds or removes.

use super::*;

#[test]
fn who_hears_that_a_node_is_off_tells_the_others_and_asks_at_once() {
    let mut cluster = standing("", "", &["b"], |cluster| cluster.peer("b").refuses = bound("c", s(60)));
    cluster.wait(s(1));
    cluster.take();
    cluster.peer("b").refuses = None;
    cluster.order(Order::Fenced { node: "c".to_string(), epoch: 4 });
    let fenced = Said::Fenced { node: "c".to_string(), epoch: 4 };
    assert!(cluster.said("b").iter().any(|(_, said)| *said == fenced));
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn of_two_nodes_the_one_that_is_left_has_both_votes_until_the_other_votes_again() {
    let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
    let mut cluster = Cluster::of(Role::Primary, resource, &[]);
    cluster.wait(s(5));
    assert_eq!(cluster.lease().epoch(), None);
    cluster.order(Order::Fenced { node: "b".to_string(), epoch: 6 });
    cluster.wait(s(60));
    assert_eq!((cluster.lease().epoch(), cluster.lease().votes(), cluster.bench.state()), (Some(7), 2, State::Run));
    // The peer has returned, and is still bound by its earlier promise.
    cluster.peer("b").refuses = bound("b", s(30));
    cluster.peer("b").is_up = true;
    cluster.wait(s(60));
    assert_eq!((cluster.lease().votes(), cluster.bench.state()), (2, State::Run));
    cluster.peer("b").refuses = None;
    cluster.wait(s(2));
    cluster.peer("b").is_mute = true;
    // The peer is now an ordinary voter again. Without it the lease expires, after the extra time allowed for fencing
    // it.
    cluster.wait(s(22));
    assert_eq!(cluster.bench.state(), State::Run);
    cluster.wait(s(3));
    assert_eq!(cluster.lease().epoch(), None);
}

#[test]
fn nobody_has_the_vote_of_one_that_could_win_with_a_third_node_when_it_is_back() {
    let abc = Voters::new(["a", "b", "c"].map(String::from)).digest();
    // The peer reports 0 as its active set while a holder has renewed its vote without a quorum.
    for (said, counts_a_third) in [(&[][..], false), (&[0], false), (&[abc], true), (&[abc, 0], true)] {
        let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
        let mut cluster = Cluster::of(Role::Primary, resource, &[]);
        let b = cluster.peer("b");
        (b.refuses, b.is_up) = (bound("c", s(600)), true);
        cluster.wait(s(5));
        let both = cluster.peer("b").voters;
        for voters in said {
            let b = cluster.peer("b");
            (b.voters, b.is_unsettled) = if *voters == 0 { (both, true) } else { (*voters, false) };
            cluster.wait(s(5));
        }
        cluster.peer("b").is_mute = true;
        cluster.wait(s(5));
        cluster.order(Order::Fenced { node: "b".to_string(), epoch: 0 });
        cluster.wait(s(60));
        assert_eq!(cluster.lease().epoch().is_some(), !counts_a_third, "{said:?}");
    }
}

/// The worker starts late because another worker of the resource was still running on this node.
#[test]
fn a_worker_that_begins_late_has_no_such_vote_either() {
    for (theirs, counts) in [(&["a", "b"][..], true), (&["a", "b", "c"], false)] {
        let resource = lease_config(&["b"], "", "fence /off fence_timeout 20").resources.remove(0);
        let digest = Voters::new(theirs.iter().map(ToString::to_string)).digest();
        let part = LeasePart { counts: crate::testing::lease::counts_of_b(Some(digest)), ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Primary, resource, &[], part, Script::GOOD);
        cluster.order(Order::Fenced { node: "b".to_string(), epoch: 0 });
        cluster.wait(s(60));
        assert_eq!(cluster.lease().epoch().is_some(), counts, "{theirs:?}");
    }
}

#[test]
fn of_three_nodes_nobody_has_the_vote_of_one_that_is_off() {
    let mut cluster = Cluster::new(Role::Primary, &[], "", "fence /off");
    cluster.order(Order::Fenced { node: "b".to_string(), epoch: 0 });
    cluster.wait(s(60));
    assert_eq!(cluster.lease().epoch(), None);
}

#[test]
fn only_a_node_whose_daemon_ends_as_well_says_that_it_has_left() {
    for daemon_ends in [true, false] {
        let resource = lease_config(&["b"], "", "").resources.remove(0);
        let mut cluster = Cluster::of(Role::Secondary, resource, &["b"]);
        cluster.wait(s(2));
        cluster.take();
        if daemon_ends {
            cluster.order(Order::LastWord { highest: 9 });
        }
        cluster.order(Order::Leave { reason: "a test".to_string(), goes_on: false });
        // If only the worker exits, the next worker of the same daemon could vote for itself while the peer assumes its
        // vote. The announced epoch makes the next lease higher than any that this node has seen.
        let last_word = Said::Fenced { node: "a".to_string(), epoch: 9 };
        assert_eq!(cluster.said("b").iter().any(|(_, said)| *said == last_word), daemon_ends);
    }
}

#[test]
fn a_holder_counts_the_voters_of_before_until_a_majority_has_the_new_ones() {
    let mut cluster = holder();
    let new = lease_config(&["b", "c", "d"], "", "").resources.remove(0);
    let digest = Voters::of(&new).digest();
    cluster.order(Order::Reconfigure(Box::new(new)));
    cluster.wait(s(2));
    assert_eq!(cluster.lease().voters(), 3);
    for node in ["b", "c"] {
        cluster.peer(node).voters = digest;
    }
    cluster.wait(s(2));
    assert_eq!(cluster.lease().voters(), 4);
    assert_eq!(cluster.bench.farewell, None);
    let asks = cluster.asked(Kind::Renew);
    assert_eq!(asks.last().unwrap().1.voters, digest);
}

#[test]
fn one_node_grows_to_two_while_the_resource_runs() {
    let of = |nodes: &[&str]| lease_config(nodes, "", "").resources.remove(0);
    let mut cluster = Cluster::of(Role::Primary, of(&[]), &[]);
    cluster.wait(s(1));
    assert_eq!((cluster.lease().voters(), cluster.bench.state()), (1, State::Run));
    let digest = Voters::new(of(&["b"]).nodes.iter().cloned()).digest();
    cluster.order(Order::Reconfigure(Box::new(of(&["b"]))));
    cluster.wait(s(4));
    assert_eq!((cluster.lease().voters(), cluster.bench.farewell.clone()), (1, None), "b is not there yet");
    let b = cluster.peer("b");
    (b.is_up, b.voters) = (true, digest);
    cluster.wait(s(4));
    assert_eq!((cluster.lease().voters(), cluster.bench.state()), (2, State::Run));
    assert!(!cluster.told().iter().any(|event| event.to_string().contains("no section")));
}

#[test]
fn a_holder_calls_a_new_node_that_is_only_a_friend_in_its_file() {
    let mut cluster = Cluster::of(Role::Primary, lease_config(&[], "", "").resources.remove(0), &["b"]);
    cluster.wait(s(1));
    let mut new = lease_config(&["b"], "", "").resources.remove(0);
    new.friends = core::mem::take(&mut new.remotes);
    cluster.peer("b").voters = Voters::of(&new).digest();
    cluster.order(Order::Reconfigure(Box::new(new)));
    cluster.wait(s(4));
    assert_eq!((cluster.lease().voters(), cluster.bench.state()), (2, State::Run));
}

#[test]
fn a_node_without_the_lease_takes_new_voters_at_once() {
    let mut cluster = Cluster::new(Role::Secondary, &["b", "c"], "", "");
    let new = lease_config(&["b", "c", "d"], "", "").resources.remove(0);
    cluster.order(Order::Reconfigure(Box::new(new)));
    assert_eq!(cluster.lease().voters(), 4);
}

#[test]
fn who_has_other_voters_is_calm_when_the_others_were_asked_by_them() {
    let mut cluster = Cluster::new(Role::Primary, &["b"], "", "");
    cluster.wait(s(14));
    let new = lease_config(&["b"], "", "").resources.remove(0);
    let voters = Voters::of(&new).digest();
    cluster.order(Order::Reconfigure(Box::new(new)));
    cluster.wait(s(5));
    // The peer has loaded the new configuration too, and replies to the next request, which still uses the previous
    // voter set.
    cluster.peer("b").voters = voters;
    assert!((0..10).any(|_| {
        cluster.wait(s(1));
        cluster.bench.worker.tenure.as_ref().unwrap().routine(cluster.bench.now).is_some()
    }));
    assert_eq!(cluster.asked(Kind::Renew).pop().unwrap().1.voters, voters);
}
