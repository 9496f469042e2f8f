//! Formats hastmonctl's output: the summary and colours on a terminal, and wrapped sentences. The daemon has
//! already decided what is a problem.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};

use hastmon_cluster::view::causes::{self, Absence};
use hastmon_cluster::view::print::hang;
use hastmon_cluster::view::status::runs;
use hastmon_cluster::view::{self, Severity};
use hastmon_core::health::{ProbeKind, ProbeReport, ProbeState};
use hastmon_core::readiness::{Cause, Verdict};
pub(crate) use hastmon_core::time::roughly;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_host::config_file::shell_quote;
use hastmon_host::os::log::clean;
use hastmon_replica::finding::Finding;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The width at which sentences are wrapped, in columns.
const WIDTH: usize = 80;
/// The width of a finding on a wide terminal, and without one.
const MAX_WIDTH: usize = 120;

const RED: &str = "\u{1b}[31m";
const YELLOW: &str = "\u{1b}[33m";
const BOLD: &str = "\u{1b}[1m";
const PLAIN: &str = "\u{1b}[0m";

/// The capabilities of the output terminal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Screen {
    pub(crate) has_colours: bool,
}

impl Screen {
    /// Standard output, if it is a terminal. Colours are used unless `NO_COLOR` is set (no-color.org) or the terminal
    /// is dumb.
    pub(crate) fn of_stdout() -> Option<Self> {
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
        io::stdout().is_terminal().then(|| Self { has_colours: !is_set("NO_COLOR") && !is_dumb })
    }

    fn paint(self, colour: &str, text: &str) -> String {
        if self.has_colours { format!("{colour}{text}{PLAIN}") } else { text.to_string() }
    }

    pub(crate) fn paint_problem(self, is_severe: bool, text: &str) -> String {
        self.paint(if is_severe { RED } else { YELLOW }, text)
    }
}

/// The width to which findings are wrapped.
pub(crate) fn width() -> usize {
    match rustix::termios::tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_col > 0 => usize::from(size.ws_col).min(MAX_WIDTH),
        _ => MAX_WIDTH,
    }
}

/// The lines of a finding, with times in the local zone. They are sanitized, because they may quote script output or
/// another node.
pub(crate) fn finding_lines(cause: &view::Cause, width: usize) -> Vec<String> {
    cause.lines(width, &|text| clean(&in_zone(text, &local_zone())))
}

/// A finding in the status of a resource on `node`.
pub(crate) fn shown(finding: &Finding, resource: &str, node: &str) -> view::Cause {
    view::Cause::of(finding, Some(resource), Some((node, format!("hastmonctl explain {}", shell_quote(resource)))))
}

/// Formats `status` for a terminal: a summary line, then each resource's block with its problems.
pub(crate) fn for_terminal(blocks: &[(&Entry<ResourceStatus>, String)], screen: Screen) -> String {
    let mut text =
        hang("", "  ", &summary(blocks.iter().map(|(entry, _)| *entry), screen), width()).join("\n") + "\n\n";
    for (entry, block) in blocks {
        let mut lines = block.split_inclusive('\n');
        let head = lines.next().unwrap_or_default();
        text += &screen.paint(BOLD, head.trim_end());
        text.push('\n');
        let node =
            entry.outcome.as_ref().ok().and_then(|status| status.detail.as_ref()).map_or("", |detail| &detail.node);
        for finding in problems_of(entry) {
            let mut cause = shown(finding, &entry.resource, node);
            cause.problem.resources.clear();
            for line in finding_lines(&cause, width().saturating_sub("  ".len())) {
                text += &(screen.paint_problem(finding.is_severe(), &format!("  {line}")) + "\n");
            }
        }
        for line in lines {
            text += &match failing_probe(entry, line) {
                Some(report) => screen.paint_problem(report.kind == ProbeKind::Check, line.trim_end()) + "\n",
                None => line.to_string(),
            };
        }
    }
    text
}

/// The line of `status` and `watch` for a probe on one node.
pub(crate) fn probe_line(node: &str, report: &ProbeReport) -> String {
    clean(&format!("{}: {}", report.kind, report.describe(node)))
}

