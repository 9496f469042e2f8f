//! Prints a finding for people: the summary, the detail below it, and the next step.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Cause, Problem};

const INDENT: &str = "    ";
/// The programs whose commands our messages name. A command is never wrapped, so that it can be copied.
const PROGRAMS: [&str; 10] =
    ["hastmonctl", "systemctl", "journalctl", "docker", "podman", "drbdadm", "reindexdb", "chmod", "chown", "rm"];
/// The words with which a sentence goes on after a command.
const AFTER_COMMAND: [&str; 8] = ["and", "before", "first", "on", "or", "shows", "there", "to"];

impl Cause {
    /// The lines for `cluster`, `status`, `explain`, `check` and alerts. `prepare` makes a text safe, before it is wrapped.
    pub fn lines(&self, width: usize, prepare: &dyn Fn(&str) -> String) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |first: &str, rest: &str, text: &str| lines.extend(hang(first, rest, &prepare(text), width));
        let (deeper, summary) = (format!("{INDENT}  "), Problem { text: self.summary.clone(), ..self.problem.clone() });
        add("! ", "  ", &format!("{summary} [{}]", self.name));
        if !self.detail.is_empty() {
            add(INDENT, INDENT, &self.detail);
        }
        for consequence in &self.consequences {
            add(&format!("{INDENT}- "), &deeper, consequence);
        }
        for step in self.steps() {
            add(INDENT, &deeper, &step);
        }
        lines
    }

    /// The next step, and then its alternatives.
    pub fn steps(&self) -> Vec<String> {
        let mut ways = self.choice.iter().map(ToString::to_string);
        let next = match (ways.next().or_else(|| self.advice.clone()), &self.problem.command, &self.host) {
            (Some(text), ..) => format!("Next: {text}"),
            (None, Some(command), Some(host)) => format!("Next, on {host}: {command}"),
            (None, Some(command), None) => format!("Next: {command}"),
            (None, None, _) => return Vec::new(),
        };
        [next].into_iter().chain(ways).collect()
    }
}

/// Wraps a text whose first line begins with `first`, and each other line with `rest`.
pub fn hang(first: &str, rest: &str, text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for unit in units(text) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + unit.chars().count() <= width => line.extend([" ", &unit]),
            Some(_) => lines.push(format!("{rest}{unit}")),
            None => lines.push(format!("{first}{unit}")),
        }
    }
    lines
}

/// The words of a text. A command, a quotation and a path with spaces each count as one.
fn units(text: &str) -> Vec<String> {
    let (mut units, mut is_command) = (Vec::<String>::new(), false);
    for word in text.split(' ') {
        is_command &= !word.starts_with('(') && !AFTER_COMMAND.contains(&word.trim_end_matches([',', '.', ';', ':']));
        let is_open = |unit: &str| {
            let is_quoted = |mark| unit.starts_with(mark) && unit.matches(mark).count() % 2 == 1;
            let is_path = unit.starts_with('/') && !unit.ends_with([',', '.', ';', ':']) && word.find('/') > Some(0);
            is_command || is_quoted('`') || is_quoted('\'') || is_path
        };
        match units.last_mut() {
            Some(unit) if is_open(unit) => unit.extend([" ", word]),
            _ => units.push(word.to_owned()),
        }
        is_command |= PROGRAMS.contains(&word.trim_start_matches('('));
        is_command &= !word.ends_with([',', '.', ';', ':', ')']);
    }
    units
}

#[cfg(test)]
mod tests {
    use hastmon_replica::cause::CauseName;
    use hastmon_replica::finding::Finding;

    use super::*;

    #[test]
    fn finding_has_a_summary_a_detail_and_one_command_with_its_host() {
        let finding =
            Finding::new(CauseName::CopyWarning, false, "a has a problem").because("one two three four five six");
        let lines = |finding| {
            Cause::of(finding, Some("db"), Some(("b", "hastmonctl explain db".into()))).lines(24, &str::to_owned)
        };
        let expected = [
            "! db: a has a problem",
            "  [copy-warning]",
            "    one two three four",
            "    five six",
            "    Next, on b:",
            "      hastmonctl explain db",
        ];
        assert_eq!(lines(&finding), expected);
        let own = finding.clone().run("a", "true".into());
        assert_eq!(lines(&own)[4..], ["    Next, on a: true"]);
    }

    #[test]
    fn commands_and_paths_are_never_wrapped() {
        let text =
            "run hastmonctl replica rebuild db there, or `a b` in '/x y' or /srv/my files/a; rm -r /a b. It's so";
        let expected = [
            "run",
            "hastmonctl replica rebuild db",
            "there,",
            "or",
            "`a b`",
            "in",
            "'/x y'",
            "or",
            "/srv/my files/a;",
            "rm -r /a b.",
            "It's",
            "so",
        ];
        assert_eq!(hang("", "", text, 1), expected);
    }
}
