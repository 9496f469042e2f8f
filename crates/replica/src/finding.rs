//! The one description of something that is wrong. `status`, `cluster`, `explain`, `check`, alerts and the page show
//! findings. No decision of a daemon depends on one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::cause::CauseName;
use crate::message::Message;
use crate::public;
use crate::topic::Topic;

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
    /// A warning about a standby that stops no move. It explains nothing else, and is shown last.
    Minor,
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

impl Remedy {
    /// A command that needs no explanation.
    pub fn run(node: &str, command: String) -> Self {
        Self::Run { node: node.into(), command }
    }

    /// A command for `node`, after its purpose or condition, such as "To replace the copy".
    pub fn on(purpose: impl Into<Message>, node: &str, command: String) -> Self {
        Self::Advice(purpose.into() + public!(", run on {node}:"), Some(command))
    }

    /// A step that is no command.
    pub fn advice(text: impl Into<Message>) -> Self {
        Self::Advice(text.into(), None)
    }

    /// Replaces the copy on `node` with the primary's data.
    pub fn rebuild(purpose: &'static str, resource: &str, node: &str) -> Self {
        Self::on(purpose, node, format!("hastmonctl replica rebuild {resource}"))
    }

    /// Accepts the loss of data on `node`.
    pub fn confirm(purpose: &'static str, resource: &str, node: &str) -> Self {
        Self::on(purpose, node, format!("hastmonctl replica confirm {resource}"))
    }

    /// Restarts the server on `node`. A primary moves to a restarted standby first.
    pub fn restart(resource: &str, node: &str, is_primary: bool) -> Self {
        let command = if is_primary { "apply --restart" } else { "replica restart" };
        Self::run(node, format!("hastmonctl {command} {resource}"))
    }

    /// The remedy with its text cleaned. `None` if that would change the command, which might then do something else.
    fn cleaned(self, clean: &dyn Fn(&str) -> String) -> Option<Self> {
        let is_clean = |text: &String| clean(text) == *text;
        match self {
            Self::Run { node, command } => {
                (is_clean(&node) && is_clean(&command)).then_some(Self::Run { node, command })
            }
            Self::Advice(text, command) => command.iter().all(is_clean).then(|| Self::Advice(text.map(clean), command)),
        }
    }
}

/// The most remedies of one problem that are passed on.
const MAX_REMEDIES: usize = 4;

/// Limits remedies from another process, and makes them safe to show.
pub fn cleaned(remedies: Vec<Remedy>, clean: &dyn Fn(&str) -> String) -> Vec<Remedy> {
    remedies.into_iter().take(MAX_REMEDIES).filter_map(|remedy| remedy.cleaned(clean)).collect()
}

