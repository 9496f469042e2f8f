//! The last failure of each hook of a resource, kept until that hook succeeds, so that reports can explain why the
//! resource does not run.
//!
//! This module decides which failures are still worth reporting, and explains exit codes that follow the conventions of
//! other programs. It never decides how to react to a failure.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use hastmon_replica::message::{HIDDEN, Message};

use crate::config::part_output::{PartOutput, PartReport, texts};
use crate::config::{Part, Program};
use crate::hooks::{Exit, FinishedHook, Hook, HookOutcome, SignalName};

/// How many of the last output lines of a hook run are kept. The cause of a failure is usually among them.
const MAX_OUTPUT_LINES: usize = 5;

/// Prefix with which `status` reports on a standby that this node must not take over automatically, for example because
/// its copy of the data is too old.
const NOT_READY_PREFIX: &str = "not ready: ";

/// The reason why this node is not ready to take over, if the output of `status` gives one.
pub(crate) fn why_not_ready(output: &[String]) -> Option<&str> {
    output.iter().rev().find_map(|line| line.strip_prefix(NOT_READY_PREFIX))
}

/// A hook run that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The hook that was run.
    pub hook: Hook,
    /// How the hook ended. This is a success for a `start` that exited with 0 but after which `status` did not report
    /// the resource as running.
    pub outcome: HookOutcome,
    /// The last lines of the hook's output.
    pub output: Vec<String>,
    /// The faults that parts of the resource report in the output.
    pub parts: Vec<PartReport>,
    /// This is a `status` run which found that the resource has exited although nobody stopped it.
    pub is_unexpected_exit: bool,
}

impl Failure {
    /// The description of the failure. Its public form names the failed parts of `program`.
    pub(crate) fn message(&self, program: &Program) -> Message {
        let public = self.parts.iter().map(|report| part_message(program, report).public_form().into());
        Message::new(self.to_string(), self.describe(&public.collect::<Vec<String>>()))
    }

    /// `faults` are the lines of the parts, in their full or their public form.
    fn describe(&self, faults: &[String]) -> String {
        if self.is_unexpected_exit && faults.is_empty() {
            return format!("{}: the resource exited unexpectedly", self.hook);
        }
        let is_unconfirmed = self.hook == Hook::Start && self.outcome.is_success() && faults.is_empty();
        let doubt = if is_unconfirmed { ", but status does not say that it runs" } else { "" };
        format!("{}: {}{doubt}", self.hook, describe_outcome(self.hook, &self.outcome, faults))
    }

    /// The description of the failure, followed by the last output line unless the description already has the messages
    /// of parts.
    pub(crate) fn with_last_line(&self, program: &Program) -> Message {
        self.extra_output().last().into_iter().fold(self.message(program), |head, line| head + ": " + line.clone())
    }

    /// The output lines to show in addition to the description. Empty if the description already has the messages of
    /// parts.
    pub fn extra_output(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.output.iter().filter(|_| self.parts.is_empty())
    }

    /// The first part that has reported a fault and is not optional.
    pub(crate) fn failed_part<'a>(&self, program: &'a Program) -> Option<&'a Part> {
        self.parts.iter().filter_map(|report| report.part_in(program)).find(|part| !part.is_optional())
    }

    /// Problems that parts report although `status` succeeded.
    pub(crate) fn warnings(&self) -> &[PartReport] {
        if self.hook == Hook::Status && self.outcome.is_success() { &self.parts } else { &[] }
    }

    /// Whether this is a `status` run that failed to report whether the resource runs.
    pub fn is_status_unknown(&self) -> bool {
        self.hook == Hook::Status && !self.is_unexpected_exit && !self.outcome.is_success()
    }
}

/// Examples: "start: exit code 1", "status: unit nginx: does not run".
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&texts(&self.parts)))
    }
}

/// How much is left of a resource that does not run as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remains {
    /// Every part runs, except for addresses.
    pub(crate) lacks_only_addresses: bool,
    /// A part runs that may serve clients.
    pub(crate) has_service: bool,
    /// All addresses are up, and a part runs that may change files for clients.
    pub(crate) may_write_files: bool,
}

