//! Tests of when a candidate requests votes, and what it does if it gets none.

use super::*;

#[test]
fn candidate_requests_votes_only_with_a_reachable_quorum() {
    let mut cluster = campaigning("", "", &[], |_| {});
    cluster.wait(s(2));
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty());
    assert_eq!(
        cluster.bench.machine().why_waiting(cluster.bench.now).as_deref(),
        Some("waiting for votes: 1 of 3 nodes in reach, needs 2")
    );
    cluster.peer("c").is_up = true;
    cluster.wait(s(1));
    assert_eq!(cluster.vote_requests(VoteKind::Vote).len(), 1);
    assert_eq!(cluster.bench.machine().won_lease().unwrap().epoch, 1);
}

#[test]
fn candidate_requests_an_epoch_above_that_of_its_own_voter() {
    for role in [Role::Secondary, Role::Primary] {
        let mut cluster = Cluster::new(role, &[], "", "");
        cluster.wait(s(1));
        cluster.take();
        cluster.order(RoleCall::Campaign { highest: 6, released: false, given_back: None });
        cluster.peer("b").is_up = true;
        cluster.wait(s(1));
        let asked: Vec<u64> = cluster.vote_requests(VoteKind::Vote).iter().map(|(_, request)| request.epoch).collect();
        assert_eq!(asked, [7], "{role}");
    }
}

#[test]
fn campaign_ends_unless_it_is_ordered_again() {
    let mut cluster = campaigning("", "", &[], |_| {});
    cluster.wait(s(4));
    cluster.peer("b").is_up = true;
    cluster.wait(s(3));
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty());
    assert_eq!(cluster.bench.machine().why_waiting(cluster.bench.now), None);
}

#[test]
fn candidate_requests_no_votes_before_a_quorum_is_free() {
    let mut cluster = campaigning("", "", &["b", "c"], |cluster| {
        cluster.peer("b").refuses = bound("c", ms(1_600));
        cluster.peer("c").refuses = bound("c", s(60));
    });
    // Each reply reports the full remaining time again.
    cluster.wait(s(3));
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty());
    cluster.order(RoleCall::Campaign { highest: 0, released: false, given_back: None });
    cluster.peer("b").refuses = bound("c", ms(400));
    cluster.wait(s(1));
    cluster.peer("b").refuses = None;
    cluster.wait(ms(999));
    let asked = cluster.vote_requests(VoteKind::Vote);
    let beat = cluster.sent_to("b").into_iter().rfind(|(at, _)| *at < asked[0].0);
    // The candidate has counted the remaining time down since the last reply.
    assert_eq!((asked.len(), asked[0].0 - beat.unwrap().0), (1, ms(400)));
}

