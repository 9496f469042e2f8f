//! Warnings about text that is valid, but probably does not mean what its author thinks. Existing files may have it,
//! so it cannot be an error.

use alloc::vec::Vec;
use core::ops::Range;

use super::super::address::Address;
use super::super::lexer::{Lexeme, Token};
use super::super::params::{self, Name, Parameter, ValueKind};
use super::super::problem::Problem;
use super::super::replication_mode::ReplicationMode;
use super::super::value::Word;
use super::{Parser, looks_like_keyword, raw};

impl<'t> Parser<'t, '_> {
    /// Reports a line that is a comment in another format, and skips it, so that its words cause no further errors.
    pub(super) fn foreign_comment(&mut self, marker: &Token) {
        self.hide_in_key(marker);
        self.problems.report(marker.span.clone(), &Problem::NoParameter);
        while self.next_if(|next, _| !next.first_on_line).is_some() {}
    }

    /// Whether the next token continues a list of hosts, although it is a keyword such as `http`. A file of 0.3
    /// may mean a host, so it remains one unless the keyword's kind of value follows.
    pub(super) fn next_is_host_named_like_service(&mut self, list: &Parameter) -> bool {
        let takes_hosts = matches!(list.kind, ValueKind::Address | ValueKind::Addresses { .. });
        let Some(keyword) = self.next_keyword().filter(|next| takes_hosts && next.is_likely_host()) else {
            return false;
        };
        let value = self.tokens.clone().nth(1).filter(|token| !token.first_on_line);
        let value = value.map_or("", |token| raw(self.text, &token)).trim_matches('"');
        match keyword.name {
            Name::Route if value.starts_with('/') => false,
            Name::Pgbouncer | Name::Route => {
                let mut line = self.tokens.clone().skip(1).take_while(|token| !token.first_on_line);
                !line.any(|token| raw(self.text, &token).contains('='))
            }
            Name::Alert => !crate::alert::is_receiver(value),
            Name::Http => !Address::has_port(value),
            Name::Replication => value.parse::<ReplicationMode>().is_err(),
            _ => !value.starts_with('/'),
        }
    }

    /// Warns if a `#` touches the end of a value.
    pub(super) fn warn_if_cut(&mut self, value: &Range<usize>) {
        if let Some(hash) = self.touching_hash(value) {
            self.problems.report(hash, &Problem::CutByComment);
        }
    }

    /// After a closing quote the value is clearly complete.
    pub(super) fn touching_hash(&self, value: &Range<usize>) -> Option<Range<usize>> {
        let (before, after) = self.text.split_at_checked(value.end)?;
        (after.starts_with('#') && !before.ends_with('"')).then(|| value.end..value.end + 1)
    }

    /// Warns if the comment after the last word of a part looks like more of the part: `a=b#c`, `a="b"#c` or `--color
    /// #fff`.
    pub(super) fn warn_if_part_is_cut(&mut self, last: &Range<usize>) {
        let word = self.text.get(last.clone()).unwrap_or_default();
        let rest = self.text.get(last.end..self.problems.line_end(last.end)).unwrap_or_default();
        let Some(comment) = rest.trim_start().strip_prefix('#') else { return };
        let awaits_value = word.ends_with('=') || (word.starts_with('-') && !word.contains('='));
        if rest.starts_with('#') || (awaits_value && comment.starts_with(|c: char| !c.is_whitespace())) {
            let hash = last.end + rest.len() - comment.len() - 1;
            // The ignored text may hold a password.
            self.problems.hide_line(hash + 1);
            self.problems.report(hash..hash + 1, &Problem::CutByComment);
        }
    }

    /// Warns of words in a part that look like a comment or like a setting of the resource. `words`: where each stands.
    pub(super) fn warn_of_values(&mut self, part: &Parameter, words: &[Range<usize>]) {
        for (at, span) in words.iter().enumerate().skip(1) {
            let word = self.text.get(span.clone()).unwrap_or_default();
            // `exec` and `timeout` are common arguments of programs.
            let may_be_setting =
                at + 1 < words.len() && (!matches!(part.name, Name::Process | Name::Optional) || word.contains('_'));
            if word == "//" {
                return self.problems.report(span.clone(), &Problem::SlashesInPart);
            }
            if let Some(setting) = params::find(word).filter(|found| may_be_setting && found.is_allowed(self.scope())) {
                return self.problems.report(span.clone(), &Problem::ReadAsValue(setting.keyword));
            }
        }
    }

    /// Warns of text after a lone carriage return in a comment. Many editors show it as a new line.
    pub(super) fn warn_of_returns(&mut self) {
        let mut start = 0;
        for line in self.text.split('\n') {
            let comment = line.find('#').and_then(|hash| Some((hash, line.get(hash..)?.trim_end().find('\r')?)));
            if let Some(at) = comment.map(|(hash, offset)| start + hash + offset) {
                // The ignored text may hold a secret.
                self.problems.hide_line(at + 1);
                self.problems.report(at..at + 1, &Problem::ReturnInComment);
            }
            start += line.len() + 1;
        }
    }

    /// Warns of `node a: ADDRESS` and `resource web: {`.
    pub(super) fn warn_of_colon(&mut self, name: &Token) {
        if name.kind == Lexeme::Word && raw(self.text, name).ends_with(':') {
            self.problems.report(name.span.end - 1..name.span.end, &Problem::ColonInName);
        }
    }

    /// The warnings about the values of a setting, to be reported if those are valid.
    pub(super) fn doubts(&self, parameter: &'static Parameter, words: &[Word<'_>]) -> Vec<(Range<usize>, Problem<'t>)> {
        let is_address = matches!(parameter.kind, ValueKind::Address | ValueKind::Addresses { .. });
        // No number or switch goes on after a `#`, and a secret has a warning of its own.
        let is_text = is_address
            || matches!(parameter.kind, ValueKind::Path | ValueKind::Control | ValueKind::Device | ValueKind::Names);
        let mut doubts = Vec::new();
        for (at, word) in words.iter().enumerate().filter(|_| is_text) {
            doubts.extend(self.touching_hash(&word.span).map(|hash| (hash, Problem::CutByComment)));
            if is_address && let Some(like) = self.parameter_meant(word, words.get(at + 1)) {
                let text = self.text.get(word.span.clone()).unwrap_or_default();
                doubts.push((word.span.clone(), Problem::ReadAsHost { word: text, list: parameter.keyword, like }));
            }
        }
        doubts
    }

    /// The parameter that a word in a list of hosts may have been meant as: `friends a unit nginx`, or `witnes w
    /// ADDRESS` in the next line.
    fn parameter_meant(&self, word: &Word<'_>, next: Option<&Word<'_>>) -> Option<&'static Parameter> {
        // With its quotes, if it has any: a quoted word is a host.
        let text = self.text.get(word.span.clone())?;
        let exact = params::find(text);
        if exact.is_some() && self.later_keywords_are_hosts {
            return exact;
        }
        next.filter(|next| next.span.start < self.problems.line_end(word.span.start))?;
        let begins_line = self.text.get(..word.span.start)?.trim_end_matches([' ', '\t']).ends_with('\n');
        if exact.is_some() {
            // `witness` and `node` are common names of hosts.
            return exact.filter(|parameter| {
                !matches!(parameter.kind, ValueKind::Node | ValueKind::Names | ValueKind::Include)
                    && (begins_line || !parameter.is_likely_host())
            });
        }
        let near = (begins_line && looks_like_keyword(text)).then(|| params::suggest_first(text, self.scope()));
        near.flatten()
            .filter(|parameter| parameter.is_contextual && !matches!(parameter.name, Name::Node | Name::Nodes))
    }
}
