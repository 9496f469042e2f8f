//! Tests of the claim of node `a` among three voters, on a virtual clock. The lease time is 3 s and the stop budget 1
//! s.

use super::*;
use crate::testing::{ms, s};
use alloc::string::ToString;

const TERMS: LeaseTerms = LeaseTerms::with_stop(Duration::from_secs(3), Duration::from_secs(1));

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

fn nodes(names: &str) -> Voters {
    Voters::new(names.split_whitespace().map(ToString::to_string))
}

fn claim() -> Claim {
    Claim::new("a", nodes("a b c"), TERMS)
}

fn campaign(claim: &mut Claim, now: Instant) -> VoteRequest {
    claim.campaign(now, ["a", "b", "c"].map(String::from))
}

fn granted(request: &VoteRequest) -> VoteReply {
    VoteReply { round: request.round, highest_epoch: request.epoch, refused: None, pinned: request.pinned }
}

fn refused(request: &VoteRequest, highest_epoch: u64, refusal: Refusal) -> VoteReply {
    VoteReply { round: request.round, highest_epoch, refused: Some(refusal), pinned: false }
}

fn bound(left: Duration) -> Refusal {
    Refusal::Bound { holder: "b".into(), left }
}

/// A claim that won at time zero with the votes of `a` and `b`.
fn holder() -> Claim {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    claim.on_reply(at(1), "a", &granted(&request));
    assert_eq!(claim.on_reply(at(2), "b", &granted(&request)), VoteOutcome::Won);
    claim
}

#[test]
fn renewal_states_whether_a_quorum_of_the_voter_set_supports_the_lease() {
    let mut claim = holder();
    assert_eq!(claim.renew(at(1000)).unwrap().has_quorum, Some(true));
    // These two votes are not a quorum of four.
    claim.reconfigure(nodes("a b c d"), TERMS);
    let request = claim.renew(at(2000)).unwrap();
    assert_eq!(request.has_quorum, Some(false));
    ["a", "b", "d"].iter().for_each(|node| _ = claim.on_reply(at(2001), node, &granted(&request)));
    assert_eq!(claim.renew(at(3000)).unwrap().has_quorum, Some(true));
    // An assumed vote does not count here, because it is free when its node returns.
    let mut claim = Claim::new("a", nodes("a b"), TERMS);
    claim.assume_vote_of("b".into());
    let request = campaign(&mut claim, at(0));
    assert_eq!((request.has_quorum, claim.on_reply(at(1), "a", &granted(&request))), (None, VoteOutcome::Won));
    assert_eq!(claim.renew(at(1000)).unwrap().has_quorum, Some(false));
}

#[test]
fn lease_counts_from_the_request_however_late_the_reply() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(1000));
    assert_eq!((request.kind, request.epoch, request.hold), (VoteKind::Vote, 1, s(4)));
    assert!(claim.is_campaigning() && !claim.holds(at(1000)));
    assert_eq!(claim.on_reply(at(2000), "a", &granted(&request)), VoteOutcome::Undecided);
    assert_eq!(claim.on_reply(at(3500), "c", &granted(&request)), VoteOutcome::Won);
    assert_eq!((claim.epoch(), claim.until()), (Some(1), Some(at(4000))));
    assert!(claim.holds(at(3999)) && !claim.holds(at(4000)));
}

#[test]
fn quorum_is_counted_over_all_configured_voters() {
    let mut claim = Claim::new("a", nodes("a b c d"), TERMS);
    // Only two of the four voters are reachable, and both grant their votes.
    let request = claim.campaign(at(0), ["a", "b"].map(String::from));
    claim.on_reply(at(1), "a", &granted(&request));
    assert_eq!(claim.on_reply(at(1), "b", &granted(&request)), VoteOutcome::Lost(None));
    assert!(!claim.holds(at(1)));
}

#[test]
fn one_voter_counts_once() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    for _ in 0..3 {
        assert_eq!(claim.on_reply(at(1), "b", &granted(&request)), VoteOutcome::Undecided);
    }
    assert_eq!(claim.votes(at(1)), 1);
}

