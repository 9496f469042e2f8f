//! Splits text into tokens with spans and checks their characters. Reports nothing itself: an invalid token carries its
//! error, and the parser reports it.

use alloc::borrow::Cow;
use alloc::string::String;
use core::mem;
use core::ops::Range;

use super::text::NOT_TEXT;

/// One token. Spans count bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) kind: Lexeme,
    pub(super) span: Range<usize>,
    pub(super) first_on_line: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lexeme {
    /// An unquoted word.
    Word,
    /// A string in double quotes, or on a `pg_setting` line in single quotes.
    Quoted,
    /// `{`
    Open,
    /// `}`
    Close,
    /// An invalid word or string, with the error and its span.
    Invalid(LexError, Range<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LexError {
    /// A character that is not allowed outside of quotes.
    Character(char),
    /// A string without its closing quote.
    Unterminated,
    /// A backslash followed by something other than a quote or a backslash.
    Escape,
    /// A control character in a string.
    Control(char),
    /// Bytes that are not valid UTF-8.
    NotText,
}

/// Whether a character is allowed in an unquoted word.
pub(super) const fn is_bare(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '-' | '_' | '/' | ':' | '[' | ']')
}

/// Whether a character is allowed unquoted in a value that extends to the end of the line: a path with wildcards, or an
/// argument for a program.
const fn is_bare_in_line(character: char) -> bool {
    is_bare(character) || matches!(character, '*' | '=' | ',' | '@' | '+' | '%' | '~')
}

impl Token {
    /// Whether the token is anything but a brace.
    pub(super) const fn is_word(&self) -> bool {
        !matches!(self.kind, Lexeme::Open | Lexeme::Close)
    }

    /// The token's text, allowing the extra characters of `is_bare_in_line`; `None` for a brace or an invalid token.
    pub(super) fn path<'t>(&self, source: &'t str) -> Option<Cow<'t, str>> {
        let raw = source.get(self.span.clone()).unwrap_or_default();
        match self.kind {
            Lexeme::Word | Lexeme::Quoted => Some(self.text(source)),
            Lexeme::Invalid(LexError::Character(_), _) if raw.chars().all(is_bare_in_line) => Some(Cow::Borrowed(raw)),
            Lexeme::Invalid(..) | Lexeme::Open | Lexeme::Close => None,
        }
    }

    /// The text of a word, or of a string without its quotes and escapes.
    pub(super) fn text<'t>(&self, source: &'t str) -> Cow<'t, str> {
        let raw = source.get(self.span.clone()).unwrap_or_default();
        if self.kind != Lexeme::Quoted {
            return Cow::Borrowed(raw);
        }
        let quote = if raw.starts_with('"') { '"' } else { '\'' };
        let inner = raw.strip_prefix(quote).and_then(|raw| raw.strip_suffix(quote)).unwrap_or_default();
        if !inner.contains(['\\', quote]) {
            return Cow::Borrowed(inner);
        }
        // Allocate the full capacity at once: reallocation would leave copies of a secret in memory.
        let mut text = String::with_capacity(inner.len());
        let mut characters = inner.chars();
        while let Some(character) = characters.next() {
            text.extend(if character == '\\' || character == quote { characters.next() } else { Some(character) });
        }
        Cow::Owned(text)
    }
}

#[derive(Clone)]
pub(super) struct Lexer<'t> {
    text: &'t str,
    at: usize,
    at_line_start: bool,
    /// The line has the keyword `pg_setting`, after which the quotes of postgresql.conf work too.
    is_in_setting: bool,
}

impl<'t> Lexer<'t> {
    pub(super) const fn new(text: &'t str) -> Self {
        Self { text, at: 0, at_line_start: true, is_in_setting: false }
    }

    /// A lexer for one range of a text. Spans are offsets into the whole text.
    pub(super) fn for_range(text: &'t str, part: Range<usize>) -> Self {
        Self {
            text: text.get(..part.end).unwrap_or_default(),
            at: part.start,
            at_line_start: true,
            is_in_setting: false,
        }
    }

