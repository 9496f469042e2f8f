//! `hastmonctl cluster` and `history --cluster`: prints what the daemon has collected from all nodes.

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{self, CallError, checked, json_of, with_json};
use hastmon_cluster::view::print::hang;
use hastmon_cluster::view::{ClusterView, Health, NodeView, ReplicaView, ResourceView, Severity};
use hastmon_core::report::replication::{human_bytes, transactions};
use hastmon_host::cluster::history::{Excerpt, HistoryQuery, MergedHistory};
use hastmon_host::history::show::format_lines;
use hastmon_host::os::log::clean;

use crate::client::{self, ControlError, done};
use crate::forward::detail_of;
use crate::unlogged;
use crate::view::{Screen, finding_lines, roughly, width};

/// The daemon waits for the other nodes for less than this.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most problems that are listed below the tables. `--json` has all of them.
const MAX_PROBLEMS: usize = 10;
const UNKNOWN: &str = "unknown";
/// The installed page that has the name of each cause as a heading.
const GUIDE: &str = "/usr/share/doc/hastmon/docs/troubleshooting.md";

/// A line of output, with the severity that decides its colour.
pub(crate) type Line = (Severity, String);

pub(crate) fn fetch(control: &Path) -> Result<ClusterView, CallError> {
    let view: ClusterView = json_of(&checked(client::call(control, None, &call::op(call::CLUSTER), TIMEOUT)?)?)?;
    if let Some(version) = view.nodes.iter().find(|node| node.name == view.node).and_then(|own| own.version.as_ref()) {
        crate::too_old::check_version(version)?;
    }
    Ok(view)
}

pub(crate) fn cluster(control: &Path, json: bool) -> Result<u8, ControlError> {
    let view = fetch(control)?;
    if json {
        return done(&(serde_json::to_string_pretty(&view).map_err(std::io::Error::other)? + "\n"));
    }
    let screen = Screen::of_stdout();
    let paint = |(level, text): Line| match screen {
        Some(screen) if level != Severity::Ok => screen.paint_problem(level == Severity::Critical, &text) + "\n",
        _ => text + "\n",
    };
    let mut text: String = lines(&view).into_iter().map(paint).collect();
    for resource in view.resources.iter().filter(|resource| !resource.replicas.is_empty()) {
        if let Some(line) = unlogged::describe(&resource.name, detail_of(control, &resource.name).as_ref()) {
            text += &format!("\n{}\n", hang("note: ", "  ", &line, width()).join("\n"));
        }
    }
    done(&text)
}

pub(crate) fn history(control: &Path, query: &HistoryQuery, json: bool) -> Result<u8, ControlError> {
    let request = with_json(call::op(call::CLUSTER_HISTORY), query);
    let merged: MergedHistory = json_of(&checked(client::call(control, None, &request, TIMEOUT)?)?)?;
    let code = done(&format_lines(&merged.lines, json)?)?;
    for node in &merged.truncated {
        log::warn!("Older events of {node} are left out. Select fewer with --level info, --resource or --since.");
    }
    for (node, skew_ms) in &merged.skewed {
        log::warn!("The clock of {node} is off by at least {skew_ms} ms, so its events may be out of order.");
    }
    for (node, why) in &merged.missing {
        log::warn!("The events of {node} are missing: {why}");
    }
    Ok(code)
}

/// Shows this node's history to a member of `control_group`, who cannot read the state directory.
pub(crate) fn own_history(control: &Path, query: &HistoryQuery, json: bool) -> Result<u8, ControlError> {
    let request = with_json(call::op(call::HISTORY), query);
    let found: Excerpt = json_of(&checked(client::call(control, None, &request, TIMEOUT)?)?)?;
    if found.is_truncated {
        log::warn!("Older events are left out. Select fewer with --level info, --resource or --since.");
    }
    let lines: Vec<String> = found.lines.into_iter().map(|(_, line)| line).collect();
    done(&format_lines(&lines, json)?)
}

/// The verdict, the two tables, and the problems with their commands.
pub(crate) fn lines(view: &ClusterView) -> Vec<Line> {
    let verdict = match view.level {
        Severity::Ok => "OK",
        Severity::Warning => "WARNING",
        Severity::Critical => "CRITICAL",
    };
    let headline = hang("", "  ", &clean(&format!("{verdict}: {}", view.summary)), width());
    let mut lines: Vec<Line> = headline.into_iter().map(|line| (view.level, line)).collect();
    let nodes = view.nodes.iter().map(|node| node_row(view, node));
    lines.extend(table(["NODE", "STATE", "DRAINED", "VERSION", "CONFIGURATION"], nodes));
    let titles = ["RESOURCE", "RUNS ON", "SINCE", "HEALTH", "TAKEOVER", "REPLICA LAG"];
    lines.extend(table(titles, view.resources.iter().map(resource_row)));
    let on_both: Vec<&str> =
        view.resources.iter().filter(|it| it.address_may_be_on_both).map(|it| it.name.as_str()).collect();
    if !on_both.is_empty() {
        let note = format!(
            "note: allow_address_on_both is on for {}: a partition can put the address on both hosts",
            on_both.join(", ")
        );
        lines.extend([Line::default(), (Severity::Ok, clean(&note))]);
    }
    if view.resources.iter().any(|it| it.manual_takeover_node.is_some()) {
        let note = "note: two hosts need an operator for a takeover; a witness makes it automatic";
        lines.extend([Line::default(), (Severity::Ok, note.to_string())]);
    }
    lines.extend(view.problems.first().map(|_| Line::default()));
    lines.extend(cause_lines(view));
    lines
}

