//! Tests of when a candidate requests votes, and what it does if it gets none.

use super::*;

#[test]
fn a_candidate_asks_only_with_a_majority_in_reach() {
    let mut cluster = standing("", "", &[], |_| {});
    cluster.wait(s(2));
    assert!(cluster.asked(Kind::Vote).is_empty());
    assert_eq!(
        cluster.bench.tenure().waits(cluster.bench.now).as_deref(),
        Some("waiting for votes: 1 of 3 nodes in reach, needs 2")
    );
    cluster.peer("c").is_up = true;
    cluster.wait(s(1));
    assert_eq!(cluster.asked(Kind::Vote).len(), 1);
    assert_eq!(cluster.bench.tenure().won().unwrap().epoch, 1);
}

#[test]
fn a_candidate_asks_for_more_than_its_own_node_has_voted_for() {
    for role in [Role::Secondary, Role::Primary] {
        let mut cluster = Cluster::new(role, &[], "", "");
        cluster.wait(s(1));
        cluster.take();
        cluster.order(Order::Stand { highest: 6, released: false, given_back: None });
        cluster.peer("b").is_up = true;
        cluster.wait(s(1));
        let asked: Vec<u64> = cluster.asked(Kind::Vote).iter().map(|(_, ask)| ask.epoch).collect();
        assert_eq!(asked, [7], "{role}");
    }
}

#[test]
fn a_candidate_whose_reasons_are_not_heard_again_stands_down() {
    let mut cluster = standing("", "", &[], |_| {});
    cluster.wait(s(4));
    cluster.peer("b").is_up = true;
    cluster.wait(s(3));
    assert!(cluster.asked(Kind::Vote).is_empty());
    assert_eq!(cluster.bench.tenure().waits(cluster.bench.now), None);
}

#[test]
fn a_candidate_asks_for_no_vote_before_a_majority_is_free() {
    let mut cluster = standing("", "", &["b", "c"], |cluster| {
        cluster.peer("b").refuses = bound("c", ms(1_600));
        cluster.peer("c").refuses = bound("c", s(60));
    });
    // Each reply reports the full remaining time again.
    cluster.wait(s(3));
    assert!(cluster.asked(Kind::Vote).is_empty());
    cluster.order(Order::Stand { highest: 0, released: false, given_back: None });
    cluster.peer("b").refuses = bound("c", ms(400));
    cluster.wait(s(1));
    cluster.peer("b").refuses = None;
    cluster.wait(ms(999));
    let asked = cluster.asked(Kind::Vote);
    let beat = cluster.said("b").into_iter().rfind(|(at, _)| *at < asked[0].0);
    // The candidate has counted the remaining time down since the last reply.
    assert_eq!((asked.len(), asked[0].0 - beat.unwrap().0), (1, ms(400)));
}

