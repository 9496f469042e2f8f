//! Prints a finding for people: the summary, the detail below it, and the next step.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Cause, Problem, Way};

const INDENT: &str = "    ";

impl Cause {
    /// The lines for `cluster`, `status`, `explain`, `check` and alerts. `prepare` makes a text safe, before it is wrapped.
    pub fn lines(&self, width: usize, prepare: &dyn Fn(&str) -> String) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |first: &str, rest: &str, text: &str, command: Option<&str>| {
            lines.extend(wrap((first, rest), &prepare(text), command.map(prepare), width));
        };
        let (deeper, summary) = (format!("{INDENT}  "), Problem { text: self.summary.clone(), ..self.problem.clone() });
        add("! ", "  ", &format!("{summary} [{}]", self.name), None);
        if !self.detail.is_empty() {
            add(INDENT, INDENT, &self.detail, None);
        }
        for consequence in &self.consequences {
            add(&format!("{INDENT}- "), &deeper, consequence, None);
        }
        for step in self.steps() {
            add(INDENT, &deeper, &step.text, step.command.as_deref());
        }
        lines
    }

    /// The next step, and then its alternatives.
    pub fn steps(&self) -> Vec<Way> {
        let mut ways = self.choice.iter().cloned();
        let command = self.problem.command.clone();
        let next = match (ways.next(), &self.advice, &self.host) {
            (Some(way), ..) => Way { text: format!("Next: {}", way.text), ..way },
            (None, Some(advice), _) => Way { text: format!("Next: {advice}"), command: None },
            _ if command.is_none() => return Vec::new(),
            (None, None, Some(host)) => Way { text: format!("Next, on {host}:"), command },
            (None, None, None) => Way { text: "Next:".to_owned(), command },
        };
        [next].into_iter().chain(ways).collect()
    }
}

/// Wraps a text whose first line begins with `first`, and each other line with `rest`. Lines end after punctuation, so
/// that a path or a command stays whole. Only a clause that is longer than a line is wrapped between its words.
pub fn hang(first: &str, rest: &str, text: &str, width: usize) -> Vec<String> {
    wrap((first, rest), text, None, width)
}

/// Like [`hang`]. The `command` follows, and is never wrapped, so that it can be copied.
fn wrap((first, rest): (&str, &str), text: &str, command: Option<String>, width: usize) -> Vec<String> {
    let room = width.saturating_sub(first.chars().count().max(rest.chars().count()));
    let words: Vec<&str> = text.split(' ').collect();
    let mut units = Vec::new();
    for clause in words.split_inclusive(|word| word.ends_with([',', '.', ';', ':'])) {
        match clause.join(" ") {
            whole if whole.chars().count() <= room => units.push(whole),
            _ => units.extend(clause.iter().map(ToString::to_string)),
        }
    }
    let mut lines: Vec<String> = Vec::new();
    for unit in units.into_iter().chain(command) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + unit.chars().count() <= width => line.extend([" ", &unit]),
            Some(_) => lines.push(format!("{rest}{unit}")),
            None => lines.push(format!("{first}{unit}")),
        }
    }
    lines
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
    fn lines_end_after_punctuation_unless_a_clause_is_too_long() {
        let text = "it fails in /srv/my files/a; to repair it, run: any-program --of 'a b'. This last clause needs more than one line";
        let expected = [
            "it fails in /srv/my files/a;",
            "to repair it, run:",
            "any-program --of 'a b'. This",
            "last clause needs more than",
            "one line",
        ];
        assert_eq!(hang("", "", text, 30), expected);
    }
}