impl Remains {
    /// `output` is that of `status`.
    fn of(exec: &Program, output: &PartOutput) -> Self {
        let Program::Parts(parts) = exec else { return Self::default() };
        let runs = |part: &Part| output.runs(part);
        let needed = || parts.iter().filter(|part| !part.is_address() && !part.is_optional());
        Self {
            lacks_only_addresses: parts.iter().any(Part::is_address) && needed().all(runs),
            has_service: needed().any(|part| part.properties().is_killable && !part.has_files() && runs(part)),
            may_write_files: parts.iter().filter(|part| part.is_address()).all(runs)
                && needed().any(|part| part.properties().is_killable && !part.is_replicated() && runs(part)),
        }
    }
}

/// Identifies a part across a reload. An address or a mount stays the same when its options change.
pub(crate) fn subject_of(part: &Part) -> String {
    match part {
        Part::Address { address, .. } => format!("address {address}"),
        Part::Filesystem { .. } | Part::Replicated { .. } => public_name(part),
        _ => part.to_string(),
    }
}

/// A report as a message. Its public form has only the name of the part, and nothing if that is no longer configured.
pub(crate) fn part_message(program: &Program, report: &PartReport) -> Message {
    match report.part_in(program) {
        Some(part) => Message::new(report.text.as_str(), format!("{}: {HIDDEN}", public_name(part))),
        None => report.text.clone().into(),
    }
}

/// Names a part without its arguments, which may be confidential.
pub fn public_name(part: &Part) -> String {
    match part {
        Part::Address { .. } | Part::Unit(_) => part.to_string(),
        Part::Filesystem { directory, .. } => format!("filesystem {directory}"),
        Part::Optional(part) => format!("optional {}", public_name(part)),
        Part::Ocf { agent, .. } => format!("ocf {agent}"),
        _ => part.to_string().split(' ').next().unwrap_or_default().to_string(),
    }
}

/// Describes the outcome of a hook run, and explains an exit code of `status` other than 0 or 1. If there are fault
/// messages in `parts`, they replace the exit code, which is only an internal signal from the parts to hastmon.
pub(crate) fn describe_outcome(hook: Hook, outcome: &HookOutcome, parts: &[String]) -> String {
    match (hook, outcome) {
        (_, HookOutcome::Ended(Exit::Code(_))) if !parts.is_empty() => parts.join("; "),
        (Hook::Status, HookOutcome::Ended(Exit::Code(code))) => match explain_status_code(*code) {
            Some(meaning) => format!("{outcome}, {meaning}"),
            None => outcome.to_string(),
        },
        _ => outcome.to_string(),
    }
}

/// Explains how hastmon interprets an exit code of `status` other than 0 or 1, and how to fix a script that means
/// something else by it.
pub fn explain_status_code(code: i32) -> Option<String> {
    let of_shell = match code {
        126 => Some("a program in the script cannot be run".to_string()),
        127 => Some("a program in the script was not found".to_string()),
        129..=159 => Some(format!("a program in the script was ended by {}", SignalName(code - 128))),
        _ => None,
    };
    if let Some(of_shell) = of_shell {
        return Some(format!("which means that {of_shell}: the state of the resource is unknown"));
    }
    let of_others = match code {
        0 | 1 => return None,
        3 => "systemctl and scripts of /etc/init.d",
        7 => "agents of Pacemaker (OCF)",
        _ => {
            return Some("which means \"cannot tell\" (0 means that it runs, 1 that it does not)".to_string());
        }
    };
    Some(format!(
        "which means \"cannot tell\" to hastmon; {of_others} exit with {code} when the service is stopped: the script must exit with 1 then"
    ))
}

