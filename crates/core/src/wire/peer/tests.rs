//! Tests that protocol 1 messages round-trip and that arbitrary input is handled safely.

use super::fields::MAX_HOLD;
use super::*;
use crate::lease::{Refusal, VoteKind};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

fn name() -> impl Strategy<Value = String> {
    "[a-z0-9.-]{1,20}"
}

fn nodes() -> impl Strategy<Value = Voters> {
    vec(name(), 0..MAX_VOTERS).prop_map(Voters::new)
}

/// Generates durations with microsecond precision, as on the wire.
fn span() -> impl Strategy<Value = Duration> {
    (0..=MAX_HOLD.as_secs() * 1_000_000).prop_map(Duration::from_micros)
}

fn any_role() -> impl Strategy<Value = Role> {
    select(&Role::ALL[..])
}

fn any_state() -> impl Strategy<Value = State> {
    any::<u8>().prop_map(State::from_wire)
}

fn any_vote_request() -> impl Strategy<Value = VoteRequest> {
    let kind = prop_oneof![Just(VoteKind::Vote), Just(VoteKind::Bootstrap), Just(VoteKind::Renew)];
    let pinned = (any::<bool>(), option::of(span()), any::<Option<bool>>());
    (kind, any::<u64>(), span(), any::<u64>(), any::<u64>(), pinned).prop_map(
        |(kind, epoch, hold, round, voters, (pinned, pinned_for, has_quorum))| VoteRequest {
            node: "a".to_owned(),
            kind,
            epoch,
            hold,
            round,
            voters,
            pinned,
            pinned_for,
            is_only_copy: pinned && round % 2 == 0,
            has_quorum,
        },
    )
}

fn any_refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        (name(), span()).prop_map(|(holder, left)| Refusal::Bound { holder, left }),
        (name(), span()).prop_map(|(successor, left)| Refusal::Reserved { successor, left }),
        name().prop_map(|holder| Refusal::Pinned { holder }),
        span().prop_map(|left| Refusal::UnsureOfRecord { left }),
        span().prop_map(|left| Refusal::NeverVoted { left }),
        Just(Refusal::Stale),
        nodes().prop_map(|ours| Refusal::OtherVoters { ours }),
        Just(Refusal::NotRecorded),
        Just(Refusal::ShuttingDown),
    ]
}

fn any_shared() -> impl Strategy<Value = SharedSettings> {
    vec(("[a-z_]{1,20}", "[ -~]{0,80}"), 1..MAX_SHARED).prop_map(SharedSettings::from_peer)
}

fn any_release() -> impl Strategy<Value = Release> {
    (any::<u64>(), option::of(name()), span(), any::<bool>()).prop_map(|(epoch, successor, reserve, was_held)| {
        Release { node: "a".to_owned(), epoch, successor, reserve, was_held }
    })
}

fn any_pause() -> impl Strategy<Value = Pause> {
    let paused = (name().prop_map(|by| sanitize_operator(&by)), any::<u64>(), option::of(span()));
    let paused = paused.prop_map(|(by, since_unix_s, left)| PauseDetails { by, since_unix_s, left });
    (0..=MAX_VERSION, name(), option::of(paused)).prop_map(|(version, node, paused)| Pause {
        version,
        node,
        paused,
        ..Pause::default()
    })
}

fn any_peer_message() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (any::<u64>(), any_state(), any::<u64>(), option::of(any_vote_request()), option::of(any_shared()))
            .prop_flat_map(|beat| (Just(beat), option::of(any_pause()), any::<u32>()))
            .prop_map(|((seq, state, voters, vote_request, shared), pause, pinned_votes)| PeerMessage::Heartbeat {
                seq,
                state,
                voters,
                vote_request,
                shared,
                pause,
                pinned_votes,
                replica: None
            }),
        any::<bool>().prop_map(|released| PeerMessage::Complaint { released }),
        any_release().prop_map(PeerMessage::Release),
        (name(), any::<u64>()).prop_map(|(node, epoch)| PeerMessage::RelayedRelease { node, epoch }),
        (name(), any::<u64>()).prop_map(|(node, epoch)| PeerMessage::Fenced { node, epoch }),
        Just(PeerMessage::RequestHandover),
        Just(PeerMessage::Outranks),
        Just(PeerMessage::TestRoutes),
    ]
}

