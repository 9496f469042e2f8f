//! An `alert` line: a mail address or a URL that receives the cluster's alerts. A URL is a secret as a whole.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString as _};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::format::quote;
use super::key::Secret;
use super::problem::Problem;
use super::secret::MASK;
use super::url::{Url, is_name};

/// The most `alert` lines. The nodes exchange a record for each.
pub(super) const MAX_ALERTS: usize = 8;

/// A receiver of alerts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub enum AlertTarget {
    Mail { to: String, from: Option<String> },
    Url { url: Secret, format: AlertFormat },
}

/// The body of a request to a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlertFormat {
    /// Plain text, with the headers of ntfy.
    Text,
    /// The JSON of Slack's incoming webhooks.
    Slack,
}

impl AlertTarget {
    /// Parses the words after the keyword. An error has the index of the wrong word.
    pub(super) fn parse(words: &[Cow<'_, str>]) -> Result<Self, (usize, Problem<'static>)> {
        let invalid = |at: usize, why: &'static str| (at, Problem::InvalidAlert(why));
        let first = words.first().and_then(|word| Self::of_address(word));
        let mut target = first.ok_or_else(|| invalid(0, "expected a mail address, or an http:// or https:// URL"))?;
        for (at, word) in words.iter().enumerate().skip(1) {
            match (&mut target, word.split_once('=')) {
                (Self::Mail { from, .. }, Some(("from", sender))) if is_mail(sender) => *from = Some(sender.into()),
                (Self::Url { format, .. }, Some(("format", "text"))) => *format = AlertFormat::Text,
                (Self::Url { format, .. }, Some(("format", "slack"))) => *format = AlertFormat::Slack,
                (Self::Mail { .. }, _) => return Err(invalid(at, "only from=ADDRESS may follow a mail address")),
                (Self::Url { .. }, _) => return Err(invalid(at, "only format=text or format=slack may follow a URL")),
            }
        }
        Ok(target)
    }

    fn of_address(word: &str) -> Option<Self> {
        if is_mail(word) {
            return Some(Self::Mail { to: word.to_string(), from: None });
        }
        let url = Url::split(word).filter(|url| matches!(url.scheme, "http" | "https"))?;
        let format = match url.endpoint() {
            _ if word.contains(char::is_whitespace) => return None,
            Some(("hooks.slack.com", _)) => AlertFormat::Slack,
            Some(_) => AlertFormat::Text,
            // A dump must load again.
            None if word.ends_with(MASK) => AlertFormat::Text,
            None => return None,
        };
        Some(Self::Url { url: Secret::new(Zeroizing::new(word.to_string())), format })
    }

    /// The mail address or the URL. Never show it.
    pub fn address(&self) -> &str {
        match self {
            Self::Mail { to, .. } => to,
            Self::Url { url, .. } => str::from_utf8(url.as_bytes()).unwrap_or_default(),
        }
    }

    /// A short hash by which the nodes recognize the same receiver.
    pub fn id(&self) -> u32 {
        let hash = Sha256::new_with_prefix("hastmon alert").chain_update(self.address()).finalize();
        let [a, b, c, d, ..] = <[u8; 32]>::from(hash);
        u32::from_be_bytes([a, b, c, d])
    }

    /// Whether the receiver is a URL.
    pub const fn is_url(&self) -> bool {
        matches!(self, Self::Url { .. })
    }

    pub(super) fn line(&self, masked: bool) -> String {
        let address = match self.address().split_once("://") {
            Some((scheme, _)) if masked => format!("{scheme}://{MASK}"),
            _ => self.address().to_string(),
        };
        let option = match self {
            Self::Mail { from: Some(from), .. } => format!(" from={}", quote(from)),
            Self::Mail { from: None, .. } => String::new(),
            Self::Url { format: AlertFormat::Text, .. } => " format=text".to_string(),
            Self::Url { format: AlertFormat::Slack, .. } => " format=slack".to_string(),
        };
        format!("alert {}{option}", quote(&address))
    }
}

/// Whether a word is a mail address that `sendmail` cannot take for an option, a file or a command.
fn is_mail(word: &str) -> bool {
    word.split_once('@').is_some_and(|(user, domain)| is_name(user, ".-_+='") && is_name(domain, ".-_"))
}

/// The fault of a line that has its receivers as a mail program takes them. `text` is all that follows the keyword.
pub(super) fn mail_habit(text: &str) -> Option<Problem<'static>> {
    let addresses = text.matches('@').count();
    if addresses == 0 || text.contains("://") {
        None
    } else if text.contains('<') {
        Some(Problem::InvalidAlert("write only the address, without a name or angle brackets"))
    } else if addresses > 1 && !text.contains('=') {
        Some(Problem::InvalidAlert("an `alert` line takes only one address"))
    } else {
        None
    }
}

fn is_url(word: &str) -> bool {
    let word = word.trim_start_matches(['"', '\'']).to_ascii_lowercase();
    word.starts_with("http://") || word.starts_with("https://")
}

/// Whether a word of the file is meant as a receiver, and not as a host or a script.
pub(super) fn is_receiver(word: &str) -> bool {
    is_url(word) || is_mail(word.trim_matches('"'))
}

/// Whether `word` is a secret URL, given the word before it. That keyword may be misspelt, as in `alerts`.
pub(super) fn is_secret_after(keyword: &str, word: &str) -> bool {
    matches!(keyword, "alert" | "alerts" | "notify") && is_url(word)
}

/// The offset of the secret URL in a line that may be invalid, or a comment.
pub(super) fn secret_start(line: &str) -> Option<usize> {
    let words = || line.split([' ', '\t', '#', '"', '=']).filter(|word| !word.is_empty());
    let (_, url) = words().zip(words().skip(1)).find(|(keyword, word)| is_secret_after(keyword, word))?;
    line.find(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeName, load, masked_text};

    #[test]
    fn url_is_never_shown_whether_its_line_is_valid_or_not() {
        for (line, receivers) in [
            ("alert https://hush.example/hush\nalert ops@example.org from=a@example.org", Some(2)),
            ("alert \"https://u:hush@example.org/hush?a=b&c\" format=slack", Some(1)),
            ("alert\"https://example.org/hush\"", Some(1)),
            ("notify https://example.org/hush\nnotify /script", Some(1)),
            ("#alert https://example.org/hush", Some(0)),
            ("friends x\nalert y", Some(0)),
            ("friends x\nalert ops@example.org", Some(1)),
            ("alert https://example.org/hush format=xml", None),
            ("alert https://example.org/hush?a&b", None),
            ("alerts https://example.org/hush", None),
            ("on a { alert https://example.org/hush }", None),
            ("alert -oQ@example.org", None),
            ("alert", None),
        ] {
            let (text, node) =
                (format!("node a 192.0.2.1\n{line}\nresource r {{ exec /x }}\n"), NodeName::new("a").unwrap());
            let outcome = load(&text, &node);
            let mut shown = masked_text(&text);
            shown.extend(outcome.diagnostics.iter().map(|found| found.render("file", &text)));
            assert_eq!(outcome.config.as_ref().map(|config| config.alerts.len()), receivers, "{shown}");
            if let Some(config) = outcome.config {
                shown += &format!("{config:?}{}", config.dump());
                assert_eq!(load(&config.dump(), &node).config.unwrap().alerts.len(), config.alerts.len());
            }
            assert!(!shown.contains("hush"), "{shown}");
        }
    }
}
