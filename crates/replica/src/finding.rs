//! The one description of something that is wrong. `status`, `cluster`, `explain`, `check`, alerts and the page show
//! findings. No decision of a daemon depends on one.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::cause::CauseName;
use crate::message::{HIDDEN, Message};
use crate::public;

/// How urgently an administrator is needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Nothing is wrong.
    #[default]
    Ok,
    /// Only the redundancy is reduced.
    Warning,
    /// The resource is not running, may be running where it should not, or is unusable for some clients.
    Critical,
}

/// The relation of a finding to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    /// Only the reporting node knows of it.
    Local,
    /// A new resource waits for `replica init`, which explains all else.
    Uninitialized,
    /// A consequence of a node that is not heard.
    Absence,
    /// One server cannot connect to another, perhaps because a link is cut.
    ClosedPort,
    /// A state whose cause is usually another finding of the resource.
    Effect,
    /// A part of the running resource reports it.
    OfPart,
    /// Any other finding.
    #[default]
    #[serde(other)]
    Other,
}

/// A check that the daemon repeats by itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Whether the daemon would start again. The findings concern all resources, and the peers learn of them.
    NextStart,
    /// Whether the fence agent for this node works.
    FenceAgent(String),
    /// What a move of this resource would leave behind.
    Hosts(String),
    /// The helper that keeps the container images of this resource.
    Images(String),
}

/// One way out of a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// A command that needs no explanation.
    Run {
        /// The host on which to run it.
        node: String,
        /// The command.
        command: String,
    },
    /// A sentence that ends with a colon if a command follows. It has the condition, the loss and the host.
    Advice(Message, Option<String>),
}

/// Something that is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// The heading under which the manual has it.
    pub cause: CauseName,
    /// Identifies it among the findings of one check, whatever its text.
    #[serde(skip)]
    pub subject: String,
    /// Never [`Severity::Ok`].
    pub severity: Severity,
    /// Its relation to the other findings.
    pub relation: Relation,
    /// What is wrong and where, in a few words.
    pub summary: Message,
    /// The detail in a few words, for a headline whose summary would say too little.
    pub gist: Message,
    /// The error, or the evidence. It may be empty.
    pub detail: Message,
    /// The ways out, the best one first. Without any, the reader gets `hastmonctl explain`.
    pub remedies: Vec<Remedy>,
}

impl Finding {
    /// A finding with only a summary.
    pub fn new(cause: CauseName, is_critical: bool, summary: impl Into<Message>) -> Self {
        let severity = if is_critical { Severity::Critical } else { Severity::Warning };
        Self { cause, severity, summary: summary.into(), ..Self::default() }
    }

    /// Whether it is critical.
    pub fn is_severe(&self) -> bool {
        self.severity == Severity::Critical
    }

    /// Sets the detail.
    #[must_use]
    pub fn because(self, detail: impl Into<Message>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    /// Adds a command as a remedy.
    #[must_use]
    pub fn run(mut self, node: &str, command: String) -> Self {
        self.remedies.push(Remedy::Run { node: node.into(), command });
        self
    }

    /// Adds a sentence as a remedy.
    #[must_use]
    pub fn advise(mut self, text: impl Into<Message>, command: Option<String>) -> Self {
        self.remedies.push(Remedy::Advice(text.into(), command));
        self
    }

    /// Sets the relation, if `it_is`.
    #[must_use]
    pub fn related(self, relation: Relation, it_is: bool) -> Self {
        Self { relation: if it_is { relation } else { self.relation }, ..self }
    }

    /// Lays out a text of hastmon's own that is also logged, such as the report of a copy. Its sentences with a command
    /// become the remedies, and the others the detail. The text must be wholly public or wholly hidden.
    #[must_use]
    pub fn explained(mut self, text: impl Into<Message>) -> Self {
        let text: Message = text.into();
        let piece = |piece: &str| Message::new(piece, if text.public_form() == text.as_str() { piece } else { HIDDEN });
        let mut facts = Vec::new();
        for sentence in text.split(". ") {
            let Some(at) = sentence.find(": hastmonctl ").or_else(|| sentence.find("run hastmonctl ")) else {
                facts.push(sentence);
                continue;
            };
            let (before, _) = sentence.split_at(at);
            let begin = before.rfind("; ").map_or(0, |at| at + "; ".len());
            let (fact, advice) = sentence.split_at(begin);
            facts.extend(fact.strip_suffix("; "));
            self.remedies.push(match advice.split_once(": hastmonctl ") {
                Some((purpose, words)) if !words.contains([',', ';', '(']) => {
                    Remedy::Advice(piece(purpose) + ":", Some("hastmonctl ".to_string() + words))
                }
                _ => Remedy::Advice(piece(advice), None),
            });
        }
        if facts.is_empty() { self } else { self.because(piece(&facts.join(". "))) }
    }

    /// The form for the first line of `cluster`.
    pub fn headline(&self) -> Message {
        followed(self.summary.clone(), &self.gist)
    }

    /// The whole finding in one line, for JSON and monitoring.
    pub fn text(&self) -> Message {
        let mut text = followed(self.summary.clone(), &self.detail);
        for remedy in &self.remedies {
            text = match remedy {
                Remedy::Run { node, command } => text + public!("; run on {node}: {command}"),
                Remedy::Advice(advice, command) => {
                    let separator = if advice.starts_with(char::is_uppercase) { ". " } else { "; " };
                    let text = text + separator + advice.clone();
                    command.iter().fold(text, |text, command| text + public!(" {command}"))
                }
            };
        }
        text
    }

    /// Discards all but what may be served without authentication.
    pub fn hide(&mut self) {
        [&mut self.summary, &mut self.gist, &mut self.detail].into_iter().for_each(Message::hide);
        self.remedies
            .retain(|remedy| !matches!(remedy, Remedy::Advice(text, _) if text.public_form() != text.as_str()));
    }
}

fn followed(head: Message, more: &Message) -> Message {
    if more.is_empty() { head } else { head + ": " + more.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explained(text: &str) -> Finding {
        Finding::new(CauseName::CopyWarning, false, "summary").explained(text.to_string())
    }

    #[test]
    fn sentences_with_a_command_become_remedies_with_their_conditions() {
        let found =
            explained("it fails; if it is damaged, run on b: hastmonctl x db. Or run: hastmonctl y (slow). In /a");
        let first = Remedy::Advice("if it is damaged, run on b:".into(), Some("hastmonctl x db".into()));
        assert_eq!(found.remedies, [first, Remedy::Advice("Or run: hastmonctl y (slow)".into(), None)]);
        assert_eq!(found.detail, "it fails. In /a");
        assert_eq!(
            found.text(),
            "summary: it fails. In /a; if it is damaged, run on b: hastmonctl x db. Or run: hastmonctl y (slow)"
        );
    }

    #[test]
    fn hidden_text_stays_hidden_in_each_piece() {
        let mut found = explained("password secret. For secret, run: hastmonctl x secret").run("a", "true".into());
        found.hide();
        assert_eq!(found.text(), "summary: […]; run on a: true");
    }
}
