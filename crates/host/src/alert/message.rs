//! The text of an alert, and its form as a mail or a chat message. Names and program output never become markup.

use hastmon_cluster::view::{Cause, ClusterView, Severity, some_of};
use hastmon_core::alert::{Fact, Record};
use hastmon_core::config::masked_output;
use hastmon_core::time::roughly;

use super::facts::{MOVE, is_minority, is_moving};
use crate::os::log::clean;

/// A line of a mail may have 998 bytes.
const MAX_LINE_BYTES: usize = 900;
/// No further cause is listed after this many bytes, because ntfy and Slack show about 4,000.
const MAX_CAUSE_BYTES: usize = 1500;
/// The characters in one encoded word of a mail header, which may have 75 bytes.
const WORD_CHARACTERS: usize = 5;

/// One alert.
#[derive(Clone, Debug)]
pub struct Message {
    pub(super) level: Severity,
    headline: String,
    details: String,
    signature: String,
}

impl Message {
    fn new(level: Severity, headline: &str, node: &str, unix_ms: u64) -> Self {
        let time = jiff::Timestamp::from_millisecond(i64::try_from(unix_ms).unwrap_or_default()).unwrap_or_default();
        let signature = line(&format!("Sent by hastmon on {node} at {} UTC.", time.strftime("%Y-%m-%d %H:%M:%S")));
        Self { level, headline: line(headline), details: String::new(), signature }
    }

    /// The message of `hastmonctl alert --test`.
    pub fn test(node: &str, unix_ms: u64) -> Self {
        let mut message = Self::new(Severity::Ok, &format!("TEST: {node} can send alerts"), node, unix_ms);
        message.add("An operator has requested this test. No action is needed.");
        message
    }

    /// Describes the cluster. `record` is that of this alert, and `ended` has the facts that have ended since the last.
    pub fn of(view: &ClusterView, record: &Record, ended: &[&Fact]) -> Self {
        let verdict = match view.level {
            Severity::Ok => "OK: all is well again",
            Severity::Warning => "WARNING",
            Severity::Critical => "CRITICAL",
        };
        let mut message = Self::new(view.level, &format!("{verdict}: {}", view.summary), &view.node, view.unix_ms);
        let unfinished = view.resources.iter().filter(|it| is_moving(view, it)).map(|it| &it.name);
        let moving: Vec<&String> = unfinished.filter(|name| !record.covers(&Fact::Outage(name.to_string()))).collect();
        // The steps of a failover need no action, and must not push the lost host out of the message.
        let mut causes: Vec<&Cause> = view.causes.iter().collect();
        causes.retain(|cause| {
            let names = &cause.problem.resources;
            names.is_empty() || !names.iter().all(|name| moving.contains(&name))
        });
        causes.sort_by_key(|cause| !cause.is_absence);
        message.add_causes(&causes);
        for node in view.nodes.iter().filter(|node| ended.contains(&&Fact::Absent(node.name.clone()))) {
            message.add(&format!("{} is back.", node.name));
        }
        for node in &view.nodes {
            let running = view.resources.iter().filter(|it| it.runs_on.as_ref() == Some(&node.name));
            let names: Vec<&str> = running.map(|it| it.name.as_str()).collect();
            if !names.is_empty() {
                message.add(&format!("Running on {}: {}.", node.name, some_of(&names)));
            }
        }
        if !moving.is_empty() {
            message.add(&format!(
                "A failover is under way. Another alert follows when it has ended, or after {}.",
                roughly(MOVE)
            ));
        }
        if is_minority(view) {
            message.add(&format!("If only {} is cut off, the other nodes send their own alert.", view.node));
        }
        if view.level != Severity::Ok && !record.relapse_delay().is_zero() {
            let delay = roughly(record.relapse_delay());
            message
                .add(&format!("The problem keeps returning. Its end is reported once it has been gone for {delay}."));
        }
        message
    }

    fn add_causes(&mut self, causes: &[&Cause]) {
        for (index, cause) in causes.iter().enumerate() {
            if self.details.len() > MAX_CAUSE_BYTES {
                return self.add(&format!("{} more: hastmonctl cluster", causes.len() - index));
            }
            // The commands come first, so that the limit of the length does not drop them.
            let mut consequences = cause.with_remedy.clone();
            if cause.problem.level == Severity::Critical {
                let others = cause.consequences.iter().filter(|text| !cause.with_remedy.contains(text));
                consequences.extend(others.cloned());
            }
            let mut length = self.details.len() + cause.problem.text.len();
            consequences.retain(|text| {
                length += text.len();
                length < MAX_CAUSE_BYTES
            });
            // Mail programs and chats wrap the lines themselves.
            let lines = Cause { consequences, ..(*cause).clone() }.lines(usize::MAX, &str::to_owned);
            lines.iter().for_each(|line| self.add(line));
            if cause.steps().is_empty() {
                self.add("    Next: hastmonctl cluster");
            }
        }
    }

