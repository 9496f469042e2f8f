//! Tests of single decisions. `model_tests` checks sequences of them.

use hastmon_replica::{Coverage, Ground, Upstream};

use super::*;
use crate::kernel::parse_entry;

const OWN: CopyId = CopyId(1);
const PEER: CopyId = CopyId(2);
const FRESH: CopyId = CopyId(9);

pub(crate) const PAIRED: State = State {
    is_primary: false,
    has_primary_peer: true,
    link: Link::Connected,
    disk: Disk::UpToDate,
    peer_disk: Disk::UpToDate,
    is_frozen: false,
};
const PRIMARY: State = State { is_primary: true, has_primary_peer: false, ..PAIRED };
const FROZEN: State = State { link: Link::Waiting, peer_disk: Disk::Unknown, is_frozen: true, ..PRIMARY };
const REBOOTED: State = State {
    has_primary_peer: false,
    link: Link::StandAlone,
    disk: Disk::Consistent,
    peer_disk: Disk::Unknown,
    ..PAIRED
};

/// A copy without faults that hastmon has not seen before.
pub(crate) fn unseen(state: State, ids: [u64; 4]) -> Facts<'static> {
    Facts {
        resource: "r",
        node: "a",
        options: Options { compares: true, detach_after: None, network: 0 },
        entry: Some(Entry { state, ..Entry::default() }),
        content: None,
        generations: (state.disk != Disk::Diskless).then_some(Generations { ids, has_crashed: false }),
        record: None,
        stage: None,
        is_released: false,
        is_protected: true,
        can_verify: true,
        verified_in: None,
        counter_age: COUNTER_INTERVAL,
        disk_failures: 0,
        fault: None,
        room: 100,
        size: Some(100),
        unchanged: Duration::ZERO,
        stalled: Duration::ZERO,
        fresh: FRESH,
    }
}

/// A copy that was in sync in generation 10.
fn copy(state: State, ids: [u64; 4]) -> Facts<'static> {
    let before = Facts { fresh: OWN, ..unseen(PAIRED, [10, 0, 0, 0]) };
    Facts { record: decide(&Goal::Observe, &before, &Evidence::default()).record, ..unseen(state, ids) }
}

fn lead(wait_for: Option<&[CopyId]>) -> Goal {
    let members = |copies: &[CopyId]| copies.iter().map(|&copy| Member { node: "b".into(), copy }).collect();
    Goal::Lead { epoch: 1, wait_for: wait_for.map(members) }
}

pub(crate) fn following(rebuild: Rebuild, ids: [u64; 4]) -> (Goal, Evidence) {
    let member = Member { node: "b".into(), copy: PEER };
    let primary = Upstream { member, epoch: 1, hosts: Vec::new(), port: None, database: None, generation: 0 };
    let coverage = Some(Coverage { since: Position::default(), lossless_since: Some(Position::default()) });
    let ancestry = Ancestry { generations: ids.into(), ..Ancestry::default() };
    (
        Goal::Follow { primary, rebuild },
        Evidence { primary: ancestry, coverage, primary_size: Some(100), ..Evidence::default() },
    )
}

fn with_goal(goal: &Goal, facts: &Facts<'_>) -> Decision {
    decide(goal, facts, &Evidence::default())
}

fn as_follower(rebuild: Rebuild, primary: [u64; 4], facts: &Facts<'_>) -> Decision {
    let (goal, evidence) = following(rebuild, primary);
    decide(&goal, facts, &evidence)
}

#[test]
fn primary_is_thawed_only_after_the_removal_of_its_peer() {
    let facts = Facts { stage: Some(Stage::Open), ..copy(FROZEN, [10, 0, 0, 0]) };
    for goal in [lead(None), lead(Some(&[PEER])), Goal::Observe, Goal::Standby, Goal::Stop] {
        let decision = with_goal(&goal, &facts);
        assert_eq!((decision.step, decision.record.unwrap().writes), (None, Writes::Shared), "{goal:?}");
    }
    let decision = with_goal(&lead(Some(&[])), &facts);
    assert_eq!((decision.step, decision.record.unwrap().writes), (Some(Step::Thaw), Writes::Alone));
    let diskless = copy(State { disk: Disk::Diskless, ..FROZEN }, [0; 4]);
    assert_eq!(with_goal(&lead(Some(&[])), &diskless).step, None);
}

#[test]
fn promoted_copy_opens_only_when_writes_wait_for_the_committed_set() {
    let alone = State { is_frozen: false, ..FROZEN };
    for (state, goal, stage) in [
        (PRIMARY, lead(None), Stage::Prepared),
        (alone, lead(Some(&[PEER])), Stage::Prepared),
        (alone, lead(Some(&[])), Stage::Open),
        (PRIMARY, lead(Some(&[PEER])), Stage::Open),
    ] {
        let facts = Facts { stage: Some(Stage::Prepared), ..copy(state, [10, 0, 0, 0]) };
        assert_eq!(with_goal(&goal, &facts).stage, Some(stage), "{state:?} {goal:?}");
    }
}

