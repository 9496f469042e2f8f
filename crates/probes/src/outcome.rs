//! The outcome of an attempt, and its text.

use std::io;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// Characters in the text of an outcome. It is sent to peers and shown in one line of `status`.
const MAX_TEXT: usize = 200;

/// The result of one attempt, with one short line for the administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The target works.
    Passed(String),
    /// The target does not work.
    Failed(String),
    /// The attempt says nothing about the target: this process was late or out of resources.
    Skipped(String),
}

/// A step of an attempt. An error ends the attempt with that outcome.
pub(crate) type Step<T> = Result<T, Outcome>;

impl Outcome {
    /// Classifies an error of the system. `doing` may be empty.
    pub(crate) fn from_error(doing: &str, error: &io::Error) -> Self {
        let text = if doing.is_empty() { describe(error) } else { format!("{doing}: {}", describe(error)) };
        if is_exhaustion(error) {
            Self::Skipped(format!("hastmon is out of resources: {text}"))
        } else {
            Self::Failed(text)
        }
    }

    /// Makes the text one bounded line without control characters.
    pub(crate) fn sanitized(mut self) -> Self {
        let (Self::Passed(text) | Self::Failed(text) | Self::Skipped(text)) = &mut self;
        // Unicode's line separators and direction overrides disturb a terminal as control characters do.
        let is_control = |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        *text = text.replace(is_control, " ");
        if text.chars().count() > MAX_TEXT {
            *text = text.chars().take(MAX_TEXT - 3).chain("...".chars()).collect();
        }
        self
    }
}

impl From<io::Error> for Outcome {
    fn from(error: io::Error) -> Self {
        Self::from_error("", &error)
    }
}

/// Whether we have run out of descriptors, memory or processes.
pub(crate) fn is_exhaustion(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::AGAIN)
    )
}

/// An error without its number: "connection refused".
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(words, _)| words.to_lowercase())
}
