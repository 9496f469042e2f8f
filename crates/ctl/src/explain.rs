//! `hastmonctl explain`: prints the daemon's explanation of one resource or of all.

use std::cmp::Reverse;
use std::path::Path;

use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::os::log::clean;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::client::{ControlError, done, query};
use crate::{forward, view};

/// The schema version of `explain --json`.
const SCHEMA: u32 = 1;

/// A resource with its sentences, each under a heading.
type Explanation = (String, Vec<(String, String)>);

pub(crate) fn explain(control: &Path, resource: &str, json: bool) -> Result<u8, ControlError> {
    let names = if resource == ALL_RESOURCES { all_names(control)? } else { vec![resource.to_owned()] };
    let mut all = Vec::new();
    for name in names {
        let sentences = forward::explain(control, &name)?;
        all.push((name, sentences));
    }
    done(&if json { format!("{:#}\n", as_json(&all)) } else { as_text(&all) })
}

fn all_names(control: &Path) -> Result<Vec<String>, ControlError> {
    match query(control, &Request::Status { resources: vec![ALL_RESOURCES.to_owned()] }, StatusReply::decode)? {
        Reply::Entries(entries) => Ok(worst_first(&entries)),
        Reply::Failed(error) => Err(ControlError::Refused(format!("Received error {error} from hastmon."))),
    }
}

/// The names of the resources: those with a severe problem, those with another problem, and then the rest.
pub(crate) fn worst_first(entries: &[Entry<ResourceStatus>]) -> Vec<String> {
    let mut sorted: Vec<_> = entries.iter().filter(|entry| entry.outcome.is_ok()).collect();
    sorted.sort_by_key(|entry| Reverse(view::problems_of(entry).iter().map(|problem| problem.is_severe).max()));
    sorted.into_iter().map(|entry| entry.resource.clone()).collect()
}

fn as_text(all: &[Explanation]) -> String {
    // Use UTC on a host whose time zone is unknown.
    let zone = Some(TimeZone::system()).filter(|zone| !zone.is_unknown()).unwrap_or(TimeZone::UTC);
    let block =
        |(name, sentences): &Explanation| format!("=== {} ===\n{}", clean(name), view::sentences(sentences, &zone));
    match all {
        [] => "This node has no resources.\n".to_owned(),
        [(_, sentences)] => view::sentences(sentences, &zone),
        _ => all.iter().map(block).collect::<Vec<_>>().join("\n"),
    }
}

fn as_json(all: &[Explanation]) -> Value {
    let sentence = |(heading, text): &(String, String)| json!({ "heading": clean(heading), "text": clean(text) });
    let resource = |(name, sentences): &Explanation| {
        let sentences: Vec<Value> = sentences.iter().map(sentence).collect();
        json!({ "name": name, "sentences": sentences })
    };
    json!({ "schema": SCHEMA, "resources": Vec::from_iter(all.iter().map(resource)) })
}

#[cfg(test)]
mod tests {
    use hastmon_core::types::State;

    use super::*;
    use crate::view::tests::entry;

    #[test]
    fn resource_with_the_worst_problem_comes_first() {
        let entries = [
            entry("well", State::Run, Some("a"), &[]),
            entry("late", State::Run, Some("a"), &[(false, "late")]),
            entry("down", State::Stopped, None, &[(false, "paused"), (true, "down")]),
        ];
        assert_eq!(worst_first(&entries), ["down", "late", "well"]);
    }
}
