//! `hastmonctl explain`: prints the causes and the next step that `cluster` shows, and then the daemon's explanation.

use std::cmp::Reverse;
use std::path::Path;

use hastmon_cluster::view::{Cause, ClusterView};
use hastmon_core::report::PROBLEMS;
use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::config_file::shell_quote;
use hastmon_host::os::log::clean;
use serde_json::{Value, json};

use crate::client::{ControlError, done, query};
use crate::{cluster, forward, view};

/// The schema version of `explain --json`.
const SCHEMA: u32 = 1;

/// A resource with its sentences, each under a heading.
type Explanation = (String, Vec<(String, String)>);

pub(crate) fn explain(control: &Path, resource: &str, verbose: bool, json: bool) -> Result<u8, ControlError> {
    let names = if resource == ALL_RESOURCES { all_names(control)? } else { vec![resource.to_owned()] };
    let mut all = Vec::new();
    for name in names {
        let sentences = forward::explain(control, &name, !verbose && !json)?;
        all.push((name, sentences));
    }
    // A node in legacy mode has no view of the cluster.
    let view = cluster::fetch(control).ok();
    if json {
        for (name, sentences) in &mut all {
            sentences.splice(..0, opening(&causes_of(view.as_ref(), name)));
        }
        return done(&format!("{:#}\n", as_json(&all)));
    }
    let zone = view::local_zone();
    let mut blocks = Vec::new();
    for (name, mut sentences) in all.iter().cloned() {
        let causes = causes_of(view.as_ref(), &name);
        let findings: String =
            causes.iter().flat_map(|it| view::finding_lines(it, view::width())).map(|it| it + "\n").collect();
        if !causes.is_empty() && !verbose {
            sentences.retain(|(heading, _)| heading != PROBLEMS);
        }
        let title = if all.len() > 1 { format!("=== {} ===\n", clean(&name)) } else { String::new() };
        let gap = if causes.is_empty() { "" } else { "\n" };
        blocks.push(format!("{title}{findings}{gap}{}", view::sentences(&sentences, &zone)));
    }
    done(&if all.is_empty() { "This node has no resources.\n".to_owned() } else { blocks.join("\n") })
}

/// The causes that concern a resource. None of them refers to this command.
fn causes_of(view: Option<&ClusterView>, resource: &str) -> Vec<Cause> {
    let Some(view) = view else { return Vec::new() };
    let is_explain = |command: &mut String| {
        view.resources.iter().any(|it| *command == format!("hastmonctl explain {}", shell_quote(&it.name)))
    };
    let mut causes = view.causes.clone();
    causes.retain(|it| it.problem.resources.is_empty() || it.problem.resources.iter().any(|name| name == resource));
    for cause in &mut causes {
        cause.problem.command.take_if(is_explain);
    }
    causes
}

/// The causes and their next steps as sentences.
fn opening(causes: &[Cause]) -> Vec<(String, String)> {
    let mut steps: Vec<String> = causes.iter().flat_map(|cause| &cause.choice).map(ToString::to_string).collect();
    if steps.is_empty() {
        steps.extend(causes.iter().filter_map(|cause| cause.problem.command.clone().or_else(|| cause.advice.clone())));
        steps.dedup();
    }
    let titles = causes.iter().map(|cause| ("Cause".to_owned(), cause.title()));
    titles.chain(steps.into_iter().map(|step| ("Next".to_owned(), step))).collect()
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
    sorted.sort_by_key(|entry| Reverse(view::problems_of(entry).iter().map(|problem| problem.severity).max()));
    sorted.into_iter().map(|entry| entry.resource.clone()).collect()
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
