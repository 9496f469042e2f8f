//! Tests of each lease rule that the voter enforces, with three voters and a virtual clock.

use super::*;
use crate::testing::{ms, s};
use alloc::string::ToString;

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn nodes(names: &str) -> Voters {
    Voters::new(names.split_whitespace().map(ToString::to_string))
}

fn abc() -> Voters {
    nodes("a b c")
}

fn voter() -> Voter {
    Voter::new(at(0), abc(), None)
}

fn with(request: VoteRequest, voters: &Voters) -> VoteRequest {
    VoteRequest { voters: voters.digest(), ..request }
}

fn vote(node: &str, epoch: u64, hold: Duration) -> VoteRequest {
    VoteRequest {
        node: node.into(),
        kind: VoteKind::Vote,
        epoch,
        hold,
        round: epoch * 10,
        voters: abc().digest(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_quorum: None,
    }
}

fn renewal(node: &str, epoch: u64, hold: Duration) -> VoteRequest {
    VoteRequest { kind: VoteKind::Renew, ..vote(node, epoch, hold) }
}

fn release(node: &str, epoch: u64) -> Release {
    Release { node: node.into(), epoch, successor: None, reserve: Duration::ZERO, was_held: true }
}

fn record(holder: &str, epoch: u64, hold: Duration) -> VoteRecord {
    VoteRecord {
        holder: holder.into(),
        epoch,
        hold,
        voters: abc(),
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    }
}

/// Sends a request to the voter, and confirms at once that its record is on disk.
fn request_vote(voter: &mut Voter, now: Instant, request: &VoteRequest) -> Result<Option<VoteRecord>, Refusal> {
    let decision = voter.on_request(now, &with(request.clone(), &abc()));
    assert_eq!(decision.reply.round, request.round);
    assert_eq!(decision.reply.highest_epoch, voter.highest_epoch());
    decision.record.iter().for_each(|record| voter.recorded(record));
    match decision.reply.refused {
        None => Ok(decision.record),
        Some(refusal) => {
            assert_eq!(decision.record, None);
            Err(refusal)
        }
    }
}

fn bound(voter: &Voter, now: Instant) -> Option<(&str, u64, Duration)> {
    voter.bound(now).map(|bound| (bound.holder, bound.epoch, bound.left))
}

fn bound_to(holder: &str, left: Duration) -> Refusal {
    Refusal::Bound { holder: holder.into(), left }
}

#[test]
fn free_vote_is_granted_and_bound_from_receipt_for_the_hold_plus_drift() {
    let mut voter = voter();
    assert_eq!(bound(&voter, at(500)), None);
    assert_eq!(request_vote(&mut voter, at(500), &vote("a", 1, s(4))), Ok(Some(record("a", 1, s(4)))));
    assert_eq!(bound(&voter, at(500)), Some(("a", 1, ms(4040))));
    assert_eq!(bound(&voter, at(4539)), Some(("a", 1, ms(1))));
    assert_eq!(bound(&voter, at(4540)), None);
}

#[test]
fn bound_vote_is_refused_to_other_nodes_in_any_epoch() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    for request in [vote("b", 1, s(4)), vote("b", 9, s(4)), renewal("b", 1, s(4))] {
        assert_eq!(request_vote(&mut voter, at(1000), &request), Err(bound_to("a", ms(3040))));
    }
    assert_eq!(voter.highest_epoch(), 1);
    assert_eq!(request_vote(&mut voter, at(4039), &vote("b", 2, s(4))), Err(bound_to("a", ms(1))));
    assert_eq!(request_vote(&mut voter, at(4040), &vote("b", 2, s(4))), Ok(Some(record("b", 2, s(4)))));
}

#[test]
fn epoch_not_above_the_highest_is_refused_and_the_highest_is_reported() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 5, s(4))).unwrap();
    // The vote is free again, but not for an old epoch or for the same one.
    for epoch in [1, 4, 5] {
        assert_eq!(request_vote(&mut voter, at(5000), &vote("b", epoch, s(4))), Err(Refusal::Stale));
        assert_eq!(request_vote(&mut voter, at(5000), &vote("a", epoch, s(4))), Err(Refusal::Stale));
    }
    assert_eq!(voter.highest_epoch(), 5);
    assert_eq!(request_vote(&mut voter, at(5000), &vote("b", 6, s(4))), Ok(Some(record("b", 6, s(4)))));
}

#[test]
fn holder_gets_a_new_epoch_at_once() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    assert_eq!(request_vote(&mut voter, at(1000), &vote("a", 2, s(4))), Ok(Some(record("a", 2, s(4)))));
    assert_eq!(bound(&voter, at(1000)), Some(("a", 2, ms(4040))));
    assert_eq!(request_vote(&mut voter, at(1000), &renewal("a", 1, s(4))), Err(Refusal::Stale));
}

