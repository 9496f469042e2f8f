//! Renders the `watch` model on a screen of any size. All external text passes through [`clean`], so the daemon and the
//! history cannot inject terminal control sequences.

use std::time::Duration;

use hastmon_cluster::view::Severity;
use hastmon_cluster::view::print::hang;
use hastmon_core::health::{ProbeKind, ProbeState};
use hastmon_core::types::Role;
use hastmon_core::wire::detail::{NodeDetail, StatusDetail};
use hastmon_core::wire::reply::{Entry, ResourceStatus};
use hastmon_host::os::log::{clean, format_line};
use hastmon_replica::finding::Finding;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use ratatui::Frame;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Style};

use super::model::{Mode, Now, WatchModel, nodes};
use crate::view::{StatusSummary, probe_line, roughly, summarize};

/// The minimum and maximum width of the resource name column.
const NAME_WIDTH: (u16, u16) = (6, 24);
/// The width of the markers before a name: `>` for the selected row, `!` for a problem.
const MARKER_WIDTH: u16 = 2;
/// The table columns after the name: title, width and rank. The highest rank is dropped first on a narrow screen.
const COLUMNS: [(&str, u16, u8); 7] = [
    ("ROLE", 9, 3),
    ("STATE", 10, 1),
    ("PRIMARY", 8, 2),
    ("LEASE", 9, 4),
    ("VOTES", 5, 5),
    ("PROTECTION", 13, 7),
    ("STANDBY", 7, 6),
];
/// The columns of the node table, with their widths.
const NODE_COLUMNS: [(&str, u16); 6] =
    [("NODE", 12), ("ROLE", 9), ("STATE", 10), ("CONNECTION", 13), ("SINCE", 7), ("PRIORITY", 8)];
/// The maximum number of lines for a command's output.
const COMMAND_LINES: u16 = 8;
/// Below this height, the table gets all lines.
const SMALL_HEIGHT: u16 = 8;
/// The cluster is shown above the events if at least this many lines remain for them.
const EVENT_LINES: usize = 8;
/// The maximum number of lines for the prompt at the bottom.
const PROMPT_LINES: usize = 3;

const KEYS: &str = "j/k select  s switch over  p pause  u resume  c cluster  ? help  q quit";
const HELP: [&str; 14] = [
    "j, k, arrows   select a resource",
    "s              switch it over; prompts for the target node",
    "p              pause it: no start, stop or failover",
    "u              resume it: end the pause",
    "c              show the whole cluster; a tall window always does",
    "Esc            dismiss the output of a command",
    "Ctrl-L         redraw the screen",
    "Ctrl-Z         suspend; fg resumes",
    "q, Ctrl-C      quit",
    "",
    "Every change asks for confirmation: y confirms; any other key,",
    "including Enter, cancels. A running command continues if you quit.",
    "> selected   ! has a problem, shown below the table",
    "LEASE: time left here, or the node that this node's vote is bound to",
];

/// Display settings that are not part of the model: colours and the time zone.
#[derive(Clone, Debug)]
pub(super) struct Theme {
    pub(super) has_colours: bool,
    pub(super) zone: TimeZone,
}

impl Theme {
    fn problem_style(&self, is_grave: bool) -> Style {
        let style = Style::new();
        match (self.has_colours, is_grave) {
            (true, true) => style.fg(Color::Red),
            (true, false) => style.fg(Color::Yellow),
            (false, _) => style,
        }
    }

    fn clock(&self, unix_ms: u64) -> String {
        let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
        time.to_zoned_datetime(self.zone.clone()).strftime("%H:%M:%S").to_string()
    }
}

const BOLD: Style = Style::new().bold();
const PLAIN: Style = Style::new();

/// A screen area that is filled from the top. Lines that do not fit are dropped.
struct Page<'a> {
    buffer: &'a mut Buffer,
    area: Rect,
}