#[test]
fn peer_counts_as_a_follower_only_while_it_is_in_sync_and_protected() {
    let followers = |facts: &Facts<'_>| with_goal(&lead(Some(&[PEER])), facts).report.leader.unwrap().followers;
    let good = copy(PRIMARY, [10, 0, 0, 0]);
    assert_eq!(followers(&good), [(PEER, 0)]);
    for facts in [
        copy(State { peer_disk: Disk::Diskless, ..PRIMARY }, [10, 0, 0, 0]),
        copy(State { link: Link::Syncing, peer_disk: Disk::Inconsistent, ..PRIMARY }, [10, 0, 0, 0]),
        Facts { is_protected: false, ..good.clone() },
        Facts { fault: Some("typo".into()), ..good },
    ] {
        assert_eq!(followers(&facts), [], "{facts:?}");
    }
}

#[test]
fn copy_that_may_have_missed_a_write_gets_a_new_id() {
    let id = |facts: &Facts<'_>| with_goal(&Goal::Standby, facts).record.unwrap().copy;
    let lost = State { disk: Disk::Diskless, ..PAIRED };
    for (state, ids) in
        [(lost, [0; 4]), (State { disk: Disk::Outdated, ..REBOOTED }, [10, 0, 0, 0]), (REBOOTED, [8, 0, 0, 0])]
    {
        assert_eq!(id(&copy(state, ids)), FRESH, "{state:?} {ids:?}");
    }
    assert_eq!(id(&copy(REBOOTED, [10, 0, 0, 0])), OWN);
    assert_eq!(id(&copy(State { peer_disk: Disk::Diskless, ..lost }, [0; 4])), OWN);
}

#[test]
fn standby_without_a_primary_does_not_connect() {
    let step = |state| with_goal(&Goal::Standby, &copy(state, [10, 0, 0, 0])).step;
    assert_eq!(
        [REBOOTED, State { link: Link::Waiting, ..REBOOTED }, PAIRED].map(step),
        [None, Some(Step::Disconnect), None]
    );
}

#[test]
fn returning_copy_follows_a_primary_that_contains_it() {
    let decision = as_follower(Rebuild::Forbidden, [12, 10, 0, 0], &copy(REBOOTED, [10, 0, 0, 0]));
    assert_eq!(decision.step, Some(Step::Connect));
    let generations = Some(Generations { ids: [10, 0, 0, 0], has_crashed: true });
    let crashed = Facts { generations, ..copy(REBOOTED, [10, 0, 0, 0]) };
    assert_eq!(as_follower(Rebuild::IfNeeded, [10, 0, 0, 0], &crashed).step, Some(Step::Connect));
}

#[test]
fn promotion_without_writes_is_rewound_after_the_copy_has_left_the_set() {
    let prepared = with_goal(&lead(None), &copy(REBOOTED, [10, 0, 0, 0]));
    assert_eq!(prepared.stage, Some(Stage::Prepared));
    let facts = Facts { record: prepared.record, ..unseen(REBOOTED, [14, 10, 0, 0]) };
    let member = as_follower(Rebuild::Forbidden, [12, 10, 0, 0], &facts);
    assert_eq!((member.step, member.report.state), (None, CopyState::Diverged));
    let removed = as_follower(Rebuild::IfNeeded, [12, 10, 0, 0], &facts);
    assert_eq!(removed.report.approved, Some((Act::Rewind, Ground::Unacknowledged)));
    assert_eq!(removed.record.unwrap().copy, FRESH);
}

#[test]
fn writes_that_the_primary_lacks_are_discarded_only_on_an_order() {
    let open = Facts { stage: Some(Stage::Open), ..copy(FROZEN, [10, 0, 0, 0]) };
    let wrote_alone = Facts { record: with_goal(&lead(Some(&[])), &open).record, ..unseen(REBOOTED, [14, 10, 0, 0]) };
    for (case, facts, primary, act) in [
        ("the peer was forced", wrote_alone, [12, 10, 0, 0], Act::Rewind),
        ("promoted by hand", copy(REBOOTED, [14, 10, 0, 0]), [12, 10, 0, 0], Act::Rewind),
        ("a restored peer was forced", copy(REBOOTED, [10, 0, 8, 0]), [12, 8, 0, 0], Act::Clone),
        ("another disk", copy(REBOOTED, [10, 0, 0, 0]), [12, 6, 0, 0], Act::Clone),
    ] {
        let refused = as_follower(Rebuild::IfNeeded, primary, &facts);
        assert!(refused.step.is_none() && refused.report.refused.is_some_and(Refusal::needs_operator), "{case}");
        let ordered = as_follower(Rebuild::Replace(OWN), primary, &facts);
        assert_eq!(ordered.report.approved, Some((act, Ground::Ordered)), "{case}");
    }
}