#[test]
fn renewal_binds_again_without_a_write() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    assert_eq!(request_vote(&mut voter, at(3000), &renewal("a", 1, s(4))), Ok(None));
    assert_eq!(bound(&voter, at(3000)), Some(("a", 1, ms(4040))));
}

#[test]
fn hold_never_grows_within_an_epoch() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    assert_eq!(request_vote(&mut voter, at(1000), &renewal("a", 1, s(9))), Ok(None));
    assert_eq!(bound(&voter, at(1000)), Some(("a", 1, ms(4040))));
    // Returning to the original hold after a shorter one would be growth too.
    request_vote(&mut voter, at(4000), &renewal("a", 1, s(2))).unwrap();
    request_vote(&mut voter, at(5000), &renewal("a", 1, s(4))).unwrap();
    assert_eq!(bound(&voter, at(5000)), Some(("a", 1, ms(2020))));
}

#[test]
fn shorter_renewal_does_not_shorten_the_vote() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    request_vote(&mut voter, at(1000), &renewal("a", 1, s(1))).unwrap();
    assert_eq!(bound(&voter, at(1000)), Some(("a", 1, ms(3040))));
}

#[test]
fn new_epoch_with_a_shorter_hold_does_not_shorten_the_vote_even_after_restart() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(10))).unwrap();
    let written = request_vote(&mut voter, at(1000), &vote("a", 2, s(2))).unwrap().unwrap();
    assert_eq!(bound(&voter, at(1000)), Some(("a", 2, ms(9100))));
    let again = Voter::new(at(1000), abc(), Some(written));
    assert!(again.bound(at(1000 + 9099)).is_some());
}

#[test]
fn holder_that_won_without_this_voter_gets_its_vote_by_renewing() {
    let mut voter = voter();
    assert_eq!(request_vote(&mut voter, at(0), &renewal("a", 3, s(4))), Ok(Some(record("a", 3, s(4)))));
    assert_eq!(bound(&voter, at(0)), Some(("a", 3, ms(4040))));
}

#[test]
fn renewal_of_a_superseded_epoch_is_stale() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("b", 4, s(4))).unwrap();
    assert_eq!(request_vote(&mut voter, at(5000), &renewal("a", 3, s(4))), Err(Refusal::Stale));
}

#[test]
fn release_by_the_holder_frees_the_vote_at_once_and_is_recorded() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    assert_eq!(voter.on_release(at(10), &release("a", 1)), Some(record("a", 1, Duration::ZERO)));
    assert_eq!(bound(&voter, at(10)), None);
    assert_eq!(request_vote(&mut voter, at(10), &vote("b", 2, s(4))), Ok(Some(record("b", 2, s(4)))));
}

#[test]
fn release_from_another_node_or_of_an_older_epoch_is_ignored() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 2, s(4))).unwrap();
    assert_eq!(voter.on_release(at(10), &release("b", 9)), None);
    assert_eq!(voter.on_release(at(10), &release("a", 1)), None);
    assert_eq!(bound(&voter, at(10)), Some(("a", 2, ms(4030))));
}

#[test]
fn relayed_release_frees_the_vote_only_for_its_exact_epoch() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 2, s(4))).unwrap();
    // Forwarded releases of an old lease from before a quorum lost its records, of an earlier lease, and of another
    // node.
    for (node, epoch) in [("a", 15), ("a", 1), ("b", 2)] {
        assert_eq!(voter.on_relayed_release(at(10), node, epoch), None);
        assert_eq!(bound(&voter, at(10)), Some(("a", 2, ms(4030))));
    }
    // The voter has not remembered those releases either.
    assert_eq!(request_vote(&mut voter, at(20), &vote("a", 3, s(4))), Ok(Some(record("a", 3, s(4)))));
    assert_eq!(voter.on_relayed_release(at(30), "a", 3), Some(record("a", 3, Duration::ZERO)));
    assert_eq!(bound(&voter, at(30)), None);
}

