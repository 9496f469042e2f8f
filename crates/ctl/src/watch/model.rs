//! The state machine of `watch`, driven by replies, events, keys and the time. It decides when to poll the daemon and
//! what to ask the operator, and it requires confirmation for every change. Does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::{NodeDetail, StatusDetail};
use hastmon_core::wire::reply::{Entry, ResourceStatus};

use crate::cluster::Line;

/// The polling interval when nothing happens. The remaining lease time changes faster, so it is counted down locally in
/// between.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between polls when events trigger them. A failover produces many events, and one reply covers them
/// all.
pub(super) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A daemon that has not replied for this long is shown as silent. It normally replies in milliseconds; this allows for
/// a loaded machine.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(3);
/// The number of events kept: more than the tallest screen shows.
pub(super) const MAX_EVENTS: usize = 200;
/// The number of output lines kept for a command. A switchover prints fewer than ten.
const MAX_OUTPUT_LINES: usize = 50;

/// The current time, on the monotonic clock and on the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Now {
    pub(super) at: Instant,
    /// Milliseconds since 1970.
    pub(super) unix_ms: u64,
}

/// An input to the model.
#[derive(Debug)]
pub(super) enum WatchInput {
    /// The result of polling the daemon.
    TimedReply(Result<Vec<Entry<ResourceStatus>>, String>),
    /// The output of `hastmonctl cluster`.
    Cluster(Vec<Line>),
    /// History events, oldest first. With `is_start`, they replace all earlier ones.
    Events { is_start: bool, events: Vec<WatchEvent> },
    /// The history cannot be read, and why.
    NoHistory(String),
    /// A key press.
    Key(Key),
    /// A line of output from the running command.
    Printed(String),
    /// The command has exited. The text is empty on success.
    Ended(String),
    /// The window size has changed.
    Resized,
}

/// The displayed fields of a history event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchEvent {
    pub(super) unix_ms: u64,
    pub(super) resource: Option<String>,
    pub(super) level: String,
    pub(super) text: String,
}

/// A key that `watch` recognizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Up,
    Down,
    Enter,
    Escape,
    /// Ctrl-C.
    Interrupt,
    /// Ctrl-Z.
    Suspend,
    /// Ctrl-L.
    Redraw,
    Char(char),
    Other,
}

/// An action for the event loop.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WatchAction {
    /// Run this hastmonctl command.
    Run(WatchCommand),
    /// Suspend the process, as for Ctrl-Z.
    Suspend,
    /// Redraw the whole screen.
    Redraw,
    Quit,
}

/// A hastmonctl command that the operator can start from `watch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WatchCommand {
    Switchover { resource: String, to: Option<String> },
    Pause(String),
    Resume(String),
}

impl WatchCommand {
    /// The arguments, without the program name.
    pub(super) fn args(&self) -> Vec<&str> {
        match self {
            Self::Switchover { resource, to } => ["switchover", resource].into_iter().chain(to.as_deref()).collect(),
            Self::Pause(resource) => vec!["pause", resource],
            Self::Resume(resource) => vec!["resume", resource],
        }
    }

    /// The command line as it would be typed.
    pub(super) fn text(&self) -> String {
        format!("hastmonctl {}", self.args().join(" "))
    }
}

/// The input mode, which determines what keys do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// The table of resources.
    #[default]
    Table,
    /// The whole cluster.
    Cluster,
    /// The help screen.
    Help,
    /// Choosing a switchover target. `None` means the best ready node.
    Choose { resource: String, targets: Vec<Option<NodeDetail>>, at: usize },
    /// Waiting for confirmation of a command.
    Confirm(WatchCommand),
}

/// A started command and its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RunningCommand {
    pub(super) command: WatchCommand,
    pub(super) lines: VecDeque<String>,
    pub(super) is_finished: bool,
}

/// A status reply from the daemon, with its time of arrival.
#[derive(Debug)]
struct TimedReply {
    entries: Vec<Entry<ResourceStatus>>,
    at: Instant,
}