fn cause_lines(view: &ClusterView) -> Vec<Line> {
    let causes = &view.causes;
    let mut lines = Vec::new();
    for cause in causes.iter().take(MAX_PROBLEMS) {
        let mut cause = cause.clone();
        cause.consequences.truncate(MAX_PROBLEMS);
        lines.extend(finding_lines(&cause, width()).into_iter().map(|line| (cause.problem.level, line)));
    }
    let cut = causes.iter().take(MAX_PROBLEMS).map(|cause| cause.consequences.len().saturating_sub(MAX_PROBLEMS));
    let more = causes.len().saturating_sub(MAX_PROBLEMS) + cut.sum::<usize>();
    lines.extend((more > 0).then(|| (Severity::Ok, format!("{more} more: hastmonctl cluster --json"))));
    if !causes.is_empty() {
        lines.extend([Line::default(), (Severity::Ok, format!("Each [name] is a heading in {GUIDE}"))]);
    }
    lines
}

/// An empty line, then the rows in aligned columns.
fn table<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = (Severity, [String; N])>) -> Vec<Line> {
    let rows = rows.map(|(level, cells)| (level, cells.map(|cell| clean(&cell))));
    let rows: Vec<_> = [(Severity::Ok, titles.map(String::from))].into_iter().chain(rows).collect();
    let mut widths = [0; N];
    for (_, cells) in &rows {
        widths.iter_mut().zip(cells).for_each(|(width, cell)| *width = cell.chars().count().max(*width));
    }
    let lines = rows.iter().map(|(level, cells)| {
        let cells: Vec<String> = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        (*level, cells.join("  ").trim_end().to_string())
    });
    [Line::default()].into_iter().chain(lines).collect()
}

fn age(seconds: f64) -> String {
    Duration::try_from_secs_f64(seconds).map_or_else(|_| UNKNOWN.to_string(), roughly)
}

fn node_row(view: &ClusterView, node: &NodeView) -> (Severity, [String; 5]) {
    let state = match (node.up, node.silent_seconds) {
        (true, _) if node.witness == Some(true) => "up, witness".to_string(),
        (true, _) => "up".to_string(),
        (false, Some(seconds)) => format!("{UNKNOWN}, last heard {} ago", age(seconds)),
        (false, None) => format!("{UNKNOWN}, not heard yet"),
    };
    let drained = node.drained.as_ref().map_or("no".to_string(), |order| {
        format!("for {}", roughly(Duration::from_secs((view.unix_ms / 1000).saturating_sub(order.since_unix_seconds))))
    });
    let configuration = match node.same_configuration {
        _ if node.name == view.node => "(this node)",
        Some(true) => "same",
        Some(false) => "DIFFERENT",
        None => UNKNOWN,
    };
    let is_fine = node.drained.is_none() && node.same_configuration == Some(true);
    let version = node.version.as_deref().unwrap_or(UNKNOWN).to_string();
    let cells = [node.name.clone(), state, drained, version, configuration.to_string()];
    (if is_fine { Severity::Ok } else { Severity::Warning }, cells)
}

fn resource_row(resource: &ResourceView) -> (Severity, [String; 6]) {
    let (level, health) = match resource.health {
        Health::Healthy => (Severity::Ok, "healthy"),
        Health::Forced => (Severity::Warning, "FORCED"),
        Health::Starting => (Severity::Warning, "starting"),
        Health::Stopping => (Severity::Warning, "stopping"),
        Health::Stopped if resource.maintenance == Some(hastmon_core::restriction::Maintenance::Detach) => {
            (Severity::Warning, "detached")
        }
        Health::Stopped => (Severity::Warning, "stopped"),
        Health::Failing => (Severity::Critical, "FAILING"),
        Health::Down => (Severity::Critical, "DOWN"),
        Health::Unknown => (Severity::Critical, UNKNOWN),
    };
    let runs_on = resource.runs_on.as_deref().unwrap_or(if resource.health == Health::Unknown { UNKNOWN } else { "-" });
    let since = match resource.running_seconds {
        Some(seconds) => format!("{}{} ago", if resource.running_longer { "over " } else { "" }, age(seconds)),
        None if resource.runs_on.is_some() => UNKNOWN.to_string(),
        None => "-".to_string(),
    };
    let takeover = match resource.takeover_node.as_ref().zip(resource.takeover_seconds) {
        _ if resource.paused.is_some() => "none: paused".to_string(),
        Some((node, _)) if resource.standbys.iter().any(|standby| standby.node == *node && !standby.ready) => {
            format!("{node}, with a warning")
        }
        Some((node, seconds)) => format!("{node} in {seconds:.1} s"),
        None if resource.manual_takeover_node.is_some() => "by command".to_string(),
        None if resource.last_resort_node.is_some() => "last resort".to_string(),
        None if resource.no_takeover.is_some() => "none".to_string(),
        None => UNKNOWN.to_string(),
    };
    let lags: Vec<String> = resource.replicas.iter().map(lag).collect();
    let lags = if lags.is_empty() { "-".to_string() } else { lags.join(", ") };
    (level, [resource.name.clone(), runs_on.to_string(), since, health.to_string(), takeover, lags])
}

fn lag(ReplicaView { node, state, in_sync, lag_bytes, lag_transactions, files_lag_seconds }: &ReplicaView) -> String {
    let mut lag = match (*lag_bytes, *lag_transactions) {
        (Some(bytes), _) => human_bytes(bytes),
        (None, Some(count)) => transactions(count),
        (None, None) => state.clone(),
    };
    lag.extend(files_lag_seconds.map(|seconds| format!(" (files {seconds} s)")));
    format!("{node} {lag}{}", if *in_sync { "" } else { " (not in sync)" })
}