#[test]
fn new_voter_set_is_reported_active_once_its_quorum_supports_the_lease() {
    let (abcd, s4) = (Voters::new(["a", "b", "c", "d"].map(String::from)), s(4));
    let asks = |voter: &mut Voter, now, request: VoteRequest| {
        let decision = voter.on_request(now, &with(request, &abcd));
        assert_eq!(decision.reply.refused, None);
        decision.record.iter().chain(&decision.deferred_record).for_each(|record| voter.recorded(record));
        voter.unrecorded(now).iter().for_each(|record| voter.recorded(record));
    };
    let changed = || {
        let mut voter = Voter::new(at(0), abc(), None);
        self::request_vote(&mut voter, at(0), &vote("a", 1, s4)).unwrap();
        voter.reconfigure(at(1000), abcd.clone());
        assert_eq!(voter.active_digest(), abc().digest());
        // The renewed lease may still rest only on `a` and this node, which are not a quorum of the new set.
        asks(&mut voter, at(1000), renewal("a", 1, s4));
        assert_eq!((voter.voters(), voter.active_digest()), (&abcd, 0));
        voter
    };
    let mut voter = changed();
    asks(&mut voter, at(2000), VoteRequest { has_quorum: Some(true), ..renewal("a", 1, s4) });
    assert_eq!(voter.active_digest(), abcd.digest());
    // If the request does not state this, the set counts as active after the hold.
    let mut voter = changed();
    asks(&mut voter, at(5000), renewal("a", 1, s4));
    assert_eq!((voter.active_digest(), voter.next_deadline()), (0, Some(at(5040))));
    voter.on_timer(at(5040));
    assert_eq!(voter.active_digest(), abcd.digest());
    // With two nodes, one holds the lease alone while the other is off.
    asks(&mut voter, at(6000), VoteRequest { has_quorum: Some(false), ..renewal("a", 1, s4) });
    assert_eq!(voter.active_digest(), 0);
    // A restart does not make the set count as active either.
    let mut voter = Voter::new(at(0), abcd.clone(), Some(VoteRecord { voters: abcd.clone(), ..record("a", 1, s4) }));
    assert_eq!(voter.active_digest(), 0);
    voter.on_release(at(10), &release("a", 1));
    assert_eq!(voter.active_digest(), abcd.digest());
}

#[test]
fn voter_learns_the_epoch_of_a_lease_won_without_it() {
    // With two nodes, the other one has won a lease while this one was absent.
    let away = || Voter::new(at(0), abc(), Some(record("a", 5, s(4))));
    let mut voter = away();
    assert!(matches!(request_vote(&mut voter, at(10), &renewal("b", 8, s(4))), Err(Refusal::Bound { .. })));
    assert_eq!(voter.highest_epoch(), 8);
    let mut voter = away();
    assert_eq!(voter.on_release(at(10), &release("b", 8)), None);
    assert_eq!(voter.highest_epoch(), 8);
    // The epoch of a candidate is not adopted, because it may have won nothing.
    assert!(matches!(request_vote(&mut voter, at(20), &vote("b", 12, s(4))), Err(Refusal::Bound { .. })));
    assert_eq!(voter.on_release(at(30), &Release { was_held: false, ..release("b", 12) }), None);
    assert_eq!(voter.highest_epoch(), 8);
}

#[test]
fn request_that_arrives_after_its_release_is_refused() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    voter.on_release(at(10), &release("a", 1));
    assert_eq!(request_vote(&mut voter, at(20), &renewal("a", 1, s(4))), Err(Refusal::Stale));
    // A candidate's release may overtake its request.
    voter.on_release(at(30), &release("a", 2));
    assert_eq!(request_vote(&mut voter, at(40), &vote("a", 2, s(4))), Err(Refusal::Stale));
    assert_eq!(request_vote(&mut voter, at(40), &vote("a", 3, s(4))), Ok(Some(record("a", 3, s(4)))));
}

#[test]
fn released_vote_is_briefly_reserved_for_the_successor() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    let handover = Release { successor: Some("c".into()), reserve: s(2), ..release("a", 1) };
    voter.on_release(at(1000), &handover);
    let mut late = voter.clone();
    let reserved = Refusal::Reserved { successor: "c".into(), left: ms(1500) };
    assert_eq!(request_vote(&mut voter, at(1500), &vote("b", 2, s(4))), Err(reserved));
    assert_eq!(request_vote(&mut voter, at(1500), &vote("c", 2, s(4))), Ok(Some(record("c", 2, s(4)))));
    assert_eq!(request_vote(&mut late, at(3000), &vote("b", 2, s(4))), Ok(Some(record("b", 2, s(4)))));
}

#[test]
fn successor_that_is_not_a_voter_gets_no_reservation() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    voter.on_release(at(0), &Release { successor: Some("x".into()), reserve: s(2), ..release("a", 1) });
    assert!(request_vote(&mut voter, at(1), &vote("b", 2, s(4))).is_ok());
}

#[test]
fn recorded_vote_is_bound_for_a_full_hold_after_restart() {
    let mut voter = Voter::new(at(7000), abc(), Some(record("a", 3, s(4))));
    assert_eq!(bound(&voter, at(7000)), Some(("a", 3, ms(4040))));
    assert_eq!(request_vote(&mut voter, at(11_039), &vote("b", 4, s(4))), Err(bound_to("a", ms(1))));
    assert_eq!(request_vote(&mut voter, at(11_040), &vote("b", 3, s(4))), Err(Refusal::Stale));
    assert!(request_vote(&mut voter, at(11_040), &vote("b", 4, s(4))).is_ok());
}