fn any_heartbeat_reply() -> impl Strategy<Value = HeartbeatReply> {
    let vote_reply = (any::<u64>(), any::<u64>(), option::of(any_refusal()), any::<bool>());
    let vote_reply = vote_reply.prop_map(|(round, highest_epoch, refused, pinned)| VoteReply {
        round,
        highest_epoch,
        refused,
        pinned,
    });
    let bound = option::of((name(), span()));
    let who = (any::<u64>(), any_role(), any::<i32>(), any_state());
    let unfit = [(); 5].map(|()| option::of(name()));
    let missed = (name(), any::<u64>(), any::<bool>());
    let missed = missed.prop_map(|(node, epoch, is_being_fenced)| MissedNode { node, epoch, is_being_fenced });
    let missing_peers = vec(missed, 0..4);
    let extras = (any::<[bool; 4]>(), option::of(any_pause()), option::of(name()), (missing_peers, unfit));
    (who, option::of(vote_reply), bound, any::<u64>(), any::<(u64, u64)>(), extras).prop_map(
        |(
            (seq, role, priority, state),
            vote_reply,
            bound,
            epoch,
            (voters, active_voters),
            ([is_pinned, is_renewed, waits_for_slot, is_forced], pause, handover_refusal, (missing_peers, unfit)),
        )| {
            let (bound, bound_for) = bound.unzip();
            let bound_for = bound_for.unwrap_or_default();
            HeartbeatReply {
                seq,
                role,
                priority,
                state,
                vote_reply,
                bound,
                bound_for,
                epoch,
                voters,
                active_voters,
                handover_refusal,
                is_pinned,
                is_renewed,
                waits_for_slot,
                is_forced,
                pause,
                missing_peers,
                readiness: {
                    let [vote, takeover, script, parts, trouble] = unfit.map(|text| text.as_deref().map(sanitize));
                    let (vote, takeover) = (vote.map(Into::into), takeover.map(Into::into));
                    let [script, parts, trouble] = [script, parts, trouble].map(|text| text.map(Into::into));
                    Readiness { vote, takeover, script, parts, trouble, ..Readiness::default() }
                },
            }
        },
    )
}

fn any_hello() -> impl Strategy<Value = Hello> {
    let who = (name(), name(), name(), any_role());
    (any::<(u8, u8)>(), who, any::<i32>(), nodes(), any::<Option<u64>>()).prop_map(
        |(protocols, (version, node, resource, role), priority, voters, instance_id)| Hello {
            protocols,
            version,
            node,
            resource,
            role,
            priority,
            voters,
            instance_id,
        },
    )
}

/// Generates lists with real field names and arbitrary values.
fn any_list() -> impl Strategy<Value = List> {
    const NAMES: [&str; 38] = [
        "forced",
        "misses",
        "missed0",
        "missed_epoch0",
        "kept",
        "votes_kept",
        "bound_kept",
        "pause",
        "pause_node",
        "paused_by",
        "pause_left_us",
        "cmd",
        "seq",
        "state",
        "ask",
        "epoch",
        "hold_us",
        "round",
        "released",
        "reserve_us",
        "was_held",
        "successor",
        "holder",
        "role",
        "priority",
        "verdict",
        "bound",
        "bound_us",
        "highest",
        "left_us",
        "voter0",
        "voter1",
        "protocol",
        "protocol_least",
        "protocol_most",
        "version",
        "node",
        "resource",
    ];
    #[derive(Clone, Debug)]
    enum TestValue {
        U8(u8),
        I32(i32),
        U64(u64),
        Str(String),
    }
    let value = prop_oneof![
        (0..9_u8).prop_map(TestValue::U8),
        any::<u8>().prop_map(TestValue::U8),
        any::<i32>().prop_map(TestValue::I32),
        any::<u64>().prop_map(TestValue::U64),
        ".{0,20}".prop_map(TestValue::Str),
    ];
    vec((select(&NAMES[..]), value), 0..40).prop_map(|pairs| {
        pairs.into_iter().fold(List::new(), |list, (name, value)| match value {
            TestValue::U8(value) => list.with_u8(name, value),
            TestValue::I32(value) => list.with_i32(name, value),
            TestValue::U64(value) => list.with_u64(name, value),
            TestValue::Str(value) => list.with_str(name, &value),
        })
    })
}