#[test]
fn a_lease_that_was_given_back_is_asked_for_whatever_was_heard_of_votes_before() {
    let refuses = |cluster: &mut Cluster| cluster.peer("b").refuses = bound("c", s(60));
    let mut cluster = standing("", "", &["b"], refuses);
    cluster.peer("b").refuses = None;
    cluster.order(Order::Stand { highest: 0, released: true, given_back: None });
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn a_voter_that_has_missed_a_release_hears_of_it_from_the_candidate() {
    let mut cluster = standing("", "", &["b"], |cluster| cluster.peer("b").refuses = bound("c", s(60)));
    let is_passed_on = |(_, said): &(Duration, Said)| match said {
        Said::GivenBack { node, epoch } => (node.as_str(), *epoch) == ("c", 4),
        _ => false,
    };
    // Nothing is forwarded if there is no released lease, or if it is that of another node.
    let over = |node: &str, until| Some(GivenBack { node: node.to_string(), epoch: 4, until });
    let now = cluster.bench.now;
    // A release whose votes have expired is not forwarded either: it could free the vote for a later lease of that
    // node.
    for given_back in [None, over("d", now + s(9)), over("c", now)] {
        cluster.order(Order::Stand { highest: 4, released: true, given_back });
        cluster.wait(ms(20));
        assert!(!cluster.said("b").iter().any(is_passed_on));
    }
    cluster.order(Order::Stand { highest: 4, released: true, given_back: over("c", now + s(9)) });
    cluster.wait(ms(20));
    assert_eq!(cluster.said("b").iter().filter(|said| is_passed_on(said)).count(), 1, "{:?}", cluster.log);
    cluster.peer("b").refuses = None;
    cluster.wait(ms(100));
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn the_best_candidate_is_the_first_when_voters_have_waited() {
    for seed in 1..6 {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let part = LeasePart { seed, ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, Script::GOOD);
        cluster.wait(s(1));
        for node in ["b", "c"] {
            cluster.peer(node).refuses = Some(Refusal::New { left: s(3) });
        }
        cluster.order(Order::Stand { highest: 0, released: false, given_back: None });
        let refused = cluster.bench.now;
        for node in ["b", "c"] {
            cluster.peer(node).refuses = None;
        }
        cluster.take();
        cluster.wait(s(4));
        let asked = cluster.asked(Kind::Vote);
        assert_eq!(asked.first().map(|(at, _)| *at), Some(refused.since(START) + s(3)), "seed {seed}");
    }
}

/// The number of times that `b`, the holder, was asked for its lease.
fn claims(prepare: impl Fn(&mut Cluster)) -> usize {
    let mut cluster = Cluster::new(Role::Primary, &[], "priority 50", "");
    for node in ["b", "c"] {
        cluster.peer(node).is_up = true;
        cluster.peer(node).refuses = bound("b", s(4));
    }
    (cluster.peer("b").role, cluster.peer("b").state) = (Role::Primary, State::Run);
    prepare(&mut cluster);
    cluster.wait(s(3));
    assert!(cluster.asked(Kind::Vote).is_empty());
    cluster.said("b").iter().filter(|(_, said)| *said == Said::Outranks).count()
}

#[test]
fn who_was_told_to_be_primary_asks_the_holder_when_that_alone_is_in_its_way() {
    assert_eq!(claims(|_| {}), 3);
    assert_eq!(claims(|cluster| cluster.peer("b").priority = 50), 3, "an equal one is asked, too");
    assert_eq!(claims(|cluster| cluster.peer("c").refuses = None), 3);
    assert_eq!(claims(|cluster| cluster.peer("c").is_up = false), 3, "the two are a majority");
    let other_file = |cluster: &mut Cluster| cluster.peers.iter_mut().for_each(|peer| peer.voters = 7);
    assert_eq!(claims(other_file), 0, "they would not vote for it");
}

/// Each node had run the resource, and was off when the pause ended.
#[test]
fn two_primaries_that_run_nothing_do_not_wait_for_votes_that_each_has_kept_for_itself() {
    for (state, gives_its_own_back) in [(State::Stopped, true), (State::Run, false)] {
        let mut cluster = Cluster::new(Role::Primary, &[], "", "");
        cluster.refuses = Some(Refusal::Kept { holder: "a".to_string() });
        let b = cluster.peer("b");
        (b.is_up, b.refuses) = (true, Some(Refusal::Kept { holder: "b".to_string() }));
        (b.role, b.state) = (Role::Primary, state);
        cluster.wait(s(3));
        assert_eq!(cluster.count(is_release) > 0, gives_its_own_back, "{state:?}");
    }
}

#[test]
fn a_lost_round_gives_its_votes_back_and_comes_again_when_there_is_hope() {
    let mut cluster = standing("", "", &["b", "c"], |cluster| {
        cluster.peer("b").refuses = reserved("c", s(2));
        cluster.peer("c").refuses = reserved("c", s(2));
    });
    cluster.wait(ms(900));
    assert_eq!(cluster.asked(Kind::Vote).len(), 1);
    let releases =
        cluster.said("b").into_iter().filter(|(_, said)| matches!(said, Said::Release(release) if !release.was_held));
    assert_eq!(releases.count(), 1);
    assert_eq!(cluster.count(is_release), 1);
    cluster.peer("b").refuses = None;
    cluster.wait(s(2));
    let asked = cluster.asked(Kind::Vote);
    assert_eq!(vec_of(asked.clone(), |(_, ask)| ask.epoch), [1, 2]);
    assert!(asked[1].0 - asked[0].0 >= s(2), "{asked:?}");
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn a_round_that_nobody_answers_is_given_up() {
    let cluster = standing("", "", &["b", "c"], |_| {});
    // This candidate wins at once. The next one gets no replies.
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    let mut cluster = standing("priority 50", "", &["b", "c"], |cluster| cluster.peer("b").priority = 1);
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.wait(ms(2_500));
    assert!(cluster.count(is_release) >= 1);
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 0);
}

#[test]
fn better_candidates_ask_first() {
    let mut cluster = standing("priority 50", "", &["b", "c"], |cluster| {
        cluster.peer("b").priority = 1;
        cluster.peer("c").priority = 90;
    });
    assert!(cluster.asked(Kind::Vote).is_empty(), "one is better");
    cluster.wait(ms(62));
    assert!(cluster.asked(Kind::Vote).is_empty());
    cluster.wait(ms(1));
    assert_eq!(cluster.asked(Kind::Vote).len(), 1);
    // A primary or a witness does not count as a better candidate.
    let cluster = standing("priority 50", "", &["b"], |cluster| {
        cluster.peer("b").priority = 1;
        cluster.peer("b").role = Role::Watchdog;
    });
    assert_eq!(cluster.asked(Kind::Vote).len(), 1);
}