#[test]
fn holder_renews_without_a_write_after_the_voter_restarts() {
    let mut voter = Voter::new(at(0), abc(), Some(record("a", 3, s(4))));
    assert_eq!(request_vote(&mut voter, at(1000), &renewal("a", 3, s(4))), Ok(None));
    assert_eq!(bound(&voter, at(1000)), Some(("a", 3, ms(4040))));
}

#[test]
fn recorded_release_leaves_the_vote_free_but_keeps_its_epoch() {
    let mut voter = Voter::new(at(0), abc(), Some(record("a", 3, Duration::ZERO)));
    assert_eq!(bound(&voter, at(0)), None);
    assert_eq!(request_vote(&mut voter, at(0), &vote("b", 3, s(4))), Err(Refusal::Stale));
    assert!(request_vote(&mut voter, at(0), &vote("b", 4, s(4))).is_ok());
}

#[test]
fn voter_known_to_have_no_promises_votes_at_once() {
    assert!(request_vote(&mut voter(), at(0), &vote("b", 1, s(4))).is_ok());
}

#[test]
fn voter_with_a_lost_record_waits_for_the_longer_hold_of_the_candidate() {
    let mut voter = Voter::new_or_lost(at(0), abc(), s(4));
    assert_eq!(
        request_vote(&mut voter, at(5000), &vote("b", 9, s(10))),
        Err(Refusal::UnsureOfRecord { left: ms(5100) })
    );
    assert!(request_vote(&mut voter, at(10_100), &vote("b", 10, s(10))).is_ok());
}

#[test]
fn voter_with_an_unreadable_record_waits_a_full_hold() {
    let mut voter = Voter::without_record(at(1000), abc(), s(4));
    for request in [vote("a", 9, s(4)), bootstrap("a", 1, s(4))] {
        assert_eq!(request_vote(&mut voter, at(2000), &request), Err(Refusal::UnsureOfRecord { left: ms(3040) }));
    }
    assert_eq!(bound(&voter, at(2000)), None);
    assert!(request_vote(&mut voter, at(5040), &vote("b", 9, s(4))).is_ok());
}

fn bootstrap(node: &str, epoch: u64, hold: Duration) -> VoteRequest {
    VoteRequest { kind: VoteKind::Bootstrap, ..vote(node, epoch, hold) }
}

#[test]
fn voter_without_a_record_waits_a_full_hold_unless_the_cluster_is_new() {
    let mut voter = Voter::new_or_lost(at(0), abc(), s(4));
    assert_eq!(request_vote(&mut voter, at(1000), &vote("a", 1, s(4))), Err(Refusal::NeverVoted { left: ms(3040) }));
    assert_eq!(
        (voter.next_deadline(), voter.unrecorded(at(1000))),
        (Some(at(4040)), None),
        "the wait begins again after a restart"
    );
    assert_eq!(request_vote(&mut voter.clone(), at(1001), &bootstrap("a", 2, s(4))), Ok(Some(record("a", 2, s(4)))));
    voter.on_timer(at(4040));
    assert_eq!((voter.next_deadline(), voter.voters()), (None, &abc()));
    assert!(request_vote(&mut voter, at(4040), &vote("b", 1, s(4))).is_ok());
}

#[test]
fn waiting_voter_still_grants_renewals() {
    let mut voter = Voter::new_or_lost(at(0), abc(), s(4));
    assert_eq!(request_vote(&mut voter, at(1000), &renewal("a", 7, s(4))), Ok(Some(record("a", 7, s(4)))));
    assert_eq!(request_vote(&mut voter, at(1000), &vote("b", 8, s(4))), Err(bound_to("a", ms(4040))));
    // After a release, other nodes still have to wait for the rest of the hold.
    voter.on_release(at(2000), &release("a", 7));
    assert_eq!(request_vote(&mut voter, at(2000), &vote("b", 8, s(4))), Err(Refusal::NeverVoted { left: ms(2040) }));
}

#[test]
fn outdated_record_makes_the_voter_wait_a_hold_from_its_start() {
    let old = || Voter::new(at(0), abc(), Some(record("a", 5, Duration::ZERO))).in_doubt(at(0), s(4));
    let mut voter = old();
    assert_eq!(
        request_vote(&mut voter, at(1000), &vote("b", 8, s(4))),
        Err(Refusal::UnsureOfRecord { left: ms(3040) })
    );
    assert_eq!(request_vote(&mut voter, at(4039), &vote("b", 6, s(4))), Err(Refusal::UnsureOfRecord { left: ms(1) }));
    assert!(request_vote(&mut voter, at(4040), &vote("b", 9, s(4))).is_ok());
    assert!(request_vote(&mut old(), at(1000), &vote("b", 6, s(4))).is_ok(), "nobody knows more than it does");
    assert!(request_vote(&mut old(), at(4040), &vote("b", 8, s(4))).is_ok(), "that is long ago");
}