#[test]
fn replies_from_unknown_rounds_and_nodes_are_ignored() {
    let mut claim = claim();
    let first = campaign(&mut claim, at(0));
    claim.on_reply(at(1), "b", &granted(&first));
    claim.release(None, Duration::ZERO);
    let second = campaign(&mut claim, at(10));
    let before = claim.clone();
    claim.on_reply(at(11), "b", &granted(&first));
    claim.on_reply(at(11), "c", &granted(&first));
    claim.on_reply(at(11), "x", &granted(&second));
    claim.on_reply(at(11), "c", &VoteReply { round: 99, ..granted(&second) });
    assert_eq!(claim, before);
}

#[test]
fn replies_that_arrive_after_the_lease_time_do_not_win() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    claim.on_reply(at(1), "a", &granted(&request));
    assert_ne!(claim.on_reply(at(3000), "b", &granted(&request)), VoteOutcome::Won);
    assert!(!claim.holds(at(3000)));
}

#[test]
fn renewal_granted_by_a_quorum_extends_the_lease_from_its_request() {
    let mut claim = holder();
    let request = claim.renew(at(1000)).unwrap();
    assert_eq!((request.kind, request.epoch, request.hold), (VoteKind::Renew, 1, s(4)));
    claim.on_reply(at(1100), "a", &granted(&request));
    assert_eq!(claim.until(), Some(at(3000)));
    claim.on_reply(at(1200), "c", &granted(&request));
    assert_eq!(claim.until(), Some(at(4000)));
}

#[test]
fn late_reply_to_an_earlier_round_does_not_shorten_the_lease() {
    let mut claim = holder();
    let (early, late) = (claim.renew(at(1000)).unwrap(), claim.renew(at(2000)).unwrap());
    for request in [late, early] {
        claim.on_reply(at(2100), "a", &granted(&request));
        claim.on_reply(at(2100), "b", &granted(&request));
    }
    assert_eq!(claim.until(), Some(at(5000)));
}

#[test]
fn votes_from_different_rounds_support_the_lease_as_long_as_the_older_one() {
    let mut claim = holder();
    let (first, second) = (claim.renew(at(1000)).unwrap(), claim.renew(at(2000)).unwrap());
    claim.on_reply(at(2100), "c", &granted(&first));
    claim.on_reply(at(2100), "a", &granted(&second));
    assert_eq!(claim.until(), Some(at(4000)));
}

#[test]
fn only_a_holder_renews() {
    let mut claim = claim();
    assert_eq!(claim.renew(at(0)), None);
    campaign(&mut claim, at(0));
    assert_eq!(claim.renew(at(0)), None);
}

#[test]
fn each_campaign_requests_an_epoch_above_all_known_ones() {
    let mut claim = claim();
    claim.observe_epoch(7);
    let request = campaign(&mut claim, at(0));
    assert_eq!(request.epoch, 8);
    claim.on_reply(at(1), "b", &refused(&request, 11, Refusal::Stale));
    assert_eq!(campaign(&mut claim, at(2)).epoch, 12);
}

#[test]
fn maximum_epoch_does_not_panic() {
    let mut claim = holder();
    claim.observe_epoch(u64::MAX);
    claim.reconfigure(nodes("a b c"), LeaseTerms { lease: s(9), ..TERMS });
    assert_eq!(claim.renew(at(1)).unwrap().epoch, u64::MAX);
    claim.force();
    assert_eq!(campaign(&mut claim, at(2)).epoch, u64::MAX);
}

#[test]
fn stale_refusal_makes_the_holder_request_a_higher_epoch() {
    let mut claim = holder();
    let request = claim.renew(at(1000)).unwrap();
    claim.on_reply(at(1001), "c", &refused(&request, 5, Refusal::Stale));
    assert_eq!(claim.epoch(), Some(1));
    let new_epoch_request = claim.renew(at(2000)).unwrap();
    assert_eq!((new_epoch_request.kind, new_epoch_request.epoch), (VoteKind::Vote, 6));
    claim.on_reply(at(2001), "c", &granted(&new_epoch_request));
    assert_eq!((claim.epoch(), claim.until()), (Some(1), Some(at(3000))));
    claim.on_reply(at(2002), "a", &granted(&new_epoch_request));
    assert_eq!((claim.epoch(), claim.until()), (Some(6), Some(at(5000))));
    let next = claim.renew(at(3000)).unwrap();
    assert_eq!((next.kind, next.epoch), (VoteKind::Renew, 6));
    // A late refusal for the old epoch is ignored.
    claim.on_reply(at(3001), "b", &refused(&request, 6, Refusal::Stale));
    assert_eq!(claim.renew(at(3002)).unwrap().kind, VoteKind::Renew);
}