/// The failing probe that this line of a resource's block describes.
fn failing_probe<'a>(entry: &'a Entry<ResourceStatus>, line: &str) -> Option<&'a ProbeReport> {
    let probes = &entry.outcome.as_ref().ok()?.detail.as_ref()?.probes;
    let mut failing = probes.iter().filter(|(_, report)| report.state == ProbeState::Failing);
    failing.find(|(node, report)| probe_line(node, report).trim() == clean(line.trim())).map(|(_, report)| report)
}

/// The summary line: how many resources run, and the worst problem.
pub(crate) struct StatusSummary {
    pub(crate) counts: String,
    /// The severity of the worst problem (`true` if critical), and a text that names it and counts the other problems.
    pub(crate) verdict: Option<(bool, String)>,
    /// The same without the problem's detail, for a place above the problems.
    headline: Option<(bool, String)>,
}

/// Counts the running resources and picks their worst problem. `extra` lists problems that the daemon did not report,
/// each with its resource name.
pub(crate) fn summarize<'a>(
    entries: impl Iterator<Item = &'a Entry<ResourceStatus>> + Clone,
    extra: &[(&str, Finding)],
) -> StatusSummary {
    let known = entries.clone().filter_map(|entry| entry.outcome.as_ref().ok());
    let running = known.clone().filter(|status| runs(status) && !is_crash_looping(status)).count();
    let is_unsure =
        known.clone().any(|status| status.detail.as_ref().is_some_and(|detail| detail.is_location_uncertain));
    let paused = known.clone().filter(|status| status.detail.as_ref().is_some_and(|of| of.pause.is_some())).count();
    let all = known.count();
    let (resources, verb) = match (all, is_unsure) {
        (1, false) => ("resource", "runs"),
        (_, false) => ("resources", "run"),
        // The other resources may be running where this node cannot see them.
        (1, true) => ("resource", "is known to run"),
        (_, true) => ("resources", "are known to run"),
    };
    // Among problems of equal severity, those of a resource that is down come first.
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|entry| entry.outcome.as_ref().is_ok_and(runs));
    let mut problems: Vec<(&str, &Finding)> = extra.iter().map(|(name, problem)| (*name, problem)).collect();
    for entry in &entries {
        problems.extend(problems_of(entry).iter().map(|problem| (entry.resource.as_str(), problem)));
    }
    let details: Vec<&StatusDetail> =
        entries.iter().filter_map(|entry| entry.outcome.as_ref().ok()?.detail.as_ref()).collect();
    let [verdict, headline] = [false, true].map(|is_brief| verdict(&problems, &absence(&details), is_brief));
    // A pause prevents recovery, so it stays visible when a severe problem takes its place.
    let is_severe = verdict.as_ref().is_some_and(|(is_severe, _)| *is_severe);
    let paused = if is_severe && paused > 0 { format!(", {paused} paused") } else { String::new() };
    let alone = match details.iter().filter(|detail| has_lost_its_standbys(detail)).count() {
        0 => String::new(),
        count if count == running => ", without a standby".to_owned(),
        count => format!(", {count} without a standby"),
    };
    StatusSummary { counts: format!("{running} of {all} {resources} {verb}{alone}{paused}"), verdict, headline }
}

fn has_lost_its_standbys(detail: &StatusDetail) -> bool {
    let is_lost = |standby: &Verdict| standby.causes.iter().any(|(cause, _)| *cause == Cause::Unreachable);
    detail.runs_on.is_some() && !detail.standbys.is_empty() && detail.standbys.iter().all(is_lost)
}

/// The nodes that this one neither hears nor reaches.
fn absence<'a>(details: &[&'a StatusDetail]) -> Absence<'a> {
    let mut unreached = BTreeSet::new();
    for detail in details {
        let has_problem = |name: &&str| detail.node_problems.iter().any(|(node, _)| node == name);
        unreached.extend(detail.nodes.iter().map(|of| of.node.as_str()).filter(has_problem));
    }
    let resources: Vec<_> = details.iter().map(|detail| vec![*detail]).collect();
    Absence::of(unreached.into_iter().collect(), &resources)
}