#[test]
fn outdated_record_causes_no_wait_with_two_nodes_until_a_third_is_added() {
    let two = nodes("a b");
    let back = || {
        let record = VoteRecord { voters: nodes("a b"), ..record("a", 5, Duration::ZERO) };
        Voter::new(at(0), nodes("a b"), Some(record)).in_doubt(at(0), s(4))
    };
    let refused =
        |voter: &mut Voter, now, request, voters: &Voters| voter.on_request(now, &with(request, voters)).reply.refused;
    assert_eq!(refused(&mut back(), at(1000), vote("b", 8, s(4)), &two), None);
    // The third node is added while a forgotten promise to `b` could still be binding.
    let mut voter = back();
    assert_eq!(refused(&mut voter, at(1000), vote("a", 8, s(4)), &two), None);
    voter.on_release(at(1001), &Release { was_held: false, ..release("a", 8) });
    voter.reconfigure(at(1002), abc());
    assert_eq!(
        refused(&mut voter, at(1003), vote("c", 9, s(4)), &abc()),
        Some(Refusal::UnsureOfRecord { left: ms(3037) })
    );
}

#[test]
fn retry_after_a_refusal_does_not_make_the_record_look_outdated() {
    let mut voter = Voter::new(at(0), abc(), Some(record("a", 5, s(4)))).in_doubt(at(0), s(4));
    assert!(matches!(request_vote(&mut voter, at(1000), &vote("b", 6, s(4))), Err(Refusal::Bound { .. })));
    voter.on_release(at(1001), &release("a", 5));
    assert!(request_vote(&mut voter, at(1002), &vote("b", 7, s(4))).is_ok());
    // A candidate that knows of a later epoch does cause the wait, even if it was refused before.
    let mut voter = Voter::new(at(0), abc(), Some(record("a", 5, s(4)))).in_doubt(at(0), s(4));
    assert!(request_vote(&mut voter, at(1000), &vote("b", 8, s(4))).is_err());
    voter.on_release(at(1001), &release("a", 5));
    assert!(matches!(request_vote(&mut voter, at(1002), &vote("b", 9, s(4))), Err(Refusal::UnsureOfRecord { .. })));
}

#[test]
fn failed_write_is_retried_with_the_next_renewal() {
    let mut voter = voter();
    let decision = voter.on_request(at(0), &with(vote("a", 1, s(4)), &abc()));
    let written = decision.record.unwrap();
    // The write has failed. The voter is bound anyway, but has not sent a grant.
    let decision = voter.on_request(at(4040), &with(renewal("a", 1, s(4)), &abc()));
    assert_eq!(decision.record, Some(written.clone()));
    let decision = voter.on_request(at(4050), &with(renewal("a", 1, s(4)), &abc()));
    assert_eq!(decision.record, Some(written.clone()));
    voter.recorded(&written);
    assert_eq!(voter.on_request(at(4060), &with(renewal("a", 1, s(4)), &abc())).record, None);
}

#[test]
fn record_of_an_earlier_lease_does_not_cover_a_later_one() {
    let mut voter = voter();
    let first = voter.on_request(at(0), &with(vote("a", 1, s(4)), &abc())).record.unwrap();
    voter.on_request(at(10), &with(vote("a", 2, s(4)), &abc()));
    voter.recorded(&first);
    assert_eq!(voter.on_request(at(20), &with(renewal("a", 2, s(4)), &abc())).record, Some(record("a", 2, s(4))));
}

#[test]
fn candidate_with_another_voter_set_is_refused_and_sent_the_active_set() {
    let mut voter = voter();
    let decision = voter.on_request(at(0), &with(vote("a", 1, s(4)), &nodes("a b")));
    assert_eq!(decision.reply.refused, Some(Refusal::OtherVoters { ours: abc() }));
    assert_eq!((decision.record, voter.highest_epoch()), (None, 0));
    // A waiting voter reports the mismatch too, because waiting would not fix it.
    let decision = Voter::new_or_lost(at(0), abc(), s(4)).on_request(at(0), &with(vote("a", 1, s(4)), &nodes("a b")));
    assert_eq!(decision.reply.refused, Some(Refusal::OtherVoters { ours: abc() }));
    assert_eq!(abc().difference(&nodes("a b d")), ["c", "d"]);
}