impl Page<'_> {
    /// Splits off the next `lines` lines, or as many as remain.
    fn take(&mut self, lines: u16) -> Page<'_> {
        let area = Rect { height: lines.min(self.area.height), ..self.area };
        self.area.y += area.height;
        self.area.height -= area.height;
        Page { buffer: self.buffer, area }
    }

    fn line(&mut self, text: &str, style: Style) {
        self.parts(&[(text, style)]);
    }

    fn parts(&mut self, parts: &[(&str, Style)]) {
        let area = self.take(1).area;
        if area.height == 0 {
            return;
        }
        let end = area.right();
        let mut x = area.x;
        for (text, style) in parts {
            x = self.buffer.set_stringn(x, area.y, text, end.saturating_sub(x).into(), *style).0;
        }
    }

    /// Writes a row: the marker, then cells of the given widths, one column apart.
    fn cells(&mut self, mark: &str, cells: &[(u16, String, Style)]) {
        let area = self.take(1).area;
        if area.height == 0 {
            return;
        }
        self.buffer.set_stringn(area.x, area.y, mark, area.width.into(), PLAIN);
        let mut x = area.x.saturating_add(MARKER_WIDTH);
        for (width, text, style) in cells {
            let space = area.right().saturating_sub(x).min(*width);
            self.buffer.set_stringn(x.min(area.right()), area.y, text, space.into(), *style);
            x = x.saturating_add(*width).saturating_add(1);
        }
    }

    fn heading(&mut self, text: &str) {
        let width = usize::from(self.area.width);
        self.line(&format!("{:-<width$}", format!("-- {text} ")), BOLD);
    }
}

/// Draws the whole screen.
pub(super) fn draw(model: &WatchModel, now: Now, theme: &Theme, frame: &mut Frame<'_>) {
    let area = frame.area();
    let mut page = Page { buffer: frame.buffer_mut(), area };
    let prompt = prompt(model, area.width.into());
    let bottom = u16::try_from(prompt.len()).unwrap_or(1).min(area.height.saturating_sub(1));
    head(&mut page.take(1), model, now, theme);
    let body = page.area.height.saturating_sub(bottom);
    match &model.mode {
        Mode::Help => HELP.iter().for_each(|line| page.take(body).line(line, PLAIN)),
        Mode::Cluster => cluster(&mut page.take(body), model, theme),
        Mode::Choose { targets, at, .. } => choice(&mut page.take(body), targets, *at),
        Mode::Table | Mode::Confirm(_) => parts(&mut page.take(body), model, now, theme),
    }
    let is_question = matches!(model.mode, Mode::Choose { .. } | Mode::Confirm(_));
    let y = area.bottom().saturating_sub(bottom);
    let mut page = Page { buffer: frame.buffer_mut(), area: Rect { y, height: bottom, ..area } };
    prompt.iter().for_each(|line| page.line(line, if is_question { Style::new().reversed() } else { BOLD }));
}

/// The bottom lines: a question, the response to the last key, or the key list.
fn prompt(model: &WatchModel, width: usize) -> Vec<String> {
    let text = match (&model.mode, &model.notice) {
        (Mode::Confirm(command), _) => {
            format!("Really? y = yes, every other key = no: {}", clean(&command.text()))
        }
        (Mode::Choose { resource, .. }, _) => {
            format!("Move {} to which node? j/k, Enter; Esc = cancel", clean(resource))
        }
        (_, Some(notice)) => clean(notice),
        (Mode::Help | Mode::Cluster, None) => return vec!["Press any key to continue.".to_string()],
        (Mode::Table, None) => return vec![KEYS.to_string()],
    };
    hang("", "", &text, width).into_iter().take(PROMPT_LINES).collect()
}

/// Draws the top line: the `status` summary or a notice that the daemon is silent, with the node name and the time on
/// the right.
fn head(page: &mut Page<'_>, model: &WatchModel, now: Now, theme: &Theme) {
    let area = page.area;
    let node = model.entries().iter().find_map(detail).map(|detail| format!("{} ", clean(&detail.node)));
    let corner = format!(" {}{}", node.unwrap_or_default(), theme.clock(now.unix_ms));
    if let Some(silence) = model.silence(now) {
        let since = theme.clock(silence.since_unix_ms);
        let text = format!("no answer from hastmon since {since}; trying again ({})", clean(silence.why));
        page.line(&text, theme.problem_style(true).bold());
    } else if model.is_new() {
        page.line("asking hastmon ...", PLAIN);
    } else {
        let StatusSummary { counts, verdict, .. } = summarize(model.entries().iter(), &[]);
        let problems = verdict.iter().map(|(is_grave, text)| (clean(text), theme.problem_style(*is_grave)));
        let problems: Vec<_> = problems.collect();
        let rest = problems.iter().flat_map(|(text, style)| [("; ", PLAIN), (text.as_str(), *style)]);
        page.parts(&[(counts.as_str(), BOLD)].into_iter().chain(rest).collect::<Vec<_>>());
    }
    // Draw the node and time only if there is space: problems are more important.
    let length = u16::try_from(corner.chars().count()).unwrap_or(u16::MAX);
    let Some(x) = area.right().checked_sub(length).filter(|x| *x >= area.x && area.height > 0) else { return };
    let is_free = (x..area.right()).all(|x| page.buffer.cell((x, area.y)).is_none_or(|cell| cell.symbol() == " "));
    if is_free {
        page.buffer.set_string(x, area.y, corner, PLAIN);
    }
}

