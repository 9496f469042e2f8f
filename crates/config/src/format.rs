//! Formats values in configuration syntax, for messages and generated files.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString as _};

use super::lexer::is_bare;
use super::params::{self, Scope};
use super::text::NOT_TEXT;
use crate::time::{Duration, seconds};

/// Quotes a word if that is needed for it to be parsed as a value.
pub fn quote(word: &str) -> Cow<'_, str> {
    if !word.is_empty() && word.chars().all(is_bare) && params::find_next(word, false, Scope::Top).is_none() {
        return Cow::Borrowed(word);
    }
    Cow::Owned(in_quotes(word))
}

pub(super) fn in_quotes(word: &str) -> String {
    format!("\"{}\"", word.replace('\\', r"\\").replace('"', "\\\""))
}

/// Formats a duration in the largest unit that gives a whole number: `500ms`, `90s`, `2m`, `1h`. Above one second it
/// uses a fraction instead of milliseconds: `1.5s`. Anything below a millisecond is dropped.
pub fn format_duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    let (unit_ms, unit) = match ms {
        0 => (1000, "s"),
        _ if ms.is_multiple_of(3_600_000) => (3_600_000, "h"),
        _ if ms.is_multiple_of(60_000) => (60_000, "m"),
        _ if ms.is_multiple_of(1000) => (1000, "s"),
        1..1000 => (1, "ms"),
        _ => return format!("{}s", seconds(duration)),
    };
    format!("{}{unit}", ms / unit_ms)
}

/// Formats a number of bytes in the largest unit that gives a whole number.
pub(super) fn format_size(bytes: u64) -> String {
    let units = [(30, "G"), (20, "M"), (10, "k")];
    let whole = units.into_iter().find(|(shift, _)| bytes != 0 && bytes.is_multiple_of(1 << shift));
    whole.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

/// Formats each byte as two lowercase hexadecimal digits.
pub fn hex(bytes: impl IntoIterator<Item = u8>) -> String {
    bytes.into_iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether this is a control character (C0, DEL, C1), or another one that changes the direction or ends a line.
pub fn is_deceptive(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces such a character or invalid text with U+FFFD, so that it is safe to print on a terminal.
pub(super) fn printable(character: char) -> char {
    if is_deceptive(character) || character == NOT_TEXT { char::REPLACEMENT_CHARACTER } else { character }
}

/// Whether a decoded text has neither control characters nor invalid bytes.
pub fn is_one_line(text: &str) -> bool {
    !text.contains(|character: char| character.is_control() || character == NOT_TEXT)
}
