//! Classifies the text after a secret on its line: either more configuration, or the rest of a secret that should have
//! been quoted.

use super::key::Algorithm;
use super::params;

/// The text shown instead of a secret.
pub(super) const MASK: &str = "********";

/// The kind of text that follows a secret on its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// Nothing that could belong to the secret.
    Separate,
    /// A character that directly follows the secret and ends it, but may have been meant as part of it.
    Touches(char),
    /// Text that is not valid there, so it was meant as part of the secret.
    OfSecret,
}

/// Classifies `rest`, the line after the secret. `bare`: the secret is unquoted. `closes_here`: its key began on the
/// same line.
pub(super) fn rest_of(rest: &str, bare: bool, closes_here: bool) -> Rest {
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
        _ if !is_over && !is_next => Rest::OfSecret,
        Some(first) if bare && (touching.contains('#') || !closes_here) => Rest::Touches(first),
        _ => Rest::Separate,
    }
}

/// Whether a word is `secret` or a typo of it.
pub(super) fn is_like_secret(word: &str) -> bool {
    const SECRET: &str = "secret";
    /// Tolerated number of swapped or missing letters.
    const SLIPS: usize = 2;
    let length = word.len().abs_diff(SECRET.len());
    length <= SLIPS && strsim::osa_distance(&word.to_ascii_lowercase(), SECRET) <= SLIPS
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
    fn what_follows_a_secret_is_told_from_the_rest_of_it() {
        for (rest, expected) in [
            ("", Rest::Separate),
            (" # new in May", Rest::Separate),
            (" algorithm SHA256 }", Rest::Separate),
            (" } on a {", Rest::Separate),
            ("}on a {", Rest::Separate),
            (" } }", Rest::Separate),
            ("#Lm0", Rest::Touches('#')),
            ("}#Lm0", Rest::Touches('}')),
            ("}Lm0", Rest::OfSecret),
            (" } Lm0", Rest::OfSecret),
            ("{Lm0", Rest::OfSecret),
            ("\"Lm0\"", Rest::OfSecret),
            (" key", Rest::OfSecret),
            (" on the table", Rest::OfSecret),
        ] {
            assert_eq!(rest_of(rest, true, true), expected, "{rest}");
        }
        assert_eq!(rest_of("}", true, false), Rest::Touches('}'));
        assert_eq!(rest_of("}", false, false), Rest::Separate);
        assert_eq!(rest_of("# new", false, true), Rest::Separate);
    }

    #[test]
    fn a_slip_of_the_keyboard_leaves_the_word_known() {
        assert!(["secret", "Secret", "secert", "secret:", "scret", "secrets"].into_iter().all(is_like_secret));
        assert!(["MD4", "sha256", "SHA-512", "RIPEMD-160"].into_iter().all(is_like_algorithm));
        assert!(["hunter2", "Wq8ZkT3u", ""].into_iter().all(|word| !is_like_algorithm(word)));
        assert!(["", "remote", "server", "section", "a"].into_iter().all(|word| !is_like_secret(word)));
    }
}