#[test]
fn candidate_requests_votes_after_a_release_despite_earlier_reports() {
    let refuses = |cluster: &mut Cluster| cluster.peer("b").refuses = bound("c", s(60));
    let mut cluster = campaigning("", "", &["b"], refuses);
    cluster.peer("b").refuses = None;
    cluster.order(RoleCall::Campaign { highest: 0, released: true, given_back: None });
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn candidate_forwards_a_release_to_a_voter_that_missed_it() {
    let mut cluster = campaigning("", "", &["b"], |cluster| cluster.peer("b").refuses = bound("c", s(60)));
    let is_relayed = |(_, message): &(Duration, PeerMessage)| match message {
        PeerMessage::RelayedRelease { node, epoch } => (node.as_str(), *epoch) == ("c", 4),
        _ => false,
    };
    // Nothing is forwarded if there is no released lease, or if it is that of another node.
    let over = |node: &str, until| Some(ReleasedLease { node: node.to_string(), epoch: 4, until });
    let now = cluster.bench.now;
    // A release whose votes have expired is not forwarded either: it could free the vote for a later lease of that
    // node.
    for released_lease in [None, over("d", now + s(9)), over("c", now)] {
        cluster.order(RoleCall::Campaign { highest: 4, released: true, given_back: released_lease });
        cluster.wait(ms(20));
        assert!(!cluster.sent_to("b").iter().any(is_relayed));
    }
    cluster.order(RoleCall::Campaign { highest: 4, released: true, given_back: over("c", now + s(9)) });
    cluster.wait(ms(20));
    assert_eq!(cluster.sent_to("b").iter().filter(|message| is_relayed(message)).count(), 1, "{:?}", cluster.log);
    cluster.peer("b").refuses = None;
    cluster.wait(ms(100));
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn best_candidate_retries_without_random_delay_after_voters_have_waited() {
    for seed in 1..6 {
        let resource = lease_config(&["b", "c"], "", "").resources.remove(0);
        let part = LeaseSetup { seed, ..Cluster::part(None) };
        let mut cluster = Cluster::with_part(Role::Secondary, resource, &["b", "c"], part, Script::GOOD);
        cluster.wait(s(1));
        for node in ["b", "c"] {
            cluster.peer(node).refuses = Some(Refusal::NeverVoted { left: s(3) });
        }
        cluster.order(RoleCall::Campaign { highest: 0, released: false, given_back: None });
        let refused = cluster.bench.now;
        for node in ["b", "c"] {
            cluster.peer(node).refuses = None;
        }
        cluster.take();
        cluster.wait(s(4));
        let asked = cluster.vote_requests(VoteKind::Vote);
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
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty());
    cluster.sent_to("b").iter().filter(|(_, message)| *message == PeerMessage::Outranks).count()
}

#[test]
fn primary_asks_the_holder_for_the_lease_if_nothing_else_blocks_it() {
    assert_eq!(claims(|_| {}), 3);
    assert_eq!(claims(|cluster| cluster.peer("b").priority = 50), 3, "an equal one is asked, too");
    assert_eq!(claims(|cluster| cluster.peer("c").refuses = None), 3);
    assert_eq!(claims(|cluster| cluster.peer("c").is_up = false), 3, "the two are a majority");
    let other_voters = |cluster: &mut Cluster| cluster.peers.iter_mut().for_each(|peer| peer.voters = 7);
    assert_eq!(claims(other_voters), 0, "they would not vote for it");
}

/// Each node had run the resource, and was off when the pause ended.
#[test]
fn two_idle_primaries_do_not_deadlock_on_votes_pinned_to_themselves() {
    for (state, releases_own_vote) in [(State::Stopped, true), (State::Run, false)] {
        let mut cluster = Cluster::new(Role::Primary, &[], "", "");
        cluster.refuses = Some(Refusal::Pinned { holder: "a".to_string() });
        let b = cluster.peer("b");
        (b.is_up, b.refuses) = (true, Some(Refusal::Pinned { holder: "b".to_string() }));
        (b.role, b.state) = (Role::Primary, state);
        cluster.wait(s(3));
        assert_eq!(cluster.count(is_release) > 0, releases_own_vote, "{state:?}");
    }
}

#[test]
fn lost_round_releases_its_votes_and_retries_when_votes_may_be_free() {
    let mut cluster = campaigning("", "", &["b", "c"], |cluster| {
        cluster.peer("b").refuses = reserved("c", s(2));
        cluster.peer("c").refuses = reserved("c", s(2));
    });
    cluster.wait(ms(900));
    assert_eq!(cluster.vote_requests(VoteKind::Vote).len(), 1);
    let releases = cluster
        .sent_to("b")
        .into_iter()
        .filter(|(_, message)| matches!(message, PeerMessage::Release(release) if !release.was_held));
    assert_eq!(releases.count(), 1);
    assert_eq!(cluster.count(is_release), 1);
    cluster.peer("b").refuses = None;
    cluster.wait(s(2));
    let asked = cluster.vote_requests(VoteKind::Vote);
    assert_eq!(vec_of(asked.clone(), |(_, request)| request.epoch), [1, 2]);
    assert!(asked[1].0 - asked[0].0 >= s(2), "{asked:?}");
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
}

#[test]
fn votes_that_only_seem_free_are_requested_a_few_times_in_a_heartbeat() {
    let mut cluster = campaigning("", "", &["b"], |cluster| cluster.peer("b").refuses = reserved("c", s(2)));
    for _ in 0..1_000 {
        cluster.order(RoleCall::Campaign { highest: 0, released: true, given_back: None });
        cluster.wait(ms(2));
    }
    let rounds = cluster.vote_requests(VoteKind::Vote).len();
    assert!((8..=24).contains(&rounds), "{rounds}");
    cluster.peer("b").refuses = None;
    cluster.order(RoleCall::Campaign { highest: 0, released: true, given_back: None });
    cluster.wait(ms(250));
    assert!(cluster.bench.machine().won_lease().is_some());
}

#[test]
fn unanswered_round_is_abandoned() {
    let cluster = campaigning("", "", &["b", "c"], |_| {});
    // This candidate wins at once. The next one gets no replies.
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 1);
    let mut cluster = campaigning("priority 50", "", &["b", "c"], |cluster| cluster.peer("b").priority = 1);
    cluster.peer("b").is_mute = true;
    cluster.peer("c").is_mute = true;
    cluster.wait(ms(2_500));
    assert!(cluster.count(is_release) >= 1);
    assert_eq!(cluster.count(|action| matches!(action, Action::Event(Event::LeaseWon { .. }))), 0);
}

#[test]
fn better_candidates_request_votes_first() {
    let mut cluster = campaigning("priority 50", "", &["b", "c"], |cluster| {
        cluster.peer("b").priority = 1;
        cluster.peer("c").priority = 90;
    });
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty(), "one is better");
    cluster.wait(ms(62));
    assert!(cluster.vote_requests(VoteKind::Vote).is_empty());
    cluster.wait(ms(1));
    assert_eq!(cluster.vote_requests(VoteKind::Vote).len(), 1);
    // A primary or a witness does not count as a better candidate.
    let cluster = campaigning("priority 50", "", &["b"], |cluster| {
        cluster.peer("b").priority = 1;
        cluster.peer("b").role = Role::Witness;
    });
    assert_eq!(cluster.vote_requests(VoteKind::Vote).len(), 1);
}