proptest! {
    #[test]
    fn peer_message_round_trips(message in any_peer_message()) {
        prop_assert_eq!(PeerMessage::decode(&message.encode(), "a"), Ok(message));
    }

    #[test]
    fn heartbeat_reply_round_trips(reply in any_heartbeat_reply()) {
        prop_assert_eq!(HeartbeatReply::decode(&reply.encode()), Ok(reply));
    }

    #[test]
    fn hello_round_trips(hello in any_hello()) {
        prop_assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
    }

    #[test]
    fn any_list_is_a_message_or_an_error(list in any_list()) {
        let _ = Hello::decode(&list);
        let _ = Welcome::decode(&list);
        // A decoded message must round-trip, which shows that nothing was decoded only in part.
        if let Ok(message) = PeerMessage::decode(&list, "a") {
            prop_assert_eq!(PeerMessage::decode(&message.encode(), "a"), Ok(message));
        }
        if let Ok(reply) = HeartbeatReply::decode(&list) {
            prop_assert_eq!(HeartbeatReply::decode(&reply.encode()).map(|again| again.vote_reply), Ok(reply.vote_reply));
        }
    }

    #[test]
    fn a_hold_is_never_shorter_on_the_wire(ns in any::<u64>()) {
        let hold = Duration::from_nanos(ns);
        prop_assert!(Duration::from_micros(micros(hold)) >= hold);
    }
}

#[test]
fn welcome_round_trips() {
    let welcome = Welcome {
        protocol: 1,
        version: "1.0.0".to_owned(),
        node: "b".to_owned(),
        voters: Voters::new(["a".to_owned()]),
    };
    assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
}

#[test]
fn release_is_always_attributed_to_its_sender() {
    let message = PeerMessage::decode(&any_release_of("a").encode(), "b").unwrap();
    assert!(matches!(message, PeerMessage::Release(release) if release.node == "b"));
}

fn any_release_of(node: &str) -> PeerMessage {
    PeerMessage::Release(Release {
        node: node.to_owned(),
        epoch: 1,
        successor: None,
        reserve: Duration::ZERO,
        was_held: true,
    })
}

#[test]
fn unknown_fields_are_ignored() {
    let message = PeerMessage::Complaint { released: true };
    assert_eq!(PeerMessage::decode(&message.encode().with_str("colour", "green"), "a"), Ok(message));
}

#[test]
fn common_protocol_is_the_newest_that_both_support() {
    let hello = |least, most| Hello {
        protocols: (least, most),
        version: String::new(),
        node: String::new(),
        resource: String::new(),
        role: Role::Init,
        priority: 0,
        voters: Voters::default(),
        instance_id: None,
    };
    assert_eq!(hello(1, 9).common_protocol(), Some(1));
    assert_eq!(hello(0, 1).common_protocol(), Some(1));
    assert_eq!(hello(2, 9).common_protocol(), None);
    assert_eq!(hello(0, 0).common_protocol(), None);
}

#[test]
fn veto_crosses_in_the_sentence_of_the_last_release() {
    use hastmon_replica::Veto;
    for (veto, sentence) in [
        (Veto::other_image("why"), "it has another image: why"),
        (Veto { why: "why".into(), ..Veto::other_sorting() }, "it sorts text differently: why"),
    ] {
        let takeover = Some(crate::reason::Reason::new(NoFailover::Vetoed, "for people"));
        let sent = Readiness { takeover, veto: Some(veto.clone()), ..Readiness::default() };
        let list = with_readiness(List::new(), &sent);
        assert_eq!((list.str("no_takeover"), decode_readiness(&list)), (Some(sentence), sent));
        let of_last_release = decode_readiness(&List::new().with_str("no_takeover", sentence));
        assert!(of_last_release.has(NoFailover::Vetoed) && of_last_release.veto == Some(veto), "{of_last_release:?}");
    }
}