    fn rest(&self) -> &'t str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn skip_blanks_and_comments(&mut self) {
        loop {
            let rest = self.rest();
            let len = if rest.starts_with('#') {
                rest.find('\n').unwrap_or(rest.len())
            } else {
                rest.find(|c: char| !c.is_ascii_whitespace()).unwrap_or(rest.len())
            };
            if len == 0 {
                return;
            }
            self.at_line_start |= rest.get(..len).is_some_and(|blank| blank.contains('\n'));
            self.at += len;
        }
    }

    /// Reads an unquoted word, up to the next blank, brace, quote or comment.
    fn word(&mut self) -> Lexeme {
        let rest = self.rest();
        let is_in_setting = self.is_in_setting;
        let ends =
            |c: char| c.is_ascii_whitespace() || matches!(c, '{' | '}' | '"' | '#') || (is_in_setting && c == '\'');
        let word = rest.get(..rest.find(ends).unwrap_or(rest.len())).unwrap_or_default();
        let start = self.at;
        self.at += word.len();
        self.is_in_setting |= word == "pg_setting";
        match word.char_indices().find(|(_, c)| !is_bare(*c)) {
            None => Lexeme::Word,
            Some((offset, c)) => {
                let at = start + offset;
                let fault = if c == NOT_TEXT { LexError::NotText } else { LexError::Character(c) };
                Lexeme::Invalid(fault, at..at + c.len_utf8())
            }
        }
    }

    /// Reads a string up to its closing quote, or to the end of the line if that is missing. Reports a missing quote if
    /// there is one, otherwise the first error.
    fn quoted(&mut self, quote: char) -> Lexeme {
        let start = self.at;
        let mut fault = None;
        let mut characters = self.rest().char_indices().skip(1).peekable();
        while let Some((offset, c)) = characters.next() {
            let here = start + offset;
            let found = match c {
                '\'' if c == quote && characters.next_if(|(_, next)| *next == quote).is_some() => None,
                c if c == quote => {
                    self.at = here + 1;
                    return fault.map_or(Lexeme::Quoted, |(fault, span)| Lexeme::Invalid(fault, span));
                }
                '\n' => break,
                '\\' => match characters.next() {
                    Some((_, escaped)) if ['"', '\\', quote].contains(&escaped) => None,
                    None | Some((_, '\n')) => break,
                    Some((_, escaped)) => Some((LexError::Escape, here..here + 1 + escaped.len_utf8())),
                },
                NOT_TEXT => Some((LexError::NotText, here..here + c.len_utf8())),
                c if c.is_control() => Some((LexError::Control(c), here..here + c.len_utf8())),
                _ => None,
            };
            fault = fault.or(found);
        }
        let rest = self.rest();
        self.at += rest.find('\n').unwrap_or(rest.len());
        Lexeme::Invalid(LexError::Unterminated, start..self.at)
    }
}

impl Iterator for Lexer<'_> {
    type Item = Token;

    fn next(&mut self) -> Option<Token> {
        self.skip_blanks_and_comments();
        self.is_in_setting &= !self.at_line_start;
        let start = self.at;
        let kind = match self.rest().chars().next()? {
            '{' => {
                self.at += 1;
                Lexeme::Open
            }
            '}' => {
                self.at += 1;
                Lexeme::Close
            }
            '"' => self.quoted('"'),
            '\'' if self.is_in_setting => self.quoted('\''),
            _ => self.word(),
        };
        Some(Token { kind, span: start..self.at, first_on_line: mem::take(&mut self.at_line_start) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn kinds(text: &str) -> Vec<Lexeme> {
        Lexer::new(text).map(|token| token.kind).collect()
    }

    #[test]
    fn whitespace_comments_braces_and_quotes_separate_tokens() {
        let text = "a{\"b\"}c # d { \"\r\n\t1.5s#e\n#";
        let tokens: Vec<_> = Lexer::new(text).map(|token| (token.text(text), token.first_on_line)).collect();
        let expected = [("a", true), ("{", false), ("b", false), ("}", false), ("c", false), ("1.5s", true)]
            .map(|(t, f)| (t.into(), f));
        assert_eq!(tokens, expected);
    }

    #[test]
    fn string_allows_two_escapes_and_no_control_characters() {
        let text = r#""a b#{}\"\\ä""#;
        let token = Lexer::new(text).next().unwrap();
        assert_eq!((token.kind.clone(), token.text(text)), (Lexeme::Quoted, r#"a b#{}"\ä"#.into()));
        assert_eq!(kinds(r#""a\n\q""#), [Lexeme::Invalid(LexError::Escape, 2..4)]);
        assert_eq!(kinds("\"a\tb\""), [Lexeme::Invalid(LexError::Control('\t'), 2..3)]);
        assert_eq!(kinds("\"a\tb\nc"), [Lexeme::Invalid(LexError::Unterminated, 0..4), Lexeme::Word]);
        assert_eq!(kinds("\"a\\"), [Lexeme::Invalid(LexError::Unterminated, 0..3)]);
    }

    #[test]
    fn word_with_forbidden_character_is_one_invalid_token() {
        assert_eq!(kinds("pa$$word x"), [Lexeme::Invalid(LexError::Character('$'), 2..3), Lexeme::Word]);
        assert_eq!(kinds("caf\u{fdd0} #\u{fdd0}"), [Lexeme::Invalid(LexError::NotText, 3..6)]);
        assert_eq!(kinds("\"caf\u{fdd0}\""), [Lexeme::Invalid(LexError::NotText, 4..7)]);
        assert_eq!(kinds("\u{a0}x"), [Lexeme::Invalid(LexError::Character('\u{a0}'), 0..2)]);
        assert_eq!(kinds("tcp6://[::1]:8458"), [Lexeme::Word]);
    }
}
