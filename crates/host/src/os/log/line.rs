//! Formats an event as one line of bounded length, without newlines, control characters or text direction overrides.
//! Messages contain text from peers, hooks and the command line, which must not mislead a reader or control a terminal.

use std::fmt::{self, Write};

use hastmon_core::config::is_deceptive;

/// The maximum length of an event's text, in bytes. Every syslogd accepts this much, and it is more than an
/// administrator reads.
pub(super) const TEXT_BYTES_MAX: usize = 2048;

/// `[resource] text`, or `text` when the event is about no resource.
pub fn format(resource: Option<&str>, text: fmt::Arguments<'_>) -> String {
    let mut line = Line { text: String::new(), left_out_bytes: 0 };
    // The writer itself never fails. A message that cannot be formatted is logged as far as it got.
    let _ = match resource {
        Some(name) => write!(line, "[{name}] {text}"),
        None => write!(line, "{text}"),
    };
    if line.left_out_bytes == 0 {
        line.text
    } else {
        format!("{}... ({} bytes left out)", line.text, line.left_out_bytes)
    }
}

/// Sanitizes external text for display on a terminal.
pub fn clean(text: &str) -> String {
    format(None, format_args!("{text}"))
}

struct Line {
    text: String,
    left_out_bytes: usize,
}

impl Line {
    /// Appends `character`, escaped if needed, or counts it as omitted if it does not fit.
    fn push(&mut self, character: char) {
        let shown = if is_deceptive(character) { character.escape_default().to_string() } else { character.into() };
        if self.text.len() + shown.len() <= TEXT_BYTES_MAX {
            self.text.push_str(&shown);
        } else {
            self.left_out_bytes += character.len_utf8();
        }
    }
}

impl Write for Line {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let fits = self.left_out_bytes == 0 && self.text.len() + part.len() <= TEXT_BYTES_MAX;
        if fits && part.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            self.text.push_str(part);
            return Ok(());
        }
        let mut characters = part.chars();
        while self.left_out_bytes == 0 {
            let Some(character) = characters.next() else { return Ok(()) };
            self.push(character);
        }
        // Once something is left out, so is all that follows.
        self.left_out_bytes += characters.as_str().len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> String {
        format(None, format_args!("{text}"))
    }

    #[test]
    fn a_plain_text_stays_as_it_is() {
        assert_eq!(text("Größe: 5 µs \\ \"x\""), "Größe: 5 µs \\ \"x\"");
        assert_eq!(format(Some("web"), format_args!("Received error {}.", 1)), "[web] Received error 1.");
    }

    #[test]
    fn characters_that_could_forge_a_line_or_control_a_terminal_are_escaped() {
        assert_eq!(text("a\nb\r\tc"), "a\\nb\\r\\tc");
        assert_eq!(text("\u{1b}[2J\0\u{7f}\u{9b}"), "\\u{1b}[2J\\u{0}\\u{7f}\\u{9b}");
        assert_eq!(text("a\u{202e}b\u{2028}"), "a\\u{202e}b\\u{2028}");
        assert_eq!(format(Some("x\n[ERROR] y"), format_args!("z")), "[x\\n[ERROR] y] z");
    }

    #[test]
    fn overlong_line_is_cut_and_says_how_much_is_left_out() {
        let whole = "x".repeat(TEXT_BYTES_MAX);
        assert_eq!(text(&whole), whole);
        assert_eq!(text(&(whole.clone() + "yz")), whole + "... (2 bytes left out)");
    }

    #[test]
    fn line_is_cut_between_characters_and_between_escapes() {
        let almost = "x".repeat(TEXT_BYTES_MAX - 1);
        assert_eq!(text(&format!("{almost}ö")), format!("{almost}... (2 bytes left out)"));
        assert_eq!(text(&format!("{almost}\na")), format!("{almost}... (2 bytes left out)"));
        assert_eq!(text(&format!("{almost}\u{1b}[0m")), format!("{almost}... (4 bytes left out)"));
    }

    #[test]
    fn the_name_of_a_resource_is_cut_like_the_rest() {
        let name = "n".repeat(3 * TEXT_BYTES_MAX);
        let line = format(Some(&name), format_args!("text"));
        assert!(line.len() < TEXT_BYTES_MAX + 40);
        assert!(line.ends_with(" bytes left out)"), "{line}");
    }
}