fn detail(entry: &Entry<ResourceStatus>) -> Option<&StatusDetail> {
    entry.outcome.as_ref().ok()?.detail.as_ref()
}

/// Draws the table, the command output, the selected resource and the events. Each gets the height it needs up to its
/// share, and the events get the rest.
fn parts(page: &mut Page<'_>, model: &WatchModel, now: Now, theme: &Theme) {
    let rows = u16::try_from(model.entries().len()).unwrap_or(u16::MAX).saturating_add(1);
    let share = if page.area.height < SMALL_HEIGHT { page.area.height } else { page.area.height.saturating_mul(2) / 5 };
    table(&mut page.take(rows.min(share)), model, now, theme);
    if let Some(running) = &model.running {
        let how = if running.is_finished { "finished; Esc to dismiss" } else { "running" };
        let printed = u16::try_from(running.lines.len()).unwrap_or(u16::MAX).saturating_add(1);
        let mut page = page.take(printed.min(COMMAND_LINES));
        page.heading(&format!("{} ({how})", clean(&running.command.text())));
        let skip = running.lines.len().saturating_sub(page.area.height.into());
        running.lines.iter().skip(skip).for_each(|line| page.line(&clean(line), PLAIN));
    }
    if let Some(entry) = model.entries().get(model.selected()) {
        let share = page.area.height.saturating_mul(3) / 5;
        let events = page.area.height.saturating_sub(share);
        let used = resource(&mut Page { buffer: page.buffer, area: Rect { height: share, ..page.area } }, entry, theme);
        debug_assert!(used <= page.area.height.saturating_sub(events), "a page takes no more than it has");
        page.take(used);
    }
    if !model.cluster.is_empty() && usize::from(page.area.height) > model.cluster.len() + EVENT_LINES {
        cluster(page, model, theme);
    }
    events(page, model, theme);
}

/// Draws the output of `hastmonctl cluster`.
fn cluster(page: &mut Page<'_>, model: &WatchModel, theme: &Theme) {
    page.heading("Cluster");
    for (level, text) in &model.cluster {
        let style = if *level == Severity::Ok { PLAIN } else { theme.problem_style(*level == Severity::Critical) };
        page.line(&clean(text), style);
    }
}

fn table(page: &mut Page<'_>, model: &WatchModel, now: Now, theme: &Theme) {
    // The total width of the columns up to a rank.
    let width =
        |last: u8| COLUMNS.iter().filter(|(.., rank)| *rank <= last).map(|(_, width, _)| width + 1).sum::<u16>();
    let ranks = COLUMNS.iter().map(|(.., rank)| *rank);
    let last = ranks.filter(|rank| MARKER_WIDTH + NAME_WIDTH.0 + width(*rank) <= page.area.width).max().unwrap_or(0);
    let name = page.area.width.saturating_sub(MARKER_WIDTH + width(last)).clamp(1, NAME_WIDTH.1);
    let row = |first: String, cells: [String; 7], style: Style| -> Vec<(u16, String, Style)> {
        let cells = COLUMNS.iter().zip(cells).filter(|((.., rank), _)| *rank <= last);
        let cells = cells.map(|((_, width, _), text)| (*width, text, style));
        [(name, first, style)].into_iter().chain(cells).collect()
    };
    let count = model.entries().len();
    let titles = COLUMNS.map(|(title, ..)| title.to_string());
    let space = usize::from(page.area.height).saturating_sub(1);
    // Scroll so that the selected row is visible.
    let first = (model.selected() + 1).saturating_sub(space).min(count.saturating_sub(space));
    let title = if count > space { format!("{}/{count}", model.selected() + 1) } else { "RESOURCE".to_string() };
    page.cells("", &row(title, titles, BOLD));
    for (at, entry) in model.entries().iter().enumerate().skip(first).take(space) {
        let is_selected = at == model.selected();
        let problems = detail(entry).map_or(&[][..], |detail| detail.findings.as_slice());
        let is_grave = problems.iter().any(Finding::is_severe);
        let style = if problems.is_empty() { PLAIN } else { theme.problem_style(is_grave) };
        let is_wrong = !problems.is_empty() || entry.outcome.is_err();
        let mark = [if is_selected { '>' } else { ' ' }, if is_wrong { '!' } else { ' ' }].iter().collect::<String>();
        let style = if is_selected { style.bold() } else { style };
        page.cells(&mark, &row(clean(&entry.resource), cells(model, now, entry), style));
    }
}