#[test]
fn new_voter_set_becomes_active_when_the_vote_is_free() {
    let mut voter = voter();
    voter.reconfigure(at(0), nodes("a b c d"));
    assert_eq!((voter.voters(), voter.pending()), (&nodes("a b c d"), None));
    voter.on_request(at(0), &with(vote("a", 1, s(4)), &nodes("a b c d")));
    voter.reconfigure(at(1000), abc());
    assert_eq!((voter.voters(), voter.pending()), (&nodes("a b c d"), Some(&abc())));
    let decision = voter.on_request(at(4040), &with(vote("b", 2, s(4)), &abc()));
    assert_eq!((decision.reply.refused, voter.pending()), (None, None));
}

#[test]
fn new_voter_set_becomes_active_with_the_holders_renewal() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    voter.reconfigure(at(10), nodes("a b"));
    // Until the holder switches, it renews with the old set.
    assert_eq!(request_vote(&mut voter, at(20), &renewal("a", 1, s(4))), Ok(None));
    let decision = voter.on_request(at(30), &with(renewal("a", 1, s(4)), &nodes("a b")));
    assert_eq!((decision.reply.refused, voter.voters(), voter.pending()), (None, &nodes("a b"), None));
}

#[test]
fn reload_that_reverts_the_change_leaves_no_pending_set() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    voter.reconfigure(at(10), nodes("a b"));
    voter.reconfigure(at(20), abc());
    assert_eq!(voter.pending(), None);
}

#[test]
fn fencing_frees_the_vote_at_once_but_not_that_of_a_later_lease() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 2, s(4))).unwrap();
    assert_eq!(voter.on_fenced(at(10), "a", 1), None);
    assert_eq!(voter.on_fenced(at(10), "b", 2), None);
    assert!(voter.bound(at(10)).is_some());
    assert_eq!(voter.on_fenced(at(10), "a", 2), Some(record("a", 2, Duration::ZERO)));
    assert_eq!(request_vote(&mut voter, at(10), &vote("b", 3, s(4))), Ok(Some(record("b", 3, s(4)))));
}

#[test]
fn recorded_voter_set_stays_active_after_restart_until_the_step_is_taken() {
    let mut voter = Voter::new(at(0), nodes("a b c d"), Some(record("a", 5, s(4))));
    assert_eq!((voter.voters(), voter.configured(), voter.accepted()), (&abc(), &nodes("a b c d"), &abc()));
    let decision = voter.on_request(at(10), &with(renewal("a", 5, s(4)), &nodes("a b c d")));
    assert_eq!(decision.reply.refused, Some(Refusal::OtherVoters { ours: abc() }), "not even for the holder");
    let decision = voter.on_request(at(20), &with(renewal("a", 5, s(4)), &abc()));
    assert_eq!(decision.reply.refused, None);
    voter.activate_step(at(30), nodes("a b c d"));
    assert_eq!(voter.voters(), &abc(), "the vote is bound");
    assert!(voter.on_release(at(40), &release("a", 5)).is_some());
    assert_eq!((voter.voters(), voter.unproven()), (&abc(), Some(&nodes("a b c d"))));
    voter.activate_step(at(50), nodes("a b c d"));
    assert_eq!((voter.voters(), voter.unproven(), voter.active_digest()), (&nodes("a b c d"), None, 0));
    let record = voter.unrecorded(at(50)).unwrap();
    assert_eq!((&record.voters, record.epoch, record.hold), (&nodes("a b c d"), 5, Duration::ZERO));
    voter.recorded(&record);
    assert_eq!((voter.unrecorded(at(50)), voter.active_digest()), (None, nodes("a b c d").digest()));
}

#[test]
fn adopted_epoch_survives_a_restart_and_leaves_the_vote_bound() {
    let mut voter = Voter::new(at(0), nodes("a b c d"), Some(record("a", 5, s(4))));
    voter.observe_epoch(9);
    let decision = voter.on_request(at(10), &with(renewal("a", 5, s(4)), &abc()));
    assert_eq!((decision.reply.refused, decision.record), (None, None), "the holder goes on");
    voter.reconfigure(at(20), abc());
    voter.reconfigure(at(30), nodes("a b c d"));
    let decision = voter.on_request(at(40), &with(renewal("a", 5, s(4)), &nodes("a b c d")));
    assert_eq!(decision.reply.refused, None);
    let found = voter.unrecorded(at(40)).unwrap();
    assert_eq!((found.epoch, &found.voters, found.hold), (9, &nodes("a b c d"), s(4)));
    let mut later = Voter::new(at(50), nodes("a b c d"), Some(found));
    assert_eq!(later.bound(at(50)).map(|bound| bound.holder.to_string()), Some("a".to_string()));
    let late = later.on_request(at(60), &with(renewal("a", 5, s(4)), &nodes("a b c d")));
    assert_eq!(late.reply.refused, Some(Refusal::Stale));
}

