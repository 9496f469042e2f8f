//! Classifies the text after a secret on its line: either more configuration, or the rest of a secret that should have
//! been quoted.

use super::key::Algorithm;
use super::params;

/// The text shown instead of a secret.
pub const MASK: &str = "********";

/// The kind of text that follows a secret on its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterSecret {
    /// Nothing that could belong to the secret.
    Separate,
    /// A character that directly follows the secret and ends it, but may have been meant as part of it.
    Touches(char),
    /// Text that is not valid there, so it was meant as part of the secret.
    PartOfSecret,
}

/// Classifies `rest`, the line after the secret. `bare`: the secret is unquoted. `closes_here`: its key began on the
/// same line.
pub(super) fn classify_rest(rest: &str, bare: bool, closes_here: bool) -> AfterSecret {
    let mut behind = rest.trim_start();
    let mut closed = false;
    while let Some(inner) = behind.strip_prefix('}') {
        closed = true;
        behind = inner.trim_start();
    }
    let ends_word = |c: char| c.is_ascii_whitespace() || matches!(c, '{' | '}' | '"' | '#');
    let word = behind.split(ends_word).next().unwrap_or_default();
    let is_next = if closed { params::find(word).is_some() } else { word == "algorithm" };
    let is_over = behind.is_empty() || behind.starts_with('#');
    let touching = rest.split(|c: char| c.is_ascii_whitespace()).next().unwrap_or_default();
    match touching.chars().next() {
        _ if !is_over && !is_next => AfterSecret::PartOfSecret,
        Some(first) if bare && (touching.contains('#') || !closes_here) => AfterSecret::Touches(first),
        _ => AfterSecret::Separate,
    }
}

/// The part of a secret file's line that was probably not meant as part of the secret. It is not removed, because a
/// cluster may already use it.
pub(super) fn stray_text(line: &str) -> Option<&'static str> {
    let is_blank = |c: char| c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    let quotes = ['"', '\'', '“', '”', '„', '‘', '’'];
    let name = line.split_once([' ', '=', ':']).map(|(name, _)| name.to_ascii_lowercase());
    [
        (name.is_some_and(|name| name.ends_with("secret")), "the word `secret` at its start"),
        (
            line.starts_with(is_blank) || line.ends_with(is_blank),
            "a space or an invisible character at its start or end",
        ),
        (line.starts_with(quotes) && line.ends_with(quotes), "the quotes around it"),
        (line.contains(" #"), "the comment after it"),
        (line.contains("\\\"") || line.contains("\\\\") || line.ends_with("\\n"), "the backslash of an escape"),
    ]
    .into_iter()
    .find_map(|(is_found, what)| is_found.then_some(what))
}

/// Whether a word is `secret` or a typo of it.
pub(super) fn is_like_secret(word: &str) -> bool {
    const SECRET: &str = "secret";
    /// Tolerated number of swapped or missing letters.
    const MAX_TYPOS: usize = 2;
    let length = word.len().abs_diff(SECRET.len());
    length <= MAX_TYPOS && strsim::osa_distance(&word.to_ascii_lowercase(), SECRET) <= MAX_TYPOS
}

/// Whether a word looks like an algorithm name: a known family with any number.
pub(super) fn is_like_algorithm(word: &str) -> bool {
    let family = |name: &str| name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-').to_ascii_uppercase();
    Algorithm::ALL.iter().any(|known| family(known.as_str()) == family(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_after_a_secret_is_classified() {
        for (rest, expected) in [
            ("", AfterSecret::Separate),
            (" # new in May", AfterSecret::Separate),
            (" algorithm SHA256 }", AfterSecret::Separate),
            (" } on a {", AfterSecret::Separate),
            ("}on a {", AfterSecret::Separate),
            (" } }", AfterSecret::Separate),
            ("#Lm0", AfterSecret::Touches('#')),
            ("}#Lm0", AfterSecret::Touches('}')),
            ("}Lm0", AfterSecret::PartOfSecret),
            (" } Lm0", AfterSecret::PartOfSecret),
            ("{Lm0", AfterSecret::PartOfSecret),
            ("\"Lm0\"", AfterSecret::PartOfSecret),
            (" key", AfterSecret::PartOfSecret),
            (" on the table", AfterSecret::PartOfSecret),
        ] {
            assert_eq!(classify_rest(rest, true, true), expected, "{rest}");
        }
        assert_eq!(classify_rest("}", true, false), AfterSecret::Touches('}'));
        assert_eq!(classify_rest("}", false, false), AfterSecret::Separate);
        assert_eq!(classify_rest("# new", false, true), AfterSecret::Separate);
    }

    #[test]
    fn stray_text_in_a_secret_file_is_named() {
        for (line, what) in [
            ("x ", "space"),
            ("\u{200b}x", "invisible"),
            ("'x'", "quotes"),
            ("secret \"x\"", "word"),
            ("x # new", "comment"),
            ("x\\n", "backslash"),
        ] {
            assert!(stray_text(line).unwrap().contains(what), "{line}");
        }
        assert_eq!(["a secret of ours", "Wq8+/#k'=="].map(stray_text), [None; 2]);
    }

    #[test]
    fn misspelled_secret_and_algorithm_are_recognized() {
        assert!(["secret", "Secret", "secert", "secret:", "scret", "secrets"].into_iter().all(is_like_secret));
        assert!(["MD4", "sha256", "SHA-512", "RIPEMD-160"].into_iter().all(is_like_algorithm));
        assert!(["hunter2", "Wq8ZkT3u", ""].into_iter().all(|word| !is_like_algorithm(word)));
        assert!(["", "remote", "server", "section", "a"].into_iter().all(|word| !is_like_secret(word)));
    }
}
