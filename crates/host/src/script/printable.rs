//! Makes the output of scripts and agents safe for messages, logs and terminals. Terminal escape sequences are removed,
//! and other control characters are written as escapes such as `\u{0}`. Sanitizing a text twice changes nothing.

use std::iter::Peekable;
use std::str::Chars;

use hastmon_core::config::is_deceptive;

const ESCAPE: char = '\u{1b}';
const BELL: char = '\u{7}';

/// The text as one printable line. Tabs and newlines become spaces.
pub fn line(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut characters = text.trim_end_matches('\r').chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            ESCAPE => skip_sequence(&mut characters),
            '\t' | '\n' => clean.push(' '),
            _ if is_deceptive(character) => clean.extend(character.escape_default()),
            _ => clean.push(character),
        }
    }
    clean
}

/// The printable lines of raw output, which need not be UTF-8.
pub fn lines(output: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(output).lines().map(line).collect()
}

/// A text of several lines, each of them printable.
pub fn text(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// Skips the rest of an ECMA-48 escape sequence.
fn skip_sequence(characters: &mut Peekable<Chars<'_>>) {
    if characters.next_if_eq(&']').is_some() {
        // A window title or a link. It ends with a bell or with another sequence.
        while characters.next_if(|next| !next.is_control()).is_some() {}
        characters.next_if_eq(&BELL);
        return;
    }
    let parameters = if characters.next_if_eq(&'[').is_some() { ' '..='?' } else { ' '..='/' };
    while characters.next_if(|next| parameters.contains(next)).is_some() {}
    characters.next_if(|next| ('0'..='~').contains(next));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_removed_and_control_characters_are_escaped() {
        let output =
            b"bad \0 magic\r\n\x1b[1;31mred\x1b(B\x1b[m\tdone\n\x1b]0;title\x07a\x1b]8;;x\x1b\\b\n5%\r9%\xff\xc2\x9b";
        assert_eq!(lines(output), ["bad \\u{0} magic", "red done", "ab", "5%\\r9%\u{fffd}\\u{9b}"]);
        assert_eq!(text("a\0\nb\n"), "a\\u{0}\nb\n");
    }

    #[test]
    fn any_short_text_becomes_printable_in_one_pass() {
        let pieces = ["\x1b", "[", "]", "(", "1", "m", "\x07", "\0", "\r", "\n", "\u{202e}"];
        let texts = (0..4).fold(vec![String::new()], |texts, _| {
            texts.iter().flat_map(|text| pieces.map(|piece| format!("{text}{piece}"))).collect()
        });
        for clean in texts.iter().map(|text| line(text)) {
            assert!(!clean.contains(is_deceptive) && line(&clean) == clean, "{clean:?}");
        }
    }
}