/// Details about a daemon that does not reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Silence<'a> {
    /// The time of the last reply, or the start of `watch`, in milliseconds since 1970.
    pub(super) since_unix_ms: u64,
    /// The reason, as far as it is known.
    pub(super) why: &'a str,
}

#[derive(Debug, Default)]
pub(super) struct WatchModel {
    /// The resources whose events are shown; empty means all.
    names: Vec<String>,
    answer: Option<TimedReply>,
    /// The time of the last reply, in milliseconds since 1970.
    answered_unix_ms: u64,
    /// Why the last poll failed.
    failure: Option<String>,
    /// The start time of the poll in progress.
    polling_since: Option<Instant>,
    last_poll: Option<Instant>,
    /// Something has happened since the last poll.
    is_stale: bool,
    pub(super) cluster: Vec<Line>,
    pub(super) events: VecDeque<WatchEvent>,
    /// Why the history cannot be read.
    pub(super) no_history: Option<String>,
    selected: Option<String>,
    pub(super) mode: Mode,
    pub(super) running: Option<RunningCommand>,
    /// A message in response to the last key.
    pub(super) notice: Option<String>,
}

impl WatchModel {
    /// `names`: the resources to watch; empty means all.
    pub(super) fn new(now: Now, names: Vec<String>) -> Self {
        Self { names, answered_unix_ms: now.unix_ms, is_stale: true, ..Self::default() }
    }

    /// The time of the next poll; `None` while one is in progress.
    pub(super) fn next_poll(&self) -> Option<Instant> {
        if self.polling_since.is_some() {
            return None;
        }
        let pause = if self.is_stale && self.failure.is_none() { MIN_POLL_INTERVAL } else { POLL_INTERVAL };
        Some(self.last_poll.map_or(Instant::from_nanos(0), |asked| asked + pause))
    }

    /// Records that a poll has started.
    pub(super) const fn on_poll_started(&mut self, now: Now) {
        self.polling_since = Some(now.at);
        self.last_poll = Some(now.at);
        self.is_stale = false;
    }

    /// Handles an input and returns the resulting action, if any.
    pub(super) fn handle(&mut self, now: Now, input: WatchInput) -> Option<WatchAction> {
        match input {
            WatchInput::TimedReply(answer) => self.on_answer(now, answer),
            WatchInput::Events { is_start, events } => self.on_events(is_start, events),
            WatchInput::Cluster(lines) => self.cluster = lines,
            WatchInput::NoHistory(why) => self.no_history = Some(why),
            WatchInput::Key(key) => return self.on_key(key),
            WatchInput::Printed(line) => self.on_printed(line),
            WatchInput::Ended(how) => {
                if !how.is_empty() {
                    self.on_printed(how);
                }
                self.running.iter_mut().for_each(|running| running.is_finished = true);
                self.is_stale = true;
            }
            WatchInput::Resized => {}
        }
        None
    }

    fn on_answer(&mut self, now: Now, answer: Result<Vec<Entry<ResourceStatus>>, String>) {
        self.polling_since = None;
        match answer {
            Ok(entries) => {
                self.answered_unix_ms = now.unix_ms;
                self.failure = None;
                self.answer = Some(TimedReply { entries, at: now.at });
            }
            Err(why) => self.failure = Some(why),
        }
    }

    fn on_events(&mut self, is_start: bool, events: Vec<WatchEvent>) {
        if is_start {
            self.events.clear();
        }
        self.no_history = None;
        self.is_stale |= !events.is_empty();
        let is_wanted = |event: &WatchEvent| {
            let is_ours = event.resource.as_ref().is_none_or(|name| self.names.is_empty() || self.names.contains(name));
            is_ours && event.level != "debug"
        };
        self.events.extend(events.into_iter().filter(is_wanted));
        let surplus = self.events.len().saturating_sub(MAX_EVENTS);
        self.events.drain(..surplus);
    }

    fn on_printed(&mut self, line: String) {
        let Some(running) = &mut self.running else { return };
        running.lines.push_back(line);
        if running.lines.len() > MAX_OUTPUT_LINES {
            running.lines.pop_front();
        }
    }

