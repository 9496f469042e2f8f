//! Formats the reports of the nodes: the diff, and the effect on each resource.

use std::collections::BTreeMap;

use hastmon_core::preview::Effect;
use hastmon_host::cluster::apply::Report;
use hastmon_host::script::printable;
use serde_json::json;

/// The schema version of `apply --dry-run --json`.
const SCHEMA: u32 = 1;

/// The result of a dry run, with the text or the faults that it would print.
#[derive(Clone, Copy)]
pub(super) enum Outcome<'a> {
    Unchanged(&'a str),
    Changes(&'a str),
    Refused(&'a [String]),
}

/// The output of `apply --dry-run --json`. It leaves out the hashes of secrets that the reports have.
pub(super) fn json(reports: &BTreeMap<&str, Report>, absent: &[&str], outcome: Outcome<'_>) -> String {
    let (outcome, text, errors) = match outcome {
        Outcome::Unchanged(text) => ("unchanged", text, [].as_slice()),
        Outcome::Changes(text) => ("changes", text, [].as_slice()),
        Outcome::Refused(faults) => ("refused", "", faults),
    };
    let node = |(name, report): (&&str, &Report)| {
        json!({
            "name": name,
            "diff": report.diff,
            "resources": report.preview.effects,
            "servers": report.preview.copies,
            "changes_secret": report.preview.changes_secret,
            "warnings": report.warnings,
        })
    };
    let all = json!({
        "schema": SCHEMA,
        "outcome": outcome,
        "text": text,
        "errors": errors,
        "nodes": Vec::from_iter(reports.iter().map(node)),
        "unreachable": absent,
    });
    format!("{all:#}\n")
}

/// Nodes with the same diff, warning or effect are listed together. `is_all`: no further restarts are requested.
pub(super) fn text(reports: &BTreeMap<&str, Report>, is_all: bool) -> String {
    let diffs = grouped(reports, |report| Some(&report.diff).filter(|diff| !diff.is_empty()));
    let mut text: String = diffs.map(|(diff, nodes)| format!("Changes on {nodes}:\n{diff}\n")).collect();
    // Effects are ordered by their weight, so the most important one of each resource remains.
    let effects = grouped(reports, |report| &report.preview.effects);
    let effects: BTreeMap<_, _> = effects.map(|((name, effect), nodes)| (name, (*effect, nodes))).collect();
    text.extend(effects.iter().map(|(name, (effect, nodes))| format!("{name}: {}\n", describe(*effect, nodes))));
    let copies: Vec<_> = grouped(reports, |report| &report.preview.copies).collect();
    text.extend(
        copies.iter().map(|((name, effect), nodes)| {
            format!("{name}: its database server on {nodes} will {}\n", effect.describe())
        }),
    );
    if is_all
        && copies.is_empty()
        && effects.values().all(|(effect, _)| matches!(effect, Effect::Changed | Effect::Added | Effect::Removed))
    {
        text += "Nothing will be started, stopped or restarted.\n";
    }
    let renames = grouped(reports, |report| &report.preview.renames);
    text.extend(
        renames.map(|((old, new), _)| format!("{old}: looks renamed to {new}, and is down until that has started\n")),
    );
    let losses = grouped(reports, |report| &report.preview.losses);
    text.extend(losses.map(|((name, loss), _)| format!("{name}: will LOSE REDUNDANCY: {loss}\n")));
    let secrets = grouped(reports, |report| report.preview.changes_secret.then_some(()));
    text.extend(secrets.map(|((), nodes)| format!("The secret will change on {nodes}.\n")));
    let warnings = grouped(reports, |report| &report.warnings);
    text.extend(warnings.map(|(warning, nodes)| format!("warning: {nodes}: {warning}\n")));
    // Tabs would otherwise become single spaces.
    printable::text(&text.replace('\t', "    "))
}

fn grouped<'a, I: IntoIterator<Item: Ord>>(
    reports: &'a BTreeMap<&str, Report>,
    items: impl Fn(&'a Report) -> I,
) -> impl Iterator<Item = (I::Item, String)> {
    let mut groups: BTreeMap<I::Item, Vec<&str>> = BTreeMap::new();
    for (node, report) in reports {
        items(report).into_iter().for_each(|item| groups.entry(item).or_default().push(node));
    }
    groups.into_iter().map(|(item, nodes)| (item, nodes.join(", ")))
}

fn describe(effect: Effect, nodes: &str) -> String {
    match effect {
        Effect::Changed => format!("new settings on {nodes}"),
        Effect::Added => format!("will be added on {nodes}"),
        Effect::Started => format!("will be added, and STARTED unless it already runs (candidates: {nodes})"),
        Effect::Removed => format!("will be removed from {nodes}, where it does not run"),
        Effect::Readdressed => format!("parts will be added or removed on {nodes}; the other parts keep running"),
        Effect::AfterPause => {
            format!("is paused on {nodes}; its parts change when the pause ends, which may restart it")
        }
        Effect::MustMove => format!("stays on {nodes} until hastmonctl switchover moves it"),
        Effect::Restarted => format!("will be RESTARTED on {nodes}"),
        Effect::Stopped => format!("will be STOPPED on {nodes}, and removed"),
    }
}