/// Names the cause of the worst problem with the resources that share it, and counts the other causes.
fn verdict(problems: &[(&str, &Finding)], absence: &Absence<'_>, is_brief: bool) -> Option<(bool, String)> {
    let findings = problems.iter().map(|(name, found)| view::Cause::of(found, Some(name), None));
    let causes = causes::group(&causes::sorted(findings), absence);
    let (worst, others) = causes.split_first()?;
    let mut problem = worst.problem.clone();
    if is_brief && let Some(brief) = &worst.brief {
        problem.text.clone_from(brief);
    }
    Some((problem.level == Severity::Critical, format!("{problem}{}", causes::and_more(others.len()))))
}

fn summary<'a>(entries: impl Iterator<Item = &'a Entry<ResourceStatus>> + Clone, screen: Screen) -> String {
    let StatusSummary { counts, headline, .. } = summarize(entries, &[]);
    match headline {
        Some((is_severe, text)) => format!("{counts}; {}", screen.paint_problem(is_severe, &text)),
        None => counts,
    }
}

pub(crate) fn problems_of(entry: &Entry<ResourceStatus>) -> &[Finding] {
    let detail = entry.outcome.as_ref().ok().and_then(|status| status.detail.as_ref());
    detail.map_or(&[], |detail| detail.findings.as_slice())
}

/// Whether the resource is in a crash loop.
fn is_crash_looping(status: &ResourceStatus) -> bool {
    status.detail.as_ref().is_some_and(|detail| detail.recent_exits.is_some())
}

/// The suffix with which the daemon marks a timestamp in a sentence.
const UTC: &str = " UTC";
/// The formats of timestamps, each with its length in bytes.
const TIME_FORMATS: [(&str, usize); 2] = [("%Y-%m-%d %H:%M:%S", 19), ("%Y-%m-%d %H:%M", 16)];

/// Converts the UTC timestamps in a sentence to `zone` and names the zone. The history shows local times, so UTC would
/// be misleading next to it.
pub(crate) fn in_zone(sentence: &str, zone: &TimeZone) -> String {
    let mut text = sentence.to_string();
    for (end, _) in sentence.match_indices(UTC) {
        for (format, len) in TIME_FORMATS {
            let Some(time) = end.checked_sub(len).and_then(|start| sentence.get(start..end)) else { continue };
            if let Ok(zoned) = DateTime::strptime(format, time).and_then(|time| time.to_zoned_datetime(TimeZone::UTC)) {
                let here = zoned.with_time_zone(zone.clone()).strftime(&format!("{format} %Z")).to_string();
                text = text.replace(&format!("{time}{UTC}"), &here);
            }
        }
    }
    text
}

/// The time zone of this host, or UTC if that is unknown.
pub(crate) fn local_zone() -> TimeZone {
    Some(TimeZone::system()).filter(|zone| !zone.is_unknown()).unwrap_or(TimeZone::UTC)
}

/// Sentences under their headings, with times in this zone.
pub(crate) fn sentences(sentences: &[(String, String)], zone: &TimeZone) -> String {
    let mut text = String::new();
    let mut last = None;
    for (heading, sentence) in sentences {
        if last != Some(heading) {
            let gap = if text.is_empty() { "" } else { "\n" };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{gap}{heading}:");
            last = Some(heading);
        }
        text += &item(&in_zone(sentence, zone));
    }
    text
}