    fn on_key(&mut self, key: Key) -> Option<WatchAction> {
        self.notice = None;
        match key {
            Key::Interrupt => return Some(WatchAction::Quit),
            Key::Suspend => return Some(WatchAction::Suspend),
            Key::Redraw => return Some(WatchAction::Redraw),
            _ => {}
        }
        match std::mem::replace(&mut self.mode, Mode::Table) {
            Mode::Table => self.on_table_key(key),
            Mode::Help | Mode::Cluster => None,
            Mode::Choose { resource, targets, at } => {
                self.on_choice_key(key, resource, targets, at);
                None
            }
            Mode::Confirm(command) if matches!(key, Key::Char('y' | 'Y')) => {
                self.running =
                    Some(RunningCommand { command: command.clone(), lines: VecDeque::new(), is_finished: false });
                Some(WatchAction::Run(command))
            }
            Mode::Confirm(_) => {
                self.notice = Some("Nothing was done.".to_string());
                None
            }
        }
    }

    fn on_table_key(&mut self, key: Key) -> Option<WatchAction> {
        match key {
            Key::Char('q') => return Some(WatchAction::Quit),
            Key::Up | Key::Char('k') => self.select(usize::checked_sub),
            Key::Down | Key::Char('j') => self.select(usize::checked_add),
            Key::Char('c') => self.mode = Mode::Cluster,
            Key::Char('?' | 'h') => self.mode = Mode::Help,
            // Dismiss the output of a finished command.
            Key::Escape => _ = self.running.take_if(|running| running.is_finished),
            Key::Char('s') => self.begin(Self::choose),
            Key::Char('p') => self.begin(|_, name, _| Ok(Mode::Confirm(WatchCommand::Pause(name)))),
            Key::Char('u') => self.begin(|_, name, _| Ok(Mode::Confirm(WatchCommand::Resume(name)))),
            _ => {}
        }
        None
    }

    /// Begins an operation on the selected resource, or shows why that is not possible.
    fn begin(&mut self, what: impl FnOnce(&Self, String, &ResourceStatus) -> Result<Mode, String>) {
        if let Some(running) = self.running.as_ref().filter(|running| !running.is_finished) {
            self.notice = Some(format!("{} is still running.", running.command.text()));
            return;
        }
        let Some(entry) = self.entries().get(self.selected()) else { return };
        let Ok(status) = &entry.outcome else { return };
        match what(self, entry.resource.clone(), status) {
            Ok(mode) => self.mode = mode,
            Err(why) => self.notice = Some(why),
        }
    }

    /// Offers the secondaries as switchover targets.
    fn choose(&self, resource: String, status: &ResourceStatus) -> Result<Mode, String> {
        if status.role != Role::Primary && status.detail.as_ref().is_none_or(|detail| detail.runs_on.is_none()) {
            return Err(format!("{resource} does not run here: start the switchover on the node that runs it."));
        }
        let is_standby = |node: &&NodeDetail| node.role == Some(Role::Secondary);
        let standbys = nodes(status).iter().filter(is_standby).cloned().map(Some);
        let targets: Vec<_> = [None].into_iter().chain(standbys).collect();
        if targets.len() == 1 {
            return Err(format!(
                "No standby of {resource} is connected to this node, so there is no switchover target."
            ));
        }
        Ok(Mode::Choose { resource, targets, at: 0 })
    }

    fn on_choice_key(&mut self, key: Key, resource: String, targets: Vec<Option<NodeDetail>>, at: usize) {
        let last = targets.len().saturating_sub(1);
        let at = match key {
            Key::Up | Key::Char('k') => at.saturating_sub(1),
            Key::Down | Key::Char('j') => at.saturating_add(1).min(last),
            Key::Enter => {
                let to = targets.get(at).and_then(Option::as_ref).map(|node| node.node.clone());
                self.mode = Mode::Confirm(WatchCommand::Switchover { resource, to });
                return;
            }
            Key::Escape | Key::Char('q' | 'n') => {
                self.notice = Some("Nothing was done.".to_string());
                return;
            }
            _ => at,
        };
        self.mode = Mode::Choose { resource, targets, at };
    }

