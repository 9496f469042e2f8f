//! Writes and reads the lines in which the parts of a resource report on themselves: `NAME: MESSAGE`. The name is the
//! part's line in the configuration, without secrets.
//!
//! These lines are a released format. A daemon reads those of the workers that it adopts, and
//! nodes quote them to each other.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt::Display;

use crate::program::{Part, Program};

const SEPARATOR: &str = ": ";
/// The whole message of a working part.
const RUNS: &str = "runs";
/// Begins the message of a stack that runs, but has a container to start again.
const RUNS_IN_PART: &str = "runs, but ";
/// Ends the message of a stack that has a container which may be migrating data.
const STILL_STARTS: &str = "; the stack is still starting";
/// Ends the message of a stack with a container that somebody has stopped. hastmon waits for it as for a start.
const IS_HELD: &str = " unless you start it";
/// The whole message of a system container that boots, or shuts down for a reboot.
pub const MACHINE_STARTS: &str = "runs; the machine is starting";
/// Begins the name of a script among the parts.
const SCRIPT_PREFIX: &str = "exec ";

/// Stands for the version of an image that the node lacks. The unit that needs it would download the current one.
pub const MISSING_IMAGE: &str = "missing";
/// The most services in one resource. Each heartbeat reply carries their versions.
pub const MAX_IMAGES: usize = 256;

/// The line of a part that has a fault or a warning.
pub fn fault_line(name: impl Display, message: &str) -> String {
    format!("{name}{SEPARATOR}{message}")
}

/// The line of a working part. `status` prints it only while some other part does not run.
pub fn running_line(name: &str) -> String {
    fault_line(name, RUNS)
}

/// The line of a stopped part among running ones, with the reason for its exit if that is known.
pub fn stopped_line(name: &str, reason: Option<&str>) -> String {
    match reason {
        Some(reason) => fault_line(name, &format!("does not run: {reason}")),
        None => fault_line(name, "does not run"),
    }
}

/// The message of a stack that runs although a container has this problem.
pub fn stack_warning(problem: &str, is_starting: bool) -> String {
    format!("{problem}{}", if is_starting { STILL_STARTS } else { "" })
}

/// Like [`stack_warning`], for an optional container that must be started again.
pub fn incomplete_stack_warning(problem: &str, is_starting: bool) -> String {
    stack_warning(&format!("{RUNS_IN_PART}{problem}"), is_starting)
}

/// Like [`stack_warning`], for a service that somebody has stopped.
pub fn held_stack_warning(service: &str, minutes: u64) -> String {
    format!("service {service} was stopped by hand, and stays so for up to {minutes} minutes{IS_HELD}")
}

/// The state of a part according to one of its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineState {
    /// The part works.
    Runs,
    /// A stack runs, but lacks an optional container.
    RunsInPart,
    /// The part has a fault or a warning. The exit code of the hook tells which.
    Faulty,
}

/// One line about a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartReport {
    /// The name of the part. A report can outlast the configuration, so it has no reference to the part.
    name: String,
    /// The state that the line gives.
    pub state: LineState,
    /// The whole line, for operators.
    pub text: String,
    /// The part is a stack or a system container whose start is not over.
    pub is_starting: bool,
}

impl PartReport {
    /// Reads one line. `None` if it comes from no part of `program`.
    pub fn read(program: &Program, line: &str) -> Option<Self> {
        Reader::of(program).read(line)
    }

    /// The part that the line comes from; `None` if `program` no longer has it.
    pub fn part_in<'a>(&self, program: &'a Program) -> Option<&'a Part> {
        parts_of(program).iter().find(|part| part.to_string() == self.name)
    }

    /// The same, if the resource counts as running without that part, or without the container that it lacks.
    pub fn optional_part_in<'a>(&self, program: &'a Program) -> Option<&'a Part> {
        let part = self.part_in(program)?;
        (part.is_optional() || self.state == LineState::RunsInPart).then_some(part)
    }
}

/// Recognizes the lines of the parts of one program.
#[derive(Debug, Default)]
pub struct Reader {
    /// The name of each part, and whether it is a stack.
    parts: Vec<(String, bool)>,
}

impl Reader {
    /// A script has no parts, so its reader recognizes no line.
    pub fn of(program: &Program) -> Self {
        let parts = parts_of(program).iter().map(|part| (part.to_string(), matches!(part, Part::Compose(_))));
        Self { parts: parts.collect() }
    }

    /// Whether a part reports a fault or a warning in this line.
    pub fn is_fault(&self, line: &str) -> bool {
        self.read(line).is_some_and(|report| report.state != LineState::Runs)
    }

    /// Whether the line begins with the name of a part, even if it is cut off before its message.
    pub fn begins_with_name(&self, line: &str) -> bool {
        self.parts.iter().any(|(name, _)| line.starts_with(name.as_str()))
    }

    fn read(&self, line: &str) -> Option<PartReport> {
        for (name, is_stack) in &self.parts {
            let Some(rest) = line.strip_prefix(name.as_str()) else { continue };
            let Some(message) = rest.strip_prefix(SEPARATOR) else { continue };
            let state = if message == RUNS || message == MACHINE_STARTS {
                LineState::Runs
            } else if *is_stack && message.starts_with(RUNS_IN_PART) {
                LineState::RunsInPart
            } else {
                LineState::Faulty
            };
            let is_starting =
                message.ends_with(STILL_STARTS) || message.ends_with(IS_HELD) || message == MACHINE_STARTS;
            return Some(PartReport { name: name.clone(), state, text: line.into(), is_starting });
        }
        None
    }
}

