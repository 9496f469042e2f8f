//! Tests for the names, levels and JSON form of events.

use super::*;
use alloc::string::ToString;
use serde_json::json;

#[test]
fn every_kind_has_one_name_in_the_metric_and_in_json() {
    for kind in Event::KINDS {
        let error = serde_json::from_value::<Event>(json!({ "kind": kind })).err().map(|error| error.to_string());
        assert!(!error.unwrap_or_default().contains("unknown variant"), "{kind}");
    }
    let forced = Event::Forced;
    assert_eq!((forced.kind(), serde_json::to_value(&forced).unwrap()), ("forced", json!({ "kind": "forced" })));
    let many = Event::Repeated { last: Box::new(forced), others: 6 };
    assert_eq!((many.kind(), many.count()), ("forced", 7));
}

#[test]
fn events_round_trip_through_json_with_durations_in_milliseconds() {
    let role = |reason| Event::RoleChanged { old: Role::Primary, new: Role::Secondary, reason };
    let ended = |hook, outcome| {
        let output = Vec::from(["no such device".to_string()]);
        Event::HookEnded {
            hook,
            outcome,
            took: Duration::from_micros(1_234_567),
            output,
            parts: Vec::new(),
            is_left_over: false,
        }
    };
    let start_failed = json!({
        "kind": "hook_ended",
        "detail": { "hook": "start", "outcome": { "ended": { "code": 1 } }, "took_ms": 1234.567, "output": ["no such device"] },
    });
    let paused =
        crate::pause::PauseDetails { by: "root".to_string(), since_unix_s: 1, left: Some(Duration::from_millis(90)) };
    let pause = Pause { version: 3, node: "a".to_string(), paused: Some(paused), ..Default::default() };
    let text = json!({
        "kind": "paused",
        "detail": { "version": 3, "node": "a", "paused": { "by": "root", "since_unix_s": 1, "left_ms": 90.0 } },
    });
    let events = [
        (Event::Paused(pause), Some(text)),
        (Event::PausedTooLong(Pause::default()), None),
        (ended(Hook::Start, HookOutcome::Ended(Exit::Code(1))), Some(start_failed)),
        (
            ended(Hook::Role { old: Role::Init, new: Role::Primary }, HookOutcome::TimedOut(Duration::from_secs(5))),
            None,
        ),
        (ended(Hook::Stop, HookOutcome::Unkillable), None),
        (role(RoleReason::GaveUp(GiveUpReason::LeaseLost { late: Duration::from_millis(3) })), None),
        (role(RoleReason::GaveUp(GiveUpReason::Isolated(Duration::from_millis(3300)))), None),
        (role(RoleReason::Operator("hastmonctl (uid 0)".to_string())), None),
        (Event::WorkerDied { how: "was killed".to_string(), then: WorkerRecovery::Role(Role::Init) }, None),
        (
            Event::Repeated { last: Box::new(Event::HookDropped(Hook::Complain)), others: 3 },
            Some(json!({
                "kind": "repeated", "detail": { "last": { "kind": "hook_dropped", "detail": "complain" }, "others": 3 },
            })),
        ),
    ];
    for (event, expected) in events {
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(serde_json::from_value::<Event>(json.clone()).unwrap(), event, "{json}");
        expected.into_iter().for_each(|expected| assert_eq!(json, expected));
    }
}

#[test]
fn failover_after_a_dead_host_has_its_reason_as_the_only_member() {
    for (reason, member, value) in [
        (
            RoleReason::NoPrimary { silent_for: Duration::from_secs(3), complaints: 2 },
            "no_primary/silent_for_ms",
            json!(3000.0),
        ),
        (RoleReason::Fenced { node: "a".to_string(), complaints: 2 }, "fenced/node", json!("a")),
    ] {
        let event = Event::RoleChanged { old: Role::Secondary, new: Role::Primary, reason };
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(json.pointer(&alloc::format!("/detail/reason/{member}")), Some(&value), "{json}");
        assert_eq!(json["detail"]["reason"].as_object().unwrap().len(), 1, "{json}");
        assert_eq!(serde_json::from_str::<Event>(&serde_json::to_string(&event).unwrap()).unwrap(), event);
    }
}

#[test]
fn hook_with_an_expected_result_is_logged_at_debug_level() {
    let level = |hook, code| {
        let outcome = HookOutcome::Ended(Exit::Code(code));
        Event::HookEnded {
            hook,
            outcome,
            took: Duration::ZERO,
            output: Vec::new(),
            parts: Vec::new(),
            is_left_over: false,
        }
        .level()
    };
    assert_eq!([level(Hook::Start, 0), level(Hook::Status, 0), level(Hook::Status, 1)], [Level::Debug; 3]);
    assert_eq!([level(Hook::Start, 1), level(Hook::Stop, 1), level(Hook::Status, 2)], [Level::Warning; 3]);
}

#[test]
fn votes_pinned_too_briefly_are_not_reported_as_too_few() {
    let text = |pinned| alloc::format!("{}", Event::NotLeftRunning { kept: pinned, of: 3, is_busy: false });
    assert!(text(1).contains("only 1 of 3") && text(2).contains("only until the pause ends"));
}