    fn select(&mut self, step: fn(usize, usize) -> Option<usize>) {
        let next = step(self.selected(), 1).and_then(|at| self.entries().get(at));
        self.selected = next.map(|entry| entry.resource.clone()).or(self.selected.take());
    }

    /// The entries of the daemon's last reply.
    pub(super) fn entries(&self) -> &[Entry<ResourceStatus>] {
        self.answer.as_ref().map_or(&[], |answer| answer.entries.as_slice())
    }

    /// The index of the selected resource. The selection follows the name when other resources are added or removed.
    pub(super) fn selected(&self) -> usize {
        let name = self.selected.as_ref();
        self.entries().iter().position(|entry| Some(&entry.resource) == name).unwrap_or(0)
    }

    /// The time remaining now, given that `left` remained when the daemon replied.
    pub(super) fn left(&self, now: Now, left: Duration) -> Duration {
        let age = self.answer.as_ref().map_or(Duration::ZERO, |answer| now.at.since(answer.at));
        left.saturating_sub(age)
    }

    /// Returns details if the daemon is not replying.
    pub(super) fn silence(&self, now: Now) -> Option<Silence<'_>> {
        let waits = self.polling_since.is_some_and(|asking| now.at.since(asking) >= SILENT_AFTER);
        let why = match &self.failure {
            Some(why) => why.as_str(),
            None if waits => "the request was accepted",
            None => return None,
        };
        Some(Silence { since_unix_ms: self.answered_unix_ms, why })
    }

    /// Whether the first poll has neither succeeded nor failed yet.
    pub(super) const fn is_new(&self) -> bool {
        self.answer.is_none() && self.failure.is_none()
    }
}

/// All nodes of a resource.
pub(super) fn nodes(status: &ResourceStatus) -> &[NodeDetail] {
    status.detail.as_ref().map_or(&[], |detail: &StatusDetail| detail.nodes.as_slice())
}

#[cfg(test)]
pub(super) mod tests {
    use hastmon_core::types::State;
    use hastmon_core::wire::detail::Protection;
    use hastmon_core::wire::reply::{RemoteStatus, WorkerStatus};
    use hastmon_replica::finding::Finding;

    use super::*;

    /// The time `ms` milliseconds after the start of the test.
    pub(in crate::watch) fn at(ms: u64) -> Now {
        Now { at: Instant::from_nanos(ms * 1_000_000), unix_ms: 1_763_856_000_000 + ms }
    }

    fn node(name: &str, role: Role, state: State, priority: i32, connected_for: Option<u64>) -> NodeDetail {
        NodeDetail {
            node: name.to_string(),
            role: Some(role),
            state: Some(state),
            priority: Some(priority),
            connected_for: connected_for.map(Duration::from_secs),
            last_report: None,
        }
    }

    /// A resource that runs on node a of a, b and w, seen from a.
    pub(in crate::watch) fn entry(name: &str) -> Entry<ResourceStatus> {
        let detail = StatusDetail {
            node: "a".to_string(),
            protection: Protection::Lease,
            epoch: 17,
            lease_left: Some(Duration::from_millis(2500)),
            votes: Some(3),
            reachable: Some(3),
            voters: 3,
            needed: 2,
            runs_on: Some("a".to_string()),
            nodes: vec![
                node("a", Role::Primary, State::Run, 0, None),
                node("b", Role::Secondary, State::Stopped, 1, Some(75)),
                node("w", Role::Witness, State::Run, 100, Some(12)),
            ],
            ..StatusDetail::default()
        };
        let status = ResourceStatus {
            exec: "/x".to_string(),
            attempts_max: 5,
            remotes: vec![RemoteStatus {
                addr: "tcp4://192.0.2.2".to_string(),
                state: Some("connected".to_string()),
                role: None,
            }],
            role: Role::Primary,
            workerpid: 7,
            complaints: 0,
            complaints_critical: 3,
            complaints_interval: Duration::from_secs(60),
            heartbeat: Duration::from_secs(1),
            worker: Some(WorkerStatus { state: State::Run, attempts: 0 }),
            stuck_for: None,
            lines: Vec::new(),
            detail: Some(detail),
        };
        Entry { resource: name.to_string(), outcome: Ok(status) }
    }