/// Formats a sentence as a list item. It is sanitized, because it may quote script output or another node.
fn item(sentence: &str) -> String {
    hang("  - ", "    ", &clean(sentence), WIDTH.min(width())).join("\n") + "\n"
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use hastmon_cluster::view::status::json_of;
    use hastmon_core::types::{Role, State};
    use hastmon_core::wire::reply::WorkerStatus;
    use serde_json::json;

    use super::*;

    pub(crate) fn entry(
        name: &str,
        state: State,
        runs_on: Option<&str>,
        problems: &[(bool, &str)],
    ) -> Entry<ResourceStatus> {
        let problems =
            problems.iter().map(|(is_severe, text)| Finding::new(Default::default(), *is_severe, (*text).to_string()));
        let detail = StatusDetail {
            node: "a".into(),
            runs_on: runs_on.map(ToString::to_string),
            findings: problems.collect(),
            ..StatusDetail::default()
        };
        let status = ResourceStatus {
            exec: "/x".to_string(),
            attempts_max: 5,
            remotes: Vec::new(),
            role: Role::Primary,
            workerpid: 7,
            complaints: 0,
            complaints_critical: 3,
            complaints_interval: Duration::from_secs(60),
            heartbeat: Duration::from_secs(1),
            worker: Some(WorkerStatus { state, attempts: 0 }),
            stuck_for: None,
            lines: Vec::new(),
            detail: Some(detail),
        };
        Entry { resource: name.to_string(), outcome: Ok(status) }
    }

    /// A check that fails on a, and a requirement that passes on b.
    pub(crate) fn probes() -> Vec<(String, ProbeReport)> {
        let report = |kind, name: &str, state, error: &'static str| ProbeReport {
            kind,
            name: name.into(),
            state,
            last_attempt_failed: false,
            error: Some(error.into()),
        };
        vec![
            ("a".into(), report(ProbeKind::Check, "http://x/", ProbeState::Failing, "HTTP 503")),
            ("b".into(), report(ProbeKind::Require, "link eth1", ProbeState::Passing, "no carrier")),
        ]
    }

    #[test]
    fn probes_are_in_the_json_and_failing_ones_are_coloured() {
        let mut web = entry("web", State::Run, Some("a"), &[]);
        web.outcome.as_mut().unwrap().detail.as_mut().unwrap().probes = probes();
        let expected = json!({ "node": "a", "keyword": "check", "probe": "http://x/", "state": "failing", "last_error": "HTTP 503" });
        assert_eq!(json_of(&web)["probes"][0], expected);
        let failing = "  check: http://x/ FAILS on a: HTTP 503";
        let passing = "  require: link eth1 passes on b (last error: no carrier)";
        let text = for_terminal(&[(&web, format!("web:\n{failing}\n{passing}\n"))], Screen { has_colours: true });
        assert!(text.ends_with(&format!("\n{RED}{failing}{PLAIN}\n{passing}\n")), "{text:?}");
    }

    #[test]
    fn summary_counts_resources_and_names_problems() {
        let entries = [
            entry("web", State::Run, Some("a"), &[]),
            entry("db", State::Stopped, Some("b"), &[]),
            entry("storage", State::Stopped, None, &[(true, "no primary"), (true, "1 of 3 votes")]),
        ];
        let without = Screen { has_colours: false };
        let text = "2 of 3 resources run; storage: no primary (and 1 more problem)";
        assert_eq!(summary(entries.iter(), without), text);
        let with = summary(entries.iter(), Screen { has_colours: true });
        assert_eq!(with, "2 of 3 resources run; \u{1b}[31mstorage: no primary (and 1 more problem)\u{1b}[0m");
    }

    #[test]
    fn resource_in_unknown_state_is_not_counted_as_down() {
        let mut web = entry("web", State::Stopped, None, &[]);
        let screen = Screen { has_colours: false };
        assert_eq!(summary([&web].into_iter(), screen), "0 of 1 resource runs");
        web.outcome.as_mut().unwrap().detail.as_mut().unwrap().is_location_uncertain = true;
        assert_eq!(summary([&web].into_iter(), screen), "0 of 1 resource is known to run");
        let db = entry("db", State::Run, Some("a"), &[]);
        assert_eq!(summary([&web, &db].into_iter(), screen), "1 of 2 resources are known to run");
    }

    #[test]
    fn crash_looping_resource_is_not_counted_as_running() {
        let mut web = entry("web", State::Run, Some("a"), &[]);
        web.outcome.as_mut().unwrap().detail.as_mut().unwrap().recent_exits = Some(34);
        let entries = [web, entry("db", State::Run, Some("a"), &[])];
        let screen = Screen { has_colours: false };
        assert_eq!(summary(entries.iter(), screen), "1 of 2 resources run");
        assert_eq!(json_of(&entries[0])["runs"], true, "programs read the state of the moment");
    }

    #[test]
    fn colours_add_no_information_to_the_text() {
        let storage = entry("storage", State::Stopped, None, &[(true, "no primary"), (false, "1 complaint")]);
        let blocks = [(&storage, "storage:\n  role: secondary\n\n".to_string())];
        let plain = for_terminal(&blocks, Screen { has_colours: false });
        let expected = format!(
            "0 of 1 resource runs; storage: no primary (and 1 more problem)\n\n\
             storage:\n  ! no primary [unnamed]\n{next}\n  ! 1 complaint [unnamed]\n{next}\n  role: secondary\n\n",
            next = "      Next, on a: hastmonctl explain storage"
        );
        assert_eq!(plain, expected);
        let mut coloured = for_terminal(&blocks, Screen { has_colours: true });
        assert!(coloured.contains(RED) && coloured.contains(YELLOW));
        for code in [RED, YELLOW, BOLD, PLAIN] {
            coloured = coloured.replace(code, "");
        }
        assert_eq!(coloured, plain);
    }

    #[test]
    fn summary_uses_the_colour_of_the_most_severe_problem() {
        let entries = [entry("web", State::Run, None, &[(false, "paused by root on a"), (true, "1 of 3 votes")])];
        let text = summary(entries.iter(), Screen { has_colours: true });
        assert_eq!(text, "1 of 1 resource runs; \u{1b}[31mweb: 1 of 3 votes (and 1 more problem)\u{1b}[0m");
    }

    #[test]
    fn summary_prefers_a_resource_that_is_down_and_counts_shared_problems_once() {
        let away = (false, "2 of 3 votes");
        let entries = [
            entry("web", State::Run, Some("a"), &[(true, "forced by an operator"), away]),
            entry("db", State::Stopped, None, &[(true, "no primary"), away]),
            entry("mail", State::Stopped, None, &[(true, "no primary"), away]),
        ];
        let text = summary(entries.iter(), Screen { has_colours: false });
        assert_eq!(text, "1 of 3 resources run; db, mail: no primary (and 2 more problems)");
    }

    #[test]
    fn pause_stays_visible_next_to_a_severe_problem() {
        let mut web = entry("web", State::Stopped, None, &[(false, "paused by root on a"), (true, "no primary")]);
        let pause = hastmon_core::pause::PauseDetails { by: "root".to_string(), since_unix_s: 0, left: None };
        web.outcome.as_mut().unwrap().detail.as_mut().unwrap().pause = Some(("a".to_string(), pause));
        let text = summary([&web].into_iter(), Screen { has_colours: false });
        assert_eq!(text, "0 of 1 resource runs, 1 paused; web: no primary (and 1 more problem)");
    }

    #[test]
    fn timestamps_are_converted_to_the_named_local_zone() {
        let tokyo = TimeZone::posix("JST-9").unwrap();
        let shown = |text: &str| in_zone(text, &tokyo);
        assert_eq!(
            shown("b became primary at 2026-12-21 17:14:50 UTC: x."),
            "b became primary at 2026-12-22 02:14:50 JST: x."
        );
        assert_eq!(shown("since about 2026-12-21 17:14 UTC."), "since about 2026-12-22 02:14 JST.");
        for text in ["in UTC", " UTC", "é2026-12-21 17:14:5 UTC", "2026-13-21 17:14:50 UTC", "no time"] {
            assert_eq!(shown(text), text);
        }
        let text = "since 2026-12-21 17:14:50 UTC";
        assert_eq!(in_zone(text, &TimeZone::UTC), text);
    }

    #[test]
    fn sentences_are_wrapped_under_their_headings() {
        let long = "word ".repeat(30).trim_end().to_string();
        let pairs = [("Why", long.as_str()), ("Why", "b."), ("Protection", "c.")];
        let pairs = pairs.map(|(heading, text)| (heading.to_string(), text.to_string()));
        let text = sentences(&pairs, &TimeZone::UTC);
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        assert!(text.starts_with("Why:\n  - word") && text.ends_with("  - b.\n\nProtection:\n  - c.\n"), "{text}");
    }

    #[test]
    fn command_at_the_end_of_a_sentence_is_never_wrapped() {
        for words in 0..WIDTH {
            let text = item(&format!("{}Run on b: hastmonctl takeover db web", "x ".repeat(words)));
            assert!(text.ends_with(" hastmonctl takeover db web\n"), "{text}");
        }
    }
}
