//! Writes the words of commands that an operator is to run.

use alloc::format;
use alloc::string::{String, ToString as _};

/// Quotes a word for the shell if necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_string()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