fn cells(model: &WatchModel, now: Now, entry: &Entry<ResourceStatus>) -> [String; 7] {
    let status = match &entry.outcome {
        Ok(status) => status,
        Err(error) => return std::array::from_fn(|at| if at == 0 { format!("error {error}") } else { String::new() }),
    };
    let dash = || "-".to_string();
    let state = status.worker.as_ref().map_or_else(dash, |worker| worker.state.to_string());
    let is_paused = detail(entry).is_some_and(|detail| detail.pause.is_some());
    let state = if is_paused { format!("paused,{state}") } else { state };
    let Some(detail) = &status.detail else {
        return [status.role.to_string(), state, dash(), dash(), dash(), dash(), dash()];
    };
    let lease = match (detail.is_forced, detail.lease_left, &detail.bound) {
        (true, ..) => "FORCED".to_string(),
        _ if detail.is_lease_pinned => "kept".to_string(),
        _ if detail.is_vote_recovered => dash(),
        (false, None, Some((holder, _))) if detail.is_vote_pinned => format!("{} kept", clean(holder)),
        (false, Some(left), _) => seconds(model.left(now, left)),
        (false, None, Some((holder, left))) => format!("{} {}", clean(holder), seconds(model.left(now, *left))),
        (false, None, None) => dash(),
    };
    // A primary shows its votes; other nodes show the votes that they could get.
    let votes = if status.role == Role::Primary { detail.votes } else { detail.reachable };
    [
        status.role.to_string(),
        state,
        detail.runs_on.as_deref().map_or_else(dash, clean),
        lease,
        votes.map_or_else(dash, |votes| format!("{votes}/{}", detail.voters)),
        detail.protection.as_str().to_string(),
        detail.takeover_time.map_or_else(dash, |after| format!("~{}", seconds(after))),
    ]
}

/// The `paused` status line: by whom, since when, and how many votes are pinned for the primary.
fn paused(status: &ResourceStatus) -> Option<&str> {
    status.lines.iter().find(|(name, _)| name == "paused").map(|(_, value)| value.as_str())
}

fn seconds(span: Duration) -> String {
    format!("{:.1} s", span.as_secs_f64())
}

/// Draws the selected resource's problems, nodes and outbound connections. Returns the number of lines used.
fn resource(page: &mut Page<'_>, entry: &Entry<ResourceStatus>, theme: &Theme) -> u16 {
    let height = page.area.height;
    page.heading(&clean(&entry.resource));
    let Ok(status) = &entry.outcome else { return height - page.area.height };
    if let Some(by) = paused(status) {
        page.line(&format!("paused: {}", clean(by)), theme.problem_style(false).bold());
    }
    let detail = status.detail.as_ref();
    // A pause is the first problem in the list, and was already shown above in more detail.
    let already_shown = usize::from(paused(status).is_some() && detail.is_some_and(|detail| detail.pause.is_some()));
    let problems = detail.map_or(&[][..], |detail| detail.findings.as_slice());
    for finding in problems.iter().skip(already_shown) {
        page.line(&format!("! {}", clean(&finding.text())), theme.problem_style(finding.is_severe()));
    }
    if let Some(why) = detail.and_then(|detail| detail.waiting_for.as_ref()) {
        page.line(&format!("waits: {}", clean(why)), PLAIN);
    }
    for failure in detail.map_or(&[][..], |detail| detail.script_failures.as_slice()) {
        page.line(&format!("script: {}", clean(failure)), theme.problem_style(false));
    }
    if let Some(standby) = detail.and_then(|detail| detail.takeover_outlook.as_ref()) {
        page.line(&format!("standby: {}", clean(standby)), PLAIN);
    }
    page.cells("", &NODE_COLUMNS.map(|(title, width)| (width, title.to_string(), BOLD)));
    let me = detail.map_or("", |detail| detail.node.as_str());
    for node in nodes(status) {
        page.cells("", &node_cells(node, node.node == me));
    }
    detail.into_iter().for_each(|detail| copies(page, detail, theme));
    detail.into_iter().for_each(|detail| probes(page, detail, theme));
    for silent in nodes(status).iter().filter_map(NodeDetail::describe_silence) {
        page.line(&format!("  silent: {}", clean(&silent)), PLAIN);
    }
    for remote in &status.remotes {
        let state = match (&remote.role, &remote.state) {
            (Some(role), Some(state)) => format!("{role}/{state}"),
            (_, state) => state.clone().unwrap_or_else(|| "not called".to_string()),
        };
        page.line(&format!("  calls {}: {}", clean(&remote.addr), clean(&state)), PLAIN);
    }
    height - page.area.height
}