/// A text and its remedies in one line.
pub fn with_remedies(mut text: Message, remedies: &[Remedy]) -> Message {
    for remedy in remedies {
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

/// The cause or the progress of a state, with the ways out of it. It is displayed as one line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The facts. They name no command of the remedies.
    #[serde(rename = "detail")]
    pub text: String,
    /// The ways out, the best one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
}

impl Diagnosis {
    /// The facts with their remedies.
    pub fn new(text: impl Into<String>, remedies: impl Into<Vec<Remedy>>) -> Self {
        Self { text: text.into(), remedies: remedies.into() }
    }

    /// Puts another fact first.
    #[must_use]
    pub fn after(self, fact: &str) -> Self {
        Self { text: format!("{fact}; {}", self.text), ..self }
    }

    /// Passes all texts through `clean`.
    #[must_use]
    pub fn cleaned(self, clean: &dyn Fn(&str) -> String) -> Self {
        Self { text: clean(&self.text), remedies: cleaned(self.remedies, clean) }
    }
}

impl<T: Into<String>> From<T> for Diagnosis {
    fn from(text: T) -> Self {
        Self::new(text, [])
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        with_remedies(self.text.clone().into(), &self.remedies).fmt(f)
    }
}

/// Something that is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// The heading under which the manual has it.
    pub cause: CauseName,
    /// Identifies it among the findings of one check, whatever its text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// For a warning of a copy: its name in JSON. The topic and the subject identify the warning.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub topic: Topic,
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

    /// A problem that does not keep a copy from working. The daemon ends the summary with " on NODE".
    pub fn of_copy(topic: Topic, summary: &'static str) -> Self {
        Self { topic, ..Self::new(CauseName::CopyWarning, false, summary) }
    }

    /// The warning that hastmon cannot write its own record of a copy.
    pub fn unsaved_record(why: String) -> Self {
        Self::of_copy(Topic::Record, "hastmon cannot save its record of the copy").because(why)
    }

    /// Sets the subject.
    #[must_use]
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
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

    /// Adds remedies.
    #[must_use]
    pub fn with(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        self.remedies.extend(remedies);
        self
    }

    /// Adds a command as a remedy.
    #[must_use]
    pub fn run(self, node: &str, command: String) -> Self {
        self.with([Remedy::run(node, command)])
    }

    /// Adds a sentence as a remedy.
    #[must_use]
    pub fn advise(self, text: impl Into<Message>, command: Option<String>) -> Self {
        self.with([Remedy::Advice(text.into(), command)])
    }

    /// Sets the detail, which is not public, and adds the remedies.
    #[must_use]
    pub fn diagnosed(self, diagnosis: Diagnosis) -> Self {
        self.because(diagnosis.text).with(diagnosis.remedies)
    }

    /// Sets the relation, if `it_is`.
    #[must_use]
    pub fn related(self, relation: Relation, it_is: bool) -> Self {
        Self { relation: if it_is { relation } else { self.relation }, ..self }
    }

    /// The form for the first line of `cluster`.
    pub fn headline(&self) -> Message {
        followed(self.summary.clone(), &self.gist)
    }

    /// The whole finding in one line, for JSON and monitoring.
    pub fn text(&self) -> Message {
        with_remedies(followed(self.summary.clone(), &self.detail), &self.remedies)
    }

    /// The detail and the remedies in one line.
    pub fn explanation(&self) -> Message {
        with_remedies(self.detail.clone(), &self.remedies)
    }

    /// Passes all texts through `clean`.
    pub fn clean(&mut self, clean: &dyn Fn(&str) -> String) {
        for text in [&mut self.summary, &mut self.gist, &mut self.detail] {
            *text = text.map(clean);
        }
        self.subject = clean(&self.subject);
        self.remedies = cleaned(core::mem::take(&mut self.remedies), clean);
    }

    /// Discards all but what may be served without authentication.
    pub fn hide(&mut self) {
        [&mut self.summary, &mut self.gist, &mut self.detail].into_iter().for_each(Message::hide);
        self.subject.clear();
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

    #[test]
    fn remedies_name_their_host_and_their_command() {
        let remedies = [Remedy::rebuild("If it is damaged", "db", "b"), Remedy::restart("db", "b", false)];
        let found = Finding::of_copy(Topic::Files, "summary").diagnosed(Diagnosis::new("it fails", remedies));
        assert_eq!(
            found.text(),
            "summary: it fails. If it is damaged, run on b: hastmonctl replica rebuild db; run on b: hastmonctl replica restart db"
        );
    }

    #[test]
    fn command_in_the_output_of_a_server_is_no_remedy() {
        let forged = Diagnosis::from("ERROR. To repair it, run: hastmonctl replica confirm db");
        assert_eq!(Finding::default().diagnosed(forged).remedies, []);
    }

    #[test]
    fn hidden_text_stays_hidden_in_each_piece() {
        let secret = Remedy::on(String::from("For secret"), "a", "x secret".into());
        let found = Finding::of_copy(Topic::Files, "summary").diagnosed(Diagnosis::new("password secret", [secret]));
        let mut found = found.run("a", "true".into());
        found.hide();
        assert_eq!(found.text(), "summary: […]; run on a: true");
    }

    #[test]
    fn command_that_cleaning_would_change_is_left_out() {
        let remedies = [Remedy::run("a", "rm -r /srv/secret".into()), Remedy::on("For secret", "a", "true".into())];
        let cleaned = cleaned(remedies.into(), &|text| text.replace("secret", ""));
        assert_eq!(cleaned, [Remedy::on("For ", "a", "true".into())]);
    }
}