    /// A resource that nobody runs, seen from a secondary that cannot take over.
    pub(in crate::watch) fn stopped(name: &str) -> Entry<ResourceStatus> {
        let mut entry = entry(name);
        let status = entry.outcome.as_mut().unwrap();
        status.role = Role::Secondary;
        status.worker = Some(WorkerStatus { state: State::Stopped, attempts: 0 });
        let detail = status.detail.as_mut().unwrap();
        (detail.runs_on, detail.lease_left, detail.votes, detail.reachable) = (None, None, None, Some(1));
        detail.nodes = vec![node("a", Role::Secondary, State::Stopped, 0, None)];
        detail.nodes.extend(["b", "w"].map(|name| NodeDetail { node: name.to_string(), ..NodeDetail::default() }));
        let trouble = |text: &str| Finding::new(Default::default(), true, text.to_string());
        detail.findings = vec![trouble("no primary"), trouble("1 of 3 votes")];
        entry
    }

    pub(in crate::watch) fn event(resource: Option<&str>, level: &str, text: &str) -> WatchEvent {
        WatchEvent {
            unix_ms: at(0).unix_ms,
            resource: resource.map(str::to_string),
            level: level.to_string(),
            text: text.to_string(),
        }
    }

    /// A model that has received this reply.
    pub(in crate::watch) fn answered(entries: Vec<Entry<ResourceStatus>>) -> WatchModel {
        let mut model = WatchModel::new(at(0), Vec::new());
        model.on_poll_started(at(0));
        assert_eq!(model.handle(at(0), WatchInput::TimedReply(Ok(entries))), None);
        model
    }

    pub(in crate::watch) fn press(model: &mut WatchModel, keys: &[Key]) -> Option<WatchAction> {
        keys.iter().fold(None, |_, key| model.handle(at(0), WatchInput::Key(*key)))
    }

    fn typed(model: &mut WatchModel, keys: &str) -> Option<WatchAction> {
        press(model, &keys.chars().map(Key::Char).collect::<Vec<_>>())
    }

    fn switchover(to: Option<&str>) -> WatchCommand {
        WatchCommand::Switchover { resource: "web".to_string(), to: to.map(str::to_string) }
    }

    #[test]
    fn daemon_is_polled_every_second_and_soon_after_an_event() {
        let mut model = WatchModel::new(at(0), Vec::new());
        assert!(model.next_poll().unwrap() <= at(0).at, "at once, at first");
        model.on_poll_started(at(0));
        assert_eq!(model.next_poll(), None, "one question at a time");
        model.handle(at(5), WatchInput::TimedReply(Ok(vec![entry("web")])));
        assert_eq!(model.next_poll(), Some(at(0).at + POLL_INTERVAL));
        for ms in [6, 7, 8] {
            let events = vec![event(Some("web"), "info", "connected")];
            model.handle(at(ms), WatchInput::Events { is_start: false, events });
            assert_eq!(model.next_poll(), Some(at(0).at + MIN_POLL_INTERVAL), "many events are one question");
        }
        model.on_poll_started(at(100));
        model.handle(at(105), WatchInput::TimedReply(Ok(vec![entry("web")])));
        assert_eq!(model.next_poll(), Some(at(100).at + POLL_INTERVAL));
    }

    #[test]
    fn unreachable_daemon_is_polled_every_second_and_shown_as_silent() {
        let mut model = answered(vec![entry("web")]);
        assert_eq!(model.silence(at(900)), None);
        model.on_poll_started(at(1000));
        model.handle(at(1001), WatchInput::TimedReply(Err("refused".to_string())));
        model.handle(at(1002), WatchInput::Events { is_start: false, events: vec![event(None, "info", "x")] });
        assert_eq!(model.next_poll(), Some(at(1000).at + POLL_INTERVAL));
        let since = at(0).unix_ms;
        assert_eq!(model.silence(at(5000)), Some(Silence { since_unix_ms: since, why: "refused" }));
        assert_eq!(model.entries().len(), 1, "what was known is still shown");
        model.on_poll_started(at(6000));
        model.handle(at(6001), WatchInput::TimedReply(Ok(vec![entry("web")])));
        assert_eq!(model.silence(at(6002)), None);
    }