#[test]
fn voter_with_a_lost_record_has_no_active_set_until_it_has_waited() {
    let mut voter = Voter::without_record(at(0), abc(), s(4));
    voter.on_request(at(4_039), &vote("b", 6, s(4)));
    assert_eq!((voter.voters(), voter.unrecorded(at(4_039))), (&Voters::default(), None));
    voter.on_request(at(4_040), &vote("b", 6, s(4)));
    assert_eq!(voter.voters(), &abc());
    assert_eq!(
        Voter::new(at(0), abc(), Some(record("a", 5, Duration::ZERO))).on_release(at(10), &release("a", 5)),
        None
    );
}

fn pinned(request: VoteRequest) -> VoteRequest {
    VoteRequest { pinned: true, ..request }
}

fn pinned_to(holder: &str) -> Refusal {
    Refusal::Pinned { holder: holder.into() }
}

#[test]
fn pinned_vote_never_expires_and_is_recorded_before_the_reply() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    let decision = voter.on_request(at(1000), &pinned(renewal("a", 1, s(4))));
    assert!(decision.reply.pinned);
    assert_eq!(decision.record, Some(VoteRecord { pinned: true, ..record("a", 1, s(4)) }));
    // Each renewal returns the record again until it is on disk.
    assert!(voter.on_request(at(2000), &pinned(renewal("a", 1, s(4)))).record.is_some());
    voter.recorded(&record("a", 1, s(4)));
    assert!(voter.on_request(at(2001), &pinned(renewal("a", 1, s(4)))).record.is_some(), "that was the one before");
    voter.recorded(&VoteRecord { pinned: true, ..record("a", 1, s(4)) });
    assert_eq!(request_vote(&mut voter, at(3000), &pinned(renewal("a", 1, s(4)))), Ok(None));
    for later in [at(8000), at(1_000_000_000)] {
        assert!(voter.bound(later).unwrap().pinned);
        assert_eq!(request_vote(&mut voter, later, &vote("b", 2, s(4))), Err(pinned_to("a")));
    }
}

#[test]
fn unpinned_vote_stays_bound_for_a_hold_from_that_request() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &pinned(vote("a", 1, s(4)))).unwrap();
    let decision = voter.on_request(at(100_000), &renewal("a", 1, s(4)));
    assert!(!decision.reply.pinned);
    assert_eq!(
        (decision.record, decision.deferred_record),
        (None, Some(record("a", 1, s(4)))),
        "nobody waits for this record"
    );
    assert_eq!(bound(&voter, at(100_000)), Some(("a", 1, ms(4040))));
    assert_eq!(request_vote(&mut voter, at(104_039), &vote("b", 2, s(4))), Err(bound_to("a", ms(1))));
    assert!(request_vote(&mut voter, at(104_040), &vote("b", 2, s(4))).is_ok());
}

#[test]
fn promise_made_before_a_pin_still_holds_after_it() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(40))).unwrap();
    request_vote(&mut voter, at(1000), &pinned(renewal("a", 1, s(40)))).unwrap();
    request_vote(&mut voter, at(2000), &vote("a", 2, s(4))).unwrap();
    assert_eq!(bound(&voter, at(2000)), Some(("a", 2, ms(1000 + 40_400 - 2000))));
}

#[test]
fn pinned_vote_is_freed_by_a_release_or_by_fencing() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &pinned(vote("a", 3, s(4)))).unwrap();
    assert_eq!(voter.on_release(at(9000), &release("b", 1)), None);
    assert_eq!(voter.on_release(at(9000), &release("a", 2)), None, "an earlier lease");
    assert_eq!(voter.on_release(at(9000), &release("a", 3)), Some(record("a", 3, s(0))));
    request_vote(&mut voter, at(9001), &pinned(vote("b", 4, s(4)))).unwrap();
    assert!(voter.on_fenced(at(90_000), "b", 4).is_some());
    assert!(request_vote(&mut voter, at(90_000), &vote("c", 5, s(4))).is_ok());
}

#[test]
fn voter_with_a_lost_record_refuses_during_a_pause_and_waits_a_hold_after_it() {
    let mut voter = Voter::without_record(at(0), abc(), s(4));
    voter.set_paused(at(0), true, s(4));
    for later in [at(4_040), at(1_000_000)] {
        assert_eq!(
            request_vote(&mut voter, later, &vote("b", 2, s(4))),
            Err(Refusal::UnsureOfRecord { left: ms(4_040) })
        );
    }
    voter.set_paused(at(1_000_000), false, s(4));
    assert_eq!(
        request_vote(&mut voter, at(1_004_039), &vote("b", 2, s(4))),
        Err(Refusal::UnsureOfRecord { left: ms(1) })
    );
    assert!(request_vote(&mut voter, at(1_004_040), &vote("b", 2, s(4))).is_ok());
    // A voter that knows its promises does not wait during a pause.
    voter.set_paused(at(1_005_000), true, s(4));
    assert!(request_vote(&mut voter, at(1_010_000), &vote("c", 3, s(4))).is_ok());
}