/// Draws each node's copy of replicated data, and marks those that cannot be promoted.
fn copies(page: &mut Page<'_>, detail: &StatusDetail, theme: &Theme) {
    let Some(replication) = &detail.replication else { return };
    for copy in replication.copies.iter().chain(&replication.files) {
        let (label, is_synchronous) =
            if copy.has_files { ("files", false) } else { ("copy", replication.is_synchronous) };
        let is_well = (copy.is_in_sync || copy.is_reserve) && copy.state.is_some_and(|state| state.is_promotable());
        let (marker, style) = if is_well { (' ', PLAIN) } else { ('!', theme.problem_style(false).bold()) };
        page.line(&format!("{marker} {label}: {}", clean(&copy.describe(is_synchronous))), style);
    }
}

/// Draws each probe's result on each node. Failing probes come first, because lines that do not fit are dropped.
fn probes(page: &mut Page<'_>, detail: &StatusDetail, theme: &Theme) {
    let (failing, others): (Vec<_>, Vec<_>) =
        detail.probes.iter().partition(|(_, report)| report.state == ProbeState::Failing);
    for (node, report) in failing {
        let style = theme.problem_style(report.kind == ProbeKind::Check).bold();
        page.line(&format!("! {}", probe_line(node, report)), style);
    }
    for (node, report) in others {
        page.line(&format!("  {}", probe_line(node, report)), PLAIN);
    }
}

fn node_cells(node: &NodeDetail, is_me: bool) -> [(u16, String, Style); 6] {
    let dash = || "-".to_string();
    let connection = match (is_me, node.connected_for, node.last_report) {
        (true, ..) => "this node",
        (false, Some(_), _) => "connected",
        (false, None, Some(_)) => "silent",
        (false, None, None) => "not connected",
    };
    let since = node.connected_for.or(node.last_report.map(|(.., silent_for)| silent_for));
    let [name, role, state, link, width, priority] = NODE_COLUMNS.map(|(_, width)| width);
    [
        (name, clean(&node.node), PLAIN),
        (role, node.role.map_or_else(dash, |role| role.to_string()), PLAIN),
        (state, node.state.map_or_else(dash, |state| state.to_string()), PLAIN),
        (link, connection.to_string(), PLAIN),
        (width, since.map_or_else(dash, roughly), PLAIN),
        (priority, node.priority.map_or_else(dash, |priority| priority.to_string()), PLAIN),
    ]
}

fn choice(page: &mut Page<'_>, targets: &[Option<NodeDetail>], chosen: usize) {
    // Scroll so that the chosen target is visible.
    let space = usize::from(page.area.height);
    let first = (chosen + 1).saturating_sub(space);
    for (at, target) in targets.iter().enumerate().skip(first) {
        let mark = if at == chosen { ">" } else { " " };
        match target {
            None => page.cells(mark, &[(page.area.width, "the best ready node".to_string(), PLAIN)]),
            Some(node) => page.cells(mark, &node_cells(node, false)),
        }
    }
}