    #[test]
    fn hanging_daemon_is_shown_as_silent_during_the_poll() {
        let mut model = answered(vec![entry("web")]);
        model.on_poll_started(at(1000));
        assert_eq!(model.silence(at(1000 + 2999)), None);
        assert_eq!(model.silence(at(1000 + 3000)).map(|silence| silence.since_unix_ms), Some(at(0).unix_ms));
        assert_eq!(model.next_poll(), None);
    }

    #[test]
    fn remaining_time_is_counted_down_between_replies() {
        let model = answered(vec![entry("web")]);
        assert_eq!(model.left(at(400), Duration::from_millis(2500)), Duration::from_millis(2100));
        assert_eq!(model.left(at(9000), Duration::from_millis(2500)), Duration::ZERO);
    }

    #[test]
    fn selection_survives_added_and_removed_resources() {
        let mut model = answered(vec![entry("db"), entry("web")]);
        assert_eq!((typed(&mut model, "k"), model.selected()), (None, 0));
        assert_eq!((typed(&mut model, "jjj"), model.selected()), (None, 1));
        model.handle(at(1), WatchInput::TimedReply(Ok(vec![entry("db"), entry("mail"), entry("web")])));
        assert_eq!(model.selected(), 2);
        model.handle(at(2), WatchInput::TimedReply(Ok(vec![entry("db")])));
        assert_eq!(model.selected(), 0);
        assert_eq!((typed(&mut model, "j"), model.selected()), (None, 0));
    }

    #[test]
    fn switchover_needs_a_target_and_confirmation() {
        let mut model = answered(vec![entry("web")]);
        assert_eq!(typed(&mut model, "s"), None);
        let Mode::Choose { targets, .. } = &model.mode else { panic!("{:?}", model.mode) };
        let targets: Vec<_> = targets.iter().map(|to| to.as_ref().map(|node| node.node.as_str())).collect();
        assert_eq!(targets, [None, Some("b")], "the best, or a secondary; no watchdog");
        assert_eq!(press(&mut model, &[Key::Down, Key::Enter]), None);
        assert_eq!(model.mode, Mode::Confirm(switchover(Some("b"))));
        assert_eq!(typed(&mut model, "y"), Some(WatchAction::Run(switchover(Some("b")))));
        assert_eq!(switchover(Some("b")).text(), "hastmonctl switchover web b");
        assert_eq!(switchover(None).text(), "hastmonctl switchover web");
    }

    #[test]
    fn any_key_but_y_cancels() {
        let keys = [Key::Enter, Key::Escape, Key::Up, Key::Char('n'), Key::Char('q'), Key::Char(' '), Key::Other];
        for key in keys {
            for first in ['s', 'p', 'u'] {
                let mut model = answered(vec![entry("web")]);
                typed(&mut model, &first.to_string());
                if first == 's' {
                    press(&mut model, &[Key::Enter]);
                }
                assert!(matches!(model.mode, Mode::Confirm(_)), "{first}");
                assert_eq!(press(&mut model, &[key]), None, "{first} {key:?}");
                assert_eq!((&model.mode, model.notice.as_deref()), (&Mode::Table, Some("Nothing was done.")));
            }
        }
    }

    #[test]
    fn no_single_key_changes_anything() {
        let mut keys: Vec<Key> = (' '..='~').map(Key::Char).collect();
        keys.extend([
            Key::Up,
            Key::Down,
            Key::Enter,
            Key::Escape,
            Key::Interrupt,
            Key::Suspend,
            Key::Redraw,
            Key::Other,
        ]);
        for key in keys {
            let outcome = press(&mut answered(vec![entry("web")]), &[key]);
            assert!(!matches!(outcome, Some(WatchAction::Run(_))), "{key:?}");
        }
    }

