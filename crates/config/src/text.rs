//! Decodes file bytes into text: UTF-8 or UTF-16, with or without a byte order mark, with any system's line endings.
//! Lines and columns match those in an editor. Decoding never fails: invalid bytes are replaced by a marker, which is
//! an error only outside of comments.

use alloc::string::String;

use zeroize::Zeroizing;

/// The marker for invalid bytes. It is a Unicode noncharacter, reserved for internal use by programs.
pub(super) const NOT_TEXT: char = '\u{fdd0}';
/// Indicates the encoding at the start of a file. It appears at the start of a later line if files were concatenated.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file, with `\n` at the end of each line. It may hold secrets, and is wiped when dropped.
pub fn decode(bytes: &[u8]) -> Zeroizing<String> {
    match *bytes {
        // A NUL in the first two bytes indicates UTF-16 without a byte order mark.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => normalize(utf16(bytes, u16::from_le_bytes)),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => normalize(utf16(bytes, u16::from_be_bytes)),
        _ => normalize(utf8(bytes)),
    }
}

fn utf8(bytes: &[u8]) -> impl Iterator<Item = char> + Clone {
    bytes.utf8_chunks().flat_map(|chunk| {
        let foreign = (!chunk.invalid().is_empty()).then_some(NOT_TEXT);
        chunk.valid().chars().chain(foreign)
    })
}

fn utf16(bytes: &[u8], number: fn([u8; 2]) -> u16) -> impl Iterator<Item = char> + Clone {
    // An odd byte at the end of a truncated file becomes a lone surrogate, which is invalid too.
    const LONE_SURROGATE: u16 = 0xd800;
    let units = bytes.chunks(2).map(move |unit| unit.try_into().map_or(LONE_SURROGATE, number));
    char::decode_utf16(units).map(|character| character.unwrap_or(NOT_TEXT))
}

/// Converts each line ending to `\n` and drops byte order marks. A carriage return ends a line if a newline follows it,
/// or if the text has no newlines at all.
fn normalize(characters: impl Iterator<Item = char> + Clone) -> Zeroizing<String> {
    let has_newlines = characters.clone().any(|character| character == '\n');
    // Allocate the full capacity at once: reallocation would leave copies of secrets in memory.
    let mut text = Zeroizing::new(String::with_capacity(characters.clone().map(char::len_utf8).sum()));
    let mut characters = characters.peekable();
    while let Some(character) = characters.next() {
        match character {
            BYTE_ORDER_MARK if text.is_empty() || text.ends_with('\n') => {}
            '\r' if !has_newlines => text.push('\n'),
            '\r' if characters.peek() == Some(&'\n') => {}
            _ => text.push(character),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const CLEAN: &str = "# Größe 𝄞\ntimeout 5\n\nlease 6s\n";

    fn in_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_encodings_and_line_endings_decode_to_the_same_text() {
        let windows = CLEAN.replace('\n', "\r\n");
        let marked = ["\u{feff}", &windows].concat();
        for (how, bytes) in [
            ("as it is", CLEAN.as_bytes().to_vec()),
            ("with a byte order mark", ["\u{feff}", CLEAN].concat().into_bytes()),
            ("with CR LF", windows.clone().into_bytes()),
            ("with both", marked.clone().into_bytes()),
            ("with CR alone", CLEAN.replace('\n', "\r").into_bytes()),
            ("with CR LF and LF", CLEAN.replacen('\n', "\r\n", 2).into_bytes()),
            ("in UTF-16, little end first", in_utf16(&marked, u16::to_le_bytes)),
            ("in UTF-16, big end first", in_utf16(&marked, u16::to_be_bytes)),
            ("in UTF-16 without a mark", in_utf16(&windows, u16::to_le_bytes)),
            ("in UTF-16 without a mark, big end first", in_utf16(&windows, u16::to_be_bytes)),
        ] {
            assert_eq!(*decode(&bytes), CLEAN, "{how}");
        }
    }

    #[test]
    fn byte_order_mark_is_dropped_only_at_line_start() {
        assert_eq!(*decode("\u{feff}a\n\u{feff}b\u{feff}\n".as_bytes()), "a\nb\u{feff}\n");
    }

    #[test]
    fn invalid_bytes_are_marked_and_line_endings_kept() {
        assert_eq!(*decode(b"# caf\xe9\nx \xe4\xf6 y"), "# caf\u{fdd0}\nx \u{fdd0}\u{fdd0} y");
        let cut = in_utf16("\u{feff}a\n", u16::to_le_bytes);
        assert_eq!(*decode(cut.get(..cut.len() - 1).unwrap()), "a\u{fdd0}");
        assert_eq!(*decode(b"\xff\xfe\x00\xd8a\x00"), "\u{fdd0}a");
        assert_eq!(*decode(b""), "");
        assert_eq!(*decode(b"\0\0"), "\0\0");
    }

    #[test]
    fn carriage_return_inside_a_line_is_kept() {
        assert_eq!(*decode(b"a\rb\r\r\nc\n"), "a\rb\r\nc\n");
    }
}
