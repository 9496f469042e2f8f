//! Writes the words of commands for a POSIX shell.

use alloc::format;
use alloc::string::{String, ToString as _};

/// Quotes a word for the shell if necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) { word.to_string() } else { single_quoted(word) }
}

/// Quotes a word for the shell, even if it is plain.
pub fn single_quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