    #[test]
    fn pause_and_resume_need_confirmation() {
        let mut model = answered(vec![entry("web")]);
        assert_eq!(typed(&mut model, "py"), Some(WatchAction::Run(WatchCommand::Pause("web".to_string()))));
        model.handle(at(1), WatchInput::Ended(String::new()));
        assert_eq!(typed(&mut model, "uy"), Some(WatchAction::Run(WatchCommand::Resume("web".to_string()))));
    }

    #[test]
    fn impossible_switchover_shows_a_notice() {
        let notice = |entry| {
            let mut model = answered(vec![entry]);
            typed(&mut model, "s");
            assert_eq!(model.mode, Mode::Table);
            model.notice.unwrap()
        };
        assert_eq!(notice(stopped("web")), "web does not run here: start the switchover on the node that runs it.");
        let mut alone = entry("web");
        alone.outcome.as_mut().unwrap().detail.as_mut().unwrap().nodes.truncate(1);
        assert!(notice(alone).contains("no switchover target"));
    }

    #[test]
    fn one_command_runs_at_a_time_and_its_output_stays_until_dismissed() {
        let mut model = answered(vec![entry("web")]);
        typed(&mut model, "py");
        assert_eq!(typed(&mut model, "u"), None);
        assert_eq!(model.notice.as_deref(), Some("hastmonctl pause web is still running."));
        press(&mut model, &[Key::Escape]);
        for line in 0..MAX_OUTPUT_LINES + 5 {
            model.handle(at(1), WatchInput::Printed(line.to_string()));
        }
        model.handle(at(2), WatchInput::Ended("exit status: 1".to_string()));
        let running = model.running.as_ref().unwrap();
        assert_eq!((running.is_finished, running.lines.len()), (true, MAX_OUTPUT_LINES));
        assert_eq!(running.lines.back().map(String::as_str), Some("exit status: 1"));
        assert!(model.next_poll().unwrap() <= at(0).at + MIN_POLL_INTERVAL, "what has come of it is asked for");
        press(&mut model, &[Key::Escape]);
        assert_eq!(model.running, None);
    }

    #[test]
    fn keys_are_harmless_before_the_first_reply() {
        let mut model = WatchModel::new(at(0), Vec::new());
        assert_eq!(typed(&mut model, "spujk?x"), None);
        assert_eq!(typed(&mut model, "q"), Some(WatchAction::Quit));
        assert_eq!(press(&mut model, &[Key::Interrupt]), Some(WatchAction::Quit));
        assert_eq!(press(&mut model, &[Key::Suspend]), Some(WatchAction::Suspend));
    }

    #[test]
    fn events_are_filtered_and_reset_with_the_history() {
        let mut model = WatchModel::new(at(0), vec!["web".to_string()]);
        let some = |texts: &[&str]| texts.iter().map(|text| event(Some("web"), "info", text)).collect::<Vec<_>>();
        model.handle(at(0), WatchInput::NoHistory("no such directory".to_string()));
        model.handle(at(0), WatchInput::Events { is_start: true, events: some(&["one", "two"]) });
        assert_eq!(model.no_history, None);
        let others =
            vec![event(Some("db"), "info", "x"), event(Some("web"), "debug", "x"), event(None, "info", "three")];
        model.handle(at(0), WatchInput::Events { is_start: false, events: others });
        let texts = |model: &WatchModel| model.events.iter().map(|event| event.text.clone()).collect::<Vec<_>>();
        assert_eq!(texts(&model), ["one", "two", "three"]);
        model.handle(at(0), WatchInput::Events { is_start: true, events: some(&["two"]) });
        assert_eq!(texts(&model), ["two"]);
        model.handle(at(0), WatchInput::Events { is_start: false, events: some(&["x"; MAX_EVENTS]) });
        assert_eq!((model.events.len(), model.events[0].text.as_str()), (MAX_EVENTS, "x"));
    }
}