#[test]
fn votes_for_a_higher_epoch_do_not_extend_the_current_one() {
    let mut claim = holder();
    let terms = LeaseTerms::with_stop(s(3), ms(100));
    claim.reconfigure(nodes("a b c"), terms);
    let new_epoch_request = claim.renew(at(1000)).unwrap();
    assert_eq!(
        (new_epoch_request.kind, new_epoch_request.epoch, new_epoch_request.hold),
        (VoteKind::Vote, 2, ms(3100))
    );
    claim.on_reply(at(1001), "c", &granted(&new_epoch_request));
    // `c` is bound only for the short stop budget, while this node still relies on the long one.
    assert_eq!((claim.epoch(), claim.terms(), claim.until()), (Some(1), TERMS, Some(at(3000))));
}

#[test]
fn votes_for_the_current_epoch_do_not_win_a_higher_one() {
    let mut claim = holder();
    claim.reconfigure(nodes("a b c"), LeaseTerms::with_stop(s(1), s(9)));
    let new_epoch_request = claim.renew(at(100)).unwrap();
    claim.on_reply(at(101), "a", &granted(&new_epoch_request));
    assert_eq!((claim.epoch(), claim.terms()), (Some(1), TERMS));
}

#[test]
fn new_terms_take_effect_only_with_a_new_epoch() {
    let mut claim = holder();
    let terms = LeaseTerms::with_stop(s(1), s(9));
    claim.reconfigure(nodes("a b c"), terms);
    let new_epoch_request = claim.renew(at(1000)).unwrap();
    claim.on_reply(at(1001), "a", &granted(&new_epoch_request));
    claim.on_reply(at(1002), "b", &granted(&new_epoch_request));
    // The old lease ran until 3 s, but it was promised with a stop budget of only one second.
    assert_eq!((claim.epoch(), claim.terms(), claim.until()), (Some(2), terms, Some(at(2000))));
}

#[test]
fn terms_changed_during_a_campaign_are_requested_after_it() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    let terms = LeaseTerms::with_stop(s(3), s(9));
    claim.reconfigure(nodes("a b c"), terms);
    claim.on_reply(at(1), "a", &granted(&request));
    assert_eq!(claim.on_reply(at(1), "b", &granted(&request)), VoteOutcome::Won);
    assert_eq!(claim.terms(), TERMS);
    let new_epoch_request = claim.renew(at(100)).unwrap();
    assert_eq!((new_epoch_request.kind, new_epoch_request.hold), (VoteKind::Vote, s(12)));
}

#[test]
fn terms_reverted_during_a_request_are_requested_again() {
    let mut claim = holder();
    claim.reconfigure(nodes("a b c"), LeaseTerms { lease: s(2), ..TERMS });
    let new_epoch_request = claim.renew(at(100)).unwrap();
    claim.reconfigure(nodes("a b c"), TERMS);
    claim.on_reply(at(101), "a", &granted(&new_epoch_request));
    claim.on_reply(at(101), "b", &granted(&new_epoch_request));
    let back = claim.renew(at(200)).unwrap();
    assert_eq!((back.kind, back.hold), (VoteKind::Vote, s(4)));
}

#[test]
fn changing_terms_before_each_reply_does_not_lose_the_lease() {
    let mut claim = holder();
    for second in 1..20 {
        let terms = |lease| LeaseTerms { lease: s(lease), ..TERMS };
        claim.reconfigure(nodes("a b c"), terms(4 + second % 2));
        let request = claim.renew(at(second * 1000)).unwrap();
        claim.reconfigure(nodes("a b c"), terms(5 - second % 2));
        for node in ["a", "b"] {
            claim.on_reply(at(second * 1000 + 40), node, &granted(&request));
        }
        assert!(claim.holds(at(second * 1000 + 2999)), "{second}");
    }
}

