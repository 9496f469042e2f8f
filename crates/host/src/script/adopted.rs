//! Sanitizes the script output in what a worker reports. A worker of an earlier release, which the daemon may have
//! adopted, passes it on as the script printed it.

use hastmon_core::hooks::{Exit, HookOutcome};
use hastmon_core::worker::{WorkerEvent, WorkerReport};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::printable;

/// The report with printable texts.
pub fn account(mut report: WorkerReport) -> WorkerReport {
    for event in &mut report.events {
        let WorkerEvent::Finished(finished, output) = event else { continue };
        output.iter_mut().for_each(|line| *line = printable::line(line));
        if let HookOutcome::Ended(Exit::NotStarted(why)) = &mut finished.outcome {
            *why = printable::line(why);
        }
    }
    report
}

/// Parses JSON, such as an event, and makes each string in it printable.
pub fn from_json<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    // Plain ASCII without an escape holds no control character.
    if json.iter().all(|byte| matches!(byte, b' '..=b'~') && *byte != b'\\') {
        return serde_json::from_slice(json).ok();
    }
    let mut value = serde_json::from_slice(json).ok()?;
    sanitize(&mut value);
    // `from_value` would compile a second parser for all events, of several hundred kB.
    serde_json::from_slice(&serde_json::to_vec(&value).ok()?).ok()
}

fn sanitize(value: &mut Value) {
    match value {
        Value::String(text) => *text = printable::text(text),
        Value::Array(values) => values.iter_mut().for_each(sanitize),
        Value::Object(members) => members.values_mut().for_each(sanitize),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hastmon_core::event::Event;
    use hastmon_core::hooks::{FinishedHook, Hook};

    use super::*;

    #[test]
    fn raw_output_is_sanitized_in_reports_and_in_events() {
        let (hook, outcome, took) = (Hook::Start, HookOutcome::Ended(Exit::Code(1)), Duration::ZERO);
        let report = |line: &str| {
            let finished = FinishedHook { hook, outcome: outcome.clone(), took };
            WorkerReport {
                events: vec![WorkerEvent::Finished(finished, vec![line.to_string()])],
                ..WorkerReport::default()
            }
        };
        let event = |line: &str| Event::HookEnded {
            hook,
            outcome: outcome.clone(),
            took,
            output: vec![line.to_string()],
            parts: Vec::new(),
            is_left_over: false,
        };
        let (raw, clean) = ("a\0\x1b[31mb", "a\\u{0}b");
        assert_eq!(account(report(raw)), report(clean));
        assert_eq!(from_json(&serde_json::to_vec(&event(raw)).unwrap()), Some(event(clean)));
    }
}
