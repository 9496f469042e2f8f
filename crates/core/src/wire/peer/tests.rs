//! Tests that protocol 1 messages round-trip and that arbitrary input is handled safely.

use super::fields::MAX_SPAN;
use super::*;
use crate::lease::{Kind, Refusal};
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
    (0..=MAX_SPAN.as_secs() * 1_000_000).prop_map(Duration::from_micros)
}

fn any_role() -> impl Strategy<Value = Role> {
    select(&Role::ALL[..])
}

fn any_state() -> impl Strategy<Value = State> {
    any::<u8>().prop_map(State::from_wire)
}

fn any_ask() -> impl Strategy<Value = Ask> {
    let kind = prop_oneof![Just(Kind::Vote), Just(Kind::First), Just(Kind::Renew)];
    let kept = (any::<bool>(), option::of(span()), any::<Option<bool>>());
    (kind, any::<u64>(), span(), any::<u64>(), any::<u64>(), kept).prop_map(
        |(kind, epoch, hold, round, voters, (kept, kept_for, carried))| Ask {
            node: "a".to_owned(),
            kind,
            epoch,
            hold,
            round,
            voters,
            kept,
            kept_for,
            carried,
        },
    )
}

fn any_refusal() -> impl Strategy<Value = Refusal> {
    prop_oneof![
        (name(), span()).prop_map(|(holder, left)| Refusal::Bound { holder, left }),
        (name(), span()).prop_map(|(successor, left)| Refusal::Reserved { successor, left }),
        name().prop_map(|holder| Refusal::Kept { holder }),
        span().prop_map(|left| Refusal::Waits { left }),
        span().prop_map(|left| Refusal::New { left }),
        Just(Refusal::Stale),
        nodes().prop_map(|ours| Refusal::Voters { ours }),
        Just(Refusal::NotRecorded),
        Just(Refusal::Leaving),
    ]
}

fn any_shared() -> impl Strategy<Value = Shared> {
    vec(("[a-z_]{1,20}", "[ -~]{0,80}"), 1..MAX_SHARED).prop_map(Shared::told)
}

fn any_release() -> impl Strategy<Value = Release> {
    (any::<u64>(), option::of(name()), span(), any::<bool>()).prop_map(|(epoch, successor, reserve, was_held)| {
        Release { node: "a".to_owned(), epoch, successor, reserve, was_held }
    })
}

fn any_pause() -> impl Strategy<Value = Pause> {
    let paused = (name().prop_map(|by| operator(&by)), any::<u64>(), option::of(span()));
    let paused = paused.prop_map(|(by, since_unix_s, left)| Paused { by, since_unix_s, left });
    (0..=MAX_VERSION, name(), option::of(paused)).prop_map(|(version, node, paused)| Pause { version, node, paused })
}

fn any_said() -> impl Strategy<Value = Said> {
    prop_oneof![
        (any::<u64>(), any_state(), any::<u64>(), option::of(any_ask()), option::of(any_shared()))
            .prop_flat_map(|beat| (Just(beat), option::of(any_pause()), any::<u32>()))
            .prop_map(|((seq, state, voters, ask, shared), pause, votes_kept)| Said::Beat {
                seq,
                state,
                voters,
                ask,
                shared,
                pause,
                votes_kept
            }),
        any::<bool>().prop_map(|released| Said::Complaint { released }),
        any_release().prop_map(Said::Release),
        (name(), any::<u64>()).prop_map(|(node, epoch)| Said::GivenBack { node, epoch }),
        (name(), any::<u64>()).prop_map(|(node, epoch)| Said::Fenced { node, epoch }),
        Just(Said::Fetch),
        Just(Said::Outranks),
    ]
}

fn any_heard() -> impl Strategy<Value = Heard> {
    let verdict = (any::<u64>(), any::<u64>(), option::of(any_refusal()), any::<bool>());
    let verdict = verdict.prop_map(|(round, highest, refused, kept)| Verdict { round, highest, refused, kept });
    let bound = option::of((name(), span()));
    let who = (any::<u64>(), any_role(), any::<i32>(), any_state());
    let unfit = [(); 5].map(|()| option::of(name()));
    let missed = (name(), any::<u64>(), any::<bool>());
    let missed = missed.prop_map(|(node, epoch, is_fenced)| Missed { node, epoch, is_fenced });
    let misses = option::of(vec(missed, 0..4));
    let told = (any::<[bool; 4]>(), option::of(any_pause()), option::of(name()), (misses, unfit));
    (who, option::of(verdict), bound, any::<u64>(), any::<(u64, u64)>(), told).prop_map(
        |(
            (seq, role, priority, state),
            verdict,
            bound,
            epoch,
            (voters, in_force),
            ([bound_kept, bound_holds, waits_for_turn, is_forced], pause, no_fetch, (misses, unfit)),
        )| {
            let (bound, bound_for) = bound.unzip();
            let bound_for = bound_for.unwrap_or_default();
            Heard {
                seq,
                role,
                priority,
                state,
                verdict,
                bound,
                bound_for,
                epoch,
                voters,
                in_force,
                no_fetch,
                bound_kept,
                bound_holds,
                waits_for_turn,
                is_forced,
                pause,
                misses,
                unfit: {
                    let [vote, takeover, script, parts, trouble] = unfit.map(|text| text.as_deref().map(clean));
                    let (vote, takeover) = (vote.map(Into::into), takeover.map(Into::into));
                    Unfit { vote, takeover, script, parts, trouble, ..Unfit::default() }
                },
            }
        },
    )
}

