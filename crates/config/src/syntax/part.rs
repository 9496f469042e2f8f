//! Parses the lines that declare the parts of a resource. A part extends to the end of its line.

use alloc::borrow::Cow;
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::ops::Range;

use super::super::alert::{self, AlertTarget, MAX_ALERTS};
use super::super::client_proxy::{ClientProxy, MAX_PROXIES};
use super::super::diagnostic::MAX_SHOWN;
use super::super::directory::{self, VOLUME_PREFIXES};
use super::super::fence_agent::FenceAgent;
use super::super::lexer::Lexeme;
use super::super::limits::{MAX_ADDRESSES, MAX_PARTS};
use super::super::mask;
use super::super::params::{Name, Parameter};
use super::super::postgresql::ServerLine;
use super::super::problem::Problem;
use super::super::program::{self, Part};
use super::super::route::Route;
use super::{Parser, Token};

/// A part with its source spans.
#[derive(Debug)]
pub(in super::super) struct PartLine {
    pub(in super::super) part: Part,
    /// The span of the keyword.
    pub(in super::super) keyword: Range<usize>,
    /// The span of the first value.
    pub(in super::super) value: Range<usize>,
}

/// Words and their spans.
type Words = (Vec<Cow<'static, str>>, Vec<Range<usize>>);

impl Parser<'_, '_> {
    /// Parses a part with the rest of its line.
    pub(super) fn part(&mut self, parameter: &'static Parameter, keyword: &Token) {
        self.current().has_parts = true;
        let Some((words, spans)) = self.words_of_line(keyword) else {
            self.current().damaged = true;
            return;
        };
        let names_secret = |word: &str| word.split_once('=').is_some_and(|(name, _)| mask::is_like_secret(name));
        if words.iter().any(|word| names_secret(word) || mask::shown(word) != **word) {
            self.problems.hide_line(keyword.span.start);
        }
        let end = spans.last().map_or(keyword.span.clone(), Clone::clone);
        self.warn_if_part_is_cut(&end);
        match program::parse_part(parameter.name, &words) {
            Ok(part) if !self.has_room_for(&part) => {
                self.problems.report(keyword.span.clone(), &Problem::TooManyParts);
            }
            Ok(part) => {
                if part.has_secrets() {
                    self.problems.hide_line(keyword.span.start);
                }
                self.warn_of_values(parameter, &spans);
                for (word, span) in words.iter().zip(&spans).filter(|_| part.has_files()) {
                    if let Some(doubt) = directory::doubt(word) {
                        self.problems.report(span.clone(), &doubt);
                    }
                }
                let value = spans.first().cloned().unwrap_or_default();
                self.current().parts.push(PartLine { part, keyword: keyword.span.clone(), value });
            }
            Err((at, problem)) => {
                self.problems.report(spans.get(at).cloned().unwrap_or(end), &problem);
                self.current().damaged = true;
            }
        }
    }

    /// Parses a `pg_setting` or `pg_hba` line.
    pub(super) fn server_line(&mut self, parameter: &'static Parameter, keyword: &Token) {
        let Some((mut words, mut spans)) = self.words_of_line(keyword) else { return };
        if words.iter().any(|word| mask::is_like_secret(word) || mask::shown(word) != **word) {
            self.problems.hide_line(keyword.span.end + 1);
        }
        let end = spans.last().unwrap_or(&keyword.span).clone();
        self.warn_if_part_is_cut(&end);
        if parameter.name == Name::PgSetting {
            self.separate_equals_sign(&mut words, &mut spans);
        }
        match ServerLine::parse(parameter.name, &words) {
            Ok(line) if self.current().server_lines.iter().any(|(earlier, _)| earlier.sets_same(&line)) => {
                let problem = Problem::InvalidServerLine("an earlier line has the same setting: remove one");
                self.problems.report(keyword.span.clone(), &problem);
            }
            Ok(line) => {
                if let Some((word, why)) = line.why_overridden() {
                    self.problems.report(keyword.span.clone(), &Problem::NoEffect { word, why });
                }
                self.current().server_lines.push((line, keyword.span.clone()));
            }
            Err((at, problem)) => self.problems.report(spans.get(at).cloned().unwrap_or(end), &problem),
        }
    }

    /// Makes a word of its own of an unquoted `=` that is attached to a setting's name or to its value.
    fn separate_equals_sign(&self, words: &mut Vec<Cow<'static, str>>, spans: &mut Vec<Range<usize>>) {
        let raw = |at: usize| spans.get(at).and_then(|span| self.text.get(span.clone())).unwrap_or_default();
        let at = usize::from(!raw(0).contains('='));
        let is_attached = at == 0 || (raw(1).starts_with('=') && raw(1) != "=");
        let Some((word, span)) = words.get(at).cloned().zip(spans.get(at).cloned()).filter(|_| is_attached) else {
            return;
        };
        let (name, value) = word.split_once('=').unwrap_or_default();
        // An empty value in quotes is a word, but the nothing after a final sign is not.
        let has_value = raw(at).split_once('=').is_some_and(|(_, rest)| !rest.is_empty());
        let pieces = [(at == 0).then_some(name), Some("="), has_value.then_some(value)];
        let pieces: Vec<_> = pieces.into_iter().flatten().map(|piece| Cow::Owned(piece.into())).collect();
        spans.splice(at..=at, pieces.iter().map(|_| span.clone()));
        words.splice(at..=at, pieces);
    }

    fn has_room_for(&mut self, part: &Part) -> bool {
        let alike = self.current().parts.iter().filter(|line| line.part.is_address() == part.is_address());
        alike.count() < if part.is_address() { MAX_ADDRESSES } else { MAX_PARTS }
    }

    /// Parses a `fence_agent` line, which has the same kind of words as a part.
    pub(super) fn fence_agent(&mut self, keyword: &Token) {
        let Some((words, spans)) = self.words_of_line(keyword) else {
            self.current().damaged = true;
            return;
        };
        // Any option may hold a password.
        if let Some((_, span)) = words.iter().zip(&spans).find(|(word, _)| word.contains('=')) {
            self.problems.hide_line(span.start);
        }
        let end = spans.last().unwrap_or(&keyword.span).clone();
        self.warn_if_part_is_cut(&end);
        match FenceAgent::parse(&words) {
            Ok(agent) => self.current().fence_agents.push((agent, spans.first().cloned().unwrap_or(end))),
            Err((at, problem)) => self.report_damage(spans.get(at).cloned().unwrap_or(end), &problem),
        }
    }

    /// Parses an `alert` line.
    pub(super) fn alert(&mut self, keyword: &Token) {
        if let Some(first) = self.tokens.peek().filter(|next| !next.first_on_line) {
            self.problems.hide_line(first.span.start);
        }
        // Characters such as `<` and `;` would otherwise get the advice to quote them, which leads to the next error.
        if let Some(rest) = self.rest_of_line()
            && let Some(problem) = self.text.get(rest.clone()).and_then(alert::mail_habit)
        {
            while self.next_if(|next, _| next.span.start < rest.end).is_some() {}
            return self.problems.report(rest, &problem);
        }
        let Some((words, spans)) = self.words_of_line(keyword) else { return };
        let end = spans.last().unwrap_or(&keyword.span).clone();
        self.warn_if_part_is_cut(&end);
        match AlertTarget::parse(&words) {
            Ok(target) if self.top.alerts.len() < MAX_ALERTS => self.top.alerts.push(target),
            Ok(_) => self.problems.report(keyword.span.clone(), &Problem::TooManyAlerts(MAX_ALERTS)),
            Err((at, problem)) => self.problems.report(spans.get(at).cloned().unwrap_or(end), &problem),
        }
    }

    /// The span of the tokens that [`words_of_line`](Self::words_of_line) would read, if there are any.
    fn rest_of_line(&self) -> Option<Range<usize>> {
        let is_on_line = |token: &Token| !token.first_on_line && !matches!(token.kind, Lexeme::Open | Lexeme::Close);
        let mut line = self.tokens.clone().take_while(is_on_line);
        let first = line.next()?.span;
        Some(first.start..line.last().map_or(first.end, |last| last.span.end))
    }

    /// Parses a `local_path` line.
    pub(super) fn local_paths(&mut self, keyword: &Token) {
        let Some((words, spans)) = self.words_of_line(keyword) else { return };
        if words.is_empty() {
            self.problems.report(keyword.span.clone(), &Problem::IncompletePart { form: "local_path PATH ..." });
        }
        for (word, span) in words.iter().zip(spans) {
            if word.starts_with('/') || VOLUME_PREFIXES.iter().any(|prefix| word.starts_with(prefix)) {
                self.current().local_paths.push(word.to_string());
            } else {
                self.problems.report(span, &Problem::NotAbsolute(word));
            }
        }
    }

    /// Parses a `route` line.
    pub(super) fn route(&mut self, keyword: &Token) {
        let Some((words, spans)) = self.words_of_line(keyword) else {
            self.current().damaged = true;
            return;
        };
        let end = spans.last().unwrap_or(&keyword.span).clone();
        self.warn_if_part_is_cut(&end);
        match Route::parse(&words) {
            Ok(route) => {
                let route = route.after(self.current().routes.iter().map(|(earlier, _)| earlier));
                self.current().routes.push((route, keyword.span.clone()));
            }
            Err((at, problem)) => {
                // Any word after the address may be a token that was meant for the file.
                if let Some(first_option) = spans.get(2) {
                    self.problems.hide_line(first_option.start);
                }
                self.report_damage(spans.get(at).cloned().unwrap_or(end), &problem);
            }
        }
    }

    /// Parses a `pgbouncer` or `client_hold` line.
    pub(super) fn client_proxy(&mut self, parameter: &Parameter, keyword: &Token) {
        let Some((words, spans)) = self.words_of_line(keyword) else {
            self.current().damaged = true;
            return;
        };
        let is_secret = |word: &str| {
            word.split_once('=').is_some_and(|(name, _)| name != "password_file" && mask::is_like_secret(name))
        };
        if let Some((_, span)) = words.iter().zip(&spans).find(|(word, _)| is_secret(word)) {
            self.problems.hide_line(span.start);
        }
        let end = spans.last().unwrap_or(&keyword.span).clone();
        self.warn_if_part_is_cut(&end);
        let proxies = match ClientProxy::parse(parameter.name, &words) {
            Ok(proxies) => proxies,
            Err((at, problem)) => return self.report_damage(spans.get(at).cloned().unwrap_or(end), &problem),
        };
        for proxy in proxies {
            let (known, name) = (&mut self.current().proxies, proxy.to_string());
            if known.iter().any(|known| known.to_string() == name) {
                return self.report_damage(keyword.span.clone(), &Problem::ParameterTwice { name: &name });
            }
            if known.len() == MAX_PROXIES {
                return self.report_damage(keyword.span.clone(), &Problem::TooManyProxies(MAX_PROXIES));
            }
            known.push(proxy);
        }
    }

    /// Masks a word with invalid characters, because it may be a password. Exceptions: the part takes no passwords, or
    /// the word is a shell operator.
    fn hide_if_secret(&mut self, keyword: &Token, invalid: &Token) {
        let text = |span: Range<usize>| self.text.get(span).unwrap_or_default();
        let takes_none = matches!(text(keyword.span.clone()), "address" | "unit" | "exec");
        let is_for_shell =
            matches!(text(invalid.span.clone()), "&" | "&&" | "|" | ";" | ">" | ">>" | "<" | "2>&1" | "\\");
        let line = text(keyword.span.start..self.problems.line_end(keyword.span.start));
        if mask::is_like_secret(line) || mask::shown(line) != line {
            self.problems.hide_line(keyword.span.start);
        } else if !takes_none && !is_for_shell {
            self.problems.hide_line(invalid.span.start);
        }
    }

    /// The words up to the end of the line, with their spans. Adjacent tokens form one word, as in `ip="192.0.2.10"`.
    /// Returns `None` after reporting an invalid token.
    fn words_of_line(&mut self, keyword: &Token) -> Option<Words> {
        let (mut words, mut spans) = Words::default();
        let mut errors = 0;
        while let Some(token) = self.next_if(|next, _| !next.first_on_line && next.kind != Lexeme::Close) {
            if token.kind == Lexeme::Open {
                self.report_damage(token.span, &Problem::StrayOpen);
                self.skip_block();
                return None;
            }
            let Some(text) = token.path(self.text) else {
                // Each error requires a scan of the whole line, and the first few are enough.
                errors += 1;
                if errors <= MAX_SHOWN {
                    self.hide_if_secret(keyword, &token);
                    self.report_invalid(&token);
                }
                continue;
            };
            match (words.last_mut(), spans.last_mut()) {
                (Some(word), Some(span)) if span.end == token.span.start => {
                    word.to_mut().push_str(&text);
                    span.end = token.span.end;
                }
                _ => {
                    words.push(Cow::Owned(text.into_owned()));
                    spans.push(token.span);
                }
            }
        }
        (errors == 0).then_some((words, spans))
    }
}