#[test]
fn device_without_a_copy_is_left_alone_until_it_is_initialized() {
    let down = |metadata, signature: Option<&str>| {
        let content = Content { metadata, signature: signature.map(Into::into), text: String::new() };
        Facts { entry: None, content: Some(content), generations: None, ..unseen(REBOOTED, [0; 4]) }
    };
    for facts in [down(Metadata::Absent, None), down(Metadata::Absent, Some("xfs")), down(Metadata::Blank, Some("xfs"))]
    {
        let decision = as_follower(Rebuild::IfNeeded, [10, 0, 0, 0], &facts);
        assert_eq!((decision.step, decision.report.refused), (None, Some(Refusal::Uninitialized)), "{facts:?}");
    }
    assert_eq!(as_follower(Rebuild::IfNeeded, [10, 0, 0, 0], &down(Metadata::Blank, None)).step, Some(Step::Attach));
    let order = Evidence { initialization: Some(Initialization::Replica), ..Evidence::default() };
    let obeys = |facts| matches!(decide(&Goal::Standby, &facts, &order).step, Some(Step::Initialize(..)));
    let devices =
        [down(Metadata::Absent, None), down(Metadata::Absent, Some("xfs")), down(Metadata::InUse, Some("a copy"))];
    assert_eq!(devices.map(obeys), [true, false, false]);
}

#[test]
fn smaller_device_is_reported_and_not_connected() {
    let decision = as_follower(Rebuild::IfNeeded, [12, 10, 0, 0], &Facts { room: 99, ..copy(REBOOTED, [10, 0, 0, 0]) });
    assert!(decision.step.is_none() && decision.report.detail.unwrap().to_string().contains("1 B too small"));
}

#[test]
fn hung_disk_is_detached_only_on_request_and_on_a_primary_whose_peer_has_the_data() {
    let limit = Duration::from_secs(60);
    let by_default = with_goal(&Goal::Observe, &Facts { stalled: limit * 60, ..copy(PRIMARY, [10, 0, 0, 0]) });
    assert!(by_default.step.is_none() && by_default.report.audit.fails_clients());
    let options = Options { compares: true, detach_after: Some(limit), network: 0 };
    let hung = |state, stalled| with_goal(&Goal::Observe, &Facts { stalled, options, ..copy(state, [10, 0, 0, 0]) });
    assert_eq!(hung(PRIMARY, limit).step, Some(Step::Detach));
    assert_eq!([hung(PRIMARY, HUNG_AFTER).step, hung(FROZEN, limit).step], [None, None]);
    assert_eq!(hung(PAIRED, HUNG_AFTER).report.state, CopyState::Failed);
}

/// A primary that was in sync, and whose recorded entry in /proc/drbd now ends in this protocol and these flags.
fn sabotaged(ending: &str) -> Facts<'static> {
    let text = include_str!("../recorded/proc.txt").replacen("C r-----", ending, 1);
    Facts { entry: parse_entry(&text, 0), ..copy(PRIMARY, [10, 0, 0, 0]) }
}

#[test]
fn peer_stops_counting_as_soon_as_writes_no_longer_wait_for_it() {
    let outcome = |ending| {
        let decision = with_goal(&lead(Some(&[PEER])), &sabotaged(ending));
        (decision.report.leader.unwrap().followers.len(), decision.step)
    };
    assert_eq!(outcome("C r-----"), (1, None));
    for ending in ["A r-----", "B r-----"] {
        assert_eq!(outcome(ending), (0, Some(Step::Adjust)), "{ending}");
    }
}

#[test]
fn suspended_io_is_reported_and_moves_nothing() {
    for (ending, unchanged, is_reported) in
        [("C s-----", HUNG_AFTER, true), ("C s-----", Duration::ZERO, false), ("C r-----", HUNG_AFTER, false)]
    {
        let Decision { report, step, .. } = with_goal(&lead(Some(&[PEER])), &Facts { unchanged, ..sabotaged(ending) });
        assert_eq!(report.audit.fails_clients(), is_reported, "{ending} for {unchanged:?}");
        assert_eq!((report.state, report.disk, step), (CopyState::Writable, None, None));
    }
}

