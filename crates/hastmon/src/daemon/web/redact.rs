//! Removes command lines and the output of programs from what is served over HTTP, which has no authentication.
//!
//! Messages are plain sentences, also those from nodes of earlier releases. Output in them follows a colon or an opening
//! parenthesis, and a command line follows the keyword of a part. A sentence is therefore cut at the first of these, unless
//! it is known to introduce hastmon's own words. A new or reworded message loses detail instead of revealing output.

use serde_json::Value;

use crate::cluster::view::ClusterView;

/// Takes the place of removed text.
const HIDDEN: &str = "[…]";
/// The keywords of parts. Only the first word after one is kept.
const PARTS: [&str; 8] = ["address ", "unit ", "filesystem ", "ocf ", "process ", "exec ", "postgresql ", "redis "];
/// A clause that ends like this is followed by hastmon's own words, or by a part.
const SAFE_ENDINGS: [&str; 20] = [
    "take over",
    "taking over",
    "takes nothing over",
    "gave up",
    "giving up the primary role",
    "to run the resource",
    "no primary",
    "is not in reach",
    "cannot be reached",
    "which is off",
    "the lease is lost",
    "copy of the data",
    "writes wait",
    "its script does not work",
    " differ",
    " asks",
    "start",
    "stop",
    "kill",
    "status",
];
/// The beginnings of hastmon's own remarks in parentheses.
const SAFE_REMARKS: [&str; 8] = [
    " (reported by ",
    " (hastmonctl ",
    " (also ",
    " (os error ",
    " (uid ",
    " (pid ",
    " (restart ",
    " (replication strict)",
];

/// The fields of the status that hold names or fixed words.
const PLAIN_FIELDS: [&str; 13] = [
    "name",
    "node",
    "role",
    "state",
    "last_role",
    "last_state",
    "address",
    "runs_on",
    "protection",
    "by",
    "setting",
    "keyword",
    "probe",
];
/// The fields of the status that hold sentences. The text in all other fields is hidden.
const SENTENCE_FIELDS: [&str; 7] = ["text", "lacks", "standby", "gives_no_votes", "waits_for", "script", "why"];

/// The part of a message that may be served.
pub(super) fn sentence(text: &str) -> String {
    let mut kept = String::new();
    for piece in text.split_inclusive(": ") {
        let clause = piece.strip_suffix(": ");
        let cuts = [up_to_part, up_to_remark].into_iter().filter_map(|cut| cut(clause.unwrap_or(piece)));
        if let Some(head) = cuts.min_by_key(|head| head.len()) {
            return format!("{kept}{head} {HIDDEN}");
        }
        kept += piece;
        if clause.is_some_and(|clause| !introduces_own_words(clause)) {
            return kept + HIDDEN;
        }
    }
    kept
}

/// If the clause names a part: the clause up to the first word after the part's keyword.
fn up_to_part(clause: &str) -> Option<&str> {
    let is_name = |at: &usize| clause.get(..*at).is_some_and(|before| !before.ends_with("the ") && !is_probe(before));
    let found = PARTS.iter().flat_map(|keyword| clause.match_indices(keyword)).filter(|(at, _)| is_name(at));
    let word_at = found.map(|(at, keyword)| at + keyword.len()).min()?;
    clause.get(..clause.get(word_at..)?.find(' ').map_or(clause.len(), |length| word_at + length))
}

/// If the clause has a parenthesis with unknown content: the clause before it.
fn up_to_remark(clause: &str) -> Option<&str> {
    let mut remarks = clause.match_indices(" (").filter_map(|(at, _)| clause.split_at_checked(at));
    let is_own = |before: &str, remark: &str| {
        let follows_count = before.ends_with(|last: char| last.is_ascii_digit());
        follows_count
            || before.ends_with("starts have failed")
            || SAFE_REMARKS.iter().any(|safe| remark.starts_with(safe))
    };
    remarks.find(|(before, remark)| !is_own(before, remark)).map(|(before, _)| before)
}

fn is_probe(before: &str) -> bool {
    before.ends_with("check ") || before.ends_with("require ")
}

fn introduces_own_words(clause: &str) -> bool {
    match clause.split(' ').collect::<Vec<_>>().as_slice() {
        ["check" | "require", target, .., "fails"] => *target != "command",
        ["on", nodes @ .., _] => nodes.iter().all(|node| node.ends_with(',')),
        [_, "of", _, "votes" | "votes,", ..] => !clause.contains('('),
        ["no", "answer", "within", _] | ["restarting", "the", "resource", ..] => true,
        _ => SAFE_ENDINGS.iter().any(|ending| clause.ends_with(ending)),
    }
}

/// Redacts the output of `status --json`. `field` is the name under which `value` appears.
pub(super) fn status(field: &str, value: &mut Value) {
    match value {
        Value::Object(fields) => fields.iter_mut().for_each(|(field, value)| status(field, value)),
        Value::Array(items) => items.iter_mut().for_each(|item| status(field, item)),
        Value::String(text) if SENTENCE_FIELDS.contains(&field) => *text = sentence(text),
        Value::String(text) if !PLAIN_FIELDS.contains(&field) => *text = HIDDEN.to_string(),
        _ => {}
    }
}

/// Redacts the sentences of the cluster view. Its parts and probes have no arguments, and the problems of nodes come
/// from no program.
pub(super) fn cluster(view: &mut ClusterView) {
    if let Some(worst) = view.problems.first().filter(|worst| !worst.resources.is_empty()) {
        let (before, after) = view.summary.split_once(&worst.text).unwrap_or_default();
        view.summary = format!("{before}{}{after}", sentence(&worst.text));
    }
    let problems = view.problems.iter_mut().filter(|problem| !problem.resources.is_empty());
    let problems = problems.map(|problem| &mut problem.text);
    let reasons = view.resources.iter_mut().filter_map(|resource| resource.no_takeover.as_mut());
    problems.chain(reasons).for_each(|text| *text = sentence(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_end_before_output_and_arguments() {
        for (text, served) in [
            ("on a, b: start: exit code 1: hunter2", "on a, b: start: exit code 1: […]"),
            ("on a: start: process /bin/d --pin hunter2: does not run", "on a: start: process /bin/d […]"),
            (
                "its starts have failed (start: exec /x/start: hunter2)",
                "its starts have failed (start: exec /x/start […]",
            ),
            ("the copy has failed (hunter2)", "the copy has failed […]"),
            ("ocf heartbeat:x pin=hunter2", "ocf heartbeat:x […]"),
            ("on a: check command /bin/c fails: hunter2", "on a: check command /bin/c fails: […]"),
            ("a message of a later release: hunter2", "a message of a later release: […]"),
        ] {
            assert_eq!(sentence(text), served);
        }
    }

    #[test]
    fn own_words_are_kept() {
        for text in [
            "2 of 3 votes, without a: no other node may fail now",
            "b cannot take over: require unit haproxy fails: not running",
            "on a: check http://127.0.0.1/ fails: HTTP 503 after 12 ms",
        ] {
            assert_eq!(sentence(text), text);
        }
    }
}