fn any_hello() -> impl Strategy<Value = Hello> {
    let who = (name(), name(), name(), any_role());
    (any::<(u8, u8)>(), who, any::<i32>(), nodes(), any::<(bool, Option<u64>)>()).prop_map(
        |(protocols, (version, node, resource, role), priority, voters, (asks_holder, life))| Hello {
            protocols,
            version,
            node,
            resource,
            role,
            priority,
            voters,
            asks_holder,
            life,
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
    enum Of {
        U8(u8),
        I32(i32),
        U64(u64),
        Str(String),
    }
    let value = prop_oneof![
        (0..9_u8).prop_map(Of::U8),
        any::<u8>().prop_map(Of::U8),
        any::<i32>().prop_map(Of::I32),
        any::<u64>().prop_map(Of::U64),
        ".{0,20}".prop_map(Of::Str),
    ];
    vec((select(&NAMES[..]), value), 0..40).prop_map(|pairs| {
        pairs.into_iter().fold(List::new(), |list, (name, value)| match value {
            Of::U8(value) => list.with_u8(name, value),
            Of::I32(value) => list.with_i32(name, value),
            Of::U64(value) => list.with_u64(name, value),
            Of::Str(value) => list.with_str(name, &value),
        })
    })
}

proptest! {
    #[test]
    fn what_a_worker_says_is_read_as_it_was_said(said in any_said()) {
        prop_assert_eq!(Said::decode(&said.encode(), "a"), Ok(said));
    }

    #[test]
    fn what_a_daemon_answers_is_read_as_it_was_said(heard in any_heard()) {
        prop_assert_eq!(Heard::decode(&heard.encode()), Ok(heard));
    }

    #[test]
    fn the_first_messages_are_read_as_they_were_said(hello in any_hello()) {
        prop_assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
    }

    #[test]
    fn any_list_is_a_message_or_an_error(list in any_list()) {
        let _ = Hello::decode(&list);
        let _ = Welcome::decode(&list);
        // A decoded message must round-trip, which shows that nothing was decoded only in part.
        if let Ok(said) = Said::decode(&list, "a") {
            prop_assert_eq!(Said::decode(&said.encode(), "a"), Ok(said));
        }
        if let Ok(heard) = Heard::decode(&list) {
            prop_assert_eq!(Heard::decode(&heard.encode()).map(|again| again.verdict), Ok(heard.verdict));
        }
    }

    #[test]
    fn a_hold_is_never_shorter_on_the_wire(ns in any::<u64>()) {
        let hold = Duration::from_nanos(ns);
        prop_assert!(Duration::from_micros(micros(hold)) >= hold);
    }
}

#[test]
fn a_welcome_is_read_as_it_was_said() {
    let welcome = Welcome {
        protocol: 1,
        version: "1.0.0".to_owned(),
        node: "b".to_owned(),
        voters: Voters::new(["a".to_owned()]),
    };
    assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
}

#[test]
fn who_speaks_for_another_is_not_believed() {
    let said = Said::decode(&any_release_of("a").encode(), "b").unwrap();
    assert!(matches!(said, Said::Release(release) if release.node == "b"));
}

fn any_release_of(node: &str) -> Said {
    Said::Release(Release { node: node.to_owned(), epoch: 1, successor: None, reserve: Duration::ZERO, was_held: true })
}

#[test]
fn unknown_names_are_ignored() {
    let said = Said::Complaint { released: true };
    assert_eq!(Said::decode(&said.encode().with_str("colour", "green"), "a"), Ok(said));
}

#[test]
fn the_common_protocol_is_the_newest_that_both_speak() {
    let hello = |least, most| Hello {
        protocols: (least, most),
        version: String::new(),
        node: String::new(),
        resource: String::new(),
        role: Role::Init,
        priority: 0,
        voters: Voters::default(),
        asks_holder: true,
        life: None,
    };
    assert_eq!(hello(1, 9).common_protocol(), Some(1));
    assert_eq!(hello(0, 1).common_protocol(), Some(1));
    assert_eq!(hello(2, 9).common_protocol(), None);
    assert_eq!(hello(0, 0).common_protocol(), None);
}