    /// Appends one line.
    pub fn add(&mut self, text: &str) {
        self.details.extend([line(text).as_str(), "\n"]);
    }

    /// The first line.
    pub fn headline(&self) -> &str {
        &self.headline
    }

    pub(super) fn text(&self) -> String {
        format!("{}\n\n{}\n{}\n", self.headline, self.details, self.signature)
    }

    /// Chats differ in their markup and mentions, but leave a code block alone.
    pub(super) fn slack(&self) -> String {
        let text = self.text().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('`', "'");
        serde_json::json!({ "text": format!("```\n{text}```") }).to_string()
    }

    pub(super) fn mail(&self, to: &str, from: Option<&str>) -> String {
        let from = from.map_or(String::new(), |from| format!("From: {from}\n"));
        format!(
            "{from}To: {to}\nSubject: [hastmon] {}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
             Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n{}",
            header_text(&self.headline),
            self.text()
        )
    }
}

/// Escapes control characters, masks passwords, and limits the length.
fn line(text: &str) -> String {
    let mut line = masked_output(&clean(text), &[]);
    if let Some((cut, _)) = line.char_indices().find(|(at, _)| *at >= MAX_LINE_BYTES) {
        line.replace_range(cut.., " ...");
    }
    line
}

/// Encodes a text as in RFC 2047, unless a mail program would show it unchanged.
fn header_text(text: &str) -> String {
    if text.is_ascii() && !text.contains("=?") {
        return text.to_owned();
    }
    let word = |characters: &[char]| {
        let bytes: Vec<String> = String::from_iter(characters).bytes().map(|byte| format!("={byte:02X}")).collect();
        format!("=?utf-8?Q?{}?=", bytes.concat())
    };
    Vec::from_iter(text.chars()).chunks(WORD_CHARACTERS).map(word).collect::<Vec<_>>().join("\n ")
}

#[cfg(test)]
mod tests {
    use hastmon_cluster::view::Way;

    use super::*;

    #[test]
    fn warning_about_a_lost_peer_names_the_command_for_a_reboot_without_it() {
        use hastmon_cluster::view::causes::{Absence, group};
        use hastmon_replica::finding::{Finding, Relation};

        let remedy = "db: a would wait for b after a reboot; run on a: hastmonctl takeover db";
        let lost = |summary| Finding::new(Default::default(), false, summary).related(Relation::Absence, true);
        let findings =
            [lost("1 of 2 votes"), lost("a would wait for b after a reboot").run("a", "hastmonctl takeover db".into())];
        let causes = group(&findings.map(|it| Cause::of(&it, Some("db"), None)), &Absence::of(vec!["b"], &[]));
        let view = ClusterView { level: Severity::Warning, causes, ..ClusterView::default() };
        let text = Message::of(&view, &Record::default(), &[]).text();
        assert!(text.contains(remedy) && !text.contains("votes"), "{text}");
    }

    #[test]
    fn choice_takes_the_place_of_the_next_step() {
        let way = |text: &str, command: Option<&str>| Way { text: text.into(), command: command.map(Into::into) };
        let choice = vec![way("Bring a back.", None), way("Or run on b:", Some("hastmonctl takeover db"))];
        let mut cause = Cause { name: "node-unreachable".into(), choice, ..Cause::default() };
        (cause.summary, cause.problem.command) = ("a is off".into(), Some("hastmonctl explain db".into()));
        let view = ClusterView { level: Severity::Critical, causes: vec![cause], ..ClusterView::default() };
        let expected =
            "! a is off [node-unreachable]\n    Next: Bring a back.\n    Or run on b: hastmonctl takeover db\n";
        assert_eq!(Message::of(&view, &Record::default(), &[]).details, expected);
    }

    #[test]
    fn password_in_a_cause_is_masked() {
        let mut message = Message::test("a", 0);
        message.add("Cause: start: bad line DB_PASSWORD=hunter2 in .env");
        assert!(message.text().contains("bad line DB_PASSWORD=******** in .env"), "{}", message.text());
    }

    #[test]
    fn text_of_users_becomes_neither_a_header_nor_markup() {
        let message = Message::test("x\r\nBcc: y\n.\n```<!channel> \"&", 0);
        let mail = message.mail("ops@example.org", None);
        assert!(!mail.contains('\r') && mail.lines().all(|line| !line.starts_with(['B', '.'])), "{mail}");
        let json: serde_json::Value = serde_json::from_str(&message.slack()).unwrap();
        let text = json["text"].as_str().unwrap();
        assert!(text.contains("'''&lt;!channel&gt; \"&amp;") && text.matches("```").count() == 2, "{text}");
        assert_eq!(["é", "=?"].map(header_text), ["=?utf-8?Q?=C3=A9?=", "=?utf-8?Q?=3D=3F?="]);
        assert!(Message::test(&"é".repeat(2000), 0).mail("a@b", None).lines().all(|line| line.len() < 998));
    }
}
