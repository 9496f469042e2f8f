//! Makes text from peers, servers and scripts safe to show.

use alloc::string::String;

/// The maximum length, in characters, of a reason received from a peer. The text ends up in logs and on terminals.
pub(crate) const MAX_REASON_CHARS: usize = 300;

/// Removes control characters. Overlong text is cut after a whole word and marked with an ellipsis, because half a path
/// could be mistaken for the full path.
pub(crate) fn sanitize(text: &str) -> String {
    sanitize_to(text, MAX_REASON_CHARS)
}

/// Like [`sanitize`], with another limit.
pub(crate) fn sanitize_to(text: &str, limit: usize) -> String {
    const MORE: &str = " ...";
    let chars = || text.chars().filter(|c| !c.is_control());
    if chars().nth(limit).is_none() {
        return chars().collect();
    }
    let head: String = chars().take(limit.saturating_sub(MORE.len())).collect();
    [head.rsplit_once(' ').map_or(head.as_str(), |(words, _)| words), MORE].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_reason_is_cut_after_a_whole_word_with_an_ellipsis() {
        let fits = "\u{e4}".repeat(MAX_REASON_CHARS);
        assert_eq!(sanitize(&fits), fits);
        assert_eq!(sanitize(&["there is no /srv/", &fits].concat()), "there is no ...");
        assert_eq!(sanitize(&fits.repeat(2)).chars().count(), MAX_REASON_CHARS);
    }
}