/// The last failure of each kind that is still relevant.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    start: Option<Failure>,
    stop: Option<Failure>,
    status: Option<Failure>,
    /// The `status` run that found the most recent unexpected exit of the resource.
    pub(crate) last_exit: Option<Failure>,
    /// The resource has not run since that exit.
    pub(crate) awaits_restart: bool,
    /// The last `status` reported the resource as running, and it has not been stopped since.
    runs: bool,
    /// `status` has run since the last `start` and did not report the resource as running.
    is_start_unconfirmed: bool,
    /// According to the last `status` that did not report the resource as running.
    pub(crate) remains: Remains,
    /// The last `status` reported a system container that has not finished its boot.
    pub(crate) boots: bool,
}

impl Failures {
    /// Records a finished hook run of `exec`, with its output and the reports of the parts in it.
    pub(crate) fn record(
        &mut self,
        FinishedHook { hook, outcome, .. }: &FinishedHook,
        exec: &Program,
        output: &[String],
        parts: &PartOutput,
    ) {
        let skip = output.len().saturating_sub(MAX_OUTPUT_LINES);
        let call = || Failure {
            hook: *hook,
            outcome: outcome.clone(),
            output: output.iter().skip(skip).cloned().collect(),
            parts: parts.faults.clone(),
            is_unexpected_exit: false,
        };
        if hook.is_stop() {
            self.runs = false;
        }
        match hook {
            // The hook was interrupted on purpose, which is not a failure.
            Hook::Start | Hook::Stop | Hook::Kill | Hook::Status if *outcome == HookOutcome::Interrupted => {}
            Hook::Start => (self.start, self.is_start_unconfirmed) = (Some(call()), false),
            Hook::Stop | Hook::Kill => self.stop = (!outcome.is_success()).then(call),
            Hook::Status => {
                self.boots = parts.boots(exec);
                // A running resource can still have a problem that a part reports, such as an address that another host
                // also has.
                let has_warnings = outcome.is_success() && !parts.faults.is_empty();
                self.status = (has_warnings || !outcome.is_expected(Hook::Status)).then(call);
                // Only an exit code counts here: a `status` that times out indicates a problem of the host, not of the
                // resource.
                if let HookOutcome::Ended(Exit::Code(code)) = outcome {
                    let ran = core::mem::replace(&mut self.runs, *code == 0);
                    self.awaits_restart = !self.runs && (ran || self.awaits_restart);
                    if ran && !self.runs {
                        self.last_exit = Some(Failure { is_unexpected_exit: true, ..call() });
                    }
                }
                match outcome {
                    HookOutcome::Ended(Exit::Code(0)) => self.start = None,
                    HookOutcome::Ended(Exit::Code(1)) => {
                        self.stop = None;
                        self.add_exit_cause(parts);
                    }
                    _ => {}
                }
                self.is_start_unconfirmed = self.start.is_some();
                if !outcome.is_success() {
                    self.remains = Remains::of(exec, parts);
                }
            }
            Hook::Connect | Hook::Disconnect | Hook::Complain | Hook::Role { .. } => {}
        }
    }

    /// Problems that working parts reported in the last `status` run.
    pub(crate) fn warnings(&self) -> &[PartReport] {
        self.status.as_ref().map_or(&[], Failure::warnings)
    }

    /// Whether the last `status` reported a Compose stack whose start is not over.
    pub(crate) fn has_starting_stack(&self) -> bool {
        self.warnings().iter().any(|report| report.is_starting)
    }

    /// If the resource exits before the first `status` after its `start`, only that `status` shows the cause. Adds the
    /// cause to the `start` failure.
    fn add_exit_cause(&mut self, parts: &PartOutput) {
        if let Some(start) =
            self.start.as_mut().filter(|start| start.outcome.is_success() && !self.is_start_unconfirmed)
        {
            start.parts.clone_from(&parts.faults);
        }
    }

