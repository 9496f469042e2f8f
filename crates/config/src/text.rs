//! Decodes file bytes into text: UTF-8, or UTF-16 with a byte order mark. Lines and columns match those in an editor.
//! Invalid bytes are replaced by a marker, which is an error only outside of comments.

use alloc::string::String;

use zeroize::Zeroizing;

/// The marker for invalid bytes. It is a Unicode noncharacter, reserved for internal use by programs.
pub(super) const NOT_TEXT: char = '\u{fdd0}';
/// Appears at the start of a later line if files were concatenated.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file, with `\n` in place of `\r\n`. It may hold secrets, and is wiped when dropped.
pub fn decode(bytes: &[u8]) -> Zeroizing<String> {
    // Allocate the full capacities at once: reallocation would leave copies of secrets in memory.
    let mut decoder = encoding_rs::UTF_8.new_decoder();
    let mut raw =
        Zeroizing::new(String::with_capacity(decoder.max_utf8_buffer_length(bytes.len()).unwrap_or_default()));
    let (_, _, has_invalid_bytes) = decoder.decode_to_string(bytes, &mut raw, true);
    let mark =
        |character| if has_invalid_bytes && character == char::REPLACEMENT_CHARACTER { NOT_TEXT } else { character };
    let mut text = Zeroizing::new(String::with_capacity(raw.len()));
    for piece in raw.split_inclusive('\n') {
        let (line, ending) = piece.strip_suffix("\r\n").map_or((piece, ""), |line| (line, "\n"));
        text.extend(line.trim_start_matches(BYTE_ORDER_MARK).chars().map(mark));
        text.push_str(ending);
    }
    text
}

/// Why a decoded text must not be parsed. A comment would hide the settings behind it, and an error message would
/// quote secrets that the parser has not recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The line with this number has a NUL byte.
    #[error("line {0} has a NUL byte, as in UTF-16 without a byte order mark: save the file as UTF-8")]
    Nul(usize),
    /// The line with this number continues after a carriage return.
    #[error("line {0} has a carriage return (CR) without a line feed: save the file with LF or CR LF line endings")]
    CarriageReturn(usize),
}

/// Checks that the result of [`decode`] consists of lines of text.
///
/// # Errors
/// Names the first line that is none.
pub fn check_text(text: &str) -> Result<(), TextError> {
    for (line, number) in text.lines().zip(1..) {
        if line.contains('\0') {
            return Err(TextError::Nul(number));
        }
        if line.trim().contains('\r') {
            return Err(TextError::CarriageReturn(number));
        }
    }
    Ok(())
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
            ("with CR LF and LF", CLEAN.replacen('\n', "\r\n", 2).into_bytes()),
            ("in UTF-16, little end first", in_utf16(&marked, u16::to_le_bytes)),
            ("in UTF-16, big end first", in_utf16(&marked, u16::to_be_bytes)),
        ] {
            assert_eq!(*decode(&bytes), CLEAN, "{how}");
        }
    }

    #[test]
    fn text_that_would_be_misread_is_refused() {
        let check = |bytes: &[u8]| check_text(&decode(bytes));
        assert_eq!(check(&in_utf16(CLEAN, u16::to_le_bytes)), Err(TextError::Nul(1)));
        assert_eq!(check(&in_utf16(CLEAN, u16::to_be_bytes)), Err(TextError::Nul(1)));
        assert_eq!(check(b"\xff\xfe\0\0#\0\0\0"), Err(TextError::Nul(1)), "UTF-32");
        assert_eq!(check(CLEAN.replace('\n', "\r").as_bytes()), Err(TextError::CarriageReturn(1)));
        assert_eq!(check(b"timeout 5\n# comment\rlease 6s\n"), Err(TextError::CarriageReturn(2)));
        assert_eq!(check(b"# caf\xe9\r\r\n\rlease 6s\r"), Ok(()));
    }

    #[test]
    fn replacement_character_in_a_valid_file_is_kept() {
        assert_eq!(*decode("secret \"a\u{fffd}\"".as_bytes()), "secret \"a\u{fffd}\"");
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