fn with_counter(counter: u64, facts: Facts<'static>) -> Facts<'static> {
    Facts { record: facts.record.map(|record| Record { counter, ..record }), ..facts }
}

/// The decision of a standby that has left the set, and whose primary has the counter 50 and these generations.
fn beside(primary: [u64; 4], facts: &Facts<'_>) -> Decision {
    let (goal, evidence) = following(Rebuild::IfNeeded, primary);
    decide(&goal, facts, &Evidence { peer_offset: Some(50), ..evidence })
}

#[test]
fn counters_rise_in_step_and_only_while_the_copies_are_in_sync() {
    let next = |state, peer_offset| {
        let evidence = Evidence { peer_offset, ..Evidence::default() };
        decide(&lead(Some(&[PEER])), &with_counter(50, copy(state, [10, 0, 0, 0])), &evidence).record.unwrap().counter
    };
    assert_eq!(
        [next(PRIMARY, Some(50)), next(PRIMARY, Some(49)), next(PRIMARY, None), next(FROZEN, Some(50))],
        [51, 50, 50, 50]
    );
    for own in [49, 51] {
        let decision = beside([10, 0, 0, 0], &with_counter(own, copy(PAIRED, [10, 0, 0, 0])));
        assert_eq!((decision.record.unwrap().counter, decision.report.state), (50, CopyState::Streaming));
        assert_eq!(decision.report.position.unwrap().offset, own, "only a written counter is reported");
    }
}

#[test]
fn restored_standby_is_copied_whole_even_if_drbd_has_connected_it() {
    let newer = with_goal(&Goal::Observe, &with_counter(50, copy(PAIRED, [12, 0, 10, 0]))).record;
    for (case, facts) in [
        ("all was restored", with_counter(48, copy(REBOOTED, [10, 0, 0, 0]))),
        ("the memory too", with_counter(48, copy(PAIRED, [14, 0, 12, 10]))),
        ("only the disk, from an earlier generation", Facts { record: newer, ..unseen(REBOOTED, [10, 0, 0, 0]) }),
    ] {
        let decision = beside([14, 12, 10, 0], &facts);
        assert!(matches!(decision.step, Some(Step::Discard(_))) && decision.record.unwrap().copy == FRESH, "{case}");
    }
}

#[test]
fn good_copy_is_not_overwritten_from_a_restored_primary() {
    for (state, step) in [(REBOOTED, None), (PAIRED, Some(Step::Disconnect))] {
        let decision = beside([12, 10, 0, 0], &with_counter(52, copy(state, [10, 0, 0, 0])));
        assert_eq!((decision.step, decision.report.refused.is_some_and(Refusal::needs_operator)), (step, true));
        assert_eq!(decision.record.unwrap().counter, 52);
    }
}

#[test]
fn copy_is_compared_after_an_unclean_stop() {
    let content = Content { metadata: Metadata::Unclean, signature: Some("a copy".into()), text: String::new() };
    let down = Facts { entry: None, content: Some(content), ..with_counter(50, copy(REBOOTED, [10, 0, 0, 0])) };
    let record = with_goal(&Goal::Standby, &down).record;
    assert_eq!(record.unwrap().copy, OWN, "it can still take over");
    let attached = Facts { record, ..unseen(REBOOTED, [10, 0, 0, 0]) };
    let connecting = beside([12, 10, 0, 0], &attached);
    assert_eq!((connecting.step, connecting.record.unwrap().copy), (Some(Step::Connect), FRESH));

    let paired = |verified_in, is_verifying, out_of_sync| {
        let entry = Some(Entry { state: PAIRED, is_verifying, out_of_sync, ..Entry::default() });
        let decision = beside(
            [12, 0, 10, 0],
            &Facts { record: connecting.record, entry, verified_in, ..unseen(PAIRED, [12, 0, 10, 0]) },
        );
        (decision.report.state, decision.step)
    };
    for earlier in [None, Some(10)] {
        assert_eq!(paired(earlier, false, 0), (CopyState::Preparing, Some(Step::Verify(12))));
    }
    assert_eq!(
        [true, false].map(|runs| paired(Some(12), runs, 0)),
        [(CopyState::Preparing, None), (CopyState::Streaming, None)]
    );
    assert!(matches!(paired(Some(12), true, 4096), (CopyState::Preparing, Some(Step::Discard(_)))));

    let trusting = Facts { options: Options { compares: false, ..attached.options }, ..attached };
    assert_eq!(beside([12, 10, 0, 0], &trusting).record.unwrap().doubt, None);
}

#[test]
fn differences_that_an_operator_finds_need_a_decision() {
    let entry = Some(Entry { state: PAIRED, out_of_sync: 8192, ..Entry::default() });
    let decision = beside([10, 0, 0, 0], &Facts { entry, ..with_counter(50, copy(PAIRED, [10, 0, 0, 0])) });
    assert_eq!((decision.step, decision.report.state), (None, CopyState::Diverged));
    assert!(decision.report.detail.unwrap().to_string().contains("replica rebuild"));
}
