//! Reads the words of a `check` or `require` line. A probe extends to the end of its line.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::super::lexer::{LexError, Lexeme};
use super::super::mask;
use super::super::params::{Name, Parameter, ValueKind};
use super::super::probe::{KINDS, Probe};
use super::super::probe_line::{self, Word};
use super::super::problem::Problem;
use super::{Parser, Token, raw};

/// A line that continues a list of hosts is searched for a probe in this many words: enough for all options.
const MAX_LOOKAHEAD: usize = 32;

/// A probe with its source span.
#[derive(Debug)]
pub(in super::super) struct ProbeLine {
    pub(in super::super) probe: Probe,
    /// [`Name::Check`] or [`Name::Require`].
    pub(in super::super) name: Name,
    /// The span of the keyword.
    pub(in super::super) keyword: Range<usize>,
}

impl<'t> Parser<'t, '_> {
    /// Parses a probe with the rest of its line.
    pub(super) fn probe(&mut self, parameter: &'static Parameter, keyword: &Token) {
        let Some(words) = self.probe_words(keyword) else {
            self.current().damaged = true;
            return;
        };
        let Some(last) = words.last() else {
            return self.report_damage(keyword.span.clone(), &Problem::NoValue { parameter, next: None });
        };
        match probe_line::parse(&words) {
            Ok(probe) => {
                self.warn_if_part_is_cut(&last.span);
                let line = ProbeLine { probe, name: parameter.name, keyword: keyword.span.clone() };
                self.current().probes.push(line);
            }
            Err((span, problem)) => self.report_damage(span, &problem),
        }
    }

    /// Skips a probe that is not allowed in this section, so that its options are not read as settings.
    pub(super) fn skip_probe(&mut self) {
        while let Some(token) = self.next_if(|next, _| !next.first_on_line && next.is_word()) {
            self.hide_in_key(&token);
            if raw(self.text, &token).contains(['@', '?']) {
                self.problems.hide_line(token.span.start);
            }
        }
    }

    /// Whether the next token is a host in the value of `parameter`, although it is spelled `check` or `require`.
    /// A file of 0.3 may mean a host, so it remains one unless a probe follows it.
    pub(super) fn next_is_host_named_like_probe(&mut self, parameter: &Parameter) -> bool {
        let takes_hosts = matches!(parameter.kind, ValueKind::Address | ValueKind::Addresses { .. });
        let begins_probe = |word: &str| {
            let word = word.trim_start_matches('"');
            KINDS.contains(&word) || ["http://", "https://", "tcp://", "/"].iter().any(|start| word.starts_with(start))
        };
        if !takes_hosts || self.next_keyword().is_none_or(|next| next.kind != ValueKind::Probe) {
            return false;
        }
        let mut line = self.tokens.clone().skip(1).take(MAX_LOOKAHEAD).take_while(|token| !token.first_on_line);
        !line.any(|token| begins_probe(raw(self.text, &token)))
    }

    /// The words up to the end of the line. Adjacent tokens form one word, as in `body="all well"`. Returns `None`
    /// after reporting an error.
    fn probe_words(&mut self, keyword: &Token) -> Option<Vec<Word>> {
        let mut tokens = Vec::new();
        while let Some(token) = self.next_if(|next, _| !next.first_on_line && next.is_word()) {
            tokens.push(token);
        }
        let end = tokens.last().unwrap_or(keyword).span.end;
        self.hide_credentials(&tokens);
        if let Some(brace) = self.next_if(|next, _| !next.first_on_line && next.kind == Lexeme::Open) {
            self.problems.report(brace.span, &Problem::ProbeBlock);
            self.skip_block();
            return None;
        }
        let mut words: Vec<Word> = Vec::new();
        for token in tokens {
            let Some(text) = self.probe_text(&token) else {
                self.report_invalid(&token);
                return None;
            };
            match words.last_mut() {
                Some(word) if word.span.end == token.span.start => {
                    word.text.push_str(&text);
                    word.span.end = token.span.end;
                }
                _ => {
                    let is_quoted = token.kind == Lexeme::Quoted;
                    words.push(Word { text: String::from(text), span: token.span, is_quoted });
                }
            }
        }
        // Cut at a `#` in its password, a URL could still be valid and would name the user as its host.
        if self.is_cut_url(words.last()) {
            self.problems.report(end..end + 1, &Problem::HashInUrl);
            return None;
        }
        Some(words)
    }

    fn is_cut_url(&self, last: Option<&Word>) -> bool {
        last.is_some_and(|word| word.text.contains("://") && self.touching_hash(&word.span).is_some())
    }

    /// The text of a token. A URL may have any punctuation without quotes.
    fn probe_text(&self, token: &Token) -> Option<Cow<'t, str>> {
        let word = raw(self.text, token);
        let is_url = matches!(token.kind, Lexeme::Invalid(LexError::Character(_), _))
            && word.contains("://")
            && word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '-')
            && word.chars().all(|c| c.is_ascii_graphic())
            && !word.ends_with(';');
        if is_url { Some(Cow::Borrowed(word)) } else { token.path(self.text) }
    }

    /// Masks the line from the first token that may hold credentials. The line may be malformed, so a password may
    /// extend over several tokens and into the comment.
    fn hide_credentials(&mut self, tokens: &[Token]) {
        let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else { return };
        let line = self.text.get(first.span.start..self.problems.line_end(last.span.end)).unwrap_or_default();
        // The `@` in the name of a unit marks an instance of a template.
        let at_sign = line.rfind('@').filter(|_| raw(self.text, first) != "unit");
        let credentials = at_sign.map(|at| line.find("://").filter(|scheme| *scheme < at).map_or(0, |at| at + 3));
        let query = line.find('?').map(|at| at + 1);
        let named = tokens.iter().find(|token| {
            let word = raw(self.text, token);
            let is_option = word.starts_with(['-', '"']) || word.contains('=');
            (is_option && mask::is_like_secret(word)) || (!word.contains("://") && !mask::secrets(word).is_empty())
        });
        let offsets = credentials.into_iter().chain(query).map(|offset| first.span.start + offset);
        if let Some(from) = offsets.chain(named.map(|token| token.span.start)).min() {
            self.problems.hide_line(from);
        }
    }
}