#[test]
fn lost_round_reports_when_a_retry_may_succeed() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    assert_eq!(claim.on_reply(at(100), "a", &granted(&request)), VoteOutcome::Undecided);
    assert_eq!(claim.on_reply(at(100), "b", &refused(&request, 1, bound(s(3)))), VoteOutcome::Undecided);
    let outcome = claim.on_reply(at(600), "c", &refused(&request, 1, bound(s(2))));
    // One vote is missing, so retry when the first one is free: two seconds after its refusal.
    assert_eq!(outcome, VoteOutcome::Lost(Some(s(2))));
    assert_eq!(claim.retry_delay(at(1600), 0), Some(s(1)));
}

#[test]
fn with_two_votes_missing_the_retry_waits_for_the_second() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    claim.on_reply(at(0), "a", &refused(&request, 1, bound(s(1))));
    claim.on_reply(at(0), "b", &refused(&request, 1, bound(s(3))));
    assert_eq!(claim.on_reply(at(0), "c", &refused(&request, 1, Refusal::NotRecorded)), VoteOutcome::Lost(Some(s(3))));
}

#[test]
fn permanent_refusal_gives_no_retry_time_and_a_stale_one_allows_a_retry_now() {
    let mut claim = claim();
    let request = campaign(&mut claim, at(0));
    claim.on_reply(at(0), "a", &granted(&request));
    claim.on_reply(at(0), "b", &refused(&request, 1, Refusal::OtherVoters { ours: nodes("a b") }));
    assert_eq!(claim.retry_delay(at(0), 0), None);
    assert_eq!(
        claim.on_reply(at(0), "c", &refused(&request, 1, Refusal::Stale)),
        VoteOutcome::Lost(Some(Duration::ZERO))
    );
    assert_eq!(claim.refusals.keys().collect::<alloc::vec::Vec<_>>(), ["b", "c"]);
}

#[test]
fn release_of_a_candidate_is_marked_as_not_held() {
    let mut claim = claim();
    campaign(&mut claim, at(0));
    let release = claim.release(None, Duration::ZERO).unwrap();
    assert_eq!((release.node.as_str(), release.epoch, release.was_held), ("a", 1, false));
    assert_eq!(claim.release(None, Duration::ZERO), None);
}

#[test]
fn release_of_a_holder_names_its_successor_and_ends_the_lease() {
    let mut claim = holder();
    let release = claim.release(Some("b".into()), s(2)).unwrap();
    assert_eq!((release.epoch, release.successor.as_deref(), release.reserve), (1, Some("b"), s(2)));
    assert!(release.was_held && !claim.holds(at(3)) && claim.epoch().is_none());
}

#[test]
fn release_names_the_requested_epoch_not_the_highest_known() {
    let mut claim = holder();
    claim.observe_epoch(50);
    assert_eq!(claim.clone().release(None, Duration::ZERO).unwrap().epoch, 1);
    claim.reconfigure(nodes("a b c"), LeaseTerms { lease: s(9), ..TERMS });
    let new_epoch_request = claim.renew(at(3)).unwrap();
    claim.observe_epoch(60);
    assert_eq!(claim.release(None, Duration::ZERO).unwrap().epoch, new_epoch_request.epoch);
}

#[test]
fn resumed_grant_is_held_until_its_end_and_renewed_in_its_epoch() {
    let mut claim = claim();
    claim.resume(Grant { epoch: 4, until: at(2500), terms: TERMS });
    assert!(claim.holds(at(2499)) && !claim.holds(at(2500)));
    let request = claim.renew(at(1000)).unwrap();
    assert_eq!((request.kind, request.epoch), (VoteKind::Renew, 4));
    claim.on_reply(at(1001), "a", &granted(&request));
    assert_eq!(claim.until(), Some(at(2500)));
    claim.on_reply(at(1001), "c", &granted(&request));
    assert_eq!(claim.until(), Some(at(4000)));
    assert_eq!(claim.release(None, Duration::ZERO).unwrap().epoch, 4);
}

#[test]
fn forced_lease_has_no_end_until_a_quorum_grants_an_epoch() {
    let mut claim = claim();
    claim.observe_epoch(3);
    claim.force();
    let forced = 3 + FORCED_EPOCH_JUMP;
    assert_eq!(claim.epoch(), Some(forced));
    assert!(claim.holds(at(1_000_000_000)));
    // Another node may have won the epoch that this node took without votes.
    let request = claim.renew(at(1000)).unwrap();
    assert_eq!((request.kind, request.epoch), (VoteKind::Vote, forced + 1));
    claim.on_reply(at(1001), "a", &granted(&request));
    assert!(claim.holds(at(1_000_000_000)));
    claim.on_reply(at(1002), "b", &granted(&request));
    assert_eq!((claim.epoch(), claim.until()), (Some(forced + 1), Some(at(4000))));
}