/// The reports of the parts in the output of one hook run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartOutput {
    /// The lines with a fault or a warning.
    pub faults: Vec<PartReport>,
    /// The lines of working parts.
    pub running: Vec<PartReport>,
}

impl PartOutput {
    /// Reads the complete output of a hook of `program`.
    pub fn read(program: &Program, output: &[String]) -> Self {
        let mut found = Self::default();
        // Most runs of `status` print nothing, and the names are costly to build.
        if output.is_empty() {
            return found;
        }
        let (reader, mut script_line) = (Reader::of(program), None);
        for line in output {
            match reader.read(line) {
                Some(report) if report.state == LineState::Runs => found.running.push(report),
                Some(mut report) => {
                    // A script prints its own output before the line that reports its failure.
                    if report.name.starts_with(SCRIPT_PREFIX)
                        && let Some(last) = script_line.take()
                    {
                        report.text = format!("{line}: {last}");
                    }
                    found.faults.push(report);
                }
                None if reader.begins_with_name(line) => {}
                None => script_line = Some(line),
            }
        }
        found
    }

    /// Whether a system container that `program` needs has not finished its boot.
    pub fn boots(&self, program: &Program) -> bool {
        self.running.iter().any(|report| report.is_starting && report.optional_part_in(program).is_none())
    }

    /// Whether the output reports `part` as working.
    pub fn runs(&self, part: &Part) -> bool {
        let name = part.to_string();
        self.running.iter().any(|report| report.name == name)
    }
}

/// The whole lines of these reports.
pub fn texts(reports: &[PartReport]) -> Vec<String> {
    reports.iter().map(|report| report.text.clone()).collect()
}

/// The first part whose line is quoted in a longer text, such as a peer's report. An optional part comes last, because it
/// is never the reason why a resource is down.
pub fn quoted_part<'a>(program: &'a Program, text: &str) -> Option<&'a Part> {
    let parts = parts_of(program);
    let quoted = parts.iter().filter(|part| parts.len() == 1 || text.contains(&fault_line(part, "")));
    quoted.min_by_key(|part| part.is_optional())
}

fn parts_of(program: &Program) -> &[Part] {
    match program {
        Program::Parts(parts) => parts,
        Program::Script(_) => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::LineState::{Faulty, Runs, RunsInPart};
    use super::*;

    const STACK: &str = "compose /srv/shop";

    fn program() -> Program {
        Program::from_lines("unit web\nunit web2\noptional unit jobs\ncompose /srv/shop\nexec /db.sh").unwrap()
    }

    #[test]
    fn every_kind_of_line_has_its_released_form_and_is_read_back() {
        let (web, jobs, slow) = ("unit web2", "optional unit jobs", "container c is slow");
        let warning = |is_starting| fault_line(STACK, &stack_warning(slow, is_starting));
        let incomplete = |is_starting| fault_line(STACK, &incomplete_stack_warning(slow, is_starting));
        for (line, name, released, expected) in [
            (running_line(web), web, "runs", (Runs, false, false)),
            (stopped_line(web, None), web, "does not run", (Faulty, false, false)),
            (stopped_line(web, Some("killed")), web, "does not run: killed", (Faulty, false, false)),
            (fault_line(web, "no such unit"), web, "no such unit", (Faulty, false, false)),
            // Only a stack can run in part.
            (fault_line(web, "runs, but is slow"), web, "runs, but is slow", (Faulty, false, false)),
            (stopped_line(jobs, None), jobs, "does not run", (Faulty, true, false)),
            (warning(false), STACK, slow, (Faulty, false, false)),
            (warning(true), STACK, "container c is slow; the stack is still starting", (Faulty, false, true)),
            (incomplete(false), STACK, "runs, but container c is slow", (RunsInPart, true, false)),
            (
                incomplete(true),
                STACK,
                "runs, but container c is slow; the stack is still starting",
                (RunsInPart, true, true),
            ),
        ] {
            assert_eq!(line, format!("{name}: {released}"));
            let (program, report) = (program(), PartReport::read(&program(), &line).unwrap());
            let is_optional = report.optional_part_in(&program).is_some();
            assert_eq!((report.state, is_optional, report.is_starting), expected, "{line}");
            assert_eq!((report.part_in(&program).unwrap().to_string().as_str(), &report.text), (name, &line));
            assert_eq!(report.part_in(&Program::from_lines("unit web").unwrap()), None);
            assert_eq!(Reader::of(&program).is_fault(&line), report.state != Runs);
            assert_eq!(quoted_part(&program, &format!("status: {line}")), report.part_in(&program));
        }
        for line in ["", "unit web", "unit web3: runs", "a word of a script"] {
            assert_eq!(PartReport::read(&program(), line), None, "{line}");
        }
    }

    #[test]
    fn failure_of_a_script_part_includes_its_last_output_line() {
        let output =
            ["unit web: runs", "checking", "NOT PROMOTED: too far behind", "exec /db.sh: start: exit status: 1"];
        let found = PartOutput::read(&program(), &output.map(String::from));
        assert_eq!(texts(&found.faults), ["exec /db.sh: start: exit status: 1: NOT PROMOTED: too far behind"]);
        assert!(found.runs(&Part::Unit("web".into())) && !found.runs(&Part::Unit("web2".into())));
    }
}
