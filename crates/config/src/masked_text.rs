//! Masks the secrets in the text of a configuration file, for a diff. The text keeps its lines.

use alloc::format;
use alloc::string::String;

use super::alert;
use super::lexer::Lexer;
use super::mask::short_options::Scanner;
use super::mask::{self, is_like_secret};
use super::postgresql::holds_secret;
use super::secret::MASK;

/// The text with the mask in place of the cluster's secret and of everything that looks like a password.
pub fn masked_text(text: &str) -> String {
    let (mut shown, mut from, mut is_secret) = (String::new(), 0, false);
    let mut previous = "";
    let mut tokens = Lexer::new(text).peekable();
    let mut scanner = Scanner::default();
    while let Some(token) = tokens.next() {
        if token.first_on_line {
            scanner = Scanner::default();
        }
        let mut span = token.span.clone();
        // `name="some value"` is two tokens.
        while let Some(next) = tokens.next_if(|next| token.is_word() && next.is_word() && next.span.start == span.end) {
            span.end = next.span.end;
        }
        push_comments(&mut shown, text.get(from..span.start).unwrap_or_default());
        from = span.end;
        let word = text.get(span).unwrap_or_default();
        is_secret |= !token.first_on_line && alert::is_secret_after(previous, word);
        shown += &if is_secret && token.is_word() { MASK.into() } else { masked_word(word, &mut scanner) };
        let bare = word.trim_matches('"');
        is_secret = bare == "secret"
            || (is_secret && bare == "=")
            || (previous == "pg_setting" && holds_secret(bare.trim_end_matches('=')))
            || (bare.starts_with('-') && !bare.contains('=') && is_like_secret(bare));
        previous = word;
    }
    push_comments(&mut shown, text.get(from..).unwrap_or_default());
    shown
}

/// Appends the text between two tokens. A comment may be a disabled line with a secret that is still valid.
fn push_comments(shown: &mut String, between: &str) {
    let has_secret = |comment: &str| masked_word(comment, &mut Scanner::default()) != comment;
    for line in between.split_inclusive('\n') {
        match line.split_once('#').filter(|(_, comment)| is_like_secret(comment) || has_secret(comment)) {
            Some((indent, _)) => shown.extend([indent, "# ", MASK, if line.ends_with('\n') { "\n" } else { "" }]),
            None => shown.push_str(line),
        }
    }
}

/// Masks a word from its first secret on, because the end of a secret depends on the program that reads it.
fn masked_word(word: &str, scanner: &mut Scanner) -> String {
    let user =
        word.split_once("://").filter(|(_, rest)| rest.contains('@')).map(|(scheme, _)| scheme.len() + "://".len());
    let first = mask::all_secrets(word, scanner).first().map(|secret| secret.start);
    let attached = word.starts_with("secret\"").then_some("secret".len());
    match [user, first, attached, alert::secret_start(word)].into_iter().flatten().min() {
        Some(start) => format!("{}{MASK}", word.get(..start).unwrap_or_default()),
        None => word.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_lines_are_kept() {
        for text in [
            "secret hunter2",
            "pg_setting app.jwt_secret = hunter2",
            "pg_setting app.jwt_secret= 'a # hunter2'",
            "pg_setting archive_command='tool --password hunter2 %p'",
            "secret\"hunter2\"",
            "key { algorithm SHA256 secret # new\r\n \"a # hunter2\"}\n",
            "# secret \"hunter2\"\nnode a 192.0.2.1\n",
            "ocf heartbeat:x password=\"a hunter2\" token=a,hunter2",
            "fence_agent b apc_snmp community=hunter2",
            "process /bin/x --password hunter2",
            "filesystem //h/s /mnt cifs user=me%hunter2",
            "check http \"https://hunter2@h/\"\ncheck http \"http://h/?sig=hunter2\"",
        ] {
            let shown = masked_text(text);
            assert!(!shown.contains("hunter2"), "{shown}");
            assert_eq!(shown.lines().count(), text.lines().count(), "{shown}");
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        let text = "secret_file /etc/s # ours\nresource web {\n\tunit getty@tty1\n\tcheck http http://h/x\n}\n";
        assert_eq!(masked_text(text), text);
    }
}