    /// The failures that are relevant now, beginning with those that keep the resource from starting or stopping. If
    /// `keeps_exiting` is set, the resource keeps exiting, and its last unexpected exit is included too.
    pub(crate) fn current(&self, keeps_exiting: bool) -> impl Iterator<Item = &Failure> {
        let start = self.start.as_ref().filter(|start| !start.outcome.is_success() || self.is_start_unconfirmed);
        // While the resource is down, the `status` failure may have the same message, so do not report both.
        let end = self.last_exit.as_ref().filter(|_| keeps_exiting && self.status.is_none());
        [start, self.stop.as_ref(), self.status.as_ref(), end].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Duration;

    fn record(failures: &mut Failures, finished: &FinishedHook, exec: &Program, output: &[String]) {
        failures.record(finished, exec, output, &PartOutput::read(exec, output));
    }

    fn note(failures: &mut Failures, hook: Hook, code: i32, output: &str) {
        let finished = FinishedHook { hook, outcome: HookOutcome::Ended(Exit::Code(code)), took: Duration::ZERO };
        record(failures, &finished, &Program::default(), &output.lines().map(ToString::to_string).collect::<Vec<_>>());
    }

    fn reported(failures: &Failures) -> Vec<String> {
        failures.current(false).map(|failure| format!("{failure} [{}]", failure.output.join("/"))).collect()
    }

    #[test]
    fn subject_tells_parts_of_one_kind_apart_and_ignores_the_prefix_of_an_address() {
        let subject = |line: &str| {
            let text = format!("node a 192.0.2.1\nresource r {{\n{line}\n}}");
            let config = crate::config::load(&text, &crate::config::NodeName::new("a").unwrap()).config.unwrap();
            let exec = &config.resources[0].exec;
            subject_of(PartReport::read(exec, &format!("{line}: fails")).unwrap().part_in(exec).unwrap())
        };
        assert_ne!(subject("process /bin/one"), subject("process /bin/other"));
        assert_eq!(subject("address 192.0.2.9/24"), subject("address 192.0.2.9/25"));
    }

    #[test]
    fn public_form_names_the_part_without_its_arguments_and_output() {
        for (line, name) in [
            ("address 192.0.2.9/24", "address 192.0.2.9/24"),
            ("unit web", "unit web"),
            ("filesystem /dev/hunter2 /srv ext4 pin=hunter2", "filesystem /srv"),
            ("ocf heartbeat:x pin=hunter2", "ocf heartbeat:x"),
            ("process /bin/d hunter2", "process"),
            ("unit web\nexec /hunter2", "exec"),
            ("postgresql /hunter2", "postgresql"),
            ("redis /hunter2.conf", "redis"),
        ] {
            let program = Program::from_lines(line).expect(line);
            let Program::Parts(all) = &program else { panic!("{line}") };
            let output = Vec::from([format!("{}: hunter2", all.last().unwrap())]);
            let (parts, outcome) = (PartOutput::read(&program, &output).faults, HookOutcome::Ended(Exit::Code(1)));
            let failure = Failure { hook: Hook::Start, outcome, output, parts, is_unexpected_exit: false };
            assert!(failure.with_last_line(&program).ends_with(": hunter2"));
            assert_eq!(failure.with_last_line(&program).public_form(), format!("start: {name}: […]"));
            assert_eq!(failure.with_last_line(&Program::default()).public_form(), "start: […]");
        }
    }

    #[test]
    fn failed_start_is_reported_with_its_output_until_the_resource_runs() {
        let mut failures = Failures::default();
        note(&mut failures, Hook::Start, 1, "a\nb\nc\nd\ne\nno such device");
        note(&mut failures, Hook::Status, 1, "");
        assert_eq!(reported(&failures), ["start: exit code 1 [b/c/d/e/no such device]"]);
        note(&mut failures, Hook::Status, 0, "");
        assert_eq!(reported(&failures), [""; 0]);
        // The resource has stopped running, but `start` has not been called again.
        note(&mut failures, Hook::Status, 1, "");
        assert_eq!(reported(&failures), [""; 0]);
    }

    #[test]
    fn successful_start_is_reported_if_status_does_not_confirm_it() {
        let mut failures = Failures::default();
        note(&mut failures, Hook::Start, 0, "begun");
        assert_eq!(reported(&failures), [""; 0]);
        note(&mut failures, Hook::Status, 1, "");
        assert_eq!(reported(&failures), ["start: exit code 0, but status does not say that it runs [begun]"]);
    }

    #[test]
    fn failed_stop_is_reported_until_a_stop_succeeds_or_nothing_runs() {
        for (hook, code) in [(Hook::Stop, 0), (Hook::Status, 1)] {
            let mut failures = Failures::default();
            note(&mut failures, Hook::Stop, 4, "busy");
            note(&mut failures, Hook::Status, 0, "");
            assert_eq!(reported(&failures), ["stop: exit code 4 [busy]"]);
            note(&mut failures, hook, code, "");
            assert_eq!(reported(&failures), [""; 0]);
        }
    }

    #[test]
    fn warning_of_a_working_part_is_reported_but_is_not_a_status_failure() {
        let exec = Program::Parts([Part::Process(Vec::from(["/bin/webd".to_string()]))].into());
        let finished =
            FinishedHook { hook: Hook::Status, outcome: HookOutcome::Ended(Exit::Code(0)), took: Duration::ZERO };
        let mut failures = Failures::default();
        record(&mut failures, &finished, &exec, &["process /bin/webd: it is on another host, too".to_string()]);
        let report = failures.current(false).cloned().collect::<Vec<_>>();
        assert_eq!(
            report[0].with_last_line(&Program::default()).to_string(),
            "status: process /bin/webd: it is on another host, too"
        );
        assert!(!report[0].is_status_unknown());
        record(&mut failures, &finished, &exec, &["process /bin/webd: runs".to_string()]);
        assert_eq!(failures.current(false).cloned().collect::<Vec<_>>(), []);
    }

    #[test]
    fn unexpected_exit_is_reported_only_if_the_resource_keeps_exiting() {
        let exec = Program::Parts([Part::Process(Vec::from(["/bin/webd".to_string()]))].into());
        let message =
            "process /bin/webd: /bin/webd has ended; its last words: Address already in use; all of them: /x.log";
        let finished =
            |hook, code| FinishedHook { hook, outcome: HookOutcome::Ended(Exit::Code(code)), took: Duration::ZERO };
        let report = |failures: &Failures, keeps_exiting| {
            failures
                .current(keeps_exiting)
                .map(|failure| failure.with_last_line(&Program::default()).to_string())
                .collect::<Vec<_>>()
        };
        let mut failures = Failures::default();
        record(&mut failures, &finished(Hook::Start, 0), &exec, &[]);
        record(&mut failures, &finished(Hook::Status, 0), &exec, &[]);
        record(&mut failures, &finished(Hook::Status, 1), &exec, &[message.to_string()]);
        let end = format!("status: {message}");
        // The resource has just been restarted and runs for a moment.
        record(&mut failures, &finished(Hook::Start, 0), &exec, &[]);
        record(&mut failures, &finished(Hook::Status, 0), &exec, &[]);
        assert_eq!((report(&failures, true), report(&failures, false)), (Vec::from([end.clone()]), Vec::new()));
        assert!(
            !failures.current(true).cloned().collect::<Vec<_>>()[0].is_status_unknown(),
            "it does say whether it runs"
        );
        // A deliberate stop is not an unexpected exit.
        record(&mut failures, &finished(Hook::Stop, 0), &exec, &[]);
        record(&mut failures, &finished(Hook::Status, 1), &exec, &["stopped".to_string()]);
        assert_eq!(report(&failures, true), [end]);
        // A script may print nothing.
        let mut failures = Failures::default();
        note(&mut failures, Hook::Status, 0, "");
        note(&mut failures, Hook::Status, 1, "");
        assert_eq!(report(&failures, true), ["status: the resource exited unexpectedly"]);
    }

    #[test]
    fn exit_before_the_first_status_is_reported_as_a_failed_start() {
        let exec = Program::Parts([Part::Process(Vec::from(["/bin/webd".to_string()]))].into());
        let finished =
            |hook, code| FinishedHook { hook, outcome: HookOutcome::Ended(Exit::Code(code)), took: Duration::ZERO };
        let message = "process /bin/webd: /bin/webd has ended; its last words: Address already in use";
        let mut failures = Failures::default();
        record(&mut failures, &finished(Hook::Start, 0), &exec, &[]);
        record(&mut failures, &finished(Hook::Status, 1), &exec, &[message.to_string()]);
        assert_eq!(failures.current(false).cloned().collect::<Vec<_>>()[0].to_string(), format!("start: {message}"));
        // Without another `start`, the reported failure does not change.
        record(&mut failures, &finished(Hook::Status, 1), &exec, &[]);
        assert_eq!(failures.current(false).cloned().collect::<Vec<_>>()[0].to_string(), format!("start: {message}"));
    }

    #[test]
    fn failing_parts_are_named_instead_of_the_exit_code() {
        let exec = Program::Parts(["nginx", "db"].map(|unit| Part::Unit(unit.to_string())).into());
        let lines = ["a word of a script", "unit nginx: does not run", "unit db: runs"].map(ToString::to_string);
        let finished =
            |hook, code| FinishedHook { hook, outcome: HookOutcome::Ended(Exit::Code(code)), took: Duration::ZERO };
        let mut failures = Failures::default();
        record(&mut failures, &finished(Hook::Status, 2), &exec, &lines);
        let [failure] = &failures.current(false).cloned().collect::<Vec<_>>()[..] else { panic!("{failures:?}") };
        assert_eq!((failure.to_string(), failure.with_last_line(&Program::default()).to_string()), {
            let report = "status: unit nginx: does not run".to_string();
            (report.clone(), report)
        });
        // Output that does not come from a part is reported like the output of a script.
        record(&mut failures, &finished(Hook::Start, 1), &exec, &lines[..1]);
        assert_eq!(
            failures.current(false).cloned().collect::<Vec<_>>()[0].with_last_line(&Program::default()).to_string(),
            "start: exit code 1: a word of a script"
        );
    }

    #[test]
    fn exit_codes_of_other_programs_are_explained_with_a_fix() {
        for (code, who) in [(3, "systemctl"), (7, "OCF")] {
            let mut failures = Failures::default();
            note(&mut failures, Hook::Status, code, "");
            let [failure] = &reported(&failures)[..] else { panic!("{failures:?}") };
            assert!(failure.starts_with(&format!("status: exit code {code}, which means")), "{failure}");
            assert!(failure.contains(who) && failure.contains("must exit with 1"), "{failure}");
        }
        assert!(
            explain_status_code(2).unwrap().contains("cannot tell")
                && explain_status_code(0).is_none()
                && explain_status_code(1).is_none()
        );
        // Exit codes of other hooks are not explained.
        assert_eq!(describe_outcome(Hook::Start, &HookOutcome::Ended(Exit::Code(3)), &[]), "exit code 3");
    }

    #[test]
    fn killed_program_is_reported_with_its_signal() {
        let status = |exit| describe_outcome(Hook::Status, &HookOutcome::Ended(exit), &[]);
        assert_eq!(status(Exit::Signal(9)), "ended by signal 9 (KILL)");
        assert_eq!(status(Exit::Signal(60)), "ended by signal 60");
        let report = status(Exit::Code(137));
        assert!(report.contains("a program in the script was ended by signal 9 (KILL)"), "{report}");
        assert!(status(Exit::Code(127)).contains("was not found"));
    }

    #[test]
    fn log_shows_the_messages_of_parts_instead_of_their_exit_code() {
        let parts = Vec::from(["process /bin/webd: does not run: webd has ended".to_string()]);
        let outcome = HookOutcome::Ended(Exit::Code(2));
        let event = crate::event::Event::HookEnded {
            hook: Hook::Status,
            outcome,
            took: Duration::from_secs(1),
            output: parts.clone(),
            parts,
            is_left_over: false,
        };
        assert_eq!(event.to_string(), "status: process /bin/webd: does not run: webd has ended (after 1.0s)");
    }
}