fn events(page: &mut Page<'_>, model: &WatchModel, theme: &Theme) {
    match &model.no_history {
        None => page.heading("Last events"),
        Some(why) => page.heading(&format!("No events: {}", clean(why))),
    }
    let skip = model.events.len().saturating_sub(page.area.height.into());
    for event in model.events.iter().skip(skip) {
        let (level, style) = match event.level.as_str() {
            "error" => ("ERROR ", theme.problem_style(true)),
            "warning" => ("WARNING ", theme.problem_style(false)),
            _ => ("", PLAIN),
        };
        let text = format_line(event.resource.as_deref(), format_args!("{}", event.text));
        page.parts(&[(&theme.clock(event.unix_ms), PLAIN), (" ", PLAIN), (level, style), (&text, PLAIN)]);
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::pause::PauseDetails;
    use hastmon_core::types::State;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::model::tests::{answered, at, entry, event, press, stopped};
    use super::super::model::{Key, WatchInput};
    use super::*;

    fn buffer(model: &WatchModel, now: Now, (width, height): (u16, u16), has_colours: bool) -> Buffer {
        let theme = Theme { has_colours, zone: TimeZone::UTC };
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(model, now, &theme, frame)).unwrap();
        terminal.backend().buffer().clone()
    }

    fn lines(buffer: &Buffer) -> Vec<String> {
        let row = |y| (0..buffer.area.width).map(|x| buffer[(x, y)].symbol()).collect::<String>();
        (0..buffer.area.height).map(|y| row(y).trim_end().to_string()).collect()
    }

    /// The screen as text, without spaces at the ends of lines.
    fn screen(model: &WatchModel, now: Now, size: (u16, u16)) -> String {
        lines(&buffer(model, now, size, false)).join("\n")
    }

    fn cluster() -> WatchModel {
        let mut model = answered(vec![entry("web"), entry("db"), stopped("storage")]);
        let events = vec![
            event(Some("web"), "info", "connected to b (tcp4://192.0.2.2)"),
            event(Some("storage"), "warning", "lost the majority"),
        ];
        model.handle(at(0), WatchInput::Events { is_start: true, events });
        model
    }

    #[test]
    fn screen_of_80_columns_shows_everything() {
        let expected = "\
2 of 3 resources run; storage: no primary (and 1 more problem)        a 00:00:00
  RESOURCE   ROLE      STATE      PRIMARY  LEASE     VOTES PROTECTION    STANDBY
> web        primary   run        a        2.1 s     3/3   lease         -
  db         primary   run        a        2.1 s     3/3   lease         -
 !storage    secondary stopped    -        -         1/3   lease         -
-- web -------------------------------------------------------------------------
  NODE         ROLE      STATE      CONNECTION    SINCE   PRIORITY
  a            primary   run        this node     -       0
  b            secondary stopped    connected     1 min   1
  w            watchdog  run        connected     12 s    100
  calls tcp4://192.0.2.2: connected
-- Last events -----------------------------------------------------------------
00:00:00 [web] connected to b (tcp4://192.0.2.2)
00:00:00 WARNING [storage] lost the majority









j/k select  s switch over  p pause  u resume  c cluster  ? help  q quit";
        let found = screen(&cluster(), at(400), (80, 24));
        assert_eq!(found, expected, "\n{found}");
    }

    #[test]
    fn selected_resource_shows_its_pause_and_problems() {
        let mut paused = stopped("storage");
        let status = paused.outcome.as_mut().unwrap();
        status.lines = vec![("paused".to_string(), "by root on a since then".to_string())];
        let by_root = PauseDetails { by: "root".to_string(), since_unix_s: 0, left: None };
        let detail = status.detail.as_mut().unwrap();
        detail.pause = Some(("a".to_string(), by_root));
        detail.findings.insert(0, Finding::new(Default::default(), false, "paused by root on a".to_string()));
        detail.waiting_for = Some("for votes".into());
        let found = screen(&answered(vec![paused]), at(0), (120, 40));
        for part in [
            "\n>!storage",
            " paused,sto ",
            "\npaused: by root on a since then\n! no primary\n! 1 of 3 votes\nwaits: for votes\n",
            "\n  b            -         -          not connected -       -\n",
        ] {
            assert!(found.contains(part), "{part}\n{found}");
        }
    }

    #[test]
    fn silent_node_is_not_shown_as_a_second_primary() {
        let mut taken_over = entry("web");
        let nodes = &mut taken_over.outcome.as_mut().unwrap().detail.as_mut().unwrap().nodes;
        let last_report = Some((Role::Primary, State::Run, Duration::from_millis(4100)));
        nodes[1] = NodeDetail { node: "b".to_string(), last_report, ..NodeDetail::default() };
        let found = screen(&answered(vec![taken_over]), at(0), (80, 24));
        assert!(found.contains("\n  b            -         -          silent        4 s     -\n"), "{found}");
        assert!(found.contains("\n  silent: b for 4.1 s; before that it was primary, state run\n"), "{found}");
    }

    #[test]
    fn probes_are_shown_with_failing_ones_first_and_marked() {
        let mut web = entry("web");
        let probes = crate::view::tests::probes().into_iter().rev().collect();
        web.outcome.as_mut().unwrap().detail.as_mut().unwrap().probes = probes;
        let found = screen(&answered(vec![web]), at(0), (80, 24));
        let lines =
            "\n! check: http://x/ FAILS on a: HTTP 503\n  require: link eth1 passes on b (last error: no carrier)\n";
        assert!(found.contains(lines), "{found}");
    }

    #[test]
    fn copy_that_is_not_in_sync_is_marked() {
        use hastmon_core::replication::{CopyDetail, CopyState, ReplicationDetail};
        let state = Some(CopyState::Streaming);
        let copy = |node: &str, is_in_sync| CopyDetail { node: node.into(), state, is_in_sync, ..Default::default() };
        let copies = vec![copy("b", true), copy("c", false)];
        let mut db = entry("db");
        db.outcome.as_mut().unwrap().detail.as_mut().unwrap().replication =
            Some(ReplicationDetail { is_synchronous: true, copies, ..Default::default() });
        let found = screen(&answered(vec![db]), at(0), (80, 24));
        assert!(found.contains("\n  copy: b: streaming, in sync\n! copy: c: streaming, NOT in sync\n"), "{found}");
    }

    #[test]
    fn wide_screen_widens_the_name_column() {
        let found = screen(&answered(vec![entry("a-resource-with-a-long-name")]), at(0), (120, 40));
        assert!(found.contains("> a-resource-with-a-long-n primary   run "), "{found}");
        assert_eq!(found.lines().count(), 40);
    }

    #[test]
    fn tiny_screen_shows_the_essentials() {
        let found = screen(&cluster(), at(0), (20, 5));
        let expected = "\
2 of 3 resources run
  1/3     STATE
> web     run
  db      run
j/k select  s switch";
        assert_eq!(found, expected, "\n{found}");
        // Drawing must not panic at any size.
        for width in 1..30 {
            for height in 1..12 {
                for keys in [&[][..], &[Key::Char('s')], &[Key::Char('s'), Key::Enter], &[Key::Char('?')]] {
                    let mut model = cluster();
                    press(&mut model, keys);
                    screen(&model, at(0), (width, height));
                }
            }
        }
    }

    #[test]
    fn prompt_is_readable_on_a_small_screen() {
        let mut model = cluster();
        press(&mut model, &[Key::Char('s')]);
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("\n> the best ready node\n  b            secondary stopped "), "{found}");
        assert!(found.ends_with("\nMove web to which node? j/k, Enter; Esc = cancel"), "{found}");
        press(&mut model, &[Key::Char('j'), Key::Enter]);
        let found = screen(&model, at(0), (80, 24));
        let question = "\nReally? y = yes, every other key = no: hastmonctl switchover web b";
        assert!(found.ends_with(question), "{found}");
        let found = screen(&model, at(0), (30, 8));
        assert!(found.ends_with("\nReally? y = yes,\nevery other key = no:\nhastmonctl switchover web b"), "{found}");
    }

    #[test]
    fn command_output_is_shown_as_it_arrives() {
        let mut model = cluster();
        press(&mut model, &[Key::Char('p'), Key::Char('y')]);
        model.handle(at(0), WatchInput::Printed("paused on a b w".to_string()));
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("\n-- hastmonctl pause web (running) ---"), "{found}");
        assert!(found.contains("\npaused on a b w\n"), "{found}");
        model.handle(at(0), WatchInput::Ended("exit status: 1".to_string()));
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("(finished; Esc to dismiss)") && found.contains("\nexit status: 1\n"), "{found}");
    }

    #[test]
    fn silent_daemon_is_shown_in_the_header_and_old_data_stays() {
        let mut model = cluster();
        model.handle(at(1000), WatchInput::TimedReply(Err("Cannot reach hastmon".to_string())));
        let found = screen(&model, at(61_000), (80, 24));
        let head = "no answer from hastmon since 00:00:00; trying again (Cannot reach hastmon)";
        assert!(found.starts_with(head) && found.contains("\n> web "), "{found}");
        let never = WatchModel::new(at(0), Vec::new());
        assert!(screen(&never, at(100), (80, 24)).starts_with("asking hastmon ... "));
    }

    #[test]
    fn unreadable_history_is_shown_in_one_line() {
        let mut model = answered(vec![entry("web")]);
        model.handle(at(0), WatchInput::NoHistory("/var/lib/hastmon: Permission denied".to_string()));
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("\n-- No events: /var/lib/hastmon: Permission denied ---"), "{found}");
    }

    #[test]
    fn long_table_scrolls_to_the_selected_resource() {
        let mut model = answered((0..1000).map(|number| entry(&format!("r{number}"))).collect());
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("\n  1/1000") && found.contains("\n> r0 ") && !found.contains(" r7 "), "{found}");
        (0..500).for_each(|_| _ = press(&mut model, &[Key::Down]));
        let found = screen(&model, at(0), (80, 24));
        assert!(found.contains("\n> r500 ") && found.contains("\n  501/1000"), "{found}");
    }

    #[test]
    fn unknown_resource_shows_an_error_in_its_row() {
        let mut unknown = entry("nosuch");
        unknown.outcome = Err(1);
        let found = screen(&answered(vec![unknown]), at(0), (80, 24));
        assert!(found.contains("\n>!nosuch     error 1\n"), "{found}");
    }

    #[test]
    fn colours_add_no_information_to_the_text() {
        let model = cluster();
        let (with, without) = (buffer(&model, at(0), (80, 24), true), buffer(&model, at(0), (80, 24), false));
        assert_eq!(lines(&with), lines(&without));
        assert!(with.content.iter().any(|cell| cell.fg == Color::Red));
        assert!(with.content.iter().any(|cell| cell.fg == Color::Yellow));
        assert!(without.content.iter().all(|cell| (cell.fg, cell.bg) == (Color::Reset, Color::Reset)));
    }

    #[test]
    fn external_text_cannot_inject_control_sequences() {
        const EVIL: &str = "\u{1b}]0;x\u{7}\u{9b}2J\r\n\u{202e}";
        let mut evil = stopped(EVIL);
        let status = evil.outcome.as_mut().unwrap();
        status.lines = vec![("paused".to_string(), EVIL.to_string())];
        status
            .remotes
            .iter_mut()
            .for_each(|remote| (remote.addr, remote.state) = (EVIL.to_string(), Some(EVIL.to_string())));
        let detail = status.detail.as_mut().unwrap();
        detail.nodes.iter_mut().for_each(|node| (node.node, node.role) = (EVIL.to_string(), Some(Role::Secondary)));
        detail.findings.iter_mut().for_each(|problem| problem.summary = EVIL.into());
        (detail.node, detail.runs_on, detail.waiting_for) =
            (EVIL.to_string(), Some(EVIL.to_string()), Some(EVIL.into()));
        detail.bound = Some((EVIL.to_string(), Duration::from_secs(1)));
        status.role = Role::Primary;
        for keys in [&[][..], &[Key::Char('s')], &[Key::Char('s'), Key::Enter], &[Key::Char('p'), Key::Char('y')]] {
            let mut model = answered(vec![evil.clone()]);
            press(&mut model, keys);
            model.handle(at(0), WatchInput::Printed(EVIL.to_string()));
            model.handle(at(0), WatchInput::Events { is_start: true, events: vec![event(Some(EVIL), EVIL, EVIL)] });
            model.handle(at(0), WatchInput::NoHistory(EVIL.to_string()));
            for failure in [None, Some(EVIL)] {
                failure
                    .into_iter()
                    .for_each(|why| _ = model.handle(at(0), WatchInput::TimedReply(Err(why.to_string()))));
                let buffer = buffer(&model, at(0), (200, 60), true);
                let steers = |text: &str| text.chars().any(|letter| letter.is_control() || letter == '\u{202e}');
                assert!(!buffer.content.iter().any(|cell| steers(cell.symbol())));
                assert!(lines(&buffer).join("\n").contains("\\u{1b}"), "it is shown as a code");
            }
        }
    }
}