#[test]
fn votes_of_removed_voters_do_not_count() {
    let mut claim = holder();
    claim.reconfigure(nodes("a c"), TERMS);
    assert_eq!(claim.votes(at(3)), 1);
    let request = claim.renew(at(1000)).unwrap();
    claim.on_reply(at(1001), "a", &granted(&request));
    claim.on_reply(at(1001), "b", &granted(&request));
    assert_eq!(claim.until(), Some(at(3000)));
    claim.on_reply(at(1001), "c", &granted(&request));
    assert_eq!(claim.until(), Some(at(4000)));
}

#[test]
fn number_of_remembered_rounds_is_limited() {
    let mut claim = holder();
    let old = claim.renew(at(1000)).unwrap();
    for _ in 0..MAX_ROUNDS {
        claim.renew(at(1001));
    }
    let before = claim.clone();
    claim.on_reply(at(1002), "b", &granted(&old));
    assert_eq!(claim, before);
}

#[test]
fn rounds_are_dropped_once_all_voters_have_granted_a_later_one() {
    let mut claim = holder();
    for (beat, voters) in (1..).zip(["a b", "a c", "a b", "a b c"]) {
        assert_eq!(claim.rounds.len(), usize::try_from(beat).unwrap(), "somebody may answer late");
        let request = claim.renew(at(beat * 1000)).unwrap();
        voters.split(' ').for_each(|node| _ = claim.on_reply(at(beat * 1000 + 1), node, &granted(&request)));
    }
    assert_eq!((claim.rounds.len(), claim.until()), (1, Some(at(7000))));
}

/// A holder whose two votes have since been pinned.
fn pinned_holder() -> Claim {
    let mut claim = holder();
    claim.set_pinning(Some(Pin::Indefinite));
    let request = claim.renew(at(1000)).unwrap();
    assert!(request.pinned);
    claim.on_reply(at(1001), "a", &granted(&request));
    assert!(!claim.is_pinned());
    claim.on_reply(at(1002), "b", &granted(&request));
    claim
}

#[test]
fn lease_pinned_by_a_quorum_has_no_end_and_is_not_forced() {
    let claim = pinned_holder();
    assert!(claim.is_pinned() && !claim.is_forced());
    assert_eq!((claim.pinned(), claim.until()), (2, Some(FOREVER)));
    assert!(claim.holds(at(1_000_000)));
}

#[test]
fn lease_expires_normally_without_a_quorum_of_pins() {
    let mut claim = holder();
    claim.set_pinning(Some(Pin::Indefinite));
    let request = claim.renew(at(1000)).unwrap();
    claim.on_reply(at(1001), "a", &granted(&request));
    // A voter that does not pin its vote.
    claim.on_reply(at(1002), "b", &VoteReply { pinned: false, ..granted(&request) });
    assert_eq!((claim.pinned(), claim.until()), (1, Some(at(4000))));
}

#[test]
fn after_a_pause_the_lease_counts_from_the_first_request_without_the_pin() {
    let mut claim = pinned_holder();
    claim.set_pinning(None);
    assert_eq!(claim.until(), Some(FOREVER), "no node has been notified yet");
    let request = claim.renew(at(100_000)).unwrap();
    assert!(!request.pinned);
    assert_eq!((claim.pinned(), claim.until()), (0, Some(at(103_000))));
    claim.on_reply(at(100_001), "b", &refused(&request, 1, Refusal::NotRecorded));
    assert_eq!(claim.until(), Some(at(103_000)));
}

#[test]
fn shorter_hold_requested_at_the_end_of_a_pause_shortens_the_lease() {
    let mut claim = pinned_holder();
    claim.reconfigure(nodes("a b c"), LeaseTerms::with_stop(s(1), ms(500)));
    claim.set_pinning(None);
    let request = claim.renew(at(100_000)).unwrap();
    assert_eq!((request.kind, request.hold), (VoteKind::Vote, ms(1500)));
    // Under the terms in effect `stop` may take 1 s, but the votes stay bound for only 1.5 s.
    assert_eq!(claim.until(), Some(at(100_500)));
}