#[test]
fn recorded_pin_survives_a_restart() {
    let found = VoteRecord { pinned: true, ..record("a", 3, s(4)) };
    let mut voter = Voter::new(at(0), abc(), Some(found));
    assert_eq!(request_vote(&mut voter, at(1_000_000), &vote("b", 4, s(4))), Err(pinned_to("a")));
    assert!(request_vote(&mut voter, at(1_000_000), &vote("a", 4, s(4))).is_ok());
    assert_eq!(bound(&voter, at(1_000_000)), Some(("a", 4, ms(4040))));
}

/// A request for a pin with a time limit, as in a timed pause.
fn timed_pin(request: VoteRequest, span: Duration) -> VoteRequest {
    VoteRequest { pinned_for: Some(span), ..pinned(request) }
}

#[test]
fn timed_pin_expires_one_hold_after_the_pause_with_drift_on_both() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    let first = request_vote(&mut voter, at(1000), &timed_pin(renewal("a", 1, s(4)), s(96))).unwrap();
    // The record has one hold more than needed, so that the next renewals need no write.
    assert_eq!(first, Some(VoteRecord { pinned: true, pinned_for: Some(s(100)), ..record("a", 1, s(4)) }));
    assert_eq!(request_vote(&mut voter, at(2010), &timed_pin(renewal("a", 1, s(4)), s(95))), Ok(None));
    assert!(!voter.bound(at(2010)).unwrap().pinned, "it has an end");
    assert_eq!(
        request_vote(&mut voter, at(50_000), &vote("b", 2, s(4))),
        Err(bound_to("a", ms(2010 + 99_990 - 50_000)))
    );
    assert!(request_vote(&mut voter.clone(), at(2010 + 99_990), &vote("b", 2, s(4))).is_ok());
    // After a restart the vote stays bound at least as long.
    let found = Voter::new(at(10_000), abc(), first);
    assert_eq!(bound(&found, at(10_000)), Some(("a", 1, ms(105_040))));
}

#[test]
fn timed_pin_that_ends_early_stays_bound_for_one_hold() {
    let mut voter = voter();
    let first = request_vote(&mut voter, at(0), &timed_pin(vote("a", 1, s(4)), s(7200))).unwrap();
    for mut voter in [voter, Voter::new(at(0), abc(), first)] {
        let decision = voter.on_request(at(1000), &renewal("a", 1, s(4)));
        assert_eq!((decision.record, decision.deferred_record), (None, Some(record("a", 1, s(4)))));
        assert_eq!(request_vote(&mut voter, at(1000), &vote("b", 2, s(4))), Err(bound_to("a", ms(4040))));
    }
}

#[test]
fn longer_or_unlimited_pin_is_recorded_before_the_reply() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &timed_pin(vote("a", 1, s(4)), s(10))).unwrap();
    let longer = request_vote(&mut voter, at(1), &timed_pin(renewal("a", 1, s(4)), s(60))).unwrap();
    assert_eq!(longer.and_then(|record| record.pinned_for), Some(s(64)));
    let unlimited = Some(VoteRecord { pinned: true, ..record("a", 1, s(4)) });
    assert_eq!(request_vote(&mut voter, at(2), &pinned(renewal("a", 1, s(4)))), Ok(unlimited));
    assert_eq!(request_vote(&mut voter, at(1_000_000), &vote("b", 2, s(4))), Err(pinned_to("a")));
    // A holder that returns during the pause turns the unlimited pin into a timed one again.
    let decision = voter.on_request(at(1_000_000), &timed_pin(renewal("a", 1, s(4)), s(10)));
    assert_eq!((decision.record, decision.deferred_record.and_then(|record| record.pinned_for)), (None, Some(s(14))));
}

#[test]
fn voter_distinguishes_a_holder_from_a_candidate() {
    let mut voter = voter();
    request_vote(&mut voter, at(0), &vote("a", 1, s(4))).unwrap();
    assert!(!voter.bound(at(1)).unwrap().is_renewed);
    request_vote(&mut voter, at(1), &renewal("a", 1, s(4))).unwrap();
    assert!(voter.bound(at(1)).unwrap().is_renewed);
}

#[test]
fn returning_node_votes_for_itself_and_after_the_missed_release_for_others() {
    let back = |hold| Voter::new(at(0), abc(), Some(record("a", 5, hold))).in_doubt(at(0), s(4));
    assert!(request_vote(&mut back(s(4)), at(1000), &vote("a", 8, s(4))).is_ok());
    let mut voter = back(Duration::ZERO);
    voter.on_release(at(1000), &release("b", 7));
    assert!(request_vote(&mut voter, at(1001), &vote("c", 8, s(4))).is_ok());
}
