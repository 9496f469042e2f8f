//! `hastmonctl explain`: prints the causes and the next step that `cluster` shows, and then the daemon's explanation.

use std::cmp::Reverse;
use std::path::Path;

use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::cluster::view::{Cause, ClusterView};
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
    // An early release, or one in legacy mode, has no view of the cluster.
    if let Ok(view) = cluster::fetch(control) {
        for (name, sentences) in &mut all {
            sentences.splice(..0, opening(&view, name));
        }
    }
    done(&if json { format!("{:#}\n", as_json(&all)) } else { as_text(&all) })
}

/// The worst causes that concern a resource, and then what to do about them.
fn opening(view: &ClusterView, resource: &str) -> Vec<(String, String)> {
    let names = |cause: &Cause| cause.problem.resources.iter().any(|name| name == resource);
    let mut causes: Vec<&Cause> =
        view.causes.iter().filter(|cause| cause.problem.resources.is_empty() || names(cause)).collect();
    let worst = causes.iter().map(|cause| cause.problem.level).max();
    causes.retain(|cause| Some(cause.problem.level) == worst || !cause.choice.is_empty());
    let mut steps: Vec<String> = causes.iter().flat_map(|cause| &cause.choice).map(ToString::to_string).collect();
    if steps.is_empty() {
        let is_explain = |step: &str| {
            view.resources.iter().any(|it| step == format!("hastmonctl explain {}", shell_quote(&it.name)))
        };
        steps.extend(
            causes.iter().filter_map(|cause| cause.next_step()).filter(|step| !is_explain(step)).map(String::from),
        );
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
    sorted.sort_by_key(|entry| Reverse(view::problems_of(entry).iter().map(|problem| problem.is_severe).max()));
    sorted.into_iter().map(|entry| entry.resource.clone()).collect()
}

fn as_text(all: &[Explanation]) -> String {
    let zone = view::local_zone();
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