#[test]
fn reply_to_a_request_from_before_an_unpin_does_not_count_as_pinned() {
    let mut claim = holder();
    claim.set_pinning(Some(Pin::Indefinite));
    let early = claim.renew(at(1000)).unwrap();
    claim.set_pinning(None);
    claim.renew(at(1100)).unwrap();
    claim.set_pinning(Some(Pin::Indefinite));
    let later = claim.renew(at(1200)).unwrap();
    for node in ["a", "b", "c"] {
        claim.on_reply(at(1300), node, &granted(&early));
    }
    assert_eq!(claim.pinned(), 0);
    for node in ["a", "b"] {
        claim.on_reply(at(1300), node, &granted(&later));
    }
    assert!(claim.is_pinned());
}

#[test]
fn pin_of_a_removed_voter_does_not_count() {
    let mut claim = pinned_holder();
    claim.reconfigure(nodes("a c d"), TERMS);
    assert!(!claim.is_pinned());
    assert_eq!(claim.until(), Some(at(4000)));
}

#[test]
fn release_ends_the_pins() {
    let mut claim = pinned_holder();
    assert!(claim.release(None, Duration::ZERO).is_some());
    assert_eq!((claim.pinned(), claim.until()), (0, None));
}

#[test]
fn new_cluster_retries_as_soon_as_its_last_voter_has_checked_its_record() {
    let outcome_with = |others: Refusal| {
        let mut claim = claim();
        let request = campaign(&mut claim, at(0));
        claim.on_reply(at(0), "a", &refused(&request, 0, Refusal::UnsureOfRecord { left: s(1) }));
        claim.on_reply(at(0), "b", &refused(&request, 0, others.clone()));
        claim.on_reply(at(0), "c", &refused(&request, 0, others))
    };
    assert_eq!(outcome_with(Refusal::NeverVoted { left: s(10) }), VoteOutcome::Lost(Some(s(1))));
    assert_eq!(outcome_with(bound(s(10))), VoteOutcome::Lost(Some(s(10))));
}

#[test]
fn new_terms_can_be_postponed_until_their_epoch_is_requested() {
    let (mut claim, longer) = (holder(), LeaseTerms::with_stop(s(9), s(1)));
    assert!(!claim.postpone_new_terms());
    claim.reconfigure(nodes("a b c"), longer);
    assert!(claim.postpone_new_terms());
    let request = claim.renew(at(1000)).unwrap();
    assert_eq!((request.kind, request.epoch, request.hold), (VoteKind::Renew, 1, TERMS.hold()));
    claim.resume_new_terms(at(2000));
    let request = claim.renew(at(2000)).unwrap();
    assert_eq!((request.kind, request.epoch, request.hold), (VoteKind::Vote, 2, longer.hold()));
    assert!(!claim.postpone_new_terms() && claim.needs_new_epoch());
}

#[test]
fn postponed_terms_do_not_revive_a_lost_lease() {
    let mut claim = holder();
    claim.reconfigure(nodes("a b c"), LeaseTerms::with_stop(s(9), s(1)));
    assert!(claim.postpone_new_terms() && claim.lose(at(1000)));
    claim.resume_new_terms(at(1000));
    assert!(!claim.needs_new_epoch());
}

#[test]
fn repeated_renewal_needs_a_quorum_of_different_voters_before_the_lease_ends() {
    let mut claim = holder();
    let request = claim.steady_renewal(at(10)).unwrap();
    let round = claim.repeat_renewal(at(1000), &request).unwrap();
    let ends = ["b", "b", "c"].map(|node| claim.on_repeated_vote(at(1500), node, round));
    assert_eq!(ends, [None, None, Some(at(4000))]);
    let round = claim.repeat_renewal(at(2000), &request).unwrap();
    assert_eq!(["a", "b"].map(|node| claim.on_repeated_vote(at(4000), node, round)), [None, None]);
}

#[test]
fn renewal_is_not_repeated_after_a_change_of_voters_or_terms() {
    for (voters, terms) in [("a b c d", TERMS), ("a b c", LeaseTerms::with_stop(s(9), s(1)))] {
        let mut claim = holder();
        let request = claim.steady_renewal(at(10)).unwrap();
        claim.reconfigure(nodes(voters), terms);
        assert_eq!(claim.repeat_renewal(at(1000), &request), None);
    }
}
